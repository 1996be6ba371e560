//! Gives the peers time to say that this server's disk was restored, before it helps to elect a leader.

use crate::groups::meta_host::MetaHost;
use crate::ids::PeerId;
use crate::time::Time;

/// The heartbeat intervals after a start for which a silent peer is awaited.
const PATIENCE: u32 = 3;

/// The wait after a start. The peers that it waits for are in `ClusterFacts::unheard`.
#[derive(Debug)]
pub(super) struct Objections {
    until: Option<Time>,
}

impl Objections {
    /// Begins to wait for the peers that have known this server.
    pub(super) fn await_from(host: &mut MetaHost, peers: impl Iterator<Item = PeerId>) -> Self {
        let groups = &mut host.groups;
        groups.common.cluster.unheard = peers.collect();
        let until = groups.now + groups.config.timers.heartbeat * PATIENCE;
        Self { until: (!groups.common.cluster.unheard.is_empty()).then_some(until) }
    }

    pub(super) const fn deadline(&self) -> Option<Time> {
        self.until
    }

    /// Stops waiting for a peer that has compared its history, or is not running.
    pub(super) fn excuse(&mut self, host: &mut MetaHost, peer: PeerId) {
        let unheard = &mut host.groups.common.cluster.unheard;
        host.is_view_stale |= unheard.contains(&peer);
        unheard.retain(|other| *other != peer);
        self.until.take_if(|_| unheard.is_empty());
    }

    pub(super) fn tick(&mut self, host: &mut MetaHost) {
        if self.until.take_if(|until| *until <= host.groups.now).is_some() {
            host.groups.common.cluster.unheard.clear();
            host.is_view_stale = true;
        }
    }
}
