//! The task that keeps a connection to a NATS server: it connects, reads, writes and reconnects.
//!
//! Each read becomes one batch of events for the event loop, in the order of arrival.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use jetwake::event::{ClientEvent, ClientMessage};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::codec::{self, Decoded, Op, PING, PONG};
use super::dial::{Address, Dialer, Failure, Handshake};
use super::sender::{Output, Sender};
use super::warnings::{Warning, Warnings};
use crate::LOG;
use crate::text::printable;
use crate::transport::backpressure::RequestWindow;
use crate::transport::{Bounds, Connection as Socket, Drops, Shared};

/// The size of a read buffer. A message that the node holds keeps its whole buffer alive.
const READ_BUFFER: usize = 64 * 1024;
/// Space behind a large message, for the line that follows it.
const SPARE: usize = 4 * 1024;
/// Bytes waiting for the event loop at which the task stops reading.
const MAX_UNTAKEN: usize = 512 * 1024;
/// The average size of messages beyond which the connection must keep reading. A server slows
/// a publisher by milliseconds for each message, and disconnects a subscriber that is 64 MiB behind,
/// which loses those messages. So it can hold back small messages, but not large ones.
const URGENT_MESSAGE: usize = 16 * 1024;
/// Bytes of such messages waiting for the event loop at which the task discards the contents of
/// further ones, which the core then refuses.
const MAX_READ_AHEAD: usize = 32 * 1024 * 1024;
/// The bytes that each of them counts against [`MAX_UNTAKEN`].
const URGENT_WEIGHT: usize = 64;
/// Bytes that a message may have beyond the server's `max_payload`: another server of its cluster
/// may have a higher limit, and servers add headers.
const EXCESS: usize = 64 * 1024 * 1024;
/// Interval of the PONGs that the task sends while it does not read. The server's PINGs are stuck
/// behind unread messages then, and any PONG answers them all.
const PONG_INTERVAL: Duration = Duration::from_millis(100);
/// The number of unanswered PINGs after which the server counts as dead.
const MAX_PINGS: u32 = 2;
/// Timeout of a write that makes no progress. Upstream: `DEFAULT_FLUSH_DEADLINE`.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval of the retries of refused subscriptions.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Input for the event loop.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) events: Vec<ClientEvent>,
    /// The ID of each message's subscription.
    pub(super) subscriptions: Vec<usize>,
    /// The bytes that the batch counts against [`MAX_UNTAKEN`].
    pub(super) weight: usize,
    /// Whether the server cannot hold back messages like these, so that input must not pause.
    pub(super) urgent: bool,
    /// The bytes that the batch counts against [`MAX_READ_AHEAD`].
    pub(super) read_ahead: usize,
    /// The sending side of a new connection, if the events begin with `Connected`.
    pub(super) sender: Option<Box<Sender>>,
    /// Whether to send all subscriptions again.
    pub(super) resubscribe: bool,
}

impl Batch {
    /// Discards the contents of the large publishes. The rest is copied, which frees the buffer.
    fn discard_large(&mut self) {
        let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        self.read_ahead = 0;
        for event in &mut self.events {
            let ClientEvent::Message(message) = event else { continue };
            let (subject, reply) = (copy(&message.subject), copy(&message.reply));
            self.weight += subject.len() + reply.len();
            *event = if message.size() > URGENT_MESSAGE as u64 && !subject.starts_with(b"$JS.") {
                ClientEvent::Discarded { subject, reply }
            } else {
                let (header, payload) = (copy(&message.header), copy(&message.payload));
                self.weight += header.len() + payload.len();
                ClientEvent::Message(ClientMessage { subject, reply, header, payload })
            };
        }
    }
}

/// State that the task shares with the event loop.
#[derive(Debug, Default)]
pub(super) struct Status {
    /// The batches that the event loop has not taken yet.
    pub(super) untaken: RequestWindow,
    /// The bytes of the urgent ones among them.
    pub(super) read_ahead: RequestWindow,
    pub(super) warnings: Warnings,
    problem: Mutex<Option<String>>,
}

