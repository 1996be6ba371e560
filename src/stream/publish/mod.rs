//! The leader's validation and preparation of publishes, deletes and purges.
//!
//! Upstream: `processClusteredInboundMsg` in `server/jetstream_cluster.go`. Preparing a proposal
//! changes no state. It counts as in flight only once the group has accepted it, so a rejected
//! proposal uses up no sequence. nats-server counts it and skips one.

pub(super) mod batch;
pub(super) mod checks;
pub(super) mod copy;
pub(super) mod counter;
mod deferred;
pub(super) mod header;
pub(super) mod header_edit;
pub(super) mod inflight;
mod plain;

use alloc::string::String;
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};

use self::batch::{Origin, Published};
use self::checks::{Checked, Refusal, Staged};
use self::counter::{Sum, Waiting};
use self::header::Trace;
use self::inflight::{Flight, Pending, PendingKind};
use super::Stream;
use super::reconfigure::longest_json;
use super::retention::limits::allows_rollups;
use crate::canary::inject_bug;
use crate::command::{Answer, Report};
use crate::context::Context;
use crate::ids::{RequestId, Sequence};
use crate::subject;
use crate::wire::{
    ApiError, ApiResponse, Buffer, DiscardPolicy, MessageDelete, PublishAckTemplate, PurgeRequest,
    ResponseType, StorageType, StreamPurge,
};

/// Bytes of subject, header and payload above which nats-server compresses a message.
const COMPRESS_ABOVE: u64 = 8192;

/// The highest first sequence that a configuration or a purge may set.
pub(super) const LAST_FIRST: Sequence = Sequence::new(1 << 63);

/// Consecutive entries that are ready to be proposed. No state depends on them yet. Call
/// [`Stream::proposed`] if the group accepts them, and [`Stream::not_proposed`] otherwise.
#[derive(Debug)]
pub struct Proposal {
    /// The messages of a batch, except the last.
    earlier: Vec<Part>,
    entry: Entry,
    pending: Pending,
    /// The last message's id, or empty.
    id: Bytes,
    /// The last message's subject and sum, in a counter stream.
    sum: Option<(Bytes, Sum)>,
    /// The time of validation, in nanoseconds since the epoch.
    time: i64,
    /// The subject of the schedule that produced the message.
    schedule: Option<Bytes>,
    /// Whether the publisher requested a message trace.
    traced: bool,
}

#[derive(Debug)]
enum Entry {
    /// Encoded directly into the append entry.
    Message { message: Published, sequence: Sequence, timestamp: i64 },
    /// Already encoded: a compressed message, a batch message or JSON.
    Encoded(Bytes),
}

/// One message of a batch.
#[derive(Debug)]
pub(super) struct Part {
    /// The entry's data.
    pub(super) data: Bytes,
    pub(super) flight: Flight,
    /// The message's id, or empty.
    pub(super) id: Bytes,
    /// The message's subject and sum, in a counter stream.
    pub(super) sum: Option<(Bytes, Sum)>,
}

impl Proposal {
    pub(super) const fn json(data: Bytes, pending: Pending) -> Self {
        Self {
            earlier: Vec::new(),
            entry: Entry::Encoded(data),
            pending,
            id: Bytes::new(),
            sum: None,
            time: 0,
            schedule: None,
            traced: false,
        }
    }

    /// A proposal of all messages of a batch. The client gets its response when the last is
    /// applied.
    pub(super) fn batch(request: RequestId, mut parts: Vec<Part>, time: i64) -> Option<Self> {
        let Part { data, flight, id, sum } = parts.pop()?;
        let pending = Pending { request: Some(request), kind: PendingKind::Message(flight) };
        let entry = Entry::Encoded(data);
        let traced = false;
        Some(Self { earlier: parts, entry, pending, id, sum, time, schedule: None, traced })
    }

    /// The number of entries.
    pub const fn entries(&self) -> usize {
        self.earlier.len() + 1
    }

    /// The exact length of an entry's data.
    pub fn encoded_len(&self, entry: usize) -> usize {
        match (self.earlier.get(entry), &self.entry) {
            (Some(part), _) => part.data.len(),
            (None, Entry::Message { message, sequence, timestamp }) => {
                message.view(*sequence, *timestamp).encoded_len()
            }
            (None, Entry::Encoded(data)) => data.len(),
        }
    }

