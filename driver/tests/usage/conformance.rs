//! The real disk passes the conformance suite for storage.

use std::sync::mpsc::Receiver;

use jetwake::Setup;
use jetwake::command::Command;
use jetwake::event::{Event, Opened};
use jetwake::ids::GroupName;
use jetwake_sim::conformance::{DiskUnderTest, check};
use jetwake_tokio::disk::Disk;
use tempfile::TempDir;

use crate::support::{PATIENCE, env_number, open_disk, tempdir};

/// A data directory, and the disk that has it open.
struct Directory {
    running: Option<(Disk, Receiver<Event>)>,
    dir: TempDir,
}

impl DiskUnderTest for Directory {
    fn start(&mut self, groups: &[GroupName]) -> Vec<Opened> {
        let (disk, events, opened) = open_disk(self.dir.path(), groups);
        self.running = Some((disk, events));
        opened
    }

    fn submit(&mut self, command: Command) {
        assert_eq!(self.running.as_ref().unwrap().0.perform(command), None);
    }

    fn next_event(&mut self) -> Option<Event> {
        self.running.as_ref()?.1.recv_timeout(PATIENCE).ok()
    }

    fn stop(&mut self) {
        self.running = None;
    }

    /// A real file system cannot be made to lose unsynced data from here.
    fn cut_power(&mut self, _seed: u64) {
        self.stop();
    }

    fn setup(&mut self) -> Option<Setup> {
        Some(Setup::default())
    }

    fn generations(&mut self) -> jetwake::bytes::Bytes {
        self.running.as_ref().unwrap().0.generations()
    }
}

/// `JETWAKE_CONFORMANCE_SEEDS` sets the number of seeds.
#[test]
fn the_real_disk_conforms() {
    let seeds = env_number("JETWAKE_CONFORMANCE_SEEDS", 3) as u64;
    check(0..seeds, || Directory { running: None, dir: tempdir() }).unwrap();
}
