//! The meta group's state machine: the assignments, and the work that they imply for this server.
//!
//! Invariant: after a restart nothing takes effect until the log has been replayed to its known
//! end; the net result then takes effect at once. After that, each committed entry takes effect as
//! it is applied. The work is returned as [`Changes`] to the code that runs streams and consumers.
//!
//! Upstream: `monitorCluster`, `applyMetaEntries` and `applyMetaSnapshot` in
//! `server/jetstream_cluster.go`.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

use super::assignments::Assigned;
use super::assignments::{Assignments, Change, StreamKey};
use super::bootstrap::NewGroups;
use super::committed::ForClients;
use super::configs::fixed;
use super::consumer_remap::RemapQueue;
use super::deletions::Deletions;
use super::inflight::Inflight;
use super::proposal::Waiting;
use super::recovery::Recovery;
use super::servers::{Resources, Server, Servers};
use super::snapshot_steps::SnapshotSteps;
use super::watches::is_watch;
use crate::config::MetaConfig;
use crate::ids::{ByteCount, Index, PeerId};
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::limits::Limits;
use crate::stream::check_assigned;
use crate::time::Time;
use crate::wire::control::{EntryId, Unfit};
use crate::wire::{
    MetaOp, MetaSnapshot, MetaStream, Op, RaftGroup, StreamAssignment, WireError, group_in,
};

/// Maximum reports of lost updates that wait for the leader. Their senders repeat the others.
const MAX_LOST_UPDATES: usize = 64;

/// The assignment changes that this server has to act on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The changes, in order.
    pub changes: Vec<Change>,
    /// Groups that this server had a replica of, and that are no longer assigned to it.
    pub gone: Vec<String>,
}

/// The operations staged while the log is replayed after a restart.
#[derive(Debug)]
pub(super) struct StartupReplay {
    recovery: Recovery,
    /// The time at which the replay ends even if there is no leader.
    until: Time,
}

/// One member's instance of the meta group's state machine.
#[derive(Debug)]
pub struct Meta {
    pub(super) me: PeerId,
    pub(super) config: MetaConfig,
    pub(super) assignments: Assignments,
    pub(super) replay: Option<StartupReplay>,
    /// Whether a rescue has skipped a corrupt record, which may have deleted or resized a group.
    pub(crate) has_gap: bool,
    was_current: bool,
    /// This server's groups according to the log and snapshot on disk, kept until it is known which
    /// of them were removed. The previous run may have left data for any of them.
    pub(super) groups_on_disk: SortedSet<String>,
    /// Tracks which of the groups to be opened are new to this server's disk.
    pub(super) new_groups: NewGroups,
    /// The last record found on disk at startup.
    last_on_disk: Index,
    pub(super) inflight: Inflight,
    /// One element per uncommitted proposal of this leader's term, in order.
    pub(super) waiting: VecDeque<Option<Waiting>>,
    /// The number of proposals in `waiting` that are client requests.
    pub(crate) client_requests: usize,
    /// Fallback names for servers that have not reported about themselves.
    names: BTreeMap<PeerId, String>,
    reported: Servers,
    /// The unfit servers in this node's view.
    pub(crate) unfit: SortedMap<PeerId, Unfit>,
    pub(crate) deletions: Deletions,
    /// Consumers that may need remapping; `None` unless this node is the leader.
    pub(super) remap_queue: Option<RemapQueue>,
    /// The reports of streams that have a later update or another replica than their assignments; empty on a follower.
    pub(crate) lost_updates: Vec<StreamAssignment>,
    changes: Changes,
    /// `None` unless this server serves NATS clients.
    pub(super) clients: Option<ForClients>,
    applied: Index,
    /// The last record whose entries are reflected in the assignments.
    settled: Index,
    /// Whether the shard has yet to confirm changes. A snapshot waits for that, because it would not
    /// name the groups that the shard must still erase.
    pub(crate) awaits_shard: bool,
    /// The requests that the last step has committed, each with its stream right after its record.
    pub(crate) finished: Vec<(Waiting, Option<Box<Assigned>>)>,
    /// The snapshot in progress, for which later records wait.
    pub(crate) snapshotting: Option<Box<SnapshotSteps>>,
}

