//! What a replica remembers of a parting of its group's history, and the conflict that it waits in.
//!
//! None of this is stored. After a restart only the elections in the logs prove anything, and any doubt is a conflict.

use alloc::boxed::Box;
use alloc::vec::Vec;
use alloc::{format, vec};

use super::{Census, Member, Surroundings};
use crate::command::{Conflict, HistoryEnd, Report};
use crate::event::{Damage, Impairment};
use crate::ids::{PeerId, Sequence, Term};
use crate::internal::context::Context;
use crate::raft::{LostState, Position};
use crate::recovery::Incarnation;
use crate::recovery::conflict::{has_served_too, rival_leader};
use crate::recovery::facts::Findings;
use crate::time::Time;
use crate::wire::control::recovery::{Condition, LogPoint, Replica};

/// What a replica in conflict says in the log and in its health.
pub(crate) const CONFLICT: &str = "this replica may have acknowledged writes that the \
    serving replicas lack, so it keeps its data and serves nothing: run `jetwake rescue` to choose";

#[derive(Debug, Default)]
pub(super) struct Divergence {
    /// See [`Provenance::kept`](crate::wire::control::recovery::Provenance::kept).
    kept: Option<LogPoint>,
    /// The last writes of the other replicas, as the census before this one's rescue saw them.
    overruled: Vec<(PeerId, LogPoint)>,
    /// See [`Disk::is_bypassed`](crate::recovery::facts::Disk::is_bypassed).
    is_bypassed: bool,
    /// Whether the replica led until it was cut, so that it has every record of its incarnation.
    is_cut: bool,
    /// The time until which the replica says that it has served.
    has_served_until: Time,
    /// Whether it was the leader then.
    has_led: bool,
    /// The time since which a rival history is known to serve.
    rival_since: Option<Time>,
    /// The leader of that history, once the conflict is certain.
    conflict: Option<PeerId>,
}

impl From<Position> for LogPoint {
    fn from(Position { index, term }: Position) -> Self {
        Self { term, index }
    }
}

impl Divergence {
    pub(super) fn of(member: &mut Member) -> &mut Self {
        member.divergence.get_or_insert_with(Box::default)
    }

    pub(super) const fn is_conflict(&self) -> bool {
        self.conflict.is_some()
    }

    /// Whether a rival serves, and the proof that ends the doubt may still come.
    pub(super) const fn is_undecided(&self) -> bool {
        self.rival_since.is_some() && self.conflict.is_none()
    }

    pub(super) const fn is_bypassed(&self) -> bool {
        self.is_bypassed
    }

    /// Adds what this replica can prove to its state, which goes to `recipient`.
    pub(super) fn state_in(&self, replica: &mut Replica, recipient: PeerId, now: Time) {
        let past = &mut replica.provenance;
        if now < self.has_served_until {
            past.has_served = true;
            past.leads |= self.has_led && replica.condition != Condition::Intact;
        }
        if replica.condition == Condition::Intact {
            past.kept = self.kept;
            past.overruled =
                self.overruled.iter().find(|(peer, _)| *peer == recipient).map(|(_, end)| *end);
        }
    }

    /// Notes whether restored servers have gone on without this replica while it was intact.
    pub(super) const fn set_bypassed(&mut self, is_bypassed: bool) {
        self.is_bypassed = is_bypassed;
    }

    /// Notes whether this replica goes on from a restored log that is a part of its witness's history.
    pub(super) fn note_restore(member: &mut Member, is_known: bool) {
        let kept = is_known.then(|| member.raft.log().writes().inherited().into());
        *Self::of(member) = Self { kept, ..Self::default() };
    }

    pub(super) const fn note_cut(&mut self) {
        self.is_cut = true;
    }

    /// Notes the states from which this replica begins a rescue.
    pub(super) fn note_rescue(
        member: &mut Member,
        context: &mut Context<'_>,
        found: &Findings<'_>,
    ) {
        let has_consent = found.has_consent || found.is_chosen;
        let is_cut = Self::of(member).is_cut;
        let own = found.replicas.get(&member.raft.me());
        let has_all = |own: &&Replica| {
            own.is_complete
                && !own.is_term_assumed
                && (own.condition != Condition::Forked || is_cut)
        };
        let whole_through =
            own.filter(has_all).map(|own| LogPoint { term: own.last_term, index: own.last_index });
        let kept = own.filter(|_| has_consent).map(|_| whole_through.unwrap_or_default());
        // A rescue that needs no consent loses nothing of its own history, but says nothing of another.
        let is_overruled = |other: &Replica| {
            has_consent || other.condition != Condition::Forked || other.provenance.is_declared
        };
        let overruled = found.replicas.iter().filter(|(_, other)| is_overruled(other));
        let overruled = overruled.map(|(peer, other)| (*peer, other.provenance.written));
        *Self::of(member) = Self { kept, overruled: overruled.collect(), ..Self::default() };
        if whole_through.is_none() {
            member.raft.withdraw_elections(context);
        }
    }

