//! The handles through which a program uses the groups of its cluster.

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use jetwake::command::{Message, Relayed, Role, Success};
use jetwake::event::{Address, Query, Request, Routed, Task};
use jetwake::ids::{ByteCount, Index, PeerId, Sequence, Term};
use jetwake::node::Node;
use jetwake::wire::ApiError;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot, watch};

use super::hub::{Action, Call, Remote};
use super::waiters::Value;

/// The reason why a call did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum HandleError {
    /// This node does not lead the group, or does not take proposals yet. For a call that any server
    /// takes, it reached no leader in time. The call had no effect, so it is safe to repeat it.
    #[error("not the leader; the leader is {}", .leader.as_deref().unwrap_or("not known"))]
    NotLeader {
        /// The name of the other server that leads the group, if known.
        leader: Option<String>,
    },
    /// The call may or may not take effect: the leader lost its leadership, the time ended, or
    /// the node or its state machine stopped while it was in progress.
    /// Repeat it only if it is idempotent.
    #[error("the outcome is unknown: the request may still take effect")]
    Unknown,
    /// The group refused the call, or there is no such group. The call had no effect.
    #[error("the request was refused: {0}")]
    Refused(ApiError),
    /// The node had stopped before the call, which had no effect.
    #[error("the node has stopped")]
    Stopped,
    /// This replica's state machine has failed, for this reason. The call had no effect.
    #[error("the state machine has failed: {0}")]
    Failed(String),
    /// The call needs a replica on this server, and there is none. The call had no effect.
    #[error("no replica on this server; the group is on {}", .servers.join(", "))]
    NoReplica {
        /// The names of the servers that have one.
        servers: Vec<String>,
    },
    /// The session was evicted, or has sent a later entry. The entry may have been applied earlier.
    #[error("the session has expired")]
    SessionExpired,
    /// This replica's state machine did not get to a read in time. The call had no effect.
    #[error("the state machine does not respond")]
    Stalled,
    /// The call took effect, wholly or in part, and then failed for this reason.
    #[error("the request took effect, but did not complete: {0}")]
    Incomplete(String),
}

impl HandleError {
    /// The error of a call whose earlier step has taken effect.
    pub(super) fn after_commit(self) -> Self {
        match self {
            Self::NotLeader { .. } | Self::Unknown | Self::Stopped => Self::Unknown,
            Self::Incomplete(_) => self,
            other => Self::Incomplete(other.to_string()),
        }
    }

    pub(super) fn bad_request(why: impl Into<String>) -> Self {
        Self::Refused(ApiError { description: why.into().into(), ..ApiError::BAD_REQUEST })
    }

    pub(super) fn not_found(why: impl Into<String>) -> Self {
        Self::Refused(ApiError { description: why.into().into(), ..ApiError::STREAM_NOT_FOUND })
    }
}

/// A node's view of who leads a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The leader's server name, if known. It may be this server's.
    pub name: Option<String>,
    /// The current term.
    pub term: Term,
    /// Whether this node leads, and takes proposals and linearizable reads.
    pub takes_proposals: bool,
}

/// A replica's view of its group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The role; `None` while the replica starts, and after it has halted. A learner is a follower.
    pub role: Option<Role>,
    /// The leader and the term.
    pub leader: Leader,
    /// The names of the voting members, sorted.
    pub members: Vec<String>,
    /// The names of the learners, sorted. Only the leader knows them.
    pub learners: Vec<String>,
    /// The last record that is known to be committed.
    pub commit: Index,
    /// The last record that this replica's state contains.
    pub applied: Index,
    /// Whether the replica is a member or learner whose state machine has neither failed nor fallen behind.
    pub keeps_up: bool,
    /// What the replica waits for, if its disk is new or has lost data. Until then it neither votes nor
    /// counts towards a quorum.
    pub recovery: Option<String>,
    /// The reason why this replica applies nothing more until its node restarts.
    pub failure: Option<String>,
}

/// A message that a quorum has on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ack {
    /// The message's sequence.
    pub sequence: Sequence,
    /// Whether the stream already had a message with the same `Nats-Msg-Id`, at `sequence`.
    pub duplicate: bool,
}

