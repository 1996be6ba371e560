//! Leaf connections: each joins one account with an account of another server or cluster. Upstream:
//! `leafnode.go`.
//!
//! A leaf connection is a [`Client`] that speaks another protocol, so it has a client's login, limits and
//! memory. One end of it is the *hub*, and the other the *spoke*. The side that dials is usually the spoke.
//!
//! * A hub speaks for its whole cluster. It passes the spoke's subscriptions and messages on to its routes.
//! * A spoke speaks for itself alone. Each server of its cluster has its own connection, and gets its own copy.
//! * No message returns to the cluster from which it came.
//! * A queue group's message crosses only if the group has no member in this cluster.

mod accepting;
mod announce;
mod border;
mod dialling;
mod egress;
mod handshake;
mod ingress;
mod interest;
mod protocol;
mod refusals;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jetwake::Time;
use jetwake::sorted::{SortedMap, SortedSet};

pub(crate) use self::accepting::{admit, write_info};
pub(crate) use self::announce::{follow, refresh};
use self::border::Border;
pub use self::dialling::{Greeting, Remote};
pub(crate) use self::egress::{Provenance, answer, may_take, send};
pub(crate) use self::handshake::forget;
pub(crate) use self::interest::{
    ClusterId, Interest, Side, remove_orphan, set as set_interest, tell_route,
};
use self::protocol::Operation;
use crate::accounts::Space;
use crate::client::Door;
use crate::mappings::Mapped;
use crate::protocol::{MALFORMED, Message, Parsed, Violation};
use crate::publish::API;
use crate::{Client, Connection, ConnectionId, Limits, Router, User, seats};

/// The time without a completed write after which a leaf no longer slows the publishers. Their pauses
/// could not save a link that is slower.
const MAX_WRITE: Duration = Duration::from_millis(250);
/// The memory of an interest, and of an announcement, beside their subjects.
pub(crate) const INTEREST_BYTES: usize = 64;
const ANNOUNCEMENT_BYTES: usize = 128;
/// The most by which a message may exceed `max_payload`, so that it still fits a route.
const MAX_EXCESS: usize = 8 << 20;

/// A server's settings for its leaf connections, in both directions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeafSettings {
    /// The server's name for the other side, which replaces an older connection with the same one.
    pub server_name: String,
    /// The cluster's name for the other side, or empty.
    pub cluster: String,
    /// The host on which the server listens for leaves.
    pub host: String,
    /// The port for leaves, or zero if there is none.
    pub port: u16,
    /// The `HOST:PORT` at which leaves can reach this server. If it is empty, the server announces none.
    pub advertise: String,
    /// Whether leaves must start TLS.
    pub tls_required: bool,
    /// Whether leaves must present a certificate.
    pub tls_verify: bool,
    /// The time within which a leaf must send its credentials.
    pub auth_timeout: Duration,
    /// The idle time after which the other side gets a `PING`.
    pub ping_interval: Duration,
    /// Maximum unanswered pings.
    pub ping_max: u32,
    /// The oldest release of nats-server that may connect.
    pub min_version: Option<[u32; 3]>,
    /// Whether no connection learns of the subscriptions of another.
    pub isolates: bool,
    /// By the name of an account without JetStream here, the domain to which its API requests go. If that is
    /// empty, the account's JetStream subjects cross as they are.
    pub default_domains: BTreeMap<String, String>,
}

impl Default for LeafSettings {
    fn default() -> Self {
        Self {
            server_name: String::new(),
            cluster: String::new(),
            host: String::new(),
            port: 0,
            advertise: String::new(),
            tls_required: false,
            tls_verify: false,
            auth_timeout: Duration::from_secs(2),
            ping_interval: Duration::from_mins(2),
            ping_max: 2,
            min_version: None,
            isolates: false,
            default_domains: BTreeMap::new(),
        }
    }
}

/// The state of a leaf connection, beyond that of its [`Client`].
#[derive(Debug, Default)]
pub struct Leaf {
    /// The name of the other server.
    pub name: String,
    /// The addresses of the other server's cluster, if this server has dialled it.
    pub urls: Vec<String>,
    /// The last error that either side has sent.
    pub error: Option<String>,
    /// The least time before the next attempt, once the connection has ended.
    pub retry_delay: Duration,
    /// The settings with which this server has dialled.
    remote: Option<Remote>,
    pub(crate) is_spoke: bool,
    pub(crate) is_isolated: bool,
    /// Whether the handshake is complete.
    has_joined: bool,
    /// The other side's cluster, JetStream domain and account, each of which may be empty.
    cluster: String,
    domain: String,
    account: String,
    origin: ClusterId,
    /// Whether the other side reports its part of a trace, and does not deliver a dry run.
    has_traces: bool,
    /// Whether the other side is a jetwake server.
    is_jetwake: bool,
    /// The size of the largest message that the other side takes, if it has told that.
    max_message: Option<usize>,
    /// The subjects that the other side has asked not to get.
    unwanted: Vec<String>,
    border: Border,
    /// The entries in which the other side has subscribers.
    pub(crate) entries: SortedSet<usize>,
    /// The subjects and queue groups that the other side knows of, with their weights.
    announced: SortedMap<(Bytes, Bytes), u32>,
    /// The time at which the driver last completed a write.
    pub(crate) written_at: Time,
}

