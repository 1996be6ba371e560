//! Takes the driver's tasks, finds their leaders, and waits for the results.
//!
//! Invariant: a task that may have had an effect is never sent again, and its only error is `Unknown`.

use alloc::vec::Vec;

use super::lookup::{Found, find};
use super::message::{Message, NOT_LEADER, Order, Post, Ticket, size};
use crate::canary::inject_bug;
use crate::command::{Command, Relayed, RequestError};
use crate::event::{Address, Request, Routed, Task};
use crate::groups::Groups;
use crate::ids::{GroupName, PeerId, RequestId};
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::jetstream::Accounts;
use crate::time::Time;
use crate::wire::ApiError;
use crate::wire::control::Unfit;

#[derive(Debug, Default)]
pub(super) struct Caller {
    pub(super) run: u64,
    /// The last number of a call or a search, and of an attempt.
    number: u64,
    serial: u64,
    /// The calls by number, which is also the order in which their time ends.
    calls: SortedMap<u64, Call>,
    bytes: u64,
    /// The call of each attempt in progress, by serial number.
    attempts: SortedMap<u64, u64>,
    routes: SortedMap<Address, Route>,
    /// The address of each route's search.
    pub(super) searches: SortedMap<u64, Address>,
    /// The time at which to go on with the routes that wait, and to look for silent servers.
    review_at: Option<Time>,
    meta: MetaRead,
}

#[derive(Debug)]
struct Call {
    id: RequestId,
    to: Address,
    task: Task,
    began: Time,
    until: Time,
    bytes: u64,
    /// The recipient and the serial number of the attempt in progress.
    attempt: Option<(PeerId, u64)>,
}

/// The way to one address.
#[derive(Debug, Default)]
struct Route {
    /// The calls that wait for a leader.
    queued: SortedSet<u64>,
    /// The group that the address named last, and the number of the search for its leader.
    group: Option<(GroupName, u64)>,
    /// The other server that leads, with its run.
    leader: Option<(PeerId, u64)>,
    /// The time of that server's last response. It counts for one heartbeat.
    confirmed: Time,
    retry_at: Time,
}

/// Shows that an unknown group does not exist, and was not just created through another server.
#[derive(Debug, Default)]
struct MetaRead {
    is_wanted: bool,
    /// The read in progress, and the last call before it.
    pending: Option<(RequestId, u64)>,
    /// The last call before a read that has succeeded.
    covered: u64,
}

impl Caller {
    pub(super) fn new(run: u64) -> Self {
        // A late response to an earlier run's search must not match.
        Self { run, number: run >> 1, ..Self::default() }
    }

    pub(super) fn begin(
        &mut self,
        groups: &mut Groups,
        post: &mut Post,
        id: RequestId,
        to: Address,
        task: Task,
    ) {
        // A local leader applies its own limits.
        let leads = find(groups, &to).is_ok_and(|it| it.replica().is_some_and(|it| it.is_ready));
        let (limits, bytes) = (&groups.config.limits, if leads { 0 } else { size(&task) as u64 });
        let is_full = self.calls.len() >= limits.publishes_in_flight
            || self.bytes > 0 && self.bytes + bytes > limits.proposals_waiting.get();
        let is_queued = !leads || self.routes.get(&to).is_some_and(|it| !it.queued.is_empty());
        if is_full && is_queued {
            let result = Err(RequestError::Refused(ApiError::INSUFFICIENT_RESOURCES));
            return groups.out.push(Command::Relayed { id, result });
        }
        (self.number, self.bytes) = (self.number + 1, self.bytes + bytes);
        let (began, until) = (groups.now, groups.now + groups.config.timers.lost_quorum);
        let call = Call { id, to: to.clone(), task, began, until, bytes, attempt: None };
        self.calls.insert(self.number, call);
        self.review_by(began + groups.config.timers.heartbeat);
        let route = self.routes.entry(to.clone()).or_default();
        route.queued.insert(self.number);
        if route.queued.len() == 1 {
            self.advance(groups, post, &to);
        }
    }

    fn review_by(&mut self, time: Time) {
        self.review_at = Some(self.review_at.map_or(time, |next| next.min(time)));
    }

