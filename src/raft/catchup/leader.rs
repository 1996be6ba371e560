//! The leader's side of a catchup: sends a lagging follower records from the log, preceded by the
//! snapshot if the log does not reach back far enough.
//!
//! Each session has its own window and never blocks the others. The window starts small and doubles
//! with each progress report, up to `Limits::log_catchup_in_flight`, so little is wasted on a
//! follower that keeps restarting its catchup. nats-server sends no progress reports, but requests
//! a new catchup after the last record it received, so the window outlives its session. Every entry
//! carries the leader's term, so that followers ignore a deposed leader's session.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;

use bytes::Bytes;

use crate::command::SnapshotFile;
use crate::event::{Damaged, Failure};
use crate::ids::{ByteCount, CheckpointId, Index, LoadId, PeerId, Term};
use crate::limits::Limits;
use crate::raft::leader::{Leader, append_entry_of};
use crate::raft::snapshot::send::OutgoingTransfer;
use crate::raft::snapshot::{Body, Snapshot};
use crate::raft::{Context, DropReason, Position, Raft, State, send_to};
use crate::subject::{self, Subject};
use crate::time::Time;
use crate::wire::{
    AppendEntry, AppendEntryBuilder, EntryKind, RaftSnapshot, SnapshotId, SnapshotRequest,
};

/// The purpose of a load of log records or snapshot data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::raft) enum Load {
    /// Records for the state machine to apply.
    Machine(Index),
    /// Records that a follower is missing.
    Catchup(PeerId),
    /// A record that is corrupt on another member.
    Record(PeerId),
    /// Records from this one on, which a corrupt record keeps out of the log.
    Tail(Index),
    /// The last of those records.
    TailEnd,
    /// Those of them from this one on, which the state machine's store has not applied.
    TailCheck(Index),
    /// Records from which a checkpoint is built.
    Checkpoint {
        /// The checkpoint.
        id: CheckpointId,
        /// The first record.
        first: Index,
    },
    /// The readback of a snapshot that was written in chunks.
    Readback,
    /// A snapshot chunk for the state machine to restore.
    Restore,
    /// The previous snapshot, from which a checkpoint is built.
    LastSnapshot(CheckpointId),
    /// The entire snapshot, for a follower.
    CatchupSnapshot(PeerId),
    /// A snapshot chunk that a follower requested.
    CatchupChunk {
        /// The follower.
        peer: PeerId,
        /// The snapshot file.
        snapshot: SnapshotId,
        /// The offset of the chunk in the file.
        offset: u64,
    },
}

/// The window, in bytes, for a follower that has not reported progress yet.
const FIRST_WINDOW: u64 = 32 << 10;

/// The catchup of one follower.
#[derive(Debug)]
pub(in crate::raft) struct CatchupSession {
    pub(in crate::raft) inbox: Subject,
    next: Index,
    /// The last log index at the time of the follower's request.
    end: Index,
    /// The snapshot that the follower fetches in chunks before it receives records.
    pub(in crate::raft) transfer: Option<OutgoingTransfer>,
    /// The index and size of each record sent but not yet durable on the follower, ascending.
    sent: VecDeque<(Index, u64)>,
    in_flight: u64,
    /// Maximum bytes in flight. Once the window is at its maximum, a few records may be in flight
    /// regardless of their size.
    window: u64,
    loading: Option<LoadId>,
    /// Whether the end marker has been sent.
    end_sent: bool,
    /// The time at which the session expires, unless it is waiting for the leader's disk.
    until: Time,
}

impl CatchupSession {
    /// Extends the session after contact with the follower, or after a read for it has completed.
    pub(in crate::raft) fn extend_deadline(&mut self, context: &Context<'_>) {
        self.until = session_deadline(context);
    }

    /// Whether the follower has been silent for too long. Never true while the leader's disk is
    /// reading for it.
    pub(in crate::raft) fn is_expired(&self, now: Time) -> bool {
        let reads =
            self.loading.is_some() || self.transfer.is_some_and(|transfer| transfer.is_reading());
        now >= self.until && !reads
    }

