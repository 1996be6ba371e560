//! Asks all servers for their stuck groups on behalf of an operator, and sends them the consent.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::event::Request;
use crate::exchange::{Choice, Listing, ToShard};
use crate::groups::Groups;
use crate::groups::meta_host::MetaHost;
use crate::groups::recovery::{self, MAX_LISTED, MAX_OPEN, Tickets, assigned_name, server_name};
use crate::ids::{Index, PeerId, RequestId};
use crate::internal::api_json::read_required;
use crate::internal::response::Response;
use crate::internal::sorted::{SortedMap, SortedSet, sort_by};
use crate::replica::send;
use crate::time::Time;
use crate::wire::control::RecoveryMessage;
use crate::wire::control::recovery::Step;
use crate::wire::control::recovery::{Condition, StuckGroup, StuckList, StuckReplica};
use crate::wire::{ApiError, ResponseType};

/// The requests that wait for the servers, oldest first.
#[derive(Debug, Default)]
pub(super) struct Surveys(VecDeque<Survey>);

/// Maximum bytes of a group's name in a request.
const MAX_NAME: usize = 1024;

#[derive(Debug)]
struct Survey {
    request: RequestId,
    confirm: bool,
    /// The name of the server whose replicas the groups continue from.
    keep: Option<String>,
    nonce: u64,
    until: Time,
    awaited: SortedSet<PeerId>,
    tickets: SortedMap<PeerId, u64>,
    list: StuckList,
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
    keep: Option<String>,
}

impl Parameters {
    fn read(host: &MetaHost, request: Request, pending: usize) -> Result<Self, ApiError> {
        let groups = &host.groups;
        let read = match request {
            Request::Rescue { confirm, group } => {
                Self { quorum_needed: 1, dry_run: !confirm, group, keep: None }
            }
            Request::RescueFrom { server, group } => {
                Self { quorum_needed: 1, dry_run: false, group, keep: Some(server) }
            }
            Request::Api { payload, .. } => read_required(&payload, &groups.config.limits)?,
            _ => return Err(ApiError::BAD_REQUEST),
        };
        let quorum = host.group().map_or(1, |meta| meta.member.raft.members().quorum());
        let why = if !read.dry_run && !(1..=quorum as i64).contains(&read.quorum_needed) {
            "raft: rescue quorum must be between 1 and current quorum"
        } else if read.group.as_ref().is_some_and(|name| name.len() > MAX_NAME) {
            "the group's name is too long"
        } else if read.keep.as_ref().is_some_and(|name| name.len() > MAX_NAME) {
            "the server's name is too long"
        } else if !groups.common.disk.sets_aside {
            "this server's driver does not support it"
        } else if pending >= MAX_OPEN {
            "too many requests are pending"
        } else {
            return Ok(read);
        };
        Err(ApiError::CLUSTER_RESCUE.with(&[("err", &why)]))
    }
}

/// nats-server's response to `META.RESCUE`, with the list.
#[derive(Serialize)]
struct RescueResponse<'a> {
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

impl<'a> RescueResponse<'a> {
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

    fn encode(self) -> Response {
        let json = serde_json::to_vec(&self).unwrap_or_default();
        match self.error {
            Some(error) => Response::failure(error, json.into()),
            None => Response::done(json),
        }
    }
}

