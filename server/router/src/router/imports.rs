//! Carries messages between accounts, through their [imports](crate::Sharing). Upstream: `processServiceImport` in
//! `client.go`.
//!
//! A message crosses on the server where it is published, and then travels as a message of the other
//! account. Every server knows all subscriptions, so a route needs no frames for this.
//!
//! * A stream import carries what the exporter's own clients and JetStream publish, and only one step.
//! * A request may cross several service imports, but each only once.
//! * JetStream's API takes only the requests that their sender has made itself: no response, delivery or
//!   republished message crosses into it.

use std::mem::take;

use jetwake::internals::listener::{AFTER_PUBLISHES, needs_operator};
use jetwake::internals::refusal_without_jetstream;
use jetwake::subject::matches;
use serde_json::json;

use super::Router;
use super::publish::too_long;
use crate::accounts::Space;
use crate::envelope::{Audience, Envelope, RoutingSubject};
use crate::events::describe_client;
use crate::gate::{Cleared, Origin, Receiver, denied_dead_letter, refuse_dead_letter, with_rules};
use crate::gets::is_get;
use crate::imports::{Bridge, REQUEST_INFO};
use crate::mappings::Mapped;
use crate::protocol::{Message, with_field};
use crate::replies::Terms;
use crate::subjects::{RESTORE, is_for_jetstream, is_pull, without_domain};
use crate::table::{Entry, Key};
use crate::trace::{TraceOptions, redirected};
use crate::{ResponseType, Rules};

/// The end of a fast batch's reply subject, which JetStream must read.
const FAST_BATCH: &[u8] = b".$FI";

/// The way in which a trace treats a step into another account.
#[derive(Clone, Copy)]
struct Crossing<'a> {
    from: Space,
    /// The subject in that account, unless the step is a stream import.
    service: Option<RoutingSubject<'a>>,
    /// Whether the account that the message enters lets a trace follow it.
    allows_trace: bool,
}

impl Router {
    /// Passes a message that is published on this server to the other accounts that it concerns. Returns
    /// whether it has a receiver there.
    #[inline]
    pub(super) fn cross(&mut self, message: &Cleared<'_>) -> bool {
        let may_cross = !self.imports.is_empty() || !self.replies.is_empty();
        may_cross && self.export(message) | self.pass_on(message)
    }

    /// The part of [`cross`](Self::cross) that also applies to a message which has crossed already.
    fn pass_on(&mut self, message: &Cleared<'_>) -> bool {
        let Envelope { space, to, .. } = *message.envelope();
        let mut is_received = self.respond_across(message);
        for position in self.imports.services(space, to) {
            is_received |= self.request_across(&self.imports.bridge(position).clone(), message);
        }
        is_received
    }

