//! Performs the tasks for the groups that this node leads, each at most once.

use alloc::string::String;

use bytes::Bytes;

use super::exchange::Exchanges;
use super::lookup::{is_ready, named};
use super::message::{Message, NOT_LEADER, Order, Post, Sender};
use super::{bad_request, submit};
use crate::command::{Command, Outcome, Relayed, RequestError, Service, Success};
use crate::event::{Query, Request, Task};
use crate::groups::Groups;
use crate::groups::group::StateMachine;
use crate::groups::routing::Taken;
use crate::ids::{GroupId, GroupName, Index, PeerId, RequestId};
use crate::internal::sorted::SortedMap;
use crate::jetstream::Accounts;
use crate::time::Time;
use crate::wire::ApiError;

/// Maximum runs of callers whose tasks are remembered. At the next, this node begins a new run.
const MAX_CALLERS: usize = 4096;

#[derive(Debug)]
pub(super) struct Callee {
    pub(super) run: u64,
    taken: SortedMap<(PeerId, u64), Taken>,
    /// The requests that their groups have yet to decide. Each group limits its own.
    submitted: SortedMap<RequestId, (Sender, GroupId, Next)>,
    /// The tasks that wait for a state machine, with the record of a proposal.
    serving: SortedMap<RequestId, (Sender, GroupId, Option<Index>)>,
    /// The number of those for each group, and the time since which it has completed none.
    backlogs: SortedMap<GroupId, (usize, Time)>,
    pub(super) exchanges: Exchanges,
    review_at: Option<Time>,
}

/// What follows a request's success.
#[derive(Debug)]
enum Next {
    Respond,
    Output,
    Query(Bytes),
}

impl Callee {
    pub(super) fn new(run: u64) -> Self {
        let (taken, submitted, serving, backlogs, review_at) = Default::default();
        Self { run, taken, submitted, serving, backlogs, exchanges: Exchanges::new(run), review_at }
    }

    /// Responds to a search, if this node leads the group.
    pub(super) fn locate(
        &self,
        groups: &mut Groups,
        post: &mut Post,
        from: PeerId,
        group: &GroupName,
        search: u64,
    ) {
        if named(groups, group.as_str()).is_some_and(|it| it.is_ready) {
            post.send(groups, from, Message::Leads { search, run: self.run });
        }
    }

    pub(super) fn take(
        &mut self,
        groups: &mut Groups,
        jetstream: &mut Accounts,
        post: &mut Post,
        peer: PeerId,
        Order { ticket, run, group, task }: Order,
    ) {
        let sender = Sender { peer, ticket };
        if peer != groups.me {
            if self.taken.len() >= MAX_CALLERS {
                (self.run, self.taken) = (self.run.wrapping_add(1), SortedMap::new());
            }
            if run != self.run {
                // This may be the duplicate of a task that an earlier run has performed.
                return post.respond(groups, sender, Err(RequestError::Unknown));
            }
            if !self.taken.entry((peer, ticket.0)).or_default().insert(ticket.1) {
                return;
            }
        }
        if let Err(error) = self.begin(groups, jetstream, sender, &group, task) {
            post.respond(groups, sender, Err(error));
        }
    }

    fn begin(
        &mut self,
        groups: &mut Groups,
        jetstream: &mut Accounts,
        sender: Sender,
        group: &GroupName,
        task: Task,
    ) -> Result<(), RequestError> {
        let id = named(groups, group.as_str()).filter(|it| it.is_ready).ok_or(NOT_LEADER)?.id;
        let is_plain =
            groups.group_at(id).is_some_and(|it| matches!(it.machine, StateMachine::Plain(_)));
        if self.backlogs.get(&id).map(|it| it.0) >= Some(groups.config.limits.publishes_in_flight) {
            return Err(RequestError::Refused(ApiError::INSUFFICIENT_RESOURCES));
        }
        let (request, next) = match task {
            Task::Request(request) => (request, Next::Respond),
            Task::Propose(entry) if is_plain => (Request::Propose { entry }, Next::Output),
            Task::Query(it) if is_plain => (Request::Linearizable(Query::Barrier), Next::Query(it)),
            task => {
                self.review_at.get_or_insert(groups.now + groups.config.timers.heartbeat);
                return self.exchanges.begin(groups, jetstream, (sender, id), task);
            }
        };
        self.submitted.insert(submit(groups, jetstream, id, request), (sender, id, next));
        Ok(())
    }

    pub(super) fn awaits(&self, id: RequestId) -> bool {
        self.submitted.contains_key(&id)
    }

    /// Handles a request's outcome. Returns the command for the state machine, if that must respond.
    pub(super) fn decided(
        &mut self,
        groups: &mut Groups,
        post: &mut Post,
        id: RequestId,
        outcome: Outcome,
    ) -> Option<Command> {
        let (sender, group, next) = self.submitted.remove(&id)?;
        let (service, record) = match (next, outcome) {
            (Next::Output, Ok(Success::Committed { index, position })) => {
                (Service::Output { index, position }, Some(index))
            }
            (Next::Query(query), Ok(_)) => (Service::Query(query), None),
            (_, outcome) => {
                post.respond(groups, sender, outcome.map(Relayed::Done));
                return None;
            }
        };
        self.serving.insert(id, (sender, group, record));
        self.backlogs.entry(group).or_insert((0, groups.now)).0 += 1;
        self.review_at.get_or_insert(groups.now + groups.config.timers.heartbeat);
        Some(Command::Serve { id, group, service })
    }

    pub(super) fn served(
        &mut self,
        groups: &mut Groups,
        post: &mut Post,
        id: RequestId,
        output: Result<Bytes, String>,
    ) {
        let Some((sender, group, record)) = self.serving.remove(&id) else { return };
        self.backlogs.entry(group).and_modify(|it| *it = (it.0 - 1, groups.now));
        let result = match record {
            Some(index) => Ok(Relayed::Applied { index, output }),
            None => {
                output.map(Relayed::Answer).map_err(|why| RequestError::Refused(bad_request(why)))
            }
        };
        post.respond(groups, sender, result);
    }

    pub(super) const fn deadline(&self) -> Option<Time> {
        self.review_at
    }

    /// Gives up the state machines that have closed or failed, or have stalled and lost the leadership.
    pub(super) fn deadline_reached(&mut self, groups: &mut Groups, post: &mut Post) {
        if self.review_at.take_if(|time| *time <= groups.now).is_none() {
            return;
        }
        self.backlogs.retain(|id, (count, since)| {
            if *count > 0 && groups.now.since(*since) >= groups.config.timers.election_min {
                groups.with(*id, |group, _| {
                    if let StateMachine::Plain(plain) = &mut group.machine {
                        plain.lag.is_blocked = true;
                    }
                });
            }
            *count > 0 && groups.group_at(*id).is_some_and(|it| it.keeps_up() || is_ready(it))
        });
        for (_, (sender, ..)) in
            self.serving.extract_if(.., |_, it| !self.backlogs.contains_key(&it.1))
        {
            post.respond(groups, sender, Err(RequestError::Unknown));
        }
        let is_idle = self.serving.is_empty() && self.exchanges.is_empty();
        self.review_at = (!is_idle).then_some(groups.now + groups.config.timers.heartbeat);
    }
}
