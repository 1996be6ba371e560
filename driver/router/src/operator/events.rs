//! The events that the system account gets about clients and servers. Upstream: `events.go`.
//!
//! Invariant: an event is encoded only if it has a subscriber, and holds no secret.

use std::collections::VecDeque;
use std::mem::take;

use jetwake::Time;
use jetwake::random::Random;
use jetwake::wire::GoTime;
use serde_json::{Value, json};

use super::pages::{traffic, without_empty};
use crate::accounts::Space;
use crate::connection::Peer;
use crate::forward::Origin;
use crate::frame::{Audience, Routed};
use crate::imports::{self, Requester};
use crate::protocol::{AUTHORIZATION, MALFORMED, Message};
use crate::{Connection, ConnectionId, Router, seats};

/// The closed connections that `connz` remembers.
const MAX_CLOSED: usize = 1024;

/// A client's connection that has ended, without its buffers and credentials.
#[derive(Debug)]
pub(super) struct Closed {
    pub(super) connection: Connection,
    pub(super) at: Time,
}

#[derive(Debug, Default)]
pub(crate) struct Events {
    /// The description of the server. Without it, there are no events.
    server: Option<Value>,
    pub(super) started: Option<Time>,
    /// The number of events and responses so far.
    sequence: u64,
    pub(super) closed: VecDeque<Closed>,
}

/// nats-server's name for the reason why a connection was closed. Upstream: `ClosedState`.
pub(super) fn reason(connection: &Connection) -> Option<&'static str> {
    Some(match connection.closed()? {
        AUTHORIZATION => "Authentication Failure",
        MALFORMED => "Protocol Violation",
        "maximum connections exceeded" => "Maximum Connections Exceeded",
        "maximum subscriptions exceeded" => "Maximum Subscriptions Exceeded",
        "maximum control line exceeded" => "Maximum Control Line Exceeded",
        "Maximum Payload Violation" => "Maximum Message Payload Exceeded",
        "User Authentication Expired" | "Account Authentication Expired" => {
            "Authentication Expired"
        }
        "User Authentication Revoked" => "Credentials Revoked",
        seats::NO_SEAT => "Maximum Account Connections Exceeded",
        other => other,
    })
}

/// Publishes an event in an account, if it has a subscriber there.
fn emit_in(
    router: &mut Router,
    space: Space,
    subject: &str,
    event: impl FnOnce(&mut Router) -> Value,
) {
    if router.has_subscriber(space, subject) {
        let (to, payload) = (subject.as_bytes(), event(router).to_string());
        let message = Message { subject: to, payload: payload.as_bytes(), ..Message::default() };
        // A slow operator must not pause the client that the event is about.
        let pressure = take(&mut router.congestion.pressure);
        let (origin, event) =
            (Origin::Node(None), &Routed { space, to, audience: Audience::Clients, message });
        router.forward(origin, event);
        imports::cross(router, Requester::server(origin, event), event);
        router.congestion.pressure = pressure;
    }
}

/// Tells the account of a callout service that a client is refused, and why.
pub(crate) fn report_refusal(router: &mut Router, id: ConnectionId, space: Space, cause: &str) {
    emit_in(router, space, "$SYS.ACCOUNT.CLIENT.AUTH.ERR", |router| {
        let connection = &router.connections[id.0];
        let mut client = router.client_info(connection).unwrap_or_else(|| json!({}));
        client["acc"] = router.accounts.public_name(space).into();
        let fields = json!({
            "client": client, "reason": cause,
            "sent": traffic(connection.received), "received": traffic(connection.sent),
        });
        router.advisory("client_disconnect", fields)
    });
}

impl Router {
    /// Turns the events on. `server` is the JSON object by which they describe this server.
    pub fn report_events(&mut self, now: Time, server: Value, system_account: Option<&str>) {
        self.events.server = Some(server).filter(Value::is_object);
        (self.now, self.events.started) = (now, self.events.started.or(Some(now)));
        self.accounts.system_name = system_account.map(String::from);
    }

    /// Replaces the tags by which events and responses describe this server.
    pub fn set_tags(&mut self, tags: &[String]) {
        self.events.server.iter_mut().for_each(|server| server["tags"] = json!(tags));
    }

    /// Sets the time for the calls that take none, such as [`remove`](Self::remove).
    pub fn at(&mut self, now: Time) -> &mut Self {
        self.now = self.now.max(now);
        self
    }

    /// The `server` of the next event or response.
    pub fn describe_server(&mut self) -> Value {
        self.events.sequence += 1;
        let mut server = self.events.server.clone().unwrap_or_default();
        server["seq"] = self.events.sequence.into();
        server["time"] = json!(GoTime::from_time(self.now));
        server
    }

    fn server_subject(&self, event: &str) -> String {
        format!("$SYS.SERVER.{}.{event}", self.identity.id)
    }

    /// An account's name as one token of a subject.
    fn token(&self, space: Space) -> String {
        let is_special = |it: char| it.is_whitespace() || it.is_control() || ".*>".contains(it);
        self.accounts.public_name(space).replace(is_special, "_")
    }

