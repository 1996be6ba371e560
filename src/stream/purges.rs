//! The latest purges by subject, after which consumer info shows no lag for those subjects.

use alloc::collections::VecDeque;
use alloc::string::String;

use bytes::Bytes;

use crate::ids::Sequence;
use crate::subject::is_subset;

const MAX_PURGES: usize = 64;

/// Each filter with the last sequence that its purge covered, newest first. A restart forgets them.
#[derive(Debug, Default)]
pub(crate) struct Purges(VecDeque<(String, Sequence)>);

impl Purges {
    pub(super) fn note(&mut self, filter: String, last: Sequence) {
        self.0.retain(|(known, through)| *known != filter || *through > last);
        self.0.truncate(MAX_PURGES - 1);
        self.0.push_front((filter, last));
    }

    /// The sequence through which the purges have left no match of these filters.
    pub(crate) fn through(&self, filters: &[Bytes]) -> Sequence {
        let of = |filter: &Bytes| {
            let covering = self.0.iter().filter(|(purged, _)| is_subset(filter, purged.as_bytes()));
            covering.map(|(_, last)| *last).max()
        };
        filters.iter().map(of).min().flatten().unwrap_or_default()
    }
}
