//! An inverted index from tokens to subjects, which finds the subjects that a wildcard matches.
//!
//! There is one list of subjects for each combination of a subject's length, a position and the
//! token there. A filter's matches are in the intersection of the lists of its literal tokens, so a
//! search visits no more subjects than the shortest of these lists has, wherever the wildcards are.

use alloc::vec::Vec;

use siphasher::sip::SipHasher13;

use super::keys::{Iter, Keys};
use crate::internal::work::Garbage;

/// The number of leading tokens that are indexed. Longer subjects count as having this length.
const INDEXED: usize = 15;

/// All lists, in one ordered set. A key holds the length (4 bits), the position (4 bits), the
/// token's hash (24 bits) and the subject's number (32 bits). Tokens with equal hashes share a list,
/// so the caller tests each candidate.
#[derive(Debug)]
pub(super) struct Tokens {
    hasher: SipHasher13,
    keys: Keys,
}

fn split(subject: &[u8]) -> impl Iterator<Item = &[u8]> {
    subject.split(|byte| *byte == b'.').take(INDEXED)
}

fn token_bits(hasher: SipHasher13, position: usize, token: &[u8]) -> u64 {
    (position as u64) << 56 | (hasher.hash(token) & 0xff_ffff) << 32
}

fn keys(hasher: SipHasher13, subject: &[u8], number: u32) -> impl Iterator<Item = u64> {
    let rest = (split(subject).count() as u64) << 60 | u64::from(number);
    split(subject).enumerate().map(move |(at, token)| token_bits(hasher, at, token) | rest)
}

impl Tokens {
    pub(super) fn into_garbage(self) -> impl Garbage {
        self.keys.into_garbage()
    }

    pub(super) fn new(hasher: SipHasher13) -> Self {
        Self { hasher, keys: Keys::default() }
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.keys.bytes()
    }

    pub(super) fn insert(&mut self, subject: &[u8], number: u32) {
        keys(self.hasher, subject, number).for_each(|key| self.keys.insert(key));
    }

    pub(super) fn remove(&mut self, subject: &[u8], number: u32) {
        for key in keys(self.hasher, subject, number) {
            self.keys.remove(key);
        }
    }

    /// The subjects that may match a filter, from the key `from` on.
    pub(super) fn candidates(&self, filter: &[u8], from: u64) -> Candidates<'_> {
        let literals =
            split(filter).enumerate().filter(|(_, token)| !matches!(*token, b"*" | b">"));
        let length = split(filter).count() as u64;
        let open = filter == b">" || filter.ends_with(b".>");
        let mut candidates = Candidates {
            keys: &self.keys,
            literals: literals.map(|(at, token)| token_bits(self.hasher, at, token)).collect(),
            length: length.max(from >> 60),
            longest: if open { INDEXED as u64 } else { length },
            list: None,
            end: 0,
        };
        candidates.seek(from);
        candidates
    }
}

/// A search that walks the list of a filter's last literal token, for one length after the other.
#[derive(Debug)]
pub(super) struct Candidates<'a> {
    keys: &'a Keys,
    /// The position and hash of each literal token, placed as in a key.
    literals: Vec<u64>,
    length: u64,
    longest: u64,
    /// The rest of the current list, which ends before the key `end`.
    list: Option<Iter<'a>>,
    end: u64,
}

impl Candidates<'_> {
    /// The lowest key of a token's list for the current length.
    const fn start_of(&self, literal: u64) -> u64 {
        self.length << 60 | literal
    }

    /// Continues the current length's list at the key `from`, or at its start if that is later.
    fn seek(&mut self, from: u64) {
        // Without a literal, every subject of this length is in one of the lists of position zero.
        let (literal, keys) = self.literals.last().map_or((0, 1 << 56), |last| (*last, 1 << 32));
        let start = self.start_of(literal);
        (self.list, self.end) = (Some(self.keys.starting_at(start.max(from))), start + keys);
    }

    /// Skips the subjects after a rejected candidate that another literal token rules out.
    pub(super) fn rejected(&mut self, number: u32) {
        let Some((last, others)) = self.literals.split_last() else { return };
        let mut furthest = number;
        for start in others.iter().rev().map(|literal| self.start_of(*literal)) {
            let key = self.keys.starting_at(start | u64::from(furthest)).next();
            let Some(key) = key.filter(|key| key >> 32 == start >> 32) else {
                self.list = None;
                return;
            };
            furthest = key as u32;
        }
        if furthest > number {
            self.seek(self.start_of(*last) | u64::from(furthest));
        }
    }
}

impl Iterator for Candidates<'_> {
    /// The key at which a later search continues, and a subject's number.
    type Item = (u64, u32);

    fn next(&mut self) -> Option<(u64, u32)> {
        loop {
            if let Some(key) = self.list.as_mut().and_then(Iter::next).filter(|key| *key < self.end)
            {
                return Some((key + 1, key as u32));
            }
            if self.length >= self.longest {
                return None;
            }
            self.length += 1;
            self.seek(0);
        }
    }
}
