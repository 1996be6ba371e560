//! Tracks what faults have destroyed of each group, and which rules still apply to it.
//!
//! The judgements here come from the contents of the disks, which include the nodes' own marks. The rule
//! in `custody` uses none of those.

use std::ops::RangeInclusive;

use jetwake::command::{Command, Report, Role};
use jetwake::config::GroupKind;
use jetwake::event::{Damaged, Event};
use jetwake::ids::{GroupId, Index, Sequence, Term};
use jetwake::sorted::{SortedMap, SortedSet};

use super::Cluster;
use super::custody::{Custody, Publish};
use crate::checkers::acked_kept::Contents;
use crate::checkers::committed_stays::touched;
use crate::checkers::survival::{Copies, Debt, Item, ONCE, SURVIVES, Survival};
use crate::coverage::waived;
use crate::log::Log;
use crate::membership::Voters;
use crate::network::Machine;
use crate::numbers::Member;
use crate::pairs::{Hazard, Shape};
use crate::record::Kind;
use crate::records::INCARNATION_SHIFT;
use crate::{ledger, records};

const CONSENT: &str = "a group in files gives up data only with an operator's consent";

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
    leaders: SortedMap<Term, Machine>,
    /// The sequences of the messages that no member could read at some time.
    pub(super) destroyed: Vec<Sequence>,
    /// The messages that a node has failed to read.
    pub(super) found_unreadable: Vec<RangeInclusive<Sequence>>,
    /// The machines whose nodes may have been told of the corrupt records in their logs.
    found_corrupt: SortedSet<Machine>,
    /// The machines whose replica was blank before its last damage.
    damaged_while_blank: SortedSet<Machine>,
    /// The members that were set aside after the faults.
    pub(super) rejoining: Vec<Machine>,
    /// The end of a consumer's log when it last went back. The steps that do so follow.
    pub(super) went_back_after: Option<Index>,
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
    readable: SortedSet<Publish>,
    /// The members in its incarnation or a later one.
    members: Vec<Machine>,
    is_sole: bool,
    /// Whether the group has one member. A lost log may have been the only one to name it.
    is_unreplicated: bool,
    is_blank: bool,
}

/// The end of a log, and the members according to it.
struct LogEnd {
    term: Term,
    index: Index,
    voters: Voters,
    /// The members as of the commit index in the last record.
    committed: Voters,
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
        self.histories[group.0 as usize].note_loss();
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
                losses.found_unreadable.push(lost.first..=lost.last);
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

    fn log_end(&self, machine: Machine, group: GroupId) -> Option<LogEnd> {
        let (log, known) = (self.disks[machine.0].log(group)?, self.ledger.group(group)?);
        let of_snapshot = || {
            let snapshot = log.snapshot()?;
            let record =
                known.records_at(snapshot.index).iter().rfind(|it| it.term == snapshot.term);
            let stated =
                || Voters::of_peer_state(&records::peer_state_of_snapshot(&snapshot.file)?);
            let voters = record.map(|it| it.voters).or_else(stated)?;
            Some(LogEnd { term: snapshot.term, index: snapshot.index, voters, committed: voters })
        };
        let Some((digest, last)) = log.record(log.last()).and_then(ledger::read) else {
            return of_snapshot();
        };
        let voters = known.voters_at(log.last(), Some(digest))?;
        let committed = known.voters_at(last.commit, log.digest(last.commit));
        let committed = committed.or_else(|| Some(of_snapshot()?.voters)).unwrap_or(voters);
        Some(LogEnd { term: last.term, index: log.last(), voters, committed })
    }

    /// The end of the most up-to-date log.
    fn best_end(&self, group: GroupId) -> LogEnd {
        let ends = self.machines().into_iter().filter_map(|at| self.log_end(at, group));
        ends.max_by_key(|end| (end.term, end.index)).unwrap_or_else(|| {
            let voters = self.ledger.group(group).map(|it| it.founders()).unwrap_or_default();
            LogEnd { term: Term::ZERO, index: Index::ZERO, voters, committed: voters }
        })
    }

    /// The members according to the most up-to-date log.
    pub(super) fn voters(&self, group: GroupId) -> Voters {
        self.best_end(group).voters
    }

