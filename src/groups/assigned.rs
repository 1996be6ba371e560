//! Opens, updates and closes the groups that the meta group assigned to this server.
//!
//! Invariant: a group's disk is erased only when a meta entry or snapshot shows that its stream or
//! consumer was deleted, or that this server was removed from it; never for lack of information.
//!
//! Upstream: `processClusterCreateStream`, `processClusterUpdateStream` and `processStreamRemoval`
//! in `server/jetstream_cluster.go`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Groups;
use super::group::{Group, NewGroup, StateMachine};
use super::journal::Entry;
use super::plain::Tenure;
use super::recovery::{Copies, Superseded};
use super::replica_gc::RemovedReplicas;
use crate::cluster::assignments::{self, Assignments, Change, StreamKey};
use crate::cluster::consumer_group::target_peers;
use crate::cluster::info_request::Topic;
use crate::command::{Command, Report};
use crate::config::GroupKind;
use crate::event::Opened;
use crate::exchange::{LateDeletions, ToCoordinator};
use crate::ids::{GroupId, GroupName, PeerId};
use crate::internal::hashed::HashMap;
use crate::internal::opaque_box::OpaqueBox;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::raft::Founding;
use crate::subject::Subject;
use crate::time::Duration;
use crate::wire::{ConsumerAssignment, RaftGroup, StorageType, StreamAssignment};

/// The time after the last pulse within which a follower's messages may be from before a partition.
const FOLLOWER_MARGIN: Duration = Duration::from_secs(2);

/// The groups that are open because they are assigned to this server.
#[derive(Debug, Default)]
pub(crate) struct Assigned {
    streams: SortedMap<StreamKey, Running>,
    consumers: SortedMap<(StreamKey, String), Running>,
    /// The stream of each group, and the consumer name if it is a consumer's group.
    owners: HashMap<GroupId, (StreamKey, Option<String>)>,
    pub(super) removed: RemovedReplicas,
    /// Groups with an empty disk, held back until their assignment is confirmed. Otherwise a
    /// deleted group would be bootstrapped again.
    blank: Vec<(GroupId, Opened)>,
}

/// An open group.
#[derive(Debug)]
struct Running {
    group: GroupId,
    name: GroupName,
}

impl Assigned {
    /// The stream that a group belongs to.
    pub(crate) fn stream_of(&self, group: GroupId) -> Option<&StreamKey> {
        self.owners.get(&group).filter(|(_, consumer)| consumer.is_none()).map(|(key, _)| key)
    }

    /// The consumer that a group belongs to.
    pub(crate) fn consumer_of(&self, group: GroupId) -> Option<(&StreamKey, &str)> {
        let (key, consumer) = self.owners.get(&group)?;
        Some((key, consumer.as_deref()?))
    }

    /// Whether any stream runs here, or one of its consumers.
    pub(crate) fn has_streams(&self) -> bool {
        !self.streams.is_empty() || !self.consumers.is_empty()
    }

    /// Registers the open group of a stream or consumer.
    fn put(&mut self, key: StreamKey, consumer: Option<String>, running: Running) {
        self.owners.insert(running.group, (key.clone(), consumer.clone()));
        match consumer {
            Some(name) => self.consumers.insert((key, name), running),
            None => self.streams.insert(key, running),
        };
    }

    /// The consumers of a stream that run here.
    pub(super) fn consumers_of(&self, key: &StreamKey) -> impl Iterator<Item = &str> {
        let running = self.consumers.range((key.clone(), String::new())..);
        running.map_while(move |((stream, name), _)| (stream == key).then_some(name.as_str()))
    }

    /// Unregisters a group. Returns its name if it was registered.
    pub(super) fn take(&mut self, group: GroupId) -> Option<GroupName> {
        let running = match self.owners.remove(&group)? {
            (key, Some(name)) => self.consumers.remove(&(key, name)),
            (key, None) => self.streams.remove(&key),
        };
        running.map(|running| running.name)
    }
}

