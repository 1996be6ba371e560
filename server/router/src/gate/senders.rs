//! Checks the right of each kind of sender. Upstream: `processInboundClientMsg` and `processInboundLeafMsg`.
//!
//! A [`Cleared`] is large. The functions on each message's way are inlined, so that it is built once, in place.

use bytes::Bytes;
use jetwake::internals::listener::{TICKET, split_delivery};

use super::cleared::{BarredHubs, Provenance};
use super::{Cleared, Gate, Origin, denied_dead_letter};
use crate::client::SYSTEM_QUEUE;
use crate::envelope::{Audience, Envelope, RoutingSubject, ShownSubject};
use crate::frame::{Leg, Order};
use crate::leaves::{ClusterId, Leaf, words};
use crate::protocol::Message;
use crate::subjects::{
    ACK, API, CALLOUT_REQUEST, INBOX, MONITORING, SERVICE_REPLY, has_gateway_prefix, is_ack,
    is_for_jetstream, without_domain, without_gateway,
};
use crate::{Client, ConnectionId, Role};

/// A reply subject with one of these prefixes could make a responder send a privileged request.
const RESERVED_FOR_CLIENTS: [&[u8]; 4] = [b"$JS.", MONITORING, SERVICE_REPLY, TICKET];
/// The same for another server, which also passes on its own reply subjects.
const RESERVED_FOR_LEAVES: [&[u8]; 3] = [API, MONITORING, TICKET];

/// The reason why a connection may not send a message.
#[derive(Debug)]
pub(crate) enum Denial {
    /// Its user's permissions deny the subject.
    Subject,
    /// The subject does not cross its leaf connection. The other side need not know that.
    Border,
    /// The subject belongs to a callout.
    Reserved,
    Reply,
    /// The description of a dead-letter subject that it may not use.
    DeadLetter(String),
}

/// A message that a connection may send.
pub(crate) struct Accepted<'m> {
    pub(crate) message: Cleared<'m>,
    /// Whether only the permission for responses allows it. The caller then counts that response.
    pub(crate) is_response: bool,
}

