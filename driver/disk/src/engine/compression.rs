//! Decides which data is compressed: that of the streams whose stored configuration asks for it.

use std::collections::BTreeMap;

use bytes::Bytes;
use jetwake::limits::Limits;
use jetwake::wire::{ConfigureStream, StoreCompression};

use super::Engine;
use crate::segment::Extent;
use crate::state::{Change, Value};

#[derive(Default)]
pub(super) struct Compression {
    /// The decision for each group, by its number, since its configuration was last stored.
    groups: BTreeMap<u64, bool>,
}

impl Compression {
    /// Forgets the decision that a change outdates.
    pub(super) fn observe(&mut self, number: u64, change: &Change) {
        if let Change::Erase | Change::Store { value: Some(Value::Configured(_)), .. } = change {
            self.groups.remove(&number);
        }
    }
}

fn asks_for_compression(configured: &Bytes) -> bool {
    // A stream with sources stores its configuration with every record, so parse it only if needed.
    let Some(entry) = ConfigureStream::split(configured).0 else { return false };
    memchr::memmem::find(&entry, br#""compression":"s2""#).is_some()
        && ConfigureStream::decode(&entry, &Limits::default())
            .is_ok_and(|entry| entry.config.compression == StoreCompression::S2)
}

impl Engine {
    /// Stages a group's data for the next change.
    pub(super) fn put(&mut self, number: u64, data: Bytes) -> Extent {
        let compress = *self.compression.groups.entry(number).or_insert_with(|| {
            let group = self.state.groups.get(&number);
            group.and_then(|it| it.configured.as_ref()).is_some_and(asks_for_compression)
        });
        self.writer.put(data, compress)
    }
}
