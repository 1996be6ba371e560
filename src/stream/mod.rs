//! A replicated stream: the state machine on top of one Raft group.
//!
//! A [`Stream`] does no I/O. The node drives it in this order:
//!
//! 1. [`open`](Stream::open) once, with the store's mark. Read results go to
//!    [`handle_read`](Stream::handle_read) until [`Notice::Ready`].
//! 2. [`install`](Stream::install) whenever the group has a snapshot for the state machine, and
//!    [`apply`](Stream::apply) for each committed record unless [`paused`](Stream::paused).
//! 3. [`leadership_gained`](Stream::leadership_gained) once this node leads and every record of
//!    earlier leaders is applied, [`leadership_lost`](Stream::leadership_lost) when it steps down,
//!    and [`set_leader`](Stream::set_leader) whenever the leader changes.
//! 4. Client requests, peer messages, completed writes and syncs, and deadlines as they occur.
//!
//! After each call, the node drains [`poll`](Stream::poll).
//!
//! # Modules
//!
//! * Replicated state: `apply` applies records to `contents`, which holds the `index`, the `dedupe`
//!   window and the `store` queue. `staging` holds an atomic batch until it commits. `removal`
//!   removes many messages in steps, and `resume` continues the record that waits for them.
//! * Stream features: `origins`, `reconfigure`, `republish`, `retention`, `schedule` and `transform`.
//! * Leader only: `publish` validates and proposes what `requests` passes to it, and
//!   `peer_completeness` tracks which peers have every message.
//! * Recovery: `catchup` fetches a snapshot's messages, `repair` rebuilds the index from the store
//!   and fetches lost or wrong messages, and `scrub` finds replicas that differ. These borrow a
//!   `turn` and return outcomes, on which `recovery`, `serving` and `sole_replica` act. `space`
//!   applies the storage limit to fetched messages. `window` carries the message ids over a restart.
//! * Helpers: `costs`, `duration`, `fetch`, `read`, `state` and `invariants`.

pub(crate) mod catchup;
pub(crate) mod dedupe;
pub(crate) mod index;

mod apply;
mod changes;
pub(crate) mod contents;
pub(crate) mod costs;
pub(crate) mod duration;
mod fetch;
mod from_backup;
mod invariants;
mod origins;
mod pages;
mod peer_completeness;
mod publish;
mod purges;
mod read;
mod reconfigure;
mod recovery;
mod removal;
pub(crate) mod repair;
mod republish;
mod requests;
mod resume;
mod retention;
mod schedule;
mod scrub;
mod serving;
mod sole_replica;
pub(crate) mod source_position;
mod space;
mod staging;
mod state;
pub(crate) mod store;
#[cfg(test)]
mod tests;
mod to_backup;
pub(crate) mod trail;
mod transform;
pub(crate) mod turn;
pub(crate) mod window;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;

use bytes::Bytes;

use crate::canary::inject_bug;
use crate::config::ConfigError;
use crate::event::{Damage, LostMessages, StoredMessage};
use crate::ids::{GroupId, GroupName, Index, LoadId, PeerId, Sequence, StoreId, Term};
use crate::internal::context::Context;
use crate::internal::outbox::Outbox;
use crate::internal::response::Response;
use crate::internal::sorted::SortedSet;
use crate::raft::Position;
use crate::subject::Subject;
use crate::subject_transform::Transform;
use crate::time::{Time, WallClock};
use crate::wake::{Wake, earliest};
use crate::wire::{DiscardPolicy, PublishAckTemplate, StreamConfig};

use catchup::cancel::Stopped;
use catchup::follower::{CatchupProgress, Follower};
use catchup::leader::Server;
use catchup::peers::CatchupPeers;
use contents::{Applied, Contents};
use peer_completeness::PeerCompleteness;
use publish::inflight::Leadership;
use publish::replies::Replies;
use read::Reads;
use repair::restore::Restore;
use retention::remover::Remover;
use scrub::Scrubber;
use turn::{Peers, Turn};

