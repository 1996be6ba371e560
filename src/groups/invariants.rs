//! Consistency checks within and between each group's Raft instance and state machine, and of the
//! state that the groups share.

use alloc::format;
use alloc::string::String;

use super::Groups;
use super::control::NO_GROUP;
use super::footprint::Footprint;
use super::group::{Group, StateMachine};
use crate::ids::GroupId;
use crate::limits::Limits;

impl Group {
    pub(crate) fn check_invariants(&self, limits: &Limits) -> Result<(), String> {
        let applied = match &self.machine {
            StateMachine::Stream(stream) => {
                stream.check_invariants()?;
                Some(stream.applied())
            }
            StateMachine::Consumer(consumer) => {
                consumer.check_invariants()?;
                Some(consumer.applied())
            }
            StateMachine::Plain(_) | StateMachine::Meta(_) => None,
        };
        self.member.raft.check_invariants(limits, applied)
    }
}

/// Checks that a counter has the value that its parts add up to.
pub(crate) fn check_sum(
    what: &str,
    counted: u64,
    parts: impl Iterator<Item = u64>,
) -> Result<(), String> {
    let sum: u64 = parts.sum();
    if counted == sum {
        Ok(())
    } else {
        Err(format!("{what} are counted as {counted}, and add up to {sum}"))
    }
}

impl Groups {
    /// Checks the state that the groups share.
    pub(crate) fn check_invariants(&self) -> Result<(), String> {
        if !self.journal.is_empty() {
            return Err("JetStream has not followed all changes to the groups".into());
        }
        let footprint = Footprint::of(self.slots.iter());
        if footprint != self.footprint {
            return Err(format!(
                "{:?} is counted, but the groups have {footprint:?}",
                self.footprint
            ));
        }
        if !self.memory.check(self.slots.iter()) {
            return Err(format!("{:?} differs from the sum of the groups", self.memory.own()));
        }
        for (at, what) in ["bytes in memory", "bytes in files"].into_iter().enumerate() {
            check_sum(
                what,
                self.common.occupancy.stored[at],
                self.slots.iter().map(|group| group.charged[at]),
            )?;
        }
        for group in self.slots.iter() {
            if let Some(peer) = group.member.raft.unpaired_partner(&self.common.pairs) {
                return Err(format!("group {} sleeps without pulses from {peer}", group.id));
            }
        }
        let in_flight = |id| Some(self.stream(id)?.leadership()?.bytes());
        let arriving = self.slots.iter().filter(|it| it.arriving != [0; 2]).map(|it| it.id);
        if let Some(id) =
            self.usage.publishing().chain(arriving).find(|id| in_flight(*id).unwrap_or(0) == 0)
        {
            return Err(format!(
                "a limit counts publishes that group {id} no longer has in flight"
            ));
        }
        let is_own = |id: &GroupId| *id != NO_GROUP && Some(*id) != self.meta;
        self.check_open("a name", self.names.values().copied().filter(is_own))?;
        self.check_open("a subscription", self.out.subscribers().filter(is_own))
    }

    /// Checks that the groups in an index are open.
    pub(crate) fn check_open(
        &self,
        what: &str,
        mut ids: impl Iterator<Item = GroupId>,
    ) -> Result<(), String> {
        let closed = ids.find(|id| self.group_at(*id).is_none());
        closed.map_or(Ok(()), |id| Err(format!("the closed group {id} has {what}")))
    }
}
