//! The contents of a group's disk, and descriptions of disk failures and corruption.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{GroupName, Index, PeerId, Sequence, Term};
use crate::internal::sorted::sort_by_key;

/// The contents of a group's disk when it is opened.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opened {
    /// The term and vote from the newer of the two slots that has a valid checksum; `None` if they
    /// were never written.
    pub vote: Option<TermAndVote>,
    /// The newest snapshot file; the core verifies it.
    pub snapshot: Option<SnapshotFound>,
    /// The first and last index of the log; `None` if it is empty.
    pub log: Option<(Index, Index)>,
    /// The store's progress; `None` if the store was never written.
    pub store: Option<StoreMark>,
    /// The bytes of the last [`StoreChange::OnlyAdds`](crate::command::StoreChange::OnlyAdds).
    /// Needed only if [`StoreMark::only_added`] is set.
    pub only_adds: Option<Bytes>,
    /// The bytes of the last [`StoreChange::Configure`](crate::command::StoreChange::Configure), if
    /// any.
    pub configured: Option<Bytes>,
    /// The bytes of the last [`StoreChange::Schedules`](crate::command::StoreChange::Schedules), if
    /// any.
    pub schedules: Option<Bytes>,
    /// The value of the last [`LogChange::Standing`](crate::command::LogChange::Standing), or
    /// [`RecoveryStatus::Unknown`] if none was ever written for this group.
    pub standing: RecoveryStatus,
    /// The parts that are unreadable or inconsistent. A member that may have lost votes or
    /// acknowledged records neither votes nor acknowledges until it has recovered.
    pub damage: Vec<Damaged>,
}

impl Opened {
    /// Whether the disk holds no data of the group, and no damage that suggests it once did.
    pub fn is_blank(&self) -> bool {
        let written = self.snapshot.is_some() || self.log.is_some() || self.store.is_some();
        !written && self.vote.is_none() && self.damage.is_empty()
    }
}

/// A stream's replica that is on the disk, but not in use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AsideCopy {
    /// The group that it belonged to.
    pub group: GroupName,
    /// Its own name on the disk. That is the group's, unless it was set aside.
    pub name: String,
    /// The name of its stream, or empty if the disk does not know it.
    pub stream: String,
    /// The number of its messages.
    pub messages: u64,
    /// Its last sequence.
    pub last: Sequence,
}

impl AsideCopy {
    /// Creates the value without the name of its stream.
    pub const fn new(group: GroupName, name: String, messages: u64, last: Sequence) -> Self {
        Self { group, name, stream: String::new(), messages, last }
    }

    pub(crate) fn is_unassigned(&self) -> bool {
        self.name == self.group.as_str()
    }
}

/// A snapshot file found when a disk is opened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotFound {
    /// The complete file.
    Whole(Bytes),
    /// A file that is too large to pass in one piece. The node reads it with
    /// [`Command::LoadSnapshot`](crate::command::Command::LoadSnapshot).
    InParts {
        /// The file's length in bytes.
        length: u64,
    },
}

/// A member's persisted recovery state: whether its disk still holds all its votes and acknowledged
/// records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RecoveryStatus {
    /// The disk holds every vote and every acknowledged record.
    Whole,
    /// Nothing was ever written: either the member or its disk is new.
    #[default]
    Unknown,
    /// Votes or acknowledged records may be lost.
    Impaired(Impairment),
    /// Like `Whole`, for a former member that waits to be added again after a rescue. A node writes it
    /// only on a disk that [sets groups aside](crate::DiskFeatures::sets_aside).
    Rejoining,
}

/// A description of a member's data loss. It stays on disk until the member has recovered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Impairment {
    /// The kind of data that may be lost.
    pub lost: Loss,
    /// The damage found, up to [`Impairment::DAMAGES`] items.
    pub found: Vec<Damage>,
}

impl Impairment {
    /// Maximum length of [`found`](Self::found).
    pub const DAMAGES: usize = 16;
    /// The [`Damage::file`] that stands for an empty disk.
    pub(crate) const EMPTY_DISK: &str = "disk";
    /// The one for a disk that went back in time.
    pub(crate) const ROLLED_BACK: &str = "rollback";
    /// The one for a log that may have left its group's history.
    pub(crate) const FORKED: &str = "fork";
    /// The one for a disk whose restore an operator has declared.
    pub(crate) const DECLARED: &str = "restore";
    /// The one for a replica that may be set aside without further consent.
    pub(crate) const EXPENDABLE: &str = "expendable";
    /// Those that describe the replica's history, and not damage. No other finding displaces them.
    const OF_HISTORY: [&str; 4] =
        [Self::FORKED, Self::ROLLED_BACK, Self::DECLARED, Self::EXPENDABLE];

    pub(crate) fn has(&self, file: &str) -> bool {
        self.found.iter().any(|damage| damage.file == file)
    }

    /// Adds findings, up to the limit.
    pub(crate) fn add(&mut self, mut found: Vec<Damage>) {
        found.retain(|damage| !self.found.contains(damage));
        self.found.append(&mut found);
        sort_by_key(&mut self.found, |damage| {
            let rank = Self::OF_HISTORY.iter().position(|file| *file == damage.file);
            rank.unwrap_or(Self::OF_HISTORY.len())
        });
        self.found.truncate(Self::DAMAGES);
    }

    /// Whether the member's own disk went back in time.
    pub(crate) fn is_of_restore(&self) -> bool {
        self.has(Self::ROLLED_BACK) || self.has(Self::DECLARED)
    }

    /// Whether the member may have committed records that its group has replaced with others.
    pub fn is_of_fork(&self) -> bool {
        self.has(Self::FORKED)
    }