pub(crate) use self::retention::expiry::Expiring;
pub use crate::internal::open_batches::OpenBatches;
pub(crate) use fetch::{Fetched, Reader};
pub(crate) use from_backup::{
    ANCESTORS, COPIED_UNTIL, RESTORE_MARK, RESTORE_SCHEDULES, add_state_for_backup,
};
pub use from_backup::{RESTORE_CREATED, RESTORE_PEERS, RESTORE_POSITIONS, UNCLAIMED_THROUGH};
pub(crate) use origins::{Origins, Progress, SourcePosition, source_field, source_key};
pub use publish::Proposal;
pub(crate) use publish::copy::NotCopied;
pub(crate) use publish::header::Trace;
pub use publish::header::field as header_field;
pub(crate) use publish::previews::Preview;
pub(crate) use publish::{Publisher, Replaced, without_api_level, without_source};
pub(crate) use reconfigure::check_described;
pub(crate) use repair::fetch::Donor;
pub(crate) use scrub::Compared;
pub use state::{decode_snapshot, ids_in_snapshot};
pub(crate) use to_backup::{BackupRead, Pin};

/// One replica of a stream.
#[derive(Debug)]
pub struct Stream {
    group: GroupId,
    peers: Peers,
    /// The desired configuration, against which new messages are validated.
    config: StreamConfig,
    /// Whether the configuration is replicated through the log, which then determines the effect of
    /// applied messages.
    configured_by_log: bool,
    /// The number of times the meta group has changed the configuration.
    updates: u64,
    domain: String,
    acks: PublishAckTemplate,
    /// The key that makes hashes unpredictable.
    key: u64,
    /// A copy of the node's wall clock, for [`deadline`](Self::deadline).
    wall: WallClock,
    pub(crate) contents: Contents,
    phase: Phase,
    suspension: resume::Suspension,
    /// The nanoseconds by which this server's wall clock is ahead of the last leader's.
    pub(crate) clock_lead: i64,
    /// Whether no other replica can supply what this one cannot read; `None` outside a node.
    pub(crate) sole: Option<bool>,
    backup_reads: Option<Box<to_backup::BackupReads>>,
    /// The number of servers that are no members yet, and may have copied its messages.
    pub(crate) learners: u8,
    /// Whether this survivor of a rescue may have given up messages. `None` in any other replica, and
    /// once the stream has reached the new incarnation.
    pub(crate) lost_in_rescue: Option<bool>,
    /// The end of the log when this replica last gave up a corrupt record.
    pub(crate) gaps_through: Index,
    /// Whether the stream's account has no JetStream, so that it neither copies nor fires schedules.
    pub(crate) is_suspended: bool,
    /// Servers that announced that they cannot read binary snapshots.
    legacy: SortedSet<PeerId>,
    /// A counter that grows whenever `config` changes.
    pub(crate) revision: u64,
    leadership: Option<Box<Leadership>>,
    pub(crate) origins: origins::Origins,
    republisher: republish::Republisher,
    pub(crate) purges: purges::Purges,
    reads: Reads,
    pub(crate) server: Server,
    scrubber: Scrubber,
    /// The result of the last scrub.
    compared: Option<Compared>,
    /// Which peers have every message, as far as this leader knows.
    completeness: PeerCompleteness,
    snapshot: Option<Box<PendingSnapshot>>,
    /// The result of the last catchup.
    last_catchup: Option<Box<CatchupProgress>>,
    remover: Remover,
    /// Refusals that hold only if a quorum confirms this leadership. The group takes them.
    pub(crate) unconfirmed: VecDeque<(crate::ids::RequestId, Response)>,
    notices: VecDeque<Notice>,
}

/// A stream's lifecycle phase.
#[derive(Debug)]
enum Phase {
    /// Waiting for the store to be opened.
    Opening,
    /// Reading the store.
    Restoring(Box<Restore>),
    /// Applying records.
    Current,
    /// Fetching the messages of a snapshot.
    CatchingUp(Box<Follower>),
    /// Stopped after a fatal error.
    Stopped(Stopped),
}

/// A snapshot that waits for the store to be synced.
#[derive(Debug)]
struct PendingSnapshot {
    index: Index,
    term: Term,
    data: Bytes,
    through: StoreId,
}

