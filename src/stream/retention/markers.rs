//! Subject delete markers, which notify readers that a subject's last message has expired.
//!
//! In a stream with markers, applying a message never expires others. Each expiry is a log entry: a
//! delete or, for a subject's last message, the marker. The marker rolls up the subject and has its
//! own TTL. It leaves no further marker when it expires.
//!
//! Upstream: `handleRemovalOrSdm` in `server/filestore.go` and `server/sdm.go`.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::ToString;

use bytes::Bytes;

use super::ttl::Ttl;
use crate::context::Context;
use crate::ids::Sequence;
use crate::stream::Stream;
use crate::stream::duration;
use crate::stream::publish::batch::{Origin, Published};
use crate::stream::publish::checks::{Checked, Staged};
use crate::stream::publish::header::{self, Fields};
use crate::stream::publish::header_edit;
use crate::stream::publish::inflight::Flight;
use crate::stream::publish::{Proposal, prepare};
use crate::wire::StreamConfig;

const SECOND: i64 = 1_000_000_000;

/// A stream's marker settings.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::stream) struct Markers {
    /// A marker's TTL in seconds, or `None` if markers are disabled.
    ttl: Option<i64>,
    /// The minimum per-message TTL, in seconds.
    pub(super) min_ttl: i64,
}

/// A subject whose last message has expired, and its newest sequence at that time.
pub(in crate::stream) type Ended = (Bytes, Sequence);

impl Markers {
    pub(in crate::stream) fn of(config: &StreamConfig) -> Self {
        let ttl = Some(config.subject_delete_marker_ttl / SECOND).filter(|ttl| *ttl > 0);
        // With one message per subject, a marker has no later message that it could outlive.
        let min_ttl = ttl.filter(|_| config.max_msgs_per_subject != 1).unwrap_or(0);
        Self { ttl, min_ttl }
    }

    /// Whether the stream leaves markers.
    pub(in crate::stream) const fn enabled(&self) -> bool {
        self.ttl.is_some()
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
}

/// Whether a message is a delete marker or the purge of a key.
pub(in crate::stream) fn is_marker(fields: &Fields<'_>) -> bool {
    fields.marker_reason.is_some() || fields.key_operation == Some(b"PURGE")
}

impl Stream {
    /// Proposes a delete or queues a marker for each of these expired messages, given in order.
    pub(in crate::stream) fn end_with_markers(&mut self, ended: &[Sequence]) {
        let mut ending = BTreeMap::new();
        for sequence in ended {
            if self.contents.index.require(*sequence).is_err() {
                return;
            }
            let Some((subject, messages)) = self.contents.index.subject_of(*sequence) else {
                continue;
            };
            let subject = Bytes::copy_from_slice(subject);
            let before = ending.entry(subject.clone()).or_insert(0);
            *before += 1;
            let last = *before == messages;
            // A counter stream gets no markers, because each of its messages must hold a sum.
            let none =
                self.config.allow_msg_counter || self.contents.lifetimes.is_marker(*sequence);
            if !last || none || !self.takes(&subject) {
                self.propose_end(*sequence);
                continue;
            }
            let newest = self.contents.index.last_of(&subject);
            let (Some(leadership), Some(newest)) = (&mut self.leadership, newest) else { return };
            leadership.ended.push_back((subject, newest));
        }
    }

    /// Whether the subject transform would leave a marker's subject unchanged.
    fn takes(&self, subject: &Bytes) -> bool {
        let stored = self.stored_subject(Staged::NONE, subject);
        stored.is_ok_and(|stored| stored == *subject)
    }

    /// The proposal of the next queued marker. A subject is skipped if it has a newer message,
    /// stored or in flight.
    pub(in crate::stream) fn next_marker(&mut self, context: &Context<'_>) -> Option<Proposal> {
        self.check_leading(context).ok()?;
        loop {
            let leadership = self.leadership.as_mut()?;
            let Some(ttl) = self.contents.lifetimes.markers.ttl else {
                // Markers were disabled. The next expiry step finds these messages again.
                leadership.ended.clear();
                return None;
            };
            let (subject, newest) = leadership.ended.pop_front()?;
            let hash = leadership.hasher.hash(&subject);
            if leadership.is_in_flight(hash)
                || self.contents.index.last_of(&subject) != Some(newest)
            {
                continue;
            }
            let header = Bytes::from(format!(
                "NATS/1.0\r\n{}: MaxAge\r\n{}: {}\r\n{}: sub\r\n\r\n",
                header::MARKER_REASON,
                header::TTL,
                duration::of_seconds(ttl),
                header::ROLLUP,
            ));
            let flight = Flight {
                sequence: leadership.sequence,
                subject: hash,
                bytes: 0,
                // Rejects publishes that expect this subject's last sequence while the marker is in
                // flight.
                expected: Some(hash),
                adds: false,
            };
            let (header, payload, id) = (header, Bytes::new(), Bytes::new());
            let message = Published {
                subject: subject.clone(),
                header: header.clone(),
                payload: payload.clone(),
                origin: Origin::Marker,
            };
            let (stored, expected, sum) = (subject, None, None);
            let checked = Checked { stored, header, payload, id, flight, expected, sum };
            return prepare(context, None, message, checked).ok();
        }
    }
}
