//! Checks the promises of delivery against the clients' own records, while nodes are killed.
//!
//! `JETWAKE_CONSUMER_KILLS` sets the number of rounds, and `JETWAKE_SEED` the choice of faults. With
//! `JETWAKE_POWER_CUTS`, two rounds of three also cut the power of the victims' [`Volume`]s.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_nats::{Client, HeaderMap, Message, Request, StatusCode};
use futures_util::StreamExt;
use futures_util::future::join_all;
use jetwake::internals::Random;
use jetwake::wire::AckSubject;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::volume::Volume;
use crate::bed::{api, granted};
use crate::rig::{Layout, Rig};
use crate::support::{ensure, env_number, eventually};

const MAX_ACK_PENDING: usize = 4;
const MAX_DELIVER: u64 = 2;
/// The time after which a client gives up on a response.
const TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(20);

/// What the clients have seen. The work queue `W` has two consumers: `A` acknowledges the messages
/// on `w.a`, and `B` never acknowledges those on `w.b`.
#[derive(Default)]
struct Record {
    /// The subject and payload of each acknowledged publish, by sequence.
    published: BTreeMap<u64, String>,
    /// The same for each delivery.
    delivered: BTreeMap<u64, String>,
    /// The messages of `A` that have arrived, and for which no ack was sent.
    held: BTreeSet<u64>,
    max_held: usize,
    acked: BTreeSet<u64>,
    confirmed: BTreeSet<u64>,
    /// The number of times that each message of `B` has arrived.
    ignored: BTreeMap<u64, u64>,
    /// The key and value of each successful create or update, by revision.
    revisions: BTreeMap<u64, String>,
    /// The keys and values of the updates that were refused.
    conflicts: BTreeSet<String>,
}

/// A consumer's only client.
struct Puller {
    name: &'static str,
    /// The consumer sequence of the last delivery.
    last: u64,
    /// Whether a pull has failed since, as it does when the leader changes.
    interrupted: bool,
    /// The number of the connection on which that delivery's pull began. Deliveries in flight are
    /// lost with a connection.
    connection: u64,
}

struct Clients {
    nats: Client,
    record: RefCell<Record>,
    /// The current round, which names the key. `None` stops the writers.
    round: Cell<Option<usize>>,
}

impl Clients {
    /// Publishes with one header field, and returns the response if there is one.
    async fn publish(&self, subject: &str, field: (&str, String), payload: &str) -> Option<Value> {
        let mut headers = HeaderMap::new();
        headers.insert(field.0, field.1);
        let request = Request::new().headers(headers).payload(payload.to_owned().into());
        let response = self.nats.send_request(subject.to_owned(), request.timeout(Some(TIMEOUT)));
        serde_json::from_slice(&response.await.ok()?.payload).ok()
    }

    async fn produce(&self) {
        for number in (0..).take_while(|_| self.round.get().is_some()) {
            let subject = if number % 8 == 7 { "w.b" } else { "w.a" };
            let payload = format!("{number}-{}", "x".repeat(200));
            let ack = self.publish(subject, ("Nats-Msg-Id", number.to_string()), &payload).await;
            if let Some(ack) = ack.filter(|ack| ack["error"].is_null()) {
                let (sequence, text) =
                    (ack["seq"].as_u64().unwrap(), format!("{subject} {payload}"));
                let earlier = self.record.borrow_mut().published.insert(sequence, text);
                assert_eq!(earlier, None, "sequence {sequence} was assigned twice");
            }
            sleep(PAUSE).await;
        }
    }

    /// The number of times that the client has connected.
    fn connection(&self) -> u64 {
        self.nats.statistics().connects.load(Ordering::Relaxed)
    }

    /// Pulls one batch, and checks its consumer sequences.
    async fn pull(&self, puller: &mut Puller) -> Vec<(AckSubject, Message)> {
        let (inbox, connection) = (self.nats.new_inbox(), self.connection());
        let mut replies = self.nats.subscribe(inbox.clone()).await.unwrap();
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.W.{}", puller.name);
        let body = json!({ "batch": 1000, "expires": 50_000_000 }).to_string();
        self.nats.publish_with_reply(subject, inbox, body.into()).await.unwrap();
        let mut batch = Vec::new();
        loop {
            let message = match timeout(TIMEOUT, replies.next()).await.ok().flatten() {
                Some(message) if message.status.is_none() => message,
                Some(end) if end.status == Some(StatusCode::TIMEOUT) => return batch,
                _ => break,
            };
            let ack = AckSubject::parse(message.reply.as_ref().unwrap().as_bytes()).unwrap();
            let (found, next) = (ack.consumer.get(), puller.last + 1);
            let may_skip = puller.interrupted || puller.connection != self.connection();
            assert!(found == next || found > next && may_skip, "{ack:?}, expected {next}");
            (puller.last, puller.interrupted, puller.connection) = (found, false, connection);
            let text = format!("{} {}", message.subject, String::from_utf8_lossy(&message.payload));
            let earlier = self.record.borrow_mut().delivered.insert(ack.stream.get(), text.clone());
            assert!(earlier.is_none_or(|earlier| earlier == text), "{ack:?} has changed");
            batch.push((ack, message));
        }
        puller.interrupted = true;
        sleep(PAUSE).await;
        batch
    }

