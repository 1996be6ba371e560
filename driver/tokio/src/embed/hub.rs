//! The event loop's side of the handles: takes their calls, and returns the results.

use std::collections::BTreeMap;
use std::sync::Arc;

use jetwake::command::{Command, Leadership, RequestError, Success};
use jetwake::event::{Event, Request};
use jetwake::ids::{GroupId, PeerId, RequestId};
use jetwake::node::Node;
use jetwake::wire::ApiError;
use tokio::sync::{mpsc, oneshot, watch};

use super::exchange::{Exchange, Exchanges};
use super::host::{MachineCall, named};
use super::machines::Machines;
use super::network::OwnNetwork;
use super::{GroupHandle, GroupStatus, HandleError, Leader, StreamHandle};
use crate::client::META_GROUP;

/// Maximum calls that wait for the event loop, and maximum calls in one turn. Further callers wait.
/// The core limits the requests that it has taken.
const MAX_CALLS: usize = 4096;
/// Request IDs from here on are the handles'. Those of network clients are lower.
pub(crate) const FIRST_HANDLE_REQUEST: u64 = 1 << 62;

type Done<T> = oneshot::Sender<Result<T, HandleError>>;
/// Returns a server's name.
pub(super) type ServerName<'a> = &'a dyn Fn(PeerId) -> String;
/// A read-only query of the node, or the reason why there is none.
pub(super) type Inspection = Box<dyn FnOnce(Result<&Node, HandleError>) + Send>;

/// The name of a handle's group. Streams and state machines have separate names.
#[derive(Clone, Debug)]
pub(super) enum Target {
    /// A stream, a consumer or the meta group.
    Stream(Arc<str>),
    Machine(Arc<str>),
}

/// A call of a handle.
pub(crate) struct Call {
    pub(super) target: Target,
    pub(super) action: Action,
}

pub(super) enum Action {
    Request(Request, Done<Success>),
    WatchLeader(Done<watch::Receiver<Leader>>),
    Watch(Done<watch::Receiver<GroupStatus>>),
    Members(Done<Vec<String>>),
    Inspect(Inspection),
    /// Runs on the group's state machine, and then submits the request.
    Machine(MachineCall, Option<Request>),
    Exchange(Exchange),
}

/// The state machines of a node, and the calls in progress.
pub(crate) struct Hub {
    sender: mpsc::Sender<Call>,
    receiver: mpsc::Receiver<Call>,
    taken: Vec<Call>,
    requests: u64,
    pending: BTreeMap<RequestId, Done<Success>>,
    pub(crate) machines: Machines,
    pub(crate) network: Option<OwnNetwork>,
    leaders: BTreeMap<GroupId, (Leadership, watch::Sender<Leader>)>,
    statuses: BTreeMap<GroupId, watch::Sender<GroupStatus>>,
    exchanges: Exchanges,
}

impl Default for Hub {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(MAX_CALLS);
        Self {
            sender,
            receiver,
            taken: Vec::new(),
            requests: 0,
            pending: BTreeMap::new(),
            machines: Machines::default(),
            network: None,
            leaders: BTreeMap::new(),
            statuses: BTreeMap::new(),
            exchanges: Exchanges::default(),
        }
    }
}

impl Hub {
    pub(crate) fn stream(&self, name: &str) -> StreamHandle {
        StreamHandle(self.handle(name))
    }

    pub(super) fn handle(&self, name: &str) -> GroupHandle {
        GroupHandle { target: Target::Stream(name.into()), calls: self.sender.clone() }
    }

    /// Waits for a call, or for a state machine's thread. Cancel safe.
    pub(crate) async fn called(&mut self) {
        tokio::select! {
            biased;
            // The hub holds a sender, so the channel never closes.
            _ = self.receiver.recv_many(&mut self.taken, MAX_CALLS) => {}
            () = self.machines.noted() => {}
        }
    }

    /// Takes the waiting calls, and appends their events. `stream` finds a stream's group.
    pub(crate) fn take_calls(
        &mut self,
        node: &Node,
        stream: &dyn Fn(&str) -> Option<GroupId>,
        server: ServerName<'_>,
        events: &mut Vec<Event>,
    ) {
        while self.taken.len() < MAX_CALLS
            && let Ok(call) = self.receiver.try_recv()
        {
            self.taken.push(call);
        }
        self.machines.take_notes();
        self.exchanges.review(node);
        let mut calls = std::mem::take(&mut self.taken);
        for Call { target, action } in calls.drain(..) {
            let (name, group) = match &target {
                Target::Stream(name) => (name, stream(name)),
                Target::Machine(name) => (name, self.machines.group(name)),
            };
            // The node may have closed the group earlier in this turn.
            let Some(group) = group.filter(|group| node.applied(*group).is_some()) else {
                action.refuse(not_found(&target));
                continue;
            };
            self.requests += 1;
            let id = RequestId::new(FIRST_HANDLE_REQUEST + self.requests);
            if let Some(request) = self.begin(node, server, (id, name, group), action) {
                events.push(Event::Submit { id, group, request });
            }
        }
        self.taken = calls;
        events.append(&mut self.exchanges.events);
    }

