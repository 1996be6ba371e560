//! The state of the meta group: every stream and consumer of the cluster, how it is meant to be,
//! and on which servers.
//!
//! The rule: an assignment leaves this room only by a removal that names it. One that we do not
//! understand is kept and offline, and takes its stream offline with it: a stream that went on
//! without one of its consumers might drop what that consumer is owed.
//!
//! Upstream: `processStreamAssignment`, `processUpdateStreamAssignment`, `processStreamRemoval`,
//! `processConsumerAssignment`, `processConsumerRemoval` and `applyMetaSnapshot` in
//! `server/jetstream_cluster.go`.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;

use crate::wire::{
    ClientInfo, ConsumerAssignment, LetGo, MetaSnapshot, MetaStream, RaftGroup, StreamAssignment,
};

/// A stream's account and name: what tells it from all others of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamKey {
    /// The account that it belongs to; the global one, `$G`, where there are no others.
    pub account: String,
    /// Its name.
    pub name: String,
}

impl StreamKey {
    /// The stream that an assignment is about.
    pub fn of_stream(stream: &StreamAssignment) -> Self {
        let account = ClientInfo::account_of(stream.client.as_ref());
        Self { account: account.into(), name: stream.config.name.clone() }
    }

    /// The stream that a consumer's assignment belongs to.
    pub fn of_consumer(consumer: &ConsumerAssignment) -> Self {
        let account = ClientInfo::account_of(consumer.client.as_ref());
        Self { account: account.into(), name: consumer.stream.clone() }
    }
}

/// A stream that is assigned, with its consumers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assigned {
    /// How it is meant to be, and where.
    pub assignment: StreamAssignment,
    /// Its consumers by name.
    consumers: BTreeMap<String, AssignedConsumer>,
    offline: Option<String>,
    /// Bytes of it in a snapshot, without its consumers.
    pub(super) bytes: usize,
}

/// A consumer that is assigned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AssignedConsumer {
    /// How it is meant to be, and where.
    pub assignment: ConsumerAssignment,
    offline: Option<String>,
    /// Bytes of it in a snapshot.
    pub(super) bytes: usize,
}

impl Assigned {
    /// Why the stream must not run here, as clients are told; none if it may.
    ///
    /// Once said it stays said, or is said anew, until the node starts anew: what was written
    /// meanwhile is not known (upstream does the same).
    pub fn offline(&self) -> Option<&str> {
        self.offline.as_deref()
    }

    /// The consumer of this name.
    pub fn consumer(&self, name: &str) -> Option<&AssignedConsumer> {
        self.consumers.get(name)
    }

    /// The consumers, by name. Their number costs nothing.
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = &AssignedConsumer> {
        self.consumers.values()
    }

    /// The first consumer whose name is this one or behind it.
    pub(super) fn consumer_from(&self, name: &str) -> Option<&str> {
        let range = (Bound::Included(name), Bound::Unbounded);
        self.consumers.range::<str, _>(range).next().map(|(name, _)| name.as_str())
    }
}

impl AssignedConsumer {
    /// Why the consumer must not run here, as clients are told; none if it may.
    pub fn offline(&self) -> Option<&str> {
        self.offline.as_deref()
    }
}

/// What a committed entry or a snapshot changed, for those who run streams and consumers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// A stream is new, or assigned anew under its name.
    StreamAssigned(StreamKey),
    /// A stream is meant to be otherwise, or elsewhere.
    StreamUpdated(StreamKey),
    /// A stream and its consumers are gone.
    StreamRemoved(StreamKey),
    /// A consumer is new, or meant to be otherwise, or elsewhere.
    ConsumerAssigned(StreamKey, String),
    /// A consumer is gone.
    ConsumerRemoved(StreamKey, String),
}

/// Every stream and consumer that the meta group assigned.
///
/// Memory is that of the assignments; each change costs the logarithm of their number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignments {
    streams: BTreeMap<StreamKey, Assigned>,
    /// How many streams and consumers have a group of this name: one, unless somebody gave it twice.
    groups: BTreeMap<String, usize>,
    /// Bytes of all of them in a snapshot.
    bytes: usize,
}

