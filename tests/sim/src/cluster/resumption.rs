//! Puts the rules that assume a single history back in force after a group's loss.
//!
//! Invariant: the state of one leader is taken as given, and everything after it is checked. The
//! rules of `survival` judge that state itself. Nothing here affects the faults of a run.

use jetwake::command::{Command, LogChange, Report, Role};
use jetwake::config::GroupKind;
use jetwake::ids::{GroupId, Index, Term};

use super::Cluster;
use crate::checkers::{Checkers, Scene, Seen, Sight};
use crate::coverage::waived;
use crate::ledger;
use crate::network::Machine;
use crate::numbers::Member;
use crate::record::Kind;
use crate::records::{self, INCARNATION_SHIFT};
use crate::reference::Reference;

/// The history of a group since its last loss.
#[derive(Debug)]
pub(super) struct Resumed {
    incarnation: u64,
    /// The term of the leader with which it began.
    term: Term,
    checkers: Checkers,
}

impl Cluster {
    /// Whether a loss has suspended the rules that assume a single history.
    pub(super) fn is_exempt(&self, group: GroupId) -> bool {
        self.is_lossy(group) && !self.resumed.contains_key(&group)
    }

    /// Whether a replica belongs to the history that the checkers follow.
    pub(super) fn is_followed(&self, machine: Machine, group: GroupId) -> bool {
        let is_current = |it: &Resumed| it.incarnation == self.incarnation(machine, group);
        !self.is_lossy(group)
            || self.resumed.get(&group).is_some_and(is_current)
                && !self.may_be_of_other_branch(machine, group)
    }

    /// Ends the history that the checkers follow.
    pub(super) fn suspend_rules(&mut self, group: GroupId) {
        if !self.is_exempt(group) {
            self.coverage.count(waived::SUSPENDED);
            self.suspend_promises(group);
            self.histories[group.0 as usize].suspend();
            self.resumed.remove(&group);
        }
    }

    /// Begins a new history for each exempt group that has recovered under this node.
    pub(super) fn resume_rules(&mut self, machine: Machine, node: &Member) {
        for group in (0..self.groups.len() as u32).map(GroupId) {
            if self.is_exempt(group) {
                self.resume_group(machine, node, group);
            }
        }
    }

    fn led_term(&self, machine: Machine, group: GroupId) -> Option<Term> {
        let (role, term, _) = self.processes[machine.0].roles.get(&group)?;
        (*role == Role::Leader).then_some(*term)
    }

    /// The applied index of a leader that has no rival, and whose log is intact.
    fn recovered_at(&self, leader: Machine, node: &Member, group: GroupId) -> Option<Index> {
        let term = self.led_term(leader, group)?;
        let is_rival = |at: Machine| {
            let vote = self.disks[at.0].log(group).and_then(|log| log.vote());
            at != leader
                && (self.led_term(at, group).is_some() || vote.is_some_and(|it| it.term > term))
        };
        let status = node.status(group)?;
        let disk = &self.disks[leader.0];
        // A model could not follow a member that has skipped the leader's next records.
        let is_ahead = |at: Machine| {
            self.disks[at.0].log(group).is_some_and(|it| it.snapshot_index() > status.applied)
        };
        let is_going_back = self.losses[group.0 as usize]
            .went_back_after
            .is_some_and(|end| status.applied <= end || status.applied < status.last.index);
        // Clients may know the effects of an earlier leader's records, which are no news.
        let next = disk.log(group)?.record(status.applied.next()).and_then(ledger::read);
        let has_inherited = next.is_some_and(|(_, record)| record.term < term);
        let has_recovered = !is_going_back
            && !has_inherited
            && !self.assigned.gone.contains(&group)
            && !self.may_be_forked(group)
            && self.losses[group.0 as usize].blind_founder.is_none()
            && !self.machines().into_iter().any(is_rival)
            && !self.machines_of(&status.members).into_iter().any(is_ahead)
            && disk.says_whole(group)
            && disk.durable_log(group)?.is_sound()
            && status.applied.get() >> INCARNATION_SHIFT == term.get() >> INCARNATION_SHIFT
            && status.processed == status.applied;
        has_recovered.then_some(status.applied)
    }

    /// The model of a stream that continues from a replica. The node must have found all of the
    /// store's damage, because until then its limits count the unreadable messages.
    fn model_of(&self, machine: Machine, group: GroupId) -> Option<Reference> {
        let GroupKind::Stream(config) = &self.groups[group.0 as usize] else { return None };
        let disk = &self.disks[machine.0];
        let store = disk.store(group)?;
        let process = (machine, self.incarnations[machine.0]);
        let found = self.losses[group.0 as usize].found_unreadable.get(&process);
        let found = found.map_or(&[][..], Vec::as_slice);
        let mut unreadable = store.messages().keys().filter(|at| store.is_lost(**at));
        if !unreadable.all(|at| found.iter().any(|range| range.contains(at))) {
            return None;
        }
        self.reference(group)?.continued_from(config, store, disk.log(group)?.base())
    }

