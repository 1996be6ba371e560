//! The table of all streams and their stages.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;

use super::info::StreamInfo;
use super::progress::say;
use super::side::Side;
use super::stage::{self, Stage};
use super::{Route, config, obstacles};

pub(super) async fn print(from: &Side, to: &Side) -> Result<()> {
    let (on_from, on_to) = (by_name(from).await?, by_name(to).await?);
    let names: BTreeSet<&String> = on_from.keys().chain(on_to.keys()).collect();
    let width = names.iter().map(|name| name.chars().count()).max().unwrap_or_default();
    for name in names {
        let route = Route { stream: name, origin: from, target: to };
        let line = describe(route, on_from.get(name), on_to.get(name));
        say(format!("{name:width$}  {}", line.unwrap_or_else(|error| format!("{error:#}"))));
    }
    Ok(())
}

async fn by_name(side: &Side) -> Result<BTreeMap<String, StreamInfo>> {
    Ok(side.streams().await?.into_iter().map(|info| (info.name().to_owned(), info)).collect())
}

fn describe(
    route: Route<'_>,
    on_from: Option<&StreamInfo>,
    on_to: Option<&StreamInfo>,
) -> Result<String> {
    let (current, stage) = stage::of(route, on_from, on_to)?;
    let (origin, target) = (&current.origin.domain, &current.target.domain);
    let is_forward = *origin == route.origin.domain;
    let (stream, copy) = if is_forward { (on_from, on_to) } else { (on_to, on_from) };
    Ok(match (stage, stream, copy) {
        (Stage::Settled, Some(stream), _) if is_forward => {
            match (obstacles::check_config(&stream.config), config::why_not_mirrored(stream)) {
                (Err(why), _) => format!("on {origin}, cannot be moved: {why}"),
                (Ok(()), Some(why)) => format!("on {origin}, {why} that its switch copies"),
                (Ok(()), None) => format!("on {origin}"),
            }
        }
        (Stage::Mirrored, Some(stream), Some(copy)) => {
            let lag = stream.state.last_seq.saturating_sub(copy.state.last_seq);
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
