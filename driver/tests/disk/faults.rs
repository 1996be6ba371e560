//! Faults of disks: kills, flipped bits, and lack of space.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command as Program;

use bytes::Bytes;
use jetwake::command::LogChange;
use jetwake::event::{Damage, Damaged, Event, Failure, TermAndVote};
use jetwake::ids::{Index, Term};
use jetwake_tokio::disk::{Disk, Encryption};
use rustix::process::Signal;

use crate::rig::{A, B, Rig, names, record};
use crate::support::{Ended, Process, remove_parity, segments, tempdir};

/// The variable with a child's directory. Without it, the children's tests do nothing.
pub(crate) const DIR: &str = "JETWAKE_DISK_TEST_DIR";

/// This program again, with one test.
fn child(test: &str, dir: &Path) -> Program {
    let mut program = Program::new(std::env::current_exe().unwrap());
    program.args(["--exact", test, "--nocapture"]).env(DIR, dir);
    program
}

#[test]
fn a_killed_node_lost_nothing_that_it_reported() {
    let dir = tempdir();
    let (mut first, mut reported, mut term) = (1, 0, 0);
    for round in 0..5 {
        let mut child = Process::spawn(&mut child("faults::child_that_writes", dir.path()));
        let mut left = 150 + 90 * round;
        while let Some(line) = child.line() {
            let Some((word, Ok(number))) = line.split_once(' ').map(|(a, b)| (a, b.parse())) else {
                continue;
            };
            match word {
                "log" => reported = number,
                "first" => first = number,
                "term" => term = number,
                _ => {}
            }
            left -= 1;
            if left == 0 {
                child.signal(Signal::KILL);
            }
        }
        assert!(left <= 0 && child.exit_code().is_none(), "the child ended early");
        let mut rig = Rig::open(dir.path());
        let opened = &rig.opened[0];
        assert_eq!(opened.damage, [], "round {round}");
        let (begin, last) = opened.log.unwrap();
        assert!(begin.get() >= first && last.get() >= reported, "{begin} {last} {reported}");
        assert!(opened.vote.unwrap().term.get() >= term);
        let sequence = rig.opened[1].store.map_or(0, |mark| mark.last.get());
        rig.check(A, begin.get(), last.get());
        assert_eq!(rig.sequences(B, 300).last().copied().unwrap_or(0), sequence);
        reported = last.get();
    }
}

/// Appends to the directory's log, and prints what is durable, until it is killed.
#[test]
fn child_that_writes() {
    let Some(dir) = std::env::var_os(DIR) else { return };
    let mut rig = Rig::open(dir.as_ref());
    let mut last = rig.opened[0].log.map_or(0, |(_, last)| last.get());
    let mut sequence = rig.opened[1].store.map_or(0, |mark| mark.last.get());
    loop {
        rig.fill(A, last + 1, last + 5);
        last += 5;
        println!("log {last}");
        sequence += 1;
        rig.add(B, &[sequence], 300);
        if last.is_multiple_of(50) {
            let (index, term) = (Index::new(last - 20), Term::new(last));
            rig.write(A, LogChange::TermAndVote(TermAndVote { term, vote: None }));
            println!("term {last}");
            let file = Bytes::from_static(b"all of it");
            rig.write(A, LogChange::Snapshot { index, term, file });
            rig.write(A, LogChange::Compact { through: index });
            println!("first {}", last - 19);
        }
    }
}

fn flip(file: &Path, at: usize) {
    let mut bytes = fs::read(file).unwrap();
    bytes[at] ^= 1 << (at % 8);
    fs::write(file, bytes).unwrap();
    remove_parity(file.parent().unwrap());
}

