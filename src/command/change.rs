//! Changes to a group's log and to a stream's store.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::event::{RecoveryStatus, TermAndVote};
use crate::ids::{Index, Sequence, Term};

/// A change to a group's log, vote, snapshot or recovery state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LogChange {
    /// Append a record.
    Append {
        /// The record's index: the last index plus one.
        index: Index,
        /// The record: one encoded append entry.
        record: Bytes,
    },
    /// Remove every record after this one.
    Truncate {
        /// The new last record.
        last: Index,
    },
    /// Remove every record up to and including this one.
    Compact {
        /// The last record removed.
        through: Index,
    },
    /// Remove every record, and continue the log after `last`.
    Reset {
        /// The new last index.
        last: Index,
    },
    /// Replace the term and vote, by overwriting the older of the two slots.
    TermAndVote(TermAndVote),
    /// Replace the snapshot. Delete the previous one only once this one is durable.
    Snapshot {
        /// The last record that it covers.
        index: Index,
        /// The term of that record.
        term: Term,
        /// The whole file.
        file: Bytes,
    },
    /// Persist the member's recovery state. The node issues it before an impaired member discards
    /// any data, and again after the writes that restore that data.
    Standing(RecoveryStatus),
    /// Append a chunk to a temporary snapshot file, beside the current snapshot. The temporary file
    /// must not be found after a restart.
    SnapshotPart {
        /// The file's length before this chunk. Zero starts a new file and discards any earlier
        /// one.
        offset: u64,
        /// The chunk.
        part: Bytes,
    },
    /// Make the temporary file the current snapshot. Delete the previous one only once this one is
    /// durable. The node has already read the file back and verified it.
    PlaceSnapshot {
        /// The last record that it covers.
        index: Index,
        /// The term of that record.
        term: Term,
        /// The file's length in bytes.
        length: u64,
    },
    /// Discard the temporary snapshot file.
    DropSnapshotParts,
}

/// A change to a stream's store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StoreChange {
    /// Append messages. Their sequences ascend, and are higher than those of all stored messages.
    Messages {
        /// The buffer that `places` points into.
        block: Bytes,
        /// The location of each message in `block`.
        places: Vec<Place>,
    },
    /// Remove messages. The ranges are inclusive, ascending and disjoint.
    Remove(Vec<(Sequence, Sequence)>),
    /// Remove some messages and append others, atomically.
    Exchange(Box<Exchange>),
    /// Remove every message, as a purge of the whole stream does.
    Clear,
    /// Update only the mark.
    Mark,
    /// Persist these bytes until a mark clears
    /// [`StoreMark::only_added`](crate::event::StoreMark::only_added). They hold the snapshot whose
    /// messages are being fetched, or the state before whose record no message is removed. Return
    /// them in [`Opened::only_adds`](crate::event::Opened::only_adds).
    OnlyAdds(Bytes),
    /// Persist these bytes, replacing the previous ones: the latest stream configuration from the
    /// log. Return them in [`Opened::configured`](crate::event::Opened::configured).
    Configure(Bytes),
    /// Persist these bytes, replacing the previous ones: the times at which the stream's schedules
    /// fire. Return them in [`Opened::schedules`](crate::event::Opened::schedules).
    Schedules(Bytes),
    /// Replace a range of lost or untrusted messages, atomically.
    Mend(Box<RepairRange>),
    /// Remove a message, and overwrite its bytes once the log no longer holds them. Emitted only
    /// with [`DiskFeatures::erases`](crate::DiskFeatures::erases).
    Erase(Sequence),
    /// Like [`Remove`](Self::Remove), for a replica that has missed an erasure: overwrite the bytes of
    /// these messages, and of the records that the log has dropped. There may be no range. Emitted only
    /// with [`DiskFeatures::erases`](crate::DiskFeatures::erases).
    EraseRanges(Vec<(Sequence, Sequence)>),
}

/// Replacements for messages that [`Event::MessagesLost`](crate::event::Event::MessagesLost)
/// reported, or that are readable but differ from other replicas. Every stored message in
/// `first..=last` is removed, and no other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairRange {
    /// The first sequence of the range.
    pub first: Sequence,
    /// The last sequence of the range.
    pub last: Sequence,
    /// As in [`StoreChange::Messages`], but within the range. May be empty.
    pub block: Bytes,
    /// As in [`StoreChange::Messages`], but within the range. May be empty.
    pub places: Vec<Place>,
}

/// New messages, together with the old ones that the stream's retention limits remove for them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchange {
    /// As in [`StoreChange::Remove`]. All are before the added messages.
    pub removed: Vec<(Sequence, Sequence)>,
    /// As in [`StoreChange::Messages`].
    pub block: Bytes,
    /// As in [`StoreChange::Messages`].
    pub places: Vec<Place>,
}

/// The location of a message in a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The message's sequence.
    pub sequence: Sequence,
    /// The offset of its first byte, which is the op byte.
    pub offset: u32,
    /// Its length in bytes.
    pub length: u32,
}