    /// The total length of the entries' data.
    pub fn bytes(&self) -> u64 {
        (0..self.entries()).map(|entry| self.encoded_len(entry) as u64).sum()
    }

    /// Appends an entry's data.
    pub fn encode(&self, entry: usize, buffer: &mut impl Buffer) {
        match (self.earlier.get(entry), &self.entry) {
            (Some(part), _) => buffer.extend_from_slice(&part.data),
            (None, Entry::Message { message, sequence, timestamp }) => {
                message
                    .view(*sequence, *timestamp)
                    .encode(buffer)
                    .expect("the lengths were checked when the proposal was prepared");
            }
            (None, Entry::Encoded(data)) => buffer.extend_from_slice(data),
        }
    }
}

impl Stream {
    /// Validates a client's message and returns its proposal. Returns `None` if the client already
    /// has its response, or if the message waits for a counter's sum.
    pub fn publish(
        &mut self,
        context: &mut Context<'_>,
        request: RequestId,
        (subject, header, payload): (Bytes, Bytes, Bytes),
    ) -> Option<Proposal> {
        // A trace-only message never joins a batch, although nats-server would store it there.
        let in_batch =
            header::field(&header, header::BATCH_ID).is_some() && Trace::of(&header) != Trace::Only;
        let message = Published { subject, header, payload, origin: Origin::of(context, request) };
        self.catch_up_with_purges();
        if in_batch {
            return self.publish_in_batch(context, request, message);
        }
        self.publish_alone(context, request, message)
    }

    /// Like [`publish`](Self::publish), for a message sourced from another stream. The message is
    /// stored as it was there: headers that a publisher may not use are accepted, and a counter
    /// merges the other stream's sum. A rollup that this stream forbids has no effect.
    pub fn publish_sourced(
        &mut self,
        context: &mut Context<'_>,
        request: RequestId,
        (subject, mut header, payload): (Bytes, Bytes, Bytes),
    ) -> Option<Proposal> {
        if !self.config.has_origins() && !allows_rollups(&self.config) {
            // In such a stream, replicas of the first release obey these fields.
            let removes = [header::ROLLUP, header::SCHEDULE_NEXT].map(str::as_bytes);
            header = header_edit::remove_lines(&header, |name| removes.contains(&name));
        }
        let message = Published { subject, header, payload, origin: Origin::Stream };
        self.catch_up_with_purges();
        self.publish_alone(context, request, message)
    }

    fn publish_alone(
        &mut self,
        context: &mut Context<'_>,
        request: RequestId,
        message: Published,
    ) -> Option<Proposal> {
        // A message that would be rejected anyway does not wait for its sum.
        let waits = self.config.allow_msg_counter
            && self.check_message(context, &message).is_ok()
            && self.check_fields(context, Staged::NONE, &message).is_ok();
        let mut waiting = Waiting::Message(request, message);
        if waits {
            waiting = self.await_sums(context, waiting)?;
        }
        self.resume(context, waiting)
    }

    /// Whether the last proposal in flight is that of this request.
    pub(crate) fn has_proposed(&self, request: RequestId) -> bool {
        let last = self.leadership.as_ref().and_then(|own| own.pending.back());
        last.is_some_and(|last| last.request == Some(request))
    }

    fn catch_up_with_purges(&mut self) {
        if let Some(leadership) = &mut self.leadership {
            // A purge may have moved the last sequence up.
            leadership.reached(self.contents.index.last().plus(self.contents.failed));
        }
    }

    /// Validates a publish, and returns its proposal or responds to the client. With `may_wait`, a
    /// publish that finds the stream full is returned as the error instead.
    fn attempt(
        &mut self,
        context: &mut Context<'_>,
        waiting: Waiting,
        may_wait: bool,
    ) -> Result<Option<Proposal>, Waiting> {
        let (request, trace) = (waiting.request(), waiting.trace());
        let kept = (may_wait && self.config.discard == DiscardPolicy::New).then(|| waiting.clone());
        let decided = match waiting {
            Waiting::Message(request, message) => self.decide(context, Some(request), message),
            Waiting::Batch(request, messages) => {
                self.commit(context, request, messages).map_err(Refusal::Error)
            }
        };
        if let Some(waiting) = kept.filter(|_| decided.as_ref().is_err_and(Refusal::is_full)) {
            return Err(waiting);
        }
        // A duplicate's ack must not come from the cut-off leader of a deleted stream.
        let is_confirmed_duplicate = |refused: &Refusal| {
            matches!(refused, Refusal::Duplicate(_)) && context.pace.fitness.is_watched
        };
        let answer = match decided {
            Ok(_) if trace == Trace::Only => Answer::Silent(Bytes::new()),
            Ok(mut proposal) => {
                proposal.traced = trace != Trace::None;
                return Ok(Some(proposal));
            }
            Err(refused) => match self.refusal_of(&refused) {
                // A deposed leader may still receive a NATS client's message, which its successor
                // receives too, and stores.
                Answer::Json(json)
                    if (refused.is_conflict() || is_confirmed_duplicate(&refused))
                        && trace == Trace::None
                        && context.out.clients.owns(request) =>
                {
                    self.unconfirmed.push_back((request, json));
                    return Ok(None);
                }
                answer => answer,
            },
        };
        self.not_stored(context, (request, trace), answer);
        Ok(None)
    }

