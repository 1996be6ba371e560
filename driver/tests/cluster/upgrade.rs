//! A cluster is upgraded one node at a time while a client publishes.
//!
//! `JETWAKE_PREVIOUS` names the program of the previous release. Without it, the nodes start with
//! this build too, which tests a rolling restart.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use crate::rig::Cluster;
use crate::support::{Process, wait_for};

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
    let format = |cluster: &Cluster, node| std::fs::read(cluster.dir(node).join("format")).unwrap();
    cluster.program = std::env::var_os("JETWAKE_PREVIOUS");
    (0..3).for_each(|node| cluster.run(node));
    let first_format = cluster.program.take().map(|_| format(&cluster, 0));
    let mut publisher = cluster.client(&["pub", "ORDERS", "orders.new", "--ids"], None);
    let mut publisher = Process::spawn(&mut publisher);
    let (sent, done) = (AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _done = Done(&done);
        scope.spawn(|| {
            while !done.load(SeqCst) {
                let number = sent.fetch_add(1, SeqCst);
                publisher.send(format!("{number}\t{}", line(number)));
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        let await_more = |cluster: &Cluster, node: usize| {
            let wanted = (sent.load(SeqCst) + 200).to_string();
            let has = || cluster.output(&["get", "ORDERS", &wanted], Some(node)).ok();
            wait_for("new messages", || has().filter(|found| !found.is_empty()));
        };
        for node in 0..3 {
            await_more(&cluster, node);
            if node == 1 {
                cluster.kill(node)
            } else {
                cluster.stop(node)
            }
            // The other two commit, whichever releases they run.
            await_more(&cluster, (node + 1) % 3);
            cluster.run(node);
            await_more(&cluster, node);
            assert_ne!(Some(format(&cluster, node)), first_format);
        }
    });
    publisher.finish();
    cluster.assert_replicated((0..sent.into_inner()).map(line).collect());
}
