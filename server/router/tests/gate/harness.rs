//! Performs steps on three routers, as their drivers and their nodes would, and reports what arrives.
//!
//! Invariant: after each step, no route has unwritten output and no node has an event.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jetwake::Time;
use jetwake::command::ClientCommand;
use jetwake::event::{ClientEvent, ClientMessage};
use jetwake_router as router;
use jetwake_router::{ConnectionId, Router};

use crate::scenario::*;
use crate::subjects::any_covers;
use crate::wire;

struct Socket {
    peer: Peer,
    /// Its connection, until that has ended.
    id: Option<ConnectionId>,
    /// The user that the next check of its login finds.
    user: Option<Arc<router::User>>,
}

pub(crate) struct Cluster {
    config: Config,
    now: Time,
    routers: Vec<Router>,
    /// The route of the first server to the second.
    routes: BTreeMap<[usize; 2], ConnectionId>,
    sockets: Vec<Socket>,
}

fn identity(config: &Config, server: usize) -> router::Identity {
    let mut identity = router::Identity::default();
    identity.id = format!("n{server}");
    identity.checks_logins = true;
    identity.jetstream = true;
    identity.leaves.isolates = config.isolates_leaves;
    // The accounts have other numbers on each server.
    for account in ACCOUNTS.iter().cycle().skip(server).take(ACCOUNTS.len()) {
        match config.with_jetstream.contains(account) {
            true => identity.accounts.push(account.to_string()),
            false => identity.accounts_without_jetstream.push(account.to_string()),
        }
    }
    identity
}

fn sharing(Config { callout, shares, .. }: &Config) -> router::Sharing {
    let kind = |kind| match kind {
        Kind::Stream => router::SharingKind::Stream,
        Kind::Service => router::SharingKind::Service,
    };
    let mut accounts = BTreeMap::new();
    for account in ACCOUNTS {
        let mut subjects = router::AccountSubjects::default();
        subjects.has_callout = *callout == Some(account);
        for drawn in shares.exports.iter().filter(|export| export.account == account) {
            let mut export = router::Export::new(kind(drawn.kind), &drawn.subject);
            export.accounts = drawn.only_for.map(|importer| vec![importer.into()]);
            if drawn.has_many_responses {
                export.response_type = router::ResponseType::Stream;
            }
            subjects.exports.push(export);
        }
        for drawn in shares.imports.iter().filter(|import| import.importer == account) {
            let mut import = router::Import::new(kind(drawn.kind), drawn.exporter, &drawn.remote);
            import.to = Some(drawn.local.clone());
            subjects.imports.push(import);
        }
        for drawn in shares.mappings.iter().filter(|mapping| mapping.account == account) {
            let mut mapping = router::Mapping::default();
            mapping.source.clone_from(&drawn.from);
            mapping
                .destinations
                .push(router::Destination::new(drawn.to.replace('*', "{{wildcard(1)}}")));
            subjects.mappings.push(mapping);
        }
        accounts.insert(account.to_string(), subjects);
    }
    // As in operator mode, an import without an export is left out.
    router::Sharing::of_usable(&accounts, "$SYS").0
}

/// Each connection has a user of its own, whose name is the connection's number.
fn user(name: usize, peer: &Peer, permissions: &Permissions) -> Arc<router::User> {
    let mut user = router::User::default();
    user.name = name.to_string();
    user.account = peer.account.into();
    user.is_internal = peer.role == Role::Internal;
    user.is_auth_user = peer.role == Role::AuthUser;
    user.expires = peer.expires.map(|ticks| Time::ZERO + Duration::from_millis(ticks));
    user.permissions.publish.allow.clone_from(&permissions.publish.allow);
    user.permissions.publish.deny.clone_from(&permissions.publish.deny);
    user.permissions.subscribe.allow.clone_from(&permissions.subscribe.allow);
    user.permissions.subscribe.deny.clone_from(&permissions.subscribe.deny);
    user.permissions.responses =
        permissions.allows_responses.then_some((1, Duration::from_mins(1)));
    Arc::new(user)
}

fn take_output(router: &mut Router, id: ConnectionId) -> Vec<u8> {
    let output = router.take_output(id);
    if !output.is_empty() {
        router.written(id, output.len());
    }
    output
}

fn text(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).expect("the test sends only text")
}

fn message(subject: &str, reply: &str, payload: &str) -> ClientMessage {
    let [subject, reply, payload] = [subject, reply, payload].map(|part| part.to_owned().into());
    ClientMessage { subject, reply, payload, ..ClientMessage::default() }
}

