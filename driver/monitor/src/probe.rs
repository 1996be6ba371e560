//! The monitor's requests to the event loop, and the state that the loop copies in response.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jetwake::internals::health::Checkup;
use jetwake::internals::names::{Kind, Names};
use jetwake::node::{ClientCounters, Node};
use jetwake::status::MemoryUse;
use jetwake::{GroupId, Time};
use jetwake_net::internals::{Counters, Drops, Transport};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::commits::Commits;
use crate::jetstream::JetStreamSample;
use crate::latency::Latencies;
use crate::status::report::Placed;

/// Maximum replicas or assignments that one probe describes.
pub(crate) const STEP: usize = 32;

/// A request to the event loop, and the channel for its result.
pub type Probe = (Purpose, oneshot::Sender<Sample>);

/// The work that a probe needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Check whether new clients should come to this server.
    Readiness,
    /// Check the health of the groups.
    Health,
    /// Also get the infos of the groups that have metrics.
    Metrics,
    /// Describe one step of the replicas.
    Replicas {
        /// The first group.
        from: GroupId,
        /// The groups whose infos are needed.
        infos: Infos,
    },
    /// Describe one step of the meta group's assignments.
    Assignments {
        /// The number of streams and consumers to skip.
        from: usize,
    },
    /// Hand over the leadership of every group that has another member.
    StepDown,
    /// Make the server unfit until it stops.
    LameDuck,
}

/// A choice of groups. Each includes the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Infos {
    /// The meta group.
    Meta,
    /// All but the consumers.
    Streams,
    /// Every group.
    All,
}

/// The state of a node between two iterations of its event loop.
#[derive(Debug, Default)]
pub struct Sample {
    /// The groups whose infos the probe needs. The loop fills in their answers to `Request::Info`.
    pub infos: BTreeMap<GroupId, bytes::Bytes>,
    /// The requests of clients that wait for their answer. The loop fills it in.
    pub open_requests: usize,
    /// The health of the server and its groups.
    pub health: Checkup,
    /// The time that the loop took to check the health.
    pub(crate) cost: Duration,
    pub(crate) commits: BTreeMap<GroupId, Latencies>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) drops: Arc<Drops>,
    pub(crate) catchup_bytes: u64,
    pub(crate) memory: MemoryUse,
    pub(crate) certificate_expires: Option<Time>,
    /// Whether the connection for NATS clients is up; `None` if the node has none.
    pub(crate) nats_connected: Option<bool>,
    pub(crate) nats: ClientCounters,
    pub(crate) nats_backlog: u64,
    pub(crate) jetstream: JetStreamSample,
    pub(crate) placed: Vec<Placed>,
}

impl Sample {
    /// Copies what a probe needs.
    pub fn new(
        purpose: Purpose,
        now: Time,
        node: &Node,
        names: &Names,
        transport: &Transport,
        commits: &Commits,
    ) -> Self {
        if purpose == Purpose::Readiness {
            return Self { health: Checkup::without_groups(node), ..Self::default() };
        }
        if let Purpose::Assignments { from } = purpose {
            return Self { placed: Placed::step(node, names, now, from), ..Self::default() };
        }
        if let Purpose::Replicas { from, infos } = purpose {
            let jetstream =
                JetStreamSample::step(node, names, now, from, transport.account_names());
            let shown = jetstream.replicas.iter().filter(|it| match it.kind {
                Kind::Meta => true,
                Kind::Consumer => infos == Infos::All,
                _ => infos >= Infos::Streams,
            });
            let infos = shown.map(|it| (it.id, Default::default())).collect();
            let memory =
                if from == GroupId(0) { MemoryUse::of(node) } else { MemoryUse::default() };
            return Self { infos, jetstream, memory, ..Self::default() };
        }
        let began = Instant::now();
        let mut sample = Self {
            health: Checkup::new(node, names, now),
            cost: began.elapsed(),
            counters: Arc::clone(transport.counters()),
            drops: Arc::clone(transport.drops()),
            certificate_expires: transport.certificate_expires(),
            catchup_bytes: node.catchup_bytes(),
            memory: MemoryUse::of(node),
            nats_connected: transport.client_options().and(node.clients_connected()),
            nats: node.client_counters().clone(),
            nats_backlog: node.client_backlog(),
            ..Self::default()
        };
        let problems = &mut sample.health.problems;
        problems.splice(..0, transport.nats_problem().into_iter().chain(transport.nats_warnings()));
        if purpose == Purpose::Metrics {
            for id in sample.health.groups.iter().filter(|it| it.has_metrics).map(|it| it.id) {
                sample.infos.entry(id).or_default();
                sample.commits.extend(commits.groups.get(&id).map(|it| (id, it.clone())));
            }
        }
        sample
    }
}
