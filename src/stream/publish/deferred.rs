//! Publishes and copies that meet a limit of a work queue or interest stream, or need a page.
//!
//! A removal is a commit of its own, so such a stream briefly has messages that nobody needs.
//! Invariant: those make no publish fail, and one without interest evicts no other message. A publish
//! therefore waits for a [`Reason`], and later ones wait behind it.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

use super::batch::Published;
use super::checks::Staged;
use super::copy::NotCopied;
use super::counter::Waiting;
use super::header::{self, Trace};
use super::inflight::{Flight, PendingKind};
use super::{Proposal, Publisher};
use crate::ids::{RequestId, Sequence};
use crate::internal::context::Context;
use crate::stream::dedupe::hash;
use crate::stream::index::{Filters, message_size};
use crate::stream::retention::limits::RetentionLimits;
use crate::stream::schedule::cannot_fire;
use crate::time::{Duration, Time};
use crate::wire::{ApiError, DiscardPolicy, KnownId, RetentionPolicy, StreamMessageView};

/// The time after which a waiting publish is refused.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// What the first waiting publish waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Reason {
    /// The stream discards new messages and is full, but retention has not finished.
    #[default]
    Room,
    /// It would evict a message while one without interest takes up room, also in its own batch.
    Removal,
    /// It has no room and no known interest. It only takes a sequence, once a barrier has shown that
    /// this node knows all consumers. A schedule without interest is then refused.
    Barrier,
    /// It fits only if the message that it replaces is as large, and that size is in a page. The read
    /// ends this wait, or else the leadership.
    Page,
}

/// The waiting publishes of one leadership.
#[derive(Debug, Default)]
pub(crate) struct Deferred {
    /// Whether retention runs for this leadership. Otherwise, publishes wait only for pages.
    enabled: bool,
    /// The publishes in order, each with the end of its wait.
    queue: VecDeque<(Time, Waiting)>,
    bytes: u64,
    reason: Reason,
    /// Whether retention has finished, and no publish was accepted since.
    settled: bool,
    /// The number of publishes that have left the queue.
    decided: u64,
    /// The number of publishes that had joined it when the last passed barrier began.
    confirmed: u64,
    barriers_begun: u64,
    barriers_passed: u64,
    /// The number of the last barrier that a mirror or source has waited for.
    copy_awaits: u64,
    /// The filters of an interest stream's consumers, mirrors and sources.
    interest: Vec<Filters>,
    /// The last proposed message that none of them matched.
    last_unwanted: Option<Sequence>,
    /// The bytes of such publishes since the stream last had none.
    unwanted_bytes: u64,
}

impl Deferred {
    /// The waiting publishes, to be failed when the leadership ends.
    pub(super) fn into_waiting(self) -> impl Iterator<Item = Waiting> {
        self.queue.into_iter().map(|(_, waiting)| waiting)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Whether a publish may have to wait.
    pub(super) fn is_enabled(&self) -> bool {
        self.enabled || !self.queue.is_empty()
    }

    pub(super) const fn await_page(&mut self) {
        self.reason = Reason::Page;
    }

    fn wants(&self, subject: &[u8]) -> bool {
        self.interest.iter().any(|filters| filters.matches(subject))
    }

    /// If the first publish or a copy waits for a barrier, counts one that begins now, and returns
    /// the number to [`confirm`](Self::confirm) after it.
    pub(crate) fn awaits_barrier(&mut self) -> Option<u64> {
        let awaits = self.reason == Reason::Barrier && self.confirmed <= self.decided;
        let begins = awaits && !self.queue.is_empty() || self.copy_awaits > self.barriers_begun;
        self.barriers_begun += u64::from(begins);
        begins.then_some(self.decided + self.queue.len() as u64)
    }

    /// The number of the first barrier that begins from now on.
    pub(crate) const fn next_barrier(&self) -> u64 {
        self.barriers_begun + 1
    }

    /// Records that a barrier was passed.
    pub(crate) const fn confirm(&mut self, publishes: u64) {
        (self.confirmed, self.barriers_passed) = (publishes, self.barriers_begun);
    }
}

/// Whether a client publishes a schedule.
fn is_schedule(message: &Published) -> bool {
    message.origin.is_client() && header::field(&message.header, header::SCHEDULE).is_some()
}

impl Publisher<'_> {
    /// The waiting publishes.
    pub(crate) const fn deferred(&mut self) -> &mut Deferred {
        &mut self.leadership.deferred
    }

