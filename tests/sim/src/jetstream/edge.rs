//! A server without JetStream, whose clients use the cluster's across leaf connections.
//!
//! Both sides have an empty `default_js_domain`, so JetStream's subjects cross as they are.

use std::sync::Arc;

use jetwake::time::Time;
use jetwake_router::{ConnectionId, Greeting, Identity, Limits, Remote, Router};

use super::routers::NEVER;
use crate::dice::Dice;
use crate::network::Machine;

/// The edge's place among the routers. No node runs there.
pub(super) const EDGE: Machine = Machine(usize::MAX);
/// The share of runs with an edge, in parts per million.
const SHARE: u32 = 330_000;

/// The role of the edge.
#[derive(Clone, Copy, Debug)]
pub(super) enum Edge {
    /// It dials one server of the cluster at a time.
    Leaf,
    /// Each server of the cluster dials it.
    Hub,
}

/// Gives a server its settings for leaf connections. The faults decide when one ends, so no timer does.
pub(super) fn configure(identity: &mut Identity, machine: Machine) {
    let (server, cluster) =
        if machine == EDGE { ("edge".into(), "") } else { (machine.to_string(), "C") };
    let leaves = &mut identity.leaves;
    (leaves.auth_timeout, leaves.ping_interval) = (NEVER, NEVER);
    leaves.default_domains.insert("$G".into(), String::new());
    (identity.id, leaves.server_name, leaves.cluster) = (server.clone(), server, cluster.into());
}

pub(super) fn router(seed: u64) -> Router {
    let (mut identity, mut limits) = (Identity::default(), Limits::default());
    configure(&mut identity, EDGE);
    (identity.jetstream, limits.ping_interval) = (false, NEVER);
    identity.checks_logins = true;
    Router::new(identity, limits, seed)
}

/// Opens a leaf connection, up to the hub's greeting. Returns the ends of the leaf and of the hub.
fn dial(now: Time, leaf: &mut Router, hub: &mut Router) -> (ConnectionId, ConnectionId) {
    let accepted = hub.accept_leaf(now, None, String::new(), false);
    let info = hub.take_output(accepted);
    hub.written(accepted, info.len());
    let greeting = Greeting::parse(&info).expect("a hub begins with its INFO");
    (leaf.connect_leaf(now, None, greeting, Remote::default(), Arc::default()), accepted)
}

impl Edge {
    pub(super) fn draw(dice: &mut Dice) -> Option<Self> {
        dice.chance(SHARE).then(|| if dice.chance(500_000) { Self::Leaf } else { Self::Hub })
    }

    /// The machines with which the edge is to get a connection now.
    pub(super) fn missing(
        self,
        mut reachable: Vec<Machine>,
        linked: &[Machine],
        dice: &mut Dice,
    ) -> Vec<Machine> {
        reachable.retain(|machine| !linked.contains(machine));
        match self {
            Self::Hub => reachable,
            Self::Leaf if reachable.is_empty() || !linked.is_empty() => Vec::new(),
            Self::Leaf => vec![reachable[dice.place(reachable.len())]],
        }
    }

    /// Connects the edge with a server of the cluster, and returns their ends in that order.
    pub(super) fn join(
        self,
        now: Time,
        edge: &mut Router,
        server: &mut Router,
    ) -> [ConnectionId; 2] {
        match self {
            Self::Leaf => dial(now, edge, server).into(),
            Self::Hub => {
                let (dialled, accepted) = dial(now, server, edge);
                [accepted, dialled]
            }
        }
    }
}
