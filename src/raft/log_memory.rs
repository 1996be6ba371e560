//! What a member's log holds in memory, and the records that it can do without.

use super::room::Medium;
use super::{Follower, Raft};
use crate::ids::Index;
use crate::internal::context::Context;

/// The memory of one member's log, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogMemory {
    /// The records that are cached, or wait for the disk.
    pub(crate) records: u64,
    /// The records of catchups: those in flight from a leader, or those that a follower holds back.
    pub(crate) catchups: u64,
}

impl LogMemory {
    pub(crate) fn of(raft: &Raft) -> Self {
        let peers = raft.state.leader().into_iter().flat_map(|leader| leader.peers.values());
        let sent: u64 = peers.filter_map(|it| Some(it.session.as_ref()?.in_flight())).sum();
        let held = raft.state.follower().map(Follower::held).unwrap_or_default().get();
        Self { records: raft.log.cached().get().max(raft.log.unwritten()), catchups: sent + held }
    }

    /// Frees the unused capacity of a member's queues.
    pub(crate) fn release_queues(raft: &mut Raft) {
        raft.log.release_queues();
        if let super::State::Leader(leader) = &mut raft.state {
            leader.release_memory();
        }
    }

    /// The copy of the last snapshot's data that a member keeps for its followers. Its state machine may
    /// remove what no follower needs any more.
    pub(crate) const fn snapshot_data(raft: &mut Raft) -> Option<&mut bytes::Bytes> {
        raft.snapshots.data_mut()
    }

    /// The end of the shortest log among the followers that respond and lack committed records.
    pub(crate) fn lagging_at(raft: &Raft, context: &Context<'_>) -> Option<Index> {
        let peers = raft.state.leader()?.peers.values().filter(|peer| peer.is_reachable(context));
        peers.map(|peer| peer.matched).min().filter(|matched| *matched < raft.log.commit())
    }

    /// The number of records in the log.
    pub(crate) fn count(raft: &Raft) -> u64 {
        raft.log.last().index.since(raft.log.base().index)
    }

    /// Declares whether the memory for the messages of a stream in memory is reserved.
    pub(crate) const fn set_reserved(raft: &mut Raft, is_reserved: bool) {
        raft.room.medium = if is_reserved { Medium::Unlimited } else { Medium::Memory };
    }

    /// The last record that no follower will ask this member for, as far as it knows.
    fn replicated(raft: &Raft) -> Index {
        let lowest = raft.state.leader().and_then(|leader| {
            let known = |peer| leader.peers.get(peer).map_or(Index::ZERO, |it| it.known);
            leader.recipients.iter().map(known).min()
        });
        lowest.unwrap_or(raft.log.last().index)
    }

    /// The bytes that a snapshot would free without taking a record from a follower.
    pub(crate) fn unneeded(raft: &Raft) -> u64 {
        raft.log.size_through(raft.applies.applied().min(Self::replicated(raft))).bytes
    }

    /// Frees the cached records that the state machine has, except those that a follower lacks if
    /// `spares` is set. Also frees the oldest beyond `max` bytes. A load brings any of them back.
    pub(crate) fn evict(raft: &mut Raft, spares: bool, max: u64) {
        let dispatched = raft.applies.dispatched();
        let through = if spares { dispatched.min(Self::replicated(raft)) } else { dispatched };
        raft.log.evict(through, max);
        raft.log.evict_loaded(dispatched);
    }
}