/// A notification from the stream to its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The store has been read, so records may be applied.
    Ready,
    /// Every message of the installed snapshot is on disk, so applying resumes.
    CaughtUp,
    /// The store is synced for a snapshot that [`Stream::snapshot`] began, so the log may be
    /// compacted.
    Snapshot {
        /// The last record that it covers.
        index: Index,
        /// The term of that record.
        term: Term,
        /// The encoded stream state.
        data: Bytes,
    },
    /// Another member has a snapshot through this record, so it is committed. This node may apply
    /// it if its log contains it.
    Committed(Position),
    /// Deletes the log. Only the canary `GivesLogUp` emits this.
    #[cfg(feature = "canaries")]
    LogGivenUp,
    /// The store is being rescanned and repaired. This node must not lead before
    /// [`Ready`](Self::Ready).
    Renewing,
    /// The store lost messages because of this damage. They are repaired while the store is read.
    StoreDamaged(Damage),
    /// The stream goes on without messages that no member could supply.
    GaveUp,
    /// This node must not lead now, for the given reason.
    StepDown(String),
    /// The stream stopped for the given reason, and this member of the group must halt.
    Stopped(String),
}

/// The subject for a stream's catchup requests: `$JSC.SYNC.` and eight characters that every member
/// derives from the group's name.
pub fn sync_subject(group: &GroupName) -> Subject {
    Subject::from(format!("$JSC.SYNC.{}", PeerId::from_name(group.as_str())))
}

/// Checks that a configuration is valid for a stream that runs without the meta group.
///
/// # Errors
/// [`ConfigError`] names the field that is invalid or unsupported.
pub fn check_config(config: &StreamConfig) -> Result<(), ConfigError> {
    let unsupported = [
        ("mirror", config.mirror.is_some()),
        ("sources", !config.sources.is_empty()),
        ("republish", config.republish.is_some()),
    ];
    if let Some((field, _)) = unsupported.iter().find(|(_, set)| *set) {
        let why = "needs a stream of the meta group".into();
        return Err(ConfigError { field: (*field).into(), why });
    }
    check_assigned(config)
}

/// Like [`check_config`], for a stream that the meta group assigns.
pub(crate) fn check_assigned(config: &StreamConfig) -> Result<(), ConfigError> {
    if config.discard_new_per_subject {
        let error = |field: &str, why: &str| ConfigError { field: field.into(), why: why.into() };
        if config.discard != DiscardPolicy::New {
            let why = "discard_new_per_subject requires the discard policy `new`";
            return Err(error("discard", why));
        }
        if config.max_msgs_per_subject <= 0 {
            let why = "discard_new_per_subject requires a limit above zero";
            return Err(error("max_msgs_per_subject", why));
        }
    }
    if config.first_seq > publish::LAST_FIRST.get() {
        let why = format!("found {}, expected at most {}", config.first_seq, publish::LAST_FIRST);
        return Err(ConfigError { field: "first_seq".into(), why });
    }
    if !matches!(config.subject_delete_marker_ttl, 0 | 1_000_000_000..) {
        let (field, why) =
            ("subject_delete_marker_ttl".into(), "must be zero or at least one second".into());
        return Err(ConfigError { field, why });
    }
    check_transform(config)?;
    for subject in &config.subjects {
        if !crate::subject::is_valid_filter(subject.as_bytes()) {
            let why = format!("{subject:?} is not a valid subject");
            return Err(ConfigError { field: "subjects".into(), why });
        }
    }
    Ok(())
}

fn check_transform(config: &StreamConfig) -> Result<(), ConfigError> {
    let Some(given) = &config.subject_transform else { return Ok(()) };
    let why = match Transform::new(&given.src, &given.dest) {
        Err(error) => error.to_string(),
        // The leader must know a message's stored subject in advance, to add to that subject's sum.
        Ok(Some(transform)) if transform.is_random() && config.allow_msg_counter => {
            "a counter stream cannot use a random subject transform".into()
        }
        Ok(_) => return Ok(()),
    };
    Err(ConfigError { field: "subject_transform".into(), why })
}

