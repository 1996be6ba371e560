//! A group's leader and the state of its other members, as part of API responses.
//!
//! Upstream: `ClusterInfo`, `PeerInfo` and `StreamAlternate` in `server/stream.go`.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::wire::codec::buffer::Buffer;
use serde::{Deserialize, Serialize};

use crate::ids::PeerId;
use crate::limits::Limits;
use crate::wire::codec::go_json::{self, Framing, is_zero, json_encoders};
use crate::wire::codec::go_time::GoTime;
use crate::wire::codec::newer_fields::{NewerFields, keeps_newer_fields};
use crate::wire::error::WireError;
use crate::wire::peer_text;

/// A group as seen by the responding server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct ClusterInfo {
    /// The cluster's name.
    #[serde(skip_serializing_if = "is_zero")]
    pub name: String,
    /// The group's name.
    #[serde(skip_serializing_if = "is_zero")]
    pub raft_group: String,
    /// The leader's server name.
    #[serde(skip_serializing_if = "is_zero")]
    pub leader: String,
    /// The time at which it became leader.
    #[serde(skip_serializing_if = "is_zero")]
    pub leader_since: Option<GoTime>,
    /// Whether its traffic goes through the system account.
    #[serde(skip_serializing_if = "is_zero")]
    pub system_account: bool,
    /// The account that its traffic goes through.
    #[serde(skip_serializing_if = "is_zero")]
    pub traffic_account: String,
    /// All members but the leader.
    #[serde(skip_serializing_if = "is_zero")]
    pub replicas: Vec<PeerInfo>,
    /// Unknown fields from newer servers, preserved for re-encoding.
    #[serde(flatten, skip_deserializing)]
    pub newer: NewerFields,
}

keeps_newer_fields!(ClusterInfo);

/// A member of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct PeerInfo {
    /// The server's name.
    pub name: String,
    /// Whether the peer was recently in contact and is up to date.
    pub current: bool,
    /// Whether there has been no recent contact.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub offline: bool,
    /// Nanoseconds since the last contact.
    pub active: i64,
    /// The peer's lag in log entries or, during a stream catchup, in messages.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub lag: u64,
    /// Its id.
    #[serde(default, with = "peer_text")]
    pub peer: Option<PeerId>,
    /// Unknown fields from newer servers, preserved for re-encoding.
    #[serde(flatten, skip_deserializing)]
    pub newer: NewerFields,
}

keeps_newer_fields!(PeerInfo);

/// A stream that a client may read instead, because it holds the same subjects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct StreamAlternate {
    /// Its name.
    pub name: String,
    /// Its domain.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub domain: String,
    /// Its cluster.
    pub cluster: String,
    /// Unknown fields from newer servers, preserved for re-encoding.
    #[serde(flatten, skip_deserializing)]
    pub newer: NewerFields,
}

keeps_newer_fields!(StreamAlternate);

impl ClusterInfo {
    /// Decodes cluster information.
    ///
    /// Makes one pass to check the limits and one to parse. Allocates up to 64 times the document's
    /// length, for lists of very small elements (see [`Limits::json`]).
    ///
    /// # Errors
    /// [`WireError`] if the document is too long, too deeply nested or malformed.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        go_json::decode("cluster_info", Framing::Bare, bytes, limits)
    }
}

json_encoders!(ClusterInfo, Framing::Bare);

impl StreamAlternate {
    /// Decodes a list of alternates.
    ///
    /// Makes one pass to check the limits and one to parse. Allocates up to 64 times the document's
    /// length, for lists of very small elements (see [`Limits::json`]).
    ///
    /// # Errors
    /// [`WireError`] if the document is too long, too deeply nested or malformed.
    pub fn decode_list(bytes: &Bytes, limits: &Limits) -> Result<Vec<Self>, WireError> {
        go_json::decode("stream_alternates", Framing::Bare, bytes, limits)
    }

    /// The number of bytes that [`encode_list`](Self::encode_list) appends. Serializes the document
    /// to measure it.
    pub fn encoded_list_len(alternates: &[Self]) -> usize {
        go_json::encoded_len(Framing::Bare, &alternates)
    }

    /// Appends a list as nats-server encodes it. Grows `buffer` at most once, and temporarily
    /// allocates a copy of the document.
    pub fn encode_list(alternates: &[Self], buffer: &mut impl Buffer) {
        go_json::encode(Framing::Bare, &alternates, buffer);
    }

    /// Like [`encode_list`](Self::encode_list), but into a new buffer.
    pub fn list_to_bytes(alternates: &[Self]) -> Bytes {
        go_json::to_bytes(Framing::Bare, &alternates)
    }
}
