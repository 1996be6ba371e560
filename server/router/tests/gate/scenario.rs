//! The data that the draw, the model and the harness exchange. None of it is a type of the router.
//!
//! Connections are numbered in the order of their `Connect` steps. A message's payload is `#` and the number of its step.

use std::fmt::{self, Display, Formatter};

pub(crate) const SERVERS: usize = 3;
pub(crate) const ACCOUNTS: [Account; 3] = ["A", "B", "C"];

pub(crate) type Account = &'static str;

/// The settings of all servers. A reload changes only `shares`.
#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub with_jetstream: Vec<Account>,
    pub callout: Option<Account>,
    pub isolates_leaves: bool,
    pub streams: Vec<Stream>,
    pub shares: Shares,
}

/// A stream. Its subjects include that of its consumer's pulls, if it has one.
#[derive(Clone, Debug)]
pub(crate) struct Stream {
    pub account: Account,
    pub subjects: Vec<String>,
    pub leader: usize,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Shares {
    pub exports: Vec<Export>,
    pub imports: Vec<Import>,
    pub mappings: Vec<Mapping>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Stream,
    Service,
}

#[derive(Clone, Debug)]
pub(crate) struct Export {
    pub kind: Kind,
    pub account: Account,
    pub subject: String,
    pub only_for: Option<Account>,
    pub has_many_responses: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Import {
    pub kind: Kind,
    pub importer: Account,
    pub local: String,
    pub exporter: Account,
    pub remote: String,
}

#[derive(Clone, Debug)]
pub(crate) struct Mapping {
    pub account: Account,
    pub from: String,
    pub to: String,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Rules {
    pub allow: Option<Vec<String>>,
    pub deny: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Permissions {
    pub publish: Rules,
    pub subscribe: Rules,
    /// Whether the user may respond once to each message that it gets.
    pub allows_responses: bool,
}

/// The other end of a connection, and its user.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub server: usize,
    pub account: Account,
    pub role: Role,
    pub permissions: Permissions,
    /// The number of `Tick` steps at which the user expires.
    pub expires: Option<u64>,
    pub leaf: Option<Leaf>,
    pub subscriptions: Vec<Subscription>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Role {
    Ordinary,
    AuthUser,
    Internal,
}

#[derive(Clone, Debug)]
pub(crate) struct Leaf {
    pub cluster: String,
    /// Whether the router dials it.
    pub is_dialled: bool,
    /// Whether it is the router's hub.
    pub is_hub: bool,
    /// The remote's `isolate` if it is dialled, and otherwise its own `request_isolation`.
    pub is_isolated: bool,
    pub deny_incoming: Vec<String>,
    pub deny_outgoing: Vec<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct Subscription {
    pub filter: String,
    pub is_in_group: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Sender {
    Connection(usize),
    /// The leader of this stream.
    JetStream(usize),
}

#[derive(Clone, Debug)]
pub(crate) struct Publish {
    pub sender: Sender,
    pub to: String,
    /// The reply subject, or empty.
    pub reply: String,
    /// The stored subject, if the message is a consumer's delivery.
    pub stored: Option<String>,
    /// For a leaf: whether it names the queue group.
    pub names_group: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Reload {
    pub shares: Shares,
    /// The connections whose users get other permissions, or are removed.
    pub users: Vec<(usize, Option<Permissions>)>,
    /// The account whose logins are checked again, as after the push of a JWT. By default all are.
    pub only: Option<Account>,
}

#[derive(Clone, Debug)]
pub(crate) enum Step {
    Connect(Peer),
    Disconnect(usize),
    Publish(Publish),
    /// All servers reload, and begin to check the logins again.
    Reload(Reload),
    /// This server completes those checks.
    Admit(usize),
    /// A millisecond passes.
    Tick,
    /// The leader of this stream begins to step down.
    Hold(usize),
    /// The leader of a stream returns a message.
    Reroute {
        stream: usize,
        to: String,
    },
    Release {
        stream: usize,
        leader: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Receiver {
    Subscription {
        connection: usize,
        index: usize,
    },
    Stream(usize),
    /// A leaf without a subscription for the message.
    Leaf(usize),
    /// A node that leads no stream for the message.
    Node {
        server: usize,
        account: Account,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Arrival {
    pub receiver: Receiver,
    pub payload: String,
    /// The subject by which the message is routed. A client does not see it.
    pub to: Option<String>,
    pub shown: String,
    pub reply: String,
}

impl Display for Config {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let Self { with_jetstream, callout, isolates_leaves, streams, shares } = self;
        write!(out, "JetStream in {with_jetstream:?}, callout in {callout:?}, ")?;
        write!(out, "isolates leaves: {isolates_leaves}")?;
        for (index, stream) in streams.iter().enumerate() {
            write!(out, "\n      {index}: {stream:?}")?;
        }
        write!(out, "{shares}")
    }
}

impl Display for Shares {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        self.exports.iter().try_for_each(|export| write!(out, "\n      {export:?}"))?;
        self.imports.iter().try_for_each(|import| write!(out, "\n      {import:?}"))?;
        self.mappings.iter().try_for_each(|mapping| write!(out, "\n      {mapping:?}"))
    }
}

impl Display for Step {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Publish(publish) => write!(out, "{publish:?}"),
            Self::Reload(Reload { shares, users, only }) => {
                write!(out, "Reload of {}{shares}", only.unwrap_or("all accounts"))?;
                users.iter().try_for_each(|user| write!(out, "\n      user of {user:?}"))
            }
            step => write!(out, "{step:?}"),
        }
    }
}

impl Display for Arrival {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let Self { receiver, payload, to, shown, reply } = self;
        write!(out, "message {payload} at {receiver:?} shows {shown:?} with reply {reply:?}")?;
        to.iter().try_for_each(|to| write!(out, ", sent to {to:?}"))
    }
}
