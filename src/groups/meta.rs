//! Connects the meta state machine to its Raft group, and responds to API requests for changes.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::group::{Group, StateMachine};
use super::leader_lookup::LeaderLookups;
use super::{Groups, refusal as not_proposed};
use crate::cluster::api::{self, ApiRequest};
use crate::cluster::assignments::StreamKey;
use crate::cluster::consumer_group::replicas;
use crate::cluster::info::assigned_cluster_info;
use crate::cluster::info_request::Topic;
use crate::cluster::levels::add_version;
use crate::cluster::meta::{Meta, decode};
use crate::cluster::requests::{Asked, DeliveryFacts, Waiting};
use crate::cluster::servers::Servers;
use crate::cluster::snapshot_steps::SnapshotSteps;
use crate::command::{Answer, Report};
use crate::context::Context;
use crate::ids::{ByteCount, LoadId, PeerId, RequestId};
use crate::internal::work::Scheduler;
use crate::limits::{Limits, Timers};
use crate::raft::{Committed, Health};
use crate::time::Time;
use crate::wire::{
    ApiError, ApiResponse, AppendEntry, ClientInfo, ClusterInfo, ConsumerAssignment, ConsumerInfo,
    ConsumerInfoResponse, ConsumerPauseResponse, EntryKind, GoTime, ResponseType, StreamAssignment,
    StreamInfo, StreamInfoResponse,
};

/// The visits that encoding and checking an assignment counts as.
const VISITS_PER_ASSIGNMENT: usize = 32;

/// An API request for a change, and its origin.
#[derive(Debug)]
pub(crate) struct ApiChange {
    id: RequestId,
    request: ApiRequest,
    client: Option<ClientInfo>,
    subject: Bytes,
    /// The reply subject of a NATS client that the assigned group responds to, or empty.
    pub(crate) reply: String,
    /// Whether the consumer to be changed has a subscriber on its deliver subject.
    pub(crate) bound: bool,
}

impl ApiChange {
    /// A change that did not arrive on an API subject.
    pub(super) fn own(id: RequestId, request: ApiRequest, client: ClientInfo) -> Self {
        let (subject, reply) = (Bytes::new(), String::new());
        Self { id, request, client: Some(client), subject, reply, bound: false }
    }

    /// The stream or consumer whose number of replicas the change lowers.
    fn scales_down(&self, groups: &Groups) -> Option<Topic> {
        let (key, consumer) = match &self.request {
            ApiRequest::UpdateStream { config, .. } => {
                let account = ClientInfo::account_of(self.client.as_ref()).into();
                let key = StreamKey { account, name: config.name.clone() };
                let before = groups.assignment(&key)?.assignment.config.num_replicas;
                (config.num_replicas.max(1) < before).then_some((key, None))?
            }
            ApiRequest::CreateConsumer { config, .. } => {
                let (key, name) = self.consumer()?;
                let stream = groups.assignment(&key)?;
                let count = |config| replicas(config, &stream.assignment.config);
                let before = count(&stream.consumer(name)?.assignment.config);
                (count(config) < before).then(|| (key, Some(name.into())))?
            }
            _ => return None,
        };
        Some(Topic { account: key.account, stream: key.name, consumer, ..Topic::default() })
    }

    /// Finds the leader that the change must keep, and then proposes it.
    pub(super) fn begin(self, groups: &mut Groups) {
        let Some(meta) = groups.meta else { return };
        let Some(topic) = self.scales_down(groups) else {
            let leader = groups.leader_of_consumer(&self);
            return self.propose(groups, leader);
        };
        let subject = topic.subject();
        let replica = groups.out.subscriber(&subject).and_then(|id| groups.group_at(id));
        match replica.filter(|group| group.has(groups.me)).map(|group| group.raft.leader()) {
            Some(leader) => self.propose(groups, leader),
            None => LeaderLookups::begin(groups, meta, subject, self),
        }
    }

    /// Proposes or refuses the change. `leader` is as in [`Asked`].
    pub(super) fn propose(self, groups: &mut Groups, leader: Option<PeerId>) {
        let Some(meta) = groups.meta else { return };
        let (id, kind) = (self.id, self.request.response_type());
        groups.with(meta, |group, cx| {
            if let Err(error) = group.decide(cx, self, leader) {
                cx.out.answer(id, Answer::Json(api::refusal(kind, error)));
            }
        });
    }