    /// Responds to the client of a message that is not proposed, and reports its trace, if any.
    pub(super) fn not_stored(
        &self,
        context: &mut Context<'_>,
        (request, trace): (RequestId, Trace),
        answer: Answer,
    ) {
        if trace != Trace::None {
            context.out.report(self.group, Report::Traced { request, sequence: None });
        }
        context.out.answer(request, answer);
    }

    /// The response to a rejected message.
    pub(super) fn refusal_of(&self, refused: &Refusal) -> Answer {
        match refused {
            Refusal::Error(error) => {
                // nats-server sends the sealed error even with `no_ack`, as it does for duplicates.
                let silent = self.config.no_ack && !error.is(&ApiError::STREAM_SEALED);
                refusal(&self.acks, error).silent_if(silent)
            }
            Refusal::Duplicate(sequence) => {
                let mut json = BytesMut::with_capacity(self.acks.duplicate_len(*sequence));
                self.acks.duplicate(*sequence, &mut json);
                Answer::Json(json.freeze())
            }
        }
    }

    /// Validates and prepares a message that is not part of a batch.
    fn decide(
        &mut self,
        context: &Context<'_>,
        request: Option<RequestId>,
        message: Published,
    ) -> Result<Proposal, Refusal> {
        self.check_message(context, &message)?;
        let checked = self.check_header(context, Staged::NONE, &message)?;
        Ok(prepare(context, request, message, checked)?)
    }

    /// Returns the next proposal that the stream itself originates or that waited for a store read.
    /// Treat it like the result of [`publish`](Self::publish), and call this until it returns
    /// `None`.
    pub fn next_proposal(&mut self, context: &mut Context<'_>) -> Option<Proposal> {
        if let Some(configuration) = self.configuration_proposal(context) {
            return Some(configuration);
        }
        if let Some(own) = self.proposals.pop_front() {
            return Some(own);
        }
        if let Some(marker) = self.next_marker(context) {
            return Some(marker);
        }
        if let Some(deferred) = self.next_deferred(context) {
            return Some(deferred);
        }
        while let Some(waiting) = self.next_waiting(context) {
            let read = self.sums_read(&waiting);
            let proposal = self.resume(context, waiting);
            self.forget_sums(&read);
            if proposal.is_some() {
                return proposal;
            }
        }
        while let Some((schedule, message)) = self.next_firing() {
            match self.decide(context, None, message) {
                Ok(proposal) => return Some(Proposal { schedule: Some(schedule), ..proposal }),
                Err(_) => self.schedule_refused(context, &schedule),
            }
        }
        None
    }

