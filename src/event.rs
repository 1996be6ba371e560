//! Events: the inputs that a driver passes to a [`Node`](crate::node::Node).

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{
    ByteCount, CheckpointId, GroupId, Index, LoadId, PeerId, RequestId, Sequence, StoreId, WriteId,
};
use crate::ledger::Part;
use crate::subject::Subject;
use crate::time::Duration;

mod client;
mod disk;
mod relay;
mod request;
mod routed;

#[doc(inline)]
pub use crate::wire::control::{ClientMessage, Resources, Server};
pub use client::ClientEvent;
pub use disk::{
    AsideCopy, Damage, Damaged, Failure, Impairment, Loss, LostMessages, Opened, RecoveryStatus,
    SnapshotFound, StoreMark, StoredMessage, StoredSummary, TermAndVote,
};
pub use relay::{Address, Task};
pub use request::{ConsumerAction, Query, Request};
pub(crate) use routed::Call;
pub use routed::{GroupChange, GroupPlacement, Routed};

/// An input to [`Node::handle`](crate::node::Node::handle).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Event {
    // Peers
    /// A message arrived on a subject that the node subscribes to.
    Received {
        /// The sender, if the transport knows it. A TLS certificate identifies the sender; a NATS
        /// server does not.
        from: Option<PeerId>,
        /// The subject.
        subject: Subject,
        /// The reply subject.
        reply: Option<Subject>,
        /// The undecoded bytes. Log records are slices of this buffer and may stay in memory for a
        /// long time, so it should not be a small part of a large allocation.
        payload: Bytes,
    },
    /// The transport can now reach this peer.
    Connected(PeerId),
    /// The transport lost its connection to this peer.
    Disconnected(PeerId),
    /// A peer's host has refused a connection, so that peer is not running.
    ///
    /// With [generations](crate::DiskFeatures::generations), a node that starts helps to elect no leader until it has
    /// heard each member, for at most three heartbeat intervals. This ends the wait for one member.
    ConnectionRefused(PeerId),
    /// A server announced its capabilities, as nats-server does in its status messages. A server
    /// that announces nothing is assumed to support every format.
    Announced {
        /// The server.
        peer: PeerId,
        /// Whether it reads stream snapshots in the binary format of nats-server 2.10 and later.
        binary_snapshots: bool,
    },
    /// A server reported its tags and resources, as nats-server does in its status messages. The
    /// meta leader uses them for placement.
    ///
    /// A member of the meta group without a report is assumed to have capacity and no tags. Reports
    /// of non-members are ignored. The meta group detects offline servers by itself.
    ServerTold {
        /// The server.
        peer: PeerId,
        /// Its report.
        server: Box<Server>,
    },

    // The disk
    /// The disk's record: the bytes of the last
    /// [`Command::StoreGenerations`](crate::command::Command::StoreGenerations), or none for a new disk.
    /// A disk with [generations](crate::DiskFeatures::generations) sends it before the first
    /// [`Event::Opened`]. A group that opens earlier halts.
    Generations(Bytes),
    /// The driver opened a group's disk. Send it once for each configured group and once for each
    /// [`Command::OpenGroup`](crate::command::Command::OpenGroup), before any message, request or
    /// disk event for that group.
    Opened {
        /// The group whose files were opened.
        group: GroupId,
        /// The contents of the disk.
        disk: Opened,
    },
    /// Every log write up to this id, in all groups, is durable: it was fsynced and survives a
    /// power failure intact.
    Written {
        /// The last durable write.
        through: WriteId,
    },
    /// Like [`Written`](Self::Written), for one write that has overtaken those of other groups. The
    /// earlier writes of its own group must have been reported. A group in memory thus need not wait
    /// for a disk.
    WrittenAhead(WriteId),
    /// A log write failed. The node relies neither on this write nor on later writes of its group.
    WriteFailed {
        /// The group.
        group: GroupId,
        /// The write that failed.
        write: WriteId,
        /// The cause.
        failure: Failure,
    },
    /// Every store write up to this id, in all groups, is visible to later reads. It need not be
    /// durable.
    Stored {
        /// The last completed write.
        through: StoreId,
    },
    /// The same for [`Stored`](Self::Stored).
    StoredAhead(StoreId),
    /// Every store write of the group up to this id is durable. Completes
    /// [`Command::SyncStore`](crate::command::Command::SyncStore).
    StoreSynced {
        /// The group.
        group: GroupId,
        /// The last write that was fsynced.
        through: StoreId,
    },
    /// A store write or fsync failed.
    StoreFailed {
        /// The group.
        group: GroupId,
        /// The cause.
        failure: Failure,
    },
    /// Completes [`Command::Load`](crate::command::Command::Load) with consecutive log records,
    /// starting at the first one requested: at least one, but not necessarily all.
    Loaded {
        /// The id of the command.
        load: LoadId,
        /// The records, in order.
        records: Vec<Bytes>,
    },
    /// Completes [`Command::LoadSnapshot`](crate::command::Command::LoadSnapshot) with a chunk of
    /// the file, starting at the requested offset.
    SnapshotLoaded {
        /// The id of the command.
        load: LoadId,
        /// The requested number of bytes; fewer only at the end of the file.
        part: Bytes,
    },
    /// Completes [`Command::Read`](crate::command::Command::Read) with messages in sequence order.
    /// If the result covers only part of the range, `next` is set.
    Read {
        /// The id of the command.
        load: LoadId,
        /// The messages that the store holds in the covered range.
        messages: Vec<StoredMessage>,
        /// The first sequence that this result does not cover; `None` if it covers the whole range.
        next: Option<Sequence>,
    },
    /// Completes [`Command::ReadSummaries`](crate::command::Command::ReadSummaries).
    Summaries {
        /// The id of the command.
        load: LoadId,
        /// The summaries of the covered range, in sequence order.
        summaries: Vec<StoredSummary>,
        /// As in [`Read`](Self::Read).
        next: Option<Sequence>,
    },
    /// Completes a [`Command::Read`](crate::command::Command::Read) whose range starts with
    /// messages that are corrupt in the store.
    MessagesLost {
        /// The id of the command.
        load: LoadId,
        /// The affected messages.
        lost: LostMessages,
    },
    /// Completes [`PageOperation::Read`](crate::command::PageOperation::Read).
    PageRead {
        /// The id of the read.
        load: LoadId,
        /// The bytes that were written.
        page: Bytes,
    },
    /// Completes [`PageOperation::Load`](crate::command::PageOperation::Load).
    IndexLoaded {
        /// The id of the operation.
        load: LoadId,
        /// The bytes that were saved, or none.
        index: Bytes,
        /// The messages that the store has now: ascending, inclusive ranges. Unused without `index`.
        live: Vec<(Sequence, Sequence)>,
    },
    /// A load or read failed.
    LoadFailed {
        /// The id of the command.
        load: LoadId,
        /// The cause.
        failure: Failure,
    },
    /// Completes [`Command::StoreGenerations`](crate::command::Command::StoreGenerations).
    GenerationsStored,
    /// Completes [`Command::ListCopies`](crate::command::Command::ListCopies).
    Copies(Vec<AsideCopy>),
    /// The disk found corrupt data that no command had asked for. The node repairs it.
    Corrupt {
        /// The group.
        group: GroupId,
        /// The part and its location.
        damaged: Damaged,
    },
    /// The disk asks for a snapshot of a group, so that its log is compacted although it has not
    /// reached [`Limits::log_before_snapshot`](crate::limits::Limits::log_before_snapshot). The log
    /// holds erased messages, or the space of removed ones. The node takes the snapshot as soon as
    /// it can.
    CompactLog(GroupId),
    /// The disk is nearly full (`true`), or has room again (`false`). While it is full, the streams
    /// that this node leads refuse publishes, and its replicas fetch no messages. Other writes go
    /// on, so that a purge can free space.
    DiskFull(bool),
    /// The disk has used up most of the room that was left at [`DiskFull`](Self::DiskFull) (`true`),
    /// or no longer has (`false`). Meanwhile this node's followers leave new messages to the other
    /// members of their streams.
    DiskExhausted(bool),

    // State machines
    /// The state machine of a plain group has applied records, or a snapshot.
    Applied {
        /// The group.
        group: GroupId,
        /// The last applied record.
        through: Index,
    },
    /// The state machine of a plain group offers a snapshot in one piece, so that the log can be
    /// compacted. A rejection arrives as
    /// [`Command::Checkpoint`](crate::command::Command::Checkpoint).
    SnapshotTaken {
        /// The group.
        group: GroupId,
        /// The last applied record that the state contains.
        index: Index,
        /// The state. The node restores it with
        /// [`Command::ApplySnapshot`](crate::command::Command::ApplySnapshot).
        data: Bytes,
    },
    /// Any other event from the state machine of a plain group.
    Machine {
        /// The group.
        group: GroupId,
        /// The event.
        says: StateMachineEvent,
    },

    // Clients
    /// A client sent a request. The node responds exactly once, with a
    /// [`Command::Answer`](crate::command::Command::Answer) that has the same id.
    ///
    /// A new driver uses [`Submit`](Self::Submit), whose response is typed.
    Request {
        /// The id that the driver chose for the request.
        id: RequestId,
        /// The target group.
        group: GroupId,
        /// The request.
        request: Request,
    },
    /// Like [`Request`](Self::Request), but the node responds with a typed
    /// [`Command::Outcome`](crate::command::Command::Outcome), exactly once. A driver may use both
    /// events.
    Submit {
        /// The id that the driver chose. No other pending request may have it.
        id: RequestId,
        /// The target group.
        group: GroupId,
        /// The request.
        request: Request,
    },
    /// Has a group's leader perform a task at most once, on this server or another. The node responds
    /// exactly once and within `lost_quorum`, with [`Command::Relayed`](crate::command::Command::Relayed).
    Relay {
        /// The id that the driver chose.
        id: RequestId,
        /// The group.
        to: Address,
        /// The task.
        task: Task,
    },
    /// Ends the wait for a relayed task, so that a pull takes no further message.
    CancelRelay(RequestId),
    /// An event from the NATS connection on which the node serves clients.
    Client(ClientEvent),

    // Control
    /// The time returned by [`Node::deadline`](crate::node::Node::deadline) has been reached.
    DeadlineReached,
    /// The wall clock was set back, and is now behind the monotonic time that the driver passes to
    /// the node. Until the next such event, the node subtracts the difference for message
    /// timestamps and for everything that it compares with them. Timers are not affected. Send it
    /// after a step forward too, so that the step does not count as a consumer's inactivity. In a cluster,
    /// the node then compares its clock with its peers', and follows the majority.
    WallClockBehind {
        /// The whole difference, not the change since the last event. Zero when a node starts.
        by: Duration,
    },
    /// The names of the cluster's servers. Responses then show these names instead of peer ids,
    /// also for servers that joined a group later. Send it again when the servers change.
    ServersNamed(Vec<String>),
    /// The servers that an operator has removed from the meta group. One that has missed its removal
    /// would otherwise join again after a rescue.
    ServersRemoved(Vec<String>),
    /// Replaces the configured members of the meta group, for a driver that learns them from other
    /// servers. It has no effect after the group's [`Opened`](Self::Opened).
    MetaMembers {
        /// The servers.
        names: Vec<String>,
        /// Whether the group was founded while this process ran with an empty disk. That disk has then
        /// lost no vote, so a quorum can elect a leader without the other members.
        is_new: bool,
    },
    /// What the driver now holds for one part of the [ledger](crate::ledger), such as the process itself.
    Holds(Part, ByteCount),
    /// The server will stop soon. It is [unfit](crate::status::Unfit) from now on, and so hands its groups over.
    LameDuck,
    /// The server stops once the next commands are performed, and its peers count it as offline.
    Stopping,
}

