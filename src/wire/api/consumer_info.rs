//! Consumer information in API responses.
//!
//! Upstream: `ConsumerInfo` in `server/consumer.go`, `JSApiConsumerCreateResponse` and
//! `JSApiConsumerInfoResponse` in `server/jetstream_api.go`.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::cluster_info::ClusterInfo;
use super::consumer_config::ConsumerConfig;
use super::error::{ApiError, ResponseType, required_type, unknown_in_error};
use crate::limits::Limits;
use crate::wire::codec::go_json::{
    self, Framing, is_zero, json_encoders, null_as_default, response_encoders,
};
use crate::wire::codec::go_time::GoTime;
use crate::wire::error::WireError;

/// A consumer's configuration and state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerInfo {
    /// The stream's name.
    #[serde(rename = "stream_name")]
    pub stream: String,
    /// The consumer's name.
    pub name: String,
    /// The creation time.
    pub created: GoTime,
    /// The configuration.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub config: Option<ConsumerConfig>,
    /// Its last delivery.
    #[serde(default)]
    pub delivered: SequenceActivity,
    /// The last delivery up to which everything is acknowledged.
    #[serde(default)]
    pub ack_floor: SequenceActivity,
    /// The number of messages awaiting acknowledgement.
    #[serde(default)]
    pub num_ack_pending: i64,
    /// The number of those messages that were delivered more than once.
    #[serde(default)]
    pub num_redelivered: i64,
    /// The number of waiting pull requests.
    #[serde(default)]
    pub num_waiting: i64,
    /// The number of messages not yet delivered.
    #[serde(default)]
    pub num_pending: u64,
    /// The state of its Raft group.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub cluster: Option<ClusterInfo>,
    /// Whether a client is subscribed to the deliver subject.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub push_bound: bool,
    /// Whether the consumer is paused.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub paused: bool,
    /// The remaining pause in nanoseconds.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub pause_remaining: i64,
    /// The time at which this information was collected.
    #[serde(default, rename = "ts")]
    pub timestamp: GoTime,
    /// The consumer's priority groups.
    #[serde(default, skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub priority_groups: Vec<PriorityGroupState>,
    /// The reason it is offline. Sent only between servers.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub offline_reason: String,
    /// The original bytes, if they contain unknown fields. When set, the encoders write these bytes
    /// instead of the other fields. Shares the input's memory.
    #[serde(skip)]
    pub raw: Option<Bytes>,
}

/// A consumer sequence and stream sequence, with the time of the last activity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SequenceActivity {
    /// The consumer sequence.
    pub consumer_seq: u64,
    /// The stream sequence.
    pub stream_seq: u64,
    /// The time of the last activity.
    #[serde(skip_serializing_if = "is_zero")]
    pub last_active: Option<GoTime>,
}

/// The state of a priority group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PriorityGroupState {
    /// Its name.
    pub group: String,
    /// The pinned client, if there is one.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub pinned_client_id: String,
    /// The time at which it was pinned, or Go's zero time.
    pub pinned_ts: GoTime,
}

impl ConsumerInfo {
    /// Decodes the form that servers exchange.
    ///
    /// Makes one pass to check the limits and one to parse. Allocates up to 64 times the document's
    /// length, for lists of very small elements (see [`Limits::json`]).
    ///
    /// # Errors
    /// [`WireError`] if the document is too long, too deeply nested or malformed.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        const FORMAT: &str = "consumer_info";
        let document = go_json::open(FORMAT, Framing::Bare, bytes, limits)?;
        let (info, unknown): (Self, _) = go_json::parse_all(FORMAT, document, &[])?;
        Ok(Self { raw: unknown.map(|_| bytes.clone()), ..info })
    }
}

response_encoders!(ConsumerInfo, Framing::Bare);

/// The response to a consumer create, update or info request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ConsumerInfoResponse {
    /// The response type.
    #[serde(rename = "type")]
    pub response_type: ResponseType,
    /// The error, if the request failed.
    #[serde(skip_serializing_if = "is_zero")]
    pub error: Option<ApiError>,
    /// The consumer, unless the request failed.
    #[serde(flatten)]
    pub info: Option<Box<ConsumerInfo>>,
    /// The original bytes, if they contain unknown fields. When set, the encoders write these bytes
    /// instead of the other fields. Shares the input's memory.
    #[serde(skip)]
    pub raw: Option<Bytes>,
}

