//! The control messages between the nodes of a cluster, which belong to no Raft group. Any of them
//! may be lost, repeated or late.
//!
//! Each [`Channel`] has one subject and one format. The formats have no magic and no version, so
//! fields and variants are never reordered, and an incompatible format needs a new subject.

mod backup;
pub(crate) mod generation;
mod pulse;
pub(crate) mod recovery;
mod server;
mod service;
mod source;
mod vitals;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::backup::Transfer;
pub use self::pulse::{Pulse, SleepChange};
pub use self::recovery::RecoveryMessage;
pub use self::server::{Resources, Server};
pub use self::service::{
    ClientMessage, EntryId, LetterOffer, LetterReceipt, LineMark, Notice, Reminder, TierUsage,
    Usage,
};
pub use self::source::{Batch, Exchange, Holder, Message, Request, Ticket};
pub(crate) use self::vitals::{Condition, MetaProgress, Revision, Stamp};
pub use self::vitals::{Unfit, Vitals};
use crate::ids::PeerId;
use crate::internal::binary;
use crate::subject::Subject;
use crate::wire::error::{Fault, WireError};

/// Maximum size of a server's report, in bytes.
const MAX_REPORT_BYTES: usize = 256 * 1024;

/// A subject for control messages, and the variant of [`Control`] that it carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Channel {
    /// `$JSC.SERVICE`.
    Service,
    /// `$JSC.BACKUP`.
    Backup,
    /// `$JSC.SOURCE.<recipient>`.
    Source,
    /// `$JSC.META.READ`.
    MetaRead,
    /// `$JSC.SERVER`.
    Server,
    /// `$JSC.PULSE.<recipient>`.
    Pulse,
    /// `$JSC.RECOVERY.<recipient>`.
    Recovery,
}

impl Channel {
    /// All channels.
    pub const ALL: [Self; 7] = [
        Self::Service,
        Self::Backup,
        Self::Source,
        Self::MetaRead,
        Self::Server,
        Self::Pulse,
        Self::Recovery,
    ];

    /// The subject, and the name of the format. The recipient's id follows a final dot.
    const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Service => ("$JSC.SERVICE", "service_notice"),
            Self::Backup => ("$JSC.BACKUP", "backup_exchange"),
            Self::Source => ("$JSC.SOURCE.", "source_exchange"),
            Self::MetaRead => ("$JSC.META.READ", "meta_read"),
            Self::Server => ("$JSC.SERVER", "server_report"),
            Self::Pulse => ("$JSC.PULSE.", "pulse"),
            Self::Recovery => ("$JSC.RECOVERY.", "recovery"),
        }
    }

    /// The channel that a subject belongs to.
    pub fn of(subject: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|channel| {
            let rest = subject.strip_prefix(channel.names().0.as_bytes());
            rest.is_some_and(|rest| {
                rest.is_empty() != matches!(channel, Self::Source | Self::Pulse | Self::Recovery)
            })
        })
    }

    /// The subject on which a node receives this channel's messages.
    pub fn subject(self, recipient: PeerId) -> Subject {
        match self {
            Self::Source | Self::Pulse | Self::Recovery => {
                format!("{}{recipient}", self.names().0).into()
            }
            _ => Subject::from_static(self.names().0),
        }
    }

    /// The name of the format, in errors and in `jetwake decode`.
    pub const fn format(self) -> &'static str {
        self.names().1
    }
}

/// A step of a linearizable read of the meta group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetaRead {
    /// To the meta leader: confirm the leadership.
    Request {
        /// A random number, which the response repeats.
        nonce: u64,
    },
    /// The leadership is confirmed.
    Response {
        /// The request's number.
        nonce: u64,
        /// The leader's applied index.
        applied: u64,
    },
}

/// A control message. Unless stated otherwise, the payload is the variant's fields in postcard.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Control {
    /// The sender and its notice.
    Service(PeerId, Notice),
    /// The sender, the transfer's id, the stream's name, and the request or response. Outside the
    /// global account, the account's name and a dot precede the stream's.
    Backup(PeerId, String, String, Transfer),
    /// The sender and the exchange. A batch's messages follow without a count.
    Source(PeerId, Exchange, Vec<Message>),
    /// The sender, the recipient and the step.
    MetaRead(PeerId, PeerId, MetaRead),
    /// The sender's report about itself, in JSON.
    Server(Server),
    /// The sender and its heartbeat.
    Pulse(PeerId, Pulse),
    /// The sender and its step in the recovery of groups.
    Recovery(PeerId, RecoveryMessage),
    /// The sender, its heartbeat and its state, on the channel of [`Pulse`](Self::Pulse).
    Vitals(PeerId, Pulse, Vitals),
    /// The sender, its [`Notice::Loop`] and the place of that, on the channel of [`Service`](Self::Service).
    Line(PeerId, Notice, LineMark),
}

