//! Estimates which messages a leader's proposals will evict, for the checks of storage limits.
//!
//! Each message evicts one at most. Other streams rely on the estimate, so it is low where the size is
//! unknown. An atomic batch cannot wait for its own messages, so [`BatchEvictions`] follows each of them.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::checks::Checks;
use super::inflight::Flight;
use crate::ids::Sequence;
use crate::internal::context::Context;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::stream::index::StreamIndex;
use crate::stream::retention::limits::{RetentionLimits, allows_rollups};

/// The most links that an estimate follows within a subject. That covers the longest history of a key.
const MAX_LINKS: u64 = 64;
/// The size with which an unknown message counts. Zero would mean that nothing is evicted.
const UNKNOWN: u64 = 1;

/// The sum of what several messages evict.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Evicted {
    pub(super) messages: u64,
    pub(super) bytes: u64,
    /// The number of messages in flight, and a lower bound on their sizes.
    in_flight: u64,
    smallest: u64,
}

impl Evicted {
    pub(super) fn add(&mut self, flight: &Flight) {
        self.smallest =
            if self.in_flight == 0 { flight.bytes } else { self.smallest.min(flight.bytes) };
        self.in_flight += 1;
        self.messages += u64::from(flight.evicts > 0);
        self.bytes += u64::from(flight.evicts);
    }

    pub(super) fn remove(&mut self, flight: &Flight) {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.messages = self.messages.saturating_sub(u64::from(flight.evicts > 0));
        self.bytes = self.bytes.saturating_sub(flight.evicts.into());
    }
}

fn mean_size(index: &StreamIndex) -> u64 {
    index.bytes() / index.messages().max(1)
}

impl Checks<'_> {
    /// Notes what a message evicts, unless no storage limit is near.
    #[inline]
    pub(super) fn note_eviction(
        &self,
        context: &Context<'_>,
        (subject, rollup): (&[u8], bool),
        flight: &mut Flight,
    ) {
        if !context.common.arriving.has_ample_room {
            let of_subject = self.evicted_in_subject((subject, rollup), flight);
            let evicted = of_subject.or_else(|| self.evicted_by_count());
            flight.evicts = evicted.and_then(|bytes| bytes.try_into().ok()).unwrap_or(0);
        }
    }

    /// The number of its subject's messages that a message leaves, including itself.
    fn kept_in_subject(&self, rollup: bool) -> Option<u64> {
        let by_rollup = (rollup && allows_rollups(self.config)).then_some(1);
        by_rollup.or(RetentionLimits::of(self.config).per_subject)
    }

    fn evicted_in_subject(&self, (subject, rollup): (&[u8], bool), flight: &Flight) -> Option<u64> {
        let max = self.kept_in_subject(rollup)?;
        let (index, new) = (&self.contents.index, self.leadership.messages_of(flight.subject));
        if new >= max {
            return Some(self.leadership.evicted.smallest);
        }
        let oldest = index.oldest_at(subject, max - new)?;
        let links = index.messages_of(subject) - (max - new);
        if links > MAX_LINKS {
            return Some(UNKNOWN);
        }
        let evicted = (0..links).try_fold(oldest, |it, _| index.size_and_successor(it)?.1);
        Some(evicted.and_then(|it| index.size_and_successor(it)).map_or(UNKNOWN, |(size, _)| size))
    }

    /// The size of the message that `max_msgs` evicts next.
    pub(super) fn evicted_by_count(&self) -> Option<u64> {
        let (index, max) = (&self.contents.index, RetentionLimits::of(self.config).messages?);
        let gone = self.leadership.evicted.messages;
        if index.messages() + self.leadership.messages() < max.saturating_add(gone) {
            None
        } else if gone < index.messages() {
            Some(index.max_size_of(index.first().plus(gone)).map_or(UNKNOWN, u64::from))
        } else {
            Some(self.leadership.evicted.smallest)
        }
    }
}

/// What the messages of an atomic batch evict if they directly follow the stored ones. A message whose
/// row is in a page counts with the stream's mean size.
#[derive(Default)]
pub(super) struct BatchEvictions {
    /// The sizes of the batch's messages.
    sizes: Vec<u64>,
    subjects: SortedMap<u64, Revisions>,
    /// The number of evicted messages, and those of their sequences that are known.
    count: u64,
    gone: SortedSet<Sequence>,
    /// All messages before this one are evicted.
    first: Sequence,
}

/// The messages of a subject that its limit has not evicted.
struct Revisions {
    stored: u64,
    /// The oldest of the stored ones, unless only a page has the link to it.
    oldest: Option<Sequence>,
    added: VecDeque<Sequence>,
}

impl BatchEvictions {
    /// Notes what the batch's next message evicts.
    pub(super) fn note(
        &mut self,
        checks: &Checks<'_>,
        (subject, rollup): (&[u8], bool),
        flight: &mut Flight,
    ) {
        let index = &checks.contents.index;
        self.sizes.push(flight.bytes);
        let evicted = checks
            .kept_in_subject(rollup)
            .and_then(|max| self.evict_in_subject(index, (subject, flight.subject), max))
            .or_else(|| self.evict_oldest(index, RetentionLimits::of(checks.config).messages?));
        self.count += u64::from(evicted.is_some());
        flight.evicts = evicted.and_then(|bytes| bytes.try_into().ok()).unwrap_or(0);
    }

    fn evict_in_subject(
        &mut self,
        index: &StreamIndex,
        (subject, hash): (&[u8], u64),
        max: u64,
    ) -> Option<u64> {
        let revisions = self.subjects.entry(hash).or_insert_with(|| Revisions {
            stored: index.messages_of(subject),
            oldest: index.oldest_at(subject, 1),
            added: VecDeque::new(),
        });
        revisions.added.push_back(index.last().plus(self.sizes.len() as u64));
        if revisions.stored + revisions.added.len() as u64 <= max {
            return None;
        }
        let oldest = if revisions.stored > 0 {
            revisions.stored -= 1;
            let next = revisions.oldest.and_then(|it| index.size_and_successor(it)?.1);
            core::mem::replace(&mut revisions.oldest, next)
        } else {
            revisions.added.pop_front()
        };
        oldest.map_or(Some(mean_size(index)), |it| self.evict(index, it))
    }

    fn evict_oldest(&mut self, index: &StreamIndex, max: u64) -> Option<u64> {
        if index.messages() + self.sizes.len() as u64 <= max.saturating_add(self.count) {
            return None;
        }
        (0..=self.gone.len()).find_map(|_| {
            let oldest =
                index.at_or_after(self.first).unwrap_or(self.first.max(index.last().next()));
            self.first = oldest.next();
            self.evict(index, oldest)
        })
    }

    /// Returns a message's size, unless it is already evicted.
    fn evict(&mut self, index: &StreamIndex, sequence: Sequence) -> Option<u64> {
        if !self.gone.insert(sequence) {
            None
        } else if sequence > index.last() {
            self.sizes.get(usize::try_from(sequence.since(index.last()) - 1).ok()?).copied()
        } else {
            Some(index.size_and_successor(sequence).map_or(mean_size(index), |(size, _)| size))
        }
    }
}
