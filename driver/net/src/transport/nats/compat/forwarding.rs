//! Serves NATS clients for [`Transport::serve_nats_clients`](crate::transport::Transport): forwards their
//! publishes, and the API requests in [`api`], as [`Inbound::Requests`].
//!
//! Event loops that were written for release 0.1.0 depend on this. The program does not use it: the
//! core serves its clients, through `ClientsLink`.

mod api;
mod responder;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_nats::connection::State;
use async_nats::{Client, Event, Message, Subscriber};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use jetwake::cluster::api::{Part, refusal};
use jetwake::command::{Answer, Role};
use jetwake::event::Request;
use jetwake::sorted::SortedMap;
use jetwake::subject::collide;
use jetwake::wire::{ApiError, ResponseType};
use slab::Slab;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::api::{Action, Shape};
use self::responder::{DeferredRequests, Respond, StreamLeaders};
use super::header_block;
use crate::LOG;
use crate::transport::backpressure::RequestWindow;
use crate::transport::nats::probe::Probe;
use crate::transport::nats::{NatsAccess, NatsError, ServedStream, Service};
use crate::transport::requester::{ClientRequest, Requester, published_bytes};
use crate::transport::{Bounds, Drops, Inbound, Shared};

/// Maximum messages from one subscription in a batch for the event loop.
const MAX_BATCH: usize = 256;
/// Timeout of the probe for another JetStream on the same API subjects.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The NATS connection that serves clients.
#[derive(Debug)]
pub(in crate::transport) struct ForwardingLink {
    clients: Arc<Clients>,
}

impl ForwardingLink {
    /// Connects, checks that no other JetStream answers the API if this node serves it, and spawns
    /// the link's tasks on `tasks`.
    pub(in crate::transport) async fn start(
        service: Service,
        shared: &Shared,
        tasks: &mut JoinSet<()>,
    ) -> Result<Self, NatsError> {
        let Service { access, streams, api: serves_api } = service;
        let name = format!("{} for clients", shared.hello.name);
        let drops = Arc::clone(&shared.drops);
        let client = access.connect(&name, move |event| log_event(event, &drops)).await?;
        let prefix = api::prefix(access.domain.as_deref());
        if serves_api {
            check_no_jetstream(&client, &access, &prefix).await?;
        }
        let (operations, work) = mpsc::unbounded_channel();
        let leaders = StreamLeaders::new(streams.len());
        let bounds = Arc::clone(&shared.bounds);
        let (pending, window) = (Mutex::default(), RequestWindow::default());
        let cluster = shared.hello.cluster.clone();
        let drops = Arc::clone(&shared.drops);
        let clients = Clients {
            streams,
            leaders,
            cluster,
            prefix,
            operations,
            pending,
            window,
            bounds,
            drops,
        };
        let clients = Arc::new(clients);
        if serves_api {
            let subject = format!("{}>", clients.prefix);
            let subscriber = client.subscribe(subject).await.map_err(|why| ended(&access, &why))?;
            tasks.spawn(Arc::clone(&clients).serve_api(subscriber, shared.inbound.clone()));
        }
        let worker = Worker {
            client,
            clients: Arc::clone(&clients),
            inbound: shared.inbound.clone(),
            listeners: SortedMap::new(),
        };
        tasks.spawn(worker.run(work));
        Ok(Self { clients })
    }

    /// Records this node's role in a stream and whether it knows a leader.
    pub(in crate::transport) fn note_role(&self, stream: &str, role: Role, has_leader: bool) {
        let Some(index) = self.clients.index(stream) else { return };
        if let Some(leads) = self.clients.leaders.note(index, role, has_leader) {
            self.clients.enqueue(Operation::Leadership { index, leads });
        }
    }
}

/// Logs a connection event, and counts dropped messages.
fn log_event(event: &Event, drops: &Drops) {
    if let Event::SlowConsumer(_) = event {
        drops.client_messages.add(1);
    }
    match event {
        Event::Connected => tracing::info!(target: LOG, "connected to the NATS server for clients"),
        Event::Disconnected => {
            tracing::warn!(target: LOG, "disconnected from the NATS server for clients")
        }
        other => tracing::warn!(target: LOG, "NATS server for clients: {other}"),
    }
}

