//! Describes a command that the driver has not completed.

use core::fmt;

use crate::ids::{GroupId, Index, LoadId, StoreId, WriteId};
use crate::time::Time;

/// A command that the driver has polled and not completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Awaited {
    /// The group that issued it.
    pub group: GroupId,
    /// The command.
    pub command: AwaitedCommand,
    /// The time of the last event before the driver polled it.
    pub since: Time,
}

/// A [`Command`](crate::command::Command) that needs an event to complete it, without its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AwaitedCommand {
    /// `OpenGroup`, or the opening of a configured group, which no command requests.
    OpenGroup,
    /// The `Write` with this id.
    Write(WriteId),
    /// The `Store` with this id.
    Store(StoreId),
    /// The `SyncStore` through this id.
    SyncStore(StoreId),
    /// The `Load` with this id.
    Load(LoadId),
    /// The `Read` with this id.
    Read(LoadId),
    /// The `LoadSnapshot` with this id.
    LoadSnapshot(LoadId),
    /// The `Apply` of this record.
    Apply(Index),
    /// The `ApplySnapshot`, or the last `ApplySnapshotPart`, of the snapshot at this index.
    ApplySnapshot(Index),
    /// An `ApplySnapshotPart` other than the last.
    ApplySnapshotPart {
        /// The last record that the snapshot covers.
        index: Index,
        /// Bytes of snapshot data up to the end of this chunk.
        through: u64,
    },
}

impl AwaitedCommand {
    /// The name of the event that completes the command.
    pub(super) const fn completed_by(self) -> &'static str {
        match self {
            Self::OpenGroup => "Opened",
            Self::Write(_) => "Written",
            Self::Store(_) => "Stored",
            Self::SyncStore(_) => "StoreSynced",
            Self::Load(_) => "Loaded",
            Self::Read(_) => "Read",
            Self::LoadSnapshot(_) => "SnapshotLoaded",
            Self::Apply(_) | Self::ApplySnapshot(_) => "Applied",
            Self::ApplySnapshotPart { .. } => "TookPart",
        }
    }
}

impl fmt::Display for AwaitedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OpenGroup => f.write_str("opening the group's disk"),
            Self::Write(id) => write!(f, "log write {id}"),
            Self::Store(id) => write!(f, "store write {id}"),
            Self::SyncStore(id) => write!(f, "store fsync through write {id}"),
            Self::Load(id) => write!(f, "log load {id}"),
            Self::Read(id) => write!(f, "store read {id}"),
            Self::LoadSnapshot(id) => write!(f, "snapshot load {id}"),
            Self::Apply(index) => write!(f, "applying record {index}"),
            Self::ApplySnapshot(index) => write!(f, "restoring snapshot {index}"),
            Self::ApplySnapshotPart { index, through } => {
                write!(f, "restoring snapshot {index} through byte {through}")
            }
        }
    }
}
