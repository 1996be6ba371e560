//! Takes snapshots of whole disks, restores them, and brings the replaced originals back.
//!
//! A *witness* is a disk that knows a generation which a restored one lacks. While a restored server
//! meets only witnesses, its rollback counts as damage, and every rule applies. Once it meets another
//! server, the groups may fork. Their rules then resume when all servers have compared their histories.
//!
//! Invariant: a restored disk has a witness, or is the newest of all. No server could notice any other.

mod episodes;

use std::collections::{BTreeMap, BTreeSet};

use jetwake::DeclaredRestore;
use jetwake::command::{Command, LogChange, Report};
use jetwake::event::{Impairment, RecoveryStatus};
use jetwake::ids::GroupId;
use jetwake::time::{Duration, Time};

use super::losses::Harm;
use super::{Cluster, Due};
use crate::checkers::Seen;
use crate::coverage::waived;
use crate::dice::{Dice, PerMillion};
use crate::disk::Image;
use crate::engine::Files;
use crate::generations::Generations;
use crate::network::Machine;

/// The share of a run's faults that come with a snapshot or a restore.
const STRIKES: PerMillion = 350_000;
/// The share of the restores that the operator declares.
const DECLARED: PerMillion = 400_000;
/// The name under which a replica stores a declaration.
const DECLARATION: &str = "restore";

#[derive(Debug, Default)]
pub(super) struct Restores {
    /// `None` in a run without restores.
    dice: Option<Dice>,
    snapshots: BTreeMap<Machine, Snapshot>,
    /// Every machine that was ever restored.
    restored: BTreeSet<Machine>,
    /// The machines of the last restore with their count of rollbacks then, until all servers agree on it.
    open: BTreeMap<Machine, u32>,
    /// Whether one of them has met a server that is no witness.
    has_partners: bool,
    /// The groups that may have two histories.
    forked: BTreeSet<GroupId>,
    /// The groups that ever may have had two. A replica that was closed when the rules resumed can still have the other.
    ever_forked: BTreeSet<GroupId>,
    /// The groups for which a restore was ever declared.
    declared: BTreeSet<GroupId>,
}

#[derive(Clone, Debug)]
struct Snapshot {
    taken: Time,
    image: Image,
    /// An engine's files, and the seed of its next start.
    files: Option<(Files, u64)>,
    /// Whether it is the disk that a restore has replaced.
    is_original: bool,
}

impl Restores {
    pub(super) fn is_open(&self) -> bool {
        !self.open.is_empty()
    }
}

impl Cluster {
    /// Adds restores to a run whose nodes can notice them.
    pub(crate) fn allow_restores(&mut self, dice: Dice) {
        let notices = self.has_unlimited_damage() && self.setup.network.names_senders;
        self.restores.dice = notices.then_some(dice);
    }

    /// Keeps the disk of a machine that has just stopped, in some cases.
    pub(super) fn offer_snapshot(&mut self, machine: Machine) {
        let Restores { dice: Some(dice), snapshots, open, .. } = &mut self.restores else { return };
        if !self.healed
            && open.is_empty()
            && (!snapshots.contains_key(&machine) || dice.chance(200_000))
        {
            let snapshot = self.snapshot_disk(machine);
            self.restores.snapshots.insert(machine, snapshot);
        }
    }

    fn snapshot_disk(&mut self, machine: Machine) -> Snapshot {
        let files = self.files_mut(machine).map(|(files, seed)| (files.clone(), *seed));
        Snapshot {
            taken: self.now,
            image: self.disks[machine.0].image(),
            files,
            is_original: false,
        }
    }

