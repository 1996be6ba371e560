//! Subject delete markers, which notify readers that a subject's last message has expired.
//!
//! In a stream with markers, applying a message never expires others. Each expiry is a log entry: a
//! delete or, for a subject's last message, the marker. The marker rolls up the subject and has its
//! own TTL. It leaves no further marker when it expires.
//!
//! Upstream: `handleRemovalOrSdm` in `server/filestore.go` and `server/sdm.go`.

use alloc::format;
use alloc::string::ToString;

use bytes::Bytes;

use super::ttl::Ttl;
use crate::internal::context::Context;
use crate::stream::duration;
use crate::stream::publish::batch::{Origin, Published};
use crate::stream::publish::checks::Checked;
use crate::stream::publish::header::{self, Fields};
use crate::stream::publish::inflight::{Flight, Leadership};
use crate::stream::publish::{Proposal, header_edit, prepare};
use crate::wire::StreamConfig;

const SECOND: i64 = 1_000_000_000;

/// A stream's marker settings.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::stream) struct Markers {
    /// A marker's TTL in seconds, or `None` if markers are disabled.
    ttl: Option<i64>,
    /// The minimum per-message TTL, in seconds.
    pub(super) min_ttl: i64,
    is_sealed: bool,
}

impl Markers {
    pub(in crate::stream) fn of(config: &StreamConfig) -> Self {
        let ttl = Some(config.subject_delete_marker_ttl / SECOND).filter(|ttl| *ttl > 0);
        // With one message per subject, a marker has no later message that it could outlive.
        let min_ttl = ttl.filter(|_| config.max_msgs_per_subject != 1).unwrap_or(0);
        Self { ttl, min_ttl, is_sealed: config.sealed }
    }

    /// Whether the stream leaves markers.
    pub(in crate::stream) const fn enabled(&self) -> bool {
        self.ttl.is_some()
    }

    /// Whether the stream takes a further marker.
    pub(super) const fn may_store(&self) -> bool {
        self.enabled() && !self.is_sealed
    }

    /// Returns the header with its TTL raised to the marker TTL, so that the message cannot expire
    /// before an existing marker. Returns `None` if that is unnecessary or the header would be too
    /// long.
    pub(in crate::stream) fn lengthened(
        &self,
        header: &[u8],
        fields: &Fields<'_>,
    ) -> Option<Bytes> {
        match fields.ttl.map(Ttl::parse)? {
            Ok(Some(Ttl::Seconds(seconds))) if seconds < self.min_ttl => {
                let min_ttl = self.min_ttl.to_string();
                let header = Bytes::copy_from_slice(header);
                let longer = header_edit::set(&header, header::TTL, min_ttl.as_bytes());
                Some(longer).filter(|header| header.len() <= usize::from(u16::MAX))
            }
            _ => None,
        }
    }

    /// The proposal of a marker as the leader's next message.
    pub(super) fn proposal(
        &self,
        context: &Context<'_>,
        leadership: &Leadership,
        subject: Bytes,
    ) -> Option<Proposal> {
        let header = Bytes::from(format!(
            "NATS/1.0\r\n{}: MaxAge\r\n{}: {}\r\n{}: sub\r\n\r\n",
            header::MARKER_REASON,
            header::TTL,
            duration::of_seconds(self.ttl?),
            header::ROLLUP,
        ));
        let (sequence, hash) = (leadership.sequence(), leadership.hash(&subject));
        // `expected` rejects publishes that expect this subject's last sequence meanwhile.
        let flight = Flight {
            sequence,
            subject: hash,
            bytes: 0,
            expected: Some(hash),
            adds: false,
            evicts: 0,
        };
        let (stored, payload, id) = (subject.clone(), Bytes::new(), Bytes::new());
        let origin = Origin::Marker;
        let message = Published { subject, header: header.clone(), payload: Bytes::new(), origin };
        let checked = Checked { stored, header, payload, id, flight, expected: None, sum: None };
        prepare(context, None, message, checked).ok()
    }
}

/// Whether a message is a delete marker or the purge of a key.
pub(in crate::stream) fn is_marker(fields: &Fields<'_>) -> bool {
    fields.marker_reason.is_some() || fields.key_operation == Some(b"PURGE")
}
