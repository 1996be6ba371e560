//! Rebuilds a stream's index from its store, in reads of limited size, before anything is applied.
//! A start loads the saved index and reads the summaries after it, as far as the driver has those. A
//! rescan reads all messages.
//!
//! The store's mark is written atomically with the data it describes. So any sequence between its
//! first and last that the store does not have was deleted. Messages that the store has but cannot
//! read are fetched from another member (see `repair::fetch`).

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::fetch::{Donor, Repair, Repaired, Salvage, Supplier};
use super::incomplete::{self, PersistedCatchup};
use super::rescan::SuspectRanges;
use crate::command::{Command, PageOperation, Place, RepairRange, StoreChange};
use crate::event::{LostMessages, StoreMark, StoredMessage, StoredSummary};
use crate::ids::{Index, LoadId, PeerId, Sequence};
use crate::internal::context::Context;
use crate::stream::contents::Contents;
use crate::stream::index::{Reconciliation, StreamIndex};
use crate::stream::publish::header::Fields;
use crate::stream::space::NoSpace;
use crate::stream::turn::Turn;
use crate::subject::Subject;
use crate::time::Time;
use crate::wire::{
    CatchupState, RangeDigest, StorageType, StreamMessageView, StreamState, SyncRequest,
};

/// The last sequence above which a stream always asks for its saved index. An earlier run may have
/// kept fewer messages resident, and saved one.
const MAY_HAVE_SAVED: u64 = 2048;

/// The state of a restore after an input. The error describes why the store cannot be used.
pub(crate) type Outcome = Result<Restored, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Restored {
    /// It waits for the store or for another member.
    Partly,
    /// The index matches the store.
    Fully,
}

/// The progress of reading a store.
#[derive(Debug, Default)]
pub(crate) struct Restore {
    mark: StoreMark,
    /// The first sequence of the current read.
    first: Sequence,
    load: LoadId,
    /// The repair in progress, if any.
    repair: Option<Repair>,
    /// Bytes of the messages in the store, if it has been read before. They keep counting towards
    /// the node's limit.
    held: Option<u64>,
    /// The state of a member that is ahead and has supplied repaired messages.
    until: Option<CatchupState>,
    /// Stored messages that must be replaced.
    suspect: SuspectRanges,
    /// Lost messages at the front of the stream that were deleted elsewhere. The store change waits
    /// until the restore has found the new first sequence.
    gone: Option<(Sequence, Sequence)>,
    /// Whether lost messages were left out of the index, because no other replica has them.
    passed_over: bool,
    /// The member that supplied the last lost range.
    supplier: Option<Supplier>,
    /// Whether any range was suspect.
    replaces: bool,
    /// The stream's state at the mark, if the store has been read before.
    state: Option<StreamState>,
    /// Whether the current read is that of the saved index.
    loads_index: bool,
    /// The last sequence of the saved index, if that is in use.
    indexed: Sequence,
    /// The removals from the saved index, which precede all other reads, and their next step.
    reconciliation: Option<(Reconciliation, Time)>,
}