    /// Whether a member has all its votes and records, or the others have those that are corrupt.
    fn has_whole_log(&self, machine: Machine, group: GroupId, members: &[Machine]) -> bool {
        let Some(log) = self.disks[machine.0].log(group) else { return false };
        let has_copy = |index| {
            let unforked = members.iter().filter(|at| !self.is_marked_forked(**at, group));
            let mut logs = unforked.filter_map(|at| self.disks[at.0].log(group));
            // Only the next record identifies a corrupt one, and a member serves none after its own first.
            let serves = |other: &Log| {
                other.corrupt().all(|at| at > index) && other.digest(index) == log.digest(index)
            };
            index < log.last() && logs.any(serves)
        };
        // A slow disk may not have stored the impairment yet.
        self.disks[machine.0].says_whole(group)
            && !log.is_impaired()
            && log.has_all_files()
            && log.corrupt().all(has_copy)
    }

    /// Whether a sound replica has the messages that another is missing, or can apply as much.
    fn can_supply(&self, from: Machine, to: Machine, group: GroupId) -> bool {
        let (source, target) = (&self.disks[from.0], &self.disks[to.0]);
        let (Some(source_store), Some(store)) = (source.store(group), target.store(group)) else {
            return true;
        };
        let applied = touched(&store.mark().unwrap_or_default());
        let needed = applied.max(target.log(group).map_or(Index::ZERO, Log::snapshot_index));
        let is_lost = |it: &&Sequence| store.is_lost(**it);
        let lost = || store.messages().keys().filter(is_lost);
        self.log_end(from, group).is_some_and(|end| end.index >= needed)
            || !self.misses_messages_of(to, group)
                && lost().eq(source_store.messages().keys().filter(is_lost))
                && lost().all(|it| store.lost(*it, *it).is_some_and(|run| run.count.is_some()))
    }

    /// Whether the members that are present cannot prove that they have everything.
    ///
    /// With `n` members and a quorum of `q`, any `n - q + 1` intact ones have every committed
    /// record. That helps only if all respond. Otherwise it takes a quorum.
    pub(super) fn needs_rescue(&self, group: GroupId) -> bool {
        let has_lost_meta = self.assigned.meta.is_some_and(|meta| self.is_lossy(meta));
        // A member whose assignment the meta group has lost keeps its replica closed.
        let is_closed =
            |at: &Machine| self.status(*at, group).is_none() && self.is_leaving(*at, group, None);
        let mut absent = self.operator.absent.clone();
        if has_lost_meta && !self.is_in_memory(group) {
            absent.extend(self.voters(group).iter().filter(is_closed));
        }
        // After a loss in the meta group, empty replicas do not show that the data is nowhere else.
        let is_unharmed = self.harm(group) == Harm::None
            && !has_lost_meta
            && !self.may_be_lost_plain_group(group);
        if absent.is_empty() && (is_unharmed || self.is_in_memory(group)) {
            return false;
        }
        let best = self.best_end(group);
        // A forked member that had begun a rescue may have completed it in the records that it has lost.
        let has_begun_rescue = |at| {
            self.is_marked_forked(at, group)
                && self.incarnation(at, group) > best.term.get() >> INCARNATION_SHIFT
        };
        if self.groups[group.0 as usize] == GroupKind::Plain
            && best.voters.iter().any(has_begun_rescue)
        {
            return true;
        }
        let ends = best.voters.iter().filter(|at| !absent.contains(at));
        let ends = ends.filter_map(|at| self.log_end(at, group));
        let ends = ends.filter(|end| {
            end.term.get() >> INCARNATION_SHIFT == best.term.get() >> INCARNATION_SHIFT
        });
        // The lost records may have added a machine that has lost its own, or removed one that is leaving.
        let may_change = |at: &Machine| match best.voters.contains(*at) {
            true => self.is_leaving(*at, group, None),
            false => self.disks[at.0].holds(group) && !self.has_whole_log(*at, group, &[]),
        };
        let has_lost = best.voters.iter().any(|at| !self.has_whole_log(at, group, &[]));
        let changed = self
            .machines()
            .into_iter()
            .filter(|at| has_lost && may_change(at))
            .map(|at| best.voters.toggled(at));
        ends.map(|end| end.voters).chain([best.voters, best.committed]).chain(changed).any(
            |voters| {
                let present: Vec<_> = voters.iter().filter(|at| !absent.contains(at)).collect();
                let (count, quorum) = (voters.iter().count(), voters.quorum());
                let needed =
                    if absent.is_empty() { (count + 1).saturating_sub(quorum) } else { quorum };
                let intact =
                    || present.iter().filter(|at| self.has_whole_log(**at, group, &present));
                let has_messages = |at: &Machine| {
                    self.disks[at.0]
                        .store(group)
                        .is_some_and(|it| it.is_sound() && !it.awaits_messages())
                        && !self.misses_messages_of(*at, group)
                };
                // A member with an older log wins no election, and may be unable to repair the newest.
                let newest = intact()
                    .max_by_key(|at| self.log_end(**at, group).map(|end| (end.term, end.index)));
                let can_repair = |at: &Machine| {
                    newest.is_some_and(|newest| self.can_supply(*at, *newest, group))
                };
                intact().count() < needed || !intact().any(|at| has_messages(at) && can_repair(at))
            },
        )
    }

