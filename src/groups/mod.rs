//! Raft groups, each connected to its state machine, and the state that they share. The coordinator
//! has one set of them, with only the meta group, and each shard has another.
//!
//! Nothing here calls JetStream. It acts on a group through [`Groups::with`], and learns of changes
//! from the [`Journal`].

// `group` connects one Raft instance to its state machine: `plain` (with `state_machine_events` and `lag`),
// `stream`, `consumer` or `meta`. `events` finds the groups that an event concerns, and `step` runs
// them. `assigned` opens and closes the groups that the meta group assigns here, and `replica_gc`
// erases removed replicas. `resizing`, `scale_up` and `membership` change members. `info_requests`
// responds to other servers. `routing` passes requests to leaders, and
// `machines` has the plain groups that are created at run time. `liveness` follows the peers.
// `disk_repair` and `recovery` bring damaged groups back into service.
// `charges` and `footprint` count the bytes of streams, `costs` their memory, and `memory` keeps the ledger.
// `view` follows the coordinator, and `handover` passes on the leaderships of an unfit server.
pub(crate) mod assigned;
mod charges;
mod compaction;
pub(crate) mod consumer;
pub(crate) mod control;
pub(crate) mod costs;
mod departure;
mod disk_repair;
mod events;
mod flushes;
mod footprint;
pub(crate) mod group;
pub(crate) mod handover;
mod info;
mod info_requests;
pub(crate) mod invariants;
pub(crate) mod journal;
mod lag;
mod linearizable;
pub(crate) mod liveness;
pub(crate) mod machines;
mod member_settings;
pub(crate) mod membership;
pub(crate) mod memory;
pub(crate) mod meta;
pub(crate) mod meta_host;
mod outcomes;
mod plain;
pub(crate) mod readers;
pub(crate) mod recovery;
mod replica_gc;
mod resizing;
pub(crate) mod retirement;
pub(crate) mod routing;
mod scale_up;
pub(crate) mod siblings;
pub(crate) mod slots;
mod state_machine_events;
mod step;
pub(crate) mod stream;
mod stretch;
pub(crate) mod succession;
mod sweep;
mod tidying;
pub(crate) mod timers;
pub(crate) mod totals;
pub(crate) mod view;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use self::assigned::Assigned;
use self::flushes::Flushes;
use self::group::{Group, NewGroup, StateMachine};
use self::journal::Journal;
use self::slots::Slots;
use self::stretch::Stretch;
use self::timers::Timers;
use self::view::View;
use crate::canary::inject_bug;
use crate::config::{Config, GroupKind};
use crate::consumer::Consumer;
use crate::exchange::ToCoordinator;
use crate::ids::{GroupId, GroupName, PeerId};
use crate::internal::budget::Budget;
use crate::internal::common::Common;
use crate::internal::context::Context;
use crate::internal::open_batches::OpenBatches;
use crate::internal::outbox::Outbox;
use crate::internal::random::Random;
use crate::internal::sorted::SortedMap;
use crate::internal::usage::{AccountNumber, Usage};
use crate::ledger::Part;
use crate::limits::Limits;
use crate::raft::{Health, ProposeError};
use crate::setup::Setup;
use crate::stream::Stream;
use crate::time::Time;
use crate::wake::{Wake, earliest};
use crate::wire::{ApiError, ClientInfo};

/// Borrows the fields of [`Groups`] that make up a [`Context`] for an account. Unlike a method, it
/// leaves the other fields free.
macro_rules! borrow_context {
    ($groups:ident, $account:expr, $timers:expr) => {
        $crate::internal::context::Context {
            now: $groups.now,
            limits: $groups.memory.limits(&$groups.config.limits),
            timers: $timers,
            random: &mut $groups.random,
            out: &mut $groups.out,
            budget: &mut $groups.budget,
            common: &mut $groups.common,
            batches: &$groups.batches,
            stored: $groups.usage.stored($account),
        }
    };
}
use borrow_context;

/// Applies what the totals of [`Memory`](memory::Memory) allow. The pool sizes the catchups of several shards.
macro_rules! review_memory {
    ($groups:ident) => {{
        let $crate::groups::Groups { memory, common, budget, out, config, siblings, view, .. } =
            &mut *$groups;
        let assignments = siblings.is_home().then(|| view.assignments());
        memory.count_shared(budget.total(), out, assignments);
        memory.review(&mut common.allowed, &config.limits, siblings.is_home().then_some(&mut *out));
        if siblings.workers == 0 {
            let max = memory
                .limit($crate::ledger::Part::Catchups, config.limits.stream_catchups_in_flight);
            $crate::groups::size_budget(budget, max.max(1), &config.limits);
            if let Some(clients) = common.options.clients.as_ref().filter(|_| out.clients.enabled) {
                out.clients
                    .recent
                    .resize(memory.limit($crate::ledger::Part::Recent, clients.cache));
            }
        }
    }};
}
pub(crate) use review_memory;

