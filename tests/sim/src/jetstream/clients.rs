//! The JetStream clients of a run. Client 0 administers, publishes and writes keys; the others are
//! workers, two for each consumer. They are connected to the server without delay.
//!
//! Every publish has a number, which starts its payload. A publish with a message id is
//! repeated if it gets no response.

use std::collections::BTreeMap;

use bytes::Bytes;
use jetwake::event::ClientMessage;
use jetwake::time::{Duration, Time};
use serde_json::{Value, json};

use super::backups::{self, Backups};
use super::fast_batches::{self, FastBatches};
use super::plan::{BUCKET, BUFFER, JOBS, ORDERS, Plan, TIMED, feed};
use super::server::{Server, Subscription};
use super::updates;
use super::watcher::{Watcher, is_watchers};
use crate::checkers::key_history::{KeyHistory, Response};
use crate::cluster::crowding::refusal_in;
use crate::dice::Dice;

/// The prefix of the inboxes for confirmations of acks. The ack's subject follows it.
pub(crate) const CONFIRMATIONS: &str = "_INBOX.app.ack.";
/// The interval at which an API request is repeated until it succeeds.
const RETRY: Duration = Duration::from_millis(300);
/// The time after which an unanswered publish is sent again, and the most times that it is.
const REPEAT_AFTER: Duration = Duration::from_millis(700);
const MAX_REPEATS: u8 = 8;
const KEYS: usize = 2;
/// The `err_code`s of a wrong expected sequence: with the actual one, and without.
const WRONG_LAST_SEQUENCE: u64 = 10071;
const WRONG_LAST_SEQUENCE_CONSTANT: u64 = 10164;
const ACCOUNT_RESOURCES_EXCEEDED: u64 = 10002;
const NO_MESSAGE_FOUND: u64 = 10037;

