//! The members of a configured stream change, as `jetwake peer add --help` describes.

use crate::rig::{Cluster, JOINER};
use crate::support::{assert_contains, wait_for};

#[test]
fn a_server_joins_after_the_others_restart_with_it_as_a_peer() {
    let mut cluster = Cluster::start_configured();
    cluster.insist(&["pub", "ORDERS", "orders.new", "before"], None);
    cluster.add_server();
    for node in 0..3 {
        cluster.stop(node);
        cluster.write_settings(node, "");
        cluster.run_configured(node);
        cluster.insist(&["pub", "ORDERS", "orders.new", "meanwhile"], None);
    }
    let joiner = 3;
    cluster.write_settings(joiner, "servers = ['n1', 'n2', 'n3']\njoins = true");
    cluster.run_configured(joiner);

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
    let cluster = Cluster::start_configured();
    let follower = Some((cluster.leader() + 1) % 3);
    let error = cluster.output(&["peer", "add", "ORDERS", JOINER], follower).unwrap_err();
    assert_eq!(error, "error: none of these nodes is the leader of ORDERS\n");
}

#[test]
fn a_dead_server_is_replaced_in_either_order_without_a_restart() {
    let (add, remove) = (["peer", "add", "ORDERS", JOINER], ["peer", "remove", "ORDERS", "n3"]);
    for changes in [[add, remove], [remove, add]] {
        let mut cluster = Cluster::start_configured();
        cluster.store("before");
        cluster.kill(2);
        cluster.add_server();
        for survivor in 0..2 {
            cluster.write_settings(survivor, "");
            cluster.sighup(survivor);
        }
        cluster.write_settings(3, "servers = ['n1', 'n2', 'n3']\njoins = true");
        cluster.run_configured(3);
        for change in changes {
            cluster.insist(&change, None);
        }
        cluster.store("after");
        cluster.holds(3, &["before", "after"]);

        // With n4 as the only member, it has to lead.
        for server in ["n1", "n2"] {
            cluster.insist(&["peer", "remove", "ORDERS", server], None);
        }
        cluster.store("led by n4");
        let info = cluster.info("ORDERS", 3);
        assert_eq!(info["cluster"]["leader"], JOINER);
        assert_eq!(info["config"]["num_replicas"], 1);
        let refused = cluster.output(&["get", "ORDERS"], Some(0)).expect_err("n1 was removed");
        assert!(refused.contains("not a member of the stream: it was removed"), "{refused}");
    }
}

#[test]
fn info_names_the_nodes_that_are_no_members() {
    let mut cluster = Cluster::configured();
    cluster.add_local_stream(0);
    (0..3).for_each(|node| cluster.run_configured(node));
    let expected = [
        "LOCAL n1 healthy",
        "LOCAL n2 does not keep this stream",
        "LOCAL n3 does not keep this stream",
        "ORDERS n1 healthy",
        "ORDERS n2 healthy",
        "ORDERS n3 healthy",
    ];
    assert_eq!(cluster.checked(&[], None), expected);
    assert_contains(cluster.output(&["info", "LOCAL"], Some(1)).unwrap_err(), "stream not found");

    cluster.insist(&["peer", "remove", "ORDERS", "n3"], None);
    wait_for("a failed check of the removed node", || {
        let failed = cluster.output(&["info", "--check"], Some(2)).err()?;
        failed.contains("ORDERS on n3: removed from this stream").then_some(())
    });
}