    /// Acknowledges seven deliveries of eight, once `max_ack_pending` has been reached.
    async fn work(&self) {
        let mut puller =
            Puller { name: "A", last: 0, interrupted: false, connection: self.connection() };
        loop {
            let batch = self.pull(&mut puller).await;
            let mut acks = Vec::new();
            for (ack, message) in batch.into_iter().rev() {
                let (mut record, sequence) = (self.record.borrow_mut(), ack.stream.get());
                assert!(!record.confirmed.contains(&sequence), "{ack:?} after its confirmed ack");
                if !record.acked.contains(&sequence) {
                    record.held.insert(sequence);
                }
                record.max_held = record.max_held.max(record.held.len());
                assert!(record.max_held <= MAX_ACK_PENDING, "unacknowledged: {:?}", record.held);
                let at_limit = record.max_held == MAX_ACK_PENDING;
                if at_limit && (ack.deliveries > 1 || !sequence.is_multiple_of(8)) {
                    acks.push(self.acknowledge(sequence, message));
                }
            }
            join_all(acks).await;
        }
    }

    async fn acknowledge(&self, sequence: u64, message: Message) {
        self.record.borrow_mut().held.remove(&sequence);
        self.record.borrow_mut().acked.insert(sequence);
        let request = Request::new().timeout(Some(TIMEOUT));
        if self.nats.send_request(message.reply.unwrap(), request).await.is_ok() {
            self.record.borrow_mut().confirmed.insert(sequence);
        }
    }

    async fn ignore(&self) {
        let mut puller =
            Puller { name: "B", last: 0, interrupted: false, connection: self.connection() };
        loop {
            for (ack, _) in self.pull(&mut puller).await {
                let mut record = self.record.borrow_mut();
                let count = record.ignored.entry(ack.stream.get()).or_default();
                *count += 1;
                assert!(*count <= ack.deliveries && ack.deliveries <= MAX_DELIVER, "{ack:?}");
            }
        }
    }

