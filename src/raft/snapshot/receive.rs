//! Receives a large snapshot from the leader. The follower requests as many chunks at a time as its
//! disk keeps up with, and writes each as it arrives.
//!
//! The group's state does not change until the entire file is durable, has been read back, and
//! matches its hash. An interrupted transfer resumes if any leader offers the same file again, as
//! identified by its hash. Otherwise it starts over.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::String;

use bytes::Bytes;

use super::send::MAX_CHUNK_READS;
use super::verify::ReadbackCheck;
use super::writer::StoredFile;
use super::{Origin, SnapshotTask};
use crate::command::{LogChange, Report, SnapshotRefusal};
use crate::event::{Damage, Damaged};
use crate::ids::{Index, WriteId};
use crate::raft::catchup::follower::{Catchup, Gap, Phase};
use crate::raft::catchup::leader::Load;
use crate::raft::follower::Follower;
use crate::raft::{Context, DropReason, Position, Raft, State, StateForm, send_to};
use crate::subject::Subject;
use crate::wire::WireError;
use crate::wire::{
    Fault, PeerState, SnapshotId, SnapshotReader, SnapshotTransfer, TransferMessage,
};

/// A snapshot that is being received.
#[derive(Debug)]
pub(in crate::raft) struct IncomingTransfer {
    id: SnapshotId,
    /// Tracks and hashes the bytes written so far.
    reader: SnapshotReader,
    /// Maximum bytes of one chunk.
    part: u64,
    /// The offset up to which chunks have been requested.
    requested: u64,
    /// The offsets of requested chunks that have not arrived.
    awaited: BTreeSet<u64>,
    /// Chunks that arrived out of order.
    early: BTreeMap<u64, Bytes>,
    /// The chunk writes that are not durable yet, each with its end offset.
    writing: VecDeque<(WriteId, u64)>,
    durable: u64,
}

impl IncomingTransfer {
    /// Forgets the outstanding requests, so that the remaining chunks are requested again.
    fn resume(&mut self, part: u64) {
        self.part = part;
        self.requested = self.reader.read();
        self.awaited.clear();
        self.early.clear();
    }
}

impl Raft {
    /// Handles a snapshot transfer message on the inbox of the current catchup.
    pub(in crate::raft) fn handle_transfer(
        &mut self,
        context: &mut Context<'_>,
        reply: Option<Subject>,
        payload: &Bytes,
    ) -> Result<(), DropReason> {
        let SnapshotTransfer { sender, term, snapshot, says } = SnapshotTransfer::decode(payload)?;
        let State::Follower(Follower { catchup: Some(active), .. }) = &mut self.state else {
            return Ok(());
        };
        if term != self.term || sender != active.leader {
            return Ok(());
        }
        active.until = context.now + context.timers.log_catchup_stall;
        active.reply = reply;
        match says {
            TransferMessage::Offer { part } => self.take_offer(context, snapshot, part),
            TransferMessage::Part { offset, bytes } => {
                self.receive_chunk(context, snapshot, offset, bytes)
            }
            TransferMessage::Ask { .. } => Ok(()),
        }
    }

