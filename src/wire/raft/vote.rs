//! Vote requests and responses.
//!
//! Upstream: `voteRequest` and `voteResponse` in `server/raft.go`; 32 and 17 bytes,
//! little-endian.

use bytes::Bytes;

use crate::ids::{Index, PeerId, Term};
use crate::wire::codec::buffer::{Buffer, encoded};
use crate::wire::codec::reader::Reader;
use crate::wire::error::{Fault, WireError};

/// A candidate's request for a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteRequest {
    /// The candidate's term.
    pub term: Term,
    /// The term of the last record in the candidate's log.
    pub last_term: Term,
    /// The index of the last record in the candidate's log.
    pub last_index: Index,
    /// The candidate.
    pub candidate: PeerId,
}

impl VoteRequest {
    /// The encoded length in bytes.
    pub const LEN: usize = 8 + 8 + 8 + 8;

    /// Decodes a request in constant time, without allocating.
    ///
    /// # Errors
    /// [`WireError`] if the length is not 32 bytes or the candidate's id is zero.
    pub fn decode(message: &Bytes) -> Result<Self, WireError> {
        let mut reader = Reader::new("vote_request", message);
        let request = Self {
            term: Term::new(reader.u64("term")?),
            last_term: Term::new(reader.u64("last term")?),
            last_index: Index::new(reader.u64("last index")?),
            candidate: reader.required_peer("candidate")?,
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
        buffer.put_u64_le(self.last_term.get());
        buffer.put_u64_le(self.last_index.get());
        buffer.put_slice(self.candidate.as_bytes());
    }

    /// Encodes the request into a new buffer.
    pub fn to_bytes(&self) -> Bytes {
        encoded(Self::LEN, |buffer| self.encode(buffer))
    }
}

const GRANTED: u8 = 1;
const EMPTY: u8 = 2;

/// The response to a [`VoteRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteResponse {
    /// The voter's term.
    pub term: Term,
    /// The voter.
    pub peer: PeerId,
    /// Whether the vote is granted.
    pub granted: bool,
    /// Whether the voter's log is empty. Such votes alone do not elect a leader.
    pub empty: bool,
}

impl VoteResponse {
    /// The encoded length in bytes.
    pub const LEN: usize = 8 + 8 + 1;

    /// Decodes a response in constant time, without allocating.
    ///
    /// # Errors
    /// [`WireError`] if the length is not 17 bytes, the peer id is zero, or an unknown flag is set,
    /// since such a vote is not safe to count.
    pub fn decode(message: &Bytes) -> Result<Self, WireError> {
        let mut reader = Reader::new("vote_response", message);
        let term = Term::new(reader.u64("term")?);
        let peer = reader.required_peer("peer")?;
        let flags = reader.u8("flags")?;
        if flags & !(GRANTED | EMPTY) != 0 {
            return Err(WireError {
                format: "vote_response",
                field: "flags",
                offset: 16,
                fault: Fault::Value { expected: "at most 3", found: u64::from(flags) },
            });
        }
        reader.end()?;
        Ok(Self { term, peer, granted: flags & GRANTED != 0, empty: flags & EMPTY != 0 })
    }

    /// The number of bytes that [`encode`](Self::encode) appends.
    pub const fn encoded_len(&self) -> usize {
        Self::LEN
    }

    /// Appends the response. Allocates only to grow `buffer`, at most once.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        buffer.reserve(Self::LEN);
        buffer.put_u64_le(self.term.get());
        buffer.put_slice(self.peer.as_bytes());
        let granted = if self.granted { GRANTED } else { 0 };
        let empty = if self.empty { EMPTY } else { 0 };
        buffer.put_u8(granted | empty);
    }

    /// Encodes the response into a new buffer.
    pub fn to_bytes(&self) -> Bytes {
        encoded(Self::LEN, |buffer| self.encode(buffer))
    }
}
