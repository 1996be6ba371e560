//! The end of a run: ends the faults, waits until the cluster settles, and starts the final checks.

use jetwake::ids::{GroupId, Index};
use jetwake::time::Duration;

use super::wait::MAX_EXTENSIONS;
use super::{Cluster, Due};
use crate::network::{Machine, NetworkConditions};
use crate::record::Kind;

/// The progress that a group must make.
struct Goal {
    group: GroupId,
    /// The index that every replica must apply.
    applied: Index,
    /// The number of acknowledgements that clients must receive.
    acknowledged: u64,
}

impl Cluster {
    /// Ends every fault: restores the links, disks and clocks, and starts or resumes every process.
    pub fn heal(&mut self) {
        self.log(None, None, |_| Kind::Healed);
        if !self.healed && self.recovers_groups() {
            self.agenda.put(self.now, Due::OperatorActs);
        }
        self.healed = true;
        self.heals += 1;
        let delayed = self.agenda.last_at(|due| matches!(due, Due::Arrival(_)));
        self.last_replay = self.last_replay.max(delayed.unwrap_or(self.now));
        // A pending `Relief::Weather` restores the setup's conditions, so those must be fault-free
        // too.
        self.setup.network = NetworkConditions {
            names_senders: self.network.conditions.names_senders,
            ..NetworkConditions::default()
        };
        self.network.conditions = self.setup.network.clone();
        self.network.muted.clear();
        for machine in self.machines() {
            self.network.hear_acks_of(machine);
            self.drift_clock(machine, 0);
            self.restore_wall_clock(machine);
        }
        self.synchronize_clocks();
        self.mend();
        for client in &mut self.clients {
            client.plan.heal(&self.groups[client.plan.group.0 as usize]);
        }
        for machine in self.machines() {
            let disk = &mut self.disks[machine.0];
            (disk.full, disk.fail_next_write) = (false, false);
            (disk.slowness, disk.store_slowness) = (1, 1);
            (disk.conditions.read_failures, disk.conditions.part_rot) = (0, 0);
            self.processes[machine.0].doom = None;
            self.processes[machine.0].dies_at_change = None;
            self.resume_disk(machine);
            self.restore_space(machine);
            self.end_crowding(machine);
            self.resume(machine);
            self.stop_lame_duck(machine, Duration::ZERO);
            let has_failed = self.failed_disks.contains(&(machine, self.incarnations[machine.0]));
            if has_failed || self.disks[machine.0].has_failed() || self.needs_restart(machine) {
                self.crash(machine);
            }
            if !self.is_up(machine) {
                self.start(machine);
            }
        }
    }