    /// Validates a message delete and returns its proposal, or `None` after responding to the
    /// client. With `no_erase`, the message's bytes may stay on disk.
    pub fn delete(
        &mut self,
        context: &mut Context<'_>,
        request: RequestId,
        (sequence, no_erase): (Sequence, bool),
    ) -> Option<Proposal> {
        let kind = ResponseType::MessageDelete;
        let refuse = |context: &mut Context<'_>, error| {
            context.out.answer(request, refused(kind, error));
            None
        };
        if let Err(error) = self.check_leading(context) {
            return refuse(context, error);
        }
        if self.config.sealed {
            return refuse(context, ApiError::STREAM_SEALED);
        }
        if self.config.deny_delete {
            let why = &"message delete not permitted";
            return refuse(context, ApiError::STREAM_MSG_DELETE_FAILED.with(&[("err", why)]));
        }
        let stream = self.config.name.clone();
        let delete = MessageDelete { stream, sequence, no_erase, ..MessageDelete::default() };
        let pending = Pending { request: Some(request), kind: PendingKind::Delete };
        Some(Proposal::json(delete.to_bytes(), pending))
    }

    /// Validates a purge and returns its proposal, or `None` after responding to the client. The
    /// purge removes messages that match `filter` (all if empty) below `before` (all if zero),
    /// except the newest `keep`.
    pub fn purge(
        &mut self,
        context: &mut Context<'_>,
        request: RequestId,
        filter: &[u8],
        before: Sequence,
        keep: u64,
    ) -> Option<Proposal> {
        let kind = ResponseType::StreamPurge;
        // No subject is longer.
        let filter = Some(filter).filter(|filter| filter.len() <= usize::from(u16::MAX));
        let filter = filter.and_then(|filter| core::str::from_utf8(filter).ok());
        let filter =
            filter.filter(|text| text.is_empty() || subject::is_valid_filter(text.as_bytes()));
        let error = match (self.check_leading(context), filter) {
            (Err(error), _) => Some(error),
            _ if self.config.sealed => Some(ApiError::STREAM_SEALED),
            _ if self.config.deny_purge => {
                let why = &"stream purge not permitted";
                Some(ApiError::STREAM_PURGE_FAILED.with(&[("err", why)]))
            }
            // nats-server accepts only one of the two.
            _ if keep > 0 && before > Sequence::ZERO => Some(ApiError::BAD_REQUEST),
            // This would leave too few sequences for later messages.
            _ if before > LAST_FIRST => Some(ApiError::BAD_REQUEST),
            (Ok(()), None) => Some(ApiError::BAD_REQUEST),
            (Ok(()), Some(_)) => None,
        };
        if let Some(error) = error {
            context.out.answer(request, refused(kind, error));
            return None;
        }
        let all = matches!(filter, None | Some("" | ">"));
        // Older replicas in memory count sequences for `keep`, and would keep too few messages.
        let (before, keep) = if all && keep > 0 && self.config.storage == StorageType::Memory {
            (self.contents.index.cut_to_keep(keep).unwrap_or(Sequence::new(1)), 0)
        } else {
            (before, keep)
        };
        if before == Sequence::new(1) {
            // No message is below 1, and nats-server replicas would read 1 as "no limit".
            context.out.answer(request, Answer::Json(ApiResponse::purged(0).to_bytes()));
            return None;
        }
        let end = if all { before.previous() } else { Sequence::ZERO };
        let purge = StreamPurge {
            stream: self.config.name.clone(),
            last: self.contents.index.last(),
            request: Some(PurgeRequest {
                before,
                filter: String::from(filter.unwrap_or("")),
                keep,
                ..PurgeRequest::default()
            }),
            ..StreamPurge::default()
        };
        let purge = purge.to_bytes();
        if purge.len() as u64 > longest_json(context.limits) {
            context.out.answer(request, refused(kind, ApiError::BAD_REQUEST));
            return None;
        }
        let pending = Pending { request: Some(request), kind: PendingKind::Purge { end } };
        Some(Proposal::json(purge, pending))
    }

    /// Records that the group accepted a proposal of this leadership.
    pub fn proposed(&mut self, proposal: Proposal) {
        let Proposal { earlier, pending, id, sum, time, traced, .. } = proposal;
        if let (true, Some(request), PendingKind::Message(flight), Some(leadership)) =
            (traced, pending.request, &pending.kind, &mut self.leadership)
        {
            leadership.trace(flight.sequence, request);
        }
        for Part { flight, id, sum, .. } in earlier {
            let kind = PendingKind::Message(flight);
            self.entry_proposed(Pending { request: None, kind }, id, time);
            self.counted(sum);
        }
        self.entry_proposed(pending, id, time);
        self.counted(sum);
    }

    fn counted(&mut self, sum: Option<(Bytes, Sum)>) {
        if let (Some(leadership), Some((subject, sum))) = (&mut self.leadership, sum) {
            leadership.counters.proposed(&subject, sum);
        }
    }

    fn entry_proposed(&mut self, pending: Pending, id: Bytes, time: i64) {
        let configures = matches!(pending.kind, PendingKind::Configuration);
        let first = configures.then(|| self.first_sequence(&self.config)).flatten();
        let Some(leadership) = &mut self.leadership else { return };
        match &pending.kind {
            PendingKind::Message(flight) => {
                if !id.is_empty() {
                    self.contents.dedupe.propose(&id, time);
                }
                leadership.last_message_id = Some(id);
                leadership.add_in_flight(flight);
                leadership.sequence = flight.sequence.next();
            }
            PendingKind::Delete | PendingKind::Purge { .. } if pending.request.is_none() => {
                leadership.expiring += 1;
            }
            // Messages proposed after the purge get sequences after its end.
            PendingKind::Purge { end } => {
                leadership.reached(end.plus(leadership.failing(&self.contents)));
            }
            PendingKind::Delete => {}
            PendingKind::Configuration => {
                leadership.configured(&self.config);
                leadership.reached(first.map_or(Sequence::ZERO, Sequence::previous));
            }
        }
        leadership.pending.push_back(pending);
    }

    /// Responds to the client of a proposal that the group rejected. The stream's state is
    /// unchanged.
    pub fn not_proposed(
        &mut self,
        context: &mut Context<'_>,
        proposal: &Proposal,
        error: ApiError,
    ) {
        if let (Some(schedule), Some(leadership)) = (&proposal.schedule, &mut self.leadership) {
            leadership.firings.not_proposed(schedule, context.now);
        }
        if matches!(proposal.pending.kind, PendingKind::Configuration) {
            return self.not_configured(context.now);
        }
        inject_bug!(context.limits, RefusedProposalCounts, {
            if matches!(proposal.pending.kind, PendingKind::Message(_))
                && let Some(own) = &mut self.leadership
            {
                own.sequence = own.sequence.next();
            }
        });
        let Some(request) = proposal.pending.request else { return };
        if proposal.traced {
            context.out.report(self.group, Report::Traced { request, sequence: None });
        }
        let answer = match proposal.pending.kind {
            PendingKind::Message(_) => refusal(&self.acks, &error).silent_if(self.config.no_ack),
            PendingKind::Delete => refused(ResponseType::MessageDelete, error),
            PendingKind::Purge { .. } => refused(ResponseType::StreamPurge, error),
            PendingKind::Configuration => return,
        };
        context.out.answer(request, answer);
    }
}

