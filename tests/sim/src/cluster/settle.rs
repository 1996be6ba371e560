//! The end of a run: ends the faults, waits until the cluster settles, and checks the replicas
//! against the responses that clients received.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use jetwake::command::Answer;
use jetwake::config::GroupKind;
use jetwake::consumer::Consumer;
use jetwake::event::{RecoveryStatus, Request};
use jetwake::ids::{ByteCount, GroupId, GroupName, Index, Sequence};
use jetwake::raft::{Catchup, Status};
use jetwake::time::Duration;
use jetwake::wire::{ConsumerConfig, ConsumerState, RaftSnapshot};
use serde_json::Value;

use super::losses::Harm;
use super::{BUDGET, Cluster, Due, POLL_INTERVAL, bounded};
use crate::checkers::acked_kept::{self, Contents};
use crate::checkers::replicas_identical::{self, Replica};
use crate::checkers::{
    as_the_log_says, batches_whole, budget_at_zero, dedupe_kept, deletes_identical, no_duplicates,
};
use crate::client::told;
use crate::history::History;
use crate::network::{Machine, NetworkConditions};
use crate::plain::PlainMachine;
use crate::record::Kind;
use crate::records::StreamMessage;

/// The rule that a cluster settles once the faults have ended.
pub(super) const PROGRESS: &str = "progress once the faults are over";
/// The rule that a stream has every message that it acknowledged.
pub(super) const KEPT: &str = "acknowledged messages are kept";

/// The maximum number of snapshot requests until a snapshot covers everything applied.
const SNAPSHOTS: usize = 5;
/// The maximum number of attempts to snapshot all replicas of a consumer at one index.
const CONSUMER_ROUNDS: usize = 3;
/// The interval at which a wait measures the progress of the slowest members.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The longest wait despite progress, as a multiple of [`Cluster::patience`].
pub(super) const MAX_EXTENSIONS: u32 = 10;
/// The number of acknowledged messages that are published again to each leader at the end.
const KNOWN: usize = 5;

/// The progress that a group must make.
struct Goal {
    group: GroupId,
    /// The index that every replica must apply.
    applied: Index,
    /// The number of acknowledgements that clients must receive.
    acknowledged: u64,
}

/// The snapshot of one replica of a consumer.
struct ConsumerReplica {
    machine: Machine,
    index: Option<Index>,
    state: ConsumerState,
}

