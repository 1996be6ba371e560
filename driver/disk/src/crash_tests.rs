//! Tests of the engine on a simulated volume, against the core's in-memory disk as the model.
//!
//! `JETWAKE_DISK_TEST_SEEDS` sets the number of random workloads per test.

mod chores;
mod conformance;
mod damage;
mod encoding;
mod erasure;
mod pins;
mod purges;
mod reads;
mod rig;
mod sectors;
mod space;

use std::ops::RangeInclusive;

use jetwake::command::{LogChange, StoreChange};
use jetwake::event::{Damaged, Event, Failure, RecoveryStatus};
use jetwake::ids::Sequence;
use jetwake::internals::Random;
use rustix::io::Errno;

use self::rig::{Contents, GROUPS, Rig, Step, Workload};
use crate::engine::Sizes;
use crate::fuzzing::{TINY, read_files};
use crate::simulated::{Files, Simulated};
use crate::state::encode;
use crate::volume::Volume;
use crate::{index, parity, segment, watermark};

fn seeds() -> RangeInclusive<u64> {
    1..=std::env::var("JETWAKE_DISK_TEST_SEEDS").map_or(1, |seeds| seeds.parse().unwrap())
}

/// The number of steps that these events report as durable.
fn durable(events: &[Event]) -> usize {
    let steps = |event: &Event| match event {
        Event::Written { through } => through.get(),
        Event::StoreSynced { through, .. } => through.get(),
        _ => 0,
    };
    events.iter().map(steps).max().unwrap_or(0) as usize
}

/// Checks that the contents are the model's after one of these numbers of steps, and returns it.
#[track_caller]
fn assert_prefix(
    workload: &Workload,
    found: &[Contents],
    steps: RangeInclusive<usize>,
    case: &str,
) -> usize {
    let faults: Vec<_> = found.iter().flat_map(|group| &group.faults).collect();
    assert!(faults.is_empty(), "{case}: {faults:?}");
    let matching = steps.clone().find(|steps| workload.states[*steps][..] == *found);
    matching.unwrap_or_else(|| panic!("{case}: the contents are not those after {steps:?} steps"))
}

/// Runs the steps from `from` on, and commits.
fn run(rig: &mut Rig, workload: &Workload, from: usize) -> Vec<Event> {
    let steps = workload.steps[from..].iter().chain([&Step::Commit]);
    steps.flat_map(|step| rig.step(step)).collect()
}

fn without(files: &Files, names: &[&str]) -> Files {
    let mut left = Files::default();
    let kept = files.contents().filter(|(name, _)| !names.contains(name));
    kept.for_each(|(name, bytes)| left.put(name, bytes.into()));
    (left.cipher, left.sector) = (files.cipher.clone(), files.sector);
    left
}

/// The files without their parity, so that any damage is more than it restores.
fn unprotected(files: &Files) -> Files {
    let names = files.contents().map(|file| file.0).filter(|name| parity::number(name).is_some());
    without(files, &names.collect::<Vec<_>>())
}

/// The index as an earlier release wrote it, with these bytes after the state.
fn earlier_index(files: &Files, end: &[u8]) -> Vec<u8> {
    let length = files.contents().find(|file| file.0 == index::NAME).unwrap().1.len() as u64;
    let found = index::read(&Simulated::new(files.clone()), index::NAME, length).unwrap().unwrap();
    let mut copy = encode(&(found.position, &found.state), index::MAGIC.to_vec());
    copy.extend(end);
    copy.extend(segment::Seed(0).sum(&copy).to_le_bytes());
    copy.repeat(2)
}

fn cut_power(rig: &Rig) -> Files {
    rig.volume.files().after_power_cut(&mut Random::new(0), 0)
}

