//! One catchup on its server: turns reads into messages, and keeps those that may be needed again.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::{BufMut, Bytes, BytesMut};
use thiserror::Error;

use crate::budget::Charge;
use crate::canary::inject_bug;
use crate::command::{Command, Destination};
use crate::context::Context;
use crate::event::StoredMessage;
use crate::ids::{Index, PeerId, Sequence};
use crate::internal::resend::{Part, Unacked};
use crate::subject::{self, Subject, Token};
use crate::time::Time;
use crate::wire::resend::{Echo, Span};
use crate::wire::{DeleteRange, RangeDigest, StreamMessageView, WireError};

/// Bytes after which a message requests an ack.
const ACK_EVERY: u64 = 64 * 1024;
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
    /// Whether the follower has requested this range before, and has yet to show that the response reaches it.
    /// The earlier response may still fill a slow link, so only one read is in flight.
    pub(super) is_cautious: bool,
    /// Whether the follower has asked for lost messages, and so will also report the end.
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

/// A payload, and the sequences that it covers.
struct Queued {
    payload: Bytes,
    messages: u64,
    last: Sequence,
}

/// The output for one read: payloads that share one allocation, and the unacknowledged counts.
struct Sending<'a, 'b> {
    context: &'a mut Context<'b>,
    buffer: BytesMut,
    token: Token,
    unacked: (u64, u64),
    /// The latest payload. It is held back until the next,
    /// because the last payload of a read must request an ack.
    held: Option<Queued>,
    /// The number of individual skips that may still be sent.
    skips: u64,
}

impl Serving {
    /// Whether a survivor waits only for this node's other catchups.
    pub(super) fn is_queued_salvage(&self) -> bool {
        self.is_salvage && self.phase == Phase::Paused && self.sent.is_empty()
    }

    /// Extends the catchup after a sign of the follower's progress.
    pub(super) fn hear(&mut self, context: &Context<'_>) {
        self.until = match self.phase {
            Phase::Ended if !self.has_asked => context.now + context.timers.catchup_start,
            _ => context.now + context.timers.catchup_silence,
        };
    }

    /// Responds to a request for lost messages.
    pub(super) fn resend(&mut self, context: &mut Context<'_>, echo: Echo, missing: &[Span]) {
        let Some(unacked) = &self.unacked else { return };
        for Part { reply, payload } in unacked.respond(echo, missing) {
            self.push(context, reply, payload);
        }
        self.has_asked = true;
        if !missing.is_empty() || self.phase == Phase::Ended {
            self.hear(context);
        }
    }

    /// Sends the end marker or a refusal, at the position after the last message.
    pub(super) fn send_end(&mut self, context: &mut Context<'_>, payload: Bytes) {
        self.send_part(context, self.next, Part { reply: None, payload });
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
        let bytes: usize = messages.iter().map(|message| message.record.len()).sum();
        let buffer = BytesMut::with_capacity(bytes);
        let skips = context.limits.read_messages as u64;
        let mut sending = Sending { context, buffer, token, unacked: (0, 0), held: None, skips };
        let result = self.send_read(&mut sending, messages, next);
        self.send_held(&mut sending, true);
        result
    }

    fn send_read(
        &mut self,
        sending: &mut Sending<'_, '_>,
        messages: &[StoredMessage],
        next: Option<Sequence>,
    ) -> Result<(), Unsendable> {
        if !self.send_messages(sending, messages)? {
            return Ok(());
        }
        let reached = next.map_or(self.last.next(), |next| next.max(self.next));
        let until = reached.min(self.last.next());
        inject_bug!(
            sending.context.limits,
            PastTheRange,
            until = until.plus(u64::from(next.is_none()))
        );
        self.send_deleted(sending, until)
    }

    /// Sends messages and the deletes before each. Returns whether all were sent.
    fn send_messages(
        &mut self,
        sending: &mut Sending<'_, '_>,
        messages: &[StoredMessage],
    ) -> Result<bool, Unsendable> {
        for message in messages {
            if message.sequence < self.next || message.sequence > self.last {
                continue;
            }
            if self.is_digest_only {
                encode(message, sending, &mut self.served)?;
                sending.buffer.clear();
                continue;
            }
            self.send_deleted(sending, message.sequence)?;
            if self.next < message.sequence {
                return Ok(false);
            }
            assert_eq!(message.sequence, self.next, "each sequence is sent once, in order");
            encode(message, sending, &mut self.served)?;
            self.next = message.sequence.next();
            let payload = sending.buffer.split().freeze();
            self.send_one(sending, Queued { payload, messages: 1, last: message.sequence });
        }
        Ok(true)
    }

