//! Takes a stream from any stage to the side on which it is wanted.

use anyhow::{Context, Result, bail};

use super::config::{self, FROM, RESTORED};
use super::links::Links;
use super::progress::{say, warn};
use super::signals::Signals;
use super::stage::{self, Stage};
use super::{
    Route, SwitchOptions, connection, consumers, handover, mirror, obstacles, pause, retired,
};

/// Lets the route's target serve the stream.
pub(super) async fn bring(route: Route<'_>, options: SwitchOptions) -> Result<()> {
    let (current, stage) = stage::read(route).await?;
    let is_under_way = current.origin.domain == route.origin.domain;
    match (is_under_way, stage) {
        (true, Stage::Settled | Stage::Mirrored) => depart(route, options).await?,
        (true, Stage::Paused) => resume(route, options).await?,
        (true, Stage::Promoted) => {}
        (true, Stage::Switched) => return conclude(route).await,
        (false, Stage::Settled | Stage::Mirrored | Stage::Paused) => {
            return cancel(current, stage).await;
        }
        (false, Stage::Promoted | Stage::Switched) => {
            if stage == Stage::Promoted {
                complete(current, options).await?;
            }
            depart(route, options).await?;
        }
    }
    let completed = Signals::catch()?.watch(complete(route, options)).await;
    completed.context("its consumers have yet to follow: run switch or undo")?;
    conclude(route).await
}

/// Copies a stream that its origin serves, and promotes the copy.
async fn depart(route: Route<'_>, mut options: SwitchOptions) -> Result<()> {
    let origin = route.origin.stream(route.stream).await?;
    obstacles::check_stream(route, &origin).await?;
    obstacles::check_origins(route, &origin.config).await?;
    options.copy |= config::why_not_mirrored(&origin).is_some();
    if !options.copy {
        obstacles::check_consumers(route).await?;
    }
    connection::check_payload(route.target).await?;
    if stage::read(route).await?.1 == Stage::Switched {
        retired::delete(route.reversed(), false).await?;
    }
    if options.copy {
        delete_copy(route).await?;
    } else {
        // An earlier attempt with a snapshot may have been killed.
        consumers::release(route).await?;
        mirror::start(route, &origin).await?;
        mirror::catch_up(route).await?;
    }
    let promoted = async {
        if !options.copy {
            consumers::prepare(route).await?;
        }
        promote(route, options).await
    };
    let result = promoted.await;
    if result.is_err()
        && let Err(error) = tidy(route).await
    {
        warn(format!("{}: run undo, because cleaning up has failed: {error:#}", route.stream));
    }
    result
}

/// After a failed switch, leaves no consumer on a copy that is not promoted.
async fn tidy(route: Route<'_>) -> Result<()> {
    if stage::read(route).await?.1 == Stage::Mirrored {
        consumers::discard(route).await?;
    }
    Ok(())
}

/// Goes on with a pause in which an earlier command has ended.
async fn resume(route: Route<'_>, mut options: SwitchOptions) -> Result<()> {
    let origin = route.origin.stream(route.stream).await?;
    let copy = route.target.stream_if_any(route.stream).await?;
    let is_mirrored = copy.is_some_and(|copy| mirror::is_mirror_of(&copy, &origin));
    if is_mirrored && origin.metadata(RESTORED).is_none() {
        options.copy = false;
        return promote(route, options).await;
    }
    // The copy starts again, and publishers need not wait for that.
    cancel(route, Stage::Paused).await?;
    depart(route, options).await
}

async fn promote(route: Route<'_>, options: SwitchOptions) -> Result<()> {
    let pause::Handover { last, pause } = pause::run(route, options).await?;
    say(format!(
        "{}: {} takes its publishes after sequence {last}, with a pause of {} ms",
        route.stream,
        route.target.domain,
        pause.as_millis()
    ));
    Ok(())
}

/// Lets the consumers follow a promotion, and seals the origin.
async fn complete(route: Route<'_>, options: SwitchOptions) -> Result<()> {
    let Route { stream, origin, target } = route;
    let retired = origin.stream(stream).await?;
    let is_restored = retired.metadata(RESTORED).is_some();
    consumers::hold(route, if is_restored { Default::default() } else { options.drain }).await?;
    retired::hand_over(route).await?;
    if config::has_size_limit(&config::own(&retired)?) {
        // Acknowledged messages would displace those that a consumer needs.
        retired::restore_retention(target, stream).await?;
    }
    origin.update(&config::sealed(&retired)).await
}

/// Silences the sealed origin, and says what is left to the operator.
async fn conclude(route: Route<'_>) -> Result<()> {
    let Route { stream, origin, target } = route;
    // Only now, because `reclaim` can still return to an origin that is not sealed.
    handover::run(route).await?;
    consumers::silence(route).await?;
    let links = Links::read(origin).await?;
    say(format!("{stream}: is on {}", target.domain));
    for reader in links.readers(stream) {
        say(format!("{stream}: {reader} copies nothing new until it is on {} too", target.domain));
    }
    say(format!(
        "{stream}: clients of {} reach it only through mappings or the domain {}: update the \
         mappings now, and then run sweep",
        origin.domain, target.domain
    ));
    Ok(())
}

/// Ends a move whose copy is not promoted.
async fn cancel(route: Route<'_>, stage: Stage) -> Result<()> {
    // First, so that no late promotion can give the subjects to both.
    delete_copy(route).await?;
    if stage == Stage::Paused {
        let own = config::own(&route.origin.stream(route.stream).await?)?;
        pause::restore_origin(route, &own).await?;
    } else {
        consumers::release(route).await?;
    }
    say(format!("{}: is on {}, without a copy", route.stream, route.origin.domain));
    Ok(())
}

/// Deletes the target's copy, if there is one and it is not promoted.
async fn delete_copy(route: Route<'_>) -> Result<()> {
    match route.target.stream_if_any(route.stream).await? {
        Some(copy) if copy.metadata(FROM).is_none() => {
            bail!("{} serves it now", route.target.domain)
        }
        // An incomplete restore does not show as a stream, and a deletion ends it.
        _ => mirror::delete(route).await,
    }
}
