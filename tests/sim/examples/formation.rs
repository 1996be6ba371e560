//! Forms a simulated cluster for each seed: `formation FIRST COUNT`. Exits with 1 if any fails.

use std::process::ExitCode;

fn main() -> Result<ExitCode, std::num::ParseIntError> {
    let argument =
        |at, default| std::env::args().nth(at).map_or(Ok(default), |it| it.parse::<u64>());
    let (first, count) = (argument(1, 0)?, argument(2, 1000)?);
    let failures = (first..first + count)
        .filter_map(|seed| jetwake_sim::internals::formation::run(seed).err());
    let failed = failures.inspect(|why| println!("{why}")).count();
    println!("{failed} of {count} seeds failed");
    Ok(u8::from(failed > 0).into())
}