impl Leaf {
    /// Whether this server has dialled the other.
    pub const fn is_dialled(&self) -> bool {
        self.remote.is_some()
    }

    /// Whether the handshake has been completed.
    pub const fn has_joined(&self) -> bool {
        self.has_joined
    }

    /// Whether the other side has stopped reading.
    pub(crate) fn is_stuck(&self, now: Time) -> bool {
        now.since(self.written_at) > MAX_WRITE
    }

    /// Whether the other side may have this server publish to a subject, as far as its user may.
    pub(crate) fn admits(&self, subject: &[u8]) -> bool {
        self.border.admits(subject)
    }
}

/// An account that has leaf connections here.
#[derive(Debug, Default)]
struct Branch {
    connections: SortedSet<ConnectionId>,
    /// The subject whose subscription shows a loop if it comes back.
    loop_subject: Bytes,
    /// The subjects and queue groups that the server takes without a subscription.
    standing: SortedSet<(Bytes, Bytes)>,
}

/// All leaf connections of a router.
#[derive(Debug, Default)]
pub(crate) struct Leaves {
    branches: SortedMap<Space, Branch>,
    /// The message from a leaf that is being forwarded.
    ingress: Option<ingress::Ingress>,
    /// Reused for the connections that get a message, each with an entry.
    pub(crate) chosen: Vec<(ConnectionId, usize)>,
    /// The connections, including those in their handshake.
    pub(crate) sockets: usize,
    /// The lines for the log about connections that have begun.
    notices: Vec<String>,
    /// The memory of all interests and announcements.
    pub(crate) bytes: usize,
}

impl Leaves {
    /// Whether the current message has a copy for each server, so that it must take no route.
    pub(crate) fn is_confined(&self) -> bool {
        self.ingress.as_ref().is_some_and(|ingress| ingress.is_confined)
    }

    /// Whether the current message is for a queue group. Its sender has served the others.
    pub(crate) fn is_for_queue(&self, name: &[u8]) -> bool {
        let queues = self.ingress.as_ref().and_then(|ingress| ingress.queues.as_deref());
        queues.is_none_or(|queues| protocol::words(queues).any(|queue| queue == name))
    }

    /// The connections that have completed their handshake.
    pub(crate) fn joined(&self) -> impl Iterator<Item = ConnectionId> {
        self.branches.values().flat_map(|branch| branch.connections.iter().copied())
    }

    /// Whether an account has a connection here.
    pub(crate) fn serve(&self, space: Space) -> bool {
        self.branches.contains_key(&space)
    }
}

impl Connection {
    /// The state of a leaf connection, if this is one.
    pub fn leaf(&self) -> Option<&Leaf> {
        self.client()?.leaf.as_deref()
    }

    pub(crate) fn leaf_mut(&mut self) -> Option<&mut Leaf> {
        self.client_mut()?.leaf.as_deref_mut()
    }
}

fn leaf_mut(router: &mut Router, id: ConnectionId) -> &mut Leaf {
    router.connections[id.0].leaf_mut().expect("the caller has checked the kind of connection")
}

/// Whether an account's JetStream subjects cross without a domain.
pub(crate) fn shares_api(router: &Router, space: Space) -> bool {
    let name = router.accounts.public_name(space);
    router.identity.leaves.default_domains.get(name).is_some_and(String::is_empty)
}

/// Gives an API request or a write to a bucket its account's default domain, if that has one.
#[inline]
pub(crate) fn with_default_domain(router: &Router, space: Space, subject: &[u8]) -> Option<Mapped> {
    let request = subject.strip_prefix(API).or(border::is_of_bucket(subject).then_some(subject))?;
    let domain = router.identity.leaves.default_domains.get(router.accounts.public_name(space))?;
    let is_served = router.identity.jetstream && router.accounts.has_jetstream(space);
    (!domain.is_empty() && !is_served)
        .then(|| Mapped::To([b"$JS.", domain.as_bytes(), b".API.", request].concat()))
}

