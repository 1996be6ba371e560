//! The JetStream service for NATS clients: decides what this node subscribes to, routes the
//! messages that arrive, and responds to them.
//!
//! Invariant: a client gets a response only from the node whose subscriptions it will need next.
//! Commands reach the NATS server in order, so a client that uses a stream or consumer right after
//! the response finds it.
//!
//! * `review` follows the local groups, and sets their subscriptions.
//! * `pending` passes publishes and other requests to a group, and sends the responses.
//! * `api` routes API requests, and `responder` selects the node that responds. `streams`,
//!   `leaders` and `account` serve them. `changes` responds to committed changes of the meta group.
//! * `backup` sends and receives backups of streams.
//! * `notices` exchanges messages with the services of other nodes, and `advisory` publishes events.

mod account;
mod advisory;
mod api;
mod backup;
mod changes;
mod get;
mod leaders;
mod notices;
mod pending;
mod responder;
mod review;
mod streams;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use self::account::Accounting;
pub(super) use self::api::check_api_level;
pub(super) use self::backup::RESTORED_STATE;
use self::backup::Transfers;
use self::changes::Unreported;
use self::get::Gets;
use self::pending::PendingRequests;
use self::responder::Standby;
use self::review::Reviewed;
use super::group::StateMachine;
use super::{Node, Wake};
use crate::config::GroupKind;
use crate::event::{ClientEvent, ClientMessage};
use crate::ids::{GroupId, PeerId};
use crate::internal::client_link::{ClientCounters, Route};
use crate::options::{ClientOptions, ConfiguredStream};
use crate::time::Time;
use crate::wire::GoTime;

/// The owner of the service's subscription to messages from peers. No group has this id.
pub(super) const SERVICE: GroupId = GroupId(u32::MAX);

/// The state of the service.
#[derive(Debug, Default)]
pub(super) struct Service {
    options: ClientOptions,
    /// The local replicas of configured streams, by stream name.
    configured: BTreeMap<alloc::string::String, GroupId>,
    pending: PendingRequests,
    gets: Gets,
    transfers: Transfers,
    standby: Standby,
    unreported: Unreported,
    accounting: Accounting,
    /// The state of each open group at its last review.
    reviewed: BTreeMap<GroupId, Reviewed>,
    /// The groups that had an event since their last review.
    changed: BTreeSet<GroupId>,
    /// While there is no connection, the time of the next attempt to transfer leaderships.
    hand_over_at: Option<Time>,
    /// The peers without a connection, each with the time at which that knowledge expires.
    disconnected: BTreeMap<PeerId, Time>,
    /// A buffer for the routes of one message.
    routes: Vec<Route>,
}

impl Service {
    /// The streams in the cluster's settings; none unless the node serves clients.
    pub(super) fn configured_streams(&self) -> &[ConfiguredStream] {
        &self.options.configured_streams
    }

    /// The time of the service's next timer.
    pub(super) fn deadline(&self) -> Option<(Time, Wake)> {
        let (standby, changes) = (self.standby.deadline(), self.unreported.deadline());
        let timers = [standby, changes, self.accounting.deadline(), self.hand_over_at];
        let timers = timers.into_iter().chain([self.transfers.deadline()]);
        let timers = timers.flatten().chain(self.disconnected.values().copied());
        timers.min().map(|time| (time, Wake::Info))
    }
}

impl Node {
    /// Bytes of messages from NATS clients that the node has taken and not yet answered, including
    /// a fixed overhead for each. A driver should stop reading from the NATS server well before
    /// this reaches [`ClientOptions::backlog`].
    pub fn client_backlog(&self) -> u64 {
        self.service.pending.bytes() + self.service.gets.bytes()
    }

    /// The totals of the service to NATS clients.
    pub const fn client_counters(&self) -> &ClientCounters {
        &self.out.clients.counters
    }

    /// Whether the node is connected to the NATS server for clients; `None` if it serves none.
    pub const fn clients_connected(&self) -> Option<bool> {
        let link = &self.out.clients;
        if link.enabled { Some(link.max_payload().is_some()) } else { None }
    }

