//! Records which saved index describes a group's store, and plans its load.
//!
//! The checksum of a saved index is a change like any other. It therefore survives a crash only with all
//! the store changes that the index reflects, and a later repair or erasure withdraws it atomically.

use bytes::Bytes;
use jetwake::command::PageOperation;
use jetwake::event::Event;
use jetwake::ids::{GroupId, Sequence};

use super::Engine;
use crate::pages::PageJob;
use crate::reader::Job;
use crate::saved_index::checksum;
use crate::state::Change;

/// Maximum ranges of messages in one event.
const MAX_RUNS: usize = 4_000_000;

impl Engine {
    /// Performs the engine's part of a page operation.
    pub(super) fn page(&mut self, group: GroupId, operation: PageOperation) {
        match operation {
            PageOperation::Save(index) => {
                if let Ok(number) = self.writable(group, |open| &open.store_failed) {
                    // This fails only for a group that does not exist.
                    let _ = self.apply(number, Change::SavedIndex(checksum(&index)));
                    self.flush();
                }
            }
            PageOperation::Load { id } => {
                let job = self.number(group).ok().and_then(|number| {
                    let valid = *self.state.saved_indexes.get(&number)?;
                    Some(PageJob::Load { id, number, valid, live: self.live_runs(number)? })
                });
                match job {
                    Some(job) => (self.out.jobs)(Job::Page(job)),
                    None => (self.out.report)(Event::IndexLoaded {
                        load: id,
                        index: Bytes::new(),
                        live: Vec::new(),
                    }),
                }
            }
            _ => {}
        }
    }

    /// A store's messages, unless some are known to be lost, which a start must find.
    fn live_runs(&self, number: u64) -> Option<Vec<(Sequence, Sequence)>> {
        let group = self.state.groups.get(&number).filter(|group| group.findings.is_empty())?;
        let mut runs: Vec<(Sequence, Sequence)> = Vec::new();
        for block in group.blocks.iter() {
            if runs.len() > MAX_RUNS || !block.extents().iter().all(|it| self.writer.has(*it)) {
                return None;
            }
            for (first, last) in
                block.live.iter().map(|it| (Sequence::new(it.0), Sequence::new(it.1)))
            {
                match runs.last_mut() {
                    Some((_, end)) if end.next() == first => *end = last,
                    _ => runs.push((first, last)),
                }
            }
        }
        Some(runs)
    }
}