    /// Sends a route's calls if it has a leader, and otherwise looks for one.
    fn advance(&mut self, groups: &mut Groups, post: &mut Post, to: &Address) {
        let Some(route) = self.routes.get_mut(to).filter(|it| !it.queued.is_empty()) else {
            return;
        };
        let found = match find(groups, to) {
            Ok(found) => found,
            Err(error) => {
                let covered = groups.meta.map_or(u64::MAX, |_| self.meta.covered);
                self.meta.is_wanted |= route.queued.last() > Some(&covered);
                for number in route.queued.range(..=covered).copied().collect::<Vec<_>>() {
                    self.finish(groups, number, Err(RequestError::Refused(error.clone())));
                }
                return self.pause(groups, to);
            }
        };
        if let Some((_, search)) = route.group.take_if(|(name, _)| name.as_str() != found.name()) {
            self.searches.remove(&search);
        }
        if route.group.is_none()
            && let Ok(name) = GroupName::new(found.name())
        {
            self.number += 1;
            (route.group, route.leader) = (Some((name, self.number)), None);
            self.searches.insert(self.number, to.clone());
        }
        let Some((group, search)) = route.group.clone() else { return self.pause(groups, to) };
        let is_fresh = groups.now.since(route.confirmed) < groups.config.timers.heartbeat;
        let own = found.replica().filter(|it| it.is_ready).map(|_| (groups.me, 0));
        if let Some(leader) = own.or(route.leader.filter(|_| is_fresh)) {
            for number in core::mem::take(&mut route.queued) {
                self.send(groups, post, number, (leader, group.clone()));
            }
            return;
        }
        let known = found.replica().and_then(|it| it.other_leader);
        let mut servers = SortedSet::from_iter(found.servers().into_iter().chain(known));
        // A server that is not a member does not learn of new members.
        servers.extend(groups.peers.keys().filter(|_| matches!(found, Found::Configured(_))));
        servers.remove(&groups.me);
        for peer in servers {
            post.send(groups, peer, Message::Find(group.clone(), search));
        }
        self.pause(groups, to);
    }

    /// Lets a route wait, for longer the older its calls are.
    fn pause(&mut self, groups: &Groups, to: &Address) {
        let Some(route) = self.routes.get_mut(to) else { return };
        let Some(oldest) = route.queued.first().and_then(|it| self.calls.get(it)) else { return };
        let heartbeat = groups.config.timers.heartbeat;
        let time =
            groups.now + (groups.now.since(oldest.began) / 2).clamp(heartbeat / 64, heartbeat / 4);
        route.retry_at = time;
        self.review_by(time);
    }

    fn send(
        &mut self,
        groups: &mut Groups,
        post: &mut Post,
        number: u64,
        ((peer, run), group): ((PeerId, u64), GroupName),
    ) {
        let Some(call) = self.calls.get_mut(&number) else { return };
        let mut task = call.task.clone();
        if let Task::Pull { wait, .. } = &mut task {
            *wait =
                (call.began + (*wait).min(groups.config.timers.lost_quorum / 2)).since(groups.now);
        }
        self.serial += 1;
        call.attempt = Some((peer, self.serial));
        self.attempts.insert(self.serial, number);
        let order = Order { ticket: (self.run, self.serial), run, group, task };
        if !post.send(groups, peer, Message::Perform(order)) {
            let error = ApiError::STREAM_MESSAGE_EXCEEDS_MAXIMUM;
            self.finish(groups, number, Err(RequestError::Refused(error)));
        }
    }

    /// Handles a leader's response to a search.
    pub(super) fn found(
        &mut self,
        groups: &mut Groups,
        post: &mut Post,
        search: u64,
        leader: (PeerId, u64),
    ) {
        let Some(to) = self.searches.get(&search).cloned() else { return };
        let Some(route) = self.routes.get_mut(&to) else { return };
        (route.leader, route.confirmed) = (Some(leader), groups.now);
        self.advance(groups, post, &to);
    }

    /// Handles the result of an attempt.
    pub(super) fn receive(
        &mut self,
        groups: &mut Groups,
        (from, (run, serial)): (PeerId, Ticket),
        result: Result<Relayed, RequestError>,
    ) {
        inject_bug!(
            groups.config.limits,
            RelayConfusesResponses,
            serial = self.attempts.keys().next().copied().unwrap_or(serial)
        );
        let Some(&number) = self.attempts.get(&serial).filter(|_| run == self.run) else { return };
        let call = self.calls.get_mut(&number);
        let Some(call) = call.filter(|it| it.attempt == Some((from, serial))) else { return };
        let route = self.routes.entry(call.to.clone()).or_default();
        let (has_left, repeats) = match result {
            Err(RequestError::NotLeader { .. }) => (true, true),
            Err(RequestError::Unknown) => (true, call.task.only_reads()),
            _ => (false, false),
        };
        if route.leader.is_some_and(|(peer, _)| peer == from) {
            (route.leader, route.confirmed) = (route.leader.filter(|_| !has_left), groups.now);
        }
        if !repeats {
            return self.finish(groups, number, result);
        }
        self.attempts.remove(&serial);
        route.queued.insert(number);
        call.attempt = None;
        let to = call.to.clone();
        self.pause(groups, &to);
    }

