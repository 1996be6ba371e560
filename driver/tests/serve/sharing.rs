//! JetStream across accounts. The account `SHOP` owns the streams, and `BILLING` imports them.

use std::time::Duration;

use async_nats::jetstream::consumer::{PullConsumer, pull, push};
use async_nats::jetstream::{self, Context, kv, stream};
use async_nats::{Client, ConnectOptions};
use futures_util::{StreamExt, TryStreamExt};
use rustix::process::Signal;
use serde_json::Value;
use tokio::time::timeout;

use crate::support::{PATIENCE, eventually};
use crate::{Servers, create_orders};

const ACCOUNTS: &str = r#"accounts {
    SHOP {
        jetstream: on, users: [{ user: shop, password: p }]
        exports: [
            { service: "$JS.API.>", response_type: stream }, { service: "$JS.ACK.>" }, { service: "$JS.FC.>" }
            { service: "$KV.>" }, { service: "orders.>" }, { stream: "billing.>" }, { stream: "$JS.EVENT.>" }
        ]
    }
    BILLING {
        jetstream: on, users: [{ user: billing, password: p }]
        imports: [
            { service: { account: SHOP, subject: "$JS.API.>" }, to: "shop.API.>" }
            { service: { account: SHOP, subject: "$KV.>" }, to: "shop.API.$KV.>" }
            { service: { account: SHOP, subject: "$JS.ACK.>" } }
            { service: { account: SHOP, subject: "$JS.FC.>" } }
            { service: { account: SHOP, subject: "orders.>" }, to: "shop.orders.>" }
            { stream: { account: SHOP, subject: "billing.>" } }
            { stream: { account: SHOP, subject: "$JS.EVENT.ADVISORY.STREAM.>" }, prefix: shop }
            { stream: { account: "$SYS", subject: "$SYS.ACCOUNT.BILLING.>" }, to: "system.>" }
        ]
    }
    GUEST {
        users: [{ user: guest, password: p }]
        imports: [{ service: { account: SHOP, subject: "$JS.API.>" } }, { service: { account: SHOP, subject: "$JS.ACK.>" } }]
    }
    $SYS { exports: [{ stream: "$SYS.ACCOUNT.*.>", account_token_position: 3 }] }
}"#;

async fn start(servers: &mut Servers, index: usize) {
    let routes = [0, 1, 2].map(|at| format!("n{at}={}", servers.ports.address(6 + at))).join(",");
    servers.start(index, ACCOUNTS, &["--routes", &routes, "--insecure-plaintext"]).await;
}

/// Three servers, the stream `ORDERS`, and clients of `SHOP` on the first and of `BILLING` on the second.
async fn cluster() -> (Servers, stream::Stream, Client) {
    let mut servers = Servers::new();
    for index in 0..3 {
        start(&mut servers, index).await;
    }
    let orders = create_orders(&login(&servers, 0, "shop").await, 3).await;
    let billing = login(&servers, 1, "billing").await;
    (servers, orders, billing)
}

async fn login(servers: &Servers, index: usize, user: &str) -> Client {
    let options = ConnectOptions::with_user_and_password(user.into(), "p".into());
    options.custom_inbox_prefix(user).connect(servers.address(index)).await.unwrap()
}

fn of_shop(billing: &Client) -> Context {
    jetstream::with_prefix(billing.clone(), "shop.API")
}

/// Publishes orders of 8 KiB as `BILLING`, each with its sequence as its id.
async fn publish(billing: &Client, sequences: std::ops::RangeInclusive<u64>) {
    let context = of_shop(billing);
    for sequence in sequences {
        let message = jetstream::message::PublishMessage::build().payload(vec![b'x'; 8192].into());
        let message = message.message_id(sequence.to_string());
        let send = async || {
            context.send_publish(format!("shop.orders.{sequence}"), message.clone()).await?.await
        };
        let ack = eventually("an ack", send).await;
        assert_eq!((&*ack.stream, ack.sequence), ("ORDERS", sequence));
    }
}

