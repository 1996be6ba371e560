//! nats-server's `/raftz`. Upstream: `Raftz` in `monitor.go`.

use std::collections::BTreeMap;

use jetwake::command::Role;
use jetwake::ids::PeerId;
use jetwake::internals::names::Kind;
use serde_json::value::to_raw_value;
use serde_json::{Value, json};

use crate::jetstream::{JetStreamSample, Replica};

/// The groups of one account, by their names. The system account has the meta group.
pub(crate) fn raftz(
    sample: &JetStreamSample,
    account: &str,
    system: &str,
    group: Option<&str>,
) -> String {
    // Each group is kept as text, because its tree takes twenty times as much.
    let mut groups = BTreeMap::<String, _>::new();
    for replica in &sample.replicas {
        let owner = if replica.kind == Kind::Meta { system } else { replica.split_name().0 };
        if owner == account
            && let info = replica.info()
            && let Some(name) = info["cluster"]["raft_group"].as_str()
            && group.is_none_or(|wanted| wanted == name)
        {
            groups.insert(name.into(), to_raw_value(&describe(replica, &info, system)).ok());
        }
    }
    let page: BTreeMap<_, _> =
        (!groups.is_empty()).then_some((account, groups)).into_iter().collect();
    serde_json::to_string(&page).unwrap_or_default()
}

fn describe(
    Replica { status, server, sampled, .. }: &Replica,
    info: &Value,
    system: &str,
) -> Value {
    let me = PeerId::from_name(server);
    let members = status.members.iter().enumerate().filter(|(_, id)| **id != me);
    let peers = members.map(|(position, id)| {
        let mut peer = json!({ "name": info["jetwake"]["members"][position], "known": true });
        if let Some(seen) = status.peers.iter().find(|it| it.peer == *id) {
            peer["last_replicated_index"] = json!(seen.last);
            peer["last_seen"] = seen.heard.map(|at| format!("{:?}", sampled.since(at))).into();
        }
        (id.to_string(), peer)
    });
    let state = match status.role {
        Some(Role::Leader) => "LEADER",
        Some(Role::Candidate) => "CANDIDATE",
        Some(_) => "FOLLOWER",
        None => "CLOSED",
    };
    json!({
        "id": me.to_string(), "state": state, "size": status.cluster_size, "quorum_needed": status.cluster_size / 2 + 1,
        "observer": status.observer, "paused": status.paused, "catching_up": status.catching_up,
        "committed": status.commit, "applied": status.machine_applied, "term": status.term,
        "leader": status.leader.map(|id| id.to_string()), "leader_since": info["cluster"]["leader_since"],
        "ever_had_leader": status.leader.is_some() || status.commit.get() > 0,
        "pterm": status.last.term, "pindex": status.last.index, "system_account": true, "traffic_account": system,
        "wal": { "messages": status.size.records, "bytes": status.size.bytes, "first_seq": status.first, "last_seq": status.last.index },
        "peers": peers.collect::<Value>(),
    })
}