impl Control {
    /// The channel that carries the message.
    pub const fn channel(&self) -> Channel {
        match self {
            Self::Service(..) | Self::Line(..) => Channel::Service,
            Self::Backup(..) => Channel::Backup,
            Self::Source(..) => Channel::Source,
            Self::MetaRead(..) => Channel::MetaRead,
            Self::Server(_) => Channel::Server,
            Self::Recovery(..) => Channel::Recovery,
            Self::Pulse(..) | Self::Vitals(..) => Channel::Pulse,
        }
    }

    /// The node that the message names as its sender.
    pub fn sender(&self) -> PeerId {
        match self {
            Self::Service(sender, _)
            | Self::Backup(sender, ..)
            | Self::Source(sender, ..)
            | Self::Pulse(sender, _)
            | Self::Recovery(sender, _)
            | Self::Vitals(sender, ..)
            | Self::Line(sender, ..)
            | Self::MetaRead(sender, ..) => *sender,
            Self::Server(server) => PeerId::from_name(&server.name),
        }
    }

    /// Encodes the payload.
    pub fn to_bytes(&self) -> Bytes {
        let encoded = match self {
            Self::Service(sender, notice) => postcard::to_vec(&(sender, notice)).ok(),
            Self::Line(sender, notice, mark) => postcard::to_vec(&(sender, notice, mark)).ok(),
            Self::Backup(sender, id, stream, transfer) => {
                postcard::to_vec(&(sender, id, stream, transfer)).ok()
            }
            Self::Source(sender, exchange, messages) => {
                return source::encode(*sender, exchange, messages).unwrap_or_default();
            }
            Self::MetaRead(sender, to, read) => postcard::to_vec(&(sender, to, read)).ok(),
            Self::Server(server) => serde_json::to_vec(server).ok(),
            Self::Pulse(sender, pulse) => postcard::to_vec(&(sender, pulse)).ok(),
            Self::Recovery(sender, message) => message.encode(*sender).ok(),
            Self::Vitals(sender, pulse, vitals) => {
                postcard::to_vec(&(sender, pulse)).and_then(|it| vitals.encode(it)).ok()
            }
        };
        // This cannot fail: the vector grows as needed, and these types always serialize.
        encoded.unwrap_or_default().into()
    }

    /// Decodes a payload. Allocates in proportion to its length; a batch's messages share its bytes.
    ///
    /// # Errors
    /// [`WireError`] if the payload is not a message of this channel.
    pub fn decode(channel: Channel, payload: &Bytes) -> Result<Self, WireError> {
        let error = |fault| WireError { format: channel.format(), field: "body", offset: 0, fault };
        let decoded = match channel {
            Channel::Service => {
                postcard::take_from_bytes(payload).and_then(|((sender, notice), rest)| match rest {
                    [] => Ok(Self::Service(sender, notice)),
                    _ => Ok(Self::Line(sender, notice, postcard::from_bytes(rest)?)),
                })
            }
            Channel::Backup => postcard::from_bytes(payload)
                .map(|(sender, id, stream, transfer)| Self::Backup(sender, id, stream, transfer)),
            Channel::Source => source::decode(payload)
                .map(|(sender, exchange, messages)| Self::Source(sender, exchange, messages)),
            Channel::MetaRead => postcard::from_bytes(payload)
                .map(|(sender, to, read)| Self::MetaRead(sender, to, read)),
            Channel::Pulse => {
                postcard::take_from_bytes(payload).and_then(|((sender, pulse), rest)| match rest {
                    [] => Ok(Self::Pulse(sender, pulse)),
                    _ => Ok(Self::Vitals(sender, pulse, Vitals::decode(rest)?)),
                })
            }
            Channel::Recovery => RecoveryMessage::decode(payload)
                .map(|(sender, message)| Self::Recovery(sender, message)),
            Channel::Server if payload.len() > MAX_REPORT_BYTES => {
                let (limit, found) = (MAX_REPORT_BYTES as u64, payload.len() as u64);
                return Err(error(Fault::TooLarge { limit, found }));
            }
            Channel::Server => {
                let server = serde_json::from_slice(payload).map(Self::Server);
                return server.map_err(|why| error(Fault::Json(why.to_string())));
            }
        };
        decoded.map_err(|why| match binary::is_truncated(&why) {
            true => error(Fault::Text("more bytes")),
            false => error(Fault::Text("a message that this version knows")),
        })
    }
}
