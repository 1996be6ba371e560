//! Applies the committed records of a stream's log, in order.
//!
//! Upstream: `applyStreamEntries` and `applyStreamMsgOp` in `server/jetstream_cluster.go`. A
//! record's effect depends only on the stream and the record, so it is the same on every replica.
//! The leader additionally responds to clients. A record's messages go to the store as one block,
//! which shares the record's bytes. A message's sequence is
//! `proposed sequence + 1 - failed messages`.
//!
//! As in nats-server, each replica applies the subject transform here: the log holds messages as
//! published, and the block is a copy with the stored subjects. A message is also copied to remove
//! its `Nats-Request-Info` header, which identifies a publisher from another account.
//!
//! An entry that cannot be decoded, or is meant for another state machine, stops the stream before
//! any of it is applied. A replica that continued would diverge from those that understand it.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use thiserror::Error;

use super::SourcePosition;
use super::catchup::cancel::Stopped;
use super::changes::{Changes, ranges};
use super::contents::{Applied, Contents};
use super::index::Sweep;
use super::publish::header::{self, Fields};
use super::publish::header_edit;
use super::resume::Unfinished;
use super::staging::StagedMessage;
use super::{Notice, Phase, Stream, check_assigned};
use crate::canary::inject_bug;
use crate::command::{Place, Report, StoreChange};
use crate::config::ConfigError;
use crate::event::Damage;
use crate::ids::{Index, Sequence};
use crate::internal::context::Context;
use crate::internal::response::Response;
use crate::internal::work::Exhausted;
use crate::subject_transform::TooLong;
use crate::wire::{
    ApiError, ApiResponse, AppendEntry, BatchMessage, ConfigureStream, DeleteRange, EntryKind,
    KnownId, MessageDelete, Op, ResponseType, StorageType, StreamMessageView, StreamPurge,
    WireError,
};

/// The reason why a record cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(super) enum ApplyError {
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error("op {0} is not a stream op, or comes from a newer server")]
    Op(u8),
    #[error("proposed after sequence {found}, but the stream is at {expected}")]
    Sequence { expected: u64, found: u64 },
    #[error("a message of 4 GiB or more")]
    TooLarge,
    #[error("the entry is not part of the record")]
    Apart,
    #[error(transparent)]
    Subject(#[from] TooLong),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("the entry needs another step")]
    Unfinished,
}

impl From<Exhausted> for ApplyError {
    fn from(_: Exhausted) -> Self {
        Self::Unfinished
    }
}

/// The progress of the entry or message that is being applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    #[default]
    Start,
    /// It takes effect, and the removals that precede or complete that have begun.
    Admitted,
    /// The message is in the index, and the removals that it causes have begun.
    Added,
    /// The stream had this first sequence and this many messages before the purge. An unfiltered
    /// purge ends before `cut`.
    Purging { first: Sequence, held: u64, cut: Option<Sequence> },
}

impl Stream {
    /// Applies the next committed record. The entries of `entry` must be slices of `record`.
    ///
    /// The call is ignored before [`Notice::Ready`], while [`paused`](Self::paused) for a catchup
    /// or an earlier record, and for a record that is already applied. A record that removes many
    /// messages continues at the stream's [`deadline`](Self::deadline).
    pub fn apply(
        &mut self,
        context: &mut Context<'_>,
        index: Index,
        entry: &AppendEntry,
        record: &Bytes,
    ) {
        if !self.is_current() || self.is_applying() || index <= self.contents.applied.index {
            return;
        }
        self.contents.removal.begin_step(context);
        inject_bug!(context.limits, RemovesAtOnce, {
            self.contents.removal.allowance = crate::internal::work::Allowance::UNLIMITED;
        });
        self.apply_record(context, (index, entry, record), Changes::default());
    }

