//! Delivery to NATS clients: runs a [`Dispatcher`] for each consumer that this node leads.
//!
//! A client's message changes its dispatcher at once. Everything else only marks a dispatcher as
//! due, and the due ones run when the driver polls, before the groups flush their proposals. So all
//! acks and deliveries of one batch of events share a log record.

// `dispatcher` decides what to send next. `requests` takes the messages of clients, `pulls` and
// `push` hold the recipients, `reader` the messages, `acks` the unacknowledged ones, and `outgoing`
// those that wait for a commit. `capture` paces deliveries into another stream. `keys` orders
// messages by key, and `letters` sends dead letters. `reservations` saves a waiting client one commit,
// and `lull` another.
mod acks;
mod announcer;
mod capture;
mod claims;
mod dispatcher;
mod held;
mod inboxes;
mod keys;
mod letters;
mod lull;
mod origin;
mod outgoing;
mod pacing;
mod pulls;
mod push;
mod read_budget;
mod reader;
mod requests;
mod reservations;
mod rewind;
mod setback;
mod tasks;
mod turn;
mod watch;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use bytes::Bytes;

use self::dispatcher::Dispatcher;
use self::inboxes::LEADERSHIP_CHANGE;
use self::origin::Origin;
use self::outgoing::send_status;
use self::push::Push;
use self::read_budget::Supply;
use self::tasks::assignment_of;
use self::turn::{Shared, Source, Task, Turn};
use self::watch::Watch;
use super::backup::Transfers;
use super::link::{Link, is_foreign};
use crate::cluster::assignments::Assignments;
use crate::cluster::configs::filters;
use crate::event::ClientMessage;
use crate::groups::Groups;
use crate::groups::group::{Group, StateMachine};
use crate::groups::invariants::check_sum;
use crate::groups::journal::Bookmark;
use crate::groups::readers::await_commits;
use crate::groups::stream::stream_with_publishes;
use crate::groups::succession::Stage;
use crate::groups::timers::Timers;
use crate::ids::GroupId;
use crate::internal::client_link::Route;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::replica::Member;
use crate::stream::Reader;
use crate::time::Time;
use crate::wake::Wake;
use crate::wire::control::LetterReceipt;

/// The dispatchers of a node, and the indexes that find those which an event concerns.
#[derive(Debug, Default)]
pub(super) struct Delivery {
    dispatchers: SortedMap<GroupId, Box<Dispatcher>>,
    shared: Shared,
    /// The groups that had an event since the last poll.
    changed: SortedSet<GroupId>,
    bookmark: Bookmark,
    /// The consumers to run.
    due: SortedSet<GroupId>,
    timers: Timers,
    /// By the stream's group.
    watches: SortedMap<GroupId, Watch>,
    /// The push consumers, by deliver subject.
    pushing: SortedSet<(Bytes, GroupId)>,
    /// The digest of the streams' subjects, when the deliver subjects were last looked up in them.
    subjects_digest: u64,
    /// The consumers that ran while the connection was congested.
    stalled: SortedSet<GroupId>,
    /// For each stream that this node leads, the receipts that wait for a commit, by consumer, each with
    /// whether that consumer's node can read one.
    letters: SortedMap<GroupId, SortedMap<String, (LetterReceipt, bool)>>,
}

impl Delivery {
    /// Whether [`take_due`](Self::take_due) has work.
    pub(super) fn is_due(&self) -> bool {
        !self.changed.is_empty() || !self.due.is_empty()
    }

    /// The earliest deadline of a dispatcher.
    pub(super) fn deadline(&self) -> Option<(Time, Wake)> {
        self.timers.deadline()
    }

    /// Marks the dispatchers whose deadline has passed as due.
    pub(super) fn deadline_reached(&mut self, now: Time) {
        self.due.extend(self.timers.expire(now));
    }

    /// Removes a dispatcher from the indexes of its filters and its deliver subject.
    fn unregister(&mut self, id: GroupId, dispatcher: &Dispatcher) {
        if let Some(push) = &dispatcher.push {
            self.pushing.remove(&(push.subject.clone(), id));
        }
        if let Some(stream) = dispatcher.stream
            && let Some(watch) = self.watches.get_mut(&stream)
        {
            watch.remove(id);
            if watch.is_empty() {
                self.watches.remove(&stream);
            }
        }
    }
}

