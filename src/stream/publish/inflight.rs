//! A leader's proposals that are not applied yet: the clients to respond to, and the counts that
//! the checks of later messages include.
//!
//! Upstream: `clseq`, `inflight`, `expectedPerSubjectInProcess` and `clusteredCounterTotal` of
//! `stream` in `server/stream.go`. All of this state is dropped when the leadership ends.

use alloc::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use hashbrown::HashTable;
use siphasher::sip::SipHasher13;

use super::batch::Batches;
use super::counter::Counters;
use super::deferred::Deferred;
use super::{refusal, refused};
use crate::ids::{Index, RequestId, Sequence};
use crate::outbox::Outbox;
use crate::stream::contents::Contents;
use crate::stream::retention::markers::Ended;
use crate::stream::schedule::Firings;
use crate::stream::staging::StagedBatch;
use crate::stream::transform::SubjectTransform;
use crate::time::Time;
use crate::wire::{ApiError, PublishAckTemplate, ResponseType};

/// A proposal that was not applied yet.
#[derive(Debug)]
pub(in crate::stream) struct Pending {
    /// The request to respond to, or `None` for the stream's own proposals.
    pub(in crate::stream) request: Option<RequestId>,
    pub(in crate::stream) kind: PendingKind,
}

#[derive(Debug)]
pub(in crate::stream) enum PendingKind {
    /// A message.
    Message(Flight),
    Delete,
    /// A purge, and the new last sequence if it goes beyond the end.
    Purge {
        end: Sequence,
    },
    /// A configuration change.
    Configuration,
}

/// A message in flight.
#[derive(Clone, Copy, Debug)]
pub(in crate::stream) struct Flight {
    /// The sequence that it was proposed with.
    pub(in crate::stream) sequence: Sequence,
    /// Its subject's hash.
    pub(in crate::stream) subject: u64,
    /// The bytes that it adds to the stream.
    pub(in crate::stream) bytes: u64,
    /// The hash of the subject whose last sequence it expects.
    pub(in crate::stream) expected: Option<u64>,
    /// Whether it counts as an additional message. A delete marker replaces others instead.
    pub(in crate::stream) adds: bool,
}

/// The in-flight counts of one subject.
#[derive(Clone, Copy, Debug)]
struct InFlight {
    hash: u64,
    /// Messages on the subject.
    messages: u32,
    /// Messages that expect its last sequence.
    expected: u32,
}

/// The state of one leadership.
#[derive(Debug)]
pub(in crate::stream) struct Leadership {
    /// The last record of earlier leaders.
    after: Index,
    /// The last proposed sequence, counting failed messages.
    pub(in crate::stream) sequence: Sequence,
    pub(in crate::stream) pending: VecDeque<Pending>,
    pub(in crate::stream) hasher: SipHasher13,
    /// Only looked up, never iterated, which keeps the core deterministic.
    subjects: HashTable<InFlight>,
    /// Messages in flight, and their bytes.
    messages: u64,
    bytes: u64,
    /// The id of the last proposed message, or `None` if it is unknown.
    pub(in crate::stream) last_message_id: Option<Bytes>,
    /// Batches that their publishers have not committed yet.
    pub(in crate::stream) batches: Batches,
    /// The sums of counters.
    pub(in crate::stream) counters: Counters,
    /// Publishes that wait for retention to make room.
    pub(in crate::stream) deferred: Deferred,
    /// Dead letters in flight.
    pub(in crate::stream) letters: crate::stream::letters::Proposed,
    /// Schedules that are firing.
    pub(in crate::stream) firings: Firings,
    /// Traced messages in flight, by proposed sequence.
    traces: BTreeMap<Sequence, RequestId>,
    /// Removals of expired messages in flight.
    pub(in crate::stream) expiring: u32,
    /// Subjects that are due a delete marker.
    pub(in crate::stream) ended: VecDeque<Ended>,
    /// The earliest time for the next expiry proposal.
    pub(in crate::stream) expire_after: Time,
    /// The index's count of removals at the last expiry step that left more to do.
    pub(in crate::stream) removals_at_expiry: Option<u64>,
    /// The subject transform that will apply to messages proposed now.
    pub(in crate::stream) transform: Option<SubjectTransform>,
    /// Set while the configuration has yet to be proposed: the earliest time to propose it. All
    /// other proposals are rejected meanwhile.
    pub(in crate::stream) unconfigured: Option<Time>,
}

impl Leadership {
    pub(in crate::stream) fn new(
        key: u64,
        after: Index,
        sequence: Sequence,
        last_message_id: Option<Bytes>,
    ) -> Self {
        Self {
            after,
            sequence,
            pending: VecDeque::new(),
            hasher: SipHasher13::new_with_keys(key, 2),
            subjects: HashTable::new(),
            messages: 0,
            bytes: 0,
            last_message_id,
            batches: Batches::default(),
            counters: Counters::default(),
            deferred: Deferred::default(),
            letters: BTreeMap::new(),
            firings: Firings::default(),
            removals_at_expiry: None,
            traces: BTreeMap::new(),
            expiring: 0,
            ended: VecDeque::new(),
            expire_after: Time::ZERO,
            transform: None,
            unconfigured: None,
        }
    }

    /// Records that a traced message was proposed.
    pub(in crate::stream) fn trace(&mut self, proposed: Sequence, request: RequestId) {
        self.traces.insert(proposed, request);
    }

    /// Removes and returns the trace of the message being applied. Upstream:
    /// `getAndDeleteMsgTrace`.
    pub(in crate::stream) fn take_trace(&mut self, proposed: Sequence) -> Option<RequestId> {
        self.traces.remove(&proposed)
    }

