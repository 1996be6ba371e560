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

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use self::barrier::Barriers;
use self::cadence::Cadence;
use self::inquiry::Inquiries;
use super::sourcing::{Hold, Sourcing};
use crate::canary::inject_bug;
use crate::cluster::assignments::Change;
use crate::cluster::configs::filters;
use crate::command::Report;
use crate::consumer::Consumer;
use crate::groups::Groups;
use crate::groups::group::{Group, StateMachine};
use crate::groups::journal::{Bookmark, Entry};
use crate::groups::recovery::may_be_outdated;
use crate::groups::slots::Slots;
use crate::ids::{GroupId, Index, Sequence, Term};
use crate::internal::cluster_facts::ClusterFacts;
use crate::internal::filter_tree::FilterTree;
use crate::internal::work::{Allowance, Exhausted};
use crate::limits::Limits;
use crate::outbox::Outbox;
use crate::raft::Incarnation;
use crate::stream::Stream;
use crate::stream::index::{Filters, StreamIndex};
use crate::time::{Duration, Time};
use crate::wake::Wake;
use crate::wire::RetentionPolicy;
use crate::wire::control::Holder;

/// Maximum messages in one batch, and maximum messages that one step checks.
const MAX_BATCH: usize = 4096;
/// The pause between two steps of a long check, in which the node handles other events.
const YIELD: Duration = Duration::from_millis(1);
/// The pause after the group rejected a removal.
const RETRY: Duration = Duration::from_millis(50);
/// The longest pause while pages are read. It ends before they leave the memory again.
const MAX_PAUSE_FOR_PAGES: Duration = Duration::from_millis(500);

/// The state of retention on one node.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The local replicas of work queues and interest streams.
    streams: BTreeMap<GroupId, Retained>,
    /// The stream of each of their local consumers.
    consumers: BTreeMap<GroupId, GroupId>,
    /// The streams that need a step.
    due: BTreeSet<GroupId>,
    /// The streams that wait for a barrier.
    confirming: BTreeSet<GroupId>,
    /// The streams that wait for a time.
    paused: BTreeSet<(Time, GroupId)>,
    barriers: Barriers,
    bookmark: Bookmark,
}

/// One replica of a work queue or interest stream.
#[derive(Debug, Default)]
struct Retained {
    is_work_queue: bool,
    /// The assigned consumers, by name.
    consumers: BTreeMap<String, Interest>,
    /// Their names, by filter.
    by_filter: FilterTree<BTreeSet<String>>,
    /// The names of those with a local replica.
    by_replica: BTreeMap<GroupId, String>,
    /// The replicas of those with filters, each with the end of its log until that is applied. Before
    /// that, it may hold a dead letter of any message, whatever its filters are now.
    unapplied: BTreeMap<GroupId, Index>,
    /// Those that have then turned out to use dead letters.
    with_letters: BTreeSet<GroupId>,
    /// Whether the stream knows their filters, and has no mirror or source that could add others.
    is_interest_known: bool,
    inquiries: Inquiries,
    /// Whether a round of the inquiries has ended in this step.
    has_settled: bool,
    /// The local consumers that may have released messages.
    releasing: BTreeSet<GroupId>,
    /// In a work queue, the acknowledged messages of deleted consumers.
    orphans: BTreeSet<Sequence>,
    /// The last message that an interest stream keeps for the consumers that a rescued meta group may
    /// have lost, until the stream's next update.
    kept_through: Option<Sequence>,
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
    /// For each mirror and source, the sequence through which its copies were checked.
    checked: BTreeMap<Holder, Sequence>,
    /// Whether a work queue's next batch is of acknowledged messages, if there are copied ones too.
    acked_first: bool,
    /// The messages to remove, in ascending order.
    batch: Vec<Sequence>,
    /// The barrier that the batch waits for; `None` once it is proposed.
    barrier: Option<u64>,
    /// The messages whose first check waits for a page. No others are collected meanwhile.
    unchecked: Vec<Sequence>,
    /// The messages that have passed their barrier, and wait for their second check.
    confirmed: Vec<Sequence>,
    /// For each link of a work queue with pages, its filters and the acknowledged messages that it is
    /// known to hold. Every step passes those, and must not read their pages again.
    held: BTreeMap<Holder, (Filters, BTreeSet<Sequence>)>,
    /// Whether the last search for acknowledged messages left out some for their pages.
    awaits_page: bool,
    resume_at: Time,
    cadence: Cadence,
    /// The barrier that publishes without interest wait for, and their number.
    publishes: Option<(u64, u64)>,
}

