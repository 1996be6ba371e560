//! The machine of the meta group: what is assigned, and what of that is to be done here.
//!
//! The rule: after a start nothing is done before the log was read as far as it is known to go; what
//! is left then is done at once. From there on each committed entry is done as it comes. What is to
//! be done comes out as [`Changes`]; who runs streams and consumers does it.
//!
//! Upstream: `monitorCluster`, `applyMetaEntries` and `applyMetaSnapshot` in
//! `server/jetstream_cluster.go`.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

use super::assignments::{Assignments, Change, StreamKey};
use super::bootstrap::NewGroups;
use super::consumer_remap::RemapQueue;
use super::inflight::Inflight;
use super::recovery::Recovery;
use super::requests::Waiting;
use super::servers::{Resources, Server, Servers};
use super::stream_check::fixed;
use crate::config::MetaConfig;
use crate::ids::{ByteCount, Index, PeerId};
use crate::limits::Limits;
use crate::stream::check_config;
use crate::time::Time;
use crate::wire::{
    MetaOp, MetaSnapshot, MetaStream, RaftGroup, StreamAssignment, WireError, group_in,
};

/// What is to be done on this server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// What was changed, in order.
    pub changes: Vec<Change>,
    /// Groups that this server had a copy of, and that are no more.
    pub gone: Vec<String>,
}

/// What was gathered of the log since the start.
#[derive(Debug)]
pub(super) struct StartupReplay {
    recovery: Recovery,
    /// When it is done although nobody leads.
    until: Time,
}

/// One member's machine of the meta group.
#[derive(Debug)]
pub struct Meta {
    pub(super) me: PeerId,
    pub(super) config: MetaConfig,
    pub(super) assignments: Assignments,
    pub(super) replay: Option<StartupReplay>,
    was_current: bool,
    /// Groups of this server that the disk's log and snapshot named, until it is known which of them are no
    /// more: the run before may have left something of each.
    pub(super) groups_on_disk: BTreeSet<String>,
    /// Which of the groups that are to be opened are new to this server's disk.
    pub(super) new_groups: NewGroups,
    /// The last record that lay on the disk.
    last_on_disk: Index,
    pub(super) inflight: Inflight,
    /// One for each proposal of this leadership that is not committed, in order.
    pub(super) waiting: VecDeque<Option<Waiting>>,
    /// How many of them are wishes of clients.
    pub(super) client_requests: usize,
    /// The names of servers that did not tell of themselves.
    names: BTreeMap<PeerId, String>,
    reported: Servers,
    /// Consumers that may have to follow their streams; none while another leads, who sees to that.
    pub(super) remap_queue: Option<RemapQueue>,
    changes: Changes,
    applied: Index,
    /// The last record whose entries are in the assignments.
    settled: Index,
}

/// An entry that cannot be applied: the group has to stand aside, as nobody knows what it would
/// miss.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MetaError {
    /// It cannot be read.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// It is of a newer server, or of another group.
    #[error("an entry with the operation {0}, which no meta group of this version has")]
    Unknown(u8),
}

/// Tells whether a snapshot's data could be installed.
///
/// # Errors
/// As [`MetaSnapshot::decode`] says.
pub fn check_snapshot(data: &Bytes, limits: &Limits) -> Result<(), WireError> {
    MetaSnapshot::decode(data, limits).map(|_| ())
}

/// Reads an entry.
///
/// # Errors
/// [`MetaError`]; such an entry must not be proposed.
pub fn decode(data: &Bytes, limits: &Limits) -> Result<MetaOp, MetaError> {
    match MetaOp::decode(data, limits)? {
        MetaOp::Unknown { op, .. } => Err(MetaError::Unknown(op.as_u8())),
        op => Ok(op),
    }
}

impl Meta {
    /// A machine that knows of nothing.
    pub fn new(me: PeerId, config: MetaConfig) -> Self {
        Self {
            me,
            config,
            assignments: Assignments::default(),
            replay: None,
            was_current: false,
            groups_on_disk: BTreeSet::new(),
            new_groups: NewGroups::default(),
            last_on_disk: Index::ZERO,
            inflight: Inflight::default(),
            waiting: VecDeque::new(),
            client_requests: 0,
            names: BTreeMap::new(),
            reported: Servers::default(),
            remap_queue: None,
            changes: Changes::default(),
            applied: Index::ZERO,
            settled: Index::ZERO,
        }
    }