    /// Applies a record or the rest of one, as far as the allowance reaches.
    pub(super) fn apply_record(
        &mut self,
        context: &mut Context<'_>,
        (index, entry, record): (Index, &AppendEntry, &Bytes),
        mut changes: Changes,
    ) {
        match self.apply_entries(context, &mut changes, (index, entry, record)) {
            Ok(()) => self.serve_waiting(context),
            Err(ApplyError::Unfinished) => {
                self.contents.read_ahead(context, entry);
                let (entry, record) = (entry.clone(), record.clone());
                let until = self.contents.index.resume_at(context.now);
                self.suspension.begin(Unfinished { index, entry, record, changes }, until);
                self.contents.store.hold_reads();
            }
            Err(error) => {
                let number = self.contents.applied.entries;
                self.stop(context, format!("log record {index}, entry {number}: {error}"));
            }
        }
    }

    fn apply_entries(
        &mut self,
        context: &mut Context<'_>,
        changes: &mut Changes,
        (index, entry, record): (Index, &AppendEntry, &Bytes),
    ) -> Result<(), ApplyError> {
        let already = self.contents.applied.entries;
        let mut number = 0_u32;
        let mut handed_over = false;
        for (kind, data) in entry.entries.views() {
            if kind != EntryKind::Normal {
                // nats-server passes these kinds to its streams, where they abandon an incomplete
                // batch. It filters out the others, so a batch may continue after them.
                let ends = matches!(
                    kind,
                    EntryKind::AddPeer
                        | EntryKind::RemovePeer
                        | EntryKind::Snapshot
                        | EntryKind::OldSnapshot
                );
                if ends && number >= already {
                    self.contents.abandon_batch();
                }
                handed_over |= ends;
                continue;
            }
            handed_over = true;
            number += 1;
            if number <= already {
                continue;
            }
            self.apply_entry(context, changes, record, data)?;
            changes.stage = Stage::Start;
            // This needs no write of its own: the next change's mark carries it.
            self.contents.applied.entries = number;
        }
        // A record with no entry for the stream, such as a new leader's first, also abandons the
        // batch.
        let ends_batch = !handed_over;
        inject_bug!(context.limits, LeftBatchGoesOn, ends_batch = false);
        if entry.entries.is_empty() && self.may_follow_gap() {
            self.contents.lose_batch(entry.term);
        }
        if ends_batch {
            inject_bug!(context.limits, HalfBatchSurvives, {
                self.apply_batch(context, changes, record)?
            });
            self.contents.abandon_batch();
        }
        let applied = Applied { index, term: entry.term, entries: 0 };
        Ok(self.finish_record(context, changes, record, applied)?)
    }

    /// Passes a fully applied record's changes to the store.
    fn finish_record(
        &mut self,
        context: &mut Context<'_>,
        changes: &mut Changes,
        record: &Bytes,
        applied: Applied,
    ) -> Result<(), Exhausted> {
        let index = applied.index;
        let exact = self.contents.leave_add_only_mode(context, index, &mut changes.removed)?;
        self.persist_positions(context.out, changes.before_sourced.take());
        match changes.take(record) {
            None if exact => {
                self.contents.applied = applied;
                self.contents.put(context.out, StoreChange::Mark, 0);
            }
            None => self.contents.moved(applied),
            Some((change, bytes)) => {
                self.contents.applied = applied;
                self.contents.put(context.out, change, bytes);
            }
        }
        if exact {
            self.contents.settle(context.out);
        }
        self.contents.schedules.prune(&self.contents.index);
        self.contents.lifetimes.prune(&self.contents.index);
        self.contents.persist_schedules(context.out, context.now);
        self.contents.review_whole_window(context);
        Ok(())
    }