impl Gate<'_> {
    /// Checks a client's message. As in nats-server, the permissions apply to its mapped subject.
    #[inline(always)]
    pub(crate) fn clear_publish<'m>(
        &self,
        id: ConnectionId,
        message: Message<'m>,
    ) -> Result<Accepted<'m>, Denial> {
        let Message { subject, reply, .. } = message;
        let client = self.connections.client(id);
        let is_response = !client.may_publish(subject);
        if has_gateway_prefix(subject)
            || is_response && !client.responses.allows(self.connections.now(), subject)
        {
            return Err(Denial::Subject);
        }
        if !reply.is_empty() && !reply.starts_with(INBOX) {
            let is_reserved = has_gateway_prefix(reply)
                || RESERVED_FOR_CLIENTS.iter().any(|prefix| reply.starts_with(prefix));
            if is_reserved || !client.may_publish(reply) && self.leaves_clients(client, reply) {
                return Err(Denial::Reply);
            }
        }
        let envelope = Envelope::new(client.space, message);
        let is_confidential = self.check_sender(id, client, &envelope)?;
        let message = self.of_connection(id, envelope, is_response, is_confidential);
        Ok(Accepted { message, is_response })
    }

    /// Checks a message from a leaf connection, which has the subject `to` after the mappings and without a domain.
    /// The permissions apply to the subject on the wire, because the other side checks that too.
    #[inline(always)]
    pub(crate) fn clear_leaf_message<'m>(
        &self,
        id: ConnectionId,
        wire: Message<'m>,
        to: RoutingSubject<'m>,
        queues: Option<&'m [u8]>,
    ) -> Result<Accepted<'m>, Denial> {
        let client = self.connections.client(id);
        let leaf = client.leaf.as_deref().ok_or(Denial::Border)?;
        let subject = without_gateway(wire.subject);
        let is_response = !client.may_publish(subject);
        // No rule names the reply subject of an imported request, so its secret is the permission.
        let is_service_reply = subject.starts_with(SERVICE_REPLY) && to.0 == wire.subject;
        if !is_service_reply {
            if is_response && !client.responses.allows(self.connections.now(), wire.subject) {
                return Err(Denial::Subject);
            }
            if !leaf.border.admits(subject) {
                return Err(Denial::Border);
            }
        }
        if self.is_forbidden_reply(client, leaf, without_gateway(wire.reply)) {
            return Err(Denial::Reply);
        }
        let mut envelope = Envelope::new(client.space, Message { subject: to.0, ..wire });
        let delivery = Some(without_gateway(wire.reply))
            .filter(|reply| reply.starts_with(ACK) && !is_for_jetstream(&to))
            .and_then(split_delivery);
        if let Some((ack, stored)) = delivery {
            envelope.reply = ack;
            envelope.shown = ShownSubject::new(stored);
        }
        let is_confidential = self.check_sender(id, client, &envelope)?;
        // The other side has chosen this server for the whole cluster.
        let is_only_copy = without_domain(&self.identity.domain, wire.subject).is_some()
            && words(queues.unwrap_or_default()).any(|queue| queue == SYSTEM_QUEUE);
        let provenance = Provenance {
            cluster: leaf.origin,
            is_from_leaf: true,
            is_imported: false,
            barred_hubs: BarredHubs::None,
            barred_after_import: match (leaf.is_spoke, leaf.has_cluster_name()) {
                (false, _) => BarredHubs::None,
                (true, true) => BarredHubs::Like(leaf.origin),
                (true, false) => BarredHubs::All,
            },
            is_confined: leaf.is_spoke && !is_only_copy,
            queues,
        };
        let mut message = self.of_connection(id, envelope, is_response, is_confidential);
        message.provenance = provenance;
        if delivery.is_some() {
            (message.requester, message.is_on_behalf) = (None, true);
        }
        Ok(Accepted { message, is_response })
    }

    /// The checks that clients and leaf connections have in common. Returns whether the message is a callout's.
    #[inline(always)]
    fn check_sender(
        &self,
        id: ConnectionId,
        client: &Client,
        envelope: &Envelope<'_>,
    ) -> Result<bool, Denial> {
        // The server's own request is protected even before the router has learned of the callout.
        let is_request = without_gateway(&envelope.to) == CALLOUT_REQUEST;
        let is_confidential = self.is_reserved(envelope) || is_request && client.is_internal();
        if is_confidential {
            // The server behind a leaf connection may ask the same service.
            let is_server = client.is_internal() || client.leaf.is_some();
            if !client.takes_part_in_callouts()
                || is_request && !is_server
                || envelope.is_delivery()
            {
                return Err(Denial::Reserved);
            }
        }
        match denied_dead_letter(envelope, |to| self.may_name(id, to)) {
            Some(description) => Err(Denial::DeadLetter(description)),
            None => Ok(is_confidential),
        }
    }

    /// Clears a connection's message that has passed its checks.
    #[inline(always)]
    fn of_connection<'m>(
        &self,
        id: ConnectionId,
        envelope: Envelope<'m>,
        is_response: bool,
        is_confidential: bool,
    ) -> Cleared<'m> {
        let client = self.connections.client(id);
        let audience = match is_confidential {
            true => Audience::Clients,
            false => self.audience(envelope.space, envelope.to, client.role()),
        };
        let origin =
            Origin::Connection { key: self.connections.key(id), has_echo: client.connect.echo };
        Cleared {
            requester: Some(id),
            is_on_behalf: is_response && !is_ack(&envelope.to),
            is_confidential,
            ..Cleared::new(Envelope { audience, ..envelope }, origin)
        }
    }

    /// Whether a stream or another account would get a message to this subject.
    fn leaves_clients(&self, client: &Client, subject: &[u8]) -> bool {
        let subject = RoutingSubject(subject);
        self.table.reaches_node(client.space, subject)
            || self.imports.is_service(client.space, subject)
    }

    /// Whether a response to this subject would be a request that the other side could not send itself.
    fn is_forbidden_reply(&self, client: &Client, leaf: &Leaf, reply: &[u8]) -> bool {
        if reply.is_empty() || reply.starts_with(INBOX) {
            return false;
        }
        let is_reserved = RESERVED_FOR_LEAVES.iter().any(|prefix| reply.starts_with(prefix))
            || without_domain(&self.identity.domain, reply).is_some();
        // An ack subject may be that of a local consumer with the same name. No response to it is an ack.
        let may_send =
            reply.starts_with(ACK) || leaf.border.admits(reply) && client.may_publish(reply);
        is_reserved || !may_send && self.leaves_clients(client, reply)
    }

    /// Whether a connection may have the server publish to a subject. A permitted response does not count.
    pub(crate) fn may_name(&self, id: ConnectionId, subject: &[u8]) -> bool {
        let client = self.connections.client(id);
        let mappings = self.imports.mappings(client.space);
        let mut aliases = mappings
            .map(|mappings| mappings.possible(subject, &self.identity.cluster))
            .unwrap_or_default();
        aliases.extend(without_domain(&self.identity.domain, subject));
        let may_publish = |subject: &[u8]| {
            client.may_publish(subject)
                && !has_gateway_prefix(subject)
                && !self.is_of_callout(client.space, subject)
        };
        may_publish(subject)
            && client.leaf.as_ref().is_none_or(|leaf| leaf.border.admits(subject))
            && aliases.iter().all(|alias| may_publish(alias))
    }

    /// Checks a message of the node or the router. Within its account it reaches only clients, because the node
    /// itself offers it to streams. `shared` is its payload, if that is not to be copied.
    #[inline]
    pub(crate) fn clear_output<'m>(
        &self,
        mut envelope: Envelope<'m>,
        shared: Option<&'m Bytes>,
    ) -> Option<Cleared<'m>> {
        envelope.audience = Audience::Clients;
        // The node's own requests are those of mirrors and sources, and their acks. A user has chosen the subject
        // of anything else.
        let is_request = !envelope.reply.is_empty() && !envelope.reply.starts_with(b"$JS.");
        let is_on_behalf = !is_request && !is_ack(&envelope.to);
        let message = Cleared { is_on_behalf, ..Cleared::new(envelope, Origin::Server(shared)) };
        (!self.is_reserved(&envelope)).then_some(message)
    }

    /// Checks the event of a trace. A stream may capture it, but it must not become a request.
    pub(crate) fn clear_trace_event<'m>(&self, envelope: Envelope<'m>) -> Option<Cleared<'m>> {
        let mut event = self.clear_output(envelope, None)?;
        if !envelope.to.starts_with(b"$") {
            event.envelope.audience = self.audience(envelope.space, envelope.to, Role::Application);
        }
        Some(event)
    }

    /// Clears the router's own response to a connection, such as "no responders".
    pub(crate) fn clear_answer<'m>(&self, envelope: Envelope<'m>) -> Cleared<'m> {
        let envelope = Envelope { audience: Audience::Clients, ..envelope };
        let is_confidential = self.is_reserved(&envelope);
        Cleared { is_confidential, ..Cleared::new(envelope, Origin::Server(None)) }
    }

    /// Clears a message whose sender another server has checked.
    #[inline(always)]
    pub(crate) fn clear_routed<'m>(
        &self,
        route: ConnectionId,
        mut envelope: Envelope<'m>,
        order: &'m Order<'m>,
    ) -> Option<Cleared<'m>> {
        // A server of 0.4.0 marks no message as confidential, and would let a stream have it.
        let is_confidential = order.is_confidential || self.is_reserved(&envelope);
        if is_confidential {
            if envelope.audience == Audience::Nodes {
                return None;
            }
            envelope.audience = Audience::Clients;
        }
        let provenance = Provenance {
            cluster: order.origin,
            is_from_leaf: order.is_from_leaf || order.origin != ClusterId::default(),
            is_imported: order.is_imported,
            // The publisher's server has its own connections to the hubs.
            barred_hubs: if order.leg == Leg::Back { BarredHubs::None } else { BarredHubs::All },
            ..Provenance::default()
        };
        let origin = Origin::Route(route, order);
        Some(Cleared { provenance, is_confidential, ..Cleared::new(envelope, origin) })
    }
}

impl Client {
    #[inline]
    pub(crate) fn may_publish(&self, subject: &[u8]) -> bool {
        self.policy.as_ref().is_some_and(|policy| policy.allows_publish(subject))
    }
}
