//! Counters of a node's transport.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

/// A monotonic counter.
#[derive(Debug, Default)]
pub struct Count(AtomicU64);

impl Count {
    /// Increases the count.
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    /// The current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The totals of a node's transport since it started.
#[derive(Debug, Default)]
pub struct Counters {
    /// Accepted connections from peers and clients.
    pub connections_accepted: Count,
    /// Connections whose handshake failed.
    pub connections_refused: Count,
    /// Invalid frames, each of which closed its connection: wrong magic, version or checksum, too
    /// long, or a body that does not decode.
    pub frames_refused: Count,
    /// Bytes read from peers and clients.
    pub bytes_received: Count,
    /// Bytes written to peers and clients.
    pub bytes_sent: Count,
    /// Messages queued for sending to peers.
    pub messages_sent: Count,
    /// Messages from peers.
    pub messages_received: Count,
    /// Messages from peers on subjects that this node does not subscribe to.
    pub messages_unheard: Count,
    /// Messages from peers that the node refused as malformed or invalid.
    pub messages_refused: Count,
    /// Messages dropped because their peer was not connected.
    pub messages_unconnected: Count,
    /// Messages dropped because their peer's send queue was full.
    pub messages_over_bound: Count,
    /// Requests from clients.
    pub requests: Count,
}

impl fmt::Display for Counters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "connections accepted {} refused {}, frames refused {}, bytes received {} sent {}, \
             messages received {} no subscriber {} refused {} sent {} unconnected {} queue full {}, \
             requests {}",
            self.connections_accepted.get(),
            self.connections_refused.get(),
            self.frames_refused.get(),
            self.bytes_received.get(),
            self.bytes_sent.get(),
            self.messages_received.get(),
            self.messages_unheard.get(),
            self.messages_refused.get(),
            self.messages_sent.get(),
            self.messages_unconnected.get(),
            self.messages_over_bound.get(),
            self.requests.get(),
        )
    }
}

/// Further counts of what the transport refused or dropped. [`Counters`] is exhaustive and cannot
/// take them.
#[derive(Debug, Default)]
pub struct Drops {
    /// Messages for peers that could not be sent: too large, or with a subject that NATS forbids.
    pub messages_unsendable: Count,
    /// Answers and deliveries that could not be sent to their client.
    pub answers: Count,
    /// Times that the NATS connection for clients was lost.
    pub nats_disconnects: Count,
    /// Times that the node's backlog paused input from NATS clients.
    pub nats_pauses: Count,
    /// Requests that the role of the client's certificate does not allow.
    pub requests_denied: Count,
    refusals: Mutex<BTreeMap<u16, u64>>,
}

impl Drops {
    /// Counts an answer by its `err_code` if it is an error. The transport calls this for the
    /// answers that it makes itself, and a monitored event loop for the others.
    pub fn count_refusal(&self, json: &[u8]) {
        if let Some(error) = crate::client::refusal(json) {
            let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
            *refusals.entry(error.err_code).or_default() += 1;
        }
    }

    /// The number of refused requests by `err_code`.
    pub fn refusals(&self) -> BTreeMap<u16, u64> {
        self.refusals.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
