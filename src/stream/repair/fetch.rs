//! Fetches messages that the store lost from another member, while the store is being read.
//!
//! Invariant: a message that the store cannot verify is not part of the stream until a member that
//! has applied at least as much has supplied that range. Ranges are repaired one at a time and
//! written atomically, so a crash leaves each either lost or repaired. Intact messages are
//! untouched.
//!
//! Nothing is on disk until the entire range has arrived, so nothing can be acknowledged. The range
//! is therefore requested in pieces small enough for the server to send without an ack. The replica
//! learns that size when the server stalls in the middle of a piece.
//!
//! The server may be ahead and have removed some of the messages, or be in add-only mode and have
//! extra ones. So this replica stays in add-only mode until it has applied as much (see
//! `incomplete`).
//!
//! A range that would make the stream larger waits until the node's storage limit allows that. Lost
//! messages are always repaired: they take the space that they had before.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};
use thiserror::Error;

use super::rescan::SuspectRanges;
use super::sole_replica::{Donor, not_served};
use crate::command::{Command, Destination, Place, RepairRange, StoreChange};
use crate::context::Context;
use crate::event::{LostMessages, StoreMark, StoredMessage};
use crate::ids::{Index, PeerId, Sequence, Term};
use crate::stream::index::message_size;
use crate::stream::space::NoSpace;
use crate::stream::{Notice, Phase, Stream};
use crate::subject::{self, Subject};
use crate::time::Time;
use crate::wire::{
    CatchupNote, CatchupState, DeleteRange, Op, RangeDigest, StorageType, StreamMessageView,
    SyncRequest, WireError,
};

/// How many times each member is tried for the final state that jetwake nodes send.
const STATE_ROUNDS: usize = 8;

/// The term in the request of a replica that goes on alone. Even a server in a catchup responds.
pub(in crate::stream) const SALVAGE: Term = Term::MAX;
/// The response to such a request while it waits for the donor's budget.
pub(in crate::stream) const QUEUED: &[u8] = b"queued";

/// A range of lost messages, and the part received so far.
#[derive(Debug)]
pub(in crate::stream) struct Repair {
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
    /// The digest of the messages received for the current request.
    digest: RangeDigest,
    /// The received messages, and the next expected sequence.
    block: BytesMut,
    places: Vec<Place>,
    next: Sequence,
    /// Bytes that the messages in `block` count for.
    bytes: u64,
    /// Set while the repair is paused at the storage limit.
    pub(in crate::stream) no_space: Option<NoSpace>,
    /// The newest state that a server sent at the end of a piece.
    until: Option<CatchupState>,
}

/// The member that supplied a range, and the request that it took. The next range starts with both.
#[derive(Clone, Copy, Debug)]
pub(in crate::stream) struct Supplier {
    peer: PeerId,
    piece: u64,
    is_behind: bool,
}

#[derive(Debug)]
enum Step {
    /// Receiving the response to a request.
    Receiving { server: PeerId, inbox: Subject, until: Time },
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

impl Repair {
    fn new(lost: LostMessages, from: Sequence, mark: &StoreMark, now: Time) -> Self {
        let range = (lost.first.max(from), lost.last.min(mark.last));
        // If a record is partly applied here, the server must have applied all of it.
        let min_applied = mark.applied.plus(u64::from(mark.entries > 0));
        Self {
            piece: u64::MAX,
            requested: range,
            digest: RangeDigest::default(),
            next: range.0,
            bytes: 0,
            no_space: None,
            range,
            lost,
            min_applied,
            asks_any: false,
            donors: Vec::new(),
            step: Step::Backoff { until: now },
            turns: 0,
            block: BytesMut::new(),
            places: Vec::new(),
            until: None,
        }
    }

    /// The timeout of the current step.
    pub(in crate::stream) const fn deadline(&self) -> Time {
        match self.step {
            Step::Receiving { until, .. } | Step::Backoff { until } => until,
        }
    }

