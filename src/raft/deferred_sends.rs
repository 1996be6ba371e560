//! Messages that depend on a write that is not durable yet.
//!
//! This enforces the crate's central rule: an ack or a vote is sent only after the write that it
//! depends on has been reported durable.

use alloc::collections::VecDeque;
use alloc::string::String;

use super::invariants::holds;
use crate::command::Command;
use crate::ids::WriteId;
use crate::outbox::Outbox;

/// Commands, each with the write that must be durable before it is sent, in write order.
#[derive(Debug, Default)]
pub(crate) struct DeferredSends {
    waiting: VecDeque<(WriteId, Command)>,
    written: WriteId,
}

impl DeferredSends {
    pub(super) fn is_durable(&self, write: WriteId) -> bool {
        write <= self.written
    }

    /// Emits the command once `write` is durable, or immediately if it already is.
    pub(crate) fn send_after(&mut self, write: WriteId, command: Command, out: &mut Outbox) {
        if self.is_durable(write) {
            out.push(command);
        } else {
            self.waiting.push_back((write, command));
        }
    }

    /// Releases the commands that depend on writes up to `through`.
    pub(crate) fn written(&mut self, through: WriteId, out: &mut Outbox) {
        self.written = self.written.max(through);
        while self.waiting.front().is_some_and(|(write, _)| *write <= through) {
            if let Some((_, command)) = self.waiting.pop_front() {
                out.push(command);
            }
        }
        if self.waiting.is_empty() {
            // Only an election needs the queue.
            self.waiting = VecDeque::new();
        }
    }

    /// Returns a description of the first violated invariant, if any.
    pub(super) fn check_invariants(&self) -> Result<(), String> {
        let written = self.written;
        let mut after = written;
        for (write, _) in &self.waiting {
            holds!(*write > written, "a send waits for write {write}, but {written} is durable");
            holds!(*write >= after, "a send for write {write} is queued after one for {after}");
            after = *write;
        }
        Ok(())
    }

    /// Drops all waiting commands, because their writes will not complete.
    pub(crate) fn clear(&mut self) {
        self.waiting.clear();
    }
}
