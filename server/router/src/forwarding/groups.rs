//! Picks the member of a queue group. The publisher's node picks the node, and the receiving node the member.
//!
//! A node without a member that can take the message returns it. The publisher's node has by then
//! learned of any member that has left, and picks again.

use super::{Forwarding, Transit, weight_of};
use crate::ConnectionId;
use crate::envelope::Audience;
use crate::frame::{Leg, Order};
use crate::gate::{Cleared, Origin, Pass, Receiver};
use crate::leaves::{Side, words};

/// The number of times that a message may take one route. A member may leave and join meanwhile.
const MAX_VISITS: usize = 3;
/// The random picks of a queue group's member, before all are considered in turn.
const DRAWS: usize = 4;

/// A member of a queue group, or all that are behind one connection.
struct Member {
    entry: usize,
    receiver: Receiver<'static>,
    /// The number of its positions in the group, from the one that was asked for on.
    positions: u64,
}

/// A member that may get the message.
struct Candidate {
    entry: usize,
    pass: Pass<'static>,
    /// How much speaks against it: a congestion, a silent route, and earlier returns.
    drawback: usize,
}

impl Forwarding<'_> {
    /// Serves the queue groups of these entries, which are ordered by their names.
    #[inline]
    pub(super) fn give_to_groups(&mut self, mut entries: &[usize], transit: &mut Transit<'_>) {
        if let Origin::Route(from, order) = transit.message.origin() {
            if !order.queues.is_empty() {
                self.give_to_named_groups(entries, from, order, transit);
            }
            return;
        }
        while let Some(first) = entries.first() {
            let queue = |entry: &usize| &self.table.entries[*entry].key.queue;
            let count = entries.iter().take_while(|entry| queue(entry) == queue(first)).count();
            if transit.message.is_for_queue(queue(first)) {
                self.give_to_one(&entries[..count], transit);
            }
            entries = &entries[count..];
        }
    }

    /// Serves the groups that another server has named, and returns the message for those without a member.
    fn give_to_named_groups(
        &mut self,
        entries: &[usize],
        from: ConnectionId,
        order: &Order<'_>,
        transit: &mut Transit<'_>,
    ) {
        let mut unserved = Vec::new();
        for name in words(order.queues) {
            let queue = |entry: &usize| &self.table.entries[*entry].key.queue[..];
            let group = entries.partition_point(|entry| queue(entry) < name)
                ..entries.partition_point(|entry| queue(entry) <= name);
            if !self.give_to_one(&entries[group], transit) {
                unserved.extend(name.iter().chain(b" "));
            }
        }
        if !unserved.is_empty()
            && let Ok(pass) = self.gate().decide(transit.message, Receiver::WayBack(from), b"")
        {
            self.write_back(&pass, transit.message, &unserved);
        }
    }

    fn give_to_one(&mut self, group: &[usize], transit: &mut Transit<'_>) -> bool {
        let message = transit.message;
        let picked = self.pick(group, message).or_else(|| self.pick_leaf(group, message));
        picked.map(|Candidate { entry, pass, .. }| self.give(pass, entry, transit)).is_some()
    }

    /// Picks a random member of the queue group that these entries make up. The local JetStream is
    /// preferred, so that a direct get stays on a node that has a replica.
    fn pick(&mut self, group: &[usize], message: &Cleared<'_>) -> Option<Candidate> {
        let of_node = group.iter().find(|entry| self.table.entries[**entry].node);
        if let Some(node) = of_node.and_then(|entry| self.consider(*entry, Receiver::Node, message))
        {
            return Some(node);
        }
        let count = self.member(group, u64::MAX, message).err().filter(|count| *count > 0)?;
        let mut best: Option<Candidate> = None;
        let mut start = 0;
        let mut seen = 0;
        for attempt in 0.. {
            if attempt < DRAWS {
                start = self.random.bits() % count;
                seen = 0;
            }
            let Member { entry, receiver, positions } =
                self.member(group, (start + seen) % count, message).ok()?;
            if let Some(candidate) = self.consider(entry, receiver, message)
                && best.as_ref().is_none_or(|best| candidate.drawback < best.drawback)
            {
                best = Some(candidate);
            }
            seen += positions;
            if best.as_ref().is_some_and(|best| best.drawback == 0) || seen >= count {
                break;
            }
        }
        best
    }

    /// The member at a position among all that these entries have in the cluster. Past the last, returns the
    /// number of members.
    fn member(&self, group: &[usize], position: u64, message: &Cleared<'_>) -> Result<Member, u64> {
        let mut end = 0;
        for &entry in group {
            for &(id, members) in &self.table.entries[entry].routes {
                let receiver = Receiver::Route(id);
                if self.decide(message, receiver, entry).is_ok() {
                    // The members behind its spokes come last.
                    end += weight_of(members.direct, members, message.envelope());
                }
                if position < end {
                    return Ok(Member { entry, receiver, positions: end - position });
                }
            }
            if message.envelope().audience != Audience::Nodes {
                let clients = &self.table.entries[entry].clients;
                if position - end < clients.len() as u64 {
                    let receiver = Receiver::Subscription(clients[(position - end) as usize]);
                    return Ok(Member { entry, receiver, positions: 1 });
                }
                end += clients.len() as u64;
            }
        }
        Err(end)
    }

    /// Picks the members behind one leaf connection, by their weight, for a group that has none in the cluster.
    fn pick_leaf(&mut self, group: &[usize], message: &Cleared<'_>) -> Option<Candidate> {
        let mut best = None;
        let mut least = usize::MAX;
        let mut total = 0;
        for &entry in group {
            for position in 0..self.table.entries[entry].leaves.len() {
                let interest = self.table.entries[entry].leaves[position];
                let receiver = match interest.side {
                    Side::Route => Receiver::SpokesOfRoute(interest.via, interest.origin),
                    Side::Spoke | Side::Hub => Receiver::Leaf(interest.via),
                };
                let candidate = self.consider(entry, receiver, message);
                let Some(candidate) = candidate.filter(|candidate| candidate.drawback <= least)
                else {
                    continue;
                };
                let weight = u64::from(interest.weight);
                total = if candidate.drawback < least { weight } else { total + weight };
                least = candidate.drawback;
                if total == weight || self.random.bits() % total < weight {
                    best = Some(candidate);
                }
            }
        }
        best
    }

    fn consider(
        &self,
        entry: usize,
        receiver: Receiver<'static>,
        message: &Cleared<'_>,
    ) -> Option<Candidate> {
        let pass = self.decide(message, receiver, entry).ok()?;
        // A connection whose login is being checked again may lose the message.
        let of_connection = |id: ConnectionId| {
            usize::from(self.connections[id].is_congested)
                + 2 * usize::from(self.connections.client(id).is_waiting())
        };
        let drawback = match receiver {
            Receiver::Subscription(id) => of_connection(self.table.subscriptions[id].connection),
            Receiver::Leaf(id) if self.has_had_plain_copy(id, message) => return None,
            Receiver::Leaf(id) => of_connection(id),
            Receiver::Route(id) | Receiver::SpokesOfRoute(id, _) => {
                self.drawback_of_route(entry, id, message)?
            }
            _ => 0,
        };
        Some(Candidate { entry, pass, drawback })
    }

    /// A leaf gives each copy to its plain subscribers too, so it must not get a returned message again.
    fn has_had_plain_copy(&self, leaf: ConnectionId, message: &Cleared<'_>) -> bool {
        let envelope = message.envelope();
        matches!(message.origin().leg(), Some(Leg::Back | Leg::Again))
            && self.table.any(envelope.space, envelope.to, |entry| {
                entry.key.queue.is_empty() && entry.local_leaves().any(|id| id == leaf)
            })
    }

    /// Returns `None` for a route that has returned the message too often.
    fn drawback_of_route(
        &self,
        entry: usize,
        id: ConnectionId,
        message: &Cleared<'_>,
    ) -> Option<usize> {
        let route = &self.connections[id];
        let mut routes = self.table.entries[entry].routes.iter();
        let is_congested =
            route.is_congested || routes.any(|(of, members)| *of == id && members.are_congested);
        let visits =
            message.origin().routes_taken().filter(|number| *number == route.number).count();
        let is_suspect = route.as_route().is_some_and(|route| route.is_suspect());
        (visits < MAX_VISITS)
            .then_some(2 * (visits + usize::from(is_suspect)) + usize::from(is_congested))
    }
}
