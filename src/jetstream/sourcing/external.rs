//! Copies an origin in another JetStream, through a push consumer there.
//!
//! The subjects are nats-server's, so the account imports and permissions that its mirrors need also
//! serve these. Whenever a delivery is missing, the link abandons the consumer, which expires, and
//! creates another at its own position.
//!
//! Upstream: `setupMirrorConsumer` and `trySetupSourceConsumer` in `server/stream.go`.

use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;

use super::link::Link;
use crate::command::Message;
use crate::event::ClientMessage;
use crate::ids::Sequence;
use crate::internal::client_link::ClientLink;
use crate::limits::Limits;
use crate::random::Random;
use crate::stream::header_field;
use crate::time::{Duration, Time};
use crate::wire::{AckSubject, ApiError, ExternalStream, SequenceActivity, read_json};

const HEARTBEAT: Duration = Duration::from_secs(1);
/// The time without a response, delivery or heartbeat after which the link starts again.
const SILENCE: Duration = Duration::from_secs(5);
/// The minimum time between two requests for a consumer.
const RETRY: Duration = Duration::from_secs(1);
/// The time after which the origin deletes a consumer without a subscriber.
const INACTIVE: Duration = Duration::from_secs(10);
/// The queued bytes at which the link abandons its consumer. Flow control stops an origin earlier,
/// unless the messages are very small.
const MAX_QUEUED: u64 = 64 << 20;
const FLOW_CONTROL: &[u8] = b"$JS.FC.";

/// The state of a link's consumer.
#[derive(Debug)]
pub(super) struct External {
    prefixes: ExternalStream,
    state: State,
    /// The earliest time for the next request.
    next_request: Time,
    /// The time at which the origin counts as silent.
    silent_at: Time,
}

#[derive(Debug)]
enum State {
    /// There is no consumer.
    Idle,
    Creating {
        reply: Bytes,
        deliver: Bytes,
    },
    /// `delivered` is the consumer sequence of the last delivery.
    Receiving {
        deliver: Bytes,
        delivered: u64,
    },
}

/// The fields of the response to a consumer's creation that a link needs.
#[derive(Deserialize)]
struct Created {
    error: Option<ApiError>,
    delivered: Option<SequenceActivity>,
    #[serde(default)]
    num_pending: u64,
}

/// Splits the reply subject of a delivery over a leaf connection into the ack subject and the stored
/// subject. The names in the first eight tokens may contain `@` too.
fn split_reply(reply: &Bytes) -> Option<(AckSubject, Bytes)> {
    let tail = reply.splitn(9, |byte| *byte == b'.').nth(8)?;
    let at = reply.len() - tail.len() + tail.iter().position(|byte| *byte == b'@')?;
    Some((AckSubject::parse(reply.get(..at)?)?, reply.slice(at + 1..)))
}

fn number(header: &[u8], name: &str) -> Option<u64> {
    core::str::from_utf8(header_field(header, name)?).ok()?.parse().ok()
}

impl External {
    pub(super) const fn new(prefixes: ExternalStream) -> Self {
        Self { prefixes, state: State::Idle, next_request: Time::ZERO, silent_at: Time::ZERO }
    }

    /// The subject that the link must subscribe to.
    pub(super) const fn inbox(&self) -> Option<&Bytes> {
        match &self.state {
            State::Idle => None,
            State::Creating { reply: inbox, .. } | State::Receiving { deliver: inbox, .. } => {
                Some(inbox)
            }
        }
    }

    pub(super) fn deadline(&self, link: &Link) -> Option<Time> {
        match self.state {
            State::Idle => link.is_drained().then_some(self.next_request),
            _ => Some(self.silent_at),
        }
    }

    /// Handles an expired deadline. Returns the request to publish, after subscribing to the inbox.
    pub(super) fn step(
        &mut self,
        link: &mut Link,
        now: Time,
        clients: &ClientLink,
        random: &mut Random,
    ) -> Option<ClientMessage> {
        if self.inbox().is_some() && self.silent_at <= now {
            self.state = State::Idle;
            link.fail(&format!("no response from the JetStream at {}", self.prefixes.api));
        }
        self.deadline(link).filter(|due| *due <= now)?;
        (self.next_request, self.silent_at) = (now + RETRY, now + SILENCE);
        if !clients.leaf {
            link.fail("an external origin needs a leaf connection: start jetwake with --nats-leaf");
        } else if clients.max_payload().is_none() {
            link.fail("there is no connection to the NATS server");
        } else if !link.has_bad_filter() {
            return Some(self.request(link, random));
        }
        None
    }