    /// Completes the message being applied if it is the next in flight, and returns its request.
    pub(in crate::stream) fn message_applied(&mut self, proposed: Sequence) -> Option<RequestId> {
        let is_next = |pending: &mut Pending| matches!(&pending.kind, PendingKind::Message(flight) if flight.sequence == proposed);
        let Pending { request, kind } = self.pending.pop_front_if(is_next)?;
        if let PendingKind::Message(flight) = kind {
            self.remove_in_flight(&flight);
        }
        request
    }

    /// Completes the delete being applied if it is the next in flight, and returns its request.
    pub(in crate::stream) fn delete_applied(&mut self) -> Option<RequestId> {
        let applied =
            self.pending.pop_front_if(|pending| matches!(pending.kind, PendingKind::Delete));
        self.removal_applied(applied)
    }

    /// Completes the purge being applied if it is the next in flight, and returns its request.
    pub(in crate::stream) fn purge_applied(&mut self) -> Option<RequestId> {
        let applied =
            self.pending.pop_front_if(|pending| matches!(pending.kind, PendingKind::Purge { .. }));
        self.removal_applied(applied)
    }

    /// Completes the configuration being applied if it is the next in flight.
    pub(in crate::stream) fn configuration_applied(&mut self) {
        self.pending.pop_front_if(|pending| matches!(pending.kind, PendingKind::Configuration));
    }

    fn removal_applied(&mut self, applied: Option<Pending>) -> Option<RequestId> {
        let Pending { request, .. } = applied?;
        if request.is_none() {
            self.expiring = self.expiring.saturating_sub(1);
        }
        request
    }

    /// The number of failed messages, including an earlier leader's incomplete batch, which will
    /// fail before any proposal of this leadership is applied.
    pub(in crate::stream) fn failing(&self, contents: &Contents) -> u64 {
        let left = contents.staged.as_ref().filter(|staged| staged.start.index < self.after);
        contents.failed + left.map_or(0, StagedBatch::count)
    }

    /// Raises the last proposed sequence to the stream's last sequence, counting failed messages.
    pub(in crate::stream) fn reached(&mut self, sequence: Sequence) {
        self.sequence = self.sequence.max(sequence);
    }

    /// Fails all pending requests when the leadership ends. The next leader may or may not store
    /// them. With `no_ack`, publishers get no response.
    pub(in crate::stream) fn lost(self, acks: &PublishAckTemplate, no_ack: bool, out: &mut Outbox) {
        let refusal = refusal(acks, &NOT_AVAILABLE).silent_if(no_ack);
        for Pending { request, kind } in self.pending {
            let Some(request) = request else { continue };
            let answer = match kind {
                // A configuration has no client.
                PendingKind::Configuration => continue,
                PendingKind::Message(_) => refusal.clone(),
                PendingKind::Delete => refused(ResponseType::MessageDelete, NOT_AVAILABLE),
                PendingKind::Purge { .. } => refused(ResponseType::StreamPurge, NOT_AVAILABLE),
            };
            out.answer(request, answer);
        }
        for waiting in self.counters.into_waiting().chain(self.deferred.into_waiting()) {
            out.answer(waiting.request(), refusal.clone());
        }
    }

    /// Counts a proposed message as in flight.
    pub(in crate::stream) fn add_in_flight(&mut self, flight: &Flight) {
        if flight.adds {
            self.messages += 1;
            self.bytes += flight.bytes;
            self.in_flight_mut(flight.subject).messages += 1;
        }
        if let Some(expected) = flight.expected {
            self.in_flight_mut(expected).expected += 1;
        }
    }

    fn remove_in_flight(&mut self, flight: &Flight) {
        if flight.adds {
            self.messages = self.messages.saturating_sub(1);
            self.bytes = self.bytes.saturating_sub(flight.bytes);
            self.count_out(flight.subject, |found| &mut found.messages);
        }
        if let Some(expected) = flight.expected {
            self.count_out(expected, |found| &mut found.expected);
        }
    }

    fn in_flight_mut(&mut self, hash: u64) -> &mut InFlight {
        self.subjects
            .entry(hash, |found| found.hash == hash, |found| found.hash)
            .or_insert(InFlight { hash, messages: 0, expected: 0 })
            .into_mut()
    }

    fn count_out(&mut self, hash: u64, count: impl FnOnce(&mut InFlight) -> &mut u32) {
        if let Ok(mut entry) = self.subjects.find_entry(hash, |found| found.hash == hash) {
            let found = entry.get_mut();
            let left = count(found);
            *left = left.saturating_sub(1);
            if (found.messages, found.expected) == (0, 0) {
                entry.remove();
            }
        }
    }

    /// Whether a subject has messages in flight, or is one whose last sequence is expected.
    pub(in crate::stream) fn is_in_flight(&self, hash: u64) -> bool {
        self.subjects.find(hash, |found| found.hash == hash).is_some()
    }

    /// The number of a subject's messages in flight.
    pub(in crate::stream) fn messages_of(&self, hash: u64) -> u64 {
        let found = self.subjects.find(hash, |found| found.hash == hash);
        found.map_or(0, |found| u64::from(found.messages))
    }

    /// The subjects of the messages in flight.
    pub(in crate::stream) fn subject_count(&self) -> usize {
        self.subjects.len()
    }

    /// Messages in flight.
    pub(in crate::stream) const fn messages(&self) -> u64 {
        self.messages
    }

    /// Bytes of the messages in flight.
    pub(in crate::stream) const fn bytes(&self) -> u64 {
        self.bytes
    }
}

const NOT_AVAILABLE: ApiError = ApiError::CLUSTER_NOT_AVAIL;
