//! Messages that promise something which is not on disk yet.
//!
//! The rule of the whole crate is kept here: an ack or a vote leaves only after the write that it
//! rests on was reported durable.

use alloc::collections::VecDeque;
use alloc::string::String;

use super::invariants::holds;
use crate::command::Command;
use crate::ids::WriteId;
use crate::outbox::Outbox;

/// Commands, each with the write that must be durable before it leaves; ascending.
#[derive(Debug, Default)]
pub(crate) struct DeferredSends {
    waiting: VecDeque<(WriteId, Command)>,
    written: WriteId,
}

impl DeferredSends {
    /// Hands the command out once `write` is durable, at once if it is.
    pub(crate) fn send_after(&mut self, write: WriteId, command: Command, out: &mut Outbox) {
        if write <= self.written {
            out.push(command);
        } else {
            self.waiting.push_back((write, command));
        }
    }

    /// Releases what rests on writes up to `through`.
    pub(crate) fn written(&mut self, through: WriteId, out: &mut Outbox) {
        self.written = self.written.max(through);
        while self.waiting.front().is_some_and(|(write, _)| *write <= through) {
            if let Some((_, command)) = self.waiting.pop_front() {
                out.push(command);
            }
        }
    }

    /// Looks for a relation that does not hold, and says which.
    pub(super) fn check_invariants(&self) -> Result<(), String> {
        let written = self.written;
        let mut after = written;
        for (write, _) in &self.waiting {
            holds!(*write > written, "what rests on write {write} waits, and {written} is on disk");
            holds!(*write >= after, "what rests on write {write} waits behind {after}");
            after = *write;
        }
        Ok(())
    }

    /// Forgets all that waits: what it rests on will not be written.
    pub(crate) fn clear(&mut self) {
        self.waiting.clear();
    }
}
