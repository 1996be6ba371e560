//! Leaf connections: each joins one account with an account of another server or cluster. Upstream:
//! `leafnode.go`.
//!
//! A leaf connection is a [`Client`](crate::Client) that speaks another protocol, so it has a client's login, limits and
//! memory. One end of it is the *hub*, and the other the *spoke*. The side that dials is usually the spoke.
//!
//! * A hub speaks for its whole cluster. It passes the spoke's subscriptions and messages on to its routes.
//! * A spoke speaks for itself alone. Each server of its cluster has its own connection, and gets its own copy.
//! * No message returns to the cluster from which it came.
//! * A queue group's message crosses only if the group has no member in this cluster.

mod accepting;
mod border;
mod dialling;
mod handshake;
mod interest;
mod protocol;
pub(crate) mod refusals;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use jetwake::Time;
use jetwake::internals::stream::header_field;
use serde_json::Value;

use self::border::Border;
pub(crate) use self::border::allow_any_of;
pub use self::dialling::{Greeting, Remote};
pub(crate) use self::handshake::{Agreement, Handshake, NO_COMPRESSION, PROTOCOL, line};
pub(crate) use self::interest::{ClusterId, Interest, LOOP_PREFIX, Side};
pub(crate) use self::protocol::{
    MAX_WEIGHT, Operation, Stage, parse, words, write_head, write_interest,
};
use crate::Connection;
use crate::imports::REQUEST_INFO;
use crate::protocol::{Message, with_field};
use crate::subjects::{API, is_of_bucket};

/// The header with a server's place in a trace.
pub(crate) const HOP: &str = "Nats-Trace-Hop";
/// The time without a completed write after which a leaf no longer slows the publishers. Their pauses
/// could not save a link that is slower.
const MAX_WRITE: Duration = Duration::from_millis(250);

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

impl LeafSettings {
    /// Whether an account's JetStream subjects cross without a domain.
    pub(crate) fn shares_api(&self, account: &str) -> bool {
        self.default_domains.get(account).is_some_and(String::is_empty)
    }

    /// Gives an API request or a write to a bucket its account's default domain, if that has one.
    pub(crate) fn with_default_domain(&self, account: &str, subject: &[u8]) -> Option<Vec<u8>> {
        let request = subject.strip_prefix(API).or(is_of_bucket(subject).then_some(subject))?;
        let domain = self.default_domains.get(account).filter(|domain| !domain.is_empty())?;
        Some([b"$JS.", domain.as_bytes(), b".API.", request].concat())
    }
}

/// The state of a leaf connection, beyond that of its [`Client`](crate::Client).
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
    pub(crate) account: String,
    pub(crate) origin: ClusterId,
    /// Whether the other side reports its part of a trace, and does not deliver a dry run.
    pub(crate) has_traces: bool,
    /// Whether the other side is a jetwake server.
    pub(crate) is_jetwake: bool,
    /// The size of the largest message that the other side takes, if it has told that.
    pub(crate) max_message: Option<usize>,
    /// The subjects that the other side has asked not to get.
    unwanted: Vec<String>,
    pub(crate) border: Border,
    /// The entries in which the other side has subscribers.
    pub(crate) entries: BTreeSet<usize>,
    /// The subjects and queue groups that the other side knows of, with their weights.
    pub(crate) announced: BTreeMap<(Bytes, Bytes), u32>,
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

    pub(crate) const fn has_cluster_name(&self) -> bool {
        !self.cluster.is_empty()
    }

    pub(crate) const fn stage(&self) -> Stage {
        match (self.has_joined, self.is_dialled()) {
            (true, _) => Stage::Joined,
            (false, true) => Stage::Dialling,
            (false, false) => Stage::Accepting,
        }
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

/// A request's header with this account as that of its sender, if it names another. Each side knows the
/// account under its own name.
pub(crate) fn with_account(request: &Message<'_>, account: &str) -> Option<Vec<u8>> {
    if request.header.is_empty() || request.reply.is_empty() || account.is_empty() {
        return None;
    }
    let field = header_field(request.header, REQUEST_INFO)?;
    let mut info = serde_json::from_slice::<Value>(field).ok().filter(Value::is_object)?;
    (info["acc"] != account).then(|| {
        info["acc"] = account.into();
        with_field(request.header, REQUEST_INFO, info.to_string().as_bytes())
    })
}
