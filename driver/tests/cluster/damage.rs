//! Bits flip and files vanish on a node's disk. The node reports the damage, and recovers every
//! message from the others.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::rig::{Cluster, assert_acknowledged};
use crate::support::{Run, ensure, jetwake, remove_parity, segments, wait_for};

/// Damages a data directory.
type Damage = fn(&Path);

/// Each damage, with the group that reports it and a part of the report. A node that has lost
/// everything knows only the meta group when it starts.
const DAMAGES: [(Damage, &str, &str); 6] = [
    // A message that the log no longer holds, and a recent record.
    (|dir| flip_in(dir, &line(7)), "ORDERS", "block at sequence"),
    (|dir| flip_in(dir, &line(3630)), "ORDERS", "wrong checksum"),
    (
        |dir| fs::remove_file(segments(dir).pop().unwrap()).unwrap(),
        "ORDERS",
        "the segment is missing",
    ),
    (erase_indexes, ".meta", "the index is missing or corrupt"),
    (|dir| fs::remove_dir_all(dir.join("segments")).unwrap(), ".meta", "empty, but"),
    (|dir| fs::remove_dir_all(dir).unwrap(), ".meta", "empty, but"),
];

/// Overwrites the index, and all files that could replace it.
fn erase_indexes(dir: &Path) {
    for name in ["index", "index.backup", "synced"] {
        fs::write(dir.join("segments").join(name), [0; 4096]).expect("the file");
    }
}

/// Flips a bit in every copy of a message, and deletes the parity that would restore it.
fn flip_in(dir: &Path, message: &str) {
    remove_parity(dir);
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

/// A payload that is long enough for the messages to fill several segments.
fn line(number: usize) -> String {
    format!("line {number} {}", "of many words ".repeat(500))
}

fn publish(cluster: &Cluster, lines: std::ops::Range<usize>) {
    let input: String = lines.clone().map(|number| line(number) + "\n").collect();
    let mut publisher = cluster.client(&["pub", "ORDERS", "orders.new"], None);
    assert_acknowledged(&publisher.run_with_input(input.as_bytes()).succeeds(), lines.len());
}

#[test]
fn a_node_gets_back_what_its_disk_lost() {
    let mut cluster = Cluster::start();
    let mut stored = 3600;
    publish(&cluster, 0..stored);
    for (round, (damage, group, report)) in DAMAGES.into_iter().enumerate() {
        // A leader that stops transfers its leadership, so the last node is mostly a follower.
        let leader = cluster.leader();
        let node = if round == 3 { leader } else { 2 };
        cluster.stop(node);
        damage(&cluster.dir(node));
        publish(&cluster, stored..stored + 20);
        stored += 20;
        cluster.run(node);
        // Corrupt payloads are found only after the start.
        wait_for(report, || {
            let info = cluster.output(&["info", group], Some(node))?;
            ensure(info.contains(" healthy") && info.contains(report), info)
        });
        cluster.insist(&["info", "ORDERS", "--check"], Some(node));
        // With another node stopped, the quorum needs this one.
        let other = (node + 1) % 3;
        cluster.stop(other);
        publish(&cluster, stored..stored + 20);
        stored += 20;
        cluster.run(other);
        let expected: Vec<_> = (0..stored).map(line).collect();
        for replica in 0..3 {
            let complete = || Some(cluster.payloads(replica)).filter(|all| all.len() == stored);
            assert!(wait_for("every message", complete) == expected, "round {round}");
        }
    }
}

#[test]
fn a_running_leader_repairs_a_record_that_a_follower_needs() {
    let mut cluster = Cluster::stopped();
    (0..3).for_each(|node| cluster.run_with(node, &["--limit", "log_cache=1"]));
    cluster.create_orders();
    publish(&cluster, 0..5);
    let behind = (cluster.leader() + 1) % 3;
    cluster.stop(behind);
    publish(&cluster, 5..10);
    publish(&cluster, 10..15);
    let leader = cluster.leader_after(Some(behind));
    flip_in(&cluster.dir(leader), &line(7));
    cluster.run_with(behind, &["--limit", "log_cache=1"]);
    let expected: Vec<_> = (0..15).map(line).collect();
    (0..3).for_each(|node| cluster.holds(node, &expected));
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
    cluster.holds(0, &expected);
    let (dir, old, other) = (cluster.dir(0), cluster.path("old"), cluster.dir(1));
    let check = |dir: &Path, salvage: Option<&Path>, code, part| {
        let flags = salvage.into_iter().flat_map(|to| [Path::new("--salvage"), to]);
        let ended = jetwake(&["check"]).arg(dir).args(flags).run();
        assert!(ended.code == Some(code) && ended.printed().contains(part), "{ended:?}");
    };
    check(&dir, None, 1, "in use by another node");
    cluster.stop(0);
    check(&dir, None, 0, "10 messages");
    fs::rename(&dir, &old).unwrap();
    flip_in(&old, &line(7));
    check(&old, None, 1, "wrong checksum; messages ");
    check(&old, Some(&other), 1, "expected a new or empty directory");
    check(&old, Some(&dir), 0, "copied what is readable");
    cluster.run(0);
    cluster.holds(0, &expected);
}
