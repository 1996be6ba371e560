//! Events from the state machine of a plain group, which the driver runs: its progress, pauses,
//! loss of state and snapshots.
//!
//! Streams, consumers and the meta group have their state machines in the core, so these events do
//! not apply to them.

use alloc::format;

use bytes::Bytes;

use super::group::{Group, StateMachine};
use super::plain::refuse_state;
use crate::command::{CheckpointUpdate, Command, Report, SnapshotRefusal};
use crate::event::StateMachineEvent;
use crate::ids::Index;
use crate::internal::context::Context;
use crate::machine::identity_of;

impl Group {
    /// Passes a state machine's event to Raft.
    pub(super) fn handle_state_machine_event(
        &mut self,
        context: &mut Context<'_>,
        event: StateMachineEvent,
    ) {
        let StateMachine::Plain(plain) = &mut self.machine else {
            if matches!(event, StateMachineEvent::Checkpoint(_)) {
                self.refuse_snapshot(context, SnapshotRefusal::OfAStream);
            }
            return;
        };
        match event {
            StateMachineEvent::Started { applied, window, identity, sessions } => {
                (plain.sessions, plain.is_identified) = (sessions, identity.is_some());
                if identity.is_some_and(|it| it != identity_of(self.member.raft.name())) {
                    return refuse_state(
                        context,
                        self.id,
                        &mut self.member.raft,
                        "belongs to another group",
                    );
                }
                (plain.window, plain.lag.is_watched) = (Some(window.get()), true);
                if self.member.raft.is_opening() {
                    plain.recovered = applied;
                    plain.has_state |= applied > Index::ZERO;
                }
            }
            StateMachineEvent::Served { .. } => plain.lag.is_blocked = false,
            StateMachineEvent::Failed(why) => {
                self.member.raft.lagging.has_failed_alone |=
                    !self.member.raft.is_opening() && !self.member.raft.is_halted();
                self.member.raft.stop(context, format!("the state machine failed: {why}"));
            }
            StateMachineEvent::Processed { through, applied } => {
                self.member.raft.machine_processed(through, applied);
            }
            StateMachineEvent::Paused => self.member.raft.pause_applies(context),
            StateMachineEvent::Resumed => self.member.raft.resume_applies(context),
            StateMachineEvent::NeedsSnapshot => {
                if self.member.raft.replay_snapshot(context) {
                    plain.processed(Index::MAX);
                }
            }
            StateMachineEvent::Checkpoint(step) => self.member.raft.checkpoint(context, step),
            StateMachineEvent::TookPart { index, through } => {
                self.member.raft.machine_took_part(context, index, through);
            }
        }
    }

    /// Handles a snapshot that the state machine offers in one piece.
    pub(super) fn handle_snapshot_taken(
        &mut self,
        context: &mut Context<'_>,
        index: Index,
        data: Bytes,
    ) {
        let taken = match self.machine {
            StateMachine::Plain(_) => self.member.raft.take_snapshot(context, index, data, false),
            StateMachine::Stream(_) | StateMachine::Consumer(_) | StateMachine::Meta(_) => {
                Err(SnapshotRefusal::OfAStream)
            }
        };
        if let Err(why) = taken {
            context.out.report(self.id, Report::SnapshotRefused(why.clone()));
            self.refuse_snapshot(context, why);
        }
    }

    fn refuse_snapshot(&self, context: &mut Context<'_>, why: SnapshotRefusal) {
        let news = CheckpointUpdate::Refused(why);
        context.out.push(Command::Checkpoint { group: self.id, news });
    }

    /// Asks the state machine for a snapshot.
    pub(super) fn ask_for_snapshot(&self, context: &mut Context<'_>) -> bool {
        let news = CheckpointUpdate::Wanted { frees: self.member.raft.compactable() };
        context.out.push(Command::Checkpoint { group: self.id, news });
        true
    }
}
