//! Checkpoints: snapshots that the state machine builds incrementally while the group keeps
//! running.
//!
//! Only one checkpoint is in progress at a time. It covers the state applied when it began. Its
//! inputs, the previous snapshot and the records since, are retained until it ends. A leader's
//! snapshot cancels it, and any step of a checkpoint that has ended gets a response saying so.
//! Large data is never entirely in memory: it is written as it arrives (see `writer`) and then read
//! back (see `verify`).

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use super::verify::ReadbackCheck;
use super::writer::{ChunkedWriter, WriteOutcome};
use super::{Body, Origin, SnapshotTask};
use crate::command::{CheckpointUpdate, Command, LogChange, Report, SnapshotFile, SnapshotRefusal};
use crate::event::CheckpointStep;
use crate::ids::{ByteCount, CheckpointId, Index};
use crate::outbox::Outbox;
use crate::raft::catchup::leader::Load;
use crate::raft::{Context, Position, Raft};
use crate::wire::{AppendEntry, EntryKind, SnapshotReader};

/// The checkpoint that the state machine is building.
#[derive(Debug)]
pub(in crate::raft) struct Checkpoint {
    id: CheckpointId,
    position: Position,
    /// The last record that the previous snapshot covers.
    before: Index,
    pub(in crate::raft) writer: ChunkedWriter,
    /// The reader of the previous snapshot, if that is large and the state machine is reading it.
    reading: Option<SnapshotReader>,
}

impl Checkpoint {
    pub(in crate::raft) const fn id(&self) -> CheckpointId {
        self.id
    }
}

impl Raft {
    /// Performs a checkpoint step for the state machine, and responds with [`Command::Checkpoint`].
    /// A successful write or finish gets its response only when the data is durable.
    pub fn checkpoint(&mut self, context: &mut Context<'_>, step: CheckpointStep) {
        match step {
            CheckpointStep::Begin { force } => self.begin_checkpoint(context, force),
            CheckpointStep::LoadSnapshot(id) => self.load_last_snapshot(context, id),
            CheckpointStep::LoadRecords { id, first } => self.load_records(context, id, first),
            CheckpointStep::Write { id, part } => self.write_chunk(context, id, &part),
            CheckpointStep::Finish(id) => self.finish_checkpoint(context, id),
            CheckpointStep::Abandon(id) => {
                if self.checkpoint_of(context.out, id).is_some() {
                    self.end_checkpoint(context.out, &SnapshotRefusal::Over);
                }
            }
            CheckpointStep::NextPart(id) => self.load_next_chunk(context, id),
        }
    }

    fn begin_checkpoint(&mut self, context: &mut Context<'_>, force: bool) {
        let position = match self.may_snapshot(force) {
            // Only one chunked file can be written at a time.
            Ok(_) if self.is_receiving_chunks() => {
                let why = SnapshotRefusal::UnderWay;
                return self.send_checkpoint_update(context.out, CheckpointUpdate::Refused(why));
            }
            Ok(position) => position,
            Err(why) => {
                return self.send_checkpoint_update(context.out, CheckpointUpdate::Refused(why));
            }
        };
        self.snapshots.incoming = None;
        self.snapshots.last_checkpoint = self.snapshots.last_checkpoint.next();
        let (id, index, before) =
            (self.snapshots.last_checkpoint, position.index, self.log.base().index);
        let peer_state = self.peer_state_of_snapshot(index).to_bytes();
        let writer = ChunkedWriter::new(&self.name, self.snapshot_label(position), peer_state);
        self.snapshots.task = SnapshotTask::Checkpoint(Box::new(Checkpoint {
            id,
            position,
            before,
            writer,
            reading: None,
        }));
        context.out.report(self.group, Report::CheckpointBegun { index });
        let frees = self.log.size_through(index);
        self.send_checkpoint_update(
            context.out,
            CheckpointUpdate::Begun { id, index, before, frees },
        );
    }

