//! Group membership, derived from the log and changed one member at a time.
//!
//! The members are those of the snapshot (or of the configuration, if there is none), modified by
//! every later change in the log, committed or not. A change takes effect when it is appended and
//! is reverted when its record is truncated, so it needs no separate storage (Raft thesis, section
//! 4.1). Two changes are never in progress at once, so every majority before a change overlaps
//! every majority after it.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use bytes::Bytes;
use thiserror::Error;

use super::leader::{Leader, append_entry_of};
use super::quorum::Members;
use super::{Context, Founding, Raft, State};
use crate::canary::inject_bug;
use crate::command::Report;
use crate::event::{Opened, RecoveryStatus};
use crate::ids::{Index, PeerId};
use crate::limits::Limits;
use crate::time::{Duration, Time};
use crate::wire::{AppendEntry, EntryKind, Fault, NamedPeer, PeerState, WireError};

/// The number of heartbeats still sent to a removed member after its removal is committed, so that
/// it learns of the removal.
const REMOVAL_HEARTBEATS: u8 = 3;

/// The member sets of the log's base and of each change in the log. The last one is in effect.
#[derive(Debug)]
pub struct Membership {
    /// The members before the first record.
    base: Members,
    /// The index of each membership change and the resulting members, ascending.
    changes: VecDeque<(Index, Members)>,
}

/// The outcome of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeState {
    /// The change may still be committed.
    UnderWay,
    /// The committed membership reflects the change.
    Committed,
    /// The change was abandoned, or another member is now the leader.
    Failed,
}

/// A membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds this peer.
    Add(PeerId),
    /// Removes this peer.
    Remove(PeerId),
}

/// The reason why a membership change was rejected. A rejected change has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// This member is not the leader, or has not yet applied the records that it inherited.
    #[error("this node is not the group's leader")]
    NotLeader,
    /// Another change is not committed yet, or its peer has not caught up.
    #[error("another membership change is in progress")]
    UnderWay,
    /// The peer is already a member.
    #[error("{0} is already a member")]
    Member(PeerId),
    /// The peer is not a member.
    #[error("{0} is not a member")]
    NotAMember(PeerId),
    /// The peer is the last member. A group without members could never be reached again.
    #[error("the last member cannot be removed")]
    Last,
    /// Too few of the remaining members are reachable. The group would lose its leader and could
    /// not commit the change itself.
    #[error("cannot remove peer: a quorum of the remaining members is not reachable")]
    NoQuorum,
    /// [`Limits::members`](crate::limits::Limits::members) is reached.
    #[error("the group already has the maximum of {0} members")]
    TooMany(usize),
}

/// A peer that is being added. It catches up first, and does not count towards a quorum until then.
#[derive(Clone, Copy, Debug)]
pub(super) struct Joining {
    pub(super) peer: PeerId,
    pub(super) since: Time,
    /// The time since which the peer has had the log and has been waiting for
    /// [`admit`](Raft::admit).
    held: Option<Time>,
    /// The smallest amount that its state machine is known to have been missing since then.
    min_missing: u64,
}

/// A removed member that still receives heartbeats, so that it learns of its removal.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leaving {
    pub(super) peer: PeerId,
    /// The record that removes it.
    at: Index,
    beats: u8,
}

impl Membership {
    /// Creates the membership of a log without changes.
    pub(super) const fn new(base: Members) -> Self {
        Self { base, changes: VecDeque::new() }
    }

    /// The members in effect: those of the last change, committed or not.
    pub fn current(&self) -> &Members {
        self.changes.back().map_or(&self.base, |(_, members)| members)
    }

    /// The members as of the record at `index`; the base members for an index before the first
    /// change.
    pub fn at(&self, index: Index) -> &Members {
        let before = self.changes.iter().rev().find(|(change, _)| *change <= index);
        before.map_or(&self.base, |(_, members)| members)
    }

