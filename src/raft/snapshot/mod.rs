//! Snapshots: taken from the state machine to compact the log, or received from the leader to
//! replace it. Small snapshots are kept in memory. A large snapshot of a plain group stays on disk
//! and is handled in chunks, which the public API calls parts. A stream's stays in memory, and is sent in
//! chunks if its message ids make it too large for one message.
//!
//! A snapshot is durable before any record that it covers is removed, and is verified (length,
//! hash, and that the state machine can decode it) before it replaces anything. An older snapshot
//! never replaces a newer one: a local snapshot covers more than the log's base, and a leader's
//! snapshot covers more than the commit index and cancels any local one in progress.
//!
//! * Creating: `checkpoint`, `writer`, `verify`.
//! * Transferring: `receive`, and `catchup::chunks` on the leader.
//! * Installing: `install_barrier`, `restore`.

mod checkpoint;
mod install_barrier;
mod receive;
mod restore;
mod verify;
pub(super) mod writer;

pub(super) use install_barrier::InstallBarrier;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use core::fmt;

use bytes::Bytes;

use super::{Env, Load, Loads, Log, Position, StateForm};
use crate::command::SnapshotRefusal;
use crate::ids::{CheckpointId, GroupId, GroupName, Index, LoadId, WriteId};
use crate::wire::{AppendEntry, EntryKind, PeerState, RaftSnapshot, SnapshotId, WireError};
use checkpoint::Checkpoint;
use receive::IncomingTransfer;
use restore::StateRestore;
use verify::ReadbackCheck;
use writer::StoredFile;

/// An upper limit on the bytes that an append entry with a snapshot adds to the data of its two
/// entries.
const MESSAGE_HEAD: u64 = 128;

/// A member's current snapshot, and the work in progress on snapshots.
#[derive(Debug)]
pub(crate) struct Snapshots {
    group: GroupId,
    pub(super) form: StateForm,
    /// The newest durable snapshot, or the leader's snapshot while it is being written.
    current: Option<Snapshot>,
    task: SnapshotTask,
    last_checkpoint: CheckpointId,
    /// The snapshot that the state machine must restore next.
    to_restore: Option<Snapshot>,
    restore: Option<Box<StateRestore>>,
    /// The part of the leader's snapshot received so far.
    incoming: Option<Box<IncomingTransfer>>,
    loads: Loads,
}

/// A verified snapshot.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(super) position: Position,
    pub(super) peer_state: Bytes,
    pub(super) body: Body,
}

/// The location of a snapshot's data.
#[derive(Clone, Debug)]
pub(super) enum Body {
    /// In memory.
    InMemory(Bytes),
    /// Only on disk.
    OnDisk(StoredFile),
}

impl Snapshot {
    pub(super) fn in_memory(InlineSnapshot { position, peer_state, data }: InlineSnapshot) -> Self {
        Self { position, peer_state, body: Body::InMemory(data) }
    }

    pub(super) fn inline(&self) -> Option<InlineSnapshot> {
        let Self { position, peer_state, body: Body::InMemory(data) } = self.clone() else {
            return None;
        };
        Some(InlineSnapshot { position, peer_state, data })
    }

    /// The size of the data in memory, or of the file on disk.
    pub(super) fn bytes(&self) -> u64 {
        match &self.body {
            Body::InMemory(data) => data.len() as u64,
            Body::OnDisk(stored) => stored.length,
        }
    }
}

/// The work in progress on a group's next snapshot.
#[derive(Debug, Default)]
enum SnapshotTask {
    #[default]
    Idle,
    /// The state machine is building it.
    Checkpoint(Box<Checkpoint>),
    /// It was written in chunks and is being read back.
    Verifying(Box<ReadbackCheck>),
    /// It came from the leader, and the state machine must apply it before the log is replaced.
    Received(Received),
    /// It is being written to disk.
    Writing(Writing),
}

/// A snapshot that is being written.
#[derive(Debug)]
pub(super) struct Writing {
    pub(super) write: WriteId,
    pub(super) snapshot: Snapshot,
    /// For a large snapshot, the file reference that replaces the data once it is durable.
    pub(super) stored: Option<StoredFile>,
    pub(super) origin: Origin,
}

/// The source of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The state machine provided it in one piece.
    Machine,
    /// The state machine built it incrementally.
    Checkpoint(CheckpointId),
    /// The leader sent it, and the state machine must restore it.
    Leader,
}

impl Origin {
    /// The checkpoint that produced the snapshot, if any.
    pub(super) const fn checkpoint(self) -> Option<CheckpointId> {
        match self {
            Self::Checkpoint(id) => Some(id),
            Self::Machine | Self::Leader => None,
        }
    }
}

