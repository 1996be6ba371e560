//! Gives a copy the same messages and last sequence as its origin. A mirror follows no deletes or purges.

use std::time::Duration;

use anyhow::{Result, ensure};
use async_nats::Request;
use futures_util::future::try_join_all;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::holdings::{self, Sequences};
use super::info::{Refusal, StreamInfo, StreamState, field, limit};
use super::progress::Progress;
use super::side::{PATIENCE, unless};
use super::{Route, bisect, config};

/// The number of requests that are under way at a time.
const WINDOW: usize = 256;
/// The number of searches by counting, after which all messages are compared.
const MAX_ROUNDS: usize = 8;
/// The time by which the two sides may differ in expiring a message.
const SKEW: Duration = Duration::from_secs(2);

/// How the copy compares with the origin, after the deletions.
pub(super) struct Comparison {
    /// The messages that the origin has, and that the copy has passed without keeping them.
    pub(super) missing: Sequences,
    /// The number of the origin's messages that the copy has yet to reach.
    pub(super) ahead: u64,
}

/// Deletes from the copy what the origin has removed.
pub(super) async fn trim(route: Route<'_>) -> Result<Comparison> {
    // In this order, a message that only the copy has cannot be a new one.
    let copy = holdings::read(route.target, route.stream).await?;
    let origin = holdings::read(route.origin, route.stream).await?;
    ensure!(copy.last <= origin.last, "the copy is ahead of the stream: undo, and mirror it again");
    let end = copy.last.saturating_add(1);
    let start = origin.held.first().unwrap_or(end).min(end);
    if copy.held.first().is_some_and(|first| first < start) {
        purge_before(route, start).await?;
    }
    delete(route, &copy.held.within(start..end).without(&origin.held)).await?;
    Ok(Comparison {
        missing: origin.held.within(0..end).without(&copy.held),
        ahead: origin.held.within(end..u64::MAX).count(),
    })
}

async fn delete(route: Route<'_>, sequences: &Sequences) -> Result<()> {
    let mut progress = Progress::new(route.stream, "deleting removed messages");
    let (total, mut done) = (sequences.count(), 0);
    let mut sequences = sequences.iter();
    while done < total {
        let window = sequences.by_ref().take(WINDOW).map(|sequence| delete_one(route, sequence));
        done += try_join_all(window).await?.len() as u64;
        progress.show(done, total);
    }
    Ok(())
}

async fn delete_one(route: Route<'_>, sequence: u64) -> Result<()> {
    let request = json!({ "seq": sequence, "no_erase": true });
    let deleted =
        route.target.order(&format!("STREAM.MSG.DELETE.{}", route.stream), &request).await;
    // The copy's own limits may have been first.
    let is_gone = |refusal: &Refusal| match refusal.err_code {
        Refusal::NO_MESSAGE | Refusal::NO_SEQUENCE => true,
        Refusal::NOT_DELETED => {
            ["not found", "no message"].iter().any(|words| refusal.description.contains(words))
        }
        _ => false,
    };
    match deleted {
        Err(error) if error.downcast_ref().is_some_and(is_gone) => Ok(()),
        deleted => deleted,
    }
}

/// Fails if the origin goes on holding messages that the copy lacks, and that have not expired.
pub(super) async fn check_missing(route: Route<'_>, mut missing: Sequences) -> Result<()> {
    let deadline = Instant::now() + SKEW;
    let mut has_waited = false;
    while let Some((first, last)) = missing.first().zip(missing.last()) {
        if has_expired(route, last).await? {
            break;
        }
        ensure!(
            !has_waited,
            "the copy lacks {} of its messages, from sequence {first} on: undo, and then mirror it \
             again or pass --copy",
            missing.count()
        );
        sleep(Duration::from_millis(20)).await;
        has_waited = Instant::now() > deadline;
        let removed = missing.without(&holdings::read(route.origin, route.stream).await?.held);
        missing = missing.without(&removed);
    }
    Ok(())
}

