//! Lists the cluster's stuck groups for an operator, and passes the consent to their rescue on.
//!
//! Invariant: a consent covers only the groups and survivors that were listed for it. It names that
//! list by a random ticket, so a late or repeated message rescues nothing else. The only exception is
//! the groups that the meta group's survivor opens in its rescue: after a restart it does not know that
//! its last records are committed, and so cannot list the groups that they assign.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{Census, send};
use crate::cluster::api::read_required;
use crate::cluster::assignments::StreamKey;
use crate::command::Answer;
use crate::event::Request;
use crate::groups::Groups;
use crate::groups::group::{Group, StateMachine};
use crate::ids::{GroupId, PeerId, RequestId};
use crate::raft::Health;
use crate::time::Time;
use crate::wire::control::recovery::{Condition, Step, StuckGroup, StuckList, StuckReplica};
use crate::wire::{ApiError, ClientInfo, ResponseType};

/// Maximum groups in a response, which must fit into one NATS message.
const MAX_LISTED: usize = 500;
/// Maximum bytes of a group's name in a request.
const MAX_NAME: usize = 1024;
/// Maximum surveys that a node runs, and tickets that it remembers.
const MAX_OPEN: usize = 64;

/// A node's part in the rescues that operators have requested.
#[derive(Debug, Default)]
pub(in crate::groups) struct Rescues {
    /// The requests that wait for the other servers, oldest first.
    surveys: VecDeque<Survey>,
    tickets: VecDeque<Ticket>,
    /// The confirmed ticket under which this server is rescuing the meta group.
    of_meta: Option<Ticket>,
}

#[derive(Debug)]
struct Survey {
    request: RequestId,
    confirm: bool,
    nonce: u64,
    until: Time,
    awaited: BTreeSet<PeerId>,
    tickets: BTreeMap<PeerId, u64>,
    list: StuckList,
}

/// The groups that this node has listed in one response.
#[derive(Debug)]
struct Ticket {
    number: u64,
    until: Time,
    groups: Vec<GroupId>,
    /// The name in the request.
    only: Option<String>,
    /// The number of groups that the node had opened.
    opened: u64,
}

/// The payload of `META.RESCUE`. A misspelt `dry_run` must not start a rescue, so unknown fields are
/// refused.
///
/// Upstream: `JSApiMetaRescueRequest` in `server/jetstream_api.go`, which has only the first field.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Parameters {
    quorum_needed: i64,
    dry_run: bool,
    group: Option<String>,
}

impl Parameters {
    fn read(groups: &Groups, request: Request) -> Result<Self, ApiError> {
        let read = match request {
            Request::Rescue { confirm, group } => {
                Self { quorum_needed: 1, dry_run: !confirm, group }
            }
            Request::Api { payload, .. } => read_required(&payload, &groups.config.limits)?,
            _ => return Err(ApiError::BAD_REQUEST),
        };
        let quorum = groups.meta_group().map_or(1, |meta| meta.raft.members().quorum());
        let why = if !read.dry_run && !(1..=quorum as i64).contains(&read.quorum_needed) {
            "raft: rescue quorum must be between 1 and current quorum"
        } else if read.group.as_ref().is_some_and(|name| name.len() > MAX_NAME) {
            "the group's name is too long"
        } else if !groups.pace.cluster.recovers {
            "this server's driver does not support it"
        } else if groups.rescues.surveys.len() >= MAX_OPEN {
            "too many requests are pending"
        } else {
            return Ok(read);
        };
        Err(ApiError::CLUSTER_RESCUE.with(&[("err", &why)]))
    }
}

/// nats-server's response to `META.RESCUE`, with the list.
#[derive(Serialize)]
struct Response<'a> {
    #[serde(rename = "type")]
    kind: ResponseType,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<ApiError>,
    server: &'a str,
    server_id: String,
    #[serde(flatten)]
    list: &'a StuckList,
    unreachable: Vec<String>,
    /// The streams and consumers without a replica on any server that responds.
    offline: Vec<String>,
}

