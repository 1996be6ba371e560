//! Replaces the log and the state machine's state with a leader's snapshot.

use bytes::Bytes;

use super::snapshot::{InlineSnapshot, Origin, Received, Snapshot};
use super::{Context, DropReason, Installed, Position, Raft, State, lend};
use crate::command::SnapshotRefusal;
use crate::ids::{Index, Term};
use crate::wire::{AppendEntry, Fault, PeerState, RaftSnapshot, WireError};

impl Raft {
    /// Whether a leader's snapshot is waiting to become durable. No ack is sent until it is.
    pub(crate) const fn receiving_snapshot(&self) -> bool {
        self.snapshots.is_installing()
    }

    /// Replaces the log and state with a snapshot that the leader sent in place of records.
    pub(super) fn receive_snapshot(
        &mut self,
        context: &mut Context<'_>,
        entry: &AppendEntry,
    ) -> Result<(), DropReason> {
        let position = Position { index: entry.previous_index, term: entry.previous_term };
        let mut parts = entry.entries.iter();
        let (Some(data), Some(peers)) = (parts.next(), parts.next()) else { return Ok(()) };
        let snapshot = InlineSnapshot { position, peer_state: peers.data, data: data.data };
        self.accept_snapshot(context, snapshot, entry.term)
    }

    /// Like [`receive_snapshot`](Self::receive_snapshot), however the leader of `term` has sent it.
    pub(super) fn accept_snapshot(
        &mut self,
        context: &mut Context<'_>,
        snapshot: InlineSnapshot,
        term: Term,
    ) -> Result<(), DropReason> {
        let InlineSnapshot { position, ref peer_state, ref data } = snapshot;
        if !self.log.needs_snapshot(position, term)? {
            return Ok(());
        }
        let limit = context.limits.snapshot.get();
        let found = (RaftSnapshot::LEN_MIN + peer_state.len()) as u64 + self.form.limited_len(data);
        if found > limit {
            let fault = Fault::TooLarge { limit, found };
            let format = "append_entry";
            return Err(WireError { format, field: "snapshot", offset: 0, fault }.into());
        }
        self.form.check(data, context.limits)?;
        let peers = PeerState::decode(peer_state, context.limits)?;
        if self.barrier.must_sync_first(&mut self.log, position) {
            self.request_catchup(context, None);
            return Ok(());
        }
        self.end_checkpoint(context.out, &SnapshotRefusal::Replaced { index: position.index });
        let received = Received { peers, snapshot };
        if self.barrier.applies_first() {
            self.snapshots.hold(received);
        } else if self.barrier.has_separate_store() && self.recovery.tail().is_some() {
            self.copy_before_install(context, received);
        } else {
            self.replace_log(context, received);
        }
        Ok(())
    }

    /// Whether the received snapshot may still replace the log, and adopts its members if so. It
    /// may not if the records have arrived by another route in the meantime.
    pub(super) fn may_install(&mut self, context: &Context<'_>, snapshot: &Snapshot) -> bool {
        let known =
            snapshot.position.index <= self.log.commit() || self.log.contains(snapshot.position);
        let peers = PeerState::decode(&snapshot.peer_state, context.limits);
        !known && self.state.catchup().is_some() && peers.map(|it| self.take_members(&it)).is_ok()
    }

    /// Declares that the state machine keeps messages in a separate store, and that its snapshots
    /// only count them. Call before [`open`](Self::open).
    pub(crate) const fn keeps_messages_apart(&mut self) {
        self.barrier.set_separate_store();
    }

    /// The record up to which the store must be synced, if the log is waiting for that.
    pub(crate) fn awaits_store(&self) -> Option<Index> {
        self.barrier.awaiting_sync().then_some(self.log.commit())
    }

    /// Notes that the state machine's store is durable up to `through`.
    pub(crate) fn store_keeps(&mut self, context: &mut Context<'_>, through: Index) {
        self.barrier.store_synced(through);
        self.resume_after_disk_wait(context);
    }

    /// Declares that only the log names the items that the state machine may have to remove. Call
    /// before [`open`](Self::open).
    pub(crate) const fn names_what_may_go(&mut self) {
        self.barrier.set_applies_first();
    }

    /// The index and data of a leader's snapshot that the state machine must apply before the log
    /// is replaced.
    pub(crate) const fn received(&self) -> Option<(Index, &Bytes)> {
        let Some(snapshot) = self.snapshots.held() else { return None };
        Some((snapshot.position.index, &snapshot.data))
    }

    /// Replaces the log, once the state machine has applied the leader's snapshot.
    pub(crate) fn let_log_go(&mut self, context: &mut Context<'_>) {
        if let (Some(received), State::Follower(_)) = (self.snapshots.take_held(), &self.state) {
            self.replace_log(context, received);
            self.follow_catchup(context);
        }
    }

    /// Replaces the log with a leader's snapshot.
    fn replace_log(&mut self, context: &mut Context<'_>, received: Received) {
        self.take_members(&received.peers);
        self.write_snapshot(context, received.snapshot, Origin::Leader);
    }

    pub(crate) const fn restore_pending(&self) -> bool {
        self.snapshots.restore_pending()
    }

    /// Returns the snapshot that the state machine must restore before it applies more records, or
    /// its next chunk. Each is returned once.
    #[inline(always)]
    pub(crate) fn take_installed(&mut self, context: &mut Context<'_>) -> Option<Installed> {
        let admits = || !matches!(self.state, State::Halted(_)) && self.applies.admits_snapshot();
        if let Some(snapshot) = self.snapshots.take_scheduled(admits) {
            if let Some(InlineSnapshot { position, data, .. }) = snapshot.inline() {
                return Some(Installed { position, offset: 0, data, last: true });
            }
            let effect = self.snapshots.begin_restore(lend!(self, context), &snapshot);
            self.perform(context, effect);
        }
        self.snapshots.take_chunk()
    }

    /// Notes that the state machine has consumed the data of snapshot `index` up to byte `through`.
    pub(crate) fn machine_took_part(
        &mut self,
        context: &mut Context<'_>,
        index: Index,
        through: u64,
    ) {
        if self.snapshots.has_delivered(index, through) {
            self.snapshots.load_restore_chunk(lend!(self, context));
        }
    }
}
