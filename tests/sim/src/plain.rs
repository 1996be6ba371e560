//! The simulator's state machine for plain groups. It keeps the first entry with each message id.

use std::cell::RefCell;

use bytes::Bytes;
use indexmap::IndexMap;
use jetwake::ids::Index;
use rustc_hash::FxBuildHasher;
use serde::{Serialize, Serializer};

use crate::known::Known;
use crate::records::{self, INCARNATION_SHIFT, MessageId};

/// The digest of each entry by its message id, in the order of their first application.
pub(crate) type Entries = IndexMap<MessageId, u64, FxBuildHasher>;

/// The state of a plain group. A crash loses it, and the node then applies the log again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlainMachine {
    applied: Index,
    entries: Entries,
    /// A snapshot that is arriving in parts.
    incoming: Option<(Index, Vec<u8>)>,
}

impl PlainMachine {
    pub const fn applied(&self) -> Index {
        self.applied
    }

    pub const fn entries(&self) -> &Entries {
        &self.entries
    }

    /// Applies a record.
    ///
    /// # Errors
    /// Its index is not after the last applied one.
    pub fn apply(&mut self, index: Index, entries: &[Bytes]) -> Result<(), String> {
        if index <= self.applied {
            return Err(format!("applies {index} after {}", self.applied));
        }
        for entry in entries {
            let id = records::entry_id(entry).unwrap_or_else(|| MessageId::from(&entry[..]));
            self.entries.entry(id).or_insert_with(|| digest(entry));
        }
        self.applied = index;
        Ok(())
    }

    pub fn snapshot(&self) -> Bytes {
        let entries: Vec<_> = self.entries.iter().map(|(id, digest)| (Id(id), digest)).collect();
        let state = (self.applied, entries);
        Bytes::from(postcard::to_vec(&state).expect("plain data has a postcard form"))
    }

    /// Replaces the state by a snapshot.
    ///
    /// # Errors
    /// The snapshot is malformed, has another index, or is older than the state.
    pub fn install(&mut self, index: Index, data: &[u8]) -> Result<(), String> {
        let (applied, entries): (Index, Vec<(&[u8], u64)>) = postcard::from_bytes(data)
            .map_err(|error| format!("applies a snapshot that cannot be read: {error}"))?;
        // A rescue renumbers a state with the first index of its incarnation.
        let applied = if index.get().trailing_zeros() >= INCARNATION_SHIFT {
            index.max(applied)
        } else {
            applied
        };
        if applied != index {
            return Err(format!("applies a snapshot of {applied} as one of {index}"));
        }
        if applied < self.applied {
            return Err(format!("applies a snapshot of {applied} after {}", self.applied));
        }
        let entries = entries.into_iter().map(|(id, digest)| (MessageId::from(id), digest));
        *self = Self { applied, entries: entries.collect(), incoming: None };
        Ok(())
    }

    /// Receives a part of a snapshot, and installs the snapshot after the last one.
    ///
    /// # Errors
    /// The part is out of order or empty, or [`install`](Self::install) fails.
    pub fn take_part(
        &mut self,
        index: Index,
        offset: u64,
        part: &[u8],
        last: bool,
    ) -> Result<(), String> {
        if offset == 0 {
            self.incoming = Some((index, Vec::new()));
        }
        let Some((of, bytes)) = &mut self.incoming else {
            return Err(format!("applies byte {offset} of a snapshot that was not begun"));
        };
        if (*of, bytes.len() as u64) != (index, offset) {
            let have = bytes.len();
            return Err(format!(
                "applies byte {offset} of the snapshot of {index} after {have} bytes of that of {of}"
            ));
        }
        if part.is_empty() && !last {
            return Err("applies an empty part of a snapshot".into());
        }
        bytes.extend_from_slice(part);
        if !last {
            return Ok(());
        }
        let bytes = std::mem::take(bytes);
        self.incoming = None;
        self.install(index, &bytes)
    }
}

/// Serializes a message id as bytes, and not as a sequence of numbers.
struct Id<'a>(&'a [u8]);

impl Serialize for Id<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

thread_local! {
    /// A cache, because every replica applies the same bytes, and does so again after a restart.
    static DIGESTS: RefCell<Known<u64, LONG>> = const { RefCell::new(Known::new()) };
}

/// The length up to which computing a digest is faster than looking it up.
const SHORT: usize = 256;
/// The number of cached digests.
const LONG: usize = 1 << 14;

/// Releases the entries in this thread's cache.
pub(crate) fn clear_cache() {
    DIGESTS.set(Known::new());
}

pub(crate) fn digest(entry: &Bytes) -> u64 {
    if entry.len() <= SHORT {
        return compute_digest(entry);
    }
    let digest = |known: &mut Known<u64, LONG>| {
        known.of(entry, |entry| Some(compute_digest(entry))).copied()
    };
    DIGESTS.with_borrow_mut(digest).expect("every entry has a digest")
}

/// Snapshots contain these digests, and their encoded length affects timing. Changing this function
/// changes every seed's run.
fn compute_digest(entry: &[u8]) -> u64 {
    let (words, rest) = entry.as_chunks::<8>();
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    let words = words.iter().chain([&last]).map(|word| u64::from_le_bytes(*word));
    words.fold(fold(0, entry.len() as u64), fold)
}

/// Mixes a word into a digest with a folded multiplication.
pub(crate) const fn fold(digest: u64, word: u64) -> u64 {
    let mixed = digest.rotate_left(23) ^ word ^ 0x9e37_79b9_7f4a_7c15;
    let product = mixed as u128 * 0xd6e8_feb8_6659_fd93;
    (product as u64) ^ (product >> 64) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_first_entry_of_each_id_and_restores_a_snapshot() {
        let mut machine = PlainMachine::default();
        let entries = ["a\n1", "b\n2", "a\n3"].map(Bytes::from);
        machine.apply(Index::new(2), &entries).unwrap();
        assert_eq!(machine.entries().len(), 2);
        assert!(machine.apply(Index::new(2), &entries).is_err());
        let data = machine.snapshot();
        let mut other = PlainMachine::default();
        assert!(other.install(Index::new(3), &data).is_err());
        other.install(Index::new(2), &data).unwrap();
        assert_eq!(other, machine);
        for (offset, last) in [(0, false), (4, true)] {
            let part = if last { &data[4..] } else { &data[..4] };
            assert!(other.take_part(Index::new(2), offset + 1, part, last).is_err());
            other.take_part(Index::new(2), offset, part, last).unwrap();
        }
        assert_eq!(other, machine);
        machine.apply(Index::new(5), &[]).unwrap();
        assert!(machine.install(Index::new(2), &data).is_err());
    }
}
