//! Starts the repairs that a group's corrupt data needs, as soon as its state allows them.

use super::group::{Group, StateMachine};
use crate::canary::inject_bug;
use crate::context::Context;
use crate::event::{Damage, Damaged, Impairment};
use crate::wire::StorageType;

impl Group {
    /// See [`Event::Corrupt`](crate::event::Event::Corrupt).
    pub(super) fn handle_corruption(&mut self, context: &mut Context<'_>, damaged: Damaged) {
        if let (StateMachine::Stream(stream), Damaged::Store(_)) = (&mut self.machine, &damaged) {
            stream.request_rescan();
        }
        self.raft.handle_corruption(context, damaged);
    }

    /// Takes the next step in the recovery of a group's only member. Returns whether there was one.
    fn recover_alone(&mut self, context: &mut Context<'_>) -> bool {
        let raft = &mut self.raft;
        if let (true, StateMachine::Stream(stream)) = (raft.take_started_empty(), &self.machine)
            && stream.config().storage == StorageType::File
        {
            let what = "the stream's only replica is not on this disk, so it starts empty".into();
            let damage = Damage { file: Impairment::EMPTY_DISK.into(), offset: None, what };
            raft.note_damage(context, Damaged::Store(damage));
        }
        // A missing record costs a stream its messages, and a consumer a redelivery. Without one of
        // the meta group, the node might erase a stream.
        let skips = matches!(self.machine, StateMachine::Stream(_) | StateMachine::Consumer(_));
        if skips && raft.skip_corrupt_record(context) {
            return true;
        }
        if !raft.recovers_alone() {
            return false;
        }
        let entry = match &mut self.machine {
            StateMachine::Stream(stream) if stream.is_current() && !stream.is_applying() => {
                if raft.commit_alone(context, stream.begun()) {
                    return true;
                }
                if raft.handed().index != raft.last_index() || stream.begun() > raft.last_index() {
                    return false;
                }
                stream.skip_lost_sequences()
            }
            StateMachine::Consumer(_) => None,
            StateMachine::Meta(_) if raft.lost_only_log_end() => None,
            StateMachine::Stream(_) | StateMachine::Meta(_) | StateMachine::Plain(_) => {
                return false;
            }
        };
        inject_bug!(context.limits, SequencesReused, entry = entry.filter(|_| false));
        raft.accept_loss(context, entry);
        true
    }

    /// Returns whether a repair took a step, after which the group must settle again.
    pub(super) fn repair_disk(&mut self, context: &mut Context<'_>) -> bool {
        if context.pace.options.repair_logs && self.recover_alone(context) {
            return true;
        }
        if self.raft.needs_snapshot() && self.begin_snapshot(context) {
            self.raft.began_snapshot();
        }
        let StateMachine::Stream(stream) = &mut self.machine else { return false };
        // A rescan would abandon the stream's snapshot.
        !self.raft.is_opening() && !stream.snapshotting() && stream.rescan_if_requested(context)
    }
}
