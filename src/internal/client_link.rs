//! The core's end of the NATS connection for clients: its subscriptions, and the checks on what it
//! sends.
//!
//! Code in the core uses the subjects of a JetStream without a domain. This module translates them.

mod recent;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use self::recent::Recent;
use super::credits::Credits;
use super::filter_tree::FilterTree;
use crate::event::ClientMessage;
use crate::ids::{GroupId, RequestId};
use crate::internal::response::Response;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::wire::ClientInfo;

/// The prefix of API subjects.
pub(crate) const API: &str = "$JS.API.";

/// The prefix of the inboxes that client libraries use by default.
pub(crate) const INBOX: &str = "_INBOX.";

/// The queue group in which a stream's replicas share its direct gets. Upstream: `dgetGroup`.
pub(crate) const DIRECT_GET_QUEUE: &[u8] = b"_sys_";
/// The first id of the requests that the node makes for NATS clients.
pub(crate) const FIRST_CLIENT_REQUEST: u64 = 1 << 63;

/// The bits of such an id below the account's number.
pub(crate) const REQUEST_BITS: u32 = 40;

/// The receiver of the messages of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Route {
    /// The JetStream API.
    Api,
    /// A stream, which stores them.
    Publish(GroupId),
    /// A stream, which answers direct gets.
    DirectGet(GroupId),
    /// A consumer: pulls, acks and flow control.
    Consumer(GroupId),
    /// A stream, which copies an external origin.
    Source(GroupId),
    /// The backups and restores: their chunks and acknowledgements.
    Transfer,
    /// The shard with this number, which has the actual route.
    Worker(u8),
}

/// A subject and a queue group.
pub(crate) type Subscription = (Bytes, Bytes);

/// The reason why a message was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotSent {
    /// There is no connection.
    Disconnected,
    /// The message exceeds the server's `max_payload`.
    TooLarge,
}

/// The totals of a node's service to NATS clients since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientCounters {
    /// Messages received.
    pub received: u64,
    /// Messages that arrived for a subscription which had just ended, and were dropped.
    pub unrouted: u64,
    /// Messages sent: responses, deliveries and advisories.
    pub sent: u64,
    /// Messages refused because the backlog was at its limit.
    pub over_backlog: u64,
    /// Messages not sent because there was no connection.
    pub unconnected: u64,
    /// Messages not sent because they exceed the server's `max_payload`. A client that waits for a
    /// response gets an error in its place.
    pub oversized: u64,
    /// Consumer acks that were ignored: malformed, for a message that was never delivered, or
    /// dropped under overload.
    pub ignored_acks: u64,
    /// API requests that this node answered.
    pub api_requests: u64,
    /// Those of them that it answered with an error.
    pub api_errors: u64,
    /// Error responses to publishes and API requests, by `err_code`.
    pub refusals: BTreeMap<u16, u64>,
    /// Deliveries that were dropped, and publishes and gets that were refused, because no client can
    /// receive a message that exceeds the server's `max_payload`.
    pub undeliverable: u64,
}

impl ClientCounters {
    pub(crate) fn add(&mut self, other: Self) {
        let Self {
            received,
            unrouted,
            sent,
            over_backlog,
            unconnected,
            oversized,
            ignored_acks,
            api_requests,
            api_errors,
            refusals,
            undeliverable,
        } = other;
        self.received += received;
        self.unrouted += unrouted;
        self.sent += sent;
        self.over_backlog += over_backlog;
        self.unconnected += unconnected;
        self.oversized += oversized;
        self.ignored_acks += ignored_acks;
        self.api_requests += api_requests;
        self.api_errors += api_errors;
        self.undeliverable += undeliverable;
        for (code, count) in refusals {
            *self.refusals.entry(code).or_default() += count;
        }
    }
}

