//! Judges the commands with which a group goes on after a loss: rescues, elections and reused sequences.

use jetwake::command::{Command, Report, Role};
use jetwake::config::GroupKind;
use jetwake::ids::{GroupId, Index, Sequence};

use super::{Cluster, Harm};
use crate::checkers::committed_stays::touched;
use crate::checkers::survival::{Copies, Debt, ONCE};
use crate::coverage::waived;
use crate::ledger;
use crate::log::Log;
use crate::network::Machine;
use crate::numbers::Member;
use crate::records::INCARNATION_SHIFT;

pub(super) const CONSENT: &str = "a group in files gives up data only with an operator's consent";

impl Cluster {
    /// Follows a command before it is checked and performed.
    pub(in crate::cluster) fn follow_losses(
        &mut self,
        machine: Machine,
        node: &Member,
        command: &Command,
    ) {
        let (Command::Store { group, .. }
        | Command::Apply { group, .. }
        | Command::Report { group: Some(group), .. }) = *command
        else {
            return;
        };
        if !self.recovers_groups() {
            return;
        }
        if self.assigned.is_volatile(group) {
            // It has a second member only while it moves off a server that was removed.
            if matches!(command, Command::Report { report: Report::Rescued { .. }, .. }) {
                self.coverage.count(waived::IN_MEMORY);
                self.worsen(group, Harm::Lossy);
            }
            return;
        }
        let is_former = self.is_former(machine, group);
        let is_blind = self.losses[group.0 as usize].blind_founder == Some(machine);
        let debt = if is_former || is_blind { Debt::Kept } else { Debt::Served };
        let losses = &mut self.losses[group.0 as usize];
        match (command, self.disks[machine.0].log(group)) {
            (Command::Store { change, mark, .. }, Some(log)) => {
                if let Some(jetstream) = &mut self.jetstream {
                    let stored = self.disks[machine.0].store(group).and_then(|it| it.mark());
                    jetstream.promises.apply(
                        group,
                        log,
                        stored.unwrap_or_default().applied,
                        touched(mark),
                    );
                }
                let reused = losses.survival.store(change, mark, log, debt);
                if losses.harm == Harm::Lossy && !self.mirrors_restarted_stream(group) {
                    reused
                        .into_iter()
                        .for_each(|it| self.check_reuse(machine, group, it, touched(mark)));
                }
            }
            (Command::Apply { index, entries, .. }, Some(log)) => {
                losses.survival.apply(*index, entries, log, debt);
            }
            (Command::Report { report: Report::Role { role: Role::Leader, term, .. }, .. }, _) => {
                let first = *losses.leaders.entry(*term).or_insert(machine);
                if losses.harm == Harm::Lossy && first != machine {
                    self.violate(
                        "one leader a term",
                        format!("{first} and {machine} both lead term {term} of {group}"),
                    );
                }
                self.coverage.add(waived::FORMER_LEADERS, is_former.into());
                if !self.is_followed(machine, group) {
                    self.suspend_rules(group);
                }
                self.refound(machine, group);
            }
            (Command::Report { report: Report::Role { role: Role::Candidate, .. }, .. }, _) => {
                self.note_blind_founding(machine, group);
            }
            (Command::Report { report: Report::WentBack(what), .. }, _) => {
                self.note_going_back(machine, group, what);
            }
            (Command::Report { report: Report::Conflict(_), .. }, _) => {
                self.check_conflict(machine, group);
            }
            (Command::Report { report: Report::Rescued { .. }, .. }, _) => {
                self.note_revived(machine, group);
                self.note_rescue(machine, node, group);
                self.note_corrupt_copies(machine, group, &[]);
                // The survivor's last records may delete groups that it still lists now.
                self.follow_assigned(machine, node);
            }
            (Command::Report { report: Report::Members { members, .. }, .. }, _)
                if losses.harm > Harm::None
                    && matches!(
                        self.processes[machine.0].roles.get(&group),
                        Some((Role::Leader, ..))
                    ) =>
            {
                self.note_members(group, &self.machines_of(members));
            }
            _ => {}
        }
    }

    /// Checks that a reader goes back only with a stream that has lost messages, and follows it there.
    fn note_going_back(&mut self, machine: Machine, reader: GroupId, what: &str) {
        self.coverage.count("readers that went back");
        if !self.reads_lossy_stream(reader) {
            self.violate(
                "a reader goes back only with its stream",
                format!("{machine}, {reader}: {what}"),
            );
        }
        match &self.groups[reader.0 as usize] {
            GroupKind::Stream(config) if config.mirror.is_some() => self.allow_cut(reader),
            GroupKind::Stream(_) => {
                let mark = self.disks[machine.0].store(reader).and_then(|store| store.mark());
                let last = mark.unwrap_or_default().last;
                self.losses[reader.0 as usize].copied_again_after.insert(last);
            }
            _ => {
                let end = self.disks[machine.0].log(reader).map(Log::last);
                self.losses[reader.0 as usize].went_back_after = end;
                self.worsen(reader, Harm::Lossy);
            }
        }
    }

