//! Starts an election early when the connection to the leader closes, or its node falls silent,
//! or a member of a group without a leader returns. An unfit server starts it late.
//!
//! Each is only a hint, and safety does not depend on it. It shortens this member's
//! election timeout and ends the leader's lease here. The members that still reach the leader ignore
//! the campaign, and the candidate follows again at the leader's next heartbeat.

use super::{Context, Follower, Founding, Raft, State};
use crate::ids::{Index, PeerId};
use crate::time::Duration;

/// The unit of the shortened timeouts: 250 ms with the default timers.
pub(super) fn short_timeout(context: &Context<'_>) -> Duration {
    (context.timers.election_min / 16).max(Duration::from_millis(1))
}

/// Draws a full election timeout.
pub(super) fn election_timeout(context: &mut Context<'_>) -> Duration {
    context.random.duration(context.timers.election_min..context.timers.election_max)
}

impl Follower {
    /// Postpones a campaign once if one of the `others` is fitter. Returns whether it did.
    pub(super) fn yields(&mut self, context: &Context<'_>, others: &[PeerId]) -> bool {
        let yields = !self.has_yielded && context.common.fitness.yields_to_any(others);
        if yields {
            self.has_yielded = true;
            self.timeout = match self.suspected_since {
                Some(_) => short_timeout(context) * 4,
                None => context.timers.election_max,
            };
        }
        yields
    }

    /// Returns to a full election timeout, if a suspicion has shortened it.
    pub(super) fn end_suspicion(&mut self, context: &mut Context<'_>) {
        if self.suspected_since.take().is_some() {
            self.timeout = election_timeout(context);
            self.last_contact = context.now;
        }
    }
}

/// Handles a poll from a follower's leader. If the members have deserted that leader, it has stepped down,
/// and its census would wait for as long as this follower reports a leader.
pub(crate) fn forget_deserted_leader(raft: &mut Raft, context: &Context<'_>) {
    let is_deserted = raft.assigned && raft.members().are_deserted(context.common);
    if let State::Follower(follower) = &mut raft.state {
        follower.leader.take_if(|_| is_deserted);
    }
}

impl Raft {
    /// Suspects a leader without contact for `silence`, and returns whether it did. The campaign starts
    /// `later` than it could, so that the elections of many groups do not delay each other's votes.
    pub(crate) fn suspect_leader(
        &mut self,
        context: &mut Context<'_>,
        silence: Duration,
        later: Duration,
    ) -> bool {
        self.wake(context);
        let intact = self.is_intact();
        let State::Follower(follower) = &mut self.state else { return false };
        if context.now.since(follower.last_contact) < silence {
            return false;
        }
        follower.suspected_since = Some(context.now);
        // The lower bound leaves time for a reconnect, and for the others to notice the loss too.
        let unit = short_timeout(context);
        let soon = context.random.duration(unit / 2..unit * 3 / 2) + later;
        if intact && context.now + soon < follower.last_contact + follower.timeout {
            (follower.last_contact, follower.timeout) = (context.now, soon);
        }
        true
    }

    /// Campaigns soon if no leader is known and the member `peer` is back, unless a leader greets
    /// this member first.
    pub(super) fn hasten_election(&mut self, context: &mut Context<'_>, peer: PeerId) {
        let has_run = self.last_index() > Index::ZERO && self.is_intact();
        if !has_run || self.leader().is_some() || !self.others().contains(&peer) {
            return;
        }
        let (now, unit) = (context.now, short_timeout(context));
        let soon = context.random.duration(unit * 2..unit * 4);
        match &mut self.state {
            State::Follower(it) if now + soon < it.last_contact + it.timeout => {
                (it.last_contact, it.timeout, it.suspected_since) = (now, soon, Some(now));
            }
            State::Candidate(candidate) => candidate.until = candidate.until.min(now + soon),
            _ => {}
        }
    }

    /// Ends the suspicion of a leader that this node has reached again, and greets a follower.
    pub(crate) fn peer_connected(&mut self, context: &mut Context<'_>, peer: PeerId) {
        self.hasten_election(context, peer);
        // The founders of a cluster are still connecting during its first election.
        let founds = self.self_managed && !self.assigned && self.founding == Founding::New;
        let founds = founds && self.last_index() == Index::ZERO && self.leader().is_none();
        match &mut self.state {
            State::Follower(_) if founds => self.announce(context),
            State::Candidate(_) if founds => self.member_announced(context, peer),
            State::Follower(follower) if follower.leader == Some(peer) => {
                follower.end_suspicion(context);
            }
            _ => self.greet(context, peer),
        }
    }
}
