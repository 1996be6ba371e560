//! The thread that appends leaves slow work to chores, and does not wait for them.

use super::*;

/// Large enough for the engine never to fall a whole segment behind with its moves.
const SIZES: Sizes = Sizes { segment: 32 << 10, ..TINY };

/// Two streams share each segment, and one is purged.
fn half_purged() -> Workload {
    let mut workload = Workload::new(1);
    for round in 0..200 {
        workload.publish(round % 2, (4, 400), true, Vec::new());
        workload.push(Step::Commit);
    }
    workload.change(0, StoreChange::Remove(vec![(Sequence::ZERO, Sequence::new(390))]));
    (0..2).for_each(|group| workload.compact(group));
    workload
}

#[test]
fn the_writer_reads_nothing_and_fsyncs_only_segments() {
    let (workload, mut rig) = (half_purged(), Rig::on(&Simulated::default(), SIZES).unwrap());
    let housekeeping = [Step::Tick, Step::Commit, Step::Commit, Step::Commit];
    let (volume, mut peak) = (rig.volume.clone(), 0);
    let counts = || {
        let files = volume.files();
        (files.read, files.other_fsyncs)
    };
    for step in workload.steps.iter().chain(housekeeping.iter().cycle().take(600)) {
        let before = counts();
        // As in the write thread.
        [step, &Step::Work].into_iter().for_each(|step| rig.step_engine(step));
        assert_eq!(counts(), before, "{step:?}");
        rig.chores.run();
        rig.events();
        peak = peak.max(volume.files().used());
    }
    assert!(volume.files().used() < peak * 2 / 3, "{} of {peak} bytes", volume.files().used());
    assert!(rig.contents() == workload.result());
}

#[test]
fn commits_go_on_while_chores_hang_and_no_segment_is_deleted_before_its_index() {
    let (workload, mut rig) = (half_purged(), Rig::on(&Simulated::default(), SIZES).unwrap());
    let mut events = Vec::new();
    for step in workload.steps.iter().chain([&Step::Commit]) {
        [step, &Step::Tick, &Step::Work].into_iter().for_each(|step| rig.step_engine(step));
        events.extend(rig.events());
    }
    assert_eq!(durable(&events), workload.steps.len());
    for _ in 0..40 {
        assert!(Rig::start(cut_power(&rig)).contents() == workload.result());
        rig.chores.run();
        [Step::Tick, Step::Work].iter().for_each(|step| rig.step_engine(step));
        rig.events();
    }
    assert!(rig.volume.open(&segment::name(1)).is_err());
}

#[test]
fn a_commit_during_the_fsync_of_the_parity_gets_its_parity_afterwards() {
    let mut files = Files::default();
    files.sector = Some(4096);
    let (mut workload, mut rig) =
        (Workload::new(1), Rig::on(&Simulated::new(files), SIZES).unwrap());
    rig.has_slow_chores = true;
    workload.append(0, vec![1; 1000].into());
    [Step::Commit, Step::Tick].into_iter().for_each(|step| workload.push(step));
    run(&mut rig, &workload, 0);
    let parity = |rig: &Rig| damage::file(&rig.volume.files(), &parity::name(1)).to_vec();
    let (before, steps) = (parity(&rig), workload.steps.len());
    workload.append(0, vec![2; 1000].into());
    run(&mut rig, &workload, steps);
    let after = parity(&rig);
    assert!(
        after.starts_with(&before),
        "a slot that is or becomes the durable one was overwritten"
    );

    rig.chores.run();
    rig.engine.work();
    assert!(!parity(&rig).starts_with(&before), "the stripe is only in its spare slot");
    let mut killed = rig.volume.files().clone();
    killed.break_page(&segment::name(1), 0);
    assert!(Rig::start(killed).contents() == workload.result());
}
