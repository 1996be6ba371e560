//! Repair of corrupt log records and snapshots while the member runs.
//!
//! * A snapshot that is also in memory is written again.
//! * Data that the state machine already has is replaced by a new snapshot.
//! * Records that the state machine still needs are discarded, and recovered from the leader as
//!   after a start (see `recovery`).

use super::snapshot::Snapshot;
use super::{Context, Load, Position, Raft, State, lend};
use crate::command::LogChange;
use crate::event::{Damage, Damaged};

/// The failed catchups without a new snapshot after which a member stops campaigning.
const MAX_BLOCKED: u8 = 3;

impl Raft {
    /// Reports corrupt data. If it belongs to the log or the snapshot, starts to replace it.
    pub(crate) fn handle_corruption(&mut self, context: &mut Context<'_>, damaged: Damaged) {
        // A start reads the log and the snapshot itself.
        if self.is_halted() || self.is_opening() && !matches!(damaged, Damaged::Store(_)) {
            return;
        }
        match (&damaged, self.snapshots.newest().and_then(Snapshot::inline)) {
            (Damaged::Snapshot(_), Some(snapshot)) => {
                let (Position { index, term }, file) =
                    (snapshot.position, snapshot.encode(&self.name));
                context.out.write(self.group, LogChange::Snapshot { index, term, file });
            }
            // A new snapshot must cover at least one more record.
            (Damaged::Snapshot(_) | Damaged::Log(_), _) => {
                self.corrupt_through = Some(self.log.last().index.max(self.log.first()));
            }
            _ => {}
        }
        self.note_damage(context, damaged);
    }

    /// Whether a snapshot of the applied state would replace corrupt data. The group may commit nothing
    /// until a follower has caught up, so a blocked catchup does not wait for the end of the log.
    pub(crate) fn needs_snapshot(&self) -> bool {
        let is_applied = self.corrupt_through.is_some_and(|index| index <= self.applies.applied());
        (is_applied || self.blocked_catchups > 0) && self.may_snapshot(true).is_ok()
    }

    /// Notes that such a snapshot has begun. If it fails, the disk reports the data again.
    pub(crate) fn began_snapshot(&mut self) {
        self.corrupt_through.take_if(|index| *index <= self.applies.applied());
        self.blocked_catchups = 0;
    }

    /// Whether another election would only block a catchup again, because no snapshot can be taken. The group then
    /// elects another member, or is stuck.
    pub(super) const fn leads_in_vain(&self) -> bool {
        self.blocked_catchups >= MAX_BLOCKED
    }

    /// Handles a load that found corrupt data. Returns false if only a restart can repair it,
    /// because the state machine itself needs the snapshot, or builds the next one from the log.
    pub(super) fn repair_failed_load(
        &mut self,
        context: &mut Context<'_>,
        load: Load,
        damage: Damage,
    ) -> bool {
        let damaged = match load {
            Load::Machine(first) if !self.membership.others().is_empty() => {
                self.applies.set_loading(false);
                if first == self.applies.dispatched().next() {
                    self.discard_unapplied(context, damage);
                }
                return true;
            }
            Load::Catchup(_) => Damaged::Log(damage),
            Load::CatchupSnapshot(_) | Load::CatchupChunk { .. } => Damaged::Snapshot(damage),
            _ => return false,
        };
        self.handle_corruption(context, damaged);
        self.blocked_catchups =
            self.blocked_catchups.saturating_add(self.corrupt_through.is_some().into());
        // Another member can serve the follower now. This fails if this one no longer leads.
        let _ = self.step_down(context, None);
        true
    }

    /// Ends the log at the last dispatched record. The later ones may have been acknowledged.
    fn discard_unapplied(&mut self, context: &mut Context<'_>, damage: Damage) {
        self.discard_tail(context);
        self.transfer_before_halt(context);
        self.terms.drop_unsent();
        self.loads.cancel(|load| matches!(load, Load::Catchup(_)));
        self.recovery.lose_records(lend!(self, context), damage);
        self.recovery.set_intact_since(None);
        if let State::Follower(_) = self.state {
            self.end_catchup(context.out);
        }
        self.become_follower(context, None);
        self.log.restore_commit(self.applies.dispatched());
        self.truncate(context, self.applies.dispatched());
    }
}
