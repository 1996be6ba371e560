//! Requests that any server takes, with or without a replica of their group.

use alloc::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Request;
use crate::ids::GroupId;
use crate::time::Duration;

/// Names a group, wherever its replicas are.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Address {
    /// The meta group.
    Meta,
    /// A group of this node's configuration. The node need not be a member.
    Configured(GroupId),
    /// A configured or created stream; `ACCOUNT/STREAM` outside the global account.
    Stream(Arc<str>),
    /// A stream's name, and that of its consumer.
    Consumer(Arc<str>, Arc<str>),
    /// The kind and the name of a plain group that the meta group places.
    Placed(Arc<str>, Arc<str>),
}

/// What a group's leader does for an [`Event::Relay`](super::Event::Relay).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Task {
    /// Handles a request as if its own driver had submitted it.
    Request(Request),
    /// Commits an entry of a plain group, and returns the output of its state machine.
    Propose(Bytes),
    /// Has the state machine of a plain group answer a query, as a linearizable read.
    Query(Bytes),
    /// Delivers the available messages of a pull consumer, or else the first that arrive.
    Pull {
        /// Maximum messages.
        batch: u32,
        /// Maximum bytes, unless it is zero.
        max_bytes: u64,
        /// Maximum time to wait for a message. It is limited to half of `lost_quorum`.
        wait: Duration,
    },
    /// Acknowledges a consumer's delivery.
    Ack {
        /// The delivery's reply subject.
        subject: Bytes,
        /// The kind of acknowledgement as in NATS, such as `+ACK`.
        body: Bytes,
    },
}

impl Task {
    /// Whether the task changes nothing.
    pub(crate) const fn only_reads(&self) -> bool {
        match self {
            Self::Request(request) => request.only_reads(),
            other => matches!(other, Self::Query(_)),
        }
    }
}