    /// Enters or leaves a conflict after a round of the census, and stops a rival that must not go on.
    pub(super) fn review(
        census: &Census,
        member: &mut Member,
        context: &mut Context<'_>,
        around: &Surroundings<'_>,
    ) {
        let found = census.findings(context.now, context.timers);
        let facts = member.facts(around, &context.common.cluster);
        let rival = rival_leader(&facts, &found);
        if found.is_chosen || rival.is_some() && has_served_too(&facts, &found) {
            contest(member, context, &found);
        }
        if rival.is_none() && member.divergence.is_none() {
            return;
        }
        let this = Self::of(member);
        this.rival_since = rival.and(this.rival_since.or(Some(context.now)));
        // The response with the proof may come from another server than the leader.
        let grace = context.timers.heartbeat;
        let is_certain = this.rival_since.is_some_and(|since| context.now.since(since) >= grace);
        let before = core::mem::replace(&mut this.conflict, rival.filter(|_| is_certain));
        if let (None, Some(leader)) = (before, this.conflict) {
            this.is_bypassed = false;
            enter_conflict(member, context, &found, leader);
        }
    }
}

impl Member {
    /// The leader of the history with which this replica is in conflict.
    pub(crate) fn conflict(&self) -> Option<PeerId> {
        self.divergence.as_ref()?.conflict.filter(|_| self.census.is_some())
    }

    /// Whether it is in conflict with a history in which this server has an intact replica.
    pub(crate) fn is_in_conflict_with(&self, server: PeerId) -> bool {
        let state = |peer| self.census()?.replicas.get(&peer);
        self.conflict().and_then(state).zip(state(server)).is_some_and(|(leader, other)| {
            other.condition == Condition::Intact
                && Incarnation::of(other.term) == Incarnation::of(leader.term)
        })
    }

    /// Withdraws the proof that a rescue or restore has kept everything. An absent replica may have the
    /// only copy of a message that this one has given up since.
    pub(crate) fn gave_up_messages(&mut self, context: &mut Context<'_>) {
        self.raft.withdraw_elections(context);
        if let Some(parted) = &mut self.divergence {
            parted.kept = Some(LogPoint::default());
        }
    }

    /// Impairs a replica that has met another history.
    pub(super) fn fence(
        &mut self,
        context: &mut Context<'_>,
        around: &Surroundings<'_>,
        lost: LostState,
        found: Vec<Damage>,
    ) {
        let has_served = self.takes_writes(around, context.now, context.timers);
        let has_led = self.raft.leader() == Some(self.raft.me());
        let parted = Divergence::of(self);
        parted.kept = None;
        parted.overruled.clear();
        if has_served {
            parted.has_served_until = context.now + context.timers.lost_quorum;
            parted.has_led = has_led;
        }
        self.raft.fence(context, lost, found);
    }

    /// Takes an operator's consent to give this replica up for the serving history.
    pub(crate) fn give_up(&mut self, context: &mut Context<'_>) {
        let what = "an operator has chosen the serving history";
        let consent = Damage::of_replica(Impairment::EXPENDABLE, what);
        self.raft.fence(context, LostState::Everything, vec![consent]);
        self.start_census(context).verify(context, None);
    }

    /// Handles a rival's demand that the replicas of this term's incarnation stop.
    pub(crate) fn contested(
        &mut self,
        context: &mut Context<'_>,
        around: &Surroundings<'_>,
        by: &str,
        term: Term,
    ) {
        let raft = &self.raft;
        let is_meant = Incarnation::of(term) == Incarnation::of(raft.term());
        // An only replica would go on by itself.
        let is_only = around.assignment.is_some_and(|assignment| assignment.servers == [raft.me()]);
        if is_meant
            && !is_only
            && raft.is_intact()
            && !raft.is_opening()
            && !raft.is_survivor()
            && !self.policy.in_memory
        {
            let what = format!("{by} has another history of the group, so an operator must choose");
            *Divergence::of(self) = Divergence::default();
            let fork = Damage::of_replica(Impairment::FORKED, what);
            self.raft.fence(context, LostState::Everything, vec![fork]);
        }
    }
}

/// Tells the intact replicas of every other history to stop.
fn contest(member: &Member, context: &mut Context<'_>, found: &Findings<'_>) {
    let me = member.raft.me();
    let Some(own) = found.replicas.get(&me) else { return };
    for (peer, other) in found.replicas {
        if other.condition == Condition::Intact && own.has_parted_from(other) {
            member.contest(context.out, *peer, other.term);
        }
    }
}

fn enter_conflict(
    member: &mut Member,
    context: &mut Context<'_>,
    found: &Findings<'_>,
    leader: PeerId,
) {
    let end_of = |peer| {
        let replica = found.replicas.get(&peer).cloned().unwrap_or_default();
        let sequence = replica.stream.map(|messages| Sequence::new(messages.last));
        HistoryEnd { index: replica.last_index, sequence }
    };
    let conflict = Conflict { own: end_of(member.raft.me()), serving: end_of(leader), leader };
    if !member.raft.recovery().is_forked() {
        // No leader of its own incarnation may bring it back into service.
        let fork =
            Damage::of_replica(Impairment::FORKED, "the group was rescued without this replica");
        member.raft.fence(context, LostState::Everything, vec![fork]);
    }
    context.out.report(member.id, Report::Conflict(conflict));
    context.out.report(member.id, Report::Stuck(CONFLICT.into()));
}
