//! The messages with which a follower recovers the lost parts of a catchup, and a server measures its link.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::envelope::Envelope;
use crate::ids::PeerId;
use crate::wire::error::WireError;

const ENVELOPE: Envelope = Envelope {
    format: "resend",
    magic: *b"\xfdjta",
    description: "a message about the lost parts of a catchup",
};

/// Consecutive positions in a catchup: stream sequences, or indexes of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// The first position.
    pub first: u64,
    /// The last position.
    pub last: u64,
}

/// A follower's state at a request, which the server returns unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Echo {
    /// The follower's time, in nanoseconds.
    pub time: u64,
    /// The position through which the follower has asked for every missing part.
    pub asked: u64,
}

/// A server's state at a poll, which the follower returns unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Poll {
    /// The bytes that the server has sent before the poll.
    pub sent: u64,
    /// The server's time, in nanoseconds.
    pub time: u64,
}

/// What has reached a follower before a poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// The poll.
    pub poll: Poll,
    /// The bytes that have arrived, copies included.
    pub received: u64,
    /// The follower's time in nanoseconds at the last of them.
    pub at: u64,
    /// The same at the poll.
    pub polled_at: u64,
}

/// A message between the two sides of a catchup, besides its parts and acks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Resend {
    /// From the follower: send these parts again, and then a marker. It acknowledges nothing.
    Request {
        /// The follower.
        sender: PeerId,
        /// The value for the marker.
        echo: Echo,
        /// The missing positions, ascending. Without any, the request is a probe.
        missing: Vec<Span>,
        /// Whether any part has arrived.
        has_heard: bool,
    },
    /// From the server: the requested parts, and all others up to `sent`, have left before this message.
    Marker {
        /// The request's value.
        echo: Echo,
        /// The last position that the server has sent.
        sent: u64,
    },
    /// From the server: it serves no catchup to this inbox.
    Unknown,
    /// From a stream's follower: every part has arrived.
    Complete,
    /// From a stream's server, in place of a message that it cannot read or send, and of the rest.
    Refusal {
        /// The first position that it has not sent.
        at: u64,
        /// The reason.
        why: String,
    },
    /// From the server: say what has arrived. It sends at the rate that the responses show.
    Poll(Poll),
    /// From the follower: the response to a poll. It acknowledges nothing.
    Delivered {
        /// The follower.
        sender: PeerId,
        /// What has arrived.
        delivery: Delivery,
    },
}

impl Resend {
    /// Whether a message has this format's magic.
    pub fn is_one(bytes: &[u8]) -> bool {
        ENVELOPE.has_magic(bytes)
    }

    /// Encodes the message.
    pub fn to_bytes(&self) -> Bytes {
        crate::wire::encoded(0, |buffer| ENVELOPE.seal(self, &[], buffer))
    }

    /// Decodes a message.
    ///
    /// # Errors
    /// [`WireError`] if the message is corrupt, or has another format.
    pub fn decode(message: &Bytes) -> Result<Self, WireError> {
        let (decoded, rest) = ENVELOPE.open(message)?;
        if rest.is_empty() { Ok(decoded) } else { Err(ENVELOPE.trailing(message, &rest)) }
    }
}

impl fmt::Display for Resend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Request { missing, .. } => match missing.first() {
                Some(Span { first, .. }) => {
                    write!(f, "requests {} lost ranges, from {first} on", missing.len())
                }
                None => f.write_str("asks how far the catchup was sent"),
            },
            Self::Marker { sent, .. } => write!(f, "has sent the catchup through {sent}"),
            Self::Unknown => f.write_str("does not know the catchup"),
            Self::Complete => f.write_str("has received the whole catchup"),
            Self::Refusal { at, why } => {
                write!(f, "cannot serve the catchup from {at} on: {}", why.escape_debug())
            }
            Self::Poll(Poll { sent, .. }) => {
                write!(f, "asks how many of {sent} bytes have arrived")
            }
            Self::Delivered { delivery: Delivery { poll, received, .. }, .. } => {
                write!(f, "has received {received} of {} bytes", poll.sent)
            }
        }
    }
}
