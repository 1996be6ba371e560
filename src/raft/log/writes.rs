//! Follows how far clients have written in a log, as opposed to its leaders.

use super::Position;
use crate::wire::has_normal_entry;

/// The bounds with which a log proves that giving it up loses no client's write.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Writes {
    last: Position,
    inherited: Position,
}

impl Writes {
    /// A snapshot does not show which of its records were writes, so the last one counts as such.
    pub(super) fn after(snapshot: Position) -> Self {
        Self { last: snapshot, inherited: Position::default() }
    }

    /// No later record has an entry for the state machine.
    pub(crate) const fn last(&self) -> Position {
        self.last
    }

    /// The end of the records that the log has had since it was opened.
    pub(crate) const fn inherited(&self) -> Position {
        self.inherited
    }

    /// Whether a client may have written since the log was opened.
    pub(crate) fn has_new(&self) -> bool {
        self.last.is_after(self.inherited)
    }

    #[inline]
    pub(super) fn note(&mut self, position: Position, record: &[u8]) {
        if has_normal_entry(record) {
            self.last = position;
        }
    }

    pub(super) const fn note_opened(&mut self, end: Position) {
        self.inherited = end;
    }

    pub(super) fn truncate(&mut self, end: Position) {
        for bound in [&mut self.last, &mut self.inherited] {
            if bound.index > end.index {
                *bound = end;
            }
        }
    }
}