impl Cluster {
    pub(crate) fn new(seed: u64, config: &Config) -> Self {
        let now = Time::ZERO;
        let mut routers = Vec::new();
        let mut routes = BTreeMap::new();
        for server in 0..SERVERS {
            let own_seed = seed.wrapping_mul(SERVERS as u64).wrapping_add(server as u64);
            let mut router =
                Router::new(identity(config, server), router::Limits::default(), own_seed);
            router.set_sharing(&sharing(config));
            for other in (0..SERVERS).filter(|other| *other != server) {
                routes.insert([server, other], router.add_route(now, &format!("n{other}")));
            }
            routers.push(router);
        }
        let mut cluster =
            Self { config: config.clone(), now, routers, routes, sockets: Vec::new() };
        for stream in 0..config.streams.len() {
            cluster.set_subscribed(stream, true);
        }
        cluster
    }

    pub(crate) fn is_connected(&self, connection: usize) -> bool {
        self.sockets[connection].id.is_some()
    }

    pub(crate) fn perform(&mut self, number: usize, step: &Step) -> Vec<Arrival> {
        // A request with a bare number could be a pull.
        let payload = &format!("#{number}");
        match *step {
            Step::Connect(ref peer) => self.connect(peer),
            Step::Disconnect(connection) => {
                let Socket { peer, id, .. } = &mut self.sockets[connection];
                self.routers[peer.server].remove(id.take().expect("it is connected"));
            }
            Step::Publish(ref publish) => self.publish(publish, payload),
            Step::Reload(ref reload) => self.reload(reload),
            Step::Admit(server) => self.admit(server),
            Step::Tick => {
                self.now = self.now + Duration::from_millis(1);
                for router in &mut self.routers {
                    router.expire(self.now);
                }
            }
            Step::Hold(stream) => {
                let subjects = self.config.streams[stream].subjects.iter();
                let subjects = subjects.map(|subject| subject.clone().into()).collect();
                self.command(stream, ClientCommand::Hold { name: stream.to_string(), subjects });
            }
            Step::Reroute { stream, ref to } => {
                self.command(stream, ClientCommand::Reroute(message(to, "", payload)));
            }
            Step::Release { stream, leader } => {
                self.set_subscribed(stream, false);
                self.config.streams[stream].leader = leader;
                self.set_subscribed(stream, true);
                self.command(stream, ClientCommand::Release(stream.to_string()));
            }
        }
        self.settle();
        let mut arrivals = self.read_sockets();
        arrivals.extend(self.read_nodes());
        arrivals
    }

    fn settle(&mut self) {
        let mut is_busy = true;
        while std::mem::take(&mut is_busy) {
            for (&[from, to], &id) in &self.routes {
                let output = take_output(&mut self.routers[from], id);
                if !output.is_empty() {
                    self.routers[to].receive(self.now, self.routes[&[to, from]], &output);
                    is_busy = true;
                }
            }
        }
    }

    fn connect(&mut self, peer: &Peer) {
        let now = self.now;
        let router = &mut self.routers[peer.server];
        let user = user(self.sockets.len(), peer, &peer.permissions);
        let log_in = |router: &mut Router, id, connect: &str| {
            router.receive(now, id, connect.as_bytes());
            assert!(router.take_login(id).is_some(), "the router asks for no login");
            router.admit(now, id, Some(Arc::clone(&user)));
            id
        };
        let id = match &peer.leaf {
            None if peer.role == Role::Internal => router.accept_as(now, Arc::clone(&user)),
            None => {
                let id = router.accept(now, None, String::new());
                log_in(router, id, wire::CLIENT_CONNECT)
            }
            Some(leaf) if leaf.is_dialled => {
                let greeting =
                    router::Greeting::parse(wire::greeting(leaf).as_bytes()).expect("it is valid");
                let mut remote = router::Remote::default();
                remote.is_hub = !leaf.is_hub;
                remote.isolates = leaf.is_isolated;
                remote.deny_imports.clone_from(&leaf.deny_incoming);
                remote.deny_exports.clone_from(&leaf.deny_outgoing);
                let id = router.connect_leaf(now, None, greeting, remote, Arc::clone(&user));
                router.receive(now, id, wire::CONFIRMATION.as_bytes());
                id
            }
            Some(leaf) => {
                let id = router.accept_leaf(now, None, String::new(), false);
                log_in(router, id, &wire::leaf_connect(leaf))
            }
        };
        router.receive(now, id, wire::subscriptions(peer).as_bytes());
        self.sockets.push(Socket { peer: peer.clone(), id: Some(id), user: Some(user) });
    }

