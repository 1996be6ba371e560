//! A leader is killed in the middle of publishing, and another is asked to stop.

use crate::rig::{Cluster, assert_acknowledged};
use crate::support::{Process, tree, wait_for};

#[test]
fn nothing_is_lost_or_doubled_when_the_leader_is_killed() {
    let mut cluster = Cluster::start();
    assert!(tree(&cluster.dir(0)).len() > 1, "relative paths start at the file's directory");
    for expected in ["stored 1 at sequence 1\n", "1 acknowledged at sequence 1, 1 already stored\n"]
    {
        let output = cluster.output(&["pub", "ORDERS", "orders.new", "line 0", "--id", "0"], None);
        assert_eq!(output.as_deref(), Ok(expected));
    }
    let error = "message 1 refused: the subject does not match the stream's subjects (10060)\n\
                 error: 1 message was refused\n";
    assert_eq!(cluster.output(&["pub", "ORDERS", "elsewhere", "x"], None), Err(error.to_owned()));

    let mut publisher = cluster.client(&["pub", "ORDERS", "orders.new", "--ids"], None);
    let mut publisher = Process::spawn(&mut publisher);
    let mut publish = |from, to| (from..to).for_each(|n| publisher.send(format!("{n}\tline {n}")));
    publish(1, 3000);
    let leader = cluster.leader();
    wait_for("some messages", || cluster.payloads(leader).len() > 1000);
    publish(3000, 5000);
    cluster.kill(leader);
    publish(5000, 6000);
    assert_acknowledged(&publisher.finish(), 5999);
    cluster.run(leader);
    cluster.assert_replicated((0..6000).map(|n| format!("line {n}")).collect());

    // A leader that stops transfers its leadership, so the others need not wait for a timeout.
    let leader = cluster.leader();
    cluster.stop(leader);
    assert_eq!(cluster.payloads(cluster.leader_after(Some(leader))).len(), 6000);
}

/// Fails if each node applies the limit in its own settings.
#[test]
fn a_limit_that_is_changed_node_by_node_leaves_the_same_messages_everywhere() {
    let mut cluster = Cluster::start();
    let publish = |cluster: &Cluster, n: usize| {
        cluster.insist(&["pub", "ORDERS", "orders.new", &n.to_string()], None);
    };
    (0..5).for_each(|n| publish(&cluster, n));
    for node in 0..3 {
        cluster.stop(node);
        cluster.write_settings(node, "max_msgs_per_subject = 2");
        cluster.run(node);
        if node < 2 {
            publish(&cluster, 5 + node);
        }
    }
    (0..3).for_each(|node| cluster.holds(node, &["5", "6"]));
}