#[test]
fn reads_match_the_model_after_every_step_and_after_a_restart() {
    for (seed, has_slow_chores) in seeds().flat_map(|seed| [(seed, false), (seed, true)]) {
        let (workload, mut rig) = (Workload::mixed(seed, 1200), Rig::start(Files::default()));
        rig.has_slow_chores = has_slow_chores;
        let mut open = std::collections::BTreeMap::new();
        for (at, step) in workload.steps.iter().enumerate() {
            rig.step(step);
            if let Step::Command(jetwake::Command::OpenGroup { group, name, .. }) = step {
                open.insert(name.clone(), *group);
            } else if let Step::Command(jetwake::Command::CloseGroup(closed)) = step {
                open.retain(|_, group| group != closed);
            }
            let group = at % GROUPS;
            if let Some(id) = open.get(&rig::name(group)) {
                let expected = &workload.states[at + 1][group];
                let empty = Contents {
                    records: Vec::new(),
                    messages: Default::default(),
                    ..expected.clone()
                };
                assert!(rig.read(*id, empty) == *expected, "seed {seed}, step {at}");
            }
        }
        let volume = rig.volume.clone();
        rig.engine.close().unwrap();
        assert!(Rig::on(&volume, TINY).unwrap().contents() == workload.result(), "seed {seed}");
    }
}

#[test]
fn a_power_cut_before_any_operation_keeps_a_prefix_with_everything_reported() {
    let workloads = |seed| {
        [
            (seed, Workload::mixed(seed, 400), false),
            (seed, Workload::mixed(seed, 400), true),
            (seed, Workload::bounded(seed), false),
        ]
    };
    for (seed, workload, has_slow_chores) in seeds().flat_map(workloads) {
        let mut random = Random::new(seed);
        let volume = Simulated::default();
        volume.files().history = Some(Vec::new());
        let (mut rig, mut reported, mut cuts) = (Rig::on(&volume, TINY).unwrap(), 0, 0);
        rig.has_slow_chores = has_slow_chores;
        for (at, step) in workload.steps.iter().enumerate() {
            let events = rig.step(step);
            let mut history = volume.files().history.replace(Vec::new()).unwrap();
            if durable(&events) > 0 {
                let found = Rig::start(cut_power(&rig)).contents();
                assert_prefix(&workload, &found, durable(&events)..=at + 1, "just after a report");
            }
            for before in history.drain(..) {
                for eighths in [0, 4, 7] {
                    let case = format!("seed {seed}, operation {}, {eighths}/8", before.operations);
                    let mut files = before.after_power_cut(&mut random, eighths);
                    files.history = (eighths == 7).then(Vec::new);
                    let mut restarted = Rig::start(files);
                    let found = restarted.contents();
                    let steps = assert_prefix(&workload, &found, reported..=at + 1, &case);
                    // What a start has returned is durable, and a start can be interrupted too.
                    let starts = restarted.volume.files().history.take().unwrap_or_default();
                    assert!(Rig::start(cut_power(&restarted)).contents() == found, "{case}");
                    if let Some(start) = starts.get(random.below(starts.len().max(1))) {
                        let found = Rig::start(start.after_power_cut(&mut random, 4)).contents();
                        assert_prefix(&workload, &found, reported.min(steps)..=at + 1, &case);
                    }
                    cuts += 1;
                }
            }
            reported = reported.max(durable(&events));
        }
        assert!(cuts > 300, "only {cuts} power cuts");
    }
}

/// Restarts twice after a failure, without and then with a power cut, and writes in between.
#[test]
fn a_failure_of_any_operation_loses_nothing_that_was_reported() {
    for seed in seeds() {
        let workload = Workload::mixed(seed, 220);
        let mut clean = Rig::start(Files::default());
        run(&mut clean, &workload, 0);
        let operations = clean.volume.files().operations;
        for (operation, error) in
            (0..operations).flat_map(|at| [(at, Errno::IO), (at, Errno::NOSPC)])
        {
            let case = format!("seed {seed}, {error} at operation {operation}");
            let volume = Simulated::default();
            volume.files().fault = Some((operation, error));
            let mut events = Vec::new();
            if let Ok(mut rig) = Rig::on(&volume, TINY) {
                events = run(&mut rig, &workload, 0);
                events.extend(rig.step(&Step::Commit));
                let failed = |event: &Event| {
                    matches!(event, Event::WriteFailed { .. } | Event::StoreFailed { .. })
                };
                if let Some(failure) = events.iter().position(failed) {
                    assert_eq!(durable(&events[failure..]), 0, "{case}: a report after a failure");
                }
            }
            let steps = durable(&events)..=workload.steps.len();
            let cut = volume.files().after_power_cut(&mut Random::new(seed), 4);
            assert_prefix(&workload, &Rig::start(cut).contents(), steps.clone(), &case);

            let mut rig = Rig::on(&volume, TINY).unwrap();
            let found = rig.contents();
            assert_prefix(&workload, &found, steps, &case);
            rig.settle();
            assert!(Rig::start(cut_power(&rig)).contents() == found, "{case}");
        }
    }
}