    /// What it was told before it started.
    pub const fn config(&self) -> &MetaConfig {
        &self.config
    }

    /// What is assigned.
    pub const fn assignments(&self) -> &Assignments {
        &self.assignments
    }

    /// The disk was opened: what the log holds is gathered before anything is done, until this
    /// moment at most.
    pub fn open(&mut self, until: Time) {
        self.replay = Some(StartupReplay { recovery: Recovery::default(), until });
    }

    /// An entry that lay on the disk, committed or not, and in which record.
    pub fn found(&mut self, index: Index, entry: &Bytes, limits: &Limits) {
        self.last_on_disk = index;
        // One that cannot be read is spoken of when it is applied.
        if let Ok(Some(group)) = group_in(entry, limits)
            && group.may_be_on(self.me)
        {
            self.groups_on_disk.insert(group.name);
        }
    }

    /// Whether a leader was heard since the start, and all of the log applied. Before, what is assigned may
    /// be gone already.
    pub const fn was_current(&self) -> bool {
        self.was_current
    }

    /// When what was gathered is done although nobody leads.
    pub fn deadline(&self) -> Option<Time> {
        self.replay.as_ref().map(|replay| replay.until)
    }

    /// The last record that was applied.
    pub const fn applied(&self) -> Index {
        self.applied
    }

    /// The last record that the assignments contain.
    pub const fn settled(&self) -> Index {
        self.settled
    }

    /// Does what was gathered if there is no more to come: everything was applied that the leader
    /// has (`current`), or the moment has come. What is gone is known as soon as all was applied that
    /// the disk had: no copy is newer.
    pub fn settle(&mut self, now: Time, current: bool) {
        self.was_current |= current;
        if current || self.replay.as_ref().is_some_and(|replay| now >= replay.until) {
            self.finish_replay();
        }
        let known = current || self.replay.is_none() && self.applied >= self.last_on_disk;
        if known && !self.groups_on_disk.is_empty() {
            let gone = core::mem::take(&mut self.groups_on_disk).into_iter();
            let now: BTreeSet<&str> = self.own_groups().collect();
            let gone: Vec<_> = gone.filter(|name| !now.contains(name.as_str())).collect();
            self.changes.gone.extend(gone);
        }
    }

    fn finish_replay(&mut self) {
        let Some(replay) = self.replay.take() else { return };
        let changes = replay.recovery.finish(&mut self.assignments);
        for change in &changes {
            self.check_support(change, None, keeps_all_peers);
        }
        self.changes.changes.extend(changes);
        self.settled = self.applied;
    }

    /// What is to be done since this was asked last.
    pub fn take_changes(&mut self) -> Option<Changes> {
        // A name that somebody gave twice is not gone with one of the two.
        if self.changes.gone.iter().any(|name| self.assignments.has_group(name)) {
            let gone: BTreeSet<&str> = self.changes.gone.iter().map(String::as_str).collect();
            let reused = self.own_groups().filter(|name| gone.contains(name));
            let reused: BTreeSet<String> = reused.map(String::from).collect();
            self.changes.gone.retain(|name| !reused.contains(name));
        }
        let changes =
            (self.changes != Changes::default()).then(|| core::mem::take(&mut self.changes));
        if changes.is_none() && self.replay.is_none() {
            self.new_groups.clear();
        }
        changes
    }

    /// A stream that is assigned here cannot run, and why.
    pub fn stop_stream(&mut self, key: &StreamKey, why: String) {
        self.assignments.stop_stream(key, why);
    }

    /// All that is assigned, to be a snapshot; none while copies may be left here of groups that are no more: the
    /// log names them, and nothing else would after a start.
    ///
    /// # Errors
    /// As [`MetaSnapshot::encode`] says.
    pub fn snapshot(&self) -> Option<Result<Bytes, WireError>> {
        let erased = self.groups_on_disk.is_empty() && self.changes.gone.is_empty();
        erased.then(|| self.assignments.snapshot().encode())
    }

