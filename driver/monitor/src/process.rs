//! The memory and the processor load of this process. Both are zero on a system without `/proc`.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

/// The least time over which the load is measured. The kernel counts in hundredths of a second.
const MIN_WINDOW: Duration = Duration::from_secs(1);

fn read(file: &str) -> String {
    std::fs::read_to_string(format!("/proc/self/{file}")).unwrap_or_default()
}

#[derive(Clone, Copy)]
struct Reading {
    taken: Instant,
    /// The processor time so far, in hundredths of a second.
    ticks: u64,
}

impl Reading {
    fn take() -> Self {
        let stat = read("stat");
        // After the name: user and system time are the 12th and 13th fields.
        let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
        let ticks = fields.skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
        Self { taken: Instant::now(), ticks }
    }
}

/// The last two readings that are a window apart.
#[derive(Clone, Copy)]
struct Readings {
    earlier: Reading,
    later: Reading,
}

impl Readings {
    fn load_until(&mut self, now: Reading) -> f64 {
        if now.taken - self.later.taken >= MIN_WINDOW {
            *self = Self { earlier: self.later, later: now };
        }
        let window = MIN_WINDOW.max(now.taken - self.earlier.taken);
        (now.ticks.saturating_sub(self.earlier.ticks) as f64 / window.as_secs_f64()).round()
    }
}

pub(crate) struct Process(Mutex<Readings>);

impl Process {
    pub(crate) fn new() -> Self {
        let first = Reading::take();
        Self(Mutex::new(Readings { earlier: first, later: first }))
    }

    /// The use of a processor in percent, since the last call that is a window ago.
    pub(crate) fn load(&self) -> f64 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).load_until(Reading::take())
    }

    /// Adds the resident memory, the load and the number of processors to a page.
    pub(crate) fn add_to(&self, page: &mut Value) {
        let resident = read("status")
            .split_once("VmRSS:")
            .and_then(|(_, rest)| rest.split_whitespace().next()?.parse::<u64>().ok());
        page["mem"] = (resident.unwrap_or(0) << 10).into();
        page["cpu"] = self.load().into();
        page["cores"] = std::thread::available_parallelism().map_or(1, usize::from).into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_load_is_that_of_the_last_window_however_long_the_process_was_idle() {
        let start = Reading { taken: Instant::now(), ticks: 0 };
        let mut readings = Readings { earlier: start, later: start };
        for (millis, ticks, load) in [(40_000, 0, 0.0), (41_000, 90, 90.0), (41_500, 135, 90.0)] {
            let now = Reading { taken: start.taken + Duration::from_millis(millis), ticks };
            assert_eq!(readings.load_until(now), load);
        }
    }
}