/// The leadership and members of a group. All other handles dereference to it.
///
/// A handle names its group, and follows it through moves. The calls for the status and the members need
/// a replica on this server.
///
/// Every call can fail with a [`HandleError`]. Unless it says otherwise, it ends within the timer
/// `lost_quorum` and one heartbeat, once the server runs.
#[derive(Clone, Debug)]
pub struct GroupHandle {
    pub(super) to: Arc<Address>,
    pub(super) calls: mpsc::Sender<Call>,
}

impl GroupHandle {
    /// Returns a receiver that sees each change of the group's leadership, until the node stops or
    /// closes the group.
    pub async fn watch_leader(&self) -> Result<watch::Receiver<Leader>, HandleError> {
        self.call(Action::WatchLeader).await
    }

    /// Like [`watch_leader`](Self::watch_leader), for the whole status. Each watched group costs the
    /// event loop some time in every turn, until its receivers are dropped.
    pub async fn watch(&self) -> Result<watch::Receiver<GroupStatus>, HandleError> {
        self.call(Action::Watch).await
    }

    /// Makes this server a learner of a state machine from the [`Builder`](super::Builder), whenever it
    /// is not a member. A learner takes proposals and reads, but does not vote or count towards a quorum.
    /// Call it after each start.
    pub async fn learn(&self) -> Result<(), HandleError> {
        self.request(Request::Learn).await.map(drop)
    }

    /// Makes a learner a voting member once it has caught up. Any replica takes the call, and it
    /// succeeds if the server is a member already. On the leader, it lasts as long as the catchup.
    pub async fn promote(&self, server: &str) -> Result<(), HandleError> {
        self.routed(Routed::AddMember(PeerId::from_name(server))).await
    }

    /// Returns the server names of the members, as this replica knows them.
    pub async fn members(&self) -> Result<Vec<String>, HandleError> {
        self.call(Action::Members).await
    }

    /// Adds a member, and returns once it has caught up and the change is committed. Leader only.
    ///
    /// The server must be running, and be a peer of the members: see
    /// [`ClusterHandle`](super::ClusterHandle) or [`Reloader`](crate::server::Reloader).
    pub async fn add_member(&self, server: &str) -> Result<(), HandleError> {
        self.request(Request::AddPeer { peer: PeerId::from_name(server) }).await.map(drop)
    }

    /// Removes a member, even one that is down, and returns once the change is committed.
    pub async fn remove_member(&self, server: &str) -> Result<(), HandleError> {
        self.request(Request::RemovePeer { peer: PeerId::from_name(server) }).await.map(drop)
    }

    /// Transfers the leadership to the server `to`, or to any current member. Leader only.
    pub async fn step_down(&self, to: Option<&str>) -> Result<(), HandleError> {
        self.request(Request::StepDown { to: to.map(PeerId::from_name) }).await.map(drop)
    }

    /// Sends any request of the core to the group, such as a purge or [`Request::Info`]. A
    /// [`Request::Snapshot`] lasts as long as the snapshot does.
    pub async fn request(&self, request: Request) -> Result<Success, HandleError> {
        match self.call(Action::Request(request.into())).await? {
            Remote(Relayed::Done(success)) => Ok(success),
            _ => Err(HandleError::Unknown),
        }
    }

    pub(super) async fn relay(&self, task: Task) -> Result<Relayed, HandleError> {
        self.call(Action::Relay(task.into())).await.map(|Remote(result)| result)
    }

    /// Changes the meta group, and then waits until this server knows of the change. Otherwise its next
    /// call could reach a group that the change has deleted.
    pub(super) async fn change(&self, request: Request) -> Result<(), HandleError> {
        self.request(request).await?;
        self.routed(Routed::Barrier).await.map_err(HandleError::after_commit)
    }

    pub(super) async fn routed(&self, request: Routed) -> Result<(), HandleError> {
        self.request(Request::Routed(request)).await.map(drop)
    }

