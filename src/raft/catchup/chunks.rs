//! Sends a large snapshot to a jetwake follower. The leader offers the snapshot, and the follower
//! requests it chunk by chunk, which provides flow control. Records follow once the follower has
//! it.
//!
//! nats-server accepts a snapshot only as a single message. A follower signals support for chunks
//! through the name of its inbox.

use alloc::format;

use bytes::Bytes;

use super::leader::CatchupSender;
use crate::command::Report;
use crate::ids::{GroupName, Index};
use crate::raft::snapshot::{Effect, InlineSnapshot};
use crate::raft::{Load, Position};
use crate::wire::{SnapshotId, TransferMessage};

/// Maximum concurrent chunk reads for one follower, and so the maximum that a follower requests.
pub(crate) const MAX_CHUNK_READS: usize = 16;

/// A snapshot that was offered to a follower and has not been fully transferred.
#[derive(Clone, Debug)]
pub(super) struct OutgoingTransfer {
    pub(super) snapshot: SnapshotId,
    /// The follower's last record.
    pub(super) from: Index,
    /// The number of chunks being read.
    pub(super) reading: usize,
    /// The file, if the chunks are not read from the disk.
    pub(super) file: Option<Bytes>,
}

impl OutgoingTransfer {
    /// The transfer of a snapshot in memory to a follower whose log ends at `from`.
    pub(super) fn from_memory(
        snapshot: &InlineSnapshot,
        group: &GroupName,
        from: Index,
    ) -> Option<Self> {
        let (file, Position { index, term }) = (snapshot.encode(group), snapshot.position);
        let id = SnapshotId { index, term, length: file.len() as u64, seal: *file.last_chunk()? };
        Some(Self { snapshot: id, from, reading: 0, file: Some(file) })
    }
}

impl CatchupSender<'_, '_> {
    pub(super) fn offer(&self, snapshot: SnapshotId) -> Bytes {
        let part = self.env.chunk_size();
        self.env.view.transfer(snapshot, TransferMessage::Offer { part })
    }

    /// Handles a follower's request for a chunk of the offered snapshot.
    pub(crate) fn load_chunk(&mut self, id: SnapshotId, offset: u64, bytes: u64) -> Option<Effect> {
        let (newest, max) = (self.snapshots.newest_on_disk(), self.env.chunk_size());
        let session = self.progress.session.as_mut()?;
        session.extend_deadline(self.env);
        if session.queued() >= max.saturating_mul(MAX_CHUNK_READS as u64) {
            // No follower awaits that much, so this request repeats one whose chunk still waits.
            return None;
        }
        let transfer = session.transfer.as_mut()?;
        let bytes = bytes.min(max).min(id.length.saturating_sub(offset));
        let newest = if transfer.file.is_some() { Some(transfer.snapshot) } else { newest };
        if Some(id) != newest {
            let (inbox, offered, from) = (session.inbox.clone(), transfer.snapshot, transfer.from);
            if Some(offered) != newest {
                // The new snapshot may be small enough for a single message.
                return self.start(from, inbox);
            }
            self.send(self.offer(offered));
        } else if let Some(file) = transfer.file.as_ref().filter(|_| bytes > 0) {
            // The range lies within the file, whose length is that of the id.
            let bytes = file.slice(offset as usize..(offset + bytes) as usize);
            self.send(self.env.view.transfer(id, TransferMessage::Part { offset, bytes }));
        } else if bytes > 0 && transfer.reading < MAX_CHUNK_READS {
            transfer.reading += 1;
            let purpose = Load::CatchupChunk { peer: self.peer, snapshot: id, offset };
            self.loads.chunk(self.env, offset, bytes, purpose);
        }
        None
    }

    /// Sends a chunk that was read for a follower.
    pub(crate) fn send_chunk(
        &mut self,
        id: SnapshotId,
        offset: u64,
        bytes: Bytes,
    ) -> Option<Effect> {
        let newest = self.snapshots.newest_on_disk();
        let session = self.progress.session.as_mut()?;
        session.extend_deadline(self.env);
        let transfer = session.transfer.as_mut()?;
        transfer.reading = transfer.reading.saturating_sub(1);
        // The bytes may belong to a newer snapshot, which is offered when the follower repeats its
        // request.
        if Some(id) != newest || transfer.snapshot != id {
            return None;
        }
        if bytes.is_empty() {
            let what = format!("the file ends before byte {offset}");
            return Some(Effect::corrupt(id.index, what));
        }
        let body = TransferMessage::Part { offset, bytes };
        self.send(self.env.view.transfer(id, body));
        None
    }

    /// Reports that a follower without chunk support needs a snapshot too large for one message.
    pub(super) fn report_too_large(&mut self, index: Index) {
        let peer = self.peer;
        let what = format!(
            "cannot send the snapshot at index {index} to {peer}: it exceeds the message limit, \
             and the peer does not support chunks"
        );
        self.env.out.report(self.env.view.group, Report::Catchup(what));
    }
}