    /// In some cases stops one, some or all machines, and restores those that have a snapshot.
    pub(crate) fn disturb_volumes(&mut self, lasts: Duration) {
        let Some(mut dice) = self.restores.dice.as_mut().map(Dice::fork) else { return };
        if self.restores.is_open() || !dice.chance(STRIKES) {
            return;
        }
        let first = Machine(dice.place(self.setup.machines));
        let share = [0, 0, 0, 500_000, 1_000_000][dice.place(5)];
        let mut chosen = BTreeMap::new();
        for machine in self.machines() {
            if machine == first || dice.chance(share) {
                chosen
                    .extend(self.restores.snapshots.get(&machine).map(|it| (machine, it.clone())));
                self.crash_for(machine, dice.duration(&(Duration::ZERO..lasts)));
            }
        }
        while let Some(&machine) = chosen.keys().find(|at| !self.is_noticeable(**at, &chosen)) {
            chosen.remove(&machine);
        }
        if chosen.is_empty() {
            return;
        }
        self.forget_connections(|machine| chosen.contains_key(&machine));
        let are_all = chosen.len() == self.setup.machines;
        let machines = Vec::from_iter(chosen.keys().copied());
        for (machine, snapshot) in chosen {
            if dice.chance(500_000) {
                let original = Snapshot { is_original: true, ..self.snapshot_disk(machine) };
                self.restores.snapshots.insert(machine, original);
            }
            self.restore_disk(machine, snapshot);
        }
        if !self.has_engines() && dice.chance(DECLARED) {
            self.declare_restore(&machines);
        }
        if are_all {
            // Nobody will know that the newest disk went back, so no snapshot of that future may return.
            self.restores.snapshots.clear();
            self.fork_all();
        }
    }

    /// No connection and no message of a machine outlasts its restore.
    fn forget_connections(&mut self, is_restored: impl Fn(Machine) -> bool) {
        self.report_links();
        self.network.forget_old_messages();
        self.agenda.cancel(
            |due| matches!(due, Due::Arrival(it) if is_restored(it.from) || is_restored(it.to)),
        );
    }

    /// Declares that these stopped machines were restored.
    fn declare_restore(&mut self, machines: &[Machine]) {
        self.note(None, "restores declared");
        for &machine in machines {
            let now = self.processes[machine.0].clock.shows(self.now);
            self.disks[machine.0]
                .declare_restore(DeclaredRestore::at(now), self.setup.groups.len() as u32);
            for group in Vec::from_iter(self.disks[machine.0].groups()) {
                let stored =
                    self.disks[machine.0].log(group).and_then(|log| log.standing().cloned());
                let change = &LogChange::Standing(stored.unwrap_or_default());
                self.observe(machine, &Seen::Durable { group, change });
            }
        }
        self.restores.declared.extend((0..self.groups.len() as u32).map(GroupId));
    }

    /// Lets a mirror start an incarnation that has other messages at its last sequences.
    pub(super) fn allow_cut(&mut self, mirror: GroupId) {
        self.restores.declared.insert(mirror);
        self.fork(mirror);
    }

    /// Whether a declared restore allows a group's rescue. That ends when no replica has its mark.
    pub(super) fn has_declaration(&self, group: GroupId) -> bool {
        self.restores.declared.contains(&group)
            && self.machines().into_iter().any(|at| self.is_declared(at, group))
    }

    fn is_declared(&self, machine: Machine, group: GroupId) -> bool {
        let mut found = self.impairment(machine, group).into_iter().flat_map(|marks| &marks.found);
        found.any(|damage| damage.file == DECLARATION)
    }

    /// Whether the harness has done anything that can give a group two histories.
    pub(super) fn may_have_parted(&self) -> bool {
        !self.restores.restored.is_empty() || self.operator.has_confirmed()
    }

    fn generations(&self, machine: Machine) -> Generations {
        Generations::read(&self.disks[machine.0].generations)
    }

    /// Whether one of the disks that are `chosen` would have a witness, or be the newest of all.
    fn is_noticeable(&self, machine: Machine, chosen: &BTreeMap<Machine, Snapshot>) -> bool {
        let record = |at| match chosen.get(&at) {
            Some(snapshot) => Generations::read(&snapshot.image.generations),
            None => self.generations(at),
        };
        let is_older = |at| chosen.get(&at).is_some_and(|it| it.taken <= chosen[&machine].taken);
        let is_witness = |at| record(at).knows_better(self.peers[machine.0], &record(machine));
        self.machines().into_iter().any(is_witness) || self.machines().into_iter().all(is_older)
    }

    fn is_witness(&self, witness: Machine, of: Machine) -> bool {
        self.generations(witness).knows_better(self.peers[of.0], &self.generations(of))
    }

