//! One replica of a consumer: which messages of its stream are delivered and acknowledged.
//!
//! Invariant: the state depends only on the steps that the group committed, in order. Neither ack
//! floor ever exceeds the last delivery, and neither decreases except by a reset. The leader
//! decides on steps using the state as it will be once all its proposals are committed.
//!
//! The steps come from the node's delivery to NATS clients (`jetstream/delivery`), or from an
//! application that delivers by itself ([`ConsumerAction`](crate::event::ConsumerAction)).
//!
//! Upstream: `ConsumerStore` as implemented by `consumerFileStore` in `server/filestore.go` and
//! `consumerMemStore` in `server/memstore.go`, `applyConsumerEntries` in
//! `server/jetstream_cluster.go`, and the proposing code in `server/consumer.go`.

mod backlog;
mod extensions;
mod leadership;
mod live;
mod released;
mod steps;

use alloc::string::{String, ToString};
use core::ops::RangeInclusive;

use bytes::Bytes;

use crate::ids::{Index, Sequence};
use crate::internal::sorted::SortedSet;
use crate::ledger::tree_bytes;
use crate::time::Time;
use crate::wire::Pending;
use crate::wire::{AckPolicy, ConsumerConfig, ConsumerOp, ConsumerState, DeliverPolicy, WireError};

use extensions::Extensions;
use leadership::Leadership;
use live::Activity;
use released::Released;

pub(crate) use backlog::BACKLOG_PREFIX;
pub use backlog::Backlog;
pub(crate) use extensions::{Letter, Reservation};
pub use leadership::Decided;
pub(crate) use live::LiveInfo;
pub use released::split_snapshot;
pub use steps::{Rules, StepError};

/// Maximum inboxes of pull requests that a replica remembers.
pub(crate) const MAX_INBOXES: usize = 4096;

/// One replica of a consumer. Memory is proportional to the pending messages, plus those that
/// have exhausted their deliveries: all that its stream stores, or about 10,000 without a stream.
#[derive(Debug)]
pub struct Consumer {
    config: ConsumerConfig,
    rules: Rules,
    state: ConsumerState,
    applied: Index,
    /// The records from the first corrupt one to the end of the log at the start.
    after_gap: Option<RangeInclusive<Index>>,
    leadership: Option<Leadership>,
    /// Whether a step or snapshot was applied. The state cannot show this if the consumer starts at
    /// the first message.
    started: bool,
    /// The number of changes to the configuration.
    revision: u64,
    /// The inboxes on which clients may be waiting for the leader. Snapshots omit them.
    inboxes: SortedSet<Bytes>,
    /// Set while this replica delivers to clients.
    pub(crate) live: Option<LiveInfo>,
    pub(crate) backlog: Backlog,
    pub(crate) activity: Activity,
    pub(crate) released: Released,
    pub(crate) extensions: Extensions,
}

/// A committed step or snapshot that cannot be applied. The member must halt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConsumerError {
    /// The data cannot be decoded.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The operation comes from a newer server.
    #[error("unknown consumer operation {0}")]
    Unknown(u8),
    /// The step or state is impossible for a consumer.
    #[error(transparent)]
    Step(#[from] StepError),
}

/// Checks that a snapshot's data can be decoded.
///
/// # Errors
/// See [`ConsumerState::decode`].
pub fn check_snapshot(data: &Bytes) -> Result<(), WireError> {
    ConsumerState::decode(&split_snapshot(data)?.1).map(|_| ())
}

impl Consumer {
    /// Creates a consumer that has delivered nothing.
    pub fn new(config: ConsumerConfig) -> Self {
        let rules = Rules::of(&config);
        let state = ConsumerState::default();
        Self {
            config,
            rules,
            state,
            applied: Index::ZERO,
            after_gap: None,
            leadership: None,
            started: false,
            revision: 0,
            inboxes: SortedSet::new(),
            live: None,
            backlog: Backlog::default(),
            activity: Activity::default(),
            released: Released::default(),
            extensions: Extensions::default(),
        }
    }

    /// The consumer's configuration.
    pub const fn config(&self) -> &ConsumerConfig {
        &self.config
    }

    /// The applied delivery and acknowledgement state.
    pub const fn state(&self) -> &ConsumerState {
        &self.state
    }

    /// The deferred messages and dead letters. All are zero unless this replica delivers to clients.
    pub const fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    /// The memory of the messages that await acknowledgement. A leader has them twice.
    pub(crate) fn pending_bytes(&self) -> u64 {
        let of_state = |state: &ConsumerState| {
            tree_bytes::<(Sequence, Pending)>(state.pending.len())
                + tree_bytes::<(Sequence, u64)>(state.redelivered.len())
        };
        let projected = self.leadership.as_ref().map_or(0, |_| of_state(self.projected()));
        let Extensions { letters, parked, kept_keys, .. } = &self.extensions;
        of_state(&self.state)
            + projected
            + tree_bytes::<(u64, Letter)>(letters.len() + parked.len())
            + tree_bytes::<(Sequence, u64)>(kept_keys.len())
    }