    /// The stream and the name of the consumer to be created or updated.
    fn consumer(&self) -> Option<(StreamKey, &str)> {
        let ApiRequest::CreateConsumer { stream, config, .. } = &self.request else { return None };
        let account = ClientInfo::account_of(self.client.as_ref()).into();
        let name = if config.name.is_empty() { &config.durable_name } else { &config.name };
        Some((StreamKey { account, name: stream.clone() }, name))
    }
}

impl Groups {
    /// Reads the client of a request for a change, or refuses the request.
    pub(super) fn prepare_change(
        &mut self,
        id: RequestId,
        client: &Bytes,
        subject: &Bytes,
        request: ApiRequest,
    ) -> Option<Box<ApiChange>> {
        let client = read_client(client, &self.config.limits).map_err(|error| {
            self.out.answer(id, Answer::Json(api::refusal(request.response_type(), error)));
        });
        let (client, subject, reply) = (client.ok()?, subject.clone(), String::new());
        Some(Box::new(ApiChange { id, request, client, subject, reply, bound: false }))
    }

    /// Proposes a change. The response is sent once the meta group has committed it.
    pub(crate) fn propose_change(&mut self, change: ApiChange) {
        let (id, kind) = (change.id, change.request.response_type());
        let checked = self.check_apart_from_machines(&change.request, change.client.as_ref());
        if let Err(error) =
            checked.and_then(|()| self.check_servers(&change.request, change.client.as_ref()))
        {
            return self.out.answer(id, Answer::Json(api::refusal(kind, error)));
        }
        change.begin(self);
    }

    /// The stream and the deliver subject of the consumer to be changed; `None` unless it is a push
    /// consumer. Its creation may still be in flight, when workers start together.
    pub(crate) fn deliver_subject(&self, change: &ApiChange) -> Option<(StreamKey, &[u8])> {
        let (key, name) = change.consumer()?;
        let existing = self.meta_group()?.meta()?.foresight().consumer(&key, name)?;
        let subject = existing.config.deliver_subject.as_bytes();
        (!subject.is_empty()).then_some((key, subject))
    }

    /// The leader of the consumer to be changed, or of the stream of one that will deliver to NATS
    /// clients, if this server has a healthy replica. A leader without recent contact may be gone.
    fn leader_of_consumer(&self, change: &ApiChange) -> Option<PeerId> {
        let (key, name) = change.consumer()?;
        let is_new = || self.assignment(&key)?.consumer(name).is_none().then_some(());
        let of_stream =
            || is_new().filter(|()| self.out.clients.enabled).and(self.assigned_stream(&key));
        let group = self.assigned_consumer(&key, name).or_else(of_stream)?;
        self.health(group, self.now).filter(Health::is_healthy)?;
        self.group_at(group)?.status().leader
    }
}

impl Group {
    /// The state machine, if this is the meta group.
    pub(crate) fn meta(&self) -> Option<&Meta> {
        match &self.machine {
            StateMachine::Meta(meta) => Some(meta),
            _ => None,
        }
    }

    pub(crate) fn meta_mut(&mut self) -> Option<&mut Meta> {
        match &mut self.machine {
            StateMachine::Meta(meta) => Some(meta),
            _ => None,
        }
    }

    /// Whether a server is a member.
    pub(crate) fn has(&self, peer: PeerId) -> bool {
        self.raft.members().contains(&peer)
    }

    /// Lets the state machine apply its staged entries, and reports its progress to Raft.
    pub(super) fn settle_meta(&mut self, context: &Context<'_>) {
        let StateMachine::Meta(meta) = &mut self.machine else { return };
        if self.raft.is_survivor() {
            meta.keep_unassigned();
        }
        let has_all =
            || self.raft.is_intact() && self.raft.handed().index == self.raft.last_index();
        meta.settle(
            context.now,
            self.raft.is_current() || self.raft.renumbers_to().is_some() && has_all(),
        );
        if !context.pace.fitness.is_watched || !self.raft.is_self_managed() {
            // Only a node with a lease follows them.
            meta.deletions.pending = Vec::new();
        }
        self.raft.machine_processed(meta.applied(), meta.settled());
    }

