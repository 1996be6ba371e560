//! Publishes to a stream's leader, and resumes with the next leader after a failover.
//!
//! The publisher retains every message until it is acknowledged. When the leader is lost or reports
//! that it is no longer the leader, the publisher resends all retained messages to the next leader,
//! in order. The stream deduplicates a resent message that has a `Nats-Msg-Id`; one without may be
//! stored twice.
//!
//! Messages are stored in order unless a leader is lost or is temporarily out of capacity: a
//! retried message may then be stored after later ones. For strict ordering, keep only one message
//! in flight.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use jetwake::command::Answer;
use jetwake::event::Request;
use jetwake::wire::ApiError;
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Access, Client, ClientError, NodeAddress, leader, refusal};
use crate::LOG;
use crate::transport::body::Answered;
use crate::transport::{SendError, published_bytes};

/// Initial delay before resending a message that the leader cannot store yet. It doubles after each
/// retry that completes no message.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(5);
/// Maximum delay between retries.
const MAX_RETRY_DELAY: Duration = Duration::from_millis(320);
/// Bytes of retained messages at which no more are accepted. The last message may exceed the limit.
const MAX_PENDING_BYTES: usize = 32 * 1024 * 1024;
/// Upper limit on [`PublisherSettings::silence`]: effectively forever, without overflowing
/// `Instant`.
const MAX_SILENCE: Duration = Duration::from_secs(1 << 30);
/// Minimum time allowed for reading answers that have already arrived.
const READ_GRACE: Duration = Duration::from_millis(10);

/// The window and timeouts of a [`Publisher`].
#[derive(Clone, Debug)]
pub struct PublisherSettings {
    /// Maximum unacknowledged messages. A node reads no more than 32 Ki messages ahead.
    pub window: usize,
    /// Timeout for finding a leader.
    pub timeout: Duration,
    /// Time without an answer, while messages are pending, after which the publisher looks for
    /// another leader.
    pub silence: Duration,
}

impl Default for PublisherSettings {
    fn default() -> Self {
        Self { window: 8 * 1024, timeout: Duration::from_secs(30), silence: Duration::from_secs(5) }
    }
}

/// A publisher to one stream.
#[derive(Debug)]
pub struct Publisher {
    nodes: Vec<NodeAddress>,
    access: Access,
    stream: String,
    settings: PublisherSettings,
    client: Option<Client>,
    /// Start of the leader's silence while messages are pending. It is kept across calls, so that
    /// frequent calls of `outcomes` do not restart the timeout.
    silent_since: Instant,
    /// Unacknowledged messages, with `None` in place of completed ones. The front is never `None`.
    pending: VecDeque<Option<Pending>>,
    /// The number of the message at the front of `pending`.
    first: u64,
    /// Total bytes of the pending messages.
    bytes: usize,
    leaders: u64,
    /// Whether any pending message still has to be sent to the current leader.
    unsent: bool,
    answers: Vec<Answered<Answer>>,
}

#[derive(Debug)]
struct Pending {
    request: Request,
    /// Whether the message was sent to the current leader.
    sent: bool,
}

/// The outcome of publishing one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published {
    /// The number that [`Publisher::offer`] returned for the message.
    pub number: u64,
    /// The acknowledgement, or the reason that the message was refused.
    pub outcome: Result<PubAck, ApiError>,
}

/// The acknowledgement of a stored message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct PubAck {
    /// The message's stream sequence.
    #[serde(rename = "seq")]
    pub sequence: u64,
    /// Whether the message was already stored.
    #[serde(default)]
    pub duplicate: bool,
}

impl Publisher {
    /// Creates a publisher. It connects once it has a message to send.
    pub fn new(
        nodes: Vec<NodeAddress>,
        access: Access,
        stream: impl Into<String>,
        settings: PublisherSettings,
    ) -> Self {
        Self {
            nodes,
            access,
            stream: stream.into(),
            settings,
            client: None,
            silent_since: Instant::now(),
            pending: VecDeque::new(),
            first: 0,
            bytes: 0,
            leaders: 0,
            unsent: false,
            answers: Vec::new(),
        }
    }

