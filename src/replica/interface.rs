//! The settings, inputs and outputs of a [`Replica`](super::Replica).

use alloc::vec::Vec;

use bytes::Bytes;
use thiserror::Error;

use crate::command::{Command, Destination, LogChange, Report, SnapshotFile};
use crate::event::Failure;
use crate::ids::{ByteCount, GroupName, Index, LoadId, PeerId, RequestId, WriteId};
use crate::limits::{Limits, Timers};
use crate::raft::ChangeError;
use crate::subject::Subject;

/// The settings of a replica.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The group, which is a part of its subjects.
    pub name: GroupName,
    /// This replica.
    pub me: PeerId,
    /// The members that have founded the group. Later changes are in its log. A replica that is not among
    /// them waits for the leader's [`Input::AddMember`].
    pub members: Vec<PeerId>,
    /// The source of election timeouts and inbox names. It must differ for each start.
    pub seed: u64,
    /// The limits on entries, batches, the log and snapshots. Those of streams do not apply.
    pub limits: Limits,
    /// The timeouts of elections, heartbeats and the log's catchup.
    pub timers: Timers,
    /// Whether a member may be a nats-server. The replica then sends only messages that one knows, so a
    /// group without a leader cannot be rescued. Default: false.
    pub has_nats_servers: bool,
}

impl Config {
    /// Creates the default settings.
    pub fn new(name: GroupName, me: PeerId, members: &[PeerId], seed: u64) -> Self {
        let (limits, timers) = (Limits::default(), Timers::default());
        Self { name, me, members: members.into(), seed, limits, timers, has_nats_servers: false }
    }
}

/// Something that has happened, or that a client asks for. An input with an `id` of type [`RequestId`]
/// gets exactly one [`Output::Outcome`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Input {
    /// A message has arrived. The replica ignores subjects to which it has not subscribed.
    Received {
        /// The sender, if the transport knows it.
        from: Option<PeerId>,
        /// The subject of [`Output::Send`].
        subject: Subject,
        /// Its reply subject.
        reply: Option<Subject>,
        /// Its payload.
        payload: Bytes,
    },
    /// The time of [`Replica::deadline`](super::Replica::deadline) has come.
    DeadlineReached,

    /// All writes up to this one are durable.
    Written(WriteId),
    /// A write has failed. The replica halts, because nobody knows what the storage holds.
    WriteFailed(Failure),
    /// The result of [`Output::Load`].
    Loaded {
        /// The load.
        id: LoadId,
        /// At least the first record.
        records: Vec<Bytes>,
    },
    /// The result of [`Output::LoadSnapshot`].
    SnapshotLoaded {
        /// The load.
        id: LoadId,
        /// The bytes, which are fewer than requested only at the file's end.
        part: Bytes,
    },
    /// A load has failed. The replica recovers corrupt data from its peers.
    LoadFailed {
        /// The load.
        id: LoadId,
        /// The reason.
        failure: Failure,
    },
    /// The state machine has saved its state, which must fit into [`Limits::snapshot`] together with the
    /// list of members.
    Snapshot {
        /// The index of the last [`Output::Apply`] or [`Output::Restore`] in it, or zero.
        index: Index,
        /// The state, as `Restore` will return it.
        state: Bytes,
    },

    /// Append an entry to the log. Its outcome follows its [`Output::Apply`].
    Propose {
        /// The request.
        id: RequestId,
        /// The entry.
        entry: Bytes,
    },
    /// Like `Propose`, for entries that are committed together or not at all.
    ProposeBatch {
        /// The request.
        id: RequestId,
        /// From one to [`Limits::append_entry_entries`] entries.
        entries: Vec<Bytes>,
    },
    /// Begin a linearizable read. At its outcome, the state machine has every entry that was committed
    /// before this input.
    Read(RequestId),
    /// Add a member, once it has caught up. One change runs at a time.
    AddMember(RequestId, PeerId),
    /// Remove a member, which may be the leader.
    RemoveMember(RequestId, PeerId),
    /// Hand the leadership to this member, or to the best one.
    StepDown(Option<PeerId>),

    /// An operator agrees to a loss. Send it to every replica that runs. A stuck group goes on from its
    /// best replica, and a replica in conflict yields to the history that serves.
    Rescue,
    /// An operator chooses this stuck or conflicting replica. The group goes on from it, whatever the
    /// others have.
    Keep,
}

