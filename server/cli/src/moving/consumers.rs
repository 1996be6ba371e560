//! A stream's consumers before and after `handover.rs` moves them.
//!
//! A consumer on the target stays [held](Hold) until it has its position, and one on the origin from
//! then on. So they never deliver at once, and a consumer on the target that is not held is complete.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::hold::Hold;
use super::info::{Config, ConsumerInfo, Refusal, limit};
use super::side::{Side, unless};
use super::{Route, position};

/// The number of consumers that are handled at a time.
const WINDOW: usize = 32;
/// The shortest `max_expires`, in nanoseconds. With it, a consumer lets no new pull wait.
const CLOSED: u64 = 1_000_000;

pub(super) fn is_held(consumer: &ConsumerInfo) -> bool {
    Hold::of(consumer).is_some()
}

fn is_closed(consumer: &ConsumerInfo) -> bool {
    limit(&consumer.config, "max_expires") == Some(CLOSED)
}

/// Whether the target has taken a consumer over, and no client has changed it on the origin since.
pub(super) fn is_handed_over(consumer: &ConsumerInfo) -> bool {
    match Hold::of(consumer) {
        Some(hold @ Hold::HandedOver(_)) => {
            hold == Hold::handed_over(consumer) || is_closed(consumer)
        }
        _ => false,
    }
}

/// The consumers that move: those of applications, except for the ordered ones.
pub(super) async fn movable(side: &Side, stream: &str) -> Result<Vec<ConsumerInfo>> {
    let mut consumers = side.consumers(stream).await?;
    consumers.retain(|consumer| !consumer.serves_link() && !consumer.is_ordered());
    Ok(consumers)
}

pub(super) async fn for_each<'a>(
    consumers: impl IntoIterator<Item = &'a ConsumerInfo>,
    step: impl AsyncFn(&ConsumerInfo) -> Result<()>,
) -> Result<()> {
    for window in Vec::from_iter(consumers).chunks(WINDOW) {
        let named = async |consumer: &&ConsumerInfo| {
            step(consumer).await.with_context(|| format!("consumer {}", consumer.name))
        };
        try_join_all(window.iter().map(named)).await?;
    }
    Ok(())
}

/// Pauses a consumer until a time, or resumes it for `null`.
pub(super) async fn pause(side: &Side, stream: &str, name: &str, until: &Value) -> Result<()> {
    let request = if until.is_null() { json!({}) } else { json!({ "pause_until": until }) };
    let paused = side.order(&format!("CONSUMER.PAUSE.{stream}.{name}"), &request).await;
    unless(Refusal::NO_CONSUMER, paused).map(drop)
}

/// Creates a consumer as [`Hold::Unplaced`].
pub(super) async fn create(
    side: &Side,
    stream: &str,
    name: &str,
    mut config: Config,
) -> Result<()> {
    config.insert("pause_until".into(), Hold::Unplaced.until());
    let request = json!({ "stream_name": stream, "config": config });
    side.order(&format!("CONSUMER.CREATE.{stream}.{name}"), &request).await
}

/// Updates a consumer, which keeps its pause. It does not create one that is gone.
pub(super) async fn update(side: &Side, stream: &str, name: &str, config: Config) -> Result<()> {
    let request = json!({ "stream_name": stream, "config": config, "action": "update" });
    side.order(&format!("CONSUMER.CREATE.{stream}.{name}"), &request).await
}

/// Creates the consumers on the mirror, held. That shows what the target refuses, and keeps an
/// application from creating them at another position.
pub(super) async fn prepare(route: Route<'_>) -> Result<()> {
    let Route { stream, origin, target } = route;
    let consumers = movable(origin, stream).await?;
    for existing in movable(target, stream).await?.iter().filter(|existing| !is_held(existing)) {
        if consumers.iter().any(|consumer| consumer.name == existing.name) {
            bail!("a client has created the consumer {} on the mirror: delete it", existing.name);
        }
    }
    discard(route).await?;
    for_each(&consumers, async |consumer| {
        position::check(route, consumer)?;
        create(target, stream, &consumer.name, consumer.own_config()).await?;
        position::set(route, consumer, position::known(consumer).unwrap_or(1)).await
    })
    .await
}

/// Deletes the target's held consumers.
pub(super) async fn discard(route: Route<'_>) -> Result<()> {
    let consumers = movable(route.target, route.stream).await?;
    let delete = async |consumer: &ConsumerInfo| {
        route.target.delete_consumer(route.stream, &consumer.name).await
    };
    for_each(consumers.iter().filter(|consumer| is_held(consumer)), delete).await
}

/// Holds the origin's consumers, and gives their clients some time to acknowledge what they have.
/// A pause of their users' stays, so that it can move with them.
pub(super) async fn hold(route: Route<'_>, drain: Duration) -> Result<()> {
    let Route { stream, origin, .. } = route;
    let (consumers, until) = (movable(origin, stream).await?, Hold::Waiting.until());
    let hold = async |consumer: &ConsumerInfo| pause(origin, stream, &consumer.name, &until).await;
    for_each(consumers.iter().filter(|consumer| !consumer.paused), hold).await?;
    let deadline = Instant::now() + drain;
    let has_pending = |consumer: &ConsumerInfo| consumer.num_ack_pending > 0;
    while Instant::now() < deadline && movable(origin, stream).await?.iter().any(has_pending) {
        sleep(Duration::from_millis(25)).await;
    }
    Ok(())
}

/// Resumes the origin's held consumers, and returns their number.
pub(super) async fn release(route: Route<'_>) -> Result<usize> {
    let Route { stream, origin, .. } = route;
    let mut consumers = movable(origin, stream).await?;
    consumers.retain(is_held);
    let resume =
        async |consumer: &ConsumerInfo| pause(origin, stream, &consumer.name, &Value::Null).await;
    for_each(&consumers, resume).await?;
    Ok(consumers.len())
}

/// Deletes the origin's ordered consumers, and the push consumers that the target has taken over.
/// Their heartbeats would go on reaching the clients.
pub(super) async fn silence(route: Route<'_>) -> Result<()> {
    let consumers = route.origin.consumers(route.stream).await?;
    let sends_heartbeats = |consumer: &&ConsumerInfo| {
        consumer.is_ordered() || !consumer.is_pull() && is_handed_over(consumer)
    };
    let delete = async |consumer: &ConsumerInfo| {
        route.origin.delete_consumer(route.stream, &consumer.name).await
    };
    for_each(consumers.iter().filter(sends_heartbeats), delete).await
}

/// Lets the consumers that have been handed over refuse new pulls. Returns one at which a pull waits.
pub(super) async fn close(route: Route<'_>) -> Result<Option<String>> {
    let Route { stream, origin, .. } = route;
    let is_open = |consumer: &&ConsumerInfo| {
        consumer.is_pull() && is_handed_over(consumer) && !is_closed(consumer)
    };
    let close = async |consumer: &ConsumerInfo| {
        let mut config = consumer.own_config();
        config.insert("max_expires".into(), CLOSED.into());
        let updated = update(origin, stream, &consumer.name, config).await;
        unless(Refusal::NOTHING_TO_UPDATE, updated).map(drop)
    };
    for_each(movable(origin, stream).await?.iter().filter(is_open), close).await?;
    let mut after = movable(origin, stream).await?.into_iter();
    Ok(after.find(|consumer| consumer.num_waiting > 0).map(|consumer| consumer.name))
}