/// The state of the connection.
#[derive(Debug, Default)]
pub(crate) struct ClientLink {
    /// The account's number; zero for the global account.
    pub(crate) number: usize,
    /// The name of any other account.
    pub(super) name: String,
    /// Whether the node serves clients.
    pub(crate) enabled: bool,
    /// Whether the connection leads to no server, and exists only for relayed pulls and acks.
    pub(crate) is_only_for_relay: bool,
    /// Whether the connection is a leaf connection, which can deliver to consumers.
    pub(crate) leaf: bool,
    /// See [`ClientEvent::Importing`](crate::event::ClientEvent::Importing).
    pub(crate) is_importing: bool,
    /// See [`ClientEvent::GlobalNeedsStream`](crate::event::ClientEvent::GlobalNeedsStream).
    pub(crate) global_needs_stream: bool,
    /// `$JS.<domain>.API.`; empty without a domain.
    domain_api: Bytes,
    /// The server's limit; `None` while there is no connection.
    pub(super) max_payload: Option<u64>,
    /// What remains of this shard's part of the [`Room`](crate::event::ClientEvent::Room), in bytes.
    pub(crate) room: Option<u64>,
    /// Set while the output is [rationed](crate::event::ClientEvent::Rationed).
    pub(crate) credits: Option<Credits>,
    /// The subscriptions of each route, as the server knows them.
    pub(super) subscriptions: SortedMap<Route, Vec<Subscription>>,
    /// The subscriptions of the workers.
    pub(super) of_workers: SortedSet<(Subscription, u8)>,
    /// The routes and queue groups of each subject.
    pub(super) routes: FilterTree<Vec<(Route, Bytes)>>,
    /// Responses to the requests that the node made for NATS clients.
    pub(crate) answers: VecDeque<(RequestId, Response)>,
    /// The deliver subjects of the durable consumers that mirrors and sources in this cluster read.
    /// A NATS server would not pass these messages back.
    pub(crate) looped_subjects: SortedSet<Bytes>,
    /// Messages from and to those consumers, until they are passed to all nodes. The consumers'
    /// flow control limits them.
    pub(crate) looped: VecDeque<ClientMessage>,
    /// Whether a stream captures some of the clients' usual inboxes.
    pub(crate) captures_inboxes: bool,
    /// The responses that a stream may capture, each with its inbox, until the parts next run.
    pub(crate) responses: Vec<(Bytes, ClientMessage)>,
    pub(crate) counters: ClientCounters,
    pub(crate) recent: Recent,
}

impl ClientLink {
    /// Starts serving clients in a JetStream domain, which may be empty.
    pub(crate) fn enable(&mut self, leaf: bool, domain: &str) {
        (self.enabled, self.leaf) = (true, leaf);
        if !domain.is_empty() {
            self.domain_api = format!("$JS.{domain}.API.").into();
        }
    }

    /// The account's name.
    pub(crate) fn account(&self) -> &str {
        if self.number == 0 { ClientInfo::GLOBAL_ACCOUNT } else { &self.name }
    }

    /// The client that the account's requests and assignments name.
    pub(crate) fn client(&self) -> Option<ClientInfo> {
        (self.number > 0)
            .then(|| ClientInfo { account: self.name.clone(), ..ClientInfo::default() })
    }

    /// Whether a route has a subscription.
    pub(crate) fn serves(&self, route: Route) -> bool {
        self.subscriptions.contains_key(&route)
    }

    /// The subjects of a route's subscriptions.
    pub(crate) fn subjects_of(&self, route: Route) -> impl Iterator<Item = Bytes> {
        self.subscriptions.get(&route).into_iter().flatten().map(|(subject, _)| subject.clone())
    }

    /// Whether a stream may capture an inbox. This rules out most without a lookup. On a client
    /// connection, the server returns the node's messages.
    pub(crate) fn may_be_captured(&self, inbox: &[u8]) -> bool {
        self.leaf
            && (self.captures_inboxes || !inbox.starts_with(INBOX.as_bytes()))
            && !inbox.starts_with(crate::subject::listener::TICKET)
            && !self.looped_subjects.contains(inbox)
    }

    /// Keeps a copy of a response if a stream may capture its inbox.
    pub(crate) fn offer_to_streams(&mut self, inbox: &Bytes, response: &ClientMessage) {
        if self.may_be_captured(inbox) && self.max_payload.is_some_and(|max| response.size() <= max)
        {
            self.responses.push((inbox.clone(), response.clone()));
        }
    }

