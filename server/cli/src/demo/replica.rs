//! The state of a replica, parsed from its node's stream info.

use serde_json::Value;

/// The state that a node reports for its replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct View {
    /// Whether the node has loaded the stream from disk. Until then the other fields are
    /// incomplete.
    pub(super) open: bool,
    /// The number of messages.
    pub(super) messages: u64,
    /// Their total size in bytes.
    pub(super) bytes: u64,
    /// The first sequence.
    pub(super) first: u64,
    /// The last sequence.
    pub(super) last: u64,
    /// The number of deleted sequences between `first` and `last`.
    pub(super) deleted: u64,
    /// The digest of the replica's state.
    pub(super) digest: String,
    /// The stream catchup in progress, or else the most recent one.
    pub(super) catchup: Option<Catchup>,
}

/// A stream catchup, as the follower reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Catchup {
    /// The current phase.
    pub(super) phase: String,
    /// Messages and deleted sequences received.
    pub(super) done: u64,
    /// Sequences still missing.
    pub(super) left: u64,
    /// Bytes received.
    pub(super) bytes: u64,
    /// Milliseconds from the request until completion, or until now.
    pub(super) milliseconds: u64,
}

impl View {
    /// Parses a stream info response.
    pub(super) fn from_json(info: &Value) -> Self {
        let number = |path| info.pointer(path).and_then(Value::as_u64).unwrap_or_default();
        let text = |path| info.pointer(path).and_then(Value::as_str).unwrap_or_default();
        let catchup = info.pointer("/jetwake/catchup").filter(|catchup| catchup.is_object());
        Self {
            open: info.pointer("/jetwake/open").and_then(Value::as_bool).unwrap_or_default(),
            messages: number("/state/messages"),
            bytes: number("/state/bytes"),
            first: number("/state/first_seq"),
            last: number("/state/last_seq"),
            deleted: number("/state/num_deleted"),
            digest: text("/jetwake/digest").to_owned(),
            catchup: catchup.map(|_| Catchup {
                phase: text("/jetwake/catchup/phase").to_owned(),
                done: number("/jetwake/catchup/done"),
                left: number("/jetwake/catchup/left"),
                bytes: number("/jetwake/catchup/bytes"),
                milliseconds: number("/jetwake/catchup/milliseconds"),
            }),
        }
    }

    /// Whether a stream catchup is in progress.
    pub(super) fn is_catching_up(&self) -> bool {
        self.catchup.as_ref().is_some_and(|catchup| catchup.left > 0)
    }

    /// Whether both replicas report the same contents.
    pub(super) fn agrees_with(&self, other: &Self) -> bool {
        let own = |view: &Self| (view.messages, view.bytes, view.first, view.last, view.deleted);
        own(self) == own(other) && !self.digest.is_empty() && self.digest == other.digest
    }
}
