//! Runs an application's state machines in place of the simulator's own, with a client for them.

use std::fmt;

use jetwake::command::Command;
use jetwake::event::Event;
use jetwake::ids::{GroupId, RequestId};
use jetwake::time::{Duration, Time};

use super::{Cluster, Due};
use crate::dice::Dice;
use crate::network::Machine;
use crate::record::Kind;
use crate::story::Detail;

/// The plain group that an application runs on.
pub(crate) const GROUP: GroupId = GroupId(0);

/// A broken rule, with a description.
pub(crate) type Broken = (&'static str, String);

/// An application's state machines, one per machine, without their type.
pub(crate) trait Replicas {
    /// Replaces a machine's state machine with an empty one.
    fn reset(&mut self, machine: Machine);

    /// Performs a command for a state machine and checks the result, or returns the command.
    /// Describes what happened in `story`, if there is one.
    fn perform(
        &mut self,
        machine: Machine,
        command: Command,
        story: Option<&mut Vec<Kind>>,
    ) -> Result<Option<Command>, Broken>;

    /// Starts a snapshot.
    fn take_snapshot(&mut self, machine: Machine);

    /// Returns a state machine's next event for its node.
    fn poll(&mut self, machine: Machine) -> Option<Event>;

    /// Draws a request to a machine, and describes it.
    fn request(&mut self, machine: Machine, id: RequestId, dice: &mut Dice) -> (Event, String);

    /// Whether a state machine has applied every entry that any has.
    fn is_current(&self, machine: Machine) -> bool;
}

/// An application in a cluster.
pub(super) struct Application {
    replicas: Box<dyn Replicas>,
    /// For each machine, the incarnation that its state machine belongs to, and the time of that
    /// state machine's last event. No event overtakes another.
    processes: Vec<(u32, Time)>,
    dice: Dice,
    /// Maximum time between two requests.
    interval: Duration,
}

impl fmt::Debug for Application {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Application").finish_non_exhaustive()
    }
}

impl Cluster {
    /// Starts an application on a new cluster whose only group is a plain one.
    pub(crate) fn add_application(&mut self, replicas: Box<dyn Replicas>, mut dice: Dice) {
        let processes = vec![(0, Time::ZERO); self.setup.machines];
        let interval = Duration::from_millis(50 << dice.below(4)).max(self.setup.client_interval);
        self.application = Some(Box::new(Application { replicas, processes, dice, interval }));
        self.agenda.put(self.now, Due::ApplicationActs);
    }

    /// Runs a step on a machine's state machine, and schedules the events that result. Returns
    /// `None` if the cluster has no application.
    fn with_application<T>(
        &mut self,
        machine: Machine,
        step: impl FnOnce(&mut dyn Replicas, &mut Dice) -> T,
    ) -> Option<T> {
        let Application { replicas, processes, dice, .. } = self.application.as_deref_mut()?;
        let (incarnation, (owner, last)) =
            (self.incarnations[machine.0], &mut processes[machine.0]);
        if std::mem::replace(owner, incarnation) != incarnation {
            replicas.reset(machine);
        }
        let result = step(&mut **replicas, dice);
        while let Some(event) = replicas.poll(machine) {
            *last = (*last).max(self.now + dice.duration(&(Duration::ZERO..self.setup.applying)));
            self.agenda.put(*last, Due::Event { machine, incarnation, event: Box::new(event) });
        }
        Some(result)
    }

    /// Performs a command for the application, or returns it.
    pub(super) fn offer_to_application(
        &mut self,
        machine: Machine,
        command: Command,
    ) -> Option<Command> {
        if self.application.is_none() {
            return Some(command);
        }
        match &command {
            Command::Apply { group, index, .. } => self.applies(machine, *group, *index),
            Command::ApplySnapshotPart { .. } => self.coverage.count("parts of snapshots applied"),
            Command::Outcome { outcome: Ok(_), .. } => {
                self.coverage.count("requests that succeeded")
            }
            _ => {}
        }
        let mut story = self.record.keeps(Detail::Messages).then(Vec::new);
        let performed = self.with_application(machine, |replicas, _| {
            replicas.perform(machine, command, story.as_mut())
        })?;
        for kind in story.into_iter().flatten() {
            self.log(machine, GROUP, |_| kind);
        }
        performed.unwrap_or_else(|(rule, what)| {
            self.violate(rule, format!("{machine} {what}"));
            None
        })
    }

    /// Has the application take a snapshot. Returns false if there is no application.
    pub(super) fn snapshot_application(&mut self, machine: Machine) -> bool {
        self.with_application(machine, |replicas, _| replicas.take_snapshot(machine)).is_some()
    }

    /// Sends a request, usually to the leader, until the faults are over.
    pub(super) fn application_acts(&mut self) {
        let leader = self.leader(GROUP);
        let Some(Application { dice, interval, .. }) = self.application.as_deref_mut() else {
            return;
        };
        if self.healed {
            return;
        }
        self.agenda
            .put(self.now + dice.duration(&(Duration::ZERO..*interval)), Due::ApplicationActs);
        let any = Machine(dice.place(self.setup.machines));
        let machine = leader.filter(|_| dice.chance(900_000)).unwrap_or(any);
        // Requests come in bursts, so that several entries share a record.
        for _ in 0..=dice.below(8) / 3 {
            if !self.is_up(machine) {
                return;
            }
            let id = self.next_request();
            let request =
                |replicas: &mut dyn Replicas, dice: &mut Dice| replicas.request(machine, id, dice);
            let Some((event, asked)) = self.with_application(machine, request) else { return };
            self.log_at(Detail::Messages, Some(machine), Some(GROUP), |_| Kind::Asked(asked));
            self.deliver(machine, event);
        }
    }

    /// Waits, in a settled cluster, until every member has applied every entry.
    pub(crate) fn settle_application(&mut self) {
        if self.application.is_some() && self.violations.is_empty() {
            self.wait_for(
                "every state machine has applied every entry",
                self.patience(),
                |cluster| {
                    let replicas =
                        cluster.application.iter().map(|application| &application.replicas);
                    let is_current = |machine| replicas.clone().all(|it| it.is_current(machine));
                    cluster.members_of(GROUP).into_iter().all(is_current)
                },
            );
        }
    }
}
