//! Falsifies messages: changes their payload on one replica, and keeps their checksums valid.

use jetwake::config::GroupKind;
use jetwake::ids::{GroupId, Sequence};

use super::Cluster;
use crate::network::Machine;
use crate::record::Kind;
use crate::store::Store;

impl Cluster {
    /// Falsifies a message on one replica, in memory and on disk. Returns whether it did.
    ///
    /// The majority must stay correct. So it chooses only a message that every other member has
    /// durably, and does nothing while another replica has a falsified message or is unhealthy, and
    /// so might copy this one.
    pub fn falsify(&mut self, machine: Machine, group: GroupId, pick: u64) -> bool {
        let members = self.members_of(group);
        let stream = matches!(self.groups[group.0 as usize], GroupKind::Stream(_));
        let others_are_correct =
            members.iter().all(|at| *at == machine || self.disks[at.0].holds_truth(group));
        if !stream
            || self.is_in_memory(group)
            || members.len() < 3
            || !members.contains(&machine)
            || !others_are_correct
        {
            return false;
        }
        if members.iter().any(|at| *at != machine && !self.is_well(*at, group)) {
            return false;
        }
        let held = |at: &Machine, sequence: &Sequence| {
            let disk = &self.disks[at.0];
            let has = |store: &Store| store.messages().contains_key(sequence);
            let survives = *at == machine || disk.durable_store(group).is_some_and(has);
            survives && disk.store(group).is_some_and(has)
        };
        let Some(store) = self.disks[machine.0].store(group) else { return false };
        let everywhere = |sequence: &&Sequence| members.iter().all(|at| held(at, sequence));
        let choice: Vec<_> = store.messages().keys().filter(everywhere).copied().collect();
        let Some(place) = pick.checked_rem(choice.len() as u64) else { return false };
        let sequence = choice[place as usize];
        let falsified = self.disks[machine.0].falsify(group, sequence);
        if falsified {
            let held = members.iter().map(|at| self.holds(*at, group)).collect();
            self.falsified_at.insert(group, held);
            self.coverage.count("messages falsified");
            self.log(machine, Some(group), |_| {
                Kind::Fault(format!("message {sequence} is falsified"))
            });
        }
        falsified
    }

    /// A leader does not scrub a stream that is unchanged since its last round, so only a new
    /// leader finds a message that was falsified after that round.
    pub(super) fn change_leaders_of_idle_streams(&mut self) {
        for (group, held) in std::mem::take(&mut self.falsified_at) {
            let none_falsified =
                self.members_of(group).into_iter().all(|at| self.holds_truth(at, group));
            let leader = self.leader(group).filter(|_| !none_falsified);
            if leader.is_some_and(|leader| held.contains(&self.holds(leader, group))) {
                self.step_down(group, None);
            }
        }
    }

    fn holds(&self, machine: Machine, group: GroupId) -> (Sequence, usize) {
        let held = |store: &Store| (store.mark().unwrap_or_default().last, store.messages().len());
        self.disks[machine.0].store(group).map(held).unwrap_or_default()
    }

    /// Whether a machine has no falsified message of a group.
    pub fn holds_truth(&self, machine: Machine, group: GroupId) -> bool {
        self.disks[machine.0].store(group).is_none_or(Store::is_true)
    }
}

#[cfg(test)]
mod tests {
    use jetwake::time::Duration;

    use super::*;
    use crate::cluster::driver::Driver;
    use crate::{ClientPlan, Dice, Setup};

    #[test]
    fn a_member_that_misses_the_first_scrub_of_an_idle_stream_is_asked_again() {
        let (group, second) = (GroupId(0), Duration::from_secs(1));
        let mut setup = Setup { timers: crate::workload::quick_timers(), ..Setup::stream(3) };
        setup.timers.comparison_rest = second * 5;
        let mut drivers = (0..).map(|seed| Driver::draw(&mut setup.clone(), None, Dice::new(seed)));
        let driver = drivers.find(Driver::recovers).unwrap();
        let mut cluster = Cluster::with_driver(1, setup, driver);
        cluster.wait_for_leader(group);
        cluster.add_client(ClientPlan { messages: 5, ..ClientPlan::default() });
        cluster.run_for(second);
        cluster.machines().into_iter().for_each(|machine| cluster.snapshot(machine, group));
        cluster.run_for(second);
        let follower = cluster.followers(group)[0];
        assert!(cluster.falsify(follower, group, 0));
        cluster.disk_mut(follower).conditions.read_failures = 1_000_000;
        cluster.run_for(second * 5);
        cluster.disk_mut(follower).conditions.read_failures = 0;
        cluster.wait("the repair", second * 20, |it| it.holds_truth(follower, group));
    }
}