/// An entry that cannot be applied. The member must halt, because the effect of skipping the entry
/// is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MetaError {
    /// The entry cannot be decoded.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The operation comes from a newer server or belongs to another kind of group.
    #[error("unknown meta group operation {0}")]
    Unknown(u8),
}

/// Checks that a snapshot's data can be installed.
///
/// # Errors
/// See [`MetaSnapshot::decode`].
pub(crate) fn check_snapshot(data: &Bytes, limits: &Limits) -> Result<(), WireError> {
    MetaSnapshot::decode(data, limits).map(|_| ())
}

/// Decodes an entry.
///
/// # Errors
/// The entry is invalid, and must not be proposed.
pub fn decode(data: &Bytes, limits: &Limits) -> Result<MetaOp, MetaError> {
    match MetaOp::decode(data, limits)? {
        MetaOp::Unknown { op, .. } => Err(MetaError::Unknown(op.as_u8())),
        op => Ok(op),
    }
}

impl Meta {
    /// Creates a state machine with no assignments.
    pub fn new(me: PeerId, config: MetaConfig) -> Self {
        Self {
            me,
            config,
            assignments: Assignments::default(),
            replay: None,
            has_gap: false,
            was_current: false,
            groups_on_disk: SortedSet::new(),
            new_groups: NewGroups::default(),
            last_on_disk: Index::ZERO,
            inflight: Inflight::default(),
            waiting: VecDeque::new(),
            client_requests: 0,
            names: BTreeMap::new(),
            reported: Servers::default(),
            unfit: SortedMap::new(),
            deletions: Deletions::default(),
            remap_queue: None,
            lost_updates: Vec::new(),
            changes: Changes::default(),
            clients: None,
            applied: Index::ZERO,
            settled: Index::ZERO,
            awaits_shard: false,
            finished: Vec::new(),
            snapshotting: None,
        }
    }

    /// Takes the place of a state machine whose log was set aside. Its groups close, but keep their
    /// data, because a rescued meta group may be missing their assignments.
    pub(crate) fn succeed(&mut self, old: Self) {
        let streams = old.assignments.streams();
        self.changes.changes.extend(streams.map(|(key, _)| Change::StreamRemoved(key.clone())));
        (self.reported, self.clients) = (old.reported, old.clients);
    }

    /// Erases no replica for lack of an assignment, which a lost record may have held.
    pub(crate) fn keep_unassigned(&mut self) {
        self.groups_on_disk.clear();
    }

    /// Has this server act on an unchanged assignment again.
    pub(crate) fn repeat(&mut self, change: Change) {
        self.changes.changes.push(change);
    }

    /// The configuration given at startup.
    pub const fn config(&self) -> &MetaConfig {
        &self.config
    }

    /// The current assignments.
    pub const fn assignments(&self) -> &Assignments {
        &self.assignments
    }

    /// Starts the replay once the disk is open. Entries are staged instead of taking effect, until
    /// `until` at the latest.
    pub fn open(&mut self, until: Time) {
        self.replay = Some(StartupReplay { recovery: Recovery::default(), until });
    }

    /// Notes an entry found on disk in record `index`, whether committed or not.
    pub fn found(&mut self, index: Index, entry: &Bytes, limits: &Limits) {
        self.last_on_disk = index;
        if Op::of(entry) == Ok(Op::RemoveStream) {
            (self.deletions.last, self.deletions.last_in_memory) = (index, index);
        }
        // An undecodable entry is reported when it is applied.
        if let Ok(Some(group)) = group_in(entry, limits)
            && group.may_be_on(self.me)
        {
            self.groups_on_disk.insert(group.name);
        }
    }

    /// Whether this member has caught up with a leader since startup. Until then, its assignments
    /// may include some that were already removed.
    pub const fn was_current(&self) -> bool {
        self.was_current
    }

    /// The time at which the replay ends even if there is no leader.
    pub fn deadline(&self) -> Option<Time> {
        self.replay.as_ref().map(|replay| replay.until)
    }

    /// The last record that was applied.
    pub const fn applied(&self) -> Index {
        self.applied
    }

    /// The last record that is reflected in the assignments.
    pub const fn settled(&self) -> Index {
        self.settled
    }

