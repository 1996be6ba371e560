//! A server's membership in all its Raft groups: routes events and collects commands.
//!
//! A driver handles an event, polls until no command is left, and then waits for the next event or
//! the deadline.
//!
//! * [`Node::handle`] takes one event and never blocks. The cost of a message, request or disk
//!   completion does not depend on the length of the history or scan all groups.
//! * [`Node::poll`] returns the next command. Once the queued commands are drained, it batches each
//!   group's new proposals into an append entry, so a driver that handles all ready events before
//!   polling gets larger batches.
//! * [`Node::deadline`] returns when to send [`Event::DeadlineReached`].
//! * [`Node::status`], [`Node::health`] and [`Node::check_invariants`] are read-only.

// `group` connects one Raft instance to its state machine: `plain` (with `state_machine_events`),
// `stream`, `consumer` or `meta`. `assigned` opens and closes the groups that the meta group
// assigns here, and `replica_gc` erases removed replicas. `resizing`, `scale_up` and
// `membership` change members. `api` responds to clients and `info_requests` to other servers.
mod api;
mod assigned;
mod consumer;
mod contract;
mod delivery;
mod disk_repair;
mod evacuation;
mod flushes;
mod group;
mod groups;
mod info;
mod info_requests;
mod invariants;
mod ledger;
mod linearizable;
mod member_settings;
mod membership;
mod meta;
mod outcomes;
mod plain;
mod replica_gc;
mod resizing;
mod retention;
mod scale_up;
mod server_report;
mod service;
mod sourcing;
mod state_machine_events;
mod step;
mod stream;
mod timers;
mod validate_config;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::budget::Budget;
use crate::canary::inject_bug;
use crate::command::{Answer, Command, Report};
use crate::config::{Config, ConfigError, GroupKind};
use crate::consumer::Consumer;
use crate::context::Context;
use crate::event::{Event, Request, Server, StateMachineEvent};
use crate::ids::{GroupId, GroupName, Index, PeerId, RequestId};
use crate::internal::open_batches::OpenBatches;
use crate::limits::Limits;
use crate::options::Options;
use crate::outbox::Outbox;
use crate::pace::Pace;
use crate::raft::{self, Health, ProposeError};
use crate::random::Random;
use crate::subject::Subject;
use crate::time::{Duration, Time};
use crate::usage::{AccountNumber, Usage};
use crate::wire::{ApiError, ClientInfo, PublishAckResponse};

pub use crate::internal::client_link::ClientCounters;
pub use crate::wake::Wake;
use assigned::Assigned;
pub use invariants::InvariantViolation;
#[doc(hidden)]
pub use invariants::InvariantViolation as Unsound;

use delivery::Delivery;
use flushes::Flushes;
use group::{Group, NewGroup, StateMachine};
use ledger::Ledger;
use retention::Retention;
use service::Service;
use step::{Effect, Steps};
use timers::Timers;

/// The number of consecutive times that a handled deadline may recur before it counts as a bug.
const MAX_DEADLINE_REPEATS: u32 = 8;

/// Borrows the fields of a node that make up a [`Context`] for an account. Unlike a method, it
/// leaves the other fields free.
macro_rules! borrow_context {
    ($node:ident, $account:expr) => {
        $crate::context::Context {
            now: $node.now,
            limits: &$node.config.limits,
            timers: &$node.config.timers,
            random: &mut $node.random,
            out: &mut $node.out,
            budget: &mut $node.budget,
            pace: &mut $node.pace,
            batches: &$node.batches,
            stored: $node.usage.stored($account),
        }
    };
}
use borrow_context;