#[test]
fn a_flipped_bit_is_reported_or_harmless_and_affects_one_group_at_most() {
    for (seed, stopped) in seeds().flat_map(|seed| [(seed, false), (seed, true)]) {
        let (mut workload, mut rig) = (Workload::mixed(seed, 250), Rig::start(Files::default()));
        // Nothing but the tick shows that this last batch was fsynced.
        workload.push(Step::Commit);
        workload.append(0, vec![1; 100].into());
        run(&mut rig, &workload, 0);
        rig.step(&Step::Tick);
        let volume = rig.volume.clone();
        if stopped {
            rig.engine.close().unwrap();
        }
        let (whole, mut noticed) = (unprotected(&volume.files()), 0);
        for (name, bytes) in whole.contents() {
            for at in (seed as usize % 53..bytes.len()).step_by(53) {
                let (mut files, mut bytes) = (whole.clone(), bytes.to_vec());
                bytes[at] ^= 1 << (at % 8);
                files.put(name, bytes);
                let mut rig = Rig::start(files);
                // Moving corrupt data neither hides nor spreads the damage.
                if at % 5 == 0 {
                    rig.settle();
                }
                let found = rig.contents();
                let differing: Vec<_> =
                    found.iter().zip(workload.result()).filter(|(a, b)| a != b).collect();
                assert!(differing.len() <= 1, "seed {seed}, {name} at {at}");
                for (found, expected) in differing {
                    assert!(!found.faults.is_empty(), "seed {seed}, {name} at {at}");
                    assert!(
                        found.faults.iter().all(|fault| fault.contains(".seg")),
                        "{:?}",
                        found.faults
                    );
                    assert_eq!(found.opened.vote, expected.opened.vote);
                    assert!(expected.records.starts_with(&found.records));
                    assert!(
                        found
                            .messages
                            .iter()
                            .all(|(at, one)| expected.messages.get(at) == Some(one))
                    );
                    noticed += 1;
                }
            }
        }
        assert!(noticed > 0);
    }
}

#[test]
fn lost_changes_impair_every_group_until_the_node_has_recorded_that() {
    let mut workload = Workload::new(1);
    for round in 0..12 {
        workload.publish(round % GROUPS, (4, 150), true, Vec::new());
        workload.push(Step::Commit);
    }
    let mut rig = Rig::start(Files::default());
    run(&mut rig, &workload, 0);
    rig.step(&Step::Tick);
    let whole = rig.volume.files().clone();
    let last = whole.contents().filter_map(|(name, _)| segment::number(name)).max().unwrap();
    assert!(last > 2);
    let zeroed = |name: String, length: usize| {
        let mut bytes = whole.contents().find(|file| file.0 == name).unwrap().1.to_vec();
        bytes.iter_mut().take(length).for_each(|byte| *byte = 0);
        let mut files = whole.clone();
        files.put(&name, bytes);
        files
    };
    let beyond_parity = (parity::LANES as usize + 1) * rig.volume.sector();
    let no_index = [index::NAME, index::BACKUP, watermark::NAME];
    let cases = [
        zeroed(segment::name(2), beyond_parity),
        zeroed(segment::name(last), beyond_parity),
        without(&zeroed(index::NAME.into(), usize::MAX), &no_index[1..]),
        without(&whole, &[&segment::name(2)]),
        without(&whole, &[&segment::name(last)]),
        without(&whole, &no_index),
        without(&whole, &[index::NAME, index::BACKUP, &segment::name(1)]),
    ];
    let impaired =
        |group: &Contents| matches!(group.opened.damage[..], [Damaged::Vote(_), Damaged::Log(_)]);
    for (case, mut files) in cases.into_iter().enumerate() {
        files.history = Some(Vec::new());
        let mut rig = Rig::start(files);
        let history = rig.volume.files().history.take().unwrap();
        for (files, eighths) in history.iter().flat_map(|files| [(files, 0), (files, 8)]) {
            let found = Rig::start(files.after_power_cut(&mut Random::new(1), eighths)).contents();
            assert!(found.iter().all(impaired), "case {case}");
        }
        assert!(rig.contents().iter().all(impaired), "case {case}");
        let mut repair = Workload::new(1);
        repair.write(0, LogChange::Standing(RecoveryStatus::Whole));
        run(&mut rig, &repair, 0);
        let found = Rig::start(cut_power(&rig)).contents();
        assert_eq!(
            found.iter().map(impaired).collect::<Vec<_>>(),
            [false, true, true],
            "case {case}"
        );
    }
}

