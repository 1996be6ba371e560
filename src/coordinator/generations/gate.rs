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
}

impl Gate {
    /// A gate without room for any message.
    pub(super) fn discarding() -> Self {
        Self { weight: MAX_HELD, ..Self::default() }
    }

    pub(super) fn hold(&mut self, now: Time, message: PeerMessage) {
        self.since.get_or_insert(now);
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

    /// The time for which the peer has sent other messages, but no comparison.
    pub(super) fn ignored_for(&self, now: Time) -> Duration {
        self.since.map_or(Duration::ZERO, |since| now.since(since))
    }

    pub(super) fn open(self) -> Vec<PeerMessage> {
        self.held
    }
}