/// The engine's own tests flip bits everywhere on a simulated volume. This checks real files, and
/// that lost messages can be replaced.
#[test]
fn a_flipped_bit_in_a_message_is_named_and_repaired_and_harms_no_other_group() {
    let dir = tempdir();
    let mut rig = Rig::open(dir.path());
    for hundred in 0..24 {
        let sequences: Vec<_> = (1..=100).map(|at| hundred * 100 + at).collect();
        rig.add(A, &sequences, 9000);
        rig.fill(B, hundred + 1, hundred + 1);
    }
    rig.remove(A, &[(200, 210), (555, 555)]);
    rig.disk.close();
    for file in segments(dir.path()) {
        flip(&file, 20_000);
    }
    for lost in [2, 0] {
        let mut rig = Rig::open(dir.path());
        assert!(rig.opened.iter().all(|opened| opened.damage.is_empty()));
        rig.check(B, 1, 24);
        assert_eq!(read_all(&mut rig), lost);
    }
}

#[test]
fn adjacent_damaged_blocks_are_reported_as_one_run() {
    let dir = tempdir();
    let mut rig = Rig::open(dir.path());
    for sequence in 1..=6 {
        let id = rig.ask_write(B, LogChange::TermAndVote(TermAndVote::default()));
        rig.await_written(id);
        rig.add(A, &[sequence], 9000);
    }
    rig.disk.close();
    let file = segments(dir.path()).remove(0);
    for sequence in 2..=5 {
        let text = format!("message {sequence} message");
        let bytes = fs::read(&file).unwrap();
        flip(&file, bytes.windows(text.len()).position(|part| part == text.as_bytes()).unwrap());
    }
    let Event::MessagesLost { lost, .. } = Rig::open(dir.path()).ask_read(A, 2, 6, 100, u64::MAX)
    else {
        panic!("the damage is not reported")
    };
    assert_eq!((lost.first.get(), lost.last.get(), lost.count), (2, 5, Some(4)));
}

#[test]
fn a_flipped_bit_in_a_record_fails_the_load_that_starts_there() {
    let dir = tempdir();
    let mut rig = Rig::open(dir.path());
    rig.fill(A, 1, 10);
    rig.disk.close();
    let file = segments(dir.path()).remove(0);
    let (bytes, fifth) = (fs::read(&file).unwrap(), record(A, 5));
    let at = bytes.windows(fifth.len()).position(|window| window == fifth).unwrap();
    flip(&file, at + 30);
    let mut rig = Rig::open(dir.path());
    let before = rig.load(A, 1, 10, u64::MAX);
    assert!(matches!(before, Event::Loaded { records, .. } if records.len() == 4));
    let Event::LoadFailed { failure: Failure::Damaged(damage), .. } = rig.load(A, 5, 10, 1) else {
        panic!("the load does not fail")
    };
    let what = format!("record 5 of {}: wrong checksum", names()[0]);
    assert_eq!(damage, Damage { file: file.display().to_string(), offset: Some(at as u64), what });
    rig.check(A, 6, 10);
}

