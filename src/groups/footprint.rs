//! A running total of what the groups take of their server, so that its reports need not scan them.

use super::group::Group;
use super::totals::{ReplicaTotals, Summand};
use crate::cluster::servers::Resources;
use crate::ids::ByteCount;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Footprint {
    /// The bytes in memory and in files. A stream counts what it has stored or reserved with `max_bytes`,
    /// whichever is more.
    claimed: [u128; 2],
    pub(crate) totals: ReplicaTotals,
}

fn claim_of(group: &ReplicaTotals) -> [u128; 2] {
    [group.memory_bytes.max(group.reserved_memory), group.file_bytes.max(group.reserved_files)]
        .map(u128::from)
}

impl Footprint {
    /// Adds up these groups, to check the running total.
    pub(super) fn of<'a>(groups: impl Iterator<Item = &'a Group>) -> Self {
        let mut total = Self::default();
        groups.for_each(|group| total.replace(Summand::default(), Summand::of(group)));
        total
    }

    /// Counts a group that is new, or has taken a step.
    pub(super) fn update(&mut self, group: &mut Group) {
        let share = Summand::of(group);
        if share != group.footprint {
            self.replace(core::mem::replace(&mut group.footprint, share), share);
        }
    }

    pub(super) fn remove(&mut self, group: &Group) {
        self.replace(group.footprint, Summand::default());
    }

    pub(crate) fn add_to(&self, used: Resources) -> Resources {
        let [memory, disk] = self.claimed.map(|it| it.try_into().unwrap_or(u64::MAX));
        Resources {
            memory: ByteCount::new(used.memory.get().saturating_add(memory)),
            disk: ByteCount::new(used.disk.get().saturating_add(disk)),
            replicated_assets: used.replicated_assets + self.totals.replicated,
        }
    }

    fn replace(&mut self, before: Summand, now: Summand) {
        let (before, now) = (&before.totals(), &now.totals());
        self.claimed = [0, 1].map(|at| self.claimed[at] + claim_of(now)[at] - claim_of(before)[at]);
        self.totals.replace(before, now);
    }
}
