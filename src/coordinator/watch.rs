//! Exchanges pulses, and keeps the view of the servers' fitness and this server's lease current.
//!
//! Invariant: a review runs only after the groups of deleted streams were closed, and the pulses
//! say only what the last review found.

use alloc::string::String;
use alloc::vec::Vec;

use super::clocks::{Clocks, Voters};
use super::lease::Lease;
use super::ledger::Ledger;
use crate::canary::inject_bug;
use crate::cluster::assignments::StreamKey;
use crate::command::{Command, Report};
use crate::config::Config;
use crate::event::Event;
use crate::exchange::{Liveness, PeerNews, ShardStatus, ToShard};
use crate::groups::Groups;
use crate::groups::group::{Group, StateMachine};
use crate::groups::handover::Handover;
use crate::groups::meta_host::MetaHost;
use crate::ids::{Index, PeerId};
use crate::internal::pairs::{Outcome, Pairs};
use crate::internal::random::Random;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::replica::Member;
use crate::time::{Duration, Time};
use crate::wire::StreamAssignment;
use crate::wire::control::{Condition, Control, Pulse, Revision, Unfit, Vitals};

/// An upper limit on the bytes that [`Vitals`] add to a pulse.
const VITALS_BYTES: u64 = 223;
/// The changes that may wait for a peer's acknowledgement: this many for each group, and for 256 more.
const UNACKED_PER_GROUP: usize = 8;

/// What this server knows of its own fitness and that of its peers.
#[derive(Debug)]
pub(super) struct Watch {
    pub(super) pairs: Pairs,
    /// What the shard has yet to learn. If there is any, a review is due.
    news: Option<PeerNews>,
    /// Whether the pairs have ticked since the last review.
    has_ticked: bool,
    /// Whether a peer has turned out to have exited since the last review.
    has_exits: bool,
    /// What the driver has announced about the server's end.
    leaving: Option<Unfit>,
    /// Whether the disk has failed a write.
    has_failed: bool,
    /// The last [`Report::Fitness`].
    reported: Option<Unfit>,
    handover: Handover,
    lease: Lease,
    clocks: Clocks,
    /// The time for which the server's streams have waited for the meta group.
    lapsed_for: Duration,
    /// The groups of the new streams that wait, each with the records that delete its predecessors.
    successors: SortedMap<String, SortedSet<Index>>,
}

/// Whether the meta group's members send pulses: no nats-server is among them.
fn has_lease(host: &MetaHost) -> bool {
    host.group().is_some_and(|meta| meta.member.raft.is_self_managed())
}

impl Watch {
    pub(super) fn new(now: Time, config: &Config, silence: Option<Duration>) -> Self {
        let seed = Random::salt(config.seed, &config.name);
        let silence = silence.unwrap_or_else(|| config.timers.peer_silence());
        Self {
            pairs: Pairs::new(silence, &config.timers, seed),
            news: Some(PeerNews::default()),
            has_ticked: false,
            has_exits: false,
            leaving: None,
            has_failed: false,
            reported: None,
            handover: Handover::default(),
            lease: Lease::new(Random::new(seed ^ now.as_nanos()).bits()),
            clocks: Clocks::default(),
            lapsed_for: Duration::ZERO,
            successors: SortedMap::new(),
        }
    }

    fn schedule_review(&mut self) -> &mut PeerNews {
        self.news.get_or_insert_default()
    }

    /// Notes what an event says about this server or a peer.
    pub(super) fn note(&mut self, groups: &mut Groups, event: &Event) {
        match *event {
            Event::Connected(peer) => {
                self.lease.ask(peer, groups.now);
                self.greet(groups, peer);
            }
            Event::Disconnected(peer) => groups.common.fitness.disconnected(peer),
            Event::ConnectionRefused(peer) if self.pairs.is_watched(peer) => {
                self.has_exits |= groups.common.fitness.refused(peer);
            }
            Event::LameDuck => self.leaving = self.leaving.max(Some(Unfit::LameDuck)),
            Event::Stopping => self.leaving = self.leaving.max(Some(Unfit::Stopped)),
            Event::DiskFull(_) => {}
            _ => return,
        }
        self.schedule_review();
    }

    /// Follows a step of the wall clock, which is now this far behind the timers.
    pub(super) fn clock_stepped(&mut self, host: &mut MetaHost, behind: Duration) {
        self.clocks.step(host.groups.now, behind);
        self.share_clock(host);
        self.schedule_review();
    }

    /// Compares the servers' clocks, and passes a change on.
    fn review_clock(&mut self, host: &mut MetaHost) {
        let meta = host.group().filter(|_| has_lease(host)).map(|meta| &meta.member.raft);
        let voters = meta.map_or(Voters { others: &[], quorum: 1 }, |raft| Voters {
            others: raft.others(),
            quorum: raft.members().quorum(),
        });
        self.clocks.review(host.groups.now, voters);
        if self.clocks.wall() != host.groups.common.wall {
            self.share_clock(host);
            self.schedule_review();
        }
    }

