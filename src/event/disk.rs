//! What a disk holds, what it gives back, and what of it is damaged.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{Index, PeerId, Sequence, Term};

/// What a group's disk holds when a node starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opened {
    /// The term and vote, of the newer of the two slots that passes its checksum; none on a
    /// disk that was never written.
    pub vote: Option<TermAndVote>,
    /// The newest snapshot file; the core verifies it.
    pub snapshot: Option<SnapshotFound>,
    /// The first and last record of the log, if it has any.
    pub log: Option<(Index, Index)>,
    /// How far the store has got, if it was ever written.
    pub store: Option<StoreMark>,
    /// What the last [`StoreChange::OnlyAdds`](crate::command::StoreChange::OnlyAdds) said; needed
    /// only where the mark says so.
    pub only_adds: Option<Bytes>,
    /// What the last [`StoreChange::Configure`](crate::command::StoreChange::Configure) said, if there
    /// was one.
    pub configured: Option<Bytes>,
    /// What the last [`StoreChange::Schedules`](crate::command::StoreChange::Schedules) said, if there was one.
    pub schedules: Option<Bytes>,
    /// What the disk says of itself: the last
    /// [`LogChange::Standing`](crate::command::LogChange::Standing), or
    /// [`RecoveryStatus::Unknown`] if it was never written for this group.
    pub standing: RecoveryStatus,
    /// What could not be read or does not hold together. A member that lost what it may have
    /// promised promises nothing until it is repaired.
    pub damage: Vec<Damaged>,
}

impl Opened {
    /// Whether nothing of the group is there, nor looks as if it had been.
    pub fn is_blank(&self) -> bool {
        let written = self.snapshot.is_some() || self.log.is_some() || self.store.is_some();
        !written && self.vote.is_none() && self.damage.is_empty()
    }
}

/// A snapshot file that a start finds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotFound {
    /// Its bytes.
    Whole(Bytes),
    /// One that is too large to be handed in whole: the core reads it with
    /// [`Command::LoadSnapshot`](crate::command::Command::LoadSnapshot).
    InParts {
        /// How many bytes it has.
        length: u64,
    },
}

/// What a member's disk says of the promises that were made on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RecoveryStatus {
    /// All that the member ever acknowledged or voted is on it.
    #[default]
    Whole,
    /// Nothing was ever written: the member is new, or its disk is.
    Unknown,
    /// Something that it may have promised is lost.
    Impaired(Impairment),
}

/// What a member lost, as it stands on its disk until it has it again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Impairment {
    /// What may be gone.
    pub lost: Loss,
    /// What was found damaged, the first [`Impairment::DAMAGES`] of it.
    pub found: Vec<Damage>,
}

impl Impairment {
    /// Damages that are remembered; more of them help nobody.
    pub const DAMAGES: usize = 16;
    /// What an empty disk is called among the damages.
    pub(crate) const EMPTY_DISK: &str = "disk";

    /// Whether nothing was found but an empty disk. A server that is new has one, too.
    pub fn is_of_empty_disk(&self) -> bool {
        !self.found.is_empty() && self.found.iter().all(|damage| damage.file == Self::EMPTY_DISK)
    }
}

/// What an impaired member may have promised and no longer knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Loss {
    /// Records that it acknowledged. It promised nothing in a term behind `promised`.
    Records {
        /// The newest term in which it may have acknowledged or voted.
        promised: Term,
    },
    /// Whom it voted for, and in which terms.
    Votes,
    /// Both.
    Everything,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Records { promised } => {
                write!(f, "records that it may have acknowledged up to term {promised}")
            }
            Self::Votes => write!(f, "its votes"),
            Self::Everything => write!(f, "its votes and records that it may have acknowledged"),
        }
    }
}

impl fmt::Display for Impairment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "lost {}", self.lost)?;
        let mut before = ": ";
        for damage in &self.found {
            write!(f, "{before}{damage}")?;
            before = "; ";
        }
        Ok(())
    }
}

/// A damaged part of a group's disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Damaged {
    /// The term and vote: neither slot can be read.
    Vote(Damage),
    /// The snapshot; [`Opened::snapshot`] is none then.
    Snapshot(Damage),
    /// The log. Loads give its records up to the first bad one, and fail with
    /// [`Failure::Damaged`] at that one.
    Log(Damage),
    /// The store. Reads say which messages are lost ([`Event::MessagesLost`](super::Event::MessagesLost)); if
    /// [`Opened::store`] is none, nothing of it is relied on.
    Store(Damage),
}

impl Damaged {
    /// What was found.
    pub const fn damage(&self) -> &Damage {
        match self {
            Self::Vote(damage)
            | Self::Snapshot(damage)
            | Self::Log(damage)
            | Self::Store(damage) => damage,
        }
    }
}

/// A term and the vote given in it, as they stand on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermAndVote {
    /// The newest term that the node has seen.
    pub term: Term,
    /// Whom it voted for in that term.
    pub vote: Option<PeerId>,
}

/// How far a stream's store has got; written in one piece with what it describes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreMark {
    /// The last log record that is applied.
    pub applied: Index,
    /// The term of that record.
    pub term: Term,
    /// How many normal entries of the record behind it are applied as well: a record with
    /// messages and purges is stored in steps, and none is repeated after a crash.
    pub entries: u32,
    /// Whether the store's messages are not what its stream had at that record, since it is being caught
    /// up, or was by a replica that was ahead: up to what
    /// [`StoreChange::OnlyAdds`](crate::command::StoreChange::OnlyAdds) said.
    pub only_added: bool,
    /// The first sequence of the stream.
    pub first: Sequence,
    /// The last sequence that the stream ever had.
    pub last: Sequence,
    /// Proposed messages that failed when they were applied (upstream's `clfs`).
    pub failed: u64,
    /// When the last message came, which may be gone, in nanoseconds since the epoch; zero if that is not known.
    pub last_time: i64,
}

impl StoreMark {
    /// The last record of which anything is applied.
    pub(crate) fn begun(&self) -> Index {
        self.applied.plus(u64::from(self.entries > 0))
    }
}

/// A part of a disk that cannot be trusted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    /// The file.
    pub file: String,
    /// Where in the file, in bytes, if that is known.
    pub offset: Option<u64>,
    /// What was found there.
    pub what: String,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.offset {
            Some(offset) => write!(f, "{} at byte {offset}: {}", self.file, self.what),
            None => write!(f, "{}: {}", self.file, self.what),
        }
    }
}

/// A run of messages that a store had, and cannot give any more.
///
/// They stay lost until [`StoreChange::Mend`](crate::command::StoreChange::Mend) puts others in
/// their place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostMessages {
    /// The first sequence of the run; not above the first message that was asked for.
    pub first: Sequence,
    /// The last sequence of the run.
    pub last: Sequence,
    /// How many messages the store has between the two, if it knows.
    pub count: Option<u64>,
    /// What was found.
    pub damage: Damage,
}

/// Why a disk did not do what it was asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Failure {
    /// No space is left.
    #[error("no space is left: {0}")]
    Full(Damage),
    /// What is there is not what was written.
    #[error("damaged: {0}")]
    Damaged(Damage),
    /// The operating system refused.
    #[error("{0}")]
    Io(Damage),
}

/// A message as the store gives it back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredMessage {
    /// Its place in the stream.
    pub sequence: Sequence,
    /// Its record, op byte first, as it was handed to the store.
    pub record: Bytes,
}
