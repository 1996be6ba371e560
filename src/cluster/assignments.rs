//! The meta group's state: the configuration and servers of every stream and consumer.
//!
//! Invariant: an assignment is removed only by a removal that names it. An unsupported assignment
//! is kept offline. An unsupported consumer takes its stream offline too, because a stream that ran
//! without it might drop messages that the consumer still needs.
//!
//! Upstream: `processStreamAssignment`, `processUpdateStreamAssignment`, `processStreamRemoval`,
//! `processConsumerAssignment`, `processConsumerRemoval` and `applyMetaSnapshot` in
//! `server/jetstream_cluster.go`.

pub(crate) mod delta;

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;

use super::stream_index::StreamIndex;
use crate::ids::PeerId;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::wire::{
    ClientInfo, ConsumerAssignment, LetGo, MetaSnapshot, MetaStream, RaftGroup, StreamAssignment,
};

/// A stream's account and name, which identify it within a cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamKey {
    /// The owning account; the global account `$G` if no others exist.
    pub account: String,
    /// The stream name.
    pub name: String,
}

impl StreamKey {
    /// The key of an assignment's stream.
    pub fn of_stream(stream: &StreamAssignment) -> Self {
        let account = ClientInfo::account_of(stream.client.as_ref());
        Self { account: account.into(), name: stream.config.name.clone() }
    }

    /// The key of the stream that a consumer belongs to.
    pub fn of_consumer(consumer: &ConsumerAssignment) -> Self {
        let account = ClientInfo::account_of(consumer.client.as_ref());
        Self { account: account.into(), name: consumer.stream.clone() }
    }
}

/// An assigned stream and its consumers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assigned {
    /// The stream's configuration and group.
    pub assignment: StreamAssignment,
    /// Its consumers by name.
    consumers: SortedMap<String, Arc<AssignedConsumer>>,
    offline: Option<String>,
    /// The stream's size in a snapshot, in bytes, excluding its consumers.
    pub(super) bytes: usize,
}

/// An assigned consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AssignedConsumer {
    /// The consumer's configuration and group.
    pub assignment: ConsumerAssignment,
    offline: Option<String>,
    /// The consumer's size in a snapshot, in bytes.
    pub(super) bytes: usize,
}

impl Assigned {
    /// The reason, as reported to clients, why the stream must not run here; `None` if it may.
    ///
    /// The reason can change, but the stream stays offline until the node restarts, because the
    /// writes that it missed are unknown. nats-server does the same.
    pub fn offline(&self) -> Option<&str> {
        self.offline.as_deref()
    }

    /// Looks up a consumer by name.
    pub fn consumer(&self, name: &str) -> Option<&AssignedConsumer> {
        self.consumers.get(name).map(Arc::as_ref)
    }

    /// The consumers in name order. Counting them is O(1).
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = &AssignedConsumer> {
        self.consumers.values().map(Arc::as_ref)
    }

    /// The consumers from this name on.
    pub(super) fn consumers_from<'a>(
        &'a self,
        name: &str,
    ) -> impl Iterator<Item = &'a ConsumerAssignment> + Clone + use<'a> {
        let range = (Bound::Included(name), Bound::Unbounded);
        self.consumers.range::<str, _>(range).map(|(_, consumer)| &consumer.assignment)
    }

    /// The first consumer name that is greater than or equal to `name`.
    pub(super) fn consumer_from(&self, name: &str) -> Option<&str> {
        self.consumers_from(name).next().map(|consumer| consumer.name.as_str())
    }
}

impl AssignedConsumer {
    /// The reason, as reported to clients, why the consumer must not run here; `None` if it may.
    pub fn offline(&self) -> Option<&str> {
        self.offline.as_deref()
    }
}

/// A change made by a committed entry or a snapshot, for the code that runs streams and consumers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// A stream was created, or assigned again under the same name.
    StreamAssigned(StreamKey),
    /// A stream's configuration or servers changed.
    StreamUpdated(StreamKey),
    /// A stream and its consumers were removed.
    StreamRemoved(StreamKey),
    /// A consumer was created, or its configuration or servers changed.
    ConsumerAssigned(StreamKey, String),
    /// A consumer was removed.
    ConsumerRemoved(StreamKey, String),
}

impl Change {
    /// The stream that changed, or whose consumer did.
    pub(crate) const fn stream(&self) -> &StreamKey {
        let (Self::StreamAssigned(key)
        | Self::StreamUpdated(key)
        | Self::StreamRemoved(key)
        | Self::ConsumerAssigned(key, _)
        | Self::ConsumerRemoved(key, _)) = self;
        key
    }
}

