//! Brings the members of a group to those that the meta group wants.
//!
//! The rule: one change at a time, by the group's own leader. Nobody who is there goes before all who come
//! are members, nor while those who stay lack what the group has, which for a stream is its messages too.
//! Only then the meta group is told, and what it commits of that closes and erases those who went. So a
//! server whose copy is needed keeps it, however often anybody starts again meanwhile.
//!
//! Upstream: `monitorStream` and `monitorConsumer` in `server/jetstream_cluster.go` do so when a stream is
//! moved; when replicas are taken away they let them go at once.

use alloc::vec::Vec;

use bytes::Bytes;

use super::Node;
use super::group::{Group, StateMachine};
use crate::canary::inject_bug;
use crate::cluster::consumer_group::wanted_peers;
use crate::context::Context;
use crate::event::Opened;
use crate::ids::{GroupId, PeerId};
use crate::limits::Limits;
use crate::raft::{Change, ChangeState, Members, Position, Raft};
use crate::time::Time;
use crate::wire::{
    ConsumerAssignment, ConsumerChange, LetGo, RaftGroup, StreamAssignment, StreamChange,
};

/// The members that a group is to have.
#[derive(Debug)]
pub(super) struct ResizeTarget {
    members: Vec<PeerId>,
    /// All that it is assigned to: also those who wait to be let go.
    assigned: Vec<PeerId>,
    /// Up to where nobody needs the copies of all others, as the meta group was told.
    not_needed: Position,
    step: Step,
}

/// What a leader did last for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Nothing, or all that there was to do.
    None,
    /// This change was begun; if it fails, the next is begun not before this moment.
    Change(Change, Time),
    /// Whoever is to stay lacks something, and is looked at again at this moment.
    Wait(Time),
    /// The meta group is to be told, and again at this moment.
    Report(Time),
    /// This server is none of them any more: whether its copy is needed is asked again at this moment.
    Probe(Time),
}

impl ResizeTarget {
    pub(super) const fn deadline(&self) -> Option<Time> {
        match self.step {
            Step::None => None,
            Step::Change(_, retry_at)
            | Step::Wait(retry_at)
            | Step::Report(retry_at)
            | Step::Probe(retry_at) => Some(retry_at),
        }
    }

    /// The change that comes next: who is lacking first, one after the other; then who is too many,
    /// those first that lack something, and who leads last. No memory, as it is asked after every
    /// event.
    fn next_change(
        &self,
        members: &Members,
        me: PeerId,
        keeps_up: impl Fn(PeerId) -> bool,
        keeps_others_out: impl Fn(PeerId) -> bool,
    ) -> Option<Change> {
        let last = match self.step {
            Step::Change(Change::Add(last), _) => Some(last),
            _ => None,
        };
        // Whoever was silent must not keep another from being added.
        let tried = self.members.iter().position(|peer| Some(*peer) == last);
        let turn = tried.map_or(0, |tried| tried + 1);
        let in_turn = self.members.iter().skip(turn).chain(self.members.iter().take(turn));
        if let Some(peer) = in_turn.copied().find(|peer| !members.contains(peer)) {
            // Who comes waits for an answer of every member: one that is gone for good would keep it out.
            let lost =
                members.iter().find(|peer| self.can_go_first(*peer, members, &keeps_others_out));
            return Some(lost.map_or(Change::Add(peer), Change::Remove));
        }
        let surplus = members.iter().filter(|peer| !self.members.contains(peer));
        let priority = |peer: &PeerId| (keeps_up(*peer), *peer == me);
        surplus.min_by_key(priority).map(Change::Remove)
    }

    /// Whether a member that is not wanted goes before others have come: it keeps them out, and those who are
    /// left are a majority of as many as there are to be.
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

    /// Half of the members that there are to be, or of those that there are.
    fn half_of(&self, members: &Members) -> usize {
        self.members.len().min(members.iter().count()) / 2
    }

    /// Whether the meta group has to be told that the group has these members: somebody waits to be let go, or
    /// has a copy whom a leader wanted back that had not heard of the end of it.
    fn must_report(&self, raft: &Raft) -> bool {
        let waits = self.assigned.len() > self.members.len();
        (waits || raft.has_stray_after(self.not_needed)) && raft.status().change.is_none()
    }

    /// Whether a quorum of those who are left has the log, and a majority of those who are to stay has all; or of
    /// all who are left, where one goes first. No change means that the copies of all others are erased.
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
    /// These members of a group are to stay; others than before, or the same again.
    pub(super) fn want_members(&mut self, members: &[PeerId], group: &RaftGroup) {
        let not_needed = Position::from(&group.let_go);
        let same = self.wanted.as_ref().is_some_and(|wanted| {
            (&wanted.members[..], &wanted.assigned, wanted.not_needed)
                == (members, &group.peers, not_needed)
        });
        if same {
            return;
        }
        if let StateMachine::Stream(stream) = &mut self.machine {
            stream.forget_who_has_all();
        }
        let (members, assigned) = (members.to_vec(), group.peers.clone());
        self.wanted = Some(ResizeTarget { members, assigned, not_needed, step: Step::None });
    }

    /// Where nothing of the group is here, whom the meta group names now counts: what was said when the group was opened
    /// may be old, and whoever was alone in it then would lead without the others.
    pub(super) fn begin_as_assigned(&mut self, limits: &Limits, disk: &Opened) {
        if let Some(wanted) = &self.wanted
            && wanted.assigned.len() <= limits.members
        {
            self.raft.begin_with(&wanted.assigned, disk);
        }
    }

