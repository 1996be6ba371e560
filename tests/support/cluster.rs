//! The event loop of the tests that run whole nodes: simulated time, a [`MemoryDisk`] for each
//! node, and a network that delivers to subscribers.
//!
//! Every event arrives at once and in order, unless the test's [`Hooks`] delay or drop it. A
//! command that breaks the disk's contract fails the test.

#![allow(dead_code, reason = "each test binary uses a part")]

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Deref, DerefMut};

use jetwake::Setup;
use jetwake::command::{Answer, Command, Destination};
use jetwake::config::{Config, GroupConfig, GroupKind};
use jetwake::event::{Event, Opened, RecoveryStatus, Request};
use jetwake::ids::{GroupId, GroupName, PeerId, RequestId};
use jetwake::memory::MemoryDisk;
use jetwake::node::Node;
use jetwake::time::{Duration, Time};
use jetwake_sim::internals::network::Subscriptions;

/// The points at which a test observes or changes a [`Cluster`].
pub(crate) trait Hooks: Sized {
    /// Whether a node handles all ready events and its deadline before it is polled, as under a
    /// real driver. Otherwise it is polled after each event.
    const BATCHES: bool = false;

    /// Runs before a node is polled.
    fn before_poll(_: &mut Cluster<Self>, _at: usize) {}

    /// Sees each command first, and returns it if the cluster is to perform it.
    fn intercept(_: &mut Cluster<Self>, _at: usize, command: Command) -> Option<Command> {
        Some(command)
    }

    /// Performs a command that concerns neither the disk nor the network, and is no answer.
    fn perform(_: &mut Cluster<Self>, _at: usize, _: Command) {}

    /// Queues a message, or an event from a node's own disk.
    fn route(cluster: &mut Cluster<Self>, _from: usize, to: usize, event: Event) {
        cluster.queue(to, event);
    }
}

impl Hooks for () {}

/// A node, if it runs, and what outlives it.
pub(crate) struct Server {
    pub(crate) config: Config,
    /// The setup of its next node, by default the program's.
    pub(crate) setup: Setup,
    /// The shards of its next node. `JETWAKE_THREADS` sets the default.
    pub(crate) shards: usize,
    pub(crate) peer: PeerId,
    pub(crate) node: Option<Node>,
    pub(crate) disk: MemoryDisk,
    subscriptions: Subscriptions,
}

/// The servers `n1`, `n2` and so on, which tests address by their index. It dereferences to its hooks.
pub(crate) struct Cluster<H> {
    pub(crate) now: Time,
    pub(crate) servers: Vec<Server>,
    pub(crate) answers: BTreeMap<RequestId, Answer>,
    /// The most visits, and the most removals, of one event and its commands.
    pub(crate) most_work: (usize, usize),
    ready: VecDeque<(usize, Event)>,
    delayed: BTreeMap<Time, Vec<(usize, Event)>>,
    last_request: RequestId,
    hooks: H,
}

impl<H> Deref for Cluster<H> {
    type Target = H;

    fn deref(&self) -> &H {
        &self.hooks
    }
}

impl<H> DerefMut for Cluster<H> {
    fn deref_mut(&mut self) -> &mut H {
        &mut self.hooks
    }
}

/// The name of the server with this index.
pub(crate) fn server_name(at: usize) -> String {
    format!("n{}", at + 1)
}

