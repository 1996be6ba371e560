//! An index of the groups' deadlines, which finds the earliest without scanning all groups.

use crate::ids::GroupId;
use crate::internal::hashed::HashMap;
use crate::internal::sorted::SortedSet;
use crate::time::Time;
use crate::wake::Wake;

/// The deadline of each group. An update takes O(log groups).
#[derive(Debug, Default)]
pub(crate) struct Timers {
    by_time: SortedSet<(Time, GroupId, Wake)>,
    by_group: HashMap<GroupId, (Time, Wake)>,
}

impl Timers {
    /// Replaces a group's deadline.
    pub(crate) fn set(&mut self, group: GroupId, deadline: Option<(Time, Wake)>) {
        if self.by_group.get(&group) == deadline.as_ref() {
            return;
        }
        let before = match deadline {
            Some(deadline) => self.by_group.insert(group, deadline),
            None => self.by_group.remove(&group),
        };
        if let Some((time, wake)) = before {
            self.by_time.remove(&(time, group, wake));
        }
        if let Some((time, wake)) = deadline {
            self.by_time.insert((time, group, wake));
        }
    }

    pub(super) fn get(&self, group: GroupId) -> Option<(Time, Wake)> {
        self.by_group.get(&group).copied()
    }

    /// Removes the deadlines up to `now`, and returns their groups.
    pub(crate) fn expire(&mut self, now: Time) -> impl Iterator<Item = GroupId> {
        core::iter::from_fn(move || {
            let (_, group, _) = self.first().filter(|(time, ..)| *time <= now)?;
            self.set(group, None);
            Some(group)
        })
    }

    /// The earliest deadline.
    pub(crate) fn deadline(&self) -> Option<(Time, Wake)> {
        self.first().map(|(time, _, wake)| (time, wake))
    }

    /// The earliest deadline, with its group.
    pub(super) fn first(&self) -> Option<(Time, GroupId, Wake)> {
        self.by_time.first().copied()
    }
}