    /// Proposes to move consumers to their stream's servers. A proposal that does not fit now is
    /// retried later.
    pub(super) fn propose_consumer_remaps(&mut self, context: &mut Context<'_>) {
        while self.leading.is_some()
            && let StateMachine::Meta(meta) = &mut self.machine
            && let Some(decided) = meta.next_to_follow(context.random)
            && self.propose_assignment(context, &decided.to_bytes()).is_ok()
        {
            if let StateMachine::Meta(meta) = &mut self.machine {
                meta.follows(decided);
            }
        }
    }

    /// Passes loaded records to Raft. At startup, the meta state machine also scans them for the
    /// groups that the previous run had open, and a stream for the firings of its schedules.
    pub(super) fn handle_loaded(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        records: &[Bytes],
    ) {
        if let StateMachine::Meta(meta) = &mut self.machine
            && self.raft.is_opening()
        {
            // Raft rejects undecodable records below.
            for entry in records.iter().filter_map(|record| AppendEntry::decode(record).ok()) {
                let normal = entry.entries.iter().filter(|part| part.kind == EntryKind::Normal);
                let index = entry.previous_index.next();
                normal.for_each(|part| meta.found(index, &part.data, context.limits));
            }
        }
        if let StateMachine::Stream(stream) = &mut self.machine
            && self.raft.is_opening()
        {
            stream.recall_firings(records, context.limits);
        }
        self.raft.handle_loaded(context, load, records);
    }

    /// Applies the assignments of a leader's snapshot before that snapshot replaces the log.
    pub(super) fn replace_assignments(&mut self, context: &mut Context<'_>) {
        let StateMachine::Meta(meta) = &mut self.machine else { return };
        meta.may_have_forgotten(self.raft.may_have_forgotten());
        if let Some((index, data)) = self.raft.received()
            && let Err(error) = meta.replace(index, data, context.limits)
        {
            self.raft.stop(context, format!("the snapshot of {index}: {error}"));
        }
    }

    /// Begins a snapshot of the assignments. Returns whether it did, even if Raft rejected the result.
    pub(super) fn snapshot_meta(&mut self, context: &mut Context<'_>) -> bool {
        let may_begin = |meta: &&mut Meta| meta.may_snapshot() && meta.snapshotting.is_none();
        let Some(meta) = self.meta_mut().filter(may_begin) else { return false };
        meta.snapshotting = Some(Box::new(SnapshotSteps::new((meta.applied(), meta.settled()))));
        self.continue_meta_snapshot(context);
        true
    }

    /// Takes the next step of the snapshot, if it is due.
    pub(super) fn continue_meta_snapshot(&mut self, context: &mut Context<'_>) {
        let StateMachine::Meta(meta) = &mut self.machine else { return };
        let Some(mut steps) = meta.snapshotting.take_if(|it| it.due <= context.now) else { return };
        if steps.of != (meta.applied(), meta.settled()) {
            // The replay has ended, or a leader's snapshot has made this one unnecessary.
            if steps.of.0 == meta.applied() {
                self.snapshot_meta(context);
            }
            return;
        }
        let count = context.pace.work.step().div_ceil(VISITS_PER_ASSIGNMENT);
        let taken = match steps.advance(meta.assignments(), count, context.limits) {
            Ok(None) => {
                steps.due = Scheduler::after_step(context.now);
                return meta.snapshotting = Some(steps);
            }
            Ok(Some(data)) => self.raft.take_checked_snapshot(context, meta.settled(), data),
            Err(error) => Err(crate::command::SnapshotRefusal::Unreadable(format!("{error}"))),
        };
        if let Err(why) = taken {
            context.out.report(self.id, Report::SnapshotRefused(why));
        }
    }

    pub(super) fn apply_assignments(&mut self, context: &mut Context<'_>, committed: &Committed) {
        let own = self.leading == Some(committed.entry.term);
        let StateMachine::Meta(meta) = &mut self.machine else { return };
        meta.may_have_forgotten(self.raft.may_have_forgotten());
        let normal = committed.entry.entries.iter().filter(|part| part.kind == EntryKind::Normal);
        let entries = normal.map(|part| part.data);
        match meta.apply(committed.index, entries, own, context.limits) {
            Ok(waiting) => {
                for one in waiting {
                    self.answer_committed(context, &one);
                }
            }
            Err(error) => self.raft.stop(context, format!("record {}: {error}", committed.index)),
        }
    }