    /// Whether one more record may be sent. A lagging follower must not receive records more slowly
    /// than an up-to-date one, which has several live entries in flight.
    fn has_capacity(&self, limits: &Limits) -> bool {
        let grown = self.window >= limits.log_catchup_in_flight.get();
        let records = self.sent.len() as u64;
        self.in_flight < self.window || grown && records < limits.log_catchup_records()
    }
}

impl Raft {
    /// Starts a session for a follower whose log ends at `index`, sending to `inbox`.
    pub(in crate::raft) fn start_session(
        &mut self,
        context: &mut Context<'_>,
        peer: PeerId,
        index: Index,
        inbox: Subject,
    ) {
        if self.reuse_pending_load(context, peer, index, &inbox) {
            return;
        }
        let mut next = index.next();
        let (mut loading, mut transfer) = (None, None);
        if next < self.log.first() {
            // If a snapshot is being written, that is the one that a load would read.
            let Some(snapshot) = self.newest_snapshot() else { return };
            next = snapshot.position.index.next();
            match &snapshot.body {
                Body::InMemory(data) => {
                    let parts = (snapshot.position, data, &snapshot.peer_state);
                    self.send_snapshot(context, peer, &inbox, parts);
                }
                Body::OnDisk(_) if subject::takes_parts(&inbox) => {
                    let Some(snapshot) = self.newest_on_disk() else { return };
                    self.offer(context, peer, &inbox, snapshot);
                    transfer = Some(OutgoingTransfer::new(snapshot, index));
                }
                Body::OnDisk(stored) if stored.length > self.max_inline_data(context.limits) => {
                    return self.report_snapshot_too_large(context, peer, snapshot.position.index);
                }
                Body::OnDisk(stored) => {
                    let (file, bytes) = (SnapshotFile::Current, ByteCount::new(stored.length));
                    let load = context.out.load_snapshot(self.group, file, 0, bytes);
                    self.loads.insert(load, Load::CatchupSnapshot(peer));
                    loading = Some(load);
                }
            }
        }
        let State::Leader(leader) = &mut self.state else { return };
        let progress = leader.peers.entry(peer).or_default();
        if next > index.next() {
            progress.snapshot = next.previous();
        }
        let window = window_after(index, progress.last_session, context.limits);
        progress.session = Some(Box::new(CatchupSession {
            inbox,
            next,
            end: self.log.last().index,
            transfer,
            sent: VecDeque::new(),
            in_flight: 0,
            window,
            loading,
            end_sent: false,
            until: session_deadline(context),
        }));
        self.send_catchup(context, peer);
    }

    /// If the data that a follower requests again is already being loaded, redirects the session to
    /// the new inbox and returns true.
    fn reuse_pending_load(
        &mut self,
        context: &Context<'_>,
        peer: PeerId,
        index: Index,
        inbox: &Subject,
    ) -> bool {
        let (first, end) = (self.log.first(), self.log.last().index);
        let State::Leader(leader) = &mut self.state else { return false };
        let Some(session) = session_of(leader, peer) else { return false };
        let reads = match session.loading.and_then(|load| self.loads.get(&load)) {
            Some(Load::CatchupSnapshot(_)) => index.next() < first,
            Some(_) => index.next() == session.next && session.next >= first,
            None => false,
        };
        if reads {
            (session.inbox, session.end) = (inbox.clone(), end);
            (session.sent, session.in_flight) = (VecDeque::new(), 0);
            session.extend_deadline(context);
        }
        reads
    }

    /// Sends a snapshot in one message, as nats-server does.
    fn send_snapshot(
        &self,
        context: &mut Context<'_>,
        peer: PeerId,
        inbox: &Subject,
        (at, data, peer_state): (Position, &Bytes, &Bytes),
    ) {
        let reply = Some(self.subjects.catchup_progress.clone());
        let payload = self.snapshot_message(at, data, peer_state);
        context.out.push(send_to(peer, inbox.clone(), reply, payload));
    }

