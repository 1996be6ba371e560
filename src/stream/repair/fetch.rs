//! Fetches messages that the store lost from another member, while the store is being read.
//!
//! Invariant: a message that the store cannot verify is not part of the stream until a member that
//! has applied at least as much has supplied that range. Ranges are repaired one at a time and
//! written atomically, so a crash leaves each either lost or repaired. Intact messages are
//! untouched.
//!
//! Nothing is on disk until the entire range has arrived, so nothing can be acknowledged. The range
//! is therefore requested in pieces small enough for the server to send without an ack. The replica
//! learns that size when the server falls idle in the middle of a piece.
//!
//! The server may be ahead and have removed some of the messages, or be in add-only mode and have
//! extra ones. So this replica stays in add-only mode until it has applied as much (see
//! `incomplete`).
//!
//! A range that would make the stream larger waits until the node's storage limit allows that. Lost
//! messages are always repaired: they take the space that they had before.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::mem::take;

use bytes::{Bytes, BytesMut};
use thiserror::Error;

use super::rescan::SuspectRanges;
use crate::command::{Place, RepairRange};
use crate::event::{LostMessages, StoreMark};
use crate::ids::{Index, PeerId, Sequence, Term};
use crate::internal::context::Context;
use crate::internal::resend::Part;
use crate::limits::Limits;
use crate::stream::catchup::response::{Arrival, Break, Obstacle, Response, Route};
use crate::stream::index::message_size;
use crate::stream::space::NoSpace;
use crate::stream::turn::{Peers, Turn};
use crate::subject::Subject;
use crate::time::Time;
use crate::wire::{
    CatchupNote, CatchupState, DeleteRange, Op, RangeDigest, StorageType, StreamMessageView,
    SyncRequest, WireError,
};

/// How many times each member is tried for the final state that jetwake nodes send.
const STATE_ROUNDS: usize = 8;

/// The term in the request of a replica that goes on alone. Even a server in a catchup responds.
pub(in crate::stream) const SALVAGE: Term = Term::MAX;
/// The response to such a request while it waits for the donor's budget or disk.
pub(in crate::stream) const QUEUED: &[u8] = b"queued";

/// A range of lost messages, and the part received so far.
#[derive(Debug)]
pub(super) struct Repair {
    lost: LostMessages,
    /// The range to request. It excludes deleted sequences before the stream's first.
    range: (Sequence, Sequence),
    /// The index that the server must have applied.
    min_applied: Index,
    /// Whether the current attempt does not require that. A server that is behind has removed fewer
    /// messages, so it has the right ones if it has as many.
    asks_any: bool,
    /// The servers that a replica which goes on alone has tried. It takes whatever they have.
    donors: Vec<PeerId>,
    step: Step,
    /// The number of attempts so far.
    turns: usize,
    /// The number of sequences per request, and the range of the current request.
    piece: u64,
    requested: (Sequence, Sequence),
    /// The length of `block` at the current request.
    block_before: usize,
    /// The digest of the messages received for the current request.
    digest: RangeDigest,
    /// The received messages, and the next expected sequence.
    block: BytesMut,
    places: Vec<Place>,
    next: Sequence,
    /// Bytes that the messages in `block` count for.
    bytes: u64,
    /// Set while the repair is paused at the storage limit.
    no_space: Option<NoSpace>,
    /// The newest state that a server sent at the end of a piece.
    until: Option<CatchupState>,
    /// What the last response has shown of its server.
    route: Option<Route>,
    pub(super) obstacle: Obstacle,
}

/// The member that supplied a range, and the request that it took. The next range starts with both.
#[derive(Clone, Copy, Debug)]
pub(super) struct Supplier {
    peer: PeerId,
    piece: u64,
    is_behind: bool,
    route: Option<Route>,
}

