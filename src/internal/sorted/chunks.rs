//! A list in chunks, so that an insertion or a removal moves few items.
//!
//! Invariants: a chunk has at most [`CHUNK`] items, and is empty only if it is the only one. Two
//! neighbours together have more than half of [`CHUNK`].
//!
//! An insertion or a removal moves the items of one chunk. When a chunk splits or ends, the later
//! chunks move too, by 24 bytes each. That is the greater cost above about a million items.

use alloc::vec::Vec;
use core::iter::Flatten;
use core::slice;

/// The most items in a chunk.
pub(super) const CHUNK: usize = 64;
/// The capacity that a vector may keep, so that a list that is often empty does not allocate anew.
const KEPT_CAPACITY: usize = 8;

/// The place of an item, or the end of the list. A change of the list invalidates it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) chunk: usize,
    /// Less than the chunk's length. Only the end equals it, in the last chunk.
    pub(super) offset: usize,
}

#[derive(Clone)]
pub(super) struct Chunks<T> {
    chunks: Vec<Vec<T>>,
    len: usize,
}

impl<T> Chunks<T> {
    pub(super) const fn new() -> Self {
        Self { chunks: Vec::new(), len: 0 }
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) fn chunks(&self) -> &[Vec<T>] {
        &self.chunks
    }

    pub(super) fn into_chunks(self) -> Vec<Vec<T>> {
        self.chunks
    }

    pub(super) fn iter_mut(&mut self) -> Flatten<slice::IterMut<'_, Vec<T>>> {
        self.chunks.iter_mut().flatten()
    }

    pub(super) fn at(&self, position: Position) -> &T {
        &self.chunks[position.chunk][position.offset]
    }

    pub(super) fn at_mut(&mut self, position: Position) -> &mut T {
        &mut self.chunks[position.chunk][position.offset]
    }

    pub(super) fn end(&self) -> Position {
        match self.chunks.as_slice() {
            [] => Position::default(),
            [before @ .., last] => Position { chunk: before.len(), offset: last.len() },
        }
    }

    /// The position after that of an item.
    pub(super) fn after(&self, position: Position) -> Position {
        self.normalized(Position { offset: position.offset + 1, ..position })
    }

    /// The position before one that is not the first.
    pub(super) fn before(&self, Position { chunk, offset }: Position) -> Position {
        match offset {
            0 => Position { chunk: chunk - 1, offset: self.chunks[chunk - 1].len() - 1 },
            _ => Position { chunk, offset: offset - 1 },
        }
    }

    /// Turns the end of a chunk into the start of the next, if there is one.
    pub(super) fn normalized(&self, Position { chunk, offset }: Position) -> Position {
        if chunk + 1 < self.chunks.len() && offset == self.chunks[chunk].len() {
            return Position { chunk: chunk + 1, offset: 0 };
        }
        Position { chunk, offset }
    }

    /// Inserts an item before the one at `position`, and returns it in its place.
    pub(super) fn insert(&mut self, mut position: Position, item: T) -> &mut T {
        if self.chunks.get(position.chunk).is_none_or(|chunk| chunk.len() == CHUNK) {
            position = self.make_room(position);
        }
        self.len += 1;
        self.chunks[position.chunk].insert_mut(position.offset, item)
    }

    /// Creates the first chunk, or splits a full one. Returns where `position` then is.
    #[inline(never)]
    fn make_room(&mut self, Position { chunk, offset }: Position) -> Position {
        if self.chunks.is_empty() {
            self.chunks.reserve_exact(1);
            self.chunks.insert(0, Vec::new());
            return Position::default();
        }
        // Ascending insertions, which are the most common, leave full chunks.
        let kept = if offset == CHUNK { CHUNK } else { CHUNK / 2 };
        let moved = self.chunks[chunk].split_off(kept);
        self.chunks.insert(chunk + 1, moved);
        match offset.checked_sub(kept) {
            Some(offset) => Position { chunk: chunk + 1, offset },
            None => Position { chunk, offset },
        }
    }

    /// Removes an item. Also returns the new position of what followed it.
    pub(super) fn remove(&mut self, mut position: Position) -> (T, Position) {
        self.len -= 1;
        let chunk = &mut self.chunks[position.chunk];
        let item = chunk.remove(position.offset);
        trim(chunk);
        if chunk.len() <= CHUNK / 2 && self.chunks.len() > 1 {
            position = self.merge_neighbours(position);
        }
        (item, self.normalized(position))
    }

    /// Restores the invariants around a chunk that has shrunk. Returns where `position` then is.
    fn merge_neighbours(&mut self, mut position: Position) -> Position {
        if position.chunk > 0 {
            let before = self.chunks[position.chunk - 1].len();
            if self.merge_with_next(position.chunk - 1) {
                position = Position { chunk: position.chunk - 1, offset: before + position.offset };
            }
        }
        self.merge_with_next(position.chunk);
        position
    }

    /// Merges two neighbours if they violate an invariant, and returns whether it did.
    #[inline(never)]
    fn merge_with_next(&mut self, chunk: usize) -> bool {
        let [first, second, ..] = &mut self.chunks[chunk..] else { return false };
        if first.is_empty() {
            core::mem::swap(first, second);
        } else if second.is_empty() || first.len() + second.len() <= CHUNK / 2 {
            first.append(second);
        } else {
            return false;
        }
        self.chunks.remove(chunk + 1);
        trim(&mut self.chunks);
        true
    }
}

/// Halves the capacity of a vector that uses a quarter of it.
fn trim<T>(vector: &mut Vec<T>) {
    let capacity = vector.capacity();
    if capacity > KEPT_CAPACITY && vector.len() <= capacity / 4 {
        vector.shrink_to(capacity / 2);
    }
}
