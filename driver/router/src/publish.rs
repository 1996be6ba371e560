//! Authorizes a client's message, and everything that it asks JetStream to publish in its name.
//!
//! Invariant: JetStream gets an API request only with this router's description of its client.

use jetwake::subject::{AFTER_PUBLISHES, TICKET, is_valid_publish, needs_operator};
use serde_json::{Value, json};

use crate::Router;
use crate::access::{Role, Rules};
use crate::accounts::Space;
use crate::client::quoted;
use crate::connection::ConnectionId;
use crate::forward::Origin;
use crate::frame::{Audience, Routed};
use crate::gets::is_get;
use crate::imports::{self, Requester};
use crate::leaves;
use crate::mappings::Mapped;
use crate::protocol::{Message, Violation, with_field};
use crate::trace::TraceOptions;

/// A reply subject with one of these prefixes could make a responder send a privileged request.
const RESERVED_REPLIES: [&[u8]; 5] = [b"$JS.", b"$SYS.REQ.", b"_R_.", b"_GR_.", TICKET];
/// The response to an API request in an account without JetStream.
pub(crate) const NO_JETSTREAM: &[u8] = br#"{"type":"io.nats.jetstream.api.v1.account_info_response","error":{"code":503,"err_code":10039,"description":"JetStream not enabled for account"}}"#;
const MONITORING: &[u8] = b"$SYS.REQ.";
const USER_INFO: &[u8] = b"$SYS.REQ.USER.INFO";
pub(crate) const API: &[u8] = b"$JS.API.";
pub(crate) const RESTORE: &[u8] = b"$JS.SNAPSHOT.RESTORE.";
const DEAD_LETTER: &str = "jetwake.dead_letter";

fn is_below(subject: &[u8], calls: [&[u8]; 2]) -> bool {
    subject.strip_prefix(API).is_some_and(|it| calls.iter().any(|call| it.starts_with(call)))
}

/// The strings that follow the key for dead letters anywhere in a request. It looks at no structure, so
/// that no repeated key or letter case can make JetStream find one that this function has missed.
fn dead_letter_subjects(json: &[u8]) -> Vec<Option<String>> {
    let (mut found, mut follows_key, mut rest) = (Vec::new(), false, json);
    while let Some(start) = memchr::memchr(b'"', rest) {
        let mut end = start + 1;
        while let Some(byte) = rest.get(end).filter(|byte| **byte != b'"') {
            end += 1 + usize::from(*byte == b'\\');
        }
        let Some(literal) = rest.get(start..=end) else { break };
        let text = serde_json::from_slice::<String>(literal).ok();
        let is_value = follows_key && rest[..start].trim_ascii() == b":";
        follows_key = text.as_deref() == Some(DEAD_LETTER);
        found.extend(is_value.then_some(text));
        rest = &rest[end + 1..];
    }
    found
}

/// If a message asks for a consumer, the first of its dead-letter subjects that its sender may not use.
pub(crate) fn denied_dead_letter(
    message: &Message<'_>,
    mut is_allowed: impl FnMut(&[u8]) -> bool,
) -> Option<String> {
    if !is_below(message.subject, [b"CONSUMER.CREATE.", b"CONSUMER.DURABLE."]) {
        return None;
    }
    let is_denied = |to: &Option<String>| to.as_ref().is_none_or(|to| !is_allowed(to.as_bytes()));
    let denied = dead_letter_subjects(message.payload).into_iter().find(is_denied)?;
    let denied = quoted(denied.unwrap_or_default().as_bytes());
    Some(format!("{DEAD_LETTER}: Permissions Violation for Publish to {denied}"))
}

/// The response to such a request.
pub(crate) fn refuse_dead_letter(description: &str) -> String {
    let response = json!({
        "type": "io.nats.jetstream.api.v1.consumer_create_response",
        "error": { "code": 403, "err_code": 10012, "description": description },
    });
    response.to_string()
}

/// Returns whether a client may use the dead-letter subjects in its request. If not, it responds.
pub(crate) fn allows_dead_letters(
    router: &mut Router,
    id: ConnectionId,
    request: &Message<'_>,
) -> bool {
    let Some(description) = denied_dead_letter(request, |to| router.may_name(id, to)) else {
        return true;
    };
    router.note_denial(id, || description.clone());
    router.write_ok(id);
    router.answer(id, request.reply, b"", refuse_dead_letter(&description).as_bytes());
    false
}

