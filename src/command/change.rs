//! Changes of what a disk holds: a group's log, and a stream's store.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::event::{RecoveryStatus, TermAndVote};
use crate::ids::{Index, Sequence, Term};

/// A change of a group's log or of what lies beside it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LogChange {
    /// Add a record after the last.
    Append {
        /// Its place: one more than the last.
        index: Index,
        /// The record: one encoded append entry.
        record: Bytes,
    },
    /// Remove every record after this one.
    Truncate {
        /// The new last record.
        last: Index,
    },
    /// Remove every record up to this one.
    Compact {
        /// The last record removed.
        through: Index,
    },
    /// Remove every record; the next one has the place after this one.
    Reset {
        /// The place that counts as the last.
        last: Index,
    },
    /// Replace the term and vote, in the older of the two slots.
    TermAndVote(TermAndVote),
    /// Put a snapshot in the place of the one before, which goes only when this is durable.
    Snapshot {
        /// The last record that it covers.
        index: Index,
        /// The term of that record.
        term: Term,
        /// The whole file.
        file: Bytes,
    },
    /// Remember how the member stands. Comes before everything that an impaired member discards,
    /// and behind all that it took in its place.
    Standing(RecoveryStatus),
    /// Add bytes to the snapshot file that is being written in parts, beside the one that counts. A
    /// start finds nothing of it.
    SnapshotPart {
        /// How many bytes of it there are before; zero begins it, and forgets another one.
        offset: u64,
        /// The bytes.
        part: Bytes,
    },
    /// Put the file that was written in parts in the place of the snapshot before, which goes only
    /// when this is durable. The core has read it back.
    PlaceSnapshot {
        /// The last record that it covers.
        index: Index,
        /// The term of that record.
        term: Term,
        /// How many bytes it has.
        length: u64,
    },
    /// Forget the file that was being written in parts.
    DropSnapshotParts,
}

/// A change of a stream's store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StoreChange {
    /// Add messages, in order of sequence, all above those there are.
    Messages {
        /// The bytes that the places point into.
        block: Bytes,
        /// Where each message lies.
        places: Vec<Place>,
    },
    /// Remove messages: inclusive ranges, ascending, apart from each other.
    Remove(Vec<(Sequence, Sequence)>),
    /// Remove messages, and add others, in one piece.
    Exchange(Box<Exchange>),
    /// Remove every message.
    Clear,
    /// Move the mark alone.
    Mark,
    /// Remember these bytes, until a mark says no more that it only added: the snapshot whose messages are
    /// being asked for, or the state before whose record nothing is taken out. A start is handed them as
    /// [`Opened::only_adds`](crate::event::Opened::only_adds).
    OnlyAdds(Bytes),
    /// Remember these bytes in the place of those before: how the stream is, as its log said last. A start
    /// is handed them as [`Opened::configured`](crate::event::Opened::configured).
    Configure(Bytes),
    /// Remember these bytes in the place of those before: when the stream's schedules send. A start is handed them as
    /// [`Opened::schedules`](crate::event::Opened::schedules).
    Schedules(Bytes),
    /// Put messages in the place of lost ones, or of ones that are not believed, in one piece.
    Mend(Box<RepairRange>),
}

/// Messages in the place of those that [`Event::MessagesLost`](crate::event::Event::MessagesLost)
/// named, or that can be read and are others elsewhere: whatever lies between the two sequences goes,
/// and nothing else.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairRange {
    /// The first sequence of the run.
    pub first: Sequence,
    /// The last sequence of the run.
    pub last: Sequence,
    /// As in [`StoreChange::Messages`], but of the run; may be empty.
    pub block: Bytes,
    /// As in [`StoreChange::Messages`], but of the run; may be none.
    pub places: Vec<Place>,
}

/// Messages that go when others come, as a stream's bounds take them out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchange {
    /// As in [`StoreChange::Remove`]; all below those that are added.
    pub removed: Vec<(Sequence, Sequence)>,
    /// As in [`StoreChange::Messages`].
    pub block: Bytes,
    /// As in [`StoreChange::Messages`].
    pub places: Vec<Place>,
}

/// Where a message lies in a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The message.
    pub sequence: Sequence,
    /// Its first byte, the op.
    pub offset: u32,
    /// Its length in bytes.
    pub length: u32,
}
