//! Info responses: nats-server's stream, consumer and cluster info, plus this replica's own state
//! in the field `jetwake`.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};
use serde_json::{Value, json};

use super::group::{Group, StateMachine};
use super::member_settings::MemberSettings;
use crate::cluster::info::{View, adapt_for_clients, allow_for_writes, cluster_info};
use crate::cluster::info_request::Topic;
use crate::cluster::levels::{add_version, note_stream_level};
use crate::consumer::Consumer;
use crate::event::RecoveryStatus;
use crate::ids::{Index, LogSize, PeerId};
use crate::internal::common::Common;
use crate::internal::context::Context;
use crate::limits::Timers;
use crate::raft::{Health, Lacking, Raft, Status};
use crate::stream::Stream;
use crate::stream::catchup::peers::CatchupPeers;
use crate::time::{Duration, Time};
use crate::wire::{
    ClusterInfo, ConsumerInfo, ConsumerInfoResponse, GoTime, ResponseType, SequenceActivity,
    SequencePair, StreamInfo, StreamInfoResponse,
};

/// What an assigned group says while its server's replica of the meta group is forked.
const AWAITS_CHOICE: &str = "waits for the meta group, of which this server has another history: \
    `jetwake rescue` shows the choice";

/// The server and cluster names that a group needs for its info.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Names<'a> {
    pub(super) of_peers: &'a BTreeMap<PeerId, String>,
    /// The cluster name; empty if there is none.
    pub(super) cluster: &'a str,
}

impl Names<'_> {
    /// A server's name, or its id if the name is unknown.
    fn name(&self, peer: &PeerId) -> String {
        self.of_peers.get(peer).cloned().unwrap_or_else(|| peer.to_string())
    }

    /// Replaces the peer ids in a diagnostic text by the servers' names.
    fn in_text(&self, text: impl ToString) -> String {
        let replace =
            |text: String, (peer, name): (&PeerId, &String)| text.replace(&peer.to_string(), name);
        self.of_peers.iter().fold(text.to_string(), replace)
    }
}

impl Group {
    /// The health of this replica, taking both its log and its messages into account.
    pub(crate) fn health(&self, now: Time, timers: &Timers) -> Health {
        let raft = self.member.raft.health_at(now, timers.heartbeat * 2);
        if let StateMachine::Stream(stream) = &self.machine
            && let Some(why) = stream.no_space()
            && !matches!(raft, Health::Aside(_))
        {
            return Health::NoSpace(why.to_string());
        }
        match (&self.machine, raft) {
            // Missing messages also block applying, so report them as the cause.
            (StateMachine::Stream(stream), Health::Healthy | Health::Applying { .. })
                if stream.is_catching_up() =>
            {
                let progress = stream.catchup(now);
                let (done, left) =
                    progress.map_or((0, 0), |progress| (progress.done, progress.left));
                let of = done.saturating_add(left);
                Health::CatchingUp { what: Lacking::Messages, done, of }
            }
            (StateMachine::Stream(stream), Health::Healthy | Health::Applying { .. })
                if !stream.is_open() =>
            {
                Health::Opening
            }
            // The server has yet to open the replicas that are assigned to it.
            (StateMachine::Meta(meta), Health::Healthy | Health::Applying { .. })
                if !meta.was_current() =>
            {
                Health::Opening
            }
            (_, Health::NoLeader { .. }) if self.is_outside() && self.member.raft.was_member() => {
                Health::NotAMember
            }
            (_, Health::NoLeader { .. }) if self.is_abandoned_learner() => Health::NotAMember,
            (_, raft) => raft,
        }
    }

    /// Whether this replica has records of a configured group that has not added it, and will not by itself.
    fn is_abandoned_learner(&self) -> bool {
        let raft = &self.member.raft;
        self.wanted.is_none()
            && self.meta().is_none()
            && raft.last_index() > Index::ZERO
            && !(raft.was_member() || raft.status().observer || self.member.rejoins())
    }