    /// Every peer that is a member at the base or at any record of the log.
    pub(super) fn ever(&self) -> impl Iterator<Item = PeerId> + '_ {
        let changed = self.changes.iter().flat_map(|(_, members)| members.iter());
        self.base.iter().chain(changed).collect::<BTreeSet<_>>().into_iter()
    }

    /// The index of the last change in the log, or zero if there is none.
    pub(super) fn last_change(&self) -> Index {
        self.changes.back().map_or(Index::ZERO, |(index, _)| *index)
    }

    /// The last change, if it is not committed yet.
    pub fn pending(&self, commit: Index) -> Option<Index> {
        self.changes.back().map(|(index, _)| *index).filter(|index| *index > commit)
    }

    /// The members before the last change if it may be uncommitted; otherwise the current members.
    ///
    /// This differs from the members at the commit index. A member that just started knows of no
    /// commit after its snapshot, but changes happen one at a time, so all but the last are
    /// committed.
    pub(super) fn before_pending(&self, commit: Index) -> &Members {
        let mut changes = self.changes.iter().rev().map(|(_, members)| members);
        let skipped = usize::from(self.pending(commit).is_some());
        changes.nth(skipped).unwrap_or(&self.base)
    }

    /// The members after appending `entry`, or `None` if it does not change them.
    ///
    /// A group whose size exceeds its known members keeps that size when a peer is added, and
    /// shrinks by one when a peer is removed, so the quorum never changes by more than one step.
    ///
    /// # Errors
    /// [`WireError`] for a malformed peer or peer state, for too many members, or for none.
    pub fn after(
        &self,
        entry: &AppendEntry,
        limits: &Limits,
    ) -> Result<Option<Members>, WireError> {
        let changes = |kind| {
            matches!(kind, EntryKind::PeerState | EntryKind::AddPeer | EntryKind::RemovePeer)
        };
        if !entry.entries.views().any(|(kind, _)| changes(kind)) {
            return Ok(None);
        }
        let mut members = self.current().clone();
        for part in entry.entries.iter() {
            match part.kind {
                EntryKind::PeerState => {
                    members = Members::from_peer_state(&PeerState::decode(&part.data, limits)?);
                }
                EntryKind::AddPeer => members = members.with(NamedPeer::decode(&part.data)?.0),
                EntryKind::RemovePeer => {
                    members = members.without(NamedPeer::decode(&part.data)?.0)
                }
                _ => {}
            }
        }
        let (found, limit) = (members.iter().count() as u64, limits.members as u64);
        if found > limit {
            return Err(error("members", Fault::TooLarge { limit, found }));
        }
        if found == 0 {
            return Err(error("members", Fault::Text("at least one member")));
        }
        Ok((members != *self.current()).then_some(members))
    }

    /// Records the members in effect from the record at `index` on.
    pub(super) fn append(&mut self, index: Index, members: Members) {
        self.changes.push_back((index, members));
    }

    /// Reverts the changes after `last`, and returns whether there were any.
    pub(super) fn truncate(&mut self, last: Index) -> bool {
        let before = self.changes.len();
        while self.changes.back().is_some_and(|(index, _)| *index > last) {
            self.changes.pop_back();
        }
        self.changes.len() < before
    }

    /// Folds the changes up to `through`, which a snapshot covers, into the base.
    fn compact(&mut self, through: Index) {
        while self.changes.front().is_some_and(|(index, _)| *index <= through) {
            if let Some((_, members)) = self.changes.pop_front() {
                self.base = members;
            }
        }
    }
}

fn error(field: &'static str, fault: Fault) -> WireError {
    WireError { format: "append_entry", field, offset: 0, fault }
}

