//! Delivery to a subject that another stream of this cluster captures.
//!
//! A NATS server does not pass a leaf's messages to the leaves of the same cluster, so these
//! deliveries travel between the nodes. Invariant: a consumer that a stream has started sends only
//! on recent credit from that stream's leader, so it waits while the stream has none or is overloaded.

use super::turn::{Task, Turn};
use crate::jetstream::link::Captured;
use crate::time::{Duration, Time};

/// The bytes that one grant allows, and the time for which it is valid.
const CREDIT: u64 = 1 << 20;
const CREDIT_LIFETIME: Duration = Duration::from_millis(250);
/// Bytes that a delivery costs in addition to its message, as in the receiver's backlog.
const OVERHEAD: u64 = 512;
/// The interval at which a request for credit is repeated.
const RETRY: Duration = Duration::from_millis(100);

/// A push consumer's credit with the stream that captures its deliver subject.
#[derive(Debug, Default)]
pub(super) struct Capture {
    pub(super) kind: Captured,
    credit: u64,
    expires: Time,
    ask_at: Time,
}

impl Capture {
    /// Checks that a message may be sent. If not, asks for credit and returns the time to try again.
    pub(super) fn check_credit(&mut self, turn: &mut Turn<'_>) -> Result<(), Time> {
        let now = turn.context.now;
        if self.kind != Captured::Literally || self.credit > 0 && now < self.expires {
            return Ok(());
        }
        if self.ask_at <= now {
            self.ask_at = now + RETRY;
            turn.shared.tasks.push(Task::AskForCredit);
        }
        Err(self.ask_at)
    }

    pub(super) fn grant(&mut self, now: Time) {
        (self.credit, self.expires, self.ask_at) = (CREDIT, now + CREDIT_LIFETIME, now);
    }

    pub(super) const fn spend(&mut self, bytes: u64) {
        self.credit = self.credit.saturating_sub(bytes + OVERHEAD);
    }
}
