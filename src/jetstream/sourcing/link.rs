//! One origin of a stream: the position in it, and its messages that wait to be proposed.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::canary::inject_bug;
use crate::command::Message;
use crate::event::ClientMessage;
use crate::ids::Sequence;
use crate::internal::allowances::Share;
use crate::internal::context::Context;
use crate::internal::trail::{Landmark, Trail};
use crate::limits::Limits;
use crate::raft::Raft;
use crate::stream::index::Filters;
use crate::stream::source_position::{CommittedPosition, marks_of};
use crate::stream::{
    NotCopied, Progress, Publisher, SourcePosition, Stream, source_field, source_key,
};
use crate::subject::is_valid_filter;
use crate::subject_transform::Transform;
use crate::time::{Duration, Time};
use crate::wire::{ApiError, GoTime, SourceConsumer, StreamSource};

/// The pause before a message is offered again to a stream that was busy.
const AFTER_BUSY: Duration = Duration::from_millis(2);
/// The pause before a message is offered again to a stream that refused it.
const AFTER_REFUSAL: Duration = Duration::from_millis(100);
/// The bytes that a queued item counts in addition to its message.
const OVERHEAD: u64 = 128;

/// The queued bytes at which a link abandons its consumer. Flow control stops an origin earlier,
/// unless the messages are very small.
pub(super) const MAX_QUEUED: u64 = 64 << 20;
/// The bytes that a link may queue under any memory budget.
const MIN_QUEUED: u64 = 64 << 10;

/// A step in copying an origin.
#[derive(Debug)]
enum Item {
    Message(Message),
    /// The origin has nothing else to copy up to this sequence.
    Gap(Sequence),
    /// The following messages come from the origin with this identity.
    Identity(String),
    /// The response to a flow control request. With a header, it acknowledges the messages so far.
    Confirm(ClientMessage),
}

/// Messages that were proposed together.
#[derive(Debug)]
struct Run {
    messages: u64,
    /// The stream's last sequence after them.
    through: Sequence,
    /// The sequence of the last one in the origin.
    origin: Sequence,
}

/// The link from a stream's leader to one origin.
#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) source: StreamSource,
    /// The durable consumer that the configuration names.
    pub(super) consumer: Option<SourceConsumer>,
    pub(super) key: String,
    pub(super) is_mirror: bool,
    /// The subjects to copy; empty for all.
    pub(super) filters: Vec<String>,
    transforms: Vec<Transform>,
    /// The origin's sequence through which everything is queued, proposed or stored.
    received: Sequence,
    /// The time of the newest message that the link has had, if that is known.
    newest: Option<Time>,
    /// Some messages that the link has received. A mirror in its origin's cluster uses its own instead.
    pub(super) trail: Trail,
    /// Whether a source's copies name the times of their originals, for the trail of later leaders.
    pub(super) names_times: bool,
    /// The last message that a mirror keeps, because its origin went back.
    pub(super) cut_after: Option<Sequence>,
    /// The identity of the origin that `received` refers to; empty if it is unknown.
    pub(super) identity: String,
    /// The identity of the origin of the first queued message.
    proposing: String,
    queue: VecDeque<Item>,
    /// The number of items at the front of the queue that arrived before `barrier` began.
    before_barrier: usize,
    barrier: u64,
    queued_messages: u64,
    queued_bytes: u64,
    /// The queued bytes from which it takes no more messages.
    max_queued: u64,
    proposed: VecDeque<Run>,
    /// The response to the last flow control request, until the stream has stored this sequence.
    confirmation: Option<(Sequence, ClientMessage)>,
    /// The origin's sequence through which everything is stored.
    pub(super) committed: Sequence,
    /// The origin's messages after `received`.
    pending: u64,
    heard: Option<Time>,
    /// The reason why the origin sends nothing.
    error: Option<ApiError>,
    /// The reason why the stream does not take the next message.
    refusal: Option<ApiError>,
    /// The time before which that message is not offered again.
    pub(super) retry_at: Option<Time>,
}

