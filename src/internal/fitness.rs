//! This node's view of each server's fitness, which decides leadership, placement, "offline"
//! responses and readiness.
//!
//! Invariant: leadership moves only to a strictly fitter server, and never moves back by itself. So
//! a group keeps a leader when all its members are unfit. Raft's safety does not depend on this view.
//!
//! Durations are counted in this node's ticks, so that its own stall is not held against a peer.

use crate::ids::PeerId;
use crate::internal::clock_lead::ClockLead;
use crate::internal::pairs::Pairs;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::time::{Duration, Time};
use crate::wire::control::{Condition, Revision, Unfit, Vitals};

/// The ticks for which a peer must go on missing this node's pulses after it first said so.
const DEAF_TICKS: u32 = 4;
/// The time for a write below which no disk counts as slow.
pub(crate) const SLOW_WRITE: Duration = Duration::from_millis(100);

/// The fitness of this server and of its peers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fitness {
    /// What this server tells its peers.
    pub(crate) own: Condition,
    /// Whether no peer's messages arrive. They may be down, so each peer judges that for itself.
    pub(crate) is_isolated: bool,
    /// The nanoseconds by which this server's clock is ahead of the majority's; zero if they agree.
    pub(crate) clock_error: i64,
    /// On a shard, the end of the server's lease; `None` if it needs none.
    pub(crate) lease_end: Option<Time>,
    peers: SortedMap<PeerId, Peer>,
    /// The peers that are in lame duck mode, or have stopped in it.
    pub(crate) retired: SortedSet<PeerId>,
    /// The peers whose address has refused a connection since their last pulse.
    refusing: SortedSet<PeerId>,
    pub(crate) clocks: SortedMap<PeerId, ClockLead>,
}

#[derive(Clone, Debug, Default)]
struct Peer {
    reported: Condition,
    revision: Revision,
    /// The ticks since it began to say that it misses this node's messages.
    missing_for: Option<u32>,
    is_deaf: bool,
    is_silent: bool,
    /// Whether its connection has closed since its last pulse.
    is_disconnected: bool,
}

impl Peer {
    fn unfit(&self) -> Option<Unfit> {
        let observed = match (self.is_silent, self.is_disconnected) {
            (true, true) => Some(Unfit::Stopped),
            _ if self.is_deaf => Some(Unfit::Deaf),
            (false, false) => None,
            _ => Some(Unfit::Silent),
        };
        observed.max(self.reported.unfit)
    }
}

impl Fitness {
    /// The reason why this server is unfit.
    pub(crate) fn unfit(&self) -> Option<Unfit> {
        self.own.unfit.max(self.is_isolated.then_some(Unfit::Deaf))
    }

    /// The reason why a peer is unfit.
    pub(crate) fn of(&self, peer: PeerId) -> Option<Unfit> {
        self.peers.get(&peer)?.unfit()
    }

    /// Whether a peer has sent a pulse since this node started.
    pub(crate) fn has_pulsed(&self, peer: PeerId) -> bool {
        self.peers.contains_key(&peer)
    }

    /// Whether a peer runs this release or a later one; `None` if it has sent no pulse.
    pub(crate) fn is_upgraded(&self, peer: PeerId) -> Option<bool> {
        Some(self.peers.get(&peer)?.revision >= Revision::CURRENT)
    }

    /// Whether a peer is known to run and to respond.
    pub(crate) fn is_alive(&self, peer: PeerId) -> bool {
        self.has_pulsed(peer) && self.is_responsive(peer)
    }

    pub(crate) fn unfit_peers(&self) -> impl Iterator<Item = (PeerId, Unfit)> {
        self.peers.iter().filter_map(|(id, peer)| Some((*id, peer.unfit()?)))
    }