/// Only JetStream can read the dead-letter subjects in a backup, so each chunk has the rules of its sender.
pub(crate) fn with_rules(header: &[u8], Rules { allow, deny }: &Rules) -> Vec<u8> {
    let allow = allow.as_ref().map_or(">".into(), |filters| filters.join(" "));
    let header = with_field(header, "Jetwake-Allow", allow.as_bytes());
    with_field(&header, "Jetwake-Deny", deny.join(" ").as_bytes())
}

/// Tells a client that its request has no receiver, if it has asked for that.
pub(crate) fn report_no_responders(router: &mut Router, id: ConnectionId, message: &Message<'_>) {
    let Message { subject, reply, .. } = *message;
    if router.client_mut(id).connect.no_responders && !reply.is_empty() {
        let header = &[b"NATS/1.0 503\r\nNats-Subject: ", subject, b"\r\n\r\n"].concat();
        router.answer(id, reply, header, b"");
    }
}

/// Passes a client's message to other accounts. Returns whether it has a receiver there.
fn cross_for_client(router: &mut Router, id: ConnectionId, message: Message<'_>) -> bool {
    let (to, connection) = (message.subject, &router.connections[id.0]);
    let Some(client) = connection.client().filter(|_| imports::are_used(router)) else {
        return false;
    };
    let origin = Origin::Client(if client.connect.echo { 0 } else { connection.number });
    let responds = client.policy.as_ref().is_none_or(|policy| !policy.allows_publish(to));
    let routed = Routed { space: client.space, to, audience: Audience::All, message };
    !has_empty_token(to)
        && imports::cross(router, Requester::client(origin, id, to, responds), &routed)
}

pub(crate) fn has_empty_token(subject: &[u8]) -> bool {
    subject.split(|byte| *byte == b'.').any(<[u8]>::is_empty)
}

impl Router {
    /// Removes this server's JetStream domain from a subject.
    pub(crate) fn without_domain(&self, subject: &[u8]) -> Option<Vec<u8>> {
        let domain = Some(self.identity.domain.as_bytes()).filter(|domain| !domain.is_empty())?;
        let rest = subject.strip_prefix(b"$JS.")?.strip_prefix(domain)?.strip_prefix(b".API.")?;
        let is_bucket = rest.starts_with(b"$KV.") || rest.starts_with(b"$OBJ.");
        Some([if is_bucket { b"" } else { API }, rest].concat())
    }

    pub(crate) fn handle_publish(
        &mut self,
        id: ConnectionId,
        message: Message<'_>,
    ) -> Result<(), Violation> {
        self.count_received(id, message.size());
        let client = self.client_mut(id);
        let space = client.space;
        if !message.header.is_empty() && !client.connect.headers {
            return Err("message headers not supported");
        }
        self.accounts.usage_mut(space).from_clients.add(message.size());
        let mapped = imports::map(self, space, message.subject)
            .filter(|_| !self.client_mut(id).user().is_some_and(|user| user.is_internal));
        let local = self.without_domain(message.subject).filter(|_| mapped.is_none());
        let message = Message { subject: local.as_deref().unwrap_or(message.subject), ..message };
        match TraceOptions::of(message.header) {
            Some(options) if !is_valid_publish(options.destination) && options.is_dry_run => {
                return Ok(());
            }
            Some(options) if is_valid_publish(options.destination) => {
                if !self.may_name(id, options.destination) {
                    self.deny_publish(id, "to", options.destination);
                    return Ok(());
                }
                self.begin_trace(id, space, &message, b"");
            }
            _ => {}
        }
        // As in nats-server, permissions apply to the mapped subject.
        let subject = match &mapped {
            Some(Mapped::To(subject)) => Some(&subject[..]),
            Some(Mapped::Dropped) => None,
            None => Some(message.subject),
        };
        if let Some(trace) = self.traces.current.as_mut().filter(|_| mapped.is_some()) {
            trace.add_mapping(subject.unwrap_or_default());
        }
        match subject.map(|subject| Message { subject, ..message }) {
            Some(message) if self.authorize(id, &message) => self.publish(id, message),
            Some(_) => {}
            None => {
                self.write_ok(id);
                report_no_responders(self, id, &message);
            }
        }
        self.end_trace();
        Ok(())
    }

