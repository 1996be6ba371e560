//! Bits flip and files vanish on the disk of a stopped node: it says what it found, gets back what it
//! lost from the others, and has every message again.

use std::fs;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::rig::{Cluster, NAMES, eventually, jetwake};

/// A way for the disk of a node to go bad, and words of what the node says of it then.
struct Damage {
    what: &'static str,
    /// Does it in a data folder.
    does: fn(&Path),
    says: &'static str,
}

const DAMAGES: [Damage; 6] = [
    Damage {
        what: "a bit of a message that the log no longer holds",
        does: |dir| flip_in(dir, &line(7)),
        says: "block at sequence",
    },
    Damage {
        what: "a bit of a recent record",
        does: |dir| flip_in(dir, &line(3630)),
        says: "wrong checksum",
    },
    Damage {
        what: "the newest segment",
        does: |dir| fs::remove_file(segments(dir).pop().expect("a segment")).expect("the file"),
        says: "the segment is missing",
    },
    Damage {
        what: "the index, and all that could replace it",
        does: |dir| {
            for name in ["index", "index.backup", "synced"] {
                fs::write(dir.join("segments").join(name), [0; 4096]).expect("the file");
            }
        },
        says: "the index is missing or corrupt",
    },
    Damage {
        what: "the directory of the segments",
        does: |dir| fs::remove_dir_all(dir.join("segments")).expect("the folder"),
        says: "empty, but",
    },
    Damage {
        what: "the whole disk",
        does: |dir| fs::remove_dir_all(dir).expect("the folder"),
        says: "empty, but",
    },
];

/// The segment files, oldest first.
fn segments(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir.join("segments")).expect("the folder");
    let mut found: Vec<_> = entries.map(|entry| entry.expect("an entry").path()).collect();
    found.retain(|file| file.extension().is_some_and(|extension| extension == "seg"));
    found.sort();
    found
}

/// Flips a bit in every copy of a message.
fn flip_in(dir: &Path, message: &str) {
    let start = &message.as_bytes()[..16];
    for file in segments(dir) {
        let bytes = fs::read(&file).expect("the file");
        let file = fs::File::options().write(true).open(file).expect("the file");
        for at in 0..bytes.len() {
            if bytes[at] == start[0] && bytes[at..].starts_with(start) {
                file.write_all_at(&[start[0] ^ 0x10], at as u64).expect("the file");
            }
        }
    }
}

/// What a line of the stream says, long enough that its messages fill files of their own.
fn line(number: usize) -> String {
    format!("line {number} {}", "of many words ".repeat(500))
}

fn publish(cluster: &Cluster, lines: std::ops::Range<usize>) {
    let mut publishing = cluster
        .client(&["pub", "ORDERS", "orders.new"], None)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the program starts");
    let mut input = publishing.stdin.take().expect("stdin is piped");
    let count = lines.len();
    for number in lines {
        writeln!(input, "{}", line(number)).expect("it reads");
    }
    drop(input);
    let told = publishing.wait_with_output().expect("it ends");
    let told = String::from_utf8(told.stdout).expect("text");
    // After an election, some are sent again.
    let all =
        [format!("stored {count} at sequence "), format!("{count} acknowledged at sequence ")];
    assert!(all.iter().any(|all| told.starts_with(all)), "{told}");
}

#[test]
fn a_node_gets_back_what_its_disk_lost() {
    let mut cluster = Cluster::start();
    let mut stored = 3600;
    publish(&cluster, 0..stored);
    for (place, damage) in DAMAGES.into_iter().enumerate() {
        let Damage { what, does, says } = damage;
        // Now a follower, now the leader: whoever was stopped gives up leadership.
        let leader = eventually("a leader", || cluster.leader());
        let node = if place == 3 { leader } else { 2 };
        cluster.stop(node);
        does(&cluster.path(&format!("data-{}", NAMES[node])));
        publish(&cluster, stored..stored + 20);
        stored += 20;
        cluster.run(node);
        eventually(what, || {
            let told = cluster.output(&["info", "ORDERS"], Some(node)).ok()?;
            // Corrupt payloads are found only after the start.
            (told.contains(" healthy") && told.contains(says)).then_some(())
        });
        // It counts again: with another one stopped, nothing is stored without it.
        let other = (node + 1) % NAMES.len();
        cluster.stop(other);
        publish(&cluster, stored..stored + 20);
        stored += 20;
        cluster.run(other);
        let expected: Vec<_> = (0..stored).map(line).collect();
        for replica in 0..NAMES.len() {
            eventually(what, || {
                let payloads = cluster.payloads(replica);
                (payloads.len() == expected.len()).then(|| assert!(payloads == expected, "{what}"))
            });
        }
    }
}

#[test]
fn a_running_leader_repairs_a_record_that_a_follower_needs() {
    let mut cluster = Cluster::stopped();
    for (node, name) in NAMES.into_iter().enumerate() {
        let file = cluster.path(&format!("{name}.toml"));
        // `[limits]` is the last table.
        fs::write(&file, fs::read_to_string(&file).unwrap() + "log_cache = 1\n").unwrap();
        cluster.run_logged(node, &[]);
    }
    publish(&cluster, 0..5);
    let behind = (eventually("a leader", || cluster.leader()) + 1) % NAMES.len();
    cluster.stop(behind);
    publish(&cluster, 5..10);
    publish(&cluster, 10..15);
    let leader = eventually("a leader", || cluster.leader().filter(|leader| *leader != behind));
    flip_in(&cluster.path(&format!("data-{}", NAMES[leader])), &line(7));
    cluster.run(behind);
    let expected: Vec<_> = (0..15).map(line).collect();
    for node in 0..NAMES.len() {
        eventually("every message", || (cluster.payloads(node) == expected).then_some(()));
    }
    let log = cluster.log(leader);
    assert!(log.contains("0000000001.seg at byte") && log.contains("wrong checksum"), "{log}");
    // It counts towards a quorum without a restart.
    cluster.stop(behind);
    publish(&cluster, 15..20);
}

#[test]
fn check_names_damage_and_a_node_recovers_on_the_salvaged_copy() {
    let mut cluster = Cluster::start();
    publish(&cluster, 0..5);
    publish(&cluster, 5..10);
    let expected: Vec<_> = (0..10).map(line).collect();
    eventually("every message", || (cluster.payloads(0) == expected).then_some(()));
    let (dir, old) = (cluster.path("data-n1"), cluster.path("old"));
    let check = |dir: &Path, salvage: &[&Path]| {
        let flags = salvage.iter().flat_map(|to| [Path::new("--salvage"), to]);
        let output = jetwake().arg("check").arg(dir).args(flags).output().unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    let expect = |(code, text): (Option<i32>, String), expected: i32, words: &str| {
        assert!(code == Some(expected) && text.contains(words), "{code:?}: {text}");
    };
    expect(check(&dir, &[]), 1, "in use by another node");
    cluster.stop(0);
    expect(check(&dir, &[]), 0, "10 messages");
    fs::rename(&dir, &old).unwrap();
    flip_in(&old, &line(7));
    expect(check(&old, &[]), 1, "wrong checksum; messages ");
    expect(check(&old, &[&cluster.path("data-n2")]), 1, "expected a new or empty directory");
    expect(check(&old, &[&dir]), 0, "copied what is readable");
    cluster.run(0);
    eventually("every message", || (cluster.payloads(0) == expected).then_some(()));
}