#[tokio::test]
async fn an_importer_publishes_pulls_and_acknowledges_with_and_without_a_prefix() {
    let (servers, orders, billing) = cluster().await;
    publish(&billing, 1..=20).await;
    let stored = orders.get_raw_message(1).await.unwrap();
    assert!(
        stored.subject.as_str() == "orders.1" && stored.headers.get("Nats-Request-Info").is_none()
    );
    let guest = jetstream::new(login(&servers, 2, "guest").await);
    for (name, context) in [("B", of_shop(&billing)), ("G", guest)] {
        let config = pull::Config { durable_name: Some(name.into()), ..Default::default() };
        let mut consumer: PullConsumer =
            context.create_consumer_on_stream(config, "ORDERS").await.unwrap();
        let mut messages = consumer.stream().max_messages_per_batch(7).messages().await.unwrap();
        for sequence in 1..=20 {
            let message = timeout(PATIENCE, messages.try_next()).await.unwrap().unwrap().unwrap();
            assert_eq!(message.subject.as_str(), format!("orders.{sequence}"));
            message.double_ack().await.unwrap();
        }
        assert_eq!(consumer.info().await.unwrap().ack_floor.stream_sequence, 20);
    }
    let own = billing.request("$JS.API.STREAM.NAMES", "".into()).await.unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&own.payload).unwrap()["total"], 0);
}

#[tokio::test]
async fn an_importer_uses_a_bucket_and_follows_events() {
    let (servers, _, billing) = cluster().await;
    let mut advisories =
        billing.subscribe("shop.$JS.EVENT.ADVISORY.STREAM.CREATED.*").await.unwrap();
    let mut logins = billing.subscribe("system.CONNECT").await.unwrap();
    let config = kv::Config { bucket: "prices".into(), num_replicas: 3, ..Default::default() };
    let bucket = of_shop(&billing).create_key_value(config).await.unwrap();
    let mut watcher = bucket.watch("chair").await.unwrap();
    assert_eq!(bucket.put("chair", "40".into()).await.unwrap(), 1);
    assert_eq!(timeout(PATIENCE, watcher.try_next()).await.unwrap().unwrap().unwrap().value, "40");
    assert_eq!(bucket.get("chair").await.unwrap().unwrap(), "40");
    let advisory = timeout(PATIENCE, advisories.next()).await.unwrap().unwrap();
    assert!(advisory.subject.ends_with(".KV_prices"), "{advisory:?}");

    let (_other, _own) = (login(&servers, 1, "shop").await, login(&servers, 1, "billing").await);
    let event = timeout(PATIENCE, logins.next()).await.unwrap().unwrap();
    assert_eq!(
        serde_json::from_slice::<Value>(&event.payload).unwrap()["client"]["acc"],
        "BILLING"
    );
}

#[tokio::test]
async fn a_stream_stores_another_accounts_delivery_under_its_original_subject() {
    let (_servers, orders, billing) = cluster().await;
    publish(&billing, 1..=1).await;
    let config = stream::Config {
        name: "COPY".into(),
        subjects: vec!["billing.copy".into()],
        ..Default::default()
    };
    let copy = jetstream::new(billing).create_stream(config).await.unwrap();
    let config = push::Config { deliver_subject: "billing.copy".into(), ..Default::default() };
    orders.create_consumer(config).await.unwrap();
    let stored = eventually("the copy", async || copy.get_raw_message(1).await).await;
    assert_eq!(stored.subject.as_str(), "orders.1");
}

/// The messages exceed the window of flow control.
#[tokio::test]
async fn a_mirror_and_a_source_copy_another_accounts_stream_across_a_kill_and_a_reload() {
    let (mut servers, _, billing) = cluster().await;
    publish(&billing, 1..=600).await;
    let origin = stream::Source {
        name: "ORDERS".into(),
        external: Some(stream::External {
            api_prefix: "shop.API".into(),
            delivery_prefix: Some("billing".into()),
        }),
        ..Default::default()
    };
    let named =
        |name: &str| stream::Config { name: name.into(), num_replicas: 3, ..Default::default() };
    let mirror = stream::Config { mirror: Some(origin.clone()), ..named("MIRROR") };
    let sourced = stream::Config { sources: Some(vec![origin]), ..named("SOURCED") };
    let context = jetstream::new(billing.clone());
    let copies = [
        context.create_stream(mirror).await.unwrap(),
        context.create_stream(sourced).await.unwrap(),
    ];
    let await_copies = async |count: u64| {
        for copy in &copies {
            let get = async || {
                timeout(Duration::from_secs(1), copy.get_raw_message(count)).await.ok()?.ok()
            };
            let last = eventually("the last message", get).await;
            assert_eq!(last.subject.as_str(), format!("orders.{count}"));
        }
    };
    await_copies(600).await;
    servers.process(1).signal(Signal::HUP);
    servers.kill(0);
    publish(&billing, 601..=650).await;
    await_copies(650).await;
    start(&mut servers, 0).await;
    servers.kill(2);
    publish(&billing, 651..=700).await;
    await_copies(700).await;
}