    /// Asks whether the copy of a server that was let go is needed, if that may be.
    fn ask_whether_needed(&mut self, context: &mut Context<'_>) {
        let Some(wanted) = &mut self.wanted else { return };
        let probing = !wanted.assigned.contains(&self.raft.me())
            && !self.raft.is_opening()
            && self.raft.may_be_needed(wanted.not_needed);
        match wanted.step {
            Step::Probe(retry_at) if probing && context.now < retry_at => {}
            _ if probing => {
                self.raft.ask_whether_needed(context, &wanted.assigned);
                wanted.step = Step::Probe(context.now + context.timers.lost_quorum);
            }
            _ => wanted.step = Step::None,
        }
    }

    /// Takes the next step towards the members that are wanted; whether the meta group is to be told
    /// that they are the members.
    pub(super) fn resize(&mut self, context: &mut Context<'_>) -> bool {
        if !self.raft.leads() {
            self.ask_whether_needed(context);
            return false;
        }
        let Some(wanted) = &mut self.wanted else { return false };
        if self.raft.joining().is_some_and(|peer| !wanted.members.contains(&peer)) {
            self.raft.stop_adding();
        }
        let now = context.now;
        match wanted.step {
            Step::Change(change, retry_at) => match self.raft.state_of(change) {
                ChangeState::Committed => {}
                // Under way, or given up a moment ago.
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
        let (members, me) = (self.raft.members(), self.raft.me());
        let keeps_up = |peer| self.raft.keeps_up(context, peer);
        let keeps_others_out = |peer| self.raft.keeps_others_out(context, peer);
        let change = wanted.next_change(members, me, keeps_up, keeps_others_out);
        if change.is_none() && !wanted.must_report(&self.raft) {
            wanted.step = Step::None;
            return false;
        }
        let has_messages = |peer| match &self.machine {
            StateMachine::Stream(stream) => stream.has_all(peer, self.raft.snapshot_sent(peer)),
            // Its log and snapshot are all that there is.
            _ => true,
        };
        let has_all = |peer| self.raft.has_last_change(peer) && has_messages(peer);
        let safe = wanted.is_safe(change, members, keeps_up, has_all, keeps_others_out);
        inject_bug!(context.limits, GoneBeforeCaughtUp, safe = true);
        if !safe {
            wanted.step = Step::Wait(now + context.timers.heartbeat);
            // Whoever does not count yet may still lose what it says it has.
            let mut incomplete = wanted.members.clone();
            incomplete.extend(members.iter().filter(|peer| !wanted.members.contains(peer)));
            incomplete.retain(|peer| self.raft.keeps_up(context, *peer) && !has_all(*peer));
            let incomplete: Vec<_> =
                incomplete.into_iter().map(|peer| self.raft.lacked_by(peer)).collect();
            if let StateMachine::Stream(stream) = &mut self.machine {
                stream.ask_for_all(context, &incomplete);
            }
            return false;
        }
        let Some(change) = change else {
            self.raft.take_leave(context);
            wanted.step = Step::Report(now + context.timers.lost_quorum);
            return true;
        };
        if let (Change::Add(peer), StateMachine::Stream(stream)) = (change, &mut self.machine) {
            stream.forget_of(context, peer);
        }
        // What is refused now, as another change is under way, is tried again.
        let _ = self.raft.change_members(context, change);
        wanted.step = Step::Change(change, now + context.timers.election_max);
        false
    }

    /// Whether the meta group is to be told that the members are those that it wants.
    fn is_resized(&self) -> bool {
        self.wanted.as_ref().is_some_and(|wanted| matches!(wanted.step, Step::Report(_)))
    }

    /// Tells the meta group that another group of this server has the members that it wants.
    fn report_resized(&mut self, context: &mut Context<'_>, resized: Bytes) {
        if !matches!(self.machine, StateMachine::Meta(_)) {
            return;
        }
        // Where nobody takes it now, it is told again.
        let _ = self.forward_assignment(context, &resized);
    }
}

impl Node {
    /// Tells the meta group of groups that have the members that it wants.
    pub(super) fn report_resized(&mut self) {
        while let Some(group) = self.resized.pop() {
            // Others may be wanted since.
            if !self.group_at(group).is_some_and(Group::is_resized) {
                continue;
            }
            let resized = self.resized_stream(group);
            let resized = resized.map(|stream| stream.to_bytes(StreamChange::Resized));
            let consumer = || Some(self.resized_consumer(group)?.to_bytes(ConsumerChange::Resized));
            if let (Some(meta), Some(resized)) = (self.meta, resized.or_else(consumer)) {
                self.with(meta, |meta, cx| meta.report_resized(cx, resized));
            }
        }
    }

    fn resized_stream(&self, group: GroupId) -> Option<StreamAssignment> {
        let current = &self.assignments()?.stream(self.assigned.stream_of(group)?)?.assignment;
        let peers = current.group.staying(current.config.num_replicas).to_vec();
        let let_go = self.let_go(group)?;
        let group = RaftGroup { peers, scale_up: false, let_go, ..current.group.clone() };
        Some(StreamAssignment { group, ..current.clone() })
    }

    fn resized_consumer(&self, group: GroupId) -> Option<ConsumerAssignment> {
        let (key, name) = self.assigned.consumer_of(group)?;
        let stream = self.assignments()?.stream(key)?;
        let current = &stream.consumer(name)?.assignment;
        let peers = wanted_peers(current, &stream.assignment.config).to_vec();
        let let_go = self.let_go(group)?;
        let group = RaftGroup { peers, scale_up: false, let_go, ..current.group.clone() };
        Some(ConsumerAssignment { group, ..current.clone() })
    }

    /// How far a group's log is that let somebody go.
    fn let_go(&self, group: GroupId) -> Option<LetGo> {
        let Position { term, index } = self.status(group)?.last;
        Some(LetGo { peers: Vec::new(), term, index })
    }
}
