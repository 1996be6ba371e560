//! The sealed origin of a switched stream: sending its last clients on, and deleting it.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use async_nats::Request;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::info::{ConsumerInfo, StreamInfo, limit};
use super::progress::{Progress, say};
use super::{Route, config, consumers, obstacles};

/// The time that a server gets to load its mappings.
const RELOAD: Duration = Duration::from_secs(5);
/// The time that waiting pulls get to expire. Most clients send theirs for 30 seconds.
const EXPIRY: Duration = Duration::from_secs(40);
/// The shortest `max_expires`, in nanoseconds. With it, a consumer lets no new pull wait.
const CLOSED: u64 = 1_000_000;
const POLL: Duration = Duration::from_millis(100);

/// Waits until requests without a domain reach the target, and then sends the origin's clients there.
pub(super) async fn sweep(route: Route<'_>) -> Result<()> {
    let Route { stream, origin, target } = route;
    let deadline = Instant::now() + RELOAD;
    while !is_forwarded(route).await {
        ensure!(
            Instant::now() < deadline,
            "requests still reach its retired copy, and not {}: check that this server has loaded \
             the current mappings",
            target.domain
        );
        sleep(POLL).await;
    }
    move_late_consumers(route).await?;
    consumers::end_ordered(route).await?;
    let consumers = consumers::movable(origin, stream).await?;
    let step_down = async |consumer: &ConsumerInfo| {
        // A new leader tells the clients to pull again. Without replicas, their pulls must expire.
        let subject =
            origin.subject(&format!("CONSUMER.LEADER.STEPDOWN.{stream}.{}", consumer.name));
        let _ = origin.request(subject, Request::new()).await;
        Ok(())
    };
    consumers::for_each(consumers.iter().filter(|consumer| consumer.num_waiting > 0), step_down)
        .await
}

async fn is_forwarded(route: Route<'_>) -> bool {
    let subject = format!("$JS.API.STREAM.INFO.{}", route.stream);
    let Ok(response) = route.origin.request(subject, Request::new()).await else { return false };
    serde_json::from_value::<StreamInfo>(response).is_ok_and(|stream| config::serves(&stream))
}

async fn move_late_consumers(route: Route<'_>) -> Result<()> {
    let count = consumers::hand_over_late(route).await?;
    report_consumers(route, count);
    Ok(())
}

/// Says how many consumers have moved.
pub(super) fn report_consumers(route: Route<'_>, count: usize) {
    let (stream, domain) = (route.stream, &route.target.domain);
    match count {
        0 => {}
        1 => say(format!("{stream}: 1 consumer goes on at {domain}")),
        count => say(format!("{stream}: {count} consumers go on at {domain}")),
    }
}

/// Deletes it. That ends a waiting pull with an error at which clients give up, so by default it
/// waits until there is none.
pub(super) async fn delete(route: Route<'_>, may_end_pulls: bool) -> Result<()> {
    let Route { stream, origin, target } = route;
    if let Some(reader) = obstacles::readers(origin, stream).await?.first() {
        bail!("{reader} still reads its retired copy, so move {reader} to {} first", target.domain);
    }
    let start = Instant::now();
    let mut progress = Progress::new(stream, "letting pulls on its retired copy expire, second");
    loop {
        move_late_consumers(route).await?;
        if may_end_pulls {
            break;
        }
        let Some(awaited) = close(route).await? else { break };
        ensure!(
            start.elapsed() < EXPIRY,
            "a pull still waits at {awaited} on its retired copy: restart that client, or run \
             finish with --end-pulls"
        );
        progress.show(start.elapsed().as_secs(), EXPIRY.as_secs());
        sleep(POLL).await;
    }
    drop(progress);
    origin.delete_stream(stream).await?;
    say(format!("{stream}: its retired copy on {} is deleted", origin.domain));
    Ok(())
}

/// Lets the consumers that have been handed over refuse new pulls. Returns one at which a pull waits.
async fn close(route: Route<'_>) -> Result<Option<String>> {
    let Route { stream, origin, .. } = route;
    let is_open = |consumer: &&ConsumerInfo| {
        consumers::is_held(consumer) && limit(&consumer.config, "max_expires") != Some(CLOSED)
    };
    let update = async |consumer: &ConsumerInfo| {
        let mut config = consumer.config.clone();
        config::clean_metadata(&mut config);
        config.insert("max_expires".into(), CLOSED.into());
        let request = json!({ "stream_name": stream, "config": config });
        origin.order(&format!("CONSUMER.CREATE.{stream}.{}", consumer.name), &request).await
    };
    let before = consumers::movable(origin, stream).await?;
    consumers::for_each(before.iter().filter(is_open), update).await?;
    let mut after = consumers::movable(origin, stream).await?.into_iter();
    Ok(after.find(|consumer| consumer.num_waiting > 0).map(|consumer| consumer.name))
}
