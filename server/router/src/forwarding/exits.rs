//! The ways out of the router. Each takes a [`Pass`], and writes the message in its receiver's format.

use bytes::Bytes;

use super::Forwarding;
use crate::ConnectionId;
use crate::accounts::Space;
use crate::client::quoted;
use crate::envelope::Envelope;
use crate::frame::{Frame, Leg, Order};
use crate::gate::{Cleared, Held, Origin, Pass, Receiver};
use crate::gets::Sender;
use crate::leaves::{self, HOP, with_account, words};
use crate::protocol::{self, Message, with_field};
use crate::subjects::without_gateway;
use crate::withheld::Target;

const NO_TRACES: &str = "Not delivered because remote does not support message tracing";

impl Forwarding<'_> {
    /// Writes a message to a client's subscription. `shared` is its payload, if that is not to be copied.
    pub(super) fn write_to_client(
        &mut self,
        pass: &Pass<'_>,
        message: &Cleared<'_>,
        shared: Option<&Bytes>,
    ) {
        let Receiver::Subscription(number) = pass.receiver() else { return };
        let subscription = &mut self.table.subscriptions[number];
        let id = subscription.connection;
        let now = self.connections.now();
        let client = self.connections.client_mut(id);
        if client.is_waiting() {
            let target = Target::Subscription(subscription.sid.clone());
            return self.withhold(id, target, message.hold_for_receiver(shared));
        }
        subscription.delivered += 1;
        if subscription.delivered == subscription.max {
            self.table.spent.push(number);
        }
        let mut shown = message.envelope().as_shown();
        let reply = without_gateway(shown.reply);
        if reply.len() < shown.reply.len() {
            client.responses.note_gateway(now, reply, shown.reply);
            shown.reply = reply;
        }
        if let Some(policy) = &client.policy {
            client.responses.allow(policy, now, reply);
        }
        if !client.connect.headers {
            shown.header = b"";
        }
        self.accounts.usage_mut(pass.space()).to_clients.add(shown.size());
        self.connections.count_sent(id, shown.size());
        let head = |out: &mut Vec<u8>| protocol::write_head(out, &subscription.sid, &shown);
        self.connections.write_message(id, head, shown.payload, shared);
    }

    /// Writes a message to a leaf connection, for these queue groups. Upstream: `processMsgResults`.
    pub(crate) fn write_to_leaf(
        &mut self,
        pass: &Pass<'_>,
        message: &Cleared<'_>,
        queues: &[u8],
        shared: Option<&Bytes>,
    ) {
        let Receiver::Leaf(id) = pass.receiver() else { return };
        let envelope = message.envelope();
        // An earlier copy may have exhausted the memory.
        if self.connections.open(id).is_none() {
            return;
        }
        if self.connections.client(id).is_waiting() {
            if !self.traces.is_dry_run() {
                self.withhold(id, Target::Leaf(queues.into()), message.hold_for_receiver(shared));
            }
            return;
        }
        let Ok(header) = self.header_for_leaf(id, envelope) else { return };
        let reply = envelope.reply_with_shown_subject();
        let wire = Message {
            reply: reply.as_deref().unwrap_or(envelope.reply),
            header: header.as_deref().unwrap_or(envelope.header),
            ..envelope.as_routed()
        };
        let size = wire.size();
        // The other side would end the connection, and with it the other messages.
        if let Some(most) = self.connections.leaf(id).max_message.filter(|most| size > *most) {
            let subject = quoted(wire.subject);
            return self.connections.note_denial(self.accounts, id, || {
                format!(
                    "a message of {size} bytes to {subject} exceeds the other side's limit, {most}: raise max_payload there"
                )
            });
        }
        let now = self.connections.now();
        let client = self.connections.client_mut(id);
        if let Some(policy) = &client.policy {
            client.responses.allow(policy, now, envelope.reply);
        }
        self.accounts.usage_mut(pass.space()).to_leaves.add(size);
        self.connections.count_sent(id, size);
        let head = |out: &mut Vec<u8>| leaves::write_head(out, &wire, queues);
        self.connections.write_message(id, head, wire.payload, shared);
    }

    /// The header for the other side, if that differs from the message's own. Fails for a dry run that the other
    /// side would deliver.
    #[inline]
    fn header_for_leaf(
        &mut self,
        id: ConnectionId,
        message: &Envelope<'_>,
    ) -> Result<Option<Vec<u8>>, ()> {
        if message.header.is_empty() {
            return Ok(None);
        }
        let connection = &self.connections[id];
        let takes_headers = self.connections.client(id).connect.headers;
        let leaf = self.connections.leaf(id);
        let is_dry_run = self.traces.is_dry_run();
        let mut header = with_account(&message.as_routed(), &leaf.account);
        if let Some(trace) = &mut self.traces.current {
            if leaf.has_traces && takes_headers {
                let hop = trace.add_route(connection);
                let own = header.as_deref().unwrap_or(message.header);
                header = Some(with_field(own, HOP, hop.as_bytes()));
            } else if is_dry_run {
                trace.add_refusal(connection, NO_TRACES);
                return Err(());
            }
        }
        Ok(if takes_headers { header } else { Some(Vec::new()) })
    }

    /// Queues a message for the local node. A delivery arrives as over a leaf connection.
    pub(super) fn write_to_node(&mut self, pass: &Pass<'_>, message: &Cleared<'_>) {
        let Receiver::Node = pass.receiver() else { return };
        let envelope = message.envelope();
        let header = self.traces.header_for_node(envelope);
        let reply = envelope.reply_with_shown_subject();
        let wire = Message {
            reply: reply.as_deref().unwrap_or(envelope.reply),
            header: header.as_deref().unwrap_or(envelope.header),
            ..envelope.as_routed()
        };
        let client = self.connections.pressure.client;
        let is_slow =
            client.map_or(!self.table.congested.is_empty(), |id| self.connections.is_congested(id));
        self.node.send(self.accounts, self.connections, pass.space(), |queue| {
            queue.push_message(Sender { client, is_slow }, &wire);
        });
    }

    /// Writes a message to a route, whose server serves these queue groups.
    #[inline]
    pub(super) fn write_to_route(&mut self, pass: &Pass<'_>, message: &Cleared<'_>, queues: &[u8]) {
        let (Receiver::Route(id) | Receiver::SpokesOfRoute(id, _)) = pass.receiver() else {
            return;
        };
        let (envelope, origin) = (message.envelope(), message.origin());
        let connection = &self.connections[id];
        let is_dry_run = self.traces.is_dry_run();
        let mut trail = Vec::new();
        if !queues.is_empty() && !is_dry_run {
            let routes = origin.routes_taken().chain([connection.number]);
            let numbers = [origin.publisher_without_echo()].into_iter().chain(routes);
            trail.extend(numbers.flat_map(u64::to_le_bytes));
        }
        let hop = self
            .traces
            .current
            .as_mut()
            .map(|trace| trace.add_route(connection))
            .unwrap_or_default();
        let leg = match origin.leg() {
            Some(_) => Leg::Again,
            None if is_dry_run => Leg::DryRun,
            None => Leg::First,
        };
        self.accounts.usage_mut(pass.space()).to_routes.add(envelope.size());
        self.connections.count_sent(id, envelope.size());
        let order = Order { queues, trail: &trail, hop: hop.as_bytes(), ..message.order(leg) };
        self.connections.write_frame(self.accounts, id, &Frame::Message(*envelope, order));
    }

    /// Returns a message to its publisher's server, for the queue groups that have no member here.
    pub(super) fn write_back(&mut self, pass: &Pass<'_>, message: &Cleared<'_>, queues: &[u8]) {
        if let (Receiver::WayBack(id), Origin::Route(_, order)) =
            (pass.receiver(), message.origin())
        {
            let order = Order { leg: Leg::Back, queues, hop: b"", ..*order };
            self.connections.write_frame(
                self.accounts,
                id,
                &Frame::Message(*message.envelope(), order),
            );
        }
    }

    fn withhold(&mut self, id: ConnectionId, target: Target, message: Held) {
        self.connections[id].withheld.push(target, message);
        self.connections.wrote(id);
    }

    /// Decides again about a message that was withheld from a connection, and writes it.
    pub(crate) fn release(&mut self, id: ConnectionId, target: &Target, held: &Held) {
        let Ok(message) = self.gate().clear_held(held) else { return };
        match target {
            Target::Subscription(sid) => {
                if let Some(&subscription) = self.connections.client(id).subscriptions.get(sid) {
                    self.give_to_subscription(subscription, &message);
                }
            }
            Target::Leaf(queues) => {
                let queue = words(queues).next().unwrap_or_default();
                if let Ok(pass) = self.gate().decide(&message, Receiver::Leaf(id), queue) {
                    self.write_to_leaf(&pass, &message, queues, None);
                }
            }
        }
    }

    /// Returns whether the subscription may have the message.
    fn give_to_subscription(&mut self, subscription: usize, message: &Cleared<'_>) -> bool {
        let entry = self.table.subscriptions[subscription].entry;
        let pass = self.decide(message, Receiver::Subscription(subscription), entry);
        pass.map(|pass| self.write_to_client(&pass, message, None)).is_ok()
    }

    /// Gives the router's own response to the connection that has sent the request, if that subscribes to it.
    pub(crate) fn answer(&mut self, id: ConnectionId, space: Space, response: Message<'_>) {
        let message = self.gate().clear_answer(Envelope::new(space, response));
        let entries = self.table.matches(space, message.envelope().to);
        let mut entries = entries.iter().map(|entry| &self.table.entries[*entry]);
        if self.connections[id].leaf().is_some() {
            let subscribes = entries.any(|entry| {
                entry.key.queue.is_empty() && entry.local_leaves().any(|leaf| leaf == id)
            });
            if subscribes && let Ok(pass) = self.gate().decide(&message, Receiver::Leaf(id), b"") {
                let trace = self.traces.current.take();
                self.write_to_leaf(&pass, &message, b"", None);
                self.traces.current = trace;
            }
            return;
        }
        let subscriptions = entries.flat_map(|entry| &entry.clients).copied();
        let own = subscriptions.filter(|number| self.table.subscriptions[*number].connection == id);
        for subscription in Vec::from_iter(own) {
            // As in nats-server, only one subscription gets a status.
            if self.give_to_subscription(subscription, &message) && !response.header.is_empty() {
                break;
            }
        }
    }
}
