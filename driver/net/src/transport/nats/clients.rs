//! NATS clients of a node's streams: they publish to the subjects of a stream, and its leader
//! answers; they ask JetStream's API, of which the part in [`api`](super::api) is served.
//!
//! The connection is one of its own, so that neither a flood of messages nor one that the library
//! cannot read (it leaves the server at a header that is no text) disturbs the peers. A stream's
//! subjects are subscribed by its leader alone, as upstream's are: while nobody leads, the server says
//! that nobody is there.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_nats::connection::State;
use async_nats::{Client, Event, HeaderMap, Message, Subscriber};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use jetwake::cluster::api::{Part, refusal};
use jetwake::command::{Answer, Role};
use jetwake::event::Request;
use jetwake::subject::collide;
use jetwake::wire::{ApiError, ResponseType};
use slab::Slab;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::BATCH;
use super::access::{NatsAccess, NatsError};
use super::api::{self, Asked, Shape};
use super::responder::{Late, Standings, Turn};
use crate::LOG;
use crate::transport::Drops;
use crate::transport::backpressure::Room;
use crate::transport::requester::{Asker, ClientRequest, published_bytes};
use crate::transport::{Bounds, Inbound, Shared};

/// How long to wait for a JetStream that answers where ours would.
const PROBE: Duration = Duration::from_secs(1);

/// What NATS clients are served, and where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// Where the clients are.
    pub access: NatsAccess,
    /// All streams of the cluster, in the same order on all its servers.
    pub streams: Vec<ServedStream>,
    /// Whether questions to JetStream's API are answered; where nats-servers answer them they are not.
    pub api: bool,
}

/// A stream of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServedStream {
    /// Its name.
    pub name: String,
    /// Its subjects.
    pub subjects: Vec<String>,
    /// Whether this server keeps it.
    pub kept: bool,
}

/// The way to NATS clients.
#[derive(Debug)]
pub(in crate::transport) struct ClientsLink {
    clients: Arc<Clients>,
}

impl ClientsLink {
    /// Connects, and looks whether a JetStream answers there. The tasks that it needs are added to
    /// `tasks`.
    pub(in crate::transport) async fn start(
        service: Service,
        shared: &Shared,
        tasks: &mut JoinSet<()>,
    ) -> Result<Self, NatsError> {
        let Service { access, streams, api: answers } = service;
        let name = format!("{} for clients", shared.hello.name);
        let drops = Arc::clone(&shared.drops);
        let client = access.connect(&name, move |event| tell(event, &drops)).await?;
        let prefix = api::prefix(access.domain.as_deref());
        if answers {
            check_no_jetstream(&client, &access, &prefix).await?;
        }
        let (orders, work) = mpsc::unbounded_channel();
        let standings = Standings::new(streams.len());
        let bounds = Arc::clone(&shared.bounds);
        let (open, room) = (Mutex::default(), Room::default());
        let cluster = shared.hello.cluster.clone();
        let drops = Arc::clone(&shared.drops);
        let clients =
            Clients { streams, standings, cluster, prefix, orders, open, room, bounds, drops };
        let clients = Arc::new(clients);
        if answers {
            let listened = format!("{}>", clients.prefix);
            let asked = client.subscribe(listened).await.map_err(|why| ended(&access, &why))?;
            tasks.spawn(Arc::clone(&clients).take_questions(asked, shared.inbound.clone()));
        }
        let worker = Worker {
            client,
            clients: Arc::clone(&clients),
            inbound: shared.inbound.clone(),
            listeners: BTreeMap::new(),
        };
        tasks.spawn(worker.run(work));
        Ok(Self { clients })
    }

    /// This node has a role in a stream, and knows a leader or none.
    pub(in crate::transport) fn note_role(&self, stream: &str, role: Role, has_leader: bool) {
        let Some(place) = self.clients.place(stream) else { return };
        if let Some(leads) = self.clients.standings.note(place, role, has_leader) {
            self.clients.order(Order::Leads { place, leads });
        }
    }
}

