//! Work-queue and interest retention: the stream's leader proposes to remove the messages that its
//! consumers no longer need, one batch at a time.
//!
//! The leader reads the committed state of its own replicas of the consumers, which the meta group
//! places on all servers of such a stream. Until a replica has arrived, its consumer counts as
//! needing every message that it matches. Whatever is unknown therefore only delays a removal.
//!
//! * A work queue removes the messages that a consumer lists as acknowledged.
//! * An interest stream removes those that no consumer needs. It checks a message when it is
//!   stored, when a consumer releases it, when a consumer is deleted or changes its filters, and
//!   under each new leader. It passes a [`barrier`] between finding a batch and proposing it.
//!
//! Upstream: `ackMsg` and `checkForInterest` in `server/stream.go`, `checkStateForInterestStream`
//! and `cleanupNoInterestMessages` in `server/consumer.go`.

mod barrier;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use self::barrier::Barriers;
use super::group::{Group, StateMachine};
use super::groups::Slots;
use super::{Node, Wake};
use crate::cluster::assignments::Change;
use crate::cluster::consumer_check::filters;
use crate::consumer::Consumer;
use crate::ids::{GroupId, Sequence, Term};
use crate::stream::Stream;
use crate::stream::index::{Cursor, Filters, StreamIndex};
use crate::time::{Duration, Time};
use crate::wire::RetentionPolicy;

/// Maximum messages in one batch, and maximum messages that one step checks.
const MAX_BATCH: usize = 4096;
/// The pause between two steps of a long check, in which the node handles other events.
const YIELD: Duration = Duration::from_millis(1);
/// The pause after the group rejected a removal.
const RETRY: Duration = Duration::from_millis(50);

/// The state of retention on one node.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The local replicas of work queues and interest streams.
    streams: BTreeMap<GroupId, Retained>,
    /// The stream of each of their local consumers.
    consumers: BTreeMap<GroupId, GroupId>,
    /// The streams that need a step, and the meta group if the barriers do.
    due: BTreeSet<GroupId>,
    /// The streams that wait for a barrier.
    confirming: BTreeSet<GroupId>,
    /// The streams that wait for a time.
    paused: BTreeSet<(Time, GroupId)>,
    barriers: Barriers,
}

/// One replica of a work queue or interest stream.
#[derive(Debug, Default)]
struct Retained {
    is_work_queue: bool,
    /// The assigned consumers, by name.
    consumers: BTreeMap<String, Interest>,
    /// The local consumers that may have released messages.
    releasing: BTreeSet<GroupId>,
    /// In a work queue, the acknowledged messages of deleted consumers.
    orphans: BTreeSet<Sequence>,
    /// The last sequence that all of its mirrors and sources have copied, if it has any.
    copied: Option<Sequence>,
    leading: Option<Leading>,
}

#[derive(Debug)]
struct Interest {
    filters: Filters,
    replica: Option<GroupId>,
    /// The number of its acknowledged messages at which a follower next drops the removed ones.
    prune_at: usize,
}

/// The progress of one leadership.
#[derive(Debug, Default)]
struct Leading {
    term: Term,
    /// The next message to check. Earlier ones are checked again when a consumer releases them.
    swept: Sequence,
    /// Whether to check all messages again once the sweep reaches the end.
    sweep_again: bool,
    /// The messages to remove, in ascending order.
    batch: Vec<Sequence>,
    /// The barrier that the batch waits for; `None` once it is proposed.
    barrier: Option<u64>,
    resume_at: Time,
}

/// The result of a step.
enum Next {
    /// Wait for an event of the stream or its consumers.
    Wait,
    WaitForBarrier,
    WaitUntil(Time),
    Propose(Vec<Sequence>),
}

fn consumer_mut(groups: &mut Slots, id: GroupId) -> Option<&mut Consumer> {
    match &mut groups.get_mut(id.0 as usize)?.as_mut()?.machine {
        StateMachine::Consumer(consumer) => Some(consumer),
        _ => None,
    }
}

/// Whether a current replica has applied the removal of a message.
fn is_removed(index: &StreamIndex, sequence: Sequence) -> bool {
    sequence <= index.last() && !index.contains(sequence)
}

