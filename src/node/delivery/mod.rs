//! Delivery to NATS clients: runs a [`Dispatcher`] for each consumer that this node leads.
//!
//! A client's message changes its dispatcher at once. Everything else only marks a dispatcher as
//! due, and the due ones run when the driver polls, before the groups flush their proposals. So all
//! acks and deliveries of one batch of events share a log record.

// `dispatcher` decides what to send next. `requests` takes the messages of clients, `pulls` and
// `push` hold the recipients, `reader` the messages, `acks` the unacknowledged ones, and `outgoing`
// those that wait for a commit. `capture` paces deliveries into another stream.
mod acks;
mod capture;
mod dispatcher;
mod held;
mod inboxes;
mod interest;
mod outgoing;
mod pacing;
mod pulls;
mod push;
mod reader;
mod requests;
mod tasks;
mod turn;
mod watch;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use bytes::Bytes;

use self::capture::Captured;
use self::dispatcher::Dispatcher;
use self::inboxes::LEADERSHIP_CHANGE;
use self::outgoing::send_status;
use self::push::Push;
use self::turn::{Shared, Source, Turn};
use self::watch::Watch;
use super::group::{Group, StateMachine};
use super::timers::Timers;
use super::{Node, Wake, borrow_context};
use crate::cluster::assignments::{Assignments, StreamKey};
use crate::cluster::consumer_check::filters;
use crate::event::ClientMessage;
use crate::ids::GroupId;
use crate::internal::client_link::Route;
use crate::stream::Reader;
use crate::time::Time;

/// The dispatchers of a node, and the indexes that find those which an event concerns.
#[derive(Debug, Default)]
pub(super) struct Delivery {
    dispatchers: BTreeMap<GroupId, Box<Dispatcher>>,
    shared: Shared,
    /// The groups that had an event since the last poll.
    changed: BTreeSet<GroupId>,
    /// The consumers to run.
    due: BTreeSet<GroupId>,
    timers: Timers,
    /// By the stream's group.
    watches: BTreeMap<GroupId, Watch>,
    /// The push consumers, by deliver subject.
    pushing: BTreeSet<(Bytes, GroupId)>,
    /// The digest of the streams' subjects, when the deliver subjects were last looked up in them.
    subjects_digest: u64,
    /// The consumers that ran while the connection was congested.
    stalled: BTreeSet<GroupId>,
}

impl Delivery {
    /// Whether [`Node::run_delivery`] has work.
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
        let required = if self.leading.is_some() { self.applied() } else { self.raft.last_index() };
        let source = Source { index: stream.index(), applied: self.applied(), required };
        (stream.is_current() && !self.is_outside()).then_some(source)
    }
}

impl Node {
    /// Notes that a group had an event, or was closed.
    pub(super) fn note_for_delivery(&mut self, group: GroupId) {
        if self.out.clients.leaf {
            self.delivery.changed.insert(group);
        }
    }

    /// Handles a client's message to a subject that a consumer subscribes to.
    pub(super) fn delivery_message(&mut self, id: GroupId, message: &ClientMessage) {
        if let Some(dispatcher) = self.delivery.dispatchers.get_mut(&id) {
            let is_first = dispatcher.held.until.is_none();
            if dispatcher.hold(self.now, message) {
                return self.delivery.due.extend(is_first.then_some(id));
            }
        }
        self.review_consumer(id);
        self.dispatch(id, &mut |dispatcher, turn| dispatcher.handle(turn, message));
        self.delivery.due.insert(id);
    }

    /// Records that a subject has gained its first subscriber, or lost its last.
    pub(super) fn delivery_interest(&mut self, subject: &Bytes, queue: Bytes, present: bool) {
        let Delivery { shared, pushing, due, .. } = &mut self.delivery;
        shared.interest.set(subject, queue, present);
        due.extend(pushing.range(consumers_of(subject)).map(|(_, id)| *id));
    }