/// Every stream and consumer that the meta group has assigned.
///
/// Memory is proportional to the assignments; each change is O(log n) in their number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignments {
    streams: SortedMap<StreamKey, Arc<Assigned>>,
    /// The number of assignments that use each group name: one, unless a name was reused.
    groups: SortedMap<String, usize>,
    /// The total size of the assignments in a snapshot, in bytes.
    bytes: usize,
    index: StreamIndex,
}

impl Assignments {
    /// Looks up a stream by account and name.
    pub fn stream(&self, key: &StreamKey) -> Option<&Assigned> {
        self.streams.get(key).map(Arc::as_ref)
    }

    /// All streams, by account and name.
    pub fn streams(&self) -> impl Iterator<Item = (&StreamKey, &Assigned)> {
        self.streams.iter().map(|(key, stream)| (key, &**stream))
    }

    /// The streams from this one on, or all.
    pub(super) fn streams_from(
        &self,
        first: Option<&StreamKey>,
    ) -> impl Iterator<Item = (&StreamKey, &Assigned)> {
        let range = (first.map_or(Bound::Unbounded, Bound::Included), Bound::Unbounded);
        self.streams.range(range).map(|(key, stream)| (key, &**stream))
    }

    /// The streams of one account, by name.
    pub fn of_account<'a>(
        &'a self,
        account: &'a str,
    ) -> impl Iterator<Item = (&'a StreamKey, &'a Assigned)> {
        let first = StreamKey { account: account.into(), name: String::new() };
        self.streams
            .range(first..)
            .map(|(key, stream)| (key, &**stream))
            .take_while(move |(key, _)| key.account == account)
    }

    /// The number of a server's streams that are not offline, and of the replicated among them.
    pub(super) fn load(&self, peer: &PeerId) -> (u64, u64) {
        self.index.load(peer)
    }

    /// Whether a stream of the account whose name `counts` captures a subject that matches `filter`.
    pub(crate) fn any_overlapping(
        &self,
        account: &str,
        filter: &[u8],
        counts: &dyn Fn(&str) -> bool,
    ) -> bool {
        self.index.any_overlapping(account, filter, counts)
    }

    /// A number that changes whenever the subjects of the streams do.
    pub(crate) const fn subjects_digest(&self) -> u64 {
        self.index.digest
    }

    /// Assigns a stream. An existing stream of the same name keeps its consumers.
    pub fn assign_stream(&mut self, assignment: StreamAssignment) -> Change {
        let key = StreamKey::of_stream(&assignment);
        let before = self.streams.remove(&key).map(Arc::unwrap_or_clone);
        self.put_stream(key.clone(), assignment, before);
        Change::StreamAssigned(key)
    }

    /// Updates a stream; returns `None` if it does not exist.
    pub fn update_stream(&mut self, assignment: StreamAssignment) -> Option<Change> {
        let key = StreamKey::of_stream(&assignment);
        let before = self.streams.remove(&key)?;
        self.put_stream(key.clone(), assignment, Some(Arc::unwrap_or_clone(before)));
        Some(Change::StreamUpdated(key))
    }

    fn put_stream(&mut self, key: StreamKey, stream: StreamAssignment, before: Option<Assigned>) {
        self.replace_group(before.as_ref().map(|before| &before.assignment.group), &stream.group);
        self.bytes -= before.as_ref().map_or(0, |before| before.bytes);
        before.iter().for_each(|before| self.index.remove(&key, before));
        let stream = replace_stream(stream, before);
        self.index.add(&key, &stream);
        self.bytes += stream.bytes;
        self.streams.insert(key, Arc::new(stream));
    }

    /// Marks a stream offline on this server. An earlier reason takes precedence.
    pub fn stop_stream(&mut self, key: &StreamKey, why: String) {
        if let Some(stream) = self.streams.get_mut(key).map(Arc::make_mut) {
            self.index.remove(key, stream);
            stream.offline.get_or_insert(why);
            self.index.add(key, stream);
        }
    }

    /// Removes a stream with its consumers, whether it is supported or not.
    pub fn remove_stream(&mut self, key: &StreamKey) -> Option<Change> {
        let stream = self.streams.remove(key)?;
        self.index.remove(key, &stream);
        self.drop_group(&stream.assignment.group);
        self.bytes -= stream.bytes;
        for consumer in stream.consumers() {
            self.drop_group(&consumer.assignment.group);
            self.bytes -= consumer.bytes;
        }
        Some(Change::StreamRemoved(key.clone()))
    }

    /// Assigns or updates a consumer; returns `None` if its stream is not assigned.
    pub fn assign_consumer(&mut self, assignment: ConsumerAssignment) -> Option<Change> {
        let key = StreamKey::of_consumer(&assignment);
        let stream = Arc::make_mut(self.streams.get_mut(&key)?);
        let name = assignment.name.clone();
        let before = stream.consumers.remove(&name).map(Arc::unwrap_or_clone);
        self.bytes -= before.as_ref().map_or(0, |before| before.bytes);
        let (before, old_reason) =
            before.map(|before| (before.assignment.group, before.offline)).unzip();
        let (old_reason, group) = (old_reason.flatten(), assignment.group.clone());
        let reason = assignment.unsupported.as_ref().map(|why| why.reason.clone());
        let offline = reason.or(old_reason);
        if offline.is_some() && stream.offline.is_none() {
            self.index.remove(&key, stream);
            stream.offline = Some(format!("stopped - unsupported consumer {name:?}"));
            self.index.add(&key, stream);
        }
        // The initial state is needed only once, to start the consumer, so it is not kept.
        let assignment = ConsumerAssignment { state: None, ..assignment };
        let bytes = assignment.len_in_snapshot();
        self.bytes += bytes;
        stream
            .consumers
            .insert(name.clone(), Arc::new(AssignedConsumer { assignment, offline, bytes }));
        self.replace_group(before.as_ref(), &group);
        Some(Change::ConsumerAssigned(key, name))
    }

    /// Removes a consumer if its group name matches. A consumer recreated under the same name has a
    /// different group, and stays.
    pub fn remove_consumer(&mut self, removal: &ConsumerAssignment) -> Option<Change> {
        let key = StreamKey::of_consumer(removal);
        let stream = Arc::make_mut(self.streams.get_mut(&key)?);
        let existing = stream.consumers.get(&removal.name)?;
        if existing.assignment.group.name != removal.group.name {
            return None;
        }
        self.bytes -= existing.bytes;
        stream.consumers.remove(&removal.name);
        self.drop_group(&removal.group);
        Some(Change::ConsumerRemoved(key, removal.name.clone()))
    }

    /// Completes the resize of a stream's group by dropping the outgoing peers. Does nothing if
    /// another resize has been requested since.
    pub fn resize_stream(&mut self, resized: &StreamAssignment) -> Option<Change> {
        let key = StreamKey::of_stream(resized);
        let existing = Arc::make_mut(self.streams.get_mut(&key)?);
        self.index.remove(&key, existing);
        let changed = resize(&mut existing.assignment.group, &resized.group);
        self.index.add(&key, existing);
        if !changed {
            return None;
        }
        let before = core::mem::replace(&mut existing.bytes, existing.assignment.len_in_snapshot());
        self.bytes = self.bytes - before + existing.bytes;
        Some(Change::StreamUpdated(key))
    }

    /// Completes the resize of a consumer's group by dropping the outgoing peers. Does nothing if
    /// another resize has been requested since.
    pub fn resize_consumer(&mut self, resized: &ConsumerAssignment) -> Option<Change> {
        let key = StreamKey::of_consumer(resized);
        let stream = Arc::make_mut(self.streams.get_mut(&key)?);
        let existing = Arc::make_mut(stream.consumers.get_mut(&resized.name)?);
        if !resize(&mut existing.assignment.group, &resized.group) {
            return None;
        }
        let before = core::mem::replace(&mut existing.bytes, existing.assignment.len_in_snapshot());
        self.bytes = self.bytes - before + existing.bytes;
        Some(Change::ConsumerAssigned(key, resized.name.clone()))
    }

    /// The number of groups of all streams and consumers.
    pub(crate) fn group_count(&self) -> usize {
        self.groups.len()
    }

    /// Whether a stream or consumer has a group of this name.
    pub(super) fn has_group(&self, name: &str) -> bool {
        self.groups.contains_key(name)
    }

    fn replace_group(&mut self, before: Option<&RaftGroup>, group: &RaftGroup) {
        *self.groups.entry(group.name.clone()).or_default() += 1;
        if let Some(before) = before {
            self.drop_group(before);
        }
    }

    fn drop_group(&mut self, group: &RaftGroup) {
        if let Some(count) = self.groups.get_mut(&group.name) {
            *count -= 1;
            if *count == 0 {
                self.groups.remove(&group.name);
            }
        }
    }

    /// An upper limit on the uncompressed size of a snapshot, in bytes. O(1).
    pub const fn snapshot_len(&self) -> usize {
        // The brackets of the list of streams.
        self.bytes + 2
    }

    /// Copies all assignments into a meta snapshot.
    pub fn snapshot(&self) -> MetaSnapshot {
        let stream = |assigned: &Assigned| MetaStream {
            stream: assigned.assignment.clone(),
            consumers: assigned.consumers().map(|consumer| consumer.assignment.clone()).collect(),
        };
        MetaSnapshot { streams: self.streams.values().map(Arc::as_ref).map(stream).collect() }
    }

    /// Installs a snapshot and returns the resulting changes: removed streams first, then each
    /// stream of the snapshot followed by its consumers.
    pub fn install(&mut self, snapshot: MetaSnapshot) -> Vec<Change> {
        let mut changes = Vec::new();
        let next = keyed(snapshot);
        let gone: Vec<_> =
            self.streams.keys().filter(|key| !next.contains_key(key)).cloned().collect();
        changes.extend(gone.iter().filter_map(|key| self.remove_stream(key)));
        for (key, MetaStream { stream, consumers }) in next {
            if self.streams.contains_key(&key) {
                changes.extend(self.update_stream(stream));
                changes.extend(self.remove_consumers_not_in(&key, &consumers));
            } else {
                changes.push(self.assign_stream(stream));
            }
            changes.extend(consumers.into_iter().filter_map(|one| self.assign_consumer(one)));
        }
        changes
    }

    /// Removes consumers that were deleted, or recreated with a different group.
    fn remove_consumers_not_in(
        &mut self,
        key: &StreamKey,
        next: &[ConsumerAssignment],
    ) -> Vec<Change> {
        let Some(stream) = self.streams.get(key) else { return Vec::new() };
        let next = names_and_groups(next);
        let gone: Vec<_> = stream
            .consumers()
            .filter(|existing| !next.contains(&name_and_group(&existing.assignment)))
            .map(|existing| existing.assignment.clone())
            .collect();
        gone.iter().filter_map(|consumer| self.remove_consumer(consumer)).collect()
    }
}

