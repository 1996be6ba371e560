//! Prints a digest of all events and commands of each seed. A refactoring must not change the output.
//!
//! `cargo run -p jetwake-sim --example digests -- 200` runs 200 seeds.

use core::num::ParseIntError;
use core::time::Duration;

use jetwake_sim::Detail;
use jetwake_sim::internals::workload::{Options, attempt};

fn main() -> Result<(), ParseIntError> {
    let seeds = std::env::args().nth(1).map_or(Ok(100), |it| it.parse())?;
    let options = Options { time: Duration::from_secs(10), digest: true, ..Options::default() };
    for seed in 1..=seeds {
        let outcome = attempt(seed, &options, Detail::None);
        println!("seed {seed}: {} events, digest {:016x}", outcome.events, outcome.trace);
    }
    Ok(())
}
