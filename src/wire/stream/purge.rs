//! The log entry that purges a stream (op 5).
//!
//! Upstream: `streamPurge` in `server/jetstream_cluster.go` and `JSApiStreamPurgeRequest` in
//! `server/jetstream_api.go`.

use alloc::string::String;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::Sequence;
use crate::limits::Limits;
use crate::wire::codec::go_json::{self, Framing, is_zero, json_encoders};
use crate::wire::codec::newer_fields::{NewerFields, keeps_newer_fields};
use crate::wire::error::WireError;
use crate::wire::meta::client_info::ClientInfo;

/// The format's name in errors.
const FORMAT: &str = "stream_purge";
const FRAMING: Framing = Framing::Operation(5);

/// The purge to perform, and the request to respond to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct StreamPurge {
    /// The requesting client.
    #[serde(skip_serializing_if = "is_zero")]
    pub client: Option<ClientInfo>,
    /// The stream's name.
    pub stream: String,
    /// The stream's last sequence at the time of the request. Later messages are kept.
    #[serde(rename = "last_seq")]
    pub last: Sequence,
    /// The subject of the request.
    pub subject: String,
    /// The reply subject of the request.
    pub reply: String,
    /// Restricts the purge. `None` purges everything.
    #[serde(skip_serializing_if = "is_zero")]
    pub request: Option<PurgeRequest>,
    /// Unknown fields from newer servers, preserved for re-encoding.
    #[serde(flatten, skip_deserializing)]
    pub newer: NewerFields,
}

keeps_newer_fields!(StreamPurge);

/// Selects the messages to purge. A field with its zero value does not restrict the purge.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct PurgeRequest {
    /// Purge only messages before this sequence.
    #[serde(rename = "seq", skip_serializing_if = "is_zero")]
    pub before: Sequence,
    /// Purge only messages that match this subject filter.
    #[serde(skip_serializing_if = "is_zero")]
    pub filter: String,
    /// Keep this many of the newest messages.
    #[serde(skip_serializing_if = "is_zero")]
    pub keep: u64,
    /// Unknown fields from newer servers, preserved for re-encoding.
    #[serde(flatten, skip_deserializing)]
    pub newer: NewerFields,
}

keeps_newer_fields!(PurgeRequest);

impl StreamPurge {
    /// Decodes a purge, including its op byte.
    ///
    /// Makes one pass to check the limits and one to parse. Allocates up to 64 times the document's
    /// length, for lists of very small elements (see [`Limits::json`]).
    ///
    /// # Errors
    /// [`WireError`] if the document is too long, too deeply nested or malformed.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        go_json::decode(FORMAT, FRAMING, bytes, limits)
    }
}

json_encoders!(StreamPurge, FRAMING);