impl Surveys {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.0.front().map(|survey| survey.until)
    }

    /// Starts the survey for a request that [is a rescue](Request::is_rescue).
    pub(super) fn begin(&mut self, host: &mut MetaHost, request: RequestId, body: Request) {
        let (read, groups) = (Parameters::read(host, body, self.0.len()), &mut host.groups);
        let (confirm, only, keep) = match read {
            Ok(Parameters { dry_run, group, keep, .. }) => (!dry_run, group, keep),
            Err(error) => {
                let refusal =
                    RescueResponse::new(groups, Some(error), &StuckList::default()).encode();
                return groups.out.answer(request, refusal);
            }
        };
        let (me, nonce, servers) =
            (groups.me, groups.random.bits(), &groups.common.cluster.servers);
        for server in servers {
            send(&mut groups.out, me, *server, Step::Survey { nonce, only: only.clone() });
        }
        self.0.push_back(Survey {
            request,
            confirm,
            keep,
            nonce,
            until: groups.now + groups.config.timers.heartbeat * 2,
            awaited: servers.iter().copied().chain([me]).collect(),
            tickets: SortedMap::new(),
            list: StuckList::default(),
        });
        list(host, me, nonce, only);
    }

    /// Takes one server's response to a survey.
    fn collect(
        &mut self,
        host: &mut MetaHost,
        from: PeerId,
        nonce: u64,
        ticket: u64,
        list: StuckList,
    ) {
        let survey = self.0.iter_mut().find(|survey| survey.nonce == nonce);
        let Some(survey) = survey.filter(|survey| survey.awaited.contains(&from)) else { return };
        survey.awaited.remove(&from);
        survey.tickets.insert(from, ticket);
        let all = &mut survey.list;
        all.copies.extend(list.copies);
        all.copies.truncate(MAX_LISTED);
        all.halted.extend(list.halted);
        all.halted.truncate(MAX_LISTED);
        all.groups.extend(list.groups);
        sort_by(&mut all.groups, |a, b| {
            (a.kind != "meta", &a.name).cmp(&(b.kind != "meta", &b.name))
        });
        let surplus = all.groups.len().saturating_sub(MAX_LISTED) as u64;
        all.groups.truncate(MAX_LISTED);
        all.omitted = all.omitted.saturating_add(list.omitted).saturating_add(surplus);
        all.matched = all.matched.saturating_add(list.matched);
        all.undecided = all.undecided.saturating_add(list.undecided);
        all.waiting = all.waiting.saturating_add(list.waiting);
        self.finish_due(host);
    }

    /// Responds to the requests whose surveys are complete or out of time.
    pub(super) fn finish_due(&mut self, host: &mut MetaHost) {
        let now = host.groups.now;
        let is_due = |survey: &mut Survey| survey.awaited.is_empty() || survey.until <= now;
        while let Some(mut survey) = self.0.pop_front_if(is_due) {
            let (list, groups) = (&mut survey.list, &host.groups);
            if list.groups.is_empty() {
                // Their survivor has stopped, or has not told them of its rescue yet.
                list.undecided = list.undecided.saturating_add(core::mem::take(&mut list.waiting));
            }
            let why = objection(host, &survey).filter(|_| survey.confirm);
            let error = why.map(|why| ApiError::CLUSTER_RESCUE.with(&[("err", &why)]));
            let consents = survey.confirm && error.is_none();
            let response = RescueResponse {
                offline: offline(host, &survey),
                unreachable: survey.awaited.iter().map(|it| server_name(groups, it)).collect(),
                ..RescueResponse::new(groups, error, &survey.list)
            };
            let response = response.encode();
            host.groups.out.answer(survey.request, response);
            if consents {
                survey.send_consent(host);
            }
        }
    }

    /// Handles another node's message, or passes it to the part that has its group.
    pub(super) fn receive(&mut self, host: &mut MetaHost, from: PeerId, message: RecoveryMessage) {
        match message.0 {
            Step::Survey { nonce, only } => list(host, from, nonce, only),
            Step::Stuck { nonce, ticket, list } => {
                if let Ok(list) = serde_json::from_slice(list.as_bytes()) {
                    self.collect(host, from, nonce, ticket, list);
                }
            }
            Step::Confirm { ticket } => confirm(host, ticket, Choice::Listed),
            Step::Keep { ticket } => confirm(host, ticket, Choice::ThisServer),
            Step::Yield { ticket, to } => confirm(host, ticket, Choice::ServingOn(to)),
            ref step => {
                match host.group().map(|meta| meta.member.raft.name().as_str()) == step.group() {
                    true => recovery::receive(&mut host.groups, from, message),
                    false => host.tell(ToShard::Recovery(from, message.into())),
                }
            }
        }
    }

    /// Responds to a survey, once the shard has added its groups.
    pub(super) fn respond(
        &mut self,
        host: &mut MetaHost,
        Listing { to, nonce, ticket, list, .. }: Listing,
    ) {
        if to == host.groups.me {
            return self.collect(host, to, nonce, ticket, list);
        }
        let list = serde_json::to_string(&list).unwrap_or_default();
        send(&mut host.groups.out, host.groups.me, to, Step::Stuck { nonce, ticket, list });
    }
}

