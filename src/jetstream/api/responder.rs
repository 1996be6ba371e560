//! Selects the one node that responds to an API request, which all nodes receive.
//!
//! The leader of the stream or consumer responds to a request about it. The meta leader responds to
//! all others, and for streams and consumers that do not exist or are offline. Without a meta
//! group, the leader of the first configured stream that has one takes its place.
//!
//! A member that knows no leader, or whose leader's connection has closed, keeps the request for half a
//! second, in case it is elected. After that, the members without a leader take turns: the first
//! one that is running responds, and tells the others.
//!
//! The followers can apply a change, and respond to it, before the meta leader's disk has it. The
//! meta leader therefore reads its assignments only once it has applied all that was committed when
//! the request arrived.
//!
//! Upstream: `isGroupLeaderless` and `sendDelayedAPIErrResponse`, where every member responds.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Api;
use super::call::Call;
use crate::event::ClientMessage;
use crate::exchange::Presence;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::groups::invariants::check_sum;
use crate::ids::{GroupId, Index, PeerId};
use crate::jetstream::link::{Link, weight};
use crate::jetstream::parts::Parts;
use crate::time::{Duration, Time};
use crate::wire::control::Unfit;
use crate::wire::{ApiError, ResponseType, StorageType};

/// The time for which a request waits for a leader.
const LEADER_WAIT: Duration = Duration::from_millis(500);
/// The further delay of each member after the first.
const TURN: Duration = Duration::from_millis(100);
/// The time for which a request waits while this node cannot tell whether there is a leader.
/// Clients time out after five seconds.
const MAX_WAIT: Duration = Duration::from_secs(4);

/// The kind of group whose leader responds to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Cluster,
    Stream,
    Consumer,
}

/// The node that responds to a request.
#[derive(Debug)]
pub(super) enum Responder {
    /// This node, with this group.
    This(Option<GroupId>),
    /// This node, with this error.
    Refusal(ApiError),
    /// Another node.
    Other,
    /// Not known yet. Decide again when a leader changes, or at this time.
    Unknown { due: Time },
    /// Not known before this node has applied this record of the meta group.
    Unapplied(Index),
}

/// The requests that wait for a leader.
#[derive(Debug, Default)]
pub(super) struct Standby {
    requests: Vec<Waiting>,
    bytes: u64,
    deadline: Option<Time>,
}

#[derive(Debug)]
struct Waiting {
    message: ClientMessage,
    arrived: Time,
    due: Time,
    /// The record of the meta group that this node must apply first.
    after: Index,
}

impl Standby {
    pub(super) const fn deadline(&self) -> Option<Time> {
        self.deadline
    }

    /// Whether it has room to spare for a request that need not wait.
    pub(super) fn is_light(&self, groups: &Groups, link: &Link) -> bool {
        self.requests.len() < groups.config.limits.info_requests / 2
            && self.bytes < link.options.backlog.get() / 16
    }

    /// Takes the requests that `select` chooses.
    fn take(&mut self, select: impl Fn(&Waiting) -> bool) -> Vec<Waiting> {
        let taken: Vec<_> = self.requests.extract_if(.., |one| select(one)).collect();
        self.bytes -= taken.iter().map(|one| weight(&one.message)).sum::<u64>();
        self.deadline = self.requests.iter().map(|one| one.due).min();
        taken
    }

    /// Drops the request that another node has responded to.
    pub(super) fn cancel(&mut self, reply: &Bytes) {
        self.take(|one| one.message.reply == reply);
    }
}

impl Api {
    /// Keeps a request until `due`.
    pub(super) fn stand_by(
        &mut self,
        groups: &mut Groups,
        link: &mut Link,
        message: ClientMessage,
        arrived: Option<Time>,
        due: Time,
    ) {
        self.keep(
            groups,
            link,
            Waiting { message, arrived: arrived.unwrap_or(groups.now), due, after: Index::ZERO },
        );
    }

    /// Keeps a request until this node has applied a record of the meta group.
    pub(super) fn await_assignments(
        &mut self,
        groups: &mut Groups,
        link: &mut Link,
        message: ClientMessage,
        after: Index,
    ) {
        self.keep(
            groups,
            link,
            Waiting { message, arrived: groups.now, due: groups.now + MAX_WAIT, after },
        );
    }

    /// Keeps a request, unless too many are waiting.
    fn keep(&mut self, groups: &mut Groups, link: &mut Link, waiting: Waiting) {
        let due = waiting.due;
        let (standby, limit) = (&mut self.standby, link.options.backlog.get() / 8);
        let bytes = standby.bytes + weight(&waiting.message);
        if standby.requests.len() >= groups.config.limits.info_requests || bytes > limit {
            groups.out.clients.counters.over_backlog += 1;
            return link.note_dropped_request(groups);
        }
        standby.requests.push(waiting);
        standby.bytes = bytes;
        standby.deadline = Some(standby.deadline.map_or(due, |deadline| deadline.min(due)));
    }

