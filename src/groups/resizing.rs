//! Moves a group's membership to the target that the meta group assigned.
//!
//! The group's own leader makes one change at a time. It removes no running member before all new ones
//! are added, and none while the remaining members are missing records, messages or applied state. Only then
//! does it report to the meta group, whose committed entry closes and erases the removed replicas.
//! A replica that is still needed is therefore kept, however often servers restart in between.
//!
//! Upstream: `monitorStream` and `monitorConsumer` in `server/jetstream_cluster.go` do the same for
//! a stream move; when scaling down, they remove replicas immediately.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::Groups;
use super::departure::Departures;
use super::group::{Group, StateMachine};
use super::recovery::facts;
use super::retirement::Retirement;
use super::succession::Succession;
use crate::canary::inject_bug;
use crate::cluster::consumer_group::target_peers;
use crate::event::Opened;
use crate::exchange::ToCoordinator;
use crate::ids::{GroupId, PeerId, Term};
use crate::internal::context::Context;
use crate::limits::Limits;
use crate::raft::{Change, ChangeState, Members, Position};
use crate::recovery::Incarnation;
use crate::replica::Member;
use crate::time::Time;
use crate::wire::control::Unfit;
use crate::wire::{
    ConsumerAssignment, ConsumerChange, LetGo, RaftGroup, StreamAssignment, StreamChange,
};

/// A group's target membership, and the progress towards it.
#[derive(Debug)]
pub(super) struct ResizeTarget {
    pub(super) members: Box<[PeerId]>,
    /// All servers in the assignment, including those waiting to be removed.
    pub(super) assigned: Box<[PeerId]>,
    /// The log position up to which the replicas of all other servers are not needed, as recorded
    /// by the meta group.
    not_needed: Position,
    step: Step,
    /// The last term in which this process has led the group.
    pub(super) led: Option<Term>,
}

/// The last step taken towards the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Nothing was started, or nothing is left to do.
    None,
    /// This change was begun. If it fails, the next one begins no earlier than this time.
    Change(Change, Time),
    /// A remaining member is missing data, or one that has left the cluster still runs. Check again at this time.
    Wait(Time),
    /// Two of the three servers retire. Take the next step at this time.
    Retire(Time),
    /// The leader reads its store, or completes its clients' requests. Check again after each step, and at this time.
    Read(Time),
    /// The result must be reported to the meta group, and again at this time.
    Report(Time),
    /// This server was removed. Ask again at this time whether its replica is needed.
    Probe(Time),
}

impl ResizeTarget {
    pub(super) const fn deadline(&self) -> Option<Time> {
        match self.step {
            Step::None => None,
            Step::Change(_, retry_at)
            | Step::Wait(retry_at)
            | Step::Retire(retry_at)
            | Step::Read(retry_at)
            | Step::Report(retry_at)
            | Step::Probe(retry_at) => Some(retry_at),
        }
    }

    /// Whether a server is waiting to be removed.
    pub(super) const fn drops_any(&self) -> bool {
        self.assigned.len() > self.members.len()
    }

    /// The newest incarnation of the group that the meta group knows of.
    pub(super) fn incarnation(&self) -> Incarnation {
        Incarnation::of(self.not_needed.term)
    }

    /// Whether the group has had replicas on other servers than the assigned ones.
    pub(super) fn was_replicated(&self) -> bool {
        self.not_needed != Position::default()
    }

    /// The next change. Missing members are added first, in turn. Surplus members are then removed:
    /// lagging ones first, the leader last. Does not allocate, because it runs after every event.
    fn next_change(
        &self,
        members: &Members,
        me: PeerId,
        keeps_up: impl Fn(PeerId) -> bool,
        keeps_others_out: impl Fn(PeerId) -> bool,
        can_join: impl Fn(PeerId) -> bool,
    ) -> Option<Change> {
        let last = match self.step {
            Step::Change(Change::Add(last), _) => Some(last),
            _ => None,
        };
        // Rotate, so that an unresponsive peer does not block the addition of another.
        let tried = self.members.iter().position(|peer| Some(*peer) == last);
        let turn = tried.map_or(0, |tried| tried + 1);
        let in_turn = self.members.iter().skip(turn).chain(self.members.iter().take(turn));
        let missing = in_turn.copied().filter(|peer| !members.contains(peer));
        if let Some(peer) = missing.min_by_key(|peer| !can_join(*peer)) {
            // A joining peer waits for a response from every member, so a dead member would block
            // it.
            let lost =
                members.iter().find(|peer| self.can_go_first(*peer, members, &keeps_others_out));
            return Some(lost.map_or(Change::Add(peer), Change::Remove));
        }
        let surplus = members.iter().filter(|peer| !self.members.contains(peer));
        let priority = |peer: &PeerId| (keeps_up(*peer), *peer == me);
        surplus.min_by_key(priority).map(Change::Remove)
    }