/// Says what became of the connection.
fn tell(event: &Event, drops: &Drops) {
    if let Event::SlowConsumer(_) = event {
        drops.client_messages.add(1);
    }
    match event {
        Event::Connected => tracing::info!(target: LOG, "connected to the NATS server of clients"),
        Event::Disconnected => tracing::warn!(target: LOG, "lost the NATS server of clients"),
        other => tracing::warn!(target: LOG, "NATS server of clients: {other}"),
    }
}

fn ended(access: &NatsAccess, why: &dyn std::fmt::Display) -> NatsError {
    NatsError::Ended { servers: access.shown_servers(), why: why.to_string() }
}

/// Two that answer the same request would contradict each other.
async fn check_no_jetstream(
    client: &Client,
    access: &NatsAccess,
    prefix: &str,
) -> Result<(), NatsError> {
    let asked = client.request(format!("{prefix}INFO"), Bytes::new());
    // Nobody is there, or only others of ours that do not lead.
    let Ok(Ok(answer)) = tokio::time::timeout(PROBE, asked).await else { return Ok(()) };
    let not_enabled = [ApiError::NOT_ENABLED, ApiError::NOT_ENABLED_FOR_ACCOUNT];
    match api::error_in(&Answer::Json(answer.payload.clone())) {
        // Another of ours.
        Some(error) if error.is(&ApiError::BAD_REQUEST) => Ok(()),
        Some(error) if not_enabled.iter().any(|one| one.is(&error)) => Ok(()),
        found => {
            let servers = access.shown_servers();
            let found = found.map_or_else(|| "it is enabled".into(), |error| error.to_string());
            Err(NatsError::HasJetStream { servers, api: format!("{prefix}>"), found })
        }
    }
}

/// All NATS clients, as the node sees them.
#[derive(Debug)]
struct Clients {
    streams: Vec<ServedStream>,
    /// Who leads them.
    standings: Standings,
    /// The name of our cluster.
    cluster: String,
    prefix: String,
    orders: mpsc::UnboundedSender<Order>,
    open: Mutex<Slab<Open>>,
    room: Room,
    bounds: Arc<Bounds>,
    drops: Arc<Drops>,
}

/// A request that the node has not answered yet.
#[derive(Debug)]
struct Open {
    reply: Reply,
    shape: Shape,
}

/// Where an answer goes.
#[derive(Debug)]
enum Reply {
    /// To whoever listens there; nobody if the client wants no answer.
    Client(Option<async_nats::Subject>),
    /// Into the list of which it is a part.
    List(Arc<List>),
}

/// A list of streams whose parts come one by one.
#[derive(Debug)]
struct List {
    reply: Option<async_nats::Subject>,
    offset: u64,
    parts: Mutex<Vec<Bytes>>,
    /// How many parts there will be.
    whole: usize,
    /// The names of those that are not kept here.
    missing: Vec<String>,
}

/// What is to be done on the connection, in order.
#[derive(Debug)]
enum Order {
    Leads { place: usize, leads: bool },
    Answer { to: async_nats::Subject, answer: Bytes, shape: Shape },
}

impl Clients {
    fn order(&self, order: Order) {
        // The worker ends with the transport.
        let _ = self.orders.send(order);
    }

    /// Gives an answer of the node to whoever waits for it.
    fn pass_on(&self, answer: &Answer, reply: Reply, shape: Shape) {
        match reply {
            Reply::List(list) => {
                if let Some(whole) = list.add(shape.of(answer, &self.cluster)) {
                    self.say(list.reply.clone(), whole, Shape::AsItIs);
                }
            }
            Reply::Client(None) => {}
            Reply::Client(_) if matches!(answer, Answer::Silent(_)) => {}
            // Who leads answers, if anybody does; this was too late or too early.
            Reply::Client(_) if not_leading(answer) => {}
            Reply::Client(reply) => {
                let answer = shape.of(answer, &self.cluster);
                self.say(reply, answer, shape);
            }
        }
    }

