//! The response to an append entry.
//!
//! Upstream: `appendEntryResponse` in `server/raft.go`; 25 bytes, little-endian.

use bytes::Bytes;

use crate::ids::{Index, PeerId, Term};
use crate::wire::codec::buffer::{Buffer, encoded};
use crate::wire::codec::reader::Reader;
use crate::wire::error::WireError;

/// A follower's response to an append entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendResponse {
    /// The follower's term.
    pub term: Term,
    /// The index up to which the follower's log matches. On failure, the end of its log.
    pub index: Index,
    /// The follower.
    pub peer: PeerId,
    /// Whether the follower accepted the append entry. If not, the message's reply subject is the
    /// follower's catchup inbox.
    pub success: bool,
}

impl AppendResponse {
    /// The encoded length in bytes.
    pub const LEN: usize = 8 + 8 + 8 + 1;

    /// Decodes a response in constant time, without allocating.
    ///
    /// # Errors
    /// [`WireError`] if the length is not 25 bytes, the peer id is zero, or `success` is neither 0
    /// nor 1 (nats-server reads anything but 1 as failure).
    pub fn decode(message: &Bytes) -> Result<Self, WireError> {
        let mut reader = Reader::new("append_entry_response", message);
        let response = Self {
            term: Term::new(reader.u64("term")?),
            index: Index::new(reader.u64("index")?),
            peer: reader.required_peer("peer")?,
            success: reader.bool("success")?,
        };
        reader.end()?;
        Ok(response)
    }

    /// The number of bytes that [`encode`](Self::encode) appends.
    pub const fn encoded_len(&self) -> usize {
        Self::LEN
    }

    /// Appends the response. Allocates only to grow `buffer`, at most once.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        buffer.reserve(Self::LEN);
        buffer.put_u64_le(self.term.get());
        buffer.put_u64_le(self.index.get());
        buffer.put_slice(self.peer.as_bytes());
        buffer.put_u8(u8::from(self.success));
    }

    /// Encodes the response into a new buffer.
    pub fn to_bytes(&self) -> Bytes {
        encoded(Self::LEN, |buffer| self.encode(buffer))
    }
}