impl Item {
    fn bytes(&self) -> u64 {
        let Self::Message(Message { subject, header, payload, .. }) = self else { return OVERHEAD };
        OVERHEAD + (subject.len() + header.len() + payload.len()) as u64
    }
}

/// The subjects that a mirror or source copies; empty for all.
pub(super) fn filters(source: &StreamSource) -> Vec<String> {
    let mut filters: Vec<_> = source.subject_transforms.iter().map(|one| one.src.clone()).collect();
    if filters.is_empty() {
        filters.push(source.filter_subject.clone());
    }
    if filters.iter().any(|filter| matches!(filter.as_str(), "" | ">")) {
        filters.clear();
    }
    filters
}

impl Link {
    /// Starts at the stream's position. None of the origin's messages may be in flight.
    pub(super) fn new(
        stream: &Stream,
        source: &StreamSource,
        consumer: Option<SourceConsumer>,
        limits: &Limits,
    ) -> Self {
        let (key, is_mirror) =
            (source_key(source, consumer.as_ref()), stream.config().mirror.is_some());
        let CommittedPosition { sequence: received, identity, trail } = match is_mirror {
            true => {
                let newest = stream.index().last_matching(&Filters::default());
                let newest = newest.and_then(|sequence| Landmark::at(stream.index(), sequence));
                let (sequence, trail) = (stream.copied_through(), newest.into_iter().collect());
                CommittedPosition { sequence, trail, ..Default::default() }
            }
            false => stream.origins.position(&key),
        };
        inject_bug!(
            limits,
            MirrorResumesLate,
            received = received.plus(u64::from(is_mirror && received > Sequence::ZERO))
        );
        inject_bug!(
            limits,
            SourceResumesEarly,
            received = if is_mirror { received } else { received.previous() }
        );
        let in_trail = trail.landmarks().iter().map(|landmark| landmark.time).max();
        let newest = match is_mirror {
            // It may have removed its last messages.
            true => in_trail.max(stream.info().last_ts.unix_nanos().filter(|time| *time > 0)),
            // A leader of release 0.4.0 has named no times of an external origin.
            false => in_trail.filter(|_| trail.end() == received),
        };
        let transforms = source.subject_transforms.iter();
        // The meta leader has refused invalid transforms.
        let transforms = transforms.filter_map(|one| Transform::new(&one.src, &one.dest).ok()?);
        Self {
            source: source.clone(),
            consumer,
            key,
            is_mirror,
            filters: filters(source),
            transforms: transforms.collect(),
            received,
            newest: newest.map(|time| Time::from_nanos(time.cast_unsigned())),
            trail,
            proposing: identity.clone(),
            identity,
            committed: received,
            ..Self::default()
        }
    }

    pub(super) fn is_like(&self, other: &Self) -> bool {
        (&self.source, &self.consumer, self.is_mirror)
            == (&other.source, &other.consumer, other.is_mirror)
    }

    /// The first sequence that the link still needs, and the time that its first message must have.
    pub(super) fn start(&self) -> (Sequence, Option<GoTime>) {
        let StreamSource { opt_start_seq, opt_start_time, .. } = self.source;
        let time = opt_start_time.filter(|_| self.received == Sequence::ZERO && opt_start_seq == 0);
        (self.received.next().max(Sequence::new(opt_start_seq)), time)
    }

    pub(super) const fn received(&self) -> Sequence {
        self.received
    }

    pub(super) fn newest(&self) -> Option<Time> {
        self.newest.filter(|_| self.received > Sequence::ZERO)
    }

    pub(super) const fn queued_bytes(&self) -> u64 {
        self.queued_bytes
    }

    pub(super) const fn max_queued(&self) -> u64 {
        self.max_queued
    }

    /// Follows the memory for all queues, which about this many links share. A queue that does not drain must leave
    /// most of it to the others.
    pub(super) fn limit_queue(&mut self, memory: Option<Share>, links: usize) {
        self.max_queued = match memory.filter(|it| it.left() == 0 || self.refusal.is_some()) {
            Some(memory) => (memory.max / 4 / links.max(1) as u64).clamp(MIN_QUEUED, MAX_QUEUED),
            None => MAX_QUEUED,
        };
    }

