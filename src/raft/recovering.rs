//! Applies the steps of a `Recovery` to the member's term, role and members.

use alloc::format;
use alloc::string::String;

use super::recovery::{LostState, Recovery};
use super::sightings::Sightings;
use super::{Context, Founding, LogDamage, Position, Raft, State, lend, send_to, view};
use crate::event::{Damage, Damaged, Impairment};
use crate::ids::{Index, PeerId, Term};
use crate::internal::outbox::Outbox;
use crate::recovery::Company;
use crate::subject::Subject;
use crate::wire::control::recovery::{Condition, Replica};
use crate::wire::{VoteRequest, VoteResponse};

impl Raft {
    pub(crate) const fn recovery(&self) -> &Recovery {
        &self.recovery
    }

    /// What this member has seen of other histories.
    pub(crate) const fn sightings(&mut self) -> &mut Sightings {
        &mut self.sightings
    }

    pub(crate) const fn log_damage(&self) -> LogDamage {
        LogDamage {
            is_corrupt: self.corrupt_through.is_some(),
            lost_only_end: self.lost_only_log_end,
        }
    }

    /// Whether the disk has records after this one, without a gap in their indexes.
    pub(crate) fn has_records_after(&self, index: Index) -> bool {
        (self.log.base().index..self.recovery.stored_end(&self.log).index).contains(&index)
    }

    /// Whether this member may vote, campaign and acknowledge.
    pub(crate) const fn is_intact(&self) -> bool {
        self.recovery.is_intact()
    }

    /// Whether this member could vote, or lead by itself, without hearing from a leader first.
    pub(crate) fn may_promise(&self) -> bool {
        !self.is_opening() && (self.recovery.may_vote(true) || self.is_survivor())
    }

    /// Takes the result of a census of all members: their highest term, and the end of a log with
    /// every committed record. Returns whether this member is impaired, and now votes by that end.
    pub(crate) fn vote_by(&mut self, context: &mut Context<'_>, term: Term, end: Position) -> bool {
        if self.check_term(context, term).is_err() {
            return false;
        }
        self.recovery.members_changed();
        if !self.recovery.is_blank() && self.recovery.note_term(self.me, term, &[]) {
            self.finish_probe(context, false);
        }
        self.recovery.vote_by(end)
    }

    /// Lets an impaired member without records vote for any member, once it has recovered its votes.
    pub(crate) fn vote_for_any_member(&mut self) {
        if self.last_index() == Index::ZERO && self.others().len() == 1 {
            self.recovery.vote_for_any_member();
        }
    }

    /// This member's part of a replica's state in a census.
    pub(crate) fn describe(&self) -> Replica {
        let end = self.recovery.stored_end(&self.log);
        let is_busy = self.mandate.is_salvaging() || self.is_renumbering() && self.is_intact();
        let condition = match self.state {
            State::Halted(_) => Condition::Halted,
            _ if self.is_opening() || is_busy => Condition::Busy,
            _ => self.recovery.condition(end.index),
        };
        let known = Replica { commit: self.log.commit(), ..Replica::default() };
        Replica {
            condition,
            term: self.terms.promised(),
            last_term: end.term,
            last_index: end.index,
            members: self.members().iter().collect(),
            previous_members: self.membership.before_pending(self.log.commit()).iter().collect(),
            has_leader: self.leader().is_some(),
            elections: self.elections_through(self.log.last().index),
            // The leader counts on this member only after the ack that ends its catchup.
            is_complete: self.may_lead
                && !self.leads_in_vain()
                && self.recovery.tail().is_none()
                && self.state.catchup().is_none(),
            ..self.recovery.tail().map_or(known, |tail| tail.replica(&self.log))
        }
    }

    /// Whether this node has never been a member, as far as it knows, and is missing only data that
    /// it never had. In an assigned group, any empty disk counts: the meta group may assign a replica
    /// at any time, and reports a lost disk itself.
    pub(crate) fn is_new(&self) -> bool {
        self.recovery.is_blank() && !self.was_member()
            || self.recovery.is_of_empty_disk() && (!self.was_member() || self.assigned)
    }

    /// Reports damage to data on which no vote or ack depends.
    pub(crate) fn note_damage(&mut self, context: &mut Context<'_>, damaged: Damaged) {
        context.out.report(self.group, self.recovery.note_damage(damaged));
    }

    /// Sets how the group was bootstrapped. Call before [`open`](Self::open).
    pub(crate) const fn set_founding(&mut self, founding: Founding) {
        self.founding = founding;
    }

    /// Whether the group is known to have begun during this run of the server.
    pub(crate) fn began_in_this_run(&self) -> bool {
        self.founding == Founding::New
    }

    /// Probes the members that have not reported their term. The probe is a vote request in term 0,
    /// which every member rejects with its own term.
    pub(super) fn probe_terms(&mut self, context: &mut Context<'_>) {
        let retry_at = context.now + context.timers.heartbeat;
        let probed = match self.mandate.company {
            Company::Nobody => self.membership.others().to_vec(),
            _ => self.membership.possible_others(self.log.commit()),
        };
        let Some(silent) = self.recovery.probe(retry_at, &probed) else { return };
        let responded = self.membership.others().iter().filter(|it| !silent.contains(it));
        let majority = responded.count() >= self.members().quorum();
        let joins = self.self_managed
            && self.recovery.has_lost_everything()
            && !self.membership.was_member()
            && self.is_new()
            && self.leader().is_some();
        let is_assigned_blank = self.assigned && self.recovery.is_blank();
        let is_unproven = self.mandate.policy.takes_census
            && self.mandate.company != Company::Nobody
            && !is_assigned_blank;
        if self.membership.others().is_empty() && is_unproven || self.mandate.is_salvaging() {
            // The lost records may have added members.
            return;
        }
        if silent.is_empty() || joins && majority {
            return self.finish_probe(context, !silent.is_empty());
        }
        let (term, last_index) = (Term::ZERO, Index::ZERO);
        let request = VoteRequest { term, last_term: term, last_index, candidate: self.me };
        let reply = Some(&self.subjects.vote_replies);
        context.out.push(self.subjects.to_voters(silent, reply, request.to_bytes()));
    }

