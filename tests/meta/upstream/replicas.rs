//! Streams that get more replicas, fewer, and others: `jetstream_cluster_*_test.go` and
//! `jetstream_super_cluster_test.go` of nats-server.
//!
//! There the leader of a stream stays when there are fewer replicas, as the leader of the meta group asks for
//! it; here another may lead then.

use jetwake::event::Request;
use jetwake::ids::Sequence;
use jetwake::time::Duration;

use super::send;
use crate::rig::{Servers, ok};

fn config(replicas: usize, more: &str) -> String {
    format!(r#"{{"name":"TEST","subjects":["foo"],"num_replicas":{replicas}{more}}}"#)
}

/// Creates the stream `TEST`.
fn create(servers: &mut Servers, replicas: usize, more: &str) {
    ok(servers.api("STREAM.CREATE.TEST", &config(replicas, more)));
}

fn update(servers: &mut Servers, replicas: usize, more: &str) {
    ok(servers.api("STREAM.UPDATE.TEST", &config(replicas, more)));
}

/// Waits until the stream has so many replicas, each with so many messages.
fn wait_for(servers: &mut Servers, replicas: usize, messages: usize) {
    servers.wait_for("the replicas", |servers| servers.is_replicated("TEST", replicas, messages));
}

/// Fails if a number of replicas is not reached, or messages are lost on the way.
#[test]
fn jetstream_cluster_stream_replica_updates() {
    let mut servers = Servers::led(7);
    create(&mut servers, 1, "");
    send(&mut servers, 1000);
    for replicas in [3, 5, 3, 1] {
        update(&mut servers, replicas, "");
        wait_for(&mut servers, replicas, 1000);
        servers.wait(Duration::from_secs(3));
        assert!(servers.all_healthy());
    }
}

/// Fails if a consumer does not come along, or forgets where it was.
#[test]
fn jetstream_cluster_stream_and_consumer_scale_up_and_down() {
    let mut servers = Servers::led(3);
    create(&mut servers, 3, "");
    servers.create_consumer("TEST", "d", "");
    let mut messages = 0;
    for replicas in [3, 1, 3] {
        update(&mut servers, replicas, "");
        servers.wait_for("the consumer's replicas", |servers| {
            servers.members_of_consumer("TEST", "d") == Some(replicas)
        });
        send(&mut servers, 10);
        messages += 10;
        servers.deliver("TEST", messages);
        wait_for(&mut servers, replicas, messages as usize);
    }
    let state = servers.common_state("TEST", Duration::ZERO);
    assert_eq!((&state["first_seq"], &state["last_seq"]), (&1.into(), &30.into()), "{state}");
}

/// Fails if a restart undoes one of the changes.
#[test]
fn jetstream_cluster_replicas_change_stream_info() {
    let mut servers = Servers::led(3);
    create(&mut servers, 3, "");
    send(&mut servers, 10);
    for replicas in [1, 3] {
        update(&mut servers, replicas, "");
        wait_for(&mut servers, replicas, 10);
        assert_eq!(servers.api("STREAM.INFO.TEST", "")["state"]["messages"], 10);
    }
    servers.restart_as_they_are();
    wait_for(&mut servers, 3, 10);
    assert_eq!(servers.api("STREAM.INFO.TEST", "")["state"]["last_seq"], 10);
}

/// Fails if a request for more replicas that follows one for fewer leaves some out.
#[test]
fn jetstream_cluster_stream_upscale_peers_after_downscale() {
    let mut servers = Servers::led(5);
    create(&mut servers, 5, "");
    for replicas in [3, 5] {
        update(&mut servers, replicas, "");
    }
    wait_for(&mut servers, 5, 0);
}

/// nats-server's stream has two replicas, of which the leader is cut off. Fails if a group without
/// a quorum removes a member.
#[test]
fn jetstream_cluster_scale_down_while_no_quorum() {
    let mut servers = Servers::led(5);
    create(&mut servers, 2, "");
    send(&mut servers, 100);
    let leads = servers.stream_leader("TEST").expect("it is led");
    servers.cut_off(leads, true);
    servers.wait(Duration::from_secs(20));
    servers.wait_for("a leader of the others", |servers| servers.leader() != Some(leads));
    update(&mut servers, 1, "");
    servers.wait(Duration::from_secs(20));
    servers.cut_off(leads, false);
    wait_for(&mut servers, 1, 100);
    assert_eq!(servers.publish("TEST", "foo", "")["seq"], 101);
}

/// Fails if a server that was away keeps a stream that is no longer its own.
#[test]
fn jetstream_cluster_scale_down_during_server_offline() {
    let mut servers = Servers::led(3);
    create(&mut servers, 3, "");
    send(&mut servers, 100);
    let leads = servers.stream_leader("TEST").expect("it is led");
    let away = (leads + 1) % 3;
    servers.stop(away);
    servers.wait(Duration::from_secs(12));
    update(&mut servers, 1, "");
    servers.wait(Duration::from_secs(5));
    servers.start(away);
    servers.wait_for("health", |servers| servers.healthy(away));
    wait_for(&mut servers, 1, 100);
    servers.wait(Duration::from_secs(2));
    assert_eq!(servers.on_disk(away).len(), usize::from(servers.hosts("TEST") == [away]));
}

/// Fails if what ends has no end on a replica that came later.
#[test]
fn jetstream_cluster_stream_max_age_scale_up() {
    for purge in [false, true] {
        let mut servers = Servers::led(3);
        let five = r#","max_age":5000000000"#;
        create(&mut servers, 1, five);
        send(&mut servers, 10);
        if purge {
            let all = Request::Purge { filter: "".into(), before: Sequence::ZERO, keep: 0 };
            assert_eq!(servers.ask_stream("TEST", all)["purged"], 10);
            send(&mut servers, 10);
        }
        servers.wait(Duration::from_millis(2500));
        update(&mut servers, 3, five);
        wait_for(&mut servers, 3, 10);
        servers.wait(Duration::from_secs(5));
        wait_for(&mut servers, 3, 0);
        servers.ask_stream("TEST", Request::StepDown { to: None });
        servers.wait(Duration::from_secs(2));
        wait_for(&mut servers, 3, 0);
    }
}

/// nats-server renames the group, so that a server that missed both changes cannot lead with its
/// old log. Here the log continues, and tracks the members. Fails if a server that was offline
/// replaces the messages of others with its own.
#[test]
fn jetstream_cluster_stream_scale_down_changes_raft_group() {
    let mut servers = Servers::led(3);
    create(&mut servers, 3, "");
    send(&mut servers, 2);
    wait_for(&mut servers, 3, 2);
    let away = servers.follower("TEST");
    servers.cut_off(away, true);
    servers.wait(Duration::from_secs(12));
    for (replicas, payload) in [(1, "B"), (3, "C")] {
        update(&mut servers, replicas, "");
        servers.wait(Duration::from_secs(2));
        for _ in 0..2 {
            ok(servers.publish("TEST", "foo", payload));
        }
    }
    servers.cut_off(away, false);
    wait_for(&mut servers, 3, 6);
    servers.common_state("TEST", Duration::from_secs(3));
}

/// nats-server's two clusters are two halves of one here.
/// Fails if the tags of the placement are only looked at for new streams.
#[test]
fn jetstream_super_cluster_moving_stream_and_move_back() {
    for replicas in [1, 3] {
        let mut servers = Servers::led(6);
        for at in 0..6 {
            servers.tag(at, &[if at < 3 { "cloud:aws" } else { "cloud:gcp" }]);
        }
        let at = |cloud: &str| format!(r#","placement":{{"tags":["cloud:{cloud}"]}}"#);
        create(&mut servers, replicas, &at("aws"));
        send(&mut servers, 1000);
        for (cloud, first) in [("gcp", 3), ("aws", 0)] {
            update(&mut servers, replicas, &at(cloud));
            wait_for(&mut servers, replicas, 1000);
            let places = servers.hosts("TEST");
            assert!(places.iter().all(|at| (first..first + 3).contains(at)), "{places:?}");
        }
    }
}

/// nats-server's consumer has one replica, on another server than the one that keeps the stream.
/// Fails if what it delivered stays behind.
#[test]
fn jetstream_cluster_consumer_replicas_after_scale_move_consumer() {
    let mut servers = Servers::led(3);
    create(&mut servers, 3, "");
    send(&mut servers, 1);
    servers.create_consumer("TEST", "d", r#","num_replicas":1"#);
    servers.deliver("TEST", 1);
    update(&mut servers, 1, "");
    wait_for(&mut servers, 1, 1);
    let stays = servers.hosts("TEST")[0];
    servers.wait_for("the consumer", |servers| servers.consumer_hosts("TEST", "d") == [stays]);
    assert_eq!(servers.consumer_info("TEST", "d")["delivered"]["stream_seq"], 1);
}
