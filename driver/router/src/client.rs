//! The operations of NATS clients. Upstream: `client.go`, whose error texts libraries compare.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use jetwake::Time;
use jetwake::ledger::Part;
use jetwake::subject::is_valid_filter;
use jetwake::wire::API_LEVEL;
use serde_json::json;

use crate::access::{Role, User};
use crate::accounts::Space;
use crate::connection::{ConnectionId, Peer};
use crate::leaves::{self, Leaf};
use crate::listener::Terms;
use crate::policy::{Policy, Responses};
use crate::protocol::{AUTHORIZATION, Connect, MALFORMED, Operation, Parsed, Violation, parse};
use crate::router::Orphan;
use crate::seats::{Guest, Venue};
use crate::table::{Key, Subscription};
use crate::{Identity, Limits, NATS_VERSION, Router, seats};

/// The queue group of JetStream's own subscriptions, which clients may not join.
pub(crate) const SYSTEM_QUEUE: &[u8] = b"_sys_";
const TOO_MANY_CLIENTS: Violation = "maximum connections exceeded";
pub(crate) const TOO_MANY_SUBSCRIPTIONS: Violation = "maximum subscriptions exceeded";
const EXPIRED: Violation = "User Authentication Expired";
/// The libraries know these errors by their beginning.
const NO_ROOM_FOR_CLIENT: Violation =
    "maximum connections exceeded: the memory budget (max_memory) has no room";
pub(crate) const NO_ROOM_FOR_SUBSCRIPTION: &str =
    "maximum subscriptions exceeded: the memory budget (max_memory) has no room";
/// The subscriptions that a client may have however full the memory is, so that it can still remove data.
const MIN_SUBSCRIPTIONS: usize = 4;
/// The server's own messages may be as large as a route allows.
const MAX_INTERNAL_PAYLOAD: usize = 64 << 20;
/// Maximum denials that wait for the driver.
const MAX_DENIALS: usize = 16;
/// The memory of a subscription in the router and the node, and that of each token of its subject.
const SUBSCRIPTION_BYTES: usize = 512;
const TOKEN_BYTES: usize = 256;

/// The state of a client's connection.
#[derive(Debug)]
pub struct Client {
    /// The client's address, if the driver knows it.
    pub address: Option<SocketAddr>,
    /// The text that an nkey must sign, or empty.
    pub nonce: String,
    /// The client's options and credentials.
    pub connect: Connect,
    /// Whether the client has connected over WebSocket.
    pub is_websocket: bool,
    pub(crate) policy: Option<Arc<Policy>>,
    pub(crate) space: Space,
    login: Login,
    pub(crate) door: Door,
    pub(crate) leaf: Option<Box<Leaf>>,
    /// Whether the client has had its first `PONG`, and may get further `INFO`s.
    is_established: bool,
    pub(crate) unanswered_pings: u32,
    /// Whether the client has logged in, and counts for its account.
    pub(crate) has_joined: bool,
    /// Whether the client has sent a message that a stream may have taken.
    pub(crate) has_published: bool,
    pub(crate) subscriptions: BTreeMap<Bytes, usize>,
    pub(crate) responses: Responses,
    /// The memory of the subscriptions.
    pub(crate) held: usize,
}