impl<'a> Response<'a> {
    fn new(groups: &'a Groups, error: Option<ApiError>, list: &'a StuckList) -> Self {
        Self {
            kind: ResponseType::MetaRescue,
            error,
            server: &groups.config.name,
            server_id: groups.me.to_string(),
            list,
            unreachable: Vec::new(),
            offline: Vec::new(),
        }
    }

    fn encode(self) -> Answer {
        Answer::Json(serde_json::to_vec(&self).unwrap_or_default().into())
    }
}

impl Rescues {
    pub(in crate::groups) fn deadline(&self) -> Option<Time> {
        self.surveys.front().map(|survey| survey.until)
    }

    /// Starts the survey for a request that [is a rescue](Request::is_rescue).
    pub(in crate::groups) fn begin(groups: &mut Groups, request: RequestId, body: Request) {
        let (confirm, only) = match Parameters::read(groups, body) {
            Ok(Parameters { dry_run, group, .. }) => (!dry_run, group),
            Err(error) => {
                let refusal = Response::new(groups, Some(error), &StuckList::default()).encode();
                return groups.out.answer(request, refusal);
            }
        };
        let (me, nonce, servers) = (groups.me, groups.random.bits(), &groups.pace.cluster.servers);
        for server in servers {
            send(&mut groups.out, me, *server, Step::Survey { nonce, only: only.clone() });
        }
        groups.rescues.surveys.push_back(Survey {
            request,
            confirm,
            nonce,
            until: groups.now + groups.config.timers.heartbeat * 2,
            awaited: servers.iter().copied().chain([me]).collect(),
            tickets: BTreeMap::new(),
            list: StuckList::default(),
        });
        Self::answer_survey(groups, me, nonce, only);
    }

    /// Lists the stuck groups of which this server has the best replica. An assigned group cannot be
    /// rescued before the meta group, so `only` never excludes that.
    pub(super) fn answer_survey(groups: &mut Groups, to: PeerId, nonce: u64, only: Option<String>) {
        let (mut list, mut ids) = (StuckList::default(), Vec::new());
        for group in groups.slots.iter() {
            let name = name_of(groups, group);
            let is_meant = is_meant(only.as_deref(), group, &name);
            list.matched += u64::from(is_meant);
            if !is_meant && group.meta().is_none() {
                continue;
            }
            let Some(census) = &group.census else {
                let health = groups.health(group.id, groups.now);
                let is_failing =
                    matches!(health, Some(Health::LeaderSilent { .. } | Health::NoQuorum { .. }));
                list.undecided += u64::from(is_failing);
                continue;
            };
            match census.survivor() {
                None => {
                    list.undecided += u64::from(
                        group.raft.leader().is_none() && super::takes_part(group) || census.rejoins,
                    )
                }
                Some(survivor) if survivor != groups.me => {
                    list.waiting += u64::from(super::takes_part(group))
                }
                Some(_) => {
                    ids.push(group.id);
                    match list.groups.len() < MAX_LISTED {
                        true => list.groups.push(entry(groups, group, census, name)),
                        false => list.omitted += 1,
                    }
                }
            }
        }
        let (ticket, until) = (groups.random.bits(), groups.now + groups.config.timers.lost_quorum);
        groups.rescues.tickets.truncate(MAX_OPEN - 1);
        groups.rescues.tickets.push_front(Ticket {
            number: ticket,
            until,
            groups: ids,
            only,
            opened: groups.groups_opened,
        });
        match to == groups.me {
            true => Self::collect(groups, to, nonce, ticket, list),
            false => {
                let list = serde_json::to_string(&list).unwrap_or_default();
                send(&mut groups.out, groups.me, to, Step::Stuck { nonce, ticket, list });
            }
        }
    }

