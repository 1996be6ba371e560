//! The sequences at which a stream has messages.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use futures_util::StreamExt;
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::info::{ConsumerInfo, StreamInfo, StreamState};
use super::progress::Progress;
use super::side::{PATIENCE, Side};

/// The number of deleted sequences that a response can list well within the usual `max_payload`.
const MAX_LISTED: u64 = 20_000;
/// The number of messages that a scan requests at a time.
const BATCH: u64 = 2_000;

/// A set of sequences, as ascending ranges.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Sequences(Vec<Range<u64>>);

impl Sequences {
    /// Adds a range above all others.
    pub(super) fn push(&mut self, range: Range<u64>) {
        match self.0.last_mut() {
            _ if range.is_empty() => {}
            Some(last) if last.end == range.start => last.end = range.end,
            _ => self.0.push(range),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = u64> {
        self.0.iter().cloned().flatten()
    }

    pub(super) fn count(&self) -> u64 {
        self.0.iter().map(|range| range.end - range.start).sum()
    }

    pub(super) fn first(&self) -> Option<u64> {
        self.0.first().map(|range| range.start)
    }

    pub(super) fn last(&self) -> Option<u64> {
        self.0.last().map(|range| range.end - 1)
    }

    pub(super) fn within(&self, bounds: Range<u64>) -> Self {
        let mut inside = Self::default();
        for range in &self.0 {
            inside.push(range.start.max(bounds.start)..range.end.min(bounds.end));
        }
        inside
    }

    pub(super) fn without(&self, other: &Self) -> Self {
        let mut rest = Self::default();
        for range in &self.0 {
            let mut start = range.start;
            let reaching = other.0.partition_point(|hole| hole.end <= range.start);
            for hole in other.0[reaching..].iter().take_while(|hole| hole.start < range.end) {
                rest.push(start..hole.start);
                start = hole.end;
            }
            rest.push(start..range.end);
        }
        rest
    }
}

/// What a stream had at one time. Messages may have been removed since, but none added through `last`.
pub(super) struct Holdings {
    pub(super) held: Sequences,
    pub(super) last: u64,
}

pub(super) async fn read(side: &Side, stream: &str) -> Result<Holdings> {
    let mut state = side.stream(stream).await?.state;
    if (1..=MAX_LISTED).contains(&gaps(&state)) {
        let request = json!({ "deleted_details": true });
        state = side.call::<StreamInfo>(&format!("STREAM.INFO.{stream}"), &request).await?.state;
    }
    let held = match listed(&mut state) {
        Some(held) => held,
        None => scan(side, stream, &state).await.context("listing its messages")?,
    };
    Ok(Holdings { held, last: state.last_seq })
}

fn gaps(state: &StreamState) -> u64 {
    let span = state.last_seq.saturating_add(1).saturating_sub(state.first_seq);
    if state.messages == 0 { 0 } else { span.saturating_sub(state.messages) }
}

/// Whether [`read`] takes a time that grows with the stream.
pub(super) fn needs_scan(state: &StreamState) -> bool {
    gaps(state) > MAX_LISTED
}

/// The sequences of a state, if it lists all its gaps.
fn listed(state: &mut StreamState) -> Option<Sequences> {
    let mut held = Sequences::default();
    if state.messages > 0 {
        let mut start = state.first_seq;
        state.deleted.sort_unstable();
        for deleted in &state.deleted {
            held.push(start..*deleted);
            start = start.max(deleted.saturating_add(1));
        }
        held.push(start..state.last_seq.saturating_add(1));
    }
    (held.count() == state.messages).then_some(held)
}

/// Creates a consumer of all messages' headers, which ends by itself.
pub(super) async fn reader(side: &Side, stream: &str) -> Result<ConsumerInfo> {
    // The stream's `consumer_limits` must not supply a `max_ack_pending`, which needs acks.
    let config = json!({
        "deliver_policy": "all", "ack_policy": "none", "headers_only": true, "mem_storage": true,
        "max_ack_pending": -1,
    });
    let request = json!({ "stream_name": stream, "config": config });
    side.call(&format!("CONSUMER.CREATE.{stream}"), &request).await
}

/// Finds the sequences by reading the headers of all messages.
async fn scan(side: &Side, stream: &str, state: &StreamState) -> Result<Sequences> {
    let consumer = reader(side, stream).await?;
    let next = side.subject(&format!("CONSUMER.MSG.NEXT.{stream}.{}", consumer.name));
    let inbox = side.client.new_inbox();
    let mut deliveries = side.client.subscribe(inbox.clone()).await?;
    let mut progress = Progress::new(stream, "listing messages");
    let (mut held, mut count) = (Sequences::default(), 0);
    let mut has_run_dry = false;
    let mut deadline = Instant::now() + PATIENCE;
    while !is_complete(side, stream, &held, state.last_seq, has_run_dry).await? {
        ensure!(Instant::now() < deadline, "{} delivers nothing", side.domain);
        let pull = json!({ "batch": BATCH, "no_wait": true }).to_string();
        side.client.publish_with_reply(next.clone(), inbox.clone(), pull.into()).await?;
        for _ in 0..BATCH {
            let delivery = timeout(PATIENCE, deliveries.next()).await.ok().flatten();
            let reply = delivery.context("no delivery arrives")?.reply;
            // A status has no reply subject, and ends the batch.
            has_run_dry = reply.is_none();
            let Some(reply) = reply else { break };
            let (sequence, number) = sequences_in(&reply).context("a delivery has no sequence")?;
            count += 1;
            // A lost delivery would pass for a deleted message.
            ensure!(number == count && held.last() < Some(sequence), "a delivery was lost");
            held.push(sequence..sequence.saturating_add(1));
            deadline = Instant::now() + PATIENCE;
        }
        progress.show(count, consumer.num_pending);
    }
    side.delete_consumer(stream, &consumer.name).await?;
    Ok(held.within(0..state.last_seq.saturating_add(1)))
}

/// Whether a scan has every message through `last`. The consumer's replica may lag, so the stream's
/// leader confirms an end before `last`.
async fn is_complete(
    side: &Side,
    stream: &str,
    held: &Sequences,
    last: u64,
    has_run_dry: bool,
) -> Result<bool> {
    let seen = held.last().unwrap_or_default();
    if seen >= last || !has_run_dry {
        return Ok(seen >= last);
    }
    Ok(side.message_from(stream, seen + 1).await?.is_none_or(|next| next.seq > last))
}

/// The stream's and the consumer's sequence in an ack subject, with or without a domain.
fn sequences_in(reply: &str) -> Option<(u64, u64)> {
    let tokens: Vec<&str> = reply.split('.').collect();
    let at = if tokens.len() == 9 { 5 } else { 7 };
    Some((tokens.get(at)?.parse().ok()?, tokens.get(at + 1)?.parse().ok()?))
}
