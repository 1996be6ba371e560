//! Delays the installation of a leader's snapshot until data that only the log holds is safe. There
//! are two kinds of such data.
//!
//! *Messages* that the state machine keeps in a separate store. The store writes them without
//! fsync, because the log has them too. Every record known to be committed must therefore be
//! durable in the store first: this member acknowledged it, and may hold the last copy. The
//! follower requests nothing in the meantime. It then repeats its request, and the leader sends the
//! snapshot again.
//!
//! *Names* of items that were removed elsewhere and that the state machine must remove too. The
//! state machine therefore applies the snapshot first, and removes every item that it no longer
//! names.

use bytes::Bytes;

use super::{Origin, SnapshotTask};
use crate::ids::Index;
use crate::raft::{Context, Position, Raft, State};
use crate::wire::PeerState;

/// The progress of the state machine's store relative to the log.
#[derive(Debug, Default)]
pub(in crate::raft) struct InstallBarrier {
    /// Whether the state machine has a separate store.
    separate_store: bool,
    /// The last record that is durable in the store, with all earlier ones.
    synced: Index,
    /// The highest commit index carried by the log's own records.
    logged_commit: Index,
    /// Whether the log is waiting for the store to be synced.
    awaiting_sync: bool,
    /// Whether the state machine applies a leader's snapshot before the log is replaced.
    applies_first: bool,
}

/// A leader's snapshot that is verified but not yet submitted to the disk.
#[derive(Debug)]
pub(in crate::raft) struct Received {
    pub(in crate::raft) position: Position,
    pub(in crate::raft) peers: PeerState,
    pub(in crate::raft) peer_state: Bytes,
    pub(in crate::raft) data: Bytes,
}

impl InstallBarrier {
    /// Notes the commit index that a record carries. It is valid even if the record itself is never
    /// committed, because the log before it matches that of the record's leader.
    pub(in crate::raft) fn note_commit(&mut self, commit: Index) {
        self.logged_commit = self.logged_commit.max(commit);
    }

    /// The highest commit index carried by the log's own records.
    pub(in crate::raft) const fn logged_commit(&self) -> Index {
        self.logged_commit
    }

    /// Notes that a snapshot replaced the log, which leaves nothing to sync.
    pub(in crate::raft) fn replaced(&mut self, index: Index) {
        self.synced = index;
    }

    /// Whether the state machine has a separate store.
    pub(in crate::raft) const fn has_separate_store(&self) -> bool {
        self.separate_store
    }

    /// Whether the log is waiting for the store to be synced.
    pub(in crate::raft) const fn awaiting_sync(&self) -> bool {
        self.awaiting_sync
    }

    /// Whether the state machine applies a leader's snapshot before the log is replaced.
    pub(in crate::raft) const fn applies_first(&self) -> bool {
        self.applies_first
    }
}

impl Raft {
    /// Declares that the state machine keeps messages in a separate store, and that its snapshots
    /// only count them. Call before [`open`](Self::open).
    pub const fn keeps_messages_apart(&mut self) {
        self.snapshots.barrier.separate_store = true;
    }

    /// Whether the log has messages that must be durable in the store before `snapshot` replaces
    /// it.
    pub(in crate::raft) fn must_sync_store_first(&mut self, snapshot: Position) -> bool {
        if self.snapshots.barrier.separate_store {
            self.commit = self.commit.max(self.committed_before(snapshot));
            self.snapshots.barrier.awaiting_sync = self.snapshots.barrier.synced < self.commit;
        }
        self.snapshots.barrier.awaiting_sync
    }

    /// The last record known to be committed, given that `later`, after the end of the log, is.
    /// Leaders only append, so local records of the same term precede `later` in that leader's log.
    fn committed_before(&self, later: Position) -> Index {
        let last = self.log.last();
        let known =
            if last.term == later.term { last.index } else { self.snapshots.barrier.logged_commit };
        known.min(last.index).min(later.index.previous())
    }

    /// The record up to which the store must be synced, if the log is waiting for that.
    pub fn awaits_store(&self) -> Option<Index> {
        self.snapshots.barrier.awaiting_sync.then_some(self.commit)
    }

    /// Notes that the state machine's store is durable up to `through`.
    pub fn store_keeps(&mut self, context: &mut Context<'_>, through: Index) {
        self.snapshots.barrier.synced = self.snapshots.barrier.synced.max(through);
        self.snapshots.barrier.awaiting_sync = false;
        self.resume_after_disk_wait(context);
    }

    /// Declares that only the log names the items that the state machine may have to remove. Call
    /// before [`open`](Self::open).
    pub const fn names_what_may_go(&mut self) {
        self.snapshots.barrier.applies_first = true;
    }

    /// The index and data of a leader's snapshot that the state machine must apply before the log
    /// is replaced.
    pub const fn received(&self) -> Option<(Index, &Bytes)> {
        match &self.snapshots.task {
            SnapshotTask::Received(received) => Some((received.position.index, &received.data)),
            _ => None,
        }
    }

    /// Replaces the log, once the state machine has removed the items that the leader's snapshot
    /// does not name.
    pub fn let_log_go(&mut self, context: &mut Context<'_>) {
        match core::mem::take(&mut self.snapshots.task) {
            SnapshotTask::Received(received) if matches!(self.state, State::Follower(_)) => {
                self.replace_log(context, received);
                self.follow_catchup(context);
            }
            SnapshotTask::Received(_) => {}
            other => self.snapshots.task = other,
        }
    }

    /// Replaces the log with a leader's snapshot.
    pub(in crate::raft) fn replace_log(&mut self, context: &mut Context<'_>, received: Received) {
        let Received { position, peers, peer_state, data } = received;
        self.take_members(&peers);
        self.write_snapshot(context, (position, peer_state, data), Origin::Leader);
    }
}
