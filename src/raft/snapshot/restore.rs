//! Passes a snapshot to the state machine: a small one in one piece, a large one in chunks. Each
//! chunk is read from disk once the state machine has consumed the previous one.

use alloc::boxed::Box;
use alloc::format;

use bytes::Bytes;

use super::{Body, Installed, Snapshot};
use crate::command::SnapshotFile;
use crate::ids::{ByteCount, Index};
use crate::raft::catchup::leader::Load;
use crate::raft::{Context, Position, Raft, State};
use crate::wire::SnapshotReader;

/// A large snapshot that is being passed to the state machine.
#[derive(Debug)]
pub(in crate::raft) struct StateRestore {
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

impl Raft {
    /// Requires the state machine to restore the newest snapshot before it applies more records.
    pub(in crate::raft) fn schedule_restore(&mut self) {
        self.cancel_restore();
        self.snapshots.to_restore = self.newest_snapshot().cloned();
        if let Some(index) =
            self.snapshots.to_restore.as_ref().map(|snapshot| snapshot.position.index)
        {
            self.apply_progress.expect_report(index);
        }
    }

    /// Cancels any pending or partial restore.
    pub(in crate::raft) fn cancel_restore(&mut self) {
        (self.snapshots.to_restore, self.snapshots.restore) = (None, None);
        self.loads.retain(|_, load| !matches!(load, Load::Restore));
    }

    /// Whether a snapshot, or part of one, has yet to be passed to the state machine.
    pub(crate) const fn restore_pending(&self) -> bool {
        self.snapshots.to_restore.is_some() || self.snapshots.restore.is_some()
    }

    /// Returns the snapshot that the state machine must restore before it applies more records, or
    /// its next chunk. Each is returned once.
    pub fn take_installed(&mut self, context: &mut Context<'_>) -> Option<Installed> {
        let aside = matches!(self.state, State::Halted(_));
        if self.snapshots.to_restore.is_some() && !aside && self.apply_progress.admits_snapshot() {
            let Snapshot { position, body, .. } = self.snapshots.to_restore.take()?;
            match body {
                Body::InMemory(data) => {
                    return Some(Installed { position, offset: 0, data, last: true });
                }
                Body::OnDisk(stored) => self.begin_restore(context, position, stored.length),
            }
        }
        let restore = self.snapshots.restore.as_mut()?;
        if !matches!(restore.next, Next::Ready(_)) {
            return None;
        }
        let Next::Ready(data) = core::mem::replace(&mut restore.next, Next::Awaited) else {
            return None;
        };
        let (position, offset) = (restore.position, restore.delivered);
        restore.delivered += data.len() as u64;
        let last = restore.reader.is_whole();
        if last {
            self.snapshots.restore = None;
        }
        Some(Installed { position, offset, data, last })
    }

    fn begin_restore(&mut self, context: &mut Context<'_>, position: Position, length: u64) {
        match SnapshotReader::new(&self.name, length, context.limits) {
            Ok(reader) => {
                let next = Next::Awaited;
                self.snapshots.restore =
                    Some(Box::new(StateRestore { position, reader, delivered: 0, next }));
                self.load_restore_chunk(context);
            }
            Err(error) => {
                self.halt_on_corrupt_snapshot(context, position.index, &format!("{error}"))
            }
        }
    }

    fn load_restore_chunk(&mut self, context: &mut Context<'_>) {
        let bytes = ByteCount::new(self.chunk_size(context.limits) as u64);
        let Some(restore) = &mut self.snapshots.restore else { return };
        restore.next = Next::Loading;
        let (file, offset) = (SnapshotFile::Current, restore.reader.read());
        let load = context.out.load_snapshot(self.group, file, offset, bytes);
        self.loads.insert(load, Load::Restore);
    }

    /// Handles a chunk that was read for the state machine.
    pub(in crate::raft) fn restore_chunk_loaded(
        &mut self,
        context: &mut Context<'_>,
        part: &Bytes,
    ) {
        let Some(restore) = &mut self.snapshots.restore else { return };
        let index = restore.position.index;
        let data = match restore.reader.push(part) {
            Ok(data) => data,
            Err(error) => {
                return self.halt_on_corrupt_snapshot(context, index, &format!("{error}"));
            }
        };
        // The hash is checked with the last chunk, so the state machine receives the end only of a
        // valid snapshot.
        match data.is_empty() && !restore.reader.is_whole() {
            // The chunk held only the file header.
            true => self.load_restore_chunk(context),
            false => restore.next = Next::Ready(data),
        }
    }

    /// Notes that the state machine has consumed the data of snapshot `index` up to byte `through`.
    pub fn machine_took_part(&mut self, context: &mut Context<'_>, index: Index, through: u64) {
        if let Some(restore) = &self.snapshots.restore
            && (restore.position.index, restore.delivered) == (index, through)
            && matches!(restore.next, Next::Awaited)
        {
            self.load_restore_chunk(context);
        }
    }

    /// Halts because a snapshot that was verified earlier is now corrupt, so acknowledged data may
    /// be lost.
    pub(in crate::raft) fn halt_on_corrupt_snapshot(
        &mut self,
        context: &mut Context<'_>,
        index: Index,
        what: &str,
    ) {
        self.snapshots.restore = None;
        self.halt(context, format!("the snapshot of {index} is damaged: {what}"));
    }
}
