//! The cost of erasing a message, and its safety.

use bytes::Bytes;
use jetwake::command::{Command, Place, StoreChange};
use jetwake::event::StoreMark;
use jetwake::ids::{Index, Sequence};
use jetwake::internals::Random;
use rustix::io::Errno;

use super::rig::{Rig, Step, Workload};
use super::{cut_power, earlier_index, run, without};
use crate::engine::Sizes;
use crate::fuzzing::TINY;
use crate::simulated::{Files, Simulated};
use crate::{index, segment};

pub(super) const SIZES: Sizes = Sizes { segment: 64 << 10, block: 4 << 10, ..TINY };

pub(super) fn start(files: Files) -> Rig {
    Rig::on(&Simulated::new(files), SIZES).unwrap()
}

/// Stops and starts the engine, and opens the groups.
pub(super) fn restart(rig: Rig, after_earlier_release: bool) -> Rig {
    rig.engine.close().unwrap();
    let mut files = rig.volume.files().clone();
    if after_earlier_release {
        files.put(index::NAME, earlier_index(&files, &[1]));
    }
    let mut rig = start(files);
    run(&mut rig, &Workload::new(1), 0);
    rig
}

pub(super) fn holds(files: &Files, secret: &[u8]) -> bool {
    files.contents().any(|(_, bytes)| memchr::memmem::find(bytes, secret).is_some())
}

/// A stream of `records` records. Every eighth has no message, so that each segment may hold a copy.
fn stream(records: usize) -> Workload {
    let mut workload = Workload::new(1);
    for record in 0..records {
        match record % 8 {
            0 => workload.append(0, "no message".into()),
            _ => workload.publish(0, (4, 2000), true, Vec::new()),
        }
        workload.push(Step::Commit);
    }
    workload.compact(0);
    workload
}

/// Runs the workload, and then the erasure of a message up to the compaction of the log.
fn erase(workload: &mut Workload, sequence: u64) -> (Rig, Bytes) {
    let mut rig = start(Files::default());
    run(&mut rig, workload, 0);
    rig.settle();
    let (before, sequence) = (workload.steps.len(), Sequence::new(sequence));
    let secret = workload.store(0).messages[&sequence].clone();
    workload.append(0, "the deletion".into());
    workload.change(0, StoreChange::Erase(sequence));
    workload.compact(0);
    rig.volume.files().written = 0;
    run(&mut rig, workload, before);
    (rig, secret)
}

#[test]
fn erasing_one_message_among_twenty_segments_writes_less_than_one() {
    for restarts in [false, true] {
        let mut workload = stream(200);
        let (mut rig, secret) = erase(&mut workload, 350);
        assert!(rig.volume.files().used() > 20 * SIZES.segment);
        if restarts {
            rig = restart(rig, false);
            rig.volume.files().written = 0;
        }
        rig.settle();
        let written = rig.volume.files().written as u64;
        assert!(written < SIZES.segment, "{written} bytes");
        assert!(rig.engine.state().to_shred.is_empty());
        assert!(!holds(&cut_power(&rig), &secret));
        assert!(start(cut_power(&rig)).contents() == workload.result());
    }
}

#[test]
fn an_erasure_survives_a_power_cut_or_a_failure_at_any_operation() {
    let mut workload = stream(24);
    let (mut rig, secret) = erase(&mut workload, 30);
    let before = cut_power(&rig);
    let check = |files: Files| {
        let mut rig = start(files);
        rig.settle();
        assert!(rig.contents() == workload.result());
        assert!(!holds(&cut_power(&rig), &secret));
    };
    rig.volume.files().history = Some(Vec::new());
    rig.settle();
    let history = rig.volume.files().history.take().unwrap();
    for (at, files) in history.iter().enumerate() {
        check(files.after_power_cut(&mut Random::new(at as u64), 4));
        let mut rig = start(before.clone());
        let operation = rig.volume.files().operations + at;
        rig.volume.files().fault = Some((operation, Errno::IO));
        rig.settle();
        check(cut_power(&rig));
    }
    // The headers and changes are intact, so the segments still replace a lost index.
    let files = without(&cut_power(&rig), &[index::NAME, index::BACKUP]);
    assert!(files.contents().any(|(name, _)| name == segment::name(1)));
    check(files);
}

