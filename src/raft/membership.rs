//! Group membership, derived from the log and changed one member at a time.
//!
//! The members are those of the snapshot (or of the configuration, if there is none), modified by
//! every later change in the log, committed or not. A change takes effect when it is appended and
//! is reverted when its record is truncated, so it needs no separate storage (Raft thesis, section
//! 4.1). Two changes are never in progress at once, so every majority before a change overlaps
//! every majority after it.

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use thiserror::Error;

use super::invariants::holds;
use super::{DropReason, Log, Members};
use crate::command::Report;
use crate::ids::{Index, PeerId};
use crate::internal::sorted::SortedSet;
use crate::limits::Limits;
use crate::wire::{AppendEntry, EntryKind, Fault, NamedPeer, PeerState, VoteRequest, WireError};

/// The member sets of the log's base and of each change in the log. The last one is in effect.
#[derive(Debug)]
pub(crate) struct Membership {
    /// The members before the first record.
    base: Members,
    /// The index of each membership change and the resulting members, ascending.
    changes: VecDeque<(Index, Members)>,
    me: PeerId,
    /// All members except this one.
    others: Arc<[PeerId]>,
    /// All peers except this one that are members at any record of the log.
    others_ever: Arc<[PeerId]>,
    /// Whether this node has been a member at any time since construction. False while it joins.
    was_member: bool,
    /// The members to start with if every probed peer reports that the group is new.
    initial: Option<Members>,
    /// The membership last reported: the index of the last change, and whether it was uncommitted.
    reported: (Option<Index>, bool),
}

/// The outcome of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeState {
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

impl Membership {
    /// Creates the membership of a log without changes.
    pub(super) fn new(me: PeerId, base: Members) -> Self {
        let (changes, others, others_ever, was_member, initial, reported) = Default::default();
        let mut new =
            Self { base, changes, me, others, others_ever, was_member, initial, reported };
        new.refresh();
        new
    }

    /// The members in effect: those of the last change, committed or not.
    pub(crate) fn current(&self) -> &Members {
        self.changes.back().map_or(&self.base, |(_, members)| members)
    }

    /// The members as of the record at `index`; the base members for an index before the first
    /// change.
    pub(crate) fn at(&self, index: Index) -> &Members {
        let before = self.changes.iter().rev().find(|(change, _)| *change <= index);
        before.map_or(&self.base, |(_, members)| members)
    }

