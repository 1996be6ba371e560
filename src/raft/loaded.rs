//! Routes the result of each load to the part that requested it.

use alloc::format;

use bytes::Bytes;

use super::snapshot::Effect;
use super::{Context, Load, Raft, State, lend};
use crate::event::{Damaged, Failure};
use crate::ids::LoadId;

impl Raft {
    fn take_load(&mut self, load: LoadId) -> Option<Load> {
        let purpose = self.loads.take(load).or_else(|| self.snapshots.take_load(load));
        purpose.or_else(|| self.recovery.tail_mut()?.take_load(load))
    }

    /// Handles loaded log records.
    pub(crate) fn handle_loaded(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        records: &[Bytes],
    ) {
        if matches!(self.state, State::Startup(_)) {
            return self.replay_log(context, load, records);
        }
        match self.take_load(load) {
            Some(Load::Machine(first)) => {
                self.applies.set_loading(false);
                if first == self.applies.dispatched().next() {
                    self.log.keep_loaded(first, records);
                }
            }
            Some(Load::Catchup(peer)) => {
                self.serve(context, peer, |it| it.records_loaded(load, records));
            }
            Some(Load::Checkpoint { id, first }) => {
                let effect = self.snapshots.records_loaded(context.out, id, first, records);
                self.perform(context, effect);
            }
            Some(Load::Record(peer)) => self.record_server.loaded(context.out, peer, records),
            Some(Load::Tail(first)) => self.tail_read(context, first, records),
            Some(purpose) => {
                if let Some(tail) = self.recovery.tail_mut() {
                    tail.inspect(lend!(self, context), purpose, records);
                }
            }
            None => {}
        }
    }

    /// Handles loaded data of a snapshot file.
    pub(crate) fn handle_snapshot_loaded(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        part: Bytes,
    ) {
        if let State::Startup(startup) = &mut self.state {
            if startup.awaits(load)
                && let Some(read) = startup.chunk_loaded(lend!(self, context), &part)
            {
                self.open_after_snapshot(context, read);
            }
            return;
        }
        match self.take_load(load) {
            Some(Load::CatchupSnapshot(peer)) => {
                self.serve(context, peer, |it| it.snapshot_loaded(load, &part));
            }
            Some(Load::CatchupChunk { peer, snapshot: id, offset }) => {
                self.serve(context, peer, |it| it.send_chunk(id, offset, part));
            }
            Some(purpose) => {
                let effect = self.snapshots.chunk_loaded(lend!(self, context), purpose, &part);
                self.perform(context, effect);
            }
            None => {}
        }
    }

    /// Handles a failed load, which may mean that acknowledged records are lost. The member repairs
    /// the damage if it can, or else halts and recovers when it is opened again.
    pub(crate) fn handle_load_failed(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        failure: &Failure,
    ) {
        let damage =
            if let Failure::Damaged(damage) = failure { Some(damage.clone()) } else { None };
        let is_own = self.owns_load(load);
        match (self.take_load(load), damage) {
            (_, Some(damage)) if self.is_opening() => self.startup_load_failed(context, damage),
            (Some(Load::Record(peer)), damage) => {
                // Another member may have the record.
                self.record_server.loaded(context.out, peer, &[]);
                if let Some(damage) = damage {
                    self.handle_corruption(context, Damaged::Log(damage));
                }
            }
            (Some(load @ (Load::Tail(_) | Load::TailEnd | Load::TailCheck(_))), Some(damage)) => {
                self.recovery.tail_load_failed(lend!(self, context), load, damage);
                if let Load::Tail(_) = load {
                    self.ask_leader_for_record(context);
                }
            }
            (Some(Load::Readback), _) => {
                self.perform(context, Some(Effect::Unreadable(format!("{failure}"))));
            }
            (Some(load), Some(damage))
                if self.repair_failed_load(context, load, damage.clone()) => {}
            _ if is_own => self.halt(context, format!("the log cannot be read: {failure}")),
            _ => {}
        }
    }
}
