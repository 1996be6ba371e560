//! Connects the liveness of the node's peers to its groups: wakes them, and suspects their leaders.

use alloc::vec::Vec;

use super::Groups;
use super::group::{Group, StateMachine};
use crate::canary::inject_bug;
use crate::exchange::{Liveness, ToCoordinator};
use crate::ids::{GroupId, PeerId};
use crate::internal::contacts::Contacts;
use crate::internal::fitness::Fitness;
use crate::replica::Member;
use crate::time::Duration;
use crate::wire::control::SleepChange;

/// The interval between the campaigns of the groups whose leader seems to be down.
const CAMPAIGN_SPACING: Duration = Duration::from_micros(200);

impl Group {
    /// Whether no part of the group besides Raft relies on heartbeats to make progress. The meta
    /// group's heartbeats drive the servers' reports.
    pub(super) fn may_sleep(&self) -> bool {
        self.meta().is_none()
            && self.is_settled()
            && self.succession.is_none()
            && self.snapshot_requests.is_empty()
            && self.wanted.as_ref().is_none_or(|wanted| wanted.deadline().is_none())
            && self.changes.deadline().is_none()
            && self.routing.deadline().is_none()
            && !matches!(&self.machine, StateMachine::Plain(it) if it.lag.deadline().is_some())
    }
}

impl Groups {
    pub(super) fn peer_connected(&mut self, peer: PeerId) {
        super::recovery::peer_connected(self, peer);
        let me = self.me;
        for id in self.select(|it| it.member.raft.leader().is_none_or(|of| of == peer || of == me))
        {
            self.with(id, |group, cx| {
                group.member.raft.peer_connected(cx, peer);
                group.stream_mut().into_iter().for_each(|it| it.peer_connected(cx, peer));
            });
        }
    }

    /// Suspects `peer` in the groups that it leads, unless they had contact within `silence`.
    pub(crate) fn suspect(&mut self, peer: PeerId, silence: Duration) {
        let mut later = Duration::ZERO;
        for id in self.select(|group| group.member.raft.leader() == Some(peer)) {
            self.with(id, |group, cx| {
                if group.member.raft.suspect_leader(cx, silence, later) {
                    later += CAMPAIGN_SPACING;
                }
            });
        }
    }

    /// Wakes the followers, whose acks tell their leaders that the disk is nearly full.
    pub(super) fn wake_followers(&mut self) {
        for id in self.select(|group| group.member.raft.is_asleep() && !group.member.raft.leads()) {
            self.with(id, |group, cx| group.member.raft.wake(cx));
        }
    }

    pub(super) fn select(&self, wanted: impl Fn(&Group) -> bool) -> Vec<GroupId> {
        self.slots.iter().filter(|group| wanted(group)).map(|group| group.id).collect()
    }
}

/// Applies the coordinator's view of the peers to a shard's groups.
pub(crate) fn follow(groups: &mut Groups, Liveness { contacts, fitness, fence, news }: Liveness) {
    let readers =
        |it: &Fitness| it.fitter_peers().filter(|_| it.avoids_reads()).collect::<Vec<_>>();
    let moves_reads = readers(&fitness) != readers(&groups.common.fitness);
    let retired = &groups.common.fitness.retired;
    let reviews_members =
        *retired != fitness.retired && retired.len().max(fitness.retired.len()) > 1;
    groups.common.pairs =
        Contacts { news: core::mem::take(&mut groups.common.pairs.news), ..contacts };
    groups.common.fitness = fitness;
    groups.common.fitness.lease_end = fence.linearizable;
    groups.view.fence = fence;
    for peer in news.changed {
        for id in groups.select(|Group { member: Member { raft, .. }, .. }| {
            raft.is_asleep()
                && (raft.leader() == Some(peer) || raft.leads() && raft.others().contains(&peer))
        }) {
            groups.with(id, |group, cx| group.member.raft.pairing_changed(cx, peer));
        }
    }
    news.suspects.into_iter().for_each(|(peer, silence)| groups.suspect(peer, silence));
    let gone = news.absent.into_iter().filter(|peer| !groups.slots.iter().any(|it| it.has(*peer)));
    groups.mail.extend(gone.map(ToCoordinator::Forget));
    news.sleep.into_iter().for_each(|(from, change)| follow_sleep(groups, from, change));
    if reviews_members {
        for id in groups.select(|group| group.wanted.is_some() && group.member.raft.leads()) {
            groups.with(id, |_, _| {});
        }
    }
    if moves_reads || !news.clocks.is_empty() {
        // A step renews a stream's subscriptions for direct gets, and the time of its next expiry.
        for id in groups.select(|group| {
            group.stream().is_some_and(|it| {
                moves_reads && (it.config().allow_direct || it.config().mirror_direct)
                    || it.may_expire()
                        && group.member.raft.leader().is_some_and(|of| news.clocks.contains(&of))
            })
        }) {
            groups.with(id, |_, _| {});
        }
    }
}

fn follow_sleep(groups: &mut Groups, from: PeerId, SleepChange { group, asleep_at }: SleepChange) {
    match (groups.names.get(&group).copied(), asleep_at) {
        (Some(id), Some(at)) => groups.with(id, |group, cx| {
            let is_idle = group.may_sleep() && !cx.common.occupancy.disk_full;
            group.member.raft.leader_sleeps(cx, from, at, is_idle);
        }),
        (None, Some(_)) => {
            groups.common.pairs.announce(from, SleepChange { group, asleep_at: None })
        }
        (Some(id), None) if groups.group_at(id).is_some_and(|it| it.member.raft.is_asleep()) => {
            inject_bug!(groups.config.limits, PartnerSleepsOn, { return });
            groups.with(id, |group, cx| group.member.raft.wake(cx));
        }
        (_, None) => {}
    }
}
