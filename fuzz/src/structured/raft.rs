//! Checks of what the members of a group say to each other and keep.

use arbitrary::{Result, Unstructured};
use bytes::{Bytes, BytesMut};
use jetwake::ids::GroupName;
use jetwake::limits::Limits;
use jetwake::wire::{
    AppendEntry, AppendEntryBuilder, DomainState, EntryKind, PeerState, RaftSnapshot, SnapshotId,
    SnapshotTransfer, TransferMessage,
};

use super::values::{any_peer, field, index, number, peer, rest, term};

/// Entries put in must come out.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn append_entry(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
    let (leader, current, commit) = (any_peer(u)?, term(u)?, index(u)?);
    let (previous, leader_term) = ((term(u)?, index(u)?), term(u)?);
    let mut builder = AppendEntryBuilder::new();
    let mut put = Vec::new();
    while !u.is_empty() {
        let kind = EntryKind::from_u8(u.arbitrary()?);
        let data = field(u)?;
        assert!(builder.push(kind, &data), "a few entries fit");
        put.push((kind, data));
    }
    let message = builder.finish(leader, current, commit, previous.0, previous.1, leader_term);
    let decoded = AppendEntry::decode(&message).expect("what was built decodes");
    let found: Vec<_> = decoded.entries.iter().map(|entry| (entry.kind, entry.data)).collect();
    assert_eq!(found, put);
    assert_eq!((decoded.leader, decoded.term, decoded.commit), (leader, current, commit));
    assert_eq!((decoded.previous_term, decoded.previous_index), previous);
    assert_eq!(decoded.leader_term, leader_term);
    Ok(())
}

/// Members put in must come out.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn peer_state(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
    let (cluster_size, domain) = (u.arbitrary()?, DomainState::from_u16(u.arbitrary()?));
    let mut peers = Vec::new();
    while let Ok(Some(peer)) = any_peer(u) {
        if !peers.contains(&peer) && peers.len() < Limits::default().members {
            peers.push(peer);
        }
        if u.is_empty() {
            break;
        }
    }
    let state = PeerState { cluster_size, peers, domain };
    assert_eq!(PeerState::decode(&state.to_bytes(), &Limits::default()), Ok(state));
    Ok(())
}

/// A sealed snapshot must open, and no longer once a bit of it has changed.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn raft_snapshot(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
    let bit = u.arbitrary::<u64>()?;
    let group = GroupName::new("TESTGROUP").expect("visible characters without a dot");
    let snapshot = RaftSnapshot {
        last_term: term(u)?,
        last_index: index(u)?,
        peer_state: field(u)?,
        data: Bytes::copy_from_slice(rest(u)?),
    };
    let file = snapshot.to_bytes(&group);
    assert_eq!(RaftSnapshot::decode(&file, &group).as_ref(), Ok(&snapshot));
    let mut spoilt = BytesMut::from(&file[..]);
    let bit = (bit % (8 * spoilt.len() as u64)) as usize;
    spoilt[bit / 8] ^= 1 << (bit % 8);
    assert!(RaftSnapshot::decode(&spoilt.freeze(), &group).is_err(), "bit {bit} went unnoticed");
    Ok(())
}

/// A message about a snapshot in parts put in must come out.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn snapshot_transfer(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
    let snapshot =
        SnapshotId { index: index(u)?, term: term(u)?, length: number(u)?, seal: u.arbitrary()? };
    let message = SnapshotTransfer {
        sender: peer(u)?,
        term: term(u)?,
        snapshot,
        says: match u.arbitrary::<u8>()? % 3 {
            0 => TransferMessage::Offer { part: number(u)? },
            1 => TransferMessage::Ask { offset: number(u)?, bytes: number(u)? },
            _ => TransferMessage::Part { offset: number(u)?, bytes: rest(u)?.to_vec().into() },
        },
    };
    let bytes = message.to_bytes();
    assert!(SnapshotTransfer::is_one(&bytes));
    assert_eq!(SnapshotTransfer::decode(&bytes), Ok(message));
    Ok(())
}