/// The replicas of one part of a node.
#[derive(Debug)]
pub(crate) struct Groups {
    pub(crate) config: Config,
    pub(crate) me: PeerId,
    pub(crate) now: Time,
    /// The time of the first event.
    pub(crate) started: Option<Time>,
    pub(crate) random: Random,
    pub(crate) out: Outbox,
    /// The messages for the coordinator.
    pub(crate) mail: VecDeque<ToCoordinator>,
    pub(crate) siblings: siblings::Siblings,
    pub(crate) budget: Budget,
    pub(crate) memory: memory::Memory,
    pub(crate) common: Common,
    pub(crate) batches: OpenBatches,
    pub(crate) usage: Usage,
    pub(crate) footprint: footprint::Footprint,
    pub(crate) slots: Slots,
    /// The number of groups ever opened, which is the id of the next one.
    pub(crate) groups_opened: u64,
    /// The open groups, and the configured ones of the other part.
    pub(crate) names: SortedMap<GroupName, GroupId>,
    /// The names of all servers that are members of a group.
    pub(crate) peers: BTreeMap<PeerId, String>,
    timers: Timers,
    tidying: tidying::Tidying,
    stretch: Stretch,
    pub(crate) view: View,
    /// The meta group, if the node is a member of one.
    pub(crate) meta: Option<GroupId>,
    /// The cluster's name, from the meta group or else the options for clients.
    pub(crate) cluster: String,
    pub(crate) assigned: Assigned,
    /// Groups that have reached their target membership, which must be reported to the meta group.
    resized: Vec<GroupId>,
    /// Groups with something to flush once the commands are drained.
    flushes: Flushes,
    /// Whether a step had an effect on which the assignments may depend.
    has_changed: bool,
    tickets: recovery::Tickets,
    copies: recovery::Copies,
    pub(crate) superseded: recovery::Superseded,
    pub(crate) journal: Journal,
}

/// Creates the catchup budget.
fn budget(limits: &Limits) -> Budget {
    let mut budget = Budget::new(u64::MAX, u64::MAX);
    size_budget(&mut budget, limits.stream_catchups_in_flight.get(), limits);
    budget
}

/// One peer may use at most three quarters, so that a dead peer does not block the others.
pub(crate) fn size_budget(budget: &mut Budget, max: u64, limits: &Limits) {
    let max_per_peer = max - max / 4;
    inject_bug!(limits, CatchupTakesWholeBudget, max_per_peer = max);
    budget.resize(max, max_per_peer);
}

impl Groups {
    /// Creates the meta group of a valid configuration, or for the home shard all its other groups.
    pub(crate) fn new(
        now: Time,
        config: Config,
        setup: &Setup,
        shard: Option<siblings::Siblings>,
    ) -> Self {
        let (is_coordinator, siblings) = (shard.is_none(), shard.unwrap_or_default());
        let seed = Random::salt(config.seed, &config.name);
        let me = PeerId::from_name(&config.name);
        let mut groups = Self {
            me,
            now: Time::ZERO,
            started: None,
            random: Random::new(if is_coordinator {
                Random::salt(seed, "coordinator")
            } else {
                seed
            }),
            out: Outbox::new(),
            mail: VecDeque::new(),
            siblings,
            budget: budget(&config.limits),
            memory: memory::Memory::default(),
            common: Common::new(setup.options.clone(), setup.disk),
            batches: OpenBatches::default(),
            usage: Usage::default(),
            footprint: footprint::Footprint::default(),
            slots: Slots::default(),
            groups_opened: config.groups.len() as u64,
            names: SortedMap::new(),
            peers: names_of_peers(&config),
            timers: Timers::default(),
            tidying: tidying::Tidying::default(),
            stretch: Stretch::default(),
            view: View::default(),
            flushes: Flushes::default(),
            has_changed: false,
            tickets: recovery::Tickets::default(),
            copies: recovery::Copies::default(),
            superseded: recovery::Superseded::default(),
            meta: None,
            cluster: String::new(),
            assigned: Assigned::default(),
            resized: Vec::new(),
            journal: Journal::default(),
            config,
        };
        #[cfg(feature = "canaries")]
        {
            groups.out.canary = groups.config.limits.canary;
        }
        groups.out.is_of_worker = !groups.siblings.is_home();
        for (index, config) in (0_u32..).zip(groups.config.groups.clone()) {
            if let GroupKind::Meta(meta) = &config.kind {
                groups.meta = Some(GroupId(index));
                groups.cluster.clone_from(&meta.cluster);
                if setup.find_shared(GroupId(index)).is_none() {
                    groups.common.options.server.get_or_insert_default();
                }
            } else if !groups.siblings.is_home() {
                continue;
            }
            groups.names.insert(config.name.clone(), GroupId(index));
            if matches!(config.kind, GroupKind::Meta(_)) == is_coordinator {
                groups.add_group(GroupId(index), NewGroup::from(&config));
            }
        }
        if let Some(clients) = setup.options.clients.as_ref().filter(|_| groups.cluster.is_empty())
        {
            groups.cluster.clone_from(&clients.cluster);
        }
        groups.set_time(now);
        groups.prepare_configured(setup);
        groups
    }

