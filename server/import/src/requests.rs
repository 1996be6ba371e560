//! The import's requests to JetStream, and the ways in which they fail.

use std::time::Duration;

use serde_json::{Value, json};

use crate::client::Client;
use crate::{ImportError, parse_json, to_json};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer than the time after which a stalled restore or backup fails by itself.
pub(crate) const CHUNK_TIMEOUT: Duration = Duration::from_secs(40);
const STREAM_NOT_FOUND: u64 = 10059;
const CONSUMER_NOT_FOUND: u64 = 10014;

pub(crate) enum Setback {
    /// The job waits for something, and starts again.
    Wait(String),
    Refused {
        code: u64,
        description: String,
    },
    Failed(ImportError),
}

impl<E: Into<ImportError>> From<E> for Setback {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

pub(crate) struct Requests {
    pub(crate) client: Client,
}

impl Requests {
    pub(crate) fn send(
        &mut self,
        subject: &str,
        body: &[u8],
        wait: Duration,
    ) -> Result<Value, Setback> {
        self.client.send(subject, body);
        let silence = || Setback::Wait("JetStream does not respond".into());
        let response = self.client.response(wait)?.ok_or_else(silence)?;
        let response: Value = parse_json(&response).unwrap_or_default();
        let Some(error) = response.get("error") else { return Ok(response) };
        let description = error["description"].as_str().unwrap_or_default();
        let description = description.replace(char::is_control, " ");
        Err(Setback::Refused { code: error["err_code"].as_u64().unwrap_or(0), description })
    }

    pub(crate) fn api(&mut self, call: &str, body: &Value) -> Result<Value, Setback> {
        if call.contains([' ', '\t', '\r', '\n']) {
            return Err(ImportError(format!("{call:?}: a name has white space")).into());
        }
        // A transfer whose response comes too late is abandoned, and the next one is no faster.
        let is_transfer =
            ["STREAM.RESTORE.", "STREAM.SNAPSHOT."].iter().any(|it| call.starts_with(it));
        let wait = if is_transfer { CHUNK_TIMEOUT } else { REQUEST_TIMEOUT };
        self.send(&format!("$JS.API.{call}"), &to_json(body), wait)
    }

    /// The info of a stream or consumer from its leader, if it exists.
    pub(crate) fn info(&mut self, kind: &str, name: &str) -> Result<Option<Value>, Setback> {
        match self.api(&format!("{kind}.INFO.{name}"), &json!({})) {
            Err(Setback::Refused { code: STREAM_NOT_FOUND | CONSUMER_NOT_FOUND, .. }) => Ok(None),
            Ok(info) if info.get("cluster").is_some_and(|it| it["leader"].is_null()) => {
                Err(Setback::Wait(format!("{name:?} has no leader")))
            }
            info => info.map(Some),
        }
    }
}
