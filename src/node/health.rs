//! The rules by which a server is healthy and ready.
//!
//! Invariant: a checkup counts every group, but describes a limited number of the assigned ones.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Node;
use super::names::{Kind, META_GROUP, Names};
use crate::command::Role;
use crate::consumer::Backlog;
use crate::ids::GroupId;
use crate::ledger::Part;
use crate::raft::{Health, Status};
use crate::time::{Duration, Time};
use crate::wire::control::Unfit;
use crate::wire::{GoTime, StorageType};

/// Maximum number of created streams with metrics of their own, and of further unhealthy groups
/// that a health check names.
const MAX_DESCRIBED: usize = 256;
/// The time after its creation for which a stream or consumer counts as healthy.
const STARTUP_GRACE: Duration = Duration::from_secs(5);
/// The time after its start for which a server expects to hear from the leaders of its groups.
const REJOIN_TIME: Duration = Duration::from_secs(10);

/// The health of a server at one moment.
#[derive(Debug, Default)]
pub struct Checkup {
    /// The configured groups and some of the assigned ones, by ascending ID.
    pub groups: Vec<GroupHealth>,
    /// The backlogs that are not empty, by consumer.
    pub backlogs: Vec<(String, Backlog)>,
    /// Counts of all groups on the node.
    pub totals: BTreeMap<Kind, Totals>,
    /// The number of streams that the meta group has assigned to any server.
    pub assigned_streams: u64,
    /// The same for consumers.
    pub assigned_consumers: u64,
    /// The reasons, other than an open group's, why the node is unhealthy.
    pub problems: Vec<String>,
    /// The promises that the node cannot keep at present, although it serves.
    pub warnings: Vec<String>,
    /// The reason why new clients should go to another server.
    pub unready: Option<String>,
    /// The reason why a server that has restarted may still lack its replicas in memory. The stop of
    /// another server could then lose them. A group without a leader counts only just after the start.
    pub refilling: Option<String>,
    /// Whether its replica of the meta group has another history than the one that serves.
    pub(super) has_meta_conflict: bool,
    /// The number of groups whose proposals this node takes.
    serving: u64,
    /// Those of the problems that clients end by removing messages.
    shortages: Vec<String>,
}

/// Counts of a node's groups of one kind.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// The groups of which the node has a replica.
    pub replicas: u64,
    /// Those that it leads.
    pub led: u64,
    /// Excludes groups that only have committed records to apply.
    pub unhealthy: u64,
}

/// The state of one group.
#[derive(Debug)]
pub struct GroupHealth {
    /// The group's id on this node.
    pub id: GroupId,
    /// The name by which clients address the group.
    pub name: String,
    /// Whether the group has metrics of its own. If not, it is described because it is unhealthy.
    pub has_metrics: bool,
    /// The state of its member.
    pub status: Status,
    /// Whether its only problem is that it has committed records to apply.
    pub is_applying: bool,
    /// The health in words, unless the group is healthy.
    pub problem: Option<String>,
}

impl Checkup {
    /// Examines a node. It takes time proportional to the groups and the assigned streams.
    pub fn new(node: &Node, names: &Names, now: Time) -> Self {
        let mut checkup = Self::without_groups(node);
        checkup.add_groups(node, names, now);
        checkup.add_assignments(node);
        let meta = node.pool.home.groups.meta.and_then(|id| node.group_at(id));
        checkup.has_meta_conflict = meta.is_some_and(|meta| meta.member.conflict().is_some());
        checkup
    }

    /// Examines only the server itself, which is enough for [`unready`](Self::unready).
    pub fn without_groups(node: &Node) -> Self {
        let unfit = node.unfit().map(|why| why.to_string());
        let unready = unfit.clone().filter(|_| !node.wants_clients());
        let limit = node.reached_storage_limit().map(storage_problem);
        let full = unfit.clone().filter(|_| node.unfit() == Some(Unfit::FullDisk));
        let shortages = full.into_iter().chain(limit.clone()).collect();
        let problems = unfit.into_iter().chain(limit).collect();
        let warnings = clock_warning(node.pool.home.groups.common.fitness.clock_error);
        let warnings = warnings.into_iter().collect();
        Self { unready, problems, shortages, warnings, ..Self::default() }
    }

