//! Changes of leaders and servers: those that clients request, and the transfer of leadership by a
//! node that clients cannot reach.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::Deserialize;

use super::Api;
use crate::cluster::api::{read_optional, read_required};
use crate::cluster::placement::has_tag;
use crate::command::Report;
use crate::event::{ClientMessage, Request};
use crate::groups::Groups;
use crate::groups::membership::check_server_removal;
use crate::ids::{GroupId, PeerId};
use crate::internal::client_link::API;
use crate::jetstream::link::{Link, send_notice};
use crate::time::Duration;
use crate::wire::control::{Notice, Unfit};
use crate::wire::{ApiError, ApiResponse, Placement, ResponseType, null_as_default};

/// The interval at which a node without a connection looks for one that has one. The first of them
/// gives it time to reconnect.
const HAND_OVER_INTERVAL: Duration = Duration::from_millis(500);

/// Upstream: `JSApiLeaderStepdownRequest`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct StepDown {
    placement: Option<Placement>,
}

/// Upstream: `JSApiMetaServerRemoveRequest`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ServerRemoval {
    #[serde(rename = "peer", deserialize_with = "null_as_default")]
    name: String,
    #[serde(deserialize_with = "null_as_default")]
    peer_id: String,
}

impl Api {
    pub(crate) fn schedule_hand_over(&mut self, groups: &Groups) {
        let disconnected = !groups.out.clients.is_connected();
        self.hand_over_at = disconnected.then_some(groups.now + HAND_OVER_INTERVAL);
    }

    /// Announces that this node has no connection, to which the nodes that have one reply. If none
    /// has, the leaders stay, and serve the driver's own clients.
    pub(super) fn hand_over_if_due(&mut self, groups: &mut Groups) {
        if self.hand_over_at.is_some_and(|due| due <= groups.now) {
            self.schedule_hand_over(groups);
            send_notice(groups, Notice::Disconnected);
        }
    }

    /// Records that a peer is without a connection, so that placement can avoid it. Such a peer
    /// repeats its announcement, and the record expires when it stops.
    pub(crate) fn note_disconnected(&mut self, groups: &mut Groups, peer: PeerId) {
        if groups.out.clients.number > 0 {
            return;
        }
        self.disconnected.insert(peer, groups.now + HAND_OVER_INTERVAL * 3);
        self.update_disconnected(groups);
    }

    pub(super) fn update_disconnected(&mut self, groups: &mut Groups) {
        self.disconnected.retain(|_, until| *until > groups.now);
        let peers = self.disconnected.keys().copied().collect();
        groups.with_meta(|meta| meta.set_disconnected(peers));
    }

    /// The replicated groups that this node leads and that NATS clients depend on.
    fn groups_for_clients(&self, groups: &Groups) -> impl Iterator<Item = GroupId> {
        self.led_groups().filter(|id| {
            groups.group_at(*id).is_some_and(|group| {
                // Accounts that reach different nodes would pass the meta group back and forth.
                let used = group.info.subject.is_some()
                    || group.meta().is_some() && groups.out.clients.number == 0;
                used && !group.raft.others().is_empty()
            })
        })
    }

    /// Transfers leadership to a node with a connection, in every group in which it is up to date.
    pub(crate) fn hand_over(&self, groups: &mut Groups, to: PeerId) {
        for id in self.groups_for_clients(groups).collect::<Vec<_>>() {
            groups.with(id, |group, context| {
                if group.has(to)
                    && group.raft.keeps_up(context, to)
                    && context.pace.fitness.is_responsive(to)
                {
                    group.raft.transfer(context, Some(to));
                    context.out.report(id, Report::ClientsUnreachable { to });
                }
            });
        }
    }
}

pub(super) fn serve_step_down(
    groups: &mut Groups,
    link: &mut Link,
    id: GroupId,
    kind: ResponseType,
    message: &ClientMessage,
) -> Result<(), ApiError> {
    let StepDown { placement } = read_optional(&message.payload, &groups.config.limits)?;
    let others = groups.group_at(id).map(|group| group.raft.others().clone()).unwrap_or_default();
    // A single replica has nobody to step down for.
    if !others.is_empty() {
        let to = placement.map(|placement| successor(groups, &others, &placement)).transpose()?;
        // A server that is less fit would hand the group back.
        let fitness = &groups.pace.fitness;
        let wanted = others.iter().filter(|peer| to.is_none_or(|to| to == **peer));
        let best = wanted.map(|peer| fitness.of(*peer)).min().flatten();
        if let Some(why) = best.filter(|why| best > fitness.own.unfit && *why < Unfit::Silent) {
            let why = format!("no replacement peer is fit: {why}");
            return Err(ApiError::CLUSTER_NO_PEERS.with(&[("err", &why)]));
        }
        // Repeated requests pass the leadership round, so that every member has a turn.
        let to = to.or(others.iter().copied().max_by_key(|peer| (*peer < groups.me, *peer)));
        groups.with(id, |group, context| {
            group.raft.flush(context);
            _ = group.raft.step_down(context, to);
        });
    }
    link.respond(groups, &message.reply, kind, ApiResponse::success(kind).to_bytes());
    Ok(())
}

