//! Sends a sync request, and passes the messages of its response on once and in order.
//!
//! A server that sends lost messages again uses the token of the follower's inbox in its ack subjects.
//! No other server subscribes to those, so none sees a request for lost messages.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::canary::inject_bug;
use crate::command::{Command, Destination};
use crate::ids::{PeerId, Sequence};
use crate::internal::resend::{Capacity, Meter, Order, Part, Receiver};
use crate::limits::Limits;
use crate::stream::turn::Turn;
use crate::subject::{self, Kind, Subject, Token};
use crate::time::{Duration, Time};
use crate::wire::resend::{Resend, Span};
use crate::wire::{CatchupNote, CatchupState, DeleteRange, Op, StreamMessageView, SyncRequest};

/// The least round trips of silence after which a gap ends the response.
const GAP_ROUND_TRIPS: u32 = 8;
/// The same in multiples of the longest time that a message has taken.
const GAP_PAUSES: u32 = 4;
/// The divisor of `catchup_retry` for that silence, if the server sends nothing again.
const WITHOUT_RESENDS: u32 = 20;
/// The divisor of the heartbeat interval for the round trip, until a response shows it.
const ROUND_TRIPS_PER_HEARTBEAT: u32 = 20;
/// Maximum characters of a server's reason that a follower keeps.
const MAX_REASON: usize = 256;

/// A server that is known to send lost messages again, and to ignore a repeated request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    server: PeerId,
    round_trip: Duration,
}

/// The meaning of a message on the inbox.
#[derive(Debug)]
pub(crate) enum Arrival {
    /// The next message, or one that belongs nowhere and that the caller refuses.
    /// [`Response::pop`] returns those that have waited for it.
    Next(Part),
    /// A new message that must wait for earlier ones, or the first sign that messages are on their way.
    Held,
    /// The server has nothing on its way, and may be waiting for a lost ack.
    Idle,
    Ignored,
}

/// The reason why nothing more will come of a response.
#[derive(Debug)]
pub(crate) enum Break {
    /// The server cannot send the next message, for this reason.
    Refused(String),
    /// A gap has stayed open for too long, or the server has dropped the catchup.
    Lost,
}

/// The response to one sync request.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) server: PeerId,
    pub(crate) inbox: Subject,
    token: Token,
    request: Bytes,
    /// The requested sequences. The end marker has the position after them.
    range: Span,
    /// Whether the server sends lost messages again; `None` until an ack subject shows that.
    resends: Option<bool>,
    /// The silence after which a gap ends the response.
    patience: Duration,
    receiver: Receiver,
    meter: Meter,
    /// The position at which the server has given up, with its reason.
    refusal: Option<(u64, String)>,
    /// The time at which the server has said that it does not know the catchup.
    dropped_at: Option<Time>,
}

impl Response {
    /// Requests messages from `server`. The caller unsubscribes from the inbox.
    pub(crate) fn request(
        turn: &mut Turn<'_, '_>,
        server: PeerId,
        request: SyncRequest,
        route: Option<Route>,
    ) -> Self {
        let range = Span { first: request.first.get(), last: request.last.get() };
        let request = turn.encode_sync(server, request);
        let inbox = turn.ask(Arc::from([server]), turn.contents.sync.clone(), request.clone());
        let round_trip = route.filter(|it| it.server == server).map(|it| it.round_trip);
        // A nats-server would answer a repeated request from its start. It sends no pulses.
        let resends =
            turn.peers.are_jetwake_nodes || turn.context.common.fitness.has_pulsed(server);
        let assumed = turn.context.timers.heartbeat / ROUND_TRIPS_PER_HEARTBEAT;
        let round_trip = round_trip.or(resends.then_some(assumed));
        Self {
            server,
            token: subject::sync_reply_token(&inbox).expect("the inbox ends in a token"),
            inbox,
            request,
            range,
            resends: round_trip.and(Some(true)),
            patience: turn.context.timers.catchup_retry,
            receiver: Receiver::new(turn.context.now, range.first, round_trip),
            meter: Meter::default(),
            refusal: None,
            dropped_at: None,
        }
    }

    /// What this response has shown of the server, for the next request.
    pub(crate) fn route(&self) -> Option<Route> {
        let is_known = self.resends == Some(true) && self.receiver.heard().is_some();
        is_known.then(|| Route { server: self.server, round_trip: self.receiver.round_trip() })
    }

