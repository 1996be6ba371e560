//! How long messages live: as long as the stream keeps any, or as their own headers say.
//!
//! Upstream: `expireMsgs` in `server/filestore.go`, where each replica asks its own clock. There, two
//! replicas that apply a message around the end of another can disagree on what a bound takes out.
//! Here the log is the clock: a message that is applied takes with it what has ended by its own time,
//! on every replica alike, and while no messages come the leader proposes the removal of what has
//! ended. What is known here follows from the messages, so no snapshot carries it.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::markers::Markers;
use crate::ids::Sequence;
use crate::stream::duration;
use crate::stream::index::StreamIndex;
use crate::stream::publish::header;
use crate::wire::StreamConfig;

const SECOND: i64 = 1_000_000_000;
/// Entries of messages that are gone are kept up to here, whatever the stream holds.
const PRUNE_THRESHOLD: usize = 1024;

/// What a header says of a message's life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::stream) enum Ttl {
    /// The stream's age does not end it.
    Never,
    /// It ends so many seconds after the message's time.
    Seconds(i64),
}

/// A time to live that is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::stream) struct InvalidTtl;

impl Ttl {
    /// Reads a header's value: `never`, a duration of a second or more, or seconds; none for zero
    /// seconds. Upstream: `parseMessageTTL`.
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

/// The ends of a stream's messages. What headers say is noted even where it is not heard, as the stream
/// may hear it later.
#[derive(Debug)]
pub(in crate::stream) struct Lifetimes {
    /// Nanoseconds that the stream keeps a message.
    age: Option<i64>,
    /// Whether headers are heard.
    allow_ttl: bool,
    /// Ends of messages with one of their own; some may be gone already.
    ends: BTreeSet<(i64, Sequence)>,
    /// Messages that no age ends; some may be gone already.
    forever: BTreeSet<Sequence>,
    /// Messages that leave no marker; some may be gone already.
    marking: BTreeSet<Sequence>,
    pub(in crate::stream) markers: Markers,
    /// Every message below lives for ever.
    cursor: Sequence,
    /// No message ends before.
    next: i64,
}

impl Lifetimes {
    /// Of a stream that keeps messages for `age` nanoseconds (for ever if that is not above zero), and
    /// hears their headers if `own`.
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
        }
    }

    /// Of a stream with this configuration.
    pub(in crate::stream) fn of(config: &StreamConfig) -> Self {
        let markers = Markers::of(config);
        Self { markers, ..Self::new(config.max_age, config.allow_msg_ttl) }
    }

    /// Forgets all messages.
    pub(in crate::stream) fn clear(&mut self) {
        self.ends.clear();
        self.forever.clear();
        self.marking.clear();
        (self.cursor, self.next) = (Sequence::ZERO, i64::MAX);
    }

    /// Does what this configuration says from now on, for all that there are.
    pub(in crate::stream) fn change(&mut self, config: &StreamConfig, index: &StreamIndex) {
        self.age = Some(config.max_age).filter(|age| *age > 0);
        (self.allow_ttl, self.markers) = (config.allow_msg_ttl, Markers::of(config));
        self.cursor = Sequence::ZERO;
        self.look_ahead(index);
    }

    /// A moment before which no message ends; none if none ever does.
    pub(in crate::stream) const fn next(&self) -> Option<i64> {
        if self.next == i64::MAX { None } else { Some(self.next) }
    }

    /// Whether a message ends by then without an entry of the log that says so.
    pub(in crate::stream) fn any_by(&mut self, index: &StreamIndex, now: i64) -> bool {
        if self.next == i64::MAX || self.markers.enabled() {
            return false;
        }
        self.look_ahead(index);
        self.next <= now
    }

    /// A message was added; `ttl` is what its header says of its life.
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

    /// A message was added that is a marker.
    pub(in crate::stream) fn added_marker(&mut self, sequence: Sequence) {
        self.marking.insert(sequence);
    }

    /// Whether a message leaves no marker when it ends.
    pub(in crate::stream) fn is_marker(&self, sequence: Sequence) -> bool {
        self.marking.contains(&sequence)
    }

    /// Takes a message whose end has come; it may be gone. Call until there is none.
    pub(in crate::stream) fn take_ended(
        &mut self,
        index: &StreamIndex,
        now: i64,
    ) -> Option<Sequence> {
        if let Some((end, sequence)) = self.first_end()
            && end <= now
        {
            self.ends.pop_first();
            return Some(sequence);
        }
        let aged = self.oldest_aging(index).filter(|(end, _)| *end <= now);
        if aged.is_none() {
            self.look_ahead(index);
        }
        aged.map(|(_, sequence)| sequence)
    }

    /// What a leader has to remove by proposals, `most` messages of each kind at most.
    pub(in crate::stream) fn ended(&mut self, index: &StreamIndex, now: i64, max: usize) -> Ended {
        // Else what each step removes would be looked at by all that follow.
        while self.ends.first().is_some_and(|(_, sequence)| index.get(*sequence).is_none()) {
            self.ends.pop_first();
        }
        let mut ended = Ended::default();
        if let Some(age) = self.age {
            let aged = |sequence| {
                index.get(sequence).is_some_and(|found| found.timestamp.saturating_add(age) <= now)
            };
            let spared = self.oldest_aging(index).is_some_and(|(_, oldest)| oldest > index.first());
            let mut next = self.cursor;
            for _ in 0..max {
                let Some(found) = index.at_or_after(next) else { break };
                next = found.next();
                if self.is_exempt(found) {
                    continue;
                }
                if !aged(found) {
                    break;
                }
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
        let due = self.ends.range(..=(now, Sequence::MAX)).take_while(|_| self.allow_ttl);
        let due = due.map(|(_, sequence)| *sequence);
        let below = ended.below.unwrap_or(Sequence::ZERO);
        let due = due.filter(|sequence| *sequence >= below && index.get(*sequence).is_some());
        ended.single.extend(due.take(max));
        ended.single.sort_unstable();
        ended.single.dedup();
        if ended.is_empty() {
            self.look_ahead(index);
        }
        ended
    }

    /// Whether a message's own header keeps the age from ending it.
    fn is_exempt(&self, sequence: Sequence) -> bool {
        self.allow_ttl && self.forever.contains(&sequence)
    }

    /// The first end that a message's own header sets.
    fn first_end(&self) -> Option<(i64, Sequence)> {
        self.ends.first().copied().filter(|_| self.allow_ttl)
    }

    /// The end of the first message that the stream's age can end.
    fn oldest_aging(&mut self, index: &StreamIndex) -> Option<(i64, Sequence)> {
        let age = self.age?;
        loop {
            let found = index.at_or_after(self.cursor)?;
            self.cursor = found;
            if !self.is_exempt(found) {
                return Some((index.get(found)?.timestamp.saturating_add(age), found));
            }
            self.cursor = found.next();
        }
    }

    fn look_ahead(&mut self, index: &StreamIndex) {
        let aged = self.oldest_aging(index).map(|(end, _)| end);
        let by_ttl = self.first_end().map(|(end, _)| end);
        self.next = aged.into_iter().chain(by_ttl).min().unwrap_or(i64::MAX);
    }

    fn forget_gone(&mut self, index: &StreamIndex) {
        self.ends.retain(|(_, sequence)| index.get(*sequence).is_some());
        for few in [&mut self.forever, &mut self.marking] {
            few.retain(|sequence| index.get(*sequence).is_some());
        }
    }

    /// Keeps no more entries than twice the messages that there are.
    pub(in crate::stream) fn prune(&mut self, index: &StreamIndex) {
        // A marker has a life as well, and is no second message.
        let entries = (self.ends.len() + self.forever.len()).max(self.marking.len());
        if entries > PRUNE_THRESHOLD && entries as u64 / 2 > index.messages() {
            self.forget_gone(index);
        }
    }
}

/// Messages whose end has come.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::stream) struct Ended {
    /// Every message below.
    pub(in crate::stream) below: Option<Sequence>,
    /// These besides, in order.
    pub(in crate::stream) single: Vec<Sequence>,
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
        assert_eq!(lifetimes.ended(&index, 125, 10), Ended { below: None, single });
        let mut taken = Vec::new();
        while let Some(sequence) = lifetimes.take_ended(&index, 125) {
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
        assert_eq!(lifetimes.take_ended(&index, 115), Some(Sequence::new(2)));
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
        assert_eq!(lifetimes.ended(&index, 120, 10), Ended { below, single: Vec::new() });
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
            assert_eq!(ended, Ended { below: None, single });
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
