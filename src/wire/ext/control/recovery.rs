//! The messages with which the replicas of a group without a leader compare their state, and with
//! which a node collects and rescues the cluster's stuck groups.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::ids::{Index, PeerId, Term};

/// A message on the channel for recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryMessage(pub(crate) Step);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Step {
    /// Requests the state of the recipient's replica.
    Poll(Poll),
    /// The response to a poll.
    State { group: String, nonce: u64, replica: Replica },
    /// The sender is impaired, but would vote for the recipient.
    Campaign { group: String },
    /// The sender is in this term, of a newer incarnation than the recipient's last message.
    Superseded { group: String, term: Term },
    /// Requests the stuck groups of which the recipient is the best survivor.
    Survey { nonce: u64, only: Option<String> },
    /// The response to a survey, with a [`StuckList`] in JSON. `ticket` identifies it in a confirmation.
    Stuck { nonce: u64, ticket: u64, list: String },
    /// An operator has agreed to the rescue of the groups in that response.
    Confirm { ticket: u64 },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Poll {
    pub(crate) group: String,
    pub(crate) nonce: u64,
    /// Whether the meta group assigned the group.
    pub(crate) assigned: bool,
    /// The sender's term, if a rescue ended its membership and it asks to be added again.
    pub(crate) rejoins: Option<Term>,
}

/// What a server has of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Condition {
    /// The server has not responded.
    #[default]
    Unreachable,
    /// It has no replica.
    NoReplica,
    /// It does not know its assignments yet.
    AwaitsMetaGroup,
    /// It is reading its disk, or continuing the group by itself.
    Busy,
    /// The member has halted.
    Halted,
    /// Its disk is empty, and the group may be new.
    New,
    /// Its disk is empty, although the group is not new.
    Empty,
    /// It may have lost votes or acknowledged records.
    Impaired,
    /// It has every vote and every acknowledged record.
    Intact,
    /// Like `Impaired`, only because its disk went back in time.
    RolledBack,
    /// Like `Impaired`, and it may have committed records that the group has replaced with others.
    Forked,
    /// It has fewer messages than a copy that it has set aside, and describes the messages of that.
    SetAside,
}

/// The state of one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replica {
    pub(crate) condition: Condition,
    pub(crate) term: Term,
    /// The term and index of the last record that its log or its store has.
    pub(crate) last_term: Term,
    /// Whether the last record is unreadable, so that `last_term` is only the highest that it can have.
    pub(crate) is_term_assumed: bool,
    pub(crate) last_index: Index,
    /// The last record that it knows to be committed.
    pub(crate) commit: Index,
    /// The first record that it cannot read, unless its state machine has that one.
    pub(crate) gap: Option<Index>,
    /// The members according to its log.
    pub(crate) members: Vec<PeerId>,
    /// The members before an uncommitted change, and otherwise the same.
    pub(crate) previous_members: Vec<PeerId>,
    /// Whether it is a member, a learner or assigned, as opposed to a removed replica.
    pub(crate) takes_part: bool,
    /// Whether a consumer on this server remembers sequences of this empty stream.
    pub(crate) is_outlived: bool,
    pub(crate) has_leader: bool,
    /// Whether its log and its state machine are readable and complete.
    pub(crate) is_complete: bool,
    pub(crate) stream: Option<Messages>,
}

/// The messages in a stream's replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Messages {
    /// The number that it has read and verified.
    pub(crate) count: u64,
    pub(crate) last: u64,
    /// Whether the store is missing the end of a snapshot's messages.
    pub(crate) catches_up: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StuckList {
    pub(crate) groups: Vec<StuckGroup>,
    /// The number of further stuck groups, which the list has no room for.
    pub(crate) omitted: u64,
    /// The number of replicas without a leader whose groups are not known to be stuck.
    pub(crate) undecided: u64,
    /// The number of replicas of stuck groups that are not the best survivor.
    pub(crate) waiting: u64,
    /// The number of replicas that the request names, stuck or not.
    pub(crate) matched: u64,
    #[serde(default)]
    pub(crate) copies: Vec<ListedCopy>,
    #[serde(default)]
    pub(crate) halted: Vec<HaltedReplica>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HaltedReplica {
    pub(crate) server: String,
    pub(crate) name: String,
    pub(crate) reason: String,
}

/// A stream's replica that a server has set aside, or keeps without an assignment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ListedCopy {
    pub(crate) server: String,
    pub(crate) name: String,
    pub(crate) stream: String,
    pub(crate) unassigned: bool,
    pub(crate) messages: u64,
    pub(crate) last_seq: u64,
}

/// A group that needs a rescue. In a response to an operator, the field names are JSON keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StuckGroup {
    pub(crate) name: String,
    pub(crate) raft_group: String,
    pub(crate) kind: String,
    pub(crate) survivor: String,
    pub(crate) may_lose: String,
    pub(crate) replicas: Vec<StuckReplica>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StuckReplica {
    pub(crate) server: String,
    pub(crate) state: Condition,
    pub(crate) complete: bool,
    pub(crate) last_index: Index,
    pub(crate) messages: Option<u64>,
    pub(crate) last_seq: Option<u64>,
}
