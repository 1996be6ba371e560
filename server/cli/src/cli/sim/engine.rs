//! Puts the program's storage engine under the simulated nodes.

use jetwake::command::Command;
use jetwake::event::Event;
use jetwake::ids::{GroupName, PeerId};
use jetwake_disk::internals::simulation::SimulatedDisk;
use jetwake_sim::internals::engine::{Engine, Files, Started};

struct Segments(SimulatedDisk);

/// Starts the engine with segments of 4 to 64 KiB, so that a short run fills and reclaims many.
pub(super) fn start(
    files: &Files,
    seed: u64,
    server: PeerId,
    groups: &[GroupName],
) -> Result<Started, String> {
    let started = SimulatedDisk::start(files, 4096 << (seed % 5), seed, server, groups);
    let (disk, opened) = started.map_err(|error| error.to_string())?;
    Ok((Box::new(Segments(disk)), opened))
}

impl Engine for Segments {
    fn execute(&mut self, command: Command) {
        self.0.execute(command);
    }

    fn commit(&mut self) -> bool {
        self.0.commit()
    }

    fn tick(&mut self) {
        self.0.tick();
    }

    fn events(&mut self) -> Vec<Event> {
        self.0.events()
    }

    fn leave_free(&mut self, eighths: Option<u64>) {
        self.0.leave_free(eighths.map(|eighths| eighths * SimulatedDisk::HEADROOM / 8));
    }

    fn fail_after(&mut self, operations: usize) {
        self.0.fail_after(operations);
    }

    fn cut_power(self: Box<Self>, seed: u64) -> Files {
        self.0.cut_power(seed)
    }
}
