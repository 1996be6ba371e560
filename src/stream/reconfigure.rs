//! How a running stream becomes another: by an entry of its own log, so that every replica takes it up
//! between the same two messages.
//!
//! The meta group says how the stream is meant to be. By that its leader checks new messages, and proposes
//! it before it takes any. What a message does when it is applied follows from what the log said last:
//! its bounds, how long messages live, the subjects they are stored under. A snapshot says it too, and the
//! store remembers it, so whoever begins anywhere begins with what holds there.
//!
//! In a self-managed stream the members' own settings take the meta group's place: the leader
//! proposes those of a majority, and every member checks messages by the configuration in the log.
//!
//! The log of a stream that nats-servers assigned has no such entry, as they would not know it. Such a stream stays as
//! it was given.
//!
//! Upstream: `updateWithAdvisory` in `server/stream.go` and `UpdateConfig` in `server/filestore.go`, which
//! each replica does when it hears of the change.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use bytes::Bytes;

use super::contents::Contents;
use super::publish::Proposal;
use super::publish::inflight::{Leadership, Pending, PendingKind};
use super::transform::SubjectTransform;
use super::{Stream, complete};
use crate::command::StoreChange;
use crate::context::Context;
use crate::ids::Sequence;
use crate::limits::Limits;
use crate::outbox::Outbox;
use crate::raft::APPEND_ENTRY_OVERHEAD;
use crate::time::{Duration, Time};
use crate::wire::{ConfigureStream, StreamConfig};

/// Rest before a configuration is proposed again for which the group had no room.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Bytes of JSON that an entry of a stream's log may have: each replica gets it in one message, and stops if it cannot
/// read it.
pub(super) fn longest_json(limits: &Limits) -> u64 {
    limits.json.get().min(limits.peer_message.get().saturating_sub(APPEND_ENTRY_OVERHEAD))
}

/// Whether an entry of its log can say how a stream is. Then there is room for its deletes too.
///
/// # Errors
/// Why not.
pub(crate) fn check_described(config: &StreamConfig, limits: &Limits) -> Result<(), String> {
    let mut config = config.clone();
    complete(&mut config);
    let entry = ConfigureStream { config, updates: u64::MAX };
    let max = longest_json(limits);
    match entry.encoded_len() as u64 > max {
        true => Err(format!(
            "it takes more than {max} bytes to describe, by limits.json and limits.peer_message"
        )),
        false => Ok(()),
    }
}

impl Stream {
    /// How the stream is meant to be from now on, as the meta group says, which has changed it so many times, or as this
    /// server's settings do.
    /// The first time before anything is applied, so that the log says it before it has a message.
    pub fn reconfigure(&mut self, mut config: StreamConfig, updates: u64) {
        complete(&mut config);
        let changed = !self.configured_by_log || self.config != config;
        (self.config, self.configured_by_log, self.updates) = (config, true, updates);
        let Some(leadership) = &mut self.leadership else { return };
        if !self.config.allow_atomic {
            leadership.batches.clear();
        }
        if changed && self.contents.updates() <= updates {
            leadership.unconfigured = Some(Time::ZERO);
        }
    }

    /// The last configuration that was applied from the log.
    pub(crate) fn logged_config(&self) -> Option<&StreamConfig> {
        self.contents.configured.as_ref().map(|configured| &configured.config)
    }

    /// A counter that changes whenever [`logged_config`](Self::logged_config) may have changed.
    pub(crate) const fn configuration_changes(&self) -> u64 {
        self.contents.configuration_changes
    }

    /// Ignores this member's own `first_seq`, so that replicas whose settings differ number their
    /// messages alike. Call it before [`open`](Self::open).
    pub(crate) const fn take_first_sequence_from_log(&mut self) {
        self.first_sequence_from_log = true;
    }

    /// Uses the configuration in the log or, as the leader, proposes `change`. A leader refuses
    /// messages while there is neither. Does nothing while a configuration is in flight.
    pub(crate) fn follow_log(&mut self, change: Option<&StreamConfig>) {
        let mut pending = self.leadership.iter().flat_map(|leadership| &leadership.pending);
        if pending.any(|pending| matches!(pending.kind, PendingKind::Configuration)) {
            return;
        }
        let logged = self.contents.configured.as_ref().map(|configured| &configured.config);
        if let Some(config) = change.or(logged) {
            self.config.clone_from(config);
        }
        let Some(leadership) = &mut self.leadership else { return };
        leadership.unconfigured = match (change, logged) {
            (Some(_), _) => Some(Time::ZERO),
            (None, Some(_)) => None,
            (None, None) => Some(Time::from_nanos(u64::MAX)),
        };
        if !self.config.allow_atomic {
            leadership.batches.clear();
        }
    }

