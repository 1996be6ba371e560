//! One catchup on its server: turns reads into messages, and keeps those that may be needed again.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::{BufMut, Bytes, BytesMut};
use thiserror::Error;

use crate::canary::inject_bug;
use crate::command::{Command, Destination};
use crate::event::StoredMessage;
use crate::ids::{Index, PeerId, Sequence};
use crate::internal::budget::Charge;
use crate::internal::context::Context;
use crate::internal::resend::{Bundle, End, FIRST_FLIGHT, Pacer, Part, Unacked};
use crate::limits::Limits;
use crate::subject::{self, Subject, Token};
use crate::time::Time;
use crate::wire::resend::{Echo, Span};
use crate::wire::{DeleteRange, RangeDigest, StreamMessageView, WireError};

/// Bytes after which a message requests an ack.
const ACK_EVERY: usize = 64 * 1024;
/// The bytes that a read reserves for each run of deleted messages.
const DELETE_BYTES: usize = 40;
/// The op byte of an uncompressed message. Its sequence follows.
const PLAIN: u8 = 4;

/// One follower that is being served.
#[derive(Debug)]
pub(super) struct Serving {
    pub(super) peer: Option<PeerId>,
    pub(super) to: Destination,
    pub(super) inbox: Subject,
    pub(super) next: Sequence,
    pub(super) last: Sequence,
    pub(super) delete_ranges: bool,
    /// Whether the requester gives the messages up if this server is silent.
    pub(super) is_salvage: bool,
    /// The reads of a salvage that have failed since the last successful one.
    pub(super) failed_reads: u8,
    /// The digest of the sent messages, if the follower requested the final state.
    pub(super) served: Option<RangeDigest>,
    pub(super) phase: Phase,
    pub(super) charge: Charge,
    /// The outstanding acks, in sending order, and the bytes of all so far.
    pub(super) sent: VecDeque<Run>,
    pub(super) total: u64,
    /// The messages of those acks, for a jetwake follower.
    pub(super) unacked: Option<Unacked>,
    /// Whether they stay after the end marker. A request for a single message is repeated instead.
    pub(super) is_kept: bool,
    pub(super) is_digest_only: bool,
    /// The messages that wait for the link to a jetwake follower.
    pub(super) pacer: Pacer,
    /// Whether the follower has asked for lost messages or responded to a poll, and so will also report the end.
    pub(super) has_asked: bool,
    pub(super) messages: u64,
    /// The time at which the catchup times out.
    pub(super) until: Time,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Waiting for the stream to apply this index.
    Waiting(Index),
    /// Waiting for window or budget before the next read.
    Paused,
    /// Reading from the store, with this many bytes reserved.
    Reading(u64),
    /// Waiting to repeat a read that failed.
    Backoff,
    /// Everything but the end marker is sent.
    Ending,
    /// Everything is sent, but the follower may still ask for lost messages.
    Ended,
}

/// The messages that one ack covers.
#[derive(Debug)]
pub(super) struct Run {
    /// The last token of the ack's subject. It is the run's bytes, as in nats-server. For a jetwake
    /// follower it is all bytes so far, so that the copy of an ack frees nothing more.
    pub(super) name: u64,
    pub(super) bytes: u64,
    pub(super) messages: u64,
    pub(super) last: Sequence,
}

/// The reason why no catchup can carry a stored message.
#[derive(Debug, Error)]
pub(super) enum Unsendable {
    #[error("message {0} is invalid: {1}")]
    Invalid(Sequence, WireError),
    #[error("message {0} has neither a subject nor a time, which marks a deleted message")]
    Bare(Sequence),
}

/// A payload in a read's buffer, and the number of sequences that it covers.
struct Queued {
    end: End,
    messages: u64,
}

/// The output for one read: payloads that share one allocation.
struct Sending<'a> {
    limits: &'a Limits,
    buffer: BytesMut,
    queued: Vec<Queued>,
    /// The number of individual skips that may still be sent.
    skips: u64,
}

impl Sending<'_> {
    /// Ends the payload that was appended to the buffer. It covers `messages` sequences, through `last`.
    fn queue(&mut self, messages: u64, last: Sequence) {
        let end = End { position: last.get(), offset: self.buffer.len() };
        self.queued.push(Queued { end, messages });
    }
}

impl Serving {
    /// Whether a survivor waits only for this node's other catchups.
    pub(super) fn is_queued_salvage(&self) -> bool {
        self.is_salvage && self.phase == Phase::Paused && self.sent.is_empty()
    }