    /// Whether the only finding is a disk that went back in time.
    pub fn is_of_rollback(&self) -> bool {
        let is_of_history = |damage: &Damage| Self::OF_HISTORY.contains(&damage.file.as_str());
        self.is_of_restore() && !self.is_of_fork() && self.found.iter().all(is_of_history)
    }

    /// Whether the only finding is an empty disk, which a new server also has.
    pub fn is_of_empty_disk(&self) -> bool {
        !self.found.is_empty() && self.found.iter().all(|damage| damage.file == Self::EMPTY_DISK)
    }
}

/// The kind of data that an impaired member may have lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Loss {
    /// Acknowledged records. The member neither voted nor acknowledged in a term after `promised`.
    Records {
        /// The newest term in which it may have acknowledged or voted.
        promised: Term,
    },
    /// Its votes, and the terms in which it cast them.
    Votes,
    /// Both votes and acknowledged records.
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
    /// The snapshot. [`Opened::snapshot`] is then `None`.
    Snapshot(Damage),
    /// The log. Loads return the records before the first corrupt one, and fail with
    /// [`Failure::Damaged`] at that one.
    Log(Damage),
    /// The store. Reads report the lost messages with
    /// [`Event::MessagesLost`](super::Event::MessagesLost). If [`Opened::store`] is `None`, the
    /// node trusts nothing in the store.
    Store(Damage),
}

impl Damaged {
    /// The location and description of the damage.
    pub const fn damage(&self) -> &Damage {
        match self {
            Self::Vote(damage)
            | Self::Snapshot(damage)
            | Self::Log(damage)
            | Self::Store(damage) => damage,
        }
    }
}

/// Raft's persistent state: the current term and the vote cast in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermAndVote {
    /// The newest term that the node has seen.
    pub term: Term,
    /// The candidate that it voted for in that term.
    pub vote: Option<PeerId>,
}

/// The progress of a stream's store. The driver writes it atomically with the change that it
/// describes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreMark {
    /// The last fully applied log record.
    pub applied: Index,
    /// The term of that record.
    pub term: Term,
    /// The number of normal entries of the next record that are also applied. A record that mixes
    /// messages and purges is stored in steps, and no step may be repeated after a crash.
    pub entries: u32,
    /// Whether the store's messages differ from the stream's state at `applied`, because a catchup
    /// is in progress or was served by a replica that was ahead. The last
    /// [`StoreChange::OnlyAdds`](crate::command::StoreChange::OnlyAdds) records up to where.
    pub only_added: bool,
    /// The first sequence of the stream.
    pub first: Sequence,
    /// The last sequence ever assigned, even if that message was removed.
    pub last: Sequence,
    /// The number of proposed messages that failed when applied. Upstream: `clfs`.
    pub failed: u64,
    /// The timestamp of the last message, even if it was removed, in nanoseconds since the Unix
    /// epoch; zero if unknown.
    pub last_time: i64,
}

impl StoreMark {
    /// The mark after [`Command::CutStream`](crate::Command::CutStream).
    #[must_use]
    pub fn cut(self, after: Sequence) -> Self {
        let last = self.last.min(after);
        Self { first: self.first.min(last.next()), last, last_time: 0, ..self }
    }

    /// The last record that is at least partly applied.
    pub(crate) fn begun(&self) -> Index {
        self.applied.plus(u64::from(self.entries > 0))
    }

    /// Whether the applied records include those of a log that has reached this term. A store that has
    /// copied a snapshot may be of a later history than the log beside it.
    pub(crate) fn vouches_for(&self, term: Term) -> bool {
        term >= self.term
    }
}

/// The location and description of a disk fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    /// The file.
    pub file: String,
    /// The byte offset in the file, if known.
    pub offset: Option<u64>,
    /// A description of the fault.
    pub what: String,
}

impl Damage {
    /// A finding about a whole replica. `file` is one of the constants of [`Impairment`].
    pub(crate) fn of_replica(file: &str, what: impl Into<String>) -> Self {
        Self { file: file.into(), offset: None, what: what.into() }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.offset {
            Some(offset) => write!(f, "{} at byte {offset}: {}", self.file, self.what),
            None => write!(f, "{}: {}", self.file, self.what),
        }
    }
}

/// A range of messages that a store can no longer read.
///
/// They stay lost until [`StoreChange::Mend`](crate::command::StoreChange::Mend) replaces them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostMessages {
    /// The first sequence of the range; not after the first message requested.
    pub first: Sequence,
    /// The last sequence of the range.
    pub last: Sequence,
    /// The number of messages that the store had in the range, if known.
    pub count: Option<u64>,
    /// The cause.
    pub damage: Damage,
}

/// The reason why a disk operation failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Failure {
    /// The disk is full.
    #[error("no space is left: {0}")]
    Full(Damage),
    /// The data read differs from the data written.
    #[error("damaged: {0}")]
    Damaged(Damage),
    /// The operating system returned another error.
    #[error("{0}")]
    Io(Damage),
}

/// A message as read from the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredMessage {
    /// The stream sequence.
    pub sequence: Sequence,
    /// The encoded message, starting with the op byte, exactly as it was stored.
    pub record: Bytes,
}

/// The summary of a block of messages, as read from the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StoredSummary {
    /// The output of [`summarize`](crate::wire::summarize) when the block was stored.
    pub summary: Bytes,
    /// The messages that were requested and are not removed: ascending, inclusive ranges.
    pub live: Vec<(Sequence, Sequence)>,
}

impl StoredSummary {
    /// Creates the value from its fields.
    pub const fn new(summary: Bytes, live: Vec<(Sequence, Sequence)>) -> Self {
        Self { summary, live }
    }
}
