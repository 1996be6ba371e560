//! The same seed does the same: every event and every command, byte for byte, at the same time.

use core::time::Duration;

use jetwake_sim::Detail;
use jetwake_sim::internals::workload::{Groups, Options, Outcome, attempt};

const SHORT: Duration = Duration::from_secs(20);

#[test]
fn the_same_seed_gives_the_same_commands_of_a_plain_group() {
    same(Groups::Plain, SHORT);
}

#[test]
fn the_same_seed_gives_the_same_commands_of_a_stream() {
    same(Groups::Stream, SHORT);
}

#[test]
fn the_same_seed_gives_the_same_commands_of_many_groups() {
    same(Groups::Mixed, SHORT);
}

/// Here machines report their progress in batches, and logs are compacted in time.
#[test]
fn the_same_seed_gives_the_same_commands_of_a_long_run() {
    same(Groups::Plain, Duration::from_secs(121));
}

#[test]
fn the_same_seed_gives_the_same_commands_with_jetstream_clients() {
    same_with(jetwake_sim::internals::jetstream::attempt, Groups::Meta, Duration::from_secs(2));
}

fn same(groups: Groups, time: Duration) {
    same_with(attempt, groups, time);
}

fn same_with(attempt: fn(u64, &Options, Detail) -> Outcome, groups: Groups, time: Duration) {
    let options = &Options { machines: 3, time, groups, digest: true, ..Options::default() };
    let mut digests = Vec::new();
    for seed in [3, 4, 6] {
        let once = attempt(seed, options, Detail::None);
        // Telling the story must not change it.
        let again = attempt(seed, options, Detail::Messages);
        assert!(once.events > 300, "seed {seed} saw only {} events", once.events);
        assert_eq!(once.trace, again.trace, "seed {seed}");
        assert_eq!((once.events, once.coverage), (again.events, again.coverage), "seed {seed}");
        digests.push(once.trace);
    }
    digests.dedup();
    assert_eq!(digests.len(), 3, "different seeds must do different things");
}
