//! A server joins the members of a stream, as `jetwake peer add --help` describes.

use crate::rig::{Cluster, JOINER};
use crate::support::assert_contains;

#[test]
fn a_server_joins_after_the_others_restart_with_it_as_a_peer() {
    let mut cluster = Cluster::start();
    cluster.insist(&["pub", "ORDERS", "orders.new", "before"], None);
    cluster.add_server();
    for node in 0..3 {
        cluster.stop(node);
        cluster.write_settings(node, "");
        cluster.run(node);
        cluster.insist(&["pub", "ORDERS", "orders.new", "meanwhile"], None);
    }
    let joiner = 3;
    cluster.write_settings(joiner, "servers = ['n1', 'n2', 'n3']\njoins = true");
    cluster.run(joiner);

    let add = ["peer", "add", "ORDERS", JOINER];
    assert_eq!(cluster.insist(&add, None), "n4 was added\n");
    cluster.holds(joiner, &["before", "meanwhile", "meanwhile", "meanwhile"]);
    let log = cluster.log(joiner);
    assert_contains(&log, "joining: fetching the log from the other members");
    assert!(log.lines().any(|line| line.contains("members: ") && line.contains(JOINER)), "{log}");
    assert!(!log.contains("ERROR") && !log.contains("impaired"), "a new node is no fault: {log}");

    let again = cluster.output(&add, None).expect_err("it is there");
    assert!(again.contains("n4 is already a member"), "{again}");
    assert!(again.ends_with("error: n4 was not added\n"), "{again}");
    cluster.kill(joiner);
    let removed = cluster.output(&["peer", "remove", "ORDERS", JOINER], None);
    assert_eq!(removed.as_deref(), Ok("n4 was removed\n"));
}

#[test]
fn a_change_that_reaches_no_leader_says_so() {
    let cluster = Cluster::start();
    let follower = Some((cluster.leader() + 1) % 3);
    let error = cluster.output(&["peer", "add", "ORDERS", JOINER], follower).unwrap_err();
    assert_eq!(error, "error: none of these nodes is the leader of ORDERS\n");
}