    /// Whether a message with this sender and subject belongs to the response.
    pub(crate) fn includes(&self, from: Option<PeerId>, subject: &Subject) -> bool {
        self.inbox == *subject && from.is_none_or(|from| from == self.server)
    }

    pub(crate) fn handle(&mut self, turn: &mut Turn<'_, '_>, part: Part) -> Arrival {
        let (now, limits) = (turn.context.now, turn.context.limits);
        if Resend::is_one(&part.payload) {
            return self.handle_notice(turn, &part.payload);
        }
        self.meter.note(now, &part.payload);
        if let Some(reply) = &part.reply {
            let kind = Kind::borrowed(reply);
            self.resends =
                Some(matches!(kind, Some(Kind::SyncAck { token, .. }) if token == self.token));
        }
        inject_bug!(limits, SkipOutOfOrder, { return Arrival::Next(part) });
        inject_bug!(limits, EarlyEndAccepted, { return Arrival::Next(part) });
        let Some(span) = self.span_of(&part.payload, limits) else { return Arrival::Next(part) };
        match self.receiver.arrive(now, span) {
            Order::Next => Arrival::Next(self.pass_on(turn, part)),
            Order::Early => {
                self.receiver.hold(span, part, capacity(limits));
                Arrival::Held
            }
            Order::Duplicate => Arrival::Ignored,
        }
    }

    fn handle_notice(&mut self, turn: &mut Turn<'_, '_>, payload: &Bytes) -> Arrival {
        let now = turn.context.now;
        match Resend::decode(payload) {
            Ok(Resend::Poll(poll)) => {
                let is_first = !self.meter.is_polled();
                let delivered = self.meter.respond(now, turn.peers.me, poll);
                self.send(turn, delivered);
                if is_first { Arrival::Held } else { Arrival::Ignored }
            }
            Ok(Resend::Marker { echo, sent }) => {
                let is_idle = self.receiver.handle_marker(now, echo, sent);
                if is_idle { Arrival::Idle } else { Arrival::Ignored }
            }
            Ok(Resend::Refusal { at, why }) if self.refusal.is_none() => {
                let why = why.chars().filter(|it| !it.is_control()).take(MAX_REASON).collect();
                self.refusal = Some((at, why));
                self.receiver.hear(now);
                self.receiver.note_sent(now, at.saturating_sub(1).min(self.range.last));
                Arrival::Held
            }
            Ok(Resend::Unknown) if self.is_kept() => {
                self.dropped_at.get_or_insert(now);
                Arrival::Ignored
            }
            _ => Arrival::Ignored,
        }
    }

    /// Takes the next message, if it has arrived early.
    pub(crate) fn pop(&mut self, turn: &mut Turn<'_, '_>) -> Option<Part> {
        self.receiver.pop().map(|part| self.pass_on(turn, part))
    }

    fn pass_on(&self, turn: &mut Turn<'_, '_>, part: Part) -> Part {
        if is_end(&part.payload) && self.resends == Some(true) && self.is_kept() {
            self.send(turn, Resend::Complete.to_bytes());
        }
        part
    }

    /// Whether the server keeps the response after its end. It serves a single message again instead.
    const fn is_kept(&self) -> bool {
        self.range.first < self.range.last
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let request = self.receiver.deadline().filter(|_| self.resends != Some(false));
        request.into_iter().chain(self.breaks_at()).min()
    }

    /// Notes whether the follower holds back acks. The server's silence then shows no loss, unless it
    /// paces its messages, and so may have overrun the link.
    pub(crate) fn set_owes_acks(&mut self, now: Time, owes_acks: bool) {
        if owes_acks && !self.receiver.has_gap() && !self.meter.is_polled() {
            self.receiver.rest();
        } else if self.receiver.heard().is_some() {
            self.receiver.resume(now);
        }
    }

    /// The server's reason for a refusal, once all earlier messages have arrived.
    fn refusal(&self) -> Option<&String> {
        self.refusal.as_ref().filter(|(at, _)| *at <= self.receiver.next()).map(|(_, why)| why)
    }