    /// The name of a storage limit that the node's streams have reached, so that it refuses
    /// publishes: `stored_bytes`, `max_file_store` or `max_memory_store`.
    pub fn reached_storage_limit(&self) -> Option<&'static str> {
        let ([memory, files], server) = (self.pace.stored, self.pace.options.server.as_ref());
        if memory.saturating_add(files) >= self.config.limits.stored_bytes.get() {
            Some("stored_bytes")
        } else if files > server?.disk.get() {
            Some("max_file_store")
        } else {
            (memory > server?.memory.get()).then_some("max_memory_store")
        }
    }

    /// Whether this node leads a consumer, and takes its pull requests and acks now.
    pub fn delivers(&self, consumer: GroupId) -> bool {
        let connected = self.out.clients.leaf && self.clients_connected() == Some(true);
        let group = self.consumer(consumer).and(self.group_at(consumer));
        connected && group.is_some_and(|group| self.is_serving(group))
    }

    /// Starts the service if the options ask for it, unless it is running already.
    pub(super) fn start_service(&mut self) {
        let options = self.pace.options.clients.clone();
        let Some(mut options) = options.filter(|_| !self.out.clients.enabled) else { return };
        self.out.clients.enable(options.leaf, &self.config.domain);
        self.out.clients.recent.capacity = options.cache.get();
        let started = self.pace.wall.at(self.now);
        for (id, group) in (0..).map(GroupId).zip(self.config.groups.clone()) {
            let GroupKind::Stream(config) = group.kind else { continue };
            let streams = &mut options.configured_streams;
            let listed = streams.iter().find(|stream| stream.name == config.name);
            let created = listed.and_then(|stream| stream.created).unwrap_or(started);
            if listed.is_none() {
                streams.push(ConfiguredStream::new(config.name.clone(), config.subjects));
            }
            self.service.configured.insert(config.name, id);
            self.with(id, |group, _| group.info.topic.created = GoTime::from_time(created));
        }
        // A stream without subjects captures its name.
        for stream in options.configured_streams.iter_mut().filter(|one| one.subjects.is_empty()) {
            stream.subjects.push(stream.name.clone());
        }
        match self.meta {
            None => self.cluster.clone_from(&options.cluster),
            Some(meta) => self.with(meta, |group, _| {
                if let StateMachine::Meta(meta) = &mut group.machine {
                    meta.serve_clients(options.configured_streams.clone());
                }
            }),
        }
        self.service.options = options;
        self.subscribe_to_api();
        self.subscribe_to_notices();
        self.subscribe_to_exchanges();
        self.schedule_hand_over();
    }

    pub(super) fn handle_client_event(&mut self, event: ClientEvent) {
        if !self.out.clients.enabled {
            return;
        }
        match event {
            ClientEvent::Connected { max_payload } => self.set_connection(Some(max_payload)),
            ClientEvent::Disconnected => self.set_connection(None),
            ClientEvent::Message(message) => {
                self.out.clients.counters.received += 1;
                self.route_client_message(message);
            }
            ClientEvent::Interest { subject, queue, present } => {
                self.delivery_interest(&subject, queue, present);
                self.service.transfers.wake();
            }
            ClientEvent::Discarded { subject, reply } => self.refuse_discarded(&subject, &reply),
            ClientEvent::Stopping => self.delivery_stopping(),
            ClientEvent::Congested(congested) => {
                self.delivery_congested(congested);
                self.gets_congested(congested);
                self.service.transfers.set_congested(congested);
            }
        }
    }

    fn set_connection(&mut self, max_payload: Option<u64>) {
        self.out.set_client_connection(max_payload);
        self.delivery_connection_changed();
        self.gets_congested(false);
        self.interrupt_backups();
        self.schedule_hand_over();
    }

    /// Passes a message to every route of this node that subscribes to its subject.
    fn route_client_message(&mut self, mut message: ClientMessage) {
        let mut routes = core::mem::take(&mut self.service.routes);
        self.out.clients.routes(&message.subject, &mut routes);
        self.out.clients.counters.unrouted += u64::from(routes.is_empty());
        message.subject = self.out.clients.without_domain(message.subject);
        while let Some(route) = routes.pop() {
            let message =
                if routes.is_empty() { core::mem::take(&mut message) } else { message.clone() };
            match route {
                Route::Api => self.handle_api_message(message, None),
                Route::Publish(group) => self.handle_client_publish(group, message),
                Route::DirectGet(group) => self.handle_direct_get(group, message),
                Route::Consumer(group) => self.delivery_message(group, &message),
                Route::Source(group) => self.sourcing_message(group, message),
                Route::Transfer => self.handle_transfer_message(message),
            }
        }
        self.service.routes = routes;
    }

    /// Notes that a group had an event, or was closed.
    pub(super) fn note_for_service(&mut self, group: GroupId) {
        if self.out.clients.enabled {
            self.service.changed.insert(group);
        }
    }

    /// Whether [`run_service`](Self::run_service) has work.
    pub(super) fn service_is_due(&self) -> bool {
        !self.service.changed.is_empty()
            || !self.out.clients.answers.is_empty()
            || self.service.transfers.is_due()
    }

    /// Sends the responses that are ready, and reviews the groups that had events. It runs when the
    /// driver polls, so a batch of events costs one review.
    pub(super) fn run_service(&mut self) {
        while let Some((id, answer)) = self.out.clients.answers.pop_front() {
            self.complete_request(id, answer);
        }
        self.collect_changes();
        let mut leaders_changed = false;
        for group in core::mem::take(&mut self.service.changed) {
            leaders_changed |= self.review_group(group);
        }
        if leaders_changed {
            self.retry_standby();
        }
        self.run_transfers();
        self.settle();
    }

    /// Handles the service's expired timers.
    pub(super) fn service_deadline_reached(&mut self) {
        if self.service.deadline().is_some_and(|(time, _)| time <= self.now) {
            self.answer_due_standby();
            self.expire_changes();
            self.service.transfers.deadline_reached(self.now);
            self.announce_usage_if_due();
            self.hand_over_if_due();
            if !self.service.disconnected.is_empty() {
                self.update_disconnected();
            }
        }
    }
}
