//! The sealed origin of a switched stream: sending its last clients on, and deleting it.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use async_nats::Request;
use tokio::time::{Instant, sleep};

use super::info::{ConsumerInfo, StreamInfo};
use super::links::Links;
use super::progress::{Progress, say};
use super::side::Side;
use super::{Route, config, consumers, handover};

/// The time that a server gets to load its mappings.
const RELOAD: Duration = Duration::from_secs(5);
/// The time that waiting pulls get to expire. Most clients send theirs for 30 seconds.
const EXPIRY: Duration = Duration::from_secs(40);
const POLL: Duration = Duration::from_millis(100);

/// Waits until requests without a domain reach the target, and then sends the origin's clients there.
pub(super) async fn sweep(route: Route<'_>) -> Result<()> {
    let Route { stream, origin, target } = route;
    await_mappings(route).await?;
    hand_over(route).await?;
    consumers::silence(route).await?;
    restore_retention(target, stream).await?;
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

/// Waits until requests without a domain reach the target.
pub(super) async fn await_mappings(route: Route<'_>) -> Result<()> {
    let deadline = Instant::now() + RELOAD;
    while !is_reached(route).await {
        ensure!(
            Instant::now() < deadline,
            "requests still reach its retired copy, and not {}: check that this server has loaded \
             the current mappings",
            route.target.domain
        );
        sleep(POLL).await;
    }
    Ok(())
}

/// Whether a request without a domain reaches the stream where it is in use.
pub(super) async fn is_reached(route: Route<'_>) -> bool {
    let subject = format!("$JS.API.STREAM.INFO.{}", route.stream);
    let Ok(response) = route.origin.request(subject, Request::new()).await else { return false };
    serde_json::from_value::<StreamInfo>(response).is_ok_and(|stream| config::serves(&stream))
}

/// Gives a promoted copy its own retention, if it has yet to get that. Until no client can create a
/// consumer on the retired copy, an interest stream must keep the messages for one.
pub(super) async fn restore_retention(side: &Side, stream: &str) -> Result<()> {
    let promoted = side.stream(stream).await?;
    match promoted.metadata(config::RETENTION) {
        Some(_) => side.update(&config::own(&promoted)?).await,
        None => Ok(()),
    }
}

/// Hands over the consumers that are new or have changed, and says how many.
pub(super) async fn hand_over(route: Route<'_>) -> Result<()> {
    let (stream, domain) = (route.stream, &route.target.domain);
    match handover::run(route).await? {
        0 => {}
        1 => say(format!("{stream}: 1 consumer goes on at {domain}")),
        count => say(format!("{stream}: {count} consumers go on at {domain}")),
    }
    Ok(())
}

/// Deletes it. That ends a waiting pull with an error at which clients give up, so by default it
/// waits until there is none.
pub(super) async fn delete(route: Route<'_>, may_end_pulls: bool) -> Result<()> {
    let Route { stream, origin, target } = route;
    if let Some(reader) = Links::read(origin).await?.readers(stream).first() {
        bail!("{reader} still reads its retired copy, so move {reader} to {} first", target.domain);
    }
    let start = Instant::now();
    let mut progress = Progress::new(stream, "letting pulls on its retired copy expire, second");
    loop {
        hand_over(route).await?;
        if may_end_pulls {
            break;
        }
        let Some(awaited) = consumers::close(route).await? else { break };
        ensure!(
            start.elapsed() < EXPIRY,
            "a pull still waits at {awaited} on its retired copy: restart that client, or run \
             finish with --end-pulls"
        );
        progress.show(start.elapsed().as_secs(), EXPIRY.as_secs());
        sleep(POLL).await;
    }
    drop(progress);
    restore_retention(target, stream).await?;
    origin.delete_stream(stream).await?;
    say(format!("{stream}: its retired copy on {} is deleted", origin.domain));
    Ok(())
}
