//! Messages that become others, for the process that runs and for the next.

use jetwake::ids::{GroupId, Sequence};

use super::Disk;

impl Disk {
    /// Changes a message; whether there was one. What is not synced yet a crash takes back: the log has
    /// it as it was.
    pub fn falsify(&mut self, group: GroupId, sequence: Sequence) -> bool {
        let Some(disk) = self.groups.get_mut(&group) else { return false };
        let falsified = disk.store.for_each_copy(|store| store.falsify(sequence));
        if falsified {
            self.falsified.insert((group, sequence));
        }
        falsified
    }

    /// Whether none of a group's messages is a changed one, now or after a crash.
    pub fn holds_truth(&self, group: GroupId) -> bool {
        let store = |disk: &super::GroupDisk| {
            disk.store.current().is_true() && disk.store.durable().is_true()
        };
        self.groups.get(&group).is_none_or(store)
    }

    /// Whether any message between two was ever changed, these included.
    pub fn was_falsified(&self, group: GroupId, first: Sequence, last: Sequence) -> bool {
        self.falsified.range((group, first)..=(group, last)).next().is_some()
    }
}