    fn snapshot_message(&self, at: Position, data: &Bytes, peer_state: &Bytes) -> Bytes {
        let builder =
            append_entry_of(&[(EntryKind::Snapshot, data), (EntryKind::PeerState, peer_state)]);
        builder.finish(self.me, self.term, self.commit, at.term, at.index, Term::ZERO)
    }

    /// Handles a request for a newer snapshot from a follower whose state machine is paused and
    /// that wants to compact its log. Sends the newest snapshot if it covers more. No catchup
    /// starts, and a response is optional.
    ///
    /// Only nats-server sends this request, and only in groups with small snapshots.
    pub(in crate::raft) fn handle_snapshot_request(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        reply: Option<Subject>,
        payload: &Bytes,
    ) -> Result<(), DropReason> {
        let SnapshotRequest { term, index, peer } = SnapshotRequest::decode(payload)?;
        let peer = self.check_follower(from, peer)?;
        let State::Leader(leader) = &mut self.state else { return Ok(()) };
        leader.peers.entry(peer).or_default().last_contact = Some(context.now);
        if term == self.term
            && let Some(inbox) = reply
            && let Some(Snapshot { position, peer_state, body: Body::InMemory(data) }) =
                self.newest_snapshot()
            && position.index > index
        {
            let payload = self.snapshot_message(*position, data, peer_state);
            context.out.push(send_to(peer, inbox, None, payload));
        }
        Ok(())
    }

    /// Sends a snapshot that was loaded for a follower.
    fn send_loaded_snapshot(
        &mut self,
        context: &mut Context<'_>,
        peer: PeerId,
        load: LoadId,
        file: Bytes,
    ) {
        let State::Leader(leader) = &mut self.state else { return };
        let Some(session) =
            session_of(leader, peer).filter(|session| session.loading == Some(load))
        else {
            return;
        };
        session.loading = None;
        session.extend_deadline(context);
        let inbox = session.inbox.clone();
        match RaftSnapshot::decode(&file, &self.name) {
            Ok(file) => {
                let at = Position { index: file.last_index, term: file.last_term };
                self.send_snapshot(context, peer, &inbox, (at, &file.data, &file.peer_state));
                self.send_catchup(context, peer);
            }
            Err(error) => {
                let covered = self.log.base().index;
                self.halt_on_corrupt_snapshot(context, covered, &format!("{error}"));
            }
        }
    }

    /// Handles loaded data of a snapshot file.
    pub fn handle_snapshot_loaded(&mut self, context: &mut Context<'_>, load: LoadId, part: Bytes) {
        if matches!(self.state, State::Startup(_)) {
            return self.handle_startup_snapshot(context, load, &part);
        }
        match self.loads.remove(&load) {
            Some(Load::Readback) => self.readback_loaded(context, &part),
            Some(Load::Restore) => self.restore_chunk_loaded(context, &part),
            Some(Load::LastSnapshot(id)) => self.last_snapshot_loaded(context, id, &part),
            Some(Load::CatchupSnapshot(peer)) => {
                self.send_loaded_snapshot(context, peer, load, part)
            }
            Some(Load::CatchupChunk { peer, snapshot, offset }) => {
                self.send_chunk(context, (peer, snapshot, offset), part);
            }
            _ => {}
        }
    }

    /// Sends as much as the window allows, from the cache or from disk.
    fn send_catchup(&mut self, context: &mut Context<'_>, peer: PeerId) {
        let (first, last) = (self.log.first(), self.log.last().index);
        loop {
            let State::Leader(leader) = &mut self.state else { return };
            let Some(session) = session_of(leader, peer) else { return };
            if session.loading.is_some() || session.transfer.is_some() {
                return;
            }
            if session.next < first {
                // The log was compacted in the meantime: the next record is only in the snapshot.
                let (inbox, index) = (session.inbox.clone(), session.next.previous());
                return self.start_session(context, peer, index, inbox);
            }
            if !session.has_capacity(context.limits) || session.next > last {
                break;
            }
            let Some(record) = self.log.record(session.next).cloned() else {
                let capacity = session.window.saturating_sub(session.in_flight);
                let max = ByteCount::new(context.limits.load.get().min(capacity));
                let load = context.out.load(self.group, session.next, last, max);
                session.loading = Some(load);
                self.loads.insert(load, Load::Catchup(peer));
                return;
            };
            if !self.send_record(context, peer, &record) {
                return;
            }
        }
        self.send_end_marker(context, peer);
        let State::Leader(leader) = &mut self.state else { return };
        if let Some(progress) = leader.peers.get_mut(&peer)
            && progress
                .session
                .as_ref()
                .is_some_and(|session| session.next > last && session.sent.is_empty())
        {
            progress.session = None;
        }
    }

