//! The event loop's side of monitoring: it counts answers, and samples the node for a probe.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use jetwake::command::{Answer, ClientCommand, Role};
use jetwake::event::{ClientEvent, Event, Request};
use jetwake::ids::{GroupId, PeerId};
use jetwake::raft::Health;
use jetwake::time::Time;
use jetwake::wire::GoTime;

use super::requests::Publish;
use super::{OWN_REQUEST, Runtime, Storage};
use crate::LOG;
use crate::monitor::{
    GroupSample, JetStreamSample, Kind, Latencies, Monitor, Probe, Purpose, Replica, Sample,
};
use crate::transport::{Drops, Requester};

/// Maximum number of created streams with metrics of their own, and of further unhealthy groups
/// that a health check names.
const MAX_ASSIGNED_SAMPLES: usize = 256;
/// The time after its creation for which a stream or consumer counts as healthy.
const STARTUP_GRACE: Duration = Duration::from_secs(5);

/// The time after which a publish that is being timed is assumed to get no ack.
const ACK_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval of the log lines while a storage limit is reached.
const STORAGE_LIMIT_INTERVAL: Duration = Duration::from_mins(1);

fn storage_problem(limit: &str) -> String {
    format!("{limit} is reached, so the node refuses publishes: remove messages or raise the limit")
}

/// A monitor, and the statistics that the loop keeps for it.
pub(super) struct Monitoring {
    started: Time,
    monitor: Monitor,
    /// Commit latencies by group.
    commits: BTreeMap<GroupId, Latencies>,
    /// The reply subject and arrival time of the one NATS client's publish that is being timed.
    timed: Option<(Bytes, Time)>,
    drops: Arc<Drops>,
}

impl Monitoring {
    /// Waits for a probe; forever if there is no monitor.
    pub(super) async fn probed(this: &mut Option<Self>) -> Probe {
        if let Some(this) = this
            && let Some(probe) = this.monitor.probes().recv().await
        {
            return probe;
        }
        std::future::pending().await
    }

    /// Takes a probe that is already waiting.
    pub(super) fn waiting(&mut self) -> Option<Probe> {
        self.monitor.probes().try_recv().ok()
    }

    /// Drops the statistics of a closed group.
    pub(super) fn closed(&mut self, group: GroupId) {
        self.commits.remove(&group);
    }

    /// Counts an answer that the loop gives in the turn that began at `now`.
    pub(super) fn answered(&mut self, now: Time, publish: Option<Publish>, answer: &Answer) {
        let (Answer::Json(json) | Answer::Silent(json)) = answer else { return };
        // An ack is recognized by its first key, as there is no time to parse each one.
        if let Some(Publish { group, received }) = publish
            && json.starts_with(br#"{"stream""#)
        {
            self.commits.entry(group).or_default().observe(now.since(received));
        } else if !json.is_empty() {
            self.drops.count_refusal(json);
        }
    }
}

/// Collects the answers to a probe's info requests, by group.
#[derive(Debug, Default)]
struct Infos(Mutex<BTreeMap<u64, Bytes>>);

impl Requester for Infos {
    fn answer(&self, group: u64, _: usize, answer: &Answer) {
        if let Answer::Json(json) = answer {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(group, json.clone());
        }
    }
}

impl<S: Storage> Runtime<S> {
    /// Answers the monitor's probes from now on, and keeps it until the loop ends.
    pub(crate) fn monitor(&mut self, monitor: Monitor) {
        let drops = Arc::clone(self.transport.drops());
        self.monitoring = Some(Monitoring {
            monitor,
            commits: BTreeMap::new(),
            timed: None,
            drops,
            started: self.clock.now(),
        });
    }

    /// Starts timing a NATS client's publish, unless one is being timed. Matching every ack to its
    /// publish would take a lookup for each message.
    pub(super) fn note_client_events(&mut self, now: Time, events: &[ClientEvent]) {
        let Some(Monitoring { timed, .. }) = &mut self.monitoring else { return };
        if timed.as_ref().is_none_or(|(_, since)| now.since(*since) > ACK_TIMEOUT) {
            *timed = events.iter().find_map(|event| {
                let ClientEvent::Message(message) = event else { return None };
                let is_publish = !message.reply.is_empty() && !message.subject.starts_with(b"$JS.");
                is_publish.then(|| (Bytes::copy_from_slice(&message.reply), now))
            });
        }
    }

