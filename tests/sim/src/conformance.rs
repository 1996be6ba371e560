//! A conformance suite for storage: [`check`] tests a disk against the contract of the log and
//! store commands, with seeded random commands, restarts and power cuts.
//!
//! ```
//! use jetwake::memory::MemoryDisk;
//!
//! jetwake_sim::conformance::check(0..3, MemoryDisk::buffered)?;
//! # Ok::<(), jetwake_sim::conformance::Violation>(())
//! ```

mod changes;
mod completions;
mod copies;
mod indexes;
mod recovery;
mod run;

use std::fmt;

use bytes::Bytes;
use jetwake::Setup;
use jetwake::command::Command;
use jetwake::event::{Event, Opened};
use jetwake::ids::{GroupId, GroupName};
use jetwake::memory::MemoryDisk;

use crate::dice::Dice;

/// The disk of one node, as [`check`] drives it. One value stands for one storage location, such as
/// a directory, across any number of restarts.
pub trait DiskUnderTest {
    /// Starts the disk, and returns the contents of each group. A group's position in `groups` is
    /// its id. No event from before this call may be returned afterwards.
    fn start(&mut self, groups: &[GroupName]) -> Vec<Opened>;

    /// Passes on a command. The disk may perform it later.
    fn submit(&mut self, command: Command);

    /// Waits for the next event. The suite calls it only while a command is incomplete. Return
    /// `None` if no event will come, for example after a generous timeout.
    fn next_event(&mut self) -> Option<Event>;

    /// Stops the disk cleanly.
    fn stop(&mut self);

    /// Stops the disk, and loses unsynced data as a power failure would; `seed` may choose how
    /// much. If this only stops the disk, the suite cannot find a missing fsync.
    fn cut_power(&mut self, seed: u64);

    /// Whether the disk performs [`Command::OpenGroup`], [`Command::CloseGroup`] and
    /// [`Command::EraseGroup`]. Only a node with a meta group needs them.
    fn opens_groups(&self) -> bool {
        true
    }

    /// The setup with which a driver would start a node on this disk.
    /// The suite asks after each start, and sends every command that the setup allows.
    /// With `None`, it sends only those that every node needs.
    fn setup(&mut self) -> Option<Setup> {
        None
    }

    /// The record for [`Event::Generations`], as the last start has found it. The suite asks if the setup
    /// has [generations](jetwake::DiskFeatures::generations).
    fn generations(&mut self) -> Bytes {
        Bytes::new()
    }

    /// Whether the disk keeps the data that it sets aside. Only a disk in memory may discard that.
    fn keeps_copies(&self) -> bool {
        true
    }
}

