//! The leader's validation and preparation of publishes, deletes and purges.
//!
//! Upstream: `processClusteredInboundMsg` in `server/jetstream_cluster.go`. Preparing a proposal
//! changes no state. It counts as in flight only once the group has accepted it, so a rejected
//! proposal uses up no sequence. nats-server counts it and skips one.

mod applied;
pub(super) mod batch;
pub(super) mod checks;
mod configure;
pub(super) mod copy;
pub(super) mod counter;
mod deferred;
mod evictions;
pub(super) mod header;
pub(super) mod header_edit;
pub(super) mod inflight;
pub(super) mod letters;
mod memory;
mod pending_removals;
mod plain;
pub(super) mod previews;
mod races;
mod removals;
pub(super) mod replies;
mod storage;

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};

use self::batch::Published;
use self::checks::{Checked, Checks, Refusal, Staged};
use self::counter::{Sum, Waiting};
use self::header::Trace;
use self::inflight::{Flight, Leadership, Pending, PendingKind};
use self::replies::Replies;
pub(crate) use self::storage::Replaced;
use super::contents::Contents;
use super::origins::Origins;
use crate::event::StoredMessage;
use crate::ids::{LoadId, RequestId, Sequence};
use crate::internal::context::Context;
use crate::internal::response::Response;
use crate::time::WallClock;
use crate::wire::{
    ApiError, Buffer, DiscardPolicy, PublishAckTemplate, StreamConfig, StreamMessageView,
};

/// Bytes of subject, header and payload above which nats-server compresses a message.
const COMPRESS_ABOVE: u64 = 8192;

/// The highest first sequence that a configuration or a purge may set.
pub(super) const LAST_FIRST: Sequence = Sequence::new(1 << 63);

