//! Unchanged NATS clients, async-nats and nats.go, on configured streams and on `jetwake serve`.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use async_nats::Client;
use async_nats::jetstream::context::PublishErrorKind;
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::stream::LastRawMessageErrorKind;
use async_nats::jetstream::{self, Context};
use futures_util::TryStreamExt;
use jetwake::internals::Random;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::bed::{Bed, Plan, Release, api, build, orders, publish};
use super::nodes::{APP, Nodes};
use super::rig::{Layout, Rig};
use crate::support::{PATIENCE, Run, assert_contains, eventually, noise, within};

fn message(payload: &str) -> PublishMessage {
    PublishMessage::build().payload(payload.to_owned().into())
}

/// Publishes with the payload as its id until it is acknowledged, and returns its sequence.
pub(crate) async fn stored(js: &Context, subject: &str, payload: &str) -> u64 {
    // The future of `eventually` is not `Send`, and this one is spawned.
    let start = tokio::time::Instant::now();
    loop {
        let sent = js.send_publish(subject.to_owned(), message(payload).message_id(payload));
        if let Ok(ack) = sent.await
            && let Ok(Ok(ack)) = timeout(Duration::from_secs(2), ack.into_future()).await
        {
            return ack.sequence;
        }
        assert!(start.elapsed() < PATIENCE, "{payload} is not stored");
        sleep(Duration::from_millis(50)).await;
    }
}

/// The sequence and payload of each acknowledged message of the stream ORDERS.
pub(crate) struct Acked(BTreeMap<u64, String>);

impl Acked {
    /// Publishes so many messages, one after the other.
    pub(crate) async fn publish(client: Client, messages: usize) -> Self {
        let (js, mut acked) = (jetstream::new(client), BTreeMap::new());
        for n in 0..messages {
            let payload = format!("kept {n}");
            acked.insert(stored(&js, "orders.kept", &payload).await, payload);
        }
        assert_eq!(acked.len(), messages, "each has its own sequence");
        Self(acked)
    }

    /// Checks that the stream has these messages and no others. A busy machine may cause an election
    /// at any time, during which gets fail and a lagging follower reports the stream's state.
    pub(crate) async fn assert_stored(&self, client: Client) {
        let stream = jetstream::new(client).get_stream_no_info("ORDERS").await.expect("a name");
        for (sequence, payload) in &self.0 {
            let get = async || stream.get_raw_message(*sequence).await;
            assert_eq!(eventually(payload, get).await.payload, payload.as_bytes(), "{sequence}");
        }
        let state = eventually("the leader's info", async || {
            let info = stream.get_info().await.ok()?;
            info.cluster?.leader.map(|_| info.state)
        });
        assert_eq!(state.await.messages, self.0.len() as u64, "each is stored once");
    }
}

with_both_releases!(clients_publish_to_configured_streams_and_query_them);

async fn clients_publish_to_configured_streams_and_query_them(release: Release) {
    let Some(bed) = Bed::start(&Plan::plain(release)).await else { return };
    let (_nodes, client) = Nodes::start(&bed).await;
    let js = jetstream::new(client.clone());
    publishes(&js).await;
    queries(&js).await;
    refusals(&client).await;
}

/// Three servers of `jetwake serve` with the streams and the login of [`Nodes`], and a client.
pub(crate) async fn serve_orders_and_bills() -> Option<(Rig, Client)> {
    let rig = Rig::spawn(Layout::jetwake(3).with("authorization { user: app, password: app }"))?;
    let client = rig.login(0, "app").await;
    let bills = json!({"name": "BILLS", "subjects": ["bills", "dues.*"], "num_replicas": 3});
    for config in [orders(), bills] {
        rig.create(&client, config).await;
    }
    Some((rig, client))
}

#[tokio::test]
async fn clients_publish_to_created_streams_and_query_them() {
    let Some((_rig, client)) = serve_orders_and_bills().await else { return };
    let js = jetstream::new(client);
    publishes(&js).await;
    queries(&js).await;
}