    /// Records a step of retention: the filters that have an interest, whether those may have changed,
    /// and whether it found nothing to remove.
    ///
    /// Returns the time at which [`next_proposal`](Self::next_proposal) must be called.
    pub(crate) fn retention_stepped<'a>(
        &mut self,
        now: Time,
        (interest, may_differ): (impl Iterator<Item = &'a Filters> + Clone, bool),
        finished: bool,
    ) -> Option<Time> {
        let by_interest = self.config.retention == RetentionPolicy::Interest;
        // A message in flight may turn out to have no interest.
        let settled = finished && (!by_interest || self.leadership.messages() == 0);
        let deferred = &mut self.leadership.deferred;
        let changed = by_interest
            && (may_differ || deferred.interest.is_empty())
            && !interest.clone().eq(&deferred.interest);
        if changed {
            deferred.interest = interest.cloned().collect();
        }
        deferred.enabled = true;
        let (until, _) = deferred.queue.front()?;
        deferred.settled = settled;
        let ready = match deferred.reason {
            Reason::Room => settled,
            Reason::Removal => false,
            Reason::Page => return None,
            Reason::Barrier => deferred.confirmed > deferred.decided,
        };
        Some(if ready || changed { now } else { *until })
    }

    /// Validates a publish that needs no counter's sum, or lets it wait.
    pub(super) fn resume(
        &mut self,
        context: &mut Context<'_>,
        mut waiting: Waiting,
    ) -> Option<Proposal> {
        let is_paging = self.contents.index.is_paging();
        let deferred = self.deferred();
        if !deferred.is_enabled() && !is_paging {
            return self.attempt(context, waiting, false).ok().flatten();
        }
        let until = context.now + MAX_WAIT;
        if deferred.queue.is_empty() {
            deferred.settled = false;
            waiting = match self.advance(context, waiting, until) {
                Ok(decided) => return decided,
                Err(waiting) => waiting,
            };
        }
        let deferred = self.deferred();
        let bytes = deferred.bytes + waiting.bytes();
        if deferred.queue.is_empty()
            || deferred.queue.len() < context.limits.publishes_in_flight
                && bytes <= context.limits.proposals_waiting.get()
        {
            deferred.queue.push_back((until, waiting));
            deferred.bytes = bytes;
        } else {
            self.replies.refuse(context, &waiting, ApiError::INSUFFICIENT_RESOURCES);
        }
        None
    }

    /// The proposal of the next waiting publish that may go on. Refuses those whose wait is over.
    pub(super) fn next_deferred(&mut self, context: &mut Context<'_>) -> Option<Proposal> {
        loop {
            let (until, waiting) = self.deferred().queue.pop_front()?;
            let bytes = waiting.bytes();
            let outcome = self.advance(context, waiting, until);
            let deferred = self.deferred();
            match outcome {
                Err(waiting) => {
                    deferred.queue.push_front((until, waiting));
                    return None;
                }
                Ok(proposal) => {
                    deferred.bytes -= bytes;
                    deferred.decided += 1;
                    if proposal.is_some() {
                        deferred.settled = false;
                        return proposal;
                    }
                }
            }
        }
    }

    /// Decides on the publish whose turn it is, or returns it as the error if it must wait.
    fn advance(
        &mut self,
        context: &mut Context<'_>,
        waiting: Waiting,
        until: Time,
    ) -> Result<Option<Proposal>, Waiting> {
        let stored = if waiting.trace() == Trace::Only { &[] } else { waiting.messages() };
        let enabled = self.deferred().enabled;
        let weighed = self.weigh(stored, matches!(waiting, Waiting::Message(..)));
        let (unwanted, reason) = weighed.filter(|_| enabled).unwrap_or_default();
        let in_time =
            enabled && context.now < until && self.config.retention != RetentionPolicy::Limits;
        let sequence = self.copied_through().next();
        let deferred = self.deferred();
        deferred.reason = reason;
        let (settled, confirmed) = (deferred.settled, deferred.confirmed > deferred.decided);
        match (reason, waiting) {
            (Reason::Room, waiting) => {
                let proposal = self.attempt(context, waiting, in_time && !settled)?;
                if let (Some(at), Some(proposal)) = (unwanted, &proposal) {
                    self.deferred().unwanted_bytes = self.unwanted_bytes() + proposal.bytes();
                    self.deferred().last_unwanted = Some(sequence.plus(at));
                }
                Ok(proposal)
            }
            (Reason::Barrier, waiting)
                if confirmed
                    && self.config.allow_msg_schedules
                    && waiting.messages().iter().any(is_schedule) =>
            {
                let error = cannot_fire("no consumer of this interest stream would keep it");
                self.replies.refuse(context, &waiting, error);
                Ok(None)
            }
            (Reason::Barrier, Waiting::Message(request, message)) if confirmed => {
                match self.decide(context, Some(request), message.clone()) {
                    Err(refusal) if !refusal.is_full() => {
                        self.attempt(context, Waiting::Message(request, message), false)
                    }
                    _ => Ok(Some(self.skip(request, &message, context.wall_time().as_timestamp()))),
                }
            }
            (_, waiting) if in_time => Err(waiting),
            (_, waiting) => {
                self.replies.refuse(context, &waiting, ApiError::INSUFFICIENT_RESOURCES);
                Ok(None)
            }
        }
    }

