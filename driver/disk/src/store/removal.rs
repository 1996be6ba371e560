//! Removes messages from a store, by marking them in a bitmap or by deleting entire blocks.

use std::collections::BTreeSet;

use fjall::OwnedWriteBatch;
use jetwake::event::{Damage, Failure};
use jetwake::ids::Sequence;

use super::super::engine::seal;
use super::super::failure::into_damage;
use super::{REMOVED, Stores, Summary, group_key, small_key};

/// Maximum blocks deleted in one batch. Each deletion takes memory until the commit.
const MAX_DROPS_PER_BATCH: usize = 1024;
/// Maximum blocks rewritten in one change. Others wait for the next removal that affects them.
const MAX_REWRITES: usize = 32;
/// Key prefix of the sequence ranges whose blocks are being deleted.
pub(super) const DROPPING: u8 = b'd';

impl Stores {
    /// Removes the messages in `ranges`. If that covers too many blocks for one batch, the batch
    /// only records the ranges, and the blocks are returned for [`drop_noted`](Self::drop_noted) to
    /// delete after the commit.
    pub(super) fn remove(
        &mut self,
        group: usize,
        ranges: &[(Sequence, Sequence)],
        batch: &mut OwnedWriteBatch,
    ) -> Result<Vec<Sequence>, Failure> {
        let (mut touched, mut gone) = (BTreeSet::new(), Vec::new());
        for (from, to) in ranges.iter().filter(|(from, to)| from <= to) {
            gone.extend(self.take_inside(group, *from, *to));
            for first in self.overlapping(group, *from, *to) {
                let (low, high) = self.positions(group, first, *from, *to)?;
                if let Some(block) = self.stores[group].blocks.get_mut(&first) {
                    block.removed.set(low, high, block.count);
                    touched.insert(first);
                }
            }
        }
        let mut rewrites = 0;
        for first in touched {
            let Some(block) = self.stores[group].blocks.get(&first) else { continue };
            if block.live() == 0 {
                self.stores[group].blocks.remove(&first);
                self.drop_block(group, first, batch);
                self.evict(group, first);
            } else if block.live() * 2 < block.count && rewrites < MAX_REWRITES {
                rewrites += 1;
                match self.rewrite(group, first, batch) {
                    // Keep the corrupt block. Reads report it as lost.
                    Err(Failure::Damaged(_)) => self.write_removed(group, first, batch),
                    done => done?,
                }
            } else {
                self.write_removed(group, first, batch);
            }
        }
        if gone.len() > MAX_DROPS_PER_BATCH {
            let key = group_key(DROPPING, self.stores[group].number);
            batch.insert(&self.engine.small, key, seal(&key, &[], &encode_ranges(ranges)));
            return Ok(gone);
        }
        for first in gone {
            self.drop_block(group, first, batch);
        }
        Ok(Vec::new())
    }

    /// Removes all messages. Returns blocks to delete, as [`remove`](Self::remove) does.
    pub(super) fn clear(
        &mut self,
        group: usize,
        batch: &mut OwnedWriteBatch,
    ) -> Result<Vec<Sequence>, Failure> {
        let gone = self.remove(group, &[(Sequence::ZERO, Sequence::MAX)], batch)?;
        if gone.is_empty() {
            // Discard any corrupt record of pending deletions.
            batch.remove(&self.engine.small, group_key(DROPPING, self.stores[group].number));
        }
        self.stores[group].last = Sequence::ZERO;
        Ok(gone)
    }

    /// Removes the summaries of the blocks that lie entirely in `from..=to`, and returns their
    /// first sequences.
    fn take_inside(&mut self, group: usize, from: Sequence, to: Sequence) -> Vec<Sequence> {
        let inside = |block: &Summary| block.last <= to;
        let blocks = self.stores[group].blocks.extract_if(from..=to, |_, block| inside(block));
        let gone: Vec<_> = blocks.map(|(first, _)| first).collect();
        self.recent = self.recent.take().filter(|(of, at, _)| *of != group || !gone.contains(at));
        gone
    }

