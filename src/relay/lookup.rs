//! Finds the group of an address, as far as this node has applied the meta group's log.

use alloc::vec::Vec;

use super::bad_request;
use crate::cluster::assignments::StreamKey;
use crate::config::GroupKind;
use crate::event::Address;
use crate::groups::group::Group;
use crate::groups::{Groups, machines};
use crate::ids::{GroupId, GroupName, PeerId};
use crate::machine::ACCOUNT;
use crate::raft::Members;
use crate::replica::Member;
use crate::wire::{ApiError, ClientInfo, RaftGroup};

/// A replica on this node: in the shard, or the meta group's.
#[derive(Clone, Copy)]
pub(crate) struct Replica<'a> {
    pub(crate) id: GroupId,
    name: &'a GroupName,
    members: &'a Members,
    pub(super) is_ready: bool,
    pub(super) other_leader: Option<PeerId>,
}

fn replica(groups: &Groups, id: GroupId) -> Option<Replica<'_>> {
    let (name, members, is_ready, leader) = match groups.group_at(id) {
        Some(it @ Group { member: Member { raft, .. }, .. }) => {
            (raft.name(), raft.members(), is_ready(it), raft.leader())
        }
        None => {
            let it = groups.view.meta.as_ref().filter(|meta| meta.id == id)?;
            (&it.name, &it.presence.members, it.leading.is_some(), it.presence.leader)
        }
    };
    Some(Replica {
        id,
        name,
        members,
        is_ready,
        other_leader: leader.filter(|it| *it != groups.me),
    })
}

pub(crate) enum Found<'a> {
    Configured(Replica<'a>),
    /// The assignment, and this node's replica.
    Assigned(&'a RaftGroup, Option<Replica<'a>>),
}

impl<'a> Found<'a> {
    pub(crate) const fn replica(&self) -> Option<Replica<'a>> {
        match *self {
            Self::Configured(group) => Some(group),
            Self::Assigned(_, replica) => replica,
        }
    }

    pub(super) fn name(&self) -> &'a str {
        match *self {
            Self::Configured(group) => group.name.as_str(),
            Self::Assigned(assigned, _) => &assigned.name,
        }
    }

    pub(crate) fn servers(&self) -> Vec<PeerId> {
        match self {
            Self::Configured(group) => group.members.iter().collect(),
            Self::Assigned(assigned, _) => assigned.peers.clone(),
        }
    }
}

/// The account and the stream that an address names.
pub(crate) fn split_name(name: &str) -> (&str, &str) {
    name.split_once('/').unwrap_or((ClientInfo::GLOBAL_ACCOUNT, name))
}

pub(crate) fn find<'a>(groups: &'a Groups, address: &Address) -> Result<Found<'a>, ApiError> {
    let configured = |id| replica(groups, id).map(Found::Configured);
    let assigned = |group: &'a RaftGroup| Found::Assigned(group, named(groups, &group.name));
    let stream = |name: &str| {
        let (account, name) = split_name(name);
        let key = StreamKey { account: account.into(), name: name.into() };
        groups.assignment(&key).filter(|_| account != ACCOUNT)
    };
    let no_group =
        || ApiError { description: "group not found".into(), ..ApiError::STREAM_NOT_FOUND };
    match address {
        Address::Meta => groups
            .meta
            .and_then(configured)
            .ok_or_else(|| bad_request("this server runs without jetstream")),
        Address::Configured(id) => configured(*id).ok_or_else(no_group),
        Address::Stream(name) => {
            let is_meant = |kind: &_| matches!(kind, GroupKind::Stream(it) if it.name == **name);
            let found = match groups.config.groups.iter().position(|it| is_meant(&it.kind)) {
                Some(position) => configured(GroupId(position as u32)),
                None => stream(name).map(|it| assigned(&it.assignment.group)),
            };
            found.ok_or(ApiError::STREAM_NOT_FOUND)
        }
        Address::Consumer(of, name) => {
            let consumer = stream(of).and_then(|it| it.consumer(name));
            Ok(assigned(&consumer.ok_or(ApiError::CONSUMER_NOT_FOUND)?.assignment.group))
        }
        Address::Placed(kind, name) => {
            let placed = groups.assignment(&machines::key(kind, name)).ok_or_else(no_group)?;
            Ok(assigned(&placed.assignment.group))
        }
    }
}

/// This node's replica of the group with this name.
pub(super) fn named<'a>(groups: &'a Groups, name: &str) -> Option<Replica<'a>> {
    replica(groups, *groups.names.get(name)?)
}

/// Whether a replica leads, and takes tasks.
pub(super) fn is_ready(group: &Group) -> bool {
    group.leading.is_some() && group.leadership().takes_proposals
}
