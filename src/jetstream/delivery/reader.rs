//! A consumer's position in its stream, and the messages that it has read ahead of demand.
//!
//! Upstream: `selectStartingSeqNo` and `getNextMsg` in `server/consumer.go`.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

use super::acks::Redeliveries;
use super::read_budget::Supply;
use super::turn::{Task, Turn};
use crate::cluster::configs::filters;
use crate::cluster::watches::Restart;
use crate::command::Message;
use crate::ids::{LoadId, Sequence};
use crate::internal::work::Exhausted;
use crate::stream::index::{Cursor, Filters, StreamIndex};
use crate::time::{Duration, Time};
use crate::wire::{ApiError, ConsumerConfig, DeliverPolicy, GoTime};

/// The fewest and the most messages that one read asks for.
const MIN_READ: usize = 64;
pub(super) const MAX_READ: usize = 4096;
/// Maximum bytes of one read. The next read starts once less than this is buffered.
const READ_BYTES: u64 = 2 << 20;
/// The same while memory is scarce.
const SMALL_READ_BYTES: u64 = 32 << 10;
/// The time for which messages that were read ahead are kept without a delivery.
const KEEP: Duration = Duration::from_secs(1);
/// The pause after a failed read.
const RETRY: Duration = Duration::from_millis(250);

/// A read that waits for the store.
#[derive(Debug)]
struct Reading {
    load: Option<LoadId>,
    redeliveries: bool,
    /// An estimate, which counts against the node's budget.
    bytes: u64,
}

/// Reads the stream for one consumer, one batch at a time.
#[derive(Debug)]
pub(super) struct Reader {
    cursor: Cursor,
    /// The next new messages.
    ahead: VecDeque<Message>,
    /// The next redeliveries.
    again: VecDeque<Message>,
    /// Bytes in `ahead` and `again`.
    bytes: u64,
    reading: Option<Reading>,
    retry_at: Option<Time>,
    /// No new message is read before this time.
    postponed_until: Option<Time>,
    last_used: Time,
    /// Whether the last attempt to read lacked its client's credit.
    pub(super) awaits_credit: bool,
}

fn size(message: &Message) -> u64 {
    (size_of::<Message>() + message.subject.len() + message.header.len() + message.payload.len())
        as u64
}

/// The first message that was stored at or after a consumer's start time.
pub(super) fn first_at_start_time(
    config: &ConsumerConfig,
    index: &StreamIndex,
) -> Result<Sequence, Exhausted> {
    let time = config.opt_start_time.filter(|time| !time.is_zero());
    index.first_at_or_after_time(time.map_or(Some(0), GoTime::unix_nanos).unwrap_or(i64::MAX))
}

impl Reader {
    /// Creates a reader that continues at `from`.
    pub(super) fn resume(config: &ConsumerConfig, from: Sequence) -> Self {
        Self::new(Cursor::new(Filters::new(filters(config)), from))
    }

    /// Creates a reader that starts where the deliver policy says. With a `restart`, it starts as if
    /// the stream ended where it did at the consumer's creation.
    pub(super) fn start(
        config: &ConsumerConfig,
        index: &StreamIndex,
        restart: Option<Restart>,
    ) -> Result<Self, Exhausted> {
        let first_new = match restart {
            Some(Restart::After(end)) => end.min(index.last()).next(),
            Some(Restart::Since(time)) => index.first_at_or_after_time(time)?,
            None => index.last().next(),
        };
        let first = match config.deliver_policy {
            DeliverPolicy::All | DeliverPolicy::LastPerSubject => Sequence::ZERO,
            DeliverPolicy::Last => {
                let last = index.last_matching(&Filters::new(filters(config)));
                last.unwrap_or_default().min(first_new)
            }
            DeliverPolicy::New => first_new,
            DeliverPolicy::ByStartSequence => Sequence::new(config.opt_start_seq),
            DeliverPolicy::ByStartTime => first_at_start_time(config, index)?,
        };
        // A snapshot cannot hold a higher sequence.
        let first =
            first.max(index.first()).clamp(Sequence::new(1), Sequence::new(i64::MAX as u64));
        Ok(Self::start_at(config, first, first_new.previous()))
    }

