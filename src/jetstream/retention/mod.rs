//! Work-queue and interest retention: the stream's leader proposes to remove the messages that its
//! consumers no longer need, one batch at a time.
//!
//! The leader reads the committed state of its own replicas of the consumers, which the meta group
//! places on all servers of such a stream. Until a replica has arrived, its consumer counts as
//! needing every message that it matches. Whatever is unknown therefore only delays a removal.
//!
//! * A work queue removes the messages that a consumer lists as acknowledged, and those that a
//!   mirror or source has copied and no consumer matches.
//! * An interest stream removes those that no consumer needs. It checks a message when it is
//!   stored, when a consumer releases it, when a consumer is deleted or changes its filters, and
//!   under each new leader.
//! * Neither removes a message that a mirror or source has yet to copy, or whose dead letter waits.
//!
//! Unless a batch consists of a work queue's acknowledged messages, the leader passes a
//! [`barrier`] between finding it and proposing it. It checks each message before and after that. Either
//! check leaves out the messages whose subjects are in pages, and takes them up once those are read.
//!
//! Upstream: `ackMsg` and `checkForInterest` in `server/stream.go`, `checkStateForInterestStream`
//! and `cleanupNoInterestMessages` in `server/consumer.go`.

mod barrier;
mod cadence;
mod inquiry;
mod replica;
mod unsynced;

use alloc::string::String;
use alloc::vec::Vec;

use self::barrier::Barriers;
use self::replica::{Interest, Next, Retained, View};
use super::sourcing::Sourcing;
use crate::cluster::assignments::Change;
use crate::cluster::configs::filters;
use crate::groups::Groups;
use crate::groups::group::StateMachine;
use crate::groups::journal::{Bookmark, Entry};
use crate::groups::readers::await_commits;
use crate::ids::{GroupId, Index, Sequence};
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::stream::index::Filters;
use crate::time::Time;
use crate::wake::Wake;
use crate::wire::RetentionPolicy;

/// The state of retention on one node.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The local replicas of work queues and interest streams.
    streams: SortedMap<GroupId, Retained>,
    /// The stream of each of their local consumers.
    consumers: SortedMap<GroupId, GroupId>,
    /// The streams that need a step.
    due: SortedSet<GroupId>,
    /// The streams that wait for a barrier.
    confirming: SortedSet<GroupId>,
    /// The streams that wait for a time.
    paused: SortedSet<(Time, GroupId)>,
    barriers: Barriers,
    bookmark: Bookmark,
}

impl Retention {
    /// Whether [`run`](Self::run) has work.
    pub(super) fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<(Time, Wake)> {
        let paused = self.paused.first().map(|(time, _)| *time);
        paused.map(|time| (time, Wake::Expiry))
    }

    /// Notes the groups that had an event, or were closed.
    pub(super) fn follow(&mut self, groups: &Groups) {
        for entry in groups.journal.read(&mut self.bookmark) {
            match entry {
                Entry::Stepped(id) => self.note(*id),
                Entry::Closed(id, acked) => self.closed(*id, acked),
            }
        }
    }

    /// Leaves a group to the parts of another account.
    pub(super) fn forget(&mut self, id: GroupId) {
        self.closed(id, &SortedSet::new());
    }

    /// Notes that a group had an event, or that its links need fewer messages.
    pub(super) fn note(&mut self, id: GroupId) {
        let Retention { streams, consumers, due, .. } = self;
        if let Some(stream) = consumers.get(&id) {
            if let Some(retained) = streams.get_mut(stream) {
                retained.releasing.insert(id);
                due.insert(*stream);
            }
        } else if streams.contains_key(&id) {
            due.insert(id);
        }
    }

