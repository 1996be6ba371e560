//! The read-only queries of a node.

use alloc::string::String;
use alloc::vec::Vec;

use super::Node;
use crate::cluster::assignments::{Assignments, StreamKey};
use crate::command::Leadership;
use crate::config::Config;
use crate::consumer::Consumer;
use crate::event::Address;
use crate::groups::Groups;
use crate::groups::costs::Held;
use crate::groups::group::Group;
use crate::groups::memory::MemoryUse;
use crate::groups::totals::ReplicaTotals;
use crate::ids::{ByteCount, GroupId, GroupName, Index, PeerId};
use crate::internal::client_link::ClientCounters;
use crate::internal::work::Work;
use crate::ledger::{Kind, Part};
use crate::machine::{ACCOUNT, PlacedGroup};
use crate::options::Options;
use crate::raft::{self, Health};
use crate::relay::lookup::find;
use crate::shard::Shard;
use crate::time::Time;
use crate::wire::ApiError;
use crate::wire::control::Unfit;

/// An inconsistency in a node's state. It is always a bug in this crate, whatever the input was.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("group {group}: {what}")]
pub struct InvariantViolation {
    /// The affected group, or `node` for the state that the groups share.
    pub group: GroupName,
    /// A description of the inconsistency.
    pub what: String,
}

impl Node {
    /// The configuration that the node was created with.
    pub const fn config(&self) -> &Config {
        &self.pool.home.groups.config
    }

    /// The options of the node's [`Setup`](crate::Setup), with the changes that the driver has sent since.
    pub const fn options(&self) -> &Options {
        &self.pool.home.groups.common.options
    }

    /// Looks up an open group by name.
    pub fn group(&self, name: &GroupName) -> Option<GroupId> {
        self.pool.shards().find_map(|shard| shard.groups.names.get(name).copied())
    }

