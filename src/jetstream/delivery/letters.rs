//! Sends a consumer's dead letters to the stream that captures their subject.
//!
//! Invariant: a batch holds only committed letters, in the order of their numbers, and states which
//! earlier ones it leaves out. The target can therefore recognize every repetition by one number. A
//! message is acknowledged only after the target has committed its letter.
//!
//! A refused letter keeps its number until the target has committed a later one, and with it a gap.
//! Only then is the letter *parked*, to be sent again under a new number.
//!
//! Numbers follow the clock. A consumer that starts over after the clock went back may find the target's
//! position ahead of its own numbers. It parks the letters up to there too.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

use super::acks::{Acks, propose_ack};
use super::dispatcher::Dispatcher;
use super::outgoing::with_field;
use super::turn::{Task, Turn};
use crate::canary::inject_bug;
use crate::command::Message;
use crate::consumer::{Backlog, Consumer, Letter};
use crate::event::ClientMessage;
use crate::ids::{LoadId, Sequence};
use crate::stream::index::StreamIndex;
use crate::time::{Duration, Time};
use crate::wire::control::{LetterOffer, LetterReceipt};
use crate::wire::{ApiError, ConsumerOp, GoTime};

/// The limits of one batch, which has at least one letter.
const MAX_LETTERS: usize = 256;
const MAX_BYTES: u64 = 256 << 10;
/// The first and the longest pause before a batch is sent again.
const RETRY: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(2));

/// The leader's progress with the letters.
#[derive(Debug, Default)]
pub(super) struct Letters {
    /// The read of the batch.
    pub(super) load: Option<LoadId>,
    /// The number after which the batch starts, if that is above `released`.
    after: u64,
    /// The number of the batch's last letter.
    last: u64,
    /// Whether the batch awaits its receipt.
    is_under_way: bool,
    /// The number up to which letters are stored, in one of the `gaps`, or without a message.
    stored: u64,
    gaps: Vec<(u64, u64)>,
    /// The number up to which their acknowledgement or parking is proposed.
    released: u64,
    /// The step that parked the last letter.
    parked_by: u64,
    /// The time at which to send again.
    retry_at: Option<Time>,
    pause: Duration,
    /// Whether the last read ended before the first letter's message.
    alone: bool,
    refusals: Refusals,
    numbers: Numbers,
}

/// Tells this consumer's numbers from those that it used before it lost its state.
#[derive(Debug, Default)]
struct Numbers {
    /// The highest number that this leader or an earlier one can have offered.
    offered: Option<u64>,
    /// Whether no letter has had a receipt yet. The first is then offered alone, because a later one
    /// could move the position past a number that the target took for a repetition.
    is_new: bool,
    /// A position of the target that is higher than `offered`. It has stored no letter up to there.
    foreign: u64,
}

impl Numbers {
    fn start(&mut self, consumer: &Consumer) {
        if self.offered.is_none() {
            let last = consumer.extensions.last_letter;
            (self.offered, self.is_new) = (Some(last), last == 0);
        }
    }

    /// Notes the target's position. A newer leader's looks foreign too, but then this one commits
    /// nothing.
    fn note(&mut self, position: u64) {
        let Some(offered) = self.offered else { return };
        self.is_new &= offered == 0;
        if position > offered {
            self.foreign = self.foreign.max(position);
        }
    }
}

/// The turns that refused letters take.
#[derive(Debug, Default)]
struct Refusals {
    /// The number up to which the target has refused the letters that are not stored.
    through: u64,
    /// The number of the last of them that has had its turn.
    retried: u64,
    /// The message of the last parked letter that has had its turn, and the time of the next turn.
    unparked: Sequence,
    unpark_at: Option<Time>,
    /// Whether the target refuses all letters.
    is_blocked: bool,
    error: String,
    /// The number of the letters up to `through`, with what it was counted for: that number, and the
    /// number of all letters.
    counted: (usize, (u64, usize)),
}

/// The first of these messages that fit into a batch, in ascending order.
fn batch_of(messages: impl Iterator<Item = Sequence>, index: &StreamIndex) -> Vec<Sequence> {
    // A read goes by sequence, so a limit there would leave out the wrong letters.
    let mut bytes = 0;
    let fits = |sequence: &Sequence| {
        let before = bytes;
        bytes += index.max_size_of(*sequence).map_or(0, u64::from);
        before == 0 || bytes <= MAX_BYTES
    };
    let mut batch: Vec<_> = messages.take(MAX_LETTERS).take_while(fits).collect();
    batch.sort_unstable();
    batch
}