/// The erased message's block is gone, but its neighbour's data is the same record.
#[test]
fn a_record_that_another_block_shares_is_overwritten_whichever_release_wrote_the_index() {
    for earlier_release in [false, true] {
        let mut workload = Workload::new(1);
        let record = Bytes::from([[4; 100], [7; 100], [4; 100]].concat());
        workload.append(0, record.clone());
        for at in [1, 2] {
            let sequence = Sequence::new(at.into());
            let places = vec![Place { sequence, offset: 200 * (at - 1), length: 200 / at }];
            let change = StoreChange::Messages { block: record.clone(), places };
            workload.change_to(0, change, StoreMark { last: sequence, ..StoreMark::default() });
        }
        (0..12).for_each(|_| workload.publish(0, (4, 2000), true, Vec::new()));
        workload.change(0, StoreChange::Erase(Sequence::new(1)));
        let mut rig = start(Files::default());
        run(&mut rig, &workload, 0);
        let (mut rig, before) = (restart(rig, earlier_release), workload.steps.len());
        workload.compact(0);
        run(&mut rig, &workload, before);
        rig.settle();
        assert!(!holds(&cut_power(&rig), &[7; 100]));
        assert!(rig.contents() == workload.result());
    }
}

#[test]
fn further_erasures_in_its_segment_do_not_delay_that_of_a_message() {
    let mut workload = stream(24);
    let (mut rig, secret) = erase(&mut workload, 1);
    for sequence in 2..=4 {
        let before = workload.steps.len();
        workload.change(0, StoreChange::Erase(Sequence::new(4 * sequence)));
        workload.compact(0);
        for step in [Step::Tick, Step::Tick, Step::Work, Step::Work, Step::Work] {
            workload.push(step);
        }
        run(&mut rig, &workload, before);
    }
    assert!(!holds(&rig.volume.files(), &secret));
    let last = workload.states[workload.steps.len() - 9][0].messages[&Sequence::new(16)].clone();
    rig.settle();
    assert!(!holds(&cut_power(&rig), &last));
}

/// The first record holds a message and the start of a batch. The node stores the batch as a copy.
#[test]
fn the_record_in_which_a_batch_started_is_overwritten_too() {
    for earlier_release in [false, true] {
        let mut workload = Workload::new(1);
        let (single, secret) = ([4; 100], [[4; 10], [7; 10]].concat().repeat(5));
        let records = [[&single[..], &secret].concat(), vec![4; 50]].map(Bytes::from);
        let blocks = [records[0].clone(), [&secret[..], &records[1]].concat().into()];
        for (at, (record, block)) in (1..).zip(records.into_iter().zip(blocks)) {
            workload.append(0, record);
            let sequence = Sequence::new(at);
            let places = vec![Place { sequence, offset: 0, length: 100 }];
            let mark = StoreMark { last: sequence, ..StoreMark::default() };
            workload.change_to(0, StoreChange::Messages { block, places }, mark);
            // The mark stays before the record until the batch is complete.
            if let Some(Step::Command(Command::Store { mark, .. })) = workload.steps.last_mut() {
                (mark.applied, mark.entries) = (Index::new(2 * at - 2), u32::from(at == 1));
            }
        }
        (0..12).for_each(|_| workload.publish(0, (4, 2000), true, Vec::new()));
        let mut rig = start(Files::default());
        run(&mut rig, &workload, 0);
        rig.settle();
        let (mut rig, before) = (restart(rig, earlier_release), workload.steps.len());
        workload.change(0, StoreChange::Erase(Sequence::new(2)));
        workload.compact(0);
        run(&mut rig, &workload, before);
        rig.settle();
        assert!(!holds(&cut_power(&rig), &secret));
        assert!(rig.contents() == workload.result());
    }
}
