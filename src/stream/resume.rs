//! Continues a record whose removals take more than one step.
//!
//! Invariant: the store receives the same changes as if the record had been applied at once, so a
//! crash never leaves half of a removal. Only the index shows the steps, and reads wait until the
//! record is applied. Raft goes on meanwhile, and a leader accepts further proposals.

use alloc::boxed::Box;

use bytes::Bytes;

use super::Stream;
use super::changes::Changes;
use crate::ids::{Index, Sequence};
use crate::internal::context::Context;
use crate::internal::work::{Allowance, Scheduler};
use crate::time::Time;
use crate::wire::AppendEntry;

/// A record that is partly applied.
#[derive(Debug)]
pub(super) struct Unfinished {
    pub(super) index: Index,
    pub(super) entry: AppendEntry,
    pub(super) record: Bytes,
    pub(super) changes: Changes,
}

/// The state of a stream whose later records wait for a long one.
#[derive(Debug, Default)]
pub(super) struct Suspension {
    unfinished: Option<Box<Unfinished>>,
    /// The time of the next step. One more pause follows the last, in which the waiting reads
    /// select their messages, so that a series of long records cannot starve them.
    pub(super) until: Option<Time>,
    /// The time of the next step of a reader's search.
    pub(super) search: Option<Time>,
}

impl Suspension {
    pub(super) fn begin(&mut self, unfinished: Unfinished, until: Time) {
        (self.unfinished, self.until) = (Some(Box::new(unfinished)), Some(until));
    }

    /// Ends the wait for a page.
    pub(super) fn hasten_step(&mut self, now: Time) {
        if let Some(until) = &mut self.until {
            *until = Scheduler::after_step(now).min(*until);
        }
    }
}

impl Stream {
    /// Whether a record is being applied in steps. The index then shows a part of its effect, which
    /// clients must not see.
    pub(crate) const fn is_applying(&self) -> bool {
        self.suspension.unfinished.is_some()
    }

    /// Whether the state is that after a whole record.
    pub(super) const fn is_between_records(&self) -> bool {
        self.contents.applied.entries == 0 && !self.is_applying()
    }

    /// The last sequence that a read from the store covers.
    pub(super) fn last_stored(&self) -> Sequence {
        let unstored = self.suspension.unfinished.as_ref().and_then(|it| it.changes.first_added());
        unstored.map_or(self.contents.index.last(), Sequence::previous)
    }

    /// Sets a deadline at which readers continue their searches. Returns whether there was none.
    pub(crate) fn continue_searches(&mut self, now: Time) -> bool {
        let is_new = self.suspension.search.is_none();
        self.suspension.search.get_or_insert(self.contents.index.resume_at(now));
        is_new
    }

    /// Takes the next step, if it is due.
    pub(super) fn take_step(&mut self, context: &mut Context<'_>) {
        self.suspension.search.take_if(|time| *time <= context.now);
        if self.suspension.until.take_if(|until| *until <= context.now).is_none()
            || !self.is_applying()
        {
            return;
        }
        if let Err(until) = context.common.work.admit(context.now) {
            self.suspension.until = Some(until);
            return;
        }
        self.suspension.until = Some(Scheduler::after_step(context.now));
        self.contents.removal.begin_step(context);
        self.continue_record(context);
    }

    /// Applies the rest of the unfinished record at once, unless it needs a page.
    pub(super) fn finish_applying(&mut self, context: &mut Context<'_>) {
        if self.is_applying() {
            self.contents.removal.allowance = Allowance::UNLIMITED;
            self.continue_record(context);
            self.contents.removal.allowance = Allowance::default();
        }
    }

    fn continue_record(&mut self, context: &mut Context<'_>) {
        let Some(unfinished) = self.suspension.unfinished.take() else { return };
        let Unfinished { index, entry, record, changes } = *unfinished;
        if self.is_current() {
            self.apply_record(context, (index, &entry, &record), changes);
        }
        if !self.is_applying() {
            self.contents.store.release_reads(context.out);
            for (request, query) in self.reads.take_postponed() {
                self.start_read(context, request, query);
            }
        }
    }
}