impl Restore {
    /// Starts to read a store, unless it has no usable messages. A new one begins at `first`.
    pub(crate) fn open(
        turn: &mut Turn<'_, '_>,
        mark: Option<StoreMark>,
        only_adds: Option<&Bytes>,
        spoilt: bool,
        first: Sequence,
    ) -> Option<Self> {
        let known = incomplete::opened(mark, only_adds, turn.context.limits);
        let Some((mark, persisted)) = known else {
            if first > Sequence::new(1) && !turn.contents.first_sequence_from_log {
                turn.contents.index.compact(first);
            }
            if spoilt || mark.is_some() {
                // The store cannot be trusted. The group's snapshot, or the log from its start,
                // rebuilds both the messages and the configuration.
                turn.contents.put(turn.context.out, StoreChange::Clear, 0);
                turn.contents.forget_configuration(turn.context.out);
            }
            return None;
        };
        turn.contents.restore(mark);
        let until = match persisted {
            Some(PersistedCatchup::Snapshot(target)) => {
                turn.contents.snapshot_incomplete = true;
                turn.contents.await_store(target);
                None
            }
            Some(PersistedCatchup::OnlyAdds(until)) => Some(until),
            None => None,
        };
        turn.contents.skip_to(mark.first.previous());
        if mark.first > mark.last {
            // Moves the first sequence past the last, even if there never was a message.
            turn.contents.index.compact(mark.first);
            turn.contents.until = until;
            return None;
        }
        let mut restore = Self::new(mark, until, SuspectRanges::default());
        let (context, group) = (&mut *turn.context, turn.contents.group);
        let resident = context.common.resident_messages();
        restore.loads_index = turn.contents.retention.storage == StorageType::File
            && resident.is_some_and(|it| mark.last.get() > it.min(MAY_HAVE_SAVED));
        if restore.loads_index {
            restore.load = context.out.next_load(group);
            context
                .out
                .push(Command::Page { group, operation: PageOperation::Load { id: restore.load } });
        } else {
            restore.read(turn);
        }
        Some(restore)
    }

    /// Continues with the saved index, or without it if it is of no use.
    pub(crate) fn handle_index(
        &mut self,
        turn: &mut Turn<'_, '_>,
        load: LoadId,
        saved: &[u8],
        mut live: Vec<(Sequence, Sequence)>,
    ) -> Outcome {
        if !self.reads(load) || !self.loads_index {
            return Ok(Restored::Partly);
        }
        if turn.contents.schedules.needs_all_messages() {
            // The index rejects a saved one for a store without messages, and has it discarded.
            live.clear();
        }
        match turn.contents.index.load(saved, live, self.mark.last) {
            Some(reconciliation) => {
                self.indexed = turn.contents.index.last();
                self.reconciliation = Some((reconciliation, turn.context.now));
            }
            None => self.read(turn),
        }
        self.reconcile(turn)
    }

    /// Takes a step of the removals from the saved index, if they are in progress.
    pub(in crate::stream) fn reconcile(&mut self, turn: &mut Turn<'_, '_>) -> Outcome {
        let Some((mut removals, _)) = self.reconciliation.take() else {
            return Ok(Restored::Partly);
        };
        let (Contents { index, removal, .. }, now) = (&mut *turn.contents, turn.context.now);
        removal.begin_step(turn.context);
        match removals.advance(index, &mut removal.allowance) {
            Ok(true) => {
                self.first = self.first.max(removals.read_from);
                self.read(turn);
            }
            Ok(false) => self.start_over(turn),
            Err(_) => self.reconciliation = Some((removals, index.resume_at(now))),
        }
        Ok(Restored::Partly)
    }

    /// Discards the saved index, and reads the store from its start.
    fn start_over(&mut self, turn: &mut Turn<'_, '_>) {
        turn.contents.discard_messages(turn.context);
        turn.contents.forget_messages();
        turn.contents.restore(self.mark);
        turn.contents.skip_to(self.mark.first.previous());
        (self.first, self.indexed) = (self.mark.first, Sequence::ZERO);
        self.read(turn);
    }

    /// Empties the index of a running replica. [`read`](Self::read) starts to rebuild it.
    pub(crate) fn rescan(
        context: &mut Context<'_>,
        contents: &mut Contents,
        suspect: SuspectRanges,
    ) -> Self {
        contents.rescan_requested = false;
        let mark = contents.mark();
        let first = suspect.next().map_or(mark.first, |run| run.first.min(mark.first));
        let (held, state) = (Some(contents.index.bytes()), Some(contents.state()));
        contents.discard_messages(context);
        contents.forget_messages();
        contents.skip_to(first.previous());
        Self { first, held, state, ..Self::new(mark, contents.until.take(), suspect) }
    }

    /// Starts to restore the store that `mark` describes, replacing the `suspect` ranges.
    fn new(mark: StoreMark, until: Option<CatchupState>, suspect: SuspectRanges) -> Self {
        let replaces = suspect.next().is_some();
        Self { replaces, mark, first: mark.first, until, suspect, ..Self::default() }
    }