    fn request(&mut self, link: &Link, random: &mut Random) -> ClientMessage {
        let token: String = random.inbox_token().into_iter().map(char::from).collect();
        let (kind, name) = if link.is_mirror { ("M", "MIRROR") } else { ("S", "SRC") };
        let ExternalStream { api, deliver } = &self.prefixes;
        let deliver =
            format!("{}.{kind}.{token}", if deliver.is_empty() { "$JS" } else { deliver });
        let (stream, name) = (&link.source.name, format!("JS_{name}_{token}"));
        let mut subject = format!("{api}.CONSUMER.CREATE.{stream}");
        let mut config = json!({
            "name": name,
            "deliver_subject": deliver,
            "ack_policy": "none",
            "max_deliver": 1,
            "idle_heartbeat": HEARTBEAT.as_nanos() as u64,
            "inactive_threshold": INACTIVE.as_nanos() as u64,
            "flow_control": true,
            "direct": true,
            "mem_storage": true,
        });
        match link.start() {
            (_, Some(time)) => {
                config["deliver_policy"] = json!("by_start_time");
                config["opt_start_time"] = json!(time);
            }
            (from, None) => {
                config["deliver_policy"] = json!("by_start_sequence");
                config["opt_start_seq"] = json!(from);
            }
        }
        match &link.filters[..] {
            [] => {}
            [filter] => {
                subject = format!("{subject}.{name}.{filter}");
                config["filter_subject"] = json!(filter);
            }
            filters => config["filter_subjects"] = json!(filters),
        }
        let reply = Bytes::from(format!("$JSC.R.{token}"));
        self.state = State::Creating { reply: reply.clone(), deliver: deliver.into() };
        let payload = format!("{}", json!({ "stream_name": stream, "config": config })).into();
        ClientMessage { subject: subject.into(), reply, header: Bytes::new(), payload }
    }

    /// Handles a message to the inbox.
    pub(super) fn handle(
        &mut self,
        link: &mut Link,
        now: Time,
        limits: &Limits,
        message: ClientMessage,
    ) {
        self.silent_at = now + SILENCE;
        let goes_on = match &mut self.state {
            State::Idle => false,
            State::Creating { deliver, .. } => {
                self.state = State::Receiving { deliver: core::mem::take(deliver), delivered: 0 };
                self.created(link, now, limits, &message)
            }
            State::Receiving { delivered, .. } => {
                receive(link, now, delivered, message) && link.queued_bytes() < MAX_QUEUED
            }
        };
        if !goes_on {
            self.state = State::Idle;
        }
    }

    /// Handles the response to the request, and returns whether the consumer is usable.
    fn created(
        &self,
        link: &mut Link,
        now: Time,
        limits: &Limits,
        message: &ClientMessage,
    ) -> bool {
        let api = &self.prefixes.api;
        match read_json::<Created>("consumer_create_response", &message.payload, limits) {
            Ok(Created { error: Some(error), .. }) => link.fail_with(error),
            Ok(Created { delivered: Some(delivered), num_pending, .. }) => {
                let identity = header_field(&message.header, "Nats-Stream-Identity");
                let identity = identity.and_then(|text| core::str::from_utf8(text).ok());
                let identity = identity.filter(|text| text.bytes().all(|c| c.is_ascii_graphic()));
                if identity.is_some_and(|identity| link.identify(identity)) {
                    return false;
                }
                if delivered.consumer_seq == 0 {
                    link.skip(Sequence::new(delivered.stream_seq));
                }
                link.hear(now, Some(num_pending));
                return true;
            }
            _ if message.payload.is_empty() => {
                link.fail(&format!("no JetStream responds at {api}"))
            }
            _ => link.fail(&format!("the JetStream at {api} sent an invalid response")),
        }
        false
    }
}

/// Handles a delivery or a status, and returns whether the link has every delivery so far.
fn receive(link: &mut Link, now: Time, delivered: &mut u64, message: ClientMessage) -> bool {
    let ClientMessage { reply, header, payload, .. } = message;
    if let Some((ack, subject)) = split_reply(&reply) {
        *delivered += 1;
        if ack.consumer.get() != *delivered {
            return false;
        }
        let time = Time::from_nanos(ack.timestamp);
        link.receive(Message { sequence: ack.stream, time, subject, header, payload });
        link.hear(now, Some(ack.pending));
        return true;
    }
    if !header.starts_with(b"NATS/1.0 100") {
        return false;
    }
    if reply.starts_with(FLOW_CONTROL) {
        link.confirm(reply);
        return true;
    }
    if number(&header, "Nats-Last-Consumer") != Some(*delivered) {
        return false;
    }
    match header_field(&header, "Nats-Consumer-Stalled") {
        Some(reply) => {
            if link.is_drained() && reply.starts_with(FLOW_CONTROL) {
                link.confirm(header.slice_ref(reply));
            }
            link.hear(now, None);
        }
        None => {
            // As in nats-server, a filtered mirror ends at its last match.
            let last = number(&header, "Nats-Last-Stream").filter(|_| link.filters.is_empty());
            link.skip(Sequence::new(last.unwrap_or_default()));
            link.hear(now, Some(0));
        }
    }
    true
}
