//! Encodes the node's commands for one connection. It runs in the event loop, and hands the output
//! of a turn to the connection's task in one piece.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use jetwake::command::ClientCommand;
use jetwake::event::ClientMessage;
use tokio::sync::mpsc;

use super::codec::{Dialect, Outgoing};
use super::filters::{Filters, first_wildcard};
use super::info::{Info, Permission};
use crate::LOG;
use crate::transport::Drops;
use crate::transport::backpressure::RequestWindow;

/// Size at which output is handed over before the end of the turn.
const CHUNK: usize = 256 * 1024;
/// Maximum bytes that wait to be written. Further messages are dropped and counted.
const MAX_UNWRITTEN: usize = 128 * 1024 * 1024;
/// The bit that is set in the IDs of queue subscriptions.
const QUEUE_IDS: usize = 1 << (usize::BITS - 1);

/// The queue of bytes that wait to be written to one socket.
#[derive(Clone, Debug)]
pub(super) struct Output {
    /// Each chunk holds whole operations.
    chunks: mpsc::UnboundedSender<Vec<u8>>,
    /// The writer releases what it has written, and wakes the waiter when it ends.
    pub(super) unwritten: Arc<RequestWindow>,
}

impl Output {
    pub(super) fn new() -> (Self, mpsc::UnboundedReceiver<Vec<u8>>) {
        let (chunks, receiver) = mpsc::unbounded_channel();
        (Self { chunks, unwritten: Arc::default() }, receiver)
    }

    pub(super) fn push(&self, chunk: Vec<u8>) {
        self.unwritten.acquire(1, chunk.len());
        // `Sender` counts the messages for a connection that has ended.
        let _ = self.chunks.send(chunk);
    }

    /// Whether at least so many bytes wait for a connection that is still open.
    pub(super) fn holds(&self, bytes: usize) -> bool {
        self.unwritten.weight() >= bytes && !self.chunks.is_closed()
    }

    /// Waits until fewer bytes wait, or the connection has ended.
    pub(super) async fn below(&self, bytes: usize) {
        self.unwritten.wait(|_, weight| weight < bytes || self.chunks.is_closed()).await;
    }
}

/// The sending side of one connection.
#[derive(Debug)]
pub(super) struct Sender {
    dialect: Dialect,
    pub(super) output: Output,
    buffer: Vec<u8>,
    /// The reason why messages are dropped until the next flush, if any.
    blocked: Option<&'static str>,
    max_payload: u64,
    may_subscribe: Permission,
    may_publish: Permission,
    /// The ID of each subscription, by subject and queue group.
    subscriptions: BTreeMap<(Bytes, Bytes), usize>,
    last_id: usize,
    /// The IDs of a client's subscriptions that have no queue group.
    plain: Filters<usize>,
    /// The queue groups of a leaf's account. A server passes a leaf's message to a queue group only
    /// if the message names the group.
    pub(super) queue_groups: Filters<Bytes>,
    /// Whether the core has been told that output is congested.
    pub(super) congested: bool,
    /// The queue groups of the current message.
    queues: Vec<Bytes>,
    drops: Arc<Drops>,
    /// The number of messages dropped on this connection.
    dropped: u64,
}

impl Sender {
    pub(super) fn new(dialect: Dialect, info: Info, output: Output, drops: Arc<Drops>) -> Self {
        Self {
            dialect,
            output,
            buffer: Vec::new(),
            blocked: None,
            max_payload: info.max_payload,
            may_subscribe: info.import,
            may_publish: info.export,
            subscriptions: BTreeMap::new(),
            last_id: 0,
            plain: Filters::default(),
            queue_groups: Filters::default(),
            congested: false,
            queues: Vec::new(),
            drops,
            dropped: 0,
        }
    }