    /// Returns the checkpoint with this id. For any other id, reports that the checkpoint has
    /// ended.
    fn checkpoint_of(&mut self, out: &mut Outbox, id: CheckpointId) -> Option<&mut Checkpoint> {
        let task = &self.snapshots.task;
        if !matches!(task, SnapshotTask::Checkpoint(checkpoint) if checkpoint.id == id) {
            let why = SnapshotRefusal::Over;
            self.send_checkpoint_update(out, CheckpointUpdate::Ended { id, why });
            return None;
        }
        match &mut self.snapshots.task {
            SnapshotTask::Checkpoint(checkpoint) => Some(checkpoint),
            _ => None,
        }
    }

    fn load_last_snapshot(&mut self, context: &mut Context<'_>, id: CheckpointId) {
        let last = self.snapshots.current.as_ref().map(|snapshot| snapshot.body.clone());
        let reader = match &last {
            Some(Body::OnDisk(stored)) => {
                SnapshotReader::new(&self.name, stored.length, context.limits).ok()
            }
            _ => None,
        };
        let Some(checkpoint) = self.checkpoint_of(context.out, id) else { return };
        checkpoint.reading = reader;
        match last {
            Some(Body::OnDisk(_)) => self.load_next_chunk(context, id),
            Some(Body::InMemory(data)) => {
                let news = CheckpointUpdate::Snapshot { id, data: Some(data) };
                self.send_checkpoint_update(context.out, news);
            }
            None => {
                self.send_checkpoint_update(
                    context.out,
                    CheckpointUpdate::Snapshot { id, data: None },
                );
            }
        }
    }

    /// Loads the next chunk of the previous snapshot: one at a time, and none after the last.
    fn load_next_chunk(&mut self, context: &mut Context<'_>, id: CheckpointId) {
        let bytes = ByteCount::new(self.chunk_size(context.limits) as u64);
        let loading = self.loads.values().any(|load| matches!(load, Load::LastSnapshot(_)));
        let Some(checkpoint) = self.checkpoint_of(context.out, id) else { return };
        let Some(reader) = checkpoint.reading.as_ref().filter(|_| !loading) else { return };
        let (file, offset) = (SnapshotFile::Current, reader.read());
        let load = context.out.load_snapshot(self.group, file, offset, bytes);
        self.loads.insert(load, Load::LastSnapshot(id));
    }

    /// Handles a loaded chunk of the previous snapshot.
    pub(in crate::raft) fn last_snapshot_loaded(
        &mut self,
        context: &mut Context<'_>,
        id: CheckpointId,
        part: &Bytes,
    ) {
        let Some(checkpoint) = self.checkpoint_of(context.out, id) else { return };
        let before = checkpoint.before;
        let Some(reader) = &mut checkpoint.reading else { return };
        let part = match reader.push(part) {
            Ok(part) => part,
            Err(error) => {
                return self.halt_on_corrupt_snapshot(context, before, &format!("{error}"));
            }
        };
        let last = reader.is_whole();
        if part.is_empty() && !last {
            // The chunk held only the file header.
            return self.load_next_chunk(context, id);
        }
        if last {
            checkpoint.reading = None;
        }
        self.send_checkpoint_update(context.out, CheckpointUpdate::SnapshotPart { id, part, last });
    }

    fn load_records(&mut self, context: &mut Context<'_>, id: CheckpointId, first: Index) {
        let Some(checkpoint) = self.checkpoint_of(context.out, id) else { return };
        let (first, last) = (first.max(checkpoint.before.next()), checkpoint.position.index);
        if first > last {
            let news = CheckpointUpdate::Records { id, records: Vec::new(), next: None };
            return self.send_checkpoint_update(context.out, news);
        }
        if let Some(record) = self.log.replaced(first).cloned() {
            return self.checkpoint_loaded(context, (id, first), &[record]);
        }
        let load = context.out.load(self.group, first, last, context.limits.load);
        self.loads.insert(load, Load::Checkpoint { id, first });
    }