    /// The health that operators see. Replicas that differ need their attention, but go on serving.
    pub(super) fn reported_health(&self, now: Time, timers: &Timers, common: &Common) -> Health {
        let late = self.member.raft.late_partners(&common.pairs, now, timers.heartbeat * 2);
        let awaits_choice = common.cluster.is_meta_forked
            && self.wanted.is_some()
            && self.member.conflict().is_none();
        match (&self.machine, late.unwrap_or_else(|| self.health(now, timers))) {
            (StateMachine::Stream(stream), Health::Healthy) => stream
                .unresolved_difference()
                .map_or(Health::Healthy, |(first, last)| Health::Differs { first, last }),
            (_, Health::Opening | Health::New(_) | Health::Impaired(_) | Health::NotAMember)
                if awaits_choice =>
            {
                Health::Stuck(AWAITS_CHOICE.into())
            }
            (_, health) => self.member.explain(health),
        }
    }

    /// Encodes nats-server's stream or consumer info, or only the cluster info for other groups,
    /// and adds the field `jetwake`.
    pub(super) fn describe(&self, context: &Context<'_>, names: Names<'_>) -> Bytes {
        let mut own = self.group_info(context, names, &self.member.raft.status());
        if self.member.raft.is_asleep() {
            own["asleep"] = json!(true);
        }
        let json = match &self.machine {
            StateMachine::Stream(stream) => {
                add_stream_info(&mut own, stream, context.now, names);
                self.add_settings_info(&mut own, names);
                let mut info = stream_info(stream, &self.member.raft, context, names);
                if self.settings.is_some() {
                    info.config.num_replicas = self.member.raft.members().size() as i64;
                }
                StreamInfoResponse::info(ResponseType::StreamInfo, info).to_bytes()
            }
            StateMachine::Consumer(consumer) => {
                let mut info = consumer_info(consumer, &self.member.raft, context, names);
                if let Topic { stream, consumer: Some(name), created, .. } = self.info.topic.clone()
                {
                    info = ConsumerInfo { stream, name, created, ..info };
                }
                ConsumerInfoResponse::info(ResponseType::ConsumerInfo, info).to_bytes()
            }
            StateMachine::Plain(_) | StateMachine::Meta(_) => {
                let cluster = self.cluster_info(context, names);
                serde_json::to_vec(&json!({ "cluster": cluster })).unwrap_or_default().into()
            }
        };
        let own = own.to_string();
        let mut out = BytesMut::with_capacity(json.len() + own.len() + 16);
        out.extend_from_slice(json.strip_suffix(b"}").unwrap_or(&json));
        out.extend_from_slice(b",\"jetwake\":");
        out.extend_from_slice(own.as_bytes());
        out.extend_from_slice(b"}");
        out.freeze()
    }

    /// The stream's info as NATS clients get it; `None` if the group is not a stream's.
    pub(crate) fn stream_info_for_clients(
        &self,
        context: &Context<'_>,
        names: Names<'_>,
    ) -> Option<StreamInfo> {
        let StateMachine::Stream(stream) = &self.machine else { return None };
        let mut info = stream_info(stream, &self.member.raft, context, names);
        if self.settings.is_some() {
            info.config.num_replicas = self.member.raft.members().size() as i64;
        }
        if let Some(cluster) = &mut info.cluster {
            adapt_for_clients(cluster);
        }
        note_stream_level(&mut info.config);
        add_version(&mut info.config.metadata);
        Some(StreamInfo { created: self.info.topic.created, ..info })
    }

    /// The consumer's info as NATS clients get it; `None` if the group is not a consumer's.
    pub(crate) fn consumer_info_for_clients(
        &self,
        context: &Context<'_>,
        names: Names<'_>,
    ) -> Option<ConsumerInfo> {
        let StateMachine::Consumer(consumer) = &self.machine else { return None };
        let mut info = consumer_info(consumer, &self.member.raft, context, names);
        if let Some(config) = &mut info.config {
            add_version(&mut config.metadata);
            consumer.backlog.add_to(&mut config.metadata);
            config.inactive_threshold = config.effective_inactive_threshold();
        }
        if let Some(cluster) = &mut info.cluster {
            adapt_for_clients(cluster);
        }
        let Topic { stream, consumer: name, created, .. } = self.info.topic.clone();
        Some(ConsumerInfo { stream, name: name.unwrap_or_default(), created, ..info })
    }