    /// Whether a new plain group is placed on one server, which cannot tell from its damaged meta log that
    /// it has never had a replica.
    fn may_be_lost_plain_group(&self, group: GroupId) -> bool {
        self.groups[group.0 as usize] == GroupKind::Plain
            && self.losses[group.0 as usize].leaders.is_empty()
            && self.assigned.forgetful.iter().any(|at| self.voters(group).iter().eq([*at]))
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

    /// Follows a command before it is checked and performed.
    pub(super) fn follow_losses(&mut self, machine: Machine, node: &Member, command: &Command) {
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
            GroupKind::Stream(_) => {}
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
    fn note_members(&mut self, group: GroupId, members: &[Machine]) {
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

    fn note_rescue(&mut self, survivor: Machine, node: &Member, group: GroupId) {
        let members: Vec<_> = self.voters(group).iter().collect();
        // A consumer does not wait for the stopped servers that it is moved off.
        let leaves = |at: &Machine| self.is_leaving(*at, group, Some(node));
        let others = || members.iter().filter(|at| **at != survivor);
        // A server that has just started responds only once it has opened the group.
        let is_open =
            |at: Machine| self.is_up(at) && self.processes[at.0].roles.contains_key(&group);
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
    fn owe_only_copies(&mut self, group: GroupId, machines: &[Machine], debt: Debt) {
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

    /// Whether a replica's log names no other member, so that it leads without asking.
    pub(super) fn names_only_itself(&self, machine: Machine, group: GroupId) -> bool {
        let founders = || {
            self.ledger
                .group(group)
                .filter(|_| self.disks[machine.0].holds(group))
                .map(|it| it.founders())
        };
        self.log_end(machine, group)
            .map(|end| end.voters)
            .or_else(founders)
            .is_some_and(|it| it.iter().eq([machine]))
    }

    fn names_itself(&self, machine: Machine, group: GroupId) -> bool {
        self.log_end(machine, group).is_some_and(|end| end.voters.contains(machine))
            && !self.disks[machine.0].is_corrupt(group)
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

    /// Notes that an operator can still read what a replica has.
    pub(super) fn note_set_aside(&mut self, machine: Machine, group: GroupId) {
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
    pub(super) fn check_served(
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
    pub(super) fn check_orphan(&self, group: GroupId) -> Result<(), (&'static str, String)> {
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

    /// Counts a fault of a machine for every group of which it is a member.
    pub(crate) fn count_hazard(&mut self, machine: Machine, hazard: Hazard) {
        if self.driver.is_none() {
            return;
        }
        for group in self.groups() {
            let LogEnd { voters, committed, .. } = self.best_end(group);
            let Some(known) = self.ledger.group(group).filter(|_| voters.contains(machine)) else {
                continue;
            };
            let (count, founders, in_memory) =
                (voters.iter().count(), known.founders(), self.is_in_memory(group));
            let kind = match self.groups[group.0 as usize] {
                GroupKind::Stream(_) => Shape::Stream { in_memory },
                GroupKind::Consumer(_) => Shape::Consumer { in_memory },
                GroupKind::Plain => Shape::Plain,
                GroupKind::Meta(_) => Shape::Meta,
            };
            let gained = voters.iter().any(|at| !founders.contains(at));
            let past = match (gained, founders.iter().any(|at| !voters.contains(at))) {
                (true, true) => Some(Shape::Moved),
                (true, false) => Some(Shape::Grown),
                (false, true) => Some(Shape::Shrunk),
                (false, false) => None,
            };
            let changing =
                (voters != committed || self.members_change(group)).then_some(Shape::Changing);
            let down =
                voters.iter().filter(|at| hazard == Hazard::Restart && !self.is_up(*at)).count();
            let majority = (down >= voters.quorum()).then_some(Hazard::MajorityDown);
            for hazard in [Some(hazard), majority, (down == count).then_some(Hazard::AllDown)]
                .into_iter()
                .flatten()
            {
                let shapes = [Shape::Replicas { count, in_memory }, kind]
                    .into_iter()
                    .chain(past)
                    .chain(changing);
                shapes.for_each(|shape| self.coverage.pairs.count(hazard, shape));
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
