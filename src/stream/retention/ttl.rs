//! Message expiry, by the stream's `max_age` or by a per-message TTL.
//!
//! Upstream: `expireMsgs` in `server/filestore.go`, where each replica uses its own clock. Two
//! replicas that apply a message just as another expires can then disagree on what a limit evicts.
//!
//! Here the log is the clock. Applying a message removes everything that has expired by its
//! timestamp, identically on every replica. While no messages arrive, the leader proposes the
//! removals. All state here follows from the messages, so snapshots do not carry it.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::mem::take;
use core::ops::Bound;

use super::markers::Markers;
use crate::ids::Sequence;
use crate::internal::work::{Exhausted, Garbage};
use crate::ledger::tree_bytes;
use crate::stream::duration;
use crate::stream::index::StreamIndex;
use crate::stream::publish::header;
use crate::wire::StreamConfig;

const SECOND: i64 = 1_000_000_000;
/// Entries of deleted messages are never pruned below this many entries.
const PRUNE_THRESHOLD: usize = 1024;
const PRUNED_PER_MESSAGE: usize = 8;
/// Maximum entries among which one step searches for the oldest message.
const MAX_SEARCHED: usize = 65_536;
/// Maximum entries that the check of one request examines.
const MAX_CHECKED: usize = 4096;

/// A per-message time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::stream) enum Ttl {
    /// The message never expires, not even by `max_age`.
    Never,
    /// The message expires this many seconds after its timestamp.
    Seconds(i64),
}

/// A TTL header that cannot be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::stream) struct InvalidTtl;

impl Ttl {
    /// Parses `never`, a duration of at least a second, or a number of seconds. Zero seconds gives
    /// `None`. Upstream: `parseMessageTTL`.
    pub(in crate::stream) fn parse(text: &[u8]) -> Result<Option<Self>, InvalidTtl> {
        if text.eq_ignore_ascii_case(b"never") {
            return Ok(Some(Self::Never));
        }
        let seconds = match duration::parse(text) {
            Some(nanos) if nanos < SECOND => return Err(InvalidTtl),
            Some(nanos) => nanos / SECOND,
            None => i64::try_from(header::number(text)).map_err(|_| InvalidTtl)?,
        };
        Ok((seconds > 0).then_some(Self::Seconds(seconds)))
    }
}

/// The expiry times of a stream's messages. TTL headers are tracked even while the stream ignores
/// them, because it may enable them later.
#[derive(Debug)]
pub(in crate::stream) struct Lifetimes {
    /// The stream's `max_age`, in nanoseconds.
    age: Option<i64>,
    /// Whether TTL headers are honoured.
    allow_ttl: bool,
    /// The expiry times of messages with a TTL. May include deleted messages.
    ends: BTreeSet<(i64, Sequence)>,
    /// Messages with the TTL `never`. May include deleted messages.
    forever: BTreeSet<Sequence>,
    /// Delete markers, which leave no marker when they expire. May include deleted messages.
    marking: BTreeSet<Sequence>,
    pub(in crate::stream) markers: Markers,
    /// Every message below this sequence is exempt from `max_age`.
    cursor: Sequence,
    /// No message expires before this time.
    next: i64,
    /// The entries of `ends`, `forever` and `marking` at which pruning continues.
    pruned: ((i64, Sequence), [Sequence; 2]),
}

impl Lifetimes {
    /// The memory of the TTLs.
    pub(in crate::stream) fn bytes(&self) -> u64 {
        tree_bytes::<(i64, Sequence)>(self.ends.len())
            + tree_bytes::<Sequence>(self.forever.len() + self.marking.len())
    }

    /// Expires messages after `age` nanoseconds if that is positive, and by their TTL headers if
    /// `allow_ttl` is set.
    pub(in crate::stream) fn new(age: i64, allow_ttl: bool) -> Self {
        Self {
            age: if age > 0 { Some(age) } else { None },
            allow_ttl,
            ends: BTreeSet::new(),
            forever: BTreeSet::new(),
            marking: BTreeSet::new(),
            markers: Markers::default(),
            cursor: Sequence::ZERO,
            next: i64::MAX,
            pruned: ((i64::MIN, Sequence::ZERO), [Sequence::ZERO; 2]),
        }
    }

    /// Takes the settings from a stream's configuration.
    pub(in crate::stream) fn of(config: &StreamConfig) -> Self {
        let markers = Markers::of(config);
        Self { markers, ..Self::new(config.max_age, config.allow_msg_ttl) }
    }

