//! Chooses the sequence at which a stream continues after it may have lost the end of its log.
//!
//! Invariant: a stream's sequences stay below a *ceiling* that rises with the clock, faster than any
//! node assigns them. A skip goes up to the ceiling and no further, so the next one passes it even
//! if no disk remembers it. The ceiling does not begin at the stream's creation, because a restored
//! backup or a former mirror has the sequences of an older stream.

use crate::ids::Sequence;

/// A lower bound on the time in which a stream assigns a sequence. A node needs four times as long.
const NANOS_PER_SEQUENCE: u64 = 200;
/// The sequences that allow for a clock that was set back.
const MARGIN: u64 = 1 << 32;
/// The sequences by which a stream may be above its ceiling, because the servers' clocks differ.
const SKEW: u64 = 1 << 24;
/// The fewest sequences that a stream skips.
const MIN_SKIPPED: u64 = 1 << 20;
/// The most that the clock adds, so that sequences stay exact in JavaScript clients: 28 years.
const MAX_FOR_AGE: u64 = 1 << 52;
/// The most that the time since the last message adds. These skips accumulate.
const MAX_FOR_SILENCE: u64 = 1 << 44;

/// The time from which ceilings rise, unless a stream is older: the start of 2025.
const EPOCH: i64 = 1_735_689_600_000_000_000;

/// What is left of a stream. Times are in nanoseconds since the epoch.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::stream) struct Remains {
    /// Known for the streams of the meta group.
    pub(in crate::stream) created: Option<i64>,
    /// The configured first sequence.
    pub(in crate::stream) start: Sequence,
    /// The newest stored message.
    pub(in crate::stream) newest: Sequence,
    /// The time of the last message.
    pub(in crate::stream) last_time: Option<i64>,
    /// The last sequence that was assigned or skipped.
    pub(in crate::stream) last: Sequence,
}

fn sequences_between(from: i64, to: i64) -> Option<u64> {
    Some(u64::try_from(to.saturating_sub(from)).ok()? / NANOS_PER_SEQUENCE)
}

impl Remains {
    fn ceiling(&self, time: i64) -> Option<Sequence> {
        let age = sequences_between(self.created?.min(EPOCH), time).unwrap_or(0);
        (age < MAX_FOR_AGE).then(|| self.start.next().plus(MARGIN + age))
    }

    /// A sequence above all that the stream can have assigned until `now`.
    pub(in crate::stream) fn next(&self, now: i64) -> Sequence {
        if self.created.is_none() && (now >= EPOCH || self.last == Sequence::ZERO) {
            // Only the clock can show that this skip comes after those that the stream has forgotten.
            return Self { created: Some(EPOCH), ..*self }.next(now);
        }
        let since = self.last_time.or(self.created).unwrap_or(now);
        let silence = sequences_between(since, now);
        let is_below =
            |sequence, time| self.ceiling(time).is_some_and(|it| sequence <= it.plus(SKEW));
        let holds = silence.is_some() && is_below(self.newest, since) && is_below(self.last, now);
        match self.ceiling(now).filter(|_| holds) {
            Some(ceiling) => ceiling.max(self.last.plus(MIN_SKIPPED)),
            // The clock was set back, or the sequences come from a stream with a later first sequence.
            None => {
                let skipped = MARGIN + silence.unwrap_or(0).min(MAX_FOR_SILENCE);
                self.last.next().max(self.start).plus(skipped)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;

    #[test]
    fn an_emptied_stream_passes_all_earlier_skips() {
        for start in [0, 1 << 40].map(Sequence::new) {
            let empty = Remains { created: Some(SECOND), start, ..Remains::default() };
            let mut stream = empty;
            for (seconds, publishes) in [(5, true), (7, false), (9, true), (100_000_000, true)] {
                let next = stream.next(seconds * SECOND);
                assert!(next > stream.last.plus(2_000_000));
                stream.last = next;
                if publishes {
                    (stream.newest, stream.last_time) = (next, Some(seconds * SECOND));
                }
                assert!(empty.next((seconds + 1) * SECOND) > next.plus(1_000_000), "{seconds}");
            }
        }
    }

    #[test]
    fn a_configured_stream_passes_the_skips_that_it_has_forgotten() {
        for (last, last_time) in [(0, None), (9, None), (9, Some(EPOCH))] {
            let stream = Remains { last: Sequence::new(last), last_time, ..Remains::default() };
            let first = stream.next(EPOCH + SECOND);
            let second = Remains { last: first, ..stream }.next(EPOCH + 2 * SECOND);
            assert!(stream.next(EPOCH + 3 * SECOND) > second.plus(1_000_000), "{stream:?}");
        }
    }

    #[test]
    fn a_stream_without_a_ceiling_skips_from_its_last_sequence() {
        for (created, last, now) in
            [(None, 9, 70), (Some(0), 1 << 40, 70), (Some(0), MARGIN, 50), (Some(i64::MIN), 9, 70)]
        {
            let (last, last_time) = (Sequence::new(last), Some(60 * SECOND));
            let stream = Remains { created, newest: last, last_time, last, ..Remains::default() };
            let skipped = stream.next(now * SECOND).since(last);
            assert!((MARGIN..2 * MARGIN).contains(&skipped), "{stream:?}");
        }
    }
}
