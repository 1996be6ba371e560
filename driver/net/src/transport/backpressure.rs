//! How much of clients' requests is open, for whoever reads no more of them at a bound.

use std::sync::{Mutex, PoisonError};

use tokio::sync::Notify;

/// Requests that are not answered yet, and answers that wait to leave: how many, and the bytes that they
/// are counted with.
#[derive(Debug, Default)]
pub(super) struct RequestWindow {
    in_flight: Mutex<InFlight>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct InFlight {
    count: usize,
    weight: usize,
}

impl RequestWindow {
    /// So many more are open, of this weight together.
    pub(super) fn acquire(&self, count: usize, weight: usize) {
        self.update(|in_flight| {
            in_flight.count = in_flight.count.saturating_add(count);
            in_flight.weight = in_flight.weight.saturating_add(weight);
        });
    }

    /// One of this weight was answered.
    pub(super) fn release(&self, weight: usize) {
        self.update(|in_flight| {
            in_flight.count = in_flight.count.saturating_sub(1);
            in_flight.weight = in_flight.weight.saturating_sub(weight);
        });
        self.wake();
    }

    /// Something else that was waited for may have changed.
    pub(super) fn wake(&self) {
        self.changed.notify_one();
    }

    /// Waits until the count and the weight of what is open leave room.
    pub(super) async fn wait(&self, has_capacity: impl Fn(usize, usize) -> bool) {
        while !self.update(|in_flight| has_capacity(in_flight.count, in_flight.weight)) {
            self.changed.notified().await;
        }
    }

    fn update<T>(&self, update: impl FnOnce(&mut InFlight) -> T) -> T {
        // Two numbers that no statement can leave half changed.
        update(&mut self.in_flight.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