    /// Takes the problems that only clients can end, which are a full disk and a storage limit. A startup
    /// probe that failed for them would keep those clients away.
    pub fn take_shortages(&mut self) -> Vec<String> {
        let shortages = core::mem::take(&mut self.shortages);
        self.problems.retain(|problem| !shortages.contains(problem));
        shortages
    }

    /// One line for each reason why the server is unhealthy. Control characters are not escaped.
    pub fn findings(&self) -> Vec<String> {
        let line = |it: &GroupHealth| Some(format!("{}: {}", it.name, it.problem.as_ref()?));
        let mut lines = self.problems.clone();
        lines.extend(self.groups.iter().filter_map(line));
        let unhealthy: u64 = self.totals.values().map(|totals| totals.unhealthy).sum();
        if unhealthy > lines.len() as u64 {
            lines.push(format!("{unhealthy} replicas are unhealthy in all"));
        }
        lines
    }

    /// The problem of the meta group, or else the reason why the server is not ready.
    pub fn meta_problem(self) -> Option<String> {
        let meta = self.groups.into_iter().find(|group| group.name == META_GROUP);
        meta.and_then(|meta| meta.problem).or(self.unready)
    }

    /// Whether all groups are healthy and take proposals here, as on a single server that has started.
    pub fn serves_all(&self) -> bool {
        self.groups.iter().all(|group| group.problem.is_none())
            && self.serving == self.totals.values().map(|totals| totals.replicas).sum::<u64>()
    }

    /// Under load a follower nearly always has committed records to apply. It counts as healthy if a
    /// checkup shortly afterwards shows that it has applied those.
    pub fn revise(&mut self, Self { groups: later, .. }: &Self) {
        for group in self.groups.iter_mut().filter(|group| group.is_applying) {
            // A group that is no longer described is healthy or closed.
            let place = later.binary_search_by_key(&group.id, |later| later.id).ok();
            if place.is_none_or(|at| later[at].status.machine_applied >= group.status.commit) {
                (group.is_applying, group.problem) = (false, None);
            }
        }
    }

