//! One replica's view of the others while its group has no leader.
//!
//! Invariant: a verdict rests only on states that all held at one time, after this member started.
//! The census polls in rounds, and judges once every server that responds has repeated its state in
//! a round that began after the last change of any.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::verdict::{Remedy, Verdict, View};
use super::{describe, knows_target, may_be_outdated, recorded_incarnation, send};
use crate::command::Report;
use crate::context::Context;
use crate::event::{Damage, Impairment};
use crate::groups::group::{Group, StateMachine};
use crate::ids::{Index, PeerId, Sequence, Term};
use crate::raft::Incarnation;
use crate::stream::{Donor, Stream};
use crate::time::Time;
use crate::wire::control::recovery::{Condition, Poll, Replica, Step};

/// The rounds in one heartbeat interval while the states change, and the number of such rounds.
const QUICK_ROUNDS: u32 = 4;

/// What a stuck group says in the log and in its health.
pub(in crate::groups) const STUCK: &str = "the group cannot elect a leader: start its missing \
    servers, or run `jetwake rescue` if their data is lost";

/// The state of a census.
#[derive(Debug)]
pub(in crate::groups) struct Census {
    /// The last time at which any replica was known to have a leader.
    led_at: Time,
    next_round: Time,
    /// A poll's nonce is this random number plus its round.
    nonce: u64,
    round: u64,
    pub(super) replicas: BTreeMap<PeerId, Replica>,
    /// The newest response of each other server.
    responses: BTreeMap<PeerId, Moment>,
    /// The last change of `replicas`, other than of a term.
    changed: Moment,
    /// A server that has claimed a newer incarnation. No local log need name it.
    informant: Option<PeerId>,
    /// The time until which the census runs even with a leader, to verify a newer incarnation.
    verify_until: Time,
    /// Whether a rescue has ended this server's membership in a configured group.
    pub(super) rejoins: bool,
    /// Whether the recovery status on the disk says so.
    pub(super) has_marked_disk: bool,
    /// Whether another replica's log has named this server as a member.
    pub(super) was_named: bool,
    /// For a server that is about to stop, the time by which the others have responded if they can.
    stop_after: Option<Time>,
    verdict: Option<Verdict>,
    is_stuck: bool,
    is_alone: bool,
    /// The time until which an operator's consent to a rescue from this replica holds.
    consent_until: Time,
    /// The time at which a survivor may ask for the snapshot that renumbers its log.
    snapshot_at: Time,
}

#[derive(Clone, Copy, Debug)]
struct Moment {
    round: u64,
    time: Time,
}

impl Census {
    pub(super) fn new(context: &mut Context<'_>) -> Self {
        let now = context.now;
        Self {
            led_at: now,
            next_round: now + context.timers.election_min,
            nonce: context.random.bits(),
            round: 0,
            replicas: BTreeMap::new(),
            responses: BTreeMap::new(),
            changed: Moment { round: 0, time: now },
            informant: None,
            verify_until: Time::ZERO,
            rejoins: false,
            has_marked_disk: false,
            was_named: false,
            stop_after: None,
            verdict: None,
            is_stuck: false,
            is_alone: false,
            consent_until: Time::ZERO,
            snapshot_at: Time::ZERO,
        }
    }

    pub(in crate::groups) const fn deadline(&self) -> Time {
        self.next_round
    }

    /// Whether the other servers have confirmed that none of them is a member.
    pub(in crate::groups) const fn is_alone(&self) -> bool {
        self.is_alone
    }

    /// The best survivor, if the group needs a rescue.
    pub(in crate::groups) fn survivor(&self) -> Option<PeerId> {
        self.verdict.filter(|_| self.is_stuck).map(|verdict| verdict.survivor)
    }

    /// The other replicas that may have messages which this one cannot read, the likeliest first.
    pub(in crate::groups) fn donors(&self) -> Vec<Donor> {
        let donor = |peer: &PeerId| {
            let replica = self.replicas.get(peer).filter(|it| it.exists())?;
            let log = replica.gap.map_or(replica.last_index, |gap| gap.previous());
            Some(Donor { peer: *peer, last: Sequence::new(replica.stream?.last), log })
        };
        let mut donors: Vec<_> = self.responses.keys().filter_map(donor).collect();
        donors.sort_by_key(|donor| core::cmp::Reverse(donor.last));
        donors
    }

    /// Whether the census must go on although the member may know a leader.
    pub(super) fn persists(&self, now: Time) -> bool {
        self.rejoins
            || self.has_marked_disk
            || now < self.verify_until.max(self.consent_until)
            || self.stop_after.is_some()
    }

