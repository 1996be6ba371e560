//! One replica's view of the others while its group has no leader.
//!
//! Invariant: a verdict rests only on states that all held at one time, after this member started.
//! The census polls in rounds, and judges once every server that responds has repeated its state in
//! a round that began after the last change of any.

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use super::divergence::Divergence;
use super::{Action, Member, Surroundings, send};
use crate::canary::inject_bug;
use crate::command::Report;
use crate::event::{Damage, Impairment};
use crate::ids::{Index, PeerId};
use crate::internal::cluster_facts::ClusterFacts;
use crate::internal::context::Context;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::limits::Timers;
use crate::raft::{LostState, Position};
use crate::recovery::decide::{
    Action as Choice, Decision, Founding, decide, found_group, needs_outsider, plan_rescue,
};
use crate::recovery::facts::Findings;
use crate::recovery::verdict::{Remedy, Verdict};
use crate::recovery::{Facts, Incarnation, Phase};
use crate::time::{Duration, Time};
use crate::wire::control::recovery::{Condition, Poll, Replica, Step};

/// The rounds in one heartbeat interval while the states change, and the number of such rounds.
const QUICK_ROUNDS: u32 = 4;
const MIN_PAUSE: Duration = Duration::from_millis(1);

/// What a stuck group says in the log and in its health.
const STUCK: &str = "the group cannot elect a leader: start its missing \
    servers, or run `jetwake rescue` if their data is lost";
/// The same if every server has responded.
const LOST: &str = "the group cannot elect a leader, because its servers have lost data: \
    run `jetwake rescue` to continue from what survives";
/// The same after a declared restore that no replica can continue by itself.
const IN_DOUBT: &str = "the restored replicas may be of different histories, so the group \
    waits: run `jetwake rescue` to choose";
/// The same for a group that might go on if its servers knew their assignments.
const AWAITS_META: &str = "the group waits until its servers have caught up with the meta group: \
    `jetwake rescue` shows why";

/// The state of a census.
#[derive(Debug)]
pub(crate) struct Census {
    /// The last time at which any replica was known to have a leader.
    led_at: Time,
    next_round: Time,
    /// A poll's nonce is this random number plus its round.
    nonce: u64,
    round: u64,
    pub(crate) replicas: SortedMap<PeerId, Replica>,
    /// The newest response of each other server.
    responses: SortedMap<PeerId, Moment>,
    /// The last change of `replicas`, other than of a term.
    changed: Moment,
    /// A server that has claimed a newer incarnation, or to lead beside a forked log. No local log need name it.
    informant: Option<PeerId>,
    /// The time until which the census runs even with a leader, to verify a newer incarnation.
    verify_until: Time,
    /// Whether a rescue has ended this server's membership in a configured group.
    pub(super) rejoins: bool,
    /// Whether the recovery status on the disk says so.
    pub(super) has_marked_disk: bool,
    /// The cause for being stuck that it has last reported.
    reported: &'static str,
    /// See [`Facts::awaits_learners`].
    awaits_learners: bool,
    /// Whether another replica's log has named this server as a member.
    pub(super) was_named: bool,
    /// For a server that is about to stop, the time by which the others have responded if they can.
    stop_after: Option<Time>,
    verdict: Option<Verdict>,
    /// The member that the last verdict would elect.
    backed: Option<Candidate>,
    is_alone: bool,
    /// See [`Findings::is_deserted`].
    is_deserted: bool,
    /// The last result of [`needs_outsider`].
    pub(super) needs_outsider: bool,
    /// The time until which an operator's consent to a rescue from this replica holds.
    consent_until: Time,
    /// The same for an operator's choice of this replica, which also holds against a leader.
    chosen_until: Time,
    /// The time at which a survivor may ask for the snapshot that renumbers its log.
    snapshot_at: Time,
}

#[derive(Clone, Copy, Debug)]
struct Moment {
    round: u64,
    time: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Candidate {
    peer: PeerId,
    end: Position,
}

impl Census {
    pub(super) fn new(context: &mut Context<'_>) -> Self {
        let now = context.now;
        Self {
            led_at: now,
            next_round: now + context.timers.election_min,
            nonce: context.random.bits(),
            round: 0,
            replicas: SortedMap::new(),
            responses: SortedMap::new(),
            changed: Moment { round: 0, time: now },
            informant: None,
            verify_until: Time::ZERO,
            rejoins: false,
            has_marked_disk: false,
            reported: "",
            awaits_learners: false,
            was_named: false,
            stop_after: None,
            verdict: None,
            backed: None,
            is_alone: false,
            is_deserted: false,
            needs_outsider: false,
            consent_until: Time::ZERO,
            chosen_until: Time::ZERO,
            snapshot_at: Time::ZERO,
        }
    }