/// Whether the origin's messages through a sequence are older than `max_age`, by its own clock.
/// It removes them in batches, and waiting for that would prolong the pause.
async fn has_expired(route: Route<'_>, sequence: u64) -> Result<bool> {
    let origin = route.origin.stream(route.stream).await?;
    let Some(max_age) = limit(&origin.config, "max_age") else { return Ok(false) };
    if field(&origin.config, "allow_msg_ttl") == true {
        // A message may be exempt from `max_age`.
        return Ok(false);
    }
    let Some(message) = route.origin.message_from(route.stream, sequence).await? else {
        return Ok(false);
    };
    let [stored, now] = [&message.time, &origin.ts].map(|time| humantime::parse_rfc3339(time).ok());
    let age = stored.zip(now).and_then(|(stored, now)| now.duration_since(stored).ok());
    Ok(age >= Some(Duration::from_nanos(max_age)))
}

/// Makes the copy equal to an origin that stores nothing more. The copy must have reached its last message.
pub(super) async fn settle(
    route: Route<'_>,
    origin: &StreamInfo,
    mut copy: StreamInfo,
) -> Result<()> {
    if copy.state.last_seq < origin.state.last_seq {
        pad(route, origin).await?;
        copy = route.target.stream(route.stream).await?;
    }
    let (ours, theirs) = (&copy.state, &origin.state);
    ensure!(
        ours.last_seq == theirs.last_seq,
        "the copy ends at sequence {}, and the stream at {}",
        ours.last_seq,
        theirs.last_seq
    );
    // Under this limit, a deleted message that the copy still has can displace an older one. Other
    // limits remove the first message, so the sizes show whether the copy lacks any.
    let may_differ_within = limit(&origin.config, "max_msgs_per_subject") > Some(1)
        && field(&origin.config, "deny_delete") != true;
    if !may_differ_within {
        if have_same_size(ours, theirs) {
            return Ok(());
        }
        let can_count = route.origin.can_reset() && route.target.can_reset();
        if holdings::needs_scan(theirs) && can_count && trim_by_counts(route).await? {
            return Ok(());
        }
    }
    check_missing(route, trim(route).await?.missing).await
}

fn have_same_size(one: &StreamState, other: &StreamState) -> bool {
    (one.first_seq, one.messages) == (other.first_seq, other.messages)
}

/// Like [`trim`], in a time that grows only with the difference. Returns whether none is left.
async fn trim_by_counts(route: Route<'_>) -> Result<bool> {
    let mut origin = route.origin.stream(route.stream).await?.state;
    // The origin may go on removing messages meanwhile.
    for _ in 0..MAX_ROUNDS {
        purge_before(route, origin.first_seq).await?;
        let span = origin.first_seq..origin.last_seq.saturating_add(1);
        // A search that outlasts its idle consumers has too much to find.
        let found = unless(Refusal::NO_CONSUMER, bisect::surplus(route, span).await)?;
        let Some(surplus) = found else { break };
        delete(route, &surplus).await?;
        let copy = route.target.stream(route.stream).await?.state;
        origin = route.origin.stream(route.stream).await?.state;
        if have_same_size(&copy, &origin) {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn purge_before(route: Route<'_>, sequence: u64) -> Result<()> {
    // Nothing precedes sequence 1, and a purge to sequence 0 would remove everything.
    if sequence > 1 {
        let purge = format!("STREAM.PURGE.{}", route.stream);
        route.target.order(&purge, &json!({ "seq": sequence })).await?;
    }
    Ok(())
}

/// Raises the copy's last sequence over messages that the origin removed before they were copied.
/// No request does that in a stream with messages, so this stores fillers and purges them.
async fn pad(route: Route<'_>, origin: &StreamInfo) -> Result<()> {
    let (Route { stream, target, .. }, last) = (route, origin.state.last_seq);
    target.update(&config::padded(route, origin)?).await?;
    let purge = format!("STREAM.PURGE.{stream}");
    let state = target.stream(stream).await?.state;
    if state.messages == 0 {
        target.order(&purge, &json!({ "seq": last + 1 })).await?;
    }
    let subject = config::parked_subject(target, stream);
    let deadline = Instant::now() + PATIENCE;
    let mut reached = target.stream(stream).await?.state.last_seq;
    while reached < last {
        let fillers =
            (reached..last).take(WINDOW).map(|_| target.request(subject.clone(), Request::new()));
        match try_join_all(fillers).await {
            // The new subject has yet to reach this server.
            Err(error) if Refusal::code_of(&error).is_none() && Instant::now() < deadline => {
                sleep(Duration::from_millis(20)).await;
            }
            stored => drop(stored?),
        }
        reached = target.stream(stream).await?.state.last_seq;
    }
    target.order(&purge, &json!({ "filter": subject })).await
}
