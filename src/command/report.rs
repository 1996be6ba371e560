//! Reports: notable events for the driver's log.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{Misuse, SnapshotRefusal};
use crate::event::{Damaged, Impairment};
use crate::ids::{Index, LogSize, PeerId, RequestId, Sequence, Term};
use crate::wire::control::Unfit;

/// A notable event, for the driver's log and for tests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Report {
    /// The node's role in a group changed.
    Role {
        /// The new role.
        role: Role,
        /// The current term.
        term: Term,
        /// The leader, if known.
        leader: Option<PeerId>,
    },
    /// A message from a peer was dropped.
    Refused {
        /// The sender, if known.
        from: Option<PeerId>,
        /// The reason.
        why: String,
    },
    /// A catchup of the log or of the stream entered a new phase.
    Catchup(String),
    /// A snapshot was taken or installed.
    Snapshot {
        /// The last record that it covers.
        index: Index,
        /// Whether it came from the leader.
        installed: bool,
    },
    /// The outcome of a message for which the publisher requested tracing.
    Traced {
        /// The request that published it.
        request: RequestId,
        /// The message's sequence; `None` if it was not stored, as with a trace-only message.
        sequence: Option<Sequence>,
    },
    /// The member halted, for this reason. It no longer votes, acknowledges or leads.
    StoodAside(String),
    /// The disk has been read, and the member now takes part in the group.
    Opened {
        /// The last record that its snapshot covers; zero if it has none.
        covered: Index,
        /// The last record of its log.
        last: Index,
    },
    /// The log was compacted.
    Compacted {
        /// The last record removed.
        through: Index,
        /// The amount of log removed.
        freed: LogSize,
    },
    /// A snapshot was not taken.
    SnapshotRefused(SnapshotRefusal),
    /// The state machine began a checkpoint.
    CheckpointBegun {
        /// The last record that it will cover.
        index: Index,
    },
    /// The state machine paused.
    Paused,
    /// The state machine resumed.
    Resumed {
        /// The number of records waiting to be dispatched to it.
        waiting: u64,
    },
    /// A leader that cannot continue asked a follower to take over.
    HandedOver {
        /// The target of the leadership transfer.
        to: PeerId,
    },
    /// The membership changed, or a membership change was committed or reverted.
    Members {
        /// The members now in effect.
        members: Vec<PeerId>,
        /// Whether this membership is committed.
        committed: bool,
    },
    /// The member may have lost votes or acknowledged records. It does not vote, acknowledge or
    /// lead until it has recovered from the other members.
    Impaired(Impairment),
    /// The member has recovered, and takes part in the group again.
    Repaired {
        /// The last record of its log.
        last: Index,
    },
    /// Part of the disk was damaged, but no vote or acknowledgement depended on it.
    Damaged(Damaged),
    /// A scrub found that the replicas of a stream hold different messages. Reported by the leader.
    Differs {
        /// The first message that differs.
        first: Sequence,
        /// The last message that differs.
        last: Sequence,
        /// The replicas that differ from the majority, and fetch the messages again. Empty if there
        /// is no majority, in which case nothing is changed.
        wrong: Vec<PeerId>,
    },
    /// A member's settings for a [self-managed](crate::Setup::shared) stream differ
    /// in one field. Every member reports each difference once.
    SettingDiffers(SettingDifference),
    /// No difference that was reported remains among the reachable members.
    SettingsAgree,
    /// The driver passed an event that breaks the contract. A correct driver never gets this report.
    Misuse(Misuse),
    /// The leader has no connection to the NATS server for clients, and transferred its leadership
    /// to a member that has one.
    ClientsUnreachable {
        /// The target of the leadership transfer.
        to: PeerId,
    },
    /// A stream in this server's settings has the name or a subject of a stream that a client
    /// created, as described. Both would take the same messages, so the driver should stop the node.
    SettingsConflict(String),
    /// The group cannot elect a leader from the replicas that respond. The text names the remedies.
    Stuck(String),
    /// The group continues from this replica alone, in a new incarnation.
    Rescued {
        /// The first term of that incarnation.
        term: Term,
        /// The last record that it keeps of the previous one.
        last: Index,
    },
    /// After a rescue, this server keeps data that needs an operator's attention, as described.
    SetAside(String),
    /// This server is unfit for this reason, or fit again.
    Fitness(Option<Unfit>),
    /// The state machine of a plain group has left a committed record unapplied for `election_min`
    /// (`true`), or keeps up again (`false`).
    Behind(bool),
    /// The state machine's data may belong to another group, as described, and must not be read. The
    /// member has halted.
    ForeignState(String),
    /// This replica may have acknowledged writes that the serving replicas lack. It keeps its data, and
    /// serves nothing. [`Request::Rescue`](crate::event::Request::Rescue) keeps the serving history, and
    /// [`Request::RescueFrom`](crate::event::Request::RescueFrom) this one. [`Stuck`](Self::Stuck) follows.
    Conflict(Conflict),
    /// A consumer, mirror or source has gone back with the stream that it reads, as described.
    WentBack(String),
    /// The member that has [halted](Self::StoodAside) comes back only with a restart of its server.
    NeedsRestart,
}

/// The ends of two histories of one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Conflict {
    /// The history of the replica that waits.
    pub own: HistoryEnd,
    /// The history that serves.
    pub serving: HistoryEnd,
    /// The server that leads that one.
    pub leader: PeerId,
}

/// The end of one history of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HistoryEnd {
    /// The last record.
    pub index: Index,
    /// The last sequence, if the group is a stream.
    pub sequence: Option<Sequence>,
}

impl core::fmt::Display for HistoryEnd {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self.sequence {
            Some(sequence) => write!(f, "sequence {sequence}"),
            None => write!(f, "record {}", self.index),
        }
    }
}

/// A field in which one member's settings for a stream differ from the configuration in effect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SettingDifference {
    /// The field, by its JSON name.
    pub field: String,
    /// The member whose settings differ.
    pub member: PeerId,
    /// That member's value, as text.
    pub value: String,
    /// The member that has the other value, if no configuration is in effect yet.
    pub other_member: Option<PeerId>,
    /// The value in effect, or that of the other member.
    pub other_value: String,
}

impl SettingDifference {
    /// Describes the difference in one sentence. `name` returns a server's name.
    pub fn describe(&self, name: impl Fn(PeerId) -> String) -> String {
        let Self { field, value, other_value, .. } = self;
        let member = name(self.member);
        match self.other_member.map(name) {
            None => format!(
                "{member} has {field} = {value}, but {field} = {other_value} stays in effect until \
                 a majority of the members has the same settings"
            ),
            Some(other) => format!(
                "{member} has {field} = {value}, but {other} has {field} = {other_value}; the \
                 stream starts once a majority of the members has the same settings"
            ),
        }
    }
}

/// A node's role in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Requests votes in an election.
    Candidate,
    /// Leads the group.
    Leader,
    /// Follows, and never becomes a candidate.
    Observer,
}
