//! The layout of a segment file: a sequence of batches, which all groups share.
//!
//! ```text
//! header | header | data | changes | changes
//! ```
//!
//! The data are records, messages and snapshots. The changes say what they are, and hold their
//! checksums. Corrupt data therefore affects only its own group. The header and the changes concern
//! all groups, and so are written twice.

use bytes::{Buf, BufMut};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

pub(crate) const MAGIC: &[u8; 4] = b"jwb3";
/// Size of one copy of a batch's header, in bytes.
pub(crate) const HEADER: usize = 45;
/// The offset of a batch's data from the start of the batch.
pub(crate) const DATA: u64 = 2 * HEADER as u64;

/// The name of a segment's file.
pub(crate) fn name(segment: u32) -> String {
    format!("{segment:010}.seg")
}

/// The number of the segment with this file name.
pub(crate) fn number(file: &str) -> Option<u32> {
    file.strip_suffix(".seg")?.parse().ok().filter(|number| name(*number) == file)
}

/// The random seed of a directory's checksums. Clients do not know it, so they can neither imitate
/// a batch inside a message, nor make two records with one checksum.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Seed(pub(crate) u64);

impl Seed {
    pub(crate) fn sum(self, bytes: &[u8]) -> u64 {
        XxHash3_64::oneshot_with_seed(self.0, bytes)
    }
}

/// A place in the sequence of segments. Segments are numbered from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) segment: u32,
    pub(crate) offset: u64,
}

/// The location of a piece of data, and its length and checksum before any [encoding](crate::codec).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredExtent", into = "StoredExtent")]
pub(crate) struct Extent {
    pub(crate) segment: u32,
    pub(crate) offset: u64,
    pub(crate) length: u32,
    /// The length of the compressed or encrypted form, or zero if the data is stored as it is.
    pub(crate) encoded: u32,
    pub(crate) sum: u64,
}

/// Both lengths share one varint, so an extent of plain data has the bytes that it has in format 3.
type StoredExtent = (u32, u64, u64, u64);

impl From<Extent> for StoredExtent {
    fn from(Extent { segment, offset, length, encoded, sum }: Extent) -> Self {
        (segment, offset, u64::from(encoded) << 32 | u64::from(length), sum)
    }
}

impl From<StoredExtent> for Extent {
    fn from((segment, offset, lengths, sum): StoredExtent) -> Self {
        Self { segment, offset, length: lengths as u32, encoded: (lengths >> 32) as u32, sum }
    }
}

impl Extent {
    /// Stands for data that is known to be lost. Reading it fails.
    pub(crate) const LOST: Self = Self { segment: 0, offset: 0, length: 0, encoded: 0, sum: 0 };

    /// The bytes that the data takes in its segment.
    pub(crate) const fn stored(&self) -> u32 {
        if self.encoded == 0 { self.length } else { self.encoded }
    }

    pub(crate) const fn position(&self) -> Position {
        Position { segment: self.segment, offset: self.offset }
    }

    /// Whether this extent holds these bytes.
    pub(crate) fn holds(&self, bytes: &[u8], seed: Seed) -> bool {
        self.length as usize == bytes.len() && self.sum == seed.sum(bytes)
    }
}

/// The header of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    /// Whether the next batch is at the start of the next segment.
    pub(crate) last: bool,
    /// The length of the data.
    pub(crate) data: u64,
    /// The length of one copy of the changes.
    pub(crate) changes: u64,
    /// The checksum of the changes.
    pub(crate) sum: u64,
    /// The bytes of this segment that were durable when the batch was written.
    pub(crate) synced: u64,
}

impl Header {
    /// The length of the whole batch.
    pub(crate) const fn length(&self) -> u64 {
        DATA.saturating_add(self.data).saturating_add(self.changes.saturating_mul(2))
    }

    /// The checksum covers the batch's position, so a batch in another place is invalid.
    pub(crate) fn encode(&self, at: Position, seed: Seed) -> [u8; HEADER] {
        let mut summed = [0; 12 + HEADER];
        let mut out = &mut summed[..];
        out.put_u32_le(at.segment);
        out.put_u64_le(at.offset);
        out.put_slice(MAGIC);
        out.put_u8(self.last.into());
        for number in [self.data, self.changes, self.sum, self.synced] {
            out.put_u64_le(number);
        }
        let (fields, sum) = summed.split_at_mut(12 + HEADER - 8);
        sum.copy_from_slice(&seed.sum(fields).to_le_bytes());
        let mut header = [0; HEADER];
        header.copy_from_slice(&summed[12..]);
        header
    }

    /// Decodes the header at the start of `bytes`, if it is valid for a batch at `at`.
    pub(crate) fn decode(bytes: &[u8], at: Position, seed: Seed) -> Option<Self> {
        let bytes = bytes.first_chunk::<HEADER>()?;
        let mut fields = bytes.strip_prefix(MAGIC)?;
        let last = fields.get_u8() == 1;
        let [data, changes, sum, synced] = [(); 4].map(|()| fields.get_u64_le());
        let header = Self { last, data, changes, sum, synced };
        (header.encode(at, seed) == *bytes).then_some(header)
    }
}
