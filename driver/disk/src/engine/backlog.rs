//! A queue of items whose data a chore reads before the engine needs it.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::chore::{Chore, Chores};
use crate::reader::{Reader, Source};
use crate::segment::{Extent, Position};

/// One chore reads about this many blocks.
const BLOCKS: u64 = 16;
/// Each item counts for at least this fraction of a block, because a small read takes as long.
const ITEMS_PER_BLOCK: u64 = 16;

/// The stored bytes of intact extents, by their position and length.
type Data = BTreeMap<(Position, u32), Bytes>;

pub(super) struct Backlog<T> {
    items: VecDeque<T>,
    /// The number of items at the front that have been read, or are being read.
    covered: usize,
    reading: Option<Chore<Data>>,
    data: Data,
}

impl<T> Default for Backlog<T> {
    fn default() -> Self {
        VecDeque::new().into()
    }
}

impl<T> From<VecDeque<T>> for Backlog<T> {
    fn from(items: VecDeque<T>) -> Self {
        Self { items, covered: 0, reading: None, data: Data::new() }
    }
}

impl<T> Backlog<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Whether [`read_ahead`](Self::read_ahead) or [`pop`](Self::pop) would make progress.
    pub(super) fn has_work(&self) -> bool {
        !self.is_empty() && self.reading.as_ref().is_none_or(Chore::is_done)
    }

    /// Starts to read for the next items, once the earlier ones are taken.
    pub(super) fn read_ahead(
        &mut self,
        (chores, reader, block): (&Chores, &Reader, u64),
        extents_of: impl Fn(&T) -> Vec<Extent>,
    ) {
        if self.covered > 0 {
            return;
        }
        self.data.clear();
        let (mut extents, mut bytes) = (Vec::new(), 0);
        while let Some(item) = self.items.get(self.covered).filter(|_| bytes < BLOCKS * block) {
            let own = extents_of(item);
            bytes += own.iter().map(|it| u64::from(it.stored())).sum::<u64>();
            bytes += block / ITEMS_PER_BLOCK;
            extents.extend(own);
            self.covered += 1;
        }
        if !extents.is_empty() {
            let mut reader = reader.assistant();
            let read = move |it: Extent| Some(((it.position(), it.stored()), reader.intact(it)?));
            self.reading =
                Some(chores.start(move || extents.into_iter().filter_map(read).collect()));
        }
    }

    /// Takes the next item if its data has been read. With `waits`, it waits for that.
    pub(super) fn pop(&mut self, waits: bool) -> Option<T> {
        if let Some(chore) = self.reading.take_if(|it| waits || it.is_done()) {
            self.data = chore.finish();
        }
        self.covered = self.covered.checked_sub(1).filter(|_| self.reading.is_none())?;
        self.items.pop_front()
    }

    /// Adds the bytes to a source, if they have been read. Otherwise its reader goes to the disk.
    pub(super) fn supply(&self, Source { extent, staged }: Source) -> Source {
        let read = || self.data.get(&(extent.position(), extent.stored())).cloned();
        Source { extent, staged: staged.or_else(read) }
    }
}
