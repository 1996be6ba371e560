//! A stream's retention limits, which determine the messages that an applied message evicts.
//!
//! Upstream: `enforceMsgLimit`, `enforceBytesLimit` and `enforceMsgPerSubjectLimit` in
//! `server/filestore.go`. Evictions follow from the messages alone, so they are the same on every
//! replica.

use crate::ids::Sequence;
use crate::stream::index::StreamIndex;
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

    /// The message that a new one on this subject evicts by the per-subject limit.
    pub(in crate::stream) fn evicted_by(
        &self,
        index: &StreamIndex,
        subject: &[u8],
    ) -> Option<Sequence> {
        index.oldest_at(subject, self.per_subject?)
    }

    /// Whether the stream must evict its first message. With `DiscardPolicy::New`, the leader has
    /// already rejected the excess.
    pub(in crate::stream) fn is_exceeded(&self, index: &StreamIndex) -> bool {
        self.discard == DiscardPolicy::Old
            && (self.messages.is_some_and(|max| index.messages() > max)
                || self.bytes.is_some_and(|max| index.bytes() > max))
    }
}
