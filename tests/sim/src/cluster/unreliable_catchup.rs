//! A phase of a run in which a member must catch up while the network stays unreliable.

use jetwake::config::GroupKind;
use jetwake::ids::{GroupId, Index};
use jetwake::time::Duration;

use super::Cluster;
use crate::ClientPlan;
use crate::network::{Machine, NetworkConditions};

const RULE: &str = "a catchup ends while the network loses, duplicates and reorders";
const GROUP: GroupId = GroupId(0);
/// The messages that the member misses.
const MISSED: u64 = 100;
/// The longest delay of a message. It is too short to cause an election.
const JITTER: Duration = Duration::from_millis(2);

impl Cluster {
    /// Checks the first group of a settled cluster, if that can do without one member.
    pub(crate) fn check_unreliable_catchup(&mut self) {
        let is_due = matches!(self.groups[0], GroupKind::Stream(_) | GroupKind::Plain)
            && self.application.is_none()
            && self.violations.is_empty()
            && self.members_of(GROUP).len() >= 3;
        let leader = self.leader(GROUP);
        let follower = self.members_of(GROUP).into_iter().find(|it| Some(*it) != leader);
        let Some(member) = follower.filter(|_| is_due) else { return };
        let goal = self.go_on_without(member);
        self.note(Some(member), "catchups on an unreliable network");
        // The end of an earlier fault restores the setup's conditions.
        self.setup.network = NetworkConditions {
            drops: 10_000,
            doubles: 10_000,
            overtaken: 1_000_000,
            held_up: JITTER,
            stale: JITTER,
            ..self.setup.network.clone()
        };
        self.network.conditions = self.setup.network.clone();
        self.start(member);
        if !self.runs_until(|it| it.applied_on(member) >= goal && !it.lacks_messages(member)) {
            self.violate(
                RULE,
                format!("{member} has applied {} of {goal}", self.applied_on(member)),
            );
        }
        self.heal();
    }

    /// Stops a member, and has the others commit more. Returns the index that they have applied.
    fn go_on_without(&mut self, member: Machine) -> Index {
        self.stop_clients();
        // A restart that an earlier fault has scheduled must not bring it back.
        self.operator.absent.push(member);
        self.crash(member);
        self.add_client(ClientPlan { messages: MISSED, interval: JITTER, ..ClientPlan::default() });
        self.runs_until(Self::clients_are_done);
        self.stop_clients();
        if self.dice.chance(500_000) {
            let others = self.members_of(GROUP).into_iter().filter(|it| *it != member);
            others.for_each(|it| self.snapshot(it, GROUP));
            self.advance(self.now + self.setup.timers.heartbeat);
        }
        self.operator.absent.clear();
        self.members_of(GROUP).into_iter().map(|it| self.applied_on(it)).max().unwrap_or_default()
    }

    fn applied_on(&self, machine: Machine) -> Index {
        self.status(machine, GROUP).map_or(Index::ZERO, |it| it.applied)
    }

    /// Returns false if the time is up first. Slow progress does not extend it.
    fn runs_until(&mut self, holds: impl Fn(&Self) -> bool) -> bool {
        let end = self.now + self.patience();
        while !holds(self) && self.now < end && self.advance(self.now + JITTER * 10) {}
        self.now < end
    }
}
