//! Replicates the inboxes of pull requests, so that the next leader can tell their clients to ask
//! again. Otherwise a client waits for its request to expire after a leader has crashed.
//!
//! An inbox stays recorded for a while after its last request, so a client that reads continuously
//! through one inbox adds nothing to the log.

use bytes::Bytes;

use super::outgoing::send_status;
use super::pulls::Pulls;
use super::turn::Turn;
use crate::consumer::MAX_INBOXES;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::time::{Duration, Time};
use crate::wire::ConsumerOp;

/// The interval at which unused inboxes are removed.
const SWEEP: Duration = Duration::from_secs(1);

/// The status for requests that a leader will not serve.
pub(super) const LEADERSHIP_CHANGE: &str = "409 Leadership Change";

/// The inboxes in the consumer's log.
#[derive(Debug, Default)]
pub(super) struct Inboxes {
    /// Each inbox, and whether a request has used it since the last sweep.
    recorded: SortedMap<Bytes, bool>,
    pub(super) sweep_at: Option<Time>,
}

impl Inboxes {
    /// Tells the clients of earlier leaders that their requests are void.
    pub(super) fn inherit(turn: &mut Turn<'_>) -> Self {
        let mut recorded = SortedMap::new();
        for inbox in turn.consumer.inboxes() {
            send_status(turn.context.out, inbox.clone(), LEADERSHIP_CHANGE);
            recorded.insert(inbox.clone(), false);
        }
        Self { sweep_at: (!recorded.is_empty()).then(|| turn.context.now + SWEEP), recorded }
    }

    pub(super) fn record(&mut self, turn: &mut Turn<'_>, inbox: &Bytes) {
        if let Some(used) = self.recorded.get_mut(inbox) {
            *used = true;
        } else if !turn.is_alone() && self.recorded.len() < MAX_INBOXES && turn.has_room() {
            turn.propose(&ConsumerOp::AddPendingRequest { reply: inbox.clone() });
            self.recorded.insert(inbox.clone(), true);
            self.sweep_at.get_or_insert(turn.context.now + SWEEP);
        }
    }

    /// Removes the inboxes that no request has used for a whole interval.
    pub(super) fn sweep(&mut self, turn: &mut Turn<'_>, pulls: &Pulls) {
        if self.sweep_at.is_some_and(|at| at <= turn.context.now) {
            self.keep(turn, pulls.inboxes(), true);
        }
    }

    /// Removes all inboxes but the waiting ones and, with `recent`, those used since the last call.
    pub(super) fn keep<'a>(
        &mut self,
        turn: &mut Turn<'_>,
        waiting: impl Iterator<Item = &'a Bytes>,
        recent: bool,
    ) {
        let waiting: SortedSet<&Bytes> = waiting.collect();
        self.recorded.retain(|inbox, used| {
            let keep =
                core::mem::take(used) && recent || waiting.contains(inbox) || !turn.has_room();
            if !keep {
                turn.propose(&ConsumerOp::RemovePendingRequest { reply: inbox.clone() });
            }
            keep
        });
        self.sweep_at = (!self.recorded.is_empty()).then(|| turn.context.now + SWEEP);
    }
}