/// A durable snapshot, or one chunk of it, for the state machine to restore.
#[derive(Clone, Debug)]
pub(crate) struct Installed {
    /// The last record that the snapshot covers.
    pub position: Position,
    /// The offset of `data` within the snapshot's data.
    pub offset: u64,
    /// The serialized state, or one chunk of it.
    pub data: Bytes,
    /// Whether this is the last chunk.
    pub last: bool,
}

/// A leader's snapshot that is verified but not yet submitted to the disk.
#[derive(Debug)]
pub(super) struct Received {
    pub(super) peers: PeerState,
    pub(super) snapshot: InlineSnapshot,
}

/// A snapshot whose data is in one piece.
#[derive(Clone, Debug)]
pub(crate) struct InlineSnapshot {
    pub(super) position: Position,
    pub(super) peer_state: Bytes,
    pub(super) data: Bytes,
}

impl InlineSnapshot {
    /// Decodes a snapshot file, verifying its hash and structure.
    pub(super) fn decode(file: &Bytes, group: &GroupName) -> Result<Self, WireError> {
        let file = RaftSnapshot::decode(file, group)?;
        let position = Position { index: file.last_index, term: file.last_term };
        Ok(Self { position, peer_state: file.peer_state, data: file.data })
    }

    pub(crate) fn encode(&self, group: &GroupName) -> Bytes {
        let Position { index: last_index, term: last_term } = self.position;
        let (peer_state, data) = (self.peer_state.clone(), self.data.clone());
        RaftSnapshot { last_term, last_index, peer_state, data }.to_bytes(group)
    }
}

/// What a step of a snapshot requires of the rest of the member.
#[derive(Debug)]
pub(crate) enum Effect {
    /// Halt for this reason.
    Halt(String),
    /// Write the result of this checkpoint.
    Write(CheckpointId, InlineSnapshot),
    /// Make a chunked file current, which was read back intact.
    Place(Snapshot, Origin),
    /// Discard a chunked file that is unreadable or differs from what was written.
    Unreadable(String),
}

impl Effect {
    /// A snapshot that was verified earlier is now corrupt, so acknowledged data may be lost.
    pub(super) fn corrupt(index: Index, what: impl fmt::Display) -> Self {
        Self::Halt(format!("the snapshot of {index} is damaged: {what}"))
    }
}

impl Env<'_> {
    /// Maximum bytes of state that are kept in memory, and written or read as one chunk.
    pub(super) fn chunk_size(&self) -> u64 {
        self.limits.snapshot_part.get().min(self.max_inline_data()).max(1)
    }

    /// Maximum bytes of data in an unchunked snapshot, which must be read back as one file and sent
    /// to a follower as one message.
    pub(super) fn max_inline_data(&self) -> u64 {
        let peers = self.view.membership.peer_state_at(self.view.dispatched).encoded_len() as u64;
        let file = self.limits.snapshot.get().saturating_sub(RaftSnapshot::LEN_MIN as u64);
        let message = self.limits.peer_message.get().saturating_sub(MESSAGE_HEAD);
        file.min(message).saturating_sub(peers)
    }

    pub(super) fn check_size(&self, found: u64) -> Result<(), SnapshotRefusal> {
        let limit = self.max_inline_data();
        if found > limit { Err(SnapshotRefusal::TooLarge { limit, found }) } else { Ok(()) }
    }
}

impl Snapshots {
    pub(super) fn new(group: GroupId, form: StateForm) -> Self {
        let (current, task, last_checkpoint, to_restore, restore, incoming) = Default::default();
        let loads = Loads::default();
        Self { group, form, current, task, last_checkpoint, to_restore, restore, incoming, loads }
    }

    pub(super) fn set_current(&mut self, snapshot: Option<Snapshot>) {
        self.current = snapshot;
    }

    /// The current snapshot's data, if that is in memory.
    pub(super) const fn data_mut(&mut self) -> Option<&mut Bytes> {
        match &mut self.current {
            Some(Snapshot { body: Body::InMemory(data), .. }) => Some(data),
            _ => None,
        }
    }

    /// The last record that the current snapshot covers.
    pub(super) fn covered(&self) -> Option<Position> {
        self.current.as_ref().map(|snapshot| snapshot.position)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.current.as_ref().map_or(0, Snapshot::bytes)
    }

    pub(super) const fn is_busy(&self) -> bool {
        !matches!(self.task, SnapshotTask::Idle)
    }

    /// Whether a leader's snapshot is waiting to become durable.
    pub(super) const fn is_installing(&self) -> bool {
        matches!(
            &self.task,
            SnapshotTask::Received(_)
                | SnapshotTask::Writing(Writing { origin: Origin::Leader, .. })
        )
    }