/// Reads all messages of `A`, and puts those that are lost in their place again. Returns the
/// number of repairs.
fn read_all(rig: &mut Rig) -> usize {
    let (mut from, mut read, mut repairs) = (0, 0, 0);
    loop {
        match rig.ask_read(A, from, u64::MAX, usize::MAX, u64::MAX) {
            Event::Read { messages, next, .. } => {
                read += messages.len();
                for message in messages {
                    let sequence = message.sequence.get();
                    assert_eq!(message.record, crate::rig::message(sequence, 9000));
                }
                match next {
                    Some(next) => from = next.get(),
                    None => break,
                }
            }
            Event::MessagesLost { lost, .. } => {
                let removed = |sequence: &u64| (200..=210).contains(sequence) || *sequence == 555;
                let all = lost.first.get()..=lost.last.get().min(2400);
                let missing: Vec<_> = all.filter(|sequence| !removed(sequence)).collect();
                assert_eq!(lost.count, Some(missing.len() as u64));
                repairs += 1;
                rig.repair(A, (lost.first, lost.last), &missing, 9000);
            }
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(read, 2400 - 12);
    repairs
}

#[test]
fn a_log_that_begins_after_its_snapshot_is_damage() {
    let mut rig = Rig::new();
    rig.fill(A, 1, 10);
    rig.write(A, LogChange::Compact { through: Index::new(5) });
    let rig = rig.reopen();
    let [Damaged::Snapshot(Damage { what, .. })] = &rig.opened[0].damage[..] else {
        panic!("{:?}", rig.opened[0].damage)
    };
    assert!(what.ends_with("no snapshot, but the log starts after 5"), "{what}");
}

#[test]
fn a_full_disk_is_reported_and_writes_resume_when_there_is_room() {
    on_small_disk("faults::child_that_fills_its_disk");
}

/// Runs a test whose [`DIR`] is a file system of 72 MiB. It prints "full disk: seen" at its end.
pub(crate) fn on_small_disk(test: &str) {
    let dir = tempdir();
    let mounted = dir.path().join("small");
    fs::create_dir(&mounted).unwrap();
    let child = child(test, &mounted);
    // A file system of its own, seen by the child alone and gone with it.
    let script = "mount -t tmpfs -o size=72m tmpfs \"$1\" && shift && exec \"$@\"";
    let output = Program::new("unshare")
        .args(["--user", "--map-root-user", "--mount", "sh", "-c", script, "sh"])
        .arg(&mounted)
        .arg(child.get_program())
        .args(child.get_args())
        .env(DIR, &mounted)
        .output();
    let log =
        if let Err(error) = &output { error.to_string() } else { Ended::from(output).printed() };
    // Not every system lets a user mount. Where it does, the child must pass.
    let refused = ["not permitted", "No such file", "denied", "Invalid argument"];
    let skipped = !log.contains("running 1 test") && refused.iter().any(|word| log.contains(word));
    assert!(log.contains("full disk: seen") || skipped, "{log}");
}

#[test]
fn child_that_fills_its_disk() {
    let Some(dir) = std::env::var_os(DIR) else { return };
    let dir = PathBuf::from(dir);
    let (ballast, dir) = (dir.join("ballast"), dir.join("disk"));
    fs::write(&ballast, vec![1; 24 << 20]).unwrap();
    let mut rig = Rig::open(&dir);
    let large = vec![0xCD; 256 << 10];
    // The warning comes while writes still succeed.
    let (mut last, mut full) = (0, false);
    while !full {
        last += 1;
        let through = rig.append(A, last, &large);
        let mut event = rig.event();
        if event == Event::DiskFull(true) {
            (full, event) = (true, rig.event());
        }
        assert_eq!(event, Event::Written { through });
    }
    // These do not fit, and wait. Reads go on.
    let ids: Vec<_> = (last + 1..=last + 60).map(|index| rig.append(A, index, &large)).collect();
    last += 60;
    let mut event = rig.load(A, last, last, 1);
    while let Event::Written { through } = event {
        assert!(through < ids[59]);
        event = rig.event();
    }
    assert!(matches!(event, Event::Loaded { records, .. } if records == [large.clone()]));
    fs::remove_file(&ballast).unwrap();
    let mut awaited = vec![Event::Written { through: ids[59] }, Event::DiskFull(false)];
    while !awaited.is_empty() {
        let event = rig.event();
        assert!(matches!(event, Event::Written { .. } | Event::DiskFull(_)), "{event:?}");
        awaited.retain(|other| *other != event);
    }
    rig.disk.close();
    let mut rig = Rig::open(&dir);
    assert_eq!(rig.opened[0].damage, []);
    let Event::Loaded { records, .. } = rig.load(A, 1, last, u64::MAX) else { panic!() };
    assert!(records.len() as u64 == last && records.iter().all(|record| *record == large));
    rig.disk.close();

    // A start writes a corrupt key file again, without any free space.
    let (dir, key) = (dir.with_extension("encrypted"), Encryption::new(&[7; 32]).unwrap());
    drop(Disk::open_encrypted(&dir, &key, &[], drop).unwrap());
    fs::write(dir.join("key"), "corrupt").unwrap();
    fs::write(&ballast, vec![1; 72 << 20]).unwrap_err();
    Disk::open_encrypted(&dir, &key, &[], drop).unwrap();
    println!("full disk: seen");
}
