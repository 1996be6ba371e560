//! A cluster is upgraded one server at a time while NATS clients publish and consume.
//!
//! `JETWAKE_PREVIOUS` names the program of the previous release. Without it, the servers start with
//! this build too, which tests a rolling restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use async_nats::jetstream::consumer::{PullConsumer, pull};
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::{self, stream};
use futures_util::StreamExt;
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::timeout;

use crate::rig::Cluster;
use crate::support::{PROGRAM, block_on, ensure, eventually, wait_for};

/// The number of publishes that are in flight together, and the size of a pull.
const BATCH: usize = 20;
/// The number of messages by which the publisher may be ahead of the consumer.
const LEAD: usize = 200;

/// Three running servers of the previous release, which restart with this build.
fn start_previous() -> Cluster {
    let mut cluster = Cluster::stopped();
    cluster.program = std::env::var_os("JETWAKE_PREVIOUS").unwrap_or(PROGRAM.into());
    cluster.run_all();
    cluster.program = PROGRAM.into();
    cluster
}

fn line(number: usize) -> String {
    format!("{number:08} {}", "x".repeat(number % 2000))
}

/// Sets the flag when the test ends or panics.
struct Done<'a>(&'a AtomicBool);

impl Drop for Done<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

/// A publisher of ORDERS and a client of its consumer C. Both return the payloads by sequence.
#[derive(Default)]
struct Load {
    addresses: Vec<String>,
    /// The number of messages that the stream has acknowledged.
    published: AtomicUsize,
    /// The number of messages that the consumer has delivered.
    consumed: AtomicUsize,
    stops_publishing: AtomicBool,
    stops_consuming: AtomicBool,
}

impl Load {
    async fn connect(&self) -> jetstream::Context {
        let client = async_nats::connect(&self.addresses).await.expect("a connection");
        jetstream::ContextBuilder::new().timeout(Duration::from_secs(2)).build(client)
    }

    /// Repeats each publish under its message id until it is acknowledged.
    async fn publish(&self) -> BTreeMap<u64, String> {
        let (context, mut stored) = (self.connect().await, BTreeMap::new());
        let store = async |number: usize| {
            let message =
                PublishMessage::build().message_id(number.to_string()).payload(line(number).into());
            let publish = async || context.send_publish("orders.new", message.clone()).await?.await;
            (eventually("an acknowledgement", publish).await.sequence, line(number))
        };
        while !self.stops_publishing.load(SeqCst) {
            let numbers = stored.len()..stored.len() + BATCH;
            for (sequence, payload) in join_all(numbers.map(&store)).await {
                assert_eq!(stored.insert(sequence, payload), None, "{sequence} was given twice");
            }
            self.published.store(stored.len(), SeqCst);
            eventually("the consumer to keep up", async || {
                self.consumed.load(SeqCst) + LEAD >= stored.len()
                    || self.stops_publishing.load(SeqCst)
            })
            .await;
        }
        stored
    }

    /// Acknowledges each delivery. No pull may get a message whose ack was confirmed before it.
    async fn consume(&self) -> BTreeMap<u64, String> {
        let context = self.connect().await;
        let find = async || context.get_consumer_from_stream("C", "ORDERS").await;
        let consumer: PullConsumer = eventually("the consumer", find).await;
        let (mut delivered, mut confirmed) = (BTreeMap::new(), BTreeSet::new());
        while !self.stops_consuming.load(SeqCst) {
            let pull = consumer.batch().max_messages(BATCH).expires(Duration::from_millis(500));
            // A pull fails if its server stops. The next one gets its messages.
            let Ok(responses) = pull.messages().await else { continue };
            let responses: Vec<_> = responses.collect().await;
            let mut acks = Vec::new();
            for message in responses.into_iter().flatten() {
                let sequence = message.info().expect("a delivery").stream_sequence;
                assert!(!confirmed.contains(&sequence), "{sequence} was delivered after its ack");
                let payload = String::from_utf8(message.payload.to_vec()).expect("a line");
                assert_eq!(*delivered.entry(sequence).or_insert(payload.clone()), payload);
                acks.push(async move {
                    let ack = timeout(Duration::from_secs(2), message.double_ack()).await;
                    matches!(ack, Ok(Ok(()))).then_some(sequence)
                });
            }
            confirmed.extend(join_all(acks).await.into_iter().flatten());
            self.consumed.store(delivered.len(), SeqCst);
        }
        delivered
    }

    /// Waits until 200 further messages have reached a server's replica and the consumer's client.
    fn await_more(&self, cluster: &Cluster, node: usize) {
        let wanted = self.published.load(SeqCst) + 200;
        cluster.insist(&["get", "ORDERS", &wanted.to_string()], Some(node));
        wait_for("new deliveries", || self.consumed.load(SeqCst) >= wanted);
    }
}

