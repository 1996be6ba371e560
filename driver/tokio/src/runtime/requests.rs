//! Client requests that the node has not answered yet.

use std::sync::Arc;

use jetwake::command::Answer;
use jetwake::ids::{GroupId, RequestId};
use jetwake::time::Time;
use jetwake_net::internals::Requester;
use slab::Slab;

use super::OWN_REQUEST;
use crate::LOG;
use crate::embed::FIRST_HANDLE_REQUEST;

/// The requests that the node has not answered yet. Slots are reused, so a request's ID combines
/// its slot with a counter.
#[derive(Default)]
pub(super) struct OpenRequests {
    slots: Slab<OpenRequest>,
    uses: u32,
}

struct OpenRequest {
    number: RequestId,
    client: Arc<dyn Requester>,
    id: u64,
    weight: usize,
    publish: Option<Publish>,
}

/// The group of a publish, and the time of the turn in which the loop received it.
#[derive(Clone, Copy)]
pub(super) struct Publish {
    pub(super) group: GroupId,
    pub(super) received: Time,
}

impl OpenRequests {
    pub(super) fn open(
        &mut self,
        client: Arc<dyn Requester>,
        id: u64,
        weight: usize,
        publish: Option<Publish>,
    ) -> RequestId {
        self.uses = self.uses.wrapping_add(1);
        let slot = self.slots.vacant_entry();
        let uses = (u64::from(self.uses) << 32) % FIRST_HANDLE_REQUEST;
        let number = RequestId::new(uses | slot.key() as u64 & SLOT);
        slot.insert(OpenRequest { number, client, id, weight, publish });
        number
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Passes an answer to its client. Returns the request's `publish`, or `None` if the request is
    /// not open.
    pub(super) fn answer(&mut self, number: RequestId, answer: &Answer) -> Option<Option<Publish>> {
        let slot = usize::try_from(number.get() & SLOT).unwrap_or(usize::MAX);
        if self.slots.get(slot).is_some_and(|open| open.number == number) {
            let open = self.slots.remove(slot);
            open.client.answer(open.id, open.weight, answer);
            return Some(open.publish);
        }
        if number != OWN_REQUEST {
            tracing::error!(target: LOG, "request {number} was answered twice, or was never made");
        }
        None
    }
}

/// The bits of a request ID that hold its slot.
const SLOT: u64 = u32::MAX as u64;