/// The entries of a deliver subject in [`Delivery::pushing`].
fn consumers_of(subject: &Bytes) -> RangeInclusive<(Bytes, GroupId)> {
    (subject.clone(), GroupId(0))..=(subject.clone(), GroupId(u32::MAX))
}

impl Group {
    /// This replica as a source of messages; `None` unless it is a current replica of a stream.
    fn source(&self) -> Option<Source<'_>> {
        let StateMachine::Stream(stream) = &self.machine else { return None };
        // A follower learns of a commit after the publisher may have.
        let required = match stream_with_publishes(self) {
            Some(_) if self.member.raft.queued_bytes() > 0 => self.member.raft.last_index().next(),
            None if self.leading.is_some() => self.applied(),
            _ => self.member.raft.last_index(),
        };
        let is_applying = stream.is_applying();
        let applied = if is_applying { stream.applied() } else { self.applied() };
        let (index, raft) = (stream.index(), &self.member.raft);
        let source = Source { id: self.id, stream, index, raft, applied, required, is_applying };
        (stream.is_current() && !crate::groups::recovery::is_withheld(self)).then_some(source)
    }
}

impl Delivery {
    /// Notes the groups that had an event, or were closed.
    pub(super) fn follow(&mut self, groups: &Groups) {
        for entry in groups.journal.read(&mut self.bookmark) {
            if groups.out.clients.leaf && !is_foreign(groups, entry.group()) {
                self.changed.insert(entry.group());
            }
        }
    }

    /// Handles a client's message to a subject that a consumer subscribes to.
    pub(super) fn handle_message(
        &mut self,
        groups: &mut Groups,
        link: &mut Link,
        transfers: &Transfers,
        id: GroupId,
        message: &ClientMessage,
    ) {
        if let Some(dispatcher) = self.dispatchers.get_mut(&id) {
            let is_first = dispatcher.held.until.is_none();
            if dispatcher.hold(groups.now, message) {
                return self.due.extend(is_first.then_some(id));
            }
        }
        self.review_consumer(groups, link, transfers, id);
        self.dispatch(groups, link, id, &mut |dispatcher, turn| dispatcher.handle(turn, message));
        let reply = &message.reply;
        if !reply.is_empty()
            && groups.out.clients.may_be_captured(reply)
            && link.is_captured(groups, reply)
            && let Some(dispatcher) = self.dispatchers.get_mut(&id)
        {
            dispatcher.pulls.note_captured(reply);
        }
        self.due.insert(id);
    }

    /// Notes that a subject has gained its first subscriber, or lost its last.
    pub(super) fn interest_changed(&mut self, subject: &Bytes) {
        self.due.extend(self.pushing.range(consumers_of(subject)).map(|(_, id)| *id));
    }

    /// Lets the push consumers of a deliver subject send more to the stream that captures it.
    pub(super) fn grant_credit(&mut self, groups: &Groups, subject: &Bytes) {
        let Delivery { dispatchers, pushing, due, .. } = self;
        for (_, id) in pushing.range(consumers_of(subject)) {
            if let Some(push) = dispatchers.get_mut(id).and_then(|it| it.push.as_mut()) {
                push.capture.grant(groups.now);
                due.insert(*id);
            }
        }
    }

    /// Looks up whether a stream captures a push consumer's deliver subject.
    fn review_capture(&mut self, groups: &Groups, link: &Link, id: GroupId) {
        let Some(dispatcher) = self.dispatchers.get(&id) else { return };
        let Some(push) = &dispatcher.push else { return };
        let kind = link.captured(groups, &dispatcher.key, &push.subject);
        if let Some(push) = self.dispatchers.get_mut(&id).and_then(|it| it.push.as_mut())
            && core::mem::replace(&mut push.capture.kind, kind) != kind
        {
            self.due.insert(id);
        }
    }