    pub(super) fn meta_leadership_changed(&mut self, context: &mut Context<'_>, leads: bool) {
        let StateMachine::Meta(meta) = &mut self.machine else { return };
        for one in meta.leadership_lost() {
            let answer = api::refusal(one.kind, ApiError::CLUSTER_NOT_AVAIL);
            context.out.answer(one.request, Answer::Json(answer));
        }
        if leads {
            meta.leadership_gained(context.now);
        }
    }

    /// Proposes a local client's entry, or forwards it to the leader.
    pub(crate) fn forward_assignment(
        &mut self,
        context: &mut Context<'_>,
        payload: &Bytes,
    ) -> Result<(), ApiError> {
        if !self.raft.leads() {
            check_readable(payload, context.limits)?;
            return self.raft.forward(context, payload.clone()).map_err(not_proposed);
        }
        self.propose_assignment(context, payload)?;
        if let StateMachine::Meta(meta) = &mut self.machine {
            meta.forwarded();
        }
        Ok(())
    }

    /// Handles an entry that another member forwarded to the leader.
    pub(super) fn take_forwarded_assignment(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        payload: &Bytes,
    ) -> Result<(), String> {
        decode(payload, context.limits).map_err(|error| format!("{error}"))?;
        self.raft.take_forwarded(context, from, payload)?;
        if let StateMachine::Meta(meta) = &mut self.machine {
            meta.forwarded();
        }
        Ok(())
    }

    /// Proposes an entry. All entries that this server proposes itself go through here.
    pub(crate) fn propose_assignment(
        &mut self,
        context: &Context<'_>,
        entry: &Bytes,
    ) -> Result<(), ApiError> {
        check_readable(entry, context.limits)?;
        let encode = |buffer: &mut Vec<u8>| buffer.extend_from_slice(entry);
        self.raft.propose(context, EntryKind::Normal, entry.len(), encode).map_err(not_proposed)
    }

    pub(super) fn decide(
        &mut self,
        context: &mut Context<'_>,
        change: ApiChange,
        leader: Option<PeerId>,
    ) -> Result<(), ApiError> {
        if !self.raft.leads() {
            return Err(ApiError::CLUSTER_NOT_LEADER);
        }
        let servers = self.servers(context.now, context.timers);
        let members: Vec<_> = self.raft.members().iter().collect();
        let StateMachine::Meta(meta) = &self.machine else { return Err(ApiError::BAD_REQUEST) };
        if meta.wishes_in_flight() >= context.limits.meta_requests {
            return Err(ApiError::INSUFFICIENT_RESOURCES);
        }
        let input = Asked {
            request: change.id,
            client: &change.client,
            subject: core::str::from_utf8(&change.subject).unwrap_or_default(),
            members: &members,
            servers: &servers,
            leader,
            now: GoTime::from_time(context.wall_time()),
        };
        let max_pending = context.limits.consumer_pending;
        let delivery = DeliveryFacts { bound: change.bound, max_pending };
        let (mut decided, waiting) =
            meta.decide_with(change.request, input, delivery, context.random)?;
        decided.set_requester(input.subject, change.reply);
        if waiting.new || waiting.kind == ResponseType::StreamUpdate {
            decided.count_updates_from(context.pace.cluster.first_update);
        }
        let entry = decided.to_bytes();
        if !decided.is_removal() {
            // Leave headroom: later entries for the same asset add its new servers or the deleting
            // client.
            let json = ByteCount::new(context.limits.json.get() / 16 * 15);
            check_readable(&entry, &Limits { json, ..context.limits.clone() })?;
            if !meta.has_room_for(&decided, context.limits) {
                return Err(ApiError::INSUFFICIENT_RESOURCES);
            }
        }
        self.propose_assignment(context, &entry)?;
        if let StateMachine::Meta(meta) = &mut self.machine {
            meta.proposed(decided, waiting);
        }
        Ok(())
    }

    /// The leader's view of the members. Those with recent contact are online. Those without any
    /// contact yet are awaited for two heartbeats after the election.
    pub(crate) fn servers(&self, now: Time, timers: &Timers) -> Servers {
        let status = self.raft.status();
        let heard = |heard: Time| now.since(heard) < timers.lost_quorum;
        let others = status.peers.iter().filter(|peer| peer.heard.is_some_and(heard));
        let online: BTreeSet<PeerId> =
            others.map(|peer| peer.peer).chain([self.raft.me()]).collect();
        let new = |since: Time| now.since(since) < timers.heartbeat * 2;
        let awaited = status.peers.iter().filter(|peer| peer.heard.is_none());
        let awaited = awaited.filter(|_| status.leader_since.is_some_and(new));
        let awaited = awaited.map(|peer| peer.peer).collect();
        let servers = |meta: &Meta| meta.servers(&status.members, &online, awaited);
        self.meta().map(servers).unwrap_or_default()
    }

