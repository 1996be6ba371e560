//! Groups that are opened, closed and erased while the disk runs.

use std::fs;

use bytes::Bytes;
use jetwake::command::{Command, LogChange};
use jetwake::event::{Event, Opened, RecoveryStatus, TermAndVote};
use jetwake::ids::{GroupId, GroupName, Index, Sequence, Term};
use jetwake::wire::{AppendEntryBuilder, EntryKind, StorageType, StreamMessageView};
use jetwake_disk::internals::ServerDisk;

use crate::rig::{A, Rig, copy, mark, names, record};
use crate::support::{tempdir, tree};

const C: GroupId = GroupId(7);
const D: GroupId = GroupId(4_000_000_000);

fn name(name: &str) -> GroupName {
    GroupName::new(name).unwrap()
}

fn open(rig: &Rig, group: GroupId, name: &GroupName, storage: StorageType) -> Opened {
    rig.ask(Command::OpenGroup { group, name: name.clone(), storage });
    match rig.event() {
        Event::Opened { group: opened, disk } if opened == group => disk,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn blank() -> Opened {
    Opened { standing: RecoveryStatus::Unknown, ..Opened::default() }
}

/// Writes some of everything, and returns what opening the group must then find.
fn populate(rig: &mut Rig, group: GroupId) -> Opened {
    let (index, term, file) = (Index::new(2), Term::new(3), Bytes::from_static(b"snapshot"));
    let vote = TermAndVote { term, vote: None };
    rig.write(group, LogChange::TermAndVote(vote));
    rig.write(group, LogChange::Standing(RecoveryStatus::Whole));
    rig.fill(group, 1, 5);
    rig.write(group, LogChange::Snapshot { index, term, file: file.clone() });
    rig.write(group, LogChange::Compact { through: index });
    rig.add(group, &[1, 2, 3], 50);
    Opened {
        vote: Some(vote),
        snapshot: Some(jetwake::event::SnapshotFound::Whole(file)),
        log: Some((Index::new(3), Index::new(5))),
        store: Some(mark(3)),
        standing: RecoveryStatus::Whole,
        ..Opened::default()
    }
}

#[test]
fn a_closed_group_keeps_its_data_under_its_name() {
    let dir = tempdir();
    for name in [name("S-R3F-plain"), name("odd/too")] {
        let mut rig = Rig::open(dir.path());
        assert_eq!(open(&rig, C, &name, StorageType::File), blank());
        let expected = populate(&mut rig, C);
        rig.ask(Command::CloseGroup(C));
        assert_eq!(open(&rig, D, &name, StorageType::File), expected);
        rig.append(C, 6, b"too late");
        assert!(matches!(rig.event(), Event::WriteFailed { group: C, .. }));
        rig.disk.close();
        let mut rig = Rig::open(dir.path());
        assert_eq!(open(&rig, C, &name, StorageType::File), expected);
        rig.check(C, 3, 5);
        assert_eq!(rig.sequences(C, 50), [1, 2, 3]);
    }
}

#[test]
fn an_erased_group_is_gone_once_a_later_write_is_durable() {
    for (name, restart) in [(name("S-R3F-plain"), false), (name("odd/too"), true)] {
        let dir = tempdir();
        let (live, crashed) = (dir.path().join("live"), dir.path().join("crashed"));
        let mut rig = Rig::open(&live);
        let kept = populate(&mut rig, A);
        let before = tree(&live);
        open(&rig, C, &name, StorageType::File);
        populate(&mut rig, C);
        rig.ask(Command::CloseGroup(C));
        if restart {
            rig.disk.close();
            rig = Rig::open(&live);
        }
        rig.ask(Command::EraseGroup(name.clone()));
        rig.write(A, LogChange::Standing(RecoveryStatus::Whole));
        assert_eq!(tree(&live), before);
        copy(&live, &crashed);
        for mut rig in [rig, Rig::open(&crashed)] {
            assert_eq!(open(&rig, D, &name, StorageType::File), blank());
            assert_eq!(rig.sequences(D, 50), [0_u64; 0]);
            assert_eq!(rig.sequences(A, 50), [1, 2, 3]);
            rig.fill(D, 1, 1);
        }
        assert_eq!(Rig::open(&live).opened[0], kept);
    }
}

#[test]
fn a_group_may_be_closed_and_erased_before_it_is_reported_as_open() {
    let dir = tempdir();
    let (rig, name) = (Rig::open(dir.path()), name("S"));
    rig.ask(Command::OpenGroup { group: C, name: name.clone(), storage: StorageType::File });
    rig.ask(Command::CloseGroup(C));
    rig.ask(Command::EraseGroup(name.clone()));
    rig.ask(Command::EraseGroup(self::name("never-opened")));
    assert_eq!(rig.event(), Event::Opened { group: C, disk: blank() });
    assert_eq!(open(&rig, D, &name, StorageType::File), blank());
}

#[test]
#[cfg(target_os = "linux")]
fn an_idle_group_holds_no_descriptor() {
    let dir = tempdir();
    let mut rig = Rig::open(dir.path());
    let held = || {
        let links = fs::read_dir("/proc/self/fd").unwrap().flatten();
        let targets = links.filter_map(|link| fs::read_link(link.path()).ok());
        targets.filter(|target| target.starts_with(dir.path())).count()
    };
    let before = held();
    for group in (10..40).map(GroupId) {
        open(&rig, group, &name(&format!("S-{}", group.0)), StorageType::File);
        populate(&mut rig, group);
    }
    assert!(held() <= before + 2, "{} descriptors, and {before} before", held());
}

#[test]
fn a_memory_group_costs_no_file_and_no_fsync_and_is_blank_after_a_restart() {
    let dir = tempdir();
    let (mut rig, name) = (Rig::open(dir.path()), name("S-R3M-memory"));
    rig.fill(A, 1, 1);
    let before = tree(dir.path());
    let (log, fsyncs) = std::sync::mpsc::channel();
    let store = log.clone();
    rig.disk.observe_fsyncs(move |took| _ = log.send(took), move |took| _ = store.send(took));
    assert_eq!(open(&rig, C, &name, StorageType::Memory), blank());
    let expected = populate(&mut rig, C);
    rig.ask(Command::CloseGroup(C));
    assert_eq!(open(&rig, D, &name, StorageType::Memory), expected);
    assert!(
        matches!(rig.load(D, 3, 3, 1), Event::Loaded { records, .. } if records == [record(C, 3)])
    );
    assert_eq!(rig.sequences(D, 50), [1, 2, 3]);
    assert_eq!((tree(dir.path()), fsyncs.try_iter().count()), (before, 0));
    // Its report covers an earlier write to a file, and so must wait for that fsync.
    rig.append(A, 2, b"on disk");
    rig.fill(D, 6, 6);
    assert_eq!(fsyncs.try_iter().count(), 1);
    rig.ask(Command::CloseGroup(D));
    rig.ask(Command::EraseGroup(name.clone()));
    assert_eq!(open(&rig, GroupId(9), &name, StorageType::Memory), blank());
    populate(&mut rig, GroupId(9));
    rig.disk.close();
    assert_eq!(open(&Rig::open(dir.path()), C, &name, StorageType::Memory), blank());
}

#[test]
fn a_group_that_is_set_aside_is_empty_and_its_files_keep_the_data() {
    let dir = tempdir();
    let mut rig = Rig::open(dir.path());
    let assigned = [(GroupId(7), StorageType::File), (GroupId(8), StorageType::Memory)];
    for (group, storage) in assigned {
        let name = GroupName::new(format!("G{}", group.0)).unwrap();
        rig.ask(Command::OpenGroup { group, name, storage });
        rig.event();
    }
    for group in [A, A, GroupId(7), GroupId(8)] {
        rig.add(group, &[4, 5, 6], 100);
        let through = rig.append(group, 1, b"record");
        // The second command finds nothing to keep.
        (0..2).for_each(|_| rig.ask(Command::SetAside(group)));
        assert_eq!(rig.event(), Event::Written { through });
        for _ in 0..2 {
            assert_eq!(rig.event(), Event::Opened { group, disk: rig.opened[1].clone() });
        }
    }
    rig.fill(A, 1, 2);
    rig.reopen().check(A, 1, 2);
    let mut kept = jetwake_disk::internals::check::check(dir.path(), None).unwrap().contents;
    kept.retain(|line| line.contains(".aside-"));
    assert!(kept.len() == 3 && kept.iter().all(|line| line.contains("3 messages")), "{kept:?}");
}

#[test]
fn a_copy_that_was_set_aside_is_listed_and_replaces_only_an_empty_group() {
    for is_empty in [true, false] {
        let dir = tempdir();
        let mut rig = Rig::open(dir.path());
        rig.add(A, &[4, 5, 6], 100);
        rig.ask(Command::SetAside(A));
        rig.event();
        rig.ask(Command::ListCopies);
        let Event::Copies(copies) = rig.event() else { panic!("no list") };
        assert_eq!((copies.len(), copies[0].messages, copies[0].last.get()), (1, 3, 6));
        if !is_empty {
            rig.add(A, &[9], 100);
        }
        rig.ask(Command::CloseGroup(A));
        rig.ask(Command::Reinstate(copies[0].clone()));
        let rig = rig.reopen();
        assert_eq!(rig.opened[0].store.unwrap().last.get(), if is_empty { 6 } else { 9 });
        rig.ask(Command::ListCopies);
        assert_eq!(rig.event(), Event::Copies(if is_empty { Vec::new() } else { copies }));
    }
}

#[test]
fn a_cut_moves_the_last_messages_of_a_stream_to_a_copy() {
    let mut rig = Rig::new();
    [[1, 2, 3], [4, 5, 6], [7, 8, 9]].iter().for_each(|block| rig.add(A, block, 100));
    rig.ask(Command::CloseGroup(A));
    rig.ask(Command::CutStream { name: names().remove(0), after: Sequence::new(4) });
    let mut rig = rig.reopen();
    assert_eq!(rig.opened[0].store.unwrap().last.get(), 4);
    rig.add(A, &[5], 100);
    assert_eq!(rig.sequences(A, 100), [1, 2, 3, 4, 5]);
    rig.ask(Command::ListCopies);
    let Event::Copies(copies) = rig.event() else { panic!("no list") };
    assert_eq!((copies.len(), copies[0].messages, copies[0].last.get()), (1, 5, 9));
}

#[test]
fn only_closed_groups_without_an_assignment_are_set_aside_as_unassigned() {
    let dir = tempdir();
    let mut rig = Rig::open(dir.path());
    let names = ["OPEN", "KEPT", "OTHER"].map(|it| GroupName::new(it).unwrap());
    for (group, name) in (7..).map(GroupId).zip(names.clone()) {
        rig.ask(Command::OpenGroup { group, name, storage: StorageType::File });
        rig.event();
        rig.add(group, &[1], 100);
    }
    (8..=9).for_each(|id| rig.ask(Command::CloseGroup(GroupId(id))));
    (0..2).for_each(|_| rig.ask(Command::SetAsideUnassigned { assigned: names[1..2].to_vec() }));
    let rig = rig.reopen();
    rig.ask(Command::ListCopies);
    let Event::Copies(copies) = rig.event() else { panic!("no list") };
    assert_eq!(
        Vec::from_iter(copies.into_iter().map(|it| it.name)),
        ["OTHER.aside-1", "OPEN", "KEPT"]
    );
}

#[test]
fn a_closed_stream_is_listed_and_its_erasure_spares_it_if_it_was_written_late() {
    for (since, logged, kept) in
        [(50, 1, &["G.aside-1"][..]), (51, 51, &["G.aside-1"]), (51, 1, &[])]
    {
        let dir = tempdir();
        let mut rig = Rig::open(dir.path());
        let listed = |rig: &Rig| {
            rig.ask(Command::ListCopies);
            let Event::Copies(copies) = rig.event() else { panic!("no list") };
            Vec::from_iter(copies.into_iter().map(|it| it.name))
        };
        let (group, name) = (GroupId(7), GroupName::new("G").unwrap());
        rig.ask(Command::OpenGroup { group, name: name.clone(), storage: StorageType::File });
        rig.event();
        rig.add(group, &[1, 2], 100);
        let mark = jetwake::event::StoreMark {
            last_time: 50,
            applied: Default::default(),
            ..crate::rig::mark(2)
        };
        rig.store(group, jetwake::command::StoreChange::Mark, mark);
        let skip = StreamMessageView::skip(Default::default());
        let message = StreamMessageView { subject: b"s", timestamp: logged, ..skip };
        let mut record = AppendEntryBuilder::new();
        assert!(record.push(EntryKind::Normal, &message.to_bytes().unwrap()));
        let (term, index) = Default::default();
        let through = rig.append(group, 1, &record.finish(None, term, index, term, index, term));
        assert_eq!(rig.event(), Event::Written { through });
        assert!(listed(&rig).is_empty());
        rig.ask(Command::CloseGroup(group));
        assert_eq!(listed(&rig), ["G"]);
        let since = jetwake::time::Time::from_nanos(since);
        rig.ask(Command::SetAsideIfWritten { name: name.clone(), since });
        rig.ask(Command::EraseGroup(name));
        assert_eq!(listed(&rig.reopen()), kept);
    }
}

#[test]
fn a_group_that_is_opened_again_has_its_earlier_writes() {
    let dir = tempdir();
    let mut rig = Rig::open(dir.path());
    let through = rig.append(A, 1, b"record");
    rig.ask(Command::Reopen(A));
    assert_eq!(rig.event(), Event::Written { through });
    let event = rig.event();
    assert_eq!(event, Event::Opened { group: A, disk: rig.reopen().opened[0].clone() });
}
