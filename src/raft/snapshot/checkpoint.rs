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
use super::{Body, Effect, Origin, SnapshotTask, Snapshots};
use crate::command::{CheckpointUpdate, Command, LogChange, Report, SnapshotRefusal};
use crate::event::CheckpointStep;
use crate::ids::{CheckpointId, Index};
use crate::internal::outbox::Outbox;
use crate::raft::{Env, Load, Log, Position};
use crate::wire::{AppendEntry, EntryKind, SnapshotReader};

/// The checkpoint that the state machine is building.
#[derive(Debug)]
pub(super) struct Checkpoint {
    pub(super) id: CheckpointId,
    position: Position,
    /// The last record that the previous snapshot covers.
    before: Index,
    pub(super) writer: ChunkedWriter,
    /// The reader of the previous snapshot, if that is large and the state machine is reading it.
    reading: Option<SnapshotReader>,
}

impl Snapshots {
    pub(crate) fn begin_checkpoint(
        &mut self,
        out: &mut Outbox,
        log: &Log,
        position: Position,
        writer: ChunkedWriter,
    ) {
        self.incoming = None;
        self.last_checkpoint = self.last_checkpoint.next();
        let (id, index, before) = (self.last_checkpoint, position.index, log.base().index);
        let checkpoint = Checkpoint { id, position, before, writer, reading: None };
        self.task = SnapshotTask::Checkpoint(Box::new(checkpoint));
        out.report(self.group, Report::CheckpointBegun { index });
        let frees = log.size_through(index);
        self.notify(out, CheckpointUpdate::Begun { id, index, before, frees });
    }

    /// Performs any step of a checkpoint after the first.
    pub(crate) fn take_step(&mut self, env: &mut Env<'_>, step: CheckpointStep) -> Option<Effect> {
        match step {
            CheckpointStep::Begin { .. } => {}
            CheckpointStep::LoadSnapshot(id) => self.load_last_snapshot(env, id),
            CheckpointStep::LoadRecords { id, first } => return self.read_log(env, id, first),
            CheckpointStep::Write { id, part } => self.write_chunk(env, id, &part),
            CheckpointStep::Finish(id) => return self.finish_checkpoint(env, id),
            CheckpointStep::Abandon(id) => {
                self.checkpoint_of(env.out, id)?;
                self.end_checkpoint(env.out, &SnapshotRefusal::Over);
            }
            CheckpointStep::NextPart(id) => self.load_next_chunk(env, id),
        }
        None
    }

    /// Returns the checkpoint with this id. For any other id, reports that the checkpoint has
    /// ended.
    fn checkpoint_of(&mut self, out: &mut Outbox, id: CheckpointId) -> Option<&mut Checkpoint> {
        match &mut self.task {
            SnapshotTask::Checkpoint(checkpoint) if checkpoint.id == id => Some(checkpoint),
            _ => {
                let news = CheckpointUpdate::Ended { id, why: SnapshotRefusal::Over };
                out.push(Command::Checkpoint { group: self.group, news });
                None
            }
        }
    }

    fn load_last_snapshot(&mut self, env: &mut Env<'_>, id: CheckpointId) {
        let last = self.current.as_ref().map(|snapshot| snapshot.body.clone());
        let Some(checkpoint) = self.checkpoint_of(env.out, id) else { return };
        let data = match last {
            Some(Body::OnDisk(file)) => {
                checkpoint.reading =
                    SnapshotReader::new(env.view.name, file.length, env.limits).ok();
                return self.load_next_chunk(env, id);
            }
            Some(Body::InMemory(data)) => Some(data),
            None => None,
        };
        checkpoint.reading = None;
        self.notify(env.out, CheckpointUpdate::Snapshot { id, data });
    }

    /// Loads the next chunk of the previous snapshot: one at a time, and none after the last.
    fn load_next_chunk(&mut self, env: &mut Env<'_>, id: CheckpointId) {
        let loading = self.loads.any(|load| matches!(load, Load::LastSnapshot(_)));
        let Some(checkpoint) = self.checkpoint_of(env.out, id) else { return };
        let Some(reader) = checkpoint.reading.as_ref().filter(|_| !loading) else { return };
        let (offset, bytes) = (reader.read(), env.chunk_size());
        self.loads.chunk(env, offset, bytes, Load::LastSnapshot(id));
    }

    /// Handles a loaded chunk of the previous snapshot.
    pub(super) fn last_snapshot_loaded(
        &mut self,
        env: &mut Env<'_>,
        id: CheckpointId,
        part: &Bytes,
    ) -> Option<Effect> {
        let checkpoint = self.checkpoint_of(env.out, id)?;
        let reader = checkpoint.reading.as_mut()?;
        match (reader.push(part), reader.is_complete()) {
            (Err(error), _) => return Some(Effect::corrupt(checkpoint.before, error)),
            // The chunk held only the file header.
            (Ok(part), false) if part.is_empty() => self.load_next_chunk(env, id),
            (Ok(part), last) => {
                checkpoint.reading.take_if(|_| last);
                self.notify(env.out, CheckpointUpdate::SnapshotPart { id, part, last });
            }
        }
        None
    }

