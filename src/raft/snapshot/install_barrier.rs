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

use crate::ids::Index;
use crate::raft::{Log, Position};

/// The progress of the state machine's store relative to the log.
#[derive(Debug, Default)]
pub(crate) struct InstallBarrier {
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

impl InstallBarrier {
    /// Notes the commit index that a record carries. It is valid even if the record itself is never
    /// committed, because the log before it matches that of the record's leader.
    pub(crate) fn note_commit(&mut self, commit: Index) {
        self.logged_commit = self.logged_commit.max(commit);
    }

    /// The highest commit index carried by the log's own records.
    pub(crate) const fn logged_commit(&self) -> Index {
        self.logged_commit
    }

    /// Notes that a snapshot replaced the log, which leaves nothing to sync.
    pub(crate) fn replaced(&mut self, index: Index) {
        self.synced = index;
    }

    /// Whether the state machine has a separate store.
    pub(crate) const fn has_separate_store(&self) -> bool {
        self.separate_store
    }

    /// Whether the log is waiting for the store to be synced.
    pub(crate) const fn awaiting_sync(&self) -> bool {
        self.awaiting_sync
    }

    /// Whether the state machine applies a leader's snapshot before the log is replaced.
    pub(crate) const fn applies_first(&self) -> bool {
        self.applies_first
    }

    pub(crate) const fn set_separate_store(&mut self) {
        self.separate_store = true;
    }

    pub(crate) const fn set_applies_first(&mut self) {
        self.applies_first = true;
    }

    pub(crate) fn store_synced(&mut self, through: Index) {
        (self.synced, self.awaiting_sync) = (self.synced.max(through), false);
    }

    /// Whether the log has messages that must be durable in the store before `snapshot` replaces
    /// it.
    pub(crate) fn must_sync_first(&mut self, log: &mut Log, snapshot: Position) -> bool {
        if self.separate_store {
            log.commit_to(self.committed_before(log.last(), snapshot));
        }
        self.must_sync(log)
    }

    /// Whether the log has committed messages that are not durable in the store yet. It then waits for that.
    pub(crate) fn must_sync(&mut self, log: &Log) -> bool {
        self.awaiting_sync = self.separate_store && self.synced < log.commit();
        self.awaiting_sync
    }

    /// The last record known to be committed, given that `later`, after the end of the log, is.
    /// Leaders only append, so local records of the same term precede `later` in that leader's log.
    fn committed_before(&self, last: Position, later: Position) -> Index {
        let known = if last.term == later.term { last.index } else { self.logged_commit };
        known.min(last.index).min(later.index.previous())
    }
}
