//! Snapshots: taken from the state machine to compact the log, or received from the leader to
//! replace it. Small snapshots are kept in memory. A large snapshot of a plain group stays on disk
//! and is handled in chunks, which the public API calls parts.
//!
//! A snapshot is durable before any record that it covers is removed, and is verified (length,
//! hash, and that the state machine can decode it) before it replaces anything. An older snapshot
//! never replaces a newer one: a local snapshot covers more than the log's base, and a leader's
//! snapshot covers more than the commit index and cancels any local one in progress.
//!
//! * Creating: `checkpoint`, `writer`, `verify`.
//! * Transferring: `send`, `receive`.
//! * Installing: `install_barrier`, `restore`.

mod checkpoint;
mod install_barrier;
mod receive;
mod restore;
pub(super) mod send;
mod verify;
pub(super) mod writer;

use alloc::boxed::Box;
use alloc::format;

use bytes::Bytes;

use super::{Context, DropReason, Position, Raft, State, StateForm};
use crate::canary::inject_bug;
use crate::command::{CheckpointUpdate, Command, LogChange, Report, SnapshotRefusal};
use crate::ids::{CheckpointId, GroupName, Index, WriteId};
use crate::limits::Limits;
use crate::wire::{AppendEntry, EntryKind, Fault, PeerState, RaftSnapshot, WireError};
use checkpoint::Checkpoint;
use install_barrier::{InstallBarrier, Received};
use receive::IncomingTransfer;
use restore::StateRestore;
use verify::ReadbackCheck;
use writer::StoredFile;

/// An upper limit on the bytes that an append entry with a snapshot adds to the data of its two
/// entries.
const MESSAGE_HEAD: u64 = 128;

/// A member's current snapshot, and the work in progress on snapshots.
#[derive(Debug, Default)]
pub(super) struct SnapshotState {
    /// The newest durable snapshot, or the leader's snapshot while it is being written.
    pub(super) current: Option<Snapshot>,
    pub(super) task: SnapshotTask,
    pub(super) barrier: InstallBarrier,
    last_checkpoint: CheckpointId,
    /// The snapshot that the state machine must restore next.
    to_restore: Option<Snapshot>,
    pub(super) restore: Option<Box<StateRestore>>,
    /// The part of the leader's snapshot received so far.
    incoming: Option<Box<IncomingTransfer>>,
}

/// A verified snapshot.
#[derive(Clone, Debug)]
pub(super) struct Snapshot {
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

impl Body {
    /// The size of the data in memory, or of the file on disk.
    pub(super) fn bytes(&self) -> u64 {
        match self {
            Self::InMemory(data) => data.len() as u64,
            Self::OnDisk(stored) => stored.length,
        }
    }
}

impl Snapshot {
    pub(super) const fn in_memory(position: Position, peer_state: Bytes, data: Bytes) -> Self {
        Self { position, peer_state, body: Body::InMemory(data) }
    }

    /// Decodes a snapshot file, verifying its size, hash and structure.
    pub(super) fn decode(
        file: Bytes,
        group: &GroupName,
        limits: &Limits,
    ) -> Result<Self, WireError> {
        let (limit, found) = (limits.snapshot.get(), file.len() as u64);
        if found > limit {
            let fault = Fault::TooLarge { limit, found };
            return Err(WireError { format: "raft_snapshot", field: "file", offset: 0, fault });
        }
        let file = RaftSnapshot::decode(&file, group)?;
        let position = Position { index: file.last_index, term: file.last_term };
        Ok(Self::in_memory(position, file.peer_state, file.data))
    }
}

/// Encodes the file of an in-memory snapshot.
fn encode(position: Position, peer_state: &Bytes, data: &Bytes, group: &GroupName) -> Bytes {
    RaftSnapshot {
        last_term: position.term,
        last_index: position.index,
        peer_state: peer_state.clone(),
        data: data.clone(),
    }
    .to_bytes(group)
}

/// The work in progress on a group's next snapshot.
#[derive(Debug, Default)]
pub(super) enum SnapshotTask {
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
    write: WriteId,
    snapshot: Snapshot,
    /// For a large snapshot, the file reference that replaces the data once it is durable.
    stored: Option<StoredFile>,
    origin: Origin,
}

impl Writing {
    pub(super) const fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// The checkpoint that produced the snapshot, if any.
    pub(super) const fn checkpoint(&self) -> Option<CheckpointId> {
        self.origin.checkpoint()
    }
}

/// The source of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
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
pub struct Installed {
    /// The last record that the snapshot covers.
    pub position: Position,
    /// The offset of `data` within the snapshot's data.
    pub offset: u64,
    /// The serialized state, or one chunk of it.
    pub data: Bytes,
    /// Whether this is the last chunk.
    pub last: bool,
}

impl Raft {
    /// Whether a snapshot is being built or written. Another one has to wait until it is done.
    pub const fn snapshotting(&self) -> bool {
        !matches!(self.snapshots.task, SnapshotTask::Idle)
    }