impl Raft {
    /// Starts to add or remove a member. [`state_of`](Self::state_of) reports the outcome.
    ///
    /// A peer that is being added catches up first, and only then becomes a member.
    ///
    /// # Errors
    /// [`ChangeError`]; no change is started in that case.
    pub fn change_members(
        &mut self,
        context: &mut Context<'_>,
        change: Change,
    ) -> Result<(), ChangeError> {
        if !self.leads() {
            return Err(ChangeError::NotLeader);
        }
        let members = self.members();
        match change {
            Change::Add(peer) if members.contains(&peer) => return Err(ChangeError::Member(peer)),
            Change::Remove(_) if self.state_of(change) == ChangeState::UnderWay => {
                return Err(ChangeError::UnderWay);
            }
            Change::Remove(peer) if !members.contains(&peer) => {
                return Err(ChangeError::NotAMember(peer));
            }
            Change::Add(_) if members.iter().count() >= context.limits.members => {
                return Err(ChangeError::TooMany(context.limits.members));
            }
            Change::Remove(_) if members.iter().count() == 1 => return Err(ChangeError::Last),
            _ => {}
        }
        let pending = self.membership.pending(self.commit).is_some();
        inject_bug!(context.limits, ChangesOverlap, pending = false);
        inject_bug!(
            context.limits,
            RemovalsOverlap,
            pending = pending && !matches!(change, Change::Remove(_))
        );
        let now = context.now;
        let State::Leader(leader) = &mut self.state else { return Err(ChangeError::NotLeader) };
        if pending || leader.joining.is_some() {
            return Err(ChangeError::UnderWay);
        }
        if let Change::Remove(peer) = change {
            let left = self.membership.current().without(peer);
            if !leader.quorum_reachable(&left, self.me, now, context.timers.heartbeat * 3) {
                return Err(ChangeError::NoQuorum);
            }
        }
        match change {
            Change::Add(peer) => {
                if leader.leaving.is_some_and(|leaving| leaving.peer == peer) {
                    leader.leaving = None;
                }
                leader.peers.remove(&peer);
                leader.joining =
                    Some(Joining { peer, since: now, held: None, min_missing: u64::MAX });
                self.update_recipients();
                self.begin_to_add(context, peer);
            }
            Change::Remove(peer) => self.append_change(context, EntryKind::RemovePeer, peer),
        }
        Ok(())
    }

    /// The outcome of a change that was started.
    pub fn state_of(&self, change: Change) -> ChangeState {
        let committed = self.membership.at(self.commit);
        let done = match change {
            Change::Add(peer) => committed.contains(&peer),
            Change::Remove(peer) => !committed.contains(&peer),
        };
        let open = self.leads()
            && match change {
                Change::Add(peer) => self.joining() == Some(peer) || self.members().contains(&peer),
                Change::Remove(peer) => !self.members().contains(&peer),
            };
        match (done, open) {
            (true, _) => ChangeState::Committed,
            (false, true) => ChangeState::UnderWay,
            (false, false) => ChangeState::Failed,
        }
    }

    /// The membership according to the log.
    pub const fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The peer that will be added once it has caught up.
    pub fn joining(&self) -> Option<PeerId> {
        match &self.state {
            State::Leader(leader) => leader.joining.map(|joining| joining.peer),
            _ => None,
        }
    }

    /// Whether this member may campaign. That includes a member whose removal may be uncommitted,
    /// because the group may need its log (Raft thesis, section 4.2.2).
    pub(crate) fn may_be_elected(&self) -> bool {
        let before = || self.membership.before_pending(self.commit);
        self.members().contains(&self.me) || before().contains(&self.me)
    }

    /// Appends the record up to which a joining peer must catch up before its acks count. No leader
    /// has declared replicas that reach this record unneeded, so a peer that has it keeps its
    /// replica.
    fn begin_to_add(&mut self, context: &mut Context<'_>, peer: PeerId) {
        let members = self.peer_state_at(self.log.last().index).to_bytes();
        self.send_ahead(context, append_entry_of(&[(EntryKind::PeerState, &members)]));
        let first_index = self.log.last().index;
        if let State::Leader(leader) = &mut self.state {
            leader.peers.entry(peer).or_default().counts_from = first_index;
        }
    }

    /// Abandons the addition of a peer that is no longer wanted.
    pub fn stop_adding(&mut self) {
        if let State::Leader(leader) = &mut self.state
            && let Some(joining) = leader.joining.take()
        {
            leader.peers.remove(&joining.peer);
            self.update_recipients();
        }
    }

