//! Stream information in API responses.
//!
//! Upstream: `StreamInfo` and `StreamSourceInfo` in `server/stream.go`, `StreamState` in
//! `server/store.go`, `JSApiStreamInfoResponse`, `JSApiStreamCreateResponse` and
//! `JSApiStreamUpdateResponse` in `server/jetstream_api.go`.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::cluster_info::{ClusterInfo, StreamAlternate};
use super::error::{ApiError, ResponseType, required_type, unknown_in_error};
use super::stream_config::{ExternalStream, StreamConfig, SubjectTransform};
use crate::limits::Limits;
use crate::wire::codec::go_json::{
    self, Framing, empty_as_null, is_zero, null_as_default, response_encoders,
};
use crate::wire::codec::go_time::GoTime;
use crate::wire::codec::newer_fields::{NewerFields, keeps_newer_fields};
use crate::wire::error::WireError;

/// A stream's configuration and state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamInfo {
    /// The configuration.
    pub config: StreamConfig,
    /// The creation time.
    pub created: GoTime,
    /// The stream's state.
    #[serde(default)]
    pub state: StreamInfoState,
    /// Its domain.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub domain: String,
    /// The state of its Raft group.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub cluster: Option<ClusterInfo>,
    /// The state of replication from the mirrored stream.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub mirror: Option<StreamSourceInfo>,
    /// The state of replication from each source.
    #[serde(default, skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub sources: Vec<StreamSourceInfo>,
    /// Streams that a client may read instead.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub alternates: Vec<StreamAlternate>,
    /// The time at which this information was collected.
    #[serde(rename = "ts", default)]
    pub timestamp: GoTime,
    /// The reason it is offline. Sent only between servers.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub offline_reason: String,
    /// The original bytes, if they contain unknown fields. When set, the encoders write these bytes
    /// instead of the other fields. Shares the input's memory.
    #[serde(skip)]
    pub raw: Option<Bytes>,
}

/// A stream's state as reported to clients. Also part of a restored stream's assignment.
///
/// Counts are signed where nats-server's are, because it copies a client's values into that
/// assignment unchecked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct StreamInfoState {
    /// The number of messages.
    pub messages: u64,
    /// The total size of the messages in bytes.
    pub bytes: u64,
    /// The first sequence.
    pub first_seq: u64,
    /// The timestamp of the first message.
    pub first_ts: GoTime,
    /// The last sequence.
    pub last_seq: u64,
    /// The timestamp of the last message.
    pub last_ts: GoTime,
    /// The number of distinct subjects.
    #[serde(skip_serializing_if = "is_zero")]
    pub num_subjects: i64,
    /// The number of messages per subject, if requested.
    #[serde(skip_serializing_if = "is_zero")]
    pub subjects: BTreeMap<String, u64>,
    /// The number of deleted sequences between the first and the last.
    #[serde(skip_serializing_if = "is_zero")]
    pub num_deleted: i64,
    /// The deleted sequences, if requested.
    #[serde(skip_serializing_if = "is_zero")]
    pub deleted: Vec<u64>,
    /// Messages lost to corruption.
    #[serde(skip_serializing_if = "is_zero")]
    pub lost: Option<LostMessages>,
    /// The number of consumers.
    pub consumer_count: i64,
    /// Unknown fields from newer servers, preserved for re-encoding.
    #[serde(flatten, skip_deserializing)]
    pub newer: NewerFields,
}

keeps_newer_fields!(StreamInfoState);

/// Messages lost to corruption.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct LostMessages {
    /// Their sequences.
    #[serde(
        rename = "msgs",
        deserialize_with = "null_as_default",
        serialize_with = "empty_as_null"
    )]
    pub messages: Vec<u64>,
    /// The total size of the messages in bytes.
    pub bytes: u64,
    /// Unknown fields from newer servers, preserved for re-encoding.
    #[serde(flatten, skip_deserializing)]
    pub newer: NewerFields,
}

keeps_newer_fields!(LostMessages);

/// The state of replication from a mirrored or source stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamSourceInfo {
    /// The origin stream's name.
    pub name: String,
    /// The API prefixes, if the origin is in another account or domain.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub external: Option<ExternalStream>,
    /// The number of messages not yet copied.
    pub lag: u64,
    /// Nanoseconds since the last contact, or -1 if there has been none.
    pub active: i64,
    /// The error that blocks replication, if any.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub error: Option<ApiError>,
    /// The subject filter.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub filter_subject: String,
    /// The subject transforms to apply.
    #[serde(default, skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub subject_transforms: Vec<SubjectTransform>,
}