    /// Whether a client subscribes to exactly this subject.
    pub(super) fn has_subscriber(&self, subject: &[u8]) -> bool {
        self.delivery.shared.interest.has(subject, b"")
    }

    /// Whether any client or another stream receives what a consumer of `stream` sends to a subject.
    pub(super) fn is_heard(&self, stream: &StreamKey, subject: &[u8]) -> bool {
        self.delivery.shared.interest.hears(subject)
            || self.captured(stream, subject) != Captured::No
    }

    fn captured(&self, stream: &StreamKey, subject: &[u8]) -> Captured {
        Captured::find((self.assignments(), self.service.configured_streams()), stream, subject)
    }

    /// Lets the push consumers of a deliver subject send more to the stream that captures it.
    pub(super) fn delivery_credit(&mut self, subject: &Bytes) {
        let Delivery { dispatchers, pushing, due, .. } = &mut self.delivery;
        for (_, id) in pushing.range(consumers_of(subject)) {
            if let Some(push) = dispatchers.get_mut(id).and_then(|it| it.push.as_mut()) {
                push.capture.grant(self.now);
                due.insert(*id);
            }
        }
    }

    /// Looks up whether a stream captures a push consumer's deliver subject.
    fn review_capture(&mut self, id: GroupId) {
        let Some(dispatcher) = self.delivery.dispatchers.get(&id) else { return };
        let Some(push) = &dispatcher.push else { return };
        let kind = self.captured(&dispatcher.key, &push.subject);
        if let Some(push) = self.delivery.dispatchers.get_mut(&id).and_then(|it| it.push.as_mut())
            && core::mem::replace(&mut push.capture.kind, kind) != kind
        {
            self.delivery.due.insert(id);
        }
    }

    /// Handles the loss or the establishment of the connection.
    pub(super) fn delivery_connection_changed(&mut self) {
        let delivery = &mut self.delivery;
        delivery.shared.interest.clear();
        delivery.shared.congested = false;
        delivery.stalled.clear();
        for (id, dispatcher) in &mut delivery.dispatchers {
            // The clients of waiting requests may have missed messages, and must ask again.
            if self.out.clients.max_payload().is_some() {
                for inbox in dispatcher.pulls.take_inboxes() {
                    send_status(&mut self.out, inbox, LEADERSHIP_CHANGE);
                }
            }
            dispatcher.active = self.now;
            dispatcher.acks.review(self.now);
            delivery.due.insert(*id);
        }
    }

    /// Pauses or resumes deliveries, as the connection's unsent output requires.
    pub(super) fn delivery_congested(&mut self, congested: bool) {
        self.delivery.shared.congested = congested;
        if !congested {
            self.delivery.due.extend(core::mem::take(&mut self.delivery.stalled));
        }
    }

    /// Ends the pull requests of the consumers that no other node can take over.
    pub(super) fn delivery_stopping(&mut self) {
        for id in self.delivery.dispatchers.keys().copied().collect::<Vec<_>>() {
            self.dispatch(id, &mut |dispatcher, turn| {
                dispatcher.apply_held(turn);
                if turn.is_alone() {
                    dispatcher.pulls.end_all(&mut dispatcher.outgoing, "409 Server Shutdown");
                    dispatcher.outgoing.release(turn);
                }
            });
        }
    }

    /// Brings a consumer's live info up to date, if this node delivers its messages.
    pub(super) fn refresh_consumer(&mut self, id: GroupId) {
        if self.dispatch(id, &mut Dispatcher::report) {
            self.delivery.due.insert(id);
        }
    }

