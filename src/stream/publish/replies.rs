//! The responses to publishers, in nats-server's formats.

use alloc::string::String;

use bytes::BytesMut;

use super::batch::Published;
use super::checks::{Refusal, check_subject};
use super::counter::{Waiting, value_of};
use super::header::{self, Fields, Trace};
use super::inflight::PendingKind;
use super::{Proposal, refusal};
use crate::command::{Report, Success};
use crate::ids::{GroupId, RequestId, Sequence};
use crate::internal::context::Context;
use crate::internal::response::Response;
use crate::wire::{ApiError, PublishAckTemplate, ResponseType, StreamConfig};

/// Bytes allocated at a time for publish acks.
const ANSWERS: usize = 16 * 1024;

/// What a response depends on, on a leader or a follower.
pub(in crate::stream) struct Replies<'a> {
    group: GroupId,
    pub(super) config: &'a StreamConfig,
    acks: &'a PublishAckTemplate,
}

impl<'a> Replies<'a> {
    pub(in crate::stream) const fn new(
        group: GroupId,
        config: &'a StreamConfig,
        acks: &'a PublishAckTemplate,
    ) -> Self {
        Self { group, config, acks }
    }

    /// Refuses a message on a follower. An error in its subject comes first, as on the leader.
    pub(in crate::stream) fn not_leader(
        &self,
        context: &mut Context<'_>,
        request: RequestId,
        message: Published,
    ) {
        let error = check_subject(self.config, &message.subject, message.origin).err();
        let error = error.unwrap_or(ApiError::CLUSTER_NOT_LEADER);
        match message.joins_batch() {
            true => context.out.answer(request, self.refusal_of(&error.into())),
            false => self.refuse(context, &Waiting::Message(request, message), error),
        }
    }

    pub(super) fn refuse(&self, context: &mut Context<'_>, waiting: &Waiting, error: ApiError) {
        let answer = self.refusal_of(&error.into());
        self.not_stored(context, (waiting.request(), waiting.trace()), answer);
    }

    /// The response to a message that passed the leader's checks, and then failed.
    pub(super) fn failure(&self, error: &ApiError) -> Response {
        refusal(self.acks, error).silent_if(self.config.no_ack)
    }

    /// Responds to the client of a message that is not proposed, and reports its trace, if any.
    pub(super) fn not_stored(
        &self,
        context: &mut Context<'_>,
        (request, trace): (RequestId, Trace),
        answer: Response,
    ) {
        if trace != Trace::None {
            context.out.report(self.group, Report::Traced { request, sequence: None });
        }
        context.out.answer(request, answer);
    }

    /// The response to a rejected message.
    pub(super) fn refusal_of(&self, refused: &Refusal) -> Response {
        match refused {
            Refusal::Error(error) => {
                // nats-server sends the sealed error even with `no_ack`, as it does for duplicates.
                let silent = self.config.no_ack && !error.is(&ApiError::STREAM_SEALED);
                refusal(self.acks, error).silent_if(silent)
            }
            Refusal::Race(_) => self.failure(&ApiError::STREAM_WRONG_LAST_SEQUENCE_CONSTANT),
            Refusal::Duplicate(sequence) => {
                let mut json = BytesMut::with_capacity(self.acks.duplicate_len(*sequence));
                self.acks.duplicate(*sequence, &mut json);
                Success::Stored { sequence: *sequence, duplicate: true, ack: json.freeze() }.into()
            }
        }
    }

    /// Responds to the publisher of a stored message.
    pub(super) fn acknowledge(
        &self,
        context: &mut Context<'_>,
        request: RequestId,
        sequence: Sequence,
        (fields, payload): (&Fields<'_>, &[u8]),
    ) {
        // Many acks share one allocation.
        let answers = &mut context.out.publish_acks;
        if answers.capacity() - answers.len() < self.acks.success_len(sequence) {
            *answers = BytesMut::with_capacity(ANSWERS);
        }
        match fields.batch_id {
            None if self.config.allow_msg_counter => {
                self.acks.counter(sequence, &value_of(payload), answers);
            }
            None => self.acks.success(sequence, answers),
            Some(id) => {
                let size = fields.batch_sequence.map_or(0, header::number);
                let id = String::from_utf8_lossy(id);
                self.acks.batch(sequence, &id, size, answers);
            }
        }
        let stored = Success::Stored { sequence, duplicate: false, ack: answers.split().freeze() };
        context.out.answer(request, Response::from(stored).silent_if(self.config.no_ack));
    }

    /// Responds to the client of a proposal that the group rejected.
    pub(in crate::stream) fn not_proposed(
        &self,
        context: &mut Context<'_>,
        proposal: &Proposal,
        error: ApiError,
    ) {
        let Some(request) = proposal.pending.request else { return };
        if proposal.traced {
            context.out.report(self.group, Report::Traced { request, sequence: None });
        }
        let answer = match proposal.pending.kind {
            PendingKind::Message(_) => self.failure(&error),
            PendingKind::Delete => Response::refusal(ResponseType::MessageDelete, error),
            PendingKind::Purge { .. } => Response::refusal(ResponseType::StreamPurge, error),
            PendingKind::Configuration => return,
        };
        context.out.answer(request, answer);
    }
}
