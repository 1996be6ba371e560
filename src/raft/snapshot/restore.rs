//! Passes a snapshot to the state machine: a small one in one piece, a large one in chunks. Each
//! chunk is read from disk once the state machine has consumed the previous one.

use alloc::boxed::Box;

use bytes::Bytes;

use super::{Effect, Installed, Snapshot, Snapshots};
use crate::ids::Index;
use crate::raft::apply_progress::ApplyProgress;
use crate::raft::{Env, Load, Position};
use crate::wire::SnapshotReader;

/// A large snapshot that is being passed to the state machine.
#[derive(Debug)]
pub(crate) struct StateRestore {
    position: Position,
    reader: SnapshotReader,
    /// Bytes of data delivered so far.
    delivered: u64,
    next: Next,
}

#[derive(Debug)]
enum Next {
    /// The next chunk is being read.
    Loading,
    /// The next chunk is ready.
    Ready(Bytes),
    /// The state machine has not consumed the previous chunk.
    Awaited,
}

impl Snapshots {
    /// Requires the state machine to restore the newest snapshot before it applies more records.
    pub(crate) fn schedule_restore(&mut self, applies: &mut ApplyProgress) {
        self.cancel_restore();
        self.to_restore = self.newest().cloned();
        if let Some(snapshot) = &self.to_restore {
            applies.expect_report(snapshot.position.index);
        }
    }

    /// Cancels any pending or partial restore.
    pub(super) fn cancel_restore(&mut self) {
        (self.to_restore, self.restore) = (None, None);
        self.loads.cancel(|load| *load == Load::Restore);
    }

    /// Whether a snapshot, or part of one, has yet to be passed to the state machine.
    pub(crate) const fn restore_pending(&self) -> bool {
        self.to_restore.is_some() || self.restore.is_some()
    }

    /// Takes the snapshot to restore, if there is one and the state machine `admits` it.
    pub(crate) fn take_scheduled(&mut self, admits: impl FnOnce() -> bool) -> Option<Snapshot> {
        self.to_restore.take_if(|_| admits())
    }

    /// Takes the next chunk for the state machine, once it is loaded.
    pub(crate) fn take_chunk(&mut self) -> Option<Installed> {
        let restore = self.restore.as_mut()?;
        let Next::Ready(data) = &mut restore.next else { return None };
        let (position, offset, data) = (restore.position, restore.delivered, core::mem::take(data));
        (restore.next, restore.delivered) = (Next::Awaited, offset + data.len() as u64);
        let last = self.restore.take_if(|restore| restore.reader.is_complete()).is_some();
        Some(Installed { position, offset, data, last })
    }

    /// Whether the unconsumed chunk belongs to snapshot `index` and ends at byte `through`.
    pub(crate) fn has_delivered(&self, index: Index, through: u64) -> bool {
        let awaited = self.restore.as_ref().filter(|it| matches!(it.next, Next::Awaited));
        awaited.is_some_and(|it| (it.position.index, it.delivered) == (index, through))
    }

    pub(crate) fn begin_restore(
        &mut self,
        env: &mut Env<'_>,
        snapshot: &Snapshot,
    ) -> Option<Effect> {
        let (position, next) = (snapshot.position, Next::Awaited);
        self.restore = match SnapshotReader::new(env.view.name, snapshot.bytes(), env.limits) {
            Ok(reader) => Some(Box::new(StateRestore { position, reader, delivered: 0, next })),
            Err(error) => return Some(Effect::corrupt(position.index, error)),
        };
        self.load_restore_chunk(env);
        None
    }

    pub(crate) fn load_restore_chunk(&mut self, env: &mut Env<'_>) {
        let Some(restore) = &mut self.restore else { return };
        restore.next = Next::Loading;
        let bytes = env.chunk_size();
        self.loads.chunk(env, restore.reader.read(), bytes, Load::Restore);
    }

    /// Handles a chunk that was read for the state machine.
    pub(super) fn restore_loaded(&mut self, env: &mut Env<'_>, part: &Bytes) -> Option<Effect> {
        let restore = self.restore.as_mut()?;
        // The hash is checked with the last chunk, so the state machine receives the end only of a
        // valid snapshot.
        match restore.reader.push(part) {
            Err(error) => return Some(Effect::corrupt(restore.position.index, error)),
            Ok(data) if !data.is_empty() || restore.reader.is_complete() => {
                restore.next = Next::Ready(data)
            }
            // The chunk held only the file header.
            Ok(_) => self.load_restore_chunk(env),
        }
        None
    }
}