    /// Runs the dispatchers that are due.
    pub(super) fn run_delivery(&mut self) {
        let digest = self.assignments().map_or(0, Assignments::subjects_digest);
        if core::mem::replace(&mut self.delivery.subjects_digest, digest) != digest {
            for id in self.delivery.pushing.iter().map(|(_, id)| *id).collect::<Vec<_>>() {
                self.review_capture(id);
            }
        }
        while let Some(id) = self.delivery.changed.pop_first() {
            if let Some(watch) = self.delivery.watches.get_mut(&id) {
                let group = self.groups.get(id.0 as usize).and_then(Option::as_deref);
                let index = group.and_then(Group::source).map(|source| source.index);
                watch.wake(index, &mut self.delivery.due);
            }
            self.collect_reads(id);
            let leads = |group: &Group| {
                group.leading.is_some() && matches!(group.machine, StateMachine::Consumer(_))
            };
            if self.group_at(id).is_some_and(leads) || self.delivery.dispatchers.contains_key(&id) {
                self.delivery.due.insert(id);
            }
        }
        for id in core::mem::take(&mut self.delivery.due) {
            self.review_consumer(id);
            self.dispatch(id, &mut Dispatcher::run);
            let Delivery { dispatchers, watches, timers, shared, stalled, .. } = &mut self.delivery;
            let Some(dispatcher) = dispatchers.get(&id) else { continue };
            timers.set(id, dispatcher.deadline.map(|time| (time, Wake::Delivery)));
            if let Some(watch) = dispatcher.stream.and_then(|stream| watches.get_mut(&stream)) {
                watch.set(id, dispatcher.awaits);
            }
            if shared.congested {
                stalled.insert(id);
            }
        }
        self.settle();
    }

    /// Passes a stream's finished reads to their dispatchers.
    fn collect_reads(&mut self, id: GroupId) {
        while let Some(Some(group)) = self.groups.get_mut(id.0 as usize)
            && let StateMachine::Stream(stream) = &mut group.machine
            && let Some(fetched) = stream.take_fetched(|by| matches!(by, Reader::Consumer(_)))
            && let Reader::Consumer(consumer) = fetched.reader
        {
            let mut result = Some((fetched.id, fetched.messages));
            self.dispatch(consumer, &mut |dispatcher, turn| {
                if let (Some(reader), Some(result)) = (&mut dispatcher.reader, result.take()) {
                    reader.fetched(turn.context.now, &dispatcher.acks.due, result);
                }
            });
            self.delivery.due.insert(consumer);
        }
    }

    /// Starts, updates or stops a consumer's dispatcher, to match the state of its group.
    fn review_consumer(&mut self, id: GroupId) {
        let term = self.group_at(id).and_then(|group| group.leading);
        let term = term.filter(|_| !self.awaits_restore(id));
        if self.delivery.dispatchers.get(&id).is_some_and(|old| Some(old.term) != term) {
            self.stop_dispatcher(id);
        }
        let (Some(term), Some(consumer)) = (term, self.consumer(id)) else { return };
        let is_current = |dispatcher: &Dispatcher| {
            dispatcher.revision == consumer.revision()
                && dispatcher.stream.is_some_and(|stream| self.group_at(stream).is_some())
        };
        if self.delivery.dispatchers.get(&id).is_some_and(|dispatcher| is_current(dispatcher)) {
            return;
        }
        let Some((key, name)) = self.assigned.consumer_of(id) else { return };
        let (stream, revision) = (self.assigned_stream(key), consumer.revision());
        let config = consumer.config().clone();
        let new = || Box::new(Dispatcher::new(self.now, term, key.clone(), name.into()));
        let mut dispatcher = self.delivery.dispatchers.remove(&id).unwrap_or_else(new);
        self.delivery.unregister(id, &dispatcher);
        let mut filters: Vec<Bytes> =
            filters(&config).map(|one| String::from(one).into()).collect();
        if filters.is_empty() {
            filters.push(Bytes::from_static(b">"));
        }
        if (stream, &filters) != (dispatcher.stream, &dispatcher.filters) {
            self.delivery.shared.buffered -= dispatcher.reader.take().map_or(0, |old| old.bytes());
        }
        if let Some(stream) = stream {
            self.delivery.watches.entry(stream).or_default().insert(id, filters.clone());
        }
        dispatcher.push = Push::new(&config, &dispatcher.names)
            .map(|new| dispatcher.push.take().filter(|old| old.is_like(&new)).unwrap_or(new));
        if let Some(push) = &dispatcher.push {
            self.delivery.pushing.insert((push.subject.clone(), id));
        }
        let subscriptions = dispatcher.subscribe(&config, &self.config.domain);
        self.out.set_client_subscriptions(Route::Consumer(id), subscriptions);
        (dispatcher.stream, dispatcher.revision, dispatcher.filters) = (stream, revision, filters);
        dispatcher.active = self.now;
        dispatcher.acks.review(self.now);
        self.delivery.dispatchers.insert(id, dispatcher);
        self.review_capture(id);
    }