    /// Tells each configured group whether nats-servers may be among its members.
    fn prepare_configured(&mut self, setup: &Setup) {
        for id in self.ids().collect::<Vec<_>>() {
            match setup.find_shared(id).map(|shared| shared.sync.clone()) {
                None => self.with(id, Group::set_self_managed),
                Some(Some(sync)) => self.with_stream(id, |stream, _| stream.set_sync(sync)),
                Some(None) => {}
            }
        }
    }

    /// Starts a shard's ledger.
    pub(crate) fn limit_memory(&mut self, setup: &Setup) {
        self.memory.start(setup.memory_budget, &self.config.limits);
        self.memory.note_driver(Part::Process, setup.process_memory);
        review_memory!(self);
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
            StateMachine::Stream(stream) => {
                self.usage.count_stream(account, stream.config().storage, 1);
                stream.set_domain(&self.config.domain);
                stream.is_suspended = self.usage.is_disabled(account);
            }
            StateMachine::Meta(meta) => meta.name_servers(self.peers.clone()),
            StateMachine::Plain(_) | StateMachine::Consumer(_) => {}
        }
        self.footprint.update(&mut group);
        self.slots.insert(group);
        self.groups_opened = self.groups_opened.max(u64::from(id.0) + 1);
    }

    fn context(&mut self) -> Context<'_> {
        borrow_context!(self, AccountNumber::default(), &self.config.timers)
    }

    pub(crate) fn group_at(&self, id: GroupId) -> Option<&Group> {
        self.slots.get(id)
    }

    /// The open groups in ascending order.
    pub(crate) fn ids(&self) -> impl Iterator<Item = GroupId> {
        self.slots.iter().map(|group| group.id)
    }

    /// Sends a message to the coordinator.
    pub(crate) fn tell(&mut self, message: ToCoordinator) {
        self.mail.push_back(message);
    }

    /// Advances the time. It never runs backwards.
    pub(crate) fn set_time(&mut self, now: Time) {
        self.now = self.now.max(now);
        self.started.get_or_insert(self.now);
    }

    pub(crate) fn stream(&self, id: GroupId) -> Option<&Stream> {
        self.group_at(id)?.stream()
    }

    /// A stream, for a change after which its group need not settle.
    pub(crate) fn stream_mut(&mut self, id: GroupId) -> Option<&mut Stream> {
        self.slots.get_mut(id)?.stream_mut()
    }

    pub(crate) fn consumer(&self, id: GroupId) -> Option<&Consumer> {
        self.slots.consumer(id)
    }

    /// The wall-clock time of the current event.
    pub(crate) fn wall_time(&self) -> Time {
        self.common.wall.at(self.now)
    }

    /// Bytes in flight for all stream catchups that the node serves.
    pub(crate) const fn catchup_bytes(&self) -> u64 {
        self.budget.total()
    }

    /// The earliest deadline of a group, or the time at which the next group may flush.
    pub(crate) fn deadline(&self) -> Option<(Time, Wake)> {
        let flush = self.next_flush().map(|time| (time, Wake::Commands));
        let free = earliest!(self.common.work.deadline(), self.tidying.deadline());
        let free = free.map(|time| (time, Wake::Work));

        earliest!(flush, free, self.timers.deadline())
    }

    /// When the next group may flush, unless a write completes earlier; `None` if none waits.
    pub(crate) fn next_flush(&self) -> Option<Time> {
        self.flushes.due(self.now, &self.common)
    }

    /// Does the work for the assignments that the steps since the last call may have left.
    pub(crate) fn follow_steps(&mut self) {
        if self.meta.is_some() && !self.view.is_changing && core::mem::take(&mut self.has_changed) {
            self.report_resized();
            self.open_blank();
            recovery::Copies::reinstate(self);
            self.erase_removed_replicas();
        }
    }

    /// Whether a replica is current at `now`, and if not, why. Only the node knows overdue commands.
    pub(crate) fn health(&self, id: GroupId, now: Time) -> Option<Health> {
        let group = self.group_at(id)?;
        Some(group.reported_health(now, self.timers_of(group), &self.common))
    }

    /// Continues the catchups for which the budget has room again.
    pub(crate) fn wake_catchups(&mut self) {
        while let Some((group, token)) = self.budget.woken() {
            self.with_stream(group, |stream, cx| stream.budget_available(cx, token));
        }
    }
}

/// The API error for a rejected proposal.
fn refusal(error: ProposeError) -> ApiError {
    match error {
        ProposeError::Busy => ApiError::INSUFFICIENT_RESOURCES,
        ProposeError::TooLarge => ApiError::STREAM_MESSAGE_EXCEEDS_MAXIMUM,
        ProposeError::NotLeader => ApiError::CLUSTER_NOT_LEADER,
    }
}

pub(crate) fn names_of_peers(config: &Config) -> BTreeMap<PeerId, String> {
    let members = config.groups.iter().flat_map(|group| &group.members);
    members.map(|name| (PeerId::from_name(name), name.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::internal::budget::Charge;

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