#[test]
fn a_rolling_upgrade_under_load_loses_and_doubles_no_message() {
    let mut cluster = start_previous();
    cluster.create_orders();
    let config =
        json!({ "durable_name": "C", "ack_policy": "explicit", "ack_wait": 2_000_000_000 });
    cluster.api("CONSUMER.CREATE.ORDERS.C", &json!({ "stream_name": "ORDERS", "config": config }));
    let addresses = (0..3).map(|node| cluster.nats_address(node)).collect();
    let load = Load { addresses, ..Load::default() };
    let (stored, delivered) = std::thread::scope(|scope| {
        let (publishing, consuming) = (Done(&load.stops_publishing), Done(&load.stops_consuming));
        let publisher = scope.spawn(|| block_on(load.publish()));
        let consumer = scope.spawn(|| block_on(load.consume()));
        for node in 0..3 {
            load.await_more(&cluster, node);
            if node == 1 {
                cluster.kill(node)
            } else {
                cluster.stop(node)
            }
            // The other two commit, whichever releases they run.
            load.await_more(&cluster, (node + 1) % 3);
            cluster.run(node);
            load.await_more(&cluster, node);
            let format = std::fs::read_to_string(cluster.dir(node).join("format")).unwrap();
            assert_eq!(format, "jetwake disk 8\n");
        }
        drop(publishing);
        let stored = publisher.join().expect("the publisher succeeds");
        for node in 0..3 {
            wait_for("every ack on each replica of the consumer", || {
                let info = cluster.info("ORDERS.C", node);
                ensure(info["ack_floor"]["stream_seq"] == stored.len(), info)
            });
        }
        drop(consuming);
        (stored, consumer.join().expect("the consumer succeeds"))
    });
    assert!(stored.keys().copied().eq(1..=stored.len() as u64), "a message was stored twice");
    assert!(delivered == stored, "{} delivered, {} stored", delivered.len(), stored.len());
    let payloads = Vec::from_iter(stored.into_values());
    (0..3).for_each(|node| cluster.holds(node, &payloads));
    cluster.checked(&["--consumers"], None);
}

/// Creates a stream and its consumer if `sequence` is 1. Then publishes that message, consumes it,
/// and waits until all replicas of both are current.
async fn pass_message(context: &jetstream::Context, name: &str, replicas: usize, sequence: u64) {
    if sequence == 1 {
        let config =
            stream::Config { name: name.into(), num_replicas: replicas, ..Default::default() };
        let stream =
            eventually("a stream", async || context.create_stream(config.clone()).await).await;
        let (durable_name, ack_wait) = (Some("C".into()), Duration::from_secs(2));
        let config = pull::Config { durable_name, ack_wait, ..Default::default() };
        eventually("a consumer", async || stream.create_consumer(config.clone()).await).await;
    }
    let publish = async || {
        let message = PublishMessage::build().message_id(sequence.to_string());
        context.send_publish(name.to_owned(), message).await?.await
    };
    assert_eq!(eventually("an acknowledgement", publish).await.sequence, sequence, "{name}");
    let find = async || context.get_consumer_from_stream("C", name).await;
    let mut consumer: PullConsumer = eventually("the consumer", find).await;
    let fetch = async || consumer.fetch().max_messages(1).messages().await.ok()?.next().await?.ok();
    let message = eventually("a delivery", fetch).await;
    assert_eq!(message.info().unwrap().stream_sequence, sequence, "{name}");
    eventually("a confirmed ack", async || message.double_ack().await).await;
    eventually("current replicas", async || {
        let stream = context.get_stream(name).await.map_err(|it| it.to_string())?;
        let consumer = consumer.info().await.map_err(|it| it.to_string())?;
        let groups = stream.cached_info().cluster.iter().chain(&consumer.cluster);
        let current = groups.flat_map(|it| &it.replicas).filter(|it| it.current).count();
        let found =
            (current, stream.cached_info().state.messages, consumer.ack_floor.stream_sequence);
        ensure(found == (2 * (replicas - 1), sequence, sequence), format!("{name}: {found:?}"))
    })
    .await;
}

#[tokio::test]
async fn streams_and_consumers_are_created_and_served_with_every_mix_of_releases() {
    let mut cluster = start_previous();
    for upgraded in 0..=3 {
        // With mixed releases, the client is first on an old server and then on a new one.
        let address = cluster.nats_address(1);
        let client = eventually("a connection", async || async_nats::connect(&address).await).await;
        let context = jetstream::new(client);
        for (created, replicas) in (0..=upgraded).flat_map(|created| [(created, 3), (created, 1)]) {
            let sequence = 1 + (upgraded - created) as u64;
            pass_message(&context, &format!("S{created}R{replicas}"), replicas, sequence).await;
        }
        match upgraded {
            3 => break,
            1 => cluster.kill(upgraded),
            _ => cluster.stop(upgraded),
        }
        cluster.run(upgraded);
    }
}