/// Forgets the group of a deleted stream or consumer. Returns its name unless it is open or already erased.
pub(crate) fn to_erase(groups: &mut Groups, name: &str) -> Option<GroupName> {
    // A group with an invalid name was never opened, and is on no disk.
    let name = GroupName::new(name).ok()?;
    (!groups.assigned.removed.forget(&name) && !groups.names.contains_key(&name)).then_some(name)
}

/// Erases a closed group that was deleted, unless it has stored messages while an earlier run was cut off.
/// A meta replica that may be of another history erases nothing.
pub(crate) fn erase(groups: &mut Groups, name: GroupName) {
    if groups.common.cluster.is_meta_forked {
        return;
    }
    if let Some(since) = groups.common.cluster.was_cut_off {
        groups.out.push(Command::SetAsideIfWritten { name: name.clone(), since });
    }
    groups.out.push(Command::EraseGroup(name));
}

/// Sets a deleted group's replica aside if that is of another history, which the client did not know.
pub(crate) fn keep_if_forked(groups: &mut Groups, name: &str) {
    let id = GroupName::new(name).ok().and_then(|name| groups.names.get(&name).copied());
    let is_needed = |id: &GroupId| {
        let recovery = groups.group_at(*id).map(|group| group.member.raft.recovery());
        recovery.is_some_and(|recovery| recovery.is_forked() && !recovery.is_expendable())
    };
    if let Some(id) = id.filter(is_needed)
        && let Some(group) = groups.remove_group(id)
    {
        Superseded::keep_data(groups, &group);
        groups.out.push(Command::CloseGroup(id));
        groups.assigned.take(id);
    }
}

/// Whether a consumer's acks are of the messages that its stream has at those sequences.
fn follows_its_stream(groups: &Groups, group: &Group) -> bool {
    let StateMachine::Consumer(consumer) = &group.machine else { return false };
    let Topic { account, stream, .. } = &group.info.topic;
    let key = StreamKey { account: account.clone(), name: stream.clone() };
    let Some(own) = groups.assigned_stream(&key).and_then(|id| groups.group_at(id)) else {
        return false;
    };
    let trail = &consumer.extensions.trail;
    let is_contradicted = own.stream().is_some_and(|stream| {
        trail.differs_in(stream.index())
            || own.leading.is_some() && trail.end() > stream.index().last()
    });
    !is_contradicted && !group.member.raft.recovery().went_back()
}

/// Describes a deleted stream that must be set aside, because it has stored messages while its server
/// was cut off. The client that deleted it cannot have known of them.
fn describe_late_messages(groups: &Groups, group: &Group, late: &LateDeletions) -> Option<String> {
    let raft = &group.member.raft;
    let is_deleted = late.groups.contains(raft.name().as_str());
    let stream =
        group.stream().filter(|_| is_deleted && group.member.takes_census() && !group.in_memory)?;
    let margin = if raft.leads() { Duration::ZERO } else { FOLLOWER_MARGIN };
    let since = groups.common.wall.at(late.informed.max(groups.started?) + margin).as_timestamp();
    let state = stream.info();
    let is_late = state.last_ts.unix_nanos().is_some_and(|time| time >= since);
    (state.messages > 0 && is_late).then(|| {
        format!(
            "stream {:?} was deleted while this server was cut off and stored messages up to sequence \
             {}, so its data is set aside: `jetwake check` lists, exports and discards it",
            stream.config().name, state.last_seq
        )
    })
}

impl Groups {
    /// The group of a stream that the meta group assigned to this server; `None` unless it is
    /// running here.
    pub(crate) fn assigned_stream(&self, key: &StreamKey) -> Option<GroupId> {
        self.assigned.streams.get(key).map(|running| running.group)
    }

    /// The group of a consumer that the meta group assigned to this server; `None` unless it is
    /// running here.
    pub(crate) fn assigned_consumer(&self, key: &StreamKey, name: &str) -> Option<GroupId> {
        let running = self.assigned.consumers.get(&(key.clone(), name.into()));
        running.map(|running| running.group)
    }

