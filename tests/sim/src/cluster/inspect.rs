//! Reads the state of the replicas from their nodes and disks, without changing it.

use std::collections::BTreeSet;

use jetwake::config::GroupKind;
use jetwake::event::RecoveryStatus;
use jetwake::ids::{GroupId, Index};
use jetwake::status::Status;

use super::Cluster;
use super::losses::Harm;
use crate::network::Machine;

impl Cluster {
    /// Every group that has not been removed.
    pub(crate) fn groups(&self) -> impl Iterator<Item = GroupId> + use<> {
        let gone = self.assigned.gone.clone();
        (0..self.groups.len() as u32).map(GroupId).filter(move |group| !gone.contains(group))
    }

    pub(crate) fn status(&self, machine: Machine, group: GroupId) -> Option<Status> {
        self.processes[machine.0].node.as_ref()?.status(group)
    }

    /// Whether one of a machine's groups has halted.
    pub fn stands_aside(&self, machine: Machine) -> bool {
        let process = &self.processes[machine.0];
        let Some(node) = process.node.as_ref().filter(|_| process.told_aside) else { return false };
        self.groups().any(|group| node.status(group).is_some_and(|status| status.aside.is_some()))
    }

    /// Whether a machine has a halted replica that does not come back by itself.
    pub(crate) fn needs_restart(&self, machine: Machine) -> bool {
        let has_halted = |group| self.status(machine, group).is_some_and(|it| it.aside.is_some());
        self.stands_aside(machine)
            && (!self.recovers_groups()
                || self.disks[machine.0].has_failed()
                || self.groups().any(|group| self.is_plain(group) && has_halted(group)))
    }

    /// Whether a member is running and intact: it has all the votes and records that it
    /// acknowledged.
    pub fn is_whole(&self, machine: Machine, group: GroupId) -> bool {
        self.status(machine, group)
            .is_some_and(|status| status.role.is_some() && status.standing == RecoveryStatus::Whole)
    }

    /// Whether no member has corrupt messages. A disk finds them in the background, and reads of them
    /// fail until the repair.
    pub(super) fn is_repaired(&self, group: GroupId) -> bool {
        let members = self.members_of(group).into_iter();
        let mut stores = members.filter_map(|at| self.disks[at.0].store(group));
        self.is_lossy(group) || stores.all(|store| store.first_lost().is_none())
    }

    /// A replica's applied index and its number of messages. The store's mark can lag the applied
    /// index, because a record that stores nothing does not move it.
    pub(super) fn applied_and_stored(&self, at: Machine, group: GroupId) -> (Index, usize) {
        let applied = self.processes[at.0].node.as_ref().and_then(|node| node.applied(group));
        let store = self.disks[at.0].store(group);
        // A store keeps the bytes of the messages that its stream has given up.
        let given_up = store.filter(|_| self.is_lossy(group)).map_or(0, |store| store.unreadable());
        (
            applied.unwrap_or_default(),
            store.map_or(0, |store| store.messages().len()) - given_up as usize,
        )
    }

    /// Whether every member of a group has committed its whole log.
    pub(super) fn all_is_committed(&self, group: GroupId) -> bool {
        self.members_of(group).into_iter().all(|at| {
            let last = self.disks[at.0].log(group).map(|log| log.last());
            self.status(at, group)
                .is_some_and(|status| last.is_none_or(|last| status.commit >= last))
        })
    }

    /// A leader counts a new member at once, before any disk has the record of that change.
    pub(super) fn members_know_themselves(&self, group: GroupId) -> bool {
        self.members_of(group).into_iter().all(|at| {
            self.status(at, group).is_some_and(|it| it.members.contains(&self.processes[at.0].peer))
        })
    }

    /// Whether all replicas of a group have the same applied index and, in a stream, message count.
    pub(super) fn replicas_agree(&self, group: GroupId) -> bool {
        match self.groups[group.0 as usize] {
            GroupKind::Plain => {
                let machine = |at: &Machine| self.processes[at.0].machines.get(&group);
                let machines: Vec<_> = self.members_of(group).iter().map(machine).collect();
                // A state machine sees the index of a record without entries only in a snapshot.
                let applied = |at| Some(self.status(at, group)?.applied);
                let applied: BTreeSet<_> =
                    self.members_of(group).into_iter().map(applied).collect();
                let is_level = applied.len() == 1;
                machines.windows(2).all(|pair| match (pair[0], pair[1]) {
                    (Some(a), Some(b)) => {
                        a.applied() == b.applied() || is_level && a.entries() == b.entries()
                    }
                    (a, b) => a.is_none() && b.is_none(),
                })
            }
            GroupKind::Stream(_) => {
                let stand = |at: &Machine| self.applied_and_stored(*at, group);
                let stands: Vec<_> = self.members_of(group).iter().map(stand).collect();
                stands.windows(2).all(|pair| pair[0] == pair[1])
            }
            GroupKind::Consumer(_) => {
                let applied = |at: &Machine| Some(self.status(*at, group)?.applied);
                let applied: Vec<_> = self.members_of(group).iter().map(applied).collect();
                applied.windows(2).all(|pair| pair[0] == pair[1])
            }
            // Its only state is its log, which other rules check.
            GroupKind::Meta(_) => true,
        }
    }

    /// Describes the state of every replica, to explain why a cluster does not settle.
    pub fn describe_stand(&self) -> String {
        let mut lines = Vec::new();
        for group in self.groups() {
            if self.harm(group) > Harm::None || !self.operator.absent.is_empty() {
                let verdict = if self.needs_rescue(group) {
                    "needs a rescue"
                } else {
                    "must recover by itself"
                };
                let members: Vec<_> = self.voters(group).iter().map(|at| at.to_string()).collect();
                lines.push(format!(
                    "  group {group}, {} on {}, {verdict}",
                    self.numbers.name(group),
                    members.join(" ")
                ));
            }
            for machine in self.machines() {
                let status = self.status(machine, group);
                let log = self.disks[machine.0].log(group);
                let log = log.map(|log| (log.base().get(), log.last().get()));
                let stand = status.map_or("is down".into(), |status| {
                    let impaired =
                        if status.standing == RecoveryStatus::Whole { "" } else { "impaired " };
                    let role =
                        status.aside.or(status.role.map(|role| format!("{impaired}{role:?}")));
                    format!(
                        "{} in term {}, applied {}, committed {}, log {log:?}",
                        role.unwrap_or("opening".into()),
                        status.term,
                        status.applied,
                        status.commit
                    )
                });
                let store = self.disks[machine.0].store(group);
                let store = store.and_then(|store| Some((store.mark()?, store.messages().len())));
                let store = store.map_or(String::new(), |(mark, messages)| {
                    let (applied, first, last) = (mark.applied, mark.first, mark.last);
                    format!(", store {first}..={last} with {messages} messages, applied {applied}")
                });
                let process = &self.processes[machine.0];
                let health = process
                    .node
                    .as_ref()
                    .and_then(|it| it.health(group, process.clock.shows(self.now)));
                let health = health.map_or(String::new(), |health| format!("; {health}"));
                lines.push(format!("  {machine} {group}: {stand}{store}{health}"));
            }
        }
        let unfinished: Vec<_> = self.clients.iter().map(|client| client.unfinished()).collect();
        lines.push(format!("  requests of clients without an answer: {unfinished:?}"));
        lines.join("\n")
    }
}
