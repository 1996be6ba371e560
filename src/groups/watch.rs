//! Keeps the view of the servers' fitness and this server's lease current, and applies both to the
//! groups.
//!
//! Invariant: a review runs only after the groups of deleted streams were closed, and the pulses
//! say only what the last review found.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::Groups;
use super::group::{Group, StateMachine};
use super::handover::Handover;
use super::lease::Lease;
use crate::cluster::assignments::StreamKey;
use crate::command::{Command, Report};
use crate::event::Failure;
use crate::ids::{GroupId, Index, PeerId};
use crate::random::Random;
use crate::stream::Stream;
use crate::time::Duration;
use crate::wire::control::{Condition, Control, Pulse, Unfit, Vitals};
use crate::wire::{StorageType, StreamConfig};

/// An upper limit on the bytes that [`Vitals`] add to a pulse.
pub(super) const VITALS_BYTES: u64 = 212;

/// The state behind [`Event::WatchFitness`](crate::event::Event::WatchFitness).
#[derive(Debug, Default)]
pub(crate) struct Watch {
    /// Whether anything but the meta group's progress calls for a review.
    pub(super) is_due: bool,
    /// Whether the pairs have ticked since the last review.
    pub(super) has_ticked: bool,
    /// What the driver has announced about the server's end.
    leaving: Option<Unfit>,
    /// Whether the disk has failed a write.
    has_failed: bool,
    /// The last [`Report::Fitness`].
    reported: Option<Unfit>,
    /// The peers to which this server leaves direct gets.
    readers: Vec<PeerId>,
    handover: Handover,
    lease: Lease,
    /// The time for which the server's streams have waited for the meta group.
    lapsed_for: Duration,
    /// The new streams that wait, each with the records that delete its predecessors.
    successors: BTreeMap<GroupId, Vec<Index>>,
}

impl Watch {
    pub(super) fn start(groups: &mut Groups) {
        if !groups.pace.pairs.silence().is_zero() && !groups.pace.fitness.is_watched {
            let seed = Random::salt(groups.config.seed, &groups.config.name);
            groups.watch.lease = Lease::new(Random::new(seed ^ groups.now.as_nanos()).bits());
            groups.pace.pairs.ticks_alone = true;
            (groups.pace.fitness.is_watched, groups.watch.is_due) = (true, true);
        }
    }

    /// Notes that the server is a lame duck, or stops.
    pub(super) fn leave(&mut self, how: Unfit) {
        (self.leaving, self.is_due) = (self.leaving.max(Some(how)), true);
    }

    /// Notes a write that has failed for good. An idle group would not find out until its next one.
    pub(super) fn write_failed(groups: &mut Groups, id: GroupId, failure: &Failure) {
        let is_on_disk = groups.slots.get(id).is_some_and(|group| !group.in_memory);
        if is_on_disk && !matches!(failure, Failure::Damaged(_)) {
            (groups.watch.has_failed, groups.watch.is_due) = (true, true);
        }
    }

    /// Whether new clients should come to this server. If no other is fitter, they must.
    pub(crate) fn wants_clients(groups: &Groups) -> bool {
        groups.watch.leaving.is_none() && groups.pace.fitness.fitter_peers().next().is_none()
    }

    /// Whether a group is a stream that may have a successor, and must refuse requests.
    pub(crate) fn is_fenced(groups: &Groups, id: GroupId) -> bool {
        let (lease, now) = (&groups.watch.lease, groups.now);
        !lease.is_valid(now)
            && groups.assigned.stream_of(id).and(groups.stream(id)).is_some_and(|stream| {
                let config = stream.config();
                config.is_linearizable()
                    || lease.is_in_doubt(now, config.storage == StorageType::Memory)
            })
    }

