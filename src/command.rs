//! Commands: the actions that a [`Node`](crate::node::Node) requests from its driver.
//!
//! A driver must keep these orderings, and no others:
//!
//! * Log writes happen in the order of their ids, and so do store writes.
//! * A load or read sees every write issued before it. For linearizable reads of a stream, a read
//!   must also see no store write that was issued after it.
//! * An erase is complete before any log write issued after it becomes durable.
//!
//! The node holds back a message that depends on a write until
//! [`Event::Written`](crate::event::Event::Written) has reported that write as durable, so a driver
//! may send every message immediately.

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::event::{AsideCopy, StoreMark};
use crate::ids::{
    ByteCount, GroupId, GroupName, Index, LoadId, PeerId, RequestId, Sequence, StoreId, WriteId,
};
use crate::subject::Subject;
use crate::time::Time;
use crate::wire::StorageType;

mod change;
mod checkpoint;
mod client;
mod misuse;
mod outcome;
mod report;

#[doc(inline)]
pub use crate::wire::control::Message;
pub use change::{Exchange, LogChange, Place, RepairRange, StoreChange};
pub use checkpoint::{CheckpointUpdate, SnapshotRefusal};
pub use client::ClientCommand;
pub use misuse::Misuse;
pub use outcome::{Leadership, Outcome, Relayed, RequestError, Service, Success};
pub use report::{Conflict, HistoryEnd, Report, Role, SettingDifference};