impl Survey {
    /// Sends the operator's choice to all servers.
    fn send_consent(self, host: &mut MetaHost) {
        let me = host.groups.me;
        let kept = self.keep.as_deref().map(PeerId::from_name);
        for (server, ticket) in self.tickets {
            let (choice, step) = match kept {
                None => (Choice::Listed, Step::Confirm { ticket }),
                Some(kept) if kept == server => (Choice::ThisServer, Step::Keep { ticket }),
                Some(to) => (Choice::ServingOn(to), Step::Yield { ticket, to }),
            };
            match server == me {
                true => confirm(host, ticket, choice),
                false => send(&mut host.groups.out, me, server, step),
            }
        }
    }
}

/// The reason why a list cannot be confirmed, if there is one.
fn objection(host: &MetaHost, Survey { list, keep, .. }: &Survey) -> Option<String> {
    if list.groups.is_empty() {
        return Some(match host.group().and_then(|meta| meta.member.raft.leader()) {
            Some(_) => "raft: leader is known, and no group is stuck".into(),
            None => "no group is stuck".into(),
        });
    }
    if let Some(server) = keep {
        let can_keep = list.groups.iter().any(|group| can_continue_from(group, server));
        return (!can_keep).then(|| why_not_from(list, server));
    }
    // Two rescues of one group would end in a conflict.
    list.groups.iter().find_map(|one| {
        let rival = list.groups.iter().find(|other| is_unheard_rival(one, other))?;
        Some(format!(
            "{} and {} would each continue {}, because they do not reach each other: connect them, \
             or stop the one with less data",
            one.survivor, rival.survivor, one.name
        ))
    })
}

fn can_continue_from(group: &StuckGroup, server: &str) -> bool {
    match &group.conflict {
        Some(conflict) if conflict.server == server => !conflict.unassigned,
        Some(_) => {
            group.replicas.iter().any(|it| it.server == server && it.state == Condition::Intact)
        }
        None => group
            .replicas
            .iter()
            .any(|replica| replica.server == server && replica.last_index > Index::ZERO),
    }
}

/// Explains why no listed group can continue from this server, and what the operator can do instead.
fn why_not_from(list: &StuckList, server: &str) -> String {
    let has_left = |group: &&StuckGroup| {
        group.conflict.as_ref().is_some_and(|conflict| conflict.server == server)
    };
    let is_empty_there = |group: &&StuckGroup| {
        let is_there =
            |it: &StuckReplica| it.server == server && it.state != Condition::Unreachable;
        group.conflict.is_none() && group.replicas.iter().any(is_there)
    };
    if let Some(StuckGroup { name, .. }) = list.groups.iter().find(has_left) {
        format!("{name} has left server {server:?}: first scale it up, or move it back")
    } else if let Some(StuckGroup { name, survivor, .. }) = list.groups.iter().find(is_empty_there)
    {
        format!(
            "server {server:?} has no records of {name}: continue that from {survivor} with \
             --confirm, or keep another server"
        )
    } else {
        format!("server {server:?} has no replica of a listed group: name a server from the list")
    }
}

/// Whether `other` is the same group, with a survivor that does not respond to that of `one`.
fn is_unheard_rival(one: &StuckGroup, other: &StuckGroup) -> bool {
    one.raft_group == other.raft_group
        && one.conflict.is_none()
        && other.conflict.is_none()
        && one
            .replicas
            .iter()
            .any(|it| it.server == other.survivor && it.state == Condition::Unreachable)
}

fn list(host: &mut MetaHost, to: PeerId, nonce: u64, only: Option<String>) {
    let ticket = host.groups.random.bits();
    let mut listing = Listing { to, nonce, ticket, only, list: StuckList::default() };
    Tickets::list(&mut host.groups, &mut listing);
    host.tell(ToShard::Survey(listing.into()));
}

fn confirm(host: &mut MetaHost, ticket: u64, choice: Choice) {
    let includes_meta = Tickets::confirm(&mut host.groups, ticket, choice, false);
    host.tell(ToShard::Rescue { ticket, choice, includes_meta });
}

fn offline(host: &MetaHost, survey: &Survey) -> Vec<String> {
    let streams = host.meta().into_iter().flat_map(|meta| meta.assignments().streams());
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
