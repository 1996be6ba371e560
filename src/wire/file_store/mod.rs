//! The files in which nats-server stores a stream. The import reads them from its directory, and a
//! restore from a backup of a release before 2.15.
//!
//! Upstream: `server/filestore.go`.

mod index;
mod record;

use highway::{HighwayHash, HighwayHasher, Key};
use sha2::{Digest, Sha256};

pub use self::index::{End, Index, Span};
pub use self::record::{Record, decode_block, decode_record, is_torn};

/// Under a fuzzer the limits are lower, so that it finds an allocation that ignores them.
#[allow(unexpected_cfgs, reason = "the fuzzer's build sets it")]
pub const FUZZING: bool = cfg!(fuzzing);

/// `HighwayHash-64`, keyed with the SHA-256 of a name.
#[derive(Clone, Copy, Debug)]
pub struct Checksum(Key);

impl Checksum {
    /// The checksum with this name as its key.
    pub fn keyed(name: &str) -> Self {
        let digest = Sha256::digest(name.as_bytes());
        let mut lanes = digest.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        Self(Key(core::array::from_fn(|_| lanes.next().unwrap_or_default())))
    }

    /// The checksum of the records in a block of the stream or Raft group with this name.
    pub fn of_block(name: &str, block: u64) -> Self {
        Self::keyed(&alloc::format!("{name}-{block}"))
    }

    /// The checksum of the concatenated parts.
    pub fn of(&self, parts: &[&[u8]]) -> u64 {
        let mut hasher = HighwayHasher::new(self.0);
        parts.iter().for_each(|part| hasher.append(part));
        hasher.finalize64()
    }

    /// Whether the parts have this checksum. A fuzzer cannot find one, so for it only zero is wrong.
    pub fn confirms(&self, parts: &[&[u8]], sum: u64) -> bool {
        if FUZZING { sum != 0 } else { self.of(parts) == sum }
    }

    /// A file without the checksum at its end, if that is right.
    pub fn strip<'a>(&self, file: &'a [u8]) -> Option<&'a [u8]> {
        let (body, sum) = file.split_last_chunk()?;
        self.confirms(&[body], u64::from_le_bytes(*sum)).then_some(body)
    }
}

/// The unread rest of a file. A read past its end returns `None`.
#[derive(Debug)]
pub struct Cursor<'a>(pub &'a [u8]);

impl<'a> Cursor<'a> {
    /// The next bytes.
    pub fn take(&mut self, length: u64) -> Option<&'a [u8]> {
        self.0.split_off(..usize::try_from(length).ok()?)
    }

    /// A little-endian number of `N` bytes.
    pub fn fixed<const N: usize>(&mut self) -> Option<u64> {
        let bytes = self.take(N as u64)?.iter().rev();
        Some(bytes.fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
    }

    /// An unsigned varint.
    pub fn varint(&mut self) -> Option<u64> {
        let last = self.0.iter().take(10).position(|byte| *byte < 0x80)?;
        let digits = self.take(last as u64 + 1)?.iter().rev();
        Some(digits.fold(0, |sum, digit| sum << 7 | u64::from(digit & 0x7f)))
    }

    /// A varint in the zigzag encoding.
    pub fn signed(&mut self) -> Option<i64> {
        self.varint().map(|it| (it >> 1).cast_signed() ^ -(it & 1).cast_signed())
    }

    /// Bytes that follow their length.
    pub fn text(&mut self) -> Option<&'a [u8]> {
        let length = self.varint()?;
        self.take(length)
    }
}