    /// Forgets all messages, and returns the memory of their entries.
    pub(in crate::stream) fn clear(&mut self) -> impl Garbage + use<> {
        (self.cursor, self.next) = (Sequence::ZERO, i64::MAX);
        let sequences = take(&mut self.forever).into_iter().chain(take(&mut self.marking));
        take(&mut self.ends).into_iter().map(drop).chain(sequences.map(drop))
    }

    /// Applies a new configuration, also to existing messages.
    pub(in crate::stream) fn change(&mut self, config: &StreamConfig, index: &StreamIndex) {
        self.age = Some(config.max_age).filter(|age| *age > 0);
        (self.allow_ttl, self.markers) = (config.allow_msg_ttl, Markers::of(config));
        self.cursor = Sequence::ZERO;
        self.look_ahead(index);
    }

    /// A lower bound on the next expiry time, or `None` if no message expires.
    pub(in crate::stream) const fn next(&self) -> Option<i64> {
        if self.next == i64::MAX { None } else { Some(self.next) }
    }

    /// Whether any message expires by `now` implicitly, without a log entry of its own.
    pub(in crate::stream) fn any_by(&mut self, index: &StreamIndex, now: i64) -> bool {
        if self.next == i64::MAX || self.markers.enabled() {
            return false;
        }
        self.look_ahead(index);
        self.next <= now
    }

    /// Whether the message with this sequence, timestamp and header is to be removed by `now`. By age,
    /// it waits for those before it.
    pub(in crate::stream) fn has_ended(
        &self,
        index: &StreamIndex,
        (sequence, stored, header): (Sequence, i64, &[u8]),
        now: i64,
    ) -> bool {
        if self.next > now || self.is_exempt(sequence) {
            return false;
        }
        let oldest = index.at_or_after(self.cursor).and_then(|it| index.times_of(it));
        let aging_since = oldest.map_or(stored, |(time, _)| time.max(stored));
        let ttl = header::field(header, header::TTL).filter(|_| self.allow_ttl);
        self.age.is_some_and(|age| aging_since.saturating_add(age) <= now)
            || matches!(ttl.map(Ttl::parse), Some(Ok(Some(Ttl::Seconds(seconds))))
                if stored.saturating_add(seconds.saturating_mul(SECOND)) <= now)
    }

    /// Like [`has_ended`](Self::has_ended) without the message's header. In doubt, it is true.
    pub(in crate::stream) fn may_have_ended(
        &self,
        index: &StreamIndex,
        sequence: Sequence,
        now: i64,
    ) -> bool {
        if self.next > now || self.is_exempt(sequence) {
            return false;
        }
        self.is_aged(index, sequence, now) != Ok(false)
            || self.due(now).enumerate().any(|(at, due)| due == sequence || at == MAX_CHECKED)
    }

    /// Whether a stored message is to be removed by `now`. In doubt, it is false.
    pub(in crate::stream) fn has_due(&self, index: &StreamIndex, now: i64) -> bool {
        let oldest = || index.at_or_after(self.cursor).filter(|it| !self.is_exempt(*it));
        self.next <= now
            && (oldest().is_some_and(|it| self.is_aged(index, it, now) == Ok(true))
                || self.due(now).take(MAX_CHECKED).any(|sequence| index.contains(sequence)))
    }

    /// Whether a message and the oldest one have both reached `max_age`.
    fn is_aged(
        &self,
        index: &StreamIndex,
        sequence: Sequence,
        now: i64,
    ) -> Result<bool, Exhausted> {
        let Some(age) = self.age else { return Ok(false) };
        let young = now.saturating_sub(age).saturating_add(1);
        let oldest = index.at_or_after(self.cursor).unwrap_or(sequence);
        Ok(index.is_older(oldest, young)? && index.is_older(sequence, young)?)
    }

    /// The messages whose TTL has ended by `now`. They may be deleted.
    fn due(&self, now: i64) -> impl Iterator<Item = Sequence> {
        let due = self.ends.range(..=(now, Sequence::MAX)).take_while(|_| self.allow_ttl);
        due.map(|(_, sequence)| *sequence)
    }

