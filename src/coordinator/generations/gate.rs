//! Holds a peer's messages until the two servers have compared their generations.

use alloc::vec::Vec;

use crate::exchange::PeerMessage;
use crate::time::{Duration, Time};

/// Maximum weight of one peer's held messages, in bytes. Further ones count as lost in the network.
const MAX_HELD: usize = 4 << 20;
/// The weight of a message besides its payload.
const OVERHEAD: usize = 256;

/// A closed gate.
#[derive(Debug, Default)]
pub(super) struct Gate {
    held: Vec<PeerMessage>,
    weight: usize,
    /// The arrival of the first message since the peer's last comparison.
    since: Option<Time>,
    /// The arrival of the last message.
    last: Time,
}

impl Gate {
    /// A gate without room for any message.
    pub(super) fn discarding() -> Self {
        Self { weight: MAX_HELD, ..Self::default() }
    }

    pub(super) fn hold(&mut self, message: PeerMessage) {
        let weight = self.weight + OVERHEAD + message.payload.len();
        if weight <= MAX_HELD {
            self.weight = weight;
            self.held.push(message);
        }
    }

    /// Notes a comparison after which the gate stays closed.
    pub(super) const fn note_comparison(&mut self) {
        self.since = None;
    }

    /// Notes a message. Returns whether the peer has kept sending for `patience`, but no comparison.
    pub(super) fn is_ignored(&mut self, now: Time, patience: Duration) -> bool {
        // After a silence, the message may be the first of a new process.
        if now.since(core::mem::replace(&mut self.last, now)) >= patience / 2 {
            self.since = None;
        }
        now.since(*self.since.get_or_insert(now)) >= patience
    }

    pub(super) fn open(self) -> Vec<PeerMessage> {
        self.held
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_peer_that_keeps_sending_ignores_the_gate() {
        for (arrivals, is_ignored) in
            [(&[1, 5, 9, 11][..], true), (&[1, 5, 9], false), (&[1, 11], false)]
        {
            let mut gate = Gate::default();
            let arrives =
                |at: &u64| gate.is_ignored(Time::from_nanos(*at), Duration::from_nanos(10));
            assert_eq!(arrivals.iter().any(arrives), is_ignored, "{arrivals:?}");
        }
    }
}
