//! Three servers: routing, a kill, a lame duck, and a lost quorum.

mod conflicts;
mod formation;
mod stateful_set;
mod threads;
mod watches;

use std::time::Duration;

use async_nats::jetstream;
use futures_util::StreamExt;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::support::{PATIENCE, Run, certify, ensure, eventually, jetwake, utf8};
use crate::{Raw, Servers, create_orders};

async fn start(servers: &mut Servers, index: usize) {
    start_with(servers, index, "lame_duck_grace_period: 0.2").await;
}

/// Starts three servers with new certificates and the same configuration.
pub(crate) async fn start_all(servers: &mut Servers, conf: &str) {
    certify(&servers.path("certs"), "n0 n1 n2").succeeds();
    for index in 0..3 {
        start_with(servers, index, conf).await;
    }
}

pub(crate) async fn start_with(servers: &mut Servers, index: usize, conf: &str) {
    start_with_flags(servers, index, conf, &[]).await;
}

async fn start_with_flags(servers: &mut Servers, index: usize, conf: &str, more: &[&str]) {
    let routes: Vec<_> =
        (0..3).map(|at| format!("n{at}={}", servers.ports.address(6 + at))).collect();
    let [ca, certificate, key] =
        ["ca.pem".into(), format!("n{index}.pem"), format!("n{index}.key")]
            .map(|name| servers.path("certs").join(name));
    let flags = [
        ["--routes", &routes.join(",")],
        ["--ca", utf8(&ca)],
        ["--certificate", utf8(&certificate)],
        ["--key", utf8(&key)],
        ["--timer", "election_min=1s"],
        ["--timer", "election_max=2s"],
        ["--timer", "heartbeat=100ms"],
        ["--timer", "lost_quorum=3s"],
    ];
    servers.start(index, conf, &[flags.as_flattened(), more].concat()).await;
}

#[tokio::test]
async fn a_client_of_one_server_survives_its_kill_and_a_lame_duck() {
    let mut servers = Servers::new();
    certify(&servers.path("certs"), "n0 n1 n2").succeeds();
    for index in 0..3 {
        start(&mut servers, index).await;
    }
    for index in 0..3 {
        let urls = async || servers.get(index, "/varz").await.1["connect_urls"][2].is_string();
        eventually("all routes", urls).await;
        let lists_others = async || {
            let meta = servers.get(index, "/jsz").await.1["meta_cluster"].take();
            let expected = (meta["leader"] == format!("n{index}")).then_some(2);
            meta["leader"].is_string() && meta["replicas"].as_array().map(Vec::len) == expected
        };
        eventually("the other members in the leader's /jsz only", lists_others).await;
    }
    let (client, other) = (servers.client(0).await, servers.client(1).await);
    let (mut requests, responder) =
        (other.queue_subscribe("ask", "q".into()).await.unwrap(), other.clone());
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            responder.publish(request.reply.unwrap(), request.payload).await.unwrap();
        }
    });
    let mut pings = client.subscribe("pings").await.unwrap();
    client.publish_with_reply("$SYS.REQ.SERVER.PING", "pings", "".into()).await.unwrap();
    for _ in 0..3 {
        let ping: Value = serde_json::from_slice(&pings.next().await.unwrap().payload).unwrap();
        assert_eq!(ping["statsz"]["jetstream"]["meta"]["cluster_size"], 3, "{ping}");
    }
    create_orders(&client, 3).await;
    let context = jetstream::new(client.clone());
    let works = async |sequence: u64| {
        let publish = async || {
            let message =
                jetstream::message::PublishMessage::build().message_id(sequence.to_string());
            context.send_publish("orders.new", message).await?.await
        };
        assert_eq!(eventually("an ack", publish).await.sequence, sequence);
        let response =
            eventually("a response", async || client.request("ask", "hello".into()).await).await;
        assert_eq!(response.payload, "hello");
    };
    works(1).await;
    servers.kill(0);
    works(2).await;
    start(&mut servers, 0).await;
    eventually("a healthy server", async || servers.get(0, "/healthz").await.0 == 200).await;

    let own: usize = client.server_info().server_name[1..].parse().unwrap();
    servers.process(own).signal(Signal::USR2);
    eventually("the lame duck to end", async || servers.process_mut(own).child.try_wait().unwrap())
        .await;
    assert_eq!(servers.process_mut(own).exit_code(), Some(0));
    works(3).await;

    servers.kill(3 - own);
    let unhealthy = async || {
        let (status, body) = servers.get(0, "/healthz").await;
        ensure(status == 503 && body["status"] == "unavailable", body)
    };
    eventually("no quorum", unhealthy).await;
    for probe in ["js-enabled-only", "js-server-only"] {
        assert_eq!(servers.get(0, &format!("/healthz?{probe}=true")).await.0, 200);
    }
}

