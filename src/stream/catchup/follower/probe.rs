//! A catchup that is paused at the node's storage limit.
//!
//! The follower keeps what it has and periodically probes: it requests only the next message, and
//! the server's state. The catchup resumes when that message fits or has been deleted.
//!
//! The follower applies no records meanwhile, so purges and expiry cannot free its space through
//! the log. Instead it removes what the server's state no longer has. Those removals are committed,
//! and the result is the same as if a server that is ahead had never sent the messages (see
//! `repair::incomplete`).

use alloc::format;
use alloc::string::ToString;

use bytes::Bytes;

use super::{CatchupError, Follower, Step};
use crate::stream::removal::Deletions;
use crate::stream::space::NoSpace;
use crate::stream::turn::Turn;
use crate::wire::{CatchupNote, CatchupState};

impl Follower {
    /// Stops the transfer and probes at once. The new request also ends the transfer on a server
    /// that has not yet sent a reply subject at which the follower could stop it.
    pub(super) fn pause(&mut self, turn: &mut Turn<'_, '_>, why: NoSpace) {
        let Step::Receiving { response, .. } = &self.step else { return };
        let server = response.server;
        self.abort(turn, &why.to_string());
        (self.no_space, self.tries) = (Some(why), 0);
        self.send_request(turn, Some(server));
        turn.report(self.describe(turn.contents));
    }

    /// Handles one message of the response to a probe. The server needs no acknowledgement to
    /// finish it.
    pub(super) fn receive_probe(
        &mut self,
        turn: &mut Turn<'_, '_>,
        payload: &Bytes,
    ) -> Result<(), CatchupError> {
        let freed = if CatchupState::is_one(payload) {
            let state = CatchupState::decode(payload, turn.context.limits)?.state;
            self.received.flush(turn);
            let before = turn.contents.index.messages();
            let gone = Deletions::of(&state).within(turn.contents.index.last());
            turn.contents.removal.deletions.push_back(gone);
            if !turn.contents.store_deletions(turn.context) {
                self.stop_listening(turn.context);
                turn.contents.removal.deletions.push_back(Deletions::of(&self.state));
                let until = turn.contents.index.resume_at(turn.context.now);
                (self.step, self.tries) = (Step::Removing { until, server: None }, 0);
                return Ok(());
            }
            turn.contents.index.messages() < before
        } else if CatchupNote::is_done(payload) {
            false
        } else {
            match self.process(turn, payload) {
                Err(CatchupError::NoSpace(why)) => self.no_space = Some(why),
                result => {
                    result?;
                    self.no_space = None;
                    turn.report(format!("resumes after message {}", turn.contents.index.last()));
                }
            }
            return Ok(());
        };
        self.stop_listening(turn.context);
        self.received.flush(turn);
        let waits = self.no_space.filter(|_| !freed);
        let delay =
            waits.map_or(turn.context.timers.catchup_retry, |why| why.retry_delay(turn.context));
        (self.step, self.tries) = (Step::Backoff { until: turn.context.now + delay }, 0);
        Ok(())
    }
}
