//! Estimates which messages a leader's proposals will evict, for the checks of storage limits.
//!
//! Each message evicts one at most. A subject's stored messages all count with the size of its oldest,
//! and a message in flight counts with the size of the one that evicts it.

use super::checks::{Checks, Staged};
use super::inflight::Flight;
use crate::context::Context;
use crate::stream::retention::limits::{RetentionLimits, allows_rollups};

/// The sum of what several messages evict.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Evicted {
    messages: u64,
    pub(super) bytes: u64,
}

impl Evicted {
    pub(super) const NONE: Self = Self { messages: 0, bytes: 0 };

    pub(super) fn add(&mut self, flight: &Flight) {
        self.messages += u64::from(flight.evicts > 0);
        self.bytes += u64::from(flight.evicts);
    }

    pub(super) fn remove(&mut self, flight: &Flight) {
        self.messages = self.messages.saturating_sub(u64::from(flight.evicts > 0));
        self.bytes = self.bytes.saturating_sub(flight.evicts.into());
    }
}

/// The size that is `count` places from the end.
fn from_end(sizes: &[u64], count: u64) -> Option<u64> {
    sizes.get(sizes.len().checked_sub(count.try_into().ok()?)?).copied()
}

impl Checks<'_> {
    /// Notes what a message evicts if it follows the staged ones, unless no storage limit is near.
    #[inline]
    pub(super) fn note_eviction(
        &self,
        context: &Context<'_>,
        staged: &Staged,
        (subject, rollup): (&[u8], bool),
        flight: &mut Flight,
    ) {
        if !context.pace.has_ample_room {
            let of_subject = self.evicted_in_subject(staged, (subject, rollup), flight);
            let evicted = of_subject.or_else(|| self.evicted_by_count(staged, flight.bytes));
            flight.evicts = evicted.and_then(|bytes| bytes.try_into().ok()).unwrap_or(0);
        }
    }

    fn evicted_in_subject(
        &self,
        staged: &Staged,
        (subject, rollup): (&[u8], bool),
        flight: &Flight,
    ) -> Option<u64> {
        let by_rollup = (rollup && allows_rollups(self.config)).then_some(1);
        let max = by_rollup.or(RetentionLimits::of(self.config).per_subject)?;
        let sizes = staged.subjects.get(&flight.subject).map_or(&[][..], |sizes| sizes);
        let (index, new) = (
            &self.contents.index,
            self.leadership.messages_of(flight.subject) + sizes.len() as u64,
        );
        if new >= max {
            return from_end(sizes, max).or(Some(flight.bytes));
        }
        index.max_size_of(index.oldest_at(subject, max - new)?).map(u64::from)
    }

    /// The size of the message that `max_msgs` evicts for one of so many `bytes`.
    pub(super) fn evicted_by_count(&self, staged: &Staged, bytes: u64) -> Option<u64> {
        let (index, max) = (&self.contents.index, RetentionLimits::of(self.config).messages?);
        let gone = self.leadership.evicted.messages + staged.evicted.messages;
        if index.messages() + self.leadership.messages() + staged.messages
            < max.saturating_add(gone)
        {
            None
        } else if gone < index.messages() {
            let oldest = index.max_size_of(index.first().plus(gone));
            Some(oldest.map_or(index.bytes() / index.messages(), u64::from))
        } else {
            from_end(&staged.sizes, max).or(Some(bytes))
        }
    }
}
