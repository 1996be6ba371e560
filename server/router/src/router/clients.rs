//! The operations of NATS clients. Upstream: `client.go`, whose error texts libraries compare.

use std::net::SocketAddr;
use std::sync::Arc;

use jetwake::Time;
use jetwake::subject::is_valid_filter;

use super::Router;
use crate::client::{
    Client, Door, NO_ROOM_FOR_SUBSCRIPTION, SYSTEM_QUEUE, TOO_MANY_SUBSCRIPTIONS,
    subscription_violation,
};
use crate::connections::is_slow_consumer;
use crate::listener::Terms;
use crate::protocol::{AUTHORIZATION, Connect, MALFORMED, Operation, Parsed, Violation, parse};
use crate::table::Key;
use crate::{ConnectionId, User};

/// The subscriptions that a client may have however full the memory is, so that it can still remove data.
const MIN_SUBSCRIPTIONS: usize = 4;

impl Router {
    /// Adds a client, and queues its `INFO`. The nonce must be random if a user may have an nkey.
    pub fn accept(
        &mut self,
        now: Time,
        address: Option<SocketAddr>,
        nonce: String,
    ) -> ConnectionId {
        self.add_client(now, address, nonce, Door::Standard)
    }

    /// Like [`accept`](Self::accept), for a client of [`Identity::websocket`](crate::Identity::websocket). The
    /// driver removes and adds the frames.
    pub fn accept_websocket(
        &mut self,
        now: Time,
        address: Option<SocketAddr>,
        nonce: String,
    ) -> ConnectionId {
        self.add_client(now, address, nonce, Door::WebSocket)
    }

    /// Adds a client within the server's process, which needs no credentials and no free connection.
    /// The limits on its payloads, lines and subscriptions are at least the default ones.
    pub fn accept_as(&mut self, now: Time, user: Arc<User>) -> ConnectionId {
        let door = if user.is_internal { Door::Internal } else { Door::Local };
        let id = self.add_client(now, None, String::new(), door);
        let client = self.connections.client_mut(id);
        client.policy = None;
        client.connect.verbose = false;
        client.connect.headers = true;
        client.connect.no_responders = true;
        self.admit_without_check(now, id, user);
        id
    }

    pub(super) fn add_client(
        &mut self,
        now: Time,
        address: Option<SocketAddr>,
        nonce: String,
        door: Door,
    ) -> ConnectionId {
        self.connections.set_time(now);
        let terms = Terms::at(door, &self.identity, self.limits());
        let id =
            self.connections.add_client(&self.identity, Client::new(address, nonce, door, terms));
        self.sweep();
        id
    }

    pub(super) fn forget_client(&mut self, id: ConnectionId) {
        self.connections.forget_client(id);
        let connection = &self.connections[id];
        let client = self.connections.client(id);
        let usage = self.accounts.usage_mut(client.space);
        usage.slow_consumers += u64::from(connection.closed.is_some_and(is_slow_consumer));
        if client.has_joined {
            *usage.count_mut(client.category().kind) -= 1;
            if let Some(announcement) = self.account_limits.follow(id, connection, false) {
                self.broadcast(&announcement);
            }
        }
        self.note_departure(id);
    }

    pub(super) fn handle_operation(
        &mut self,
        id: ConnectionId,
        input: &[u8],
    ) -> Result<Parsed<()>, Violation> {
        let client = self.connections.client(id);
        let limits = client.limits(self.limits());
        let (operation, length) = match parse(input, &limits, client.policy.is_some())? {
            Parsed::Complete(operation, length) => (operation, length),
            Parsed::Needs(length) => return Ok(Parsed::Needs(length)),
        };
        match operation {
            Operation::Connect(json) => self.handle_connect(id, json)?,
            Operation::Publish(message) => self.handle_publish(id, message)?,
            Operation::Subscribe { subject, queue, sid } => {
                self.handle_subscribe(id, subject, queue, sid)
            }
            Operation::Unsubscribe { sid, max } => {
                if let Some(&subscription) = self.connections.client(id).subscriptions.get(sid) {
                    self.table.subscriptions[subscription].max = max;
                    if max <= self.table.subscriptions[subscription].delivered {
                        self.subscriptions().unsubscribe(subscription);
                    }
                }
                self.connections.write_ok(id);
            }
            Operation::Ping => self.connections.answer_ping(&self.identity, id),
            Operation::Pong => self.connections.client_mut(id).unanswered_pings = 0,
            Operation::Ignored => {}
        }
        Ok(Parsed::Complete((), length))
    }

    fn handle_connect(&mut self, id: ConnectionId, json: &[u8]) -> Result<(), Violation> {
        let connect = Connect::parse(json).ok_or(MALFORMED)?;
        if !(0..=1).contains(&connect.protocol) {
            return Err("invalid client protocol");
        }
        if connect.no_responders && !connect.headers {
            return Err("no responders requires headers support");
        }
        if connect.new_account || !connect.account.is_empty() {
            return Err(AUTHORIZATION);
        }
        let checks_logins = self.connections.terms_of(&self.identity, id).checks_logins;
        let client = self.connections.client_mut(id);
        // A second `CONNECT` must not change the user of existing subscriptions.
        if checks_logins && !client.awaits_connect() {
            return Err(AUTHORIZATION);
        }
        client.connect = connect;
        if checks_logins || client.policy.is_none() {
            self.connections.request_check(id);
        } else {
            client.complete_login();
            self.report_login(id);
            self.connections.write_ok(id);
        }
        Ok(())
    }

    fn handle_subscribe(&mut self, id: ConnectionId, subject: &[u8], queue: &[u8], sid: &[u8]) {
        let mut subscriptions = self.subscriptions();
        // Their memory is no longer counted, so they must go faster than new ones come.
        subscriptions.remove_orphans(2);
        let lacks_memory = subscriptions.lacks_memory();
        let client = self.connections.client(id);
        if !is_valid_filter(subject) {
            return self.connections.write_error(id, "Invalid Subject");
        }
        if queue == SYSTEM_QUEUE || !self.gate().allows_subscription(client, subject, queue) {
            return self.connections.deny(
                &self.accounts,
                id,
                &subscription_violation(subject, queue),
            );
        }
        if !client.subscriptions.contains_key(sid) {
            let count = client.subscriptions.len();
            if count >= client.limits(self.limits()).max_subscriptions {
                return self.connections.write_error(id, TOO_MANY_SUBSCRIPTIONS);
            }
            if lacks_memory && count >= MIN_SUBSCRIPTIONS && !client.is_internal() {
                return self.connections.write_error(id, NO_ROOM_FOR_SUBSCRIPTION);
            }
            let key = Key::new(client.space, subject, queue);
            self.subscriptions().subscribe(id, key, sid);
        }
        self.connections.write_ok(id);
    }
}
