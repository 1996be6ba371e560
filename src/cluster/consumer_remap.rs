//! Moves consumers after their stream. When a stream's servers change, the meta leader proposes new
//! peers for each consumer that has a replica on another server or the wrong replica count. It also
//! moves the [watches](super::watches) of a server that is gone.
//!
//! Invariant: the proposals are derived from the assignments, so a new leader continues where the
//! previous one stopped. As with a client's scaling request, no proposal drops a peer, except a watch's.
//!
//! Upstream: the end of `jsClusteredStreamUpdateRequest` in `server/jetstream_cluster.go`, which
//! proposes the remaps once, right after the stream update.

use alloc::string::String;
use alloc::vec::Vec;

use super::assignments::{Assignments, StreamKey};
use super::consumer_group::{replicas, wanted_peers};
use super::inflight::Foresight;
use super::meta::Meta;
use super::proposal::Decided;
use super::watches::{Absence, relocate};
use crate::ids::PeerId;
use crate::internal::random::Random;
use crate::internal::sorted::{SortedMap, SortedSet, sort_by_key};
use crate::raft::Members;
use crate::wire::control::Unfit;
use crate::wire::{ConsumerAssignment, ConsumerChange, RaftGroup, StreamAssignment};

/// Remapping pauses while this many proposals without a waiting client are in flight, because new
/// client requests queue after them.
const MAX_INFLIGHT_REMAPS: usize = 256;

/// Consumers that may need remapping. Each is examined once, however many there are.
#[derive(Debug, Default)]
pub(super) struct RemapQueue {
    /// Changed streams, each with the consumer name at which to resume the scan.
    streams: SortedMap<StreamKey, String>,
    /// Consumers whose own assignment changed.
    consumers: SortedSet<(StreamKey, String)>,
    /// The servers that have left the meta group, and that streams still name.
    departed: SortedSet<PeerId>,
    /// The servers that can deliver nothing for now.
    gone: SortedMap<PeerId, Absence>,
}

impl RemapQueue {
    /// Queues all consumers of a stream that changed or has not been scanned yet.
    pub(super) fn stream(&mut self, key: StreamKey) {
        self.streams.insert(key, String::new());
    }

    /// Queues a consumer that changed.
    pub(super) fn consumer(&mut self, key: StreamKey, name: String) {
        self.consumers.insert((key, name));
    }

    /// Returns the next consumer, and the same one until [`mark_done`](Self::mark_done) is called.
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

    /// Dequeues a consumer that needs no remapping.
    fn mark_done(&mut self, key: StreamKey, mut name: String) {
        if let Some(next) = self.streams.get_mut(&key) {
            // Appending NUL gives the smallest name after this one.
            name.push('\0');
            *next = name;
        } else {
            self.consumers.remove(&(key, name));
        }
    }
}

/// The consumer's new assignment, or `None` if the current one fits its stream.
fn remap(
    consumer: &ConsumerAssignment,
    stream: &StreamAssignment,
    unfit: &SortedMap<PeerId, Unfit>,
    departed: &SortedSet<PeerId>,
    random: &mut Random,
) -> Option<ConsumerAssignment> {
    let mut config = consumer.config.clone();
    config.num_replicas = config.num_replicas.min(stream.config.num_replicas);
    if config.num_replicas > 0 && (consumer.group.peers.len() as i64) < stream.config.num_replicas {
        config.num_replicas = replicas(&config, &stream.config);
    }
    let of_stream = stream.group.staying(stream.config.num_replicas);
    let count = usize::try_from(replicas(&config, &stream.config)).unwrap_or(0);
    let count = count.clamp(1, of_stream.len().max(1));
    // A stream keeps a departed server until another is free. A smaller consumer need not.
    let remaining: Vec<_> = of_stream.iter().copied().filter(|it| !departed.contains(it)).collect();
    let of_stream = if remaining.len() >= count { &remaining } else { of_stream };
    let wanted = wanted_peers(consumer, &stream.config);
    let in_place = wanted.len() == count && wanted.iter().all(|peer| of_stream.contains(peer));
    if in_place && config == consumer.config {
        return None;
    }
    // Prefer peers that already hold the consumer's state, and among them those due to stay.
    let (mut stay, mut ordered): (Vec<PeerId>, Vec<PeerId>) =
        consumer.group.peers.iter().partition(|peer| of_stream.contains(peer));
    let surplus = stay.len().saturating_sub(count);
    ordered.extend(stay.drain(..surplus));
    let mut more = of_stream.to_vec();
    more.retain(|peer| !stay.contains(peer));
    random.shuffle(&mut more);
    sort_by_key(&mut more, |peer| unfit.get(peer));
    ordered.extend(more.into_iter().take(count - stay.len()));
    ordered.append(&mut stay);
    // A stream may have fewer servers than its configured replica count.
    if ordered == consumer.group.peers && config == consumer.config {
        return None;
    }
    let before = &consumer.group;
    let mut group =
        RaftGroup { peers: ordered, preferred: None, scale_up: false, ..before.clone() };
    group.count_resize(before);
    Some(ConsumerAssignment { config, group, reply: String::new(), ..consumer.clone() })
}