    /// Describes the repair for a report.
    pub(in crate::stream) fn describe(&self) -> String {
        let LostMessages { first, last, .. } = self.lost;
        let doing = match &self.step {
            Step::Receiving { server, .. } => {
                format!("requesting from {server}, attempt {}", self.turns)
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
        self.requested
    }

    /// The number of sequences received of the current piece.
    const fn received(&self) -> u64 {
        self.next.since(self.requested.0)
    }

    fn stop_listening(&self, context: &mut Context<'_>) {
        if let Step::Receiving { inbox, .. } = &self.step {
            context.out.unsubscribe(inbox);
        }
    }
}

impl Phase {
    fn repair(&mut self) -> Option<&mut Repair> {
        match self {
            Self::Restoring(restore) => restore.repair.as_mut(),
            _ => None,
        }
    }
}

impl Stream {
    /// Starts the repair of messages that a read of the restore found lost. Stops the stream if the
    /// report is inconsistent or there is no other member.
    pub(in crate::stream) fn begin_repair(
        &mut self,
        context: &mut Context<'_>,
        lost: LostMessages,
    ) {
        let is_sole = self.is_sole(context);
        let Phase::Restoring(restore) = &mut self.phase else { return };
        self.notices.extend((!is_sole).then(|| Notice::StoreDamaged(lost.damage.clone())));
        let (mark, from) = (restore.mark(), restore.first());
        let taken_in = self.contents.index.at_or_after(lost.first).is_some();
        if taken_in || lost.last < lost.first.max(from) || lost.first > mark.last {
            let (first, last) = (lost.first, lost.last);
            let why = format!(
                "the store reported messages {first} to {last} as lost, which contradicts the read"
            );
            return self.stop(context, why);
        }
        if self.others.is_empty() && !context.pace.options.repair_logs {
            let why = format!("{}; no other member has the messages", lost.damage);
            return self.stop(context, why);
        }
        self.repair_range(context, lost);
        if is_sole && self.sole.is_none() {
            self.give_up_repair(context, &[]);
        }
    }

    /// Asks each donor once for the range that is being repaired, however little it has applied, and
    /// then goes on without that range. Returns whether it took one of these steps.
    pub(super) fn give_up_repair(&mut self, context: &mut Context<'_>, donors: &[Donor]) -> bool {
        let Phase::Restoring(restore) = &mut self.phase else { return false };
        let Some(repair) = &mut restore.repair else { return false };
        if !repair.donors.is_empty() && matches!(repair.step, Step::Receiving { .. }) {
            return false;
        }
        let is_untried = |it: &&Donor| {
            (it.last >= repair.range.0 || it.log >= repair.min_applied)
                && !repair.donors.contains(&it.peer)
        };
        if let Some(donor) = donors.iter().find(is_untried) {
            repair.donors.push(donor.peer);
            repair.discard_received();
            // A donor that has them only in its log must be told which record to apply.
            repair.asks_any = donor.last >= repair.range.0;
            if repair.asks_any && donor.last < repair.range.1 {
                // The next read finds the rest.
                (repair.range.1, repair.lost.last) = (donor.last, donor.last);
            }
            self.request_piece(context, donor.peer);
            return true;
        }
        repair.stop_listening(context);
        let lost = repair.lost.clone();
        (restore.repair, restore.passed_over) = (None, true);
        if restore.replaced_bytes(lost.first).is_some() {
            // The stored messages were only suspect, and are the best that remain.
            restore.suspect = SuspectRanges::default();
            let first = restore.first();
            self.restore_from(context, first);
        } else {
            self.notices.extend([not_served(&lost), Notice::Renewing]);
            self.restore_on(context, Some(lost.last.next()));
        }
        true
    }

    /// Whether this replica serves a request although its own repair is waiting. Otherwise replicas
    /// that are all damaged would wait for each other.
    ///
    /// A replica that is ahead of the requester must send its state, which it knows only if it has
    /// read its store before, unless the requester takes messages from any replica.
    pub(in crate::stream) fn serves_while_repairing(&self, request: &SyncRequest) -> bool {
        let is_salvage = request.term == SALVAGE && request.min_applied == Index::ZERO;
        if is_salvage && !matches!(self.phase, Phase::Stopped(_)) {
            return self.holdings().is_some();
        }
        let Phase::Restoring(restore) = &self.phase else { return false };
        let applied = restore.mark().applied;
        let ahead = applied > request.min_applied && restore.state.is_some();
        restore.repair.is_some()
            && restore.can_serve()
            && request.state
            && (applied == request.min_applied || ahead || request.min_applied == Index::ZERO)
    }

    /// Requests replacements for a range of lost or suspect messages.
    pub(in crate::stream) fn repair_range(
        &mut self,
        context: &mut Context<'_>,
        lost: LostMessages,
    ) {
        let Phase::Restoring(restore) = &mut self.phase else { return };
        let mut repair = Repair::new(lost, restore.first(), &restore.mark(), context.now);
        repair.piece = restore.supplier.map_or(repair.piece, |it| it.piece);
        if let Some((position, _)) =
            self.snapshot_waiting.as_deref().filter(|_| self.contents.snapshot_incomplete)
        {
            // Some of them came from a catchup, and are newer than this replica's applied index.
            repair.min_applied = repair.min_applied.max(position.index);
        }
        restore.repair = Some(repair);
        self.request_lost(context);
    }

    fn request_lost(&mut self, context: &mut Context<'_>) {
        let Phase::Restoring(restore) = &mut self.phase else { return };
        let Some(repair) = &mut restore.repair else { return };
        // The local log may end before the leader's addition.
        let stranger = self.leader.filter(|it| *it != self.me && !self.others.contains(it));
        let others: Vec<_> = self.others.iter().copied().chain(stranger).collect();
        let supplier = restore.supplier.filter(|_| repair.turns == 0);
        let Some(server) = repair.server(self.leader.or(supplier.map(|it| it.peer)), &others)
        else {
            repair.step = Step::Backoff { until: context.now + context.timers.catchup_retry };
            return;
        };
        // Without a leader, no other member may ever apply as much.
        let is_odd_round = (repair.turns / others.len()) % 2 == 1;
        let asks_any = (is_odd_round || supplier.is_some_and(|it| it.is_behind))
            && self.leader.is_none()
            && context.pace.options.repair_logs;
        repair.asks_any = asks_any && repair.lost.count.is_some();
        repair.turns = repair.turns.saturating_add(1);
        self.request_piece(context, server);
    }

    /// Requests the next piece from a member.
    fn request_piece(&mut self, context: &mut Context<'_>, server: PeerId) {
        let applied = self.contents.applied;
        let Some(repair) = self.phase.repair() else { return };
        repair.stop_listening(context);
        let (first, last) = repair.next_piece();
        let min_applied = if repair.asks_any { Index::ZERO } else { repair.min_applied };
        // With its term, the server learns that this record is committed.
        let names_record = self.leader.is_none() && min_applied == applied.index;
        let request = SyncRequest {
            peer: Some(self.me),
            first,
            last,
            delete_ranges: true,
            min_applied,
            term: match () {
                () if repair.asks_any && repair.donors.contains(&server) => SALVAGE,
                () if names_record => applied.term,
                () => Term::ZERO,
            },
            state: true,
            of: Some(server),
            ..SyncRequest::default()
        };
        let inbox = subject::sync_reply_subject(context.random);
        context.out.subscribe(self.group, inbox.clone());
        context.out.push(Command::Send {
            to: Destination::Peers(Arc::from([server])),
            subject: self.sync.clone(),
            reply: Some(inbox.clone()),
            payload: request.to_bytes(),
        });
        let until = context.now + context.timers.catchup_start;
        repair.step = Step::Receiving { server, inbox, until };
        let what = repair.describe();
        self.report(context, what);
    }

    /// Handles a message on one of the stream's inboxes while the store is being read.
    pub(in crate::stream) fn handle_repair_message(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        at: &Subject,
        payload: &Bytes,
    ) {
        let Some(repair) = self.phase.repair() else { return };
        let Step::Receiving { server, inbox, until } = &mut repair.step else { return };
        if inbox != at || from.is_some_and(|from| from != *server) {
            return;
        }
        *until = context.now + context.timers.catchup_silence;
        if payload == QUEUED {
            return;
        }
        let server = *server;
        match repair.receive(context, self.contents.retention.storage, payload) {
            Ok(true) if repair.next > repair.range.1 => match repair.is_missing_state(&self.others)
            {
                true => {
                    repair.discard_received();
                    self.repair_failed(context, &RepairError::NoState);
                }
                false => self.repaired(context, server),
            },
            Ok(true) => self.request_piece(context, server),
            Ok(false) => {}
            Err(error) => {
                repair.discard_received();
                if matches!(error, RepairError::TooMuch { .. }) {
                    repair.halve();
                }
                self.repair_failed(context, &error);
            }
        }
    }

    fn repair_failed(&mut self, context: &mut Context<'_>, error: &RepairError) {
        let Some(repair) = self.phase.repair() else { return };
        repair.stop_listening(context);
        repair.step = Step::Backoff { until: context.now + context.timers.catchup_retry };
        let what = format!("{}: {error}", repair.describe());
        self.report(context, what);
    }

    /// Handles the repair's deadline, if it has expired.
    pub(in crate::stream) fn repair_deadline(&mut self, context: &mut Context<'_>) {
        let Some(repair) = self.phase.repair() else { return };
        match repair.step {
            Step::Receiving { server, until, .. } if context.now >= until => {
                self.repair_timed_out(context, server);
            }
            Step::Backoff { until } if context.now >= until => self.request_lost(context),
            _ => {}
        }
    }

    /// Handles a stalled server. One that sent part of the range is waiting for an ack, so that
    /// amount becomes the piece size. The attempt fails if the server sent nothing, or everything
    /// but the end marker, which shows whether messages were deleted since.
    fn repair_timed_out(&mut self, context: &mut Context<'_>, server: PeerId) {
        let Some(repair) = self.phase.repair() else { return };
        let all = repair.next > repair.range.1;
        match repair.received() {
            received if received > 0 && !all => {
                repair.piece = repair.piece.min(received);
                self.request_piece(context, server);
            }
            _ if !all && !repair.donors.is_empty() && repair.next > repair.range.0 => {
                // The donor cannot read the rest, which the next read finds.
                (repair.range.1, repair.lost.last) =
                    (repair.next.previous(), repair.next.previous());
                self.repaired(context, server);
            }
            _ => {
                // Another server may still have messages that this one has removed.
                repair.discard_received();
                self.repair_failed(context, &RepairError::Silent);
            }
        }
    }

    /// Stores the range once the server has sent all that it has of it.
    fn repaired(&mut self, context: &mut Context<'_>, server: PeerId) {
        let Phase::Restoring(restore) = &mut self.phase else { return };
        let Some(mut repair) = restore.repair.take() else { return };
        repair.stop_listening(context);
        restore.supplier =
            Some(Supplier { peer: server, piece: repair.piece, is_behind: repair.asks_any });
        let replaced = restore.replaced_bytes(repair.lost.first).unwrap_or(repair.bytes);
        if repair.bytes > replaced
            && let Err(why) = NoSpace::check(context, repair.bytes - replaced)
        {
            repair.discard_received();
            repair.step = Step::Backoff { until: context.now + why.retry_delay(context) };
            (repair.no_space, repair.turns) = (Some(why), 0);
            let what = format!("{}: {why}", repair.describe());
            restore.repair = Some(repair);
            return self.report(context, what);
        }
        restore.held = restore.held.map(|held| (held + repair.bytes).saturating_sub(replaced));
        let Repair { lost, block, places, until, .. } = repair;
        let block = block.freeze();
        let applied = restore.mark().applied;
        // If a catchup follows, its final state will show what was deleted since.
        let snapshot_incomplete = self.contents.snapshot_incomplete;
        let no_catchup_follows = !snapshot_incomplete || self.snapshot_waiting.is_none();
        let ahead = until.filter(|until| no_catchup_follows && until.applied > applied);
        // The store keeps the persisted snapshot until all of its messages have arrived.
        let persist = restore.takes_from(ahead).filter(|_| !snapshot_incomplete);
        let LostMessages { first, last, .. } = lost;
        let what = format!("repaired messages {first} to {last}: {} received", places.len());
        let record = |place: &Place| {
            let (start, length) = (place.offset as usize, place.length as usize);
            StoredMessage { sequence: place.sequence, record: block.slice(start..start + length) }
        };
        let messages: Vec<_> = places.iter().map(record).collect();
        if let Err(why) = self.index_messages(context, &messages) {
            return self.stop(context, why);
        }
        let Phase::Restoring(restore) = &mut self.phase else { return };
        let store = &mut self.contents.store;
        if let Some(change) = persist {
            store.change(context.out, change, restore.marking(), 0);
        }
        if block.is_empty() && restore.defer_deleted_front(&self.contents.index, first, last) {
            self.report(context, what);
            return self.restore_on(context, Some(last.next()));
        }
        restore.repaired(&self.contents.index, first);
        let bytes = block.len() as u64;
        let change =
            StoreChange::Mend(alloc::boxed::Box::new(RepairRange { first, last, block, places }));
        store.change(context.out, change, restore.marking(), bytes);
        // A crash must not bring back the wrong messages, which might by then be on a majority.
        store.sync(context.out);
        self.report(context, what);
        self.restore_on(context, Some(last.next()));
    }
}