    /// Whether the store's readable messages are exactly those of the mark, so that they can repair
    /// another replica.
    fn can_serve(&self) -> bool {
        let exact = !self.marking().only_added && self.mark.entries == 0;
        exact && self.gone.is_none() && !self.replaces
    }

    /// Whether `load` is the restore's current read.
    pub(crate) fn reads(&self, load: LoadId) -> bool {
        self.load == load && self.repair.is_none()
    }

    /// The store's mark.
    pub(in crate::stream) const fn mark(&self) -> StoreMark {
        self.mark
    }

    /// The mark to write with the next store change.
    const fn marking(&self) -> StoreMark {
        let only_added = self.mark.only_added || self.until.is_some();
        StoreMark { only_added, ..self.mark }
    }

    /// Records the repair of the range that starts at `first`. The stream's first sequence may
    /// change if the range was suspect or at the front.
    fn repaired(&mut self, index: &StreamIndex, first: Sequence) {
        if let Some(run) = self.suspect.starting_at(first) {
            self.mark.first = run.first_with(index);
        } else if first <= self.mark.first && index.messages() > 0 {
            self.mark.first = index.first();
        }
    }

    /// Handles a repair of `first..=last` that returned no messages. Returns true if the range was
    /// lost, not suspect, and precedes all messages. Its store change is then deferred to the end.
    fn defer_deleted_front(
        &mut self,
        index: &StreamIndex,
        first: Sequence,
        last: Sequence,
    ) -> bool {
        let front = self.suspect.starting_at(first).is_none() && index.messages() == 0;
        if front {
            self.gone = Some((self.gone.map_or(first, |(first, _)| first), last));
        }
        front
    }

    /// Records that repaired messages come from a member that is `ahead`. Returns the change that
    /// must be persisted before them, if any.
    fn takes_from(&mut self, ahead: Option<CatchupState>) -> Option<StoreChange> {
        let known = self.until.as_ref().map(|until| until.applied);
        let later = ahead.filter(|ahead| Some(ahead.applied) > known);
        let change = later.as_ref().map(|until| StoreChange::OnlyAdds(until.to_bytes()));
        self.until = later.or(self.until.take());
        change
    }

    pub(in crate::stream) const fn held(&self) -> Option<u64> {
        self.held
    }

    pub(in crate::stream) const fn is_repairing(&self) -> bool {
        self.repair.is_some()
    }

    pub(in crate::stream) fn no_space(&self) -> Option<NoSpace> {
        self.repair.as_ref()?.no_space()
    }

    /// The reason why no server could supply the range that is being repaired, if it is not the network.
    pub(crate) fn obstacle(&self, others: &[PeerId]) -> Option<&str> {
        self.repair.as_ref()?.obstacle.lasting(others)
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.repair.as_ref().map(Repair::deadline)
    }

    /// The time of the next step of [`reconcile`](Self::reconcile).
    pub(in crate::stream) fn next_step(&self) -> Option<Time> {
        self.reconciliation.as_ref().map(|(_, step)| *step)
    }

    /// Whether this replica serves a request although its own repair is waiting. Otherwise replicas
    /// that are all damaged would wait for each other.
    ///
    /// A replica that is ahead of the requester must send its state, which it knows only if it has
    /// read its store before, unless the requester takes messages from any replica.
    pub(in crate::stream) fn serves(&self, request: &SyncRequest) -> bool {
        let ahead = self.mark.applied > request.min_applied && self.state.is_some();
        let suits = ahead || [self.mark.applied, Index::ZERO].contains(&request.min_applied);
        self.is_repairing() && self.can_serve() && request.state && suits
    }

    /// The state that ends the response to such a request, if it is known.
    pub(in crate::stream) fn final_state(&self, served: RangeDigest) -> Option<CatchupState> {
        let state = self.state.clone().filter(|_| self.can_serve())?;
        Some(CatchupState { applied: self.mark.applied, served, state })
    }

