//! What the index keeps of rows that the driver has, and the encoding of those rows.
//!
//! A page outlives its node only with a [saved index](super::saved), whose version covers it.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::rows::{Column, Rows};

/// The number of changed links at which a page is read, to apply them.
const MAX_LINKS: usize = 256;

/// The description of a page.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Page {
    /// The number of rows, which are the first of their chunk.
    pub(super) rows: u16,
    /// The number of messages among them.
    pub(super) messages: u16,
    /// The offsets of the first and the last message, and their timestamps. The timestamps of the
    /// others lie in between.
    pub(super) ends: [u16; 2],
    pub(super) times: [i64; 2],
    pub(super) max_size: u32,
    pub(super) checksum: u64,
    /// The changes to the rows since the page was written, in order.
    pub(super) links: Vec<(u16, Column, u64)>,
}

/// Encodes rows, and returns the checksum too.
pub(super) fn encode(rows: &Rows) -> Option<(Bytes, u64)> {
    let bytes = postcard::to_vec(rows).ok()?;
    let checksum = XxHash3_64::oneshot(&bytes);
    Some((bytes.into(), checksum))
}

impl Page {
    /// The earliest and the latest possible timestamp of a message.
    pub(super) fn times_at(&self, offset: usize) -> (i64, i64) {
        let end = self.ends.iter().position(|end| usize::from(*end) == offset);
        end.map_or(self.times.into(), |end| (self.times[end], self.times[end]))
    }

    /// Records a change. Returns whether there are so many that the page should be read.
    pub(super) fn set(&mut self, row: usize, column: Column, value: u64) -> bool {
        self.links.push((row as u16, column, value));
        self.links.len() >= MAX_LINKS
    }

    /// The current rows, or `None` if these are not the bytes that were written.
    pub(super) fn decode(&self, bytes: &[u8]) -> Option<Rows> {
        let bytes = Some(bytes).filter(|bytes| XxHash3_64::oneshot(bytes) == self.checksum)?;
        let mut rows: Rows = postcard::from_bytes(bytes).ok()?;
        for (row, column, value) in &self.links {
            rows.set((*row).into(), *column, *value);
        }
        Some(rows)
    }
}