impl Status {
    /// Counts a batch as waiting, and passes it to the event loop.
    fn push(&self, batches: &mpsc::UnboundedSender<Batch>, batch: Batch) {
        self.untaken.acquire(1, batch.weight);
        self.read_ahead.acquire(1, batch.read_ahead);
        // The task is aborted when the receiver is dropped.
        let _ = batches.send(batch);
    }

    /// The reason why there is no connection; `None` while there is one.
    pub(super) fn problem(&self) -> Option<String> {
        self.problem.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn set_problem(&self, problem: Option<String>) {
        *self.problem.lock().unwrap_or_else(PoisonError::into_inner) = problem;
    }
}

/// The task's state.
pub(super) struct Connection {
    dialer: Dialer,
    batches: mpsc::UnboundedSender<Batch>,
    pub(super) status: Arc<Status>,
    bounds: Arc<Bounds>,
    drops: Arc<Drops>,
    /// The servers that the cluster has advertised.
    advertised: Vec<Address>,
}

impl Connection {
    /// Returns the task's state, and the receiver of its input.
    pub(super) fn new(dialer: Dialer, shared: &Shared) -> (Self, mpsc::UnboundedReceiver<Batch>) {
        let (batches, receiver) = mpsc::unbounded_channel();
        let (bounds, drops) = (Arc::clone(&shared.bounds), Arc::clone(&shared.drops));
        let (status, advertised) = Default::default();
        (Self { dialer, batches, status, bounds, drops, advertised }, receiver)
    }

    /// Like [`run`](Self::run), on a thread of its own, so that reading continues during a long
    /// turn of the event loop. The thread ends when the future is dropped.
    pub(super) async fn run_on_thread(self, started: oneshot::Sender<Vec<Failure>>) {
        let status = Arc::clone(&self.status);
        match crate::transport::thread::spawn("jetwake-nats", self.run(started)) {
            Ok(running) => running.await,
            Err(error) => {
                let problem = format!("cannot start the thread for NATS clients: {error}");
                tracing::error!(target: LOG, "{problem}");
                status.set_problem(Some(problem));
            }
        }
    }

    /// Keeps a connection until the task is aborted. `started` receives the failures of the first
    /// attempt at each server, or none if an attempt succeeded.
    pub(super) async fn run(mut self, started: oneshot::Sender<Vec<Failure>>) {
        let mut started = Some(started);
        let mut delay = self.bounds.reconnect_min;
        let mut logged = Vec::new();
        let mut lost = None;
        loop {
            let mut failures = Vec::new();
            for address in self.addresses(lost.take()) {
                match self.dialer.dial(&address, self.bounds.handshake).await {
                    Ok(link) => {
                        started.take().map(|started| started.send(Vec::new()));
                        logged.clear();
                        let since = Instant::now();
                        self.serve(&address, link).await;
                        if since.elapsed() > self.bounds.reconnect_max {
                            delay = self.bounds.reconnect_min;
                        }
                        lost = Some(address);
                        break;
                    }
                    Err(failure) => {
                        self.report(&address, &failure, &mut logged);
                        failures.push(failure);
                    }
                }
            }
            started.take().map(|started| started.send(failures));
            sleep(delay).await;
            delay = delay.saturating_mul(2).min(self.bounds.reconnect_max);
        }
    }

    /// The servers to try, in order: the configured ones, the advertised ones, and last the one
    /// that was just lost.
    fn addresses(&self, lost: Option<Address>) -> Vec<Address> {
        let mut addresses = Vec::new();
        for address in self.dialer.servers.iter().chain(&self.advertised) {
            if !addresses.contains(address) && lost.as_ref() != Some(address) {
                addresses.push(address.clone());
            }
        }
        addresses.extend(lost);
        addresses
    }

    /// Records a failed attempt, and logs it unless it has been logged since the last connection.
    fn report(&self, address: &Address, failure: &Failure, logged: &mut Vec<String>) {
        const REMEMBERED: usize = 64;
        let problem = format!("NATS server {address}: {failure}");
        if !logged.contains(&problem) {
            match failure {
                Failure::Unavailable(_) => tracing::warn!(target: LOG, "waiting for {problem}"),
                _ => tracing::error!(target: LOG, "{problem}"),
            }
            logged.truncate(REMEMBERED);
            logged.insert(0, problem.clone());
        }
        self.status.set_problem(Some(problem));
    }