/// An output of [`Node::poll`](crate::node::Node::poll).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Command {
    /// Send a message. It may be lost, duplicated or delayed, so that later ones overtake it.
    Send {
        /// The recipients.
        to: Destination,
        /// The subject.
        subject: Subject,
        /// The reply subject.
        reply: Option<Subject>,
        /// The encoded message.
        payload: Bytes,
    },
    /// Subscribe to a subject: either a literal one, or one whose last token is `*`.
    Subscribe(Subject),
    /// Cancel a subscription.
    Unsubscribe(Subject),
    /// Change a group's log and fsync it. Complete it with
    /// [`Event::Written`](crate::event::Event::Written) or
    /// [`Event::WriteFailed`](crate::event::Event::WriteFailed). Many writes may share one fsync.
    Write {
        /// The id of the write. Ids increase across all groups of the node.
        id: WriteId,
        /// The group.
        group: GroupId,
        /// The change.
        change: LogChange,
    },
    /// Read the log records `first..=last`. Complete it with
    /// [`Event::Loaded`](crate::event::Event::Loaded) or
    /// [`Event::LoadFailed`](crate::event::Event::LoadFailed).
    Load {
        /// The id to pass back with the result.
        id: LoadId,
        /// The group.
        group: GroupId,
        /// The first record.
        first: Index,
        /// The last record.
        last: Index,
        /// Stop after this many bytes, but return at least one record.
        bytes: ByteCount,
    },
    /// Change a group's message store, without an fsync. Complete it with
    /// [`Event::Stored`](crate::event::Event::Stored) or
    /// [`Event::StoreFailed`](crate::event::Event::StoreFailed).
    Store {
        /// The id of the write. Ids increase across all groups of the node.
        id: StoreId,
        /// The group.
        group: GroupId,
        /// The change.
        change: StoreChange,
        /// The store's progress after the change. Write it atomically with the change.
        mark: StoreMark,
    },
    /// Fsync a group's store. Complete it with
    /// [`Event::StoreSynced`](crate::event::Event::StoreSynced) or
    /// [`Event::StoreFailed`](crate::event::Event::StoreFailed).
    SyncStore {
        /// The group.
        group: GroupId,
        /// The last store write that must become durable.
        through: StoreId,
    },
    /// Read the messages `first..=last`. Complete it with
    /// [`Event::Read`](crate::event::Event::Read),
    /// [`Event::MessagesLost`](crate::event::Event::MessagesLost) or
    /// [`Event::LoadFailed`](crate::event::Event::LoadFailed).
    Read {
        /// The id to pass back with the result.
        id: LoadId,
        /// The group.
        group: GroupId,
        /// The first sequence.
        first: Sequence,
        /// The last sequence.
        last: Sequence,
        /// Stop after this many messages.
        messages: usize,
        /// Stop after this many bytes, but return at least one message.
        bytes: ByteCount,
    },
    /// Respond to a client. Every request gets one response, so that the driver can release its
    /// resources, even if nothing is sent to the client ([`Answer::Silent`]).
    Answer {
        /// The id of the request.
        id: RequestId,
        /// The response.
        answer: Answer,
    },
    /// Apply a committed record to the state machine of a plain group. Complete it with
    /// [`Event::Applied`](crate::event::Event::Applied).
    Apply {
        /// The group.
        group: GroupId,
        /// The record's log index.
        index: Index,
        /// The record's normal entries, in order.
        entries: Vec<Bytes>,
    },
    /// Replace the state of a plain group's state machine with a snapshot. Complete it with
    /// [`Event::Applied`](crate::event::Event::Applied). A large snapshot arrives as
    /// [`ApplySnapshotPart`](Self::ApplySnapshotPart) instead.
    ApplySnapshot {
        /// The group.
        group: GroupId,
        /// The last record that the snapshot covers.
        index: Index,
        /// The data that the state machine supplied when the snapshot was taken.
        data: Bytes,
    },
    /// Information for the driver's log. No action is required.
    Report {
        /// The group that it concerns, if any.
        group: Option<GroupId>,
        /// The report.
        report: Report,
    },
    /// Pass a checkpoint update to the state machine of a plain group.
    Checkpoint {
        /// The group.
        group: GroupId,
        /// The update.
        news: CheckpointUpdate,
    },
    /// Open the disk of a stream or consumer that the meta group assigned to this server. The
    /// group's name identifies its files. Complete it with
    /// [`Event::Opened`](crate::event::Event::Opened), using
    /// [`RecoveryStatus::Unknown`](crate::event::RecoveryStatus::Unknown) if nothing was ever
    /// written there.
    OpenGroup {
        /// The group's id in commands and events until it is closed. Ids are not reused.
        group: GroupId,
        /// The group's name. Unlike the id, it is stable across restarts.
        name: GroupName,
        /// Whether the group's data is kept in files or in memory.
        storage: StorageType,
    },
    /// Close a group's disk after all its earlier commands, and keep its data. No more commands
    /// follow for the group.
    CloseGroup(GroupId),
    /// Delete any data of the named group, because its stream or consumer was deleted or moved away
    /// from this server. The group is closed, or was never opened.
    ///
    /// The erase must be complete before any later log write becomes durable. Such a write may
    /// remove the last reference to the group, and any leftover data would then never be deleted.
    EraseGroup(GroupName),
    /// Read a chunk of a snapshot file. Complete it with
    /// [`Event::SnapshotLoaded`](crate::event::Event::SnapshotLoaded) or
    /// [`Event::LoadFailed`](crate::event::Event::LoadFailed).
    LoadSnapshot {
        /// The id to pass back with the result.
        id: LoadId,
        /// The group.
        group: GroupId,
        /// The file to read.
        file: SnapshotFile,
        /// The offset of the first byte.
        offset: u64,
        /// The number of bytes to read, unless the file ends first.
        bytes: ByteCount,
    },
    /// Pass the next chunk of a large snapshot to the state machine of a plain group. Offset zero
    /// starts a snapshot and abandons any incomplete one. Complete the last chunk with
    /// [`Event::Applied`](crate::event::Event::Applied), and every other with
    /// [`StateMachineEvent::TookPart`](crate::event::StateMachineEvent::TookPart), upon which the
    /// node loads the next.
    ///
    /// The node verifies the snapshot's hash just before it dispatches the last chunk, so the state
    /// machine must not replace its state until then.
    ApplySnapshotPart {
        /// The group.
        group: GroupId,
        /// The last record that the snapshot covers.
        index: Index,
        /// Bytes of snapshot data before this chunk.
        offset: u64,
        /// The chunk. Only the last one may be empty.
        part: Bytes,
        /// Whether this is the last chunk.
        last: bool,
    },
    /// Respond to an [`Event::Submit`](crate::event::Event::Submit).
    Outcome {
        /// The id of the request.
        id: RequestId,
        /// The group that the request named.
        group: GroupId,
        /// The result.
        outcome: Outcome,
    },
    /// A group's term or leader changed, or this node began or ceased to take its proposals. Emitted
    /// only with [`Options::leadership_changes`](crate::options::Options::leadership_changes). No
    /// action is required.
    Leadership {
        /// The group.
        group: GroupId,
        /// The new state.
        leadership: Leadership,
    },
    /// Operate on the NATS connection for clients. Only with
    /// [`Options::clients`](crate::options::Options::clients).
    Client(ClientCommand),
    /// Like [`Read`](Self::Read), but the node needs no payloads. Complete it in the same way, or
    /// with [`Event::Summaries`](crate::event::Event::Summaries). Only with
    /// [`DiskFeatures::summaries`](crate::DiskFeatures::summaries).
    ReadSummaries {
        /// The id to pass back with the result.
        id: LoadId,
        /// The group.
        group: GroupId,
        /// The first sequence.
        first: Sequence,
        /// The last sequence.
        last: Sequence,
        /// Stop after this many summaries or messages.
        messages: usize,
        /// Stop after this many bytes, but return at least one summary or message.
        bytes: ByteCount,
    },
    /// Keep or return a page of a stream's index. Perform these commands in order. Only with
    /// [`DiskFeatures::pages`](crate::DiskFeatures::pages).
    Page {
        /// The group.
        group: GroupId,
        /// The operation.
        operation: PageOperation,
    },
    /// Move all data of an open group to a place where an operator can read it, because the group went
    /// on without this replica. The group stays open under its id and name, and is empty. Complete
    /// it with [`Event::Opened`](crate::event::Event::Opened), after all its earlier commands.
    ///
    /// The move is atomic, and must be complete before any later log write becomes durable. Data in
    /// memory is discarded. Only with [`DiskFeatures::sets_aside`](crate::DiskFeatures::sets_aside).
    SetAside(GroupId),
    /// Return the result of an [`Event::Relay`](crate::event::Event::Relay).
    Relayed {
        /// The id of that event.
        id: RequestId,
        /// The result.
        result: Result<Relayed, RequestError>,
    },
    /// Have the state machine of a plain group respond to a relayed task, with
    /// [`StateMachineEvent::Served`](crate::event::StateMachineEvent::Served).
    Serve {
        /// The id for the response.
        id: RequestId,
        /// The group.
        group: GroupId,
        /// What to respond with.
        service: Service,
    },
    /// Atomically replace the record of [`Event::Generations`](crate::event::Event::Generations), on the
    /// volume of the logs, and fsync it. Complete it with
    /// [`Event::GenerationsStored`](crate::event::Event::GenerationsStored); after a failure, try again.
    /// It has at most 32 KiB, and only one is pending at a time. Only after that first event.
    StoreGenerations(Bytes),
    /// List the replicas with messages that are set aside, and those that
    /// [`OpenGroup`](Self::OpenGroup) created and that are closed. Complete it with
    /// [`Event::Copies`](crate::event::Event::Copies), after all earlier commands. Only after
    /// [`Event::Generations`](crate::event::Event::Generations), like the following four.
    ListCopies,
    /// Give a copy that was set aside its group's name again. That group is closed and empty. The move is
    /// atomic, and must be complete before any later log write becomes durable.
    Reinstate(AsideCopy),
    /// Open a configured group again under its id, as a start does, because its replica has halted.
    /// Complete it with [`Event::Opened`](crate::event::Event::Opened), after all earlier writes.
    Reopen(GroupId),
    /// Move the data of a closed group as [`SetAside`](Self::SetAside) does, if its store or its log has
    /// a late message. No event completes it.
    SetAsideIfWritten {
        /// The group.
        name: GroupName,
        /// The earliest timestamp that counts as late.
        since: Time,
    },
    /// Move the data of every closed group that [`OpenGroup`](Self::OpenGroup) created as
    /// [`SetAside`](Self::SetAside) does, except for the assigned ones. That must be complete before any
    /// later log write becomes durable. No event completes it.
    SetAsideUnassigned {
        /// The groups that stay, in ascending order.
        assigned: Vec<GroupName>,
    },
    /// Copy the last messages of a closed stream to a group that is set aside, and then remove them. The
    /// store's mark then ends at `after`, with no `last_time`, and no saved index stays valid. That must
    /// be complete before any later log write becomes durable. No event completes it. Only with
    /// [`DiskFeatures::generations`](crate::DiskFeatures::generations).
    CutStream {
        /// The group.
        name: GroupName,
        /// The last sequence that stays.
        after: Sequence,
    },
    /// Keep, read or release an earlier state of a stream's store. Only with
    /// [`DiskFeatures::pins`](crate::DiskFeatures::pins).
    Pin {
        /// The group.
        group: GroupId,
        /// Tells the pin from the group's other ones.
        pin: u64,
        /// The operation.
        operation: PinOperation,
    },
}