    /// Handles the leader's offer of a snapshot in place of the missing records.
    fn take_offer(
        &mut self,
        context: &mut Context<'_>,
        id: SnapshotId,
        part: u64,
    ) -> Result<(), DropReason> {
        let (found, limit) = (id.length, context.limits.snapshot_file.get());
        if id.term > self.term {
            return Err(DropReason::NewerLog { log: id.term, term: self.term });
        }
        if id.index <= self.commit {
            return Err(DropReason::OldSnapshot { index: id.index });
        }
        if self.log.term(id.index) == Some(id.term) || !matches!(self.form, StateForm::InParts) {
            return Ok(());
        }
        if found > limit {
            let fault = Fault::TooLarge { limit, found };
            let format = "snapshot_transfer";
            return Err(WireError { format, field: "length", offset: 0, fault }.into());
        }
        if let State::Follower(Follower { catchup: Some(active), .. }) = &mut self.state {
            active.phase = Phase::Chunks(id.index);
        }
        if let SnapshotTask::Verifying(readback) = &self.snapshots.task
            && readback.is_of(&id)
        {
            self.send_keepalive(context);
            return Ok(());
        }
        self.cancel_superseded(context, id.index);
        let part = part.min(self.chunk_size(context.limits) as u64).max(1);
        match self.snapshots.incoming.as_mut().filter(|incoming| incoming.id == id) {
            Some(incoming) => {
                incoming.resume(part);
                let (index, at, length) = (id.index, incoming.reader.read(), id.length);
                let what = format!("resuming snapshot {index} at byte {at} of {length}");
                context.out.report(self.group, Report::Catchup(what));
            }
            None => self.begin_receiving(context, id, part)?,
        }
        self.request_chunks(context);
        self.verify_incoming(context);
        Ok(())
    }

    /// Cancels a local checkpoint, or the verification of another received snapshot.
    fn cancel_superseded(&mut self, context: &mut Context<'_>, index: Index) {
        match &self.snapshots.task {
            SnapshotTask::Verifying(readback) if readback.origin == Origin::Leader => {
                self.stop_verifying_incoming();
            }
            SnapshotTask::Checkpoint(_) | SnapshotTask::Verifying(_) => {
                self.end_checkpoint(context.out, &SnapshotRefusal::Replaced { index });
            }
            // These need only the disk's queue, and complete before any write submitted from now
            // on.
            SnapshotTask::Writing(_) | SnapshotTask::Received(_) | SnapshotTask::Idle => {}
        }
    }

    fn begin_receiving(
        &mut self,
        context: &mut Context<'_>,
        id: SnapshotId,
        part: u64,
    ) -> Result<(), DropReason> {
        if let Some(before) = self.snapshots.incoming.take() {
            let (index, at) = (before.id.index, before.reader.read());
            let what = format!(
                "abandoned snapshot {index} at byte {at} of {}: the leader now offers snapshot {}",
                before.id.length, id.index
            );
            context.out.report(self.group, Report::Catchup(what));
        }
        let reader = SnapshotReader::new(&self.name, id.length, context.limits)?;
        self.snapshots.incoming = Some(Box::new(IncomingTransfer {
            id,
            reader,
            part,
            requested: 0,
            awaited: BTreeSet::new(),
            early: BTreeMap::new(),
            writing: VecDeque::new(),
            durable: 0,
        }));
        let what = format!("receiving snapshot {} in chunks of {part} bytes", id.index);
        context.out.report(self.group, Report::Catchup(what));
        Ok(())
    }

    /// Requests as many chunks as the window allows.
    fn request_chunks(&mut self, context: &mut Context<'_>) {
        let window = context.limits.snapshot_parts_in_flight.get();
        loop {
            let Some(incoming) = &mut self.snapshots.incoming else { return };
            let (offset, length) = (incoming.requested, incoming.id.length);
            let bytes = incoming.part.min(length - offset);
            let in_flight = offset - incoming.durable;
            let at_limit = incoming.awaited.len() >= MAX_CHUNK_READS;
            if bytes == 0 || at_limit || in_flight > 0 && in_flight + bytes > window {
                return;
            }
            incoming.requested += bytes;
            incoming.awaited.insert(offset);
            let id = incoming.id;
            self.send_to_leader(context, id, TransferMessage::Ask { offset, bytes });
        }
    }

    fn send_to_leader(
        &self,
        context: &mut Context<'_>,
        snapshot: SnapshotId,
        says: TransferMessage,
    ) {
        let State::Follower(Follower { catchup: Some(active), .. }) = &self.state else { return };
        let Some(reply) = active.reply.clone() else { return };
        let message = SnapshotTransfer { sender: self.me, term: self.term, snapshot, says };
        context.out.push(send_to(active.leader, reply, None, message.to_bytes()));
    }

