//! At rest, the files take at most twice the live bytes plus two segments.

use std::collections::BTreeMap;

use bytes::Bytes;
use jetwake::command::{Command, Place};
use jetwake::event::StoreMark;
use jetwake::ids::{GroupId, Index, StoreId, Term, WriteId};
use jetwake::wire::StorageType;

use super::*;

/// The sizes on a small file system, but for the reserve, which has its share of a full-size segment.
const SIZES: Sizes =
    Sizes { segment: 1 << 20, block: 256 << 10, reserve: 64 << 10, headroom: 4 << 20 };

#[derive(Clone, Default)]
struct Group {
    index: Index,
    last: Sequence,
    /// The length of each message.
    messages: BTreeMap<Sequence, usize>,
    /// The length of its next snapshot.
    state: usize,
}

/// A node that takes a snapshot only if the engine asks for one.
struct Node {
    rig: Rig,
    groups: Vec<Group>,
    commits: usize,
    was_full: bool,
}

impl Node {
    fn start(groups: usize) -> Self {
        Self::on(&Simulated::default(), SIZES, groups)
    }

    fn on(volume: &Simulated, sizes: Sizes, groups: usize) -> Self {
        volume.files().sector = Some(4096);
        let mut rig = Rig::on(volume, sizes).unwrap();
        for at in 0..groups {
            let (group, name) = (GroupId(at as u32), rig::name(at));
            rig.engine.execute(Command::OpenGroup { group, name, storage: StorageType::File });
        }
        Self {
            rig,
            groups: vec![Group { state: 100, ..Group::default() }; groups],
            commits: 0,
            was_full: false,
        }
    }

    fn write(&mut self, at: usize, change: LogChange) {
        let (id, group) = (WriteId::new(1), GroupId(at as u32));
        self.rig.engine.execute(Command::Write { id, group, change });
    }

    fn store(&mut self, at: usize, change: StoreChange) {
        let Group { index: applied, last, .. } = self.groups[at];
        let (group, mark) =
            (GroupId(at as u32), StoreMark { applied, last, ..StoreMark::default() });
        self.rig.engine.execute(Command::Store { id: StoreId::new(1), group, change, mark });
    }

    fn append(&mut self, at: usize, length: usize) -> Bytes {
        self.commits += 1;
        self.step(if self.commits.is_multiple_of(100) { &Step::Tick } else { &Step::Commit });
        let (index, record) = (self.groups[at].index.next(), Bytes::from(vec![1; 50 + length]));
        self.groups[at].index = index;
        self.write(at, LogChange::Append { index, record: record.clone() });
        record
    }

    fn publish(&mut self, at: usize, lengths: &[usize]) {
        let block = self.append(at, lengths.iter().sum());
        let (group, mut places, mut offset) = (&mut self.groups[at], Vec::new(), 0);
        for &length in lengths {
            group.last = group.last.next();
            group.messages.insert(group.last, length);
            places.push(Place { sequence: group.last, offset, length: length as u32 });
            offset += length as u32;
        }
        self.store(at, StoreChange::Messages { block, places });
    }

    fn remove(&mut self, at: usize, mut select: impl FnMut(usize) -> bool) {
        self.append(at, 20);
        let removed = self.groups[at].messages.extract_if(.., |_, length| select(*length));
        let ranges = removed.map(|(sequence, _)| (sequence, sequence)).collect();
        self.store(at, StoreChange::Remove(ranges));
    }

    fn step(&mut self, step: &Step) {
        self.rig.engine.work();
        for event in self.rig.step(step) {
            assert!(!matches!(event, Event::WriteFailed { .. } | Event::StoreFailed { .. }));
            self.was_full |= event == Event::DiskFull(true);
            if let Event::CompactLog(GroupId(at)) = event {
                let Group { index, state, .. } = self.groups[at as usize];
                let (term, file) = (Term::new(1), vec![2; state].into());
                self.write(at as usize, LogChange::Snapshot { index, term, file });
                self.write(at as usize, LogChange::Compact { through: index });
            }
        }
    }

    /// Lets half a minute pass, and returns the bytes that were written meanwhile.
    fn rest(&mut self) -> usize {
        let before = self.rig.volume.files().written;
        for _ in 0..120 {
            self.step(&Step::Tick);
            while self.rig.engine.has_work() {
                self.step(&Step::Commit);
            }
        }
        self.rig.volume.files().written - before
    }

