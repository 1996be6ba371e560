//! Compares the messages that a store had before its catchup with those of a server.
//!
//! The follower reads one piece of its store at a time, and requests the server's digest of that range.
//! If the digests differ, the server may only have removed messages since. The follower then requests the
//! messages themselves. An earlier release sends them at once.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

use crate::event::{Event, StoredMessage};
use crate::ids::{Index, LoadId, Sequence};
use crate::internal::resend::Part;
use crate::internal::sorted::SortedMap;
use crate::stream::catchup::response::{Arrival, Break, Obstacle, Response, Route, is_end};
use crate::stream::contents::Contents;
use crate::stream::repair::incomplete::Counters;
use crate::stream::turn::Turn;
use crate::subject::Subject;
use crate::time::Time;
use crate::wire::{CatchupState, Op, RangeDigest, StreamMessageView, SyncRequest, WireError};

/// The result of a comparison.
#[derive(Debug)]
pub(super) enum Verdict {
    Agrees,
    /// The server has another message at this sequence, or one that the store should have too.
    Differs(Sequence),
    /// The store is at a state that the server has not had.
    IsAhead,
    Failed(String),
}

/// The part of a store to compare.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scope {
    pub(super) last: Sequence,
    /// The record that the server must have applied.
    pub(super) index: Index,
    /// Whether the store is exactly at that record, so that it has every message that a server has.
    pub(super) is_exact: bool,
    /// The store's own state, if that is later than the snapshot. The comparison then begins with the message
    /// at `last`, whose response shows whether the server has reached that state.
    pub(super) ahead: Option<Counters>,
}

impl Scope {
    /// What remains to compare of the messages up to `last`, after the transfer of a snapshot.
    pub(super) fn of(snapshot: Counters, contents: &Contents, last: Sequence) -> Option<Self> {
        let (own, index) = (contents.counters(), snapshot.index);
        let is_overtaken = contents.until.is_some();
        if !is_overtaken && !snapshot.may_precede(own) {
            return None;
        }
        // A request must name a sequence that the server has.
        if !is_overtaken && own.index > index && snapshot.last > Sequence::ZERO {
            return Some(Self { last: snapshot.last, index, is_exact: false, ahead: Some(own) });
        }
        let is_exact = !is_overtaken && own.index == index;
        contents.has_any_through(last).then_some(Self { last, index, is_exact, ahead: None })
    }
}

/// A comparison in progress.
#[derive(Debug)]
pub(super) struct Verification {
    scope: Scope,
    piece: Piece,
    step: Step,
    /// Whether the server has shown that it is no nats-server. Until then, a piece is one message.
    has_digests: bool,
    route: Option<Route>,
    /// The subject of the last ack, which may be lost.
    acked: Option<Subject>,
    /// The failed requests so far, which select the server.
    failures: usize,
    obstacle: Obstacle,
}

/// The local messages of one range.
#[derive(Debug, Default)]
struct Piece {
    first: Sequence,
    last: Sequence,
    digest: RangeDigest,
    messages: SortedMap<Sequence, RangeDigest>,
    /// Whether the server's digest has differed.
    is_disputed: bool,
}

#[derive(Debug)]
enum Step {
    Reading(LoadId),
    Receiving { response: Box<Response>, until: Time },
    Backoff { until: Time },
}

impl Verification {
    pub(super) fn start(turn: &mut Turn<'_, '_>, scope: Scope, route: Option<Route>) -> Self {
        let mut verification = Self {
            scope,
            piece: Piece::default(),
            step: Step::Backoff { until: turn.context.now },
            has_digests: route.is_some(),
            route,
            acked: None,
            failures: 0,
            obstacle: Obstacle::default(),
        };
        verification.read(turn, if scope.ahead.is_some() { scope.last } else { Sequence::new(1) });
        verification
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        match &self.step {
            Step::Reading(_) => None,
            Step::Receiving { response, until } => {
                response.deadline().into_iter().chain([*until]).min()
            }
            Step::Backoff { until } => Some(*until),
        }
    }

    /// Turns to a new leader.
    pub(super) fn leader_changed(&mut self, turn: &mut Turn<'_, '_>) {
        self.failures = 0;
        if !matches!(self.step, Step::Reading(_)) {
            self.request(turn);
        }
    }

