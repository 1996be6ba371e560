//! This node's hop in the trace of a message, as `nats trace` shows it.
//!
//! A NATS server also passes a message that is only to be traced over a leaf connection. Such a
//! message must have no effect here.
//!
//! Upstream: `initMsgTrace` and `sendEventFromJetStream` in `server/msgtrace.go`.

use alloc::boxed::Box;
use alloc::string::String;

use bytes::Bytes;
use serde_json::json;

use super::Link;
use crate::event::ClientMessage;
use crate::groups::Groups;
use crate::ids::GroupId;
use crate::stream::header_field;
use crate::subject::is_valid_publish;
use crate::subject::listener::TICKET;
use crate::wire::go_json::{self, Framing};
use crate::wire::{ApiError, GoTime};

/// The header that tells a client where an event belongs in the trace.
const HOP: &str = "Nats-Trace-Hop";
/// The kind of a leaf connection. Upstream: `LEAF` in `server/client.go`.
const LEAF: u8 = 4;

/// A traced message that has arrived at this node.
#[derive(Debug)]
pub(crate) struct Hop {
    destination: Bytes,
    number: String,
    subject: String,
    arrived: GoTime,
    /// The name of the stream that captures the message.
    stream: Option<String>,
}

impl Hop {
    /// Returns `None` unless a NATS server has told the publisher to expect an event from here.
    pub(crate) fn of(
        groups: &Groups,
        message: &ClientMessage,
        stream: Option<GroupId>,
    ) -> Option<Box<Self>> {
        let field = |name| header_field(&message.header, name).map(<[u8]>::trim_ascii_end);
        // The value that disables the trace of a stored message is no valid subject.
        let destination = field("Nats-Trace-Dest").filter(|to| is_valid_publish(to))?;
        // The node's own listener merges the event into its own.
        let is_merged = destination.starts_with(TICKET);
        let number = field(HOP).or(is_merged.then_some(b"")).filter(|_| groups.out.clients.leaf)?;
        let stream = stream.and_then(|id| groups.group_at(id));
        Some(Box::new(Self {
            destination: message.header.slice_ref(destination),
            number: String::from_utf8_lossy(number).into(),
            subject: String::from_utf8_lossy(&message.subject).into(),
            arrived: GoTime::from_time(groups.wall_time()),
            stream: stream.map(|group| group.info.topic.stream.clone()),
        }))
    }
}

impl Link {
    /// Publishes the event of a hop. `error` is the reason why its stream refused the message.
    pub(crate) fn report_hop(
        &self,
        groups: &mut Groups,
        hop: Option<Box<Hop>>,
        error: Option<&ApiError>,
    ) {
        let Some(hop) = hop else { return };
        let Hop { destination, number, subject, arrived, stream } = *hop;
        let now = GoTime::from_time(groups.wall_time());
        let ingress = json!({
            "type": "in", "ts": arrived, "kind": LEAF, "cid": 0, "acc": self.account, "subj": subject,
        });
        let stored = stream.map(|stream| {
            let mut event =
                json!({ "type": "js", "ts": now, "stream": stream, "subject": subject });
            if let Some(error) = error {
                event["error"] = json!(error.description);
            }
            event
        });
        let event = json!({
            "server": {
                "name": groups.config.name, "id": groups.config.name, "cluster": groups.cluster,
                "domain": groups.config.domain, "jetstream": true, "time": now,
            },
            "request": { "header": { HOP: [number] } },
            "events": serde_json::Value::from_iter([ingress].into_iter().chain(stored)),
        });
        let payload = go_json::to_bytes(Framing::Bare, &event);
        let message = ClientMessage { subject: destination, payload, ..ClientMessage::default() };
        // The outbox counts a failure, and the client shows the hop as missing.
        let _ = groups.out.publish_to_clients(message);
    }
}
