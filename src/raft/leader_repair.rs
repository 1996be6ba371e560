//! The leader's part in the repair of a corrupt record (see `log_repair`).
//!
//! Invariant: a member drops no readable record before it has what replaces it, because the leader may
//! fail meanwhile. While records are unread, it therefore follows the leader without storing its entries.
//!
//! | the leader's log | the member |
//! |---|---|
//! | has the corrupt record and its anchor | takes the record from a catchup, unless a member supplies it first. |
//! | has compacted the record | installs the snapshot, and keeps the records after it. A stream first copies the snapshot's messages. |
//! | lacks the anchor | discards the unread records, because none after the anchor was committed. |
//!
//! It also discards them if none is readable, or if its group takes no census and so has no rescue.

use bytes::Bytes;

use super::recovery::Evidence;
use super::snapshot::Received;
use super::{Context, Position, Raft, lend, view};
use crate::wire::AppendEntry;

impl Raft {
    /// Discards unread records that are of no use beside a leader. Call it before that leader's term is
    /// adopted, so that its first record ends the recovery.
    pub(super) fn discard_useless_tail(&mut self, context: &mut Context<'_>) {
        let Some(tail) = self.recovery.tail() else { return };
        let env = lend!(self, context);
        if !self.mandate.policy.takes_census || !tail.is_worth_keeping(env) {
            self.discard_tail(context);
        }
    }

    /// Handles a live entry of the leader. Returns whether there are still unread records.
    pub(super) fn keeps_tail(&mut self, context: &mut Context<'_>, entry: &AppendEntry) -> bool {
        if self.recovery.tail().is_none() {
            return false;
        }
        if self.compare_anchor(entry, false) == Evidence::Contradicted {
            self.discard_tail(context);
            return false;
        }
        if self.state.catchup().is_none() {
            self.ask_leader_for_record(context);
        }
        true
    }

    /// Starts a catchup, if a record is missing and a leader is known.
    pub(super) fn ask_leader_for_record(&mut self, context: &mut Context<'_>) {
        if self.recovery.tail().is_some_and(|tail| tail.catchup_start(view!(self)).is_some()) {
            self.request_catchup(context, None);
        }
    }

    /// Handles a record or the end marker of a catchup, while there are unread records.
    pub(super) fn repair_from_catchup(
        &mut self,
        context: &mut Context<'_>,
        entry: &AppendEntry,
        record: &Bytes,
    ) {
        let Some(tail) = self.recovery.tail() else { return };
        let was_trusted = tail.trusts(self.term());
        if was_trusted && tail.is_missing(&self.log, entry) {
            self.end_catchup(context.out);
            return self.replace_record(context, &Bytes::copy_from_slice(record));
        }
        match self.compare_anchor(entry, entry.entries.is_empty()) {
            Evidence::Contradicted => self.discard_tail(context),
            Evidence::Shared if !was_trusted => self.ask_leader_for_record(context),
            Evidence::Shared | Evidence::Inconclusive => {}
        }
    }

    fn compare_anchor(&mut self, entry: &AppendEntry, is_last: bool) -> Evidence {
        let term = self.term();
        let previous = Position { index: entry.previous_index, term: entry.previous_term };
        let tail = self.recovery.tail_mut();
        tail.map_or(Evidence::Inconclusive, |tail| tail.compare(term, previous, is_last))
    }

    /// Has the store copy the messages of a leader's snapshot. The log stays until [`let_log_go`](Self::let_log_go).
    pub(super) fn copy_before_install(&mut self, context: &mut Context<'_>, received: Received) {
        self.end_catchup(context.out);
        if let Some(tail) = self.recovery.tail_mut()
            && tail.catchup_start(view!(self)).is_some()
            && !self.snapshots.is_busy()
        {
            tail.await_copy();
            self.snapshots.hold_for_copy(received);
        }
    }
}