#[test]
fn a_torn_record_that_imitates_later_batches_is_no_damage() {
    let mut files = Files::default();
    files.random = 7;
    let (mut other, mut workload) = (Rig::start(files), Workload::new(1));
    run(&mut other, &Workload::mixed(1, 60), 0);
    let imitation = other.volume.files().contents().next().unwrap().1.to_vec();
    workload.append(0, "first".into());
    let (mut rig, before) = (Rig::start(Files::default()), workload.steps.len());
    run(&mut rig, &workload, 0);
    workload.append(0, imitation.into());
    rig.volume.files().history = Some(Vec::new());
    run(&mut rig, &workload, before);
    let precedes_fsync = |files: &Files| {
        Rig::start(files.after_power_cut(&mut Random::new(0), 0)).contents() != workload.result()
    };
    let unsynced =
        rig.volume.files().history.take().unwrap().into_iter().rfind(precedes_fsync).unwrap();
    for seed in 0..40 {
        let found = Rig::start(unsynced.after_power_cut(&mut Random::new(seed), 4)).contents();
        assert_eq!(assert_prefix(&workload, &found, before..=before, "torn"), before);
    }
}

#[test]
fn a_batch_after_a_torn_one_does_not_return_when_the_gap_is_filled() {
    let (mut workload, mut rig) = (Workload::new(1), Rig::start(Files::default()));
    workload.push(Step::Tick);
    workload.publish(0, (1, 100), false, Vec::new());
    workload.push(Step::Tick);
    let torn = workload.steps.len();
    workload.publish(1, (1, 100), false, Vec::new());
    workload.push(Step::Tick);
    run(&mut rig, &workload, 0);
    let (mut files, name) = (rig.volume.files().clone(), segment::name(1));
    let whole = files.contents().next().unwrap().1.to_vec();
    let message = workload.store(0).messages.pop_last().unwrap().1;
    let start = memchr::memmem::find(&whole, &message).unwrap() - segment::DATA as usize;
    let next = start + 2 * segment::HEADER;
    let end = next + memchr::memmem::find(&whole[next..], segment::MAGIC).unwrap();
    files.put(&name, [&whole[..start], &vec![0; end - start], &whole[end..]].concat());
    let mut files = cut_power(&Rig::start(files));
    // The node writes the first batch again, and then crashes.
    let left = files.contents().next().unwrap().1.get(end..).unwrap_or_default().to_vec();
    files.put(&name, [&whole[..end], &left].concat());
    assert_prefix(&workload, &Rig::start(files).contents(), torn..=torn, "after the gap");
}

