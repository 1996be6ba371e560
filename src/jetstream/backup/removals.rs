//! The messages that a restore has stored, and that a later part of its backup removes.

use alloc::vec::Vec;

use super::TICK;
use crate::ids::Sequence;
use crate::stream::Stream;
use crate::time::Time;
use crate::wire::SequenceSet;

/// Maximum sequences that one step examines, and maximum removals that it proposes.
const MAX_EXAMINED: usize = 1 << 16;
const MAX_PROPOSED: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Removals {
    left: SequenceSet,
    /// The earliest time at which removals that have had no effect are proposed again.
    retry_at: Time,
}

/// The outcome of [`Removals::advance`].
pub(super) struct Progress {
    /// Whether a message has gone since the last step.
    pub(super) has_advanced: bool,
    /// The removals to propose now.
    pub(super) due: Vec<Sequence>,
}

impl Removals {
    pub(super) const fn new(left: SequenceSet) -> Self {
        Self { left, retry_at: Time::ZERO }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.left.is_empty()
    }

    /// Forgets the first messages that are gone, and selects the next removals. It only reads the
    /// stream, because a step of the stream's group wakes the restore again.
    pub(super) fn advance(&mut self, stream: &Stream, now: Time) -> Progress {
        let (mut gone, mut due) = (Vec::new(), Vec::new());
        for sequence in self.left.iter().take(MAX_EXAMINED) {
            let list = if stream.index().contains(sequence) { &mut due } else { &mut gone };
            list.push(sequence);
            if due.len() == MAX_PROPOSED {
                break;
            }
        }
        gone.iter().for_each(|sequence| _ = self.left.remove(*sequence));
        let has_advanced = !gone.is_empty();
        if has_advanced {
            self.retry_at = now;
        }
        if self.retry_at <= now && stream.may_release(now) {
            self.retry_at = now + TICK;
        } else {
            due.clear();
        }
        Progress { has_advanced, due }
    }
}