    /// Whether a client may have the server publish to a subject. A permitted response does not count.
    pub(crate) fn may_name(&mut self, id: ConnectionId, subject: &[u8]) -> bool {
        let Some(client) = self.connections[id.0].client() else { return false };
        let mappings = self.imports.mappings(client.space);
        let mut aliases =
            mappings.map(|it| it.possible(subject, &self.identity.cluster)).unwrap_or_default();
        aliases.extend(self.without_domain(subject));
        client.policy.as_ref().is_some_and(|policy| {
            policy.allows_publish(subject)
                && client.leaf.as_ref().is_none_or(|leaf| leaf.admits(subject))
                && aliases.iter().all(|alias| policy.allows_publish(alias))
        })
    }

    fn deny_publish(&mut self, id: ConnectionId, how: &str, subject: &[u8]) {
        let text = format!("Permissions Violation for Publish {how} {}", quoted(subject));
        self.traces.current.iter_mut().for_each(|trace| trace.refuse(&text));
        self.deny(id, &text);
    }

    /// Returns whether a client may send a message. If not, it tells the client.
    fn authorize(&mut self, id: ConnectionId, message: &Message<'_>) -> bool {
        let (now, Message { subject, reply, .. }) = (self.now, *message);
        let client = self.client_mut(id);
        let Some(policy) = &client.policy else { return false };
        if !policy.allows_publish(subject) && !client.responses.take(now, subject) {
            self.deny_publish(id, "to", subject);
            return false;
        }
        let is_foreign =
            !reply.is_empty() && !reply.starts_with(b"_INBOX.") && !policy.allows_publish(reply);
        let space = client.space;
        // A stream or another account would get the response, where the client itself may not write.
        if RESERVED_REPLIES.iter().any(|prefix| reply.starts_with(prefix))
            || is_foreign
                && (self.table.reaches_node(space, reply)
                    || imports::is_service(self, space, reply))
        {
            self.deny_publish(id, "with Reply of", reply);
            return false;
        }
        allows_dead_letters(self, id, message)
    }

    pub(crate) fn publish(&mut self, id: ConnectionId, message: Message<'_>) {
        let (Message { subject, reply, .. }, client) = (message, self.client_mut(id));
        let space = client.space;
        if client.connect.pedantic && !is_valid_publish(subject) {
            self.write_error(id, "Invalid Publish Subject");
        }
        self.write_ok(id);
        let is_received = self.send_for_client(id, message) | cross_for_client(self, id, message);
        if reply.is_empty() {
            return;
        }
        let is_operators = space == Space::System && is_received && needs_operator(subject);
        let is_disabled = self.identity.jetstream && !self.accounts.has_jetstream(space);
        if is_disabled
            && subject.starts_with(API)
            && !is_operators
            && !imports::is_service(self, space, subject)
            && !leaves::shares_api(self, space)
        {
            self.answer(id, reply, b"", NO_JETSTREAM);
        } else if !is_received {
            report_no_responders(self, id, &message);
        }
    }

