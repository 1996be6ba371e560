//! The monitor's requests to the event loop, and the state that the loop copies in response.

use std::collections::BTreeMap;
use std::sync::Arc;

use jetwake::node::health::Checkup;
use jetwake::node::names::{Kind, Names};
use jetwake::node::{ClientCounters, Node};
use jetwake::{GroupId, Time};
use jetwake_net::transport::{Counters, Drops, Transport};
use tokio::sync::oneshot;

use crate::Commits;
use crate::jetstream::JetStreamSample;
use crate::latency::Latencies;

/// A request to the event loop, and the channel for its result.
pub type Probe = (Purpose, oneshot::Sender<Sample>);

/// The work that a probe needs beyond the health of the groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// None.
    Health,
    /// Get the infos of the groups that have metrics.
    Metrics,
    /// Get the infos of all streams and of the meta group.
    Streams,
    /// Get those of the consumers too.
    Consumers,
    /// Hand over the leadership of every group that has another member.
    StepDown,
    /// Make the server unfit until it stops.
    LameDuck,
}

/// The state of a node between two iterations of its event loop.
#[derive(Debug, Default)]
pub struct Sample {
    /// The groups whose infos the probe needs. The loop fills in their answers to `Request::Info`.
    pub infos: BTreeMap<GroupId, bytes::Bytes>,
    /// The requests of clients that wait for their answer. The loop fills it in.
    pub open_requests: usize,
    pub(crate) health: Checkup,
    pub(crate) commits: BTreeMap<GroupId, Latencies>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) drops: Arc<Drops>,
    pub(crate) catchup_bytes: u64,
    pub(crate) certificate_expires: Option<Time>,
    /// Whether the connection for NATS clients is up; `None` if the node has none.
    pub(crate) nats_connected: Option<bool>,
    pub(crate) nats: ClientCounters,
    pub(crate) nats_backlog: u64,
    pub(crate) jetstream: JetStreamSample,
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
        let mut sample = Self {
            health: Checkup::new(node, names, now),
            counters: Arc::clone(transport.counters()),
            drops: Arc::clone(transport.drops()),
            certificate_expires: transport.certificate_expires(),
            catchup_bytes: node.catchup_bytes(),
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
        } else if matches!(purpose, Purpose::Streams | Purpose::Consumers) {
            let is_shown = |kind| kind != Kind::Consumer || purpose == Purpose::Consumers;
            let shown = names.groups().filter(|(_, named)| is_shown(named.kind));
            sample.infos.extend(shown.map(|(id, _)| (id, Default::default())));
            sample.jetstream = JetStreamSample::new(node, names, transport.account_names());
        }
        sample
    }
}
