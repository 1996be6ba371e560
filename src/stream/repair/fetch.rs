//! Messages that a store lost, fetched from another member while the store is being read.
//!
//! The rule: what the store cannot verify is not in the stream before a member that has applied as
//! much has said what is there. One run of lost messages is mended at a time and put in its place in
//! one piece, so that a crash leaves it lost or mended; what the store still has is not touched.
//!
//! A run is asked for in pieces that a server sends without an acknowledgement, for nothing is on disk
//! before all of it is here. How much that is shows when the server falls silent in the middle.
//!
//! Who is asked may be ahead, and have removed some of them meanwhile, or only add itself, and have others
//! too. So the replica only adds until it is as far (see `exact`).
//!
//! A run that would make the stream larger waits until the node's storage limit allows that. Lost messages are always
//! repaired: they take the space that they had before.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};
use thiserror::Error;

use crate::command::{Command, Destination, Place, RepairRange, StoreChange};
use crate::context::Context;
use crate::event::{LostMessages, StoreMark, StoredMessage};
use crate::ids::{Index, PeerId, Sequence};
use crate::stream::index::message_size;
use crate::stream::restore::Restore;
use crate::stream::space::NoSpace;
use crate::stream::{Notice, Phase, Stream};
use crate::subject::{self, Subject};
use crate::time::Time;
use crate::wire::{
    CatchupNote, CatchupState, DeleteRange, Op, RangeDigest, StorageType, StreamMessageView,
    SyncRequest, WireError,
};

/// How often each member is asked for the state that members of our own kind send at the end.
const STATE_ROUNDS: usize = 8;

/// A run of lost messages, and what of it came so far.
#[derive(Debug)]
pub(in crate::stream) struct Repair {
    lost: LostMessages,
    /// What of it is asked for: messages in front of the stream's first are gone anyway.
    range: (Sequence, Sequence),
    /// What a member must have applied to know.
    min_applied: Index,
    step: Step,
    /// How often a member was asked.
    turns: usize,
    /// How many sequences are asked for at once, and those that are being asked for now.
    piece: u64,
    requested: (Sequence, Sequence),
    /// What came of them.
    digest: RangeDigest,
    /// What came, and the sequence that is to come next.
    block: BytesMut,
    places: Vec<Place>,
    next: Sequence,
    /// Bytes that the messages in `block` count for.
    bytes: u64,
    /// Set while the repair is paused at the storage limit.
    pub(in crate::stream) no_space: Option<NoSpace>,
    /// The newest state that a member told at the end of a piece.
    until: Option<CatchupState>,
}

#[derive(Debug)]
enum Step {
    /// Has asked, and receives.
    Receiving { server: PeerId, inbox: Subject, until: Time },
    /// Waits before it asks another.
    Backoff { until: Time },
}

/// Why what comes is of no use.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
enum RepairError {
    #[error("bad message: {0}")]
    Wire(#[from] WireError),
    #[error("bad message: op {0}")]
    Op(u8),
    #[error("a range of no deleted messages")]
    Nothing,
    #[error("expected sequence {expected} of those up to {last}, found {found}")]
    Sequence { expected: Sequence, last: Sequence, found: Sequence },
    #[error("the end came before sequence {expected}")]
    TooEarly { expected: Sequence },
    #[error("more than {limit} bytes came")]
    TooMuch { limit: u64 },
    #[error("silent for too long")]
    Silent,
    #[error("some are gone, and the state that says so did not come")]
    NoState,
    #[error("what came is not what was sent")]
    Differs,
}

impl Repair {
    fn new(lost: LostMessages, from: Sequence, mark: &StoreMark, now: Time) -> Self {
        let range = (lost.first.max(from), lost.last.min(mark.last));
        // A record of which a part is applied is applied by who has all of it.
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
            step: Step::Backoff { until: now },
            turns: 0,
            block: BytesMut::new(),
            places: Vec::new(),
            until: None,
        }
    }

    /// When it wants to be woken.
    pub(in crate::stream) const fn deadline(&self) -> Time {
        match self.step {
            Step::Receiving { until, .. } | Step::Backoff { until } => until,
        }
    }

