//! JetStream API errors, and the responses that carry only success or an error.
//!
//! Upstream: `ApiError` in `server/jetstream_errors.go`; `ApiResponse` and the types that embed it
//! in `server/jetstream_api.go`. The errors are listed in `error_table.rs`.

use alloc::borrow::Cow;
use alloc::string::{String, ToString};
use core::fmt;

use bytes::Bytes;
use serde::de::value::{self, StringDeserializer};
use serde::de::{Deserializer, IntoDeserializer};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use thiserror::Error;

use crate::limits::Limits;
use crate::wire::codec::go_json::{self, Framing, is_zero, response_encoders};
use crate::wire::error::WireError;

/// A JetStream API error.
///
/// ```
/// use jetwake::wire::ApiError;
/// let error = ApiError::STREAM_WRONG_LAST_SEQUENCE.with(&[("seq", &7)]);
/// assert_eq!(error.description, "wrong last sequence: 7");
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Error, Serialize, Deserialize)]
#[error("{description} ({err_code})")]
#[serde(default)]
pub struct ApiError {
    /// The HTTP-like status code.
    pub code: i64,
    /// The JetStream error code; 0 from servers before 2.7.
    #[serde(skip_serializing_if = "is_zero")]
    pub err_code: u16,
    /// The human-readable description.
    #[serde(skip_serializing_if = "is_zero")]
    pub description: Cow<'static, str>,
}

impl ApiError {
    /// The refusal of a publish for which a part of the memory budget has no room.
    pub(crate) fn out_of_memory(part: crate::ledger::Part) -> Self {
        let error = Self::INSUFFICIENT_RESOURCES;
        let (text, part) = (&error.description, part.name());
        let text =
            alloc::format!("{text}: the memory budget (max_memory) has no room for more {part}");
        Self { description: text.into(), ..error }
    }

    /// Creates an error with a fixed description.
    pub const fn new(code: i64, err_code: u16, description: &'static str) -> Self {
        Self { code, err_code, description: Cow::Borrowed(description) }
    }

    /// Replaces each `{name}` in the description with the value of that name. Substituted values
    /// are not scanned again.
    #[must_use]
    pub fn with(&self, values: &[(&str, &dyn fmt::Display)]) -> Self {
        let mut text = String::new();
        let mut rest: &str = &self.description;
        while let Some((before, after)) = rest.split_once('{') {
            text.push_str(before);
            let known = after.split_once('}').and_then(|(name, after)| {
                let (_, value) = values.iter().find(|(known, _)| *known == name)?;
                Some((value, after))
            });
            rest = match known {
                Some((value, after)) => {
                    text.push_str(&value.to_string());
                    after
                }
                None => {
                    text.push('{');
                    after
                }
            };
        }
        text.push_str(rest);
        Self { code: self.code, err_code: self.err_code, description: Cow::Owned(text) }
    }

    /// Whether both errors have the same error code, regardless of their descriptions.
    pub const fn is(&self, other: &Self) -> bool {
        self.err_code == other.err_code
    }
}