    /// The group's leader and the progress of its other members.
    pub(crate) fn cluster_info(&self, context: &Context<'_>, names: Names<'_>) -> ClusterInfo {
        cluster(&self.member.raft, &CatchupPeers::default(), context, names)
    }

    /// Adds the fields that only a self-managed stream has, where they apply.
    fn add_settings_info(&self, own: &mut Value, names: Names<'_>) {
        let differences =
            self.settings.as_deref().into_iter().flat_map(MemberSettings::differences);
        let differences: Vec<_> =
            differences.map(|difference| difference.describe(|peer| names.name(&peer))).collect();
        if !differences.is_empty() {
            own["settings_differ"] = json!(differences);
        }
        if self.is_outside() && self.member.raft.was_member() {
            own[if self.member.rejoins() { "rejoining" } else { "removed" }] = json!(true);
        }
    }

    /// The fields of `jetwake` that every group has.
    fn group_info(&self, context: &Context<'_>, names: Names<'_>, status: &Status) -> Value {
        let health = self.reported_health(context.now, context.timers, context.common);
        let ago = |time| milliseconds(context.now.since(time));
        let name = |peer| names.name(peer);
        json!({
            "role": status.role.map(format_role),
            "term": status.term,
            "health": names.in_text(&health),
            "healthy": health.is_healthy(),
            "commit": status.commit,
            "processed": status.processed,
            "applied": status.machine_applied,
            "paused": status.paused,
            "log": {
                "first": status.first,
                "last": status.last.index,
                "durable": status.durable,
                "records": status.size.records,
                "bytes": status.size.bytes,
            },
            "compactable": size(status.compactable),
            "snapshot": status.snapshot.map(|at| json!({ "index": at.index, "term": at.term })),
            "leader_milliseconds": status.leader_since.map(ago),
            "quorum_heard_milliseconds": status.quorum_heard.map(ago),
            "log_catching_up": status.catching_up,
            "members": status.members.iter().map(name).collect::<Vec<_>>(),
            "cluster_size": status.cluster_size,
            "change": status.change,
            "joining": status.joining.as_ref().map(name),
            "observer": status.observer,
            "aside": status.aside.as_ref().map(|why| names.in_text(why)),
            "impaired": impaired(status, names),
            "new": self.member.raft.is_new(),
            "found": status.found.iter().map(|found| names.in_text(found)).collect::<Vec<_>>(),
        })
    }
}

/// Describes an impaired member's loss, and what its recovery is waiting for.
fn impaired(status: &Status, names: Names<'_>) -> Option<Value> {
    let RecoveryStatus::Impaired(impairment) = &status.standing else { return None };
    let found = impairment.found.iter().map(|found| names.in_text(found));
    Some(json!({
        "lost": impairment.lost.to_string(),
        "found": found.collect::<Vec<_>>(),
        "waits": status.repair.as_ref().map(|waits| names.in_text(waits)),
    }))
}

fn format_role(role: crate::command::Role) -> String {
    alloc::format!("{role:?}").to_lowercase()
}