    /// Creates a reader that starts at `first`. The policy `last_per_subject` applies through `newest_through`.
    pub(super) fn start_at(
        config: &ConsumerConfig,
        first: Sequence,
        newest_through: Sequence,
    ) -> Self {
        let mut cursor = Cursor::new(Filters::new(filters(config)), first);
        if config.deliver_policy == DeliverPolicy::LastPerSubject {
            cursor = cursor.last_per_subject(newest_through);
        }
        Self::new(cursor)
    }

    /// The starting position of a new consumer's reader.
    pub(super) fn first(
        &mut self,
        turn: &mut Turn<'_>,
        index: &StreamIndex,
    ) -> Result<Sequence, Exhausted> {
        if let DeliverPolicy::LastPerSubject | DeliverPolicy::ByStartTime =
            turn.consumer.config().deliver_policy
            && let [found] = turn.search(|it| self.cursor.peek(index, (Sequence::ZERO, 1), it))?[..]
        {
            self.cursor.advance(index, found.previous());
        }
        Ok(self.cursor.position())
    }

    const fn new(cursor: Cursor) -> Self {
        Self {
            cursor,
            ahead: VecDeque::new(),
            again: VecDeque::new(),
            bytes: 0,
            reading: None,
            retry_at: None,
            postponed_until: None,
            last_used: Time::ZERO,
            awaits_credit: false,
        }
    }

    /// The number of messages that have not been delivered yet.
    pub(super) fn undelivered(
        &mut self,
        turn: &mut Turn<'_>,
        index: &StreamIndex,
    ) -> Result<u64, Exhausted> {
        turn.search(|allowance| self.cursor.count(index, allowance))
    }

    /// Like [`undelivered`](Self::undelivered), however long it takes to count them.
    pub(super) fn undelivered_now(&mut self, index: &StreamIndex) -> u64 {
        self.cursor.pending(index)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes + self.reading.as_ref().map_or(0, |reading| reading.bytes)
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        let release = (self.bytes > 0).then(|| self.last_used + KEEP);
        [self.retry_at, self.postponed_until, release].into_iter().flatten().min()
    }

    pub(super) fn run_timers(&mut self, now: Time) {
        self.retry_at.take_if(|at| *at <= now);
        self.postponed_until.take_if(|at| *at <= now);
        if self.bytes > 0 && self.last_used + KEEP <= now {
            self.drop_messages();
        }
    }

    /// Frees the messages of a consumer that can send none before `until`.
    pub(super) fn postpone(&mut self, until: Time) {
        self.postponed_until = Some(until);
        self.drop_messages();
    }

    pub(super) fn capacity(&self) -> usize {
        self.ahead.capacity() + self.again.capacity()
    }

    /// Frees the queues that have drained.
    pub(super) fn release_memory(&mut self) {
        for queue in [&mut self.ahead, &mut self.again] {
            if queue.is_empty() {
                *queue = VecDeque::new();
            }
        }
    }

    /// The payload size of the next buffered message, or zero.
    pub(super) fn next_size(&self) -> u64 {
        self.again.front().or(self.ahead.front()).map_or(0, |next| next.payload.len() as u64)
    }

    pub(super) fn drop_messages(&mut self) {
        self.ahead = VecDeque::new();
        self.again = VecDeque::new();
        self.bytes = 0;
        // A read in flight continues after the dropped messages.
        self.reading = None;
    }

    /// The next new messages, if none is read yet. [`pass`](Self::pass) moves past them.
    pub(super) fn unread(
        &mut self,
        turn: &mut Turn<'_>,
        index: &StreamIndex,
    ) -> Result<Vec<Sequence>, Exhausted> {
        if !self.ahead.is_empty() || self.reading.as_ref().is_some_and(|it| !it.redeliveries) {
            return Ok(Vec::new());
        }
        turn.search(|allowance| self.cursor.peek(index, (Sequence::ZERO, MIN_READ), allowance))
    }

    pub(super) fn pass(&mut self, index: &StreamIndex, last: Sequence) {
        self.cursor.advance(index, last);
    }

