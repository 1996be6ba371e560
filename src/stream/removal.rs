//! The removals that a log entry or a snapshot causes, in steps of bounded size.
//!
//! Invariant: a removal that returns [`Exhausted`] continues when it is called again with the same
//! arguments, and ends with the same messages as if it had never stopped.

use alloc::boxed::Box;
use alloc::collections::{BinaryHeap, VecDeque};
use core::cmp::Reverse;

use super::contents::Contents;
use super::index::{Deleted, Ranges, Sweep};
use super::origins::Origins;
use super::publish::header::{self, Fields};
use crate::command::StoreChange;
use crate::ids::Sequence;
use crate::internal::context::Context;
use crate::internal::outbox::Outbox;
use crate::internal::work::{Allowance, Exhausted};
use crate::subject::{is_valid_filter, is_valid_publish};
use crate::time::Time;
use crate::wire::{DeleteBlock, StreamState};

/// Each applied message or delete adds this fraction of a step to the allowance, so that evictions
/// in proportion to the input never make a stream wait.
const STEP_PER_ENTRY: usize = 256;

/// The progress of a stream's current removal.
#[derive(Debug, Default)]
pub(super) struct Removal {
    pub(super) allowance: Allowance,
    /// The time for which `allowance` was granted.
    granted: Option<Time>,
    sweep: Option<Box<Sweep>>,
    /// Messages whose TTL has ended.
    ended: BinaryHeap<Reverse<Sequence>>,
    /// The first sequence before new limits were enforced, and what the limit per subject removed.
    limited: Option<(Sequence, Ranges)>,
    pub(super) deletions: VecDeque<Deletions>,
}

impl Removal {
    pub(super) fn release_memory(&mut self) {
        self.ended.shrink_to_fit();
    }

    /// Grants the allowance of one step, once for each time. All events of a driver's turn share it.
    pub(super) fn begin_step(&mut self, context: &Context<'_>) {
        if self.granted.replace(context.now) != Some(context.now) {
            self.allowance = Allowance::new(context.common.work.step());
        }
    }

    /// Raises the allowance for one more message or delete.
    pub(super) fn begin_entry(&mut self, context: &Context<'_>) {
        let step = context.common.work.step();
        self.allowance.add(step / STEP_PER_ENTRY, step);
    }
}

/// The messages that another replica's state no longer has.
#[derive(Debug)]
pub(super) struct Deletions {
    first: Sequence,
    parts: VecDeque<Deleted>,
}

impl Deletions {
    pub(super) fn of(state: &StreamState) -> Self {
        let mut parts = VecDeque::new();
        for block in &state.deleted {
            match block {
                DeleteBlock::Run { first, count } => {
                    parts.push_back(Deleted::Run(first, first.plus(count.saturating_sub(1))));
                }
                DeleteBlock::Set(set) => {
                    parts
                        .extend(set.bits().map(|(base, bits)| Deleted::Bits { base, bits: *bits }));
                }
            }
        }
        Self { first: state.first, parts }
    }

    /// Leaves the last sequence at `last`, even if the other replica begins later.
    pub(super) fn within(self, last: Sequence) -> Self {
        Self { first: self.first.min(last.next()), ..self }
    }
}

impl Contents {
    /// Empties the index and the TTLs at once, and frees their memory in steps.
    pub(super) fn discard_messages(&mut self, context: &mut Context<'_>) {
        let garbage = self.index.drain().chain(self.lifetimes.clear());
        context.common.work.discard(context.now, garbage);
    }

    /// Applies a delete that erases its message, and returns whether the replica had it. Add-only mode
    /// does not defer it, because the deferred removals overwrite nothing.
    pub(super) fn erase(
        &mut self,
        out: &mut Outbox,
        sequence: Sequence,
        origins: &Origins,
    ) -> bool {
        self.erased_at = self.erased_at.max(self.applied.index.next());
        if let Some(change) = origins.persisted_with(self) {
            self.put(out, change, 0);
        }
        let removed = self.index.remove(sequence);
        if removed {
            // The mark of this change must count the current entry as applied.
            self.applied.entries += 1;
            self.put(out, StoreChange::Erase(sequence), 0);
            self.applied.entries -= 1;
        }
        removed
    }

    /// Removes the messages before `first`. If `first` is beyond the end, the last sequence moves up.
    pub(super) fn remove_below(
        &mut self,
        context: &mut Context<'_>,
        first: Sequence,
    ) -> Result<(), Exhausted> {
        if first > self.index.last() {
            self.discard_messages(context);
            self.index.skip_to(first.previous());
            return Ok(());
        }
        self.index.remove_front(&mut self.removal.allowance, |index| index.first() < first, drop)
    }

    /// Runs the sweep that `new` creates, or continues it.
    pub(super) fn sweep(
        &mut self,
        new: impl FnOnce() -> Sweep,
        removed: &mut Ranges,
    ) -> Result<(), Exhausted> {
        let Removal { sweep, allowance, .. } = &mut self.removal;
        sweep.get_or_insert_with(|| Box::new(new())).advance(
            &mut self.index,
            allowance,
            removed,
        )?;
        *sweep = None;
        Ok(())
    }

