//! Membership changes for tests, and an independent decoder of the membership in a log.

use bytes::Bytes;
use jetwake::event::Request;
use jetwake::ids::{GroupId, PeerId, RequestId};
use jetwake::time::Duration;

use crate::client::{Told, told};
use crate::cluster::Cluster;
use crate::network::Machine;
use crate::records::AppendEntry;

/// A change of a group's members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A machine becomes a member.
    Add(Machine),
    /// A machine stops being a member.
    Remove(Machine),
}

/// The members of a group after some record, and the cluster size that determines the quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Voters {
    /// A bit for each machine.
    machines: u64,
    size: usize,
}

impl Voters {
    /// The first `count` machines.
    pub const fn founders(count: usize) -> Self {
        let machines = if count >= 64 { u64::MAX } else { (1 << count) - 1 };
        Self { machines, size: count }
    }

    pub fn of(machines: impl Iterator<Item = Machine>) -> Self {
        let machines = machines.fold(0_u64, |all, machine| all | 1 << machine.0);
        Self { machines, size: machines.count_ones() as usize }
    }

    pub const fn contains(self, machine: Machine) -> bool {
        self.machines >> machine.0 & 1 == 1
    }

    pub(crate) fn only(peer: PeerId) -> Self {
        Self { machines: bit_of(peer).unwrap_or(0), size: 1 }
    }

    /// The members after a machine is added, or removed if it is one.
    pub(crate) const fn toggled(self, machine: Machine) -> Self {
        let machines = self.machines ^ 1 << machine.0;
        Self { machines, size: machines.count_ones() as usize }
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = Machine> {
        (0..64 - self.machines.leading_zeros() as usize)
            .map(Machine)
            .filter(move |at| self.contains(*at))
    }

    pub const fn quorum(self) -> usize {
        self.size / 2 + 1
    }

    /// Whether both have the same machines, regardless of the cluster size.
    pub const fn are_those_of(self, other: Self) -> bool {
        self.machines == other.machines
    }

    /// The members after a record is appended.
    #[must_use]
    pub fn after(mut self, entry: &AppendEntry) -> Self {
        for (kind, data) in &entry.entries {
            match kind {
                2 => self = Self::of_peer_state(data).unwrap_or(self),
                3 | 4 => {
                    let Some(bit) = peer(data).and_then(bit_of) else { continue };
                    let member = self.machines & bit != 0;
                    if *kind == 3 {
                        self.machines |= bit;
                        self.size = self.size.max(self.machines.count_ones() as usize);
                    } else if member {
                        self.machines &= !bit;
                        self.size -= 1;
                    }
                }
                _ => {}
            }
        }
        self
    }

    /// Decodes the members of a peer state.
    pub fn of_peer_state(data: &Bytes) -> Option<Self> {
        let number = |at: usize| {
            let bytes = data.get(at..at + 4)?.try_into().ok()?;
            Some(u32::from_le_bytes(bytes) as usize)
        };
        let (size, count) = (number(0)?, number(4)?);
        let mut machines = 0;
        for place in 0..count {
            let at = 8 + 8 * place;
            machines |= peer(data.get(at..at + 8)?).and_then(bit_of)?;
        }
        Some(Self { machines, size: size.max(count) })
    }
}

fn peer(data: &[u8]) -> Option<PeerId> {
    PeerId::from_wire(data.try_into().ok()?)
}

fn bit_of(peer: PeerId) -> Option<u64> {
    let machine = (0..64).find(|at| PeerId::from_name(&Machine(*at).to_string()) == peer)?;
    Some(1 << machine)
}

impl Cluster {
    /// Requests a membership change from a group's leader. Returns `None` if there is no leader.
    pub fn change_membership(&mut self, group: GroupId, change: Change) -> Option<RequestId> {
        let leader = self.leader(group)?;
        let (what, request) = match change {
            Change::Add(machine) => {
                ("additions asked for", Request::AddPeer { peer: self.process(machine).peer })
            }
            Change::Remove(machine) => {
                ("removals asked for", Request::RemovePeer { peer: self.process(machine).peer })
            }
        };
        self.note(Some(leader), what);
        Some(self.ask(leader, group, request))
    }

    /// Requests a membership change, and advances time until it is committed. Retries after an
    /// error or a timeout.
    ///
    /// # Panics
    /// If it is not committed within [`patience`](Self::patience).
    pub fn change_members(&mut self, group: GroupId, change: Change) {
        let until = self.now() + self.patience();
        let mut asked = None;
        let mut ask_at = self.now();
        while !self.has_changed(group, change) {
            assert!(
                self.now() < until,
                "{change:?} of {group} is not done: {:?}",
                asked.and_then(|id| self.told(id))
            );
            let refused = asked.and_then(|id| self.answer_to(id)).is_some();
            if refused || self.now() >= ask_at {
                self.run_for(Duration::from_millis(10));
                asked = self.change_membership(group, change);
                ask_at = self.now() + Duration::from_millis(500);
            }
            self.run_for(Duration::from_millis(1));
        }
    }

    /// Whether a change is committed, according to the group's leader.
    pub fn has_changed(&self, group: GroupId, change: Change) -> bool {
        let (machine, wanted) = match change {
            Change::Add(machine) => (machine, true),
            Change::Remove(machine) => (machine, false),
        };
        self.leader(group).and_then(|leader| self.status(leader, group)).is_some_and(|status| {
            let member = status.members.contains(&self.process(machine).peer);
            member == wanted && status.change.is_none()
        })
    }

    /// The members of a group according to its leader, or else to its most up-to-date node. If no
    /// node runs the group, all machines.
    pub fn members_of(&self, group: GroupId) -> Vec<Machine> {
        let newest = self.machines().into_iter().filter_map(|machine| {
            let status = self.status(machine, group)?;
            Some((status.leader_since.is_some(), status.term, status.last.index, status.members))
        });
        let Some((.., members)) =
            newest.max_by_key(|(leads, term, last, _)| (*leads, *term, *last))
        else {
            return self.machines();
        };
        self.machines_of(&members)
    }

    /// The parsed answer to a request, if the node has given one.
    pub fn told(&self, id: RequestId) -> Option<Told> {
        self.answer_to(id).map(told)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(kind: u8, data: &[u8]) -> AppendEntry {
        AppendEntry::of(vec![(kind, Bytes::copy_from_slice(data))])
    }

    #[test]
    fn changes_and_peer_states_are_followed() {
        let peer = |name| *PeerId::from_name(name).as_bytes();
        let one = Voters::founders(1);
        let two = one.after(&entry(3, &peer("n2")));
        assert_eq!((two, two.quorum()), (Voters::founders(2), 2));
        assert_eq!(two.after(&entry(3, &peer("n1"))), two);
        assert_eq!(two.after(&entry(4, &peer("n2"))), one);
        let state = [&3_u32.to_le_bytes()[..], &1_u32.to_le_bytes(), &peer("n1")].concat();
        assert_eq!(one.after(&entry(2, &state)), Voters { machines: 1, size: 3 });
        assert!(two.contains(Machine(1)) && !one.contains(Machine(1)));
    }
}