    fn read_log(&mut self, env: &mut Env<'_>, id: CheckpointId, first: Index) -> Option<Effect> {
        let checkpoint = self.checkpoint_of(env.out, id)?;
        let (first, last) = (first.max(checkpoint.before.next()), checkpoint.position.index);
        if first > last {
            return self.records_loaded(env.out, id, first, &[]);
        }
        if let Some(record) = env.view.log.replaced(first).cloned() {
            return self.records_loaded(env.out, id, first, &[record]);
        }
        self.loads.records(env, first, last, Load::Checkpoint { id, first });
        None
    }

    /// Handles records loaded for a checkpoint.
    pub(crate) fn records_loaded(
        &mut self,
        out: &mut Outbox,
        id: CheckpointId,
        first: Index,
        loaded: &[Bytes],
    ) -> Option<Effect> {
        let last = self.checkpoint_of(out, id)?.position.index;
        let mut records = Vec::new();
        let mut next = first;
        for record in loaded.iter().take(usize::try_from(last.since(first)).unwrap_or(0) + 1) {
            match AppendEntry::decode(record) {
                Ok(entry) => records.push((next, entry.entries.data_of(EntryKind::Normal))),
                Err(error) => return Some(Effect::Halt(format!("log record {next}: {error}"))),
            }
            next = next.next();
        }
        let next = Some(next).filter(|next| *next <= last);
        self.notify(out, CheckpointUpdate::Records { id, records, next });
        None
    }

    fn write_chunk(&mut self, env: &mut Env<'_>, id: CheckpointId, bytes: &Bytes) {
        let (limit, part) = (env.limits.snapshot_file.get(), env.chunk_size());
        let max = env.limits.snapshot_parts_in_flight.get();
        let group = self.group;
        let Some(checkpoint) = self.checkpoint_of(env.out, id) else { return };
        let (found, waits) = (bytes.len() as u64, checkpoint.writer.in_flight());
        let data = checkpoint.writer.data().saturating_add(found);
        let limit = limit.saturating_sub(checkpoint.writer.overhead());
        if data > limit {
            let why = SnapshotRefusal::TooLarge { limit, found: data };
            return self.end_checkpoint(env.out, &why);
        }
        if waits > 0 && waits + found > max {
            let why = SnapshotRefusal::TooFast { limit: max, found: waits + found };
            return self.end_checkpoint(env.out, &why);
        }
        checkpoint.writer.take(group, bytes, part.try_into().unwrap_or(usize::MAX), env.out);
    }

    fn finish_checkpoint(&mut self, env: &mut Env<'_>, id: CheckpointId) -> Option<Effect> {
        self.checkpoint_of(env.out, id)?;
        let SnapshotTask::Checkpoint(it) = core::mem::take(&mut self.task) else { return None };
        match it.writer.finish(self.group, env.out) {
            WriteOutcome::InMemory(whole) => match self.check(env, &whole.data) {
                Ok(()) => return Some(Effect::Write(id, whole)),
                Err(why) => self.refuse_checkpoint(env.out, id, &why),
            },
            WriteOutcome::OnDisk { file, peer_state, last } => {
                let readback = ReadbackCheck::new(file, peer_state, Origin::Checkpoint(id), last);
                self.task = SnapshotTask::Verifying(Box::new(readback));
            }
        }
        None
    }

    /// Cancels the checkpoint being built or written, if any, and reports the reason to the state
    /// machine. Writes already submitted still complete, but have no further effect.
    pub(crate) fn end_checkpoint(&mut self, out: &mut Outbox, why: &SnapshotRefusal) {
        let (id, parts) = match &self.task {
            SnapshotTask::Checkpoint(checkpoint) => {
                (Some(checkpoint.id), checkpoint.writer.on_disk())
            }
            SnapshotTask::Verifying(readback) => (readback.origin.checkpoint(), true),
            SnapshotTask::Writing(writing) => (writing.origin.checkpoint(), false),
            SnapshotTask::Received(_) | SnapshotTask::Idle => (None, false),
        };
        let Some(id) = id else { return };
        self.task = SnapshotTask::Idle;
        self.loads.cancel(|load| {
            matches!(load, Load::Checkpoint { .. } | Load::LastSnapshot(_) | Load::Readback)
        });
        if parts && !matches!(why, SnapshotRefusal::Halted(_)) {
            out.write(self.group, LogChange::DropSnapshotParts);
        }
        self.refuse_checkpoint(out, id, why);
    }

    /// Like `end_checkpoint`, but spares one that is being made current. That needs only the disk's
    /// queue, and completes before any write submitted from now on.
    pub(crate) fn end_unwritten_checkpoint(&mut self, out: &mut Outbox, why: &SnapshotRefusal) {
        if !matches!(self.task, SnapshotTask::Writing(_)) {
            self.end_checkpoint(out, why);
        }
    }

    fn refuse_checkpoint(&self, out: &mut Outbox, id: CheckpointId, why: &SnapshotRefusal) {
        out.report(self.group, Report::SnapshotRefused(why.clone()));
        self.notify(out, CheckpointUpdate::Ended { id, why: why.clone() });
    }

    pub(crate) fn notify(&self, out: &mut Outbox, news: CheckpointUpdate) {
        out.push(Command::Checkpoint { group: self.group, news });
    }
}
