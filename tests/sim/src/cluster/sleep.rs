//! The last phase of a run: faults strike while the groups sleep, and no client wakes them.

use jetwake::config::GroupKind;
use jetwake::ids::GroupId;
use jetwake::time::Duration;

use super::Cluster;
use crate::checkers::Violation;
use crate::network::Machine;

/// The rule that a member does not sleep on without its leader, or a leader without a quorum.
const WAKES: &str = "a sleeping group wakes";
/// The number of faults.
const ROUNDS: usize = 2;

impl Cluster {
    /// Checks that the groups of a settled cluster fall asleep, and that faults wake them.
    pub(crate) fn disturb_sleeping_groups(&mut self) {
        let silence = self.silence();
        // A delayed pulse is a sign of life, even from a machine that has crashed.
        self.advance(self.now.max(self.last_replay));
        // A group that was created late has a client that still runs.
        self.stop_clients();
        for _ in 0..ROUNDS {
            let sleeps = |cluster: &Self, group| {
                let mut members = cluster.members_of(group).into_iter();
                members.all(|at| cluster.status(at, group).is_some_and(|it| it.asleep))
            };
            self.wait_for("the idle groups sleep", self.patience(), |cluster| {
                cluster.sleepers().all(|group| cluster.is_healthy(group) && sleeps(cluster, group))
            });
            let Some(group) = self.sleepers().last().filter(|_| self.violations.is_empty()) else {
                return;
            };
            let members = self.members_of(group);
            let victim = members[self.dice.place(members.len())];
            let gone = self.strike_sleeper(group, victim, silence);
            let until = self.now + silence * 2;
            while self.oversleeper(gone).is_some() && self.now < until {
                self.advance(self.now + silence / 8);
                if !self.violations.is_empty() {
                    return;
                }
            }
            if let Some((machine, group)) = self.oversleeper(gone) {
                let what =
                    format!("{machine} still sleeps in group {group} after a fault of {victim}");
                return self.violations.push(Violation { at: self.now, rule: WAKES, what });
            }
            let lasts = self.dice.duration(&(Duration::ZERO..silence * 6));
            self.advance(self.now + lasts);
            self.heal();
        }
        self.wait_for("the woken groups have leaders", self.patience(), |cluster| {
            cluster.groups().all(|group| cluster.agrees(group))
        });
    }

    /// The groups that can sleep. A learner keeps its group awake.
    fn sleepers(&self) -> impl Iterator<Item = GroupId> {
        let is_meta = |group: &GroupId| matches!(self.groups[group.0 as usize], GroupKind::Meta(_));
        let has_learners = self.application.as_ref().is_some_and(|it| it.has_learners);
        self.groups().filter(move |group| {
            !is_meta(group) && !has_learners && self.members_of(*group).len() > 1
        })
    }

    /// Injects a fault. Returns the victim if the others no longer receive its messages.
    fn strike_sleeper(
        &mut self,
        group: GroupId,
        victim: Machine,
        silence: Duration,
    ) -> Option<Machine> {
        self.note(Some(victim), "faults in sleeping groups");
        let mute = |cluster: &mut Self, from| {
            let others = cluster.machines().into_iter().filter(|to| *to != from);
            others.for_each(|to| cluster.cut(from, to));
        };
        match self.dice.below(6) {
            0 => self.pause(victim),
            1 => mute(self, victim),
            2 => self.crash(victim),
            3 => {
                self.crash(victim);
                self.restart(victim);
                return None;
            }
            4 => {
                let mut dice = self.dice.fork();
                self.replay_old_messages(50, silence, &mut dice);
                self.advance(self.now + silence);
                return None;
            }
            // The transfer is lost, so only the pulses show that the leader has stepped down.
            _ => {
                mute(self, self.leader(group)?);
                self.step_down(group, None);
                self.advance(self.now + silence / 4);
                self.mend();
                return None;
            }
        }
        Some(victim)
    }

    /// A member that sleeps although too few of its partners do. The machine `gone` does not count.
    fn oversleeper(&self, gone: Option<Machine>) -> Option<(Machine, GroupId)> {
        self.sleepers().find_map(|group| {
            let members = self.members_of(group).into_iter().filter(|at| Some(*at) != gone);
            let asleep = |at| Some((at, self.status(at, group).filter(|it| it.asleep)?));
            let sleeping: Vec<_> = members.filter_map(asleep).collect();
            let (machine, status) = sleeping.first()?;
            let has_leader = sleeping.iter().any(|(_, it)| it.leader_since.is_some());
            (!has_leader || sleeping.len() * 2 <= status.cluster_size).then_some((*machine, group))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::Relief;
    use crate::setup::Setup;

    #[test]
    fn the_end_of_a_healed_fault_does_not_end_a_later_fault() {
        let (mut cluster, second) = (Cluster::new(1, Setup::plain(3)), Duration::from_secs(1));
        cluster.relieve_after(second, Relief::Links);
        cluster.relieve_after(second, Relief::Resume(Machine(0)));
        cluster.heal();
        cluster.pause(Machine(0));
        cluster.cut(Machine(1), Machine(2));
        cluster.run_for(second * 2);
        assert!(cluster.processes[0].paused);
        assert!(cluster.network.is_cut(Machine(1), Machine(2)));
    }
}
