//! A bad sector in any file costs nothing, nor do four adjacent ones.

use super::damage::{file, with};
use super::*;
use crate::codec::Cipher;
use crate::volume::PAGE;

const SECTOR: usize = PAGE as usize;
/// A segment has more than one stripe.
const SIZES: Sizes = Sizes { segment: 288 << 10, block: 16 << 10, ..TINY };

fn start(mut files: Files) -> Rig {
    files.sector = Some(SECTOR);
    Rig::on(&Simulated::new(files), SIZES).unwrap()
}

/// Small batches of every kind around records of many sectors, in two segments.
fn workload(seed: u64) -> Workload {
    let mut workload = Workload::mixed(seed, 200);
    for round in 0..40 {
        workload.publish(round % GROUPS, (4, if round < 10 { 7500 } else { 20 }), true, Vec::new());
        workload.push(Step::Commit);
    }
    workload.append(0, "the last record".into());
    workload
}

/// Calls `check` with each sector zeroed, overwritten and unreadable in turn, and with it and the
/// next three overwritten.
fn damage_each_sector(whole: &Files, mut check: impl FnMut(Files, String)) {
    let mut random = Random::new(1);
    for (name, bytes) in whole.contents() {
        for at in (0..bytes.len()).step_by(SECTOR) {
            for kind in ["zeros", "garbage", "unreadable", "adjacent"] {
                let mut bytes = bytes.to_vec();
                let sector = bytes[at..].iter_mut().take(if kind == "adjacent" {
                    4 * SECTOR
                } else {
                    SECTOR
                });
                sector
                    .for_each(|byte| *byte = if kind == "zeros" { 0 } else { random.bits() as u8 });
                let mut files = with(whole, name, bytes);
                if kind == "unreadable" {
                    files.break_page(name, at as u64);
                }
                check(files, format!("{name} at {at}, {kind}"));
            }
        }
    }
}

#[test]
fn no_bad_sector_loses_anything_after_a_kill_a_power_cut_or_a_stop() {
    for (seed, encrypted) in seeds().flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut files = Files::default();
        files.cipher = encrypted.then(|| Cipher::new(&[7; 32]));
        let (workload, mut rig) = (workload(seed), start(files));
        run(&mut rig, &workload, 0);
        let killed = rig.volume.files().clone();
        rig.step(&Step::Tick);
        let cut = cut_power(&rig);
        rig.engine.close().unwrap();
        let stopped = rig.volume.files().clone();
        let mut more = Workload::new(1);
        more.write(0, LogChange::DropSnapshotParts);
        for (end, whole) in [("kill", killed), ("power cut", cut), ("stop", stopped)] {
            damage_each_sector(&whole, |files, case| {
                let (mut rig, case) = (start(files), format!("seed {seed}, {end}, {case}"));
                assert_eq!(durable(&run(&mut rig, &more, 0)), more.steps.len(), "{case}");
                assert!(rig.contents() == workload.result(), "{case}");
                // A read or the verification writes the sector again.
                for _ in 0..8 {
                    rig.engine.verify();
                    rig.events();
                }
                let files = unprotected(&rig.volume.files());
                assert!(start(files).contents() == workload.result(), "{case}, without parity");
            });
        }
    }
}

#[test]
fn missing_or_corrupt_parity_is_computed_again() {
    let (workload, mut rig) = (workload(1), start(Files::default()));
    run(&mut rig, &workload, 0);
    let whole = rig.volume.files().clone();
    let name = parity::name(
        rig.engine
            .state()
            .groups
            .values()
            .flat_map(|it| it.extents())
            .map(|it| it.segment)
            .max()
            .unwrap()
            - 1,
    );
    let mut unreadable = whole.clone();
    unreadable.break_page(&name, 2 * PAGE);
    for files in [unprotected(&whole), with(&whole, &name, vec![1; 20_000]), unreadable] {
        let mut rig = start(files);
        for _ in whole.contents() {
            rig.engine.verify();
            rig.events();
        }
        damage_each_sector(&rig.volume.files(), |files, case| {
            assert!(start(files).contents() == workload.result(), "{case}");
        });
    }
}