    /// Whether the link needs more messages.
    pub(super) fn is_drained(&self) -> bool {
        self.queue.is_empty()
    }

    /// Whether the origin has more messages, and the link has room for them.
    pub(super) fn expects_more(&self) -> bool {
        self.pending > 0 && self.is_drained()
    }

    /// Whether a filter is invalid, which is then reported.
    pub(super) fn has_bad_filter(&mut self) -> bool {
        let bad = self.filters.iter().find(|filter| !is_valid_filter(filter.as_bytes()));
        let why = bad.map(|filter| format!("filter_subject {filter:?} is not a valid subject"));
        why.map(|why| self.fail(&why)).is_some()
    }

    /// Records the origin's identity. A source starts over if the origin was recreated, and then
    /// this returns true. A mirror cannot, because it has used those sequences.
    pub(super) fn identify(&mut self, identity: &str) -> bool {
        self.identify_sharing(identity, Sequence::ZERO)
    }

    /// Like [`identify`](Self::identify), for an origin that has its predecessor's messages up to `shared`.
    pub(super) fn identify_sharing(&mut self, identity: &str, shared: Sequence) -> bool {
        if self.identity == identity {
            return false;
        }
        let recreated = !self.is_mirror && !self.identity.is_empty() && !identity.is_empty();
        if recreated {
            self.go_back(shared);
        }
        self.identity = identity.into();
        self.push(Item::Identity(identity.into()));
        recreated
    }

    /// Has a source copy the messages after `common` again.
    pub(super) fn go_back(&mut self, common: Sequence) {
        self.received = self.received.min(common);
        self.committed = self.committed.min(common);
        self.proposed.iter_mut().for_each(|run| run.origin = run.origin.min(common));
        self.trail.pass(Landmark { sequence: common.next(), time: 0 });
    }

    /// Queues the origin's next message, unless the link has it already.
    pub(super) fn receive(&mut self, message: Message) {
        if message.sequence > self.received {
            self.received = message.sequence;
            self.newest = self.newest.max(Some(message.time));
            self.queued_messages += 1;
            self.push(Item::Message(message));
        }
    }

    /// Moves past sequences that the origin has deleted, or that precede the start.
    pub(super) fn skip(&mut self, through: Sequence) {
        if through > self.received {
            self.received = through;
            if self.is_mirror {
                self.push(Item::Gap(through));
            }
        }
    }

    /// Sends a response once everything queued so far is proposed or, if it has a header, committed.
    pub(super) fn confirm(&mut self, subject: Bytes, header: Bytes) {
        self.push(Item::Confirm(ClientMessage { subject, header, ..ClientMessage::default() }));
    }

    /// The response that is due, given the stream's last stored sequence.
    pub(super) fn take_confirmation(&mut self, last: Sequence) -> Option<ClientMessage> {
        self.confirmation.take_if(|(through, _)| *through <= last).map(|(_, response)| response)
    }

    fn push(&mut self, item: Item) {
        self.queued_bytes += item.bytes();
        self.queue.push_back(item);
    }

    /// Records a contact with the origin, and the number of its remaining messages if it told that.
    pub(super) fn hear(&mut self, now: Time, pending: Option<u64>) {
        (self.heard, self.error) = (Some(now), None);
        self.pending = pending.unwrap_or(self.pending);
    }

    /// Reports an error of the origin's API.
    pub(super) fn fail_with(&mut self, error: ApiError) {
        self.error = Some(error);
    }

    /// Reports why the origin cannot be read.
    pub(super) fn fail(&mut self, why: &str) {
        let error = match self.is_mirror {
            true => ApiError::MIRROR_CONSUMER_SETUP_FAILED,
            false => ApiError::SOURCE_CONSUMER_SETUP_FAILED,
        };
        self.fail_with(error.with(&[("err", &why)]));
    }

    /// Reports that the origin has lost the end of a mirror's messages.
    pub(super) fn fail_past_end(&mut self) {
        self.fail(&format!(
            "the origin ends before sequence {}, at which the mirror is",
            self.received
        ));
    }

