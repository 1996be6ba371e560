//! Lets the old side serve a stream whose switch or undo has stopped, without the new side's help.

use anyhow::{Result, bail, ensure};
use async_nats::Request;
use serde_json::{Value, json};

use super::config::{self, FROM, TO};
use super::info::{Config, Refusal, StreamInfo, subjects};
use super::progress::{say, warn};
use super::{Route, consumers, mirror, pause, retired};

/// Why the new side's copy does not respond.
#[derive(PartialEq)]
enum Outage {
    /// No server responds. The copy may have been promoted.
    Cluster,
    /// Only the copy's servers are down, and it has not been promoted.
    Copy,
}

pub(super) async fn run(route: Route<'_>) -> Result<()> {
    let Route { stream, origin: old, target: new } = route;
    let found = old.stream(stream).await?;
    let own = config::own(&found)?;
    let is_retired = found.metadata(TO) == Some(&new.domain) && !found.is_sealed();
    let outage = outage(route, is_retired.then_some(&own)).await?;
    if is_retired {
        pause::restore_origin(route, &own).await?;
        mirror::delete_consumers(route).await?;
        if outage == Outage::Cluster {
            warn(format!(
                "{stream}: {} may have taken its subjects too: make sure that its servers have \
                 stopped, start them without the leaf connection, and delete its copy",
                new.domain
            ));
        }
    } else {
        complete_undo(route, &found).await?;
    }
    say(format!("{stream}: is on {}", old.domain));
    if !retired::is_reached(route).await {
        warn(format!("{stream}: requests do not reach it: remove its mappings, and reload"));
    }
    Ok(())
}

/// Fails if the new side can help, or may be taking the publishes of a stream that is `retired` here.
async fn outage(route: Route<'_>, retired: Option<&Config>) -> Result<Outage> {
    let (new, domain) = (route.target, &route.target.domain);
    let ask = async |operation: &str| new.request(new.subject(operation), Request::new()).await;
    match ask("INFO").await {
        Ok(_) => {}
        // A stream with its own quorum needs no meta leader.
        Err(error) if Refusal::code_of(&error).is_some() && retired.is_some() => {
            return Err(error.context(format!(
                "servers of {domain} run, and may take its publishes: start the others and run \
                 undo, or stop them all"
            )));
        }
        Err(_) => return Ok(Outage::Cluster),
    }
    let copy = ask(&format!("STREAM.INFO.{}", route.stream)).await;
    let is_down = |error: anyhow::Error| {
        matches!(Refusal::code_of(&error), None | Some(Refusal::OFFLINE | Refusal::NOT_AVAILABLE))
    };
    ensure!(copy.is_err_and(is_down), "{domain} responds, so run undo");
    // The meta leader knows the subjects of a stream that is offline.
    if let Some(subject) = retired.and_then(|own| subjects(own).next()) {
        let takers: Value = new.call("STREAM.NAMES", &json!({ "subject": subject })).await?;
        let mut takers = takers["streams"].as_array().into_iter().flatten();
        ensure!(
            !takers.any(|name| name == route.stream),
            "{domain} has promoted its copy, which may have acknowledged messages: start the copy's \
             servers and run undo, or stop all servers of {domain}"
        );
    }
    Ok(Outage::Copy)
}

/// Lets the consumers of a stream that an undo has promoted go on from their positions before the pause.
async fn complete_undo(route: Route<'_>, found: &StreamInfo) -> Result<()> {
    let Route { stream, origin: old, target: new } = route;
    if found.metadata(FROM).or(found.metadata(TO)) == Some(&new.domain) {
        bail!(
            "{0} has the stream, and the copy on {1} may lack acknowledged messages: start {0}, \
             and run undo",
            new.domain,
            old.domain
        );
    }
    let (released, retention) =
        (consumers::release(route).await?, found.metadata(config::RETENTION));
    ensure!(
        released > 0 || retention.is_some(),
        "it is not in a switch to {}, or an undo",
        new.domain
    );
    if config::has_size_limit(&found.config) {
        return retired::restore_retention(old, stream).await;
    }
    if let Some(retention) = retention {
        warn(format!(
            "{stream}: keeps all messages for the consumers that only {0} has: run undo and sweep \
             when {0} is back, or else give it the retention {retention} yourself",
            new.domain
        ));
    }
    Ok(())
}