#[test]
fn a_busy_stream_is_written_once_and_a_start_does_not_read_it() {
    let (volume, mut workload) = (Simulated::default(), Workload::new(1));
    for round in 1..=60 {
        workload.publish(0, (256, 1024), true, Vec::new());
        workload.push(Step::Commit);
        workload.push(Step::Tick);
        workload.push(Step::Work);
        if round % 10 == 0 {
            workload.compact(0);
        }
    }
    volume.files().sector = Some(4096);
    let sizes = Sizes { segment: 1 << 20, block: 256 << 10, ..TINY };
    let mut rig = Rig::on(&volume, sizes).unwrap();
    run(&mut rig, &workload, 0);
    rig.settle();
    let (payload, written) = (60 * 256 * 1024, volume.files().written);
    // Each stripe has a sector of parity, and each commit writes that of the open one.
    let parity = payload / 59 + 60 * 4400;
    assert!(written - parity < payload * 11 / 10, "{written} bytes for {payload}");
    let restarted = Simulated::new(volume.files().after_power_cut(&mut Random::new(0), 8));
    let mut rig = Rig::on(&restarted, sizes).unwrap();
    let read = restarted.files().read;
    assert!(read < payload / 50, "{read} bytes read");
    assert!(rig.contents() == workload.result());
}

/// Everything counts: headers, tables, the zeros ahead, parity, the watermark and the index.
#[test]
fn a_small_commit_writes_a_bounded_number_of_bytes() {
    const COMMITS: usize = 120;
    for (messages, length, limit) in
        [(1, 100, 6300), (1, 1024, 9100), (8, 1024, 31_000), (32, 1024, 54_000)]
    {
        let mut workload = Workload::new(1);
        for round in 1..=COMMITS {
            workload.publish(0, (messages, length), true, Vec::new());
            [Step::Commit, Step::Tick, Step::Work].into_iter().for_each(|step| workload.push(step));
            if round % 10 == 0 {
                workload.compact(0);
            }
        }
        let volume = Simulated::default();
        volume.files().sector = Some(4096);
        let mut rig =
            Rig::on(&volume, Sizes { segment: 1 << 20, block: 256 << 10, ..TINY }).unwrap();
        let before = volume.files().written;
        run(&mut rig, &workload, 0);
        rig.settle();
        let written = (volume.files().written - before) / COMMITS;
        assert!(written < limit, "{written} bytes for {messages} messages of {length}");
    }
}

#[test]
fn space_returns_although_a_quiet_stream_has_messages_in_every_segment() {
    for erase in [false, true] {
        let (mut workload, mut rig) = (Workload::new(1), Rig::start(Files::default()));
        for _ in 0..60 {
            workload.publish(0, (10, 200), true, Vec::new());
            workload.publish(1, (1, 10), true, Vec::new());
            workload.push(Step::Commit);
        }
        run(&mut rig, &workload, 0);
        let (before, used) = (workload.steps.len(), rig.volume.files().used());
        match erase {
            true => workload.erase(0),
            false => workload.change(0, StoreChange::Clear),
        }
        run(&mut rig, &workload, before);
        // Until it is compacted, the log holds all the messages.
        assert_eq!(rig.settle().contains(&Event::CompactLog(workload.ids[0])), !erase);
        let before = workload.steps.len();
        (0..2).for_each(|group| workload.compact(group));
        run(&mut rig, &workload, before);
        rig.settle();
        let (left, written) = {
            let files = rig.volume.files();
            (files.used(), files.written)
        };
        assert!(left < used / 10, "{left} of {used} bytes are left");
        rig.settle();
        assert_eq!(rig.volume.files().written, written, "an idle engine writes");
        assert!(Rig::start(cut_power(&rig)).contents() == workload.result());
    }
}

#[test]
fn half_of_the_space_returns_when_one_of_two_equal_streams_is_deleted() {
    let mut workload = Workload::new(1);
    for round in 0..60 {
        workload.publish(round % 2, (8, 1000), false, Vec::new());
    }
    let mut rig =
        Rig::on(&Simulated::default(), Sizes { segment: 64 << 10, block: 16 << 10, ..TINY })
            .unwrap();
    run(&mut rig, &workload, 0);
    rig.settle();
    let (before, used) = (workload.steps.len(), rig.volume.files().used());
    workload.erase(0);
    run(&mut rig, &workload, before);
    rig.settle();
    let left = rig.volume.files().used();
    assert!(left < used * 6 / 10, "{left} of {used} bytes are left");
    assert!(rig.contents() == workload.result());
}

