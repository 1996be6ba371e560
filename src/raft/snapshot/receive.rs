//! Receives a large snapshot from the leader. The follower requests as many chunks at a time as its
//! disk keeps up with, and writes each as it arrives.
//!
//! The group's state does not change until the entire file is durable, has been read back, and
//! matches its hash. An interrupted transfer resumes if any leader offers the same file again, as
//! identified by its hash. Otherwise it starts over.
//!
//! A stream keeps its snapshot in memory, so it assembles the chunks there, and then goes on as if they
//! had been one message.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;

use bytes::{Bytes, BytesMut};

use super::verify::ReadbackCheck;
use super::{Effect, InlineSnapshot, Origin, SnapshotTask, Snapshots};
use crate::command::{LogChange, Report, SnapshotRefusal};
use crate::ids::{Index, WriteId};
use crate::internal::outbox::Outbox;
use crate::internal::sorted::SortedMap;
use crate::limits::Limits;
use crate::raft::catchup::chunks::MAX_CHUNK_READS;
use crate::raft::catchup::follower::{ActiveCatchup, Phase};
use crate::raft::{DropReason, Env, Load, Position, StateForm};
use crate::time::Duration;
use crate::wire::{
    Fault, PeerState, SnapshotId, SnapshotReader, SnapshotTransfer, TransferMessage, WireError,
};

/// The time that a chunk should take on its link, where heartbeats wait behind it.
const CHUNK_TIME: Duration = Duration::from_millis(250);
/// The bytes of a chunk on a slow link, and until the link's rate is known.
const MIN_CHUNK: u64 = 16 << 10;

/// A snapshot that is being received.
#[derive(Debug)]
pub(crate) struct IncomingTransfer {
    id: SnapshotId,
    /// Tracks and hashes the bytes written so far.
    reader: SnapshotReader,
    /// Maximum bytes of one chunk.
    part: u64,
    /// The offset up to which chunks have been requested.
    requested: u64,
    /// The lengths of the requested chunks that have not arrived, by offset.
    awaited: SortedMap<u64, u64>,
    /// Chunks that arrived out of order.
    early: SortedMap<u64, Bytes>,
    /// The chunk writes that are not durable yet, each with its end offset.
    writing: VecDeque<(WriteId, u64)>,
    durable: u64,
    /// The data so far, if the chunks are not written.
    assembled: Option<BytesMut>,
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

impl Snapshots {
    /// Handles a snapshot transfer message on the inbox of the current catchup.
    pub(crate) fn receive(
        &mut self,
        env: &mut Env<'_>,
        active: &mut ActiveCatchup,
        transfer: SnapshotTransfer,
    ) -> Result<Option<Effect>, DropReason> {
        let id = transfer.snapshot;
        match transfer.body {
            TransferMessage::Offer { part } => self.take_offer(env, active, id, part),
            TransferMessage::Part { offset, bytes } => {
                self.receive_chunk(env, id, offset, bytes)?;
                if self.form.has_ids() {
                    self.request_chunks(env, active);
                }
                Ok(None)
            }
            TransferMessage::Request { .. } => Ok(None),
        }
    }

    /// Handles the leader's offer of a snapshot in place of the missing records.
    fn take_offer(
        &mut self,
        env: &mut Env<'_>,
        active: &mut ActiveCatchup,
        id: SnapshotId,
        part: u64,
    ) -> Result<Option<Effect>, DropReason> {
        let (found, limit) = (id.length, env.limits.snapshot_file.get());
        let is_needed = env
            .view
            .log
            .needs_snapshot(Position { index: id.index, term: id.term }, env.view.term)?;
        if !is_needed || matches!(self.form, StateForm::Whole(_)) {
            return Ok(None);
        }
        if found > limit {
            let fault = Fault::TooLarge { limit, found };
            let format = "snapshot_transfer";
            return Err(WireError { format, field: "length", offset: 0, fault }.into());
        }
        if self.receives_chunks(active) && self.incoming.as_ref().is_some_and(|it| it.id == id) {
            // The offer is a duplicate.
            return Ok(None);
        }
        active.phase = Phase::Chunks(id.index);
        if self.verifies_incoming() && self.file_in_readback() == Some(id) {
            self.keep_alive(env, active);
            return Ok(None);
        }
        self.stop_verifying_incoming();
        self.end_unwritten_checkpoint(env.out, &SnapshotRefusal::Replaced { index: id.index });
        let part = part.min(env.chunk_size()).max(1);
        match self.incoming.as_mut().filter(|incoming| incoming.id == id) {
            Some(incoming) => {
                incoming.resume(part);
                let (index, at, length) = (id.index, incoming.reader.read(), id.length);
                let what = format!("resuming snapshot {index} at byte {at} of {length}");
                env.out.report(self.group, Report::Catchup(what));
            }
            None => self.begin(env, id, part)?,
        }
        self.request_chunks(env, active);
        Ok(self.verify_incoming(env, active))
    }