    fn restore_disk(&mut self, machine: Machine, snapshot: Snapshot) {
        let what = if snapshot.is_original {
            "disks exchanged for their originals"
        } else {
            "disks restored"
        };
        self.note(Some(machine), what);
        let mut groups = BTreeSet::from_iter(self.disks[machine.0].groups());
        let exposed: Vec<_> = groups.iter().map(|group| self.expose(machine, *group)).collect();
        self.disks[machine.0].restore(snapshot.image);
        self.forget_pages(machine);
        if let Some(((files, seed), saved)) = self.files_mut(machine).zip(snapshot.files) {
            (*files, *seed) = saved;
        }
        self.restores.restored.insert(machine);
        self.restores.open.insert(machine, self.generations(machine).rollbacks());
        groups.extend(self.disks[machine.0].groups());
        if groups.iter().any(|group| self.is_declared(machine, *group)) {
            // The snapshot was taken after a declaration, and brings its consent back.
            self.restores.declared.extend((0..self.groups.len() as u32).map(GroupId));
        }
        for group in groups {
            self.recount_log(machine, group);
            // The node does not write an impairment again that the snapshot already has.
            if let Some(impairment) = self.impairment(machine, group).cloned() {
                let change = &LogChange::Standing(RecoveryStatus::Impaired(impairment));
                self.observe(machine, &Seen::Durable { group, change });
            }
            let members = self.voters(group);
            let untouched = members.iter().filter(|at| !self.restores.open.contains_key(at));
            if untouched.count() >= members.quorum() {
                self.note_replaced(machine, group);
            }
            if self.names_only_itself(machine, group) {
                self.fork(group);
            }
        }
        exposed.into_iter().for_each(|it| self.note_damage(it));
    }

    /// Notes that a group may have two histories from now on.
    pub(super) fn fork(&mut self, group: GroupId) {
        if !self.assigned.is_volatile(group) {
            self.restores.ever_forked.insert(group);
            let is_new = self.restores.forked.insert(group);
            self.coverage.add(waived::FORKED, is_new.into());
            self.losses[group.0 as usize].forgive();
            self.worsen(group, Harm::Forgotten);
        }
    }

    fn fork_all(&mut self) {
        self.restores.has_partners = true;
        (0..self.groups.len() as u32).for_each(|group| self.fork(GroupId(group)));
    }

    /// Whether a restored machine has yet to store that it knows so.
    fn is_unaware(&self, machine: Machine) -> bool {
        self.restores
            .open
            .get(&machine)
            .is_some_and(|it| *it == self.generations(machine).rollbacks())
    }

    /// Whether a replica of a group with a loss may have a history that the others have given up.
    pub(super) fn may_be_of_other_branch(&self, machine: Machine, group: GroupId) -> bool {
        self.is_marked_forked(machine, group) || self.is_unaware(machine)
    }

    /// Notes that a message arrives.
    pub(super) fn note_contact(&mut self, from: Machine, to: Machine) {
        if !self.restores.has_partners && self.is_unaware(to) && !self.is_witness(from, to) {
            self.note(Some(to), "restored servers that met no witness first");
            self.fork_all();
        }
    }

    pub(super) fn note_new_group(&mut self, group: GroupId) {
        if self.restores.has_partners || self.operator.is_parted {
            self.fork(group);
        }
    }

    /// Ends a restore once no disk knows better than another, and every replica has responded.
    pub(super) fn review_restores(&mut self) {
        let is_done = |at| {
            !self.generations(at).has_pending()
                && !self.machines().into_iter().any(|of| self.is_witness(at, of))
        };
        if self.restores.is_open() && self.machines().into_iter().all(is_done) {
            if self.restores.open.keys().any(|at| self.is_unaware(*at)) {
                // A fault has destroyed its last witness.
                self.fork_all();
            }
            self.restores.open.clear();
            self.restores.has_partners = false;
            self.restores.forked.iter().for_each(|it| self.losses[it.0 as usize].forgive());
        }
    }

    pub(super) fn settle_restores(&mut self) {
        self.review_restores();
        self.wait_for("all servers respond to a restore", self.patience(), |it| {
            !it.restores.is_open()
        });
    }

    fn impairment(&self, machine: Machine, group: GroupId) -> Option<&Impairment> {
        match self.disks[machine.0].log(group)?.standing()? {
            RecoveryStatus::Impaired(impairment) => Some(impairment),
            _ => None,
        }
    }

