//! The open segments, and the blocks and tables that were read last. All read threads share them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use jetwake::command::Place;

use crate::blocks::Table;
use crate::segment::{Extent, Position};
use crate::volume::File;

/// The number of whole blocks, which serve consecutive reads.
const MAX_BLOCKS: usize = 16;
/// Maximum bytes of tables, which serve reads of single messages.
const MAX_TABLE_BYTES: usize = 4 << 20;

/// A verified block.
pub(crate) struct Contents {
    pub(crate) extents: [Extent; 2],
    pub(crate) data: Bytes,
    pub(crate) places: Vec<Place>,
}

#[derive(Default)]
pub(crate) struct Cache {
    files: BTreeMap<u32, Arc<dyn File>>,
    /// Newest first.
    blocks: VecDeque<Arc<Contents>>,
    tables: BTreeMap<Position, Arc<Table>>,
    /// Each insertion of a table and its bytes, which count until it leaves this queue.
    order: VecDeque<(Position, usize)>,
    table_bytes: usize,
}

impl Cache {
    pub(crate) fn file(&self, segment: u32) -> Option<Arc<dyn File>> {
        self.files.get(&segment).cloned()
    }

    /// Keeps a file open, among at most `max`.
    pub(crate) fn keep_file(&mut self, segment: u32, file: Arc<dyn File>, max: usize) {
        if self.files.len() >= max {
            self.files.pop_first();
        }
        self.files.insert(segment, file);
    }

    pub(crate) fn close_files(&mut self) {
        self.files.clear();
    }

    pub(crate) fn block(&mut self, extents: [Extent; 2]) -> Option<Arc<Contents>> {
        let at = self.blocks.iter().position(|contents| contents.extents == extents)?;
        self.blocks.remove(at).inspect(|contents| self.blocks.push_front(contents.clone()))
    }

    pub(crate) fn keep_block(&mut self, contents: Arc<Contents>) {
        self.blocks.truncate(MAX_BLOCKS - 1);
        self.blocks.push_front(contents);
    }

    pub(crate) fn table(&self, extent: Extent) -> Option<Arc<Table>> {
        self.tables.get(&extent.position()).cloned()
    }

    pub(crate) fn keep_table(&mut self, extent: Extent, table: Arc<Table>) {
        self.table_bytes += table.bytes();
        self.order.push_back((extent.position(), table.bytes()));
        self.tables.insert(extent.position(), table);
        while let Some((at, bytes)) =
            self.order.pop_front_if(|_| self.table_bytes > MAX_TABLE_BYTES)
        {
            self.tables.remove(&at);
            self.table_bytes -= bytes;
        }
    }

    /// Closes a segment's file, and drops its blocks. A table has no content of a message.
    pub(crate) fn forget(&mut self, segment: u32) {
        self.files.remove(&segment);
        self.blocks.retain(|contents| contents.extents[0].segment != segment);
    }
}