impl Meta {
    /// Whether there is room for another proposal that no client waits for.
    pub(crate) fn may_remap(&self) -> bool {
        self.waiting.len() - self.client_requests < MAX_INFLIGHT_REMAPS
    }

    /// Sets the streams with a replica on a server that is not among the meta group's `members`.
    pub(crate) fn set_stranded(&mut self, streams: &[StreamKey], members: &Members) {
        let Some(queue) = &mut self.remap_queue else { return };
        let assigned = streams.iter().filter_map(|key| self.assignments.stream(key));
        let servers = assigned.flat_map(|stream| &stream.assignment.group.peers);
        let departed = servers.copied().filter(|it| !members.contains(it)).collect();
        if queue.departed != departed {
            queue.departed = departed;
            streams.iter().for_each(|key| queue.stream(key.clone()));
        }
    }

    /// Sets the servers whose watches must move. Any change may concern a watch that had nowhere to go.
    pub(crate) fn set_gone(&mut self, gone: SortedMap<PeerId, Absence>) {
        let Some(queue) = self.remap_queue.as_mut().filter(|queue| queue.gone != gone) else {
            return;
        };
        for (key, stream) in self.assignments.streams() {
            if stream.assignment.group.peers.iter().any(|server| gone.contains_key(server)) {
                queue.stream(key.clone());
            }
        }
        queue.gone = gone;
    }

    /// The next consumer remap to propose; `None` if none is needed or too many are in flight.
    pub fn next_to_follow(&mut self, random: &mut Random) -> Option<Decided> {
        if !self.may_remap() {
            return None;
        }
        while let Some((key, name)) = self.remap_queue.as_mut()?.next(&self.assignments) {
            let foresight = Foresight { assignments: &self.assignments, inflight: &self.inflight };
            // Skip offline streams: what their consumers still need is unknown.
            let runs = self.assignments.stream(&key).is_some_and(|one| one.offline().is_none());
            let stream = foresight.stream(&key).filter(|_| runs);
            let next = stream.and_then(|stream| {
                let RemapQueue { departed, gone, .. } = self.remap_queue.as_ref()?;
                let consumer = foresight.consumer(&key, &name)?;
                relocate(consumer, stream, (gone, &self.unfit), random)
                    .or_else(|| remap(consumer, stream, &self.unfit, departed, random))
            });
            if let Some(next) = next {
                return Some(Decided::Consumer(ConsumerChange::Assign, next.into()));
            }
            self.remap_queue.as_mut()?.mark_done(key, name);
        }
        None
    }

    /// Records that the move of a consumer or stream was proposed.
    pub fn follows(&mut self, decided: Decided) {
        match decided {
            Decided::Consumer(_, consumer) => {
                let key = StreamKey::of_consumer(&consumer);
                self.inflight.consumer_proposed(key, consumer.name.clone(), Some(*consumer));
            }
            Decided::Stream(_, stream) => {
                self.inflight.stream_proposed(StreamKey::of_stream(&stream), Some(*stream));
            }
        }
        self.waiting.push_back(None);
    }
}