    /// Whether a surplus member is removed before the new ones are added: it blocks their addition,
    /// and the remaining members are a majority of the target size.
    fn can_go_first(
        &self,
        peer: PeerId,
        members: &Members,
        keeps_others_out: impl Fn(PeerId) -> bool,
    ) -> bool {
        let adding = self.members.iter().any(|wanted| !members.contains(wanted));
        let enough = members.iter().count() - 1 > self.half_of(members);
        adding && enough && !self.members.contains(&peer) && keeps_others_out(peer)
    }

    /// Half of the target or the current number of members, whichever is smaller.
    fn half_of(&self, members: &Members) -> usize {
        self.members.len().min(members.iter().count()) / 2
    }

    /// Whether the membership must be reported to the meta group: a server is waiting to be
    /// removed, or a non-member has a newer replica, because a leader with an outdated assignment
    /// added it back. An only replica also reports a new incarnation, which no other disk would show.
    fn must_report(&self, member: &Member) -> bool {
        let raft = &member.raft;
        let is_unrecorded = member.takes_census()
            && self.assigned.len() == 1
            && Incarnation::of(raft.handed().term) > self.incarnation();
        let waits = self.drops_any() || is_unrecorded;
        (waits || raft.has_stray_after(self.not_needed)) && raft.status().change.is_none()
    }

    /// Whether a change is safe. A quorum of the remaining members must have the log, and a
    /// majority of the target members must have all data; for an early removal, a majority of the
    /// remaining members instead. `None` stands for the final report, which erases all other
    /// replicas.
    fn is_safe(
        &self,
        change: Option<Change>,
        members: &Members,
        keeps_up: impl Fn(PeerId) -> bool,
        has_all: impl Fn(PeerId) -> bool,
        keeps_others_out: impl Fn(PeerId) -> bool,
    ) -> bool {
        let (left, lost) = match change {
            Some(Change::Add(_)) => return true,
            Some(Change::Remove(gone)) => {
                (members.without(gone), self.can_go_first(gone, members, keeps_others_out))
            }
            None => (members.clone(), false),
        };
        let have = left.iter().filter(|peer| keeps_up(*peer)).count();
        let complete = |peer: &PeerId| keeps_up(*peer) && has_all(*peer);
        let all = match lost {
            true => left.iter().filter(complete).count() > self.half_of(members),
            false => {
                self.members.iter().filter(|peer| complete(peer)).count() > self.members.len() / 2
            }
        };
        have >= left.quorum() && all
    }
}

impl Group {
    /// Sets the target membership. Repeating the current target keeps the progress.
    pub(super) fn want_members(&mut self, members: &[PeerId], group: &RaftGroup) {
        let not_needed = Position::from(&group.let_go);
        let same = self.wanted.as_ref().is_some_and(|wanted| {
            (&wanted.members[..], &wanted.assigned[..], wanted.not_needed)
                == (members, &group.peers[..], not_needed)
        });
        if same {
            return;
        }
        if let StateMachine::Stream(stream) = &mut self.machine {
            stream.forget_who_has_all();
        }
        let members = members.into();
        let assigned = group.peers[..].into();
        let led = self.wanted.as_ref().and_then(|wanted| wanted.led);
        self.wanted = Some(ResizeTarget { members, assigned, not_needed, step: Step::None, led });
    }

    /// Makes a group with an empty disk start with the currently assigned members. The assignment
    /// at the time of opening may be outdated, and a server that was then the only member would
    /// lead without the others.
    pub(super) fn begin_as_assigned(&mut self, limits: &Limits, disk: &Opened) {
        if let Some(wanted) = &self.wanted
            && wanted.assigned.len() <= limits.members
        {
            self.member.raft.begin_with(&wanted.assigned, disk);
        }
    }

