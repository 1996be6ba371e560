//! A snapshot file in the making: its data is gathered while it is small, and goes to the disk in
//! parts, with a running hash, once it is not.

use alloc::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::command::LogChange;
use crate::ids::{GroupId, GroupName, WriteId};
use crate::outbox::Outbox;
use crate::raft::Position;
use crate::wire::{SnapshotHash, SnapshotHead, SnapshotSeal};

/// A snapshot file that the disk has, and the core has not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::raft) struct StoredFile {
    /// How many bytes it has.
    pub(in crate::raft) length: u64,
    /// What it ends with.
    pub(in crate::raft) seal: SnapshotSeal,
}

/// A file that is being made.
#[derive(Debug)]
pub(in crate::raft) struct ChunkedWriter {
    head: SnapshotHead,
    hash: SnapshotHash,
    /// What is to be the next part; all of the data while nothing was handed to the disk.
    buffer: BytesMut,
    /// Bytes of data that were taken.
    data: u64,
    /// Bytes of the file that were handed to the disk.
    submitted: u64,
    /// Parts that are not on disk, and the bytes of data up to the end of each.
    writing: VecDeque<(WriteId, u64)>,
    /// Bytes of data on disk.
    durable: u64,
}

impl ChunkedWriter {
    pub(in crate::raft) fn new(group: &GroupName, position: Position, peer_state: Bytes) -> Self {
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
    pub(in crate::raft) const fn data(&self) -> u64 {
        self.data
    }

    /// Bytes that were handed to the disk and are not on it.
    pub(in crate::raft) fn in_flight(&self) -> u64 {
        self.writing.back().map_or(0, |(_, data)| data - self.durable)
    }

    /// Whether any of it lies on the disk.
    pub(in crate::raft) const fn on_disk(&self) -> bool {
        self.submitted > 0
    }

    /// Takes the next bytes of the data. What is more than `part` bytes in all goes to the disk, in
    /// parts of so many.
    pub(in crate::raft) fn take(
        &mut self,
        group: GroupId,
        bytes: &Bytes,
        part: usize,
        out: &mut Outbox,
    ) {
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

    /// Hands bytes of the file to the disk; with them, so many bytes of the data are there.
    fn write(&mut self, group: GroupId, part: Bytes, data: u64, out: &mut Outbox) {
        self.hash.append(&part);
        let (offset, bytes) = (self.submitted, part.len() as u64);
        let id = out.write(group, LogChange::SnapshotPart { offset, part });
        self.submitted += bytes;
        self.writing.push_back((id, data));
    }

    /// Writes up to this one are on disk; how many bytes of data that makes, if it makes more.
    pub(in crate::raft) fn written(&mut self, through: WriteId) -> Option<u64> {
        let before = self.durable;
        while let Some((id, data)) = self.writing.front().copied()
            && id <= through
        {
            self.writing.pop_front();
            self.durable = data;
        }
        (self.durable > before).then_some(self.durable)
    }

    /// All data was taken: what is left goes to the disk with the hash, if anything is there.
    pub(in crate::raft) fn finish(mut self, group: GroupId, out: &mut Outbox) -> WriteOutcome {
        let rest = core::mem::take(&mut self.buffer).freeze();
        let Self { head: SnapshotHead { last_term, last_index, .. }, data, .. } = self;
        let position = Position { index: last_index, term: last_term };
        if !self.on_disk() {
            return WriteOutcome::InMemory {
                position,
                peer_state: self.head.peer_state,
                data: rest,
            };
        }
        if !rest.is_empty() {
            self.write(group, rest, data, out);
        }
        let Self { head: SnapshotHead { peer_state, .. }, hash, submitted: offset, .. } = self;
        let seal = hash.seal();
        let part = Bytes::copy_from_slice(&seal);
        let length = offset + part.len() as u64;
        let last = out.write(group, LogChange::SnapshotPart { offset, part });
        WriteOutcome::OnDisk { position, peer_state, stored: StoredFile { length, seal }, last }
    }
}

/// What came of it.
#[derive(Debug)]
pub(in crate::raft) enum WriteOutcome {
    /// It is small.
    InMemory { position: Position, peer_state: Bytes, data: Bytes },
    /// It lies on the disk when this last write does.
    OnDisk { position: Position, peer_state: Bytes, stored: StoredFile, last: WriteId },
}
