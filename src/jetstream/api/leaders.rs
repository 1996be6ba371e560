//! Changes of leaders and servers: those that clients request, and the transfer of leadership by a
//! node that clients cannot reach.

use alloc::format;
use alloc::string::String;

use serde::Deserialize;

use super::Api;
use crate::cluster::assignments::StreamKey;
use crate::cluster::placement::has_tag;
use crate::command::Report;
use crate::event::{ClientMessage, Request};
use crate::exchange::{ChangeInquiry, Findings, ToCoordinator};
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::groups::membership::check_server_removal;
use crate::groups::succession::{Goal, Succession};
use crate::ids::{GroupId, PeerId};
use crate::internal::api_json::{read_optional, read_required};
use crate::internal::client_link::API;
use crate::internal::context::Context;
use crate::jetstream::link::{Captured, Link, send_notice};
use crate::raft::Health;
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
        let disconnected = groups.siblings.is_home() && !groups.out.clients.is_connected();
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
        groups.tell(ToCoordinator::Disconnected(peers));
    }

    /// Transfers leadership to a node with a connection, in every group in which it is up to date.
    pub(crate) fn hand_over(&self, groups: &mut Groups, to: PeerId) {
        for id in self.led_groups() {
            // Accounts that reach different nodes would pass the meta group back and forth.
            if Some(id) == groups.meta && groups.out.clients.number == 0 {
                groups.tell(ToCoordinator::HandOver(to));
            } else if groups.group_at(id).is_some_and(|it| it.info.subject.is_some() && it.has(to))
            {
                groups.with(id, |group, context| hand_over_group(group, context, to));
            }
        }
    }
}

pub(crate) fn hand_over_group(group: &mut Group, context: &mut Context<'_>, to: PeerId) {
    if group.succession.is_none()
        && group.has(to)
        && group.member.raft.keeps_up(context, to)
        && context.common.fitness.is_responsive(to)
    {
        Succession::begin(group, context, Goal::Transfer(to));
        context.out.report(group.id, Report::ClientsUnreachable { to });
    }
}

/// Tells the meta leader what this server's replicas and clients know about the subject of a change.
pub(crate) fn inquire(groups: &Groups, link: &Link, inquiry: ChangeInquiry) -> Findings {
    let (key, to) = (&inquiry.stream, inquiry.deliver_subject.as_bytes());
    let is_bound = !to.is_empty()
        && (link.interest.hears(to) || link.captured(groups, key, to) != Captured::No);
    let Some(subject) = inquiry.shrinks else {
        let leader = inquiry.consumer.and_then(|name| leader_of_consumer(groups, key, &name));
        // Only a healthy replica names a leader.
        let replica = groups.assigned_stream(key).filter(|_| leader.is_some());
        let stream = replica.and_then(|id| groups.group_at(id)?.stream());
        let end = stream.filter(|_| inquiry.needs_end.is_some()).map(|own| own.index().last());
        // A follower may lack acknowledged messages, so its end only counts if the leader does not respond.
        let is_current = end.is_some() && leader == Some(groups.me);
        return Findings { is_bound, leader, end, ask: inquiry.needs_end.filter(|_| !is_current) };
    };
    let replica = groups.out.subscriber(&subject).and_then(|id| groups.group_at(id));
    let leader =
        replica.filter(|group| group.has(groups.me)).map(|group| group.member.raft.leader());
    let ask = leader.is_none().then_some(subject);
    Findings { is_bound, leader: leader.flatten(), end: None, ask }
}

/// The leader of a consumer, or of the stream of a new one that will deliver to NATS clients, if this
/// server has a healthy replica. A leader without recent contact may be gone.
fn leader_of_consumer(groups: &Groups, key: &StreamKey, name: &str) -> Option<PeerId> {
    let is_new = groups.assignment(key)?.consumer(name).is_none();
    let of_stream = groups.assigned_stream(key).filter(|_| is_new && groups.out.clients.enabled);
    let group = groups.assigned_consumer(key, name).or(of_stream)?;
    groups.health(group, groups.now).filter(Health::is_healthy)?;
    groups.group_at(group)?.status().leader
}

pub(super) fn serve_step_down(
    groups: &mut Groups,
    link: &mut Link,
    id: GroupId,
    kind: ResponseType,
    message: &ClientMessage,
) -> Result<(), ApiError> {
    let StepDown { placement } = read_optional(&message.payload, &groups.config.limits)?;
    let of_meta = groups.view.meta.as_ref().filter(|meta| meta.id == id).map(|meta| &meta.others);
    let others = groups
        .group_at(id)
        .map(|it| it.member.raft.others())
        .or(of_meta)
        .cloned()
        .unwrap_or_default();
    // A single replica has nobody to step down for.
    if !others.is_empty() {
        let to = placement.map(|placement| successor(groups, &others, &placement)).transpose()?;
        // A server that is less fit would hand the group back.
        let fitness = &groups.common.fitness;
        let wanted = others.iter().filter(|peer| to.is_none_or(|to| to == **peer));
        let best = wanted.map(|peer| fitness.of(*peer)).min().flatten();
        if let Some(why) = best.filter(|why| best > fitness.own.unfit && *why < Unfit::Silent) {
            let why = format!("no replacement peer is fit: {why}");
            return Err(ApiError::CLUSTER_NO_PEERS.with(&[("err", &why)]));
        }
        // Repeated requests pass the leadership round, so that every member has a turn.
        let to = to.or(others.iter().copied().max_by_key(|peer| (*peer < groups.me, *peer)));
        match Some(id) == groups.meta {
            true => groups.tell(ToCoordinator::StepDown(to)),
            false => groups
                .with(id, |group, context| Succession::begin(group, context, Goal::StepDown(to))),
        }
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

    let fits = |peer: &&PeerId| match groups.view.meta.as_ref().and_then(|it| it.servers.get(peer))
    {
        Some(server) => {
            (cluster.is_empty() || *cluster == server.cluster)
                && tags.iter().all(|tag| has_tag(server, tag))
        }
        None => tags.is_empty() && (cluster.is_empty() || *cluster == groups.cluster),
    };
    let fittest = others.iter().filter(fits).min_by_key(|peer| groups.common.fitness.of(**peer));
    fittest.copied().ok_or_else(|| no_peer("no replacement peer connected".into()))
}

/// The member of the meta group that a request names.
fn named_server(groups: &Groups, message: &ClientMessage) -> Result<PeerId, ApiError> {
    let ServerRemoval { name, peer_id } = read_required(&message.payload, &groups.config.limits)?;
    let peer = match peer_id.is_empty() {
        true => Some(PeerId::from_name(&name)),
        false => peer_id.as_bytes().try_into().ok().and_then(PeerId::from_wire),
    };
    let meta = groups.view.meta.as_ref().ok_or(ApiError::CLUSTER_NOT_AVAIL)?;
    peer.filter(|peer| meta.presence.members.contains(peer))
        .ok_or(ApiError::CLUSTER_SERVER_NOT_MEMBER)
}

pub(super) fn serve_server_removal(
    groups: &mut Groups,
    link: &mut Link,
    meta: GroupId,
    message: &ClientMessage,
) -> Result<(), ApiError> {
    let (status, assignments) =
        groups.view.meta.as_ref().zip(groups.assignments()).ok_or(ApiError::CLUSTER_NOT_AVAIL)?;
    // The members already reflect a change that may yet be reverted.
    if status.changes_members {
        return Err(ApiError::CLUSTER_SERVER_MEMBER_CHANGE_INFLIGHT);
    }
    let peer = named_server(groups, message)?;
    check_server_removal(assignments, Some(&status.servers), peer)?;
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
