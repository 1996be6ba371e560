//! The JSON stream state in snapshots before nats-server 2.10, for peers that support no other.
//!
//! Upstream: `streamSnapshot` in `server/jetstream_cluster.go`.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{ByteCount, Sequence};
use crate::limits::Limits;
use crate::wire::codec::go_json::{self, Framing, is_zero, json_encoders};
use crate::wire::codec::newer_fields::{NewerFields, keeps_newer_fields};
use crate::wire::error::{Fault, WireError};

/// The format's name in errors.
const FORMAT: &str = "stream_snapshot_legacy";

/// A stream's counts and a list of its interior deletes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct LegacyStreamState {
    /// The number of messages.
    pub messages: u64,
    /// The total size of the messages in bytes.
    pub bytes: ByteCount,
    /// The first sequence.
    #[serde(rename = "first_seq")]
    pub first: Sequence,
    /// The last sequence.
    #[serde(rename = "last_seq")]
    pub last: Sequence,
    /// The number of proposals that were committed and then rejected, which offsets later
    /// sequences.
    #[serde(rename = "clfs")]
    pub failed: u64,
    /// The deleted sequences, listed individually.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub deleted: Vec<Sequence>,
    /// Unknown fields from newer servers, preserved for re-encoding.
    #[serde(flatten, skip_deserializing)]
    pub newer: NewerFields,
}

keeps_newer_fields!(LegacyStreamState);

impl LegacyStreamState {
    /// Decodes a state. Allocates 8 bytes per deleted sequence, plus up to as much spare capacity,
    /// and up to 64 times the length of unknown fields.
    ///
    /// # Errors
    /// [`WireError`] if the document is too long, too deeply nested or malformed, or has more
    /// deleted sequences than [`Limits::deleted`].
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        let document = go_json::open(FORMAT, Framing::Bare, bytes, limits)?;
        // A comma follows every sequence in the list except the last.
        let found = document.iter().filter(|byte| **byte == b',').count() as u64;
        let limit = limits.deleted.saturating_add(FIELDS);
        if found > limit {
            let fault = Fault::TooLarge { limit, found };
            return Err(WireError { format: FORMAT, field: "deleted", offset: 0, fault });
        }
        go_json::parse(FORMAT, Framing::Bare, document)
    }
}

json_encoders!(LegacyStreamState, Framing::Bare);

/// The number of fields in the format.
const FIELDS: u64 = 6;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_deletes_are_refused() {
        let state = LegacyStreamState {
            deleted: (1..100).map(Sequence::new).collect(),
            ..LegacyStreamState::default()
        };
        let bytes = state.to_bytes();
        let limits = Limits { deleted: 99, ..Limits::default() };
        assert_eq!(LegacyStreamState::decode(&bytes, &limits), Ok(state));
        let limits = Limits { deleted: 9, ..Limits::default() };
        let error = LegacyStreamState::decode(&bytes, &limits).map_err(|error| error.fault);
        assert!(matches!(error, Err(Fault::TooLarge { .. })), "{error:?}");
    }
}