    /// A leader's snapshot takes the place of all that was applied, and is to take that of the log: what it
    /// does not name is gone, whatever the log says. Its [`install`](Self::install) has nothing left to do.
    ///
    /// # Errors
    /// As [`MetaSnapshot::decode`] says; nothing is changed then.
    pub fn replace(
        &mut self,
        index: Index,
        data: &Bytes,
        limits: &Limits,
    ) -> Result<(), WireError> {
        if index > self.applied {
            let snapshot = MetaSnapshot::decode(data, limits)?;
            self.note_snapshot_groups(index, &snapshot);
            let own = own_groups_of(&snapshot, self.me);
            let gone = core::mem::take(&mut self.groups_on_disk).into_iter();
            self.changes.gone.extend(gone.filter(|name| !own.contains(name)));
            self.apply_snapshot(index, snapshot);
        }
        Ok(())
    }

    /// A snapshot takes the place of all that was applied.
    ///
    /// # Errors
    /// As [`MetaSnapshot::decode`] says; nothing is changed then.
    pub fn install(
        &mut self,
        index: Index,
        data: &Bytes,
        limits: &Limits,
    ) -> Result<(), WireError> {
        if index > self.applied {
            self.apply_snapshot(index, MetaSnapshot::decode(data, limits)?);
        }
        Ok(())
    }

    fn apply_snapshot(&mut self, index: Index, snapshot: MetaSnapshot) {
        self.applied = index;
        self.inflight.clear();
        if let Some(replay) = &mut self.replay {
            // It says all that was gathered before, but for what is gone.
            self.groups_on_disk.extend(own_groups_of(&snapshot, self.me));
            replay.recovery = Recovery::default();
            replay.recovery.stage_snapshot(&self.assignments, snapshot);
            return;
        }
        let before: Vec<String> = self.own_groups().map(String::from).collect();
        let old = self.streams_of(&snapshot);
        let changes = self.assignments.install(snapshot);
        let now: BTreeSet<&str> = self.own_groups().collect();
        let gone = before.into_iter().filter(|name| !now.contains(name.as_str()));
        let gone: Vec<_> = gone.collect();
        self.changes.gone.extend(gone);
        for change in &changes {
            let previous = stream_of(change).and_then(|key| old.get(key));
            self.check_support(change, previous, was_resized);
        }
        self.changes.changes.extend(changes);
        self.settled = index;
    }

    /// Applies the entries of a record, and gives back who waited for them; `own` says whether this
    /// leadership proposed it.
    ///
    /// # Errors
    /// [`MetaError`]; the machine must not go on then.
    pub fn apply(
        &mut self,
        index: Index,
        entries: impl Iterator<Item = Bytes>,
        own: bool,
        limits: &Limits,
    ) -> Result<Vec<Waiting>, MetaError> {
        let mut answered = Vec::new();
        for entry in entries {
            let op = decode(&entry, limits)?;
            self.note_entry_groups(index, &op);
            self.apply_entry(op);
            if own {
                self.inflight.first_applied();
                let waiting = self.waiting.pop_front().flatten();
                self.client_requests -= usize::from(waiting.is_some());
                answered.extend(waiting);
            }
        }
        self.applied = index;
        if self.replay.is_none() {
            self.settled = index;
        }
        Ok(answered)
    }

    fn apply_entry(&mut self, op: MetaOp) {
        if let Some(replay) = &mut self.replay {
            // What is not the meta group's was refused when it was read.
            let _ = replay.recovery.stage(op);
            return;
        }
        let change = match op {
            MetaOp::AssignStream(stream) => Some(self.place_stream(*stream, true)).flatten(),
            MetaOp::UpdateStream(stream) => self.place_stream(*stream, false),
            MetaOp::RemoveStream(stream) => self.remove_stream(&StreamKey::of_stream(&stream)),
            MetaOp::AssignConsumer(consumer) => {
                let key = StreamKey::of_consumer(&consumer);
                let before = self.consumer_group(&key, &consumer.name);
                let (name, after) = (consumer.name.clone(), consumer.group.clone());
                let change = self.assignments.assign_consumer(*consumer);
                if before.is_some_and(|before| !keeps_all_peers(&before, &after)) {
                    let why =
                        format!("stopped - the servers of {name:?} can not be replaced at once");
                    self.assignments.stop_stream(&key, why);
                }
                // It may have been decided on before its stream was changed.
                self.note_changed(key, name);
                change
            }
            MetaOp::RemoveConsumer(consumer) => {
                let change = self.assignments.remove_consumer(&consumer);
                self.note_gone(change.is_some().then(|| consumer.group.clone()), None);
                change
            }
            // What clients wish for, and is in flight, is still to come. Whether somebody's copy can be erased
            // is for the copy to say.
            MetaOp::StreamResized(stream) => {
                self.changes.changes.extend(self.assignments.resize_stream(&stream));
                None
            }
            MetaOp::ConsumerResized(consumer) => {
                // It may tell of what was wanted before its stream changed once more.
                self.note_changed(StreamKey::of_consumer(&consumer), consumer.name.clone());
                self.changes.changes.extend(self.assignments.resize_consumer(&consumer));
                None
            }
            MetaOp::Unknown { .. } => None,
        };
        if let Some(change) = change {
            self.changes.changes.push(change);
        }
    }

