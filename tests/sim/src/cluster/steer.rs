//! The operations that scripts need: firing election timers, and delivering everything in flight.

use jetwake::command::Role;
use jetwake::ids::GroupId;
use jetwake::limits::Timers;
use jetwake::time::Duration;

use super::{Cluster, Due};
use crate::history::History;
use crate::network::Machine;
use crate::wording;

/// The maximum number of clock jumps before a campaign. A sleeping member must first miss its leader's
/// pulses, one at each jump.
const JUMPS: usize = 10;
/// The maximum number of forced elections at the end of a script.
const ELECTIONS: usize = 40;

impl Cluster {
    /// Whether any request, disk operation, apply or message other than a pulse is pending.
    pub fn in_flight(&self) -> bool {
        self.agenda.any(|due| match due {
            Due::Arrival(envelope) => !wording::is_pulse(&envelope.subject),
            Due::Disk { .. }
            | Due::Generations { .. }
            | Due::Reopen { .. }
            | Due::Event { .. }
            | Due::Applied { .. }
            | Due::Request { .. } => true,
            _ => false,
        })
    }

    /// Advances time until nothing is [in flight](Self::in_flight). Returns false after `at_most`,
    /// or after a violation.
    pub fn deliver_all(&mut self, at_most: Duration) -> bool {
        let until = self.now + at_most;
        while self.in_flight() {
            if !self.violations.is_empty() || !self.step(until) {
                return false;
            }
        }
        true
    }

    /// Makes a follower or candidate campaign. Its clock jumps past its election timeout by whole
    /// heartbeat intervals, so that later heartbeats keep their phase.
    ///
    /// # Errors
    /// The machine has no election timer.
    pub fn campaign_now(&mut self, machine: Machine, group: GroupId) -> Result<(), String> {
        let running = self.status(machine, group).filter(|_| !self.processes[machine.0].paused);
        let before = running.ok_or_else(|| format!("{machine} does not run"))?;
        if before.role == Some(Role::Leader) {
            return Err(format!("{machine} leads: its election timer does not run"));
        }
        let Timers { heartbeat, election_max, .. } = self.setup.timers;
        let heartbeats = election_max.as_nanos().div_ceil(heartbeat.as_nanos());
        for _ in 0..JUMPS {
            self.jump_clock(machine, heartbeat * u32::try_from(heartbeats).unwrap_or(u32::MAX));
            self.wake(machine);
            if self.status(machine, group).is_some_and(|status| status.term > before.term) {
                return Ok(());
            }
        }
        Err(format!("{machine} has no election timer"))
    }

    /// Reports changes of connectivity to every process without the usual delay.
    pub fn tell_links_now(&mut self) {
        self.report_links();
    }

    /// Returns a group's history, so that a test can record its own requests.
    pub fn history_mut(&mut self, group: GroupId) -> &mut History {
        &mut self.histories[group.0 as usize]
    }

    /// Ends all faults, forces elections until the group has a leader, and [settles](Self::settle).
    pub fn end_soundly(&mut self, group: GroupId) {
        self.heal();
        self.tell_links_now();
        for _ in 0..ELECTIONS {
            if self.agrees(group) || !self.violations.is_empty() {
                break;
            }
            let heartbeat = self.setup.timers.heartbeat;
            self.advance(self.now + heartbeat * 5);
            if self.leader(group).is_none()
                && let Some(best) = self.best_candidate(group)
            {
                // A member without an election timer is the leader, or is about to be.
                let _ = self.campaign_now(best, group);
            }
        }
        self.settle();
    }

    /// The follower or candidate with the most up-to-date log.
    fn best_candidate(&self, group: GroupId) -> Option<Machine> {
        let last = |machine: &Machine| {
            let status = self.status(*machine, group)?;
            let role = status.role.filter(|role| *role != Role::Leader)?;
            (role != Role::Observer).then_some((status.last.term, status.last.index))
        };
        let machines = self.machines().into_iter();
        let standing = machines.filter_map(|machine| last(&machine).map(|last| (last, machine)));
        standing.max().map(|(_, machine)| machine)
    }
}
