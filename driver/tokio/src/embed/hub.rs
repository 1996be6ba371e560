//! The event loop's side of the handles: takes their calls, and returns the results.

use std::sync::Arc;

use bytes::Bytes;
use jetwake::command::{Command, Outcome, Relayed, Report, RequestError};
use jetwake::event::{Address, Event, Query, Request, Routed, Task};
use jetwake::ids::{GroupId, Index, PeerId, RequestId};
use jetwake::internals::names::Names;
use jetwake::node::Node;
use jetwake::time::Time;
use tokio::sync::mpsc;

use super::host::Job;
use super::machines::Machines;
use super::network::OwnNetwork;
use super::waiters::{Done, Reader, Value, Waiter};
use super::watchers::{Watchers, sorted, status};
use super::{GroupHandle, HandleError, StreamHandle};
use crate::client::META_GROUP;

/// Maximum calls that wait for the event loop, and maximum calls in one turn. Further callers wait.
/// The core limits the requests that it has taken.
const MAX_CALLS: usize = 4096;
/// An upper limit on the bytes that a record adds to an entry.
const FRAMING: u64 = 8;

/// A call of a handle.
pub(crate) struct Call {
    pub(super) to: Arc<Address>,
    pub(super) action: Action,
    pub(super) done: Done,
}

pub(super) enum Action {
    Request(Box<Request>),
    Relay(Box<Task>),
    /// `has_codec` is whether the output can come from another server.
    Propose {
        entry: Bytes,
        has_codec: bool,
    },
    Read {
        reader: Reader,
        is_linearizable: bool,
    },
    WatchLeader,
    Watch,
    Members,
    Inspect(Box<dyn FnOnce(&Node) -> Value + Send>),
}

/// The result of a call that was relayed. No output of a state machine has this type.
pub(super) struct Remote(pub(super) Relayed);

/// The state machines of a node, and the calls in progress.
pub(crate) struct Hub {
    sender: mpsc::Sender<Call>,
    receiver: mpsc::Receiver<Call>,
    taken: Vec<Call>,
    /// The pulls in progress, which must end when their callers leave.
    pulls: Vec<RequestId>,
    /// The calls whose lookup has ended.
    looked_up: Vec<RequestId>,
    watchers: Watchers,
    pub(crate) machines: Machines,
    pub(crate) network: Option<OwnNetwork>,
}

impl Default for Hub {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(MAX_CALLS);
        let (taken, pulls, looked_up, watchers, machines, network) = Default::default();
        Self { sender, receiver, taken, pulls, looked_up, watchers, machines, network }
    }
}

/// The address of `STREAM`, `STREAM.CONSUMER` or the meta group.
pub(super) fn address(name: &str) -> Address {
    match name.split_once('.') {
        _ if name == META_GROUP => Address::Meta,
        Some((stream, consumer)) => Address::Consumer(stream.into(), consumer.into()),
        None => Address::Stream(name.into()),
    }
}

/// Whether the leader handles a request, wherever it is.
fn is_relayed(request: &Request, has_replica: bool) -> bool {
    use Request::{Api, Delete, Info, Linearizable, Publish, Purge, Read, ReadLast, Source};
    match request {
        Publish { .. } | Source { .. } | Delete { .. } | Purge { .. } => true,
        Linearizable(query) => *query != Query::Barrier,
        Api { .. } => !request.is_rescue(),
        Info | Read { .. } | ReadLast { .. } => !has_replica,
        _ => false,
    }
}

impl Hub {
    pub(crate) fn stream(&self, name: &str) -> StreamHandle {
        StreamHandle(self.handle(name))
    }

    pub(crate) fn handle(&self, name: &str) -> GroupHandle {
        GroupHandle { to: address(name).into(), calls: self.sender.clone() }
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

    /// The time at which the oldest call ends.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.machines.waiters.deadline()
    }

