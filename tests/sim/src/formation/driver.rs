//! Does for a simulated server what the program's transport and event loop do.

use std::collections::BTreeMap;

use jetwake::command::{Command, Destination};
use jetwake::config::{Config, GroupKind, MetaConfig};
use jetwake::event::Event;
use jetwake::ids::{PeerId, RequestId};
use jetwake::internals::formation::{CONNECT_TIMEOUT, Card, Formation, Roster, TICK};
use jetwake::node::Node;
use jetwake::time::Duration;

use super::{META, Shape, World};
use crate::{Machine, Setup};

pub(super) struct Process {
    pub(super) node: Node,
    pub(super) formation: Formation,
    peers: BTreeMap<String, String>,
    servers: Vec<String>,
    /// The connected servers, and their processes.
    links: BTreeMap<usize, Option<u64>>,
}

/// An input for one process.
pub(super) struct Delivery {
    to: usize,
    process: Option<u64>,
    input: Input,
}

enum Input {
    Tick,
    Event(Box<Event>),
    /// The process's call reaches its address.
    Call(String),
    Response(String, Result<Vec<Result<Card, String>>, String>),
    Stored(Roster),
}

impl World {
    fn config(&mut self, at: usize, members: Vec<String>) -> Config {
        let (unique_tag, consumers) = Default::default();
        let meta = MetaConfig { cluster: "C".into(), unique_tag, max_ha_assets: 0, consumers };
        let mut config =
            Setup::of(1, vec![GroupKind::Meta(meta)]).config(Machine(0), self.dice.bits());
        (config.name, config.groups[0].members) = (self.servers[at].name.clone(), members);
        config
    }

    fn node(&self, config: Config) -> Node {
        Node::start(self.now, config, &jetwake::Setup::default()).expect("the defaults are valid")
    }

    /// Leaves the disk of a server that has run without routes.
    pub(super) fn run_alone(&mut self, at: usize) {
        let config = self.config(at, vec![self.servers[at].name.clone()]);
        let (mut node, disk) = (self.node(config), &mut self.servers[at].disk);
        disk.start(node.config());
        for _ in 0..100 {
            self.now = self.now + TICK;
            node.handle(self.now, disk.poll().unwrap_or(Event::DeadlineReached));
            std::iter::from_fn(|| node.poll()).for_each(|command| _ = disk.perform(command));
        }
    }

    pub(super) fn start(&mut self, at: usize) {
        if self.servers[at].process.is_some() {
            return;
        }
        let (config, routes) = (self.config(at, Vec::new()), self.routes(at));
        let (mut node, server) = (self.node(config), &mut self.servers[at]);
        server.disk.restart();
        node.handle(self.now, Event::Generations(server.disk.generations()));
        let disk = server.disk.open(META, &node.config().groups[0].name);
        let (name, address) = (server.name.clone(), server.address.clone());
        let own = Card { name, address, process: self.dice.bits(), ..Card::default() };
        let roster = server.roster.as_deref().and_then(Roster::decode);
        if self.shape == Shape::Seeds(1) && at == 0 && roster.is_none() {
            self.seed_is_uninformed = true;
        }
        let mut formation = Formation::with_disk(own, roster, disk, Vec::new());
        formation.set_routes(routes);
        #[cfg(feature = "canaries")]
        {
            formation.canary = self.canary;
        }
        let (peers, servers, links) = Default::default();
        server.process = Some(Process { node, formation, peers, servers, links });
        self.step(at);
        self.deliver(at, Duration::ZERO, Input::Tick);
    }

    fn process(&self, at: usize) -> Option<u64> {
        Some(self.servers[at].process.as_ref()?.formation.card().process)
    }

    fn deliver(&mut self, to: usize, after: Duration, input: Input) {
        self.agenda.put(self.now + after, Delivery { to, process: self.process(to), input });
    }

    fn delay(&mut self) -> Duration {
        let longest = Duration::from_millis(1 << self.dice.below(9));
        self.dice.duration(&(Duration::ZERO..longest))
    }

    fn is_cut(&self, from: usize, to: usize) -> bool {
        from != to && (self.servers[from].is_cut_off || self.servers[to].is_cut_off)
    }

    pub(super) fn advance(&mut self, by: Duration) -> Result<(), String> {
        let end = self.now + by;
        while self.agenda.next_at().is_some_and(|at| at <= end)
            && let Some((now, Delivery { to, process, input })) = self.agenda.take()
        {
            self.now = now;
            if process.is_some() && self.process(to) == process {
                self.take(to, input);
                self.check(to)?;
            }
        }
        self.now = end;
        Ok(())
    }