    /// The sequence of the first message, if `config` is the first configuration in the log and
    /// sets one.
    pub(super) fn first_sequence(&self, config: &StreamConfig) -> Option<Sequence> {
        let is_new =
            self.contents.configured.is_none() && self.contents.index.last() == Sequence::ZERO;
        let first = Sequence::new(config.first_seq);
        (self.first_sequence_from_log && is_new && config.first_seq > 1).then_some(first)
    }

    /// What the store remembers of the configuration; before [`open`](Self::open). If that cannot be read,
    /// the log says it again with the next leader.
    pub fn remember_configuration(&mut self, limits: &Limits, persisted: Option<&Bytes>) {
        let read = |entry| ConfigureStream::decode(entry, limits).ok();
        if let Some(configured) = persisted.and_then(read) {
            self.contents.configure(configured);
        }
    }

    /// A leadership begins with what the log says. That may be newer than what this server has heard of the
    /// meta group, and stays then.
    pub(super) fn begin_configured(&mut self) {
        let Some(leadership) = &mut self.leadership else { return };
        leadership.transform.clone_from(&self.contents.transform);
        let logged = self.contents.configured.as_deref();
        let is_logged = logged
            .is_some_and(|logged| logged.updates > self.updates || logged.config == self.config);
        leadership.unconfigured = (self.configured_by_log && !is_logged).then_some(Time::ZERO);
    }

    /// The entry that the log lacks, if it is time for it.
    pub(super) fn configuration_proposal(&self, now: Time) -> Option<Proposal> {
        let retry_at = self.leadership.as_ref()?.unconfigured;
        retry_at.filter(|after| *after <= now)?;
        let entry = ConfigureStream { config: self.config.clone(), updates: self.updates };
        let pending = Pending { request: None, kind: PendingKind::Configuration };
        Some(Proposal::json(entry.to_bytes(), pending))
    }

    /// The group had no room for the configuration.
    pub(super) fn not_configured(&mut self, now: Time) {
        if let Some(leadership) = &mut self.leadership {
            leadership.unconfigured = Some(now + RETRY_DELAY);
        }
    }

    /// Takes up what an entry of the log says, and takes out what there is no room for any more.
    /// One that is older than what it said before changes nothing.
    pub(super) fn apply_configuration(
        &mut self,
        context: &mut Context<'_>,
        configured: ConfigureStream,
    ) {
        let old = configured.updates < self.contents.updates();
        if let Some(first) = self.first_sequence(&configured.config) {
            self.contents.index.compact(first);
        }
        if !old {
            // The mark is still that before the entry: who loses what follows takes it up once more.
            self.contents.persist_configuration(context.out, configured);
        }
        if !old && !self.contents.only_adds() {
            let removed = self.contents.retention.enforce_all(&mut self.contents.index);
            if !removed.is_empty() {
                self.contents.applied.entries += 1;
                self.contents.put(context.out, StoreChange::Remove(removed.into_vec()), 0);
                self.contents.applied.entries -= 1;
            }
        }
        if let Some(leadership) = &mut self.leadership {
            leadership.configuration_applied();
        }
    }
}

impl Leadership {
    /// The configuration was proposed: what is proposed from now on is applied behind it.
    pub(super) fn configured(&mut self, config: &StreamConfig) {
        (self.transform, self.unconfigured) = (SubjectTransform::of(config), None);
    }
}

impl Contents {
    /// How often the configuration was changed that the log said last.
    fn updates(&self) -> u64 {
        self.configured.as_ref().map_or(0, |configured| configured.updates)
    }

    /// Messages that are applied from now on do what this configuration says.
    fn configure(&mut self, configured: ConfigureStream) {
        let config = &configured.config;
        self.dedupe.set_window(config.duplicate_window);
        self.retention = super::retention::limits::RetentionLimits::of(config);
        self.lifetimes.change(config, &self.index);
        self.schedules.set_enabled(config.allow_msg_schedules);
        self.transform = SubjectTransform::of(config);
        self.configured = Some(Box::new(configured));
        self.configuration_changes += 1;
    }

    /// The log is applied from its beginning, or from a snapshot that says it.
    pub(super) fn forget_configuration(&mut self, out: &mut Outbox) {
        if self.configured.take().is_some() {
            self.configuration_changes += 1;
            self.put(out, StoreChange::Configure(Bytes::new()), 0);
        }
    }

    /// The same, and the store remembers it.
    pub(super) fn persist_configuration(&mut self, out: &mut Outbox, configured: ConfigureStream) {
        self.put(out, StoreChange::Configure(configured.to_bytes()), 0);
        self.configure(configured);
    }
}
