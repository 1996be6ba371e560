//! The cases in which an impaired member of a group that recovers may vote.
//!
//! Invariant: a permit rests on the member's disk, or on responses that its process has received. It
//! ends with that process, or when the member is intact again.

use std::collections::{BTreeMap, BTreeSet};

use jetwake::command::LogChange;
use jetwake::event::{Event, RecoveryStatus};
use jetwake::ids::{GroupId, GroupName, PeerId};
use jetwake::internals::wire::control::{Channel, Control};

use super::Cluster;
use crate::checkers::Seen;
use crate::network::Machine;

/// The permits of all replicas.
pub(super) type Permits = BTreeMap<(Machine, GroupId), Permit>;

/// The evidence that one replica has.
#[derive(Debug, Default)]
pub(super) struct Permit {
    /// Whether it opened a log with only corrupt records, whose end it therefore knows.
    knows_end: bool,
    /// The servers that have told its census that they know no leader.
    leaderless: BTreeSet<PeerId>,
    /// Those that were intact, and the members according to their logs.
    intact: BTreeSet<PeerId>,
    memberships: BTreeSet<Vec<PeerId>>,
}

impl Permit {
    /// Whether all other members have responded, and every quorum has an intact one.
    fn has_census(&self, me: PeerId) -> bool {
        self.memberships.iter().any(|members| {
            let impaired = members.iter().filter(|it| !self.intact.contains(it)).count();
            members.iter().all(|it| *it == me || self.leaderless.contains(it))
                && impaired <= members.len() / 2
        })
    }
}

impl Cluster {
    /// Whether an impaired member may vote.
    pub(super) fn may_vote(&self, machine: Machine, group: GroupId) -> bool {
        let permits = |it: &Permit| it.knows_end || it.has_census(self.peers[machine.0]);
        // The partner may run a release without a census. It campaigns only if it has everything.
        let is_emptied_partner = self.is_in_memory(group) && self.voters(group).iter().count() == 2;
        self.recovers_groups()
            && (is_emptied_partner || self.permits.get(&(machine, group)).is_some_and(permits))
    }

    pub(super) fn follow_permits(&mut self, machine: Machine, seen: &Seen<'_>) {
        match *seen {
            Seen::Started { group } => self.renew_permit(machine, group),
            Seen::Durable { group, change: LogChange::Standing(RecoveryStatus::Whole) } => {
                self.permits.remove(&(machine, group));
            }
            _ => {}
        }
    }

    /// Notes the state of a log that a node is opening.
    pub(super) fn renew_permit(&mut self, machine: Machine, group: GroupId) {
        let disk = &self.disks[machine.0];
        let knows_end = disk.says_whole(group)
            && disk.log(group).is_some_and(|log| log.has_all_files() && !log.is_sound());
        self.permits.insert((machine, group), Permit { knows_end, ..Permit::default() });
    }

    /// Notes an event if it is the response of a replica without a leader to a census.
    pub(super) fn follow_census(&mut self, machine: Machine, event: &Event) -> Option<()> {
        let Event::Received { subject, payload, .. } = event else { return None };
        let channel = Channel::of(subject.as_bytes()).filter(|it| *it == Channel::Recovery)?;
        let Ok(Control::Recovery(sender, message)) = Control::decode(channel, payload) else {
            return None;
        };
        // The message's fields are private to the core.
        let message = serde_json::to_value(message).ok()?;
        let state = message.get("State")?;
        let group = self.inboxes.group(&GroupName::new(state["group"].as_str()?).ok()?)?;
        let replica = state.get("replica").filter(|it| it["has_leader"] == false)?;
        let permit = self.permits.entry((machine, group)).or_default();
        permit.leaderless.insert(sender);
        if replica["condition"] == "intact" {
            permit.intact.insert(sender);
            permit.memberships.insert(serde_json::from_str(&replica["members"].to_string()).ok()?);
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_census_needs_every_member_and_an_intact_one_in_each_quorum() {
        let peers = ["a", "b", "c", "d"].map(PeerId::from_name);
        for (members, responses, intact, permits) in
            [(2, 1, 1, true), (3, 2, 1, false), (3, 2, 2, true), (4, 2, 2, false), (4, 3, 2, true)]
        {
            let permit = Permit {
                knows_end: false,
                leaderless: peers[1..=responses].iter().copied().collect(),
                intact: peers[1..=intact].iter().copied().collect(),
                memberships: [peers[..members].to_vec()].into(),
            };
            assert_eq!(permit.has_census(peers[0]), permits, "{permit:?}");
        }
    }
}
