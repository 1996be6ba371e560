//! Decides whether a stream's index is [paged](super::index) and saved, and handles the results of its reads.

use alloc::format;
use alloc::vec::Vec;

use super::Stream;
use super::contents::Contents;
use crate::command::{Command, PageOperation};
use crate::ids::LoadId;
use crate::internal::context::Context;
use crate::internal::outbox::Outbox;
use crate::internal::work::Exhausted;
use crate::wire::{AppendEntry, EntryKind, Op, StorageType, StreamMessageView};

/// The entries of a waiting record whose pages are read together.
const READ_AHEAD: usize = 16;
/// A bucket keeps a message in memory for each key, up to this multiple of the resident messages.
const MAX_KEYS_PER_RESIDENT: u64 = 16;

impl Contents {
    /// Saves the index if that is due, and the store has been sent all its changes.
    fn save_index(&mut self, context: &mut Context<'_>, interval: u64, is_stored: bool) {
        let may_save =
            context.common.disk.pages && is_stored && !self.schedules.needs_all_messages();
        if !self.index.is_save_due(context.now, interval, may_save.then_some(self.erased_at)) {
            return;
        }
        // A start takes ids and TTLs from the summaries, and needs the id of the last message.
        let ids = self.dedupe.oldest(context.wall_time().as_timestamp());
        let tracked = ids.into_iter().chain(self.lifetimes.oldest(&self.index));
        if let Some(index) = self.index.save(tracked.fold(self.index.last(), Ord::min)) {
            context
                .out
                .push(Command::Page { group: self.group, operation: PageOperation::Save(index) });
        }
    }

    /// Checks that the message which a new one evicts from its subject is not in a page.
    #[inline]
    pub(super) fn require_evicted(&self, subject: &[u8]) -> Result<(), Exhausted> {
        if !self.index.is_paging() || self.only_adds() {
            return Ok(());
        }
        self.retention.evicted_by(&self.index, subject).map_or(Ok(()), |it| self.index.require(it))
    }

    /// Has the pages read from which a record's next messages will probably evict, while it waits for
    /// one. Writes to random keys would otherwise wait for one read after the other.
    pub(super) fn read_ahead(&self, context: &Context<'_>, record: &AppendEntry) {
        if self.retention.per_subject.is_none() || !self.index.awaits_page() {
            return;
        }
        let entries = record.entries.views().filter(|(kind, _)| *kind == EntryKind::Normal);
        for (_, data) in entries.skip(self.applied.entries as usize).take(READ_AHEAD) {
            if Op::of(data) == Ok(Op::Message)
                && let Ok(message) =
                    StreamMessageView::decode(data, &mut Vec::new(), context.limits)
            {
                _ = self.require_evicted(message.subject);
            }
        }
    }
}

impl Stream {
    /// Writes the pages that exceed the index's memory, and reads those that it needs.
    pub(crate) fn exchange_pages(&mut self, context: &mut Context<'_>) {
        let is_file = self.config.storage == StorageType::File;
        let Some(resident) = context.common.resident_messages().filter(|_| is_file) else { return };
        let resident = resident.min(context.common.allowed.resident_messages.unwrap_or(u64::MAX));
        let index = &mut self.contents.index;
        // A key takes far more memory than its message, and a write to it would wait for the page.
        let keys = if self.config.max_msgs_per_subject > 0 { index.subjects() as u64 } else { 0 };
        let resident = keys.clamp(resident, resident.saturating_mul(MAX_KEYS_PER_RESIDENT));
        index.write_pages((context.out, self.group), context.now, resident);
        if index.is_paging() {
            context.common.paging.insert(self.group);
            let is_stored = self.is_current() && self.is_between_records();
            self.contents.save_index(context, resident, is_stored);
            self.contents.index.read_pages(context.out, self.group);
        }
    }

    /// Issues the reads of the pages that the index's readers need. Returns whether it has pages.
    pub(crate) fn read_pages(&mut self, out: &mut Outbox) -> bool {
        self.contents.index.read_pages(out, self.group);
        self.contents.index.is_paging()
    }

    /// Handles the result of a read, if it is that of a page.
    pub(crate) fn handle_page(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        result: Result<&[u8], &str>,
    ) {
        if !self.contents.index.reads_page(load) || self.stopped().is_some() {
            return;
        }
        let index = &mut self.contents.index;
        let read = |page| index.page_read(context.now, load, page).ok_or("wrong checksum");
        match result.and_then(read) {
            Ok(()) => {
                self.suspension.hasten_step(context.now);
                self.with_restore(context, |restore, turn| restore.reconcile(turn));
            }
            Err(why) => {
                // The replica's successor must not load the same page.
                context
                    .out
                    .push(Command::Page { group: self.group, operation: PageOperation::Forget });
                self.stop(
                    context,
                    format!("a page of the index cannot be read, so it must be built again: {why}"),
                );
            }
        }
    }
}
