//! Performs the commands of a plain group for an application's state machine.

use alloc::collections::VecDeque;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

#[cfg(doc)]
use super::StateMachine;
use super::snapshot::SnapshotWriter;
use super::{DurableMachine, MachineError, RestoreError, identity_of};
use crate::command::{CheckpointUpdate, Command, Outcome, RequestError, Service, Success};
use crate::event::{
    CheckpointStep, Event, Query, Request, Routed, SessionCapacity, StateMachineEvent,
};
use crate::ids::{ByteCount, GroupId, Index, RequestId};
use crate::internal::sorted::SortedMap;
use crate::limits::Limits;

/// The result of a successful request.
#[derive(Debug)]
#[non_exhaustive]
pub enum Reply<'a, M: DurableMachine> {
    /// The proposed entry is committed, and this replica has applied it.
    Applied {
        /// The log record that holds the entry.
        index: Index,
        /// The result of [`StateMachine::apply`].
        output: M::Output,
    },
    /// The state for a linearizable read. It contains every entry that was acknowledged, on any
    /// node, before the read was submitted.
    Read(&'a M),
    /// The result of any other request, such as a change of members.
    Done(Success),
    /// Like [`Applied`](Self::Applied), for a batch.
    AppliedBatch {
        /// The log record that holds the entries.
        index: Index,
        /// Their results, in order.
        outputs: Vec<M::Output>,
    },
}

/// A [`Reply`] that does not borrow the state yet.
#[derive(Debug)]
enum Queued<O> {
    Applied(Index, O),
    AppliedBatch(Index, Vec<O>),
    Other(Outcome),
}

/// The recipient of a committed entry's output.
#[derive(Debug)]
enum Proposer {
    One,
    Batch(usize),
    Relay,
}

/// Runs a [`StateMachine`] for one plain group: applies entries, takes and restores snapshots, and
/// matches results with requests. It does no I/O.
///
/// A driver creates a new adapter with each new node, sends [`started`](Self::started) before the
/// group's [`Event::Opened`], and then:
///
/// 1. passes every command to [`perform`](Self::perform), in order;
/// 2. passes the events from [`poll`](Self::poll) to the node, in order;
/// 3. takes the result of each [`Event::Submit`] for the group from
///    [`poll_reply`](Self::poll_reply).
#[derive(Debug)]
pub struct Adapter<M: DurableMachine> {
    group: GroupId,
    machine: M,
    applied: Index,
    /// The last record that the state held at the start.
    recovered: Index,
    identity: Option<u64>,
    sessions: Option<SessionCapacity>,
    /// The bytes of an incoming snapshot that the state machine has not consumed.
    incoming: Vec<u8>,
    writer: SnapshotWriter,
    failure: Option<RestoreError>,
    /// Committed proposals that are not applied yet, by record and position in the record.
    committed: SortedMap<(Index, usize), (RequestId, Proposer)>,
    events: VecDeque<Event>,
    replies: VecDeque<(RequestId, Queued<M::Output>)>,
}

impl<M: DurableMachine> Adapter<M> {
    /// Connects a state machine to a group of a node that has these limits. A [`StateMachine`] must be
    /// empty.
    pub fn new(group: GroupId, machine: M, limits: &Limits) -> Self {
        let recovered = machine.durable_index();
        Self {
            group,
            identity: machine.group_identity().as_ref().map(identity_of),
            sessions: machine.session_capacity(),
            machine,
            applied: recovered,
            recovered,
            incoming: Vec::new(),
            writer: SnapshotWriter::new(limits),
            failure: None,
            committed: SortedMap::new(),
            events: VecDeque::new(),
            replies: VecDeque::new(),
        }
    }

    /// Returns the event that describes the state machine to the node, which then follows its progress
    /// and stops dispatching while `window` bytes of records are not applied. Without it, the node
    /// dispatches the last snapshot and all later records as fast as it can.
    pub const fn started(&self, window: ByteCount) -> Event {
        let Self { recovered: applied, identity, sessions, .. } = *self;
        let says = StateMachineEvent::Started { applied, window, identity, sessions };
        Event::Machine { group: self.group, says }
    }

    /// Returns the event for a request that any replica takes. A proposal and a barrier have the
    /// replies of [`propose`](Self::propose) and [`read`](Self::read).
    pub const fn routed(&self, id: RequestId, request: Routed) -> Event {
        Event::Submit { id, group: self.group, request: Request::Routed(request) }
    }

