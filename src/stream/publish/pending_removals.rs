//! Finds the publishes whose outcome depends on a removal that is due or in flight.
//!
//! Invariant: the leader decides a condition only against a message that is still stored when the
//! publish is applied. A reader could otherwise find a key gone, and then see its old holder renew it.

use super::Publisher;
use super::batch::Published;
use super::checks::{Checks, Staged};
use super::header::Fields;
use crate::internal::context::Context;
use crate::stream::retention::limits::RetentionLimits;
use crate::wire::DiscardPolicy;

impl Checks<'_> {
    /// Whether a subject's last message may be removed before the next proposal is applied.
    pub(super) fn may_lose_last(&self, context: &Context<'_>, subject: &[u8]) -> bool {
        let (index, now) = (&self.contents.index, context.wall_time().as_timestamp());
        index.last_of(subject).is_some_and(|last| {
            self.leadership.deleting > 0 || self.contents.lifetimes.may_have_ended(index, last, now)
        })
    }

    /// Whether a message has a condition that a pending removal decides.
    fn has_open_condition(&self, context: &Context<'_>, message: &Published) -> bool {
        let fields = Fields::of(&message.header);
        fields.expected_last_subject_sequence.is_some()
            && self.leadership.stored_subject(Staged::NONE, &message.subject).is_ok_and(|stored| {
                self.may_lose_last(context, fields.expected_last_subject.unwrap_or(&stored))
            })
    }

    /// Whether a message by itself meets a limit of the stream.
    fn meets_limit(&self, context: &Context<'_>, message: &Published) -> bool {
        let Published { subject, header, payload, .. } = message;
        self.leadership.stored_subject(Staged::NONE, subject).is_ok_and(|stored| {
            let (parts, rollup) =
                ((&stored[..], &header[..], &payload[..]), Fields::of(header).rollup.is_some());
            self.check_capacity(context, Staged::NONE, parts, None, rollup).is_err()
        })
    }

    /// Whether the messages of a batch together may meet a limit of the stream.
    fn batch_meets_limit(&self, count: u64, bytes: u64) -> bool {
        let (limits, index) = (RetentionLimits::of(self.config), &self.contents.index);
        limits.discard == DiscardPolicy::New
            && (limits
                .messages
                .is_some_and(|max| index.messages() + self.leadership.messages() + count > max)
                || limits
                    .bytes
                    .is_some_and(|max| index.bytes() + self.leadership.bytes() + bytes > max))
    }
}

impl Publisher<'_> {
    /// Whether a publish must wait for a removal, which decides its condition or may make room for it.
    /// The last message of an atomic batch waits for the whole batch.
    pub(super) fn awaits_removal(&mut self, context: &Context<'_>, message: &Published) -> bool {
        let now = context.wall_time().as_timestamp();
        let may_be_due = self.contents.lifetimes.next().is_some_and(|next| next <= now);
        let is_buffered =
            || message.joins_batch() && Fields::of(&message.header).batch_commit.is_none();
        if !may_be_due && self.leadership.deleting == 0 || is_buffered() {
            return false;
        }
        let checks = self.checks();
        let (batches, header) = (&checks.leadership.batches, &message.header);
        let earlier = batches.messages_before(header);
        let all = || earlier.iter().chain([message]);
        if all().any(|it| checks.has_open_condition(context, it)) {
            return true;
        }
        let bytes = batches.committed_by(header) + (header.len() + message.payload.len()) as u64;
        checks.contents.lifetimes.has_due(&checks.contents.index, now)
            && (all().any(|it| checks.meets_limit(context, it))
                || !earlier.is_empty() && checks.batch_meets_limit(earlier.len() as u64 + 1, bytes)
                || checks.check_space(context, bytes).is_err())
    }
}
