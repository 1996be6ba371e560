//! The lease under which a server's streams accept requests. It needs no meta leader.
//!
//! Invariant: no server with a lease runs a deleted stream whose successor serves. A server
//! needs recent grants from enough members of the meta group that every quorum includes one, and a
//! grant counts only once the server has applied the deletions that its sender has. A successor
//! waits until the old replicas are closed, or the grants from before the deletion have expired.
//!
//! A server may be the last that runs, so only linearizable streams always need the lease. The others
//! do without it once the peers in reach have been asked, and know of no further deletion.

use alloc::vec::Vec;

use crate::cluster::deletions::Deletion;
use crate::cluster::meta::Meta;
use crate::exchange::Fence;
use crate::ids::{Index, PeerId};
use crate::internal::sorted::SortedMap;
use crate::raft::{Members, Raft};
use crate::time::{Duration, Time};
use crate::wire::control::{MetaProgress, Stamp, Vitals};

/// The time from a request until its grant expires. All servers must agree on it.
const DURATION: Duration = Duration::from_secs(10);
/// The time that others wait for that, whose clocks may run faster.
const EXPIRY: Duration = Duration::from_secs(11);
/// The time that a peer has to respond after a start, a pause or a new connection.
const RESPONSE_TIME: Duration = Duration::from_secs(3);
/// Maximum members that a pulse names as expired.
const MAX_EXPIRED: usize = 8;

/// This server's lease, and its grants to the other members of the meta group.
#[derive(Debug, Default)]
pub(super) struct Lease {
    /// Distinguishes this run's requests from those of an earlier one, whose clock may have differed.
    run: u64,
    /// The end of the lease; `None` if this server needs no other's grant.
    until: Option<Time>,
    own: MetaProgress,
    reviewed: Time,
    /// Whether this server remembers all deletions that it has ever applied.
    may_grant: bool,
    peers: SortedMap<PeerId, Peer>,
}

#[derive(Debug, Default)]
struct Peer {
    /// Its last request, and the time since then in ticks.
    request: Option<Stamp>,
    request_age: Duration,
    progress: MetaProgress,
    /// The time of a request that it must grant, and how much longer it is waited for.
    asked: Time,
    patience: Duration,
    /// The end of its last grant that counts.
    granted_until: Time,
    /// Its oldest and its newest grant that do not count yet.
    waiting: Vec<Grant>,
}

#[derive(Debug)]
struct Grant {
    after: Index,
    until: Time,
}

impl Lease {
    pub(super) fn new(run: u64) -> Self {
        Self { run, ..Self::default() }
    }

    pub(super) fn is_valid(&self, now: Time) -> bool {
        self.until.is_none_or(|until| now < until)
    }

    /// The time of the last request that renewed the lease, if the next renewal is overdue.
    pub(super) fn uninformed_since(&self, now: Time) -> Option<Time> {
        let renewed = Time::ZERO + self.until?.since(Time::ZERO + DURATION);
        (now.since(renewed) >= RESPONSE_TIME).then_some(renewed)
    }

    /// Whether a peer in contact has a deletion that this server has not applied: of a stream
    /// `in_memory`, or else of any.
    pub(super) fn is_behind(&self, in_memory: bool) -> bool {
        let last = |it: &MetaProgress| {
            if in_memory { it.last_deletion_in_memory } else { it.last_deletion }
        };
        let mut in_contact = self.peers.values().filter(|peer| peer.request_age < RESPONSE_TIME);
        in_contact.any(|peer| last(&peer.progress) > self.own.applied)
    }

    /// Without the lease, a stream must stop if a peer has such a deletion, or has not had time to say so.
    pub(super) fn fence(&self) -> Fence {
        let is_asking = self.peers.values().any(|it| !it.patience.is_zero());
        let [in_memory, in_files] =
            [true, false].map(|in_memory| match is_asking || self.is_behind(in_memory) {
                true => self.until,
                false => self.until.map(|until| until.max(self.paused_from())),
            });
        Fence { linearizable: self.until, in_memory, in_files }
    }

    /// The time from which the lack of a review shows that this server was paused.
    fn paused_from(&self) -> Time {
        self.reviewed + DURATION / 2
    }

    /// Waits for the response of a peer that may have news.
    pub(super) fn ask(&mut self, peer: PeerId, now: Time) {
        self.peers.entry(peer).and_modify(|it| (it.asked, it.patience) = (now, RESPONSE_TIME));
    }

    /// Lets the streams serve without a lease, and grants none, until the next review.
    pub(super) fn suspend(&mut self) {
        *self = Self::new(self.run);
    }

    /// The last record of the meta group that the lease reflects.
    pub(super) const fn applied(&self) -> Index {
        self.own.applied
    }

    /// The lease's part of a pulse.
    pub(super) fn vitals(&self, to: PeerId, now: Time) -> Vitals {
        let granted = self.peers.get(&to).and_then(|peer| peer.request).filter(|_| self.may_grant);
        let stamp = Stamp { run: self.run, time: now };
        Vitals { stamp, granted, meta: self.own.clone(), ..Vitals::default() }
    }

