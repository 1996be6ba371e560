//! A leader's large snapshot for a follower of this kind: offered, and handed out part by part as the
//! follower asks. A follower's asking is its flow control; records follow when it has the snapshot.
//!
//! Servers of another kind take a snapshot in one message alone. Who takes parts says so by the
//! inbox at which it waits.

use alloc::format;

use bytes::Bytes;

use super::Body;
use crate::command::{Report, SnapshotFile};
use crate::ids::{ByteCount, Index, PeerId};
use crate::raft::catchup::leader::{Load, session_of};
use crate::raft::{Context, DropReason, Raft, State, send_to};
use crate::subject::Subject;
use crate::wire::{SnapshotId, SnapshotTransfer, TransferSays};

/// Parts that are read for one follower at the same time; it asks for no more.
pub(in crate::raft) const MAX_CHUNK_READS: usize = 16;

/// A snapshot that a follower was offered, and does not have yet.
#[derive(Clone, Copy, Debug)]
pub(in crate::raft) struct OutgoingTransfer {
    snapshot: SnapshotId,
    /// Where its log ends.
    from: Index,
    /// How many parts are being read.
    reading: usize,
}

impl OutgoingTransfer {
    pub(in crate::raft) const fn new(snapshot: SnapshotId, from: Index) -> Self {
        Self { snapshot, from, reading: 0 }
    }

    /// Whether who has this record has the snapshot.
    pub(in crate::raft) fn is_done(&self, index: Index) -> bool {
        index >= self.snapshot.index
    }

    /// Whether the disk reads a part of it.
    pub(in crate::raft) const fn is_reading(&self) -> bool {
        self.reading > 0
    }
}

impl Raft {
    /// The newest snapshot, if it lies on the disk alone: what a load would read.
    pub(in crate::raft) fn newest_on_disk(&self) -> Option<SnapshotId> {
        let newest = self.newest_snapshot()?;
        let Body::OnDisk(stored) = &newest.body else { return None };
        let (index, term) = (newest.position.index, newest.position.term);
        Some(SnapshotId { index, term, length: stored.length, seal: stored.seal })
    }

    pub(in crate::raft) fn offer(
        &self,
        context: &mut Context<'_>,
        peer: PeerId,
        inbox: &Subject,
        snapshot: SnapshotId,
    ) {
        let part = self.chunk_size(context.limits) as u64;
        self.send_transfer(context, peer, inbox, snapshot, TransferSays::Offer { part });
    }

    fn send_transfer(
        &self,
        context: &mut Context<'_>,
        peer: PeerId,
        inbox: &Subject,
        snapshot: SnapshotId,
        says: TransferSays,
    ) {
        let message = SnapshotTransfer { sender: self.me, term: self.term, snapshot, says };
        let reply = Some(self.subjects.catchup_progress.clone());
        context.out.push(send_to(peer, inbox.clone(), reply, message.to_bytes()));
    }

    /// A follower asks for a part of the snapshot that it was offered.
    pub(in crate::raft) fn handle_chunk_request(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        payload: &Bytes,
    ) -> Result<(), DropReason> {
        let SnapshotTransfer { sender, term, snapshot, says } = SnapshotTransfer::decode(payload)?;
        let peer = self.check_follower(from, sender)?;
        let (newest, max) = (self.newest_on_disk(), self.chunk_size(context.limits) as u64);
        let State::Leader(leader) = &mut self.state else { return Ok(()) };
        let TransferSays::Ask { offset, bytes } = says else { return Ok(()) };
        if term != self.term {
            return Ok(());
        }
        let progress = leader.peers.entry(peer).or_default();
        progress.last_contact = Some(context.now);
        let Some(session) = &mut progress.session else { return Ok(()) };
        session.extend_deadline(context);
        let Some(transfer) = &mut session.transfer else { return Ok(()) };
        if Some(snapshot) != newest {
            return self.offer_newer(context, peer, newest);
        }
        let bytes = bytes.min(max).min(snapshot.length.saturating_sub(offset));
        if bytes == 0 || transfer.reading >= MAX_CHUNK_READS {
            return Ok(());
        }
        transfer.reading += 1;
        let (file, bytes) = (SnapshotFile::Current, ByteCount::new(bytes));
        let load = context.out.load_snapshot(self.group, file, offset, bytes);
        self.loads.insert(load, Load::CatchupChunk { peer, snapshot, offset });
        Ok(())
    }

    /// It asks for one that is gone.
    fn offer_newer(
        &mut self,
        context: &mut Context<'_>,
        peer: PeerId,
        newest: Option<SnapshotId>,
    ) -> Result<(), DropReason> {
        let State::Leader(leader) = &mut self.state else { return Ok(()) };
        let Some(session) = session_of(leader, peer) else { return Ok(()) };
        let inbox = session.inbox.clone();
        let Some(OutgoingTransfer { snapshot: id, from, .. }) = session.transfer else {
            return Ok(());
        };
        match newest {
            Some(newest) if id == newest => self.offer(context, peer, &inbox, newest),
            // The new one may be small.
            _ => self.start_session(context, peer, from, inbox),
        }
        Ok(())
    }

    /// A part that was read for a follower.
    pub(in crate::raft) fn send_chunk(
        &mut self,
        context: &mut Context<'_>,
        (peer, snapshot, offset): (PeerId, SnapshotId, u64),
        bytes: Bytes,
    ) {
        let newest = self.newest_on_disk();
        let State::Leader(leader) = &mut self.state else { return };
        let Some(session) = session_of(leader, peer) else { return };
        session.extend_deadline(context);
        let inbox = session.inbox.clone();
        let Some(transfer) = &mut session.transfer else { return };
        transfer.reading = transfer.reading.saturating_sub(1);
        // What was read may be bytes of a newer one, which is offered when this one is asked for again.
        if Some(snapshot) != newest || transfer.snapshot != snapshot {
            return;
        }
        if bytes.is_empty() {
            let what = format!("it ends before byte {offset}");
            self.halt_on_corrupt_snapshot(context, snapshot.index, &what);
        } else {
            let says = TransferSays::Part { offset, bytes };
            self.send_transfer(context, peer, &inbox, snapshot, says);
        }
    }

    /// A server of another kind lacks what only a large snapshot covers.
    pub(in crate::raft) fn report_snapshot_too_large(
        &self,
        context: &mut Context<'_>,
        peer: PeerId,
        index: Index,
    ) {
        let what = format!(
            "{peer} needs the snapshot of {index}, which is larger than a message may be, and takes \
             no parts"
        );
        context.out.report(self.group, Report::Catchup(what));
    }
}
