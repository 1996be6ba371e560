//! Publishes of NATS clients, and the requests that wait for a group's response.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::command::Answer;
use crate::event::{ClientMessage, Request};
use crate::ids::{GroupId, RequestId};
use crate::internal::client_link::FIRST_CLIENT_REQUEST;
use crate::node::Node;

/// Bytes that a pending request costs in addition to its message.
const OVERHEAD: u64 = 512;

/// The requests that the node has made for NATS clients, by id.
#[derive(Debug, Default)]
pub(super) struct PendingRequests {
    slots: Vec<Option<(Bytes, u64)>>,
    free: Vec<usize>,
    bytes: u64,
}

impl PendingRequests {
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Node {
    pub(super) fn handle_client_publish(&mut self, group: GroupId, message: ClientMessage) {
        let pending = &mut self.service.pending;
        let weight = message.size() + OVERHEAD;
        let ClientMessage { subject, reply, header, payload } = message;
        let slot = pending.free.pop().unwrap_or_else(|| {
            pending.slots.push(None);
            pending.slots.len() - 1
        });
        pending.slots[slot] = Some((reply, weight));
        pending.bytes += weight;
        let id = RequestId::new(FIRST_CLIENT_REQUEST + slot as u64);
        self.request(id, group, Request::Publish { subject, header, payload });
    }

    pub(super) fn complete_request(&mut self, id: RequestId, answer: Answer) {
        let pending = &mut self.service.pending;
        let slot = (id.get() - FIRST_CLIENT_REQUEST) as usize;
        let Some((subject, weight)) = pending.slots.get_mut(slot).and_then(Option::take) else {
            return;
        };
        pending.free.push(slot);
        pending.bytes -= weight;
        if let (Answer::Json(payload), false) = (answer, subject.is_empty()) {
            let message = ClientMessage { subject, payload, ..ClientMessage::default() };
            let _ = self.out.publish_to_clients(message);
        }
    }
}
