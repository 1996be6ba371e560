//! A server's membership in all its Raft groups: routes events and collects commands.
//!
//! A driver handles an event, polls until no command is left, and then waits for the next event or
//! the deadline.
//!
//! * [`Node::handle`] takes one event and never blocks. The cost of a message, request or disk
//!   completion does not depend on the length of the history or scan all groups.
//! * [`Node::poll`] returns the next command. Once the queued commands are drained, it batches each
//!   group's new proposals into an append entry, so a driver that handles all ready events before
//!   polling gets larger batches.
//! * [`Node::deadline`] returns when to send [`Event::DeadlineReached`].
//! * [`Node::status`], [`Node::health`] and [`Node::check_invariants`] are read-only.

#[doc(hidden)]
pub mod addresses;
mod compat;
mod contract;
#[doc(hidden)]
pub mod health;
#[doc(hidden)]
pub mod names;
mod queries;
#[doc(hidden)]
pub mod requests;
mod rig;
mod setup;
mod validate_config;

use alloc::format;

use bytes::Bytes;

use crate::command::{Command, Report};
use crate::config::{Config, ConfigError};
use crate::event::{Event, StateMachineEvent};
use crate::groups::Groups;
use crate::groups::control::NO_GROUP;
use crate::groups::machines::is_of_machine;
use crate::groups::watch::Watch;
use crate::ids::PeerId;
use crate::jetstream::Accounts;
use crate::relay::Relay;
use crate::subject::Subject;
use crate::time::Time;
use crate::wire::control::Channel;

pub use crate::internal::client_link::ClientCounters;
pub use crate::wake::Wake;
#[doc(hidden)]
pub use compat::Unsound;
pub use queries::InvariantViolation;
pub use setup::Setup;

/// One server's replicas of all its Raft groups. See the [module documentation](self) for the
/// contract.
#[derive(Debug)]
pub struct Node {
    groups: Groups,
    jetstream: Accounts,
    relay: Option<Relay>,
}

impl Node {
    /// Creates a node that behaves like the `jetwake` program. Each configured group starts when its
    /// [`Event::Opened`] arrives.
    ///
    /// # Errors
    /// [`ConfigError`] names the first invalid field.
    pub fn start(now: Time, config: Config, setup: &Setup) -> Result<Self, ConfigError> {
        let mut node = Self::new(config)?;
        setup.events(node.config()).into_iter().for_each(|event| node.handle(now, event));
        Ok(node)
    }

    /// Like [`start`](Self::start), with every option off, as a trace or a driver for the first release
    /// needs it. Such a node fails over slowly, and adds no member while another is down.
    ///
    /// # Errors
    /// [`ConfigError`] names the first invalid field.
    pub fn new(config: Config) -> Result<Self, ConfigError> {
        validate_config::check(&config)?;
        Ok(Self { groups: Groups::new(config), jetstream: Accounts::new(), relay: None })
    }

    /// Handles one event that happened at `now`.
    ///
    /// Time never runs backwards: a `now` earlier than that of a previous event counts as the
    /// previous event's time. An event that breaks the contract causes a [`Report::Misuse`].
    pub fn handle(&mut self, now: Time, mut event: Event) {
        self.groups.now = self.groups.now.max(now);
        self.groups.started.get_or_insert(self.groups.now);
        if !self.admit(&mut event) {
            return;
        }
        let Self { groups, jetstream, relay } = self;
        match event {
            Event::StartRelay => _ = relay.get_or_insert_with(|| Relay::start(groups)),
            Event::Relay { id, to, task } => {
                relay.get_or_insert_with(|| Relay::start(groups)).begin(groups, id, to, task);
            }
            Event::CancelRelay(id) => relay.iter_mut().for_each(|it| it.cancel(groups, id)),
            Event::Machine { group, says: StateMachineEvent::Served { id, ref result } } => {
                relay.iter_mut().for_each(|it| it.served(groups, id, result.clone()));
                if groups.group_at(group).is_some_and(|it| it.is_behind()) {
                    groups.handle(event);
                }
            }
            Event::Disconnected(peer) => {
                relay.iter_mut().for_each(|it| it.disconnected(groups, peer));
                groups.handle(event);
            }
            Event::Received { from, subject, reply, payload } => {
                self.receive(from, &subject, reply, &payload);
            }
            Event::Request { id, group, request } => jetstream.request(groups, id, group, request),
            Event::Submit { id, group, request } => {
                groups.out.submitted.insert(id, group, &request);
                jetstream.request(groups, id, group, request);
            }
            Event::DeadlineReached => {
                jetstream.deadline_reached(groups);
                groups.deadline_reached();
                relay.iter_mut().for_each(|it| it.deadline_reached(groups));
            }
            Event::Options(options) => {
                groups.pace.options = *options;
                jetstream.start(groups);
            }
            Event::Client(event) => jetstream.handle(groups, event),
            event => groups.handle(event),
        }
        self.settle();
        while self.step_relay(Relay::run) {}
    }

