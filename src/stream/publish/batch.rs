//! Atomic batches that publishers are still sending. A batch is proposed entirely or not at all.
//!
//! Upstream: `processJetStreamBatchMsg` in `server/stream.go` and `batching` in
//! `server/jetstream_batching.go`. The leader buffers the messages, and drops them when its
//! leadership ends. It checks their expectations in order when the batch is committed.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};

use super::checks::{Refusal, Staged};
use super::counter::Waiting;
use super::evictions::BatchEvictions;
use super::header::{self, Fields, Trace};
use super::{Part, Proposal, Publisher, header_edit};
use crate::command::Report;
use crate::ids::{GroupId, RequestId, Sequence};
use crate::internal::allowances::Share;
use crate::internal::context::Context;
use crate::internal::response::Response;
use crate::internal::sorted::SortedMap;
use crate::stream::index::stored_size;
use crate::time::Time;
use crate::wire::{API_LEVEL, ApiError, BatchMessageView, StorageType, StreamMessageView};

/// Maximum bytes of a batch id.
const MAX_ID_BYTES: usize = 64;

/// The origin of a published message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::stream) enum Origin {
    /// A client.
    Client,
    /// A NATS client, whose subject the NATS server has accepted.
    Nats,
    /// Another stream, through a source.
    Source,
    /// A schedule of this stream.
    Schedule,
    /// This stream, as a subject delete marker.
    Marker,
}

impl Origin {
    /// The publisher that has made a request.
    pub(in crate::stream) const fn of(context: &Context<'_>, request: RequestId) -> Self {
        if context.out.clients.owns(request) { Self::Nats } else { Self::Client }
    }

    /// Whether the message comes from a publisher.
    pub(in crate::stream) const fn is_client(self) -> bool {
        matches!(self, Self::Client | Self::Nats)
    }
}

/// A message as its publisher sent it.
#[derive(Clone, Debug)]
pub(in crate::stream) struct Published {
    pub(in crate::stream) subject: Bytes,
    pub(in crate::stream) header: Bytes,
    pub(in crate::stream) payload: Bytes,
    pub(in crate::stream) origin: Origin,
}

impl Published {
    /// The message with its assigned sequence and timestamp.
    pub(in crate::stream) fn view(
        &self,
        sequence: Sequence,
        timestamp: i64,
    ) -> StreamMessageView<'_> {
        StreamMessageView {
            subject: &self.subject,
            header: &self.header,
            payload: &self.payload,
            sequence,
            timestamp,
            sourced: self.origin == Origin::Source,
            ..StreamMessageView::default()
        }
    }

    pub(in crate::stream) const fn bytes(&self) -> u64 {
        self.subject.len() as u64 + self.header.len() as u64 + self.payload.len() as u64
    }

    /// A trace-only message never joins a batch.
    pub(super) fn joins_batch(&self) -> bool {
        self.origin.is_client()
            && header::field(&self.header, header::BATCH_ID).is_some()
            && Trace::of(&self.header) != Trace::Only
    }
}

/// A batch that is not committed yet.
#[derive(Debug)]
struct OpenBatch {
    /// Its share of the node's count of open batches.
    _open: Arc<()>,
    messages: Vec<Published>,
    bytes: u64,
    /// The time at which it is abandoned.
    until: Time,
}

/// The batches of one leadership.
#[derive(Debug, Default)]
pub(in crate::stream) struct Batches {
    open: SortedMap<Bytes, OpenBatch>,
    /// The id of each abandoned batch and the reason, until its advisory is published.
    abandoned: VecDeque<(String, &'static str)>,
}

impl Batches {
    /// The earliest timeout of a batch.
    pub(in crate::stream) fn deadline(&self) -> Option<Time> {
        self.open.values().map(|batch| batch.until).min()
    }

    /// The bytes of the open batches.
    pub(in crate::stream) fn bytes(&self) -> u64 {
        self.open.values().map(|batch| batch.bytes).sum()
    }

    /// If this header commits an open batch, an upper bound on the stored size of its buffered messages.
    pub(super) fn committed_by(&self, header: &[u8]) -> u64 {
        let overhead = || stored_size(StorageType::File, 0, true).map_or(0, u64::from);
        self.ended_by(header).map_or(0, |it| it.bytes + overhead() * it.messages.len() as u64)
    }

    /// The buffered messages that a message with this header commits.
    pub(super) fn messages_before(&self, header: &[u8]) -> &[Published] {
        self.ended_by(header).map_or(&[], |it| &it.messages)
    }

    fn ended_by(&self, header: &[u8]) -> Option<&OpenBatch> {
        if self.open.is_empty() || header::field(header, header::BATCH_COMMIT).is_none() {
            return None;
        }
        self.open.get(header::field(header, header::BATCH_ID)?)
    }

    /// Drops all batches, because the stream no longer allows them.
    pub(in crate::stream) fn clear(&mut self) {
        self.open.clear();
    }

