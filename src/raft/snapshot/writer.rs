//! Writes a snapshot file. The data is buffered while it is small; once it is large, it is written
//! in chunks with a running hash.

use alloc::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use super::InlineSnapshot;
use crate::command::LogChange;
use crate::ids::{GroupId, GroupName, WriteId};
use crate::internal::outbox::Outbox;
use crate::raft::Position;
use crate::wire::{SnapshotHash, SnapshotHead, SnapshotId, SnapshotSeal};

/// A snapshot file that is on disk and not in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredFile {
    /// The length of the file in bytes.
    pub(crate) length: u64,
    /// The hash at the end of the file.
    pub(crate) seal: SnapshotSeal,
}

/// A snapshot file that is being written.
#[derive(Debug)]
pub(crate) struct ChunkedWriter {
    head: SnapshotHead,
    hash: SnapshotHash,
    /// The next chunk, or all the data as long as nothing has been submitted to the disk.
    buffer: BytesMut,
    /// Bytes of data accepted so far.
    data: u64,
    /// Bytes of the file submitted to the disk.
    submitted: u64,
    /// The chunk writes that are not durable yet, each with the bytes of data up to its end.
    writing: VecDeque<(WriteId, u64)>,
    /// Bytes of data on disk.
    durable: u64,
}

impl ChunkedWriter {
    pub(crate) fn new(group: &GroupName, position: Position, peer_state: Bytes) -> Self {
        let (last_term, last_index) = (position.term, position.index);
        Self {
            head: SnapshotHead { last_term, last_index, peer_state },
            hash: SnapshotHash::new(group),
            buffer: BytesMut::new(),
            data: 0,
            submitted: 0,
            writing: VecDeque::new(),
            durable: 0,
        }
    }

    /// Bytes of data so far.
    pub(crate) const fn data(&self) -> u64 {
        self.data
    }

    /// Bytes of the file besides the data.
    pub(crate) const fn overhead(&self) -> u64 {
        (crate::wire::RaftSnapshot::LEN_MIN + self.head.peer_state.len()) as u64
    }

    /// Bytes submitted to the disk that are not durable yet.
    pub(crate) fn in_flight(&self) -> u64 {
        self.writing.back().map_or(0, |(_, data)| data - self.durable)
    }

    /// Whether any of the file has been submitted to the disk.
    pub(crate) const fn on_disk(&self) -> bool {
        self.submitted > 0
    }

    /// Appends data. Once the total exceeds `part` bytes, it is written in chunks of that size.
    pub(crate) fn take(&mut self, group: GroupId, bytes: &Bytes, part: usize, out: &mut Outbox) {
        self.data += bytes.len() as u64;
        let small = self.buffer.len() + bytes.len() <= part;
        if small && !self.on_disk() {
            self.buffer.extend_from_slice(bytes);
            return;
        }
        if !self.on_disk() {
            let head = self.head.to_bytes();
            self.write(group, head, 0, out);
        }
        let mut left = bytes.clone();
        while self.buffer.len() + left.len() >= part {
            let next = match self.buffer.is_empty() {
                true => left.split_to(part),
                false => {
                    let capacity = part.saturating_sub(self.buffer.len());
                    self.buffer.extend_from_slice(&left.split_to(capacity));
                    self.buffer.split_to(part).freeze()
                }
            };
            let covered = self.data - (self.buffer.len() + left.len()) as u64;
            self.write(group, next, covered, out);
        }
        self.buffer.extend_from_slice(&left);
    }

    /// Submits a chunk of the file. `data` is the total bytes of data up to the end of that chunk.
    fn write(&mut self, group: GroupId, part: Bytes, data: u64, out: &mut Outbox) {
        self.hash.append(&part);
        let (offset, bytes) = (self.submitted, part.len() as u64);
        let id = out.write(group, LogChange::SnapshotPart { offset, part });
        self.submitted += bytes;
        self.writing.push_back((id, data));
    }

    /// Handles completed writes. Returns the durable bytes of data, if they increased.
    pub(crate) fn written(&mut self, through: WriteId) -> Option<u64> {
        let before = self.durable;
        while let Some((_, data)) = self.writing.pop_front_if(|(id, _)| *id <= through) {
            self.durable = data;
        }
        (self.durable > before).then_some(self.durable)
    }

    /// Finishes the snapshot. If it is being written in chunks, submits the remaining data and the
    /// hash.
    pub(crate) fn finish(mut self, group: GroupId, out: &mut Outbox) -> WriteOutcome {
        let rest = core::mem::take(&mut self.buffer).freeze();
        let Self { head: SnapshotHead { last_term, last_index, .. }, data, .. } = self;
        let position = Position { index: last_index, term: last_term };
        if !self.on_disk() {
            let peer_state = self.head.peer_state;
            return WriteOutcome::InMemory(InlineSnapshot { position, peer_state, data: rest });
        }
        if !rest.is_empty() {
            self.write(group, rest, data, out);
        }
        let Self { head: SnapshotHead { peer_state, .. }, hash, submitted: offset, .. } = self;
        let seal = hash.seal();
        let part = Bytes::copy_from_slice(&seal);
        let length = offset + part.len() as u64;
        let last = out.write(group, LogChange::SnapshotPart { offset, part });
        let file = SnapshotId { index: last_index, term: last_term, length, seal };
        WriteOutcome::OnDisk { file, peer_state, last }
    }
}

/// The result of a finished [`ChunkedWriter`].
#[derive(Debug)]
pub(crate) enum WriteOutcome {
    /// The snapshot is small, and nothing was written.
    InMemory(InlineSnapshot),
    /// The snapshot is durable once the write `last` is.
    OnDisk { file: SnapshotId, peer_state: Bytes, last: WriteId },
}