/// The way in which a client has reached the router.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Door {
    Standard,
    WebSocket,
    /// It is within the server's process.
    Local,
    /// It is the [server's own](User::is_internal).
    Internal,
    /// It is another server.
    Leaf {
        is_websocket: bool,
        is_dialled: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Login {
    /// No `CONNECT` has arrived.
    Expected,
    /// The driver has yet to take the credentials.
    Due,
    Checking,
    Done,
}

impl Client {
    /// The limits that apply to this client, given the server's.
    pub(crate) fn limits<'a>(&self, configured: &'a Limits) -> Cow<'a, Limits> {
        if matches!(self.door, Door::Standard | Door::WebSocket | Door::Leaf { .. }) {
            let own = self.user().map(|user| (user.max_payload, user.max_subscriptions));
            let (payload, subscriptions) = own.unwrap_or_default();
            if payload.or(subscriptions).is_none() {
                return Cow::Borrowed(configured);
            }
            let lower = |own: Option<usize>, server: usize| own.unwrap_or(server).min(server);
            return Cow::Owned(Limits {
                max_payload: lower(payload, configured.max_payload),
                max_subscriptions: lower(subscriptions, configured.max_subscriptions),
                ..configured.clone()
            });
        }
        let default = Limits::default();
        let max_payload =
            if self.is_internal() { MAX_INTERNAL_PAYLOAD } else { default.max_payload };
        Cow::Owned(Limits {
            max_payload: max_payload.max(configured.max_payload),
            max_control_line: default.max_control_line.max(configured.max_control_line),
            ..default
        })
    }

    /// The user, once the client has logged in.
    pub fn user(&self) -> Option<&User> {
        self.policy.as_ref().map(|policy| &*policy.user)
    }

    /// Whether the client is the [server's own](User::is_internal).
    pub fn is_internal(&self) -> bool {
        self.door == Door::Internal
    }

    pub(crate) const fn is_dialled(&self) -> bool {
        matches!(self.door, Door::Leaf { is_dialled: true, .. })
    }

    /// The connections among which it counts.
    pub(crate) const fn venue(&self) -> Venue {
        let guest =
            if matches!(self.door, Door::Leaf { .. }) { Guest::Leaf } else { Guest::Client };
        Venue { space: self.space, guest }
    }

    pub(crate) fn subscription_count(&self) -> usize {
        self.leaf.as_ref().map_or(self.subscriptions.len(), |leaf| leaf.entries.len())
    }

    /// The kind of connection, as events name it.
    pub(crate) const fn kind(&self) -> &'static str {
        if self.leaf.is_some() { "Leafnode" } else { "Client" }
    }

    pub(crate) const fn request_check(&mut self) {
        self.login = Login::Due;
    }

    /// The client's protocol, as monitoring names it.
    pub(crate) const fn protocol(&self) -> &'static str {
        if self.is_websocket { "websocket" } else { "nats" }
    }

    pub(crate) fn takes_info(&self) -> bool {
        match &self.leaf {
            Some(leaf) => leaf.has_joined(),
            None => self.is_established && self.connect.protocol >= 1,
        }
    }

    /// What monitoring shows of a client that has left.
    pub(crate) fn remains(&self) -> Self {
        let Connect { name, lang, version, .. } = self.connect.clone();
        let connect = Connect { name, lang, version, ..Connect::default() };
        let (nonce, subscriptions, responses, held) = Default::default();
        Self {
            connect,
            policy: self.policy.clone(),
            leaf: None,
            nonce,
            subscriptions,
            responses,
            held,
            ..*self
        }
    }

    pub(crate) const fn is_waiting(&self) -> bool {
        matches!(self.login, Login::Due | Login::Checking)
    }
}

pub(crate) fn memory(key: &Key, sid: &[u8]) -> usize {
    let tokens = key.subject.split(|byte| *byte == b'.').take(33).count();
    SUBSCRIPTION_BYTES
        + tokens * TOKEN_BYTES
        + 2 * (key.subject.len() + key.queue.len())
        + sid.len()
}

/// Quotes a client's text for an error message.
pub(crate) fn quoted(text: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(text))
}

fn subscription_violation(subject: &[u8], queue: &[u8]) -> String {
    let queue =
        if queue.is_empty() { String::new() } else { format!(" using queue {}", quoted(queue)) };
    format!("Permissions Violation for Subscription to {}{queue}", quoted(subject))
}

