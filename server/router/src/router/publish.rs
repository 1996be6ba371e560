//! The way of a client's message within its account: mappings, the gate, and the headers that JetStream needs.
//!
//! Invariant: JetStream gets an API request only with this router's description of its client.

use jetwake::internals::listener::{AFTER_PUBLISHES, PULLER, needs_operator};
use jetwake::internals::refusal_without_jetstream;
use jetwake::subject::is_valid_publish;

use super::Router;
use crate::accounts::Space;
use crate::client::{publish_violation, quoted, reply_violation};
use crate::envelope::{Audience, Envelope, RoutingSubject};
use crate::events::describe_client;
use crate::gate::{Accepted, Cleared, Denial, refuse_dead_letter, with_rules};
use crate::gets::is_get;
use crate::imports::REQUEST_INFO;
use crate::mappings::Mapped;
use crate::protocol::{Message, Violation, with_field};
use crate::pullers::Puller;
use crate::subjects::{
    ACK, API, API_INFO, MONITORING, NEXT, NEXT_AFTER_ACK, RESTORE, has_empty_token, is_call,
    is_pull, without_domain,
};
use crate::trace::{Trace, TraceEvent, TraceOptions};
use crate::{ConnectionId, Role};

/// Maximum bytes of a subject that an error repeats.
const MAX_QUOTED: usize = 256;

/// The error for a message whose subject a mapping would make too long. Libraries go on after one of this kind.
pub(super) fn too_long(subject: &[u8]) -> String {
    let start = quoted(&subject[..subject.len().min(MAX_QUOTED)]);
    format!(
        "Permissions Violation for Publish to {start}: its mapping gives a subject of over {} bytes",
        u16::MAX
    )
}

impl Router {
    /// Applies an account's mappings to a subject, or else its default domain.
    #[inline]
    pub(super) fn map(&mut self, space: Space, subject: &[u8]) -> Option<Mapped> {
        if let Some(mappings) = self.imports.mappings(space)
            && let Some(mapped) = mappings.select(subject, &self.identity.cluster, &mut self.random)
        {
            return Some(mapped);
        }
        let leaves = &self.identity.leaves;
        if leaves.default_domains.is_empty()
            || self.identity.jetstream && self.accounts.has_jetstream(space)
        {
            return None;
        }
        leaves.with_default_domain(self.accounts.public_name(space), subject).map(Mapped::To)
    }

    pub(super) fn handle_publish(
        &mut self,
        id: ConnectionId,
        message: Message<'_>,
    ) -> Result<(), Violation> {
        self.connections.count_received(id, message.size());
        let client = self.connections.client(id);
        let space = client.space;
        if !message.header.is_empty() && !client.connect.headers {
            return Err("message headers not supported");
        }
        self.accounts.usage_mut(space).from_clients.add(message.size());
        let mapped = if client.is_internal() { None } else { self.map(space, message.subject) };
        let local =
            without_domain(&self.identity.domain, message.subject).filter(|_| mapped.is_none());
        let message = Message { subject: local.as_deref().unwrap_or(message.subject), ..message };
        if !message.header.is_empty() && !self.begin_trace(id, &message, mapped.as_ref(), b"") {
            return Ok(());
        }
        match &mapped {
            None => self.clear_and_publish(id, message),
            Some(Mapped::To(subject)) => self.clear_and_publish(id, Message { subject, ..message }),
            Some(Mapped::Dropped) => {
                self.connections.write_ok(id);
                self.report_no_responders(id, message.subject, message.reply);
            }
            Some(Mapped::TooLong) => self.refuse_publish(id, &too_long(message.subject)),
        }
        self.end_trace();
        Ok(())
    }

    #[inline]
    fn clear_and_publish(&mut self, id: ConnectionId, message: Message<'_>) {
        match self.gate().clear_publish(id, message) {
            Ok(Accepted { message: ref cleared, is_response }) => {
                if is_response {
                    self.connections.client_mut(id).responses.count(message.subject);
                }
                self.note_remote_pull(id, cleared.envelope(), message.subject);
                match self.subject_for_gateway(id, message.subject) {
                    None => self.publish(id, cleared),
                    Some(prefixed) => self.publish(id, &cleared.through_gateway(&prefixed)),
                }
            }
            Err(Denial::Subject | Denial::Border | Denial::Reserved) => {
                self.refuse_publish(id, &publish_violation(message.subject));
            }
            Err(Denial::Reply) => self.refuse_publish(id, &reply_violation(message.reply)),
            Err(Denial::DeadLetter(description)) => {
                self.refuse_dead_letter(id, message.reply, description)
            }
        }
    }