/// One server's replicas of all its Raft groups. See the [module documentation](self) for the
/// contract.
#[derive(Debug)]
pub struct Node {
    config: Config,
    me: PeerId,
    now: Time,
    /// The time of the first event.
    started: Option<Time>,
    random: Random,
    out: Outbox,
    ledger: Ledger,
    budget: Budget,
    pace: Pace,
    batches: OpenBatches,
    usage: Usage,
    groups: groups::Slots,
    /// The number of groups ever opened, which is the id of the next one.
    groups_opened: u64,
    names: BTreeMap<GroupName, GroupId>,
    /// The names of all servers that are members of a group.
    peers: BTreeMap<PeerId, String>,
    timers: Timers,
    /// The meta group, if the node is a member of one.
    meta: Option<GroupId>,
    /// The name of the meta group's cluster; empty without one.
    cluster: String,
    assigned: Assigned,
    /// This server's last report to the meta group.
    reported: Option<server_report::Reported>,
    /// Groups that have reached their target membership, which must be reported to the meta group.
    resized: Vec<GroupId>,
    /// Groups with something to flush once the commands are drained.
    flushes: Flushes,
    steps: Steps,
    service: Service,
    delivery: Delivery,
    retention: Retention,
    sourcing: sourcing::Sourcing,
}

/// Creates the catchup budget. One peer may use at most three quarters, so that a dead peer does
/// not block the others.
fn budget(limits: &Limits) -> Budget {
    let max = limits.stream_catchups_in_flight.get();
    let max_per_peer = max - max / 4;
    inject_bug!(limits, CatchupTakesWholeBudget, max_per_peer = max);
    Budget::new(max, max_per_peer)
}

impl Node {
    /// Creates a node. Each configured group starts when its [`Event::Opened`] arrives.
    ///
    /// # Errors
    /// [`ConfigError`] names the first invalid field.
    pub fn new(config: Config) -> Result<Self, ConfigError> {
        validate_config::check(&config)?;
        let me = PeerId::from_name(&config.name);
        let mut node = Self {
            me,
            now: Time::ZERO,
            started: None,
            random: Random::new(Random::salt(config.seed, &config.name)),
            out: Outbox::new(),
            ledger: Ledger::new(config.groups.len()),
            budget: budget(&config.limits),
            pace: Pace::default(),
            batches: OpenBatches::default(),
            usage: Usage::default(),
            groups: groups::Slots::default(),
            groups_opened: 0,
            names: BTreeMap::new(),
            peers: names_of_peers(&config),
            timers: Timers::default(),
            flushes: Flushes::default(),
            steps: Steps::None,
            meta: None,
            cluster: String::new(),
            assigned: Assigned::default(),
            reported: None,
            resized: Vec::new(),
            service: Service::default(),
            delivery: Delivery::default(),
            retention: Retention::default(),
            sourcing: sourcing::Sourcing::default(),
            config,
        };
        #[cfg(feature = "canaries")]
        {
            node.out.canary = node.config.limits.canary;
        }
        for (index, config) in (0_u32..).zip(node.config.groups.clone()) {
            if let GroupKind::Meta(meta) = &config.kind {
                node.meta = Some(GroupId(index));
                node.cluster.clone_from(&meta.cluster);
            }
            node.add_group(GroupId(index), NewGroup::from(&config));
        }
        Ok(node)
    }

    fn add_group(&mut self, id: GroupId, new: NewGroup) {
        self.names.insert(new.name.clone(), id);
        let me = self.me;
        let named = new.topic.as_ref().filter(|topic| !topic.account.is_empty());
        let account = named.map_or(ClientInfo::GLOBAL_ACCOUNT, |topic| &topic.account);
        let account = self.usage.account(account);
        let mut group = Group::new(id, new, me, &mut self.context());
        group.account = account;
        match &mut group.machine {
            StateMachine::Stream(stream) => stream.set_domain(&self.config.domain),
            StateMachine::Meta(meta) => meta.name_servers(self.peers.clone()),
            StateMachine::Plain(_) | StateMachine::Consumer(_) => {}
        }
        self.groups.insert(group);
        self.groups_opened += 1;
    }

