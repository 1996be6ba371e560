//! The elections that a log has passed through. They prove that one log continues another.
//!
//! Restored servers can use a term again, so each leader gives its term an id, in its first record. A snapshot
//! encloses its peer state in a list of the last elections. Little-endian: a marker, their number, each one's
//! term, first index and id, the length of the peer state, and the peer state.
//!
//! A list claims that its replica has everything of these elections. A replica that gives up data therefore
//! appends a new id, with which the list begins again.

use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

use crate::ids::{Index, Term};
use crate::wire::EntryKind;

/// Begins a list, where a plain peer state has its cluster size.
const MARKER: [u8; 4] = [0xFF; 4];
const ELECTION_BYTES: usize = 24;

/// The start of one term in one log, or of the part of a term that follows a loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Election {
    pub(crate) term: Term,
    /// The index of its first record.
    pub(crate) first: Index,
    /// Tells it from any other election in that term; zero if its leader has given none.
    pub(crate) id: u64,
}

/// The last elections of a log, oldest first and without a gap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Elections(Vec<Election>);

impl Election {
    /// The kind of the entry with a term's id.
    pub(crate) const ENTRY: EntryKind = EntryKind::Unknown(0xC1);

    /// An id from a number that is unique apart from its lowest bit. That bit says whether it follows a loss.
    pub(crate) fn id(unique: u64, follows_loss: bool) -> u64 {
        (unique & !1).max(2) | u64::from(follows_loss)
    }

    pub(crate) const fn follows_loss(&self) -> bool {
        self.id & 1 == 1
    }
}

impl Elections {
    /// Maximum elections in a list.
    pub(crate) const MAX: usize = 64;
    /// Maximum bytes that a list adds to a peer state.
    pub(crate) const MAX_BYTES: usize = MARKER.len() + 1 + Self::MAX * ELECTION_BYTES + 4;

    pub(crate) const fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds those of these elections that follow the last one. Drops those before a loss, and the oldest beyond
    /// the limit.
    pub(crate) fn extend(&mut self, elections: impl Iterator<Item = Election>) {
        for election in elections {
            if election.follows_loss() {
                self.0.clear();
            }
            if self.0.last().map_or(election.id != 0, |last| last.term < election.term) {
                self.0.push(election);
            }
        }
        self.0.drain(..self.0.len().saturating_sub(Self::MAX));
    }

    /// The id of a term's election, and the first index of the next term; `None` if that id is unknown.
    pub(crate) fn of(&self, term: Term) -> Option<(u64, Option<Index>)> {
        let at = self.0.iter().position(|it| it.term == term && it.id != 0)?;
        Some((self.0[at].id, self.0.get(at + 1).map(|next| next.first)))
    }

    /// Whether both lists have an election that began after this record.
    pub(crate) fn share_one_after(&self, other: &Self, index: Index) -> bool {
        self.0.iter().any(|it| it.id != 0 && it.first > index && other.0.contains(it))
    }

    /// Encloses an encoded peer state. An empty list adds nothing.
    pub(crate) fn around(&self, peer_state: &Bytes) -> Bytes {
        if self.is_empty() {
            return peer_state.clone();
        }
        let mut bytes = MARKER.to_vec();
        bytes.put_u8(self.len() as u8);
        for Election { term, first, id } in &self.0 {
            [term.get(), first.get(), *id].into_iter().for_each(|field| bytes.put_u64_le(field));
        }
        bytes.put_u32_le(peer_state.len() as u32);
        bytes.put_slice(peer_state);
        bytes.into()
    }

    /// Reads a list and the peer state in it; `None` if the bytes are no list.
    fn decode(bytes: &[u8]) -> Option<(&[u8], Self)> {
        let (count, rest) = bytes.strip_prefix(&MARKER)?.split_first()?;
        let count = usize::from(*count);
        let (elections, rest) = rest.split_at_checked(count * ELECTION_BYTES)?;
        let (length, peer_state) = rest.split_first_chunk()?;
        let read = |bytes: &[u8; ELECTION_BYTES]| {
            let mut fields = &bytes[..];
            let [term, first, id] = [(); 3].map(|()| fields.get_u64_le());
            Election { term: Term::new(term), first: Index::new(first), id }
        };
        let fits = (1..=Self::MAX).contains(&count)
            && u32::from_le_bytes(*length) as usize == peer_state.len();
        fits.then(|| (peer_state, Self(elections.as_chunks().0.iter().map(read).collect())))
    }

    /// Splits the field of a snapshot into the peer state that nats-server has too, and the list.
    pub(crate) fn split(field: &[u8]) -> (&[u8], Self) {
        Self::decode(field).unwrap_or_else(|| (field, Self::default()))
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::ids::PeerId;
    use crate::limits::Limits;
    use crate::wire::PeerState;

    fn list(elections: impl IntoIterator<Item = (u64, u64)>) -> Elections {
        let election =
            |(term, id)| Election { term: Term::new(term), first: Index::new(term * 10), id };
        let mut list = Elections::default();
        list.extend(elections.into_iter().map(election));
        list
    }

    #[test]
    fn a_list_encloses_a_peer_state_without_changing_it() {
        let peers = vec![PeerId::from_name("n1")];
        let state = PeerState { cluster_size: 1, peers, ..PeerState::default() };
        let (members, elections) = (state.to_bytes(), list([(2, 6)]));
        let bytes = elections.around(&members);
        let fields = [2_u64, 20, 6].map(u64::to_le_bytes);
        assert_eq!(
            bytes,
            [&MARKER[..], &[1], fields.as_flattened(), &[18, 0, 0, 0], &members].concat()
        );
        assert_eq!(Elections::split(&bytes), (&members[..], elections));
        assert_eq!(PeerState::decode(&bytes, &Limits::default()), Ok(state));
        assert!(PeerState::decode(&bytes.slice(..bytes.len() - 1), &Limits::default()).is_err());
        assert_eq!(list([(2, 0)]).around(&members), members);
    }

    #[test]
    fn a_term_without_an_id_proves_nothing_but_ends_the_one_before() {
        let elections = list([(1, 4), (2, 0), (3, 6), (3, 8)]);
        let found = [1, 2, 3].map(|term| elections.of(Term::new(term)));
        assert_eq!(found, [Some((4, Some(Index::new(20)))), None, Some((6, None))]);
        let long = list((1..=100).map(|term| (term, term * 2)));
        assert_eq!((long.len(), long.of(Term::new(36))), (Elections::MAX, None));
    }

    #[test]
    fn a_loss_begins_the_list_again_also_within_a_term() {
        let (before, after) = (Election::id(5, false), Election::id(8, true));
        assert_eq!(list([(1, 2), (2, before), (2, after), (3, 6)]), list([(2, after), (3, 6)]));
    }
}
