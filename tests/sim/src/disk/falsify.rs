//! Falsifies messages, both for the running process and on disk.

use jetwake::ids::{GroupId, Sequence};

use super::Disk;

impl Disk {
    /// Falsifies a message, and returns whether it exists. If it is unsynced, a crash restores it
    /// from the log.
    pub fn falsify(&mut self, group: GroupId, sequence: Sequence) -> bool {
        let Some(disk) = self.groups.get_mut(&group) else { return false };
        let falsified = disk.store.for_each_copy(|store| store.falsify(sequence));
        if falsified {
            self.falsified.insert((group, sequence));
        }
        falsified
    }

    /// Whether a group has no falsified message, now or after a crash.
    pub fn holds_truth(&self, group: GroupId) -> bool {
        let store = |disk: &super::GroupDisk| {
            disk.store.current().is_true() && disk.store.durable().is_true()
        };
        self.groups.get(&group).is_none_or(store)
    }

    /// Whether any message in `first..=last` was ever falsified.
    pub fn was_falsified(&self, group: GroupId, first: Sequence, last: Sequence) -> bool {
        self.falsified.range((group, first)..=(group, last)).next().is_some()
    }
}
