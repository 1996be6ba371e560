//! The task that keeps a connection to a NATS server: it connects, reads, writes and reconnects.
//!
//! Each read becomes one batch of events for the event loop, in the order of arrival.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use jetwake::event::{ClientEvent, ClientMessage};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::codec::{self, Decoded, Dialect, Op, PING, PONG};
use super::dial::{Address, Dialer, Failure, Handshake};
use super::max_payload::Trials;
use super::probe::{self, Probe};
use super::sender::{Output, Sender, abridged};
use super::subscriptions::{self, Form};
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
/// The average size of messages beyond which a client connection must keep reading. A server slows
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
/// Interval of the probes for another JetStream, and of the retries of refused subscriptions.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum interval of the checks whether the server's `max_payload` was raised.
const TRIAL_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum size of the message with which a first connection checks `max_payload`.
const MAX_FIRST_TRIAL: u64 = 1024 * 1024;

/// Input for the event loop.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) events: Vec<ClientEvent>,
    /// On a client connection, the ID of each message's subscription.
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
    pub(super) warnings: Arc<Warnings>,
    /// Notified when a message has exceeded the connection's `max_payload`.
    pub(super) oversized: Notify,
    /// Whether the server has refused a trial of a larger message since the node connected.
    pub(super) is_limit_exact: AtomicBool,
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
    limits: Limits,
}

/// What earlier leaf connections have shown about limits that the server does not announce.
#[derive(Debug, Default)]
struct Limits {
    /// The latest `max_payload`, if it differed from the announced one.
    max_payload: Option<u64>,
    /// Whether a connection has ended. A message above `max_payload` may have been the reason, even
    /// if the server's error did not arrive.
    in_doubt: bool,
    /// Whether the server has refused a subscription because of its limit.
    few_subscriptions: bool,
}

