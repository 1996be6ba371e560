//! Commands for the NATS connection on which a node serves clients.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::event::ClientMessage;
use crate::ids::ByteCount;
use crate::ledger::Part;

/// An operation on the connection to the NATS server that JetStream clients use. Perform them in
/// order: a client that has received a response relies on the subscriptions issued before it.
///
/// A node issues them only while it is [connected](crate::event::ClientEvent::Connected), and no
/// message exceeds the connection's `max_payload`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ClientCommand {
    /// Subscribe to a subject.
    Subscribe {
        /// The subject, which may have wildcards.
        subject: Bytes,
        /// The queue group, or empty.
        queue: Bytes,
    },
    /// Cancel a subscription.
    Unsubscribe {
        /// The subject of the subscription.
        subject: Bytes,
        /// Its queue group, or empty.
        queue: Bytes,
    },
    /// Publish a message.
    Publish(ClientMessage),
    /// Send a message to the subscribers of `to`, who see the message's own subject. Leaf
    /// connections only: the wire form is `LMSG <to> <reply>@<subject>`.
    Deliver {
        /// The inbox.
        to: Bytes,
        /// The queue group of the subscribers, or empty. A server passes a leaf's message to a
        /// queue group only if the message names it.
        queue: Bytes,
        /// The message, with the subject that it was stored under.
        message: ClientMessage,
    },
    /// A command for the connection of the account with this number. See
    /// [`ServeAccounts`](crate::event::ClientEvent::ServeAccounts).
    ForAccount(u32, Box<ClientCommand>),
    /// Publish an advisory about the servers in the system account. See
    /// [`SystemAccount`](crate::event::ClientEvent::SystemAccount).
    PublishToSystem(ClientMessage),
    /// The node has used up its [`Room`](crate::event::ClientEvent::Room). Give it a new one once the
    /// clients have taken enough of their output.
    RoomUsed,
    /// A leader is about to step down. Have every server keep its clients' messages to these subjects
    /// from JetStream, in order, and then send [`Held`](crate::event::ClientEvent::Held). End the hold
    /// after a few seconds if no node releases it.
    Hold {
        /// The name of the leader's group.
        name: String,
        /// The subjects, which may have wildcards.
        subjects: Vec<Bytes>,
    },
    /// This node serves the group of this name. Have every server end its [`Hold`](Self::Hold), if there
    /// is one, and route the messages that it has kept.
    Release(String),
    /// Route a client's request to JetStream again, because this node will not serve it.
    Reroute(ClientMessage),
    /// What the node now holds for one part of the [ledger](crate::ledger). It concerns no account.
    Holds(Part, ByteCount),
    /// The node has a large message of this size for an inbox, and its output is
    /// [rationed](crate::event::ClientEvent::Rationed). Respond with
    /// [`Credit`](crate::event::ClientEvent::Credit) once that client has room, or is gone.
    AskForCredit(Bytes, ByteCount),
    /// A consumer has begun again on this node without knowing its clients. Have every server respond
    /// `409 Leadership Change` to the last pull that each of its clients has sent to this subject on another
    /// server. It follows [`CanHold`](crate::event::ClientEvent::CanHold).
    EndPulls(Bytes),
}