    fn apply_entry(
        &mut self,
        context: &mut Context<'_>,
        changes: &mut Changes,
        record: &Bytes,
        data: &[u8],
    ) -> Result<(), ApplyError> {
        let op = Op::of(data)?;
        if matches!(op, Op::Batch | Op::BatchCommit) {
            return self.apply_batch_message(context, changes, record, data);
        }
        inject_bug!(context.limits, HalfBatchSurvives, {
            self.apply_batch(context, changes, record)?
        });
        // Any other entry abandons the staged batch.
        self.contents.abandon_batch();
        match op {
            Op::Message | Op::CompressedMessage => {
                let mut unpacked = Vec::new();
                let message = StreamMessageView::decode(data, &mut unpacked, context.limits)?;
                self.apply_message(context, changes, record, (data, message))
            }
            Op::DeleteMessage => {
                let delete = MessageDelete::decode(&record.slice_ref(data), context.limits)?;
                self.contents.removal.begin_entry(context);
                let Contents { index, removal, .. } = &mut self.contents;
                index.admit_removal(delete.sequence, &mut removal.allowance)?;
                let erase = !delete.no_erase && context.common.disk.erases;
                if erase {
                    self.flush(context, changes, record);
                }
                self.apply_delete(context, changes, delete.sequence, erase);
                Ok(())
            }
            Op::Purge => {
                let purge = StreamPurge::decode(&record.slice_ref(data), context.limits)?;
                if changes.stage == Stage::Start {
                    self.flush(context, changes, record);
                }
                Ok(self.apply_purge(context, changes, &purge)?)
            }
            Op::DeleteRange => {
                let range = DeleteRange::decode(&record.slice_ref(data), context.limits)?;
                self.apply_delete_range(&range)
            }
            Op::ConfigureStream => {
                let entry = ConfigureStream::decode(&record.slice_ref(data), context.limits)?;
                check_assigned(&entry.config)?;
                self.flush(context, changes, record);
                Ok(self.apply_configuration(context, &mut changes.stage, entry)?)
            }
            op => Err(ApplyError::Op(op.as_u8())),
        }
    }

    fn apply_batch_message(
        &mut self,
        context: &mut Context<'_>,
        changes: &mut Changes,
        record: &Bytes,
        data: &[u8],
    ) -> Result<(), ApplyError> {
        if changes.batch.is_some() {
            return self.apply_batch(context, changes, record);
        }
        // Shares the record's bytes.
        let data = record.slice_ref(data);
        let part = BatchMessage::decode(&data, context.limits)?;
        let inner = data.slice(BatchMessage::inner_offset(&data)?..);
        let commit = part.view().commit;
        if self.may_follow_gap() && self.contents.lacks_start_of(&part) {
            return Ok(());
        }
        if !self.contents.stage(context.limits, &part, (inner, record)) || !commit {
            return Ok(());
        }
        self.apply_batch(context, changes, record)
    }

    /// Stores the messages of the staged batch.
    fn apply_batch(
        &mut self,
        context: &mut Context<'_>,
        changes: &mut Changes,
        record: &Bytes,
    ) -> Result<(), ApplyError> {
        if let Some(staged) = self.contents.staged.take() {
            let (messages, block) = staged.into_block(record);
            if block.as_ptr() != record.as_ptr() {
                self.flush(context, changes, record);
            }
            changes.batch = Some((messages.into(), block));
        }
        let Some((mut messages, block)) = changes.batch.take() else { return Ok(()) };
        while let Some(StagedMessage { data, message, .. }) = messages.front() {
            if let Err(error) = self.apply_message(context, changes, &block, (data, message.view()))
            {
                changes.batch = Some((messages, block));
                return Err(error);
            }
            messages.pop_front();
        }
        if block.as_ptr() != record.as_ptr() {
            // The mark of this change must count the current entry as applied.
            self.contents.applied.entries += 1;
            self.flush(context, changes, &block);
            self.contents.applied.entries -= 1;
        }
        Ok(())
    }

