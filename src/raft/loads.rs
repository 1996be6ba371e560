//! The pending reads of log records and snapshot data. The result of a cancelled one is ignored.

use super::Env;
use crate::command::SnapshotFile;
use crate::ids::{ByteCount, CheckpointId, Index, LoadId, PeerId};
use crate::internal::sorted::SortedMap;
use crate::wire::SnapshotId;

/// The purpose of a load of log records or snapshot data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// Records for the state machine to apply.
    Machine(Index),
    /// Records that a follower is missing.
    Catchup(PeerId),
    /// A record that is corrupt on another member.
    Record(PeerId),
    /// Records from this one on, which a corrupt record keeps out of the log.
    Tail(Index),
    /// The last of those records.
    TailEnd,
    /// Those of them from this one on, which the state machine's store has not applied.
    TailCheck(Index),
    /// Records from which a checkpoint is built.
    Checkpoint {
        /// The checkpoint.
        id: CheckpointId,
        /// The first record.
        first: Index,
    },
    /// The readback of a snapshot that was written in chunks.
    Readback,
    /// A snapshot chunk for the state machine to restore.
    Restore,
    /// The previous snapshot, from which a checkpoint is built.
    LastSnapshot(CheckpointId),
    /// The entire snapshot, for a follower.
    CatchupSnapshot(PeerId),
    /// A snapshot chunk that a follower requested.
    CatchupChunk {
        /// The follower.
        peer: PeerId,
        /// The snapshot file.
        snapshot: SnapshotId,
        /// The offset of the chunk in the file.
        offset: u64,
    },
}

/// Pending loads, each with its purpose.
#[derive(Debug, Default)]
pub(crate) struct Loads {
    pending: SortedMap<LoadId, Load>,
}

impl Loads {
    /// Requests as many of the records `first..=last` as fit in one load.
    pub(super) fn records(&mut self, env: &mut Env<'_>, first: Index, last: Index, to: Load) {
        self.insert(env.out.load(env.view.group, first, last, env.limits.load), to);
    }

    /// Requests `bytes` of a snapshot file: the unfinished one for a readback, or else the current.
    pub(super) fn chunk(&mut self, env: &mut Env<'_>, offset: u64, bytes: u64, to: Load) -> LoadId {
        let file = if to == Load::Readback { SnapshotFile::Parts } else { SnapshotFile::Current };
        let id = env.out.load_snapshot(env.view.group, file, offset, ByteCount::new(bytes));
        self.insert(id, to)
    }

    pub(super) fn insert(&mut self, id: LoadId, purpose: Load) -> LoadId {
        self.pending.insert(id, purpose);
        id
    }

    pub(super) fn get(&self, id: LoadId) -> Option<Load> {
        self.pending.get(&id).copied()
    }

    pub(super) fn any(&self, is_wanted: impl Fn(&Load) -> bool) -> bool {
        self.pending.values().any(is_wanted)
    }

    pub(super) fn take(&mut self, id: LoadId) -> Option<Load> {
        self.pending.remove(&id)
    }

    pub(super) fn cancel(&mut self, is_cancelled: impl Fn(&Load) -> bool) {
        self.pending.retain(|_, load| !is_cancelled(load));
    }
}