    pub(super) fn handle(&mut self, turn: &mut Turn<'_, '_>, event: Event) -> Option<Verdict> {
        let now = turn.context.now;
        let unreadable =
            |why: String| Some(Verdict::Failed(format!("the store cannot be read: {why}")));
        let verdict = match (&mut self.step, event) {
            (Step::Reading(id), Event::Read { load, messages, next }) if load == *id => self
                .handle_read(turn, &messages, next)
                .err()
                .and_then(|it| unreadable(it.to_string())),
            (Step::Reading(id), Event::LoadFailed { load, failure }) if load == *id => {
                unreadable(failure.to_string())
            }
            (Step::Reading(id), Event::MessagesLost { load, lost }) if load == *id => {
                unreadable(lost.damage.to_string())
            }
            (
                Step::Receiving { response, until },
                Event::Received { from, subject, reply, payload },
            ) if response.includes(from, &subject) => {
                let arrival = response.handle(turn, Part { reply, payload });
                if matches!(arrival, Arrival::Next(_) | Arrival::Held) {
                    *until = now + turn.context.timers.catchup_silence;
                }
                self.handle_arrival(turn, arrival)
            }
            (Step::Receiving { response, until }, Event::DeadlineReached) => {
                match response.broken(now) {
                    Some(Break::Refused(why)) => self.back_off(turn, format!("the server's {why}")),
                    None if now < *until => {
                        response.handle_deadline(turn);
                        None
                    }
                    _ => {
                        self.failures += 1;
                        self.request(turn);
                        None
                    }
                }
            }
            (Step::Backoff { until }, Event::DeadlineReached) if now >= *until => {
                self.request(turn);
                None
            }
            (_, Event::StoreFailed { failure, .. }) => Some(Verdict::Failed(failure.to_string())),
            _ => None,
        };
        verdict.inspect(|_| self.stop_listening(turn))
    }

    fn read(&mut self, turn: &mut Turn<'_, '_>, first: Sequence) {
        self.stop_listening(turn);
        self.piece = Piece { first, ..Piece::default() };
        let (limits, group) = (turn.context.limits, turn.contents.group);
        let messages = if self.has_digests { limits.read_messages } else { 1 };
        let load = turn.context.out.read(group, (first, self.scope.last), messages, limits.load);
        self.step = Step::Reading(load);
    }

    fn handle_read(
        &mut self,
        turn: &mut Turn<'_, '_>,
        messages: &[StoredMessage],
        next: Option<Sequence>,
    ) -> Result<(), WireError> {
        let (piece, mut unpacked) = (&mut self.piece, Vec::new());
        for StoredMessage { sequence, record } in messages {
            let message = StreamMessageView::decode(record, &mut unpacked, turn.context.limits)?;
            piece.digest.add(*sequence, &message);
            piece.messages.entry(*sequence).or_default().add(*sequence, &message);
        }
        piece.last =
            next.map_or(self.scope.last, Sequence::previous).clamp(piece.first, self.scope.last);
        self.request(turn);
        Ok(())
    }

    /// Requests the piece from the leader, or after failures from each replica in turn.
    fn request(&mut self, turn: &mut Turn<'_, '_>) {
        self.stop_listening(turn);
        let mut servers: Vec<_> =
            turn.peers.leader.iter().chain(&*turn.peers.others).copied().collect();
        servers.retain(|it| *it != turn.peers.me);
        let until = turn.context.now + turn.context.timers.catchup_start;
        let Some(server) = self.failures.checked_rem(servers.len()).map(|at| servers[at]) else {
            self.step = Step::Backoff { until };
            return;
        };
        let Piece { first, last, .. } = self.piece;
        let mut request =
            SyncRequest { first, last, min_applied: self.scope.index, ..Default::default() };
        if self.asks_for_digest() {
            request.ask_for_digest_only();
        }
        let response = Response::request(turn, server, request, self.route).into();
        self.step = Step::Receiving { response, until };
    }

    const fn asks_for_digest(&self) -> bool {
        self.has_digests && !self.piece.is_disputed
    }

