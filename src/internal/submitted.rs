//! The pending requests whose driver wants a typed outcome, and the translation of their answers.
//!
//! Groups respond in nats-server's JSON, which NATS clients need. They use error 10009 only for a
//! request that they did not propose, and 10008 whenever a proposal's fate is unknown. Any other
//! error means that the request had no effect, unless [`Submitted::may_take_effect`] was called.

use bytes::Bytes;
use serde::Deserialize;

use crate::command::{Answer, Command, Destination, Outcome, RequestError, Success};
use crate::event::{Call, Request};
use crate::ids::{GroupId, PeerId, RequestId, Sequence};
use crate::internal::sorted::SortedMap;
use crate::subject::Subject;
use crate::wire::{ApiError, PublishAckResponse};

/// The pending requests of [`Event::Submit`](crate::event::Event::Submit).
#[derive(Debug, Default)]
pub(crate) struct Submitted {
    pending: SortedMap<RequestId, (GroupId, Effect)>,
    /// The pending requests that came from another replica.
    remote: SortedMap<RequestId, Caller>,
    /// The number of ids drawn for such requests.
    drawn: u64,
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
    /// The message with an outcome. The caller derives the same outcome from its JSON.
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

/// Whether a leader's response shows that it did not take the request.
pub(crate) fn is_not_leader(json: &Bytes) -> bool {
    matches!(typed(Effect::Change, Answer::Json(json.clone())), Err(RequestError::NotLeader { .. }))
}

/// The effect that a request can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// None: it only reads.
    None,
    /// It stores a message, and the response is a PubAck.
    Message,
    /// Any other change.
    Change,
    /// A change that is in the log, so that no error rules it out.
    Logged,
}

/// The fields of a response that decide its outcome.
#[derive(Default, Deserialize)]
struct Response {
    error: Option<ApiError>,
    seq: Option<Sequence>,
    #[serde(default)]
    duplicate: bool,
}

impl Submitted {
    /// For the coordinator, which also takes requests with the ids that the shard draws.
    pub(crate) fn of_coordinator() -> Self {
        Self { drawn: 1 << 59, ..Self::default() }
    }

    /// Leaves a request to the coordinator. Returns whether it was pending here.
    pub(crate) fn pass_on(&mut self, id: RequestId) -> bool {
        self.pending.remove(&id).is_some()
    }

    /// Records a request.
    pub(crate) fn insert(&mut self, id: RequestId, group: GroupId, request: &Request) {
        let effect = match request {
            _ if request.only_reads() => Effect::None,
            Request::Publish { .. } | Request::Source { .. } => Effect::Message,
            _ => Effect::Change,
        };
        self.pending.insert(id, (group, effect));
    }

    /// An id for a request from another replica.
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
    pub(crate) fn insert_remote(&mut self, id: RequestId, group: GroupId, caller: Caller) {
        self.pending.insert(id, (group, Effect::Change));
        self.remote.insert(id, caller);
    }

    /// Whether a request with this id is pending.
    pub(crate) fn contains(&self, id: RequestId) -> bool {
        self.pending.contains_key(&id)
    }

    /// Notes that the request's change is in the log, so that an error response leaves its outcome
    /// unknown.
    pub(crate) fn may_take_effect(&mut self, id: RequestId) {
        if let Some((_, effect)) = self.pending.get_mut(&id) {
            *effect = Effect::Logged;
        }
    }

    /// Completes a request with a success that its JSON response does not describe in full. Returns
    /// its group, or `None` if the driver wants that response instead.
    pub(crate) fn succeed(&mut self, id: RequestId) -> Option<GroupId> {
        self.pending.remove(&id).map(|(group, _)| group)
    }

    /// Completes a request with the command that its driver expects.
    pub(crate) fn complete(&mut self, id: RequestId, answer: Answer) -> Command {
        let Some((group, effect)) = self.pending.remove(&id) else {
            return Command::Answer { id, answer };
        };
        let outcome = typed(effect, answer);
        match self.remote.remove(&id) {
            Some(caller) => caller.respond(outcome),
            None => Command::Outcome { id, group, outcome },
        }
    }
}

/// Translates an answer. The node adds the leader to a `NotLeader` when the driver polls it.
fn typed(effect: Effect, answer: Answer) -> Outcome {
    let json: Bytes = match answer {
        Answer::Messages { messages, next } => return Ok(Success::Messages { messages, next }),
        Answer::Json(json) | Answer::Silent(json) => json,
    };
    // An empty response is a success.
    let Response { error, seq, duplicate } = serde_json::from_slice(&json).unwrap_or_default();
    match (error, effect, seq) {
        (None, Effect::Message, Some(sequence)) => {
            Ok(Success::Stored { sequence, duplicate, ack: json })
        }
        (None, ..) => Ok(Success::Done(json)),
        (Some(_), Effect::Logged, _) => Err(RequestError::Unknown),
        (Some(error), ..) if error.is(&ApiError::CLUSTER_NOT_LEADER) => {
            Err(RequestError::NotLeader { leader: None })
        }
        (Some(error), Effect::Message | Effect::Change, _)
            if error.is(&ApiError::CLUSTER_NOT_AVAIL) =>
        {
            Err(RequestError::Unknown)
        }
        (Some(error), ..) => Err(RequestError::Refused(error)),
    }
}
