//! Events: the facts that a driver tells a [`Node`](crate::node::Node).

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{
    CheckpointId, GroupId, Index, LoadId, PeerId, RequestId, Sequence, StoreId, WriteId,
};
use crate::subject::Subject;
use crate::time::Duration;

mod disk;
mod request;
mod server;

pub use disk::{
    Damage, Damaged, Failure, Impairment, Loss, LostMessages, Opened, RecoveryStatus,
    SnapshotFound, StoreMark, StoredMessage, TermAndVote,
};
pub use request::{ConsumerAction, Request};
pub use server::{Resources, Server};

#[doc(hidden)]
pub use self::{RecoveryStatus as Standing, StateMachineEvent as MachineSays};

/// One thing that happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Event {
    /// A group's disk was opened: what it holds. Comes once for each group of the configuration, and
    /// for each that [`Command::OpenGroup`](crate::command::Command::OpenGroup) asked for, before
    /// all else that concerns it.
    Opened {
        /// The group whose files were opened.
        group: GroupId,
        /// What was found.
        disk: Opened,
    },
    /// A message reached a subject that the node listens to.
    Received {
        /// Who sent it, if the transport knows (a certificate does; a NATS server does not).
        from: Option<PeerId>,
        /// Where it arrived.
        subject: Subject,
        /// Where its sender awaits an answer.
        reply: Option<Subject>,
        /// Its bytes, not yet decoded. The records of groups are slices of it that stay in memory for long: it
        /// should not be a small part of a large buffer.
        payload: Bytes,
    },
    /// The transport can reach this peer now.
    Connected(PeerId),
    /// The transport lost this peer.
    Disconnected(PeerId),
    /// A client of this node asks for something; answered by
    /// [`Command::Answer`](crate::command::Command::Answer) with the same id, once.
    Request {
        /// Numbers the request.
        id: RequestId,
        /// The group that it is for.
        group: GroupId,
        /// What is asked.
        request: Request,
    },
    /// Every log write up to this id is on disk: synced, and read back whole after a power cut.
    Written {
        /// The last such write.
        through: WriteId,
    },
    /// A log write failed; nothing of it may be relied on, nor of later writes of its group.
    WriteFailed {
        /// The group that it was for.
        group: GroupId,
        /// The write.
        write: WriteId,
        /// What the disk said.
        failure: Failure,
    },
    /// Every store write up to this id was taken: later reads see it. Nothing is said of power
    /// cuts.
    Stored {
        /// The last such write.
        through: StoreId,
    },
    /// Every store write of the group up to this id is on disk, as
    /// [`Command::SyncStore`](crate::command::Command::SyncStore) asked.
    StoreSynced {
        /// The group.
        group: GroupId,
        /// The last write that was synced.
        through: StoreId,
    },
    /// A store write or sync failed.
    StoreFailed {
        /// The group that it was for.
        group: GroupId,
        /// What the disk said.
        failure: Failure,
    },
    /// Log records that were asked for: consecutive from the first that was asked for, at least
    /// one, not necessarily all.
    Loaded {
        /// The load that is answered.
        load: LoadId,
        /// The records, in order.
        records: Vec<Bytes>,
    },
    /// Messages that were asked for, in order of sequence. Fewer than asked for if
    /// `next` names where to go on.
    Read {
        /// The read that is answered.
        load: LoadId,
        /// What the store holds in the range.
        messages: Vec<StoredMessage>,
        /// The first sequence that this answer says nothing about, if any is left.
        next: Option<Sequence>,
    },
    /// A load or read could not be done.
    LoadFailed {
        /// The load or read.
        load: LoadId,
        /// What the disk said.
        failure: Failure,
    },
    /// The machine of a plain group has applied entries.
    Applied {
        /// The group.
        group: GroupId,
        /// The last applied entry.
        through: Index,
    },
    /// The machine of a plain group offers its state, to shorten the log; a refusal comes by
    /// [`Command::Checkpoint`](crate::command::Command::Checkpoint).
    SnapshotTaken {
        /// The group.
        group: GroupId,
        /// The last applied entry that the state contains.
        index: Index,
        /// The state; it comes back by
        /// [`Command::ApplySnapshot`](crate::command::Command::ApplySnapshot).
        data: Bytes,
    },
    /// The moment of [`Node::deadline`](crate::node::Node::deadline) has come.
    DeadlineReached,
    /// A server says what it can read, as nats-servers do in their status messages. Of a server that
    /// says nothing it is believed that it reads all.
    Announced {
        /// The server.
        peer: PeerId,
        /// Whether it reads snapshots of streams in the binary form of 2.10 and later.
        binary_snapshots: bool,
    },
    /// The machine of a plain group says something else.
    Machine {
        /// The group.
        group: GroupId,
        /// What it says.
        says: StateMachineEvent,
    },
    /// A server tells of itself, as nats-servers do in their status messages: what the leader of the
    /// meta group chooses by. A member of that group of which nothing was told is believed to have
    /// room and no tags; others are not kept. The group finds out by itself which servers are offline.
    ServerTold {
        /// The server.
        peer: PeerId,
        /// What it told.
        server: Box<Server>,
    },
    /// The answer to a read that begins with messages which the store has and cannot give: what is
    /// there is not what was written.
    MessagesLost {
        /// The read that is answered.
        load: LoadId,
        /// Which messages.
        lost: LostMessages,
    },
    /// The stream of a group was made by others: they ask for its catchups, and are asked, at this
    /// subject. Comes before [`Event::Opened`]; without it the subject follows from the group's name.
    Assigned {
        /// The group.
        group: GroupId,
        /// The subject, such as `$JSC.SYNC.abcdefgh`.
        sync: Subject,
    },
    /// A part of a snapshot file that was asked for, from the byte that was asked for on.
    SnapshotLoaded {
        /// The load that is answered.
        load: LoadId,
        /// As many bytes as were asked for; fewer only where the file ends.
        part: Bytes,
    },
    /// The stream of a group has its configuration from the settings of its members, which are all of this kind. Each
    /// may be given another one at a start: the stream is as its log says, and its leader says there how it was given
    /// it. Comes before [`Event::Opened`]; without it the log says nothing of that, unless the meta group assigned the
    /// stream.
    ConfigurationLogged {
        /// The group.
        group: GroupId,
    },
    /// Every member of this group is a jetwake node that is configured from its own settings, and
    /// not by a meta group. Send it before [`Event::Opened`], in place of
    /// [`Event::ConfigurationLogged`]. In such a group:
    ///
    /// * a stream's configuration takes effect only once a majority of the members has it, and
    ///   differences are reported ([`Report::SettingDiffers`](crate::command::Report::SettingDiffers));
    /// * a new server can be added while a minority of the members is down;
    /// * a server becomes a member of a stream only once it has all messages;
    /// * `num_replicas` is the number of members, and a server that is not a member refuses reads.
    SelfManaged {
        /// The group.
        group: GroupId,
    },
    /// The names of the cluster's servers. Responses then show these names instead of peer ids,
    /// also for servers that joined a group later. Send it again when the servers change.
    ServersNamed(Vec<String>),
    /// The wall clock is behind the time that the driver passes to the node, because it was set back and that time
    /// never runs back. Until the next such event, the node subtracts the difference for message timestamps and for
    /// everything that it compares with them. Timers are not affected.
    WallClockBehind {
        /// The whole difference, not the change since the last event. Zero when a node starts.
        by: Duration,
    },
}

