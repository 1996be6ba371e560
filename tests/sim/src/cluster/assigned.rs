//! Tracks the groups that the meta group assigns and removes, gives each its own clients, and
//! checks their placement at the end.

use std::collections::{BTreeMap, BTreeSet};

use jetwake::command::Role;
use jetwake::config::GroupKind;
use jetwake::event::Event;
use jetwake::ids::{GroupId, GroupName, Index, PeerId};
use jetwake::internals::cluster::{Assignments, wanted_peers};
use jetwake::time::Duration;
use jetwake::wire::{ConsumerAssignment, MetaSnapshot, RaftGroup, StorageType, StreamAssignment};

use super::losses::{Harm, Losses};
use super::{Cluster, Due};
use crate::administration::NAMES;
use crate::assets::{self, Asset, Assets};
use crate::checkers::{Seen, erased_for_cause};
use crate::client::ClientPlan;
use crate::coverage::waived;
use crate::history::History;
use crate::jetstream::plan::BUFFER;
use crate::ledger;
use crate::membership::Voters;
use crate::network::Machine;
use crate::numbers::Member;
use crate::reference::Reference;
use crate::workload;

const ERASED: &str = "only unneeded replicas are erased";
const PLACED: &str = "groups run on exactly their assigned machines";
/// The time limit for moving a stream, as a multiple of [`Cluster::patience`].
const MOVES: u32 = 3;
/// The interval at which the placement of groups is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
const ASSIGNED: &str = "a created stream or consumer exists until it is deleted";

/// The state of the assigned groups.
#[derive(Debug, Default)]
pub(super) struct Assigned {
    pub(super) meta: Option<GroupId>,
    assets: Assets,
    /// Groups that were removed.
    pub(super) gone: BTreeSet<GroupId>,
    /// Those of them whose assignments the meta group has lost.
    orphans: BTreeSet<GroupId>,
    /// Once the meta group may have lost records: each node's applied index and the groups that it knew then.
    views: BTreeMap<Machine, View>,
    /// Machines that lost the meta group's data, and so may keep replicas that are no longer
    /// assigned.
    pub(super) forgetful: BTreeSet<Machine>,
    /// The groups that the node asked to open while it handled the current event.
    opening: Vec<GroupId>,
    /// The machine and the incarnation of the process that has each [volatile](is_volatile) group.
    volatile: BTreeMap<GroupId, (Machine, u32)>,
}

/// The assignments on one node.
#[derive(Debug, Default)]
struct View {
    applied: Index,
    leads: bool,
    groups: BTreeSet<GroupId>,
}

impl Assigned {
    pub(super) fn is_volatile(&self, group: GroupId) -> bool {
        self.volatile.contains_key(&group)
    }

    pub(super) fn of(groups: &[GroupKind]) -> Self {
        let meta = groups.iter().position(|group| matches!(group, GroupKind::Meta(_)));
        Self { meta: meta.map(|place| GroupId(place as u32)), ..Self::default() }
    }
}

/// Whether a group is the stream whose restarts the checkers of sources follow.
fn is_volatile(kind: &GroupKind) -> bool {
    matches!(kind, GroupKind::Stream(it) if it.name == BUFFER)
}

impl Cluster {
    /// Follows the meta group's records that a node has applied, before its commands are performed.
    pub(super) fn follow_assigned(&mut self, machine: Machine, node: &Member) {
        let Some(meta) = self.assigned.meta else { return };
        self.renew_volatile(machine);
        let applied = node.applied(meta).unwrap_or_default();
        if self.is_lossy(meta) {
            return self.follow_view(machine, node, meta);
        }
        while self.assigned.assets.applied() < applied {
            let index = self.assigned.assets.applied().next();
            let log = self.disks[machine.0].log(meta);
            let Some((_, record)) = log.and_then(|log| log.record(index)).and_then(ledger::read)
            else {
                return;
            };
            let news = self.assigned.assets.apply(&record);
            news.new.into_iter().for_each(|asset| self.begin_asset(asset));
            news.gone.iter().for_each(|name| self.end_asset(name));
            news.let_go.iter().for_each(|name| self.check_erasable(name));
        }
    }

