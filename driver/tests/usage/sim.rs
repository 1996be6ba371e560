//! `jetwake sim`: its output, how it ends, and its errors for bad arguments.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use rustix::process::Signal;
use serde_json::Value;

use crate::support::{Ended, Process, Run, assert_contains, jetwake, tempdir, utf8};

fn sim(arguments: &[&str]) -> Ended {
    jetwake(&["sim"]).args(arguments).run()
}

#[test]
fn bad_arguments_are_named_with_what_was_expected() {
    let cases: [(&[&str], &str); 7] = [
        (
            &["--faults", "crash,nonsense"],
            "found \"nonsense\", expected all, or some of crash, crash-at-command,",
        ),
        (&["--faults", ""], "found \"\", expected all, or some of crash,"),
        (&["--minutes", "soon"], "found \"soon\", expected minutes, such as 10 or 0.5"),
        (&["--minutes=-1"], "found \"-1\", expected minutes, such as 10 or 0.5"),
        (&["--nodes", "0"], "0 is not in 1..=9"),
        (&["--seeds", "0"], "number would be zero for non-zero type"),
        (&["--groups", "many"], "[possible values: plain, stream, mixed, meta, jetstream, serve]"),
    ];
    for (arguments, expected) in cases {
        let output = sim(arguments);
        output.fails(2, expected);
        assert!(output.stdout.is_empty(), "{arguments:?}");
    }
}

#[test]
#[cfg(not(feature = "canaries"))]
fn planted_defects_need_a_program_that_has_them() {
    let expected = "without the canaries feature; use `cargo run --release --features canaries";
    sim(&["--canaries"]).fails(2, expected);
}

#[test]
fn passing_runs_end_with_their_coverage() {
    let printed =
        sim(&["--seed", "11", "--seeds", "2", "--minutes", "0.1", "--nodes", "3"]).succeeds();
    for expected in ["2 seeds, ", "faults injected:", "states reached:", "\nR3 file "] {
        assert!(printed.contains(expected), "{printed}");
    }
    assert!(printed.ends_with("no invariant was violated\n"), "{printed}");
}

/// Schedules drift with the code, so the test requires the states in which bugs were found.
#[test]
fn nodes_on_the_storage_engine_recover_from_damaged_files() {
    let run =
        ["--disk", "engine", "--faults", "rot,snapshot", "--groups", "stream", "--nodes", "3"];
    let output = sim(&[&run[..], &["--seed", "130", "--seeds", "30", "--minutes", "0.2"]].concat());
    let (printed, logged) = (output.succeeds(), output.stderr);
    let (reached, missing) = printed.split_once("states not reached").expect("a short run");
    for state in [
        "corrupt records of stored messages",
        "disks emptied",
        "files deleted",
        "files truncated",
        "files with a flipped bit",
        "groups rescued",
        "repairs undone by a power cut",
        "sectors overwritten",
        "summaries read",
    ] {
        assert!(reached.contains(state) && !missing.contains(state), "{state}: {printed}");
    }
    assert!(!logged.contains("simulated/"), "the engine logs its faults: {logged}");
}

#[test]
fn the_same_seeds_give_the_same_result_as_json_on_one_line() {
    let play = || sim(&["--seed", "5", "--seeds", "2", "--minutes", "0.1", "--json"]).succeeds();
    let once = play();
    let value: Value = serde_json::from_str(&once).expect("one JSON object");
    assert_eq!((&value["seeds"], &value["violations"]), (&Value::from(2), &Value::from(0)));
    assert_eq!(value["failing_seeds"], Value::Array(Vec::new()));
    assert!(value["events"].as_u64().is_some_and(|events| events > 100), "{once}");
    assert!(value["simulated_hours"].as_f64().is_some_and(|hours| hours > 0.0), "{once}");
    assert_eq!(once.trim_end().lines().count(), 1, "{once}");
    assert!(value["checked_share"].as_f64().is_some_and(|it| (0.0..=1.0).contains(&it)), "{once}");
    let missing = value["missing_pairs"].as_array().map_or(0, Vec::len);
    assert!(missing > 0, "two seeds cannot reach every pair: {once}");
    assert_eq!(once, play());
}

