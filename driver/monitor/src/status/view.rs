//! `/statusz`: the totals of an overview, its problems, and one page of each table.
//!
//! Invariant: the response does not grow with the number of streams and consumers.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::overview::{Group, Overview};
use super::report::{Figures, Key};
use crate::inspector::About;

/// The rows of a table's page.
const ROWS: usize = 25;
/// The groups that a problem names. The tables have all.
const EXAMPLES: usize = 5;

pub(super) fn select(overview: &Overview, about: &About, options: &Value) -> Value {
    let listed = overview.groups.iter().filter(|it| !it.key.account.is_empty());
    let (streams, consumers): (Vec<_>, Vec<_>) = listed.partition(|it| it.key.consumer.is_none());
    let mut problems = BTreeMap::<_, Vec<_>>::new();
    for group in &overview.groups {
        if let Some(fault) = &group.fault {
            problems.entry((group.state, fault.cause)).or_default().push(group);
        }
    }
    let problems = problems.into_iter().map(|((state, cause), groups)| {
        let examples = &groups[..groups.len().min(EXAMPLES)];
        json!({ "state": state, "cause": cause, "remedy": cause.remedy(), "count": groups.len(), "groups": examples })
    });
    json!({
        "server": about.name, "cluster": about.cluster, "jetstream": !about.disabled,
        "time": overview.time, "age_seconds": overview.at.elapsed().as_secs(),
        "servers": overview.servers, "problems": problems.collect::<Value>(),
        "full_accounts": overview.full_accounts,
        "streams": table("streams", streams, options), "consumers": table("consumers", consumers, options),
    })
}

fn table(name: &str, mut rows: Vec<&Group>, options: &Value) -> Value {
    let option = |key: &str| options[key].as_str().unwrap_or_default();
    let figures = |it: &Group| it.figures.unwrap_or_default();
    let sum =
        |of: fn(Figures) -> u64| rows.iter().map(|it| of(figures(it))).fold(0, u64::saturating_add);
    // Only a leader knows a consumer's lag.
    let knows_lag = rows.is_empty() || rows.iter().any(|it| figures(it).lag.is_some());
    let totals = json!({
        "count": rows.len(), "messages": sum(|it| it.messages), "bytes": sum(|it| it.bytes),
        "lag": knows_lag.then(|| sum(|it| it.lag.unwrap_or(0))), "unacked": sum(|it| it.unacked),
        "rate": rows.iter().filter_map(|it| it.rate).reduce(|sum, rate| sum + rate),
    });
    let wanted = option("filter").trim().to_lowercase();
    rows.retain(|Group { key: Key { account, name, consumer }, .. }| {
        let consumer = consumer.as_deref().unwrap_or_default();
        wanted.is_empty() || format!("{account}/{name}.{consumer}").to_lowercase().contains(&wanted)
    });
    let sort = option(&format!("{name}_sort"));
    rows.sort_by_cached_key(|it| {
        let size = match sort {
            "messages" => figures(it).messages,
            "bytes" => figures(it).bytes,
            "consumers" => it.consumers as u64,
            "lag" => figures(it).lag.unwrap_or(0),
            "unacked" => figures(it).unacked,
            "redelivered" => figures(it).redelivered,
            "rate" => (it.rate.unwrap_or(0.0) * 1000.0) as u64,
            _ => 0,
        };
        (it.state, std::cmp::Reverse(size))
    });
    let last_page = rows.len().saturating_sub(1) / ROWS * ROWS;
    let offset = option(&format!("{name}_offset")).parse().unwrap_or(0).min(last_page);
    let shown = &rows[offset..rows.len().min(offset + ROWS)];
    json!({ "totals": totals, "matching": rows.len(), "offset": offset, "limit": ROWS, "rows": shown })
}