/// Keeps a line for the driver's log, unless too many wait.
pub(crate) fn note_for_log(router: &mut Router, text: impl FnOnce() -> String) {
    if router.denials.len() < MAX_DENIALS {
        router.denials.push(text());
    }
}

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

    pub(crate) fn add_client(
        &mut self,
        now: Time,
        address: Option<SocketAddr>,
        nonce: String,
        door: Door,
    ) -> ConnectionId {
        let is_websocket = matches!(door, Door::WebSocket | Door::Leaf { is_websocket: true, .. });
        let is_leaf = matches!(door, Door::Leaf { .. });
        let Terms { checks_logins, reserves_operations, auth_timeout, ping_interval, .. } =
            self.terms(door);
        let role = if reserves_operations { Role::Application } else { Role::Unrestricted };
        let anyone = || Arc::new(Policy::new(Arc::new(User { role, ..User::default() })));
        let client = Client {
            address,
            nonce,
            connect: Connect::default(),
            is_websocket,
            policy: (!checks_logins).then(anyone),
            space: Space::GLOBAL,
            login: Login::Expected,
            door,
            leaf: is_leaf.then(Box::default),
            is_established: false,
            unanswered_pings: 0,
            has_joined: false,
            has_published: false,
            subscriptions: BTreeMap::new(),
            responses: Responses::default(),
            held: 0,
        };
        let wait = if client.policy.is_some() { ping_interval } else { auth_timeout };
        let id = self.add(now, Peer::Client(Box::new(client)));
        self.set_timer(id, Some(now + wait));
        self.write_info(id);
        if door == Door::Internal {
            return id;
        }
        self.leaves.sockets += usize::from(is_leaf);
        self.counters.clients += usize::from(!is_leaf);
        self.counters.total_clients += u64::from(!is_leaf);
        if self.counters.clients > self.limits.max_connections && door != Door::Local && !is_leaf {
            self.fail(id, TOO_MANY_CLIENTS);
        } else if self.memory.refuses_clients() {
            self.fail(id, NO_ROOM_FOR_CLIENT);
        }
        self.memory.count_connections(self.counters.clients + self.leaves.sockets);
        self.sweep();
        id
    }

    /// Adds a client within the server's process, which needs no credentials and no free connection.
    /// The limits on its payloads, lines and subscriptions are at least the default ones.
    pub fn accept_as(&mut self, now: Time, user: Arc<User>) -> ConnectionId {
        let door = if user.is_internal { Door::Internal } else { Door::Local };
        let id = self.add_client(now, None, String::new(), door);
        let client = self.client_mut(id);
        (client.login, client.policy) = (Login::Checking, None);
        (client.connect.verbose, client.connect.headers, client.connect.no_responders) =
            (false, true, true);
        self.admit(now, id, Some(user));
        id
    }

    /// Returns the client once if its credentials need a check. Its input then waits for
    /// [`admit`](Self::admit).
    pub fn take_login(&mut self, id: ConnectionId) -> Option<&Client> {
        let client = self.connections.get_mut(id.0)?.client_mut()?;
        (client.login == Login::Due).then(|| {
            client.login = Login::Checking;
            &*client
        })
    }

    /// Ends the check of a client's credentials. Without a user, or if the router does not have
    /// the user's account, the connection is closed. A driver may also refuse a client that it has admitted.
    pub fn admit(&mut self, now: Time, id: ConnectionId, user: Option<Arc<User>>) {
        let connection = self.connections.get_mut(id.0).filter(|it| it.closed.is_none());
        let Some(client) = connection.and_then(|it| it.client_mut()) else { return };
        // The users have changed during the check, and another one is due.
        if client.login != Login::Checking && (client.login != Login::Done || user.is_some()) {
            return;
        }
        let old = client.user().map(|_| client.space);
        let space = user.as_ref().and_then(|user| match user.role {
            Role::System => Some(Space::System),
            _ if user.account.is_empty() => Some(Space::GLOBAL),
            _ => self.accounts.configured(&user.account),
        });
        let Some((user, space)) = user.zip(space).filter(|_| old.is_none() || old == space) else {
            self.fail(id, AUTHORIZATION);
            return self.sweep();
        };
        let has_changed = client.user().is_some_and(|old| old.permissions != user.permissions);
        let max_payload = client.limits(&self.limits).max_payload;
        let (subscriptions, venue) =
            (client.subscription_count(), Venue { space, ..client.venue() });
        let refusal = if old.is_none() && !user.is_internal && self.seats.is_full(venue) {
            Some(seats::NO_SEAT)
        } else if user.max_subscriptions.is_some_and(|most| most == 0 || most < subscriptions) {
            Some(TOO_MANY_SUBSCRIPTIONS)
        } else {
            user.expires.filter(|expires| *expires <= now).map(|_| EXPIRED)
        };
        if let Some(refusal) = refusal {
            self.fail(id, refusal);
            return self.sweep();
        }
        let policy = self.policies.of(user);
        let client = self.client_mut(id);
        (client.login, client.policy, client.space) =
            (Login::Done, Some(Arc::clone(&policy)), space);
        if has_changed {
            client.responses = Responses::default();
        }
        for (sid, subscription) in
            if has_changed { client.subscriptions.clone() } else { BTreeMap::new() }
        {
            let entry = self.table.subscriptions[subscription].entry;
            let Key { subject, queue, .. } = &self.table.entries[entry].key;
            if !policy.allows_subscription(subject, queue) {
                let text = subscription_violation(subject, queue);
                self.deny(id, &format!("{text} (sid {})", quoted(&sid)));
                self.unsubscribe(subscription);
            }
        }
        let is_news = |client: &Client| {
            client.takes_info() && client.limits(&self.limits).max_payload != max_payload
        };
        if self.connections[id.0].client().is_some_and(is_news) {
            self.write_info(id);
        }
        self.set_timer(id, Some(now + self.terms_of(id).ping_interval));
        if venue.guest == Guest::Leaf {
            leaves::admit(self, id, has_changed);
        } else {
            self.report_login(id);
        }
        if old.is_none() {
            self.write_ok(id);
        }
        self.wake(id);
        self.receive(now, id, &[]);
        self.sweep();
    }

    /// Applies new settings, and has the credentials of every client checked again.
    pub fn reconfigure(&mut self, identity: Identity, limits: Limits) {
        let is_news = (&identity.advertise, &identity.websocket, limits.max_payload)
            != (&self.identity.advertise, &self.identity.websocket, self.limits.max_payload)
            || identity.leaves.advertise != self.identity.leaves.advertise;
        (self.identity, self.limits) = (identity, limits);
        self.memory.set_budget(&self.limits);
        if is_news {
            self.advertise();
        }
        self.configure_accounts();
        let mut counted = 0;
        for id in self.client_ids() {
            let client = self.client_mut(id);
            let is_counted = !client.is_internal() && client.leaf.is_none();
            counted += usize::from(is_counted);
            if client.login != Login::Expected || client.policy.is_some() {
                client.login = Login::Due;
                self.wake(id);
            }
            let is_over =
                |it: &Client| it.subscription_count() > it.limits(&self.limits).max_subscriptions;
            if is_counted && counted > self.limits.max_connections {
                self.fail(id, TOO_MANY_CLIENTS);
            } else if self.connections[id.0].client().is_some_and(is_over) {
                self.fail(id, TOO_MANY_SUBSCRIPTIONS);
            }
        }
        self.sweep();
    }

    pub(crate) fn client_ids(&self) -> Vec<ConnectionId> {
        let open = self.connections().filter(|(_, it)| it.closed().is_none());
        open.filter(|(_, it)| it.client().is_some()).map(|(id, _)| id).collect()
    }

    pub(crate) fn client_mut(&mut self, id: ConnectionId) -> &mut Client {
        self.connections[id.0].client_mut().expect("the caller has checked the kind of connection")
    }

    /// Sends a new `INFO` to the clients that understand one.
    pub(crate) fn update_clients(&mut self) {
        for id in self.client_ids() {
            if self.client_mut(id).takes_info() {
                self.write_info(id);
            }
        }
    }

    pub(crate) fn write_info(&mut self, id: ConnectionId) {
        let (identity, connection) = (&self.identity, &self.connections[id.0]);
        let Some(client) = connection.client() else { return };
        if client.leaf.is_some() {
            return leaves::write_info(self, id);
        }
        let urls = self.connect_urls();
        let max_payload = client.limits(&self.limits).max_payload.min(self.limits.max_payload);
        let mut info = json!({
            "server_id": identity.id, "server_name": identity.name, "version": NATS_VERSION,
            "proto": 1, "go": "none", "host": identity.host, "port": identity.port, "headers": true,
            "max_payload": max_payload, "jetstream": identity.jetstream, "api_lvl": API_LEVEL,
            "client_id": connection.number, "jetwake": env!("CARGO_PKG_VERSION"),
            "client_ip": client.address.map(|address| address.ip().to_canonical().to_string()),
            "auth_required": identity.auth_required, "tls_required": identity.tls_required,
            "tls_verify": identity.tls_verify, "nonce": client.nonce, "cluster": identity.cluster,
            "domain": identity.domain, "ldm": self.is_lame_duck,
            "connect_urls": (!urls.is_empty()).then_some(urls),
        });
        self.describe_listener(client.is_websocket, &mut info);
        if let Some(fields) = info.as_object_mut() {
            fields.retain(|_, value| !value.is_null() && *value != false && *value != "");
        }
        self.write(id, |out| out.extend(format!("INFO {info} \r\n").bytes()));
    }

    pub(crate) fn write_error(&mut self, id: ConnectionId, text: &str) {
        self.write(id, |out| out.extend(format!("-ERR '{text}'\r\n").bytes()));
    }

    pub(crate) fn write_ok(&mut self, id: ConnectionId) {
        if self.client_mut(id).connect.verbose {
            self.write(id, |out| out.extend(b"+OK\r\n"));
        }
    }

    pub(crate) fn client_timer(&mut self, id: ConnectionId) {
        let Terms { ping_interval, ping_max, .. } = self.terms_of(id);
        let connection = &self.connections[id.0];
        let (now, due) = (self.now, connection.last_input + ping_interval);
        let is_unread = !connection.wants_input();
        let client = self.client_mut(id);
        if client.policy.is_none() && client.login == Login::Expected {
            return self.fail(id, "Authentication Timeout");
        }
        if client.is_dialled() && !client.has_joined {
            return self.fail(id, crate::router::STALE);
        }
        if client.user().and_then(|user| user.expires).is_some_and(|expires| expires <= now) {
            return self.fail(id, EXPIRED);
        }
        client.responses.expire(now);
        if due > now {
            client.unanswered_pings = 0;
            return self.set_timer(id, Some(due));
        }
        if !is_unread {
            if client.unanswered_pings >= ping_max {
                return self.fail(id, crate::router::STALE);
            }
            client.unanswered_pings += 1;
            self.write(id, |out| out.extend(b"PING\r\n"));
        }
        self.set_timer(id, Some(now + ping_interval.max(std::time::Duration::from_millis(1))));
    }

    pub(crate) fn handle_operation(
        &mut self,
        id: ConnectionId,
        input: &[u8],
    ) -> Result<Parsed<()>, Violation> {
        let client = self.connections[id.0].client().ok_or(MALFORMED)?;
        let (limits, is_admitted) = (client.limits(&self.limits), client.policy.is_some());
        let (operation, length) = match parse(input, &limits, is_admitted)? {
            Parsed::Complete(operation, length) => (operation, length),
            Parsed::Needs(length) => return Ok(Parsed::Needs(length)),
        };
        match operation {
            Operation::Connect(json) => self.handle_connect(id, json)?,
            Operation::Publish(message) => self.handle_publish(id, message)?,
            Operation::Subscribe { subject, queue, sid } => self.subscribe(id, subject, queue, sid),
            Operation::Unsubscribe { sid, max } => {
                if let Some(&subscription) = self.client_mut(id).subscriptions.get(sid) {
                    self.table.subscriptions[subscription].max = max;
                    if max <= self.table.subscriptions[subscription].delivered {
                        self.unsubscribe(subscription);
                    }
                }
                self.write_ok(id);
            }
            Operation::Ping => {
                self.write(id, |out| out.extend(b"PONG\r\n"));
                let max_payload = self.limits.max_payload;
                let is_clustered = !self.identity.cluster.is_empty();
                let client = self.client_mut(id);
                let is_first = !std::mem::replace(&mut client.is_established, true);
                // A library that knows its limit refuses a message which would cost it the connection.
                let own = client.user().and_then(|user| user.max_payload);
                let has_own_limit = own.is_some_and(|own| own < max_payload);
                // The cluster may have changed since the first `INFO`.
                if is_first && client.connect.protocol >= 1 && (is_clustered || has_own_limit) {
                    self.write_info(id);
                }
            }
            Operation::Pong => self.client_mut(id).unanswered_pings = 0,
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
        let checks_logins = self.terms_of(id).checks_logins;
        let client = self.client_mut(id);
        // A second `CONNECT` must not change the user of existing subscriptions.
        if checks_logins && client.login != Login::Expected {
            return Err(AUTHORIZATION);
        }
        client.connect = connect;
        if checks_logins || client.policy.is_none() {
            client.login = Login::Due;
            self.wake(id);
        } else {
            client.login = Login::Done;
            self.report_login(id);
            self.write_ok(id);
        }
        Ok(())
    }

    fn subscribe(&mut self, id: ConnectionId, subject: &[u8], queue: &[u8], sid: &[u8]) {
        // Their memory is no longer counted, so they must go faster than new ones come.
        self.remove_orphans(2);
        let Some(client) = self.connections[id.0].client() else { return };
        let most = client.limits(&self.limits).max_subscriptions;
        let lacks_memory =
            self.memory.ledger.is_over(Part::Subscriptions) && !self.table.is_sparse();
        let client = self.client_mut(id);
        let Some(policy) = &client.policy else { return };
        if !is_valid_filter(subject) {
            return self.write_error(id, "Invalid Subject");
        }
        if queue == SYSTEM_QUEUE || !policy.allows_subscription(subject, queue) {
            return self.deny(id, &subscription_violation(subject, queue));
        }
        if client.subscriptions.contains_key(sid) {
            return self.write_ok(id);
        }
        if client.subscriptions.len() >= most {
            return self.write_error(id, TOO_MANY_SUBSCRIPTIONS);
        }
        if lacks_memory && client.subscriptions.len() >= MIN_SUBSCRIPTIONS && !client.is_internal()
        {
            return self.write_error(id, NO_ROOM_FOR_SUBSCRIPTION);
        }
        let key = Key::new(client.space, subject, queue);
        client.held += memory(&key, sid);
        self.accounts.usage_mut(key.space).subscriptions += 1;
        let (entry, sid) = (self.table.entry(key), Bytes::copy_from_slice(sid));
        let subscription = self.table.subscriptions.insert(Subscription {
            connection: id,
            sid: sid.clone(),
            entry,
            position: self.table.entries[entry].clients.len(),
            delivered: 0,
            max: 0,
        });
        self.client_mut(id).subscriptions.insert(sid, subscription);
        self.counters.total_subscriptions += 1;
        self.change_entry(entry, |entry| entry.clients.push(subscription));
        self.charge(id);
        self.write_ok(id);
    }

    pub(crate) fn unsubscribe(&mut self, id: usize) {
        let Subscription { connection, sid, entry, position, .. } =
            self.table.subscriptions.remove(id);
        self.accounts.usage_mut(self.table.entries[entry].key.space).subscriptions -= 1;
        let freed = memory(&self.table.entries[entry].key, &sid);
        if let Some(&last) = self.table.entries[entry].clients.last().filter(|last| **last != id) {
            self.table.subscriptions[last].position = position;
        }
        self.change_entry(entry, |entry| _ = entry.clients.swap_remove(position));
        if connection != ConnectionId::GONE {
            let client = self.client_mut(connection);
            client.subscriptions.remove(&sid);
            client.held -= freed;
            self.charge(connection);
        }
    }

    pub(crate) fn forget_client(&mut self, id: ConnectionId) {
        for subscription in std::mem::take(&mut self.client_mut(id).subscriptions).into_values() {
            self.table.subscriptions[subscription].connection = ConnectionId::GONE;
            self.orphans.push(Orphan::Subscription(subscription));
        }
        let client = self.client_mut(id);
        let (venue, has_joined, door) = (client.venue(), client.has_joined, client.door);
        match door {
            Door::Leaf { .. } => leaves::forget(self, id),
            Door::Internal => {}
            _ => self.counters.clients -= 1,
        }
        self.memory.count_connections(self.counters.clients + self.leaves.sockets);
        self.memory.credits.forget_client(id);
        if has_joined {
            *self.accounts.usage_mut(venue.space).count_mut(venue.guest) -= 1;
            seats::follow(self, venue, id, false);
        }
    }

    /// Refuses an operation for which a client has no permission.
    pub(crate) fn deny(&mut self, id: ConnectionId, text: &str) {
        self.write_error(id, text);
        self.note_denial(id, || text.into());
    }

    pub(crate) fn note_denial(&mut self, id: ConnectionId, text: impl FnOnce() -> String) {
        self.counters.denials += 1;
        let connection = &self.connections[id.0];
        if let Some(client) = connection.client().filter(|_| self.denials.len() < MAX_DENIALS) {
            let (user, account) =
                (client.user().map_or("", |it| &it.name), self.accounts.name(client.space));
            let who = match &client.leaf {
                Some(leaf) => format!("on the leaf connection to {:?}", leaf.name),
                None => format!("by user {user:?}"),
            };
            let cid = connection.number;
            self.denials.push(format!("{} {who} of account {account:?}, cid {cid}", text()));
        }
    }

    /// Takes the descriptions of the first few denials since the last call, for a log.
    /// [`Counters::denials`](crate::Counters::denials) counts all.
    pub fn take_denials(&mut self) -> Vec<String> {
        std::mem::take(&mut self.denials)
    }
}
