//! The state of a stream's schedules that its messages do not show.
//!
//! A snapshot has it in its configuration entry, as far as that has room. The rest follows the entry: the byte
//! 251, a length of 4 bytes in little-endian, and the two lists in postcard's encoding.

use alloc::vec::Vec;

use bytes::{BufMut, BytesMut};
use serde::{Deserialize, Serialize};

use super::section;
use crate::ids::Sequence;

pub(super) const MARKER: u8 = 251;

/// The schedules, by the sequences of their messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScheduleState {
    /// Those that have ended, although their messages remain.
    pub(crate) ended: Vec<Sequence>,
    /// The next time of each repeating one, in nanoseconds.
    pub(crate) next_firings: Vec<(Sequence, i64)>,
}

impl ScheduleState {
    /// Keeps what takes the room of `count` numbers, and returns the rest. A firing takes that of three at most.
    pub(super) fn split_off(&mut self, count: usize) -> Self {
        let ended = self.ended.split_off(count.min(self.ended.len()));
        let firings = ((count - self.ended.len()) / 3).min(self.next_firings.len());
        Self { ended, next_firings: self.next_firings.split_off(firings) }
    }

    /// Appends its section, unless it is empty.
    pub(super) fn encode(&self, buffer: &mut BytesMut) {
        if *self != Self::default() {
            let bytes = postcard::to_vec(self).unwrap_or_default();
            section::put(MARKER, buffer, |buffer| buffer.put_slice(&bytes));
        }
    }

    /// Adds the schedules of the section at the start of these bytes. Returns `None` if that is malformed.
    pub(super) fn and_section(mut self, bytes: &[u8]) -> Option<Self> {
        if let Some(body) = section::body(MARKER, bytes) {
            let Self { ended, next_firings } = postcard::from_bytes(body).ok()?;
            self.ended.extend(ended);
            self.next_firings.extend(next_firings);
        }
        Some(self)
    }
}
