//! Info, names and list requests. The meta leader responds from its assignments, and queries the
//! replicas for the state of streams and consumers.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Groups;
use super::group::Group;
use super::meta::{assigned_consumer, assigned_stream, read_client};
use crate::cluster::api::{self, ApiRequest, Part};
use crate::cluster::assignments::{Assigned, AssignedConsumer, StreamKey};
use crate::cluster::info::offline_cluster_info;
use crate::cluster::info_fanout::{Gathering, Told};
use crate::cluster::levels::needs_upgrade;
use crate::cluster::meta::Meta;
use crate::cluster::servers::Servers;
use crate::command::{Answer, Report};
use crate::context::Context;
use crate::ids::{GroupId, PeerId, RequestId};
use crate::options::ConfiguredStream;
use crate::subject::{Subject, collide, info_reply_subject};
use crate::wire::{
    ApiError, ClientInfo, ClusterInfo, ConsumerList, GoTime, Page, RaftGroup, ResponseType,
    StreamList, Untold,
};

/// Maximum names in one response. Upstream: `JSApiNamesLimit`.
pub(crate) const MAX_LIST_NAMES: u64 = 1024;
/// Maximum streams or consumers described in one response. Upstream: `JSApiListLimit`.
pub(crate) const MAX_LIST_ITEMS: u64 = 256;

/// A query, and the state needed to respond to it.
struct Query<'a> {
    request: RequestId,
    meta: &'a Meta,
    servers: Servers,
    /// The cluster's name.
    cluster: &'a str,
    /// The account's streams that have no assignment.
    configured: &'a [ConfiguredStream],
    client: ClientInfo,
    kind: ResponseType,
    now: GoTime,
}

/// The result of a query: a response, or a fan-out to the replicas.
enum Outcome {
    Answer(Bytes),
    FanOut(Box<Gathering>),
}

impl Groups {
    /// Refuses a change that names a server elsewhere, or that a server's release cannot run.
    pub(super) fn check_servers(
        &self,
        request: &ApiRequest,
        client: Option<&ClientInfo>,
    ) -> Result<(), ApiError> {
        if let ApiRequest::MoveStream { cluster, domain, .. } = request {
            let names_other = |named: &String, own: &String| !named.is_empty() && named != own;
            if names_other(cluster, &self.cluster) || names_other(domain, &self.config.domain) {
                return Err(ApiError::CLUSTER_SERVER_NOT_MEMBER);
            }
        }
        self.pace.outdated.check(|| needs_upgrade(request, ClientInfo::account_of(client)))
    }

    /// Responds to a read-only API request, or starts a fan-out for it.
    pub(super) fn handle_api_query(
        &mut self,
        id: RequestId,
        group: GroupId,
        client: &Bytes,
        api_request: ApiRequest,
    ) {
        let kind = api_request.response_type();
        let client = read_client(client, &self.config.limits);
        let outcome = client
            .and_then(|client| self.answer_to(id, group, client.unwrap_or_default(), api_request));
        match outcome {
            Ok(Outcome::Answer(answer)) => self.out.answer(id, Answer::Json(answer)),
            Ok(Outcome::FanOut(fanout)) => {
                self.with(group, |group, cx| group.fan_out(cx, *fanout));
            }
            Err(error) => self.out.answer(id, Answer::Json(api::refusal(kind, error))),
        }
    }

    fn answer_to(
        &self,
        request: RequestId,
        group: GroupId,
        client: ClientInfo,
        api_request: ApiRequest,
    ) -> Result<Outcome, ApiError> {
        let group = self.group_at(group).ok_or(ApiError::BAD_REQUEST)?;
        let meta = group.meta().ok_or(ApiError::BAD_REQUEST)?;
        if !group.raft.leads() {
            return Err(ApiError::CLUSTER_NOT_LEADER);
        }
        let servers = group.servers(self.now, &self.config.timers);
        let (kind, now) = (api_request.response_type(), GoTime::from_time(self.wall_time()));
        let configured = match client.service_account() == ClientInfo::GLOBAL_ACCOUNT {
            true => meta.configured_streams(),
            false => &[],
        };
        let cluster = &self.cluster;
        let query = Query { request, meta, servers, cluster, configured, client, kind, now };
        let fan_out = |fanout| Outcome::FanOut(Box::new(fanout));
        match api_request {
            ApiRequest::StreamInfo(name) => query.one_stream(&name).map(fan_out),
            ApiRequest::StreamNames(part) => Ok(Outcome::Answer(query.stream_names(&part))),
            ApiRequest::StreamList(part) => Ok(fan_out(query.list_streams(&part))),
            ApiRequest::ConsumerInfo { stream, consumer } => {
                query.one_consumer(stream, consumer).map(fan_out)
            }
            ApiRequest::ConsumerNames(stream, part) => {
                query.consumer_names(&stream, &part).map(Outcome::Answer)
            }
            ApiRequest::ConsumerList(stream, part) => {
                query.list_consumers(stream, &part).map(fan_out)
            }
            _ => Err(ApiError::BAD_REQUEST),
        }
    }
}