    /// Drops a dispatcher, and tells the clients that wait for it.
    fn stop_dispatcher(&mut self, id: GroupId) {
        let Some(dispatcher) = self.delivery.dispatchers.remove(&id) else { return };
        self.delivery.unregister(id, &dispatcher);
        self.delivery.timers.set(id, None);
        self.delivery.stalled.remove(&id);
        self.delivery.shared.buffered -= dispatcher.bytes();
        self.out.set_client_subscriptions(Route::Consumer(id), Vec::new());
        if dispatcher.push.is_some() {
            return;
        }
        let mut inboxes: BTreeSet<&Bytes> =
            dispatcher.pulls.inboxes().chain(dispatcher.outgoing.inboxes()).collect();
        // The next leader tells the recorded inboxes, once it is ready for their next request.
        if let Some(consumer) = self.consumer(id) {
            inboxes.retain(|inbox| !consumer.inboxes().contains(*inbox));
        }
        let deleted = self.assignment_of(&dispatcher).is_none();
        let status = if deleted { "409 Consumer Deleted" } else { LEADERSHIP_CHANGE };
        for inbox in inboxes {
            send_status(&mut self.out, inbox.clone(), status);
        }
    }

    /// Runs a step on a consumer's dispatcher, and then the tasks that it leaves. Returns false if
    /// there is no dispatcher for the group's current leadership.
    fn dispatch(
        &mut self,
        id: GroupId,
        step: &mut dyn FnMut(&mut Dispatcher, &mut Turn<'_>),
    ) -> bool {
        let Delivery { dispatchers, shared, watches, changed, .. } = &mut self.delivery;
        let Some(dispatcher) = dispatchers.get_mut(&id) else { return false };
        let (group, stream) = match dispatcher.stream {
            Some(stream) => {
                match self.groups.get_disjoint_mut([id.0 as usize, stream.0 as usize]) {
                    Ok([group, stream]) => (group.as_deref_mut(), stream.as_deref()),
                    Err(_) => (None, None),
                }
            }
            None => (self.groups.get_mut(id.0 as usize).and_then(Option::as_deref_mut), None),
        };
        let Some(Group { machine: StateMachine::Consumer(consumer), raft, account, .. }) =
            group.filter(|group| group.leading == Some(dispatcher.term))
        else {
            return false;
        };
        let context = borrow_context!(self, *account);
        let watch = dispatcher.stream.filter(|stream| !changed.contains(stream));
        let watch = watch.and_then(|stream| watches.get(&stream));
        let drained = watch.is_some_and(|watch| watch.is_drained(id));
        let (source, before) = (stream.and_then(Group::source), dispatcher.bytes());
        step(dispatcher, &mut Turn { context, consumer, raft, source, drained, shared });
        shared.buffered = shared.buffered - before + dispatcher.bytes();
        if raft.has_to_flush(&self.config.limits) {
            self.flushes.insert(id);
        }
        for task in core::mem::take(&mut shared.tasks) {
            self.perform_for(id, task);
        }
        true
    }
}
