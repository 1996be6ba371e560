//! Short runs of `tests/interop/histories`, which checks the histories of nats.go clients with Porcupine.

use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;

use crate::bed;
use crate::support::{Ports, Run, jetwake};

fn check(faults: &str) {
    static CHECKER: OnceLock<PathBuf> = OnceLock::new();
    if bed::server_program().is_none() {
        return;
    }
    let checker = CHECKER.get_or_init(|| bed::build("histories", "go.mod", ".", "histories"));
    let (ports, dir) = (Ports::claim(), tempfile::tempdir().unwrap());
    let first = ports.address(0);
    let mut command = Command::new(checker);
    command.arg("-jetwake").arg(jetwake(&[]).get_program()).arg("-dir").arg(dir.path());
    command.args(["-port", first.rsplit(':').next().unwrap(), "-rounds", "1", "-faults", faults]);
    assert!(command.run().succeeds().contains("6 of 6 keys are linearizable"));
}

#[test]
fn a_bucket_is_linearizable_under_kills_pauses_and_partitions() {
    check("kill,pause,partition");
}

#[test]
fn clients_of_running_servers_notice_no_planned_change() {
    check("stepdown,restart,lameduck,restart");
}

/// The benchmark's workload fails if a watcher of nats.go misses an update, or a heartbeat.
#[test]
fn the_watches_of_nats_go_survive_their_server() {
    if bed::server_program().is_none() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(bed::build("bench", "go.mod", ".", "bench"));
    command.arg("-jetwake").arg(jetwake(&[]).get_program()).arg("-dir").arg(dir.path());
    command.args(["-systems", "^jetwake$", "-runs", "1", "-run", "^watches$"]);
    command.args(["-timeout", "2m"]);
    let table = command.run().succeeds();
    let row = table.lines().find(|row| row.contains("missed heartbeats")).expect(&table);
    assert_eq!(row.split('|').nth(2).map(str::trim), Some("0.00"), "{table}");
}
