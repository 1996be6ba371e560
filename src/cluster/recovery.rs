//! Stages the meta group's log after a restart, before any stream or consumer starts.
//!
//! Invariant: only the net result takes effect. A stream that was created and then removed is never
//! started; one that was removed and recreated is removed first, then created. An operation on a
//! stream that does not exist at that point of the log is ignored, as on a running server.
//!
//! Upstream: `recoveryUpdates` and `collectStreamAndConsumerChanges` in
//! `server/jetstream_cluster.go`.

use alloc::string::String;
use alloc::vec::Vec;

use super::assignments::{
    Assignments, Change, StreamKey, keyed, name_and_group, names_and_groups, resize,
};
use crate::ids::PeerId;
use crate::internal::sorted::SortedMap;
use crate::wire::{ConsumerAssignment, MetaOp, MetaSnapshot, RaftGroup, StreamAssignment};

type Consumers = SortedMap<StreamKey, SortedMap<String, ConsumerAssignment>>;

/// Staged operations of the meta group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    removed_streams: SortedMap<StreamKey, StreamAssignment>,
    removed_consumers: Consumers,
    added_streams: SortedMap<StreamKey, StreamAssignment>,
    updated_streams: SortedMap<StreamKey, StreamAssignment>,
    updated_consumers: Consumers,
}

impl Recovery {
    /// Stages one operation of the log. Returns it as the error if it is not a meta operation.
    pub fn stage(&mut self, op: MetaOp) -> Result<(), MetaOp> {
        match op {
            MetaOp::AssignStream(stream) => {
                let key = StreamKey::of_stream(&stream);
                self.updated_streams.remove(&key);
                self.added_streams.insert(key, replayed_stream(*stream));
            }
            MetaOp::UpdateStream(stream) => {
                let key = StreamKey::of_stream(&stream);
                if self.exists(&key) {
                    self.updated_streams.insert(key, replayed_stream(*stream));
                }
            }
            MetaOp::RemoveStream(stream) => self.remove_stream(replayed_stream(*stream)),
            MetaOp::AssignConsumer(consumer) => self.assign_consumer(*consumer),
            MetaOp::RemoveConsumer(consumer) => {
                let key = StreamKey::of_consumer(&consumer);
                let name = consumer.name.clone();
                if let Some(updated) = self.updated_consumers.get_mut(&key)
                    && let Some(existing) = updated.get(&name)
                {
                    if existing.group.name != consumer.group.name {
                        return Ok(());
                    }
                    updated.remove(&name);
                }
                let removed = self.removed_consumers.entry(key).or_default();
                removed.entry(name).or_insert_with(|| replayed_consumer(*consumer));
            }
            MetaOp::StreamResized(stream) => {
                // Resize the latest staged assignment, whether from an update or a snapshot.
                let key = StreamKey::of_stream(&stream);
                let staged = self.updated_streams.get_mut(&key);
                if let Some(existing) = staged.or_else(|| self.added_streams.get_mut(&key)) {
                    resize(&mut existing.group, &stream.group);
                }
            }
            MetaOp::ConsumerResized(consumer) => {
                // The assignment that began the resize is staged too, by an entry or a snapshot.
                let staged = self.updated_consumers.get_mut(&StreamKey::of_consumer(&consumer));
                if let Some(existing) = staged.and_then(|staged| staged.get_mut(&consumer.name)) {
                    resize(&mut existing.group, &consumer.group);
                }
            }
            unknown => return Err(unknown),
        }
        Ok(())
    }

    /// Whether an entry or a snapshot has staged this stream so far.
    fn exists(&self, key: &StreamKey) -> bool {
        self.added_streams.contains_key(key) || self.updated_streams.contains_key(key)
    }

    fn assign_consumer(&mut self, consumer: ConsumerAssignment) {
        let key = StreamKey::of_consumer(&consumer);
        if !self.exists(&key) {
            return;
        }
        let updated = self.updated_consumers.entry(key).or_default();
        updated.insert(consumer.name.clone(), replayed_consumer(consumer));
    }

