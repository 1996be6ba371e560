//! Plain groups that an application creates at run time.
//!
//! The meta group holds each as a stream's assignment in an account of its own, so placement, moves,
//! resizes and erasure are those of streams. The placement requires the tag of the group's kind. No
//! server gets a replica that it cannot run, and that includes servers of earlier releases.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Groups;
use super::group::Group;
use super::meta::ApiChange;
use crate::cluster::api::ApiRequest;
use crate::cluster::assignments::{Assigned, Change, StreamKey};
use crate::config::GroupKind;
use crate::context::Context;
use crate::event::{GroupChange, GroupPlacement};
use crate::ids::{GroupName, RequestId};
use crate::machine::{ACCOUNT, PlacedGroup, check_name, kind_tag};
use crate::wire::{ApiError, ClientInfo, Placement, StreamConfig};

/// The assignment of a group. No stream's name has a slash.
pub(crate) fn key(kind: &str, name: &str) -> StreamKey {
    StreamKey { account: ACCOUNT.into(), name: format!("{kind}/{name}") }
}

fn config(kind: &str, name: String, placement: &GroupPlacement) -> Box<StreamConfig> {
    let tags = [kind_tag(kind)].into_iter().chain(placement.tags.iter().cloned()).collect();
    Box::new(StreamConfig {
        num_replicas: placement.replicas.into(),
        placement: Some(Placement { tags, ..Placement::default() }),
        ..StreamConfig::new(name, [])
    })
}

/// Whether a change of the assignments concerns a plain group.
pub(crate) fn is_of_machine(change: &Change) -> bool {
    use Change::{StreamAssigned, StreamRemoved, StreamUpdated};
    matches!(change, StreamAssigned(key) | StreamUpdated(key) | StreamRemoved(key) if key.account == ACCOUNT)
}

impl Group {
    /// Proposes a change to a plain group, as the meta leader.
    pub(super) fn manage(
        &mut self,
        context: &mut Context<'_>,
        id: RequestId,
        (kind, name): (&str, &str),
        change: &GroupChange,
    ) -> Result<(), ApiError> {
        let invalid = |why: String| ApiError { description: why.into(), ..ApiError::BAD_REQUEST };
        check_name(kind).and(check_name(name)).map_err(invalid)?;
        let existing = self.meta().and_then(|it| it.assignments().stream(&key(kind, name)));
        let shrinks = matches!((change, existing), (GroupChange::Update(new), Some(old))
            if i64::from(new.replicas) < old.assignment.config.num_replicas);
        let stream = key(kind, name).name;
        let request = match change {
            GroupChange::Create(it) | GroupChange::Update(it)
                if !(1..=5).contains(&it.replicas) =>
            {
                return Err(invalid(format!("found {} replicas, expected 1 to 5", it.replicas)));
            }
            GroupChange::Create(it) => {
                ApiRequest::CreateStream { config: config(kind, stream, it), pedantic: false }
            }
            GroupChange::Update(it) => {
                ApiRequest::UpdateStream { config: config(kind, stream, it), pedantic: false }
            }
            GroupChange::MoveOff(peer) => {
                ApiRequest::RemoveStreamPeer { stream, peer: peer.clone() }
            }
            GroupChange::Delete => ApiRequest::DeleteStream(stream),
            GroupChange::CancelMove => ApiRequest::CancelMove(stream),
        };
        let client = ClientInfo { account: ACCOUNT.into(), ..ClientInfo::default() };
        let change = ApiChange::own(id, request, client);
        if shrinks {
            self.info.shrinking.push(change);
            return Ok(());
        }
        self.decide(context, change, None).map_err(|error| {
            // The servers report their kinds every two heartbeats.
            let is_new = |since| context.now.since(since) < context.timers.heartbeat * 3;
            let may_pass = error.is(&ApiError::CLUSTER_NO_PEERS)
                && self.raft.status().leader_since.is_some_and(is_new);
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
}

impl Groups {
    /// Refuses a request of the JetStream API that would reach a plain group, or take its name.
    pub(super) fn check_apart_from_machines(
        &self,
        request: &ApiRequest,
        client: Option<&ClientInfo>,
    ) -> Result<(), ApiError> {
        if ClientInfo::account_of(client) == ACCOUNT {
            let description = format!("the account {ACCOUNT} is reserved").into();
            return Err(ApiError { description, ..ApiError::BAD_REQUEST });
        }
        let ApiRequest::CreateStream { config, .. } = request else { return Ok(()) };
        let group = self.names.get(config.name.as_str());
        match group.and_then(|group| self.config.groups.get(group.0 as usize)) {
            Some(group) if group.kind == GroupKind::Plain => Err(ApiError::STREAM_NAME_EXIST),
            _ => Ok(()),
        }
    }

    /// The plain groups that the meta group has placed, by kind and name.
    pub(crate) fn placed_groups(&self) -> impl Iterator<Item = PlacedGroup> {
        let all = self.assignments().into_iter().flat_map(|all| all.of_account(ACCOUNT));
        all.filter_map(|(key, assigned)| self.describe_placed(key, assigned))
    }

    pub(crate) fn placed_group(&self, kind: &str, name: &str) -> Option<PlacedGroup> {
        let key = key(kind, name);
        self.describe_placed(&key, self.assignment(&key)?)
    }

    fn describe_placed(&self, key: &StreamKey, assigned: &Assigned) -> Option<PlacedGroup> {
        let ((kind, name), stream) = (key.name.split_once('/')?, &assigned.assignment);
        let tags = stream.config.placement.iter().flat_map(|it| it.tags.iter().skip(1).cloned());
        let server = |peer| self.peers.get(peer).cloned().unwrap_or_else(|| format!("{peer}"));
        let mut servers: Vec<_> = stream.group.peers.iter().map(server).collect();
        servers.sort();
        let replicas = u8::try_from(stream.config.num_replicas).ok()?;
        Some(PlacedGroup {
            kind: kind.into(),
            name: name.into(),
            id: GroupName::new(&*stream.group.name).ok()?,
            placement: GroupPlacement { replicas, tags: tags.collect() },
            servers,
            local: self.assigned_stream(key),
        })
    }
}