    /// Decides again on all waiting requests whose record has been applied.
    pub(crate) fn retry_standby(&mut self, groups: &mut Groups, parts: &mut Parts) {
        for (arrived, request) in self.recent.take_missed(groups) {
            self.handle_message(groups, parts, request, Some(arrived));
        }
        let applied = applied_assignments(groups);
        for one in self.standby.take(|one| one.after <= applied) {
            self.handle_message(groups, parts, one.message, Some(one.arrived));
        }
    }

    /// Decides on the requests that are due. One whose record is still not applied times out.
    pub(super) fn answer_due_standby(&mut self, groups: &mut Groups, parts: &mut Parts) {
        let (now, applied) = (groups.now, applied_assignments(groups));
        for one in self.standby.take(|one| one.due <= now) {
            if one.after <= applied {
                self.handle_message(groups, parts, one.message, Some(one.arrived));
            }
        }
    }

    pub(crate) fn check_invariants(&self) -> Result<(), String> {
        let weights = self.standby.requests.iter().map(|one| weight(&one.message));
        check_sum("bytes of requests that wait for a leader", self.standby.bytes, weights)
    }
}

pub(super) fn applied_assignments(groups: &Groups) -> Index {
    groups.view.meta.as_ref().map_or(Index::ZERO, |meta| meta.applied)
}

/// Selects the responder to a request that arrived now, or at the given time.
pub(super) fn responder(
    groups: &Groups,
    link: &Link,
    scope: Scope,
    call: Call<'_>,
    at: Option<Time>,
) -> Responder {
    let responder = select_responder(groups, link, scope, call, at.unwrap_or(groups.now));
    let reads_assignments = match responder {
        Responder::This(_) => call.reads_all_assignments(),
        _ => true,
    };
    let unapplied = unapplied_commit(groups).filter(|_| at.is_none() && reads_assignments);
    unapplied.map_or(responder, Responder::Unapplied)
}

/// The meta group's commit index, if this node leads the group and has not applied that record.
pub(super) fn unapplied_commit(groups: &Groups) -> Option<Index> {
    let status = groups.view.meta.as_ref().filter(|meta| meta.leading.is_some())?;
    (status.applied < status.commit).then_some(status.commit)
}

fn select_responder(
    groups: &Groups,
    link: &Link,
    scope: Scope,
    call: Call<'_>,
    arrived: Time,
) -> Responder {
    let id = match scope {
        Scope::Cluster => return cluster_responder(groups, link, arrived),
        Scope::Consumer => groups.assigned_consumer(&link.stream_key(call.stream), call.consumer),
        Scope::Stream => (link.configured.get(call.stream).copied())
            .or_else(|| groups.assigned_stream(&link.stream_key(call.stream))),
    };
    // A replica that is being added or was removed may not learn of the leader.
    let member = |group: &&Group| group.has(groups.me) || group.leading.is_some();
    let group = id.and_then(|id| groups.group_at(id)).filter(|group| !group.is_outside());
    match group.filter(member) {
        Some(group) => {
            let informs = matches!(call.kind, ResponseType::StreamInfo);
            match member_responder(groups, link, group, arrived, informs) {
                // The state is complete only after the record.
                Responder::This(_) if informs && group.is_applying() => {
                    Responder::Unknown { due: groups.now + TURN }
                }
                responder => responder,
            }
        }
        None => outside_responder(groups, link, scope, call, arrived),
    }
}

/// Decides for a member of a group. With `informs`, a member without a leader still serves.
fn member_responder(
    groups: &Groups,
    link: &Link,
    group: &Group,
    arrived: Time,
    informs: bool,
) -> Responder {
    if link.is_serving(group) {
        return Responder::This(Some(group.id));
    }

    // After a restart, only a leader can tell whether the last records were acknowledged.
    let informs =
        informs && (group.info.had_leader || group.applied() >= group.member.raft.last_index());
    // A replica that has lost its data would report an empty stream.
    let informs = informs && group.member.raft.is_intact();
    let informs = informs && group.stream().is_none_or(|stream| stream.is_open());
    follower_responder(groups, &group.presence(), arrived, informs.then_some(group.id))
}