    /// Removes the messages that have expired by `now`, the timestamp of the message being applied.
    pub(super) fn expire(&mut self, now: i64, removed: &mut Ranges) -> Result<(), Exhausted> {
        // The next expiry must follow from the current messages alone, on every replica.
        let begun = !self.removal.ended.is_empty();
        if self.only_adds() || !begun && !self.lifetimes.any_by(&self.index, now) {
            return Ok(());
        }
        let Removal { ended, allowance, .. } = &mut self.removal;
        while let Some(sequence) = self.lifetimes.take_ended(now) {
            ended.push(Reverse(sequence));
            allowance.visit()?;
        }
        while let Some(&Reverse(sequence)) = ended.peek() {
            self.index.admit_removal(sequence, allowance)?;
            ended.pop();
            self.index.remove_into(sequence, removed);
        }
        ended.shrink_to(64);
        while let Some(sequence) = self.lifetimes.first_aged(&self.index, now) {
            self.index.admit_removal(sequence, allowance)?;
            self.index.remove_into(sequence, removed);
        }
        Ok(())
    }

    /// Removes the messages that exceed the stream's limits after one was added, and those that the
    /// new message replaces. `fields` is its header, if that may replace any.
    pub(super) fn enforce_retention(
        &mut self,
        added: Sequence,
        fields: Option<&Fields<'_>>,
        removed: &mut Ranges,
    ) -> Result<(), Exhausted> {
        if self.only_adds() {
            return Ok(());
        }
        let (index, limits) = (&mut self.index, &self.retention);
        let allowance = &mut self.removal.allowance;
        index.require(added)?;
        if let Some(max) = limits.per_subject {
            index.trim_subject((added, max), allowance, removed)?;
        }
        index.remove_front(allowance, |it| limits.is_exceeded(it), |gone| removed.push(gone))?;
        let rollup = fields.and_then(|fields| fields.rollup);
        let is = |kind: &[u8]| rollup.is_some_and(|rollup| rollup.eq_ignore_ascii_case(kind));
        if is(header::ROLLUP_SUBJECT) {
            // As in nats-server, a subject with wildcards is a filter.
            let subject = index.subject_of(added).map(|(subject, _)| subject);
            let filter = subject.filter(|it| !is_valid_publish(it) && is_valid_filter(it));
            match filter.map(|filter| Sweep::matching(filter, added, 0)) {
                Some(sweep) => self.sweep(|| sweep, removed)?,
                None => index.trim_subject((added, 1), allowance, removed)?,
            }
        } else if is(header::ROLLUP_ALL) {
            index.remove_front(allowance, |it| it.first() < added, |gone| removed.push(gone))?;
        } else if let Some(Fields { schedule_next: Some(next), scheduler: Some(scheduler), .. }) =
            fields
            && *next == header::SCHEDULE_DONE.as_bytes()
        {
            self.sweep(|| Sweep::matching(scheduler, Sequence::ZERO, 0), removed)?;
        }
        self.schedules.prune(&self.index);
        self.lifetimes.prune(&self.index);
        Ok(())
    }

    /// Removes the messages that exceed the limits after these have changed, and returns them.
    ///
    /// nats-server does the same, unless there was no per-subject limit before. Then it waits for
    /// each subject's next message.
    pub(super) fn enforce_new_limits(&mut self) -> Result<Ranges, Exhausted> {
        let begun = self.removal.limited.take();
        let (first, mut removed) = begun.unwrap_or_else(|| (self.index.first(), Ranges::default()));
        let limits = self.retention;
        let allowance = &mut self.removal.allowance;
        let mut result = self.index.remove_front(allowance, |it| limits.is_exceeded(it), drop);
        if result.is_ok() && removed.is_empty() && self.index.first() > first {
            removed.push_range(first, self.index.first().previous());
        }
        if let Some(max) = limits.per_subject {
            result = result.and_then(|()| self.sweep(|| Sweep::beyond(max), &mut removed));
        }
        if result.is_err() {
            self.removal.limited = Some((first, removed));
            return Err(Exhausted);
        }
        Ok(removed)
    }

    /// Removes the queued [`Deletions`]. The ranges are added in any order.
    pub(super) fn remove_deletions(
        &mut self,
        context: &mut Context<'_>,
        removed: &mut Ranges,
    ) -> Result<(), Exhausted> {
        while let Some(to) = self.removal.deletions.front().map(|it| it.first) {
            let (first, last) = (self.index.first(), self.index.last());
            if to > first {
                let result = self.remove_below(context, to);
                if self.index.first() > first {
                    removed.push_range(first, self.index.first().previous().min(to.previous()));
                }
                if self.index.last() > last {
                    self.last_message_id = None;
                }
                result?;
            }
            let Removal { deletions, allowance, .. } = &mut self.removal;
            if let Some(Deletions { parts, .. }) = deletions.front_mut() {
                self.index.remove_parts(parts, allowance, removed)?;
            }
            deletions.pop_front();
        }
        Ok(())
    }

    /// Takes one step of the queued [`Deletions`] during a catchup, and passes it to the store.
    /// Returns whether none are left.
    pub(super) fn store_deletions(&mut self, context: &mut Context<'_>) -> bool {
        self.removal.begin_step(context);
        let mut removed = Ranges::default();
        let done = self.remove_deletions(context, &mut removed).is_ok();
        // A snapshot does not say which message was erased. It may also have been only in the log.
        let erases = context.common.disk.erases && self.erased_at > self.applied.index;
        if !removed.is_empty() || erases && done {
            removed.sort();
            let change = match self.index.messages() {
                _ if erases => StoreChange::EraseRanges(removed.into_vec()),
                0 => StoreChange::Clear,
                _ => StoreChange::Remove(removed.into_vec()),
            };
            self.put(context.out, change, 0);
        }
        done
    }
}
