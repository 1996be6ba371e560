//! A client that watches a subject as the official ones do, through an ordered push consumer.
//!
//! It has no heartbeats, so only the cluster can bring its consumer back after a fault.

use bytes::Bytes;
use jetwake::event::ClientMessage;
use jetwake::time::{Duration, Time};
use jetwake::wire::AckSubject;
use serde_json::{Value, json};

use super::plan::ORDERS;
use super::server::Server;
use crate::dice::Dice;

/// The rule that [`Passage`]s are checked by.
pub(crate) const RULE: &str =
    "a watch passes over no message that was published after its creation";
pub(crate) const SUBJECT: &str = "orders.1";
/// The deliver subject of all its consumers. Only a literal subscription counts as interest in it.
const DELIVERIES: &str = "watch.deliveries";
/// The prefix of the subjects on which it receives responses. The name of its consumer follows.
const INBOX: &str = "_INBOX.app.watch.";
/// The interval at which a request is repeated until it succeeds.
const RETRY: Duration = Duration::from_millis(300);

/// The sequences between two messages that a watch has got.
#[derive(Debug)]
pub(crate) struct Passage {
    pub(crate) sequences: std::ops::Range<u64>,
    /// The number of the first publish after the creation of the watch.
    pub(crate) first_publish: u64,
}

#[derive(Debug)]
pub(crate) struct Watcher {
    dice: Dice,
    /// The number in the name of its consumer.
    consumer: u64,
    /// The consumer that it has abandoned last, and not asked to delete yet.
    abandoned: Option<u64>,
    /// The time of the next request for the consumer, until one succeeds.
    create_at: Option<Time>,
    /// The time at which it begins another watch.
    ends_at: Time,
    /// See [`Passage::first_publish`]. `None` until the watch is known to exist.
    first_publish: Option<u64>,
    /// The stream sequence at which a replaced consumer starts.
    resumes_at: Option<u64>,
    last_delivery: u64,
    last_message: u64,
    /// Whether it must replace its consumer. Like nats.go's `Consume`, it reads on until it has done that.
    has_seen_gap: bool,
    /// The cluster takes them.
    pub(crate) passages: Vec<Passage>,
}

impl Watcher {
    pub(crate) fn new(dice: Dice, server: &mut Server) -> Self {
        server.subscribe(Time::ZERO, 0, (DELIVERIES.into(), Bytes::new()), true);
        Self {
            dice,
            consumer: 0,
            abandoned: None,
            create_at: None,
            ends_at: Time::ZERO,
            first_publish: None,
            resumes_at: None,
            last_delivery: 0,
            last_message: 0,
            has_seen_gap: false,
            passages: Vec::new(),
        }
    }

    fn replace_consumer(&mut self, resumes_at: Option<u64>) {
        self.abandoned = Some(self.consumer);
        self.consumer += 1;
        self.resumes_at = resumes_at;
        self.last_delivery = 0;
        self.create_at = Some(Time::ZERO);
    }

    /// Returns the requests that are due.
    pub(crate) fn act(&mut self, now: Time) -> Vec<ClientMessage> {
        if std::mem::take(&mut self.has_seen_gap) {
            self.replace_consumer(Some(self.last_message + 1));
        }
        if self.ends_at <= now && self.create_at.is_none() {
            self.ends_at = now + self.dice.duration(&(RETRY..Duration::from_secs(8)));
            self.replace_consumer(None);
            self.first_publish = None;
            self.last_message = 0;
        }
        let request = |call: String, reply: String, payload: String| ClientMessage {
            subject: format!("$JS.API.CONSUMER.{call}").into(),
            reply: reply.into(),
            header: Bytes::new(),
            payload: payload.into(),
        };
        let mut requests = Vec::new();
        if let Some(number) = self.abandoned.take() {
            let reply = format!("{INBOX}deleted");
            requests.push(request(format!("DELETE.{ORDERS}.w{number}"), reply, String::new()));
        }
        if self.create_at.is_some_and(|due| due <= now) {
            self.create_at = Some(now + RETRY);
            let name = format!("w{}", self.consumer);
            let mut config = json!({
                "name": name, "deliver_subject": DELIVERIES, "filter_subject": SUBJECT,
                "deliver_policy": "new", "ack_policy": "none", "num_replicas": 1, "mem_storage": true,
                "max_deliver": 1, "inactive_threshold": 300_000_000_000_u64,
            });
            if let Some(sequence) = self.resumes_at {
                config["deliver_policy"] = "by_start_sequence".into();
                config["opt_start_seq"] = sequence.into();
            }
            let body = json!({ "stream_name": ORDERS, "config": config }).to_string();
            requests.push(request(
                format!("CREATE.{ORDERS}.{name}"),
                format!("{INBOX}{name}"),
                body,
            ));
        }
        requests
    }

    /// Handles a response or a delivery, and returns the state that it has reached. `next_publish` is the number
    /// of the next publish.
    pub(crate) fn receive(
        &mut self,
        message: &ClientMessage,
        next_publish: u64,
    ) -> Option<&'static str> {
        let name = format!("w{}", self.consumer);
        let Some(ack) = AckSubject::parse(&message.reply) else {
            let response: Value = serde_json::from_slice(&message.payload).ok()?;
            if response["name"] == name {
                self.create_at = None;
                self.first_publish.get_or_insert(next_publish);
            }
            return None;
        };
        if !message.reply.split(|byte| *byte == b'.').any(|token| token == name.as_bytes()) {
            return None;
        }
        if ack.consumer.get() != self.last_delivery + 1 {
            self.has_seen_gap = true;
            return (ack.consumer.get() == 1).then_some("watches that began again");
        }
        let sequences = self.last_message + 1..ack.stream.get();
        self.passages
            .extend(self.first_publish.map(|first_publish| Passage { sequences, first_publish }));
        self.last_delivery += 1;
        self.last_message = ack.stream.get();
        Some("messages watched")
    }
}

/// Whether a message is for the watcher. A delivery has its stored subject.
pub(crate) fn is_watchers(message: &ClientMessage) -> bool {
    message.subject.starts_with(INBOX.as_bytes()) || message.subject == SUBJECT
}
