//! Damage to a stream's only replica, which nothing can repair.
//!
//! Messages that cannot be read leave the index, so that reads pass over them. The store keeps
//! their bytes. If the log may have lost its end, the stream skips the sequences that it may have
//! assigned there.

use alloc::format;

use bytes::Bytes;

use crate::context::Context;
use crate::event::{Damage, LostMessages};
use crate::ids::{Index, LoadId};
use crate::stream::index::{Deleted, Ranges};
use crate::stream::{Notice, Phase, Stream};
use crate::wire::DeleteRange;

/// The sequences skipped after the loss of a log's end: more than one segment has messages.
const SKIPPED_SEQUENCES: u64 = 1_000_000;

impl Stream {
    /// Completes a read as if the lost messages were deleted, and reports them, if this is the only
    /// replica. Returns whether it is.
    pub(in crate::stream) fn pass_over_lost(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        lost: &LostMessages,
    ) -> bool {
        let (sole, restoring) = match &mut self.phase {
            Phase::Restoring(restore) if restore.reads(load) => (self.others.is_empty(), true),
            Phase::Current => (self.members.is_empty(), false),
            _ => (false, false),
        };
        if !sole || !context.pace.options.repair_logs {
            return false;
        }
        self.finish_applying(context);
        let LostMessages { first, last, .. } = *lost;
        let index = &self.contents.index;
        let stored =
            core::iter::successors(index.at_or_after(first), |at| index.at_or_after(at.next()));
        if index.require_each(stored.take_while(|at| *at <= last)).is_err() || self.is_applying() {
            // A later read finds the same loss, and the pages in memory.
            self.handle_read_failed(context, load, &lost.damage.what);
            return true;
        }
        if let Phase::Restoring(restore) = &mut self.phase {
            restore.passed_over = true;
        }
        let index = &mut self.contents.index;
        if restoring || index.count(first, last) > 0 {
            index.remove_deleted([Deleted::Run(first, last)], &mut Ranges::default());
            let what = format!(
                "{}; messages {first} to {last} are not served, because no other replica has them",
                lost.damage.what
            );
            self.notices.push_back(Notice::StoreDamaged(Damage { what, ..lost.damage.clone() }));
            self.notices.push_back(Notice::Renewing);
        }
        let next = if restoring { Some(last.next()) } else { index.at_or_after(last.next()) };
        self.handle_read(context, load, &[], next);
        true
    }

    /// The last record that is at least partly applied.
    pub(crate) fn begun(&self) -> Index {
        self.contents.applied.index.plus(u64::from(self.contents.applied.entries > 0))
    }

    /// Returns the entry that skips the sequences which lost records may have assigned, and reports
    /// them. A mirror needs none: it copies those messages again.
    pub(crate) fn skip_lost_sequences(&mut self) -> Option<Bytes> {
        if self.config.mirror.is_some() {
            return None;
        }
        let first = self.contents.index.last().next();
        let next = first.plus(SKIPPED_SEQUENCES);
        let what = format!(
            "any messages from {first} on are lost, and no other replica has them; \
             the stream continues at {next}"
        );
        let damage = Damage { file: "log".into(), offset: None, what };
        self.notices.push_back(Notice::StoreDamaged(damage));
        Some(DeleteRange::new(first, SKIPPED_SEQUENCES).to_bytes())
    }
}
