//! The client's ledger of the messages that were acknowledged, and of those removed since.
//!
//! It takes 16 bytes per message: the sequence and a hash of the contents. Removed messages are
//! computed from two rules and take no memory.

use super::workload::SUBJECTS;

/// The demo deletes the sequences that are multiples of this number.
pub(super) const DELETED_EVERY: u64 = 97;

/// The state of every message sent, indexed by message number.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    entries: Vec<Entry>,
    acked: u64,
    highest: u64,
    /// The number of acknowledgements that had the duplicate flag.
    repeated: u64,
    /// Multiples of `DELETED_EVERY` are deleted up to and including this sequence.
    deleted_through: u64,
    /// The index of the purged subject, and the sequence below which it is purged.
    purged: Option<(u64, u64)>,
}

/// The state of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    /// The stream sequence, or zero until the message is acknowledged.
    pub(super) sequence: u64,
    /// The hash of the subject, header and payload.
    pub(super) hash: u64,
}

impl Ledger {
    /// Creates an empty ledger with capacity for `messages` entries.
    pub(super) fn new(messages: u64) -> Self {
        // A count that does not fit in memory fails here, before publishing starts.
        let entries = Vec::with_capacity(usize::try_from(messages).unwrap_or(usize::MAX));
        Self { entries, ..Self::default() }
    }

    /// Records that the next message was sent.
    pub(super) fn sent(&mut self, hash: u64) {
        self.entries.push(Entry { sequence: 0, hash });
    }

    /// Records an acknowledgement, and returns whether it is the first one for that message.
    pub(super) fn acknowledged(&mut self, number: u64, sequence: u64, repeated: bool) -> bool {
        let Some(entry) =
            usize::try_from(number).ok().and_then(|index| self.entries.get_mut(index))
        else {
            return false;
        };
        let is_new = entry.sequence == 0;
        entry.sequence = sequence;
        self.acked += u64::from(is_new);
        self.highest = self.highest.max(sequence);
        self.repeated += u64::from(repeated);
        is_new
    }

    /// Records that the multiples of `DELETED_EVERY` up to `through` were deleted.
    pub(super) fn deleted(&mut self, through: u64) {
        self.deleted_through = through;
    }

    /// Records that a subject was purged below the sequence `before`.
    pub(super) fn purged(&mut self, subject: u64, before: u64) {
        self.purged = Some((subject, before));
    }

    /// Returns the number of messages sent.
    pub(super) fn sent_count(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Returns the number of messages acknowledged.
    pub(super) const fn acked(&self) -> u64 {
        self.acked
    }

    /// Returns the number of acknowledgements that had the duplicate flag.
    pub(super) const fn repeated(&self) -> u64 {
        self.repeated
    }

    /// Returns the entry for a message number.
    pub(super) fn get(&self, number: u64) -> Option<Entry> {
        self.entries.get(usize::try_from(number).ok()?).copied()
    }

    /// Iterates over all entries with their message numbers.
    pub(super) fn all(&self) -> impl Iterator<Item = (u64, Entry)> + '_ {
        (0..).zip(self.entries.iter().copied())
    }

    /// Whether the message of this number and sequence was deleted or purged.
    pub(super) fn is_removed(&self, number: u64, sequence: u64) -> bool {
        let deleted = sequence <= self.deleted_through && sequence.is_multiple_of(DELETED_EVERY);
        deleted
            || self
                .purged
                .is_some_and(|(subject, before)| number % SUBJECTS == subject && sequence < before)
    }

    /// Whether a replica must hold the message.
    pub(super) fn is_kept(&self, number: u64, entry: Entry) -> bool {
        entry.sequence != 0 && !self.is_removed(number, entry.sequence)
    }

    /// Returns the highest acknowledged sequence, or zero if there is none.
    pub(super) const fn highest_sequence(&self) -> u64 {
        self.highest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acknowledgement_counts_once() {
        let mut ledger = Ledger::new(2);
        ledger.sent(7);
        ledger.sent(8);
        assert!(ledger.acknowledged(1, 5, false));
        assert!(!ledger.acknowledged(1, 5, true));
        assert!(!ledger.acknowledged(2, 6, false));
        assert_eq!((ledger.sent_count(), ledger.acked(), ledger.repeated()), (2, 1, 1));
        assert_eq!(ledger.get(0), Some(Entry { sequence: 0, hash: 7 }));
        assert_eq!(ledger.get(1), Some(Entry { sequence: 5, hash: 8 }));
        assert_eq!(ledger.get(2), None);
    }

    #[test]
    fn removals_end_where_they_were_asked_to() {
        let mut ledger = Ledger::new(0);
        assert!(!ledger.is_removed(0, 97));
        ledger.deleted(2 * 97);
        ledger.purged(13, 150);
        let removed: Vec<u64> = (1..=400).filter(|n| ledger.is_removed(n + 2, *n)).collect();
        assert_eq!(removed, [11, 97, 111, 194]);
    }
}