    /// Sends the end marker once: an empty append entry after the last record, which gives the end
    /// of the log at a time after the follower's request. A follower that lost acknowledged records
    /// has recovered them all when it reaches that point.
    fn send_end_marker(&mut self, context: &mut Context<'_>, peer: PeerId) {
        let last = self.log.last();
        let State::Leader(leader) = &mut self.state else { return };
        let Some(session) = session_of(leader, peer) else { return };
        if session.next <= last.index || session.end_sent {
            return;
        }
        session.end_sent = true;
        let end = AppendEntryBuilder::new();
        let (term, commit) = (self.term, self.commit);
        let payload = end.finish(self.me, term, commit, last.term, last.index, term);
        let reply = Some(self.subjects.catchup_progress.clone());
        context.out.push(send_to(peer, session.inbox.clone(), reply, payload));
    }

    fn send_record(&mut self, context: &mut Context<'_>, peer: PeerId, record: &Bytes) -> bool {
        let payload = match AppendEntry::decode(record) {
            Ok(mut entry) => {
                (entry.leader_term, entry.has_leader_term) = (self.term, true);
                entry.to_bytes()
            }
            Err(error) => {
                self.halt(context, format!("a log record for {peer}: {error}"));
                return false;
            }
        };
        let State::Leader(leader) = &mut self.state else { return false };
        let Some(progress) = leader.peers.get_mut(&peer) else { return false };
        let Some(session) = &mut progress.session else { return false };
        let bytes = payload.len() as u64;
        progress.last_session = (session.next, session.window);
        session.sent.push_back((session.next, bytes));
        session.in_flight += bytes;
        session.next = session.next.next();
        let reply = Some(self.subjects.catchup_progress.clone());
        context.out.push(send_to(peer, session.inbox.clone(), reply, payload));
        true
    }

    /// Handles a follower's ack of a live entry. If the ack reaches the end of the log at the time
    /// of the request, and is after every record sent, the follower has caught up and no longer
    /// listens on its inbox.
    pub(in crate::raft) fn end_session_if_caught_up(&mut self, peer: PeerId, index: Index) {
        let State::Leader(leader) = &mut self.state else { return };
        if let Some(progress) = leader.peers.get_mut(&peer) {
            let joined = |session: &mut Box<CatchupSession>| {
                session.loading.is_none() && session.end <= index && session.next <= index
            };
            progress.session.take_if(joined);
        }
    }

    /// Handles a follower's report that its records are durable up to `last`.
    pub(in crate::raft) fn session_progressed(
        &mut self,
        context: &mut Context<'_>,
        peer: PeerId,
        last: Position,
    ) {
        let (index, matches_log) = (last.index, self.log.term(last.index) == Some(last.term));
        let State::Leader(leader) = &mut self.state else { return };
        let Some(session) = session_of(leader, peer) else { return };
        session.extend_deadline(context);
        if matches_log && session.loading.is_none() && session.transfer.is_none() {
            // The follower's buffered live entries may have extended its log past the records sent.
            session.next = session.next.max(index.next());
        }
        session.transfer = session.transfer.filter(|transfer| !transfer.is_done(index));
        let before = session.in_flight;
        while let Some((sent, bytes)) = session.sent.front().copied()
            && sent <= index
        {
            session.sent.pop_front();
            session.in_flight -= bytes;
        }
        if session.in_flight < before {
            let max = context.limits.log_catchup_in_flight.get();
            session.window = session.window.saturating_mul(2).min(max);
        }
        self.send_catchup(context, peer);
    }