/// A replica that is about to be set aside, and has the messages up to `last`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Donor {
    pub(crate) peer: PeerId,
    pub(crate) last: Sequence,
    /// The last record that it can apply once it learns of the commit.
    pub(crate) log: Index,
}

/// The result of an attempt to go on without the other members.
#[derive(Debug)]
pub(in crate::stream) enum Salvage {
    /// Nothing has changed.
    Waiting,
    /// Another donor was asked, or the stored messages are kept.
    Continued,
    /// No donor has these messages.
    Lost(LostMessages),
}

/// A range that has arrived.
pub(super) struct Repaired {
    pub(super) range: RepairRange,
    /// Bytes that its messages count for, and those that they replace.
    pub(super) bytes: u64,
    pub(super) replaced: u64,
    /// The newest state that a server sent with it.
    pub(super) until: Option<CatchupState>,
}

#[derive(Debug)]
enum Step {
    /// Receiving the response to a request.
    Receiving { response: Box<Response>, until: Time },
    /// Waiting before trying another member.
    Backoff { until: Time },
}

/// The reason why a response is unusable.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
enum RepairError {
    #[error("bad message: {0}")]
    Wire(#[from] WireError),
    #[error("bad message: op {0}")]
    Op(u8),
    #[error("empty delete range")]
    Nothing,
    #[error("expected sequence {expected} (range ends at {last}), found {found}")]
    Sequence { expected: Sequence, last: Sequence, found: Sequence },
    #[error("the response ended before sequence {expected}")]
    TooEarly { expected: Sequence },
    #[error("the response exceeds {limit} bytes")]
    TooMuch { limit: u64 },
    #[error("timed out")]
    Silent,
    #[error("messages were deleted, but the server's state did not arrive")]
    NoState,
    #[error("the received messages do not match the digest")]
    Differs,
}

/// Whether a member seems to be down, while another responds. A nats-server sends no pulses.
fn is_dispensable(turn: &Turn<'_, '_>, peer: PeerId) -> bool {
    let fitness = &turn.context.common.fitness;
    turn.peers.are_jetwake_nodes
        && !fitness.is_alive(peer)
        && turn.peers.others.iter().any(|other| fitness.is_alive(*other))
}

impl Repair {
    /// Creates the repair of the lost messages from `from` on.
    pub(super) fn new(
        turn: &Turn<'_, '_>,
        lost: LostMessages,
        from: Sequence,
        mark: &StoreMark,
        supplier: Option<Supplier>,
    ) -> Self {
        let range = (lost.first.max(from), lost.last.min(mark.last));
        // If a record is partly applied here, the server must have applied all of it.
        let min_applied = mark.applied.plus(u64::from(mark.entries > 0));
        // Messages that came from a catchup are newer than this replica's applied index.
        let awaited = turn.contents.awaited.as_ref().filter(|_| turn.contents.snapshot_incomplete);
        let min_applied = awaited.map_or(min_applied, |target| target.index.max(min_applied));
        Self {
            piece: supplier.map_or(u64::MAX, |it| it.piece),
            requested: range,
            block_before: 0,
            digest: RangeDigest::default(),
            next: range.0,
            bytes: 0,
            no_space: None,
            range,
            lost,
            min_applied,
            asks_any: false,
            donors: Vec::new(),
            step: Step::Backoff { until: turn.context.now },
            turns: 0,
            block: BytesMut::new(),
            places: Vec::new(),
            until: None,
            route: supplier.and_then(|it| it.route),
            obstacle: Obstacle::default(),
        }
    }

    /// The timeout of the current step.
    pub(super) fn deadline(&self) -> Time {
        match &self.step {
            Step::Receiving { response, until } => {
                response.deadline().map_or(*until, |it| it.min(*until))
            }
            Step::Backoff { until } => *until,
        }
    }