    fn share_clock(&self, host: &mut MetaHost) {
        host.groups.common.wall = self.clocks.wall();
        host.tell(ToShard::WallClock(self.clocks.wall()));
    }

    pub(super) fn disk_failed(&mut self) {
        self.has_failed = true;
        self.schedule_review();
    }

    pub(super) fn forget(&mut self, peer: PeerId) {
        self.pairs.forget(peer);
        self.schedule_review();
    }

    pub(super) const fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }

    /// See [`Lease::uninformed_since`].
    pub(super) fn uninformed_since(&self, now: Time) -> Option<Time> {
        self.lease.uninformed_since(now)
    }

    /// Whether a stream that opens now must wait for its release, because a predecessor may serve.
    pub(super) fn hold(
        &mut self,
        host: &MetaHost,
        key: &StreamKey,
        stream: &StreamAssignment,
    ) -> bool {
        let meta =
            host.meta().filter(|_| has_lease(host) && stream.group.may_be_on(host.groups.me));
        let deleted = meta.map(|meta| meta.deletions.predecessors(key, &stream.config.subjects));
        let Some(deleted) = deleted.filter(|deleted| !deleted.is_empty()) else { return false };
        inject_bug!(host.groups.config.limits, SuccessorIgnoresLease, { return false });
        self.successors.entry(stream.group.name.clone()).or_default().extend(deleted);
        self.schedule_review();
        true
    }

    /// Sends the pulses and counts the silence of peers, if a tick is due. Returns whether it was.
    pub(super) fn tick(&mut self, groups: &mut Groups, shard: ShardStatus) -> bool {
        if groups.now < self.pairs.deadline() {
            return false;
        }
        let max_message = groups.config.limits.peer_message.get().saturating_sub(VITALS_BYTES);
        let outcome =
            self.pairs.tick(groups.now, max_message, (shard.groups + 256) * UNACKED_PER_GROUP);
        self.follow_pairs(groups, outcome);
        groups.common.fitness.tick(&self.pairs);
        self.clocks.tick(groups.now, |peer| self.pairs.is_watched(peer));
        self.has_ticked = true;
        true
    }

    pub(super) fn receive(
        &mut self,
        groups: &mut Groups,
        from: PeerId,
        pulse: Pulse,
        vitals: Vitals,
    ) {
        let mut outcome = self.pairs.receive(groups.now, from, pulse);
        let changes = core::mem::take(&mut outcome.received);
        self.follow_pairs(groups, outcome);
        self.schedule_review().sleep.extend(changes.into_iter().map(|change| (from, change)));
        if !self.pairs.is_watched(from) {
            return;
        }
        if groups.common.fitness.receive(from, &vitals) {
            self.schedule_review().suspects.push((from, Duration::ZERO));
        }
        if !groups.common.cluster.knows_assignments {
            let lag = vitals.wall.since(groups.wall_time());
            groups.common.cluster.clock_lag = groups.common.cluster.clock_lag.max(lag);
        }
        self.clocks.note(groups.now, from, vitals.wall, vitals.clock_correction);
        let age = groups.wall_time().lead_over(vitals.wall);
        if groups.common.fitness.clocks.entry(from).or_default().note(age) {
            self.schedule_review().clocks.push(from);
        }
        if self.lease.receive(from, vitals) {
            self.greet(groups, from);
        }
    }

    fn follow_pairs(
        &mut self,
        groups: &mut Groups,
        Outcome { send, changed, silent, absent, .. }: Outcome,
    ) {
        send.into_iter().for_each(|(to, pulse)| self.send_pulse(groups, to, pulse));
        // A NATS server does not name the senders of the groups' messages, but the groups do.
        let (silence, news) = (self.pairs.silence() / 4 * 3, self.schedule_review());
        news.suspects.extend(silent.into_iter().map(|peer| (peer, silence)));
        news.absent
            .extend(absent.into_iter().filter(|it| !groups.slots.iter().any(|meta| meta.has(*it))));
        news.sleep.retain(|(peer, _)| !changed.contains(peer));
        news.changed.extend(changed);
    }

    fn send_pulse(&self, groups: &mut Groups, to: PeerId, pulse: Pulse) {
        let (condition, misses_recipient) = (groups.common.fitness.own, self.pairs.is_quiet(to));
        let (wall, lease) = (groups.wall_time(), self.lease.vitals(to, groups.now));
        let (revision, clock_correction) = (Revision::CURRENT, self.clocks.correction());
        // Release 0.4.0 does not know this reason. A later one derives it from the correction.
        let unfit = condition.unfit.filter(|it| *it != Unfit::WrongClock);
        let condition = Condition { unfit, ..condition };
        let vitals =
            Vitals { condition, misses_recipient, wall, revision, clock_correction, ..lease };
        groups.send_control(to, &Control::Vitals(groups.me, pulse, vitals));
    }

    /// Sends a pulse without waiting for the next tick.
    fn greet(&mut self, groups: &mut Groups, to: PeerId) {
        if let Some(pulse) = self.pairs.greeting(groups.now, to) {
            self.send_pulse(groups, to, pulse);
        }
    }

    /// Reviews fitness and lease if needed, and applies both to the meta group and the shard.
    pub(super) fn review(&mut self, host: &mut MetaHost, ledger: &mut Ledger, shard: ShardStatus) {
        if self.has_ticked || self.clocks.is_unsettled() {
            self.review_clock(host);
        }
        if host.meta().is_some_and(|it| it.applied() != self.lease.applied()) && has_lease(host) {
            self.schedule_review();
        }
        let Some(mut news) = self.news.take() else { return };
        news.hands_over = self.judge(host, ledger, shard);
        news.suspects.iter().for_each(|(peer, silence)| host.groups.suspect(*peer, *silence));
        if news.hands_over {
            self.handover.tick(&mut host.groups);
        }
        let (contacts, fitness) = (self.pairs.contacts(), host.groups.common.fitness.clone());
        let liveness = Liveness { contacts, fitness, fence: self.lease.fence(), news };
        host.tell(ToShard::Liveness(liveness.into()));
        let meta = host.meta().filter(|_| has_lease(host));
        let is_pending = |index: &Index| meta.is_some_and(|it| it.deletions.is_pending(*index));
        let free = self.successors.extract_if(.., |_, deleted| !deleted.iter().any(is_pending));
        let releases: Vec<_> = free.map(|(group, _)| ToShard::Release(group)).collect();
        host.mail.extend(releases);
    }

    /// Returns whether a tick has ended, or this server's own reason to be unfit has changed.
    fn judge(&mut self, host: &mut MetaHost, ledger: &mut Ledger, shard: ShardStatus) -> bool {
        let (now, has_ticked) = (host.groups.now, core::mem::take(&mut self.has_ticked));
        let elapsed = if has_ticked { self.pairs.interval() } else { Duration::ZERO };
        if has_ticked {
            if shard.has_streams {
                host.follow_from_outside();
            }
            let has_others = host.group().is_some_and(|meta| !meta.member.raft.others().is_empty());
            host.groups.common.fitness.is_isolated &= has_others || shard.is_cut_off;
            ledger.disk.tick(now, elapsed, ledger.oldest());
            ledger.disk.compare(host.groups.common.fitness.peer_latency());
        }
        let mut has_news = false;
        if has_lease(host)
            && let Some(Group {
                member: Member { raft, .. },
                machine: StateMachine::Meta(meta),
                ..
            }) = host.group_mut()
        {
            has_news = self.lease.review(raft, meta, now, elapsed);
        } else {
            self.lease.suspend();
        }
        let has_lapsed =
            !self.lease.is_valid(now) && self.lease.is_behind(false) && shard.has_streams;
        self.lapsed_for = if has_lapsed { self.lapsed_for + elapsed } else { Duration::ZERO };
        let reasons = [
            self.leaving,
            self.has_failed.then_some(Unfit::FailedDisk),
            ledger.disk.unfit(),
            host.groups.common.occupancy.disk_full.then_some(Unfit::FullDisk),
            Unfit::of_clock(self.clocks.error()),
            (self.lapsed_for >= self.pairs.silence()).then_some(Unfit::StaleMeta),
        ];
        host.groups.common.fitness.clock_error = self.clocks.error();
        let (unfit, latency) = (reasons.into_iter().flatten().max(), ledger.disk.latency());
        let own = Condition { unfit, latency, disconnected: shard.disconnected };
        let has_changed =
            core::mem::replace(&mut host.groups.common.fitness.own, own).unfit != unfit;
        if has_news || has_changed {
            let peers: Vec<_> = self.pairs.watched().collect();
            peers.into_iter().for_each(|peer| self.greet(&mut host.groups, peer));
        }
        self.publish(host);
        has_ticked || has_changed
    }

    /// Passes the view on to the driver, and to placement.
    fn publish(&mut self, host: &mut MetaHost) {
        let Groups { common, out, me, .. } = &mut host.groups;
        let (fitness, unfit) = (&common.fitness, common.fitness.unfit());
        if core::mem::replace(&mut self.reported, unfit) != unfit {
            out.push(Command::Report { group: None, report: Report::Fitness(unfit) });
        }
        let all = fitness.unfit_peers().chain(fitness.own.unfit.map(|it| (*me, it))).collect();
        let has_exits = core::mem::take(&mut self.has_exits);
        if let Some(meta) = host.meta_mut().filter(|meta| has_exits || meta.unfit != all) {
            meta.unfit = all;
            host.is_view_stale = true;
            if host.group().is_some_and(|meta| meta.leading.is_some()) {
                // The leader's next step moves the watches of a server that is gone.
                host.with(|_, _| {});
            }
        }
    }
}