    /// Checks a message against the stream's state. Returns whether it is to be stored, and otherwise
    /// completes it.
    #[inline]
    fn admit_message(
        &mut self,
        context: &mut Context<'_>,
        changes: &mut Changes,
        record: &Bytes,
        (message, fields): (&StreamMessageView<'_>, &Fields<'_>),
    ) -> Result<bool, ApplyError> {
        let proposed = message.sequence;
        let expected = self.contents.index.last().plus(self.contents.failed);
        if let Some(mut publisher) = self.publisher() {
            publisher.report_trace(context, message, proposed == expected);
        }
        if proposed < expected {
            // It is already stored, or a purge moved past it.
            if let Some(mut publisher) = self.publisher() {
                publisher.rejected(context, message, &ApiError::STREAM_SEQUENCE_NOT_MATCH);
            }
            return Ok(false);
        }
        if proposed > expected {
            if !self.may_follow_gap() {
                let (expected, found) = (expected.get(), proposed.get());
                return Err(ApplyError::Sequence { expected, found });
            }
            // A sole member skips log records that it cannot read, and so their sequences.
            let end = self.contents.index.last();
            let (first, last) = (end.next(), end.plus(proposed.since(expected)));
            let what = format!("messages {first} to {last} are lost with their log records");
            let damage = Damage { file: "log".into(), offset: None, what };
            self.notices.push_back(Notice::StoreDamaged(damage));
            self.contents.skip_to(last);
        }
        let sequence = self.contents.index.last().next();
        if message.is_skip() && message.header.is_empty() && message.payload.is_empty() {
            // The last message id stays known, as in nats-server.
            self.contents.index.skip_to(sequence);
            if let Some(id) = KnownId::of_skip(message.reply, sequence) {
                self.contents.dedupe.store_hashed(id);
            }
            if let Some(mut publisher) = self.publisher() {
                publisher.skipped(context, proposed);
            }
            return Ok(false);
        }
        if message.sourced {
            let position =
                fields.source.map(|field| SourcePosition { field, suffix: message.reply });
            self.apply_position(context, changes, record, position);
        } else if let Some(error) = self.contents.wrong_last_message_id(fields) {
            self.contents.failed += 1;
            if let Some(mut publisher) = self.publisher() {
                publisher.rejected(context, message, &error);
            }
            return Ok(false);
        }
        Ok(true)
    }

