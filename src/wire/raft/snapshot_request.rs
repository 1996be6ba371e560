//! A follower's wish for a newer snapshot, where answers to append entries come.
//!
//! Upstream since 2.15.3: `appendEntryResponse` in `server/raft.go` without its last byte, which is why
//! servers before refuse it; 24 bytes, little-endian.

use bytes::{Bytes, BytesMut};

use crate::ids::{Index, PeerId, Term};
use crate::wire::codec::buffer::Buffer;
use crate::wire::codec::reader::Reader;
use crate::wire::error::WireError;

/// What a follower asks for whose log grows while its machine takes nothing: with a newer snapshot it can
/// let go of records. It says nothing of what it has on disk.
///
/// The message's reply subject is the inbox in which it waits for the snapshot, as an append entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotRequest {
    /// The follower's term.
    pub term: Term,
    /// The last record that its own snapshot covers.
    pub index: Index,
    /// Who asks.
    pub peer: PeerId,
}

impl SnapshotRequest {
    /// Bytes of every request.
    pub const LEN: usize = 8 + 8 + 8;

    /// Reads a request. Constant time, no memory.
    ///
    /// # Errors
    /// [`WireError`] if there are not exactly 24 bytes, or nobody asks.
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

    /// How many bytes [`encode`](Self::encode) appends.
    pub const fn encoded_len(&self) -> usize {
        Self::LEN
    }

    /// Appends the request. One growth at most, and nothing besides.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        buffer.reserve(Self::LEN);
        buffer.put_u64_le(self.term.get());
        buffer.put_u64_le(self.index.get());
        buffer.put_slice(self.peer.as_bytes());
    }

    /// The request in a buffer of its own.
    pub fn to_bytes(&self) -> Bytes {
        let mut buffer = BytesMut::with_capacity(Self::LEN);
        self.encode(&mut buffer);
        buffer.freeze()
    }
}
