//! Publishes to whoever leads, and goes on with the next leader where the last one stopped.
//!
//! Every message is kept until it is acknowledged. When the leader is lost, or says that it leads
//! no more, all that are kept are sent again to the next one, in their order. A message that has
//! a `Nats-Msg-Id` is stored once all the same; one that has none may be stored twice then. The
//! stream has the messages in their order unless a leader is lost, or has no room for a while: what was
//! stored by then may have gaps, which are filled later. Whoever needs them in order all the time has one
//! message on its way at a time.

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
use crate::transport::NotTaken;
use crate::transport::body::Answered;
use crate::transport::published_bytes;

/// How long to wait before a message is sent again that the leader cannot store yet; twice as long each
/// time that nothing became of any message meanwhile.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(5);
/// The longest such pause.
const MAX_RETRY_DELAY: Duration = Duration::from_millis(320);
/// Bytes of messages that are kept before no more are taken; the last may go beyond them.
const MAX_PENDING_BYTES: usize = 32 * 1024 * 1024;
/// The longest silence that is waited for: for good, or nearly.
const MAX_SILENCE: Duration = Duration::from_secs(1 << 30);
/// How long answers that have arrived may take to be read.
const READ_GRACE: Duration = Duration::from_millis(10);

/// How a publisher behaves.
#[derive(Clone, Debug)]
pub struct PublisherSettings {
    /// Messages sent and not acknowledged, at most. A node reads no more than 32 Ki ahead.
    pub window: usize,
    /// How long to look for a leader.
    pub patience: Duration,
    /// How long a leader may be silent while messages wait, before another is looked for.
    pub silence: Duration,
}

impl Default for PublisherSettings {
    fn default() -> Self {
        Self {
            window: 8 * 1024,
            patience: Duration::from_secs(30),
            silence: Duration::from_secs(5),
        }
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
    /// Since when the leader is silent, though something waits: whoever asks for outcomes may ask often.
    silent_since: Instant,
    /// What is not acknowledged, and holes where something was; the front is never a hole.
    pending: VecDeque<Option<Pending>>,
    /// The number of the front.
    first: u64,
    /// Bytes of what is kept.
    bytes: usize,
    leaders: u64,
    /// Whether something kept was not sent to the present leader.
    unsent: bool,
    answers: Vec<Answered<Answer>>,
}

#[derive(Debug)]
struct Pending {
    request: Request,
    /// Whether the present leader has it.
    sent: bool,
}

/// What became of one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published {
    /// The message, as [`Publisher::offer`] numbered it.
    pub number: u64,
    /// Where it was stored, or why it was refused.
    pub outcome: Result<Stored, ApiError>,
}

/// Where a message was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct Stored {
    /// Its sequence.
    #[serde(rename = "seq")]
    pub sequence: u64,
    /// Whether it had been stored before.
    #[serde(default)]
    pub duplicate: bool,
}

impl Publisher {
    /// A publisher that connects when it has something to send.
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

    /// Whether there is room for another message: in the window, and in the 32 MiB that are kept.
    pub fn has_room(&self) -> bool {
        self.pending.len() < self.settings.window && self.bytes < MAX_PENDING_BYTES
    }

    /// Whether everything that was offered is acknowledged or refused.
    pub fn is_done(&self) -> bool {
        self.pending.is_empty()
    }

    /// The number of the oldest message of which nothing became yet.
    pub fn oldest(&self) -> Option<u64> {
        (!self.is_done()).then_some(self.first)
    }

    /// The server that takes the messages now, if one is known.
    pub fn leader(&self) -> Option<&str> {
        self.client.as_ref().map(Client::server)
    }

    /// How many times a leader was found: one more than the leaders that were lost.
    pub fn leaders(&self) -> u64 {
        self.leaders
    }

