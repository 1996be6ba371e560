//! The resolver's responses.

use jetwake_auth::internals::PublicKey;
use serde_json::{Value, json};

use super::books::Outcome;
use super::unsaved::Faults;
use crate::LOG;
use crate::shared::Shared;

pub(super) enum Response {
    Text(String),
    Verdict(Verdict),
}

/// The outcome of a push or a deletion, before the directory has it.
pub(super) struct Verdict {
    pub(super) account: Option<String>,
    /// The start of an error's description.
    pub(super) failure: &'static str,
    /// The message for the client, and the accounts that must be stored for it to be true.
    pub(super) outcome: Outcome<(String, Vec<PublicKey>)>,
}

pub(super) fn envelope(shared: &Shared, key: &str, value: Value) -> String {
    json!({ "server": shared.route(|router| router.describe_server()), key: value }).to_string()
}

impl Response {
    /// One response for each line, and an empty one as the last.
    pub(super) fn lines(lines: impl Iterator<Item = String>) -> Vec<Self> {
        lines.chain([String::new()]).map(Self::Text).collect()
    }

    /// Returns the payload, once the directory has been written.
    pub(super) fn conclude(self, shared: &Shared, faults: &Faults) -> String {
        match self {
            Self::Text(text) => text,
            Self::Verdict(verdict) => verdict.report(shared, faults),
        }
    }
}

impl Verdict {
    /// Logs the outcome, and returns the payload. Upstream: `respondToUpdate`.
    fn report(self, shared: &Shared, faults: &Faults) -> String {
        let about =
            self.account.as_ref().map(|name| format!("account {name}: ")).unwrap_or_default();
        let outcome = self.outcome.and_then(|(message, keys)| {
            match keys.iter().find_map(|key| faults.get(key)) {
                Some(why) => {
                    Err(format!("the change applies, but a restart would undo it: {why}").into())
                }
                None => Ok(message),
            }
        });
        let (key, mut fields) = match outcome {
            Ok(message) => {
                tracing::info!(target: LOG, "{about}{message}");
                ("data", json!({ "code": 200, "message": message }))
            }
            Err(why) => {
                let description = format!("{} - {why}", self.failure);
                shared.refused_claims.log(format_args!("{about}{description}"));
                ("error", json!({ "code": 500, "description": description }))
            }
        };
        if let Some(name) = self.account {
            fields["account"] = name.into();
        }
        envelope(shared, key, fields)
    }
}