impl Assignments {
    /// The stream of this account and name.
    pub fn stream(&self, key: &StreamKey) -> Option<&Assigned> {
        self.streams.get(key)
    }

    /// All streams, by account and name.
    pub fn streams(&self) -> impl Iterator<Item = (&StreamKey, &Assigned)> {
        self.streams.iter()
    }

    /// The streams of one account, by name.
    pub fn of_account<'a>(
        &'a self,
        account: &'a str,
    ) -> impl Iterator<Item = (&'a StreamKey, &'a Assigned)> {
        let first = StreamKey { account: account.into(), name: String::new() };
        self.streams.range(first..).take_while(move |(key, _)| key.account == account)
    }

    /// Assigns a stream; one of its name keeps its consumers.
    pub fn assign_stream(&mut self, assignment: StreamAssignment) -> Change {
        let key = StreamKey::of_stream(&assignment);
        let before = self.streams.remove(&key);
        self.put_stream(key.clone(), assignment, before);
        Change::StreamAssigned(key)
    }

    /// Changes a stream; nothing if there is none of its name.
    pub fn update_stream(&mut self, assignment: StreamAssignment) -> Option<Change> {
        let key = StreamKey::of_stream(&assignment);
        let before = self.streams.remove(&key)?;
        self.put_stream(key.clone(), assignment, Some(before));
        Some(Change::StreamUpdated(key))
    }

    fn put_stream(&mut self, key: StreamKey, stream: StreamAssignment, before: Option<Assigned>) {
        self.replace_group(before.as_ref().map(|before| &before.assignment.group), &stream.group);
        self.bytes -= before.as_ref().map_or(0, |before| before.bytes);
        let stream = replace_stream(stream, before);
        self.bytes += stream.bytes;
        self.streams.insert(key, stream);
    }

    /// Says that a stream must not run here, unless that was said before.
    pub fn stop_stream(&mut self, key: &StreamKey, why: String) {
        if let Some(stream) = self.streams.get_mut(key) {
            stream.offline.get_or_insert(why);
        }
    }

    /// Removes a stream with its consumers, whether it is supported or not.
    pub fn remove_stream(&mut self, key: &StreamKey) -> Option<Change> {
        let stream = self.streams.remove(key)?;
        self.drop_group(&stream.assignment.group);
        self.bytes -= stream.bytes;
        for consumer in stream.consumers() {
            self.drop_group(&consumer.assignment.group);
            self.bytes -= consumer.bytes;
        }
        Some(Change::StreamRemoved(key.clone()))
    }

    /// Assigns a consumer, or changes it; nothing if its stream is not assigned.
    pub fn assign_consumer(&mut self, assignment: ConsumerAssignment) -> Option<Change> {
        let key = StreamKey::of_consumer(&assignment);
        let stream = self.streams.get_mut(&key)?;
        let name = assignment.name.clone();
        let before = stream.consumers.remove(&name);
        self.bytes -= before.as_ref().map_or(0, |before| before.bytes);
        let (before, old_reason) =
            before.map(|before| (before.assignment.group, before.offline)).unzip();
        let (old_reason, group) = (old_reason.flatten(), assignment.group.clone());
        let reason = assignment.unsupported.as_ref().map(|why| why.reason.clone());
        let offline = reason.or(old_reason);
        if offline.is_some() && stream.offline.is_none() {
            stream.offline = Some(format!("stopped - unsupported consumer {name:?}"));
        }
        // What it began with was for those who start it, once.
        let assignment = ConsumerAssignment { state: None, ..assignment };
        let bytes = assignment.len_in_snapshot();
        self.bytes += bytes;
        stream.consumers.insert(name.clone(), AssignedConsumer { assignment, offline, bytes });
        self.replace_group(before.as_ref(), &group);
        Some(Change::ConsumerAssigned(key, name))
    }

    /// Removes a consumer, if it is still the one of that group: one that was made anew under
    /// the same name has another.
    pub fn remove_consumer(&mut self, removal: &ConsumerAssignment) -> Option<Change> {
        let key = StreamKey::of_consumer(removal);
        let stream = self.streams.get_mut(&key)?;
        let existing = stream.consumers.get(&removal.name)?;
        if existing.assignment.group.name != removal.group.name {
            return None;
        }
        self.bytes -= existing.bytes;
        stream.consumers.remove(&removal.name);
        self.drop_group(&removal.group);
        Some(Change::ConsumerRemoved(key, removal.name.clone()))
    }

    /// A stream's group has the members that it was to have. That leaves out those that were to go, unless
    /// others are wanted since.
    pub fn resize_stream(&mut self, resized: &StreamAssignment) -> Option<Change> {
        let key = StreamKey::of_stream(resized);
        let existing = self.streams.get_mut(&key)?;
        if !resize(&mut existing.assignment.group, &resized.group) {
            return None;
        }
        let before = core::mem::replace(&mut existing.bytes, existing.assignment.len_in_snapshot());
        self.bytes = self.bytes - before + existing.bytes;
        Some(Change::StreamUpdated(key))
    }

    /// A consumer's group has the members that it was to have. That leaves out those that were to go,
    /// unless others are wanted since.
    pub fn resize_consumer(&mut self, resized: &ConsumerAssignment) -> Option<Change> {
        let key = StreamKey::of_consumer(resized);
        let stream = self.streams.get_mut(&key)?;
        let existing = stream.consumers.get_mut(&resized.name)?;
        if !resize(&mut existing.assignment.group, &resized.group) {
            return None;
        }
        let before = core::mem::replace(&mut existing.bytes, existing.assignment.len_in_snapshot());
        self.bytes = self.bytes - before + existing.bytes;
        Some(Change::ConsumerAssigned(key, resized.name.clone()))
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

    /// Bytes that a snapshot of it unpacks to at most. Costs nothing.
    pub const fn snapshot_len(&self) -> usize {
        // The list around all streams.
        self.bytes + 2
    }

    /// All of it, to be a snapshot of the meta group.
    pub fn snapshot(&self) -> MetaSnapshot {
        let stream = |assigned: &Assigned| MetaStream {
            stream: assigned.assignment.clone(),
            consumers: assigned.consumers().map(|consumer| consumer.assignment.clone()).collect(),
        };
        MetaSnapshot { streams: self.streams.values().map(stream).collect() }
    }

    /// Becomes what a snapshot says, by the changes that lead there: what is gone first, then
    /// what is new, then what is otherwise.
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

    /// Removes consumers that are gone, or were made anew in another group.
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

/// The streams of a snapshot by account and name; of two with one name the later counts.
pub(super) fn keyed(snapshot: MetaSnapshot) -> BTreeMap<StreamKey, MetaStream> {
    let key = |stream: MetaStream| (StreamKey::of_stream(&stream.stream), stream);
    snapshot.streams.into_iter().map(key).collect()
}

/// What tells a consumer from another one of its name.
pub(super) fn name_and_group(consumer: &ConsumerAssignment) -> (&str, &str) {
    (&consumer.name, &consumer.group.name)
}

/// The same of the consumers that a snapshot has of a stream.
pub(super) fn names_and_groups(consumers: &[ConsumerAssignment]) -> BTreeSet<(&str, &str)> {
    consumers.iter().map(name_and_group).collect()
}

/// Leaves out of a group those who were to go, and notes that they were let go; whether that is news, and it is
/// still that change.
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
        // It has begun: whoever has nothing of it lost that, or was let go.
        existing.founders.clear();
    }
    fits
}

/// A stream in the place of the one before it. What was said of that does not hold for another one that was created
/// under its name.
fn replace_stream(assignment: StreamAssignment, before: Option<Assigned>) -> Assigned {
    let (consumers, old_reason) = match before {
        Some(before) => {
            let same = before.assignment.created == assignment.created;
            (before.consumers, before.offline.filter(|_| same))
        }
        None => (BTreeMap::new(), None),
    };
    let reason = assignment.unsupported.as_ref().map(|why| why.reason.clone());
    let bytes = assignment.len_in_snapshot();
    Assigned { assignment, consumers, offline: reason.or(old_reason), bytes }
}
