//! Delays deliveries for `replay_policy` and `rate_limit_bps`.

use crate::command::Message;
use crate::ids::Sequence;
use crate::time::{Duration, Time};

/// Bytes that a rate-limited consumer may send at once after it was idle.
const BURST_BYTES: u64 = 1 << 20;

/// The times of a consumer's earlier deliveries.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// The last message that is replayed at its original pace.
    pub(super) replay_through: Sequence,
    /// When the last replayed message was stored, and when it was sent.
    replayed: Option<(Time, Time)>,
    /// The time at which the rate limit has paid for all bytes so far.
    paid_until: Time,
}

impl Pacing {
    /// The earliest time at which a message may be sent.
    pub(super) fn not_before(&self, message: &Message) -> Time {
        let replayed = self.replayed.filter(|_| message.sequence <= self.replay_through);
        let gap = replayed.map(|(stored, sent)| (message.time.since(stored), sent));
        // A timer cannot reproduce a shorter gap.
        let gap = gap.filter(|(gap, _)| *gap > Duration::from_millis(1));
        gap.map_or(Time::ZERO, |(gap, sent)| sent + gap).max(self.paid_until)
    }

    /// Records that a message was sent in `size` bytes. A rate of zero is unlimited.
    pub(super) fn sent(&mut self, now: Time, message: &Message, size: usize, bits_per_second: u64) {
        self.replayed = Some((message.time, now));
        let nanos = |bytes: u64| bytes.saturating_mul(8_000_000_000).checked_div(bits_per_second);
        if let (Some(burst), Some(cost)) = (nanos(BURST_BYTES), nanos(size as u64)) {
            let earliest = Time::from_nanos(now.as_nanos().saturating_sub(burst));
            self.paid_until = self.paid_until.max(earliest) + Duration::from_nanos(cost);
        }
    }
}
