//! A server's fitness and its part in the leases, which follow a pulse in the same payload. A node
//! that does not know them ignores those bytes.

use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{Index, PeerId};
use crate::internal::binary::{DecodeError, EncodeError};
use crate::time::{Duration, Time};

/// The reason why a server should lead no group and get no new replica. A greater one is worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Unfit {
    /// Its disk is far slower than those of the other servers.
    SlowDisk = 1,
    /// It is about to stop.
    LameDuck,
    /// Its disk is nearly full.
    FullDisk,
    /// It lacks a record of the meta group that may delete its streams, and refuses publishes.
    StaleMeta,
    /// Its disk completes no command.
    HungDisk,
    /// A write to its disk has failed, and it must be restarted.
    FailedDisk,
    /// It has sent nothing for a while, or its connection has just closed.
    Silent,
    /// It receives nothing from other servers.
    Deaf,
    /// It has stopped.
    Stopped,
    /// Its clock is more than a minute away from the majority's. This is the mildest reason. It stands last
    /// because the encoding numbers the reasons by their positions.
    WrongClock = 0,
}

impl Unfit {
    /// The fitness of a server whose clock is off by this many nanoseconds.
    pub(crate) fn of_clock(error: i64) -> Option<Self> {
        (Duration::from_nanos(error.unsigned_abs()) > Duration::from_mins(1))
            .then_some(Self::WrongClock)
    }
}

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SlowDisk => "the server's disk is far slower than those of its peers",
            Self::LameDuck => "the server is in lame duck mode",
            Self::FullDisk => "the server's disk is nearly full",
            Self::StaleMeta => {
                "the server refuses publishes until it has caught up with the meta group"
            }
            Self::HungDisk => "the server's disk does not respond",
            Self::FailedDisk => {
                "a write to the server's disk has failed: check the disk, and restart the server"
            }
            Self::Silent => "the server does not respond",
            Self::Deaf => "the server receives nothing from its peers",
            Self::Stopped => "the server is stopping",
            Self::WrongClock => {
                "the server's clock disagrees with those of most servers: correct it"
            }
        })
    }
}

/// The sender's state, as it concerns one recipient.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Vitals {
    pub(crate) condition: Condition,
    /// Whether the recipient's messages have stopped arriving.
    pub(crate) misses_recipient: bool,
    /// The request for a lease.
    pub(crate) stamp: Stamp,
    /// The recipient's last request, if the sender grants it.
    pub(crate) granted: Option<Stamp>,
    pub(crate) meta: MetaProgress,
    /// The time with which the sender stamps messages.
    pub(crate) wall: Time,
    /// The records that the sender can apply. It is one byte after the other fields, unless it is zero.
    #[serde(skip)]
    pub(crate) revision: Revision,
    /// The nanoseconds by which the sender's own clock is ahead of `wall`. It follows the revision, unless it is zero.
    #[serde(skip)]
    pub(crate) clock_correction: i64,
}

/// Numbers the additions to the records of the groups, so that no leader proposes one that a member
/// would halt on. Each addition needs a new number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Revision(pub(crate) u8);

impl Revision {
    /// That of release 0.4.0. A node refuses a peer with a lower one.
    pub(crate) const OLDEST: Self = Self(6);
    /// A snapshot lists its elections, and a link gives its consumer the name that nats-server does.
    pub(crate) const CURRENT: Self = Self(7);
}

impl Vitals {
    /// Appends the encoding to a pulse.
    pub(super) fn encode(&self, pulse: Vec<u8>) -> Result<Vec<u8>, EncodeError> {
        let mut bytes = postcard::serialize_with_flavor(self, pulse)?;
        if self.clock_correction != 0 {
            let rest = (self.revision.0, self.clock_correction);
            return postcard::serialize_with_flavor(&rest, bytes);
        }
        bytes.extend(Some(self.revision.0).filter(|it| *it > 0));
        Ok(bytes)
    }

    /// Decodes the bytes after a pulse, and ignores what later releases add.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (vitals, rest) = postcard::take_from_bytes::<Self>(bytes)?;
        let (revision, rest) = rest.split_first().unwrap_or((&0, &[]));
        let clock_correction = postcard::from_bytes(rest).unwrap_or(0);
        Ok(Self { revision: Revision(*revision), clock_correction, ..vitals })
    }
}

/// A server's own view of its fitness.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Condition {
    pub(crate) unfit: Option<Unfit>,
    /// The time that its disk takes for a write; `None` if it has not written lately.
    pub(crate) latency: Option<Duration>,
    /// One bit for each account, modulo 64, whose clients cannot reach the server.
    pub(crate) disconnected: u64,
}

/// A time on the clock of one run of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) run: u64,
    pub(crate) time: Time,
}

/// The state of a server's member of the meta group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MetaProgress {
    /// A digest of the members.
    pub(crate) members: u64,
    /// The server has closed the streams that records up to this one delete.
    pub(crate) applied: Index,
    /// The last record that may delete a stream. A grant counts once its recipient has applied it.
    pub(crate) last_deletion: Index,
    /// The last that may delete a stream in memory. Those go on while a disk takes no meta record.
    pub(crate) last_deletion_in_memory: Index,
    /// Members whose grants from this server have all expired.
    pub(crate) expired: Vec<PeerId>,
}
