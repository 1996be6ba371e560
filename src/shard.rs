//! A shard: streams with their consumers, plain groups, and the service to their clients.
//!
//! It knows the meta group and the other servers only from the coordinator's [messages](crate::exchange).

use core::mem::{replace, take};

use crate::cluster::servers::Resources;
use crate::command::Command;
use crate::config::Config;
use crate::event::{Address, ClientEvent, Event, Request, StateMachineEvent, Task};
use crate::exchange::{PeerMessage, ShardStatus, ToCoordinator, ToShard};
use crate::groups::assigned::{erase, keep_if_forked, to_erase};
use crate::groups::control::NO_GROUP;
use crate::groups::handover::Handover;
use crate::groups::machines::is_of_machine;
use crate::groups::recovery::{self, Superseded, Tickets};
use crate::groups::siblings::{Siblings, pass_on};
use crate::groups::view::View;
use crate::groups::{Groups, liveness};
use crate::internal::opaque_box::OpaqueBox;
use crate::jetstream::Accounts;
use crate::relay::Relay;
use crate::setup::Setup;
use crate::time::Time;
use crate::wake::{Wake, earliest};
use crate::wire::control::Channel;

#[derive(Debug)]
pub(crate) struct Shard {
    pub(crate) groups: Groups,
    pub(crate) jetstream: OpaqueBox<Accounts>,
    pub(crate) relay: Relay,
    handover: Handover,
}

impl Shard {
    pub(crate) fn new(now: Time, config: Config, setup: &Setup, siblings: Siblings) -> Self {
        let mut groups = Groups::new(now, config, setup, Some(siblings));
        let mut jetstream = OpaqueBox::new(Accounts::new());
        jetstream.start(&mut groups);
        let relay = Relay::start(&mut groups);
        groups.limit_memory(setup);
        let mut shard = Self { groups, jetstream, relay, handover: Handover::default() };
        shard.finish();
        shard
    }

    /// Handles an event of the driver, other than a peer's message. It takes the event's contents in
    /// place, because moving a whole event is slow.
    pub(crate) fn handle(&mut self, event: &mut Event) {
        let Self { groups, jetstream, relay, .. } = self;
        let whole = |event: &mut Event| replace(event, Event::DeadlineReached);
        match *event {
            Event::Relay { id, ref mut to, ref mut task } => {
                let (to, task) =
                    (replace(to, Address::Meta), replace(task, Task::Request(Request::Info)));
                relay.begin(groups, id, to, task);
            }
            Event::CancelRelay(id) => relay.cancel(groups, id),
            Event::Machine { group, says: StateMachineEvent::Served { id, ref result } } => {
                relay.served(groups, id, result.clone());
                if groups.group_at(group).is_some_and(|it| it.is_behind()) {
                    groups.handle(whole(event));
                }
            }
            Event::Disconnected(peer) => {
                relay.disconnected(groups, peer);
                groups.handle(whole(event));
            }
            Event::ServersNamed(ref mut names) => {
                names.extend(groups.member_names());
                groups.tell(ToCoordinator::ServersNamed(take(names)));
            }
            Event::Request { id, group, ref mut request } => {
                jetstream.request(groups, id, group, replace(request, Request::Info))
            }
            Event::Submit { id, group, ref mut request } => {
                groups.out.submitted.insert(id, group, request);
                jetstream.request(groups, id, group, replace(request, Request::Info));
            }
            Event::DeadlineReached => {
                jetstream.deadline_reached(groups);
                groups.deadline_reached();
                relay.deadline_reached(groups);
            }
            Event::Client(ref mut event) => {
                jetstream.handle(groups, replace(event, ClientEvent::Disconnected))
            }
            // This frequent event is cheaper to rebuild than to move.
            Event::Written { through } => groups.handle(Event::Written { through }),
            _ => groups.handle(whole(event)),
        }
        self.finish();
    }

    /// Handles a peer's message, or returns it if nothing here subscribes to its subject.
    pub(crate) fn receive(&mut self, message: PeerMessage) -> Option<PeerMessage> {
        let other = self.dispatch(message);
        self.finish();
        other
    }

    /// Handles a message of the coordinator.
    pub(crate) fn hear(&mut self, message: ToShard) {
        let Self { groups, jetstream, handover, .. } = self;
        match message {
            ToShard::Assignments(batch) => {
                let changes = View::reassign(groups, *batch);
                for name in &changes.gone {
                    keep_if_forked(groups, name);
                }
                jetstream.follow(groups);
                for change in &changes.changes {
                    groups.follow_change(change);
                    if !is_of_machine(change) {
                        jetstream.follow_change(groups, change);
                    }
                }
                for name in &changes.gone {
                    if let Some(name) = to_erase(groups, name) {
                        erase(groups, name);
                    }
                }
            }
            ToShard::Cluster(view) => View::update(groups, *view),
            ToShard::Liveness(view) => {
                let hands_over = view.news.hands_over;
                liveness::follow(groups, *view);
                if hands_over {
                    handover.tick(groups);
                }
            }
            ToShard::WallClock(wall) => {
                groups.set_wall_clock(wall);
                jetstream.clock_stepped(groups);
            }
            ToShard::Release(group) => View::release(groups, &group),
            ToShard::MetaReplaced => Superseded::note_streams(groups),
            ToShard::Confirm { is_isolated } => {
                groups.tell(ToCoordinator::Confirmed(status(groups, is_isolated)))
            }
            ToShard::Measure => {
                let used = groups.footprint.add_to(Resources::default());
                // An import opens stored data, which the budget never refuses.
                let headroom =
                    groups.memory.headroom().filter(|_| !groups.out.clients.is_importing);
                groups.tell(ToCoordinator::Measured(used, headroom));
            }
            ToShard::Survey(mut listing) => {
                Tickets::list(groups, &mut listing);
                groups.tell(ToCoordinator::Surveyed(listing));
            }
            ToShard::Rescue { ticket, choice, includes_meta } => {
                _ = Tickets::confirm(groups, ticket, choice, includes_meta)
            }
            ToShard::Recovery(from, message) => recovery::receive(groups, from, *message),
            ToShard::Response(id, response) => groups.out.answer(id, *response),
            ToShard::Published(message) => _ = self.dispatch(*message),
            ToShard::Sibling(message) => jetstream.hear_sibling(groups, *message),
            ToShard::Committed(_)
            | ToShard::Inquire(_)
            | ToShard::Interest(..)
            | ToShard::Passed(_)
            | ToShard::RestoreRefused(..)
            | ToShard::Advisory { .. } => jetstream.hear(groups, message),
        }
        self.finish();
    }