    /// Stages a stream's removal, and discards everything staged for it before.
    fn remove_stream(&mut self, stream: StreamAssignment) {
        let key = StreamKey::of_stream(&stream);
        self.added_streams.remove(&key);
        self.updated_streams.remove(&key);
        self.updated_consumers.remove(&key);
        self.removed_consumers.remove(&key);
        self.removed_streams.insert(key, stream);
    }

    /// Stages the difference between the existing assignments and a snapshot.
    pub fn stage_snapshot(&mut self, existing: &Assignments, snapshot: MetaSnapshot) {
        let next = keyed(snapshot);
        for (key, assigned) in existing.streams() {
            match next.get(key) {
                None => self.remove_stream(replayed_stream(assigned.assignment.clone())),
                Some(stream) => {
                    let next = names_and_groups(&stream.consumers);
                    for consumer in assigned.consumers().map(|one| &one.assignment) {
                        if !next.contains(&name_and_group(consumer)) {
                            let removed = self.removed_consumers.entry(key.clone()).or_default();
                            let gone = replayed_consumer(consumer.clone());
                            removed.insert(consumer.name.clone(), gone);
                        }
                    }
                }
            }
        }
        for (key, stream) in next {
            let staged = match existing.stream(&key) {
                Some(_) => &mut self.updated_streams,
                None => &mut self.added_streams,
            };
            staged.insert(key, replayed_stream(stream.stream));
            for consumer in stream.consumers {
                self.assign_consumer(consumer);
            }
        }
    }

    /// Applies the net result in this order: consumer removals, stream removals, stream creations,
    /// stream updates, consumer assignments.
    pub fn finish(self, assignments: &mut Assignments) -> Vec<Change> {
        let mut changes = Vec::new();
        for consumer in self.removed_consumers.into_values().flat_map(SortedMap::into_values) {
            changes.extend(assignments.remove_consumer(&consumer));
        }
        for key in self.removed_streams.into_keys() {
            changes.extend(assignments.remove_stream(&key));
        }
        for stream in self.added_streams.into_values() {
            changes.push(assignments.assign_stream(stream));
        }
        for stream in self.updated_streams.into_values() {
            changes.extend(assignments.update_stream(stream));
        }
        for consumer in self.updated_consumers.into_values().flat_map(SortedMap::into_values) {
            changes.extend(assignments.assign_consumer(consumer));
        }
        changes
    }

    /// Streams to be removed.
    pub fn removed_streams(&self) -> impl Iterator<Item = &StreamKey> {
        self.removed_streams.keys()
    }

    /// Streams to be created.
    pub fn added_streams(&self) -> impl Iterator<Item = &StreamAssignment> {
        self.added_streams.values()
    }

    /// Streams to be updated.
    pub fn updated_streams(&self) -> impl Iterator<Item = &StreamAssignment> {
        self.updated_streams.values()
    }

    /// Consumers of a stream to be removed.
    pub fn removed_consumers(&self, key: &StreamKey) -> impl Iterator<Item = &ConsumerAssignment> {
        self.removed_consumers.get(key).into_iter().flat_map(SortedMap::values)
    }

    /// Consumers of a stream to be created or updated.
    pub fn updated_consumers(&self, key: &StreamKey) -> impl Iterator<Item = &ConsumerAssignment> {
        self.updated_consumers.get(key).into_iter().flat_map(SortedMap::values)
    }
}

/// Strips what applies only to a first assignment: the restore state, the preferred leader and the
/// scale-up flag.
fn replayed_stream(stream: StreamAssignment) -> StreamAssignment {
    StreamAssignment { restore: None, group: replayed_group(&stream.group), ..stream }
}

fn replayed_consumer(consumer: ConsumerAssignment) -> ConsumerAssignment {
    ConsumerAssignment { group: replayed_group(&consumer.group), ..consumer }
}

fn replayed_group(group: &RaftGroup) -> RaftGroup {
    const NO_PREFERENCE: Option<PeerId> = None;
    RaftGroup { preferred: NO_PREFERENCE, scale_up: false, ..group.clone() }
}
