//! A leader's proposals that are not applied yet: the clients to respond to, and the counts that
//! the checks of later messages include.
//!
//! Upstream: `clseq`, `inflight`, `expectedPerSubjectInProcess` and `clusteredCounterTotal` of
//! `stream` in `server/stream.go`. All of this state is dropped when the leadership ends.

use alloc::collections::VecDeque;

use bytes::Bytes;
use hashbrown::HashTable;
use siphasher::sip::SipHasher13;

use super::Proposal;
use super::batch::{Batches, Published};
use super::checks::Staged;
use super::counter::Counters;
use super::deferred::Deferred;
use super::evictions::Evicted;
use super::previews::Previews;
use super::races::Races;
use super::replies::Replies;
use super::storage::Held;
use crate::canary::inject_bug;
use crate::ids::{Index, RequestId, Sequence};
use crate::internal::context::Context;
use crate::internal::outbox::Outbox;
use crate::internal::response::Response;
use crate::internal::sorted::SortedMap;
use crate::stream::contents::Contents;
use crate::stream::schedule::{Firings, Schedules};
use crate::stream::staging::StagedBatch;
use crate::stream::transform::SubjectTransform;
use crate::subject_transform::TooLong;
use crate::time::{Duration, Time, WallClock};
use crate::wake::{Wake, earliest};
use crate::wire::{ApiError, ResponseType};

/// The delay before a configuration is proposed again after the group rejected the proposal.
const RETRY_DELAY: Duration = Duration::from_millis(250);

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
    /// The [estimated](super::evictions) size of the message that it evicts, or zero.
    pub(in crate::stream) evicts: u32,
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
#[derive(Debug, Default)]
pub(crate) struct Leadership {
    /// The last record of earlier leaders.
    after: Index,
    /// The last proposed sequence, counting failed messages.
    pub(super) sequence: Sequence,
    pub(super) pending: VecDeque<Pending>,
    pub(crate) previews: Previews,
    hasher: SipHasher13,
    /// Only looked up, never iterated, which keeps the core deterministic.
    subjects: HashTable<InFlight>,
    /// Messages in flight, and their bytes.
    messages: u64,
    bytes: u64,
    pub(super) evicted: Evicted,
    /// The id of the last proposed message, or `None` if it is unknown.
    pub(super) last_message_id: Option<Bytes>,
    /// Batches that their publishers have not committed yet.
    pub(in crate::stream) batches: Batches,
    /// The sums of counters.
    pub(super) counters: Counters,
    /// Publishes that wait for retention to make room.
    pub(super) deferred: Deferred,
    /// Publishes that wait near a storage limit.
    pub(super) held: Held,
    /// Refusals that wait for a write in flight.
    pub(super) races: Races,
    /// Dead letters in flight.
    pub(super) letters: super::letters::Proposed,
    /// Schedules that are firing.
    pub(super) firings: Firings,
    /// Traced messages in flight, by proposed sequence.
    traces: SortedMap<Sequence, RequestId>,
    /// Removals of expired messages in flight.
    pub(super) expiring: u32,
    /// Deletes and purges of clients in flight.
    pub(super) deleting: u32,
    /// The subject transform that will apply to messages proposed now.
    pub(super) transform: Option<SubjectTransform>,
    /// Set while the configuration has yet to be proposed: the earliest time to propose it. All
    /// other proposals are rejected meanwhile.
    pub(super) unconfigured: Option<Time>,
}

