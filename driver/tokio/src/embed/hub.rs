//! The event loop's side of the handles: takes their calls, runs the state machines, and returns
//! the results.

use std::any::Any;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;

use jetwake::command::{Command, Leadership, RequestError, Success};
use jetwake::event::{Event, Request};
use jetwake::ids::{GroupId, PeerId, RequestId};
use jetwake::machine::{Adapter, Reply, StateMachine};
use jetwake::node::Node;
use jetwake::wire::ApiError;
use tokio::sync::{mpsc, oneshot, watch};

use super::exchange::{Exchange, Exchanges};
use super::{GroupHandle, HandleError, Leader, MachineHandle, StreamHandle};
use crate::LOG;
use crate::client::META_GROUP;

/// Maximum calls that wait for the event loop, and maximum calls in one turn. Further callers wait.
/// The core limits the requests that it has taken.
const MAX_CALLS: usize = 4096;
/// Request IDs from here on are the handles'. Those of network clients are lower.
pub(crate) const FIRST_HANDLE_REQUEST: u64 = 1 << 62;

type Done<T> = oneshot::Sender<Result<T, HandleError>>;
/// Returns a server's name.
pub(super) type ServerName<'a> = &'a dyn Fn(PeerId) -> String;

type MachineCall = Box<dyn FnOnce(&mut dyn Any, RequestId) -> Option<Request> + Send>;

/// A call of a handle.
pub(crate) struct Call {
    pub(super) group: Arc<str>,
    pub(super) action: Action,
}

pub(super) enum Action {
    Request(Request, Done<Success>),
    Watch(Done<watch::Receiver<Leader>>),
    Members(Done<Vec<String>>),
    /// Runs on the group's [`Host`], and may return a request to submit with the ID.
    Machine(MachineCall),
    Exchange(Exchange),
}

/// The state machines of a node, and the calls in progress.
pub(crate) struct Hub {
    sender: mpsc::Sender<Call>,
    receiver: mpsc::Receiver<Call>,
    taken: Vec<Call>,
    requests: u64,
    pending: BTreeMap<RequestId, Done<Success>>,
    machine_groups: BTreeMap<Arc<str>, GroupId>,
    machines: BTreeMap<GroupId, Box<dyn AnyHost>>,
    watched: BTreeMap<GroupId, (Leadership, watch::Sender<Leader>)>,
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
            machine_groups: BTreeMap::new(),
            machines: BTreeMap::new(),
            watched: BTreeMap::new(),
            exchanges: Exchanges::default(),
        }
    }
}

impl Hub {
    pub(super) fn host<M>(&mut self, name: &str, adapter: Adapter<M>) -> MachineHandle<M>
    where
        M: StateMachine<Output: Send> + Send + 'static,
    {
        let group = self.handle(name);
        let name = Arc::clone(&group.name);
        self.machine_groups.insert(Arc::clone(&name), adapter.group());
        let host = Host { name, adapter, pending: BTreeMap::new(), failure_logged: false };
        self.machines.insert(host.adapter.group(), Box::new(host));
        MachineHandle { group, machine: PhantomData }
    }

    pub(crate) fn stream(&self, name: &str) -> StreamHandle {
        StreamHandle(self.handle(name))
    }

    pub(super) fn handle(&self, name: &str) -> GroupHandle {
        GroupHandle { name: name.into(), calls: self.sender.clone() }
    }

    /// Waits for a call. Cancel safe.
    pub(crate) async fn called(&mut self) {
        // The hub holds a sender, so the channel never closes.
        self.receiver.recv_many(&mut self.taken, MAX_CALLS).await;
    }

