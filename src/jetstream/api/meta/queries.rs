//! Info, names and list requests. The meta leader responds from its assignments, and queries the
//! replicas for the state of streams and consumers.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::info_fanout::{Fanout, Fanouts, Told};
use super::responses::{assigned_consumer, assigned_stream};
use crate::cluster::assignments::{Assigned, AssignedConsumer, StreamKey};
use crate::cluster::info::offline_cluster_info;
use crate::cluster::meta::Meta;
use crate::cluster::servers::Servers;
use crate::command::Report;
use crate::exchange::PeerMessage;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::groups::meta_host::MetaHost;
use crate::ids::RequestId;
use crate::internal::outbox::Outbox;
use crate::internal::response::Response;
use crate::internal::sorted::{SortedMap, sort_by_key};
use crate::jetstream::api::request::{ApiRequest, Part};
use crate::options::ConfiguredStream;
use crate::subject::inboxes::info_reply_subject;
use crate::subject::{Subject, collide};
use crate::time::Time;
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
    FanOut(Box<Fanout>),
}

/// The queries that wait for replicas.
#[derive(Debug, Default)]
pub(super) struct Queries(Fanouts);

impl Queries {
    /// Responds to a read-only request, or asks the replicas that it concerns.
    pub(super) fn begin(
        &mut self,
        host: &mut MetaHost,
        id: RequestId,
        client: ClientInfo,
        request: ApiRequest,
    ) -> Result<(), ApiError> {
        let meta = host.group().ok_or(ApiError::BAD_REQUEST)?;
        let (owner, outcome) = (meta.id, answer_to(&host.groups, id, meta, client, request)?);
        let Groups { out, random, config, now, .. } = &mut host.groups;
        match outcome {
            Outcome::Answer(answer) => out.answer(id, Response::done(answer)),
            Outcome::FanOut(fanout) if fanout.is_complete() => answer_fanout(host, *fanout),
            Outcome::FanOut(fanout)
                if self.0.have_capacity(&fanout, config.limits.meta_requests) =>
            {
                let inbox = info_reply_subject(random);
                out.subscribe(owner, inbox.clone());
                send_info_requests(out, &inbox, &fanout);
                self.0.begin(*now, inbox, *fanout);
            }
            Outcome::FanOut(_) => return Err(ApiError::INSUFFICIENT_RESOURCES),
        }
        Ok(())
    }

    /// Handles a replica's info response. Returns whether the message is one.
    pub(super) fn receive(&mut self, host: &mut MetaHost, message: &PeerMessage) -> bool {
        let &PeerMessage { from, ref subject, ref payload, .. } = message;
        let Some(meta) = host.groups.meta.filter(|_| self.0.await_at(subject)) else {
            return false;
        };
        match self.0.hear(subject, payload, &host.groups.config.limits) {
            Ok(false) => {}
            Ok(true) => self.finish(host, subject),
            Err(why) => {
                host.groups.out.report(meta, Report::Refused { from, why: format!("{why}") })
            }
        }
        true
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.0.deadline()
    }

    /// Finishes the fan-outs that timed out, and resends the unanswered requests of the others.
    pub(super) fn retry(&mut self, host: &mut MetaHost) {
        let Some(overdue) = self.0.overdue(host.groups.now) else { return };
        overdue.iter().for_each(|inbox| self.finish(host, inbox));
        self.0.iter().for_each(|(inbox, it)| send_info_requests(&mut host.groups.out, inbox, it));
    }

    fn finish(&mut self, host: &mut MetaHost, inbox: &Subject) {
        host.groups.out.unsubscribe(inbox);
        self.0.end(inbox).into_iter().for_each(|fanout| answer_fanout(host, fanout));
    }
}

fn answer_to(
    groups: &Groups,
    request: RequestId,
    group: &Group,
    client: ClientInfo,
    api_request: ApiRequest,
) -> Result<Outcome, ApiError> {
    let meta = group.meta().ok_or(ApiError::BAD_REQUEST)?;
    if !group.member.raft.leads() {
        return Err(ApiError::CLUSTER_NOT_LEADER);
    }
    let servers = group.servers(groups.now, &groups.config.timers);
    let (kind, now) = (api_request.response_type(), GoTime::from_time(groups.wall_time()));
    let configured = match client.service_account() == ClientInfo::GLOBAL_ACCOUNT {
        true => meta.configured_streams(),
        false => &[],
    };
    let cluster = &groups.cluster;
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
        ApiRequest::ConsumerList(stream, part) => query.list_consumers(stream, &part).map(fan_out),
        _ => Err(ApiError::BAD_REQUEST),
    }
}

fn answer_fanout(host: &mut MetaHost, mut fanout: Fanout) {
    let Some(meta) = host.meta() else { return };
    if let Told::Streams(responses) = &fanout.told {
        // A configured stream has no assignment, and would pass for deleted.
        let silent = |name: &&String| responses.get(*name).is_some_and(Option::is_none);
        let names = meta.configured_streams().iter().map(|stream| &stream.name);
        names.filter(silent).for_each(|name| fanout.untold.add(name, None));
    }
    let (request, kind) = (fanout.request, fanout.kind);
    let refuse = |error| Response::refusal(kind, error);
    let response = fanout.answer(meta.assignments()).map_or_else(refuse, Response::done);
    host.groups.out.answer(request, response);
}

/// Sends an info request for each item that has no response yet.
fn send_info_requests(out: &mut Outbox, inbox: &Subject, fanout: &Fanout) {
    for subject in fanout.subjects() {
        out.publish_across(subject, Some(inbox.clone()), Bytes::new());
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
        sort_by_key(&mut all, |(name, _)| *name);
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

    fn fan_out(&self, page: Page, untold: Untold, told: Told) -> Fanout {
        let (request, client, kind) = (self.request, self.client.clone(), self.kind);
        Fanout { request, client, kind, page, untold, told }
    }

    /// The cluster info of a group whose servers are all offline; `None` for any other group.
    fn lost(&self, group: &RaftGroup) -> Option<ClusterInfo> {
        let lost = self.servers.all_offline(&group.peers);
        lost.then(|| offline_cluster_info(self.cluster, group, &self.servers))
    }

    fn one_stream(&self, name: &str) -> Result<Fanout, ApiError> {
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

    fn list_streams(&self, part: &Part) -> Fanout {
        let (mut told, mut untold) = (SortedMap::new(), Untold::default());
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

    fn one_consumer(&self, stream: String, name: String) -> Result<Fanout, ApiError> {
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

    fn list_consumers(&self, stream: String, part: &Part) -> Result<Fanout, ApiError> {
        let stream_offline = self.stream(&self.key(&stream)).ok().and_then(Assigned::offline);
        let (mut told, mut untold) = (SortedMap::new(), Untold::default());
        let consumers = match self.consumers(&stream) {
            // Upstream: `jsClusteredConsumerListRequest` lists nothing for a missing stream.
            Err(_) if !self.meta.is_standalone() => Vec::new(),
            found => found?,
        };
        let (page, named) = page(consumers, part, MAX_LIST_ITEMS);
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
