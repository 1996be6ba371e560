//! Consumers follow their stream: once the servers of a stream were changed, the leader of the meta group
//! proposes others for each of its consumers that has a replica elsewhere, or another number of them.
//!
//! The rule: what is to be proposed follows from what is assigned, so a new leader goes on where the one
//! before it stopped. Nobody is left out of an assignment here, as when clients want other replicas.
//!
//! Upstream: the end of `jsClusteredStreamUpdateRequest` in `server/jetstream_cluster.go`, which proposes
//! them behind the stream's change, once.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::assignments::{Assignments, StreamKey};
use super::consumer_group::{replicas, wanted_peers};
use super::inflight::Foresight;
use super::meta::Meta;
use super::requests::Decided;
use crate::ids::PeerId;
use crate::random::Random;
use crate::wire::{ConsumerAssignment, ConsumerChange, RaftGroup, StreamAssignment};

/// How many proposals that no client waits for may be in flight when another consumer is to follow: whatever clients
/// wish for meanwhile comes behind these.
const MAX_INFLIGHT_REMAPS: usize = 256;

/// Consumers that may have to follow their streams. Each is looked at once, however many there are.
#[derive(Debug, Default)]
pub(super) struct RemapQueue {
    /// Streams that were changed, and where in the names of their consumers to go on.
    streams: BTreeMap<StreamKey, String>,
    /// Consumers that were changed themselves.
    consumers: BTreeSet<(StreamKey, String)>,
}

impl RemapQueue {
    /// A stream was changed, or its consumers were never looked at.
    pub(super) fn stream(&mut self, key: StreamKey) {
        self.streams.insert(key, String::new());
    }

    /// A consumer was changed.
    pub(super) fn consumer(&mut self, key: StreamKey, name: String) {
        self.consumers.insert((key, name));
    }

    /// The next one, which stays the next until it was [`seen`](Self::seen).
    fn next(&mut self, assignments: &Assignments) -> Option<(StreamKey, String)> {
        while let Some(mut first) = self.streams.first_entry() {
            let stream = assignments.stream(first.key());
            if let Some(name) = stream.and_then(|stream| stream.consumer_from(first.get())) {
                first.insert(name.into());
                return Some((first.key().clone(), name.into()));
            }
            first.remove();
        }
        self.consumers.first().cloned()
    }

    /// A consumer is where it should be.
    fn mark_done(&mut self, key: StreamKey, mut name: String) {
        if let Some(next) = self.streams.get_mut(&key) {
            // No name lies between the two.
            name.push('\0');
            *next = name;
        } else {
            self.consumers.remove(&(key, name));
        }
    }
}

/// Where a consumer should be, if not where it is.
fn remap(
    consumer: &ConsumerAssignment,
    stream: &StreamAssignment,
    random: &mut Random,
) -> Option<ConsumerAssignment> {
    let mut config = consumer.config.clone();
    config.num_replicas = config.num_replicas.min(stream.config.num_replicas);
    let of_stream = stream.group.staying(stream.config.num_replicas);
    let count = usize::try_from(replicas(&config, &stream.config)).unwrap_or(0);
    let count = count.clamp(1, of_stream.len().max(1));
    let wanted = wanted_peers(consumer, &stream.config);
    let in_place = wanted.len() == count && wanted.iter().all(|peer| of_stream.contains(peer));
    if in_place && config == consumer.config {
        return None;
    }
    // Those that have its state, and of them those that were to stay, go before others.
    let (mut stay, mut ordered): (Vec<PeerId>, Vec<PeerId>) =
        consumer.group.peers.iter().partition(|peer| of_stream.contains(peer));
    let surplus = stay.len().saturating_sub(count);
    ordered.extend(stay.drain(..surplus));
    let mut more = of_stream.to_vec();
    more.retain(|peer| !stay.contains(peer));
    random.shuffle(&mut more);
    ordered.extend(more.into_iter().take(count - stay.len()));
    ordered.append(&mut stay);
    // A stream may be on fewer servers than it is to have.
    if ordered == consumer.group.peers && config == consumer.config {
        return None;
    }
    let before = &consumer.group;
    let mut group =
        RaftGroup { peers: ordered, preferred: None, scale_up: false, ..before.clone() };
    group.count_resize(before);
    Some(ConsumerAssignment { config, group, ..consumer.clone() })
}

impl Meta {
    /// The next consumer that has to follow its stream; none if all are where they should be, or while many are on
    /// their way.
    pub fn next_to_follow(&mut self, random: &mut Random) -> Option<Decided> {
        if self.waiting.len() - self.client_requests >= MAX_INFLIGHT_REMAPS {
            return None;
        }
        while let Some((key, name)) = self.remap_queue.as_mut()?.next(&self.assignments) {
            let foresight = Foresight { assignments: &self.assignments, inflight: &self.inflight };
            // Of one that does not run nobody knows what its consumers are owed.
            let runs = self.assignments.stream(&key).is_some_and(|one| one.offline().is_none());
            let stream = foresight.stream(&key).filter(|_| runs);
            let next =
                stream.and_then(|stream| remap(foresight.consumer(&key, &name)?, stream, random));
            if let Some(next) = next {
                return Some(Decided::Consumer(ConsumerChange::Assign, next.into()));
            }
            self.remap_queue.as_mut()?.mark_done(key, name);
        }
        None
    }

    /// It was proposed that a consumer follows its stream.
    pub fn follows(&mut self, decided: Decided) {
        match decided {
            Decided::Consumer(_, consumer) => {
                let key = StreamKey::of_consumer(&consumer);
                self.inflight.consumer_proposed(key, consumer.name.clone(), Some(*consumer));
            }
            Decided::Stream(..) => self.inflight.other_proposed(),
        }
        self.waiting.push_back(None);
    }
}
