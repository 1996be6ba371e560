//! What a stream leaves where the last message of a subject has ended: a marker, by which those who read the
//! subject learn of it.
//!
//! In a stream that leaves markers no message ends by itself when another is applied. Each end is an entry of the
//! log: a delete, or for the last message of its subject the marker, which rolls the subject up and has an end of
//! its own, that leaves none.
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

/// What a stream says of its markers.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::stream) struct Markers {
    /// Seconds that one lives; none where the stream leaves none.
    ttl: Option<i64>,
    /// Seconds that a message with a life of its own lives at least.
    min_ttl: i64,
}

/// The subject whose last message has ended, and its newest message when that was found.
pub(in crate::stream) type Ended = (Bytes, Sequence);

impl Markers {
    pub(in crate::stream) fn of(config: &StreamConfig) -> Self {
        let ttl = Some(config.subject_delete_marker_ttl / SECOND).filter(|ttl| *ttl > 0);
        // With one message a subject, a marker is never among others that it could outlive.
        let min_ttl = ttl.filter(|_| config.max_msgs_per_subject != 1).unwrap_or(0);
        Self { ttl, min_ttl }
    }

    /// Whether the stream leaves any.
    pub(in crate::stream) const fn enabled(&self) -> bool {
        self.ttl.is_some()
    }

    /// A header whose message would end before a marker that is there already does: with the life of that, if
    /// there is room for it.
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

/// Whether a message itself says that its subject has ended, as those do that purge a key.
pub(in crate::stream) fn is_marker(fields: &Fields<'_>) -> bool {
    fields.marker_reason.is_some() || fields.key_operation == Some(b"PURGE")
}

impl Stream {
    /// Proposes the end of these messages, which are in order.
    pub(in crate::stream) fn end_with_markers(&mut self, ended: &[Sequence]) {
        let mut ending = BTreeMap::new();
        for sequence in ended {
            let Some((subject, messages)) = self.contents.index.subject_of(*sequence) else {
                continue;
            };
            let subject = Bytes::copy_from_slice(subject);
            let before = ending.entry(subject.clone()).or_insert(0);
            *before += 1;
            let last = *before == messages;
            // A counter has no message that says no sum.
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

    /// Whether a marker on this subject would be stored under it.
    fn takes(&self, subject: &Bytes) -> bool {
        let stored = self.stored_subject(&Staged::default(), subject);
        stored.is_ok_and(|stored| stored == *subject)
    }

    /// The marker of the next subject that still has none. With another message on its way there, the last one is
    /// no longer the last.
    pub(in crate::stream) fn next_marker(&mut self, context: &Context<'_>) -> Option<Proposal> {
        self.check_leading(context).ok()?;
        loop {
            let leadership = self.leadership.as_mut()?;
            let Some(ttl) = self.contents.lifetimes.markers.ttl else {
                // It leaves none any more: what has ended is found again.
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
                // Whoever expects the last sequence there has to wait.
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