    fn add_groups(&mut self, node: &Node, names: &Names, now: Time) {
        let (me, mut detailed, mut unhealthy) = (node.pool.home.groups.me, 0, 0);
        for (id, named) in names.groups() {
            let Some((status, health)) = node.status(id).zip(node.health(id, now)) else {
                continue;
            };
            let is_left_out = node.group_at(id).is_some_and(|it| it.member.is_left_out());
            let is_outside = !named.assigned
                && !status.observer
                && (is_left_out || !status.members.contains(&me));
            let health = match health {
                // Through a NATS server, a removed node still receives the leader's heartbeats.
                Health::Healthy
                | Health::Applying { .. }
                | Health::LeaderSilent { .. }
                | Health::NoLeader { .. }
                    if is_outside =>
                {
                    Health::NotAMember
                }
                Health::Impaired(_) | Health::New(_) if is_outside && is_left_out => {
                    Health::NotAMember
                }
                health => health,
            };
            let is_healthy = health.is_healthy() || is_starting(node, id, now);
            if !is_healthy && self.refilling.is_none() && awaits_copy(node, id, now, &health) {
                self.refilling = Some(format!("{}: {}", named.name, names.readable(&health)));
            }
            let is_applying = !is_healthy && matches!(health, Health::Applying { .. });
            self.serving += u64::from(node.leadership(id).is_some_and(|it| it.takes_proposals));
            let totals = self.totals.entry(named.kind).or_default();
            totals.replicas += 1;
            totals.led += u64::from(status.role == Some(Role::Leader));
            totals.unhealthy += u64::from(!is_healthy && !is_applying);
            let groups = &node.pool.of_group(id).groups;
            let (allowed, limits) = (&groups.common.allowed, &groups.config.limits);
            if groups
                .stream(id)
                .is_some_and(|it| allowed.lacks(Part::Ids, it.contents.ids(), limits))
                && self.warnings.len() < MAX_DESCRIBED
            {
                let name = &named.name;
                self.warnings.push(format!(
                    "{name}: new message ids are refused: shorten the duplicate_window, or raise \
                     max_memory or dedupe_ids"
                ));
            }
            if let Some(backlog) = node.consumer(id).map(|consumer| consumer.backlog())
                && *backlog != Default::default()
                && self.backlogs.len() < MAX_DESCRIBED
            {
                self.backlogs.push((named.name.clone(), backlog.clone()));
            }
            let has_room = named.kind == Kind::Stream && detailed < MAX_DESCRIBED;
            let has_metrics = !named.assigned || has_room;
            if has_metrics {
                detailed += usize::from(named.assigned);
            } else if !is_healthy && unhealthy < MAX_DESCRIBED {
                unhealthy += 1;
            } else {
                continue;
            }
            let problem = node.group_at(id).filter(|_| !is_healthy);
            let problem = problem.map(|it| it.member.with_remedy(names.readable(&health)));
            let name = named.name.clone();
            self.groups.push(GroupHealth { id, name, has_metrics, status, is_applying, problem });
        }
    }

    /// Counts the cluster's streams and consumers, and names those that should run here but cannot.
    fn add_assignments(&mut self, node: &Node) {
        for (key, stream) in node.assignments().into_iter().flat_map(|it| it.streams()) {
            self.assigned_streams += u64::from(key.account != crate::machine::ACCOUNT);
            self.assigned_consumers += stream.consumers().len() as u64;
            if let Some(why) = stream.offline()
                && stream.assignment.group.peers.contains(&node.pool.home.groups.me)
            {
                self.totals.entry(Kind::Stream).or_default().unhealthy += 1;
                if self.problems.len() < MAX_DESCRIBED {
                    self.problems.push(format!("{}: {why}", key.name));
                }
            }
        }
    }
}

/// Describes the result of [`Node::reached_storage_limit`].
pub fn storage_problem(limit: &str) -> String {
    if limit == "max_memory" {
        return format!(
            "{limit} is reached, so the node refuses new data, and its followers of streams in memory may \
             fall behind: remove data or raise the limit"
        );
    }
    format!("{limit} is reached, so the node refuses publishes: remove messages or raise the limit")
}

/// Whether a client created this group so recently that it need not have a leader yet.
fn is_starting(node: &Node, group: GroupId, now: Time) -> bool {
    let created = created(node, group).and_then(|it| u64::try_from(it.unix_nanos()?).ok());
    // A replica from before the start may have data to recover.
    let started = node.pool.home.groups.started.unwrap_or(now);
    created.map(Time::from_nanos).is_some_and(|at| at >= started && now.since(at) < STARTUP_GRACE)
}

/// Whether a replica in memory lacks data that another server may be about to send. The meta group counts
/// until it knows those replicas.
fn awaits_copy(node: &Node, id: GroupId, now: Time, health: &Health) -> bool {
    let started = node.pool.home.groups.started.unwrap_or(now);
    let has_leader = node.status(id).is_some_and(|status| status.leader.is_some());
    if !has_leader && now.since(started) >= REJOIN_TIME {
        return false;
    }
    if node.coordinator.host.groups.meta == Some(id) {
        return node.coordinator.host.meta().is_some_and(|meta| !meta.was_current());
    }
    let group = node.assigned_to(id).and_then(|(key, consumer)| {
        let stream = node.assignments()?.stream(key)?;
        Some(match consumer {
            Some(name) => &stream.consumer(name)?.assignment.group,
            None => &stream.assignment.group,
        })
    });
    let has_its_data = matches!(
        health,
        Health::Applying { .. }
            | Health::NoLeader { .. }
            | Health::LeaderSilent { .. }
            | Health::NoQuorum { .. }
            | Health::Differs { .. }
    );
    !has_its_data
        && group.is_some_and(|group| group.storage == StorageType::Memory && group.peers.len() > 1)
}

