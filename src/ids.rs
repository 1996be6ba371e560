//! Identifiers and counters used throughout the crate.
//!
//! Each is a distinct type, so that a term cannot be passed where an index is expected. Counters
//! have no unit other than what they count, and their arithmetic saturates.

use alloc::string::String;
use core::borrow::Borrow;
use core::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Declares a counter type: a `u64` that can only be compared, stepped and printed.
macro_rules! counter {
    ($(#[$meta:meta])* $name:ident) => {
        $(#[$meta])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(u64);

        impl $name {
            /// The value before the first.
            pub const ZERO: Self = Self(0);
            /// The largest value the wire can carry.
            pub const MAX: Self = Self(u64::MAX);

            /// Wraps a number read from the wire or a file.
            pub const fn new(value: u64) -> Self {
                Self(value)
            }

            /// The number as the wire carries it.
            pub const fn get(self) -> u64 {
                self.0
            }

            /// The next value; saturates at [`MAX`](Self::MAX).
            pub const fn next(self) -> Self {
                Self(self.0.saturating_add(1))
            }

            /// The previous value; saturates at [`ZERO`](Self::ZERO).
            pub const fn previous(self) -> Self {
                Self(self.0.saturating_sub(1))
            }

            /// Adds `steps`; saturates at [`MAX`](Self::MAX).
            pub const fn plus(self, steps: u64) -> Self {
                Self(self.0.saturating_add(steps))
            }

            /// Returns `self - earlier`, or zero if `earlier` is greater.
            pub const fn since(self, earlier: Self) -> u64 {
                self.0.saturating_sub(earlier.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

counter! {
    /// A Raft term, which has at most one leader (Raft paper, section 5.1).
    Term
}
counter! {
    /// The position of a record (one append entry) in a group's log; the first is 1.
    Index
}
counter! {
    /// The position of a message in a stream; the first is 1.
    Sequence
}
counter! {
    /// Identifies a log write of one node. Completing a write also completes all earlier ones.
    WriteId
}
counter! {
    /// Identifies a store write of one node. Writes must be performed in id order.
    StoreId
}
counter! {
    /// Identifies a load or read of one node.
    LoadId
}
counter! {
    /// Identifies a client request. The driver assigns it, and the response carries the same id.
    RequestId
}
counter! {
    /// Identifies a checkpoint of one group, counted from when the group started.
    CheckpointId
}
counter! {
    /// A count of bytes.
    ByteCount
}

/// The size of a log or part of one, in records and bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSize {
    /// Records; each is one append entry.
    pub records: u64,
    /// The encoded size in bytes. An estimate for part of a log, because the sizes of individual
    /// records are not tracked.
    pub bytes: u64,
}

/// Identifies a group within one node: a small number assigned when the group is added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct GroupId(pub u32);

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}", self.0)
    }
}

/// The digits that NATS builds identifiers and inboxes from.
pub const BASE62: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// A server's id among its peers: eight bytes derived from its name.
///
/// Upstream: `getHash` in `server/sublist.go` of nats-server; byte i is the base-62 digit
/// `SHA-256(name)[i] mod 62`. Eight zero bytes on the wire mean "no peer", which is why the codecs
/// use `Option<PeerId>`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PeerId([u8; 8]);

impl PeerId {
    /// The id of the server of this name.
    ///
    /// ```
    /// assert_eq!(jetwake::ids::PeerId::from_name("n1").to_string(), "fjFyEjc1");
    /// ```
    pub fn from_name(name: &str) -> Self {
        let digest = Sha256::digest(name.as_bytes());
        let mut id = [0; 8];
        for (byte, hashed) in id.iter_mut().zip(digest.iter()) {
            *byte = BASE62[usize::from(*hashed) % BASE62.len()];
        }
        Self(id)
    }

    /// Converts the eight wire bytes; all zeros give `None`.
    pub fn from_wire(bytes: [u8; 8]) -> Option<Self> {
        (bytes != [0; 8]).then_some(Self(bytes))
    }

    /// The eight wire bytes.
    pub const fn as_bytes(&self) -> &[u8; 8] {
        &self.0
    }
}

impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.escape_ascii())
    }
}

impl fmt::Debug for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerId({self})")
    }
}

/// The name of a group on the wire, such as `S-R3F-abcdefgh`: the last token of its subjects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct GroupName(String);

/// A group name that is not valid as a single subject token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("group name {name:?}: expected 1 to 255 visible characters without '.', '*' and '>'")]
pub struct BadGroupName {
    /// The rejected name.
    pub name: String,
}

impl GroupName {
    /// Checks a name: 1 to 255 visible ASCII characters, no `.`, `*` or `>`.
    ///
    /// # Errors
    /// [`BadGroupName`] with the name.
    pub fn new(name: impl Into<String>) -> Result<Self, BadGroupName> {
        let name = name.into();
        if Self::is_valid(&name) { Ok(Self(name)) } else { Err(BadGroupName { name }) }
    }

    /// Whether `name` is a valid group name; see [`new`](Self::new).
    pub fn is_valid(name: &str) -> bool {
        let token = |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'.' | b'*' | b'>');
        (1..=255).contains(&name.len()) && name.bytes().all(token)
    }

    /// The name as it appears in subjects.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A name compares like its text, so a map of groups can be queried with a subject token.
impl Borrow<str> for GroupName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for GroupName {
    type Error = BadGroupName;
    fn try_from(name: String) -> Result<Self, BadGroupName> {
        Self::new(name)
    }
}

impl From<GroupName> for String {
    fn from(name: GroupName) -> Self {
        name.0
    }
}

impl fmt::Display for GroupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