    fn begin(&mut self, env: &mut Env<'_>, id: SnapshotId, part: u64) -> Result<(), WireError> {
        if let Some(before) = self.incoming.take() {
            let (index, at) = (before.id.index, before.reader.read());
            let what = format!(
                "abandoned snapshot {index} at byte {at} of {}: the leader now offers snapshot {}",
                before.id.length, id.index
            );
            env.out.report(self.group, Report::Catchup(what));
        }
        let reader = SnapshotReader::new(env.view.name, id.length, env.limits)?;
        self.incoming = Some(Box::new(IncomingTransfer {
            id,
            reader,
            part,
            requested: 0,
            awaited: SortedMap::new(),
            early: SortedMap::new(),
            writing: VecDeque::new(),
            durable: 0,
            assembled: self.form.has_ids().then(BytesMut::new),
        }));
        let what = format!("receiving snapshot {} in chunks of {part} bytes", id.index);
        env.out.report(self.group, Report::Catchup(what));
        Ok(())
    }

    /// Requests as many chunks as the window allows.
    pub(crate) fn request_chunks(&mut self, env: &mut Env<'_>, active: &ActiveCatchup) {
        let window = env.limits.snapshot_parts_in_flight.get();
        let fitting = active.arrivals.meter.bytes_in(CHUNK_TIME).max(MIN_CHUNK);
        while let (Some(incoming), Phase::Chunks(_)) = (&mut self.incoming, active.phase) {
            let (offset, length) = (incoming.requested, incoming.id.length);
            let bytes = incoming.part.min(fitting).min(length - offset);
            let in_flight = offset - incoming.durable;
            let at_limit = incoming.awaited.len() >= MAX_CHUNK_READS;
            if bytes == 0 || at_limit || in_flight > 0 && in_flight + bytes > window {
                return;
            }
            incoming.requested += bytes;
            incoming.awaited.insert(offset, bytes);
            let body = TransferMessage::Request { offset, bytes };
            active.send(env.out, env.view.transfer(incoming.id, body));
        }
    }

    /// Requests the first missing chunk again. The others may still be on their way.
    pub(crate) fn repeat_request(&self, env: &mut Env<'_>, active: &ActiveCatchup) {
        let (Some(incoming), Phase::Chunks(_)) = (&self.incoming, active.phase) else { return };
        if let Some((&offset, &bytes)) = incoming.awaited.first_key_value() {
            active.send(
                env.out,
                env.view.transfer(incoming.id, TransferMessage::Request { offset, bytes }),
            );
        }
    }

    /// Keeps the leader's session alive while the local disk is busy and no chunk is requested.
    pub(crate) fn keep_alive(&self, env: &mut Env<'_>, active: &mut ActiveCatchup) {
        let Some(id) = self.incoming.as_ref().map(|it| it.id).or(self.file_in_readback()) else {
            return;
        };
        active
            .send(env.out, env.view.transfer(id, TransferMessage::Request { offset: 0, bytes: 0 }));
        active.until = env.now + env.timers.log_catchup_stall / 2;
    }

    fn file_in_readback(&self) -> Option<SnapshotId> {
        if let SnapshotTask::Verifying(readback) = &self.task { Some(readback.id) } else { None }
    }

    /// Whether a stall is caused by this member's own disk.
    pub(crate) fn awaits_chunk_io(&self) -> bool {
        self.incoming.as_ref().is_some_and(|it| !it.writing.is_empty()) || self.verifies_incoming()
    }

    fn receive_chunk(
        &mut self,
        env: &mut Env<'_>,
        id: SnapshotId,
        offset: u64,
        bytes: Bytes,
    ) -> Result<(), DropReason> {
        let Some(incoming) = self.incoming.as_mut().filter(|it| it.id == id) else {
            return Ok(());
        };
        // A late response to an earlier request for this offset may have another length.
        let fits = incoming.awaited.get(&offset) == Some(&(bytes.len() as u64));
        if !fits {
            return Ok(());
        }
        incoming.awaited.remove(&offset);
        incoming.early.insert(offset, bytes);
        while let Some(incoming) = &mut self.incoming
            && let at = incoming.reader.read()
            && let Some(part) = incoming.early.remove(&at)
        {
            let data = match incoming.reader.push(&part) {
                Ok(data) => data,
                Err(error) => {
                    self.discard_incoming(env.out);
                    return Err(error.into());
                }
            };
            let end = incoming.reader.read();
            if let Some(assembled) = &mut incoming.assembled {
                assembled.extend_from_slice(&data);
                incoming.durable = end;
                continue;
            }
            let write = env.out.write(self.group, LogChange::SnapshotPart { offset: at, part });
            incoming.writing.push_back((write, end));
        }
        Ok(())
    }