    /// Appends a change, which takes effect immediately.
    fn append_change(&mut self, context: &mut Context<'_>, kind: EntryKind, peer: PeerId) {
        let members = match kind {
            EntryKind::AddPeer => self.members().with(peer),
            _ => self.members().without(peer),
        };
        self.send_ahead(context, append_entry_of(&[(kind, &NamedPeer(peer).to_bytes())]));
        let index = self.log.last().index;
        if let State::Leader(leader) = &mut self.state {
            leader.join_blocked = false;
            if leader.joining.is_some_and(|joining| joining.peer == peer) {
                leader.joining = None;
            }
            if kind == EntryKind::RemovePeer && peer != self.me {
                let leaving = Leaving { peer, at: index, beats: REMOVAL_HEARTBEATS };
                if let Some(before) = leader.leaving.replace(leaving) {
                    leader.peers.remove(&before.peer);
                }
            }
        }
        self.membership.append(index, members);
        self.members_changed();
    }

    /// Appends a leader's record and applies any membership change in it. Returns whether the
    /// record was accepted.
    pub(super) fn append_received(
        &mut self,
        context: &mut Context<'_>,
        entry: &AppendEntry,
        record: Bytes,
    ) -> bool {
        match self.membership.after(entry, context.limits) {
            Ok(changed) => {
                self.log.append(entry.term, record, context.out);
                if let Some(members) = changed {
                    self.membership.append(self.log.last().index, members);
                    self.members_changed();
                }
                true
            }
            Err(error) => {
                // A malformed change can be neither applied nor skipped, so the record is rejected.
                let why = alloc::format!("record {}: {error}", self.log.last().index.next());
                context.out.report(self.group, Report::Refused { from: entry.leader, why });
                false
            }
        }
    }

    /// Applies any membership change in the next record read from disk at startup.
    pub(super) fn replay_change(
        &mut self,
        index: Index,
        entry: &AppendEntry,
        limits: &Limits,
    ) -> Result<(), WireError> {
        let changed = match self.membership.after(entry, limits) {
            // The change may depend on members that only the lost snapshot named.
            Err(_) if self.lacks_snapshot() => None,
            changed => changed?,
        };
        if let Some(members) = changed {
            inject_bug!(limits, ReplayedAddShrinks, members = self.shrink_on_add(entry, members));
            self.membership.append(index, members);
            self.members_changed();
        }
        Ok(())
    }

    /// Sets the members currently assigned to the group, given the contents of the disk. If the
    /// disk may have lost data, all of them are probed. They also become the initial members,
    /// unless those are known. Call before [`open`](Self::open).
    pub fn begin_with(&mut self, members: &[PeerId], disk: &Opened) {
        let known = self.founding != Founding::Unknown;
        let intact = match disk.standing {
            RecoveryStatus::Whole => true,
            RecoveryStatus::Unknown => disk.vote.is_some() || self.is_new_to(disk),
            RecoveryStatus::Impaired(_) => false,
        };
        if intact && disk.damage.is_empty() && (known || !disk.is_blank()) {
            return;
        }
        let assigned = Membership::new(Members::new(members.iter().copied()));
        let initial_members = core::mem::replace(&mut self.membership, assigned);
        self.initial_members = known.then_some(initial_members);
        self.members_changed();
    }

    /// Reverts the changes in the truncated records after `last`.
    pub(super) fn revert_changes(&mut self, last: Index) {
        inject_bug!(self, TruncatedChangeCounts, {
            return self.keep_truncated_change(last);
        });
        if self.membership.truncate(last) {
            self.members_changed();
        }
    }

    /// Folds the changes up to `through`, which a snapshot covers, into the base.
    pub(super) fn settle_changes(&mut self, through: Index) {
        self.membership.compact(through);
    }

    /// Adopts the members of a snapshot that replaces the log.
    pub(super) fn take_members(&mut self, state: &PeerState) {
        self.membership = Membership::new(Members::from_peer_state(state));
        self.members_changed();
    }

    /// The peer state for a snapshot at `index`.
    pub(super) fn peer_state_of_snapshot(&self, index: Index) -> PeerState {
        inject_bug!(self, UncommittedMembersInSnapshot, index = self.log.last().index);
        self.peer_state_at(index)
    }

    /// The peer state as of the record at `index`, without any later change.
    pub(super) fn peer_state_at(&self, index: Index) -> PeerState {
        let members = self.membership.at(index);
        PeerState {
            cluster_size: u32::try_from(members.size()).unwrap_or(u32::MAX),
            peers: members.iter().collect(),
            domain: Default::default(),
        }
    }