    /// Notes that another member has lost its votes.
    pub(super) fn note_prober(&mut self, context: &mut Context<'_>, peer: PeerId) {
        if self.recovery.note_probe(peer) {
            self.probe_terms(context);
        }
        if let (true, State::Leader(leader)) = (self.mandate.policy.in_memory, &mut self.state) {
            leader.peers.entry(peer).or_default().has_lost_votes = true;
            let has_lost =
                |peer: &PeerId| leader.peers.get(peer).is_some_and(|it| it.has_lost_votes);
            // A successor need not have known of a pending change.
            let possible = [
                self.membership.at(self.log.last().index),
                self.membership.before_pending(self.log.commit()),
            ];
            if possible.iter().any(|it| it.iter().filter(has_lost).count() >= it.quorum()) {
                // They may have had another leader, whose sequences the census will skip.
                self.become_follower(context, None);
            }
        }
    }

    /// Handles another member's report of its term and of whether its log is empty.
    pub(super) fn term_reported(&mut self, context: &mut Context<'_>, response: VoteResponse) {
        let peer = response.peer;
        if self.recovery.is_blank() && !response.empty {
            self.not_new(context, format!("empty, but {peer} has records of the group"));
        }
        let probed = self.membership.possible_others(self.log.commit());
        if self.recovery.note_term(peer, response.term, &probed) {
            self.finish_probe(context, false);
        }
    }

    /// Handles a sign that the group has run before: an empty disk has then lost everything.
    pub(super) fn not_new(&mut self, context: &mut Context<'_>, what: String) {
        let damage = Damage { file: Impairment::EMPTY_DISK.into(), offset: None, what };
        self.recovery.impair(lend!(self, context), LostState::Everything, alloc::vec![damage]);
        if self.is_new() {
            // A node that was never a member has no damage to report.
            self.recovery.excuse_empty_disk();
        }
        self.probe_terms(context);
    }

    /// Ends the probe once every other member has reported its term or, if `by_majority`, a
    /// majority of the members.
    fn finish_probe(&mut self, context: &mut Context<'_>, by_majority: bool) {
        let (is_blank, has_leader) = (self.recovery.is_blank(), self.leader().is_some());
        if self.mandate.company == Company::AnyServer && is_blank {
            return;
        }
        let Some(promised) = self.recovery.probed_term(view!(self), has_leader) else { return };
        if promised > Term::ZERO {
            let is_newer = self.terms.current() < promised;
            // This member may have voted for any candidate in these terms. A vote for itself, which
            // is never counted, prevents a second vote. So does one that a restored disk still has.
            let stored = self.terms.hard_state();
            self.terms.claim(
                promised,
                stored.vote.filter(|_| stored.term == promised).unwrap_or(self.me),
            );
            self.terms.persist(context.out);
            if is_newer {
                self.become_follower(context, None);
            }
        }
        if self.recovery.has_lost_everything() {
            self.recovery.begin_fetching(promised, by_majority);
            self.try_finish_recovery(context);
        } else {
            // The group is new, or no records were lost.
            self.started_empty = is_blank && self.assigned && self.others().is_empty();
            if self.membership.end_probe(is_blank) {
                self.members_changed();
            }
            self.recovery.note_repaired(context.out, view!(self), self.mandate.policy.takes_census);
            self.become_intact(context);
        }
        self.campaign_early_if_preferred(context);
    }

    /// Rejects a vote request, reporting the current term and whether the log is empty.
    pub(super) fn refuse_vote(&mut self, out: &mut Outbox, to: PeerId, reply: Option<Subject>) {
        let (term, empty) = (self.terms.promised(), self.recovery.is_empty(&self.log));
        let response = VoteResponse { term, peer: self.me, granted: false, empty };
        if let Some(reply) = reply {
            self.terms.send(out, send_to(to, reply, None, response.to_bytes()));
        }
    }

    /// Finishes the recovery if every record that this member may have acknowledged is durable.
    pub(super) fn try_finish_recovery(&mut self, context: &mut Context<'_>) {
        let waits = || {
            self.receiving_snapshot() || self.is_survivor() || self.snapshots.is_missing(&self.log)
        };
        if self.recovery.has_fetched(&self.log) && self.state.is_running() && !waits() {
            self.recovery.note_repaired(context.out, view!(self), self.mandate.policy.takes_census);
            self.become_intact(context);
        }
    }

    pub(super) fn become_intact(&mut self, context: &mut Context<'_>) {
        self.recovery.finish(self.log.durable());
        self.terms.mark_intact(context.out);
        self.campaign_if_alone();
    }

    /// The last record whose local effects this disk may have lost; the effects of later records
    /// are on disk. `None` while that is unknown, or while the state machine is still missing
    /// records up to it.
    pub(crate) fn may_have_forgotten(&self) -> Option<Index> {
        self.recovery.may_have_forgotten(self.applies.dispatched())
    }
}