    /// The open groups in ascending order: those of the configuration, and then those that the meta
    /// group has assigned to this server.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        let configured = self.config().groups.len() as u32;
        let open = self.pool.shards().flat_map(|shard| shard.groups.ids());
        let mut assigned: Vec<_> = open.filter(|id| id.0 >= configured).collect();
        assigned.sort();
        (0..configured).map(GroupId).chain(assigned)
    }

    /// Returns a group's Raft state; `None` if there is no such group.
    pub fn status(&self, group: GroupId) -> Option<raft::Status> {
        self.group_at(group)
            .map(|group| group.member.raft.status_with(&self.pool.home.groups.common.pairs))
    }

    /// Returns the `applied` index of a group's [`status`](Self::status), cheaply enough to call
    /// after every event; `None` if there is no such group.
    pub fn applied(&self, group: GroupId) -> Option<Index> {
        self.group_at(group).map(Group::applied)
    }

    /// Returns who leads a group, and whether this node takes its proposals; `None` if there is no
    /// such group. To learn of changes without polling, set
    /// [`Options::leadership_changes`](crate::options::Options::leadership_changes).
    pub fn leadership(&self, group: GroupId) -> Option<Leadership> {
        self.group_at(group).map(Group::leadership)
    }

    /// Returns whether this replica of a group is current at `now`, and if not, why; `None` if
    /// there is no such group. A `now` before the last event counts as that event's time.
    pub fn health(&self, group: GroupId, now: Time) -> Option<Health> {
        let (groups, now) = (&self.pool.of_group(group).groups, now.max(self.pool.home.groups.now));
        let health = self.part(group).health(group, now)?;
        Some(self.coordinator.ledger.unless_overdue(groups, self.group_at(group)?, now, health))
    }

    /// Returns the reason why this server should lead no group; `None` if it is fit.
    pub fn unfit(&self) -> Option<Unfit> {
        self.coordinator.host.groups.common.fitness.unfit()
    }

    /// Whether new clients should come to this server: it is no lame duck, and no peer is fitter.
    pub fn wants_clients(&self) -> bool {
        self.coordinator.wants_clients()
    }

    /// Whether a running server may still have to copy a stream or consumer in memory from this one,
    /// or needs this lame duck to prepare a group for the loss of two of its three servers.
    /// Before an orderly stop, a driver then sends [`Event::LameDuck`](crate::event::Event::LameDuck),
    /// upon which the node asks its peers, and runs on for a limited time while this holds.
    ///
    /// It also holds while a leader that is stepping down completes its clients' requests.
    pub fn is_needed(&self) -> bool {
        let hands_over =
            |groups: &crate::groups::Groups| groups.slots.iter().any(|it| it.succession.is_some());
        hands_over(&self.coordinator.host.groups)
            || self.pool.shards().any(|shard| {
                hands_over(&shard.groups)
                    || crate::groups::recovery::is_needed(&shard.groups)
                    || crate::groups::retirement::is_needed(&shard.groups)
            })
    }

    /// Returns a consumer's replica; `None` if the group is not a consumer's.
    pub fn consumer(&self, group: GroupId) -> Option<&Consumer> {
        self.part(group).consumer(group)
    }

    /// Bytes in flight for all stream catchups that the node serves. This exceeds
    /// [`Limits::stream_catchups_in_flight`](crate::limits::Limits::stream_catchups_in_flight) only
    /// by one read of each shard.
    pub const fn catchup_bytes(&self) -> u64 {
        self.pool.catchup_bytes()
    }

    /// The meta group's assignments, as far as this node has applied them; `None` if the node has
    /// no meta group.
    pub fn assignments(&self) -> Option<&Assignments> {
        Some(self.coordinator.host.meta()?.assignments())
    }

    /// The group of a stream that the meta group assigned to this server; `None` unless it is
    /// running here.
    pub fn assigned_stream(&self, key: &StreamKey) -> Option<GroupId> {
        self.pool.of_stream(key).groups.assigned_stream(key)
    }

    /// The group of a consumer that the meta group assigned to this server; `None` unless it is
    /// running here.
    pub fn assigned_consumer(&self, key: &StreamKey, name: &str) -> Option<GroupId> {
        self.pool.of_stream(key).groups.assigned_consumer(key, name)
    }

    /// The stream for which the meta group assigned a group to this server, and the consumer's name
    /// if it is a consumer's group. `None` for a configured or closed group.
    pub fn assigned_to(&self, group: GroupId) -> Option<(&StreamKey, Option<&str>)> {
        let assigned = &self.part(group).assigned;
        let consumer = || assigned.consumer_of(group).map(|(key, name)| (key, Some(name)));
        assigned.stream_of(group).map(|key| (key, None)).or_else(consumer)
    }

    /// The plain groups that the meta group has placed, by kind and name, as far as this node has
    /// applied its log.
    pub fn placed_groups(&self) -> impl Iterator<Item = PlacedGroup> {
        self.pool.home.groups.placed_groups()
    }

    /// Looks up a plain group that the meta group has placed.
    pub fn placed_group(&self, kind: &str, name: &str) -> Option<PlacedGroup> {
        self.pool.home.groups.placed_group(kind, name)
    }

    /// The kind and name of a plain group that the meta group placed on this server. A driver calls it
    /// for each [`Command::OpenGroup`](crate::Command::OpenGroup), to create the state machine.
    pub fn placed_as(&self, group: GroupId) -> Option<(&str, &str)> {
        let key =
            self.pool.home.groups.assigned.stream_of(group).filter(|key| key.account == ACCOUNT)?;
        Some(key.name.split_once('/').unwrap_or(("", &key.name)))
    }

    /// Bytes of messages from NATS clients that the node has taken and not yet answered, including
    /// a fixed overhead for each. A driver should stop reading from the NATS server well before
    /// this reaches [`ClientOptions::backlog`](crate::options::ClientOptions::backlog).
    pub fn client_backlog(&self) -> u64 {
        self.account_backlog(0)
    }

    /// Like [`client_backlog`](Self::client_backlog), for the account with this number. See
    /// [`ServeAccounts`](crate::event::ClientEvent::ServeAccounts).
    pub fn account_backlog(&self, number: u32) -> u64 {
        let links = self.pool.shards().filter_map(|shard| shard.jetstream.link(number as usize));
        links.map(|link| link.backlog()).sum()
    }

    /// The totals of the service to NATS clients.
    pub const fn client_counters(&self) -> &ClientCounters {
        &self.pool.home.groups.out.clients.counters
    }

    /// Whether the node is connected to the NATS server for clients; `None` if it serves none.
    pub const fn clients_connected(&self) -> Option<bool> {
        let link = &self.pool.home.groups.out.clients;
        if link.enabled && !link.is_only_for_relay { Some(link.is_connected()) } else { None }
    }

    /// The name of a storage limit that the node's streams have reached, so that it refuses
    /// publishes: `stored_bytes`, `max_file_store`, `max_memory_store` or `max_memory`.
    pub fn reached_storage_limit(&self) -> Option<&'static str> {
        let ([memory, files], server) = (
            self.pool.home.groups.common.occupancy.stored_on_node(),
            self.pool.home.groups.common.options.server.as_ref(),
        );
        if memory.saturating_add(files) >= self.pool.home.groups.config.limits.stored_bytes.get() {
            Some("stored_bytes")
        } else if self.pool.home.groups.common.allowed.refuses_data() {
            Some("max_memory")
        } else if files > server?.disk.get() {
            Some("max_file_store")
        } else {
            (memory > server?.memory.get()).then_some("max_memory_store")
        }
    }

    /// Whether this node leads a consumer, and takes its pull requests and acks now.
    pub fn delivers(&self, consumer: GroupId) -> bool {
        let shard = self.pool.of_group(consumer);
        shard.jetstream.delivers(&shard.groups, consumer)
    }

    /// This node's replica of a group, if it has one.
    pub fn replica(&self, address: &Address) -> Option<GroupId> {
        Some(find(&self.pool.of_address(address).groups, address).ok()?.replica()?.id)
    }

    /// The servers of a group, as far as this node knows them.
    ///
    /// # Errors
    /// If it knows no such group.
    pub fn servers_of(&self, address: &Address) -> Result<Vec<PeerId>, ApiError> {
        find(&self.pool.of_address(address).groups, address).map(|found| found.servers())
    }

    /// Whether this node is a member or learner of a group, and its state machine has neither failed nor
    /// fallen [behind](crate::command::Report::Behind). If not, [`Event::Relay`](crate::Event::Relay)
    /// serves a client better than this replica does. A start may take `election_min`.
    pub fn keeps_up(&self, group: GroupId) -> bool {
        let Groups { now, started, config, .. } = &self.pool.home.groups;
        self.group_at(group).is_some_and(|group| {
            let age = now.since(group.created.max(started.unwrap_or(*now)));
            group.keeps_up() && (age < config.timers.election_min || !group.is_starting())
        })
    }

    /// Returns the work done so far that grows with the data. The difference across one event and
    /// its commands measures how long that event delayed others, without a clock.
    pub fn work(&self) -> Work {
        let all = self.pool.shards().map(|shard| shard.groups.common.work.meter.read());
        all.fold(Work::default(), |sum, it| Work {
            visited: sum.visited.wrapping_add(it.visited),
            removed: sum.removed.wrapping_add(it.removed),
        })
    }

    /// Checks the node's internal invariants. Simulations, fuzz targets and tests may call it
    /// between any two events; a production server does not need to.
    ///
    /// Takes time proportional to the groups, their members, and the pending disk operations and
    /// client requests.
    ///
    /// # Errors
    /// The first [`InvariantViolation`] found.
    pub fn check_invariants(&self) -> Result<(), InvariantViolation> {
        let of_shards = self.pool.shards().flat_map(|shard| shard.groups.slots.iter());
        for group in of_shards.chain(self.coordinator.host.group()) {
            group.check_invariants(&self.pool.home.groups.config.limits).map_err(|what| {
                InvariantViolation { group: group.member.raft.name().clone(), what }
            })?;
        }
        let shared = self.pool.shards().try_for_each(|Shard { groups, jetstream, .. }| {
            if self.assignments() != groups.assignments() {
                return Err("a shard's assignments differ from the meta group's".into());
            }
            groups.check_invariants().and_then(|()| jetstream.check_invariants(groups))
        });
        shared.map_err(|what| {
            let group = GroupName::new("node").expect("the name has only letters");
            InvariantViolation { group, what }
        })
    }
}