    /// Whether a copy only takes its sequence, because no consumer wants it and the stream is full.
    /// `barrier` is one that began after the copy had arrived.
    pub(super) fn skips_copy(
        &mut self,
        message: &Published,
        sequence: Sequence,
        barrier: u64,
    ) -> Result<bool, NotCopied> {
        let Some((unwanted, reason)) = self.weigh(core::slice::from_ref(message), true) else {
            return Ok(false);
        };
        let deferred = Some(self.deferred()).filter(|it| it.enabled).ok_or(NotCopied::Busy)?;
        match reason {
            Reason::Room => {
                deferred.last_unwanted = unwanted.map(|_| sequence);
                Ok(false)
            }
            Reason::Barrier if deferred.barriers_passed >= barrier => Ok(true),
            Reason::Barrier => {
                deferred.copy_awaits = deferred.copy_awaits.max(barrier);
                Err(NotCopied::Busy)
            }
            Reason::Removal | Reason::Page => Err(NotCopied::Busy),
        }
    }

    /// For messages that an interest stream is to store together, the position of the last one
    /// without interest, and what they may have to wait for.
    fn weigh(&self, messages: &[Published], may_skip: bool) -> Option<(Option<u64>, Reason)> {
        if self.config.retention != RetentionPolicy::Interest {
            return None;
        }
        let index = &self.contents.index;
        let (deferred, limits) = (&self.leadership.deferred, RetentionLimits::of(self.config));
        let (mut bytes, mut unwanted, mut replaces_all) = (0, None, false);
        for (at, message @ Published { subject, header, payload, .. }) in (0..).zip(messages) {
            let subject = self.leadership.stored_subject(Staged::NONE, subject).ok()?;
            bytes += u64::from(message_size(limits.storage, &subject, header, payload)?);
            unwanted = if deferred.wants(&subject) { unwanted } else { Some(at) };
            if unwanted == Some(at) && self.config.allow_msg_schedules && is_schedule(message) {
                return Some((unwanted, Reason::Barrier));
            }
            // A rollup of the whole stream takes effect even if no consumer matches it.
            let rollup = header::field(header, header::ROLLUP);
            replaces_all |= rollup.is_some_and(|it| it.eq_ignore_ascii_case(header::ROLLUP_ALL));
        }
        let count = index.messages() + self.leadership.messages() + messages.len() as u64;
        let full = limits.messages.is_some_and(|max| count > max)
            || limits
                .bytes
                .is_some_and(|max| index.bytes() + self.leadership.bytes() + bytes > max);
        let evicts = full && limits.discard == DiscardPolicy::Old;
        if unwanted.is_some() {
            let reason = if replaces_all || !(evicts || full && may_skip) {
                Reason::Room
            } else if may_skip {
                Reason::Barrier
            } else {
                Reason::Removal
            };
            return Some((unwanted, reason));
        }
        (evicts && self.has_unwanted()).then_some((None, Reason::Removal))
    }

    /// Whether the last message without interest still takes up room.
    fn has_unwanted(&self) -> bool {
        let (index, deferred) = (&self.contents.index, &self.leadership.deferred);
        deferred.last_unwanted.is_some_and(|at| {
            at > index.last() && self.leadership.messages() > 0
                || index.require(at).is_err()
                || index.subject_of(at).is_some_and(|(subject, _)| !deferred.wants(subject))
        })
    }

    /// An estimate of the most bytes that publishes without interest still take up.
    pub(super) fn unwanted_bytes(&self) -> u64 {
        let bytes = self.leadership.deferred.unwanted_bytes;
        if bytes > 0 && self.has_unwanted() { bytes } else { 0 }
    }

    /// The entry that takes the next sequence, and stores nothing but an id.
    pub(super) fn skip_entry(&self, id: Option<KnownId>) -> (Flight, Vec<u8>) {
        let sequence = self.leadership.sequence;
        let reply = id.map(KnownId::to_skip_reply).unwrap_or_default();
        let mut data = Vec::new();
        let entry = StreamMessageView { reply: &reply, ..StreamMessageView::skip(sequence) };
        entry.encode(&mut data).expect("no field of a skip is too long");
        (Flight { sequence, subject: 0, bytes: 0, expected: None, adds: false, evicts: 0 }, data)
    }

    /// The proposal of such an entry for a message.
    fn skip(&self, request: RequestId, message: &Published, time: i64) -> Proposal {
        let sequence = self.leadership.sequence;
        let id = header::field(&message.header, header::MESSAGE_ID);
        let known = id.map(|id| KnownId { hash: hash(id), sequence, timestamp: time });
        let (flight, data) = self.skip_entry(known);
        let proposal = Proposal::json(data.into(), Some(request), PendingKind::Message(flight));
        let traced = Trace::of(&message.header) == Trace::WithStore;
        Proposal { traced, id: Bytes::copy_from_slice(id.unwrap_or_default()), time, ..proposal }
    }
}
