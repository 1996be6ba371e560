//! Two mistakes and procedures of an operator, which must cost no acknowledged message.

use std::collections::BTreeMap;

use jetwake::ids::GroupId;
use jetwake::time::Duration;

use super::super::Cluster;
use super::super::losses::Harm;
use super::Snapshot;
use crate::dice::Dice;
use crate::disk::Rot;
use crate::network::Machine;

const NO_TRACE: &str = "a server that has promised nothing leaves no trace";

impl Cluster {
    fn may_exchange_volumes(&self) -> bool {
        self.restores.dice.is_some()
            && !self.restores.is_open()
            && !self.has_engines()
            && self.violations.is_empty()
            && self.setup.machines >= 3
    }

    fn stop_all(&mut self) {
        self.machines().into_iter().for_each(|machine| self.crash(machine));
        self.forget_connections(|_| true);
    }

    /// Keeps one machine down while the others go on. Their disks are then declared as restored, although
    /// they have not gone back, and all start.
    pub(crate) fn play_stale_server(&mut self, dice: &mut Dice) {
        if !self.may_exchange_volumes() {
            return;
        }
        let mut declared = self.machines();
        let stale = declared.remove(dice.place(declared.len()));
        self.note(Some(stale), "stale servers beside declared ones");
        self.crash(stale);
        self.operator.absent = vec![stale];
        self.heal();
        self.advance(
            self.now + dice.duration(&(Duration::ZERO..self.setup.timers.lost_quorum * 2)),
        );
        self.stop_all();
        self.operator.absent.clear();
        self.restores.restored.extend(&declared);
        self.declare_restore(&declared);
    }

    /// Stops a settled cluster, and starts a majority once without its volumes.
    pub(crate) fn play_missing_volumes(&mut self, dice: &mut Dice) {
        // The stop would lose a group in memory.
        let is_sound = |group| self.harm(group) == Harm::None && !self.is_in_memory(group);
        if !self.may_exchange_volumes() || !self.groups().all(is_sound) {
            return;
        }
        let mut emptied = self.machines();
        for _ in 0..=dice.place((emptied.len() - 1) / 2) {
            emptied.remove(dice.place(emptied.len()));
        }
        // No group that an empty server opens can then elect a leader.
        let is_blocked = |group: GroupId| {
            let voters = self.voters(group);
            let lost = voters.iter().filter(|at| emptied.contains(at)).count();
            voters.quorum() <= lost && lost < voters.iter().count()
        };
        if !(0..self.setup.groups.len() as u32).map(GroupId).all(is_blocked) {
            return;
        }
        self.note(Some(emptied[0]), "starts without a volume");
        let before = self.incarnations_of_groups();
        self.operator.rests = true;
        self.stop_all();
        let volumes: Vec<_> = emptied.iter().map(|at| (*at, self.unmount(*at))).collect();
        self.heal();
        self.advance(
            self.now + dice.duration(&(Duration::ZERO..self.setup.timers.lost_quorum * 2)),
        );
        self.stop_all();
        for (machine, volume) in volumes {
            self.restore_disk(machine, volume);
        }
        let rollbacks = self.restores.open.clone();
        self.heal();
        self.wait_for("every group has a leader that all follow", self.patience(), |cluster| {
            cluster.groups().all(|group| cluster.agrees(group))
        });
        for (machine, count) in rollbacks {
            if self.generations(machine).rollbacks() != count {
                self.violate(NO_TRACE, format!("the volume of {machine} counts as restored"));
            }
        }
        // The meta group's view of its groups may have changed since.
        let is_newer = |(group, now)| before.get(&group).is_some_and(|then| now != *then);
        if self.incarnations_of_groups().into_iter().any(is_newer) {
            self.violate(NO_TRACE, "a group has begun a new incarnation".into());
        }
        self.operator.rests = false;
    }

    /// Empties a stopped machine's disk, and returns its contents.
    fn unmount(&mut self, machine: Machine) -> Snapshot {
        let volume = Snapshot { is_original: true, ..self.snapshot_disk(machine) };
        self.disks[machine.0].clear_rest();
        for group in Vec::from_iter(self.disks[machine.0].groups()) {
            self.spoil(machine, group, Rot::Wiped);
        }
        // A configured group that has written nothing would otherwise count as stored and intact.
        for group in (0..self.setup.groups.len() as u32).map(GroupId) {
            self.disks[machine.0].begin(group);
        }
        volume
    }

    fn incarnations_of_groups(&self) -> BTreeMap<GroupId, Option<u64>> {
        let newest =
            |group| self.machines().into_iter().map(|at| self.incarnation(at, group)).max();
        self.groups().map(|group| (group, newest(group))).collect()
    }
}