/// The result of a step.
enum Next {
    /// There is nothing to remove until the stream or its consumers have an event.
    Finished,
    /// Wait for an event of the stream.
    Wait,
    WaitForBarrier,
    WaitUntil(Time),
    Propose(Vec<Sequence>),
}

/// Whether a current replica has applied the removal of a message.
fn is_removed(index: &StreamIndex, sequence: Sequence) -> bool {
    sequence <= index.last() && !index.contains(sequence)
}

/// What a step reads, besides the consumers.
#[derive(Clone, Copy)]
struct View<'a> {
    index: &'a StreamIndex,
    holds: &'a BTreeMap<Holder, Hold>,
    limits: &'a Limits,
    now: Time,
    /// The visits of one search.
    step: usize,
    unclaimed_through: Option<Sequence>,
    /// Whether a message that waits for its removal counts towards a limit of the stream.
    is_limited: bool,
}

impl View<'_> {
    /// A mirror or source that has yet to copy a message.
    fn holder_of(&self, sequence: Sequence) -> Result<Option<&Holder>, Exhausted> {
        for (holder, hold) in self.holds.iter().filter(|(_, hold)| hold.through < sequence) {
            inject_bug!(self.limits, SourceHoldsOtherSubjects, { return Ok(Some(holder)) });
            self.index.require(sequence)?;
            if self.index.subject_of(sequence).is_some_and(|(it, _)| hold.filters.matches(it)) {
                return Ok(Some(holder));
            }
        }
        Ok(None)
    }

    /// Drops the removed messages from a set, and copies those that are not held until the batch is
    /// full. Returns the number of held messages that it passed.
    fn take_acked(&self, acked: &mut BTreeSet<Sequence>, own: &mut Leading) -> u64 {
        let unfiltered = self.holds.values().filter(|hold| hold.filters.matches_all());
        let end = unfiltered.fold(self.index.last(), |end, hold| end.min(hold.through));
        let (mut next, mut held) = (Sequence::ZERO, 0);
        while own.batch.len() < MAX_BATCH
            && let Some(&sequence) = acked.range(next..).next().filter(|at| **at <= end)
        {
            match self.index.contains(sequence) {
                true if own.may_be_held(*self, sequence) => held += 1,
                true => own.batch.push(sequence),
                false => drop(acked.remove(&sequence)),
            }
            next = sequence.next();
        }
        held
    }

    /// Appends the first matches in an inclusive range. Returns the last sequence that it has looked
    /// at, if more may follow.
    fn take_matches(
        &self,
        filters: &Filters,
        (first, last): (Sequence, Sequence),
        batch: &mut Vec<Sequence>,
    ) -> Option<Sequence> {
        let room = (last.since(first).saturating_add(1)).min(MAX_BATCH as u64) as usize;
        let (mut next, mut allowance) = (first, Allowance::new(self.step));
        let found = self.index.next_matching(filters, (&mut next, room), &mut allowance);
        batch.extend(found.into_iter().filter(|sequence| *sequence <= last));
        (next <= last.min(self.index.last())).then(|| next.previous())
    }
}

impl Leading {
    /// Follows the links. Messages are checked again if a link ends or its progress becomes unknown.
    fn follow_holds(&mut self, holds: &BTreeMap<Holder, Hold>) {
        self.sweep_again |= self.checked.keys().any(|holder| !holds.contains_key(holder));
        self.checked.retain(|holder, _| holds.contains_key(holder));
        for (holder, hold) in holds {
            match self.checked.get_mut(holder) {
                Some(checked) => *checked = hold.through.min(*checked),
                None => drop(self.checked.insert(holder.clone(), Sequence::ZERO)),
            }
        }
        self.held.retain(|holder, (filters, held)| {
            let hold = holds.get(holder).filter(|hold| hold.filters == *filters);
            hold.inspect(|hold| *held = held.split_off(&hold.through.next())).is_some()
        });
    }

    /// Whether a link has yet to copy an acknowledged message, or only a page can tell.
    fn may_be_held(&mut self, view: View<'_>, sequence: Sequence) -> bool {
        if self.held.values().any(|(_, held)| held.contains(&sequence)) {
            return true;
        }
        let holder = view.holder_of(sequence);
        if let (Ok(Some(holder)), true) = (holder, view.index.is_paging()) {
            let new = || (view.holds[holder].filters.clone(), BTreeSet::new());
            self.held.entry(holder.clone()).or_insert_with(new).1.insert(sequence);
        }
        self.awaits_page |= holder.is_err();
        holder != Ok(None)
    }

