//! The removals that a stream's Raft group records. The blocks have no tombstone for a message that
//! a limit has removed, so a purged key would otherwise return with an earlier value.

use std::collections::BTreeMap;

use jetwake::ids::Sequence;
use jetwake::internals::file_store::Record;
use jetwake::subject::matches;
use jetwake::wire::{DeleteBlock, SequenceSet, StreamPurge, StreamState};

/// For each filter, the last purged sequence.
#[derive(Default)]
pub(super) struct Purges {
    /// The last sequence that any purge may have removed.
    pub(super) last: u64,
    literal: BTreeMap<Vec<u8>, u64>,
    wildcard: BTreeMap<Vec<u8>, u64>,
}

impl Purges {
    /// Like nats-server's recovery, ignores a purge with `keep`, which would now count other messages.
    pub(super) fn add(&mut self, purge: StreamPurge) {
        let request = purge.request.unwrap_or_default();
        let last = purge.last.get().min(request.before.get().wrapping_sub(1));
        self.last = self.last.max(last);
        if request.keep == 0 {
            let filter = if request.filter.is_empty() { ">" } else { &request.filter };
            let all =
                if filter.contains(['*', '>']) { &mut self.wildcard } else { &mut self.literal };
            let known = all.entry(filter.into()).or_default();
            *known = last.max(*known);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.literal.is_empty() && self.wildcard.is_empty()
    }

    pub(super) fn cover(&self, Record { sequence, subject, .. }: &Record<'_>) -> bool {
        self.literal.get(*subject).is_some_and(|last| sequence <= last)
            || self
                .wildcard
                .iter()
                .any(|(filter, last)| sequence <= last && matches(filter, subject))
    }
}

/// Upstream: `processSnapshotDeletes` in `server/jetstream_cluster.go`.
pub(super) fn apply_snapshot(state: &StreamState, live: &mut SequenceSet) {
    live.remove_below(state.first);
    let mut runs = BTreeMap::new();
    for block in state.deleted.iter() {
        match block {
            DeleteBlock::Run { first, count } => _ = runs.insert(first, count),
            DeleteBlock::Set(set) => set.iter().for_each(|it| _ = live.remove(it)),
        }
    }
    // A run can be far longer than the stream.
    let is_in_run = |it: &Sequence| {
        runs.range(..=*it).next_back().is_some_and(|(first, count)| it.get() - first.get() < *count)
    };
    if !runs.is_empty() {
        live.clone().iter().filter(is_in_run).for_each(|it| _ = live.remove(it));
    }
}
