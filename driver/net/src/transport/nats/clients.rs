//! The event loop's end of the NATS connection that serves clients.
//!
//! The core decides what to subscribe to and what to answer. This module moves its messages, and
//! applies backpressure: the connection's task stops reading when the event loop stops taking.
//! Clients have a connection of their own, so that a flood does not disturb traffic between peers.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use jetwake::command::ClientCommand;
use jetwake::event::{ClientEvent, ClientMessage};
use jetwake::node::ClientCounters;
use jetwake::options::{ClientOptions, ConfiguredStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::access::{NatsAccess, NatsError};
use super::connection::{Batch, Connection, Status};
use super::dial::Dialer;
use super::sender::Sender;
use super::warnings::Warning;
use crate::Compiled;
use crate::transport::{Drops, Shared};

/// Maximum time that a starting node waits to learn whether the server accepts it.
const START_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time for which a high backlog stops input. Then the core gets the messages and refuses
/// what exceeds its limit, so that one stalled stream does not block the others.
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// Events after which a turn of the event loop takes no further batch, so that it stays short.
const MAX_EVENTS: usize = 1024;
/// Maximum batches in one turn. A batch is one read, or one large message.
const MAX_BATCHES: usize = 8;
/// Output is congested from this fraction of its limit on, until it falls below [`LOW_MARK`].
const HIGH_MARK: usize = 2;
const LOW_MARK: usize = 8;

/// The streams to serve to NATS clients, and the server to serve them on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// The NATS server that the clients connect to.
    pub access: NatsAccess,
    /// All streams of the cluster, in the same order on all its servers.
    pub streams: Vec<ServedStream>,
    /// Whether to answer JetStream API requests. Disable it where nats-servers answer them.
    pub api: bool,
}

/// A stream of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServedStream {
    /// The stream's name.
    pub name: String,
    /// The stream's subjects.
    pub subjects: Vec<String>,
    /// Whether this server has a replica of the stream.
    pub kept: bool,
}

/// The NATS connection that serves clients.
#[derive(Debug)]
pub(in crate::transport) struct ClientsLink {
    /// The core's options for this connection.
    pub(in crate::transport) options: ClientOptions,
    batches: mpsc::UnboundedReceiver<Batch>,
    /// A batch that [`ready`](Self::ready) has received.
    next: Option<Batch>,
    /// The sending side of the connection, as far as the event loop has taken its events.
    sender: Option<Box<Sender>>,
    status: Arc<Status>,
    drops: Arc<Drops>,
    /// The backlog, and the unwritten output, at which input pauses.
    limit: usize,
    /// The end of the current pause, which lasts while the backlog is at the limit.
    pause_ends: Option<Instant>,
    /// Whether the server can hold back messages of the size that arrived last.
    can_pause: bool,
    /// The part of [`MAX_EVENTS`] that this turn of the event loop has used.
    taken: usize,
    /// The core's latest count of messages that clients cannot receive.
    undeliverable: u64,
}