    /// Adds the messages that links have copied since the last check. Returns whether there are more.
    fn collect_copied(&mut self, view: View<'_>) -> bool {
        let mut more = false;
        for (checked, hold) in self.checked.values_mut().zip(view.holds.values()) {
            let through = hold.through.min(view.index.last());
            if *checked < through && self.batch.len() < MAX_BATCH {
                let range = (checked.next(), through);
                let stopped = view.take_matches(&hold.filters, range, &mut self.batch);
                *checked = stopped.unwrap_or(through);
            }
            more |= *checked < through;
        }
        more
    }
}

impl Retained {
    /// Adds a consumer to the indexes, or removes it.
    fn index_filters(&mut self, name: &str, interest: &Interest, add: bool) {
        self.is_interest_known = false;
        match interest.replica {
            Some(id) if add => {
                self.by_replica.insert(id, name.into());
                self.unapplied
                    .extend((!interest.filters.matches_all()).then_some((id, Index::MAX)));
            }
            Some(id) => {
                self.by_replica.remove(&id);
                self.unapplied.remove(&id);
                self.with_letters.remove(&id);
            }
            None => {}
        }
        for filter in interest.filters.iter() {
            let mut names = self.by_filter.remove(filter).unwrap_or_default();
            _ = if add { names.insert(name.into()) } else { names.remove(name) };
            if !names.is_empty() {
                self.by_filter.insert(filter, names);
            }
        }
    }

    /// Sets [`kept_through`](Self::kept_through) for a stream that has outlived its meta group.
    fn review_rescue(&mut self, group: &Group, cluster: &ClusterFacts, out: &mut Outbox) {
        let was_rescued = || Incarnation::of(group.raft.term()) > Incarnation::default();
        if !may_be_outdated(group, cluster) || was_rescued() {
            if let (Some(_), Some(own)) = (self.kept_through.take(), &mut self.leading) {
                own.sweep_again = true;
            }
        } else if let (None, Some(_), Some(stream)) =
            (self.kept_through, group.leading, group.stream())
            && stream.config().retention == RetentionPolicy::Interest
        {
            let last = *self.kept_through.insert(stream.index().last());
            let what = alloc::format!(
                "the rescued meta group may have lost consumers, so the messages up to {last} stay: \
                 create the missing consumers, and then update the stream with `nats stream edit`"
            );
            if stream.index().messages() > 0 {
                out.report(group.id, Report::SetAside(what));
            }
        }
    }

    /// Examines the [`unapplied`](Self::unapplied) replicas, up to the first that still is.
    fn find_letters(&mut self, groups: &Groups) {
        while let Some(mut first) = self.unapplied.first_entry() {
            let id = *first.key();
            if let Some((group, consumer)) = groups.group_at(id).zip(groups.consumer(id)) {
                let has_target = consumer.config().dead_letter_subject().is_some();
                if group.raft.is_opening() || has_target && group.applied() == Index::ZERO {
                    return;
                }
                first.insert(group.raft.last_index().min(*first.get()));
                if group.applied() < *first.get() {
                    return;
                }
                let has_letters = has_target || consumer.extensions.dead().next().is_some();
                self.with_letters.extend(has_letters.then_some(id));
            }
            first.remove();
        }
    }

