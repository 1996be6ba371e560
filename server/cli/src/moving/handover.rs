//! Lets the target take over the origin's consumers.
//!
//! Until they have the mappings, clients still create and change consumers on the origin. Each later
//! handover passes that on, unless it would undo what has happened on the target since.

use anyhow::Result;
use serde_json::Value;

use super::consumers::{create, for_each, is_handed_over, is_held, movable, pause, update};
use super::hold::Hold;
use super::info::{ConsumerInfo, Refusal, field};
use super::progress::warn;
use super::side::{is_transient, unless};
use super::{Route, position};

/// Hands over the consumers that are new or have changed, and returns their number.
pub(super) async fn run(route: Route<'_>) -> Result<usize> {
    let Route { stream, origin, target } = route;
    let is_sealed = origin.stream(stream).await?.is_sealed();
    let (consumers, copies) = (movable(origin, stream).await?, movable(target, stream).await?);
    // First, because they may be in the way of their successors, as in a work queue.
    let is_orphan = |copy: &&ConsumerInfo| {
        is_held(copy) && consumers.iter().all(|consumer| consumer.name != copy.name)
    };
    let delete = async |copy: &ConsumerInfo| target.delete_consumer(stream, &copy.name).await;
    for_each(copies.iter().filter(is_orphan), delete).await?;
    let due = Vec::from_iter(consumers.iter().filter(|consumer| !is_handed_over(consumer)));
    for_each(due.iter().copied(), async |consumer| {
        match copies.iter().find(|copy| copy.name == consumer.name) {
            Some(copy) if is_held(copy) || is_recreated(consumer, copy) => {
                start(route, consumer, Some(copy)).await?;
            }
            Some(copy) => pass_on_changes(route, consumer, copy).await?,
            // A client has deleted it on the target.
            None if was_handed_over(consumer) => {}
            None => start(route, consumer, None).await?,
        }
        // Until the seal, `reclaim` can return to the origin, where the users' pause must still hold.
        if is_sealed || users_pause(consumer).is_null() {
            // A deletion would end its clients' pulls with an error that they do not recover from.
            pause(origin, stream, &consumer.name, &Hold::handed_over(consumer).until()).await?;
        }
        Ok(())
    })
    .await?;
    Ok(due.len())
}

fn was_handed_over(consumer: &ConsumerInfo) -> bool {
    matches!(Hold::of(consumer), Some(Hold::HandedOver(_)))
}

/// The end of a pause that is not the move's, or `null`.
fn users_pause(consumer: &ConsumerInfo) -> &Value {
    match consumer.paused && !is_held(consumer) {
        true => field(&consumer.config, "pause_until"),
        false => &Value::Null,
    }
}

/// Whether a client has replaced the consumer of which this is the copy. A newer push consumer does
/// not show that, because the move itself deletes those.
fn is_recreated(consumer: &ConsumerInfo, copy: &ConsumerInfo) -> bool {
    consumer.is_pull() && consumer.is_newer_than(copy) && !was_handed_over(consumer)
}

/// Gives the target a consumer's configuration and position, and lets it deliver.
async fn start(
    route: Route<'_>,
    consumer: &ConsumerInfo,
    copy: Option<&ConsumerInfo>,
) -> Result<()> {
    let (Route { stream, target, .. }, name) = (route, &consumer.name);
    let has_position = match copy {
        Some(copy) if try_update(route, consumer, copy).await? => {
            Hold::of(copy) == Some(Hold::Waiting) && !consumer.is_newer_than(copy)
        }
        _ => {
            if copy.is_some() {
                target.delete_consumer(stream, name).await?;
            }
            create(target, stream, name, consumer.own_config()).await?;
            false
        }
    };
    if !has_position {
        match unless(Refusal::NO_CONSUMER, position::last(route, name).await)? {
            Some(sequence) => place(route, consumer, sequence).await?,
            // Its client has just ended it.
            None => return target.delete_consumer(stream, name).await,
        }
    }
    pause(target, stream, name, users_pause(consumer)).await
}

/// Lets the target's consumer start at a sequence. The switch can no longer be given up, so the
/// consumer gets another deliver policy if the target cannot position it under its own.
async fn place(route: Route<'_>, consumer: &ConsumerInfo, sequence: u64) -> Result<()> {
    let (Route { stream, target, .. }, name) = (route, &consumer.name);
    if position::check(route, consumer).is_ok() {
        return position::set(route, consumer, sequence).await;
    }
    let mut config = consumer.own_config();
    config.remove("opt_start_time");
    config.insert("deliver_policy".into(), "by_start_sequence".into());
    config.insert("opt_start_seq".into(), sequence.into());
    target.delete_consumer(stream, name).await?;
    create(target, stream, name, config).await?;
    warn(format!(
        "{stream}: {name} has the deliver policy by_start_sequence on {}, with opt_start_seq \
         {sequence}: a client that declares it must do the same",
        target.domain
    ));
    Ok(())
}

/// Gives a copy that is in use what clients have changed on the origin. It keeps its position.
async fn pass_on_changes(
    route: Route<'_>,
    consumer: &ConsumerInfo,
    copy: &ConsumerInfo,
) -> Result<()> {
    let (Route { stream, origin, target }, name) = (route, &consumer.name);
    if consumer.own_config() != copy.own_config() {
        let is_later_change = match was_handed_over(consumer) {
            // The copy still has the configuration that it was given.
            true => Hold::of(consumer) == Some(Hold::handed_over(copy)),
            false => consumer.is_newer_than(copy),
        };
        if !(is_later_change && try_update(route, consumer, copy).await?) {
            warn(format!(
                "{stream}: {name} keeps its configuration on {}, but has another on {}: check it",
                target.domain, origin.domain
            ));
        }
    }
    match users_pause(consumer) {
        Value::Null => Ok(()),
        until => pause(target, stream, name, until).await,
    }
}

/// Gives a copy its consumer's configuration. Returns false if the target refuses that change.
async fn try_update(
    route: Route<'_>,
    consumer: &ConsumerInfo,
    copy: &ConsumerInfo,
) -> Result<bool> {
    let config = consumer.own_config();
    if config == copy.own_config() {
        return Ok(true);
    }
    match update(route.target, route.stream, &copy.name, config).await {
        Err(error) if !is_transient(&error) => Ok(false),
        updated => updated.map(|()| true),
    }
}