    /// The time at which the response ends without its end marker.
    fn breaks_at(&self) -> Option<Time> {
        let (heard, round_trip) = (self.receiver.heard(), self.receiver.round_trip());
        if self.refusal().is_some() {
            return heard;
        }
        if let Some(dropped) = self.dropped_at {
            // That notice may have overtaken messages.
            return Some(heard.map_or(dropped, |heard| heard.max(dropped)) + round_trip);
        }
        let heard = heard.filter(|_| self.receiver.has_gap())?;
        let share = if self.resends == Some(false) { WITHOUT_RESENDS } else { 1 };
        let measured = (round_trip * GAP_ROUND_TRIPS).max(self.meter.longest_pause() * GAP_PAUSES);
        Some(heard + (self.patience / share).max(measured))
    }

    /// Returns `Some` if the caller must send a new request.
    pub(crate) fn broken(&self, now: Time) -> Option<Break> {
        self.breaks_at().filter(|at| *at <= now)?;
        Some(self.refusal().cloned().map_or(Break::Lost, Break::Refused))
    }

    /// The first missing sequence, if later messages have arrived.
    pub(crate) fn gap(&self) -> Option<Sequence> {
        let next = self.receiver.next();
        (self.receiver.has_gap() && next <= self.range.last).then_some(Sequence::new(next))
    }

    /// Asks for lost messages, if that is due.
    pub(crate) fn handle_deadline(&mut self, turn: &mut Turn<'_, '_>) {
        if self.resends == Some(false) {
            return;
        }
        let requests = self.receiver.poll(turn.context.now, turn.peers.me, turn.context.limits);
        let may_be_unknown = self.receiver.heard().is_none() || !self.is_kept();
        if !requests.is_empty() && may_be_unknown && self.resends == Some(true) {
            turn.context.out.push(Command::Send {
                to: Destination::Peers(Arc::from([self.server])),
                subject: turn.contents.sync.clone(),
                reply: Some(self.inbox.clone()),
                payload: self.request.clone(),
            });
        }
        for request in requests {
            self.send(turn, request);
        }
    }

    fn send(&self, turn: &mut Turn<'_, '_>, payload: Bytes) {
        turn.send(self.server, subject::sync_ack_with(self.token, 0), payload);
    }

    /// The positions that a message covers; `None` if it is invalid, or was not requested.
    fn span_of(&self, payload: &Bytes, limits: &Limits) -> Option<Span> {
        if is_end(payload) {
            if CatchupState::is_one(payload) {
                CatchupState::decode(payload, limits).ok()?;
            }
            let end = self.range.last.checked_add(1)?;
            return Some(Span { first: end, last: end });
        }
        let span = match Op::of(payload).ok()? {
            Op::DeleteRange => {
                let range = DeleteRange::decode(payload, limits).ok()?;
                Span { first: range.first.get(), last: range.last()?.get() }
            }
            _ => {
                let sequence =
                    StreamMessageView::decode(payload, &mut Vec::new(), limits).ok()?.sequence;
                Span { first: sequence.get(), last: sequence.get() }
            }
        };
        (self.range.first <= span.first && span.last <= self.range.last).then_some(span)
    }
}

/// Whether a message ends its response.
pub(crate) fn is_end(payload: &[u8]) -> bool {
    CatchupNote::is_done(payload) || CatchupState::is_one(payload)
}

/// The window of a server with the same limits, and the one read by which it may exceed that.
fn capacity(limits: &Limits) -> Capacity {
    Capacity {
        bytes: limits
            .stream_catchup_bytes
            .get()
            .saturating_add(limits.load.max(limits.message).get()),
        parts: limits.stream_catchup_messages.saturating_add(limits.read_messages as u64),
    }
}

/// The attempts that have failed on a message itself, and not on the network.
#[derive(Debug, Default)]
pub(crate) struct Obstacle {
    attempts: usize,
    why: String,
}

impl Obstacle {
    /// The attempts for each other replica. A follower asks another than the leader in every third.
    const ATTEMPTS: usize = 3;

    pub(crate) fn note(&mut self, why: String) {
        self.attempts = self.attempts.saturating_add(1);
        self.why = why;
    }

    /// The reason, once each of the `others` has had its turn.
    pub(crate) fn lasting(&self, others: &[PeerId]) -> Option<&str> {
        (self.attempts >= Self::ATTEMPTS * others.len().max(1)).then_some(&self.why)
    }
}
