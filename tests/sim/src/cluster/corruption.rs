//! Corrupts the disks of stopped processes.

use jetwake::config::GroupKind;
use jetwake::ids::GroupId;
use jetwake::time::Duration;

use super::Cluster;
use crate::dice::Dice;
use crate::disk::{DiskCopy, Rot};
use crate::network::Machine;
use crate::pairs::Hazard;
use crate::record::Kind;

impl Cluster {
    /// Corrupts a group's data on a machine that is down. Returns false if it has no such data.
    ///
    /// # Panics
    /// If the machine's process is running.
    pub fn spoil(&mut self, machine: Machine, group: GroupId, rot: Rot) -> bool {
        assert!(!self.is_up(machine), "{machine} is running, and would not notice");
        let exposed = self.expose(machine, group);
        let Some(lost) = self.disks[machine.0].rot(group, rot) else { return false };
        self.ledger.lost(machine, group, lost.from, lost.snapshot);
        if self.assigned.meta == Some(group) {
            self.assigned.forgetful.insert(machine);
        }
        self.coverage.count(match rot {
            Rot::Record => "records spoiled",
            Rot::Misdirected => "writes misdirected",
            Rot::LogMissing => "logs gone",
            Rot::Snapshot => "snapshots spoiled",
            Rot::SnapshotShort => "snapshots cut short",
            Rot::SnapshotMissing => "snapshots gone",
            Rot::Votes => "votes gone",
            Rot::Messages => "messages spoiled",
            Rot::MessageTable => "message tables spoiled",
            Rot::StoreMissing => "stores gone",
            Rot::Wiped => "disks wiped",
        });
        self.log(machine, Some(group), |_| Kind::Fault(format!("its disk is damaged: {rot:?}")));
        self.note_damage(exposed);
        true
    }

    /// Replaces a group's data by an earlier copy.
    ///
    /// # Panics
    /// If the machine's process is running.
    pub fn put_back(&mut self, machine: Machine, group: GroupId, copy: DiskCopy) {
        assert!(!self.is_up(machine), "{machine} is running, and would not notice");
        self.disks[machine.0].put_back(group, copy);
        let last = self.disks[machine.0].log(group).map(|log| log.last().next());
        self.ledger.lost(machine, group, last.unwrap_or_default(), false);
        self.log(machine, Some(group), |_| Kind::Fault("an old copy of its disk".into()));
    }

    /// Whether a configured stream on this machine is missing messages that its snapshot covers.
    pub(crate) fn lacks_messages(&self, machine: Machine) -> bool {
        let mut groups = (0..self.setup.groups.len() as u32).map(GroupId);
        groups.any(|group| self.misses_messages_of(machine, group))
    }

    /// Whether a group is a stream that is missing messages that its snapshot covers on this
    /// machine.
    pub(super) fn misses_messages_of(&self, machine: Machine, group: GroupId) -> bool {
        let stream = matches!(self.groups[group.0 as usize], GroupKind::Stream(_));
        stream && self.disks[machine.0].lacks_messages(group)
    }

    /// Whether any node sees a membership change of this group in progress.
    pub(super) fn members_change(&self, group: GroupId) -> bool {
        let status = |process: &crate::process::Process| process.node.as_ref()?.status(group);
        let mut standing = self.processes.iter().filter_map(status);
        standing.any(|status| status.change.is_some() || status.joining.is_some())
    }

    /// The groups that limited damage may hit. If streams can be resized at any time, that is only the
    /// meta group, unless the nodes can recover a damaged replica that has become the only one.
    pub(super) fn corruptible_groups(&self) -> Vec<GroupId> {
        match self.assigned.meta {
            Some(meta) if self.jetstream.is_none() && !self.recovers_groups() => vec![meta],
            _ => self.groups().collect(),
        }
    }

    /// Whether a fault may damage a replica of the disk model.
    pub(super) fn may_damage(&self, machine: Machine, group: GroupId) -> bool {
        !self.is_in_memory(group)
            && (self.has_unlimited_damage()
                || self.corruptible_groups().contains(&group)
                    && self.others_are_sound(machine, group))
    }