/// Drops the removed messages from the front of a set, and copies stored ones until `batch` is full.
fn take_acked(
    acked: &mut BTreeSet<Sequence>,
    (index, end): (&StreamIndex, Sequence),
    batch: &mut Vec<Sequence>,
) {
    let mut next = Sequence::ZERO;
    while batch.len() < MAX_BATCH
        && let Some(&sequence) = acked.range(next..).next().filter(|at| **at <= end)
    {
        match index.get(sequence) {
            Some(_) => batch.push(sequence),
            None => drop(acked.remove(&sequence)),
        }
        next = sequence.next();
    }
}

impl Retained {
    /// Keeps a follower's lists of acknowledged messages from growing.
    fn follow(&mut self, index: &StreamIndex, groups: &mut Slots) {
        self.leading = None;
        self.orphans.retain(|sequence| !is_removed(index, *sequence));
        let releasing = core::mem::take(&mut self.releasing);
        for interest in self.consumers.values_mut().filter(|_| !releasing.is_empty()) {
            let replica = interest.replica.filter(|id| releasing.contains(id));
            let Some(consumer) = replica.and_then(|id| consumer_mut(groups, id)) else { continue };
            let acked = &mut consumer.released.acked;
            if !self.is_work_queue {
                acked.clear();
            } else if acked.len() >= interest.prune_at {
                acked.retain(|sequence| !is_removed(index, *sequence));
                interest.prune_at = 2 * acked.len() + 64;
            }
        }
    }

    fn lead(
        &mut self,
        (term, now): (Term, Time),
        stream: &Stream,
        groups: &mut Slots,
        barriers: &mut Barriers,
    ) -> Next {
        let mut own = self.leading.take().filter(|own| own.term == term).unwrap_or_else(|| {
            self.releasing.extend(self.consumers.values().filter_map(|interest| interest.replica));
            Leading { term, ..Leading::default() }
        });
        let next = match stream.may_release(now) {
            true => self.step(&mut own, now, stream.index(), groups, barriers),
            false => Next::Wait,
        };
        self.leading = Some(own);
        next
    }

    fn step(
        &mut self,
        own: &mut Leading,
        now: Time,
        index: &StreamIndex,
        groups: &mut Slots,
        barriers: &mut Barriers,
    ) -> Next {
        if own.barrier.is_some_and(|barrier| !barriers.is_passed(barrier)) {
            return Next::WaitForBarrier;
        }
        // The sweep finds what a mirror or source holds once that has copied it.
        own.swept = own.swept.min(self.removable(index).next());
        own.batch.retain(|sequence| index.contains(*sequence));
        if own.barrier.take().is_some() {
            self.keep_unneeded(&mut own.batch, index, groups);
            if !own.batch.is_empty() {
                return Next::Propose(own.batch.clone());
            }
        } else if !core::mem::take(&mut own.batch).is_empty() {
            (own.sweep_again, own.resume_at) = (true, now + RETRY);
        }
        if now < own.resume_at {
            return Next::WaitUntil(own.resume_at);
        }
        let more = match self.is_work_queue {
            true => self.collect_acked(&mut own.batch, index, groups),
            false => self.collect_candidates(own, index, groups),
        };
        own.batch.sort_unstable();
        own.batch.dedup();
        if !self.is_work_queue {
            self.keep_unneeded(&mut own.batch, index, groups);
        }
        match own.batch.is_empty() {
            true if more => {
                own.resume_at = now + YIELD;
                Next::WaitUntil(own.resume_at)
            }
            true => Next::Wait,
            false if self.is_work_queue => Next::Propose(own.batch.clone()),
            false => {
                own.barrier = Some(barriers.next());
                Next::WaitForBarrier
            }
        }
    }

    /// Fills a work queue's batch. Returns whether it is full.
    fn collect_acked(
        &mut self,
        batch: &mut Vec<Sequence>,
        index: &StreamIndex,
        groups: &mut Slots,
    ) -> bool {
        let end = self.removable(index);
        take_acked(&mut self.orphans, (index, end), batch);
        self.releasing.retain(|id| {
            consumer_mut(groups, *id).is_some_and(|consumer| {
                take_acked(&mut consumer.released.acked, (index, end), batch);
                !consumer.released.acked.is_empty()
            })
        });
        batch.len() >= MAX_BATCH
    }

