//! Conversions of a directory that the released program wrote, and left with `SIGKILL`.
//!
//! Its stream A has the messages `message 6` to `message 100` without `message 55`, and a snapshot
//! of record 10. Its stream B has `message 1` to `message 3`, and no snapshot.

use std::process::Command as Program;
use std::sync::mpsc::channel;

use jetwake::command::Command;
use jetwake::event::{Event, Opened, SnapshotFound};
use jetwake::ids::{ByteCount, GroupId, LoadId, Sequence};
use rustix::io::Errno;
use tempfile::TempDir;

use super::*;
use crate::Disk;
use crate::simulated::Simulated;

const A: &str = "S-NUmM6cRx";
const B: &str = "S-b2oh2L6w";

fn fixture() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/disk/format-2.tar.gz");
    assert!(
        Program::new("tar")
            .args(["-xzf", archive, "-C"])
            .arg(dir.path())
            .status()
            .unwrap()
            .success()
    );
    dir
}

/// What a node finds of a group.
#[derive(Debug, PartialEq)]
struct Found {
    opened: Opened,
    records: usize,
    messages: Vec<u64>,
    lost: Vec<(u64, u64, Option<u64>)>,
}

fn open(dir: &Path) -> [Found; 2] {
    let (report, events) = channel();
    let names = [A, B].map(|name| GroupName::new(name).unwrap());
    let report = move |event| {
        if !matches!(event, Event::Corrupt { .. }) {
            drop(report.send(event));
        }
    };
    let (disk, opened) = Disk::open(dir, &names, report).unwrap();
    let (id, bytes) = (LoadId::new(1), ByteCount::new(u64::MAX));
    [0, 1].map(|at| {
        let (group, opened) = (GroupId(at), opened[at as usize].clone());
        let mut found = Found { opened, records: 0, messages: Vec::new(), lost: Vec::new() };
        if let Some((first, last)) = found.opened.log {
            disk.perform(Command::Load { id, group, first, last, bytes });
            let Ok(Event::Loaded { records, .. }) = events.recv() else { panic!("not loaded") };
            for (index, record) in (first.get()..).zip(&records) {
                let entry = jetwake::wire::AppendEntry::decode(record).unwrap();
                assert_eq!(entry.previous_index.get() + 1, index);
            }
            found.records = records.len();
        }
        let mut from = Some(Sequence::ZERO);
        while let Some(first) = from {
            disk.perform(Command::Read {
                id,
                group,
                first,
                last: Sequence::MAX,
                messages: 1000,
                bytes,
            });
            match events.recv().unwrap() {
                Event::Read { messages, next, .. } => {
                    for message in messages {
                        let payload = format!("message {}", message.sequence);
                        assert!(
                            memchr::memmem::find(&message.record, payload.as_bytes()).is_some()
                        );
                        found.messages.push(message.sequence.get());
                    }
                    from = next;
                }
                Event::MessagesLost { lost, .. } => {
                    found.lost.push((lost.first.get(), lost.last.get(), lost.count));
                    from = Some(lost.last.next());
                }
                other => panic!("{other:?}"),
            }
        }
        found
    })
}

fn entries(dir: &Path) -> Vec<String> {
    let name = |entry: io::Result<fs::DirEntry>| entry.unwrap().file_name().into_string().unwrap();
    let mut names: Vec<_> = fs::read_dir(dir).unwrap().map(name).collect();
    names.sort();
    names
}

#[test]
fn a_conversion_keeps_everything_and_deletes_the_old_files() {
    let dir = fixture();
    let snapshot = fs::read(dir.path().join(format!("snapshots/{A}/snapshot.1.10.jws"))).unwrap();
    // Groups that are not configured at the time are converted too.
    drop(Disk::open(dir.path(), &[], drop).unwrap());
    assert_eq!(entries(dir.path()), ["format", "format.backup", "lock", "segments"]);
    assert_eq!(fs::read(dir.path().join("format")).unwrap(), b"jetwake disk 8\n");
    let [a, b] = open(dir.path());
    assert_eq!(a.messages, (6..=100).filter(|sequence| *sequence != 55).collect::<Vec<_>>());
    assert_eq!(b.messages, [1, 2, 3]);
    assert_eq!(a.opened.snapshot, Some(SnapshotFound::Whole(snapshot.into())));
    for (found, first, sequences) in [(a, 11, (6, 100)), (b, 1, (1, 3))] {
        let Opened { vote, log, store, standing, damage, .. } = found.opened;
        let (vote, log, mark) = (vote.unwrap(), log.unwrap(), store.unwrap());
        assert_eq!((vote.term.get(), vote.vote), (1, Some(jetwake::ids::PeerId::from_name("n1"))));
        assert_eq!((log.0.get(), log.1.get()), (first, first + found.records as u64 - 1));
        assert_eq!(
            (mark.first.get(), mark.last.get(), mark.applied),
            (sequences.0, sequences.1, log.1)
        );
        assert_eq!((standing, damage, found.lost), (RecoveryStatus::Whole, vec![], vec![]));
    }
}

