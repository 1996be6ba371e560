//! The handles through which a program uses the groups of its own node.

use std::ops::Deref;

use bytes::Bytes;
use jetwake::command::{Message, Role, Success};
use jetwake::event::{Query, Request, Routed};
use jetwake::ids::{ByteCount, Index, PeerId, Sequence, Term};
use jetwake::node::Node;
use jetwake::wire::ApiError;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot, watch};

use super::hub::{Action, Call, Target};

/// The reason why a call did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum HandleError {
    /// This node does not lead the group, or does not take proposals yet. For a call that any replica
    /// takes, it reached no leader in time. The call had no effect, so it is safe to repeat it.
    #[error("not the leader; the leader is {}", .leader.as_deref().unwrap_or("not known"))]
    NotLeader {
        /// The name of the other server that leads the group, if known.
        leader: Option<String>,
    },
    /// The call may or may not take effect: the leader lost its leadership, or the node stopped,
    /// while it was in progress. Repeat it only if it is idempotent.
    #[error("the outcome is unknown: the request may still take effect")]
    Unknown,
    /// The group refused the call, or this node has no such group. The call had no effect.
    #[error("the request was refused: {0}")]
    Refused(ApiError),
    /// The node had stopped before the call, which had no effect.
    #[error("the node has stopped")]
    Stopped,
    /// This replica's state machine has failed, for this reason. The call had no effect.
    #[error("the state machine has failed: {0}")]
    Failed(String),
    /// The group has no replica on this server. The call had no effect.
    #[error("no replica on this server; the group is on {}", .servers.join(", "))]
    NoReplica {
        /// The names of the servers that have one.
        servers: Vec<String>,
    },
    /// The session was evicted, or has sent a later entry. The entry may have been applied earlier.
    #[error("the session has expired")]
    SessionExpired,
}

impl HandleError {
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
/// Every call can fail with a [`HandleError`].
#[derive(Clone, Debug)]
pub struct GroupHandle {
    pub(super) target: Target,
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
    /// succeeds if the server is a member already.
    pub async fn promote(&self, server: &str) -> Result<(), HandleError> {
        self.routed(Routed::AddMember(PeerId::from_name(server))).await
    }

    /// Returns the server names of the members, as this replica knows them.
    pub async fn members(&self) -> Result<Vec<String>, HandleError> {
        self.call(Action::Members).await
    }

    /// Adds a member, and returns once the change is committed. Leader only.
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

    /// Sends any request of the core to the group, such as a purge or [`Request::Info`].
    pub async fn request(&self, request: Request) -> Result<Success, HandleError> {
        self.call(|done| Action::Request(request, done)).await
    }

    pub(super) async fn routed(&self, request: Routed) -> Result<(), HandleError> {
        self.request(Request::Routed(request)).await.map(drop)
    }

    pub(super) async fn inspect<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Node) -> T + Send + 'static,
    ) -> Result<T, HandleError> {
        self.call(|done| Action::Inspect(Box::new(|node| drop(done.send(node.map(look)))))).await
    }

    pub(super) async fn call<T>(
        &self,
        action: impl FnOnce(oneshot::Sender<Result<T, HandleError>>) -> Action,
    ) -> Result<T, HandleError> {
        let room = self.calls.reserve().await.map_err(|_| HandleError::Stopped)?;
        let (done, result) = oneshot::channel();
        room.send(Call { target: self.target.clone(), action: action(done) });
        result.await.unwrap_or(Err(HandleError::Unknown))
    }

    pub(super) async fn send(&self, action: Action) -> Result<(), HandleError> {
        let call = Call { target: self.target.clone(), action };
        self.calls.send(call).await.map_err(|_| HandleError::Stopped)
    }

    /// The handle of another group of the same node.
    pub(super) fn sibling(&self, name: &str) -> Self {
        Self { target: Target::Stream(name.into()), calls: self.calls.clone() }
    }
}

/// This node's replica of a stream, from [`Server::stream`](crate::server::Server::stream).
///
/// Every call can fail with a [`HandleError`]. A read returns at most
/// [`Limits::load`](jetwake::Limits::load) bytes, but always one message if there is one.
#[derive(Clone, Debug)]
pub struct StreamHandle(pub(super) GroupHandle);

/// The core lowers this to its own limit.
const ANY_BYTES: ByteCount = ByteCount::new(u64::MAX);

impl StreamHandle {
    /// Stores a message, and returns once a quorum has it on disk. Leader only.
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
    /// acknowledged before this call. Leader only.
    pub async fn read(&self, first: u64, max_messages: usize) -> Result<Vec<Message>, HandleError> {
        let query = Query::Messages { first: Sequence::new(first), max_messages, bytes: ANY_BYTES };
        self.messages(Request::Linearizable(query)).await
    }

    /// Like [`read`](Self::read), but from this replica, which may lag behind the leader.
    pub async fn read_local(
        &self,
        first: u64,
        max_messages: usize,
    ) -> Result<Vec<Message>, HandleError> {
        let first = Sequence::new(first);
        self.messages(Request::Read { first, most: max_messages, bytes: ANY_BYTES }).await
    }

    /// Reads the newest message whose subject matches `filter`. It sees every message that was
    /// acknowledged before this call. Leader only.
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
