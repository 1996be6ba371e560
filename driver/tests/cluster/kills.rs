//! A leader is killed in the middle of publishing, and another is asked to stop.

use rustix::process::Signal;

use crate::rig::{Cluster, assert_acknowledged};
use crate::support::{Process, wait_for};

#[test]
fn nothing_is_lost_or_doubled_when_the_leader_is_killed() {
    let mut cluster = Cluster::start();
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

/// With the default timers. A sleeping follower has no timer, so only the missing pulses can wake it.
#[test]
fn a_flood_causes_no_election_and_a_leader_that_hangs_in_its_sleep_is_replaced() {
    let mut cluster = Cluster::stopped();
    cluster.timers = &[];
    cluster.run_all();
    cluster.create_orders();
    let own = |node, field: &str| cluster.info("ORDERS", node)["jetwake"][field].clone();
    cluster.insist(&["pub", "ORDERS", "orders.new", "first"], None);
    let leader = cluster.leader();
    let term = own(leader, "term");
    let mut flood = Process::spawn(&mut cluster.client(&["pub", "ORDERS", "orders.new"], None));
    (0..30_000).for_each(|n| flood.send(format!("{n:1000}")));
    assert_acknowledged(&flood.finish(), 30_000);
    wait_for("the idle group sleeps", || (0..3).all(|node| own(node, "asleep") == true));
    assert_eq!(own(leader, "term"), term);

    cluster.process(leader).signal(Signal::STOP);
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let new =
        wait_for("a successor", || others.into_iter().find(|it| own(*it, "role") == "leader"));
    cluster.insist(&["pub", "ORDERS", "orders.new", "last"], Some(new));
    cluster.process(leader).signal(Signal::CONT);
    wait_for("the former leader follows", || own(leader, "commit") == own(new, "commit"));
}

#[test]
#[cfg(target_os = "linux")]
fn the_environment_decides_whether_connections_have_their_own_thread() {
    let mut cluster = Cluster::stopped();
    (0..2).for_each(|node| cluster.run(node));
    let has_thread = |node| {
        let threads = std::fs::read_dir(format!("/proc/{}/task", cluster.process(node).child.id()));
        let name = |thread: std::fs::DirEntry| std::fs::read(thread.path().join("comm")).ok();
        threads.unwrap().flatten().filter_map(name).any(|name| name == b"peers\n")
    };
    assert_eq!([0, 1].map(has_thread), [true, false]);
}
