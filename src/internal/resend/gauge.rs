//! Estimates the rate and the round trip of a link from a follower's responses to polls.
//!
//! The first flight leaves at once, so the spacing of its arrivals shows the link's rate. After that,
//! each round trip gives a sample, and the estimate is the best recent one. Some rounds send faster, to
//! find out whether the link carries more. A lost part alone is no reason to slow down.

use crate::time::{Duration, Time};
use crate::wire::resend::Delivery;

/// The least bytes and parts in a sample after the first.
const MIN_ROUND: u64 = 16 << 10;
const MIN_ROUND_PARTS: u64 = 16;
/// The number of samples of which the best counts.
const SAMPLES: usize = 8;
/// The pace in eighths of the estimate, for each round since that last grew. After a faster round, a
/// slower one drains the link's queue.
const GAINS: [u64; 8] = [16, 16, 10, 6, EVEN, EVEN, EVEN, EVEN];
const EVEN: u64 = 8;
/// The delay beyond the round trip that shows a queue. The estimate is then probably a little too high.
const QUEUE_DELAY: Duration = Duration::from_millis(20);
/// The round with which [`GAINS`] repeats.
const CYCLE_START: usize = 2;
/// The longest time for which the window may fill a link's queue. Heartbeats wait behind it.
const MAX_QUEUE: Duration = Duration::from_millis(250);
/// The longest spacing of a first flight that jitter may explain.
const MAX_BLURRED: Duration = Duration::from_millis(10);
const NANOS_PER_SECOND: u128 = 1_000_000_000;

#[derive(Debug, Default)]
pub(super) struct Gauge {
    /// The shortest time for a poll and its response.
    round_trip: Option<Duration>,
    round: Option<Round>,
    /// Bytes per second, newest first. All are zero before the first sample.
    samples: [u64; SAMPLES],
    /// The position in [`GAINS`].
    gain: usize,
    /// Whether the only sample is that of the first flight.
    is_provisional: bool,
    /// Whether the last poll has waited in a queue.
    has_queue: bool,
}

/// The sample that is being taken.
#[derive(Clone, Copy, Debug)]
struct Round {
    start: Delivery,
    /// The sent bytes whose confirmation ends it.
    end: u64,
    /// Whether the sender has run out of parts, so that the link may carry more than it shows.
    was_idle: bool,
}

impl Gauge {
    /// The bytes that the link carries in a second.
    fn rate(&self) -> Option<u64> {
        self.samples.into_iter().max().filter(|rate| *rate > 0)
    }

    pub(super) fn is_known(&self) -> bool {
        self.samples[0] > 0
    }

    pub(super) fn round_trip(&self) -> Duration {
        self.round_trip.unwrap_or_default()
    }

    /// The bytes that the link carries in this time.
    pub(super) fn bytes_in(&self, time: Duration) -> Option<u64> {
        let bytes = u128::from(self.rate()?).saturating_mul(time.as_nanos()) / NANOS_PER_SECOND;
        Some(bytes.try_into().unwrap_or(u64::MAX))
    }

    /// The longest time for which a part should be unconfirmed.
    pub(super) fn horizon(&self) -> Duration {
        self.round_trip().saturating_mul(2).saturating_add(MAX_QUEUE)
    }

    /// The time that these bytes take at the current pace; zero while the rate is unknown.
    pub(super) fn time_for(&self, bytes: u64) -> Duration {
        let gain = GAINS[self.gain] - u64::from(self.has_queue && GAINS[self.gain] == EVEN);
        let pace = u128::from(self.rate().unwrap_or(0)) * u128::from(gain);
        let nanos = (u128::from(bytes) * u128::from(EVEN) * NANOS_PER_SECOND)
            .checked_div(pace)
            .unwrap_or(0);
        Duration::from_nanos(nanos.try_into().unwrap_or(u64::MAX))
    }

    pub(super) const fn note_idle(&mut self) {
        if let Some(round) = &mut self.round {
            round.was_idle = true;
        }
    }

    /// Takes the response to a poll. By now, the sender has sent `sent` bytes, in parts of about `part`.
    pub(super) fn note(&mut self, now: Time, delivery: Delivery, sent: u64, part: u64) {
        let delay = now.since(Time::from_nanos(delivery.poll.time));
        self.round_trip = Some(self.round_trip.map_or(delay, |known| known.min(delay)));
        self.has_queue = self.is_known() && delay > self.round_trip().saturating_add(QUEUE_DELAY);
        let end =
            sent.max(delivery.poll.sent.saturating_add(MIN_ROUND.max(part * MIN_ROUND_PARTS)));
        let next = Round { start: delivery, end, was_idle: false };
        let Some(round) = self.round else { return self.round = Some(next) };
        let received = delivery.received.saturating_sub(round.start.received);
        let offered = delivery.poll.sent - round.start.poll.sent;
        let began = if self.is_known() { round.start.at } else { round.start.polled_at };
        let arriving = Duration::from_nanos(delivery.at.saturating_sub(began));
        if !self.is_known() {
            // The sender waits for this response, so the next round begins with a later one.
            self.round = (received == 0).then_some(next);
            self.samples[0] = per_second(received, arriving);
            self.is_provisional = true;
            // A loss would cost a short copy more round trips than a faster pace could save. But if a
            // poll has overtaken parts, their spacing shows more of the jitter than of the rate.
            let is_blurred = received != offered && arriving < MAX_BLURRED;
            self.gain = if is_blurred { 0 } else { GAINS.len() - 1 };
        } else if delivery.poll.sent >= round.end && received > 0 {
            // Parts that have waited somewhere may arrive faster than they were sent.
            let sending = delivery.poll.time.saturating_sub(round.start.poll.time);
            let sample = per_second(received, arriving.max(Duration::from_nanos(sending)));
            let lost = offered.saturating_sub(received);
            if lost > offered / if core::mem::take(&mut self.is_provisional) { 8 } else { 2 } {
                self.samples = [0; SAMPLES];
            }
            let is_limited = lost > offered / 4 || delay > self.horizon();
            self.add(sample, is_limited || !round.was_idle);
            self.round = Some(next);
        }
    }

    /// Adds a sample. One that the sender has limited, and not the link, cannot lower the estimate.
    fn add(&mut self, sample: u64, is_of_link: bool) {
        let before = self.rate().unwrap_or(sample);
        if sample >= before || is_of_link {
            self.samples.rotate_right(1);
            self.samples[0] = sample;
        }
        self.gain = match self.gain + 1 {
            _ if sample > before.saturating_add(before / 6) => 0,
            next if next < GAINS.len() => next,
            _ => CYCLE_START,
        };
    }
}

/// The rate of these bytes, which is zero only if they are. Parts that arrive together show no limit.
fn per_second(bytes: u64, time: Duration) -> u64 {
    if time.is_zero() {
        return if bytes == 0 { 0 } else { u64::MAX };
    }
    let rate = (u128::from(bytes) * NANOS_PER_SECOND).div_ceil(time.as_nanos());
    rate.try_into().unwrap_or(u64::MAX)
}