/// The `type` field of a JetStream API response, which identifies the request that it responds to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ResponseType {
    /// Create a stream.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_create_response")]
    StreamCreate,
    /// Update a stream.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_update_response")]
    StreamUpdate,
    /// Delete a stream.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_delete_response")]
    StreamDelete,
    /// Get a stream's information.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_info_response")]
    StreamInfo,
    /// Purge a stream.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_purge_response")]
    StreamPurge,
    /// Delete a message.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_msg_delete_response")]
    MessageDelete,
    /// Get a message.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_msg_get_response")]
    MessageGet,
    /// Remove a peer from a stream.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_remove_peer_response")]
    StreamRemovePeer,
    /// Make a stream's leader step down.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_leader_stepdown_response")]
    StreamLeaderStepDown,
    /// Create a consumer.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_create_response")]
    ConsumerCreate,
    /// Delete a consumer.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_delete_response")]
    ConsumerDelete,
    /// Get a consumer's information.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_info_response")]
    ConsumerInfo,
    /// List stream names.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_names_response")]
    StreamNames,
    /// List streams with their information.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_list_response")]
    StreamList,
    /// List a stream's consumer names.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_names_response")]
    ConsumerNames,
    /// List a stream's consumers with their information.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_list_response")]
    ConsumerList,
    /// Pause or resume a consumer.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_pause_response")]
    ConsumerPause,
    /// Get an account's usage.
    #[serde(rename = "io.nats.jetstream.api.v1.account_info_response")]
    AccountInfo,
    /// Delete all streams of an account.
    #[serde(rename = "io.nats.jetstream.api.v1.account_purge_response")]
    AccountPurge,
    /// Make a consumer's leader step down.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_leader_stepdown_response")]
    ConsumerLeaderStepDown,
    /// Reset a consumer.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_reset_response")]
    ConsumerReset,
    /// Unpin a consumer's pinned client.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_unpin_response")]
    ConsumerUnpin,
    /// Make the meta leader step down.
    #[serde(rename = "io.nats.jetstream.api.v1.meta_leader_stepdown_response")]
    MetaLeaderStepDown,
    /// Remove a server from the meta group.
    #[serde(rename = "io.nats.jetstream.api.v1.meta_server_remove_response")]
    MetaServerRemove,
    /// Restore a stream.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_restore_response")]
    StreamRestore,
    /// Take a snapshot of a stream.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_snapshot_response")]
    StreamSnapshot,
    /// Any request without a specific type, such as one from an account without JetStream.
    #[serde(rename = "io.nats.jetstream.api.v1.system_response")]
    System,
    /// Move a stream's replica off a server.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_evacuate_peer_response")]
    StreamEvacuatePeer,
    /// Cancel a stream's move.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_cancel_move_response")]
    StreamCancelMove,
    /// Remove a peer from a consumer.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_remove_peer_response")]
    ConsumerRemovePeer,
    /// Move a consumer's replica off a peer.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_evacuate_peer_response")]
    ConsumerEvacuatePeer,
    /// Move all replicas off a server.
    #[serde(rename = "io.nats.jetstream.api.v1.meta_server_evacuate_response")]
    MetaServerEvacuate,
    /// Lower the meta group's quorum.
    #[serde(rename = "io.nats.jetstream.api.v1.meta_rescue_response")]
    MetaRescue,
}

/// A response that carries only success or an error. A response with additional fields can still be
/// decoded and forwarded.
///
/// ```
/// use jetwake::wire::{ApiError, ApiResponse, ResponseType};
/// let refused = ApiResponse::error(ResponseType::MessageDelete, ApiError::STREAM_NOT_FOUND);
/// assert_eq!(
///     &refused.to_bytes()[..],
///     br#"{"type":"io.nats.jetstream.api.v1.stream_msg_delete_response","error":{"code":404,"err_code":10059,"description":"stream not found"}}"#
/// );
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiResponse {
    /// The response type, or `None` if it is unknown to this version.
    #[serde(rename = "type", deserialize_with = "known_type")]
    pub response_type: Option<ResponseType>,
    /// The error, if the request failed.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub error: Option<ApiError>,
    /// Whether the request succeeded.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub success: bool,
    /// The number of purged messages. Present in every purge response and in no other.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub purged: Option<u64>,
    /// The original bytes, if they contain unknown fields or an unknown type. When set, the
    /// encoders write these bytes instead of the other fields. Shares the input's memory.
    #[serde(skip)]
    pub raw: Option<Bytes>,
}

/// Deserializes a response type, mapping an unknown one to `None`.
fn known_type<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<ResponseType>, D::Error> {
    let name = String::deserialize(deserializer)?;
    let name: StringDeserializer<value::Error> = name.into_deserializer();
    Ok(ResponseType::deserialize(name).ok())
}

/// Deserializes a response type that must be known. Unlike the derived error, this one does not
/// list every type.
pub(super) fn required_type<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<ResponseType, D::Error> {
    let unknown = || serde::de::Error::custom("expected a JetStream API response type");
    known_type(deserializer)?.ok_or_else(unknown)
}

/// The first field in a response's `error` that [`ApiError`] does not know.
pub(super) fn unknown_in_error(document: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Response<'a> {
        #[serde(borrow)]
        error: &'a RawValue,
    }
    let Response { error } = go_json::from_slice(document).ok()?;
    go_json::parse_strictly::<ApiError>(error.get().as_bytes(), &[]).ok()?.1
}

impl ApiResponse {
    /// Creates a successful response.
    pub fn success(response_type: ResponseType) -> Self {
        Self::plain(response_type, None, true)
    }

    /// Creates an error response.
    pub fn error(response_type: ResponseType, error: ApiError) -> Self {
        Self::plain(response_type, Some(error), false)
    }