    /// Polls from now on, also with a leader.
    pub(super) fn prepare_to_stop(&mut self, context: &Context<'_>) {
        self.stop_after = Some(context.now + context.timers.heartbeat);
        self.next_round = context.now;
    }

    /// Whether a server is still recovering its replica, or has not had time to say so.
    pub(super) fn may_need_copy(&self, server: &PeerId, now: Time) -> bool {
        match self.replicas.get(server) {
            Some(it) => it.condition != Condition::Intact || !it.is_complete,
            None => self.stop_after.is_none_or(|time| now < time),
        }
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

    /// Takes the response to a poll. Returns whether it is to one of this census.
    pub(super) fn receive(&mut self, now: Time, peer: PeerId, nonce: u64, state: Replica) -> bool {
        let round = nonce.wrapping_sub(self.nonce);
        let previous = self.responses.get(&peer).map_or(0, |response| response.round);
        let is_new = previous < round && round <= self.round;
        if is_new {
            self.responses.insert(peer, Moment { round, time: now });
            self.record(now, peer, state);
        }
        is_new
    }

    fn record(&mut self, now: Time, peer: PeerId, state: Replica) {
        if state.has_leader {
            (self.led_at, self.is_stuck, self.consent_until) = (now, false, Time::ZERO);
        }
        let before = self.replicas.remove(&peer).map(|it| Replica { term: state.term, ..it });
        if before.as_ref() != Some(&state) {
            self.changed = Moment { round: self.round, time: now };
        }
        self.replicas.insert(peer, state);
    }

    pub(super) fn view<'a>(&'a self, group: &'a Group, known: &'a [PeerId]) -> View<'a> {
        let wanted = group.wanted.as_ref();
        View {
            me: group.raft.me(),
            replicas: &self.replicas,
            servers: wanted.map_or(known, |wanted| &wanted.assigned),
            target: wanted.map(|wanted| &wanted.members[..]),
            in_memory: group.in_memory,
        }
    }

    /// Runs a round if one is due. Returns whether the group must settle again.
    pub(super) fn advance(&mut self, group: &mut Group, context: &mut Context<'_>) -> bool {
        let (now, timers) = (context.now, context.timers);
        if group.raft.leader().is_some() {
            self.consent_until = Time::ZERO;
        }
        // An election would not reveal a rescue on an assigned server that the local log does not name.
        let mut assigned = group.wanted.iter().flat_map(|wanted| &wanted.assigned);
        let is_unasked = |it: &PeerId| !group.has(*it) && !self.replicas.contains_key(it);
        let is_starting = !group.info.had_leader && now.since(self.led_at) < timers.heartbeat * 2;
        let waits = is_starting && assigned.any(is_unasked)
            || now < self.verify_until && self.informant.is_some_and(|it| !self.has_responded(it));
        group.raft.await_census(context, waits);
        let raft = &group.raft;
        let quick = timers.heartbeat / QUICK_ROUNDS;
        if self.round == 0 && (waits || !raft.is_intact()) {
            // Most impaired members hear from a leader within a heartbeat.
            let wait = if self.rejoins || raft.is_alone() { 0 } else { QUICK_ROUNDS + 1 };
            self.next_round = self.next_round.min(self.led_at + quick * wait);
        }
        let is_applied = || raft.may_snapshot(true).is_ok_and(|it| it.index == raft.last_index());
        if raft.renumbers_to().is_some() && now >= self.snapshot_at && is_applied() {
            self.snapshot_at = now + timers.heartbeat;
            group.rejoins_until = now + timers.lost_quorum;
            group.begin_snapshot(context);
            return true;
        }
        if now < self.next_round {
            return false;
        }
        let is_old = |_: &_, it: &mut Moment| now.since(it.time) >= timers.lost_quorum;
        for (peer, _) in self.responses.extract_if(.., is_old) {
            self.replicas.remove(&peer);
            self.changed = Moment { round: self.round, time: now };
        }
        // The group has lent this census, and so cannot tell that it rejoins.
        let mut own = describe(group);
        own.takes_part |= self.rejoins && raft.last_index() > Index::ZERO;
        self.record(now, raft.me(), own);
        let oldest = self.responses.values().map(|it| it.round).min().unwrap_or(self.round);
        if oldest > self.changed.round {
            self.conclude(group, context);
        }
        let is_busy = self.round < self.changed.round + u64::from(QUICK_ROUNDS)
            || waits
            || now < self.consent_until
            || self.rejoins && now.since(self.changed.time) < timers.lost_quorum;
        let pause = if is_busy { quick } else { timers.lost_quorum / 5 };
        self.next_round = now + pause.max(core::time::Duration::from_millis(1));
        self.poll(group, context);
        true
    }

    fn poll(&mut self, group: &Group, context: &mut Context<'_>) {
        self.round += 1;
        let raft = &group.raft;
        let mut servers: BTreeSet<_> = self.view(group, &context.pace.cluster.servers).electorate();
        servers
            .extend(self.informant.iter().chain(raft.others().iter()).chain(self.responses.keys()));
        let poll = Poll {
            group: raft.name().as_str().into(),
            nonce: self.nonce.wrapping_add(self.round),
            assigned: group.wanted.is_some(),
            rejoins: self.rejoins.then(|| raft.term()),
        };
        for server in servers.into_iter().filter(|server| *server != raft.me()) {
            send(context.out, raft.me(), server, Step::Poll(poll.clone()));
        }
    }

    fn highest_term(&self) -> Term {
        self.replicas.values().map(|it| it.term.max(it.last_term)).max().unwrap_or_default()
    }

    /// Acts on states that held at one time.
    fn conclude(&mut self, group: &mut Group, context: &mut Context<'_>) {
        let (now, timers, me) = (context.now, context.timers, group.raft.me());
        self.settle_empty_founder(group, context);
        let verdict = self.view(group, &context.pace.cluster.servers).judge();
        let before = core::mem::replace(&mut self.verdict, verdict).and_then(|it| it.remedy);
        let Some(verdict) = verdict else { return };
        // Replicas that can elect a leader may first have to fetch messages from each other.
        let is_stuck = match verdict.may_elect {
            true => now.since(self.changed.time) >= timers.catchup_silence + timers.lost_quorum * 2,
            false => now.since(self.led_at) >= timers.lost_quorum,
        };
        let knows_servers = group.wanted.is_none() || context.pace.cluster.knows_assignments;
        let is_waiting = |it: &Replica| it.condition == Condition::AwaitsMetaGroup;
        let is_informed = knows_servers && !self.replicas.values().any(is_waiting);
        // A stream or consumer that the assignment names alone has nothing else to wait for.
        let is_last = group.raft.census.is_sole
            && matches!(group.machine, StateMachine::Stream(_) | StateMachine::Consumer(_));
        // The stream may have moved to servers that a rescued meta group does not know of.
        let may_be_elsewhere = !group.in_memory
            && may_be_outdated(group, &context.pace.cluster)
            && !self.replicas.values().any(Replica::has_records);
        // A rescue gives up the records that it cannot read.
        let has_corrupt_log = group.wanted.is_none() && group.raft.corrupt_through.is_some();
        let has_no_choice = !may_be_elsewhere
            && (verdict.remedy == Some(Remedy::Continue) && !has_corrupt_log
                || is_stuck && verdict.is_complete && (group.in_memory || is_last)
                || is_stuck && self.outlives_removed_servers(group, context));
        self.vote_for_partner(group, context);
        if is_informed && (has_no_choice || is_stuck && now < self.consent_until) {
            if verdict.survivor == me {
                self.rescue(group, context);
            }
            return;
        }
        if is_stuck && !self.is_alone && group.raft.is_alone() && group.raft.is_intact() {
            // No former member has supplied the messages that this one cannot read.
            return self.is_alone = true;
        }
        if !core::mem::replace(&mut self.is_stuck, is_stuck) && is_stuck {
            context.out.report(group.id, Report::Stuck(STUCK.into()));
        }
        match verdict.remedy.filter(|_| is_informed) {
            Some(Remedy::Elect(candidate, end)) => {
                let votes = group.raft.vote_by(context, self.highest_term(), end);
                if votes && candidate != me && before != verdict.remedy {
                    let group = group.raft.name().as_str().into();
                    send(context.out, me, candidate, Step::Campaign { group });
                }
            }
            Some(Remedy::Alone) => self.is_alone = true,
            Some(Remedy::Continue) | None => {}
        }
    }

    /// Whether an assigned group waits only for servers that have left the cluster, and can do without
    /// them: it loses nothing, is in memory, or is a consumer that the meta group has moved off them.
    /// The meta group's rescue also ends memberships, but is no consent to a stream's loss.
    fn outlives_removed_servers(&self, group: &Group, context: &Context<'_>) -> bool {
        let (view, cluster) = (self.view(group, &[]), &context.pace.cluster);
        let mut missing = view.electorate();
        missing.retain(|peer| !self.replicas.contains_key(peer));
        let Some(target) = view.target.filter(|_| !missing.is_empty()) else { return false };
        let is_moved_consumer = matches!(group.machine, StateMachine::Consumer(_))
            && !target.iter().any(|peer| missing.contains(peer));
        missing.iter().all(|peer| cluster.has_left(*peer))
            && self.replicas.values().all(|it| it.condition != Condition::Halted)
            && (group.in_memory && !may_be_outdated(group, cluster)
                || is_moved_consumer
                || knows_target(group, cluster) && view.has_everything(is_unused))
    }

    /// Lets an emptied member of a pair in memory vote for a partner that takes no census, because it
    /// runs an earlier release. The partner campaigns only if it is intact, and then has everything.
    fn vote_for_partner(&self, group: &mut Group, context: &Context<'_>) {
        let is_pair =
            group.wanted.as_ref().is_some_and(|it| it.assigned.len() == 2 && it.members.len() == 2);
        if is_pair
            && group.in_memory
            && self.responses.is_empty()
            && context.pace.cluster.knows_assignments
        {
            group.raft.vote_for_any_member();
        }
    }

    /// Decides whether a configured group is new, or has grown beyond its emptied founders.
    /// Servers that do not respond cannot keep a new group from starting.
    fn settle_empty_founder(&mut self, group: &mut Group, context: &mut Context<'_>) {
        let own = self.replicas.get(&group.raft.me());
        if !group.raft.census.may_exist_elsewhere
            || own.is_none_or(|own| own.condition != Condition::New)
        {
            return;
        }
        if let Some((peer, _)) = self.replicas.iter().find(|(_, it)| it.has_records()) {
            let what = format!("empty, but {peer} has records of the group");
            let damage = Damage { file: Impairment::EMPTY_DISK.into(), offset: None, what };
            return group.raft.fence(context, damage);
        }
        let have_responded = self.responses.len() >= context.pace.cluster.servers.len();
        // A server that has just connected has time to respond.
        let until = self.verify_until.max(self.led_at + context.timers.heartbeat * 2);
        self.is_alone = self.replicas.values().all(|it| it.condition != Condition::Busy)
            && (have_responded || context.now >= until);
    }

    /// Starts a new incarnation from this replica.
    fn rescue(&mut self, group: &mut Group, context: &mut Context<'_>) {
        let me = group.raft.me();
        let rank = context.pace.cluster.servers.iter().filter(|server| **server < me).count();
        // Replicas that are all empty cannot know which incarnations the group has had.
        let is_empty = !self.replicas.values().any(Replica::has_records);
        let highest = Incarnation::of(self.highest_term());
        let has_forgotten = is_empty && highest == Incarnation::default();
        let recorded = recorded_incarnation(group);
        // Jumps from a recorded incarnation add up, so they are shorter.
        let spread = if recorded > highest { 16 } else { 4096 };
        let rescues = 1 + if has_forgotten { context.random.bits() as u16 % spread } else { 0 };
        let Some(incarnation) = highest.max(recorded).after(rescues, rank as u8) else {
            return group.raft.stop(context, "the group has used up its incarnations".into());
        };
        (self.is_stuck, self.rejoins, self.consent_until) = (false, false, Time::ZERO);
        let lost: Vec<String> = (self.view(group, &[]).electorate().iter())
            .filter(|peer| {
                self.replicas.get(peer).is_none_or(|it| it.condition != Condition::Intact)
            })
            .map(|peer| format!("{peer}"))
            .collect();
        let what = match recorded > highest && lost.is_empty() {
            true => "continuing without what this server stored in another data directory".into(),
            false => format!("continuing without the records of [{}]", lost.join(", ")),
        };
        let file = if is_empty { Impairment::EMPTY_DISK } else { "log" }.into();
        let is_replacement = self.outlives_removed_servers(group, context);
        group.raft.census.is_lossless = recorded <= highest
            && knows_target(group, &context.pace.cluster)
            && self.view(group, &[]).has_everything(|it| is_replacement && is_unused(it));
        group.raft.census.is_outlived |= self.replicas.values().any(|it| it.is_outlived);
        group.raft.fence(context, Damage { file, offset: None, what });
        group.raft.begin_rescue(context, incarnation);
        // Damage that no read has found yet must show before the other copies are set aside.
        if !group.in_memory && self.donors().iter().any(|it| it.last > Sequence::ZERO) {
            group.stream_mut().into_iter().for_each(Stream::request_rescan);
        }
    }

    /// Starts a new incarnation from an only replica, without asking any other server.
    pub(super) fn rescue_alone(&mut self, group: &mut Group, context: &mut Context<'_>) {
        self.record(context.now, group.raft.me(), describe(group));
        self.rescue(group, context);
    }
}

/// Whether a replica looks like that of a server which was assigned, but never added.
fn is_unused(replica: &Replica) -> bool {
    matches!(replica.condition, Condition::New | Condition::Empty)
}
