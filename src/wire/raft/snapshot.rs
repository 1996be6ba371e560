//! A group's snapshot file, protected by a hash.
//!
//! Upstream: `encodeSnapshot` and `loadLastSnapshot` in `server/raft.go`. Little-endian: last term,
//! last index, length of the peer state, peer state, data, and the `HighwayHash-64` of all
//! preceding bytes, keyed with the SHA-256 of the group's name.

use bytes::Bytes;
use highway::{HighwayHash, HighwayHasher, Key};
use sha2::{Digest, Sha256};

use crate::ids::{GroupName, Index, Term};
use crate::wire::codec::buffer::{Buffer, encoded};
use crate::wire::codec::reader::Reader;
use crate::wire::error::{Fault, WireError};

pub(super) const FORMAT: &str = "raft_snapshot";
pub(super) const HASH: usize = 8;

/// A snapshot of a group's state as of a log index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftSnapshot {
    /// The term of the last record that the snapshot covers.
    pub last_term: Term,
    /// The index of that record. nats-server 2.9.12 could write zero, and later versions delete
    /// such a file. Here it decodes, and means that the snapshot covers nothing.
    pub last_index: Index,
    /// The encoded [`PeerState`](crate::wire::PeerState).
    pub peer_state: Bytes,
    /// The state machine's state, in a format that the state machine defines.
    pub data: Bytes,
}

impl RaftSnapshot {
    /// The length in bytes of a snapshot with an empty peer state and no data.
    pub const LEN_MIN: usize = 8 + 8 + 4 + HASH;

    /// Verifies the hash and decodes the file. Makes one hashing pass and does not allocate.
    ///
    /// # Errors
    /// [`WireError`] if the file is too short, the hash does not match (the file is corrupt or
    /// belongs to another group), or the peer state extends past the end.
    pub fn decode(file: &Bytes, group: &GroupName) -> Result<Self, WireError> {
        let error = |field, offset, fault| WireError { format: FORMAT, field, offset, fault };
        if file.len() < Self::LEN_MIN {
            let fault = Fault::Short { expected: Self::LEN_MIN as u64, found: file.len() };
            return Err(error("snapshot", 0, fault));
        }
        let end = file.len() - HASH;
        if hash(group, &file[..end]) != file[end..] {
            return Err(error("hash", end, Fault::Checksum));
        }
        let sealed = file.slice(..end);
        let mut reader = Reader::new(FORMAT, &sealed);
        let last_term = Term::new(reader.u64("last term")?);
        let last_index = Index::new(reader.u64("last index")?);
        let length = reader.u32("peer state length")?;
        let peer_state = reader.slice("peer state", u64::from(length))?;
        Ok(Self { last_term, last_index, peer_state, data: reader.rest() })
    }

    /// The number of bytes that [`encode`](Self::encode) appends.
    pub fn encoded_len(&self) -> usize {
        Self::LEN_MIN + self.peer_state.len() + self.data.len()
    }

    /// Appends the file. Computing the hash makes one more pass over the appended bytes.
    ///
    /// # Panics
    /// If the peer state is longer than 4 GiB, which no real group reaches.
    pub fn encode(&self, group: &GroupName, buffer: &mut impl Buffer) {
        let peer_state =
            u32::try_from(self.peer_state.len()).expect("the peer state is shorter than 4 GiB");
        let start = buffer.as_ref().len();
        buffer.reserve(self.encoded_len());
        buffer.put_u64_le(self.last_term.get());
        buffer.put_u64_le(self.last_index.get());
        buffer.put_u32_le(peer_state);
        buffer.extend_from_slice(&self.peer_state);
        buffer.extend_from_slice(&self.data);
        let seal = hash(group, &buffer.as_ref()[start..]);
        buffer.extend_from_slice(&seal);
    }

    /// Encodes the file into a new buffer.
    ///
    /// # Panics
    /// As [`encode`](Self::encode).
    pub fn to_bytes(&self, group: &GroupName) -> Bytes {
        encoded(self.encoded_len(), |buffer| self.encode(group, buffer))
    }
}

/// The snapshot hash of `bytes` for `group`.
fn hash(group: &GroupName, bytes: &[u8]) -> [u8; HASH] {
    HighwayHasher::new(key(group)).hash64(bytes).to_le_bytes()
}

/// The hash key of a group.
pub(super) fn key(group: &GroupName) -> Key {
    let digest = Sha256::digest(group.as_str().as_bytes());
    let mut key = [0; 4];
    for (lane, quarter) in key.iter_mut().zip(digest.as_chunks::<8>().0) {
        *lane = u64::from_le_bytes(*quarter);
    }
    Key(key)
}