    fn resume_group(&mut self, leader: Machine, node: &Member, group: GroupId) -> Option<()> {
        let applied = self.recovered_at(leader, node, group)?;
        if self.reference(group).is_some() {
            self.histories[group.0 as usize].reference = Some(self.model_of(leader, group)?);
        }
        let term = self.led_term(leader, group)?;
        self.ledger.resume(group, applied, term, self.disks[leader.0].log(group)?);
        self.consumer_floors.resume(group, applied);
        self.losses[group.0 as usize].went_back_after = None;
        self.end_fork(group);
        let incarnation = self.incarnation(leader, group);
        let checkers = Checkers::of_one_history(&self.setup.limits);
        self.resumed.insert(group, Resumed { incarnation, term, checkers });
        for machine in self.machines() {
            self.introduce(machine, group);
        }
        self.resume_clients(leader, group);
        self.resume_promises(leader, node, group);
        self.coverage.count("groups checked again after a loss");
        self.log(leader, group, |_| {
            Kind::Reported(format!("every rule applies again after record {applied}"))
        });
        Some(())
    }

    /// The term with which the followed history began: zero without a loss, `None` while exempt.
    pub(super) fn followed_since(&self, group: GroupId) -> Option<Term> {
        if !self.is_lossy(group) {
            return Some(Term::ZERO);
        }
        self.resumed.get(&group).map(|resumed| resumed.term)
    }

    /// Continues the checks of the responses to clients from what a leader has.
    fn resume_clients(&mut self, leader: Machine, group: GroupId) {
        let destroyed = &self.losses[group.0 as usize].destroyed;
        let mut held = Vec::new();
        if let Some(store) = self.disks[leader.0].store(group) {
            for (sequence, bytes) in store.messages() {
                // The stream could not know the id of a message that a former member has brought back.
                let counts = !store.is_lost(*sequence) && !destroyed.contains(sequence);
                let id = records::stream_message(bytes).and_then(|message| message.message_id());
                held.extend(id.filter(|_| counts).map(|id| (id, Some(*sequence))));
            }
        }
        if let Some(machine) = self.processes[leader.0].machines.get(&group) {
            held.extend(
                machine.entries().keys().map(|id| (bytes::Bytes::copy_from_slice(id), None)),
            );
        }
        self.histories[group.0 as usize].resume(held.into_iter());
        self.reader.forget(group);
    }

    /// Tells new checkers a replica's vote and role. They cannot judge an election before their time.
    fn introduce(&mut self, machine: Machine, group: GroupId) {
        if let Some(vote) = self.disks[machine.0].durable_log(group).and_then(|log| log.vote()) {
            let change = &LogChange::TermAndVote(vote);
            self.see_resumed(machine, group, &Seen::Durable { group, change });
        }
        if let Some(&(role, term, leader)) = self.processes[machine.0].roles.get(&group) {
            let report = Report::Role { role, term, leader };
            let command = Command::Report { group: Some(group), report };
            self.see_resumed(machine, group, &Seen::Commanded(&command));
        }
    }

    /// Passes an observation to the checkers of its group's new history, or without a group to all.
    pub(super) fn observe_resumed(
        &mut self,
        machine: Machine,
        of: Option<GroupId>,
        seen: &Seen<'_>,
    ) {
        let groups = self.resumed.keys().copied().filter(|it| of.is_none_or(|of| of == *it));
        for group in groups.collect::<Vec<_>>() {
            for (rule, what) in self.see_resumed(machine, group, seen) {
                self.violate(rule, what);
            }
        }
    }

    fn see_resumed(
        &mut self,
        machine: Machine,
        group: GroupId,
        seen: &Seen<'_>,
    ) -> Vec<(&'static str, String)> {
        // An emptied replica has no incarnation yet, but the checkers must forget its past.
        let counts = match seen.sight() {
            Sight::Started => true,
            // A census may permit a forked replica to vote.
            Sight::Answers | Sight::Durable => self
                .resumed
                .get(&group)
                .is_some_and(|it| it.incarnation == self.incarnation(machine, group)),
            _ => self.is_followed(machine, group),
        };
        let scene = Scene {
            peers: &self.peers,
            disks: &self.disks,
            incarnations: &self.incarnations,
            ledger: &self.ledger,
            inboxes: &self.inboxes,
        };
        // A vote of an earlier term may leave its node late.
        let vote = match seen {
            Seen::Commanded(Command::Send { subject, payload, .. }) => {
                self.inboxes.of_votes(subject).and_then(|_| records::vote_response(payload))
            }
            _ => None,
        };
        let resumed = self
            .resumed
            .get_mut(&group)
            .filter(|it| counts && vote.is_none_or(|vote| vote.term >= it.term));
        resumed.map(|it| it.checkers.see(machine, seen, &scene)).unwrap_or_default()
    }
}
