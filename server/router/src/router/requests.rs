//! Carries `$SYS.REQ` requests to the driver of every server, and the responses back.
//!
//! Invariant: an application's request is about the account in whose space it travels, whatever its
//! subject and payload say. Upstream: `initEventTracking` and `registerSystemImports` in `events.go`.

use jetwake::Time;
use serde_json::{Value, json};

use super::Router;
use crate::accounts::Space;
use crate::envelope::Envelope;
use crate::events::without_empty;
use crate::frame::Frame;
use crate::gate::{Cleared, Receiver};
use crate::protocol::Message;
use crate::requests::OWN;
use crate::subjects::MONITORING;
use crate::{ConnectionId, Request, Role, Rules};

/// Maximum bytes of a response, which must fit into a route's frame.
const MAX_RESPONSE_BYTES: usize = 60 << 20;
const ACCOUNT_PAGES: [&str; 7] = ["CONNS", "CONNZ", "INFO", "JSZ", "LEAFZ", "STATZ", "SUBSZ"];

/// The tokens after `$SYS.REQ` of a request that awaits a response.
fn tokens_of<'a>(request: &Envelope<'a>) -> Option<Vec<&'a str>> {
    let rest = request.to.0.strip_prefix(MONITORING).filter(|_| !request.reply.is_empty())?;
    Some(str::from_utf8(rest).ok()?.split('.').collect())
}

/// The account that a request about an account names.
fn named_account(subject: &[u8]) -> Option<&[u8]> {
    let mut tokens = subject.strip_prefix(b"$JS.API.ACCOUNT.")?.split(|byte| *byte == b'.');
    let skipped = usize::from(tokens.next()? == b"STREAM");
    tokens.nth(skipped)
}

impl Router {
    /// Whether the servers answer an operator's request with these tokens after `$SYS.REQ`.
    fn is_for_operators(&self, tokens: &[&str]) -> bool {
        match tokens {
            ["SERVER", target, ..] => {
                let mut routes =
                    self.connections.open_routes().filter_map(|route| route.as_route());
                ["PING", &self.identity.id].contains(target)
                    || routes.any(|route| route.id.as_ref().is_none_or(|id| id == target))
            }
            ["ACCOUNT", _, page] => ACCOUNT_PAGES.contains(page),
            _ => false,
        }
    }

    /// Passes a request to this server's driver, and to the other servers unless each has its own copy. They know
    /// it under this subject.
    fn ask_servers(&mut self, request: &Cleared<'_>, subject: &[u8]) {
        let Ok(pass) = self.gate().decide(request, Receiver::Monitoring, b"") else { return };
        if self.traces.is_dry_run() {
            return;
        }
        let message = Message { subject, ..request.envelope().as_routed() };
        self.requests.push(pass.space(), &message);
        if !request.is_confined() {
            self.broadcast(&Frame::Request(pass.space(), message));
        }
    }

    /// Takes a request that has entered the system account through an import, if the servers answer it.
    pub(super) fn take_imported_request(&mut self, request: &Cleared<'_>) -> bool {
        let is_taken = !request.is_on_behalf()
            && tokens_of(request.envelope()).is_some_and(|tokens| self.is_for_operators(&tokens));
        if is_taken {
            self.ask_servers(request, &request.envelope().to);
        }
        is_taken
    }

    /// Takes a connection's request if the servers answer it for its role.
    pub(super) fn take_request(&mut self, id: ConnectionId, request: &Cleared<'_>) -> bool {
        let envelope = request.envelope();
        let client = self.connections.client(id);
        let role = client.role();
        // Another server answers its own applications.
        let may_monitor = client.leaf.is_none() || role == Role::System;
        let Some(tokens) = tokens_of(envelope).filter(|_| may_monitor) else { return false };
        let subject = match tokens[..] {
            ["USER", "INFO"] => {
                if !self.traces.is_dry_run() {
                    let info =
                        json!({ "data": self.user_info(id), "server": self.describe_server() });
                    self.answer(id, envelope.reply, b"", info.to_string().as_bytes());
                }
                return true;
            }
            ["ACCOUNT", "PING", "CONNZ"] => format!("{OWN}CONNZ").into_bytes(),
            _ if role != Role::Application && self.is_for_operators(&tokens) => {
                envelope.to.to_vec()
            }
            ["SERVER", "PING", page @ "CONNZ"] | ["ACCOUNT", "PING", page @ "STATZ"] => {
                format!("{OWN}{page}").into_bytes()
            }
            _ => return false,
        };
        self.ask_servers(request, &subject);
        // The servers behind leaf connections respond too.
        if envelope.space == Space::System {
            self.forwarding().forward(request);
        }
        true
    }

    fn user_info(&self, id: ConnectionId) -> Option<Value> {
        let client = self.connections[id].client()?;
        let (user, account) = (client.user()?, self.accounts.public_name(client.space));
        let rules = |rules: &Rules| {
            let deny = Some(&rules.deny).filter(|deny| !deny.is_empty());
            without_empty(json!({ "allow": rules.allow, "deny": deny }))
        };
        let mut info = json!({ "user": user.name, "account": account, "account_name": account });
        if let Some(labels) = &user.labels {
            info["account_name"] = json!(labels.account_name);
            info["user_name"] = json!(labels.name);
        }
        if let Some(expires) = user.expires {
            info["expires"] = json!(
                i64::try_from(expires.since(self.connections.now()).as_nanos()).unwrap_or(i64::MAX)
            );
        }
        if user.permissions != Default::default() {
            let responses = user.permissions.responses;
            info["permissions"] = json!({
                "publish": rules(&user.permissions.publish), "subscribe": rules(&user.permissions.subscribe),
                "responses": responses.map(|(max, ttl)| {
                    json!({ "max": i64::try_from(max).unwrap_or(-1), "ttl": i64::try_from(ttl.as_nanos()).unwrap_or(-1) })
                }),
            });
        }
        Some(info)
    }

