//! Rebuilds a stream's index from its store, in reads of limited size, before anything is applied.
//! A start reads only the messages' summaries, if the driver has them. A rescan reads the messages.
//!
//! The store's mark is written atomically with the data it describes. So any sequence between its
//! first and last that the store does not have was deleted. Messages that the store has but cannot
//! read are fetched from another member (see `repair::fetch`).

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::command::{Command, RepairRange, StoreChange};
use crate::context::Context;
use crate::event::{StoreMark, StoredMessage, StoredSummary};
use crate::ids::{LoadId, Sequence};
use crate::limits::Limits;
use crate::subject;
use crate::wire::{CatchupState, StreamMessageView, StreamState, SummaryReader};

use super::index::StreamIndex;
use super::publish::header::Fields;
use super::repair::fetch::{Repair, Supplier};
use super::repair::incomplete::{self, PersistedCatchup};
use super::repair::rescan::SuspectRanges;
use super::{Notice, Phase, Stream};

/// The progress of reading a store.
#[derive(Debug)]
pub(super) struct Restore {
    mark: StoreMark,
    /// The first sequence of the current read.
    first: Sequence,
    load: LoadId,
    /// The repair in progress, if any.
    pub(super) repair: Option<Repair>,
    /// Bytes of the messages in the store, if it has been read before. They keep counting towards
    /// the node's limit.
    pub(super) held: Option<u64>,
    /// The state of a member that is ahead and has supplied repaired messages.
    until: Option<CatchupState>,
    /// Stored messages that must be replaced.
    pub(super) suspect: SuspectRanges,
    /// Lost messages at the front of the stream that were deleted elsewhere. The store change waits
    /// until the restore has found the new first sequence.
    gone: Option<(Sequence, Sequence)>,
    /// Whether lost messages were left out of the index, because no other replica has them.
    pub(super) passed_over: bool,
    /// The member that supplied the last lost range.
    pub(super) supplier: Option<Supplier>,
    /// Whether any range was suspect.
    replaces: bool,
    /// The stream's state at the mark, if the store has been read before.
    pub(super) state: Option<StreamState>,
}

impl Restore {
    /// Starts to restore the store that `mark` describes, replacing the `suspect` ranges.
    pub(super) fn new(
        mark: StoreMark,
        until: Option<CatchupState>,
        suspect: SuspectRanges,
    ) -> Self {
        let (first, load) = (mark.first, LoadId::default());
        let replaces = suspect.next().is_some();
        Self {
            replaces,
            mark,
            first,
            load,
            repair: None,
            held: None,
            until,
            suspect,
            gone: None,
            passed_over: false,
            supplier: None,
            state: None,
        }
    }

    /// Whether the store's readable messages are exactly those of the mark, so that they can repair
    /// another replica.
    pub(super) fn can_serve(&self) -> bool {
        let exact = !self.marking().only_added && self.mark.entries == 0;
        exact && self.gone.is_none() && !self.replaces
    }

    /// Whether `load` is the restore's current read.
    pub(super) fn reads(&self, load: LoadId) -> bool {
        self.load == load && self.repair.is_none()
    }

    /// The store's mark.
    pub(super) const fn mark(&self) -> StoreMark {
        self.mark
    }

    /// The first sequence of the current read.
    pub(super) const fn first(&self) -> Sequence {
        self.first
    }

    /// The mark to write with the next store change.
    pub(super) const fn marking(&self) -> StoreMark {
        let only_added = self.mark.only_added || self.until.is_some();
        StoreMark { only_added, ..self.mark }
    }

    /// The stored bytes of the range that starts at `first`, if that range is suspect rather than
    /// lost.
    pub(super) fn replaced_bytes(&self, first: Sequence) -> Option<u64> {
        self.suspect.next().filter(|run| run.first == first).map(|run| run.bytes)
    }

    /// Records the repair of the range that starts at `first`. The stream's first sequence may
    /// change if the range was suspect or at the front.
    pub(super) fn repaired(&mut self, index: &StreamIndex, first: Sequence) {
        if let Some(run) = self.suspect.next().filter(|run| run.first == first) {
            self.mark.first = run.first_with(index);
        } else if first <= self.mark.first && index.messages() > 0 {
            self.mark.first = index.first();
        }
    }

    /// Handles a repair of `first..=last` that returned no messages. Returns true if the range was
    /// lost, not suspect, and precedes all messages. Its store change is then deferred to the end.
    pub(super) fn defer_deleted_front(
        &mut self,
        index: &StreamIndex,
        first: Sequence,
        last: Sequence,
    ) -> bool {
        let believed = self.suspect.next().is_none_or(|run| run.first != first);
        let front = believed && index.messages() == 0;
        if front {
            self.gone = Some((self.gone.map_or(first, |(first, _)| first), last));
        }
        front
    }

