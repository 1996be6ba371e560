//! The log entry that deletes one message from a stream (op 6).
//!
//! Upstream: `streamMsgDelete` in `server/jetstream_cluster.go`.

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
const FORMAT: &str = "msg_delete";
const FRAMING: Framing = Framing::Operation(6);

/// The message to delete, and the request to respond to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct MessageDelete {
    /// The requesting client.
    #[serde(skip_serializing_if = "is_zero")]
    pub client: Option<ClientInfo>,
    /// The stream's name.
    pub stream: String,
    /// The message's sequence.
    #[serde(rename = "seq")]
    pub sequence: Sequence,
    /// Whether the message's bytes may stay on disk instead of being overwritten.
    #[serde(skip_serializing_if = "is_zero")]
    pub no_erase: bool,
    /// The subject of the request.
    pub subject: String,
    /// The reply subject of the request.
    pub reply: String,
    /// Unknown fields from newer servers, preserved for re-encoding.
    #[serde(flatten, skip_deserializing)]
    pub newer: NewerFields,
}

keeps_newer_fields!(MessageDelete);

impl MessageDelete {
    /// Decodes a delete, including its op byte.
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

json_encoders!(MessageDelete, FRAMING);