/// The time at which a client created this stream or consumer.
pub fn created(node: &Node, group: GroupId) -> Option<GoTime> {
    let (key, consumer) = node.assigned_to(group)?;
    let stream = node.assignments()?.stream(key)?;
    Some(match consumer {
        Some(name) => stream.consumer(name)?.assignment.created,
        None => stream.assignment.created,
    })
}

/// The bytes of an account's replicas on all servers, in memory and in files, as far as this one has
/// heard. The global account has the number 0.
pub fn account_bytes(node: &Node, number: usize) -> Option<[u64; 2]> {
    Some(node.pool.home.jetstream.link(number)?.bytes_in_cluster(&node.pool.home.groups))
}

/// Describes a clock that is ahead of the majority's by this many nanoseconds.
fn clock_warning(error: i64) -> Option<String> {
    let seconds = error.unsigned_abs() / 1_000_000_000;
    let side = if error > 0 { "ahead of" } else { "behind" };
    (error != 0).then(|| {
        format!(
            "the clock is {seconds} s {side} those of most servers, so the server uses their time"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::Event;
    use crate::ids::Index;
    use crate::node::rig::Rig;

    fn check(rig: &Rig, after: Duration) -> Checkup {
        Checkup::new(&rig.node, &rig.names, rig.now + after)
    }

    #[test]
    fn an_unfit_server_stays_ready_unless_it_leaves_or_a_peer_is_fitter() {
        let mut rig = Rig::with_stream();
        let fit = check(&rig, Duration::ZERO);
        assert!(fit.findings().is_empty() && fit.serves_all(), "{fit:?}");
        for (event, is_ready) in [(Event::DiskFull(true), true), (Event::LameDuck, false)] {
            rig.handle(event);
            let unfit = check(&rig, Duration::ZERO);
            assert_eq!((unfit.findings().len(), unfit.unready.is_none()), (1, is_ready));
            assert_eq!(unfit.meta_problem().is_none(), is_ready);
        }
    }

    #[test]
    fn new_groups_have_time_to_start_and_only_some_are_described() {
        let (mut rig, count) = (Rig::new(), 2 * MAX_DESCRIBED + 3);
        rig.opens_groups = false;
        for number in 0..count {
            rig.api(&format!("STREAM.CREATE.S{number}"), &format!(r#"{{"name":"S{number}"}}"#));
        }
        let (early, late) = (check(&rig, Duration::ZERO), check(&rig, STARTUP_GRACE));
        assert!(early.findings().is_empty() && !early.serves_all());
        assert_eq!(early.groups.len(), 1 + MAX_DESCRIBED);
        assert_eq!(late.groups.len(), 1 + 2 * MAX_DESCRIBED);
        assert_eq!(late.findings().pop(), Some(format!("{count} replicas are unhealthy in all")));
    }

    #[test]
    fn a_backlog_is_a_problem_until_it_is_applied() {
        let at = |applied| {
            let mut checkup = check(&Rig::new(), Duration::ZERO);
            let GroupHealth { status, is_applying, problem, .. } = &mut checkup.groups[0];
            (status.machine_applied, status.commit) =
                (Index::new(applied), Index::new(applied + 3));
            (*is_applying, *problem) = (true, Some("behind".into()));
            checkup
        };
        for (later, findings) in [(at(2), 1), (at(3), 0), (Checkup::default(), 0)] {
            let mut first = at(0);
            first.revise(&later);
            assert_eq!(first.findings().len(), findings);
        }
    }
}
