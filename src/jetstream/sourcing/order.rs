//! Writes the request with which a link creates its consumer in another JetStream.
//!
//! Upstream: `setupMirrorConsumer` and `trySetupSourceConsumer` in `server/stream.go`.

use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use serde_json::json;

use super::link::Link;
use crate::event::ClientMessage;
use crate::ids::Sequence;
use crate::jetstream::link::STREAM_IDENTITY;
use crate::time::Duration;
use crate::wire::{ExternalStream, GoTime};

const HEARTBEAT: Duration = Duration::from_secs(1);
/// The time after which the origin deletes a consumer without a subscriber.
const INACTIVE: Duration = Duration::from_secs(10);

/// The consumer that a link asks for.
#[derive(Debug)]
pub(super) struct Order<'a> {
    pub(super) name: &'a str,
    /// Limits the request to `create` or `update`.
    pub(super) action: Option<&'static str>,
    pub(super) deliver: String,
    /// The time at which a new consumer starts, or else its first sequence.
    pub(super) start: (Sequence, Option<GoTime>),
    /// See [`Naming::reader`](super::naming::Naming::reader); `None` for an origin that lacks `sourcing`.
    pub(super) reader: Option<&'a String>,
}

/// The deliver subject that ends in this token.
pub(super) fn deliver_subject(prefixes: &ExternalStream, link: &Link, token: &str) -> String {
    let prefix = if prefixes.deliver.is_empty() { "$JS" } else { &prefixes.deliver };
    format!("{prefix}.{}.{token}", if link.is_mirror { "M" } else { "S" })
}

impl Order<'_> {
    pub(super) fn to_request(&self, api: &str, link: &Link, reply: Bytes) -> ClientMessage {
        let (stream, name) = (&link.source.name, self.name);
        let mut subject = format!("{api}.CONSUMER.CREATE.{stream}");
        let mut config = json!({
            "name": name,
            "deliver_subject": self.deliver,
            "ack_policy": "none",
            "max_deliver": 1,
            "idle_heartbeat": HEARTBEAT.as_nanos() as u64,
            "inactive_threshold": INACTIVE.as_nanos() as u64,
            "flow_control": true,
            "direct": true,
        });
        match self.reader {
            Some(reader) => {
                (config["sourcing"], config["description"]) = (json!(true), json!(reader))
            }
            None => config["mem_storage"] = json!(true),
        }
        match self.start {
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
        let mut request = json!({ "stream_name": stream, "config": config });
        if let Some(action) = self.action {
            request["action"] = json!(action);
        }
        // A recreated origin refuses the request, and so makes no durable consumer that starts late.
        let header = match link.is_mirror || link.identity.is_empty() {
            true => Bytes::new(),
            false => format!("NATS/1.0\r\n{STREAM_IDENTITY}: {}\r\n\r\n", link.identity).into(),
        };
        ClientMessage {
            subject: subject.into(),
            reply,
            header,
            payload: format!("{request}").into(),
        }
    }
}
