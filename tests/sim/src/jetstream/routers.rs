//! The router of `jetwake serve` on each machine, in place of a NATS server.
//!
//! Clients speak the NATS protocol to one router, and move to another when its process ends. A route
//! keeps the order of its bytes, splits them at random, and loses those in flight when it breaks.
//!
//! In some runs the clients are in an account of their own, and reach JetStream only through imports.
//! In others they are on an [`Edge`], behind leaf connections that have the faults of routes.

mod logins;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use jetwake::command::ClientCommand;
use jetwake::event::{ClientEvent, ClientMessage};
use jetwake::subject::matches;
use jetwake::time::{Duration, Time};
use jetwake_router::{
    AccountSubjects, ConnectionId, Export, Identity, Import, Limits, ResponseType, Router, Sharing,
    SharingKind,
};

use self::logins::ORPHANED;
use super::edge::{self, EDGE, Edge};
use super::rights::{Denial, PULL};
use super::server::Subscription;
use crate::dice::Dice;
use crate::network::Machine;

pub(super) const NEVER: Duration = Duration::from_hours(24);
/// The account of the clients that use imports, and the share of such runs in parts per million.
const IMPORTER: &str = "IMPORTER";
const IMPORTING: u32 = 250_000;

/// Bytes in flight on a route or a leaf connection.
#[derive(Debug)]
pub(crate) struct Segment {
    from: Machine,
    to: Machine,
    generation: u64,
    /// `None` if the sender has closed the route.
    bytes: Option<Vec<u8>>,
}

/// One machine's end of a route or a leaf connection.
#[derive(Debug)]
struct End {
    id: ConnectionId,
    generation: u64,
    /// The arrival of the last segment from this end.
    arrival: Time,
}

#[derive(Debug, Default)]
struct Client {
    /// The number of its pulls that no router has refused.
    pulls: u64,
    connection: Option<(Machine, ConnectionId)>,
    subscriptions: BTreeSet<Subscription>,
}

/// The routers, their routes and their clients.
#[derive(Debug)]
pub(crate) struct Routers {
    dice: Dice,
    /// The imports through which the clients reach JetStream, if they do.
    sharing: Option<Sharing>,
    /// The role of the clients' own server, if they have one. Its router is that of [`EDGE`].
    edge: Option<Edge>,
    routers: BTreeMap<Machine, Router>,
    ends: BTreeMap<(Machine, Machine), End>,
    generations: u64,
    /// The time until which each machine cannot establish routes.
    cut_until: BTreeMap<Machine, Time>,
    clients: BTreeMap<usize, Client>,
    denial: Option<Denial>,
    /// The time from which no fault so far delays a revocation.
    undelayed: Time,
    /// The deliveries that clients have got without the right to them.
    pub(crate) leaks: Vec<String>,
    /// The segments that were sent, each with its arrival. The cluster schedules them.
    pub(crate) sent: Vec<(Time, Segment)>,
    /// The messages that clients have received.
    pub(crate) received: Vec<(usize, ClientMessage)>,
    /// The errors that clients have received, and other output that they cannot read.
    pub(crate) errors: Vec<String>,
}

fn operation((subject, queue): &Subscription, present: bool) -> Vec<u8> {
    let sid = [subject, &b"/"[..], queue].concat();
    let parts: &[&[u8]] = if present { &[b"SUB", subject, queue, &sid] } else { &[b"UNSUB", &sid] };
    [&parts.join(&b' ')[..], b"\r\n"].concat()
}

/// Takes one `MSG` or `HMSG` from the start of a client's input.
fn read_message(input: &mut Bytes) -> Option<ClientMessage> {
    let line = input.slice(..input.windows(2).position(|pair| pair == b"\r\n")?);
    let mut fields: Vec<_> =
        line.split(|byte| *byte == b' ').map(|it| line.slice_ref(it)).collect();
    let has_header = fields[0] == "HMSG";
    let mut number = || std::str::from_utf8(&fields.pop()?).ok()?.parse::<usize>().ok();
    let (size, header) = (number()?, if has_header { number()? } else { 0 });
    input.get(line.len() + 2 + size..)?.strip_prefix(b"\r\n")?;
    let mut payload =
        input.split_to(line.len() + size + 4).slice(line.len() + 2..line.len() + 2 + size);
    let (subject, reply) = (fields.get(1)?.clone(), fields.get(3).cloned().unwrap_or_default());
    Some(ClientMessage { subject, reply, header: payload.split_to(header), payload })
}

