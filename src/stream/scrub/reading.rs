//! Reads a range from the local store and computes its digest.

use alloc::vec::Vec;

use crate::event::StoredMessage;
use crate::ids::{LoadId, Sequence};
use crate::stream::turn::Turn;
use crate::wire::{RangeDigest, StreamMessageView};

/// A range that is being read.
#[derive(Debug)]
pub(super) struct Reading {
    pub(super) first: Sequence,
    pub(super) last: Sequence,
    /// The range's message count in the index when the read began.
    messages: u64,
    load: LoadId,
    sum: RangeDigest,
}

/// The result of one read within a range.
pub(super) enum Read {
    /// There is more to read.
    Part,
    /// The digest of the entire range.
    All(RangeDigest),
    /// Messages were removed during the read.
    Moved,
}

impl Reading {
    pub(super) fn new(turn: &mut Turn<'_, '_>, (first, last): (Sequence, Sequence)) -> Self {
        let load = load(turn, (first, last));
        let messages = turn.contents.index.count(first, last);
        Self { first, last, messages, load, sum: RangeDigest::default() }
    }

    /// Whether `load` is the current read.
    pub(super) fn reads(&self, load: LoadId) -> bool {
        self.load == load
    }

    /// Adds the messages of one read to the digest. A message that cannot be decoded is left out,
    /// since it could not be served either.
    pub(super) fn take(
        &mut self,
        turn: &mut Turn<'_, '_>,
        messages: &[StoredMessage],
        next: Option<Sequence>,
    ) -> Read {
        let mut unpacked = Vec::new();
        for StoredMessage { sequence, record } in messages {
            if let Ok(message) =
                StreamMessageView::decode(record, &mut unpacked, turn.context.limits)
            {
                self.sum.add(*sequence, &message);
            }
        }
        if turn.contents.index.count(self.first, self.last) != self.messages {
            return Read::Moved;
        }
        match next.filter(|next| *next <= self.last) {
            Some(next) => {
                self.load = load(turn, (next, self.last));
                Read::Part
            }
            // Use the index's count: a message missing from the index would not be served either.
            None => Read::All(RangeDigest { messages: self.messages, ..self.sum }),
        }
    }
}

fn load(turn: &mut Turn<'_, '_>, range: (Sequence, Sequence)) -> LoadId {
    let limits = turn.context.limits;
    turn.contents.store.read(turn.context.out, range, limits.read_messages, limits.load)
}
