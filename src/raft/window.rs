//! The bytes of records that a leader may have in flight, for a commit or for one catchup.
//!
//! The window follows the measured rate and round trip. It grows fourfold in each round trip while
//! that stays the same, and stops growing once records wait in a queue. So a distant peer gets a large
//! window, and a slow link or disk a small one.

use alloc::collections::VecDeque;

use crate::ids::Index;
use crate::time::{Duration, Time};

/// The window holds the bytes of this many round trips.
const ROUND_TRIPS: u32 = 4;
/// The longest time for which the window may fill a link. Heartbeats wait behind those records.
const MAX_QUEUE: Duration = Duration::from_secs(2);
/// With at most this many bytes in flight, a delay counts as distance and not as a queue.
const UNLOADED: u64 = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Window {
    sent: VecDeque<Sent>,
    in_flight: u64,
    /// The round trip without a queue.
    round_trip: Duration,
    /// Zero before the first measurement.
    size: u64,
}

/// A record in flight.
#[derive(Clone, Copy, Debug)]
struct Sent {
    index: Index,
    bytes: u64,
    at: Time,
    /// The bytes in flight once it was sent.
    load: u64,
}

impl Window {
    pub(super) const fn in_flight(&self) -> u64 {
        self.in_flight
    }

    pub(super) fn records(&self) -> u64 {
        self.sent.len() as u64
    }

    /// The bytes that the measurements allow in flight.
    pub(super) const fn size(&self) -> u64 {
        self.size
    }

    pub(super) fn send(&mut self, now: Time, index: Index, bytes: u64) {
        self.in_flight += bytes;
        self.sent.push_back(Sent { index, bytes, at: now, load: self.in_flight });
    }

    /// Releases the records up to `through`, and measures the last. Returns whether there were any.
    pub(super) fn acknowledge(&mut self, now: Time, through: Index) -> bool {
        let mut last = None;
        while let Some(sent) = self.sent.pop_front_if(|it| it.index <= through) {
            self.in_flight -= sent.bytes;
            last = Some(sent);
        }
        last.inspect(|sent| self.measure(sent.load, now.since(sent.at))).is_some()
    }

    fn measure(&mut self, load: u64, took: Duration) {
        self.round_trip = if load <= UNLOADED { took } else { self.round_trip.min(took) };
        let span = self.round_trip.saturating_mul(ROUND_TRIPS).min(MAX_QUEUE);
        let size = u128::from(load) * span.as_nanos() / took.as_nanos().max(1);
        let size = size.try_into().unwrap_or(u64::MAX);
        // A small load that arrives quickly says nothing about a larger one.
        let is_limit = load >= self.size / 2 || took > span;
        self.size = if is_limit { size } else { self.size.max(size) };
    }

    pub(super) fn release_memory(&mut self) {
        self.sent.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const RECORD: u64 = MIB / 4;

    /// Keeps a window of 1 to 64 MiB full on a link. Returns its size after 2,000 records.
    fn settled(window: &mut Window, round_trip: Duration, bytes_per_second: u64) -> u64 {
        let transfer = Duration::from_nanos(RECORD * 1_000_000_000 / bytes_per_second);
        let (mut now, mut free, mut acks) = (Time::ZERO, Time::ZERO, VecDeque::new());
        for index in (1..=2000).map(Index::new) {
            while window.in_flight() >= window.size().clamp(MIB, 64 * MIB) {
                let through;
                (now, through) = acks.pop_front().unwrap();
                assert!(window.acknowledge(now, through));
            }
            window.send(now, index, RECORD);
            free = free.max(now) + transfer;
            acks.push_back((free + round_trip, index));
        }
        let size = window.size();
        acks.into_iter().for_each(|(now, through)| _ = window.acknowledge(now, through));
        size
    }

    #[test]
    fn the_window_fills_a_link_without_a_long_queue() {
        let mut used = Window::default();
        for (millis, rate, expected) in [
            (400, 1000 * MIB, 64 * MIB..u64::MAX),
            (30, 100 * MIB, 3 * MIB..20 * MIB),
            (1, 100 * MIB, 0..5 * MIB),
            (30, MIB / 8, 0..MIB / 2),
        ] {
            for window in [&mut Window::default(), &mut used] {
                let size = settled(window, Duration::from_millis(millis), rate);
                assert!(expected.contains(&size), "{size} bytes for {millis} ms and {rate} B/s");
            }
        }
    }
}