    /// Sends the deletes before `until`, or as many as one read allows. In that case the following
    /// messages are read again.
    fn send_deleted(
        &mut self,
        sending: &mut Sending<'_, '_>,
        until: Sequence,
    ) -> Result<(), Unsendable> {
        let count = until.since(self.next);
        if count == 0 {
            return Ok(());
        }
        let first = core::mem::replace(&mut self.next, until);
        if self.delete_ranges && count > 1 {
            let payload = DeleteRange::new(first, count).to_bytes();
            self.send_one(sending, Queued { payload, messages: count, last: until.previous() });
            return Ok(());
        }
        let skipped = count.min(sending.skips);
        sending.skips -= skipped;
        self.next = first.plus(skipped);
        for sequence in (first.get()..self.next.get()).map(Sequence::new) {
            StreamMessageView::skip(sequence)
                .encode(&mut sending.buffer)
                .map_err(|error| Unsendable::Invalid(sequence, error))?;
            let payload = sending.buffer.split().freeze();
            self.send_one(sending, Queued { payload, messages: 1, last: sequence });
        }
        Ok(())
    }

    /// Queues a payload until it is known whether it is the last.
    fn send_one(&mut self, sending: &mut Sending<'_, '_>, queued: Queued) {
        self.send_held(sending, false);
        sending.held = Some(queued);
    }

    /// Sends the held payload. It requests an ack if it is the last or [`ACK_EVERY`] is reached.
    fn send_held(&mut self, sending: &mut Sending<'_, '_>, is_last: bool) {
        let Some(Queued { payload, messages, last }) = sending.held.take() else { return };
        let (bytes, count) = sending.unacked;
        let (bytes, count) = (bytes + payload.len() as u64, count + messages);
        if !is_last && bytes < ACK_EVERY {
            sending.unacked = (bytes, count);
            return self.send_part(sending.context, last, Part { reply: None, payload });
        }
        sending.unacked = (0, 0);
        self.messages += count;
        self.total += bytes;
        let name = if self.unacked.is_some() { self.total } else { bytes };
        self.sent.push_back(Run { name, bytes, messages: count, last });
        sending.context.budget.add(&mut self.charge, bytes);
        let reply = Some(subject::sync_ack_with(sending.token, name));
        self.send_part(sending.context, last, Part { reply, payload });
    }

    fn send_part(&mut self, context: &mut Context<'_>, last: Sequence, part: Part) {
        if let Some(unacked) = &mut self.unacked {
            unacked.keep(last.get(), part.clone());
        }
        self.push(context, part.reply, part.payload);
    }

    pub(super) fn push(&self, context: &mut Context<'_>, reply: Option<Subject>, payload: Bytes) {
        let (to, subject) = (self.to.clone(), self.inbox.clone());
        context.out.push(Command::Send { to, subject, reply, payload });
    }
}

/// Appends a stored message with its stream sequence. The record holds the proposed sequence.
fn encode(
    message: &StoredMessage,
    sending: &mut Sending<'_, '_>,
    served: &mut Option<RangeDigest>,
) -> Result<(), Unsendable> {
    let (sequence, limits) = (message.sequence, sending.context.limits);
    let mut unpacked = Vec::new();
    let invalid = |error| Unsendable::Invalid(sequence, error);
    let decoded =
        StreamMessageView::decode(&message.record, &mut unpacked, limits).map_err(invalid)?;
    if decoded.is_skip() {
        return Err(Unsendable::Bare(sequence));
    }
    if let Some(served) = served {
        served.add(sequence, &decoded);
    }
    match message.record.split_first_chunk::<9>() {
        Some(([PLAIN, ..], rest)) => {
            sending.buffer.put_u8(PLAIN);
            sending.buffer.put_u64_le(sequence.get());
            sending.buffer.put_slice(rest);
            Ok(())
        }
        _ => StreamMessageView { sequence, ..decoded }
            .encode_allow_compress(&mut sending.buffer)
            .map_err(invalid),
    }
}