    /// Sends an operator's request to JetStream. Returns whether a node receives it.
    pub(super) fn send_operator_request(&mut self, request: &Cleared<'_>) -> bool {
        let name = named_account(&request.envelope().to).and_then(|name| str::from_utf8(name).ok());
        let named = name.and_then(|name| self.accounts.configured(name));
        let space = named
            .filter(|space| self.accounts.served_as(*space).is_some())
            .unwrap_or(Space::GLOBAL);
        let Some(entered) = self.enter(request, Receiver::OperatorApi(space)) else { return false };
        let ticket = self.tickets.issue(request.envelope());
        self.forwarding().forward(&entered.with_reply(&ticket))
    }

    /// Delivers a response if its subject is an open ticket of this router.
    pub(super) fn redeem_ticket(&mut self, response: Message<'_>) -> bool {
        let Some(reply) = self.tickets.redeem(response.subject) else {
            return self.requests.keep_response(&response);
        };
        let response = Envelope::new(Space::System, Message { subject: &reply, ..response });
        if let Some(response) = self.gate().clear_output(response, None) {
            self.forwarding().forward(&response);
        }
        true
    }

    /// Whether [`request`](Self::request) has a request.
    pub fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Takes the next monitoring request, those of operators first. The driver may
    /// [`respond`](Self::respond) to it.
    pub fn request(&mut self) -> Option<Request> {
        self.requests.pop()
    }

    /// Responds to a monitoring request.
    pub fn respond(&mut self, now: Time, request: &Request, payload: &[u8]) {
        self.connections.set_time(now);
        if payload.len() > MAX_RESPONSE_BYTES {
            return self.refuse(now, request, "the response exceeds 60 MiB: ask for less");
        }
        self.send_response(request, b"", payload);
    }

    /// Responds with an error. The `nats` tool reads no response to an action, but fails on the
    /// header that this adds.
    pub fn refuse(&mut self, now: Time, request: &Request, why: &str) {
        self.connections.set_time(now);
        let error = json!({ "code": 500, "description": why });
        let payload = json!({ "server": self.describe_server(), "error": error }).to_string();
        self.send_response(request, b"NATS/1.0\r\nStatus: 503\r\n\r\n", payload.as_bytes());
    }

    fn send_response(&mut self, request: &Request, header: &[u8], payload: &[u8]) {
        let response = Message { subject: &request.reply, reply: b"", header, payload };
        if let Some(asker) = &request.asker {
            if let Some(route) = self.connections.route_to(asker) {
                self.connections.write_frame(&self.accounts, route, &Frame::Response(response));
            }
        } else if let Some(response) =
            self.gate().clear_output(Envelope::new(request.space, response), None)
        {
            self.forwarding().forward(&response);
            self.respond_across(&response);
        }
        self.sweep();
    }

    /// Sends a request to the server at the end of a route. It replaces the last one to that server.
    pub fn ask_server(&mut self, server: &str, subject: &str) {
        self.requests.forget_inquiries(|asked| {
            asked == server || self.connections.route_to(asked).is_none()
        });
        let Some(route) = self.connections.route_to(server) else { return };
        let ticket = self.tickets.secret();
        let header = self.identity.name.as_bytes();
        let request = Message { subject: subject.as_bytes(), reply: &ticket, header, payload: b"" };
        self.connections.write_frame(
            &self.accounts,
            route,
            &Frame::Request(Space::System, request),
        );
        self.requests.add_inquiry(server, ticket);
        self.sweep();
    }

    /// Takes the response to [`ask_server`](Self::ask_server), once it has arrived.
    pub fn take_response(&mut self, server: &str) -> Option<Vec<u8>> {
        self.requests.take_response(server)
    }

    fn numbered_client(&self, cid: u64) -> Option<ConnectionId> {
        self.connections.client_ids().into_iter().find(|id| self.connections[*id].number == cid)
    }

    /// Disconnects the client with this number.
    ///
    /// # Errors
    /// If there is none.
    pub fn kick(&mut self, cid: u64) -> Result<(), &'static str> {
        self.close(self.numbered_client(cid).ok_or("no such client or leafnode id")?, "Kicked");
        Ok(())
    }

    /// Asks the client with this number to move to another server, as a lame duck does.
    ///
    /// # Errors
    /// If there is none, or it takes no further `INFO`.
    pub fn ask_to_move(&mut self, cid: u64) -> Result<(), &'static str> {
        let id = self.numbered_client(cid).ok_or("no such client id")?;
        if !self.connections.client(id).takes_info() {
            return Err("the client does not support lame duck mode, or is not ready for it");
        }
        let before = std::mem::replace(&mut self.connections.is_lame_duck, true);
        self.connections.write_info(&self.identity, id);
        self.connections.is_lame_duck = before;
        self.sweep();
        Ok(())
    }
}