    fn publish(&mut self, publish: &Publish, payload: &str) {
        let Publish { sender, to, reply, stored, .. } = publish;
        match (*sender, stored) {
            (Sender::Connection(connection), _) => {
                let Socket { peer, id, .. } = &self.sockets[connection];
                let input = wire::publish(peer, publish, payload);
                self.routers[peer.server].receive(
                    self.now,
                    id.expect("it is connected"),
                    input.as_bytes(),
                );
            }
            (Sender::JetStream(stream), Some(stored)) => {
                let message = message(stored, reply, payload);
                self.command(
                    stream,
                    ClientCommand::Deliver { to: to.clone().into(), queue: "".into(), message },
                );
            }
            (Sender::JetStream(stream), None) => {
                self.command(stream, ClientCommand::Publish(message(to, reply, payload)));
            }
        }
    }

    fn reload(&mut self, reload: &Reload) {
        self.config.shares = reload.shares.clone();
        for (connection, permissions) in &reload.users {
            let socket = &mut self.sockets[*connection];
            socket.user = permissions
                .as_ref()
                .map(|permissions| user(*connection, &socket.peer, permissions));
        }
        let sharing = sharing(&self.config);
        let is_unchanged =
            |_: &str, name: &str| !reload.users.iter().any(|(user, _)| user.to_string() == name);
        for router in &mut self.routers {
            if let Some(account) = reload.only {
                router.set_sharing(&sharing);
                router.recheck(&[account.into()], is_unchanged);
            } else {
                router.reconfigure(
                    router.identity().clone(),
                    router.limits().clone(),
                    is_unchanged,
                );
                router.set_sharing(&sharing);
            }
        }
    }

    fn admit(&mut self, server: usize) {
        let router = &mut self.routers[server];
        for socket in self.sockets.iter().filter(|socket| socket.peer.server == server) {
            if let Some(id) = socket.id
                && router.take_login(id).is_some()
            {
                router.admit(self.now, id, socket.user.clone());
            }
        }
    }

    /// The number by which a server's node knows an account.
    fn number_of(&self, server: usize, account: Account) -> u32 {
        let position =
            self.routers[server].identity().accounts.iter().position(|name| name == account);
        1 + position.expect("the account has JetStream") as u32
    }

    /// Performs a command of a stream's leader.
    fn command(&mut self, stream: usize, command: ClientCommand) {
        let Stream { account, leader, .. } = self.config.streams[stream];
        let command = ClientCommand::ForAccount(self.number_of(leader, account), Box::new(command));
        self.routers[leader].perform(self.now, &command);
        self.settle();
    }

    fn set_subscribed(&mut self, stream: usize, is_subscribed: bool) {
        for subject in self.config.streams[stream].subjects.clone() {
            let subject = subject.into();
            let command = match is_subscribed {
                true => ClientCommand::Subscribe { subject, queue: "".into() },
                false => ClientCommand::Unsubscribe { subject, queue: "".into() },
            };
            self.command(stream, command);
        }
    }

    fn read_sockets(&mut self) -> Vec<Arrival> {
        let mut arrivals = Vec::new();
        for (connection, socket) in self.sockets.iter_mut().enumerate() {
            let Some(id) = socket.id else { continue };
            let router = &mut self.routers[socket.peer.server];
            arrivals.extend(wire::arrivals(
                connection,
                &socket.peer,
                text(&take_output(router, id)),
            ));
            if router.connection(id).is_some_and(|connection| connection.closed().is_some()) {
                router.remove(id);
                socket.id = None;
            }
        }
        self.settle();
        arrivals
    }

    fn read_nodes(&mut self) -> Vec<Arrival> {
        let mut arrivals = Vec::new();
        for server in 0..SERVERS {
            for &account in &self.config.with_jetstream {
                let number = self.number_of(server, account);
                while let Some(event) = self.routers[server].node_event(number) {
                    let ClientEvent::Message(message) = event else { continue };
                    let [to, reply, header, payload] =
                        [&message.subject, &message.reply, &message.header, &message.payload]
                            .map(|part| text(part));
                    let stream = self.config.streams.iter().position(|stream| {
                        stream.account == account
                            && stream.leader == server
                            && any_covers(&stream.subjects, to)
                    });
                    let receiver =
                        stream.map_or(Receiver::Node { server, account }, Receiver::Stream);
                    if !wire::is_from_server(header, payload) {
                        arrivals.push(wire::routed(receiver, to, reply, payload));
                    }
                }
            }
        }
        arrivals
    }
}
