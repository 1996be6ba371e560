//! The simulator runs an application's state machine, and finds each kind of bug in it.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use jetwake::ids::Index;
use jetwake::machine::{DurableMachine, ExportedParts, MachineError, RestoreError};
use jetwake::machine::{SessionId, Sessions, StateMachine};
use jetwake::time::Duration;
use jetwake_sim::simulation::{DETERMINISTIC, REOPENS, RESTORES};
use jetwake_sim::{Dice, Fault, Simulation};

use super::adapter::Lines;

/// `JETWAKE_APPLICATION_SEEDS` sets the number of seeds.
fn seeds(default: u64) -> u64 {
    std::env::var("JETWAKE_APPLICATION_SEEDS").map_or(default, |it| it.parse().unwrap())
}

#[test]
fn a_correct_state_machine_passes_under_all_faults() {
    let seeds = seeds(12);
    let line = |dice: &mut Dice, _: &Lines| dice.bits().to_string().into_bytes();
    let simulation = Simulation::new(Lines::default, line).machines(0);
    let summary = simulation.run(0..seeds).unwrap();
    assert_eq!(summary.runs, seeds);
    for what in [
        "requests that succeeded",
        "proposals on followers",
        "reads on followers",
        "requests that learners completed",
        "state machines that fail",
        "state machines that stall",
        "state machines that are behind",
        "proposals relayed",
        "batches of proposals",
        "crashes",
        "snapshots installed",
        "snapshots written in parts",
        "parts of snapshots applied",
    ] {
        assert!(summary.coverage.get(what) > 0, "no {what}: {}", summary.coverage);
    }
}

#[test]
fn a_correct_state_machine_passes_with_the_default_setup() {
    let line = |dice: &mut Dice, _: &Lines| dice.bits().to_string().into_bytes();
    let simulation = Simulation::new(Lines::default, line).machines(0).default_setup();
    let summary = simulation.run(0..seeds(12)).unwrap();
    for what in ["requests that succeeded", "faults in sleeping groups", "orderly stops"] {
        assert!(summary.coverage.get(what) > 0, "no {what}: {}", summary.coverage);
    }
}

#[test]
fn sessions_apply_repeated_entries_once_under_all_faults() {
    let workload = |dice: &mut Dice, state: &Sessions<Lines>| {
        // One time in four, it opens a session and may evict another.
        let Some(session) = state.sessions().nth(dice.place(4)) else {
            return SessionId::OPEN.into();
        };
        let serial = state.lines.len() as u64 / 4;
        session.entry(serial, format!("{session:?} {serial}").as_bytes()).into()
    };
    let longest = Rc::new(Cell::new(0));
    let seen = longest.clone();
    let is_distinct = move |state: &Sessions<Lines>| {
        seen.update(|longest| state.lines.len().max(longest));
        state.lines.split_last().is_none_or(|(last, others)| !others.contains(last))
    };
    let simulation = Simulation::new(|| Sessions::new(Lines::default(), 3), workload);
    simulation.invariant("no line is repeated", is_distinct).run(0..seeds(6)).unwrap();
    assert!(longest.get() > 10);
}

/// A database with the number of entries after each of its transactions.
#[derive(Debug)]
struct Counts(Vec<(Index, u64)>);

impl Counts {
    fn last(&self) -> (Index, u64) {
        self.0.last().copied().unwrap_or_default()
    }
}

impl PartialEq for Counts {
    fn eq(&self, other: &Self) -> bool {
        self.last().1 == other.last().1
    }
}

impl DurableMachine for Counts {
    type Output = u64;

    fn durable_index(&self) -> Index {
        self.last().0
    }

    fn apply_record(&mut self, index: Index, entries: &[Bytes]) -> Result<Vec<u64>, MachineError> {
        let before = self.last().1;
        self.0.push((index, before + entries.len() as u64));
        Ok((before..self.last().1).collect())
    }

    fn export(&self) -> Result<ExportedParts, MachineError> {
        Ok(Box::new([Ok(format!("{:0200}", self.last().1).into())].into_iter()))
    }

    fn import(
        &mut self,
        at: Index,
        data: &mut Vec<u8>,
        _: bool,
        last: bool,
    ) -> Result<(), MachineError> {
        if last {
            self.0.push((at, std::str::from_utf8(data)?.parse()?));
        }
        Ok(())
    }
}

#[test]
fn a_state_in_a_database_continues_from_its_durable_index() {
    let new = || Simulation::new(|| Counts(Vec::new()), |dice, _| dice.bits().to_string().into());
    let lose_some = |dice: &mut Dice, mut counts: Counts| {
        counts.0.truncate(counts.0.len().saturating_sub((1 << dice.below(8)) - 1));
        counts
    };
    new().machines(0).reopen(lose_some).run(0..seeds(12)).unwrap();

    // The index is stored in a later transaction than the record's effects.
    let lose_index = |_: &mut Dice, counts: Counts| Counts(vec![(Index::ZERO, counts.last().1)]);
    let simulation = new().reopen(lose_index).faults(&[Fault::Crash]).time(Duration::from_secs(4));
    assert_eq!(simulation.run(0..50).unwrap_err().violation.rule, REOPENS);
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
        (Bug::SnapshotLacksField, RESTORES, "\n+ Account { entries: 0"),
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
