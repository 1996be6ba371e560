//! Estimates how far this server's wall clock is ahead of a peer's.

use crate::time::Duration;

/// The ticks of one window.
const WINDOW: u8 = 4;
/// A smaller lead, or change of the lead, may be the network's delay.
const TOLERANCE: Duration = Duration::from_millis(20);

/// The least age at which the peer's pulses arrived, in the last two windows. A delay only adds to an age.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClockLead {
    pub(crate) estimate: Duration,
    previous: Duration,
    current: Option<Duration>,
    ticks: u8,
}

impl ClockLead {
    /// Notes the age of a pulse. Returns whether the estimate has changed.
    pub(crate) fn note(&mut self, age: Duration) -> bool {
        let current = *self.current.insert(self.current.map_or(age, |least| least.min(age)));
        let least =
            Some(current.min(self.previous)).filter(|it| *it > TOLERANCE).unwrap_or_default();
        let has_changed = least.abs_diff(self.estimate) > TOLERANCE;
        if has_changed {
            self.estimate = least;
        }
        has_changed
    }

    pub(crate) fn tick(&mut self) {
        self.ticks += u8::from(self.current.is_some());
        if let Some(least) = self.current.take_if(|_| self.ticks == WINDOW) {
            (self.previous, self.ticks) = (least, 0);
        }
    }
}
