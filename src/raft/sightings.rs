//! What a member has seen that its census must look into, and which leaders it does not believe yet.

use crate::ids::PeerId;
use crate::internal::sorted::SortedSet;
use crate::time::Time;

#[derive(Debug, Default)]
pub(crate) struct Sightings {
    /// Whether a message has claimed a newer incarnation, or a leader that the census does not know.
    has_claim: bool,
    /// Whether a server has connected that may not be a member.
    has_visitor: bool,
    /// The sender of a message from an older incarnation.
    outdated: Option<PeerId>,
    /// A server that may lead another history: any for a forked member, or a non-member in a newer incarnation.
    leader: Option<PeerId>,
    /// The servers that knew no leader at their last response to the census.
    leaderless: SortedSet<PeerId>,
    /// The time until which a leader's message may be older than this member's start.
    doubts_until: Time,
    /// Whether the member has followed a leader since it opened.
    pub(super) has_followed: bool,
}

impl Sightings {
    pub(super) const fn note_claim(&mut self) {
        self.has_claim = true;
    }

    pub(crate) fn take_claim(&mut self) -> bool {
        core::mem::take(&mut self.has_claim)
    }

    pub(super) const fn note_leader(&mut self, leader: PeerId) {
        self.leader = Some(leader);
    }

    pub(crate) const fn take_leader(&mut self) -> Option<PeerId> {
        self.leader.take()
    }

    pub(crate) const fn note_visitor(&mut self) {
        self.has_visitor = true;
    }

    pub(crate) fn take_visitor(&mut self) -> bool {
        core::mem::take(&mut self.has_visitor)
    }

    pub(super) const fn note_outdated(&mut self, peer: PeerId) {
        self.outdated = Some(peer);
    }

    pub(crate) const fn take_outdated(&mut self) -> Option<PeerId> {
        self.outdated.take()
    }

    pub(crate) fn note_response(&mut self, peer: PeerId, has_leader: bool) {
        match has_leader {
            true => self.leaderless.remove(&peer),
            false => self.leaderless.insert(peer),
        };
    }

    pub(crate) fn forget_responses(&mut self) {
        self.leaderless.clear();
    }

    pub(super) const fn doubt_until(&mut self, time: Time) {
        self.doubts_until = time;
    }

    /// Whether this leader's message may be a delayed one.
    pub(super) fn doubts(&self, leader: PeerId, now: Time) -> bool {
        now < self.doubts_until || self.leaderless.contains(&leader)
    }
}