    /// Whether a peer receives nothing from this node, although its own messages arrive.
    pub(crate) fn is_deaf(&self, peer: PeerId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.is_deaf)
    }

    /// Whether a peer's connection has closed since its last pulse.
    pub(crate) fn is_disconnected(&self, peer: PeerId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.is_disconnected)
    }

    /// Whether a peer's process certainly ends or has ended. Silence or a closed connection may be a pause.
    pub(crate) fn has_exited(&self, id: PeerId) -> bool {
        let is_stopping = |peer: &Peer| peer.reported.unfit == Some(Unfit::Stopped);
        self.refusing.contains(&id) || self.peers.get(&id).is_some_and(is_stopping)
    }

    /// Whether a peer could win an election.
    pub(crate) fn is_responsive(&self, peer: PeerId) -> bool {
        self.of(peer) < Some(Unfit::HungDisk)
    }

    /// Whether a peer should lead in place of this server.
    pub(crate) fn is_fitter(&self, id: PeerId) -> bool {
        let own = self.own;
        let Some(peer) = own.unfit.and_then(|_| self.peers.get(&id)) else { return false };
        // Servers that share a busy disk notice that at slightly different times.
        let is_as_slow = matches!(own.unfit, Some(Unfit::SlowDisk | Unfit::HungDisk))
            && peer.reported.latency > own.latency.map(|own| own / 2).max(Some(SLOW_WRITE));
        // A leader that clients cannot reach would hand its groups back.
        let loses_clients = peer.reported.disconnected & !own.disconnected != 0;
        peer.unfit() < own.unfit && self.is_responsive(id) && !is_as_slow && !loses_clients
    }

    /// Whether one of these peers is [fitter](Self::is_fitter).
    pub(crate) fn yields_to_any(&self, peers: &[PeerId]) -> bool {
        peers.iter().any(|peer| self.is_fitter(*peer))
    }

    /// Whether this server should leave the reads that any replica serves to others.
    pub(crate) const fn avoids_reads(&self) -> bool {
        matches!(
            self.own.unfit,
            Some(Unfit::SlowDisk | Unfit::StaleMeta | Unfit::HungDisk | Unfit::FailedDisk)
        )
    }

    /// The peers that are [fitter](Self::is_fitter).
    pub(crate) fn fitter_peers(&self) -> impl Iterator<Item = PeerId> {
        self.peers.keys().copied().filter(|peer| self.is_fitter(*peer))
    }

    /// The median of the times that the running peers' disks take for a write, rounded up.
    pub(crate) fn peer_latency(&self) -> Option<Duration> {
        let running = self.peers.values().filter(|peer| peer.unfit() < Some(Unfit::Silent));
        let mut all: alloc::vec::Vec<_> = running.filter_map(|it| it.reported.latency).collect();
        all.sort_unstable();
        all.get(all.len() / 2).copied()
    }

    /// Handles a watched peer's pulse. Returns whether the peer has just turned out to be deaf.
    pub(crate) fn receive(&mut self, from: PeerId, vitals: &Vitals) -> bool {
        let peer = self.peers.entry(from).or_default();
        let missing_for = vitals.misses_recipient.then(|| peer.missing_for.unwrap_or(0));
        let (was_deaf, is_deaf) = (peer.is_deaf, missing_for >= Some(DEAF_TICKS));
        let unfit = vitals.condition.unfit.max(Unfit::of_clock(vitals.clock_correction));
        let reported = Condition { unfit, ..vitals.condition };
        match reported.unfit {
            Some(Unfit::LameDuck) => _ = self.retired.insert(from),
            Some(Unfit::Stopped) => {}
            _ => _ = self.retired.remove(&from),
        }
        *peer =
            Peer { reported, revision: vitals.revision, missing_for, is_deaf, ..Peer::default() };
        self.refusing.remove(&from);
        self.is_isolated = false;
        is_deaf && !was_deaf
    }

    pub(crate) fn disconnected(&mut self, peer: PeerId) {
        self.peers.entry(peer).and_modify(|peer| peer.is_disconnected = true);
    }

    /// Notes that nothing listens at a peer's address. Returns whether that is new.
    pub(crate) fn refused(&mut self, peer: PeerId) -> bool {
        self.refusing.insert(peer)
    }

    /// Follows a tick of the pairs.
    pub(crate) fn tick(&mut self, pairs: &Pairs) {
        self.peers.retain(|id, peer| {
            peer.is_silent = pairs.is_quiet(*id);
            // The first pulse after a partition says nothing about the present.
            let missing_for = peer.missing_for.filter(|_| !peer.is_silent);
            peer.missing_for = missing_for.map(|ticks| ticks.saturating_add(1));
            peer.is_deaf &= !peer.is_silent;
            pairs.is_watched(*id)
        });
        self.retired.retain(|id| pairs.is_watched(*id));
        self.refusing.retain(|id| pairs.is_watched(*id));
        self.clocks.retain(|id, _| pairs.is_watched(*id));
        self.clocks.values_mut().for_each(ClockLead::tick);
        self.is_isolated = !self.peers.is_empty() && self.peers.values().all(|it| it.is_silent);
    }
}