#[tokio::test]
async fn a_restarted_server_is_ready_once_it_has_its_replicas_in_memory() {
    const COUNT: usize = 1_000;
    let mut servers = Servers::new();
    start_all(&mut servers, "").await;
    let context = jetstream::new(servers.client(0).await);
    let config = json!({"name": "M", "storage": "memory", "num_replicas": 3});
    let create = async || {
        let response: Value = context.request("STREAM.CREATE.M", &config).await.unwrap_or_default();
        ensure(response["config"].is_object(), response)
    };
    eventually("the stream", create).await;
    for _ in 0..COUNT {
        context.publish("M", vec![0; 32 << 10].into()).await.unwrap().await.unwrap();
    }
    servers.kill(2);
    start(&mut servers, 2).await;
    let began = tokio::time::Instant::now();
    // A pause between the probes could hide an early success.
    while servers.get(2, "/healthz?js-server-only=true").await.0 != 200 {
        assert!(began.elapsed() < PATIENCE);
    }
    assert_eq!(servers.get(2, "/jsz").await.1["messages"], COUNT);
}

#[tokio::test]
async fn a_stop_delivers_the_flushed_messages_to_a_slow_client_and_a_paused_server() {
    const COUNT: usize = 100;
    let mut servers = Servers::new();
    certify(&servers.path("certs"), "n0 n1 n2").succeeds();
    for index in 0..3 {
        start(&mut servers, index).await;
    }
    let mut subscribers = Vec::new();
    for index in 0..2 {
        subscribers.push(Raw::connect(&servers.address(index), "", "SUB a 1|PING|").await);
        assert_eq!(subscribers[index].line().await, "PONG");
    }
    // The interest in `a` arrives before that in the probe.
    let (publisher, responder) = (servers.client(0).await, servers.client(1).await);
    let mut probes = responder.subscribe("probe").await.unwrap();
    let has_arrived = async || {
        publisher.publish("probe", "".into()).await.unwrap();
        timeout(Duration::from_millis(100), probes.next()).await
    };
    eventually("the route", has_arrived).await;
    servers.process(1).signal(Signal::STOP);
    let publish = format!("PUB a 60000|{}|", "x".repeat(60_000)).repeat(COUNT);
    assert_eq!(
        Raw::connect(&servers.address(0), "", &(publish + "PING|")).await.line().await,
        "PONG"
    );
    servers.process(0).signal(Signal::TERM);
    servers.logs(0, "stopped:").await;
    servers.process(1).signal(Signal::CONT);
    for mut subscriber in subscribers {
        for _ in 0..COUNT {
            assert_eq!(subscriber.line().await, "MSG a 1 60000");
            assert_eq!(subscriber.line().await.len(), 60_000);
        }
    }
    assert_eq!(servers.process_mut(0).exit_code(), Some(0));
}

#[tokio::test]
async fn a_cluster_without_an_operator_logs_a_command_that_reaches_its_rescue() {
    let mut servers = Servers::new();
    start_all(&mut servers, "cluster { name: C }\nauthorization { token: t }").await;
    eventually("a healthy server", async || servers.get(0, "/healthz").await.0 == 200).await;
    let log = servers.log(0).replace('"', "");
    let (command, _) = log.split_once("`jetwake ").unwrap().1.split_once('`').unwrap();
    jetwake(&Vec::from_iter(command.split(' '))).run().succeeds();
}

