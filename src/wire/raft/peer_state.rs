//! A group's membership.
//!
//! Upstream: `peerState` in `server/raft.go`. Little-endian: cluster size, count, peers, and the
//! state of the JetStream domain, which old servers omit.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::ids::PeerId;
use crate::limits::Limits;
use crate::wire::Elections;
use crate::wire::codec::buffer::{Buffer, encoded};
use crate::wire::codec::reader::Reader;
use crate::wire::error::{Fault, WireError};

const FORMAT: &str = "peer_state";

/// Whether a group's JetStream domain extends over leaf nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DomainState {
    /// Not determined yet.
    #[default]
    Undetermined,
    /// The domain is extended.
    Extended,
    /// The domain is not extended.
    NotExtended,
    /// A state from a newer server, preserved so that it can be forwarded.
    Unknown(u16),
}

impl DomainState {
    /// Converts a wire value to a state.
    pub const fn from_u16(number: u16) -> Self {
        match number {
            0 => Self::Undetermined,
            1 => Self::Extended,
            2 => Self::NotExtended,
            unknown => Self::Unknown(unknown),
        }
    }

    /// The wire value of this state.
    pub const fn as_u16(self) -> u16 {
        match self {
            Self::Undetermined => 0,
            Self::Extended => 1,
            Self::NotExtended => 2,
            Self::Unknown(number) => number,
        }
    }
}

/// A group's members and its expected size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerState {
    /// The expected number of members, which determines the quorum. It usually exceeds
    /// `peers.len()` while a group forms. A smaller value is accepted too, as in nats-server.
    pub cluster_size: u32,
    /// The members, without duplicates.
    pub peers: Vec<PeerId>,
    /// The state of the JetStream domain.
    pub domain: DomainState,
}

impl PeerState {
    /// Decodes a peer state. Allocates eight bytes per peer, for at most `limits.members` peers.
    ///
    /// An omitted domain decodes as undetermined, and is included when the state is re-encoded. The
    /// list of elections that encloses it in jetwake's snapshots is left out.
    ///
    /// # Errors
    /// [`WireError`] if the length does not match the count, there are too many peers, a peer id is
    /// zero or duplicated (nats-server counts a duplicate twice), or there are trailing bytes.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        let bytes = &bytes.slice_ref(Elections::split(bytes).0);
        let mut reader = Reader::new(FORMAT, bytes);
        let cluster_size = reader.u32("cluster size")?;
        let count = u64::from(reader.u32("count")?);
        let limit = limits.members as u64;
        if count > limit {
            return Err(reader.error("count", Fault::TooLarge { limit, found: count }));
        }
        let expected = count * 8;
        if expected > reader.left() as u64 {
            return Err(reader.error("peers", Fault::Short { expected, found: reader.left() }));
        }
        let mut peers = Vec::with_capacity(count as usize);
        for _ in 0..count {
            let peer = reader.required_peer("peers")?;
            if peers.contains(&peer) {
                return Err(reader.error("peers", Fault::Text("each peer once")));
            }
            peers.push(peer);
        }
        let domain = match reader.left() {
            0 => DomainState::Undetermined,
            _ => DomainState::from_u16(reader.u16("domain")?),
        };
        reader.end()?;
        Ok(Self { cluster_size, peers, domain })
    }

    /// The number of bytes that [`encode`](Self::encode) appends.
    pub fn encoded_len(&self) -> usize {
        4 + 4 + 8 * self.peers.len() + 2
    }

    /// Appends the state. Allocates only to grow `buffer`, at most once.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        buffer.reserve(self.encoded_len());
        buffer.put_u32_le(self.cluster_size);
        // Overflowing the cast would take 32 GiB of peers.
        buffer.put_u32_le(self.peers.len() as u32);
        for peer in &self.peers {
            buffer.put_slice(peer.as_bytes());
        }
        buffer.put_u16_le(self.domain.as_u16());
    }

    /// Encodes the state into a new buffer.
    pub fn to_bytes(&self) -> Bytes {
        encoded(self.encoded_len(), |buffer| self.encode(buffer))
    }
}