    /// Every peer that is a member at the base or at any record of the log.
    pub(super) fn ever(&self) -> impl Iterator<Item = PeerId> + '_ {
        let changed = self.changes.iter().flat_map(|(_, members)| members.iter());
        self.base.iter().chain(changed).collect::<SortedSet<_>>().into_iter()
    }

    /// The index of the last change in the log, or zero if there is none.
    pub(super) fn last_change(&self) -> Index {
        self.changes.back().map_or(Index::ZERO, |(index, _)| *index)
    }

    /// The last change, if it is not committed yet.
    pub(crate) fn pending(&self, commit: Index) -> Option<Index> {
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
    pub(crate) fn after(
        &self,
        entry: &AppendEntry,
        limits: &Limits,
    ) -> Result<Option<Members>, WireError> {
        let changes = |kind| {
            matches!(kind, EntryKind::PeerState | EntryKind::AddPeer | EntryKind::RemovePeer)
        };
        if !entry.entries.special().any(|(kind, _)| changes(kind)) {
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
        self.refresh();
    }

    /// Reverts the changes after `last`, and returns whether there were any.
    pub(super) fn truncate(&mut self, last: Index) -> bool {
        let before = self.changes.len();
        while self.changes.pop_back_if(|(index, _)| *index > last).is_some() {}
        (self.changes.len() < before).then(|| self.refresh()).is_some()
    }

    /// Folds the changes up to `through`, which a snapshot covers, into the base.
    pub(super) fn compact(&mut self, through: Index) {
        while let Some((_, members)) = self.changes.pop_front_if(|(index, _)| *index <= through) {
            self.base = members;
        }
    }

    /// Replaces the base, and forgets all changes.
    pub(super) fn reset(&mut self, base: Members) {
        (self.base, self.changes) = (base, VecDeque::new());
        self.refresh();
    }

    /// Puts the `assigned` members in effect. If `is_initial`, keeps the base for a new group.
    pub(super) fn begin_probe(&mut self, assigned: Members, is_initial: bool) {
        self.initial = is_initial.then(|| self.base.clone());
        self.reset(assigned);
    }

    /// Restores the initial members of a new group, if they are known. Returns whether it did.
    pub(super) fn end_probe(&mut self, is_new: bool) -> bool {
        self.initial.take().filter(|_| is_new).map(|initial| self.reset(initial)).is_some()
    }

    fn refresh(&mut self) {
        self.was_member |= self.current().contains(&self.me);
        self.others = self.current().iter().filter(|peer| *peer != self.me).collect();
        self.others_ever = self.ever().filter(|peer| *peer != self.me).collect();
    }

    pub(super) const fn others(&self) -> &Arc<[PeerId]> {
        &self.others
    }

    /// The other members, and one whose removal may be uncommitted. A deposed leader may have appended that.
    pub(super) fn possible_others(&self, commit: Index) -> Vec<PeerId> {
        let is_leaving = |peer: &PeerId| *peer != self.me && !self.others.contains(peer);
        let leaving = self.before_pending(commit).iter().filter(is_leaving);
        self.others.iter().copied().chain(leaving).collect()
    }

    pub(super) const fn others_ever(&self) -> &Arc<[PeerId]> {
        &self.others_ever
    }

    pub(super) const fn was_member(&self) -> bool {
        self.was_member
    }

    pub(super) fn is_alone(&self) -> bool {
        self.others.is_empty() && self.current().contains(&self.me)
    }

    /// Checks that a change would have an effect, and leave an allowed number of members.
    pub(super) fn check_change(&self, change: Change, limits: &Limits) -> Result<(), ChangeError> {
        let (members, count) = (self.current(), self.current().iter().count());
        match change {
            Change::Add(peer) if members.contains(&peer) => Err(ChangeError::Member(peer)),
            Change::Remove(peer) if !members.contains(&peer) => Err(ChangeError::NotAMember(peer)),
            Change::Add(_) if count >= limits.members => Err(ChangeError::TooMany(limits.members)),
            Change::Remove(_) if count == 1 => Err(ChangeError::Last),
            _ => Ok(()),
        }
    }

    /// Rejects a sender that is not a member. A forwarded message may have no known sender.
    pub(super) fn check_member(&self, from: Option<PeerId>) -> Result<(), DropReason> {
        match from {
            Some(from) if !self.current().contains(&from) => Err(DropReason::NotAMember(from)),
            _ => Ok(()),
        }
    }

    /// The peer state as of the record at `index`, without any later change.
    pub(super) fn peer_state_at(&self, index: Index) -> PeerState {
        let members = self.at(index);
        PeerState {
            cluster_size: u32::try_from(members.size()).unwrap_or(u32::MAX),
            peers: members.iter().collect(),
            domain: Default::default(),
        }
    }

    /// Has the next report state a leader's own change, even if that is committed by then.
    pub(super) const fn owe_report(&mut self) {
        self.reported = (None, true);
    }

    /// Reports the members if they changed since the last report.
    pub(super) fn report(&mut self, pending: bool) -> Option<Report> {
        let now = (self.changes.back().map(|(index, _)| *index), pending);
        let before = core::mem::replace(&mut self.reported, now);
        let members = (before != now && (pending || before.1)).then(|| self.current().iter())?;
        Some(Report::Members { members: members.collect(), committed: !pending })
    }

    /// Checks that the peers that this member sends to are the members that it counts.
    pub(super) fn check_invariants(&self) -> Result<(), String> {
        let others = self.current().iter().filter(|peer| *peer != self.me);
        holds!(others.eq(self.others.iter().copied()), "the recipients differ from the members");
        let size = self.current().size();
        holds!(self.current().iter().count() <= size, "more members than the cluster size {size}");
        Ok(())
    }

    /// Checks that a candidate could win. An unknown one may have been added after the end of this
    /// log. But a non-member that is missing committed records was removed, so its term is ignored.
    pub(super) fn check_candidate(&self, log: &Log, vote: &VoteRequest) -> Result<(), DropReason> {
        let committed = log.term(log.commit()).unwrap_or(log.base().term);
        let outdated = (vote.last_term, vote.last_index) < (committed, log.commit());
        let is_removed = outdated && !self.current().contains(&vote.candidate);
        if is_removed { Err(DropReason::Outdated(vote.candidate)) } else { Ok(()) }
    }
}

fn error(field: &'static str, fault: Fault) -> WireError {
    WireError { format: "append_entry", field, offset: 0, fault }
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
        Membership::new(peer("a"), Members::new(names.iter().map(|name| peer(name))))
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

    #[test]
    fn the_other_members_follow_changes_and_truncations() {
        let mut all = membership(&["a", "b"]);
        append(&mut all, 4, &remove("b"));
        assert!(all.is_alone());
        assert_eq!(**all.others_ever(), [peer("b")]);
        all.truncate(Index::new(3));
        assert_eq!(**all.others(), [peer("b")]);
    }

    #[test]
    fn a_change_is_reported_once_when_appended_and_once_when_committed() {
        let mut all = membership(&["a", "b"]);
        assert_eq!(all.report(false), None);
        append(&mut all, 4, &remove("b"));
        for committed in [false, true] {
            let members = [peer("a")].into();
            assert_eq!(all.report(!committed), Some(Report::Members { members, committed }));
            assert_eq!(all.report(!committed), None);
        }
    }
}