    /// Deletes blocks whose removal an earlier batch recorded, and then that record.
    pub(super) fn drop_noted(&self, group: usize, blocks: &[Sequence]) -> Result<(), Failure> {
        for blocks in blocks.chunks(MAX_DROPS_PER_BATCH) {
            let mut batch = self.engine.batch();
            for first in blocks {
                self.drop_block(group, *first, &mut batch);
            }
            self.engine.commit(batch)?;
        }
        let mut batch = self.engine.batch();
        batch.remove(&self.engine.small, group_key(DROPPING, self.stores[group].number));
        self.engine.commit(batch)
    }

    /// Finishes the deletions that a crash interrupted. Returns false if their record is corrupt.
    pub(super) fn drop_rest(
        &mut self,
        group: usize,
        found: &mut Vec<Damage>,
    ) -> Result<bool, Failure> {
        let Some(ranges) = self.read_value(group, DROPPING)? else { return Ok(true) };
        let Some(ranges) = ranges else {
            found.push(into_damage(self.broken(group, "pending block deletions: wrong checksum")));
            return Ok(false);
        };
        let gone: Vec<_> = decode_ranges(&ranges)
            .flat_map(|(from, to)| self.take_inside(group, from, to))
            .collect();
        let store = &mut self.stores[group];
        store.last = store.blocks.values().map(|block| block.last).max().unwrap_or_default();
        self.drop_noted(group, &gone)?;
        Ok(true)
    }

    fn write_removed(&self, group: usize, first: Sequence, batch: &mut OwnedWriteBatch) {
        let store = &self.stores[group];
        if let Some(block) = store.blocks.get(&first) {
            let key = small_key(REMOVED, store.number, first);
            batch.insert(&self.engine.small, key, seal(&key, &[], &block.removed.encode()));
        }
    }

    /// Replaces a block with its remaining messages.
    fn rewrite(
        &mut self,
        group: usize,
        first: Sequence,
        batch: &mut OwnedWriteBatch,
    ) -> Result<(), Failure> {
        let block = self.block(group, first)?;
        let Some(summary) = self.stores[group].blocks.remove(&first) else { return Ok(()) };
        let left = block.only(|at| !summary.removed.contains(at));
        self.evict(group, first);
        if left.first() == first {
            // A batch must not write a key twice. The block is overwritten, so delete only its
            // bitmap.
            let key = small_key(REMOVED, self.stores[group].number, first);
            batch.remove(&self.engine.small, key);
        } else {
            self.drop_block(group, first, batch);
        }
        self.add(group, &left, batch);
        Ok(())
    }

    /// The half-open range of positions of the messages in `from..=to`, for a block that overlaps
    /// that range in part.
    fn positions(
        &mut self,
        group: usize,
        first: Sequence,
        from: Sequence,
        to: Sequence,
    ) -> Result<(u32, u32), Failure> {
        let Some(block) = self.stores[group].blocks.get(&first) else { return Ok((0, 0)) };
        if block.last.since(first) + 1 == u64::from(block.count) {
            let high = to.min(block.last).since(first) + 1;
            return Ok((from.since(first) as u32, high as u32));
        }
        let places = self.table(group, first)?.places;
        let low = places.partition_point(|place| place.sequence < from);
        let high = places.partition_point(|place| place.sequence <= to);
        Ok((low as u32, high as u32))
    }
}

fn encode_ranges(ranges: &[(Sequence, Sequence)]) -> Vec<u8> {
    let ends = ranges.iter().filter(|(from, to)| from <= to).flat_map(|(from, to)| [from, to]);
    ends.flat_map(|sequence| sequence.get().to_be_bytes()).collect()
}

fn decode_ranges(bytes: &[u8]) -> impl Iterator<Item = (Sequence, Sequence)> {
    let sequence = |bytes: &[u8; 8]| Sequence::new(u64::from_be_bytes(*bytes));
    let (ranges, _) = bytes.as_chunks::<8>().0.as_chunks::<2>();
    ranges.iter().map(move |[from, to]| (sequence(from), sequence(to)))
}
