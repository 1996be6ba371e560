//! The limit on bytes in flight across all stream catchups that a node serves.
//!
//! Each charge is released exactly once: by acknowledgements, or all at once when its catchup ends.
//! A catchup that finds no capacity, or finds others waiting, joins the end of a queue. Only the
//! head of the queue may take capacity, so no catchup starves.
//!
//! A dead peer holds its bytes in flight until its catchups time out. So each peer is limited to a
//! share of the budget, and the queue skips the catchups of a peer whose share is full.
//!
//! Upstream: the `gcb*` family in `server/jetstream_cluster.go`.

use crate::ids::{GroupId, PeerId};
use crate::internal::sorted::SortedMap;
use crate::subject::Token;

/// A node's bytes in flight, and the catchups that wait for capacity.
#[derive(Debug)]
pub struct Budget {
    max: u64,
    max_per_peer: u64,
    in_flight: u64,
    /// The share of each peer that has bytes in flight or is waiting. Catchups for unidentified
    /// peers share the `None` entry.
    peers: SortedMap<Option<PeerId>, Share>,
    /// Each waiter's peer and queue position. At most one entry per catchup that the node serves.
    positions: SortedMap<Waiter, (Option<PeerId>, u64)>,
    next_position: u64,
    /// Whether there is capacity for the head of the queue to retry.
    kick: bool,
}

/// The combined usage of one peer's catchups.
#[derive(Debug, Default)]
struct Share {
    in_flight: u64,
    /// The waiters in arrival order, with the bytes that each needs.
    queue: SortedMap<u64, (Waiter, u64)>,
}

/// A catchup that a group serves, identified by the token of its acknowledgement subject.
pub(crate) type Waiter = (GroupId, Token);

impl Budget {
    /// Creates a budget of `max` bytes, of which one peer may use `max_per_peer`.
    pub const fn new(max: u64, max_per_peer: u64) -> Self {
        Self {
            max,
            max_per_peer,
            in_flight: 0,
            peers: SortedMap::new(),
            positions: SortedMap::new(),
            next_position: 0,
            kick: false,
        }
    }

    /// Changes the limits. The bytes in flight may exceed the new ones for a while.
    pub(crate) const fn resize(&mut self, max: u64, max_per_peer: u64) {
        self.kick |= max > self.max;
        (self.max, self.max_per_peer) = (max, max_per_peer);
    }

    /// Bytes in flight on the whole node. Upstream: `gcbTotal`.
    pub const fn total(&self) -> u64 {
        self.in_flight
    }

    /// Whether the bytes in flight are below the limit. Upstream: `gcbBelowMax`.
    pub const fn is_below_max(&self) -> bool {
        self.in_flight < self.max
    }

    /// Adds `bytes` to the node's total and to `charge`, ignoring the limits. Upstream: `gcbAdd`.
    pub fn add(&mut self, charge: &mut Charge, bytes: u64) {
        charge.bytes += bytes;
        self.in_flight += bytes;
        self.peers.entry(charge.peer).or_default().in_flight += bytes;
    }

    /// Charges `bytes` and returns `true` if no other waiter heads the queue and they fit both the
    /// budget and the peer's share. Any size fits a budget or share with nothing in flight.
    /// Otherwise queues the waiter for [`woken`](Self::woken).
    pub fn try_add(&mut self, waiter: Waiter, charge: &mut Charge, bytes: u64) -> bool {
        let fits = self.in_flight == 0 || self.in_flight.saturating_add(bytes) <= self.max;
        let first = self.first().is_none_or(|first| first == waiter);
        let share = self.peers.entry(charge.peer).or_default();
        if !fits || !first || !share.has_capacity(bytes, self.max_per_peer) {
            self.positions.entry(waiter).or_insert_with(|| {
                let position = self.next_position;
                self.next_position += 1;
                share.queue.insert(position, (waiter, bytes));
                (charge.peer, position)
            });
            return false;
        }
        self.dequeue(&waiter);
        self.add(charge, bytes);
        // The remaining capacity may be enough for the next waiter.
        self.wake();
        true
    }

    /// Removes a waiter that no longer needs capacity from the queue, if it is queued.
    pub fn leave(&mut self, waiter: &Waiter) {
        self.dequeue(waiter);
        self.wake();
    }

    fn dequeue(&mut self, waiter: &Waiter) {
        let Some((peer, position)) = self.positions.remove(waiter) else { return };
        if let Some(share) = self.peers.get_mut(&peer) {
            share.queue.remove(&position);
        }
        self.forget_idle(peer);
    }

    fn forget_idle(&mut self, peer: Option<PeerId>) {
        if self.peers.get(&peer).is_some_and(|share| share.in_flight == 0 && share.queue.is_empty())
        {
            self.peers.remove(&peer);
        }
    }

    /// The earliest waiter whose peer's share has capacity. Linear in the number of peers served.
    fn first(&self) -> Option<Waiter> {
        let first_of = |share: &Share| {
            let (position, (waiter, bytes)) = share.queue.first_key_value()?;
            share.has_capacity(*bytes, self.max_per_peer).then_some((*position, *waiter))
        };
        self.peers.values().filter_map(first_of).min().map(|(_, waiter)| waiter)
    }

    /// Releases part of a charge, never more than is charged. Upstream: `gcbSub`.
    pub fn release(&mut self, charge: &mut Charge, bytes: u64) {
        let bytes = bytes.min(charge.bytes);
        charge.bytes -= bytes;
        assert!(self.in_flight >= bytes, "released bytes were charged before");
        self.in_flight -= bytes;
        if let Some(share) = self.peers.get_mut(&charge.peer) {
            share.in_flight -= bytes;
        }
        self.forget_idle(charge.peer);
        self.wake();
    }