    /// Records that repaired messages come from a member that is `ahead`. Returns the change that
    /// must be persisted before them, if any.
    pub(super) fn takes_from(&mut self, ahead: Option<CatchupState>) -> Option<StoreChange> {
        let known = self.until.as_ref().map(|until| until.applied);
        let later = ahead.filter(|ahead| Some(ahead.applied) > known);
        let change = later.as_ref().map(|until| StoreChange::OnlyAdds(until.to_bytes()));
        self.until = later.or(self.until.take());
        change
    }
}

impl Stream {
    /// The store's mark if the store can be trusted, or `None` if it must be cleared.
    pub fn known_mark(
        mark: Option<StoreMark>,
        only_adds: Option<&Bytes>,
        limits: &Limits,
    ) -> Option<StoreMark> {
        incomplete::opened(mark, only_adds, limits).map(|(mark, _)| mark)
    }

    /// Starts the restore, which ends with [`Notice::Ready`].
    ///
    /// `mark` is `None` for a store that was never written. `only_adds` is the persisted catchup
    /// state. A `spoilt` (damaged) store without a usable mark is cleared.
    pub fn open(
        &mut self,
        context: &mut Context<'_>,
        mark: Option<StoreMark>,
        only_adds: Option<&Bytes>,
        spoilt: bool,
    ) {
        context.out.subscribe(self.group, self.sync.clone());
        context.out.subscribe(self.group, subject::comparison(&self.sync));
        let known = incomplete::opened(mark, only_adds, context.limits);
        let Some((mark, persisted)) = known else {
            if self.config.first_seq > 1 && !self.first_sequence_from_log {
                self.contents.index.compact(Sequence::new(self.config.first_seq));
            }
            if spoilt || mark.is_some() {
                // The store cannot be trusted. The group's snapshot, or the log from its start,
                // rebuilds both the messages and the configuration.
                self.contents.put(context.out, StoreChange::Clear, 0);
                self.contents.forget_configuration(context.out);
            }
            return self.ready(context);
        };
        self.contents.restore(mark);
        let until = match persisted {
            Some(PersistedCatchup::Snapshot(position, snapshot)) => {
                self.contents.snapshot_incomplete = true;
                self.await_store(position, snapshot);
                None
            }
            Some(PersistedCatchup::OnlyAdds(until)) => Some(until),
            None => None,
        };
        if mark.first > mark.last {
            self.contents.skip_to(mark.first.previous());
            // Moves the first sequence past the last, even if there never was a message.
            self.contents.index.compact(mark.first);
            self.contents.until = until;
            return self.ready(context);
        }
        self.contents.skip_to(mark.first.previous());
        self.phase =
            Phase::Restoring(Box::new(Restore::new(mark, until, SuspectRanges::default())));
        self.restore_from(context, mark.first);
    }

    /// Reads on from `first`, or repairs the suspect range that starts there.
    pub(super) fn restore_from(&mut self, context: &mut Context<'_>, first: Sequence) {
        let Phase::Restoring(restore) = &mut self.phase else { return };
        restore.first = first;
        let next_suspect = restore.suspect.next();
        if let Some(run) = next_suspect.filter(|run| run.first <= first) {
            return self.repair_range(context, run.as_lost());
        }
        let last = next_suspect.map_or(restore.mark.last, |run| run.first.previous());
        let (group, messages, bytes) =
            (self.group, context.limits.read_messages, context.limits.load);
        if context.pace.options.read_summaries && restore.held.is_none() {
            let id = context.out.next_load(group);
            context.out.push(Command::ReadSummaries { id, group, first, last, messages, bytes });
            restore.load = id;
        } else {
            restore.load = context.out.read(group, (first, last), messages, bytes);
        }
    }

    /// Continues the restore after everything before `next` is indexed.
    pub(super) fn restore_on(&mut self, context: &mut Context<'_>, next: Option<Sequence>) {
        let Phase::Restoring(restore) = &mut self.phase else { return };
        let (mut mark, first) = (restore.mark, restore.first);
        // A read stops before a suspect range.
        let next = next.or_else(|| restore.suspect.next().map(|run| run.first));
        match next.filter(|next| *next <= mark.last) {
            Some(next) if next <= first => {
                self.stop(
                    context,
                    format!("reading the store makes no progress at message {next}"),
                );
            }
            Some(next) => {
                restore.suspect.reached(next);
                self.restore_from(context, next);
            }
            None => {
                let (until, gone) = (restore.until.take(), restore.gone);
                if restore.passed_over {
                    self.contents.skip_to(mark.last);
                    mark.first = self.contents.index.first();
                }
                self.all_restored(context, mark, until, gone);
            }
        }
    }

