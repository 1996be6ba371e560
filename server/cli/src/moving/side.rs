//! The JetStream API of one domain.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use async_nats::{Client, Request};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::info::{Config, ConsumerInfo, Refusal, StoredMessage, StreamInfo, text};

/// The timeout of one request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The time for which a request is repeated while its group has no leader. It covers an election.
pub(super) const PATIENCE: Duration = Duration::from_secs(15);
const RETRY: Duration = Duration::from_millis(50);

pub(super) struct Side {
    pub(super) client: Client,
    pub(super) domain: String,
    /// The API level: 1 from nats-server 2.11, and 4 from 2.14.
    pub(super) level: u64,
}

impl Side {
    pub(super) async fn find(client: Client, domain: String) -> Result<Self> {
        let mut side = Self { client, domain, level: 0 };
        let account =
            side.request(side.subject("INFO"), Request::new()).await.with_context(|| {
                format!(
                    "no JetStream serves the domain {}: check its name and the leaf connection",
                    side.domain
                )
            })?;
        side.level = account["api"]["level"].as_u64().unwrap_or_default();
        Ok(side)
    }

    /// Whether the command's own server belongs to it.
    pub(super) fn is_connected(&self) -> bool {
        self.client.server_info().domain.as_ref() == Some(&self.domain)
    }

    /// Whether it has `CONSUMER.RESET`.
    pub(super) const fn can_reset(&self) -> bool {
        self.level >= 4
    }

    /// Whether its `CONSUMER.RESET` may have `force`, which only jetwake knows. The command can tell
    /// that only of its own server, which names the version of Go that has built it.
    pub(super) fn may_force_reset(&self) -> bool {
        !self.is_connected() || !self.client.server_info().go.starts_with("go")
    }

    /// The prefix of the API's subjects.
    pub(super) fn prefix(&self) -> String {
        format!("$JS.{}.API", self.domain)
    }

    pub(super) fn subject(&self, operation: &str) -> String {
        format!("{}.{operation}", self.prefix())
    }

    /// Sends one request to any subject. An error response becomes a [`Refusal`], and an empty one `null`.
    pub(super) async fn request(&self, subject: String, request: Request) -> Result<Value> {
        let timeout = request.timeout.unwrap_or(Some(TIMEOUT));
        let reply = self.client.send_request(subject, request.timeout(timeout)).await;
        // The client's error repeats its source in its own text.
        parse(&reply.map_err(|error| anyhow!("{}", error.kind()))?.payload)
    }

