//! What order by key and dead letters hold back, for consumer info, metrics and advisories.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};

use serde::Serialize;

/// Starts the metadata keys that show a backlog. Tools that compare configurations ignore `_nats.`.
pub(crate) const BACKLOG_PREFIX: &str = "_nats.jetwake.";

/// A consumer's deferred messages and dead letters, as its leader knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Backlog {
    /// Messages that wait for earlier ones of their key.
    pub deferred: u64,
    /// Letters that the target has not stored yet.
    pub letters_waiting: u64,
    /// Those of them that the target has refused.
    pub letters_refused: u64,
    /// Letters that the consumer has given up since its creation.
    pub letters_dropped: u64,
    /// The description of the last refusal; empty if no letter is refused.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub letter_error: String,
}

impl Backlog {
    /// Adds the fields that are not zero to the metadata of a response.
    pub(crate) fn add_to(&self, metadata: &mut BTreeMap<String, String>) {
        let counts = [
            ("deferred", self.deferred),
            ("letters_waiting", self.letters_waiting),
            ("letters_refused", self.letters_refused),
            ("letters_dropped", self.letters_dropped),
        ];
        for (name, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
            metadata.insert(format!("{BACKLOG_PREFIX}{name}"), count.to_string());
        }
        if !self.letter_error.is_empty() {
            metadata.insert(format!("{BACKLOG_PREFIX}letter_error"), self.letter_error.clone());
        }
    }
}