impl fmt::Display for ConsumerReplica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} has {:?} at {:?}", self.machine, self.state, self.index)
    }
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

    /// Whether one of a machine's groups has halted.
    pub fn stands_aside(&self, machine: Machine) -> bool {
        let process = &self.processes[machine.0];
        let Some(node) = process.node.as_ref().filter(|_| process.told_aside) else { return false };
        self.groups().any(|group| node.status(group).is_some_and(|status| status.aside.is_some()))
    }

    /// Whether a machine has a halted replica that does not come back by itself.
    pub(crate) fn needs_restart(&self, machine: Machine) -> bool {
        let has_halted = |group| self.status(machine, group).is_some_and(|it| it.aside.is_some());
        self.stands_aside(machine)
            && (!self.recovers_groups()
                || self.disks[machine.0].has_failed()
                || self.groups().any(|group| self.is_plain(group) && has_halted(group)))
    }

    /// Whether a member is running and intact: it has all the votes and records that it
    /// acknowledged.
    pub fn is_whole(&self, machine: Machine, group: GroupId) -> bool {
        self.status(machine, group)
            .is_some_and(|status| status.role.is_some() && status.standing == RecoveryStatus::Whole)
    }

    /// Whether no member has corrupt messages. A disk finds them in the background, and reads of them
    /// fail until the repair.
    fn is_repaired(&self, group: GroupId) -> bool {
        let members = self.members_of(group).into_iter();
        let mut stores = members.filter_map(|at| self.disks[at.0].store(group));
        self.driver.is_none()
            || self.is_lossy(group)
            || stores.all(|store| store.first_lost().is_none())
    }

    /// Every group that has not been removed.
    pub(crate) fn groups(&self) -> impl Iterator<Item = GroupId> + use<> {
        let gone = self.assigned.gone.clone();
        (0..self.groups.len() as u32).map(GroupId).filter(move |group| !gone.contains(group))
    }

    /// Ends every fault, waits for progress under client load, stops the clients, and runs the
    /// final checks. Returns true if no rule was violated.
    pub fn settle(&mut self) -> bool {
        self.heal();
        self.settle_restores();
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

    pub(crate) fn status(&self, machine: Machine, group: GroupId) -> Option<Status> {
        self.processes[machine.0].node.as_ref()?.status(group)
    }

    /// Like [`settle`](Self::settle).
    ///
    /// # Panics
    /// If a rule is violated.
    pub fn settle_soundly(&mut self) {
        self.settle();
        self.assert_sound();
    }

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
        let poll = if self.driver.is_some() { POLL_INTERVAL * 13 } else { POLL_INTERVAL };
        while !holds(self) && self.advance(until.min(self.now + poll)) {
            self.restart_halted(&mut restarted);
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

    /// A replica's applied index and its number of messages. The store's mark can lag the applied
    /// index, because a record that stores nothing does not move it.
    pub(super) fn applied_and_stored(&self, at: Machine, group: GroupId) -> (Index, usize) {
        let applied = self.processes[at.0].node.as_ref().and_then(|node| node.applied(group));
        let store = self.disks[at.0].store(group);
        // A store keeps the bytes of the messages that its stream has given up.
        let given_up = store.filter(|_| self.is_lossy(group)).map_or(0, |store| store.unreadable());
        (
            applied.unwrap_or_default(),
            store.map_or(0, |store| store.messages().len()) - given_up as usize,
        )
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

    /// Describes the state of every replica, to explain why a cluster does not settle.
    pub fn describe_stand(&self) -> String {
        let mut lines = Vec::new();
        for group in self.groups() {
            if self.harm(group) > Harm::None || !self.operator.absent.is_empty() {
                let verdict = if self.needs_rescue(group) {
                    "needs a rescue"
                } else {
                    "must recover by itself"
                };
                let members: Vec<_> = self.voters(group).iter().map(|at| at.to_string()).collect();
                lines.push(format!(
                    "  group {group}, {} on {}, {verdict}",
                    self.numbers.name(group),
                    members.join(" ")
                ));
            }
            for machine in self.machines() {
                let status = self.status(machine, group);
                let log = self.disks[machine.0].log(group);
                let log = log.map(|log| (log.base().get(), log.last().get()));
                let stand = status.map_or("is down".into(), |status| {
                    let impaired =
                        if status.standing == RecoveryStatus::Whole { "" } else { "impaired " };
                    let role =
                        status.aside.or(status.role.map(|role| format!("{impaired}{role:?}")));
                    format!(
                        "{} in term {}, applied {}, committed {}, log {log:?}",
                        role.unwrap_or("opening".into()),
                        status.term,
                        status.applied,
                        status.commit
                    )
                });
                let store = self.disks[machine.0].store(group);
                let store = store.and_then(|store| Some((store.mark()?, store.messages().len())));
                let store = store.map_or(String::new(), |(mark, messages)| {
                    let (applied, first, last) = (mark.applied, mark.first, mark.last);
                    format!(", store {first}..={last} with {messages} messages, applied {applied}")
                });
                lines.push(format!("  {machine} {group}: {stand}{store}"));
            }
        }
        let unfinished: Vec<_> = self.clients.iter().map(|client| client.unfinished()).collect();
        lines.push(format!("  requests of clients without an answer: {unfinished:?}"));
        lines.join("\n")
    }

    /// Whether every member of a group has committed its whole log.
    pub(super) fn all_is_committed(&self, group: GroupId) -> bool {
        self.members_of(group).into_iter().all(|at| {
            let last = self.disks[at.0].log(group).map(|log| log.last());
            self.status(at, group)
                .is_some_and(|status| last.is_none_or(|last| status.commit >= last))
        })
    }

    /// A leader counts a new member at once, before any disk has the record of that change.
    fn members_know_themselves(&self, group: GroupId) -> bool {
        self.members_of(group).into_iter().all(|at| {
            self.status(at, group).is_some_and(|it| it.members.contains(&self.processes[at.0].peer))
        })
    }

    /// Whether all replicas of a group have the same applied index and, in a stream, message count.
    fn replicas_agree(&self, group: GroupId) -> bool {
        match self.groups[group.0 as usize] {
            GroupKind::Plain => {
                let machine = |at: &Machine| self.processes[at.0].machines.get(&group);
                let machines: Vec<_> = self.members_of(group).iter().map(machine).collect();
                // A state machine sees the index of a record without entries only in a snapshot.
                let applied = |at| Some(self.status(at, group)?.applied);
                let applied: BTreeSet<_> =
                    self.members_of(group).into_iter().map(applied).collect();
                let is_level = applied.len() == 1;
                machines.windows(2).all(|pair| match (pair[0], pair[1]) {
                    (Some(a), Some(b)) => {
                        a.applied() == b.applied() || is_level && a.entries() == b.entries()
                    }
                    (a, b) => a.is_none() && b.is_none(),
                })
            }
            GroupKind::Stream(_) => {
                let stand = |at: &Machine| self.applied_and_stored(*at, group);
                let stands: Vec<_> = self.members_of(group).iter().map(stand).collect();
                stands.windows(2).all(|pair| pair[0] == pair[1])
            }
            GroupKind::Consumer(_) => {
                let applied = |at: &Machine| Some(self.status(*at, group)?.applied);
                let applied: Vec<_> = self.members_of(group).iter().map(applied).collect();
                applied.windows(2).all(|pair| pair[0] == pair[1])
            }
            // Its only state is its log, which other rules check.
            GroupKind::Meta(_) => true,
        }
    }

    fn check_end(&mut self) {
        for group in self.groups() {
            let checked = match self.groups[group.0 as usize].clone() {
                GroupKind::Plain => self.check_plain(group),
                GroupKind::Stream(_) => self.check_stream(group),
                GroupKind::Consumer(config) => self.check_consumer(group, &config),
                GroupKind::Meta(_) => self.check_assigned(),
            };
            if let Err((rule, what)) = checked {
                self.violate(rule, what);
            }
        }
        // The leader changes above may have started catchups.
        let patience = self.patience();
        self.wait_for("every catchup ends", patience, |cluster| {
            let nodes = cluster.processes.iter().filter_map(|process| process.node.as_deref());
            nodes.map(crate::numbers::Member::catchup_bytes).all(|bytes| bytes == 0)
        });
        for machine in self.machines() {
            let Some(node) = &self.processes[machine.0].node else { continue };
            if let Err(what) = budget_at_zero::check_end(machine, node.catchup_bytes()) {
                self.violate(BUDGET, what);
            }
        }
    }

    fn check_plain(&self, group: GroupId) -> Result<(), (&'static str, String)> {
        let none = PlainMachine::default();
        let machine = |at: Machine| self.processes[at.0].machines.get(&group).unwrap_or(&none);
        let members = self.members_of(group);
        for at in members.iter().copied() {
            let held = machine(at).entries();
            self.check_served(at, group, &Contents::new())?;
            for publication in self.histories[group.0 as usize].committed() {
                if !held.contains_key(&publication.id[..]) && !self.is_lossy(group) {
                    let id = publication.id.escape_ascii();
                    let what = format!("{at} is missing {id} of {group}, which was acknowledged");
                    return Err(("acknowledged entries are kept", what));
                }
            }
            if held != machine(members[0]).entries() {
                let what = format!("{at} has applied other entries of {group} than {}", members[0]);
                return Err(("replicas are identical", what));
            }
        }
        Ok(())
    }

    fn check_stream(&mut self, group: GroupId) -> Result<(), (&'static str, String)> {
        if self.is_lossy(group) {
            self.outlive(group);
            self.wait_for("the replicas agree", self.patience(), |it| {
                it.all_is_committed(group) && it.replicas_agree(group)
            });
        } else if self.reference(group).is_some() {
            self.check_bounded(group);
            // A message that expires between the reads would make the replicas differ.
            self.outlive(group);
            self.check_bounded(group);
        }
        let mut replicas = Vec::new();
        for machine in self.members_of(group) {
            let contents = self.read_all(machine, group).map_err(|what| (PROGRESS, what))?;
            let state = self.read_state(machine, group).map_err(|what| (PROGRESS, what))?;
            let (state, digest) = state;
            self.check_served(machine, group, &contents)?;
            if let Some(reference) = self.reference(group).filter(|_| !self.is_exempt(group)) {
                as_the_log_says::check_read(machine, &contents, reference)
                    .map_err(|what| (bounded::RULE, format!("{group}: {what}")))?;
                as_the_log_says::check_last(machine, &state, reference)
                    .map_err(|what| (bounded::RULE, what))?;
            }
            replicas.push(Replica { machine, contents, state, digest });
        }
        for replica in &replicas {
            let history = &self.histories[group.0 as usize];
            // JetStream clients keep their own history.
            if self.jetstream.is_none() && self.harm(group) < Harm::Forgotten {
                acked_kept::check(replica.machine, &replica.contents, history)
                    .map_err(|what| (KEPT, what))?;
            }
            let contents = self.without_destroyed(group, &replica.contents);
            let may_be_lossy = self.copies_lossy_stream(group);
            no_duplicates::check_sourced(replica.machine, &contents, may_be_lossy)
                .map_err(|what| ("no message is held twice", what))?;
            check_batches(replica, history).map_err(|what| ("batches are whole", what))?;
        }
        replicas_identical::check(&replicas).map_err(|what| ("replicas are identical", what))?;
        self.check_snapshots(group, &replicas).map_err(|what| ("deletes are identical", what))?;
        self.check_dedupe(group).map_err(|what| ("acknowledged ids are known", what))
    }

    /// Checks that all replicas of a consumer have the same state at the same index, and that this
    /// state includes every confirmed delivery and ack.
    fn check_consumer(
        &mut self,
        group: GroupId,
        config: &ConsumerConfig,
    ) -> Result<(), (&'static str, String)> {
        self.stop_workers();
        let replicas = at_one_index(|| {
            self.wait_for("the replicas of a consumer agree", self.patience(), |cluster| {
                cluster.agrees(group)
                    && cluster.all_is_committed(group)
                    && cluster.replicas_agree(group)
            });
            let members = self.members_of(group).into_iter();
            members.map(|machine| self.snapshot_consumer(machine, group, config)).collect()
        })?;
        let differ = |pair: &&[ConsumerReplica]| {
            (pair[0].index, &pair[0].state) != (pair[1].index, &pair[1].state)
        };
        match replicas.windows(2).find(differ) {
            Some([one, other]) => {
                Err(("replicas are identical", format!("{group}: {one}, but {other}")))
            }
            _ => Ok(()),
        }
    }

    /// Takes a snapshot of a consumer's replica, and checks it against the responses to clients.
    fn snapshot_consumer(
        &mut self,
        machine: Machine,
        group: GroupId,
        config: &ConsumerConfig,
    ) -> Result<ConsumerReplica, (&'static str, String)> {
        let file = self.newest_snapshot(machine, group).map_err(|what| (PROGRESS, what))?;
        let state = match file {
            Some(file) => read_consumer(&file, &self.numbers.name(group), config)
                .map_err(|what| (PROGRESS, format!("{machine} of {group}: {what}")))?,
            None => ConsumerState::default(),
        };
        if !self.is_lossy(group) {
            let confirmed = &self.histories[group.0 as usize].deliveries;
            confirmed
                .check(config, &state)
                .map_err(|what| ("deliveries are kept", format!("{machine} of {group}: {what}")))?;
        }
        let snapshot = self.disks[machine.0].log(group).and_then(|log| log.snapshot());
        Ok(ConsumerReplica { machine, index: snapshot.map(|it| it.index), state })
    }

    /// Takes a snapshot on each replica, and checks it against that replica's messages.
    fn check_snapshots(&mut self, group: GroupId, replicas: &[Replica]) -> Result<(), String> {
        let name = self.numbers.name(group);
        for Replica { machine, contents, .. } in replicas {
            // Giving up unreadable messages adds no record, so the last snapshot may still count them.
            if self.is_lossy(group)
                && self.disks[machine.0].store(group).is_some_and(|it| it.unreadable() > 0)
            {
                self.coverage.count("snapshots left unchecked");
                continue;
            }
            // A stream that has applied nothing has no snapshot.
            if let Some(file) = self.newest_snapshot(*machine, group)? {
                deletes_identical::check(*machine, &file, &name, contents)?;
            }
        }
        Ok(())
    }

    /// Returns the file of a snapshot that covers everything that a replica has applied.
    fn newest_snapshot(
        &mut self,
        machine: Machine,
        group: GroupId,
    ) -> Result<Option<Bytes>, String> {
        let applied = self.status(machine, group).map(|status| status.applied).unwrap_or_default();
        let mut answer = None;
        // A request during an older snapshot is answered with that one.
        for _ in 0..SNAPSHOTS {
            let snapshot = self.disks[machine.0].log(group).and_then(|log| log.snapshot());
            match snapshot {
                Some(snapshot) if snapshot.index >= applied => {
                    return Ok(Some(snapshot.file.clone()));
                }
                None if applied == Index::ZERO => return Ok(None),
                _ => {}
            }
            answer = self.call(machine, group, Request::Snapshot, Duration::from_secs(10));
        }
        Err(format!("{machine} does not snapshot record {applied}, and answers {answer:?}"))
    }

    /// Transfers leadership to each member in turn, and checks that it detects duplicate publishes.
    fn check_dedupe(&mut self, group: GroupId) -> Result<(), String> {
        let history = &self.histories[group.0 as usize];
        let known: Vec<_> = history.kept().collect();
        let step = (known.len() / KNOWN).max(1);
        let some: Vec<_> = known.into_iter().step_by(step).take(KNOWN).collect();
        if some.is_empty() {
            return Ok(());
        }
        for machine in self.members_of(group) {
            self.step_down(group, Some(machine));
            let patience = self.patience();
            self.wait_for("a leader is found after a transfer", patience, |c| c.agrees(group));
            let Some(leader) = self.leader(group) else { continue };
            self.coverage.add("leaders that hand over well", u64::from(leader == machine));
            for (number, place) in &some {
                let Some(message) = self.histories[group.0 as usize].publications().get(*number)
                else {
                    continue;
                };
                let id = message.id.escape_ascii().to_string();
                let request = Request::Publish {
                    subject: message.subject.clone(),
                    header: message.plain_header(),
                    payload: message.payload.clone(),
                };
                let answer = self.call(leader, group, request, Duration::from_secs(10));
                let told = answer.as_ref().map(told).ok_or_else(|| {
                    format!("{leader} does not answer when {id} is published once more")
                })?;
                self.coverage.count("known ids published once more");
                dedupe_kept::check(leader, &id, &told, *place)?;
            }
        }
        Ok(())
    }

    /// Reads a whole stream from one replica, page by page, as a client would.
    ///
    /// # Errors
    /// The replica does not answer with messages.
    pub fn read_all(&mut self, machine: Machine, group: GroupId) -> Result<Contents, String> {
        let mut contents = Contents::new();
        let mut first = Some(Sequence::new(1));
        while let Some(from) = first {
            let request =
                Request::Read { first: from, most: 1_000, bytes: ByteCount::new(1 << 20) };
            let answer = self.call(machine, group, request, Duration::from_secs(10));
            let Some(Answer::Messages { messages, next }) = answer else {
                return Err(format!("{machine} answers a read from {from} with {answer:?}"));
            };
            for message in messages {
                let held = StreamMessage {
                    sequence: message.sequence,
                    timestamp: message.time.as_timestamp(),
                    subject: message.subject,
                    header: message.header,
                    payload: message.payload,
                };
                contents.insert(message.sequence, held);
            }
            if next.is_some_and(|next| next <= from) {
                return Err(format!("{machine} continues a read at {next:?} after {from}"));
            }
            first = next;
        }
        Ok(contents)
    }

    /// Returns the `state` of a replica's stream info, and its digest.
    ///
    /// # Errors
    /// The replica does not answer, or its answer does not have these fields.
    pub fn read_state(
        &mut self,
        machine: Machine,
        group: GroupId,
    ) -> Result<(Value, Value), String> {
        let answer = self.call(machine, group, Request::Info, Duration::from_secs(10));
        let Some(Answer::Json(json)) = &answer else {
            return Err(format!("{machine} answers an info request with {answer:?}"));
        };
        let info: Value = serde_json::from_slice(json).map_err(|error| {
            format!("{machine} answers an info request with invalid JSON: {error}")
        })?;
        match (info.get("state"), info.pointer("/jetwake/digest")) {
            (Some(state), Some(digest)) => Ok((state.clone(), digest.clone())),
            _ => Err(format!("{machine} answers an info request without a state: {info}")),
        }
    }
}

/// Takes the snapshots of a consumer's replicas until they have one index. An idle leader still
/// removes the inboxes of expired pulls from its log, and may do so between two snapshots.
fn at_one_index<E>(
    mut take: impl FnMut() -> Result<Vec<ConsumerReplica>, E>,
) -> Result<Vec<ConsumerReplica>, E> {
    for _ in 1..CONSUMER_ROUNDS {
        let replicas = take()?;
        if replicas.windows(2).all(|pair| pair[0].index == pair[1].index) {
            return Ok(replicas);
        }
    }
    take()
}

fn read_consumer(
    file: &Bytes,
    name: &GroupName,
    config: &ConsumerConfig,
) -> Result<ConsumerState, String> {
    let snapshot = RaftSnapshot::decode(file, name).map_err(|error| error.to_string())?;
    // In a work queue, a list of acknowledged messages may precede the state.
    let mut consumer = Consumer::new(config.clone());
    consumer.install(Index::ZERO, &snapshot.data).map_err(|error| error.to_string())?;
    Ok(consumer.state().clone())
}

/// Checks that every batch is complete, except for messages that clients asked to remove.
fn check_batches(replica: &Replica, history: &History) -> Result<(), String> {
    let held = replica.contents.iter();
    let ids = held.filter_map(|(sequence, held)| Some((*sequence, held.message_id()?))).collect();
    let known = Sequence::ZERO..=Sequence::MAX;
    batches_whole::check(&ids, &known, |at, id| history.may_lack(at, id))
        .map_err(|what| format!("{}: {what}", replica.machine))
}

#[cfg(test)]
mod tests {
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

    #[test]
    fn consumers_are_compared_at_one_index_although_the_leader_removes_inboxes() {
        let replica = |index| ConsumerReplica {
            machine: Machine(0),
            index: Some(Index::new(index)),
            state: ConsumerState::default(),
        };
        // Replicas that differ in every round are returned as they are, for the caller to report.
        for (rounds, compared) in [([[4, 5], [5, 5], [6, 7]], [5, 5]), ([[1, 2]; 3], [1, 2])] {
            let mut rounds = rounds.into_iter();
            let taken = at_one_index(|| rounds.next().map(|it| it.map(replica).into()).ok_or(()));
            let indexes: Vec<_> = taken.unwrap().iter().map(|replica| replica.index).collect();
            assert_eq!(indexes, compared.map(|index| Some(Index::new(index))));
        }
    }
}
