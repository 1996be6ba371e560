//! Tracks the role that each process last reported, for several checkers.

use std::collections::BTreeMap;

use jetwake::command::{Report, Role};
use jetwake::ids::{GroupId, PeerId, Term};

use super::{Scene, Seen};
use crate::network::Machine;

/// A process's last reported role in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) role: Role,
    pub(super) term: Term,
    pub(super) leader: Option<PeerId>,
    incarnation: u32,
}

#[derive(Debug, Default)]
pub(super) struct Roles(BTreeMap<(Machine, GroupId), Part>);

impl Roles {
    pub(super) fn learn(&mut self, machine: Machine, seen: &Seen<'_>, scene: &Scene<'_>) {
        match seen.report() {
            Some((group, &Report::Role { role, term, leader })) => {
                let incarnation = scene.incarnations[machine.0];
                self.0.insert((machine, group), Part { role, term, leader, incarnation });
            }
            Some((group, Report::StoodAside(_))) => {
                self.0.remove(&(machine, group));
            }
            _ => {}
        }
    }

    /// The last report of the current process on a machine.
    pub(super) fn of(&self, machine: Machine, group: GroupId, scene: &Scene<'_>) -> Option<Part> {
        let part = self.0.get(&(machine, group)).copied();
        part.filter(|part| part.incarnation == scene.incarnations[machine.0])
    }

    /// The term in which a process is the leader.
    pub(super) fn leads(
        &self,
        machine: Machine,
        group: GroupId,
        scene: &Scene<'_>,
    ) -> Option<Term> {
        let part = self.of(machine, group, scene)?;
        (part.role == Role::Leader).then_some(part.term)
    }
}
