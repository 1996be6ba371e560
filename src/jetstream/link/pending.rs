//! Requests that the node makes to its groups for NATS clients, and the responses to those clients.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::advisory::capturing;
use super::fast_batch::{Member, batch_reply};
use super::{Hop, Link};
use crate::event::{ClientMessage, Request};
use crate::exchange::{MetaRequest, ToCoordinator};
use crate::groups::Groups;
use crate::groups::invariants::check_sum;
use crate::ids::{GroupId, RequestId};
use crate::internal::api_json::refusal;
use crate::internal::client_link::{FIRST_CLIENT_REQUEST, NotSent, REQUEST_BITS};
use crate::internal::outbox::Outbox;
use crate::internal::response::Response;
use crate::wire::{ApiError, ApiResponse, PublishAckResponse, ResponseType};

/// Bytes that a pending request costs in addition to its message.
const OVERHEAD: u64 = 512;

/// The header of the response to a publish that exceeds the backlog. Upstream: `queueInbound`.
const TOO_MANY_REQUESTS: &[u8] = b"NATS/1.0 429 Too Many Requests\r\n\r\n";

/// The requests that wait for a group's response. A request's id follows from its slot.
#[derive(Debug, Default)]
pub(super) struct PendingRequests {
    /// The id of the request in the first slot.
    first: u64,
    slots: Vec<Option<Pending>>,
    free: Vec<usize>,
    bytes: u64,
}

#[derive(Debug, Default)]
struct Pending {
    reply: Bytes,
    /// The response type of an API request; `None` for a publish.
    kind: Option<ResponseType>,
    weight: u64,
    /// Set for a traced publish.
    hop: Option<Box<Hop>>,
    part_of: Option<Series>,
}

/// The series of requests that a client gets its responses for as a whole.
#[derive(Debug)]
enum Series {
    FastBatch(Member),
    Bulk,
}

/// The meta leader's response to a committed change, which the assigned group should give instead.
#[derive(Debug)]
pub(crate) struct Deferred {
    pub(crate) reply: Bytes,
    pub(crate) kind: ResponseType,
    pub(crate) json: Bytes,
}

impl PendingRequests {
    /// For the account with this number.
    pub(super) const fn new(account: usize) -> Self {
        let first = FIRST_CLIENT_REQUEST + ((account as u64) << REQUEST_BITS);
        Self { first, slots: Vec::new(), free: Vec::new(), bytes: 0 }
    }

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
        RequestId::new(self.first + slot as u64)
    }

    /// The id that the next request gets.
    pub(super) fn next_id(&self) -> RequestId {
        RequestId::new(self.first + self.free.last().copied().unwrap_or(self.slots.len()) as u64)
    }

    /// Lets a request, which may be the [next](Self::next_id), stand for one more message of a fast
    /// batch. Its response is then that to this message.
    pub(super) fn extend(&mut self, id: RequestId, member: Member, weight: u64) {
        let part_of = Some(Series::FastBatch(member));
        match self.slot(id).and_then(|slot| self.slots.get_mut(slot)?.as_mut()) {
            Some(pending) => {
                (pending.weight, pending.part_of) = (pending.weight + weight, part_of);
                self.bytes += weight;
            }
            None => _ = self.insert(Pending { weight, part_of, ..Pending::default() }),
        }
    }

    fn slot(&self, id: RequestId) -> Option<usize> {
        usize::try_from(id.get().checked_sub(self.first)?).ok()
    }

    fn remove(&mut self, id: RequestId) -> Option<Pending> {
        let slot = self.slot(id)?;
        let pending = self.slots.get_mut(slot)?.take()?;
        self.free.push(slot);
        self.bytes -= pending.weight;
        Some(pending)
    }
}

/// The bytes that a message counts for while it waits.
pub(crate) const fn weight(message: &ClientMessage) -> u64 {
    message.size() + (message.subject.len() + message.reply.len()) as u64 + OVERHEAD
}

/// Whether the group that a change of the meta group concerns responds to it. See `api::changes`.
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

impl Link {
    /// Sends no response to the request with this reply subject. The cost is linear.
    pub(crate) fn silence(&mut self, reply: &Bytes) {
        for pending in self.pending.slots.iter_mut().flatten().filter(|one| one.reply == reply) {
            pending.reply.clear();
        }
    }

    /// Passes a request of the driver or of a NATS client to a group, or to the coordinator.
    pub(crate) fn request(
        &self,
        groups: &mut Groups,
        id: RequestId,
        group: GroupId,
        request: Request,
    ) {
        let is_of_server = matches!(request, Request::Api { .. }) || request.is_rescue();
        if Some(group) == groups.meta || is_of_server && groups.group_at(group).is_some() {
            let reply = self.reply_in_assignment(id);
            let request = MetaRequest { id, group, request, reply };
            return groups.tell(ToCoordinator::Request(request.into()));
        }
        groups.request(id, group, request);
    }

