//! Removes messages that consumers no longer need, and expired ones while no new ones arrive. The
//! leader proposes that, so that every replica removes the same messages at the same log position.
//!
//! nats-server proposes expiry only for streams with subject delete markers, one delete per message.
//! jetwake uses one purge for a run at the front. nats-server replicas understand both operations.

use alloc::collections::VecDeque;
use core::mem::replace;

use bytes::Bytes;

use crate::ids::Sequence;
use crate::internal::context::Context;
use crate::internal::sorted::SortedMap;
use crate::stream::contents::Contents;
use crate::stream::index::StreamIndex;
use crate::stream::publish::Proposal;
use crate::stream::publish::checks::Staged;
use crate::stream::publish::inflight::{Leadership, PendingKind};
use crate::time::{Duration, Time, WallClock};
use crate::wire::{MessageDelete, PurgeRequest, StreamConfig, StreamPurge};

/// Maximum messages examined in one step.
const MAX_EXPIRED_PER_STEP: usize = 4096;
/// The mean pause after a step that left nothing. A message that arrives meanwhile makes the next unnecessary.
pub(super) const STEP_INTERVAL: Duration = Duration::from_millis(250);
/// The unused pauses that a stream may save, so that a few messages in a row each expire on time.
const SAVED_PAUSES: u32 = 3;
/// The longest pause while a publish waits for a removal.
const SHORT_PAUSE: Duration = Duration::from_millis(1);

/// The removals that a leader has yet to propose.
#[derive(Debug, Default)]
pub(in crate::stream) struct Remover {
    proposals: VecDeque<Proposal>,
    /// Subjects that are due a delete marker, each with its newest sequence at that time.
    ended: VecDeque<(Bytes, Sequence)>,
    /// The earliest time for the next expiry step.
    after: Time,
    /// One more than the index's count of removals at the last expiry step that left more to do.
    removals: u64,
}

impl Remover {
    pub(super) fn has_proposals(&self) -> bool {
        !self.proposals.is_empty()
    }

    /// The time of the next expiry step.
    pub(super) fn deadline(&self, contents: &Contents, wall: WallClock) -> Option<Time> {
        let next = contents.lifetimes.next().filter(|_| self.ended.is_empty())?;
        Some(wall.reaches(next).max(self.after))
    }

    /// Shortens the current pause, because a publish waits for the next step.
    pub(in crate::stream) fn hurry(&mut self, now: Time) {
        self.after = self.after.min(now + SHORT_PAUSE);
    }

    /// Queues a purge, a delete or a marker for the messages that have expired.
    pub(in crate::stream) fn expire(
        &mut self,
        context: &Context<'_>,
        config: &StreamConfig,
        Contents { index, lifetimes, .. }: &mut Contents,
        leadership: &Leadership,
    ) {
        let saved = (STEP_INTERVAL * SAVED_PAUSES).as_nanos() as u64;
        let earliest = Time::from_nanos(context.now.as_nanos().saturating_sub(saved));
        self.after = self.after.max(earliest) + STEP_INTERVAL;
        let marked = lifetimes.markers.enabled();
        let now = context.wall_time().as_timestamp();
        let ended = lifetimes.ended(index, now, MAX_EXPIRED_PER_STEP);
        if let Some(below) = ended.below {
            self.purge_below(config, index, below);
        }
        // A counter stream gets no markers, because each of its messages must hold a sum. Nor does a
        // sealed stream, or a subject that the transform would change.
        let gets_marker = |sequence, subject: &Bytes| {
            !config.allow_msg_counter
                && !config.sealed
                && !lifetimes.is_marker(sequence)
                && leadership.stored_subject(Staged::NONE, subject).is_ok_and(|it| it == subject)
        };
        match marked {
            true => self.end_with_markers(config, index, &ended.single, gets_marker),
            false => ended.single.into_iter().for_each(|sequence| self.delete(config, sequence)),
        }
        // A leader whose proposals are rejected keeps its pause.
        let progress = index.removals() + 1;
        if ended.has_more && replace(&mut self.removals, progress) != progress {
            self.after = index.resume_at(context.now);
        }
    }

