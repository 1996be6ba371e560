//! The type that owns Raft and its recovery. A node runs one for each group.
//!
//! Invariant: only this module changes the phase, and each change reaches Raft in a [`Mandate`].

use alloc::boxed::Box;
use alloc::format;

use super::census::Census;
use super::divergence::{CONFLICT, Divergence};
use super::halted::Halt;
use super::{Action, Surroundings, send};
use crate::command::LogChange;
use crate::event::RecoveryStatus;
use crate::ids::{GroupId, Index, PeerId};
use crate::internal::cluster_facts::ClusterFacts;
use crate::internal::context::Context;
use crate::raft::{Health, Mandate, Raft, Rescue};
use crate::recovery::decide::rescues_itself;
use crate::recovery::{Company, Incarnation, Phase, Policy};
use crate::time::Time;
use crate::wire::control::recovery::{Condition, Replica, Step};

/// One member of one group. It knows no state machine: its owner shows it its [`Surroundings`], and
/// performs its [`Action`]s.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) raft: Raft,
    pub(super) id: GroupId,
    pub(super) policy: Policy,
    phase: Phase,
    /// As of the last step.
    pub(super) company: Company,
    /// Whether it must not campaign, because a rescue may have superseded it.
    pub(super) awaits_census: bool,
    /// The state of the other replicas, while the group has no leader.
    pub(super) census: Option<Box<Census>>,
    pub(super) halt: Halt,
    /// `None` unless the group's history has parted.
    pub(super) divergence: Option<Box<Divergence>>,
    /// The number of the last rollback that it has responded to.
    pub(super) reviewed: u64,
    /// Whether a consumer remembers sequences of this empty stream, which must then not start again.
    pub(crate) is_outlived: bool,
    /// Whether the group was opened with this member alone.
    pub(crate) is_configured_alone: bool,
    /// The time until which servers may still join again after a rescue, and keep their replicas.
    pub(crate) rejoins_until: Time,
}

/// What the owner may ask.
impl Member {
    pub(crate) fn new(id: GroupId, raft: Raft, is_configured_alone: bool) -> Self {
        Self {
            raft,
            id,
            policy: Policy::default(),
            phase: Phase::default(),
            company: Company::default(),
            awaits_census: false,
            census: None,
            halt: Halt::default(),
            divergence: None,
            reviewed: 0,
            is_outlived: false,
            is_configured_alone,
            rejoins_until: Time::ZERO,
        }
    }

    pub(crate) const fn takes_census(&self) -> bool {
        self.policy.takes_census
    }

    pub(crate) const fn phase(&self) -> Phase {
        self.phase
    }

    pub(crate) fn census(&self) -> Option<&Census> {
        self.census.as_deref()
    }

    /// The time of the census's next round. Raft has its own deadline.
    pub(crate) fn next_round(&self) -> Option<Time> {
        self.census().map(Census::deadline)
    }

    /// Whether a rescue has ended this server's membership in a configured group, and it asks to be added.
    pub(crate) fn rejoins(&self) -> bool {
        self.census().is_some_and(|census| census.rejoins)
    }

    /// The best survivor, if the group needs a rescue.
    pub(crate) fn survivor(&self) -> Option<PeerId> {
        self.census().filter(|_| self.phase == Phase::Stuck)?.survivor()
    }

    /// Whether an operator may have the group go on from this replica.
    pub(crate) fn can_be_chosen(&self, around: &Surroundings<'_>) -> bool {
        self.survivor().or(self.conflict()).is_some() && self.describe(around).has_records()
    }

    /// Whether a replica with a leader has told the census of members that do not include this server.
    pub(crate) fn is_left_out(&self) -> bool {
        let mut replicas = self.census().into_iter().flat_map(|census| census.replicas.values());
        self.raft.leader().is_none()
            && replicas.any(|other| other.has_leader && !other.members.contains(&self.raft.me()))
    }