    /// Stops applying and halts the group's member, as an error of the state machine does.
    pub fn fail(&mut self, error: MachineError) {
        if self.failure.is_none() {
            self.send(StateMachineEvent::Failed(alloc::format!("{error}")));
            self.failure = Some(error);
        }
        self.writer.cancel();
        for (id, proposer) in core::mem::take(&mut self.committed).into_values() {
            // The node completes the relayed tasks of a member that has halted.
            if !matches!(proposer, Proposer::Relay) {
                self.replies.push_back((id, Queued::Other(Err(RequestError::Unknown))));
            }
        }
    }

    /// Returns the event for a [`Request::ProposeBatch`]. Its reply is [`Reply::AppliedBatch`].
    pub const fn propose_batch(&self, id: RequestId, entries: Vec<Bytes>) -> Event {
        Event::Submit { id, group: self.group, request: Request::ProposeBatch { entries } }
    }

    /// Returns the event that proposes an entry. Its reply is [`Reply::Applied`].
    pub fn propose(&self, id: RequestId, entry: impl Into<Bytes>) -> Event {
        Event::Submit { id, group: self.group, request: Request::Propose { entry: entry.into() } }
    }

    /// Returns the event that requests a linearizable read. Its reply is [`Reply::Read`].
    pub fn read(&self, id: RequestId) -> Event {
        Event::Submit { id, group: self.group, request: Request::Linearizable(Query::Barrier) }
    }

    /// Starts a snapshot now, unless one is in progress. The adapter also does so whenever the log
    /// has grown by [`Limits::log_before_snapshot`].
    pub fn take_snapshot(&mut self) {
        if self.failure.is_none() && self.writer.is_idle() {
            match self.machine.export() {
                Ok(parts) => self.writer.begin(self.applied, parts),
                Err(error) => return self.fail(error),
            }
            self.send(StateMachineEvent::Checkpoint(CheckpointStep::Begin { force: true }));
        }
    }

    /// Performs a command for the group's state machine, or takes the outcome of one of the
    /// group's requests. Returns any other command.
    pub fn perform(&mut self, command: Command) -> Option<Command> {
        match command {
            Command::Apply { group, index, entries } if group == self.group => {
                self.apply(index, &entries);
            }
            Command::ApplySnapshot { group, index, data } if group == self.group => {
                self.restore(index, 0, &data, true);
            }
            Command::ApplySnapshotPart { group, index, offset, part, last }
                if group == self.group =>
            {
                self.restore(index, offset, &part, last);
            }
            Command::Checkpoint { group, news } if group == self.group => match news {
                CheckpointUpdate::Wanted { .. } => self.take_snapshot(),
                update => self.writer.update(&update),
            },
            Command::Outcome { id, group, outcome } if group == self.group => match outcome {
                Ok(Success::Committed { index, position }) => {
                    self.committed.insert((index, position), (id, Proposer::One));
                }
                Ok(Success::CommittedBatch { index, position, count }) => {
                    self.committed.insert((index, position), (id, Proposer::Batch(count)));
                }
                outcome => self.replies.push_back((id, Queued::Other(outcome))),
            },
            Command::Serve { id, group, service } if group == self.group => match service {
                _ if self.failure.is_some() => {}
                Service::Output { index, position } => {
                    self.committed.insert((index, position), (id, Proposer::Relay));
                }
                Service::Query(query) => self.serve(id, self.machine.answer_query(&query)),
            },
            other => return Some(other),
        }
        None
    }

    /// Returns the next event for the node.
    pub fn poll(&mut self) -> Option<Event> {
        if self.events.is_empty() {
            match self.writer.next_step()? {
                Ok(step) => self.send(StateMachineEvent::Checkpoint(step)),
                Err(error) => self.fail(error),
            }
        }
        self.events.pop_front()
    }

