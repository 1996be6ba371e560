//! Delivers the parts of a catchup once and in order, although the transport loses, duplicates and
//! reorders them. The catchups of logs and of streams share it with the links to named consumers.
//!
//! The server keeps each part in [`Unacked`]. The follower's [`Receiver`] holds early parts, and asks for
//! the missing ones. The server follows each response with a marker. Only that marker, and no timeout,
//! makes the follower ask a second time, so a slow link does not fill with copies. The server's [`Pacer`]
//! sends all this at the link's rate.

mod gauge;
mod pacer;
mod receiver;

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

pub(crate) use self::pacer::{FIRST_FLIGHT, Meter, Pacer};
pub(crate) use self::receiver::{Capacity, Held, Order, Receiver};
use crate::subject::Subject;
use crate::wire::resend::{Echo, Resend, Span};

/// One message of a catchup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) reply: Option<Subject>,
    pub(crate) payload: Bytes,
}

impl Held for Part {
    fn bytes(&self) -> u64 {
        self.payload.len() as u64
    }
}

/// Consecutive parts in one buffer, which costs a short message less than a [`Part`] of its own.
#[derive(Debug)]
pub(crate) struct Bundle {
    pub(crate) payloads: Bytes,
    /// At least one, ascending.
    pub(crate) ends: Vec<End>,
    /// The reply subject of the last part. The others have none.
    pub(crate) reply: Option<Subject>,
}

/// The end of a part in a [`Bundle`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct End {
    /// The last position that the part covers.
    pub(crate) position: u64,
    pub(crate) offset: usize,
}

impl Bundle {
    fn last(&self) -> u64 {
        self.ends.last().map_or(0, |end| end.position)
    }

    pub(crate) fn part(&self, number: usize) -> Part {
        let start = number.checked_sub(1).map_or(0, |before| self.ends[before].offset);
        let reply = if number + 1 == self.ends.len() { self.reply.clone() } else { None };
        Part { reply, payload: self.payloads.slice(start..self.ends[number].offset) }
    }
}

/// The parts that a server may have to send again. The catchup's window bounds them.
#[derive(Debug, Default)]
pub(crate) struct Unacked {
    bundles: VecDeque<Bundle>,
    bytes: u64,
    /// The positions through which parts were released, and sent.
    released: u64,
    sent: u64,
}

impl Unacked {
    /// Keeps the part that covers the positions after the previous one, through `last`.
    pub(crate) fn keep(&mut self, last: u64, Part { reply, payload }: Part) {
        let ends = alloc::vec![End { position: last, offset: payload.len() }];
        self.keep_bundle(Bundle { payloads: payload, ends, reply });
    }

    pub(crate) fn keep_bundle(&mut self, bundle: Bundle) {
        self.sent = bundle.last();
        self.bytes += bundle.payloads.len() as u64;
        self.bundles.push_back(bundle);
    }

    pub(crate) const fn sent(&self) -> u64 {
        self.sent
    }

    /// Forgets the bundles that the follower has acknowledged.
    pub(crate) fn release(&mut self, through: u64) {
        while let Some(bundle) = self.bundles.pop_front_if(|it| it.last() <= through) {
            self.released = bundle.last();
            self.bytes -= bundle.payloads.len() as u64;
        }
    }

    /// Forgets the oldest bundles beyond this many bytes.
    pub(crate) fn shrink_to(&mut self, bytes: u64) {
        while let Some(oldest) = self.bundles.front().filter(|_| self.bytes > bytes) {
            self.release(oldest.last());
        }
    }

    /// The response to a request: the missing parts, and the marker.
    fn respond(&self, echo: Echo, missing: &[Span]) -> Vec<Part> {
        let mut response = self.covering(missing);
        response.push(Part { reply: None, payload: self.marker(echo) });
        response
    }

    /// Queues the response to a request. One that repeats a waiting response too often counts as lost.
    pub(crate) fn respond_through(&self, pacer: &mut Pacer, echo: Echo, missing: &[Span]) {
        if pacer.queued() <= self.bytes.saturating_mul(2).saturating_add(FIRST_FLIGHT) {
            self.respond(echo, missing).into_iter().for_each(|part| pacer.push(part));
        }
    }

    /// The parts that cover these positions, each at most once.
    pub(crate) fn covering(&self, missing: &[Span]) -> Vec<Part> {
        let mut found = Vec::new();
        let mut covered = self.released;
        for span in missing {
            covered = covered.max(span.first.saturating_sub(1));
            while covered < span.last
                && let Some((last, part)) = self.part_after(covered)
            {
                covered = last;
                found.push(part);
            }
        }
        found
    }

    /// The first part that covers a later position, with its last one.
    fn part_after(&self, position: u64) -> Option<(u64, Part)> {
        let bundle = self.bundles.get(self.bundles.partition_point(|it| it.last() <= position))?;
        let number = bundle.ends.partition_point(|end| end.position <= position);
        Some((bundle.ends.get(number)?.position, bundle.part(number)))
    }

    pub(crate) fn marker(&self, echo: Echo) -> Bytes {
        Resend::Marker { echo, sent: self.sent }.to_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_has_each_unacknowledged_part_at_most_once() {
        let mut unacked = Unacked::default();
        unacked.keep(1, Part { reply: None, payload: Bytes::from_static(&[1]) });
        unacked.keep(2, Part { reply: None, payload: Bytes::from_static(&[2]) });
        let ends = alloc::vec![End { position: 5, offset: 1 }, End { position: 6, offset: 2 }];
        unacked.keep_bundle(Bundle { payloads: Bytes::from_static(&[5, 6]), ends, reply: None });
        unacked.release(1);
        for (missing, expected) in [
            (&[(1, 1)][..], &[][..]),
            (&[(3, 3), (4, 4)], &[5]),
            (&[(2, 2), (6, 9)], &[2, 6]),
            (&[(0, u64::MAX), (0, u64::MAX)], &[2, 5, 6]),
            (&[(6, 2), (7, 7)], &[]),
        ] {
            let spans: Vec<_> = missing.iter().map(|&(first, last)| Span { first, last }).collect();
            let echo = Echo { time: 1, asked: 2 };
            let mut response = unacked.respond(echo, &spans);
            let marker = Resend::decode(&response.pop().unwrap().payload);
            assert_eq!(marker, Ok(Resend::Marker { echo, sent: 6 }));
            assert!(response.iter().map(|it| &it.payload[0]).eq(expected), "{missing:?}");
        }
        unacked.shrink_to(2);
        let kept = unacked.covering(&[Span { first: 0, last: 9 }]);
        assert!(kept.iter().map(|it| it.payload[0]).eq([5, 6]));
    }
}