    pub(super) fn perform(&mut self, command: ClientCommand) {
        match command {
            ClientCommand::Subscribe { subject, queue } => self.subscribe(subject, queue),
            ClientCommand::Unsubscribe { subject, queue } => {
                if let Some(id) = self.subscriptions.remove(&(subject.clone(), queue.clone())) {
                    self.plain.set(&subject, id, false);
                    // The subscription itself was sendable.
                    let _ = self.dialect.unsubscribe(&mut self.buffer, (&subject, &queue), id);
                }
            }
            ClientCommand::Publish(message) => self.send(&message.subject, b"", &message),
            ClientCommand::Deliver { to, queue, message } => {
                self.queues.extend(Some(queue).filter(|queue| !queue.is_empty()));
                // With any other reply subject, subscribers would see the suffix.
                let is_ack = message.reply.starts_with(b"$JS.ACK.");
                self.send(&to, if is_ack { &message.subject[..] } else { b"" }, &message);
            }
            other => tracing::error!(target: LOG, "unsupported NATS command: {other:?}"),
        }
        if self.buffer.len() >= CHUNK {
            self.flush();
        }
    }

    /// Hands the encoded commands to the connection's task.
    pub(super) fn flush(&mut self) {
        if !self.buffer.is_empty() {
            // The next turn is likely to need as much.
            let next = Vec::with_capacity(self.buffer.len().min(CHUNK));
            self.output.push(std::mem::replace(&mut self.buffer, next));
        }
        self.blocked = match self.output.chunks.is_closed() {
            true => Some("the connection is lost"),
            false => self.output.holds(MAX_UNWRITTEN).then_some("the server reads too slowly"),
        };
    }

    /// Whether a message of this subscription is a second copy. A client gets one for each
    /// subscription that matches; the copy of the oldest one without a queue group counts.
    pub(super) fn is_copy(&self, subject: &[u8], id: usize) -> bool {
        self.plain.matching(subject).any(|other| *other < id)
    }

    fn subscribe(&mut self, subject: Bytes, queue: Bytes) {
        let key = (subject, queue);
        if self.subscriptions.contains_key(&key) {
            return;
        }
        let (subject, queue) = &key;
        self.last_id += 1;
        let id = if queue.is_empty() { self.last_id } else { QUEUE_IDS | self.last_id };
        // For a subscription with wildcards, the server filters the messages instead.
        let why = if first_wildcard(subject).is_none() && !self.may_subscribe.allows(subject) {
            "the server does not allow it"
        } else if self.dialect.subscribe(&mut self.buffer, (subject, queue), id).is_err() {
            "it is too long or contains white space"
        } else {
            self.plain.set(subject, id, self.dialect == Dialect::Client && queue.is_empty());
            self.subscriptions.insert(key, id);
            return;
        };
        tracing::error!(target: LOG, subject = %abridged(subject), "cannot subscribe: {why}");
    }

    fn send(&mut self, to: &[u8], shown: &[u8], message: &ClientMessage) {
        if let Err(why) = self.encode(to, shown, message) {
            self.drops.answers.add(1);
            self.dropped += 1;
            if self.dropped.is_power_of_two() {
                let (subject, total) = (abridged(to), self.dropped);
                tracing::warn!(target: LOG, %subject, total, "message to NATS clients dropped: {why}");
            }
        }
        self.queues.clear();
    }

    /// Encodes a message, unless the server would close the connection because of it.
    fn encode(
        &mut self,
        to: &[u8],
        shown: &[u8],
        message: &ClientMessage,
    ) -> Result<(), &'static str> {
        if let Some(why) = self.blocked {
            return Err(why);
        }
        if message.size() > self.max_payload {
            return Err("it exceeds the server's max_payload");
        }
        if !self.may_publish.allows(to) {
            return Err("the server does not allow the subject");
        }
        if !self.queue_groups.is_empty() {
            self.queues.extend(self.queue_groups.matching(to).cloned());
            self.queues.sort_unstable();
            self.queues.dedup();
        }
        let ClientMessage { reply, header, payload, .. } = message;
        let outgoing = Outgoing { to, reply, shown, queues: &self.queues, header, payload };
        let mut publish = |outgoing| self.dialect.publish(&mut self.buffer, &outgoing);
        // A consumer would never get past a message whose stored subject cannot be sent, so such a
        // message shows the inbox as its subject.
        publish(outgoing)
            .or_else(|_| publish(Outgoing { shown: b"", ..outgoing }))
            .map_err(|_| "a subject is too long or contains white space")
    }
}

/// The beginning of a subject, safe for a log.
fn abridged(subject: &[u8]) -> impl std::fmt::Display {
    subject[..subject.len().min(256)].escape_ascii()
}