    /// Ends the replay if this member has applied all of the leader's log (`current`) or the
    /// deadline has passed. Removed groups are known once everything on disk has been applied,
    /// because no local replica is newer than that.
    pub fn settle(&mut self, now: Time, current: bool) {
        self.was_current |= current;
        if current || self.replay.as_ref().is_some_and(|replay| now >= replay.until) {
            self.finish_replay();
        }
        let known = current || self.replay.is_none() && self.applied >= self.last_on_disk;
        if known && !self.groups_on_disk.is_empty() {
            let gone = core::mem::take(&mut self.groups_on_disk).into_iter();
            let now: SortedSet<&str> = self.own_groups().collect();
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

    /// Takes the changes accumulated since the last call.
    pub fn take_changes(&mut self) -> Option<Changes> {
        // If two assignments share a group name, removing one does not remove the group.
        if self.changes.gone.iter().any(|name| self.assignments.has_group(name)) {
            let gone: SortedSet<&str> = self.changes.gone.iter().map(String::as_str).collect();
            let reused = self.own_groups().filter(|name| gone.contains(name));
            let reused: SortedSet<String> = reused.map(String::from).collect();
            self.changes.gone.retain(|name| !reused.contains(name));
        }
        let changes =
            (self.changes != Changes::default()).then(|| core::mem::take(&mut self.changes));
        if changes.is_none() && self.replay.is_none() {
            self.new_groups.clear();
        }
        changes
    }

    /// Marks a stream assigned to this server as offline, with the reason.
    pub fn stop_stream(&mut self, key: &StreamKey, why: String) {
        self.assignments.stop_stream(key, why);
    }

    /// Encodes the assignments as a snapshot. Returns `None` while replicas of removed groups may
    /// remain on disk: only the log names them, so after a restart nothing else would.
    ///
    /// # Errors
    /// See [`MetaSnapshot::encode`].
    pub fn snapshot(&self) -> Option<Result<Bytes, WireError>> {
        self.may_snapshot().then(|| self.assignments.snapshot().encode())
    }

    /// Whether no replica of a removed group remains on disk.
    pub(crate) fn may_snapshot(&self) -> bool {
        self.groups_on_disk.is_empty() && self.changes.gone.is_empty() && !self.awaits_shard
    }

    /// Replaces all applied state with a leader's snapshot that is about to replace the log. Groups
    /// that it does not name are removed, whatever the log contains. A later
    /// [`install`](Self::install) of the same snapshot does nothing.
    ///
    /// # Errors
    /// See [`MetaSnapshot::decode`]. The state is unchanged on error.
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

    /// Replaces all applied state with a snapshot.
    ///
    /// # Errors
    /// See [`MetaSnapshot::decode`]. The state is unchanged on error.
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
        self.deletions.note(index, None);
        self.applied = index;
        self.inflight.clear();
        if let Some(replay) = &mut self.replay {
            // The snapshot supersedes everything staged, but not the record of groups to erase.
            self.groups_on_disk.extend(own_groups_of(&snapshot, self.me));
            replay.recovery = Recovery::default();
            replay.recovery.stage_snapshot(&self.assignments, snapshot);
            return;
        }
        let before: Vec<String> = self.own_groups().map(String::from).collect();
        let old = self.streams_of(&snapshot);
        let changes = self.assignments.install(snapshot);
        let now: SortedSet<&str> = self.own_groups().collect();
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

    /// Applies the entries of a record and returns the clients that waited for them. `own` is
    /// whether this node proposed the record in its current term as leader.
    ///
    /// # Errors
    /// [`MetaError`]; the state machine must then halt.
    pub fn apply(
        &mut self,
        index: Index,
        entries: impl Iterator<Item = Bytes>,
        own: bool,
        limits: &Limits,
    ) -> Result<Vec<Waiting>, MetaError> {
        let mut answered = Vec::new();
        for (position, entry) in (0..).zip(entries) {
            let mut op = decode(&entry, limits)?;
            // A server that recovers its log may have responded to these requests before.
            let is_recovered = !self.was_current && !self.is_after_lost_records(index);
            let id = EntryId { record: index, position };
            self.note_committed(&mut op, id, own, index <= self.last_on_disk || is_recovered);
            self.note_entry_groups(index, &op);
            if let MetaOp::RemoveStream(stream) = &op {
                self.deletions.note(index, Some(stream));
            }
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
            // `decode` has already rejected operations that are not the meta group's.
            let _ = replay.recovery.stage(op);
            return;
        }
        let change = match op {
            MetaOp::AssignStream(stream) => Some(self.place_stream(*stream, true)).flatten(),
            MetaOp::UpdateStream(stream) => self.place_stream(*stream, false),
            MetaOp::RemoveStream(stream) => self.remove_stream(&StreamKey::of_stream(&stream)),
            MetaOp::AssignConsumer(consumer) => {
                let key = StreamKey::of_consumer(&consumer);
                let before =
                    self.assignments.stream(&key).and_then(|it| it.consumer(&consumer.name));
                let was_watch = before.is_some_and(|before| is_watch(&before.assignment));
                let before = before.map(|before| before.assignment.group.clone());
                let (name, after) = (consumer.name.clone(), consumer.group.clone());
                let change = self.assignments.assign_consumer(*consumer);
                if was_watch {
                    // It moves without its state.
                    self.note_gone(before, Some(&after));
                } else if !self.has_gap && before.is_some_and(|it| !keeps_all_peers(&it, &after)) {
                    let why =
                        format!("stopped - the servers of {name:?} can not be replaced at once");
                    self.assignments.stop_stream(&key, why);
                }
                // The leader may have decided on this assignment before the stream changed.
                self.note_changed(key, name);
                change
            }
            MetaOp::RemoveConsumer(consumer) => {
                let change = self.assignments.remove_consumer(&consumer);
                self.note_gone(change.is_some().then(|| consumer.group.clone()), None);
                change
            }
            // A resize leaves client requests in flight unaffected. Each removed replica determines
            // for itself when it can be erased.
            MetaOp::StreamResized(stream) => {
                self.changes.changes.extend(self.assignments.resize_stream(&stream));
                self.note_lost_update(*stream);
                None
            }
            MetaOp::ConsumerResized(consumer) => {
                // This may complete a resize that predates the stream's latest change.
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

    fn note_lost_update(&mut self, report: StreamAssignment) {
        let current = self.assignments.stream(&StreamKey::of_stream(&report));
        let knows_more = |current: &StreamAssignment| {
            report.has_later_update_than(current) || report.forgotten_peer_of(current).is_some()
        };
        if self.remap_queue.is_some()
            && self.lost_updates.len() < MAX_LOST_UPDATES
            && current.is_some_and(|it| knows_more(&it.assignment))
        {
            self.lost_updates.push(report);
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

    /// Notes that this server's replica of `before` is gone, unless `after` keeps it.
    fn note_gone(&mut self, before: Option<RaftGroup>, after: Option<&RaftGroup>) {
        let Some(before) = before.filter(|before| before.may_be_on(self.me)) else { return };
        let stays = |after: &RaftGroup| after.name == before.name && after.may_be_on(self.me);
        if !after.is_some_and(stays) {
            self.changes.gone.push(before.name);
        }
    }

    /// The names of the groups that this server hosts, or may still hold a replica of.
    fn own_groups(&self) -> impl Iterator<Item = &str> {
        let groups = self.assignments.streams().flat_map(|(_, stream)| {
            let consumers = stream.consumers().map(|consumer| &consumer.assignment.group);
            consumers.chain([&stream.assignment.group])
        });
        groups.filter(|group| group.may_be_on(self.me)).map(|group| group.name.as_str())
    }

    /// The current assignments of the streams that appear in a snapshot.
    fn streams_of(&self, snapshot: &MetaSnapshot) -> SortedMap<StreamKey, StreamAssignment> {
        let now = |stream: &MetaStream| {
            let key = StreamKey::of_stream(&stream.stream);
            let existing = self.assignments.stream(&key)?;
            Some((key, existing.assignment.clone()))
        };
        snapshot.streams.iter().filter_map(now).collect()
    }

    /// Takes a stream offline, keeping its assignment, if jetwake does not support its
    /// configuration or the update, or if its group is not a successor of the previous one.
    fn check_support(
        &mut self,
        change: &Change,
        previous: Option<&StreamAssignment>,
        is_successor: fn(&RaftGroup, &RaftGroup) -> bool,
    ) {
        let (Change::StreamAssigned(key) | Change::StreamUpdated(key)) = change else { return };
        let Some(existing) = self.assignments.stream(key) else { return };
        let config = &existing.assignment.config;
        // A stream recreated under the same name is a different stream.
        let old = previous.filter(|previous| previous.created == existing.assignment.created);
        let group = &existing.assignment.group;
        // So is the next attempt of a restore, although it may state the same time.
        let old =
            old.filter(|old| old.config.restore_id().is_none() || old.group.name == group.name);
        let replaced = old.filter(|old| !is_successor(&old.group, group));
        if let Some(old) = replaced {
            // Keep the old replica: it may be the only copy of the data.
            self.changes.gone.retain(|name| *name != old.group.name);
        }
        let why = match (check_assigned(config), old.and_then(|old| fixed(&old.config, config))) {
            (Err(error), _) => format!("stopped - {error}"),
            (Ok(()), Some(field)) => format!("stopped - {field}: can not be changed yet"),
            (Ok(()), None) if replaced.is_some() && !self.has_gap => {
                "stopped - its servers can not be replaced at once".to_string()
            }
            (Ok(()), None) => return,
        };
        self.assignments.stop_stream(key, why);
    }

    /// Records a server's report about itself. The caller must check that the server is a member,
    /// so that reports from non-members are not stored.
    pub fn server_reported(&mut self, peer: PeerId, server: Server) {
        self.reported.heard(peer, server);
    }

    /// Sets the names to use for servers until they report their own.
    pub fn name_servers(&mut self, names: BTreeMap<PeerId, String>) {
        self.names = names;
    }

    /// The name of a server, if it is known.
    pub fn server_name(&self, peer: &PeerId) -> Option<&str> {
        let reported = self.reported.get(peer).map(|server| &server.name);
        reported.or_else(|| self.names.get(peer)).map(String::as_str)
    }

    /// Builds the placement view of `members`. Only those in `online` are online; those in
    /// `awaited` have not had time to respond and may be.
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
        // A server that clients cannot reach ranks last, but is not lost.
        let disconnected = self.clients.iter().flat_map(|clients| &clients.disconnected);
        for peer in disconnected.filter(|peer| online.contains(peer)) {
            servers.set_offline(*peer, true);
            servers.awaited.insert(*peer);
        }
        servers.set_unfit(self.unfit.clone());
        servers
    }

    /// Called when this node is the leader and has applied every entry of earlier terms.
    pub fn leadership_gained(&mut self, now: Time) {
        self.settle(now, true);
        self.inflight.clear();
        let mut remap_queue = RemapQueue::default();
        self.assignments.streams().for_each(|(key, _)| remap_queue.stream(key.clone()));
        self.remap_queue = Some(remap_queue);
    }

    /// Called when this node loses leadership. Returns the waiting clients, which must be notified
    /// that the outcome of their requests is unknown.
    pub fn leadership_lost(&mut self) -> Vec<Waiting> {
        self.inflight.clear();
        self.remap_queue = None;
        self.client_requests = 0;
        self.waiting.drain(..).flatten().collect()
    }

    /// Records the proposal of an entry that another server created. No local client waits for it.
    pub fn forwarded(&mut self) {
        self.inflight.other_proposed();
        self.waiting.push_back(None);
    }
}

/// Whether `after` is the same group with no peer dropped. A dropped peer could be the only one
/// that holds the group's data.
fn keeps_all_peers(before: &RaftGroup, after: &RaftGroup) -> bool {
    before.name == after.name && before.peers.iter().all(|peer| after.peers.contains(peer))
}

/// Like [`keeps_all_peers`], but for a snapshot, which shows only the result of a resize. Peers may
/// be dropped if the resize was counted, which only jetwake nodes do.
fn was_resized(before: &RaftGroup, after: &RaftGroup) -> bool {
    let counts = after.resizes > 0 && after.resizes >= before.resizes;
    keeps_all_peers(before, after) || before.name == after.name && counts
}

/// The groups in a snapshot that a server hosts, or may still hold a replica of.
fn own_groups_of(snapshot: &MetaSnapshot, me: PeerId) -> SortedSet<String> {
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