/// Fills in the defaults and settings that a configuration implies.
fn complete(config: &mut StreamConfig) {
    if config.restore_id().is_some() {
        return;
    }
    if config.subjects.is_empty() && config.mirror.is_none() && config.sources.is_empty() {
        config.subjects.push(config.name.clone());
    }
    if config.subject_delete_marker_ttl > 0 {
        (config.allow_msg_ttl, config.allow_rollup_hdrs, config.deny_purge) = (true, true, false);
    }
    if config.allow_msg_schedules {
        // A schedule replaces the previous one by a rollup.
        (config.allow_rollup_hdrs, config.deny_purge) = (true, false);
    }
}

/// Has a stream's store note the last record that it has applied.
pub(crate) fn mark_applied(stream: &mut Stream, out: &mut Outbox) {
    stream.contents.write_mark(out);
}

impl Stream {
    /// Creates a stream that waits for [`open`](Self::open). As in nats-server, a stream without
    /// subjects uses its name as its subject.
    pub fn new(
        group: GroupId,
        name: &GroupName,
        me: PeerId,
        mut config: StreamConfig,
        context: &mut Context<'_>,
    ) -> Self {
        complete(&mut config);
        let key = context.random.bits();
        let mut contents = Contents::new(group, sync_subject(name), key, &config);
        contents.index.count_work(context.common.work.meter.clone());
        Self {
            group,
            peers: Peers::new(me, &[]),
            domain: String::new(),
            acks: PublishAckTemplate::new(&config.name, None),
            contents,
            config,
            configured_by_log: false,
            updates: 0,
            key,
            wall: context.common.wall,
            phase: Phase::Opening,
            suspension: resume::Suspension::default(),
            clock_lead: 0,
            sole: None,
            backup_reads: None,
            learners: 0,
            lost_in_rescue: None,
            gaps_through: Index::ZERO,
            is_suspended: false,
            legacy: SortedSet::new(),
            revision: 0,
            leadership: None,
            origins: origins::Origins::default(),
            republisher: republish::Republisher::default(),
            purges: purges::Purges::default(),
            reads: Reads::default(),
            server: Server::new(group),
            scrubber: Scrubber::default(),
            compared: None,
            completeness: PeerCompleteness::default(),
            snapshot: None,
            last_catchup: None,
            remover: Remover::default(),
            unconfirmed: VecDeque::new(),
            notices: VecDeque::new(),
        }
    }

    /// Overrides the group's [`sync_subject`] for catchup requests. Call it before
    /// [`open`](Self::open).
    pub fn set_sync(&mut self, sync: Subject) {
        self.contents.sync = sync;
    }

    /// Sets the JetStream domain named in publish acks and stream info. Empty means no domain.
    pub fn set_domain(&mut self, domain: &str) {
        self.domain = domain.into();
        self.acks = PublishAckTemplate::new(&self.config.name, Some(domain));
    }

    /// Closes the replica: fails pending requests with an unknown outcome, and ends all catchups.
    pub fn close(&mut self, context: &mut Context<'_>) {
        self.leadership_lost(context);
        self.reads.close(context, &self.acks);
        self.server.stop(context);
        match &mut self.phase {
            Phase::CatchingUp(follower) => {
                let turn = &mut Turn { context, contents: &mut self.contents, peers: &self.peers };
                follower.abort(turn, "the replica is closed");
            }
            Phase::Stopped(stopped) => stopped.stop_listening(context),
            Phase::Opening | Phase::Restoring(_) | Phase::Current => {}
        }
        self.contents.discard_messages(context);
        self.exchange_pages(context);
    }

    /// Returns the next notice. Call it until it returns `None`.
    pub fn poll(&mut self) -> Option<Notice> {
        self.notices.pop_front()
    }

    /// The stream's JetStream domain, or empty if it has none.
    pub fn domain(&self) -> &str {
        &self.domain
    }

    /// The stream's configuration.
    pub const fn config(&self) -> &StreamConfig {
        &self.config
    }