    /// Describes the repair for a report.
    fn describe(&self) -> String {
        let LostMessages { first, last, .. } = self.lost;
        let doing = match &self.step {
            Step::Receiving { response, .. } => {
                format!("requesting from {}, attempt {}", response.server, self.turns)
            }
            Step::Backoff { .. } => "waiting to retry".to_string(),
        };
        format!("repairing messages {first} to {last}: {doing}")
    }

    /// Handles one message of the response. Returns whether it ends the piece.
    fn receive(
        &mut self,
        context: &Context<'_>,
        storage: StorageType,
        payload: &Bytes,
    ) -> Result<bool, RepairError> {
        if CatchupNote::is_done(payload) {
            return self.end();
        }
        if CatchupState::is_one(payload) {
            let until = CatchupState::decode(payload, context.limits)?;
            if until.served != self.digest {
                return Err(RepairError::Differs);
            }
            if self.until.as_ref().is_none_or(|known| known.applied <= until.applied) {
                self.until = Some(until);
            }
            return self.end();
        }
        match Op::of(payload)? {
            Op::Message | Op::CompressedMessage => {
                let mut unpacked = Vec::new();
                let message = StreamMessageView::decode(payload, &mut unpacked, context.limits)?;
                let (sequence, skip) = (message.sequence, message.is_skip());
                self.advance(sequence, sequence)?;
                if !skip {
                    self.digest.add(sequence, &message);
                    self.add(context, sequence, payload)?;
                    let size =
                        message_size(storage, message.subject, message.header, message.payload);
                    self.bytes += u64::from(size.unwrap_or(u32::MAX));
                }
            }
            Op::DeleteRange => {
                let range = DeleteRange::decode(payload, context.limits)?;
                let last = range.last().ok_or(RepairError::Nothing)?;
                self.advance(range.first, last)?;
            }
            op => return Err(RepairError::Op(op.as_u8())),
        }
        Ok(false)
    }

    /// Checks that the piece is complete at its end marker, which a jetwake node sends as its
    /// state.
    fn end(&self) -> Result<bool, RepairError> {
        let all = self.next > self.requested.1;
        if all { Ok(true) } else { Err(RepairError::TooEarly { expected: self.next }) }
    }

    fn advance(&mut self, first: Sequence, last: Sequence) -> Result<(), RepairError> {
        if first != self.next || last > self.requested.1 {
            let (expected, last) = (self.next, self.requested.1);
            return Err(RepairError::Sequence { expected, last, found: first });
        }
        assert!(first <= last, "a message or a delete range covers a sequence");
        self.next = last.next();
        Ok(())
    }

    fn add(
        &mut self,
        context: &Context<'_>,
        sequence: Sequence,
        payload: &Bytes,
    ) -> Result<(), RepairError> {
        // A store loses contiguous data, at most one of its blocks at a time.
        let limit = context.limits.snapshot.get().min(u64::from(u32::MAX));
        let (offset, length) = (self.block.len() as u64, payload.len() as u64);
        if offset.saturating_add(length) > limit {
            return Err(RepairError::TooMuch { limit });
        }
        let (offset, length) = (offset as u32, length as u32);
        self.places.push(Place { sequence, offset, length });
        self.block.extend_from_slice(payload);
        Ok(())
    }

    /// The member to try: first the `preferred` one, then each in turn.
    fn server(&self, preferred: Option<PeerId>, others: &[PeerId]) -> Option<PeerId> {
        let preferred = preferred.filter(|peer| self.turns == 0 && others.contains(peer));
        preferred.or_else(|| others.get(self.turns.checked_rem(others.len())?).copied())
    }

    /// Whether as many messages arrived as the store had.
    fn is_complete(&self) -> bool {
        self.lost.count == Some(self.places.len() as u64)
    }

    /// Whether messages were deleted on the server, but no state arrived to show as of which index.
    /// A jetwake node always sends one, so it was probably dropped. After enough attempts, a
    /// response without a state is accepted.
    fn is_missing_state(&self, others: &[PeerId]) -> bool {
        if self.asks_any {
            return !self.is_complete() && self.donors.is_empty();
        }
        !self.is_complete()
            && self.until.is_none()
            && self.turns <= others.len().saturating_mul(STATE_ROUNDS)
    }

