//! What a client can see of a stream and its consumers, without times and ids.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use async_nats::Client;
use serde_json::{Value, json};

use super::draw::{SHORT_AGE, SHORT_TTL};
use crate::bed::PATIENCE;

#[derive(Clone, Debug, Default)]
pub(super) struct View {
    pub(super) config: Value,
    pub(super) state: Value,
    pub(super) messages: BTreeMap<u64, Value>,
    /// The info of each consumer.
    pub(super) consumers: BTreeMap<String, Value>,
    /// The position of each consumer before its first delivery.
    starts: BTreeMap<String, u64>,
}

/// Sends a request. A response that is no JSON is null, and a failure looks like an API error.
pub(super) async fn request(
    client: &Client,
    subject: String,
    request: async_nats::Request,
) -> Value {
    match client.send_request(subject, request.timeout(Some(PATIENCE))).await {
        Ok(response) => serde_json::from_slice(&response.payload).unwrap_or_default(),
        Err(error) => json!({"error": {"err_code": error.to_string()}}),
    }
}

/// Sends an API request, and returns the response or its error.
pub(super) async fn api(client: &Client, subject: &str, body: &Value) -> Result<Value, Value> {
    let body = async_nats::Request::new().payload(body.to_string().into());
    let response = request(client, format!("$JS.API.{subject}"), body).await;
    response.get("error").cloned().map_or(Ok(response), Err)
}

pub(super) fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

/// Whether a message matches a filter of the form `*.TOKEN`, or there is no filter.
fn matches(filter: &Value, message: &Value) -> bool {
    let subject = message["subject"].as_str().unwrap_or_default();
    filter.as_str().is_none_or(|filter| subject.ends_with(filter.trim_start_matches('*')))
}

/// Whether a consumer's filters match a message.
fn wants(consumer: &Value, message: &Value) -> bool {
    let config = &consumer["config"];
    let one = std::slice::from_ref(&config["filter_subject"]);
    let filters = config["filter_subjects"].as_array().map_or(one, Vec::as_slice);
    filters.iter().any(|filter| matches(filter, message))
}

fn decode_base64(text: &Value) -> String {
    const DIGITS: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let (mut bytes, mut word, mut bits) = (Vec::new(), 0, 0);
    for digit in text.as_str().unwrap_or_default().chars().filter_map(|digit| DIGITS.find(digit)) {
        (word, bits) = (word << 6 | digit, bits + 6);
        if bits >= 8 {
            bits -= 8;
            bytes.push((word >> bits) as u8);
        }
    }
    String::from_utf8_lossy(&bytes).into()
}

fn message(stored: &Value) -> Value {
    let block = decode_base64(&stored["hdrs"]);
    let headers = block.lines().filter_map(|line| line.split_once(':')).map(|(name, value)| {
        // The last word is the hash of the origin's creation time.
        let source = value.rsplit_once(' ').filter(|_| name == "Nats-Stream-Source");
        (name, source.map_or(value, |(rest, _)| rest).trim())
    });
    let headers: BTreeMap<_, _> = headers.collect();
    json!({"subject": stored["subject"], "headers": headers, "data": decode_base64(&stored["data"])})
}

impl View {
    /// Reads the stream and its consumers again. If only one consumer was used, and consumers do
    /// not affect the stream, it reads only that one.
    pub(super) async fn refresh(
        &mut self,
        client: &Client,
        stream: &str,
        used: Option<&str>,
    ) -> Result<(), Value> {
        let only = used.filter(|_| self.config["retention"] == "limits");
        if only.is_none() {
            self.refresh_messages(client, stream).await?;
        }
        for (name, info) in &mut self.consumers {
            if only.is_none_or(|only| only == name) {
                *info = api(client, &format!("CONSUMER.INFO.{stream}.{name}"), &json!({})).await?;
                info["config"]["metadata"].take();
                let start = self.starts.entry(name.clone()).or_default();
                if info["delivered"]["consumer_seq"] == 0 {
                    *start = number(&info["delivered"]["stream_seq"]);
                }
                // On both systems, only a single replica shows its start as the ack floor.
                if self.config["num_replicas"] == 3 && info["ack_floor"]["stream_seq"] == 0 {
                    info["ack_floor"]["stream_seq"] = (*start).into();
                }
            }
        }
        Ok(())
    }

