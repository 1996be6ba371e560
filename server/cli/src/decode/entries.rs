//! Short descriptions of log entries.

use bytes::Bytes;
use jetwake::wire::{
    ConsumerAssignment, ConsumerOp, Entry, EntryKind, Op, PeerState, StreamAssignment, StreamOp,
};

use super::bounded::BoundedMap;
use super::limits::limits;
use super::summary::{consumer_assignment, consumer_step, operation, printable};

/// Describes entries, and remembers the stream assignments among them.
#[derive(Debug, Default)]
pub(super) struct EntryDescriber {
    /// The group of each stream, keyed by the stream's sync subject.
    syncs: BoundedMap<String, String>,
}

impl EntryDescriber {
    /// Describes the first few entries and counts the rest.
    pub(super) fn describe_all(&mut self, entries: &[Entry]) -> String {
        const SHOWN: usize = 3;
        let mut descriptions: Vec<String> =
            entries.iter().take(SHOWN).map(|entry| self.describe(entry)).collect();
        if entries.len() > SHOWN {
            descriptions.push(format!("{} more", entries.len() - SHOWN));
        }
        descriptions.join(", ")
    }

    /// Describes one entry: its operation, the membership, or the size of a snapshot.
    pub(super) fn describe(&mut self, entry: &Entry) -> String {
        match entry.kind {
            EntryKind::Normal => self.data(&entry.data),
            EntryKind::PeerState => match PeerState::decode(&entry.data, &limits()) {
                Ok(state) => format!("{} members", state.peers.len()),
                Err(error) => error.to_string(),
            },
            EntryKind::AddPeer => format!("add {}", entry.data.escape_ascii()),
            EntryKind::RemovePeer => format!("remove {}", entry.data.escape_ascii()),
            EntryKind::LeaderTransfer => {
                format!("leadership transfer to {}", entry.data.escape_ascii())
            }
            EntryKind::Snapshot | EntryKind::OldSnapshot => {
                format!("snapshot of {} bytes", entry.data.len())
            }
            EntryKind::Unknown(kind) => format!("entry of unknown type {kind}"),
        }
    }

    /// Describes the data of a normal entry.
    pub(super) fn data(&mut self, data: &Bytes) -> String {
        let limits = limits();
        let Ok(op) = Op::of(data) else { return "empty entry".to_owned() };
        let described = match op {
            Op::AssignStream | Op::UpdateStream | Op::RemoveStream | Op::StreamResized => {
                StreamAssignment::decode(data, &limits).map(|it| self.stream_assignment(op, it))
            }
            Op::AssignConsumer
            | Op::AssignCompressedConsumer
            | Op::RemoveConsumer
            | Op::ConsumerResized => {
                ConsumerAssignment::decode(data, &limits).map(|it| consumer_assignment(data, &it))
            }
            Op::Delivered
            | Op::Acks
            | Op::Skip
            | Op::AddPendingRequest
            | Op::RemovePendingRequest
            | Op::ResetSequence => ConsumerOp::decode(data).map(|step| consumer_step(&step)),
            _ => StreamOp::decode(data, &limits).map(|op| operation(&op)),
        };
        // Groups outside JetStream have their own entry formats.
        described.unwrap_or_else(|_| format!("{} bytes", data.len()))
    }

    fn stream_assignment(&mut self, op: Op, assignment: StreamAssignment) -> String {
        let name = printable(&assignment.config.name);
        let what = match op {
            Op::UpdateStream => "update",
            Op::RemoveStream => "removal",
            Op::StreamResized => "resize completion",
            _ => "assignment",
        };
        let descriptions =
            format!("{what} of stream {name} to {}", printable(&assignment.group.name));
        self.syncs.insert(assignment.sync, assignment.group.name);
        descriptions
    }

    /// The group of the stream that serves catchups on `subject`.
    pub(super) fn group_for_sync_subject(&self, subject: &str) -> Option<&String> {
        self.syncs.get(subject)
    }
}
