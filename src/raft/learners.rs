//! Learners: replicas that receive the log without being members.
//!
//! A learner announces itself at each heartbeat interval, and the leader sends to it until it falls
//! silent. No quorum counts a learner, so the log need not record it.

use alloc::vec::Vec;

use super::{ChangeError, Context, DropReason, Raft, State};
use crate::command::{Command, Destination};
use crate::event::Call;
use crate::ids::PeerId;

impl Raft {
    /// Asks whichever member leads for the log, unless this node is a member.
    pub(crate) fn announce_learner(&self, context: &mut Context<'_>) {
        if matches!(self.state, State::Follower(_)) && !self.members().contains(&self.me) {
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
        let max = context.limits.members;
        if leader.learners.len() >= max && !leader.learners.contains_key(&peer) {
            return Err(ChangeError::TooMany(max).into());
        }
        if leader.learners.insert(peer, context.now).is_none() {
            self.update_recipients();
            self.send_heartbeat(context);
        }
        Ok(())
    }

    /// Stops sending to the learners that have been silent for the lost-quorum timeout.
    pub(super) fn expire_learners(&mut self, context: &Context<'_>) {
        let State::Leader(leader) = &mut self.state else { return };
        let lost = context.timers.lost_quorum;
        let silent = leader.learners.extract_if(.., |_, at| context.now.since(*at) >= lost);
        for (peer, _) in silent.collect::<Vec<_>>() {
            self.update_recipients();
            if let State::Leader(leader) = &mut self.state
                && !leader.recipients.contains(&peer)
            {
                leader.peers.remove(&peer);
            }
        }
    }

    /// The learners that this member sends to; none unless it is the leader.
    pub(super) fn learners(&self) -> Vec<PeerId> {
        let State::Leader(leader) = &self.state else { return Vec::new() };
        leader.learners.keys().copied().filter(|peer| !self.members().contains(peer)).collect()
    }
}
