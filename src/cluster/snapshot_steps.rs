//! Takes a snapshot of the assignments in steps, between which the node's other groups run.
//!
//! Invariant: the assignments do not change between two steps. The group applies no record meanwhile.

use alloc::string::String;

use bytes::Bytes;

use super::assignments::{Assignments, StreamKey};
use crate::ids::Index;
use crate::limits::Limits;
use crate::time::Time;
use crate::wire::{MetaSnapshotWriter, WireError};

/// A snapshot in progress.
#[derive(Debug, Default)]
pub(crate) struct SnapshotSteps {
    /// The state machine's applied and settled records, which identify its assignments.
    pub(crate) of: (Index, Index),
    /// The time of the next step.
    pub(crate) due: Time,
    writer: MetaSnapshotWriter,
    /// The next stream, and its next consumer if it is begun.
    next: Option<(StreamKey, Option<String>)>,
}

impl SnapshotSteps {
    pub(crate) fn new(of: (Index, Index)) -> Self {
        Self { of, ..Self::default() }
    }

    /// Encodes about this many assignments, and returns the snapshot if those were the last.
    ///
    /// # Errors
    /// The snapshot could not be read back.
    pub(crate) fn advance(
        &mut self,
        assignments: &Assignments,
        mut count: usize,
        limits: &Limits,
    ) -> Result<Option<Bytes>, WireError> {
        let (first, mut consumer) = self.next.take().unzip();
        for (key, stream) in assignments.streams_from(first.as_ref()) {
            if count == 0 {
                self.next = Some((key.clone(), None));
                return Ok(None);
            }
            let from = consumer.take().flatten();
            let consumers = stream.consumers_from(from.as_deref().unwrap_or_default());
            let later = consumers.clone().nth(count).map(|next| next.name.clone());
            let (taken, ends) = (consumers.take(count), (from.is_none(), later.is_none()));
            count = count.saturating_sub(1 + taken.clone().count());
            self.writer.add(&stream.assignment, taken, ends, limits)?;
            if later.is_some() {
                self.next = Some((key.clone(), later));
                return Ok(None);
            }
        }
        core::mem::take(&mut self.writer).finish(limits).map(Some)
    }
}