    /// Whether records must wait: the store is being read, a catchup is in progress, too many
    /// bytes are queued for the store, or an earlier record takes several steps.
    pub fn paused(&self, context: &Context<'_>) -> bool {
        let full = self.contents.store.bytes() >= context.limits.store_in_flight.get();
        full || !matches!(self.phase, Phase::Current) || self.suspension.until.is_some()
    }

    /// The index of the last applied record.
    pub const fn applied(&self) -> Index {
        self.contents.applied.index
    }

    /// Whether the stream is applying records, rather than restoring, catching up or stopped.
    pub const fn is_current(&self) -> bool {
        matches!(self.phase, Phase::Current)
    }

    /// Whether this replica leads, and its configuration is in effect.
    pub(crate) fn takes_proposals(&self) -> bool {
        self.leadership().is_some_and(Leadership::is_configured)
    }

    /// Whether the store has been read, so that the state is at least as new as the disk's.
    pub const fn is_open(&self) -> bool {
        !matches!(self.phase, Phase::Opening | Phase::Restoring(_))
    }

    /// The reason why the stream stopped, if it did.
    pub fn stopped(&self) -> Option<&str> {
        match &self.phase {
            Phase::Stopped(stopped) => Some(stopped.why()),
            _ => None,
        }
    }

    /// The followers that are catching up from this replica.
    pub const fn catchup_peers(&self) -> &CatchupPeers {
        self.server.peers()
    }

    /// Sets the peers that a catchup may use while there is no leader: the other members, including
    /// former members that the log still names.
    pub fn set_others(&mut self, others: &Arc<[PeerId]>) {
        if !Arc::ptr_eq(&self.peers.others, others) {
            self.peers.others = others.clone();
        }
    }

    /// Notes whether no member can be a nats-server.
    pub(crate) const fn note_jetwake_members(&mut self, are_all: bool) {
        self.peers.are_jetwake_nodes = are_all;
    }

    /// Sets the other current members, with which a scrub compares this replica.
    pub fn set_members(&mut self, context: &mut Context<'_>, members: &Arc<[PeerId]>) {
        if Arc::ptr_eq(&self.peers.members, members) {
            return;
        }
        let changed = self.peers.members != *members;
        self.peers.members = members.clone();
        if changed {
            self.scrubber.restart(context);
        }
    }

    /// The result of the last scrub, or `None` before the first.
    pub const fn compared(&self) -> Option<&Compared> {
        self.compared.as_ref()
    }

    /// Records whether a server can read binary snapshots.
    pub fn announced(&mut self, context: &Context<'_>, peer: PeerId, binary: bool) {
        if binary {
            self.legacy.remove(&peer);
        } else if self.legacy.len() < context.limits.members || self.peers.others.contains(&peer) {
            self.legacy.insert(peer);
        }
    }

    /// Starts a leadership. Every record of earlier leaders must have been applied.
    pub fn leadership_gained(&mut self, context: &mut Context<'_>) {
        self.leadership_lost(context);
        let current = self.is_current();
        inject_bug!(context.limits, HalfCaughtUpLeads, current = true);
        if !current {
            return self.notices.push_back(Notice::StepDown("the stream is not current".into()));
        }
        // The log's configuration stays if it is newer than what this server has from the meta group.
        let logged = self.contents.configured.as_deref();
        let is_configured = !self.configured_by_log
            || logged.is_some_and(|it| it.updates > self.updates || it.config == self.config);
        self.leadership = Some(Box::new(Leadership::new(self.key, &self.contents, is_configured)));
        self.scrubber.begin(context);
    }

    /// Ends the leadership. Clients with proposals in flight get an error, so that they retry with
    /// the next leader.
    pub fn leadership_lost(&mut self, context: &mut Context<'_>) {
        if let Some(leadership) = self.leadership.take() {
            leadership.lost(&Replies::new(self.group, &self.config, &self.acks), context.out);
            self.remover = Remover::default();
            self.completeness.forget(context.out);
            inject_bug!(context.limits, IdsOutliveLeadership, {
                return self.scrubber.stop(context);
            });
            self.contents.dedupe.drop_in_flight();
        }
        self.scrubber.stop(context);
    }