fn ended(access: &NatsAccess, why: &dyn std::fmt::Display) -> NatsError {
    NatsError::Ended { servers: access.shown_servers(), why: why.to_string() }
}

/// Fails if another JetStream answers at `prefix`, because the two would give conflicting answers.
async fn check_no_jetstream(
    client: &Client,
    access: &NatsAccess,
    prefix: &str,
) -> Result<(), NatsError> {
    let probe = client.request(format!("{prefix}INFO"), Bytes::new());
    // An error or a timeout means that no JetStream answers there.
    let Ok(Ok(answer)) = tokio::time::timeout(PROBE_TIMEOUT, probe).await else { return Ok(()) };
    let Some(found) = Probe::found(&answer.payload) else { return Ok(()) };
    let (servers, api) = (access.shown_servers(), format!("{prefix}>"));
    Err(NatsError::HasJetStream { servers, api, found })
}

/// The single [`Requester`] that represents all NATS clients.
#[derive(Debug)]
struct Clients {
    streams: Vec<ServedStream>,
    /// The known leadership of each stream.
    leaders: StreamLeaders,
    /// The name of this node's cluster.
    cluster: String,
    prefix: String,
    operations: mpsc::UnboundedSender<Operation>,
    pending: Mutex<Slab<PendingRequest>>,
    window: RequestWindow,
    bounds: Arc<Bounds>,
    drops: Arc<Drops>,
}

/// A request that the node has not answered yet.
#[derive(Debug)]
struct PendingRequest {
    reply: Reply,
    shape: Shape,
}

/// The destination of an answer.
#[derive(Debug)]
enum Reply {
    /// The client's reply subject; `None` if the client wants no answer.
    Client(Option<async_nats::Subject>),
    /// The stream list that the answer is a part of.
    List(Arc<List>),
}

/// A stream list response that is assembled from one info answer per stream.
#[derive(Debug)]
struct List {
    reply: Option<async_nats::Subject>,
    offset: u64,
    parts: Mutex<Vec<Bytes>>,
    /// The number of parts in the complete list.
    expected_parts: usize,
    /// The names of the streams that have no replica on this node.
    missing: Vec<String>,
}

/// An operation for the [`Worker`] to perform on the connection.
#[derive(Debug)]
enum Operation {
    Leadership { index: usize, leads: bool },
    Answer { to: async_nats::Subject, answer: Bytes, shape: Shape },
}

impl Clients {
    fn enqueue(&self, operation: Operation) {
        // The worker stops only when the transport does.
        let _ = self.operations.send(operation);
    }

    /// Routes one of the node's answers to its client or stream list.
    fn route_answer(&self, answer: &Answer, reply: Reply, shape: Shape) {
        match reply {
            Reply::List(list) => {
                if let Some(complete) = list.add(shape.of(answer, &self.cluster)) {
                    self.reply(list.reply.clone(), complete, Shape::Unchanged);
                }
            }
            Reply::Client(None) => {}
            Reply::Client(_) if matches!(answer, Answer::Silent(_)) => {}
            // This node is not the leader yet, or no longer. The leader answers, if there is one.
            Reply::Client(_) if not_leading(answer) => {}
            Reply::Client(reply) => {
                let answer = shape.of(answer, &self.cluster);
                self.reply(reply, answer, shape);
            }
        }
    }

    fn reply(&self, reply: Option<async_nats::Subject>, answer: Bytes, shape: Shape) {
        if let Some(to) = reply {
            // The answer counts against the window until it is published.
            self.window.acquire(1, answer.len());
            self.enqueue(Operation::Answer { to, answer, shape });
        }
    }

