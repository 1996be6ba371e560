//! The deleted streams of which another server may still run a replica.
//!
//! Invariant: each deletion in the applied log is listed here, or covered by a later entry that
//! stands for any stream, until the leases show that it needs no entry.

use alloc::string::String;
use alloc::vec::Vec;

use super::assignments::StreamKey;
use crate::ids::{Index, PeerId};
use crate::subject::collide;
use crate::time::Duration;
use crate::wire::{StorageType, StreamAssignment};

/// Maximum entries. One for any stream then replaces them.
const MAX_PENDING: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Deletions {
    /// The last record, applied in this run or possibly in an earlier one, that may delete a stream.
    pub(crate) last: Index,
    /// The same for a stream in memory.
    pub(crate) last_in_memory: Index,
    pub(crate) pending: Vec<Deletion>,
}

#[derive(Debug)]
pub(crate) struct Deletion {
    pub(crate) index: Index,
    /// `None` stands for any stream: a snapshot does not show what was deleted.
    pub(crate) stream: Option<DeletedStream>,
    /// The time since a quorum of the meta group is known to have applied the deletion.
    pub(crate) known_for: Duration,
}

#[derive(Debug)]
pub(crate) struct DeletedStream {
    key: StreamKey,
    subjects: Vec<String>,
    /// The servers that may have a replica.
    pub(crate) servers: Vec<PeerId>,
    /// The fewest of them that can acknowledge a message.
    pub(crate) quorum: usize,
}

impl Deletions {
    /// Notes that record `index` deletes a stream, or that a snapshot ends there.
    pub(super) fn note(&mut self, index: Index, mut stream: Option<&StreamAssignment>) {
        self.last = self.last.max(index);
        if stream.is_none_or(|it| it.config.storage == StorageType::Memory) {
            self.last_in_memory = self.last_in_memory.max(index);
        }
        if self.pending.len() >= MAX_PENDING {
            (self.pending, stream) = (Vec::new(), None);
        }
        let stream = stream.map(|stream @ StreamAssignment { group, config, .. }| DeletedStream {
            key: StreamKey::of_stream(stream),
            subjects: config.subjects.clone(),
            servers: [&group.peers[..], &group.let_go.peers].concat(),
            // Only the group's own log shows how far a change of its members has come.
            quorum: if group.resizes == 0 { group.peers.len() / 2 + 1 } else { 1 },
        });
        self.pending.push(Deletion { index, stream, known_for: Duration::ZERO });
    }

    /// The pending deletions of streams that had this name or one of these subjects.
    pub(crate) fn predecessors(&self, key: &StreamKey, subjects: &[String]) -> Vec<Index> {
        let overlaps = |old: &String| subjects.iter().any(|it| collide(it.as_ref(), old.as_ref()));
        let precedes = |old: &DeletedStream| {
            old.key == *key || old.key.account == key.account && old.subjects.iter().any(overlaps)
        };
        let found = self.pending.iter().filter(|it| it.stream.as_ref().is_none_or(precedes));
        found.map(|deletion| deletion.index).collect()
    }

    /// Whether the deletion in this record is pending.
    pub(crate) fn is_pending(&self, index: Index) -> bool {
        self.pending.iter().any(|it| it.index == index || it.stream.is_none() && it.index > index)
    }
}
