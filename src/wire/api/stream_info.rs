//! What clients are told about a stream.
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

/// A stream: how it is meant to be and how it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamInfo {
    /// How it is meant to be.
    pub config: StreamConfig,
    /// When it was created.
    pub created: GoTime,
    /// What it holds.
    #[serde(default)]
    pub state: StreamInfoState,
    /// Its domain.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub domain: String,
    /// The group of its copies.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub cluster: Option<ClusterInfo>,
    /// How far it is behind the stream that it mirrors.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub mirror: Option<StreamSourceInfo>,
    /// How far it is behind the streams that it gathers from.
    #[serde(default, skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub sources: Vec<StreamSourceInfo>,
    /// Streams that may be read instead.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub alternates: Vec<StreamAlternate>,
    /// When this was gathered.
    #[serde(rename = "ts", default)]
    pub gathered: GoTime,
    /// Why it is offline; only between servers.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub offline_reason: String,
    /// It as it came, if it says more than this: so it is written again. Shares the memory of the message.
    #[serde(skip)]
    pub whole: Option<Bytes>,
}

/// What a stream holds, as clients are told. Also a part of the assignment of a restored stream.
///
/// Counts are signed where upstream's are: it puts into that assignment what a client said, unchecked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct StreamInfoState {
    /// How many messages.
    pub messages: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The first sequence.
    pub first_seq: u64,
    /// When the first message was stored.
    pub first_ts: GoTime,
    /// The last sequence.
    pub last_seq: u64,
    /// When the last message was stored.
    pub last_ts: GoTime,
    /// How many subjects.
    #[serde(skip_serializing_if = "is_zero")]
    pub num_subjects: i64,
    /// How many messages of each subject, where asked for.
    #[serde(skip_serializing_if = "is_zero")]
    pub subjects: BTreeMap<String, u64>,
    /// How many deleted sequences lie between the first and the last.
    #[serde(skip_serializing_if = "is_zero")]
    pub num_deleted: i64,
    /// Which ones, where asked for.
    #[serde(skip_serializing_if = "is_zero")]
    pub deleted: Vec<u64>,
    /// What damage took away.
    #[serde(skip_serializing_if = "is_zero")]
    pub lost: Option<LostMessages>,
    /// How many consumers.
    pub consumer_count: i64,
    /// What only newer servers know of it.
    #[serde(flatten, skip_deserializing)]
    pub newer: NewerFields,
}

keeps_newer_fields!(StreamInfoState);

/// Messages that damage took away.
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
    /// Their bytes.
    pub bytes: u64,
    /// What only newer servers know of it.
    #[serde(flatten, skip_deserializing)]
    pub newer: NewerFields,
}

keeps_newer_fields!(LostMessages);

/// How far a stream is behind one that it mirrors or gathers from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamSourceInfo {
    /// The other stream.
    pub name: String,
    /// How it is reached.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub external: Option<ExternalStream>,
    /// How many messages are lacking.
    pub lag: u64,
    /// Nanoseconds since it was heard; -1 for never.
    pub active: i64,
    /// What stands in the way.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub error: Option<ApiError>,
    /// The subjects wanted of it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub filter_subject: String,
    /// What is done to subjects.
    #[serde(default, skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub subject_transforms: Vec<SubjectTransform>,
}

impl StreamInfo {
    /// Reads it, as servers tell each other.
    ///
    /// Costs one pass to check the document and one to read it, and memory for what it says: up to 64 times its
    /// length, for lists of very small elements (see [`Limits::json`]).
    ///
    /// # Errors
    /// A document that is too long, too deep or not this format.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        const FORMAT: &str = "stream_info";
        let document = go_json::open(FORMAT, Framing::Bare, bytes, limits)?;
        let (info, unknown): (Self, _) = go_json::parse_all(FORMAT, document, &[])?;
        Ok(Self { whole: unknown.map(|_| bytes.clone()), ..info })
    }
}

response_encoders!(StreamInfo, Framing::Bare);

/// An answer to a client about a stream: created, updated or asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct StreamInfoResponse {
    /// What is answered.
    #[serde(rename = "type")]
    pub response_type: ResponseType,
    /// Why it was refused.
    #[serde(skip_serializing_if = "is_zero")]
    pub error: Option<ApiError>,
    /// Which part of the subjects this tells; only in answers to a question.
    #[serde(flatten)]
    pub page: Option<Page>,
    /// The stream, unless refused.
    #[serde(flatten)]
    pub info: Option<Box<StreamInfo>>,
    /// Whether it is new; only in answers to a creation.
    #[serde(skip_serializing_if = "is_zero")]
    pub did_create: bool,
    /// It as it came, if it says more than this: so it is written again. Shares the memory of the message.
    #[serde(skip)]
    pub whole: Option<Bytes>,
}

/// What stands beside a stream in an answer; read in a pass of its own, as a reader of both would
/// have to keep what it does not know yet.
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

/// Its fields, but for one of the stream's own.
const HEAD: [&str; 6] = ["type", "error", "total", "offset", "limit", "did_create"];

/// A part of a list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// How long the list is.
    pub total: i64,
    /// Where the part begins.
    pub offset: i64,
    /// How long the part may be.
    pub limit: i64,
}

impl StreamInfoResponse {
    /// The answer that tells of a stream.
    pub fn info(response_type: ResponseType, info: StreamInfo) -> Self {
        let page = page_of(response_type);
        let info = Some(Box::new(info));
        Self { response_type, error: None, page, info, did_create: false, whole: None }
    }

    /// The answer that it is refused.
    pub fn error(response_type: ResponseType, error: ApiError) -> Self {
        let page = page_of(response_type);
        let error = Some(error);
        Self { response_type, error, page, info: None, did_create: false, whole: None }
    }

    /// Reads an answer.
    ///
    /// Costs one pass to check the document and one to read it, and memory for what it says: up to 64 times its
    /// length, for lists of very small elements (see [`Limits::json`]).
    ///
    /// # Errors
    /// A document that is too long, too deep or not this format; neither a stream nor a refusal.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        const FORMAT: &str = "stream_info_response";
        let document = go_json::open(FORMAT, Framing::Bare, bytes, limits)?;
        let (head, mut unknown): (Head, _) = go_json::parse_all(FORMAT, document, &[])?;
        if head.error.is_none() && head.config.is_none() {
            return Err(go_json::no_result_or_error(FORMAT));
        }
        let mut info = None;
        if head.config.is_some() {
            // What is around the stream is unknown to the stream, and the other way round.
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
            whole: unknown.map(|_| bytes.clone()),
        })
    }
}

response_encoders!(StreamInfoResponse, Framing::Bare);

/// Only answers to a question have pages.
fn page_of(response_type: ResponseType) -> Option<Page> {
    (response_type == ResponseType::StreamInfo).then(Page::default)
}
