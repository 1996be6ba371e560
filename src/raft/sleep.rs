//! An idle group sleeps: its leader sends no heartbeats, and no member runs a Raft timer. The pulses
//! between the nodes count as contact instead.
//!
//! Invariant: a member sleeps only while it is paired with its *partners*, and tells them whenever
//! it wakes, for any reason. So no member sleeps on while its partner is awake, restarted or silent.
//! Sleep only withholds heartbeats and campaigns, so safety does not depend on it.

use alloc::boxed::Box;

use super::failover::short_timeout;
use super::{Context, Health, Raft, State, Status};
use crate::canary::inject_bug;
use crate::ids::{Index, PeerId, Term};
use crate::internal::contacts::Contacts;
use crate::time::{Duration, Time};
use crate::wire::control::SleepChange;

/// The heartbeat intervals without a record that a leader waits before it sleeps.
const IDLE_BEATS: u8 = 2;

/// The state of a sleeping member.
#[derive(Debug)]
pub(super) struct Sleep {
    at: (Term, Index),
    /// A follower's leader, or a leader's followers except those that are down.
    partners: Box<[PeerId]>,
}

impl Raft {
    pub(crate) const fn is_asleep(&self) -> bool {
        self.sleep.is_some()
    }

    /// The term and last index, if this member has nothing left to write, apply, send or await.
    fn resting_at(&self) -> Option<(Term, Index)> {
        let last = self.log.last().index;
        let rests = match &self.state {
            State::Leader(leader) => {
                self.queued_bytes() == 0
                    && self.rounds.is_idle()
                    && (leader.joining.is_none() && leader.leaving.is_none())
                    && (leader.learners.is_empty() && leader.questions.is_empty())
            }
            State::Follower(follower) => {
                follower.idle_since(last).is_some()
                    && follower.suspected_since.is_none()
                    && self.questions.is_idle()
            }
            _ => false,
        };
        let complete = self.log.commit() == last && self.log.durable() == last && self.is_current();
        let sound = self.is_intact() && self.members().contains(&self.me);
        (rests && complete && sound).then_some((self.term(), last))
    }

    /// Puts an idle leader to sleep in place of the heartbeat that is due. Each follower must have
    /// acknowledged everything, or be down.
    pub(crate) fn sleep_if_idle(&mut self, context: &mut Context<'_>) {
        let (State::Leader(leader), None) = (&self.state, &self.sleep) else { return };
        let is_due = leader.deadline().is_some_and(|(due, _)| due <= context.now);
        let was_idle = leader.idle_beats >= IDLE_BEATS && leader.beats[0] == self.last_index();
        let Some(at) = self.resting_at().filter(|_| is_due && was_idle) else { return };
        let pairs = &mut context.common.pairs;
        let is_partner = |peer: &PeerId| {
            let contact = leader.peers.get(peer).and_then(|progress| progress.idle_since(at.1));
            pairs.of(*peer).is_paired && contact >= Some(leader.last_sent)
        };
        let is_down = |peer: &PeerId| {
            let is_silent = |at| context.now.since(at) >= pairs.silence;
            let progress = leader.peers.get(peer);
            pairs.of(*peer).is_down
                && progress
                    .is_none_or(|it| it.session.is_none() && it.last_contact.is_none_or(is_silent))
        };
        if !self.others().iter().all(|peer| is_partner(peer) || is_down(peer)) {
            return;
        }
        let partners: Box<[_]> = self.others().iter().copied().filter(is_partner).collect();
        if partners.len() + 1 >= self.members().quorum() {
            for peer in &partners {
                pairs
                    .announce(*peer, SleepChange { group: self.name.clone(), asleep_at: Some(at) });
            }
            self.sleep = Some(Sleep { at, partners });
        }
    }

    /// Handles the sleep of a leader. A member that cannot join it wakes that leader.
    pub(crate) fn leader_sleeps(
        &mut self,
        context: &mut Context<'_>,
        leader: PeerId,
        at: (Term, Index),
        is_idle: bool,
    ) {
        let follows = self.leader() == Some(leader) && self.term() == at.0;
        if follows && let State::Follower(follower) = &mut self.state {
            follower.last_contact = context.now;
        }
        if follows && is_idle && self.resting_at() == Some(at) {
            self.sleep = Some(Sleep { at, partners: Box::new([leader]) });
        } else {
            self.wake(context);
            let woke = SleepChange { group: self.name.clone(), asleep_at: None };
            context.common.pairs.announce(leader, woke);
        }
    }

    /// Frees the memory that a member needs only while it is awake.
    pub(crate) fn release_memory(&mut self) {
        self.log.release_memory();
        if let State::Leader(leader) = &mut self.state {
            leader.release_memory();
        }
    }

