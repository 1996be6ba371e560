//! Queries the health of groups, and pauses the state machines of plain groups.

use jetwake::event::{Event, StateMachineEvent};
use jetwake::ids::GroupId;

use super::Cluster;
use crate::network::Machine;

impl Cluster {
    /// Whether a group's leader, and every running member that it knows, reports itself as healthy.
    pub fn is_healthy(&self, group: GroupId) -> bool {
        let Some(leader) = self.leader(group) else { return false };
        let Some(led) = self.status(leader, group) else { return false };
        self.machines().into_iter().all(|machine| {
            let process = &self.processes[machine.0];
            let known = led.peers.iter().any(|known| known.peer == process.peer);
            let Some(node) = process.node.as_ref().filter(|_| known || machine == leader) else {
                return true;
            };
            let now = process.clock.shows(self.now);
            node.health(group, now).is_some_and(|health| health.is_healthy())
        })
    }

    /// Whether a machine's node is running, is not paused, and reports a group as healthy.
    pub fn is_well(&self, machine: Machine, group: GroupId) -> bool {
        let process = &self.processes[machine.0];
        let now = process.clock.shows(self.now);
        let health = process.node.as_ref().and_then(|node| node.health(group, now));
        !process.paused && health.is_some_and(|health| health.is_healthy())
    }

    /// Makes a leader of a settled cluster unfit, and checks that it hands its groups over.
    pub(crate) fn check_handover(&mut self) {
        let groups: Vec<_> = self.groups().filter(|it| self.members_of(*it).len() >= 3).collect();
        let is_due = self.recovers_groups() && self.violations.is_empty();
        let Some(&group) = self.dice.pick(&groups).filter(|_| is_due) else { return };
        let Some(victim) = self.leader(group) else { return };
        match self.dice.below(3) {
            0 => {
                self.deliver(victim, Event::LameDuck);
                self.probe_lame_duck(victim);
            }
            1 => self.deliver(victim, Event::DiskFull(true)),
            _ => {
                // A disk is judged only by the commands that it gets, and a new term is a write.
                self.hang_disk(victim);
                self.step_down(group, None);
                if let Some(meta) = self.assigned.meta.filter(|_| self.is_in_memory(group)) {
                    self.step_down(meta, None);
                }
            }
        }
        self.note(Some(victim), "unfit leaders");
        self.wait_for("an unfit server hands over all its groups", self.patience(), |cluster| {
            groups.iter().all(|group| cluster.leader(*group).is_some_and(|it| it != victim))
        });
    }

    /// Pauses the state machine of a plain group, so that the node applies nothing to it.
    pub fn pause_machine(&mut self, machine: Machine, group: GroupId) {
        self.coverage.count("state machines paused");
        self.machine_says(machine, group, StateMachineEvent::Paused);
    }

    /// Resumes the state machine of a plain group.
    pub fn resume_machine(&mut self, machine: Machine, group: GroupId) {
        self.machine_says(machine, group, StateMachineEvent::Resumed);
    }

    fn machine_says(&mut self, machine: Machine, group: GroupId, says: StateMachineEvent) {
        if self.is_up(machine) {
            self.deliver(machine, Event::Machine { group, says });
        }
    }
}
