//! Sends the parts of a catchup at the rate of their link, so that they do not overflow its queue.
//!
//! Parts wait here in order. Between them the server sends polls, and the follower's [`Meter`] responds
//! with what has arrived. A follower of release 0.3.0 does not, and then nothing waits.

use alloc::collections::VecDeque;

use bytes::Bytes;

use super::gauge::Gauge;
use super::{Held, Part};
use crate::ids::PeerId;
use crate::time::{Duration, Time};
use crate::wire::resend::{Delivery, Poll, Resend};

/// The bytes that leave before anything is known of the link. A shorter response needs no poll.
pub(crate) const FIRST_FLIGHT: u64 = 16 << 10;
/// With fewer bytes in flight, a part leaves at once. It is also the least distance between two polls.
const MIN_FLIGHT: u64 = 4 << 10;
/// The greatest distance between two polls, and the least time.
const MAX_UNPOLLED: u64 = 256 << 10;
const MIN_POLL_PAUSE: Duration = Duration::from_millis(1);
/// The limits on the parts that leave together.
const BURST_BYTES: u64 = 8 << 10;
const BURST_TIME: Duration = Duration::from_millis(1);
/// The delay of a timer that the sender makes up for.
const MAX_LATENESS: Duration = Duration::from_millis(10);
/// The least time over which a follower averages its arrivals.
const MIN_MEASURED: Duration = Duration::from_millis(10);
/// The requests of a follower that has parts, after which it is known to ignore polls.
const MAX_UNANSWERED: u8 = 3;

/// The parts that wait for one link. The catchup's window bounds them.
#[derive(Debug, Default)]
pub(crate) struct Pacer {
    queue: VecDeque<Part>,
    queued: u64,
    /// The bytes so far that were sent, that a poll has followed, and that a response has confirmed.
    sent: u64,
    polled: Option<u64>,
    confirmed: Option<u64>,
    /// The size of the last part that was sent.
    last: u64,
    owes_poll: bool,
    /// The signs that the follower gets parts, while it has responded to no poll.
    unanswered: u8,
    /// The parts that may still leave before the first response; `None` for a whole first flight.
    blind_parts: Option<u8>,
    /// The time from which the pace allows the next part.
    free_at: Time,
    /// Whether the next part waits only for that.
    is_paced: bool,
    gauge: Gauge,
}

impl Pacer {
    /// A pacer for a repeated request, whose earlier responses may still fill the link. It sends a poll
    /// and this many parts, and then waits for the follower.
    pub(crate) fn cautious(parts: u8) -> Self {
        Self { owes_poll: true, blind_parts: Some(parts), ..Self::default() }
    }

    /// The bytes that wait.
    pub(crate) const fn queued(&self) -> u64 {
        self.queued
    }

    /// The parts that wait.
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// The bytes that the link's rate allows in flight, once that is known.
    pub(crate) fn window(&self) -> Option<u64> {
        let bytes = self.gauge.bytes_in(self.gauge.horizon())?;
        // A poll precedes each large part, so it confirms only the one before.
        Some(bytes.max(FIRST_FLIGHT).saturating_add(self.last))
    }

    pub(crate) fn push(&mut self, part: Part) {
        self.queued += part.bytes();
        self.queue.push_back(part);
        self.owes_poll |= self.polled.is_none() && self.sent + self.queued >= FIRST_FLIGHT;
    }

    /// Takes the next part or poll that may leave now.
    pub(crate) fn pop(&mut self, now: Time) -> Option<Part> {
        let was_paced = core::mem::take(&mut self.is_paced);
        if !was_paced {
            self.free_at = self.free_at.max(now.minus(self.burst()));
        }
        let Some(bytes) = self.queue.front().map(Part::bytes) else {
            self.gauge.note_idle();
            return None;
        };
        if self.owes_poll {
            return Some(self.poll(now));
        }
        if self.confirmed.is_none() && self.unanswered >= MAX_UNANSWERED {
            return self.release();
        }
        let in_flight = self.sent - self.confirmed.unwrap_or(0);
        if in_flight < MIN_FLIGHT {
            self.free_at = self.free_at.min(now);
        }
        self.is_paced = true;
        if self.free_at > now {
            // A poll waits too, because a full queue would drop it.
            return None;
        }
        let unpolled = self.polled.map_or(0, |polled| self.sent - polled);
        // A large part would fill the link's queue, which then drops the first flight's last poll.
        let blind_window = if bytes > FIRST_FLIGHT { MIN_FLIGHT } else { FIRST_FLIGHT };
        if self.blind_parts == Some(0) || in_flight >= self.window().unwrap_or(blind_window) {
            self.is_paced = false;
            return (unpolled > 0).then(|| self.poll(now));
        }
        if unpolled >= self.poll_distance() {
            return Some(self.poll(now));
        }
        self.free_at = self.free_at.max(now.minus(MAX_LATENESS)) + self.gauge.time_for(bytes);
        self.release()
    }