    /// Ends every fault, waits for progress under client load, stops the clients, and runs the
    /// final checks. Returns true if no rule was violated.
    pub fn settle(&mut self) -> bool {
        self.heal();
        self.settle_restores();
        self.settle_servers();
        self.settle_promises();
        self.settle_assigned();
        let patience = self.patience();
        // Replicas cannot be compared during writes. But there must be a leader, publishes must be
        // acknowledged, and every replica must reach the current commit index.
        self.wait_for("every group has a leader that all follow", patience, |cluster| {
            cluster.groups().all(|group| cluster.agrees(group))
        });
        self.wait_for(
            "the former members of rescued groups join again",
            patience,
            Self::have_rejoined,
        );
        self.wait_for("every group has one history", patience, |cluster| {
            cluster.groups().all(|group| cluster.has_one_history(group) && cluster.agrees(group))
        });
        self.wait_for("corrupt messages are repaired", patience, |cluster| {
            cluster.groups().all(|group| cluster.is_repaired(group))
        });
        self.wait_for("every member is intact", patience, |cluster| {
            cluster.groups().all(|group| {
                let members = cluster.members_of(group);
                members.into_iter().all(|machine| cluster.is_whole(machine, group))
            })
        });
        let goals: Vec<_> = self.groups().map(|group| self.goal(group)).collect();
        self.wait_for("every replica makes progress under load", patience, |cluster| {
            goals.iter().all(|goal| cluster.reached(goal))
        });
        self.stop_clients();
        self.wait_for("every client has its answers", patience, Self::clients_are_done);
        self.wait_for("the replicas agree", patience, |cluster| {
            cluster.groups().all(|group| cluster.replicas_agree(group))
        });
        // Replicas can agree and still all lag, for example under a leader that has committed
        // nothing yet.
        self.wait_for(
            "every member is healthy, all is committed, and the replicas agree",
            patience,
            |cluster| {
                let rests = |group| {
                    // A survivor repairs its store as soon as it has added another member.
                    let leader = cluster.leader(group).filter(|_| cluster.is_lossy(group));
                    leader.and_then(|at| cluster.status(at, group)?.joining).is_none()
                        && cluster.has_one_history(group)
                        && cluster.is_healthy(group)
                        && cluster.is_repaired(group)
                        && cluster.all_is_committed(group)
                        && cluster.members_know_themselves(group)
                        && cluster.replicas_agree(group)
                };
                cluster.groups().all(rests)
            },
        );
        self.change_leaders_of_idle_streams();
        // Scrubbing shows no progress, and in some runs it compares one message at a time.
        let patience = patience * MAX_EXTENSIONS;
        self.wait_for("falsified messages are found and repaired", patience, |cluster| {
            let repaired_and_healthy = |group| {
                let members = cluster.members_of(group);
                let none_falsified = members.into_iter().all(|at| cluster.holds_truth(at, group));
                none_falsified && cluster.is_healthy(group)
            };
            cluster.groups().all(repaired_and_healthy)
        });
        if self.violations.is_empty() {
            self.probe_servers();
            self.check_responses();
            self.check_end();
        }
        self.count_gone();
        self.violations.is_empty()
    }

    /// Like [`settle`](Self::settle).
    ///
    /// # Panics
    /// If a rule is violated.
    pub fn settle_soundly(&mut self) {
        self.settle();
        self.assert_sound();
    }

    fn goal(&self, group: GroupId) -> Goal {
        let members = self.members_of(group).into_iter();
        let statuses = members.filter_map(|at| self.status(at, group));
        let active =
            |client: &crate::client::Client| client.plan.group == group && client.is_active();
        let acknowledged = self.histories[group.0 as usize].acknowledgements();
        let more = !self.may_be_full(group) && self.clients.iter().any(active);
        Goal {
            group,
            applied: statuses.map(|status| status.commit).max().unwrap_or_default(),
            acknowledged: acknowledged + u64::from(more),
        }
    }

    fn reached(&self, goal: &Goal) -> bool {
        let far = |at: Machine| {
            let node = self.processes[at.0].node.as_ref();
            node.and_then(|node| node.applied(goal.group)).is_some_and(|at| at >= goal.applied)
        };
        let history = &self.histories[goal.group.0 as usize];
        let members = self.members_of(goal.group);
        history.acknowledgements() >= goal.acknowledged && members.into_iter().all(far)
    }
}

#[cfg(test)]
mod tests {
    use jetwake::config::GroupKind;

    use super::*;

    #[test]
    fn a_client_of_oversized_batches_makes_progress_once_the_faults_are_over() {
        let mut setup = crate::Setup::stream(1);
        setup.limits.batches = 1;
        let GroupKind::Stream(config) = &mut setup.groups[0] else { panic!("a stream") };
        config.allow_atomic = true;
        config.max_msg_size = 1000;
        let mut cluster = Cluster::new(1, setup);
        let batches = crate::batches::BatchPlan { only: true, most: 16, ..Default::default() };
        cluster.add_client(crate::ClientPlan {
            batches,
            payload: 1000..2000,
            ..Default::default()
        });
        cluster.run_for(Duration::from_secs(5));
        assert_eq!(cluster.histories[0].acknowledgements(), 0);
        cluster.settle_soundly();
    }
}