/// What the machine of a plain group tells its group, in the order in which it happened.
///
/// Streams have their machine in the core; what this says of one is ignored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StateMachineEvent {
    /// It has taken entries in, and applied a part of them. The rest must stay in the log, because
    /// a snapshot taken now would lack it. Upstream: `Processed`, where
    /// [`Event::Applied`] is `Applied`.
    Processed {
        /// The last entry that it has taken in. More than it was handed is ignored.
        through: Index,
        /// The last entry that its state contains; counts as `through` if it is more.
        applied: Index,
    },
    /// It takes nothing more for now. A leader hands over; the group goes on without it. Upstream:
    /// `PauseApply`.
    Paused,
    /// It goes on. Upstream: `ResumeApply`.
    Resumed,
    /// It could not take the last snapshot on, or lost its state: it wants that snapshot again, then
    /// nothing until it says [`Resumed`](Self::Resumed), then everything behind the snapshot. What
    /// it has not applied of earlier commands it drops. Without a snapshot nothing happens.
    /// Upstream: `DrainAndReplaySnapshot`.
    NeedsSnapshot,
    /// It makes a snapshot, step by step; answered by
    /// [`Command::Checkpoint`](crate::command::Command::Checkpoint).
    Checkpoint(CheckpointStep),
    /// It has taken a part of a snapshot in, and waits for the next. Not said of the last one, behind
    /// which [`Event::Applied`] comes.
    TookPart {
        /// What the snapshot covers.
        index: Index,
        /// Bytes of the snapshot's data that it has, this part included.
        through: u64,
    },
}

/// A step of a checkpoint: a snapshot that a machine makes while its group goes on.
///
/// One checkpoint is under way at a time. A snapshot of the leader's ends it: an older one never
/// replaces a newer. Upstream: `RaftNodeCheckpoint` in `server/raft.go`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CheckpointStep {
    /// Begin: the snapshot is to cover what the machine has said to be applied.
    Begin {
        /// Even if followers are being fed from the log, which then have to be fed the snapshot.
        force: bool,
    },
    /// Hand out the data of the snapshot before this one, or the first part of it if it is large.
    LoadSnapshot(CheckpointId),
    /// Hand out records that this snapshot adds to the one before, at most
    /// [`Limits::load`](crate::limits::Limits::load) bytes of them.
    LoadRecords {
        /// The checkpoint.
        id: CheckpointId,
        /// The first of them; one that is covered already counts as the first that is not.
        first: Index,
    },
    /// The next part of the data, in order. While the data is no more than
    /// [`Limits::snapshot_part`](crate::limits::Limits::snapshot_part) nothing is said of it; what is
    /// more goes to the disk as it comes, which
    /// [`CheckpointUpdate::Written`](crate::command::CheckpointUpdate::Written) tells. No more than
    /// [`Limits::snapshot_parts_in_flight`](crate::limits::Limits::snapshot_parts_in_flight) may wait.
    Write {
        /// The checkpoint.
        id: CheckpointId,
        /// Some bytes.
        part: Bytes,
    },
    /// All parts are there: put the snapshot in the place of the one before, and compact the log
    /// when it is durable. What was written in parts is read back before, and its hash checked.
    Finish(CheckpointId),
    /// Forget it.
    Abandon(CheckpointId),
    /// Hand out the next part of the snapshot before this one.
    NextPart(CheckpointId),
}