    /// Serves one connection until it is lost.
    async fn serve(&mut self, address: &Address, link: Handshake) {
        let Handshake { socket, input, info, .. } = link;
        let users = if self.dialer.is_for_peers { "peers" } else { "clients" };
        tracing::info!(target: LOG, "connected to the NATS server for {users} at {address}");
        let status = Arc::clone(&self.status);
        status.set_problem(None);
        self.dialer.probes = false;
        self.advertised = address.advertised(&info);
        let max_payload = info.max_payload;
        let (output, chunks) = Output::new();
        let sender = Sender::new(max_payload, output.clone(), Arc::clone(&self.drops));
        let events = vec![ClientEvent::Connected { max_payload }];
        self.push(Batch { events, sender: Some(Box::new(sender)), ..Batch::default() });
        let batches = self.batches.clone();
        let retries = async {
            loop {
                sleep(RETRY_INTERVAL).await;
                if status.warnings.has(Warning::SubscriptionLimit) {
                    status.push(&batches, Batch { resubscribe: true, ..Batch::default() });
                }
            }
        };
        let (socket, writer) = tokio::io::split(socket);
        let mut reader = Reader {
            connection: self,
            address,
            socket,
            input,
            output: &output,
            max_message: usize::try_from(max_payload).unwrap_or(usize::MAX).saturating_add(EXCESS),
            last_pong: Instant::now(),
            errors: 0,
        };
        let Err(why) = tokio::select! {
            biased;
            ended = write(writer, chunks, &output.unwritten) => ended,
            ended = reader.run() => ended,
            ended = retries => ended,
        };
        status.warnings.clear();
        output.unwritten.wake();
        tracing::warn!(target: LOG, "disconnected from the NATS server for {users} at {address}: {why}");
        self.drops.nats_disconnects.add((!self.dialer.is_for_peers).into());
        self.status.set_problem(Some(format!("NATS server {address}: {why}")));
        self.push(Batch { events: vec![ClientEvent::Disconnected], ..Batch::default() });
    }

    fn push(&self, batch: Batch) {
        self.status.push(&self.batches, batch);
    }
}

/// Writes chunks until that fails.
async fn write(
    mut socket: WriteHalf<Box<dyn Socket>>,
    mut chunks: mpsc::UnboundedReceiver<Vec<u8>>,
    unwritten: &RequestWindow,
) -> Result<Infallible, String> {
    let stalled = |_| "the server does not read".to_owned();
    while let Some(chunk) = chunks.recv().await {
        for part in chunk.chunks(1024 * 1024) {
            let written = async {
                socket.write_all(part).await?;
                socket.flush().await
            };
            timeout(WRITE_TIMEOUT, written).await.map_err(stalled)?.map_err(|it| it.to_string())?;
        }
        unwritten.release(chunk.len());
    }
    Err("the node is stopping".into())
}

/// The reading side of one connection.
struct Reader<'a> {
    connection: &'a mut Connection,
    address: &'a Address,
    socket: ReadHalf<Box<dyn Socket>>,
    input: BytesMut,
    output: &'a Output,
    max_message: usize,
    last_pong: Instant,
    /// The number of errors that the server has sent.
    errors: u64,
}