#[test]
fn a_snapshot_is_requested_after_a_partial_purge_and_for_long_logs() {
    let (mut workload, mut rig) = (Workload::new(1), Rig::start(Files::default()));
    let mut requested = |workload: &Workload, from| {
        let mut events = run(&mut rig, workload, from);
        events.extend(rig.settle());
        workload.ids.map(|id| events.contains(&Event::CompactLog(id)))
    };
    (0..20).for_each(|at| workload.publish(at % 2, (10, 200), true, Vec::new()));
    assert_eq!(requested(&workload, 0), [false; 3]);
    let before = workload.steps.len();
    workload.change(0, StoreChange::Remove(vec![(Sequence::new(1), Sequence::new(10))]));
    assert_eq!(requested(&workload, before), [true, false, false]);
    let before = workload.steps.len();
    (0..20).for_each(|_| workload.publish(2, (10, 200), true, Vec::new()));
    assert_eq!(requested(&workload, before), [false, false, true]);
}

#[test]
fn small_blocks_are_merged() {
    let (mut workload, mut rig) = (Workload::new(1), Rig::start(Files::default()));
    for _ in 0..200 {
        workload.publish(0, (1, 30), true, Vec::new());
    }
    run(&mut rig, &workload, 0);
    rig.settle();
    let blocks: usize =
        rig.engine.state().groups.values().map(|group| group.blocks.iter().count()).sum();
    assert!(blocks < 50, "{blocks} blocks");
    assert!(rig.contents() == workload.result());
}

#[test]
fn an_erased_message_is_in_no_file_once_the_log_is_compacted() {
    for seed in 1..=6 * seeds().end() {
        let (mut workload, mut rig) = (Workload::mixed(seed, 200), Rig::start(Files::default()));
        workload.publish(0, (3, 100), seed % 3 > 0, Vec::new());
        let (sequence, secret) = workload.store(0).messages.pop_last().unwrap();
        let fill = |workload: &mut Workload| {
            (0..8).for_each(|_| workload.publish(1, (5, 150), true, Vec::new()))
        };
        fill(&mut workload);
        if seed % 2 == 0 {
            // A copy in a record that a new leader replaces.
            let last = workload.log(0).last();
            workload.append(0, secret.clone());
            workload.write(0, LogChange::Truncate { last });
        }
        fill(&mut workload);
        workload.append(0, "the deletion".into());
        workload.change(0, StoreChange::Erase(sequence));
        let mut events = run(&mut rig, &workload, 0);
        events.extend(rig.settle());
        assert!(events.contains(&Event::CompactLog(workload.ids[0])));
        let before = workload.steps.len();
        workload.compact(0);
        run(&mut rig, &workload, before);
        let holds = |files: &Files| {
            files.contents().any(|(_, bytes)| memchr::memmem::find(bytes, &secret).is_some())
        };
        // The erasure outlives a crash.
        let mut rig = Rig::start(cut_power(&rig));
        rig.settle();
        assert!(!holds(&rig.volume.files()), "seed {seed}");
        // The files were overwritten, so the bytes are gone even if their deletion is undone.
        assert!(!holds(&cut_power(&rig)), "seed {seed}");
        assert!(rig.contents() == workload.result(), "seed {seed}");
    }
}

#[test]
fn a_full_disk_is_announced_in_time_and_a_purge_ends_it() {
    let (mut workload, mut rig) = (Workload::new(1), Rig::start(Files::default()));
    rig.volume.files().capacity = Some(80_000);
    let mut before = 0;
    while !run(&mut rig, &workload, before).contains(&Event::DiskFull(true)) {
        before = workload.steps.len();
        workload.publish(0, (5, 200), true, Vec::new());
    }
    // Another program takes the rest, so the purge needs the reserve.
    let used = rig.volume.files().used();
    assert!(used < 76_000, "{used} bytes");
    rig.volume.files().capacity = Some(used);
    before = workload.steps.len();
    workload.change(0, StoreChange::Remove(vec![(Sequence::ZERO, Sequence::new(200))]));
    workload.compact(0);
    assert_eq!(durable(&run(&mut rig, &workload, before)), workload.steps.len());
    assert!(rig.settle().contains(&Event::DiskFull(false)));
    assert!(rig.contents() == workload.result());
}