    pub(super) fn is_marked_forked(&self, machine: Machine, group: GroupId) -> bool {
        self.impairment(machine, group).is_some_and(Impairment::is_of_fork)
    }

    /// Whether all open replicas of a group with two histories have met, and one history has won.
    pub(super) fn has_one_history(&self, group: GroupId) -> bool {
        if !self.restores.ever_forked.contains(&group) {
            return true;
        }
        let mut open = self.machines();
        open.retain(|at| self.status(*at, group).is_some() && self.disks[at.0].has_records(group));
        // Once the fork has ended, a replica that knows of its removal may stay as it is.
        open.retain(|at| self.restores.forked.contains(&group) || self.names_itself(*at, group));
        let incarnations: BTreeSet<_> =
            open.iter().map(|at| self.incarnation(*at, group)).collect();
        incarnations.len() <= 1 && !open.iter().any(|at| self.is_marked_forked(*at, group))
    }

    /// Whether a group's rules must not resume yet.
    pub(super) fn may_be_forked(&self, group: GroupId) -> bool {
        let is_marked = |at| self.is_marked_forked(at, group);
        self.restores.forked.contains(&group)
            && (self.restores.is_open()
                || self.operator.is_parted
                || self.machines().into_iter().any(is_marked))
    }

    /// Notes that a group has one history again. It owes what it commits from now on.
    pub(super) fn end_fork(&mut self, group: GroupId) {
        if self.restores.forked.remove(&group) {
            self.jetstream.iter_mut().for_each(|it| it.promises.end_fork(group));
            self.losses[group.0 as usize].forgive();
        }
    }

