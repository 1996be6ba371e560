//! Carries a named consumer's messages to its link on another node, once and in order.
//!
//! The consumer's node numbers what it sends to each deliver subject, and keeps that in [`Lines`]. The
//! link's [`LineEnd`] restores the order, and asks for lost messages. If either gives up, the link
//! resets its consumer, so no guarantee depends on this module.

use alloc::sync::Arc;

use bytes::Bytes;

use super::external::{FLOW_CONTROL, SILENCE};
use super::link::MAX_QUEUED;
use crate::command::{Command, Destination};
use crate::event::ClientMessage;
use crate::ids::PeerId;
use crate::internal::outbox::Outbox;
use crate::internal::resend::{Capacity, Held, Order, Part, Receiver, Unacked};
use crate::internal::sorted::SortedMap;
use crate::jetstream::link::in_account;
use crate::limits::Limits;
use crate::time::Time;
use crate::wire::control::{Channel, Control, LineMark, Notice};
use crate::wire::resend::{Resend, Span};

/// The limits on a link's early messages. Flow control stops a consumer before them.
const CAPACITY: Capacity = Capacity { bytes: MAX_QUEUED, parts: 1 << 16 };

/// The messages that this node's consumers may have to send again, by deliver subject.
#[derive(Debug, Default)]
pub(in crate::jetstream) struct Lines {
    lines: SortedMap<Bytes, Line>,
    sweep_at: Option<Time>,
}

#[derive(Debug, Default)]
struct Line {
    /// A random number, which tells the line from those of other nodes and earlier starts.
    id: u64,
    unacked: Unacked,
    /// The last position at the previous sweep.
    swept: u64,
    /// The reply subject and the position of the last flow control request.
    request: Option<(Bytes, u64)>,
}

impl Lines {
    /// Sends a consumer's message to the other nodes. `draw` returns a random number.
    pub(in crate::jetstream) fn send(
        &mut self,
        post: &mut Post<'_>,
        message: &ClientMessage,
        draw: impl FnOnce() -> u64,
    ) {
        let new = || Line { id: draw(), ..Line::default() };
        let line = self.lines.entry(message.subject.clone()).or_insert_with(new);
        let position = line.unacked.sent() + 1;
        let payload =
            post.encode(message.clone(), LineMark { line: line.id, position: Some(position) });
        line.unacked.keep(position, Part { reply: None, payload: payload.clone() });
        line.unacked.shrink_to(MAX_QUEUED);
        if message.reply.starts_with(FLOW_CONTROL) {
            line.request = Some((message.reply.clone(), position));
        }
        self.sweep_at.get_or_insert(post.now + SILENCE);
        post.send(Destination::Subscribers, payload);
    }

    /// Notes a message of a link. Its response to flow control shows that it has all earlier messages.
    pub(in crate::jetstream) fn note_response(&mut self, subject: &Bytes) {
        if !subject.starts_with(FLOW_CONTROL) {
            return;
        }
        for line in self.lines.values_mut() {
            if let Some((_, position)) = line.request.take_if(|(reply, _)| reply == subject) {
                line.unacked.release(position);
            }
        }
    }

    /// Responds to a link's request for lost messages.
    pub(super) fn resend(
        &self,
        post: &mut Post<'_>,
        to: PeerId,
        subject: &Bytes,
        id: u64,
        request: &Resend,
    ) {
        let line = self.lines.get(subject).filter(|line| line.id == id);
        let (Some(line), Resend::Request { echo, missing, .. }) = (line, request) else {
            return;
        };
        for part in line.unacked.covering(missing) {
            post.send(Destination::Peers(Arc::from([to])), part.payload);
        }
        post.send_about_line(to, subject, id, line.unacked.marker(*echo));
    }

    pub(super) const fn deadline(&self) -> Option<Time> {
        self.sweep_at
    }

    /// Forgets the messages for which no link waits any longer, and the lines that are silent.
    pub(super) fn sweep(&mut self, now: Time) {
        if self.sweep_at.is_none_or(|at| now < at) {
            return;
        }
        self.lines.retain(|_, line| line.swept < line.unacked.sent());
        for line in self.lines.values_mut() {
            line.unacked.release(line.swept);
            line.swept = line.unacked.sent();
        }
        self.sweep_at = (!self.lines.is_empty()).then_some(now + SILENCE);
    }
}

