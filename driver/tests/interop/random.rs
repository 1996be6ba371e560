//! Runs random scripts on a real JetStream server and on `jetwake serve`, and shrinks those whose
//! outcomes differ. `docs/differential.md` describes the scripts and the intended differences.
//!
//! The scripts of a batch share the two systems and their restarts, and nothing else: each has its
//! own stream names. No script runs twice to reach a verdict.

mod draw;
mod ids;
mod leaders;
mod run;
mod script;
mod swap;
mod view;

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;

use self::run::{Difference, Run};
use self::script::Script;
use super::bed::{PATIENCE, api};
use super::rig::{Layout, Rig};
use crate::support::eventually;

/// The seeds that run unless `JETWAKE_DIFFERENTIAL_SEEDS` names others.
const SEEDS: std::ops::Range<u64> = 0..16;
/// The number of scripts that run at the same time.
const BATCH: usize = 50;
/// How long a step of a shrinking candidate may take to come to rest.
const SHRINKING_PATIENCE: Duration = Duration::from_secs(4);

/// A standalone JetStream server, and one to three servers of `jetwake serve`.
struct Systems {
    real: Rig,
    ours: Rig,
}

/// Starts nats-server so that no source takes its origin for a new stream. An origin's name sorts before its copies'.
fn run_origins_first(real: &mut Rig) {
    real.run_command(0, real.command(0).env("BED_RESTORES_IN_ORDER", "true"));
}

impl Systems {
    /// Returns `None` if Go is missing.
    fn start(nodes: usize) -> Option<Self> {
        let mut layout = Layout::jetwake(nodes);
        if nodes > 1 {
            // An election during a step would refuse its request, and a busy machine can cause one.
            layout.timers.extend(["election_min=3s", "election_max=5s", "lost_quorum=20s"]);
        }
        Some(Self { real: Rig::spawn(Layout::nats(1))?, ours: Rig::spawn(layout)? })
    }

    /// Both stop gracefully, because a killed nats-server loses its consumers' latest state.
    fn restart(&mut self) {
        self.real.stop(0);
        run_origins_first(&mut self.real);
        (0..self.ours.layout.servers).for_each(|server| self.ours.stop(server));
        self.ours.run_all();
    }

    async fn clients(&self) -> [async_nats::Client; 2] {
        let clients = [self.real.client(0).await, self.ours.client(0).await];
        for client in &clients {
            let names = async || api(client, "STREAM.NAMES", &json!({})).await;
            eventually("the API answers", names).await;
        }
        clients
    }
}

/// Runs scripts in batches, each on new systems, and returns the first difference of each script.
async fn differences(scripts: &[Script], patience: Duration) -> Vec<Option<Difference>> {
    let mut found = Vec::new();
    for batch in scripts.chunks(BATCH) {
        let nodes = batch.iter().map(Script::nodes).max().unwrap_or(1);
        let mut systems = Systems::start(nodes).expect("Go was found before");
        let runs = batch.iter().enumerate().map(|(id, script)| Run::new(id, script, patience));
        let mut runs: Vec<_> = runs.collect();
        loop {
            let clients = systems.clients().await;
            join_all(runs.iter_mut().map(|run| run.until_restart(&clients))).await;
            if runs.iter().all(Run::has_ended) {
                break;
            }
            systems.restart();
        }
        found.extend(runs.into_iter().map(|run| run.difference));
    }
    found
}

/// Removes steps and options for as long as the script shows the same kind of difference.
async fn shrink(mut script: Script, mut difference: Difference) -> (Script, Difference) {
    let kind = difference.kind();
    let same_kind = async |candidates: &[Script]| {
        let found = differences(candidates, SHRINKING_PATIENCE).await.into_iter();
        found.map(|found| found.filter(|found| found.kind() == kind)).collect::<Vec<_>>()
    };
    loop {
        script.0.truncate(difference.step + 1);
        let parts = script.parts();
        let singly: Vec<_> = parts.chunks(1).map(|part| script.without(part)).collect();
        let needless = parts.into_iter().zip(same_kind(&singly).await);
        let needless: Vec<_> = needless.filter_map(|(part, found)| found.map(|_| part)).collect();
        // Parts that are needless one by one may not all be so together.
        let counts = (1..=needless.len()).rev();
        let jointly: Vec<_> = counts.map(|count| script.without(&needless[..count])).collect();
        let found = same_kind(&jointly).await;
        match jointly.into_iter().zip(found).find_map(|(script, found)| Some((script, found?))) {
            Some(smaller) => (script, difference) = smaller,
            None => return (script, difference),
        }
    }
}