    /// The reply subject to put into the assignment that a request proposes. It is empty unless a
    /// NATS client waits for the response of the assigned group.
    fn reply_in_assignment(&self, id: RequestId) -> String {
        let slot = self.pending.slot(id).and_then(|slot| self.pending.slots.get(slot));
        let pending = slot.and_then(Option::as_ref).filter(|one| one.kind.is_some_and(is_change));
        pending.and_then(|one| core::str::from_utf8(&one.reply).ok()).unwrap_or_default().into()
    }

    /// Whether the backlog has room for a message. If not, the message is counted as refused.
    pub(crate) fn admit_to_backlog(&self, out: &mut Outbox, message: &ClientMessage) -> bool {
        let backlog = self.backlog();
        let fits = backlog == 0 || backlog + weight(message) <= self.options.backlog.get();
        out.clients.counters.over_backlog += u64::from(!fits);
        fits
    }

    pub(crate) fn handle_client_publish(
        &mut self,
        groups: &mut Groups,
        group: GroupId,
        message: ClientMessage,
    ) {
        let hop = Hop::of(groups, &message, Some(group));
        if !groups.out.clients.admit_publish(&message) {
            let error = ApiError::STREAM_MESSAGE_EXCEEDS_MAXIMUM;
            self.report_hop(groups, hop, Some(&error));
            return refuse_publish(groups, group, &message.reply, b"", error);
        }
        if !self.admit_to_backlog(&mut groups.out, &message) {
            self.report_hop(groups, hop, Some(&ApiError::STREAM_TOO_MANY_REQUESTS));
            return refuse_as_too_many(groups, group, &message.reply);
        }
        match batch_reply(&message) {
            Some(reply) => self.publish_in_fast_batch(groups, group, (message, &reply), hop),
            None => _ = self.publish(groups, group, message, hop, None),
        }
    }

    /// Passes an admitted publish to its stream.
    pub(super) fn publish(
        &mut self,
        groups: &mut Groups,
        group: GroupId,
        message: ClientMessage,
        hop: Option<Box<Hop>>,
        member: Option<Member>,
    ) -> RequestId {
        let weight = weight(&message);
        let ClientMessage { subject, reply, header, payload } = message;
        let part_of = member.map(Series::FastBatch);
        let id = self.pending.insert(Pending { reply, kind: None, weight, hop, part_of });
        self.request(groups, id, group, Request::Publish { subject, header, payload });
        id
    }

    /// Passes an API request to a group, whose response goes to the client.
    pub(crate) fn forward_to_group(
        &mut self,
        groups: &mut Groups,
        group: GroupId,
        (message, kind): (&ClientMessage, ResponseType),
        request: Request,
    ) {
        if !self.admit_to_backlog(&mut groups.out, message) {
            self.note_dropped_request(groups);
            return self.refuse(groups, &message.reply, kind, ApiError::STREAM_TOO_MANY_REQUESTS);
        }
        let (reply, kind, weight) = (message.reply.clone(), Some(kind), weight(message));
        let id = self.pending.insert(Pending { reply, kind, weight, ..Pending::default() });
        self.request(groups, id, group, request);
    }

    pub(super) fn request_in_bulk(&mut self, groups: &mut Groups, meta: GroupId, request: Request) {
        let id = self.pending.insert(Pending { part_of: Some(Series::Bulk), ..Pending::default() });
        self.request(groups, id, meta, request);
    }

    /// Sends a group's response to the client that waits for it, unless that is deferred.
    pub(crate) fn complete_request(
        &mut self,
        groups: &mut Groups,
        id: RequestId,
        response: Response,
    ) -> Option<Deferred> {
        let Pending { reply, kind, hop, part_of, .. } = self.pending.remove(id)?;
        let silent = response.is_silent();
        let (json, error) = response.into_json()?;
        match (kind, error) {
            (_, error) if matches!(part_of, Some(Series::Bulk)) => {
                self.complete_in_bulk(groups, error)
            }
            (None, error) => {
                self.report_hop(groups, hop, error.as_ref());
                if let Some(Series::FastBatch(member)) = part_of {
                    self.complete_in_fast_batch(groups, member, (json, error));
                    return None;
                }
                // The stream's new leader may have the message too, and then it responds.
                let deposed = error.as_ref().is_some_and(|e| e.is(&ApiError::CLUSTER_NOT_LEADER));
                error.iter().for_each(|error| count_refusal(&mut groups.out, error));
                if !silent && !deposed {
                    let _ = send_reply(&mut groups.out, &reply, Bytes::new(), json);
                }
            }
            (Some(kind), Some(error)) if error.is(&ApiError::CLUSTER_NOT_LEADER) => {
                self.refuse(groups, &reply, kind, ApiError::CLUSTER_NOT_AVAIL);
            }
            // This refusal also names the server, and the servers that it could not reach.
            (Some(kind @ ResponseType::MetaRescue), Some(error)) => {
                self.send_refusal(groups, &reply, (kind, error), json);
            }
            (Some(kind), Some(error)) => self.refuse(groups, &reply, kind, error),
            (Some(kind), None) if is_change(kind) && core::str::from_utf8(&reply).is_ok() => {
                return Some(Deferred { reply, kind, json });
            }
            (
                Some(
                    kind @ (ResponseType::MetaServerRemove
                    | ResponseType::StreamEvacuatePeer
                    | ResponseType::ConsumerEvacuatePeer),
                ),
                None,
            ) => {
                self.respond(groups, &reply, kind, ApiResponse::success(kind).to_bytes());
            }
            (Some(kind), None) => self.respond(groups, &reply, kind, json),
        }
        None
    }