#[test]
fn a_conversion_that_stops_at_any_point_is_repeated_or_completed() {
    let (dir, expected) = (fixture(), open(fixture().path()));
    let attempt = |volume: &Simulated| {
        convert(
            &DataDir::open(dir.path()).unwrap(),
            &(Arc::new(volume.clone()) as Arc<dyn Volume>),
            &[],
        )
    };
    let format = || fs::read_to_string(dir.path().join("format")).unwrap();
    let small = Simulated::default();
    small.files().capacity = Some(500_000);
    let error = attempt(&small).unwrap_err().to_string();
    assert!(error.contains("of free space, but there is 488.28 KiB"), "{error}");
    assert_eq!((format().as_str(), small.files().operations), ("jetwake disk 2\n", 0));

    let whole = Simulated::default();
    whole.files().history = Some(Vec::new());
    attempt(&whole).unwrap();
    let history = whole.files().history.take().unwrap();
    let install = |dir: &Path, files: &crate::simulated::Files, eighths| {
        fs::create_dir_all(dir.join("segments")).unwrap();
        for (name, bytes) in
            files.after_power_cut(&mut jetwake::internals::Random::new(1), eighths).contents()
        {
            fs::write(dir.join("segments").join(name), bytes).unwrap();
        }
    };
    // After the commit point, the new files are durable, and any part of the old ones may be left.
    install(dir.path(), &whole.files(), 0);
    fs::remove_dir_all(dir.path().join("store")).unwrap();
    assert_eq!(open(dir.path()), expected);
    assert_eq!(entries(dir.path()), ["format", "format.backup", "lock", "segments"]);
    // Most operations only write zeros.
    for files in history.iter().step_by(history.len() / 3) {
        let dir = fixture();
        install(dir.path(), files, 4);
        assert_eq!(open(dir.path()), expected);
    }
    // The fsync of the directory. Only that of the parity follows, which may fail.
    let (dir, failing) = (fixture(), Simulated::default());
    failing.files().fault = Some((history.len() - 2, Errno::IO));
    convert(&DataDir::open(dir.path()).unwrap(), &(Arc::new(failing) as Arc<dyn Volume>), &[])
        .unwrap_err();
    assert_eq!(open(dir.path()), expected);
}

/// Corrupts the second of A's values whose keys start with `kind`, or the only one.
fn corrupt(dir: &Path, (database, keyspace): (&str, &str), kind: &[u8]) {
    let database = fjall::Database::builder(dir.join(database)).open().unwrap();
    let [small, keyspace] =
        ["small", keyspace].map(|name| database.keyspace(name, Default::default).unwrap());
    let pairs = keyspace.prefix(key(kind, 0, None)).map(|found| found.into_inner().unwrap());
    let (key, value) = pairs.take(2).last().unwrap();
    let mut batch = database.batch();
    batch.insert(&keyspace, key, [&[!value[0]], &value[1..]].concat());
    // A batch is valid only with the sync counter.
    batch.insert(&small, "s", small.get("s").unwrap().unwrap());
    batch.commit().unwrap();
    database.persist(fjall::PersistMode::SyncData).unwrap();
}

fn flip(file: &Path, places: &[usize]) {
    let mut bytes = fs::read(file).unwrap();
    places.iter().for_each(|at| bytes[*at] ^= 1);
    fs::write(file, bytes).unwrap();
}

#[test]
fn corrupt_data_is_converted_as_lost() {
    type Case = (fn(&Path), fn(&Found) -> bool, bool);
    let cases: [Case; 9] = [
        (
            |dir| corrupt(dir, ("log", "large"), b""),
            |a| matches!((&a.opened.damage[..], a.records), ([Damaged::Log(_)], 1)),
            true,
        ),
        (
            |dir| corrupt(dir, ("store", "large"), b""),
            |a| matches!(a.lost[..], [(_, _, Some(count))] if count + a.messages.len() as u64 == 94),
            true,
        ),
        (
            |dir| corrupt(dir, ("store", "small"), b"t"),
            |a| matches!(a.lost[..], [(_, _, None)]) && a.messages.len() > 50,
            true,
        ),
        (
            |dir| corrupt(dir, ("store", "small"), b"m"),
            |a| matches!((&a.opened.damage[..], a.opened.store), ([Damaged::Store(_)], None)),
            true,
        ),
        (
            |dir| flip(&dir.join("votes").join(A), &[20]),
            |a| a.opened.damage.is_empty() && a.opened.vote.is_some(),
            true,
        ),
        (
            |dir| flip(&dir.join("votes").join(A), &[20, 4116]),
            |a| matches!(a.opened.damage[..], [Damaged::Vote(_)]),
            true,
        ),
        (
            |dir| flip(&dir.join("standing").join(A), &[8]),
            |a| matches!(a.opened.standing, RecoveryStatus::Impaired(_)),
            true,
        ),
        (
            |dir| flip(&dir.join("log/0.jnl"), &[2000]),
            |a| matches!((&a.opened.damage[..], a.messages.len()), ([Damaged::Log(_)], 94)),
            false,
        ),
        (
            |dir| fs::remove_dir_all(dir.join("log")).unwrap(),
            |a| matches!(a.opened.damage[..], [Damaged::Log(_)]),
            false,
        ),
    ];
    let [_, intact] = open(fixture().path());
    for (case, (spoil, check, local)) in cases.into_iter().enumerate() {
        let dir = fixture();
        spoil(dir.path());
        let [a, b] = open(dir.path());
        assert!(check(&a), "case {case}: {a:?}");
        assert_eq!(b == intact, local, "case {case}");
        assert_eq!(open(dir.path()), [a, b], "case {case}: the next start must find the same");
        assert_eq!(dir.path().join("log.damaged-1").exists(), case == 7);
    }
}