    fn admit(&self, index: usize, request: Request, reply: Reply, shape: Shape) -> ClientRequest {
        let weight = published_bytes(&request).unwrap_or(self.bounds.read);
        let pending = PendingRequest { reply, shape };
        let id = self.pending.lock().unwrap_or_else(PoisonError::into_inner).insert(pending);
        self.window.acquire(1, weight);
        let stream = Bytes::copy_from_slice(self.streams[index].name.as_bytes());
        ClientRequest { id: id as u64, stream, request, weight }
    }

    async fn wait_for_capacity(&self) {
        let Bounds { client_requests, client_bytes, .. } = *self.bounds;
        self.window.wait(|count, weight| count < client_requests && weight < client_bytes).await;
        // Pass the wakeup on to any other waiting task.
        self.window.wake();
    }

    /// Forwards published messages to the event loop. The task is aborted when the node loses
    /// leadership.
    async fn forward_publishes(
        self: Arc<Self>,
        index: usize,
        mut subscriber: Subscriber,
        inbound: mpsc::Sender<Inbound>,
    ) {
        while let Some(first) = subscriber.next().await {
            self.wait_for_capacity().await;
            // No await may follow this one: the task can be aborted at any await, and requests that
            // were admitted but not sent would never leave the window.
            let Ok(permit) = inbound.reserve().await else { return };
            let mut requests = Vec::new();
            let mut next = Some(first);
            while let Some(message) = next {
                let Message { subject, reply, headers, payload, .. } = message;
                let header = headers.as_ref().map_or_else(Bytes::new, header_block);
                let subject = Bytes::from(subject.into_string());
                let request = Request::Publish { subject, header, payload };
                requests.push(self.admit(index, request, Reply::Client(reply), Shape::Unchanged));
                let more = requests.len() < MAX_BATCH;
                next = if more { subscriber.next().now_or_never().flatten() } else { None };
            }
            let client: Arc<dyn Requester> = self.clone();
            permit.send(Inbound::Requests { client, requests });
        }
    }

    /// Answers API requests, or forwards them to the event loop.
    async fn serve_api(
        self: Arc<Self>,
        mut subscriber: Subscriber,
        inbound: mpsc::Sender<Inbound>,
    ) {
        let mut deferred = DeferredRequests::default();
        loop {
            let (message, waited) = tokio::select! {
                message = subscriber.next() => match message {
                    Some(message) => (message, false),
                    None => return,
                },
                message = deferred.due() => (message, true),
            };
            self.wait_for_capacity().await;
            let Ok(permit) = inbound.reserve().await else { return };
            let Some(requests) = self.handle_api_request(&message, waited) else {
                deferred.add(message, &self.bounds);
                continue;
            };
            let client: Arc<dyn Requester> = self.clone();
            if !requests.is_empty() {
                permit.send(Inbound::Requests { client, requests });
            }
        }
    }

    /// Handles an API request, and returns the requests that the node must process to answer it.
    /// Returns `None` if it must be deferred to let a leader answer first, which happens only if it
    /// has not `waited` yet.
    fn handle_api_request(&self, message: &Message, waited: bool) -> Option<Vec<ClientRequest>> {
        let nothing = Some(Vec::new());
        let Some(subject) = message.subject.strip_prefix(&self.prefix) else { return nothing };
        let reply = message.reply.clone();
        // A starting node probes this subject for another JetStream, so answer at once.
        if subject == "INFO" {
            self.reply(reply, api::unknown(), Shape::Unchanged);
            return nothing;
        }
        let action = api::parse_request(subject, &message.payload);
        let index = match &action {
            Action::Stream { stream, .. } | Action::Refused { stream, .. } => self.index(stream),
            Action::Names(_) | Action::List(_) | Action::Answer(_) => None,
        };
        let respond = match index {
            Some(index) => self.leaders.for_stream(index),
            None => self.leaders.for_cluster(),
        };
        let is_leader = match respond {
            Respond::Never => return nothing,
            Respond::Later if !waited => return None,
            Respond::Later => false,
            Respond::Now => true,
        };
        let answer = match (action, index) {
            (Action::Stream { request, shape, kind, .. }, Some(index))
                if is_leader || kind == ResponseType::StreamInfo =>
            {
                return Some(vec![self.admit(index, request, Reply::Client(reply), shape)]);
            }
            (Action::Refused { answer, .. }, Some(_)) if is_leader => answer,
            (Action::Stream { kind, .. } | Action::Refused { kind, .. }, Some(_)) => {
                refusal(kind, ApiError::CLUSTER_NOT_AVAIL)
            }
            (Action::Stream { kind, .. } | Action::Refused { kind, .. }, None) => {
                refusal(kind, ApiError::STREAM_NOT_FOUND)
            }
            (Action::Answer(answer), _) => answer,
            (Action::Names(part), _) => {
                let matching = self.matching(&part);
                let names = matching.map(|(_, stream)| &stream.name[..]).collect();
                api::names(names, part.offset)
            }
            (Action::List(part), _) => return Some(self.list(reply, &part)),
        };
        self.drops.count_refusal(&answer);
        self.reply(reply, answer, Shape::Unchanged);
        nothing
    }

