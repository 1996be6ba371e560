//! Encodes a meta snapshot a few assignments at a time, and checks that each can be read back.

use alloc::vec::Vec;

use bytes::Bytes;

use super::{FORMAT, MetaSnapshot, check_memory, memory_of_lists, write_consumer, write_stream};
use crate::limits::Limits;
use crate::wire::codec::go_json::{self, Framing};
use crate::wire::codec::s2;
use crate::wire::error::{Fault, WireError};
use crate::wire::{ConsumerAssignment, StreamAssignment};

/// The bytes of JSON at which the writer compresses what it has.
const PIECE: usize = 256 << 10;

/// Builds the same document as [`MetaSnapshot::encode`].
#[derive(Debug, Default)]
pub(crate) struct MetaSnapshotWriter {
    /// The compressed start of the document, and the rest of it.
    pieces: Vec<u8>,
    rest: Vec<u8>,
    /// The document's length, and the memory that decoding it takes.
    length: u64,
    memory: u64,
}

impl MetaSnapshotWriter {
    /// Adds a stream with some of its consumers. If it takes several calls, `begins` marks the first
    /// and `ends` the last, and each has a consumer.
    ///
    /// # Errors
    /// [`MetaSnapshot::decode`] would fail.
    pub(crate) fn add<'a>(
        &mut self,
        stream: &StreamAssignment,
        consumers: impl Iterator<Item = &'a ConsumerAssignment>,
        (begins, ends): (bool, bool),
        limits: &Limits,
    ) -> Result<(), WireError> {
        let mut json = write_stream(stream, &[]);
        // The lengths of a document of this stream alone, before and after its consumers.
        let (mut head, mut tail) = (1, 1);
        if !(begins && ends) {
            let (whole, newer) =
                (go_json::encoded_len(Framing::Bare, &json), core::mem::take(&mut json.newer));
            let before = go_json::encoded_len(Framing::Bare, &json) - b"]}".len();
            head += if begins { 0 } else { before };
            tail += if ends { 0 } else { whole - before };
            json.newer = newer;
        }
        json.consumers = consumers.map(write_consumer).collect();
        let alone = go_json::to_bytes(Framing::Bare, &[json]);
        MetaSnapshot::from_document(&alone, limits)?;
        self.memory = self.memory.saturating_add(memory_of_lists(&alone));
        self.push(if self.length == 0 { b"[" } else { b"," });
        self.push(&alone[head..alone.len() - tail]);
        Ok(())
    }

    fn push(&mut self, json: &[u8]) {
        self.length += json.len() as u64;
        self.rest.extend_from_slice(json);
        if self.rest.len() >= PIECE {
            s2::append_pieces(&self.rest, &mut self.pieces);
            self.rest.clear();
        }
    }

    /// Returns the snapshot.
    ///
    /// # Errors
    /// It is too large for [`MetaSnapshot::decode`].
    pub(crate) fn finish(mut self, limits: &Limits) -> Result<Bytes, WireError> {
        if self.length == 0 {
            return Ok(Bytes::new());
        }
        self.push(b"]");
        let (found, limit) = (self.length, limits.decompressed.get().min(u32::MAX.into()));
        if found > limit {
            let fault = Fault::TooLarge { limit, found };
            return Err(WireError { format: FORMAT, field: "document", offset: 0, fault });
        }
        check_memory(self.memory, limits)?;
        let mut block = Vec::new();
        crate::wire::codec::varint::put(&mut block, self.length);
        block.append(&mut self.pieces);
        s2::append_pieces(&self.rest, &mut block);
        Ok(block.into())
    }
}
