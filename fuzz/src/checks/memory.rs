//! No decoder takes more memory than its documentation says, be the input taken or refused.

use allocation_counter::measure;
use bytes::Bytes;

/// Bytes of memory that a decoder may hold at one time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Memory {
    /// Whatever the input is.
    base: u64,
    /// For each byte of the input.
    factor: u64,
}

impl Memory {
    /// Slices of the input: the count of its owners, and no more.
    pub(super) const NONE: Self = Self { base: 64, factor: 0 };
    /// What `Limits::json` states.
    pub(super) const JSON: Self = Self::times(64);
    /// What `SequenceSet::decode` states, 560 bytes for 266 at the worst, rounded up.
    pub(super) const SET: Self = Self { factor: 3, ..Self::NONE };

    /// So many times the input; the first nodes of maps and the text of an error come on top.
    pub(super) const fn times(factor: u64) -> Self {
        Self { base: 4096, factor }
    }

    /// As much, and these bytes besides.
    pub(super) const fn and(self, bytes: u64) -> Self {
        Self { base: self.base + bytes, ..self }
    }

    /// The same decoder, which panics when it takes more.
    pub(super) fn bounds<T>(self, decode: impl Fn(&Bytes) -> T) -> impl Fn(&Bytes) -> T {
        move |input| {
            let mut decoded = None;
            let taken = measure(|| decoded = Some(decode(input))).bytes_max;
            let allowed = self.base + self.factor * input.len() as u64;
            assert!(taken <= allowed, "{} bytes took {taken}, of {allowed} allowed", input.len());
            decoded.expect("what is measured has run")
        }
    }
}