    /// Follows a meta group that no longer has a single log. Its leader decides which groups exist.
    fn follow_view(&mut self, machine: Machine, node: &Member, meta: GroupId) {
        let applied = node.applied(meta).unwrap_or_default();
        let role = self.processes[machine.0].roles.get(&meta);
        let last = self.disks[machine.0]
            .log(meta)
            .and_then(|log| log.record(applied))
            .and_then(ledger::read);
        // A leader is up to date once it has applied a record of its own term.
        let leads = matches!(role, Some((Role::Leader, term, _)) if last.is_none_or(|(_, last)| last.term == *term))
            && !self.is_former(machine, meta);
        if self
            .assigned
            .views
            .get(&machine)
            .is_some_and(|it| (it.applied, it.leads) == (applied, leads))
        {
            return;
        }
        let mut groups = BTreeSet::new();
        for asset in node.assignments().map(assets::all).unwrap_or_default() {
            let group = self.numbers.of(&asset.name);
            groups.insert(group);
            if group.0 as usize == self.groups.len() {
                self.begin_asset(asset);
            }
        }
        let before = self
            .assigned
            .views
            .remove(&machine)
            .filter(|it| it.applied < applied)
            .unwrap_or_default();
        // A node that replays its log shows no assignments until the end.
        let log = self.disks[machine.0].log(meta);
        let first = log.map_or(applied, |log| log.base().max(before.applied));
        let records = (first.get()..applied.get())
            .map_while(|it| ledger::read(log?.record(Index::new(it + 1))?));
        let names = records.flat_map(|(_, record)| assets::deleted_streams(&record));
        let known: BTreeSet<_> =
            names.filter_map(|name| self.numbers.find(&name)).chain(before.groups).collect();
        for deleted in known.difference(&groups) {
            self.assigned.orphans.remove(deleted);
            self.end_asset(&self.numbers.name(*deleted));
        }
        for group in (self.setup.groups.len() as u32..self.groups.len() as u32)
            .map(GroupId)
            .filter(|_| leads)
        {
            if !groups.contains(&group) && !self.assigned.gone.contains(&group) {
                self.coverage.count(waived::META_VIEW);
                self.assigned.orphans.insert(group);
                self.end_asset(&self.numbers.name(group));
                self.worsen(group, Harm::Lossy);
            } else if groups.contains(&group)
                && self.assigned.gone.remove(&group)
                && !self.assigned.orphans.remove(&group)
            {
                // The meta group has lost the deletion, after which replicas may have been erased.
                self.losses[group.0 as usize].forgive();
                self.extend_consent(group);
                self.worsen(group, Harm::Forgotten);
            }
        }
        self.assigned.views.insert(machine, View { applied, leads, groups });
    }

    /// Ends the volatile groups of a machine's previous process. Each starts over with an empty log, so
    /// it is a new group to the checkers.
    fn renew_volatile(&mut self, machine: Machine) {
        let incarnation = self.incarnations[machine.0];
        let is_lost = |_: &_, (at, of): &mut (Machine, u32)| *at == machine && *of != incarnation;
        for (group, _) in self.assigned.volatile.extract_if(.., is_lost).collect::<Vec<_>>() {
            let (name, kind) = (self.numbers.name(group), self.groups[group.0 as usize].clone());
            self.disks[machine.0].erase(group);
            if self.hand_volatile_on(machine, group) {
                continue;
            }
            if let GroupKind::Stream(config) = &kind
                && self.assigned.gone.insert(group)
            {
                let (founders, stream) = (vec![self.peers[machine.0]], config.name.clone());
                self.numbers.renew(&name);
                self.begin_asset(Asset { name, founders, kind, stream });
                self.coverage.count("memory streams restarted");
            }
        }
    }

    /// Leaves a volatile group to another process that has it open, as during a move. Returns whether
    /// there is one.
    fn hand_volatile_on(&mut self, from: Machine, group: GroupId) -> bool {
        let has_it = |at: &Machine| {
            *at != from && self.is_up(*at) && self.processes[at.0].roles.contains_key(&group)
        };
        let Some(other) = self.machines().into_iter().find(has_it) else { return false };
        self.assigned.volatile.insert(group, (other, self.incarnations[other.0]));
        true
    }