impl<H: Hooks + Default> Cluster<H> {
    /// Creates stopped servers that are all members of these groups.
    pub(crate) fn stopped(
        count: usize,
        groups: impl IntoIterator<Item = (String, GroupKind)>,
    ) -> Self {
        let members: Vec<_> = (0..count).map(server_name).collect();
        let group = |(name, kind): (String, GroupKind)| {
            let name = GroupName::new(name).expect("a valid name");
            GroupConfig { name, members: members.clone(), kind }
        };
        let groups: Vec<_> = groups.into_iter().map(group).collect();
        let server = |(seed, name): (u64, &String)| {
            let (domain, limits, timers) = Default::default();
            let groups = groups.clone();
            Server {
                config: Config { name: name.clone(), domain, seed, limits, timers, groups },
                setup: Setup::default(),
                shards: std::env::var("JETWAKE_THREADS")
                    .map_or(1, |it| it.parse().expect("a number")),
                peer: PeerId::from_name(name),
                node: None,
                disk: MemoryDisk::new(),
                subscriptions: Subscriptions::default(),
            }
        };
        let servers = (1..).zip(&members).map(server).collect();
        let (answers, most_work, ready, delayed, hooks) = Default::default();
        let (now, last_request) = (Time::ZERO, RequestId::ZERO);
        Self { now, servers, answers, most_work, ready, delayed, last_request, hooks }
    }
}

impl<H: Hooks> Cluster<H> {
    pub(crate) fn count(&self) -> usize {
        self.servers.len()
    }

    pub(crate) fn peer(&self, at: usize) -> PeerId {
        self.servers[at].peer
    }

    pub(crate) fn index_of(&self, peer: PeerId) -> Option<usize> {
        self.servers.iter().position(|server| server.peer == peer)
    }

    pub(crate) fn node(&self, at: usize) -> &Node {
        self.servers[at].node.as_ref().expect("the node runs")
    }

    pub(crate) fn node_mut(&mut self, at: usize) -> &mut Node {
        self.servers[at].node.as_mut().expect("the node runs")
    }

    /// Creates a server's node. Its groups are not open yet.
    pub(crate) fn create_node(&mut self, at: usize) {
        let server = &mut self.servers[at];
        server.setup.sharding.count = server.shards;
        let node = Node::start(self.now, server.config.clone(), &server.setup);
        server.node = Some(node.expect("a valid configuration"));
    }

    /// Opens a new node's groups with the contents of its disk.
    pub(crate) fn open_disk(&mut self, at: usize) {
        let server = &mut self.servers[at];
        server.disk.start(&server.config);
        self.route_disk_events(at);
    }

    /// Starts or restarts a server with an empty disk, and reports that the disk has lost nothing.
    pub(crate) fn start_empty(&mut self, at: usize) {
        self.kill(at);
        self.create_node(at);
        let Server { config, disk, .. } = &mut self.servers[at];
        *disk = MemoryDisk::new();
        self.ready.push_back((at, Event::Generations(disk.generations())));
        for (group, config) in (0..).map(GroupId).zip(&config.groups) {
            disk.open(group, &config.name);
            let disk = Opened { standing: RecoveryStatus::Whole, ..Opened::default() };
            self.ready.push_back((at, Event::Opened { group, disk }));
        }
    }

    /// Drops a node and the events on their way to it. Its disk stays.
    pub(crate) fn kill(&mut self, at: usize) {
        let server = &mut self.servers[at];
        (server.node, server.subscriptions) = Default::default();
        self.ready.retain(|(to, _)| *to != at);
        self.delayed.values_mut().for_each(|events| events.retain(|(to, _)| *to != at));
    }

    /// Queues an event for the next [`run`](Self::run).
    pub(crate) fn queue(&mut self, at: usize, event: Event) {
        self.ready.push_back((at, event));
    }

    pub(crate) fn queue_after(&mut self, delay: Duration, at: usize, event: Event) {
        self.delayed.entry(self.now + delay).or_default().push((at, event));
    }

    pub(crate) fn next_request(&mut self) -> RequestId {
        self.last_request = self.last_request.next();
        self.last_request
    }

    pub(crate) fn queue_request(
        &mut self,
        at: usize,
        group: GroupId,
        request: Request,
    ) -> RequestId {
        let id = self.next_request();
        self.queue(at, Event::Request { id, group, request });
        id
    }

    /// Passes a request to a node, without letting time pass.
    pub(crate) fn ask(&mut self, at: usize, group: GroupId, request: Request) -> RequestId {
        let id = self.queue_request(at, group, request);
        self.run();
        id
    }

    /// Passes an event to a node, without letting time pass.
    pub(crate) fn handle(&mut self, at: usize, event: Event) {
        self.queue(at, event);
        self.run();
    }

