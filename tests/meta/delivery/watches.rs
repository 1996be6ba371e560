//! Watches whose server is gone.

use jetwake::event::Event;
use jetwake::time::Duration;
use serde_json::{Value, json};

use super::Client;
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
    let mut config = json!({
        "name": "C", "deliver_subject": "in.a", "ack_policy": "none", "num_replicas": 1,
        "mem_storage": true, "filter_subject": "s.*", "inactive_threshold": 600_000_000_000_u64,
    });
    for (name, value) in changes.as_object().unwrap() {
        config[name] = value.clone();
    }
    let request = json!({ "stream_name": "S", "config": config }).to_string();
    ok(client.servers.js("CONSUMER.CREATE.S.C", &request));
    client
}

/// The stream sequences that have arrived, each with its consumer sequence.
fn arrived(client: &mut Client) -> String {
    let deliveries = client.take();
    let short =
        deliveries.iter().map(|text| text[2..].split(" +").next().unwrap().replace(' ', ""));
    Vec::from_iter(short).join(" ")
}

fn await_other_leader(client: &mut Client, old: usize) {
    let leads = |servers: &Servers| servers.stream_leader("S").is_some_and(|at| at != old);
    client.servers.wait_for("another leader of the stream", leads);
}

#[test]
fn a_watch_begins_again_as_of_its_creation_within_a_second_of_the_election() {
    struct Case {
        policy: &'static str,
        again: &'static str,
    }
    let cases = [
        Case { policy: "new", again: "4#1 5#2" },
        Case { policy: "last", again: "4#1 5#2" },
        Case { policy: "last_per_subject", again: "2#1 3#2 4#3 5#4" },
        Case { policy: "all", again: "1#1 2#2 3#3 4#4 5#5" },
    ];
    // With five servers, the meta leader must ask for the end of the stream.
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
