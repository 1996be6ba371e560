//! Restores the next firing times that the stored schedules and messages do not show.
//!
//! The schedules are stored before each snapshot, so the log has every later firing. A snapshot carries
//! the times to the replicas that catch up. A time only ever increases, so the highest one is right.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem::take;

use bytes::Bytes;

use super::{Repeat, Schedule, Schedules, next_firing_in};
use crate::event::StoreMark;
use crate::ids::{Index, Sequence};
use crate::internal::sorted::sort_by_key;
use crate::limits::Limits;
use crate::stream::Stream;
use crate::stream::index::StreamIndex;
use crate::stream::publish::header::Fields;
use crate::wire::{AppendEntry, ConfigureStream, EntryKind, Op, ScheduleState, StreamMessageView};

/// The times that wait until their schedules are indexed.
#[derive(Debug, Default)]
pub(in crate::stream) struct Recall {
    /// The store's last whole record at the start, and its entries of the next, if the log is read.
    applied: Option<(Index, u32)>,
    /// By a schedule's subject, the timestamp of its last firing in the log, and the next time.
    logged: BTreeMap<Bytes, (i64, i64)>,
    /// The newest snapshot's index, and its times by the sequences of the schedules.
    snapshot: (Index, BTreeMap<Sequence, i64>),
}

impl Recall {
    pub(in crate::stream) fn read_snapshot(&mut self, index: Index, data: &Bytes, limits: &Limits) {
        if index >= self.snapshot.0 {
            let state = ConfigureStream::schedules(data, limits).unwrap_or_default();
            self.snapshot = (index, state.next_firings.into_iter().collect());
        }
    }

    /// Notes the firings that the store has applied. Later ones may be uncommitted.
    fn read_record(&mut self, record: &Bytes, limits: &Limits) -> Option<()> {
        let (entry, applied) = (AppendEntry::decode(record).ok()?, self.applied?);
        let normal = entry.entries.views().filter(|(kind, _)| *kind == EntryKind::Normal);
        for ((_, data), before) in normal.zip(0..) {
            let mut unpacked = Vec::new();
            if (entry.previous_index, before) < applied
                && matches!(Op::of(data), Ok(Op::Message | Op::CompressedMessage))
                && let Ok(message) = StreamMessageView::decode(data, &mut unpacked, limits)
                && let Some((subject, next)) = next_firing_in(&Fields::of(message.header))
            {
                self.logged.insert(Bytes::copy_from_slice(subject), (message.timestamp, next));
            }
        }
        Some(())
    }
}

impl Schedules {
    /// What the messages do not show. The ended schedules come newest first, and the firings earliest first.
    pub(in crate::stream) fn state(&self, index: &StreamIndex) -> ScheduleState {
        let repeating = self
            .by_subject
            .values()
            .filter(|it| it.repeats_since.is_some() && index.contains(it.sequence));
        let mut next_firings: Vec<_> = repeating.map(|it| (it.sequence, it.next)).collect();
        sort_by_key(&mut next_firings, |(_, next)| *next);
        let ended = self.ended.iter().rev().copied().filter(|it| index.contains(*it)).collect();
        ScheduleState { ended, next_firings }
    }

    /// Completes the times once the store is read. `last` is the timestamp of its last message.
    pub(in crate::stream) fn restored(&mut self, last: i64) {
        self.apply_logged();
        if self.persisted.take().is_none() || self.recall.applied.is_none() {
            self.estimate(last);
        }
    }

    /// Completes the times at the end of a catchup.
    pub(in crate::stream) fn caught_up(&mut self, last: i64) {
        let times = take(&mut self.recall.snapshot.1);
        self.adopt(&times);
        self.estimate(last);
    }

    /// Takes the next times of some schedules, by their sequences.
    pub(super) fn adopt(&mut self, times: &BTreeMap<Sequence, i64>) {
        let known = self
            .by_subject
            .iter()
            .filter_map(|(subject, it)| Some((subject.clone(), *times.get(&it.sequence)?)));
        for (subject, next) in known.collect::<Vec<_>>() {
            self.advance(&subject, i64::MAX, next);
        }
    }

    fn apply_logged(&mut self) {
        for (subject, (fired, next)) in take(&mut self.recall.logged) {
            self.advance(&subject, fired, next);
        }
    }

    /// Raises a schedule's next time, unless it has replaced the one that `fired` at that timestamp.
    fn advance(&mut self, subject: &Bytes, fired: i64, next: i64) {
        let is_same = |it: &&Schedule| it.repeats_since.is_some_and(|since| since < fired);
        if let Some(schedule) = self.by_subject.get(subject).filter(is_same) {
            let next = next.max(schedule.next);
            self.set(subject, Schedule { next, due: next, repeat: None, ..*schedule });
        }
    }

    /// Assumes that each schedule without a known time has fired until `last`, as nats-server does.
    /// A snapshot of nats-server or of an earlier release has no times.
    pub(super) fn estimate(&mut self, last: i64) {
        let past = self.by_time.iter().take_while(|((due, _), _)| *due <= last);
        let past: Vec<_> = past.map(|(_, subject)| subject.clone()).collect();
        for subject in past {
            let Some(schedule) = self.by_subject.get(&subject).cloned() else { continue };
            let next = match schedule.repeat {
                None => continue,
                Some(Repeat::Cron(cron)) => cron.after(last).unwrap_or(schedule.next),
                Some(Repeat::Every(every)) => {
                    let missed = last.saturating_sub(schedule.next) / every + 1;
                    schedule.next.saturating_add(missed.saturating_mul(every))
                }
            };
            self.set(&subject, Schedule { next, due: next, ..schedule });
        }
    }
}

impl Stream {
    /// Announces that [`recall_firings`](Self::recall_firings) will get the log of a store with this mark.
    pub(crate) fn expect_log(&mut self, mark: Option<StoreMark>) {
        self.contents.window.expect_log(mark);
        let mark = mark.filter(|_| self.contents.schedules.persisted.is_some());
        self.contents.schedules.recall.applied = mark.map(|it| (it.applied, it.entries));
    }

    /// Takes the firings from records that a start has read.
    pub(crate) fn recall_firings(&mut self, records: &[Bytes], limits: &Limits) {
        let schedules = &mut self.contents.schedules;
        if schedules.recall.applied.is_some() {
            records.iter().for_each(|record| _ = schedules.recall.read_record(record, limits));
            if schedules.persisted.is_none() {
                schedules.apply_logged();
            }
        }
    }
}
