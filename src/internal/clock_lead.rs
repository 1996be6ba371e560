//! Estimates how far this server's wall clock is ahead of a peer's.

use crate::time::Duration;

/// The ticks of one window.
const WINDOW: u8 = 4;
/// A smaller lead, or change of the lead, may be the network's delay.
const TOLERANCE: Duration = Duration::from_millis(20);

/// The least age at which a peer's pulses arrived, in the last two windows. A delay only adds to an age.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeastAge {
    previous: Option<i64>,
    current: Option<i64>,
    ticks: u8,
}

impl LeastAge {
    /// Notes the age of a pulse, in nanoseconds. It is negative if the peer's clock is ahead.
    pub(crate) fn note(&mut self, age: i64) {
        self.current = Some(self.current.map_or(age, |least| least.min(age)));
    }

    pub(crate) fn get(&self) -> Option<i64> {
        self.current.into_iter().chain(self.previous).min()
    }

    pub(crate) fn tick(&mut self) {
        self.ticks += u8::from(self.current.is_some());
        if let Some(least) = self.current.take_if(|_| self.ticks == WINDOW) {
            (self.previous, self.ticks) = (Some(least), 0);
        }
    }
}

/// The lead of this server's timestamps over a peer's. It is zero until a whole window has shown one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockLead {
    pub(crate) estimate: Duration,
    ages: LeastAge,
}

impl Default for ClockLead {
    fn default() -> Self {
        Self {
            estimate: Duration::ZERO,
            ages: LeastAge { previous: Some(0), ..LeastAge::default() },
        }
    }
}

impl ClockLead {
    /// Notes the age of a pulse, in nanoseconds. Returns whether the estimate has changed.
    pub(crate) fn note(&mut self, age: i64) -> bool {
        self.ages.note(age);
        let least = self.ages.get().and_then(|it| u64::try_from(it).ok()).map(Duration::from_nanos);
        let least = least.filter(|it| *it > TOLERANCE).unwrap_or_default();
        let has_changed = least.abs_diff(self.estimate) > TOLERANCE;
        if has_changed {
            self.estimate = least;
        }
        has_changed
    }

    pub(crate) fn tick(&mut self) {
        self.ages.tick();
    }
}
