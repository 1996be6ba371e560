//! The messages that await acknowledgement: acks of every kind, timeouts and dead letters.
//!
//! A pending message has no timer of its own. Its deadline follows from the replicated state, which
//! is scanned when the earliest deadline passes.
//!
//! Upstream: `processAck`, `processNak`, `processTerm` and `checkPending` in `server/consumer.go`.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;

use super::keys::Keys;
use super::setback::Setback;
use super::turn::{Advisory, Source, Turn, positive};
use crate::consumer::Consumer;
use crate::ids::Sequence;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::limits::Limits;
use crate::stream::duration;
use crate::time::{Duration, Time};
use crate::wire::{AckPolicy, AckSubject, ConsumerOp, Pending, read_json};

/// The `ack_wait` of a configuration that has none, in nanoseconds.
const DEFAULT_ACK_WAIT: i64 = 30_000_000_000;
/// Maximum wait or delay in nanoseconds: 50 years, which keeps timestamps far from overflow.
const MAX_WAIT: i64 = 50 * 365 * 86_400 * 1_000_000_000;
/// The interval at which pending messages are compared with a stream that has removed messages.
const REMOVAL_CHECK: Duration = Duration::from_millis(500);
/// Maximum bytes of a client's reason that an advisory repeats.
const MAX_REASON: usize = 4096;
/// The same for a dead letter.
const MAX_LETTER_REASON: usize = 256;

/// The messages to deliver again, in the order in which they became due.
#[derive(Debug, Default)]
pub(super) struct Redeliveries {
    queue: SortedMap<u64, Sequence>,
    tickets: SortedMap<Sequence, u64>,
    last_ticket: u64,
}

impl Redeliveries {
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Sequence> {
        self.queue.values().copied()
    }

    /// A number that orders the queued messages; `None` if this one is not queued.
    pub(super) fn ticket(&self, sequence: Sequence) -> Option<u64> {
        self.tickets.get(&sequence).copied()
    }

    pub(super) fn push(&mut self, sequence: Sequence) {
        self.tickets.entry(sequence).or_insert_with(|| {
            self.last_ticket += 1;
            self.queue.insert(self.last_ticket, sequence);
            self.last_ticket
        });
    }

    pub(super) fn remove(&mut self, sequence: Sequence) {
        if let Some(ticket) = self.tickets.remove(&sequence) {
            self.queue.remove(&ticket);
        }
    }

    fn remove_through(&mut self, last: Sequence) {
        while let Some(first) = self.tickets.first_entry().filter(|first| *first.key() <= last) {
            self.queue.remove(&first.remove());
        }
    }
}

/// The leader's knowledge of the pending messages, beyond the replicated state.
#[derive(Debug, Default)]
pub(super) struct Acks {
    pub(super) due: Redeliveries,
    /// The state of order by key; `None` without that, and until it is built.
    pub(super) keys: Option<Keys>,
    /// Whether `keys` follows the current configuration.
    has_checked_keys: bool,
    /// Whether every exhausted message is known to be a dead letter, if the consumer has those.
    has_checked_letters: bool,
    /// No pending message times out before this time.
    timeout_at: Option<Time>,
    setback: Setback,
    /// The stream's count of removals at the last comparison with it.
    removals: Option<u64>,
    compare_at: Option<Time>,
}

/// The number of times that a pending message has been delivered.
pub(super) fn deliveries(consumer: &Consumer, sequence: Sequence) -> u64 {
    consumer.projected().redelivered.get(&sequence).map_or(1, |again| again.saturating_add(1))
}

/// The time in nanoseconds that a client has to acknowledge delivery number `count`.
fn ack_wait(consumer: &Consumer, count: u64) -> i64 {
    let config = consumer.config();
    let step = usize::try_from(count.saturating_sub(1)).unwrap_or(usize::MAX);
    let wait = match config.backoff.get(step).or(config.backoff.last()) {
        Some(backoff) => *backoff,
        None if config.ack_wait > 0 => config.ack_wait,
        // Only a reset delivers its messages again.
        None if config.ack_policy == AckPolicy::FlowControl => MAX_WAIT,
        None => DEFAULT_ACK_WAIT,
    };
    wait.clamp(0, MAX_WAIT)
}

