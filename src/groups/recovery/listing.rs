//! Describes a stuck group or a conflict for an operator.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::cluster::assignments::StreamKey;
use crate::groups::Groups;
use crate::groups::group::{Group, StateMachine};
use crate::ids::PeerId;
use crate::internal::sorted::sort_by;
use crate::replica::Census;
use crate::wire::ClientInfo;
use crate::wire::control::recovery::{
    Condition, ListedConflict, Replica, StuckGroup, StuckReplica,
};

/// Whether a request names a group, whose name for operators is `name`, or its stream.
pub(super) fn is_meant(only: Option<&str>, group: &Group, name: &str) -> bool {
    only.is_none_or(|only| {
        name.strip_prefix(only).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
            || group.member.raft.name().as_str() == only
    })
}

/// Whether the group can continue from this replica, which a stream that has left its server cannot.
pub(super) fn can_be_kept(group: &Group) -> bool {
    group.wanted.as_ref().is_none_or(|wanted| wanted.assigned.contains(&group.member.raft.me()))
}

pub(crate) fn server_name(groups: &Groups, peer: &PeerId) -> String {
    groups.peers.get(peer).cloned().unwrap_or_else(|| peer.to_string())
}

/// A group's name for operators: `.meta`, `[ACCOUNT/]STREAM[.CONSUMER]`, or a plain group's own.
pub(super) fn name_of(groups: &Groups, group: &Group) -> String {
    let consumer = groups.assigned.consumer_of(group.id);
    let Some(key) = consumer.map(|(key, _)| key).or(groups.assigned.stream_of(group.id)) else {
        return match &group.machine {
            StateMachine::Meta(_) => ".meta".into(),
            StateMachine::Stream(stream) => stream.config().name.clone(),
            _ => group.member.raft.name().to_string(),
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

/// Describes a stuck group, of which this server has the best replica.
pub(super) fn entry(groups: &Groups, group: &Group, census: &Census, name: String) -> StuckGroup {
    let facts = super::facts(group, &groups.common.cluster);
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
    for (peer, other) in census.replicas.iter().filter(|(peer, _)| **peer != groups.me) {
        let is_of_restore = |replica: &Replica| {
            replica.condition == Condition::Forked || replica.provenance.is_declared
        };
        if (is_of_restore(&own) || is_of_restore(other)) && !own.continues(other) {
            may_lose.push_str(&format!("; {}", only_on(groups, group, peer, other)));
        }
    }
    if group.member.rejoins() && !own.is_complete {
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
    let (raft_group, survivor) = (group.member.raft.name().to_string(), groups.config.name.clone());
    StuckGroup { name, raft_group, kind: kind.into(), survivor, may_lose, replicas, conflict: None }
}

/// Describes the conflict of this server's replica with the history that `leader` serves.
pub(super) fn conflict_entry(
    groups: &Groups,
    group: &Group,
    census: &Census,
    name: String,
    leader: PeerId,
) -> StuckGroup {
    let loss_of = |peer| {
        only_on(groups, group, peer, &census.replicas.get(peer).cloned().unwrap_or_default())
    };
    let conflict = ListedConflict {
        server: groups.config.name.clone(),
        keep_may_lose: loss_of(&leader),
        unassigned: !can_be_kept(group),
    };
    StuckGroup {
        survivor: server_name(groups, &leader),
        may_lose: loss_of(&groups.me),
        conflict: Some(conflict),
        ..entry(groups, group, census, name)
    }
}

/// Says what a group loses with the history of one replica.
fn only_on(groups: &Groups, group: &Group, peer: &PeerId, replica: &Replica) -> String {
    let (server, last) = (server_name(groups, peer), replica.last_index);
    let sequence = replica.stream.unwrap_or_default().last;
    let (what, end) = match group.machine {
        StateMachine::Stream(_) => ("messages and deletions", format!("sequence {sequence}")),
        StateMachine::Consumer(_) => ("acks", format!("record {last}")),
        StateMachine::Meta(_) => ("changes to streams and consumers", format!("record {last}")),
        StateMachine::Plain(_) => ("entries", format!("record {last}")),
    };
    format!("the {what} that only the history on {server} has, up to {end}")
}
