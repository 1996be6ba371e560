//! `jetwake move`: moves running streams between two JetStream domains that a leaf connection joins.
//!
//! `mirror.rs` keeps a copy of a stream up to date, `pause.rs` hands the subjects over to it,
//! `handover.rs` lets the consumers follow, and `switch.rs` orders these steps. `snapshot.rs` copies
//! what cannot be mirrored, and `retired.rs` clears what is left. The only state is in the streams:
//! `stage.rs` reads it, so every command can be killed and repeated. The way back is the same move
//! with the sides exchanged.

mod bisect;
mod config;
mod connection;
mod consumers;
mod handover;
mod hold;
mod holdings;
mod info;
mod links;
mod mappings;
mod mirror;
mod obstacles;
mod pause;
mod position;
mod progress;
mod reclaim;
mod reconcile;
mod retired;
mod side;
mod signals;
mod snapshot;
mod sources;
mod stage;
mod status;
mod switch;

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use async_nats::{Client, Event, ServerError};

use crate::nats_client;
use crate::transport::nats::NatsAccess;
use progress::{say, warn};
use side::Side;
use stage::Stage;

/// How streams are switched.
#[derive(Clone, Copy)]
pub(crate) struct SwitchOptions {
    /// The time after which a mirrored stream's pause is given up.
    pub(crate) max_pause: Duration,
    /// The time that paused consumers get for their pending acks.
    pub(crate) drain: Duration,
    /// Whether to copy the stream in the pause, even if it can be mirrored.
    pub(crate) copy: bool,
}

/// How a retired copy is deleted.
#[derive(Clone, Copy)]
pub(crate) struct FinishOptions {
    /// Whether the pulls that wait there may get an error.
    pub(crate) may_end_pulls: bool,
    /// Whether requests without a domain must reach the stream first.
    pub(crate) needs_mappings: bool,
}

/// One stream, and the direction in which it moves.
#[derive(Clone, Copy)]
struct Route<'a> {
    stream: &'a str,
    origin: &'a Side,
    target: &'a Side,
}

impl Route<'_> {
    const fn reversed(self) -> Self {
        Self { stream: self.stream, origin: self.target, target: self.origin }
    }
}

/// The two sides of a move.
pub(crate) struct Move {
    from: Side,
    to: Side,
}

impl Move {
    /// Connects, and checks that both domains respond.
    pub(crate) async fn connect(access: &NatsAccess, from: String, to: String) -> Result<Self> {
        let client = connect(access, &from, &to).await?;
        Ok(Self {
            from: Side::find(client.clone(), from).await?,
            to: Side::find(client, to).await?,
        })
    }

    const fn route<'a>(&'a self, stream: &'a str) -> Route<'a> {
        Route { stream, origin: &self.from, target: &self.to }
    }

    /// Prints where each stream is.
    pub(crate) async fn status(&self) -> Result<()> {
        connection::warn_of_permissions(&self.to).await;
        status::print(&self.from, &self.to).await
    }

    /// Prints the subject mappings that let the old side's clients reach the streams that have moved.
    pub(crate) async fn mappings(&self) -> Result<()> {
        mappings::print(&self.from, &self.to).await
    }

    /// Checks that the mappings are in effect, and sends the clients of all retired copies on.
    pub(crate) async fn sweep(&self) -> Result<()> {
        let new = self.to.streams().await?;
        let mut failed = Vec::new();
        for old in self.from.streams().await? {
            let Some(new) = new.iter().find(|new| new.name() == old.name()) else { continue };
            let swept = match stage::of(self.route(old.name()), Some(&old), Some(new)) {
                Ok((current, Stage::Switched)) => retired::sweep(current).await,
                Ok((_, Stage::Paused | Stage::Promoted)) => {
                    Err(anyhow!("its switch or undo has not ended: run one of them"))
                }
                other => other.map(drop),
            };
            if let Err(error) = swept {
                warn(format!("{}: {error:#}", old.name()));
                failed.push(old.name().to_owned());
            }
        }
        ensure!(failed.is_empty(), "not swept: {}", failed.join(", "));
        Ok(())
    }