    fn apply_message(
        &mut self,
        context: &mut Context<'_>,
        changes: &mut Changes,
        record: &Bytes,
        (data, mut message): (&[u8], StreamMessageView<'_>),
    ) -> Result<(), ApplyError> {
        // The fields are large, so a message without a header shares a constant.
        let (published, rewritten);
        let mut fields = Fields::NONE;
        if !message.header.is_empty() {
            published = Fields::of(message.header);
            fields = &published;
        }
        if changes.stage == Stage::Start {
            if !self.admit_message(context, changes, record, (&message, fields))? {
                return Ok(());
            }
            self.contents.removal.begin_entry(context);
            changes.stage = Stage::Admitted;
        }
        let (subject, header) = self.rewritten_parts(&message, fields)?;
        if let Some(header) = &header {
            rewritten = Fields::of(header);
            fields = &rewritten;
        }
        message.subject = subject.as_deref().unwrap_or(message.subject);
        message.header = header.as_deref().unwrap_or(message.header);
        if changes.stage == Stage::Admitted {
            let now = message.timestamp;
            inject_bug!(context.limits, EndsByOwnClock, now = context.wall_time().as_timestamp());
            self.contents.expire(now, &mut changes.removed)?;
            // Once it is added, a message that waits would count both as stored and as in flight.
            self.contents.require_evicted(message.subject)?;
            let (offset, length) = match (&subject, &header) {
                (None, None) => changes.place(record, data)?,
                _ => changes.copy(record, &message)?,
            };
            let sequence = self.contents.index.last().next();
            if context.out.clients.enabled {
                self.republish(sequence, &message);
            }
            if !self.contents.add(sequence, &message, fields) {
                return Err(ApplyError::TooLarge);
            }
            changes.places.push(Place { sequence, offset, length });
            changes.stage = Stage::Added;
        }
        let sequence = self.contents.index.last();
        let ignored = message.sourced && self.contents.retention.ignores_copied_rollups;
        inject_bug!(context.limits, CopiedRollupPurges, ignored = false);
        let rollup = (!ignored).then_some(fields);
        self.contents.enforce_retention(sequence, rollup, &mut changes.removed)?;
        changes.stage = Stage::Start;
        assert_eq!(self.contents.index.last(), sequence, "evictions leave the last sequence");
        // The message stays in flight until here, so that the leader's checks never overlook it.
        if let Some(mut publisher) = self.publisher() {
            publisher.stored(context, &message, fields);
        }
        Ok(())
    }

    /// Records the position that a sourced message names, if it names one.
    fn apply_position(
        &mut self,
        context: &mut Context<'_>,
        changes: &mut Changes,
        record: &Bytes,
        source: Option<SourcePosition<'_>>,
    ) {
        let Some((source, configured)) = source.zip(self.contents.configured.as_ref()) else {
            return;
        };
        self.origins.applied(&configured.config, source);
        if changes.before_sourced.is_none() {
            self.flush(context, changes, record);
            changes.before_sourced = Some(self.contents.mark());
        }
    }

    /// The subject and header to store, each `None` if it is stored as proposed.
    fn rewritten_parts(
        &self,
        message: &StreamMessageView<'_>,
        fields: &Fields<'_>,
    ) -> Result<(Option<Vec<u8>>, Option<Bytes>), ApplyError> {
        let subject = match &self.contents.transform {
            Some(transform) => Some(transform.stored(message.subject, message.sequence)?),
            None => None,
        };
        let header = fields.request_info.map(|_| {
            let header = Bytes::copy_from_slice(message.header);
            header_edit::remove(&header, header::REQUEST_INFO)
        });
        let markers = self.contents.lifetimes.markers;
        let longer = markers.lengthened(header.as_deref().unwrap_or(message.header), fields);
        Ok((subject, longer.or(header)))
    }

    /// Moves the last sequence past a range that a mirror's origin has deleted. Any part of the
    /// range up to the last sequence is already applied.
    fn apply_delete_range(&mut self, range: &DeleteRange) -> Result<(), ApplyError> {
        let Some(last) = range.last() else { return Ok(()) };
        let end = self.contents.index.last();
        // An only replica may have skipped the records before this one.
        if range.first > end.next() && !self.may_follow_gap() {
            let (expected, found) = (end.get(), range.first.previous().get());
            return Err(ApplyError::Sequence { expected, found });
        }
        self.contents.index.skip_to(last);
        Ok(())
    }

    fn apply_delete(
        &mut self,
        context: &mut Context<'_>,
        changes: &mut Changes,
        sequence: Sequence,
        erase: bool,
    ) {
        let removed = match erase {
            true => self.contents.erase(context.out, sequence, &self.origins),
            false => !self.contents.only_adds() && self.contents.index.remove(sequence),
        };
        if removed && !erase {
            changes.removed.push(sequence);
        }
        let own = self.leadership.as_mut().and_then(|own| own.delete_applied());
        let Some(request) = own else { return };
        let kind = ResponseType::MessageDelete;
        let answer = match removed {
            true => Response::done(ApiResponse::success(kind).to_bytes()),
            false => Response::refusal(kind, self.not_deleted(sequence)),
        };
        context.out.answer(request, answer);
    }

    /// The error for deleting a missing message. nats-server's file store distinguishes sequences
    /// outside the stream's range from interior deletes. Its memory store does not.
    fn not_deleted(&self, sequence: Sequence) -> ApiError {
        let index = &self.contents.index;
        let failed = |why: &str| ApiError::STREAM_MSG_DELETE_FAILED.with(&[("err", &why)]);
        match self.config.storage {
            StorageType::File if sequence > index.last() => failed("stream store EOF"),
            StorageType::File if sequence < index.first() || sequence == Sequence::ZERO => {
                failed("no message found")
            }
            _ => ApiError::SEQUENCE_NOT_FOUND.with(&[("seq", &sequence)]),
        }
    }

    fn apply_purge(
        &mut self,
        context: &mut Context<'_>,
        changes: &mut Changes,
        purge: &StreamPurge,
    ) -> Result<(), Exhausted> {
        let request = purge.request.clone().unwrap_or_default();
        // A purge without a limit ends at the last sequence that the proposing leader knew.
        let before = match (request.before, request.keep) {
            (Sequence::ZERO, 0) => purge.last.next(),
            (before, _) => before,
        };
        let before = Some(before).filter(|before| *before > Sequence::new(1));
        let all = matches!(request.filter.as_str(), "" | ">");
        let index = &self.contents.index;
        let (first, held, cut) = match changes.stage {
            Stage::Purging { first, held, cut } => (first, held, cut),
            _ => {
                let cut = all
                    .then(|| before.or_else(|| self.contents.cut_to_keep(request.keep)))
                    .flatten();
                (index.first(), index.messages(), cut)
            }
        };
        changes.stage = Stage::Purging { first, held, cut };
        // A purge beyond the end moves the last sequence and leaves no messages, so it is safe in
        // add-only mode.
        let beyond = all && before > Some(index.last().next());
        let change = if self.contents.only_adds() && !beyond {
            None
        } else if let Some(cut) = cut {
            // The last message id is kept, because nats-server still checks expected ids against
            // it.
            self.contents.remove_below(context, cut)?;
            self.contents.front_removed(first)
        } else if all {
            None
        } else {
            let before = before.unwrap_or(Sequence::ZERO);
            let sweep = || Sweep::matching(request.filter.as_bytes(), before, request.keep);
            self.contents.sweep(sweep, &mut changes.removed)?;
            if request.keep == 0 {
                self.purges.note(request.filter, before.previous().min(purge.last));
            }
            let removed = Some(core::mem::take(&mut changes.removed)).filter(|it| !it.is_empty());
            let is_whole = self.contents.index.messages() == 0;
            removed.map(|removed| if is_whole { StoreChange::Clear } else { ranges(removed) })
        };
        if let Some(change) = change {
            // The mark of this change must count the current entry as applied.
            self.contents.applied.entries += 1;
            self.contents.put(context.out, change, 0);
            self.contents.applied.entries -= 1;
        }
        let purged = held - self.contents.index.messages();
        let own = self.leadership.as_mut().and_then(|own| own.purge_applied());
        if let Some(request) = own {
            context.out.answer(request, Response::done(ApiResponse::purged(purged).to_bytes()));
        }
        Ok(())
    }

    /// Passes the record's changes so far to the store.
    fn flush(&mut self, context: &mut Context<'_>, changes: &mut Changes, record: &Bytes) {
        self.persist_positions(context.out, changes.before_sourced.take());
        if let Some((change, bytes)) = changes.take(record) {
            self.contents.put(context.out, change, bytes);
        }
    }

    /// Stops the stream after a fatal error. It no longer applies, serves or leads.
    pub(super) fn stop(&mut self, context: &mut Context<'_>, why: String) {
        self.leadership_lost(context);
        self.server.stop(context);
        context.out.report(self.group, Report::StoodAside(why.clone()));
        self.notices.push_back(Notice::Stopped(why.clone()));
        self.phase = Phase::Stopped(Stopped::new(why));
    }
}

impl Contents {
    /// The new first sequence after an unfiltered purge that keeps the last `keep`, or `None` if it
    /// removes nothing. In memory it counts sequences, as older nats-servers and releases do for
    /// the same entry; a leader therefore proposes a sequence instead.
    fn cut_to_keep(&self, keep: u64) -> Option<Sequence> {
        match self.retention.storage {
            StorageType::File => self.index.cut_to_keep(keep),
            StorageType::Memory if keep == 0 || keep >= self.index.messages() => None,
            StorageType::Memory => Some(Sequence::new(self.index.last().get() - (keep - 1))),
        }
    }

    /// The store change that removes everything from the old `first` sequence up to the current
    /// one.
    fn front_removed(&self, first: Sequence) -> Option<StoreChange> {
        if self.index.messages() == 0 {
            return Some(StoreChange::Clear);
        }
        let gone = self.index.first() > first;
        gone.then(|| StoreChange::Remove(alloc::vec![(first, self.index.first().previous())]))
    }
}