/// What either end of a line needs of its node.
pub(in crate::jetstream) struct Post<'a> {
    pub(in crate::jetstream) now: Time,
    pub(in crate::jetstream) me: PeerId,
    pub(in crate::jetstream) limits: &'a Limits,
    pub(in crate::jetstream) out: &'a mut Outbox,
}

impl Post<'_> {
    fn encode(&self, message: ClientMessage, mark: LineMark) -> Bytes {
        Control::Line(self.me, in_account(self.out, Notice::Loop(message)), mark).to_bytes()
    }

    fn send(&mut self, to: Destination, payload: Bytes) {
        let subject = Channel::Service.subject(self.me);
        self.out.push(Command::Send { to, subject, reply: None, payload });
    }

    /// Sends an encoded [`Resend`] to the other end of a line.
    fn send_about_line(&mut self, to: PeerId, subject: &Bytes, line: u64, payload: Bytes) {
        let message =
            ClientMessage { subject: subject.clone(), payload, ..ClientMessage::default() };
        let payload = self.encode(message, LineMark { line, position: None });
        self.send(Destination::Peers(Arc::from([to])), payload);
    }
}

/// The place of a message on a line.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub(super) sender: PeerId,
    pub(super) line: u64,
    pub(super) position: u64,
}

/// A link's end of the line on which its consumer has responded.
#[derive(Debug)]
pub(super) struct LineEnd {
    sender: PeerId,
    line: u64,
    receiver: Receiver<ClientMessage>,
    /// The last response to flow control, which may be lost.
    confirmation: Option<ClientMessage>,
}

impl Held for ClientMessage {
    fn bytes(&self) -> u64 {
        self.size() + (self.subject.len() + self.reply.len()) as u64
    }
}

impl LineEnd {
    /// Begins after the response to a request that left at `requested`.
    pub(super) fn after(response: Place, requested: Time, now: Time) -> Self {
        let Place { sender, line, position } = response;
        let mut receiver = Receiver::new(requested, position, None);
        receiver.arrive(now, Span { first: position, last: position });
        Self { sender, line, receiver, confirmation: None }
    }

    pub(super) fn is_on(&self, sender: PeerId, line: u64) -> bool {
        (self.sender, self.line) == (sender, line)
    }

    /// Whether the message at this place was already passed on, or passed over.
    pub(super) fn has_passed(&self, place: Place) -> bool {
        self.is_on(place.sender, place.line) && place.position < self.receiver.next()
    }

    /// Returns the message if its turn has come. [`pop`](Self::pop) returns those that have waited for it.
    pub(super) fn admit(
        &mut self,
        now: Time,
        position: u64,
        message: ClientMessage,
    ) -> Option<ClientMessage> {
        let span = Span { first: position, last: position };
        match self.receiver.arrive(now, span) {
            Order::Next => return Some(message),
            Order::Early => self.receiver.hold(span, message, CAPACITY),
            Order::Duplicate => {}
        }
        None
    }

    pub(super) fn pop(&mut self) -> Option<ClientMessage> {
        self.receiver.pop()
    }

    pub(super) fn note_confirmation(&mut self, response: &ClientMessage) {
        self.confirmation = Some(response.clone());
    }

    /// Handles a marker. Returns the last response to flow control, if the consumer may wait for it.
    pub(super) fn handle_marker(&mut self, now: Time, marker: &Resend) -> Option<ClientMessage> {
        let Resend::Marker { echo, sent } = *marker else { return None };
        let is_idle = self.receiver.handle_marker(now, echo, sent);
        self.confirmation.clone().filter(|_| is_idle)
    }

    /// The time of the next request. Silence is a reason for one only if the link `expects_more`.
    pub(super) fn deadline(&self, expects_more: bool) -> Option<Time> {
        self.receiver.deadline().filter(|_| expects_more || self.receiver.has_gap())
    }

    /// Sends the requests for lost messages that are due.
    pub(super) fn ask(&mut self, post: &mut Post<'_>, subject: &Bytes) {
        for request in self.receiver.poll(post.now, post.me, post.limits) {
            post.send_about_line(self.sender, subject, self.line, request);
        }
    }
}
