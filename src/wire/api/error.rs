//! What JetStream's API answers when it refuses, and the answers that carry nothing but that.
//!
//! Upstream: `ApiError` in `server/jetstream_errors.go`, `ApiResponse` and those that embed it in
//! `server/jetstream_api.go`. The table of errors is in `api_error_table.rs`.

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

/// A refusal of JetStream's API.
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
    /// The kind of refusal, as HTTP numbers them.
    pub code: i64,
    /// The refusal itself; 0 from servers before 2.7.
    #[serde(skip_serializing_if = "is_zero")]
    pub err_code: u16,
    /// It in words.
    #[serde(skip_serializing_if = "is_zero")]
    pub description: Cow<'static, str>,
}

impl ApiError {
    /// An error with a fixed text.
    pub const fn new(code: i64, err_code: u16, description: &'static str) -> Self {
        Self { code, err_code, description: Cow::Borrowed(description) }
    }

    /// Replaces `{name}` in the text by the value of that name; values are not searched again.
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

    /// Whether both are the same refusal, whatever values their texts carry.
    pub const fn is(&self, other: &Self) -> bool {
        self.err_code == other.err_code
    }
}

/// The `type` of an answer of JetStream's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ResponseType {
    /// To the creation of a stream.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_create_response")]
    StreamCreate,
    /// To the update of a stream.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_update_response")]
    StreamUpdate,
    /// To the deletion of a stream.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_delete_response")]
    StreamDelete,
    /// To a question about a stream.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_info_response")]
    StreamInfo,
    /// To the purge of a stream.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_purge_response")]
    StreamPurge,
    /// To the deletion of a message.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_msg_delete_response")]
    MessageDelete,
    /// To the reading of a message.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_msg_get_response")]
    MessageGet,
    /// To the removal of a stream's peer.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_remove_peer_response")]
    StreamRemovePeer,
    /// To the wish that a stream's leader step down.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_leader_stepdown_response")]
    StreamLeaderStepDown,
    /// To the creation of a consumer.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_create_response")]
    ConsumerCreate,
    /// To the deletion of a consumer.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_delete_response")]
    ConsumerDelete,
    /// To a question about a consumer.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_info_response")]
    ConsumerInfo,
    /// To a question for the names of streams.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_names_response")]
    StreamNames,
    /// To a question about all streams.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_list_response")]
    StreamList,
    /// To a question for the names of consumers.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_names_response")]
    ConsumerNames,
    /// To a question about all consumers of a stream.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_list_response")]
    ConsumerList,
    /// To the wish that a consumer pause, or go on.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_pause_response")]
    ConsumerPause,
    /// To a question what an account uses.
    #[serde(rename = "io.nats.jetstream.api.v1.account_info_response")]
    AccountInfo,
    /// To the wish that all streams of an account go.
    #[serde(rename = "io.nats.jetstream.api.v1.account_purge_response")]
    AccountPurge,
    /// To the wish that a consumer's leader step down.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_leader_stepdown_response")]
    ConsumerLeaderStepDown,
    /// To the wish that a consumer start anew.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_reset_response")]
    ConsumerReset,
    /// To the wish that a consumer let go of the client that it is pinned to.
    #[serde(rename = "io.nats.jetstream.api.v1.consumer_unpin_response")]
    ConsumerUnpin,
    /// To the wish that the leader of the meta group step down.
    #[serde(rename = "io.nats.jetstream.api.v1.meta_leader_stepdown_response")]
    MetaLeaderStepDown,
    /// To the removal of a server from the meta group.
    #[serde(rename = "io.nats.jetstream.api.v1.meta_server_remove_response")]
    MetaServerRemove,
    /// To the wish to restore a stream.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_restore_response")]
    StreamRestore,
    /// To the wish for a snapshot of a stream.
    #[serde(rename = "io.nats.jetstream.api.v1.stream_snapshot_response")]
    StreamSnapshot,
    /// To what no other type is for, such as a request of an account without JetStream.
    #[serde(rename = "io.nats.jetstream.api.v1.system_response")]
    System,
}

/// An answer without a result of its own: done, or why not. One that says more can be read and passed on.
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
    /// What is answered; none if only a newer server knows.
    #[serde(rename = "type", deserialize_with = "known_type")]
    pub response_type: Option<ResponseType>,
    /// Why it was refused.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub error: Option<ApiError>,
    /// Whether it was done.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub success: bool,
    /// How many messages a purge took; every answer to a purge carries it, and no other.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub purged: Option<u64>,
    /// The answer as it came, if it says more than this: so it is written again. Shares the memory of the
    /// message.
    #[serde(skip)]
    pub whole: Option<Bytes>,
}

/// The type of an answer, if it is one of ours.
fn known_type<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<ResponseType>, D::Error> {
    let name = String::deserialize(deserializer)?;
    let name: StringDeserializer<value::Error> = name.into_deserializer();
    Ok(ResponseType::deserialize(name).ok())
}

/// The type of an answer, which has to be one of ours. The error does not name them all, as the derived one does.
pub(super) fn required_type<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<ResponseType, D::Error> {
    let unknown = || serde::de::Error::custom("expected the type of an answer of JetStream's API");
    known_type(deserializer)?.ok_or_else(unknown)
}

/// The first field of an answer's error that [`ApiError`] has no place for.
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
    /// The answer that it is done.
    pub fn success(response_type: ResponseType) -> Self {
        Self::plain(response_type, None, true)
    }

    /// The answer that it is refused.
    pub fn error(response_type: ResponseType, error: ApiError) -> Self {
        Self::plain(response_type, Some(error), false)
    }

    /// The answer to a purge that took so many messages.
    pub fn purged(messages: u64) -> Self {
        Self { purged: Some(messages), ..Self::success(ResponseType::StreamPurge) }
    }

    fn plain(response_type: ResponseType, error: Option<ApiError>, success: bool) -> Self {
        let purged = (response_type == ResponseType::StreamPurge).then_some(0);
        Self { response_type: Some(response_type), error, success, purged, whole: None }
    }

    /// Reads an answer.
    ///
    /// Costs one pass to check the document and one to read it, and memory for what it says: up to 64 times its
    /// length, for lists of very small elements (see [`Limits::json`]).
    ///
    /// # Errors
    /// A document that is too long, too deep or not this format.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        const FORMAT: &str = "api_response";
        let document = go_json::open(FORMAT, Framing::Bare, bytes, limits)?;
        let (mut response, unknown): (Self, _) = go_json::parse_all(FORMAT, document, &[])?;
        if unknown.is_some() || response.response_type.is_none() {
            response.whole = Some(bytes.clone());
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