    fn context(&mut self) -> Context<'_> {
        borrow_context!(self, AccountNumber::default())
    }

    fn group_at(&self, id: GroupId) -> Option<&Group> {
        self.groups.get(id.0 as usize)?.as_deref()
    }

    /// Handles one event that happened at `now`.
    ///
    /// Time never runs backwards: a `now` earlier than that of a previous event counts as the
    /// previous event's time. An event that breaks the contract causes a [`Report::Misuse`].
    pub fn handle(&mut self, now: Time, mut event: Event) {
        self.now = self.now.max(now);
        self.started.get_or_insert(self.now);
        if !self.admit(&mut event) {
            return;
        }
        match event {
            Event::Opened { group, disk } => self.opened(group, disk),
            Event::Received { from, subject, reply, payload } => {
                self.receive(from, &subject, reply, &payload);
            }
            Event::Connected(peer) if self.pace.options.quick_rejoin => {
                for group in self.groups().collect::<Vec<_>>() {
                    self.with(group, |group, cx| group.raft.greet(cx, peer));
                }
            }
            Event::Connected(_) | Event::Disconnected(_) => {}
            Event::Announced { peer, binary_snapshots } => self.announced(peer, binary_snapshots),
            Event::Request { id, group, request } => self.request(id, group, request),
            Event::Submit { id, group, request } => self.submit(id, group, request),
            Event::Written { through } => {
                self.flushes.written(through);
                while let Some(group) = self.out.next_written(through) {
                    self.with(group, |group, cx| group.raft.handle_written(cx, through));
                }
            }
            Event::WriteFailed { group, failure, .. } => {
                self.with(group, |group, cx| group.handle_failure(cx, &failure));
            }
            Event::StoreFailed { group, failure } => {
                self.with(group, |group, cx| group.handle_store_failure(cx, &failure));
            }
            Event::Stored { through } => {
                while let Some(group) = self.out.next_stored(through) {
                    self.with(group, |group, _| group.handle_stored(through));
                }
            }
            Event::StoreSynced { group, through } => {
                self.with(group, |group, cx| group.handle_synced(cx, through));
            }
            Event::Loaded { load, records } => {
                self.with_load(load, |group, cx| group.handle_loaded(cx, load, &records));
            }
            Event::Read { load, messages, next } => {
                self.with_load(load, |group, cx| group.handle_read(cx, load, &messages, next));
            }
            Event::LoadFailed { load, failure } => {
                self.with_load(load, |group, cx| group.handle_load_failed(cx, load, &failure));
            }
            Event::MessagesLost { load, lost } => {
                self.with_load(load, |group, cx| group.handle_messages_lost(cx, load, lost));
            }
            Event::Applied { group, through } => {
                let says = StateMachineEvent::Processed { through, applied: through };
                self.with(group, |group, cx| group.handle_state_machine_event(cx, says));
            }
            Event::SnapshotTaken { group, index, data } => {
                self.with(group, |group, cx| group.handle_snapshot_taken(cx, index, data));
            }
            Event::Machine { group, says } => {
                self.with(group, |group, cx| group.handle_state_machine_event(cx, says));
            }
            Event::DeadlineReached => self.deadline_reached(),
            Event::Assigned { group, sync } => {
                self.with(group, |group, _| group.assigned(sync));
            }
            Event::ConfigurationLogged { group } => {
                self.with(group, |group, _| group.configure_from_log());
            }
            Event::SnapshotLoaded { load, part } => {
                self.with_load(load, |group, cx| group.raft.handle_snapshot_loaded(cx, load, part));
            }
            Event::DiskFull(full) => self.pace.disk_full = full,
            Event::DiskExhausted(exhausted) => self.pace.disk_exhausted = exhausted,
            Event::Corrupt { group, damaged } => {
                self.with(group, |group, cx| group.handle_corruption(cx, damaged));
            }
            Event::Summaries { load, summaries, next } => self.with_load(load, |group, cx| {
                if let StateMachine::Stream(stream) = &mut group.machine {
                    stream.handle_summaries(cx, load, &summaries, next);
                }
            }),
            Event::CompactLog(group) => {
                self.with(group, |group, _| group.compaction_requested = true)
            }
            Event::SelfManaged { group } => self.with(group, Group::set_self_managed),
            Event::ServersNamed(names) => self.name_servers(names),
            Event::ServerTold { peer, server } => self.handle_server_report(peer, *server),
            Event::WallClockBehind { by } => self.wall_clock_behind(by),
            Event::Options(options) => {
                self.pace.options = *options;
                self.start_service();
            }
            Event::Client(event) => self.handle_client_event(event),
        }
        self.settle();
    }

    /// Runs the work that an event causes between groups, including their messages to each other.
    fn settle(&mut self) {
        while let Some((subject, reply, payload)) = self.out.next_own() {
            self.receive(Some(self.me), &subject, reply, &payload);
        }
        if self.meta.is_some() && core::mem::replace(&mut self.steps, Steps::None) != Steps::Small {
            self.follow_assignments();
            self.follow_meta_membership();
            self.report_resized();
            self.replace_meta_log();
            self.open_blank();
            self.erase_removed_replicas();
            self.report_server();
        }
        while let Some((group, token)) = self.budget.woken() {
            self.with(group, |group, cx| group.budget_available(cx, token));
        }
    }

    /// Passes a server's support for binary snapshots to every group.
    fn announced(&mut self, peer: PeerId, binary_snapshots: bool) {
        for group in self.groups().collect::<Vec<_>>() {
            self.with(group, |group, cx| group.announced(cx, peer, binary_snapshots));
        }
    }

    /// Replaces the known names of servers, but keeps those of current members.
    fn name_servers(&mut self, names: Vec<String>) {
        let groups = self.groups.iter().flatten();
        self.peers.retain(|peer, _| groups.clone().any(|group| group.has(*peer)));
        self.peers.extend(names_of_peers(&self.config));
        let names = names.into_iter().chain([self.config.name.clone()]);
        self.peers.extend(names.map(|name| (PeerId::from_name(&name), name)));
    }

    /// Moves the deadlines of all groups that depend on message timestamps.
    fn wall_clock_behind(&mut self, by: Duration) {
        self.pace.wall.behind = by;
        for group in self.groups().collect::<Vec<_>>() {
            self.with(group, |group, cx| group.wall_clock_changed(cx));
        }
    }

    /// Passes a server's report to the meta group, if the server is a member of it.
    fn handle_server_report(&mut self, peer: PeerId, server: Server) {
        let member = |meta: &GroupId| self.group_at(*meta).is_some_and(|group| group.has(peer));
        if let Some(meta) = self.meta.filter(member) {
            self.peers.insert(peer, server.name.clone());
            self.with(meta, |group, _| group.handle_server_report(peer, server));
        }
    }

    /// Returns the next command. Call it until it returns `None`.
    pub fn poll(&mut self) -> Option<Command> {
        while self.out.is_empty() {
            if self.retention.is_due() {
                self.run_retention();
                continue;
            }
            if self.sourcing.is_due() {
                self.run_sourcing();
                continue;
            }
            if self.service_is_due() {
                self.run_service();
                continue;
            }
            if self.delivery.is_due() {
                self.run_delivery();
                continue;
            }
            if !self.flush_next() {
                return None;
            }
        }
        let mut command = self.out.pop()?;
        self.name_leader(&mut command);
        self.ledger.issued(&command, self.now);
        Some(command)
    }

    /// Returns when to send [`Event::DeadlineReached`], and why; `None` if no timer is running.
    /// While commands are waiting to be polled, the deadline is the time of the last event.
    pub fn deadline(&self) -> Option<(Time, Wake)> {
        let due = self.service_is_due() || self.delivery.is_due() || self.retention.is_due();
        if !self.out.is_empty() || due || self.sourcing.is_due() {
            return Some((self.now, Wake::Commands));
        }
        let groups = self.timers.deadline();
        let flush = self.flushes.due(self.now, self.pace.options.flushes_in_flight);
        if flush == Some(self.now) {
            return Some((self.now, Wake::Commands));
        }
        let flush = flush.map(|time| (time, Wake::Commands));
        let others =
            [flush, self.service.deadline(), self.delivery.deadline(), self.retention.deadline()];
        others.into_iter().flatten().chain(self.sourcing.deadline()).chain(groups).min()
    }

    /// The configuration that the node was created with.
    pub const fn config(&self) -> &Config {
        &self.config
    }

    /// The options from the last [`Event::Options`].
    pub const fn options(&self) -> &Options {
        &self.pace.options
    }

    /// Looks up an open group by name.
    pub fn group(&self, name: &GroupName) -> Option<GroupId> {
        self.names.get(name).copied()
    }

    /// Returns a group's Raft state; `None` if there is no such group.
    pub fn status(&self, group: GroupId) -> Option<raft::Status> {
        self.group_at(group).map(Group::status)
    }

    /// Returns the `applied` index of a group's [`status`](Self::status), cheaply enough to call
    /// after every event; `None` if there is no such group.
    pub fn applied(&self, group: GroupId) -> Option<Index> {
        self.group_at(group).map(Group::applied)
    }

    /// Returns whether this replica of a group is current at `now`, and if not, why; `None` if
    /// there is no such group. A `now` before the last event counts as that event's time.
    pub fn health(&self, group: GroupId, now: Time) -> Option<Health> {
        let (group, now) = (self.group_at(group)?, now.max(self.now));
        Some(self.unless_overdue(group, now, group.reported_health(now, &self.config.timers)))
    }

    /// Returns a consumer's replica; `None` if the group is not a consumer's.
    pub fn consumer(&self, group: GroupId) -> Option<&Consumer> {
        match &self.group_at(group)?.machine {
            StateMachine::Consumer(consumer) => Some(consumer),
            StateMachine::Plain(_) | StateMachine::Stream(_) | StateMachine::Meta(_) => None,
        }
    }

    /// Bytes in flight for all stream catchups that the node serves. This exceeds
    /// [`Limits::stream_catchups_in_flight`](crate::limits::Limits::stream_catchups_in_flight) only
    /// if a single catchup does.
    pub const fn catchup_bytes(&self) -> u64 {
        self.budget.total()
    }

    fn receive(
        &mut self,
        from: Option<PeerId>,
        subject: &Subject,
        reply: Option<Subject>,
        payload: &Bytes,
    ) {
        let Some(id) = self.out.subscriber(subject) else { return };
        let (found, limit) = (payload.len() as u64, self.config.limits.peer_message.get());
        if found > limit {
            let why = format!("{subject}: message of {found} bytes exceeds the limit of {limit}");
            return self.out.report(id, Report::Refused { from, why });
        }
        if id == service::SERVICE {
            if !self.receive_for_transfer(from, subject, payload) {
                self.handle_notice(from, payload);
            }
            return;
        }
        if self.receive_server_report(id, from, subject, payload)
            || self.receive_barrier(from, subject, payload)
            || self.receive_for_sourcing(from, subject, payload)
        {
            return;
        }
        if self.group_at(id).is_some_and(|group| group.is_info_subject(subject)) {
            let started = self.started.unwrap_or(self.now);
            self.refresh_consumer(id);
            return self.with_names(id, |group, cx, names| {
                group.handle_info_request(cx, names, started, reply);
            });
        }
        if self.group_at(id).is_some_and(|group| group.info.fanouts.await_at(subject)) {
            return self
                .with(id, |group, cx| group.handle_info_response(cx, from, subject, payload));
        }
        let mut reply = reply;
        self.run_step(id, &mut |group, cx, _| {
            let before = group.raft.idle_with(cx, from, subject).filter(|_| group.meta().is_none());
            let Some(before) = before else {
                return group.handle_message(cx, from, subject, reply.take(), payload);
            };
            group.raft.handle_message(cx, from, subject, reply.take(), payload);
            match group.raft.idle_with(cx, from, subject) == Some(before) {
                true => Effect::Contact,
                false => Effect::Any,
            }
        });
    }

    fn request(&mut self, id: RequestId, group: GroupId, request: Request) {
        if self.group_at(group).is_none() {
            return self.out.answer(id, error_answer(ApiError::STREAM_NOT_FOUND));
        }
        if let Request::Linearizable(query) = request {
            let max = self.pace.options.linearizable_reads;
            return self.with(group, |group, cx| group.begin_query(cx, (id, query), max));
        }
        if matches!(request, Request::Info) {
            self.refresh_consumer(group);
        }
        if let Request::Api { client, subject, payload } = &request {
            let api_request = (client, subject, payload);
            if self.handle_api_query(id, group, api_request) {
                return;
            }
            if self.group_at(group).is_some_and(|group| group.meta().is_some()) {
                return self.handle_api_change(group, id, api_request);
            }
        }
        let only_proposes = match &request {
            Request::Publish { header, .. } => header.is_empty(),
            request => matches!(request, Request::Propose { .. }),
        };
        let mut request = Some(request);
        self.run_step(group, &mut |group, cx, names| {
            let before = group.raft.queued_bytes();
            if let Some(request) = request.take() {
                group.request(cx, names, id, request);
            }
            match only_proposes && group.raft.queued_bytes() > before {
                true => Effect::Queued,
                false => Effect::Any,
            }
        });
    }

    fn deadline_reached(&mut self) {
        self.service_deadline_reached();
        self.delivery.deadline_reached(self.now);
        self.retention_deadline_reached();
        self.sourcing.deadline_reached(self.now);
        let mut repeats = 0;
        while let Some((time, group, wake)) = self.timers.first()
            && time <= self.now
        {
            self.with_names(group, |group, cx, names| {
                group.handle_deadline(cx);
                group.answer_due(cx, names);
                group.retry_fanouts(cx);
            });
            // A deadline that never moves is a bug, and would loop forever. It may recur a few
            // times, because several timers of one group can expire at the same time.
            repeats =
                if self.timers.first() == Some((time, group, wake)) { repeats + 1 } else { 0 };
            assert!(
                repeats < MAX_DEADLINE_REPEATS,
                "the {wake:?} deadline of group {group} is still {time} after it was handled"
            );
        }
    }
}