    /// Takes the waiting calls, and returns their events. `stream` finds a stream's group.
    pub(crate) fn take_calls(
        &mut self,
        node: &Node,
        stream: &dyn Fn(&str) -> Option<GroupId>,
        server: ServerName<'_>,
    ) -> Vec<Event> {
        while self.taken.len() < MAX_CALLS
            && let Ok(call) = self.receiver.try_recv()
        {
            self.taken.push(call);
        }
        self.exchanges.review(node);
        let calls = std::mem::take(&mut self.taken).into_iter();
        let events = calls.filter_map(|Call { group: name, action }| {
            let Some(group) = self.machine_groups.get(&name).copied().or_else(|| stream(&name))
            else {
                action.refuse(not_found(&name));
                return None;
            };
            self.requests += 1;
            let id = RequestId::new(FIRST_HANDLE_REQUEST + self.requests);
            let request = self.begin(node, server, (id, &name, group), action)?;
            Some(Event::Submit { id, group, request })
        });
        let mut events: Vec<_> = events.collect();
        events.append(&mut self.exchanges.events);
        events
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
            Action::Machine(run) => return run(&mut **self.machines.get_mut(&group)?, id),
            Action::Exchange(exchange) => {
                self.exchanges.begin((node, server), (name, group), exchange);
            }
            Action::Members(done) => {
                let members = node.status(group)?.members;
                let mut names: Vec<_> = members.into_iter().map(server).collect();
                names.sort();
                let _ = done.send(Ok(names));
            }
            Action::Watch(done) => {
                let leadership = node.leadership(group)?;
                let (_, sender) = self.watched.entry(group).or_insert_with(|| {
                    (leadership, watch::Sender::new(leader(leadership, server)))
                });
                let _ = done.send(Ok(sender.subscribe()));
            }
        }
        None
    }

    /// Performs a command for a state machine or a handle. Returns any other command.
    pub(crate) fn perform(&mut self, command: Command, server: ServerName<'_>) -> Option<Command> {
        let group = match command {
            Command::Outcome { id, outcome, .. } if self.pending.contains_key(&id) => {
                let outcome = outcome.map_err(|error| named(error, server));
                let _ = self.pending.remove(&id)?.send(outcome);
                return None;
            }
            Command::Client(command) => {
                return self.exchanges.perform(command).map(Command::Client);
            }
            Command::Outcome { group, .. }
            | Command::Apply { group, .. }
            | Command::ApplySnapshot { group, .. }
            | Command::ApplySnapshotPart { group, .. }
            | Command::Checkpoint { group, .. } => group,
            other => return Some(other),
        };
        match self.machines.get_mut(&group) {
            Some(host) => host.perform(command, server),
            None => Some(command),
        }
    }

    /// Returns the next event of a state machine.
    pub(crate) fn poll(&mut self) -> Option<Event> {
        self.machines.values_mut().find_map(|host| host.poll())
    }

    /// Passes changes of leadership to the watchers, and to the calls of consumers.
    pub(crate) fn update_watchers(&mut self, node: &Node, server: ServerName<'_>) {
        self.exchanges.review(node);
        self.watched.retain(|group, (sent, sender)| {
            let Some(leadership) = node.leadership(*group) else { return false };
            if std::mem::replace(sent, leadership) != leadership {
                sender.send_replace(leader(leadership, server));
            }
            !sender.is_closed()
        });
    }
}

impl Action {
    fn refuse(self, error: HandleError) {
        match self {
            Self::Request(_, done) => drop(done.send(Err(error))),
            Self::Watch(done) => drop(done.send(Err(error))),
            Self::Members(done) => drop(done.send(Err(error))),
            Self::Exchange(exchange) => drop(exchange.replies.send(Err(error))),
            // A state machine's group is never closed.
            Self::Machine(_) => {}
        }
    }
}

/// The error for a name that has no group on this node.
fn not_found(name: &str) -> HandleError {
    match name {
        META_GROUP => HandleError::bad_request("this server runs without jetstream"),
        _ if name.contains('.') => HandleError::Refused(ApiError::CONSUMER_NOT_FOUND),
        _ => HandleError::Refused(ApiError::STREAM_NOT_FOUND),
    }
}

fn leader(leadership: Leadership, server: ServerName<'_>) -> Leader {
    let Leadership { term, leader, takes_proposals, .. } = leadership;
    Leader { name: leader.map(server), term, takes_proposals }
}

fn named(error: RequestError, server: ServerName<'_>) -> HandleError {
    match error {
        RequestError::NotLeader { leader } => HandleError::NotLeader { leader: leader.map(server) },
        RequestError::Refused(error) => HandleError::Refused(error),
        _ => HandleError::Unknown,
    }
}

type Completion<M> = Box<dyn FnOnce(Result<Reply<'_, M>, HandleError>) + Send>;

/// One state machine, and the calls that wait for its results.
pub(super) struct Host<M: StateMachine> {
    name: Arc<str>,
    adapter: Adapter<M>,
    pending: BTreeMap<RequestId, Completion<M>>,
    failure_logged: bool,
}

impl<M: StateMachine + 'static> Host<M> {
    pub(super) fn action(
        run: impl FnOnce(&mut Self, RequestId) -> Option<Request> + Send + 'static,
    ) -> Action {
        Action::Machine(Box::new(|host, id| run(host.downcast_mut()?, id)))
    }

    pub(super) const fn state(&self) -> &M {
        self.adapter.state()
    }

    pub(super) fn expect(
        &mut self,
        id: RequestId,
        complete: impl FnOnce(Result<Reply<'_, M>, HandleError>) + Send + 'static,
    ) {
        self.pending.insert(id, Box::new(complete));
    }
}

/// A [`Host`] without the type of its state machine.
trait AnyHost: Any + Send {
    fn perform(&mut self, command: Command, server: ServerName<'_>) -> Option<Command>;
    fn poll(&mut self) -> Option<Event>;
}

impl<M: StateMachine<Output: Send> + Send + 'static> AnyHost for Host<M> {
    fn perform(&mut self, command: Command, server: ServerName<'_>) -> Option<Command> {
        let other = self.adapter.perform(command);
        while let Some((id, reply)) = self.adapter.poll_reply() {
            if let Some(complete) = self.pending.remove(&id) {
                complete(reply.map_err(|error| named(error, server)));
            }
        }
        if let Some(error) = self.adapter.failure()
            && !std::mem::replace(&mut self.failure_logged, true)
        {
            let group = &*self.name;
            tracing::error!(target: LOG, group, "paused: the state machine cannot restore a snapshot: {error}");
        }
        other
    }

    fn poll(&mut self) -> Option<Event> {
        self.adapter.poll()
    }
}