async fn publishes(js: &Context) {
    assert_eq!(stored(js, "orders.new", "one").await, 1);
    let send = async |message| js.send_publish("orders.new", message).await.expect("sent").await;
    let again = send(message("one").message_id("one")).await.expect("an ack");
    assert_eq!((again.sequence, again.duplicate, &again.stream[..]), (1, true, "ORDERS"));
    let next = send(message("two").expected_last_sequence(1).expected_stream("ORDERS"));
    assert_eq!(next.await.expect("an ack").sequence, 2);
    let wrong = send(message("three").expected_last_sequence(1)).await.expect_err("it is 2");
    assert_eq!(wrong.kind(), PublishErrorKind::WrongLastSequence);
    let wrong = send(message("three").expected_last_message_id("one")).await.expect_err("none");
    assert_eq!(wrong.kind(), PublishErrorKind::WrongLastMessageId);
    let wrong = send(message("three").expected_stream("BILLS")).await.expect_err("ORDERS");
    assert!(wrong.to_string().contains("expected stream does not match"), "{wrong}");
    let batch = message("three").header("Nats-Batch-Id", "b").header("Nats-Batch-Sequence", "1");
    let refused = send(batch.header("Nats-Batch-Commit", "1")).await.expect_err("not allowed");
    assert!(refused.to_string().contains("10174"), "{refused}");
    let with_header = message("three").header("Their", "own").header("Another", "one");
    assert_eq!(send(with_header).await.expect("an ack").sequence, 3);
    // A message without a reply subject is stored too.
    js.client().publish("dues.may", "unanswered".into()).await.expect("sent");
    assert_eq!(stored(js, "bills", "four").await, 2);
    let nowhere = js.send_publish("dues.may.x", message("five")).await.expect("sent").await;
    assert_eq!(nowhere.expect_err("no stream").kind(), PublishErrorKind::StreamNotFound);
}

async fn queries(js: &Context) {
    let orders = js.get_stream("ORDERS").await.expect("a stream");
    let info = orders.cached_info();
    assert_eq!((info.state.messages, info.state.last_sequence), (3, 3));
    assert_eq!(info.config.num_replicas, 3);
    let third = orders.get_raw_message(3).await.expect("a message");
    assert_eq!((&third.subject[..], &third.payload[..]), ("orders.new", &b"three"[..]));
    let header = |name| third.headers.get(name).map(|value| value.as_str().to_owned());
    assert_eq!((header("Their"), header("Another")), (Some("own".into()), Some("one".into())));
    let last = orders.get_last_raw_message_by_subject("orders.*").await.expect("a message");
    assert_eq!((last.sequence, last.time.unix_timestamp() > 1_600_000_000), (3, true));
    let none = orders.get_last_raw_message_by_subject("orders.old").await.expect_err("none");
    assert_eq!(none.kind(), LastRawMessageErrorKind::NoMessageFound);
    assert!(orders.delete_message(2).await.expect("an answer"));
    assert!(orders.delete_message(2).await.is_err(), "it is gone");
    assert!(orders.get_raw_message(2).await.is_err(), "it is gone");
    let purged = orders.purge().keep(1).await.expect("an answer");
    assert_eq!((purged.success, purged.purged), (true, 1));
    // The library returns lists in reverse.
    let names: Vec<String> = js.stream_names().try_collect().await.expect("a list");
    assert_eq!(names, ["ORDERS", "BILLS"]);
    assert_eq!(js.stream_by_subject("dues.may").await.expect("an answer"), "BILLS");
    // A follower may respond, and it applies the purge a moment later.
    let listed = within(Duration::from_secs(10), async || {
        let all: Vec<_> = js.streams().try_collect().await.expect("a list");
        let counts = all.iter().map(|info| (info.config.name.as_str(), info.state.messages));
        counts.eq([("ORDERS", 1), ("BILLS", 2)])
    });
    listed.await.expect("the streams with their remaining messages");
    assert!(js.get_stream("NONE").await.is_err(), "there is no such stream");
}

async fn refusals(client: &Client) {
    for (subject, payload, code) in [
        ("STREAM.INFO.NONE", json!({}), 10059),
        ("STREAM.PURGE.ORDERS", json!({"keep": 1, "seq": 1}), 10003),
        ("STREAM.PURGE.ORDERS", json!({"keep": "one"}), 10025),
        ("STREAM.MSG.GET.ORDERS", json!({}), 10003),
        ("STREAM.MSG.GET.ORDERS", json!({"seq": 9}), 10037),
        ("STREAM.MSG.DELETE.NONE", json!({"seq": 9}), 10059),
        ("STREAM.CREATE.NEW", json!({"name": "NEW", "subjects": ["new"]}), 10003),
        ("STREAM.DELETE.ORDERS", json!({}), 10003),
        ("CONSUMER.LIST.ORDERS", json!({}), 10003),
        ("CONSUMER.NAMES.NONE", json!({}), 10059),
        ("STREAM.WHAT.IS.THIS", json!({}), 10003),
    ] {
        let refused = api(client, subject, &payload).await.expect_err(subject);
        assert_eq!(refused["err_code"], code, "{subject}: {refused}");
    }
    for subject in ["no.stream", "$JS.API.WHAT.IS.THIS"] {
        assert_contains(publish(client, subject, "").await.unwrap_err(), "no responders");
    }
    // The server accepts this from a client, but not inside the leader's append entry.
    let mut largest = noise(&mut Random::new(1), client.max_payload());
    let refused = publish(client, "bills", largest.clone()).await.expect_err("too large for peers");
    assert_eq!(refused["err_code"], 10054, "{refused}");
    largest.truncate(client.max_payload() - (66 << 10));
    assert_eq!(publish(client, "bills", largest).await.expect("an ack")["seq"], 3);
}