    fn begin_asset(&mut self, asset: Asset) {
        let Asset { name, founders, kind, stream } = asset;
        let group = self.numbers.of(&name);
        assert_eq!(group.0 as usize, self.groups.len(), "{name} has an id before it is assigned");
        let founders = founders.into_iter().filter_map(|peer| self.machine_of(peer));
        let voters = Voters::of(founders);
        self.ledger.add_group(group, self.setup.machines, voters);
        self.inboxes.add_group(group, name.as_str());
        let mut history = History::default();
        let mut dice = self.dice.fork();
        let mut plan = ClientPlan { group, ..workload::draw_client(&mut dice) };
        plan.root = NAMES.into_iter().find(|name| *name == stream).unwrap_or(plan.root);
        match &kind {
            GroupKind::Stream(config) => history.reference = Some(Reference::new(config.clone())),
            GroupKind::Plain => {}
            _ => plan.deliveries = Some(workload::draw_deliveries(&mut dice)),
        }
        self.coverage.count(match kind {
            GroupKind::Stream(_) => "groups of streams assigned",
            GroupKind::Plain => "plain groups assigned",
            _ => "groups of consumers assigned",
        });
        self.groups.push(kind.clone());
        self.histories.push(history);
        self.losses.push(Losses::default());
        match &mut self.jetstream {
            Some(jetstream) => jetstream.promises.begin(group, &kind),
            None => drop(self.add_client(plan)),
        }
        self.note_new_group(group);
    }

    /// Stops the clients of a removed group, which will get no more responses.
    fn end_asset(&mut self, name: &GroupName) {
        let group = self.numbers.of(name);
        self.assigned.gone.insert(group);
        let clients = self.clients.iter_mut().filter(|client| client.plan.group == group);
        clients.for_each(crate::client::Client::ends);
    }

    /// Performs [`Command::OpenGroup`](jetwake::command::Command::OpenGroup).
    pub(super) fn open_group(&mut self, machine: Machine, group: GroupId, storage: StorageType) {
        self.losses[group.0 as usize].in_memory = storage == StorageType::Memory;
        if self.jetstream.is_some() && self.groups.get(group.0 as usize).is_some_and(is_volatile) {
            self.assigned.volatile.insert(group, (machine, self.incarnations[machine.0]));
        }
        if storage == StorageType::Memory && self.recovers_groups() && !self.has_engines() {
            self.disks[machine.0].in_memory.insert(group);
        }
        let Assigned { meta, gone, orphans, .. } = &self.assigned;
        if meta.is_some_and(|meta| self.is_lossy(meta))
            && gone.contains(&group)
            && !orphans.contains(&group)
        {
            // The meta group may have lost the deletion, after which replicas were erased.
            self.extend_consent(group);
            self.worsen(group, Harm::Forgotten);
        }
        self.disks[machine.0].begin(group);
        self.assigned.opening.push(group);
    }

    /// Sends [`Event::Opened`] for the requested groups, once the node's commands are drained.
    pub(super) fn open_assigned(&mut self, machine: Machine) {
        for group in std::mem::take(&mut self.assigned.opening) {
            self.coverage.count("groups opened");
            let disk = self.disks[machine.0].reopened(group);
            self.observe(machine, &Seen::Started { group });
            self.start_plain(machine, group);
            self.deliver(machine, Event::Opened { group, disk });
        }
    }

    /// Forgets the requested groups of a process that has crashed.
    pub(super) fn cancel_opening(&mut self) {
        self.assigned.opening.clear();
    }

    pub(super) fn close_group(&mut self, machine: Machine, group: GroupId) {
        self.assigned.opening.retain(|opening| *opening != group);
        if self.assigned.volatile.get(&group).is_some_and(|(holder, _)| *holder == machine) {
            self.hand_volatile_on(machine, group);
        }
        self.losses[group.0 as usize].closed.insert(machine, self.now);
        let process = &mut self.processes[machine.0];
        process.roles.remove(&group);
        process.members.remove(&group);
        process.machines.remove(&group);
        process.makings.remove(&group);
        if group.0 as usize >= self.setup.groups.len() {
            // A successor has the same global id, but a driver would address these to the closed replica.
            let is_stale = |event: &Event| matches!(event, Event::Applied { group: of, .. } | Event::Machine { group: of, .. } if *of == group);
            process.held.retain(|event| !is_stale(event));
            self.agenda.cancel(|due| matches!(due, Due::Event { machine: at, event, .. } if *at == machine && is_stale(event)));
        }
    }

    pub(super) fn erase_group(&mut self, machine: Machine, name: &GroupName) {
        // A group whose assignment was never committed has no id.
        let held = |group: &GroupId| self.disks[machine.0].holds(*group);
        let Some(group) = self.numbers.find(name).filter(held) else { return };
        let goes_on = !self.assigned.gone.contains(&group);
        self.coverage.count(if goes_on { "copies let go" } else { "copies of what was removed" });
        if goes_on && self.led_members(group).is_some_and(|members| members.contains(&machine)) {
            self.violate(ERASED, format!("{machine} erases {group}, of which it is a member"));
        }
        self.disks[machine.0].erase(group);
        self.ledger.lost(machine, group, Index::new(1), true);
    }

