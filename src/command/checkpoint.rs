//! Updates to a state machine about its snapshots.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{CheckpointId, Index, LogSize};

/// An update to the state machine of a plain group about its snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CheckpointUpdate {
    /// A snapshot would free at least
    /// [`Limits::log_before_snapshot`](crate::limits::Limits::log_before_snapshot) bytes of log.
    /// Repeated only when the log has grown by that much again.
    Wanted {
        /// The amount of log that a snapshot would free.
        frees: LogSize,
    },
    /// A checkpoint began.
    Begun {
        /// The checkpoint.
        id: CheckpointId,
        /// The last record that it covers. The state must contain this record and no later one.
        index: Index,
        /// The last record that the previous snapshot covers; zero if there is none.
        before: Index,
        /// The amount of log that it will free.
        frees: LogSize,
    },
    /// The previous snapshot, in one piece.
    Snapshot {
        /// The checkpoint.
        id: CheckpointId,
        /// Its data; `None` if there is no previous snapshot.
        data: Option<Bytes>,
    },
    /// Records that the checkpoint adds to the previous snapshot.
    Records {
        /// The checkpoint.
        id: CheckpointId,
        /// Each record's index and normal entries, as in [`Command::Apply`](super::Command::Apply).
        records: Vec<(Index, Vec<Bytes>)>,
        /// The index at which to continue loading; `None` after the last record.
        next: Option<Index>,
    },
    /// The snapshot is durable, and the log was compacted.
    Durable {
        /// The checkpoint.
        id: CheckpointId,
        /// The last record that it covers.
        index: Index,
        /// The amount of log that was removed.
        freed: LogSize,
    },
    /// The node refused to begin a snapshot.
    Refused(SnapshotRefusal),
    /// The checkpoint failed, or is no longer in progress.
    Ended {
        /// The checkpoint.
        id: CheckpointId,
        /// The reason.
        why: SnapshotRefusal,
    },
    /// A chunk of a large previous snapshot, in response to
    /// [`CheckpointStep::LoadSnapshot`](crate::event::CheckpointStep::LoadSnapshot) or
    /// [`CheckpointStep::NextPart`](crate::event::CheckpointStep::NextPart).
    SnapshotPart {
        /// The checkpoint.
        id: CheckpointId,
        /// The next chunk of its data.
        part: Bytes,
        /// Whether this is the last chunk. The hash is verified only then.
        last: bool,
    },
    /// More chunks of the checkpoint are on disk.
    Written {
        /// The checkpoint.
        id: CheckpointId,
        /// Bytes of its data written so far.
        bytes: u64,
    },
}

/// The reason why a snapshot was not taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotRefusal {
    /// The group's disk is still being read.
    #[error("the group's disk is still being read")]
    Opening,
    /// The member has halted, for this reason.
    #[error("the member has halted: {0}")]
    Halted(String),
    /// Another snapshot is being created or written.
    #[error("another snapshot is in progress")]
    UnderWay,
    /// Followers are catching up from the log, and would have to restart from the snapshot.
    #[error("cannot take a snapshot while {followers} followers are catching up from the log")]
    CatchupsRunning {
        /// The number of such followers.
        followers: usize,
    },
    /// The current snapshot already covers everything that the state machine has applied.
    #[error("nothing was applied after record {covered}, which the last snapshot covers")]
    NothingNew {
        /// The last record that is covered.
        covered: Index,
    },
    /// The snapshot claims a record that was not dispatched to the state machine.
    #[error("record {index} was not dispatched to the state machine; the last one was {handed}")]
    NotApplied {
        /// The record.
        index: Index,
        /// The last dispatched record.
        handed: Index,
    },
    /// The snapshot is too large to be loaded again, or to be accepted by a follower.
    #[error("the snapshot has {found} bytes, but the limit is {limit}")]
    TooLarge {
        /// Maximum bytes of data.
        limit: u64,
        /// Actual bytes of data.
        found: u64,
    },
    /// The snapshot could not be read back.
    #[error("the snapshot cannot be read back: {0}")]
    Unreadable(String),
    /// A snapshot from the leader superseded it.
    #[error("superseded by the leader's snapshot at index {index}")]
    Replaced {
        /// The last record that the leader's snapshot covers.
        index: Index,
    },
    /// The checkpoint was already finished or abandoned, or never began.
    #[error("this checkpoint is not in progress")]
    Over,
    /// The group is not a plain group. The core takes the snapshots of streams, consumers and the
    /// meta group itself.
    #[error("only the state machine of a plain group can supply snapshots")]
    OfAStream,
    /// The state machine wrote chunks without waiting for the disk.
    #[error("{found} bytes of the snapshot are waiting for the disk, but the limit is {limit}")]
    TooFast {
        /// [`Limits::snapshot_parts_in_flight`](crate::limits::Limits::snapshot_parts_in_flight).
        limit: u64,
        /// Bytes that would have been waiting for the disk.
        found: u64,
    },
}