    /// Like [`fail`](Self::fail). Returns whether that changes the error.
    pub(super) fn fail_anew(&mut self, why: &str) -> bool {
        let before = self.error.take();
        self.fail(why);
        before != self.error
    }

    /// Whether [`propose`](Self::propose) has something to offer.
    pub(super) fn has_work(&self, now: Time) -> bool {
        !self.queue.is_empty() && self.retry_at.is_none_or(|time| time <= now)
    }

    /// Proposes queued messages while the stream has room. A refused message stays first.
    pub(super) fn propose(&mut self, stream: &mut Stream, raft: &mut Raft, cx: &mut Context<'_>) {
        let Some(publisher) = &mut stream.publisher() else { return };
        let (mut messages, mut origin) = (0, Sequence::ZERO);
        while self.has_work(cx.now)
            && publisher.leadership().has_room_for_copies(cx.limits)
            && let Some(item) = self.queue.front()
        {
            if self.before_barrier == 0 {
                self.before_barrier = self.queue.len();
                self.barrier = publisher.deferred().next_barrier();
            }
            let result = match item {
                Item::Message(message) => self.propose_message(message, publisher, raft, cx),
                Item::Gap(through) => publisher.copy_gap(cx, raft, *through),
                Item::Identity(identity) => {
                    self.proposing.clone_from(identity);
                    Ok(())
                }
                Item::Confirm(response) => {
                    let acknowledges = !response.header.is_empty();
                    let through =
                        if acknowledges { publisher.copied_through() } else { Sequence::ZERO };
                    self.confirmation = Some((through, response.clone()));
                    Ok(())
                }
            };
            match result {
                Ok(()) => {
                    self.queued_bytes -= item.bytes();
                    if let Item::Message(message) = item {
                        (messages, origin) = (messages + 1, message.sequence);
                    }
                    self.queue.pop_front();
                    self.before_barrier -= 1;
                    self.refusal = None;
                }
                Err(NotCopied::Busy) => self.retry_at = Some(cx.now + AFTER_BUSY),
                Err(NotCopied::Refused(error)) => {
                    (self.refusal, self.retry_at) = (Some(error), Some(cx.now + AFTER_REFUSAL));
                }
            }
        }
        if messages > 0 {
            self.queued_messages -= messages;
            self.proposed.push_back(Run { messages, through: stream.copied_through(), origin });
        }
    }

    fn propose_message(
        &self,
        original: &Message,
        publisher: &mut Publisher<'_>,
        raft: &mut Raft,
        context: &mut Context<'_>,
    ) -> Result<(), NotCopied> {
        let Message { sequence, subject, .. } = original;
        let mut changes = self.transforms.iter().map(|one| one.apply(subject, sequence.get()));
        let changed = changes.find_map(Result::transpose).transpose();
        let changed = changed.map_err(|error| ApiError::STREAM_GENERAL.with(&[("err", &error)]))?;
        let changed = changed.map(|to| Message { subject: to.into(), ..original.clone() });
        let message = changed.as_ref().unwrap_or(original);
        if self.is_mirror {
            return publisher.copy_mirrored(context, raft, message, self.barrier);
        }
        let field = source_field(&self.key, *sequence, subject, &self.proposing);
        let landmark = Landmark { sequence: *sequence, time: original.time.as_timestamp() };
        let suffix = if self.names_times { marks_of(&[landmark]) } else { String::new() };
        let position = SourcePosition { field: &field, suffix: suffix.as_bytes() };
        publisher.copy_sourced(context, raft, message, position, self.barrier)
    }

    /// The state for stream info, given the stream's last stored sequence.
    pub(super) fn progress(&mut self, last: Sequence) -> Progress {
        while let Some(run) = self.proposed.pop_front_if(|run| run.through <= last) {
            self.committed = run.origin;
        }
        let proposed: u64 = self.proposed.iter().map(|run| run.messages).sum();
        if self.queued_messages + proposed == 0 {
            self.committed = self.received;
        }
        Progress {
            lag: self.pending.saturating_add(self.queued_messages + proposed),
            heard: self.heard,
            error: self.refusal.clone().or_else(|| self.error.clone()),
        }
    }
}
