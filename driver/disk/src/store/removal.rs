//! Messages go out of a store: a bit beside their block, or the whole block.

use std::collections::BTreeSet;

use fjall::OwnedWriteBatch;
use jetwake::event::{Damage, Failure};
use jetwake::ids::Sequence;

use super::super::engine::seal;
use super::super::failure::into_damage;
use super::{REMOVED, Stores, Summary, group_key, small_key};

/// Blocks dropped in one batch, which takes memory for each.
const MAX_DROPS_PER_BATCH: usize = 1024;
/// Blocks written anew in one change; what is left waits for the next removal.
const MAX_REWRITES: usize = 32;
/// First byte of the key of ranges whose blocks are being dropped.
const DROPPING: u8 = b'd';

impl Stores {
    /// Removes messages. If many blocks go, the batch says so, and they are handed back to be
    /// [dropped](Self::drop_noted) behind it.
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
                    // It stays as it is: reads say that it is lost.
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

    /// Removes every message; as [`remove`](Self::remove).
    pub(super) fn clear(
        &mut self,
        group: usize,
        batch: &mut OwnedWriteBatch,
    ) -> Result<Vec<Sequence>, Failure> {
        let gone = self.remove(group, &[(Sequence::ZERO, Sequence::MAX)], batch)?;
        if gone.is_empty() {
            // Whatever was to be dropped, and could not be read.
            batch.remove(&self.engine.small, group_key(DROPPING, self.stores[group].number));
        }
        self.stores[group].last = Sequence::ZERO;
        Ok(gone)
    }

    /// Forgets the blocks that lie wholly in `from..=to`.
    fn take_inside(&mut self, group: usize, from: Sequence, to: Sequence) -> Vec<Sequence> {
        let inside = |block: &Summary| block.last <= to;
        let blocks = self.stores[group].blocks.extract_if(from..=to, |_, block| inside(block));
        let gone: Vec<_> = blocks.map(|(first, _)| first).collect();
        self.recent = self.recent.take().filter(|(of, at, _)| *of != group || !gone.contains(at));
        gone
    }

    /// Drops blocks of which a batch before said that they are gone.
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

    /// Drops what a crash left of such blocks; whether it is known which they are.
    pub(super) fn drop_rest(
        &mut self,
        group: usize,
        found: &mut Vec<Damage>,
    ) -> Result<bool, Failure> {
        let Some(ranges) = self.read_value(group, DROPPING)? else { return Ok(true) };
        let Some(ranges) = ranges else {
            found.push(into_damage(self.broken(group, "what it drops: wrong checksum")));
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

    /// Puts what is left of a block in its place.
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
            // One batch must not write a key twice: the block is overwritten, its removals go.
            let key = small_key(REMOVED, self.stores[group].number, first);
            batch.remove(&self.engine.small, key);
        } else {
            self.drop_block(group, first, batch);
        }
        self.add(group, &left, batch);
        Ok(())
    }

    /// Which messages of a block that is not wholly in `from..=to` are: from the one place up to before the other.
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
