//! A latency histogram that is cheap enough to update for every publish.
//!
//! The histogram of prometheus-client takes a lock for each observation. This one is plain data
//! that the event loop owns and copies into a sample.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use prometheus_client::encoding::{MetricEncoder, NoLabelSet};

/// Inclusive upper limits of the buckets, in microseconds.
const BUCKETS: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 5_000_000, 10_000_000,
];

#[derive(Clone, Debug, Default)]
pub(crate) struct Latencies {
    /// Not cumulative. The last count is for latencies above the last limit.
    counts: [u64; BUCKETS.len() + 1],
    total: Duration,
}

impl Latencies {
    pub(crate) fn observe(&mut self, latency: Duration) {
        let bucket = BUCKETS.partition_point(|limit| u128::from(limit * 1000) < latency.as_nanos());
        self.counts[bucket] += 1;
        self.total = self.total.saturating_add(latency);
    }

    pub(super) fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        // The encoder writes `f64::MAX` as `+Inf`.
        let limits = BUCKETS.iter().map(|micros| *micros as f64 / 1e6).chain([f64::MAX]);
        let buckets: Vec<_> = limits.zip(self.counts).collect();
        let (sum, count) = (self.total.as_secs_f64(), self.counts.iter().sum());
        encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }
}

/// A histogram that a disk thread updates and the HTTP server reads.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedLatencies(Arc<Mutex<Latencies>>);

impl SharedLatencies {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Latencies> {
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
