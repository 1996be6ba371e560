//! What one server contributes to the status page. Servers exchange it as JSON.
//!
//! Invariant: a report holds names, counts and health, but no subject, header or payload.

use std::collections::BTreeMap;
use std::time::Duration;

use jetwake::Time;
use jetwake::internals::names::{Kind, Names};
use jetwake::node::Node;
use jetwake::status::Health;
use jetwake::wire::{GoTime, RaftGroup};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::accounts::Usage;
use crate::inspector::Inspector;
use crate::jetstream::{JetStreamSample, Replica};
use crate::probe::STEP;

/// The time after its creation for which a group need not have started.
pub(super) const STARTUP_GRACE: Duration = Duration::from_secs(5);

/// The problem of a server that has opened none of its assignments, or may not have applied all.
const MAY_HOLD_MORE: &str = "may hold more streams: they appear once the meta group has a leader";

/// Identifies a group. Only streams and consumers have an account.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Key {
    pub(super) account: String,
    pub(super) name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) consumer: Option<String>,
}

/// A stream or consumer as the meta group has assigned it.
#[derive(Debug)]
pub(crate) struct Placed {
    pub(super) key: Key,
    pub(super) servers: Vec<String>,
    /// The reason why no server runs it.
    pub(super) offline: Option<String>,
    pub(super) age: Duration,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) process: Process,
    pub(super) problems: Vec<String>,
    /// Whether the node has listed its replicas.
    pub(super) is_complete: bool,
    pub(super) replicas: Vec<ReplicaReport>,
    #[serde(default)]
    pub(super) accounts: BTreeMap<String, Usage>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Process {
    version: String,
    uptime_seconds: u64,
    memory: u64,
    pub(super) connections: Option<u64>,
    /// The messages from and to clients since the start.
    pub(super) received: Option<u64>,
    pub(super) sent: Option<u64>,
    stored: u64,
    replicas: usize,
    leading: usize,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ReplicaReport {
    pub(super) key: Key,
    /// The term, if this replica leads.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) leads: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) fault: Option<Fault>,
    /// Each member with the records that it lacks, which only a leader knows.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) members: BTreeMap<String, u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) figures: Option<Figures>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Figures {
    /// A stream's last sequence, or the number of a consumer's deliveries.
    pub(super) sequence: u64,
    pub(super) messages: u64,
    pub(super) bytes: u64,
    #[serde(skip)]
    pub(super) max_bytes: Option<u64>,
    pub(super) in_memory: bool,
    /// The messages that a consumer has yet to deliver, which only its leader knows.
    pub(super) lag: Option<u64>,
    pub(super) unacked: u64,
    pub(super) redelivered: u64,
    paused: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Fault {
    pub(super) cause: Cause,
    pub(super) text: String,
}

/// The kinds of faults, from the one that an operator should hear of first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Cause {
    Offline,
    Stuck,
    NoReplica,
    Halted,
    NoSpace,
    Overdue,
    Differs,
    NotAMember,
    NoLeader,
    Unreachable,
    Removed,
    Recovering,
    #[serde(other)]
    Behind,
}

impl Cause {
    const fn of(health: &Health) -> Option<Self> {
        Some(match health {
            // Under load a replica nearly always has records to apply.
            Health::Healthy | Health::Applying { .. } => return None,
            Health::Stuck(_) => Self::Stuck,
            Health::Aside(_) => Self::Halted,
            Health::NoSpace(_) => Self::NoSpace,
            Health::Overdue { .. } => Self::Overdue,
            Health::Differs { .. } => Self::Differs,
            Health::NotAMember => Self::NotAMember,
            Health::NoLeader { .. } | Health::NoQuorum { .. } | Health::LeaderSilent { .. } => {
                Self::NoLeader
            }
            Health::Impaired(_) => Self::Recovering,
            _ => Self::Behind,
        })
    }

    /// What an operator can do. Commands are in backticks.
    pub(super) const fn remedy(self) -> &'static str {
        match self {
            Self::Offline => "Run a release that supports its configuration, or delete it.",
            Self::Stuck => {
                "Start any missing servers. If data is lost, `jetwake rescue` lists what survives, and `jetwake rescue --confirm` continues from that."
            }
            Self::NoReplica => {
                "No server that has its data responds: start one, or check the network. If the data is lost, start the server with an empty directory, and the group starts empty."
            }
            Self::Halted => {
                "Read that server's log, remove the cause, and restart it. `jetwake check DIR` examines a stopped server's data."
            }
            Self::NoSpace => {
                "Remove messages with `nats stream purge`, or raise that server's storage limit."
            }
            Self::Overdue => {
                "Check that server's disk. `kill -USR2 PID` makes it hand over its groups and exit."
            }
            Self::Differs => {
                "`jetwake info --json` names the replicas that differ. Back up the stream before you replace one."
            }
            Self::NotAMember => {
                "Start the server under its former name, or take it back with `jetwake peer add --meta NAME`."
            }
            Self::NoLeader => {
                "An election takes a few seconds. If this lasts, start the missing servers, and check the network between them."
            }
            Self::Unreachable => {
                "Start the server, or check its network. If it is gone for good, run `jetwake peer remove --meta NAME`."
            }
            Self::Removed => {
                "The replica moves once a server is free for it. If none is, add a server, or lower the replicas with `nats stream edit --replicas`."
            }
            Self::Recovering => {
                "The replica recovers once it has heard from every member, so start or remove the missing servers."
            }
            Self::Behind => {
                "Wait: the replica catches up by itself. Restart no other server meanwhile."
            }
        }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn age(created: GoTime, now: Time) -> Duration {
    let nanos = created.unix_nanos().and_then(|it| u64::try_from(it).ok());
    now.since(Time::from_nanos(nanos.unwrap_or(0)))
}

impl Placed {
    /// One step of assignments, from this position among all streams and their consumers.
    pub(crate) fn step(node: &Node, names: &Names, now: Time, mut from: usize) -> Vec<Self> {
        let mut found = Vec::new();
        let streams = node.assignments().into_iter().flat_map(|it| it.streams());
        for (key, stream) in
            streams.filter(|(key, _)| key.account != jetwake::internals::GROUPS_ACCOUNT)
        {
            if let Some(rest) = from.checked_sub(1 + stream.consumers().len()) {
                from = rest;
                continue;
            }
            let place = |consumer, group: &RaftGroup, offline: Option<&str>, created| Self {
                key: Key { account: key.account.clone(), name: key.name.clone(), consumer },
                servers: group.peers.iter().map(|peer| names.server(*peer)).collect(),
                offline: offline.map(String::from),
                age: age(created, now),
            };
            if from == 0 {
                let own = &stream.assignment;
                found.push(place(None, &own.group, stream.offline(), own.created));
            }
            let consumers = stream.consumers().skip(std::mem::take(&mut from).saturating_sub(1));
            for consumer in consumers.take(STEP - found.len()) {
                let own = &consumer.assignment;
                found.push(place(
                    Some(own.name.clone()),
                    &own.group,
                    consumer.offline(),
                    own.created,
                ));
            }
            if found.len() == STEP {
                break;
            }
        }
        found
    }
}

impl Report {
    pub(super) fn of_process(inspector: &Inspector) -> Self {
        let uptime = inspector.started.elapsed().unwrap_or_default();
        let own = |name| inspector.about().page(name, &Value::Null);
        let mut stats = own("statsz").and_then(Result::ok).unwrap_or_else(|| json!({}));
        inspector.process.add_to(&mut stats);
        let process = Process {
            version: env!("CARGO_PKG_VERSION").into(),
            uptime_seconds: uptime.as_secs(),
            memory: stats["mem"].as_u64().unwrap_or(0),
            connections: stats["connections"].as_u64(),
            received: stats["received_from_clients"]["msgs"].as_u64(),
            sent: stats["sent_to_clients"]["msgs"].as_u64(),
            ..Process::default()
        };
        let problems = Vec::from_iter(own("healthz").and_then(Result::err));
        Self { process, problems, ..Self::default() }
    }

    pub(super) fn with_replicas(mut self, sample: &JetStreamSample) -> Self {
        self.replicas = sample.replicas.iter().map(ReplicaReport::new).collect();
        self.process.replicas = self.replicas.len();
        self.process.leading = self.replicas.iter().filter(|it| it.leads.is_some()).count();
        self.process.stored =
            self.replicas.iter().filter_map(|it| it.figures).map(|it| it.bytes).sum();
        for (replica, report) in sample.replicas.iter().zip(&self.replicas) {
            let status = &replica.status;
            match replica.kind {
                Kind::Stream => {
                    let usage = self.accounts.entry(report.key.account.clone()).or_default();
                    usage.count(report.figures.unwrap_or_default());
                }
                Kind::Meta
                    if status.leader.is_none()
                        && (sample.replicas.len() == 1
                            || status.machine_applied < status.last.index) =>
                {
                    self.problems.push(MAY_HOLD_MORE.into())
                }
                _ => {}
            }
        }
        Self { is_complete: true, ..self }
    }

    /// Leaves out what the leaders report too.
    pub(super) fn abridged(mut self) -> Self {
        for follower in
            self.replicas.iter_mut().filter(|it| it.leads.is_none() && it.fault.is_none())
        {
            (follower.figures, follower.members) = Default::default();
        }
        self
    }
}

impl ReplicaReport {
    fn new(replica: &Replica) -> Self {
        let info: Value = serde_json::from_slice(&replica.info).unwrap_or_default();
        let ((account, name), number) =
            (replica.split_name(), |it: &Value| it.as_u64().unwrap_or(0));
        let key = match (replica.kind, name.split_once('.')) {
            (Kind::Consumer, Some((stream, consumer))) => Key {
                account: account.into(),
                name: stream.into(),
                consumer: Some(consumer.into()),
            },
            (Kind::Stream, _) => Key { account: account.into(), name: name.into(), consumer: None },
            _ => Key { name: replica.name.clone(), ..Key::default() },
        };
        let lag = |name: &str| {
            let mut others = info["cluster"]["replicas"].as_array().into_iter().flatten();
            others.find(|it| replica.leads && it["name"] == name).map_or(0, |it| number(&it["lag"]))
        };
        let members = info["jetwake"]["members"].as_array().into_iter().flatten();
        let is_starting =
            replica.created.is_some_and(|it| age(it, replica.sampled) < STARTUP_GRACE);
        let text =
            || info["jetwake"]["health"].as_str().filter(|_| info["jetwake"]["healthy"] == false);
        let fault = Cause::of(&replica.health).filter(|_| !is_starting).map(|cause| {
            let text = text()
                .filter(|_| cause != Cause::Overdue)
                .map_or_else(|| replica.health.to_string(), String::from);
            Fault { cause, text }
        });
        let figures = Figures {
            sequence: number(&info["state"]["last_seq"])
                .max(number(&info["delivered"]["consumer_seq"])),
            messages: number(&info["state"]["messages"]),
            bytes: number(&info["state"]["bytes"]),
            max_bytes: info["config"]["max_bytes"].as_u64().filter(|it| *it > 0),
            in_memory: info["config"]["storage"] == "memory",
            lag: info["num_pending"].as_u64().filter(|_| replica.leads),
            unacked: number(&info["num_ack_pending"]),
            redelivered: number(&info["num_redelivered"]),
            paused: info["paused"] == true,
        };
        Self {
            key,
            leads: replica.leads.then_some(replica.status.term.get()),
            fault,
            members: members
                .filter_map(Value::as_str)
                .map(|name| (name.into(), lag(name)))
                .collect(),
            figures: Some(figures),
        }
    }
}
