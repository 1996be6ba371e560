//! Delivers the parts of a catchup once and in order, although the transport loses, duplicates and
//! reorders them. The catchups of logs and of streams share it with the links to named consumers.
//!
//! The server keeps each part in [`Unacked`]. The follower's [`Receiver`] holds early parts, and asks for
//! the missing ones. The server follows each response with a marker. Only that marker, and no timeout,
//! makes the follower ask a second time, so a slow link does not fill with copies.

mod receiver;

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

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

/// The parts that a server may have to send again. The catchup's window bounds them.
#[derive(Debug, Default)]
pub(crate) struct Unacked {
    /// Each part with the last position that it covers, ascending.
    parts: VecDeque<(u64, Part)>,
    bytes: u64,
    /// The positions through which parts were released, and sent.
    released: u64,
    sent: u64,
}

impl Unacked {
    /// Keeps the part that covers the positions after the previous one, through `last`.
    pub(crate) fn keep(&mut self, last: u64, part: Part) {
        self.sent = last;
        self.bytes += part.bytes();
        self.parts.push_back((last, part));
    }

    pub(crate) const fn sent(&self) -> u64 {
        self.sent
    }

    /// Forgets the parts that the follower has acknowledged.
    pub(crate) fn release(&mut self, through: u64) {
        while let Some((last, part)) = self.parts.pop_front_if(|(last, _)| *last <= through) {
            self.released = last;
            self.bytes -= part.bytes();
        }
    }

    /// Forgets the oldest parts beyond this many bytes.
    pub(crate) fn shrink_to(&mut self, bytes: u64) {
        while let Some((last, _)) = self.parts.front().filter(|_| self.bytes > bytes) {
            self.release(*last);
        }
    }

    /// The response to a request: the missing parts, and the marker.
    pub(crate) fn respond(&self, echo: Echo, missing: &[Span]) -> Vec<Part> {
        let mut response: Vec<Part> = self.covering(missing).into_iter().cloned().collect();
        response.push(Part { reply: None, payload: self.marker(echo) });
        response
    }

    /// The parts that cover these positions, each at most once.
    pub(crate) fn covering(&self, missing: &[Span]) -> Vec<&Part> {
        let place = |position: u64| self.parts.partition_point(|(last, _)| *last < position);
        let mut found = Vec::new();
        let mut end = 0;
        for span in missing.iter().filter(|span| span.last > self.released) {
            let start = place(span.first).max(end);
            end = (place(span.last) + 1).clamp(start, self.parts.len());
            found.extend(self.parts.range(start..end).map(|(_, part)| part));
        }
        found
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
        for last in [1, 2, 5, 6] {
            unacked
                .keep(last.into(), Part { reply: None, payload: Vec::<u8>::from([last]).into() });
        }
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
