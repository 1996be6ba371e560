//! Tracks what faults have destroyed of each group, and which rules still apply to it.
//!
//! The judgements here come from the contents of the disks, which include the nodes' own marks. The rule
//! in `custody` uses none of those.

mod debts;
mod hazards;
mod members;
mod rescues;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use jetwake::config::GroupKind;
use jetwake::event::{Damaged, Event};
use jetwake::ids::{GroupId, Index, Sequence, Term};
use jetwake::time::Time;

use self::members::LogEnd;
use super::Cluster;
use super::custody::{Custody, Publish};
use crate::checkers::acked_kept::Contents;
use crate::checkers::survival::{Copies, Debt, Item, Survival};
use crate::ledger;
use crate::log::Log;
use crate::network::Machine;
use crate::record::Kind;
use crate::records::INCARNATION_SHIFT;

/// The worst that has happened to a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Harm {
    #[default]
    None,
    /// Some replicas have lost data. Every rule still applies.
    Damaged,
    /// The group may go on without committed data. Each such loss suspends the rules that assume one
    /// history until the group has recovered. Those of [`Survival`] remain.
    Lossy,
    /// No disk need know its earlier terms and sequences, so they may repeat.
    Forgotten,
}

/// The losses of one group.
#[derive(Debug, Default)]
pub(super) struct Losses {
    pub(super) harm: Harm,
    pub(super) in_memory: bool,
    pub(super) survival: Survival,
    pub(super) custody: Custody,
    leaders: BTreeMap<Term, Machine>,
    /// The sequences of the messages that no member could read at some time.
    pub(super) destroyed: Vec<Sequence>,
    /// The messages that each process has failed to read, by its machine and incarnation.
    pub(super) found_unreadable: BTreeMap<(Machine, u32), Vec<RangeInclusive<Sequence>>>,
    /// The machines whose nodes may have been told of the corrupt records in their logs.
    found_corrupt: BTreeSet<Machine>,
    /// The machines whose replica was blank before its last damage.
    damaged_while_blank: BTreeSet<Machine>,
    /// The last time at which each running server closed its replica.
    pub(super) closed: BTreeMap<Machine, Time>,
    /// The members that were set aside after the faults.
    pub(super) rejoining: Vec<Machine>,
    /// The end of a consumer's log when it last went back. The steps that do so follow.
    pub(super) went_back_after: Option<Index>,
    /// A source's last sequence at each time that it went back with a lossy origin.
    pub(super) copied_again_after: BTreeSet<Sequence>,
    /// The founder that has begun a second history, until it sets that aside.
    pub(super) blind_founder: Option<Machine>,
}

impl Losses {
    /// Ends all debts.
    pub(super) fn forgive(&mut self) {
        self.survival.items.iter_mut().for_each(|item| item.debt = Debt::Nothing);
    }
}

/// A replica just before a fault.
pub(super) struct Exposed {
    machine: Machine,
    pub(super) group: GroupId,
    held: Vec<usize>,
    readable: BTreeSet<Publish>,
    /// The members in its incarnation or a later one.
    members: Vec<Machine>,
    is_sole: bool,
    /// Whether the group has one member. A lost log may have been the only one to name it.
    is_unreplicated: bool,
    is_blank: bool,
}

impl Cluster {
    pub(super) fn harm(&self, group: GroupId) -> Harm {
        self.losses.get(group.0 as usize).map_or(Harm::None, |losses| losses.harm)
    }

    pub(super) fn is_lossy(&self, group: GroupId) -> bool {
        self.harm(group) >= Harm::Lossy
    }

    pub(super) fn is_in_memory(&self, group: GroupId) -> bool {
        self.losses.get(group.0 as usize).is_some_and(|losses| losses.in_memory)
    }

    pub(super) fn worsen(&mut self, group: GroupId, harm: Harm) {
        let harm =
            if harm == Harm::Lossy && self.is_in_memory(group) { Harm::Forgotten } else { harm };
        let before = self.harm(group);
        if harm >= Harm::Lossy {
            self.suspend_rules(group);
        }
        self.losses[group.0 as usize].harm = harm.max(before);
        for machine in self.machines() {
            let members = self.log_end(machine, group).map(|end| end.voters).unwrap_or_default();
            self.note_corrupt_copies(machine, group, &members.iter().collect::<Vec<_>>());
        }
        if harm < Harm::Lossy {
            return;
        }
        self.histories[group.0 as usize].note_loss(harm == Harm::Forgotten);
        if let Some(model) =
            self.histories[group.0 as usize].reference.as_ref().filter(|_| before < Harm::Lossy)
        {
            // One replica may have stored a message that the others removed within its record.
            let is_removed = |item: &&mut Item| {
                item.index <= model.applied()
                    && item.sequence.is_some_and(|at| !model.messages().contains_key(&at))
            };
            let items = self.losses[group.0 as usize].survival.items.iter_mut();
            items.filter(is_removed).for_each(|item| item.debt = Debt::Nothing);
        }
        if harm > before {
            self.coverage.add("groups that may have lost data", u64::from(before < Harm::Lossy));
            self.log(None, group, |_| Kind::Fault(format!("group {group} is now {harm:?}")));
        }
    }