    /// The meta group's assignments, as far as this node has applied them; `None` if the node has
    /// no meta group.
    pub(crate) fn assignments(&self) -> Option<&Assignments> {
        self.meta.map(|_| &self.view.assignments)
    }

    /// The assignment of a stream, and those of its consumers.
    pub(crate) fn assignment(&self, key: &StreamKey) -> Option<&assignments::Assigned> {
        self.assignments()?.stream(key)
    }

    /// Handles [`Event::Opened`](crate::event::Event::Opened).
    pub(super) fn opened(&mut self, group: GroupId, disk: Opened) {
        let fixed = (group.0 as usize) < self.config.groups.len();
        match !fixed && disk.is_blank() && !self.common.cluster.knows_assignments {
            true => self.assigned.blank.push((group, disk)),
            false => Superseded::open(self, group, disk),
        }
    }

    /// Starts the groups with an empty disk once the assignments are confirmed.
    pub(super) fn open_blank(&mut self) {
        if !self.assigned.blank.is_empty() && self.common.cluster.knows_assignments {
            for (group, disk) in core::mem::take(&mut self.assigned.blank) {
                Superseded::open(self, group, disk);
            }
        }
    }

    /// Applies one of the meta group's assignment changes to the local groups.
    pub(crate) fn follow_change(&mut self, change: &Change) {
        match change {
            _ if !super::siblings::owns(self, change.stream()) => {}
            Change::StreamAssigned(key)
            | Change::StreamUpdated(key)
            | Change::StreamRemoved(key) => self.settle_stream(key),
            // An unsupported consumer takes its stream offline.
            Change::ConsumerAssigned(key, _) | Change::ConsumerRemoved(key, _)
                if self.has_to_stop(key) =>
            {
                self.settle_stream(key);
            }
            Change::ConsumerAssigned(key, name) | Change::ConsumerRemoved(key, name) => {
                self.settle_consumer(key, name);
            }
        }
    }

    /// Whether a stream is offline, and it or one of its consumers runs here.
    fn has_to_stop(&self, key: &StreamKey) -> bool {
        let assigned = self.assignment(key);
        assigned.is_some_and(|stream| stream.offline().is_some())
            && (self.assigned.streams.contains_key(key)
                || self.assigned.consumers_of(key).next().is_some())
    }

    /// Reconciles a stream's group, and those of its running consumers, with the assignment.
    fn settle_stream(&mut self, key: &StreamKey) {
        if let Err(why) = self.check_described(key) {
            self.stop_stream(key, format!("stopped - {why}"));
        }
        self.settle_stream_group(key);
        let names: Vec<String> = self.assigned.consumers_of(key).map(String::from).collect();
        for name in names {
            self.settle_consumer(key, &name);
        }
    }

    /// Checks that the stream's configuration fits into a log entry, whichever servers it is on.
    fn check_described(&self, key: &StreamKey) -> Result<(), String> {
        let stream = self.assignment(key);
        match stream.filter(|stream| stream.offline().is_none()) {
            Some(stream) => {
                crate::stream::check_described(&stream.assignment.config, &self.config.limits)
            }
            None => Ok(()),
        }
    }

    /// Reconciles a consumer's group with its assignment.
    fn settle_consumer(&mut self, key: &StreamKey, name: &str) {
        let wanted = self.wanted_consumer(key, name);
        let owner = (key.clone(), String::from(name));
        if let Some(running) = self.assigned.consumers.get(&owner) {
            let group = running.group;
            match wanted {
                Some((wanted, members)) if running.name.as_str() == wanted.group.name => {
                    self.assigned.removed.note(group, &wanted.group, self.me);
                    return self.with(group, |group, _| {
                        if let StateMachine::Consumer(consumer) = &mut group.machine {
                            consumer.reconfigure(wanted.config);
                        }
                        group.want_members(&members, &wanted.group);
                    });
                }
                _ => {
                    self.assigned.take(group);
                    self.close_group(group);
                }
            }
        }
        if let Some((wanted, members)) = self.wanted_consumer(key, name)
            && let Err(why) = self.open_consumer(owner, wanted, &members)
        {
            self.stop_stream(key, format!("stopped - consumer {name:?}: {why}"));
        }
    }