    fn has_subscriber(&self, space: Space, subject: &str) -> bool {
        let mut found = Vec::new();
        self.table.matching(space, subject.as_bytes(), &mut found);
        self.events.server.is_some() && !found.is_empty()
    }

    fn emit(&mut self, subject: &str, event: impl FnOnce(&mut Self) -> Value) {
        emit_in(self, Space::System, subject, event);
    }

    pub(super) fn advisory(&mut self, kind: &str, mut fields: Value) -> Value {
        fields["server"] = self.describe_server();
        fields["type"] = format!("io.nats.server.advisory.v1.{kind}").into();
        fields["timestamp"] = json!(GoTime::from_time(self.now));
        let server = Random::salt(0, &self.identity.id);
        fields["id"] = format!("{server:016X}{:06X}", self.events.sequence).into();
        fields
    }

    /// Whether a heartbeat would have a subscriber.
    pub fn wants_heartbeat(&self) -> bool {
        self.has_subscriber(Space::System, &self.server_subject("STATSZ"))
    }

    /// Publishes the server's statistics.
    pub fn report_heartbeat(&mut self, statsz: &Value) {
        let event = |it: &mut Self| json!({ "server": it.describe_server(), "statsz": statsz });
        self.emit(&self.server_subject("STATSZ"), event);
        self.sweep();
    }

    /// Publishes `SHUTDOWN` or `LAMEDUCK`.
    pub fn report_server(&mut self, event: &str) {
        self.emit(&self.server_subject(event), Self::describe_server);
        self.sweep();
    }

    /// Publishes the statistics of each account that has clients here.
    pub fn report_accounts(&mut self) {
        let used = self.accounts.spaces().filter(|it| self.accounts.usage(*it).has_connections());
        for space in used.collect::<Vec<_>>() {
            self.report_account(space);
        }
        self.sweep();
    }

    fn report_account(&mut self, space: Space) {
        if space != Space::GLOBAL {
            let name = self.token(space);
            let event = |it: &mut Self| it.advisory("account_connections", it.account_stats(space));
            self.emit(&format!("$SYS.ACCOUNT.{name}.SERVER.CONNS"), event);
            self.emit(&format!("$SYS.SERVER.ACCOUNT.{name}.CONNS"), event);
        }
    }

    fn client_info(&self, connection: &Connection) -> Option<Value> {
        let client = connection.client()?;
        let claimed = client.connect.nkey.as_ref().or(client.connect.user.as_ref());
        let labels = client.user().and_then(|user| user.labels.as_deref());
        Some(without_empty(json!({
            "issuer_key": labels.map(|labels| &labels.issuer_key),
            "name_tag": labels.map(|labels| &labels.account_name),
            "tags": labels.map(|labels| &labels.tags).filter(|tags| !tags.is_empty()),
            "start": GoTime::from_time(connection.started), "id": connection.number,
            "stop": connection.closed().map(|_| GoTime::from_time(self.now)),
            "host": client.address.map(|address| address.ip().to_canonical().to_string()),
            "acc": self.accounts.public_name(client.space),
            "user": client.user().map(|user| &user.name).or(claimed),
            "name": client.connect.name, "lang": client.connect.lang, "ver": client.connect.version,
            "kind": client.kind(), "client_type": client.protocol(),
        })))
    }

    /// Counts and reports a client that has logged in, unless a reload has only checked it again.
    pub(crate) fn report_login(&mut self, id: ConnectionId) {
        let client = self.client_mut(id);
        let (space, venue) = (client.space, client.venue());
        if !client.is_internal() && !std::mem::replace(&mut client.has_joined, true) {
            *self.accounts.usage_mut(space).count_mut(venue.guest) += 1;
            seats::follow(self, venue, id, true);
            self.emit(&format!("$SYS.ACCOUNT.{}.CONNECT", self.token(space)), |it| {
                let client = it.client_info(&it.connections[id.0]);
                it.advisory("client_connect", json!({ "client": client }))
            });
            self.report_account(space);
        }
    }

    /// Reports and remembers a connection that has been removed.
    pub(crate) fn report_end(&mut self, ended: &Connection) {
        let Some(client) =
            ended.client().filter(|client| self.events.server.is_some() && !client.is_internal())
        else {
            return;
        };
        let event = |it: &mut Self| {
            let fields = json!({
                "client": it.client_info(ended), "reason": reason(ended),
                "sent": traffic(ended.received), "received": traffic(ended.sent),
            });
            it.advisory("client_disconnect", fields)
        };
        if client.has_joined {
            self.emit(&format!("$SYS.ACCOUNT.{}.DISCONNECT", self.token(client.space)), event);
            self.report_account(client.space);
        }
        if ended.closed() == Some(AUTHORIZATION) {
            self.emit(&self.server_subject("CLIENT.AUTH.ERR"), event);
        }
        if client.leaf.is_some() {
            return self.sweep();
        }
        let Connection { started, number, last_input, received, sent, closed, .. } = *ended;
        let blank = Connection::new(started, number, Peer::Client(Box::new(client.remains())));
        let connection = Connection { last_input, received, sent, closed, ..blank };
        self.events.closed.truncate(MAX_CLOSED - 1);
        self.events.closed.push_front(Closed { connection, at: self.now });
        self.sweep();
    }
}
