//! The in-memory disk passes the conformance suite, and disks with one defect each fail it.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use jetwake::command::{
    Command, LogChange, PageOperation, PinOperation, Place, SnapshotFile, StoreChange,
};
use jetwake::event::{Event, Opened, RecoveryStatus, StoreMark, TermAndVote};
use jetwake::ids::{GroupId, GroupName, Index, LoadId, Sequence, StoreId, WriteId};
use jetwake::memory::MemoryDisk;
use jetwake_sim::conformance::{DiskUnderTest, Rule, check};

#[test]
fn the_memory_disk_conforms() {
    check(0..30, MemoryDisk::buffered).unwrap();
    check(0..10, MemoryDisk::new).unwrap();
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
enum Defect {
    ReportsBeforeFsync,
    SkipsStoreFsync,
    OpensNewGroupsAsWhole,
    WritesMarkSeparately,
    CachesTruncatedRecords,
    WritesVotesOutOfTurn,
    IgnoresSyncStore,
    IgnoresErase,
    IgnoresReadLimit,
    ReadsLate,
    KeepsTemporarySnapshot,
    DropsTruncations,
    IgnoresErasures,
    SummarizesNothing,
    SharesPages,
    PinsNothing,
    InventsIndex,
    IgnoresSetAside,
    KeepsUnassigned,
    DiscardsCopies,
    LosesGenerations,
}

/// The in-memory disk with a defect.
struct Wrong {
    defect: Defect,
    disk: MemoryDisk,
    events: VecDeque<Event>,
    records: BTreeMap<(GroupId, Index), Bytes>,
    loads: BTreeMap<LoadId, (GroupId, Index)>,
    votes: BTreeMap<GroupId, TermAndVote>,
    parts: BTreeMap<GroupId, Bytes>,
    reads: Vec<Command>,
}

impl Wrong {
    fn new(defect: Defect) -> Self {
        let (events, records, loads, votes, parts, reads) = Default::default();
        Self { defect, disk: MemoryDisk::buffered(), events, records, loads, votes, parts, reads }
    }

    fn note(&mut self, group: GroupId, change: &LogChange) {
        match change {
            LogChange::Append { index, record } => {
                self.records.entry((group, *index)).or_insert_with(|| record.clone());
            }
            LogChange::TermAndVote(vote) => drop(self.votes.insert(group, *vote)),
            LogChange::SnapshotPart { offset: 0, part } => {
                drop(self.parts.insert(group, part.clone()))
            }
            _ => {}
        }
    }
}

impl DiskUnderTest for Wrong {
    fn start(&mut self, groups: &[GroupName]) -> Vec<Opened> {
        (self.events, self.records, self.reads) = Default::default();
        let mut all = DiskUnderTest::start(&mut self.disk, groups);
        for (group, opened) in (0..).map(GroupId).zip(&mut all) {
            match self.defect {
                Defect::OpensNewGroupsAsWhole if opened.is_blank() => {
                    opened.standing = jetwake::event::RecoveryStatus::Whole
                }
                Defect::WritesVotesOutOfTurn => opened.vote = self.votes.get(&group).copied(),
                Defect::KeepsTemporarySnapshot if opened.vote.is_some() => {
                    if let Some(part) = self.parts.remove(&group) {
                        let change = LogChange::SnapshotPart { offset: 0, part };
                        self.disk.perform(Command::Write { id: WriteId::ZERO, group, change });
                    }
                }
                _ => {}
            }
        }
        all
    }

    fn submit(&mut self, mut command: Command) {
        match &command {
            Command::Write { group, change, .. } => self.note(*group, change),
            Command::Load { id, group, first, .. } => {
                self.loads.insert(*id, (*group, *first));
            }
            _ => {}
        }
        match (self.defect, &mut command) {
            (Defect::ReportsBeforeFsync, Command::Write { id, .. }) => {
                self.events.push_back(Event::Written { through: *id });
            }
            (Defect::SkipsStoreFsync, Command::SyncStore { group, through }) => {
                let (group, through) = (*group, *through);
                return self.events.push_back(Event::StoreSynced { group, through });
            }
            (
                Defect::WritesMarkSeparately,
                Command::Store { id, group, change: StoreChange::Messages { .. }, mark },
            ) => {
                let (id, group, mark) = (id.previous(), *group, *mark);
                self.disk.perform(Command::Store { id, group, change: StoreChange::Mark, mark });
            }
            (Defect::IgnoresSyncStore, Command::SyncStore { .. })
            | (Defect::IgnoresErase, Command::EraseGroup(_)) => return,
            (Defect::IgnoresReadLimit, Command::Read { messages, .. }) => *messages = usize::MAX,
            (Defect::ReadsLate, Command::Read { .. }) => return self.reads.push(command),
            (Defect::DropsTruncations, Command::Write { change, .. })
                if matches!(change, LogChange::Truncate { .. }) =>
            {
                *change = LogChange::Standing(RecoveryStatus::Whole);
            }
            (
                Defect::IgnoresErasures,
                Command::Store { change: change @ StoreChange::EraseRanges(_), .. },
            ) => *change = StoreChange::Mark,
            (Defect::SummarizesNothing, Command::ReadSummaries { id, .. }) => {
                return self.events.push_back(Event::Summaries {
                    load: *id,
                    summaries: Vec::new(),
                    next: None,
                });
            }
            (
                Defect::PinsNothing,
                &mut Command::Pin {
                    group,
                    operation: PinOperation::Read { id, first, last, messages, bytes },
                    ..
                },
            ) => command = Command::Read { id, group, first, last, messages, bytes },
            (Defect::SharesPages, Command::Page { group, .. }) => *group = GROUP,
            (Defect::InventsIndex, Command::Page { operation: PageOperation::Load { id }, .. }) => {
                return self.events.push_back(Event::IndexLoaded {
                    load: *id,
                    index: "old".into(),
                    live: Vec::new(),
                });
            }
            (Defect::IgnoresSetAside, Command::SetAside(group)) => {
                command = Command::Reopen(*group)
            }
            (Defect::KeepsUnassigned, Command::SetAsideUnassigned { .. }) => return,
            (Defect::LosesGenerations, Command::StoreGenerations(record)) => record.clear(),
            _ => {}
        }
        self.disk.perform(command);
    }

    fn next_event(&mut self) -> Option<Event> {
        self.reads.drain(..).for_each(|read| self.disk.submit(read));
        let mut event = self.events.pop_front().or_else(|| self.disk.next_event())?;
        if let (Defect::CachesTruncatedRecords, Event::Loaded { load, records }) =
            (self.defect, &mut event)
            && let Some(cached) = self.records.get(&self.loads[load])
        {
            records[0] = cached.clone();
        }
        Some(event)
    }

    fn stop(&mut self) {
        self.disk.stop();
    }

    fn cut_power(&mut self, seed: u64) {
        self.disk.cut_power(seed);
    }

    fn opens_groups(&self) -> bool {
        matches!(
            self.defect,
            Defect::IgnoresErase | Defect::KeepsUnassigned | Defect::DiscardsCopies
        )
    }

    fn generations(&mut self) -> jetwake::bytes::Bytes {
        self.disk.generations()
    }

    fn setup(&mut self) -> Option<jetwake::Setup> {
        self.disk.setup().filter(|_| self.defect >= Defect::IgnoresErasures)
    }

    fn keeps_copies(&self) -> bool {
        self.defect == Defect::DiscardsCopies
    }
}

#[test]
fn each_wrong_disk_breaks_its_rule() {
    for (defect, rule) in [
        (Defect::ReportsBeforeFsync, Rule::WrittenIsDurable),
        (Defect::SkipsStoreFsync, Rule::SyncedIsDurable),
        (Defect::OpensNewGroupsAsWhole, Rule::NewGroupsAreUnknown),
        (Defect::WritesMarkSeparately, Rule::StoreWritesAreAtomic),
        (Defect::CachesTruncatedRecords, Rule::ReadsSeeEarlierWrites),
        (Defect::WritesVotesOutOfTurn, Rule::LogWritesKeepOrder),
        (Defect::IgnoresSyncStore, Rule::CommandsComplete),
        (Defect::IgnoresErase, Rule::ErasedGroupsVanish),
        (Defect::IgnoresReadLimit, Rule::ReadsKeepLimits),
        (Defect::ReadsLate, Rule::ReadsSeeNoLaterWrites),
        (Defect::KeepsTemporarySnapshot, Rule::TemporarySnapshotsVanish),
        (Defect::DropsTruncations, Rule::NoFalseFailures),
        (Defect::IgnoresErasures, Rule::ReadsSeeEarlierWrites),
        (Defect::SummarizesNothing, Rule::SummariesMatchMessages),
        (Defect::PinsNothing, Rule::ReadsSeeNoLaterWrites),
        (Defect::SharesPages, Rule::PagesComeBack),
        (Defect::InventsIndex, Rule::SavedIndexesAreCurrent),
        (Defect::IgnoresSetAside, Rule::GroupsAreSetAside),
        (Defect::KeepsUnassigned, Rule::GroupsAreSetAside),
        (Defect::DiscardsCopies, Rule::CopiesAreListed),
        (Defect::LosesGenerations, Rule::GenerationsAreDurable),
    ] {
        let Err(violation) = check(0..20, || Wrong::new(defect)) else {
            panic!("{defect:?} passes")
        };
        assert_eq!(violation.rule, rule, "{defect:?}: {violation}");
        assert!(violation.to_string().contains(&format!("{rule:?}")), "{violation}");
        assert_eq!(check([violation.seed], || Wrong::new(defect)), Err(violation));
    }
}

const GROUP: GroupId = GroupId(0);

fn open(mut disk: MemoryDisk) -> (MemoryDisk, GroupName) {
    let name = GroupName::new("S").unwrap();
    disk.open(GROUP, &name);
    (disk, name)
}

#[test]
fn the_memory_disk_fails_invalid_commands_and_the_writes_after_them() {
    let (mut disk, _) = open(MemoryDisk::new());
    let append = |group, index| {
        let change = LogChange::Append { index: Index::new(index), record: "record".into() };
        Command::Write { id: WriteId::new(index), group, change }
    };
    let (id, first, bytes) = (LoadId::new(1), Index::MAX, jetwake::ids::ByteCount::MAX);
    let file = SnapshotFile::Parts;
    for (command, expected) in [
        (append(GroupId(7), 1), "group #7 is not open"),
        (Command::Load { id, group: GROUP, first, last: first, bytes }, "the log has nothing"),
        (Command::LoadSnapshot { id, group: GROUP, file, offset: u64::MAX, bytes }, "part: b\"\""),
        (append(GROUP, 2), "appends record 2 after record 0"),
        (append(GROUP, 1), "appends record 2 after record 0"),
    ] {
        assert_eq!(disk.perform(command), None);
        let event = format!("{:?}", disk.poll());
        assert!(event.contains(expected), "{event}");
    }
}

#[test]
fn a_stored_message_does_not_keep_its_block_in_memory() {
    let (mut disk, name) = open(MemoryDisk::new());
    let (block, last) = (Bytes::from(vec![4; 1 << 16]), Sequence::new(1));
    let places = vec![Place { sequence: last, offset: 8, length: 8 }];
    let change = StoreChange::Messages { block: block.clone(), places };
    let mark = StoreMark { last, ..StoreMark::default() };
    disk.perform(Command::Store { id: StoreId::new(1), group: GROUP, change, mark });
    assert_eq!(disk.store(&name).unwrap().messages[&last], [4; 8][..]);
    assert!(block.is_unique());
}