    /// Whether the consumer's starting position is committed.
    pub(crate) const fn is_started(&self) -> bool {
        self.started
    }

    /// A number that changes whenever the configuration does.
    pub(crate) const fn revision(&self) -> u64 {
        self.revision
    }

    /// The inboxes on which clients may be waiting for the leader.
    pub(crate) const fn inboxes(&self) -> &SortedSet<Bytes> {
        &self.inboxes
    }

    /// The committed dead letters that follow a number, each with its own.
    pub(crate) fn next_letters(&self, after: u64) -> impl Iterator<Item = (u64, &Letter)> {
        let letters = self.extensions.letters.range(after.saturating_add(1)..);
        letters.map(|(number, letter)| (*number, letter))
    }

    /// The last record that was applied.
    pub const fn applied(&self) -> Index {
        self.applied
    }

    /// The time at which the consumer resumes; `None` if it is not paused.
    pub fn paused_until(&self, now: Time) -> Option<Time> {
        let until = self.config.pause_until?.unix_nanos()?;
        let until = Time::from_nanos(u64::try_from(until).ok()?);
        (until > now).then_some(until)
    }

    /// Replaces the configuration for subsequent steps.
    pub fn reconfigure(&mut self, config: ConsumerConfig) {
        self.rules = Rules::of(&config);
        self.revision += u64::from(config != self.config);
        self.config = config;
    }

    /// Applies an entry and returns the request that waited for it. `own` is whether this node
    /// proposed the entry in its current term as leader.
    ///
    /// # Errors
    /// [`ConsumerError`]; the consumer must then halt.
    pub fn apply(&mut self, entry: &[u8], own: bool) -> Result<Option<Decided>, ConsumerError> {
        let (step, rules) = match ConsumerOp::decode_copied(entry)? {
            ConsumerOp::Unknown { op, .. } => return Err(ConsumerError::Unknown(op.as_u8())),
            ConsumerOp::Removed { consumer, stream } => {
                (ConsumerOp::Acks { consumer, stream }, self.rules.without_cumulative_acks())
            }
            step => (step, self.rules),
        };
        self.note_released(&step, rules.acks);
        self.activity.note(&step, self.state.delivered);
        self.extensions.note(&self.state, &step);
        let state = (&mut self.state, &mut self.extensions.reordered);
        extensions::apply(state, &rules, &step, self.released.keeps_exhausted())?;
        self.extensions.prune(&self.state);
        match step {
            ConsumerOp::AddPendingRequest { reply } => {
                if self.inboxes.len() < MAX_INBOXES {
                    self.inboxes.insert(reply);
                }
            }
            ConsumerOp::RemovePendingRequest { reply } => {
                self.inboxes.remove(&reply);
            }
            _ => self.started = true,
        }
        let leadership = self.leadership.as_mut().filter(|_| own);
        Ok(leadership.and_then(Leadership::applied))
    }

    /// Checks the state's invariants, and describes the first violation.
    pub(crate) fn check_invariants(&self) -> Result<(), String> {
        steps::check(&self.state).map_err(|error| error.to_string())
    }

    /// Notes that record `lost` is given up, in a log that ends at `end`.
    pub(crate) fn note_gap(&mut self, lost: Index, end: Index) {
        self.after_gap.get_or_insert(lost..=end);
    }

    /// Whether a record must not be applied, because it follows a lost one. That may have held
    /// deliveries, and their messages would then be neither pending nor delivered again.
    pub(crate) fn ignores(&self, index: Index) -> bool {
        use DeliverPolicy::{Last, LastPerSubject, New};
        self.after_gap.as_ref().is_some_and(|it| it.contains(&index))
            && self.config().ack_policy != AckPolicy::None
            // These would start anew at the stream's end, and so miss more.
            && (self.started || !matches!(self.config().deliver_policy, New | Last | LastPerSubject))
    }

    /// Marks record `index` as fully applied.
    pub const fn reached(&mut self, index: Index) {
        self.applied = index;
    }

    /// Replaces all applied state with a snapshot.
    ///
    /// # Errors
    /// The snapshot cannot be decoded (see [`ConsumerState::decode`]) or holds an impossible state.
    /// The state is unchanged on error.
    pub fn install(&mut self, index: Index, data: &Bytes) -> Result<(), ConsumerError> {
        let (mut extensions, data) = Extensions::split(data)?;
        let (acked, data) = split_snapshot(&data)?;
        let (state, base) = ConsumerState::decode(&data)?;
        steps::check(&state)?;
        self.released.installed(acked, &state);
        extensions.installed(&state);
        self.activity.installed(&state, base);
        self.extensions = extensions;
        (self.state, self.applied, self.started) = (state, index, true);
        Ok(())
    }

    /// Encodes the state as a snapshot. Delivery times are truncated to seconds, as in nats-server.
    pub fn snapshot(&self) -> Bytes {
        let state = self.state.to_bytes(self.activity.base(&self.state));
        self.extensions.prepend_to(self.released.prepend_to(state))
    }
}