    /// Records the latency of the timed publish if this command acknowledges it.
    pub(super) fn note_client_command(&mut self, now: Time, command: &ClientCommand) {
        if let (Some(monitoring), ClientCommand::Publish(ack)) = (&mut self.monitoring, command)
            && let Some((_, since)) = monitoring.timed.take_if(|(reply, _)| *reply == ack.subject)
            && ack.payload.starts_with(br#"{"stream""#)
            && let Ok(ack) = serde_json::from_slice::<serde_json::Value>(&ack.payload)
            && let Some(group) =
                ack["stream"].as_str().and_then(|it| self.names.group(it.as_bytes()))
        {
            monitoring.commits.entry(group).or_default().observe(now.since(since));
        }
    }

    /// Warns while the node refuses publishes because of a storage limit.
    pub(super) fn log_storage_limit(&mut self, now: Time) {
        if let Some(limit) = self.node.reached_storage_limit()
            && self.storage_limit_logged.is_none_or(|at| now.since(at) >= STORAGE_LIMIT_INTERVAL)
        {
            self.storage_limit_logged = Some(now);
            tracing::warn!(target: LOG, "{}", storage_problem(limit));
        }
    }

    pub(super) fn answer_probe(&mut self, probe: Probe) {
        let Some(monitoring) = self.monitoring.as_ref().filter(|_| !probe.reply.is_closed()) else {
            return;
        };
        let mut sample = Sample {
            counters: Arc::clone(self.transport.counters()),
            drops: Arc::clone(&monitoring.drops),
            open_requests: self.requests.len(),
            certificate_expires: self.transport.certificate_expires(),
            catchup_bytes: self.node.catchup_bytes(),
            nats_connected: self.transport.client_options().and(self.node.clients_connected()),
            nats: self.node.client_counters().clone(),
            nats_backlog: self.node.client_backlog(),
            problems: self.transport.nats_problem().into_iter().collect(),
            ..Sample::default()
        };
        let unfit = self.node.unfit().map(|why| why.to_string());
        sample.unready = unfit.clone().filter(|_| !self.node.wants_clients());
        sample.problems.extend(unfit);
        sample.problems.extend(self.transport.nats_warnings());
        sample.problems.extend(self.node.reached_storage_limit().map(storage_problem));
        let now = self.clock.now();
        self.sample_groups(now, &monitoring.commits, &mut sample);
        self.sample_assignments(&mut sample);
        match probe.purpose {
            Purpose::Health => {}
            Purpose::Metrics => {
                let shown = sample.groups.iter().filter(|group| group.has_metrics);
                let mut infos = self.infos(now, shown.map(|group| group.id).collect());
                for group in &mut sample.groups {
                    group.info = infos.remove(&group.id.0.into()).unwrap_or_default();
                }
            }
            Purpose::JetStream { consumers } => {
                sample.jetstream = self.sample_jetstream(now, consumers)
            }
            Purpose::StepDown => self.hand_over(now),
            Purpose::LameDuck => {
                self.handle(now, Event::LameDuck);
                self.perform(now);
            }
        }
        // The HTTP client may have left meanwhile.
        let _ = probe.reply.send(sample);
    }

    /// Counts all groups, and describes the configured ones and a limited number of the others.
    fn sample_groups(
        &self,
        now: Time,
        commits: &BTreeMap<GroupId, Latencies>,
        sample: &mut Sample,
    ) {
        let me = PeerId::from_name(&self.node.config().name);
        let (mut detailed, mut unhealthy) = (0, 0);
        for (id, named) in self.names.groups() {
            let Some((status, health)) = self.node.status(id).zip(self.node.health(id, now)) else {
                continue;
            };
            let is_outside = !named.assigned && !status.observer && !status.members.contains(&me);
            let health = match health {
                // Through a NATS server, a removed node still receives the leader's heartbeats.
                Health::Healthy | Health::Applying { .. } if is_outside => Health::NotAMember,
                health => health,
            };
            let is_healthy = health.is_healthy() || self.is_starting(id, now);
            sample.serving +=
                u64::from(self.node.leadership(id).is_some_and(|it| it.takes_proposals));
            let totals = sample.totals.entry(named.kind).or_default();
            totals.replicas += 1;
            totals.led += u64::from(status.role == Some(Role::Leader));
            totals.unhealthy +=
                u64::from(!is_healthy && !matches!(health, Health::Applying { .. }));
            if let Some(backlog) = self.node.consumer(id).map(|consumer| consumer.backlog())
                && *backlog != Default::default()
                && sample.backlogs.len() < MAX_ASSIGNED_SAMPLES
            {
                sample.backlogs.push((named.name.clone(), backlog.clone()));
            }
            let has_room = named.kind == Kind::Stream && detailed < MAX_ASSIGNED_SAMPLES;
            let has_metrics = !named.assigned || has_room;
            if has_metrics {
                detailed += usize::from(named.assigned);
            } else if !is_healthy && unhealthy < MAX_ASSIGNED_SAMPLES {
                unhealthy += 1;
            } else {
                continue;
            }
            sample.groups.push(GroupSample {
                id,
                name: named.name.clone(),
                has_metrics,
                status,
                problem: (!is_healthy).then(|| self.names.readable(&health)),
                health,
                info: Bytes::new(),
                commits: commits.get(&id).cloned().unwrap_or_default(),
            });
        }
    }

    /// Whether a client created this group so recently that it need not have a leader yet.
    fn is_starting(&self, group: GroupId, now: Time) -> bool {
        let created = self.created(group).and_then(|it| u64::try_from(it.unix_nanos()?).ok());
        // A replica from before the start may have data to recover.
        let started = self.monitoring.as_ref().map_or(now, |monitoring| monitoring.started);
        created
            .map(Time::from_nanos)
            .is_some_and(|at| at >= started && now.since(at) < STARTUP_GRACE)
    }

    /// The time at which a client created this stream or consumer.
    fn created(&self, group: GroupId) -> Option<GoTime> {
        let (key, consumer) = self.node.assigned_to(group)?;
        let stream = self.node.assignments()?.stream(key)?;
        Some(match consumer {
            Some(name) => stream.consumer(name)?.assignment.created,
            None => stream.assignment.created,
        })
    }

    /// Counts the cluster's streams and consumers, and names those that should run here but cannot.
    fn sample_assignments(&self, sample: &mut Sample) {
        let Some(assignments) = self.node.assignments() else { return };
        let me = PeerId::from_name(&self.node.config().name);
        let (mut streams, mut consumers) = (0, 0);
        for (key, stream) in assignments.streams() {
            streams += u64::from(key.account != jetwake::machine::ACCOUNT);
            consumers += stream.consumers().len() as u64;
            if let Some(why) = stream.offline()
                && stream.assignment.group.peers.contains(&me)
            {
                sample.totals.entry(Kind::Stream).or_default().unhealthy += 1;
                if sample.problems.len() < MAX_ASSIGNED_SAMPLES {
                    sample.problems.push(format!("{}: {why}", key.name));
                }
            }
        }
        (sample.assigned_streams, sample.assigned_consumers) = (streams, consumers);
    }

    /// Describes all streams and the meta group, and the consumers with or without their infos.
    fn sample_jetstream(&mut self, now: Time, consumers: bool) -> JetStreamSample {
        let shown = self.names.groups().filter(|(_, it)| consumers || it.kind != Kind::Consumer);
        let mut infos = self.infos(now, shown.map(|(id, _)| id).collect());
        let replicas = self.names.groups().filter_map(|(id, named)| {
            let status = self.node.status(id)?;
            let (leads, members) = (status.role == Some(Role::Leader), status.members.len());
            let info = infos.remove(&id.0.into()).unwrap_or_default();
            Some(Replica {
                kind: named.kind,
                name: named.name.clone(),
                leads,
                server: self.node.config().name.clone(),
                created: self.created(id),
                members,
                info,
            })
        });
        let (server, counters) = (self.node.options().server.as_ref(), self.node.client_counters());
        let signed = |bytes: jetwake::ids::ByteCount| bytes.get().min(i64::MAX as u64);
        JetStreamSample {
            replicas: replicas.collect(),
            accounts: self.transport.account_names(),
            domain: self.node.config().domain.clone(),
            max_memory: server.map_or(0, |server| signed(server.memory)),
            max_storage: server.map_or(0, |server| signed(server.disk)),
            api_requests: counters.api_requests,
            api_errors: counters.api_errors,
        }
    }

    /// Steps down in every group that has another member.
    fn hand_over(&mut self, now: Time) {
        for group in self.node.groups().collect::<Vec<_>>() {
            if self.node.status(group).is_some_and(|status| status.members.len() > 1) {
                let request = Request::StepDown { to: None };
                self.handle(now, Event::Request { id: OWN_REQUEST, group, request });
            }
        }
        self.perform(now);
    }

    /// Asks groups for their infos. These are ordinary requests, so a trace records them and replays
    /// with the same result.
    fn infos(&mut self, now: Time, groups: Vec<GroupId>) -> BTreeMap<u64, Bytes> {
        let infos = Arc::new(Infos::default());
        for group in groups {
            let id = self.requests.open(infos.clone(), group.0.into(), 0, None);
            self.handle(now, Event::Request { id, group, request: Request::Info });
        }
        self.perform(now);
        std::mem::take(&mut infos.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