    pub(super) const fn deadline(&self) -> Time {
        self.next_round
    }

    /// Whether the other servers have confirmed that none of them is a member.
    pub(super) const fn is_alone(&self) -> bool {
        self.is_alone
    }

    /// Whether the last verdict would elect a member.
    pub(super) const fn has_candidate(&self) -> bool {
        self.backed.is_some()
    }

    /// The replica from which a rescue would continue.
    pub(super) fn survivor(&self) -> Option<PeerId> {
        self.verdict.map(|verdict| verdict.survivor)
    }

    /// The cause and the remedy, if the group is stuck.
    pub(super) fn why_stuck(&self) -> &'static str {
        match self.verdict {
            Some(verdict) if verdict.is_in_doubt => IN_DOUBT,
            Some(verdict) if verdict.remedy == Some(Remedy::Restore) => AWAITS_META,
            Some(verdict) if verdict.is_complete => LOST,
            Some(verdict) if verdict.awaits_meta_group => AWAITS_META,
            _ => STUCK,
        }
    }

    pub(super) fn newest_incarnation(&self) -> Incarnation {
        self.replicas.values().map(|it| Incarnation::of(it.term)).max().unwrap_or_default()
    }

    /// The other replicas that respond, and whose messages are of this one's history.
    pub(crate) fn suppliers(&self) -> impl Iterator<Item = (PeerId, &Replica)> {
        let states =
            self.responses.keys().filter_map(|peer| Some((*peer, self.replicas.get(peer)?)));
        states.filter(|(_, replica)| {
            replica.exists()
                && !matches!(replica.condition, Condition::Forked | Condition::SetAside)
        })
    }

    pub(super) const fn awaits_learners(&self) -> bool {
        self.awaits_learners
    }

    /// Whether the census must go on although the member may know a leader.
    pub(super) fn persists(&self, now: Time) -> bool {
        self.rejoins
            || self.has_marked_disk
            || now < self.verify_until.max(self.consent_until).max(self.chosen_until)
            || self.stop_after.is_some()
    }

    /// Polls from now on, also with a leader.
    pub(super) fn prepare_to_stop(&mut self, context: &Context<'_>) {
        self.stop_after = Some(context.now + context.timers.heartbeat);
        self.next_round = context.now;
    }

    /// Whether the other servers have not had time to respond before a stop.
    pub(super) fn awaits_responses(&self, now: Time) -> bool {
        self.stop_after.is_none_or(|time| now < time)
    }

    /// Asks at once whether the group has a newer incarnation.
    pub(super) fn verify(&mut self, context: &Context<'_>, informant: Option<PeerId>) {
        self.informant = informant.or(self.informant);
        let pause = context.timers.heartbeat / QUICK_ROUNDS;
        let soon = if context.now < self.verify_until { context.now + pause } else { context.now };
        self.next_round = self.next_round.min(soon);
        self.verify_until = context.now + context.timers.election_min;
    }

    /// Whether a server has responded in the current round.
    fn has_responded(&self, server: PeerId) -> bool {
        self.responses.get(&server).is_some_and(|response| response.round == self.round)
    }

    /// Begins at once, because another replica has begun.
    pub(super) const fn join_in(&mut self, now: Time) {
        if self.round == 0 {
            self.next_round = now;
        }
    }

    /// Takes an operator's consent. It acts only on states that are newer than the consent.
    pub(super) fn consent(&mut self, context: &Context<'_>) {
        self.consent_until = context.now + context.timers.lost_quorum * 6;
        (self.changed.round, self.next_round) = (self.round, context.now);
    }

    /// Takes an operator's choice of this replica as the survivor.
    pub(super) fn choose(&mut self, context: &Context<'_>) {
        self.consent(context);
        self.chosen_until = self.consent_until;
    }

