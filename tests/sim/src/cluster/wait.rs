//! Waits for a condition once the faults have ended, for as long as the cluster makes progress.

use std::collections::BTreeSet;

use jetwake::ids::{GroupId, Index};
use jetwake::status::Catchup;
use jetwake::time::Duration;

use super::{Cluster, POLL_INTERVAL};
use crate::network::Machine;

/// The rule that a cluster settles once the faults have ended.
pub(super) const PROGRESS: &str = "progress once the faults are over";

/// The interval at which a wait measures the progress of the slowest members.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The longest wait despite progress, as a multiple of [`Cluster::patience`].
pub(super) const MAX_EXTENSIONS: u32 = 10;

impl Cluster {
    /// Waits until a condition holds, or records a violation. The timeout restarts whenever the
    /// slowest member makes progress, because a catchup may send one message at a time.
    /// [`MAX_EXTENSIONS`] limits that.
    pub(super) fn wait_for(
        &mut self,
        what: &str,
        patience: Duration,
        holds: impl Fn(&Self) -> bool,
    ) {
        let (from, at_most) = (self.now, self.now + patience * MAX_EXTENSIONS);
        // A fault lasts until the messages that it has delayed have arrived.
        let mut until = self.now.max(self.last_replay) + patience;
        // Measuring the progress costs more than most conditions, so it is done less often.
        let (mut slowest_progress, mut seen) = (self.slowest_progress(), self.now);
        let mut restarted = BTreeSet::new();
        // Most conditions cost more than simulating the time in between. Only scripts need precision.
        let poll = if self.is_scripted() { POLL_INTERVAL } else { POLL_INTERVAL * 13 };
        while !holds(self) && self.advance(until.min(self.now + poll)) {
            self.restart_halted(&mut restarted);
            self.make_room_for_ids();
            if self.now < until.min(seen + PROGRESS_INTERVAL) {
                continue;
            }
            let behind = self.slowest_progress();
            if behind != slowest_progress {
                // The progress happened after the previous measurement.
                until = until.max(at_most.min(seen + patience));
                slowest_progress = behind;
            }
            seen = self.now;
            if self.now >= until && !holds(self) {
                let stand = self.describe_stand();
                let text = format!("waited from {from} until {until} for: {what}\n{stand}");
                self.violate(PROGRESS, text);
            }
        }
    }

    /// Restarts nodes with a halted group, as an operator would: corruption may be found long after
    /// the fault. Each is restarted only once, so that a node which halts again fails the run.
    pub(super) fn restart_halted(&mut self, restarted: &mut BTreeSet<Machine>) {
        for machine in self.machines() {
            if self.needs_restart(machine) && restarted.insert(machine) {
                self.crash(machine);
                self.start(machine);
            }
        }
    }

    /// The progress of each group's slowest member: its applied index, its messages, and its bytes
    /// of an incoming snapshot. Then the same for removed members that are still catching up.
    fn slowest_progress(&self) -> Vec<(Index, usize, u64)> {
        let least = |of: Vec<Machine>, group| {
            let far = |at| {
                let (applied, messages) = self.applied_and_stored(at, group);
                (applied, messages, self.snapshot_bytes_received(at, group))
            };
            of.into_iter().map(far).min().unwrap_or_default()
        };
        let of_group = |group| {
            let members = self.members_of(group);
            let mut removed = self.machines();
            removed.retain(|at| !members.contains(at) && self.misses_messages_of(*at, group));
            [least(members, group), least(removed, group)]
        };
        // The load on other groups must not prolong the wait for one that is stuck.
        let is_whole =
            |group| self.members_of(group).into_iter().all(|at| self.is_whole(at, group));
        let mut groups: Vec<_> =
            self.groups().filter(|it| !self.agrees(*it) || !is_whole(*it)).collect();
        if groups.is_empty() {
            groups.extend(self.groups());
        }
        groups.into_iter().flat_map(of_group).collect()
    }

    /// The bytes that a replica has received of a snapshot, which may have thousands of small
    /// parts.
    fn snapshot_bytes_received(&self, at: Machine, group: GroupId) -> u64 {
        match self.status(at, group).map(|status| status.catchup) {
            Some(Catchup::Parts { bytes, .. }) => bytes,
            // The survivor of a rescue leads only once it has a snapshot.
            _ if self.leader(group).is_none() => {
                self.processes[at.0].makings.get(&group).map_or(0, |it| it.written)
            }
            _ => 0,
        }
    }
}
