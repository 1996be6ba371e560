//! The group of servers that hold a stream or consumer: a part of their assignments.
//!
//! Upstream: `raftGroup` in `server/jetstream_cluster.go`.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::ids::{Index, PeerId, Term};
use crate::wire::api::stream_config::StorageType;
use crate::wire::codec::go_json::is_zero;
use crate::wire::codec::newer_fields::{NewerFields, keeps_newer_fields};
use crate::wire::peer_text;

/// The servers that hold a stream or consumer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct RaftGroup {
    /// The group's name.
    pub name: String,
    /// Its members.
    #[serde(with = "peer_text::list")]
    pub peers: Vec<PeerId>,
    /// Where its log is kept.
    #[serde(rename = "store")]
    pub storage: StorageType,
    /// The cluster that its members belong to.
    #[serde(skip_serializing_if = "is_zero")]
    pub cluster: String,
    /// The member that should lead first.
    #[serde(with = "peer_text", skip_serializing_if = "is_zero")]
    pub preferred: Option<PeerId>,
    /// Whether it grows, so that new members wait for the old ones.
    #[serde(skip_serializing_if = "is_zero")]
    pub scale_up: bool,
    /// How often other members were wanted. Ours, and left out while there was no such wish: it tells
    /// the end of a change from that of an earlier one.
    #[serde(skip_serializing_if = "is_zero")]
    pub resizes: u64,
    /// The members that it was made with. Ours, and left out before other members were wanted, and again when it
    /// has told that it has those.
    #[serde(with = "peer_text::list", skip_serializing_if = "is_zero")]
    pub founders: Vec<PeerId>,
    /// How often the configuration of the stream was changed. Ours, and left out while it was not: a server that
    /// knows an old one must not bring it back.
    #[serde(skip_serializing_if = "is_zero")]
    pub updates: u64,
    /// Who was let go. Ours, and left out while that is nobody.
    #[serde(skip_serializing_if = "is_zero")]
    pub let_go: LetGo,
    /// What only newer servers know of it, as it came: since 2.15 where it is to move to (`desired`), and whom it
    /// must not come to again (`excluded`).
    #[serde(flatten, skip_deserializing)]
    pub newer: NewerFields,
}

keeps_newer_fields!(RaftGroup);

/// Servers that a group let go, each of which may still have a copy of it, and how far the group's own log went
/// when its leader told of that last. A copy that ends there or before is not needed; one that goes further may
/// be.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LetGo {
    /// The servers.
    #[serde(with = "peer_text::list")]
    pub peers: Vec<PeerId>,
    /// The term of the log's last record.
    pub term: Term,
    /// That record.
    pub index: Index,
}

impl RaftGroup {
    /// Whether a server is to have a copy, or may still have one.
    pub fn may_be_on(&self, server: PeerId) -> bool {
        self.peers.contains(&server) || self.let_go.peers.contains(&server)
    }

    /// The members that it begins with, if nothing of it is there yet; none where that is not known.
    pub fn founded_by(&self) -> &[PeerId] {
        if self.resizes == 0 { &self.peers } else { &self.founders }
    }

    /// Other members are wanted than `before`.
    pub fn count_resize(&mut self, before: &Self) {
        self.founders = before.founded_by().to_vec();
        self.resizes = before.resizes.saturating_add(1);
    }

    /// The servers that are to have so many replicas in the end: the last. Those that stand before them are
    /// to go, once the group has the others as its members and no more.
    ///
    /// Upstream marks the servers of a stream that is moved in the same way (`calcMigration`).
    pub fn staying(&self, replicas: i64) -> &[PeerId] {
        let count = usize::try_from(replicas).unwrap_or(0).max(1);
        &self.peers[self.peers.len().saturating_sub(count)..]
    }
}

/// A group without a name is none, which Go writes as `null`.
pub(super) mod group_or_null {
    use serde::{Deserializer, Serialize, Serializer};

    use super::RaftGroup;
    use crate::wire::codec::go_json::{is_zero, null_as_default};

    pub(crate) fn serialize<S: Serializer>(
        group: &RaftGroup,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        if is_zero(group) { serializer.serialize_none() } else { group.serialize(serializer) }
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<RaftGroup, D::Error> {
        null_as_default(deserializer)
    }
}
