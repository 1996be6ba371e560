//! Removes servers from a cluster that has streams, and adds them again.
//!
//! Invariant: one server is out at a time, and it is a member again before the run settles.

use jetwake::event::Request;
use jetwake::time::{Duration, Time};

use super::{Cluster, Due};
use crate::dice::{Dice, PerMillion};
use crate::network::Machine;

/// The share of a run's faults that come with a server's removal.
const STRIKES: PerMillion = 150_000;
/// The fewest servers from which one is removed.
const MIN_SERVERS: usize = 3;

#[derive(Debug, Default)]
pub(super) struct Servers {
    /// `None` in a run that removes no server.
    dice: Option<Dice>,
    absence: Option<Absence>,
}

/// One server's way out of the cluster and back.
#[derive(Clone, Copy, Debug)]
struct Absence {
    machine: Machine,
    /// The time from which the operator adds it again.
    until: Time,
    is_removed: bool,
}

impl Cluster {
    pub(crate) fn allow_server_changes(&mut self, dice: Dice) {
        let is_possible = self.assigned.meta.is_some()
            && self.recovers_groups()
            && self.setup.machines >= MIN_SERVERS;
        self.servers.dice = is_possible.then_some(dice);
    }

    /// In some cases removes a server: while it runs, after lame duck mode, or after a crash.
    pub(crate) fn disturb_servers(&mut self, lasts: Duration) {
        let Some(mut dice) = self.servers.dice.as_mut().map(Dice::fork) else { return };
        if self.servers.absence.is_some() || !dice.chance(STRIKES) {
            return;
        }
        let machine = Machine(dice.place(self.setup.machines));
        let away = lasts + self.setup.timers.lost_quorum * 2;
        match dice.below(3) {
            0 => {}
            1 => {
                self.note(Some(machine), "servers retired");
                self.begin_lame_duck(machine, self.now + lasts / 2, away);
            }
            _ => self.crash_for(machine, away),
        }
        self.servers.absence = Some(Absence { machine, until: self.now + away, is_removed: false });
        self.agenda.put(self.now + self.setup.timers.heartbeat, Due::Servers);
    }

    /// Repeats the operator's current request until the meta group has committed it.
    pub(super) fn step_servers(&mut self) {
        let (Some(absence), Some(meta)) = (self.servers.absence, self.assigned.meta) else {
            return;
        };
        self.agenda.put(self.now + self.setup.timers.heartbeat, Due::Servers);
        let Some(leader) = self.leader(meta) else { return };
        let Some(members) = self.status(leader, meta).map(|led| self.machines_of(&led.members))
        else {
            return;
        };
        let (machine, peer) = (absence.machine, self.peers[absence.machine.0]);
        let (is_member, is_over) =
            (members.contains(&machine), self.healed || self.now >= absence.until);
        if !is_member && !absence.is_removed {
            self.note(Some(machine), "servers removed");
            self.servers.absence = Some(Absence { is_removed: true, ..absence });
        }
        match (is_member, is_over) {
            (true, false) => _ = self.ask(leader, meta, Request::RemovePeer { peer }),
            (false, false) => {}
            (false, true) => _ = self.ask(leader, meta, Request::AddPeer { peer }),
            (true, true) if self.agrees(meta) && self.all_is_committed(meta) => {
                self.coverage.add("servers added", absence.is_removed.into());
                self.servers.absence = None;
                self.agenda.cancel(|due| matches!(due, Due::Servers));
            }
            (true, true) => {}
        }
    }

    pub(super) fn settle_servers(&mut self) {
        self.wait_for("a removed server is added again", self.patience() * 2, |cluster| {
            cluster.servers.absence.is_none()
        });
    }
}
