//! A client's request for messages from a pull consumer.
//!
//! Upstream: `JSApiConsumerGetNextRequest` in `server/jetstream_api.go`, and `nextReqFromMsg` in
//! `server/consumer.go`.

use alloc::string::String;

use bytes::Bytes;
use serde::Deserialize;

use crate::limits::Limits;
use crate::wire::codec::go_json::{null_as_default, read_json};
use crate::wire::error::WireError;

/// The body of a request to `$JS.API.CONSUMER.MSG.NEXT.<stream>.<consumer>`. Durations are in
/// nanoseconds, and zero means that a field is not set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PullRequest {
    /// The number of messages. A request for fewer than one receives one.
    #[serde(deserialize_with = "null_as_default")]
    pub batch: i64,
    /// The total size of the messages.
    #[serde(deserialize_with = "null_as_default")]
    pub max_bytes: i64,
    /// The time for which the request waits.
    #[serde(deserialize_with = "null_as_default")]
    pub expires: i64,
    /// Whether the request ends when no message is left.
    #[serde(deserialize_with = "null_as_default")]
    pub no_wait: bool,
    /// The interval between heartbeats while no message is sent.
    #[serde(deserialize_with = "null_as_default")]
    pub idle_heartbeat: i64,
    /// The priority group.
    #[serde(deserialize_with = "null_as_default")]
    pub group: String,
    /// With the overflow policy, the undelivered messages from which the request is served.
    #[serde(deserialize_with = "null_as_default")]
    pub min_pending: i64,
    /// With the overflow policy, the unacknowledged messages from which the request is served.
    #[serde(deserialize_with = "null_as_default")]
    pub min_ack_pending: i64,
    /// The pin that the client holds.
    #[serde(deserialize_with = "null_as_default")]
    pub id: String,
    /// The priority, from 0 (served first) to 9.
    #[serde(deserialize_with = "null_as_default")]
    pub priority: i64,
    /// Whether the body was JSON. Only such a request must name a priority group.
    #[serde(skip)]
    pub is_json: bool,
}

impl PullRequest {
    /// Decodes a body: JSON, or the number of messages. As in nats-server, any other body asks for
    /// one message.
    ///
    /// # Errors
    /// [`WireError`] if the body starts with `{` and is too long, too deeply nested or malformed.
    pub fn decode(body: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        let text = body.trim_ascii();
        if text.starts_with(b"{") {
            let request = read_json("pull_request", &body.slice_ref(text), limits)?;
            return Ok(Self { is_json: true, ..request });
        }
        let batch = core::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
        Ok(Self { batch: batch.unwrap_or(1), ..Self::default() })
    }
}
