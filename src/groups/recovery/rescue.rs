//! Lists the stuck groups for an operator, and passes the consent to their rescue on.
//!
//! Invariant: a consent covers only the groups and survivors that were listed for it. It names that
//! list by a random ticket, so a late or repeated message rescues nothing else. The only exception is
//! the groups that the meta group's survivor opens in its rescue: after a restart it does not know that
//! its last records are committed, and so cannot list the groups that they assign.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::{Census, Copies};
use crate::cluster::assignments::StreamKey;
use crate::exchange::Listing;
use crate::groups::Groups;
use crate::groups::group::{Group, StateMachine};
use crate::ids::{GroupId, PeerId};
use crate::raft::Health;
use crate::sorted::sort_by;
use crate::time::Time;
use crate::wire::ClientInfo;
use crate::wire::control::recovery::{Condition, HaltedReplica, StuckGroup, StuckReplica};

/// Maximum groups in a response, which must fit into one NATS message.
pub(crate) const MAX_LISTED: usize = 500;
/// Maximum surveys that a node runs, and tickets that it remembers.
pub(crate) const MAX_OPEN: usize = 64;

/// The recent lists, to which an operator may still consent.
#[derive(Debug, Default)]
pub(crate) struct Tickets {
    recent: VecDeque<Ticket>,
    /// The confirmed ticket under which this server is rescuing the meta group.
    of_meta: Option<Ticket>,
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

impl Tickets {
    /// Lists the stuck groups of which this server has the best replica. An assigned group cannot be
    /// rescued before the meta group, so `only` never excludes that.
    pub(crate) fn list(groups: &mut Groups, Listing { ticket, only, list, .. }: &mut Listing) {
        list.copies.extend(Copies::list(groups));
        let mut ids = Vec::new();
        for group in groups.slots.iter() {
            let name = name_of(groups, group);
            let is_meant = is_meant(only.as_deref(), group, &name);
            list.matched += u64::from(is_meant);
            if !is_meant && group.meta().is_none() {
                continue;
            }
            if group.raft.stands_aside() {
                let server = groups.config.name.clone();
                let reason = group.status().aside.unwrap_or_default();
                list.halted.push(HaltedReplica { server, name, reason });
                list.halted.truncate(MAX_LISTED);
                continue;
            }
            let Some(census) = &group.census else {
                let health = groups.health(group.id, groups.now);
                let is_failing =
                    matches!(health, Some(Health::LeaderSilent { .. } | Health::NoQuorum { .. }));
                list.undecided += u64::from(is_failing);
                continue;
            };
            match super::survivor(group) {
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
        let until = groups.now + groups.config.timers.lost_quorum;
        groups.tickets.recent.truncate(MAX_OPEN - 1);
        groups.tickets.recent.push_front(Ticket {
            number: *ticket,
            until,
            groups: ids,
            only: only.clone(),
            opened: groups.groups_opened,
        });
    }

    /// Consents to the rescue of a list. Returns whether that has one of these groups.
    pub(crate) fn confirm(groups: &mut Groups, number: u64, includes_meta: bool) -> bool {
        let is_valid = |it: &Ticket| it.number == number && groups.now < it.until;
        let tickets = &mut groups.tickets.recent;
        let Some(ticket) = tickets.iter().position(is_valid).and_then(|at| tickets.remove(at))
        else {
            return false;
        };
        for &id in &ticket.groups {
            groups.with(id, |group, context| {
                if super::survivor(group).is_some() {
                    super::census(group, context).consent(context);
                }
            });
        }
        let has_groups = !ticket.groups.is_empty();
        if includes_meta {
            groups.tickets.of_meta = Some(ticket);
        }
        has_groups
    }

    /// Extends a consent to the groups that the meta group's rescue has opened.
    pub(super) fn meta_serves(groups: &mut Groups) {
        let Some(Ticket { only, opened, until, .. }) = groups.tickets.of_meta.take() else {
            return;
        };
        let is_rescued = groups.view.meta.as_ref().is_some_and(|meta| meta.is_alone);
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

pub(crate) fn server_name(groups: &Groups, peer: &PeerId) -> String {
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

pub(crate) fn assigned_name(key: &StreamKey, consumer: Option<&str>) -> String {
    let stream = match key.account.as_str() {
        ClientInfo::GLOBAL_ACCOUNT | crate::machine::ACCOUNT => key.name.clone(),
        account => format!("{account}/{}", key.name),
    };
    consumer.map_or(stream.clone(), |name| format!("{stream}.{name}"))
}

fn entry(groups: &Groups, group: &Group, census: &Census, name: String) -> StuckGroup {
    let facts = super::facts(group, &groups.pace.cluster);
    let view = facts.view_of_members(&census.replicas);
    let state = |peer| census.replicas.get(peer).cloned().unwrap_or_default();
    let (own, servers) = (state(&groups.me), view.electorate());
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
    if facts.knows_target() && view.has_everything(|_| false) {
        may_lose = "nothing".into();
    } else if !own.is_complete || own.condition == Condition::Impaired {
        may_lose.push_str("; also what the survivor cannot read");
    }
    if census.rejoins && !own.is_complete {
        may_lose.push_str("; `jetwake check` exports the older copy that it has set aside");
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
    sort_by(&mut replicas, |a, b| a.server.cmp(&b.server));
    let (raft_group, survivor) = (group.raft.name().to_string(), groups.config.name.clone());
    StuckGroup { name, raft_group, kind: kind.into(), survivor, may_lose, replicas }
}
