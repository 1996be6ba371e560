//! Performs the commands with which a node replaces a replica, or brings a copy back.

use jetwake::command::{Command, PageOperation};
use jetwake::event::{AsideCopy, Event};
use jetwake::ids::{GroupId, GroupName, Index, Sequence};
use jetwake::time::Time;

use super::losses::Harm;
use super::{Cluster, Due, POLL_INTERVAL};
use crate::checkers::Seen;
use crate::network::Machine;
use crate::record::Kind;

impl Cluster {
    /// Performs [`Command::SetAside`].
    pub(super) fn set_aside(&mut self, machine: Machine, group: GroupId) {
        self.coverage.count("replicas set aside");
        self.log(machine, group, |_| Kind::Wrote("sets its data aside".into()));
        self.note_set_aside(machine, group);
        if self.assigned.meta == Some(group) {
            self.assigned.forgetful.insert(machine);
        }
        self.disks[machine.0].set_aside(group, self.numbers.name(group));
        self.disks[machine.0].begin(group);
        self.ledger.lost(machine, group, Index::new(1), true);
        self.begin_reopening(machine, group);
    }

    /// Performs [`Command::CutStream`].
    pub(super) fn cut_stream(&mut self, machine: Machine, name: GroupName, after: Sequence) {
        let group = self.numbers.of(&name);
        self.coverage.count("mirrors cut");
        self.log(machine, group, |_| Kind::Wrote(format!("cuts its messages after {after}")));
        self.disks[machine.0].cut_stream(group, name, after);
    }

    /// Performs [`Command::SetAsideIfWritten`].
    pub(super) fn set_aside_if_written(&mut self, machine: Machine, name: GroupName, since: Time) {
        let Some(group) = self.numbers.find(&name) else { return };
        let disk = &mut self.disks[machine.0];
        let mark = disk.store(group).and_then(|it| it.mark());
        if mark.is_some_and(|it| it.last_time >= since.as_timestamp()) {
            disk.set_aside(group, name);
            self.ledger.lost(machine, group, Index::new(1), true);
        }
    }

    /// Performs [`Command::SetAsideUnassigned`].
    pub(super) fn set_aside_unassigned(&mut self, machine: Machine, assigned: &[GroupName]) {
        for group in Vec::from_iter(self.disks[machine.0].groups()) {
            let name = self.numbers.name(group);
            let is_open = (group.0 as usize) < self.setup.groups.len()
                || self.processes[machine.0].roles.contains_key(&group);
            if !is_open && !assigned.contains(&name) {
                self.coverage.count("unassigned replicas set aside");
                self.log(machine, group, |_| Kind::Wrote("sets its unassigned data aside".into()));
                self.note_set_aside(machine, group);
                self.note_moved(machine, group);
                self.disks[machine.0].set_aside(group, name);
                self.ledger.lost(machine, group, Index::new(1), true);
            }
        }
    }

    /// Performs [`Command::ListCopies`].
    pub(super) fn list_copies(&mut self, machine: Machine) {
        if !self.has_engines() {
            self.schedule_event(self.now, machine, Event::Copies(self.disks[machine.0].copies()));
        }
    }

    /// Performs [`Command::Reinstate`].
    pub(super) fn reinstate(&mut self, machine: Machine, copy: &AsideCopy) {
        let group = self.numbers.of(&copy.group);
        self.coverage.count("copies reinstated");
        self.log(machine, group, |_| Kind::Wrote(format!("reinstates {}", copy.name)));
        self.disks[machine.0].reinstate(group, copy);
        self.read_closed_group(machine, group);
        self.recount_log(machine, group);
        self.worsen(group, Harm::Lossy);
    }

    /// Performs [`Command::Reopen`].
    pub(super) fn begin_reopening(&mut self, machine: Machine, group: GroupId) {
        self.close_group(machine, group);
        self.perform_page(machine, Command::Page { group, operation: PageOperation::Forget });
        if !self.has_engines() {
            let is_earlier =
                |due: &Due| matches!(due, Due::Disk { machine: at, .. } if *at == machine);
            self.reopen_at(self.agenda.last_at(is_earlier).unwrap_or(self.now), machine, group);
        }
    }

    fn reopen_at(&mut self, at: Time, machine: Machine, group: GroupId) {
        self.agenda
            .put(at, Due::Reopen { machine, incarnation: self.incarnations[machine.0], group });
    }

    /// Completes [`Command::SetAside`] or [`Command::Reopen`], after the group's earlier writes.
    pub(super) fn reopen(&mut self, machine: Machine, group: GroupId) {
        // A node closes an assigned group at once, and its successor has the same global id.
        if group.0 as usize >= self.setup.groups.len() {
            return;
        }
        if !self.has_engines() && self.disks[machine.0].is_writing(group) {
            return self.reopen_at(self.now + POLL_INTERVAL, machine, group);
        }
        let disk = self.disks[machine.0].reopened(group);
        self.observe(machine, &Seen::Started { group });
        self.deliver(machine, Event::Opened { group, disk });
    }
}
