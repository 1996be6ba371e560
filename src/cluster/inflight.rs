//! The meta leader's proposals that have not been applied yet.
//!
//! Invariant: decisions treat these proposals as applied, so that two concurrent requests cannot
//! both create the same name. They are discarded when leadership ends.
//!
//! Upstream: `trackInflightStreamProposal`, `trackInflightConsumerProposal` and their readers in
//! `server/jetstream_cluster.go`.

use alloc::collections::VecDeque;
use alloc::string::{String, ToString};

use super::assignments::{Assignments, StreamKey};
use crate::internal::filter_tree::any_collide;
use crate::internal::sorted::SortedMap;
use crate::wire::{ConsumerAssignment, StreamAssignment};

/// Proposals in flight.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inflight {
    streams: SortedMap<StreamKey, Proposed<StreamAssignment>>,
    /// Consumer proposals, by stream and consumer name.
    consumers: SortedMap<StreamKey, SortedMap<String, Proposed<ConsumerAssignment>>>,
    /// The asset of each proposal and its size in a snapshot in bytes, in proposal order.
    order: VecDeque<(Asset, usize)>,
    /// The number of proposals applied before the first one in `order`.
    applied: u64,
    /// The total size of the proposals in a snapshot, in bytes.
    bytes: usize,
}

/// The latest proposal for a stream or consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Proposed<T> {
    /// The number of earlier proposals.
    number: u64,
    /// `None` for a removal.
    assignment: Option<T>,
    /// The number of the latest removal. Until it is applied, the applied state belongs to an
    /// earlier stream of the same name.
    removal: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Asset {
    Stream(StreamKey),
    Consumer(StreamKey, String),
    /// A proposal that does not affect decisions.
    Other,
}

impl Inflight {
    fn push(&mut self, asset: Asset, bytes: usize) -> u64 {
        self.order.push_back((asset, bytes));
        self.bytes += bytes;
        self.applied + self.order.len() as u64 - 1
    }

    /// Records a proposed stream assignment, or with `None` the removal of the stream and its
    /// consumers.
    pub fn stream_proposed(&mut self, key: StreamKey, assignment: Option<StreamAssignment>) {
        if assignment.is_none() {
            self.consumers.remove(&key);
        }
        let bytes = assignment.as_ref().map_or(0, StreamAssignment::len_in_snapshot);
        let number = self.push(Asset::Stream(key.clone()), bytes);
        let before = self.streams.get(&key).and_then(|before| before.removal);
        let removal = if assignment.is_none() { Some(number) } else { before };
        self.streams.insert(key, Proposed { number, assignment, removal });
    }

    /// Records a proposed consumer assignment, or with `None` the consumer's removal.
    pub fn consumer_proposed(
        &mut self,
        key: StreamKey,
        name: String,
        assignment: Option<ConsumerAssignment>,
    ) {
        let bytes = assignment.as_ref().map_or(0, ConsumerAssignment::len_in_snapshot);
        let number = self.push(Asset::Consumer(key.clone(), name.clone()), bytes);
        let of_stream = self.consumers.entry(key).or_default();
        of_stream.insert(name, Proposed { number, assignment, removal: None });
    }

    /// Records a proposal that does not affect decisions.
    pub fn other_proposed(&mut self) {
        self.push(Asset::Other, 0);
    }

    /// Marks the oldest proposal as applied. Later proposals for the same stream or consumer stay
    /// in flight.
    pub fn first_applied(&mut self) {
        let Some((asset, bytes)) = self.order.pop_front() else { return };
        self.bytes -= bytes;
        let number = self.applied;
        self.applied += 1;
        match asset {
            Asset::Stream(key) => {
                if self.streams.get(&key).is_some_and(|last| last.number == number) {
                    self.streams.remove(&key);
                }
            }
            Asset::Consumer(key, name) => {
                let Some(of_stream) = self.consumers.get_mut(&key) else { return };
                if of_stream.get(&name).is_some_and(|last| last.number == number) {
                    of_stream.remove(&name);
                }
                if of_stream.is_empty() {
                    self.consumers.remove(&key);
                }
            }
            Asset::Other => {}
        }
    }

