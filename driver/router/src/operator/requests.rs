//! Carries `$SYS.REQ` requests to the driver of every server, and the responses back.
//!
//! Invariant: an application's request is about the account in whose space it travels, whatever its
//! subject and payload say. Upstream: `initEventTracking` and `registerSystemImports` in `events.go`.

use std::collections::VecDeque;

use jetwake::Time;
use serde_json::{Value, json};

use super::is_ticket;
use super::pages::without_empty;
use crate::accounts::Space;
use crate::connection::Peer;
use crate::forward::Origin;
use crate::frame::{Audience, Frame, Routed};
use crate::protocol::Message;
use crate::{ConnectionId, Role, Router, Rules, imports};

/// Maximum requests of one account that wait for the driver. Further ones get no response.
const MAX_REQUESTS: usize = 64;
/// That maximum for the system account, whose tools ask about all accounts at once.
const MAX_SYSTEM_REQUESTS: usize = 1024;
/// Maximum bytes of a request's payload.
const MAX_REQUEST_BYTES: usize = 8192;
/// Maximum bytes of a response, which must fit into a route's frame.
const MAX_RESPONSE_BYTES: usize = 60 << 20;
/// The prefix of an account's request about itself between servers. A server of 0.2.0 takes the
/// fourth token for another server's ID, and so ignores the request.
const OWN: &str = "$SYS.REQ.OWN.ACCOUNT.";
const ACCOUNT_PAGES: [&str; 7] = ["CONNS", "CONNZ", "INFO", "JSZ", "LEAFZ", "STATZ", "SUBSZ"];

/// A request below `$SYS.REQ`. Every node receives it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Request {
    /// The request's subject.
    pub subject: String,
    /// The request's payload.
    pub payload: Vec<u8>,
    pub(super) space: Space,
    reply: Vec<u8>,
    /// The server that asks for itself, through [`Router::ask_server`].
    asker: Option<String>,
}

impl Request {
    /// Whether an account asks about itself. [`Router::own_page`] has the response.
    pub fn is_about_own_account(&self) -> bool {
        self.subject.starts_with(OWN)
    }
}

/// This server's request to another.
#[derive(Debug)]
struct Inquiry {
    server: String,
    ticket: Vec<u8>,
    response: Option<Vec<u8>>,
}

#[derive(Debug, Default)]
pub(crate) struct Requests {
    waiting: VecDeque<Request>,
    /// At most one for each route.
    inquiries: Vec<Inquiry>,
}

impl Requests {
    /// Keeps a message if it responds to an inquiry.
    pub(super) fn keep_response(&mut self, response: &Message<'_>) -> bool {
        let inquiry = self.inquiries.iter_mut().find(|it| it.ticket == response.subject);
        inquiry.map(|it| it.response = Some(response.payload.into())).is_some()
    }
}

/// Whether some server may respond to a request for this target, which is `PING` or a server's ID.
fn may_exist(router: &Router, target: &str) -> bool {
    let may_have_id = |route: &ConnectionId| match &router.connections[route.0].peer {
        Peer::Route(route) => route.id.as_ref().is_none_or(|id| id == target),
        Peer::Client(_) => false,
    };
    ["PING", &router.identity.id].contains(&target) || router.routes.values().any(may_have_id)
}

/// Whether the servers answer an operator's request with these tokens after `$SYS.REQ`.
fn is_for_operators(router: &Router, tokens: &[&str]) -> bool {
    match tokens {
        ["SERVER", target, ..] => may_exist(router, target),
        ["ACCOUNT", _, page] => ACCOUNT_PAGES.contains(page),
        _ => false,
    }
}

/// Passes a request to this server's driver, and to the other servers unless each has its own copy.
fn ask_servers(router: &mut Router, space: Space, request: &Message<'_>) {
    router.queue_request(space, request);
    if !router.leaves.is_confined() {
        router.broadcast(&Frame::Request(space, *request));
    }
}

/// Takes a request that has entered the system account through an import, if the servers answer it.
pub(crate) fn take_imported_request(router: &mut Router, request: &Message<'_>) -> bool {
    let subject = str::from_utf8(request.subject).unwrap_or_default();
    let tokens: Vec<_> = subject.strip_prefix("$SYS.REQ.").unwrap_or_default().split('.').collect();
    let is_taken = !request.reply.is_empty() && is_for_operators(router, &tokens);
    if is_taken && !router.traces.is_dry_run() {
        ask_servers(router, Space::System, request);
    }
    is_taken
}

impl Router {
    /// Takes a client's request if the servers answer it for this role.
    pub(crate) fn take_request(
        &mut self,
        id: ConnectionId,
        role: Role,
        message: Message<'_>,
    ) -> bool {
        let (space, is_operator) = (self.client_mut(id).space, role != Role::Application);
        let Ok(subject) = str::from_utf8(message.subject) else { return false };
        let subject = match subject.split('.').skip(2).collect::<Vec<_>>()[..] {
            ["USER", "INFO"] => None,
            ["ACCOUNT", "PING", "CONNZ"] => Some(format!("{OWN}CONNZ")),
            ref tokens if is_operator && is_for_operators(self, tokens) => Some(subject.into()),
            ["SERVER", "PING", page @ "CONNZ"] | ["ACCOUNT", "PING", page @ "STATZ"] => {
                Some(format!("{OWN}{page}"))
            }
            _ => return false,
        };
        match subject {
            _ if self.traces.is_dry_run() => {}
            Some(subject) => {
                ask_servers(self, space, &Message { subject: subject.as_bytes(), ..message });
            }
            None => {
                let info = json!({ "data": self.user_info(id), "server": self.describe_server() });
                self.answer(id, message.reply, b"", info.to_string().as_bytes());
            }
        }
        true
    }

