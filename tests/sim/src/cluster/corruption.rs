//! Corrupts the disks of stopped processes, within the limits that a group can survive.

use jetwake::config::GroupKind;
use jetwake::ids::GroupId;
use jetwake::time::Duration;

use super::Cluster;
use crate::disk::{DiskCopy, Rot};
use crate::network::Machine;
use crate::record::Kind;

impl Cluster {
    /// Corrupts a group's data on a machine that is down. Returns false if it has no such data.
    ///
    /// # Panics
    /// If the machine's process is running.
    pub fn spoil(&mut self, machine: Machine, group: GroupId, rot: Rot) -> bool {
        assert!(!self.is_up(machine), "{machine} is running, and would not notice");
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

    /// The groups that may be corrupted. If streams can be resized at any time, that is only the
    /// meta group, because one disk may come to hold a stream's only replica.
    pub(super) fn corruptible_groups(&self) -> Vec<GroupId> {
        match self.assigned.meta {
            Some(meta) if self.jetstream.is_none() => vec![meta],
            _ => self.groups().collect(),
        }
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
        for group in disk.groups().filter(|_| self.driver.is_some()) {
            let Some(log) = disk.durable_log(group) else { continue };
            if let Some(index) = log.first_corrupt() {
                self.ledger.lost(machine, group, index, false);
                log.appends_from(index).for_each(|it| self.ledger.durable(machine, group, &it));
            }
        }
    }

    /// Crashes a process, corrupts its disk, and restarts it after `downtime`. Skips each group
    /// that has no intact majority without this machine.
    pub(crate) fn corrupt_for(&mut self, machine: Machine, rot: Rot, downtime: Duration) {
        if self.has_engines() {
            return self.damage_files(machine, downtime);
        }
        for group in self.corruptible_groups() {
            if !self.others_are_sound(machine, group) {
                continue;
            }
            self.crash_for(machine, downtime);
            self.spoil(machine, group, rot);
        }
    }
}