    /// Forwards a client's message as far as its role allows. Returns whether it has a receiver.
    fn send_for_client(&mut self, id: ConnectionId, message: Message<'_>) -> bool {
        let (to, number) = (message.subject, self.connections[id.0].number);
        let client = self.client_mut(id);
        let (space, role) = (client.space, client.user().map_or(Role::Application, |it| it.role));
        let origin = Origin::Client(if client.connect.echo { 0 } else { number });
        // Another server answers its own applications.
        let may_monitor = client.leaf.is_none() || role == Role::System;
        client.has_published |= !to.starts_with(API);
        let follows_publishes = client.has_published && is_get(to);
        if has_empty_token(to) {
            return false;
        }
        if to.starts_with(MONITORING)
            && !message.reply.is_empty()
            && may_monitor
            && self.take_request(id, role, message)
        {
            // The servers behind leaf connections respond too.
            if space == Space::System && to != USER_INFO {
                self.forward(origin, &Routed { space, to, audience: Audience::Clients, message });
            }
            return true;
        }
        if space == Space::System
            && let Some(header) = &self.stamps.header(self.now, to, message.header)
        {
            let message = Message { header, ..message };
            return self
                .forward(origin, &Routed { space, to, audience: Audience::Clients, message });
        }
        let has_jetstream = self.accounts.has_jetstream(space);
        let for_clients = Routed { space, to, audience: Audience::Clients, message };
        if has_jetstream
            && to.starts_with(RESTORE)
            && let Some(user) = self.client_mut(id).user()
        {
            let header = &with_rules(message.header, &user.permissions.publish);
            let chunk = Routed {
                space,
                to,
                audience: Audience::Nodes,
                message: Message { header, ..message },
            };
            return self.forward(origin, &for_clients) | self.forward(origin, &chunk);
        }
        // Such a get must see the connection's publishes, which a stream may still be writing.
        let marked = follows_publishes.then(|| with_field(message.header, AFTER_PUBLISHES, b"1"));
        let message = Message { header: marked.as_deref().unwrap_or(message.header), ..message };
        if !to.starts_with(API) || is_below(to, [b"CONSUMER.MSG.NEXT.", b"DIRECT.GET."]) {
            if follows_publishes && has_jetstream {
                let get = Routed { audience: Audience::Nodes, message, ..for_clients };
                return self.forward(origin, &for_clients) | self.forward(origin, &get);
            }
            let audience = if has_jetstream { Audience::All } else { Audience::Clients };
            return self.forward(origin, &Routed { audience, ..for_clients });
        }
        let info = self.describe_client(id).to_string();
        let header = &with_field(message.header, "Nats-Request-Info", info.as_bytes());
        let request = Message { header, ..message };
        if role == Role::System && needs_operator(to) && !message.reply.is_empty() {
            return self.send_operator_request(origin, request);
        }
        let is_received = self.forward(origin, &for_clients);
        if !has_jetstream || needs_operator(to) && role != Role::Unrestricted {
            return is_received;
        }
        // JetStream audits a request when it responds.
        let unheard = message.reply.is_empty().then(|| self.tickets.unique(&self.identity));
        let message = Message { reply: unheard.as_deref().unwrap_or(message.reply), ..request };
        self.forward(origin, &Routed { space, to, audience: Audience::Nodes, message })
            || is_received
    }

    /// The `client` of an audit advisory. Upstream: `ClientInfo` in `events.go`.
    pub(crate) fn describe_client(&self, id: ConnectionId) -> Value {
        let connection = &self.connections[id.0];
        let Some(client) = connection.client() else { return json!({}) };
        let mut info = json!({
            "id": connection.number, "acc": self.accounts.name(client.space),
            "host": client.address.map(|address| address.ip().to_canonical().to_string()),
            "user": client.user().map(|user| &user.name), "name": client.connect.name,
            "lang": client.connect.lang, "ver": client.connect.version, "server": self.identity.name,
            "cluster": self.identity.cluster, "kind": client.kind(), "client_type": client.protocol(),
        });
        if let Some(fields) = info.as_object_mut() {
            fields.retain(|_, value| !value.is_null() && *value != "");
        }
        info
    }

    /// Delivers the router's own response to the client that has sent the request.
    pub(crate) fn answer(
        &mut self,
        id: ConnectionId,
        subject: &[u8],
        header: &[u8],
        payload: &[u8],
    ) {
        let original = self.replies.original(subject);
        let subject = original.as_deref().unwrap_or(subject);
        let (mut matched, space) = (Vec::new(), self.client_mut(id).space);
        if self.connections[id.0].leaf().is_some() {
            let message = Message { subject, reply: b"", header, payload };
            return leaves::answer(
                self,
                id,
                &Routed { space, to: subject, audience: Audience::Clients, message },
            );
        }
        self.table.matching(space, subject, &mut matched);
        let policy = self.connections[id.0].client().and_then(|client| client.policy.as_ref());
        let entries = matched.iter().map(|entry| &self.table.entries[*entry]);
        let entries =
            entries.filter(|entry| policy.is_some_and(|it| !it.hides(subject, &entry.key.queue)));
        let is_own = |it: &&usize| self.table.subscriptions[**it].is_open_at(id);
        // As in nats-server, only one subscription gets a status.
        let most = if header.is_empty() { usize::MAX } else { 1 };
        let own: Vec<_> =
            entries.flat_map(|entry| &entry.clients).filter(is_own).take(most).copied().collect();
        for own in own.into_iter().filter(|_| !subject.is_empty()) {
            // A delivery may close the client.
            if self.table.subscriptions.get(own).is_some_and(|it| it.is_open_at(id)) {
                self.deliver(own, Message { subject, reply: b"", header, payload }, None);
            }
        }
    }
}
