//! Reads from the stored snapshots and logs which servers hold a group, while no node runs.
//!
//! Corrupt data is passed over. Every function fails only for another kind of read error.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use jetwake::event::Failure;
use jetwake::ids::GroupName;
use jetwake::limits::Limits;
use jetwake::wire::{
    AppendEntry, ClientInfo, EntryKind, MetaOp, MetaSnapshot, NamedPeer, PeerState, RaftGroup,
    RaftSnapshot, StreamAssignment,
};

use crate::reader::{Reader, Source};
use crate::segment::Extent;
use crate::state::{ASIDE, Group, State};

/// Returns `None` for corrupt data.
pub(crate) fn read(reader: &mut Reader, extent: Extent) -> Result<Option<Bytes>, Failure> {
    match reader.read(&Source { extent, staged: None }, &String::new) {
        Err(Failure::Damaged(_)) => Ok(None),
        read => read.map(Some),
    }
}

/// The records after an index, with `None` for each corrupt one.
pub(crate) fn records_after(
    reader: &mut Reader,
    group: &Group,
    index: u64,
) -> impl Iterator<Item = Result<Option<AppendEntry>, Failure>> {
    let records = group.log.iter().skip(index.saturating_sub(group.before) as usize);
    records.map(|it| Ok(read(reader, it.data)?.and_then(|it| AppendEntry::decode(&it).ok())))
}

/// A group's snapshot, unless it is corrupt.
pub(crate) fn snapshot(
    reader: &mut Reader,
    group: &Group,
) -> Result<Option<RaftSnapshot>, Failure> {
    let mut file = Vec::new();
    for (_, chunk) in group.chunks(false).iter().flat_map(|chunks| &chunks.0) {
        file.extend_from_slice(&read(reader, *chunk)?.unwrap_or_default());
    }
    // The hash covers the name that the group had before it was set aside.
    let name = group.name.split(ASIDE).next().and_then(|name| GroupName::new(name).ok());
    Ok(name.and_then(|name| RaftSnapshot::decode(&file.into(), &name).ok()))
}

pub(crate) fn snapshot_index(group: &Group) -> u64 {
    group.snapshot.as_ref().map_or(0, |(index, _)| *index)
}

/// The members at the end of a group's log, if its readable data names them.
pub(crate) fn peer_state(reader: &mut Reader, group: &Group) -> Result<Option<PeerState>, Failure> {
    let decode = |bytes: &Bytes| PeerState::decode(bytes, &Limits::default()).ok();
    let first = group.chunks(false).and_then(|chunks| chunks.0.first());
    let head = first.map(|(_, chunk)| read(reader, *chunk)).transpose()?.flatten();
    let mut state = head.and_then(|head| {
        // The term and the index precede the length of the peer state.
        let mut rest = head.get(16..)?;
        let length = rest.try_get_u32_le().ok()?;
        decode(&head.slice_ref(rest.get(..length as usize)?))
    });
    for record in records_after(reader, group, snapshot_index(group)) {
        for entry in record?.iter().flat_map(|record| &record.entries) {
            if entry.kind == EntryKind::PeerState {
                state = decode(&entry.data);
            } else if matches!(entry.kind, EntryKind::AddPeer | EntryKind::RemovePeer)
                && let (Some(state), Ok(NamedPeer(peer))) =
                    (&mut state, NamedPeer::decode(&entry.data))
            {
                state.peers.retain(|other| *other != peer);
                match entry.kind {
                    EntryKind::AddPeer => state.peers.push(peer),
                    _ => state.cluster_size = state.cluster_size.saturating_sub(1),
                }
            }
        }
    }
    Ok(state)
}

/// The groups that the meta group's snapshot and log assign. A removal in the log may not be
/// committed, and the node erases its group once it is, so removals do not count.
#[derive(Default)]
pub(crate) struct Assignments {
    /// The number of servers of each group.
    groups: BTreeMap<String, usize>,
    /// The account of each stream's group, unless it is the global one.
    accounts: BTreeMap<String, String>,
    /// Whether there is a meta group, and all its data is readable.
    complete: bool,
}

impl Assignments {
    pub(crate) fn read(reader: &mut Reader, state: &State) -> Result<Self, Failure> {
        let (mut this, limits) = (Self::default(), Limits::default());
        let Some(meta) = state.groups.values().find(|it| it.is_meta()) else { return Ok(this) };
        this.complete = meta.findings.is_empty() && meta.last() > 0;
        if meta.snapshot.is_some() {
            let snapshot =
                snapshot(reader, meta)?.and_then(|it| MetaSnapshot::decode(&it.data, &limits).ok());
            this.complete &= snapshot.is_some();
            for stream in snapshot.into_iter().flat_map(|snapshot| snapshot.streams) {
                this.add_stream(stream.stream);
                stream.consumers.into_iter().for_each(|consumer| this.add(consumer.group));
            }
        }
        for record in records_after(reader, meta, snapshot_index(meta)) {
            let record = record?;
            this.complete &= record.is_some();
            for data in record.iter().flat_map(|it| it.entries.data_of(EntryKind::Normal)) {
                match MetaOp::decode(&data, &limits) {
                    Ok(
                        MetaOp::AssignStream(it)
                        | MetaOp::UpdateStream(it)
                        | MetaOp::StreamResized(it),
                    ) => this.add_stream(*it),
                    Ok(MetaOp::AssignConsumer(it) | MetaOp::ConsumerResized(it)) => {
                        this.add(it.group)
                    }
                    Ok(_) => {}
                    Err(_) => this.complete = false,
                }
            }
        }
        Ok(this)
    }

    fn add_stream(&mut self, stream: StreamAssignment) {
        let account = ClientInfo::account_of(stream.client.as_ref());
        if account != ClientInfo::GLOBAL_ACCOUNT {
            self.accounts.insert(stream.group.name.clone(), account.into());
        }
        self.add(stream.group);
    }

    /// The account of a stream, or of a copy that was set aside, unless it is the global one.
    pub(crate) fn account(&self, group: &Group) -> Option<&str> {
        self.accounts.get(group.name.split(ASIDE).next()?).map(String::as_str)
    }

    fn add(&mut self, group: RaftGroup) {
        self.groups.insert(group.name, group.peers.len());
    }

    /// The number of servers that a group is assigned to.
    pub(crate) fn replicas(&self, group: &Group) -> Option<usize> {
        self.groups.get(&group.name).copied()
    }

    /// Whether the meta group created this group, and is known to have no assignment for it.
    pub(crate) fn lack(&self, group: &Group) -> bool {
        self.complete && group.assigned && self.replicas(group).is_none()
    }
}
