//! Reads a consumer's position on the origin, and gives it to the consumer on the target.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::Route;
use super::info::{ConsumerInfo, Refusal, text};

/// The first sequence that a consumer has not had acknowledged, unless its info does not show that.
pub(super) fn known(consumer: &ConsumerInfo) -> Option<u64> {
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
pub(super) async fn last(route: Route<'_>, name: &str) -> Result<u64> {
    let consumer = route.origin.consumer(route.stream, name).await?;
    match known(&consumer) {
        Some(position) => Ok(position),
        None if !route.origin.can_reset() => Ok(1),
        None => {
            let reset = format!("CONSUMER.RESET.{}.{name}", route.stream);
            let response: Value = route.origin.call(&reset, &Value::Null).await?;
            response["reset_seq"].as_u64().context("its reset names no sequence")
        }
    }
}

/// Checks that [`set`] works for a consumer.
pub(super) fn check(route: Route<'_>, consumer: &ConsumerInfo) -> Result<()> {
    let (domain, policy) = (&route.target.domain, text(&consumer.config, "deliver_policy"));
    ensure!(
        route.target.can_reset(),
        "{domain} cannot position consumers: it needs nats-server 2.14"
    );
    ensure!(
        !starts_by_contents(consumer) || route.target.may_force_reset(),
        "{domain} cannot position the consumer {} under the deliver policy {policy}, so pass --copy",
        consumer.name
    );
    Ok(())
}

/// Lets a consumer on the target start at a sequence.
pub(super) async fn set(route: Route<'_>, consumer: &ConsumerInfo, sequence: u64) -> Result<()> {
    let reset = format!("CONSUMER.RESET.{}.{}", route.stream, consumer.name);
    if starts_by_contents(consumer) {
        return route.target.order(&reset, &json!({ "seq": sequence, "force": true })).await;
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
