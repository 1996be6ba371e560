//! Runs an application's state machines in place of the simulator's own, with a client for them.

use std::collections::BTreeMap;
use std::fmt;

use jetwake::command::{Command, Role, Success};
use jetwake::event::{Event, Request};
use jetwake::ids::{GroupId, RequestId};
use jetwake::node::Wake;
use jetwake::time::{Duration, Time};

use super::{Cluster, Due};
use crate::dice::{Dice, PerMillion};
use crate::network::Machine;
use crate::record::Kind;
use crate::simulation::IN_TIME;
use crate::story::Detail;

/// The plain group that an application runs on.
pub(crate) const GROUP: GroupId = GroupId(0);

/// The request that makes a machine a learner. It is completed at once.
const LEARN: RequestId = RequestId::new(1 << 60);

/// The chances, at each request, that a state machine fails, and that a failed one's node restarts.
const FAILURES: PerMillion = 2_000;
const RESTARTS: PerMillion = 200_000;
/// The chance, at each request, that a state machine stalls.
const STALLS: PerMillion = 4_000;

/// A broken rule, with a description.
pub(crate) type Broken = (&'static str, String);

/// An application's state machines, one per machine, without their type.
pub(crate) trait Replicas {
    /// Opens the state machine of a machine's new process, and returns its first event.
    fn restart(&mut self, machine: Machine, dice: &mut Dice) -> Result<Event, Broken>;

    /// Performs a command for a state machine and checks the result, or returns the command.
    /// Describes what happened in `story`, if there is one.
    fn perform(
        &mut self,
        machine: Machine,
        command: Command,
        story: Option<&mut Vec<Kind>>,
    ) -> Result<Option<Command>, Broken>;

    /// Makes a state machine fail, unless the run has no crashes. Returns whether it did.
    fn fail(&mut self, machine: Machine) -> bool;

    fn has_failed(&self, machine: Machine) -> bool;

    /// Whether state machines may stall in this run.
    fn may_stall(&self) -> bool;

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
    /// The time of each state machine's last event. No event overtakes another.
    last_events: Vec<Time>,
    /// The end of each stall, and the commands that wait for it.
    stalled: BTreeMap<Machine, (Time, Vec<Command>)>,
    /// The pending requests that have a time limit, with that time on their machine's clock.
    limited: BTreeMap<(Machine, RequestId), Time>,
    /// Whether the machines that are not members are learners.
    pub(super) has_learners: bool,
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
        let (last_events, has_learners) =
            (vec![Time::ZERO; self.setup.machines], dice.chance(700_000));
        let interval = Duration::from_millis(50 << dice.below(4)).max(self.setup.client_interval);
        let (stalled, limited) = Default::default();
        let application =
            Application { replicas, last_events, stalled, limited, has_learners, dice, interval };
        self.application = Some(Box::new(application));
        self.machines().into_iter().for_each(|machine| self.start_application(machine));
        self.agenda.put(self.now, Due::ApplicationActs);
    }

    /// Opens the state machine of a new process, before its group.
    pub(super) fn start_application(&mut self, machine: Machine) {
        let Some(Application { replicas, dice, stalled, limited, .. }) =
            self.application.as_deref_mut()
        else {
            return;
        };
        stalled.remove(&machine);
        limited.retain(|(at, _), _| *at != machine);
        match replicas.restart(machine, dice) {
            Ok(started) => self.deliver(machine, started),
            Err((rule, what)) => self.violate(rule, format!("{machine} {what}")),
        }
    }

    /// Runs a step on a machine's state machine, and schedules the events that result. Returns
    /// `None` if the cluster has no application.
    fn with_application<T>(
        &mut self,
        machine: Machine,
        step: impl FnOnce(&mut dyn Replicas, &mut Dice) -> T,
    ) -> Option<T> {
        let Application { replicas, last_events, dice, .. } = self.application.as_deref_mut()?;
        let (incarnation, last) = (self.incarnations[machine.0], &mut last_events[machine.0]);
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
        let Some(application) = &mut self.application else { return Some(command) };
        if let Command::Outcome { id, .. } | Command::Relayed { id, .. } = command {
            application.limited.remove(&(machine, id));
        }
        match &command {
            Command::Relayed { result: Ok(_), .. } => self.coverage.count("proposals relayed"),
            Command::Outcome { outcome: Ok(Success::CommittedBatch { .. }), .. } => {
                self.coverage.count("batches of proposals")
            }
            Command::Apply { group, index, .. } => self.applies(machine, *group, *index),
            Command::ApplySnapshotPart { .. } => self.coverage.count("parts of snapshots applied"),
            Command::Outcome { id, .. } if *id == LEARN => return None,
            Command::Outcome { outcome: Ok(success), .. } => {
                self.coverage.count("requests that succeeded");
                let process = &self.processes[machine.0];
                let is_member = match process.members.get(&GROUP) {
                    Some((members, _)) => members.contains(&process.peer),
                    None => self.members_of(GROUP).contains(&machine),
                };
                if !is_member {
                    self.coverage.count("requests that learners completed");
                } else if matches!(process.roles.get(&GROUP), Some((Role::Follower, ..))) {
                    self.coverage.count(match success {
                        Success::Readable { .. } => "reads on followers",
                        _ => "proposals on followers",
                    });
                }
            }
            _ => {}
        }
        if let Some((_, held)) = self.application.as_mut()?.stalled.get_mut(&machine)
            && let Command::Apply { .. }
            | Command::ApplySnapshot { .. }
            | Command::ApplySnapshotPart { .. }
            | Command::Checkpoint { .. }
            | Command::Serve { .. }
            | Command::Outcome { outcome: Ok(_), .. } = command
        {
            held.push(command);
            return None;
        }
        self.run_application(machine, command)
    }

    fn run_application(&mut self, machine: Machine, command: Command) -> Option<Command> {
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

    /// Lets a state machine stall now and then, for up to several election timeouts.
    fn stall_application(&mut self, machine: Machine) {
        let is_up = self.is_up(machine);
        let Some(Application { replicas, stalled, dice, .. }) = self.application.as_deref_mut()
        else {
            return;
        };
        match stalled.remove(&machine) {
            _ if !is_up => {}
            Some(stall) if self.now < stall.0 && !self.healed => _ = stalled.insert(machine, stall),
            Some((_, held)) => {
                held.into_iter().for_each(|it| _ = self.run_application(machine, it))
            }
            None if !self.healed && replicas.may_stall() && dice.chance(STALLS) => {
                let lasts = dice.duration(&(Duration::ZERO..self.setup.timers.election_max * 5));
                stalled.insert(machine, (self.now + lasts, Vec::new()));
                self.note(Some(machine), "state machines that stall");
            }
            None => {}
        }
    }

    /// Checks that each node will wake in time for its pending requests. A paused process is late
    /// through no fault of its node, so the time of a response would show less.
    fn check_time_limits(&mut self) {
        let mut limited = self.application.iter().flat_map(|it| &it.limited);
        let late = limited.find(|((machine, _), limit)| {
            self.processes[machine.0].node.as_ref().is_some_and(|node| {
                node.deadline().is_none_or(|(time, why)| time > **limit && why != Wake::Commands)
            })
        });
        if let Some(((machine, id), _)) = late {
            self.violate(IN_TIME, format!("{machine} lets the time of request {id} pass"));
        }
    }

    /// Lets a state machine fail now and then, and restarts its node a few requests later.
    fn disturb_application(&mut self, machine: Machine) {
        self.stall_application(machine);
        let healed = self.healed;
        let step = |replicas: &mut dyn Replicas, dice: &mut Dice| {
            let restarts = replicas.has_failed(machine) && (healed || dice.chance(RESTARTS));
            (restarts, !healed && !restarts && dice.chance(FAILURES) && replicas.fail(machine))
        };
        match self.is_up(machine).then(|| self.with_application(machine, step)).flatten() {
            Some((true, _)) => {
                self.crash(machine);
                self.restart(machine);
            }
            Some((_, true)) => self.note(Some(machine), "state machines that fail"),
            _ => {}
        }
    }

    /// Sends a request, often to the leader, until the faults are over.
    pub(super) fn application_acts(&mut self) {
        self.machines().into_iter().for_each(|machine| self.disturb_application(machine));
        self.check_time_limits();
        let leader = self.leader(GROUP);
        let Some(Application { dice, interval, has_learners, .. }) =
            self.application.as_deref_mut()
        else {
            return;
        };
        if self.healed {
            return;
        }
        self.agenda
            .put(self.now + dice.duration(&(Duration::ZERO..*interval)), Due::ApplicationActs);
        let any = Machine(dice.place(self.setup.machines));
        let machine = leader.filter(|_| dice.chance(400_000)).unwrap_or(any);
        // Requests come in bursts, so that several entries share a record.
        let burst = dice.below(8) / 3;
        if *has_learners && self.is_up(machine) {
            self.deliver(
                machine,
                Event::Submit { id: LEARN, group: GROUP, request: Request::Learn },
            );
        }
        for _ in 0..=burst {
            if !self.is_up(machine) {
                return;
            }
            let id = self.next_request();
            let request =
                |replicas: &mut dyn Replicas, dice: &mut Dice| replicas.request(machine, id, dice);
            let Some((event, asked)) = self.with_application(machine, request) else { return };
            self.log_at(Detail::Messages, Some(machine), Some(GROUP), |_| Kind::Asked(asked));
            let (process, timers) = (&self.processes[machine.0], &self.setup.timers);
            if let Event::Relay { .. } | Event::Submit { request: Request::Routed(_), .. } = event
                && let Some(application) = self.application.as_mut().filter(|_| !process.paused)
            {
                let limit =
                    process.clock.shows(self.now) + timers.lost_quorum + timers.heartbeat / 8;
                application.limited.insert((machine, id), limit);
            }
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
