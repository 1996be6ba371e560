//! Reads back a snapshot that was written in chunks before it replaces the previous one, to verify
//! that the disk holds what was submitted.
//!
//! No vote or ack depends on it until then, so a snapshot that fails is discarded and the previous
//! one is kept.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use bytes::Bytes;

use super::writer::StoredFile;
use super::{Body, Origin, Snapshot, SnapshotTask};
use crate::command::{CheckpointUpdate, LogChange, SnapshotFile, SnapshotRefusal};
use crate::event::{Damage, Damaged};
use crate::ids::{ByteCount, WriteId};
use crate::raft::catchup::leader::Load;
use crate::raft::{Context, Position, Raft};
use crate::wire::{SnapshotId, SnapshotReader, WireError};

/// A chunked file that becomes the current snapshot once it is verified.
#[derive(Debug)]
pub(in crate::raft) struct ReadbackCheck {
    position: Position,
    peer_state: Bytes,
    stored: StoredFile,
    pub(in crate::raft) origin: Origin,
    /// The write of the file's last chunk.
    last: WriteId,
    /// The readback's progress, once the file is durable.
    reading: Option<SnapshotReader>,
}

impl ReadbackCheck {
    pub(in crate::raft) fn new(
        (position, peer_state): (Position, Bytes),
        stored: StoredFile,
        origin: Origin,
        last: WriteId,
    ) -> Self {
        Self { position, peer_state, stored, origin, last, reading: None }
    }

    pub(in crate::raft) const fn id(&self) -> SnapshotId {
        let (index, term) = (self.position.index, self.position.term);
        SnapshotId { index, term, length: self.stored.length, seal: self.stored.seal }
    }

    pub(in crate::raft) fn is_of(&self, of: &SnapshotId) -> bool {
        self.origin == Origin::Leader && self.id() == *of
    }

    pub(in crate::raft) const fn peer_state(&self) -> &Bytes {
        &self.peer_state
    }
}

impl Raft {
    /// Handles completed writes, which may include snapshot chunks.
    pub(in crate::raft) fn chunks_written(&mut self, context: &mut Context<'_>, through: WriteId) {
        match &mut self.snapshots.task {
            SnapshotTask::Checkpoint(checkpoint) => {
                let id = checkpoint.id();
                if let Some(bytes) = checkpoint.writer.written(through) {
                    self.send_checkpoint_update(
                        context.out,
                        CheckpointUpdate::Written { id, bytes },
                    );
                }
            }
            SnapshotTask::Verifying(readback)
                if readback.reading.is_none() && readback.last <= through =>
            {
                self.begin_reading_back(context);
            }
            _ => {}
        }
        self.incoming_written(context, through);
    }

    /// Starts the readback once the entire file is durable.
    pub(in crate::raft) fn begin_reading_back(&mut self, context: &mut Context<'_>) {
        let SnapshotTask::Verifying(readback) = &mut self.snapshots.task else { return };
        match SnapshotReader::new(&self.name, readback.stored.length, context.limits) {
            Ok(reader) => readback.reading = Some(reader),
            Err(error) => return self.verification_failed(context, format!("{error}")),
        }
        self.read_back(context);
    }

    fn read_back(&mut self, context: &mut Context<'_>) {
        let bytes = ByteCount::new(self.chunk_size(context.limits) as u64);
        let SnapshotTask::Verifying(readback) = &self.snapshots.task else { return };
        let Some(reader) = &readback.reading else { return };
        let (file, offset) = (SnapshotFile::Parts, reader.read());
        let load = context.out.load_snapshot(self.group, file, offset, bytes);
        self.loads.insert(load, Load::Readback);
    }

    /// Handles a chunk that was read back.
    pub(in crate::raft) fn readback_loaded(&mut self, context: &mut Context<'_>, part: &Bytes) {
        let SnapshotTask::Verifying(readback) = &mut self.snapshots.task else { return };
        let Some(reader) = &mut readback.reading else { return };
        match reader.push(part) {
            Err(error) => self.verification_failed(context, format!("{error}")),
            Ok(_) if !reader.is_whole() => self.read_back(context),
            Ok(_) => {
                let SnapshotTask::Verifying(readback) = core::mem::take(&mut self.snapshots.task)
                else {
                    return;
                };
                self.finish_readback(context, *readback);
            }
        }
    }

    fn finish_readback(&mut self, context: &mut Context<'_>, mut readback: ReadbackCheck) {
        let Some(reader) = readback.reading.take() else { return };
        if let Err(error) = readback.verify(reader) {
            self.snapshots.task = SnapshotTask::Verifying(Box::new(readback));
            return self.verification_failed(context, error);
        }
        if readback.origin == Origin::Leader && !self.may_install(context, &readback) {
            context.out.write(self.group, LogChange::DropSnapshotParts);
            return;
        }
        let ReadbackCheck { position, peer_state, stored, origin, .. } = readback;
        let Position { index, term } = position;
        let change = LogChange::PlaceSnapshot { index, term, length: stored.length };
        let snapshot = Snapshot { position, peer_state, body: Body::OnDisk(stored) };
        self.put_snapshot(context, change, snapshot, None, origin);
    }

    /// Whether a snapshot received from the leader is being read back.
    pub(super) fn verifies_incoming(&self) -> bool {
        matches!(&self.snapshots.task, SnapshotTask::Verifying(readback)
            if readback.origin == Origin::Leader)
    }

    /// Discards a file that is unreadable or differs from what was written.
    pub(in crate::raft) fn verification_failed(&mut self, context: &mut Context<'_>, what: String) {
        if self.verifies_incoming() {
            return self.incoming_verification_failed(context, what);
        }
        let damage = Damage { file: "snapshot".into(), offset: None, what: what.clone() };
        self.note_damage(context, Damaged::Snapshot(damage));
        self.end_checkpoint(context.out, &SnapshotRefusal::Unreadable(what));
    }
}

impl ReadbackCheck {
    fn verify(&self, reader: SnapshotReader) -> Result<(), String> {
        let describe = |error: WireError| format!("{error}");
        let (head, seal) = reader.finish().map_err(describe)?;
        let found = Position { index: head.last_index, term: head.last_term };
        let same = found == self.position
            && seal == self.stored.seal
            && head.peer_state == self.peer_state;
        if same { Ok(()) } else { Err("the file differs from what was written".into()) }
    }
}