impl Leadership {
    /// Starts a leadership once every record of earlier leaders is applied.
    pub(in crate::stream) fn new(key: u64, contents: &Contents, is_configured: bool) -> Self {
        let staged = contents.staged.as_ref().map_or(0, StagedBatch::count);
        Self {
            after: contents.applied.index,
            sequence: contents.index.last().plus(contents.failed).plus(staged),
            hasher: SipHasher13::new_with_keys(key, 2),
            last_message_id: contents.last_message_id.as_deref().map(Bytes::copy_from_slice),
            transform: contents.transform.clone(),
            unconfigured: (!is_configured).then_some(Time::ZERO),
            ..Self::default()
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
            self.previews.applied(proposed);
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
        let count = if request.is_none() { &mut self.expiring } else { &mut self.deleting };
        *count = count.saturating_sub(1);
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
    pub(in crate::stream) fn lost(self, replies: &Replies<'_>, out: &mut Outbox) {
        let refusal = replies.failure(&NOT_AVAILABLE);
        for Pending { request, kind } in self.pending {
            let Some(request) = request else { continue };
            let answer = match kind {
                // A configuration has no client.
                PendingKind::Configuration => continue,
                PendingKind::Message(_) => refusal.clone(),
                PendingKind::Delete => {
                    Response::refusal(ResponseType::MessageDelete, NOT_AVAILABLE)
                }
                PendingKind::Purge { .. } => {
                    Response::refusal(ResponseType::StreamPurge, NOT_AVAILABLE)
                }
            };
            out.answer(request, answer);
        }
        let waiting = self.counters.into_waiting().chain(self.deferred.into_waiting());
        let held = self.held.into_requests().chain(self.races.into_requests());
        for request in waiting.map(|it| it.request()).chain(held) {
            out.answer(request, refusal.clone());
        }
    }

    /// Counts a proposed message as in flight.
    pub(super) fn message_proposed(&mut self, flight: &Flight, id: Bytes) {
        debug_assert_eq!(flight.sequence, self.sequence, "each message takes the next sequence");
        (self.sequence, self.last_message_id) = (flight.sequence.next(), Some(id));
        if flight.adds {
            self.messages += 1;
            self.bytes += flight.bytes;
            self.evicted.add(flight);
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
            self.evicted.remove(flight);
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

    /// Messages in flight.
    pub(in crate::stream) const fn messages(&self) -> u64 {
        self.messages
    }

    /// Bytes of the messages in flight.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Checks that the leader takes another proposal.
    #[inline]
    pub(in crate::stream) fn check_ready(&self, context: &Context<'_>) -> Result<(), ApiError> {
        if self.unconfigured.is_some() {
            return Err(ApiError::INSUFFICIENT_RESOURCES);
        }
        let waiting = self.pending.len() + self.counters.waiting();
        if waiting >= context.limits.publishes_in_flight {
            return Err(ApiError::INSUFFICIENT_RESOURCES);
        }
        Ok(())
    }

    /// The subject under which a message will be stored if it is proposed after the staged ones.
    pub(in crate::stream) fn stored_subject(
        &self,
        staged: &Staged,
        subject: &Bytes,
    ) -> Result<Bytes, ApiError> {
        let Some(transform) = &self.transform else { return Ok(subject.clone()) };
        let proposed = self.sequence.plus(staged.messages);
        let stored =
            transform.stored(subject, proposed).map_err(|TooLong| ApiError::BAD_REQUEST)?;
        Ok(Bytes::from(stored))
    }

    pub(in crate::stream) fn hash(&self, subject: &[u8]) -> u64 {
        self.hasher.hash(subject)
    }

    /// The sequence with which the next message is proposed.
    pub(in crate::stream) const fn sequence(&self) -> Sequence {
        self.sequence
    }

    /// The stream's last sequence once everything in flight is applied.
    pub(in crate::stream) fn last_proposed(&self, contents: &Contents) -> Sequence {
        let proposed = self.sequence.get().saturating_sub(self.failing(contents));
        contents.index.last().max(Sequence::new(proposed))
    }

    /// Whether the last proposal in flight is that of this request.
    pub(crate) fn has_proposed(&self, request: RequestId) -> bool {
        self.pending.back().is_some_and(|last| last.request == Some(request))
    }

    /// Whether a client waits for a response, or for the leader to decide on its message.
    pub(crate) fn has_requests(&self) -> bool {
        self.pending.iter().rev().any(|it| it.request.is_some())
            || !self.held.is_empty()
            || !self.deferred.is_empty()
            || self.counters.waiting() > 0
    }

    /// Whether a message in flight may match a filter.
    pub(crate) fn may_store(&self, filter: &[u8]) -> bool {
        match crate::subject::is_valid_publish(filter) {
            true => self.messages_of(self.hash(filter)) > 0,
            false => self.messages > 0,
        }
    }

    /// Whether a publish waits for the next removal.
    pub(in crate::stream) const fn awaits_removal(&self) -> bool {
        self.held.awaits_removal
    }

    /// Whether removals that no client has requested are in flight.
    pub(crate) const fn is_removing(&self) -> bool {
        self.expiring > 0
    }

    /// Schedules a retry of a firing or a configuration that the group rejected.
    pub(in crate::stream) fn not_proposed(&mut self, context: &Context<'_>, proposal: &Proposal) {
        if let Some(schedule) = &proposal.schedule {
            self.firings.not_proposed(schedule, context.now);
        }
        if matches!(proposal.pending.kind, PendingKind::Configuration) {
            self.unconfigured = Some(context.now + RETRY_DELAY);
        }
        inject_bug!(context.limits, RefusedProposalCounts, {
            if matches!(proposal.pending.kind, PendingKind::Message(_)) {
                self.sequence = self.sequence.next();
            }
        });
    }

    pub(super) fn next_firing(&mut self, schedules: &Schedules) -> Option<(Bytes, Published)> {
        self.firings.next(schedules, |subject| {
            let hash = self.hasher.hash(subject);
            self.subjects.find(hash, |found| found.hash == hash).is_some_and(|it| it.messages > 0)
        })
    }

    /// The next timeout of a batch, check of held publishes or firing of a schedule. Without a clock,
    /// no schedule fires.
    pub(in crate::stream) fn deadline(
        &self,
        schedules: &Schedules,
        wall: Option<WallClock>,
    ) -> Option<(Time, Wake)> {
        let batch = self.batches.deadline().map(|time| (time, Wake::Batch));
        let firing = wall.and_then(|wall| self.firings.deadline(schedules, wall));
        let held = self.held.deadline().map(|time| (time, Wake::Request));
        earliest!(batch, held, firing.map(|time| (time, Wake::Schedule)))
    }

    pub(in crate::stream) fn release_memory(&mut self) {
        self.pending.shrink_to_fit();
        if self.subjects.is_empty() {
            self.subjects = HashTable::new();
        }
        self.previews.release_memory();
        self.held.release_memory();
    }
}

const NOT_AVAILABLE: ApiError = ApiError::CLUSTER_NOT_AVAIL;