#[tokio::test]
async fn a_step_down_ends_the_pulls_of_a_pinned_client_and_keeps_the_heartbeats_of_others() {
    let mut servers = Servers::new();
    start_all(&mut servers, "").await;
    let client = servers.client(0).await;
    create_orders(&client, 3).await;
    let context = jetstream::new(client.clone());
    let config = json!({
        "durable_name": "C", "ack_policy": "explicit",
        "priority_groups": ["g"], "priority_policy": "pinned_client",
    });
    let create = json!({ "stream_name": "ORDERS", "config": config });
    let _: Value = context.request("CONSUMER.CREATE.ORDERS.C", &create).await.unwrap();
    context.publish("orders.new", "".into()).await.unwrap().await.unwrap();
    let pull = async |mut request: Value| {
        (request["group"], request["expires"]) = ("g".into(), 3_600_000_000_000_u64.into());
        let (inbox, subject) = (client.new_inbox(), "$JS.API.CONSUMER.MSG.NEXT.ORDERS.C");
        let responses = client.subscribe(inbox.clone()).await.unwrap();
        client.publish_with_reply(subject, inbox, request.to_string().into()).await.unwrap();
        responses
    };
    let first = pull(json!({})).await.next().await.unwrap();
    let pin = first.headers.unwrap().get("Nats-Pin-Id").unwrap().to_string();
    let pinned = pull(json!({ "id": pin })).await;
    // No heartbeat is due within the test.
    let other = pull(json!({ "idle_heartbeat": 1_200_000_000_000_u64 })).await;
    let both_wait = async || {
        let info: Value = context.request("CONSUMER.INFO.ORDERS.C", &json!({})).await.unwrap();
        info["num_waiting"] == 2
    };
    eventually("both pulls", both_wait).await;

    let _: Value = context.request("CONSUMER.LEADER.STEPDOWN.ORDERS.C", &json!({})).await.unwrap();
    for (mut responses, expected) in [(pinned, "Leadership Change"), (other, "Idle Heartbeat")] {
        let status = timeout(PATIENCE, responses.next()).await.unwrap().unwrap();
        assert_eq!(status.description.as_deref(), Some(expected));
    }
}

#[tokio::test]
async fn a_route_ends_after_the_silence_that_the_ping_settings_allow() {
    let mut servers = Servers::new();
    certify(&servers.path("certs"), "n0 n1 n2").succeeds();
    for (index, conf) in
        ["cluster { ping_interval: 1s, ping_max: 1 }", "", ""].into_iter().enumerate()
    {
        start_with(&mut servers, index, conf).await;
    }
    let routes = async |index| servers.get(index, "/routez").await.1["num_routes"].as_u64();
    eventually("all routes", async || [routes(0).await, routes(1).await] == [Some(2); 2]).await;
    servers.process(2).signal(Signal::STOP);
    servers.logs(0, "Stale Connection").await;
    assert_eq!(routes(1).await, Some(2));
}

#[tokio::test]
async fn a_lame_duck_is_not_ready_and_gets_no_stream() {
    let mut servers = Servers::new();
    start_all(&mut servers, "lame_duck_grace_period: 100").await;
    let (client, _lingering) = (servers.client(0).await, servers.client(2).await);
    let orders = create_orders(&client, 3).await;
    servers.process(2).signal(Signal::USR2);
    servers.logs(2, "unfit: the server is in lame duck mode").await;
    for page in ["/healthz", "/healthz?js-server-only=true"] {
        let (status, body) = servers.get(2, page).await;
        assert!(status == 503 && body.to_string().contains("lame duck"), "{body}");
    }
    assert_eq!(servers.get(2, "/healthz?js-enabled-only=true").await.0, 200);
    let has_moved = |info: &jetstream::stream::Info| {
        info.cluster.as_ref().and_then(|it| it.leader.as_ref()).is_some_and(|it| it != "n2")
    };
    eventually("another leader", async || orders.get_info().await.is_ok_and(|it| has_moved(&it)))
        .await;
    let context = jetstream::new(client);
    for name in ["A", "B", "C", "D"] {
        let stream = eventually("a stream", async || context.create_stream(name).await).await;
        assert!(has_moved(stream.cached_info()), "{name}");
    }
}

