//! One turn of a node: passes it an event, performs its commands, and shows both to the checkers.

use jetwake::command::Command;
use jetwake::event::Event;
use jetwake::ids::{GroupId, Index};
use jetwake::time::Duration;

use super::{BUDGET, Cluster, addresses, probes};
use crate::checkers::{self, Scene, Seen, budget_at_zero};
use crate::coverage::waived;
use crate::network::Machine;
use crate::numbers::Member;
use crate::process::Doom;
use crate::record::Kind;
use crate::story::Detail;

/// The number of a process's events between two checks of its node's status and invariants.
const CHECK_EVERY: u64 = 16;
/// The rule that a node's own invariants hold.
const SOUND: &str = "every node is sound";

impl Cluster {
    /// Passes an event to a machine's node, and performs the resulting commands. A paused process
    /// receives the event when it resumes.
    pub(super) fn deliver(&mut self, machine: Machine, event: Event) {
        let process = &mut self.processes[machine.0];
        if process.paused {
            process.held.push_back(event);
            return;
        }
        let Some(mut node) = process.node.take() else { return };
        if self.setup.digest {
            self.trace.add(self.now, machine, &event);
        }
        self.events += 1;
        let shown = process.clock.shows(self.now);
        self.log_event(machine, &event);
        self.cover_event(&event);
        self.follow_census(machine, &event);
        self.follow_unreadable(machine, &event);
        let before = self.progress(&node);
        // A sole replica drops all messages of a corrupt block at once.
        let work = (!matches!(event, Event::MessagesLost { .. })).then(|| node.work());
        if let Event::Connected(peer) = event
            && let Some(to) = self.machine_of(peer)
        {
            self.addresses.connect(machine, to);
        }
        let extends_turn = self.extends_turn(machine, &event);
        node.handle(shown, event);
        self.log_commits(machine, &node, &before);
        self.follow_assigned(machine, &node);
        if extends_turn {
            self.coverage.count("events that share a turn");
            let process = &mut self.processes[machine.0];
            process.note_deadline(self.now, node.deadline(), self.setup.slack);
            process.node = Some(node);
            return;
        }
        let lives = self.drain(machine, &mut node);
        if let Some(before) = work {
            self.check_work(machine, node.work().since(before));
        }
        if lives {
            self.resume_rules(machine, &node);
        }
        self.follow_bounded(machine, &node);
        self.follow_promises(machine, &node);
        self.log_ended_catchups(machine, &node, &before);
        if lives {
            match self.addresses.turn(machine, node.applied(GroupId(0)).unwrap_or_default()) {
                Ok(true) => self.coverage.count("addresses learned from a peer"),
                Ok(false) => {}
                Err(what) => self.violate(addresses::RULE, what),
            }
            let slack = self.dice.duration(&(Duration::ZERO..self.setup.slack));
            let process = &mut self.processes[machine.0];
            process.note_deadline(self.now, node.deadline(), slack);
            process.events += 1;
            if process.events.is_multiple_of(CHECK_EVERY) {
                self.check_node(machine, &node);
            }
            self.processes[machine.0].node = Some(node);
            self.open_assigned(machine);
        } else {
            self.cancel_opening();
            self.crash_now(machine);
        }
    }

    /// Checks a node's invariants, names, status and catchup budget.
    fn check_node(&mut self, machine: Machine, node: &Member) {
        if let Err(unsound) = node.check_invariants() {
            self.violate(SOUND, format!("{machine}: {unsound}"));
        }
        if !node.names.groups().map(|(id, _)| id).eq(node.node.groups()) {
            self.violate(probes::NAMES, format!("{machine} names other groups than it has open"));
        }
        for group in self.groups() {
            if let Some(status) = node.status(group) {
                self.observe(machine, &Seen::Stands { group, status: &status });
            }
            // A source resets the consumer that it reads.
            if let Some(consumer) = node.consumer(group)
                && self.is_followed(machine, group)
                && consumer.config().durable_name != crate::jetstream::plan::FEED
                && let Err(what) = self.consumer_floors.see(machine, group, consumer)
            {
                self.violate("floors of consumers never move back", what);
            }
        }
        let checked = budget_at_zero::check(machine, node.catchup_bytes(), &self.setup.limits);
        if let Err(what) = checked {
            self.violate(BUDGET, what);
        }
    }

