//! Reads one state of a stream for a backup, while the stream goes on.
//!
//! The disk pins that state of the store, so the reads do not consult the index.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::fmt::Display;

use super::Stream;
use super::read::decode;
use crate::command::{Command, Message, PinOperation};
use crate::event::StoredMessage;
use crate::ids::{ByteCount, LoadId, Sequence};
use crate::internal::context::Context;
use crate::internal::sorted::{SortedSet, sort_by_key};
use crate::wire::{ApiError, KnownId};

/// A state of the store that the disk keeps readable; `None` if the disk has no pins.
pub(crate) type Pin = Option<u64>;

/// The result of a backup's read.
#[derive(Debug)]
pub(crate) struct BackupRead {
    pub(crate) id: LoadId,
    /// The messages, and the sequence at which to go on unless the range is complete.
    pub(crate) result: Result<(Vec<Message>, Option<Sequence>), ApiError>,
}

/// A stream's reads for backups. Each backup has one at a time.
#[derive(Debug, Default)]
pub(super) struct BackupReads {
    waiting: SortedSet<LoadId>,
    done: VecDeque<BackupRead>,
}

impl Stream {
    /// Whether the store has exactly the messages of the index, once it has performed its changes.
    pub(crate) fn may_pin(&self) -> bool {
        self.is_current() && self.is_between_records()
    }

    /// Has the disk keep the current messages readable, until [`release_pin`](Self::release_pin).
    pub(crate) fn pin(&self, context: &mut Context<'_>) -> Pin {
        let pin = context.common.disk.pins.then(|| context.out.unused_load().get())?;
        context.out.push(Command::Pin { group: self.group, pin, operation: PinOperation::Take });
        Some(pin)
    }

    pub(crate) fn release_pin(&self, context: &mut Context<'_>, pin: u64) {
        context.out.push(Command::Pin { group: self.group, pin, operation: PinOperation::Release });
    }

    /// Starts to read the first messages of a range. [`take_backup_read`](Self::take_backup_read) returns them.
    pub(crate) fn read_for_backup(
        &mut self,
        context: &mut Context<'_>,
        pin: Pin,
        (first, last): (Sequence, Sequence),
        bytes: ByteCount,
    ) -> LoadId {
        let (messages, bytes) = (context.limits.read_messages, bytes.min(context.limits.load));
        let id = match pin {
            Some(pin) => {
                let (id, group) = (context.out.next_load(self.group), self.group);
                let operation = PinOperation::Read { id, first, last, messages, bytes };
                context.out.push(Command::Pin { group, pin, operation });
                id
            }
            None => self.contents.store.read(context.out, (first, last), messages, bytes),
        };
        self.backup_reads.get_or_insert_default().waiting.insert(id);
        id
    }

    /// Completes a read, if it is one of a backup.
    pub(super) fn complete_backup_read(
        &mut self,
        context: &Context<'_>,
        id: LoadId,
        result: Result<(&[StoredMessage], Option<Sequence>), &str>,
    ) {
        let Some(reads) = &mut self.backup_reads else { return };
        if reads.waiting.remove(&id) {
            let error = |why: &dyn Display| ApiError::STREAM_GENERAL.with(&[("err", why)]);
            let result = result.map_err(|why| error(&why)).and_then(|(stored, next)| {
                let messages = stored.iter().map(|stored| decode(stored, context.limits));
                Ok((messages.collect::<Result<_, _>>().map_err(|why| error(&why))?, next))
            });
            reads.done.push_back(BackupRead { id, result });
        }
    }

    pub(crate) fn take_backup_read(&mut self) -> Option<BackupRead> {
        self.backup_reads.as_mut()?.done.pop_front()
    }

    /// The ids in the duplicate window whose messages are removed or `omitted`, in the order of their sequences.
    pub(crate) fn ids_for_backup(
        &self,
        context: &Context<'_>,
        omitted: &SortedSet<Sequence>,
    ) -> Vec<KnownId> {
        let ids = self.contents.dedupe.current(self.contents.window_time(context)).copied();
        let is_missing = |at| !self.contents.index.contains(at) || omitted.contains(&at);
        let mut ids: Vec<_> = ids.filter(|id| is_missing(id.sequence)).collect();
        sort_by_key(&mut ids, |id| id.sequence);
        ids
    }
}
