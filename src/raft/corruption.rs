//! Repair of corrupt log records and snapshots while the member runs.
//!
//! * A snapshot that is also in memory is written again.
//! * Data that the state machine already has is replaced by a new snapshot.
//! * Records that the state machine still needs are repaired as at a start (see `log_repair`).

use super::snapshot::Snapshot;
use super::{Context, Load, Position, Raft, lend};
use crate::command::LogChange;
use crate::event::{Damage, Damaged, StoreMark};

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
                    self.repair_unapplied(context, damage);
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

    /// Makes the durable records after the last dispatched one unread, and starts their repair.
    fn repair_unapplied(&mut self, context: &mut Context<'_>, damage: Damage) {
        self.transfer_before_halt(context);
        self.terms.drop_unsent();
        self.loads.cancel(|load| matches!(load, Load::Catchup(_)));
        self.recovery.set_intact_since(None);
        self.end_catchup(context.out);
        self.become_follower(context, None);
        let Position { index: applied, term } = self.handed();
        self.log.restore_commit(applied);
        self.truncate(context, self.log.durable());
        let last = self.recovery.stored_end(&self.log).index;
        self.log.unread_after(applied);
        self.revert_changes(applied);
        let stored =
            self.recovery.tail().map(|tail| tail.machine()).filter(|it| it.applied > applied);
        let machine = stored.unwrap_or_else(|| StoreMark { applied, term, ..StoreMark::default() });
        self.recovery.begin_log_repair(lend!(self, context), damage, last, machine);
        self.read_tail(context);
    }
}