    pub(super) async fn inspect<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Node) -> T + Send + 'static,
    ) -> Result<T, HandleError> {
        self.call(Action::Inspect(Box::new(|node| Box::new(look(node))))).await
    }

    pub(super) async fn call<T: 'static>(&self, action: Action) -> Result<T, HandleError> {
        self.send(action).await?.1.downcast().map(|it| *it).map_err(|_| HandleError::Unknown)
    }

    pub(super) async fn send(&self, action: Action) -> Result<(Index, Value), HandleError> {
        let (done, result) = oneshot::channel();
        if let Err(full) = self.calls.try_send(Call { to: Arc::clone(&self.to), action, done }) {
            // The box keeps the usual call's future small.
            Box::pin(self.calls.send(full.into_inner())).await.map_err(|_| HandleError::Stopped)?;
        }
        result.await.unwrap_or(Err(HandleError::Unknown))
    }

    /// The handle of another group, on the same server.
    pub(super) fn sibling(&self, to: Address) -> Self {
        Self { to: to.into(), calls: self.calls.clone() }
    }
}

/// A stream, from [`Server::stream`](crate::server::Server::stream). Any server takes its calls.
///
/// Every call can fail with a [`HandleError`]. A read returns at most
/// [`Limits::load`](jetwake::Limits::load) bytes, but always one message if there is one.
#[derive(Clone, Debug)]
pub struct StreamHandle(pub(super) GroupHandle);

/// The core lowers this to its own limit.
const ANY_BYTES: ByteCount = ByteCount::new(u64::MAX);

impl StreamHandle {
    /// Stores a message, and returns once a quorum has it on disk.
    pub async fn publish(
        &self,
        subject: impl Into<Bytes>,
        payload: impl Into<Bytes>,
    ) -> Result<Ack, HandleError> {
        self.publish_with_header(subject, Bytes::new(), payload).await
    }

    /// Like [`publish`](Self::publish), with a NATS header block such as
    /// `NATS/1.0\r\nNats-Msg-Id: 7\r\n\r\n`. A message that waits for the end of its atomic batch
    /// has the sequence zero.
    pub async fn publish_with_header(
        &self,
        subject: impl Into<Bytes>,
        header: impl Into<Bytes>,
        payload: impl Into<Bytes>,
    ) -> Result<Ack, HandleError> {
        let (subject, header, payload) = (subject.into(), header.into(), payload.into());
        Ok(match self.request(Request::Publish { subject, header, payload }).await? {
            Success::Stored { sequence, duplicate, .. } => Ack { sequence, duplicate },
            _ => Ack { sequence: Sequence::ZERO, duplicate: false },
        })
    }

    /// Reads up to `max_messages` from the sequence `first` on. It sees every message that was
    /// acknowledged before this call.
    pub async fn read(&self, first: u64, max_messages: usize) -> Result<Vec<Message>, HandleError> {
        let query = Query::Messages { first: Sequence::new(first), max_messages, bytes: ANY_BYTES };
        self.messages(Request::Linearizable(query)).await
    }

    /// Like [`read`](Self::read), but from this server's replica if it has one, which may lag.
    pub async fn read_local(
        &self,
        first: u64,
        max_messages: usize,
    ) -> Result<Vec<Message>, HandleError> {
        let first = Sequence::new(first);
        self.messages(Request::Read { first, max_messages, bytes: ANY_BYTES }).await
    }

    /// Reads the newest message whose subject matches `filter`. It sees every message that was
    /// acknowledged before this call.
    pub async fn last(&self, filter: impl Into<Bytes>) -> Result<Option<Message>, HandleError> {
        let request = Request::Linearizable(Query::Last { filter: filter.into() });
        Ok(self.messages(request).await?.pop())
    }

    async fn messages(&self, request: Request) -> Result<Vec<Message>, HandleError> {
        match self.request(request).await? {
            Success::Messages { messages, .. } => Ok(messages),
            _ => Err(HandleError::Unknown),
        }
    }
}

impl Deref for StreamHandle {
    type Target = GroupHandle;

    fn deref(&self) -> &GroupHandle {
        &self.0
    }
}