    /// Takes the waiting calls, and appends their events.
    pub(crate) fn take_calls(
        &mut self,
        node: &Node,
        now: Time,
        names: &Names,
        events: &mut Vec<Event>,
    ) {
        while self.taken.len() < MAX_CALLS
            && let Ok(call) = self.receiver.try_recv()
        {
            self.taken.push(call);
        }
        self.machines.take_notes();
        self.pulls.retain(|id| {
            let Some((Waiter::Request(done), _)) = self.machines.waiters.get(*id) else {
                return false;
            };
            events.extend(done.is_closed().then_some(Event::CancelRelay(*id)));
            true
        });
        let (limits, timers) = (&node.config().limits, &node.config().timers);
        // The node's own timeouts come first, because they can tell that a call had no effect.
        let until = now + timers.lost_quorum + timers.heartbeat;
        let max_entries = usize::from(limits.append_entry_entries).min(limits.publishes_in_flight);
        let mut taken = std::mem::take(&mut self.taken);
        let mut calls = taken.drain(..).peekable();
        while let Some(call) = calls.next() {
            let (id, replica) = (self.machines.waiters.next_id(), node.replica(&call.to));
            // This server may not know of a new group yet.
            if replica.is_none()
                && matches!(
                    call.action,
                    Action::Read { .. } | Action::Propose { has_codec: false, .. }
                )
                && node.servers_of(&call.to).is_err()
                && let Some(group) = node.replica(&Address::Meta)
            {
                self.machines.waiters.insert(
                    id,
                    Some(until),
                    None,
                    Waiter::Lookup(call.into(), until),
                );
                events.push(Event::Submit { id, group, request: Request::Routed(Routed::Barrier) });
                continue;
            }
            let (to, mut room) = (Arc::clone(&call.to), limits.append_entry_bytes.get());
            let mut joins = |call: &Call| {
                let Action::Propose { entry, .. } = &call.action else { return false };
                room = room.saturating_sub(entry.len() as u64 + FRAMING);
                room > 0 && call.to == to
            };
            let led = replica.filter(|group| {
                node.leadership(*group).is_some_and(|it| it.takes_proposals)
                    && self.machines.failure(*group).is_none()
            });
            let Some(group) = led.filter(|_| joins(&call)) else {
                events.extend(self.begin((node, names), (id, until), replica, call));
                continue;
            };
            let most = max_entries.min(calls.len() + 1);
            let mut batch = (Vec::with_capacity(most), Vec::with_capacity(most));
            for Call { action, done, .. } in [call]
                .into_iter()
                .chain(std::iter::from_fn(|| calls.next_if(&mut joins)))
                .take(most)
            {
                if let Action::Propose { entry, .. } = action {
                    batch.extend([(entry, done)]);
                }
            }
            self.machines.waiters.insert(id, Some(until), replica, Waiter::Batch(batch.1));
            events.push(Event::Submit {
                id,
                group,
                request: Request::ProposeBatch { entries: batch.0 },
            });
        }
        drop(calls);
        self.taken = taken;
    }

    /// Answers a call, or returns the event whose result it waits for.
    fn begin(
        &mut self,
        (node, names): (&Node, &Names),
        (id, until): (RequestId, Time),
        replica: Option<GroupId>,
        Call { to, action, done }: Call,
    ) -> Option<Event> {
        let failure = replica.and_then(|group| self.machines.failure(group)).cloned();
        let has_better = || {
            replica.is_none_or(|group| {
                (failure.is_some() || !node.keeps_up(group))
                    && node
                        .servers_of(&to)
                        .is_ok_and(|all| all != [PeerId::from_name(&node.config().name)])
            })
        };
        let action = match action {
            Action::Request(it) if is_relayed(&it, replica.is_some()) => {
                Action::Relay(Task::Request(*it).into())
            }
            Action::Propose { entry, has_codec: true } if has_better() => {
                Action::Relay(Task::Propose(entry).into())
            }
            other => other,
        };
        let (waiters, until) = (&mut self.machines.waiters, Some(until));
        let result: Result<Value, _> = match (action, replica, failure) {
            (Action::Relay(task), ..) => {
                waiters.insert(id, until, None, Waiter::Request(done));
                self.pulls.extend(matches!(*task, Task::Pull { .. }).then_some(id));
                return Some(Event::Relay { id, to: Arc::unwrap_or_clone(to), task: *task });
            }
            (_, None, _) => Err(no_replica(node, &to, names)),
            (Action::Propose { .. } | Action::Read { .. }, _, Some(why)) => {
                Err(HandleError::Failed(why))
            }
            (Action::Request(request), Some(group), _) => {
                let copies = matches!(
                    *request,
                    Request::Snapshot
                        | Request::AddPeer { .. }
                        | Request::Routed(Routed::AddMember(_))
                );
                waiters.insert(id, until.filter(|_| !copies), None, Waiter::Request(done));
                return Some(Event::Submit { id, group, request: *request });
            }
            (Action::Propose { entry, has_codec }, Some(group), _) => {
                let waiter = Waiter::Proposal(done, has_codec.then(|| (to, entry.clone())));
                let request = Request::Routed(Routed::Propose { entry });
                waiters.insert(id, until, replica, waiter);
                return Some(Event::Submit { id, group, request });
            }
            (Action::Read { reader, is_linearizable: true }, Some(group), _) => {
                waiters.insert(id, until, replica, Waiter::Read(done, Some(reader)));
                return Some(Event::Submit {
                    id,
                    group,
                    request: Request::Routed(Routed::Barrier),
                });
            }
            (Action::Read { reader, .. }, Some(group), _) => {
                waiters.insert(id, until, replica, Waiter::Read(done, None));
                self.machines.read(group, id, reader);
                return None;
            }
            (Action::Inspect(inspect), ..) => Ok(inspect(node)),
            (Action::Members, Some(group), _) => {
                Ok(Box::new(sorted(node.status(group)?.members, names)))
            }
            (Action::WatchLeader, Some(group), _) => {
                Ok(Box::new(self.watchers.leader(node, group, names)?))
            }
            (Action::Watch, Some(group), _) => Ok(Box::new(
                self.watchers.status(group, status(node, &self.machines, group, names)?),
            )),
        };
        let _ = done.send(result.map(|value| (Index::ZERO, value)));
        None
    }

