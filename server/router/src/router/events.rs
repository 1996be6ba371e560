//! Publishes the [events](crate::events) about clients and servers.
//!
//! Invariant: an event is encoded only if it has a subscriber.

use std::mem::{replace, take};

use jetwake::Time;
use serde_json::{Value, json};

use super::Router;
use crate::accounts::Space;
use crate::envelope::RoutingSubject;
use crate::events::{client_info, describe_end, reason};
use crate::protocol::{AUTHORIZATION, Message};
use crate::{Connection, ConnectionId};

impl Router {
    /// Turns the events on. `server` is the JSON object by which they describe this server.
    pub fn report_events(&mut self, now: Time, server: Value, system_account: Option<&str>) {
        self.connections.set_time(now);
        self.events.start(now, server);
        self.accounts.system_name = system_account.map(String::from);
    }

    /// Replaces the tags by which events and responses describe this server.
    pub fn set_tags(&mut self, tags: &[String]) {
        self.events.set_tags(tags);
    }

    /// The `server` of the next event or response.
    pub fn describe_server(&mut self) -> Value {
        self.events.describe_server(self.connections.now())
    }

    fn server_subject(&self, event: &str) -> String {
        format!("$SYS.SERVER.{}.{event}", self.identity.id)
    }

    /// An account's name as one token of a subject.
    fn token(&self, space: Space) -> String {
        let is_special =
            |symbol: char| symbol.is_whitespace() || symbol.is_control() || ".*>".contains(symbol);
        self.accounts.public_name(space).replace(is_special, "_")
    }

    fn is_heard(&self, space: Space, subject: &str) -> bool {
        self.events.are_on() && self.table.any(space, RoutingSubject(subject.as_bytes()), |_| true)
    }

    fn emit(&mut self, space: Space, subject: &str, event: &Value) {
        let payload = event.to_string();
        // A slow operator must not pause the client that the event is about.
        let pressure = take(&mut self.connections.pressure);
        self.send_own(
            space,
            Message {
                subject: subject.as_bytes(),
                payload: payload.as_bytes(),
                ..Message::default()
            },
        );
        self.connections.pressure = pressure;
    }

    /// Publishes an advisory of this kind, if it has a subscriber.
    fn advise(
        &mut self,
        space: Space,
        subject: &str,
        kind: &str,
        fields: impl FnOnce(&Self) -> Value,
    ) {
        if self.is_heard(space, subject) {
            let fields = fields(self);
            let advisory =
                self.events.advisory(&self.identity, self.connections.now(), kind, fields);
            self.emit(space, subject, &advisory);
        }
    }

    /// Whether a heartbeat would have a subscriber.
    pub fn wants_heartbeat(&self) -> bool {
        self.is_heard(Space::System, &self.server_subject("STATSZ"))
    }

    /// Publishes the server's statistics.
    pub fn report_heartbeat(&mut self, statsz: &Value) {
        if self.wants_heartbeat() {
            let event = json!({ "server": self.describe_server(), "statsz": statsz });
            self.emit(Space::System, &self.server_subject("STATSZ"), &event);
        }
        self.sweep();
    }

    /// Publishes `SHUTDOWN` or `LAMEDUCK`.
    pub fn report_server(&mut self, event: &str) {
        let subject = self.server_subject(event);
        if self.is_heard(Space::System, &subject) {
            let server = self.describe_server();
            self.emit(Space::System, &subject, &server);
        }
        self.sweep();
    }

    /// Publishes the statistics of each account that has clients here.
    pub fn report_accounts(&mut self) {
        let used =
            self.accounts.spaces().filter(|space| self.accounts.usage(*space).has_connections());
        for space in used.collect::<Vec<_>>() {
            self.report_account(space);
        }
        self.sweep();
    }

    fn report_account(&mut self, space: Space) {
        if space != Space::GLOBAL {
            let name = self.token(space);
            for subject in [
                format!("$SYS.ACCOUNT.{name}.SERVER.CONNS"),
                format!("$SYS.SERVER.ACCOUNT.{name}.CONNS"),
            ] {
                self.advise(Space::System, &subject, "account_connections", |router| {
                    router.account_stats(space)
                });
            }
        }
    }

    /// Publishes the event by which the account of a callout service learns that a client is refused.
    pub fn report_refusal(&mut self, id: ConnectionId, account: &str, cause: &str) {
        let Some(space) =
            self.accounts.find(account).filter(|_| self.connections.get(id).is_some())
        else {
            return;
        };
        self.advise(space, "$SYS.ACCOUNT.CLIENT.AUTH.ERR", "client_disconnect", |router| {
            let Self { accounts, connections, .. } = router;
            let mut fields =
                describe_end(accounts, connections.now(), &connections[id], Some(cause));
            fields["client"]["acc"] = accounts.public_name(space).into();
            fields
        });
        self.sweep();
    }

    /// Counts and reports a client that has logged in, unless a reload has only checked it again.
    pub(super) fn report_login(&mut self, id: ConnectionId) {
        let client = self.connections.client_mut(id);
        if client.is_internal() || replace(&mut client.has_joined, true) {
            return;
        }
        let space = client.space;
        *self.accounts.usage_mut(space).count_mut(client.category().kind) += 1;
        if let Some(announcement) = self.account_limits.follow(id, &self.connections[id], true) {
            self.broadcast(&announcement);
        }
        let subject = format!("$SYS.ACCOUNT.{}.CONNECT", self.token(space));
        self.advise(Space::System, &subject, "client_connect", |Self { accounts, connections, .. }| {
            json!({ "client": client_info(accounts, connections.now(), &connections[id]) })
        });
        self.report_account(space);
    }

    /// Reports and remembers a connection that has been removed.
    pub(super) fn report_end(&mut self, ended: &Connection) {
        let Some(client) =
            ended.client().filter(|client| self.events.are_on() && !client.is_internal())
        else {
            return;
        };
        let now = self.connections.now();
        let fields = |router: &Self| describe_end(&router.accounts, now, ended, reason(ended));
        if client.has_joined {
            let subject = format!("$SYS.ACCOUNT.{}.DISCONNECT", self.token(client.space));
            self.advise(Space::System, &subject, "client_disconnect", fields);
            self.report_account(client.space);
        }
        if ended.closed() == Some(AUTHORIZATION) {
            self.advise(
                Space::System,
                &self.server_subject("CLIENT.AUTH.ERR"),
                "client_disconnect",
                fields,
            );
        }
        if client.leaf.is_none() {
            self.events.remember(now, ended, client);
        }
        self.sweep();
    }
}