    pub(in crate::raft) fn load_for_machine(&mut self, context: &mut Context<'_>, index: Index) {
        let last = self.commit.min(self.log.durable());
        let load = context.out.load(self.group, index, last, context.limits.load);
        self.loads.insert(load, Load::Machine(index));
        self.applying = Some(load);
    }

    /// Handles loaded log records.
    pub fn handle_loaded(&mut self, context: &mut Context<'_>, load: LoadId, records: &[Bytes]) {
        if matches!(self.state, State::Startup(_)) {
            return self.handle_startup_records(context, load, records);
        }
        match self.loads.remove(&load) {
            Some(Load::Machine(first)) => {
                self.applying = None;
                if first == self.dispatched.next() {
                    self.log.keep_loaded(first, records);
                }
            }
            Some(Load::Catchup(peer)) => {
                let State::Leader(leader) = &mut self.state else { return };
                let Some(session) = session_of(leader, peer).filter(|f| f.loading == Some(load))
                else {
                    return;
                };
                session.loading = None;
                session.extend_deadline(context);
                for record in records {
                    if !self.send_record(context, peer, record) {
                        return;
                    }
                }
                self.send_catchup(context, peer);
            }
            Some(Load::Checkpoint { id, first }) => {
                self.checkpoint_loaded(context, (id, first), records);
            }
            Some(Load::Record(peer)) => self.send_loaded_record(context, peer, records),
            Some(Load::Tail(first)) => self.tail_loaded(context, first, records),
            Some(Load::TailCheck(first)) => {
                self.check_tail(context, first.plus(records.len().max(1) as u64))
            }
            Some(Load::TailEnd) => self.tail_end_loaded(records),
            _ => {}
        }
    }

    /// Handles a failed load, which may mean that acknowledged records are lost. The member repairs
    /// the damage if it can, or else halts and recovers when its server restarts.
    pub fn handle_load_failed(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        failure: &Failure,
    ) {
        if let (State::Startup(startup), Failure::Damaged(damage)) = (&self.state, failure) {
            return match startup.reads_snapshot() {
                true => self.end_snapshot_at_damage(context, damage.clone()),
                false => self.startup_load_failed(context, damage.clone()),
            };
        }
        if let Some(&Load::Record(peer)) = self.loads.get(&load) {
            // Another member may have the record.
            self.loads.remove(&load);
            self.record_inboxes.remove(&peer);
            if let Failure::Damaged(damage) = failure {
                self.handle_corruption(context, Damaged::Log(damage.clone()));
            }
            return;
        }
        if let Failure::Damaged(damage) = failure
            && self.tail_load_failed(context, load, damage)
        {
            return;
        }
        if self.loads.get(&load) == Some(&Load::Readback) {
            self.loads.remove(&load);
            return self.verification_failed(context, format!("{failure}"));
        }
        if let (true, Failure::Damaged(damage)) = (context.pace.options.repair_logs, failure)
            && self.repair_failed_load(context, load, damage.clone())
        {
            return;
        }
        if self.owns_load(load) {
            self.halt(context, format!("the log cannot be read: {failure}"));
        }
    }
}

/// The window of a new session that starts after `index`: twice the previous window if every record
/// sent then has arrived, otherwise half.
fn window_after(index: Index, (last, window): (Index, u64), limits: &Limits) -> u64 {
    let window = if index >= last { window.saturating_mul(2) } else { window / 2 };
    window.max(FIRST_WINDOW).min(limits.log_catchup_in_flight.get())
}

/// The time at which a silent follower's session expires: no earlier than the follower would repeat
/// its request.
fn session_deadline(context: &Context<'_>) -> Time {
    context.now + context.timers.log_catchup_timeout(u32::MAX)
}

pub(in crate::raft) fn session_of(
    leader: &mut Leader,
    peer: PeerId,
) -> Option<&mut CatchupSession> {
    leader.peers.get_mut(&peer).and_then(|progress| progress.session.as_deref_mut())
}