impl Group {
    /// Queries the replicas of the streams or consumers that a client asked about.
    fn fan_out(&mut self, context: &mut Context<'_>, fanout: Gathering) {
        if fanout.is_complete() {
            return self.answer_fanout(context, fanout);
        }
        if !self.info.fanouts.have_room(&fanout, context.limits.meta_requests) {
            let refused = api::refusal(fanout.kind, ApiError::INSUFFICIENT_RESOURCES);
            return context.out.answer(fanout.request, Answer::Json(refused));
        }
        let inbox = info_reply_subject(context.random);
        context.out.subscribe(self.id, inbox.clone());
        send_info_requests(context, &inbox, &fanout);
        self.info.fanouts.begin(context.now, inbox, fanout);
    }

    /// Handles a replica's info response.
    pub(super) fn handle_info_response(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        inbox: &Subject,
        payload: &Bytes,
    ) {
        match self.info.fanouts.hear(inbox, payload, context.limits) {
            Ok(false) => {}
            Ok(true) => self.finish_fanout(context, inbox),
            Err(error) => {
                context.out.report(self.id, Report::Refused { from, why: format!("{error}") });
            }
        }
    }

    /// Finishes the fan-outs that timed out, and resends the unanswered requests of the others.
    pub(super) fn retry_fanouts(&mut self, context: &mut Context<'_>) {
        let Some(overdue) = self.info.fanouts.overdue(context.now) else { return };
        for inbox in overdue {
            self.finish_fanout(context, &inbox);
        }
        for (inbox, fanout) in self.info.fanouts.iter() {
            send_info_requests(context, inbox, fanout);
        }
    }

    fn finish_fanout(&mut self, context: &mut Context<'_>, inbox: &Subject) {
        context.out.unsubscribe(inbox);
        if let Some(fanout) = self.info.fanouts.end(inbox) {
            self.answer_fanout(context, fanout);
        }
    }

    fn answer_fanout(&self, context: &mut Context<'_>, mut fanout: Gathering) {
        let Some(meta) = self.meta() else { return };
        if let Told::Streams(responses) = &fanout.told {
            // A configured stream has no assignment, and would pass for deleted.
            let silent = |name: &&String| responses.get(*name).is_some_and(Option::is_none);
            let names = meta.configured_streams().iter().map(|stream| &stream.name);
            names.filter(silent).for_each(|name| fanout.untold.add(name, None));
        }
        let request = fanout.request;
        context.out.answer(request, Answer::Json(fanout.answer(meta.assignments())));
    }
}

/// Sends an info request for each item that has no response yet.
fn send_info_requests(context: &mut Context<'_>, inbox: &Subject, fanout: &Gathering) {
    for subject in fanout.subjects() {
        context.out.publish(subject, Some(inbox.clone()), Bytes::new());
    }
}

/// Whether a stream with these subjects matches a list request's subject filter.
pub(crate) fn captures(subjects: &[String], part: &Part) -> bool {
    let filter = part.subject.as_bytes();
    filter.is_empty() || subjects.iter().any(|subject| collide(subject.as_bytes(), filter))
}

/// Selects one page of a list.
pub(crate) fn page<T>(all: Vec<T>, part: &Part, limit: u64) -> (Page, Vec<T>) {
    let total = all.len() as u64;
    let offset = part.offset.min(total);
    // Both fit into `usize`: the offset is at most the list's length, and the limit is small.
    let (skip, max) = (offset as usize, limit as usize);
    let number = |value| i64::try_from(value).unwrap_or(i64::MAX);
    let page = Page { total: number(total), offset: number(offset), limit: number(limit) };
    (page, all.into_iter().skip(skip).take(max).collect())
}

impl<'a> Query<'a> {
    fn key(&self, name: &str) -> StreamKey {
        StreamKey { account: self.client.service_account().into(), name: name.into() }
    }