    /// The message in the other account, if the gate lets it go there.
    #[inline(always)]
    pub(super) fn enter<'m>(
        &self,
        message: &'m Cleared<'m>,
        receiver: Receiver<'m>,
    ) -> Option<Cleared<'m>> {
        let gate = self.gate();
        gate.enter(gate.decide(message, receiver, b"").ok()?, message)
    }

    /// Gives a message to the importers of its stream that have a subscriber for it.
    fn export(&mut self, message: &Cleared<'_>) -> bool {
        let Envelope { space, to, .. } = *message.envelope();
        if !self.imports.exports_streams(space) {
            return false;
        }
        self.table.matching(space, to, &mut self.scratch.entries);
        let mut is_received = false;
        let mut positions = take(&mut self.scratch.imports);
        self.shadows.imports_of(&self.scratch.entries, &mut positions);
        for &position in &positions {
            let bridge = self.imports.bridge(position).clone();
            let local = bridge.rename(to);
            if let Some(entered) =
                &self.enter(message, Receiver::Import(&bridge, RoutingSubject(&local)))
            {
                let crossing =
                    Crossing { from: space, service: None, allows_trace: bridge.grant.allow_trace };
                is_received |= self.traced(crossing, entered, Self::offer);
            }
        }
        self.scratch.imports = positions;
        is_received
    }

    /// Forwards a message within the account that it has entered.
    fn offer(&mut self, message: &Cleared<'_>) -> bool {
        if let Origin::Connection { .. } = message.origin() {
            return self.forwarding().forward(message);
        }
        // A copy for clients alone counts as JetStream's output, for which a slow client causes a pause.
        let mut is_received = false;
        for copy in [message.for_clients(), message.for_nodes()].iter().flatten() {
            is_received |= self.forwarding().forward(copy);
        }
        is_received
    }

    /// Sends a request through a service import. Returns whether it has a receiver.
    fn request_across(&mut self, bridge: &Bridge, message: &Cleared<'_>) -> bool {
        let Bridge { importer, exporter, grant } = bridge;
        let published = message.envelope();
        let exported = bridge.rename(published.to);
        let to = match self.map(*exporter, &exported) {
            None => without_domain(&self.identity.domain, &exported).map_or(exported, Into::into),
            Some(Mapped::To(mapped)) => mapped.into(),
            Some(Mapped::Dropped) => return false,
            Some(Mapped::TooLong) => {
                self.connections.counters.denials += 1;
                let account = self.accounts.name(*exporter);
                self.connections
                    .log
                    .warn(|| format!("{} in account {account:?}", too_long(&exported)));
                return false;
            }
        };
        let Some(entered) = self.enter(message, Receiver::Import(bridge, RoutingSubject(&to)))
        else {
            return false;
        };
        let header = with_field(
            published.header,
            REQUEST_INFO,
            self.describe_request(message, bridge).as_bytes(),
        );
        let sender = message.requester().map(|id| self.connections.key(id));
        let terms = Terms {
            threshold: grant.response_threshold,
            sender,
            is_pull: sender.is_some() && is_pull(&to, published.payload),
            ..Terms::new(*importer, *exporter, grant.response_type)
        };
        let own_reply =
            self.subscriptions().open_request(published.reply, terms, || entered.passage());
        if let Some(sender) = sender {
            self.connections.client_mut(sender.id).has_imported = true;
        }
        let request = entered
            .with_header(&header)
            .with_reply(own_reply.as_deref().unwrap_or(published.reply));
        if let Some(sender) = sender {
            self.note_remote_pull(sender.id, request.envelope(), &to);
        }
        let crossing = Crossing {
            from: *importer,
            service: Some(published.to),
            allows_trace: grant.allow_trace,
        };
        let is_received = self.traced(crossing, &request, |router, request| {
            router.deliver_request(request, published.header) | router.pass_on(request)
        });
        if let Some(subject) = own_reply.filter(|_| !is_received || self.traces.is_dry_run()) {
            self.subscriptions().withdraw_request(&subject);
        }
        is_received
    }

    /// The header's description of the sender of a request that is about to cross. Upstream: `ClientInfo` in
    /// `events.go`.
    fn describe_request(&self, request: &Cleared<'_>, bridge: &Bridge) -> String {
        let Envelope { space, reply, .. } = *request.envelope();
        let first = request.first_import();
        let (account, shares) = first.unwrap_or((space, bridge.grant.share));
        let mut info = match request.requester().filter(|_| shares) {
            Some(id) => describe_client(&self.identity, &self.accounts, &self.connections[id]),
            None => json!({}),
        };
        info["acc"] = self.accounts.public_name(account).into();
        if first.is_some() {
            info["svc"] = self.accounts.public_name(space).into();
        }
        let original = self.replies.original(reply);
        let reply = original.as_deref().unwrap_or(reply);
        if reply.ends_with(FAST_BATCH) {
            info["reply"] = String::from_utf8_lossy(reply).into();
        }
        info.to_string()
    }

    /// Gives a request to the exporter's subscribers. Its JetStream treats the importer as an application that
    /// may publish only to the imported subjects. `published` is the header before the request crossed.
    fn deliver_request(&mut self, request: &Cleared<'_>, published: &[u8]) -> bool {
        let envelope = request.envelope();
        let Envelope { space, to, header, .. } = *envelope;
        if space == Space::System && self.take_imported_request(request) {
            return true;
        }
        if !is_for_jetstream(&to) {
            return self.offer_with_plain_copy(request, published);
        }
        if envelope.audience == Audience::Clients {
            let is_disabled = !needs_operator(&to) && self.lacks_jetstream(space, to);
            return self.offer(request)
                | (is_disabled
                    && self.respond_to_import(envelope, &refusal_without_jetstream(&to)));
        }
        let is_reached = |subject: &[u8]| {
            let allowed = self.reach(request).allow.unwrap_or_default();
            allowed.iter().any(|filter| matches(filter.as_bytes(), subject))
        };
        if let Some(denied) = denied_dead_letter(envelope, is_reached) {
            return self.respond_to_import(envelope, refuse_dead_letter(&denied).as_bytes());
        }
        let has_published = |id| self.connections.client(id).has_published;
        let marked = if to.starts_with(RESTORE) {
            Some(with_rules(header, &self.reach(request)))
        } else if is_get(&to) && request.requester().is_some_and(has_published) {
            Some(with_field(header, AFTER_PUBLISHES, b"1"))
        } else {
            None
        };
        self.forward_apart(request, marked.as_deref().unwrap_or(header))
    }

    /// The subjects in the account of a request that its sender can reach directly.
    fn reach(&self, request: &Cleared<'_>) -> Rules {
        let importer = request.first_import().map_or(Space::UNKNOWN, |(account, _)| account);
        let user = request.requester().and_then(|id| self.connections.client(id).user());
        self.imports.reach(importer, user, request.envelope().space)
    }

    /// Gives the streams a copy without the sender's description, which would count against their size limits.
    fn offer_with_plain_copy(&mut self, request: &Cleared<'_>, published: &[u8]) -> bool {
        let envelope = request.envelope();
        // A trace has rewritten the header, and a header of the sender's own may hold a forged description. By that
        // of a delivery, a stream knows that its stored subject does not count.
        let keeps_description = envelope.audience == Audience::Clients
            || envelope.is_delivery()
            || self.traces.current.is_some()
            || memchr::memmem::find(published, REQUEST_INFO.as_bytes()).is_some()
            || self
                .replies
                .original(envelope.reply)
                .is_some_and(|reply| reply.ends_with(FAST_BATCH));
        if keeps_description { self.offer(request) } else { self.forward_apart(request, published) }
    }

    /// Sends the router's own response to a request that has crossed.
    fn respond_to_import(&mut self, request: &Envelope<'_>, payload: &[u8]) -> bool {
        let response = Message { subject: request.reply, payload, ..Message::default() };
        if let Some(response) =
            self.gate().clear_output(Envelope::new(request.space, response), None)
        {
            self.respond_across(&response);
        }
        true
    }

    /// Passes a message to its requester, if it responds to an open request of this server. Returns whether
    /// the requester has got it.
    #[inline]
    pub(super) fn respond_across(&mut self, message: &Cleared<'_>) -> bool {
        let envelope = message.envelope();
        let Some(request) = self.replies.find(&envelope.to).cloned() else { return false };
        let Some(entered) = self.enter(message, Receiver::Requester(&request)) else {
            return false;
        };
        let terms = request.terms;
        // A response may ask for one itself, as the chunks of a backup do.
        let back = Terms::new(terms.responder, terms.requester, ResponseType::Single);
        let own_reply =
            self.subscriptions().open_request(envelope.reply, back, || entered.passage());
        if own_reply.is_some() {
            self.subscriptions().listen_for_responses(back.responder);
        }
        let response = entered.with_reply(own_reply.as_deref().unwrap_or(envelope.reply));
        let crossing =
            Crossing { from: envelope.space, service: Some(envelope.to), allows_trace: false };
        let is_received = self.traced(crossing, &response, |router, response| {
            router.offer(response) | router.pass_on(response)
        });
        // An empty response ends a stream of responses. An empty stored message does not.
        let is_end_mark = envelope.size() == 0 && !envelope.is_delivery();
        let is_last = terms.response_type == ResponseType::Single || is_end_mark;
        // A subscriber that may not see one stored subject still awaits the other deliveries.
        let is_awaited = is_received
            || envelope.is_delivery()
                && self.table.any(terms.requester, request.reply(), Entry::has_clients);
        if self.traces.is_dry_run() {
            if let Some(subject) = own_reply {
                self.subscriptions().withdraw_request(&subject);
            }
        } else if is_last || !is_awaited {
            self.subscriptions().close_request(request.id);
        } else {
            self.replies.renew(request.id, self.connections.now());
            // The consumer pauses once the client of its pull is congested.
            if terms.puller().is_some_and(|puller| self.connections.is_congested(puller.id)) {
                self.table.to_review.extend(self.table.find(&Key::new(
                    envelope.space,
                    &envelope.to,
                    b"",
                )));
            }
        }
        is_received
    }

    /// Has `forward` pass a message on in the account that it has entered, and returns whether it has a receiver.
    /// Its trace follows only if that account allows it, and reports to the account that it came from.
    #[inline]
    fn traced(
        &mut self,
        crossing: Crossing<'_>,
        message: &Cleared<'_>,
        forward: impl FnOnce(&mut Self, &Cleared<'_>) -> bool,
    ) -> bool {
        let Envelope { space, to, header, .. } = *message.envelope();
        let Some(options) = TraceOptions::of(header) else { return forward(self, message) };
        if let Some(trace) = &mut self.traces.current {
            trace.add_crossing(self.accounts.public_name(space), crossing.service, to);
        }
        if crossing.allows_trace && self.traces.current.is_some() {
            let terms = Terms::new(crossing.from, space, ResponseType::Stream);
            let mut subscriptions = self.subscriptions();
            subscriptions.listen_for_responses(space);
            if let Some(reply) =
                subscriptions.open_request(options.destination, terms, || message.passage())
            {
                return forward(self, &message.with_header(&redirected(header, Some(&reply))));
            }
        }
        if options.is_dry_run {
            return true;
        }
        let trace = self.traces.current.take();
        let is_received = forward(self, &message.with_header(&redirected(header, None)));
        self.traces.current = trace;
        is_received
    }
}