    /// The streams whose subjects overlap the request's subject filter, or all if it has none.
    fn matching<'a>(&'a self, part: &'a Part) -> impl Iterator<Item = (usize, &'a ServedStream)> {
        let subject = part.subject.as_bytes();
        let overlaps = move |stream: &ServedStream| {
            let subjects = &mut stream.subjects.iter();
            subject.is_empty() || subjects.any(|one| collide(one.as_bytes(), subject))
        };
        self.streams.iter().enumerate().filter(move |(_, stream)| overlaps(stream))
    }

    /// Starts a stream list: returns an info request for each matching stream with a local replica.
    fn list(&self, reply: Option<async_nats::Subject>, part: &Part) -> Vec<ClientRequest> {
        let (kept, others): (Vec<_>, Vec<_>) =
            self.matching(part).partition(|(_, stream)| stream.kept);
        let list = Arc::new(List {
            reply,
            offset: part.offset,
            parts: Mutex::default(),
            expected_parts: kept.len(),
            missing: others.into_iter().map(|(_, stream)| stream.name.clone()).collect(),
        });
        if kept.is_empty() {
            self.reply(list.reply.clone(), list.answer(&[]), Shape::Unchanged);
        }
        let request_info = |(index, _)| {
            self.admit(index, Request::Info, Reply::List(Arc::clone(&list)), Shape::Info)
        };
        kept.into_iter().map(request_info).collect()
    }

    fn index(&self, stream: &str) -> Option<usize> {
        self.streams.iter().position(|one| one.name == stream)
    }
}

impl List {
    /// Adds a part, and returns the complete answer if it was the last one.
    fn add(&self, part: Bytes) -> Option<Bytes> {
        let mut parts = self.parts.lock().unwrap_or_else(PoisonError::into_inner);
        parts.push(part);
        (parts.len() == self.expected_parts).then(|| self.answer(&parts))
    }

    fn answer(&self, parts: &[Bytes]) -> Bytes {
        let missing: Vec<_> = self.missing.iter().map(String::as_str).collect();
        api::infos(parts, &missing, self.offset)
    }
}

impl Requester for Clients {
    fn answer(&self, id: u64, weight: usize, answer: &Answer) {
        let slot = usize::try_from(id).unwrap_or(usize::MAX);
        let pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner).try_remove(slot);
        if let Some(PendingRequest { reply, shape }) = pending {
            self.route_answer(answer, reply, shape);
        }
        self.window.release(weight);
    }
}

fn not_leading(answer: &Answer) -> bool {
    api::error_in(answer).is_some_and(|error| error.is(&ApiError::CLUSTER_NOT_LEADER))
}

/// Performs operations on the connection, in order.
struct Worker {
    client: Client,
    clients: Arc<Clients>,
    inbound: mpsc::Sender<Inbound>,
    /// The subscription tasks of each stream that this node leads. Dropping them unsubscribes.
    listeners: SortedMap<usize, JoinSet<()>>,
}

