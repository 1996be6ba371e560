//! Files that are truncated, zeroed or missing at a start.

use jetwake::ids::{Index, PeerId, Term};
use jetwake::wire::{AppendEntryBuilder, EntryKind, PeerState, RaftSnapshot};

use super::*;
use crate::DiskError;

/// The files of a killed node, whose groups have had one fsync for each publish.
fn killed(rounds: usize) -> (Workload, Rig) {
    let (mut workload, mut rig) = (Workload::new(1), Rig::start(Files::default()));
    for round in 0..rounds {
        workload.publish(round % GROUPS, (2, 60), true, Vec::new());
        workload.push(Step::Commit);
    }
    run(&mut rig, &workload, 0);
    (workload, rig)
}

pub(super) fn file(files: &Files, name: &str) -> Vec<u8> {
    files.contents().find(|file| file.0 == name).unwrap().1.to_vec()
}

pub(super) fn with(files: &Files, name: &str, bytes: Vec<u8>) -> Files {
    let mut files = files.clone();
    files.put(name, bytes);
    files
}

fn newest_segment(files: &Files) -> String {
    segment::name(files.contents().filter_map(|(name, _)| segment::number(name)).max().unwrap())
}

#[test]
fn the_loss_of_any_end_of_the_newest_segment_is_reported() {
    let (workload, mut rig) = killed(16);
    let killed = rig.volume.files().clone();
    rig.step(&Step::Tick);
    for whole in [killed, cut_power(&rig)] {
        let name = newest_segment(&whole);
        let (bytes, mut reported) = (file(&whole, &name), 0);
        let starts = memchr::memmem::find_iter(&bytes, segment::MAGIC);
        for at in starts.chain((0..bytes.len()).step_by(37)) {
            for length in [at, bytes.len()] {
                let mut bytes = bytes[..at].to_vec();
                bytes.resize(length, 0);
                let files = with(&whole, &name, bytes);
                // Parity may restore all changes, but not all data. That affects only its group.
                for (found, expected) in
                    Rig::start(files.clone()).contents().iter().zip(workload.result())
                {
                    assert!(
                        found == expected || !found.faults.is_empty(),
                        "{at} of {length} bytes"
                    );
                    assert!(found.opened == expected.opened || !found.opened.damage.is_empty());
                }
                let found = Rig::start(unprotected(&files)).contents();
                let impaired = found.iter().all(|group| !group.opened.damage.is_empty());
                assert!(impaired || found == workload.result(), "{at} of {length} bytes are left");
                reported += usize::from(impaired);
            }
        }
        assert!(reported > 20, "{reported}");
    }
}

#[test]
fn without_the_watermark_an_incomplete_batch_counts_as_a_loss() {
    let (_, rig) = killed(4);
    let (whole, name) = (without(&rig.volume.files(), &[watermark::NAME]), segment::name(1));
    let mut bytes = file(&whole, &name);
    bytes.truncate(memchr::memmem::rfind(&bytes, segment::MAGIC).unwrap() + 60);
    let mut files = with(&whole, &name, bytes);
    assert!(Rig::start(files.clone()).contents().iter().all(|group| !group.faults.is_empty()));

    // A release without a watermark wrote this index, and the batch is a torn write as before.
    files = with(&without(&files, &[index::BACKUP]), index::NAME, earlier_index(&whole, &[]));
    assert!(Rig::start(files).contents().iter().all(|group| group.faults.is_empty()));
}

#[test]
fn a_lost_or_short_index_or_watermark_costs_nothing() {
    let (workload, rig) = killed(30);
    let volume = rig.volume.clone();
    rig.engine.close().unwrap();
    let whole = volume.files().clone();
    let names = [index::NAME, index::BACKUP, watermark::NAME];
    let mut cases = vec![without(&whole, &names[..2]), without(&whole, &names[1..])];
    for name in names {
        let bytes = file(&whole, name);
        cases.extend([without(&whole, &[name]), with(&whole, name, vec![0; bytes.len()])]);
        cases.extend([0, bytes.len() - 2].map(|left| with(&whole, name, bytes[..left].into())));
    }
    let bytes = file(&whole, index::NAME);
    for left in [bytes.len() / 2, bytes.len() - 2] {
        cases.push(with(&without(&whole, &names[1..]), index::NAME, bytes[..left].into()));
    }
    for (case, files) in cases.into_iter().enumerate() {
        let mut rig = Rig::alone(files).unwrap();
        assert!(rig.contents() == workload.result(), "case {case}");
        let files = cut_power(&rig);
        assert!(names.iter().all(|name| !file(&files, name).is_empty()), "case {case}");
    }
}