    /// Checks that the remaining members have the data when former members must erase
    /// theirs.
    fn check_erasable(&mut self, name: &GroupName) {
        let group = self.numbers.of(name);
        let Some(members) = self.led_members(group) else { return };
        // A member may have lost its data since it caught up. The final check finds a missing message.
        if self.is_exempt(group)
            || self.harm(group) > Harm::None && !members.iter().all(|at| self.is_sound(*at, group))
        {
            return;
        }
        let scene = (&self.ledger, &self.disks[..]);
        if let Err(what) = erased_for_cause::check(group, &members, scene) {
            self.violate(ERASED, what);
        }
    }

    /// The members of a group according to its leader. Returns `None` if no leader has the highest
    /// term, or if its node is handling an event. Followers and deposed leaders may have an
    /// outdated membership.
    pub(super) fn led_members(&self, group: GroupId) -> Option<Vec<Machine>> {
        let status = self.status(self.leader(group)?, group)?;
        let others = self.machines().into_iter().filter_map(|machine| self.status(machine, group));
        let stored = self.disks.iter().filter_map(|disk| Some(disk.log(group)?.vote()?.term));
        if others.map(|other| other.term).chain(stored).max() > Some(status.term) {
            return None;
        }
        Some(self.machines_of(&status.members))
    }

    /// The assignments on the node that has applied the most.
    fn newest_assignments(&self) -> Option<&Assignments> {
        let meta = self.assigned.meta?;
        let nodes = self.processes.iter().filter_map(|process| process.node.as_deref());
        let applied = |node: &&Member| node.applied(meta);
        nodes.max_by_key(applied)?.assignments()
    }

    /// Resets the recorded history of a sole replica that has lost its data, because its log restarts.
    pub(super) fn refound(&mut self, machine: Machine, group: GroupId) {
        let is_assigned = group.0 as usize >= self.setup.groups.len();
        if is_assigned
            && self.is_lossy(group)
            && self.disks[machine.0].log(group).is_none_or(|log| log.last() == Index::ZERO)
        {
            self.suspend_rules(group);
            self.ledger.add_group(group, self.setup.machines, Voters::only(self.peers[machine.0]));
        }
    }

    /// Whether the meta group wants one of its groups on other machines than this one.
    /// `acting` is the node that is handling an event, which `processes` does not hold meanwhile.
    pub(super) fn is_leaving(
        &self,
        machine: Machine,
        group: GroupId,
        acting: Option<&Member>,
    ) -> bool {
        let name = self.numbers.name(group);
        let known =
            acting.and_then(|node| node.assignments()).or_else(|| self.newest_assignments());
        known.into_iter().flat_map(placements).any(|(it, staying)| {
            it.name == name.as_str() && !staying.contains(&self.peers[machine.0])
        })
    }

    /// Stops the administrators, and waits until every group runs on its assigned machines.
    pub(super) fn settle_assigned(&mut self) {
        if self.assigned.meta.is_none() {
            return;
        }
        for client in &mut self.clients {
            client.stopped |= client.plan.administers.is_some();
        }
        let (until, mut restarted) = (self.now + self.patience() * MOVES, BTreeSet::new());
        while let Err(what) = self.is_placed()
            && self.advance(until.min(self.now + CHECK_INTERVAL))
        {
            self.restart_halted(&mut restarted);
            if self.now >= until {
                self.violate(PLACED, format!("{what}\n{}", self.describe_stand()));
            }
        }
    }

    /// Checks that every group is on its assigned machines and on no other.
    fn is_placed(&self) -> Result<(), String> {
        let mut administrators = self.clients.iter().filter(|one| one.plan.administers.is_some());
        let decided = |meta| self.agrees(meta) && self.all_is_committed(meta);
        if administrators.any(|one| one.unfinished() > 0)
            || !self.assigned.meta.is_some_and(decided)
        {
            return Err("a request to the meta group is undecided".into());
        }
        let assigned = self.newest_assignments().ok_or("no running node has the assignments")?;
        let wanted = wanted(assigned)?;
        let wanted = wanted.iter().map(|(name, peers)| {
            let machines = peers.iter().filter_map(|peer| self.machine_of(*peer));
            (self.numbers.of(name), machines.collect::<BTreeSet<_>>())
        });
        let wanted: Vec<_> = wanted.collect();
        for (group, machines) in &wanted {
            let members: BTreeSet<_> = self.members_of(*group).into_iter().collect();
            if members != *machines {
                return Err(format!("{group} is assigned to {machines:?}, but has {members:?}"));
            }
        }
        for machine in self.machines() {
            let mine = wanted.iter().filter(|(_, machines)| machines.contains(&machine));
            let mine: BTreeSet<_> = mine.map(|(group, _)| *group).collect();
            self.has_these(machine, &mine, assigned)?;
        }
        Ok(())
    }