impl Letters {
    /// Takes the target's response to a batch.
    pub(super) fn confirm(&mut self, receipt: LetterReceipt) {
        self.numbers.note(receipt.last);
        // Beyond the batch, a number may be that of a newer leader, or of an earlier life.
        let [stored, refused] = [receipt.last, receipt.refused].map(|it| it.min(self.last));
        if stored > self.stored {
            (self.stored, self.gaps, self.is_under_way) = (stored, receipt.gaps, false);
            (self.retry_at, self.pause) = (None, Duration::ZERO);
        }
        let own = &mut self.refusals;
        self.is_under_way &= refused <= self.after.max(self.stored);
        if refused > own.through {
            own.through = refused;
        } else if refused > 0 {
            own.retried = refused;
        }
        own.is_blocked = receipt.is_blocked;
        if !receipt.error.is_empty() {
            own.error = receipt.error;
        }
    }

    /// The counts of the letters.
    pub(super) fn backlog(&mut self, consumer: &Consumer) -> Backlog {
        let (own, state) = (&mut self.refusals, &consumer.extensions);
        let (waiting, key) =
            (state.letters.len() + state.parked.len(), (own.through, state.letters.len()));
        if own.counted.1 != key {
            own.counted = (state.letters.range(..=own.through).count(), key);
        }
        own.is_blocked &= waiting > 0;
        let refused = if own.is_blocked { waiting } else { own.counted.0 + state.parked.len() };
        Backlog {
            deferred: 0,
            letters_waiting: waiting as u64,
            letters_refused: refused as u64,
            letters_dropped: state.dropped,
            letter_error: if refused > 0 { own.error.clone() } else { String::new() },
        }
    }

    /// Acts on the receipts, and reads the next batch. Returns the time of the next run.
    pub(super) fn run(&mut self, turn: &mut Turn<'_>, acks: &mut Acks) -> Option<Time> {
        self.numbers.start(turn.consumer);
        turn.consumer.extensions.dead().next()?;
        turn.consumer.config().dead_letter_subject()?;
        let later = turn.context.now + RETRY.0;
        let Some(source) = turn.source.filter(|it| self.release(turn, acks, it.index)) else {
            return Some(later);
        };
        self.unpark(turn, source.index).into_iter().chain(self.read(turn, source.index)).min()
    }

    /// Proposes the outcomes of the first letters. Returns whether the next batch may follow.
    fn release(&mut self, turn: &mut Turn<'_>, acks: &mut Acks, index: &StreamIndex) -> bool {
        loop {
            let Some((number, letter)) = turn.consumer.next_letters(self.released).next() else {
                break;
            };
            let (sequence, stored) = (letter.sequence, self.stored);
            let is_removed = sequence <= index.last() && !index.contains(sequence);
            inject_bug!(turn.context.limits, LetterReleasedEarly, stored = self.last);
            let is_foreign = number <= self.numbers.foreign && !is_removed;
            if number > stored && !is_removed && !is_foreign {
                break;
            }
            if !turn.has_room() {
                return false;
            }
            if turn.consumer.projected().pending.contains_key(&sequence) {
                // The message is pending again, after a reset that is not committed yet.
            } else if number > stored && is_removed {
                acks.release(turn, sequence);
            } else if is_foreign
                || self.gaps.iter().any(|(from, to)| (from..=to).contains(&&number))
            {
                turn.propose(&ConsumerOp::ParkLetter { stream: sequence });
                self.parked_by = turn.consumer.steps_proposed();
            } else {
                propose_ack(turn, sequence);
                if sequence == self.refusals.unparked {
                    self.refusals.unpark_at = Some(turn.context.now);
                }
            }
            self.released = number;
        }
        // A new target would otherwise pass a number that the next leader still has, without a gap.
        turn.consumer.steps_committed() >= self.parked_by
    }

    /// Gives new numbers to the parked letters whose turn it is. Returns the time of the next turn.
    fn unpark(&mut self, turn: &mut Turn<'_>, index: &StreamIndex) -> Option<Time> {
        let (own, parked, now) =
            (&mut self.refusals, &turn.consumer.extensions.parked, turn.context.now);
        let last = *parked.last_key_value()?.0;
        if *own.unpark_at.get_or_insert(now + RETRY.1) <= now {
            let from = if own.unparked < last { own.unparked.next() } else { Sequence::ZERO };
            for sequence in batch_of(parked.range(from..).map(|(sequence, _)| *sequence), index) {
                if turn.has_room() && !turn.consumer.projected().pending.contains_key(&sequence) {
                    let earliest = self.numbers.foreign.saturating_add(1);
                    let timestamp = turn.context.wall_time().as_nanos().max(earliest);
                    turn.propose(&ConsumerOp::DeadLetter {
                        stream: sequence,
                        timestamp,
                        terminated: None,
                    });
                    own.unparked = sequence;
                }
            }
            own.unpark_at = Some(now + RETRY.1);
        }
        own.unpark_at
    }

