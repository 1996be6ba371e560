//! The table of all streams and their stages.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;

use super::info::StreamInfo;
use super::links::Links;
use super::progress::say;
use super::side::{List, Side};
use super::stage::{self, Stage};
use super::{Route, config};

pub(super) async fn print(from: &Side, to: &Side) -> Result<()> {
    let (on_from, on_to) = (by_name(from).await?, by_name(to).await?);
    let names: BTreeSet<&String> = on_from.keys().chain(on_to.keys()).collect();
    let width = names.iter().map(|name| name.chars().count()).max().unwrap_or_default();
    let links = Links::of(on_from.values().flatten())?;
    for name in names {
        let route = Route { stream: name, origin: from, target: to };
        let line = match (on_from.get(name), on_to.get(name)) {
            (Some(None), _) => Ok(silence(from)),
            (_, Some(None)) => Ok(silence(to)),
            (old, new) => {
                describe(route, &links, old.and_then(Option::as_ref), new.and_then(Option::as_ref))
                    .await
            }
        };
        say(format!("{name:width$}  {}", line.unwrap_or_else(|error| format!("{error:#}"))));
    }
    Ok(())
}

/// A side's streams, with the info of those that respond.
async fn by_name(side: &Side) -> Result<BTreeMap<String, Option<StreamInfo>>> {
    let List { items, silent } = side.survey().await?;
    let responding = items.into_iter().map(|info| (info.name().to_owned(), Some(info)));
    Ok(responding.chain(silent.into_iter().map(|name| (name, None))).collect())
}

fn silence(side: &Side) -> String {
    format!("does not respond on {}: if its switch or undo has failed, repeat that", side.domain)
}

async fn describe(
    route: Route<'_>,
    links: &Links,
    on_from: Option<&StreamInfo>,
    on_to: Option<&StreamInfo>,
) -> Result<String> {
    let (current, stage) = stage::of(route, on_from, on_to)?;
    let (origin, target) = (&current.origin.domain, &current.target.domain);
    let is_forward = *origin == route.origin.domain;
    let (stream, copy) = if is_forward { (on_from, on_to) } else { (on_to, on_from) };
    Ok(match (stage, stream, copy) {
        (Stage::Settled, Some(stream), _) if is_forward => {
            match (links.check(route.stream), config::why_not_mirrored(stream)) {
                (Err(why), _) => format!("on {origin}, cannot be moved: {why:#}"),
                (Ok(()), Some(why)) => format!("on {origin}, {why} that its switch copies"),
                (Ok(()), None) => format!("on {origin}"),
            }
        }
        (Stage::Mirrored, Some(stream), Some(copy)) => {
            // The sequences after the copy's last may all be deleted.
            let next = copy.state.last_seq.saturating_add(1);
            let next = current.origin.message_from(route.stream, next).await?;
            let end = stream.state.last_seq.saturating_add(1);
            let lag = next.map_or(0, |message| end.saturating_sub(message.seq));
            let error = copy.mirror.as_ref().and_then(|mirror| mirror.error.as_ref());
            let error = error.map(|error| format!(": {error}")).unwrap_or_default();
            format!("on {origin}, mirrored to {target} with a lag of {lag}{error}")
        }
        (Stage::Settled | Stage::Mirrored, ..) => format!("on {origin}"),
        (Stage::Paused, ..) => format!("PAUSED between {origin} and {target}: run switch or undo"),
        (Stage::Promoted, ..) => format!("on {target}, WITHOUT ITS CONSUMERS: run switch or undo"),
        (Stage::Switched, ..) => format!("on {target}, with a retired copy on {origin}"),
    })
}