    /// Takes a message; it leaves with the next [`outcomes`](Self::outcomes), or at once if a
    /// leader is known. Numbers count up from 0.
    ///
    /// # Errors
    /// Gives the message back if there is no room.
    pub fn offer(&mut self, request: Request) -> Result<u64, Request> {
        if !self.has_room() {
            return Err(request);
        }
        if self.is_done() {
            self.silent_since = Instant::now();
        }
        let number = self.first + self.pending.len() as u64;
        let sent = match &mut self.client {
            // Nothing overtakes what waits to be sent.
            Some(client) if !self.unsent => client.submit(number, &self.stream, &request).is_ok(),
            _ => false,
        };
        self.unsent |= !sent;
        self.bytes += published_bytes(&request).unwrap_or(0);
        self.pending.push_back(Some(Pending { request, sent }));
        Ok(number)
    }

    /// Waits until something became of some messages, and adds it to the list; finds the leader
    /// and sends again as often as it takes. Returns at once if nothing is kept. Cancelling loses
    /// nothing.
    ///
    /// # Errors
    /// Those of [`Client::connect_to_leader`]. All that is kept stays kept.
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
        let client = leader::find(nodes, access, stream, settings.patience, *leaders > 0).await?;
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

    /// Sends what the present leader does not have, and refuses what is larger than it reads.
    fn send_unsent(&mut self, outcomes: &mut Vec<Published>) {
        let Some(client) = self.client.as_mut().filter(|_| self.unsent) else { return };
        for (number, slot) in (self.first..).zip(&mut self.pending) {
            let Some(pending) = slot.as_mut().filter(|pending| !pending.sent) else { continue };
            match client.submit(number, &self.stream, &pending.request) {
                Ok(()) => {
                    pending.sent = true;
                    // It may have waited for whoever asks for outcomes; the leader has only now to answer.
                    self.silent_since = Instant::now();
                }
                Err(ClientError::NotSent { why: NotTaken::TooLarge, .. }) => {
                    self.bytes -= published_bytes(&pending.request).unwrap_or(0);
                    *slot = None;
                    let outcome = Err(ApiError::STREAM_MESSAGE_EXCEEDS_MAXIMUM);
                    outcomes.push(Published { number, outcome });
                }
                // What waits to be written leaves first; a lost connection shows when it is read.
                Err(_) => return,
            }
        }
        self.unsent = false;
    }

    /// Lets the holes at the front go.
    fn pop_completed(&mut self) {
        while let Some(None) = self.pending.front() {
            self.pending.pop_front();
            self.first += 1;
        }
    }

    /// Sorts the answers; whether some must be sent again to the same leader.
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
            self.lose_leader("it leads no more");
        }
        busy || !is_leader
    }
}

fn outcome(answer: &Answer) -> Result<Stored, ApiError> {
    let Answer::Json(json) = answer else {
        return Err(ApiError::new(500, 0, "the answer to a publish is no JSON"));
    };
    if json.is_empty() {
        return Err(ApiError::new(400, 0, "only to be traced: it was checked, and not stored"));
    }
    match serde_json::from_slice(json) {
        // A refusal has a sequence too, and it is zero.
        Ok(stored @ Stored { sequence: 1.., .. }) => Ok(stored),
        _ => Err(refusal(json)
            .unwrap_or_else(|| ApiError::new(500, 0, "the answer to a publish cannot be read"))),
    }
}

/// Whether the same leader may take the message a little later. One that was silent for long may still
/// have in hand what is sent to it again.
fn is_transient(error: &ApiError) -> bool {
    error.is(&ApiError::INSUFFICIENT_RESOURCES)
        || error.is(&ApiError::CLUSTER_NOT_AVAIL)
        || error.is(&ApiError::STREAM_DUPLICATE_MESSAGE_CONFLICT)
}

/// A NATS header block with a message id, by which a stream knows a message again.
pub fn message_id_header(id: &str) -> Bytes {
    let mut block = BytesMut::with_capacity(id.len() + 32);
    block.put_slice(b"NATS/1.0\r\nNats-Msg-Id: ");
    block.put_slice(id.as_bytes());
    block.put_slice(b"\r\n\r\n");
    block.freeze()
}