#[test]
fn a_power_cut_keeps_the_parity_of_what_preceded_the_last_tick() {
    let (mut workload, mut rig) = (Workload::new(1), start(Files::default()));
    for round in 0..6 {
        let before = if round == 0 { 0 } else { workload.steps.len() };
        workload.append(0, vec![1; 5000].into());
        [Step::Commit, Step::Tick].into_iter().for_each(|step| workload.push(step));
        workload.append(0, vec![2; 5000].into());
        run(&mut rig, &workload, before);
        let mut files = rig.volume.files().after_power_cut(&mut Random::new(round), 4);
        files.break_page(&segment::name(1), 0);
        assert!(start(files).contents() == workload.result(), "round {round}");
    }
}

#[test]
fn a_kill_during_the_fsync_of_the_parity_leaves_every_commit_with_parity() {
    let (mut workload, mut rig) = (Workload::new(1), start(Files::default()));
    rig.has_slow_chores = true;
    workload.append(0, vec![1; 1000].into());
    [Step::Commit, Step::Tick].into_iter().for_each(|step| workload.push(step));
    run(&mut rig, &workload, 0);
    // The first record shares a sector with the one above, and the second reaches every stripe.
    for length in [1000, parity::LANES as usize * SECTOR] {
        let before = workload.steps.len();
        workload.append(0, vec![2; length].into());
        assert_eq!(durable(&run(&mut rig, &workload, before)), workload.steps.len());
        damage_each_sector(&rig.volume.files(), |files, case| {
            let steps = workload.steps.len();
            assert_prefix(&workload, &start(files).contents(), steps..=steps, &case);
        });
    }
}

#[test]
fn a_kill_within_a_commit_leaves_the_earlier_ones_with_parity() {
    let (mut workload, mut rig) = (Workload::new(1), start(Files::default()));
    workload.append(0, vec![1; 1000].into());
    run(&mut rig, &workload, 0);
    let before = workload.steps.len();
    rig.volume.files().history = Some(Vec::new());
    workload.append(0, vec![2; 5000].into());
    run(&mut rig, &workload, before);
    let history = rig.volume.files().history.take().unwrap();
    for (operation, killed) in history.iter().enumerate() {
        damage_each_sector(killed, |files, case| {
            let case = format!("before operation {operation}, {case}");
            assert_prefix(
                &workload,
                &start(files).contents(),
                before..=workload.steps.len(),
                &case,
            );
        });
    }
}

#[test]
fn an_erasure_leaves_no_trace_in_the_parity_and_keeps_it_valid() {
    let (mut workload, mut rig) = (Workload::new(1), start(Files::default()));
    (0..20).for_each(|_| workload.publish(0, (1, 3000), true, Vec::new()));
    workload.change(0, StoreChange::Erase(Sequence::new(7)));
    workload.compact(0);
    run(&mut rig, &workload, 0);
    rig.settle();
    let erased = cut_power(&rig);
    let mut fresh = start(unprotected(&erased));
    fresh.engine.verify();
    fresh.events();
    assert!(file(&erased, &parity::name(1)) == file(&fresh.volume.files(), &parity::name(1)));
    damage_each_sector(&erased, |files, case| {
        assert!(start(files).contents() == workload.result(), "{case}");
    });
}

#[test]
fn a_read_error_that_passes_loses_nothing() {
    let (workload, mut rig) = (workload(1), start(Files::default()));
    run(&mut rig, &workload, 0);
    rig.engine.close().unwrap();
    let mut rig = start(unprotected(&rig.volume.files()));
    let extents =
        rig.engine.state().groups.values().flat_map(|it| it.blocks.iter()).map(|it| it.data);
    let oldest = extents.min_by_key(|it| it.segment).unwrap();
    rig.volume.files().break_page(&segment::name(oldest.segment), oldest.offset);
    rig.volume.files().heals_after = Some(12);
    assert!(rig.contents() == workload.result());
    assert_eq!(rig.volume.files().heals_after, Some(0));
}