    /// Reads the letters that the target has not seen, or after a pause the next that it has refused.
    fn read(&mut self, turn: &mut Turn<'_>, index: &StreamIndex) -> Option<Time> {
        let (now, Refusals { through, retried, .. }) = (turn.context.now, &self.refusals);
        let next = |after: u64| turn.consumer.next_letters(after.max(self.released));
        let after = [*through, *retried, 0].into_iter().find(|it| next(*it).next().is_some())?;
        let is_new = next(*through).next().is_some();
        if self.retry_at.is_none_or(|at| at <= now) || is_new && !self.is_under_way {
            let is_alone = core::mem::take(&mut self.alone) || self.numbers.is_new;
            let count = if is_alone { 1 } else { MAX_LETTERS };
            let messages = next(after).take(count).map(|(_, letter)| letter.sequence);
            turn.shared.tasks.push(Task::ReadLetters(batch_of(messages, index)));
            self.pause = (self.pause * 2).clamp(RETRY.0, RETRY.1);
            (self.after, self.is_under_way, self.retry_at) = (after, true, Some(now + self.pause));
        }
        self.retry_at
    }
}

impl Dispatcher {
    /// Sends the letters whose messages were read, up to the first whose message was not.
    pub(super) fn letters_fetched(
        &mut self,
        turn: &mut Turn<'_>,
        messages: Result<Vec<Message>, ApiError>,
    ) {
        self.letters.load = None;
        let (Ok(messages), Some(subject)) =
            (messages, turn.consumer.config().dead_letter_subject())
        else {
            return;
        };
        let subject = Bytes::copy_from_slice(subject.as_bytes());
        let write = |(number, letter): (u64, &Letter)| {
            let at = messages.binary_search_by_key(&letter.sequence, |it| it.sequence).ok()?;
            let (header, payload) =
                (self.header(letter, &messages[at]), messages[at].payload.clone());
            Some((
                number,
                ClientMessage { subject: subject.clone(), header, payload, reply: Bytes::new() },
            ))
        };
        let Letters { after, released, .. } = self.letters;
        let letters: Vec<_> =
            turn.consumer.next_letters(after.max(released)).map_while(write).collect();
        if let Some((last, _)) = letters.last() {
            self.letters.last = *last;
            self.letters.numbers.offered = self.letters.numbers.offered.max(Some(*last));
            let after = if after > released { after } else { 0 };
            let floor = turn.consumer.next_letters(0).next().map(|it| it.0);
            turn.shared.tasks.push(Task::SendLetters(LetterOffer { floor, after, letters }));
        } else if !messages.is_empty() {
            (self.letters.alone, self.letters.retry_at, self.letters.pause) =
                (true, None, Duration::ZERO);
        }
    }

    /// The original fields, and those that describe the letter. A field that would instruct the
    /// target stream, such as an id, a TTL or a rollup, gets a prefix.
    fn header(&self, letter: &Letter, message: &Message) -> Bytes {
        let mut header = Vec::from(*b"NATS/1.0\r\n");
        for line in message.header.split(|byte| *byte == b'\n').skip(1).map(<[u8]>::trim_ascii_end)
        {
            let has = |prefix: &[u8]| {
                line.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
            };
            if !line.is_empty() && !has(b"Jetwake-Dead-") {
                let prefix: &[u8] = if has(b"Nats-") { b"Jetwake-Original-" } else { b"" };
                header.extend([prefix, line, b"\r\n"].into_iter().flatten());
            }
        }
        header.extend(b"\r\n");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).replace(char::is_control, " ");
        let time = serde_json::to_string(&GoTime::from_time(message.time)).unwrap_or_default();
        let reason = if letter.terminated.is_some() { "terminated" } else { "max_deliver" };
        let fields = [
            ("Stream", self.key.name.to_string()),
            ("Consumer", self.name.clone()),
            ("Subject", text(&message.subject)),
            ("Sequence", Sequence::to_string(&letter.sequence)),
            ("Time-Stamp", time.trim_matches('"').into()),
            ("Deliveries", letter.deliveries.to_string()),
            ("Reason", reason.into()),
            ("Detail", text(letter.terminated.as_deref().unwrap_or_default())),
        ];
        let fields = fields.into_iter().filter(|(_, value)| !value.is_empty());
        fields.fold(header.into(), |header: Bytes, (name, value)| {
            with_field(&header, &format!("Jetwake-Dead-{name}"), &value)
        })
    }
}