/// The number of client sessions at which a new one evicts the least recently used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionCapacity {
    pub(crate) sessions: u64,
}

impl SessionCapacity {
    /// Room for this many sessions, and at least for one.
    pub const fn new(sessions: usize) -> Self {
        Self { sessions: sessions as u64 }
    }
}

/// An event from the state machine of a plain group. Send these in the order in which they
/// happened.
///
/// Other kinds of group have their state machine in the core. They reject
/// [`Checkpoint`](Self::Checkpoint) and ignore the other events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StateMachineEvent {
    /// The state machine has processed records, but applied only some of them. The rest must stay
    /// in the log, because a snapshot taken now would not contain them. Upstream: `Processed`;
    /// [`Event::Applied`] corresponds to `Applied`.
    Processed {
        /// The last processed record. An index after the last dispatched record is ignored.
        through: Index,
        /// The last record that the state contains; capped at `through`.
        applied: Index,
    },
    /// The state machine accepts no more records for now. A leader transfers its leadership, and
    /// the group continues. Upstream: `PauseApply`.
    Paused,
    /// The state machine accepts records again. Upstream: `ResumeApply`.
    Resumed,
    /// The state machine failed to restore the last snapshot, or lost its state. The node
    /// dispatches that snapshot again, waits for [`Resumed`](Self::Resumed), and then dispatches
    /// every record after the snapshot. The state machine must drop earlier commands that it has
    /// not applied. Has no effect if there is no snapshot. Upstream: `DrainAndReplaySnapshot`.
    NeedsSnapshot,
    /// One step of taking a snapshot. The node responds with
    /// [`Command::Checkpoint`](crate::command::Command::Checkpoint).
    Checkpoint(CheckpointStep),
    /// The state machine has consumed a snapshot chunk and is ready for the next. For the last
    /// chunk, send [`Event::Applied`] instead.
    TookPart {
        /// The last record that the snapshot covers.
        index: Index,
        /// Bytes of snapshot data received so far, including this chunk.
        through: u64,
    },
    /// Describes the state machine at its start. Send it before [`Event::Opened`].
    Started {
        /// The last record that its own storage holds. The node dispatches only later records, or a
        /// newer snapshot. If the log has lost records, the node may dispatch earlier ones too, which
        /// the state machine reports as applied and otherwise ignores.
        applied: Index,
        /// The bytes of dispatched records that are not processed yet, at which the node stops
        /// dispatching.
        window: ByteCount,
        /// The XXH3 hash of the name of the group that the state belongs to. Any other group halts.
        identity: Option<u64>,
        /// The capacity that this member, as the leader, logs with each new session.
        sessions: Option<SessionCapacity>,
    },
    /// The state machine cannot continue, for this reason. Its member halts until the node restarts.
    Failed(String),
    /// Completes [`Command::Serve`](crate::command::Command::Serve).
    Served {
        /// The id of the command.
        id: RequestId,
        /// The encoded output or the query's answer, or the reason why there is none.
        result: Result<Bytes, String>,
    },
}