    /// The subject of a response to a request that has just come through a gateway. Upstream: `handleGWReplyMap`.
    #[inline]
    fn subject_for_gateway(&self, id: ConnectionId, subject: &[u8]) -> Option<Vec<u8>> {
        let client = self.connections.client(id);
        let prefixed = client.responses.through_gateway(self.connections.now(), subject)?;
        self.table.reaches_gateway(client.space, RoutingSubject(prefixed)).then(|| prefixed.into())
    }

    fn refuse_publish(&mut self, id: ConnectionId, text: &str) {
        if let Some(trace) = &mut self.traces.current {
            trace.refuse(text);
        }
        self.connections.deny(&self.accounts, id, text);
    }

    pub(super) fn refuse_dead_letter(
        &mut self,
        id: ConnectionId,
        reply: &[u8],
        description: String,
    ) {
        self.connections.write_ok(id);
        self.answer(id, reply, b"", refuse_dead_letter(&description).as_bytes());
        self.connections.note_denial(&self.accounts, id, || description);
    }

    /// Sends a connection's message to its receivers in all accounts, and responds if it has none.
    pub(super) fn publish(&mut self, id: ConnectionId, message: &Cleared<'_>) {
        let Envelope { space, to, reply, payload, .. } = *message.envelope();
        if self.connections.client(id).connect.pedantic && !is_valid_publish(&to) {
            self.connections.write_error(id, "Invalid Publish Subject");
        }
        self.connections.write_ok(id);
        if !reply.is_empty() && is_pull(&to, payload) {
            self.note_pull(id, space, to);
        }
        let is_received =
            !has_empty_token(&to) && self.send_for_client(id, message) | self.cross(message);
        if reply.is_empty() {
            return;
        }
        let is_operators = space == Space::System && is_received && needs_operator(&to);
        if self.lacks_jetstream(space, to)
            && !is_operators
            && !self.identity.leaves.shares_api(self.accounts.public_name(space))
        {
            self.answer(id, reply, b"", &refusal_without_jetstream(&to));
        } else if !is_received {
            self.report_no_responders(id, &to, reply);
        }
    }

    fn note_pull(&mut self, id: ConnectionId, space: Space, to: RoutingSubject<'_>) {
        let client = self.connections.client_mut(id);
        let puller = client.puller.get_or_insert_with(|| {
            let inherited =
                client.policy.as_ref().and_then(|it| self.departures.inherit(space, it));
            inherited.unwrap_or_else(|| {
                Box::new(Puller::new(&self.identity.id, self.tickets.secret_number()))
            })
        });
        puller.note(&to);
    }

    /// Whether an API request gets the error that its account has no JetStream. An account that imports the
    /// information on another's counts as having that one. Upstream: `enableJetStreamInfoServiceImportOnly`.
    pub(super) fn lacks_jetstream(&self, space: Space, to: RoutingSubject<'_>) -> bool {
        to.starts_with(API)
            && self.identity.jetstream
            && !self.accounts.has_jetstream(space)
            && !self.imports.is_service(space, to)
            && !self.imports.is_service(space, RoutingSubject(API_INFO))
    }

    /// Forwards a connection's message within its account. Returns whether it has a receiver.
    #[inline]
    fn send_for_client(&mut self, id: ConnectionId, message: &Cleared<'_>) -> bool {
        let Envelope { space, to, header, .. } = *message.envelope();
        self.connections.client_mut(id).has_published |= !to.starts_with(API);
        if !to.starts_with(b"$") {
            return self.forwarding().forward(message);
        }
        if to.starts_with(MONITORING) && self.take_request(id, message) {
            return true;
        }
        if space == Space::System
            && let Some(stamped) = self.stamps.header(self.connections.now(), &to, header)
        {
            return self.forwarding().forward(&message.with_header(&stamped));
        }
        let is_operators = self.connections.client(id).role() == Role::System
            && needs_operator(&to)
            && !message.envelope().reply.is_empty();
        let reaches_jetstream = is_operators || message.envelope().audience != Audience::Clients;
        match reaches_jetstream.then(|| self.header_for_jetstream(id, message.envelope())).flatten()
        {
            None => self.forwarding().forward(message),
            Some(header) if is_operators => {
                self.send_operator_request(&message.with_header(&header))
            }
            Some(header) => self.forward_apart(message, &header),
        }
    }