    /// Whether a removed replica must stay until it meets a leader that has gone on from its history, or
    /// until a census has it assigned again.
    pub(crate) fn doubts_removal(&self, around: &Surroundings<'_>, cluster: &ClusterFacts) -> bool {
        let own = Incarnation::of(self.raft.term());
        // A replica that meets a later incarnation yields to it, or is in conflict.
        let confirms = |it: &Replica| {
            it.serves() && (Incarnation::of(it.term) <= own || !self.raft.is_intact())
        };
        self.has_missed_removal(around, cluster)
            && !self.census().is_some_and(|census| census.replicas.values().any(confirms))
    }

    /// Whether the replica was removed while it was closed or cut off, and may be needed again.
    #[inline]
    pub(super) fn has_missed_removal(
        &self,
        around: &Surroundings<'_>,
        cluster: &ClusterFacts,
    ) -> bool {
        let facts = self.facts(around, cluster);
        self.raft.leader().is_none()
            && facts.may_be_needed_again()
            && (!around.had_leader || facts.disk.is_member)
    }

    /// Adds to Raft's health that an operator is needed.
    pub(crate) fn explain(&self, health: Health) -> Health {
        if self.conflict().is_some() {
            Health::Stuck(format!("conflict: {CONFLICT}"))
        } else if let Some(census) = self.census().filter(|_| self.survivor().is_some()) {
            Health::Stuck(format!("{health}; {}", census.why_stuck()))
        } else {
            health
        }
    }

    /// The newest incarnation that the census has seen.
    pub(crate) fn newest_incarnation(&self) -> Option<Incarnation> {
        self.census().map(Census::newest_incarnation)
    }

    /// Whether another server is still recovering its replica, or has not had time to say so.
    pub(crate) fn may_be_needed_by(&self, server: &PeerId, now: Time) -> bool {
        self.census().is_none_or(|census| {
            let state = census.replicas.get(server);
            let recovers = state.map(|of| of.condition != Condition::Intact || !of.is_complete);
            recovers.unwrap_or_else(|| census.awaits_responses(now))
        })
    }
}

/// What an operator or the server decides.
impl Member {
    /// Takes an operator's consent to a rescue from this replica, if it is the best.
    pub(crate) fn consent(&mut self, context: &mut Context<'_>) {
        self.start_census(context).consent(context);
    }

    /// Takes an operator's choice of this replica as the survivor, whatever the others have.
    pub(crate) fn choose(&mut self, context: &mut Context<'_>) {
        self.start_census(context).choose(context);
    }

    /// Finds out whether the other members have the contents that a stop would lose.
    pub(crate) fn prepare_to_stop(&mut self, context: &mut Context<'_>) {
        self.start_census(context).prepare_to_stop(context);
    }

    /// Notes that a server has connected which may have rescued the group without this one.
    pub(crate) const fn note_visitor(&mut self) {
        self.raft.sightings().note_visitor();
    }
}

/// The phase and the census.
impl Member {
    /// Changes the phase.
    pub(super) fn enter(&mut self, context: &mut Context<'_>, change: impl FnOnce(&mut Phase)) {
        change(&mut self.phase);
        self.instruct(context);
    }

    /// Notes that the group has a leader, or may elect one. That changes nothing for Raft.
    pub(super) fn get_unstuck(&mut self) {
        self.phase.get_unstuck();
    }

    /// Tells Raft what it may do.
    #[inline(always)]
    pub(super) fn instruct(&mut self, context: &mut Context<'_>) {
        let rescue = match self.phase {
            Phase::Salvaging { .. } => Some(Rescue::Salvaging),
            Phase::Renumbering => Some(Rescue::Renumbering),
            _ => None,
        };
        let Self { policy, company, awaits_census, .. } = *self;
        self.raft.permit(context, Mandate { policy, company, rescue, awaits_census });
    }

    pub(super) fn start_census(&mut self, context: &mut Context<'_>) -> &mut Census {
        self.census.get_or_insert_with(|| Box::new(Census::new(context)))
    }

