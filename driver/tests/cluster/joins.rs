//! Servers join and leave the meta group, as docs/operations.md describes.

use crate::rig::{Cluster, JOINER};
use crate::support::{assert_contains, wait_for};

const ADD: [&str; 4] = ["peer", "add", "--meta", JOINER];

#[test]
fn a_server_joins_after_the_others_restart_with_a_route_to_it() {
    let mut cluster = Cluster::start();
    cluster.store("before");
    cluster.add_server();
    for node in 0..3 {
        cluster.stop(node);
        cluster.run(node);
        cluster.store("meanwhile");
    }
    let joiner = 3;
    cluster.run_with(joiner, &["--joins"]);
    assert_eq!(cluster.insist(&ADD, None), "n4 was added\n");

    // The new server is the only one that can take the replica.
    cluster.api("STREAM.PEER.REMOVE.ORDERS", &serde_json::json!({ "peer": "n3" }));
    wait_for("a replica on n4", || {
        cluster.checked(&[], Some(joiner)) == [".meta n4 healthy", "ORDERS n4 healthy"]
    });
    cluster.holds(joiner, &["before", "meanwhile", "meanwhile", "meanwhile"]);
    let log = cluster.log(joiner);
    assert!(log.lines().any(|line| line.contains("members: ") && line.contains(JOINER)), "{log}");
    assert!(!log.contains("ERROR") && !log.contains("impaired"), "a new node is no fault: {log}");

    let again = cluster.output(&ADD, None).expect_err("it is there");
    assert_contains(&again, "n4 is already a member");
    assert!(again.ends_with("error: n4 was not added\n"), "{again}");
    cluster.kill(joiner);
    assert_eq!(cluster.insist(&["peer", "remove", "--meta", JOINER], None), "n4 was removed\n");
}

#[test]
fn a_dead_server_is_replaced_in_either_order_without_a_restart() {
    // Each command names a single node, and finds the leader through it.
    let remove = ["peer", "remove", "--meta", "n3"];
    for changes in [[(ADD, 0), (remove, 3)], [(remove, 1), (ADD, 0)]] {
        let mut cluster = Cluster::start();
        cluster.store("before");
        cluster.kill(2);
        cluster.add_server();
        cluster.run_with(3, &["--joins"]);
        for (change, node) in changes {
            cluster.insist(&change, Some(node));
        }
        cluster.create("NEW", "new", Some(JOINER));
        cluster.insist(&["pub", "NEW", "new", "first"], Some(0));
        let expected = [".meta n4 healthy", "NEW n4 healthy", "ORDERS n4 healthy"];
        wait_for("the replica of n3 on n4", || cluster.checked(&[], Some(3)) == expected);
        cluster.store("after");
        cluster.holds(3, &["before", "after"]);
    }
}

#[test]
fn a_running_server_with_the_only_replica_of_a_stream_is_not_removed() {
    let mut cluster = Cluster::stopped();
    cluster.run_all();
    cluster.create("ONE", "one", Some("n2"));
    cluster.checked(&[], None);
    // The command also works through the two followers, which must not forward it.
    for node in 0..3 {
        wait_for("the leader's refusal", || {
            let refused = cluster.output(&["peer", "remove", "--meta", "n2"], Some(node));
            refused.unwrap_err().contains("only replica of stream \"ONE\"")
        });
    }
    cluster.kill(1);
    cluster.insist(&["peer", "remove", "--meta", "n2"], None);
}