    /// Notes the records and messages that a node finds unreadable. Not every event names their group.
    pub(super) fn follow_unreadable(&mut self, machine: Machine, event: &Event) {
        if let Event::Opened { .. }
        | Event::LoadFailed { .. }
        | Event::Corrupt { damaged: Damaged::Log(_), .. } = event
        {
            for (group, losses) in (0..).map(GroupId).zip(&mut self.losses) {
                match self.disks[machine.0].log(group).and_then(Log::first_corrupt) {
                    Some(_) => losses.found_corrupt.insert(machine),
                    None => losses.found_corrupt.remove(&machine),
                };
            }
        }
        let Event::MessagesLost { lost, .. } = event else { return };
        for (group, losses) in (0..).map(GroupId).zip(&mut self.losses) {
            let store = self.disks[machine.0].store(group);
            if store.is_some_and(|it| it.lost(lost.first, lost.last).is_some()) {
                let process = (machine, self.incarnations[machine.0]);
                losses.found_unreadable.entry(process).or_default().push(lost.first..=lost.last);
            }
        }
    }

    pub(super) fn incarnation(&self, machine: Machine, group: GroupId) -> u64 {
        let Some(log) = self.disks[machine.0].log(group) else { return 0 };
        let last = log.record(log.last()).and_then(ledger::read).map(|(_, last)| last.term);
        last.max(log.vote().map(|vote| vote.term)).unwrap_or_default().get() >> INCARNATION_SHIFT
    }

    /// Whether a group was rescued without this replica.
    pub(super) fn is_former(&self, machine: Machine, group: GroupId) -> bool {
        let is_newer = |at| {
            self.incarnation(Machine(at), group) > self.incarnation(machine, group)
                && !self.may_be_of_other_branch(Machine(at), group)
        };
        self.is_lossy(group) && (0..self.setup.machines).any(is_newer)
    }

    /// Notes what a replica has, before a fault that may destroy some of it.
    pub(super) fn expose(&self, machine: Machine, group: GroupId) -> Option<Exposed> {
        if !self.recovers_groups() || self.assigned.is_volatile(group) {
            return None;
        }
        let held = self.losses[group.0 as usize]
            .survival
            .held_by(&Copies::on(&self.disks[machine.0], group)?);
        let LogEnd { voters, committed, .. } = self.best_end(group);
        let is_current =
            |at: &Machine| self.incarnation(*at, group) >= self.incarnation(machine, group);
        let is_sole = [voters, committed].iter().any(|it| it.iter().eq([machine]));
        Some(Exposed {
            machine,
            group,
            held,
            readable: self.readable_on(machine, group),
            members: voters.iter().filter(is_current).collect(),
            is_sole,
            is_unreplicated: is_sole || voters.iter().count() == 1,
            is_blank: self.disks[machine.0].is_blank(group),
        })
    }

    /// Ends the debts for the messages whose last copy was on this replica, and is gone.
    pub(super) fn release(&mut self, exposed: &Exposed) {
        let Exposed { machine, group, .. } = *exposed;
        let holders = exposed.members.iter().copied().chain([machine]);
        self.note_destroyed(group, exposed.readable.clone(), holders);
        let copies = |at: &Machine| Copies::on(&self.disks[at.0], group);
        let left: Vec<_> = exposed.members.iter().chain([&machine]).filter_map(copies).collect();
        let mut lost = 0;
        for place in &exposed.held {
            let losses = &mut self.losses[group.0 as usize];
            let item = &mut losses.survival.items[*place];
            if !left.iter().any(|copies| copies.has(item)) {
                losses.destroyed.extend(item.sequence);
                (item.debt, lost) = (Debt::Nothing, lost + 1);
            }
        }
        if lost > 0 && !self.assigned.gone.contains(&group) {
            self.coverage.add("messages whose last copy was destroyed", lost);
            self.worsen(group, Harm::Lossy);
        }
    }

    /// Leaves out the messages that a former member has brought back. Meanwhile the stream could not
    /// know their ids.
    pub(super) fn without_destroyed(&self, group: GroupId, contents: &Contents) -> Contents {
        let mut contents = contents.clone();
        for sequence in &self.losses[group.0 as usize].destroyed {
            contents.remove(sequence);
        }
        contents
    }

    /// Notes that a fault has damaged or destroyed a replica.
    pub(super) fn note_damage(&mut self, exposed: Option<Exposed>) {
        let Some(exposed) = exposed else { return };
        let group = exposed.group;
        self.release(&exposed);
        let blank = &mut self.losses[group.0 as usize].damaged_while_blank;
        _ = if exposed.is_blank {
            blank.insert(exposed.machine)
        } else {
            blank.remove(&exposed.machine)
        };
        let is_empty = |at: &Machine| self.disks[at.0].is_blank(group);
        // The meta group tells an assigned stream or replicated group that it is not new.
        let is_assigned = group.0 as usize >= self.setup.groups.len();
        let harm = match exposed.members.iter().all(is_empty) {
            true if !is_assigned
                || exposed.is_unreplicated
                    && !matches!(self.groups[group.0 as usize], GroupKind::Stream(_)) =>
            {
                Harm::Forgotten
            }
            true => Harm::Lossy,
            false if exposed.is_sole => Harm::Lossy,
            false => Harm::Damaged,
        };
        self.worsen(group, harm);
        self.coverage.add("groups without enough intact members", self.needs_rescue(group).into());
    }

    /// Whether every configured group again has the members that its rescue left behind.
    pub(super) fn have_rejoined(&self) -> bool {
        (0..self.setup.groups.len() as u32).map(GroupId).all(|group| {
            let is_behind = |at| self.is_former(at, group) && self.names_itself(at, group);
            // Within an incarnation, only a request removes a member.
            let incarnation = self.best_end(group).index.get() >> INCARNATION_SHIFT;
            let was_removed =
                |at| self.ledger.group(group).is_some_and(|it| it.has_admitted(at, incarnation));
            let mut rejoining = self.losses[group.0 as usize].rejoining.iter();
            !self.machines().into_iter().any(is_behind)
                && rejoining.all(|at| self.members_of(group).contains(at) || was_removed(*at))
        })
    }
}

#[cfg(test)]
pub(super) mod tests;
