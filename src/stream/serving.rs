//! Decides which catchup requests a replica serves in each phase, and which state ends them.

use bytes::Bytes;

use super::catchup::leader::{Reach, Verdict};
use super::repair::fetch::SALVAGE;
use super::{Notice, Phase, Stream};
use crate::ids::{Index, PeerId, Sequence, Term};
use crate::internal::context::Context;
use crate::raft::Position;
use crate::subject::{Subject, Token};
use crate::wire::CatchupState;

impl Stream {
    /// Handles a peer's catchup request. `log` is the last index of this node's log.
    pub fn handle_sync_request(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        reply: Option<Subject>,
        payload: &Bytes,
        log: Index,
    ) {
        let Some(inbox) = reply else { return };
        let request = self.server.decode(context, from, &self.contents.sync, payload);
        let Some(mut request) = request else { return };
        // A request from nats-server names no recipient, because only the leader subscribes there.
        let meant = match request.of {
            Some(of) => of == self.peers.me,
            None => from.is_some() || self.leadership.is_some(),
        };
        let is_salvage = request.term == SALVAGE && request.min_applied == Index::ZERO;
        let can_serve = match &self.phase {
            Phase::Current => true,
            Phase::Opening | Phase::Stopped(_) => false,
            Phase::CatchingUp(_) => is_salvage,
            Phase::Restoring(restore) if is_salvage => restore.is_repairing(),
            Phase::Restoring(restore) => restore.serves(&request),
        };
        // Otherwise the requester retries, or asks another member.
        if meant && can_serve {
            if request.term > Term::ZERO && request.min_applied > self.contents.applied.index {
                let position = Position { index: request.min_applied, term: request.term };
                self.notices.push_back(Notice::Committed(position));
            }
            if let (true, Some(peer)) = (request.state, request.peer) {
                self.completeness.note_jetwake_peer(peer, context.limits);
            }
            // Without a leader, the rest of a record may never come. A repair that takes messages
            // from any replica needs no state.
            let is_stuck_in_record = self.is_current()
                && !self.is_between_records()
                && !self.is_applying()
                && self.peers.leader.is_none();
            if is_stuck_in_record && request.min_applied == Index::ZERO {
                request.state = false;
            }
            // The leader requests message 1 to learn whether this replica is complete (`ask_for_all`).
            // The response waits until add-only mode has ended.
            if let Some(until) = &self.contents.until
                && request.peer.is_some_and(|peer| Some(peer) == self.peers.leader)
                && request.last == Sequence::new(1)
            {
                request.min_applied = request.min_applied.max(until.applied);
            }
            let reach = Reach { log, ..self.reach() };
            let verdict = self.server.start(context, from, &request, inbox, reach);
            self.judge(verdict);
            self.end_served(context);
        }
    }

    /// Whether this replica is serving a catchup to the peer.
    pub fn serves(&self, peer: PeerId) -> bool {
        self.server.serves(peer)
    }

    /// Handles a peer's ack or abort of a catchup that this replica serves.
    pub fn handle_catchup_ack(
        &mut self,
        context: &mut Context<'_>,
        token: Token,
        bytes: u64,
        payload: &Bytes,
    ) {
        self.server.handle_ack(context, token, bytes, payload);
        self.end_served(context);
    }

    /// Resumes a catchup that was waiting for the node's budget.
    pub fn budget_available(&mut self, context: &mut Context<'_>, token: Token) {
        self.server.budget_available(context, token);
        self.end_served(context);
    }

    /// Resumes the catchups and the scrub request that waited for this replica to apply more.
    pub(super) fn serve_waiting(&mut self, context: &mut Context<'_>) {
        let verdict = self.server.applied(context, self.reach());
        self.judge(verdict);
        self.end_served(context);
        self.with_scrubber(context, |scrubber, turn, exact| {
            scrubber.serve(turn, exact);
            None
        });
    }

    fn reach(&self) -> Reach {
        let applied = self.contents.applied.index;
        let last = match &self.phase {
            Phase::Restoring(restore) => restore.mark().last,
            _ => self.last_stored(),
        };
        Reach { log: applied, applied, last }
    }

    fn judge(&mut self, verdict: Verdict) {
        if verdict == Verdict::Behind && self.leadership.is_some() {
            let why = "a follower knows of messages that this node is missing";
            self.notices.push_back(Notice::StepDown(why.into()));
        }
    }

    /// Ends the catchups that have sent everything. One whose follower requested the state waits
    /// while a record is partly applied. A staged batch is not part of the state on either side.
    ///
    /// A replica in add-only mode sends the state that it is itself waiting for. It may be the only
    /// one with all messages, and no member could lead before others have them.
    pub(super) fn end_served(&mut self, context: &mut Context<'_>) {
        while let Some(served) = self.server.next_ending() {
            // A former member would take the loss for a removal, and remove its own intact copy.
            let served = served.filter(|_| self.lost_in_rescue != Some(true));
            if let Phase::Restoring(restore) = &self.phase {
                let state = served.and_then(|served| restore.final_state(served));
                self.server.finish(context, state.map(|state| state.to_bytes()));
                continue;
            }
            let state = match (served, &self.contents.until) {
                (None, _) => None,
                // In a catchup, the messages are not those of any one record.
                _ if matches!(self.phase, Phase::CatchingUp(_)) => None,
                (Some(served), Some(until)) => Some(CatchupState { served, ..until.clone() }),
                (Some(_), None) if !self.is_between_records() => return,
                (Some(served), None) => {
                    let (applied, state) = (self.contents.applied.index, self.contents.state());
                    Some(CatchupState { applied, served, state })
                }
            };
            self.server.finish(context, state.map(|state| state.to_bytes()));
        }
    }
}
