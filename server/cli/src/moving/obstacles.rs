//! What keeps a stream from moving. These checks change nothing.

use anyhow::{Result, bail, ensure};
use jetwake::subject::collide;

use super::config::{PARKED, own};
use super::info::{Config, StreamInfo, field, origins, subjects, text};
use super::links::Links;
use super::stage::{self, Stage};
use super::{Route, consumers, mappings, position};

/// Checks a stream's own options.
pub(super) fn check_config(config: &Config) -> Result<()> {
    ensure!(field(config, "sealed") != true, "it is sealed, so back it up and restore it");
    ensure!(field(config, "allow_msg_counter") != true, "a mirror cannot become a counter stream");
    ensure!(field(config, "allow_msg_schedules") != true, "its schedules would fire on both sides");
    mappings::check(config)?;
    let reserved =
        [format!("{PARKED}.>"), "$JS.API.>".into(), "$JS.*.API.>".into(), "_INBOX.>".into()];
    for subject in subjects(config) {
        if let Some(used) =
            reserved.iter().find(|used| collide(subject.as_bytes(), used.as_bytes()))
        {
            bail!("its subject {subject} overlaps {used}, which the move uses");
        }
    }
    for origin in origins(config) {
        let name = text(origin, "name");
        ensure!(
            field(origin, "external").is_null(),
            "it copies {name} from another domain or account"
        );
        ensure!(field(origin, "consumer").is_null(), "it copies {name} through a named consumer");
    }
    Ok(())
}

/// Checks that the target can position the consumers of a stream that it mirrors.
pub(super) async fn check_consumers(route: Route<'_>) -> Result<()> {
    let consumers = consumers::movable(route.origin, route.stream).await?;
    consumers.iter().try_for_each(|consumer| position::check(route, consumer))
}

/// Checks a stream against its neighbours and the target's streams.
pub(super) async fn check_stream(route: Route<'_>, stream: &StreamInfo) -> Result<()> {
    let config = own(stream)?;
    Links::read(route.origin).await?.check(route.stream)?;
    for side in [route.origin, route.target] {
        ensure!(
            side.level >= 1,
            "{} cannot pause consumers: it needs nats-server 2.11",
            side.domain
        );
    }
    for other in route.target.streams().await?.iter().filter(|other| other.name() != route.stream) {
        for subject in subjects(&config) {
            let overlaps = |taken: &str| collide(subject.as_bytes(), taken.as_bytes());
            if subjects(&other.config).any(overlaps) {
                bail!("{} on {} takes its subject {subject}", other.name(), route.target.domain);
            }
        }
    }
    if text(&config, "retention") != "limits" {
        let consumers = route.origin.consumers(route.stream).await?;
        if let Some(ordered) = consumers.iter().find(|consumer| consumer.is_ordered()) {
            bail!("it keeps messages for the ordered consumer {}: end that first", ordered.name);
        }
    }
    Ok(())
}

/// Checks that the streams which a stream copies have moved ahead of it.
pub(super) async fn check_origins(route: Route<'_>, config: &Config) -> Result<()> {
    for origin in origins(config) {
        let name = text(origin, "name");
        let found = stage::read(Route { stream: name, ..route }).await;
        let (current, stage) = found.map_err(|error| error.context(format!("it copies {name}")))?;
        let is_ahead = stage == Stage::Switched && current.origin.domain == route.origin.domain;
        ensure!(is_ahead, "it copies {name}, so move {name} to {} first", route.target.domain);
    }
    Ok(())
}
