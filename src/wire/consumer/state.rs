//! A consumer's delivery and acknowledgement state.
//!
//! Upstream: `ConsumerState` in `server/store.go`. Its JSON form is part of a restored consumer's
//! assignment.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde::{Deserialize, Serialize, Serializer};

use crate::ids::Sequence;
use crate::wire::codec::go_json::is_zero;

/// A consumer's delivery position and its unacknowledged messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsumerState {
    /// The last delivery.
    pub delivered: SequencePair,
    /// The last delivery up to which everything is acknowledged.
    pub ack_floor: SequencePair,
    /// The messages awaiting acknowledgement, by stream sequence.
    #[serde(skip_serializing_if = "is_zero", serialize_with = "by_text")]
    pub pending: BTreeMap<Sequence, Pending>,
    /// Redelivery counts, by stream sequence.
    #[serde(skip_serializing_if = "is_zero", serialize_with = "by_text")]
    pub redelivered: BTreeMap<Sequence, u64>,
}

impl ConsumerState {
    /// Forgets the messages after a stream's `last` sequence.
    pub(crate) fn limit_to(&mut self, last: Sequence) {
        self.delivered.stream = self.delivered.stream.min(last);
        self.ack_floor.stream = self.ack_floor.stream.min(last);
        self.pending.retain(|sequence, _| *sequence <= last);
        self.redelivered.retain(|sequence, _| *sequence <= last);
    }
}

/// The consumer sequence and stream sequence of a delivery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SequencePair {
    /// The consumer sequence.
    #[serde(rename = "consumer_seq")]
    pub consumer: Sequence,
    /// The stream sequence.
    #[serde(rename = "stream_seq")]
    pub stream: Sequence,
}

/// A message awaiting acknowledgement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pending {
    /// The consumer sequence of its delivery.
    #[serde(rename = "Sequence")]
    pub sequence: Sequence,
    /// The delivery time in nanoseconds since the Unix epoch.
    #[serde(rename = "Timestamp")]
    pub timestamp: i64,
}

/// Serializes a map with its keys sorted as strings, as Go does: 10 comes before 9.
fn by_text<S: Serializer, V: Serialize>(
    map: &BTreeMap<Sequence, V>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut entries: Vec<(String, &V)> =
        map.iter().map(|(sequence, value)| (sequence.to_string(), value)).collect();
    entries.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
    serializer.collect_map(entries)
}
