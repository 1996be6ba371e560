//! Takes the state machine's snapshots, and compacts the log once one is durable.

use bytes::Bytes;

use super::snapshot::writer::{ChunkedWriter, StoredFile};
use super::snapshot::{Effect, InlineSnapshot, Origin, Snapshot, Writing};
use super::{Context, Position, Raft, State, StateForm, lend};
use crate::canary::inject_bug;
use crate::command::{CheckpointUpdate, LogChange, Report, SnapshotRefusal};
use crate::event::{CheckpointStep, Damage, Damaged};
use crate::ids::{Index, WriteId};
use crate::internal::outbox::Outbox;
use crate::wire::PeerState;

impl Raft {
    /// Whether a snapshot is being built or written. Another one has to wait until it is done.
    pub(crate) const fn snapshotting(&self) -> bool {
        self.snapshots.is_busy()
    }

    /// Checks that a snapshot of the applied state can be taken now. Unless forced, none is taken
    /// while followers are catching up from the log, because they would have to start over.
    ///
    /// # Errors
    /// [`SnapshotRefusal`] gives the reason.
    pub(crate) fn may_snapshot(&self, force: bool) -> Result<Position, SnapshotRefusal> {
        self.may_snapshot_at(self.applies.applied(), force)
    }

    fn may_snapshot_at(&self, index: Index, force: bool) -> Result<Position, SnapshotRefusal> {
        let followers = self.state.leader().map_or(0, |leader| leader.catchups_running());
        match &self.state {
            State::Startup(_) => return Err(SnapshotRefusal::Opening),
            _ if self.snapshots.is_missing(&self.log) && !self.is_intact() => {
                return Err(SnapshotRefusal::Opening);
            }
            State::Halted(why) => return Err(SnapshotRefusal::Halted(why.clone())),
            _ if !force && followers > 0 => {
                return Err(SnapshotRefusal::CatchupsRunning { followers });
            }
            _ => {}
        }
        if self.snapshotting() {
            return Err(SnapshotRefusal::UnderWay);
        }
        if index > self.applies.dispatched() {
            return Err(SnapshotRefusal::NotApplied { index, handed: self.applies.dispatched() });
        }
        let covered = self.log.base().index;
        let known = self.log.term(index).filter(|_| index > covered);
        let term = known.ok_or(SnapshotRefusal::NothingNew { covered })?;
        Ok(Position { index, term })
    }

    /// Saves `data` as the state after record `index`, and compacts the log once it is durable.
    ///
    /// The caller must have made the state machine's own store durable up to `index`.
    ///
    /// # Errors
    /// [`SnapshotRefusal`]; the snapshot and the log are unchanged in that case.
    pub(crate) fn take_snapshot(
        &mut self,
        context: &mut Context<'_>,
        index: Index,
        data: Bytes,
        force: bool,
    ) -> Result<(), SnapshotRefusal> {
        let checked = self.may_snapshot_at(index, force);
        inject_bug!(
            context.limits,
            OwnSnapshotReplacesNewer,
            checked = self.allow_older_snapshot(index, checked)
        );
        let position = checked?;
        self.machine_processed(index, index);
        let env = lend!(self, context);
        self.snapshots.check(env, &data)?;
        let peer_state = self.peer_state_of_snapshot(index).to_bytes();
        let snapshot = self.with_elections(context, InlineSnapshot { position, peer_state, data });
        self.write_snapshot(context, snapshot, Origin::Machine);
        Ok(())
    }

    /// Like a forced [`take_snapshot`](Self::take_snapshot), for data that the state machine has
    /// already read back.
    pub(crate) fn take_checked_snapshot(
        &mut self,
        context: &mut Context<'_>,
        index: Index,
        data: Bytes,
    ) -> Result<(), SnapshotRefusal> {
        let position = self.may_snapshot_at(index, true)?;
        let env = lend!(self, context);
        env.check_size(data.len() as u64)?;
        self.machine_processed(index, index);
        let peer_state = self.peer_state_of_snapshot(index).to_bytes();
        let snapshot = self.with_elections(context, InlineSnapshot { position, peer_state, data });
        self.write_snapshot(context, snapshot, Origin::Machine);
        Ok(())
    }

    /// The peer state for a snapshot at `index`.
    fn peer_state_of_snapshot(&self, index: Index) -> PeerState {
        inject_bug!(self, UncommittedMembersInSnapshot, index = self.log.last().index);
        self.membership.peer_state_at(index)
    }

    /// Performs a checkpoint step for the state machine, and responds with `Command::Checkpoint`.
    /// A successful write or finish gets its response only when the data is durable.
    pub(crate) fn checkpoint(&mut self, context: &mut Context<'_>, step: CheckpointStep) {
        let CheckpointStep::Begin { force } = step else {
            let effect = self.snapshots.take_step(lend!(self, context), step);
            return self.perform(context, effect);
        };
        let why = match self.may_snapshot(force) {
            // Only one chunked file can be written at a time.
            Ok(_) if self.state.catchup().is_some_and(|it| self.snapshots.receives_chunks(it)) => {
                SnapshotRefusal::UnderWay
            }
            Ok(position) => {
                let members = self.peer_state_of_snapshot(position.index).to_bytes();
                let peer_state =
                    self.elections_for_chunks(context, position.index).around(&members);
                let writer =
                    ChunkedWriter::new(&self.name, self.snapshot_label(position), peer_state);
                return self.snapshots.begin_checkpoint(context.out, &self.log, position, writer);
            }
            Err(why) => why,
        };
        self.snapshots.notify(context.out, CheckpointUpdate::Refused(why));
    }

