//! The JetStream service for NATS clients: decides what this node subscribes to, routes the
//! messages that arrive, and responds to them.

mod publish;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use bytes::Bytes;

use self::publish::PendingRequests;
use super::Node;
use super::group::StateMachine;
use crate::event::{ClientEvent, ClientMessage};
use crate::ids::GroupId;
use crate::internal::client_link::{ClientCounters, Route};
use crate::options::ClientOptions;

/// The state of the service.
#[derive(Debug, Default)]
pub(super) struct Service {
    options: ClientOptions,
    pending: PendingRequests,
    /// The groups that had an event since they were last reviewed.
    changed: BTreeSet<GroupId>,
    /// A buffer for the routes of one message.
    routes: Vec<Route>,
}

impl Node {
    /// Bytes of messages from NATS clients that the node has taken and not yet answered, including
    /// a fixed overhead for each. A driver should stop reading from the NATS server well before
    /// this reaches [`ClientOptions::backlog`].
    pub const fn client_backlog(&self) -> u64 {
        self.service.pending.bytes()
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

    pub(super) fn start_service(&mut self) {
        let Some(options) = self.pace.options.clients.clone() else { return };
        self.out.clients.enable(options.leaf, &self.config.domain);
        self.service.options = options;
    }

    pub(super) fn handle_client_event(&mut self, event: ClientEvent) {
        if !self.out.clients.enabled {
            return;
        }
        match event {
            ClientEvent::Connected { max_payload } => {
                self.out.set_client_connection(Some(max_payload));
            }
            ClientEvent::Disconnected => self.out.set_client_connection(None),
            ClientEvent::Message(message) => {
                self.out.clients.counters.received += 1;
                self.route_client_message(message);
            }
            ClientEvent::Interest { .. } | ClientEvent::Congested(_) => {}
        }
    }

    /// Passes a message to every route of this node that subscribes to its subject.
    fn route_client_message(&mut self, mut message: ClientMessage) {
        let mut routes = core::mem::take(&mut self.service.routes);
        self.out.clients.routes(&message.subject, &mut routes);
        message.subject = self.out.clients.without_domain(message.subject);
        for route in routes.drain(..) {
            match route {
                Route::Publish(group) => self.handle_client_publish(group, message.clone()),
                Route::Api | Route::DirectGet(_) | Route::Consumer(_) => {}
            }
        }
        self.service.routes = routes;
    }

    /// Notes that a group had an event.
    pub(super) fn note_for_service(&mut self, group: GroupId) {
        if self.out.clients.enabled {
            self.service.changed.insert(group);
        }
    }

    /// Whether [`run_service`](Self::run_service) has work.
    pub(super) fn service_is_due(&self) -> bool {
        !self.service.changed.is_empty() || !self.out.clients.answers.is_empty()
    }

    /// Sends the responses that are ready, and reviews the groups that had events. It runs when the
    /// driver polls, so a batch of events costs one review.
    pub(super) fn run_service(&mut self) {
        while let Some((id, answer)) = self.out.clients.answers.pop_front() {
            self.complete_request(id, answer);
        }
        while let Some(group) = self.service.changed.pop_first() {
            self.review_group(group);
        }
        self.settle();
    }

    fn review_group(&mut self, id: GroupId) {
        let Some(group) = self.group_at(id) else { return };
        let StateMachine::Stream(stream) = &group.machine else { return };
        let subjects = stream.config().subjects.iter().filter(|_| group.leading.is_some());
        let wanted = subjects.map(|subject| (subject.clone().into(), Bytes::new())).collect();
        self.out.set_client_subscriptions(Route::Publish(id), wanted);
    }
}
