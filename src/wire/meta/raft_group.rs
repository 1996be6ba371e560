//! The Raft group of a stream or consumer, as part of its assignment.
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

/// The servers that host a stream or consumer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct RaftGroup {
    /// The group's name.
    pub name: String,
    /// Its members.
    #[serde(with = "peer_text::list")]
    pub peers: Vec<PeerId>,
    /// The storage type of its log.
    #[serde(rename = "store")]
    pub storage: StorageType,
    /// The cluster that its members belong to.
    #[serde(skip_serializing_if = "is_zero")]
    pub cluster: String,
    /// The preferred first leader.
    #[serde(with = "peer_text", skip_serializing_if = "is_zero")]
    pub preferred: Option<PeerId>,
    /// Whether the group is scaling up, so that new members wait for the existing ones.
    #[serde(skip_serializing_if = "is_zero")]
    pub scale_up: bool,
    /// The number of membership changes requested so far. It distinguishes the completion of the
    /// current change from that of an earlier one. A jetwake extension, omitted while zero.
    #[serde(skip_serializing_if = "is_zero")]
    pub resizes: u64,
    /// The initial members. A jetwake extension, present only from the first requested membership
    /// change until the group reports that it has reached its target membership.
    #[serde(with = "peer_text::list", skip_serializing_if = "is_zero")]
    pub founders: Vec<PeerId>,
    /// A number that rises with each update of the stream's configuration, which keeps a server from restoring an
    /// outdated one. A jetwake extension, omitted while zero.
    #[serde(skip_serializing_if = "is_zero")]
    pub updates: u64,
    /// The members removed from the group. A jetwake extension, omitted while there are none.
    #[serde(skip_serializing_if = "is_zero")]
    pub let_go: LetGo,
    /// Unknown fields from newer servers, preserved for re-encoding. Since nats-server 2.15 they
    /// include the target placement (`desired`) and the servers that the group must not return to
    /// (`excluded`).
    #[serde(flatten, skip_deserializing)]
    pub newer: NewerFields,
}

keeps_newer_fields!(RaftGroup);

/// Servers that were removed from a group and may still have a replica, with the end of the group's
/// log at the time its leader last reported a removal. A replica whose log ends at or before that
/// position is not needed; one that extends further may be.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LetGo {
    /// The removed servers.
    #[serde(with = "peer_text::list")]
    pub peers: Vec<PeerId>,
    /// The term of the last record in the group's log.
    pub term: Term,
    /// The index of that record.
    pub index: Index,
}

impl RaftGroup {
    /// Whether `server` is a member, or was removed and may still have a replica.
    pub fn may_be_on(&self, server: PeerId) -> bool {
        self.peers.contains(&server) || self.let_go.peers.contains(&server)
    }

    /// The members to bootstrap the group with if it has no state yet. Empty if they are unknown.
    pub fn founded_by(&self) -> &[PeerId] {
        if self.resizes == 0 { &self.peers } else { &self.founders }
    }

    /// Records that this group requests a membership change from `before`.
    pub fn count_resize(&mut self, before: &Self) {
        self.founders = before.founded_by().to_vec();
        self.resizes = before.resizes.saturating_add(1);
    }

    /// The target members for `replicas` replicas: the last ones in `peers`. The peers before them
    /// are dropped once the group's membership equals the target.
    ///
    /// nats-server marks the servers of a moving stream in the same way (`calcMigration`).
    pub fn staying(&self, replicas: i64) -> &[PeerId] {
        let count = usize::try_from(replicas).unwrap_or(0).max(1);
        &self.peers[self.peers.len().saturating_sub(count)..]
    }
}

/// Represents the default (nameless) group as `null`, like a nil pointer in Go.
pub(super) mod group_or_null {
    use serde::{Serialize, Serializer};

    use super::RaftGroup;
    use crate::wire::codec::go_json::is_zero;
    pub(crate) use crate::wire::codec::go_json::null_as_default as deserialize;

    pub(crate) fn serialize<S: Serializer>(
        group: &RaftGroup,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        if is_zero(group) { serializer.serialize_none() } else { group.serialize(serializer) }
    }
}
