//! Starts membership changes on a leader, and applies those in the records that a member stores.

use bytes::Bytes;

use super::leader::append_entry_of;
use super::membership::ChangeState;
use super::{
    Change, ChangeError, Context, Founding, Leader, Members, Membership, Raft, State, view,
};
use crate::canary::inject_bug;
use crate::command::Report;
use crate::event::{Opened, RecoveryStatus};
use crate::ids::{Index, PeerId};
use crate::limits::Limits;
use crate::time::Time;
use crate::wire::{AppendEntry, EntryKind, NamedPeer, PeerState, WireError};

impl Raft {
    /// Starts to add or remove a member. [`state_of`](Self::state_of) reports the outcome.
    ///
    /// A peer that is being added catches up first, and only then becomes a member.
    ///
    /// # Errors
    /// [`ChangeError`]; no change is started in that case.
    pub(crate) fn change_members(
        &mut self,
        context: &mut Context<'_>,
        change: Change,
    ) -> Result<(), ChangeError> {
        if !self.leads() {
            return Err(ChangeError::NotLeader);
        }
        if matches!(change, Change::Remove(_)) && self.state_of(change) == ChangeState::UnderWay {
            return Err(ChangeError::UnderWay);
        }
        self.membership.check_change(change, context.limits)?;
        let pending = self.membership.pending(self.log.commit()).is_some();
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
                leader.begin_joining(now, view!(self), peer);
                self.begin_to_add(context, peer);
            }
            Change::Remove(peer) => self.append_change(context, EntryKind::RemovePeer, peer),
        }
        Ok(())
    }

    /// The outcome of a change that was started.
    pub(crate) fn state_of(&self, change: Change) -> ChangeState {
        let committed = self.membership.at(self.log.commit());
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
    pub(crate) const fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The peer that will be added once it has caught up.
    pub(crate) fn joining(&self) -> Option<PeerId> {
        Some(self.state.leader()?.joining?.peer)
    }

    /// That peer, and the time at which its addition began.
    pub(crate) fn joining_since(&self) -> Option<(PeerId, Time)> {
        self.state.leader()?.joining.map(|joining| (joining.peer, joining.since))
    }

    /// Whether this member may campaign. That includes a member whose removal may be uncommitted,
    /// because the group may need its log (Raft thesis, section 4.2.2).
    pub(crate) fn may_be_elected(&self) -> bool {
        let before = || self.membership.before_pending(self.log.commit());
        self.members().contains(&self.me) || before().contains(&self.me)
    }

    /// Appends the record up to which a joining peer must catch up before its acks count. No leader
    /// has declared replicas that reach this record unneeded, so a peer that has it keeps its
    /// replica.
    fn begin_to_add(&mut self, context: &mut Context<'_>, peer: PeerId) {
        let members = self.membership.peer_state_at(self.log.last().index).to_bytes();
        self.send_ahead(context, append_entry_of(&[(EntryKind::PeerState, &members)]));
        let first_index = self.log.last().index;
        if let State::Leader(leader) = &mut self.state {
            leader.peers.entry(peer).or_default().counts_from = first_index;
        }
    }

    /// Abandons the addition of a peer that is no longer wanted.
    pub(crate) fn stop_adding(&mut self) {
        if let State::Leader(leader) = &mut self.state
            && let Some(joining) = leader.joining.take()
        {
            leader.forget(view!(self), joining.peer);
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
            leader.change_appended(view!(self), kind, peer);
        }
        self.membership.append(index, members);
        self.membership.owe_report();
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
            Err(_) if self.snapshots.is_missing(&self.log) => None,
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
    pub(crate) fn begin_with(&mut self, members: &[PeerId], disk: &Opened) {
        let known = self.founding != Founding::Unknown;
        let intact = match disk.standing {
            RecoveryStatus::Whole | RecoveryStatus::Rejoining => true,
            RecoveryStatus::Unknown => disk.vote.is_some() || self.is_new_to(disk),
            RecoveryStatus::Impaired(_) => false,
        };
        if intact && disk.damage.is_empty() && (known || !disk.is_blank()) {
            return;
        }
        self.membership.begin_probe(Members::new(members.iter().copied()), known);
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

    /// Adopts the members of a snapshot that replaces the log.
    pub(super) fn take_members(&mut self, state: &PeerState) {
        self.membership.reset(Members::from_peer_state(state));
        self.members_changed();
    }

    /// Adds a joining peer as soon as it is missing only records in flight. A group's second member
    /// is needed for every quorum from then on, so it also waits until its state machine is
    /// complete. In a stream of jetwake nodes every new member does.
    pub(super) fn add_if_caught_up(&mut self, context: &mut Context<'_>, peer: PeerId) {
        let State::Leader(leader) = &mut self.state else { return };
        if leader.joining.is_none() || !leader.may_add(context, view!(self), peer) {
            return;
        }
        let alone = self.membership.current().iter().count() == 1;
        if let Some(joining) = &mut leader.joining
            && (alone || self.self_managed || self.assigned)
            && (self.barrier.has_separate_store() || self.lagging.holds_joining)
        {
            joining.held.get_or_insert(context.now);
            return;
        }
        self.append_change(context, EntryKind::AddPeer, peer);
    }

    /// The peer that has the log and is waiting for [`admit`](Self::admit), and since when.
    pub(crate) fn held_back(&self) -> Option<(PeerId, Time)> {
        self.state.leader()?.joining.and_then(|joining| Some((joining.peer, joining.held?)))
    }

    /// Reports how much the state machine of the waiting peer is missing. The wait restarts
    /// whenever that amount reaches a new minimum.
    pub(crate) fn hold_on(&mut self, now: Time, missing: u64) {
        if let State::Leader(Leader { joining: Some(joining), .. }) = &mut self.state
            && joining.held.is_some()
            && missing < joining.min_missing
        {
            (joining.held, joining.min_missing) = (Some(now), missing);
        }
    }

    /// Adds a waiting peer whose state machine is complete, if it is still caught up and reachable.
    pub(crate) fn admit(&mut self, context: &mut Context<'_>, peer: PeerId) {
        let State::Leader(leader) = &self.state else { return };
        if leader.may_add(context, view!(self), peer) && leader.reaches(context, peer) {
            self.append_change(context, EntryKind::AddPeer, peer);
        }
    }

    /// Reports a change that was appended, committed or reverted. A leader that was removed steps
    /// down once its removal is committed. The node calls this after each step; it is cheap when
    /// nothing changed.
    #[inline(always)]
    pub(crate) fn settle(&mut self, context: &mut Context<'_>) {
        if !self.state.is_running() {
            return;
        }
        let pending = self.membership.pending(self.log.commit()).is_some();
        if let Some(report) = self.membership.report(pending) {
            context.out.report(self.group, report);
        }
        self.questions.review(self.term(), self.state.leader_contact(), context.timers.heartbeat);
        let State::Leader(leader) = &mut self.state else { return };
        leader.answer_questions(context, view!(self));
        // The leader may have learned of its removal before it was elected.
        if !pending && !self.members().contains(&self.me) {
            // Cannot fail: this member is the leader.
            let _ = self.step_down(context, None);
        }
    }
}
