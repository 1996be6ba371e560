//! The messages on `$JSC.SERVICE`, between the nodes that serve NATS clients.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::Index;

/// A message to all other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Notice {
    /// The sender responds to the request with this reply subject.
    Responding(Bytes),
    /// The sender's share of the account's usage.
    Usage(Usage),
    /// The sender has no connection to the NATS server.
    Disconnected,
    /// The reply to that: the sender has a connection.
    Connected,
    /// The sender published this message, which a stream captures.
    Publish(ClientMessage),
    /// A consumer of the sender delivered this message to a subject that a stream captures.
    Deliver(Bytes, ClientMessage),
    /// A consumer of the sender has messages for the stream that captures this subject.
    AskForCredit(Bytes),
    /// The reply to that: the sender leads the stream, and has room.
    Credit(Bytes),
    /// A message between a mirror or source and its durable consumer in the same cluster.
    Loop(ClientMessage),
    /// A consumer of the sender has these dead letters, each with its number. The consumer's name
    /// is `<stream>.<consumer>.<creation time>`.
    Letters(String, Vec<(u64, ClientMessage)>),
    /// The reply to that: the sender's stream has committed the letters up to this number.
    LettersStored(String, u64),
    /// The name of an account other than the global one, and its notice in postcard.
    InAccount(String, Bytes),
    /// A fast batch in a stream that the sender leads: the stream's name, the batch's id, and unless
    /// it has ended, the last settled number and the acknowledgement of the last stored message.
    FastBatch(String, Bytes, Option<(u64, Bytes)>),
    /// Like [`Letters`](Self::Letters), but the stream may skip those that it refuses.
    LetterOffer(String, LetterOffer),
    /// The reply to that.
    LetterReceipt(String, LetterReceipt),
    /// The creation in this entry has its response.
    Reported(EntryId),
    /// A creation that the sender has proposed has no response yet.
    Remind(Reminder),
    /// The sender's bytes in each of the account's tiers. Only an account with tiers has this notice.
    TierUsage(Vec<TierUsage>),
}

/// The place of a [`Notice::Loop`] among the messages to one deliver subject. It follows the notice,
/// where earlier releases ignore it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LineMark {
    /// The random number under which the consumer's node counts these messages.
    pub line: u64,
    /// `None` if the payload is a [`Resend`](crate::wire::resend::Resend) about the line.
    pub position: Option<u64>,
}

/// An entry of the meta group's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EntryId {
    pub(crate) record: Index,
    /// The number of operations before it in the record.
    pub(crate) position: u64,
}

/// A committed creation, to which its group's leader should respond.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reminder {
    pub(crate) entry: EntryId,
    pub(crate) stream: String,
    pub(crate) consumer: Option<String>,
    pub(crate) group: String,
    /// Whether the stream or consumer did not exist before.
    pub(crate) is_new: bool,
    pub(crate) reply: String,
}

/// A batch of a consumer's dead letters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LetterOffer {
    /// The lowest number in the consumer's committed state; `None` if no letter may be skipped.
    pub floor: Option<u64>,
    /// The number of the last letter that the batch leaves out, or zero.
    pub after: u64,
    /// The letters, each with its number.
    pub letters: Vec<(u64, ClientMessage)>,
}

/// What a stream has done with a consumer's dead letters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LetterReceipt {
    /// The subject of the letters; empty if it is unknown.
    pub subject: Bytes,
    /// The stream has committed the letters up to this number, apart from the gaps.
    pub last: u64,
    /// The inclusive ranges of numbers under which it has stored no letter, and never will.
    pub gaps: Vec<(u64, u64)>,
    /// The number of the last letter that it has refused and would skip, or zero.
    pub refused: u64,
    /// Whether it has refused a letter that it would not skip.
    pub is_blocked: bool,
    /// The description of the last refusal.
    pub error: String,
}

impl LetterOffer {
    /// The meaning of [`Notice::Letters`].
    pub(crate) const fn in_order(letters: Vec<(u64, ClientMessage)>) -> Self {
        Self { floor: None, after: 0, letters }
    }
}

/// One node's share of the account's usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Bytes of messages in memory and on disk.
    pub bytes: [u64; 2],
    /// API requests that the node answered.
    pub requests: u64,
    /// Those that it answered with an error.
    pub errors: u64,
}

/// One node's share of the bytes in a tier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TierUsage {
    pub(crate) replicas: u8,
    /// Bytes of messages in memory and on disk.
    pub(crate) bytes: [u64; 2],
}

/// A NATS message, with its bytes as they are on the wire.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientMessage {
    /// The subject.
    pub subject: Bytes,
    /// The reply subject, or empty.
    pub reply: Bytes,
    /// The header block, `NATS/1.0…\r\n\r\n`, or empty.
    pub header: Bytes,
    /// The body.
    pub payload: Bytes,
}

impl ClientMessage {
    /// The size that a server compares with its `max_payload`: header and payload.
    pub const fn size(&self) -> u64 {
        (self.header.len() + self.payload.len()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notices_about_creations_keep_their_bytes() {
        let entry = EntryId { record: Index::new(3), position: 2 };
        let [stream, consumer, group, reply] = ["s", "c", "g", "r"].map(String::from);
        let reminder =
            Reminder { entry, stream, consumer: Some(consumer), group, is_new: true, reply };
        let bytes = |notice| postcard::to_vec(&notice).unwrap();
        assert_eq!(bytes(Notice::Reported(entry)), [15, 3, 2]);
        assert_eq!(
            bytes(Notice::Remind(reminder)),
            [16, 3, 2, 1, b's', 1, 1, b'c', 1, b'g', 1, 1, b'r']
        );
    }
}
