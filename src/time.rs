//! Time as an argument: the core never reads a clock.

use core::fmt;
use core::ops::Add;
pub use core::time::Duration;

use serde::{Deserialize, Serialize};

/// A point in time: nanoseconds since the Unix epoch on the driver's monotonic clock.
///
/// Both timers and message timestamps use this time. When the wall clock is adjusted, a driver
/// should either slew towards it slowly enough not to disturb timers, or jump forward, which may
/// cost a leader its leadership. A [`Node`](crate::node::Node) that is given an earlier time than
/// before keeps using the later one. A driver reports a wall clock that was set far back with
/// [`Event::WallClockBehind`](crate::event::Event::WallClockBehind).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Time(u64);

impl Time {
    /// The Unix epoch.
    pub const ZERO: Self = Self(0);

    /// Creates a time from nanoseconds since the Unix epoch.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Nanoseconds since the Unix epoch.
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Nanoseconds since the Unix epoch as in the wire format, saturating at `i64::MAX`.
    pub const fn as_timestamp(self) -> i64 {
        if self.0 > i64::MAX as u64 { i64::MAX } else { self.0 as i64 }
    }

    /// The time elapsed since `earlier`; zero if `earlier` is later.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// The nanoseconds by which this time is after `other`; negative if it is before.
    pub(crate) const fn lead_over(self, other: Self) -> i64 {
        self.as_timestamp() - other.as_timestamp()
    }

    /// An earlier time, but none before zero.
    pub(crate) fn minus(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration.as_nanos().try_into().unwrap_or(u64::MAX)))
    }
}

impl Add<Duration> for Time {
    type Output = Self;
    fn add(self, duration: Duration) -> Self {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(nanos))
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:09}s", self.0 / 1_000_000_000, self.0 % 1_000_000_000)
    }
}

/// Converts between timer time, which is monotonic, and timestamp time, which may step back. In a cluster,
/// timestamps follow the clocks on which most servers agree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WallClock {
    /// The nanoseconds by which timestamps are behind timers.
    pub(crate) behind: i64,
    /// The sum of the steps back that timestamps have taken, in nanoseconds.
    pub(crate) set_back: i64,
    /// The timer time until which nothing may expire, because the peers have yet to confirm the clock.
    pub(crate) doubtful_until: Time,
}

impl WallClock {
    /// The wall-clock time at this timer time.
    pub(crate) const fn at(self, time: Time) -> Time {
        Time(time.0.saturating_sub_signed(self.behind))
    }

    /// The timer time at which the wall clock is known to have reached this timestamp.
    pub(crate) fn reaches(self, timestamp: i64) -> Time {
        let time = u64::try_from(timestamp).unwrap_or(0).saturating_add_signed(self.behind);
        Time(time).max(self.doubtful_until)
    }

    pub(crate) fn is_doubtful(self, now: Time) -> bool {
        now < self.doubtful_until
    }

    /// Steps the timestamps.
    pub(crate) const fn set_behind(&mut self, behind: i64) {
        self.set_back = self.set_back.saturating_add(behind.saturating_sub(self.behind));
        self.behind = behind;
    }
}
