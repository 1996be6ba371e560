//! Saves an index that has pages, so that the next start reads only the later messages.
//!
//! Invariant: the store alone decides which messages exist. A saved index only supplies their rows,
//! which never change, and is not used unless it has every stored message up to its last sequence.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::StreamIndex;
use super::chunk::Chunk;
use super::paging::Paging;
use super::subjects::Subject;
use crate::ids::{Index, Sequence};
use crate::internal::sorted::SortedMap;
use crate::internal::work::{Allowance, Exhausted};
use crate::time::{Duration, Time};

/// The seed of the checksum. Raise it with any change to the encoding, also that of chunks and pages:
/// a start then ignores what an earlier release has saved.
const VERSION: u64 = 1;
/// A save takes one step, so it is left out with more rows or more bytes of subjects in memory.
const MAX_ROWS: u64 = 8_000_000;
const MAX_SUBJECT_BYTES: usize = 16 << 20;
/// At least this fraction of the messages changes between two saves, whose cost grows with all.
const MESSAGES_PER_CHANGE: u64 = 64;
/// The minimum time between two saves.
const PAUSE: Duration = Duration::from_secs(1);
/// An erasure destroys the saved index, and more erasures often follow.
const PAUSE_AFTER_ERASURE: Duration = Duration::from_secs(60);

/// The encoded fields. The chunks are borrowed in one direction, and owned in the other.
#[derive(Serialize, Deserialize)]
struct Saved<'a, Sealed, Tail> {
    read_from: Sequence,
    sealed: Sealed,
    tail: Tail,
    /// The tail's number, the first and the last sequence, the messages and their bytes.
    numbers: [u64; 5],
    #[serde(borrow)]
    subjects: Vec<Option<Subject<'a>>>,
}

/// Decides when an index is saved.
#[derive(Debug, Default)]
pub(super) struct Saving {
    /// The index's count of changes at the last save that is still of use.
    changes: Option<u64>,
    erased_at: Option<Index>,
    not_before: Time,
    /// The end of the pause for which a save waits.
    pub(super) deadline: Option<Time>,
    /// Whether a save waits for the pages that are being read, which neither the driver nor the index
    /// has. No further read starts meanwhile.
    pub(super) awaits_reads: bool,
}

/// Removes the messages from a loaded index that the store has removed since it was saved.
#[derive(Debug)]
pub(in crate::stream) struct Reconciliation {
    /// The value that was passed to [`StreamIndex::save`].
    pub(in crate::stream) read_from: Sequence,
    /// The index has no removed message before this sequence.
    next: Sequence,
    /// The store's messages from there on.
    live: VecDeque<(Sequence, Sequence)>,
    /// The number of the store's messages up to the index's last sequence.
    stored: u64,
}

impl Reconciliation {
    /// Takes a step. After the last, returns whether the index has all messages that it should have.
    pub(in crate::stream) fn advance(
        &mut self,
        index: &mut StreamIndex,
        allowance: &mut Allowance,
    ) -> Result<bool, Exhausted> {
        while let Some(found) = index.at_or_after(self.next) {
            if let Some(&(_, last)) = self.live.front().filter(|(first, _)| *first <= found) {
                allowance.visit()?;
                self.live.pop_front();
                self.next = last.next();
            } else {
                index.admit_removal(found, allowance)?;
                index.remove(found);
            }
        }
        Ok(index.messages == self.stored)
    }
}

impl StreamIndex {
    const fn changes(&self) -> u64 {
        self.last.wrapping_add(self.removals())
    }

    /// Whether to [save](Self::save) the index now, which is due after `interval` changes. `erased_at` is
    /// the last record that erased a message, or `None` while the index may differ from the store.
    pub(in crate::stream) fn is_save_due(
        &mut self,
        now: Time,
        interval: u64,
        erased_at: Option<Index>,
    ) -> bool {
        let changes = self.changes();
        let Some(Paging { saving, absent, loads, .. }) = self.paging.as_deref_mut() else {
            return false;
        };
        (saving.deadline, saving.awaits_reads) = (None, false);
        let Some(erased_at) = erased_at else { return false };
        if saving.erased_at.replace(erased_at).is_some_and(|earlier| earlier != erased_at) {
            (saving.changes, saving.not_before) = (None, now + PAUSE_AFTER_ERASURE);
        }
        let interval = interval.max(self.messages / MESSAGES_PER_CHANGE);
        if saving.changes.is_some_and(|saved| changes.wrapping_sub(saved) <= interval)
            || self.messages - *absent > MAX_ROWS
        {
            return false;
        } else if now < saving.not_before {
            saving.deadline = Some(saving.not_before);
            return false;
        } else if loads.iter().any(Option::is_some) {
            saving.awaits_reads = true;
            return false;
        }
        (saving.changes, saving.not_before) = (Some(changes), now + PAUSE);
        self.subjects.size() <= MAX_SUBJECT_BYTES
    }

    /// Encodes everything but the pages. A start reads the store from `read_from` on.
    pub(in crate::stream) fn save(&self, read_from: Sequence) -> Option<Bytes> {
        let numbers = [self.tail_number, self.first, self.last, self.messages, self.bytes];
        let subjects = self.subjects.by_number().collect();
        let saved = Saved { read_from, sealed: &self.sealed, tail: &self.tail, numbers, subjects };
        let mut bytes = postcard::to_vec(&saved).ok()?;
        bytes.extend(XxHash3_64::oneshot_with_seed(VERSION, &bytes).to_le_bytes());
        Some(bytes.into())
    }

    /// Replaces an index without messages with a saved one, for a store that has the `live` messages and
    /// ends at `end`. Returns `None`, and has the driver forget it, if reading the store is better.
    pub(in crate::stream) fn load(
        &mut self,
        bytes: &[u8],
        live: Vec<(Sequence, Sequence)>,
        end: Sequence,
    ) -> Option<Reconciliation> {
        self.has_stale_pages = !bytes.is_empty();
        let (bytes, checksum) = bytes.split_last_chunk()?;
        if XxHash3_64::oneshot_with_seed(VERSION, bytes).to_le_bytes() != *checksum {
            return None;
        }
        let saved: Saved<'_, SortedMap<u64, Chunk>, Chunk> = postcard::from_bytes(bytes).ok()?;
        let [_, _, last, messages, _] = saved.numbers;
        let last = Sequence::new(last);
        let counts = live.iter().map(|(from, to)| last.min(*to).next().since(*from));
        let stored = counts.fold(0, u64::saturating_add);
        // Removing a message takes longer than reading its summary.
        if last > end || stored <= messages / 2 {
            return None;
        }
        [self.tail_number, self.first, self.last, self.messages, self.bytes] = saved.numbers;
        (self.sealed, self.tail, self.has_stale_pages) = (saved.sealed, saved.tail, false);
        saved.subjects.into_iter().for_each(|subject| self.subjects.push(subject));
        self.removals.lose_track();
        let mut paging = Paging::new(&self.sealed, &self.tail);
        paging.saving.changes = Some(self.changes());
        self.paging = Some(paging);
        let (read_from, next) = (saved.read_from, Sequence::ZERO);
        Some(Reconciliation { read_from, next, live: live.into(), stored })
    }
}