    /// Calls the API, and repeats the request while nobody can serve it. So it must be idempotent.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        operation: &str,
        body: &Value,
    ) -> Result<T> {
        let deadline = Instant::now() + PATIENCE;
        let payload = if body.is_null() { String::new() } else { body.to_string() };
        let response = loop {
            let request = Request::new().payload(payload.clone().into());
            match self.request(self.subject(operation), request).await.and_then(from_leader) {
                Err(error) if is_transient(&error) && Instant::now() < deadline => {
                    sleep(RETRY).await
                }
                response => break response,
            }
        };
        let typed = response.and_then(|response| Ok(serde_json::from_value(response)?));
        typed.with_context(|| format!("{operation} on {}", self.domain))
    }

    /// Like [`call`](Self::call), for a response of which only the success matters.
    pub(super) async fn order(&self, operation: &str, body: &Value) -> Result<()> {
        self.call::<Value>(operation, body).await.map(drop)
    }

    pub(super) async fn stream(&self, stream: &str) -> Result<StreamInfo> {
        self.call(&format!("STREAM.INFO.{stream}"), &Value::Null).await
    }

    pub(super) async fn stream_if_any(&self, stream: &str) -> Result<Option<StreamInfo>> {
        unless(Refusal::NO_STREAM, self.stream(stream).await)
    }

    pub(super) async fn update(&self, config: &Config) -> Result<()> {
        self.order(&format!("STREAM.UPDATE.{}", text(config, "name")), &json!(config)).await
    }

    pub(super) async fn delete_stream(&self, stream: &str) -> Result<()> {
        let deleted = self.order(&format!("STREAM.DELETE.{stream}"), &Value::Null).await;
        unless(Refusal::NO_STREAM, deleted).map(drop)
    }

    /// A stream's first message at or after a sequence.
    pub(super) async fn message_from(
        &self,
        stream: &str,
        sequence: u64,
    ) -> Result<Option<StoredMessage>> {
        let request = json!({ "seq": sequence, "next_by_subj": ">" });
        let found = self.call::<Value>(&format!("STREAM.MSG.GET.{stream}"), &request).await;
        let Some(mut found) = unless(Refusal::NO_MESSAGE, found)? else { return Ok(None) };
        Ok(serde_json::from_value(found["message"].take())?)
    }

    pub(super) async fn consumer(&self, stream: &str, name: &str) -> Result<ConsumerInfo> {
        self.call(&format!("CONSUMER.INFO.{stream}.{name}"), &Value::Null).await
    }

    pub(super) async fn delete_consumer(&self, stream: &str, name: &str) -> Result<()> {
        let deleted = self.order(&format!("CONSUMER.DELETE.{stream}.{name}"), &Value::Null).await;
        unless(Refusal::NO_CONSUMER, deleted).map(drop)
    }

    pub(super) async fn streams(&self) -> Result<Vec<StreamInfo>> {
        self.whole_list("STREAM.LIST", "streams").await
    }

    /// The streams, of which some may not respond.
    pub(super) async fn survey(&self) -> Result<List<StreamInfo>> {
        self.list("STREAM.LIST", "streams").await
    }

    pub(super) async fn consumers(&self, stream: &str) -> Result<Vec<ConsumerInfo>> {
        self.whole_list(&format!("CONSUMER.LIST.{stream}"), "consumers").await
    }

    async fn whole_list<T: DeserializeOwned>(&self, operation: &str, key: &str) -> Result<Vec<T>> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let List { items, silent } = self.list(operation, key).await?;
            if silent.is_empty() {
                return Ok(items);
            }
            let (domain, silent) = (&self.domain, silent.join(", "));
            ensure!(
                Instant::now() < deadline,
                "{operation} on {domain}: no response from {silent}"
            );
            sleep(RETRY).await;
        }
    }

    async fn list<T: DeserializeOwned>(&self, operation: &str, key: &str) -> Result<List<T>> {
        let (mut all, mut offset) = (List { items: Vec::new(), silent: Vec::new() }, 0);
        loop {
            let mut page: Config = self.call(operation, &json!({ "offset": offset })).await?;
            all.items.extend(take_array(&mut page, key)?);
            all.silent.extend(take_array(&mut page, "missing")?);
            let count = (all.items.len() + all.silent.len()) as u64;
            if count == offset || page.get("total").and_then(Value::as_u64) <= Some(count) {
                return Ok(all);
            }
            offset = count;
        }
    }
}

pub(super) struct List<T> {
    pub(super) items: Vec<T>,
    /// The names of those whose groups have not responded.
    pub(super) silent: Vec<String>,
}

fn take_array<T: DeserializeOwned>(page: &mut Config, key: &str) -> Result<Vec<T>> {
    let items: Option<Vec<T>> = serde_json::from_value(page.remove(key).unwrap_or_default())?;
    Ok(items.unwrap_or_default())
}

/// Turns the refusal with this code into `None`.
pub(super) fn unless<T>(code: u32, result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if Refusal::code_of(&error) == Some(code) => Ok(None),
        result => result.map(Some),
    }
}

/// Whether a request may succeed later, or may even have taken effect.
pub(super) fn is_transient(error: &anyhow::Error) -> bool {
    matches!(
        Refusal::code_of(error),
        None | Some(Refusal::NOT_AVAILABLE | Refusal::TOO_MANY_REQUESTS)
    )
}

fn parse(payload: &[u8]) -> Result<Value> {
    if payload.is_empty() {
        return Ok(Value::Null);
    }
    let not_json = || format!("unexpected response: {}", String::from_utf8_lossy(payload));
    let response: Value = serde_json::from_slice(payload).with_context(not_json)?;
    match response.get("error") {
        Some(error) => Err(serde_json::from_value::<Refusal>(error.clone())?.into()),
        None => Ok(response),
    }
}

/// Refuses what a group without a leader has reported.
fn from_leader(response: Value) -> Result<Value> {
    let cluster = &response["cluster"];
    let is_replicated = cluster["replicas"].as_array().is_some_and(|replicas| !replicas.is_empty());
    ensure!(!is_replicated || cluster["leader"].is_string(), "it has no leader");
    Ok(response)
}