/// A router's leaf connections.
///
/// ```
/// use jetwake::Time;
/// use jetwake_router::{Identity, Leafnodes, Limits, Router, User};
///
/// let mut hub = Router::new(Identity::default(), Limits::default(), 1);
/// let leaf = Leafnodes(&mut hub).accept(Time::ZERO, None, String::new(), false);
/// hub.receive(Time::ZERO, leaf, b"CONNECT {\"name\":\"edge\"}\r\nLS+ orders.*\r\n");
/// assert!(hub.take_login(leaf).is_some());
/// hub.admit(Time::ZERO, leaf, Some(User::default().into()));
/// hub.take_output(leaf); // The handshake
///
/// let client = hub.accept(Time::ZERO, None, String::new());
/// hub.receive(Time::ZERO, client, b"PUB orders.new 2\r\nhi\r\nPUB other 0\r\n\r\n");
/// assert_eq!(hub.take_output(leaf), b"LMSG orders.new 2\r\nhi\r\n");
/// ```
#[derive(Debug)]
pub struct Leafnodes<'a>(pub &'a mut Router);

impl Leafnodes<'_> {
    /// Adds a connection from a leaf, and queues its `INFO`. The nonce must be random. The driver always
    /// checks its [login](Router::take_login).
    pub fn accept(
        self,
        now: Time,
        address: Option<SocketAddr>,
        nonce: String,
        is_websocket: bool,
    ) -> ConnectionId {
        self.0.add_client(now, address, nonce, Door::Leaf { is_websocket, is_dialled: false })
    }

    /// Adds a connection to a hub that has sent its first `INFO`, and queues the `CONNECT`. The user selects
    /// the local account. The driver confirms that user whenever the router asks for a
    /// [login](Router::take_login).
    pub fn connect(
        self,
        now: Time,
        address: Option<SocketAddr>,
        greeting: Greeting,
        remote: Remote,
        user: Arc<User>,
    ) -> ConnectionId {
        let door = Door::Leaf { is_websocket: remote.is_websocket, is_dialled: true };
        let id = self.0.add_client(now, address, String::new(), door);
        dialling::dial(self.0, id, greeting, remote, user);
        id
    }

    /// Takes the descriptions of the first few connections that have begun since the last call, for a log.
    pub fn take_notices(self) -> Vec<String> {
        std::mem::take(&mut self.0.leaves.notices)
    }

    /// Sends a request to a queue group of each nats-server that is the system account's hub, although the
    /// group has members here. Returns the number of that account's hubs, of either kind.
    pub fn ask_nats_hubs(self, subject: &str, queue: &str, reply: &str, payload: &[u8]) -> usize {
        let (subject, reply) = (subject.as_bytes(), reply.as_bytes());
        egress::ask_nats_hubs(self.0, Message { subject, reply, header: b"", payload }, queue)
    }

    /// Replaces the limits on the leaf connections of accounts in the whole cluster. The newest
    /// connections beyond a limit are closed.
    pub fn limit<'a>(self, limits: impl IntoIterator<Item = (&'a str, usize)>) {
        seats::set_limits(self.0, seats::Guest::Leaf, limits);
    }
}

/// The size of the largest message that this server takes on a leaf connection. JetStream's responses and
/// copies can exceed `max_payload`, so the server's limit counts twice. An account's or user's holds exactly.
fn max_message(router: &Router, id: ConnectionId) -> usize {
    let of_server = router.limits.max_payload;
    let user = router.connections[id.0].client().and_then(Client::user);
    let own = user.and_then(|user| user.max_payload).filter(|own| *own < of_server);
    own.unwrap_or(of_server + of_server.min(MAX_EXCESS))
}

/// Handles the next operation of a leaf connection.
pub(crate) fn handle_operation(
    router: &mut Router,
    id: ConnectionId,
    input: &[u8],
) -> Result<Parsed<()>, Violation> {
    let client: &Client = router.connections[id.0].client().ok_or(MALFORMED)?;
    let leaf = client.leaf.as_deref().ok_or(MALFORMED)?;
    let stage = match (leaf.has_joined, leaf.is_dialled()) {
        (true, _) => protocol::Stage::Joined,
        (false, true) => protocol::Stage::Dialling,
        (false, false) => protocol::Stage::Accepting,
    };
    let limits = Limits { max_payload: max_message(router, id), ..router.limits.clone() };
    let (operation, length) = match protocol::parse(input, &limits, stage)? {
        Parsed::Complete(operation, length) => (operation, length),
        Parsed::Needs(length) => return Ok(Parsed::Needs(length)),
    };
    match operation {
        Operation::Message { message, queues } => ingress::receive(router, id, message, queues),
        Operation::Interest { subject, queue, weight } => {
            interest::note(router, id, subject, queue, weight);
        }
        Operation::Connect(json) => accepting::handle_connect(router, id, json)?,
        Operation::Info(json) => dialling::handle_info(router, id, json)?,
        Operation::Error(text) => refusals::handle_error(router, id, text),
        Operation::Ping => router.write(id, |out| out.extend(b"PONG\r\n")),
        Operation::Pong => router.client_mut(id).unanswered_pings = 0,
        Operation::Ok => {}
    }
    Ok(Parsed::Complete((), length))
}