/// A request that awaits its response.
#[derive(Debug)]
enum Request {
    /// A change through the API, by its subject.
    Change(String),
    /// A publish to this stream.
    Publish(&'static str),
    Delete,
    Write {
        key: usize,
    },
    /// A get of a key, with the key's latest revision in any earlier response.
    Get(Bytes, u64),
}

/// A publish that is sent again until it has a response.
#[derive(Debug)]
struct Repeated {
    message: ClientMessage,
    /// `None` until the clients' next turn.
    due: Option<Time>,
    repeats: u8,
}

#[derive(Debug)]
struct Worker {
    subscription: Subscription,
    /// The subject for pulls; `None` for a push consumer.
    next: Option<Bytes>,
    acks: bool,
    subscribed: bool,
    /// A worker without a subscription returns at this time. One with it pulls again.
    waits_until: Time,
    /// The messages that its last pull may still yield.
    wanted: u64,
}

/// The state of all clients.
#[derive(Debug)]
pub(crate) struct Clients {
    dice: Dice,
    pub(crate) plan: Plan,
    /// The mean time between two publishes.
    pub(crate) interval: Duration,
    /// The changes that have not succeeded yet, by subject, each with the time of its next attempt.
    changes: BTreeMap<String, (Value, Time)>,
    /// Whether a configuration may differ from the planned one.
    has_updated: bool,
    requests: BTreeMap<u64, Request>,
    repeated: BTreeMap<u64, Repeated>,
    /// The number of the next publish or request.
    pub(crate) numbered: u64,
    /// The last `Nats-Msg-Id` of each stream.
    ids: BTreeMap<&'static str, u64>,
    /// The stream, the sequence and the number of each acknowledged publish.
    pub(crate) acknowledged: Vec<(&'static str, u64, u64)>,
    /// The sequences of [`ORDERS`] that a delete or a purge has named.
    pub(crate) removals: Vec<std::ops::RangeInclusive<u64>>,
    /// Each key's latest revision in any response.
    revisions: [u64; KEYS],
    workers: Vec<Worker>,
    /// Whether the faults are over. Clients then write nothing, and acknowledge everything.
    pub(crate) draining: bool,
    /// The number of the first publish after the faults.
    pub(crate) first_probe: Option<u64>,
    /// The created consumers, each with the number of the first publish after its creation.
    pub(crate) created: BTreeMap<String, u64>,
    pub(crate) keys: KeyHistory,
    pub(crate) batches: FastBatches,
    /// It shares the connection of client 0.
    pub(crate) watcher: Option<Watcher>,
    pub(crate) backups: Option<Backups>,
    /// The messages to publish, each after a delay. The cluster takes them.
    pub(crate) outbox: Vec<(Duration, ClientMessage)>,
    /// The states that were reached. The cluster takes them.
    pub(crate) reached: Vec<&'static str>,
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl Clients {
    pub(crate) fn new(plan: Plan, slowest: Duration, server: &mut Server, mut dice: Dice) -> Self {
        for subject in ["_INBOX.app.>", "$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES.>"] {
            server.subscribe(Time::ZERO, 0, (subject.into(), Bytes::new()), true);
        }
        let create = |config: &Value| {
            (format!("STREAM.CREATE.{}", text(&config["name"])), (config.clone(), Time::ZERO))
        };
        let worker = |(at, config): (usize, &Value)| {
            let name = text(&config["durable_name"]);
            let pushed = config["deliver_subject"].as_str();
            let subject = pushed.map_or(format!("_INBOX.worker.{at}"), String::from);
            let next = format!("$JS.API.CONSUMER.MSG.NEXT.{ORDERS}.{name}");
            Worker {
                subscription: (subject.into(), text(&config["deliver_group"]).to_owned().into()),
                next: pushed.is_none().then(|| next.into()),
                acks: config["ack_policy"] != "none",
                subscribed: false,
                waits_until: Time::ZERO,
                wanted: 0,
            }
        };
        let twice = plan.consumers.iter().flat_map(|config| [config, config]);
        Self {
            interval: Duration::from_millis(40 << dice.below(3)).max(slowest),
            changes: plan.streams.iter().map(create).collect(),
            workers: twice.enumerate().map(worker).collect(),
            requests: BTreeMap::new(),
            repeated: BTreeMap::new(),
            has_updated: false,
            numbered: 0,
            ids: BTreeMap::new(),
            acknowledged: Vec::new(),
            removals: Vec::new(),
            revisions: [0; KEYS],
            draining: false,
            first_probe: None,
            created: BTreeMap::new(),
            keys: KeyHistory::default(),
            batches: FastBatches::default(),
            watcher: None,
            backups: None,
            outbox: Vec::new(),
            reached: Vec::new(),
            plan,
            dice,
        }
    }

    /// The subject of a change that has not succeeded yet.
    pub(crate) fn unfinished(&self) -> Option<&str> {
        self.changes
            .keys()
            .next()
            .map(String::as_str)
            .or(self.has_updated.then_some("the last update"))
    }

    /// Sends a drawn update now and then, and after the faults the planned configurations.
    fn update(&mut self) {
        let requests = if self.draining && std::mem::take(&mut self.has_updated) {
            updates::planned(&self.plan)
        } else if self.plan.updates
            && !self.draining
            && self.changes.is_empty()
            && self.dice.chance(150_000)
        {
            self.has_updated = true;
            vec![updates::draw(&self.plan, &mut self.dice)]
        } else {
            return;
        };
        for (subject, body) in requests {
            self.requests.retain(|_, it| !matches!(it, Request::Change(same) if *same == subject));
            self.changes.insert(subject, (body, Time::ZERO));
        }
    }

    /// Asks for another number of replicas for a stream, unless a change is under way.
    pub(crate) fn resize(&mut self, machines: usize) {
        if self.changes.is_empty() {
            let durable = self.plan.streams.iter().take_while(|it| it["name"] != BUFFER);
            let at = self.dice.place(durable.count());
            let config = &mut self.plan.streams[at];
            config["num_replicas"] = (1 + self.dice.place(machines.min(5))).into();
            let subject = format!("STREAM.UPDATE.{}", text(&config["name"]));
            self.changes.insert(subject, (config.clone(), Time::ZERO));
        }
    }

    /// Publishes messages that show whether [`ORDERS`] and its readers work again.
    pub(crate) fn probe(&mut self) {
        self.first_probe.get_or_insert(self.numbered);
        (0..3).for_each(|subject| self.publish(ORDERS, format!("orders.{subject}"), ""));
    }

    /// Disconnects a worker until a time. It misses the messages that are on their way.
    pub(crate) fn disconnect_worker(&mut self, now: Time, until: Time, server: &mut Server) {
        let at = self.dice.place(self.workers.len());
        let worker = &mut self.workers[at];
        (worker.subscribed, worker.waits_until) = (false, until);
        server.subscribe(now, at + 1, worker.subscription.clone(), false);
    }

    /// Draws the client of a worker that pulls, if there is one.
    pub(crate) fn draw_puller(&mut self) -> Option<usize> {
        let pullers = (1..).zip(&self.workers).filter(|(_, worker)| worker.next.is_some());
        self.dice.pick(&Vec::from_iter(pullers.map(|(client, _)| client))).copied()
    }

    /// Does all that is due, and returns the time until the next turn.
    pub(crate) fn act(&mut self, now: Time, server: &mut Server) -> Duration {
        self.update();
        let mut due = Vec::new();
        for (subject, (body, next)) in self.changes.iter_mut().filter(|(_, it)| it.1 <= now) {
            *next = now + RETRY;
            due.push((subject.clone(), body.to_string()));
        }
        for (subject, body) in due {
            if !self.awaits_copy(&subject) {
                self.request(format!("$JS.API.{subject}"), "", body, Request::Change(subject));
            }
        }
        for at in 0..self.workers.len() {
            self.work(now, at, server);
        }
        if self.draining {
            return Duration::from_millis(20);
        }
        if let Some(watcher) = &mut self.watcher {
            self.outbox
                .extend(watcher.act(now).into_iter().map(|request| (Duration::ZERO, request)));
        }
        let backup = self.backups.as_mut().and_then(|backups| backups.act(now));
        self.outbox.extend(backup.map(|request| (Duration::ZERO, request)));
        self.repeat_publishes(now);
        self.write();
        self.get(self.numbered as usize % KEYS);
        self.dice.duration(&(Duration::ZERO..self.interval * 2))
    }

    fn repeat_publishes(&mut self, now: Time) {
        self.repeated.retain(|number, publish| {
            self.requests.contains_key(number) && publish.repeats < MAX_REPEATS
        });
        for publish in self.repeated.values_mut() {
            if publish.due.is_some_and(|due| due <= now) {
                publish.repeats += 1;
                publish.due = None;
                self.outbox.push((Duration::ZERO, publish.message.clone()));
                self.reached.push("publishes repeated");
            }
            publish.due.get_or_insert(now + REPEAT_AFTER);
        }
    }

    /// Whether a change creates a work queue or interest stream whose mirror or source does not exist
    /// yet. It waits, so that every message of that stream is owed to the copy.
    fn awaits_copy(&self, change: &str) -> bool {
        let (origin, _) = &self.changes[change];
        let copies = |(config, _): &(Value, Time)| {
            let sources = config["sources"].as_array().into_iter().flatten();
            sources.chain([&config["mirror"]]).any(|source| source["name"] == origin["name"])
        };
        // A mirror serves its origin's direct gets unless it knows that these are linearizable.
        let bucket = format!("STREAM.CREATE.{BUCKET}");
        self.plan.gets.1 && origin["mirror"]["name"] == BUCKET && self.changes.contains_key(&bucket)
            || matches!(text(&origin["retention"]), "workqueue" | "interest")
                && self.changes.values().any(copies)
    }

    /// The header of the next publish to a stream, with these fields and perhaps an id.
    fn header(&mut self, stream: &'static str, mut fields: String) -> String {
        if self.plan.message_ids {
            let id = self.ids.entry(stream).or_default();
            *id += 1;
            fields += &format!("Nats-Msg-Id: {id}\r\n");
        }
        if fields.is_empty() { fields } else { format!("NATS/1.0\r\n{fields}\r\n") }
    }

    fn publish(&mut self, stream: &'static str, subject: String, fields: &str) {
        let header = self.header(stream, fields.into());
        let payload = format!("{} {}", self.numbered, "x".repeat(self.dice.place(200)));
        let number = self.numbered;
        self.request(subject, &header, payload, Request::Publish(stream));
        if let Some((_, message)) =
            self.outbox.last().filter(|_| self.plan.detects_duplicates(stream))
        {
            self.repeated
                .insert(number, Repeated { message: message.clone(), due: None, repeats: 0 });
        }
    }

    fn request(&mut self, subject: String, header: &str, payload: String, request: Request) {
        let message = ClientMessage {
            subject: subject.into(),
            reply: format!("_INBOX.app.{}", self.numbered).into(),
            header: header.to_owned().into(),
            payload: payload.into(),
        };
        self.requests.insert(self.numbered, request);
        self.numbered += 1;
        self.outbox.push((Duration::ZERO, message));
    }

    fn write(&mut self) {
        let race = self.dice.chance(200_000);
        self.use_newer_features();
        if self.plan.has(BUFFER) && self.dice.chance(500_000) {
            self.publish(BUFFER, "buffer".into(), "");
        }
        if self.dice.chance(400_000) {
            let key = self.dice.place(KEYS);
            for _ in 0..=u8::from(race) {
                // Zero creates the key.
                let expected = if self.dice.chance(100_000) { 0 } else { self.revisions[key] };
                let subject = format!("$KV.B.{key}");
                self.keys.begin(self.numbered, subject.clone().into(), expected);
                let condition = format!("Nats-Expected-Last-Subject-Sequence: {expected}\r\n");
                let header = self.header(BUCKET, condition);
                self.request(
                    subject,
                    &header,
                    format!("{} ", self.numbered),
                    Request::Write { key },
                );
            }
        } else if self.dice.chance(30_000)
            && (self.plan.updates || self.plan.streams[0]["retention"] == "limits")
        {
            let last = self.acknowledged.iter().rfind(|it| it.0 == ORDERS).map_or(0, |it| it.1);
            let sequence = last.saturating_sub(self.dice.below(5));
            let (verb, body) = if sequence > 1 && self.dice.chance(300_000) {
                self.removals.push(0..=sequence - 1);
                ("PURGE", json!({ "seq": sequence }))
            } else {
                self.removals.push(sequence..=sequence);
                ("MSG.DELETE", json!({ "seq": sequence, "no_erase": race }))
            };
            let subject = format!("$JS.API.STREAM.{verb}.{ORDERS}");
            self.request(subject, "", body.to_string(), Request::Delete);
        } else {
            for _ in 0..if race { 4 } else { 1 } {
                let subject = format!("orders.{}", self.dice.below(3));
                let fields = match self.dice.below(30) {
                    _ if self.plan.streams[0]["allow_rollup_hdrs"] != true => "",
                    0 => "Nats-Rollup: all\r\n",
                    1 | 2 => "Nats-Rollup: sub\r\n",
                    _ => "",
                };
                self.publish(ORDERS, subject, fields);
            }
        }
    }

    fn use_newer_features(&mut self) {
        if self.plan.has(JOBS) && self.dice.chance(500_000) {
            self.publish(JOBS, "jobs".into(), "");
        }
        if self.plan.has(TIMED) && self.dice.chance(40_000) {
            // It replaces the previous schedule, and its TTL lets the run end.
            let fields = "Nats-Schedule: * * * * * *\r\nNats-Schedule-Target: timed.fired\r\nNats-TTL: 3s\r\n";
            self.publish(TIMED, "timed.schedule".into(), fields);
        }
        if self.plan.streams[0]["allow_msg_schedules"] == true && self.dice.chance(40_000) {
            let fields =
                "Nats-Schedule: @every 1s\r\nNats-Schedule-Target: orders.0\r\nNats-TTL: 3s\r\n";
            self.publish(ORDERS, "orders.timer".into(), fields);
        }
        if self.plan.streams[0]["allow_batched"] == true {
            for _ in 0..self.dice.below(4) {
                let reply = self.batches.add(self.numbered, &mut self.dice).into();
                let (subject, payload) = (
                    format!("orders.{}", self.dice.below(3)).into(),
                    format!("{} ", self.numbered).into(),
                );
                self.numbered += 1;
                self.outbox.push((
                    Duration::ZERO,
                    ClientMessage { subject, reply, payload, header: Bytes::new() },
                ));
            }
        }
    }

    fn get(&mut self, key: usize) {
        if !self.plan.gets.0 {
            return;
        }
        let key = format!("$KV.B.{key}");
        let is_direct = self.plan.gets.1 && self.dice.chance(700_000);
        let verb = if is_direct { "DIRECT.GET" } else { "STREAM.MSG.GET" };
        let (body, key) = (json!({ "last_by_subj": key }).to_string(), Bytes::from(key));
        let request = Request::Get(key.clone(), self.keys.floor(&key));
        self.request(format!("$JS.API.{verb}.{BUCKET}"), "", body, request);
    }

    fn work(&mut self, now: Time, at: usize, server: &mut Server) {
        let worker = &mut self.workers[at];
        if now < worker.waits_until {
            return;
        }
        if !std::mem::replace(&mut worker.subscribed, true) {
            server.subscribe(now, at + 1, worker.subscription.clone(), true);
        }
        let Some(subject) = worker.next.clone() else { return };
        let expires = Duration::from_millis(200 << self.dice.below(3));
        (worker.wanted, worker.waits_until) = (1 << self.dice.below(5), now + expires);
        let body = if self.dice.chance(100_000) {
            json!({ "batch": worker.wanted, "no_wait": true })
        } else {
            json!({ "batch": worker.wanted, "expires": expires.as_nanos() as u64 })
        };
        let (reply, payload) = (worker.subscription.0.clone(), body.to_string().into());
        let pull = ClientMessage { subject, reply, payload, ..ClientMessage::default() };
        self.outbox.push((Duration::ZERO, pull));
    }

    pub(crate) fn receive(&mut self, now: Time, client: usize, message: &ClientMessage) {
        match client.checked_sub(1) {
            Some(worker) => self.consume(now, worker, message),
            None if message.subject.starts_with(b"$JS.EVENT.") => self.reached.push("dead letters"),
            None if message.subject.starts_with(CONFIRMATIONS.as_bytes()) => {
                self.reached.push("acks confirmed");
            }
            None if backups::is_chunk(message) => {
                let ack = self.backups.as_mut().and_then(|backups| backups.receive(now, message));
                self.outbox.extend(ack.map(|ack| (Duration::ZERO, ack)));
            }
            None if is_watchers(message) => {
                let watcher = self.watcher.as_mut();
                self.reached.extend(watcher.and_then(|own| own.receive(message, self.numbered)));
            }
            None => self.read_response(message),
        }
    }

    fn consume(&mut self, now: Time, at: usize, message: &ClientMessage) {
        let worker = &mut self.workers[at];
        let is_status = message.reply.is_empty();
        worker.wanted = if is_status { 0 } else { worker.wanted.saturating_sub(1) };
        if worker.wanted == 0 {
            worker.waits_until = now;
        }
        if is_status {
            let changed = message.header.starts_with(b"NATS/1.0 409 Leadership Change");
            return self.reached.extend(changed.then_some("pulls ended by a leader change"));
        }
        self.reached.push(if worker.next.is_some() {
            "messages pulled"
        } else {
            "messages pushed"
        });
        let (body, confirmed) = match self.dice.below(20) {
            _ if !worker.acks => return,
            _ if self.draining => ("+ACK", true),
            _ if self.dice.chance(self.plan.rejections) => ("-NAK", false),
            0 => return,
            1 => ("-NAK", false),
            2 => (r#"-NAK {"delay":50000000}"#, false),
            3 => ("+WPI", false),
            4 => ("+TERM", true),
            5..10 => ("+ACK", false),
            _ => ("+ACK", true),
        };
        // A slow worker's ack races with the redelivery.
        let slowest = if !self.draining && self.dice.chance(100_000) { 500 } else { 10 };
        let delay = self.dice.duration(&(Duration::ZERO..Duration::from_millis(slowest)));
        let reply = confirmed.then(|| [CONFIRMATIONS.as_bytes(), &message.reply].concat().into());
        let (subject, reply) = (message.reply.clone(), reply.unwrap_or_default());
        let ack = ClientMessage { subject, reply, payload: body.into(), header: Bytes::new() };
        self.outbox.push((delay, ack));
    }

    /// Like a real client, it takes only the first response to a request.
    fn read_response(&mut self, message: &ClientMessage) {
        if let Some(subject) = message.subject.strip_prefix(fast_batches::INBOX.as_bytes()) {
            return self.reached.extend(self.batches.receive(subject, &message.payload));
        }
        let number = last_number(&String::from_utf8_lossy(&message.subject));
        let Some((number, request)) = number.and_then(|it| self.requests.remove_entry(&it)) else {
            return;
        };
        let response: Value = serde_json::from_slice(&message.payload).unwrap_or_default();
        let (sequence, error) = (response["seq"].as_u64().unwrap_or(0), &response["error"]);
        self.reached.extend(refusal_in(text(&error["description"])));
        match request {
            Request::Write { key } => {
                let (response, revision) = match error["err_code"].as_u64() {
                    None => (Response::Stored(sequence), sequence),
                    Some(WRONG_LAST_SEQUENCE) => {
                        let found = last_number(text(&error["description"])).unwrap_or(u64::MAX);
                        (Response::Found(found), found)
                    }
                    Some(WRONG_LAST_SEQUENCE_CONSTANT) => (Response::Conflict, 0),
                    Some(_) => return,
                };
                self.revisions[key] = self.revisions[key].max(revision);
                self.keys.end(number, response);
                // A replica that lags is most likely to miss the write now.
                self.get(key);
                let accepted = error.is_null();
                self.reached.push(if accepted {
                    "key writes accepted"
                } else {
                    "key writes refused"
                });
            }
            Request::Get(key, floor) => {
                let header = String::from_utf8_lossy(&message.header);
                let direct = header.lines().find_map(|line| line.strip_prefix("Nats-Sequence: "));
                let is_absent =
                    header.starts_with("NATS/1.0 404") || error["err_code"] == NO_MESSAGE_FOUND;
                let found = direct.and_then(last_number).or(response["message"]["seq"].as_u64());
                if let Some(revision) = found.or(is_absent.then_some(0)) {
                    self.keys.got(number, key, floor, revision);
                    self.reached.push("key gets answered");
                }
            }
            Request::Publish(_) if error["err_code"] == ACCOUNT_RESOURCES_EXCEEDED => {
                self.reached.push("publishes refused by quotas");
            }
            _ if !error.is_null() => {}
            Request::Publish(stream) => {
                self.acknowledged.push((stream, sequence, number));
                self.reached.push("publishes acknowledged");
            }
            Request::Delete => self.reached.push("messages deleted"),
            Request::Change(subject) => self.changed(&subject),
        }
    }

    fn changed(&mut self, subject: &str) {
        let Some((body, _)) = self.changes.remove(subject) else { return };
        self.requests.retain(|_, other| !matches!(other, Request::Change(same) if same == subject));
        if body["action"] == "update" {
            return self.reached.push("consumers updated");
        }
        if let Some(name) = body["config"]["durable_name"].as_str() {
            self.created.insert(name.into(), self.numbered);
            return self.reached.push("consumers created");
        }
        let created = subject.starts_with("STREAM.CREATE.");
        self.reached.push(if created { "streams created" } else { "streams changed" });
        let stream = text(&body["name"]);
        let consumers = match stream {
            ORDERS if created => &self.plan.consumers[..],
            JOBS if created => &[feed()],
            _ => &[],
        };
        for config in consumers {
            let subject = format!("CONSUMER.CREATE.{stream}.{}", text(&config["durable_name"]));
            let body = json!({ "stream_name": stream, "config": config });
            self.changes.insert(subject, (body, Time::ZERO));
        }
    }
}

fn last_number(text: &str) -> Option<u64> {
    text.rsplit(['.', ' ']).next()?.parse().ok()
}

/// The number of the publish that a payload came from.
pub(crate) fn publish_number(payload: &[u8]) -> Option<u64> {
    str::from_utf8(payload).ok()?.split(' ').next()?.parse().ok()
}
