//! A cluster is upgraded one node at a time while a client publishes.
//!
//! `JETWAKE_PREVIOUS` names the program of the previous release. Without it, the nodes start with
//! this build too, which tests a rolling restart.

use std::io::Write;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use crate::rig::{Cluster, NAMES, eventually};

fn line(number: usize) -> String {
    format!("{number:08} {}", "x".repeat(number % 2000))
}

/// Sets the flag when the test ends or panics.
struct Done<'a>(&'a AtomicBool);

impl Drop for Done<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

#[test]
fn a_rolling_upgrade_under_load_loses_no_message() {
    let mut cluster = Cluster::stopped();
    let format = |cluster: &Cluster, node: usize| {
        std::fs::read_to_string(cluster.path(&format!("data-{}/format", NAMES[node]))).unwrap()
    };
    cluster.program = std::env::var_os("JETWAKE_PREVIOUS");
    (0..NAMES.len()).for_each(|node| cluster.run(node));
    let first_format = cluster.program.take().map(|_| format(&cluster, 0));
    let mut publisher = cluster.client(&["pub", "ORDERS", "orders.new", "--ids"], None);
    let mut publisher = publisher.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (mut input, sent, done) =
        (publisher.stdin.take().unwrap(), AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _done = Done(&done);
        scope.spawn(|| {
            while !done.load(SeqCst) {
                let number = sent.fetch_add(1, SeqCst);
                writeln!(input, "{number}\t{}", line(number)).unwrap();
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        let await_more = |cluster: &Cluster, node: usize| {
            let wanted = (sent.load(SeqCst) + 200).to_string();
            let has = || cluster.output(&["get", "ORDERS", &wanted], Some(node)).ok();
            eventually("new messages", || has().filter(|found| !found.is_empty()));
        };
        for node in 0..NAMES.len() {
            await_more(&cluster, node);
            if node == 1 {
                cluster.kill(node)
            } else {
                cluster.stop(node)
            }
            // The other two commit, whichever releases they run.
            await_more(&cluster, (node + 1) % NAMES.len());
            cluster.run(node);
            await_more(&cluster, node);
            assert_ne!(Some(format(&cluster, node)), first_format);
        }
    });
    drop(input);
    let output = publisher.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let expected: Vec<_> = (0..sent.into_inner()).map(line).collect();
    let replicas = eventually("three complete replicas", || {
        let replicas: Vec<_> = (0..NAMES.len()).map(|node| cluster.payloads(node)).collect();
        replicas.iter().all(|replica| replica.len() >= expected.len()).then_some(replicas)
    });
    assert!(replicas.iter().all(|replica| *replica == replicas[0]), "the replicas differ");
    let mut stored = replicas[0].clone();
    stored.sort();
    assert!(stored == expected, "{} stored, {} published", stored.len(), expected.len());
}