    /// The consumer's assignment and target members, if it should run on this server.
    fn wanted_consumer(
        &self,
        key: &StreamKey,
        name: &str,
    ) -> Option<(ConsumerAssignment, Vec<PeerId>)> {
        let stream = self.assignment(key);
        let stream = stream.filter(|stream| stream.offline().is_none())?;
        let consumer = stream.consumer(name).filter(|consumer| consumer.offline().is_none())?;
        let consumer = &consumer.assignment;
        let members = || target_peers(consumer, &stream.assignment).to_vec();
        let here = self.assigned.removed.wants(&consumer.group, self.me);
        here.then(|| (consumer.clone(), members()))
    }

    fn open_consumer(
        &mut self,
        owner: (StreamKey, String),
        consumer: ConsumerAssignment,
        members: &[PeerId],
    ) -> Result<(), String> {
        let ConsumerAssignment { config, group, created, .. } = consumer;
        // A new member has an empty disk, and takes no part until the existing members admit it.
        let kind = GroupKind::Consumer(config);
        let (stream, name) = owner.clone();
        let topic =
            Topic { account: stream.account, stream: stream.name, consumer: Some(name), created };
        let running = self.open_group(group.clone(), kind, topic, None)?;
        let id = running.group;
        self.assigned.removed.note(id, &group, self.me);
        let (key, name) = owner;
        self.assigned.put(key, Some(name), running);
        self.with(id, |running, _| running.want_members(members, &group));
        Ok(())
    }

    fn settle_stream_group(&mut self, key: &StreamKey) {
        let wanted = self.wanted_stream(key);
        if let Some(running) = self.assigned.streams.get(key) {
            let same = |wanted: &StreamAssignment| running.name.as_str() == wanted.group.name;
            let group = running.group;
            match wanted {
                Some(wanted) if same(&wanted) => {
                    self.assigned.removed.note(group, &wanted.group, self.me);
                    return self.with(group, |group, _| group.follow_assignment(&wanted));
                }
                _ => {
                    self.assigned.take(group);
                    self.close_group(group);
                }
            }
        }
        // Look the assignment up again: closing a group may have changed the result.
        if let Some(wanted) = self.wanted_stream(key)
            && let Err(why) = self.open_stream(key, wanted)
        {
            self.stop_stream(key, format!("stopped - {why}"));
        }
    }

    /// The stream's assignment, if it should run on this server.
    fn wanted_stream(&self, key: &StreamKey) -> Option<StreamAssignment> {
        let stream = self.assignment(key)?;
        let group = &stream.assignment.group;
        let here = stream.offline().is_none() && self.assigned.removed.wants(group, self.me);
        here.then(|| stream.assignment.clone())
    }

    /// Takes a stream offline that is assigned here but cannot run.
    fn stop_stream(&mut self, key: &StreamKey, why: String) {
        let Some(created) = self.assignment(key).map(|it| it.assignment.created) else { return };
        self.view.assignments.stop_stream(key, why.clone());
        self.tell(ToCoordinator::Stop(key.clone(), created, why));
    }

    fn open_stream(&mut self, key: &StreamKey, stream: StreamAssignment) -> Result<(), String> {
        let sync = (!stream.sync.is_empty()).then(|| Subject::from(stream.sync.clone()));
        let kind = match key.account.as_str() {
            crate::machine::ACCOUNT => GroupKind::Plain,
            _ => GroupKind::Stream(stream.config.clone()),
        };
        let topic = Topic {
            account: key.account.clone(),
            stream: key.name.clone(),
            consumer: None,
            created: stream.created,
        };
        let running = self.open_group(stream.group.clone(), kind, topic, sync)?;
        let id = running.group;
        self.assigned.removed.note(id, &stream.group, self.me);
        self.assigned.put(key.clone(), None, running);
        let is_held = self.view.openings.held.contains(&stream.group.name);
        self.with(id, |group, _| {
            group.has_predecessor = is_held;
            if let StateMachine::Plain(plain) = &mut group.machine {
                plain.tenure = if is_held { Tenure::Held } else { Tenure::Leased };
            }
            group.follow_assignment(&stream);
        });
        Ok(())
    }