    /// The next message of `due` if `again`, or else the next new one; `None` if it is not read yet.
    pub(super) fn peek(
        &mut self,
        index: &StreamIndex,
        due: &Redeliveries,
        again: bool,
    ) -> Option<&Message> {
        let queue = if again { &mut self.again } else { &mut self.ahead };
        let is_stale = |message: &mut Message| {
            !index.contains(message.sequence) || again && due.ticket(message.sequence).is_none()
        };
        while let Some(stale) = queue.pop_front_if(is_stale) {
            self.bytes -= size(&stale);
        }
        queue.front()
    }

    /// Takes the message that [`peek`](Self::peek) returned.
    pub(super) fn take(&mut self, now: Time, index: &StreamIndex, again: bool) -> Option<Message> {
        let message = if again { self.again.pop_front() } else { self.ahead.pop_front() }?;
        if !again {
            self.cursor.advance(index, message.sequence);
        }
        self.bytes -= size(&message);
        self.last_used = now;
        Some(message)
    }

    /// Starts a read if too few messages are buffered for a demand of this many. `is_needed` is whether
    /// nothing else holds up the next delivery, which goes to `inbox`.
    pub(super) fn read(
        &mut self,
        turn: &mut Turn<'_>,
        due: &Redeliveries,
        (demand, inbox): (usize, Option<&Bytes>),
        is_needed: bool,
    ) -> Result<(), Exhausted> {
        let Some(index) = turn.source.map(|source| source.index) else { return Ok(()) };
        if self.reading.is_some() || self.retry_at.is_some() {
            return Ok(());
        }
        let count = demand.saturating_mul(2).clamp(MIN_READ, MAX_READ);
        let supply = Supply::of(turn.context.common, turn.context.out);
        let scarce = turn.shared.reads.is_scarce(supply);
        let redeliveries = due.len() > 0 && self.again.is_empty();
        let wants_more =
            self.ahead.is_empty() || !scarce && self.ahead.len() < count && self.bytes < READ_BYTES;
        let sequences = if redeliveries {
            let mut sequences: Vec<_> = due.iter().take(count).collect();
            sequences.retain(|sequence| index.contains(*sequence));
            sequences.sort_unstable();
            sequences
        } else if wants_more
            && self.postponed_until.is_none()
            && !turn.drained
            && self.undelivered(turn, index)? > 0
        {
            let from = self.ahead.back().map_or(Sequence::ZERO, |last| last.sequence.next());
            turn.search(|allowance| self.cursor.peek(index, (from, count), allowance))?
        } else {
            return Ok(());
        };
        let Some(size) = sequences.first().and_then(|first| index.max_size_of(*first)) else {
            return Ok(());
        };
        let size = u64::from(size);
        let out = &mut *turn.context.out;
        let needs_credit =
            out.clients.credits.is_some() && turn.context.common.allowed.is_large(size);
        let creditor = inbox.filter(|_| needs_credit && is_needed);
        self.awaits_credit = creditor.is_some_and(|inbox| !out.may_send_large(inbox, size));
        if self.awaits_credit || !turn.shared.reads.admit(supply, turn.id, size, is_needed) {
            return Ok(());
        }
        if let Some(inbox) = creditor {
            out.spend_credit(inbox);
        }
        let max = if scarce { SMALL_READ_BYTES } else { READ_BYTES };
        let bytes = (size * sequences.len() as u64).min(max).max(size);
        self.reading = Some(Reading { load: None, redeliveries, bytes });
        turn.shared.tasks.push(Task::Read(sequences, max));
        Ok(())
    }

    /// Records the id of the read that [`read`](Self::read) asked for.
    pub(super) const fn reads(&mut self, load: LoadId) {
        if let Some(reading) = &mut self.reading {
            reading.load = Some(load);
        }
    }

    /// Takes the result of a read.
    pub(super) fn fetched(
        &mut self,
        now: Time,
        due: &Redeliveries,
        (load, messages): (LoadId, Result<Vec<Message>, ApiError>),
    ) {
        let Some(reading) = self.reading.take_if(|reading| reading.load == Some(load)) else {
            return;
        };
        let Ok(mut messages) = messages else { return self.retry_at = Some(now + RETRY) };
        self.bytes += messages.iter().map(size).sum::<u64>();
        self.last_used = now;
        if reading.redeliveries {
            messages.sort_by_key(|message| due.ticket(message.sequence));
            self.again.extend(messages);
        } else {
            self.ahead.extend(messages);
        }
    }
}