    /// Judges a second message with one sequence. A survivor keeps its last records, although
    /// another leader of the old incarnation may replace them. Nothing else may cause that.
    fn check_reuse(&mut self, machine: Machine, group: GroupId, sequence: Sequence, index: Index) {
        let newest = self.machines().into_iter().map(|at| self.incarnation(at, group)).max();
        if Some(index.get() >> INCARNATION_SHIFT) < newest {
            self.coverage.count(waived::KEPT_SEQUENCES);
            self.histories[group.0 as usize].dispute(sequence);
        } else {
            self.violate(ONCE, format!("{machine} stores another message {sequence} of {group}"));
        }
    }

    /// Notes that the emptied only founder of a configured group begins it again, because it reaches no
    /// other replica. Nothing distinguishes that from its first start.
    fn note_blind_founding(&mut self, founder: Machine, group: GroupId) {
        let is_configured = (group.0 as usize) < self.setup.groups.len();
        let is_empty =
            |at: Machine| self.disks[at.0].log(group).is_none_or(|it| it.last() == Index::ZERO);
        let is_unreachable = |at| {
            !self.is_up(at) || self.network.is_cut(at, founder) || self.network.is_cut(founder, at)
        };
        if is_configured
            && self.harm(group) >= Harm::Damaged
            && is_empty(founder)
            && !self.machines().into_iter().all(is_empty)
            && self.names_only_itself(founder, group)
            && self.machines().into_iter().all(|at| is_empty(at) || is_unreachable(at))
        {
            self.losses[group.0 as usize].blind_founder = Some(founder);
            self.worsen(group, Harm::Forgotten);
        }
    }

    /// Notes the messages of a survivor's records that were replaced by committed ones. The stores do
    /// not show all such cases, because a record may remove a message that it brings.
    fn note_revived(&mut self, survivor: Machine, group: GroupId) {
        let Some((log, known)) = self.disks[survivor.0].log(group).zip(self.ledger.group(group))
        else {
            return;
        };
        let is_replaced = |at| known.committed(at).is_some_and(|it| Some(it) != log.digest(at));
        for (_, record) in log.records().skip_while(|(at, _)| !is_replaced(*at)) {
            for id in ledger::messages_of(record).iter().filter_map(|it| it.message_id()) {
                self.histories[group.0 as usize].revive(&id);
                self.coverage.count(waived::REVIVED);
            }
        }
    }

    /// A group may remove its last intact replica before it has found the damage of the others.
    pub(super) fn note_members(&mut self, group: GroupId, members: &[Machine]) {
        let is_corrupt = |at: &Machine| self.disks[at.0].is_corrupt(group);
        if members.iter().all(is_corrupt) {
            self.coverage.count(waived::LAST_COPY_LEFT);
            // The harness has damaged every copy that it asked the group to keep.
            let machines = self.machines().into_iter();
            let readable = machines.flat_map(|at| self.readable_on(at, group)).collect();
            self.note_destroyed(group, readable, members.iter().copied());
            self.owe_only_copies(group, members, Debt::Nothing);
            self.worsen(group, Harm::Lossy);
            members.iter().for_each(|at| self.note_corrupt_copies(*at, group, members));
        }
    }

