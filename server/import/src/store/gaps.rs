//! Finds the sequences between two blocks that no known removal explains.
//!
//! Without a current index, a lost block looks like one that nats-server has emptied. The last sequences
//! of each gap therefore count as messages while the tombstones, the index and the log are applied.

use std::ops::RangeInclusive;

use jetwake::ids::Sequence;
use jetwake::wire::{RetentionPolicy, SequenceSet, StreamConfig};

use crate::inventory::Unexplained;

/// The sequences that stand for one gap.
const WITNESSES: usize = 256;

#[derive(Default)]
pub(super) struct Gaps(Vec<RangeInclusive<u64>>);

fn witnesses(gap: RangeInclusive<u64>) -> impl Iterator<Item = Sequence> {
    gap.rev().take(WITNESSES).map(Sequence::new)
}

impl Gaps {
    /// Returns the sequences that stand for the gap.
    pub(super) fn add(&mut self, gap: RangeInclusive<u64>) -> impl Iterator<Item = Sequence> {
        self.0.extend(Some(gap.clone()).filter(|it| !it.is_empty()));
        witnesses(gap)
    }

    /// Takes those sequences out of `live`. A purge may have removed any through `purged`.
    pub(super) fn finish(
        self,
        live: &mut SequenceSet,
        config: &StreamConfig,
        purged: u64,
    ) -> Unexplained {
        let removes_any = config.max_msgs_per_subject > 0
            || config.allow_msg_ttl
            || config.allow_rollup_hdrs
            || config.mirror.is_some()
            || config.retention != RetentionPolicy::Limits;
        let removes_first = config.max_msgs.max(config.max_bytes).max(config.max_age) > 0;
        let mut found = Unexplained::default();
        for gap in self.0 {
            let (first, last) = (*gap.start(), *gap.end());
            let left = witnesses(gap).filter(|it| live.remove(*it)).count();
            // The deletion that empties a block writes no tombstone.
            if left > usize::from(first < last) && last > purged && last >= config.first_seq {
                found.sequences += last - first + 1;
                if !(removes_any || removes_first && first == 1) {
                    found.lost = Some(first..=last);
                }
            }
        }
        found
    }
}