    /// Sends the successful response to an API request, or an error if the response is too large.
    pub(crate) fn respond(
        &mut self,
        groups: &mut Groups,
        reply: &Bytes,
        kind: ResponseType,
        json: Bytes,
    ) {
        self.respond_with_header(groups, reply, kind, Bytes::new(), json);
    }

    /// Like [`respond`](Self::respond), with a header.
    pub(crate) fn respond_with_header(
        &mut self,
        groups: &mut Groups,
        reply: &Bytes,
        kind: ResponseType,
        header: Bytes,
        json: Bytes,
    ) {
        let bytes = json.len();
        if send_reply(&mut groups.out, reply, header, json.clone()) == Err(NotSent::TooLarge) {
            let max = groups.out.clients.max_payload().unwrap_or_default();
            let why = format!(
                "the response of {bytes} bytes exceeds the NATS server's max_payload of {max}"
            );
            return self.refuse(
                groups,
                reply,
                kind,
                ApiError::STREAM_GENERAL.with(&[("err", &why)]),
            );
        }
        self.count_api_request(groups, false);
        self.audit_response(groups, reply, &json);
    }

    /// Sends the error response to an API request.
    pub(crate) fn refuse(
        &mut self,
        groups: &mut Groups,
        reply: &Bytes,
        kind: ResponseType,
        error: ApiError,
    ) {
        let json = refusal(kind, error.clone());
        self.send_refusal(groups, reply, (kind, error), json);
    }

    fn send_refusal(
        &mut self,
        groups: &mut Groups,
        reply: &Bytes,
        (kind, error): (ResponseType, ApiError),
        json: Bytes,
    ) {
        self.count_api_request(groups, true);
        count_refusal(&mut groups.out, &error);
        if send_reply(&mut groups.out, reply, Bytes::new(), json.clone()) == Err(NotSent::TooLarge)
        {
            let description =
                "the error's description exceeds the NATS server's max_payload".into();
            let json = refusal(kind, ApiError { description, ..error });
            let _ = send_reply(&mut groups.out, reply, Bytes::new(), json);
        }
        self.audit_response(groups, reply, &json);
    }

    pub(crate) fn check_invariants(&self) -> Result<(), String> {
        let PendingRequests { slots, free, bytes, .. } = &self.pending;
        check_sum(
            "free request ids",
            free.len() as u64,
            slots.iter().map(|slot| slot.is_none().into()),
        )?;
        check_sum("bytes of pending requests", *bytes, slots.iter().flatten().map(|one| one.weight))
    }
}

/// Refuses a publish whose contents the driver has discarded.
pub(crate) fn refuse_discarded(groups: &mut Groups, subject: &[u8], reply: &Bytes) {
    groups.out.clients.counters.received += 1;
    groups.out.clients.counters.over_backlog += 1;
    for group in capturing(groups, subject) {
        refuse_as_too_many(groups, group, reply);
    }
}

fn refuse_as_too_many(groups: &mut Groups, group: GroupId, reply: &Bytes) {
    refuse_publish(groups, group, reply, TOO_MANY_REQUESTS, ApiError::STREAM_TOO_MANY_REQUESTS);
}

pub(super) fn refuse_publish(
    groups: &mut Groups,
    group: GroupId,
    reply: &Bytes,
    header: &'static [u8],
    error: ApiError,
) {
    let stream = groups.group_at(group).map_or("", |group| &group.info.topic.stream);
    let json = PublishAckResponse::error(stream, error.clone()).to_bytes();
    count_refusal(&mut groups.out, &error);
    let _ = send_reply(&mut groups.out, reply, Bytes::from_static(header), json);
}

pub(super) fn count_refusal(out: &mut Outbox, error: &ApiError) {
    *out.clients.counters.refusals.entry(error.err_code).or_default() += 1;
}

/// Publishes to a reply subject, unless it is empty.
pub(super) fn send_reply(
    out: &mut Outbox,
    reply: &Bytes,
    header: Bytes,
    payload: Bytes,
) -> Result<(), NotSent> {
    if reply.is_empty() {
        return Ok(());
    }
    let (subject, reply) = (reply.clone(), Bytes::new());
    out.respond_to_client(ClientMessage { subject, reply, header, payload })
}