    /// Whether another message fits into the window and into the 32 MiB limit on retained messages.
    pub fn has_capacity(&self) -> bool {
        self.pending.len() < self.settings.window && self.bytes < MAX_PENDING_BYTES
    }

    /// Whether every offered message has been acknowledged or refused.
    pub fn is_done(&self) -> bool {
        self.pending.is_empty()
    }

    /// The number of the oldest message that has no outcome yet.
    pub fn oldest(&self) -> Option<u64> {
        (!self.is_done()).then_some(self.first)
    }

    /// The name of the current leader, if one is known.
    pub fn leader(&self) -> Option<&str> {
        self.client.as_ref().map(Client::server)
    }

    /// The number of times that a leader was found: one more than the number of failovers.
    pub fn leaders(&self) -> u64 {
        self.leaders
    }

    /// Queues a message and returns its number, counting from 0. The message is sent at once if a
    /// leader is known, and otherwise by the next call of [`outcomes`](Self::outcomes).
    ///
    /// # Errors
    /// Returns the message if [`has_capacity`](Self::has_capacity) is false.
    pub fn offer(&mut self, request: Request) -> Result<u64, Request> {
        if !self.has_capacity() {
            return Err(request);
        }
        if self.is_done() {
            self.silent_since = Instant::now();
        }
        let number = self.first + self.pending.len() as u64;
        let sent = match &mut self.client {
            // A new message must not overtake unsent ones.
            Some(client) if !self.unsent => client.submit(number, &self.stream, &request).is_ok(),
            _ => false,
        };
        self.unsent |= !sent;
        self.bytes += published_bytes(&request).unwrap_or(0);
        self.pending.push_back(Some(Pending { request, sent }));
        Ok(number)
    }

    /// Waits until at least one message has an outcome, and appends the outcomes to `outcomes`.
    /// Finds the leader and resends as often as necessary. Returns at once if no message is
    /// pending. Cancel safe.
    ///
    /// # Errors
    /// Those of [`Client::connect_to_leader`]. Pending messages stay pending.
    pub async fn outcomes(&mut self, outcomes: &mut Vec<Published>) -> Result<(), ClientError> {
        let (before, mut delay) = (outcomes.len(), MIN_RETRY_DELAY);
        while !self.is_done() && outcomes.len() == before {
            if self.client.is_none() {
                self.find_leader().await?;
            }
            self.send_unsent(outcomes);
            self.pop_completed();
            if outcomes.len() > before {
                break;
            }
            let Some(client) = &mut self.client else { continue };
            let silence = self.settings.silence.min(MAX_SILENCE);
            let until = (self.silent_since + silence).max(Instant::now() + READ_GRACE);
            let lost = match timeout_at(until, client.answers(&mut self.answers)).await {
                Ok(Ok(())) => {
                    self.silent_since = Instant::now();
                    None
                }
                Ok(Err(error)) => Some(error.to_string()),
                Err(_) => Some(format!("no answer for {:?}", self.settings.silence)),
            };
            if let Some(why) = lost {
                self.lose_leader(&why);
            }
            if self.process_answers(outcomes) && outcomes.len() == before {
                sleep(delay).await;
                delay = (delay * 2).min(MAX_RETRY_DELAY);
            }
        }
        Ok(())
    }

    async fn find_leader(&mut self) -> Result<(), ClientError> {
        let Self { nodes, access, stream, settings, leaders, .. } = self;
        let client = leader::find(nodes, access, stream, settings.timeout, *leaders > 0).await?;
        tracing::debug!(target: LOG, stream = self.stream, leader = client.server(), "publishing");
        self.client = Some(client);
        self.silent_since = Instant::now();
        self.leaders += 1;
        Ok(())
    }

    fn lose_leader(&mut self, why: &str) {
        tracing::debug!(target: LOG, stream = self.stream, leader = self.leader(), "leader lost: {why}");
        self.client = None;
        self.unsent = true;
        for pending in self.pending.iter_mut().flatten() {
            pending.sent = false;
        }
    }