    /// Follows a change to the assignment of a stream or of one of its consumers. Call it after the
    /// local groups were opened and closed.
    pub(super) fn follow_change(&mut self, groups: &mut Groups, change: &Change) {
        let key = change.stream();
        let Some(assigned) = groups.assignment(key) else { return };
        let (policy, id) = (assigned.assignment.config.retention, groups.assigned_stream(key));
        let (limits, known) = (
            policy == RetentionPolicy::Limits,
            id.is_some_and(|id| self.streams.contains_key(&id)),
        );
        // A consumer's change visits no other consumer, so that a start takes linear time.
        let only = match change {
            Change::ConsumerAssigned(_, name) | Change::ConsumerRemoved(_, name) => {
                (known || limits || id.is_none()).then_some(name)
            }
            _ => None,
        };
        let changed: Vec<_> = match only {
            Some(name) => assigned.consumer(name).into_iter().collect(),
            None => assigned.consumers().collect(),
        };
        let changed = changed.into_iter().map(|consumer| {
            let name = consumer.assignment.name.clone();
            let filters = Filters::new(filters(&consumer.assignment.config));
            let replica = groups.assigned_consumer(key, &name);
            (name, Interest { filters, replica, prune_at: 0 })
        });
        let changed: SortedMap<_, _> = changed.collect();
        for replica in changed.values().filter_map(|interest| interest.replica) {
            if let Some(consumer) = groups.slots.consumer_mut(replica) {
                consumer.set_retention(policy);
            }
            self.consumers.extend(id.filter(|_| !limits).map(|id| (replica, id)));
        }
        let Some(id) = id else { return };
        if limits {
            self.streams.remove(&id);
            return;
        }
        let retained = self.streams.entry(id).or_default();
        let replaced: SortedMap<_, _> = match only {
            Some(name) => retained.consumers.remove_entry(name).into_iter().collect(),
            None => core::mem::take(&mut retained.consumers),
        };
        let narrowed = (replaced.iter())
            .any(|(name, old)| changed.get(name).is_none_or(|new| new.filters != old.filters));
        if let Some(own) = &mut retained.leading {
            own.sweep_again |= narrowed;
        }
        retained.is_work_queue = policy == RetentionPolicy::WorkQueue;
        replaced.iter().for_each(|(name, old)| retained.index_filters(name, old, false));
        changed.iter().for_each(|(name, new)| retained.index_filters(name, new, true));
        retained.consumers.extend(changed);
        self.due.insert(id);
    }

    /// Forgets a closed group. A work queue takes over a consumer's acknowledged messages.
    fn closed(&mut self, id: GroupId, acked: &SortedSet<Sequence>) {
        let Retention { streams, consumers, due, .. } = self;
        streams.remove(&id);
        if let Some(stream) = consumers.remove(&id)
            && let Some(retained) = streams.get_mut(&stream).filter(|it| it.is_work_queue)
        {
            retained.orphans.extend(acked);
            due.insert(stream);
        }
    }

    /// Marks the streams whose time has come as due.
    pub(super) fn deadline_reached(&mut self, groups: &Groups) {
        let Retention { paused, due, .. } = self;
        while let Some(&(_, id)) = paused.first().filter(|(time, _)| *time <= groups.now) {
            paused.pop_first();
            due.insert(id);
        }
    }

    /// Runs a step for each stream that is due. It runs when the driver polls, so the
    /// acknowledgements of a batch of events share one log record. Returns whether some request for
    /// stream info has [settled](Self::is_settled).
    pub(super) fn run(&mut self, groups: &mut Groups, sourcing: &Sourcing) -> bool {
        let mut has_settled = false;
        for id in core::mem::take(&mut self.due) {
            self.review_inquiries(groups, id);
            self.step(groups, sourcing, id);
            if self.streams.get_mut(&id).is_some_and(|it| core::mem::take(&mut it.has_settled)) {
                // Later requests may need a round of their own.
                self.due.insert(id);
                has_settled = true;
            }
        }
        self.barriers.begin(groups);
        has_settled
    }

    pub(super) fn barrier_passed(&mut self, groups: &mut Groups) {
        self.barriers.pass();
        self.barriers.begin(groups);
        self.due.append(&mut self.confirming);
    }

    /// Whether a stream that this node leads has applied the removals that were due when a request
    /// arrived. A request that arrives now begins to wait for that.
    pub(super) fn is_settled(
        &mut self,
        groups: &Groups,
        id: GroupId,
        arrived: Option<Time>,
    ) -> bool {
        let Some(retained) = self.streams.get_mut(&id) else { return true };
        let has_meta_leader =
            groups.view.meta.as_ref().is_some_and(|it| it.presence.leader.is_some());
        if !has_meta_leader || groups.stream(id).is_none_or(|it| it.index().messages() == 0) {
            return true;
        }
        let is_settled = arrived.is_some_and(|time| retained.inquiries.is_settled(time));
        if !is_settled && (arrived.is_none() || retained.inquiries.is_idle()) {
            retained.inquiries.arrive(groups.now);
            self.due.insert(id);
        }
        is_settled
    }

