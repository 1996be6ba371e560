//! Holds the early parts of a catchup, and decides when to ask for the missing ones.

use alloc::vec::Vec;

use bytes::Bytes;

use super::Part;
use crate::ids::PeerId;
use crate::internal::sorted::SortedMap;
use crate::limits::Limits;
use crate::time::{Duration, Time};
use crate::wire::resend::{Echo, Resend, Span};

/// The bounds of the estimated round trip. A sample may include the server's own waiting.
const MIN_ROUND_TRIP: Duration = Duration::from_millis(1);
const MAX_ROUND_TRIP: Duration = Duration::from_secs(1);
/// The longest time between two parts that delays a probe.
const MAX_INTERVAL: Duration = Duration::from_millis(100);
/// The number of times that the pause between probes doubles.
const MAX_DOUBLINGS: u32 = 9;
/// Maximum spans in a request, and the bytes of [`Limits::peer_message`] that each may take.
const MAX_SPANS: u64 = 4096;
const SPAN_BYTES: u64 = 32;
/// A request for few positions goes out twice if this many parts wait for each of them. The copy costs
/// less than the further round trip after a loss.
const HELD_FOR_TWO_REQUESTS: u64 = 16;

/// A part that a [`Receiver`] can hold.
pub(crate) trait Held {
    /// What it counts towards the [`Capacity`].
    fn bytes(&self) -> u64;
}

/// The limits on early parts. Beyond them, the last ones count as lost.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    pub(crate) bytes: u64,
    pub(crate) parts: u64,
}

/// The place of a part among those that have arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Next,
    Early,
    Duplicate,
}

/// A search for missing parts. It waits, because they may only have been overtaken.
#[derive(Clone, Copy, Debug)]
struct Review {
    at: Time,
    through: u64,
}

/// The follower's side of one response.
#[derive(Debug)]
pub(crate) struct Receiver<P = Part> {
    /// The first position that has not been passed on.
    next: u64,
    /// The last position that the server is known to have sent.
    sent: u64,
    /// The position through which every missing part was requested.
    asked: u64,
    /// The early parts by their first position, each with its last.
    early: SortedMap<u64, (u64, P)>,
    early_bytes: u64,
    began: Time,
    /// The arrival of the last new part.
    heard: Option<Time>,
    round_trip: Duration,
    /// The time between the last two parts. A large part may take longer than a round trip.
    interval: Duration,
    /// The review of the positions after `asked`.
    first_review: Option<Review>,
    /// The review of the positions that a marker has followed.
    second_review: Option<Review>,
    /// When the follower last repeated something. The markers of earlier requests do not follow that.
    repeated: Time,
    probe_at: Option<Time>,
    /// The probes since the last new part.
    probes: u32,
}

impl<P: Held> Receiver<P> {
    /// Awaits the parts from position `next` on, which were requested now. With an estimate of the
    /// round trip, it also probes before the first.
    pub(crate) fn new(now: Time, next: u64, round_trip: Option<Duration>) -> Self {
        let mut receiver = Self {
            next,
            sent: 0,
            asked: 0,
            early: SortedMap::new(),
            early_bytes: 0,
            began: now,
            heard: None,
            round_trip: round_trip.unwrap_or(MAX_ROUND_TRIP).max(MIN_ROUND_TRIP),
            interval: Duration::ZERO,
            first_review: None,
            second_review: None,
            repeated: now,
            probe_at: None,
            probes: 0,
        };
        if round_trip.is_some() {
            receiver.schedule_probe(now);
        }
        receiver
    }

    pub(crate) const fn next(&self) -> u64 {
        self.next
    }

    pub(crate) const fn heard(&self) -> Option<Time> {
        self.heard
    }

    pub(crate) const fn round_trip(&self) -> Duration {
        self.round_trip
    }

    /// Whether a part was sent that has not been passed on.
    pub(crate) const fn has_gap(&self) -> bool {
        self.sent >= self.next
    }

