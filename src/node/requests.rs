//! Decides where a request goes that a client has addressed by name.
//!
//! Invariant: no client's request interferes with the meta group or with a consumer's delivery.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde_json::{Value, json};

use super::Node;
use super::names::{Kind, META_GROUP, Names, stream_name};
use crate::cluster::assignments::{Assignments, StreamKey};
use crate::event::Request;
use crate::ids::GroupId;
use crate::machine::ACCOUNT;
use crate::wire::{ApiError, ClientInfo};

/// The name whose info lists the addresses of a node's peers.
pub const PEERS: &str = ".peers";

/// Returns the local group that takes a request, or else the answer in JSON: a list or a refusal.
pub fn route(
    node: &Node,
    names: &Names,
    name: &[u8],
    request: &Request,
    peers: &dyn Fn() -> BTreeMap<String, String>,
) -> Result<GroupId, String> {
    // A publish would disturb the comparison of a new stream with its origin.
    if matches!(request, Request::Publish { .. }) && node.pool.home.groups.out.clients.is_importing
    {
        let why = "this server converts or imports streams";
        return Err(error(ApiError::CLUSTER_NOT_AVAIL, why, ""));
    }
    let group = if request.is_rescue() { Some(GroupId(0)) } else { names.group(name) };
    let text = || String::from_utf8_lossy(name);
    if let Some(group) = group {
        let Some(why) = refusal(names, group, request) else { return Ok(group) };
        return Err(error(ApiError::BAD_REQUEST, &format!("{}: {why}", text()), ""));
    }
    let (meta, not_found) = (node.assignments(), |why| error(ApiError::STREAM_NOT_FOUND, why, ""));
    Err(match (&*text(), request) {
        ("", Request::Info) => list(meta, names).to_string(),
        (PEERS, Request::Info) => json!({ "peers": meta.map(|_| peers()) }).to_string(),
        (META_GROUP, _) => not_found("this server runs without JetStream"),
        // The stream may exist, although its assignment has not taken effect here.
        _ if node.coordinator.host.meta().is_some_and(|meta| !meta.was_current()) => {
            let why = "this server has not yet caught up with the meta group";
            error(ApiError::CLUSTER_NOT_AVAIL, why, "")
        }
        (name, _) => elsewhere(meta, names, name).unwrap_or_else(|| not_found("stream not found")),
    })
}

/// The reason why a client may not make this request.
fn refusal(names: &Names, group: GroupId, request: &Request) -> Option<&'static str> {
    match request {
        Request::AddPeer { .. } | Request::RemovePeer { .. } if names.get(group)?.assigned => Some(
            "the meta group assigns its servers: change the replicas or the placement, or remove \
             the peer, through the JetStream API",
        ),
        Request::Consumer(_) | Request::Forward { .. } => {
            (names.get(group)?.kind != Kind::Stream).then_some("only the servers make this request")
        }
        _ => None,
    }
}

/// The configured streams of this node, and the created streams and consumers of the cluster.
fn list(meta: Option<&Assignments>, names: &Names) -> Value {
    let local = names.groups().filter(|(_, named)| named.kind == Kind::Stream);
    let mut streams: BTreeSet<String> = local.map(|(_, named)| named.name.clone()).collect();
    let Some(assignments) = meta else {
        return json!({ "streams": streams });
    };
    let mut consumers = Vec::new();
    for (key, stream) in assignments.streams().filter(|(key, _)| key.account != ACCOUNT) {
        streams.insert(stream_name(key));
        let names = stream.consumers().map(|consumer| &consumer.assignment.name);
        consumers.extend(names.map(|name| format!("{}.{name}", stream_name(key))));
    }
    json!({ "streams": streams, "consumers": consumers, "meta": true })
}

/// The error for a stream or consumer that exists but does not run here. It names the servers.
fn elsewhere(meta: Option<&Assignments>, names: &Names, name: &str) -> Option<String> {
    let (stream, consumer) = name.split_once('.').map_or((name, None), |(a, b)| (a, Some(b)));
    let (account, stream) = stream.split_once('/').unwrap_or((ClientInfo::GLOBAL_ACCOUNT, stream));
    let stream = meta?.stream(&StreamKey { account: account.into(), name: stream.into() })?;
    let group = match consumer {
        Some(consumer) => &stream.consumer(consumer)?.assignment.group,
        None => &stream.assignment.group,
    };
    let members: Vec<_> = group.peers.iter().map(|peer| names.server(*peer)).collect();
    let why = match stream.offline() {
        Some(why) => format!("offline: {why}"),
        None => format!("no replica on this server; assigned to {}", members.join(", ")),
    };
    let members = format!(r#","jetwake":{}"#, json!({ "members": members }));
    Some(error(ApiError::STREAM_NOT_FOUND, &why, &members))
}

/// An error response with the codes of `kind`, in nats-server's order, and then `more` keys.
fn error(kind: ApiError, description: &str, more: &str) -> String {
    let error = ApiError { description: description.to_string().into(), ..kind };
    format!(r#"{{"error":{}{more}}}"#, serde_json::to_string(&error).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::PeerId;
    use crate::node::rig::Rig;

    fn ask(rig: &Rig, name: &str, request: &Request) -> Result<GroupId, String> {
        let peers = || [("n2".into(), "there:1".into())].into();
        route(&rig.node, &rig.names, name.as_bytes(), request, &peers)
    }

    #[test]
    fn a_name_without_a_local_group_gets_a_list_or_an_error() {
        let mut rig = Rig::with_stream();
        rig.api("CONSUMER.CREATE.S.C", r#"{"stream_name":"S","config":{"durable_name":"C"}}"#);
        rig.names.closed(ask(&rig, "S.C", &Request::Info).unwrap());
        let info = |name| ask(&rig, name, &Request::Info).unwrap_err();
        let list: Value = serde_json::from_str(&info("")).unwrap();
        assert_eq!(list, json!({ "streams": ["S"], "consumers": ["S.C"], "meta": true }));
        assert_eq!(info(PEERS), r#"{"peers":{"n2":"there:1"}}"#);
        let unknown = r#"{"error":{"code":404,"err_code":10059,"description":"stream not found"}}"#;
        assert_eq!(["T", "S.D", "A/S"].map(info), [unknown; 3]);
        assert!(info("S.C").ends_with(r#"assigned to n1"},"jetwake":{"members":["n1"]}}"#));
    }

    #[test]
    fn a_client_cannot_change_the_members_of_an_assigned_group() {
        let (rig, peer) = (Rig::with_stream(), PeerId::from_name("n2"));
        for request in [Request::AddPeer { peer }, Request::RemovePeer { peer }] {
            assert_eq!(ask(&rig, META_GROUP, &request), Ok(GroupId(0)));
            assert!(ask(&rig, "S", &request).unwrap_err().contains("S: the meta group assigns"));
        }
    }
}
