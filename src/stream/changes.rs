//! Collects what a record adds to and removes from a store, so that it becomes one atomic change.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};

use super::apply::{ApplyError, Stage};
use super::index::Ranges;
use super::staging::StagedMessage;
use crate::command::{Exchange, Place, StoreChange};
use crate::event::StoreMark;
use crate::ids::Sequence;
use crate::wire::StreamMessageView;

/// A record's changes that have not been passed to the store yet.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) places: Vec<Place>,
    pub(super) removed: Ranges,
    /// The block that `places` refers to, if that is not the record itself.
    copied: BytesMut,
    /// If they move a position in a source, the store's mark without them.
    pub(super) before_sourced: Option<StoreMark>,
    pub(super) stage: Stage,
    /// The rest of the committed batch that is being applied, and its block.
    pub(super) batch: Option<(VecDeque<StagedMessage>, Bytes)>,
}

impl Changes {
    /// The first message that the store has not received.
    pub(super) fn first_added(&self) -> Option<Sequence> {
        self.places.first().map(|place| place.sequence)
    }

    /// The offset and length of a message that is stored unchanged.
    pub(super) fn place(&mut self, record: &[u8], data: &[u8]) -> Result<(u32, u32), ApplyError> {
        if self.copied.is_empty() {
            return part_of(record, data).ok_or(ApplyError::Apart);
        }
        let offset = self.copied.len();
        self.copied.extend_from_slice(data);
        self.copied_from(offset)
    }

    /// Copies a modified message and returns its offset and length in the copy. The record's other
    /// messages are copied too, because the store receives one block.
    pub(super) fn copy(
        &mut self,
        record: &[u8],
        message: &StreamMessageView<'_>,
    ) -> Result<(u32, u32), ApplyError> {
        if self.copied.is_empty() {
            for place in &mut self.places {
                let (start, length) = (place.offset as usize, place.length as usize);
                let data = record.get(start..start + length).ok_or(ApplyError::Apart)?;
                // Fits, because it is at most the offset in the record.
                place.offset = self.copied.len() as u32;
                self.copied.extend_from_slice(data);
            }
        }
        let offset = self.copied.len();
        message.encode_allow_compress(&mut self.copied)?;
        self.copied_from(offset)
    }

    fn copied_from(&self, offset: usize) -> Result<(u32, u32), ApplyError> {
        let length = self.copied.len() - offset;
        let place = u32::try_from(offset).ok().zip(u32::try_from(length).ok());
        place.ok_or(ApplyError::TooLarge)
    }

    /// Takes the accumulated changes as one atomic store change, with its size in bytes.
    pub(super) fn take(&mut self, record: &Bytes) -> Option<(StoreChange, u64)> {
        let mut places = core::mem::take(&mut self.places);
        let mut removed = core::mem::take(&mut self.removed);
        removed.sort();
        // Messages that were added and removed again never reach the store.
        if let Some(first) = places.first().map(|place| place.sequence) {
            let new = removed.split_off(first);
            if !new.is_empty() {
                places.retain(|place| !new.contains(place.sequence));
            }
        }
        let bytes = places.iter().map(|place| u64::from(place.length)).sum();
        let block = match self.copied.is_empty() {
            true => record.clone(),
            false => core::mem::take(&mut self.copied).freeze(),
        };
        let change = match (places.is_empty(), removed.is_empty()) {
            (true, true) => return None,
            (true, false) => ranges(removed),
            (false, true) => StoreChange::Messages { block, places },
            (false, false) => {
                let removed = removed.into_vec();
                let exchange = Exchange { removed, block, places };
                StoreChange::Exchange(Box::new(exchange))
            }
        };
        Some((change, bytes))
    }
}

pub(super) fn ranges(removed: Ranges) -> StoreChange {
    StoreChange::Remove(removed.into_vec())
}

/// The offset and length of `part` in `outer`, if it is a slice of it.
fn part_of(outer: &[u8], part: &[u8]) -> Option<(u32, u32)> {
    let offset = (part.as_ptr() as usize).checked_sub(outer.as_ptr() as usize)?;
    let inside = offset.checked_add(part.len()).is_some_and(|end| end <= outer.len());
    inside.then_some(())?;
    Some((u32::try_from(offset).ok()?, u32::try_from(part.len()).ok()?))
}