    /// Keeps a follower's lists of acknowledged messages from growing.
    fn follow(&mut self, index: &StreamIndex, slots: &mut Slots) {
        (self.leading, self.inquiries) = Default::default();
        self.orphans.retain(|sequence| !is_removed(index, *sequence));
        for id in core::mem::take(&mut self.releasing) {
            let interest = self.by_replica.get(&id).and_then(|name| self.consumers.get_mut(name));
            let Some((interest, consumer)) = interest.zip(slots.consumer_mut(id)) else { continue };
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
        (term, stream): (Term, &Stream),
        view: View<'_>,
        slots: &mut Slots,
        barriers: &mut Barriers,
    ) -> Next {
        let mut own = self.leading.take().filter(|own| own.term == term).unwrap_or_else(|| {
            self.releasing.extend(self.consumers.values().filter_map(|interest| interest.replica));
            Leading { term, ..Leading::default() }
        });
        own.follow_holds(view.holds);
        let next = match stream.may_release(view.now) {
            true => self.step(&mut own, view, slots, barriers),
            false => Next::Wait,
        };
        if let Next::Propose(batch) = &next {
            own.cadence.proposed(view.now, batch.len());
        }
        self.leading = Some(own);
        next
    }

    fn step(
        &mut self,
        own: &mut Leading,
        view: View<'_>,
        slots: &mut Slots,
        barriers: &mut Barriers,
    ) -> Next {
        if own.barrier.is_some_and(|barrier| !barriers.is_passed(barrier)) {
            return Next::WaitForBarrier;
        }
        own.batch.retain(|sequence| view.index.contains(*sequence));
        if own.barrier.take().is_some() {
            own.confirmed = core::mem::take(&mut own.batch);
        } else if !core::mem::take(&mut own.batch).is_empty() {
            (own.sweep_again, own.resume_at) = (true, view.now + RETRY);
        }
        if self.unapplied.is_empty() {
            own.batch = self.take_unneeded(&mut own.confirmed, view, slots);
        }
        if !own.batch.is_empty() {
            return Next::Propose(own.batch.clone());
        } else if !own.confirmed.is_empty() {
            return Next::Wait;
        }
        self.has_settled |= self.inquiries.applied();
        if view.now < own.resume_at {
            return Next::WaitUntil(own.resume_at);
        }
        let may_wait = !view.is_limited && self.inquiries.is_idle() && self.orphans.is_empty();
        if let Some(end) = own.cadence.pause(view.now).filter(|_| may_wait) {
            return Next::WaitUntil(end);
        }
        let acked_first = self.is_work_queue && core::mem::take(&mut own.acked_first);
        if acked_first && self.collect_acked(own, view, slots) {
            return Next::Propose(own.batch.clone());
        }
        let mut more = !own.unchecked.is_empty();
        if !more {
            if !self.is_work_queue {
                more = self.collect_candidates(own, view, slots);
            } else if core::mem::take(&mut own.sweep_again) {
                own.checked.values_mut().for_each(|checked| *checked = Sequence::ZERO);
            }
            more |= own.collect_copied(view);
            own.batch.sort_unstable();
            own.batch.dedup();
            own.unchecked = core::mem::take(&mut own.batch);
        }
        own.batch = self.take_unneeded(&mut own.unchecked, view, slots);
        more |= !own.unchecked.is_empty();
        if !more && !self.is_work_queue {
            self.inquiries.collected();
        }
        if !own.batch.is_empty() {
            (own.barrier, own.acked_first) = (Some(barriers.next()), true);
            Next::WaitForBarrier
        } else if self.is_work_queue && self.collect_acked(own, view, slots) {
            Next::Propose(own.batch.clone())
        } else if core::mem::take(&mut own.awaits_page) || more {
            own.resume_at = own.resume_at.max(view.now + YIELD);
            Next::WaitUntil(own.resume_at)
        } else {
            self.has_settled |= self.inquiries.applied();
            Next::Finished
        }
    }

    /// Fills a work queue's batch with acknowledged messages. Returns whether there are any.
    fn collect_acked(&mut self, own: &mut Leading, view: View<'_>, slots: &mut Slots) -> bool {
        own.awaits_page = false;
        let mut held = view.take_acked(&mut self.orphans, own);
        self.releasing.retain(|id| {
            slots.consumer_mut(*id).is_some_and(|consumer| {
                held += view.take_acked(&mut consumer.released.acked, own);
                !consumer.released.acked.is_empty()
            })
        });
        if own.batch.len() < MAX_BATCH && !own.awaits_page {
            self.inquiries.collected();
        }
        // Limits may have removed messages that a link still holds.
        own.held.retain(|_, (_, known)| known.len() as u64 <= 2 * view.index.messages());
        // Every step passes the held messages again, so pauses bound their share of the processor.
        let pause = Duration::from_millis(held / 1000);
        own.resume_at =
            view.now + if own.awaits_page { pause.min(MAX_PAUSE_FOR_PAGES) } else { pause };
        own.batch.sort_unstable();
        own.batch.dedup();
        !own.batch.is_empty()
    }

    /// Fills the batch with the messages of an interest stream that must be checked. Returns
    /// whether there are more.
    fn collect_candidates(&mut self, own: &mut Leading, view: View<'_>, slots: &mut Slots) -> bool {
        let index = view.index;
        // An unfiltered consumer needs every message after its position, and releases it later.
        let (mut end, next) = (index.last(), index.at_or_after(own.swept).unwrap_or(Sequence::MAX));
        let mut unfiltered = self.consumers.values().filter(|it| it.filters.matches_all());
        while next <= end
            && let Some(interest) = unfiltered.next()
        {
            let consumer = interest.replica.and_then(|id| slots.consumer(id));
            end = end.min(consumer.map_or(Sequence::ZERO, |it| it.state().delivered.stream));
        }
        for id in core::mem::take(&mut self.releasing) {
            let interest = self.by_replica.get(&id).and_then(|name| self.consumers.get(name));
            let Some((Interest { filters, .. }, consumer)) = interest.zip(slots.consumer_mut(id))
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
                let stopped = view.take_matches(filters, (first, last), &mut own.batch);
                released.passed = stopped.map(|at| (at.next(), last));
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

    /// Returns the stored messages that no consumer, mirror or source needs. In a work queue, those
    /// must also have been copied. Leaves only the messages that wait for a page in `from`.
    fn take_unneeded(
        &self,
        from: &mut Vec<Sequence>,
        view: View<'_>,
        slots: &Slots,
    ) -> Vec<Sequence> {
        let replica = |id| slots.consumer(id);
        let needs = |consumer: &Consumer, sequence: Sequence| {
            inject_bug!(view.limits, DeadLettersForgotten, {
                let state = consumer.state();
                let mut dead =
                    state.redelivered.keys().filter(|at| !state.pending.contains_key(at));
                if dead.nth(1).is_some() && dead.any(|at| *at == sequence) {
                    return false;
                }
            });
            consumer.needs(sequence)
        };
        let mut batch = core::mem::take(from);
        from.extend(batch.extract_if(.., |sequence| view.index.require(*sequence).is_err()));
        batch.retain(|&sequence| {
            let Some((subject, _)) = view.index.subject_of(sequence) else { return false };
            let (mut matched, mut needed) = (false, false);
            self.by_filter.matching(subject, &mut |names| {
                matched = true;
                needed = needed
                    || !self.is_work_queue
                        && names.iter().filter_map(|name| self.consumers.get(name)).any(|it| {
                            it.replica.and_then(replica).is_none_or(|it| needs(it, sequence))
                        });
            });
            let unneeded = if self.is_work_queue {
                inject_bug!(view.limits, QueueKeepsCopied, { return false });
                !matched && view.holds.values().any(|hold| hold.has_copied(view.index, sequence))
            } else {
                let unclaimed = view.unclaimed_through.filter(|_| !matched);
                !needed && Some(sequence) > self.kept_through.max(unclaimed)
            };
            let mut others = self.with_letters.iter().copied().filter_map(replica);
            unneeded
                && view.holder_of(sequence) == Ok(None)
                && !others.any(|it| it.awaits_outcome(sequence))
        });
        batch
    }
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
        self.closed(id, &BTreeSet::new());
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
                Some(name).filter(|_| known || limits || id.is_none())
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
        let changed: BTreeMap<_, _> = changed.collect();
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
        let replaced: BTreeMap<_, _> = match only {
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
    fn closed(&mut self, id: GroupId, acked: &BTreeSet<Sequence>) {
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
            let group = groups.group_at(*id).filter(|it| it.raft.leader().is_some());
            group.is_some_and(|it| it.applied() < it.raft.last_index().min(*index))
        };
        inquiries.begin(|| {
            let last = |id: &GroupId| Some((*id, groups.group_at(*id)?.raft.last_index()));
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
        let Some((retained, key)) = streams.get_mut(&id).zip(groups.assigned.stream_of(id)) else {
            return;
        };
        retained.find_letters(groups);
        let (mut next, mut decide_at, now) = (Next::Wait, None, groups.now);
        groups.slots.with_consumers(id, |group, consumers| {
            retained.review_rescue(group, &groups.pace.cluster, &mut groups.out);
            let StateMachine::Stream(stream) = &mut group.machine else { return };
            let (index, config, holds) = (stream.index(), stream.config(), sourcing.holds_on(key));
            let view = View {
                index,
                holds,
                limits: &groups.config.limits,
                now,
                step: groups.pace.work.step(),
                unclaimed_through: config.unclaimed_through(),
                is_limited: config.max_msgs.max(config.max_bytes).max(config.max_msgs_per_subject)
                    > 0,
            };
            match group.leading {
                _ if !stream.is_current() || stream.is_applying() => {}
                // The assignment is outdated.
                _ if stream.config().retention == RetentionPolicy::Limits => {}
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
