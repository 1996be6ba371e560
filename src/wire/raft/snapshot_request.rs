//! A follower's request for a newer snapshot, sent to the inbox for append entry responses.
//!
//! Upstream (since 2.15.3): `appendEntryResponse` in `server/raft.go` without its last byte, which
//! makes older servers reject it; 24 bytes, little-endian.

use bytes::Bytes;

use crate::ids::{Index, PeerId, Term};
use crate::wire::codec::buffer::{Buffer, encoded};
use crate::wire::codec::reader::Reader;
use crate::wire::error::WireError;

/// A request from a follower whose log keeps growing while its state machine applies nothing. A
/// newer snapshot lets it compact the log. The request does not acknowledge any record as durable.
///
/// The message's reply subject is the inbox at which the follower expects the snapshot, as an
/// append entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotRequest {
    /// The follower's term.
    pub term: Term,
    /// The last index that the follower's own snapshot covers.
    pub index: Index,
    /// The follower.
    pub peer: PeerId,
}

impl SnapshotRequest {
    /// The encoded length in bytes.
    pub const LEN: usize = 8 + 8 + 8;

    /// Decodes a request in constant time, without allocating.
    ///
    /// # Errors
    /// [`WireError`] if the length is not 24 bytes or the peer id is zero.
    pub fn decode(message: &Bytes) -> Result<Self, WireError> {
        let mut reader = Reader::new("snapshot_request", message);
        let request = Self {
            term: Term::new(reader.u64("term")?),
            index: Index::new(reader.u64("index")?),
            peer: reader.required_peer("peer")?,
        };
        reader.end()?;
        Ok(request)
    }

    /// The number of bytes that [`encode`](Self::encode) appends.
    pub const fn encoded_len(&self) -> usize {
        Self::LEN
    }

    /// Appends the request. Allocates only to grow `buffer`, at most once.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        buffer.reserve(Self::LEN);
        buffer.put_u64_le(self.term.get());
        buffer.put_u64_le(self.index.get());
        buffer.put_slice(self.peer.as_bytes());
    }

    /// Encodes the request into a new buffer.
    pub fn to_bytes(&self) -> Bytes {
        encoded(Self::LEN, |buffer| self.encode(buffer))
    }
}