    /// What it does, in words.
    pub(in crate::stream) fn describe(&self) -> String {
        let LostMessages { first, last, .. } = self.lost;
        let doing = match &self.step {
            Step::Receiving { server, .. } => format!("asks {server}, try {}", self.turns),
            Step::Backoff { .. } => "rests".to_string(),
        };
        format!("messages {first} to {last} are not good here: {doing}")
    }

    /// Takes one message; whether it was the last of the piece.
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

    /// The end of a piece, which members of our own kind tell by their state.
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
        // A store loses what lies together: no more than one of its blocks.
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

    /// The member to ask: who leads, then each in its turn.
    fn server(&self, leader: Option<PeerId>, others: &[PeerId]) -> Option<PeerId> {
        let leader = leader.filter(|leader| self.turns == 0 && others.contains(leader));
        leader.or_else(|| others.get(self.turns.checked_rem(others.len())?).copied())
    }

    /// Whether as many came as the store had.
    fn is_complete(&self) -> bool {
        self.lost.count == Some(self.places.len() as u64)
    }

    /// Whether some are gone elsewhere, and nobody said since when, as members of our own kind do:
    /// that was lost on the way. One that never says it is believed after a while.
    fn is_missing_state(&self, others: &[PeerId]) -> bool {
        !self.is_complete()
            && self.until.is_none()
            && self.turns <= others.len().saturating_mul(STATE_ROUNDS)
    }

    /// Begins with nothing: what came is of no use.
    fn discard_received(&mut self) {
        self.next = self.range.0;
        self.bytes = 0;
        self.block.clear();
        self.places.clear();
        self.until = None;
    }

    /// Asks for the first half of a run that is not believed, or lacking: nobody knew how large it is. The rest comes
    /// behind it.
    fn halve(&mut self) {
        let (first, last) = self.range;
        if self.lost.count.is_none() && last > first {
            self.range.1 = first.plus(last.since(first) / 2);
            self.lost.last = self.range.1;
        }
    }

    /// The next piece; how much a server sends unasked is as much as came of the last.
    fn next_piece(&mut self) -> (Sequence, Sequence) {
        let last = self.next.plus(self.piece.saturating_sub(1));
        self.requested = (self.next, last.min(self.range.1));
        self.digest = RangeDigest::default();
        self.requested
    }

    /// How many sequences of the piece came.
    const fn received(&self) -> u64 {
        self.next.since(self.requested.0)
    }

    fn stop_listening(&self, context: &mut Context<'_>) {
        if let Step::Receiving { inbox, .. } = &self.step {
            context.out.unsubscribe(inbox);
        }
    }
}

impl Stream {
    /// The store says that messages are lost which it was asked for by `load`: while it is being
    /// read they are mended; later the read has failed.
    pub(in crate::stream) fn begin_repair(
        &mut self,
        context: &mut Context<'_>,
        lost: LostMessages,
    ) {
        let Phase::Restoring(restore) = &mut self.phase else { return };
        self.notices.push_back(Notice::StoreDamaged(lost.damage.clone()));
        let (mark, from) = (restore.mark(), restore.first());
        let taken_in = self.contents.index.at_or_after(lost.first).is_some();
        if taken_in || lost.last < lost.first.max(from) || lost.first > mark.last {
            let (first, last) = (lost.first, lost.last);
            let why = format!(
                "the store lost messages {first} to {last}, but gave some, or was not asked"
            );
            return self.stop(context, why);
        }
        if self.others.is_empty() {
            let why = format!("{}; no other member has the messages", lost.damage);
            return self.stop(context, why);
        }
        self.repair_range(context, lost);
    }

    /// Asks for messages that take the place of these, which the store lost or which are not believed.
    pub(in crate::stream) fn repair_range(
        &mut self,
        context: &mut Context<'_>,
        lost: LostMessages,
    ) {
        let Phase::Restoring(restore) = &mut self.phase else { return };
        let mut repair = Repair::new(lost, restore.first(), &restore.mark(), context.now);
        if let Some((position, _)) =
            self.snapshot_waiting.as_ref().filter(|_| self.contents.snapshot_incomplete)
        {
            // Some of them came by a catchup, from behind what is applied here.
            repair.min_applied = repair.min_applied.max(position.index);
        }
        restore.repair = Some(repair);
        self.request_lost(context);
    }