    /// Keeps the leader's session alive while the local disk is busy and no chunk is requested.
    fn send_keepalive(&mut self, context: &mut Context<'_>) {
        let id = match (&self.snapshots.incoming, &self.snapshots.task) {
            (Some(incoming), _) => incoming.id,
            (None, SnapshotTask::Verifying(readback)) => readback.id(),
            _ => return,
        };
        self.send_to_leader(context, id, TransferMessage::Ask { offset: 0, bytes: 0 });
        if let State::Follower(Follower { catchup: Some(active), .. }) = &mut self.state {
            active.until = context.now + context.timers.log_catchup_stall / 2;
        }
    }

    /// Returns whether a stall is caused by this member's own disk, and sends a keepalive if so.
    pub(in crate::raft) fn waits_for_chunk_io(&mut self, context: &mut Context<'_>) -> bool {
        let writes =
            self.snapshots.incoming.as_ref().is_some_and(|incoming| !incoming.writing.is_empty());
        let waits = writes || self.verifies_incoming();
        if waits {
            self.send_keepalive(context);
        }
        waits
    }

    fn receive_chunk(
        &mut self,
        context: &mut Context<'_>,
        id: SnapshotId,
        offset: u64,
        bytes: Bytes,
    ) -> Result<(), DropReason> {
        let Some(incoming) = self.snapshots.incoming.as_mut().filter(|incoming| incoming.id == id)
        else {
            return Ok(());
        };
        let fits = !bytes.is_empty() && bytes.len() as u64 <= incoming.part;
        if !fits || !incoming.awaited.remove(&offset) {
            return Ok(());
        }
        incoming.early.insert(offset, bytes);
        while let Some(incoming) = &mut self.snapshots.incoming
            && let at = incoming.reader.read()
            && let Some(part) = incoming.early.remove(&at)
        {
            if let Err(error) = incoming.reader.push(&part) {
                self.discard_incoming(context);
                return Err(error.into());
            }
            let end = incoming.reader.read();
            let write = context.out.write(self.group, LogChange::SnapshotPart { offset: at, part });
            incoming.writing.push_back((write, end));
        }
        Ok(())
    }

    /// Discards an invalid snapshot. It is requested again once the catchup has stalled.
    fn discard_incoming(&mut self, context: &mut Context<'_>) {
        self.snapshots.incoming = None;
        context.out.write(self.group, LogChange::DropSnapshotParts);
    }

    /// Handles completed writes, which may include received chunks.
    pub(in crate::raft) fn incoming_written(
        &mut self,
        context: &mut Context<'_>,
        through: WriteId,
    ) {
        let Some(incoming) = &mut self.snapshots.incoming else { return };
        let before = incoming.durable;
        while let Some((id, end)) = incoming.writing.front().copied()
            && id <= through
        {
            incoming.writing.pop_front();
            incoming.durable = end;
        }
        if incoming.durable > before && self.is_receiving_chunks() {
            self.request_chunks(context);
        }
        self.verify_incoming(context);
    }

    /// Starts the readback once the entire file is durable.
    fn verify_incoming(&mut self, context: &mut Context<'_>) {
        let complete = |incoming: &IncomingTransfer| incoming.durable == incoming.id.length;
        let free = matches!(self.snapshots.task, SnapshotTask::Idle);
        if !free
            || !self.is_receiving_chunks()
            || !self.snapshots.incoming.as_deref().is_some_and(complete)
        {
            return;
        }
        let Some(incoming) = self.snapshots.incoming.take() else { return };
        let IncomingTransfer { id, reader, .. } = *incoming;
        match verified_peer_state(reader, &id, context) {
            Ok(peer_state) => {
                let position = Position { index: id.index, term: id.term };
                let stored = StoredFile { length: id.length, seal: id.seal };
                let head = (position, peer_state);
                let readback = ReadbackCheck::new(head, stored, Origin::Leader, WriteId::ZERO);
                self.snapshots.task = SnapshotTask::Verifying(Box::new(readback));
                self.begin_reading_back(context);
                self.send_keepalive(context);
            }
            Err(what) => {
                self.discard_incoming(context);
                let what = format!("snapshot {} does not match the offer: {what}", id.index);
                context.out.report(self.group, Report::Catchup(what));
            }
        }
    }