    /// Discards everything received.
    fn discard_received(&mut self) {
        self.next = self.range.0;
        self.bytes = 0;
        self.block.clear();
        self.places.clear();
        self.until = None;
    }

    /// Halves a suspect or missing range, whose size was unknown and proved too large. The second
    /// half is repaired afterwards.
    fn halve(&mut self) {
        let (first, last) = self.range;
        if self.lost.count.is_none() && last > first {
            self.range.1 = first.plus(last.since(first) / 2);
            self.lost.last = self.range.1;
        }
    }

    /// Advances to the next piece and returns its range.
    fn next_piece(&mut self) -> (Sequence, Sequence) {
        // Billions of skipped sequences may follow. A piece with too many messages costs a timeout.
        let gap = self.next.since(self.places.last().map_or(self.range.0, |it| it.sequence));
        let last = self.next.plus(self.piece.saturating_sub(1)).plus(gap / 8);
        self.requested = (self.next, last.min(self.range.1));
        self.digest = RangeDigest::default();
        self.block_before = self.block.len();
        self.requested
    }

    /// The number of sequences received of the current piece.
    const fn received(&self) -> u64 {
        self.next.since(self.requested.0)
    }

    /// Whether so much of the current piece has arrived that an idle server waits for an ack, and not for its disk.
    fn fills_window(&self, limits: &Limits) -> bool {
        let bytes = self.block.len().saturating_sub(self.block_before) as u64;
        let messages =
            self.places.len() - self.places.partition_point(|it| it.sequence < self.requested.0);
        self.next <= self.requested.1
            && (bytes * 2 > limits.stream_catchup_bytes.get()
                || messages as u64 * 2 > limits.stream_catchup_messages)
    }

    fn stop_listening(&mut self, context: &mut Context<'_>) {
        if let Step::Receiving { response, .. } = &self.step {
            self.route = response.route();
            context.out.unsubscribe(&response.inbox);
        }
    }

    /// Starts an attempt with the next member.
    pub(super) fn request(&mut self, turn: &mut Turn<'_, '_>, supplier: Option<Supplier>) {
        let (context, Peers { me, leader, others, .. }) = (&*turn.context, turn.peers);
        // The local log may end before the leader's addition.
        let stranger = leader.filter(|it| it != me && !others.contains(it));
        let is_worth_asking =
            |peer: &PeerId| Some(*peer) == *leader || !is_dispensable(turn, *peer);
        let others: Vec<_> =
            others.iter().copied().chain(stranger).filter(is_worth_asking).collect();
        let supplier = supplier.filter(|_| self.turns == 0);
        let Some(server) = self.server(leader.or(supplier.map(|it| it.peer)), &others) else {
            self.step = Step::Backoff { until: context.now + context.timers.catchup_retry };
            return;
        };
        // Without a leader, no other member may ever apply as much.
        let is_odd_round = (self.turns / others.len()) % 2 == 1;
        let asks_any =
            (is_odd_round || supplier.is_some_and(|it| it.is_behind)) && leader.is_none();
        self.asks_any = asks_any && self.lost.count.is_some();
        self.turns = self.turns.saturating_add(1);
        self.request_piece(turn, server);
    }

    /// Requests the next piece from a member.
    fn request_piece(&mut self, turn: &mut Turn<'_, '_>, server: PeerId) {
        let applied = turn.contents.applied;
        self.stop_listening(turn.context);
        let (first, last) = self.next_piece();
        let min_applied = if self.asks_any { Index::ZERO } else { self.min_applied };
        // With its term, the server learns that this record is committed.
        let names_record = turn.peers.leader.is_none() && min_applied == applied.index;
        let term = match () {
            () if self.asks_any && self.donors.contains(&server) => SALVAGE,
            () if names_record => applied.term,
            () => Term::ZERO,
        };
        let request = SyncRequest { first, last, min_applied, term, ..SyncRequest::default() };
        let response = Box::new(Response::request(turn, server, request, self.route));
        let until = turn.context.now + turn.context.timers.catchup_start;
        self.step = Step::Receiving { response, until };
        turn.report(self.describe());
    }

