//! The messages between a node's coordinator and its shards, which share no mutable state. The
//! [pool](crate::pool) makes several shards appear to the coordinator as one.
//!
//! Messages arrive once and in order. The commands that a part has issued before a message reach the
//! driver before those that the message causes. These rules rely on that:
//!
//! * A group opens after the meta record that assigns it, and is erased before that record is compacted.
//! * A pulse reports a deletion only once the shard has [confirmed](ToShard::Confirm) it.
//! * A passed barrier, or the answer to a read, follows the assignments that it covers.
//!
//! The node delivers all messages before its driver has polled the last command, which bounds their number.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use serde_json::Value;

use crate::cluster::assignments::delta::Delta;
use crate::cluster::assignments::{Change, StreamKey};
use crate::cluster::committed::{Committed, Served};
use crate::cluster::headroom::Headroom;
use crate::cluster::meta::Changes;
use crate::cluster::servers::{Resources, Servers};
use crate::event::Request;
use crate::ids::{GroupId, GroupName, Index, PeerId, RequestId, Term};
use crate::internal::cluster_facts::ClusterFacts;
use crate::internal::contacts::Contacts;
use crate::internal::fitness::Fitness;
use crate::internal::response::Response;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::options::{ConfiguredStream, ServerOptions};
use crate::raft::Members;
use crate::subject::Subject;
use crate::time::{Duration, Time, WallClock};
use crate::wire::control::recovery::StuckList;
use crate::wire::control::{ClientMessage, Control, RecoveryMessage, SleepChange, Usage};
use crate::wire::{ApiError, ClientInfo, ConsumerConfig, GoTime, StreamConfig};

#[derive(Debug)]
pub(crate) enum ToShard {
    /// The next [`Cluster`](Self::Cluster) completes it.
    Assignments(Box<Reassignment>),
    /// A change that a NATS client may wait for.
    Committed(Box<Committed>),
    Cluster(Box<ClusterView>),
    Liveness(Box<Liveness>),
    /// The server's clock has stepped, or its comparison with the peers' has a new result.
    WallClock(WallClock),
    /// No predecessor of the stream with this group serves any more.
    Release(String),
    /// The first subscription to a subject began, or the last ended, in the account with this number.
    /// The pool sends it, once the shared index shows that.
    Interest(usize, Bytes),
    /// The meta group's replica was set aside. The removal of all its streams follows.
    MetaReplaced,
    /// Asks for [`ToCoordinator::Confirmed`].
    Confirm {
        is_isolated: bool,
    },
    /// Asks for [`ToCoordinator::Measured`].
    Measure,
    /// Asks for [`ToCoordinator::Found`].
    Inquire(Box<ChangeInquiry>),
    /// Has the shard add its groups, for [`ToCoordinator::Surveyed`].
    Survey(Box<Listing>),
    /// An operator's consent to a listing, which may have included the meta group.
    Rescue {
        ticket: u64,
        choice: Choice,
        includes_meta: bool,
    },
    /// A peer's message about the recovery of one group.
    Recovery(PeerId, Box<RecoveryMessage>),
    /// This account's barrier is passed.
    Passed(String),
    /// The response to a [`ToCoordinator::Request`].
    Response(RequestId, Box<Response>),
    RestoreRefused(Box<RestoreChange>, ApiError),
    /// An advisory for operators.
    Advisory {
        subject: &'static str,
        kind: &'static str,
        fields: Value,
    },
    Published(Box<PeerMessage>),
    Sibling(Box<ToSibling>),
}

/// A message from one shard to another.
#[derive(Clone, Debug)]
pub(crate) enum ToSibling {
    /// A control message. The recipient tolerates a delay, as it does for a peer's.
    Control(Control),
    /// A client's API request about one of the recipient's streams. Those for the meta group keep their order.
    Api { account: usize, message: ClientMessage, is_for_meta: bool },
    /// For the home shard, an addition to an account's usage. Its numbers wrap around.
    Usage { account: usize, added: Usage },
}

