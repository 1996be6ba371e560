//! `jetwake sim --canaries`: measures how quickly the simulator finds each injected bug.

use std::io::Write;

use anyhow::anyhow;
use indicatif::HumanCount;
use jetwake::canary::Canary;
use jetwake_sim::internals::canaries::{Hunt, hunt_on};
use jetwake_sim::internals::workload::Options;
use tracing::subscriber::{NoSubscriber, with_default};

use super::super::{Failure, print_stderr};
use super::{Interrupt, engine, on_all_cores, quietly};

/// Default maximum number of seeds per canary.
const DEFAULT_SEEDS: u64 = 500;

/// Searches for the given canaries, or for all if `numbers` is empty, on all cores.
pub(super) fn run(
    numbers: &[u8],
    (first, seeds): (u64, Option<u64>),
    options: &Options,
    json: bool,
) -> Result<(), Failure> {
    let seeds = seeds.unwrap_or(DEFAULT_SEEDS);
    let canaries = chosen(numbers)?;
    let mut hunts = Vec::new();
    let options = options.clone();
    let search = move |index: u64| {
        let canary = *canaries.get(index as usize)?;
        Some(with_default(NoSubscriber::new(), || {
            hunt_on(canary, first, seeds, &options, Some(engine::start))
        }))
    };
    let take = |hunt| {
        print_stderr(&row(&hunt));
        hunts.push(hunt);
    };
    quietly(|| on_all_cores(search, take, &Interrupt::default()));
    hunts.sort_by_key(|hunt| hunt.canary);
    let missed: Vec<_> = hunts
        .iter()
        .filter(|hunt| hunt.found.is_none())
        .map(|hunt| hunt.canary.number().to_string())
        .collect();
    let mut out = std::io::stdout().lock();
    if json {
        writeln!(out, "{}", as_json(&hunts))?;
    } else {
        writeln!(out, "canary                                 seeds   simulated  found by")?;
        for hunt in &hunts {
            writeln!(out, "{}", row(hunt))?;
        }
    }
    if missed.is_empty() {
        return Ok(());
    }
    let missed = missed.join(", ");
    Err(anyhow!("not found in {seeds} seeds: {missed}").into())
}

fn chosen(numbers: &[u8]) -> Result<Vec<Canary>, Failure> {
    let all = || Canary::ALL.iter().copied();
    if let Some(number) = numbers.iter().find(|number| all().all(|one| one.number() != **number)) {
        let known: Vec<_> = all().map(|canary| canary.number().to_string()).collect();
        let known = known.join(", ");
        return Err(Failure::Usage(format!(
            "--canaries: found {number}, expected some of {known}"
        )));
    }
    Ok(all().filter(|one| numbers.is_empty() || numbers.contains(&one.number())).collect())
}

fn row(hunt: &Hunt) -> String {
    let name = format!("{:>2} {:?}", hunt.canary.number(), hunt.canary);
    let seconds = HumanCount(hunt.simulated.as_secs()).to_string();
    let by = hunt.found.as_ref().map_or("NOT FOUND", |(rule, _)| rule);
    format!("{name:<34} {:>9} {seconds:>9} s  {by}", hunt.seeds)
}

fn as_json(hunts: &[Hunt]) -> serde_json::Value {
    let one = |hunt: &Hunt| {
        serde_json::json!({
            "number": hunt.canary.number(),
            "title": hunt.canary.title(),
            "seeds": hunt.seeds,
            "simulated_seconds": hunt.simulated.as_secs(),
            "rule": hunt.found.as_ref().map(|(rule, _)| rule),
            "found": hunt.found.as_ref().map(|(_, what)| what),
        })
    };
    serde_json::Value::Array(hunts.iter().map(one).collect())
}
