//! Gives back the capacity that a burst has left in queues. A busy group would only allocate it again,
//! so that happens a while after the burst.

use alloc::vec::Vec;
use core::mem::take;

use super::group::StateMachine;
use super::slots::Slots;
use crate::ids::GroupId;
use crate::internal::outbox::Outbox;
use crate::internal::sorted::SortedSet;
use crate::raft::LogMemory;
use crate::time::{Duration, Time};

/// The change of a group's memory in one step from which it counts as a burst.
const BURST: u64 = 16 << 10;
const DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Tidying {
    groups: SortedSet<GroupId>,
    due: Option<Time>,
}

impl Tidying {
    /// Follows a step that has changed a group's memory by this many bytes.
    pub(super) fn note(&mut self, now: Time, group: GroupId, change: u64) {
        if change >= BURST {
            self.groups.insert(group);
            self.due.get_or_insert(now + DELAY);
        }
    }

    pub(super) const fn deadline(&self) -> Option<Time> {
        self.due
    }

    /// If it is due, returns the groups whose log in memory should now be compacted.
    pub(super) fn run(
        &mut self,
        now: Time,
        slots: &mut Slots,
        out: &mut Outbox,
    ) -> Option<Vec<GroupId>> {
        self.due.take_if(|due| *due <= now)?;
        let mut long = Vec::new();
        for id in take(&mut self.groups) {
            let Some(group) = slots.get_mut(id) else { continue };
            let raft = &mut group.member.raft;
            LogMemory::release_queues(raft);
            match &mut group.machine {
                StateMachine::Stream(stream) => stream.release_memory(),
                StateMachine::Consumer(consumer) => consumer.release_memory(),
                StateMachine::Plain(_) | StateMachine::Meta(_) => continue,
            }
            // No follower needs the log, and the snapshot is smaller.
            let is_spare = LogMemory::unneeded(raft) >= raft.log_bytes();
            if group.in_memory
                && is_spare
                && raft.log_bytes() > raft.snapshot_bytes().max(4 * BURST)
            {
                long.push(id);
            }
        }
        out.release_memory();
        Some(long)
    }
}
