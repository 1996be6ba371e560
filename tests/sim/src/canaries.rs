//! Looks for planted defects: whether the faults bring each about, and whether a checker sees it.

use jetwake::canary::Canary;
use jetwake::time::Duration;

use crate::jetstream;
use crate::story::Detail;
use crate::workload::{Groups, Options, attempt};

/// From this number on, the defects are those of streams.
const OF_STREAMS: u8 = 35;
/// From this number on, only JetStream clients can reach the defects.
const OF_JETSTREAM: u8 = 57;

/// What came of the search for one planted defect.
#[derive(Clone, Debug)]
pub struct Hunt {
    /// The defect.
    pub canary: Canary,
    /// How many seeds were played, the one that found it among them.
    pub seeds: u64,
    /// How much simulated time that took.
    pub simulated: Duration,
    /// The rule that was broken, and how; none if it was not found.
    pub found: Option<(&'static str, String)>,
}

/// Plays seeds with a defect planted, from the first on, until one breaks a rule.
pub fn hunt(canary: Canary, first: u64, seeds: u64, options: &Options) -> Hunt {
    let mut options = Options { canary: Some(canary), ..options.clone() };
    // Half of the runs would have no stream that could be wrong, and most of them none that is moved.
    if options.groups == Groups::Mixed && canary.number() >= OF_STREAMS {
        let moves = canary == Canary::GoneBeforeCaughtUp;
        options.groups = if moves { Groups::Meta } else { Groups::Stream };
    }
    let attempt = if canary.number() >= OF_JETSTREAM { jetstream::attempt } else { attempt };
    let mut hunt = Hunt { canary, seeds: 0, simulated: Duration::ZERO, found: None };
    for seed in (first..).take(usize::try_from(seeds).unwrap_or(usize::MAX)) {
        let outcome = attempt(seed, &options, Detail::None);
        hunt.seeds += 1;
        hunt.simulated += outcome.simulated;
        let sound = || {
            let without = Options { canary: None, ..options.clone() };
            attempt(seed, &without, Detail::None).violations.is_empty()
        };
        // What goes wrong without the defect says nothing of it.
        if let Some(violation) = outcome.violations.first().filter(|_| sound()) {
            hunt.found = Some((violation.rule, violation.what.clone()));
            break;
        }
    }
    hunt
}
