//! Watches whose server is gone.

use jetwake::event::Event;
use jetwake::time::Duration;
use jetwake::wire::AckSubject;
use serde_json::{Value, json};

use super::Client;
use crate::rig::nats::json;
use crate::rig::{Servers, ok, server_name};

const SECOND: Duration = Duration::from_secs(1);

/// A stream with the messages `a`, `b` and `a`, and then a push consumer as clients create it for a watch.
fn watching(servers: usize, changes: &Value) -> Client {
    let mut client = Client::of(Servers::serving(servers));
    client.script("listen in.a \n publish a b a \n wait 1000");
    if servers > 3 {
        let hosts = client.servers.hosts("S");
        let outsider = (0..servers).find(|at| !hosts.contains(at)).unwrap();
        client.servers.transfer_meta(outsider);
    }
    ok(client.servers.js("CONSUMER.CREATE.S.C", &watch_request(changes)));
    client
}

fn watch_request(changes: &Value) -> String {
    let mut config = json!({
        "name": "C", "deliver_subject": "in.a", "ack_policy": "none", "num_replicas": 1,
        "mem_storage": true, "max_deliver": 1, "filter_subject": "s.*", "inactive_threshold": 600_000_000_000_u64,
    });
    for (name, value) in changes.as_object().unwrap() {
        config[name] = value.clone();
    }
    json!({ "stream_name": "S", "config": config }).to_string()
}

/// The stream sequences that have arrived. Only the first may have a consumer sequence that a client expects.
fn arrived(client: &mut Client) -> Vec<u64> {
    client.deliveries.clear();
    client.take();
    let acks = client.deliveries.iter().map(|message| AckSubject::parse(&message.reply).unwrap());
    let checked = acks.enumerate().map(|(index, ack)| {
        let number = ack.consumer.get();
        assert!(if index == 0 { number == 1 } else { number >= 1 << 48 }, "{ack:?}");
        ack.stream.get()
    });
    checked.collect()
}

fn await_other_leader(client: &mut Client, old: usize) {
    let leads = |servers: &Servers| servers.stream_leader("S").is_some_and(|at| at != old);
    client.servers.wait_for("another leader of the stream", leads);
}

#[test]
fn a_watch_begins_again_as_of_its_creation_within_a_second_of_the_election() {
    struct Case {
        policy: &'static str,
        again: &'static [u64],
    }
    let cases = [
        Case { policy: "new", again: &[4, 5] },
        Case { policy: "last", again: &[4, 5] },
        Case { policy: "last_per_subject", again: &[2, 3, 4, 5] },
        Case { policy: "all", again: &[1, 2, 3, 4, 5] },
    ];
    // With five servers, the meta leader has no replica of the stream.
    for (Case { policy, again }, servers) in cases.iter().flat_map(|case| [(case, 3), (case, 5)]) {
        for is_killed in [true, false] {
            let mut client = watching(servers, &json!({ "deliver_policy": policy }));
            for _ in 0..2 {
                ok(client.servers.js_publish("s.a", "data"));
            }
            client.take();
            let host = client.leader();
            if client.servers.stream_leader("S") != Some(host) {
                let request = json!({ "placement": { "preferred": server_name(host) } });
                ok(client.servers.js("STREAM.LEADER.STEPDOWN.S", &request.to_string()));
                client.servers.wait_for("the transfer", |it| it.stream_leader("S") == Some(host));
            }
            match is_killed {
                true => client.servers.stop(host),
                false => client.servers.cut_off(host, true),
            }
            await_other_leader(&mut client, host);
            client.servers.wait(SECOND);
            assert_eq!(arrived(&mut client), *again, "{policy}, {servers} servers, {is_killed}");
        }
    }
}

#[test]
fn a_watch_leaves_a_server_that_stops_and_is_gone_there_after_its_return() {
    let mut client = watching(3, &json!({ "deliver_policy": "new" }));
    let host = client.leader();
    client.servers.handle(host, Event::Stopping);
    client.servers.wait(SECOND);
    client.servers.stop(host);
    client.servers.start(host);
    client.script("wait 5000 \n publish b => a:4 #1 +0");
    assert!(client.servers.consumer_group(host, "S", "C").is_none());
}

#[test]
fn a_watch_begins_again_on_a_server_that_learns_of_its_creation_long_after_a_restart() {
    for loses_disk in [false, true] {
        let mut client = watching(3, &json!({ "deliver_policy": "new" }));
        client.script("publish a => a:4 #1 +0");
        let host = client.leader();
        let servers = &mut client.servers;
        servers.stop_each(0..3);
        match loses_disk {
            true => servers.lose_disk(host),
            false => servers.keep_meta_alone(host),
        }
        servers.start(host);
        servers.wait(SECOND * 30);
        servers.start_each(servers.others(host));
        servers.wait(SECOND * 15);
        ok(servers.js_publish("s.a", "data"));
        servers.wait(SECOND);
        assert_eq!(arrived(&mut client), [4, 5], "{loses_disk}");
    }
}