    /// Handles the loss or the establishment of the connection.
    pub(super) fn connection_changed(&mut self, groups: &mut Groups) {
        self.stalled.clear();
        for dispatcher in self.dispatchers.values_mut() {
            // The clients of waiting requests may have missed messages, and must ask again.
            if groups.out.clients.is_connected() {
                for inbox in dispatcher.pulls.take_inboxes() {
                    send_status(&mut groups.out, inbox, LEADERSHIP_CHANGE);
                }
            }
            dispatcher.acks.review(groups.now);
        }
        self.restart_inactivity(groups);
    }

    /// Has every consumer choose the form of its ack subjects again.
    pub(super) fn renew_subjects(&mut self) {
        for (id, dispatcher) in &mut self.dispatchers {
            dispatcher.has_outdated_subjects = true;
            self.due.insert(*id);
        }
    }

    /// Gives every consumer its whole `inactive_threshold` from now on.
    pub(super) fn restart_inactivity(&mut self, groups: &Groups) {
        for (id, dispatcher) in &mut self.dispatchers {
            dispatcher.active = groups.now;
            self.due.insert(*id);
        }
    }

    /// Resumes the deliveries that paused while the connection was congested.
    pub(super) fn resume(&mut self) {
        self.due.extend(core::mem::take(&mut self.stalled));
    }

    /// Lets the next consumer read a large message, if the clients' output has room again.
    pub(super) fn use_new_room(&mut self, groups: &Groups) {
        self.due.extend(self.shared.reads.call_next(Supply::of(&groups.common, &groups.out)));
    }

    /// Ends the pull requests of the consumers that no other node can take over.
    pub(super) fn stop(&mut self, groups: &mut Groups, link: &mut Link) {
        for id in self.dispatchers.keys().copied().collect::<Vec<_>>() {
            self.dispatch(groups, link, id, &mut |dispatcher, turn| {
                dispatcher.apply_held(turn);
                if turn.is_alone() {
                    dispatcher.pulls.end_all(&mut dispatcher.outgoing, "409 Server Shutdown");
                    dispatcher.outgoing.release(turn);
                }
            });
        }
    }