    /// Creates the response to a purge that removed `messages` messages.
    pub fn purged(messages: u64) -> Self {
        Self { purged: Some(messages), ..Self::success(ResponseType::StreamPurge) }
    }

    fn plain(response_type: ResponseType, error: Option<ApiError>, success: bool) -> Self {
        let purged = (response_type == ResponseType::StreamPurge).then_some(0);
        Self { response_type: Some(response_type), error, success, purged, raw: None }
    }

    /// Decodes a response.
    ///
    /// Makes one pass to check the limits and one to parse. Allocates up to 64 times the document's
    /// length, for lists of very small elements (see [`Limits::json`]).
    ///
    /// # Errors
    /// [`WireError`] if the document is too long, too deeply nested or malformed.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        const FORMAT: &str = "api_response";
        let document = go_json::open(FORMAT, Framing::Bare, bytes, limits)?;
        let (mut response, unknown): (Self, _) = go_json::parse_all(FORMAT, document, &[])?;
        if unknown.is_some() || response.response_type.is_none() {
            response.raw = Some(bytes.clone());
        }
        Ok(response)
    }
}

response_encoders!(ApiResponse, Framing::Bare);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_filled_in_one_pass() {
        let error = ApiError::STREAM_EXTERNAL_DEL_PREFIX_OVERLAPS
            .with(&[("prefix", &"{subject}"), ("subject", &"a.>")]);
        assert_eq!(
            error.description,
            "stream external delivery prefix {subject} overlaps with stream subject a.>"
        );
        let other = ApiError::new(400, 1, "{ {x} {y").with(&[("x", &1), ("y", &2)]);
        assert_eq!(other.description, "{ 1 {y");
        assert!(error.is(&ApiError::STREAM_EXTERNAL_DEL_PREFIX_OVERLAPS));
    }

    /// What upstream's `jetstream_api.go` has, and what a newer one may have.
    #[test]
    fn an_answer_that_says_more_comes_out_as_it_came() {
        for (name, more) in [
            ("account_info_response", r#","memory":1,"tiers":{"R3":{}}"#),
            ("account_purge_response", r#","initiated":true"#),
            ("consumer_leader_stepdown_response", r#","success":true"#),
            ("consumer_pause_response", r#","paused":true,"pause_until":"2023-11-14T22:13:20Z""#),
            ("consumer_reset_response", r#","reset_seq":3"#),
            ("consumer_unpin_response", ""),
            ("meta_leader_stepdown_response", r#","success":true"#),
            ("meta_server_remove_response", r#","success":true"#),
            ("stream_names_response", r#","total":1,"offset":0,"limit":1024,"streams":["<S>"]"#),
            ("stream_restore_response", r#","deliver_subject":"a""#),
            ("stream_snapshot_response", r#","config":null"#),
            ("system_response", r#","error":{"code":503,"err_code":10039,"description":"x"}"#),
            ("system_response", r#","error":{"code":503,"new":true}"#),
            ("weather_response", r#", "success": true"#),
        ] {
            let response = alloc::format!(r#"{{"type":"io.nats.jetstream.api.v1.{name}"{more}}}"#);
            let bytes = Bytes::from(response);
            let read = ApiResponse::decode(&bytes, &Limits::default());
            assert_eq!(read.map(|read| read.to_bytes()), Ok(bytes));
        }
    }

    #[test]
    fn answers_are_those_of_upstream() {
        for (response, expected) in [
            (
                ApiResponse::success(ResponseType::MessageDelete),
                r#"{"type":"io.nats.jetstream.api.v1.stream_msg_delete_response","success":true}"#,
            ),
            (
                ApiResponse::purged(7),
                r#"{"type":"io.nats.jetstream.api.v1.stream_purge_response","success":true,"purged":7}"#,
            ),
            (
                ApiResponse::error(
                    ResponseType::StreamPurge,
                    ApiError::STREAM_PURGE_FAILED.with(&[("err", &"<x>")]),
                ),
                r#"{"type":"io.nats.jetstream.api.v1.stream_purge_response","error":{"code":500,"err_code":10110,"description":"\u003cx\u003e"},"purged":0}"#,
            ),
        ] {
            let bytes = response.to_bytes();
            assert_eq!(&bytes[..], expected.as_bytes());
            assert_eq!(ApiResponse::decode(&bytes, &Limits::default()), Ok(response));
        }
    }
}
