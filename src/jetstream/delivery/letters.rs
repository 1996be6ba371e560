//! Sends a consumer's dead letters to the stream that captures their subject.
//!
//! Invariant: a batch holds only committed letters, in the order of their numbers, and starts with
//! the first that is not known to be stored. The target can therefore recognize every repetition by
//! one number. A message is acknowledged only after the target has committed its letter.

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use bytes::Bytes;

use super::acks::propose_ack;
use super::dispatcher::Dispatcher;
use super::outgoing::with_field;
use super::turn::{Task, Turn};
use crate::canary::inject_bug;
use crate::command::Message;
use crate::consumer::Letter;
use crate::event::ClientMessage;
use crate::ids::{LoadId, Sequence};
use crate::time::{Duration, Time};
use crate::wire::{ApiError, GoTime};

/// The limits of one batch, which has at least one letter.
const MAX_LETTERS: usize = 256;
const MAX_BYTES: u64 = 256 << 10;
/// The first and the longest pause before a batch is sent again.
const RETRY: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(2));

/// The leader's progress with the first letters.
#[derive(Debug, Default)]
pub(super) struct Letters {
    /// The read of the batch.
    pub(super) load: Option<LoadId>,
    /// The number of the batch's last letter.
    last: u64,
    /// The number up to which letters are stored, or their messages removed.
    stored: u64,
    /// The number up to which their acknowledgements are proposed.
    released: u64,
    /// The time at which to send again, while a batch is under way.
    retry_at: Option<Time>,
    pause: Duration,
    /// Whether the last read ended before the first letter's message.
    alone: bool,
}

impl Letters {
    /// Records that the target has committed the letters up to this number.
    pub(super) fn confirm(&mut self, number: u64) {
        // Beyond the batch, the number may be that of a newer leader, or of an earlier life.
        if number.min(self.last) > self.stored {
            (self.stored, self.pause) = (number.min(self.last), Duration::ZERO);
            self.retry_at.take_if(|_| number >= self.last);
        }
    }
}

impl Dispatcher {
    /// Acknowledges the stored letters, and reads the next batch. Returns the time of the next run.
    pub(super) fn send_letters(&mut self, turn: &mut Turn<'_>) -> Option<Time> {
        let (now, own) = (turn.context.now, &mut self.letters);
        turn.consumer.next_letters(own.released).next()?;
        turn.consumer.config().dead_letter_subject()?;
        let Some(source) = turn.source else { return Some(now + RETRY.0) };
        loop {
            let (number, letter) = turn.consumer.next_letters(own.released).next()?;
            let (sequence, index) = (letter.sequence, source.index);
            let is_removed = sequence <= index.last() && !index.contains(sequence);
            let stored = own.stored;
            inject_bug!(turn.context.limits, LetterReleasedEarly, stored = own.last);
            if number > stored && !is_removed {
                break;
            }
            if !turn.has_room() {
                return Some(now + RETRY.0);
            }
            // After a reset that is not committed yet, the message may be pending again.
            if !turn.consumer.projected().pending.contains_key(&sequence) {
                if number > stored {
                    self.acks.release(turn, sequence);
                } else {
                    propose_ack(turn, sequence);
                }
            }
            own.released = number;
        }
        if own.retry_at.is_none_or(|at| at <= now) {
            let count = if core::mem::take(&mut own.alone) { 1 } else { MAX_LETTERS };
            let letters = turn.consumer.next_letters(own.released).take(count);
            // A read goes by sequence, so a limit there would leave out the wrong letters.
            let mut bytes = 0;
            let fits = |sequence: &Sequence| {
                let before = bytes;
                bytes += source.index.max_size_of(*sequence).map_or(0, u64::from);
                before == 0 || bytes <= MAX_BYTES
            };
            let mut sequences: Vec<_> =
                letters.map(|(_, letter)| letter.sequence).take_while(fits).collect();
            sequences.sort_unstable();
            turn.shared.tasks.push(Task::ReadLetters(sequences));
            own.pause = (own.pause * 2).clamp(RETRY.0, RETRY.1);
            own.retry_at = Some(now + own.pause);
        }
        own.retry_at
    }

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
        let batch: Vec<_> =
            turn.consumer.next_letters(self.letters.released).map_while(write).collect();
        if let Some((last, _)) = batch.last() {
            self.letters.last = *last;
            turn.shared.tasks.push(Task::SendLetters(batch));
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
        let text = |bytes: &[u8]| {
            alloc::string::String::from_utf8_lossy(bytes).replace(char::is_control, " ")
        };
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