    /// Returns the next command. Call it until it returns `None`.
    pub fn poll(&mut self) -> Option<Command> {
        loop {
            while self.groups.out.is_empty() {
                if self.jetstream.run(&mut self.groups) {
                    self.settle();
                } else if self.groups.flush_next() {
                    self.jetstream.follow(&mut self.groups);
                } else if !(self.groups.read_pages()
                    || self.step_relay(Relay::run)
                    || self.step_relay(Relay::review))
                {
                    return None;
                }
            }
            let groups = &mut self.groups;
            let mut command = groups.out.pop()?;
            if let (Some(relay), Command::Outcome { .. } | Command::Client(_)) =
                (&mut self.relay, &command)
            {
                let Some(other) = relay.intercept(groups, command) else { continue };
                command = other;
            }
            groups.name_leader(&mut command);
            groups.ledger.issued(&command, groups.now);
            return Some(command);
        }
    }

    /// Runs a step of the relay, and returns whether it had work.
    fn step_relay(
        &mut self,
        step: impl Fn(&mut Relay, &mut Groups, &mut Accounts) -> bool,
    ) -> bool {
        let has_run =
            self.relay.as_mut().is_some_and(|it| step(it, &mut self.groups, &mut self.jetstream));
        if has_run {
            self.settle();
        }
        has_run
    }

    /// Returns when to send [`Event::DeadlineReached`], and why; `None` if no timer is running.
    /// While commands are waiting to be polled, the deadline is the time of the last event.
    pub fn deadline(&self) -> Option<(Time, Wake)> {
        let Self { groups, jetstream, relay } = self;
        if !groups.out.is_empty()
            || relay.as_ref().is_some_and(Relay::is_due)
            || jetstream.is_due(groups)
            || groups.pace.work.meter.has_fault()
            || groups.next_flush() == Some(groups.now)
        {
            return Some((groups.now, Wake::Commands));
        }
        let relay = relay.as_ref().and_then(Relay::deadline).map(|time| (time, Wake::Request));
        groups.deadline().into_iter().chain(jetstream.deadline()).chain(relay).min()
    }

    /// Passes a message from another node, or from this one, to the subscriber of its subject.
    fn receive(
        &mut self,
        from: Option<PeerId>,
        subject: &Subject,
        reply: Option<Subject>,
        payload: &Bytes,
    ) {
        let Self { groups, jetstream, relay } = self;
        if let Some(from) = from {
            groups.pace.pairs.note_message(from);
        }
        let Some(id) = groups.out.subscriber(subject) else { return };
        let (found, limit) = (payload.len() as u64, groups.config.limits.peer_message.get());
        if found > limit {
            let why = format!("{subject}: message of {found} bytes exceeds the limit of {limit}");
            return groups.out.report(id, Report::Refused { from, why });
        }
        if (id == NO_GROUP || Some(id) == groups.meta)
            && let Some(channel) = Channel::of(subject.as_bytes())
        {
            if let Some(control) = groups.admit_control(channel, from, subject, payload) {
                jetstream.receive(groups, control);
            }
        } else if let Some(relay) =
            relay.as_mut().filter(|it| id == NO_GROUP && it.listens_to(subject))
        {
            relay.receive(groups, from, payload);
        } else if groups.is_info_request(id, subject) {
            jetstream.refresh_consumer(groups, id);
            groups.receive_info_request(id, reply);
        } else {
            groups.receive(id, from, subject, reply, payload);
        }
    }

    /// Runs the work that an event causes between groups, including their messages to each other.
    fn settle(&mut self) {
        while let Some((subject, reply, payload)) = self.groups.out.next_own() {
            self.receive(Some(self.groups.me), &subject, reply, &payload);
        }
        let Self { groups, jetstream, .. } = self;
        let follows_meta = groups.must_follow_meta();
        if follows_meta {
            while let Some(changes) = groups.take_changes() {
                jetstream.follow(groups);
                for change in &changes.changes {
                    groups.follow_change(change);
                    if !is_of_machine(change) {
                        jetstream.follow_change(groups, change);
                    }
                }
                changes.gone.into_iter().for_each(|name| groups.erase_deleted(name));
            }
            groups.follow_meta();
        }
        Watch::review(groups, follows_meta);
        groups.wake_catchups();
        jetstream.follow(groups);
    }
}