#[derive(Debug)]
pub(crate) enum ToCoordinator {
    /// The shard has acted on all earlier messages.
    Confirmed(ShardStatus),
    /// What the shard's streams have stored or reserved, and what the memory budget has room for.
    Measured(Resources, Option<Headroom>),
    Found(Findings),
    Surveyed(Box<Listing>),
    Request(Box<MetaRequest>),
    Restore(Box<RestoreChange>),
    /// An entry for the meta leader. The shard repeats it until it sees the effect.
    Propose(Bytes),
    /// This account must learn of all consumers that exist now.
    Barrier(String),
    /// The stream that was created at this time cannot run here, for this reason.
    Stop(StreamKey, GoTime, String),
    /// Asks for an unchanged assignment again, because its replica was set aside.
    Repeat(Change),
    /// A client has asked the meta leader to step down.
    StepDown(Option<PeerId>),
    /// This peer has the connection for clients that this node lacks.
    HandOver(PeerId),
    /// No further request will arrive for the meta leader, whose leadership is about to end.
    Held,
    /// The server's limits have changed.
    Limit(Box<crate::options::ServerLimits>),
    /// The peers without such a connection.
    Disconnected(Vec<PeerId>),
    ServeClients(Vec<ConfiguredStream>),
    ServeAccounts(Box<Served>),
    Capacity(ServerOptions),
    ClusterName(String),
    /// The servers that the driver has named, and the members of the shard's groups.
    ServersNamed(Vec<String>),
    /// See [`Contacts::news`].
    Contacts(Vec<(PeerId, Option<SleepChange>)>),
    /// This [absent](PeerNews::absent) peer is in none of the shard's groups.
    Forget(PeerId),
    DiskFailed,
    Published(Box<PeerMessage>),
}

/// A message from another node, or from the other part of this one.
#[derive(Clone, Debug)]
pub(crate) struct PeerMessage {
    pub(crate) from: Option<PeerId>,
    pub(crate) subject: Subject,
    pub(crate) reply: Option<Subject>,
    pub(crate) payload: Bytes,
}

impl PeerMessage {
    pub(crate) fn own(
        me: PeerId,
        (subject, reply, payload): (Subject, Option<Subject>, Bytes),
    ) -> Self {
        Self { from: Some(me), subject, reply, payload }
    }
}

/// A batch of changes to the assignments.
#[derive(Clone, Debug)]
pub(crate) struct Reassignment {
    pub(crate) changes: Changes,
    /// One for each change.
    pub(crate) deltas: Vec<Delta>,
    pub(crate) openings: Openings,
}

/// What the meta log says about the groups that a batch may open or close, by their names.
#[derive(Clone, Debug, Default)]
pub(crate) struct Openings {
    /// The initial members of those that are new to this server's disk.
    pub(crate) founders: SortedMap<String, Option<Vec<PeerId>>>,
    /// Those that must not serve before their [`ToShard::Release`].
    pub(crate) held: SortedSet<String>,
    pub(crate) late: Option<LateDeletions>,
}

/// The groups that a batch deletes on a server that was cut off.
#[derive(Clone, Debug)]
pub(crate) struct LateDeletions {
    pub(crate) groups: SortedSet<String>,
    /// The last time at which the server is known to have lacked no deletion.
    pub(crate) informed: Time,
}

/// What the coordinator knows about the cluster, after each step of the meta group.
#[derive(Clone, Debug)]
pub(crate) struct ClusterView {
    pub(crate) peers: BTreeMap<PeerId, String>,
    pub(crate) facts: ClusterFacts,
    pub(crate) meta: Option<MetaStatus>,
}

/// This server's replica of the meta group.
#[derive(Clone, Debug)]
pub(crate) struct MetaStatus {
    pub(crate) id: GroupId,
    pub(crate) name: GroupName,
    pub(crate) presence: Presence,
    pub(crate) others: Arc<[PeerId]>,
    pub(crate) servers: Servers,
    /// The term in which it leads, and takes requests.
    pub(crate) leading: Option<Term>,
    /// Whether that leadership is about to end.
    pub(crate) has_succession: bool,
    pub(crate) applied: Index,
    pub(crate) commit: Index,
    pub(crate) is_current: bool,
    pub(crate) is_healthy: bool,
    pub(crate) is_alone: bool,
    pub(crate) is_self_managed: bool,
    pub(crate) changes_members: bool,
    pub(crate) was_impaired: bool,
    /// Whether this server has been a member, and is none now.
    pub(crate) has_left: bool,
}

/// What decides whether a replica responds to a request that all members receive.
#[derive(Clone, Debug)]
pub(crate) struct Presence {
    pub(crate) members: Members,
    pub(crate) leader: Option<PeerId>,
    /// When the group was opened here, unless it is still opening.
    pub(crate) opened: Option<Time>,
    pub(crate) had_leader: bool,
}