/// Writes to the terminal at once, whether or not the test's output is captured.
fn report(text: &str) {
    writeln!(std::io::stderr(), "{text}").expect("stderr is open");
}

/// The scripts that the environment selects, with their names.
fn selected() -> Vec<(String, Script)> {
    if let Some(paths) = std::env::var_os("JETWAKE_DIFFERENTIAL_SCRIPTS") {
        let read = |path: std::path::PathBuf| {
            let text = std::fs::read_to_string(&path).expect("a script's file");
            (path.display().to_string(), Script::parse(&text))
        };
        return std::env::split_paths(&paths).map(read).collect();
    }
    seeds(SEEDS).map(|seed| (format!("seed {seed}"), draw::script(seed))).collect()
}

/// The seeds that the environment selects.
pub(crate) fn seeds(default: std::ops::Range<u64>) -> std::ops::Range<u64> {
    std::env::var("JETWAKE_DIFFERENTIAL_SEEDS").map_or(default, |text| {
        let (first, end) = text.split_once("..").unwrap_or(("0", &text));
        let number = |text: &str| text.parse().expect("JETWAKE_DIFFERENTIAL_SEEDS is N or M..N");
        number(first)..number(end)
    })
}

#[tokio::test]
async fn random_scripts_have_the_same_outcome_as_on_jetstream() {
    if super::bed::server_program().is_none() {
        return;
    }
    let patience = std::env::var("JETWAKE_DIFFERENTIAL_PATIENCE")
        .map_or(PATIENCE, |seconds| Duration::from_secs(seconds.parse().expect("seconds")));
    let (names, scripts): (Vec<_>, Vec<_>) = selected().into_iter().unzip();
    // The earliest difference of each kind.
    let mut kinds = BTreeMap::<_, (&String, &Script, Difference)>::new();
    let mut differing = 0;
    for (names, scripts) in names.chunks(BATCH).zip(scripts.chunks(BATCH)) {
        let found = differences(scripts, patience).await;
        for ((name, script), difference) in names.iter().zip(scripts).zip(found) {
            let Some(difference) = difference else { continue };
            report(&format!("# {name}\n{}", difference.describe(script)));
            differing += 1;
            if kinds.get(&difference.kind()).is_none_or(|known| difference.step < known.2.step) {
                kinds.insert(difference.kind(), (name, script, difference));
            }
        }
        println!("ran through {}", names[names.len() - 1]);
    }
    let shrinks = !std::env::var("JETWAKE_DIFFERENTIAL_SHRINK").is_ok_and(|wish| wish == "off");
    for (name, script, difference) in kinds.into_values().filter(|_| shrinks) {
        let (script, difference) = shrink(script.clone(), difference).await;
        report(&format!("# {name}, shrunk\n{}", difference.describe(&script)));
    }
    assert_eq!(differing, 0, "of {} scripts, these differ", scripts.len());
}

#[tokio::test]
async fn a_difference_shrinks_to_the_steps_and_options_that_cause_it() {
    if super::bed::server_program().is_none() {
        return;
    }
    // A standalone server ignores a placement that it does not satisfy.
    let script = Script::parse(
        r#"stream @A {"subjects":["@A.*"]}
           publish @A {"to":"x"}
           stream @B {"max_msgs":3,"placement":{"tags":["none"]}}
           publish @A {"to":"y"}"#,
    );
    let found = differences(std::slice::from_ref(&script), PATIENCE).await.remove(0);
    let (script, _) = shrink(script, found.expect("a difference")).await;
    assert_eq!(script.0, Script::parse(r#"stream @B {"placement":{"tags":["none"]}}"#).0);
}
