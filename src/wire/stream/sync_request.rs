//! A follower's request for a stream catchup.
//!
//! Upstream: `streamSyncRequest` in `server/jetstream_cluster.go`. Four fields are jetwake
//! extensions. They are omitted when unset, and nats-server ignores them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{Index, PeerId, Sequence, Term};
use crate::limits::Limits;
use crate::wire::codec::go_json::{self, Framing, json_encoders};
use crate::wire::codec::newer_fields::{NewerFields, keeps_newer_fields};
use crate::wire::error::WireError;
use crate::wire::peer_text;

/// The format's name in errors.
const FORMAT: &str = "sync_request";
/// A field that the struct lacks, because programs construct it.
const DIGEST_ONLY: &str = "jetwake_digest_only";

/// A request for the messages `first..=last`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct SyncRequest {
    /// The requesting peer.
    #[serde(default, with = "peer_text", skip_serializing_if = "Option::is_none")]
    pub peer: Option<PeerId>,
    /// The first requested sequence.
    #[serde(rename = "first_seq")]
    pub first: Sequence,
    /// The last requested sequence.
    #[serde(rename = "last_seq")]
    pub last: Sequence,
    /// Whether the server may send consecutive deleted messages as one range. Absent before
    /// nats-server 2.10.
    #[serde(default)]
    pub delete_ranges: bool,
    /// The index that the server must have applied before it serves the request. Absent before
    /// nats-server 2.11.
    #[serde(default)]
    pub min_applied: Index,
    /// Whether the server should end the catchup with its state, as a
    /// [`CatchupState`](crate::wire::CatchupState).
    #[serde(default, rename = "jetwake_state", skip_serializing_if = "core::ops::Not::not")]
    pub state: bool,
    /// The peer that should serve the request. Over a NATS server every member receives the
    /// request, but only one may respond.
    #[serde(
        default,
        rename = "jetwake_of",
        with = "peer_text",
        skip_serializing_if = "Option::is_none"
    )]
    pub of: Option<PeerId>,
    /// The term of the record at `min_applied` if that record is known to be committed, or else
    /// zero. A peer that has the same record need not wait for a leader to confirm the commit.
    #[serde(default, rename = "jetwake_term", skip_serializing_if = "go_json::is_zero")]
    pub term: Term,
    /// Unknown fields from newer servers, preserved for re-encoding.
    #[serde(flatten, skip_deserializing)]
    pub newer: NewerFields,
}

keeps_newer_fields!(SyncRequest);

impl SyncRequest {
    /// Asks the server to send the range as if it were deleted, with the digest of its messages.
    pub(crate) fn ask_for_digest_only(&mut self) {
        self.newer.set(DIGEST_ONLY, &true);
    }

    pub(crate) fn is_for_digest_only(&self) -> bool {
        self.newer.iter().any(|field| field == (DIGEST_ONLY, "true"))
    }

    /// Decodes a request. Allocates nothing beyond the result.
    ///
    /// # Errors
    /// [`WireError`] if the document is too long, too deeply nested or malformed, or if `peer` or
    /// `of` is not eight printable ASCII characters. `first > last` is not an error here; the
    /// server handles it.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        go_json::decode(FORMAT, Framing::Bare, bytes, limits)
    }
}

json_encoders!(SyncRequest, Framing::Bare);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Fault;

    #[test]
    fn fields_that_older_servers_do_not_send_are_zero() {
        let bytes = Bytes::from_static(br#"{"peer":"S1abcdef","first_seq":1,"last_seq":100}"#);
        let request = SyncRequest::decode(&bytes, &Limits::default()).expect("valid");
        assert_eq!(request.min_applied, Index::ZERO);
        assert!(!request.delete_ranges && !request.state);
        assert_eq!(request.of, None);
    }

    #[test]
    fn own_fields_stand_behind_those_that_nats_has() {
        let plain =
            r#"{"peer":"S1abcdef","first_seq":3,"last_seq":9,"delete_ranges":true,"min_applied":4"#;
        let request = SyncRequest {
            peer: PeerId::from_wire(*b"S1abcdef"),
            first: Sequence::new(3),
            last: Sequence::new(9),
            delete_ranges: true,
            min_applied: Index::new(4),
            ..SyncRequest::default()
        };
        let asking = SyncRequest {
            state: true,
            of: PeerId::from_wire(*b"S2abcdef"),
            term: Term::new(7),
            ..request.clone()
        };
        let own = r#","jetwake_state":true,"jetwake_of":"S2abcdef","jetwake_term":7}"#;
        for (request, end) in [(request, "}"), (asking, own)] {
            let bytes = Bytes::from(alloc::format!("{plain}{end}"));
            assert_eq!(request.to_bytes(), bytes);
            assert_eq!(SyncRequest::decode(&bytes, &Limits::default()), Ok(request));
        }
    }

    #[test]
    fn a_peer_with_quotes_is_written_as_it_was_read() {
        let bytes = Bytes::from_static(
            br#"{"peer":"a'b\"c\\de","first_seq":1,"last_seq":2,"delete_ranges":false,"min_applied":0}"#,
        );
        let request = SyncRequest::decode(&bytes, &Limits::default()).expect("seven and a quote");
        assert_eq!(request.to_bytes(), bytes);
    }

    #[test]
    fn a_peer_that_cannot_be_one_is_refused() {
        for peer in ["short", "eight\\u0000\\u0000\\u0000", "ninechars", "\u{e4}\u{f6}\u{fc}\u{df}"]
        {
            let text = alloc::format!(r#"{{"peer":"{peer}","first_seq":1,"last_seq":2}}"#);
            let error = SyncRequest::decode(&Bytes::from(text), &Limits::default());
            assert!(matches!(error.map_err(|error| error.fault), Err(Fault::Json(_))), "{peer}");
        }
    }

    #[test]
    fn a_request_without_a_range_is_refused() {
        let bytes = Bytes::from_static(br#"{"peer":"S1abcdef"}"#);
        assert!(SyncRequest::decode(&bytes, &Limits::default()).is_err());
    }
}