    pub(crate) fn end_checkpoint(&mut self, out: &mut Outbox, why: &SnapshotRefusal) {
        self.snapshots.end_checkpoint(out, why);
    }

    pub(super) fn perform(&mut self, context: &mut Context<'_>, effect: Option<Effect>) {
        match effect {
            None => {}
            Some(Effect::Halt(why)) => self.halt(context, why),
            Some(Effect::Write(id, snapshot)) => {
                let snapshot = self.with_elections(context, snapshot);
                self.write_snapshot(context, snapshot, Origin::Checkpoint(id));
            }
            Some(Effect::Place(it, Origin::Leader)) if !self.may_install(context, &it) => {
                context.out.write(self.group, LogChange::DropSnapshotParts);
            }
            Some(Effect::Place(snapshot, origin)) => {
                let Position { index, term } = snapshot.position;
                let change = LogChange::PlaceSnapshot { index, term, length: snapshot.bytes() };
                self.put_snapshot(context, change, snapshot, None, origin);
            }
            Some(Effect::Unreadable(what)) => {
                self.snapshots.discard_unverified(context.out);
                let damage = Damage { file: "snapshot".into(), offset: None, what: what.clone() };
                self.note_damage(context, Damaged::Snapshot(damage));
                self.end_checkpoint(context.out, &SnapshotRefusal::Unreadable(what));
            }
        }
    }

    pub(super) fn write_snapshot(
        &mut self,
        context: &mut Context<'_>,
        mut snapshot: InlineSnapshot,
        origin: Origin,
    ) {
        snapshot.position = self.snapshot_label(snapshot.position);
        let (position, file) = (snapshot.position, snapshot.encode(&self.name));
        let env = lend!(self, context);
        let large = matches!(self.form, StateForm::InParts)
            && snapshot.data.len() as u64 > env.chunk_size();
        let seal = file.last_chunk().filter(|_| large);
        let stored = seal.map(|seal| StoredFile { length: file.len() as u64, seal: *seal });
        let change = LogChange::Snapshot { index: position.index, term: position.term, file };
        self.put_snapshot(context, change, Snapshot::in_memory(snapshot), stored, origin);
    }

    /// Submits the write that makes a snapshot current. A leader's snapshot also replaces the log,
    /// apart from later records that are unread.
    fn put_snapshot(
        &mut self,
        context: &mut Context<'_>,
        change: LogChange,
        snapshot: Snapshot,
        stored: Option<StoredFile>,
        mut origin: Origin,
    ) {
        let position = snapshot.position;
        if origin != Origin::Leader && Some(position.index) == self.renumbers_to() {
            // The state machine learns its new index by restoring the snapshot.
            if let Some(id) = core::mem::replace(&mut origin, Origin::Leader).checkpoint() {
                let why = SnapshotRefusal::Replaced { index: position.index };
                self.snapshots.notify(context.out, CheckpointUpdate::Ended { id, why });
            }
            self.take_members(&self.membership.peer_state_at(position.index));
        }
        inject_bug!(context.limits, CompactedTooSoon, {
            if origin != Origin::Leader {
                self.log.compact(position.index, context.out);
            }
        });
        let mut write = context.out.write(self.group, change);
        if origin == Origin::Leader {
            match self.recovery.tail_mut().is_some_and(|tail| tail.skip_through(position.index)) {
                true => self.log.begin_after(position),
                // Queued after the snapshot: a crash between the two writes leaves both snapshot and log.
                false => write = self.log.reset(position, context.out),
            }
            self.applies.set_dispatched(position.index);
            self.applies.expect_report(position.index);
            self.barrier.replaced(position.index);
        }
        self.snapshots.begin_write(Writing { write, snapshot, stored, origin });
    }

    /// Handles completed writes. If they include a snapshot, the log that it covers can be
    /// compacted.
    pub(super) fn snapshot_written(&mut self, context: &mut Context<'_>, through: WriteId) {
        if let Some((index, origin)) = self.snapshots.end_write(through) {
            self.snapshot_durable(context, index, origin);
        }
        if self.snapshots.is_busy() {
            let effect = self.snapshots.chunks_written(lend!(self, context), through);
            self.perform(context, effect);
        }
        let has_progressed = self.snapshots.incoming_written(through);
        if let Some(active) = self.state.catchup_mut() {
            if has_progressed {
                self.snapshots.request_chunks(lend!(self, context), active);
            }
            let effect = self.snapshots.verify_incoming(lend!(self, context), active);
            self.perform(context, effect);
        }
    }

    fn snapshot_durable(&mut self, context: &mut Context<'_>, index: Index, origin: Origin) {
        let report = Report::Snapshot { index, installed: origin == Origin::Leader };
        context.out.report(self.group, report);
        if origin == Origin::Leader {
            if self.recovery.tail().is_some() {
                self.end_catchup(context.out);
                self.read_tail(context);
            }
            self.campaign_if_alone();
            return self.snapshots.schedule_restore(&mut self.applies);
        }
        let freed = self.log.size_through(index);
        self.log.compact(index, context.out);
        self.membership.compact(index);
        context.out.report(self.group, Report::Compacted { through: index, freed });
        if let Origin::Checkpoint(id) = origin {
            self.snapshots.notify(context.out, CheckpointUpdate::Durable { id, index, freed });
        }
    }
}
