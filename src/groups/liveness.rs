//! Connects the liveness of the node's peers to its groups: wakes them, and suspects their leaders.

use alloc::vec::Vec;

use super::Groups;
use super::group::{Group, StateMachine};
use super::watch::{VITALS_BYTES, Watch};
use crate::canary::inject_bug;
use crate::ids::{GroupId, PeerId};
use crate::internal::pairs::Outcome;
use crate::random::Random;
use crate::time::Duration;
use crate::wire::control::{Channel, Pulse, SleepChange, Vitals};

/// The interval between the campaigns of the groups whose leader seems to be down.
const CAMPAIGN_SPACING: Duration = Duration::from_micros(200);
/// The changes that may wait for a peer's acknowledgement: this many for each group, and for 256 more.
const UNACKED_PER_GROUP: usize = 8;

impl Group {
    /// Whether no part of the group besides Raft relies on heartbeats to make progress. The meta
    /// group's heartbeats drive the servers' reports.
    pub(super) fn may_sleep(&self) -> bool {
        self.meta().is_none()
            && self.is_settled()
            && self.snapshot_requests.is_empty()
            && self.wanted.as_ref().is_none_or(|wanted| wanted.deadline().is_none())
            && self.changes.deadline().is_none()
            && self.routing.deadline().is_none()
            && !matches!(&self.machine, StateMachine::Plain(it) if it.lag.deadline().is_some())
    }
}

impl Groups {
    /// Handles [`Event::WatchPeers`](crate::event::Event::WatchPeers).
    pub(super) fn watch_peers(&mut self, silence: Duration) {
        self.pace.pairs.start(
            silence,
            &self.config.timers,
            Random::salt(self.config.seed, &self.config.name),
        );
        self.listen(Channel::Pulse);
    }

    /// Sends the pulses that are due, and acts on the silence of peers.
    pub(super) fn tick_pairs(&mut self) {
        self.watch.has_ticked |= self.pace.pairs.deadline().is_some_and(|due| due <= self.now);
        let max_message = self.config.limits.peer_message.get().saturating_sub(VITALS_BYTES);
        let max_unacked = (self.slots.len() + 256) * UNACKED_PER_GROUP;
        let outcome = self.pace.pairs.tick(self.now, max_message, max_unacked);
        self.follow_pairs(outcome);
    }

    pub(super) fn peer_connected(&mut self, peer: PeerId) {
        Watch::connected(self, peer);
        super::recovery::peer_connected(self, peer);
        if self.pace.options.quick_rejoin {
            let me = self.me;
            for id in self.select(|it| it.raft.leader().is_none_or(|of| of == peer || of == me)) {
                self.with(id, |group, cx| group.raft.peer_connected(cx, peer));
            }
        }
    }

    pub(crate) fn receive_pulse(&mut self, from: PeerId, pulse: Pulse, vitals: Option<Vitals>) {
        let mut outcome = self.pace.pairs.receive(self.now, from, pulse);
        let changes = core::mem::take(&mut outcome.received);
        self.follow_pairs(outcome);
        Watch::receive(self, from, vitals);
        for SleepChange { group, asleep_at } in changes {
            let id = self.names.get(&group).copied();
            match (id, asleep_at) {
                (Some(id), Some(at)) => self.with(id, |group, cx| {
                    let is_idle = group.may_sleep() && !cx.pace.disk_full;
                    group.raft.leader_sleeps(cx, from, at, is_idle);
                }),
                (None, Some(_)) => {
                    self.pace.pairs.announce(from, SleepChange { group, asleep_at: None });
                }
                (Some(id), None) if self.group_at(id).is_some_and(|it| it.raft.is_asleep()) => {
                    inject_bug!(self.config.limits, PartnerSleepsOn, { continue });
                    self.with(id, |group, cx| group.raft.wake(cx));
                }
                (_, None) => {}
            }
        }
    }

    fn follow_pairs(&mut self, outcome: Outcome) {
        for (to, pulse) in outcome.send {
            Watch::send_pulse(self, to, pulse);
        }
        for peer in outcome.changed {
            for id in self.select(|Group { raft, .. }| {
                raft.is_asleep()
                    && (raft.leader() == Some(peer)
                        || raft.leads() && raft.others().contains(&peer))
            }) {
                self.with(id, |group, cx| group.raft.pairing_changed(cx, peer));
            }
        }
        for peer in outcome.silent {
            // A NATS server does not name the senders of the groups' messages, but the groups do.
            self.suspect(peer, self.pace.pairs.silence() / 4 * 3);
        }
        for peer in outcome.absent {
            if !self.slots.iter().any(|group| group.has(peer)) {
                self.pace.pairs.forget(peer);
            }
        }
    }

    /// Suspects `peer` in the groups that it leads, unless they had contact within `silence`.
    pub(super) fn suspect(&mut self, peer: PeerId, silence: Duration) {
        let mut later = Duration::ZERO;
        for id in self.select(|group| group.raft.leader() == Some(peer)) {
            self.with(id, |group, cx| {
                if group.raft.suspect_leader(cx, silence, later) {
                    later += CAMPAIGN_SPACING;
                }
            });
        }
    }

    /// Wakes the followers, whose acks tell their leaders that the disk is nearly full.
    pub(super) fn wake_followers(&mut self) {
        for id in self.select(|group| group.raft.is_asleep() && !group.raft.leads()) {
            self.with(id, |group, cx| group.raft.wake(cx));
        }
    }

    pub(super) fn select(&self, wanted: impl Fn(&Group) -> bool) -> Vec<GroupId> {
        self.slots.iter().filter(|group| wanted(group)).map(|group| group.id).collect()
    }
}
