//! The peers that a leader sends to besides the members: one joining, one leaving, and learners.
//!
//! A learner announces itself at each heartbeat interval, and the leader sends to it until it falls
//! silent. No quorum counts a learner, so the log need not record it.

use alloc::vec::Vec;

use super::progress::Progress;
use super::{ChangeError, Context, DropReason, Leader, Members, Raft, State, View};
use crate::canary::inject_bug;
use crate::command::{Command, Destination};
use crate::event::Call;
use crate::ids::{Index, PeerId};
use crate::time::{Duration, Time};
use crate::wire::EntryKind;

/// The number of heartbeats still sent to a removed member after its removal is committed, so that
/// it learns of the removal.
const REMOVAL_HEARTBEATS: u8 = 3;

/// A peer that is being added. It catches up first, and does not count towards a quorum until then.
#[derive(Clone, Copy, Debug)]
pub(super) struct Joining {
    pub(super) peer: PeerId,
    pub(super) since: Time,
    /// The time since which the peer has had the log and has been waiting for
    /// [`admit`](super::Raft::admit).
    pub(super) held: Option<Time>,
    /// The smallest amount that its state machine is known to have been missing since then.
    pub(super) min_missing: u64,
}

/// A removed member that still receives heartbeats, so that it learns of its removal.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leaving {
    pub(super) peer: PeerId,
    /// The record that removes it.
    at: Index,
    beats: u8,
}

impl Leader {
    pub(super) fn begin_joining(&mut self, now: Time, view: &View<'_>, peer: PeerId) {
        self.leaving.take_if(|leaving| leaving.peer == peer);
        self.joining = Some(Joining { peer, since: now, held: None, min_missing: u64::MAX });
        self.forget(view, peer);
    }

    /// Drops the progress of a peer that has begun or ceased to join or leave.
    pub(super) fn forget(&mut self, view: &View<'_>, peer: PeerId) {
        self.peers.remove(&peer);
        self.update_recipients(view.membership.others());
    }

    /// Notes that the log's last record adds or removes `peer`.
    pub(super) fn change_appended(&mut self, view: &View<'_>, kind: EntryKind, peer: PeerId) {
        self.join_blocked = false;
        self.joining.take_if(|joining| joining.peer == peer);
        if kind == EntryKind::RemovePeer && peer != view.me {
            let leaving = Leaving { peer, at: view.log.last().index, beats: REMOVAL_HEARTBEATS };
            if let Some(before) = self.leaving.replace(leaving) {
                self.peers.remove(&before.peer);
            }
        }
    }

    pub(super) fn may_add(&self, context: &Context<'_>, view: &View<'_>, peer: PeerId) -> bool {
        let pending = view.membership.pending(view.log.commit()).is_some();
        inject_bug!(context.limits, ChangesOverlap, pending = false);
        !pending
            && self.joining.is_some_and(|joining| joining.peer == peer)
            && self.peers.get(&peer).is_some_and(|it| self.is_near(context, view, it))
    }

    /// Whether a peer is missing only records in flight: the newest few, or those since the second
    /// to last heartbeat, which are more under steady load.
    fn is_near(&self, context: &Context<'_>, view: &View<'_>, progress: &Progress) -> bool {
        let near = context.limits.append_entries_in_flight as u64;
        let recent = progress.counted() > Index::ZERO && progress.matched >= self.beats[1];
        recent || progress.is_within(near, view.log.last().index)
    }

    /// Abandons a joining peer that is unresponsive, and eventually stops notifying a removed one.
    pub(super) fn expire_non_members(&mut self, now: Time, view: &View<'_>, lost: Duration) {
        if let Some(joining) = self.joining {
            let last_contact = self.peers.get(&joining.peer).and_then(|it| it.last_contact);
            if now.since(last_contact.unwrap_or(joining.since)) >= lost {
                (self.joining, self.join_blocked) = (None, last_contact.is_some());
                self.forget(view, joining.peer);
            }
        }
        if let Some(leaving) = self.leaving.as_mut().filter(|it| it.at <= view.log.commit()) {
            leaving.beats = leaving.beats.saturating_sub(1);
        }
        if let Some(leaving) = self.leaving.take_if(|leaving| leaving.beats == 0) {
            self.forget(view, leaving.peer);
        }
    }

    /// Recomputes the recipients of append entries.
    pub(super) fn update_recipients(&mut self, others: &[PeerId]) {
        let joining = self.joining.map(|joining| joining.peer);
        let leaving = self.leaving.map(|leaving| leaving.peer);
        let non_members = joining.into_iter().chain(leaving);
        let others = others.iter().copied().chain(non_members);
        let is_new = |peer: &PeerId| !others.clone().any(|other| other == *peer);
        let learners = self.learners.keys().copied().filter(is_new);
        self.recipients = others.clone().chain(learners).collect();
    }

    pub(super) fn is_leaving(&self, peer: PeerId) -> bool {
        self.leaving.is_some_and(|leaving| leaving.peer == peer)
    }

    /// Stops sending to the learners that have been silent for the lost-quorum timeout.
    pub(super) fn expire_learners(&mut self, context: &Context<'_>, view: &View<'_>) {
        let lost = context.timers.lost_quorum;
        let silent = self.learners.extract_if(.., |_, at| context.now.since(*at) >= lost);
        for (peer, _) in silent.collect::<Vec<_>>() {
            self.update_recipients(view.membership.others());
            if !self.recipients.contains(&peer) {
                self.peers.remove(&peer);
            }
        }
    }

    /// The learners that have not become members.
    pub(super) fn learners(&self, members: &Members) -> Vec<PeerId> {
        self.learners.keys().copied().filter(|peer| !members.contains(peer)).collect()
    }
}

/// Has a member of a configured group ask for the log, after a whole election timeout without a leader.
/// It may have missed its removal: the others then ignore its campaigns, and no leader sends to it.
pub(super) fn ask_whether_removed(raft: &Raft, context: &mut Context<'_>) {
    if raft.self_managed && !raft.assigned && raft.may_be_elected() && !raft.is_new() {
        raft.announce_learner(context);
    }
}

impl Raft {
    /// Asks whichever member leads for the log, unless this node is a member that knows a leader.
    pub(crate) fn announce_learner(&self, context: &mut Context<'_>) {
        let is_served = self.members().contains(&self.me) && self.leader().is_some();
        if !is_served && matches!(self.state, State::Follower(_) | State::Candidate(_)) {
            context.out.push(Command::Send {
                // The leader may have joined after the end of this log.
                to: Destination::Subscribers,
                subject: self.subjects.removals.clone(),
                reply: None,
                payload: Call::Learn { from: self.me }.to_bytes(),
            });
        }
    }

    /// Sends the log to a peer until it has been silent for the lost-quorum timeout.
    pub(crate) fn handle_learner(
        &mut self,
        context: &mut Context<'_>,
        peer: PeerId,
    ) -> Result<(), DropReason> {
        let State::Leader(leader) = &mut self.state else { return Ok(()) };
        // The meta group erases the replicas of non-members.
        if self.assigned || peer == self.me {
            return Err(DropReason::NotAMember(peer));
        }
        if self.membership.current().contains(&peer) {
            return Ok(());
        }
        let max = context.limits.members;
        if leader.learners.len() >= max && !leader.learners.contains_key(&peer) {
            return Err(ChangeError::TooMany(max).into());
        }
        if leader.learners.insert(peer, context.now).is_none() {
            leader.update_recipients(self.membership.others());
            self.send_heartbeat(context);
        }
        Ok(())
    }
}
