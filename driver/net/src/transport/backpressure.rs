//! Backpressure for client requests: counts those in flight, so that reading pauses at a limit.

use std::sync::{Mutex, PoisonError};

use tokio::sync::Notify;

/// The count and total weight, in bytes, of unanswered requests and of answers not yet sent.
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
    /// Adds `count` items with a total weight of `weight`.
    pub(super) fn acquire(&self, count: usize, weight: usize) {
        self.update(|in_flight| {
            in_flight.count = in_flight.count.saturating_add(count);
            in_flight.weight = in_flight.weight.saturating_add(weight);
        });
    }

    /// Removes one item of this weight, and wakes a waiter.
    pub(super) fn release(&self, weight: usize) {
        self.update(|in_flight| {
            in_flight.count = in_flight.count.saturating_sub(1);
            in_flight.weight = in_flight.weight.saturating_sub(weight);
        });
        self.wake();
    }

    /// The current weight.
    pub(super) fn weight(&self) -> usize {
        self.update(|in_flight| in_flight.weight)
    }

    /// Wakes a waiter to check its condition again, which may depend on state outside the window.
    pub(super) fn wake(&self) {
        self.changed.notify_one();
    }

    /// Waits until `has_capacity` accepts the current count and weight.
    pub(super) async fn wait(&self, has_capacity: impl Fn(usize, usize) -> bool) {
        while !self.update(|in_flight| has_capacity(in_flight.count, in_flight.weight)) {
            self.changed.notified().await;
        }
    }

    fn update<T>(&self, update: impl FnOnce(&mut InFlight) -> T) -> T {
        // Poisoning is harmless: no update of the two counters can panic halfway.
        update(&mut self.in_flight.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
