//! Grows, shrinks or moves a group as an operator would, one membership change at a time.

use jetwake::event::Request;
use jetwake::ids::GroupId;
use jetwake::time::Duration;

use super::{Cluster, Due};
use crate::dice::Dice;
use crate::faults::Relief;
use crate::membership::Change;
use crate::network::Machine;

/// The number of steps after which the operator gives up.
const STEPS: u32 = 60;

/// The target membership of a group.
#[derive(Clone, Debug)]
pub(super) struct Scale {
    group: GroupId,
    wanted: Vec<Machine>,
    every: Duration,
    steps: u32,
    /// Whether the leader is isolated first, so that the others roll back its first change.
    alone: bool,
}

impl Cluster {
    /// Changes a group's members to `others + 1` random machines. In half of the cases these
    /// exclude the current leader.
    pub(crate) fn scale_to(&mut self, group: GroupId, others: usize, seed: u64) {
        self.note(None, "changes of the members asked for");
        let mut dice = Dice::new(seed);
        let mut machines = self.machines();
        let leader = self.leader(group).filter(|_| dice.chance(500_000));
        if machines.len() > others + 1 {
            machines.retain(|machine| Some(*machine) != leader);
        }
        while machines.len() > others + 1 {
            machines.remove(dice.place(machines.len()));
        }
        let every = self.setup.timers.heartbeat / 2;
        let alone = dice.chance(500_000);
        self.step_scale(Scale { group, wanted: machines, every, steps: STEPS, alone });
    }

    /// Requests the next change, and schedules the next step.
    pub(super) fn step_scale(&mut self, scale: Scale) {
        let Scale { group, wanted, every, steps, alone } = &scale;
        if self.healed || *steps == 0 {
            return;
        }
        let members = self.members_of(*group);
        let add = wanted.iter().find(|machine| !members.contains(machine));
        let mut leaving = members.iter().filter(|machine| !wanted.contains(machine));
        let remove = leaving.next();
        // A member that leaves may have the last copy, so the remaining ones must catch up first.
        let settled = wanted.iter().all(|machine| self.is_well(*machine, *group));
        let remove = remove.filter(|_| settled || add.is_some());
        if add.is_none() && !settled {
            let at = self.now + *every;
            return self.agenda.put(at, Due::Members(Scale { steps: steps - 1, ..scale }));
        }
        let change = match (add, remove) {
            (Some(machine), _) => Change::Add(*machine),
            (None, Some(machine)) => Change::Remove(*machine),
            (None, None) => return self.coverage.count("groups on the machines that were wanted"),
        };
        if let Some(leader) = self.leader(*group).filter(|_| *alone && *steps == STEPS) {
            self.isolate(leader);
            self.relieve_after(*every * STEPS, Relief::Links);
        }
        // A follower forwards a removal to the leader.
        let follower = self.followers(*group).into_iter().next();
        match (change, follower) {
            (Change::Remove(machine), Some(follower)) if steps % 4 == 0 => {
                self.note(Some(follower), "removals forwarded");
                let peer = self.process(machine).peer;
                self.ask(follower, *group, Request::RemovePeer { peer });
            }
            _ if self.change_membership(*group, change).is_none() => {}
            _ if self.is_leader_of(*group, change) => self.coverage.count("leaders asked to leave"),
            _ => {}
        }
        if let (None, Some(next)) = (add, leaving.next()) {
            // A second request at once, which must wait for the first.
            self.change_membership(*group, Change::Remove(*next));
        }
        let at = self.now + *every;
        self.agenda.put(at, Due::Members(Scale { steps: steps - 1, ..scale }));
    }

    fn is_leader_of(&self, group: GroupId, change: Change) -> bool {
        matches!(change, Change::Remove(machine) if self.leader(group) == Some(machine))
    }
}
