//! The memory that all clients hold together.
//!
//! Invariant: their output becomes short, which slows its senders, while it still has room to double.

use std::mem::replace;

use crate::Limits;
use crate::accounts::Space;
use crate::connection::Connection;
use crate::output::Payloads;
use crate::rooms::Rooms;

/// The divisor of the memory budget that gives the output from which memory is short.
const OUTPUT_PART: usize = 16;
/// The unwritten bytes from which a client counts as slow while memory is short.
const SHORT_MARK: usize = 256 << 10;

/// The bytes that clients hold, without the shared payloads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Charge {
    /// The account of a single client.
    space: Option<Space>,
    output: usize,
    /// Subscriptions, permitted responses and incomplete input.
    other: usize,
    /// The unwritten bytes from JetStream, and the others beyond [`SHORT_MARK`]. Both include shared payloads.
    exempt: usize,
    behind: usize,
}

impl Charge {
    /// That of an open client.
    pub(crate) fn of(connection: &Connection) -> Option<Self> {
        let client = connection.client().filter(|_| connection.closed.is_none())?;
        Some(Self {
            space: Some(client.space),
            output: connection.output.own(),
            other: connection.input.len() + client.held + client.responses.bytes,
            exempt: connection.exempt,
            behind: connection.pending().saturating_sub(connection.exempt + SHORT_MARK),
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct ClientMemory {
    pub(crate) payloads: Payloads,
    pub(crate) rooms: Rooms,
    sum: Charge,
}

impl ClientMemory {
    /// Replaces one client's charge. Returns the bytes of all clients.
    pub(crate) fn update(&mut self, charge: &mut Charge, new: Charge, limits: &Limits) -> usize {
        let old = replace(charge, new);
        if let Some(space) = old.space {
            self.rooms.count(space, old.exempt, 0, limits);
        }
        if let Some(space) = new.space {
            self.rooms.count(space, 0, new.exempt, limits);
        }
        self.sum.output = self.sum.output + new.output - old.output;
        self.sum.other = self.sum.other + new.other - old.other;
        self.sum.exempt = self.sum.exempt + new.exempt - old.exempt;
        self.sum.behind = self.sum.behind + new.behind - old.behind;
        self.sum.output + self.sum.other + self.payloads.bytes
    }

    /// If the clients are over a limit, returns the measure of each one's share in that.
    pub(crate) fn excess(&self, limits: &Limits) -> Option<fn(&Connection) -> usize> {
        let output = self.sum.output + self.payloads.bytes;
        // The sum alone would count a shared payload for each of its receivers.
        let behind = self.sum.behind.min(output.saturating_sub(self.sum.exempt));
        if output + self.sum.other > limits.max_client_memory {
            Some(|it| it.charged.other + it.pending())
        } else if behind > limits.max_total_pending {
            Some(|it| it.charged.behind)
        } else {
            None
        }
    }

    /// Lowers a mark for one client's unwritten bytes while memory is short.
    pub(crate) fn mark(&self, limits: &Limits, usual: usize) -> usize {
        let room = limits.max_client_memory.saturating_sub(self.sum.other);
        let is_short = self.sum.output + self.payloads.bytes > limits.part(OUTPUT_PART, room / 2);
        if is_short { usual.min(SHORT_MARK) } else { usual }
    }
}
