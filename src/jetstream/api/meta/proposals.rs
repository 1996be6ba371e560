//! Proposes the changes that clients request, once it knows the leaders that they should keep.
//!
//! Invariant: changes are decided in their order of arrival, except one that must ask other servers.
//!
//! Upstream: `jsClusteredStreamUpdateRequest` in `server/jetstream_cluster.go`.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::Deserialize;

use super::refusals::{Refusal, Refusals};
use crate::cluster::assignments::StreamKey;
use crate::cluster::consumer_group::replicas;
use crate::cluster::info_request::{Topic, info_subject};
use crate::cluster::meta::Meta;
use crate::cluster::proposal::Decided;
use crate::cluster::watches;
use crate::config::GroupKind;
use crate::exchange::{ChangeInquiry, Findings, ToShard};
use crate::groups::Groups;
use crate::groups::group::{Group, StateMachine};
use crate::groups::meta::check_readable;
use crate::groups::meta_host::MetaHost;
use crate::ids::{ByteCount, PeerId, RequestId, Sequence};
use crate::internal::context::Context;
use crate::internal::sorted::SortedMap;
use crate::jetstream::api::request::ApiRequest;
use crate::jetstream::api::rules::requests::{Asked, DeliveryFacts};
use crate::jetstream::link::bad_request;
use crate::limits::Limits;
use crate::machine::ACCOUNT;
use crate::subject::Subject;
use crate::subject::inboxes::info_reply_subject;
use crate::time::{Duration, Time};
use crate::wire::{ApiError, ClientInfo, ClusterInfo, GoTime, ResponseType, read_json};

/// The time after which a change goes on without a response from its group.
const LOOKUP_TIME: Duration = Duration::from_secs(1);

/// An API request for a change, and its origin.
#[derive(Debug)]
pub(super) struct ApiChange {
    pub(super) id: RequestId,
    pub(super) request: ApiRequest,
    pub(super) client: Option<ClientInfo>,
    /// Empty unless it arrived on an API subject.
    pub(super) subject: Bytes,
    /// The reply subject of a NATS client that the assigned group responds to, or empty.
    pub(super) reply: String,
}

/// The changes that are not proposed yet. `Limits::meta_requests` limits each kind.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    /// The first one waits for the shard's findings.
    queue: VecDeque<ApiChange>,
    /// Those that wait for their group's info, by inbox.
    lookups: SortedMap<Subject, Lookup>,
    pub(super) refusals: Refusals,
}

#[derive(Debug)]
struct Lookup {
    change: ApiChange,
    findings: Findings,
    until: Time,
    /// Whether the change creates a watch that needs the end of its stream.
    needs_end: bool,
}

#[derive(Deserialize)]
struct Info {
    cluster: ClusterInfo,
    state: Option<State>,
}

#[derive(Deserialize)]
struct State {
    last_seq: u64,
}

impl ApiChange {
    /// Refuses a change that would reach a plain group or take its name, that names a server
    /// elsewhere, or that a server's release cannot run.
    pub(super) fn check(&self, groups: &Groups) -> Result<(), ApiError> {
        let account = ClientInfo::account_of(self.client.as_ref());
        let is_other = |named: &String, own: &String| !named.is_empty() && named != own;
        let mut plain = groups.config.groups.iter().filter(|it| it.kind == GroupKind::Plain);
        match &self.request {
            _ if account == ACCOUNT => {
                Err(bad_request(format!("the account {ACCOUNT} is reserved")))
            }
            ApiRequest::CreateStream { config, .. }
                if plain.any(|it| it.name.as_str() == config.name) =>
            {
                Err(ApiError::STREAM_NAME_EXIST)
            }
            ApiRequest::MoveStream { cluster, domain, .. }
                if is_other(cluster, &groups.cluster)
                    || is_other(domain, &groups.config.domain) =>
            {
                Err(ApiError::CLUSTER_SERVER_NOT_MEMBER)
            }
            _ => Ok(()),
        }
    }