    /// The header that JetStream gets in place of the client's own, if it needs another.
    fn header_for_jetstream(
        &mut self,
        id: ConnectionId,
        message: &Envelope<'_>,
    ) -> Option<Vec<u8>> {
        let Envelope { to, header, payload, .. } = *message;
        let client = self.connections.client(id);
        if to.starts_with(RESTORE) {
            return Some(with_rules(header, &client.user()?.permissions.publish));
        }
        if to.starts_with(NEXT) || to.starts_with(ACK) && payload.starts_with(NEXT_AFTER_ACK) {
            let number = client.puller.as_ref()?.number;
            return Some(with_field(header, PULLER, number.to_string().as_bytes()));
        }
        // Such a get must see the connection's publishes, which a stream may still be writing.
        let marked = (client.has_published && is_get(&to))
            .then(|| with_field(header, AFTER_PUBLISHES, b"1"));
        if !to.starts_with(API) || is_call(&to, [b"DIRECT.GET."]) {
            return marked;
        }
        let info =
            describe_client(&self.identity, &self.accounts, &self.connections[id]).to_string();
        Some(with_field(marked.as_deref().unwrap_or(header), REQUEST_INFO, info.as_bytes()))
    }

    /// Gives the clients a message as it is, and JetStream a copy with another header.
    pub(super) fn forward_apart(
        &mut self,
        message: &Cleared<'_>,
        header_for_jetstream: &[u8],
    ) -> bool {
        let Envelope { to, reply, .. } = *message.envelope();
        let is_received =
            message.for_clients().is_some_and(|copy| self.forwarding().forward(&copy));
        let Some(copy) = message.for_nodes() else { return is_received };
        // JetStream audits a request when it responds.
        let is_audited =
            to.starts_with(API) && !is_call(&to, [b"CONSUMER.MSG.NEXT.", b"DIRECT.GET."]);
        let unheard = (is_audited && reply.is_empty()).then(|| self.tickets.unique(&self.identity));
        let copy =
            copy.with_header(header_for_jetstream).with_reply(unheard.as_deref().unwrap_or(reply));
        self.forwarding().forward(&copy) || is_received
    }

    /// Tells a client that its request has no receiver, if it has asked for that.
    pub(super) fn report_no_responders(&mut self, id: ConnectionId, subject: &[u8], reply: &[u8]) {
        if self.connections.client(id).connect.no_responders {
            let header = &[b"NATS/1.0 503\r\nNats-Subject: ", subject, b"\r\n\r\n"].concat();
            self.answer(id, reply, header, b"");
        }
    }

    /// Delivers the router's own response to the connection that has sent the request.
    pub(super) fn answer(
        &mut self,
        id: ConnectionId,
        subject: &[u8],
        header: &[u8],
        payload: &[u8],
    ) {
        if !subject.is_empty() {
            let space = self.connections.client(id).space;
            self.forwarding().answer(id, space, Message { subject, reply: b"", header, payload });
        }
    }

    /// Publishes the router's own message in an account, and in those that import it or await it as a response.
    pub(super) fn send_own(&mut self, space: Space, message: Message<'_>) {
        if let Some(message) = self.gate().clear_output(Envelope::new(space, message), None) {
            self.forwarding().forward(&message);
            self.cross(&message);
        }
    }

    /// Starts to trace a connection's message, if it asks for that. Returns whether the message may go on.
    pub(super) fn begin_trace(
        &mut self,
        id: ConnectionId,
        message: &Message<'_>,
        mapped: Option<&Mapped>,
        hop: &[u8],
    ) -> bool {
        let Some(options) = TraceOptions::of(message.header) else { return true };
        if !is_valid_publish(options.destination) {
            return !options.is_dry_run;
        }
        if !self.gate().may_name(id, options.destination) {
            let text = publish_violation(options.destination);
            // An error would end a leaf connection.
            match self.connections[id].leaf() {
                Some(_) => self.connections.note_denial(&self.accounts, id, || text),
                None => self.connections.deny(&self.accounts, id, &text),
            }
            return false;
        }
        let envelope = Envelope::new(self.connections.client(id).space, *message);
        self.traces.begin(
            self.connections.now(),
            &self.accounts,
            &self.connections[id],
            &envelope,
            hop,
        );
        if let Some((trace, mapped)) = self.traces.current.as_mut().zip(mapped) {
            trace.add_mapping(if let Mapped::To(subject) = mapped { subject } else { b"" });
        }
        true
    }

    #[inline]
    pub(super) fn end_trace(&mut self) {
        if self.traces.current.is_some()
            && let Some(trace) = self.traces.end(self.connections.now())
        {
            self.publish_trace(trace);
        }
    }

    pub(super) fn publish_trace(&mut self, trace: Trace) {
        let TraceEvent { space, destination, payload } =
            trace.into_event(&self.identity, self.connections.now());
        let event =
            Message { subject: &destination, payload: payload.as_bytes(), ..Message::default() };
        if let Some(event) = self.gate().clear_trace_event(Envelope::new(space, event)) {
            self.forwarding().forward(&event);
        }
    }
}