    /// If this server was removed and its replica may still be needed, asks the members
    /// periodically.
    fn ask_whether_needed(&mut self, context: &mut Context<'_>) {
        let Some(wanted) = &mut self.wanted else { return };
        let probing = !wanted.assigned.contains(&self.member.raft.me())
            && !self.member.raft.is_opening()
            && self.member.raft.may_be_needed(wanted.not_needed);
        match wanted.step {
            Step::Probe(retry_at) if probing && context.now < retry_at => {}
            _ if probing => {
                self.member.raft.ask_whether_needed(context, &wanted.assigned);
                wanted.step = Step::Probe(context.now + context.timers.lost_quorum);
            }
            _ => wanted.step = Step::None,
        }
    }

    /// Takes the next step towards the target. Returns whether the target is reached and must be
    /// reported to the meta group.
    pub(super) fn resize(&mut self, context: &mut Context<'_>) -> bool {
        if !self.member.raft.leads() {
            self.ask_whether_needed(context);
            return false;
        }
        let has_lost_update = facts(self, &context.common.cluster).has_lost_update()
            && self.member.raft.status().change.is_none();
        let Some(wanted) = &mut self.wanted else { return false };
        wanted.led = Some(self.member.raft.term());
        if let Some(retirement) = Retirement::of(&self.member, &wanted.members, context.common) {
            let due = if let Step::Retire(due) = wanted.step { Some(due) } else { None };
            wanted.step = retirement
                .advance(context, &mut self.member.raft, due)
                .map_or(Step::None, Step::Retire);
            return false;
        }
        if self.member.raft.joining().is_some_and(|peer| !wanted.members.contains(&peer)) {
            self.member.raft.stop_adding();
        }
        let can_join = |peer| {
            !context.common.cluster.has_left(peer)
                && context.common.fitness.of(peer) < Some(Unfit::FullDisk)
        };
        let is_waiting =
            |peer: &PeerId| !self.member.raft.members().contains(peer) && can_join(*peer);
        if self.member.raft.joining().is_some_and(|peer| !can_join(peer))
            && wanted.members.iter().any(is_waiting)
        {
            self.member.raft.stop_adding();
            wanted.step = Step::None;
        }
        let now = context.now;
        let (members, me) = (self.member.raft.members(), self.member.raft.me());
        let keeps_up = |peer| {
            self.member.raft.keeps_up(context, peer) && context.common.fitness.is_responsive(peer)
        };
        let keeps_others_out = |peer| self.member.raft.keeps_others_out(context, peer);
        let departures = Departures::of(&self.member.raft, context);
        let departed = departures.removable();
        let is_blocked = || {
            departed.is_some()
                || members.iter().any(|peer| wanted.can_go_first(peer, members, keeps_others_out))
        };
        match wanted.step {
            Step::Change(Change::Add(_), _) if is_blocked() => {}
            Step::Change(change, retry_at) => match self.member.raft.state_of(change) {
                ChangeState::Committed => {}
                // The change is in progress, or failed only recently.
                _ if now < retry_at => return false,
                ChangeState::UnderWay => {
                    wanted.step = Step::Change(change, now + context.timers.lost_quorum);
                    return false;
                }
                ChangeState::Failed => {}
            },
            Step::Wait(retry_at) | Step::Report(retry_at) if now < retry_at => return false,
            _ => {}
        }
        let change = match departed {
            Some(peer) => Some(Change::Remove(peer)),
            None => wanted.next_change(members, me, keeps_up, keeps_others_out, can_join),
        };
        if change.is_none() && !wanted.must_report(&self.member) && !has_lost_update {
            wanted.step = match departures.are_expected() {
                true => Step::Wait(now + context.timers.heartbeat),
                false => Step::None,
            };
            return false;
        }
        let drops_any = wanted.drops_any();
        let has_messages = |peer| match &self.machine {
            StateMachine::Stream(stream) => {
                stream.has_all(peer, self.member.raft.snapshot_sent(peer))
            }
            StateMachine::Plain(plain) if drops_any => plain.lag.has_state(&self.member.raft, peer),
            // Other groups have no data besides their log and snapshot.
            _ => true,
        };
        let has_all = |peer| self.member.raft.has_last_change(peer) && has_messages(peer);
        let safe = match departed {
            Some(_) => {
                members.iter().filter(|it| keeps_up(*it) && has_all(*it)).count()
                    >= members.quorum()
            }
            None => {
                !departures.leave_no_quorum()
                    && wanted.is_safe(change, members, keeps_up, has_all, keeps_others_out)
            }
        };
        inject_bug!(context.limits, GoneBeforeCaughtUp, safe = true);
        if !safe {
            wanted.step = Step::Wait(now + context.timers.heartbeat);
            // Ask only peers that keep up: any other may still lose the data that it reports.
            let mut incomplete = wanted.members.to_vec();
            incomplete.extend(members.iter().filter(|peer| !wanted.members.contains(peer)));
            incomplete.retain(|peer| self.member.raft.keeps_up(context, *peer) && !has_all(*peer));
            let incomplete: Vec<_> =
                incomplete.into_iter().map(|peer| self.member.raft.lacked_by(peer)).collect();
            if let StateMachine::Stream(stream) = &mut self.machine {
                stream.ask_for_all(context, &incomplete);
            }
            return false;
        }
        let Some(change) = change else {
            self.member.raft.take_leave(context);
            wanted.step = Step::Report(now + context.timers.lost_quorum);
            return true;
        };
        if let StateMachine::Stream(stream) = &mut self.machine
            && self.member.takes_census()
            && !self.in_memory
            && *wanted.members == [me]
            && !stream.check_store(context)
        {
            wanted.step = Step::Read(now + context.timers.heartbeat);
            return false;
        }
        if let (Change::Add(peer), StateMachine::Stream(stream)) = (change, &mut self.machine) {
            stream.forget_of(context, peer);
        }
        let awaits_clients = change == Change::Remove(me) && !Succession::lets_leave(self, context);
        let Some(wanted) = &mut self.wanted else { return false };
        if awaits_clients {
            wanted.step = Step::Read(now + context.timers.heartbeat);
            return false;
        }
        if matches!(change, Change::Remove(_)) {
            // The addition that this member blocks begins again after its removal.
            self.member.raft.stop_adding();
        }
        // A change that is rejected because another is in progress is retried later.
        let _ = self.member.raft.change_members(context, change);
        wanted.step = Step::Change(change, now + context.timers.election_max);
        false
    }