    /// Handles records loaded for a checkpoint.
    pub(in crate::raft) fn checkpoint_loaded(
        &mut self,
        context: &mut Context<'_>,
        (id, first): (CheckpointId, Index),
        loaded: &[Bytes],
    ) {
        let Some(checkpoint) = self.checkpoint_of(context.out, id) else { return };
        let last = checkpoint.position.index;
        let mut records = Vec::new();
        let mut next = first;
        for record in loaded.iter().take(usize::try_from(last.since(first)).unwrap_or(0) + 1) {
            match AppendEntry::decode(record) {
                Ok(entry) => records.push((next, entry.entries.data_of(EntryKind::Normal))),
                Err(error) => {
                    return self.halt(context, format!("log record {next}: {error}"));
                }
            }
            next = next.next();
        }
        let next = Some(next).filter(|next| *next <= last);
        self.send_checkpoint_update(context.out, CheckpointUpdate::Records { id, records, next });
    }

    fn write_chunk(&mut self, context: &mut Context<'_>, id: CheckpointId, bytes: &Bytes) {
        let (limit, part) = (self.max_file_data(context.limits), self.chunk_size(context.limits));
        let max = context.limits.snapshot_parts_in_flight.get();
        let group = self.group;
        let Some(checkpoint) = self.checkpoint_of(context.out, id) else { return };
        let (found, waits) = (bytes.len() as u64, checkpoint.writer.in_flight());
        let data = checkpoint.writer.data().saturating_add(found);
        if data > limit {
            let why = SnapshotRefusal::TooLarge { limit, found: data };
            return self.end_checkpoint(context.out, &why);
        }
        if waits > 0 && waits + found > max {
            let why = SnapshotRefusal::TooFast { limit: max, found: waits + found };
            return self.end_checkpoint(context.out, &why);
        }
        checkpoint.writer.take(group, bytes, part, context.out);
    }

    fn finish_checkpoint(&mut self, context: &mut Context<'_>, id: CheckpointId) {
        if self.checkpoint_of(context.out, id).is_none() {
            return;
        }
        let SnapshotTask::Checkpoint(checkpoint) = core::mem::take(&mut self.snapshots.task) else {
            return;
        };
        let origin = Origin::Checkpoint(id);
        match checkpoint.writer.finish(self.group, context.out) {
            WriteOutcome::InMemory { position, peer_state, data } => {
                if let Err(why) = self.save_snapshot(context, (position, peer_state, data), origin)
                {
                    self.refuse_checkpoint(context.out, id, &why);
                }
            }
            WriteOutcome::OnDisk { position, peer_state, stored, last } => {
                let readback = ReadbackCheck::new((position, peer_state), stored, origin, last);
                self.snapshots.task = SnapshotTask::Verifying(Box::new(readback));
            }
        }
    }

    /// Cancels the checkpoint being built or written, if any, and reports the reason to the state
    /// machine. Writes already submitted still complete, but have no further effect.
    pub(crate) fn end_checkpoint(&mut self, out: &mut Outbox, why: &SnapshotRefusal) {
        let (id, parts) = match &self.snapshots.task {
            SnapshotTask::Checkpoint(checkpoint) => {
                (Some(checkpoint.id), checkpoint.writer.on_disk())
            }
            SnapshotTask::Verifying(readback) => (readback.origin.checkpoint(), true),
            SnapshotTask::Writing(writing) => (writing.checkpoint(), false),
            SnapshotTask::Received(_) | SnapshotTask::Idle => (None, false),
        };
        let Some(id) = id else { return };
        self.snapshots.task = SnapshotTask::Idle;
        self.loads.retain(|_, load| {
            !matches!(load, Load::Checkpoint { .. } | Load::LastSnapshot(_) | Load::Readback)
        });
        if parts && !matches!(why, SnapshotRefusal::Aside(_)) {
            out.write(self.group, LogChange::DropSnapshotParts);
        }
        self.refuse_checkpoint(out, id, why);
    }

    fn refuse_checkpoint(&self, out: &mut Outbox, id: CheckpointId, why: &SnapshotRefusal) {
        out.report(self.group, Report::SnapshotRefused(why.clone()));
        self.send_checkpoint_update(out, CheckpointUpdate::Ended { id, why: why.clone() });
    }

    pub(in crate::raft) fn send_checkpoint_update(&self, out: &mut Outbox, news: CheckpointUpdate) {
        out.push(Command::Checkpoint { group: self.group, news });
    }
}
