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
use crate::command::Report;
use crate::context::Context;
use crate::ids::PeerId;
use crate::stream::contents::Contents;
use crate::stream::removal::Deletions;
use crate::stream::space::NoSpace;
use crate::wire::{CatchupNote, CatchupState};

impl Follower {
    /// Stops the transfer and probes at once. The new request also ends the transfer on a server
    /// that has not yet sent a reply subject at which the follower could stop it.
    pub(super) fn pause(
        &mut self,
        context: &mut Context<'_>,
        contents: &mut Contents,
        me: PeerId,
        why: NoSpace,
    ) {
        let Step::Receiving { server, .. } = self.step else { return };
        self.abort(context, contents, &why.to_string());
        (self.no_space, self.tries) = (Some(why), 0);
        self.send_request(context, contents, me, Some(server));
        context.out.report(contents.group, Report::Catchup(self.describe(contents)));
    }

    /// Handles one message of the response to a probe. The server needs no acknowledgement to
    /// finish it.
    pub(super) fn receive_probe(
        &mut self,
        context: &mut Context<'_>,
        contents: &mut Contents,
        payload: &Bytes,
    ) -> Result<(), CatchupError> {
        let freed = if CatchupState::is_one(payload) {
            let state = CatchupState::decode(payload, context.limits)?.state;
            self.received.flush(context, contents);
            let before = contents.index.messages();
            let gone = Deletions::of(&state).within(contents.index.last());
            contents.removal.deletions.push_back(gone);
            if !contents.store_deletions(context) {
                self.stop_listening(context);
                contents.removal.deletions.push_back(Deletions::of(&self.state));
                let until = contents.index.resume_at(context.now);
                (self.step, self.tries) = (Step::Removing { until, server: None }, 0);
                return Ok(());
            }
            contents.index.messages() < before
        } else if CatchupNote::is_done(payload) {
            false
        } else {
            match self.process(context, contents, payload) {
                Err(CatchupError::NoSpace(why)) => self.no_space = Some(why),
                result => {
                    result?;
                    self.no_space = None;
                    let what = format!("resumes after message {}", contents.index.last());
                    context.out.report(contents.group, Report::Catchup(what));
                }
            }
            return Ok(());
        };
        self.stop_listening(context);
        self.received.flush(context, contents);
        let waits = self.no_space.filter(|_| !freed);
        let delay = waits.map_or(context.timers.catchup_retry, |why| why.retry_delay(context));
        (self.step, self.tries) = (Step::Backoff { until: context.now + delay }, 0);
        Ok(())
    }
}