    /// Fills the batch with the messages of an interest stream that must be checked. Returns
    /// whether there are more.
    fn collect_candidates(
        &mut self,
        own: &mut Leading,
        index: &StreamIndex,
        groups: &mut Slots,
    ) -> bool {
        let releasing = core::mem::take(&mut self.releasing);
        // An unfiltered consumer needs every message after its position, and releases it later.
        let mut end = self.removable(index);
        for Interest { filters, replica, .. } in self.consumers.values() {
            let consumer = replica.and_then(|id| consumer_mut(groups, id));
            if filters.matches_all() {
                end = end.min(
                    consumer.as_ref().map_or(Sequence::ZERO, |it| it.state().delivered.stream),
                );
            }
            let (Some(consumer), Some(id)) =
                (consumer, replica.filter(|id| releasing.contains(id)))
            else {
                continue;
            };
            let released = &mut consumer.released;
            while own.batch.len() < MAX_BATCH
                && let Some(sequence) = released.acked.pop_first()
            {
                own.batch.push(sequence);
            }
            if let Some((first, last)) = released.passed.filter(|_| own.batch.len() < MAX_BATCH) {
                let room = (last.since(first).saturating_add(1)).min(MAX_BATCH as u64) as usize;
                let mut found = Cursor::new(filters.clone(), first).peek(index, first, room);
                found.retain(|sequence| *sequence <= last);
                let rest = found.last().filter(|at| found.len() == room && **at < last);
                released.passed = rest.map(|at| (at.next(), last));
                own.batch.append(&mut found);
            }
            if !released.acked.is_empty() || released.passed.is_some() {
                self.releasing.insert(id);
            }
        }
        let mut left = MAX_BATCH;
        while left > 0
            && let Some(sequence) = index.at_or_after(own.swept).filter(|at| *at <= end)
        {
            own.batch.push(sequence);
            (own.swept, left) = (sequence.next(), left - 1);
        }
        let restart = left > 0 && core::mem::take(&mut own.sweep_again);
        if restart {
            own.swept = Sequence::ZERO;
        }
        left == 0 || restart || !self.releasing.is_empty()
    }

    /// The last sequence that mirrors and sources let the stream remove.
    fn removable(&self, index: &StreamIndex) -> Sequence {
        self.copied.map_or(index.last(), |copied| copied.min(index.last()))
    }

    /// Keeps the stored messages that no consumer needs.
    fn keep_unneeded(&self, batch: &mut Vec<Sequence>, index: &StreamIndex, groups: &Slots) {
        let replica = |id: GroupId| match &groups.get(id.0 as usize)?.as_ref()?.machine {
            StateMachine::Consumer(consumer) => Some(&**consumer),
            _ => None,
        };
        batch.retain(|sequence| *sequence <= self.removable(index));
        batch.retain(|sequence| {
            let Some((subject, _)) = index.subject_of(*sequence) else { return false };
            !self.consumers.values().any(|interest| {
                interest.filters.matches(subject)
                    && interest.replica.and_then(replica).is_none_or(|it| it.needs(*sequence))
            })
        });
    }
}

impl Retention {
    /// Whether [`Node::run_retention`] has work.
    pub(super) fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<(Time, Wake)> {
        let paused = self.paused.first().map(|(time, _)| *time);
        paused.into_iter().chain(self.barriers.deadline()).min().map(|time| (time, Wake::Expiry))
    }
}

impl Node {
    /// Notes that a group had an event.
    pub(super) fn note_for_retention(&mut self, id: GroupId) {
        let Retention { streams, consumers, due, barriers, .. } = &mut self.retention;
        if let Some(stream) = consumers.get(&id) {
            if let Some(retained) = streams.get_mut(stream) {
                retained.releasing.insert(id);
                due.insert(*stream);
            }
        } else if streams.contains_key(&id) || self.meta == Some(id) && barriers.is_active() {
            due.insert(id);
        }
    }