    /// Ends the pulls of clients that may have lost the right to them.
    pub(super) fn revoke_pulls(
        &mut self,
        groups: &mut Groups,
        link: &mut Link,
        pullers: &RangeInclusive<u64>,
    ) {
        let concerned =
            self.dispatchers.iter().filter(|(_, dispatcher)| dispatcher.pulls.has_any_of(pullers));
        for id in concerned.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.dispatch(groups, link, id, &mut |dispatcher, _| {
                dispatcher.pulls.end_all_of(pullers, &mut dispatcher.outgoing);
            });
            self.due.insert(id);
        }
    }

    /// Proposes what a consumer's next leader should know: the held acks, and which pulls have ended.
    pub(super) fn prepare_step_down(&mut self, groups: &mut Groups, link: &mut Link, id: GroupId) {
        self.dispatch(groups, link, id, &mut |dispatcher, turn| {
            dispatcher.apply_held(turn);
            if let Some(inboxes) = &mut dispatcher.inboxes {
                inboxes.keep(
                    turn,
                    dispatcher.pulls.inboxes().chain(dispatcher.outgoing.inboxes()),
                    false,
                );
            }
        });
    }

    /// Brings a consumer's live info up to date, if this node delivers its messages.
    pub(super) fn refresh_consumer(&mut self, groups: &mut Groups, link: &mut Link, id: GroupId) {
        if self.dispatch(groups, link, id, &mut Dispatcher::report) {
            self.due.insert(id);
        }
    }

    /// Takes a step in counting a consumer's undelivered messages. Returns whether its info needs
    /// no further one.
    pub(super) fn count_pending(
        &mut self,
        groups: &mut Groups,
        link: &mut Link,
        id: GroupId,
    ) -> bool {
        let mut counted = true;
        self.dispatch(groups, link, id, &mut |it, turn| counted = it.is_counted(turn));
        counted
    }

    /// Has a consumer commit the steps that it has kept back at this time. Returns whether any is left.
    pub(super) fn await_kept_steps(&mut self, groups: &Groups, id: GroupId, at: Time) -> bool {
        let own = self.dispatchers.get_mut(&id).zip(groups.consumer(id));
        let is_left =
            own.is_some_and(|(dispatcher, consumer)| dispatcher.lull.await_steps(consumer, at));
        self.due.extend(is_left.then_some(id));
        is_left
    }

    /// Takes the consumers that are due. For each, [`run`](Self::run) its dispatcher,
    /// [`perform`](Self::perform) the tasks, and [`schedule`](Self::schedule) it.
    pub(super) fn take_due(&mut self, groups: &mut Groups, link: &mut Link) -> SortedSet<GroupId> {
        let digest = groups.assignments().map_or(0, Assignments::subjects_digest);
        if core::mem::replace(&mut self.subjects_digest, digest) != digest {
            for id in self.pushing.iter().map(|(_, id)| *id).collect::<Vec<_>>() {
                self.review_capture(groups, link, id);
            }
        }
        while let Some(id) = self.changed.pop_first() {
            if let Some(watch) = self.watches.get_mut(&id) {
                let source = groups.group_at(id).and_then(Group::source);
                watch.wake(source.map(|it| it.index), &mut self.due);
                watch.show(source.into_iter().flat_map(Source::previews), &mut self.due);
                await_commits(groups, id);
            }
            self.follow_claims(groups, id);
            self.collect_reads(groups, link, id);
            self.confirm_letters(groups, link, id);
            self.follow(groups);
            let leads = |group: &Group| {
                group.leading.is_some() && matches!(group.machine, StateMachine::Consumer(_))
            };
            if groups.group_at(id).is_some_and(leads) || self.dispatchers.contains_key(&id) {
                self.due.insert(id);
            }
        }
        core::mem::take(&mut self.due)
    }

    /// Runs a consumer's dispatcher, and returns the tasks that it leaves.
    pub(super) fn run(
        &mut self,
        groups: &mut Groups,
        link: &Link,
        transfers: &Transfers,
        id: GroupId,
    ) -> Vec<Task> {
        self.review_consumer(groups, link, transfers, id);
        if let Some(stream) = self.dispatchers.get(&id).and_then(|it| it.stream) {
            await_commits(groups, stream);
        }
        let tasks = self.take_turn(groups, link, id, &mut Dispatcher::run);
        self.due.extend(self.shared.reads.pass_turn(Supply::of(&groups.common, &groups.out), id));
        tasks.unwrap_or_default()
    }

    /// Records what a dispatcher waits for after its run.
    pub(super) fn schedule(&mut self, link: &Link, id: GroupId) {
        let Delivery { dispatchers, watches, timers, stalled, .. } = self;
        let Some(dispatcher) = dispatchers.get(&id) else { return };
        timers.set(id, dispatcher.deadline);
        if let Some(watch) = dispatcher.stream.and_then(|stream| watches.get_mut(&stream)) {
            watch.set(id, dispatcher.awaits);
        }
        if dispatcher.awaits_room(link) {
            stalled.insert(id);
        }
    }

    /// Passes a stream's finished reads to their dispatchers.
    fn collect_reads(&mut self, groups: &mut Groups, link: &mut Link, id: GroupId) {
        while let Some(stream) = groups.stream_mut(id)
            && let Some(fetched) = stream.take_fetched(|by| matches!(by, Reader::Consumer(_)))
            && let Reader::Consumer(consumer) = fetched.reader
        {
            let mut result = Some((fetched.id, fetched.messages));
            self.dispatch(groups, link, consumer, &mut |dispatcher, turn| {
                let Some(result) = result.take() else { return };
                if dispatcher.letters.load == Some(result.0) {
                    dispatcher.letters_fetched(turn, result.1);
                } else if let Some(reader) = &mut dispatcher.reader {
                    reader.fetched(turn.context.now, &dispatcher.acks.due, result);
                }
            });
            self.due.insert(consumer);
        }
    }

    fn follow_claims(&mut self, groups: &Groups, id: GroupId) {
        let Some(change) = self.shared.claims.follow(groups, id) else { return };
        self.due.append(&mut self.shared.awaiting_claims);
        let stream = groups.assigned_stream(&change.stream).filter(|_| change.has_released);
        for other in
            stream.and_then(|it| self.watches.get(&it)).into_iter().flat_map(Watch::consumers)
        {
            if let Some(acks) = self.dispatchers.get_mut(&other).map(|it| &mut it.acks)
                && acks.keys.take_if(|keys| keys.excluded() > 0).is_some()
            {
                acks.review(groups.now);
                self.due.insert(other);
            }
        }
    }

    /// Starts, updates or stops a consumer's dispatcher, to match the state of its group.
    pub(super) fn review_consumer(
        &mut self,
        groups: &mut Groups,
        link: &Link,
        transfers: &Transfers,
        id: GroupId,
    ) {
        let term = groups.group_at(id).and_then(|group| group.leading);
        let term = term.filter(|_| !transfers.awaits_restore(groups, id));
        if self.dispatchers.get(&id).is_some_and(|old| Some(old.term) != term) {
            self.stop_dispatcher(groups, id);
        }
        let (Some(term), Some(consumer)) = (term, groups.consumer(id)) else { return };
        let is_current = |dispatcher: &Dispatcher| {
            dispatcher.revision == consumer.revision()
                && !dispatcher.has_outdated_subjects
                && dispatcher.stream.is_some_and(|stream| groups.group_at(stream).is_some())
        };
        if self.dispatchers.get(&id).is_some_and(|dispatcher| is_current(dispatcher)) {
            return;
        }
        let Some((key, name)) = groups.assigned.consumer_of(id) else { return };
        let (stream, revision) = (groups.assigned_stream(key), consumer.revision());
        let config = consumer.config().clone();
        let new =
            || Box::new(Dispatcher::new(groups.now, term, key.clone(), name.into(), consumer));
        let is_new = !self.dispatchers.contains_key(&id);
        let mut dispatcher = self.dispatchers.remove(&id).unwrap_or_else(new);
        self.unregister(id, &dispatcher);
        let mut filters: Vec<Bytes> =
            filters(&config).map(|one| String::from(one).into()).collect();
        if filters.is_empty() {
            filters.push(Bytes::from_static(b">"));
        }
        if (stream, &filters) != (dispatcher.stream, &dispatcher.filters) {
            self.shared.reads.held -= dispatcher.reader.take().map_or(0, |old| old.bytes());
            (dispatcher.starting, dispatcher.acks.keys) = (None, None);
        }
        if let Some(stream) = stream {
            self.watches.entry(stream).or_default().insert(id, filters.clone());
        }
        let moved =
            dispatcher.push.as_ref().is_some_and(|old| old.subject != config.deliver_subject);
        dispatcher.has_new_link |= moved && config.sourcing();
        dispatcher.has_new_subscriber |= moved && !config.sourcing();
        let (domain, long) = (&groups.config.domain, link.long_ack_subjects);
        let names = if long { dispatcher.long_names(domain) } else { dispatcher.names.clone() };
        dispatcher.push = Push::new(&config, &names)
            .map(|new| dispatcher.push.take().filter(|old| old.is_like(&new)).unwrap_or(new));
        if let Some(push) = &dispatcher.push {
            self.pushing.insert((push.subject.clone(), id));
        }
        let subscriptions = dispatcher.subscribe(&config, domain, long);
        groups.out.set_client_subscriptions(Route::Consumer(id), subscriptions);
        if is_new {
            dispatcher.origin = Origin::of(groups, id, &dispatcher);
            dispatcher.end_earlier_pulls(&mut groups.out);
        }
        (dispatcher.stream, dispatcher.revision, dispatcher.filters) = (stream, revision, filters);
        dispatcher.active = groups.now;
        dispatcher.acks.review(groups.now);
        self.dispatchers.insert(id, dispatcher);
        self.review_capture(groups, link, id);
    }

    /// Drops a dispatcher, and tells the clients that wait for it.
    fn stop_dispatcher(&mut self, groups: &mut Groups, id: GroupId) {
        let Some(dispatcher) = self.dispatchers.remove(&id) else { return };
        self.unregister(id, &dispatcher);
        self.timers.set(id, None);
        self.stalled.remove(&id);
        self.shared.reads.remove(id, dispatcher.bytes());
        self.due.extend(self.shared.reads.pass_turn(Supply::of(&groups.common, &groups.out), id));
        groups.out.set_client_subscriptions(Route::Consumer(id), Vec::new());
        if dispatcher.push.is_some() {
            return;
        }
        let mut inboxes: SortedSet<&Bytes> =
            dispatcher.pulls.inboxes().chain(dispatcher.outgoing.inboxes()).collect();
        // The next leader tells the recorded inboxes, once it is ready for their next request.
        if let Some(consumer) = groups.consumer(id) {
            inboxes.retain(|inbox| !consumer.inboxes().contains(*inbox));
        }
        let deleted = assignment_of(groups, &dispatcher).is_none();
        let status = if deleted { "409 Consumer Deleted" } else { LEADERSHIP_CHANGE };
        for inbox in inboxes {
            send_status(&mut groups.out, inbox.clone(), status);
        }
    }

    /// Runs a step on a consumer's dispatcher, and then the tasks that it leaves. Returns false if
    /// there is no dispatcher for the group's current leadership.
    fn dispatch(
        &mut self,
        groups: &mut Groups,
        link: &mut Link,
        id: GroupId,
        step: &mut dyn FnMut(&mut Dispatcher, &mut Turn<'_>),
    ) -> bool {
        let Some(tasks) = self.take_turn(groups, link, id, step) else { return false };
        for task in tasks {
            self.perform(groups, link, id, task);
        }
        true
    }

    /// Runs a step on a consumer's dispatcher, which borrows only that consumer and its stream.
    /// Returns the tasks that it leaves.
    fn take_turn(
        &mut self,
        groups: &mut Groups,
        link: &Link,
        id: GroupId,
        step: &mut dyn FnMut(&mut Dispatcher, &mut Turn<'_>),
    ) -> Option<Vec<Task>> {
        self.follow(groups);
        let Delivery { dispatchers, shared, watches, changed, .. } = self;
        let dispatcher = dispatchers.get_mut(&id)?;
        let watch = dispatcher.stream.filter(|stream| !changed.contains(stream));
        let watch = watch.and_then(|stream| watches.get(&stream));
        let drained = watch.is_some_and(|watch| watch.is_drained(id));
        groups.with_consumer(id, dispatcher.stream, |group, stream, context| {
            let is_draining =
                group.succession.as_ref().is_some_and(|it| it.is_held && it.stage > Stage::Holding);
            let Group {
                machine: StateMachine::Consumer(consumer),
                member: Member { raft, .. },
                leading,
                ..
            } = group
            else {
                return None;
            };
            leading.filter(|term| *term == dispatcher.term)?;
            let (source, before) = (stream.and_then(Group::source), dispatcher.bytes());
            step(
                dispatcher,
                &mut Turn {
                    id,
                    context,
                    consumer,
                    raft,
                    source,
                    drained,
                    is_draining,
                    link,
                    shared,
                },
            );
            shared.reads.held = shared.reads.held - before + dispatcher.bytes();
            group.delivery_bytes = dispatcher.bytes();
            Some(core::mem::take(&mut shared.tasks))
        })
    }

    /// Checks the count of buffered bytes, and that the indexes have exactly the dispatchers.
    pub(super) fn check_invariants(&self) -> Result<(), String> {
        let all = || self.dispatchers.iter().map(|(id, dispatcher)| (*id, dispatcher));
        check_sum("bytes of deliveries", self.shared.reads.held, all().map(|(_, it)| it.bytes()))?;
        let pushing = all().filter_map(|(id, it)| Some((it.push.as_ref()?.subject.clone(), id)));
        let watching: SortedSet<_> = all().filter_map(|(id, it)| Some((it.stream?, id))).collect();
        let watches = self.watches.iter();
        let watched = watches.flat_map(|(stream, watch)| watch.consumers().map(|id| (*stream, id)));
        let stale = if self.pushing != pushing.collect() {
            "push consumers"
        } else if !watched.eq(watching) {
            "consumers by stream"
        } else if !self.stalled.iter().all(|id| self.dispatchers.contains_key(id)) {
            "stalled consumers"
        } else {
            return Ok(());
        };
        Err(format!("the index of {stale} differs from the dispatchers"))
    }
}