    /// Begins a snapshot of the applied state. [`Notice::Snapshot`] follows once the store is
    /// synced.
    ///
    /// Returns false if another snapshot is pending, if the stream is not current or is in add-only
    /// mode, or in the middle of a record or batch.
    pub fn snapshot(&mut self, context: &mut Context<'_>) -> bool {
        let Applied { index, term, .. } = self.contents.applied;
        let contents = &self.contents;
        let exact = self.is_between_records() && contents.staged.is_none() && !contents.only_adds();
        if !self.is_current() || self.snapshot.is_some() || !exact || index == Index::ZERO {
            return false;
        }
        let Some(data) = self.state_snapshot(context) else { return false };
        self.contents.persist_schedules_now(context.out, context.now);
        self.contents.write_mark(context.out);
        let through = self.contents.store.sync(context.out);
        self.snapshot = Some(Box::new(PendingSnapshot { index, term, data, through }));
        self.snapshot_synced();
        true
    }

    /// Whether the effects of the log through this record are on disk in the store. Starts a sync
    /// if needed. Always true for a stopped replica, which can store nothing more.
    pub fn keeps(&mut self, context: &mut Context<'_>, through: Index) -> bool {
        match &self.phase {
            Phase::Opening | Phase::Restoring(_) | Phase::CatchingUp(_) => false,
            Phase::Stopped(_) => true,
            Phase::Current if self.contents.applied.index < through => false,
            Phase::Current => {
                let last = self.contents.store.sync(context.out);
                self.contents.store.is_synced(last)
            }
        }
    }

    /// Whether a snapshot is waiting for the store to be synced.
    pub const fn snapshotting(&self) -> bool {
        self.snapshot.is_some()
    }

    fn snapshot_synced(&mut self) {
        let synced =
            |pending: &mut Box<PendingSnapshot>| self.contents.store.is_synced(pending.through);
        if let Some(PendingSnapshot { index, term, data, .. }) =
            self.snapshot.take_if(synced).map(|it| *it)
        {
            self.notices.push_back(Notice::Snapshot { index, term, data });
        }
    }

    /// Handles the store's completion of every change up to this one.
    pub fn handle_stored(&mut self, through: StoreId) {
        self.contents.store.stored(through);
    }

    /// Handles the completed sync of every change up to this one.
    pub fn handle_synced(&mut self, context: &mut Context<'_>, through: StoreId) {
        self.contents.store.synced(through);
        self.contents.settled();
        self.snapshot_synced();
        self.with_follower(context, Follower::advance);
    }

    /// Handles the result of a read from the store.
    pub fn handle_read(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        messages: &[StoredMessage],
        next: Option<Sequence>,
    ) {
        if let Some(why) = self.reads.store_failure.clone() {
            return self.handle_read_failed(context, load, &why);
        }
        if self.server.owns(load) {
            self.server.handle_read(context, load, messages, next);
            return self.end_served(context);
        }
        self.with_restore(context, |restore, turn| restore.handle_read(turn, load, messages, next));
        if let Some(mut publisher) = self.publisher() {
            publisher.handle_read(context, load, messages);
        }
        self.reads.handle_read(context, &self.acks, load, messages, next);
        self.complete_backup_read(context, load, Ok((messages, next)));
        let current = self.is_current();
        self.reads.fetches.handle_read(context, &mut self.contents, current, load, messages, next);
        self.with_scrubber(context, |it, turn, exact| {
            it.handle_read(turn, exact, load, messages, next)
        });
        self.completeness.own.handle_read(context, &mut self.contents, load, next);
    }