impl Worker {
    async fn run(mut self, mut work: mpsc::UnboundedReceiver<Operation>) {
        while let Some(operation) = work.recv().await {
            match operation {
                Operation::Leadership { index, leads: true } => self.subscribe(index).await,
                Operation::Leadership { index, leads: false } => {
                    self.listeners.remove(&index);
                }
                Operation::Answer { to, answer, shape } => {
                    let weight = answer.len();
                    self.answer(to, answer, &shape).await;
                    self.clients.window.release(weight);
                }
            }
        }
    }

    async fn subscribe(&mut self, index: usize) {
        let stream = &self.clients.streams[index];
        let mut listeners = JoinSet::new();
        for subject in &stream.subjects {
            match self.client.subscribe(subject.clone()).await {
                Ok(subscriber) => {
                    let clients = Arc::clone(&self.clients);
                    listeners.spawn(clients.forward_publishes(
                        index,
                        subscriber,
                        self.inbound.clone(),
                    ));
                }
                Err(why) => {
                    tracing::error!(target: LOG, stream = stream.name, subject, "cannot subscribe: {why}");
                }
            }
        }
        self.listeners.insert(index, listeners);
    }

    async fn answer(&self, to: async_nats::Subject, answer: Bytes, shape: &Shape) {
        if self.client.connection_state() != State::Connected {
            // The client will have timed out before a reconnect.
            return self.clients.drops.answers.add(1);
        }
        let max_payload = self.client.max_payload();
        let answer = if answer.len() > max_payload { shape.too_large() } else { answer };
        if let Err(why) = self.client.publish(to, answer).await {
            self.clients.drops.answers.add(1);
            tracing::error!(target: LOG, "answer dropped: {why}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clients(bounds: Bounds) -> (Clients, mpsc::UnboundedReceiver<Operation>) {
        let (operations, work) = mpsc::unbounded_channel();
        let stream = ServedStream { name: "S".into(), subjects: Vec::new(), kept: true };
        let clients = Clients {
            drops: Arc::default(),
            streams: vec![stream],
            leaders: StreamLeaders::new(1),
            cluster: String::new(),
            prefix: String::new(),
            operations,
            pending: Mutex::default(),
            window: RequestWindow::default(),
            bounds: Arc::new(bounds),
        };
        (clients, work)
    }

    fn publish(clients: &Clients, answer: &Answer) {
        let [subject, header, payload] = [&b"s"[..], b"", b"x"].map(Bytes::from_static);
        let request = Request::Publish { subject, header, payload };
        let admitted = clients.admit(0, request, Reply::Client(Some("r".into())), Shape::Unchanged);
        clients.answer(admitted.id, admitted.weight, answer);
    }

    #[test]
    fn a_stream_with_no_ack_sends_no_response() {
        let (clients, mut work) = clients(Bounds::default());
        let json = Bytes::from_static(b"{\"stream\":\"S\",\"seq\":1}");
        for answer in [Answer::Silent(json.clone()), Answer::Json(json)] {
            publish(&clients, &answer);
            let answered = matches!(work.try_recv(), Ok(Operation::Answer { .. }));
            assert_eq!(answered, matches!(answer, Answer::Json(_)));
        }
        assert!(clients.pending.lock().expect("no thread has panicked").is_empty());
    }

    /// Fails if the node keeps every answer for a server that reads slowly.
    #[test]
    fn unsent_answers_count_against_the_window() {
        let (clients, mut work) = clients(Bounds { client_bytes: 100, ..Bounds::default() });
        let answer = Answer::Json(Bytes::from_static(&[b' '; 60]));
        publish(&clients, &answer);
        assert!(clients.wait_for_capacity().now_or_never().is_some(), "there is room for another");
        publish(&clients, &answer);
        assert!(
            clients.wait_for_capacity().now_or_never().is_none(),
            "two answers of 60 bytes wait"
        );
        let Ok(Operation::Answer { answer, .. }) = work.try_recv() else {
            panic!("expected an answer")
        };
        clients.window.release(answer.len());
        assert!(clients.wait_for_capacity().now_or_never().is_some(), "one of them has left");
    }
}