    /// Creates or updates the round's key. A value begins with the revision that it replaces.
    async fn update(&self, writer: usize) {
        for attempt in 0.. {
            let Some(round) = self.round.get() else { return };
            let key = format!("$KV.B.{round}");
            let read =
                api(&self.nats, "STREAM.MSG.GET.KV_B", &json!({ "last_by_subj": key })).await;
            let expected = read.ok().and_then(|it| it["message"]["seq"].as_u64()).unwrap_or(0);
            let value = format!("{expected}-{writer}-{attempt}");
            let field = ("Nats-Expected-Last-Subject-Sequence", expected.to_string());
            if let Some(ack) = self.publish(&key, field, &value).await {
                let (mut record, text) = (self.record.borrow_mut(), format!("{key} {value}"));
                match ack["error"]["err_code"].as_u64() {
                    None => {
                        let earlier = record.revisions.insert(ack["seq"].as_u64().unwrap(), text);
                        assert_eq!(earlier, None, "{ack}: the revision was assigned twice");
                    }
                    Some(10071 | 10164) => drop(record.conflicts.insert(text)),
                    Some(_) => {}
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Waits until publishes, acks and updates have all succeeded some more, and a message has reached
    /// `max_deliver`.
    async fn progress(&self) {
        let counts = || {
            let record = self.record.borrow();
            [record.published.len(), record.confirmed.len(), record.revisions.len()]
        };
        let before = counts();
        eventually("progress", async || {
            let advanced = counts().iter().zip(before).all(|(now, before)| *now > before + 10);
            let exhausted = self.record.borrow().ignored.values().any(|it| *it == MAX_DELIVER);
            ensure(advanced && exhausted, (before, counts()))
        })
        .await;
    }
}

/// The subject and payload of each message of a stream, once all replicas have the same.
async fn contents(rig: &Rig, stream: &str) -> BTreeMap<u64, String> {
    let text = eventually("identical replicas", async || {
        let mut texts = BTreeSet::new();
        for node in 0..3 {
            texts.insert(rig.jetwake(&["get", stream, "1", "--count", "0"], &[node]).await?);
        }
        texts.pop_first().filter(|_| texts.is_empty()).ok_or(format!("{stream} differs"))
    });
    let split = |line: &str| line.split_once(' ').map(|(at, it)| (at.parse().unwrap(), it.into()));
    text.await.lines().filter_map(split).collect()
}

/// Waits until the work queue has nothing left for `A`, and checks both streams.
async fn verify(rig: &Rig, clients: &Clients) {
    let queue = eventually("all acknowledged messages are removed", async || {
        let queue = contents(rig, "W").await;
        let left = queue.iter().find(|(_, text)| text.starts_with("w.a")).map(|(at, _)| *at);
        left.map_or(Ok(queue), Err)
    });
    let (queue, bucket) = (queue.await, contents(rig, "KV_B").await);
    let record = clients.record.borrow();
    for (sequence, text) in record.published.iter().chain(&record.delivered) {
        if text.starts_with("w.a") {
            assert_eq!(record.delivered.get(sequence), Some(text), "{sequence} was not delivered");
            assert!(record.acked.contains(sequence), "{sequence} was removed without an ack");
        } else {
            assert_eq!(queue.get(sequence), Some(text), "{sequence} was removed without an ack");
        }
    }
    let mut last = BTreeMap::new();
    for (revision, text) in &bucket {
        let (key, value) = text.split_once(' ').unwrap();
        let replaced = last.insert(key, *revision).unwrap_or(0);
        assert!(value.starts_with(&format!("{replaced}-")), "{text} follows revision {replaced}");
        assert!(!record.conflicts.contains(text), "{text} was refused");
    }
    for (revision, text) in &record.revisions {
        assert_eq!(bucket.get(revision), Some(text), "revision {revision} is lost");
    }
    eprintln!(
        "{} publishes, {} confirmed acks, at most {} unacknowledged, {} never acknowledged, {} \
         revisions, {} conflicts",
        record.published.len(),
        record.confirmed.len(),
        record.max_held,
        record.ignored.len(),
        record.revisions.len(),
        record.conflicts.len(),
    );
}

#[tokio::test]
async fn consumers_keep_their_promises_through_kills_and_power_cuts() {
    let mut random = Random::new(env_number("JETWAKE_SEED", 1) as u64);
    // Small logs, so that the faults also meet snapshots and compactions.
    let layout = Layout { flags: &["--limit", "log_before_snapshot=16KiB"], ..Layout::jetwake(3) };
    let Some(mut rig) = Rig::stopped(layout) else { return };
    let with_volumes = 0..if std::env::var_os("JETWAKE_POWER_CUTS").is_some() { 3 } else { 0 };
    let volumes: Vec<_> = with_volumes.map(|node| Volume::create(rig.dir(node))).collect();
    rig.run_all();
    let nats = rig.client(0).await;
    let queue =
        json!({ "name": "W", "subjects": ["w.*"], "num_replicas": 3, "retention": "workqueue" });
    rig.create(&nats, queue).await;
    rig.create(&nats, json!({ "name": "KV_B", "subjects": ["$KV.B.>"], "num_replicas": 3 })).await;
    for (name, limit, value) in
        [("A", "max_ack_pending", MAX_ACK_PENDING as u64), ("B", "max_deliver", MAX_DELIVER)]
    {
        let config = json!({
            "durable_name": name, "filter_subject": format!("w.{}", name.to_lowercase()),
            "ack_policy": "explicit", "ack_wait": 500_000_000, limit: value,
        });
        let request = json!({ "stream_name": "W", "config": config });
        granted(&nats, &format!("CONSUMER.CREATE.W.{name}"), &request).await;
    }
    let clients = Clients { nats, record: RefCell::default(), round: Cell::new(Some(0)) };
    let (mut cuts, mut lossy_cuts) = (0, 0);
    let faults = async {
        for round in 0..env_number("JETWAKE_CONSUMER_KILLS", 1) {
            clients.progress().await;
            let targets =
                ["CONSUMER.INFO.W.A", "STREAM.INFO.W", "STREAM.INFO.KV_B", "CONSUMER.INFO.W.B"];
            let leader = rig.leader_in(&clients.nats, targets[round % targets.len()]).await;
            let count = if round == 0 { 1 } else { 1 + random.below(3) };
            let victims: Vec<_> = (leader..leader + count).map(|node| node % 3).collect();
            clients.round.set(Some(round + 1));
            sleep(random.duration(Duration::ZERO..Duration::from_millis(300))).await;
            victims.iter().for_each(|node| rig.kill(*node));
            let cut =
                victims.iter().filter_map(|node| volumes.get(*node).filter(|_| round % 3 < 2));
            let lost: Vec<_> = cut.map(Volume::cut_power).collect();
            eprintln!("round {round}: killed {victims:?}, cut the power of {}", lost.len());
            (cuts, lossy_cuts) =
                (cuts + lost.len(), lossy_cuts + lost.iter().filter(|it| **it).count());
            sleep(random.duration(Duration::ZERO..Duration::from_millis(1500))).await;
            victims.iter().for_each(|node| rig.run(*node));
        }
        clients.progress().await;
        clients.round.set(None);
    };
    let consumers = async { tokio::join!(clients.work(), clients.ignore()) };
    tokio::pin!(consumers);
    tokio::select! {
        _ = async { tokio::join!(faults, clients.produce(), clients.update(0), clients.update(1)) } => {}
        _ = &mut consumers => {}
    }
    tokio::select! {
        () = verify(&rig, &clients) => {}
        _ = consumers => {}
    }
    eprintln!("{lossy_cuts} of {cuts} power cuts lost an unsynced write");
    assert!(lossy_cuts * 2 >= cuts);
}