    /// Extends the catchup after a sign of the follower's progress.
    pub(super) fn hear(&mut self, context: &Context<'_>) {
        self.until = match self.phase {
            Phase::Backoff => self.until,
            Phase::Ended if !self.has_asked && self.pacer.is_empty() => {
                context.now + context.timers.catchup_start
            }
            _ => context.now + context.timers.catchup_silence,
        };
    }

    /// Responds to a request for lost messages.
    pub(super) fn resend(&mut self, context: &Context<'_>, echo: Echo, missing: &[Span]) {
        let Some(unacked) = &self.unacked else { return };
        unacked.respond_through(&mut self.pacer, echo, missing);
        self.has_asked = true;
        if !missing.is_empty() || self.phase == Phase::Ended {
            self.hear(context);
        }
    }

    /// Sends the end marker or a refusal, at the position after the last message.
    pub(super) fn send_end(&mut self, context: &mut Context<'_>, payload: Bytes) {
        if let Some(unacked) = &mut self.unacked {
            unacked.keep(self.next.get(), Part { reply: None, payload: payload.clone() });
        }
        // Right behind a large message, the link's queue may have no room even for this one.
        match !self.pacer.is_empty() || self.is_kept && self.pacer.window().is_some() {
            true => self.pacer.push(Part { reply: None, payload }),
            false => self.push(context, None, payload),
        }
        self.flush(context);
        self.phase = Phase::Ended;
        self.hear(context);
    }

    /// Sends the messages of one read, and the deletes between them.
    pub(super) fn send(
        &mut self,
        context: &mut Context<'_>,
        token: Token,
        messages: &[StoredMessage],
        next: Option<Sequence>,
    ) -> Result<(), Unsendable> {
        let limits = context.limits;
        let bytes: usize = messages.iter().map(|message| message.record.len()).sum();
        let gaps = messages.windows(2).filter(|it| it[0].sequence.next() < it[1].sequence).count();
        let capacity = if self.is_digest_only { 0 } else { bytes + (gaps + 2) * DELETE_BYTES };
        let buffer = BytesMut::with_capacity(capacity);
        let queued = Vec::with_capacity(messages.len() + gaps + 2);
        let mut sending = Sending { limits, buffer, queued, skips: limits.read_messages as u64 };
        let result = self.send_read(&mut sending, messages, next);
        let (buffer, mut rest, mut start) = (sending.buffer.freeze(), &sending.queued[..], 0);
        while !rest.is_empty() {
            // The ack of the first flight shows whether the follower ignores polls.
            let is_first = self.total == 0 && self.unacked.is_some();
            let bytes = if is_first { FIRST_FLIGHT as usize } else { ACK_EVERY };
            let short = rest.partition_point(|it| it.end.offset - start < bytes);
            let (run, later) = rest.split_at(rest.len().min(short + 1));
            let end = run[run.len() - 1].end;
            self.send_run(context, token, buffer.slice(start..end.offset), start, run);
            start = end.offset;
            rest = later;
        }
        result
    }

    fn send_read(
        &mut self,
        sending: &mut Sending<'_>,
        messages: &[StoredMessage],
        next: Option<Sequence>,
    ) -> Result<(), Unsendable> {
        if !self.send_messages(sending, messages)? {
            return Ok(());
        }
        let reached = next.map_or(self.last.next(), |next| next.max(self.next));
        let until = reached.min(self.last.next());
        inject_bug!(sending.limits, PastTheRange, until = until.plus(u64::from(next.is_none())));
        self.send_deleted(sending, until)
    }

    /// Sends messages and the deletes before each. Returns whether all were sent.
    fn send_messages(
        &mut self,
        sending: &mut Sending<'_>,
        messages: &[StoredMessage],
    ) -> Result<bool, Unsendable> {
        for message in messages {
            if message.sequence < self.next || message.sequence > self.last {
                continue;
            }
            if self.is_digest_only {
                check(message, sending.limits, &mut Vec::new(), &mut self.served)?;
                continue;
            }
            self.send_deleted(sending, message.sequence)?;
            if self.next < message.sequence {
                return Ok(false);
            }
            assert_eq!(message.sequence, self.next, "each sequence is sent once, in order");
            encode(message, sending, &mut self.served)?;
            self.next = message.sequence.next();
            sending.queue(1, message.sequence);
        }
        Ok(true)
    }