impl Connection {
    /// Returns the task's state, and the receiver of its input.
    pub(super) fn new(dialer: Dialer, shared: &Shared) -> (Self, mpsc::UnboundedReceiver<Batch>) {
        let (batches, receiver) = mpsc::unbounded_channel();
        let (bounds, drops) = (Arc::clone(&shared.bounds), Arc::clone(&shared.drops));
        let (status, advertised, limits) = Default::default();
        (Self { dialer, batches, status, bounds, drops, advertised, limits }, receiver)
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

    fn trials<'a>(&self, address: &'a Address) -> Trials<'a> {
        Trials { dialer: self.dialer.clone(), address, timeout: self.bounds.handshake }
    }

    /// The `max_payload` that applies to a new leaf connection; `None` if the check has ended it.
    async fn max_payload(&mut self, address: &Address, link: &mut Handshake) -> Option<u64> {
        self.status.is_limit_exact.store(false, Ordering::Relaxed);
        let (announced, known) = (link.info.max_payload, self.limits.max_payload);
        if !std::mem::replace(&mut self.limits.in_doubt, true) {
            if link.info.is_in_named_account() {
                let sent = link.send_trial(announced.min(MAX_FIRST_TRIAL));
                timeout(self.bounds.handshake, sent).await.ok()?.ok()?;
            }
            return Some(announced);
        }
        let trials = self.trials(address);
        let Some(found) = trials.measure(known.unwrap_or(announced), known.is_some()).await else {
            tracing::warn!(target: LOG, "NATS server {address}: cannot verify max_payload on a second connection");
            return Some(known.unwrap_or(announced).min(announced));
        };
        self.limits.max_payload = (found != announced).then_some(found);
        if found != announced {
            self.status.is_limit_exact.store(true, Ordering::Relaxed);
            tracing::warn!(target: LOG, "NATS server {address}: max_payload is {found} bytes for this node, although the server announces {announced}");
        }
        Some(found)
    }

    /// Serves one connection until it is lost.
    async fn serve(&mut self, address: &Address, mut link: Handshake) {
        let (dialect, probe) = (self.dialer.dialect, Probe::new(self.dialer.api()));
        let is_leaf = dialect == Dialect::Leaf;
        if is_leaf {
            let Some(max_payload) = self.max_payload(address, &mut link).await else { return };
            link.info.max_payload = max_payload;
        }
        let suspects = AtomicBool::new(link.may_reach(&probe));
        let Handshake { socket, input, info, interest, .. } = link;
        let users = if self.dialer.is_for_peers { "peers" } else { "clients" };
        tracing::info!(target: LOG, "connected to the NATS server for {users} at {address}");
        let status = Arc::clone(&self.status);
        if is_leaf && info.jetstream && probe.api == "$JS.API." {
            status.warnings.raise(Warning::ServerAnswers, || {
                format!(
                    "NATS server {address} has JetStream, and answers some API requests before jetwake does (error 10039): give jetwake a domain (--domain)"
                )
            });
        }
        status.set_problem(None);
        self.dialer.probes = false;
        self.advertised = address.advertised(&info);
        let form = match is_leaf {
            true if self.limits.few_subscriptions => Form::Shared,
            true if info.is_in_named_account() => Form::Marked,
            _ => Form::Exact,
        };
        let (max_payload, may_probe) = (info.max_payload, is_leaf && probe.is_allowed(&info));
        let (output, chunks) = Output::new();
        let (drops, warnings) = (Arc::clone(&self.drops), Arc::clone(&status.warnings));
        let sender = Sender::new((dialect, form), info, output.clone(), drops, warnings);
        let events = [ClientEvent::Connected { max_payload }].into_iter().chain(interest).collect();
        self.push(Batch { events, sender: Some(Box::new(sender)), ..Batch::default() });
        let batches = self.batches.clone();
        let checks = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                if may_probe && suspects.load(Ordering::Relaxed) {
                    output.push(probe.request(dialect).into_bytes());
                }
                if status.warnings.has(Warning::SubscriptionLimit) {
                    status.push(&batches, Batch { resubscribe: true, ..Batch::default() });
                }
            }
        };
        // A reload changes the limit only for new leaf connections.
        let trials = self.trials(address);
        let raised = async {
            loop {
                status.oversized.notified().await;
                if is_leaf {
                    match trials.accepts(max_payload.saturating_add(1)).await {
                        Some(true) => return,
                        Some(false) => status.is_limit_exact.store(true, Ordering::Relaxed),
                        None => {}
                    }
                }
                sleep(TRIAL_INTERVAL).await;
            }
        };
        let (socket, writer) = tokio::io::split(socket);
        let mut reader = Reader {
            connection: self,
            address,
            socket,
            input,
            output: &output,
            form,
            probe: &probe,
            suspects: &suspects,
            max_message: usize::try_from(max_payload).unwrap_or(usize::MAX).saturating_add(EXCESS),
            last_pong: Instant::now(),
            errors: 0,
        };
        let Err(why) = tokio::select! {
            biased;
            ended = write(writer, chunks, &output.unwritten) => ended,
            ended = reader.run() => ended,
            ended = checks => ended,
            () = raised => {
                self.limits.max_payload = Some(max_payload);
                Err("reconnecting, because its max_payload was raised".into())
            }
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
    form: Form,
    probe: &'a Probe,
    /// Whether the server has reported a subscriber that may be another JetStream.
    suspects: &'a AtomicBool,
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
                batch.urgent = self.connection.dialer.dialect == Dialect::Client
                    && !self.connection.dialer.is_for_peers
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
        let dialect = self.connection.dialer.dialect;
        loop {
            if self.form == Form::Marked {
                self.check_markers();
            }
            let decoded = codec::decode(dialect, &mut self.input, self.max_message);
            let op = match decoded.map_err(|why| why.to_string())? {
                Decoded::Op(op) => op,
                Decoded::Missing(length) => return Ok(length),
            };
            match op {
                Op::Message(answer, _) if answer.subject == self.probe.inbox => {
                    if let Some(found) = Probe::found(&answer.payload) {
                        let text =
                            || probe::second_jetstream(&format!("{}>", self.probe.api), &found);
                        self.connection.status.warnings.raise(Warning::SecondJetStream, text);
                    }
                }
                Op::Message(message, id) => {
                    batch.events.push(ClientEvent::Message(message));
                    batch.subscriptions.extend((dialect == Dialect::Client).then_some(id));
                }
                Op::Interest { subject, queue, present } => {
                    if self.probe.may_reach(&subject) {
                        self.suspects.store(true, Ordering::Relaxed);
                    }
                    batch.events.push(ClientEvent::Interest { subject, queue, present });
                }
                Op::Ping => self.output.push(PONG.to_vec()),
                Op::Pong | Op::Ok => {}
                Op::Info(json) => {
                    if let Ok(info) = serde_json::from_slice(&json) {
                        self.connection.advertised = self.address.advertised(&info);
                    }
                }
                Op::Error(text) if text.to_lowercase().contains("maximum subscriptions") => {
                    self.subscription_refused()?;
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

    /// Reports the next message if it stands for a second one, which the server has not sent.
    fn check_markers(&self) {
        let Some((subject, missed)) = subscriptions::missed_copy(&self.input) else { return };
        self.connection.status.warnings.raise(Warning::MergedImports, || {
            format!(
                "the stream of {} misses messages: the account also imports them as {}, and the NATS server sends a leaf one copy; import them once, and let one stream source the other",
                abridged(missed),
                abridged(subject)
            )
        });
    }

    /// Handles the server's limit on subscriptions. A leaf first reconnects with fewer of them.
    fn subscription_refused(&mut self) -> Result<(), String> {
        if self.connection.dialer.dialect == Dialect::Leaf && self.form != Form::Shared {
            self.connection.limits.few_subscriptions = true;
            return Err(
                "max_subscriptions is reached: reconnecting with shared subscriptions".into()
            );
        }
        self.connection.status.warnings.raise(Warning::SubscriptionLimit, || {
            format!(
                "NATS server {} refuses subscriptions, so some streams or consumers get no messages: raise max_subscriptions for the server, account and user",
                self.address
            )
        });
        Ok(())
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
