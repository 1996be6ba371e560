//! The conformance suite for storage, with power cuts that do lose unsynced data.

use std::collections::VecDeque;

use bytes::Bytes;
use jetwake::Setup;
use jetwake::command::Command;
use jetwake::event::{Event, Opened};
use jetwake::ids::{GroupId, GroupName};
use jetwake::internals::Random;
use jetwake_sim::conformance::{DiskUnderTest, check};

use super::rig::{Rig, Step};
use crate::fuzzing::TINY;
use crate::simulated::Simulated;

#[derive(Default)]
struct Machine {
    volume: Simulated,
    running: Option<Rig>,
    events: VecDeque<Event>,
    /// The engine leaves these to another thread.
    generations: Bytes,
}

impl Machine {
    fn step(&mut self, step: &Step) {
        let events = self.running.as_mut().unwrap().step(step);
        self.events
            .extend(events.into_iter().filter(|event| !matches!(event, Event::CompactLog(_))));
    }
}

impl DiskUnderTest for Machine {
    fn start(&mut self, groups: &[GroupName]) -> Vec<Opened> {
        self.events.clear();
        let engine = &mut self.running.insert(Rig::on(&self.volume, TINY).unwrap()).engine;
        (0..).zip(groups).map(|(id, name)| engine.open_group(GroupId(id), name, false)).collect()
    }

    fn submit(&mut self, command: Command) {
        let Command::StoreGenerations(record) = command else {
            return self.step(&Step::Command(command));
        };
        self.generations = record;
        self.events.push_back(Event::GenerationsStored);
    }

    fn next_event(&mut self) -> Option<Event> {
        if self.events.is_empty() {
            [Step::Commit, Step::Tick, Step::Work].iter().for_each(|step| self.step(step));
        }
        self.events.pop_front()
    }

    fn stop(&mut self) {
        if let Some(rig) = self.running.take() {
            rig.engine.close().unwrap();
        }
    }

    fn cut_power(&mut self, seed: u64) {
        self.running = None;
        let files =
            self.volume.files().after_power_cut(&mut Random::new(seed), (seed % 9) as usize);
        self.volume = Simulated::new(files);
    }

    fn setup(&mut self) -> Option<Setup> {
        Some(Setup::default())
    }

    fn generations(&mut self) -> jetwake::bytes::Bytes {
        self.generations.clone()
    }
}

#[test]
fn the_engine_conforms() {
    check(0..10 * super::seeds().end(), Machine::default).unwrap();
}
