//! Requests that the node makes to its groups for NATS clients, and the responses to those clients.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::Deserialize;

use crate::cluster::api::refusal;
use crate::command::Answer;
use crate::event::{ClientMessage, Request};
use crate::ids::{GroupId, RequestId};
use crate::internal::client_link::{FIRST_CLIENT_REQUEST, NotSent, Route};
use crate::node::Node;
use crate::wire::{ApiError, ApiResponse, PublishAckResponse, ResponseType};

/// Bytes that a pending request costs in addition to its message.
const OVERHEAD: u64 = 512;

/// The header of the response to a publish that exceeds the backlog. Upstream: `queueInbound`.
const TOO_MANY_REQUESTS: &[u8] = b"NATS/1.0 429 Too Many Requests\r\n\r\n";

/// The requests that wait for a group's response. A request's id is the number of its slot.
#[derive(Debug, Default)]
pub(super) struct PendingRequests {
    slots: Vec<Option<Pending>>,
    free: Vec<usize>,
    bytes: u64,
}

#[derive(Debug)]
struct Pending {
    reply: Bytes,
    /// The response type of an API request; `None` for a publish.
    kind: Option<ResponseType>,
    weight: u64,
}

impl PendingRequests {
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    fn insert(&mut self, pending: Pending) -> RequestId {
        self.bytes += pending.weight;
        let slot = self.free.pop().unwrap_or(self.slots.len());
        match self.slots.get_mut(slot) {
            Some(free) => *free = Some(pending),
            None => self.slots.push(Some(pending)),
        }
        RequestId::new(FIRST_CLIENT_REQUEST + slot as u64)
    }

    /// Sends no response to the request with this reply subject. The cost is linear.
    pub(super) fn silence(&mut self, reply: &Bytes) {
        for pending in self.slots.iter_mut().flatten().filter(|one| one.reply == reply) {
            pending.reply.clear();
        }
    }

    fn slot(id: RequestId) -> Option<usize> {
        usize::try_from(id.get().checked_sub(FIRST_CLIENT_REQUEST)?).ok()
    }

    fn remove(&mut self, id: RequestId) -> Option<Pending> {
        let slot = Self::slot(id)?;
        let pending = self.slots.get_mut(slot)?.take()?;
        self.free.push(slot);
        self.bytes -= pending.weight;
        Some(pending)
    }
}

/// The bytes that a message counts for while it waits.
pub(super) const fn weight(message: &ClientMessage) -> u64 {
    message.size() + (message.subject.len() + message.reply.len()) as u64 + OVERHEAD
}