fn pending(turn: &Turn<'_>, sequence: Sequence) -> Option<Pending> {
    turn.consumer.projected().pending.get(&sequence).copied()
}

impl Acks {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.timeout_at.into_iter().chain(self.compare_at).min()
    }

    /// Makes the next run examine all pending messages.
    pub(super) fn review(&mut self, now: Time) {
        (self.timeout_at, self.compare_at, self.removals) = (Some(now), Some(now), None);
        (self.has_checked_keys, self.has_checked_letters) = (false, false);
    }

    /// Brings the order by key up to date. Returns false if the replica must catch up first.
    pub(super) fn follow_keys(&mut self, turn: &mut Turn<'_>) -> bool {
        self.has_checked_keys = self.has_checked_keys
            || self.keys.as_mut().is_some_and(|keys| keys.keep(turn, &mut self.due));
        if !self.has_checked_keys {
            let source = turn.source.filter(|_| turn.consumer.has_keys());
            self.keys = source.and_then(|source| Keys::new(turn, source.index, &mut self.due));
            self.has_checked_keys = self.keys.is_some() || !turn.consumer.has_keys();
            if self.keys.is_none() {
                turn.consumer.ignore_settled();
            }
        }
        if let Some(keys) = &mut self.keys {
            keys.follow(turn, &mut self.due);
        }
        self.has_checked_keys
    }

    /// Defers a message until the consumer that claims it gives it up.
    pub(super) fn leave_to_other(&mut self, turn: &mut Turn<'_>, stream: Sequence) {
        if !turn.consumer.projected().is_deferred(stream) {
            turn.propose(&ConsumerOp::Defer { stream });
        }
        self.due.remove(stream);
        match &mut self.keys {
            Some(keys) => keys.exclude(stream),
            None => self.has_checked_keys = false,
        }
    }

    /// Makes dead letters of the messages that were exhausted before the consumer had those.
    fn check_letters(&mut self, turn: &mut Turn<'_>) {
        if core::mem::replace(&mut self.has_checked_letters, true)
            || turn.consumer.config().dead_letter_subject().is_none()
        {
            return;
        }
        let (state, letters) = (turn.consumer.projected(), &turn.consumer.extensions);
        let exhausted = state.redelivered.iter().filter(|(at, count)| {
            **count > 0 && !state.pending.contains_key(at) && !letters.has_letter(**at)
        });
        for sequence in exhausted.map(|(sequence, _)| *sequence).collect::<Vec<_>>() {
            if !turn.has_room() {
                self.has_checked_letters = false;
                return;
            }
            propose_letter(turn, sequence, None);
        }
    }

    fn time_out_after(&mut self, now: Time, nanos: i64) {
        let at = now + positive(nanos).unwrap_or_default();
        self.timeout_at = Some(self.timeout_at.map_or(at, |earlier| earlier.min(at)));
    }

    /// Starts the wait for the acknowledgement of delivery number `count`.
    pub(super) fn delivered(&mut self, turn: &Turn<'_>, sequence: Sequence, count: u64) {
        self.due.remove(sequence);
        self.time_out_after(turn.context.now, ack_wait(turn.consumer, count));
        self.compare_at.get_or_insert(turn.context.now + REMOVAL_CHECK);
    }

    /// Acknowledges a message and, with the policy `all`, every earlier one.
    pub(super) fn acknowledge(&mut self, turn: &mut Turn<'_>, sequence: Sequence) {
        if turn.consumer.config().ack_policy == AckPolicy::Explicit {
            // A client has not seen a deferred message, and is too late for a dead letter.
            if pending(turn, sequence).is_none()
                && (turn.consumer.projected().is_deferred(sequence)
                    || turn.consumer.extensions.has_letter(sequence)
                    || turn.consumer.config().dead_letter_subject().is_some())
            {
                return;
            }
            self.due.remove(sequence);
            return propose_ack(turn, sequence);
        }
        self.due.remove_through(sequence);
        // The message itself may have left the pending ones before those that it covers.
        if let Some((last, _)) = turn.consumer.projected().pending.range(..=sequence).next_back() {
            propose_ack(turn, *last);
        }
        let exhausted = turn.consumer.projected().redelivered.range(..=sequence);
        for sequence in exhausted.map(|(sequence, _)| *sequence).collect::<Vec<_>>() {
            propose_ack(turn, sequence);
        }
    }

    /// Publishes the metric of an acknowledgement, for the share that `sample_freq` gives.
    pub(super) fn sample(turn: &mut Turn<'_>, ack: &AckSubject) {
        let share = turn.consumer.config().sample_freq.trim_end_matches('%');
        if let Ok(share) = share.parse::<usize>()
            && let Some(pending) = pending(turn, ack.stream)
            && turn.context.random.below(100) < share
        {
            let mut fields = describe(ack.consumer, ack.stream, ack.deliveries);
            fields["ack_time"] = turn.timestamp().saturating_sub(pending.timestamp).into();
            turn.advise(Advisory::AckSample, fields);
        }
    }

    pub(super) fn terminate(&mut self, turn: &mut Turn<'_>, ack: &AckSubject, reason: &[u8]) {
        if pending(turn, ack.stream).is_some() && propose_letter(turn, ack.stream, Some(reason)) {
            self.due.remove(ack.stream);
        } else {
            self.acknowledge(turn, ack.stream);
        }
        let mut fields = describe(ack.consumer, ack.stream, ack.deliveries);
        if !reason.is_empty() {
            let reason = reason.get(..MAX_REASON).unwrap_or(reason);
            fields["reason"] = String::from_utf8_lossy(reason).into();
        }
        turn.advise(Advisory::Terminated, fields);
    }

    /// Handles `-NAK`. An argument that is no valid delay counts as none.
    pub(super) fn reject(&mut self, turn: &mut Turn<'_>, ack: &AckSubject, argument: &Bytes) {
        if pending(turn, ack.stream).is_none() {
            return;
        }
        turn.advise(Advisory::Nak, describe(ack.consumer, ack.stream, ack.deliveries));
        match delay(argument, turn.context.limits) {
            Some(delay) => self.postpone(turn, ack.stream, Some(delay.clamp(0, MAX_WAIT))),
            None => self.time_out(turn, ack.stream),
        }
    }

    /// Lets a pending message time out after `delay` nanoseconds, or after its full wait.
    pub(super) fn postpone(&mut self, turn: &mut Turn<'_>, stream: Sequence, delay: Option<i64>) {
        let Some(pending) = pending(turn, stream) else { return };
        self.setback.follow(turn);
        let wait = ack_wait(turn.consumer, deliveries(turn.consumer, stream));
        let delay = delay.unwrap_or(wait);
        let timestamp = turn.timestamp().saturating_add(delay - wait).max(0);
        // With a count of one, the step changes only the time.
        let consumer = pending.sequence;
        turn.propose(&ConsumerOp::Delivered { consumer, stream, count: 1, timestamp });
        self.due.remove(stream);
        self.time_out_after(turn.context.now, delay);
    }

    /// Queues all pending messages that have a delivery left.
    pub(super) fn redeliver_all(&mut self, consumer: &Consumer) {
        for sequence in consumer.projected().pending.keys().copied() {
            if !consumer.exceeds(deliveries(consumer, sequence).saturating_add(1)) {
                self.due.push(sequence);
            }
        }
    }

    /// Queues a pending message for redelivery, or gives it up if it has had its last delivery.
    pub(super) fn time_out(&mut self, turn: &mut Turn<'_>, sequence: Sequence) {
        let is_removed =
            |it: Source<'_>| sequence <= it.index.last() && !it.index.contains(sequence);
        if self.keys.is_some() && turn.source.is_some_and(is_removed) {
            return self.release(turn, sequence);
        }
        let count = deliveries(turn.consumer, sequence);
        if !turn.consumer.exceeds(count.saturating_add(1)) {
            return self.due.push(sequence);
        }
        self.due.remove(sequence);
        if !propose_letter(turn, sequence, None) {
            propose_exhausted(turn, sequence);
        }
        // Not held back for the commit: after a crash, a repeated advisory is better than none.
        turn.advise(
            Advisory::MaxDeliveries,
            json!({ "stream_seq": sequence, "deliveries": count }),
        );
    }

    pub(super) fn run_timers(&mut self, turn: &mut Turn<'_>) {
        let now = turn.context.now;
        self.setback.follow(turn);
        self.check_letters(turn);
        if self.compare_at.is_some_and(|at| at <= now) {
            self.drop_removed(turn);
        }
        // A node without a connection could not publish the advisories.
        if self.timeout_at.take_if(|at| *at <= now).is_none() || !turn.is_connected() {
            return;
        }
        let (consumer, timestamp) = (&*turn.consumer, turn.timestamp());
        let (mut expired, mut next) = (Vec::new(), None::<i64>);
        for (sequence, pending) in &consumer.projected().pending {
            let wait = ack_wait(consumer, deliveries(consumer, *sequence));
            let since = self.setback.correct(*sequence, pending.timestamp);
            match since.saturating_add(wait).saturating_sub(timestamp) {
                _ if self.due.ticket(*sequence).is_some() => {}
                ..=0 => expired.push(*sequence),
                left => next = Some(next.map_or(left, |next| next.min(left))),
            }
        }
        // A microsecond per message between scans bounds their share of the processor.
        let pause = (consumer.projected().pending.len() as i64).saturating_mul(1000);
        for sequence in expired {
            if !turn.has_room() {
                next = Some(10_000_000);
                break;
            }
            self.time_out(turn, sequence);
        }
        if let Some(next) = next {
            self.time_out_after(now, next.max(pause));
        }
    }

    /// Releases the pending and exhausted messages that the stream no longer has.
    pub(super) fn drop_removed(&mut self, turn: &mut Turn<'_>) {
        let state = turn.consumer.projected();
        let tracked = state.pending.len() + state.redelivered.len();
        let pause = REMOVAL_CHECK.max(Duration::from_micros(tracked as u64));
        let waits = !state.pending.is_empty() || turn.consumer.extensions.dead().next().is_some();
        self.compare_at = waits.then(|| turn.context.now + pause);
        let Some(index) = turn.source.map(|source| source.index) else { return };
        if self.removals == Some(index.removals()) {
            return;
        }
        // A replica that lags may never see a message that the stream has removed since.
        self.removals = (index.last() >= state.delivered.stream).then(|| index.removals());
        let held = state.pending.keys().chain(state.redelivered.keys()).copied();
        // A worker keeps its key until it responds or times out.
        let is_ordered = turn.consumer.config().key_order().is_some();
        let has_worker = |it: &Sequence| {
            is_ordered && state.pending.contains_key(it) && self.due.ticket(*it).is_none()
        };
        let removed = held.filter(|held| *held <= index.last() && !index.contains(*held));
        // Oldest first: with the policy `all`, only the oldest message advances the ack floor.
        for (sequence, is_kept) in removed.map(|it| (it, has_worker(&it))).collect::<SortedSet<_>>()
        {
            if !turn.has_room() {
                self.removals = None;
                return;
            }
            if is_kept {
                self.keys.iter().for_each(|keys| keys.log_key(turn, sequence));
            } else {
                self.release(turn, sequence);
            }
        }
    }

    /// Forgets a message that the stream has removed, without acknowledging any other.
    pub(super) fn release(&mut self, turn: &mut Turn<'_>, sequence: Sequence) {
        self.due.remove(sequence);
        if let Some(pending) = pending(turn, sequence) {
            let mut fields =
                describe(pending.sequence, sequence, deliveries(turn.consumer, sequence));
            fields["reason"] = "Unacknowledged message was deleted".into();
            turn.advise(Advisory::Terminated, fields);
            let state = turn.consumer.projected();
            let is_first = state.pending.keys().next() == Some(&sequence)
                && state.redelivered.range(..sequence).next().is_none();
            if turn.consumer.config().ack_policy != AckPolicy::Explicit && !is_first {
                propose_exhausted(turn, sequence);
            }
        } else if turn.consumer.extensions.has_letter(sequence)
            && turn.consumer.projected().redelivered.contains_key(&sequence)
        {
            drop_letter(turn, sequence);
        }
        propose_ack(turn, sequence);
    }
}

