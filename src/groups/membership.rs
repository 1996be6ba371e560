//! Clients' requests to add or remove a member, and their responses.

use alloc::format;
use alloc::vec::Vec;

use super::group::Group;
use crate::cluster::assignments::Assignments;
use crate::cluster::servers::Servers;
use crate::ids::{PeerId, RequestId};
use crate::internal::context::Context;
use crate::internal::response::Response;
use crate::raft::{Change, ChangeError, ChangeState, Raft};
use crate::time::Time;
use crate::wire::{ApiError, ApiResponse, ResponseType};

/// The pending membership requests of one group.
#[derive(Debug, Default)]
pub(super) struct Changes {
    waiting: Vec<Waiting>,
}

/// A pending request.
#[derive(Debug)]
struct Waiting {
    request: RequestId,
    change: Change,
    /// The time at which a forwarded request fails with an unknown outcome. `None` on the leader,
    /// which always learns the outcome.
    until: Option<Time>,
}

impl Changes {
    /// Begins a change and records the request. A follower forwards a removal to the leader.
    pub(super) fn begin(
        &mut self,
        context: &mut Context<'_>,
        raft: &mut Raft,
        request: RequestId,
        change: Change,
    ) {
        if self.waiting.len() >= context.limits.changes_waiting {
            return context
                .out
                .answer(request, response_to(change, Err(ApiError::INSUFFICIENT_RESOURCES)));
        }
        let begun = match (raft.change_members(context, change), change) {
            // If forwarded, the removal would appear to be committed immediately.
            (Err(ChangeError::NotLeader), Change::Remove(peer))
                if !raft.members().contains(&peer) =>
            {
                match raft.state_of(change) {
                    ChangeState::Committed => Err(ChangeError::NotAMember(peer)),
                    _ => Err(ChangeError::UnderWay),
                }
            }
            (Err(ChangeError::NotLeader), Change::Remove(peer)) => raft
                .forward_removal(context, peer)
                .map(|()| Some(context.now + context.timers.lost_quorum))
                .map_err(|_| ChangeError::NotLeader),
            (begun, _) => begun.map(|()| None),
        };
        match begun {
            Ok(until) => self.waiting.push(Waiting { request, change, until }),
            Err(error) => context.out.answer(request, response_to(change, Err(refusal(error)))),
        }
    }

    /// Records a request for a change that is in progress.
    pub(super) fn join(&mut self, context: &mut Context<'_>, request: RequestId, change: Change) {
        if self.waiting.len() >= context.limits.changes_waiting {
            return context
                .out
                .answer(request, response_to(change, Err(ApiError::INSUFFICIENT_RESOURCES)));
        }
        self.waiting.push(Waiting { request, change, until: None });
    }

    /// Responds to the requests whose change is committed, has failed or has timed out.
    pub(super) fn settle(&mut self, context: &mut Context<'_>, raft: &Raft) {
        self.waiting.retain(|waiting| {
            let outcome = match (raft.state_of(waiting.change), waiting.until) {
                (ChangeState::Committed, _) => Ok(()),
                (ChangeState::Failed, None) if raft.leads() => {
                    Err(ApiError::CLUSTER_NO_PEERS.with(&[("err", &"the peer does not answer")]))
                }
                (ChangeState::Failed, None) => {
                    // The next leader may have the record of the change.
                    let response = response_to(waiting.change, Err(ApiError::CLUSTER_NOT_LEADER));
                    context.out.answer(waiting.request, response.in_doubt());
                    return false;
                }
                (_, Some(until)) if context.now >= until => Err(ApiError::CLUSTER_NOT_AVAIL),
                _ => return true,
            };
            context.out.answer(waiting.request, response_to(waiting.change, outcome));
            false
        });
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Takes all pending requests, when the group closes.
    pub(super) fn take_waiting(&mut self) -> impl Iterator<Item = RequestId> {
        self.waiting.drain(..).map(|waiting| waiting.request)
    }

    /// The time at which the next forwarded request times out.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.waiting.iter().filter_map(|waiting| waiting.until).min()
    }
}

impl Group {
    /// Begins a change of members that a client requested.
    pub(super) fn change_members(
        &mut self,
        context: &mut Context<'_>,
        id: RequestId,
        change: Change,
    ) {
        if let Change::Remove(peer) = change
            && self.member.raft.is_self_managed()
            && let Some(meta) = self.meta()
            && let servers =
                self.member.raft.leads().then(|| self.servers(context.now, context.timers))
            && let Err(error) = check_server_removal(meta.assignments(), servers.as_ref(), peer)
        {
            return context.out.answer(id, Response::error(error));
        }
        if let (Change::Add(peer), None) = (change, self.member.raft.joining())
            && let Some(stream) = self.stream_mut()
        {
            stream.forget_of(context, peer);
        }
        self.changes.begin(context, &mut self.member.raft, id, change);
    }
}

/// Refuses to remove a running server from the meta group while it has a stream's only replica. A
/// server outside the meta group has no lease, and may be stopped before the stream has moved.
/// Only the leader knows which `servers` run.
pub(crate) fn check_server_removal(
    assignments: &Assignments,
    servers: Option<&Servers>,
    peer: PeerId,
) -> Result<(), ApiError> {
    match assignments.streams().find(|(_, stream)| stream.assignment.group.peers == [peer]) {
        None => Ok(()),
        Some(_) if servers.is_none() => Err(ApiError::CLUSTER_NOT_LEADER),
        Some(_) if servers.is_some_and(|it| it.is_lost(&peer)) => Ok(()),
        Some((key, _)) => {
            let description = format!(
                "the server has the only replica of stream {:?}: remove it from that stream first",
                key.name
            );
            Err(ApiError { description: description.into(), ..ApiError::BAD_REQUEST })
        }
    }
}

fn response_to(change: Change, outcome: Result<(), ApiError>) -> Response {
    let removal = ResponseType::StreamRemovePeer;
    match (change, outcome) {
        (Change::Remove(_), Ok(())) => Response::done(ApiResponse::success(removal).to_bytes()),
        (Change::Remove(_), Err(error)) => Response::refusal(removal, error),
        // nats-server has no such request: its leaders add any peer that they have caught up.
        (Change::Add(_), Ok(())) => super::group::done(),
        (Change::Add(_), Err(error)) => Response::error(error),
    }
}

fn refusal(error: ChangeError) -> ApiError {
    match error {
        ChangeError::NotLeader => ApiError::CLUSTER_NOT_LEADER,
        ChangeError::UnderWay => ApiError::CLUSTER_SERVER_MEMBER_CHANGE_INFLIGHT,
        ChangeError::NotAMember(_) => ApiError::CLUSTER_PEER_NOT_MEMBER,
        ChangeError::Member(_)
        | ChangeError::Last
        | ChangeError::NoQuorum
        | ChangeError::TooMany(_) => ApiError::CLUSTER_NO_PEERS.with(&[("err", &error)]),
    }
}
