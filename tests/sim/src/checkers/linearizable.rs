//! The model that linearizable reads are checked against.
//!
//! Other checkers establish that a group applies one sequence of changes everywhere. The position in
//! that sequence is then the only possible order of linearization, and no search is needed: a history
//! is linearizable if each read reflects every operation, write or read, that was answered before the
//! read began. A position is a record's index in a plain group, and a message's sequence in a stream.

use bytes::Bytes;
use jetwake::ids::Sequence;

use crate::history::History;

pub(crate) const RULE: &str = "reads are linearizable";

/// The newest position that any answered operation of a group has shown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Floor {
    /// The position; zero before the first operation.
    pub position: u64,
    /// The subject of a stream's message at that position.
    pub subject: Bytes,
}

impl Floor {
    /// Notes an answered operation.
    pub(crate) fn raise(&mut self, position: u64, subject: &Bytes) {
        if position > self.position {
            *self = Self { position, subject: subject.clone() };
        }
    }

    /// Checks a read of a plain group that began at this floor, and saw the state at `applied`.
    pub(crate) fn check_state(&self, applied: u64) -> Result<(), String> {
        let floor = self.position;
        if applied >= floor {
            Ok(())
        } else {
            Err(format!("sees record {applied}, but {floor} was answered before it began"))
        }
    }

    /// Checks a read of a stream that began at this floor, and asked for the last message or for
    /// the first one from the floor on. `found` is that message's sequence, or zero. `removed` says
    /// whether the removal of the floor's message was acknowledged before the read began.
    pub(crate) fn check_message(
        &self,
        found: u64,
        removed: bool,
        history: &History,
    ) -> Result<(), String> {
        let floor = self.position;
        if found < floor && !history.may_be_gone(Sequence::new(floor), &self.subject) {
            return Err(format!("misses message {floor}, which was answered before it began"));
        }
        if removed && found == floor {
            Err(format!("sees message {floor}, which was removed before it began"))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_must_reflect_what_was_answered_before_it() {
        let (mut floor, mut history) = (Floor::default(), History::default());
        floor.raise(5, &Bytes::from_static(b"s.a"));
        floor.raise(3, &Bytes::from_static(b"s.b"));
        assert_eq!([4, 5, 6].map(|at| floor.check_state(at).is_ok()), [false, true, true]);
        let allowed = |removed, history: &History| {
            [4, 5, 6].map(|found| floor.check_message(found, removed, history).is_ok())
        };
        assert_eq!(allowed(false, &history), [false, true, true]);
        history.ask_delete(Sequence::new(5));
        assert_eq!(allowed(false, &history), [true, true, true]);
        assert_eq!(allowed(true, &history), [true, false, true]);
    }
}
