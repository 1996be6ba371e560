//! Starts the repairs that a group's corrupt data needs, as soon as its state allows them.

use super::group::{Group, StateMachine};
use super::recovery::advance_alone;
use crate::event::Damaged;
use crate::internal::context::Context;

impl Group {
    /// See [`Event::Corrupt`](crate::event::Event::Corrupt).
    pub(super) fn handle_corruption(&mut self, context: &mut Context<'_>, damaged: Damaged) {
        if let (StateMachine::Stream(stream), Damaged::Store(_)) = (&mut self.machine, &damaged) {
            stream.request_rescan();
        }
        self.member.raft.handle_corruption(context, damaged);
    }

    /// Returns whether a repair took a step, after which the group must settle again.
    #[inline(always)]
    pub(super) fn repair_disk(&mut self, context: &mut Context<'_>) -> bool {
        if advance_alone(self, context) {
            return true;
        }
        if self.member.raft.needs_snapshot() && self.begin_snapshot(context) {
            self.member.raft.began_snapshot();
        }
        let StateMachine::Stream(stream) = &mut self.machine else { return false };
        // A rescan would abandon the stream's snapshot.
        !self.member.raft.is_opening()
            && !stream.snapshotting()
            && stream.rescan_if_requested(context)
    }
}
