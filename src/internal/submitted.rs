//! The pending requests that get a typed outcome: those of the driver, of the relay and of other replicas.

use crate::command::{Command, Destination, Outcome, RequestError, Success};
use crate::event::{Call, Request};
use crate::ids::{GroupId, PeerId, RequestId};
use crate::internal::response::{Effect, IndexJson, Response};
use crate::internal::sorted::SortedMap;
use crate::subject::Subject;
use crate::wire::{ApiError, PublishAckResponse};

/// The pending requests that get a typed outcome.
#[derive(Debug, Default)]
pub(crate) struct Submitted {
    /// Those that end in a [`Command::Outcome`].
    local: SortedMap<RequestId, (GroupId, Effect)>,
    /// The changes that other replicas have requested.
    remote: SortedMap<RequestId, Caller>,
    /// The number of ids drawn for requests that the driver did not number.
    drawn: u64,
    indexes: IndexJson,
}

/// Requests from other replicas have ids from here on, far from those that drivers count up to.
const FIRST_REMOTE_REQUEST: u64 = 7 << 60;

/// A replica that waits for the response to a routed request.
#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) peer: PeerId,
    pub(crate) inbox: Subject,
    pub(crate) serial: u64,
}

impl Caller {
    /// The message with an outcome. [`Response::from_peer`] derives the same outcome from its JSON.
    pub(crate) fn respond(self, outcome: Outcome) -> Command {
        let json =
            |error| PublishAckResponse { error: Some(error), ..Default::default() }.to_bytes();
        let json = match outcome {
            Ok(Success::Done(json)) => json,
            Err(RequestError::NotLeader { .. }) => json(ApiError::CLUSTER_NOT_LEADER),
            Err(RequestError::Refused(error)) => json(error),
            _ => json(ApiError::CLUSTER_NOT_AVAIL),
        };
        let payload = Call::Response { serial: self.serial, json }.to_bytes();
        let to = Destination::Peers([self.peer].into());
        Command::Send { to, subject: self.inbox, reply: None, payload }
    }
}

impl Submitted {
    /// For the coordinator, which also takes requests with the ids that the shard draws.
    pub(crate) fn of_coordinator() -> Self {
        Self { drawn: 1 << 59, ..Self::default() }
    }

    /// Records a request.
    pub(crate) fn insert(&mut self, id: RequestId, group: GroupId, request: &Request) {
        let effect = if request.only_reads() { Effect::Read } else { Effect::Change };
        self.local.insert(id, (group, effect));
    }

    /// An id for a request that the driver did not number.
    pub(crate) fn unused_id(&mut self) -> RequestId {
        loop {
            self.drawn += 1;
            let id = RequestId::new(FIRST_REMOTE_REQUEST + self.drawn);
            if !self.contains(id) {
                return id;
            }
        }
    }

    /// Records a change that another replica requested, to which the response then goes.
    pub(crate) fn insert_remote(&mut self, id: RequestId, caller: Caller) {
        self.remote.insert(id, caller);
    }

    /// Whether a request with this id is pending.
    pub(crate) fn contains(&self, id: RequestId) -> bool {
        self.local.contains_key(&id) || self.remote.contains_key(&id)
    }

    /// Completes a request with the command that its requester expects.
    pub(crate) fn complete(&mut self, id: RequestId, response: Response) -> Command {
        if let Some((group, effect)) = self.local.remove(&id) {
            Command::Outcome { id, group, outcome: response.into_outcome(effect) }
        } else if let Some(caller) = self.remote.remove(&id) {
            caller.respond(response.into_outcome(Effect::Change))
        } else {
            Command::Answer { id, answer: response.into_answer(&mut self.indexes) }
        }
    }
}