/// A step of a checkpoint: a snapshot that a state machine writes while its group keeps running.
///
/// At most one checkpoint is in progress. A snapshot from the leader ends it, so that an older
/// snapshot never replaces a newer one. Upstream: `RaftNodeCheckpoint` in `server/raft.go`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CheckpointStep {
    /// Begins a checkpoint that covers the records which the state machine has reported as applied.
    Begin {
        /// Whether to begin even while followers are catching up from the log. They will then need
        /// the snapshot.
        force: bool,
    },
    /// Requests the data of the previous snapshot, or its first chunk if it is large.
    LoadSnapshot(CheckpointId),
    /// Requests records that this snapshot adds to the previous one, up to
    /// [`Limits::load`](crate::limits::Limits::load) bytes.
    LoadRecords {
        /// The checkpoint.
        id: CheckpointId,
        /// The first record. If the previous snapshot covers it, loading starts after that
        /// snapshot.
        first: Index,
    },
    /// Appends the next chunk of data.
    ///
    /// Up to [`Limits::snapshot_part`](crate::limits::Limits::snapshot_part) bytes in total stay in
    /// memory, and the node does not respond. Larger data goes to disk as it arrives, and
    /// [`CheckpointUpdate::Written`](crate::command::CheckpointUpdate::Written) reports the
    /// progress. At most
    /// [`Limits::snapshot_parts_in_flight`](crate::limits::Limits::snapshot_parts_in_flight) bytes
    /// may be waiting for the disk.
    Write {
        /// The checkpoint.
        id: CheckpointId,
        /// The chunk.
        part: Bytes,
    },
    /// Completes the checkpoint. The snapshot replaces the previous one, and the log is compacted
    /// once it is durable. A file written in chunks is first read back to verify its hash.
    Finish(CheckpointId),
    /// Discards the checkpoint.
    Abandon(CheckpointId),
    /// Requests the next chunk of the previous snapshot.
    NextPart(CheckpointId),
}