    /// Follows a change to the assignment of a stream or of one of its consumers. Call it after the
    /// local groups were opened and closed.
    pub(super) fn reassign_retention(&mut self, change: &Change) {
        let (Change::StreamAssigned(key)
        | Change::StreamUpdated(key)
        | Change::StreamRemoved(key)
        | Change::ConsumerAssigned(key, _)
        | Change::ConsumerRemoved(key, _)) = change;
        let Some(assigned) = self.assignments().and_then(|all| all.stream(key)) else { return };
        let (policy, id) = (assigned.assignment.config.retention, self.assigned_stream(key));
        let known = id.is_some_and(|id| self.retention.streams.contains_key(&id));
        if policy == RetentionPolicy::Limits && !known {
            return;
        }
        let consumers = assigned.consumers().map(|consumer| {
            let name = consumer.assignment.name.clone();
            let filters = Filters::new(filters(&consumer.assignment.config));
            let replica = self.assigned_consumer(key, &name);
            (name, Interest { filters, replica, prune_at: 0 })
        });
        let consumers: BTreeMap<_, _> = consumers.collect();
        for replica in consumers.values().filter_map(|interest| interest.replica) {
            if let Some(consumer) = consumer_mut(&mut self.groups, replica) {
                consumer.set_retention(policy);
            }
            self.retention.consumers.extend(id.map(|id| (replica, id)));
        }
        if policy == RetentionPolicy::Interest {
            self.subscribe_to_barriers();
        }
        let Some(id) = id else { return };
        if policy == RetentionPolicy::Limits {
            self.retention.streams.remove(&id);
            return;
        }
        let retained = self.retention.streams.entry(id).or_default();
        let narrowed = retained
            .consumers
            .iter()
            .any(|(name, old)| consumers.get(name).is_none_or(|new| new.filters != old.filters));
        if let Some(own) = &mut retained.leading {
            own.sweep_again |= narrowed;
        }
        retained.is_work_queue = policy == RetentionPolicy::WorkQueue;
        retained.consumers = consumers;
        self.retention.due.insert(id);
    }

    /// Forgets a group that closes. A work queue takes over a consumer's acknowledged messages.
    pub(super) fn close_retention(&mut self, group: &mut Group) {
        let Retention { streams, consumers, due, .. } = &mut self.retention;
        streams.remove(&group.id);
        if let Some(stream) = consumers.remove(&group.id)
            && let Some(retained) = streams.get_mut(&stream).filter(|it| it.is_work_queue)
            && let StateMachine::Consumer(consumer) = &mut group.machine
        {
            retained.orphans.append(&mut consumer.released.acked);
            due.insert(stream);
        }
    }

    /// Marks the streams and the barrier whose time has come as due.
    pub(super) fn retention_deadline_reached(&mut self) {
        let Retention { paused, due, barriers, .. } = &mut self.retention;
        while let Some(&(_, id)) = paused.first().filter(|(time, _)| *time <= self.now) {
            paused.pop_first();
            due.insert(id);
        }
        barriers.expire(self.now);
        due.extend(self.meta.filter(|_| barriers.is_active()));
    }

    /// Runs a step for each stream that is due. It runs when the driver polls, so the
    /// acknowledgements of a batch of events share one log record.
    pub(super) fn run_retention(&mut self) {
        for id in core::mem::take(&mut self.retention.due) {
            if self.meta != Some(id) {
                self.step_retention(id);
            } else if self.advance_barriers(id) {
                let Retention { due, confirming, .. } = &mut self.retention;
                due.append(confirming);
            }
        }
        self.settle();
    }

    fn step_retention(&mut self, id: GroupId) {
        let copied = self.copied_by_all(id);
        let Retention { streams, barriers, .. } = &mut self.retention;
        let Some(retained) = streams.get_mut(&id) else { return };
        retained.copied = copied;
        // The step reads the stream while it changes the consumers.
        let Some(group) = self.groups.get_mut(id.0 as usize).and_then(Option::take) else { return };
        let mut next = Next::Wait;
        if let StateMachine::Stream(stream) = &group.machine
            && stream.is_current()
        {
            match group.leading {
                Some(term) => {
                    next = retained.lead((term, self.now), stream, &mut self.groups, barriers)
                }
                None => retained.follow(stream.index(), &mut self.groups),
            }
        }
        if let Some(slot) = self.groups.get_mut(id.0 as usize) {
            *slot = Some(group);
        }
        match next {
            Next::Wait => {}
            Next::WaitForBarrier => {
                if self.retention.confirming.insert(id) {
                    self.retention.due.extend(self.meta);
                }
            }
            Next::WaitUntil(time) => drop(self.retention.paused.insert((time, id))),
            Next::Propose(batch) => self.with(id, |group, _| {
                if let StateMachine::Stream(stream) = &mut group.machine {
                    stream.release(&batch);
                }
            }),
        }
    }
}