/// Imports all subjects of the global account, as a stream and as a service.
fn import_everything() -> Sharing {
    let (mut exporter, mut importer) = (AccountSubjects::default(), AccountSubjects::default());
    for kind in [SharingKind::Stream, SharingKind::Service] {
        let mut export = Export::new(kind, ">");
        export.response_type = ResponseType::Stream;
        exporter.exports.push(export);
        importer.imports.push(Import::new(kind, "$G", ">"));
    }
    let accounts = BTreeMap::from([("$G".into(), exporter), (IMPORTER.into(), importer)]);
    Sharing::new(&accounts, "$SYS").expect("each import has its export")
}

impl Routers {
    pub(crate) fn new(dice: Dice) -> Self {
        let mut choices = dice.clone().fork();
        let sharing = choices.chance(IMPORTING).then(import_everything);
        let edge = Edge::draw(&mut choices).filter(|_| sharing.is_none());
        let routers = edge.iter().map(|_| (EDGE, edge::router(choices.bits()))).collect();
        let (ends, cut_until, clients, sent, received, errors) = Default::default();
        Self {
            dice,
            sharing,
            edge,
            routers,
            ends,
            generations: 0,
            cut_until,
            clients,
            denial: None,
            undelayed: Time::ZERO,
            leaks: Vec::new(),
            sent,
            received,
            errors,
        }
    }

    pub(crate) fn start(&mut self, machine: Machine, memory_budget: Option<u64>) {
        // The clients answer no pings, and the faults decide when a route ends.
        let mut limits = Limits::default();
        (limits.ping_interval, limits.route_silence) = (NEVER, NEVER);
        limits.memory_budget = memory_budget.map(|bytes| bytes as usize);
        let mut identity = Identity::default();
        identity.checks_logins = true;
        identity.accounts_without_jetstream.push(IMPORTER.into());
        if self.edge.is_some() {
            edge::configure(&mut identity, machine);
        }
        let seed = self.dice.bits();
        identity.id = format!("{machine} {seed}");
        let mut router = Router::new(identity, limits, seed);
        if let Some(sharing) = &self.sharing {
            router.set_sharing(sharing);
        }
        self.routers.insert(machine, router);
    }

    /// Ends a machine's router, with its routes and its clients' connections.
    pub(crate) fn stop(&mut self, now: Time, machine: Machine) {
        self.cut(now, machine, now);
        if self.routers.remove(&machine).is_some() {
            self.delay_revocations(self.undelayed.max(now) + ORPHANED);
        }
        for client in self.clients.values_mut() {
            client.connection.take_if(|(at, _)| *at == machine);
        }
    }

    /// Breaks a machine's routes until a time. The other ends notice that later.
    pub(crate) fn cut(&mut self, now: Time, machine: Machine, until: Time) {
        self.cut_until.insert(machine, until);
        for ((from, to), end) in self.ends.extract_if(.., |(from, _), _| *from == machine) {
            self.routers.get_mut(&from).and_then(|router| router.remove(end.id));
            let noticed = end.arrival.max(now)
                + self.dice.duration(&(Duration::ZERO..Duration::from_millis(200)));
            self.sent
                .push((noticed, Segment { from, to, generation: end.generation, bytes: None }));
        }
    }

    /// Holds back the bytes on a machine's routes in both directions.
    pub(crate) fn clog(&mut self, machine: Machine, until: Time) {
        self.delay_revocations(until);
        let ends =
            self.ends.iter_mut().filter(|((from, to), _)| *from == machine || *to == machine);
        ends.for_each(|(_, end)| end.arrival = end.arrival.max(until));
    }