    fn note_changed(&mut self, key: StreamKey, consumer: String) {
        if let Some(remap_queue) = &mut self.remap_queue {
            remap_queue.consumer(key, consumer);
        }
    }

    fn place_stream(&mut self, stream: StreamAssignment, new: bool) -> Option<Change> {
        let key = StreamKey::of_stream(&stream);
        let previous = self.assignments.stream(&key).map(|existing| existing.assignment.clone());
        let after = stream.group.clone();
        let change = match new {
            true => Some(self.assignments.assign_stream(stream)),
            false => self.assignments.update_stream(stream),
        };
        if let Some(change) = &change {
            self.note_gone(previous.as_ref().map(|previous| previous.group.clone()), Some(&after));
            if let Some(remap_queue) = &mut self.remap_queue {
                remap_queue.stream(key);
            }
            self.check_support(change, previous.as_ref(), keeps_all_peers);
        }
        change
    }

    fn remove_stream(&mut self, key: &StreamKey) -> Option<Change> {
        let stream = self.assignments.stream(key)?;
        let consumers = stream.consumers().map(|consumer| consumer.assignment.group.clone());
        let groups: Vec<_> = consumers.chain([stream.assignment.group.clone()]).collect();
        for group in groups {
            self.note_gone(Some(group), None);
        }
        self.assignments.remove_stream(key)
    }

    fn consumer_group(&self, key: &StreamKey, name: &str) -> Option<RaftGroup> {
        let consumer = self.assignments.stream(key)?.consumer(name)?;
        Some(consumer.assignment.group.clone())
    }

    /// A group took the place of another, or nothing did.
    fn note_gone(&mut self, before: Option<RaftGroup>, after: Option<&RaftGroup>) {
        let Some(before) = before.filter(|before| before.may_be_on(self.me)) else { return };
        let stays = |after: &RaftGroup| after.name == before.name && after.may_be_on(self.me);
        if !after.is_some_and(stays) {
            self.changes.gone.push(before.name);
        }
    }

    /// The names of the groups that this server is to have a copy of, or may still have one.
    fn own_groups(&self) -> impl Iterator<Item = &str> {
        let groups = self.assignments.streams().flat_map(|(_, stream)| {
            let consumers = stream.consumers().map(|consumer| &consumer.assignment.group);
            consumers.chain([&stream.assignment.group])
        });
        groups.filter(|group| group.may_be_on(self.me)).map(|group| group.name.as_str())
    }

    /// How the streams that a snapshot has are now.
    fn streams_of(&self, snapshot: &MetaSnapshot) -> BTreeMap<StreamKey, StreamAssignment> {
        let now = |stream: &MetaStream| {
            let key = StreamKey::of_stream(&stream.stream);
            let existing = self.assignments.stream(&key)?;
            Some((key, existing.assignment.clone()))
        };
        snapshot.streams.iter().filter_map(now).collect()
    }

    /// A stream that ours cannot be is kept, offline. So is one whose group does not follow from the one
    /// before.
    fn check_support(
        &mut self,
        change: &Change,
        previous: Option<&StreamAssignment>,
        is_successor: fn(&RaftGroup, &RaftGroup) -> bool,
    ) {
        let (Change::StreamAssigned(key) | Change::StreamUpdated(key)) = change else { return };
        let Some(existing) = self.assignments.stream(key) else { return };
        let config = &existing.assignment.config;
        // One that was created anew under the name is another.
        let old = previous.filter(|previous| previous.created == existing.assignment.created);
        let group = &existing.assignment.group;
        let replaced = old.filter(|old| !is_successor(&old.group, group));
        if let Some(old) = replaced {
            // What it holds may be all that there is of it.
            self.changes.gone.retain(|name| *name != old.group.name);
        }
        let why = match (check_config(config), old.and_then(|old| fixed(&old.config, config))) {
            (Err(error), _) => format!("stopped - {error}"),
            (Ok(()), Some(field)) => format!("stopped - {field}: can not be changed yet"),
            (Ok(()), None) if replaced.is_some() => {
                "stopped - its servers can not be replaced at once".to_string()
            }
            (Ok(()), None) => return,
        };
        self.assignments.stop_stream(key, why);
    }

