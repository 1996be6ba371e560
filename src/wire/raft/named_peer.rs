//! The one server that something is about: eight bytes.
//!
//! The data of entries that add a peer, remove one or hand leadership over, and what a member sends to its leader
//! that wants one removed. Upstream: `EntryAddPeer`, `EntryRemovePeer`, `EntryLeaderTransfer` and
//! `ForwardProposal` in `server/raft.go`.

use bytes::Bytes;

use crate::ids::PeerId;
use crate::wire::codec::buffer::Buffer;
use crate::wire::codec::reader::Reader;
use crate::wire::error::WireError;

const FORMAT: &str = "peer";

/// A server that is to be added, to be removed or to lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NamedPeer(pub PeerId);

impl NamedPeer {
    /// Bytes of every such message.
    pub const LEN: usize = 8;

    /// Reads a peer. Takes no memory.
    ///
    /// # Errors
    /// [`WireError`] unless there are eight bytes that name somebody.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new(FORMAT, bytes);
        let peer = reader.required_peer("peer")?;
        reader.end()?;
        Ok(Self(peer))
    }

    /// How many bytes [`encode`](Self::encode) appends.
    pub const fn encoded_len(&self) -> usize {
        Self::LEN
    }

    /// Appends the peer, with one growth at most.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        buffer.extend_from_slice(self.0.as_bytes());
    }

    /// The peer in a buffer of its own.
    pub fn to_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(self.0.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_eight_bytes_that_name_somebody() {
        let peer = NamedPeer(PeerId::from_name("n1"));
        let bytes = peer.to_bytes();
        assert_eq!(bytes, b"fjFyEjc1"[..]);
        assert_eq!(NamedPeer::decode(&bytes), Ok(peer));
        let mut buffer = alloc::vec::Vec::from(*b"before");
        peer.encode(&mut buffer);
        assert_eq!((&buffer[6..], peer.encoded_len()), (&bytes[..], bytes.len()));
        for bad in [&b""[..], b"fjFyEjc", b"fjFyEjc12", &[0; 8]] {
            assert!(NamedPeer::decode(bad).is_err(), "{bad:?}");
        }
    }
}