impl ClientsLink {
    /// Spawns the connection's task on `tasks`. Fails if the servers that are up reject the first
    /// attempt. Otherwise the task keeps trying.
    pub(in crate::transport) fn start<'a>(
        service: Service,
        shared: &'a Shared,
        tasks: &'a mut JoinSet<()>,
    ) -> Compiled<'a, Result<Self, NatsError>> {
        Box::pin(Self::connect(service, shared, tasks))
    }

    async fn connect(
        Service { access, streams, api }: Service,
        shared: &Shared,
        tasks: &mut JoinSet<()>,
    ) -> Result<Self, NatsError> {
        let mut options = ClientOptions::default();
        (options.leaf, options.api) = (false, api);
        options.cluster.clone_from(&shared.hello.cluster);
        let describe = |it: ServedStream| ConfiguredStream::new(it.name, it.subjects);
        options.configured_streams = streams.into_iter().map(describe).collect();
        let dialer = Dialer::for_clients(&access, api, &shared.hello.name)?;
        let (connection, batches) = Connection::new(dialer, shared);
        let (status, drops) = (Arc::clone(&connection.status), Arc::clone(&shared.drops));
        status.set_problem(Some(format!("NATS server {}: connecting", access.shown_servers())));
        let (started, failures) = oneshot::channel();
        // A server disconnects a client that falls behind.
        let task = tasks.spawn(connection.run_on_thread(started));
        let failures = timeout(START_TIMEOUT, failures).await.ok().and_then(Result::ok);
        if let Some(failure) = failures.into_iter().flatten().find(|it| !it.is_temporary()) {
            task.abort();
            return Err(failure.into_error(access.shown_servers()));
        }
        Ok(Self {
            options,
            batches,
            next: None,
            sender: None,
            status,
            drops,
            limit: shared.bounds.client_bytes.max(LOW_MARK),
            pause_ends: None,
            can_pause: true,
            taken: 0,
            undeliverable: 0,
        })
    }

    /// Waits until [`take`](Self::take) has events. Cancel safe.
    pub(in crate::transport) async fn ready(&mut self, backlog: u64) {
        let (pause, limit) = (self.pause(backlog), self.limit);
        let sender = self.sender.as_deref();
        let congestion_changes = async {
            match sender {
                Some(sender) if sender.congested => sender.output.below(limit / LOW_MARK).await,
                Some(sender) if sender.output.holds(limit / HIGH_MARK) => {}
                _ => pending().await,
            }
        };
        let input = async {
            if let Some(end) = pause {
                sleep_until(end).await;
            }
            if self.next.is_none() {
                self.next = self.batches.recv().await;
            }
            if self.next.is_none() || sender.is_some_and(|sender| sender.output.holds(limit)) {
                pending().await
            }
        };
        tokio::select! {
            biased;
            () = congestion_changes => {}
            () = input => {}
        }
    }

    /// The time at which input resumes, if the backlog stops it now.
    fn pause(&mut self, backlog: u64) -> Option<Instant> {
        if backlog < self.limit as u64 || !self.can_pause {
            self.pause_ends = None;
            return None;
        }
        let now = Instant::now();
        let end = self.pause_ends.get_or_insert_with(|| {
            self.drops.nats_pauses.add(1);
            now + MAX_PAUSE
        });
        Some(*end).filter(|end| now < *end)
    }

    /// Takes the next events, unless input is paused or this turn has had its share.
    pub(in crate::transport) fn take(&mut self, backlog: u64) -> Option<Vec<ClientEvent>> {
        if let Some(sender) = &mut self.sender {
            let mark = if sender.congested { LOW_MARK } else { HIGH_MARK };
            if sender.output.holds(self.limit / mark) != sender.congested {
                sender.congested ^= true;
                return Some(vec![ClientEvent::Congested(sender.congested)]);
            }
        }
        if self.taken >= MAX_EVENTS
            || self.pause(backlog).is_some()
            || self.sender.as_ref().is_some_and(|sender| sender.output.holds(self.limit))
        {
            return None;
        }
        let Batch { mut events, subscriptions, weight, urgent, read_ahead, sender, resubscribe } =
            self.next.take().or_else(|| self.batches.try_recv().ok())?;
        self.status.untaken.release(weight);
        self.status.read_ahead.release(read_ahead);
        self.taken += events.len().max(MAX_EVENTS / MAX_BATCHES);
        self.can_pause = !urgent;
        self.sender = sender.or(self.sender.take());
        if let Some(sender) = self.sender.as_mut().filter(|_| resubscribe) {
            sender.repeat_subscriptions();
        }
        if let Some(sender) = self.sender.as_ref().filter(|_| !subscriptions.is_empty()) {
            let mut ids = subscriptions.into_iter();
            events.retain(|event| match event {
                ClientEvent::Message(ClientMessage { subject, .. })
                | ClientEvent::Discarded { subject, .. } => {
                    !ids.next().is_some_and(|id| sender.subscriptions.is_copy(subject, id))
                }
                _ => true,
            });
        }
        if events.contains(&ClientEvent::Disconnected) {
            // The turn must end, so that no command for this connection reaches the next one.
            (self.sender, self.taken) = (None, MAX_EVENTS);
        }
        Some(events)
    }

    pub(in crate::transport) fn perform(&mut self, command: ClientCommand) {
        match (&mut self.sender, command) {
            (Some(sender), command) => sender.perform(command),
            (None, ClientCommand::Subscribe { .. } | ClientCommand::Unsubscribe { .. }) => {}
            (None, _) => self.drops.answers.add(1),
        }
    }

    /// Ends a turn of the event loop, and starts writing its commands.
    pub(in crate::transport) fn flush(&mut self) {
        self.taken = 0;
        if let Some(sender) = &mut self.sender {
            sender.flush();
        }
    }

    /// Waits until all flushed commands have been written.
    pub(in crate::transport) async fn flushed(&self) {
        if let Some(sender) = &self.sender {
            sender.output.below(1).await;
        }
    }

    /// The reason why there is no connection; `None` while there is one.
    pub(in crate::transport) fn problem(&self) -> Option<String> {
        self.status.problem()
    }

    /// The faults of the current connection.
    pub(in crate::transport) fn warnings(&self) -> Vec<String> {
        let refusal = self.sender.as_ref().and_then(|sender| sender.subscriptions.refusal());
        self.status.warnings.texts().into_iter().chain(refusal).collect()
    }

    /// Warns if a message has exceeded `max_payload` since the last call.
    pub(in crate::transport) fn note_counters(&mut self, counters: &ClientCounters) {
        let before = std::mem::replace(&mut self.undeliverable, counters.undeliverable);
        if let Some(sender) = self.sender.as_ref().filter(|_| before != counters.undeliverable) {
            self.status.warnings.raise(Warning::Oversized, || {
                format!(
                    "a message exceeds the NATS server's max_payload of {} bytes, so clients cannot receive it: raise max_payload for every server and for the account",
                    sender.max_payload
                )
            });
        }
    }
}
