//! Commands: what a [`Node`](crate::node::Node) asks of its driver.
//!
//! Log writes are performed in the order of their ids, as are store writes; loads and reads see
//! every write that was asked before them; and what is to be erased is gone before any log write is on
//! disk that was asked later. Nothing else is ordered. A message that rests on a
//! write is not handed out before [`Event::Written`](crate::event::Event::Written) said that the
//! write is on disk: a driver need not, and cannot, get that wrong.

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::event::StoreMark;
use crate::ids::{
    ByteCount, GroupId, GroupName, Index, LoadId, PeerId, RequestId, Sequence, StoreId, WriteId,
};
use crate::subject::Subject;
use crate::time::Time;
use crate::wire::StorageType;

mod change;
mod checkpoint;
mod report;

pub use change::{Exchange, LogChange, Place, RepairRange, StoreChange};
pub use checkpoint::{CheckpointUpdate, SnapshotRefusal};
pub use report::{Report, Role, SettingDifference};

#[doc(hidden)]
pub use self::{CheckpointUpdate as CheckpointNews, RepairRange as Mend};

/// One thing to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Command {
    /// Send a message. It may be lost, doubled or late.
    Send {
        /// To whom.
        to: Destination,
        /// The subject it arrives at.
        subject: Subject,
        /// Where an answer is awaited.
        reply: Option<Subject>,
        /// The bytes.
        payload: Bytes,
    },
    /// Listen to a subject: one literal subject, or one whose last token is `*`.
    Subscribe(Subject),
    /// Listen no longer.
    Unsubscribe(Subject),
    /// Change a group's log, and sync it; report with
    /// [`Event::Written`](crate::event::Event::Written).
    Write {
        /// Numbers the write.
        id: WriteId,
        /// Whose log.
        group: GroupId,
        /// The change.
        change: LogChange,
    },
    /// Read log records `first..=last`; answer with
    /// [`Event::Loaded`](crate::event::Event::Loaded).
    Load {
        /// Numbers the load.
        id: LoadId,
        /// Whose log.
        group: GroupId,
        /// The first record.
        first: Index,
        /// The last record.
        last: Index,
        /// Stop after this many bytes, but not before one record.
        bytes: ByteCount,
    },
    /// Change a group's store without syncing it; report with
    /// [`Event::Stored`](crate::event::Event::Stored).
    Store {
        /// Numbers the write.
        id: StoreId,
        /// Whose store.
        group: GroupId,
        /// The change.
        change: StoreChange,
        /// How far the store is after the change; written in one piece with it.
        mark: StoreMark,
    },
    /// Make a group's store survive a power cut as it is now; report with
    /// [`Event::StoreSynced`](crate::event::Event::StoreSynced).
    SyncStore {
        /// Whose store.
        group: GroupId,
        /// The last store write that must be covered.
        through: StoreId,
    },
    /// Read messages `first..=last`; answer with [`Event::Read`](crate::event::Event::Read), or
    /// [`Event::MessagesLost`](crate::event::Event::MessagesLost).
    Read {
        /// Numbers the read.
        id: LoadId,
        /// Whose store.
        group: GroupId,
        /// The first sequence.
        first: Sequence,
        /// The last sequence.
        last: Sequence,
        /// Stop after this many messages.
        messages: usize,
        /// Stop after this many bytes, but not before one message.
        bytes: ByteCount,
    },
    /// Answer a client. Each request is answered, so that whoever counts it knows that it is done, even where
    /// the client hears nothing of it ([`Answer::Silent`]).
    Answer {
        /// The request that is answered.
        id: RequestId,
        /// The answer.
        answer: Answer,
    },
    /// Apply the committed entries of a plain group; report with
    /// [`Event::Applied`](crate::event::Event::Applied).
    Apply {
        /// The group.
        group: GroupId,
        /// The place of the record in the log.
        index: Index,
        /// The record's normal entries, in order.
        entries: Vec<Bytes>,
    },
    /// Replace the machine of a plain group by a snapshot's data; report with
    /// [`Event::Applied`](crate::event::Event::Applied). A large one comes by
    /// [`ApplySnapshotPart`](Self::ApplySnapshotPart).
    ApplySnapshot {
        /// The group.
        group: GroupId,
        /// The last record that the snapshot covers.
        index: Index,
        /// What the machine gave when the snapshot was taken.
        data: Bytes,
    },
    /// Something that a person may want to know; nothing needs to be done.
    Report {
        /// The group it is about, if it is about one.
        group: Option<GroupId>,
        /// What happened.
        report: Report,
    },
    /// Tell the machine of a plain group how its snapshot stands.
    Checkpoint {
        /// The group.
        group: GroupId,
        /// What there is to tell.
        news: CheckpointUpdate,
    },
    /// A stream or consumer was assigned to this server: open the disk of its group, which is told
    /// from others by the group's name; answer with
    /// [`Event::Opened`](crate::event::Event::Opened), and
    /// [`RecoveryStatus::Unknown`](crate::event::RecoveryStatus::Unknown) if nothing was ever written there.
    OpenGroup {
        /// The number by which commands and events name the group until it is closed; numbers are
        /// not used again.
        group: GroupId,
        /// The group's name: the same after a restart, where the number may be another.
        name: GroupName,
        /// Where what it holds is kept.
        storage: StorageType,
    },
    /// Nothing more is asked of a group: let go of its disk, behind all that was asked before. What
    /// it holds stays.
    CloseGroup(GroupId),
    /// A stream or consumer was removed, or is no longer this server's: remove what the disk holds of
    /// the group of this name, if it holds anything. The group is closed, or was never opened.
    ///
    /// It must be done before any log write is on disk that was asked later: such a write may take away
    /// the last that is known of the group, and what is left of it would stay for ever.
    EraseGroup(GroupName),
    /// Read a part of a snapshot file; answer with
    /// [`Event::SnapshotLoaded`](crate::event::Event::SnapshotLoaded).
    LoadSnapshot {
        /// Numbers the load.
        id: LoadId,
        /// Whose snapshot.
        group: GroupId,
        /// Which file.
        file: SnapshotFile,
        /// The first byte.
        offset: u64,
        /// How many bytes, if the file has them.
        bytes: ByteCount,
    },
    /// Replace the machine of a plain group by a large snapshot, of which this is the next part. The
    /// one at offset zero begins it, and ends another one that was begun. The core asks for the next
    /// part when [`StateMachineEvent::TookPart`](crate::event::StateMachineEvent::TookPart) came; the last is
    /// reported with [`Event::Applied`](crate::event::Event::Applied).
    ///
    /// The snapshot's hash is checked before the last part is handed out: what a machine was given
    /// must not take the place of its state before.
    ApplySnapshotPart {
        /// The group.
        group: GroupId,
        /// The last record that the snapshot covers.
        index: Index,
        /// Bytes of the snapshot's data before this part.
        offset: u64,
        /// Some bytes; none only if it is the last.
        part: Bytes,
        /// Whether nothing follows.
        last: bool,
    },
}

