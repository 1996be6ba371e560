//! Changes a running stream's configuration through its own log, so that every replica switches
//! between the same two messages.
//!
//! The meta group supplies the desired configuration. The stream's leader validates new messages
//! against it, and proposes it before accepting any. The effect of an applied message (limits,
//! expiry, subject transform) follows from the last configuration in the log. Snapshots and the
//! store contain it too, so a replica has the right configuration wherever it starts.
//!
//! In a self-managed stream the members' own settings take the meta group's place: the leader
//! proposes those of a majority, and every member checks messages by the configuration in the log.
//!
//! The log of a stream that nats-server assigned has no such entry, because nats-server could not
//! decode it. Such a stream keeps its initial configuration.
//!
//! Upstream: `updateWithAdvisory` in `server/stream.go` and `UpdateConfig` in
//! `server/filestore.go`, which each replica runs when it learns of the change.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use bytes::Bytes;

use super::apply::Stage;
use super::contents::Contents;
use super::origins::Origins;
use super::publish::inflight::Leadership;
use super::transform::SubjectTransform;
use super::{RESTORE_SCHEDULES, Stream, complete};
use crate::command::StoreChange;
use crate::ids::Sequence;
use crate::internal::context::Context;
use crate::internal::outbox::Outbox;
use crate::internal::work::Exhausted;
use crate::limits::Limits;
use crate::raft::APPEND_ENTRY_OVERHEAD;
use crate::time::Time;
use crate::wire::{ConfigureStream, StorageType, StreamConfig};

/// The metadata in the first configuration entry of a stream in memory that tells this log from
/// the stream's earlier ones. It is not part of the configuration.
const INCARNATION: &str = "_jetwake.incarnation";

/// Marks the first configuration of a log that begins at this wall-clock time.
pub(super) fn mark_incarnation(config: &mut StreamConfig, time: Time) {
    if config.storage == StorageType::Memory {
        config.metadata.insert(INCARNATION.into(), format!("{:x}", time.as_nanos()));
    }
}

/// Maximum bytes of JSON in one entry of a stream's log. Each replica receives the entry in one
/// message, and stops if it cannot decode it.
pub(super) fn longest_json(limits: &Limits) -> u64 {
    limits.json.get().min(limits.peer_message.get().saturating_sub(APPEND_ENTRY_OVERHEAD))
}

/// Checks that a configuration fits in one log entry. If it does, so do the stream's deletes.
///
/// # Errors
/// A text that names the exceeded limits.
pub(crate) fn check_described(config: &StreamConfig, limits: &Limits) -> Result<(), String> {
    let mut config = config.clone();
    complete(&mut config);
    mark_incarnation(&mut config, Time::from_nanos(u64::MAX));
    let entry = ConfigureStream { config, updates: u64::MAX };
    let max = longest_json(limits);
    match entry.encoded_len() as u64 > max {
        true => Err(format!(
            "the configuration exceeds the {max} bytes that limits.json and limits.peer_message allow"
        )),
        false => Ok(()),
    }
}

pub(crate) struct Updates {
    pub(crate) desired: u64,
    pub(crate) logged: u64,
}

impl Stream {
    /// Sets the desired configuration, from the meta group or this server's settings. `updates`
    /// counts the meta group's changes to it.
    ///
    /// The first call must come before anything is applied, so that the configuration precedes
    /// every message in the log.
    pub fn reconfigure(&mut self, mut config: StreamConfig, updates: u64) {
        complete(&mut config);
        config.metadata.remove(INCARNATION);
        let changed = !self.configured_by_log || self.config != config;
        (self.config, self.configured_by_log, self.updates) = (config, true, updates);
        self.revision += u64::from(changed);
        let Some(leadership) = &mut self.leadership else { return };
        leadership.drop_forbidden_batches(&self.config);
        if changed && self.contents.updates() <= updates {
            leadership.configure_at(Some(Time::ZERO));
        }
    }

    /// The update numbers of the desired configuration, and of the one in the log.
    pub(crate) fn updates(&self) -> Updates {
        Updates { desired: self.updates, logged: self.contents.updates() }
    }

    /// Ignores the assigned configuration in favour of the log's, unless that is a restore's.
    pub(crate) fn keep_logged_config(&mut self) {
        if self.logged_config().is_some_and(|it| it.restore_id().is_none() && *it != self.config) {
            self.follow_log(None);
        }
    }

    /// The last configuration that was applied from the log.
    pub(crate) fn logged_config(&self) -> Option<&StreamConfig> {
        self.contents.configured.as_ref().map(|configured| &configured.config)
    }

    /// For a stream in memory, a value that differs each time it starts over with no messages.
    pub(crate) fn incarnation(&self) -> Option<&str> {
        self.contents.incarnation.as_deref()
    }

    /// A counter that changes whenever [`logged_config`](Self::logged_config) may have changed.
    pub(crate) const fn configuration_changes(&self) -> u64 {
        self.contents.configuration_changes
    }

    /// Ignores this member's own `first_seq`, so that replicas whose settings differ number their
    /// messages alike. Call it before [`open`](Self::open).
    pub(crate) const fn take_first_sequence_from_log(&mut self) {
        self.contents.first_sequence_from_log = true;
    }