    /// Whether the change creates a watch that needs the end of its stream. A nats-server in the meta group
    /// would refuse an assignment with that.
    fn needs_end(&self, host: &MetaHost) -> bool {
        let ApiRequest::CreateConsumer { stream, config, .. } = &self.request else { return false };
        let is_self_managed = host.group().is_some_and(|meta| meta.member.raft.is_self_managed());
        let Some(foresight) = host.meta().filter(|_| is_self_managed).map(Meta::foresight) else {
            return false;
        };
        let account = ClientInfo::account_of(self.client.as_ref()).into();
        let key = StreamKey { account, name: stream.clone() };
        foresight.stream(&key).is_some_and(|stream| watches::starts_at_end(config, &stream.config))
            && foresight.consumer(&key, &config.name).is_none()
    }

    /// What the decision needs to know of the shard, if anything.
    fn inquiry(&self, host: &MetaHost) -> Option<ChangeInquiry> {
        let meta = host.meta()?;
        let account = String::from(ClientInfo::account_of(self.client.as_ref()));
        let key = |name: &String| StreamKey { account: account.clone(), name: name.clone() };
        let (stream, consumer, shrinks) = match &self.request {
            ApiRequest::UpdateStream { config, .. } => {
                let before = &meta.assignments().stream(&key(&config.name))?.assignment.config;
                (config.num_replicas.max(1) < before.num_replicas).then_some((
                    &config.name,
                    None,
                    true,
                ))?
            }
            ApiRequest::CreateConsumer { stream, config, .. } => {
                let name = if config.name.is_empty() { &config.durable_name } else { &config.name };
                let shrinks = meta.assignments().stream(&key(stream)).is_some_and(|stream| {
                    let count = |config| replicas(config, &stream.assignment.config);
                    stream
                        .consumer(name)
                        .is_some_and(|it| count(config) < count(&it.assignment.config))
                });
                (stream, Some(name.clone()), shrinks)
            }
            _ => return None,
        };
        let existing = consumer.as_ref().and_then(|it| meta.foresight().consumer(&key(stream), it));
        let topic = Topic {
            account: account.clone(),
            stream: stream.clone(),
            consumer,
            ..Topic::default()
        };
        Some(ChangeInquiry {
            stream: key(stream),
            deliver_subject: existing
                .map(|it| it.config.deliver_subject.clone())
                .unwrap_or_default(),
            shrinks: shrinks.then(|| topic.subject()),
            needs_end: self.needs_end(host).then(|| info_subject(&account, stream)),
            consumer: topic.consumer,
        })
    }

    /// Proposes or refuses the change.
    fn propose(self, host: &mut MetaHost, findings: &Findings, refusals: &mut Refusals) {
        let (id, kind) = (self.id, self.request.response_type());
        let mut decided = Ok(());
        host.with(|group, context| decided = decide(group, context, self, findings));
        if let Err(error) = decided {
            refusals.refuse(host, Refusal { id, kind, error });
        }
    }
}

impl Proposals {
    pub(super) fn begin(&mut self, host: &mut MetaHost, change: ApiChange) -> Result<(), ApiError> {
        if self.queue.len() > host.groups.config.limits.meta_requests {
            return Err(ApiError::INSUFFICIENT_RESOURCES);
        }
        self.queue.push_back(change);
        if self.queue.len() == 1 {
            self.advance(host);
        }
        Ok(())
    }

    fn advance(&mut self, host: &mut MetaHost) {
        while let Some(change) = self.queue.pop_front() {
            if let Some(inquiry) = change.inquiry(host) {
                self.queue.push_front(change);
                return host.tell(ToShard::Inquire(inquiry.into()));
            }
            change.propose(host, &Findings::default(), &mut self.refusals);
        }
    }