    /// Checks that a snapshot of the applied state can be taken now. Unless forced, none is taken
    /// while followers are catching up from the log, because they would have to start over.
    ///
    /// # Errors
    /// [`SnapshotRefusal`] gives the reason.
    pub fn may_snapshot(&self, force: bool) -> Result<Position, SnapshotRefusal> {
        self.may_snapshot_at(self.machine_applied(), force)
    }

    fn may_snapshot_at(&self, index: Index, force: bool) -> Result<Position, SnapshotRefusal> {
        match &self.state {
            State::Startup(_) => return Err(SnapshotRefusal::Opening),
            _ if self.lacks_snapshot() && !self.is_intact() => {
                return Err(SnapshotRefusal::Opening);
            }
            State::Halted(why) => return Err(SnapshotRefusal::Aside(why.clone())),
            State::Leader(leader) if !force && leader.catchups_running() > 0 => {
                return Err(SnapshotRefusal::CatchupsRunning {
                    followers: leader.catchups_running(),
                });
            }
            _ => {}
        }
        if self.snapshotting() {
            return Err(SnapshotRefusal::UnderWay);
        }
        if index > self.dispatched {
            return Err(SnapshotRefusal::NotApplied { index, handed: self.dispatched });
        }
        let covered = self.log.base().index;
        let known = self.log.term(index).filter(|_| index > covered);
        let term = known.ok_or(SnapshotRefusal::NothingNew { covered })?;
        Ok(Position { index, term })
    }

    /// Saves `data` as the state after record `index`, and compacts the log once it is durable.
    ///
    /// The caller must have made the state machine's own store durable up to `index`.
    ///
    /// # Errors
    /// [`SnapshotRefusal`]; the snapshot and the log are unchanged in that case.
    pub fn take_snapshot(
        &mut self,
        context: &mut Context<'_>,
        index: Index,
        data: Bytes,
        force: bool,
    ) -> Result<(), SnapshotRefusal> {
        let checked = self.may_snapshot_at(index, force);
        inject_bug!(
            context.limits,
            OwnSnapshotReplacesNewer,
            checked = self.allow_older_snapshot(index, checked)
        );
        let position = checked?;
        self.machine_processed(index, index);
        let peer_state = self.peer_state_of_snapshot(index).to_bytes();
        self.save_snapshot(context, (position, peer_state, data), Origin::Machine)
    }

    /// Like a forced [`take_snapshot`](Self::take_snapshot), for data that the state machine has
    /// already read back.
    pub(crate) fn take_checked_snapshot(
        &mut self,
        context: &mut Context<'_>,
        index: Index,
        data: Bytes,
    ) -> Result<(), SnapshotRefusal> {
        let position = self.may_snapshot_at(index, true)?;
        self.check_size(&data, context.limits)?;
        self.machine_processed(index, index);
        let peer_state = self.peer_state_of_snapshot(index).to_bytes();
        self.write_snapshot(context, (position, peer_state, data), Origin::Machine);
        Ok(())
    }

    fn check_size(&self, data: &Bytes, limits: &Limits) -> Result<(), SnapshotRefusal> {
        let (found, limit) = (data.len() as u64, self.max_inline_data(limits));
        if found > limit { Err(SnapshotRefusal::TooLarge { limit, found }) } else { Ok(()) }
    }