/// Upstream: `getStepDownPreferredPlacement`.
fn successor(
    groups: &Groups,
    others: &[PeerId],
    placement: &Placement,
) -> Result<PeerId, ApiError> {
    let Placement { cluster, tags, preferred } = placement;
    let no_peer = |why: String| ApiError::CLUSTER_NO_PEERS.with(&[("err", &why)]);
    if !preferred.is_empty() {
        return match PeerId::from_name(preferred) {
            peer if others.contains(&peer) => Ok(peer),
            peer if peer == groups.me => {
                Err(no_peer(format!("preferred server {preferred:?} is already leader")))
            }
            _ => Err(no_peer(format!("preferred server {preferred:?} not known"))),
        };
    }
    let meta = groups.meta_group();
    let servers = meta.map(|meta| meta.servers(groups.now, &groups.config.timers));
    let fits = |peer: &&PeerId| match servers.as_ref().and_then(|all| all.get(peer)) {
        Some(server) => {
            (cluster.is_empty() || *cluster == server.cluster)
                && tags.iter().all(|tag| has_tag(server, tag))
        }
        None => tags.is_empty() && (cluster.is_empty() || *cluster == groups.cluster),
    };
    let fittest = others.iter().filter(fits).min_by_key(|peer| groups.pace.fitness.of(**peer));
    fittest.copied().ok_or_else(|| no_peer("no replacement peer connected".into()))
}

/// The member of the meta group that a request names.
fn named_server(groups: &Groups, message: &ClientMessage) -> Result<PeerId, ApiError> {
    let ServerRemoval { name, peer_id } = read_required(&message.payload, &groups.config.limits)?;
    let peer = match peer_id.is_empty() {
        true => Some(PeerId::from_name(&name)),
        false => peer_id.as_bytes().try_into().ok().and_then(PeerId::from_wire),
    };
    let meta = groups.meta_group().ok_or(ApiError::CLUSTER_NOT_AVAIL)?;
    peer.filter(|peer| meta.has(*peer)).ok_or(ApiError::CLUSTER_SERVER_NOT_MEMBER)
}

pub(super) fn serve_server_removal(
    groups: &mut Groups,
    link: &mut Link,
    meta: GroupId,
    message: &ClientMessage,
) -> Result<(), ApiError> {
    let group = groups.group_at(meta).ok_or(ApiError::CLUSTER_NOT_AVAIL)?;
    // The members already reflect a change that may yet be reverted.
    if group.status().change.is_some() {
        return Err(ApiError::CLUSTER_SERVER_MEMBER_CHANGE_INFLIGHT);
    }
    let peer = named_server(groups, message)?;
    check_server_removal(group, peer, groups.now, &groups.config.timers)?;
    let call = (message, ResponseType::MetaServerRemove);
    link.forward_to_group(groups, meta, call, Request::RemovePeer { peer });
    Ok(())
}

/// Moves every replica off a server, which stays a member.
pub(super) fn serve_server_evacuation(
    groups: &mut Groups,
    link: &mut Link,
    meta: GroupId,
    message: &ClientMessage,
) -> Result<(), ApiError> {
    let peer = named_server(groups, message)?;
    let all = groups.assignments().into_iter().flat_map(|all| all.streams());
    let hosted =
        all.filter(|(_, it)| it.offline().is_none() && it.assignment.group.peers.contains(&peer));
    let subjects = hosted
        .map(|(key, _)| (key.account.clone(), format!("{API}STREAM.PEER.REMOVE.{}", key.name)))
        .collect();
    let client = (meta, ResponseType::MetaServerEvacuate, message.reply.clone());
    link.start_bulk(groups, client, subjects, format!(r#"{{"peer":"{peer}"}}"#).into())
}
