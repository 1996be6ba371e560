//! Copies a retired stream with its consumers, by passing its snapshot to a restore on the target.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use async_nats::Request;
use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::info::StreamInfo;
use super::progress::Progress;
use super::side::PATIENCE;
use super::{Route, config};

/// The bytes that the target must unpack in a second, when it completes the stream.
const UNPACK_RATE: u64 = 5_000_000;
/// The status of the message that ends a complete snapshot.
const COMPLETE: u16 = 204;

pub(super) async fn copy(route: Route<'_>, origin: &StreamInfo) -> Result<()> {
    let Route { stream, target, .. } = route;
    let client = &target.client;
    let inbox = client.new_inbox();
    let mut chunks = client.subscribe(inbox.clone()).await?;
    let request = json!({ "deliver_subject": inbox });
    let snapshot: Value = route.origin.call(&format!("STREAM.SNAPSHOT.{stream}"), &request).await?;
    let request = json!({ "config": config::parked(route, origin)?, "state": snapshot["state"] });
    let restore: Value = target.call(&format!("STREAM.RESTORE.{stream}"), &request).await?;
    let upload = restore["deliver_subject"].as_str().context("the restore has no subject")?;
    let mut progress = Progress::new(stream, "copying byte");
    let mut copied = 0;
    loop {
        let chunk = timeout(PATIENCE, chunks.next()).await.ok().flatten();
        let chunk = chunk.context("the snapshot has stopped")?;
        if let Some(status) = chunk.status.filter(|status| status.as_u16() != COMPLETE) {
            bail!("the snapshot has failed: {status} {}", chunk.description.unwrap_or_default());
        }
        let is_end = chunk.payload.is_empty();
        copied += chunk.payload.len() as u64;
        // The publishers wait, so a target that has gone must be noticed soon.
        let unpacking = if is_end { origin.state.bytes / UNPACK_RATE } else { 0 };
        let patience = PATIENCE + Duration::from_secs(unpacking);
        let request = Request::new().payload(chunk.payload).timeout(Some(patience));
        let stored = target.request(upload.to_owned(), request).await;
        stored.with_context(|| format!("the restore on {}", target.domain))?;
        if is_end {
            return Ok(());
        }
        if let Some(reply) = chunk.reply {
            client.publish(reply, Default::default()).await?;
        }
        progress.show(copied, origin.state.bytes);
    }
}