    /// Takes the open batch with this id, or opens one for a first message if the limits allow.
    fn take_or_open(
        &mut self,
        context: &Context<'_>,
        id: &Bytes,
        (number, size): (u64, u64),
    ) -> Result<OpenBatch, ApiError> {
        let limits = context.limits;
        if let Some(batch) = self.open.remove(id) {
            return Ok(batch);
        }
        if number != 1 && size > limits.batch_messages as u64 {
            return Err(too_large_batch(&limits.batch_messages));
        }
        if number != 1 {
            return Err(ApiError::ATOMIC_PUBLISH_INCOMPLETE_BATCH);
        }
        if self.open.len() >= limits.batches || context.batches.count() >= limits.node_batches {
            return Err(ApiError::ATOMIC_PUBLISH_TOO_MANY_INFLIGHT);
        }
        Ok(OpenBatch {
            _open: context.batches.share(),
            messages: Vec::new(),
            bytes: 0,
            until: context.now + limits.batch_time,
        })
    }

    /// Abandons the batches that have timed out.
    pub(super) fn expire(&mut self, context: &mut Context<'_>, group: GroupId) {
        let now = context.now;
        let expired: Vec<_> = self.open.extract_if(.., |_, batch| batch.until <= now).collect();
        expired.iter().for_each(|(id, _)| self.abandon(context, group, id, "timeout"));
    }

    /// Reports a batch that was dropped, and keeps it for an advisory.
    fn abandon(
        &mut self,
        context: &mut Context<'_>,
        group: GroupId,
        id: &[u8],
        reason: &'static str,
    ) {
        let id = String::from_utf8_lossy(id);
        let why = format!("batch {id:?} is abandoned: {reason}");
        context.out.report(group, Report::Refused { from: None, why });
        if context.out.clients.enabled && self.abandoned.len() < context.limits.node_batches {
            self.abandoned.push_back((id.into(), reason));
        }
    }

    /// Adds a message to its batch.
    fn add(
        &mut self,
        context: &mut Context<'_>,
        group: GroupId,
        mut message: Published,
    ) -> Result<Outcome, ApiError> {
        let limits = context.limits;
        let header = message.header.clone();
        let fields = Fields::of(&header);
        let id = fields.batch_id.filter(|id| id.len() <= MAX_ID_BYTES);
        let id = header.slice_ref(id.ok_or(ApiError::ATOMIC_PUBLISH_INVALID_BATCH_ID)?);
        let number = fields.batch_sequence.ok_or(ApiError::ATOMIC_PUBLISH_MISSING_SEQ)?;
        let number = header::number(number);
        self.expire(context, group);
        let end = End::of(&fields);
        // An end marker is not stored, and does not count towards the batch's size.
        let size = number.saturating_sub(u64::from(end == Ok(End::BeforeThis)));
        let mut batch = self.take_or_open(context, &id, (number, size))?;
        // From here on, the batch is dropped unless it is put back.
        let end = end?;
        if let Some(level) = fields.required_api_level {
            if header::number(level) > u64::from(API_LEVEL) {
                self.abandon(context, group, &id, "unsupported");
                return Err(ApiError::REQUIRED_API_LEVEL);
            }
            message.header = header_edit::remove(&header, header::REQUIRED_API_LEVEL);
        }
        if number != batch.messages.len() as u64 + 1 {
            self.abandon(context, group, &id, "incomplete");
            return Err(ApiError::ATOMIC_PUBLISH_INCOMPLETE_BATCH);
        }
        if end == End::NotYet && crowds_out_others(context, batch.bytes, message.bytes()) {
            let why = "the open atomic batches exceed their part of the memory budget".into();
            context.out.report(group, Report::Refused { from: None, why });
            self.abandon(context, group, &id, "large");
            return Err(ApiError::ATOMIC_PUBLISH_TOO_MANY_INFLIGHT);
        }
        batch.bytes = batch.bytes.saturating_add(message.bytes());
        if size > limits.batch_messages as u64 {
            self.abandon(context, group, &id, "large");
            return Err(too_large_batch(&limits.batch_messages));
        }
        if batch.bytes > limits.batch_bytes.get() {
            self.abandon(context, group, &id, "large");
            return Err(too_large_batch(&format_args!("{} bytes", limits.batch_bytes.get())));
        }
        if end != End::BeforeThis {
            batch.messages.push(message);
        }
        if end == End::NotYet {
            self.open.insert(id, batch);
            return Ok(Outcome::Kept);
        }
        let Some(last) = batch.messages.last_mut() else {
            return Err(ApiError::ATOMIC_PUBLISH_INCOMPLETE_BATCH);
        };
        if end == End::BeforeThis {
            // The commit header moves to the last stored message.
            last.header = header_edit::append(&last.header, header::BATCH_COMMIT, b"1");
        }
        Ok(Outcome::Committed(batch.messages))
    }
}

/// Whether a batch must give way instead of growing, because the node's open batches exceed their part of
/// its memory. A small batch never does, nor one that has `held` more than all others together.
fn crowds_out_others(context: &Context<'_>, held: u64, added: u64) -> bool {
    let Some(Share { used, max }) = context.common.allowed.batches else { return false };
    let is_small = (held + added).saturating_mul(context.limits.node_batches as u64) <= max;
    used > max && !is_small && held <= used / 2
}

/// Whether a message ends its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// More messages follow.
    NotYet,
    /// This is the last message.
    WithThis,
    /// The previous message was the last, and this one is not stored.
    BeforeThis,
}

