//! A payload that consists of one eight-byte peer id.
//!
//! It is the data of entries that add a peer, remove a peer or transfer leadership, and of the
//! removal request that a member forwards to its leader. Upstream: `EntryAddPeer`,
//! `EntryRemovePeer`, `EntryLeaderTransfer` and `ForwardProposal` in `server/raft.go`.

use bytes::Bytes;

use crate::ids::PeerId;
use crate::wire::codec::buffer::Buffer;
use crate::wire::codec::reader::Reader;
use crate::wire::error::WireError;

const FORMAT: &str = "peer";

/// The server to add, remove or transfer leadership to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NamedPeer(pub PeerId);

impl NamedPeer {
    /// The encoded length in bytes.
    pub const LEN: usize = 8;

    /// Decodes a peer id without allocating.
    ///
    /// # Errors
    /// [`WireError`] if the length is not eight bytes or the id is zero.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new(FORMAT, bytes);
        let peer = reader.required_peer("peer")?;
        reader.end()?;
        Ok(Self(peer))
    }

    /// The number of bytes that [`encode`](Self::encode) appends.
    pub const fn encoded_len(&self) -> usize {
        Self::LEN
    }

    /// Appends the peer id. Grows `buffer` at most once.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        buffer.extend_from_slice(self.0.as_bytes());
    }

    /// Encodes the peer id into a new buffer.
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