    /// A member told of itself. The caller checks that it is one: what others say is not kept.
    pub fn told(&mut self, peer: PeerId, server: Server) {
        self.reported.heard(peer, server);
    }

    /// The servers are called so, until they tell of themselves.
    pub fn name_servers(&mut self, names: BTreeMap<PeerId, String>) {
        self.names = names;
    }

    /// The name of a server, if it is known.
    pub fn server_name(&self, peer: &PeerId) -> Option<&str> {
        let reported = self.reported.get(peer).map(|server| &server.name);
        reported.or_else(|| self.names.get(peer)).map(String::as_str)
    }

    /// What is known of the servers, of which only these are online; those that are awaited may be.
    pub fn servers(
        &self,
        members: &[PeerId],
        online: &BTreeSet<PeerId>,
        awaited: BTreeSet<PeerId>,
    ) -> Servers {
        const UNLIMITED: Resources =
            Resources { memory: ByteCount::MAX, disk: ByteCount::MAX, replicated_assets: 0 };
        let server = |peer: &PeerId| {
            let server = self.reported.get(peer).cloned().unwrap_or_else(|| Server {
                name: self.server_name(peer).unwrap_or_default().into(),
                cluster: self.config.cluster.clone(),
                resources: Some(UNLIMITED),
                ..Server::default()
            });
            (*peer, Server { offline: !online.contains(peer), ..server })
        };
        let mut servers: Servers = members.iter().map(server).collect();
        servers.awaited = awaited;
        servers
    }

    /// This node leads, and every entry of earlier leaders was applied.
    pub fn leadership_gained(&mut self, now: Time) {
        self.settle(now, true);
        self.inflight.clear();
        let mut remap_queue = RemapQueue::default();
        self.assignments.streams().for_each(|(key, _)| remap_queue.stream(key.clone()));
        self.remap_queue = Some(remap_queue);
    }

    /// This node leads no longer: those who wait are to be told that nothing is known.
    pub fn leadership_lost(&mut self) -> Vec<Waiting> {
        self.inflight.clear();
        self.remap_queue = None;
        self.client_requests = 0;
        self.waiting.drain(..).flatten().collect()
    }

    /// An entry that another server made was proposed: nobody here waits for it.
    pub fn forwarded(&mut self) {
        self.inflight.other_proposed();
        self.waiting.push_back(None);
    }
}

/// Whether a group is still the same, and nobody was left out of it: its members may be the only ones
/// that have what it has.
fn keeps_all_peers(before: &RaftGroup, after: &RaftGroup) -> bool {
    before.name == after.name && before.peers.iter().all(|peer| after.peers.contains(peer))
}

/// The same as a snapshot shows it, which has only the end of a change of the members: others than those of
/// our kind do not count such changes.
fn was_resized(before: &RaftGroup, after: &RaftGroup) -> bool {
    let counts = after.resizes > 0 && after.resizes >= before.resizes;
    keeps_all_peers(before, after) || before.name == after.name && counts
}

/// The groups of a snapshot that a server is to have a copy of, or may still have one.
fn own_groups_of(snapshot: &MetaSnapshot, me: PeerId) -> BTreeSet<String> {
    let groups = snapshot.streams.iter().flat_map(|stream| {
        let consumers = stream.consumers.iter().map(|consumer| &consumer.group);
        consumers.chain([&stream.stream.group])
    });
    groups.filter(|group| group.may_be_on(me)).map(|group| group.name.clone()).collect()
}

const fn stream_of(change: &Change) -> Option<&StreamKey> {
    match change {
        Change::StreamAssigned(key) | Change::StreamUpdated(key) => Some(key),
        _ => None,
    }
}
