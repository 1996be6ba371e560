//! Decides whether a stream's index is [paged](super::index), and handles the results of its reads.

use alloc::format;

use super::Stream;
use crate::context::Context;
use crate::ids::LoadId;
use crate::outbox::Outbox;
use crate::wire::{RetentionPolicy, StorageType};

impl Stream {
    /// Writes the pages that exceed the index's memory, and reads those that it needs.
    pub(crate) fn exchange_pages(&mut self, context: &mut Context<'_>) {
        let Some(mut resident) = context.pace.resident_messages else { return };
        let index = &mut self.contents.index;
        // The other streams remove old messages all the time, and would wait for a read each time.
        if self.config.storage != StorageType::File
            || self.config.retention != RetentionPolicy::Limits
            || self.config.max_msgs_per_subject > 0
        {
            (resident, _) = (u64::MAX, index.require_all());
        }
        index.write_pages((context.out, self.group), context.now, resident);
        if index.is_paging() {
            context.pace.paging.insert(self.group);
            index.read_pages(context.out, self.group);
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
            Ok(()) => self.suspension.hasten_step(context.now),
            Err(why) => self.stop(
                context,
                format!("a page of the index cannot be read, and a restart rebuilds it: {why}"),
            ),
        }
    }
}