    fn request_lost(&mut self, context: &mut Context<'_>) {
        let Phase::Restoring(Restore { repair: Some(repair), .. }) = &mut self.phase else {
            return;
        };
        let Some(server) = repair.server(self.leader, &self.others) else {
            repair.step = Step::Backoff { until: context.now + context.timers.catchup_retry };
            return;
        };
        repair.turns = repair.turns.saturating_add(1);
        self.request_piece(context, server);
    }

    /// Asks a member for the next of the lost messages.
    fn request_piece(&mut self, context: &mut Context<'_>, server: PeerId) {
        let Phase::Restoring(Restore { repair: Some(repair), .. }) = &mut self.phase else {
            return;
        };
        repair.stop_listening(context);
        let (first, last) = repair.next_piece();
        let request = SyncRequest {
            peer: Some(self.me),
            first,
            last,
            delete_ranges: true,
            min_applied: repair.min_applied,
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

    /// A message reached an inbox of this stream's while its store is being read.
    pub(in crate::stream) fn handle_repair_message(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        at: &Subject,
        payload: &Bytes,
    ) {
        let Phase::Restoring(Restore { repair: Some(repair), .. }) = &mut self.phase else {
            return;
        };
        let Step::Receiving { server, inbox, until } = &mut repair.step else { return };
        if inbox != at || from.is_some_and(|from| from != *server) {
            return;
        }
        *until = context.now + context.timers.catchup_silence;
        let server = *server;
        match repair.receive(context, self.contents.retention.storage, payload) {
            Ok(true) if repair.next > repair.range.1 => match repair.is_missing_state(&self.others)
            {
                true => {
                    repair.discard_received();
                    self.repair_failed(context, &RepairError::NoState);
                }
                false => self.repaired(context),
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
        let Phase::Restoring(Restore { repair: Some(repair), .. }) = &mut self.phase else {
            return;
        };
        repair.stop_listening(context);
        repair.step = Step::Backoff { until: context.now + context.timers.catchup_retry };
        let what = format!("{}: {error}", repair.describe());
        self.report(context, what);
    }

    /// A moment of its deadline has come.
    pub(in crate::stream) fn repair_deadline(&mut self, context: &mut Context<'_>) {
        let Phase::Restoring(Restore { repair: Some(repair), .. }) = &self.phase else { return };
        match repair.step {
            Step::Receiving { server, until, .. } if context.now >= until => {
                self.repair_timed_out(context, server);
            }
            Step::Backoff { until } if context.now >= until => self.request_lost(context),
            _ => {}
        }
    }

    /// A server that sent a part waits for acknowledgements: it is asked for as much at once from now
    /// on. One that sent nothing is given up; so is one that sent all but the end, which tells
    /// whether some are gone since.
    fn repair_timed_out(&mut self, context: &mut Context<'_>, server: PeerId) {
        let Phase::Restoring(Restore { repair: Some(repair), .. }) = &mut self.phase else {
            return;
        };
        let all = repair.next > repair.range.1;
        match repair.received() {
            received if received > 0 && !all => {
                repair.piece = received;
                self.request_piece(context, server);
            }
            _ => {
                // Another server may not have removed yet what this one had.
                repair.discard_received();
                self.repair_failed(context, &RepairError::Silent);
            }
        }
    }

    /// All that a member has of the lost messages is here.
    fn repaired(&mut self, context: &mut Context<'_>) {
        let Phase::Restoring(restore) = &mut self.phase else { return };
        let Some(mut repair) = restore.repair.take() else { return };
        repair.stop_listening(context);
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
        // Who has yet to catch up is told at the end of that what is gone since.
        let snapshot_incomplete = self.contents.snapshot_incomplete;
        let no_catchup_follows = !snapshot_incomplete || self.snapshot_waiting.is_none();
        let ahead = until.filter(|until| no_catchup_follows && until.applied > applied);
        // The snapshot is what the store remembers until all of its messages are here.
        let persist = restore.takes_from(ahead).filter(|_| !snapshot_incomplete);
        let LostMessages { first, last, .. } = lost;
        let what = format!("messages {first} to {last} are mended: {} came", places.len());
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
        // Were it lost with a crash, the wrong ones would be back, and by then perhaps the majority.
        store.sync(context.out);
        self.report(context, what);
        self.restore_on(context, Some(last.next()));
    }
}