    /// The server's limit on a message's header and payload; `None` while there is no connection.
    pub(crate) const fn max_payload(&self) -> Option<u64> {
        self.max_payload
    }

    pub(crate) const fn is_connected(&self) -> bool {
        self.max_payload.is_some()
    }

    /// Whether large messages may be read for the clients.
    pub(crate) fn has_room(&self) -> bool {
        self.room != Some(0)
    }

    /// Whether consumers could receive a publish. If not, it is counted. A server passes on larger
    /// messages than it takes from this node if a reload or another server has a higher limit.
    pub(crate) fn admit_publish(&mut self, message: &ClientMessage) -> bool {
        let max = self.max_payload.filter(|_| self.leaf).unwrap_or(u64::MAX);
        // A server adds this field to an imported request, and the stream does not store it.
        let fits = message.size() <= max
            || without_field(message.clone(), "Nats-Request-Info:").size() <= max;
        self.counters.undeliverable += u64::from(!fits);
        fits
    }

    /// Removes the fields that JetStream has added to a delivery, as far as it would exceed the
    /// server's limit with them. The publisher's own fields and the payload are never changed.
    pub(super) fn shorten(&self, mut message: ClientMessage) -> ClientMessage {
        for field in ["Nats-Stream-Source:", "Nats-Pin-Id:"] {
            if self.max_payload.is_some_and(|max| message.size() > max) {
                message = without_field(message, field);
            }
        }
        message
    }

    /// Whether the response to this request is for a NATS client, and not for the driver.
    pub(crate) const fn owns(&self, id: RequestId) -> bool {
        self.enabled && id.get() >= FIRST_CLIENT_REQUEST
    }

    /// The routes that subscribe to a subject as it arrived.
    pub(crate) fn routes(&self, subject: &[u8], found: &mut Vec<Route>) {
        let mut has_get = false;
        self.routes.matching(subject, &mut |routes| {
            for (route, queue) in routes {
                // An origin and its mirrors share one queue subscription for direct gets.
                let is_surplus =
                    queue == DIRECT_GET_QUEUE && core::mem::replace(&mut has_get, true);
                if !is_surplus && !found.contains(route) {
                    found.push(*route);
                }
            }
        });
    }

    /// Removes the domain from a subject. Upstream: `generateJSMappingTable`.
    pub(crate) fn remove_domain(&self, subject: &mut Bytes) {
        let prefix = &self.domain_api[..];
        if !prefix.is_empty()
            && let Some(rest) = subject.strip_prefix(prefix)
        {
            *subject = match is_bucket(rest) {
                true => subject.slice(prefix.len()..),
                false => [API.as_bytes(), rest].concat().into(),
            };
        }
    }

    /// The subjects under which clients reach a subject. In a domain, the API moves to the domain's
    /// prefix, and key-value buckets are also reached below it.
    pub(super) fn in_domain(&self, subject: Bytes) -> impl Iterator<Item = Bytes> + use<> {
        let prefixed = |rest: &[u8]| Some(Bytes::from([&self.domain_api, rest].concat()));
        let subjects = match subject.strip_prefix(API.as_bytes()) {
            _ if self.domain_api.is_empty() => [Some(subject), None],
            Some(rest) => [prefixed(rest), None],
            None if is_bucket(&subject) => [prefixed(&subject), Some(subject)],
            None => [Some(subject), None],
        };
        subjects.into_iter().flatten()
    }
}

/// Removes the header lines that begin with `field`, and the header if it has no others.
fn without_field(message: ClientMessage, field: &str) -> ClientMessage {
    let lines = message.header.split_inclusive(|byte| *byte == b'\n');
    let kept = lines.filter(|line| !line.starts_with(field.as_bytes()));
    let header: Bytes = kept.flatten().copied().collect();
    let header = if header == "NATS/1.0\r\n\r\n" { Bytes::new() } else { header };
    ClientMessage { header, ..message }
}

fn is_bucket(subject: &[u8]) -> bool {
    subject.starts_with(b"$KV.") || subject.starts_with(b"$OBJ.")
}