    /// Discards a received snapshot that failed the readback, so that it is fetched again.
    pub(in crate::raft) fn incoming_verification_failed(
        &mut self,
        context: &mut Context<'_>,
        what: String,
    ) {
        self.stop_verifying_incoming();
        self.discard_incoming(context);
        let damage = Damage { file: "snapshot".into(), offset: None, what };
        self.note_damage(context, Damaged::Snapshot(damage));
    }

    /// Whether the received snapshot may still replace the log, and adopts its members if so. It
    /// may not if the records have arrived by another route in the meantime.
    pub(in crate::raft) fn may_install(
        &mut self,
        context: &mut Context<'_>,
        readback: &ReadbackCheck,
    ) -> bool {
        let SnapshotId { index, term, .. } = readback.id();
        let known = index <= self.commit || self.log.term(index) == Some(term);
        let follows = matches!(&self.state, State::Follower(follower) if follower.catching_up());
        if known || !follows {
            return false;
        }
        let Ok(peers) = PeerState::decode(readback.peer_state(), context.limits) else {
            return false;
        };
        self.take_members(&peers);
        true
    }

    /// Whether chunks are being requested and received.
    pub(in crate::raft) fn is_receiving_chunks(&self) -> bool {
        let State::Follower(Follower { catchup: Some(active), .. }) = &self.state else {
            return false;
        };
        self.snapshots.incoming.is_some() && matches!(active.phase, Phase::Chunks(_))
    }

    /// Suspends the transfer when a catchup ends or is cancelled. The chunks received so far are
    /// kept for the next catchup.
    pub(in crate::raft) fn stop_receiving(&mut self) {
        self.stop_verifying_incoming();
        let commit = self.commit;
        self.snapshots.incoming =
            self.snapshots.incoming.take().filter(|incoming| incoming.id.index > commit);
        if let Some(incoming) = &mut self.snapshots.incoming {
            let part = incoming.part;
            incoming.resume(part);
        }
    }

    fn stop_verifying_incoming(&mut self) {
        if self.verifies_incoming() {
            self.snapshots.task = SnapshotTask::Idle;
            self.loads.retain(|_, load| !matches!(load, Load::Readback));
        }
    }

    /// The progress of a chunked transfer.
    pub(in crate::raft) fn transfer_status(&self, gap: Gap, covers: Index) -> Catchup {
        let (bytes, of) = match (&self.snapshots.incoming, &self.snapshots.task) {
            (Some(incoming), _) => (incoming.reader.read(), incoming.id.length),
            (None, SnapshotTask::Verifying(readback)) => {
                (readback.id().length, readback.id().length)
            }
            _ => (0, 0),
        };
        Catchup::Parts { gap, covers, bytes, of }
    }
}

/// Returns the peer state of a fully received file, if it is the file that was offered.
fn verified_peer_state(
    reader: SnapshotReader,
    id: &SnapshotId,
    context: &Context<'_>,
) -> Result<Bytes, String> {
    let (head, seal) = reader.finish().map_err(|error| format!("{error}"))?;
    if (head.last_index, head.last_term, seal) != (id.index, id.term, id.seal) {
        return Err(format!("the file covers index {}", head.last_index));
    }
    PeerState::decode(&head.peer_state, context.limits).map_err(|error| format!("{error}"))?;
    Ok(head.peer_state)
}
