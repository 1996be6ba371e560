//! What a machine is told of the snapshots that it makes.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{CheckpointId, Index, LogSize};

/// What a machine is told of the snapshots that it makes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CheckpointUpdate {
    /// A snapshot would free as much as
    /// [`Limits::log_before_snapshot`](crate::limits::Limits::log_before_snapshot); said once until
    /// the log was compacted.
    Wanted {
        /// What it would free.
        frees: LogSize,
    },
    /// A checkpoint began.
    Begun {
        /// Its number.
        id: CheckpointId,
        /// The last record that it covers: its state must contain that one and none behind it.
        index: Index,
        /// The last record that the snapshot before covers; zero if there is none.
        before: Index,
        /// What it will free.
        frees: LogSize,
    },
    /// The snapshot before it.
    Snapshot {
        /// The checkpoint.
        id: CheckpointId,
        /// The data of that snapshot; none if there is none.
        data: Option<Bytes>,
    },
    /// Records that it adds to the snapshot before it.
    Records {
        /// The checkpoint.
        id: CheckpointId,
        /// Each record's place and its normal entries, as
        /// [`Command::Apply`](super::Command::Apply) handed them out.
        records: Vec<(Index, Vec<Bytes>)>,
        /// Where to read on; none after the last.
        next: Option<Index>,
    },
    /// It is durable, and the log was compacted.
    Durable {
        /// The checkpoint.
        id: CheckpointId,
        /// The last record that it covers.
        index: Index,
        /// What went from the log.
        freed: LogSize,
    },
    /// No snapshot was begun, and why.
    Refused(SnapshotRefusal),
    /// The checkpoint of this number came to nothing, or is over.
    Ended {
        /// Its number.
        id: CheckpointId,
        /// Why.
        why: SnapshotRefusal,
    },
    /// A part of the snapshot before it, which is large; the answer to
    /// [`CheckpointStep::LoadSnapshot`](crate::event::CheckpointStep::LoadSnapshot) and
    /// [`CheckpointStep::NextPart`](crate::event::CheckpointStep::NextPart).
    SnapshotPart {
        /// The checkpoint.
        id: CheckpointId,
        /// Some bytes of its data, in order.
        part: Bytes,
        /// Whether nothing follows. Only then the hash was checked.
        last: bool,
    },
    /// Parts of it are on disk.
    Written {
        /// The checkpoint.
        id: CheckpointId,
        /// How many bytes of its data.
        bytes: u64,
    },
}

/// Why a snapshot was not taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotRefusal {
    /// The disk is being read.
    #[error("the group's disk is still being read")]
    Opening,
    /// The group stands aside.
    #[error("the group stands aside: {0}")]
    Aside(String),
    /// Another one is made or written.
    #[error("another snapshot is under way")]
    UnderWay,
    /// They would have to start again from the snapshot.
    #[error("{followers} followers are being fed from the log")]
    CatchupsRunning {
        /// How many.
        followers: usize,
    },
    /// All that the machine has applied is in the snapshot that there is.
    #[error("nothing was applied behind record {covered}, which the last snapshot covers")]
    NothingNew {
        /// The last record that is covered.
        covered: Index,
    },
    /// The machine cannot know of it.
    #[error("record {index} was not handed to the machine, only {handed}")]
    NotApplied {
        /// The record.
        index: Index,
        /// The last that was handed out.
        handed: Index,
    },
    /// It would be refused when it is read again, or by a follower.
    #[error("it has {found} bytes, of which {limit} are allowed")]
    TooLarge {
        /// Bytes of data that the limits allow.
        limit: u64,
        /// Bytes of data that there were.
        found: u64,
    },
    /// It could not be read again.
    #[error("it cannot be read again: {0}")]
    Unreadable(String),
    /// A snapshot of the leader's took its place.
    #[error("the leader's snapshot of {index} took its place")]
    Replaced {
        /// What that one covers.
        index: Index,
    },
    /// It was finished or abandoned before, or never begun.
    #[error("this checkpoint is over")]
    Over,
    /// The core takes the snapshots of streams and of the meta group itself.
    #[error("a stream takes its snapshots itself")]
    OfAStream,
    /// The machine did not wait for the disk.
    #[error("{found} bytes of it wait for the disk, and {limit} may")]
    TooFast {
        /// [`Limits::snapshot_parts_in_flight`](crate::limits::Limits::snapshot_parts_in_flight).
        limit: u64,
        /// Bytes that would have waited.
        found: u64,
    },
}
