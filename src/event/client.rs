//! Events from the NATS connection on which a node serves clients.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::ClientMessage;
use crate::ids::ByteCount;
use crate::ledger::Part;
use crate::options::{AccountOptions, Quotas, ServerLimits, ServerOptions, Tier};

/// An event from the connection to the NATS server that JetStream clients use. A node ignores these
/// events unless [`Options::clients`](crate::options::Options::clients) is set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ClientEvent {
    /// The connection is established, and has no subscriptions yet. The node issues all that it
    /// needs. Drop the [`ClientCommand`](crate::command::ClientCommand)s that it issued before this
    /// event.
    Connected {
        /// The server's limit on the header and payload of one message, in bytes.
        max_payload: u64,
    },
    /// The connection is lost, and with it all subscriptions and all interest.
    Disconnected,
    /// A message arrived. Send each message once, in the order of arrival.
    Message(ClientMessage),
    /// The first subscription to a subject began, or the last one ended: `LS+` or `LS-` on a leaf
    /// connection.
    Interest {
        /// The subject, which may have wildcards.
        subject: Bytes,
        /// The queue group, or empty.
        queue: Bytes,
        /// Whether there is a subscriber now.
        present: bool,
    },
    /// The bytes that wait to be written to the connection passed a high mark, or fell below a low
    /// one. Deliveries to consumers pause in between. A new connection is not congested.
    Congested(bool),
    /// The node is about to stop. It tells the waiting clients of consumers that have no other
    /// replica.
    Stopping,
    /// A publish arrived, and the driver had no room for its contents. The node refuses it like one
    /// that exceeds the backlog.
    Discarded {
        /// The subject.
        subject: Bytes,
        /// The reply subject, or empty.
        reply: Bytes,
    },
    /// The node is to serve these accounts too, which are numbered from 1. Send it before any group
    /// opens, and again to change limits or to append accounts. It needs a meta group and a leaf connection, and is
    /// otherwise ignored with a report, as it is if a name is invalid or repeated.
    ServeAccounts(Vec<AccountOptions>),
    /// An event of the connection of the account with this number. All other events are of the
    /// global account's connection.
    OfAccount(u32, Box<ClientEvent>),
    /// All subscribers of an [`Interest`](Self::Interest) have too much unsent output, or no longer
    /// do. Deliveries and gets pause for an inbox if that holds for each of the interests that match it
    /// with the most literal tokens.
    InterestCongested {
        /// The subject of the interest.
        subject: Bytes,
        /// Its queue group, or empty.
        queue: Bytes,
        /// Whether the subscribers are congested now.
        congested: bool,
    },
    /// Whether the driver has a system account. It then passes on requests about servers and accounts
    /// only for operators, and takes
    /// [`PublishToSystem`](crate::command::ClientCommand::PublishToSystem).
    SystemAccount(bool),
    /// The server's limit on a client's message has changed. It replaces `Limits::message`, up to what
    /// the other limits allow.
    MaxMessage(ByteCount),
    /// The server's tags or capacity have changed.
    Capacity(Box<ServerOptions>),
    /// The way to a subscriber of an [`Interest`](Self::Interest) can take no more, or can again.
    /// Deliveries and gets pause for all inboxes that it matches.
    InterestBlocked {
        /// The subject of the interest.
        subject: Bytes,
        /// Its queue group, or empty.
        queue: Bytes,
        /// Whether it is blocked now.
        blocked: bool,
    },
    /// The names of all accounts that have JetStream, the global one included. The streams of any other
    /// account stay, but this node runs none of their mirrors, sources and schedules, and none of their
    /// consumers counts as inactive.
    EnabledAccounts(Vec<String>),
    /// Replaces the node's quotas. Send it after the options, and whenever they change.
    Quotas(Box<Quotas>),
    /// Whether the driver keeps the clients out while it imports streams. Meanwhile no consumer counts
    /// as inactive, and the [quotas](Self::Quotas) do not apply.
    Importing(bool),
    /// The bytes that the node may send to clients from now on. Once it has, it issues
    /// [`RoomUsed`](crate::command::ClientCommand::RoomUsed), and reads no large message until the next
    /// such event. It issues nothing for a room of zero. Without a memory budget no message is large, and
    /// a new connection has no limit.
    Room(ByteCount),
    /// The driver performs [`Hold`](crate::command::ClientCommand::Hold),
    /// [`Release`](crate::command::ClientCommand::Release) and
    /// [`Reroute`](crate::command::ClientCommand::Reroute) in all accounts. Send it after the options.
    CanHold,
    /// All servers have begun the [`Hold`](crate::command::ClientCommand::Hold) of this name. Send it
    /// after the last message that has passed them before.
    Held(String),
    /// Replaces these limits of the node's configuration. They apply to later requests.
    Limits(Box<ServerLimits>),
    /// Replaces the name of the cluster, which responses show and placements refer to.
    ClusterName(String),
    /// The server is in no cluster. Like a single nats-server, it then stores a stream's placement, and ignores it.
    Standalone,
    /// What the clients' listener now holds for one part of the [ledger](crate::ledger). From the first
    /// such event on, the node issues [`Holds`](crate::command::ClientCommand::Holds) for its own parts.
    Holds(Part, ByteCount),
    /// Like a [`Room`](Self::Room) of zero, but until the next room the node asks for each large message
    /// with [`AskForCredit`](crate::command::ClientCommand::AskForCredit). Another such event voids its
    /// requests and credits.
    Rationed,
    /// The node may send the large message for which it has asked to this inbox.
    Credit(Bytes),
    /// Whether all ack and flow control subjects name the domain and the account, as with nats-server's
    /// feature flag `js_ack_fc_v2`. Outside a domain, the subjects of earlier deliveries stay valid.
    LongAckSubjects(bool),
    /// The name of the system account, which the infos of replicated streams and consumers then show as
    /// `cluster.traffic_account`.
    TrafficAccount(String),
    /// Only NATS clients read this node's streams, so what none of them waits for may wait for the next
    /// record. That is a consumer's plain acks, for at most 5 ms, and a follower's news of a commit,
    /// for at most 1/200 of a heartbeat interval.
    DeferCommits,
    /// Replaces the tiers of all accounts that have any, by their names. They take the place of such an
    /// account's [quota](Self::Quotas). It can create only streams that have a tier, and its other
    /// streams keep their messages but take no more.
    Tiers(Vec<(String, Vec<Tier>)>),
    /// Whether the global account has JetStream only while the meta group has a stream of it. Without one,
    /// its API requests get error 10039, except those of operators and of an [import](Self::Importing).
    GlobalNeedsStream(bool),
    /// Ends the waiting pulls whose header `Jetwake-Puller` has one of these numbers, because their client
    /// may have lost the right to them. Each gets the status after which a client pulls again.
    RevokePulls(core::ops::RangeInclusive<u64>),
}