    /// Whether a machine's disk has every vote, record and message of a group that it has
    /// acknowledged.
    pub(super) fn is_sound(&self, machine: Machine, group: GroupId) -> bool {
        let disk = &self.disks[machine.0];
        disk.is_sound(group) && disk.has_records(group) && !self.misses_messages_of(machine, group)
    }

    /// Whether a group has a majority of intact members without this machine, and no membership
    /// change.
    pub(super) fn others_are_sound(&self, machine: Machine, group: GroupId) -> bool {
        let members = self.members_of(group);
        let others = members.iter().filter(|other| **other != machine);
        let sound = others.filter(|other| self.is_sound(**other, group)).count();
        sound > members.len() / 2 && !self.members_change(group)
    }

    /// Notes in the ledger that a member with a corrupt record may discard it and those after it.
    /// They stay on its disk until it does, because it may also repair the record.
    pub(super) fn note_corrupt_records(&mut self, machine: Machine) {
        let disk = &self.disks[machine.0];
        for group in disk.groups() {
            let Some(log) = disk.durable_log(group) else { continue };
            if let Some(index) = log.first_corrupt() {
                self.ledger.lost(machine, group, index, false);
                log.appends_from(index).for_each(|it| self.ledger.durable(machine, group, &it));
            }
        }
    }

    /// Crashes a process, corrupts its disk, and restarts it after `downtime`. With unlimited damage,
    /// any other machines may be down or damaged with it.
    pub(crate) fn corrupt_for(&mut self, machine: Machine, rot: Rot, downtime: Duration) {
        if self.has_unlimited_damage() {
            let mut dice = self.dice.fork();
            return self.corrupt_several(machine, rot, downtime, &mut dice);
        }
        if !self.has_engines() {
            return self.spoil_groups(machine, rot, downtime);
        }
        let other = Machine(self.dice.place(self.setup.machines));
        let second = self.dice.chance(500_000).then_some(other);
        for machine in [machine].into_iter().chain(second) {
            if self.stop_for_damage(machine, downtime) {
                self.damage_files(machine);
            }
        }
    }

    /// Leaves a machine that lags with just enough damaged peers for a quorum, while the intact ones
    /// are down. They must not elect it.
    pub(super) fn return_to_damaged_peers(&mut self, machine: Machine, lasts: Duration) {
        if self.healed {
            return;
        }
        let count = self.setup.machines;
        for offset in 1..count {
            let other = Machine((machine.0 + offset) % count);
            if offset > count / 2 {
                self.crash_for(other, lasts);
            } else if !self.has_engines() {
                self.spoil_groups(other, Rot::Record, Duration::ZERO);
            } else if self.stop_for_damage(other, Duration::ZERO) {
                self.damage_files(other);
            }
        }
        self.mend();
    }

    fn corrupt_several(&mut self, first: Machine, rot: Rot, downtime: Duration, dice: &mut Dice) {
        let share = [0, 0, 500_000, 1_000_000][dice.place(4)];
        let mut stopped = self.machines();
        stopped.retain(|at| {
            (*at == first || dice.chance(share)) && self.stop_for_damage(*at, downtime)
        });
        stopped.retain(|at| *at == first || dice.chance(500_000));
        for machine in stopped {
            let rot = if machine == first { rot } else { Rot::drawn(dice) };
            let rot = if dice.chance(100_000) { Rot::Wiped } else { rot };
            match rot {
                _ if !self.has_engines() => self.spoil_groups(machine, rot, downtime),
                Rot::Wiped => {
                    self.spoil_groups(machine, rot, downtime);
                    self.delete_files(machine);
                }
                _ => self.damage_files(machine),
            }
        }
    }

    pub(super) fn spoil_groups(&mut self, machine: Machine, rot: Rot, downtime: Duration) {
        let groups: Vec<_> =
            self.disks[machine.0].groups().filter(|it| self.may_damage(machine, *it)).collect();
        if groups.is_empty() {
            return;
        }
        self.crash_for(machine, downtime);
        let is_emptied = rot == Rot::Wiped && self.has_unlimited_damage();
        if is_emptied {
            self.disks[machine.0].clear_rest();
        }
        self.coverage.add("disks emptied", is_emptied.into());
        self.count_hazard(machine, if is_emptied { Hazard::Emptied } else { Hazard::Damage });
        for group in groups {
            self.spoil(machine, group, rot);
        }
    }
}
