//! Turns an application's changes to plain groups into requests of the API.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use bytes::Bytes;

use super::proposals::{ApiChange, decide};
use crate::event::{GroupChange, GroupPlacement};
use crate::exchange::Findings;
use crate::groups::group::Group;
use crate::groups::machines::key;
use crate::ids::RequestId;
use crate::internal::context::Context;
use crate::jetstream::api::request::ApiRequest;
use crate::machine::{ACCOUNT, check_name, kind_tag};
use crate::wire::{ApiError, ClientInfo, Placement, StreamConfig};

fn config(kind: &str, name: String, placement: &GroupPlacement) -> Box<StreamConfig> {
    let tags = [kind_tag(kind)].into_iter().chain(placement.tags.iter().cloned()).collect();
    Box::new(StreamConfig {
        num_replicas: placement.replicas.into(),
        placement: Some(Placement { tags, ..Placement::default() }),
        ..StreamConfig::new(name, [])
    })
}

/// Proposes a change to a plain group, as the meta leader. It returns one that shrinks the group,
/// and must first find its leader.
pub(super) fn manage(
    group: &mut Group,
    context: &mut Context<'_>,
    id: RequestId,
    (kind, name): (&str, &str),
    change: &GroupChange,
) -> Result<Option<ApiChange>, ApiError> {
    let invalid = |why: String| ApiError { description: why.into(), ..ApiError::BAD_REQUEST };
    check_name(kind).and(check_name(name)).map_err(invalid)?;
    let existing = group.meta().and_then(|it| it.assignments().stream(&key(kind, name)));
    let shrinks = matches!((change, existing), (GroupChange::Update(new), Some(old))
            if i64::from(new.replicas) < old.assignment.config.num_replicas);
    let stream = key(kind, name).name;
    let request = match change {
        GroupChange::Create(it) | GroupChange::Update(it) if !(1..=5).contains(&it.replicas) => {
            return Err(invalid(format!("found {} replicas, expected 1 to 5", it.replicas)));
        }
        GroupChange::Create(it) => {
            ApiRequest::CreateStream { config: config(kind, stream, it), pedantic: false }
        }
        GroupChange::Update(it) => {
            ApiRequest::UpdateStream { config: config(kind, stream, it), pedantic: false }
        }
        GroupChange::MoveOff(peer) => ApiRequest::RemoveStreamPeer { stream, peer: peer.clone() },
        GroupChange::Delete => ApiRequest::DeleteStream(stream),
        GroupChange::CancelMove => ApiRequest::CancelMove(stream),
    };
    let client = ClientInfo { account: ACCOUNT.into(), ..ClientInfo::default() };
    let change = ApiChange {
        id,
        request,
        client: Some(client),
        subject: Bytes::new(),
        reply: String::new(),
    };
    if shrinks {
        return Ok(Some(change));
    }
    decide(group, context, change, &Findings::default()).map(|()| None).map_err(|error| {
        // The servers report their kinds every two heartbeats.
        let is_new = |since| context.now.since(since) < context.timers.heartbeat * 3;
        let may_pass = error.is(&ApiError::CLUSTER_NO_PEERS)
            && group.member.raft.status().leader_since.is_some_and(is_new);
        if may_pass {
            return ApiError::CLUSTER_NOT_LEADER;
        }
        let description = match error.description.strip_prefix("stream ") {
            Some(rest) => format!("group {rest}").into(),
            None => error.description.clone(),
        };
        ApiError { description, ..error }
    })
}
