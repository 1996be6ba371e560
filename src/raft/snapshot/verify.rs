//! Reads back a snapshot that was written in chunks before it replaces the previous one, to verify
//! that the disk holds what was submitted.
//!
//! No vote or ack depends on it until then, so a snapshot that fails is discarded and the previous
//! one is kept.

use alloc::format;

use bytes::Bytes;

use super::writer::StoredFile;
use super::{Body, Effect, Origin, Snapshot, SnapshotTask, Snapshots};
use crate::command::CheckpointUpdate;
use crate::ids::WriteId;
use crate::raft::{Env, Load, Position};
use crate::wire::{SnapshotHead, SnapshotId, SnapshotReader};

/// A chunked file that becomes the current snapshot once it is verified.
#[derive(Debug)]
pub(super) struct ReadbackCheck {
    pub(super) id: SnapshotId,
    peer_state: Bytes,
    pub(super) origin: Origin,
    /// The write of the file's last chunk.
    last: WriteId,
    /// The readback's progress, once the file is durable.
    reading: Option<SnapshotReader>,
}

impl ReadbackCheck {
    pub(super) fn new(id: SnapshotId, peer_state: Bytes, origin: Origin, last: WriteId) -> Self {
        Self { id, peer_state, origin, last, reading: None }
    }
}

impl Snapshots {
    /// Handles completed writes, which may include snapshot chunks.
    pub(crate) fn chunks_written(&mut self, env: &mut Env<'_>, through: WriteId) -> Option<Effect> {
        match &mut self.task {
            SnapshotTask::Checkpoint(checkpoint) => {
                let (id, bytes) = (checkpoint.id, checkpoint.writer.written(through)?);
                self.notify(env.out, CheckpointUpdate::Written { id, bytes });
                None
            }
            SnapshotTask::Verifying(it) if it.reading.is_none() && it.last <= through => {
                self.read_back(env)
            }
            _ => None,
        }
    }

    /// Loads the next chunk of a file that is entirely durable.
    pub(super) fn read_back(&mut self, env: &mut Env<'_>) -> Option<Effect> {
        let SnapshotTask::Verifying(readback) = &mut self.task else { return None };
        let begin = || SnapshotReader::new(env.view.name, readback.id.length, env.limits);
        let offset = match readback.reading.take().map_or_else(begin, Ok) {
            Ok(reader) => readback.reading.insert(reader).read(),
            Err(error) => return Some(Effect::Unreadable(format!("{error}"))),
        };
        self.loads.chunk(env, offset, env.chunk_size(), Load::Readback);
        None
    }

    /// Handles a chunk that was read back.
    pub(super) fn readback_loaded(&mut self, env: &mut Env<'_>, part: &Bytes) -> Option<Effect> {
        let SnapshotTask::Verifying(readback) = &mut self.task else { return None };
        let reader = readback.reading.as_mut()?;
        let read = match reader.push(part) {
            Ok(_) if !reader.is_complete() => return self.read_back(env),
            Ok(_) => readback.reading.take()?.finish(),
            Err(error) => Err(error),
        };
        let (SnapshotId { index, term, length, seal }, origin) = (readback.id, readback.origin);
        let peer_state = readback.peer_state.clone();
        let head = SnapshotHead { last_index: index, last_term: term, peer_state };
        Some(match read {
            Ok((found, hash)) if found == head && hash == seal => {
                let (position, peer_state) = (Position { index, term }, head.peer_state);
                let body = Body::OnDisk(StoredFile { length, seal });
                self.task = SnapshotTask::Idle;
                Effect::Place(Snapshot { position, peer_state, body }, origin)
            }
            Ok(_) => Effect::Unreadable("the file differs from what was written".into()),
            Err(error) => Effect::Unreadable(format!("{error}")),
        })
    }

    /// Whether a snapshot received from the leader is being read back.
    pub(super) fn verifies_incoming(&self) -> bool {
        matches!(&self.task, SnapshotTask::Verifying(readback) if readback.origin == Origin::Leader)
    }
}
