//! Applications that use a stream while it moves.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use async_nats::{Client, HeaderMap, Message, Request, RequestErrorKind};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::StreamExt;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::sides::Api;
use crate::support::PATIENCE;

/// The time for which a publisher waits for a response, as Go's client does.
const SILENCE: Duration = Duration::from_secs(5);

/// Publishes a message, and returns its acknowledgement. It is sent again after "no responders", and
/// after the silence of a publish that was between two servers when the stream gave up its subject.
pub(super) async fn publish(
    client: &Client,
    subject: &str,
    id: Option<&str>,
    payload: &str,
) -> Value {
    let mut headers = HeaderMap::new();
    if let Some(id) = id {
        headers.insert("Nats-Msg-Id", id);
    }
    let start = Instant::now();
    loop {
        let request = Request::new().headers(headers.clone()).payload(payload.to_owned().into());
        match client.send_request(subject.to_owned(), request.timeout(Some(SILENCE))).await {
            Err(error) if error.kind() != RequestErrorKind::Other && start.elapsed() < PATIENCE => {
                sleep(Duration::from_millis(2)).await;
            }
            reply => {
                let ack: Value =
                    serde_json::from_slice(&reply.expect("an ack").payload).expect("JSON");
                assert!(ack["error"].is_null(), "{ack}");
                return ack;
            }
        }
    }
}

/// Publishes so many messages, and returns the last sequence.
pub(super) async fn fill(client: &Client, subject: &str, count: usize) -> u64 {
    let mut ack = Value::Null;
    for _ in 0..count {
        ack = publish(client, subject, None, "filler").await;
    }
    ack["seq"].as_u64().expect("a sequence")
}

/// What publishers have had acknowledged.
#[derive(Default)]
pub(super) struct Ledger {
    payloads: BTreeMap<u64, String>,
}

impl Ledger {
    /// Lets four publishers without message ids work before, during and after a step. Returns its
    /// result, and prints the longest time that each of them has waited for an ack.
    pub(super) async fn during<T>(
        &mut self,
        client: &Client,
        subject: &str,
        step: impl Future<Output = T>,
    ) -> T {
        let (is_done, round) = (Cell::new(false), self.payloads.len());
        let publisher = async |publisher: usize| {
            let (mut acked, mut longest) = (Vec::new(), Duration::ZERO);
            loop {
                let (is_last, start) = (is_done.get(), Instant::now());
                let payload = format!("{round} {publisher} {}", acked.len());
                let ack = publish(client, subject, None, &payload).await;
                longest = longest.max(start.elapsed());
                acked.push((ack["seq"].as_u64().expect("a sequence"), payload));
                if is_last {
                    return (acked, longest);
                }
                sleep(Duration::from_millis(5)).await;
            }
        };
        let step = async {
            let result = step.await;
            is_done.set(true);
            result
        };
        let (publishers, result) = tokio::join!(join_all((0..4).map(publisher)), step);
        let longest = Vec::from_iter(publishers.iter().map(|(_, longest)| longest.as_millis()));
        println!("longest waits for an ack: {longest:?} ms");
        for (sequence, payload) in publishers.into_iter().flat_map(|(acked, _)| acked) {
            assert_eq!(self.payloads.insert(sequence, payload), None, "two acks name {sequence}");
        }
        result
    }

    /// Checks that a stream has exactly the acknowledged messages, each at its sequence.
    pub(super) async fn assert_stored(&self, api: &Api, stream: &str) {
        let (last, messages) = api.contents(stream).await;
        let entry = |message: &Value| {
            let payload = BASE64_STANDARD.decode(message["data"].as_str().expect("a payload"));
            let payload = String::from_utf8(payload.expect("base64")).expect("text");
            (message["seq"].as_u64().expect("a sequence"), payload)
        };
        assert_eq!(BTreeMap::from_iter(messages.iter().map(entry)), self.payloads);
        assert_eq!(last, self.payloads.len() as u64);
    }
}

/// The stream sequence of a delivery.
pub(super) fn sequence(delivery: &Message) -> u64 {
    let reply = delivery.reply.as_ref().expect("an ack subject");
    reply.rsplit('.').nth(3).and_then(|token| token.parse().ok()).expect("a sequence")
}

/// Pulls exactly so many messages, without a domain.
pub(super) async fn pull(
    client: &Client,
    stream: &str,
    consumer: &str,
    count: usize,
) -> Vec<Message> {
    let inbox = client.new_inbox();
    let deliveries = client.subscribe(inbox.clone()).await.expect("a subscription");
    let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}");
    let request = json!({ "batch": count }).to_string();
    client.publish_with_reply(subject, inbox, request.into()).await.expect("a pull");
    timeout(PATIENCE, deliveries.take(count).collect()).await.expect(consumer)
}

pub(super) async fn ack(client: &Client, delivery: &Message) {
    let subject = delivery.reply.clone().expect("an ack subject");
    client.request(subject, "+ACK".into()).await.expect("a confirmation");
}

/// Pulls and acknowledges so many messages, and returns their sequences.
pub(super) async fn consume(
    client: &Client,
    stream: &str,
    consumer: &str,
    count: usize,
) -> Vec<u64> {
    let deliveries = pull(client, stream, consumer, count).await;
    for delivery in &deliveries {
        ack(client, delivery).await;
    }
    deliveries.iter().map(sequence).collect()
}
