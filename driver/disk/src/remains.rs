//! Tracks the segments that may hold a stream's payloads, including those of removed messages. When the
//! stream is deleted or wholly purged, the unreferenced data of these segments is overwritten.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::blocks::Block;
use crate::state::{Cause, Change, Group};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Remains {
    /// The segments to which the stream has written since its last purge was complete.
    pub(crate) segments: BTreeSet<u32>,
    /// The record of the last purge, while the log still has it or earlier ones.
    purged_at: Option<u64>,
}

fn segments_of(group: &Group) -> BTreeSet<u32> {
    let mut segments: Vec<_> = group.extents().map(|extent| extent.segment).collect();
    segments.dedup();
    segments.into_iter().collect()
}

impl Remains {
    /// Whether the log must be compacted before purged messages can leave the disk.
    pub(crate) const fn awaits_compaction(&self) -> bool {
        self.purged_at.is_some()
    }

    fn add(&mut self, segment: u32) {
        if self.segments.last() != Some(&segment) {
            self.segments.insert(segment);
        }
    }

    /// Follows a change before it is applied.
    pub(crate) fn note(group: &mut Group, change: &Change) {
        let is_stream = group.mark.is_some();
        let purged_at = match change {
            Change::Erase if is_stream => Some(0),
            Change::Store { removed, cause: Cause::Replaced, mark, .. }
                if is_stream && removed[..] == [(0, u64::MAX)] =>
            {
                Some(mark.applied.get().saturating_add((mark.entries > 0).into()))
            }
            _ => None,
        };
        // Nothing was noted before the stream's first mark, or by an earlier release.
        if purged_at.is_some() || !is_stream && matches!(change, Change::Store { .. }) {
            group.remains.segments.extend(segments_of(group));
        }
        let this = &mut group.remains;
        this.purged_at = purged_at.or(this.purged_at);
        match change {
            Change::Append { data, .. } | Change::MoveRecord { data, .. } if is_stream => {
                this.add(data.segment);
            }
            Change::Store { added: blocks, .. } | Change::MoveMessages { blocks, .. } => {
                blocks.iter().flat_map(Block::extents).for_each(|extent| this.add(extent.segment));
            }
            _ => {}
        }
    }

    /// Returns the segments to overwrite after a change. Each compaction counts, so that further purges do not
    /// delay the earlier ones.
    pub(crate) fn take_purged(
        group: &mut Group,
        is_compaction: bool,
        is_erased: bool,
    ) -> BTreeSet<u32> {
        let was_purged = group.remains.purged_at.is_some();
        let is_complete = group.remains.purged_at.take_if(|at| *at <= group.before).is_some();
        if !(is_complete || was_purged && is_compaction) {
            return BTreeSet::new();
        }
        let in_use = if is_erased { BTreeSet::new() } else { segments_of(group) };
        std::mem::replace(&mut group.remains.segments, in_use)
    }
}