    /// Sends the deletes before `until`, or as many as one read allows. In that case the following
    /// messages are read again.
    fn send_deleted(
        &mut self,
        sending: &mut Sending<'_>,
        until: Sequence,
    ) -> Result<(), Unsendable> {
        let count = until.since(self.next);
        if count == 0 {
            return Ok(());
        }
        let first = core::mem::replace(&mut self.next, until);
        if self.delete_ranges && count > 1 {
            sending.buffer.put_slice(&DeleteRange::new(first, count).to_bytes());
            sending.queue(count, until.previous());
            return Ok(());
        }
        let skipped = count.min(sending.skips);
        sending.skips -= skipped;
        self.next = first.plus(skipped);
        for sequence in (first.get()..self.next.get()).map(Sequence::new) {
            StreamMessageView::skip(sequence)
                .encode(&mut sending.buffer)
                .map_err(|error| Unsendable::Invalid(sequence, error))?;
            sending.queue(1, sequence);
        }
        Ok(())
    }

    /// Sends the `payloads` that begin at offset `start` of their read. The last one requests an ack.
    fn send_run(
        &mut self,
        context: &mut Context<'_>,
        token: Token,
        payloads: Bytes,
        start: usize,
        run: &[Queued],
    ) {
        let (bytes, messages) = (payloads.len() as u64, run.iter().map(|it| it.messages).sum());
        self.messages += messages;
        self.total += bytes;
        let name = if self.unacked.is_some() { self.total } else { bytes };
        let last = Sequence::new(run[run.len() - 1].end.position);
        self.sent.push_back(Run { name, bytes, messages, last });
        context.budget.add(&mut self.charge, bytes);
        let ends = run.iter().map(|it| End { offset: it.end.offset - start, ..it.end }).collect();
        let bundle = Bundle { payloads, ends, reply: Some(subject::sync_ack_with(token, name)) };
        let parts = (0..run.len()).map(|number| bundle.part(number));
        let Some(unacked) = &mut self.unacked else {
            return parts.for_each(|Part { reply, payload }| self.push(context, reply, payload));
        };
        parts.for_each(|part| self.pacer.push(part));
        unacked.keep_bundle(bundle);
    }

    /// Sends the waiting messages that the link has room for.
    pub(super) fn flush(&mut self, context: &mut Context<'_>) {
        while let Some(Part { reply, payload }) = self.pacer.pop(context.now) {
            self.push(context, reply, payload);
        }
    }

    pub(super) fn deadline(&self) -> Time {
        self.pacer.deadline().map_or(self.until, |paced| paced.min(self.until))
    }

    pub(super) fn push(&self, context: &mut Context<'_>, reply: Option<Subject>, payload: Bytes) {
        let (to, subject) = (self.to.clone(), self.inbox.clone());
        context.out.push(Command::Send { to, subject, reply, payload });
    }
}

/// Decodes a stored message that a catchup can carry, and adds it to the digest.
fn check<'a>(
    StoredMessage { sequence, record }: &'a StoredMessage,
    limits: &Limits,
    unpacked: &'a mut Vec<u8>,
    served: &mut Option<RangeDigest>,
) -> Result<StreamMessageView<'a>, Unsendable> {
    let decoded = StreamMessageView::decode(record, unpacked, limits)
        .map_err(|error| Unsendable::Invalid(*sequence, error))?;
    if decoded.is_skip() {
        return Err(Unsendable::Bare(*sequence));
    }
    if let Some(served) = served {
        served.add(*sequence, &decoded);
    }
    Ok(decoded)
}

/// Appends a stored message with its stream sequence. The record holds the proposed sequence.
fn encode(
    message: &StoredMessage,
    sending: &mut Sending<'_>,
    served: &mut Option<RangeDigest>,
) -> Result<(), Unsendable> {
    let (sequence, mut unpacked) = (message.sequence, Vec::new());
    let decoded = check(message, sending.limits, &mut unpacked, served)?;
    match message.record.split_first_chunk::<9>() {
        Some(([PLAIN, ..], rest)) => {
            sending.buffer.put_u8(PLAIN);
            sending.buffer.put_u64_le(sequence.get());
            sending.buffer.put_slice(rest);
            Ok(())
        }
        _ => StreamMessageView { sequence, ..decoded }
            .encode_allow_compress(&mut sending.buffer)
            .map_err(|error| Unsendable::Invalid(sequence, error)),
    }
}