    /// Takes the shard's findings about the first change.
    pub(super) fn found(&mut self, host: &mut MetaHost, mut findings: Findings) {
        let Some(change) = self.queue.pop_front() else { return };
        let needs_end = findings.ask.is_some() && change.needs_end(host);
        let groups = &mut host.groups;
        let has_room = self.lookups.len() < groups.config.limits.meta_requests;
        if let Some((subject, meta)) = findings.ask.take().filter(|_| has_room).zip(groups.meta) {
            let inbox = info_reply_subject(&mut groups.random);
            groups.out.subscribe(meta, inbox.clone());
            groups.out.publish_across(subject, Some(inbox.clone()), Bytes::new());
            let until = groups.now + LOOKUP_TIME;
            self.lookups.insert(inbox, Lookup { change, findings, until, needs_end });
        } else {
            change.propose(host, &findings, &mut self.refusals);
        }
        self.advance(host);
    }

    /// Ends the lookup with this inbox. Returns whether there is one.
    pub(super) fn receive(&mut self, host: &mut MetaHost, inbox: &Subject, info: &Bytes) -> bool {
        let Some(Lookup { change, findings, needs_end, .. }) = self.lookups.remove(inbox) else {
            return false;
        };
        let info: Option<Info> = read_json("info", info, &host.groups.config.limits).ok();
        let state = info.as_ref().and_then(|info| info.state.as_ref()).filter(|_| needs_end);
        let end = state.map(|state| Sequence::new(state.last_seq)).or(findings.end);
        let leader = info.map(|info| info.cluster.leader).filter(|name| !name.is_empty());
        host.groups.out.unsubscribe(inbox);
        change.propose(
            host,
            &Findings { leader: leader.map(|it| PeerId::from_name(&it)), end, ..findings },
            &mut self.refusals,
        );
        true
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.lookups.values().map(|lookup| lookup.until).min()
    }

    pub(super) fn expire(&mut self, host: &mut MetaHost) {
        let due = self.lookups.iter().filter(|(_, lookup)| lookup.until <= host.groups.now);
        for inbox in due.map(|(inbox, _)| inbox.clone()).collect::<Vec<_>>() {
            self.receive(host, &inbox, &Bytes::new());
        }
    }
}

pub(super) fn decide(
    group: &mut Group,
    context: &mut Context<'_>,
    change: ApiChange,
    &Findings { leader, is_bound, end, .. }: &Findings,
) -> Result<(), ApiError> {
    if !group.member.raft.leads() {
        return Err(ApiError::CLUSTER_NOT_LEADER);
    }
    let servers = group.servers(context.now, context.timers);
    let members: Vec<_> = group.member.raft.members().iter().collect();
    let StateMachine::Meta(meta) = &group.machine else { return Err(ApiError::BAD_REQUEST) };
    if meta.requests_in_flight() >= context.limits.meta_requests {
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
    let delivery = DeliveryFacts { bound: is_bound, max_pending };
    let (mut decided, waiting) =
        meta.decide_with(change.request, input, delivery, context.random)?;
    decided.set_requester(input.subject, change.reply);
    if waiting.new {
        decided.count_updates_from(context.common.cluster.first_update);
        if let (Decided::Consumer(_, watch), Some(end)) = (&mut decided, end) {
            watches::note_end(watch, end);
        }
    } else if waiting.kind == ResponseType::StreamUpdate {
        decided.count_updates_from(context.common.cluster.first_update_at(context.wall_time()));
    }
    let entry = decided.to_bytes();
    if !decided.is_removal() {
        // Leave headroom: later entries for the same asset add its new servers or the deleting
        // client.
        let json = ByteCount::new(context.limits.json.get() / 16 * 15);
        check_readable(&entry, &Limits { json, ..context.limits.clone() })?;
        if !meta.has_capacity_for(&decided, context.limits) {
            return Err(ApiError::INSUFFICIENT_RESOURCES);
        }
    }
    group.propose_assignment(context, &entry)?;
    if let StateMachine::Meta(meta) = &mut group.machine {
        meta.proposed(decided, waiting);
    }
    Ok(())
}