    fn review_inquiries(&mut self, groups: &Groups, id: GroupId) {
        let Some(Retained { inquiries, by_replica, is_work_queue, .. }) = self.streams.get_mut(&id)
        else {
            return;
        };
        let is_unapplied = |(id, index): &(GroupId, Index)| {
            let group = groups.group_at(*id).filter(|it| it.member.raft.leader().is_some());
            group.is_some_and(|it| it.applied() < it.member.raft.last_index().min(*index))
        };
        inquiries.begin(|| {
            let last = |id: &GroupId| Some((*id, groups.group_at(*id)?.member.raft.last_index()));
            (
                (!*is_work_queue).then(|| self.barriers.next()),
                by_replica.keys().filter_map(last).collect(),
            )
        });
        if inquiries.review(&self.barriers, is_unapplied) {
            self.confirming.insert(id);
        }
    }

    fn step(&mut self, groups: &mut Groups, sourcing: &Sourcing, id: GroupId) {
        let Retention { streams, barriers, confirming, .. } = self;
        // The stream's leader removes what its own replicas of the consumers have applied.
        if groups.group_at(id).is_some_and(|it| it.leading.is_some()) {
            let stepped = streams.get(&id).into_iter().flat_map(|it| &it.releasing);
            stepped.for_each(|consumer| await_commits(groups, *consumer));
        }
        let Some((retained, key)) = streams.get_mut(&id).zip(groups.assigned.stream_of(id)) else {
            return;
        };
        retained.find_letters(groups);
        let (mut next, mut decide_at, now) = (Next::Wait, None, groups.now);
        groups.slots.with_consumers(id, |group, consumers| {
            retained.review_rescue(group, &groups.common.cluster, &mut groups.out);
            let StateMachine::Stream(stream) = &mut group.machine else { return };
            if retained.is_work_queue {
                let replicas = retained.by_replica.keys().copied();
                retained.unsynced.follow(&stream.contents.store, replicas, consumers);
            }
            let (index, config, holds) = (stream.index(), stream.config(), sourcing.holds_on(key));
            let view = View {
                index,
                holds,
                limits: &groups.config.limits,
                now,
                step: groups.common.work.step(),
                unclaimed_through: config.unclaimed_through(),
                is_limited: config.max_msgs.max(config.max_bytes).max(config.max_msgs_per_subject)
                    > 0,
            };
            match group.leading {
                _ if !stream.is_current() || stream.is_applying() => {}
                // The assignment is outdated.
                _ if stream.config().retention == RetentionPolicy::Limits => {}
                // A restore may not have created all consumers yet.
                _ if stream.config().restore_id().is_some() => {}
                Some(term) => next = retained.lead((term, stream), view, consumers, barriers),
                None => retained.follow(index, consumers),
            }
            let mut awaits = matches!(next, Next::WaitForBarrier);
            let mut publisher = stream.publisher();
            if let Some((own, publisher)) = retained.leading.as_mut().zip(publisher.as_mut())
                && Some(own.term) == group.leading
            {
                let deferred = publisher.deferred();
                if let Some((_, count)) = own.publishes.take_if(|it| barriers.is_passed(it.0)) {
                    deferred.confirm(count);
                }
                let begin = || deferred.awaits_barrier().map(|count| (barriers.next(), count));
                own.publishes = own.publishes.or_else(begin);
                awaits |= own.publishes.is_some();
            }
            if awaits {
                confirming.insert(id);
            }
            let interest = retained.consumers.values().map(|it| &it.filters);
            let interest = interest.chain(holds.values().map(|hold| &hold.filters));
            let may_differ = !core::mem::replace(&mut retained.is_interest_known, holds.is_empty())
                || !holds.is_empty();
            let finished = matches!(next, Next::Finished);
            decide_at = publisher
                .and_then(|mut it| it.retention_stepped(now, (interest, may_differ), finished));
        });
        if retained.unsynced.take_sync_request() {
            groups.with_stream(id, |stream, context| _ = stream.contents.store.sync(context.out));
        }
        match next {
            Next::Finished | Next::Wait | Next::WaitForBarrier => {}
            Next::WaitUntil(time) => drop(self.paused.insert((time, id))),
            Next::Propose(batch) => groups.with_stream(id, |stream, _| stream.release(&batch)),
        }
        match decide_at {
            Some(time) if time > now => drop(self.paused.insert((time, id))),
            // Any step of the group lets its waiting publishes continue.
            Some(_) => groups.with(id, |_, _| {}),
            None => {}
        }
    }

    pub(super) fn check_invariants(&self, groups: &Groups) -> Result<(), String> {
        groups.check_open(
            "retention state",
            self.streams.keys().chain(self.consumers.keys()).copied(),
        )
    }
}
