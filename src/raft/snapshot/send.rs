//! Sends a large snapshot to a jetwake follower. The leader offers the snapshot, and the follower
//! requests it chunk by chunk, which provides flow control. Records follow once the follower has
//! it.
//!
//! nats-server accepts a snapshot only as a single message. A follower signals support for chunks
//! through the name of its inbox.

use alloc::format;

use bytes::Bytes;

use super::Body;
use crate::command::{Report, SnapshotFile};
use crate::ids::{ByteCount, Index, PeerId};
use crate::raft::catchup::leader::{Load, session_of};
use crate::raft::{Context, DropReason, Raft, State, send_to};
use crate::subject::Subject;
use crate::wire::{SnapshotId, SnapshotTransfer, TransferMessage};

/// Maximum concurrent chunk reads for one follower, and so the maximum that a follower requests.
pub(in crate::raft) const MAX_CHUNK_READS: usize = 16;

/// A snapshot that was offered to a follower and has not been fully transferred.
#[derive(Clone, Copy, Debug)]
pub(in crate::raft) struct OutgoingTransfer {
    snapshot: SnapshotId,
    /// The follower's last record.
    from: Index,
    /// The number of chunks being read.
    reading: usize,
}

impl OutgoingTransfer {
    pub(in crate::raft) const fn new(snapshot: SnapshotId, from: Index) -> Self {
        Self { snapshot, from, reading: 0 }
    }

    /// Whether a follower that has reached `index` has the snapshot.
    pub(in crate::raft) fn is_done(&self, index: Index) -> bool {
        index >= self.snapshot.index
    }

    /// Whether a chunk is being read from disk.
    pub(in crate::raft) const fn is_reading(&self) -> bool {
        self.reading > 0
    }
}

impl Raft {
    /// The newest snapshot, if it is only on disk. This is the file that a load would read.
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
        self.send_transfer(context, peer, inbox, snapshot, TransferMessage::Offer { part });
    }

    fn send_transfer(
        &self,
        context: &mut Context<'_>,
        peer: PeerId,
        inbox: &Subject,
        snapshot: SnapshotId,
        says: TransferMessage,
    ) {
        let message = SnapshotTransfer { sender: self.me, term: self.term, snapshot, says };
        let reply = Some(self.subjects.catchup_progress.clone());
        context.out.push(send_to(peer, inbox.clone(), reply, message.to_bytes()));
    }

    /// Handles a follower's request for a chunk of the offered snapshot.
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
        let TransferMessage::Ask { offset, bytes } = says else { return Ok(()) };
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

    /// Handles a request for a snapshot that has been replaced.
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
            // The new snapshot may be small enough for a single message.
            _ => self.start_session(context, peer, from, inbox),
        }
        Ok(())
    }

    /// Sends a chunk that was read for a follower.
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
        // The bytes may belong to a newer snapshot, which is offered when the follower repeats its
        // request.
        if Some(snapshot) != newest || transfer.snapshot != snapshot {
            return;
        }
        if bytes.is_empty() {
            let what = format!("the file ends before byte {offset}");
            self.halt_on_corrupt_snapshot(context, snapshot.index, &what);
        } else {
            let says = TransferMessage::Part { offset, bytes };
            self.send_transfer(context, peer, &inbox, snapshot, says);
        }
    }

    /// Reports that a follower without chunk support needs a snapshot too large for one message.
    pub(in crate::raft) fn report_snapshot_too_large(
        &self,
        context: &mut Context<'_>,
        peer: PeerId,
        index: Index,
    ) {
        let what = format!(
            "cannot send the snapshot at index {index} to {peer}: it exceeds the message limit, \
             and the peer does not support chunks"
        );
        context.out.report(self.group, Report::Catchup(what));
    }
}
