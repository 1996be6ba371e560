//! The memory that all clients hold together.
//!
//! Invariant: their output becomes short, which slows its senders, while it still has room to double.

use std::mem::replace;

use crate::Limits;
use crate::output::Payloads;

/// The divisor of the memory budget that gives the output from which memory is short.
const OUTPUT_PART: usize = 16;
/// The unwritten bytes from which a client counts as slow while memory is short.
const SHORT_MARK: usize = 256 << 10;

/// The bytes that clients hold, without the shared payloads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Charge {
    pub(crate) output: usize,
    /// Subscriptions, permitted responses and incomplete input.
    pub(crate) other: usize,
}

#[derive(Debug, Default)]
pub(crate) struct ClientMemory {
    pub(crate) payloads: Payloads,
    sum: Charge,
}

impl ClientMemory {
    /// Replaces one client's charge. Returns the bytes of all clients.
    pub(crate) const fn update(&mut self, charge: &mut Charge, new: Charge) -> usize {
        let old = replace(charge, new);
        self.sum.output = self.sum.output + new.output - old.output;
        self.sum.other = self.sum.other + new.other - old.other;
        self.sum.output + self.sum.other + self.payloads.bytes
    }

    /// Lowers a mark for one client's unwritten bytes while memory is short.
    pub(crate) fn mark(&self, limits: &Limits, usual: usize) -> usize {
        let room = limits.max_client_memory.saturating_sub(self.sum.other);
        let is_short = self.sum.output + self.payloads.bytes > limits.part(OUTPUT_PART, room / 2);
        if is_short { usual.min(SHORT_MARK) } else { usual }
    }
}