    /// Notes a response. Returns whether it is the newest to a poll of this census.
    pub(super) fn admit(&mut self, now: Time, peer: PeerId, nonce: u64) -> bool {
        let round = nonce.wrapping_sub(self.nonce);
        let previous = self.responses.get(&peer).map_or(0, |response| response.round);
        let is_new = previous < round && round <= self.round;
        if is_new {
            self.responses.insert(peer, Moment { round, time: now });
        }
        is_new
    }

    pub(super) fn record(&mut self, now: Time, peer: PeerId, state: Replica) {
        if state.has_leader {
            self.led_at = now;
            self.consent_until = Time::ZERO;
        }
        let before = self.replicas.remove(&peer).map(|it| Replica { term: state.term, ..it });
        if before.as_ref() != Some(&state) {
            self.changed = Moment { round: self.round, time: now };
        }
        self.replicas.insert(peer, state);
    }

    /// The facts of a member that has lent this census.
    fn facts<'a>(
        &self,
        member: &'a Member,
        around: &Surroundings<'a>,
        cluster: &'a ClusterFacts,
    ) -> Facts<'a> {
        Facts { is_counted_alone: self.is_alone, ..member.facts(around, cluster) }
    }

    pub(super) fn findings<'a>(&'a self, now: Time, timers: &'a Timers) -> Findings<'a> {
        Findings {
            replicas: &self.replicas,
            leaderless_for: now.since(self.led_at),
            unchanged_for: now.since(self.changed.time),
            is_verifying: now < self.verify_until,
            is_deserted: self.is_deserted,
            has_consent: now < self.consent_until,
            is_chosen: now < self.chosen_until,
            timers,
        }
    }

    /// Runs a round if one is due.
    pub(super) fn advance(
        &mut self,
        member: &mut Member,
        context: &mut Context<'_>,
        around: &Surroundings<'_>,
    ) -> Option<Action> {
        let (now, timers) = (context.now, context.timers);
        if member.raft.leader().is_some() {
            self.consent_until = Time::ZERO;
            self.chosen_until = Time::ZERO;
        }
        // An election would not reveal a rescue on an assigned server that the local log does not name.
        let mut assigned = around.assignment.iter().flat_map(|assignment| assignment.servers);
        let is_unasked = |peer: &PeerId| {
            !member.raft.members().contains(peer) && !self.replicas.contains_key(peer)
        };
        let is_early = now.since(self.led_at) < timers.heartbeat * 2;
        let waits = is_early && !around.had_leader && assigned.any(is_unasked)
            || now < self.verify_until && self.informant.is_some_and(|it| !self.has_responded(it))
            || member.is_suspended(around, &context.common.cluster);
        let facts = member.facts(around, &context.common.cluster);
        self.awaits_learners = is_early && facts.possible_learners().any(|it| is_unasked(&it));
        member.awaits_census = waits;
        member.instruct(context);
        let raft = &member.raft;
        let quick = timers.heartbeat / QUICK_ROUNDS;
        self.is_deserted =
            around.assignment.is_some() && raft.members().are_deserted(context.common);
        let is_removed = member.has_missed_removal(around, &context.common.cluster);
        if self.round == 0 && (waits || self.is_deserted || is_removed || !raft.is_intact()) {
            // Most impaired members hear from a leader within a heartbeat.
            let expects_none = self.rejoins || self.is_deserted || is_removed || raft.is_alone();
            let wait = if expects_none { 0 } else { QUICK_ROUNDS + 1 };
            self.next_round = self.next_round.min(self.led_at + quick * wait);
        }
        if self.round == 0 && self.awaits_learners {
            // The delay spares the poll if the store is readable, because the member then leads first.
            self.next_round = self.next_round.min(self.led_at + timers.heartbeat / 2);
        }
        let is_applied = || raft.may_snapshot(true).is_ok_and(|it| it.index == raft.last_index());
        if raft.renumbers_to().is_some() && now >= self.snapshot_at && is_applied() {
            self.snapshot_at = now + timers.heartbeat;
            member.rejoins_until = now + timers.lost_quorum;
            return Some(Action::Snapshot);
        }
        if now < self.next_round {
            return None;
        }
        self.refresh(member, context, around);
        Divergence::review(self, member, context, around);
        let oldest = self.responses.values().map(|it| it.round).min().unwrap_or(self.round);
        let is_consistent = oldest > self.changed.round;
        let action = if is_consistent { self.conclude(member, context, around) } else { None };
        // The history that serves beside a conflict changes with each write.
        let is_changing = self.round < self.changed.round + u64::from(QUICK_ROUNDS)
            && member.divergence.as_ref().is_none_or(|parted| !parted.is_conflict());
        let is_busy = is_changing
            || waits
            || self.awaits_learners
            || member.divergence.as_ref().is_some_and(|parted| parted.is_undecided())
            || now < self.consent_until.max(self.chosen_until)
            || self.rejoins && now.since(self.changed.time) < timers.lost_quorum;
        let pause = if is_busy { quick } else { timers.lost_quorum / 5 };
        self.next_round = now + pause.max(MIN_PAUSE);
        self.poll(member, context, around);
        action.or(Some(Action::Settle))
    }

    /// Runs a round for a halted replica, which draws no verdict.
    pub(super) fn observe(
        &mut self,
        member: &mut Member,
        context: &mut Context<'_>,
        around: &Surroundings<'_>,
    ) {
        self.refresh(member, context, around);
        let rounds = if self.round < u64::from(QUICK_ROUNDS) { QUICK_ROUNDS } else { 1 };
        self.next_round = context.now + (context.timers.heartbeat / rounds).max(MIN_PAUSE);
        self.poll(member, context, around);
    }

    /// Forgets the servers that have stopped responding, and records the local replica's state.
    fn refresh(&mut self, member: &mut Member, context: &Context<'_>, around: &Surroundings<'_>) {
        let Context { now, timers, .. } = *context;
        let raft = &member.raft;
        let is_old = |_: &_, it: &mut Moment| now.since(it.time) >= timers.lost_quorum;
        for (peer, _) in self.responses.extract_if(.., is_old) {
            self.replicas.remove(&peer);
            self.changed = Moment { round: self.round, time: now };
        }
        // The member has lent this census, and so cannot tell that it rejoins.
        let mut own = member.describe_to(around, raft.me(), now, timers);
        own.takes_part |= self.rejoins && raft.last_index() > Index::ZERO;
        if own.has_leader {
            member.get_unstuck();
        }
        self.record(now, member.raft.me(), own);
    }

    fn poll(&mut self, member: &Member, context: &mut Context<'_>, around: &Surroundings<'_>) {
        self.round += 1;
        let raft = &member.raft;
        let facts = member.facts(around, &context.common.cluster);
        let mut servers: SortedSet<_> = facts.view(&self.replicas).electorate();
        servers.extend(facts.possible_learners());
        if self.verdict.is_some_and(|verdict| !verdict.may_elect) {
            servers.extend(facts.forgotten_holders());
        }
        servers
            .extend(self.informant.iter().chain(raft.others().iter()).chain(self.responses.keys()));
        let poll = Poll {
            group: raft.name().as_str().into(),
            nonce: self.nonce.wrapping_add(self.round),
            assigned: around.assignment.is_some(),
            rejoins: (self.rejoins && !raft.is_halted()).then(|| raft.term()),
        };
        for server in servers.into_iter().filter(|server| *server != raft.me()) {
            send(context.out, raft.me(), server, Step::Poll(poll.clone()));
        }
    }

    /// Acts on states that held at one time.
    fn conclude(
        &mut self,
        member: &mut Member,
        context: &mut Context<'_>,
        around: &Surroundings<'_>,
    ) -> Option<Action> {
        self.settle_empty_founder(member, context, around);
        let found = self.findings(context.now, context.timers);
        inject_bug!(
            context.limits,
            RescuesWithoutConsent,
            found = Findings { has_consent: true, ..found }
        );
        let term = found.highest_term();
        let facts = self.facts(member, around, &context.common.cluster);
        let decision = decide(member.phase(), &facts, &found);
        self.needs_outsider = decision.is_some() && needs_outsider(&facts, &found);
        self.verdict = decision.map(|it| it.verdict);
        let backed = self.backed.take();
        let Decision { action, is_stuck, verdict } = decision?;
        if let Some(Remedy::Elect(peer)) = verdict.remedy {
            let end = |it: &Replica| Position { index: it.last_index, term: it.last_term };
            self.backed = self.replicas.get(&peer).map(|it| Candidate { peer, end: end(it) });
        }
        if !is_stuck {
            member.get_unstuck();
        } else if member.phase() != Phase::Stuck || self.reported != self.why_stuck() {
            member.enter(context, Phase::get_stuck);
            self.reported = self.why_stuck();
            context.out.report(member.id, Report::Stuck(self.reported.into()));
        }
        let raft = &mut member.raft;
        match action {
            Choice::Wait => {}
            Choice::VoteFor(peer) => {
                let votes = self.backed.is_some_and(|it| raft.vote_by(context, term, it.end));
                if votes && peer != raft.me() && backed != self.backed {
                    let group = raft.name().as_str().into();
                    send(context.out, raft.me(), peer, Step::Campaign { group });
                }
            }
            Choice::VoteForPartner => raft.vote_for_any_member(),
            Choice::GoOnAlone => self.is_alone = true,
            Choice::Reinstate => member.enter(context, Phase::reinstate),
            Choice::Rescue => return Some(self.rescue(member, context, around)),
        }
        None
    }

    fn settle_empty_founder(
        &mut self,
        member: &mut Member,
        context: &mut Context<'_>,
        around: &Surroundings<'_>,
    ) {
        let found = self.findings(context.now, context.timers);
        match found_group(&self.facts(member, around, &context.common.cluster), &found) {
            Some(Founding::ExistsOn(peer)) => {
                let what = format!("empty, but {peer} has had records of the group");
                let damage = Damage::of_replica(Impairment::EMPTY_DISK, what);
                member.raft.fence(context, LostState::Records, vec![damage]);
            }
            Some(Founding::New) => self.is_alone = true,
            None => {}
        }
    }

    /// Starts a new incarnation from this replica.
    fn rescue(
        &mut self,
        member: &mut Member,
        context: &mut Context<'_>,
        around: &Surroundings<'_>,
    ) -> Action {
        let facts = self.facts(member, around, &context.common.cluster);
        let found = self.findings(context.now, context.timers);
        let plan = plan_rescue(&facts, &found, context.now, || context.random.bits() as u16);
        let Some(incarnation) = plan.incarnation else {
            member.raft.stop(context, "the group has used up its incarnations".into());
            return Action::Settle;
        };
        let mut marks = vec![describe_loss(&facts, &found)];
        let verdict = facts.view(found.replicas).judge();
        if verdict.is_some_and(|verdict| verdict.remedy == Some(Remedy::Restore)) {
            // After a crash, an impaired survivor without the mark would ask for consent again.
            let what = "this replica continues from the newest log after a restore";
            marks.push(Damage::of_replica(Impairment::DECLARED, what));
        }
        member.is_outlived |= found.any(|it| it.is_outlived);
        member.raft.fence(context, LostState::Records, marks);
        Divergence::note_rescue(member, context, &found);
        self.rejoins = false;
        self.consent_until = Time::ZERO;
        self.chosen_until = Time::ZERO;
        member.enter(context, |phase| phase.salvage(plan.is_lossless));
        member.raft.begin_rescue(context, incarnation);
        let has_messages =
            |(_, other): (_, &Replica)| other.stream.is_some_and(|held| held.last > 0);
        let has_copies = !member.policy.in_memory && self.suppliers().any(has_messages);
        if has_copies { Action::Rescan } else { Action::Settle }
    }

    /// Starts a new incarnation from an only replica, without asking any other server.
    pub(super) fn rescue_alone(
        &mut self,
        member: &mut Member,
        context: &mut Context<'_>,
        around: &Surroundings<'_>,
    ) -> Action {
        self.replicas.insert(member.raft.me(), member.describe(around));
        self.rescue(member, context, around)
    }
}

/// Says what a rescue goes without.
fn describe_loss(facts: &Facts<'_>, found: &Findings<'_>) -> Damage {
    let mut lost = facts.view_of_members(found.replicas).electorate();
    lost.retain(|peer| found.replicas.get(peer).is_none_or(|it| it.condition != Condition::Intact));
    let lost: Vec<String> = lost.iter().map(|peer| format!("{peer}")).collect();
    let is_overtaken = facts.recorded_incarnation() > Incarnation::of(found.highest_term());
    let what = match is_overtaken && lost.is_empty() {
        true => "continuing without what this server stored in another data directory".into(),
        false => format!("continuing without the records of [{}]", lost.join(", ")),
    };
    let file = if found.any(Replica::has_records) { "log" } else { Impairment::EMPTY_DISK };
    Damage { file: file.into(), offset: None, what }
}
