//! The messages of a deleted or purged stream leave the files.

use bytes::Bytes;
use jetwake::command::StoreChange;
use jetwake::event::Event;
use jetwake::ids::Sequence;
use jetwake::internals::Random;

use super::erasure::{SIZES, restart, start};
use super::rig::{Rig, Step, Workload};
use super::{cut_power, run};
use crate::simulated::Files;

/// Two streams that share all segments. The first is small, and has removed its older messages. Returns
/// all payloads of that one.
pub(super) fn shared_segments(rounds: usize) -> (Workload, Vec<Bytes>) {
    let (mut workload, mut secrets) = (Workload::new(1), Vec::new());
    for round in 0..rounds {
        (0..4).for_each(|_| workload.publish(1, (4, 2000), true, Vec::new()));
        let older = Sequence::new(secrets.len().saturating_sub(rounds / 2) as u64);
        workload.publish(0, (1, 200), round % 2 == 0, vec![(Sequence::ZERO, older)]);
        let messages = workload.store(0).messages;
        secrets.extend(
            messages.range(Sequence::new(secrets.len() as u64 + 1)..).map(|it| it.1.clone()),
        );
        workload.push(Step::Commit);
    }
    secrets.retain(|secret| secret.len() > 16);
    (0..2).for_each(|group| workload.compact(group));
    (workload, secrets)
}

/// Runs the steps that `add` appends to a workload.
pub(super) fn go_on(rig: &mut Rig, workload: &mut Workload, add: impl FnOnce(&mut Workload)) {
    let before = workload.steps.len();
    add(workload);
    run(rig, workload, before);
}

pub(super) fn settled(workload: &Workload) -> Rig {
    let mut rig = start(Files::default());
    run(&mut rig, workload, 0);
    rig.settle();
    rig
}

fn purge(workload: &mut Workload) {
    workload.append(0, "the purge".into());
    workload.change(0, StoreChange::Clear);
}

/// The name of a file for each of these messages that it holds.
fn holders(files: &Files, secrets: &[Bytes]) -> Vec<String> {
    let found = files.contents().flat_map(|(name, bytes)| {
        let held = secrets.iter().filter(|secret| memchr::memmem::find(bytes, secret).is_some());
        held.map(move |_| name.to_owned())
    });
    found.collect()
}

#[test]
fn a_deletion_or_a_purge_also_overwrites_the_messages_that_were_removed_earlier() {
    for (is_purge, restarts) in [(false, false), (false, true), (true, false), (true, true)] {
        let (mut workload, secrets) = shared_segments(20);
        let mut rig = settled(&workload);
        if restarts {
            rig = restart(rig, false);
        }
        assert!(holders(&cut_power(&rig), &secrets).len() > secrets.len() / 2 + 1);
        if is_purge {
            go_on(&mut rig, &mut workload, purge);
            assert!(rig.settle().contains(&Event::CompactLog(workload.ids[0])));
            go_on(&mut rig, &mut workload, |it| it.compact(0));
        } else {
            go_on(&mut rig, &mut workload, |it| it.erase(0));
        }
        (0..2).for_each(|_| drop(rig.settle()));
        assert_eq!(holders(&rig.volume.files(), &secrets), [""; 0], "{is_purge}, {restarts}");
        assert!(start(cut_power(&rig)).contents() == workload.result());
    }
}

#[test]
fn the_overwriting_after_a_deletion_survives_a_power_cut_at_any_operation() {
    let (mut workload, secrets) = shared_segments(6);
    let mut rig = settled(&workload);
    go_on(&mut rig, &mut workload, |it| {
        it.erase(0);
        it.append(1, "makes the deletion durable".into());
        it.push(Step::Commit);
    });
    rig.volume.files().history = Some(Vec::new());
    rig.settle();
    let history = rig.volume.files().history.take().unwrap();
    for (at, files) in history.iter().enumerate() {
        let mut rig = start(files.after_power_cut(&mut Random::new(at as u64), 4));
        rig.settle();
        assert!(rig.contents() == workload.result());
        assert_eq!(holders(&cut_power(&rig), &secrets), [""; 0], "operation {at}");
    }
}

#[test]
fn frequent_purges_share_their_rounds() {
    let (mut workload, _) = shared_segments(20);
    let mut rig = settled(&workload);
    rig.volume.files().written = 0;
    let before = rig.volume.files().contents().count();
    for _ in 0..64 {
        go_on(&mut rig, &mut workload, |it| {
            it.publish(0, (1, 200), true, Vec::new());
            purge(it);
            it.compact(0);
            [Step::Commit, Step::Tick, Step::Work, Step::Work]
                .into_iter()
                .for_each(|step| it.push(step));
        });
    }
    let written = rig.volume.files().written as u64;
    assert!(written < 4 * SIZES.segment, "{written} bytes");
    assert!(rig.volume.files().contents().count() < before + 8);
}