    fn finish(
        &mut self,
        groups: &mut Groups,
        number: u64,
        mut result: Result<Relayed, RequestError>,
    ) {
        let Some(Call { id, to, bytes, attempt, .. }) = self.calls.remove(&number) else { return };
        self.bytes -= bytes;
        if let Some((_, serial)) = attempt {
            self.attempts.remove(&serial);
        } else if let Some(route) = self.routes.get_mut(&to) {
            route.queued.remove(&number);
        }
        if let Err(RequestError::NotLeader { leader }) = &mut result {
            *leader = find(groups, &to).ok().and_then(|it| it.replica()?.other_leader);
        }
        groups.out.push(Command::Relayed { id, result });
    }

    fn give_up(&mut self, groups: &mut Groups, post: &mut Post, number: u64) {
        let Some(call) = self.calls.get(&number) else { return };
        if let (Task::Pull { .. }, Some((peer, serial))) = (&call.task, call.attempt) {
            post.send(groups, peer, Message::Cancel((self.run, serial)));
        }
        let is_open = call.attempt.is_some() && !call.task.only_reads();
        self.finish(groups, number, Err(if is_open { RequestError::Unknown } else { NOT_LEADER }));
    }

    pub(super) fn cancel(&mut self, groups: &mut Groups, post: &mut Post, id: RequestId) {
        if let Some((&number, _)) = self.calls.iter().find(|(_, call)| call.id == id) {
            self.give_up(groups, post, number);
        }
    }

    /// Stops waiting for the servers that are lost.
    pub(super) fn abandon(
        &mut self,
        groups: &mut Groups,
        post: &mut Post,
        is_lost: impl Fn(&Groups, PeerId) -> bool,
    ) {
        for route in self.routes.values_mut() {
            route.leader.take_if(|(peer, _)| is_lost(groups, *peer));
        }
        let lost = self.calls.iter().filter_map(|(number, call)| {
            let attempt = call.attempt.filter(|(peer, _)| is_lost(groups, *peer))?;
            Some((*number, attempt, call.task.only_reads()))
        });
        for (number, (peer, serial), only_reads) in lost.collect::<Vec<_>>() {
            match only_reads {
                true => self.receive(groups, (peer, (self.run, serial)), Err(NOT_LEADER)),
                false => self.give_up(groups, post, number),
            }
        }
    }

    pub(super) const fn must_read_meta(&self) -> bool {
        self.meta.is_wanted && self.meta.pending.is_none()
    }

    /// Starts a read of the meta group if one is needed, and returns whether it did.
    pub(super) fn read_meta(&mut self, groups: &mut Groups, jetstream: &mut Accounts) -> bool {
        let Some(meta) = groups.meta.filter(|_| self.must_read_meta()) else { return false };
        let id = super::submit(groups, jetstream, meta, Request::Routed(Routed::Barrier));
        (self.meta.pending, self.meta.is_wanted) = (Some((id, self.number)), false);
        true
    }

    pub(super) fn awaits(&self, id: RequestId) -> bool {
        self.meta.pending.is_some_and(|(own, _)| own == id)
    }

    pub(super) fn meta_was_read(
        &mut self,
        groups: &mut Groups,
        post: &mut Post,
        has_succeeded: bool,
    ) {
        if let Some((_, covered)) = self.meta.pending.take().filter(|_| has_succeeded) {
            self.meta.covered = covered;
            self.advance_all(groups, post, |route| route.group.is_none());
        }
    }

    fn advance_all(
        &mut self,
        groups: &mut Groups,
        post: &mut Post,
        is_due: impl Fn(&Route) -> bool,
    ) {
        let due = self.routes.iter().filter(|(_, it)| !it.queued.is_empty() && is_due(it));
        for to in due.map(|(to, _)| to.clone()).collect::<Vec<_>>() {
            self.advance(groups, post, &to);
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.calls.values().take(1).map(|call| call.until).chain(self.review_at).min()
    }

    pub(super) fn deadline_reached(&mut self, groups: &mut Groups, post: &mut Post) {
        let (now, heartbeat) = (groups.now, groups.config.timers.heartbeat);
        while let Some((&number, _)) = self.calls.first_key_value().filter(|it| it.1.until <= now) {
            self.give_up(groups, post, number);
        }
        if self.review_at.is_none_or(|time| now < time) {
            return;
        }
        self.abandon(groups, post, |groups, peer| {
            groups.common.fitness.of(peer) >= Some(Unfit::Silent)
        });
        self.advance_all(groups, post, |route| route.retry_at <= now);
        self.routes.retain(|_, it| !it.queued.is_empty() || now.since(it.confirmed) < heartbeat);
        self.searches.retain(|_, to| self.routes.contains_key(to));
        let waiting = self.routes.values().filter(|it| !it.queued.is_empty()).map(|it| it.retry_at);
        let is_idle = self.calls.is_empty() && self.routes.is_empty();
        let next = waiting.chain((!is_idle).then_some(now + heartbeat)).min();
        self.review_at = next.map(|time| time.max(now + heartbeat / 64));
    }
}