    /// The time at which a message with this timestamp and this TTL header would expire.
    pub(in crate::stream) fn end_of(&self, timestamp: i64, ttl: Option<&[u8]>) -> Option<i64> {
        let own = match ttl.filter(|_| self.allow_ttl).and_then(|it| Ttl::parse(it).ok().flatten())
        {
            Some(Ttl::Never) => return None,
            Some(Ttl::Seconds(seconds)) => {
                Some(seconds.max(self.markers.min_ttl).saturating_mul(SECOND))
            }
            None => None,
        };
        own.into_iter().chain(self.age).min().map(|lifetime| timestamp.saturating_add(lifetime))
    }

    /// Tracks an added message. `ttl` is the value of its TTL header.
    pub(in crate::stream) fn added(
        &mut self,
        sequence: Sequence,
        timestamp: i64,
        ttl: Option<&[u8]>,
    ) {
        match ttl.and_then(|text| Ttl::parse(text).ok().flatten()) {
            Some(Ttl::Never) => {
                self.forever.insert(sequence);
                if self.allow_ttl {
                    return;
                }
            }
            Some(Ttl::Seconds(seconds)) => {
                let end = timestamp.saturating_add(seconds.saturating_mul(SECOND));
                self.ends.insert((end, sequence));
                if self.allow_ttl {
                    self.next = self.next.min(end);
                }
            }
            None => {}
        }
        if let Some(age) = self.age {
            self.next = self.next.min(timestamp.saturating_add(age));
        }
    }

    /// Records that an added message is a delete marker.
    pub(in crate::stream) fn added_marker(&mut self, sequence: Sequence) {
        self.marking.insert(sequence);
    }

    /// Whether a message is a delete marker, which leaves no marker when it expires.
    pub(in crate::stream) fn is_marker(&self, sequence: Sequence) -> bool {
        self.marking.contains(&sequence)
    }

    /// Takes the next message whose TTL has ended. It may already be deleted.
    pub(in crate::stream) fn take_ended(&mut self, now: i64) -> Option<Sequence> {
        self.first_end().filter(|(end, _)| *end <= now)?;
        self.ends.pop_first().map(|(_, sequence)| sequence)
    }

    /// The first message that has expired by `max_age`. Remove it and call again, until there is
    /// none. If its row is in a page, call again once that is read.
    pub(in crate::stream) fn first_aged(
        &mut self,
        index: &StreamIndex,
        now: i64,
    ) -> Option<Sequence> {
        let aged = self.oldest_aging(index).filter(|(end, _)| *end <= now);
        if aged.is_none() {
            self.look_ahead(index);
        }
        aged.map(|(_, sequence)| sequence)
    }

    /// The expired messages whose removal the leader must propose: up to `max` by age and `max` by
    /// TTL.
    pub(in crate::stream) fn ended(&mut self, index: &StreamIndex, now: i64, max: usize) -> Ended {
        // Otherwise every later step would scan the entries that earlier steps removed.
        for _ in 0..max.saturating_mul(16) {
            if self.ends.first().is_none_or(|(_, sequence)| index.contains(*sequence)) {
                break;
            }
            self.ends.pop_first();
        }
        let mut ended = Ended::default();
        if let Some(age) = self.age {
            // A later step continues at a message whose timestamp is in a page.
            let young = now.saturating_sub(age).saturating_add(1);
            let aged = |sequence| index.is_older(sequence, young) == Ok(true);
            let spared = self.oldest_aging(index).is_some_and(|(_, oldest)| oldest > index.first());
            let mut next = self.cursor;
            for examined in 1..=max {
                let Some(found) = index.at_or_after(next) else { break };
                next = found.next();
                if self.is_exempt(found) {
                    continue;
                }
                if !aged(found) {
                    break;
                }
                ended.has_more = examined == max;
                if spared
                    || self.markers.enabled()
                    || self.allow_ttl && self.forever.range(..found).next_back().is_some()
                {
                    ended.single.push(found);
                } else {
                    ended.below = Some(next);
                }
            }
        }
        let due = self.due(now).take(max.saturating_mul(16));
        let below = ended.below.unwrap_or(Sequence::ZERO);
        let due = due.filter(|sequence| *sequence >= below && index.contains(*sequence));
        ended.single.extend(due.take(max));
        ended.single.sort_unstable();
        ended.single.dedup();
        ended.has_more |= ended.single.len() >= max;
        if ended.is_empty() {
            self.look_ahead(index);
        }
        ended
    }

    /// Whether a message's TTL header exempts it from `max_age`.
    fn is_exempt(&self, sequence: Sequence) -> bool {
        self.allow_ttl && self.forever.contains(&sequence)
    }

    /// The earliest expiry by a TTL header.
    fn first_end(&self) -> Option<(i64, Sequence)> {
        self.ends.first().copied().filter(|_| self.allow_ttl)
    }