    /// Takes one server's response to a survey.
    pub(super) fn collect(
        groups: &mut Groups,
        from: PeerId,
        nonce: u64,
        ticket: u64,
        list: StuckList,
    ) {
        let survey = groups.rescues.surveys.iter_mut().find(|survey| survey.nonce == nonce);
        let Some(survey) = survey.filter(|survey| survey.awaited.contains(&from)) else { return };
        survey.awaited.remove(&from);
        survey.tickets.insert(from, ticket);
        let all = &mut survey.list;
        all.groups.extend(list.groups);
        all.groups.sort_by(|a, b| (a.kind != "meta", &a.name).cmp(&(b.kind != "meta", &b.name)));
        let surplus = all.groups.len().saturating_sub(MAX_LISTED) as u64;
        all.groups.truncate(MAX_LISTED);
        all.omitted = all.omitted.saturating_add(list.omitted).saturating_add(surplus);
        all.matched = all.matched.saturating_add(list.matched);
        all.undecided = all.undecided.saturating_add(list.undecided);
        all.waiting = all.waiting.saturating_add(list.waiting);
        Self::finish_due(groups);
    }

    /// Responds to the requests whose surveys are complete or out of time.
    pub(in crate::groups) fn finish_due(groups: &mut Groups) {
        let now = groups.now;
        let is_due = |survey: &mut Survey| survey.awaited.is_empty() || survey.until <= now;
        while let Some(mut survey) = groups.rescues.surveys.pop_front_if(is_due) {
            let list = &mut survey.list;
            if list.groups.is_empty() {
                // Their survivor has stopped, or has not told them of its rescue yet.
                list.undecided = list.undecided.saturating_add(core::mem::take(&mut list.waiting));
            }
            let is_futile = survey.confirm && survey.list.groups.is_empty();
            let why = match groups.meta_group().and_then(|meta| meta.raft.leader()) {
                Some(_) => "raft: leader is known, and no group is stuck",
                None => "no group is stuck",
            };
            let error = is_futile.then(|| ApiError::CLUSTER_RESCUE.with(&[("err", &why)]));
            let response = Response {
                offline: offline(groups, &survey),
                unreachable: survey.awaited.iter().map(|it| server_name(groups, it)).collect(),
                ..Response::new(groups, error, &survey.list)
            };
            let response = response.encode();
            groups.out.answer(survey.request, response);
            for (server, ticket) in survey.tickets.into_iter().filter(|_| survey.confirm) {
                match server == groups.me {
                    true => Self::confirm(groups, ticket),
                    false => send(&mut groups.out, groups.me, server, Step::Confirm { ticket }),
                }
            }
        }
    }

    pub(super) fn confirm(groups: &mut Groups, number: u64) {
        let is_valid = |it: &Ticket| it.number == number && groups.now < it.until;
        let tickets = &mut groups.rescues.tickets;
        let Some(ticket) = tickets.iter().position(is_valid).and_then(|at| tickets.remove(at))
        else {
            return;
        };
        for &id in &ticket.groups {
            groups.with(id, |group, context| {
                if let Some(census) = group.census.as_mut().filter(|it| it.survivor().is_some()) {
                    census.consent(context);
                }
            });
        }
        if groups.meta.is_some_and(|meta| ticket.groups.contains(&meta)) {
            groups.rescues.of_meta = Some(ticket);
        }
    }

    /// Extends a consent to the groups that the meta group's rescue has opened.
    pub(super) fn meta_serves(groups: &mut Groups) {
        let Some(Ticket { only, opened, until, .. }) = groups.rescues.of_meta.take() else {
            return;
        };
        let is_rescued = groups.meta_group().is_some_and(|meta| meta.raft.is_alone());
        let is_covered = |it: &Group| {
            u64::from(it.id.0) >= opened && is_meant(only.as_deref(), it, &name_of(groups, it))
        };
        if is_rescued && groups.now < until {
            for id in groups.select(is_covered) {
                groups.with(id, |group, context| super::census(group, context).consent(context));
            }
        }
    }
}

