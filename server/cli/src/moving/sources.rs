//! The positions of a stream's sources, whose origins have moved ahead of it.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::info::{Config, field, origins, text};
use super::side::PATIENCE;
use super::{Route, config};

/// Lets each source start after what the origin has copied. The target would take the stream that has
/// moved for a new one, and copy it all again.
pub(super) async fn continue_after_origin(route: Route<'_>, promoted: &mut Config) -> Result<()> {
    if origins(promoted).next().is_none() {
        return Ok(());
    }
    let deadline = Instant::now() + PATIENCE;
    let origin = loop {
        let origin = route.origin.stream(route.stream).await?;
        let mut links = origin.sources.iter().chain(&origin.mirror);
        let Some(late) = links.find(|link| link.lag > 0 || link.error.is_some()) else {
            break origin;
        };
        ensure!(Instant::now() < deadline, "it has yet to copy the rest of {}", late.name);
        sleep(Duration::from_millis(50)).await;
    };
    if let Some(sources) = config::saved_sources(&origin)? {
        promoted.insert("sources".into(), sources);
        return Ok(());
    }
    let Some(Value::Array(sources)) = promoted.get_mut("sources") else { return Ok(()) };
    for source in sources.iter_mut().filter_map(Value::as_object_mut) {
        let name = text(source, "name");
        let links = origin.sources.iter().filter(|link| link.name == name);
        let copied = match Vec::from_iter(links)[..] {
            [link] if link.seq > 0 => link.seq,
            // Its origin is retired, and it has no lag.
            _ => route.origin.stream(name).await?.state.last_seq,
        };
        let start = field(source, "opt_start_seq").as_u64().unwrap_or_default().max(copied + 1);
        source.remove("opt_start_time");
        source.insert("opt_start_seq".into(), json!(start));
    }
    Ok(())
}