impl End {
    fn of(fields: &Fields<'_>) -> Result<Self, ApiError> {
        match fields.batch_commit {
            None => Ok(Self::NotYet),
            Some(b"1") => Ok(Self::WithThis),
            Some(b"eob") => Ok(Self::BeforeThis),
            Some(_) => Err(ApiError::ATOMIC_PUBLISH_INVALID_BATCH_COMMIT),
        }
    }
}

/// The result of adding a message to a batch.
enum Outcome {
    /// The message is buffered.
    Kept,
    /// The batch is complete, and these messages are to be proposed.
    Committed(Vec<Published>),
}

impl Publisher<'_> {
    /// Adds a message to its batch. Returns the batch's proposal if the message commits it.
    pub(super) fn publish_in_batch(
        &mut self,
        context: &mut Context<'_>,
        request: RequestId,
        message: Published,
    ) -> Option<Proposal> {
        let decided = match self.checks().check_message(context, &message) {
            Err(error) => Err(error),
            Ok(()) if !self.config.allow_atomic => Err(ApiError::ATOMIC_PUBLISH_DISABLED),
            Ok(()) => self.leadership.batches.add(context, self.contents.group, message),
        };
        let answer = match decided {
            Ok(Outcome::Kept) => Response::done(Bytes::new()).silent_if(self.config.no_ack),
            Ok(Outcome::Committed(messages)) => {
                let complete = self.await_sums(context, Waiting::Batch(request, messages))?;
                return self.resume(context, complete);
            }
            Err(error) => self.replies.refusal_of(&error.into()),
        };
        context.out.answer(request, answer);
        None
    }

    /// Checks a complete batch and prepares its proposal.
    pub(super) fn commit(
        &mut self,
        context: &Context<'_>,
        request: RequestId,
        messages: Vec<Published>,
    ) -> Result<Proposal, Refusal> {
        let time = context.wall_time().as_timestamp();
        let (mut staged, mut evictions) = (Staged::default(), BatchEvictions::default());
        let mut parts = Vec::with_capacity(messages.len());
        let count = messages.len();
        for (batch_sequence, message) in (1_u64..).zip(messages) {
            let batch_id = header::field(&message.header, header::BATCH_ID);
            let batch_id = batch_id.map_or(Bytes::new(), |id| message.header.slice_ref(id));
            if header::field(&message.header, header::EXPECTED_LAST_MESSAGE_ID).is_some() {
                let header = &header::EXPECTED_LAST_MESSAGE_ID;
                let error = ApiError::ATOMIC_PUBLISH_UNSUPPORTED_HEADER_BATCH;
                return Err(error.with(&[("header", header)]).into());
            }
            let mut checked = match self.checks().check_header(context, &staged, &message) {
                Ok(checked) => checked,
                Err(Refusal::Duplicate(_)) => {
                    return Err(ApiError::ATOMIC_PUBLISH_CONTAINS_DUPLICATE_MESSAGE.into());
                }
                Err(refusal) => return Err(refusal),
            };
            if !context.common.arriving.has_ample_room {
                let rollup = header::field(&checked.header, header::ROLLUP).is_some();
                evictions.note(&self.checks(), (&checked.stored, rollup), &mut checked.flight);
            }
            staged.add(&checked);
            let commit = batch_sequence == count as u64;
            let sum = checked.sum.map(|sum| (checked.stored, sum));
            let (header, payload) = (checked.header, checked.payload);
            let message = Published { header, payload, ..message };
            let message = BatchMessageView {
                batch_id: &batch_id,
                batch_sequence,
                commit,
                message: message.view(checked.flight.sequence, time),
            };
            let mut data = BytesMut::new();
            message
                .encode_allow_compress(&mut data)
                .map_err(|_| ApiError::STREAM_MESSAGE_EXCEEDS_MAXIMUM)?;
            let (flight, id) = (checked.flight, checked.id);
            parts.push(Part { data: data.freeze(), flight, id, sum });
        }
        self.checks().check_batch_space(context, &parts)?;
        let proposal = Proposal::batch(request, parts, time);
        proposal.ok_or(ApiError::ATOMIC_PUBLISH_INCOMPLETE_BATCH.into())
    }

    /// The id of the next abandoned batch, and the reason.
    pub(crate) fn take_abandoned_batch(&mut self) -> Option<(String, &'static str)> {
        self.leadership.batches.abandoned.pop_front()
    }
}

fn too_large_batch(limit: &dyn core::fmt::Display) -> ApiError {
    ApiError::ATOMIC_PUBLISH_TOO_LARGE_BATCH.with(&[("size", limit)])
}
