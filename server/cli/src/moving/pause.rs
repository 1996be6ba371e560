//! The publishers' pause: from the origin's retirement to the promotion of its copy.
//!
//! A plain subject crosses the leaf connection, so the two streams must never have it at once. The
//! origin therefore gets it back only while the copy is known not to be promoted.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use async_nats::{HeaderMap, Request};
use tokio::time::{Instant, sleep, timeout};

use super::config::{self, FROM};
use super::info::{Config, Refusal, StreamInfo};
use super::side::{PATIENCE, is_transient};
use super::signals::Signals;
use super::{Route, SwitchOptions, consumers, mirror, reconcile, snapshot, sources};

/// The time between two looks at a stream that is about to change.
const POLL: Duration = Duration::from_millis(2);

/// The result of a pause.
pub(super) struct Handover {
    pub(super) last: u64,
    pub(super) pause: Duration,
}

/// Hands the subjects over to the target. After a failure, SIGINT or SIGTERM, the origin has them again.
pub(super) async fn run(route: Route<'_>, options: SwitchOptions) -> Result<Handover> {
    let origin = route.origin.stream(route.stream).await?;
    let own = config::own(&origin)?;
    let mut promoted = config::promoted(&own);
    sources::continue_after_origin(route, &mut promoted).await?;
    let signals = Signals::catch()?;
    let start = Instant::now();
    let copied = async {
        route.origin.update(&config::retired(route, &own, &promoted, options.copy)).await?;
        signals.watch(copy_rest(route, options)).await
    };
    let last = match copied.await {
        Ok(last) => last,
        Err(error) => return Err(give_back(route, &own, error).await),
    };
    if let Err(error) = route.target.update(&promoted).await {
        let copy = route.target.stream(route.stream).await;
        let is_refused =
            !is_transient(&error) && copy.is_ok_and(|copy| copy.metadata(FROM).is_some());
        return Err(match is_refused {
            true => give_back(route, &own, error).await,
            false => error.context("the promotion has an unknown result: run switch or undo"),
        });
    }
    let pause = start.elapsed();
    let end = route.origin.stream(route.stream).await?.state.last_seq;
    ensure!(
        end == last,
        "{} has stored messages after sequence {last}, which the promoted copy lacks: read them \
         there, and run switch again",
        route.origin.domain
    );
    Ok(Handover { last, pause })
}

/// Returns the subjects and the consumers to the origin, and adds the result to the error.
async fn give_back(route: Route<'_>, own: &Config, error: anyhow::Error) -> anyhow::Error {
    let domain = &route.origin.domain;
    match restore_origin(route, own).await {
        Ok(()) => error.context(format!("the switch is given up, and {domain} serves the stream")),
        Err(second) => anyhow!("{error:#}; {second:#}; it may be paused: run switch or undo"),
    }
}

/// Gives the origin its own configuration again, and resumes its consumers.
pub(super) async fn restore_origin(route: Route<'_>, own: &Config) -> Result<()> {
    route.origin.update(own).await?;
    consumers::release(route).await.map(drop)
}

/// Brings the copy to the end of the retired origin, and returns the last sequence.
async fn copy_rest(route: Route<'_>, options: SwitchOptions) -> Result<u64> {
    if options.copy {
        // Only now, because a backlog that grew meanwhile could displace older messages.
        consumers::hold(route, options.drain).await?;
        let origin = await_last_publish(route).await?;
        snapshot::copy(route, &origin).await?;
        return settle(route).await;
    }
    let mirrored = async {
        mirror::reach(route, await_last_publish(route).await?.state.last_seq).await?;
        settle(route).await
    };
    let limit = humantime::format_duration(options.max_pause);
    let too_long =
        || format!("the mirror has not caught up and been compared within --max-pause {limit}");
    timeout(options.max_pause, mirrored).await.ok().with_context(too_long)?
}

/// Makes the copy equal to the origin, whose end must not move any more.
async fn settle(route: Route<'_>) -> Result<u64> {
    let origin = route.origin.stream(route.stream).await?;
    ensure!(origin.metadata(config::TO).is_some(), "a client has updated the stream meanwhile");
    if config::is_mirror(&origin.config) {
        // Its copy already follows the stream that has moved ahead of it.
        return Ok(origin.state.last_seq);
    }
    let copy = route.target.stream(route.stream).await?;
    if copy.state.last_seq < origin.state.last_seq {
        ensure!(reconcile::trim(route).await?.ahead == 0, "it has stored messages after its end");
    }
    reconcile::settle(route, &origin, copy).await?;
    Ok(origin.state.last_seq)
}

/// Waits until the origin has stored every publish that it took before its retirement.
///
/// Those may still be queued or uncommitted, and will be acknowledged. A publish with a wrong
/// expectation queues behind them, and its refusal names the sequence of the last one.
async fn await_last_publish(route: Route<'_>) -> Result<StreamInfo> {
    let Route { stream, origin, .. } = route;
    let deadline = Instant::now() + PATIENCE;
    let mut info = origin.stream(stream).await?;
    if config::is_mirror(&info.config) {
        return Ok(info);
    }
    let mut headers = HeaderMap::new();
    headers.insert("Nats-Expected-Last-Sequence", i64::MAX.to_string());
    let last: u64 = loop {
        let request = Request::new().headers(headers.clone());
        let Err(error) = origin.request(config::parked_subject(origin, stream), request).await
        else {
            bail!("the stream has ignored an expected sequence");
        };
        match error.downcast_ref::<Refusal>() {
            Some(Refusal { err_code: Refusal::WRONG_LAST_SEQUENCE, description }) => {
                let number = description.rsplit(' ').next().unwrap_or_default();
                break number.parse().with_context(|| format!("no sequence in {description:?}"))?;
            }
            _ if Instant::now() < deadline => sleep(POLL).await,
            _ => return Err(error.context("asking for the last sequence")),
        }
    };
    while info.state.last_seq < last {
        ensure!(Instant::now() < deadline, "sequence {last} is not committed");
        info = origin.stream(stream).await?;
    }
    Ok(info)
}
