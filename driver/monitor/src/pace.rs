//! Limits the share of the event loop that HTTP clients can take with probes.

use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep_until};

/// Minimum time between two probes.
const INTERVAL: Duration = Duration::from_millis(20);
/// The further pause after a probe, as a multiple of its time in the loop, which grows with the groups.
const PAUSE_PER_COST: u32 = 3;
/// The limit on that pause, because the measured time includes any suspension of the process.
const MAX_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Pace {
    /// Keeps the waiting probes in order.
    queue: Mutex<()>,
    /// The earliest time of the next probe.
    next: watch::Sender<Instant>,
}

impl Pace {
    pub(crate) fn new() -> Self {
        Self { queue: Mutex::default(), next: watch::Sender::new(Instant::now()) }
    }

    /// Waits until the caller may send a probe.
    pub(crate) async fn wait(&self) {
        let (_first, next) = (self.queue.lock().await, || *self.next.borrow());
        while next() > Instant::now() {
            sleep_until(next()).await;
        }
        self.delay(INTERVAL);
    }

    /// Notes the time that a probe has taken in the loop.
    pub(crate) fn charge(&self, cost: Duration) {
        self.delay((cost * PAUSE_PER_COST).min(MAX_PAUSE));
    }

    fn delay(&self, by: Duration) {
        self.next.send_modify(|next| *next = Instant::now().max(*next) + by);
    }
}
