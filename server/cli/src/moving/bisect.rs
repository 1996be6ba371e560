//! Finds a few deleted messages in a large copy, by counting where a comparison would read them all.

use std::ops::Range;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::Route;
use super::holdings::{self, Sequences};
use super::side::Side;

/// A consumer that delivers nothing. Its reset tells how many messages follow a sequence.
struct Counter<'a> {
    side: &'a Side,
    stream: &'a str,
    name: String,
}

impl<'a> Counter<'a> {
    async fn start(side: &'a Side, stream: &'a str) -> Result<Self> {
        Ok(Self { side, stream, name: holdings::reader(side, stream).await?.name })
    }

    async fn count_from(&self, sequence: u64) -> Result<u64> {
        let reset = format!("CONSUMER.RESET.{}.{}", self.stream, self.name);
        let info: Value = self.side.call(&reset, &json!({ "seq": sequence })).await?;
        info["num_pending"].as_u64().context("a reset names no number of messages")
    }
}

/// The numbers of messages at or after a sequence.
#[derive(Clone, Copy)]
struct Cut {
    sequence: u64,
    on_origin: u64,
    on_copy: u64,
}

/// Sequences in a span that the copy has and the origin has not. It may miss some.
pub(super) async fn surplus(route: Route<'_>, span: Range<u64>) -> Result<Sequences> {
    let (origin, copy) = tokio::try_join!(
        Counter::start(route.origin, route.stream),
        Counter::start(route.target, route.stream)
    )?;
    let cut = async |sequence| -> Result<Cut> {
        let (on_origin, on_copy) =
            tokio::try_join!(origin.count_from(sequence), copy.count_from(sequence))?;
        Ok(Cut { sequence, on_origin, on_copy })
    };
    let mut parts = vec![(cut(span.start).await?, cut(span.end).await?)];
    let mut surplus = Sequences::default();
    while let Some((start, end)) = parts.pop() {
        let on_origin = start.on_origin.saturating_sub(end.on_origin);
        let on_copy = start.on_copy.saturating_sub(end.on_copy);
        let length = end.sequence.saturating_sub(start.sequence);
        if on_origin == 0 && on_copy == length {
            // A counter's replica may lag, so the stream's leader confirms it.
            let next = route.origin.message_from(route.stream, start.sequence).await?;
            if next.is_none_or(|message| message.seq >= end.sequence) {
                surplus.push(start.sequence..end.sequence);
            }
        } else if on_copy > on_origin && length > 1 {
            let middle = cut(start.sequence + length / 2).await?;
            parts.extend([(middle, end), (start, middle)]);
        }
    }
    for Counter { side, stream, name } in [origin, copy] {
        side.delete_consumer(stream, &name).await?;
    }
    Ok(surplus)
}
