//! Searches for injected bugs, to measure whether the faults trigger them and the checkers detect
//! them.

use jetwake::canary::Canary;
use jetwake::time::Duration;

use crate::engine::StartEngine;
use crate::faults::Fault;
use crate::story::Detail;
use crate::workload::{Groups, Options, attempt, attempt_on};
use crate::{formation, jetstream};

/// The first canary that affects only streams.
const OF_STREAMS: u8 = 35;
/// The canaries that only JetStream clients can trigger.
const OF_JETSTREAM: std::ops::Range<u8> = 57..90;

/// The result of the search for one canary.
#[derive(Clone, Debug)]
pub struct Hunt {
    /// The injected bug.
    pub canary: Canary,
    /// The number of seeds that were run, including the one that found the bug.
    pub seeds: u64,
    /// The total simulated time of those runs.
    pub simulated: Duration,
    /// The violated rule and a description, or `None` if the bug was not found.
    pub found: Option<(&'static str, String)>,
}

/// Runs seeds from `first` on with a canary enabled, until one violates a rule.
/// `engine` serves the canaries that need damaged files.
pub fn hunt_on(
    canary: Canary,
    first: u64,
    seeds: u64,
    options: &Options,
    engine: Option<StartEngine>,
) -> Hunt {
    if canary == Canary::FoundsWithoutAllRoutes {
        return hunt_in_formation(canary, first, seeds);
    }
    let mut options = Options { canary: Some(canary), ..options.clone() };
    // Half of the mixed runs have no stream, and few of them have a meta group.
    if options.groups == Groups::Mixed && canary.number() >= OF_STREAMS {
        let assigns = matches!(
            canary,
            Canary::GoneBeforeCaughtUp
                | Canary::ShardTakesNodeIds
                | Canary::SuccessorIgnoresLease
                | Canary::ErasedBeforeShardCloses
        );
        options.groups = if assigns { Groups::Meta } else { Groups::Stream };
    }
    let needs_damage = matches!(canary, Canary::VotesByReadableLog | Canary::SequencesReused);
    // Among all faults, too few runs reach these bugs.
    options.faults.retain(|fault| match canary {
        Canary::SkipOutOfOrder => matches!(fault, Fault::LeftBehind | Fault::Weather),
        Canary::SnapshotForgotten => *fault == Fault::LeftBehind,
        _ => !needs_damage || *fault == Fault::Rot,
    });
    let attempt = |seed, options: &Options, detail| {
        if needs_damage {
            attempt_on(seed, options, detail, engine)
        } else if OF_JETSTREAM.contains(&canary.number()) {
            jetstream::attempt(seed, options, detail)
        } else {
            attempt(seed, options, detail)
        }
    };
    let mut hunt = Hunt { canary, seeds: 0, simulated: Duration::ZERO, found: None };
    for seed in (first..).take(usize::try_from(seeds).unwrap_or(usize::MAX)) {
        let outcome = attempt(seed, &options, Detail::None);
        hunt.seeds += 1;
        hunt.simulated += outcome.simulated;
        let sound = || {
            let without = Options { canary: None, ..options.clone() };
            attempt(seed, &without, Detail::None).violations.is_empty()
        };
        // A seed that also fails without the canary proves nothing.
        if let Some(violation) = outcome.violations.first().filter(|_| sound()) {
            hunt.found = Some((violation.rule, violation.what.clone()));
            break;
        }
    }
    hunt
}

fn hunt_in_formation(canary: Canary, first: u64, seeds: u64) -> Hunt {
    let mut hunt = Hunt { canary, seeds: 0, simulated: Duration::ZERO, found: None };
    while hunt.seeds < seeds && hunt.found.is_none() {
        let seed = first + hunt.seeds;
        let (simulated, broken) = formation::run_with(seed, canary);
        hunt.seeds += 1;
        hunt.simulated += simulated;
        let broken = broken.filter(|_| formation::run(seed).is_ok());
        hunt.found = broken.map(|what| ("one configuration forms one cluster", what));
    }
    hunt
}