    /// The maximum number of bytes that the proposals add to a snapshot.
    pub const fn snapshot_len(&self) -> usize {
        self.bytes
    }

    /// Whether a removal of the applied stream with this key is in flight.
    fn removes(&self, key: &StreamKey) -> bool {
        let removal = self.streams.get(key).and_then(|proposed| proposed.removal);
        removal.is_some_and(|number| number >= self.applied)
    }

    /// Discards all proposals when leadership ends. The next leader may or may not commit them.
    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

/// A view of the assignments as they will be once all proposals in flight are applied.
#[derive(Clone, Copy, Debug)]
pub struct Foresight<'a> {
    /// The applied assignments.
    pub assignments: &'a Assignments,
    /// The proposals in flight.
    pub inflight: &'a Inflight,
}

impl<'a> Foresight<'a> {
    /// Looks up a stream.
    pub fn stream(&self, key: &StreamKey) -> Option<&'a StreamAssignment> {
        match self.inflight.streams.get(key) {
            Some(proposed) => proposed.assignment.as_ref(),
            None => self.assignments.stream(key).map(|assigned| &assigned.assignment),
        }
    }

    /// The streams of an account, in unspecified order.
    pub fn streams(
        &self,
        account: &'a str,
    ) -> impl Iterator<Item = &'a StreamAssignment> + use<'a> {
        let inflight = self.inflight;
        let first = StreamKey { account: account.to_string(), name: String::new() };
        let proposed =
            inflight.streams.range(first..).take_while(move |(key, _)| key.account == account);
        let applied = self.assignments.of_account(account);
        let applied = applied.filter(move |(key, _)| !inflight.streams.contains_key(*key));
        let applied = applied.map(|(_, stream)| &stream.assignment);
        proposed.filter_map(|(_, proposed)| proposed.assignment.as_ref()).chain(applied)
    }

    /// Whether another stream of the account than this one captures any of these subjects.
    pub(crate) fn overlaps(&self, key: &StreamKey, subjects: &[String]) -> bool {
        let proposed =
            self.inflight.streams.iter().filter(|(other, _)| other.account == key.account);
        let others = proposed.clone().filter(|(other, _)| *other != key);
        let others = others.filter_map(|(_, proposed)| proposed.assignment.as_ref());
        let taken = others.flat_map(|other| &other.config.subjects);
        // A proposal replaces the stream's applied subjects.
        let counts =
            |name: &str| name != key.name && !proposed.clone().any(|(other, _)| other.name == name);
        let applied =
            |it: &String| self.assignments.any_overlapping(&key.account, it.as_bytes(), &counts);
        any_collide(subjects, taken) || subjects.iter().any(applied)
    }

    /// Looks up a consumer of a stream.
    pub fn consumer(&self, key: &StreamKey, name: &str) -> Option<&'a ConsumerAssignment> {
        match self.inflight.consumers.get(key).and_then(|of_stream| of_stream.get(name)) {
            Some(proposed) => proposed.assignment.as_ref(),
            None if self.inflight.removes(key) => None,
            None => {
                let consumer = self.assignments.stream(key)?.consumer(name)?;
                Some(&consumer.assignment)
            }
        }
    }

    /// The consumers of a stream, in unspecified order.
    pub fn consumers(
        &self,
        key: &StreamKey,
    ) -> impl Iterator<Item = &'a ConsumerAssignment> + use<'a> {
        let of_stream = self.inflight.consumers.get(key);
        let proposed = of_stream.into_iter().flat_map(SortedMap::values);
        let removed = self.inflight.removes(key);
        let applied = self.assignments.stream(key).filter(|_| !removed).into_iter();
        let applied = applied.flat_map(|stream| stream.consumers());
        let applied = applied.map(|consumer| &consumer.assignment);
        let applied = applied.filter(move |consumer| {
            !of_stream.is_some_and(|proposed| proposed.contains_key(&consumer.name))
        });
        proposed.filter_map(|proposed| proposed.assignment.as_ref()).chain(applied)
    }
}