    /// The expiry time and sequence of the first message that `max_age` applies to. The time may be
    /// too early if the message's row is in a page.
    fn oldest_aging(&mut self, index: &StreamIndex) -> Option<(i64, Sequence)> {
        let age = self.age?;
        loop {
            let found = index.at_or_after(self.cursor)?;
            self.cursor = found;
            if !self.is_exempt(found) {
                return Some((index.times_of(found)?.0.saturating_add(age), found));
            }
            self.cursor = found.next();
        }
    }

    /// A lower bound on the messages that have a TTL or are markers, if there are any.
    pub(in crate::stream) fn oldest(&self, index: &StreamIndex) -> Option<Sequence> {
        if self.ends.len() + self.forever.len() + self.marking.len() > MAX_SEARCHED {
            return Some(index.first());
        }
        let all = self
            .ends
            .iter()
            .map(|(_, sequence)| sequence)
            .chain(&self.forever)
            .chain(&self.marking);
        all.copied().filter(|sequence| index.contains(*sequence)).min()
    }

    /// Finds the [next](Self::next) expiry time.
    pub(in crate::stream) fn look_ahead(&mut self, index: &StreamIndex) {
        let aged = self.oldest_aging(index).map(|(end, _)| end);
        let by_ttl = self.first_end().map(|(end, _)| end);
        self.next = aged.into_iter().chain(by_ttl).min().unwrap_or(i64::MAX);
    }

    /// Prunes a few entries of deleted messages while there are over twice as many entries as
    /// messages. Call it for each added message.
    pub(in crate::stream) fn prune(&mut self, index: &StreamIndex) {
        // A marker also has a TTL entry, and must not count twice.
        let entries = (self.ends.len() + self.forever.len()).max(self.marking.len());
        if entries > PRUNE_THRESHOLD && entries as u64 / 2 > index.messages() {
            let (end, [forever, marking]) = &mut self.pruned;
            prune_some(&mut self.ends, end, |(_, sequence)| index.contains(sequence));
            prune_some(&mut self.forever, forever, |sequence| index.contains(sequence));
            prune_some(&mut self.marking, marking, |sequence| index.contains(sequence));
        }
    }
}

/// Checks a few entries from `next` on, and drops those that `keep` rejects. Starts over at the end.
pub(in crate::stream) fn prune_some<T: Copy + Ord>(
    entries: &mut BTreeSet<T>,
    next: &mut T,
    keep: impl Fn(T) -> bool,
) {
    for _ in 0..PRUNED_PER_MESSAGE {
        let later = entries.range((Bound::Excluded(*next), Bound::Unbounded)).next();
        let Some(&entry) = later.or(entries.first()) else { return };
        if !keep(entry) {
            entries.remove(&entry);
        }
        *next = entry;
    }
}

/// A set of expired messages.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::stream) struct Ended {
    /// Every message below this sequence.
    pub(in crate::stream) below: Option<Sequence>,
    /// Further messages, in ascending order.
    pub(in crate::stream) single: Vec<Sequence>,
    /// Whether the search has stopped at its limit.
    pub(in crate::stream) has_more: bool,
}