    /// Starts the current read, or repairs the suspect range that starts there.
    pub(crate) fn read(&mut self, turn: &mut Turn<'_, '_>) {
        self.loads_index = false;
        let (first, next_suspect) = (self.first, self.suspect.next());
        if let Some(run) = next_suspect.filter(|run| run.first <= first) {
            return self.start_repair(turn, run.as_lost());
        }
        let last = next_suspect.map_or(self.mark.last, |run| run.first.previous());
        let (context, group) = (&mut *turn.context, turn.contents.group);
        let (messages, bytes) = (context.limits.read_messages, context.limits.load);
        if context.common.disk.summaries && self.held.is_none() {
            let id = context.out.next_load(group);
            context.out.push(Command::ReadSummaries { id, group, first, last, messages, bytes });
            self.load = id;
        } else {
            self.load = context.out.read(group, (first, last), messages, bytes);
        }
    }

    /// Continues after everything before `next` is indexed or given up.
    pub(crate) fn read_on(&mut self, turn: &mut Turn<'_, '_>, next: Option<Sequence>) -> Outcome {
        // A read stops before a suspect range.
        let next = next.or_else(|| self.suspect.next().map(|run| run.first));
        let Some(next) = next.filter(|it| *it <= self.mark.last) else { return self.finish(turn) };
        if next <= self.first {
            return Err(format!("reading the store makes no progress at message {next}"));
        }
        self.suspect.reached(next);
        self.first = next;
        self.read(turn);
        Ok(Restored::Partly)
    }

    /// Indexes the result of `load`, if that is the current read.
    pub(crate) fn handle_read(
        &mut self,
        turn: &mut Turn<'_, '_>,
        load: LoadId,
        messages: &[StoredMessage],
        next: Option<Sequence>,
    ) -> Outcome {
        if !self.reads(load) {
            return Ok(Restored::Partly);
        }
        self.index_messages(turn, messages)?;
        self.read_on(turn, next)
    }

    /// Like [`handle_read`](Self::handle_read), for summaries.
    pub(in crate::stream) fn handle_summaries(
        &mut self,
        turn: &mut Turn<'_, '_>,
        load: LoadId,
        summaries: &[StoredSummary],
        next: Option<Sequence>,
    ) -> Outcome {
        if !self.reads(load) {
            return Ok(Restored::Partly);
        }
        let contents = &mut *turn.contents;
        if super::summaries::add(contents, summaries, self.indexed, self.mark.last).is_none() {
            let after = contents.index.last();
            return Err(format!("the store returned an invalid summary after message {after}"));
        }
        contents.review_window(turn.context);
        self.read_on(turn, next)
    }

    /// Adds stored messages to the index.
    ///
    /// # Errors
    /// A description of the message that cannot be decoded or is out of place.
    fn index_messages(
        &self,
        turn: &mut Turn<'_, '_>,
        messages: &[StoredMessage],
    ) -> Result<(), String> {
        let mut unpacked = Vec::new();
        for stored in messages {
            let sequence = stored.sequence;
            let message =
                StreamMessageView::decode(&stored.record, &mut unpacked, turn.context.limits)
                    .map_err(|error| format!("cannot decode stored message {sequence}: {error}"))?;
            let fields = Fields::of(message.header);
            if Sequence::ZERO < sequence && sequence <= self.indexed {
                turn.contents.added(sequence, &message, &fields);
            } else if sequence > self.mark.last || !turn.contents.add(sequence, &message, &fields) {
                return Err(format!(
                    "the store returned message {sequence} out of order or out of range"
                ));
            }
        }
        // Ids arrive in message order, so the oldest expire first.
        turn.contents.review_window(turn.context);
        Ok(())
    }