    /// Handles a read that found messages lost. Fails the read and starts a repair.
    pub fn handle_messages_lost(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        lost: LostMessages,
    ) {
        // A backup goes on, and fails at its end if it lacks a message.
        self.complete_backup_read(context, load, Ok((&[], Some(lost.last.next()))));
        if self.pass_over_lost(context, load, &lost) {
            return;
        }
        if matches!(&self.phase, Phase::Restoring(restore) if restore.reads(load)) {
            let is_sole = self.is_sole();
            self.notices.extend((!is_sole).then(|| Notice::StoreDamaged(lost.damage.clone())));
            self.with_restore(context, |restore, turn| restore.handle_lost(turn, lost));
            if is_sole && self.sole.is_none() {
                self.do_without_peers(context, &[], false);
            }
            return;
        }
        let why = format!(
            "messages {} to {} are lost on this replica: {}",
            lost.first, lost.last, lost.damage
        );
        self.handle_read_failed(context, load, &why);
        if !self.rescan_lost(context) {
            self.notices.push_back(Notice::StoreDamaged(lost.damage));
        }
    }

    /// Handles a failed read from the store.
    pub fn handle_read_failed(&mut self, context: &mut Context<'_>, load: LoadId, why: &str) {
        if matches!(&self.phase, Phase::Restoring(restore) if restore.reads(load)) {
            return self.stop(context, format!("the store cannot be read: {why}"));
        }
        self.handle_page(context, load, Err(why));
        self.server.handle_read_failed(context, load, why);
        self.complete_backup_read(context, load, Err(why));
        if let Some(mut publisher) = self.publisher() {
            publisher.handle_read_failed(context, load);
        }
        self.reads.handle_read_failed(context, &self.acks, load, why);
        self.scrubber.handle_read_failed(context, load);
        self.completeness.own.handle_read_failed(context, load);
    }

    /// Frees the queues that only a busy stream needs.
    pub(crate) fn release_memory(&mut self) {
        self.remover.release_memory();
        self.notices.shrink_to_fit();
        self.contents.removal.release_memory();
        self.contents.store.release_memory();
        if let Some(leadership) = &mut self.leadership {
            leadership.release_memory();
        }
    }

    /// The next deadline and its cause: a catchup on either side, a message's expiry, a batch
    /// timeout, a schedule or a scrub.
    pub fn deadline(&self) -> Option<(Time, Wake)> {
        let follower = match &self.phase {
            Phase::CatchingUp(follower) => follower.deadline(&self.contents),
            Phase::Restoring(restore) => restore.deadline(),
            Phase::Stopped(stopped) => stopped.deadline(),
            Phase::Opening | Phase::Current => None,
        };
        let catchup = earliest!(self.server.deadline(), follower);
        let expiry = self.expiry_deadline().map(|time| (time, Wake::Expiry));
        let wall = (!self.is_suspended).then_some(self.wall);
        let publisher =
            self.leadership().and_then(|it| it.deadline(&self.contents.schedules, wall));
        let catchup = catchup.map(|time| (time, Wake::Catchup));
        let comparison = self.scrubber.deadline(&self.contents, &self.peers);
        let comparison = comparison.map(|time| (time, Wake::Comparison));
        let restore = if let Phase::Restoring(it) = &self.phase { it.next_step() } else { None };
        let paging = self.contents.index.paging_deadline();
        let step = earliest!(self.suspension.until, self.suspension.search, restore, paging);
        let ids = self.contents.window.deadline(&self.contents.dedupe, self.wall);
        let expiry = earliest!(expiry, ids.map(|time| (time, Wake::Expiry)));
        earliest!(catchup, expiry, publisher, comparison, step.map(|time| (time, Wake::Work)))
    }

    /// Handles an expired [`deadline`](Self::deadline).
    pub fn handle_deadline(&mut self, context: &mut Context<'_>) {
        self.take_step(context);
        self.contents.review_window(context);
        self.server.handle_deadline(context);
        if let Phase::Stopped(stopped) = &mut self.phase {
            stopped.handle_deadline(context);
        }
        self.with_follower(context, Follower::handle_deadline);
        self.with_restore(context, Restore::handle_deadline);
        if let Some(leadership) = &self.leadership
            && self.expiry_deadline().is_some_and(|at| at <= context.now)
        {
            self.remover.expire(context, &self.config, &mut self.contents, leadership);
        }
        let wall = (!self.is_suspended).then_some(self.wall);
        if let Some(mut publisher) = self.publisher() {
            publisher.handle_deadline(context, wall);
        }
        self.with_scrubber(context, Scrubber::advance);
    }
}