fn size(size: LogSize) -> Value {
    json!({ "records": size.records, "bytes": size.bytes })
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Builds nats-server's stream info.
pub(super) fn stream_info(
    stream: &Stream,
    raft: &Raft,
    context: &Context<'_>,
    names: Names<'_>,
) -> StreamInfo {
    let mut info = StreamInfo {
        config: stream.config().clone(),
        state: stream.info(),
        domain: stream.domain().into(),
        cluster: Some(cluster(raft, stream.catchup_peers(), context, names)),
        timestamp: GoTime::from_time(context.wall_time()),
        ..StreamInfo::default()
    };
    stream.add_origins(&mut info, context.now);
    info
}

/// Builds nats-server's consumer info. Only a leader that delivers to clients knows the undelivered
/// messages and the waiting requests.
pub(super) fn consumer_info(
    consumer: &Consumer,
    raft: &Raft,
    context: &Context<'_>,
    names: Names<'_>,
) -> ConsumerInfo {
    let at = |pair: SequencePair| SequenceActivity {
        consumer_seq: pair.consumer.get(),
        stream_seq: pair.stream.get(),
        last_active: None,
    };
    let (config, state) = (consumer.config(), consumer.state());
    let count = |length: usize| i64::try_from(length).unwrap_or(i64::MAX);
    // With a single delivery, `redelivered` holds only messages that exhausted their deliveries.
    let num_redelivered = if config.max_deliver == 1 { 0 } else { count(state.redelivered.len()) };
    let now = context.wall_time();
    let pause = consumer.paused_until(now).map(|until| until.since(now));
    let nanos = |pause: Duration| i64::try_from(pause.as_nanos()).unwrap_or(i64::MAX);
    let mut info = ConsumerInfo {
        name: config.name.clone(),
        config: Some(config.clone()),
        delivered: at(state.delivered),
        ack_floor: at(state.ack_floor),
        num_ack_pending: count(state.pending.len()),
        num_redelivered,
        cluster: Some(cluster(raft, &CatchupPeers::default(), context, names)),
        paused: pause.is_some(),
        pause_remaining: pause.map_or(0, nanos),
        timestamp: GoTime::from_time(now),
        ..ConsumerInfo::default()
    };
    consumer.add_live_info(&mut info);
    info
}

fn cluster(
    raft: &Raft,
    catchups: &CatchupPeers,
    context: &Context<'_>,
    names: Names<'_>,
) -> ClusterInfo {
    let mut status = raft.status();
    status.leader_since = status.leader_since.map(|since| context.common.wall.at(since));
    let mut info = cluster_info(View {
        me: raft.me(),
        now: context.now,
        lost_quorum: context.timers.lost_quorum,
        names: names.of_peers,
        cluster: names.cluster,
        group: raft.name().as_str(),
        status: &status,
        catchups,
    });
    allow_for_writes(&mut info, catchups, context.limits.append_entries_in_flight);
    if !info.replicas.is_empty() {
        info.traffic_account = context.out.traffic_account.clone();
        info.system_account = !info.traffic_account.is_empty();
    }
    // The first follower to respond completes a new group's quorum. The others are only late.
    let fitness = &context.common.fitness;
    let is_running = |peer: PeerId| fitness.has_pulsed(peer) && fitness.is_responsive(peer);
    let is_new = raft
        .status()
        .leader_since
        .is_some_and(|it| context.now.since(it) < context.timers.lost_quorum);
    for unheard in info.replicas.iter_mut().filter(|replica| is_new && replica.active == 0) {
        unheard.offline &= !unheard.peer.is_some_and(is_running);
    }
    info
}

fn add_stream_info(own: &mut Value, stream: &Stream, now: Time, names: Names<'_>) {
    let log_current = own["log_catching_up"] == false;
    own["applied"] = json!(stream.applied());
    own["open"] = json!(stream.is_open());
    own["current"] = json!(stream.is_current() && log_current);
    own["catchup"] = json!(stream.catchup(now).map(|catchup| json!({
        "phase": catchup.phase,
        "done": catchup.done,
        "left": catchup.left,
        "bytes": catchup.bytes,
        "milliseconds": milliseconds(catchup.elapsed),
        "retried": catchup.retried,
    })));
    if own["aside"].is_null() {
        own["aside"] = json!(stream.stopped());
    }
    own["compared"] = json!(stream.compared().map(|compared| json!({
        "milliseconds": milliseconds(now.since(compared.at)),
        "through": compared.through,
        "differed": compared.difference.as_ref().map(|found| json!({
            "first": found.first,
            "last": found.last,
            "wrong": found.wrong.iter().map(|peer| names.name(peer)).collect::<Vec<_>>(),
        })),
    })));
    own["digest"] = json!(alloc::format!("{:016x}", stream.digest()));
}