    fn finish(&mut self, turn: &mut Turn<'_, '_>) -> Outcome {
        let (mark, Turn { context, contents, .. }) = (self.mark, turn);
        contents.skip_to(mark.last);
        if self.indexed > Sequence::ZERO {
            contents.last_message_id.take_if(|_| !contents.index.contains(mark.last));
            contents.lifetimes.look_ahead(&contents.index);
        }
        if mark.last_time != 0 && !contents.index.contains(mark.last) {
            contents.last_time = mark.last_time;
        }
        let (first, marked) = (contents.index.first(), mark.first);
        contents.until = self.until.take();
        // A member that is ahead may have removed the first messages.
        let later = self.gone.is_some() || contents.mark().only_added;
        if let Some((first, last)) = self.gone {
            let range = RepairRange { first, last, block: Bytes::new(), places: Vec::new() };
            contents.put(context.out, StoreChange::Mend(Box::new(range)), 0);
            contents.store.sync(context.out);
        }
        match self.passed_over || first == marked || later && first > marked {
            true => Ok(Restored::Fully),
            false => Err(format!("the store begins at message {first}, but its mark at {marked}")),
        }
    }

    /// Starts the repair of messages that the current read found lost. Fails if the report is
    /// inconsistent or there is no other member.
    pub(crate) fn handle_lost(&mut self, turn: &mut Turn<'_, '_>, lost: LostMessages) -> Outcome {
        if self.indexed > Sequence::ZERO {
            // A repair can only append to the index.
            self.start_over(turn);
            return Ok(Restored::Partly);
        }
        let LostMessages { first, last, .. } = lost;
        let taken_in = turn.contents.index.at_or_after(first).is_some();
        if taken_in || last < first.max(self.first) || first > self.mark.last {
            return Err(format!(
                "the store reported messages {first} to {last} as lost, which contradicts the read"
            ));
        }
        self.start_repair(turn, lost);
        Ok(Restored::Partly)
    }

    fn start_repair(&mut self, turn: &mut Turn<'_, '_>, lost: LostMessages) {
        let repair = Repair::new(turn, lost, self.first, &self.mark, self.supplier);
        self.repair.insert(repair).request(turn, self.supplier);
    }

    /// Handles a message, if it responds to the repair's request.
    pub(crate) fn handle_message(
        &mut self,
        turn: &mut Turn<'_, '_>,
        from: Option<PeerId>,
        at: &Subject,
        reply: Option<Subject>,
        payload: &Bytes,
    ) -> Outcome {
        let supplier =
            self.repair.as_mut().and_then(|it| it.handle_message(turn, from, at, reply, payload));
        supplier.map_or(Ok(Restored::Partly), |supplier| self.store_repair(turn, supplier))
    }

    /// Handles the [`deadline`](Self::deadline) or the [next step](Self::next_step), if it is due.
    pub(crate) fn handle_deadline(&mut self, turn: &mut Turn<'_, '_>) -> Outcome {
        if self.next_step().is_some_and(|step| step <= turn.context.now) {
            return self.reconcile(turn);
        }
        let supplier = self.repair.as_mut().and_then(|it| it.handle_deadline(turn, self.supplier));
        supplier.map_or(Ok(Restored::Partly), |supplier| self.store_repair(turn, supplier))
    }

    /// Takes one step to end a repair that no member will serve. After [`Salvage::Lost`], the caller
    /// [reads on](Self::read_on).
    pub(in crate::stream) fn salvage(
        &mut self,
        turn: &mut Turn<'_, '_>,
        donors: &[Donor],
    ) -> Salvage {
        let salvage = self.repair.as_mut().map_or(Salvage::Waiting, |it| it.salvage(turn, donors));
        let Salvage::Lost(lost) = &salvage else { return salvage };
        (self.repair, self.passed_over) = (None, true);
        if self.suspect.starting_at(lost.first).is_none() {
            return salvage;
        }
        // The stored messages were only suspect, and are the best that remain.
        self.suspect = SuspectRanges::default();
        self.read(turn);
        Salvage::Continued
    }