    /// Sends the unsent messages to the current leader, and fails those that exceed its size limit.
    fn send_unsent(&mut self, outcomes: &mut Vec<Published>) {
        let Some(client) = self.client.as_mut().filter(|_| self.unsent) else { return };
        for (number, slot) in (self.first..).zip(&mut self.pending) {
            let Some(pending) = slot.as_mut().filter(|pending| !pending.sent) else { continue };
            match client.submit(number, &self.stream, &pending.request) {
                Ok(()) => {
                    pending.sent = true;
                    // The message may have waited for a call of `outcomes`; the leader's timeout
                    // starts only now.
                    self.silent_since = Instant::now();
                }
                Err(ClientError::NotSent { why: SendError::TooLarge, .. }) => {
                    self.bytes -= published_bytes(&pending.request).unwrap_or(0);
                    *slot = None;
                    let outcome = Err(ApiError::STREAM_MESSAGE_EXCEEDS_MAXIMUM);
                    outcomes.push(Published { number, outcome });
                }
                // A full send queue has to drain first; the next read detects a lost connection.
                Err(_) => return,
            }
        }
        self.unsent = false;
    }

    /// Removes completed messages from the front of `pending`.
    fn pop_completed(&mut self) {
        while let Some(None) = self.pending.front() {
            self.pending.pop_front();
            self.first += 1;
        }
    }

    /// Processes the received answers. Returns whether any message must be resent, because the
    /// leader is busy or is no longer the leader.
    fn process_answers(&mut self, outcomes: &mut Vec<Published>) -> bool {
        let (mut is_leader, mut busy) = (true, false);
        for Answered { id: number, answer } in std::mem::take(&mut self.answers) {
            let index = number.checked_sub(self.first).and_then(|at| usize::try_from(at).ok());
            let Some(slot) = index.and_then(|index| self.pending.get_mut(index)) else { continue };
            let Some(pending) = slot else { continue };
            match outcome(&answer) {
                Err(error) if error.is(&ApiError::CLUSTER_NOT_LEADER) => is_leader = false,
                Err(error) if is_transient(&error) => {
                    pending.sent = false;
                    self.unsent = true;
                    busy = true;
                }
                outcome => {
                    self.bytes -= published_bytes(&pending.request).unwrap_or(0);
                    *slot = None;
                    outcomes.push(Published { number, outcome });
                }
            }
        }
        self.pop_completed();
        if !is_leader {
            self.lose_leader("the node is no longer the leader");
        }
        busy || !is_leader
    }
}

fn outcome(answer: &Answer) -> Result<PubAck, ApiError> {
    let Answer::Json(json) = answer else {
        return Err(ApiError::new(500, 0, "the answer to a publish is not JSON"));
    };
    if json.is_empty() {
        return Err(ApiError::new(400, 0, "trace-only message: checked but not stored"));
    }
    match serde_json::from_slice(json) {
        // A refusal also has a sequence, which is zero.
        Ok(stored @ PubAck { sequence: 1.., .. }) => Ok(stored),
        _ => Err(refusal(json)
            .unwrap_or_else(|| ApiError::new(500, 0, "cannot parse the answer to a publish"))),
    }
}

/// Whether the same leader may accept the message later. A duplicate conflict is transient because
/// a leader that was silent for a long time may still have the first copy in flight.
fn is_transient(error: &ApiError) -> bool {
    error.is(&ApiError::INSUFFICIENT_RESOURCES)
        || error.is(&ApiError::CLUSTER_NOT_AVAIL)
        || error.is(&ApiError::STREAM_DUPLICATE_MESSAGE_CONFLICT)
}

/// Builds a NATS header block with a `Nats-Msg-Id`, which the stream uses for deduplication.
pub fn message_id_header(id: &str) -> Bytes {
    let mut block = BytesMut::with_capacity(id.len() + 32);
    block.put_slice(b"NATS/1.0\r\nNats-Msg-Id: ");
    block.put_slice(id.as_bytes());
    block.put_slice(b"\r\n\r\n");
    block.freeze()
}
