//! The settings with which the `jetwake` program starts a node.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::config::{Config, GroupKind};
use crate::event::Event;
use crate::ids::{ByteCount, GroupId};
use crate::ledger::Part;
use crate::options::{Options, Sharding};
use crate::time::Duration;

/// The argument of [`Node::start`](super::Node::start). The default is what the `jetwake` program uses.
/// [`MemoryDisk`](crate::memory::MemoryDisk) and `jetwake-disk` perform all commands that it enables.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Setup {
    /// Default: [`Options::recommended`].
    pub options: Options,
    /// The configured groups that may have nats-servers as members. All others are
    /// [self-managed](Event::SelfManaged).
    pub shared: Vec<GroupId>,
    /// Replaces [`Timers::peer_silence`](crate::limits::Timers::peer_silence) in [`Event::WatchPeers`].
    pub silence: Option<Duration>,
    /// See [`Event::PageIndexes`] and [`Event::SaveIndexes`]; `None` if the disk keeps no pages.
    /// Default: 2,000,000.
    pub resident_messages: Option<u64>,
    /// Whether the disk can set a group aside, for [`Event::RecoverGroups`]. Default: true.
    pub sets_aside: bool,
    /// Whether the disk can erase ranges, for [`Event::EraseRanges`]. Default: true.
    pub erases_ranges: bool,
    /// See [`Event::Shards`]. Default: one shard.
    pub sharding: Sharding,
    /// The disk's record for [`Event::Generations`], which the program passes too. It needs `sets_aside`.
    /// Default: `None`, for a disk that keeps no such record.
    pub generations: Option<Bytes>,
    /// See [`Event::Adapt`]. Default: `None`.
    pub memory_budget: Option<ByteCount>,
    /// What the process takes of that budget without any data; see [`Event::Holds`]. Default: zero.
    pub process_memory: ByteCount,
    /// Whether the disk can cut a stream, for [`Event::CutStreams`]. Default: false.
    pub cuts_streams: bool,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            options: Options::recommended(),
            shared: Vec::new(),
            silence: None,
            resident_messages: Some(2_000_000),
            sets_aside: true,
            erases_ranges: true,
            sharding: Sharding::new(1),
            generations: None,
            memory_budget: None,
            process_memory: ByteCount::new(0),
            cuts_streams: false,
        }
    }
}

impl Setup {
    /// The events that [`Node::start`](super::Node::start) handles. A [trace](crate::trace) begins with them.
    pub fn events(&self, config: &Config) -> Vec<Event> {
        let own =
            (0..).map(GroupId).zip(&config.groups).filter(|(id, _)| !self.shared.contains(id));
        let mut options = self.options.clone();
        options.one_way_commits &= self.shared.is_empty();
        if own.clone().any(|(_, group)| matches!(group.kind, GroupKind::Meta(_))) {
            options.server.get_or_insert_default();
        }
        let silence = self.silence.unwrap_or_else(|| config.timers.peer_silence());
        let mut events =
            Vec::from_iter((self.sharding.count != 1).then_some(Event::Shards(self.sharding)));
        events.extend([
            Event::Options(options.into()),
            Event::WatchPeers { silence },
            Event::WatchFitness,
            Event::StartRelay,
            Event::Adapt { memory_budget: self.memory_budget },
        ]);
        events.extend(self.sets_aside.then_some(Event::RecoverGroups));
        events.extend(self.generations.clone().filter(|_| self.sets_aside).map(Event::Generations));
        let process = Some(self.process_memory).filter(|bytes| bytes.get() > 0);
        events.extend(process.map(|bytes| Event::Holds(Part::Process, bytes)));
        events.extend(self.cuts_streams.then_some(Event::CutStreams));
        events.extend(self.erases_ranges.then_some(Event::EraseRanges));
        events.extend(self.resident_messages.map(|resident| Event::PageIndexes { resident }));
        events.extend(self.resident_messages.map(|_| Event::SaveIndexes));
        events.extend(own.map(|(group, _)| Event::SelfManaged { group }));
        events
    }
}
