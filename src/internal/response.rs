//! A group's response to a request, from which each kind of requester takes the form that it needs.
//!
//! Invariant: the JSON and the typed result say the same. A group uses error 10009 only for a request
//! that it did not propose, and 10008 whenever a proposal's fate is unknown. Any other error means
//! that the request had no effect, unless the response is marked [in doubt](Response::in_doubt).

use alloc::boxed::Box;
use alloc::format;

use bytes::Bytes;
use serde::Deserialize;

use crate::command::{Answer, Outcome, RequestError, Success};
use crate::ids::Index;
use crate::internal::api_json;
use crate::wire::{ApiError, PublishAckResponse, ResponseType};

/// The response to a request.
#[derive(Clone, Debug)]
pub(crate) struct Response {
    result: Result<Success, Box<Failure>>,
    /// Whether nats-server would send no response.
    is_silent: bool,
}

#[derive(Clone, Debug)]
struct Failure {
    error: ApiError,
    /// The response with that error, in the format that belongs to the request.
    json: Bytes,
    /// Whether the request's change is in the log, so that the error does not rule it out.
    is_in_doubt: bool,
}

/// The effect that a request can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Read,
    Change,
}

impl From<Success> for Response {
    fn from(success: Success) -> Self {
        Self { result: Ok(success), is_silent: false }
    }
}

impl Response {
    /// A success that only its JSON describes.
    pub(crate) fn done(json: impl Into<Bytes>) -> Self {
        Success::Done(json.into()).into()
    }

    /// A failure, with the JSON that contains its error.
    pub(crate) fn failure(error: ApiError, json: Bytes) -> Self {
        let failure = Failure { error, json, is_in_doubt: false };
        Self { result: Err(Box::new(failure)), is_silent: false }
    }

    /// A failure without a type or a stream's name: `{"error":{…}}`.
    pub(crate) fn error(error: ApiError) -> Self {
        let json = PublishAckResponse { error: Some(error.clone()), ..Default::default() };
        Self::failure(error, json.to_bytes())
    }

    /// The failure of an API request.
    pub(crate) fn refusal(kind: ResponseType, error: ApiError) -> Self {
        Self::failure(error.clone(), api_json::refusal(kind, error))
    }

    /// Reads the response that another server has sent as JSON. An empty one is a success.
    pub(crate) fn from_peer(json: Bytes) -> Self {
        #[derive(Deserialize)]
        struct Failed {
            error: ApiError,
        }
        match serde_json::from_slice(&json) {
            Ok(Failed { error }) => Self::failure(error, json),
            Err(_) => Self::done(json),
        }
    }

    /// Keeps the response from NATS clients if `is_silent` is set.
    pub(crate) const fn silent_if(mut self, is_silent: bool) -> Self {
        self.is_silent |= is_silent;
        self
    }

    /// Marks a failure whose request may take effect whatever the error is.
    pub(crate) fn in_doubt(mut self) -> Self {
        if let Err(failure) = &mut self.result {
            failure.is_in_doubt = true;
        }
        self
    }

    pub(crate) const fn is_silent(&self) -> bool {
        self.is_silent
    }

    /// Whether it shows that the group's member did not take the request.
    pub(crate) fn is_not_leader(&self) -> bool {
        self.result.as_ref().is_err_and(|failure| failure.error.is(&ApiError::CLUSTER_NOT_LEADER))
    }

    /// The form for a NATS client: the JSON, and the error in it. Messages have no such form.
    pub(crate) fn into_json(self) -> Option<(Bytes, Option<ApiError>)> {
        match self.result {
            Err(failure) => Some((failure.json, Some(failure.error))),
            Ok(success) => match answer_of(success, &mut IndexJson::default()) {
                Answer::Json(json) | Answer::Silent(json) => Some((json, None)),
                Answer::Messages { .. } => None,
            },
        }
    }

    /// The form for an [`Event::Request`](crate::event::Event::Request).
    pub(crate) fn into_answer(self, indexes: &mut IndexJson) -> Answer {
        let answer = match self.result {
            Ok(success) => answer_of(success, indexes),
            Err(failure) => Answer::Json(failure.json),
        };
        match answer {
            Answer::Json(json) if self.is_silent => Answer::Silent(json),
            answer => answer,
        }
    }

    /// The typed form. The node adds the leader to a `NotLeader` when the driver polls it.
    pub(crate) fn into_outcome(self, effect: Effect) -> Outcome {
        self.result.map_err(|failure| match failure.error {
            _ if failure.is_in_doubt => RequestError::Unknown,
            error if error.is(&ApiError::CLUSTER_NOT_LEADER) => {
                RequestError::NotLeader { leader: None }
            }
            error if error.is(&ApiError::CLUSTER_NOT_AVAIL) && effect == Effect::Change => {
                RequestError::Unknown
            }
            error => RequestError::Refused(error),
        })
    }
}

/// Writes `{"index":n}`, once for all consecutive entries of a record.
#[derive(Debug, Default)]
pub(crate) struct IndexJson(Option<(Index, Bytes)>);

impl IndexJson {
    fn of(&mut self, index: Index) -> Bytes {
        self.0.take_if(|(last, _)| *last != index);
        let write = || (index, format!("{{\"index\":{index}}}").into());
        self.0.get_or_insert_with(write).1.clone()
    }
}

fn answer_of(success: Success, indexes: &mut IndexJson) -> Answer {
    match success {
        Success::Stored { ack: json, .. } | Success::Done(json) => Answer::Json(json),
        Success::Messages { messages, next } => Answer::Messages { messages, next },
        Success::Committed { index, .. }
        | Success::CommittedBatch { index, .. }
        | Success::Readable { index } => Answer::Json(indexes.of(index)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_says_whether_the_request_may_take_effect() {
        let not_leader = RequestError::NotLeader { leader: None };
        let refused = RequestError::Refused;
        for (error, effect, expected) in [
            (ApiError::CLUSTER_NOT_LEADER, Effect::Change, not_leader.clone()),
            (ApiError::CLUSTER_NOT_LEADER, Effect::Read, not_leader),
            (ApiError::CLUSTER_NOT_AVAIL, Effect::Change, RequestError::Unknown),
            (ApiError::CLUSTER_NOT_AVAIL, Effect::Read, refused(ApiError::CLUSTER_NOT_AVAIL)),
            (ApiError::BAD_REQUEST, Effect::Change, refused(ApiError::BAD_REQUEST)),
        ] {
            let response = Response::error(error);
            let (json, _) = response.clone().into_json().unwrap();
            assert_eq!(Response::from_peer(json).into_outcome(effect), Err(expected.clone()));
            assert_eq!(response.clone().into_outcome(effect), Err(expected));
            assert_eq!(response.in_doubt().into_outcome(effect), Err(RequestError::Unknown));
        }
    }
}