pub(super) fn prepare(
    context: &Context<'_>,
    request: Option<RequestId>,
    message: Published,
    checked: Checked,
) -> Result<Proposal, ApiError> {
    let Checked { stored, header, payload, id, flight, sum, .. } = checked;
    let time = context.wall_time().as_timestamp();
    let sum = sum.map(|sum| (stored, sum));
    let (message, sequence) = (Published { header, payload, ..message }, flight.sequence);
    let pending = Pending { request, kind: PendingKind::Message(flight) };
    let entry = match message.bytes() <= COMPRESS_ABOVE {
        true => Entry::Message { message, sequence, timestamp: time },
        false => {
            let message = message.view(sequence, time);
            let mut encoded = BytesMut::with_capacity(message.encoded_len());
            message
                .encode_allow_compress(&mut encoded)
                .map_err(|_| ApiError::STREAM_MESSAGE_EXCEEDS_MAXIMUM)?;
            Entry::Encoded(encoded.freeze())
        }
    };
    let (schedule, traced) = (None, false);
    Ok(Proposal { earlier: Vec::new(), entry, pending, id, sum, time, schedule, traced })
}

/// The header of a batch's message as it is stored.
pub(crate) fn without_api_level(header: &Bytes) -> Bytes {
    match header::field(header, header::REQUIRED_API_LEVEL) {
        Some(_) => header_edit::remove(header, header::REQUIRED_API_LEVEL),
        None => header.clone(),
    }
}

/// The header of another stream's message as a capturing stream stores it.
pub(crate) fn without_source(header: &Bytes) -> Bytes {
    match header::field(header, header::SOURCE) {
        Some(_) => header_edit::remove(header, header::SOURCE),
        None => header.clone(),
    }
}

/// The error response to a publish.
pub(super) fn refusal(acks: &PublishAckTemplate, error: &ApiError) -> Answer {
    let mut json = BytesMut::new();
    acks.error(error, &mut json);
    Answer::Json(json.freeze())
}

/// The error response to a delete or purge.
pub(super) fn refused(kind: ResponseType, error: ApiError) -> Answer {
    Answer::Json(ApiResponse::error(kind, error).to_bytes())
}