#[test]
fn a_story_is_printed_on_request() {
    let printed =
        sim(&["--seed", "5", "--minutes", "0.1", "--faults", "crash", "--story"]).succeeds();
    assert!(printed.contains("> cluster ") && printed.contains(" leads term "), "{printed}");
    assert!(printed.contains("\n> the faults are over"), "{printed}");
}

#[test]
fn a_run_is_drawn_as_a_page() {
    let dir = tempdir();
    let file = dir.path().join("run.html");
    let report = |path| sim(&["--seed", "5", "--minutes", "0.1", "--report", path]);
    report(utf8(&file)).succeeds();
    assert!(std::fs::read_to_string(&file).expect("the page").contains("jetwake sim, seed 5"));
    report("/nowhere/run.html").fails(1, "/nowhere/run.html");
}

#[test]
fn a_report_that_cannot_be_written_is_named_before_anything_is_played() {
    let output = sim(&["--seeds", "1000000", "--report", "/nowhere/at/all.html"]);
    output.fails(1, "--report /nowhere/at/all.html");
}

#[test]
fn a_signal_ends_it_with_the_results_so_far() {
    let mut command = jetwake(&["sim", "--seeds", "1000000", "--minutes", "0.05", "--nodes", "1"]);
    let mut sim = Process::spawn(command.stderr(Stdio::piped()));
    let log = BufReader::new(sim.child.stderr.take().expect("stderr is piped"));
    let mut log = log.lines().map_while(Result::ok);
    // The signal handler is installed before the first progress line.
    assert_contains(log.next().expect("a line"), " of 1000000 seeds");
    sim.signal(Signal::INT);
    let printed: Vec<_> = std::iter::from_fn(|| sim.line()).collect();
    assert_contains(printed.concat(), " simulated hours");
    assert!(printed.last().is_some_and(|line| line.ends_with("no invariant was violated")));
    assert_contains(log.last().expect("a reason"), "stopped by a signal after ");
    assert_eq!(sim.exit_code(), Some(1));
}

#[test]
fn a_signal_does_not_wait_for_a_long_seed() {
    let mut command = jetwake(&["sim", "--seed", "3", "--minutes", "10000", "--story"]);
    let mut sim = Process::spawn(command.stderr(Stdio::piped()));
    let mut log = BufReader::new(sim.child.stderr.take().expect("stderr is piped")).lines();
    assert_contains(log.next().expect("a line").unwrap(), "0 of 1 seeds");
    sim.signal(Signal::TERM);
    assert_eq!(sim.exit_code(), Some(1));
    assert_contains(log.last().expect("a reason").unwrap(), "stopped by a signal after 0 of 1");
}

#[test]
fn a_cluster_may_settle_before_an_engine_notices_free_space() {
    let words =
        "sim --seed 5704 --minutes 0.035 --disk engine --faults full-disk --groups plain --story";
    let story = jetwake(&Vec::from_iter(words.split(' '))).run().succeeds();
    let (_, healed) = story.split_once("the faults are over").expect("the end of the faults");
    assert!(healed.contains("DiskFull(false)"), "{healed}");
}

#[test]
fn a_group_that_is_damaged_before_its_first_election_is_rescued() {
    let words =
        "--seed 33 --nodes 3 --minutes 0.0625 --disk engine --groups stream --faults rot,crash";
    let printed = sim(&Vec::from_iter(words.split(' '))).succeeds();
    let (_, missing) = printed.split_once("states not reached").expect("a short run");
    for state in ["files truncated", "groups rescued"] {
        assert!(!missing.contains(state), "{state}: {printed}");
    }
}