    /// Writes a local snapshot, after checking that it could be read back.
    pub(super) fn save_snapshot(
        &mut self,
        context: &mut Context<'_>,
        (position, peer_state, data): (Position, Bytes, Bytes),
        origin: Origin,
    ) -> Result<(), SnapshotRefusal> {
        self.check_size(&data, context.limits)?;
        self.check_state(&data, context.limits)
            .map_err(|error| SnapshotRefusal::Unreadable(format!("{error}")))?;
        self.write_snapshot(context, (position, peer_state, data), origin);
        Ok(())
    }

    /// Checks that the state machine could restore this data.
    pub(super) fn check_state(&self, data: &Bytes, limits: &Limits) -> Result<(), WireError> {
        match self.form {
            StateForm::Whole(check) => check(data, limits),
            StateForm::InParts => Ok(()),
        }
    }

    /// Maximum bytes of state that are kept in memory, and written or read as one chunk.
    pub(super) fn chunk_size(&self, limits: &Limits) -> usize {
        let part = limits.snapshot_part.get().min(self.max_inline_data(limits)).max(1);
        usize::try_from(part).unwrap_or(usize::MAX)
    }

    /// Maximum bytes of data in an unchunked snapshot, which must be read back as one file and sent
    /// to a follower as one message.
    pub(super) fn max_inline_data(&self, limits: &Limits) -> u64 {
        let peers = self.peer_state_at(self.dispatched).encoded_len() as u64;
        let file = limits.snapshot.get().saturating_sub(RaftSnapshot::LEN_MIN as u64);
        let message = limits.peer_message.get().saturating_sub(MESSAGE_HEAD);
        file.min(message).saturating_sub(peers)
    }

    /// Maximum bytes of data in a chunked snapshot, which is never entirely in memory.
    pub(super) fn max_file_data(&self, limits: &Limits) -> u64 {
        let peers = self.peer_state_at(self.dispatched).encoded_len() as u64;
        limits.snapshot_file.get().saturating_sub(RaftSnapshot::LEN_MIN as u64 + peers)
    }

    /// Whether a leader's snapshot is waiting to become durable. No ack is sent until it is.
    pub const fn receiving_snapshot(&self) -> bool {
        matches!(
            &self.snapshots.task,
            SnapshotTask::Received(_)
                | SnapshotTask::Writing(Writing { origin: Origin::Leader, .. })
        )
    }

    /// The newest snapshot, whether durable or still being written.
    pub(super) const fn newest_snapshot(&self) -> Option<&Snapshot> {
        match &self.snapshots.task {
            SnapshotTask::Writing(writing) => Some(writing.snapshot()),
            _ => self.snapshots.current.as_ref(),
        }
    }

    pub(super) fn write_snapshot(
        &mut self,
        context: &mut Context<'_>,
        (position, peer_state, data): (Position, Bytes, Bytes),
        origin: Origin,
    ) {
        let position = self.snapshot_label(position);
        let file = encode(position, &peer_state, &data, &self.name);
        let large =
            matches!(self.form, StateForm::InParts) && data.len() > self.chunk_size(context.limits);
        let seal = file.last_chunk().filter(|_| large);
        let stored = seal.map(|seal| StoredFile { length: file.len() as u64, seal: *seal });
        let change = LogChange::Snapshot { index: position.index, term: position.term, file };
        self.put_snapshot(
            context,
            change,
            Snapshot::in_memory(position, peer_state, data),
            stored,
            origin,
        );
    }