/// Consecutive entries that are ready to be proposed. No state depends on them yet. Call
/// [`proposed`](super::Stream::proposed) if the group accepts them, and
/// [`not_proposed`](super::Stream::not_proposed) otherwise.
#[derive(Debug)]
pub struct Proposal {
    /// The messages of a batch, except the last.
    earlier: Vec<Part>,
    entry: Entry,
    pending: Pending,
    /// The last message's id, or empty.
    id: Bytes,
    /// The subject under which a message outside a batch will be stored.
    subject: Option<Bytes>,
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
    pub(super) const fn json(data: Bytes, request: Option<RequestId>, kind: PendingKind) -> Self {
        Self {
            earlier: Vec::new(),
            entry: Entry::Encoded(data),
            pending: Pending { request, kind },
            id: Bytes::new(),
            subject: None,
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
        let last = Self::json(data, Some(request), PendingKind::Message(flight));
        Some(Self { earlier: parts, id, sum, time, ..last })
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

/// Turns messages into proposals, and completes those that are applied. Only a leader has one.
pub(crate) struct Publisher<'a> {
    leadership: &'a mut Leadership,
    config: &'a StreamConfig,
    contents: &'a mut Contents,
    origins: &'a Origins,
    replies: Replies<'a>,
    /// Refusals that hold only if a quorum confirms this leadership.
    unconfirmed: &'a mut VecDeque<(RequestId, Response)>,
    is_single: bool,
    /// What the next messages replace.
    pub(crate) replaced: Replaced,
}

impl<'a> Publisher<'a> {
    pub(super) const fn new(
        leadership: &'a mut Leadership,
        contents: &'a mut Contents,
        origins: &'a Origins,
        replies: Replies<'a>,
        unconfirmed: &'a mut VecDeque<(RequestId, Response)>,
        is_single: bool,
    ) -> Self {
        let config = replies.config;
        let replaced = Replaced::NOTHING;
        Self { leadership, config, contents, origins, replies, unconfirmed, is_single, replaced }
    }

    pub(crate) const fn leadership(&self) -> &Leadership {
        self.leadership
    }

    const fn checks(&mut self) -> Checks<'_> {
        let Self { config, leadership, contents, .. } = self;
        Checks { config, leadership, contents, is_single: self.is_single, replaced: self.replaced }
    }

    /// Like [`publish`](Self::publish), for a message that is not held.
    fn admit(
        &mut self,
        context: &mut Context<'_>,
        request: RequestId,
        message: Published,
    ) -> Option<Proposal> {
        self.catch_up_with_purges();
        if message.joins_batch() {
            return self.publish_in_batch(context, request, message);
        }
        // A message that would be rejected anyway does not wait for its sum.
        let waits = self.config.allow_msg_counter
            && self.checks().check_message(context, &message).is_ok()
            && self.checks().check_fields(context, Staged::NONE, &message).is_ok();
        let mut waiting = Waiting::Message(request, message);
        if waits {
            waiting = self.await_sums(context, waiting)?;
        }
        self.resume(context, waiting)
    }

    /// Validates a publish, and returns its proposal or responds to the client. With `may_wait`, a
    /// publish that finds the stream full is returned as the error instead. So is one that needs a page.
    fn attempt(
        &mut self,
        context: &mut Context<'_>,
        waiting: Waiting,
        may_wait: bool,
    ) -> Result<Option<Proposal>, Waiting> {
        let (request, trace) = (waiting.request(), waiting.trace());
        let may_return = may_wait || self.is_single && self.contents.index.is_paging();
        let kept =
            (may_return && self.config.discard == DiscardPolicy::New).then(|| waiting.clone());
        let decided = match waiting {
            Waiting::Message(request, message) => self.decide(context, Some(request), message),
            Waiting::Batch(request, messages) => self.commit(context, request, messages),
        };
        if let (Some(waiting), Err(refusal)) = (kept, &decided) {
            if matches!(refusal, Refusal::Error(error) if checks::awaits_page(error)) {
                self.deferred().await_page();
                return Err(waiting);
            }
            if may_wait && refusal.is_full() {
                return Err(waiting);
            }
        }
        match decided {
            Ok(_) if trace == Trace::Only => {
                self.replies.not_stored(
                    context,
                    (request, trace),
                    Response::done(Bytes::new()).silent_if(true),
                );
            }
            Ok(mut proposal) => {
                proposal.traced = trace != Trace::None;
                return Ok(Some(proposal));
            }
            Err(Refusal::Race(expectation)) if trace == Trace::None => {
                self.await_winner(context, request, expectation);
            }
            Err(refusal) => self.refuse(context, (request, trace), &refusal),
        }
        Ok(None)
    }

    /// Responds to the client of a publish that is not proposed.
    fn refuse(
        &mut self,
        context: &mut Context<'_>,
        (request, trace): (RequestId, Trace),
        refusal: &Refusal,
    ) {
        // A duplicate's ack must not come from the cut-off leader of a deleted stream.
        let is_duplicate = matches!(refusal, Refusal::Duplicate(_));
        match self.replies.refusal_of(refusal) {
            // A deposed leader may still receive a NATS client's message, which its successor
            // receives too, and stores.
            response
                if (refusal.is_conflict() || is_duplicate)
                    && !response.is_silent()
                    && trace == Trace::None
                    && context.out.clients.owns(request) =>
            {
                self.unconfirmed.push_back((request, response));
            }
            response => self.replies.not_stored(context, (request, trace), response),
        }
    }

    /// Validates and prepares a message that is not part of a batch.
    fn decide(
        &mut self,
        context: &Context<'_>,
        request: Option<RequestId>,
        message: Published,
    ) -> Result<Proposal, Refusal> {
        self.checks().check_message(context, &message)?;
        let checked = self.checks().check_header(context, Staged::NONE, &message)?;
        Ok(prepare(context, request, message, checked)?)
    }

    /// Records that the group accepted a proposal of this leadership.
    pub(super) fn proposed(&mut self, proposal: Proposal) {
        let Proposal { earlier, pending, id, subject, sum, time, traced, .. } = proposal;
        if let (true, Some(request), PendingKind::Message(flight)) =
            (traced, pending.request, &pending.kind)
        {
            self.leadership.trace(flight.sequence, request);
        }
        for Part { flight, id, sum, .. } in earlier {
            let kind = PendingKind::Message(flight);
            self.entry_proposed(Pending { request: None, kind }, id, sum, time);
        }
        self.entry_proposed(pending, id, sum, time);
        if let Some(subject) = subject {
            self.preview(&subject, time);
        }
    }

    fn entry_proposed(
        &mut self,
        pending: Pending,
        id: Bytes,
        sum: Option<(Bytes, Sum)>,
        time: i64,
    ) {
        match &pending.kind {
            PendingKind::Message(flight) => {
                if !id.is_empty() {
                    self.contents.dedupe.propose(&id, time);
                }
                self.leadership.message_proposed(flight, id);
            }
            PendingKind::Delete | PendingKind::Purge { .. } if pending.request.is_none() => {
                self.leadership.expiring += 1;
            }
            // Messages proposed after the purge get sequences after its end.
            PendingKind::Purge { end } => {
                self.leadership.deleting += 1;
                self.leadership.reached(end.plus(self.leadership.failing(self.contents)));
            }
            PendingKind::Delete => self.leadership.deleting += 1,
            PendingKind::Configuration => {
                let first = self.contents.first_sequence(self.config);
                self.leadership.configured(self.config);
                self.leadership.reached(first.map_or(Sequence::ZERO, Sequence::previous));
            }
        }
        self.leadership.pending.push_back(pending);
        if let Some((subject, sum)) = sum {
            self.leadership.counters.proposed(&subject, sum);
        }
    }

    fn catch_up_with_purges(&mut self) {
        // A purge may have moved the last sequence up.
        self.leadership.reached(self.contents.index.last().plus(self.contents.failed));
    }

    /// Returns a publish, unless it must wait for counters' sums.
    fn await_sums(&mut self, context: &mut Context<'_>, waiting: Waiting) -> Option<Waiting> {
        if !self.config.allow_msg_counter {
            return Some(waiting);
        }
        if !self.leadership.counters.has_room(context, &waiting) {
            self.replies.refuse(context, &waiting, ApiError::INSUFFICIENT_RESOURCES);
            return None;
        }
        let missing = self.lacks_sums(context, &waiting);
        self.leadership.counters.enqueue(waiting, missing)
    }

    /// Whether a publish needs unknown sums, which this starts to read.
    fn lacks_sums(&mut self, context: &mut Context<'_>, waiting: &Waiting) -> bool {
        let Leadership { counters, transform, .. } = self.leadership;
        counters.fetch(context, self.contents, transform.as_ref(), waiting)
    }

    /// The proposal of the next publish that has waited, or of the next schedule that has fired.
    pub(super) fn next_proposal(&mut self, context: &mut Context<'_>) -> Option<Proposal> {
        self.settle_races(context);
        if let Some(deferred) = self.next_deferred(context) {
            return Some(deferred);
        }
        while let Leadership { counters, transform, .. } = self.leadership
            && let Some(waiting) = counters.next_waiting(context, self.contents, transform.as_ref())
        {
            let read: Vec<_> = waiting.subjects(transform.as_ref()).collect();
            let proposal = self.resume(context, waiting);
            read.iter().for_each(|subject| self.leadership.counters.forget(subject));
            if proposal.is_some() {
                return proposal;
            }
        }
        if let Some(held) = self.next_held(context) {
            return Some(held);
        }
        loop {
            let (schedule, message) = self.leadership.next_firing(&self.contents.schedules)?;
            self.replaced = Replaced::by_firing(&self.contents.index, &schedule, &message);
            let decided = self.decide(context, None, message);
            self.replaced = Replaced::NOTHING;
            if let Ok(proposal) = decided {
                return Some(Proposal { schedule: Some(schedule), ..proposal });
            }
            let schedules = &mut self.contents.schedules;
            self.leadership.firings.refused(schedules, &schedule, context.wall_time());
        }
    }

    /// Handles the result of a read, if it is that of a counter or a schedule.
    pub(super) fn handle_read(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        messages: &[StoredMessage],
    ) {
        self.leadership.counters.handle_read(context, load, messages);
        self.leadership.firings.handle_read(context, self.contents, load, messages);
    }

    pub(super) fn handle_read_failed(&mut self, context: &Context<'_>, load: LoadId) {
        let Leadership { counters, firings, .. } = self.leadership;
        counters.handle_read_failed(load);
        firings.read_failed(&mut self.contents.schedules, load, context.wall_time());
    }

    /// Handles an expired [`deadline`](Leadership::deadline).
    pub(super) fn handle_deadline(&mut self, context: &mut Context<'_>, wall: Option<WallClock>) {
        let Leadership { batches, firings, .. } = self.leadership;
        batches.expire(context, self.contents.group);
        let due = wall.and_then(|wall| firings.deadline(&self.contents.schedules, wall));
        if due.is_some_and(|at| at <= context.now) {
            firings.start_due(context, self.contents);
        }
    }
}

fn compressed(message: &StreamMessageView<'_>) -> Result<Bytes, ApiError> {
    let mut data = BytesMut::with_capacity(message.encoded_len());
    let encoded = message.encode_allow_compress(&mut data);
    encoded.map(|()| data.freeze()).map_err(|_| ApiError::STREAM_MESSAGE_EXCEEDS_MAXIMUM)
}

pub(super) fn prepare(
    context: &Context<'_>,
    request: Option<RequestId>,
    message: Published,
    checked: Checked,
) -> Result<Proposal, ApiError> {
    prepare_with_reply(context, request, message, checked, &[])
}

/// Like [`prepare`], with bytes for the entry's reply subject, which no client sees.
pub(super) fn prepare_with_reply(
    context: &Context<'_>,
    request: Option<RequestId>,
    message: Published,
    checked: Checked,
    reply: &[u8],
) -> Result<Proposal, ApiError> {
    let Checked { stored, header, payload, id, flight, sum, .. } = checked;
    let time = context.wall_time().as_timestamp();
    let sum = sum.map(|sum| (stored.clone(), sum));
    let (message, sequence) = (Published { header, payload, ..message }, flight.sequence);
    let pending = Pending { request, kind: PendingKind::Message(flight) };
    let entry = match message.bytes() <= COMPRESS_ABOVE && reply.is_empty() {
        true => Entry::Message { message, sequence, timestamp: time },
        false => Entry::Encoded(compressed(&StreamMessageView {
            reply,
            ..message.view(sequence, time)
        })?),
    };
    let (subject, schedule, traced) = (Some(stored), None, false);
    Ok(Proposal { earlier: Vec::new(), entry, pending, id, subject, sum, time, schedule, traced })
}

/// The header of a batch's message as it is stored.
pub(crate) fn without_api_level(header: &Bytes) -> Bytes {
    header_edit::unset(header, header::REQUIRED_API_LEVEL)
}

/// The header of another stream's message as a capturing stream stores it.
pub(crate) fn without_source(header: &Bytes) -> Bytes {
    header_edit::unset(header, header::SOURCE)
}

/// The error response to a publish.
pub(super) fn refusal(acks: &PublishAckTemplate, error: &ApiError) -> Response {
    let mut json = BytesMut::new();
    acks.error(error, &mut json);
    Response::failure(error.clone(), json.freeze())
}

#[cfg(test)]
mod tests {
    use super::batch::Origin;
    use super::*;
    use crate::stream::tests::{config, with_replica};