#[test]
fn a_server_without_peers_refuses_to_start_without_any_index() {
    let (_, rig) = killed(30);
    let files = without(&rig.volume.files(), &[index::NAME, index::BACKUP, &segment::name(1)]);
    assert!(matches!(Rig::alone(files), Err(DiskError::IndexLost { .. })));
}

#[test]
fn a_server_without_peers_keeps_what_follows_lost_changes_and_names_the_rest() {
    let (workload, rig) = killed(30);
    let (whole, name) = (rig.volume.files().clone(), segment::name(2));
    for at in (0..3500).step_by(250) {
        let mut bytes = file(&whole, &name);
        bytes[at..][..512].fill(0);
        let mut rig = Rig::alone(with(&whole, &name, bytes)).unwrap();
        let mut lost = 0;
        for (found, expected) in rig.contents().iter().zip(workload.result()) {
            assert_eq!(found.opened.store, expected.opened.store, "at {at}");
            assert_eq!(found.opened.log, expected.opened.log, "at {at}");
            assert!(matches!(found.opened.damage[..], [Damaged::Vote(_)]), "at {at}");
            assert!(found.messages.iter().all(|(at, one)| expected.messages.get(at) == Some(one)));
            let missing = expected.messages.len() - found.messages.len();
            let named = found.faults.iter().any(|fault| fault.contains("block at sequence"));
            assert_eq!(missing > 0, named, "at {at}");
            lost += missing;
        }
        assert!((1..=6).contains(&lost), "at {at}: {lost} messages are lost");
    }
}

#[test]
fn a_torn_store_write_hides_no_logged_message_although_the_watermark_is_lost() {
    let (mut workload, mut rig) = killed(4);
    let (before, steps) = (workload.store(0), workload.steps.len());
    workload.publish(0, (2, 60), false, Vec::new());
    workload.append(0, "a later record".into());
    run(&mut rig, &workload, steps);
    let (whole, name) =
        (without(&unprotected(&rig.volume.files()), &[watermark::NAME]), segment::name(1));
    let (mut bytes, message) =
        (file(&whole, &name), workload.store(0).messages.pop_last().unwrap().1);
    let at = memchr::memmem::rfind(&bytes, &message).unwrap();
    bytes[at] ^= 1;
    let found = Rig::alone(with(&whole, &name, bytes)).unwrap().contents().remove(0);
    assert_eq!(
        (found.opened.store, found.opened.log),
        (before.mark, workload.result()[0].opened.log)
    );
}

#[test]
fn a_segment_with_unreadable_changes_or_records_outlives_its_groups() {
    let (mut workload, mut rig) = (Workload::new(1), Rig::start(Files::default()));
    workload.append(0, "a record without messages".into());
    for round in 0..30 {
        workload.publish(round % GROUPS, (2, 60), true, Vec::new());
        workload.push(Step::Commit);
    }
    run(&mut rig, &workload, 0);
    let (whole, name) = (unprotected(&rig.volume.files()), segment::name(1));
    let (mut zeroed, mut flipped) = (file(&whole, &name), file(&whole, &name));
    zeroed[1000..1512].fill(0);
    let at = memchr::memmem::find(&flipped, b"without messages").unwrap();
    flipped[at] ^= 1;
    let before = workload.steps.len();
    (0..GROUPS).for_each(|group| workload.erase(group));
    for (bytes, alone) in [(&zeroed, false), (&zeroed, true), (&flipped, true)] {
        let files = with(&whole, &name, bytes.clone());
        let mut rig = if alone { Rig::alone(files).unwrap() } else { Rig::start(files) };
        rig.contents();
        run(&mut rig, &workload, before);
        rig.settle();
        let mut rig = Rig::start(cut_power(&rig));
        rig.settle();
        assert!(file(&rig.volume.files(), &name) == *bytes);
    }
}

#[test]
fn a_batch_with_a_copy_of_corrupt_data_is_not_mistaken_for_a_torn_one() {
    let (mut workload, rig) = killed(60);
    let (whole, name) = (unprotected(&rig.volume.files()), segment::name(1));
    let mut bytes = file(&whole, &name);
    let at = memchr::memmem::find(&bytes, &workload.result()[0].records[0]).unwrap();
    bytes[at] ^= 1;
    let (mut rig, mut done) = (Rig::start(with(&whole, &name, bytes)), workload.steps.len());
    workload.steps[..GROUPS].iter().for_each(|open| _ = rig.step(open));
    workload.erase(1);
    for round in 0..200 {
        workload.push(Step::Tick);
        workload.compact(2);
        workload.append(2, vec![round; 200].into());
        workload.push(Step::Work);
        workload.push(Step::Commit);
        run(&mut rig, &workload, std::mem::replace(&mut done, workload.steps.len()));
        let found = Rig::start(cut_power(&rig)).contents().remove(2).records;
        assert_eq!(found.last(), workload.result()[2].records.last(), "round {round}");
    }
    assert!(rig.volume.files().contents().all(|file| file.0 != name), "the record has not moved");
}

