//! The initial settings of a simulated cluster.

use jetwake::config::{Config, GroupConfig, GroupKind};
use jetwake::ids::GroupName;
use jetwake::internals::Random;
use jetwake::limits::{Limits, Timers};
use jetwake::time::{Duration, Time};
use jetwake::wire::StreamConfig;

use crate::disk::DiskConditions;
use crate::network::{Machine, NetworkConditions};
use crate::story::Detail;

/// The initial settings of a [`Cluster`](crate::Cluster). Every machine runs every group.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The number of machines, from 1 to 64.
    pub machines: usize,
    /// The number of initial members, which are the first machines. The others wait to be added.
    pub founders: usize,
    /// The kind of each group. A group's position is its id.
    pub groups: Vec<GroupKind>,
    /// The limits of every node.
    pub limits: Limits,
    /// The timers of every node.
    pub timers: Timers,
    /// The network's latency and message loss.
    pub network: NetworkConditions,
    /// The disks' latency and failure rates.
    pub disk: DiskConditions,
    /// The maximum initial offset between two clocks.
    pub skew: Duration,
    /// The maximum drift of a clock, in parts per million.
    pub drift: u32,
    /// The maximum delay between a node's deadline and its wakeup.
    pub slack: Duration,
    /// The maximum time that a plain group's state machine takes to apply a record.
    pub applying: Duration,
    /// Whether that state machine reports its progress once for several records, instead of for
    /// each.
    pub applied_together: bool,
    /// The minimum interval between two requests of a client.
    pub client_interval: Duration,
    /// The detail of the event log.
    pub detail: Detail,
    /// Whether to compute a digest of all events and commands, for comparing two runs.
    pub digest: bool,
}

impl Setup {
    /// One stream, named `S` with the subjects `s.*`.
    pub fn stream(machines: usize) -> Self {
        Self::of(machines, vec![stream("S")])
    }

    /// One plain group.
    pub fn plain(machines: usize) -> Self {
        Self::of(machines, vec![GroupKind::Plain])
    }

    /// These groups, with default limits and timers, and a network and disks without faults.
    pub fn of(machines: usize, groups: Vec<GroupKind>) -> Self {
        Self {
            machines,
            founders: machines,
            groups,
            limits: Limits::default(),
            timers: Timers::default(),
            network: NetworkConditions::default(),
            disk: DiskConditions::default(),
            skew: Duration::from_millis(50),
            drift: 50,
            slack: Duration::from_millis(1),
            applying: Duration::from_millis(1),
            applied_together: false,
            client_interval: Duration::ZERO,
            detail: Detail::from_environment(Detail::Events),
            digest: false,
        }
    }

    /// The name of a group on the wire.
    pub fn group_name(&self, group: usize) -> GroupName {
        let kind = match self.groups[group] {
            GroupKind::Plain => "P",
            GroupKind::Consumer(_) => "C",
            GroupKind::Meta(_) => "M",
            _ => "S",
        };
        GroupName::new(format!("{kind}-R{}F-sim{group:05}", self.machines))
            .expect("letters, digits and dashes are one token")
    }

    /// The configuration of a machine's node.
    pub fn config(&self, machine: Machine, seed: u64) -> Config {
        let members: Vec<_> = (0..self.founders).map(|at| Machine(at).to_string()).collect();
        let group = |(place, kind): (usize, &GroupKind)| GroupConfig {
            name: self.group_name(place),
            members: members.clone(),
            kind: kind.clone(),
        };
        Config {
            name: machine.to_string(),
            domain: String::new(),
            // The node salts the seed with its name again, which restores the seed that the
            // simulator drew.
            seed: Random::salt(seed, &machine.to_string()),
            limits: self.limits.clone(),
            timers: self.timers.clone(),
            groups: self.groups.iter().enumerate().map(group).collect(),
        }
    }
}

/// A stream whose duplicate window is longer than any run.
pub fn stream(name: &str) -> GroupKind {
    const DAY: i64 = 24 * 3600 * 1_000_000_000;
    GroupKind::Stream(StreamConfig {
        name: name.into(),
        subjects: vec!["s.*".into()],
        duplicate_window: DAY,
        ..StreamConfig::default()
    })
}

/// The approximate time on the clocks at the start of a run: 1 January 2026.
pub const EPOCH: Time = Time::from_nanos(1_767_225_600_000_000_000);