    /// Answers a call, or returns the request that it waits for.
    fn begin(
        &mut self,
        node: &Node,
        server: ServerName<'_>,
        (id, name, group): (RequestId, &str, GroupId),
        action: Action,
    ) -> Option<Request> {
        // Sending fails only if the caller has stopped waiting.
        match action {
            Action::Request(request, done) => {
                self.pending.insert(id, done);
                return Some(request);
            }
            Action::Machine(call, request) => {
                return self.machines.call(group, id, call).then_some(request).flatten();
            }
            Action::Exchange(exchange) => {
                self.exchanges.begin((node, server), (name, group), exchange);
            }
            Action::Inspect(inspect) => inspect(Ok(node)),
            Action::Members(done) => {
                drop(done.send(Ok(sorted(node.status(group)?.members, server))))
            }
            Action::WatchLeader(done) => {
                let leadership = node.leadership(group)?;
                let (_, sender) = self.leaders.entry(group).or_insert_with(|| {
                    (leadership, watch::Sender::new(leader(leadership, server)))
                });
                let _ = done.send(Ok(sender.subscribe()));
            }
            Action::Watch(done) => {
                let status = status(node, &self.machines, group, server)?;
                let sender =
                    self.statuses.entry(group).or_insert_with(|| watch::Sender::new(status));
                let _ = done.send(Ok(sender.subscribe()));
            }
        }
        None
    }

    /// Performs a command for a state machine or a handle. Returns any other command.
    pub(crate) fn perform(&mut self, command: Command, server: ServerName<'_>) -> Option<Command> {
        let leader = match &command {
            Command::Outcome { outcome: Err(RequestError::NotLeader { leader }), .. } => {
                leader.map(server)
            }
            _ => None,
        };
        match command {
            Command::Outcome { id, outcome, .. } if self.pending.contains_key(&id) => {
                let outcome = outcome.map_err(|error| named(error, || leader));
                let _ = self.pending.remove(&id)?.send(outcome);
                None
            }
            Command::Client(command) => self.exchanges.perform(command).map(Command::Client),
            Command::Outcome { group, .. }
            | Command::Apply { group, .. }
            | Command::ApplySnapshot { group, .. }
            | Command::ApplySnapshotPart { group, .. }
            | Command::Checkpoint { group, .. } => self.machines.perform(group, command, leader),
            other => Some(other),
        }
    }

    /// Passes changes to the watchers, and those of leadership to the calls of consumers.
    pub(crate) fn update_watchers(&mut self, node: &Node, server: ServerName<'_>) {
        self.exchanges.review(node);
        self.leaders.retain(|group, (sent, sender)| {
            let Some(leadership) = node.leadership(*group) else { return false };
            if std::mem::replace(sent, leadership) != leadership {
                sender.send_replace(leader(leadership, server));
            }
            !sender.is_closed()
        });
        self.statuses.retain(|group, sender| {
            let Some(status) = status(node, &self.machines, *group, server) else { return false };
            sender.send_if_modified(|sent| std::mem::replace(sent, status) != *sent);
            !sender.is_closed()
        });
    }
}

impl Action {
    fn refuse(self, error: HandleError) {
        match self {
            Self::Request(_, done) => drop(done.send(Err(error))),
            Self::WatchLeader(done) => drop(done.send(Err(error))),
            Self::Watch(done) => drop(done.send(Err(error))),
            Self::Members(done) => drop(done.send(Err(error))),
            Self::Inspect(inspect) => inspect(Err(error)),
            Self::Exchange(exchange) => drop(exchange.replies.send(Err(error))),
            Self::Machine(call, _) => call(Err(error)),
        }
    }
}

/// The error for a name that has no group on this node.
fn not_found(target: &Target) -> HandleError {
    match target {
        Target::Machine(name) => {
            HandleError::not_found(format!("this server has no replica of {name}"))
        }
        Target::Stream(name) if **name == *META_GROUP => {
            HandleError::bad_request("this server runs without jetstream")
        }
        Target::Stream(name) if name.contains('.') => {
            HandleError::Refused(ApiError::CONSUMER_NOT_FOUND)
        }
        Target::Stream(_) => HandleError::Refused(ApiError::STREAM_NOT_FOUND),
    }
}

fn leader(leadership: Leadership, server: ServerName<'_>) -> Leader {
    let Leadership { term, leader, takes_proposals, .. } = leadership;
    Leader { name: leader.map(server), term, takes_proposals }
}

fn sorted(peers: Vec<PeerId>, server: ServerName<'_>) -> Vec<String> {
    let mut names: Vec<_> = peers.into_iter().map(server).collect();
    names.sort();
    names
}

fn status(
    node: &Node,
    machines: &Machines,
    group: GroupId,
    server: ServerName<'_>,
) -> Option<GroupStatus> {
    let status = node.status(group)?;
    Some(GroupStatus {
        role: status.role,
        leader: leader(node.leadership(group)?, server),
        members: sorted(status.members, server),
        learners: sorted(status.learners, server),
        commit: status.commit,
        applied: status.machine_applied,
        recovery: status.repair,
        failure: machines.failure(group).cloned().or(status.aside),
    })
}
