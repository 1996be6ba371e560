//! Three servers: routing, a kill, a lame duck, and a lost quorum.

use async_nats::jetstream;
use futures_util::StreamExt;
use rustix::process::Signal;
use serde_json::Value;

use crate::support::{certify, ensure, eventually, utf8};
use crate::{Servers, create_orders};

async fn start(servers: &mut Servers, index: usize) {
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
    servers.start(index, "lame_duck_grace_period: 0.2", flags.as_flattened()).await;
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