    /// Handles the ready events and all that follow from them at once.
    pub(crate) fn run(&mut self) {
        while let Some((at, event)) = self.ready.pop_front() {
            let Some(node) = &mut self.servers[at].node else { continue };
            let before = node.work();
            node.handle(self.now, event);
            if H::BATCHES {
                let (batch, others) = self.ready.drain(..).partition(|(to, _)| *to == at);
                self.ready = others;
                batch.into_iter().for_each(|(_, event)| node.handle(self.now, event));
                node.handle(self.now, Event::DeadlineReached);
            }
            self.poll(at);
            let work = self.servers[at].node.as_ref().map_or(before, Node::work).since(before);
            let (visited, removed) = self.most_work;
            self.most_work = (visited.max(work.visited), removed.max(work.removed));
        }
    }

    /// Performs a node's commands.
    pub(crate) fn poll(&mut self, at: usize) {
        H::before_poll(self, at);
        while let Some(command) = self.servers[at].node.as_mut().and_then(Node::poll) {
            let command = H::intercept(self, at, command);
            match command.and_then(|command| self.servers[at].disk.perform(command)) {
                Some(command) => self.perform(at, command),
                None => self.route_disk_events(at),
            }
        }
    }

    fn route_disk_events(&mut self, at: usize) {
        while let Some(event) = self.servers[at].disk.poll() {
            if let Event::WriteFailed { failure, .. }
            | Event::StoreFailed { failure, .. }
            | Event::LoadFailed { failure, .. } = &event
            {
                panic!("{} breaks the disk's contract: {failure:?}", server_name(at));
            }
            H::route(self, at, at, event);
        }
    }

    fn perform(&mut self, at: usize, command: Command) {
        let Server { subscriptions, peer, .. } = &mut self.servers[at];
        match command {
            Command::Subscribe(subject) => subscriptions.add(&subject).expect("a new subject"),
            Command::Unsubscribe(subject) => subscriptions.remove(&subject).expect("a known one"),
            Command::Send { to, subject, reply, payload } => {
                let from = Some(*peer);
                for other in 0..self.count() {
                    let addressed = match &to {
                        Destination::Peers(peers) => peers.contains(&self.peer(other)),
                        Destination::Subscribers => other != at,
                    };
                    if addressed && self.servers[other].subscriptions.hear(&subject) {
                        let (subject, reply, payload) =
                            (subject.clone(), reply.clone(), payload.clone());
                        let message = Event::Received { from, subject, reply, payload };
                        H::route(self, at, other, message);
                    }
                }
            }
            Command::Answer { id, answer } => {
                assert!(self.answers.insert(id, answer).is_none(), "{id} is answered twice");
            }
            other => H::perform(self, at, other),
        }
    }

    /// Lets time pass. Delayed events arrive, and each node is woken at its deadlines.
    pub(crate) fn wait(&mut self, duration: Duration) {
        let end = self.now + duration;
        loop {
            self.run();
            let deadline =
                |at: usize| Some((self.servers[at].node.as_ref()?.deadline()?.0, Some(at)));
            let arrival = self.delayed.keys().next().map(|time| (*time, None));
            let next = (0..self.count()).filter_map(deadline).chain(arrival).min();
            let Some((time, woken)) = next.filter(|(time, _)| *time <= end) else { break };
            self.now = self.now.max(time);
            match woken {
                Some(at) => self.queue(at, Event::DeadlineReached),
                None => self.ready.extend(self.delayed.remove(&time).into_iter().flatten()),
            }
        }
        self.now = end;
    }

    /// Lets time pass until a condition holds, and returns false if that takes longer than `limit`.
    pub(crate) fn wait_within(&mut self, limit: Duration, holds: impl Fn(&Self) -> bool) -> bool {
        let end = self.now + limit;
        while self.now < end {
            self.run();
            if holds(self) {
                return true;
            }
            self.wait(Duration::from_millis(100));
        }
        false
    }
}