impl StreamInfo {
    /// Decodes the form that servers exchange.
    ///
    /// Makes one pass to check the limits and one to parse. Allocates up to 64 times the document's
    /// length, for lists of very small elements (see [`Limits::json`]).
    ///
    /// # Errors
    /// [`WireError`] if the document is too long, too deeply nested or malformed.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        const FORMAT: &str = "stream_info";
        let document = go_json::open(FORMAT, Framing::Bare, bytes, limits)?;
        let (info, unknown): (Self, _) = go_json::parse_all(FORMAT, document, &[])?;
        Ok(Self { raw: unknown.map(|_| bytes.clone()), ..info })
    }
}

response_encoders!(StreamInfo, Framing::Bare);

/// The response to a stream create, update or info request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct StreamInfoResponse {
    /// The response type.
    #[serde(rename = "type")]
    pub response_type: ResponseType,
    /// The error, if the request failed.
    #[serde(skip_serializing_if = "is_zero")]
    pub error: Option<ApiError>,
    /// The page of subjects that this response covers. Only in responses to info requests.
    #[serde(flatten)]
    pub page: Option<Page>,
    /// The stream, unless the request failed.
    #[serde(flatten)]
    pub info: Option<Box<StreamInfo>>,
    /// Whether the stream is new. Only in responses to create requests.
    #[serde(skip_serializing_if = "is_zero")]
    pub did_create: bool,
    /// The original bytes, if they contain unknown fields. When set, the encoders write these bytes
    /// instead of the other fields. Shares the input's memory.
    #[serde(skip)]
    pub raw: Option<Bytes>,
}

/// The response's fields other than the stream's. They are parsed in a separate pass, because a
/// flattened deserializer would have to buffer the document.
#[derive(Deserialize)]
struct Head {
    #[serde(rename = "type", deserialize_with = "required_type")]
    response_type: ResponseType,
    error: Option<ApiError>,
    total: Option<i64>,
    offset: Option<i64>,
    limit: Option<i64>,
    #[serde(default)]
    did_create: bool,
    config: Option<IgnoredAny>,
}

/// The JSON fields of `Head`, except `config`, which belongs to the stream.
const HEAD: [&str; 6] = ["type", "error", "total", "offset", "limit", "did_create"];

/// One page of a list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The length of the entire list.
    pub total: i64,
    /// The offset of the page in the list.
    pub offset: i64,
    /// The maximum length of the page.
    pub limit: i64,
}

impl StreamInfoResponse {
    /// Creates a successful response.
    pub fn info(response_type: ResponseType, info: StreamInfo) -> Self {
        let page = page_of(response_type);
        let info = Some(Box::new(info));
        Self { response_type, error: None, page, info, did_create: false, raw: None }
    }

    /// Creates an error response.
    pub fn error(response_type: ResponseType, error: ApiError) -> Self {
        let page = page_of(response_type);
        let error = Some(error);
        Self { response_type, error, page, info: None, did_create: false, raw: None }
    }

    /// Decodes a response.
    ///
    /// Makes one pass to check the limits and one to parse. Allocates up to 64 times the document's
    /// length, for lists of very small elements (see [`Limits::json`]).
    ///
    /// # Errors
    /// [`WireError`] if the document is too long, too deeply nested or malformed, or has neither a
    /// stream nor an error.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        const FORMAT: &str = "stream_info_response";
        let document = go_json::open(FORMAT, Framing::Bare, bytes, limits)?;
        let (head, mut unknown): (Head, _) = go_json::parse_all(FORMAT, document, &[])?;
        if head.error.is_none() && head.config.is_none() {
            return Err(go_json::no_result_or_error(FORMAT));
        }
        let mut info = None;
        if head.config.is_some() {
            // Each pass sees the other's fields as unknown, so replace the first result.
            let stream;
            (stream, unknown) = go_json::parse_all(FORMAT, document, &HEAD)?;
            if head.error.is_some() {
                unknown = unknown.or_else(|| unknown_in_error(document));
            }
            info = Some(Box::new(stream));
        }
        let page = match (head.total, head.offset, head.limit) {
            (Some(total), Some(offset), Some(limit)) => Some(Page { total, offset, limit }),
            _ => None,
        };
        Ok(Self {
            response_type: head.response_type,
            error: head.error,
            page,
            info,
            did_create: head.did_create,
            raw: unknown.map(|_| bytes.clone()),
        })
    }
}

response_encoders!(StreamInfoResponse, Framing::Bare);

/// Only responses to info requests are paged.
fn page_of(response_type: ResponseType) -> Option<Page> {
    (response_type == ResponseType::StreamInfo).then(Page::default)
}
