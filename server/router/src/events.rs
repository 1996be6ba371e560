//! Describes clients and the server for the system account's events. Upstream: `events.go`.
//!
//! Invariant: an event holds no secret.

use std::collections::VecDeque;

use jetwake::Time;
use jetwake::internals::Random;
use jetwake::wire::GoTime;
use serde_json::{Value, json};

use crate::account_limits::ACCOUNT_IS_FULL;
use crate::accounts::Accounts;
use crate::connection::Peer;
use crate::protocol::{AUTHORIZATION, MALFORMED};
use crate::{Client, Connection, Identity, Traffic};

/// The closed connections that `connz` remembers.
const MAX_CLOSED: usize = 1024;

/// A client's connection that has ended, without its buffers and credentials.
#[derive(Debug)]
pub(crate) struct Closed {
    pub(crate) connection: Connection,
    pub(crate) at: Time,
}

#[derive(Debug, Default)]
pub(crate) struct Events {
    /// The description of the server. Without it, there are no events.
    server: Option<Value>,
    started: Option<Time>,
    /// The number of events and responses so far.
    sequence: u64,
    closed: VecDeque<Closed>,
}

impl Events {
    /// Turns the events on, if `server` is a JSON object.
    pub(crate) fn start(&mut self, now: Time, server: Value) {
        self.server = Some(server).filter(Value::is_object);
        self.started.get_or_insert(now);
    }

    pub(crate) const fn are_on(&self) -> bool {
        self.server.is_some()
    }

    pub(crate) const fn started(&self) -> Option<Time> {
        self.started
    }

    pub(crate) fn set_tags(&mut self, tags: &[String]) {
        if let Some(server) = &mut self.server {
            server["tags"] = json!(tags);
        }
    }

    /// The `server` of the next event or response.
    pub(crate) fn describe_server(&mut self, now: Time) -> Value {
        self.sequence += 1;
        let mut server = self.server.clone().unwrap_or_default();
        server["seq"] = self.sequence.into();
        server["time"] = json!(GoTime::from_time(now));
        server
    }

    pub(crate) fn advisory(
        &mut self,
        identity: &Identity,
        now: Time,
        kind: &str,
        mut fields: Value,
    ) -> Value {
        fields["server"] = self.describe_server(now);
        fields["type"] = format!("io.nats.server.advisory.v1.{kind}").into();
        fields["timestamp"] = json!(GoTime::from_time(now));
        fields["id"] =
            format!("{:016X}{:06X}", Random::salt(0, &identity.id), self.sequence).into();
        fields
    }

    /// The last clients that have left, the newest first.
    pub(crate) fn closed(&self) -> impl Iterator<Item = &Closed> {
        self.closed.iter()
    }

    pub(crate) fn remember(&mut self, now: Time, ended: &Connection, client: &Client) {
        let Connection { started, number, last_input, received, sent, closed, .. } = *ended;
        let blank = Connection::new(started, number, Peer::Client(Box::new(client.remains())));
        let connection = Connection { last_input, received, sent, closed, ..blank };
        self.closed.truncate(MAX_CLOSED - 1);
        self.closed.push_front(Closed { connection, at: now });
    }
}

pub(crate) fn traffic(Traffic { messages, bytes }: Traffic) -> Value {
    json!({ "msgs": messages, "bytes": bytes })
}

pub(crate) fn without_empty(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| !value.is_null() && *value != "");
    }
    object
}

/// nats-server's name for the reason why a connection was closed. Upstream: `ClosedState`.
pub(crate) fn reason(connection: &Connection) -> Option<&'static str> {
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
        ACCOUNT_IS_FULL => "Maximum Account Connections Exceeded",
        other => other,
    })
}

/// The `client` of an event about a connection.
pub(crate) fn client_info(
    accounts: &Accounts,
    now: Time,
    connection: &Connection,
) -> Option<Value> {
    let client = connection.client()?;
    let claimed = client.connect.nkey.as_ref().or(client.connect.user.as_ref());
    let labels = client.user().and_then(|user| user.labels.as_deref());
    Some(without_empty(json!({
        "issuer_key": labels.map(|labels| &labels.issuer_key),
        "name_tag": labels.map(|labels| &labels.account_name),
        "tags": labels.map(|labels| &labels.tags).filter(|tags| !tags.is_empty()),
        "start": GoTime::from_time(connection.started), "id": connection.number,
        "stop": connection.closed().map(|_| GoTime::from_time(now)),
        "host": client.address.map(|address| address.ip().to_canonical().to_string()),
        "acc": accounts.public_name(client.space),
        "user": client.user().map(|user| &user.name).or(claimed),
        "name": client.connect.name, "lang": client.connect.lang, "ver": client.connect.version,
        "kind": client.kind(), "client_type": client.protocol(),
    })))
}

/// The fields of the event about a connection's end, for this cause.
pub(crate) fn describe_end(
    accounts: &Accounts,
    now: Time,
    ended: &Connection,
    cause: Option<&str>,
) -> Value {
    json!({
        "client": client_info(accounts, now, ended), "reason": cause,
        "sent": traffic(ended.received), "received": traffic(ended.sent),
    })
}

/// The `client` of an audit advisory. Upstream: `ClientInfo`.
pub(crate) fn describe_client(
    identity: &Identity,
    accounts: &Accounts,
    connection: &Connection,
) -> Value {
    let Some(client) = connection.client() else { return json!({}) };
    without_empty(json!({
        "id": connection.number, "acc": accounts.name(client.space),
        "host": client.address.map(|address| address.ip().to_canonical().to_string()),
        "user": client.user().map(|user| &user.name), "name": client.connect.name,
        "lang": client.connect.lang, "ver": client.connect.version, "server": identity.name,
        "cluster": identity.cluster, "kind": client.kind(), "client_type": client.protocol(),
    }))
}