#[tokio::test]
async fn the_go_client_publishes_to_configured_streams() {
    let Some(bed) = Bed::start(&Plan::plain(Release::Newest)).await else { return };
    let publisher = build("publisher", "go.mod", ".", "publisher");
    let _nodes = Nodes::start(&bed).await;
    go_client_publishes(&publisher, &bed.url(0));
}

#[tokio::test]
async fn the_go_client_publishes_to_a_created_stream() {
    let Some((rig, _)) = serve_orders_and_bills().await else { return };
    go_client_publishes(&build("publisher", "go.mod", ".", "publisher"), &rig.url(0));
}

/// See `tests/interop/publisher/main.go`.
fn go_client_publishes(program: &Path, url: &str) {
    let mut publisher = Command::new(program);
    publisher.args([url, "app", "app", "ORDERS", "orders.go"]);
    let report: Value = serde_json::from_str(&publisher.run().succeeds()).expect("JSON");
    let ack = |duplicate| json!({"stream": "ORDERS", "seq": 1, "duplicate": duplicate});
    assert_eq!((&report["first"], &report["again"]), (&ack(false), &ack(true)));
    assert_eq!([&report["refused"], &report["async"], &report["messages"]], [10071, 500, 501]);
    assert_eq!(report["last"], "async 499");
}

#[tokio::test]
async fn nothing_acknowledged_is_lost_when_the_leader_is_killed() {
    let Some(bed) = Bed::start(&Plan::plain(Release::Newest)).await else { return };
    let (mut nodes, client) = Nodes::start(&bed).await;
    let mut leader = nodes.leader(&client, "ORDERS").await;
    let publishing = tokio::spawn(Acked::publish(client.clone(), 600));
    for _ in 0..3 {
        sleep(Duration::from_millis(400)).await;
        nodes.kill(leader);
        let next = nodes.leader(&client, "ORDERS").await;
        assert_ne!(next, leader);
        nodes.run(leader);
        leader = next;
    }
    publishing.await.expect("all are stored").assert_stored(client).await;
}

#[tokio::test]
async fn the_last_node_responds_to_clients_without_a_leader() {
    let Some(bed) = Bed::start(&Plan::plain(Release::Newest)).await else { return };
    let (mut nodes, client) = Nodes::start(&bed).await;
    assert_eq!(stored(&jetstream::new(client.clone()), "orders.new", "one").await, 1);
    nodes.kill(0);
    // The ack does not imply that the last node knows of the commit. A later entry tells it, and
    // cannot be committed without it.
    nodes.leader(&client, "ORDERS").await;
    let purge = api(&client, "STREAM.PURGE.ORDERS", &json!({"filter": "orders.none"})).await;
    assert_eq!(purge.expect("two nodes commit")["purged"], 0);
    nodes.kill(1);
    let info = within(Duration::from_secs(20), async || {
        let info = api(&client, "STREAM.INFO.ORDERS", &json!({})).await;
        info.ok().filter(|info| info["cluster"]["leader"].is_null())
    });
    let info = info.await.expect("a response that names no leader");
    assert_eq!(info["state"]["messages"], 1, "{info}");
    let names = api(&client, "STREAM.NAMES", &json!({})).await.expect("names");
    assert_eq!(names["streams"].as_array().map(Vec::len), Some(2), "{names}");
    let list = api(&client, "STREAM.LIST", &json!({})).await.expect("a list");
    assert_eq!(list["streams"].as_array().map(Vec::len), Some(2), "{list}");
    for (verb, code) in [("INFO.NONE", 10059), ("MSG.GET.ORDERS", 10008), ("PURGE.BILLS", 10008)] {
        let response = api(&client, &format!("STREAM.{verb}"), &json!({ "seq": 1 })).await;
        assert_eq!(response.expect_err("no leader")["err_code"], code, "{verb}");
    }
}

#[tokio::test]
async fn beside_a_real_jetstream_clients_are_served_only_in_a_domain() {
    let Some(bed) = Bed::start(&Plan::of(Release::Newest, 1)).await else { return };
    let conflict = "the account has JetStream, which answers at $JS.API.>";
    Nodes::stopped(&bed, APP, "").refuse_to_start(conflict);

    let _nodes = Nodes::stopped(&bed, APP, "domain = 'edge'").run_all();
    let client = bed.client(0).await;
    let js = jetstream::with_domain(client.clone(), "edge");
    assert_eq!(stored(&js, "orders.new", "one").await, 1);
    let acknowledged = js.publish("orders.new", "two".into()).await.expect("sent").await;
    assert_eq!(acknowledged.expect("it is stored").domain, "edge");
    let stream = js.get_stream("ORDERS").await.expect("the nodes' stream");
    assert_eq!(stream.cached_info().state.messages, 2);
    assert!(jetstream::new(client).get_stream("ORDERS").await.is_err(), "the server has none");
}