    /// Queues a delete or a marker for each of these expired messages, given in order.
    fn end_with_markers(
        &mut self,
        config: &StreamConfig,
        index: &StreamIndex,
        ended: &[Sequence],
        gets_marker: impl Fn(Sequence, &Bytes) -> bool,
    ) {
        let mut ending = SortedMap::new();
        for &sequence in ended.iter().take_while(|sequence| index.require(**sequence).is_ok()) {
            let Some((subject, messages)) = index.subject_of(sequence) else { continue };
            let subject = Bytes::copy_from_slice(subject);
            let before = ending.entry(subject.clone()).or_insert(0);
            *before += 1;
            if *before != messages || !gets_marker(sequence, &subject) {
                self.delete(config, sequence);
                continue;
            }
            let Some(newest) = index.last_of(&subject) else { return };
            self.ended.push_back((subject, newest));
        }
    }

    /// Queues the removal of ascending sequences. One purge covers those at the front of the stream.
    pub(super) fn release(&mut self, config: &StreamConfig, index: &StreamIndex, all: &[Sequence]) {
        let oldest = index.at_or_after(Sequence::ZERO);
        let stored = core::iter::successors(oldest, |sequence| index.at_or_after(sequence.next()));
        let front = stored.zip(all).take_while(|(stored, given)| stored == *given).count();
        let (front, rest) = all.split_at(front);
        if let Some(last) = front.last() {
            self.purge_below(config, index, last.next());
        }
        rest.iter().for_each(|sequence| self.delete(config, *sequence));
    }

    fn delete(&mut self, config: &StreamConfig, sequence: Sequence) {
        let stream = config.name.clone();
        let delete = MessageDelete { stream, sequence, no_erase: true, ..MessageDelete::default() };
        self.proposals.push_back(Proposal::json(delete.to_bytes(), None, PendingKind::Delete));
    }

    fn purge_below(&mut self, config: &StreamConfig, index: &StreamIndex, before: Sequence) {
        let (stream, kind) = (config.name.clone(), PendingKind::Purge { end: Sequence::ZERO });
        let request = Some(PurgeRequest { before, ..PurgeRequest::default() });
        let purge = StreamPurge { stream, last: index.last(), request, ..StreamPurge::default() };
        self.proposals.push_back(Proposal::json(purge.to_bytes(), None, kind));
    }

    /// The next proposal. A subject gets no marker if it has a newer message, stored or in flight.
    pub(in crate::stream) fn next(
        &mut self,
        context: &Context<'_>,
        Contents { index, lifetimes, .. }: &Contents,
        leadership: Option<&Leadership>,
    ) -> Option<Proposal> {
        if self.has_proposals() {
            return self.proposals.pop_front();
        }
        let own = leadership.filter(|own| own.check_ready(context).is_ok())?;
        if !lifetimes.markers.may_store() {
            // Markers were disabled, or the stream was sealed. The next expiry step finds these messages again.
            self.ended.clear();
        }
        loop {
            let (subject, newest) = self.ended.pop_front()?;
            if !own.is_in_flight(own.hash(&subject)) && index.last_of(&subject) == Some(newest) {
                return lifetimes.markers.proposal(context, own, subject);
            }
        }
    }

    pub(in crate::stream) fn release_memory(&mut self) {
        self.proposals.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stream::tests::{config, with_replica};

    #[test]
    fn one_purge_releases_the_front_and_deletes_release_the_rest() {
        with_replica(5, |turn| {
            let (mut remover, limits) = (Remover::default(), turn.context.limits);
            remover.release(&config(), &turn.contents.index, &[1, 2, 4].map(Sequence::new));
            let [purge, delete] = [(); 2].map(|()| {
                let mut data = alloc::vec::Vec::new();
                remover.next(turn.context, turn.contents, None).unwrap().encode(0, &mut data);
                Bytes::from(data)
            });
            let purge = StreamPurge::decode(&purge, limits).unwrap().request.unwrap();
            let delete = MessageDelete::decode(&delete, limits).unwrap();
            assert_eq!([purge.before, delete.sequence], [3, 4].map(Sequence::new));
            assert!(!remover.has_proposals());
        });
    }
}