    /// Performs a command for a state machine or a handle. Returns any other command.
    pub(crate) fn perform(
        &mut self,
        node: &Node,
        command: Command,
        names: &Names,
    ) -> Option<Command> {
        match command {
            Command::Outcome { id, group, outcome } => {
                self.decided((node, names), id, group, outcome)
            }
            Command::Relayed { id, result } => {
                let result = result.map(|it| Box::new(Remote(it)) as Value);
                self.machines.waiters.finish(id, result.map_err(|error| named(error, names)));
            }
            Command::Report { group: Some(group), report: Report::ForeignState(why) } => {
                self.machines.fail(group, why)
            }
            Command::Apply { group, .. }
            | Command::ApplySnapshot { group, .. }
            | Command::ApplySnapshotPart { group, .. }
            | Command::Serve { group, .. }
            | Command::Checkpoint { group, .. }
                if self.machines.has(group) =>
            {
                self.machines.run(group, Job::Command(command))
            }
            other => return Some(other),
        }
        None
    }

    fn decided(
        &mut self,
        (node, names): (&Node, &Names),
        id: RequestId,
        group: GroupId,
        outcome: Outcome,
    ) {
        let machines = &mut self.machines;
        match (machines.waiters.get(id), outcome) {
            (Some((Waiter::Proposal(..) | Waiter::Batch(_), _)), outcome @ Ok(_)) => {
                machines.run(group, Job::Command(Command::Outcome { id, group, outcome }));
            }
            (Some((Waiter::Read(_, reader), _)), Ok(_)) => {
                reader.take().into_iter().for_each(|reader| machines.read(group, id, reader));
            }
            (Some((Waiter::Lookup(..), _)), Ok(_)) => self.looked_up.push(id),
            // The replica has moved away.
            (
                Some((Waiter::Proposal(_, Some((to, entry))), of)),
                Err(RequestError::NotLeader { .. }),
            ) if node.applied(group).is_none() => {
                *of = None;
                let (to, task) = (Address::clone(to), Task::Propose(entry.clone()));
                machines.events.push_back(Event::Relay { id, to, task });
            }
            (_, outcome) => {
                let result = outcome.map(|it| Box::new(Remote(Relayed::Done(it))) as Value);
                machines.waiters.finish(id, result.map_err(|error| named(error, names)));
            }
        }
    }

    /// Returns the next event for the node. Call it once that has no command left.
    pub(crate) fn poll(&mut self, node: &Node, names: &Names) -> Option<Event> {
        for id in std::mem::take(&mut self.looked_up) {
            if let Some(Waiter::Lookup(call, until)) = self.machines.waiters.take(id) {
                let event = self.begin((node, names), (id, until), node.replica(&call.to), *call);
                self.machines.events.extend(event);
            }
        }
        self.machines.poll()
    }

    /// Ends the calls that are overdue, and passes changes to the watchers.
    pub(crate) fn end_turn(&mut self, node: &Node, now: Time, names: &Names) {
        self.machines.waiters.expire(now);
        self.watchers.update(node, &self.machines, names);
    }

    /// Ends all calls, and closes the state machines.
    pub(crate) async fn stop(&mut self) {
        self.receiver.close();
        let waiting =
            self.taken.drain(..).chain(std::iter::from_fn(|| self.receiver.try_recv().ok()));
        waiting.for_each(|call| drop(call.done.send(Err(HandleError::Stopped))));
        self.machines.stop().await;
    }
}

fn no_replica(node: &Node, address: &Address, names: &Names) -> HandleError {
    let elsewhere = |servers| HandleError::NoReplica { servers: sorted(servers, names) };
    node.servers_of(address).map_or_else(HandleError::Refused, elsewhere)
}

fn named(error: RequestError, names: &Names) -> HandleError {
    match error {
        RequestError::NotLeader { leader } => {
            HandleError::NotLeader { leader: leader.map(|id| names.server(id)) }
        }
        RequestError::Refused(error) => HandleError::Refused(error),
        _ => HandleError::Unknown,
    }
}
