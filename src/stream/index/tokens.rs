//! An inverted index from tokens to subjects, which finds the subjects that a wildcard matches.
//!
//! There is one list of subjects for each combination of a subject's length, a position and the
//! token there. A filter's matches are in the intersection of the lists of its literal tokens, so a
//! search visits no more subjects than the shortest of these lists has, wherever the wildcards are.

use alloc::collections::{BTreeSet, btree_set};
use alloc::vec::Vec;

use siphasher::sip::SipHasher13;

/// The number of leading tokens that are indexed. Longer subjects count as having this length.
const INDEXED: usize = 15;

/// All lists, in one ordered set. A key holds the length (4 bits), the position (4 bits), the
/// token's hash (24 bits) and the subject's number (32 bits). Tokens with equal hashes share a list,
/// so the caller tests each candidate.
#[derive(Debug)]
pub(super) struct Tokens {
    hasher: SipHasher13,
    keys: BTreeSet<u64>,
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
    pub(super) const fn new(hasher: SipHasher13) -> Self {
        Self { hasher, keys: BTreeSet::new() }
    }

    pub(super) fn insert(&mut self, subject: &[u8], number: u32) {
        self.keys.extend(keys(self.hasher, subject, number));
    }

    pub(super) fn remove(&mut self, subject: &[u8], number: u32) {
        for key in keys(self.hasher, subject, number) {
            self.keys.remove(&key);
        }
    }

    /// The subjects that may match a filter.
    pub(super) fn candidates(&self, filter: &[u8]) -> Candidates<'_> {
        let literals =
            split(filter).enumerate().filter(|(_, token)| !matches!(*token, b"*" | b">"));
        let length = split(filter).count() as u64;
        let open = filter == b">" || filter.ends_with(b".>");
        let mut candidates = Candidates {
            keys: &self.keys,
            literals: literals.map(|(at, token)| token_bits(self.hasher, at, token)).collect(),
            length,
            longest: if open { INDEXED as u64 } else { length },
            list: btree_set::Range::default(),
        };
        candidates.seek(0);
        candidates
    }
}

/// A search that walks the list of a filter's last literal token, for one length after the other.
#[derive(Debug)]
pub(super) struct Candidates<'a> {
    keys: &'a BTreeSet<u64>,
    /// The position and hash of each literal token, placed as in a key.
    literals: Vec<u64>,
    length: u64,
    longest: u64,
    list: btree_set::Range<'a, u64>,
}

impl<'a> Candidates<'a> {
    /// One token's list for the current length, from a subject number on.
    fn list_of(&self, literal: u64, from: u32) -> btree_set::Range<'a, u64> {
        let list = self.length << 60 | literal;
        self.keys.range(list | u64::from(from)..=list | u64::from(u32::MAX))
    }

    fn seek(&mut self, from: u32) {
        self.list = match self.literals.last() {
            Some(literal) => self.list_of(*literal, from),
            // Every subject of this length is in one of the lists of position zero.
            None => self.keys.range(self.length << 60..self.length << 60 | 1 << 56),
        };
    }

    /// Skips the subjects after a rejected candidate that another literal token rules out.
    pub(super) fn rejected(&mut self, number: u32) {
        let mut furthest = number;
        for literal in self.literals.iter().rev().skip(1) {
            let Some(key) = self.list_of(*literal, furthest).next() else {
                self.list = btree_set::Range::default();
                return;
            };
            furthest = subject_number(*key);
        }
        if furthest > number {
            self.seek(furthest);
        }
    }
}

const fn subject_number(key: u64) -> u32 {
    key as u32
}

impl Iterator for Candidates<'_> {
    type Item = u32;

    fn next(&mut self) -> Option<u32> {
        loop {
            if let Some(key) = self.list.next() {
                return Some(subject_number(*key));
            }
            if self.length >= self.longest {
                return None;
            }
            self.length += 1;
            self.seek(0);
        }
    }
}
