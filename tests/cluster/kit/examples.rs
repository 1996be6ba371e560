//! The examples run, and the embedding guide lists every command.

#[path = "../../../examples/replicas.rs"]
mod replicas;
#[path = "../../sim/examples/simulated_kv.rs"]
mod simulated_kv;
#[path = "../../../examples/stream/main.rs"]
mod stream;
#[path = "../../../examples/threads.rs"]
mod threads;
#[path = "../../../examples/three_nodes.rs"]
mod three_nodes;
#[path = "../../../examples/work_queue.rs"]
mod work_queue;

use std::collections::VecDeque;

use jetwake::event::Opened;
use jetwake::{Command, Event, GroupName, Setup};
use jetwake_sim::conformance::{DiskUnderTest, check};

use self::stream::storage::Storage;

/// The example's storage for each of the suite's groups, and their events.
#[derive(Default)]
struct Storages([Storage; 2], VecDeque<Event>);

impl DiskUnderTest for Storages {
    fn start(&mut self, _: &[GroupName]) -> Vec<Opened> {
        self.1.clear();
        self.0.iter_mut().map(Storage::open).collect()
    }

    fn submit(&mut self, command: Command) {
        let (Command::Write { group, .. }
        | Command::Load { group, .. }
        | Command::LoadSnapshot { group, .. }
        | Command::Store { group, .. }
        | Command::SyncStore { group, .. }
        | Command::Read { group, .. }) = command
        else {
            panic!("{command:?}")
        };
        self.1.extend(self.0[group.0 as usize].perform(command));
    }

    fn next_event(&mut self) -> Option<Event> {
        self.1.pop_front()
    }

    fn stop(&mut self) {}

    fn cut_power(&mut self, _: u64) {}

    fn opens_groups(&self) -> bool {
        false
    }

    fn setup(&mut self) -> Option<Setup> {
        Some(Storage::setup())
    }
}

#[test]
fn a_stream_runs_on_a_storage_of_its_own_that_conforms() {
    check(0..10, Storages::default).unwrap();
    stream::main();
}

#[test]
fn three_replicas_agree_after_a_crash() {
    replicas::main().unwrap();
}

#[test]
fn the_default_setup_consumes_a_work_queue_without_a_client_connection() {
    work_queue::main().unwrap();
    for shards in [1, 4] {
        let mut setup = Setup::default();
        setup.sharding.count = shards;
        assert_eq!(work_queue::run(&setup).unwrap(), ["wash", "dry", "fold"]);
    }
}

#[test]
fn three_nodes_in_memory_agree() {
    three_nodes::main();
}

#[test]
fn a_driver_on_threads_survives_a_restart_of_the_leader() {
    threads::main();
}

#[test]
fn the_simulator_finds_the_planted_bug() {
    simulated_kv::main();
}

/// The names of an enum's variants, from source in rustfmt's format.
fn variants<'a>(source: &'a str, name: &str) -> Vec<&'a str> {
    let (_, rest) = source.split_once(&format!("pub enum {name} {{\n")).expect("the enum is there");
    let lines = rest.lines().take_while(|line| *line != "}");
    let names = lines.filter_map(|line| line.strip_prefix("    ")?.split([' ', '(', ',']).next());
    names.filter(|name| name.starts_with(char::is_uppercase)).collect()
}

#[test]
fn the_embedding_guide_has_a_row_for_every_command_and_change() {
    let guide = include_str!("../../../docs/embedding.md");
    let changes = include_str!("../../../src/command/change.rs");
    let commands = include_str!("../../../src/command.rs");
    for (source, name) in [(commands, "Command"), (changes, "LogChange"), (changes, "StoreChange")]
    {
        let (_, table) = guide.split_once(&format!("\n| `{name}` |")).expect("it has the table");
        let rows = table.lines().skip(2).take_while(|line| line.starts_with('|'));
        let cells = rows.filter_map(|row| row.split('|').nth(1));
        let mut listed: Vec<_> =
            cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
        let mut declared = variants(source, name);
        listed.sort_unstable();
        declared.sort_unstable();
        assert_eq!(listed, declared, "the table of {name} in docs/embedding.md");
    }
}