    /// Wakes a member whose last step gave it something to do.
    pub(crate) fn wake_unless_idle(&mut self, context: &mut Context<'_>, is_idle: bool) {
        let has_changed = |sleep: &Sleep| self.resting_at() != Some(sleep.at);
        if self.sleep.as_ref().is_some_and(|sleep| !is_idle || has_changed(sleep)) {
            self.wake(context);
        }
    }

    /// Restarts the timers of a sleeping member, and tells its partners.
    pub(crate) fn wake(&mut self, context: &mut Context<'_>) {
        let Some(Sleep { partners, .. }) = self.sleep.take() else { return };
        for peer in partners {
            let woke = SleepChange { group: self.name.clone(), asleep_at: None };
            context.common.pairs.announce(peer, woke);
        }
        match &mut self.state {
            State::Leader(leader) => leader.resume_heartbeats(context),
            State::Follower(follower) => {
                // Timeouts that expired during the sleep would start all campaigns at once.
                let least = short_timeout(context) * 2;
                let silent = context.now.since(follower.last_contact);
                if !silent.is_zero() {
                    follower.timeout = follower.timeout.max(silent + least);
                }
            }
            _ => {}
        }
    }

    /// Handles the beginning or end of the pairing with another member. A leader sleeps on if that
    /// member is down and a quorum remains, so that a failure wakes only the groups that it affects.
    pub(crate) fn pairing_changed(&mut self, context: &mut Context<'_>, peer: PeerId) {
        inject_bug!(context.limits, SleepOutlivesPairing, { return });
        let (leads, quorum) = (self.leads(), self.members().quorum());
        let Some(Sleep { partners, .. }) = &mut self.sleep else { return };
        if leads && context.common.pairs.of(peer).is_down && partners.len() >= quorum {
            *partners = partners.iter().copied().filter(|partner| *partner != peer).collect();
        } else {
            self.wake(context);
        }
    }

    /// Counts the partners' pulses as contact. Call it before each step of a sleeping member.
    pub(crate) fn count_pulses(&mut self, pairs: &Contacts) {
        let Some(sleep) = &self.sleep else { return };
        for (peer, heard) in sleep.contacts(pairs) {
            match &mut self.state {
                State::Leader(leader) => {
                    if let Some(progress) = leader.peers.get_mut(&peer) {
                        progress.last_contact = progress.last_contact.max(Some(heard));
                    }
                }
                State::Follower(follower) => {
                    follower.last_contact = follower.last_contact.max(heard);
                }
                _ => {}
            }
        }
    }

    /// The [`status`](Self::status) between two steps.
    pub(crate) fn status_with(&self, pairs: &Contacts) -> Status {
        let mut status = self.status();
        if let (Some(sleep), State::Leader(_)) = (&self.sleep, &self.state) {
            for (peer, heard) in sleep.contacts(pairs) {
                let partner = status.peers.iter_mut().filter(|it| it.peer == peer);
                partner.for_each(|it| it.heard = it.heard.max(Some(heard)));
            }
            let heard =
                sleep.heard(pairs, if self.leads() { self.members().quorum() - 1 } else { 1 });
            status.quorum_heard = status.quorum_heard.max(heard);
        }
        status
    }

    /// The fault of a sleeping member whose partners are late, which [`health_at`](Self::health_at)
    /// cannot see.
    pub(crate) fn late_partners(
        &self,
        pairs: &Contacts,
        now: Time,
        too_long: Duration,
    ) -> Option<Health> {
        let (sleep, leads) = (self.sleep.as_ref()?, self.leads());
        let heard = sleep.heard(pairs, if leads { self.members().quorum() - 1 } else { 1 })?;
        let silent = Some(now.since(heard)).filter(|silent| *silent > too_long)?;
        Some(if leads { Health::NoQuorum { silent } } else { Health::LeaderSilent { silent } })
    }

    /// A partner of this sleeping member with which its node is not paired, which is a bug.
    pub(crate) fn unpaired_partner(&self, pairs: &Contacts) -> Option<PeerId> {
        self.sleep.as_ref()?.partners.iter().copied().find(|peer| !pairs.of(*peer).is_paired)
    }
}

impl Sleep {
    fn contacts(&self, pairs: &Contacts) -> impl Iterator<Item = (PeerId, Time)> {
        self.partners.iter().filter_map(|peer| Some((*peer, pairs.of(*peer).heard?)))
    }

    /// The last time at which `needed` partners had sent pulses.
    fn heard(&self, pairs: &Contacts, needed: usize) -> Option<Time> {
        let times = || self.contacts(pairs).map(|(_, heard)| heard);
        times().filter(|at| times().filter(|other| other >= at).count() >= needed).max()
    }
}
