//! The pending requests whose driver wants a typed outcome, and the translation of their answers.
//!
//! Groups respond in nats-server's JSON, which NATS clients need. They use error 10009 only for a
//! request that they did not propose, and 10008 whenever a proposal's fate is unknown. Any other
//! error means that the request had no effect, unless [`Submitted::may_take_effect`] was called.

use alloc::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserialize;

use crate::command::{Answer, Command, Outcome, RequestError, Success};
use crate::event::Request;
use crate::ids::{GroupId, RequestId, Sequence};
use crate::wire::ApiError;

/// The pending requests of [`Event::Submit`](crate::event::Event::Submit).
#[derive(Debug, Default)]
pub(crate) struct Submitted(BTreeMap<RequestId, (GroupId, Effect)>);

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
    /// Records a request.
    pub(crate) fn insert(&mut self, id: RequestId, group: GroupId, request: &Request) {
        let effect = match request {
            Request::Read { .. }
            | Request::ReadLast { .. }
            | Request::Linearizable(_)
            | Request::Info => Effect::None,
            Request::Publish { .. } | Request::Source { .. } => Effect::Message,
            _ => Effect::Change,
        };
        self.0.insert(id, (group, effect));
    }

    /// Whether a request with this id is pending.
    pub(crate) fn contains(&self, id: RequestId) -> bool {
        self.0.contains_key(&id)
    }

    /// Notes that the request's change is in the log, so that an error response leaves its outcome
    /// unknown.
    pub(crate) fn may_take_effect(&mut self, id: RequestId) {
        if let Some((_, effect)) = self.0.get_mut(&id) {
            *effect = Effect::Logged;
        }
    }

    /// Completes a request with a success that its JSON response does not describe in full. Returns
    /// `None` if the driver wants that response instead.
    pub(crate) fn succeed(&mut self, id: RequestId, success: Success) -> Option<Command> {
        let (group, _) = self.0.remove(&id)?;
        Some(Command::Outcome { id, group, outcome: Ok(success) })
    }

    /// Completes a request with the command that its driver expects.
    pub(crate) fn complete(&mut self, id: RequestId, answer: Answer) -> Command {
        match self.0.remove(&id) {
            Some((group, effect)) => Command::Outcome { id, group, outcome: typed(effect, answer) },
            None => Command::Answer { id, answer },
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