/// Indexes a snapshot's streams by account and name. Of two duplicates, the later wins.
pub(super) fn keyed(snapshot: MetaSnapshot) -> SortedMap<StreamKey, MetaStream> {
    let key = |stream: MetaStream| (StreamKey::of_stream(&stream.stream), stream);
    snapshot.streams.into_iter().map(key).collect()
}

/// The identity of a consumer: the group distinguishes it from others of the same name.
pub(super) fn name_and_group(consumer: &ConsumerAssignment) -> (&str, &str) {
    (&consumer.name, &consumer.group.name)
}

/// The identities of a stream's consumers in a snapshot.
pub(super) fn names_and_groups(consumers: &[ConsumerAssignment]) -> SortedSet<(&str, &str)> {
    consumers.iter().map(name_and_group).collect()
}

/// Drops a group's outgoing peers and records them as removed. Returns `false`, changing nothing,
/// if `resized` is already applied or does not complete the current resize.
pub(super) fn resize(existing: &mut RaftGroup, resized: &RaftGroup) -> bool {
    let same = (&existing.name, existing.resizes) == (&resized.name, resized.resizes);
    let at = |group: &RaftGroup| (group.let_go.term, group.let_go.index);
    let is_newer = resized.peers.len() < existing.peers.len() || at(resized) > at(existing);
    let fits =
        same && is_newer && !resized.peers.is_empty() && existing.peers.ends_with(&resized.peers);
    if fits {
        let before = core::mem::replace(&mut existing.peers, resized.peers.clone());
        let LetGo { peers, term, index } = &mut existing.let_go;
        peers.retain(|peer| !before.contains(peer));
        peers.extend(before.into_iter().filter(|peer| !resized.peers.contains(peer)));
        (*term, *index) = (resized.let_go.term, resized.let_go.index);
        // The group has started: a peer without its data has lost it or was removed.
        existing.founders.clear();
    }
    fits
}

/// Builds the stream that replaces `before`. The offline reason is not carried over to a stream
/// that was recreated under the same name.
fn replace_stream(assignment: StreamAssignment, before: Option<Assigned>) -> Assigned {
    let (consumers, old_reason) = match before {
        Some(before) => {
            let same = before.assignment.created == assignment.created;
            (before.consumers, before.offline.filter(|_| same))
        }
        None => (SortedMap::new(), None),
    };
    let reason = assignment.unsupported.as_ref().map(|why| why.reason.clone());
    let bytes = assignment.len_in_snapshot();
    Assigned { assignment, consumers, offline: reason.or(old_reason), bytes }
}