#[tokio::test]
async fn an_erasure_reaches_a_server_that_was_down() {
    const SECRET: &str = "to be forgotten";
    let mut servers = Servers::new();
    certify(&servers.path("certs"), "n0 n1 n2").succeeds();
    for index in 0..3 {
        start(&mut servers, index).await;
    }
    let dirs = [0, 1, 2].map(|index| servers.dir(index));
    let holds = |index: usize| {
        let mut grep = std::process::Command::new("grep");
        grep.args(["-rqsF", SECRET]).arg(&dirs[index]).status().unwrap().success()
    };
    let client = servers.client(0).await;
    let (orders, context) = (create_orders(&client, 3).await, jetstream::new(client));
    for payload in ["before", SECRET, "after"] {
        let message = jetstream::message::PublishMessage::build()
            .message_id(&payload[..2])
            .payload(payload.into());
        eventually("an ack", async || {
            context.send_publish("orders.new", message.clone()).await?.await
        })
        .await;
    }
    eventually("the third copy", async || holds(2)).await;
    servers.stop(2);
    eventually("the deletion", async || orders.delete_message(2).await).await;
    eventually("the others to compact their logs", async || !holds(0) && !holds(1)).await;
    start(&mut servers, 2).await;
    eventually("the erasure", async || !holds(2)).await;
}

#[tokio::test]
async fn a_server_that_is_restored_from_a_snapshot_follows_the_stream_that_has_grown_since() {
    let mut servers = Servers::new();
    certify(&servers.path("certs"), "n0 n1 n2").succeeds();
    for index in 0..3 {
        start(&mut servers, index).await;
    }
    let info = create_orders(&servers.client(0).await, 1).await.cached_info().clone();
    let host: usize = info.cluster.unwrap().leader.unwrap()[1..].parse().unwrap();
    let context = jetstream::new(servers.client((host + 1) % 3).await);
    let publish = async |id: &str| {
        let message = jetstream::message::PublishMessage::build().message_id(id);
        let ack = async || context.send_publish("orders.new", message.clone()).await?.await;
        eventually("an ack", ack).await.sequence
    };
    let all_hold = async |servers: &Servers, count: u64| {
        for index in 0..3 {
            eventually("a current replica", async || {
                let held = servers.get(index, "/jsz").await.1["messages"].take();
                let health = servers.get(index, "/healthz").await;
                ensure(held == count && health.0 == 200, (index, held, health))
            })
            .await;
        }
    };
    assert_eq!(publish("a").await, 1);
    servers.kill(host);
    let snapshot = servers.path("snapshot");
    let mut copy = std::process::Command::new("cp");
    assert!(copy.arg("-a").args([&servers.dir(host), &snapshot]).status().unwrap().success());
    start(&mut servers, host).await;
    let grown = jetstream::stream::Config { num_replicas: 3, ..info.config };
    eventually("the update", async || context.update_stream(grown.clone()).await).await;
    eventually("three members", async || {
        let info = context.get_stream("ORDERS").await.ok()?.cached_info().cluster.clone()?;
        (info.replicas.iter().filter(|it| it.current).count() == 2).then_some(())
    })
    .await;
    assert_eq!(publish("b").await, 2);
    all_hold(&servers, 2).await;

    servers.kill(host);
    std::fs::remove_dir_all(servers.dir(host)).unwrap();
    std::fs::rename(snapshot, servers.dir(host)).unwrap();
    start(&mut servers, host).await;
    servers.logs(host, "it was restored or copied").await;
    assert_eq!(publish("c").await, 3);
    all_hold(&servers, 3).await;
}