    pub(super) fn note_rescue(&mut self, survivor: Machine, node: &Member, group: GroupId) {
        let members: Vec<_> = self.voters(group).iter().collect();
        // A consumer does not wait for the stopped servers that it is moved off.
        let leaves = |at: &Machine| self.is_leaving(*at, group, Some(node));
        let others = || members.iter().filter(|at| **at != survivor);
        // A server responds only while it has the group open, and a census remembers that for a time.
        let is_open = |at: Machine| {
            let closed = self.losses[group.0 as usize].closed.get(&at);
            self.is_up(at) && self.processes[at.0].roles.contains_key(&group)
                || closed.is_some_and(|time| self.now.since(*time) < self.setup.timers.lost_quorum)
                    && !leaves(&at)
        };
        let stopped = || others().filter(|at| !is_open(**at));
        let is_moved = others().all(leaves)
            || matches!(self.groups[group.0 as usize], GroupKind::Consumer(_))
                && stopped().count() > 0
                && stopped().all(leaves);
        if self.assigned.meta == Some(group) {
            self.assigned.forgetful.insert(survivor);
        }
        // To a node, corruption that it has yet to find is the same as corruption after the rescue.
        let is_unaware = !self.losses[group.0 as usize].found_corrupt.contains(&survivor);
        let disk = &self.disks[survivor.0];
        let applied = disk.store(group).and_then(|it| it.mark()).unwrap_or_default().applied;
        let lacks_nothing =
            |log: &Log| log.has_all_files() && log.corrupt().all(|at| is_unaware || at <= applied);
        if self.has_consent(group) {
            self.coverage.count("groups rescued");
            self.coverage.add(waived::NEW_PLAIN_GROUP, self.may_be_lost_plain_group(group).into());
            self.interrupt_rescue(survivor);
        } else if self.is_in_memory(group) {
            self.coverage.count(waived::IN_MEMORY);
        } else if self.has_declaration(group) {
            self.coverage.count("groups that went on from declared restores");
        } else if members.len() == 1 {
            self.coverage.count(waived::ONLY_MEMBER);
        } else if members.len() == 2
            && members.contains(&survivor)
            && disk.durable_log(group).is_some_and(lacks_nothing)
        {
            self.coverage.add(waived::UNFOUND_CORRUPTION, disk.is_corrupt(group).into());
            // One of two members is in every quorum, so it must lose nothing.
            return self.worsen(group, Harm::Lossy);
        } else if !is_moved && !members.iter().all(|at| self.has_responded_blank(*at, group)) {
            self.violate(CONSENT, format!("{survivor} rescues {group}, which has {members:?}"));
        }
        let absent = &self.operator.absent;
        self.coverage.add("rescues while members were down", u64::from(!absent.is_empty()));
        // A corrupt replica cannot supply a part of a run of messages, or the records after its damage.
        let mut donors = members.clone();
        // A rescued meta group may not know of a member, which then keeps its replica closed.
        donors.retain(|at| {
            !self.assigned.meta.is_some_and(|meta| self.is_lossy(meta))
                || !self.is_leaving(*at, group, Some(node))
        });
        donors.retain(|at| !absent.contains(at) && !self.disks[at.0].is_corrupt(group));
        // A forked one may have other messages at the same sequences.
        donors.retain(|at| !self.is_marked_forked(*at, group));
        donors.push(survivor);
        self.owe_only_copies(
            group,
            &donors,
            if self.is_in_memory(group) { Debt::Nothing } else { Debt::Kept },
        );
        // Nothing can show a donor that its unapplied record is one that the survivor has applied, and has
        // compacted or cannot read.
        let log = self.disks[survivor.0].log(group);
        let passed = applied.max(log.map_or(Index::ZERO, Log::base));
        let can_show = |at| log.is_some_and(|it| it.record(at).is_some() && it.is_readable(at));
        let stores: Vec<_> = donors.iter().filter_map(|at| self.disks[at.0].store(group)).collect();
        let copies: Vec<_> =
            donors.iter().filter_map(|at| Copies::on(&self.disks[at.0], group)).collect();
        for item in &mut self.losses[group.0 as usize].survival.items {
            let is_stored =
                |at| stores.iter().any(|it| it.messages().contains_key(&at) && !it.is_lost(at));
            if item.debt == Debt::Served
                && item.index <= passed
                && !can_show(item.index)
                && !item.sequence.is_none_or(is_stored)
                && copies.iter().any(|it| it.has(item))
            {
                item.debt = Debt::Kept;
                self.coverage.count(waived::UNPROVEN);
            }
        }
        self.worsen(group, Harm::Lossy);
    }

    /// Whether a replica is blank, or was so until a fault hit its stopped machine.
    fn has_responded_blank(&self, machine: Machine, group: GroupId) -> bool {
        let disk = &self.disks[machine.0];
        disk.is_blank(group)
            || !self.is_up(machine)
                && !disk.has_records(group)
                && self.losses[group.0 as usize].damaged_while_blank.contains(&machine)
    }

    /// Reduces the debt for the messages that only other machines than these have.
    pub(in crate::cluster) fn owe_only_copies(
        &mut self,
        group: GroupId,
        machines: &[Machine],
        debt: Debt,
    ) {
        for item in &mut self.losses[group.0 as usize].survival.items {
            let has = |at: usize| Copies::on(&self.disks[at], group).is_some_and(|it| it.has(item));
            if item.debt == Debt::Served
                && !machines.iter().any(|at| has(at.0))
                && (0..self.disks.len()).any(has)
            {
                item.debt = debt;
            }
        }
    }
}