    /// Notes a part. The caller processes the next one, and passes an early one to [`hold`](Self::hold).
    pub(crate) fn arrive(&mut self, now: Time, span: Span) -> Order {
        let is_early = span.first > self.next;
        if span.last < self.next || is_early && self.early.contains_key(&span.first) {
            return Order::Duplicate;
        }
        self.hear(now);
        if !is_early {
            self.next = span.last.saturating_add(1);
        }
        self.note_sent(now, span.last);
        if is_early { Order::Early } else { Order::Next }
    }

    /// Notes that new data has arrived.
    pub(crate) fn hear(&mut self, now: Time) {
        match self.heard.replace(now) {
            None => self.round_trip = now.since(self.began).clamp(MIN_ROUND_TRIP, MAX_ROUND_TRIP),
            Some(_) if self.has_gap() => {}
            Some(before) => self.interval = now.since(before).min(MAX_INTERVAL),
        }
        self.probes = 0;
        self.schedule_probe(now);
    }

    /// Notes that the server has sent everything through this position.
    pub(crate) fn note_sent(&mut self, now: Time, through: u64) {
        self.sent = self.sent.max(through);
        if self.has_gap() && self.sent > self.asked {
            let review = self.review(now, self.sent);
            if self.first_review.is_none_or(|it| it.at >= review.at) {
                self.first_review = Some(review);
            }
        }
    }

    pub(crate) fn hold(&mut self, span: Span, part: P, capacity: Capacity) {
        self.early_bytes += part.bytes();
        let replaced = self.early.insert(span.first, (span.last, part));
        assert!(replaced.is_none(), "a duplicate is not held");
        while (self.early_bytes > capacity.bytes || self.early.len() as u64 > capacity.parts)
            && let Some((_, (_, part))) = self.early.pop_last()
        {
            self.early_bytes -= part.bytes();
        }
    }

    /// Takes the next part, if it is held.
    pub(crate) fn pop(&mut self) -> Option<P> {
        let (last, part) = self.early.first_entry().filter(|it| *it.key() <= self.next)?.remove();
        self.early_bytes -= part.bytes();
        self.skip_to(last.saturating_add(1));
        Some(part)
    }

    /// Notes that the follower needs nothing before this position.
    pub(crate) fn skip_to(&mut self, next: u64) {
        self.next = self.next.max(next);
    }

    /// Handles a marker. Returns whether the transfer stands still without a gap, so that the follower's
    /// own last message may be lost.
    pub(crate) fn handle_marker(&mut self, now: Time, echo: Echo, sent: u64) -> bool {
        let requested = Time::from_nanos(echo.time);
        self.round_trip = now.since(requested).clamp(MIN_ROUND_TRIP, self.round_trip);
        self.note_sent(now, sent);
        let asked = echo.asked.min(self.asked);
        if requested >= self.repeated && asked >= self.next && self.second_review.is_none() {
            self.second_review = Some(self.review(now, asked));
        }
        let is_idle = !self.has_gap() && self.heard.max(Some(self.repeated)) < Some(requested);
        if is_idle {
            self.repeated = now;
        }
        is_idle
    }

    /// The time of the next [`poll`](Self::poll).
    pub(crate) fn deadline(&self) -> Option<Time> {
        let reviews = self.first_review.iter().chain(&self.second_review);
        reviews.map(|review| review.at).chain(self.probe_at).min()
    }

