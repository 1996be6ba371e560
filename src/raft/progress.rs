//! What a leader knows about each follower, and the choice of its successor from that.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::apply::Lagging;
use super::catchup::leader::CatchupSession;
use super::leader::append_entry_of;
use super::{Context, Leader, Members, ProposeError, Raft, State, View, view};
use crate::canary::inject_bug;
use crate::ids::{Index, PeerId};
use crate::internal::allowances::Lacks;
use crate::time::{Duration, Time};
use crate::wire::{AppendEntryBuilder, EntryKind, NamedPeer};

/// The leader's view of one follower.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The last record of the leader's term that is durable on the follower.
    pub(super) matched: Index,
    /// The record with which this leader began to add the follower, if it did. Acks count only from
    /// that record on: until it has the record, the follower may erase its replica at any time.
    pub(super) counts_from: Index,
    /// The index of the last snapshot sent to the follower.
    pub(super) snapshot: Index,
    /// The number of catchups that have begun with a snapshot.
    pub(super) snapshots_sent: u8,
    /// The last record, of any term, that the follower reported.
    pub(super) known: Index,
    /// The last round of linearizable reads that the follower acknowledged in this leadership.
    pub(super) round: u64,
    pub(super) last_contact: Option<Time>,
    pub(super) session: Option<Box<CatchupSession>>,
    /// The last record sent in a catchup, and the size of the window in bytes at that time.
    pub(super) last_session: (Index, u64),
    /// Whether its last request for a catchup has shown that it is no nats-server.
    pub(super) is_jetwake: bool,
    /// Whether the follower's last ack said that its disk is nearly full.
    pub(super) disk_full: bool,
    /// What its memory budget has no room for, according to its last ack.
    pub(super) lacks: Lacks,
    /// Whether its last ack said that it can [wait for commits](super::announcement).
    pub(super) is_patient: bool,
    /// Whether the follower has asked for terms since its last acknowledgement.
    pub(super) has_lost_votes: bool,
}

impl Progress {
    /// The match index that counts towards a quorum.
    pub(super) fn counted(&self) -> Index {
        if self.matched < self.counts_from { Index::ZERO } else { self.matched }
    }

    /// Whether the follower is missing at most the `near` newest records, which are in flight.
    pub(super) fn is_within(&self, near: u64, last: Index) -> bool {
        self.counted() > Index::ZERO && last.since(self.matched) <= near
    }

    /// Whether the last contact was less than three heartbeats ago.
    pub(super) fn is_reachable(&self, context: &Context<'_>) -> bool {
        self.last_contact.is_some_and(|at| context.now.since(at) < context.timers.heartbeat * 3)
    }

    /// The time of the last contact, if the follower has acknowledged the log up to `last` and has
    /// room for more.
    pub(super) fn idle_since(&self, last: Index) -> Option<Time> {
        let idle = self.matched == last && self.known == last && self.session.is_none();
        self.last_contact.filter(|_| idle && !self.disk_full && self.lacks.is_empty())
    }
}

impl Leader {
    /// Whether a peer was in contact recently.
    pub(super) fn reaches(&self, context: &Context<'_>, peer: PeerId) -> bool {
        self.peers.get(&peer).is_some_and(|progress| progress.is_reachable(context))
    }

    pub(super) fn successor(
        &self,
        context: &Context<'_>,
        view: &View<'_>,
        lagging: &Lagging,
        to: Option<PeerId>,
    ) -> Option<PeerId> {
        let (last, near) = (view.log.last().index, context.limits.append_entries_in_flight as u64);
        let members = self.peers.iter().filter(|(peer, _)| view.membership.others().contains(peer));
        let reachable = members.filter(|(_, progress)| progress.is_reachable(context));
        // Prefer a member that has caught up, the fittest, the requested one, the most up-to-date.
        let rank = |&(&peer, progress): &(&PeerId, &Progress)| {
            let fitness = &context.common.fitness;
            let is_ready = fitness.is_responsive(peer) && progress.is_within(near, last);
            let applies = !lagging.followers.contains(&peer);
            (applies, is_ready, Reverse(fitness.of(peer)), to == Some(peer), progress.matched)
        };
        reachable.max_by_key(rank).map(|(peer, _)| *peer)
    }

    /// Notes contact with a peer, and returns its progress.
    pub(super) fn heard(&mut self, now: Time, peer: PeerId) -> &mut Progress {
        let progress = self.peers.entry(peer).or_default();
        progress.last_contact = Some(now);
        progress
    }

    /// The last contact with a peer, or else the start of this leadership.
    pub(super) fn last_contact(&self, peer: PeerId) -> Time {
        self.peers.get(&peer).and_then(|progress| progress.last_contact).unwrap_or(self.since)
    }