#[test]
fn writes_wait_for_room_while_reads_go_on() {
    for room in [true, false] {
        let (mut workload, mut rig) = (Workload::new(1), Rig::start(Files::default()));
        rig.volume.files().capacity = Some(20_000);
        for _ in 0..30 {
            workload.publish(0, (5, 200), true, Vec::new());
            workload.push(Step::Commit);
        }
        let events = run(&mut rig, &workload, 0);
        let last_write = workload.steps.len() - 2;
        assert!(durable(&events) < last_write && events.contains(&Event::DiskFull(true)));
        assert!(events.contains(&Event::DiskExhausted(true)));
        assert_eq!(rig.settle(), []);
        assert!(rig.contents() == workload.result());
        let mut full = cut_power(&rig);
        full.capacity = Some(full.used());
        let found = Rig::start(full).contents();
        assert_prefix(&workload, &found, durable(&events)..=last_write, "a start without room");
        if room {
            rig.volume.files().capacity = Some(100_000);
            let events = rig.settle();
            assert!(durable(&events) == last_write && events.contains(&Event::DiskFull(false)));
            assert!(events.contains(&Event::DiskExhausted(false)));
            assert!(Rig::start(cut_power(&rig)).contents() == workload.result());
        } else {
            assert!(matches!(rig.engine.drain(), Err(Failure::Full(_))));
            let failed = |event: &Event| {
                matches!(event, Event::WriteFailed { failure: Failure::Full(_), .. })
            };
            assert!(rig.events().iter().any(failed));
        }
    }
}

/// Mutates valid inputs of the fuzz target, which also keeps that target working.
/// `UPDATE_CORPORA=1` writes those inputs to its corpus.
#[test]
fn files_with_valid_checksums_and_wrong_contents_cause_no_panic() {
    let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/../../fuzz/corpus/segments");
    for file in std::fs::read_dir(corpus).unwrap() {
        read_files(&std::fs::read(file.unwrap().path()).unwrap());
    }
    for seed in seeds() {
        let (mut rig, mut random) = (Rig::start(Files::default()), Random::new(seed));
        run(&mut rig, &Workload::mixed(seed, 80), 0);
        let start = segment::Position { segment: 1, offset: 0 };
        let state = encode(&(start, rig.engine.state()), vec![2]);
        let mut changes = vec![1];
        for (number, group) in &rig.engine.state().groups {
            use crate::state::Change;
            changes = encode(
                &(number, Change::Create { name: group.name.clone(), assigned: false }),
                changes,
            );
            for (index, record) in (1..).zip(&group.log) {
                changes = encode(&(number, Change::Append { index, data: record.data }), changes);
            }
            let blocks = group.blocks.iter().cloned().collect();
            changes = encode(&(number, Change::MoveMessages { run: (1, 2), blocks }), changes);
        }
        let segment = [&[0], rig.volume.files().contents().next().unwrap().1].concat();
        if std::env::var_os("UPDATE_CORPORA").is_some() {
            for (name, input) in [("segment", &segment), ("changes", &changes), ("index", &state)] {
                std::fs::write(format!("{corpus}/{name}"), input).unwrap();
            }
        }
        for input in [state, changes, segment].iter().cycle().take(3000) {
            let mut input = input.clone();
            for _ in 0..=random.below(3) {
                let at = random.below(input.len());
                let largest = [0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0x01];
                let choices = [&largest[..], &largest[5..], &[0], &[random.bits() as u8]];
                input.splice(at..=at, choices[random.below(4)].to_vec());
            }
            read_files(&input);
        }
    }
}