    /// Keeps a stream that was just opened from serving while a predecessor may.
    pub(super) fn hold(groups: &mut Groups, id: GroupId, key: &StreamKey, config: &StreamConfig) {
        let meta = groups.meta_group().filter(|_| Self::has_lease(groups)).and_then(Group::meta);
        let deleted = meta.map(|meta| meta.deletions.predecessors(key, &config.subjects));
        if let Some(deleted) = deleted.filter(|deleted| !deleted.is_empty())
            && let Some(group) = groups.slots.get_mut(id)
        {
            (group.has_predecessor, groups.watch.is_due) = (true, true);
            groups.watch.successors.insert(id, deleted);
        }
    }

    /// Whether the meta group's members send pulses: no nats-server or outdated node is among them.
    fn has_lease(groups: &Groups) -> bool {
        groups.pace.fitness.is_watched
            && groups.pace.outdated.peers().next().is_none()
            && groups.meta_group().is_some_and(|meta| meta.raft.is_self_managed())
    }

    pub(super) fn send_pulse(groups: &mut Groups, to: PeerId, pulse: Pulse) {
        let Groups { pace, watch, me, now, .. } = groups;
        let control = if pace.fitness.is_watched {
            let (condition, misses_recipient) = (pace.fitness.own, pace.pairs.is_quiet(to));
            let wall = pace.wall.at(*now);
            let vitals =
                Vitals { condition, misses_recipient, wall, ..watch.lease.vitals(to, *now) };
            Control::Vitals(*me, pulse, vitals)
        } else {
            Control::Pulse(*me, pulse)
        };
        groups.send_control(to, &control);
    }

    pub(super) fn connected(groups: &mut Groups, peer: PeerId) {
        groups.watch.lease.ask(peer, groups.now);
        Self::greet(groups, peer);
    }

    /// Sends a pulse without waiting for the next tick.
    fn greet(groups: &mut Groups, to: PeerId) {
        if let Some(pulse) = groups.pace.pairs.greeting(to) {
            Self::send_pulse(groups, to, pulse);
        }
    }

    /// Handles what follows a peer's pulse.
    pub(super) fn receive(groups: &mut Groups, from: PeerId, vitals: Option<Vitals>) {
        if !groups.pace.fitness.is_watched || !groups.pace.pairs.is_watched(from) {
            return;
        }
        groups.watch.is_due = true;
        if groups.pace.fitness.receive(from, vitals.as_ref()) {
            groups.suspect(from, Duration::ZERO);
        }
        if let Some(age) = vitals.as_ref().map(|it| groups.wall_time().since(it.wall))
            && groups.pace.fitness.clocks.entry(from).or_default().note(age)
        {
            let expires = |group: &Group| group.stream().is_some_and(Stream::may_expire);
            for id in groups.select(|it| it.raft.leader() == Some(from) && expires(it)) {
                groups.with(id, |_, _| {});
            }
        }
        if groups.watch.lease.receive(from, vitals) {
            Self::greet(groups, from);
        }
    }

    /// Reviews fitness and lease if needed. The meta group `may_have_moved` since the last call.
    pub(crate) fn review(groups: &mut Groups, may_have_moved: bool) {
        let Groups { watch, pace, .. } = &*groups;
        let has_moved = || {
            let meta = groups.meta_group().and_then(Group::meta);
            meta.is_some_and(|it| it.applied() != watch.lease.applied()) && Self::has_lease(groups)
        };
        let is_due = || watch.is_due || watch.has_ticked || may_have_moved && has_moved();
        if !pace.fitness.is_watched || !is_due() {
            return;
        }
        groups.watch.is_due = false;
        let has_ticked = core::mem::take(&mut groups.watch.has_ticked);
        let elapsed = if has_ticked { groups.pace.pairs.interval() } else { Duration::ZERO };
        if has_ticked {
            let Groups { ledger, pace, slots, now, .. } = groups;
            pace.fitness.tick(&pace.pairs);
            pace.fitness.is_isolated = pace.fitness.is_isolated
                && slots.iter().any(|group| !group.raft.others().is_empty());
            ledger.disk.tick(*now, elapsed, ledger.oldest());
            ledger.disk.compare(pace.fitness.peer_latency());
        }
        let has_news = Self::review_lease(groups, elapsed);
        let has_changed = Self::review_condition(groups);
        if has_news || has_changed {
            let peers: Vec<_> = groups.pace.pairs.watched().collect();
            peers.into_iter().for_each(|peer| Self::greet(groups, peer));
        }
        Self::publish(groups);
        if has_ticked || has_changed {
            let mut handover = core::mem::take(&mut groups.watch.handover);
            handover.tick(groups);
            groups.watch.handover = handover;
        }
    }

