//! Measures the `max_payload` that a server applies to a new leaf connection.
//!
//! A leaf's `INFO` has the value with which the server started. It shows neither a reload nor the
//! lower limit of an account or user, and the server closes the connection at the first larger
//! message. So each size is tried on a connection of its own, which serves no clients.
//!
//! Upstream: `applyAccountLimits` in `server/client.go`, and `maxPayloadOption` in `server/reload.go`.

use std::time::Duration;

use tokio::time::timeout;

use super::dial::{Address, Dialer};

/// The largest limit that is looked for. Upstream: `MAX_PENDING_SIZE`, its default upper bound.
const LARGEST: u64 = 64 << 20;

/// Trials of message sizes at one server.
pub(super) struct Trials<'a> {
    pub(super) dialer: Dialer,
    pub(super) address: &'a Address,
    /// The timeout of one trial.
    pub(super) timeout: Duration,
}

impl Trials<'_> {
    /// Whether the server accepts a message of this size; `None` if the trial fails.
    pub(super) async fn accepts(&self, size: u64) -> Option<bool> {
        timeout(self.timeout, self.dialer.clone().accepts(self.address, size)).await.ok()?.ok()
    }

    /// The largest size that the server accepts; `None` if a trial fails. It is at most `expected`,
    /// unless it `may_be_higher`.
    pub(super) async fn measure(&self, expected: u64, may_be_higher: bool) -> Option<u64> {
        let (mut accepted, mut refused) = if !self.accepts(expected).await? {
            (0, expected)
        } else if may_be_higher && expected < LARGEST && self.accepts(expected + 1).await? {
            (expected + 1, LARGEST + 1)
        } else {
            return Some(expected);
        };
        while accepted + 1 < refused {
            let size = accepted.midpoint(refused);
            *(if self.accepts(size).await? { &mut accepted } else { &mut refused }) = size;
        }
        Some(accepted)
    }
}
