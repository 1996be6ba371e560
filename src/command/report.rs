//! What a node tells of itself, for its driver's log.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::SnapshotRefusal;
use crate::event::{Damaged, Impairment};
use crate::ids::{Index, LogSize, PeerId, RequestId, Sequence, Term};

/// News for the log of a driver, and for tests that follow a group's story.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Report {
    /// The node's role in a group changed.
    Role {
        /// `leader`, `candidate`, `follower` or `observer`.
        role: Role,
        /// In which term.
        term: Term,
        /// Who leads, as far as is known.
        leader: Option<PeerId>,
    },
    /// A message was dropped, and why.
    Refused {
        /// Who sent it, if that is known.
        from: Option<PeerId>,
        /// What was wrong with it.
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
    /// What became of a message that its publisher wants traced.
    Traced {
        /// The request that published it.
        request: RequestId,
        /// Where it is stored; none if it is not, as one that is only to be traced.
        sequence: Option<Sequence>,
    },
    /// The group stands aside: it neither votes, acknowledges nor leads.
    StoodAside(String),
    /// The disk was read, and the member takes part from here on.
    Opened {
        /// The last record that its snapshot covers; zero if it has none.
        covered: Index,
        /// The last record of its log.
        last: Index,
    },
    /// The log was compacted.
    Compacted {
        /// The last record that went.
        through: Index,
        /// How much went.
        freed: LogSize,
    },
    /// A snapshot was not taken, and why.
    SnapshotRefused(SnapshotRefusal),
    /// A machine makes a snapshot.
    CheckpointBegun {
        /// The last record that it will cover.
        index: Index,
    },
    /// The machine takes nothing for now.
    Paused,
    /// The machine goes on.
    Resumed {
        /// How many records it lacks.
        waiting: u64,
    },
    /// A leader that cannot go on asked this follower to lead.
    HandedOver {
        /// Who should lead next.
        to: PeerId,
    },
    /// The members of a group changed, or a change of them was committed or taken back.
    Members {
        /// The members that count now.
        members: Vec<PeerId>,
        /// Whether that is committed.
        committed: bool,
    },
    /// The member lost something that it may have promised: it neither votes, acknowledges nor
    /// leads until it has it again from the others.
    Impaired(Impairment),
    /// The member has all that it may ever have promised, and takes part again.
    Repaired {
        /// The last record of its log.
        last: Index,
    },
    /// Something on the disk was damaged, and nothing that was promised rested on it.
    Damaged(Damaged),
    /// The replicas of a stream had not the same messages; said by its leader.
    Differs {
        /// The first message that differs.
        first: Sequence,
        /// The last one.
        last: Sequence,
        /// Who has others than the majority, and fetches them anew; nobody if there is no majority:
        /// then nothing is changed.
        wrong: Vec<PeerId>,
    },
    /// A member's settings for a [self-managed](crate::event::Event::SelfManaged) stream differ
    /// in one field. Every member reports each difference once.
    SettingDiffers(SettingDifference),
    /// No difference that was reported remains among the reachable members.
    SettingsAgree,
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
    /// Asks for votes.
    Candidate,
    /// Leads.
    Leader,
    /// Follows, and never becomes a candidate.
    Observer,
}
