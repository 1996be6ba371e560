//! Reads that overtake the engine's queue, and reads of a part of a block.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::mpsc::channel;

use bytes::Bytes;
use jetwake::command::{Command, Place};
use jetwake::event::StoreMark;
use jetwake::ids::{ByteCount, GroupId, LoadId, StoreId};
use jetwake::memory::MemoryDisk;
use jetwake::wire::StorageType;

use super::rig::name;
use super::*;
use crate::engine::{Bypass, Engine, Outputs};

fn read(id: u64, group: GroupId, (first, last): (u64, u64)) -> Command {
    let (id, first, last) = (LoadId::new(id), Sequence::new(first), Sequence::new(last));
    Command::Read { id, group, first, last, messages: usize::MAX, bytes: ByteCount::new(u64::MAX) }
}

/// The engine lags behind its queue by a random number of commands.
#[test]
fn a_read_starts_during_an_fsync_unless_a_queued_command_changes_its_result() {
    for seed in 1..=*seeds().end() * 4 {
        let (workload, mut random) = (Workload::mixed(seed, 400), Random::new(seed));
        let (sender, jobs) = channel();
        let (of_bypass, (overtaking, overtaken)) = (sender.clone(), channel());
        let bypass =
            Arc::new(Bypass::new(move |job| drop((overtaking.send(()), of_bypass.send(job)))));
        let submit = Box::new(move |job| drop(sender.send(job)));
        let out = Outputs { jobs: submit, bypass: Some(bypass.clone()), ..Outputs::discarded() };
        let mut engine =
            Engine::start(Arc::new(Simulated::new(Files::default())), TINY, &[], out).unwrap();
        let (mut reader, mut model) = (engine.new_reader(), MemoryDisk::new());
        let (mut queue, mut expected, mut reads) = (VecDeque::new(), BTreeMap::new(), 0);
        let commands = workload.steps.iter().filter_map(|step| match step {
            Step::Command(command) if !matches!(command, Command::Page { .. }) => Some(command),
            _ => None,
        });
        let mut commands = commands.peekable();
        while let Some(command) = commands.next() {
            bypass.admit(command.clone(), |it| queue.push_back(it));
            model.perform(command.clone());
            model.poll();
            if let Command::Store { group, mark, .. } = command {
                for _ in 0..4 {
                    let first = random.below(mark.last.get() as usize + 2) as u64;
                    reads += 1;
                    let read = read(reads, *group, (first, first + random.below(4) as u64));
                    model.perform(read.clone());
                    expected.insert(LoadId::new(reads), model.poll().unwrap());
                    bypass.admit(read, |it| queue.push_back(it));
                }
            }
            let count = if commands.peek().is_none() {
                queue.len()
            } else {
                random.below(queue.len() / 2 + 1)
            };
            queue.drain(..count).for_each(|command| engine.execute(command));
            engine.tick();
            for event in jobs.try_iter().filter_map(|job| reader.perform(job)) {
                if let Event::Read { load, .. } = &event {
                    assert_eq!(expected.remove(load).as_ref(), Some(&event), "seed {seed}");
                }
            }
        }
        let overtaken = overtaken.try_iter().count() as u64;
        assert!(
            expected.is_empty() && overtaken > reads / 10,
            "{overtaken} of {reads}, {expected:?}"
        );
    }
}

#[test]
fn a_get_reads_and_verifies_only_its_part_of_a_block() {
    const SIZE: usize = 400;
    let (volume, group) = (Simulated::new(Files::default()), GroupId(0));
    let mut rig = Rig::on(&volume, Sizes::of(None)).unwrap();
    let record = |sequence: u64| {
        Bytes::from([&[4][..], &sequence.to_le_bytes().repeat(SIZE / 8)[1..]].concat())
    };
    let place = |at: u64| Place {
        sequence: Sequence::new(at),
        offset: (at as u32 - 1) * SIZE as u32,
        length: SIZE as u32,
    };
    let (block, places) = ((1..=600).flat_map(record).collect(), (1..=600).map(place).collect());
    let (change, mark) = (StoreChange::Messages { block, places }, StoreMark::default());
    rig.step(&Step::Command(Command::OpenGroup {
        group,
        name: name(0),
        storage: StorageType::File,
    }));
    rig.step(&Step::Command(Command::Store { id: StoreId::new(1), group, change, mark }));
    rig.step(&Step::Tick);

    let mut get = |sequence: u64| {
        let before = volume.files().read;
        let event = rig.step(&Step::Command(read(1, group, (sequence, sequence)))).pop().unwrap();
        let found = match event {
            Event::Read { messages, .. } => Some(messages[0].record.clone()),
            _ => None,
        };
        (found, volume.files().read - before)
    };
    for sequence in [300, 1, 11, 600] {
        let (found, bytes) = get(sequence);
        assert_eq!(found, Some(record(sequence)));
        assert!(bytes <= 16 << 10, "message {sequence} takes {bytes} bytes");
    }

    let file = segment::name(1);
    let mut bytes = volume.files().contents().find(|(name, _)| *name == file).unwrap().1.to_vec();
    let at = bytes.windows(SIZE).position(|it| *it == record(300)).unwrap();
    bytes[at + 9] ^= 1;
    volume.open(&file).unwrap().write(0, &[&bytes]).unwrap();
    assert_eq!(get(600).0, Some(record(600)));
    let (found, bytes) = get(300);
    assert!(found.is_none_or(|it| it == record(300)) && bytes > 600 * SIZE, "{bytes} bytes");
}
