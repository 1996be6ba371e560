//! A running total of what the groups take of their server, so that its reports need not scan them.

use super::group::Group;
use crate::cluster::servers::Resources;
use crate::ids::ByteCount;
use crate::wire::StorageType;

/// The bytes in memory, the bytes in files, and the number of replicated groups. A stream counts what
/// it has stored or reserved with `max_bytes`, whichever is more.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Footprint([u128; 3]);

fn share_of(group: &Group) -> [u64; 3] {
    let replicated = u64::from(!group.member.raft.others().is_empty());
    let Some(stream) = group.stream() else { return [0, 0, replicated] };
    let bytes = stream.stored_bytes().max(stream.config().max_bytes.try_into().unwrap_or(0));
    match stream.config().storage {
        StorageType::Memory => [bytes, 0, replicated],
        StorageType::File => [0, bytes, replicated],
    }
}

impl Footprint {
    /// Adds up these groups, to check the running total.
    pub(super) fn of<'a>(groups: impl Iterator<Item = &'a Group>) -> Self {
        let mut total = Self::default();
        groups.for_each(|group| total.replace([0; 3], share_of(group)));
        total
    }

    /// Counts a group that is new, or has taken a step.
    pub(super) fn update(&mut self, group: &mut Group) {
        let share = share_of(group);
        if share != group.footprint {
            self.replace(core::mem::replace(&mut group.footprint, share), share);
        }
    }

    pub(super) fn remove(&mut self, group: &Group) {
        self.replace(group.footprint, [0; 3]);
    }

    pub(crate) fn add_to(&self, used: Resources) -> Resources {
        let [memory, disk, replicated] = self.0.map(|it| it.try_into().unwrap_or(u64::MAX));
        Resources {
            memory: ByteCount::new(used.memory.get().saturating_add(memory)),
            disk: ByteCount::new(used.disk.get().saturating_add(disk)),
            replicated_assets: used.replicated_assets + replicated,
        }
    }

    fn replace(&mut self, before: [u64; 3], now: [u64; 3]) {
        self.0 = [0, 1, 2].map(|at| self.0[at] + u128::from(now[at]) - u128::from(before[at]));
    }
}
