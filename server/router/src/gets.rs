//! The gets that pass an account's other messages on their way to the node, because they need no fsync.
//!
//! Invariant: the node takes each sender's messages in order. A get passes only if its sender has no
//! message in the main queue, and no message passes a get.

use std::collections::{BTreeMap, VecDeque};

use jetwake::event::ClientEvent;

use crate::ConnectionId;

/// Maximum bytes in the lane. Further gets join the main queue, which can stall their senders.
const MAX_BYTES: usize = 64 << 10;
/// The senders that stay listed while the main queue is empty, so that they allocate nothing.
const KEPT_SENDERS: usize = 64;
const SUBJECTS: [&[u8]; 2] = [b"$JS.API.DIRECT.GET.", b"$JS.API.STREAM.MSG.GET."];

pub(crate) fn is_get(subject: &[u8]) -> bool {
    SUBJECTS.iter().any(|prefix| subject.starts_with(prefix))
}

#[derive(Clone, Copy)]
pub(crate) struct Sender {
    /// `None` stands for all routes and the router itself.
    pub(crate) client: Option<ConnectionId>,
    /// Whether it may be slow to read, so that its gets would pile up in the node.
    pub(crate) is_slow: bool,
}

#[derive(Debug, Default)]
pub(crate) struct GetLane {
    gets: VecDeque<(ClientEvent, usize)>,
    bytes: usize,
    /// The numbers of messages that have entered and left the main queue.
    queued: u64,
    taken: u64,
    /// The value of `queued` after each sender's last message.
    last: BTreeMap<Option<ConnectionId>, u64>,
}

impl GetLane {
    pub(crate) fn is_empty(&self) -> bool {
        self.gets.is_empty()
    }

    pub(crate) fn admits(&self, sender: Sender, subject: &[u8], bytes: usize) -> bool {
        is_get(subject)
            && !sender.is_slow
            && self.bytes + bytes <= MAX_BYTES
            && self.last.get(&sender.client).is_none_or(|last| *last <= self.taken)
    }

    pub(crate) fn push(&mut self, get: ClientEvent, bytes: usize) {
        self.bytes += bytes;
        self.gets.push_back((get, bytes));
    }

    pub(crate) fn pop(&mut self) -> Option<ClientEvent> {
        let (get, bytes) = self.gets.pop_front()?;
        self.bytes -= bytes;
        Some(get)
    }

    /// Counts a message that enters the main queue.
    pub(crate) fn note_queued(&mut self, sender: Sender) {
        self.queued += 1;
        self.last.insert(sender.client, self.queued);
    }

    /// Counts a message that leaves the main queue.
    pub(crate) fn note_taken(&mut self) {
        self.taken += 1;
        if self.taken == self.queued && self.last.len() > KEPT_SENDERS {
            self.last.clear();
        }
    }
}