    fn stream(&self, key: &StreamKey) -> Result<&'a Assigned, ApiError> {
        self.meta.assignments().stream(key).ok_or(ApiError::STREAM_NOT_FOUND)
    }

    /// The account's streams that match the request's subject filter, by name, each with its
    /// assignment if it has one.
    fn streams(&self, part: &Part) -> Vec<(&String, Option<&Assigned>)> {
        let assigned = self.meta.assignments().of_account(self.client.service_account());
        let assigned = assigned.filter(|(_, one)| one.assignment.config.restore_id().is_none());
        let assigned = assigned.filter(|(_, one)| captures(&one.assignment.config.subjects, part));
        let configured = self.configured.iter().filter(|one| captures(&one.subjects, part));
        let mut all: Vec<_> = assigned.map(|(key, stream)| (&key.name, Some(stream))).collect();
        all.extend(configured.map(|stream| (&stream.name, None)));
        all.sort_by_key(|(name, _)| *name);
        all
    }

    fn is_configured(&self, name: &str) -> bool {
        self.configured.iter().any(|stream| stream.name == name)
    }

    /// A stream's consumers, by name.
    fn consumers(&self, stream: &str) -> Result<Vec<&'a AssignedConsumer>, ApiError> {
        match self.stream(&self.key(stream)) {
            Err(_) if self.is_configured(stream) => Ok(Vec::new()),
            assigned => Ok(assigned?.consumers().collect()),
        }
    }

    fn fan_out(&self, page: Page, untold: Untold, told: Told) -> Gathering {
        let (request, client, kind) = (self.request, self.client.clone(), self.kind);
        Gathering { request, client, kind, page, untold, told }
    }

    /// The cluster info of a group whose servers are all offline; `None` for any other group.
    fn lost(&self, group: &RaftGroup) -> Option<ClusterInfo> {
        let lost = self.servers.all_offline(&group.peers);
        lost.then(|| offline_cluster_info(self.cluster, group, &self.servers))
    }

    fn one_stream(&self, name: &str) -> Result<Gathering, ApiError> {
        let stream = self.stream(&self.key(name))?;
        if let Some(why) = stream.offline() {
            return Err(ApiError::STREAM_OFFLINE_REASON.with(&[("err", &why)]));
        }
        if self.servers.all_offline(&stream.assignment.group.peers) {
            return Err(ApiError::STREAM_OFFLINE);
        }
        let told = Told::Streams([(name.into(), None)].into());
        Ok(self.fan_out(Page::default(), Untold::default(), told))
    }

    fn list_streams(&self, part: &Part) -> Gathering {
        let (mut told, mut untold) = (BTreeMap::new(), Untold::default());
        let (page, named) = page(self.streams(part), part, MAX_LIST_ITEMS);
        for (name, stream) in named {
            let Some(stream) = stream else {
                told.insert(name.clone(), None);
                continue;
            };
            let lost = self.lost(&stream.assignment.group);
            if stream.offline().is_some() || lost.is_some() {
                untold.add(name, stream.offline());
            }
            if stream.offline().is_none() {
                let describe = |cluster| assigned_stream(&stream.assignment, cluster, self.now);
                told.insert(name.clone(), lost.map(describe).map(Box::new));
            }
        }
        self.fan_out(page, untold, Told::Streams(told))
    }

    fn one_consumer(&self, stream: String, name: String) -> Result<Gathering, ApiError> {
        let assigned = self.stream(&self.key(&stream))?;
        let consumer = assigned.consumer(&name).ok_or(ApiError::CONSUMER_NOT_FOUND)?;
        if let Some(why) = consumer.offline() {
            return Err(ApiError::CONSUMER_OFFLINE_REASON.with(&[("err", &why)]));
        }
        let peers = &consumer.assignment.group.peers;
        if assigned.offline().is_some() || self.servers.all_offline(peers) {
            return Err(ApiError::CONSUMER_OFFLINE);
        }
        let told = Told::Consumers(stream, [(name, None)].into());
        Ok(self.fan_out(Page::default(), Untold::default(), told))
    }

    fn list_consumers(&self, stream: String, part: &Part) -> Result<Gathering, ApiError> {
        let stream_offline = self.stream(&self.key(&stream)).ok().and_then(Assigned::offline);
        let (mut told, mut untold) = (BTreeMap::new(), Untold::default());
        let (page, named) = page(self.consumers(&stream)?, part, MAX_LIST_ITEMS);
        for consumer in named {
            let (name, lost) = (&consumer.assignment.name, self.lost(&consumer.assignment.group));
            let offline = stream_offline.or(consumer.offline()).is_some();
            if offline || lost.is_some() {
                untold.add(name, consumer.offline());
            }
            if !offline {
                let describe = |cluster| assigned_consumer(&consumer.assignment, cluster, self.now);
                told.insert(name.clone(), lost.map(describe).map(Box::new));
            }
        }
        Ok(self.fan_out(page, untold, Told::Consumers(stream, told)))
    }

    fn stream_names(&self, part: &Part) -> Bytes {
        let (page, named) = page(self.streams(part), part, MAX_LIST_NAMES);
        let streams: Vec<&String> = named.into_iter().map(|(name, _)| name).collect();
        let untold = Untold::default();
        StreamList { response_type: self.kind, page, streams, untold }.to_bytes()
    }

    fn consumer_names(&self, stream: &str, part: &Part) -> Result<Bytes, ApiError> {
        let (page, named) = page(self.consumers(stream)?, part, MAX_LIST_NAMES);
        let consumers: Vec<&String> = named.into_iter().map(|one| &one.assignment.name).collect();
        let untold = Untold::default();
        Ok(ConsumerList { response_type: self.kind, page, consumers, untold }.to_bytes())
    }
}