/// The error in a JSON response, which follows nothing but the response's type.
fn error_in(json: &[u8]) -> Option<ApiError> {
    #[derive(Deserialize)]
    struct Failure {
        error: ApiError,
    }
    let fields = match json.strip_prefix(br#"{"type":"#) {
        Some(rest) => rest.splitn(2, |byte| *byte == b',').nth(1)?,
        None => json.strip_prefix(b"{")?,
    };
    fields.strip_prefix(br#""error":"#)?;
    serde_json::from_slice::<Failure>(json).ok().map(|failure| failure.error)
}

/// Whether the group that a change of the meta group concerns responds to it. See `changes`.
const fn is_change(kind: ResponseType) -> bool {
    use ResponseType as T;
    matches!(
        kind,
        T::StreamCreate
            | T::StreamUpdate
            | T::StreamDelete
            | T::ConsumerCreate
            | T::ConsumerPause
            | T::ConsumerDelete
    )
}

impl Node {
    /// The reply subject to put into the assignment that a request proposes. It is empty unless a
    /// NATS client waits for the response of the assigned group.
    pub(in crate::node) fn reply_in_assignment(&self, id: RequestId) -> String {
        let slot = PendingRequests::slot(id).and_then(|slot| self.service.pending.slots.get(slot));
        let pending = slot.and_then(Option::as_ref).filter(|one| one.kind.is_some_and(is_change));
        pending.and_then(|one| core::str::from_utf8(&one.reply).ok()).unwrap_or_default().into()
    }

    /// Whether the backlog has room for a message. If not, the message is counted as refused.
    pub(super) fn admit_to_backlog(&mut self, message: &ClientMessage) -> bool {
        let backlog = self.client_backlog();
        let fits = backlog == 0 || backlog + weight(message) <= self.service.options.backlog.get();
        self.out.clients.counters.over_backlog += u64::from(!fits);
        fits
    }

    /// Refuses a publish whose contents the driver has discarded.
    pub(super) fn refuse_discarded(&mut self, subject: &[u8], reply: &Bytes) {
        let mut routes = Vec::new();
        self.out.clients.routes(subject, &mut routes);
        self.out.clients.counters.received += 1;
        self.out.clients.counters.over_backlog += 1;
        for route in routes {
            if let Route::Publish(group) = route {
                self.refuse_as_too_many(group, reply);
            }
        }
    }

    fn refuse_as_too_many(&mut self, group: GroupId, reply: &Bytes) {
        self.refuse_publish(group, reply, TOO_MANY_REQUESTS, ApiError::STREAM_TOO_MANY_REQUESTS);
    }

    fn refuse_publish(
        &mut self,
        group: GroupId,
        reply: &Bytes,
        header: &'static [u8],
        error: ApiError,
    ) {
        let stream = self.group_at(group).map_or("", |group| &group.info.topic.stream);
        let json = PublishAckResponse::error(stream, error.clone()).to_bytes();
        self.count_refusal(&error);
        let _ = self.send_reply(reply, Bytes::from_static(header), json);
    }

    pub(super) fn handle_client_publish(&mut self, group: GroupId, message: ClientMessage) {
        if !self.out.clients.admit_publish(&message) {
            let error = ApiError::STREAM_MESSAGE_EXCEEDS_MAXIMUM;
            return self.refuse_publish(group, &message.reply, b"", error);
        }
        if !self.admit_to_backlog(&message) {
            return self.refuse_as_too_many(group, &message.reply);
        }
        let weight = weight(&message);
        let ClientMessage { subject, reply, header, payload } = message;
        let id = self.service.pending.insert(Pending { reply, kind: None, weight });
        self.request(id, group, Request::Publish { subject, header, payload });
    }

    /// Passes an API request to a group, whose response goes to the client.
    pub(super) fn forward_to_group(
        &mut self,
        group: GroupId,
        (message, kind): (&ClientMessage, ResponseType),
        request: Request,
    ) {
        if !self.admit_to_backlog(message) {
            return self.refuse(&message.reply, kind, ApiError::STREAM_TOO_MANY_REQUESTS);
        }
        let (reply, weight) = (message.reply.clone(), weight(message));
        let id = self.service.pending.insert(Pending { reply, kind: Some(kind), weight });
        self.request(id, group, request);
    }

    /// Sends a group's response to the client that waits for it.
    pub(super) fn complete_request(&mut self, id: RequestId, answer: Answer) {
        let Some(Pending { reply, kind, .. }) = self.service.pending.remove(id) else { return };
        let (json, silent) = match answer {
            Answer::Json(json) => (json, false),
            Answer::Silent(json) => (json, true),
            Answer::Messages { .. } => return,
        };
        match (kind, error_in(&json)) {
            (None, error) => {
                // The stream's new leader may have the message too, and then it responds.
                let deposed = error.as_ref().is_some_and(|e| e.is(&ApiError::CLUSTER_NOT_LEADER));
                error.iter().for_each(|error| self.count_refusal(error));
                if !silent && !deposed {
                    let _ = self.send_reply(&reply, Bytes::new(), json);
                }
            }
            (Some(kind), Some(error)) if error.is(&ApiError::CLUSTER_NOT_LEADER) => {
                self.refuse(&reply, kind, ApiError::CLUSTER_NOT_AVAIL);
            }
            (Some(kind), Some(error)) => self.refuse(&reply, kind, error),
            (Some(kind), None) if is_change(kind) && core::str::from_utf8(&reply).is_ok() => {
                self.await_group_response(reply, kind, json);
            }
            (
                Some(kind @ (ResponseType::MetaServerRemove | ResponseType::StreamEvacuatePeer)),
                None,
            ) => {
                self.respond(&reply, kind, ApiResponse::success(kind).to_bytes());
            }
            (Some(kind), None) => self.respond(&reply, kind, json),
        }
    }

    /// Sends the successful response to an API request, or an error if the response is too large.
    pub(in crate::node) fn respond(&mut self, reply: &Bytes, kind: ResponseType, json: Bytes) {
        let bytes = json.len();
        if self.send_reply(reply, Bytes::new(), json) == Err(NotSent::TooLarge) {
            let max = self.out.clients.max_payload().unwrap_or_default();
            let why = format!(
                "the response of {bytes} bytes exceeds the NATS server's max_payload of {max}"
            );
            return self.refuse(reply, kind, ApiError::STREAM_GENERAL.with(&[("err", &why)]));
        }
        self.count_api_request();
    }

    /// Sends the error response to an API request.
    pub(in crate::node) fn refuse(&mut self, reply: &Bytes, kind: ResponseType, error: ApiError) {
        self.count_api_request();
        self.out.clients.counters.api_errors += 1;
        self.count_refusal(&error);
        let json = refusal(kind, error.clone());
        if self.send_reply(reply, Bytes::new(), json) == Err(NotSent::TooLarge) {
            let description =
                "the error's description exceeds the NATS server's max_payload".into();
            let json = refusal(kind, ApiError { description, ..error });
            let _ = self.send_reply(reply, Bytes::new(), json);
        }
    }

    fn count_refusal(&mut self, error: &ApiError) {
        *self.out.clients.counters.refusals.entry(error.err_code).or_default() += 1;
    }

    /// Publishes to a reply subject, unless it is empty.
    fn send_reply(&mut self, reply: &Bytes, header: Bytes, payload: Bytes) -> Result<(), NotSent> {
        if reply.is_empty() {
            return Ok(());
        }
        let (subject, reply) = (reply.clone(), Bytes::new());
        self.out.publish_to_clients(ClientMessage { subject, reply, header, payload })
    }
}