impl Reader<'_> {
    /// Reads until that fails.
    async fn run(&mut self) -> Result<Infallible, String> {
        let mut expected = 0;
        loop {
            let mut batch = Batch { events: Vec::with_capacity(expected), ..Batch::default() };
            let buffered = self.input.len();
            let decoded = self.decode(&mut batch);
            if !batch.events.is_empty() {
                let bytes = buffered - self.input.len();
                expected = batch.events.len();
                batch.urgent = !self.connection.dialer.is_for_peers
                    && bytes + decoded.as_ref().unwrap_or(&0) > expected * URGENT_MESSAGE;
                (batch.weight, batch.read_ahead) =
                    if batch.urgent { (expected * URGENT_WEIGHT, bytes) } else { (bytes, 0) };
                if batch.urgent && self.connection.status.read_ahead.weight() >= MAX_READ_AHEAD {
                    batch.discard_large();
                }
                self.connection.push(batch);
            }
            let missing = decoded?;
            self.wait_for_event_loop().await;
            self.make_room(missing);
            self.read().await?;
        }
    }

    /// Decodes all complete operations. Returns the number of bytes missing from the next one.
    fn decode(&mut self, batch: &mut Batch) -> Result<usize, String> {
        loop {
            let decoded = codec::decode(&mut self.input, self.max_message);
            let op = match decoded.map_err(|why| why.to_string())? {
                Decoded::Op(op) => op,
                Decoded::Missing(length) => return Ok(length),
            };
            match op {
                Op::Message(message, id) => {
                    batch.events.push(ClientEvent::Message(message));
                    batch.subscriptions.push(id);
                }
                Op::Ping => self.output.push(PONG.to_vec()),
                Op::Pong | Op::Ok => {}
                Op::Info(json) => {
                    if let Ok(info) = serde_json::from_slice(&json) {
                        self.connection.advertised = self.address.advertised(&info);
                    }
                }
                Op::Error(text) if text.to_lowercase().contains("maximum subscriptions") => {
                    self.report_refused_subscription();
                }
                // If an error is fatal, the server closes the connection.
                Op::Error(text) => {
                    self.errors += 1;
                    if self.errors <= 8 || self.errors.is_power_of_two() {
                        tracing::warn!(target: LOG, "NATS server {}: {}", self.address, printable(&text));
                    }
                }
            }
        }
    }

    fn report_refused_subscription(&self) {
        self.connection.status.warnings.raise(Warning::SubscriptionLimit, || {
            format!(
                "NATS server {} refuses subscriptions, so some streams get no messages: raise max_subscriptions for the server, account and user",
                self.address
            )
        });
    }

    async fn wait_for_event_loop(&mut self) {
        let untaken = &self.connection.status.untaken;
        while untaken.weight() >= MAX_UNTAKEN {
            if self.last_pong.elapsed() >= PONG_INTERVAL {
                self.last_pong = Instant::now();
                self.output.push(PONG.to_vec());
            }
            let _ = timeout(PONG_INTERVAL, untaken.wait(|_, bytes| bytes < MAX_UNTAKEN)).await;
        }
    }

    /// Makes sure that the buffer can take the rest of the current operation. A large message gets
    /// a buffer of its own size, so that memory stays close to the bytes that the node counts.
    fn make_room(&mut self, missing: usize) {
        if self.input.capacity() - self.input.len() >= missing {
            return;
        }
        let size = (self.input.len() + missing + SPARE).max(READ_BUFFER);
        if size > READ_BUFFER || !self.input.try_reclaim(size - self.input.len()) {
            let mut next = BytesMut::with_capacity(size);
            next.extend_from_slice(&self.input);
            self.input = next;
        }
    }

    /// Reads once, and sends PINGs while the server is silent.
    async fn read(&mut self) -> Result<(), String> {
        for _ in 0..=MAX_PINGS {
            match timeout(self.connection.bounds.ping, self.socket.read_buf(&mut self.input)).await
            {
                Ok(Ok(0)) => return Err("the server closed the connection".into()),
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(why)) => return Err(why.to_string()),
                Err(_) => self.output.push(PING.to_vec()),
            }
        }
        Err("the server does not answer PINGs".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_publishes_are_discarded_and_nothing_keeps_their_buffer() {
        let buffer = Bytes::from([&b"$JS.API.X"[..], &[0; 2 * URGENT_MESSAGE]].concat());
        let message = |subject, payload| {
            let (subject, payload) = (buffer.slice(subject), buffer.slice(payload));
            let (reply, header) = (buffer.slice(8..9), Bytes::new());
            ClientEvent::Message(ClientMessage { subject, reply, header, payload })
        };
        let events =
            vec![message(4..7, 9..), message(0..9, 9..), message(4..7, buffer.len() - 1..)];
        let mut batch = Batch { events, read_ahead: buffer.len(), ..Batch::default() };
        batch.discard_large();
        assert!(buffer.is_unique() && batch.read_ahead == 0 && batch.weight > 2 * URGENT_MESSAGE);
        let discarded = ClientEvent::Discarded { subject: "API".into(), reply: "X".into() };
        assert!(batch.events == [discarded, message(0..9, 9..), message(4..7, buffer.len() - 1..)]);
    }
}