impl ReplicaTotals {
    /// The totals of a node. It takes no time for each replica.
    pub fn of(node: &Node) -> Self {
        let mut totals = node.coordinator.host.groups.footprint.totals;
        for shard in node.pool.shards() {
            totals.replace(&Self::default(), &shard.groups.footprint.totals);
        }
        totals
    }
}

impl MemoryUse {
    /// The bytes that a node holds for each purpose.
    pub fn of(node: &Node) -> Self {
        let all = || node.pool.shards().map(|it| &it.groups).chain([&node.coordinator.host.groups]);
        let held = all().fold(Held::default(), |sum, groups| sum + groups.memory.own());
        let accounts = node.pool.home.groups.out.links().count() as u32;
        let backlog: u64 = (0..accounts).map(|number| node.account_backlog(number)).sum();
        let (memory, parts) = (&node.pool.home.groups.memory, held.parts);
        let ledger = memory.ledger_with(&held);
        let of_logs = parts[Part::Logs] - held.records - held.changes;
        let buffers = held.changes
            + parts[Part::Batches]
            + parts[Part::Reads]
            + parts[Part::Copies]
            + backlog;
        Self {
            budget: ledger.budget().map(ByteCount::new),
            streams: ByteCount::new(parts[Part::Messages]),
            logs: ByteCount::new(held.records),
            buffers: ByteCount::new(buffers),
            caches: ByteCount::new(parts.of_kind(Kind::Cache)),
            catchups: ByteCount::new(of_logs + node.catchup_bytes()),
            is_short: memory.is_short(),
            ledger,
        }
    }
}
