//! Finds the messages that one replica of a work queue or interest stream no longer needs.

use alloc::string::String;
use alloc::vec::Vec;

use super::barrier::Barriers;
use super::cadence::Cadence;
use super::inquiry::Inquiries;
use super::unsynced::UnsyncedRemovals;
use crate::canary::inject_bug;
use crate::command::Report;
use crate::consumer::Consumer;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::groups::recovery::facts;
use crate::groups::slots::Slots;
use crate::ids::{GroupId, Index, Sequence, Term};
use crate::internal::cluster_facts::ClusterFacts;
use crate::internal::filter_tree::FilterTree;
use crate::internal::outbox::Outbox;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::internal::trail::Landmark;
use crate::internal::work::{Allowance, Exhausted};
use crate::jetstream::sourcing::Hold;
use crate::limits::Limits;
use crate::recovery::Incarnation;
use crate::stream::Stream;
use crate::stream::index::{Filters, StreamIndex};
use crate::time::{Duration, Time};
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

/// One replica of a work queue or interest stream.
#[derive(Debug, Default)]
pub(super) struct Retained {
    pub(super) is_work_queue: bool,
    /// The assigned consumers, by name.
    pub(super) consumers: SortedMap<String, Interest>,
    /// Their names, by filter.
    by_filter: FilterTree<SortedSet<String>>,
    /// The names of those with a local replica.
    pub(super) by_replica: SortedMap<GroupId, String>,
    /// The replicas of those with filters, each with the end of its log until that is applied. Before
    /// that, it may hold a dead letter of any message, whatever its filters are now.
    unapplied: SortedMap<GroupId, Index>,
    /// Those that have then turned out to use dead letters.
    with_letters: SortedSet<GroupId>,
    /// Whether the stream knows their filters, and has no mirror or source that could add others.
    pub(super) is_interest_known: bool,
    pub(super) inquiries: Inquiries,
    /// Whether a round of the inquiries has ended in this step.
    pub(super) has_settled: bool,
    /// The local consumers that may have released messages.
    pub(super) releasing: SortedSet<GroupId>,
    /// In a work queue, the acknowledged messages of deleted consumers.
    pub(super) orphans: SortedSet<Sequence>,
    pub(super) unsynced: UnsyncedRemovals,
    /// The last message that an interest stream keeps for the consumers that a rescued meta group may
    /// have lost, until the stream's next update.
    kept_through: Option<Sequence>,
    pub(super) leading: Option<Leading>,
}

#[derive(Debug)]
pub(super) struct Interest {
    pub(super) filters: Filters,
    pub(super) replica: Option<GroupId>,
    /// The number of its acknowledged messages at which a follower next drops the removed ones.
    pub(super) prune_at: usize,
}

/// The progress of one leadership.
#[derive(Debug, Default)]
pub(super) struct Leading {
    pub(super) term: Term,
    /// The next message to check. Earlier ones are checked again when a consumer releases them.
    swept: Sequence,
    /// Whether to check all messages again once the sweep reaches the end.
    pub(super) sweep_again: bool,
    /// For each mirror and source, the sequence through which its copies were checked.
    checked: SortedMap<Holder, Sequence>,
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
    held: SortedMap<Holder, (Filters, SortedSet<Sequence>)>,
    /// For each consumer with such messages, the end of its trail that the stream has confirmed.
    trails: SortedMap<GroupId, Landmark>,
    /// Whether the last search for acknowledged messages left out some for their pages.
    awaits_page: bool,
    resume_at: Time,
    cadence: Cadence,
    /// The barrier that publishes without interest wait for, and their number.
    pub(super) publishes: Option<(u64, u64)>,
}

/// The result of a step.
pub(super) enum Next {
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
pub(super) struct View<'a> {
    pub(super) index: &'a StreamIndex,
    pub(super) holds: &'a SortedMap<Holder, Hold>,
    pub(super) limits: &'a Limits,
    pub(super) now: Time,
    /// The visits of one search.
    pub(super) step: usize,
    pub(super) unclaimed_through: Option<Sequence>,
    /// Whether a message that waits for its removal counts towards a limit of the stream.
    pub(super) is_limited: bool,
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