    /// Establishes a route, or a leaf connection if one side is the edge.
    fn link(&mut self, now: Time, one: Machine, other: Machine) {
        let [Some(mut first), Some(mut second)] = [one, other].map(|it| self.routers.remove(&it))
        else {
            unreachable!("the caller has chosen running machines")
        };
        let ids = match self.edge.filter(|_| one == EDGE) {
            Some(edge) => edge.join(now, &mut first, &mut second),
            None => {
                [first.add_route(now, &other.to_string()), second.add_route(now, &one.to_string())]
            }
        };
        self.generations += 1;
        for (from, to, id, mut router) in
            [(one, other, ids[0], first), (other, one, ids[1], second)]
        {
            let end = End { id, generation: self.generations, arrival: now };
            self.ends.insert((from, to), end).and_then(|replaced| router.remove(replaced.id));
            self.routers.insert(from, router);
        }
    }

    /// Establishes the missing routes and leaf connections, and connects the clients that have no connection.
    pub(crate) fn reconnect(&mut self, now: Time) {
        let mut running: Vec<Machine> =
            self.routers.keys().copied().filter(|it| *it != EDGE).collect();
        let is_reachable =
            |machine: &Machine| self.cut_until.get(machine).is_none_or(|until| *until <= now);
        let reachable: Vec<Machine> = running.iter().copied().filter(is_reachable).collect();
        for (&one, &other) in
            reachable.iter().flat_map(|one| reachable.iter().map(move |other| (one, other)))
        {
            if one != other && !self.ends.contains_key(&(one, other)) {
                self.link(now, one, other);
            }
        }
        if let Some(edge) = self.edge {
            let linked = self.ends.keys().filter(|(from, _)| *from == EDGE).map(|(_, to)| *to);
            for machine in edge.missing(reachable, &Vec::from_iter(linked), &mut self.dice) {
                self.link(now, EDGE, machine);
            }
            running = vec![EDGE];
        }
        let unconnected = self.clients.iter().filter(|(_, client)| client.connection.is_none());
        for client in Vec::from_iter(unconnected.map(|(number, _)| *number)) {
            if let Some(&machine) = self.dice.pick(&running) {
                self.connect(now, client, machine);
            }
        }
    }

    fn connect(&mut self, now: Time, number: usize, machine: Machine) {
        let Some(router) = self.routers.get_mut(&machine) else { return };
        let id = router.accept(now, None, String::new());
        let info = router.take_output(id);
        router.written(id, info.len());
        router.receive(
            now,
            id,
            b"CONNECT {\"verbose\":false,\"pedantic\":false,\"headers\":true}\r\n",
        );
        let client = self.clients.entry(number).or_default();
        for subscription in &client.subscriptions {
            router.receive(now, id, &operation(subscription, true));
        }
        client.connection = Some((machine, id));
        self.check_login(now, machine, id);
    }

    fn client_at(&self, machine: Machine, id: ConnectionId) -> Option<usize> {
        let is_there = |client: &Client| client.connection == Some((machine, id));
        self.clients.iter().find(|(_, client)| is_there(client)).map(|(number, _)| *number)
    }

    fn write(&mut self, now: Time, client: usize, bytes: &[u8]) {
        if let Some((machine, id)) = self.clients.get(&client).and_then(|client| client.connection)
            && let Some(router) = self.routers.get_mut(&machine)
        {
            let (first, rest) = bytes.split_at(self.dice.place(bytes.len()));
            router.receive(now, id, first);
            router.receive(now, id, rest);
        }
    }

    pub(crate) fn subscribe(&mut self, now: Time, client: usize, to: Subscription, present: bool) {
        self.write(now, client, &operation(&to, present));
        let subscriptions = &mut self.clients.entry(client).or_default().subscriptions;
        let _ = if present { subscriptions.insert(to) } else { subscriptions.remove(&to) };
    }

