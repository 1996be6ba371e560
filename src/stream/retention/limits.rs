//! A stream's retention limits, which determine the messages that an applied message evicts.
//!
//! Upstream: `enforceMsgLimit`, `enforceBytesLimit` and `enforceMsgPerSubjectLimit` in
//! `server/filestore.go`. Evictions follow from the messages alone, so they are the same on every
//! replica.

use crate::ids::Sequence;
use crate::stream::index::{Ranges, StreamIndex};
use crate::wire::{DiscardPolicy, StorageType, StreamConfig};

/// The limits of one stream. `None` means unlimited.
#[derive(Clone, Copy, Debug)]
pub(in crate::stream) struct RetentionLimits {
    /// Maximum number of messages.
    pub(in crate::stream) messages: Option<u64>,
    /// Maximum total bytes.
    pub(in crate::stream) bytes: Option<u64>,
    /// Maximum messages per subject.
    pub(in crate::stream) per_subject: Option<u64>,
    /// Whether old or new messages are discarded at a limit.
    pub(in crate::stream) discard: DiscardPolicy,
    /// The storage type, which determines a message's size.
    pub(in crate::stream) storage: StorageType,
    /// Whether a copied message is stored without the effect of its rollup. A stream is sealed
    /// while it is restored, and the messages of a backup do not replace each other.
    pub(in crate::stream) ignores_copied_rollups: bool,
}

/// Whether a message may remove others through its header.
pub(in crate::stream) const fn allows_rollups(config: &StreamConfig) -> bool {
    config.allow_rollup_hdrs && !config.deny_purge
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
            ignores_copied_rollups: config.sealed
                || config.has_origins() && !allows_rollups(config),
        }
    }

    /// The size of the message that a new one on this subject evicts by the per-subject limit.
    pub(in crate::stream) fn evicted_by(&self, index: &StreamIndex, subject: &[u8]) -> Option<u64> {
        index.oldest_size_at(subject, self.per_subject?).map(u64::from)
    }

    /// Removes the messages that exceed the limits after the message `added` was appended.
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

    /// Removes the messages that exceed the limits after these have changed. The cost is linear in
    /// the number of subjects and removed messages.
    ///
    /// nats-server does the same, unless there was no per-subject limit before. Then it waits for
    /// each subject's next message.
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
        // With `DiscardPolicy::New`, the leader has already rejected the excess.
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

/// Removes one message, and returns whether it existed.
fn take(index: &mut StreamIndex, sequence: Sequence, removed: &mut Ranges) -> bool {
    let there = index.remove(sequence);
    if there {
        removed.push(sequence);
    }
    there
}