    /// Stores the range once the supplier has sent all that it has of it.
    fn store_repair(&mut self, turn: &mut Turn<'_, '_>, supplier: Supplier) -> Outcome {
        self.supplier = Some(supplier);
        let repaired = self.repair.as_mut().and_then(|repair| repair.take(turn, &self.suspect));
        let Some(Repaired { range, bytes, replaced, until }) = repaired else {
            return Ok(Restored::Partly);
        };
        self.repair = None;
        self.held = self.held.map(|held| (held + bytes).saturating_sub(replaced));
        // If a catchup follows, its final state will show what was deleted since.
        let snapshot_incomplete = turn.contents.snapshot_incomplete;
        let no_catchup_follows = !snapshot_incomplete || turn.contents.awaited.is_none();
        let ahead = until.filter(|until| no_catchup_follows && until.applied > self.mark.applied);
        // The store keeps the persisted snapshot until all of its messages have arrived.
        let persist = self.takes_from(ahead).filter(|_| !snapshot_incomplete);
        let RepairRange { first, last, ref block, ref places } = range;
        let record = |place: &Place| {
            let (start, length) = (place.offset as usize, place.length as usize);
            StoredMessage { sequence: place.sequence, record: block.slice(start..start + length) }
        };
        let messages: Vec<_> = places.iter().map(record).collect();
        self.index_messages(turn, &messages)?;
        let (Contents { store, index, .. }, out) = (&mut *turn.contents, &mut *turn.context.out);
        if let Some(change) = persist {
            store.change(out, change, self.marking(), 0);
        }
        if !(block.is_empty() && self.defer_deleted_front(index, first, last)) {
            self.repaired(index, first);
            let bytes = block.len() as u64;
            store.change(out, StoreChange::Mend(Box::new(range)), self.marking(), bytes);
            // A crash must not bring back the wrong messages, which might by then be on a majority.
            store.sync(out);
        }
        turn.report(format!("repaired messages {first} to {last}: {} received", messages.len()));
        self.read_on(turn, Some(last.next()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::Damage;
    use crate::stream::tests::{commands, next_read, next_request, stored, with_replica};

    /// Rescans a store that has lost its first message.
    fn damaged(turn: &mut Turn<'_, '_>) -> Restore {
        let mut restore = Restore::rescan(turn.context, turn.contents, SuspectRanges::default());
        let damage = Damage { file: "store".into(), offset: None, what: "bad".into() };
        let first = Sequence::new(1);
        let lost = LostMessages { first, last: first, count: Some(1), damage };
        assert_eq!(restore.handle_lost(turn, lost), Ok(Restored::Partly));
        restore
    }

    #[test]
    fn a_store_that_contradicts_its_mark_is_refused() {
        with_replica(2, |turn| {
            let mut restore = Restore::rescan(turn.context, turn.contents, Default::default());
            restore.read(turn);
            let load = next_read(turn);
            let why = "the store begins at message 2, but its mark at 1";
            assert_eq!(restore.handle_read(turn, load, &[stored(2)], None), Err(why.into()));
        });
    }

    #[test]
    fn a_repaired_range_is_written_and_synced_once_it_is_complete() {
        with_replica(1, |turn| {
            let (mut restore, (inbox, _)) = (damaged(turn), next_request(turn));
            restore.handle_message(turn, None, &inbox, None, &stored(1).record).unwrap();
            assert!(commands(turn).is_empty());
            let outcome = restore.handle_message(turn, None, &inbox, None, &Bytes::new());
            assert_eq!((outcome, turn.contents.index.messages()), (Ok(Restored::Fully), 1));
            let written = commands(turn);
            assert!(matches!(written[1], Command::Store { change: StoreChange::Mend(_), .. }));
            assert!(matches!(written[2], Command::SyncStore { .. }));
        });
    }

    #[test]
    fn a_range_is_given_up_after_each_donor_was_asked_once() {
        with_replica(1, |turn| {
            let (mut restore, peer) = (damaged(turn), PeerId::from_name("n3"));
            let donors = [Donor { peer, last: Sequence::new(1), log: Index::ZERO }];
            assert!(matches!(restore.salvage(turn, &donors), Salvage::Continued));
            assert!(matches!(restore.salvage(turn, &donors), Salvage::Waiting));
            turn.context.now = restore.deadline().unwrap();
            restore.handle_deadline(turn).unwrap();
            assert!(matches!(restore.salvage(turn, &donors), Salvage::Lost(_)));
            assert_eq!(restore.read_on(turn, None), Ok(Restored::Fully));
        });
    }
}
