//! Writes a state machine's snapshot as a checkpoint, at the pace of the disk.

use core::fmt;
use core::ops::Range;

use bytes::Bytes;

use super::{ExportedParts, MachineError};
use crate::command::CheckpointUpdate;
use crate::event::CheckpointStep;
use crate::ids::{CheckpointId, Index};
use crate::limits::Limits;

/// Turns the parts of a snapshot into checkpoint steps.
#[derive(Debug)]
pub(super) struct SnapshotWriter {
    /// [`Limits::snapshot_part`].
    chunk: u64,
    /// [`Limits::snapshot_parts_in_flight`].
    in_flight: u64,
    task: Option<Task>,
}

/// A snapshot whose last step is not sent yet.
struct Task {
    /// The indexes at which the state was the captured one. Records without entries, which the
    /// state machine does not see, extend this range.
    valid: Range<Index>,
    /// The checkpoint and its index, once the node has begun it.
    begun: Option<(CheckpointId, Index)>,
    parts: ExportedParts,
    /// The unsent rest of the current part.
    rest: Bytes,
    sent: u64,
    written: u64,
}

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Task").field("begun", &self.begun).finish_non_exhaustive()
    }
}

impl SnapshotWriter {
    pub(super) fn new(limits: &Limits) -> Self {
        let chunk = limits.snapshot_part.get().max(1);
        Self { chunk, in_flight: limits.snapshot_parts_in_flight.get(), task: None }
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.task.is_none()
    }

    /// Keeps the state at `applied` until the node begins or refuses the checkpoint.
    pub(super) fn begin(&mut self, applied: Index, parts: ExportedParts) {
        let (valid, rest) = (applied..Index::MAX, Bytes::new());
        self.task = Some(Task { valid, begun: None, parts, rest, sent: 0, written: 0 });
    }

    /// Notes that the state changed at this index.
    pub(super) fn applied(&mut self, index: Index) {
        if let Some(task) = &mut self.task {
            task.valid.end = task.valid.end.min(index);
        }
    }

    pub(super) fn update(&mut self, update: &CheckpointUpdate) {
        let Some(task) = &mut self.task else { return };
        match (update, task.begun) {
            (CheckpointUpdate::Begun { id, index, .. }, None) => task.begun = Some((*id, *index)),
            (CheckpointUpdate::Refused(_), None) => self.task = None,
            (CheckpointUpdate::Written { id, bytes }, Some((ours, _))) if *id == ours => {
                task.written = *bytes;
            }
            (CheckpointUpdate::Ended { id, .. }, Some((ours, _))) if *id == ours => {
                self.task = None
            }
            _ => {}
        }
    }

    /// Drops the snapshot in progress.
    pub(super) fn cancel(&mut self) {
        self.task = None;
    }

    /// Returns the next step; `None` while waiting for the node or its disk.
    pub(super) fn next_step(&mut self) -> Option<Result<CheckpointStep, MachineError>> {
        let task = self.task.as_mut()?;
        let (id, index) = task.begun?;
        // The state may be ahead of a log that is being recovered.
        if !task.valid.contains(&index) {
            self.task = None;
            return Some(Ok(CheckpointStep::Abandon(id)));
        }
        while task.rest.is_empty() {
            let Some(part) = task.parts.next() else {
                self.task = None;
                return Some(Ok(CheckpointStep::Finish(id)));
            };
            match part {
                Ok(part) => task.rest = part,
                Err(error) => return Some(Err(error)),
            }
        }
        // The node reports no progress until it has a full chunk, and one more byte for the first.
        let window =
            self.in_flight.max(self.chunk.saturating_add((task.sent <= self.chunk).into()));
        let room = window.saturating_sub(task.sent.saturating_sub(task.written));
        let part = task.rest.split_to(room.min(task.rest.len() as u64) as usize);
        task.sent += part.len() as u64;
        (!part.is_empty()).then_some(Ok(CheckpointStep::Write { id, part }))
    }
}