#[test]
fn a_consumer_that_is_not_ordered_begins_again_only_once_its_server_has_exited() {
    let mut client = watching(3, &json!({ "max_deliver": -1 }));
    client.take();
    let host = client.leader();
    client.servers.cut_off(host, true);
    client.servers.wait(SECOND * 8);
    client.servers.cut_off(host, false);
    client.servers.wait(SECOND * 8);
    client.script("publish b => a:4 #4 +0");
    assert_eq!(client.servers.consumer_hosts("S", "C"), [host]);

    client.servers.stop(host);
    for other in client.servers.others(host) {
        client.servers.handle(other, Event::ConnectionRefused(client.servers.peer(host)));
    }
    client.servers.wait(SECOND * 15);
    assert_eq!(arrived(&mut client), [1, 2, 3, 4]);
}

#[test]
fn a_consumer_with_a_position_to_keep_waits_for_its_server() {
    for changes in [
        json!({ "mem_storage": false }),
        json!({ "durable_name": "C" }),
        json!({ "ack_policy": "explicit" }),
    ] {
        let mut client = watching(3, &changes);
        let host = client.leader();
        client.servers.stop(host);
        client.servers.wait(SECOND * 30);
        assert!(client.servers.consumer_hosts("S", "C").is_empty(), "{changes}");
        client.servers.start(host);
        client.servers.wait(SECOND * 5);
        assert_eq!(client.servers.consumer_hosts("S", "C"), [host], "{changes}");
    }
}

#[test]
fn a_watch_that_was_created_without_a_leader_of_its_stream_gets_no_old_messages() {
    let mut client = Client::of(Servers::serving(5));
    client.script("listen in.a \n publish a b \n wait 5000");
    let hosts = client.servers.hosts("S");
    client.servers.transfer_meta((0..5).find(|at| !hosts.contains(at)).unwrap());
    client.servers.stop_each(hosts[1..].to_vec());
    client.servers.restart_each([hosts[0]]);
    client.servers.wait(SECOND * 30);
    let request = watch_request(&json!({ "deliver_policy": "new" }));
    client.servers.client_send("$JS.API.CONSUMER.CREATE.S.C", "in.b", "", &request);
    client.servers.wait(SECOND * 2);
    client.servers.start_each(hosts[1..].to_vec());
    client.servers.wait(SECOND * 20);
    client.script("publish a => a:3 #1 +0, b:confirmed");
    client.servers.stop(client.leader());
    client.servers.wait(SECOND * 5);
    assert_eq!(arrived(&mut client), [3]);
}

#[test]
fn a_watch_gets_no_old_messages_although_the_replica_of_the_meta_leader_lacked_them() {
    let mut client = Client::new();
    client.script("listen in.a \n wait 1000");
    let follower = client.servers.follower("S");
    client.servers.transfer_meta(follower);
    client.servers.cut_off(follower, true);
    ok(client.servers.js_publish("s.a", "data"));
    client.servers.cut_off(follower, false);
    assert_eq!(client.servers.stored(follower, "S"), Some(0));
    ok(client
        .servers
        .js("CONSUMER.CREATE.S.C", &watch_request(&json!({ "deliver_policy": "new" }))));
    client.script("publish a => a:2 #1 +0");
    client.servers.stop(client.leader());
    client.servers.wait(SECOND * 15);
    assert_eq!(arrived(&mut client), [2]);
}

#[test]
fn a_watch_is_created_although_the_meta_leader_has_just_been_killed() {
    for is_noticed in [true, false] {
        let mut client = Client::new();
        client.script("wait 1000");
        let (leader, servers) = (client.servers.meta_leader(), &mut client.servers);
        let notice = |servers: &mut Servers| {
            for other in servers.others(leader) {
                servers.handle(other, Event::Disconnected(servers.peer(leader)));
            }
        };
        servers.stop(leader);
        if is_noticed {
            notice(servers);
        }
        servers.client_send("$JS.API.CONSUMER.CREATE.S.C", "in.b", "", &watch_request(&json!({})));
        servers.wait(Duration::from_millis(10));
        if !is_noticed {
            notice(servers);
        }
        servers.wait(SECOND);
        let responses = Vec::from_iter(servers.received("in.b").iter().map(json));
        assert!(matches!(&responses[..], [only] if only["name"] == "C"), "{responses:?}");
    }
}

#[test]
fn the_response_to_a_creation_shows_no_running_server_as_offline() {
    let mut servers = Servers::serving(5);
    servers.wait(SECOND * 2);
    servers.delay_meta(servers.meta_follower());
    let created = servers.js_create(json!({ "name": "S", "num_replicas": 5 }));
    let replicas = created["cluster"]["replicas"].as_array().unwrap();
    assert!(replicas.iter().any(|replica| replica["current"] == false), "{created}");
    assert!(replicas.iter().all(|replica| replica["offline"].is_null()), "{created}");
}