    /// Reads the stream's state, and the messages that this view lacks.
    async fn refresh_messages(&mut self, client: &Client, stream: &str) -> Result<(), Value> {
        let details = json!({"deleted_details": true});
        let mut info = api(client, &format!("STREAM.INFO.{stream}"), &details).await?;
        (self.config, self.state) = (info["config"].take(), info["state"].take());
        let deleted = self.state["deleted"].as_array().cloned().unwrap_or_default();
        let range = number(&self.state["first_seq"]).max(1)..=number(&self.state["last_seq"]);
        let stored: Vec<_> = range.filter(|sequence| !deleted.contains(&json!(sequence))).collect();
        self.messages.retain(|sequence, _| stored.contains(sequence));
        for sequence in stored {
            if let Entry::Vacant(entry) = self.messages.entry(sequence) {
                let (subject, body) =
                    (format!("STREAM.MSG.GET.{stream}"), json!({"seq": sequence}));
                entry.insert(message(&api(client, &subject, &body).await?["message"]));
            }
        }

        Ok(())
    }

    pub(super) fn last(&self) -> u64 {
        number(&self.state["last_seq"])
    }

    /// The configurations of the stream's mirror or sources.
    pub(super) fn links(&self) -> impl Iterator<Item = &Value> {
        self.config
            .get("mirror")
            .into_iter()
            .chain(self.config["sources"].as_array().into_iter().flatten())
    }

    /// The messages after a sequence that a link to this stream copies.
    pub(super) fn copied_by(&self, link: &Value, after: u64) -> Vec<u64> {
        let filter = link.pointer("/subject_transforms/0/src").unwrap_or(&link["filter_subject"]);
        let messages = self.messages.range((after + 1).max(number(&link["opt_start_seq"]))..);
        messages.filter(|(_, message)| matches(filter, message)).map(|(at, _)| *at).collect()
    }

    /// Whether a message is about to expire.
    pub(super) fn is_expiring(&self) -> bool {
        self.messages.values().any(|message| {
            let ttl = &message["headers"]["Nats-TTL"];
            ttl == SHORT_TTL || (self.config["max_age"] == SHORT_AGE && ttl != "never")
        })
    }

    /// The stored messages after a consumer's position that its filters match.
    pub(super) fn after(&self, consumer: &Value, position: &str) -> Vec<u64> {
        let later = self.messages.range(number(&consumer[position]["stream_seq"]) + 1..);
        later.filter(|(_, message)| wants(consumer, message)).map(|(at, _)| *at).collect()
    }

    /// What must be the same on both systems.
    pub(super) fn compared(
        &self,
        is_real: bool,
        dead_letters: &BTreeMap<String, BTreeSet<u64>>,
    ) -> Value {
        let consumers = self.consumers.iter().map(|(name, info)| {
            // When nats-server moves a position over other sequences depends on its timers.
            let [undelivered, above_floor] =
                ["delivered", "ack_floor"].map(|at| self.after(info, at));
            // nats-server can go on counting messages that a purge or a rollup has removed. It
            // subtracts an expired one twice if an info request races with the removal. jetwake's
            // count must therefore match nats-server's messages, unless the consumer skips some.
            let num_pending = match info["config"]["deliver_policy"] == "last_per_subject" {
                false if is_real => undelivered.len() as u64,
                _ => number(&info["num_pending"]),
            };
            // In nats-server, a purge also moves the ack floor over the dead letters that it leaves.
            let is_live = |at: &&u64| dead_letters.get(name).is_none_or(|dead| !dead.contains(at));
            let compared = json!({ "config": info["config"],
                "deliveries": info["delivered"]["consumer_seq"],
                "after_delivered": undelivered.first(),
                "after_ack_floor": above_floor.iter().find(is_live),
                "num_pending": num_pending,
                "num_ack_pending": info["num_ack_pending"],
                "num_redelivered": info["num_redelivered"],
            });
            (name, compared)
        });
        let mut state = json!({});
        for field in ["messages", "bytes", "num_subjects"] {
            state[field] = self.state[field].clone();
        }
        // A mirror's ends follow the origin's deleted messages at once in jetwake. The first
        // sequence of a stream that never had a message is 0 or 1 in nats-server.
        if self.config["mirror"].is_null() {
            state["first_seq"] = number(&self.state["first_seq"]).max(1).into();
            state["last_seq"] = self.last().into();
        }
        let consumers: BTreeMap<_, _> = consumers.collect();
        json!({"messages": self.messages, "state": state, "consumers": consumers})
    }
}