/// Whether a request names a group, whose name for operators is `name`, or its stream.
fn is_meant(only: Option<&str>, group: &Group, name: &str) -> bool {
    only.is_none_or(|only| {
        name.strip_prefix(only).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
            || group.raft.name().as_str() == only
    })
}

fn server_name(groups: &Groups, peer: &PeerId) -> String {
    groups.peers.get(peer).cloned().unwrap_or_else(|| peer.to_string())
}

/// A group's name for operators: `.meta`, `[ACCOUNT/]STREAM[.CONSUMER]`, or a plain group's own.
fn name_of(groups: &Groups, group: &Group) -> String {
    let consumer = groups.assigned.consumer_of(group.id);
    let Some(key) = consumer.map(|(key, _)| key).or(groups.assigned.stream_of(group.id)) else {
        return match &group.machine {
            StateMachine::Meta(_) => ".meta".into(),
            StateMachine::Stream(stream) => stream.config().name.clone(),
            _ => group.raft.name().to_string(),
        };
    };
    assigned_name(key, consumer.map(|(_, name)| name))
}

fn assigned_name(key: &StreamKey, consumer: Option<&str>) -> String {
    let stream = match key.account.as_str() {
        ClientInfo::GLOBAL_ACCOUNT | crate::machine::ACCOUNT => key.name.clone(),
        account => format!("{account}/{}", key.name),
    };
    consumer.map_or(stream.clone(), |name| format!("{stream}.{name}"))
}

fn offline(groups: &Groups, survey: &Survey) -> Vec<String> {
    let streams = groups.assignments().into_iter().flat_map(|all| all.streams());
    let all = streams.flat_map(|(key, stream)| {
        let consumers = stream
            .consumers()
            .map(move |it| (key, Some(&*it.assignment.name), &it.assignment.group));
        [(key, None, &stream.assignment.group)].into_iter().chain(consumers)
    });
    all.filter(|(.., group)| !group.peers.iter().any(|peer| survey.tickets.contains_key(peer)))
        .take(MAX_LISTED)
        .map(|(key, consumer, _)| assigned_name(key, consumer))
        .collect()
}

fn entry(groups: &Groups, group: &Group, census: &Census, name: String) -> StuckGroup {
    let state = |peer| census.replicas.get(peer).cloned().unwrap_or_default();
    let (own, servers) = (state(&groups.me), census.view(group, &[]).electorate());
    let (last, sequence) = (own.last_index, own.stream.unwrap_or_default().last);
    let (kind, mut may_lose) = match group.machine {
        StateMachine::Stream(_) => {
            ("stream", format!("messages after {sequence}, and recent deletions"))
        }
        StateMachine::Consumer(_) => {
            ("consumer", format!("acks after record {last}; their messages are delivered again"))
        }
        StateMachine::Meta(_) => (
            "meta",
            format!(
                "changes to streams and consumers after record {last} (a stream whose creation is \
                 missing goes out of service, and stays on disk)"
            ),
        ),
        StateMachine::Plain(_) => ("plain", format!("entries after record {last}")),
    };
    if super::knows_target(group, &groups.pace.cluster)
        && census.view(group, &[]).has_everything(|_| false)
    {
        may_lose = "nothing".into();
    } else if !own.is_complete || own.condition == Condition::Impaired {
        may_lose.push_str("; also what the survivor cannot read");
    }
    let replica = |peer| {
        let it = state(peer);
        StuckReplica {
            server: server_name(groups, peer),
            state: it.condition,
            complete: it.is_complete,
            last_index: it.last_index,
            messages: it.stream.map(|it| it.count),
            last_seq: it.stream.map(|it| it.last),
        }
    };
    let mut replicas: Vec<_> = servers.iter().map(replica).collect();
    replicas.sort_by(|a, b| a.server.cmp(&b.server));
    let (raft_group, survivor) = (group.raft.name().to_string(), groups.config.name.clone());
    StuckGroup { name, raft_group, kind: kind.into(), survivor, may_lose, replicas }
}