    /// Whether a quorum, including this member, has been in contact within `interval`.
    pub(super) fn quorum_reachable(
        &self,
        members: &Members,
        me: PeerId,
        now: Time,
        interval: Duration,
    ) -> bool {
        let reachable =
            |peer: &PeerId| *peer == me || now.since(self.last_contact(*peer)) < interval;
        members.iter().filter(reachable).count() >= members.quorum()
    }

    /// The time of the last contact with a quorum, including this member. `None` if this member
    /// alone is a quorum.
    pub(super) fn quorum_heard(&self, members: &Members, me: PeerId) -> Option<Time> {
        let others_needed = members.quorum() - usize::from(members.contains(&me));
        let others = members.iter().filter(|peer| *peer != me);
        let mut times: Vec<Time> = others.map(|peer| self.last_contact(peer)).collect();
        times.sort_unstable_by(|a, b| b.cmp(a));
        times.get(others_needed.checked_sub(1)?).copied()
    }
}

/// The record that makes `target` campaign.
pub(super) fn transfer_to(target: PeerId) -> AppendEntryBuilder {
    append_entry_of(&[(EntryKind::LeaderTransfer, &NamedPeer(target).to_bytes())])
}

impl Raft {
    /// Steps down and transfers leadership to `to`, if that member is reachable and is missing only
    /// records in flight; otherwise to the most up-to-date such member, fit ones first. If none, the
    /// target is a reachable member that lags (`to`, or else the most up-to-date), which may need
    /// more than one election. If no member is reachable, there is no transfer.
    ///
    /// Queued proposals are dropped, and their clients are notified. An only member appends them
    /// first, because a consumer in memory has already sent its deliveries.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] if this member is not the leader.
    pub(crate) fn step_down(
        &mut self,
        context: &mut Context<'_>,
        to: Option<PeerId>,
    ) -> Result<(), ProposeError> {
        let leader = self.state.leader().ok_or(ProposeError::NotLeader)?;
        self.transfer(context, leader.successor(context, view!(self), &self.lagging, to));
        Ok(())
    }

    /// Ends this member's leadership, and makes `target` campaign.
    pub(crate) fn transfer(&mut self, context: &mut Context<'_>, target: Option<PeerId>) {
        while self.membership.others().is_empty() && self.send_waiting(context) {}
        if let Some(target) = target {
            self.send_append(context, transfer_to(target));
        }
        inject_bug!(context.limits, TransferClearsVote, { self.terms.set_vote(None) });
        self.become_follower(context, None);
        self.expects_successor = target.is_some();
    }

    /// Whether a peer is reachable and is missing only records in flight. True for the leader
    /// itself, and always false on other members.
    pub(crate) fn keeps_up(&self, context: &Context<'_>, peer: PeerId) -> bool {
        let State::Leader(leader) = &self.state else { return false };
        let near = context.limits.append_entries_in_flight as u64;
        let caught_up =
            leader.peers.get(&peer).is_some_and(|it| it.is_within(near, self.last_index()));
        peer == self.me || caught_up && leader.reaches(context, peer)
    }

    /// Whether a member blocks the addition of others: it has been silent for the lost-quorum
    /// timeout, and a peer is waiting to join. Always false unless this member is the leader.
    pub(crate) fn keeps_others_out(&self, context: &Context<'_>, peer: PeerId) -> bool {
        let State::Leader(leader) = &self.state else { return false };
        let silent = context.now.since(leader.last_contact(peer)) >= context.timers.lost_quorum;
        let joining = leader.joining.and_then(|joining| leader.peers.get(&joining.peer));
        let waits = leader.join_blocked || joining.and_then(|it| it.last_contact).is_some();
        waits && peer != self.me && silent
    }

    /// Whether a peer has the record of the last membership change, and therefore everything that
    /// removed members acknowledged. Always false unless this member is the leader.
    pub(crate) fn has_last_change(&self, peer: PeerId) -> bool {
        let State::Leader(leader) = &self.state else { return false };
        let change = self.membership.last_change();
        peer == self.me || leader.peers.get(&peer).is_some_and(|peer| peer.matched >= change)
    }

    /// The index of the last snapshot that this leader sent to a peer. It sent all later records.
    pub(crate) fn snapshot_sent(&self, peer: PeerId) -> Index {
        let State::Leader(leader) = &self.state else { return Index::ZERO };
        leader.peers.get(&peer).map_or(Index::ZERO, |progress| progress.snapshot)
    }

    /// Returns the peer and the last record that may have reached it only through a snapshot, so
    /// that it may be missing that record's data.
    pub(crate) fn lacked_by(&self, peer: PeerId) -> (PeerId, Index) {
        (peer, self.log.first().previous().max(self.snapshot_sent(peer)))
    }
}