/// The response's fields other than the consumer's.
#[derive(Deserialize)]
struct Head {
    #[serde(rename = "type", deserialize_with = "required_type")]
    response_type: ResponseType,
    error: Option<ApiError>,
    name: Option<IgnoredAny>,
}

impl ConsumerInfoResponse {
    /// Creates a successful response.
    pub fn info(response_type: ResponseType, info: ConsumerInfo) -> Self {
        Self { response_type, error: None, info: Some(Box::new(info)), raw: None }
    }

    /// Creates an error response.
    pub fn error(response_type: ResponseType, error: ApiError) -> Self {
        Self { response_type, error: Some(error), info: None, raw: None }
    }

    /// Decodes a response.
    ///
    /// Makes one pass to check the limits and one to parse. Allocates up to 64 times the document's
    /// length, for lists of very small elements (see [`Limits::json`]).
    ///
    /// # Errors
    /// [`WireError`] if the document is too long, too deeply nested or malformed, or has neither a
    /// consumer nor an error.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        const FORMAT: &str = "consumer_info_response";
        let document = go_json::open(FORMAT, Framing::Bare, bytes, limits)?;
        let (head, mut unknown): (Head, _) = go_json::parse_all(FORMAT, document, &[])?;
        if head.error.is_none() && head.name.is_none() {
            return Err(go_json::no_result_or_error(FORMAT));
        }
        let mut info = None;
        if head.name.is_some() {
            // Each pass sees the other's fields as unknown, so replace the first result.
            let consumer;
            (consumer, unknown) = go_json::parse_all(FORMAT, document, &["type", "error"])?;
            if head.error.is_some() {
                unknown = unknown.or_else(|| unknown_in_error(document));
            }
            info = Some(Box::new(consumer));
        }
        let raw = unknown.map(|_| bytes.clone());
        Ok(Self { response_type: head.response_type, error: head.error, info, raw })
    }
}

response_encoders!(ConsumerInfoResponse, Framing::Bare);

/// The response to a request to pause or resume a consumer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ConsumerPauseResponse {
    /// The response type.
    #[serde(rename = "type")]
    pub response_type: ResponseType,
    /// The error, if the request failed.
    #[serde(skip_serializing_if = "is_zero")]
    pub error: Option<ApiError>,
    /// Whether the consumer is now paused.
    pub paused: bool,
    /// The time at which it resumes, or Go's zero time if no pause is set.
    pub pause_until: GoTime,
    /// The remaining pause in nanoseconds.
    #[serde(skip_serializing_if = "is_zero")]
    pub pause_remaining: i64,
}

impl ConsumerPauseResponse {
    /// Creates the response, as of `now`, for a consumer that is paused until `until`.
    pub fn until(until: GoTime, now: GoTime) -> Self {
        let left = until.unix_nanos().zip(now.unix_nanos()).map_or(0, |(a, b)| a.saturating_sub(b));
        Self {
            response_type: ResponseType::ConsumerPause,
            error: None,
            paused: left > 0,
            pause_until: until,
            pause_remaining: left.max(0),
        }
    }

    /// Creates an error response.
    pub fn error(error: ApiError) -> Self {
        Self { error: Some(error), ..Self::until(GoTime::ZERO, GoTime::ZERO) }
    }
}

json_encoders!(ConsumerPauseResponse, Framing::Bare);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_answered_as_go_does() {
        let (now, until) = (GoTime::from_unix_nanos(5), GoTime::from_unix_nanos(1_000_000_005));
        let told = ConsumerPauseResponse::until(until, now).to_bytes();
        let expected = br#"{"type":"io.nats.jetstream.api.v1.consumer_pause_response","paused":true,"pause_until":"1970-01-01T00:00:01.000000005Z","pause_remaining":1000000000}"#;
        assert_eq!(&told[..], expected);
        let refused = ConsumerPauseResponse::error(ApiError::CONSUMER_NOT_FOUND).to_bytes();
        let expected = br#"{"type":"io.nats.jetstream.api.v1.consumer_pause_response","error":{"code":404,"err_code":10014,"description":"consumer not found"},"paused":false,"pause_until":"0001-01-01T00:00:00Z"}"#;
        assert_eq!(&refused[..], expected);
    }
}