    /// Uses the configuration in the log or, as the leader, proposes `change`. A leader refuses
    /// messages while there is neither. Does nothing while a configuration is in flight.
    pub(crate) fn follow_log(&mut self, change: Option<&StreamConfig>) {
        if self.leadership.as_deref().is_some_and(Leadership::is_configuring) {
            return;
        }
        let logged = self.contents.configured.as_ref().map(|configured| &configured.config);
        if let Some(config) = change.or(logged).filter(|config| **config != self.config) {
            self.config.clone_from(config);
            self.revision += 1;
        }
        let Some(leadership) = &mut self.leadership else { return };
        leadership.configure_at(match (change, logged) {
            (Some(_), _) => Some(Time::ZERO),
            (None, Some(_)) => None,
            (None, None) => Some(Time::from_nanos(u64::MAX)),
        });
        leadership.drop_forbidden_batches(&self.config);
    }

    /// Restores the configuration that the store persisted. Call it before [`open`](Self::open). If
    /// it cannot be decoded, the next leader proposes it again.
    pub fn remember_configuration(&mut self, limits: &Limits, persisted: Option<&Bytes>) {
        let Some((Some(entry), positions)) = persisted.map(ConfigureStream::split_entry) else {
            return;
        };
        if let Ok(configured) = ConfigureStream::decode(&entry, limits) {
            self.contents.configure(configured);
            self.contents.erased_at = ConfigureStream::erased_at(&entry, limits);
            self.origins.restore(&positions);
        }
    }

    /// Applies a configuration entry and removes the messages that exceed its limits. An entry
    /// older than the current configuration changes nothing.
    pub(super) fn apply_configuration(
        &mut self,
        context: &mut Context<'_>,
        stage: &mut Stage,
        configured: ConfigureStream,
    ) -> Result<(), Exhausted> {
        let old = configured.updates < self.contents.updates();
        if *stage == Stage::Start {
            if let Some(first) = self.contents.first_sequence(&configured.config) {
                self.contents.index.compact(first);
            }
            if !old {
                self.contents.follow_restore(context, &configured.config);
                // The mark is still before this entry, so it is applied again if a crash loses the
                // removals.
                self.origins.configured(&configured.config, self.contents.configured.is_none());
                self.contents.persist_configuration(context.out, configured, &self.origins);
            }
            *stage = Stage::Admitted;
        }
        if !old && !self.contents.only_adds() {
            let removed = self.contents.enforce_new_limits()?;
            if !removed.is_empty() {
                self.contents.applied.entries += 1;
                self.contents.put(context.out, StoreChange::Remove(removed.into_vec()), 0);
                self.contents.applied.entries -= 1;
            }
        }
        if let Some(leadership) = &mut self.leadership {
            leadership.configuration_applied();
        }
        Ok(())
    }
}

impl Contents {
    /// The update count of the last configuration in the log.
    pub(super) fn updates(&self) -> u64 {
        self.configured.as_ref().map_or(0, |configured| configured.updates)
    }

    /// Gives the schedules the part of a backup's state that the present configuration has, if the next one has
    /// another part or ends the restore.
    fn follow_restore(&mut self, context: &mut Context<'_>, next: &StreamConfig) {
        let line =
            self.configured.as_ref().and_then(|it| it.config.metadata.get(RESTORE_SCHEDULES));
        let is_complete = next.restore_id().is_none();
        if let Some(line) =
            line.filter(|it| is_complete || next.metadata.get(RESTORE_SCHEDULES) != Some(it))
        {
            self.schedules.follow_backup(line, is_complete);
            self.persist_schedules_now(context.out, context.now);
        }
    }

    /// Uses this configuration for all messages applied from now on.
    fn configure(&mut self, mut configured: ConfigureStream) {
        let incarnation = configured.config.metadata.remove(INCARNATION);
        self.incarnation = incarnation.or(self.incarnation.take());
        let config = &configured.config;
        self.dedupe.set_window(super::dedupe::window_of(config));
        self.retention = super::retention::limits::RetentionLimits::of(config);
        self.lifetimes.change(config, &self.index);
        self.schedules.set_enabled(config.allow_msg_schedules);
        self.schedules.is_restoring = config.restore_id().is_some();
        self.transform = SubjectTransform::of(config);
        self.configured = Some(Box::new(configured));
        self.configuration_changes += 1;
    }

    /// The last configuration in the log with the incarnation, as snapshots and the store have it.
    pub(super) fn configuration_entry(&self) -> Option<Cow<'_, ConfigureStream>> {
        let mut entry = Cow::Borrowed(self.configured.as_deref()?);
        if let Some(incarnation) = &self.incarnation {
            entry.to_mut().config.metadata.insert(INCARNATION.into(), incarnation.clone());
        }
        Some(entry)
    }

    /// Clears the configuration, because the log or a snapshot will supply it again.
    pub(super) fn forget_configuration(&mut self, out: &mut Outbox) {
        self.incarnation = None;
        if self.configured.take().is_some() {
            self.configuration_changes += 1;
            self.put(out, StoreChange::Configure(Bytes::new()), 0);
        }
    }

    /// Uses this configuration from now on, and persists it with the positions in the sources.
    pub(super) fn persist_configuration(
        &mut self,
        out: &mut Outbox,
        configured: ConfigureStream,
        origins: &Origins,
    ) {
        self.configure(configured);
        if let Some(change) = origins.persisted_with(self) {
            self.put(out, change, 0);
        }
    }

    /// The sequence of the first message, if `config` is the first configuration in the log and
    /// sets one.
    pub(super) fn first_sequence(&self, config: &StreamConfig) -> Option<Sequence> {
        let is_new = self.configured.is_none() && self.index.last() == Sequence::ZERO;
        let first = Sequence::new(config.first_seq);
        (self.first_sequence_from_log && is_new && config.first_seq > 1).then_some(first)
    }
}
