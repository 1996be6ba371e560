//! Random schedules: clusters under load, with faults that the seed draws, checked against every
//! rule.
//!
//! `JETWAKE_SEED=17` plays one seed and prints its story (`JETWAKE_STORY=messages` prints every
//! message too); `JETWAKE_SEEDS=1000` plays so many, `JETWAKE_FIRST_SEED=5000` from there on, and
//! `JETWAKE_SECONDS=600` for so long.

use core::time::Duration;

use jetwake_sim::internals::jetstream;
use jetwake_sim::internals::workload::{Groups, Options, Outcome, run};
use jetwake_sim::{Coverage, Detail, Fault};

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}: found {text:?}, expected a number")))
}

fn play(test: &str, options: &Options) -> Coverage {
    play_from(1, test, options, run)
}

fn play_from(
    first: u64,
    test: &str,
    options: &Options,
    run: fn(u64, &Options) -> Outcome,
) -> Coverage {
    let mut coverage = Coverage::default();
    let (first, seeds) = match number("JETWAKE_SEED") {
        Some(seed) => (seed, 1),
        None => {
            (number("JETWAKE_FIRST_SEED").unwrap_or(first), number("JETWAKE_SEEDS").unwrap_or(20))
        }
    };
    let seconds = number("JETWAKE_SECONDS").unwrap_or(options.time.as_secs());
    let options = Options { time: Duration::from_secs(seconds), ..options.clone() };
    for seed in first..first + seeds {
        let outcome = run(seed, &options);
        coverage.merge(&outcome.coverage);
        if !outcome.violations.is_empty() {
            panic!(
                "{}\nreplay: JETWAKE_SEED={seed} JETWAKE_SECONDS={seconds} \
                 cargo test -p jetwake-tests --test cluster {test}",
                outcome.story
            );
        }
    }
    println!("{seeds} seeds from {first}: {coverage}");
    coverage
}

/// An event that never happened was not tested. A single seed need not cover everything.
fn assert_covers(coverage: &Coverage, names: &[&str]) {
    if number("JETWAKE_SEED").is_none() {
        for name in names {
            assert!(coverage.get(name) > 0, "no run saw {name}: {coverage}");
        }
    }
}

fn of(groups: Groups) -> Options {
    Options { time: Duration::from_secs(30), groups, ..Options::default() }
}

#[test]
fn plain_groups_keep_every_rule() {
    let options = of(Groups::Plain);
    let coverage = play("plain_groups_keep_every_rule", &options);
    assert_covers(
        &coverage,
        &[
            "crashes",
            "elections won",
            "log writes lost",
            "compactions",
            "snapshots installed",
            "truncations",
            "messages dropped",
            "publishes acknowledged",
        ],
    );
}

#[test]
fn streams_keep_every_rule() {
    let options = of(Groups::Stream);
    // Earlier seeds see everything but messages that end by themselves.
    let coverage = play_from(81, "streams_keep_every_rule", &options, run);
    assert_covers(
        &coverage,
        &[
            "crashes",
            "elections won",
            "store writes lost",
            "compactions",
            "snapshots installed",
            "publishes acknowledged",
            "publishes acknowledged as duplicates",
            "deletes acknowledged",
            "messages refused for want of room",
            "messages rolled up",
            "messages that gave way to bounds",
            "messages that had ended when another came",
            "purges acknowledged",
            "reads",
            "messages falsified",
            "differences between replicas",
        ],
    );
}

#[test]
fn groups_that_come_and_go_keep_every_rule() {
    let coverage = play("groups_that_come_and_go_keep_every_rule", &of(Groups::Meta));
    assert_covers(
        &coverage,
        &[
            "streams created",
            "streams changed",
            "streams removed",
            "plain groups assigned",
            "consumers created or changed",
            "members added",
            "members removed",
            "copies let go",
            "copies of what was removed",
            "publishes acknowledged",
        ],
    );
}

#[test]
fn jetstream_clients_get_what_is_promised() {
    let options = Options { time: Duration::from_secs(4), ..Options::default() };
    let run = |seed, options: &_| {
        jetstream::attempt(seed, options, Detail::from_environment(Detail::Events))
    };
    let coverage = play_from(1, "jetstream_clients_get_what_is_promised", &options, run);
    assert_covers(
        &coverage,
        &[
            "acks confirmed",
            "crashes",
            "dead letters",
            "dead letters stored",
            "key gets answered",
            "messages deferred",
            "key writes accepted",
            "key writes refused",
            "leaf connections lost",
            "messages mirrored",
            "messages pulled",
            "messages pushed",
            "messages redelivered",
            "messages removed from work queues",
            "messages sourced",
        ],
    );
}

#[test]
fn clients_of_the_routers_get_what_is_promised() {
    let options = Options { time: Duration::from_secs(4), ..Options::default() };
    let run = |seed, options: &_| {
        jetstream::attempt_routed_on(seed, options, Detail::from_environment(Detail::Events), None)
    };
    assert_covers(
        &play_from(1, "clients_of_the_routers_get_what_is_promised", &options, run),
        &[
            "acks confirmed",
            "crashes",
            "messages pulled",
            "messages pushed",
            "messages watched",
            "publishes refused by quotas",
            "rights to pull ended",
            "routes lost",
        ],
    );
}

#[test]
fn many_groups_of_both_kinds_keep_every_rule() {
    let coverage =
        play_from(21, "many_groups_of_both_kinds_keep_every_rule", &of(Groups::Mixed), run);
    assert_covers(
        &coverage,
        &["acks confirmed", "catchups of logs", "elections won", "publishes acknowledged"],
    );
}

#[test]
fn nodes_survive_what_the_disk_and_the_clock_of_the_program_report() {
    let faults = vec![Fault::Crash, Fault::FullDisk, Fault::Rot, Fault::ClockJump, Fault::Snapshot];
    let time = Duration::from_secs(5);
    let options = Options { machines: 3, time, faults, ..Options::default() };
    let test = "nodes_survive_what_the_disk_and_the_clock_of_the_program_report";
    // No disk is exhausted in the earlier seeds.
    assert_covers(
        &play_from(21, test, &options, run),
        &[
            "compactions requested by disks",
            "corruption reported by disks",
            "disks reported as exhausted",
            "disks reported as nearly full",
            "wall clocks set back",
        ],
    );
}

#[test]
fn intact_data_comes_back_into_service_after_any_loss() {
    let faults = vec![Fault::CrashAll, Fault::Rot, Fault::SlowDisk, Fault::Snapshot];
    let options = Options { faults, time: Duration::from_secs(15), ..of(Groups::Meta) };
    assert_covers(
        &play("intact_data_comes_back_into_service_after_any_loss", &options),
        &[
            "disks emptied",
            "groups in memory that went on",
            "groups rescued",
            "hung disks",
            "messages whose last copy was destroyed",
            "replicas set aside",
            "rescues while members were down",
            "unfit leaders",
        ],
    );
}
