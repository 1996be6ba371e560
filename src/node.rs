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
//! * [`Node::poll_with`] does the same, and lends the node's [shards](Setup::sharding) to other threads.
//! * [`Node::deadline`] returns when to send [`Event::DeadlineReached`].
//! * [`Node::status`], [`Node::health`] and [`Node::check_invariants`] are read-only.

pub(crate) mod addresses;
mod contract;
pub(crate) mod formation;
pub(crate) mod health;
pub(crate) mod names;
mod queries;
pub(crate) mod requests;
mod rig;
mod validate_config;

use alloc::collections::VecDeque;

use crate::command::{Command, RequestError};
use crate::config::{Config, ConfigError};
use crate::coordinator::generations::Generations;
use crate::coordinator::{Coordinator, Share};
use crate::event::Event;
use crate::exchange::PeerMessage;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::ids::GroupId;
use crate::internal::opaque_box::OpaqueBox;
use crate::pool::{Inline, Pool};
use crate::time::Time;
use crate::wake::earliest;

pub use crate::internal::client_link::ClientCounters;
pub use crate::pool::{Executor, Job};
pub use crate::setup::{Setup, SharedGroup};
pub use crate::wake::Wake;
pub use queries::InvariantViolation;

/// One server's replicas of all its Raft groups. See the [module documentation](self) for the
/// contract.
#[derive(Debug)]
pub struct Node {
    coordinator: OpaqueBox<Coordinator>,
    pool: Pool,
    /// The commands from before the end of the coordinator's last step.
    commands: VecDeque<Command>,
}

impl Node {
    /// Creates a node. Each configured group starts when its [`Event::Opened`] arrives.
    ///
    /// # Errors
    /// [`ConfigError`] names the first invalid field.
    pub fn start(now: Time, config: Config, setup: &Setup) -> Result<Self, ConfigError> {
        config.validate()?;
        setup.check(&config)?;
        let coordinator = OpaqueBox::new(Coordinator::new(now, config.clone(), setup));
        let pool = Pool::new(now, config, setup);
        let mut node = Self { coordinator, pool, commands: VecDeque::new() };
        node.coordinate(Coordinator::start);
        node.exchange();
        Ok(node)
    }

    /// Handles one event that happened at `now`.
    ///
    /// Time never runs backwards: a `now` earlier than that of a previous event counts as the
    /// previous event's time. An event that breaks the contract causes a
    /// [`Report::Misuse`](crate::command::Report::Misuse).
    pub fn handle(&mut self, now: Time, mut event: Event) {
        self.pool.home.groups.set_time(now);
        self.coordinator.host.groups.set_time(now);
        if !self.admit(&mut event) {
            return;
        }
        let meets_gate = match (&event, &self.coordinator.generations) {
            (Event::Received { from, subject, .. }, Some(it)) => !it.lets_pass(now, *from, subject),
            (event, _) => matches!(event, Event::GenerationsStored),
        };
        if meets_gate {
            self.coordinate_in_turn(|coordinator| coordinator.handle(event));
            self.exchange();
            while let Some(held) = self.generations().and_then(Generations::release) {
                deliver(self, held);
            }
            return;
        }
        if let Event::Received { from, subject, reply, payload } = event {
            return deliver(self, PeerMessage { from, subject, reply, payload });
        }
        if let (Event::Opened { disk, .. }, Some(generations)) =
            (&event, &mut self.coordinator.generations)
        {
            generations.note_opened(disk);
        }
        match self.coordinator.share_in(&event) {
            Share::None => self.pool.handle(&mut event),
            Share::All => self.coordinate_in_turn(|coordinator| coordinator.handle(event)),
            Share::Part => {
                self.coordinate_in_turn(|coordinator| coordinator.handle(event.clone()));
                self.exchange();
                self.pool.handle(&mut event);
            }
        }
        self.exchange();
        self.generations();
    }

    /// The disk's generations, once they know whether a replica may vote. No assigned group starts on an
    /// empty disk before the meta group.
    fn generations(&mut self) -> Option<&mut Generations> {
        let Coordinator { generations, host, .. } = &mut *self.coordinator;
        let generations = generations.as_mut()?;
        let mut groups = host.groups.slots.iter().chain(self.pool.home.groups.slots.iter());
        if generations.is_unclaimed() && groups.any(|group| group.member.raft.may_promise()) {
            generations.claim_disk();
        }
        Some(generations)
    }

    /// Returns the next command. Call it until it returns `None`.
    pub fn poll(&mut self) -> Option<Command> {
        self.poll_with(&mut Inline)
    }

    /// Like [`poll`](Self::poll), and with the same result. The executor runs the [shards](Setup::sharding)
    /// that have work, if the node has several.
    ///
    /// # Panics
    /// If the executor does not put every job back.
    pub fn poll_with(&mut self, executor: &mut dyn Executor) -> Option<Command> {
        while self.commands.is_empty() {
            let home = &mut self.pool.home;
            home.relay.intercept(&mut home.groups);
            if !home.groups.out.is_empty() {
                break;
            } else if self.coordinator.is_due() {
                self.coordinate_in_turn(Coordinator::run);
            } else if !self.pool.run(executor) {
                return None;
            }
            self.exchange();
        }
        // A command is large, so it stays in its queue until the driver gets it.
        let Groups { out, now, .. } = &mut self.pool.home.groups;
        let queue = if self.commands.is_empty() { &mut out.commands } else { &mut self.commands };
        let command = queue.front_mut()?;
        if !self.coordinator.older_peers.is_empty()
            && let Command::Send { to, .. } = command
        {
            self.coordinator.older_peers.exclude_from(&self.coordinator.host.groups, to);
        }
        self.coordinator.ledger.issued(command, *now);
        if let Command::Outcome { id, group, outcome: Err(RequestError::NotLeader { .. }) } =
            *command
        {
            queue.pop_front();
            let leader =
                self.group_at(group).and_then(|group| group.member.raft.other_leader().ok());
            return Some(Command::Outcome {
                id,
                group,
                outcome: Err(RequestError::NotLeader { leader }),
            });
        }
        queue.pop_front()
    }

