//! Encodes the node's commands for one connection. It runs in the event loop, and hands the output
//! of a turn to the connection's task in one piece.

use std::sync::Arc;

use jetwake::command::ClientCommand;
use jetwake::event::ClientMessage;
use tokio::sync::mpsc;

use super::codec;
use super::subscriptions::Subscriptions;
use crate::LOG;
use crate::transport::Drops;
use crate::transport::backpressure::RequestWindow;

/// Size at which output is handed over before the end of the turn.
const CHUNK: usize = 256 * 1024;
/// Maximum bytes that wait to be written. Further messages are dropped and counted.
const MAX_UNWRITTEN: usize = 128 * 1024 * 1024;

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

    pub(super) fn is_open(&self) -> bool {
        !self.chunks.is_closed()
    }

    /// Whether at least so many bytes wait for a connection that is still open.
    pub(super) fn holds(&self, bytes: usize) -> bool {
        self.unwritten.weight() >= bytes && self.is_open()
    }

    /// Waits until fewer bytes wait, or the connection has ended.
    pub(super) async fn below(&self, bytes: usize) {
        self.unwritten.wait(|_, weight| weight < bytes || !self.is_open()).await;
    }
}

/// The sending side of one connection.
#[derive(Debug)]
pub(super) struct Sender {
    pub(super) output: Output,
    buffer: Vec<u8>,
    /// The reason why messages to clients are dropped until the next flush, if any.
    blocked: Option<&'static str>,
    pub(super) max_payload: u64,
    pub(super) subscriptions: Subscriptions,
    /// Whether the core has received the event that output is congested.
    pub(super) congested: bool,
    drops: Arc<Drops>,
    /// The number of messages dropped on this connection.
    dropped: u64,
}

impl Sender {
    pub(super) fn new(max_payload: u64, output: Output, drops: Arc<Drops>) -> Self {
        Self {
            output,
            buffer: Vec::new(),
            blocked: None,
            max_payload,
            subscriptions: Subscriptions::default(),
            congested: false,
            drops,
            dropped: 0,
        }
    }

    pub(super) fn perform(&mut self, command: ClientCommand) {
        match command {
            ClientCommand::Subscribe { subject, queue } => {
                self.subscriptions.add(&mut self.buffer, (subject, queue));
            }
            ClientCommand::Unsubscribe { subject, queue } => {
                self.subscriptions.remove(&mut self.buffer, (subject, queue));
            }
            ClientCommand::Publish(message) => self.send(&message),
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
        self.blocked = if self.output.is_open() {
            self.output.holds(MAX_UNWRITTEN).then_some("the server reads too slowly")
        } else {
            Some("the connection is lost")
        };
    }

    /// The bytes that are encoded but not written.
    pub(super) fn unwritten(&self) -> usize {
        self.buffer.len() + self.output.unwritten.weight()
    }

    /// Asks again for the subscriptions that the server may have refused.
    pub(super) fn repeat_subscriptions(&mut self) {
        self.subscriptions.repeat(&mut self.buffer);
    }

    fn send(&mut self, message: &ClientMessage) {
        if let Err(why) = self.blocked.map_or_else(|| self.encode(message), Err) {
            self.drops.answers.add(1);
            self.dropped += 1;
            if self.dropped.is_power_of_two() {
                let (subject, total) = (abridged(&message.subject), self.dropped);
                tracing::warn!(target: LOG, %subject, total, "message to NATS clients dropped: {why}");
            }
        }
    }

    /// Encodes a message, unless the server would close the connection because of it.
    pub(super) fn encode(&mut self, message: &ClientMessage) -> Result<(), &'static str> {
        if message.size() > self.max_payload {
            return Err("it exceeds the server's max_payload");
        }
        codec::publish(&mut self.buffer, message)
            .map_err(|_| "a subject is too long or contains white space")
    }
}

/// The beginning of a subject, safe for a log.
pub(super) fn abridged(subject: &[u8]) -> impl std::fmt::Display {
    subject[..subject.len().min(256)].escape_ascii()
}