    /// Does one step of the work that waits until no command is left. Returns whether there was one.
    pub(crate) fn run(&mut self) -> bool {
        if self.jetstream.run(&mut self.groups) {
            self.settle();
        } else if self.groups.next_flush().is_some() && self.groups.flush_next() {
            self.jetstream.follow(&mut self.groups);
        } else {
            return self.groups.read_pages()
                || self.step_relay(Relay::run)
                || self.step_relay(Relay::review);
        }
        true
    }

    pub(crate) fn next_command(&mut self) -> Option<Command> {
        self.relay.intercept(&mut self.groups);
        self.groups.out.pop()
    }

    pub(crate) fn next_message(&mut self) -> Option<ToCoordinator> {
        let Groups { common, out, mail, me, .. } = &mut self.groups;
        if !common.pairs.news.is_empty() {
            return Some(ToCoordinator::Contacts(take(&mut common.pairs.news)));
        }
        let published = |message| ToCoordinator::Published(PeerMessage::own(*me, message).into());
        mail.pop_front().or_else(|| out.for_other_part.pop_front().map(published))
    }

    /// Whether it has a command, or [`run`](Self::run) has work.
    pub(crate) fn is_due(&self) -> bool {
        let Self { groups, jetstream, relay, .. } = self;
        !groups.out.is_empty()
            || relay.is_due()
            || jetstream.is_due(groups)
            || groups.common.work.meter.has_fault()
            || groups.next_flush() == Some(groups.now)
    }

    pub(crate) fn deadline(&self) -> Option<(Time, Wake)> {
        let relay = self.relay.deadline().map(|time| (time, Wake::Request));
        earliest!(self.groups.deadline(), self.jetstream.deadline(), relay)
    }

    /// Runs a step of the relay, and returns whether it had work.
    fn step_relay(
        &mut self,
        step: impl Fn(&mut Relay, &mut Groups, &mut Accounts) -> bool,
    ) -> bool {
        let has_run = step(&mut self.relay, &mut self.groups, &mut self.jetstream);
        if has_run {
            self.settle();
        }
        has_run
    }

    /// Passes a message to the subscriber of its subject, or returns it.
    fn dispatch(&mut self, message: PeerMessage) -> Option<PeerMessage> {
        let (Self { groups, jetstream, relay, .. }, subject) = (self, &message.subject);
        let Some(id) = groups.out.subscriber(subject) else { return Some(message) };
        if !groups.admit_size(id, &message) {
            return None;
        }
        if (id == NO_GROUP || Some(id) == groups.meta)
            && let Some(channel) = Channel::of(subject.as_bytes())
        {
            let control = groups.admit_control(channel, &message)?;
            let control = pass_on(groups, control)?;
            jetstream.receive(groups, control);
        } else if id == NO_GROUP && relay.listens_to(subject) {
            relay.receive(groups, message.from, &message.payload);
        } else if groups.is_info_request(id, subject) {
            jetstream.refresh_consumer(groups, id);
            groups.receive_info_request(id, message.reply);
        } else {
            groups.receive(id, message);
        }
        None
    }

    fn finish(&mut self) {
        self.settle();
        while self.relay.is_due() && self.step_relay(Relay::run) {}
    }

    /// Runs the work that a step causes between groups, including their messages to each other.
    fn settle(&mut self) {
        while let Some(message) = self.groups.out.next_own() {
            self.dispatch(PeerMessage::own(self.groups.me, message));
        }
        self.groups.follow_steps();
        self.groups.wake_catchups();
        self.jetstream.follow(&mut self.groups);
    }
}

pub(crate) fn status(
    groups @ Groups { slots, assigned, out, .. }: &Groups,
    is_isolated: bool,
) -> ShardStatus {
    let disconnected = out.links().filter(|link| link.enabled && !link.is_connected());
    ShardStatus {
        groups: slots.len(),
        reviewed: recovery::rollback::reviewed_through(groups),
        has_streams: assigned.has_streams(),
        is_cut_off: is_isolated && slots.iter().any(|group| !group.member.raft.others().is_empty()),
        disconnected: disconnected.fold(0, |bits, link| bits | 1 << (link.number % 64)),
    }
}