/// Something that the driver must do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Output {
    /// Send a message.
    Send {
        /// The recipients. A transport with subjects may ignore them.
        to: Destination,
        /// The subject.
        subject: Subject,
        /// The reply subject.
        reply: Option<Subject>,
        /// The payload.
        payload: Bytes,
    },
    /// Pass on the messages with this subject, in which a last token `*` is a wildcard.
    Subscribe(Subject),
    /// Stop doing so.
    Unsubscribe(Subject),

    /// Change the storage. A crash may lose the last writes that were not reported, but no earlier one.
    Write {
        /// The write. Ids increase.
        id: WriteId,
        /// The change.
        change: LogChange,
    },
    /// Read the records `first..=last`.
    Load {
        /// The load.
        id: LoadId,
        /// The first record.
        first: Index,
        /// The last one.
        last: Index,
        /// The size at which the driver may stop.
        bytes: ByteCount,
    },
    /// Read a part of a snapshot's file.
    LoadSnapshot {
        /// The load.
        id: LoadId,
        /// The file.
        file: SnapshotFile,
        /// The position of the first byte.
        offset: u64,
        /// The number of bytes.
        bytes: ByteCount,
    },
    /// The group has gone on without this replica. Keep the stored data for an operator, and go on with
    /// empty storage and an empty state machine. That must be durable before any later write is.
    SetAside,

    /// Apply the entries of a committed record. After a start, the replica repeats those since its snapshot.
    Apply {
        /// The record. Indexes increase, with gaps.
        index: Index,
        /// Its entries, in order.
        entries: Vec<Bytes>,
    },
    /// Replace the state machine with a snapshot.
    Restore {
        /// The last record that it covers.
        index: Index,
        /// The state of an [`Input::Snapshot`], on this replica or another.
        state: Bytes,
    },
    /// Send an [`Input::Snapshot`] soon. The log grows until then, and a rescue waits for it.
    SnapshotWanted,

    /// A request has ended.
    Outcome {
        /// The request.
        id: RequestId,
        /// The record of a proposal, and otherwise the last record that is applied.
        result: Result<Index, Refusal>,
    },
    /// Something for the log, such as a new role or damage.
    Report(Report),
}

/// The reason why a request has not succeeded. Only after `Unknown` may it have had an effect.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Refusal {
    /// This replica does not lead. Repeat the request, at the leader if that is known.
    #[error("this replica is not the leader")]
    NotLeader(Option<PeerId>),
    /// Too many requests wait. Repeat it later.
    #[error("too many requests are waiting")]
    Busy,
    /// The proposal exceeds [`Limits::peer_message`] or [`Limits::append_entry_entries`].
    #[error("the proposal is too large for one record")]
    TooLarge,
    /// The batch has no entry.
    #[error("the batch is empty")]
    Empty,
    /// The members cannot be changed so.
    #[error(transparent)]
    Members(ChangeError),
    /// The leadership has ended, or a new member has not responded. The next leader may still commit the
    /// request.
    #[error("the request may or may not take effect")]
    Unknown,
}

impl Output {
    /// Converts one of Raft's commands.
    #[inline(always)]
    pub(super) fn of(command: Command) -> Option<Self> {
        Some(match command {
            Command::Send { to, subject, reply, payload } => {
                Self::Send { to, subject, reply, payload }
            }
            Command::Subscribe(subject) => Self::Subscribe(subject),
            Command::Unsubscribe(subject) => Self::Unsubscribe(subject),
            Command::Write { id, change, .. } => Self::Write { id, change },
            Command::Load { id, first, last, bytes, .. } => Self::Load { id, first, last, bytes },
            Command::LoadSnapshot { id, file, offset, bytes, .. } => {
                Self::LoadSnapshot { id, file, offset, bytes }
            }
            Command::SetAside(_) => Self::SetAside,
            Command::Report { report, .. } => Self::Report(report),
            _ => return None,
        })
    }
}