    /// Adds a joining peer as soon as it is missing only records in flight. A group's second member
    /// is needed for every quorum from then on, so it also waits until its state machine is
    /// complete. In a stream of jetwake nodes every new member does.
    pub(super) fn add_if_caught_up(&mut self, context: &mut Context<'_>, peer: PeerId) {
        if !self.may_be_added(context, peer) {
            return;
        }
        let alone = self.members().iter().count() == 1;
        if let State::Leader(Leader { joining: Some(joining), .. }) = &mut self.state
            && (alone || self.self_managed || self.assigned)
            && (self.snapshots.barrier.has_separate_store() || self.lagging.holds_joining)
        {
            joining.held.get_or_insert(context.now);
            return;
        }
        self.append_change(context, EntryKind::AddPeer, peer);
    }

    fn may_be_added(&self, context: &Context<'_>, peer: PeerId) -> bool {
        let pending = self.membership.pending(self.commit).is_some();
        inject_bug!(context.limits, ChangesOverlap, pending = false);
        let State::Leader(leader) = &self.state else { return false };
        !pending
            && leader.joining.is_some_and(|joining| joining.peer == peer)
            && leader.peers.get(&peer).is_some_and(|progress| self.is_near(context, progress))
    }

    /// The peer that has the log and is waiting for [`admit`](Self::admit), and since when.
    pub fn held_back(&self) -> Option<(PeerId, Time)> {
        let State::Leader(leader) = &self.state else { return None };
        leader.joining.and_then(|joining| Some((joining.peer, joining.held?)))
    }

    /// Reports how much the state machine of the waiting peer is missing. The wait restarts
    /// whenever that amount reaches a new minimum.
    pub fn hold_on(&mut self, now: Time, missing: u64) {
        if let State::Leader(Leader {
            joining: Some(Joining { held: Some(held), min_missing, .. }),
            ..
        }) = &mut self.state
            && missing < *min_missing
        {
            (*held, *min_missing) = (now, missing);
        }
    }

    /// Adds a waiting peer whose state machine is complete, if it is still caught up and reachable.
    pub fn admit(&mut self, context: &mut Context<'_>, peer: PeerId) {
        if self.may_be_added(context, peer) && self.is_peer_reachable(context, peer) {
            self.append_change(context, EntryKind::AddPeer, peer);
        }
    }

    /// Abandons a joining peer that is unresponsive, and eventually stops notifying a removed one.
    pub(super) fn expire_non_members(&mut self, now: Time, lost: Duration) {
        let commit = self.commit;
        let State::Leader(leader) = &mut self.state else { return };
        let mut changed = false;
        if let Some(joining) = leader.joining {
            let last_contact =
                leader.peers.get(&joining.peer).and_then(|progress| progress.last_contact());
            if now.since(last_contact.unwrap_or(joining.since)) >= lost {
                (leader.joining, leader.join_blocked) = (None, last_contact.is_some());
                leader.peers.remove(&joining.peer);
                changed = true;
            }
        }
        if let Some(leaving) = &mut leader.leaving
            && leaving.at <= commit
        {
            leaving.beats = leaving.beats.saturating_sub(1);
            if leaving.beats == 0 {
                leader.peers.remove(&leaving.peer);
                leader.leaving = None;
                changed = true;
            }
        }
        if changed {
            self.update_recipients();
        }
    }

    /// Reports a change that was appended, committed or reverted. A leader that was removed steps
    /// down once its removal is committed. The node calls this after each step; it is cheap when
    /// nothing changed.
    pub fn settle(&mut self, context: &mut Context<'_>) {
        if matches!(self.state, State::Startup(_) | State::Halted(_)) {
            return;
        }
        let pending = self.membership.pending(self.commit).is_some();
        self.report_members(context, pending);
        self.review_questions(context);
        self.answer_questions(context);
        // The leader may have learned of its removal before it was elected.
        if !pending && matches!(self.state, State::Leader(_)) && !self.members().contains(&self.me)
        {
            // Cannot fail: this member is the leader.
            let _ = self.step_down(context, None);
        }
    }