    fn assert_bound_at_rest(&mut self, case: &str) {
        self.rest();
        assert_eq!(self.rest(), 0, "{case}: the engine does not come to rest");
        let live = self.groups.iter().map(|it| it.state + it.messages.values().sum::<usize>());
        let (live, used) = (live.sum::<usize>() as u64, self.rig.volume.files().used());
        let groups = || self.rig.engine.state().groups.values();
        let blocks = groups().flat_map(|it| it.blocks.iter()).count();
        let case =
            format!("{case}, {blocks} blocks, {} records", groups().flat_map(|it| &it.log).count());
        assert!(used <= 2 * live + 2 * SIZES.segment, "{case}: {used} bytes for {live}");
    }
}

#[test]
fn space_returns_for_any_mix_of_sizes_groups_and_removals() {
    for seed in 0..24 * seeds().end() {
        let mut random = Random::new(seed);
        let [streams, others] = [(); 2].map(|()| [1, 8, 200][random.below(3)]);
        let (large, per_record) =
            ([60, 2000, 50_000][random.below(3)], [1, 10, 100][random.below(3)]);
        let (mut node, mut written) = (Node::start(streams + others), 0);
        while written < 16 << 20 {
            let length = |_| 40 + if random.below(10) == 0 { large } else { random.below(20) };
            let lengths: Vec<_> = (0..per_record).map(length).collect();
            node.publish(random.below(streams), &lengths);
            let (other, length) = (streams + random.below(others), random.below(large));
            node.append(other, length);
            node.groups[other].state += length;
            written += 600 + length + lengths.iter().sum::<usize>();
        }
        node.assert_bound_at_rest(&format!("seed {seed}, before the removals"));
        // The tenths of the small and of the large messages that are removed.
        let tenths = [[0, 10], [10, 0], [5, 5], [3, 8]][seed as usize % 4];
        for at in 0..streams {
            node.remove(at, |length| random.below(10) < tenths[usize::from(length > 60)]);
        }
        for other in streams..streams + others {
            node.append(other, 20);
            node.groups[other].state = 100;
        }
        node.assert_bound_at_rest(&format!("seed {seed}"));
    }
}

#[test]
fn slow_streams_do_not_keep_a_block_for_each_message() {
    let mut node = Node::start(2000);
    (0..80_000).for_each(|at| node.publish(at % 2000, &[50]));
    node.assert_bound_at_rest("slow streams");
}

#[test]
fn a_removal_frees_space_on_a_disk_without_any_room() {
    let mut node = Node::start(2);
    (0..600).for_each(|at| node.publish(at % 2, &[[30_000, 300][at % 2]]));
    node.rest();
    let used = node.rig.volume.files().used();
    node.rig.volume.files().capacity = Some(used);
    node.remove(0, |_| true);
    node.assert_bound_at_rest("a full disk");
}

#[test]
fn a_start_can_write_although_another_program_takes_all_space_that_is_freed() {
    // The records that the node tries to write before it is killed.
    for (count, length) in [(0, 0), (3000, 1), (3000, 40), (10, 30_000)] {
        let mut node = Node::start(1);
        node.publish(0, &[30_000]);
        node.step(&Step::Commit);
        let volume = node.rig.volume.clone();
        volume.files().is_crowded = true;
        (0..count).for_each(|_| _ = node.append(0, length));
        for start in 0..8 {
            let case = format!("{count} records of {length} bytes, start {start}");
            let before = Rig::start(volume.files().clone()).contents();
            volume.files().history = Some(Vec::new());
            let mut rig = Rig::on(&volume, SIZES).unwrap();
            let history = volume.files().history.take().unwrap();
            for files in history.iter().filter(|_| start < 2) {
                let cut = files.after_power_cut(&mut Random::new(files.operations as u64), 4);
                assert!(Rig::start(cut).contents() == before, "{case}");
            }
            rig.settle();
            let mut election = Workload::new(start);
            election.write(1, LogChange::Reset { last: Index::ZERO });
            election.append(1, vec![start as u8; 2000].into());
            assert_eq!(durable(&run(&mut rig, &election, 0)), election.steps.len(), "{case}");
            let after = Rig::start(cut_power(&rig)).contents();
            assert!(after[0] == before[0] && after[1] == election.result()[1], "{case}");
        }
    }
}

/// The writes between two ticks exceed the disk.
#[test]
fn a_small_disk_with_little_live_data_is_never_full() {
    for has_slow_chores in [false, true] {
        let volume = Simulated::default();
        volume.files().capacity = Some(40 << 20);
        let mut node = Node::on(&volume, Sizes::of(crate::volume::Volume::space(&volume)), 1);
        node.rig.has_slow_chores = has_slow_chores;
        for _ in 0..200 {
            node.remove(0, |_| true);
            node.publish(0, &[100_000; 8]);
        }
        assert!(!node.was_full, "slow chores: {has_slow_chores}");
    }
}