    /// Discards the current attempt, and schedules the next.
    fn retry(&mut self, turn: &mut Turn<'_, '_>, error: &RepairError) {
        self.discard_received();
        self.stop_listening(turn.context);
        self.step = Step::Backoff { until: turn.context.now + turn.context.timers.catchup_retry };
        turn.report(format!("{}: {error}", self.describe()));
    }

    /// Handles a stalled server. One that sent part of the range is waiting for an ack, so that
    /// amount becomes the piece size. The attempt fails if the server sent nothing, or everything
    /// but the end marker, which shows whether messages were deleted since.
    ///
    /// A response that `has_gap` was cut short by the network, which says nothing about the server's window.
    fn timed_out(
        &mut self,
        turn: &mut Turn<'_, '_>,
        server: PeerId,
        has_gap: bool,
    ) -> Option<Supplier> {
        let all = self.next > self.range.1;
        match self.received() {
            1.. if has_gap && !all => self.request_piece(turn, server),
            received if received > 0 && !all => {
                self.piece = self.piece.min(received);
                self.request_piece(turn, server);
            }
            _ if !all && !self.donors.is_empty() && self.next > self.range.0 => {
                // The donor cannot read the rest, which the next read finds.
                (self.range.1, self.lost.last) = (self.next.previous(), self.next.previous());
                return Some(self.supplied_by(turn, server));
            }
            _ => {
                // Another server may still have messages that this one has removed.
                self.retry(turn, &RepairError::Silent);
            }
        }
        None
    }

    /// Handles a message, if it responds to the current request. Returns the server once it has
    /// sent all that it has of the range.
    pub(super) fn handle_message(
        &mut self,
        turn: &mut Turn<'_, '_>,
        from: Option<PeerId>,
        at: &Subject,
        reply: Option<Subject>,
        payload: &Bytes,
    ) -> Option<Supplier> {
        let Step::Receiving { response, until } = &mut self.step else { return None };
        if !response.includes(from, at) {
            return None;
        }
        let server = response.server;
        let arrival = match payload == QUEUED {
            true => Arrival::Held,
            false => response.handle(turn, Part { reply, payload: payload.clone() }),
        };
        if matches!(arrival, Arrival::Next(_) | Arrival::Held) {
            *until = turn.context.now + turn.context.timers.catchup_silence;
        }
        match arrival {
            Arrival::Next(mut part) => loop {
                if let Some(supplier) = self.handle_next(turn, server, &part.payload) {
                    return Some(supplier);
                }
                let Step::Receiving { response, .. } = &mut self.step else { return None };
                part = response.pop(turn)?;
            },
            Arrival::Idle if self.fills_window(turn.context.limits) => {
                self.timed_out(turn, server, false)
            }
            Arrival::Held | Arrival::Idle | Arrival::Ignored => None,
        }
    }

    /// Like [`handle_message`](Self::handle_message), for the next message in order.
    fn handle_next(
        &mut self,
        turn: &mut Turn<'_, '_>,
        server: PeerId,
        payload: &Bytes,
    ) -> Option<Supplier> {
        match self.receive(turn.context, turn.contents.retention.storage, payload) {
            Ok(false) => {}
            Ok(true) if self.next <= self.range.1 => self.request_piece(turn, server),
            Ok(true) if self.is_missing_state(&turn.peers.others) => {
                self.retry(turn, &RepairError::NoState);
            }
            Ok(true) => return Some(self.supplied_by(turn, server)),
            Err(error) => {
                match error {
                    RepairError::TooMuch { .. } => self.halve(),
                    RepairError::Wire(_) => self.obstacle.note(error.to_string()),
                    _ => {}
                }
                self.retry(turn, &error);
            }
        }
        None
    }

