//! A hash table of subject numbers that grows in small steps.
//!
//! A table rehashes all its entries when it grows, so a large one is divided into shards. It is
//! never iterated in a way that shows, which keeps the core deterministic.

use alloc::vec::Vec;

use hashbrown::HashTable;

use crate::internal::work::Garbage;

/// The number of shards of a large table, a power of two.
const SHARDS: usize = 256;
/// The number of entries at which the only shard is divided.
const DIVIDE_AT: usize = 1792;

#[derive(Debug, Default)]
pub(super) struct Numbers {
    /// None, one, or [`SHARDS`].
    shards: Vec<HashTable<u32>>,
    len: usize,
}

impl Numbers {
    pub(super) fn into_garbage(self) -> impl Garbage {
        self.shards.into_iter().map(drop)
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// A shard itself uses the lowest and the highest bits of a hash. The last shards get twice as
    /// many entries as the first, so that they do not all grow at the same moment.
    const fn shard(&self, hash: u64) -> usize {
        let bits = hash >> 36 & 0xffff;
        let skewed = ((4 << 16) - bits) * bits / 3;
        ((skewed * self.shards.len() as u64) >> 32) as usize
    }

    pub(super) fn find(&self, hash: u64, is: impl Fn(u32) -> bool) -> Option<u32> {
        self.shards.get(self.shard(hash))?.find(hash, |number| is(*number)).copied()
    }

    /// Adds a number that the table does not have.
    pub(super) fn insert(&mut self, hash: u64, number: u32, hash_of: impl Fn(u32) -> u64) {
        if self.shards.is_empty() {
            self.shards = alloc::vec![HashTable::new()];
        } else if self.shards.len() == 1 && self.len == DIVIDE_AT {
            let only = core::mem::replace(&mut self.shards, alloc::vec![HashTable::new(); SHARDS]);
            only.into_iter().flatten().for_each(|old| self.put(hash_of(old), old, &hash_of));
        }
        self.put(hash, number, &hash_of);
        self.len += 1;
    }

    fn put(&mut self, hash: u64, number: u32, hash_of: &impl Fn(u32) -> u64) {
        let shard = self.shard(hash);
        self.shards[shard].insert_unique(hash, number, |number| hash_of(*number));
    }

    /// Removes a number, and returns whether the table had it.
    pub(super) fn remove(&mut self, hash: u64, number: u32) -> bool {
        let shard = self.shard(hash);
        let Some(shard) = self.shards.get_mut(shard) else { return false };
        let Ok(entry) = shard.find_entry(hash, |found| *found == number) else { return false };
        entry.remove();
        self.len -= 1;
        true
    }
}