#[test]
fn a_read_waits_for_a_file_descriptor() {
    let (workload, mut rig) = killed(6);
    rig.volume.files().without_descriptor = 3;
    assert!(rig.contents() == workload.result());
    assert_eq!(rig.volume.files().without_descriptor, 0);
}

/// A node that repairs its log holds the intact record only in memory, and applies it from there.
#[test]
fn messages_are_not_stored_as_a_reference_to_a_corrupt_record() {
    let (mut workload, mut rig) = (Workload::new(1), Rig::start(Files::default()));
    let opens = workload.steps.len();
    workload.publish(0, (2, 60), true, Vec::new());
    let [append, store] = &workload.steps[opens..] else { panic!("a publish is two steps") };
    for step in workload.steps[..opens].iter().chain([append, &Step::Commit, &Step::Tick]) {
        rig.step(step);
    }
    let (files, expected) = (unprotected(&cut_power(&rig)), &workload.result()[0]);
    let name = newest_segment(&files);
    let mut bytes = file(&files, &name);
    let at = memchr::memmem::find(&bytes, &expected.records[0]).unwrap();
    bytes[at] ^= 1;

    let mut rig = Rig::start(with(&files, &name, bytes));
    for step in workload.steps[..opens].iter().chain([store, &Step::Commit]) {
        rig.step(step);
    }
    let found = rig.contents().remove(0);
    assert_eq!(found.messages, expected.messages);
    assert_eq!(found.faults.len(), 1, "only the record is corrupt: {:?}", found.faults);
}

#[test]
fn on_a_server_with_peers_only_a_group_with_one_member_keeps_what_follows_lost_changes() {
    let peers = ["a", "b"].map(PeerId::from_name);
    let members = |count: usize| {
        let (cluster_size, peers) = (count as u32, peers[..count].into());
        PeerState { cluster_size, peers, domain: Default::default() }.to_bytes()
    };
    let record = |kind, data: &[u8]| {
        let mut builder = AppendEntryBuilder::new();
        assert!(builder.push(kind, data));
        builder.finish(None, Term::ZERO, Index::ZERO, Term::ZERO, Index::ZERO, Term::ZERO)
    };
    for in_snapshot in [false, true] {
        let (mut workload, mut rig) = (Workload::new(1), Rig::start(Files::default()));
        for (group, peer_state) in [1, 1, 2].map(members).into_iter().enumerate() {
            workload.append(group, record(EntryKind::PeerState, &peer_state));
            if in_snapshot {
                let (index, term, data) = (Index::new(1), Term::new(1), Default::default());
                let file = RaftSnapshot { last_term: term, last_index: index, peer_state, data };
                let file = file.to_bytes(&rig::name(group));
                workload.write(group, LogChange::Snapshot { index, term, file });
            }
        }
        for round in 0..27 {
            workload.publish(round % GROUPS, (2, 60), true, Vec::new());
            workload.push(Step::Commit);
        }
        workload.append(1, record(EntryKind::AddPeer, peers[1].as_bytes()));
        workload.append(2, record(EntryKind::RemovePeer, peers[1].as_bytes()));
        run(&mut rig, &workload, 0);
        let (whole, name) = (rig.volume.files().clone(), segment::name(2));
        let mut bytes = file(&whole, &name);
        bytes[..512].fill(0);
        let found = Rig::start(with(&whole, &name, bytes.clone())).contents();
        let last = |group: &Contents| group.messages.keys().next_back().copied();
        let kept = [0, 1, 2].map(|at| last(&found[at]) == last(&workload.result()[at]));
        assert_eq!(kept, [true, false, true]);
        assert!(matches!(found[0].opened.damage[..], [Damaged::Vote(_)]));
        assert!(matches!(found[1].opened.damage[..], [Damaged::Vote(_), Damaged::Log(_)]));
        // The second server is only a learner of the first group, and has left the third.
        for (server, is_kept) in [(peers[0], true), (peers[1], false)] {
            let mut files = with(&whole, &name, bytes.clone());
            files.server = Some(server);
            let found = Rig::start(files).contents();
            let kept = [0, 2].map(|at| last(&found[at]) == last(&workload.result()[at]));
            assert_eq!(kept, [is_kept; 2]);
        }
    }
}