    fn handle_arrival(&mut self, turn: &mut Turn<'_, '_>, arrival: Arrival) -> Option<Verdict> {
        if let (Arrival::Idle, Step::Receiving { response, .. }, Some(ack)) =
            (&arrival, &self.step, &self.acked)
        {
            turn.send(response.server, ack.clone(), Bytes::new());
        }
        let Arrival::Next(part) = arrival else { return None };
        self.receive(turn, part)
            .unwrap_or_else(|error| self.back_off(turn, format!("bad catchup message: {error}")))
    }

    /// Ends an attempt that has failed on a message itself.
    fn back_off(&mut self, turn: &mut Turn<'_, '_>, why: String) -> Option<Verdict> {
        self.stop_listening(turn);
        self.step = Step::Backoff { until: turn.context.now + turn.context.timers.catchup_retry };
        self.failures += 1;
        self.obstacle.note(why);
        self.obstacle.lasting(&turn.peers.others).map(|why| Verdict::Failed(why.into()))
    }

    /// Handles the next message, and those that have waited for it.
    fn receive(
        &mut self,
        turn: &mut Turn<'_, '_>,
        part: Part,
    ) -> Result<Option<Verdict>, WireError> {
        let mut next = Some(part);
        while let (Some(Part { reply, payload }), Step::Receiving { response, .. }) =
            (next, &mut self.step)
        {
            if is_end(&payload) {
                return self.end_piece(turn, &payload);
            }
            if let Some(sequence) = self.piece.difference(turn, &payload, self.scope.is_exact)? {
                return Ok(Some(Verdict::Differs(sequence)));
            }
            // The store was synced before the comparison.
            if let Some(ack) = reply {
                turn.send(response.server, ack.clone(), Bytes::new());
                self.acked = Some(ack);
            }
            next = response.pop(turn);
        }
        Ok(None)
    }

    fn end_piece(
        &mut self,
        turn: &mut Turn<'_, '_>,
        end: &Bytes,
    ) -> Result<Option<Verdict>, WireError> {
        let state = match CatchupState::is_one(end) {
            true => Some(CatchupState::decode(end, turn.context.limits)?),
            false => None,
        };
        if let (Some(own), Some(server)) = (self.scope.ahead, &state) {
            if !own.may_precede(Counters::of(server.applied, &server.state)) {
                return Ok(Some(Verdict::IsAhead));
            }
            self.scope = Scope { last: own.last, index: own.index, is_exact: true, ahead: None };
            self.has_digests = true;
            self.read(turn, Sequence::new(1));
            return Ok(None);
        }
        let digest = state.map(|it| it.served);
        if self.asks_for_digest() && digest != Some(self.piece.digest) {
            self.piece.is_disputed = true;
            self.request(turn);
            return Ok(None);
        }
        self.has_digests |= digest.is_some();
        // A nats-server would have to send the whole stream.
        if !self.has_digests || self.piece.last >= self.scope.last {
            return Ok(Some(Verdict::Agrees));
        }
        self.obstacle = Obstacle::default();
        self.read(turn, self.piece.last.next());
        Ok(None)
    }

    fn stop_listening(&mut self, turn: &mut Turn<'_, '_>) {
        if let Step::Receiving { response, .. } = &self.step {
            self.route = response.route();
            turn.context.out.unsubscribe(&response.inbox);
        }
    }
}

impl Piece {
    /// The sequence of a server's message, if the store contradicts it.
    fn difference(
        &self,
        turn: &Turn<'_, '_>,
        payload: &Bytes,
        is_exact: bool,
    ) -> Result<Option<Sequence>, WireError> {
        if Op::of(payload)? == Op::DeleteRange {
            return Ok(None);
        }
        let mut unpacked = Vec::new();
        let message = StreamMessageView::decode(payload, &mut unpacked, turn.context.limits)?;
        let (sequence, mut digest) = (message.sequence, RangeDigest::default());
        digest.add(sequence, &message);
        let is_compared = !message.is_skip() && (self.first..=self.last).contains(&sequence);
        let differs = self.messages.get(&sequence).map_or(is_exact, |own| *own != digest);
        Ok((is_compared && differs).then_some(sequence))
    }
}
