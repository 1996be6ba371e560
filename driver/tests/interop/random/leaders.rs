//! The steps that change only which of jetwake's nodes serves a stream or consumer.

use std::collections::BTreeSet;
use std::time::Duration;

use async_nats::Client;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::view::{View, api};
use crate::bed::PATIENCE;

/// Moves a stream to another of jetwake's nodes, or cancels that at once, and waits until the stream and
/// its consumers each have one replica again.
pub(super) async fn move_stream(
    client: &Client,
    stream: &str,
    view: &View,
    cancel: bool,
) -> Result<(), Value> {
    const NOT_MOVING: u64 = 10129;
    let nothing = &json!({});
    let infos = view.consumers.keys().map(|name| format!("CONSUMER.INFO.{stream}.{name}"));
    let infos: Vec<_> = infos.chain([format!("STREAM.INFO.{stream}")]).collect();
    let before = api(client, &format!("STREAM.INFO.{stream}"), nothing).await?;
    api(client, &format!("ACCOUNT.STREAM.MOVE.$G.{stream}"), nothing).await?;
    if cancel {
        let cancelled =
            api(client, &format!("ACCOUNT.STREAM.CANCEL_MOVE.$G.{stream}"), nothing).await;
        cancelled.err().filter(|error| error["err_code"] != NOT_MOVING).map_or(Ok(()), Err)?;
    }
    let start = Instant::now();
    while start.elapsed() < PATIENCE {
        sleep(Duration::from_millis(200)).await;
        let mut hosts = BTreeSet::new();
        for subject in &infos {
            // A request that arrives while the leader changes may get no response.
            let info = timeout(Duration::from_secs(2), api(client, subject, nothing)).await;
            let info = info.ok().and_then(Result::ok).unwrap_or_default();
            let is_alone = info["cluster"]["replicas"].as_array().is_none_or(Vec::is_empty);
            hosts.insert(info["cluster"]["leader"].as_str().filter(|_| is_alone).map(String::from));
        }
        if let [Some(host)] = Vec::from_iter(&hosts)[..]
            && (cancel || before["cluster"]["leader"] != **host)
        {
            return Ok(());
        }
    }
    Err(json!({"err_code": "the move does not end"}))
}

/// Lets the leader of a stream or consumer step down, and waits for the next.
pub(super) async fn elect(client: &Client, target: &str) -> Result<(), Value> {
    let kind = if target.contains('.') { "CONSUMER" } else { "STREAM" };
    let (info, nothing) = (format!("{kind}.INFO.{target}"), &json!({}));
    let (start, mut before) = (Instant::now(), None);
    while start.elapsed() < PATIENCE {
        let info = timeout(Duration::from_secs(2), api(client, &info, nothing)).await;
        let cluster = info.ok().and_then(Result::ok).unwrap_or_default()["cluster"].take();
        let has_successor =
            cluster["replicas"].as_array().into_iter().flatten().any(|it| it["current"] == true);
        match (cluster["leader"].as_str().filter(|_| has_successor), &before) {
            (Some(leader), None) => {
                api(client, &format!("{kind}.LEADER.STEPDOWN.{target}"), nothing).await?;
                before = Some(leader.to_owned());
            }
            (Some(leader), Some(before)) if leader != before => return Ok(()),
            _ => {}
        }
        sleep(Duration::from_millis(50)).await;
    }
    Err(json!({"err_code": "no other node is elected"}))
}
