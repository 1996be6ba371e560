//! The file that persists a member's term and vote.
//!
//! Upstream: `writeTermVote` in `server/raft.go`, file `tav.idx`: the term, followed by the peer
//! voted for, if any.

use bytes::Bytes;

use crate::ids::{PeerId, Term};
use crate::wire::codec::buffer::{Buffer, encoded};
use crate::wire::codec::reader::Reader;
use crate::wire::error::WireError;

/// A member's current term and its vote in that term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TermAndVote {
    /// The highest term seen.
    pub term: Term,
    /// The candidate voted for in this term.
    pub vote: Option<PeerId>,
}

impl TermAndVote {
    /// Decodes the file, which has 8 bytes without a vote and 16 with one. Takes constant time and
    /// does not allocate.
    ///
    /// # Errors
    /// [`WireError`] for any other length (nats-server reads a short file as term zero, which could
    /// let a member vote twice), or if the vote is an all-zero peer id.
    pub fn decode(file: &Bytes) -> Result<Self, WireError> {
        let mut reader = Reader::new("term_and_vote", file);
        let term = Term::new(reader.u64("term")?);
        let vote = match reader.left() {
            0 => None,
            _ => Some(reader.required_peer("vote")?),
        };
        reader.end()?;
        Ok(Self { term, vote })
    }

    /// The number of bytes that [`encode`](Self::encode) appends.
    pub const fn encoded_len(&self) -> usize {
        if self.vote.is_some() { 16 } else { 8 }
    }

    /// Appends the file. Allocates only to grow `buffer`, at most once.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        buffer.reserve(self.encoded_len());
        buffer.put_u64_le(self.term.get());
        if let Some(vote) = &self.vote {
            buffer.put_slice(vote.as_bytes());
        }
    }

    /// Encodes the file into a new buffer.
    pub fn to_bytes(&self) -> Bytes {
        encoded(self.encoded_len(), |buffer| self.encode(buffer))
    }
}
