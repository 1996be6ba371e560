//! Refuses the publishes that would make the data exceed the memory budget of the leader, or of so many
//! followers that the others are no quorum. New subjects, schedules and message ids need room on every
//! follower that responds, because it would have to take them in its catchup anyway.
//!
//! A message that takes the place of another is stored all the same. So a full bucket can still be
//! updated, and a stream that has reached its own limit goes on.

use alloc::format;

use super::checks::Checks;
use super::header;
use crate::internal::context::Context;
use crate::ledger::Part;
use crate::stream::costs::{MESSAGE_OVERHEAD, reserved};
use crate::stream::retention::limits::RetentionLimits;
use crate::wire::{ApiError, StorageType};

/// The bytes that a stream in memory counts for a message beyond its subject, header and payload.
const FRAMING: u64 = 16;

impl Checks<'_> {
    /// Checks the memory for a message whose header and payload have this length.
    #[inline]
    pub(super) fn check_memory(
        &self,
        context: &Context<'_>,
        subject: &[u8],
        length: u64,
    ) -> Result<(), ApiError> {
        let (allowed, size) = (&context.common.allowed, subject.len() as u64 + length + FRAMING);
        // As at the other storage limits, the last message may cross this one.
        let part = if !self.has_capacity_for(context, (0, 1)) {
            Part::Messages
        } else if self.lacks(context, Part::Subjects)
            && self.contents.index.last_of(subject).is_none()
        {
            Part::Subjects
        } else {
            return Ok(());
        };
        let is_reserved =
            !allowed.is_overbooked && self.in_flight() < reserved(self.config, self.contents);
        // Larger and larger replacements must end somewhere.
        let is_replacement =
            |evicted: u64| evicted >= size || !allowed.is_exhausted(Part::Messages);
        if self.replaced.on_node
            || is_reserved
            || self.evicted(subject, size).is_some_and(is_replacement)
        {
            return Ok(());
        }
        Err(ApiError::out_of_memory(part))
    }

    /// Like [`check_memory`](Self::check_memory), for a message with this header.
    pub(super) fn check_memory_with(
        &self,
        context: &Context<'_>,
        (subject, fields): (&[u8], &[u8]),
        length: u64,
    ) -> Result<(), ApiError> {
        let has = |name| header::field(fields, name).is_some();
        let checked = self.check_memory(context, subject, length);
        // A client deletes a key or an object with a rollup, or with a marker in the key's limited history.
        let is_marker = || {
            has("KV-Operation")
                && length == fields.len() as u64
                && self.config.max_msgs_per_subject > 0
        };
        if checked.is_err()
            && self.contents.index.last_of(subject).is_some()
            && (has(header::ROLLUP) || is_marker())
        {
            return Ok(());
        }
        checked?;
        let adds_timer = self.lacks(context, Part::Schedules)
            && (has(header::SCHEDULE) && self.contents.index.last_of(subject).is_none()
                || has(header::TTL) && self.evicted(subject, length).is_none());
        if adds_timer && !self.replaced.on_node {
            return Err(ApiError::out_of_memory(Part::Schedules));
        }
        Ok(())
    }

    /// Checks that every replica has room for one more message id.
    pub(super) fn check_room_for_id(&self, context: &Context<'_>) -> Result<(), ApiError> {
        if !self.lacks(context, Part::Ids) {
            return Ok(());
        }
        let error = ApiError::INSUFFICIENT_RESOURCES;
        let text = format!(
            "{}: the duplicate window has no room for more ids (max_memory or dedupe_ids)",
            error.description
        );
        Err(ApiError { description: text.into(), ..error })
    }

    /// Whether this replica or a follower has no room for more of a part.
    #[inline]
    fn lacks(&self, context: &Context<'_>, part: Part) -> bool {
        self.contents.followers_lack.contains(part)
            || context.common.allowed.lacks(part, self.contents.ids(), context.limits)
    }

    /// Checks the memory for what stays of an atomic batch.
    pub(super) fn check_batch_memory(
        &self,
        context: &Context<'_>,
        (messages, bytes): (u64, u64),
    ) -> Result<(), ApiError> {
        let is_reserved = self.contents.is_reserved;
        match bytes == 0 || is_reserved || self.has_capacity_for(context, (messages, bytes)) {
            true => Ok(()),
            false => Err(ApiError::out_of_memory(Part::Messages)),
        }
    }

    #[inline]
    fn has_capacity_for(&self, context: &Context<'_>, (messages, bytes): (u64, u64)) -> bool {
        if self.config.storage == StorageType::File {
            return true;
        }
        let needed = self.in_flight() + bytes + messages * MESSAGE_OVERHEAD;
        let allowed = &context.common.allowed;
        !self.contents.quorum_lacks_room
            && allowed.messages.is_none_or(|share| needed <= share.left())
    }

    /// The memory that the publishes in flight will add.
    fn in_flight(&self) -> u64 {
        let leader = self.leadership;
        let messages = leader.messages().saturating_sub(leader.evicted.messages);
        leader.bytes().saturating_sub(leader.evicted.bytes) + messages * MESSAGE_OVERHEAD
    }

    /// The size of what the stream's own limits remove for a new message, if they do.
    fn evicted(&self, subject: &[u8], size: u64) -> Option<u64> {
        let (index, limits) = (&self.contents.index, RetentionLimits::of(self.config));
        if limits.bytes.is_some_and(|max| index.bytes() + self.leadership.bytes() + size > max) {
            return Some(index.bytes().checked_div(index.messages()).unwrap_or(size));
        }
        let of_subject = limits.evicted_by(index, subject).and_then(|old| index.max_size_of(old));
        of_subject.map(u64::from).or_else(|| self.evicted_by_count())
    }
}