/// Decides for a member that does not serve. Without a leader, it responds from its `replica` or refuses.
fn follower_responder(
    groups: &Groups,
    own: &Presence,
    arrived: Time,
    replica: Option<GroupId>,
) -> Responder {
    if let Some(leader) = own.leader.filter(|leader| *leader != groups.me) {
        // An election is about to begin. The clients of a killed server send their requests just now.
        let due = arrived + LEADER_WAIT;
        let is_doubtful = groups.common.fitness.is_disconnected(leader) && due > groups.now;
        return if is_doubtful { Responder::Unknown { due } } else { Responder::Other };
    }
    let give_up = arrived + MAX_WAIT;
    let earliest = match own.opened {
        _ if own.had_leader => arrived,
        // A member that has just started has not heard the leader's heartbeat yet.
        Some(opened) => (opened + groups.config.timers.heartbeat * 2).clamp(arrived, give_up),
        None => give_up,
    };
    match turn(groups, own.members.iter(), earliest) {
        Some(due) => Responder::Unknown { due },
        None if own.opened.is_none() => Responder::Other,
        None if replica.is_some() => Responder::This(replica),
        None => Responder::Refusal(ApiError::CLUSTER_NOT_AVAIL),
    }
}

/// The time of this node's turn among `members`, unless it has come.
fn turn(groups: &Groups, members: impl Iterator<Item = PeerId>, since: Time) -> Option<Time> {
    let earlier = members.filter(|peer| *peer < groups.me).take(8).count() as u32;
    Some(since + LEADER_WAIT + TURN * earlier).filter(|due| *due > groups.now)
}

/// Decides for a node without a replica of the stream or consumer.
fn outside_responder(
    groups: &Groups,
    link: &Link,
    scope: Scope,
    call: Call<'_>,
    arrived: Time,
) -> Responder {
    let configured = link.configured_streams().iter().any(|s| s.name == call.stream);
    let meta = groups.view.meta.as_ref();
    let Some(meta) = meta.filter(|_| !configured) else { return Responder::Other };
    let stream = groups.assignment(&link.stream_key(call.stream));
    let consumer = stream.and_then(|stream| stream.consumer(call.consumer));
    let (offline, group, errors) = match (scope, stream, consumer) {
        (Scope::Stream, Some(stream), _) => (
            stream.offline(),
            &stream.assignment.group,
            (ApiError::STREAM_OFFLINE_REASON, ApiError::STREAM_OFFLINE),
        ),
        (_, Some(stream), Some(consumer)) => (
            consumer.offline().or(stream.offline()),
            &consumer.assignment.group,
            (ApiError::CONSUMER_OFFLINE_REASON, ApiError::CONSUMER_OFFLINE),
        ),
        _ => {
            let missing = match stream {
                Some(_) => ApiError::CONSUMER_NOT_FOUND,
                None => ApiError::STREAM_NOT_FOUND,
            };
            // The meta leader may have applied an assignment that this member has yet to apply.
            let due = arrived + LEADER_WAIT;
            return match cluster_responder(groups, link, arrived) {
                Responder::This(_) => Responder::Refusal(missing),
                Responder::Other if !meta.is_current && due > groups.now => {
                    Responder::Unknown { due }
                }
                other => other,
            };
        }
    };
    // A server without a working disk acknowledges no meta record, but still serves from memory.
    let lacks_disk = |it: &PeerId| {
        matches!(groups.common.fitness.of(*it), Some(Unfit::HungDisk | Unfit::FailedDisk))
    };
    match offline {
        _ if meta.leading.is_none() => Responder::Other,
        Some(why) => Responder::Refusal(errors.0.with(&[("err", &why)])),
        None if group.storage == StorageType::Memory && group.peers.iter().any(lacks_disk) => {
            Responder::Other
        }
        None if meta.servers.all_offline(&group.peers) => Responder::Refusal(errors.1),
        None => Responder::Other,
    }
}

fn cluster_responder(groups: &Groups, link: &Link, arrived: Time) -> Responder {
    if let Some(meta) = groups.view.meta.as_ref() {
        return match meta.presence.members.contains(&groups.me) {
            true if meta.leading.is_some() => Responder::This(Some(meta.id)),
            true => follower_responder(groups, &meta.presence, arrived, None),
            false => Responder::Other,
        };
    }
    let leader = |name| groups.group_at(*link.configured.get(name)?)?.member.raft.leader();
    let streams = link.configured_streams().iter().enumerate();
    match streams.filter_map(|(index, stream)| Some((index, leader(&stream.name)?))).next() {
        Some((_, leader)) if leader != groups.me => Responder::Other,
        Some((0, _)) => Responder::This(None),
        // An earlier stream may have a leader that this node does not know.
        _ => match turn(groups, groups.peers.keys().copied(), arrived) {
            Some(due) => Responder::Unknown { due },
            None => Responder::This(None),
        },
    }
}