    const REQUEST: RequestId = RequestId::new(1);

    /// Runs a test on a stream that has two messages, and room for one more.
    fn with_publisher(test: impl FnOnce(&mut Publisher<'_>, &mut Context<'_>)) {
        with_replica(2, |turn| {
            let config = StreamConfig { max_msgs: 3, discard: DiscardPolicy::New, ..config() };
            let (acks, origins) = (PublishAckTemplate::new("S", None), Origins::default());
            let replies = Replies::new(turn.contents.group, &config, &acks);
            let (own, queue) = (&mut Leadership::new(1, turn.contents, true), &mut VecDeque::new());
            let mut publisher = Publisher::new(own, turn.contents, &origins, replies, queue, false);
            test(&mut publisher, turn.context);
        });
    }

    fn message() -> Published {
        let [subject, header, payload] = ["s", "", "x"].map(Bytes::from);
        Published { subject, header, payload, origin: Origin::Client }
    }

    #[test]
    fn a_proposal_takes_a_sequence_and_room_only_once_it_is_accepted() {
        with_publisher(|publisher, context| {
            assert!(publisher.publish(context, REQUEST, message()).is_some());
            let proposal = publisher.publish(context, REQUEST, message()).unwrap();
            publisher.proposed(proposal);
            assert_eq!(publisher.copied_through(), Sequence::new(3));
            assert!(publisher.decide(context, None, message()).is_err_and(|it| it.is_full()));
        });
    }

    #[test]
    fn a_purge_beyond_the_end_moves_the_next_sequence() {
        with_publisher(|publisher, context| {
            let purge = publisher.purge(context, REQUEST, b"", Sequence::new(10), 0);
            publisher.proposed(purge.unwrap().unwrap());
            assert_eq!(publisher.copied_through(), Sequence::new(9));
        });
    }
}