    /// Like [`handle_message`](Self::handle_message), for the deadline, if it has expired.
    pub(super) fn handle_deadline(
        &mut self,
        turn: &mut Turn<'_, '_>,
        supplier: Option<Supplier>,
    ) -> Option<Supplier> {
        match self.step {
            _ if turn.context.now < self.deadline() => {}
            Step::Receiving { ref mut response, until } => {
                let cause = response.broken(turn.context.now);
                if let Some(Break::Refused(why)) = &cause {
                    self.obstacle.note(format!("the server's {why}"));
                }
                if turn.context.now >= until || cause.is_some() {
                    let (server, has_gap) = (response.server, response.gap().is_some());
                    return self.timed_out(turn, server, has_gap);
                }
                let server = response.server;
                if self.donors.is_empty()
                    && Some(server) != turn.peers.leader
                    && is_dispensable(turn, server)
                {
                    self.discard_received();
                    self.request(turn, None);
                    return None;
                }
                response.handle_deadline(turn);
            }
            Step::Backoff { .. } => self.request(turn, supplier),
        }
        None
    }

    fn supplied_by(&mut self, turn: &mut Turn<'_, '_>, peer: PeerId) -> Supplier {
        self.stop_listening(turn.context);
        Supplier { peer, piece: self.piece, is_behind: self.asks_any, route: self.route }
    }

    /// Takes the complete range, which replaces any `suspect` messages there. If the node has no
    /// space for it, the repair starts over later.
    pub(super) fn take(
        &mut self,
        turn: &mut Turn<'_, '_>,
        suspect: &SuspectRanges,
    ) -> Option<Repaired> {
        let (LostMessages { first, last, .. }, bytes) = (&self.lost, self.bytes);
        let replaced = suspect.starting_at(*first).map_or(bytes, |run| run.bytes);
        if bytes > replaced
            && let Err(why) = NoSpace::check(turn.context, bytes - replaced)
        {
            self.discard_received();
            self.step = Step::Backoff { until: turn.context.now + why.retry_delay(turn.context) };
            (self.no_space, self.turns) = (Some(why), 0);
            turn.report(format!("{}: {why}", self.describe()));
            return None;
        }
        let (block, places) = (take(&mut self.block).freeze(), take(&mut self.places));
        let range = RepairRange { first: *first, last: *last, block, places };
        Some(Repaired { range, bytes, replaced, until: self.until.take() })
    }

    /// Asks each donor once for the range, however little it has applied, and then gives it up.
    pub(super) fn salvage(&mut self, turn: &mut Turn<'_, '_>, donors: &[Donor]) -> Salvage {
        if !self.donors.is_empty() && matches!(self.step, Step::Receiving { .. }) {
            return Salvage::Waiting;
        }
        let is_untried = |it: &&Donor| {
            (it.last >= self.range.0 || it.log >= self.min_applied)
                && !self.donors.contains(&it.peer)
        };
        let Some(donor) = donors.iter().find(is_untried) else {
            self.stop_listening(turn.context);
            return Salvage::Lost(self.lost.clone());
        };
        self.donors.push(donor.peer);
        self.discard_received();
        // A donor that has them only in its log must be told which record to apply.
        self.asks_any = donor.last >= self.range.0;
        if self.asks_any && donor.last < self.range.1 {
            // The next read finds the rest.
            (self.range.1, self.lost.last) = (donor.last, donor.last);
        }
        self.request_piece(turn, donor.peer);
        Salvage::Continued
    }

    pub(super) const fn no_space(&self) -> Option<NoSpace> {
        self.no_space
    }
}
