//! Running totals of a node's replicas, so that a monitor need not visit each.

use super::group::{Group, StateMachine};
use crate::wire::StorageType;

macro_rules! totals {
    ($($(#[$doc:meta])* $field:ident,)*) => {
        /// The sums over a node's replicas of streams and consumers.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct ReplicaTotals {
            $($(#[$doc])* pub $field: u64,)*
        }

        impl ReplicaTotals {
            /// Replaces a part of the sums. They may wrap, because a `max_bytes` can be huge.
            pub(crate) const fn replace(&mut self, before: &Self, now: &Self) {
                $(self.$field = self.$field.wrapping_add(now.$field).wrapping_sub(before.$field);)*
            }
        }
    };
}

totals! {
    /// The replicas of streams.
    streams,
    /// Those that lead.
    streams_led,
    /// The replicas of consumers.
    consumers,
    /// Those that lead.
    consumers_led,
    /// The groups of any kind that have another member.
    replicated,
    /// The messages of all streams.
    messages,
    /// The bytes of the streams in memory.
    memory_bytes,
    /// The bytes of the streams in files.
    file_bytes,
    /// The `max_bytes` of the streams in memory.
    reserved_memory,
    /// The `max_bytes` of the streams in files.
    reserved_files,
}

/// One group's part in the totals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Summand {
    /// `Some` for a stream.
    storage: Option<StorageType>,
    is_consumer: bool,
    leads: bool,
    is_replicated: bool,
    messages: u64,
    bytes: u64,
    max_bytes: u64,
}

impl Summand {
    pub(super) fn of(group: &Group) -> Self {
        let raft = &group.member.raft;
        let any = Self {
            is_consumer: matches!(group.machine, StateMachine::Consumer(_)),
            leads: raft.leads(),
            is_replicated: !raft.others().is_empty(),
            ..Self::default()
        };
        let Some(stream) = group.stream() else { return any };
        Self {
            storage: Some(stream.config().storage),
            messages: stream.index().messages(),
            bytes: stream.stored_bytes(),
            max_bytes: stream.config().max_bytes.try_into().unwrap_or(0),
            ..any
        }
    }

    pub(super) fn totals(self) -> ReplicaTotals {
        let (is_stream, messages) = (self.storage.is_some(), self.messages);
        let only = |storage, bytes| if self.storage == Some(storage) { bytes } else { 0 };
        ReplicaTotals {
            streams: is_stream.into(),
            streams_led: (is_stream && self.leads).into(),
            consumers: self.is_consumer.into(),
            consumers_led: (self.is_consumer && self.leads).into(),
            replicated: self.is_replicated.into(),
            messages,
            memory_bytes: only(StorageType::Memory, self.bytes),
            file_bytes: only(StorageType::File, self.bytes),
            reserved_memory: only(StorageType::Memory, self.max_bytes),
            reserved_files: only(StorageType::File, self.max_bytes),
        }
    }
}
