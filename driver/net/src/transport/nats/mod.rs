//! Peers reached through a NATS server, on the subjects that nats-servers use among themselves.
//!
//! One connection carries all groups of a node. What the core listens to is subscribed, one subject
//! at a time and each once; what it sends is published once, however many peers it is for. Nothing
//! rests on what arrives: while the connection is away, and at each bound, messages are dropped and
//! counted, as on any network. The server does not tell who published a message, so the core
//! believes what the message says of its sender: let nobody else publish on `$NRG.>` and `$JSC.>`.

mod access;
mod api;
mod clients;
mod responder;
mod tls;
mod urls;

use std::collections::BTreeMap;
use std::str::Utf8Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_nats::connection::State;
use async_nats::{Client, Event, Message, Subscriber};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use jetwake::subject::Subject;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

pub use access::{NatsAccess, NatsError};
pub(super) use clients::ClientsLink;
#[doc(hidden)]
pub use clients::header_block;
pub use clients::{ServedStream, Service};

use super::body::PeerMessage;
use super::counters::{Counters, Drops};
use super::{Inbound, Shared};
use crate::LOG;

/// Messages of one subscription that are handed on together at most.
const MAX_BATCH: usize = 256;

/// The way to all peers.
#[derive(Debug)]
pub(super) struct NatsLink {
    client: Client,
    operations: mpsc::UnboundedSender<Operation>,
    waiting: Arc<AtomicUsize>,
    /// Bytes that may wait to be published.
    queue_limit: usize,
    counters: Arc<Counters>,
}

/// What is to be done on the connection, in order.
#[derive(Debug)]
enum Operation {
    Publish { subject: Subject, reply: Option<Subject>, payload: Bytes },
    Subscribe(Subject),
    Unsubscribe(Subject),
}

impl NatsLink {
    /// Connects. The tasks that it needs are added to `tasks`.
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

    /// Publishes a message once for all whom it is for. At the bound it is dropped.
    pub(super) fn send(&self, subject: &Subject, reply: Option<&Subject>, payload: &Bytes) {
        let length = weight(subject, payload);
        if self.waiting.load(Ordering::Relaxed).saturating_add(length) > self.queue_limit {
            return self.counters.messages_over_bound.add(1);
        }
        self.waiting.fetch_add(length, Ordering::Relaxed);
        let (subject, reply, payload) = (subject.clone(), reply.cloned(), payload.clone());
        self.enqueue(Operation::Publish { subject, reply, payload });
    }

    /// Listens to a subject.
    pub(super) fn subscribe(&self, subject: Subject) {
        self.enqueue(Operation::Subscribe(subject));
    }

    /// Listens to a subject no longer.
    pub(super) fn unsubscribe(&self, subject: Subject) {
        self.enqueue(Operation::Unsubscribe(subject));
    }

    /// Waits until all that was sent has left.
    pub(super) async fn flushed(&self) {
        while self.waiting.load(Ordering::Relaxed) > 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        if let Err(why) = self.client.flush().await {
            tracing::debug!(target: LOG, "last messages did not leave: {why}");
        }
    }

    fn enqueue(&self, operation: Operation) {
        // The worker ends with the transport.
        let _ = self.operations.send(operation);
    }
}

/// Bytes that a waiting message is counted with.
fn weight(subject: &Subject, payload: &Bytes) -> usize {
    subject.as_bytes().len() + payload.len()
}

/// Says what became of the connection.
fn log_event(event: &Event, counters: &Counters) {
    match event {
        Event::Connected => tracing::info!(target: LOG, "connected to the NATS server"),
        Event::SlowConsumer(_) => counters.messages_over_bound.add(1),
        Event::Disconnected => tracing::warn!(target: LOG, "lost the NATS server"),
        other => tracing::warn!(target: LOG, "NATS server: {other}"),
    }
}

/// Does what is ordered, in order: whoever is asked for an answer finds its inbox open.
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
            // Once it is back, what is said now is old.
            return self.counters.messages_unconnected.add(1);
        }
        let length = payload.len();
        let to = self.subjects.to_server(subject);
        let reply = reply.map(|reply| self.subjects.to_server(reply)).transpose();
        let (Ok(to), Ok(reply)) = (to, reply) else {
            self.drops.messages_unsendable.add(1);
            return tracing::error!(target: LOG, %subject, "message dropped: a subject is no text");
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
            Err(why) => tracing::error!(target: LOG, %subject, "cannot be listened to: {why}"),
        }
    }
}

/// Hands on what a subscription brings. When it is aborted the subscription ends.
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
            // The server answers for those who are not there; silence says as much.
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

/// What subjects of the core are called on the server.
#[derive(Clone, Debug)]
struct SubjectMap {
    /// With its last dot.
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