    fn say(&self, reply: Option<async_nats::Subject>, answer: Bytes, shape: Shape) {
        if let Some(to) = reply {
            // Until it has left.
            self.room.take(1, answer.len());
            self.order(Order::Answer { to, answer, shape });
        }
    }

    fn open(&self, place: usize, request: Request, reply: Reply, shape: Shape) -> ClientRequest {
        let weight = published_bytes(&request).unwrap_or(self.bounds.read);
        let open = Open { reply, shape };
        let id = self.open.lock().unwrap_or_else(PoisonError::into_inner).insert(open);
        self.room.take(1, weight);
        let stream = Bytes::copy_from_slice(self.streams[place].name.as_bytes());
        ClientRequest { id: id as u64, stream, request, weight }
    }

    async fn wait_for_room(&self) {
        let Bounds { client_requests, client_bytes, .. } = *self.bounds;
        self.room.wait(|count, weight| count < client_requests && weight < client_bytes).await;
        // Others may wait for the same.
        self.room.look_again();
    }

    /// Hands messages of clients to the node until it no longer leads.
    async fn take_messages(
        self: Arc<Self>,
        place: usize,
        mut subscriber: Subscriber,
        inbound: mpsc::Sender<Inbound>,
    ) {
        while let Some(first) = subscriber.next().await {
            self.wait_for_room().await;
            // Nothing is waited for from here on: with the leadership this ends where it waits, and what is
            // open by then would stay so.
            let Ok(turn) = inbound.reserve().await else { return };
            let mut requests = Vec::new();
            let mut next = Some(first);
            while let Some(message) = next {
                let Message { subject, reply, headers, payload, .. } = message;
                let header = headers.as_ref().map_or_else(Bytes::new, header_block);
                let subject = Bytes::from(subject.into_string());
                let request = Request::Publish { subject, header, payload };
                requests.push(self.open(place, request, Reply::Client(reply), Shape::AsItIs));
                let more = requests.len() < BATCH;
                next = if more { subscriber.next().now_or_never().flatten() } else { None };
            }
            let client: Arc<dyn Asker> = self.clone();
            turn.send(Inbound::Requests { client, requests });
        }
    }

    /// Hands requests to the API to the node, or answers them.
    async fn take_questions(
        self: Arc<Self>,
        mut subscriber: Subscriber,
        inbound: mpsc::Sender<Inbound>,
    ) {
        let mut late = Late::default();
        loop {
            let (message, waited) = tokio::select! {
                message = subscriber.next() => match message {
                    Some(message) => (message, false),
                    None => return,
                },
                message = late.due() => (message, true),
            };
            self.wait_for_room().await;
            let Ok(turn) = inbound.reserve().await else { return };
            let Some(requests) = self.take_question(&message, waited) else {
                late.add(message, &self.bounds);
                continue;
            };
            let client: Arc<dyn Asker> = self.clone();
            if !requests.is_empty() {
                turn.send(Inbound::Requests { client, requests });
            }
        }
    }

    /// What the node is asked for the answer; none if that waits for who leads, as this question has not yet.
    fn take_question(&self, message: &Message, waited: bool) -> Option<Vec<ClientRequest>> {
        let nothing = Some(Vec::new());
        let Some(subject) = message.subject.strip_prefix(&self.prefix) else { return nothing };
        let reply = message.reply.clone();
        // Who starts wants to know at once whether somebody else is there.
        if subject == "INFO" {
            self.say(reply, api::unknown(), Shape::AsItIs);
            return nothing;
        }
        let asked = api::read(subject, &message.payload);
        let place = match &asked {
            Asked::Stream { stream, .. } | Asked::Refused { stream, .. } => self.place(stream),
            Asked::Names(_) | Asked::List(_) | Asked::Answer(_) => None,
        };
        let turn = match place {
            Some(place) => self.standings.turn_for(place),
            None => self.standings.turn_for_others(),
        };
        let led = match turn {
            Turn::Never => return nothing,
            Turn::Later if !waited => return None,
            Turn::Later => false,
            Turn::Now => true,
        };
        let answer = match (asked, place) {
            (Asked::Stream { request, shape, kind, .. }, Some(place))
                if led || kind == ResponseType::StreamInfo =>
            {
                return Some(vec![self.open(place, request, Reply::Client(reply), shape)]);
            }
            (Asked::Refused { answer, .. }, Some(_)) if led => answer,
            (Asked::Stream { kind, .. } | Asked::Refused { kind, .. }, Some(_)) => {
                refusal(kind, ApiError::CLUSTER_NOT_AVAIL)
            }
            (Asked::Stream { kind, .. } | Asked::Refused { kind, .. }, None) => {
                refusal(kind, ApiError::STREAM_NOT_FOUND)
            }
            (Asked::Answer(answer), _) => answer,
            (Asked::Names(part), _) => {
                let meant = self.meant(&part);
                let names = meant.map(|(_, stream)| &stream.name[..]).collect();
                api::names(names, part.offset)
            }
            (Asked::List(part), _) => return Some(self.list(reply, &part)),
        };
        self.drops.count_refusal(&answer);
        self.say(reply, answer, Shape::AsItIs);
        nothing
    }

