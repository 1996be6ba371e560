//! Typed results of requests, and the leadership that decides where to send them.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::Message;
use crate::event::ClientMessage;
use crate::ids::{Index, PeerId, Sequence, Term};
use crate::wire::ApiError;

/// The result of an [`Event::Submit`](crate::event::Event::Submit).
pub type Outcome = Result<Success, RequestError>;

/// The result of a request that succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Success {
    /// A quorum has the entry of a plain group on disk. The
    /// [`Command::Apply`](super::Command::Apply) of its record follows this outcome.
    Committed {
        /// The record that holds the entry.
        index: Index,
        /// The entry's position in the `entries` of that command.
        position: usize,
    },
    /// A quorum has the message of a stream on disk.
    Stored {
        /// The message's sequence.
        sequence: Sequence,
        /// Whether the stream already had a message with the same `Nats-Msg-Id`, at `sequence`.
        duplicate: bool,
        /// The PubAck as JSON, which also has a counter's value and a batch's size.
        ack: Bytes,
    },
    /// The group has confirmed a [`Query::Barrier`](crate::event::Query::Barrier). A read of this
    /// replica is linearizable once its state machine has applied `index`.
    Readable {
        /// The last record or snapshot that was passed to the state machine, by a command that
        /// precedes this outcome; zero if there was none.
        index: Index,
    },
    /// Messages read from a stream.
    Messages {
        /// The messages, in sequence order.
        messages: Vec<Message>,
        /// The sequence at which to continue reading; `None` at the end of the stream.
        next: Option<Sequence>,
    },
    /// The response to any other request, as JSON. It is empty for a message that was only traced,
    /// or that waits for the end of its atomic batch.
    Done(Bytes),
    /// Like [`Committed`](Self::Committed), for the consecutive entries of a batch.
    CommittedBatch {
        /// The record that holds the entries.
        index: Index,
        /// The position of the first.
        position: usize,
        /// Their number.
        count: usize,
    },
}

/// The result of a [`Task`](crate::event::Task) that succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Relayed {
    /// The result of a request.
    Done(Success),
    /// The entry is committed, and the leader has applied it.
    Applied {
        /// The record that holds the entry.
        index: Index,
        /// The output for an [`OutputCodec`](crate::machine::OutputCodec), or the reason why the leader
        /// cannot send it.
        output: Result<Bytes, String>,
    },
    /// The answer to a query.
    Answer(Bytes),
    /// What a NATS client would get for a pull or an ack. A status may follow the deliveries.
    Replies(Vec<ClientMessage>),
}

/// What a state machine owes to a relayed task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Service {
    /// The encoded output of an entry, whose [`Command::Apply`](super::Command::Apply) follows.
    Output {
        /// The entry's record.
        index: Index,
        /// Its position in that record.
        position: usize,
    },
    /// The answer to this query, from the current state.
    Query(Bytes),
}

/// The reason why a request did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RequestError {
    /// This node does not lead the group, or does not take proposals yet. The request had no effect
    /// and never will, so it is safe to send it again.
    #[error("this node is not the group's leader")]
    NotLeader {
        /// The other member that leads the group, as far as this node knows.
        leader: Option<PeerId>,
    },
    /// The request may or may not take effect, now or later: for example, the leader lost its
    /// leadership after proposing it. Send it again only if it is idempotent.
    #[error("the outcome is unknown: the request may still take effect")]
    Unknown,
    /// The group refused the request. It had no effect and never will.
    #[error("the request was refused: {0}")]
    Refused(#[serde(with = "all_fields")] ApiError),
}

/// A member's view of who leads its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Leadership {
    /// The member's current term.
    pub term: Term,
    /// The leader, if known. It may be this member.
    pub leader: Option<PeerId>,
    /// Whether this member takes proposals and linearizable reads. A new leader does so once it has
    /// applied the records of earlier terms and, in a stream, the configuration is in effect.
    pub takes_proposals: bool,
}

/// Serializes every field of an [`ApiError`]. Its JSON form omits empty fields, which a format
/// without field names cannot decode.
mod all_fields {
    use alloc::borrow::Cow;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::wire::ApiError;

    pub(super) fn serialize<S: Serializer>(error: &ApiError, to: S) -> Result<S::Ok, S::Error> {
        (error.code, error.err_code, &error.description).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<ApiError, D::Error> {
        let (code, err_code, description) = Deserialize::deserialize(from)?;
        Ok(ApiError { code, err_code, description: Cow::Owned(description) })
    }
}