    /// Starts, advances or ends the census. Call it last in each step.
    #[inline(always)]
    pub(crate) fn settle_census(
        &mut self,
        context: &mut Context<'_>,
        around: &Surroundings<'_>,
    ) -> Option<Action> {
        if !self.policy.takes_census {
            return None;
        }
        if self.raft.is_halted() {
            self.settle_halt(context, around);
            return None;
        }
        self.review_outsider(context, around);
        if self.phase == Phase::Renumbering && !self.raft.is_survivor() {
            self.enter(context, Phase::finish_rescue);
        }
        if rescues_itself(&self.facts(around, &context.common.cluster))
            && self.describe(around).exists()
        {
            return Some(Census::new(context).rescue_alone(self, context, around));
        }
        self.follow_sightings(context);
        if around.assignment.is_none() && !around.is_learner && self.raft.was_left_out() {
            self.start_census(context).rejoins = true;
        }
        self.mark_rejoining(context);

        let persists = self.census().is_some_and(|census| census.persists(context.now));
        // A member that was added at run time may have lost the record of that.
        let may_be_member = || {
            self.takes_part(around)
                || !self.raft.is_intact()
                || self.has_missed_removal(around, &context.common.cluster)
        };
        let needs_leader =
            || self.raft.leader().is_none() && !self.raft.is_opening() && may_be_member();
        if !persists && !needs_leader() {
            self.census = None;
            self.raft.sightings().forget_responses();
            self.awaits_census = false;
            self.enter(context, Phase::serve);
            return None;
        }
        let mut census = self.census.take().unwrap_or_else(|| Box::new(Census::new(context)));
        self.phase.poll();
        let action = census.advance(self, context, around);
        self.census = Some(census);
        action
    }

    /// Lets a server that has left the cluster lead only while no member on a remaining server can.
    #[inline(always)]
    fn review_outsider(&mut self, context: &mut Context<'_>, around: &Surroundings<'_>) {
        let (raft, cluster) = (&self.raft, &context.common.cluster);
        let Some(assignment) = around.assignment.filter(|_| cluster.outside_of.is_some()) else {
            return;
        };
        let mut remaining = raft.others().iter().filter(|peer| cluster.is_left_to(peer));
        let yields = if raft.leader() == Some(raft.me()) {
            // A leader that has a replacement hands over when it is removed from the group.
            let stays = raft.leads() && assignment.target.contains(&raft.me());
            stays && remaining.any(|peer| raft.keeps_up(context, *peer))
        } else {
            remaining.next().is_some() && !self.census().is_some_and(|census| census.needs_outsider)
        };
        self.raft.set_observer(context, yields);
    }

    /// Looks into the signs of other histories that Raft has seen.
    #[inline(always)]
    fn follow_sightings(&mut self, context: &mut Context<'_>) {
        // The notice interrupts the peer's campaign, which the rescue of a copy must not do.
        if let Some(peer) = self.raft.sightings().take_outdated()
            && !self.raft.recovery().is_forked()
        {
            let raft = &self.raft;
            let step = Step::Superseded { group: raft.name().as_str().into(), term: raft.term() };
            send(context.out, raft.me(), peer, step);
        }
        let has_met_outsider = !self.raft.is_opening()
            && self.raft.sightings().take_visitor()
            && context
                .common
                .cluster
                .servers
                .iter()
                .any(|server| !self.raft.members().contains(server));
        if self.raft.sightings().take_claim() || has_met_outsider {
            self.start_census(context).verify(context, None);
        }
        if let Some(leader) = self.raft.sightings().take_leader()
            && self.conflict() != Some(leader)
        {
            self.start_census(context).verify(context, Some(leader));
        }
    }

    /// Keeps the disk showing that the replica rejoins: first by its impairment, then by a status.
    #[inline(always)]
    fn mark_rejoining(&mut self, context: &mut Context<'_>) {
        let (raft, Some(census)) = (&self.raft, &mut self.census) else { return };
        let committed = raft.membership().at(raft.handed().index);
        census.rejoins &= !(raft.last_index() > Index::ZERO && committed.contains(&raft.me()));
        let marks = census.rejoins && raft.is_intact();
        if !raft.is_opening()
            && core::mem::replace(&mut census.has_marked_disk, marks) != marks
            && raft.is_intact()
        {
            let status = if marks { RecoveryStatus::Rejoining } else { RecoveryStatus::Whole };
            context.out.write(self.id, LogChange::Standing(status));
        }
    }
}