    fn release(&mut self) -> Option<Part> {
        let part = self.queue.pop_front()?;
        self.blind_parts = self.blind_parts.map(|left| left.saturating_sub(1));
        self.last = part.bytes();
        self.queued -= self.last;
        self.sent += self.last;
        Some(part)
    }

    fn poll(&mut self, now: Time) -> Part {
        (self.owes_poll, self.polled) = (false, Some(self.sent));
        let poll = Resend::Poll(Poll { sent: self.sent, time: now.as_nanos() });
        Part { reply: None, payload: poll.to_bytes() }
    }

    /// The bytes between two polls. The first flight has none within it.
    fn poll_distance(&self) -> u64 {
        let pause = (self.gauge.round_trip() / 4).max(MIN_POLL_PAUSE);
        self.gauge.bytes_in(pause).map_or(u64::MAX, |bytes| bytes.clamp(MIN_FLIGHT, MAX_UNPOLLED))
    }

    fn burst(&self) -> Duration {
        self.gauge.time_for(BURST_BYTES).min(BURST_TIME)
    }

    /// The time of the next [`pop`](Self::pop), unless that waits for the follower.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.is_paced.then(|| self.free_at + self.burst())
    }

    /// Takes the follower's response to a poll.
    pub(crate) fn confirm(&mut self, now: Time, delivery: Delivery) {
        let sent = delivery.poll.sent;
        if Some(sent) > self.polled || Some(sent) < self.confirmed {
            return;
        }
        (self.confirmed, self.blind_parts) = (Some(sent), None);
        self.gauge.note(now, delivery, self.sent, self.last);
        // Without a sample yet, the next flight needs a poll that marks its start.
        self.owes_poll |= !self.gauge.is_known() && sent == self.sent;
    }

    /// Notes the follower's ack. If it responded to polls, it would have done so before.
    pub(crate) const fn note_ack(&mut self) {
        if self.polled.is_some() {
            self.unanswered = MAX_UNANSWERED;
        }
    }

    /// Notes the follower's request for lost parts. The last poll or its response may be lost too.
    pub(crate) fn note_request(&mut self, has_heard: bool) {
        if self.polled.is_some() {
            self.owes_poll = true;
            self.unanswered = self.unanswered.saturating_add(has_heard.into());
        }
    }
}

/// Counts what arrives from a [`Pacer`], and responds to its polls.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    received: u64,
    /// The arrival of the first part or poll.
    began: Option<Time>,
    /// The arrival of the last part or of the first poll.
    heard: Option<Time>,
    is_polled: bool,
    longest_pause: Duration,
}

impl Meter {
    /// Notes a part, or a copy of one.
    pub(crate) fn note(&mut self, now: Time, payload: &Bytes) {
        self.received = self.received.saturating_add(payload.len() as u64);
        self.began.get_or_insert(now);
        if let Some(before) = self.heard.replace(now) {
            self.longest_pause = self.longest_pause.max(now.since(before));
        }
    }

    /// Whether the server has sent a poll, and so is serving the request.
    pub(crate) const fn is_polled(&self) -> bool {
        self.is_polled
    }

    /// The bytes that have arrived in this time, on average.
    pub(crate) fn bytes_in(&self, time: Duration) -> u64 {
        let took = self.heard.zip(self.began).map(|(heard, began)| heard.since(began));
        let bytes = u128::from(self.received) * time.as_nanos();
        (bytes / took.unwrap_or_default().max(MIN_MEASURED).as_nanos())
            .try_into()
            .unwrap_or(u64::MAX)
    }

    /// The longest time that a paced part has taken.
    pub(crate) const fn longest_pause(&self) -> Duration {
        if self.is_polled { self.longest_pause } else { Duration::ZERO }
    }

    pub(crate) fn respond(&mut self, now: Time, me: PeerId, poll: Poll) -> Bytes {
        self.began.get_or_insert(now);
        let at = self.heard.get_or_insert(now).as_nanos();
        self.is_polled = true;
        let delivery = Delivery { poll, received: self.received, at, polled_at: now.as_nanos() };
        Resend::Delivered { sender: me, delivery }.to_bytes()
    }
}