    /// Submits the write that makes a snapshot current. A leader's snapshot also resets the log.
    pub(super) fn put_snapshot(
        &mut self,
        context: &mut Context<'_>,
        change: LogChange,
        snapshot: Snapshot,
        stored: Option<StoredFile>,
        mut origin: Origin,
    ) {
        let position = snapshot.position;
        if origin != Origin::Leader && Some(position.index) == self.renumbers_to() {
            // The state machine learns its new index by restoring the snapshot.
            if let Some(id) = core::mem::replace(&mut origin, Origin::Leader).checkpoint() {
                let why = SnapshotRefusal::Replaced { index: position.index };
                self.send_checkpoint_update(context.out, CheckpointUpdate::Ended { id, why });
            }
            self.take_members(&self.peer_state_at(position.index));
        }
        inject_bug!(context.limits, CompactedTooSoon, {
            if origin != Origin::Leader {
                self.log.compact(position.index, context.out);
            }
        });
        let mut write = context.out.write(self.group, change);
        if origin == Origin::Leader {
            // Queued after the snapshot: a crash between the two writes leaves both snapshot and
            // log.
            write = self.log.reset(position, context.out);
            self.commit = position.index;
            self.dispatched = position.index;
            self.apply_progress.expect_report(position.index);
            self.snapshots.barrier.replaced(position.index);
            self.snapshots.current = Some(snapshot.clone());
            // The snapshot that was to be restored can no longer be read.
            self.cancel_restore();
        }
        self.snapshots.task = SnapshotTask::Writing(Writing { write, snapshot, stored, origin });
    }

    /// Handles completed writes. If they include a snapshot, the log that it covers can be
    /// compacted.
    pub(super) fn snapshot_written(&mut self, context: &mut Context<'_>, through: WriteId) {
        match core::mem::take(&mut self.snapshots.task) {
            SnapshotTask::Writing(writing) if writing.write <= through => {
                self.snapshot_durable(context, writing);
            }
            other => self.snapshots.task = other,
        }
        self.chunks_written(context, through);
    }

    fn snapshot_durable(&mut self, context: &mut Context<'_>, writing: Writing) {
        let Writing { mut snapshot, stored, origin, .. } = writing;
        if let Some(stored) = stored {
            snapshot.body = Body::OnDisk(stored);
        }
        let index = snapshot.position.index;
        self.snapshots.current = Some(snapshot);
        let report = Report::Snapshot { index, installed: origin == Origin::Leader };
        context.out.report(self.group, report);
        if origin == Origin::Leader {
            self.campaign_if_alone();
            return self.schedule_restore();
        }
        let freed = self.log.size_through(index);
        self.log.compact(index, context.out);
        self.settle_changes(index);
        context.out.report(self.group, Report::Compacted { through: index, freed });
        if let Origin::Checkpoint(id) = origin {
            let news = CheckpointUpdate::Durable { id, index, freed };
            context.out.push(Command::Checkpoint { group: self.group, news });
        }
    }

    /// Replaces the log and state with a snapshot that the leader sent in place of records.
    pub(super) fn receive_snapshot(
        &mut self,
        context: &mut Context<'_>,
        entry: &AppendEntry,
    ) -> Result<(), DropReason> {
        let index = entry.previous_index;
        if entry.previous_term > entry.term {
            return Err(DropReason::NewerLog { log: entry.previous_term, term: entry.term });
        }
        if index <= self.commit {
            return Err(DropReason::OldSnapshot { index });
        }
        if self.log.term(index) == Some(entry.previous_term) {
            // The log has every record that it covers, and later ones may already be acknowledged.
            return Ok(());
        }
        let mut parts = entry.entries.iter();
        let (Some(data), Some(peers)) = (parts.next(), parts.next()) else { return Ok(()) };
        let limit = context.limits.snapshot.get();
        let found = (RaftSnapshot::LEN_MIN + peers.data.len() + data.data.len()) as u64;
        if found > limit {
            let fault = Fault::TooLarge { limit, found };
            let format = "append_entry";
            return Err(WireError { format, field: "snapshot", offset: 0, fault }.into());
        }
        self.check_state(&data.data, context.limits)?;
        let peer_state = peers.data;
        let peers = PeerState::decode(&peer_state, context.limits)?;
        let position = Position { index, term: entry.previous_term };
        if self.must_sync_store_first(position) {
            self.request_catchup(context, None);
            return Ok(());
        }
        self.end_checkpoint(context.out, &SnapshotRefusal::Replaced { index });
        let received = Received { position, peers, peer_state, data: data.data };
        match self.snapshots.barrier.applies_first() {
            true => self.snapshots.task = SnapshotTask::Received(received),
            false => self.replace_log(context, received),
        }
        Ok(())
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