/// A snapshot file of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotFile {
    /// The one that counts.
    Current,
    /// The one that [`LogChange::SnapshotPart`] writes.
    Parts,
}

/// Who gets a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Destination {
    /// These peers. A transport with subjects publishes once.
    Peers(Arc<[PeerId]>),
    /// Whoever listens to the subject.
    Subscribers,
}

/// What a client is told.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Answer {
    /// Upstream's JSON: a PubAck, an API response, an error.
    Json(Bytes),
    /// Messages of this replica.
    Messages {
        /// In order of sequence.
        messages: Vec<Message>,
        /// Where to read on; none at the end of the stream.
        next: Option<Sequence>,
    },
    /// The same, where upstream says nothing: its stream does not acknowledge (`no_ack`), or the message was only
    /// to be traced, and this is empty. A driver must not send it to NATS clients; its own may want to know.
    Silent(Bytes),
}

impl Answer {
    /// What a client hears nothing of, if that is so.
    pub(crate) fn silent_if(self, silent: bool) -> Self {
        match self {
            Self::Json(json) if silent => Self::Silent(json),
            other => other,
        }
    }
}

/// A message as clients see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// Its place in the stream.
    pub sequence: Sequence,
    /// When the leader took it.
    pub time: Time,
    /// Its subject.
    pub subject: Bytes,
    /// Its header block, or empty.
    pub header: Bytes,
    /// Its body.
    pub payload: Bytes,
}
