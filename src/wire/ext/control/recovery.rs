//! The messages with which the replicas of a group without a leader compare their state, and with
//! which a node collects and rescues the cluster's stuck groups.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::ids::{Index, PeerId, Term};
use crate::internal::binary::{DecodeError, EncodeError};
use crate::wire::Elections;

/// A message on the channel for recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryMessage(pub(crate) Step);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Step {
    /// Requests the state of the recipient's replica.
    Poll(Poll),
    /// The response to a poll.
    State { group: String, nonce: u64, replica: Box<Replica> },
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
    /// An operator has chosen the recipient's replicas as the survivors of the groups in that response.
    Keep { ticket: u64 },
    /// The sender's history rivals the one that the recipient serves in this term, so the recipient stops.
    Contest { group: String, term: Term },
    /// An operator has chosen the history on the server `to` for the groups in that response.
    Yield { ticket: u64, to: PeerId },
}

impl Step {
    /// The name of the group that it concerns, unless it concerns a whole server.
    pub(crate) fn group(&self) -> Option<&str> {
        match self {
            Self::Poll(Poll { group, .. })
            | Self::State { group, .. }
            | Self::Campaign { group }
            | Self::Superseded { group, .. }
            | Self::Contest { group, .. } => Some(group),
            Self::Survey { .. }
            | Self::Stuck { .. }
            | Self::Confirm { .. }
            | Self::Keep { .. }
            | Self::Yield { .. } => None,
        }
    }
}

impl RecoveryMessage {
    /// Encodes the message. The state of a replica is followed by its [`Provenance`] and any elections.
    pub(super) fn encode(&self, sender: PeerId) -> Result<Vec<u8>, EncodeError> {
        let bytes = postcard::to_vec(&(sender, self))?;
        match &self.0 {
            Step::State { replica, .. } if replica.condition.has_provenance() => {
                let bytes = postcard::serialize_with_flavor(&replica.provenance, bytes)?;
                match replica.elections.is_empty() {
                    true => Ok(bytes),
                    false => postcard::serialize_with_flavor(&replica.elections, bytes),
                }
            }
            _ => Ok(bytes),
        }
    }

    pub(super) fn decode(payload: &[u8]) -> Result<(PeerId, Self), DecodeError> {
        let ((sender, mut message), rest) = postcard::take_from_bytes::<(PeerId, Self)>(payload)?;
        if let Step::State { replica, .. } = &mut message.0
            && replica.condition.has_provenance()
        {
            let (provenance, rest) = postcard::take_from_bytes(rest)?;
            replica.provenance = provenance;
            if !rest.is_empty() {
                replica.elections = postcard::from_bytes(rest)?;
            }
        }
        Ok((sender, message))
    }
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

impl Condition {
    /// Whether a server in this condition has a replica whose history it can state.
    const fn has_provenance(self) -> bool {
        !matches!(self, Self::NoReplica | Self::AwaitsMetaGroup)
    }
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
    /// It follows the other fields, unless the server has no replica to describe.
    #[serde(skip)]
    pub(crate) provenance: Provenance,
    /// Those of its readable log. They follow the provenance.
    #[serde(skip)]
    pub(crate) elections: Elections,
}

/// The term and index of a record. Within one history, the greater is the newer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogPoint {
    pub(crate) term: Term,
    pub(crate) index: Index,
}

/// What a replica knows of its history, for a meeting with another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Provenance {
    /// No client has written to its log after this record.
    pub(crate) written: LogPoint,
    /// Whether it leads, or did so until it met another history a moment ago.
    pub(crate) leads: bool,
    /// Whether its own disk went back in time.
    pub(crate) is_restored: bool,
    /// Whether an operator has declared that.
    pub(crate) is_declared: bool,
    /// Whether it may be set aside without further consent.
    pub(crate) is_expendable: bool,
    /// Whether it takes writes, or did so until it met another history a moment ago.
    pub(crate) has_served: bool,
    /// The record through which it continues the history that it left, by a rescue or a restore.
    pub(crate) kept: Option<LogPoint>,
    /// The record through which its rescue has given up the recipient's log.
    pub(crate) overruled: Option<LogPoint>,
}

/// The messages in a stream's replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Messages {
    /// The number that it has read and verified, or one if the first is unreadable.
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

/// A group that needs a rescue, or has a conflict. In a response to an operator, the field names are JSON keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StuckGroup {
    pub(crate) name: String,
    pub(crate) raft_group: String,
    pub(crate) kind: String,
    pub(crate) survivor: String,
    pub(crate) may_lose: String,
    pub(crate) replicas: Vec<StuckReplica>,
    /// The replica that waits while `survivor` serves another history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) conflict: Option<ListedConflict>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ListedConflict {
    pub(crate) server: String,
    /// What the group loses if it continues from that server.
    pub(crate) keep_may_lose: String,
    /// Whether the group has left that server, and so cannot continue from it.
    pub(crate) unassigned: bool,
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

#[cfg(test)]
mod tests {
    use super::*;

    fn state(condition: Condition, provenance: Provenance) -> RecoveryMessage {
        let replica = Replica { condition, provenance, ..Replica::default() };
        RecoveryMessage(Step::State { group: "G".into(), nonce: 1, replica: replica.into() })
    }

    #[test]
    fn the_state_of_a_replica_needs_its_provenance() {
        let point = LogPoint { term: Term::new(3), index: Index::new(7) };
        let provenance =
            Provenance { written: point, leads: true, kept: Some(point), ..Provenance::default() };
        let (sender, message) = (PeerId::from_name("n1"), state(Condition::Intact, provenance));
        let fields = postcard::to_vec(&(sender, &message)).unwrap();
        let bytes = message.encode(sender).unwrap();
        assert_eq!(bytes, [&fields[..], &[3, 7, 1, 0, 0, 0, 0, 1, 3, 7, 0]].concat());
        assert_eq!(RecoveryMessage::decode(&bytes), Ok((sender, message)));
        assert!(RecoveryMessage::decode(&fields).is_err());
    }

    #[test]
    fn a_server_without_a_replica_states_no_provenance() {
        let sender = PeerId::from_name("n1");
        for condition in [Condition::NoReplica, Condition::AwaitsMetaGroup] {
            let message = state(condition, Provenance::default());
            let fields = postcard::to_vec(&(sender, &message)).unwrap();
            assert_eq!(message.encode(sender).unwrap(), fields);
            assert_eq!(RecoveryMessage::decode(&fields), Ok((sender, message)));
        }
    }
}
