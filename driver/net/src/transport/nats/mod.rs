//! Peers reached through a NATS server, on the subjects that nats-servers use among themselves.
//!
//! One connection carries all groups of a node. Each subject that the core subscribes to gets one
//! subscription, and each message is published once, however many peers it is for. Delivery is not
//! guaranteed: during a disconnection and at each limit, messages are dropped and counted.
//!
//! NATS does not identify a message's publisher, so the core trusts the sender named in the
//! message. Allow only peers to publish on `$NRG.>` and `$JSC.>`.

mod access;
mod clients;
mod codec;
mod connection;
mod dial;
mod filters;
mod forwarding;
mod info;
mod max_payload;
mod probe;
mod sender;
mod subscriptions;
mod tls;
mod urls;
mod warnings;

use std::collections::BTreeMap;
use std::str::Utf8Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_nats::connection::State;
use async_nats::{Client, Event, HeaderMap, Message, Subscriber};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use jetwake::subject::Subject;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

pub use access::{NatsAccess, NatsError};
pub(super) use clients::ClientsLink;
pub use clients::{ServedStream, Service};
pub(super) use forwarding::ForwardingLink;

use super::body::PeerMessage;
use super::counters::{Counters, Drops};
use super::{Inbound, Shared};
use crate::LOG;

/// Maximum messages from one subscription in a batch for the event loop.
const MAX_BATCH: usize = 256;

/// The NATS connection to all peers.
#[derive(Debug)]
pub(super) struct NatsLink {
    client: Client,
    operations: mpsc::UnboundedSender<Operation>,
    waiting: Arc<AtomicUsize>,
    /// Maximum bytes queued for publishing.
    queue_limit: usize,
    counters: Arc<Counters>,
}

/// An operation for the [`Worker`] to perform on the connection.
#[derive(Debug)]
enum Operation {
    Publish { subject: Subject, reply: Option<Subject>, payload: Bytes },
    Subscribe(Subject),
    Unsubscribe(Subject),
}

impl NatsLink {
    /// Connects, and spawns the link's tasks on `tasks`.
    pub(super) async fn start(
        access: &NatsAccess,
        shared: &Shared,
        tasks: &mut JoinSet<()>,
    ) -> Result<Self, NatsError> {
        let counters = Arc::clone(&shared.counters);
        let on_event = move |event: &Event| log_event(event, &counters);
        let client = access.connect(&shared.hello.name, on_event).await?;
        let (operations, work) = mpsc::unbounded_channel();
        let waiting = Arc::new(AtomicUsize::new(0));
        let worker = Worker {
            client: client.clone(),
            subjects: SubjectMap {
                prefix: access.prefix.as_ref().map(|prefix| format!("{prefix}.")),
            },
            inbound: shared.inbound.clone(),
            waiting: Arc::clone(&waiting),
            counters: Arc::clone(&shared.counters),
            drops: Arc::clone(&shared.drops),
            subscriptions: BTreeMap::new(),
            listeners: JoinSet::new(),
        };
        tasks.spawn(worker.run(work));
        let (queue_limit, counters) = (shared.bounds.peer_queue, Arc::clone(&shared.counters));
        Ok(Self { client, operations, waiting, queue_limit, counters })
    }

    /// Publishes a message once for all its recipients, or drops it if the queue is full.
    pub(super) fn send(&self, subject: &Subject, reply: Option<&Subject>, payload: &Bytes) {
        let length = weight(subject, payload);
        if self.waiting.load(Ordering::Relaxed).saturating_add(length) > self.queue_limit {
            return self.counters.messages_over_bound.add(1);
        }
        self.waiting.fetch_add(length, Ordering::Relaxed);
        let (subject, reply, payload) = (subject.clone(), reply.cloned(), payload.clone());
        self.enqueue(Operation::Publish { subject, reply, payload });
    }

    /// Subscribes to a subject.
    pub(super) fn subscribe(&self, subject: Subject) {
        self.enqueue(Operation::Subscribe(subject));
    }

    /// Unsubscribes from a subject.
    pub(super) fn unsubscribe(&self, subject: Subject) {
        self.enqueue(Operation::Unsubscribe(subject));
    }

    /// Waits until all queued messages have been written.
    pub(super) async fn flushed(&self) {
        while self.waiting.load(Ordering::Relaxed) > 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        if let Err(why) = self.client.flush().await {
            tracing::debug!(target: LOG, "cannot flush the last messages: {why}");
        }
    }

    fn enqueue(&self, operation: Operation) {
        // The worker stops only when the transport does.
        let _ = self.operations.send(operation);
    }
}

/// The bytes that a message counts against the queue's limit.
fn weight(subject: &Subject, payload: &Bytes) -> usize {
    subject.as_bytes().len() + payload.len()
}

/// Logs or counts a connection event.
fn log_event(event: &Event, counters: &Counters) {
    match event {
        Event::Connected => tracing::info!(target: LOG, "connected to the NATS server"),
        Event::SlowConsumer(_) => counters.messages_over_bound.add(1),
        Event::Disconnected => tracing::warn!(target: LOG, "disconnected from the NATS server"),
        other => tracing::warn!(target: LOG, "NATS server: {other}"),
    }
}

/// Performs operations in order, so that an inbox is subscribed before a request that names it is
/// published.
struct Worker {
    client: Client,
    subjects: SubjectMap,
    inbound: mpsc::Sender<Inbound>,
    waiting: Arc<AtomicUsize>,
    counters: Arc<Counters>,
    drops: Arc<Drops>,
    subscriptions: BTreeMap<Subject, AbortHandle>,
    listeners: JoinSet<()>,
}

