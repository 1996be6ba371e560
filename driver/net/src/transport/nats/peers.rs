//! Peers reached through a NATS server, on the subjects that nats-servers use among themselves.
//!
//! One connection carries all groups of a node. Each subject that the core subscribes to gets one
//! subscription, and each message is published once, however many peers it is for. Delivery is not
//! guaranteed: during a disconnection and at each limit, messages are dropped and counted.
//!
//! NATS does not identify a message's publisher, so the core trusts the sender named in the
//! message. Allow only peers to publish on `$NRG.>` and `$JSC.>`.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use jetwake::command::ClientCommand;
use jetwake::event::{ClientEvent, ClientMessage};
use jetwake::ids::ByteCount;
use jetwake::limits::Limits;
use jetwake::subject::Subject;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinSet;

use super::access::REPLICATION_OVERHEAD;
use super::connection::{Batch, Connection, Status};
use super::dial::{Dialer, Failure};
use super::sender::Sender;
use super::{NatsAccess, NatsError};
use crate::LOG;
use crate::transport::body::PeerMessage;
use crate::transport::{Bounds, Counters, Drops, Inbound, Shared};

/// Lowers the limits on what a leader appends to fit the server's `max_payload`: a record that
/// cannot reach the followers would block all commits in its group. Messages from peers may
/// still be larger, because a server forwards whatever another server accepted.
///
/// # Errors
/// [`NatsError`] if the server is unreachable now, rejects the connection, or has too small a
/// `max_payload`.
pub async fn fit_limits(
    access: &NatsAccess,
    name: &str,
    limits: Limits,
) -> Result<Limits, NatsError> {
    let found = access.max_payload(name).await?;
    let max = found.saturating_sub(REPLICATION_OVERHEAD);
    if max == 0 {
        return Err(NatsError::SmallMessages { servers: access.shown_servers(), found });
    }
    let max = ByteCount::new(max);
    if limits.message > max {
        tracing::info!(target: LOG, "message size limited to {max} bytes by the NATS server's max_payload");
    }
    Ok(Limits {
        message: limits.message.min(max),
        append_entry_bytes: limits.append_entry_bytes.min(max),
        ..limits
    })
}

impl NatsAccess {
    /// The `max_payload` of the first server that accepts a connection.
    async fn max_payload(&self, name: &str) -> Result<u64, NatsError> {
        let (mut dialer, mut failures) = (Dialer::for_peers(self, name)?, Vec::new());
        for address in dialer.servers.clone() {
            match dialer.dial(&address, Bounds::default().handshake).await {
                Ok(link) => return Ok(link.info.max_payload),
                Err(failure) => failures.push(failure),
            }
        }
        Err(start_error(self, failures))
    }
}

/// The error of a node that no server has accepted. A rejection explains more than a server that is
/// down.
fn start_error(access: &NatsAccess, failures: Vec<Failure>) -> NatsError {
    let failure = failures.into_iter().min_by_key(Failure::is_temporary);
    let failure = failure.unwrap_or_else(|| Failure::Unavailable("the connection ended".into()));
    failure.into_error(access.shown_servers())
}

/// The NATS connection to all peers.
#[derive(Debug)]
pub(in crate::transport) struct PeersLink {
    /// The prefix of all subjects on the server, with its trailing dot; or empty.
    prefix: Vec<u8>,
    state: Mutex<State>,
    /// Notified when the sender has output. The messages of one turn are written together.
    has_output: Notify,
    /// Maximum bytes that wait to be written.
    queue_limit: usize,
    status: Arc<Status>,
    counters: Arc<Counters>,
    drops: Arc<Drops>,
}

#[derive(Debug, Default)]
struct State {
    /// The sending side of the latest connection.
    sender: Option<Box<Sender>>,
    /// The subjects on the server that each new connection subscribes to.
    subjects: BTreeSet<Bytes>,
}

impl PeersLink {
    /// Connects, and spawns the link's tasks on `tasks`. Fails unless a server accepts the first
    /// attempt.
    pub(in crate::transport) async fn start(
        access: &NatsAccess,
        shared: &Shared,
        tasks: &mut JoinSet<()>,
    ) -> Result<Arc<Self>, NatsError> {
        let dialer = Dialer::for_peers(access, &shared.hello.name)?;
        let (connection, mut batches) = Connection::new(dialer, shared);
        let link = Arc::new(Self {
            prefix: access.prefix.iter().flat_map(|it| it.bytes().chain(*b".")).collect(),
            state: Mutex::default(),
            has_output: Notify::new(),
            queue_limit: shared.bounds.peer_queue,
            status: Arc::clone(&connection.status),
            counters: Arc::clone(&shared.counters),
            drops: Arc::clone(&shared.drops),
        });
        let (started, failures) = oneshot::channel();
        tasks.spawn(connection.run(started));
        let failures = failures.await.unwrap_or_default();
        let connected = if failures.is_empty() { batches.recv().await } else { None };
        link.take(connected.ok_or_else(|| start_error(access, failures))?);
        tasks.spawn(Arc::clone(&link).forward(batches, shared.inbound.clone()));
        tasks.spawn(Arc::clone(&link).keep_flushing());
        Ok(link)
    }

