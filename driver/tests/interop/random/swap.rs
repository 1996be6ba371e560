//! Runs the random scripts on two nats-servers. At a restart, jetwake replaces the second one and
//! imports a copy of the first one's store, and the scripts go on. An earlier release on the first is
//! upgraded at that moment.

use std::time::Duration;

use futures_util::future::join_all;

use super::run::Run;
use super::script::Script;
use super::{BATCH, Systems, draw, run_origins_first, seeds};
use crate::bed::{PATIENCE, Release};
use crate::import::files;
use crate::listener::System;
use crate::rig::{Layout, Rig};
use crate::support::eventually;

test_cases!(
    scripts_go_on_after_an_import:
    stopped = (super::Release::Newest, super::End::Stop),
    killed = (super::Release::Newest, super::End::KillAtRest),
    killed_at_once = (super::Release::Newest, super::End::Kill),
    older_stopped = (super::Release::Older, super::End::Stop),
    older_killed = (super::Release::Older, super::End::KillAtRest)
);

/// The way in which nats-server ends before the swap.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Stop,
    /// It has written its consumers' states, which it does up to 100 ms after an ack.
    KillAtRest,
    /// Both systems must lose the same acks.
    Kill,
}

/// The verbs and options that earlier releases lack, each with the minor version that has it.
const INTRODUCED: [(&str, u32); 8] = [
    ("allow_msg_ttl", 11),
    ("subject_delete_marker_ttl", 11),
    ("Nats-TTL", 11),
    ("allow_msg_schedules", 14),
    ("Nats-Schedule", 14),
    ("allow_batched", 14),
    ("batch", 14),
    ("feed", 14),
];

/// Removes what a release lacks.
fn limit_to(Script(steps): &mut Script, release: Release) {
    for (name, _) in INTRODUCED.iter().filter(|(_, since)| release.minor() < *since) {
        // `@Q` reads through the consumer of the step `feed`.
        steps.retain(|step| step.verb != *name && !(*name == "feed" && step.target == "@Q"));
        for step in steps.iter_mut().filter(|step| step.verb != "fetch") {
            step.options
                .as_object_mut()
                .expect("an object")
                .retain(|key, _| !key.starts_with(name));
        }
    }
}

async fn scripts_go_on_after_an_import((release, end): (Release, End)) {
    let restarts = |script: &Script| script.0.iter().any(|step| step.verb == "restart");
    let drawn = seeds(0..24).map(|seed| (seed, draw::script(seed)));
    let mut scripts: Vec<_> = drawn.filter(|(_, script)| restarts(script)).collect();
    for (seed, script) in &mut scripts {
        limit_to(script, release);
        let Script(steps) = script;
        steps.retain(|step| !["move", "elect"].contains(&&*step.verb));
        // Half of the scripts swap later, and the others restart once more after the swap.
        let first = steps.iter().position(|step| step.verb == "restart");
        first.filter(|_| *seed % 2 == 0).map(|first| steps.remove(first));
    }
    let mut differences = String::new();
    for batch in scripts.chunks(BATCH) {
        let start = || Rig::spawn(Layout { release, ..Layout::nats(1) });
        let Some((real, ours)) = start().zip(start()) else { return };
        let mut systems = Systems { real, ours };
        let runs = batch.iter().enumerate().map(|(id, (_, it))| Run::new(id, it, PATIENCE));
        let mut runs: Vec<_> = runs.map(Run::before_swap).collect();
        for phase in 0.. {
            let clients = systems.clients().await;
            runs.iter_mut().filter(|_| phase == 1).for_each(Run::swap);
            join_all(runs.iter_mut().map(|run| run.until_restart(&clients))).await;
            if runs.iter().all(Run::has_ended) {
                break;
            }
            restart(&mut systems, phase == 0, end).await;
        }
        for ((seed, script), run) in batch.iter().zip(runs) {
            differences
                .extend(run.difference.map(|it| format!("# seed {seed}\n{}", it.describe(script))));
        }
    }
    assert!(differences.is_empty(), "{differences}");
}

async fn restart(Systems { real, ours }: &mut Systems, swaps: bool, end: End) {
    let (from, to) = (real.dir(0), ours.dir(0));
    if swaps && end == End::KillAtRest {
        eventually("the store to rest", async || {
            let before = files(&from);
            tokio::time::sleep(Duration::from_millis(500)).await;
            before == files(&from)
        })
        .await;
    }
    if swaps && end != End::Stop {
        real.kill(0);
    } else {
        real.stop(0);
    }
    ours.stop(0);
    if swaps {
        std::fs::remove_dir_all(&to).unwrap();
        for (path, contents) in files(&from) {
            let copy = to.join(path.strip_prefix(&from).unwrap());
            std::fs::create_dir_all(copy.parent().unwrap()).unwrap();
            std::fs::write(copy, contents).unwrap();
        }
    }
    real.layout.release = Release::Newest;
    run_origins_first(real);
    ours.layout.system = System::Jetwake;
    ours.run_command(0, ours.command(0).env("JETWAKE_NATS_DEFAULTS", "true"));
}