    /// Continues the restore, if `load` is its read.
    pub(super) fn restored(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        messages: &[StoredMessage],
        next: Option<Sequence>,
    ) {
        if !matches!(&self.phase, Phase::Restoring(restore) if restore.reads(load)) {
            return;
        }
        match self.index_messages(context, messages) {
            Ok(()) => self.restore_on(context, next),
            Err(why) => self.stop(context, why),
        }
    }

    /// Like [`restored`](Self::restored), for summaries.
    pub(crate) fn handle_summaries(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        summaries: &[StoredSummary],
        next: Option<Sequence>,
    ) {
        let last = match &self.phase {
            Phase::Restoring(restore) if restore.reads(load) => restore.mark.last,
            _ => return,
        };
        let indexed = summaries.iter().try_for_each(|summary| self.index_summary(summary, last));
        self.contents.index.finish_bulk();
        if indexed.is_none() {
            let after = self.contents.index.last();
            let why = format!("the store returned an invalid summary after message {after}");
            return self.stop(context, why);
        }
        self.contents.dedupe.expire(context.wall_time().as_timestamp());
        self.restore_on(context, next);
    }

    /// Adds the live messages of a summary to the index. Returns `None` if one cannot be decoded, is
    /// out of order, or comes after `last`.
    fn index_summary(&mut self, stored: &StoredSummary, last: Sequence) -> Option<()> {
        let (mut reader, mut subjects) = (SummaryReader::new(&stored.summary), Vec::new());
        let mut live = &stored.live[..];
        while !reader.is_done() {
            let message = reader.read()?;
            while live.first().is_some_and(|(_, end)| *end < message.sequence) {
                live = &live[1..];
            }
            if live.first().is_none_or(|(start, _)| message.sequence < *start) {
                continue;
            }
            if subjects.len() <= message.subject_number {
                subjects.resize(message.subject_number + 1, None);
            }
            let subject = subjects.get_mut(message.subject_number)?;
            let added = message.sequence <= last
                && match message.header {
                    None => self.contents.add_summarized(&message, Fields::NONE, subject),
                    Some(header) => {
                        self.contents.add_summarized(&message, &Fields::of(header), subject)
                    }
                };
            added.then_some(())?;
        }
        Some(())
    }

    /// Adds stored messages to the index.
    ///
    /// # Errors
    /// A description of the message that cannot be decoded or is out of place.
    pub(super) fn index_messages(
        &mut self,
        context: &Context<'_>,
        messages: &[StoredMessage],
    ) -> Result<(), String> {
        let Phase::Restoring(restore) = &self.phase else { return Ok(()) };
        let mark = restore.mark;
        let mut unpacked = Vec::new();
        for stored in messages {
            let sequence = stored.sequence;
            let added = StreamMessageView::decode(&stored.record, &mut unpacked, context.limits);
            let added = added.map(|message| {
                let fields = Fields::of(message.header);
                sequence <= mark.last && self.contents.add(sequence, &message, &fields)
            });
            match added {
                Ok(true) => {}
                Ok(false) => {
                    return Err(format!(
                        "the store returned message {sequence} out of order or out of range"
                    ));
                }
                Err(error) => {
                    return Err(format!("cannot decode stored message {sequence}: {error}"));
                }
            }
        }
        // Ids arrive in message order, so the oldest expire first.
        self.contents.dedupe.expire(context.wall_time().as_timestamp());
        Ok(())
    }

    fn all_restored(
        &mut self,
        context: &mut Context<'_>,
        mark: StoreMark,
        until: Option<CatchupState>,
        gone: Option<(Sequence, Sequence)>,
    ) {
        self.contents.skip_to(mark.last);
        if mark.last_time != 0 && !self.contents.index.contains(mark.last) {
            self.contents.last_time = mark.last_time;
        }
        let first = self.contents.index.first();
        self.contents.until = until;
        // A member that is ahead may have removed the first messages.
        let later = gone.is_some() || self.contents.mark().only_added;
        if let Some((first, last)) = gone {
            let range = RepairRange { first, last, block: Bytes::new(), places: Vec::new() };
            self.contents.put(context.out, StoreChange::Mend(Box::new(range)), 0);
            self.contents.store.sync(context.out);
        }
        if first != mark.first && !(later && first > mark.first) {
            let why =
                format!("the store begins at message {first}, but its mark at {}", mark.first);
            return self.stop(context, why);
        }
        self.ready(context);
    }

    fn ready(&mut self, context: &mut Context<'_>) {
        self.phase = Phase::Current;
        self.contents.schedules.restored(self.contents.last_time);
        self.notices.push_back(Notice::Ready);
        if let Some((position, snapshot)) = self.snapshot_waiting.take().map(|waiting| *waiting) {
            self.process_snapshot(context, position, snapshot);
        }
        if self.is_current() {
            // There may be schedules that the store has not persisted yet.
            self.contents.persist_schedules_now(context.out, context.now);
            self.contents.complete_snapshot(context.out, context.now);
        }
    }
}