    fn user_info(&self, id: ConnectionId) -> Option<Value> {
        let client = self.connections[id.0].client()?;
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
            info["expires"] =
                json!(i64::try_from(expires.since(self.now).as_nanos()).unwrap_or(i64::MAX));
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

    pub(crate) fn queue_request(&mut self, space: Space, message: &Message<'_>) {
        let (waiting, text) = (&mut self.requests.waiting, String::from_utf8_lossy);
        let most = if space == Space::System { MAX_SYSTEM_REQUESTS } else { MAX_REQUESTS };
        if waiting.iter().filter(|it| it.space == space).count() < most
            && message.payload.len() <= MAX_REQUEST_BYTES
        {
            waiting.push_back(Request {
                subject: text(message.subject).into(),
                payload: message.payload.into(),
                space,
                reply: message.reply.into(),
                // No client may use a ticket as its reply subject.
                asker: is_ticket(message.reply).then(|| text(message.header).into()),
            });
        }
    }

    /// Whether [`request`](Self::request) has a request.
    pub fn has_requests(&self) -> bool {
        !self.requests.waiting.is_empty()
    }

    /// Takes the next monitoring request, those of operators first. The driver may
    /// [`respond`](Self::respond) to it.
    pub fn request(&mut self) -> Option<Request> {
        let waiting = &mut self.requests.waiting;
        waiting.remove(waiting.iter().position(|it| !it.is_about_own_account()).unwrap_or(0))
    }

    /// Responds to a monitoring request.
    pub fn respond(&mut self, now: Time, request: &Request, payload: &[u8]) {
        self.now = now;
        if payload.len() > MAX_RESPONSE_BYTES {
            return self.refuse(now, request, "the response exceeds 60 MiB: ask for less");
        }
        self.send_response(request, b"", payload);
    }

    /// Responds with an error. The `nats` tool reads no response to an action, but fails on the
    /// header that this adds.
    pub fn refuse(&mut self, now: Time, request: &Request, why: &str) {
        self.now = now;
        let error = json!({ "code": 500, "description": why });
        let payload = json!({ "server": self.describe_server(), "error": error }).to_string();
        self.send_response(request, b"NATS/1.0\r\nStatus: 503\r\n\r\n", payload.as_bytes());
    }

    fn send_response(&mut self, request: &Request, header: &[u8], payload: &[u8]) {
        let (space, to) = (request.space, &request.reply[..]);
        let message = Message { subject: to, reply: b"", header, payload };
        match request.asker.as_ref().map(|name| self.routes.get(name)) {
            Some(Some(&route)) => self.write_frame(route, &Frame::Response(message)),
            Some(None) => {}
            None => {
                let response = Routed { space, to, audience: Audience::Clients, message };
                self.forward(Origin::Node(None), &response);
                imports::redeem(self, Origin::Node(None), &response);
            }
        }
        self.sweep();
    }

    /// Sends a request to the server at the end of a route. It replaces the last one to that server.
    pub fn ask_server(&mut self, server: &str, subject: &str) {
        let inquiries = &mut self.requests.inquiries;
        inquiries.retain(|it| it.server != server && self.routes.contains_key(&it.server));
        let Some(&route) = self.routes.get(server) else { return };
        let (ticket, name) = (self.tickets.secret(), self.identity.name.clone());
        inquiries.push(Inquiry { server: server.into(), ticket: ticket.clone(), response: None });
        let (subject, header) = (subject.as_bytes(), name.as_bytes());
        let message = Message { subject, reply: &ticket, header, payload: b"" };
        self.write_frame(route, &Frame::Request(Space::System, message));
        self.sweep();
    }

    /// Takes the response to [`ask_server`](Self::ask_server), once it has arrived.
    pub fn take_response(&mut self, server: &str) -> Option<Vec<u8>> {
        self.requests.inquiries.iter_mut().find(|it| it.server == server)?.response.take()
    }

    /// The names of the servers to which a route is open.
    pub fn routed_servers(&self) -> impl Iterator<Item = &str> {
        self.routes.keys().map(String::as_str)
    }

    fn numbered_client(&self, cid: u64) -> Option<ConnectionId> {
        let (id, found) = self.connections().find(|(_, it)| it.number == cid)?;
        (found.client().is_some() && found.closed().is_none()).then_some(id)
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
        if !self.client_mut(id).takes_info() {
            return Err("the client does not support lame duck mode, or is not ready for it");
        }
        let before = std::mem::replace(&mut self.is_lame_duck, true);
        self.write_info(id);
        self.is_lame_duck = before;
        self.sweep();
        Ok(())
    }
}
