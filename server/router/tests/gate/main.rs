//! Compares three routers with a model of who may reach whom, on drawn configurations and traffic.
//!
//! Invariant: nothing arrives that the model forbids, and all that it requires arrives once.
//! `JETWAKE_SEED` sets the first seed, and `JETWAKE_SEEDS` their number.

mod draw;
mod harness;
mod model;
mod scenario;
mod subjects;
mod wire;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use draw::Draw;
use harness::Cluster;
use model::{Case, Model};

const DEFAULT_SEEDS: u64 = 300;
const STEPS: usize = 160;

/// Runs one seed, and adds the cases that it reaches. `story` gets a line for each step and arrival.
fn run(
    seed: u64,
    reached: &mut BTreeMap<Case, u64>,
    story: &mut Vec<String>,
) -> Result<(), String> {
    let mut draw = Draw::new(seed);
    let config = draw.config();
    story.push(config.to_string());
    let mut cluster = Cluster::new(seed, &config);
    let mut model = Model::new(config);
    for number in 0..STEPS {
        let step = draw.step(&model);
        story.push(format!("{number}: {step}"));
        model.apply(number, &step);
        let arrivals = cluster.perform(number, &step);
        story.extend(arrivals.iter().map(|arrival| format!("      {arrival}")));
        model.check(arrivals)?;
        for (index, connection) in model.connections.iter().enumerate() {
            if connection.is_connected() != cluster.is_connected(index) {
                return Err(format!("connection {index} should be {:?}", connection.state));
            }
        }
    }
    for case in model.reached {
        *reached.entry(case).or_default() += 1;
    }
    Ok(())
}

fn number_in(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, not {text:?}")))
}

#[test]
fn messages_reach_exactly_the_receivers_that_the_model_names() {
    let first = number_in("JETWAKE_SEED").unwrap_or(0);
    let count = number_in("JETWAKE_SEEDS").unwrap_or(DEFAULT_SEEDS);
    let mut reached = BTreeMap::new();
    let mut failures = Vec::new();
    for seed in first..first + count {
        let mut story = Vec::new();
        let result = catch_unwind(AssertUnwindSafe(|| run(seed, &mut reached, &mut story)));
        if let Err(fault) = result.unwrap_or_else(|_| Err("the last step panics".into())) {
            if failures.is_empty() {
                println!("seed {seed}\n{}\n{fault}", story.join("\n"));
                println!("replay: JETWAKE_SEED={seed} JETWAKE_SEEDS=1 cargo test --test gate");
            }
            failures.push(format!("seed {seed}: {fault}"));
        }
    }
    assert!(failures.is_empty(), "{} seeds fail:\n{}", failures.len(), failures.join("\n"));

    println!("the seeds that reach each case: {reached:#?}");
    if count >= DEFAULT_SEEDS {
        let missed = Vec::from_iter(Case::ALL.iter().filter(|case| !reached.contains_key(case)));
        assert!(missed.is_empty(), "no seed reaches {missed:?}");
    }
}
