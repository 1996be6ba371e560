//! What a driver's disk can do beyond the commands that every disk performs.

use serde::{Deserialize, Serialize};

/// The optional commands that a disk performs. A node emits no others.
///
/// [`MemoryDisk`](crate::memory::MemoryDisk) and `jetwake-disk` have [all](Self::ALL) features. For your
/// own disk, start from [`NONE`](Self::NONE). The members of a group may differ in their features.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DiskFeatures {
    /// [`Command::ReadSummaries`](crate::Command::ReadSummaries), so that a stream starts without
    /// reading every message.
    pub summaries: bool,
    /// [`Command::Page`](crate::Command::Page). A stream in files then passes the index of its old
    /// messages to the disk, and saves it so that a start reads only the later messages.
    pub pages: bool,
    /// [`StoreChange::Erase`](crate::command::StoreChange::Erase) and
    /// [`EraseRanges`](crate::command::StoreChange::EraseRanges), for the messages that are deleted
    /// without `no_erase`.
    pub erases: bool,
    /// [`Command::SetAside`](crate::Command::SetAside). A group without nats-servers that cannot elect a
    /// leader then compares its replicas. It goes on by itself where that is safe, and otherwise after a
    /// [`Request::Rescue`](crate::Request::Rescue).
    pub sets_aside: bool,
    /// [`Event::Generations`](crate::Event::Generations) and
    /// [`Command::StoreGenerations`](crate::Command::StoreGenerations), with which the node and its peers
    /// notice a disk that was restored or copied. It needs `sets_aside`.
    ///
    /// It includes the commands that bring replicas back: `ListCopies`, `Reinstate`, `Reopen`,
    /// `SetAsideIfWritten`, `SetAsideUnassigned` and `CutStream`.
    pub generations: bool,
    /// [`Command::Pin`](crate::Command::Pin). Without it, a backup fails if one of its messages is
    /// removed before it has been read.
    pub pins: bool,
}

impl DiskFeatures {
    /// A disk that performs every command.
    pub const ALL: Self = Self {
        summaries: true,
        pages: true,
        erases: true,
        sets_aside: true,
        generations: true,
        pins: true,
    };

    /// A disk that performs only the required commands.
    pub const NONE: Self = Self {
        summaries: false,
        pages: false,
        erases: false,
        sets_aside: false,
        generations: false,
        pins: false,
    };
}