    /// Whether the target is reached and must be reported to the meta group.
    fn is_resized(&self) -> bool {
        self.wanted.as_ref().is_some_and(|wanted| matches!(wanted.step, Step::Report(_)))
    }
}

impl Groups {
    /// Reports the groups that have reached their target to the meta group.
    pub(super) fn report_resized(&mut self) {
        while let Some(group) = self.resized.pop() {
            // The target may have changed since.
            if !self.group_at(group).is_some_and(Group::is_resized) {
                continue;
            }
            let resized = self.resized_stream(group);
            let resized = resized.map(|stream| stream.to_bytes(StreamChange::Resized));
            let consumer = || Some(self.resized_consumer(group)?.to_bytes(ConsumerChange::Resized));
            self.mail.extend(resized.or_else(consumer).map(ToCoordinator::Propose));
        }
    }

    fn resized_stream(&self, group: GroupId) -> Option<StreamAssignment> {
        let current = &self.assignment(self.assigned.stream_of(group)?)?.assignment;
        let peers = current.group.staying(current.config.num_replicas).to_vec();
        let let_go = self.let_go(group)?;
        let stream = self.stream(group);
        let group = RaftGroup { peers, scale_up: false, let_go, ..current.group.clone() };
        let mut report = StreamAssignment { group, ..current.clone() };
        // Applying the report changes only the members. The meta leader then adopts a lost update.
        if let Some(stream) = stream.filter(|it| it.updates().logged > current.group.updates)
            && let Some(config) = stream.logged_config()
        {
            report.config.clone_from(config);
            report.group.updates = stream.updates().logged;
        }
        Some(report)
    }

    fn resized_consumer(&self, group: GroupId) -> Option<ConsumerAssignment> {
        let (key, name) = self.assigned.consumer_of(group)?;
        let stream = self.assignment(key)?;
        let current = &stream.consumer(name)?.assignment;
        let peers = target_peers(current, &stream.assignment).to_vec();
        let let_go = self.let_go(group)?;
        let group = RaftGroup { peers, scale_up: false, let_go, ..current.group.clone() };
        Some(ConsumerAssignment { group, ..current.clone() })
    }

    /// The end of a group's log, up to which the removed replicas are not needed.
    fn let_go(&self, group: GroupId) -> Option<LetGo> {
        let Position { term, index } = self.group_at(group)?.status().last;
        Some(LetGo { peers: Vec::new(), term, index })
    }
}