    /// Takes a snapshot whose last chunk has arrived in memory, and verifies its hash.
    pub(crate) fn take_assembled(
        &mut self,
        active: &mut ActiveCatchup,
    ) -> Result<Option<InlineSnapshot>, WireError> {
        let whole = self.incoming.take_if(|it| it.assembled.is_some() && it.reader.is_complete());
        let Some(IncomingTransfer { reader, assembled: Some(data), .. }) = whole.map(|it| *it)
        else {
            return Ok(None);
        };
        let (head, _) = reader.finish()?;
        active.phase = Phase::Snapshot(head.last_index);
        let position = Position { index: head.last_index, term: head.last_term };
        Ok(Some(InlineSnapshot { position, peer_state: head.peer_state, data: data.freeze() }))
    }

    /// Discards an invalid snapshot. It is requested again once the catchup has stalled.
    fn discard_incoming(&mut self, out: &mut Outbox) {
        self.incoming = None;
        out.write(self.group, LogChange::DropSnapshotParts);
    }

    /// Handles completed writes. Returns whether they include received chunks.
    pub(crate) fn incoming_written(&mut self, through: WriteId) -> bool {
        let Some(incoming) = &mut self.incoming else { return false };
        let before = incoming.durable;
        while let Some((_, end)) = incoming.writing.pop_front_if(|(id, _)| *id <= through) {
            incoming.durable = end;
        }
        incoming.durable > before
    }

    /// Starts the readback once the entire file is durable.
    pub(crate) fn verify_incoming(
        &mut self,
        env: &mut Env<'_>,
        active: &mut ActiveCatchup,
    ) -> Option<Effect> {
        let is_free = !self.is_busy() && self.receives_chunks(active);
        let incoming = self.incoming.take_if(|it| is_free && it.durable == it.id.length)?;
        let IncomingTransfer { id, reader, .. } = *incoming;
        match peer_state_of(reader, &id, env.limits) {
            Ok(peer_state) => {
                let readback = ReadbackCheck::new(id, peer_state, Origin::Leader, WriteId::ZERO);
                self.task = SnapshotTask::Verifying(Box::new(readback));
                if let Some(failure) = self.read_back(env) {
                    return Some(failure);
                }
                self.keep_alive(env, active);
            }
            Err(what) => {
                self.discard_incoming(env.out);
                let what = format!("snapshot {} does not match the offer: {what}", id.index);
                env.out.report(self.group, Report::Catchup(what));
            }
        }
        None
    }

    /// Discards a received snapshot that failed the readback, so that it is fetched again.
    pub(crate) fn discard_unverified(&mut self, out: &mut Outbox) {
        if self.verifies_incoming() {
            self.stop_verifying_incoming();
            self.discard_incoming(out);
        }
    }

    /// Whether chunks are being requested and received.
    pub(crate) fn receives_chunks(&self, active: &ActiveCatchup) -> bool {
        self.incoming.is_some() && matches!(active.phase, Phase::Chunks(_))
    }

    /// Suspends the transfer when a catchup ends or is cancelled. The chunks received so far are
    /// kept for the next catchup.
    pub(crate) fn stop_receiving(&mut self, commit: Index) {
        self.stop_verifying_incoming();
        self.incoming.take_if(|incoming| incoming.id.index <= commit);
        if let Some(incoming) = &mut self.incoming {
            incoming.resume(incoming.part);
        }
    }

    fn stop_verifying_incoming(&mut self) {
        if self.verifies_incoming() {
            self.task = SnapshotTask::Idle;
            self.loads.cancel(|load| *load == Load::Readback);
        }
    }

    /// The bytes of a chunked transfer that have arrived, and their total.
    pub(crate) fn received_bytes(&self) -> (u64, u64) {
        let verified = self.file_in_readback().map_or(0, |id| id.length);
        self.incoming.as_ref().map_or((verified, verified), |it| (it.reader.read(), it.id.length))
    }
}

/// Returns the peer state of a fully received file, if it is the file that was offered.
fn peer_state_of(file: SnapshotReader, id: &SnapshotId, limits: &Limits) -> Result<Bytes, String> {
    let (head, seal) = file.finish().map_err(|error| format!("{error}"))?;
    if (head.last_index, head.last_term, seal) != (id.index, id.term, id.seal) {
        return Err(format!("the file covers index {}", head.last_index));
    }
    PeerState::decode(&head.peer_state, limits).map_err(|error| format!("{error}"))?;
    Ok(head.peer_state)
}
