//! Cancels a catchup whose messages can no longer be stored. The follower notifies the server,
//! which frees its in-flight budget at once instead of after a timeout.
//!
//! Upstream: `notifyLeaderStopCatchup` of `processSnapshot` in `server/jetstream_cluster.go`, used
//! when a message cannot be stored for lack of space. The notification goes to the reply subject of
//! one of the server's messages. If none has had one yet, it waits for the next that does.

use alloc::string::String;
use alloc::sync::Arc;

use bytes::Bytes;

use super::follower::Ack;
use crate::command::{Command, Destination};
use crate::ids::PeerId;
use crate::internal::context::Context;
use crate::subject::Subject;
use crate::time::Time;
use crate::wire::CatchupNote;

/// The state of a stopped stream.
#[derive(Debug)]
pub(crate) struct Stopped {
    why: String,
    pending_cancel: Option<PendingCancel>,
}

/// A cancellation that waits for a reply subject from the server.
#[derive(Debug)]
pub(super) struct PendingCancel {
    pub(super) server: PeerId,
    pub(super) inbox: Subject,
    /// The time by which the server has timed out anyway.
    pub(super) until: Time,
}

impl Ack {
    /// Sends the server a request to stop.
    pub(super) fn abort(self, context: &mut Context<'_>, why: &str) {
        let payload = CatchupNote::stop(why).to_bytes();
        let (to, subject) = (Destination::Peers(Arc::from([self.to])), self.subject);
        context.out.push(Command::Send { to, subject, reply: None, payload });
    }
}

impl Stopped {
    pub(crate) const fn new(why: String) -> Self {
        Self { why, pending_cancel: None }
    }

    pub(super) const fn cancelling(why: String, pending_cancel: Option<PendingCancel>) -> Self {
        Self { why, pending_cancel }
    }

    pub(crate) const fn why(&self) -> &str {
        self.why.as_str()
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.pending_cancel.as_ref().map(|pending_cancel| pending_cancel.until)
    }

    pub(crate) fn handle_deadline(&mut self, context: &mut Context<'_>) {
        if self.deadline().is_some_and(|until| context.now >= until) {
            self.stop_listening(context);
        }
    }

    /// Handles a further catchup message, and sends the cancellation if it has a reply subject.
    pub(crate) fn handle_message(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        at: &Subject,
        reply: Option<Subject>,
        payload: &Bytes,
    ) {
        let Some(PendingCancel { server, inbox, .. }) = &self.pending_cancel else { return };
        if inbox != at || from.is_some_and(|from| from != *server) {
            return;
        }
        let ack = reply.map(|subject| Ack { to: *server, subject });
        // After its end marker, the server holds no more budget.
        if ack.is_some() || CatchupNote::is_done(payload) {
            self.stop_listening(context);
        }
        if let Some(ack) = ack {
            ack.abort(context, &self.why);
        }
    }

    pub(crate) fn stop_listening(&mut self, context: &mut Context<'_>) {
        if let Some(pending_cancel) = self.pending_cancel.take() {
            context.out.unsubscribe(&pending_cancel.inbox);
        }
    }
}