    /// Returns when to send [`Event::DeadlineReached`], and why; `None` if no timer is running.
    /// While commands are waiting to be polled, the deadline is the time of the last event.
    pub fn deadline(&self) -> Option<(Time, Wake)> {
        if !self.commands.is_empty() || self.pool.is_due() || self.coordinator.is_due() {
            return Some((self.pool.home.groups.now, Wake::Commands));
        }
        earliest!(self.pool.deadline(), self.coordinator.deadline())
    }

    /// Delivers the messages between the coordinator and the shards until none is left.
    #[inline]
    fn exchange(&mut self) {
        if self.coordinator.host.has_mail() || self.pool.may_have_message() {
            self.exchange_all();
        }
    }

    #[inline(never)]
    fn exchange_all(&mut self) {
        loop {
            while let Some(message) = self.coordinator.next_message() {
                self.pool.hear(message);
            }
            let Some(message) = self.pool.next_message() else { return };
            self.coordinate(|coordinator| coordinator.hear(message));
        }
    }

    /// Runs a step of the coordinator, after the shards have handled all earlier events.
    fn coordinate_in_turn(&mut self, step: impl FnOnce(&mut Coordinator)) {
        if self.pool.catch_up() {
            self.exchange();
        }
        self.coordinate(step);
    }

    /// Runs a step of the coordinator. The driver gets the commands of both parts in the order of
    /// their steps, and with ascending ids.
    fn coordinate(&mut self, step: impl FnOnce(&mut Coordinator)) {
        let (coordinator, shard, commands) =
            (&mut self.coordinator, &mut self.pool.home, &mut self.commands);
        commands.extend(core::iter::from_fn(|| shard.next_command()));
        coordinator.host.groups.out.number_after(&shard.groups.out);
        step(coordinator);
        shard.groups.out.number_after(&coordinator.host.groups.out);
        commands.extend(core::iter::from_fn(|| coordinator.next_command()));
    }

    /// The groups of the part that runs this one.
    fn part(&self, group: GroupId) -> &Groups {
        let of_shard = &self.pool.of_group(group).groups;
        if Some(group) == of_shard.meta { &self.coordinator.host.groups } else { of_shard }
    }

    fn group_at(&self, id: GroupId) -> Option<&Group> {
        self.part(id).group_at(id)
    }
}

/// Passes a peer's message to the part that subscribes to it.
#[inline]
fn deliver(node: &mut Node, message: PeerMessage) {
    if node.coordinator.older_peers.drops(&message) {
        return;
    }
    if let Some(peer) = message.from {
        node.coordinator.note_message(peer);
    }
    if let Some(message) = node.pool.receive(message) {
        node.coordinate_in_turn(|coordinator| coordinator.receive(message));
    }
    node.exchange();
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::rig::Rig;
    use super::*;
    use crate::command::LogChange;
    use crate::event::Request;
    use crate::exchange::{MetaRequest, ToCoordinator, ToShard};
    use crate::ids::RequestId;

    /// Has the coordinator perform a request while the shard hears nothing. Returns whether it wrote a snapshot.
    fn without_shard(Rig { node, disk, .. }: &mut Rig, request: Request) -> bool {
        let (id, group, reply) = (RequestId::ZERO, GroupId(0), "".into());
        let request = MetaRequest { id, group, request, reply };
        node.coordinate(|it| it.hear(ToCoordinator::Request(request.into())));
        node.coordinate(Coordinator::run);
        let has_snapshot = node
            .commands
            .iter()
            .any(|it| matches!(it, Command::Write { change: LogChange::Snapshot { .. }, .. }));
        node.commands.drain(..).for_each(|command| _ = disk.perform(command));
        while let Some(event) = disk.poll() {
            node.coordinate(|it| it.handle(event));
        }
        has_snapshot
    }

    #[test]
    fn a_deletion_is_neither_compacted_nor_reviewed_before_the_shard_confirms_it() {
        let (mut rig, subject) = (Rig::with_stream(), "$JS.API.STREAM.DELETE.S".into());
        without_shard(&mut rig, Request::Api { client: "".into(), subject, payload: "".into() });
        assert_eq!(rig.node.assignments().unwrap().streams().count(), 0);
        assert!(!without_shard(&mut rig, Request::Snapshot));
        let mail: Vec<_> = rig.node.coordinator.host.mail.iter().collect();
        assert!(!mail.iter().any(|it| matches!(it, ToShard::Liveness(_))), "{mail:?}");
        rig.node.exchange();
        assert!(rig.node.commands.iter().any(|it| matches!(it, Command::EraseGroup(_))));
        assert!(without_shard(&mut rig, Request::Snapshot));
    }
}