/// Proposes the acknowledgement of a message, if it is pending or exhausted.
pub(super) fn propose_ack(turn: &mut Turn<'_>, stream: Sequence) {
    let state = turn.consumer.projected();
    let covers_all = turn.consumer.config().ack_policy != AckPolicy::Explicit
        && state.pending.keys().next_back() == Some(&stream);
    let first = match state.pending.get(&stream) {
        Some(_) if covers_all => state.delivered.consumer,
        Some(pending) => pending.sequence,
        None if state.redelivered.contains_key(&stream) => Sequence::ZERO,
        None => return,
    };
    // A step at or below the floor would count as a replay, and change nothing.
    let consumer = first.max(state.ack_floor.consumer.next());
    turn.propose(&ConsumerOp::Acks { consumer, stream });
}

/// Proposes to make a message a dead letter. Returns false if the consumer has none.
pub(super) fn propose_letter(
    turn: &mut Turn<'_>,
    stream: Sequence,
    terminated: Option<&[u8]>,
) -> bool {
    if turn.consumer.config().dead_letter_subject().is_none() {
        return false;
    }
    let keep =
        |reason: &[u8]| Bytes::copy_from_slice(&reason[..reason.len().min(MAX_LETTER_REASON)]);
    let timestamp = turn.context.wall_time().as_nanos();
    turn.propose(&ConsumerOp::DeadLetter { stream, timestamp, terminated: terminated.map(keep) });
    true
}