    /// Returns the next finished request, and its result.
    pub fn poll_reply(&mut self) -> Option<(RequestId, Result<Reply<'_, M>, RequestError>)> {
        let (id, queued) = self.replies.pop_front()?;
        let reply = match queued {
            Queued::Applied(index, output) => Ok(Reply::Applied { index, output }),
            Queued::AppliedBatch(index, outputs) => Ok(Reply::AppliedBatch { index, outputs }),
            Queued::Other(Ok(Success::Readable { .. })) => match self.failure {
                None => Ok(Reply::Read(&self.machine)),
                Some(_) => Err(RequestError::NotLeader { leader: None }),
            },
            Queued::Other(outcome) => outcome.map(Reply::Done),
        };
        Some((id, reply))
    }

    /// The group.
    pub const fn group(&self) -> GroupId {
        self.group
    }

    /// This replica's state, which may lag behind the leader's.
    pub const fn state(&self) -> &M {
        &self.machine
    }

    /// Returns the state machine, for example to close its database.
    pub fn into_state(self) -> M {
        self.machine
    }

    /// The last record with entries, or the snapshot, that the state contains.
    pub const fn applied(&self) -> Index {
        self.applied
    }

    /// The error of the state machine, which applies nothing more until its node restarts.
    ///
    /// If it could not restore a snapshot, the adapter has paused the group: the replica still votes
    /// and stores records, but does not lead. After any other error the member has halted.
    pub const fn failure(&self) -> Option<&RestoreError> {
        self.failure.as_ref()
    }

    fn apply(&mut self, index: Index, entries: &[Bytes]) {
        let mut outputs = Vec::new();
        if self.failure.is_none() && index > self.recovered {
            match self.machine.apply_record(index, entries) {
                Ok(all) if all.len() == entries.len() => outputs = all,
                Ok(all) => {
                    let (found, expected) = (all.len(), entries.len());
                    self.fail(
                        alloc::format!("found {found} outputs for {expected} entries").into(),
                    );
                }
                Err(error) => self.fail(error),
            }
        }
        let mut outputs = outputs.into_iter().enumerate();
        while let Some(first) = self.committed.first_entry().filter(|it| it.key().0 <= index) {
            let (place, (id, proposer)) = first.remove_entry();
            let output = (place.0 == index).then(|| outputs.find(|(at, _)| *at == place.1));
            let reply = match (proposer, output.flatten()) {
                (Proposer::Relay, None) => continue,
                (Proposer::Relay, Some((_, output))) => {
                    let codec = M::output_codec().ok_or("the leader has no output codec".into());
                    self.serve(id, codec.and_then(|codec| codec.encode(&output)));
                    continue;
                }
                (_, None) => Queued::Other(Err(RequestError::Unknown)),
                (Proposer::One, Some((_, output))) => Queued::Applied(index, output),
                (Proposer::Batch(count), first) => {
                    let all = first.into_iter().chain(&mut outputs).take(count);
                    Queued::AppliedBatch(index, all.map(|(_, output)| output).collect())
                }
            };
            self.replies.push_back((id, reply));
        }
        self.report_applied(index);
    }

    fn serve(&mut self, id: RequestId, result: Result<Vec<u8>, MachineError>) {
        let result: Result<Bytes, String> = result.map(Bytes::from).map_err(|it| it.to_string());
        self.send(StateMachineEvent::Served { id, result });
    }

    fn restore(&mut self, index: Index, offset: u64, part: &[u8], last: bool) {
        if self.failure.is_some() {
            return;
        }
        if offset == 0 {
            self.incoming.clear();
        }
        let mut restored = Ok(());
        if index > self.recovered {
            self.incoming.extend_from_slice(part);
            restored = self.machine.import(index, &mut self.incoming, offset == 0, last);
        }
        if last || restored.is_err() {
            self.incoming = Vec::new();
        }
        match restored {
            Ok(()) if last => self.report_applied(index),
            Ok(()) => {
                let through = offset.saturating_add(part.len() as u64);
                self.send(StateMachineEvent::TookPart { index, through });
            }
            Err(error) => {
                self.failure = Some(error);
                self.send(StateMachineEvent::Paused);
            }
        }
    }

    fn report_applied(&mut self, through: Index) {
        if self.failure.is_some() {
            return;
        }
        if through > self.recovered {
            self.applied = through;
            self.writer.applied(through);
        }
        if let Some(Event::Applied { .. }) = self.events.back() {
            self.events.pop_back();
        }
        self.events.push_back(Event::Applied { group: self.group, through });
    }

    fn send(&mut self, says: StateMachineEvent) {
        self.events.push_back(Event::Machine { group: self.group, says });
    }
}
