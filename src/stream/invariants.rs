//! Consistency checks between a stream's counters.

use alloc::string::String;

use super::Stream;
use crate::raft::invariants::holds;

impl Stream {
    /// Checks the invariants in constant time, and describes the first violation.
    pub(crate) fn check_invariants(&self) -> Result<(), String> {
        let index = &self.contents.index;
        let (first, last, messages) = (index.first(), index.last(), index.messages());
        holds!(first <= last.next(), "the first message is {first}, and the last {last}");
        let span = last.next().since(first);
        holds!(messages <= span, "{messages} messages between {first} and {last}");
        let (bytes, subjects) = (index.bytes(), index.subjects() as u64);
        holds!((messages == 0) == (bytes == 0), "{messages} messages of {bytes} bytes");
        holds!(subjects <= messages, "{messages} messages of {subjects} subjects");
        Ok(())
    }
}