    /// The streams that take messages of a subject, if one is given.
    fn meant<'a>(&'a self, part: &'a Part) -> impl Iterator<Item = (usize, &'a ServedStream)> {
        let subject = part.subject.as_bytes();
        let takes = move |stream: &ServedStream| {
            let subjects = &mut stream.subjects.iter();
            subject.is_empty() || subjects.any(|one| collide(one.as_bytes(), subject))
        };
        self.streams.iter().enumerate().filter(move |(_, stream)| takes(stream))
    }

    /// Asks for what is known of each stream that is kept here.
    fn list(&self, reply: Option<async_nats::Subject>, part: &Part) -> Vec<ClientRequest> {
        let (kept, others): (Vec<_>, Vec<_>) =
            self.meant(part).partition(|(_, stream)| stream.kept);
        let list = Arc::new(List {
            reply,
            offset: part.offset,
            parts: Mutex::default(),
            whole: kept.len(),
            missing: others.into_iter().map(|(_, stream)| stream.name.clone()).collect(),
        });
        if kept.is_empty() {
            self.say(list.reply.clone(), list.answer(&[]), Shape::AsItIs);
        }
        let ask = |(place, _)| {
            self.open(place, Request::Info, Reply::List(Arc::clone(&list)), Shape::Info)
        };
        kept.into_iter().map(ask).collect()
    }

    fn place(&self, stream: &str) -> Option<usize> {
        self.streams.iter().position(|one| one.name == stream)
    }
}

impl List {
    /// Takes a part; the last one makes it whole.
    fn add(&self, part: Bytes) -> Option<Bytes> {
        let mut parts = self.parts.lock().unwrap_or_else(PoisonError::into_inner);
        parts.push(part);
        (parts.len() == self.whole).then(|| self.answer(&parts))
    }

    fn answer(&self, parts: &[Bytes]) -> Bytes {
        let missing: Vec<_> = self.missing.iter().map(String::as_str).collect();
        api::infos(parts, &missing, self.offset)
    }
}

impl Asker for Clients {
    fn answer(&self, id: u64, weight: usize, answer: &Answer) {
        let slot = usize::try_from(id).unwrap_or(usize::MAX);
        let open = self.open.lock().unwrap_or_else(PoisonError::into_inner).try_remove(slot);
        if let Some(Open { reply, shape }) = open {
            self.pass_on(answer, reply, shape);
        }
        self.room.give_back(weight);
    }
}

fn not_leading(answer: &Answer) -> bool {
    api::error_in(answer).is_some_and(|error| error.is(&ApiError::CLUSTER_NOT_LEADER))
}

/// The header as NATS writes it. The library tells the fields in no order, and they are sorted by their
/// names, so that the same fields are the same bytes.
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

/// Does what is ordered, in order.
struct Worker {
    client: Client,
    clients: Arc<Clients>,
    inbound: mpsc::Sender<Inbound>,
    /// Of the streams that this node leads; when they go the subscriptions end.
    listeners: BTreeMap<usize, JoinSet<()>>,
}

