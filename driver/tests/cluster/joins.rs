//! A server is added to those that keep a stream, by what `jetwake peer add --help` says.

use std::fs::{File, read_to_string};

use crate::rig::{Cluster, JOINER, NAMES, eventually};

#[test]
fn a_server_joins_when_the_others_were_started_again_with_it_among_their_peers() {
    let mut cluster = Cluster::start();
    let publish = |cluster: &Cluster, text: &str| {
        let stored = || cluster.output(&["pub", "ORDERS", "orders.new", text], None);
        eventually("a message", || stored().ok());
    };
    publish(&cluster, "before");

    cluster.name(JOINER);
    for node in 0..NAMES.len() {
        cluster.stop(node);
        cluster.write_settings(node, "");
        cluster.run(node);
        publish(&cluster, "meanwhile");
    }
    let joiner = NAMES.len();
    let told = cluster.path("told");
    cluster.write_settings(joiner, "servers = ['n1', 'n2', 'n3']\njoins = true");
    cluster.run_telling(joiner, "info", File::create(&told).expect("a file").into());

    let add = ["peer", "add", "ORDERS", JOINER];
    eventually("a fourth replica", || {
        let added = cluster.output(&add, None);
        (added.as_deref() == Ok("n4 was added\n")).then_some(())
    });
    eventually("all messages on it", || (cluster.payloads(joiner).len() == 4).then_some(()));
    let told = read_to_string(told).expect("text");
    assert!(told.contains("joining: fetching the log from the other members"), "{told}");
    let names_itself = |line: &str| line.contains("members: ") && line.contains(JOINER);
    assert!(told.lines().any(names_itself), "{told}");
    let alarms = told.lines().find(|line| line.contains("ERROR") || line.contains("impaired"));
    assert_eq!(alarms, None, "it is new, and nothing is wrong");

    let again = cluster.output(&add, None).expect_err("it is there");
    assert!(again.contains("n4 is already a member"), "{again}");
    assert!(again.ends_with("error: n4 was not added\n"), "{again}");
    cluster.kill(joiner);
    let removed = cluster.output(&["peer", "remove", "ORDERS", JOINER], None);
    assert_eq!(removed.as_deref(), Ok("n4 was removed\n"));
}

#[test]
fn a_change_that_no_leader_hears_of_says_so() {
    let cluster = Cluster::start();
    let leader = eventually("a leader", || cluster.leader());
    let follower = (0..NAMES.len()).find(|node| *node != leader);
    let asked = cluster.output(&["peer", "add", "ORDERS", JOINER], follower);
    let told = asked.expect_err("the leader is not asked");
    assert_eq!(told, "error: none of these nodes is the leader of ORDERS\n");
}