    /// Handles a pulse. Returns whether its sender may lack a lease, and needs a prompt response.
    pub(super) fn receive(&mut self, from: PeerId, vitals: Vitals) -> bool {
        let Some(peer) = self.peers.get_mut(&from) else { return false };
        let Vitals { stamp, granted, meta, .. } = vitals;
        // The quorums of other members need not include any of those that this server counts.
        if let Some(granted) = granted.filter(|it| it.run == self.run)
            && meta.members == self.own.members
        {
            if granted.time >= peer.asked {
                peer.patience = Duration::ZERO;
            }
            peer.waiting.truncate(1);
            peer.waiting.push(Grant { after: meta.last_deletion, until: granted.time + DURATION });
        }
        (peer.progress, peer.request_age) = (meta, Duration::ZERO);
        let is_recent = |it: Stamp| it.run == stamp.run && stamp.time.since(it.time) < DURATION / 2;
        !peer.request.replace(stamp).is_some_and(is_recent)
    }

    /// Follows the meta group, whose applied records have taken effect. `elapsed` is the
    /// length of a tick that has just ended, or zero. Returns whether peers wait for the news.
    pub(super) fn review(
        &mut self,
        raft: &Raft,
        meta: &mut Meta,
        now: Time,
        elapsed: Duration,
    ) -> bool {
        let (members, me) = (raft.members(), raft.me());
        let (applied, deletions) = (meta.applied(), &mut meta.deletions);
        self.peers.retain(|id, _| members.contains(id));
        for id in raft.others().iter() {
            let peer = self.peers.entry(*id).or_default();
            peer.request_age += elapsed;
            peer.patience = peer.patience.saturating_sub(elapsed);
            for grant in peer.waiting.extract_if(.., |grant| grant.after <= applied) {
                peer.granted_until = peer.granted_until.max(grant.until);
            }
        }
        if now >= self.paused_from() {
            raft.others().iter().for_each(|peer| self.ask(*peer, now));
        }
        self.reviewed = now;
        let news = |Self { own, may_grant, .. }: &Self| {
            (own.members, own.last_deletion.min(own.applied), *may_grant)
        };
        let before = news(self);
        if raft.is_current() {
            // A leader may have replaced the record that the disk had at the start.
            deletions.last = deletions.last.min(applied);
        }
        let expired = self.peers.iter().filter(|(_, peer)| peer.request_age >= EXPIRY);
        self.own = MetaProgress {
            members: members.iter().fold(0, |digest: u64, peer| {
                digest.wrapping_mul(31).wrapping_add(u64::from_le_bytes(*peer.as_bytes()))
            }),
            applied,
            last_deletion: deletions.last,
            last_deletion_in_memory: deletions.last_in_memory.min(deletions.last),
            expired: expired.map(|(id, _)| *id).take(MAX_EXPIRED).collect(),
        };
        self.may_grant = raft.is_intact() && raft.may_have_forgotten().is_some();
        self.until = self.end(members, me);
        deletions.pending.retain_mut(|deletion| {
            if self.informed(deletion.index).count() >= members.quorum() {
                deletion.known_for += elapsed;
            }
            // The first tick may end at once.
            deletion.known_for < EXPIRY + elapsed && self.may_serve(deletion, members, me)
        });
        news(self) != before
    }

    fn end(&self, members: &Members, me: PeerId) -> Option<Time> {
        if self.peers.is_empty() {
            return None;
        } else if self.own.applied < self.own.last_deletion {
            return Some(Time::ZERO);
        }
        let given = usize::from(self.may_grant && members.contains(&me));
        let place = members.size().checked_sub(members.quorum() + given)?;
        let mut ends: Vec<_> = self.peers.values().map(|peer| peer.granted_until).collect();
        ends.sort_unstable_by(|a, b| b.cmp(a));
        Some(ends.get(place).copied().unwrap_or(Time::ZERO))
    }

    /// The members that have applied a record, including this one.
    fn informed(&self, index: Index) -> impl Iterator<Item = &MetaProgress> {
        let others = self.peers.values().map(|it| &it.progress);
        others.chain([&self.own]).filter(move |progress| progress.applied >= index)
    }

    /// Whether enough replicas of a deleted stream may be open, and one of them have a lease.
    fn may_serve(&self, deletion: &Deletion, members: &Members, me: PeerId) -> bool {
        let (mut open, quorum) = match &deletion.stream {
            Some(stream) => (stream.servers.clone(), stream.quorum),
            None => (members.iter().collect(), 1),
        };
        let has_closed = |peer: &Peer| peer.progress.applied >= deletion.index;
        open.retain(|id| *id != me && !self.peers.get(id).is_some_and(has_closed));
        let has_expired = |id: &PeerId| {
            let witnesses = self.informed(deletion.index).filter(|it| it.expired.contains(id));
            witnesses.count() >= members.quorum()
        };
        open.len() >= quorum && !open.iter().all(has_expired)
    }
}