impl Ended {
    pub(in crate::stream) const fn is_empty(&self) -> bool {
        self.below.is_none() && self.single.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_life_is_read_as_upstream_reads_it() {
        let seconds = |seconds| Ok(Some(Ttl::Seconds(seconds)));
        for (text, life) in [
            ("never", Ok(Some(Ttl::Never))),
            ("Never", Ok(Some(Ttl::Never))),
            ("1s", seconds(1)),
            ("1h2m", seconds(3720)),
            ("2500ms", seconds(2)),
            ("120", seconds(120)),
            ("00", Ok(None)),
            ("0", Err(InvalidTtl)),
            ("999ms", Err(InvalidTtl)),
            ("-1s", Err(InvalidTtl)),
            ("-1", Err(InvalidTtl)),
            ("1.5", Err(InvalidTtl)),
            ("soon", Err(InvalidTtl)),
        ] {
            assert_eq!(Ttl::parse(text.as_bytes()), life, "{text}");
        }
    }

    fn index(times: &[i64]) -> StreamIndex {
        let mut index = StreamIndex::new(1);
        for (number, time) in (1..).zip(times) {
            assert!(index.append(Sequence::new(number), b"s", 10, *time));
        }
        index
    }

    #[test]
    fn the_age_ends_messages_in_their_order_and_spares_those_that_never_end() {
        let mut index = index(&[10, 20, 30, 25]);
        let mut lifetimes = Lifetimes::new(100, true);
        for (number, ttl) in [(1, Some(&b"never"[..])), (2, None), (3, None), (4, None)] {
            let sequence = Sequence::new(number);
            let time = index.get(sequence).expect("there").timestamp;
            lifetimes.added(sequence, time, ttl);
        }
        assert_eq!(lifetimes.next(), Some(120));
        let single = [2].map(Sequence::new).to_vec();
        assert_eq!(
            lifetimes.ended(&index, 125, 10),
            Ended { below: None, single, has_more: false }
        );
        let mut taken = Vec::new();
        while let Some(sequence) = lifetimes.first_aged(&index, 125) {
            index.remove(sequence);
            taken.push(sequence.get());
        }
        assert_eq!((taken, lifetimes.next()), ([2].to_vec(), Some(130)));
    }

    /// A clock that was ahead has left a first message that ends last.
    #[test]
    fn what_ends_by_then_does_not_depend_on_when_somebody_looked() {
        let mut index = index(&[30, 10]);
        let mut lifetimes = Lifetimes::new(100, true);
        lifetimes.added(Sequence::new(1), 30, None);
        lifetimes.added(Sequence::new(2), 10, None);
        assert_eq!(lifetimes.ended(&index, 115, 10), Ended::default());
        assert_eq!(lifetimes.next(), Some(130));
        index.remove(Sequence::new(1));
        assert!(lifetimes.any_by(&index, 115));
        assert_eq!(lifetimes.first_aged(&index, 115), Some(Sequence::new(2)));
    }

    #[test]
    fn what_a_leader_removes_is_said_shortly() {
        let index = index(&[10, 20, 30, 40]);
        let mut lifetimes = Lifetimes::new(100, true);
        for number in 1..=4 {
            let ttl = (number == 3).then_some(&b"1s"[..]);
            lifetimes.added(Sequence::new(number), number as i64 * 10, ttl);
        }
        let below = Some(Sequence::new(3));
        assert_eq!(
            lifetimes.ended(&index, 120, 10),
            Ended { below, single: Vec::new(), has_more: false }
        );
        assert_eq!(lifetimes.ended(&index, 50, 10), Ended::default());
        assert_eq!(lifetimes.next(), Some(110));
    }

    /// Red when each step looks again at all that has ended before.
    #[test]
    fn what_has_ended_and_is_gone_is_forgotten_at_the_next_step() {
        let mut index = index(&[0; 10]);
        let mut lifetimes = Lifetimes::new(0, true);
        for number in 1..=10 {
            let ttl = alloc::format!("{number}s");
            lifetimes.added(Sequence::new(number), 0, Some(ttl.as_bytes()));
        }
        for number in 1..=10 {
            let single = [Sequence::new(number)].to_vec();
            let ended = lifetimes.ended(&index, number as i64 * SECOND, 10);
            assert_eq!((ended.below, ended.single), (None, single));
            assert_eq!(lifetimes.ends.len() as u64, index.messages());
            index.remove(Sequence::new(number));
        }
    }

    #[test]
    fn entries_of_what_is_gone_do_not_gather() {
        let mut index = StreamIndex::new(1);
        let mut lifetimes = Lifetimes::new(0, true);
        for number in 1..10_000 {
            let sequence = Sequence::new(number);
            assert!(index.append(sequence, b"s", 10, 0));
            lifetimes.added(sequence, 0, Some(b"1h"));
            index.remove(sequence);
            lifetimes.prune(&index);
        }
        assert!(lifetimes.ends.len() <= PRUNE_THRESHOLD + 1, "{}", lifetimes.ends.len());
    }

    /// A marker is in two lists, and still one message.
    /// Red when a stream of markers alone is looked through for each that comes.
    #[test]
    fn as_many_markers_as_messages_are_not_looked_through() {
        let mut index = index(&[0; PRUNE_THRESHOLD]);
        let mut lifetimes = Lifetimes::new(0, true);
        for number in 1..=PRUNE_THRESHOLD as u64 {
            lifetimes.added(Sequence::new(number), 0, Some(b"1h"));
            lifetimes.added_marker(Sequence::new(number));
        }
        index.remove(Sequence::new(1));
        lifetimes.prune(&index);
        assert!(lifetimes.is_marker(Sequence::new(1)), "nobody looked for it");
    }
}