    /// Publishes on the connection that subscribes to the reply subject, or else on the first.
    pub(crate) fn publish(&mut self, now: Time, message: &ClientMessage) {
        let ClientMessage { subject, reply, header, payload } = message;
        let hears =
            |client: &Client| client.subscriptions.iter().any(|(filter, _)| matches(filter, reply));
        let client = self.clients.iter().find(|(_, client)| hears(client)).map_or(0, |(at, _)| *at);
        let sizes = format!(" {} {}\r\n", header.len(), message.size());
        let parts: [&[u8]; 8] =
            [b"HPUB ", subject, b" ", reply, sizes.as_bytes(), header, payload, b"\r\n"];
        self.write(now, client, &parts.concat());
        self.clients.entry(client).or_default().pulls += u64::from(subject.starts_with(PULL));
    }

    pub(crate) fn perform(&mut self, now: Time, machine: Machine, command: &ClientCommand) {
        self.routers.get_mut(&machine).into_iter().for_each(|router| router.perform(now, command));
    }

    pub(crate) fn arrive(&mut self, now: Time, Segment { from, to, generation, bytes }: Segment) {
        let end = self.ends.get(&(to, from)).filter(|end| end.generation == generation);
        let (Some(end), Some(router)) = (end, self.routers.get_mut(&to)) else { return };
        if let Some(bytes) = bytes {
            let id = end.id;
            router.receive(now, id, &bytes);
            self.check_login(now, to, id);
            let closed = self.routers[&to].connection(id).and_then(|it| it.closed());
            self.errors.extend(closed.map(String::from));
        } else {
            router.remove(end.id);
            self.ends.remove(&(to, from));
        }
    }

    /// Moves the routers' output to `sent` and `received`, and returns their events for the nodes.
    pub(crate) fn flush(&mut self, now: Time) -> Vec<(Machine, ClientEvent)> {
        let mut events = Vec::new();
        for (&machine, router) in &mut self.routers {
            if router.deadline().is_some_and(|due| due <= now) {
                router.expire(now);
            }
            events
                .extend(std::iter::from_fn(|| router.node_event(0)).map(|event| (machine, event)));
            while let Some(id) = router.poll() {
                let mut output = router.take_output(id);
                router.written(id, output.len());
                let route =
                    self.ends.iter_mut().find(|((from, _), end)| *from == machine && end.id == id);
                if let Some((&(from, to), end)) = route {
                    let rest =
                        output.split_off(self.dice.place(2 * output.len() + 1).min(output.len()));
                    for bytes in [output, rest].into_iter().filter(|bytes| !bytes.is_empty()) {
                        let delay = self
                            .dice
                            .duration(&(Duration::from_micros(50)..Duration::from_millis(2)));
                        end.arrival = end.arrival.max(now + delay);
                        self.sent.push((
                            end.arrival,
                            Segment { from, to, generation: end.generation, bytes: Some(bytes) },
                        ));
                    }
                } else if let Some((&number, client)) =
                    self.clients.iter_mut().find(|(_, it)| it.connection == Some((machine, id)))
                {
                    let denial = self.denial.as_ref().filter(|denial| denial.client == number);
                    let mut input = Bytes::from(output);
                    while let Some(message) = read_message(&mut input) {
                        self.leaks.extend(denial.and_then(|denial| denial.check(&message)));
                        self.received.push((number, message));
                    }
                    // The pulls that waited for a hand-over are refused together, each of them once.
                    while denial.is_some() && client.pulls > 0 && Denial::take_refusal(&mut input) {
                        client.pulls -= 1;
                    }
                    self.errors
                        .extend((!input.is_empty()).then(|| input.escape_ascii().to_string()));
                    // The router closes a client that loses a pull over a leaf connection.
                    if denial.is_some()
                        && router.connection(id).is_some_and(|it| it.closed().is_some())
                    {
                        router.remove(id);
                        client.connection = None;
                    }
                }
            }
            // Written output ends congestions, and makes room.
            events
                .extend(std::iter::from_fn(|| router.node_event(0)).map(|event| (machine, event)));
        }
        events.retain(|(machine, _)| *machine != EDGE);
        events
    }
}
