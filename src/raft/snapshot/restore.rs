//! A snapshot for the machine: a small one is handed out whole, a large one in parts, each read from
//! the disk when the machine has taken the one before.

use alloc::boxed::Box;
use alloc::format;

use bytes::Bytes;

use super::{Body, Installed, Snapshot};
use crate::command::SnapshotFile;
use crate::ids::{ByteCount, Index};
use crate::raft::catchup::leader::Load;
use crate::raft::{Context, Position, Raft, State};
use crate::wire::SnapshotReader;

/// A large snapshot that is being handed out.
#[derive(Debug)]
pub(in crate::raft) struct StateRestore {
    position: Position,
    reader: SnapshotReader,
    /// Bytes of data that were handed out.
    delivered: u64,
    next: Next,
}

#[derive(Debug)]
enum Next {
    /// It is being read.
    Loading,
    /// It is here.
    Ready(Bytes),
    /// The machine has not taken the one before.
    Awaited,
}

impl Raft {
    /// The machine has to take the newest snapshot on before it applies more.
    pub(in crate::raft) fn schedule_restore(&mut self) {
        self.cancel_restore();
        self.to_restore = self.newest_snapshot().cloned();
        if let Some(index) = self.to_restore.as_ref().map(|snapshot| snapshot.position.index) {
            self.apply_progress.expect_report(index);
        }
    }

    /// What it was to be handed of a snapshot it is not.
    pub(in crate::raft) fn cancel_restore(&mut self) {
        (self.to_restore, self.restore) = (None, None);
        self.loads.retain(|_, load| !matches!(load, Load::Restore));
    }

    /// Whether the machine was not handed all of a snapshot.
    pub(in crate::raft) const fn restore_pending(&self) -> bool {
        self.to_restore.is_some() || self.restore.is_some()
    }

    /// The leader's snapshot that the machine has to take on before it applies more, once; or the
    /// next part of it.
    pub fn take_installed(&mut self, context: &mut Context<'_>) -> Option<Installed> {
        let aside = matches!(self.state, State::Halted(_));
        if self.to_restore.is_some() && !aside && self.apply_progress.admits_snapshot() {
            let Snapshot { position, body, .. } = self.to_restore.take()?;
            match body {
                Body::InMemory(data) => {
                    return Some(Installed { position, offset: 0, data, last: true });
                }
                Body::OnDisk(stored) => self.begin_restore(context, position, stored.length),
            }
        }
        let restore = self.restore.as_mut()?;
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
            self.restore = None;
        }
        Some(Installed { position, offset, data, last })
    }

    fn begin_restore(&mut self, context: &mut Context<'_>, position: Position, length: u64) {
        match SnapshotReader::new(&self.name, length, context.limits) {
            Ok(reader) => {
                let next = Next::Awaited;
                self.restore =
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
        let Some(restore) = &mut self.restore else { return };
        restore.next = Next::Loading;
        let (file, offset) = (SnapshotFile::Current, restore.reader.read());
        let load = context.out.load_snapshot(self.group, file, offset, bytes);
        self.loads.insert(load, Load::Restore);
    }

    /// A part that was read for the machine.
    pub(in crate::raft) fn restore_chunk_loaded(
        &mut self,
        context: &mut Context<'_>,
        part: &Bytes,
    ) {
        let Some(restore) = &mut self.restore else { return };
        let index = restore.position.index;
        let data = match restore.reader.push(part) {
            Ok(data) => data,
            Err(error) => {
                return self.halt_on_corrupt_snapshot(context, index, &format!("{error}"));
            }
        };
        // With the last part the hash is checked: the machine gets the end of what is good alone.
        match data.is_empty() && !restore.reader.is_whole() {
            // The head of the file, and nothing else.
            true => self.load_restore_chunk(context),
            false => restore.next = Next::Ready(data),
        }
    }

    /// The machine has taken a part in.
    pub fn machine_took_part(&mut self, context: &mut Context<'_>, index: Index, through: u64) {
        if let Some(restore) = &self.restore
            && (restore.position.index, restore.delivered) == (index, through)
            && matches!(restore.next, Next::Awaited)
        {
            self.load_restore_chunk(context);
        }
    }

    /// What was verified at the start is something else now: what the group promised may be gone.
    pub(in crate::raft) fn halt_on_corrupt_snapshot(
        &mut self,
        context: &mut Context<'_>,
        index: Index,
        what: &str,
    ) {
        self.restore = None;
        self.halt(context, format!("the snapshot of {index} is damaged: {what}"));
    }
}