    fn open_group(
        &mut self,
        group: RaftGroup,
        kind: GroupKind,
        topic: Topic,
        sync: Option<Subject>,
    ) -> Result<Running, String> {
        let founders = self.view.openings.founders.get(&group.name).and_then(Option::as_deref);
        let (members, founding) = match (founders, group.founded_by()) {
            (Some(founders), _) => (founders.to_vec(), Founding::New),
            (None, []) => (group.peers.clone(), Founding::Unknown),
            (None, founders) if founders.contains(&self.me) => {
                (founders.to_vec(), Founding::WithThis)
            }
            (None, founders) => (founders.to_vec(), Founding::WithOthers),
        };
        let RaftGroup { name, storage, preferred, .. } = group;
        let name = GroupName::new(name).map_err(|error| format!("{error}"))?;
        if members.len() > self.config.limits.members {
            return Err(format!("{} members exceed limits.members", members.len()));
        }
        if self.names.contains_key(&name) {
            return Err(format!("this server already has a group named {name}"));
        }
        let group = u32::try_from(self.groups_opened)
            .map(GroupId)
            .map_err(|_| String::from("this server has run out of group ids"))?;
        self.out.push(Command::OpenGroup { group, name: name.clone(), storage });
        let topic = Some(topic);
        let new = NewGroup { name: name.clone(), members, kind, topic, sync, preferred, founding };
        self.add_group(group, new);
        if self.view.meta.as_ref().is_some_and(|meta| meta.is_self_managed) {
            self.with(group, |group, _| {
                group.member.raft.set_assigned();
                group.in_memory = storage == StorageType::Memory;
            });
        }
        Ok(Running { group, name })
    }

    pub(super) fn close_group(&mut self, id: GroupId) {
        let group = self.group_at(id).zip(self.view.openings.late.as_ref());
        let kept = group.and_then(|(group, late)| describe_late_messages(self, group, late));
        if self.remove_group(id).is_some() {
            if let Some(what) = kept {
                self.out.report(id, Report::SetAside(what));
                self.out.push(Command::SetAside(id));
                Copies::refresh(self);
            }
            self.out.push(Command::CloseGroup(id));
        }
    }

    /// Stops a group and returns it. Its disk stays open.
    pub(super) fn remove_group(&mut self, id: GroupId) -> Option<OpaqueBox<Group>> {
        let mut group = self.slots.remove(id)?;
        self.assigned.removed.closed(id);
        self.assigned.blank.retain(|(blank, _)| *blank != id);
        self.names.remove(group.member.raft.name());
        let is_trusted = follows_its_stream(self, &group);
        let acked = match &mut group.machine {
            StateMachine::Consumer(consumer) if is_trusted => {
                core::mem::take(&mut consumer.released.acked)
            }
            _ => SortedSet::new(),
        };
        if let Some(stream) = group.stream() {
            self.usage.count_stream(group.account, stream.config().storage, -1);
        }
        group.close(&mut self.context());
        self.usage.changed_by_type(group.account, group.charged, [0; 2]);
        self.usage.set_in_flight(group.account, id, None);
        self.usage.count_in_tier(group.account, id, None);
        self.usage.set_arriving(group.account, &mut group.arriving, [0; 2]);
        self.common.occupancy.count_stored(group.charged, [0; 2]);
        self.footprint.remove(&group);
        self.memory.remove(&group);
        super::review_memory!(self);
        self.common.occupancy.uncounted.remove(&id);
        self.out.forget(id);
        self.timers.set(id, None);
        self.flushes.remove(id);
        self.journal.push(Entry::Closed(id, acked));
        Some(group)
    }
}