impl Worker {
    async fn run(mut self, mut work: mpsc::UnboundedReceiver<Operation>) {
        while let Some(operation) = work.recv().await {
            match operation {
                Operation::Publish { subject, reply, payload } => {
                    self.publish(&subject, reply.as_ref(), payload.clone()).await;
                    self.waiting.fetch_sub(weight(&subject, &payload), Ordering::Relaxed);
                }
                Operation::Subscribe(subject) => self.subscribe(subject).await,
                Operation::Unsubscribe(subject) => {
                    if let Some(listener) = self.subscriptions.remove(&subject) {
                        listener.abort();
                    }
                }
            }
            while self.listeners.try_join_next().is_some() {}
        }
    }

    async fn publish(&self, subject: &Subject, reply: Option<&Subject>, payload: Bytes) {
        if self.client.connection_state() != State::Connected {
            // The message would be stale after a reconnect.
            return self.counters.messages_unconnected.add(1);
        }
        let length = payload.len();
        let to = self.subjects.to_server(subject);
        let reply = reply.map(|reply| self.subjects.to_server(reply)).transpose();
        let (Ok(to), Ok(reply)) = (to, reply) else {
            self.drops.messages_unsendable.add(1);
            return tracing::error!(target: LOG, %subject, "message dropped: a subject is not valid UTF-8");
        };
        let published = match reply {
            Some(reply) => self.client.publish_with_reply(to, reply, payload).await,
            None => self.client.publish(to, payload).await,
        };
        match published {
            Ok(()) => {
                self.counters.messages_sent.add(1);
                self.counters.bytes_sent.add(length as u64);
            }
            Err(why) => {
                self.drops.messages_unsendable.add(1);
                tracing::error!(target: LOG, %subject, length, "message dropped: {why}");
            }
        }
    }

    async fn subscribe(&mut self, subject: Subject) {
        let Ok(server_subject) = self.subjects.to_server(&subject) else { return };
        match self.client.subscribe(server_subject).await {
            Ok(subscriber) => {
                let (inbound, counters) = (self.inbound.clone(), Arc::clone(&self.counters));
                let listener = self.listeners.spawn(forward(
                    subscriber,
                    self.subjects.clone(),
                    inbound,
                    counters,
                ));
                if let Some(before) = self.subscriptions.insert(subject, listener) {
                    before.abort();
                }
            }
            Err(why) => tracing::error!(target: LOG, %subject, "cannot subscribe: {why}"),
        }
    }
}

/// Forwards a subscription's messages to the event loop. Aborting the task unsubscribes.
async fn forward(
    mut subscriber: Subscriber,
    subjects: SubjectMap,
    inbound: mpsc::Sender<Inbound>,
    counters: Arc<Counters>,
) {
    while let Some(first) = subscriber.next().await {
        let mut messages = Vec::new();
        let mut next = Some(first);
        while let Some(message) = next {
            // Skip status messages such as "no responders": the core relies on timeouts instead.
            if message.status.is_none() {
                messages.push(subjects.peer_message(message));
            }
            let more = messages.len() < MAX_BATCH;
            next = if more { subscriber.next().now_or_never().flatten() } else { None };
        }
        let length: usize = messages.iter().map(|message| message.payload.len()).sum();
        counters.messages_received.add(messages.len() as u64);
        counters.bytes_received.add(length as u64);
        if inbound.send(Inbound::Messages { from: None, messages }).await.is_err() {
            return;
        }
    }
}

/// Maps between the core's subjects and those on the NATS server.
#[derive(Clone, Debug)]
struct SubjectMap {
    /// The subject prefix, including its trailing dot.
    prefix: Option<String>,
}

impl SubjectMap {
    fn to_server(&self, subject: &Subject) -> Result<async_nats::Subject, Utf8Error> {
        match &self.prefix {
            None => async_nats::Subject::from_utf8(subject.as_bytes().clone()),
            Some(prefix) => {
                let subject = std::str::from_utf8(subject.as_bytes())?;
                Ok(async_nats::Subject::from([prefix, subject].concat()))
            }
        }
    }

    fn to_core(&self, subject: async_nats::Subject) -> Subject {
        let mut name = subject.into_string();
        if let Some(prefix) = &self.prefix
            && name.starts_with(prefix)
        {
            name.drain(..prefix.len());
        }
        Subject::from(name)
    }

    fn peer_message(&self, message: Message) -> PeerMessage {
        PeerMessage {
            subject: self.to_core(message.subject),
            reply: message.reply.map(|reply| self.to_core(reply)),
            payload: message.payload,
        }
    }
}

/// Encodes headers as a NATS header block. async-nats does not keep their order, so they are sorted
/// by name to make the encoding deterministic.
#[doc(hidden)]
pub fn header_block(fields: &HeaderMap) -> Bytes {
    let mut sorted: Vec<(&str, _)> =
        fields.iter().map(|(name, values)| (name.as_ref(), values)).collect();
    sorted.sort_by_key(|(name, _)| *name);
    let mut block = b"NATS/1.0\r\n".to_vec();
    for (name, values) in sorted {
        for value in values {
            for part in [name, ": ", value.as_str(), "\r\n"] {
                block.extend_from_slice(part.as_bytes());
            }
        }
    }
    block.extend_from_slice(b"\r\n");
    block.into()
}
