//! What a stream keeps at most, and what gives way: the part of its configuration that decides what an
//! applied message takes out.
//!
//! Upstream: `enforceMsgLimit`, `enforceBytesLimit` and `enforceMsgPerSubjectLimit` in
//! `server/filestore.go`. All of it follows from the messages, so every replica takes out the same.

use crate::ids::Sequence;
use crate::stream::index::{Ranges, StreamIndex};
use crate::wire::{DiscardPolicy, StorageType, StreamConfig};

/// The bounds of one stream; each is none where the stream has no such bound.
#[derive(Clone, Copy, Debug)]
pub(in crate::stream) struct RetentionLimits {
    /// Messages.
    pub(in crate::stream) messages: Option<u64>,
    /// Bytes of all messages.
    pub(in crate::stream) bytes: Option<u64>,
    /// Messages of one subject.
    pub(in crate::stream) per_subject: Option<u64>,
    /// What gives way.
    pub(in crate::stream) discard: DiscardPolicy,
    /// How bytes are counted.
    pub(in crate::stream) storage: StorageType,
}

impl RetentionLimits {
    pub(in crate::stream) fn of(config: &StreamConfig) -> Self {
        let limit = |value: i64| u64::try_from(value).ok().filter(|value| *value > 0);
        Self {
            messages: limit(config.max_msgs),
            bytes: limit(config.max_bytes),
            per_subject: limit(config.max_msgs_per_subject),
            discard: config.discard,
            storage: config.storage,
        }
    }

    /// Takes out what there is no room for, now that the message of this sequence was added.
    pub(in crate::stream) fn enforce(
        &self,
        index: &mut StreamIndex,
        added: Sequence,
        removed: &mut Ranges,
    ) {
        if let Some(max) = self.per_subject {
            while let Some(oldest) = index.oldest_beyond(added, max) {
                if !take(index, oldest, removed) {
                    break;
                }
            }
        }
        self.enforce_totals(index, removed);
    }

    /// Takes out what there is no room for, now that these are the bounds. Costs the number of
    /// subjects, and of messages that go.
    ///
    /// Upstream does the same but where messages of a subject had no bound before: there it waits for
    /// the subject's next message.
    pub(in crate::stream) fn enforce_all(&self, index: &mut StreamIndex) -> Ranges {
        let mut removed = Ranges::default();
        self.enforce_totals(index, &mut removed);
        if let Some(max) = self.per_subject {
            removed.append(index.remove_beyond(max));
        }
        removed.sort();
        removed
    }

    fn enforce_totals(&self, index: &mut StreamIndex, removed: &mut Ranges) {
        // Where new messages are discarded, the leader has refused them.
        if self.discard != DiscardPolicy::Old {
            return;
        }
        let full = |index: &StreamIndex| {
            self.messages.is_some_and(|max| index.messages() > max)
                || self.bytes.is_some_and(|max| index.bytes() > max)
        };
        while index.messages() > 0 && full(index) {
            let first = index.first();
            if !take(index, first, removed) {
                break;
            }
        }
    }
}

/// Takes one message out; whether it was there.
fn take(index: &mut StreamIndex, sequence: Sequence, removed: &mut Ranges) -> bool {
    let there = index.remove(sequence);
    if there {
        removed.push(sequence);
    }
    there
}