    /// Releases what a finished catchup still holds, once. Upstream: `gcbSubLast`.
    pub fn release_last(&mut self, charge: &mut Charge) {
        self.release(charge, charge.bytes);
    }

    /// The head of the queue, if it may retry. Upstream: `cbKickChan`.
    pub fn woken(&mut self) -> Option<Waiter> {
        core::mem::take(&mut self.kick).then(|| self.first()).flatten()
    }

    const fn wake(&mut self) {
        self.kick = self.is_below_max();
    }
}

impl Share {
    /// Whether `bytes` more fit within the peer's limit, or the peer has nothing in flight.
    const fn has_capacity(&self, bytes: u64, max: u64) -> bool {
        self.in_flight == 0 || self.in_flight.saturating_add(bytes) <= max
    }
}

/// The bytes that one catchup has in flight.
#[derive(Debug, Default)]
pub struct Charge {
    peer: Option<PeerId>,
    bytes: u64,
}

impl Charge {
    /// Creates an empty charge for a catchup of `peer`.
    pub const fn of(peer: Option<PeerId>) -> Self {
        Self { peer, bytes: 0 }
    }

    /// Bytes charged and not released.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Waiter = (GroupId(1), *b"tokenone");
    const TWO: Waiter = (GroupId(2), *b"tokenone");
    const THREE: Waiter = (GroupId(2), *b"tokentwo");

    #[test]
    fn what_is_charged_is_released_once() {
        let (mut budget, mut charge) = (Budget::new(100, u64::MAX), Charge::default());
        budget.add(&mut charge, 70);
        budget.release(&mut charge, 1000);
        assert_eq!((budget.total(), charge.bytes()), (0, 0));
        budget.add(&mut charge, 120);
        assert!(!budget.is_below_max());
        budget.release_last(&mut charge);
        budget.release_last(&mut charge);
        assert_eq!(budget.total(), 0);
    }

    #[test]
    fn waiters_are_woken_in_turn_and_only_below_the_maximum() {
        let mut budget = Budget::new(100, u64::MAX);
        let (mut one, mut two, mut three) = Default::default();
        assert!(budget.try_add(ONE, &mut one, 100));
        assert!(!budget.try_add(TWO, &mut two, 60));
        assert!(!budget.try_add(THREE, &mut three, 40));
        assert!(!budget.try_add(TWO, &mut two, 60));
        assert_eq!(budget.woken(), None);
        budget.release(&mut one, 70);
        assert_eq!(budget.woken(), Some(TWO));
        assert_eq!(budget.woken(), None);
        assert!(budget.try_add(TWO, &mut two, 60));
        assert_eq!(budget.woken(), Some(THREE), "ten bytes are left, so the next may try");
        assert!(!budget.try_add(THREE, &mut three, 40));
        budget.release_last(&mut one);
        assert_eq!(budget.woken(), Some(THREE));
        assert!(budget.try_add(THREE, &mut three, 40));
    }

    #[test]
    fn who_frees_room_does_not_take_it_from_the_first_in_line() {
        let mut budget = Budget::new(100, u64::MAX);
        let (mut one, mut two) = Default::default();
        assert!(budget.try_add(ONE, &mut one, 80));
        assert!(!budget.try_add(TWO, &mut two, 90));
        budget.release(&mut one, 40);
        assert!(!budget.try_add(ONE, &mut one, 40), "there is room, but not for it");
        assert!(!budget.try_add(TWO, &mut two, 90), "it waits on, as the first");
        budget.release_last(&mut one);
        assert_eq!(budget.woken(), Some(TWO));
        assert!(budget.try_add(TWO, &mut two, 90));
        assert_eq!(budget.woken(), Some(ONE));
    }

    #[test]
    fn who_leaves_the_line_makes_way_for_the_next() {
        let mut budget = Budget::new(100, u64::MAX);
        let (mut one, mut two, mut three) = Default::default();
        assert!(budget.try_add(ONE, &mut one, 60));
        assert!(!budget.try_add(TWO, &mut two, 60));
        assert!(!budget.try_add(THREE, &mut three, 40));
        budget.leave(&TWO);
        assert_eq!(budget.woken(), Some(THREE));
        assert!(budget.try_add(THREE, &mut three, 40));
        assert_eq!(budget.woken(), None, "nobody is left");
    }

    #[test]
    fn a_single_catchup_goes_on_whatever_its_size() {
        let (mut budget, mut charge) = (Budget::new(10, u64::MAX), Charge::default());
        assert!(budget.try_add(ONE, &mut charge, 50));
        assert!(!budget.try_add(ONE, &mut charge, 1));
    }

    #[test]
    fn what_one_peer_holds_keeps_nobody_else_waiting() {
        let [dead, alive] = ["n2", "n3"].map(|name| Some(PeerId::from_name(name)));
        let mut budget = Budget::new(100, 50);
        let (mut one, mut two, mut three) = (Charge::of(dead), Charge::of(dead), Charge::of(alive));
        assert!(budget.try_add(ONE, &mut one, 30));
        assert!(!budget.try_add(TWO, &mut two, 30), "its share would be too large");
        assert!(budget.try_add(THREE, &mut three, 30), "the first in line is passed over");
        budget.release_last(&mut one);
        assert_eq!(budget.woken(), Some(TWO));
        assert!(budget.try_add(TWO, &mut two, 30));
        budget.release_last(&mut two);
        budget.release_last(&mut three);
        assert!(budget.peers.is_empty() && budget.positions.is_empty());
    }
}
