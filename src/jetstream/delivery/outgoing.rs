//! A consumer's messages to clients. They leave in order, each once the step that it depends on is
//! committed.

use alloc::borrow::Cow;
use alloc::collections::VecDeque;
use alloc::format;

use bytes::Bytes;

use super::turn::{Task, Turn};
use crate::command::Message;
use crate::event::ClientMessage;
use crate::internal::outbox::Outbox;
use crate::internal::stored_header::for_client;
use crate::wire::SequencePair;

/// The fields that a delivery may gain.
pub(super) const PIN_ID: &str = "Nats-Pin-Id";
const MESSAGE_SIZE: &str = "Nats-Msg-Size";

/// Deliveries stop while this many messages wait.
const MAX_DELIVERIES: usize = 16_384;
/// Deliveries stop while this many bytes wait.
const MAX_BYTES: u64 = 8 << 20;
/// Status messages and confirmations are dropped while this many messages wait.
const MAX_MESSAGES: usize = 4 * MAX_DELIVERIES;

#[derive(Debug)]
struct Queued {
    /// The number of the step that must be committed first.
    step: u64,
    /// The inbox and queue group of a delivery; `None` for a message that is published on its own
    /// subject.
    to: Option<(Bytes, Bytes)>,
    /// Whether a stream captures the delivery.
    captured: bool,
    message: ClientMessage,
}

fn size(message: &ClientMessage) -> u64 {
    (size_of::<Queued>() + message.subject.len() + message.reply.len()) as u64 + message.size()
}

/// The messages that wait for a commit.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    queue: VecDeque<Queued>,
    bytes: u64,
}

impl Outgoing {
    pub(super) fn is_full(&self) -> bool {
        self.queue.len() >= MAX_DELIVERIES || self.bytes >= MAX_BYTES
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn capacity(&self) -> usize {
        self.queue.capacity()
    }

    /// Frees the queue if it has drained.
    pub(super) fn release_memory(&mut self) {
        if self.queue.is_empty() {
            self.queue = VecDeque::new();
        }
    }

    pub(super) fn deliver(&mut self, step: u64, to: (Bytes, Bytes), message: ClientMessage) {
        self.bytes += size(&message);
        self.queue.push_back(Queued { step, to: Some(to), captured: false, message });
    }

    /// Passes the delivery that was queued last to the stream that captures it, too.
    pub(super) fn capture_last(&mut self) {
        if let Some(last) = self.queue.back_mut() {
            last.captured = true;
        }
    }

    pub(super) fn publish(&mut self, step: u64, message: ClientMessage) {
        if self.queue.len() < MAX_MESSAGES {
            self.bytes += size(&message);
            self.queue.push_back(Queued { step, to: None, captured: false, message });
        }
    }

    /// Queues a status message behind the deliveries so far.
    pub(super) fn status(&mut self, to: Bytes, text: &str) {
        self.publish(0, status(to, text));
    }

    /// Sends the messages whose steps are committed.
    pub(super) fn release(&mut self, turn: &mut Turn<'_>) {
        let committed = turn.consumer.steps_committed();
        let is_pull = turn.consumer.config().deliver_subject.is_empty();
        while let Some(queued) = self.queue.pop_front_if(|queued| queued.step <= committed) {
            self.bytes -= size(&queued.message);
            if let Some((to, _)) = queued.to.as_ref().filter(|_| queued.captured) {
                turn.shared.tasks.push(Task::Capture(to.clone(), queued.message.clone()));
            }
            let (out, Queued { to, message, .. }) = (&mut *turn.context.out, &queued);
            // What goes to a deliver subject is no response. The confirmation of an ack is.
            if is_pull || to.is_none() && message.header.is_empty() {
                out.clients
                    .offer_to_streams(to.as_ref().map_or(&message.subject, |to| &to.0), message);
            }
            // The outbox counts a failure. To the consumer it is a message lost on the way.
            let _ = match queued.to {
                Some(to) => out.deliver_to_client(to, queued.message),
                None => out.publish_to_clients(queued.message),
            };
        }
    }

    /// The steps that the messages wait for, from the last message on.
    pub(super) fn steps(&self) -> impl Iterator<Item = u64> {
        self.queue.iter().rev().map(|queued| queued.step)
    }

    /// The inboxes that are owed a delivery or a status message.
    pub(super) fn inboxes(&self) -> impl Iterator<Item = &Bytes> {
        self.queue.iter().filter_map(|Queued { to, message, .. }| {
            to.as_ref()
                .map(|(inbox, _)| inbox)
                .or((!message.header.is_empty()).then_some(&message.subject))
        })
    }
}

/// A message without a body. `text` is the code and description, and any header lines.
pub(super) fn status(to: Bytes, text: &str) -> ClientMessage {
    let header = format!("NATS/1.0 {text}\r\n\r\n").into();
    ClientMessage { subject: to, header, ..ClientMessage::default() }
}

/// Sends a status message ahead of any queued ones.
pub(super) fn send_status(out: &mut Outbox, to: Bytes, text: &str) {
    // The outbox counts a failure.
    let _ = out.respond_to_client(status(to, text));
}

/// The text of a heartbeat's status.
pub(super) fn heartbeat(last: SequencePair) -> alloc::string::String {
    let SequencePair { consumer, stream } = last;
    format!("100 Idle Heartbeat\r\nNats-Last-Consumer: {consumer}\r\nNats-Last-Stream: {stream}")
}

/// Appends a field to a header block, which may be empty.
pub(super) fn with_field(header: &[u8], name: &str, value: &str) -> Bytes {
    let start = header.strip_suffix(b"\r\n").unwrap_or(b"NATS/1.0\r\n");
    [start, name.as_bytes(), b": ", value.as_bytes(), b"\r\n\r\n"].concat().into()
}

/// The header with which a message is delivered, unless it is the stored one. With `is_bare`, the message
/// leaves without its payload.
#[inline]
pub(super) fn delivered_header(message: &Message, is_bare: bool) -> Option<Bytes> {
    if is_bare {
        let header = for_client(&message.header, false, &[PIN_ID, MESSAGE_SIZE]);
        return Some(with_field(&header, MESSAGE_SIZE, &format!("{}", message.payload.len())));
    }
    if message.header.is_empty() {
        return None;
    }
    // A client adopts a pin from any message.
    match for_client(&message.header, !message.payload.is_empty(), &[PIN_ID]) {
        Cow::Borrowed(_) => None,
        Cow::Owned(header) => Some(header.into()),
    }
}
