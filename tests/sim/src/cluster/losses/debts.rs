//! Checks that a group with a loss still has what it owes.

use jetwake::ids::GroupId;

use super::Cluster;
use crate::checkers::acked_kept::Contents;
use crate::checkers::survival::{Copies, Debt, Item, SURVIVES};
use crate::network::Machine;
use crate::records;

impl Cluster {
    /// Notes that an operator can still read what a replica has.
    pub(in crate::cluster) fn note_set_aside(&mut self, machine: Machine, group: GroupId) {
        self.losses[group.0 as usize].blind_founder.take_if(|it| *it == machine);
        self.release_replaced(machine, group);
        if self.healed && self.names_itself(machine, group) {
            self.losses[group.0 as usize].rejoining.push(machine);
        }
        let Some(exposed) = self.expose(machine, group) else { return };
        let is_forked = self.is_marked_forked(machine, group);
        let others = exposed.members.iter().filter(|at| **at != machine);
        let copies: Vec<_> = others.filter_map(|at| Copies::on(&self.disks[at.0], group)).collect();
        for place in exposed.held {
            let item = &mut self.losses[group.0 as usize].survival.items[place];
            // A forked replica repairs no other, so a fault has destroyed the last copy that counts.
            let is_destroyed = is_forked
                && copies.iter().any(|it| it.has_lost(item))
                && !copies.iter().any(|it| it.has(item));
            if item.debt == Debt::Kept || is_destroyed || self.assigned.gone.contains(&group) {
                item.debt = Debt::Nothing;
                self.coverage.count("messages that were only set aside");
            }
        }
    }

    /// Checks that a member serves every message or entry that its group owes.
    pub(in crate::cluster) fn check_served(
        &self,
        machine: Machine,
        group: GroupId,
        contents: &Contents,
    ) -> Result<(), (&'static str, String)> {
        // Stricter rules cover the other groups.
        if !self.is_lossy(group) {
            return Ok(());
        }
        let entries = self.processes[machine.0].machines.get(&group).map(|it| it.entries());
        let is_served = |item: &Item| match item.sequence {
            Some(sequence) => {
                let both = contents.get(&sequence).zip(records::stream_message(&item.bytes));
                both.is_some_and(|(held, owed)| held.same_as(&owed))
            }
            None => records::entry_id(&item.bytes)
                .is_none_or(|id| entries.is_some_and(|it| it.contains_key(&id))),
        };
        self.check_debts(group, |item| match item.debt {
            Debt::Served => is_served(item),
            _ => self.is_on_a_disk(group, item),
        })
    }

    /// Checks that a group whose assignment is lost still has its data.
    pub(in crate::cluster) fn check_orphan(
        &self,
        group: GroupId,
    ) -> Result<(), (&'static str, String)> {
        self.check_debts(group, |item| self.is_on_a_disk(group, item))
    }

    fn is_on_a_disk(&self, group: GroupId, item: &Item) -> bool {
        self.is_in_memory(group)
            || self.disks.iter().filter_map(|disk| Copies::on(disk, group)).any(|it| it.has(item))
    }

    fn check_debts(
        &self,
        group: GroupId,
        is_met: impl Fn(&Item) -> bool,
    ) -> Result<(), (&'static str, String)> {
        let items = self.losses[group.0 as usize].survival.items.iter();
        let mut missing = items.filter(|item| item.debt != Debt::Nothing && !is_met(item));
        let Some(Item { sequence, index, debt, .. }) = missing.next() else { return Ok(()) };
        let what = sequence.map_or("an entry".into(), |sequence| format!("message {sequence}"));
        let more = missing.count();
        Err((
            SURVIVES,
            format!(
                "group {group} is missing {what} of record {index} ({debt:?}), and {more} more"
            ),
        ))
    }
}