    /// Returns whether peers wait for the result.
    fn review_lease(groups: &mut Groups, elapsed: Duration) -> bool {
        let id = groups.meta.filter(|_| Self::has_lease(groups));
        let Self { lease, successors, lapsed_for, .. } = &mut groups.watch;
        let (has_news, deletions) = match id.and_then(|id| groups.slots.get_mut(id)) {
            Some(Group { raft, machine: StateMachine::Meta(meta), .. }) => {
                let has_news = lease.review(raft, meta, groups.now, elapsed);
                (has_news, Some(&meta.deletions))
            }
            _ => {
                lease.suspend();
                (false, None)
            }
        };
        let has_lapsed =
            !lease.is_valid(groups.now) && lease.is_behind(false) && groups.assigned.has_streams();
        *lapsed_for = if has_lapsed { *lapsed_for + elapsed } else { Duration::ZERO };
        let is_pending = |index: &Index| deletions.is_some_and(|it| it.is_pending(*index));
        let free = successors.extract_if(.., |_, deleted| !deleted.iter().any(is_pending));
        for (id, _) in free.collect::<Vec<_>>() {
            groups.with(id, |group, _| group.has_predecessor = false);
        }
        has_news
    }

    /// Returns whether this server's own reason to be unfit has changed.
    fn review_condition(groups: &mut Groups) -> bool {
        let Groups { watch, pace, ledger, out, .. } = groups;
        let reasons = [
            watch.leaving,
            watch.has_failed.then_some(Unfit::FailedDisk),
            ledger.disk.unfit(),
            pace.disk_full.then_some(Unfit::FullDisk),
            (watch.lapsed_for >= pace.pairs.silence()).then_some(Unfit::StaleMeta),
        ];
        let disconnected = out.links().filter(|link| link.enabled && !link.is_connected());
        let own = Condition {
            unfit: reasons.into_iter().flatten().max(),
            latency: ledger.disk.latency(),
            disconnected: disconnected.fold(0, |bits, link| bits | 1 << (link.number % 64)),
        };
        core::mem::replace(&mut pace.fitness.own, own).unfit != own.unfit
    }

    /// Passes the view on to the driver, to placement, and to the subscriptions for direct gets.
    fn publish(groups: &mut Groups) {
        let Groups { watch, pace, out, slots, meta, me, .. } = groups;
        let (fitness, unfit) = (&pace.fitness, pace.fitness.unfit());
        if core::mem::replace(&mut watch.reported, unfit) != unfit {
            out.push(Command::Report { group: None, report: Report::Fitness(unfit) });
        }
        if let Some(meta) = meta.and_then(|id| slots.get_mut(id)?.meta_mut()) {
            meta.unfit =
                fitness.unfit_peers().chain(fitness.own.unfit.map(|it| (*me, it))).collect();
        }
        let readers: Vec<_> = fitness.fitter_peers().filter(|_| fitness.avoids_reads()).collect();
        if watch.readers != readers {
            watch.readers = readers;
            let is_read = |it: &StreamConfig| it.allow_direct || it.mirror_direct;
            for id in groups.select(|it| it.stream().is_some_and(|it| is_read(it.config()))) {
                groups.with(id, |_, _| {});
            }
        }
    }
}