    /// Returns the requests that are due.
    pub(crate) fn poll(&mut self, now: Time, me: PeerId, limits: &Limits) -> Vec<Bytes> {
        let max = (limits.peer_message.get() / SPAN_BYTES).clamp(1, MAX_SPANS) as usize;
        let mut missing = Vec::new();
        if let Some(review) = self.second_review.take_if(|it| it.at <= now) {
            self.find_gaps(Span { first: 0, last: review.through }, max, &mut missing);
            self.repeated = now;
        }
        if let Some(review) = self.first_review.take_if(|it| it.at <= now) {
            let span = Span { first: self.asked.saturating_add(1), last: review.through };
            self.find_gaps(span, max, &mut missing);
            // Any gaps that do not fit follow in a second review.
            self.asked = review.through;
            self.note_sent(now, self.sent);
        }
        if missing.is_empty() {
            if self.probe_at.is_none_or(|at| now < at) {
                return Vec::new();
            }
            self.probes = (self.probes + 1).min(MAX_DOUBLINGS);
        }
        self.schedule_probe(now);
        let positions = missing.iter().map(|it| (it.last - it.first).saturating_add(1));
        let few = 1..=self.early.len() as u64 / HELD_FOR_TWO_REQUESTS;
        let copies = if few.contains(&positions.fold(0, u64::saturating_add)) { 2 } else { 1 };
        let echo = Echo { time: now.as_nanos(), asked: self.asked };
        let has_heard = self.heard.is_some();
        alloc::vec![Resend::Request { sender: me, echo, missing, has_heard }.to_bytes(); copies]
    }

    /// Stops asking, until more arrives or [`resume`](Self::resume) is called.
    pub(crate) const fn rest(&mut self) {
        self.first_review = None;
        self.second_review = None;
        self.probe_at = None;
    }

    pub(crate) fn resume(&mut self, now: Time) {
        if self.probe_at.is_none() {
            self.schedule_probe(now);
        }
    }

    fn schedule_probe(&mut self, now: Time) {
        self.probe_at = Some(now + (self.round_trip * (2 << self.probes)).max(self.interval * 2));
    }

    fn review(&self, now: Time, through: u64) -> Review {
        Review { at: now + self.round_trip / 2, through }
    }

    /// Appends the missing spans within `span`, up to a total of `max`.
    fn find_gaps(&self, span: Span, max: usize, missing: &mut Vec<Span>) {
        let mut first = span.first.max(self.next);
        for (start, (last, _)) in self.early.range(first..).take_while(|it| *it.0 <= span.last) {
            if missing.len() >= max {
                return;
            }
            if first < *start {
                missing.push(Span { first, last: start - 1 });
            }
            first = first.max(last.saturating_add(1));
        }
        if first <= span.last && missing.len() < max {
            missing.push(Span { first, last: span.last });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A receiver that has been sent these parts of one byte.
    fn receiver(positions: &[u64], capacity: Capacity) -> Receiver {
        let mut receiver = Receiver::new(Time::ZERO, 1, None);
        for &first in positions {
            let span = Span { first, last: first };
            if receiver.arrive(Time::ZERO, span) == Order::Early {
                receiver.hold(span, Part { reply: None, payload: "x".into() }, capacity);
            }
        }
        receiver
    }

    fn next_request(receiver: &mut Receiver) -> (Echo, Vec<u64>) {
        let (now, me) = (receiver.deadline().unwrap(), PeerId::from_name("n1"));
        let request = Resend::decode(&receiver.poll(now, me, &Limits::default())[0]);
        let Ok(Resend::Request { echo, missing, .. }) = request else { panic!("{request:?}") };
        (echo, missing.iter().flat_map(|it| it.first..=it.last).collect())
    }

    #[test]
    fn only_the_marker_of_the_last_request_repeats_it() {
        let mut receiver = receiver(&[1, 3, 3, 6], Capacity { bytes: 9, parts: 9 });
        let (first, missing) = next_request(&mut receiver);
        assert_eq!(missing, [2, 4, 5]);
        let (probe, missing) = next_request(&mut receiver);
        assert!(missing.is_empty());
        receiver.handle_marker(Time::from_nanos(probe.time), first, 7);
        let (second, missing) = next_request(&mut receiver);
        assert_eq!(missing, [2, 4, 5, 7]);
        receiver.handle_marker(Time::from_nanos(second.time), probe, 7);
        assert!(next_request(&mut receiver).1.is_empty());
    }

    #[test]
    fn the_last_parts_beyond_the_capacity_count_as_lost() {
        for capacity in [Capacity { bytes: 2, parts: 9 }, Capacity { bytes: 9, parts: 2 }] {
            assert_eq!(next_request(&mut receiver(&[5, 3, 4, 2], capacity)).1, [1, 4, 5]);
        }
    }
}