    /// Responds to a request that has been committed.
    fn answer_committed(&self, context: &mut Context<'_>, waiting: &Waiting) {
        context.out.submitted.may_take_effect(waiting.request);
        let answer = match self.outcome(context.wall_time(), waiting) {
            Ok(answer) => answer,
            Err(error) => api::refusal(waiting.kind, error),
        };
        context.out.answer(waiting.request, Answer::Json(answer));
    }

    fn outcome(&self, now: Time, waiting: &Waiting) -> Result<Bytes, ApiError> {
        let kind = waiting.kind;
        use ResponseType::{ConsumerDelete, ConsumerRemovePeer, StreamDelete, StreamRemovePeer};
        if matches!(kind, StreamDelete | ConsumerDelete | StreamRemovePeer | ConsumerRemovePeer) {
            return Ok(ApiResponse::success(kind).to_bytes());
        }
        let meta = self.meta().ok_or(ApiError::CLUSTER_NOT_AVAIL)?;
        let stream = meta.assignments().stream(&waiting.stream);
        let stream = stream.ok_or(ApiError::STREAM_NOT_FOUND)?;
        if let Some(why) = stream.offline() {
            return Err(ApiError::STREAM_OFFLINE_REASON.with(&[("err", &why)]));
        }
        let gathered = GoTime::from_time(now);
        let cluster = |group| assigned_cluster_info(group, |peer| meta.server_name(peer));
        let Some(consumer) = &waiting.consumer else {
            let cluster = cluster(&stream.assignment.group);
            let mut info = assigned_stream(&stream.assignment, cluster, gathered);
            add_version(&mut info.config.metadata);
            let mut response = StreamInfoResponse::info(kind, info);
            response.did_create = kind == ResponseType::StreamCreate && waiting.new;
            return Ok(response.to_bytes());
        };
        let consumer = stream.consumer(consumer).ok_or(ApiError::CONSUMER_NOT_FOUND)?;
        if kind == ResponseType::ConsumerPause {
            let until = consumer.assignment.config.pause_until.unwrap_or_default();
            return Ok(ConsumerPauseResponse::until(until, gathered).to_bytes());
        }
        let cluster = cluster(&consumer.assignment.group);
        let mut info = assigned_consumer(&consumer.assignment, cluster, gathered);
        if let Some(config) = &mut info.config {
            add_version(&mut config.metadata);
        }
        Ok(ConsumerInfoResponse::info(kind, info).to_bytes())
    }
}

/// Rejects an entry that cannot be decoded: once committed, it would halt every member.
fn check_readable(entry: &Bytes, limits: &Limits) -> Result<(), ApiError> {
    let read = decode(entry, limits);
    read.map(|_| ()).map_err(|error| ApiError::INVALID_JSON.with(&[("err", &error)]))
}

/// Parses the client information of a request, if it has any.
pub(super) fn read_client(client: &Bytes, limits: &Limits) -> Result<Option<ClientInfo>, ApiError> {
    if client.is_empty() {
        return Ok(None);
    }
    let read = crate::wire::read_json("client_info", client, limits);
    read.map(Some).map_err(|error| ApiError::INVALID_JSON.with(&[("err", &error)]))
}

/// Builds a stream's info from its assignment alone, without a replica's state.
pub(super) fn assigned_stream(
    stream: &StreamAssignment,
    cluster: ClusterInfo,
    gathered: GoTime,
) -> StreamInfo {
    StreamInfo {
        config: stream.config.clone(),
        created: stream.created,
        cluster: Some(cluster),
        gathered,
        ..StreamInfo::default()
    }
}

/// Builds a consumer's info from its assignment alone.
pub(super) fn assigned_consumer(
    consumer: &ConsumerAssignment,
    cluster: ClusterInfo,
    gathered: GoTime,
) -> ConsumerInfo {
    ConsumerInfo {
        stream: consumer.stream.clone(),
        name: consumer.name.clone(),
        created: consumer.created,
        config: Some(consumer.config.clone()),
        cluster: Some(cluster),
        gathered,
        ..ConsumerInfo::default()
    }
}