/// Announces and counts a letter that the next step gives up.
pub(super) fn drop_letter(turn: &mut Turn<'_>, stream: Sequence) {
    turn.advise(Advisory::LetterDropped, json!({ "stream_seq": stream }));
    turn.propose(&ConsumerOp::DropLetter { stream });
}

/// Proposes to end the deliveries of a pending message.
fn propose_exhausted(turn: &mut Turn<'_>, stream: Sequence) {
    if let Some(Pending { sequence: consumer, timestamp }) = pending(turn, stream) {
        let count = deliveries(turn.consumer, stream).saturating_add(1);
        turn.propose(&ConsumerOp::Delivered { consumer, stream, count, timestamp });
    }
}

/// The fields of an advisory about one delivery.
fn describe(consumer: Sequence, stream: Sequence, deliveries: u64) -> serde_json::Value {
    json!({ "consumer_seq": consumer, "stream_seq": stream, "deliveries": deliveries })
}

/// The delay of a `-NAK` in nanoseconds: `{"delay":…}`, or a duration such as `1.5s`.
fn delay(argument: &Bytes, limits: &Limits) -> Option<i64> {
    #[derive(Deserialize)]
    struct Options {
        delay: Option<i64>,
    }
    if !argument.starts_with(b"{") {
        return duration::parse(argument);
    }
    let options: Options = read_json("nak_options", argument, limits).ok()?;
    Some(options.delay.unwrap_or(0))
}
