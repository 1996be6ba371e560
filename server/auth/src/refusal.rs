//! The causes for which a client is refused.

/// Maximum characters of a token's text in a cause.
const MAX_QUOTED: usize = 200;

/// The reason why a client is not admitted. It is for the log: the client never learns it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Refusal(String);

impl Refusal {
    pub(crate) fn new(cause: impl Into<String>) -> Self {
        Self(cause.into())
    }

    /// A cause with text from a token, which is shortened and escaped.
    pub(crate) fn quoting(cause: &str, text: &str) -> Self {
        let start: String = text.chars().take(MAX_QUOTED).collect();
        Self(format!("{cause} {start:?}"))
    }

    /// Names the token in which the cause lies.
    pub(crate) fn within(self, token: &str) -> Self {
        Self(format!("{token}: {}", self.0))
    }
}

/// Refuses unless a condition holds.
pub(crate) fn require(holds: bool, cause: &str) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(Refusal::new(cause)) }
}