/// An operation on a *pin*: the messages that a store had at one moment, which a backup reads. A pin needs no
/// fsync. It ends when its group is closed, reopened or set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PinOperation {
    /// Keep the messages that the store has after all earlier changes, even if they are removed or erased
    /// later. No event completes it.
    Take,
    /// Like [`Command::Read`], for those messages. No later read of the pin begins before `first`.
    Read {
        /// The id to pass back with the result.
        id: LoadId,
        /// The first sequence.
        first: Sequence,
        /// The last sequence.
        last: Sequence,
        /// Stop after this many messages.
        messages: usize,
        /// Stop after this many bytes, but return at least one message.
        bytes: ByteCount,
    },
    /// End the pin, if it exists. No event completes it.
    Release,
}

/// An operation on the pages of a stream's index. Pages need no fsync: a node can build them again
/// from the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PageOperation {
    /// Keep a page. No event completes this, so a driver whose disk is full keeps the page in memory.
    Write {
        /// The page's number in its group.
        number: u64,
        /// The page.
        page: Bytes,
    },
    /// Return a page, and discard it. Complete it with
    /// [`Event::PageRead`](crate::event::Event::PageRead), or with
    /// [`Event::LoadFailed`](crate::event::Event::LoadFailed), which halts the member.
    Read {
        /// The id to pass back with the result.
        id: LoadId,
        /// The page's number in its group.
        number: u64,
    },
    /// Discard all pages of the group, and its saved index.
    Forget,
    /// Keep these bytes for the next start, together with the group's pages as they are now. A driver may
    /// lose them.
    ///
    /// They are void if the store loses an earlier change, and after [`StoreChange::Clear`] or
    /// a [repair](RepairRange). They contain subjects, so an erasure must overwrite them too.
    Save(Bytes),
    /// Bring back the pages of the last [`Save`](Self::Save), if it is not void and all of them are intact.
    /// Complete it with [`Event::IndexLoaded`](crate::event::Event::IndexLoaded) in either case.
    Load {
        /// The id to pass back with the result.
        id: LoadId,
    },
}

/// A snapshot file of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotFile {
    /// The current snapshot.
    Current,
    /// The temporary file that [`LogChange::SnapshotPart`] writes.
    Parts,
}

/// The recipients of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Destination {
    /// These peers. A subject-based transport publishes the message once.
    Peers(Arc<[PeerId]>),
    /// Every subscriber of the subject.
    Subscribers,
}

/// The response to a client's request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Answer {
    /// A JSON document in nats-server's format: a PubAck, an API response or an error.
    Json(Bytes),
    /// Messages read from this replica.
    Messages {
        /// The messages, in sequence order.
        messages: Vec<Message>,
        /// The sequence at which to continue reading; `None` at the end of the stream.
        next: Option<Sequence>,
    },
    /// Like [`Json`](Self::Json), in cases where nats-server sends no response: the stream has
    /// `no_ack`, or the message was only to be traced, in which case this is empty. A driver must
    /// not send it to NATS clients, but may send it to its own.
    Silent(Bytes),
}
