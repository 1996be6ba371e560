//! Completes a leader's messages as they are applied: each leaves the counts in flight exactly once.

use super::Publisher;
use super::header::Fields;
use crate::command::Report;
use crate::ids::Sequence;
use crate::internal::context::Context;
use crate::wire::{ApiError, StreamMessageView};

impl Publisher<'_> {
    /// Handles a message that has become the stream's last.
    #[inline]
    pub(in crate::stream) fn stored(
        &mut self,
        context: &mut Context<'_>,
        message: &StreamMessageView<'_>,
        fields: &Fields<'_>,
    ) {
        let sequence = self.contents.index.last();
        self.leadership.firings.applied(fields);
        if self.config.allow_msg_counter {
            self.leadership.counters.applied(message.subject, sequence);
        }
        if let Some(request) = self.leadership.message_applied(message.sequence) {
            self.replies.acknowledge(context, request, sequence, (fields, message.payload));
        }
    }

    /// Handles an entry that has only taken the last sequence.
    pub(in crate::stream) fn skipped(&mut self, context: &mut Context<'_>, proposed: Sequence) {
        let Some(request) = self.leadership.message_applied(proposed) else { return };
        let sequence = self.contents.index.last();
        self.replies.acknowledge(context, request, sequence, (Fields::NONE, &[]));
    }

    /// Reports whether a traced message is stored, and at which sequence.
    pub(in crate::stream) fn report_trace(
        &mut self,
        context: &mut Context<'_>,
        message: &StreamMessageView<'_>,
        in_turn: bool,
    ) {
        let Some(request) = self.leadership.take_trace(message.sequence) else { return };
        let fields = Fields::of(message.header);
        let stored = in_turn && self.contents.wrong_last_message_id(&fields).is_none();
        let sequence = stored.then(|| self.contents.index.last().next());
        context.out.report(self.contents.group, Report::Traced { request, sequence });
    }

    /// Handles a message that is not stored. If this leader proposed it, releases its in-flight
    /// state and responds to the publisher.
    pub(in crate::stream) fn rejected(
        &mut self,
        context: &mut Context<'_>,
        message: &StreamMessageView<'_>,
        error: &ApiError,
    ) {
        let own = self.leadership.message_applied(message.sequence);
        let fields = Fields::of(message.header);
        if let Some(id) = fields.message_id {
            self.contents.dedupe.withdraw(id);
        }
        self.leadership.firings.applied(&fields);
        if self.config.allow_msg_counter {
            let transform = self.contents.transform.as_ref();
            let stored = transform.map(|by| by.stored(message.subject, message.sequence));
            let stored = stored.and_then(Result::ok);
            self.leadership.counters.rejected(stored.as_deref().unwrap_or(message.subject));
        }
        if let Some(request) = own {
            context.out.answer(request, self.replies.failure(error));
        }
    }
}
