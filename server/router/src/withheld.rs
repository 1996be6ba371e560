//! The messages for a connection whose login the driver is checking again.
//!
//! Its rights may have ended with the reload that has caused the check. So nothing is written to it until the
//! result is known, and each message is then decided again.

use std::mem::take;

use bytes::Bytes;

use crate::gate::Held;

/// The receiver of a message within its connection.
#[derive(Debug)]
pub(crate) enum Target {
    /// The client's subscription with this ID.
    Subscription(Bytes),
    /// These queue groups behind a leaf connection, each followed by a space.
    Leaf(Box<[u8]>),
}

#[derive(Debug, Default)]
pub(crate) struct Withheld {
    messages: Vec<(Target, Held)>,
    bytes: usize,
}

impl Withheld {
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn push(&mut self, target: Target, message: Held) {
        self.bytes += message.bytes();
        self.messages.push((target, message));
    }

    pub(crate) fn take(&mut self) -> Vec<(Target, Held)> {
        take(self).messages
    }
}
