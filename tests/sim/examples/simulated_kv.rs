//! Runs a key-value store under the simulator, which finds a planted bug and shrinks the run.

use std::collections::BTreeMap;

use jetwake::ids::Index;
use jetwake::machine::{RestoreError, StateMachine};
use jetwake_sim::{Dice, Simulation, simulation::RESTORES};

#[derive(Debug, Default, PartialEq)]
struct Kv {
    values: BTreeMap<u8, u8>,
    has_bug: bool,
}

impl StateMachine for Kv {
    type Output = Option<u8>; // the key's previous value
    fn apply(&mut self, _: Index, entry: &[u8]) -> Option<u8> {
        match *entry {
            [key, value] => self.values.insert(key, value),
            [key] => self.values.remove(&key),
            _ => None,
        }
    }
    fn snapshot(&self) -> Vec<u8> {
        self.values.iter().flat_map(|(key, value)| [*key, *value]).collect()
    }
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        // The bug keeps deleted keys on a running follower that gets the leader's snapshot.
        if !self.has_bug {
            self.values.clear();
        }
        self.values.extend(snapshot.as_chunks().0.iter().map(|[key, value]| (key, value)));
        Ok(())
    }
}

/// Draws a put or a delete of one of 16 keys.
fn workload(dice: &mut Dice, _: &Kv) -> Vec<u8> {
    let (key, value) = (dice.below(16) as u8, dice.below(256) as u8);
    if dice.below(3) == 0 { vec![key] } else { vec![key, value] }
}

pub(crate) fn main() {
    let simulation = |has_bug| {
        Simulation::new(move || Kv { has_bug, ..Kv::default() }, workload)
            .invariant("only known keys exist", |kv| kv.values.keys().all(|key| *key < 16))
    };
    let failure = simulation(true).run(0..1000).expect_err("the simulator finds the bug");
    assert_eq!(failure.violation.rule, RESTORES);
    let page = std::env::temp_dir().join("jetwake-simulated-kv.html");
    let saved = std::fs::write(&page, &failure.html).map(|()| page);
    println!("{failure}\nthe report: {saved:?}");

    let summary = simulation(false).run(0..=failure.seed).expect("the correct store passes");
    println!("without the bug, {} runs pass: {}", summary.runs, summary.coverage);
}
