//! The request that finds out whether another JetStream answers on this node's API subjects.

use jetwake::subject::matches;
use jetwake::wire::ApiError;

use super::codec::Dialect;
use super::info::Info;

/// The header of a probe. A jetwake node answers it with "bad request".
const HEADER: &str = "NATS/1.0\r\nJetwake-Probe: 1\r\n\r\n";

/// A request for the account's information.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    /// The prefix of the API's subjects, with its trailing dot.
    pub(super) api: String,
    subject: String,
    /// The subject of the answers.
    pub(super) inbox: String,
}

impl Probe {
    pub(super) fn new(api: String) -> Self {
        let inbox = format!("_INBOX.{:x}", crate::randomness::draw());
        Self { subject: format!("{api}INFO"), api, inbox }
    }

    /// Whether the permissions of a leaf's user allow the request and its answer.
    pub(super) fn is_allowed(&self, info: &Info) -> bool {
        info.export.allows(self.subject.as_bytes()) && info.import.allows(self.inbox.as_bytes())
    }

    /// Whether a subscription that the server reports to a leaf may be that of a JetStream.
    pub(super) fn may_reach(&self, filter: &[u8]) -> bool {
        filter.starts_with(self.api.as_bytes()) && matches(filter, self.subject.as_bytes())
    }

    /// The operations that subscribe to the inbox and send the request.
    pub(super) fn request(&self, dialect: Dialect) -> String {
        let (Self { subject, inbox, .. }, size) = (self, HEADER.len());
        let message = format!("{subject} {inbox} {size} {size}\r\n{HEADER}\r\n");
        match dialect {
            Dialect::Client => format!("SUB {inbox} 0\r\nHPUB {message}"),
            Dialect::Leaf => format!("LS+ {inbox}\r\nHMSG {message}"),
        }
    }

    /// The operation that ends the subscription to the inbox.
    pub(super) fn end(&self, dialect: Dialect) -> String {
        match dialect {
            Dialect::Client => "UNSUB 0\r\n".into(),
            Dialect::Leaf => format!("LS- {}\r\n", self.inbox),
        }
    }

    /// A summary of an answer, if a JetStream that serves the account has sent it.
    pub(super) fn found(answer: &[u8]) -> Option<String> {
        let harmless =
            [ApiError::BAD_REQUEST, ApiError::NOT_ENABLED, ApiError::NOT_ENABLED_FOR_ACCOUNT];
        match crate::client::refusal(answer) {
            // A 503 has no payload.
            _ if answer.is_empty() => None,
            Some(error) if harmless.iter().any(|one| one.is(&error)) => None,
            Some(error) => Some(error.to_string()),
            None => Some("it is enabled".into()),
        }
    }
}

/// Describes another JetStream on the subjects `api`, and the remedy.
pub(super) fn second_jetstream(api: &str, found: &str) -> String {
    format!(
        "another JetStream answers at {api} in this account ({found}), and would create every \
         stream a second time: give jetwake a domain of its own (--domain)"
    )
}
