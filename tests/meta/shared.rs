//! A meta group that may have nats-servers as members. The driver reports the servers and their clusters.

use jetwake::time::Duration;

use crate::moving::{move_without_catchups, stream, wait_for_places, want};
use crate::rig::{Servers, ok};

fn filled() -> Servers {
    let mut servers = Servers::led_shared(3);
    servers.create_stream("S", &stream(3, ""));
    servers.fill("S", 5);
    wait_for_places(&mut servers, 3, 5);
    servers
}

#[test]
fn a_stream_fails_over_and_its_old_leader_catches_up_from_a_snapshot() {
    let mut servers = filled();
    let (leader, _) = servers.await_stream_leader("S");
    servers.stop(leader);
    servers.fill("S", 5);
    servers.compact("S");
    servers.start(leader);
    servers.wait_for("the catchup", |servers| servers.is_replicated("S", 3, 10));
}

#[test]
fn a_stream_and_its_consumer_are_scaled_and_outlast_a_restart() {
    let mut servers = filled();
    servers.create_consumer("S", "d", "");
    servers.deliver("S", 1);
    for replicas in [1, 3] {
        want(&mut servers, replicas);
        wait_for_places(&mut servers, replicas, 5);
    }
    servers.restart();
    assert_eq!(servers.consumer_info("S", "d")["delivered"]["stream_seq"], 1);
    assert_eq!(servers.publish("S", "S.a", "x")["seq"], 6);
}

#[test]
fn no_replica_is_removed_before_the_remaining_ones_have_the_messages() {
    // A second member is not admitted without the messages; further ones need only the log.
    move_without_catchups(Servers::led_shared, 6);
}

/// Fails if the group of a stream that is back counts as one of the cluster that it was to go to.
#[test]
fn a_move_to_another_cluster_that_is_taken_back_ends_in_the_first() {
    let mut servers = Servers::led_shared(6);
    (0..3).for_each(|at| servers.tag_in(at, "C", &[]));
    (3..6).for_each(|at| servers.tag_in(at, "D", &[]));
    servers.create_stream("S", &stream(3, ""));
    servers.fill("S", 5);
    wait_for_places(&mut servers, 3, 5);
    servers.compact("S");
    servers.stop(5);
    servers.wait(Duration::from_secs(12));
    let there = r#","placement":{"cluster":"D"}"#;
    ok(servers.api("STREAM.UPDATE.S", &stream(3, there)));
    let cluster = |servers: &Servers| servers.assigned(0, "S").map(|there| there.group.cluster);
    assert_eq!(cluster(&servers).as_deref(), Some("D"));
    servers.wait_for("the others", |servers| servers.members_of_stream("S") == Some(5));
    servers.wait(Duration::from_secs(20));
    want(&mut servers, 3);
    servers.wait_for("the end of the move", |servers| servers.hosts("S") == [0, 1, 2]);
    assert_eq!(cluster(&servers).as_deref(), Some("C"));
}
