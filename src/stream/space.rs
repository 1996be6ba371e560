//! The node's storage limits, as they apply to messages that a replica fetches from another member.
//!
//! Upstream: `limitsExceeded` in `processCatchupMsg`. As there, the account's limit does not apply,
//! and committed records are applied whatever the limit.

use thiserror::Error;

use super::contents::Contents;
use super::{Phase, Stream};
use crate::internal::context::Context;
use crate::ledger::Part;
use crate::limits::Limits;
use crate::time::Duration;
use crate::wire::StorageType;

/// The memory that the subjects of a stream, or its schedules, may take in any catchup.
const FEW_BYTES: u64 = 64 << 10;

/// The reason why a replica may not store more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum NoSpace {
    #[error(
        "storage limit reached: {stored} bytes stored, {needed} more needed, stored_bytes is {limit}; \
         remove messages or raise the limit"
    )]
    Full { stored: u64, needed: u64, limit: u64 },
    #[error("waits until the node has counted its other streams towards the storage limit")]
    Counting,
    #[error("the disk is full; remove messages or add space")]
    DiskFull,
    #[error(
        "storage limit reached: {stored} bytes stored, {setting} is {limit}; remove messages or \
         raise the limit"
    )]
    OverCapacity { stored: u64, setting: &'static str, limit: u64 },
    #[error(
        "the memory budget has no room for more {}; remove messages or raise max_memory", .0.name()
    )]
    OverBudget(Part),
}

impl NoSpace {
    /// Checks that the node may store `needed` more bytes.
    pub(super) fn check(context: &Context<'_>, needed: u64) -> Result<(), Self> {
        let (stored, limit) = (context.stored.node, context.limits.stored_bytes.get());
        if stored.saturating_add(needed) > limit {
            return Err(Self::Full { stored, needed, limit });
        }
        if context.common.occupancy.disk_full && needed > 0 {
            return Err(Self::DiskFull);
        }
        let is_counting = !context.common.occupancy.uncounted.is_empty()
            || context.common.occupancy.is_counting_elsewhere;
        if is_counting && limit < Limits::default().stored_bytes.get() {
            return Err(Self::Counting);
        }
        Ok(())
    }

    /// Checks that the node's streams of one storage type do not exceed what the server offers.
    /// This applies to publishes too. As in nats-server, the last message may cross the limit.
    pub(super) fn check_capacity(
        context: &Context<'_>,
        storage: StorageType,
        staged: u64,
    ) -> Result<(), Self> {
        let Some(server) = &context.common.options.server else { return Ok(()) };
        let [memory, files] = context.common.occupancy.stored_on_node();
        let (stored, setting, limit) = match storage {
            StorageType::Memory => (memory, "max_memory_store", server.memory.get()),
            StorageType::File => (files, "max_file_store", server.disk.get()),
        };
        if stored.saturating_add(staged) > limit {
            Err(Self::OverCapacity { stored, setting, limit })
        } else {
            Ok(())
        }
    }

    /// Checks that the memory budget has room for the messages that a catchup fetches, with their subjects and
    /// schedules. A stream that has few of those goes on, whichever stream has taken the room.
    pub(super) fn check_budget(context: &Context<'_>, contents: &Contents) -> Result<(), Self> {
        let allowed = &context.common.allowed;
        let grows = |part: &Part| match part {
            Part::Subjects => contents.index.bytes_of_subjects() > FEW_BYTES,
            Part::Schedules => contents.schedules.bytes() + contents.lifetimes.bytes() > FEW_BYTES,
            _ => contents.retention.storage == StorageType::Memory && !contents.is_reserved,
        };
        let mut parts = [Part::Messages, Part::Subjects, Part::Schedules].into_iter();
        let exhausted = parts.find(|part| allowed.is_exhausted(*part) && grows(part));
        exhausted.map_or(Ok(()), |part| Err(Self::OverBudget(part)))
    }

    /// How long the replica waits before it tries again.
    pub(super) const fn retry_delay(self, context: &Context<'_>) -> Duration {
        match self {
            Self::Full { .. } | Self::OverCapacity { .. } => context.timers.catchup_silence,
            Self::Counting | Self::DiskFull | Self::OverBudget(_) => context.timers.catchup_retry,
        }
    }
}

impl Stream {
    /// The total bytes of the stream's messages.
    pub fn stored_bytes(&self) -> u64 {
        let held = match &self.phase {
            Phase::Restoring(restore) => restore.held(),
            _ => None,
        };
        self.contents.index.bytes().max(held.unwrap_or(0))
    }

    /// Whether the stream is reading its store for the first time, so that `stored_bytes` is still
    /// too low. A repair does not count: it can wait for other members indefinitely.
    pub(crate) const fn is_uncounted(&self) -> bool {
        matches!(&self.phase, Phase::Restoring(restore) if restore.held().is_none() && !restore.is_repairing())
    }

    /// The reason why a catchup or a repair is paused, if it waits for space.
    pub(crate) fn no_space(&self) -> Option<NoSpace> {
        match &self.phase {
            Phase::CatchingUp(follower) => follower.no_space(),
            Phase::Restoring(restore) => restore.no_space(),
            Phase::Opening | Phase::Current | Phase::Stopped(_) => None,
        }
    }
}
