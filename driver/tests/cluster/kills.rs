//! A leader is killed in the middle of publishing, and another is asked to stop.

use std::io::Write;
use std::path::Path;
use std::process::Stdio;

use crate::rig::{Cluster, NAMES, eventually};

fn is_empty(dir: &Path) -> bool {
    std::fs::read_dir(dir).is_ok_and(|mut files| files.next().is_none())
}

#[test]
fn nothing_is_lost_or_doubled_when_the_leader_is_killed() {
    let mut cluster = Cluster::start();
    assert!(!is_empty(&cluster.path("data-n1")), "relative paths start at the file's folder");
    let one = cluster.output(&["pub", "ORDERS", "orders.new", "line 0", "--id", "0"], None);
    assert!(one.as_ref().is_ok_and(|told| told == "stored 1 at sequence 1\n"), "{one:?}");
    let again = cluster.output(&["pub", "ORDERS", "orders.new", "line 0", "--id", "0"], None);
    assert_eq!(
        again.as_deref(),
        Ok("1 acknowledged at sequence 1, 1 already stored\n"),
        "it is known again"
    );
    let other = cluster.output(&["pub", "ORDERS", "elsewhere", "x"], None);
    let told = "message 1 refused: the subject does not match the stream's subjects (10060)\n\
                error: 1 message was refused\n";
    assert_eq!(other, Err(told.to_owned()));

    let mut publishing = cluster
        .client(&["pub", "ORDERS", "orders.new", "--ids"], None)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the program starts");
    let mut lines = publishing.stdin.take().expect("stdin is piped");
    let mut publish = |from: u32, to: u32| {
        for line in from..to {
            writeln!(lines, "{line}\tline {line}").expect("it reads");
        }
    };
    publish(1, 3000);
    let leader = eventually("a leader", || cluster.leader());
    eventually("half of it", || (cluster.payloads(leader).len() > 1000).then_some(()));
    publish(3000, 5000);
    cluster.kill(leader);
    publish(5000, 6000);
    drop(lines);
    let told = publishing.wait_with_output().expect("it ends");
    let told = String::from_utf8(told.stdout).expect("text");
    // Some may have been sent again to the next leader.
    let all = ["stored 5999 at sequence ", "5999 acknowledged at sequence "];
    assert!(all.iter().any(|all| told.starts_with(all)), "{told}");

    cluster.run(leader);
    let mut expected: Vec<_> = (0..6000).map(|line| format!("line {line}")).collect();
    expected.sort();
    let replicas = eventually("three equal replicas", || {
        let replicas: Vec<_> = (0..NAMES.len()).map(|node| cluster.payloads(node)).collect();
        (replicas.iter().all(|replica| replica.len() == expected.len())).then_some(replicas)
    });
    assert!(replicas.iter().all(|replica| *replica == replicas[0]), "the order differs");
    let mut stored = replicas[0].clone();
    stored.sort();
    assert_eq!(stored, expected);

    // A leader that is asked to stop hands over first: the others need not wait for its silence.
    let leader = eventually("a leader", || cluster.leader());
    cluster.stop(leader);
    let heir = eventually("another leader", || cluster.leader().filter(|heir| *heir != leader));
    assert_eq!(cluster.payloads(heir).len(), 6000);
}

/// Red when each node goes by its own settings, which are changed on one after the other.
#[test]
fn a_bound_that_is_changed_from_node_to_node_leaves_the_same_messages_everywhere() {
    let mut cluster = Cluster::start();
    let publish = |cluster: &Cluster, line: usize| {
        let stored = || cluster.output(&["pub", "ORDERS", "orders.new", &line.to_string()], None);
        eventually("a message", || stored().ok());
    };
    (0..5).for_each(|line| publish(&cluster, line));
    for (node, name) in NAMES.into_iter().enumerate() {
        cluster.stop(node);
        let file = cluster.path(&format!("{name}.toml"));
        let settings = std::fs::read_to_string(&file).expect("the settings");
        let settings = settings.replace("[[stream]]\n", "[[stream]]\nmax_msgs_per_subject = 2\n");
        std::fs::write(&file, settings).expect("a file in the folder");
        cluster.run(node);
        if node < 2 {
            publish(&cluster, 5 + node);
        }
    }
    eventually("the last two everywhere", || {
        (0..NAMES.len()).all(|node| cluster.payloads(node) == ["5", "6"]).then_some(())
    });
}