    /// Whether a report of a rollback or a fork is that of a restored machine, or of a group that the
    /// harness has forked or rescued. After the meta group's rescue, a damaged only replica rescues itself, and
    /// a removed one may have what it has lost.
    pub(super) fn is_due_to_restore(&self, machine: Machine, seen: &Seen<'_>) -> bool {
        let Seen::Commanded(Command::Report { group: Some(group), report: Report::Impaired(_) }) =
            seen
        else {
            return false;
        };
        let has_rescued_meta = self.assigned.meta.is_some_and(|meta| self.is_lossy(meta));
        self.restores.restored.contains(&machine)
            || has_rescued_meta && self.is_lossy(*group) && !self.voters(*group).contains(machine)
            || self.restores.forked.contains(group)
            || self.operator.confirmed.contains_key(group)
            || self.losses[group.0 as usize].blind_founder.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::losses::tests::recovering_with;
    use crate::membership::Change;
    use crate::{ClientPlan, Setup};

    #[test]
    fn a_message_that_is_only_in_a_copy_that_was_set_aside_counts_as_lost() {
        let (group, second) = (GroupId(0), Duration::from_secs(1));
        let mut setup = Setup { timers: crate::workload::quick_timers(), ..Setup::stream(2) };
        setup.network.names_senders = true;
        let mut cluster = recovering_with(setup);
        cluster.wait_for_leader(group);
        let (member, other) = (Machine(0), Machine(1));
        let stop = |cluster: &mut Cluster| {
            cluster.add_client(ClientPlan { messages: 3, ..ClientPlan::default() });
            cluster.run_for(second * 3);
            cluster.crash(member);
            cluster.run_for(second);
            cluster.snapshot_disk(member)
        };
        let copy = stop(&mut cluster);
        cluster.restart(member);
        let original = stop(&mut cluster);
        cluster.restore_disk(member, copy);
        cluster.restart(member);
        stop(&mut cluster);
        cluster.snapshot(other, group);
        cluster.restore_disk(member, original);
        cluster.restart(member);
        // The other finds its damage only when it serves the first one's successor.
        cluster.wait("it is forked", second * 10, |it| it.is_marked_forked(member, group));
        while !cluster.disk(other).store(group).unwrap().is_lost(jetwake::ids::Sequence::new(1)) {
            let exposed = cluster.expose(other, group);
            cluster.disk_mut(other).corrupt(group, jetwake::ids::Index::ZERO);
            cluster.note_damage(exposed);
        }
        cluster.wait("it is set aside", second * 60, |it| !it.is_marked_forked(member, group));
        cluster.settle();
        let rules: Vec<_> = cluster.violations().iter().map(|violation| violation.rule).collect();
        assert_eq!(rules.first(), Some(&crate::cluster::custody::CUSTODY));
    }

    #[test]
    fn a_replica_that_opens_after_the_end_of_a_fork_still_counts_as_a_second_history() {
        let (group, second) = (GroupId(0), Duration::from_secs(1));
        let setup = Setup { timers: crate::workload::quick_timers(), ..Setup::stream(2) };
        let mut cluster = recovering_with(setup);
        let (survivor, late) = (Machine(0), Machine(1));
        cluster.add_client(ClientPlan { messages: 3, ..ClientPlan::default() });
        cluster.run_for(second * 3);
        cluster.crash(late);
        cluster.run_for(second * 5);
        cluster.note_consent(group);
        cluster.ask(survivor, group, jetwake::Request::Rescue { confirm: true, group: None });
        cluster.wait_for_leader(group);
        cluster.fork(group);
        cluster.end_fork(group);
        assert!(cluster.has_one_history(group));
        cluster.crash(survivor);
        cluster.restart(late);
        cluster.restart(survivor);
        cluster.wait("both are open", second, |it| {
            [survivor, late].iter().all(|at| it.status(*at, group).is_some())
        });
        assert!(!cluster.has_one_history(group));
    }

    #[test]
    fn a_plain_group_needs_consent_beside_a_forked_disk_that_had_begun_a_rescue() {
        let (group, second) = (GroupId(0), Duration::from_secs(1));
        let mut setup = Setup { timers: crate::workload::quick_timers(), ..Setup::plain(2) };
        setup.network.names_senders = true;
        let mut cluster = recovering_with(setup);
        let (member, other) = (Machine(0), Machine(1));
        cluster.add_client(ClientPlan { messages: 3, ..ClientPlan::default() });
        cluster.run_for(second * 3);
        cluster.crash(member);
        let copy = cluster.snapshot_disk(member);
        cluster.restart(member);
        cluster.run_for(second * 3);
        cluster.crash(other);
        cluster.run_for(second * 5);
        cluster.note_consent(group);
        cluster.ask(member, group, jetwake::Request::Rescue { confirm: true, group: None });
        cluster.wait("it has stored the new term", second * 10, |it| {
            let vote = it.disk(member).durable_log(group).and_then(|log| log.vote());
            vote.is_some_and(|it| it.term.get() >> crate::records::INCARNATION_SHIFT > 0)
        });
        cluster.crash(member);
        let original = cluster.snapshot_disk(member);
        cluster.restore_disk(member, copy);
        [member, other].into_iter().for_each(|at| cluster.restart(at));
        cluster.run_for(second * 5);
        [member, other].into_iter().for_each(|at| cluster.crash(at));
        cluster.run_for(second);
        cluster.restore_disk(member, original);
        cluster.settle();
        assert_eq!(cluster.violations().first().map(ToString::to_string), None);
        assert_eq!(cluster.coverage.get("groups rescued"), 2);
    }

    #[test]
    fn a_removed_member_stays_removed_when_its_original_disk_returns() {
        let (group, second) = (GroupId(0), Duration::from_secs(1));
        let mut setup = Setup { timers: crate::workload::quick_timers(), ..Setup::stream(3) };
        setup.network.names_senders = true;
        let mut cluster = recovering_with(setup);
        cluster.wait_for_leader(group);
        cluster.run_for(second);
        let member = cluster.followers(group)[0];
        let stop = |cluster: &mut Cluster| {
            cluster.add_client(ClientPlan { messages: 3, ..ClientPlan::default() });
            cluster.run_for(second * 2);
            cluster.crash(member);
            cluster.run_for(second);
            cluster.snapshot_disk(member)
        };
        let copy = stop(&mut cluster);
        cluster.restart(member);
        let original = stop(&mut cluster);
        cluster.restore_disk(member, copy);
        cluster.restart(member);
        stop(&mut cluster);
        cluster.restore_disk(member, original);
        cluster.change_members(group, Change::Remove(member));
        cluster.run_for(second * 3);
        cluster.heal();
        cluster.wait("it is set aside", second * 10, |it| it.losses[0].rejoining == [member]);
        cluster.settle();
        assert_eq!(cluster.violations().first().map(ToString::to_string), None);
        assert!(!cluster.members_of(group).contains(&member));
    }
}
