//! The state of a client's connection.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::mem::replace;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;

use crate::Limits;
use crate::access::{Role, User};
use crate::account_limits::{Category, Kind};
use crate::accounts::Space;
use crate::leaves::Leaf;
use crate::listener::Terms;
use crate::policy::Policy;
use crate::protocol::{Connect, Violation};
use crate::pullers::Puller;
use crate::responses::Responses;
use crate::table::Key;

/// The queue group of JetStream's own subscriptions, which clients may not join.
pub(crate) const SYSTEM_QUEUE: &[u8] = b"_sys_";
pub(crate) const TOO_MANY_SUBSCRIPTIONS: Violation = "maximum subscriptions exceeded";
/// The libraries know this error by its beginning.
pub(crate) const NO_ROOM_FOR_SUBSCRIPTION: &str =
    "maximum subscriptions exceeded: the memory budget (max_memory) has no room";
/// The server's own messages may be as large as a route allows.
const MAX_INTERNAL_PAYLOAD: usize = 64 << 20;
/// The most by which a message from a leaf connection may exceed `max_payload`, so that it still fits a route.
const MAX_LEAF_EXCESS: usize = 8 << 20;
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
    /// Whether a request of the client has crossed into another account.
    pub(crate) has_imported: bool,
    /// Present if it has pulled since its pulls were last revoked.
    pub(crate) puller: Option<Box<Puller>>,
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
    /// The user is refused, revoked or expired.
    Ended,
}

impl Client {
    pub(crate) fn new(
        address: Option<SocketAddr>,
        nonce: String,
        door: Door,
        terms: Terms,
    ) -> Self {
        let role = if terms.reserves_operations { Role::Application } else { Role::Unrestricted };
        let anyone = || Arc::new(Policy::new(Arc::new(User { role, ..User::default() })));
        Self {
            address,
            nonce,
            connect: Connect::default(),
            is_websocket: matches!(door, Door::WebSocket | Door::Leaf { is_websocket: true, .. }),
            policy: (!terms.checks_logins).then(anyone),
            space: Space::GLOBAL,
            login: Login::Expected,
            door,
            leaf: matches!(door, Door::Leaf { .. }).then(Box::default),
            is_established: false,
            unanswered_pings: 0,
            has_joined: false,
            has_published: false,
            has_imported: false,
            puller: None,
            subscriptions: BTreeMap::new(),
            responses: Responses::default(),
            held: 0,
        }
    }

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

    /// The size of the largest message that this server takes on a leaf connection. JetStream's responses and
    /// copies can exceed `max_payload`, so the server's limit counts twice. An account's or user's holds exactly.
    pub(crate) fn max_leaf_message(&self, configured: &Limits) -> usize {
        let of_server = configured.max_payload;
        let own = self.user().and_then(|user| user.max_payload).filter(|own| *own < of_server);
        own.unwrap_or(of_server + of_server.min(MAX_LEAF_EXCESS))
    }

    #[inline]
    pub(crate) fn role(&self) -> Role {
        self.user().map_or(Role::Application, |user| user.role)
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
    pub(crate) const fn category(&self) -> Category {
        let kind = if matches!(self.door, Door::Leaf { .. }) { Kind::Leaf } else { Kind::Client };
        Category { space: self.space, kind }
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

    /// Returns whether a check of the credentials was due.
    pub(crate) fn begin_check(&mut self) -> bool {
        let was_due = self.login == Login::Due;
        if was_due {
            self.login = Login::Checking;
        }
        was_due
    }

    /// Whether the result of a check counts. If the users have changed during it, another one is due. A driver
    /// may also refuse a client that it has admitted.
    pub(crate) fn takes_result(&self, is_refusal: bool) -> bool {
        self.login == Login::Checking || self.login == Login::Done && is_refusal
    }

    pub(crate) const fn complete_login(&mut self) {
        self.login = Login::Done;
    }

    pub(crate) const fn end_login(&mut self) {
        self.login = Login::Ended;
    }

    pub(crate) fn awaits_connect(&self) -> bool {
        self.login == Login::Expected
    }

    /// Whether a closed client's rights have ended, or a check that could have ended them has no result.
    pub(crate) fn has_lost_rights(&self) -> bool {
        self.login == Login::Ended || self.is_waiting()
    }

    /// Notes a `PING`. Returns whether it is the first.
    pub(crate) const fn establish(&mut self) -> bool {
        !replace(&mut self.is_established, true)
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
            puller: None,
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

pub(crate) fn subscription_violation(subject: &[u8], queue: &[u8]) -> String {
    let queue =
        if queue.is_empty() { String::new() } else { format!(" using queue {}", quoted(queue)) };
    format!("Permissions Violation for Subscription to {}{queue}", quoted(subject))
}

pub(crate) fn publish_violation(subject: &[u8]) -> String {
    format!("Permissions Violation for Publish to {}", quoted(subject))
}

pub(crate) fn reply_violation(reply: &[u8]) -> String {
    format!("Permissions Violation for Publish with Reply of {}", quoted(reply))
}
