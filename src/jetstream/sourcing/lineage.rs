//! Relates an origin that was restored from a backup to the one that a source has copied from.
//!
//! The identity of a restored origin in files is `ASSIGNED-ANCESTOR.LAST`, so that a later restore of the same
//! backup finds their common ancestor. It names the latest ancestor, and the earliest one if that is another.

use alloc::format;
use alloc::string::String;

use super::assigned_part;
use crate::ids::Sequence;
use crate::wire::{StorageType, StreamConfig};

/// Adds the ancestors to the part of an identity that follows from the origin's assignment.
pub(super) fn with_ancestors(assigned: &str, origin: &StreamConfig) -> String {
    let mut ancestors = origin.ancestors().filter(|_| origin.storage == StorageType::File);
    let named = ancestors.next().into_iter().chain(ancestors.last());
    named.fold(assigned.into(), |identity, (name, last)| format!("{identity}-{name}.{last}"))
}

/// The last sequence up to which an origin has the messages of the stream with the `known` identity.
pub(super) fn shared(known: &str, origin: &StreamConfig) -> Sequence {
    let earlier = known.split('-').filter_map(|part| {
        let (name, last) = part.split_once('.')?;
        Some((name, Sequence::new(last.parse().ok()?)))
    });
    let common =
        earlier.chain([(assigned_part(known), Sequence::MAX)]).filter_map(|(name, last)| {
            let mut ancestors = origin.ancestors().filter(|_| origin.storage == StorageType::File);
            Some(ancestors.find(|(ancestor, _)| *ancestor == name)?.1.min(last))
        });
    common.max().unwrap_or_default()
}