    /// Reports the members if they changed since the last report.
    fn report_members(&mut self, context: &mut Context<'_>, pending: bool) {
        let last = self.membership.changes.back().map(|(index, _)| *index);
        if self.reported_members == (last, pending) {
            return;
        }
        let settled = self.reported_members.1 && !pending;
        self.reported_members = (last, pending);
        if pending || settled {
            let members: Vec<_> = self.members().iter().collect();
            context.out.report(self.group, Report::Members { members, committed: !pending });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Term;
    use crate::wire::AppendEntryBuilder;

    fn peer(name: &str) -> PeerId {
        PeerId::from_name(name)
    }

    fn membership(names: &[&str]) -> Membership {
        Membership::new(Members::new(names.iter().map(|name| peer(name))))
    }

    fn entry(parts: &[(EntryKind, &[u8])]) -> AppendEntry {
        let mut builder = AppendEntryBuilder::new();
        for (kind, data) in parts {
            assert!(builder.push(*kind, data));
        }
        let (term, zero) = (Term::new(1), Index::ZERO);
        let bytes = builder.finish(peer("a"), term, zero, Term::ZERO, zero, Term::ZERO);
        AppendEntry::decode(&bytes).expect("just built")
    }

    fn add(name: &str) -> AppendEntry {
        entry(&[(EntryKind::AddPeer, peer(name).as_bytes())])
    }

    fn remove(name: &str) -> AppendEntry {
        entry(&[(EntryKind::RemovePeer, peer(name).as_bytes())])
    }

    fn append(membership: &mut Membership, index: u64, entry: &AppendEntry) {
        let members = membership.after(entry, &Limits::default()).expect("sound");
        membership.append(Index::new(index), members.expect("a change"));
    }

    #[test]
    fn a_change_counts_from_its_record_on_and_goes_with_it() {
        let mut all = membership(&["a", "b", "c"]);
        append(&mut all, 4, &add("d"));
        append(&mut all, 7, &remove("a"));
        assert_eq!((all.current().size(), all.current().quorum()), (3, 2));
        assert_eq!(all.at(Index::new(6)).quorum(), 3);
        assert!(all.at(Index::new(6)).contains(&peer("a")));
        assert_eq!(all.pending(Index::new(6)), Some(Index::new(7)));
        assert_eq!(all.pending(Index::new(7)), None);
        assert!(all.truncate(Index::new(6)) && !all.truncate(Index::new(6)));
        assert!(all.current().contains(&peer("a")) && all.current().contains(&peer("d")));
        all.compact(Index::new(5));
        assert!(!all.truncate(Index::ZERO), "what a snapshot covers stays");
        assert_eq!(all.at(Index::ZERO).size(), 4);
    }

    #[test]
    fn what_is_so_already_is_no_change() {
        let all = membership(&["a", "b", "c"]);
        let state = PeerState {
            cluster_size: 3,
            peers: ["c", "a", "b"].map(PeerId::from_name).to_vec(),
            domain: Default::default(),
        };
        let state = entry(&[(EntryKind::PeerState, &state.to_bytes())]);
        for same in [add("a"), remove("z"), state, entry(&[(EntryKind::Normal, b"x")])] {
            assert_eq!(all.after(&same, &Limits::default()), Ok(None));
        }
    }

    #[test]
    fn a_group_that_waits_for_members_keeps_its_quorum() {
        let state = PeerState {
            cluster_size: 5,
            peers: ["a", "b"].map(PeerId::from_name).to_vec(),
            domain: Default::default(),
        };
        let members = Members::from_peer_state(&state);
        assert_eq!(members.with(peer("c")).quorum(), 3);
        assert_eq!(members.without(peer("b")).size(), 4);
    }

    #[test]
    fn what_is_no_peer_is_refused() {
        let all = membership(&["a"]);
        let limits = Limits { members: 1, ..Limits::default() };
        for bad in [
            entry(&[(EntryKind::AddPeer, b"short")]),
            entry(&[(EntryKind::RemovePeer, &[0; 8])]),
            entry(&[(EntryKind::PeerState, b"short")]),
            add("b"),
            remove("a"),
        ] {
            assert!(all.after(&bad, &limits).is_err(), "{bad:?}");
        }
    }
}