    /// Mirrors these streams, or else all, and waits until the mirrors have caught up. A stream that
    /// fails does not hold up the others.
    pub(crate) async fn mirror(&self, mut streams: Vec<String>) -> Result<()> {
        connection::warn_of_permissions(&self.to).await;
        connection::check_payload(&self.to).await?;
        if streams.is_empty() {
            streams.extend(self.from.streams().await?.iter().map(|info| info.name().to_owned()));
        }
        let mut failed = Vec::new();
        for stream in streams {
            if let Err(error) = mirror_one(self.route(&stream)).await {
                warn(format!("{stream}: {error:#}"));
                failed.push(stream);
            }
        }
        ensure!(failed.is_empty(), "not mirrored: {}", failed.join(", "));
        Ok(())
    }

    /// Lets the new side serve a stream.
    pub(crate) async fn switch(&self, stream: &str, options: SwitchOptions) -> Result<()> {
        connection::warn_of_permissions(&self.to).await;
        switch::bring(self.route(stream), options).await.context(stream.to_owned())
    }

    /// Lets the old side serve a stream, wherever its move has got to.
    pub(crate) async fn undo(&self, stream: &str, options: SwitchOptions) -> Result<()> {
        switch::bring(self.route(stream).reversed(), options).await.context(stream.to_owned())
    }

    /// Deletes a stream's retired copy, on whichever side it is.
    pub(crate) async fn finish(&self, stream: &str, options: FinishOptions) -> Result<()> {
        finish_one(self.route(stream), options).await.context(stream.to_owned())
    }
}

async fn connect(access: &NatsAccess, from: &str, to: &str) -> Result<Client> {
    // A request that is not permitted only times out, so this is the sole sign of the cause.
    let on_event = |event: &Event| {
        if let Event::ServerError(ServerError::Other(why)) = event {
            warn(why);
        }
    };
    let client = nats_client::connect(access, "jetwake move", on_event).await?;
    // Only the old servers show their limits and their mappings.
    let is_on_new = client.server_info().domain.as_deref() == Some(to);
    ensure!(!is_on_new, "this is a server of {to}: connect to a server of {from}");
    Ok(client)
}

/// Ends a stream's switch or undo while the new side, or its copy there, is down.
pub(crate) async fn reclaim(
    access: &NatsAccess,
    from: String,
    to: String,
    stream: &str,
) -> Result<()> {
    let client = connect(access, &from, &to).await?;
    let origin = Side::find(client.clone(), from).await?;
    let target = Side { client, domain: to, level: 0 };
    let route = Route { stream, origin: &origin, target: &target };
    reclaim::run(route).await.context(stream.to_owned())
}

async fn mirror_one(route: Route<'_>) -> Result<()> {
    let (current, stage) = stage::read(route).await?;
    let (stream, serving) = (route.stream, &current.origin.domain);
    let is_forward = *serving == route.origin.domain;
    match (is_forward, stage) {
        (true, Stage::Settled | Stage::Mirrored) | (false, Stage::Switched) => {}
        (true, Stage::Switched) | (false, Stage::Settled) => {
            say(format!("{stream}: is on {} already", route.target.domain));
            return Ok(());
        }
        _ => anyhow::bail!("a switch or undo is under way: run one of them to end it"),
    }
    let origin = route.origin.stream(stream).await?;
    obstacles::check_stream(route, &origin).await?;
    if let Some(why) = config::why_not_mirrored(&origin) {
        say(format!("{stream}: is {why}, so its switch copies it"));
        return Ok(());
    }
    if stage == Stage::Switched {
        retired::delete(current, false).await?;
    }
    mirror::start(route, &origin).await?;
    let last = mirror::catch_up(route).await?;
    say(format!("{stream}: {} mirrors it, and has reached sequence {last}", route.target.domain));
    Ok(())
}

async fn finish_one(route: Route<'_>, options: FinishOptions) -> Result<()> {
    let (current, stage) = stage::read(route).await?;
    let is_moved = current.origin.domain == route.target.domain;
    match stage {
        Stage::Switched => {
            if options.needs_mappings {
                // Otherwise an application that declares its stream would create a second one.
                let forwarded = retired::await_mappings(current).await;
                forwarded.map_err(|error| anyhow!("{error}, or pass --unmapped"))?;
            }
            retired::delete(current, options.may_end_pulls).await
        }
        Stage::Settled if is_moved => {
            say(format!("{}: has no retired copy", route.stream));
            retired::restore_retention(route.target, route.stream).await
        }
        _ => anyhow::bail!("it has no retired copy: switch it first"),
    }
}
