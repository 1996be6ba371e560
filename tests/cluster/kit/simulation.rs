//! The simulator runs an application's state machine, and finds each kind of bug in it.

use std::cell::Cell;
use std::rc::Rc;

use jetwake::ids::Index;
use jetwake::machine::{RestoreError, StateMachine};
use jetwake::time::Duration;
use jetwake_sim::Simulation;
use jetwake_sim::faults::Fault;
use jetwake_sim::simulation::{DETERMINISTIC, RESTORES};

use super::adapter::Lines;

/// `JETWAKE_APPLICATION_SEEDS` sets the number of seeds.
#[test]
fn a_correct_state_machine_passes_under_all_faults() {
    let seeds = std::env::var("JETWAKE_APPLICATION_SEEDS").map_or(12, |it| it.parse().unwrap());
    let line = |dice: &mut jetwake_sim::dice::Dice, _: &Lines| dice.bits().to_string().into_bytes();
    let simulation = Simulation::new(Lines::default, line).machines(0);
    let summary = simulation.run(0..seeds).unwrap();
    assert_eq!(summary.runs, seeds);
    for what in [
        "requests that succeeded",
        "crashes",
        "snapshots installed",
        "snapshots written in parts",
        "parts of snapshots applied",
    ] {
        assert!(summary.coverage.get(what) > 0, "no {what}: {}", summary.coverage);
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    StateDependsOnProcess,
    OutputDependsOnProcess,
    SnapshotLacksField,
    SnapshotIsUnreadable,
    Overdraws,
    Panics,
}

/// A balance. An entry deposits or withdraws one unit.
#[derive(Debug)]
struct Account {
    balance: i64,
    entries: i64,
    bug: Bug,
    /// Differs for each instance, and is not part of the state.
    process: i64,
}

impl PartialEq for Account {
    fn eq(&self, other: &Self) -> bool {
        (self.balance, self.entries) == (other.balance, other.entries)
    }
}

impl StateMachine for Account {
    type Output = i64;

    fn apply(&mut self, _: Index, entry: &[u8]) -> i64 {
        self.entries += 1;
        assert!(self.bug != Bug::Panics || self.entries < 5, "the fifth entry");
        match entry {
            b"deposit" if self.bug == Bug::StateDependsOnProcess => self.balance += self.process,
            b"deposit" => self.balance += 1,
            // It trusts the client's check of the balance, which may be stale.
            _ if self.bug == Bug::Overdraws || self.balance > 0 => self.balance -= 1,
            _ => {}
        }
        if self.bug == Bug::OutputDependsOnProcess { self.process } else { self.balance }
    }

    fn snapshot(&self) -> Vec<u8> {
        let entries = if self.bug == Bug::SnapshotLacksField { 0 } else { self.entries };
        let end = if self.bug == Bug::SnapshotIsUnreadable { "" } else { "]" };
        format!("[{},{entries}{end}", self.balance).into_bytes()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        (self.balance, self.entries) = serde_json::from_slice(snapshot)?;
        Ok(())
    }
}

#[test]
fn each_bug_is_found_shrunk_and_reported() {
    const SOLVENT: &str = "the balance is never negative";
    for (bug, rule, words) in [
        (Bug::StateDependsOnProcess, DETERMINISTIC, "after applying"),
        (Bug::OutputDependsOnProcess, DETERMINISTIC, "returns"),
        (Bug::SnapshotLacksField, RESTORES, "entries: 0"),
        (Bug::SnapshotIsUnreadable, RESTORES, "cannot restore"),
        (Bug::Overdraws, SOLVENT, "balance: -1"),
        (Bug::Panics, "nothing panics", "the fifth entry"),
    ] {
        let processes = Rc::new(Cell::new(0));
        let new = move || {
            processes.update(|count| count + 1);
            Account { balance: 0, entries: 0, bug, process: processes.get() }
        };
        let workload = |_: &mut _, account: &Account| match account.balance {
            1.. => b"withdraw".into(),
            _ => b"deposit".into(),
        };
        let simulation = Simulation::new(new, workload)
            .invariant(SOLVENT, |it| it.balance >= 0)
            .faults(&[Fault::Crash, Fault::Snapshot])
            .time(Duration::from_secs(4));
        let Err(failure) = simulation.run(0..50) else { panic!("{bug:?} is not found") };
        assert_eq!(failure.violation.rule, rule, "{bug:?}: {failure}");
        assert!(failure.violation.what.contains(words), "{bug:?}: {failure}");
        // Only a restore may need a second machine.
        assert!(failure.machines == 1 || rule == RESTORES, "{bug:?}: {failure}");
        assert!(failure.faults <= 3, "{bug:?}: {failure}");
        assert!(failure.html.contains(rule) && failure.html.contains("propose"), "{bug:?}");
        assert_eq!(simulation.run([failure.seed]).unwrap_err().violation.at, failure.violation.at);
    }
}
