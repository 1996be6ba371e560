//! Moves a stream's consumers, with their configurations and positions.
//!
//! The move *holds* a consumer by pausing it until [`HELD`], a time by which it recognises its own
//! pauses. A consumer on the target stays held until it has its position, and one on the origin from
//! then on. So they never deliver at once, and a consumer on the target that is not held is complete.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::Route;
use super::config::clean_metadata;
use super::info::{ConsumerInfo, Refusal, field, text};
use super::side::{Side, unless};

const HELD: &str = "2200-01-01T00:00:00Z";
/// The number of consumers that are handled at a time.
const WINDOW: usize = 32;

pub(super) fn is_held(consumer: &ConsumerInfo) -> bool {
    text(&consumer.config, "pause_until") == HELD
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
async fn pause(side: &Side, stream: &str, name: &str, until: &Value) -> Result<()> {
    let request = if until.is_null() { json!({}) } else { json!({ "pause_until": until }) };
    let paused = side.order(&format!("CONSUMER.PAUSE.{stream}.{name}"), &request).await;
    unless(Refusal::NO_CONSUMER, paused).map(drop)
}

/// Creates the consumers on the mirror, held. That shows what the target refuses, and keeps an
/// application from creating them at another position.
pub(super) async fn prepare(route: Route<'_>) -> Result<()> {
    let Route { stream, origin, target } = route;
    let consumers = movable(origin, stream).await?;
    if !consumers.is_empty() && !target.can_reset() {
        bail!("{} cannot position consumers: it needs nats-server 2.14", target.domain);
    }
    for existing in movable(target, stream).await?.iter().filter(|existing| !is_held(existing)) {
        if consumers.iter().any(|consumer| consumer.name == existing.name) {
            bail!("a client has created the consumer {} on the mirror: delete it", existing.name);
        }
    }
    discard(route).await?;
    for_each(&consumers, async |consumer| {
        create(route, consumer).await?;
        position(route, consumer, known_position(consumer).unwrap_or(1)).await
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

async fn create(route: Route<'_>, consumer: &ConsumerInfo) -> Result<()> {
    let mut config = consumer.config.clone();
    clean_metadata(&mut config);
    config.insert("pause_until".into(), HELD.into());
    let request = json!({ "stream_name": route.stream, "config": config });
    route
        .target
        .order(&format!("CONSUMER.CREATE.{}.{}", route.stream, consumer.name), &request)
        .await
}

/// The first sequence that a consumer has not had acknowledged, unless its info does not show that.
fn known_position(consumer: &ConsumerInfo) -> Option<u64> {
    let floor = consumer.ack_floor.stream_seq;
    if consumer.delivered.consumer_seq == 0 {
        Some(floor.max(consumer.delivered.stream_seq).saturating_add(1))
    } else {
        // A floor can be zero until the first ack, wherever the consumer has started.
        (floor > 0 || !starts_by_contents(consumer)).then_some(floor.saturating_add(1))
    }
}

/// Whether a consumer's start depends on what the stream held at its creation.
fn starts_by_contents(consumer: &ConsumerInfo) -> bool {
    matches!(text(&consumer.config, "deliver_policy"), "new" | "last" | "last_per_subject")
}

/// The position of a consumer on the origin that delivers nothing more.
async fn final_position(route: Route<'_>, name: &str) -> Result<u64> {
    let consumer = route.origin.consumer(route.stream, name).await?;
    match known_position(&consumer) {
        Some(position) => Ok(position),
        None if !route.origin.can_reset() => Ok(1),
        None => {
            let reset = format!("CONSUMER.RESET.{}.{name}", route.stream);
            let response: Value = route.origin.call(&reset, &Value::Null).await?;
            response["reset_seq"].as_u64().context("its reset names no sequence")
        }
    }
}

/// Lets a consumer on the target, which has delivered nothing, start at a sequence.
async fn position(route: Route<'_>, consumer: &ConsumerInfo, sequence: u64) -> Result<()> {
    let reset = format!("CONSUMER.RESET.{}.{}", route.stream, consumer.name);
    let policy = text(&consumer.config, "deliver_policy");
    if starts_by_contents(consumer) {
        // Only jetwake knows `force`.
        let forced = route.target.order(&reset, &json!({ "seq": sequence, "force": true })).await;
        return forced.with_context(|| {
            let domain = &route.target.domain;
            format!("{domain} cannot position it under the deliver policy {policy}, so pass --copy")
        });
    }
    let is_before_start = |refusal: &Refusal| {
        refusal.err_code == Refusal::INVALID_RESET && refusal.description.contains("below start")
    };
    match route.target.order(&reset, &json!({ "seq": sequence })).await {
        // It stays at its configured start.
        Err(error) if error.downcast_ref().is_some_and(is_before_start) => Ok(()),
        reset => reset,
    }
}

/// Holds the origin's consumers, and gives their clients some time to acknowledge what they have.
/// A pause of their users' stays, so that it can move with them.
pub(super) async fn hold(route: Route<'_>, drain: Duration) -> Result<()> {
    let Route { stream, origin, .. } = route;
    let consumers = movable(origin, stream).await?;
    let hold =
        async |consumer: &ConsumerInfo| pause(origin, stream, &consumer.name, &HELD.into()).await;
    for_each(consumers.iter().filter(|consumer| !consumer.paused), hold).await?;
    let deadline = Instant::now() + drain;
    let has_pending = |consumer: &ConsumerInfo| consumer.num_ack_pending > 0;
    while Instant::now() < deadline && movable(origin, stream).await?.iter().any(has_pending) {
        sleep(Duration::from_millis(25)).await;
    }
    Ok(())
}

/// Resumes the origin's held consumers.
pub(super) async fn release(route: Route<'_>) -> Result<()> {
    let Route { stream, origin, .. } = route;
    let consumers = movable(origin, stream).await?;
    let resume =
        async |consumer: &ConsumerInfo| pause(origin, stream, &consumer.name, &Value::Null).await;
    for_each(consumers.iter().filter(|consumer| is_held(consumer)), resume).await
}

/// Lets the target's consumers take over from the origin's held ones, and returns their number.
/// Those of a snapshot have their state already.
pub(super) async fn hand_over(route: Route<'_>, is_restored: bool) -> Result<usize> {
    let consumers = movable(route.origin, route.stream).await?;
    replace(route, &consumers, is_restored).await?;
    // What is still held was deleted on the origin during the switch.
    discard(route).await?;
    Ok(consumers.len())
}

/// Hands over the consumers that clients have created on the retired origin, and returns their number.
pub(super) async fn hand_over_late(route: Route<'_>) -> Result<usize> {
    let mut consumers = movable(route.origin, route.stream).await?;
    consumers.retain(|consumer| !is_held(consumer));
    if !consumers.is_empty() {
        replace(route, &consumers, false).await?;
    }
    Ok(consumers.len())
}

async fn replace(route: Route<'_>, consumers: &[ConsumerInfo], is_restored: bool) -> Result<()> {
    let Route { stream, origin, target } = route;
    let arrived = movable(target, stream).await?;
    for_each(consumers, async |consumer| {
        let name = &consumer.name;
        let copy = arrived.iter().find(|copy| copy.name == *name);
        if copy.is_none() {
            create(route, consumer).await?;
        }
        if copy.is_none_or(is_held) {
            if copy.is_none() || !is_restored {
                match unless(Refusal::NO_CONSUMER, final_position(route, name).await)? {
                    Some(sequence) => position(route, consumer, sequence).await?,
                    // Its client has just ended it.
                    None => return target.delete_consumer(stream, name).await,
                }
            }
            let until = if is_held(consumer) {
                &Value::Null
            } else {
                field(&consumer.config, "pause_until")
            };
            pause(target, stream, name, until).await?;
        }
        if consumer.is_pull() {
            // A deletion would end its clients' pulls with an error that they do not recover from.
            pause(origin, stream, name, &HELD.into()).await
        } else {
            // Its heartbeats would go on reaching the clients.
            origin.delete_consumer(stream, name).await
        }
    })
    .await
}

/// Deletes the origin's ordered consumers. While they send heartbeats, their clients notice nothing.
pub(super) async fn end_ordered(route: Route<'_>) -> Result<()> {
    let consumers = route.origin.consumers(route.stream).await?;
    let delete = async |consumer: &ConsumerInfo| {
        route.origin.delete_consumer(route.stream, &consumer.name).await
    };
    for_each(consumers.iter().filter(|consumer| consumer.is_ordered()), delete).await
}