/// A rule of the contract between a node and its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rule {
    /// Every command is completed, by the event of its kind and with its id.
    CommandsComplete,
    /// A sound disk reports no failure and no damage.
    NoFalseFailures,
    /// A group without data opens as blank, with the recovery state `Unknown`.
    NewGroupsAreUnknown,
    /// A load or read returns the result of all writes before it.
    ReadsSeeEarlierWrites,
    /// A read of a store sees no write that was issued after it.
    ReadsSeeNoLaterWrites,
    /// A load or read stops at its limits, but returns at least one item.
    ReadsKeepLimits,
    /// A log write that was reported as written survives a restart or power cut.
    WrittenIsDurable,
    /// A group's log writes become durable in order, whichever files they go to.
    LogWritesKeepOrder,
    /// A store write that was reported as synced survives a restart or power cut.
    SyncedIsDurable,
    /// A store's contents belong to its mark: each write is atomic, and they keep their order.
    StoreWritesAreAtomic,
    /// A temporary snapshot file is not found after a restart.
    TemporarySnapshotsVanish,
    /// An erased group has no data once a later log write is durable.
    ErasedGroupsVanish,
    /// The live part of the summaries describes exactly the stored messages in their range.
    SummariesMatchMessages,
    /// A read of a page returns the bytes that its group wrote under that number.
    PagesComeBack,
    /// A saved index comes back unchanged with the store's messages, or not at all. A void one never does.
    SavedIndexesAreCurrent,
    /// A group that was set aside has no data.
    GroupsAreSetAside,
    /// The messages that were set aside are listed as a copy.
    CopiesAreListed,
    /// The last generations that were reported as stored survive a restart or power cut.
    GenerationsAreDurable,
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::CommandsComplete => "every command is completed by its event",
            Self::NoFalseFailures => "a sound disk reports no failure and no damage",
            Self::NewGroupsAreUnknown => "a group without data opens as blank and Unknown",
            Self::ReadsSeeEarlierWrites => "a load or read sees every earlier write",
            Self::ReadsSeeNoLaterWrites => "a read sees no later store write",
            Self::ReadsKeepLimits => "a load or read keeps its limits and makes progress",
            Self::WrittenIsDurable => "a log write that was reported is durable",
            Self::LogWritesKeepOrder => "log writes become durable in order",
            Self::SyncedIsDurable => "a store write that was synced is durable",
            Self::StoreWritesAreAtomic => "a store's change and its mark are written atomically",
            Self::TemporarySnapshotsVanish => "a temporary snapshot file is gone after a restart",
            Self::ErasedGroupsVanish => "an erased group has no data",
            Self::SummariesMatchMessages => "summaries describe the stored messages",
            Self::PagesComeBack => "a page comes back as it was written",
            Self::SavedIndexesAreCurrent => "a saved index comes back only if it is current",
            Self::GroupsAreSetAside => "a group that was set aside has no data",
            Self::CopiesAreListed => "what was set aside is listed",
            Self::GenerationsAreDurable => "generations that were reported are durable",
        })
    }
}

/// The first rule that a disk broke.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Violation {
    /// The rule.
    pub rule: Rule,
    /// The seed that produces the same commands again, for a disk with the same behaviour.
    pub seed: u64,
    /// A description of the actual and the expected behaviour.
    pub what: String,
    /// The commands, events and restarts that led to it, oldest first.
    pub steps: Vec<String>,
}

/// The number of steps that a violation prints.
const PRINTED_STEPS: usize = 40;

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rule, seed, what, steps } = self;
        write!(f, "seed {seed} breaks {rule:?} ({rule}): {what}\nthe last steps:")?;
        let last = &steps[steps.len().saturating_sub(PRINTED_STEPS)..];
        last.iter().try_for_each(|step| write!(f, "\n  {step}"))
    }
}

/// The same as `Display`, because `unwrap` and `?` in a test print this form.
impl fmt::Debug for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Violation {}

/// Checks a disk against the contract. Each seed runs a few hundred commands on an empty disk from
/// `new_disk`, with several restarts and power cuts.
///
/// The suite does not inject failures or corruption, so it does not check how a disk reports them.
///
/// # Errors
/// The first broken rule.
pub fn check<D: DiskUnderTest>(
    seeds: impl IntoIterator<Item = u64>,
    mut new_disk: impl FnMut() -> D,
) -> Result<(), Violation> {
    seeds.into_iter().try_for_each(|seed| run::run(seed, &mut new_disk()))
}

impl DiskUnderTest for MemoryDisk {
    fn start(&mut self, groups: &[GroupName]) -> Vec<Opened> {
        (0..).zip(groups).map(|(id, name)| self.open(GroupId(id), name)).collect()
    }

    fn submit(&mut self, command: Command) {
        self.perform(command);
    }

    fn next_event(&mut self) -> Option<Event> {
        self.poll().or_else(|| {
            self.sync();
            self.poll()
        })
    }

    fn stop(&mut self) {
        self.restart();
    }

    fn cut_power(&mut self, seed: u64) {
        let mut dice = Dice::new(seed);
        self.power_cut(|unsynced| dice.place(unsynced + 1));
    }

    fn setup(&mut self) -> Option<Setup> {
        Some(Setup::default())
    }

    fn generations(&mut self) -> Bytes {
        Self::generations(self)
    }

    fn keeps_copies(&self) -> bool {
        false
    }
}
