//! Time as the core sees it: an argument, never a reading.

use core::fmt;
use core::ops::Add;
pub use core::time::Duration;

use serde::{Deserialize, Serialize};

/// A moment: nanoseconds since the Unix epoch on the driver's clock, which never runs back.
///
/// Message timestamps are these moments, and the core's timers run by them. So a driver measures them with a monotonic
/// clock; where the wall clock is set they follow it no faster than timers bear, or jump ahead, which may cost a
/// leader its leadership. A [`Node`](crate::node::Node) that is handed an earlier time than before carries on with the
/// later one. A driver reports a wall clock that was set far back with
/// [`Event::WallClockBehind`](crate::event::Event::WallClockBehind).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Time(u64);

impl Time {
    /// The epoch itself.
    pub const ZERO: Self = Self(0);

    /// A moment from nanoseconds since the Unix epoch.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Nanoseconds since the Unix epoch.
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Nanoseconds since the Unix epoch as the wire carries them; stays at the largest `i64`.
    pub const fn as_timestamp(self) -> i64 {
        if self.0 > i64::MAX as u64 { i64::MAX } else { self.0 as i64 }
    }

    /// How long after `earlier` this is; zero if it is not.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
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

/// Converts between the time of timers, which never runs back, and the time of message timestamps, which may.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WallClock {
    /// How far timestamps are behind timers.
    pub(crate) behind: Duration,
}

impl WallClock {
    /// The wall-clock time at this time of the timers.
    pub(crate) fn at(self, time: Time) -> Time {
        Time::ZERO + time.since(Time::ZERO + self.behind)
    }

    /// The time of the timers at which the wall clock reaches this timestamp.
    pub(crate) fn reaches(self, timestamp: i64) -> Time {
        Time(u64::try_from(timestamp).unwrap_or(0)) + self.behind
    }
}