    /// The commit index of each group and whether it is catching up, if the event log includes
    /// messages.
    fn progress(&self, node: &Member) -> Vec<(Index, bool)> {
        if !self.record.keeps(Detail::Messages) {
            return Vec::new();
        }
        let groups = (0..self.groups.len() as u32).map(GroupId);
        groups
            .map(|group| node.status(group).unwrap_or_default())
            .map(|status| (status.commit, status.catching_up))
            .collect()
    }

    /// Logs the commit indexes that have advanced.
    fn log_commits(&mut self, machine: Machine, node: &Member, before: &[(Index, bool)]) {
        for (group, (commit, _)) in (0..).map(GroupId).zip(before) {
            if let Some(status) = node.status(group).filter(|status| status.commit > *commit) {
                self.log_at(Detail::Messages, Some(machine), Some(group), |_| {
                    Kind::Committed(status.commit)
                });
            }
        }
    }

    /// Logs the log catchups that have ended.
    fn log_ended_catchups(&mut self, machine: Machine, node: &Member, before: &[(Index, bool)]) {
        for (group, (_, catching_up)) in (0..).map(GroupId).zip(before) {
            if let Some(status) = node.status(group).filter(|s| *catching_up && !s.catching_up) {
                self.log_at(Detail::Messages, Some(machine), Some(group), |_| {
                    Kind::CaughtUp(status.last.index)
                });
            }
        }
    }

    /// Performs a node's commands. Returns false if the process must crash before the next one.
    fn drain(&mut self, machine: Machine, node: &mut Member) -> bool {
        while let Some(command) = node.poll() {
            if let Some(doom) = &mut self.processes[machine.0].doom {
                if doom.commands == 0 {
                    return false;
                }
                doom.commands -= 1;
            }
            let awaits = &mut self.processes[machine.0].dies_at_change;
            if let Some(death) = awaits.take_if(|death| death.change.is_asked_by(&command)) {
                // The process crashes directly before or directly after this command.
                let doom = Doom { commands: 0, downtime: Some(death.downtime) };
                self.processes[machine.0].doom = Some(doom);
                if death.before {
                    return false;
                }
            }
            if self.setup.digest {
                self.trace.add(self.now, machine, &command);
            }
            self.follow_losses(machine, node, &command);
            self.observe(machine, &Seen::Commanded(&command));
            match command {
                Command::Client(command) => self.send_on_leaf(machine, node, command),
                command => self.perform(machine, command),
            }
        }
        true
    }

    /// Passes an observation to the checkers that subscribe to it.
    pub(super) fn observe(&mut self, machine: Machine, seen: &Seen<'_>) {
        let group = seen.group(&self.inboxes);
        self.follow_permits(machine, seen);
        self.observe_resumed(machine, group, seen);
        let scene = Scene {
            peers: &self.peers,
            disks: &self.disks,
            incarnations: &self.incarnations,
            ledger: &self.ledger,
            inboxes: &self.inboxes,
        };
        let is_lossy = group.is_some_and(|group| self.is_lossy(group));
        for (rule, what) in self.checkers.see_some(machine, seen, &scene, is_lossy) {
            let is_permitted_vote = checkers::is_impaired_vote(rule, seen, &self.inboxes)
                && group.is_some_and(|group| self.may_vote(machine, group));
            self.coverage.add(waived::IMPAIRED_VOTES, is_permitted_vote.into());
            let is_expected_mark =
                checkers::forbids_rollbacks(rule) && self.is_due_to_restore(machine, seen);
            if !is_permitted_vote && !is_expected_mark {
                self.violate(rule, what);
            }
        }
    }
}