    /// Takes the removed messages from a set, and copies those that are not held until the batch is
    /// full. Returns the removed ones, and the number of held messages that it passed.
    fn take_acked(
        &self,
        acked: &mut SortedSet<Sequence>,
        own: &mut Leading,
    ) -> (Vec<Sequence>, u64) {
        let unfiltered = self.holds.values().filter(|hold| hold.filters.matches_all());
        let end = unfiltered.fold(self.index.last(), |end, hold| end.min(hold.through));
        let (mut next, mut removed, mut held) = (Sequence::ZERO, Vec::new(), 0);
        while own.batch.len() < MAX_BATCH
            && let Some(&sequence) = acked.range(next..).next().filter(|at| **at <= end)
        {
            match self.index.contains(sequence) {
                true if own.may_be_held(*self, sequence) => held += 1,
                true => own.batch.push(sequence),
                false => removed.extend(acked.take(&sequence)),
            }
            next = sequence.next();
        }
        (removed, held)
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
    fn follow_holds(&mut self, holds: &SortedMap<Holder, Hold>) {
        self.sweep_again |= self.checked.keys().any(|holder| !holds.contains_key(holder));
        self.checked.retain(|holder, _| holds.contains_key(holder));
        for (holder, hold) in holds {
            match self.checked.get_mut(holder) {
                Some(checked) => *checked = hold.through.min(*checked),
                None => drop(self.checked.insert(holder.clone(), Sequence::ZERO)),
            }
        }
        self.held.retain(|holder, (filters, held)| {
            let Some(hold) = holds.get(holder).filter(|hold| hold.filters == *filters) else {
                return false;
            };
            held.extract_if(..hold.through.next(), |_| true).for_each(drop);
            true
        });
    }

    /// Whether a link has yet to copy an acknowledged message, or only a page can tell.
    fn may_be_held(&mut self, view: View<'_>, sequence: Sequence) -> bool {
        if self.held.values().any(|(_, held)| held.contains(&sequence)) {
            return true;
        }
        let holder = view.holder_of(sequence);
        if let (Ok(Some(holder)), true) = (holder, view.index.is_paging()) {
            let new = || (view.holds[holder].filters.clone(), SortedSet::new());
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
    pub(super) fn index_filters(&mut self, name: &str, interest: &Interest, add: bool) {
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
    pub(super) fn review_rescue(
        &mut self,
        group: &Group,
        cluster: &ClusterFacts,
        out: &mut Outbox,
    ) {
        let was_rescued = || Incarnation::of(group.member.raft.term()) > Incarnation::default();
        if !facts(group, cluster).may_have_lost_consumers(group.info.created()) || was_rescued() {
            if let (Some(_), Some(own)) = (self.kept_through.take(), &mut self.leading) {
                own.sweep_again = true;
            }
        } else if let (None, Some(_), Some(stream)) =
            (self.kept_through, group.leading, group.stream())
            && stream.config().retention == RetentionPolicy::Interest
        {
            let last = *self.kept_through.insert(stream.index().last());
            let what = alloc::format!(
                "the rescued or restored meta group may have lost consumers, so the messages up to {last} stay: \
                 create the missing consumers, and then update the stream with `nats stream edit`"
            );
            if stream.index().messages() > 0 {
                out.report(group.id, Report::SetAside(what));
            }
        }
    }

    /// Examines the [`unapplied`](Self::unapplied) replicas, up to the first that still is.
    pub(super) fn find_letters(&mut self, groups: &Groups) {
        while let Some(mut first) = self.unapplied.first_entry() {
            let id = *first.key();
            if let Some((group, consumer)) = groups.group_at(id).zip(groups.consumer(id)) {
                let has_target = consumer.config().dead_letter_subject().is_some();
                if group.member.raft.is_opening() || has_target && group.applied() == Index::ZERO {
                    return;
                }
                first.insert(group.member.raft.last_index().min(*first.get()));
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
    pub(super) fn follow(&mut self, index: &StreamIndex, slots: &mut Slots) {
        (self.leading, self.inquiries) = Default::default();
        self.orphans.retain(|sequence| !is_removed(index, *sequence));
        for id in core::mem::take(&mut self.releasing) {
            let interest = self.by_replica.get(&id).and_then(|name| self.consumers.get_mut(name));
            let Some((interest, consumer)) = interest.zip(slots.consumer_mut(id)) else { continue };
            let acked = &mut consumer.released.acked;
            if !self.is_work_queue {
                acked.clear();
            } else if acked.len() >= interest.prune_at {
                let removed: Vec<_> = acked.extract_if(.., |it| is_removed(index, *it)).collect();
                interest.prune_at = 2 * acked.len() + 64;
                self.unsynced.keep(consumer, &removed);
            }
        }
    }

    pub(super) fn lead(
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
        let (_, mut held) = view.take_acked(&mut self.orphans, own);
        self.releasing.retain(|id| {
            slots.consumer_mut(*id).is_some_and(|consumer| {
                let trail = &consumer.extensions.trail;
                let newest = trail.landmarks().last().copied().unwrap_or_default();
                if own.trails.get(id) != Some(&newest) {
                    if trail.end() > view.index.last() || trail.check(view.index) != Ok(false) {
                        // The acks may be of other messages. The consumer is about to go back.
                        own.awaits_page |= view.index.require(trail.end()).is_err();
                        return true;
                    }
                    own.trails.insert(*id, newest);
                }
                let (removed, passed) = view.take_acked(&mut consumer.released.acked, own);
                self.unsynced.keep(consumer, &removed);
                held += passed;
                !consumer.released.acked.is_empty()
            })
        });
        own.trails.retain(|id, _| self.releasing.contains(id));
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
            consumer.needs(sequence) || consumer.extensions.trail.doubts(view.index, sequence)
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