    /// Whether a snapshot is about to replace the state machine's state.
    pub(super) const fn replaces_state(&self) -> bool {
        self.is_installing() || self.restore_pending()
    }

    /// Whether the log begins after records that no snapshot covers. The term of its base is unknown.
    pub(super) fn is_missing(&self, log: &Log) -> bool {
        self.current.is_none() && log.base().index > Index::ZERO
    }

    /// The newest snapshot, whether durable or still being written.
    pub(super) const fn newest(&self) -> Option<&Snapshot> {
        match &self.task {
            SnapshotTask::Writing(writing) => Some(&writing.snapshot),
            _ => self.current.as_ref(),
        }
    }

    /// The newest snapshot, if it is only on disk. This is the file that a load would read.
    pub(super) fn newest_on_disk(&self) -> Option<SnapshotId> {
        let newest = self.newest()?;
        let Body::OnDisk(stored) = &newest.body else { return None };
        let (index, term) = (newest.position.index, newest.position.term);
        Some(SnapshotId { index, term, length: stored.length, seal: stored.seal })
    }

    /// Checks that a local snapshot could be read back.
    pub(super) fn check(&self, env: &Env<'_>, data: &Bytes) -> Result<(), SnapshotRefusal> {
        env.check_size(self.form.limited_len(data))?;
        self.form.check(data, env.limits).map_err(|it| SnapshotRefusal::Unreadable(format!("{it}")))
    }

    /// Notes a submitted snapshot. A leader's is current at once, because the log is gone.
    pub(super) fn begin_write(&mut self, writing: Writing) {
        if writing.origin == Origin::Leader {
            self.current = Some(writing.snapshot.clone());
            // The snapshot that was to be restored can no longer be read.
            self.cancel_restore();
        }
        self.task = SnapshotTask::Writing(writing);
    }

    /// Handles completed writes. Returns the index and origin of a snapshot that they include.
    pub(super) fn end_write(&mut self, through: WriteId) -> Option<(Index, Origin)> {
        let SnapshotTask::Writing(writing) = &self.task else { return None };
        let mut snapshot = (writing.write <= through).then(|| writing.snapshot.clone())?;
        snapshot.body = writing.stored.map_or(snapshot.body, Body::OnDisk);
        let durable = (snapshot.position.index, writing.origin);
        (self.current, self.task) = (Some(snapshot), SnapshotTask::Idle);
        Some(durable)
    }

    /// Keeps a leader's snapshot until the state machine has applied it.
    pub(super) fn hold(&mut self, received: Received) {
        self.task = SnapshotTask::Received(received);
    }

    /// Like [`hold`](Self::hold), and passes the snapshot to the state machine.
    pub(super) fn hold_for_copy(&mut self, received: Received) {
        self.cancel_restore();
        self.to_restore = Some(Snapshot::in_memory(received.snapshot.clone()));
        self.hold(received);
    }

    pub(super) fn drop_held(&mut self) {
        if self.take_held().is_some() {
            self.cancel_restore();
        }
    }

    pub(super) const fn held(&self) -> Option<&InlineSnapshot> {
        if let SnapshotTask::Received(it) = &self.task { Some(&it.snapshot) } else { None }
    }

    pub(super) fn take_held(&mut self) -> Option<Received> {
        self.held()?;
        if let SnapshotTask::Received(it) = core::mem::take(&mut self.task) {
            Some(it)
        } else {
            None
        }
    }

    pub(super) fn awaits(&self, load: LoadId) -> bool {
        self.loads.get(load).is_some()
    }

    pub(super) fn take_load(&mut self, load: LoadId) -> Option<Load> {
        self.loads.take(load)
    }

    pub(super) fn cancel_loads(&mut self) {
        self.loads.cancel(|_| true);
    }

    pub(super) fn halt(&mut self) {
        self.cancel_loads();
        self.restore = None;
    }

    pub(super) fn chunk_loaded(
        &mut self,
        env: &mut Env<'_>,
        purpose: Load,
        part: &Bytes,
    ) -> Option<Effect> {
        match purpose {
            Load::Readback => self.readback_loaded(env, part),
            Load::Restore => self.restore_loaded(env, part),
            Load::LastSnapshot(id) => self.last_snapshot_loaded(env, id, part),
            _ => None,
        }
    }
}

/// Whether an append entry of a catchup carries a snapshot: exactly two entries, the snapshot and
/// the peer state.
pub(super) fn is_snapshot(entry: &AppendEntry) -> bool {
    let mut kinds = entry.entries.views().map(|(kind, _)| kind);
    entry.entries.len() == 2
        && kinds.next() == Some(EntryKind::Snapshot)
        && kinds.next() == Some(EntryKind::PeerState)
}

#[cfg(test)]
mod tests;
