//! A latency histogram that is cheap enough to update for every publish.
//!
//! It is plain data that the event loop owns and copies into a sample, so an observation takes no lock.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Inclusive upper limits of the buckets, in microseconds.
const BUCKETS: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 5_000_000, 10_000_000,
];

#[derive(Clone, Debug, Default)]
pub(crate) struct Latencies {
    /// Not cumulative. The last count is for latencies above the last limit.
    counts: [u64; BUCKETS.len() + 1],
    pub(crate) total: Duration,
}

impl Latencies {
    pub(crate) fn observe(&mut self, latency: Duration) {
        let bucket = BUCKETS.partition_point(|limit| u128::from(limit * 1000) < latency.as_nanos());
        self.counts[bucket] += 1;
        self.total = self.total.saturating_add(latency);
    }

    pub(crate) fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The limit of each bucket in seconds, as OpenMetrics writes it, and its cumulative count.
    pub(crate) fn buckets(&self) -> impl Iterator<Item = (String, u64)> {
        let limits = BUCKETS.iter().map(|micros| format!("{:?}", *micros as f64 / 1e6));
        let counts = (0..).map(|last| self.counts[..=last].iter().sum());
        limits.chain(["+Inf".into()]).zip(counts)
    }
}

/// The fsync latencies of the log and the store. The disk updates them, and the HTTP server reads them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fsyncs(Arc<Mutex<[Latencies; 2]>>);

impl Fsyncs {
    pub(crate) fn lock(&self) -> MutexGuard<'_, [Latencies; 2]> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_includes_its_limit() {
        let mut latencies = Latencies::default();
        for nanos in [0, 100_000, 100_001, 10_000_000_001] {
            latencies.observe(Duration::from_nanos(nanos));
        }
        let [first, second, .., last] = latencies.counts;
        assert_eq!((first, second, last), (2, 1, 1));
    }
}