    /// Publishes a message once for all its recipients, or counts the reason for dropping it.
    pub(in crate::transport) fn send(
        &self,
        subject: &Subject,
        reply: Option<&Subject>,
        payload: &Bytes,
    ) {
        let (mut state, length) = (self.state(), payload.len());
        // The message would be stale after a reconnect.
        let Some(sender) = state.sender.as_mut().filter(|sender| sender.output.is_open()) else {
            return self.counters.messages_unconnected.add(1);
        };
        if sender.unwritten().saturating_add(length) > self.queue_limit {
            return self.counters.messages_over_bound.add(1);
        }
        let message = ClientMessage {
            subject: self.on_server(subject),
            reply: reply.map(|reply| self.on_server(reply)).unwrap_or_default(),
            header: Bytes::new(),
            payload: payload.clone(),
        };
        if let Err(why) = sender.encode(&message) {
            self.drops.messages_unsendable.add(1);
            return tracing::error!(target: LOG, %subject, length, "message dropped: {why}");
        }
        self.counters.messages_sent.add(1);
        self.counters.bytes_sent.add(length as u64);
        self.has_output.notify_one();
    }

    /// Subscribes to a subject, or unsubscribes. The server sees this before any later message, so
    /// an inbox is subscribed before a request that names it is published.
    pub(in crate::transport) fn set_subscribed(&self, subject: &Subject, subscribed: bool) {
        let (mut state, subject, queue) = (self.state(), self.on_server(subject), Bytes::new());
        let command = if subscribed {
            state.subjects.insert(subject.clone());
            ClientCommand::Subscribe { subject, queue }
        } else {
            state.subjects.remove(&subject);
            ClientCommand::Unsubscribe { subject, queue }
        };
        if let Some(sender) = &mut state.sender {
            sender.perform(command);
            self.has_output.notify_one();
        }
    }

    /// Waits until all queued messages have been written.
    pub(in crate::transport) async fn flushed(&self) {
        self.flush();
        let output = self.state().sender.as_ref().map(|sender| sender.output.clone());
        if let Some(output) = output {
            output.below(1).await;
        }
    }

    fn flush(&self) {
        if let Some(sender) = &mut self.state().sender {
            sender.flush();
        }
    }

    async fn keep_flushing(self: Arc<Self>) {
        loop {
            self.has_output.notified().await;
            self.flush();
        }
    }

    /// Passes the connection's messages to the event loop. While that is busy, reading pauses.
    async fn forward(
        self: Arc<Self>,
        mut batches: mpsc::UnboundedReceiver<Batch>,
        inbound: mpsc::Sender<Inbound>,
    ) {
        while let Some(batch) = batches.recv().await {
            let messages = self.take(batch);
            if !messages.is_empty()
                && inbound.send(Inbound::Messages { from: None, messages }).await.is_err()
            {
                return;
            }
        }
    }

    /// Follows the changes of the connection that a batch reports, and returns its messages.
    fn take(&self, batch: Batch) -> Vec<PeerMessage> {
        self.status.untaken.release(batch.weight);
        let state = &mut *self.state();
        if let Some(mut sender) = batch.sender {
            for subject in state.subjects.iter().cloned() {
                sender.perform(ClientCommand::Subscribe { subject, queue: Bytes::new() });
            }
            sender.flush();
            state.sender = Some(sender);
        }
        if let Some(sender) = state.sender.as_mut().filter(|_| batch.resubscribe) {
            sender.repeat_subscriptions();
            sender.flush();
        }
        let mut messages = Vec::with_capacity(batch.events.len());
        for event in batch.events {
            let ClientEvent::Message(ClientMessage { subject, reply, header, payload }) = event
            else {
                continue;
            };
            // Skip status messages: the core relies on timeouts instead.
            if header.starts_with(b"NATS/1.0 ") {
                continue;
            }
            self.counters.bytes_received.add(payload.len() as u64);
            let reply = (!reply.is_empty()).then(|| self.in_core(&reply));
            messages.push(PeerMessage { subject: self.in_core(&subject), reply, payload });
        }
        self.counters.messages_received.add(messages.len() as u64);
        messages
    }

    fn on_server(&self, subject: &Subject) -> Bytes {
        if self.prefix.is_empty() {
            return subject.as_bytes().clone();
        }
        [&self.prefix[..], subject.as_bytes()].concat().into()
    }

    /// Removes the prefix. The result is a copy, because the core may keep a subject for long, and a
    /// slice would keep the read buffer alive.
    fn in_core(&self, subject: &[u8]) -> Subject {
        let subject = subject.strip_prefix(&self.prefix[..]).unwrap_or(subject);
        Subject::from_bytes(Bytes::copy_from_slice(subject))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