/// The state after a tick or a pulse.
#[derive(Clone, Debug)]
pub(crate) struct Liveness {
    pub(crate) contacts: Contacts,
    pub(crate) fitness: Fitness,
    pub(crate) fence: Fence,
    pub(crate) news: PeerNews,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct PeerNews {
    /// The peers whose pairing began or ended.
    pub(crate) changed: Vec<PeerId>,
    /// The leaders to suspect, unless a group had contact within this time.
    pub(crate) suspects: Vec<(PeerId, Duration)>,
    /// The peers to forget unless they share a group.
    pub(crate) absent: Vec<PeerId>,
    /// The peers for whose clocks there is a new estimate.
    pub(crate) clocks: Vec<PeerId>,
    pub(crate) sleep: Vec<(PeerId, SleepChange)>,
    /// Whether an unfit server should transfer further leaderships.
    pub(crate) hands_over: bool,
}

/// The times from which streams must refuse requests, because they may have successors. They pass
/// without a further message. `None` stands for never.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Fence {
    /// The end of the server's lease. It is the earliest of the three.
    pub(crate) linearizable: Option<Time>,
    pub(crate) in_memory: Option<Time>,
    pub(crate) in_files: Option<Time>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ShardStatus {
    pub(crate) groups: usize,
    pub(crate) has_streams: bool,
    /// Whether the server is isolated, and that cuts a group off from other members.
    pub(crate) is_cut_off: bool,
    /// A bit for each account without a connection.
    pub(crate) disconnected: u64,
    /// The number of the last rollback, if all replicas have stored their response to it.
    pub(crate) reviewed: u64,
}

/// A request to the meta group, an API request, or a rescue.
#[derive(Debug)]
pub(crate) struct MetaRequest {
    pub(crate) id: RequestId,
    pub(crate) group: GroupId,
    pub(crate) request: Request,
    /// The reply subject of a NATS client that the assigned group responds to, or empty.
    pub(crate) reply: String,
}

/// A stream or consumer that the meta leader is about to change.
#[derive(Debug)]
pub(crate) struct ChangeInquiry {
    pub(crate) stream: StreamKey,
    pub(crate) consumer: Option<String>,
    /// Empty unless it is a push consumer that exists, or whose creation is in flight.
    pub(crate) deliver_subject: String,
    /// The subject of its info requests, if the change lowers its number of replicas.
    pub(crate) shrinks: Option<Subject>,
    /// The subject of the stream's info requests, if a new watch must know its end.
    pub(crate) needs_end: Option<Subject>,
}

#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// Whether the deliver subject has a subscriber.
    pub(crate) is_bound: bool,
    /// The leader that the change should keep.
    pub(crate) leader: Option<PeerId>,
    /// A sequence that the stream has reached, if that is needed.
    pub(crate) end: Option<crate::ids::Sequence>,
    /// The subject on which to ask for those, because no replica here knows them for certain.
    pub(crate) ask: Option<Subject>,
}

/// This server's response to a survey of stuck groups.
#[derive(Debug)]
pub(crate) struct Listing {
    pub(crate) to: PeerId,
    pub(crate) nonce: u64,
    pub(crate) ticket: u64,
    /// The name in the operator's request.
    pub(crate) only: Option<String>,
    pub(crate) list: StuckList,
}

/// A change of the assignments for the restore with this id.
#[derive(Debug)]
pub(crate) struct RestoreChange {
    pub(crate) client: Option<ClientInfo>,
    pub(crate) stream: StreamKey,
    pub(crate) id: String,
    pub(crate) step: RestoreStep,
}

#[derive(Debug)]
pub(crate) enum RestoreStep {
    /// Creates the stream with the restore's mark.
    Begin { config: Box<StreamConfig>, reply: String },
    /// Creates a consumer unless it exists. The leader is the stream's.
    Consumer { config: Box<ConsumerConfig>, leader: PeerId },
    /// Removes the mark.
    Finish,
    /// Removes the stream.
    Cancel,
}

/// The replicas from which an operator continues the groups of a [`Listing`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Choice {
    /// The best survivors, and the histories that serve.
    Listed,
    ThisServer,
    /// The histories that serve on another server.
    ServingOn(PeerId),
}