/// An error response without a stream name: `{"error":{…}}`.
fn error_answer(error: ApiError) -> Answer {
    Answer::Json(PublishAckResponse { error: Some(error), ..Default::default() }.to_bytes())
}

/// The API error for a rejected proposal.
fn refusal(error: ProposeError) -> ApiError {
    match error {
        ProposeError::Busy => ApiError::INSUFFICIENT_RESOURCES,
        ProposeError::TooLarge => ApiError::STREAM_MESSAGE_EXCEEDS_MAXIMUM,
        ProposeError::NotLeader => ApiError::CLUSTER_NOT_LEADER,
    }
}

fn names_of_peers(config: &Config) -> BTreeMap<PeerId, String> {
    let members = config.groups.iter().flat_map(|group| &group.members);
    members.map(|name| (PeerId::from_name(name), name.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Charge;

    /// Upstream defect 46.
    #[test]
    fn a_dead_peer_leaves_room_for_the_catchups_of_others() {
        let mut budget = budget(&Limits::default());
        let mut take = |peer: &str, streams: u32| {
            let mut taken = 0;
            for group in 0..streams {
                let mut charge = Charge::of(Some(PeerId::from_name(peer)));
                let waiter = (GroupId(group), [peer.as_bytes()[0]; 8]);
                taken += u64::from(budget.try_add(waiter, &mut charge, 1 << 20));
            }
            taken
        };
        assert_eq!((take("dead", 1_000), take("living", 10)), (48, 10), "of 64 MiB");
    }
}
