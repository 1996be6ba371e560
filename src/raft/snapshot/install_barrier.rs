//! What a log has and no snapshot does, and what is done about it before a leader's snapshot takes its place.
//!
//! *Messages* that the machine keeps in a store of its own. The store takes them without a sync, since the log
//! has them, too. So all of the log that is known to be committed is in the store first, and on disk: this member
//! acknowledged it, and may be the last one that has it. Meanwhile the leader is asked for nothing;
//! afterwards it is asked again, and sends the snapshot once more.
//!
//! *Names* of what the machine has to remove, as it was removed elsewhere. So the machine takes the snapshot on
//! first, and removes what that does not name any more.

use bytes::Bytes;

use super::{Origin, SnapshotTask};
use crate::ids::Index;
use crate::raft::{Context, Position, Raft, State};
use crate::wire::PeerState;

/// How far the machine's store is with what the log says.
#[derive(Debug, Default)]
pub(in crate::raft) struct InstallBarrier {
    /// Whether it has one.
    separate_store: bool,
    /// Up to which record all is on disk there.
    synced: Index,
    /// Up to which record the log's own records say that a quorum has them.
    logged_commit: Index,
    /// Whether the log waits for the store.
    awaiting_sync: bool,
    /// Whether the machine takes a leader's snapshot on before the log goes.
    applies_first: bool,
}

/// A leader's snapshot that was verified, and is not on its way to the disk yet.
#[derive(Debug)]
pub(in crate::raft) struct Received {
    pub(in crate::raft) position: Position,
    pub(in crate::raft) peers: PeerState,
    pub(in crate::raft) peer_state: Bytes,
    pub(in crate::raft) data: Bytes,
}

impl InstallBarrier {
    /// A record of the log says what was committed when it was made. That holds even if the record itself
    /// never is: it joins what its leader had.
    pub(in crate::raft) fn note_commit(&mut self, commit: Index) {
        self.logged_commit = self.logged_commit.max(commit);
    }

    /// Up to which record the log says that a quorum has it.
    pub(in crate::raft) const fn logged_commit(&self) -> Index {
        self.logged_commit
    }

    /// A snapshot takes the place of the log, of which nothing is left to be kept.
    pub(in crate::raft) fn replaced(&mut self, index: Index) {
        self.synced = index;
    }

    /// Whether the machine has a store of its own.
    pub(in crate::raft) const fn has_separate_store(&self) -> bool {
        self.separate_store
    }

    /// Whether the log waits for the store.
    pub(in crate::raft) const fn awaiting_sync(&self) -> bool {
        self.awaiting_sync
    }

    /// Whether the log names what the machine may have to remove.
    pub(in crate::raft) const fn applies_first(&self) -> bool {
        self.applies_first
    }
}

impl Raft {
    /// The machine has a store of its own for messages that its snapshots only count. Before
    /// [`open`](Self::open).
    pub const fn keeps_messages_apart(&mut self) {
        self.barrier.separate_store = true;
    }

    /// Whether the log has messages that must be on disk elsewhere before a snapshot takes its place.
    pub(in crate::raft) fn must_sync_store_first(&mut self, snapshot: Position) -> bool {
        if self.barrier.separate_store {
            self.commit = self.commit.max(self.committed_before(snapshot));
            self.barrier.awaiting_sync = self.barrier.synced < self.commit;
        }
        self.barrier.awaiting_sync
    }

    /// How much of the log is committed because a record behind its end is. Leaders only append, so what
    /// is of that record's term is what its leader had before it.
    fn committed_before(&self, later: Position) -> Index {
        let last = self.log.last();
        let known = if last.term == later.term { last.index } else { self.barrier.logged_commit };
        known.min(last.index).min(later.index.previous())
    }

    /// The record up to which the machine's store must have all on disk, if the log waits for that.
    pub fn awaits_store(&self) -> Option<Index> {
        self.barrier.awaiting_sync.then_some(self.commit)
    }

    /// The machine's store has all up to this record on disk.
    pub fn store_keeps(&mut self, context: &mut Context<'_>, through: Index) {
        self.barrier.synced = self.barrier.synced.max(through);
        self.barrier.awaiting_sync = false;
        self.resume_after_disk_wait(context);
    }

    /// The log names what the machine may have to remove, and nothing else does. Before [`open`](Self::open).
    pub const fn names_what_may_go(&mut self) {
        self.barrier.applies_first = true;
    }

    /// The leader's snapshot that the machine takes on before the log goes: the last record that it covers, and
    /// its data.
    pub const fn received(&self) -> Option<(Index, &Bytes)> {
        match &self.task {
            SnapshotTask::Received(received) => Some((received.position.index, &received.data)),
            _ => None,
        }
    }

    /// The machine removed what the leader's snapshot does not name: the log may go.
    pub fn let_log_go(&mut self, context: &mut Context<'_>) {
        match core::mem::take(&mut self.task) {
            SnapshotTask::Received(received) if matches!(self.state, State::Follower(_)) => {
                self.replace_log(context, received);
                self.follow_catchup(context);
            }
            SnapshotTask::Received(_) => {}
            other => self.task = other,
        }
    }

    /// A leader's snapshot takes the place of the log.
    pub(in crate::raft) fn replace_log(&mut self, context: &mut Context<'_>, received: Received) {
        let Received { position, peers, peer_state, data } = received;
        self.take_members(&peers);
        self.write_snapshot(context, (position, peer_state, data), Origin::Leader);
    }
}
