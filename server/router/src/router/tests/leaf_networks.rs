//! Random subscriptions, messages and reconnects in a tree of clusters that leaf connections join.

use std::sync::Arc;

use jetwake::internals::Random;

use super::{At, Mesh, NOW};
use crate::{Greeting, Identity, Limits, Remote, Router, User};

/// The cluster of each router, and the cluster that it dials.
const SERVERS: [(&str, Option<&str>); 8] = [
    ("hub", None),
    ("hub", None),
    ("hub", None),
    ("east", Some("hub")),
    ("east", Some("hub")),
    ("west", Some("hub")),
    ("west", Some("hub")),
    ("shop", Some("east")),
];
const KEYS: [&str; 4] = ["a", "*", "a g", "* g"];

struct Network {
    mesh: Mesh,
    random: Random,
    /// Each router's connection to its hub.
    links: [Option<[At; 2]>; SERVERS.len()],
}

impl Network {
    fn new(seed: u64) -> Self {
        let router = |at: usize| {
            let mut identity = Identity { id: format!("id{at}"), ..Identity::default() };
            identity.leaves.cluster = SERVERS[at].0.into();
            Router::new(identity, Limits::default(), seed * 100 + at as u64)
        };
        let mesh = Mesh { routers: (0..SERVERS.len()).map(router).collect(), routes: Vec::new() };
        let mut this = Self { mesh, random: Random::new(seed), links: [None; SERVERS.len()] };
        for (one, (cluster, _)) in SERVERS.iter().enumerate() {
            for other in (0..one).filter(|other| SERVERS[*other].0 == *cluster) {
                this.mesh.link(one, other);
            }
            this.dial(one);
        }
        this
    }

    /// Gives a router a new connection to some server of its hub.
    fn dial(&mut self, at: usize) {
        let hubs =
            Vec::from_iter((0..SERVERS.len()).filter(|hub| Some(SERVERS[*hub].0) == SERVERS[at].1));
        if hubs.is_empty() {
            return;
        }
        let (to, mesh) = (hubs[self.random.below(hubs.len())], &mut self.mesh);
        if let Some(ends) = self.links[at] {
            mesh.routes.retain(|link| *link != ends);
            ends.into_iter().for_each(|(router, id)| drop(mesh.routers[router].remove(id)));
        }
        let accepted = (to, mesh.routers[to].accept_leaf(NOW, None, String::new(), false));
        let greeting = Greeting::parse(&mesh.take(accepted)).unwrap();
        let dialled =
            mesh.routers[at].connect_leaf(NOW, None, greeting, Remote::default(), Arc::default());
        let ends = [(at, dialled), accepted];
        mesh.routes.push(ends);
        self.links[at] = Some(ends);
        mesh.settle();
        mesh.admit(accepted, Some(&User::default()));
        mesh.settle();
    }
}

#[test]
fn each_subscriber_and_each_queue_group_gets_one_copy_and_no_interest_stays() {
    for seed in 0..30 {
        let mut network = Network::new(seed);
        let clients = Vec::from_iter((0..SERVERS.len()).map(|at| network.mesh.client(at, "")));
        let mut open = [[false; KEYS.len()]; SERVERS.len()];
        for _ in 0..60 {
            let (at, key) = (network.random.below(SERVERS.len()), network.random.below(KEYS.len()));
            match network.random.below(10) {
                0 => network.dial(at),
                1 if at == 1 || at == 4 => network.mesh.link(at, at - 1),
                2..6 => {
                    open[at][key] = !open[at][key];
                    let verb =
                        if open[at][key] { format!("SUB {}", KEYS[key]) } else { "UNSUB".into() };
                    network.mesh.say(clients[at], &format!("{verb} {key}|"));
                }
                _ => {
                    let own = network.mesh.say(clients[at], "PUB a 0||");
                    let mut inputs =
                        Vec::from_iter(clients.iter().map(|client| network.mesh.read(*client)));
                    inputs[at] = own;
                    check(seed, at, &open, &inputs);
                }
            }
        }
        for client in &clients {
            network.mesh.say(*client, "UNSUB 0|UNSUB 1|UNSUB 2|UNSUB 3|");
        }
        for router in &network.mesh.routers {
            let left = router
                .table
                .entries
                .iter()
                .filter(|(_, entry)| !entry.key.subject.starts_with(b"$LDS."));
            assert_eq!(left.count(), 0, "seed {seed}");
        }
        assert!(
            network.links.iter().flatten().flatten().all(|end| network.mesh.closed(*end).is_none())
        );
    }
}

/// Checks what each client has got of one message.
fn check(seed: u64, publisher: usize, open: &[[bool; KEYS.len()]], inputs: &[String]) {
    let copies = |at: usize, key: usize| inputs[at].matches(&format!("MSG a {key} ")).count();
    let servers = 0..SERVERS.len();
    for at in servers.clone() {
        assert_eq!(
            [0, 1].map(|key| copies(at, key)),
            [0, 1].map(|key| usize::from(open[at][key])),
            "seed {seed}"
        );
    }
    let members = Vec::from_iter(servers.clone().filter(|at| open[*at][2] || open[*at][3]));
    let served = Vec::from_iter(servers.flat_map(|at| vec![at; copies(at, 2) + copies(at, 3)]));
    assert_eq!(served.len(), members.len().min(1), "seed {seed}: from {publisher} for {members:?}");
    let is_near = |at: &usize| SERVERS[*at].0 == SERVERS[publisher].0;
    assert_eq!(served.iter().any(is_near), members.iter().any(is_near), "seed {seed}");
}
