//! Requests that any replica takes, and the messages that carry them to the leader.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{Index, PeerId, Term};

/// A request that a replica passes to its group's leader, for [`Request::Routed`](super::Request).
///
/// The replica waits for a leader, and repeats the request for as long as it knows that it had no
/// effect. After [`Timers::lost_quorum`](crate::limits::Timers::lost_quorum) it gives up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Routed {
    /// Like [`Request::Propose`](super::Request::Propose). The outcome precedes this replica's
    /// [`Command::Apply`](crate::command::Command::Apply) of the entry.
    Propose {
        /// The entry.
        entry: Bytes,
    },
    /// Like [`Query::Barrier`](super::Query::Barrier), for a read of this replica.
    Barrier,
    /// Like [`Request::AddPeer`](super::Request::AddPeer), and succeeds if the peer is a member.
    AddMember(PeerId),
    /// Like [`Request::RemovePeer`](super::Request::RemovePeer), and succeeds if the peer is not a
    /// member.
    RemoveMember(PeerId),
    /// Changes a plain group that the meta group places. Send it to the meta group.
    Manage {
        /// The kind of state machine. Only servers with its [`kind_tag`](crate::machine::kind_tag)
        /// get a replica.
        kind: String,
        /// The group's name among those of its kind.
        name: String,
        /// The change.
        change: GroupChange,
    },
}

/// A change to a plain group that the meta group places.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum GroupChange {
    /// Creates the group. Succeeds if it exists with the same placement.
    Create(GroupPlacement),
    /// Resizes the group, or moves it to servers with other tags, but not both at once. New tags
    /// redirect a move that is in progress.
    Update(GroupPlacement),
    /// Moves the replica on the named server to another server.
    MoveOff(String),
    /// Deletes the group and its data.
    Delete,
    /// Returns a group that is moving or shrinking to its previous servers and placement.
    CancelMove,
}

/// The servers that a group needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupPlacement {
    /// The number of replicas, from 1 to 5.
    pub replicas: u8,
    /// The tags that each of its servers must have, or after a `!` must not have.
    pub tags: Vec<String>,
}

impl GroupPlacement {
    /// This many replicas, on any servers.
    pub const fn replicas(replicas: u8) -> Self {
        Self { replicas, tags: Vec::new() }
    }

    /// Adds a tag.
    #[must_use]
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.tags.push(tag.into());
        self
    }
}

/// A message from a replica to its leader, or the response.
///
/// It shares the subject of forwarded removals. Those have eight bytes, so a leader that does not
/// know this format drops it. Responses go to the reply subject, which is new at each start.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Call {
    /// Asks for the commit index, confirmed by a quorum.
    Read { from: PeerId, serial: u64 },
    /// The response to `Read`: the last committed record.
    Committed { serial: u64, index: Index, term: Term },
    /// Asks for the log, without a vote.
    Learn { from: PeerId },
    /// A request that only the leader of `term` may take, and only once.
    Request { from: PeerId, term: Term, serial: u64, request: Routed },
    /// The response to `Request`. An accepted proposal has none: its replica finds it in the log.
    Response { serial: u64, json: Bytes },
    /// The last record that a follower's state machine has applied; `None` if that is behind.
    Progress { from: PeerId, term: Term, applied: Option<Index> },
}

impl Call {
    /// The format's name and version.
    const PREFIX: &[u8] = b"jetwake call 1";

    pub(crate) fn is_one(payload: &[u8]) -> bool {
        payload.starts_with(Self::PREFIX)
    }

    pub(crate) fn decode(payload: &[u8]) -> Option<Self> {
        postcard::from_bytes(payload.strip_prefix(Self::PREFIX)?).ok()
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        let encoded = postcard::serialize_with_flavor(self, Vec::from(Self::PREFIX));
        encoded.expect("every length is known, and the vector grows").into()
    }
}
