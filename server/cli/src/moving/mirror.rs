//! The mirror on the target, and waiting for it.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::config::{self, CREATED};
use super::info::{StreamInfo, limit, text};
use super::progress::Progress;
use super::{Route, reconcile, retired};

/// The time without progress after which the mirror is compared with the origin, at first and at most.
const STALLED: Duration = Duration::from_millis(100);
const MAX_STALLED: Duration = Duration::from_secs(2);
/// The time without progress after which the mirror has failed. It covers nats-server's retries.
const FAILED: Duration = Duration::from_secs(45);
/// A mirror has caught up when it makes up its lag in this time, or has done so this often.
const CAUGHT_UP: Duration = Duration::from_millis(250);
const MAX_ROUNDS: usize = 10;

/// Creates the mirror, or gives an existing one the origin's current options.
pub(super) async fn start(route: Route<'_>, origin: &StreamInfo) -> Result<()> {
    // The retention decides which kind of consumer the mirror needs.
    retired::restore_retention(route.origin, route.stream).await?;
    let config = config::mirror(route, origin)?;
    if let Some(copy) = route.target.stream_if_any(route.stream).await? {
        ensure!(copy.metadata(CREATED).is_some(), "{} serves it already", route.target.domain);
        if is_mirror_of(&copy, origin) {
            return route.target.update(&config).await;
        }
        delete(route).await?;
    }
    let create = format!("STREAM.CREATE.{}", route.stream);
    if !route.target.is_connected() || limit(&config, "num_replicas") <= Some(1) {
        return route.target.order(&create, &json!(config)).await;
    }
    // Only the leader of a new mirror on nats-server skips to the origin's first sequence. Followers
    // fail for good if a gap comes next, so they join when the mirror has started.
    let mut single = config.clone();
    single.insert("num_replicas".into(), 1.into());
    route.target.order(&create, &json!(single)).await?;
    reach(route, origin.state.first_seq.min(origin.state.last_seq)).await?;
    route.target.update(&config).await
}

/// Deletes the target's copy.
pub(super) async fn delete(route: Route<'_>) -> Result<()> {
    route.target.delete_stream(route.stream).await?;
    delete_consumers(route).await
}

/// Deletes the mirror's consumers, for which an interest stream would keep every message.
pub(super) async fn delete_consumers(route: Route<'_>) -> Result<()> {
    let origin = route.origin.stream(route.stream).await?;
    if text(&origin.config, "retention") != "interest" {
        return Ok(());
    }
    let prefix = config::deliver_prefix(route) + ".";
    for consumer in route.origin.consumers(route.stream).await? {
        if text(&consumer.config, "deliver_subject").starts_with(&prefix) {
            route.origin.delete_consumer(route.stream, &consumer.name).await?;
        }
    }
    Ok(())
}

/// Whether a copy mirrors this very stream, and not an earlier one of its name.
pub(super) fn is_mirror_of(copy: &StreamInfo, origin: &StreamInfo) -> bool {
    config::is_mirror(&copy.config) && copy.metadata(CREATED) == Some(&origin.created)
}

/// Waits until the lag is small and the mirror has the origin's messages. Returns the sequence reached.
pub(super) async fn catch_up(route: Route<'_>) -> Result<u64> {
    follow(route).await?;
    await_replicas(route).await?;
    reconcile::check_missing(route, reconcile::trim(route).await?.missing).await?;
    follow(route).await
}

async fn await_replicas(route: Route<'_>) -> Result<()> {
    let deadline = Instant::now() + FAILED;
    while !route.target.stream(route.stream).await?.has_current_majority() {
        ensure!(Instant::now() < deadline, "the mirror's replicas have not caught up");
        sleep(STALLED).await;
    }
    Ok(())
}

async fn follow(route: Route<'_>) -> Result<u64> {
    let mut last = 0;
    for _ in 0..MAX_ROUNDS {
        let start = Instant::now();
        last = route.origin.stream(route.stream).await?.state.last_seq;
        reach(route, last).await?;
        if start.elapsed() < CAUGHT_UP {
            break;
        }
    }
    Ok(last)
}

/// Waits until the mirror has reached a sequence, or the origin has no more messages for it.
pub(super) async fn reach(route: Route<'_>, sequence: u64) -> Result<()> {
    let mut progress = Progress::new(route.stream, "mirroring sequence");
    let start = Instant::now();
    let (mut reached, mut advanced, mut stalled) = (0, start, STALLED);
    loop {
        let copy = route.target.stream(route.stream).await?;
        if copy.state.last_seq >= sequence {
            return Ok(());
        }
        progress.show(copy.state.last_seq, sequence);
        if copy.state.last_seq > reached {
            (reached, advanced, stalled) = (copy.state.last_seq, Instant::now(), STALLED);
        } else if advanced.elapsed() > FAILED {
            let error = copy.mirror.and_then(|mirror| mirror.error);
            let why = error.map(|error| format!(": {error}")).unwrap_or_default();
            bail!("the mirror is stuck at sequence {reached} of {sequence}{why}");
        } else if advanced.elapsed() > stalled {
            // The origin's last messages may be deleted, or deleted ones may fill the mirror.
            if reconcile::trim(route).await?.ahead == 0 {
                return Ok(());
            }
            stalled = advanced.elapsed() + advanced.elapsed().min(MAX_STALLED);
        }
        // The end of a pause must be noticed at once, and a long copy needs few requests.
        sleep((start.elapsed() / 10).min(STALLED)).await;
    }
}