impl Worker {
    async fn run(mut self, mut work: mpsc::UnboundedReceiver<Order>) {
        while let Some(order) = work.recv().await {
            match order {
                Order::Leads { place, leads: true } => self.listen(place).await,
                Order::Leads { place, leads: false } => drop(self.listeners.remove(&place)),
                Order::Answer { to, answer, shape } => {
                    let weight = answer.len();
                    self.answer(to, answer, &shape).await;
                    self.clients.room.give_back(weight);
                }
            }
        }
    }

    async fn listen(&mut self, place: usize) {
        let stream = &self.clients.streams[place];
        let mut listeners = JoinSet::new();
        for subject in &stream.subjects {
            match self.client.subscribe(subject.clone()).await {
                Ok(subscriber) => {
                    let clients = Arc::clone(&self.clients);
                    listeners.spawn(clients.take_messages(place, subscriber, self.inbound.clone()));
                }
                Err(why) => {
                    tracing::error!(target: LOG, stream = stream.name, subject, "cannot be listened to: {why}");
                }
            }
        }
        self.listeners.insert(place, listeners);
    }

    async fn answer(&self, to: async_nats::Subject, answer: Bytes, shape: &Shape) {
        if self.client.connection_state() != State::Connected {
            // Once it is back, who asked has given up.
            return self.clients.drops.answers.add(1);
        }
        let most = self.client.max_payload();
        let answer = if answer.len() > most { shape.too_large() } else { answer };
        if let Err(why) = self.client.publish(to, answer).await {
            self.clients.drops.answers.add(1);
            tracing::error!(target: LOG, "an answer was dropped: {why}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clients(bounds: Bounds) -> (Clients, mpsc::UnboundedReceiver<Order>) {
        let (orders, work) = mpsc::unbounded_channel();
        let stream = ServedStream { name: "S".into(), subjects: Vec::new(), kept: true };
        let clients = Clients {
            drops: Arc::default(),
            streams: vec![stream],
            standings: Standings::new(1),
            cluster: String::new(),
            prefix: String::new(),
            orders,
            open: Mutex::default(),
            room: Room::default(),
            bounds: Arc::new(bounds),
        };
        (clients, work)
    }

    fn publish(clients: &Clients, answer: &Answer) {
        let [subject, header, payload] = [&b"s"[..], b"", b"x"].map(Bytes::from_static);
        let request = Request::Publish { subject, header, payload };
        let asked = clients.open(0, request, Reply::Client(Some("r".into())), Shape::AsItIs);
        clients.answer(asked.id, asked.weight, answer);
    }

    /// Red when publishers to a stream that does not acknowledge are answered.
    #[test]
    fn a_client_hears_nothing_that_upstream_does_not_say() {
        let (clients, mut work) = clients(Bounds::default());
        let json = Bytes::from_static(b"{\"stream\":\"S\",\"seq\":1}");
        for answer in [Answer::Silent(json.clone()), Answer::Json(json)] {
            publish(&clients, &answer);
            let told = matches!(work.try_recv(), Ok(Order::Answer { .. }));
            assert_eq!(told, matches!(answer, Answer::Json(_)));
        }
        assert!(clients.open.lock().expect("nobody has panicked").is_empty());
    }

    /// Red when a server that takes answers slowly has the node keep them all.
    #[test]
    fn answers_that_have_not_left_take_room() {
        let (clients, mut work) = clients(Bounds { client_bytes: 100, ..Bounds::default() });
        let answer = Answer::Json(Bytes::from_static(&[b' '; 60]));
        publish(&clients, &answer);
        assert!(clients.wait_for_room().now_or_never().is_some(), "there is room for another");
        publish(&clients, &answer);
        assert!(clients.wait_for_room().now_or_never().is_none(), "two answers of 60 bytes wait");
        let Ok(Order::Answer { answer, .. }) = work.try_recv() else {
            panic!("nobody is answered")
        };
        clients.room.give_back(answer.len());
        assert!(clients.wait_for_room().now_or_never().is_some(), "one of them has left");
    }
}