    fn take(&mut self, at: usize, input: Input) {
        let server = &mut self.servers[at];
        let Some(Process { formation, .. }) = &mut server.process else { return };
        match input {
            Input::Event(event) => return self.handle(at, *event),
            Input::Tick => {
                self.deliver(at, TICK, Input::Tick);
                self.connect(at);
                self.handle(at, Event::DeadlineReached);
                return self.follow(at);
            }
            Input::Call(address) => {
                let card = formation.card().clone();
                return self.call(at, &card, address);
            }
            Input::Response(address, result) => formation.called(self.now, &address, result),
            Input::Stored(roster) => {
                server.roster = Some(roster.encode());
                formation.stored(self.now, Ok(roster));
            }
        }
        self.step(at);
    }

    fn call(&mut self, from: usize, card: &Card, address: String) {
        let (called, mut delay) = (self.resolve(&address), self.delay());
        let mut responses = Vec::new();
        for &to in &called {
            if self.is_cut(from, to) {
                delay = CONNECT_TIMEOUT;
            } else if let Some(process) = &mut self.servers[to].process {
                let greeted = process.formation.greet(self.now, card.clone());
                // A founder shows its identity only once it is stored.
                if to == 0 && card.has_data && process.formation.identity() == self.identity {
                    self.seed_is_uninformed = false;
                }
                self.step(to);
                let own = self.servers[to].process.as_ref().map(|it| it.formation.card().clone());
                responses.extend(own.map(|own| greeted.map(|()| own)));
            }
        }
        let is_complete = !called.is_empty() && responses.len() == called.len();
        let result = is_complete.then_some(responses).ok_or_else(|| "no response".into());
        self.deliver(from, delay, Input::Response(address, result));
    }

    fn step(&mut self, at: usize) {
        let Some(process) = &mut self.servers[at].process else { return };
        let step = process.formation.step(self.now);
        process.peers = step.peers;
        if std::mem::replace(&mut process.servers, step.servers.clone()) != step.servers {
            process.node.handle(self.now, Event::ServersNamed(step.servers));
        }
        for input in step.calls.into_iter().map(Input::Call).chain(step.store.map(Input::Stored)) {
            let delay = self.delay();
            self.deliver(at, delay, input);
        }
    }

    fn follow(&mut self, at: usize) {
        let Some(Process { node, formation, .. }) = &mut self.servers[at].process else { return };
        let events = formation.follow(self.now, node, RequestId::MAX);
        self.step(at);
        events.into_iter().for_each(|event| self.handle(at, event));
    }

    /// Opens and closes connections: one needs the right address, and the peer's consent.
    fn connect(&mut self, from: usize) {
        for to in 0..self.servers.len() {
            if self.now < self.servers[to].noticed {
                continue;
            }
            let address = |of: usize, at: usize| {
                self.servers[at].process.as_ref()?.peers.get(&self.servers[of].name)
            };
            let is_open = !self.is_cut(from, to)
                && address(to, from).is_some_and(|it| self.resolve(it) == [to])
                && address(from, to).is_some();
            let (link, peer) =
                (self.process(to).filter(|_| is_open), PeerId::from_name(&self.servers[to].name));
            let Some(process) = &mut self.servers[from].process else { return };
            let before = process.links.insert(to, link).flatten();
            let changes =
                [(before, false, Event::Disconnected(peer)), (link, true, Event::Connected(peer))];
            for (_, is_connected, event) in
                changes.into_iter().filter(|it| it.0.is_some() && before != link)
            {
                process.formation.set_connected(peer, is_connected);
                process.node.handle(self.now, event);
            }
        }
    }

    pub(super) fn handle(&mut self, at: usize, event: Event) {
        let server = &mut self.servers[at];
        let Some(Process { node, links, .. }) = &mut server.process else { return };
        let (applied, mut others, mut next) = (node.applied(META), Vec::new(), Some(event));
        while let Some(event) = next {
            node.handle(self.now, event);
            others.extend(
                std::iter::from_fn(|| node.poll()).filter_map(|it| server.disk.perform(it)),
            );
            next = server.disk.poll();
        }
        let (from, has_applied) =
            (Some(PeerId::from_name(&server.name)), node.applied(META) != applied);
        for (other, process) in links.clone() {
            let peer = PeerId::from_name(&self.servers[other].name);
            for command in others.iter().filter(|_| process.is_some()) {
                if let Command::Send { to, subject, reply, payload } = command.clone()
                    && !matches!(to, Destination::Peers(peers) if !peers.contains(&peer))
                    && !self.is_cut(at, other)
                {
                    let input =
                        Input::Event(Event::Received { from, subject, reply, payload }.into());
                    self.agenda.put(
                        self.now + Duration::from_millis(2),
                        Delivery { to: other, process, input },
                    );
                }
            }
        }
        if has_applied {
            self.follow(at);
        }
    }
}