    /// Checks that a machine has exactly these assigned groups.
    fn has_these(
        &self,
        machine: Machine,
        groups: &BTreeSet<GroupId>,
        assigned: &Assignments,
    ) -> Result<(), String> {
        let node = self.processes[machine.0].node.as_ref();
        let node = node.ok_or_else(|| format!("{machine} is down"))?;
        let here = node.assignments().map(settled).unwrap_or_default().streams;
        let there = settled(assigned).streams;
        if here != there {
            let other = here.iter().zip(&there).find(|(here, there)| here != there);
            let (here, there) = (here.len(), there.len());
            let what = format!("{machine} knows of {here} streams, and {there} are assigned");
            return Err(format!("{what}; they differ in {other:?}"));
        }
        if let Some(group) = groups.iter().find(|group| !node.has_open(**group)) {
            return Err(format!("{machine} does not run {group}"));
        }
        let fixed = self.setup.groups.len() as u32;
        let mut held = self.disks[machine.0].groups().filter(|group| group.0 >= fixed);
        match held.find(|group| !groups.contains(group)) {
            Some(group)
                if self.assigned.forgetful.contains(&machine)
                    || self.assigned.orphans.contains(&group) =>
            {
                Ok(())
            }
            Some(group) => Err(format!("{machine} still holds {group}")),
            None => Ok(()),
        }
    }

    /// Checks the final assignments against the responses that administrators received.
    pub(super) fn check_assigned(&self) -> Result<(), (&'static str, String)> {
        let (Some(meta), Some(assigned)) = (self.assigned.meta, self.newest_assignments()) else {
            return Ok(());
        };
        let offline = assigned.streams().find_map(|(key, stream)| {
            stream.offline().map(|why| format!("the stream {} does not run: {why}", key.name))
        });
        self.assigned.orphans.iter().try_for_each(|group| self.check_orphan(*group))?;
        let told = &self.histories[meta.0 as usize].administration;
        offline
            .map_or(Ok(()), Err)
            .and_then(|()| if self.is_lossy(meta) { Ok(()) } else { told.check(assigned) })
            .map_err(|what| (ASSIGNED, what))
    }
}

/// The assigned peers of each stream and consumer.
///
/// # Errors
/// A group is still being resized.
fn wanted(assigned: &Assignments) -> Result<Vec<(GroupName, Vec<PeerId>)>, String> {
    let mut wanted = Vec::new();
    for (group, staying) in placements(assigned) {
        if group.peers != staying {
            return Err(format!(
                "{} has not finished resizing, with the peers {:?}",
                group.name, group.peers
            ));
        }
        let name = GroupName::new(group.name.clone()).map_err(|error| error.to_string())?;
        wanted.push((name, group.peers.clone()));
    }
    Ok(wanted)
}

/// The group of each stream and consumer, with the peers that remain after any resizing.
fn placements(assigned: &Assignments) -> impl Iterator<Item = (&RaftGroup, &[PeerId])> {
    assigned.streams().flat_map(|(_, stream)| {
        let (config, group) = (&stream.assignment.config, &stream.assignment.group);
        let consumers = stream.consumers().map(|consumer| &consumer.assignment);
        let consumers = consumers.map(|consumer| (&consumer.group, wanted_peers(consumer, config)));
        consumers.chain([(group, group.staying(config.num_replicas))])
    })
}

/// The assignments without the requesting client and the bootstrap hints, which neither a snapshot
/// nor a restart preserves.
fn settled(assigned: &Assignments) -> MetaSnapshot {
    let mut snapshot = assigned.snapshot();
    for stream in &mut snapshot.streams {
        let StreamAssignment { client, subject, reply, restore, .. } = &mut stream.stream;
        (*client, *restore) = (None, None);
        subject.clear();
        reply.clear();
        for ConsumerAssignment { client, subject, reply, .. } in &mut stream.consumers {
            *client = None;
            subject.clear();
            reply.clear();
        }
        let consumers = stream.consumers.iter_mut().map(|consumer| &mut consumer.group);
        for group in consumers.chain([&mut stream.stream.group]) {
            (group.preferred, group.scale_up) = (None, false);
        }
    }
    snapshot
}
