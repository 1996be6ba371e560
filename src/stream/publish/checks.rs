//! The leader's checks of a message before it proposes it, in nats-server's order.
//!
//! Upstream: `processClusteredInboundMsg` in `server/jetstream_cluster.go` and
//! `checkMsgHeadersPreClusteredProposal` in `server/jetstream_batching.go`. nats-server checks the
//! expected last message id only when it applies the message. jetwake also checks it here, against
//! the messages in flight, so a message that a jetwake leader proposes never fails that check
//! later.

use bytes::Bytes;
use num_bigint::BigInt;

use super::batch::{Origin, Published};
use super::counter::Sum;
use super::header::{self, Fields};
use super::header_edit;
use super::inflight::{Flight, Leadership};
use super::races::Expectation;
use super::storage::Replaced;
use crate::canary::inject_bug;
use crate::ids::Sequence;
use crate::internal::context::Context;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::stream::contents::Contents;
use crate::stream::dedupe::Seen;
use crate::stream::index::message_size;
use crate::stream::retention::limits::{RetentionLimits, allows_rollups};
use crate::stream::retention::ttl::Ttl;
use crate::subject;
use crate::wire::{ApiError, DiscardPolicy, StreamConfig};

type Result<T, E = ApiError> = core::result::Result<T, E>;

const AWAITS_PAGE: &str = "the size of the replaced message is being read";

/// Whether a check must be repeated once the index has read a page.
pub(super) fn awaits_page(error: &ApiError) -> bool {
    error.is(&ApiError::STREAM_STORE_FAILED) && error.description == AWAITS_PAGE
}

/// The reason why a message is not proposed.
pub(in crate::stream) enum Refusal {
    Error(ApiError),
    /// The message is already stored at this sequence.
    Duplicate(Sequence),
    /// The last sequence of the subject that it depends on is about to change.
    Race(Expectation),
}

impl Refusal {
    /// Whether the stream is at one of its limits.
    pub(super) fn is_full(&self) -> bool {
        matches!(self, Self::Error(error) if error.is(&ApiError::STREAM_STORE_FAILED))
    }

    /// Whether the stream's last message differs from the one that the publisher expects.
    pub(super) fn is_conflict(&self) -> bool {
        let conflicts = [
            ApiError::STREAM_WRONG_LAST_SEQUENCE,
            ApiError::STREAM_WRONG_LAST_SEQUENCE_CONSTANT,
            ApiError::STREAM_WRONG_LAST_MSG_ID,
        ];
        match self {
            Self::Error(error) => conflicts.iter().any(|conflict| error.is(conflict)),
            Self::Duplicate(_) => false,
            Self::Race(_) => true,
        }
    }
}

impl From<ApiError> for Refusal {
    fn from(error: ApiError) -> Self {
        Self::Error(error)
    }
}

/// The combined effect of a batch's messages that were checked so far.
#[derive(Debug, Default)]
pub(in crate::stream) struct Staged {
    /// The number of messages.
    pub(in crate::stream) messages: u64,
    bytes: u64,
    ids: SortedSet<Bytes>,
    /// The number of messages per subject hash.
    subjects: SortedMap<u64, u64>,
    /// The expected last sequence per subject hash.
    expected: SortedMap<u64, u64>,
    /// The sums of counters.
    pub(in crate::stream) sums: SortedMap<Bytes, Sum>,
}

impl Staged {
    /// What precedes a single message.
    pub(in crate::stream) const NONE: &Self = &Self {
        messages: 0,
        bytes: 0,
        ids: SortedSet::new(),
        subjects: SortedMap::new(),
        expected: SortedMap::new(),
        sums: SortedMap::new(),
    };

    /// Adds a checked message, for the checks of those that follow it.
    pub(in crate::stream) fn add(&mut self, checked: &Checked) {
        self.messages += 1;
        self.bytes += checked.flight.bytes;
        *self.subjects.entry(checked.flight.subject).or_default() += 1;
        self.expected.extend(checked.expected);
        if let Some(sum) = &checked.sum {
            self.sums.insert(checked.stored.clone(), sum.clone());
        }
        if !checked.id.is_empty() {
            self.ids.insert(checked.id.clone());
        }
    }
}

/// A message that may be proposed.
#[derive(Debug)]
pub(in crate::stream) struct Checked {
    /// The subject that it is stored under.
    pub(in crate::stream) stored: Bytes,
    pub(in crate::stream) header: Bytes,
    pub(in crate::stream) payload: Bytes,
    /// The message's id, or empty.
    pub(in crate::stream) id: Bytes,
    pub(in crate::stream) flight: Flight,
    /// The hash of the subject whose last sequence it expects, and that sequence.
    pub(in crate::stream) expected: Option<(u64, u64)>,
    /// The counter's sum, including this message.
    pub(in crate::stream) sum: Option<Sum>,
}

/// What a message is checked against. A check changes nothing, except that old message ids expire.
pub(in crate::stream) struct Checks<'a> {
    pub(in crate::stream) config: &'a StreamConfig,
    pub(in crate::stream) leadership: &'a Leadership,
    pub(in crate::stream) contents: &'a mut Contents,
    /// Whether the stream has one replica.
    pub(super) is_single: bool,
    pub(super) replaced: Replaced,
}

impl Checks<'_> {
    /// The checks that apply to every message, in a batch or not, regardless of its header fields.
    pub(super) fn check_message(&self, context: &Context<'_>, message: &Published) -> Result<()> {
        let Published { subject, header, payload, origin } = message;
        let length = header.len() as u64 + payload.len() as u64;
        self.check_publish(context, (subject, *origin), length)?;
        // A repetition takes no memory. The check of the header answers it.
        let now = self.contents.window_time(context);
        let known = || self.contents.dedupe.peek(header::field(header, header::MESSAGE_ID)?, now);
        let checked = self.check_memory_with(context, (subject, header), length);
        checked.or_else(|error| known().map(drop).ok_or(error))
    }

    /// Like [`check_message`](Self::check_message), from the length of the header and the payload.
    #[inline]
    pub(super) fn check_publish(
        &self,
        context: &Context<'_>,
        (subject, origin): (&[u8], Origin),
        length: u64,
    ) -> Result<()> {
        check_subject(self.config, subject, origin)?;
        if self.config.sealed {
            return Err(ApiError::STREAM_SEALED);
        }
        self.leadership.check_ready(context)?;
        self.check_clock(context)?;
        self.check_space(context, length)?;
        self.check_size(context, length)
    }

    /// Checks that the timestamp of a new message would remove no other before its time.
    #[inline]
    pub(super) fn check_clock(&self, context: &Context<'_>) -> Result<()> {
        let is_doubtful = context.common.wall.is_doubtful(context.now);
        match is_doubtful && self.contents.lifetimes.next().is_some() {
            true => Err(ApiError::INSUFFICIENT_RESOURCES),
            false => Ok(()),
        }
    }

    #[inline]
    pub(in crate::stream) fn check_size(&self, context: &Context<'_>, length: u64) -> Result<()> {
        let limit = u64::try_from(self.config.max_msg_size).ok().filter(|limit| *limit > 0);
        let limit = limit.unwrap_or(u64::MAX).min(context.limits.message.get());
        match length > limit {
            true => Err(ApiError::STREAM_MESSAGE_EXCEEDS_MAXIMUM),
            false => Ok(()),
        }
    }

    /// Checks a message as the successor of those in flight and those staged.
    pub(in crate::stream) fn check_header(
        &mut self,
        context: &Context<'_>,
        staged: &Staged,
        message: &Published,
    ) -> Result<Checked, Refusal> {
        let Published { header, payload, origin, .. } = message;
        let stored = self.leadership.stored_subject(staged, &message.subject)?;
        let subject = &stored;
        let (fields, increment) = self.check_fields(context, staged, message)?;
        let (mut new_header, mut payload, mut sum) = (header.clone(), payload.clone(), None);
        if let Some(increment) = increment {
            let added = self.count(context, staged, subject, (header, &payload), increment);
            let counted = added?;
            (new_header, payload, sum) = (counted.0, counted.1, Some(counted.2));
        }
        let (mut expected, mut id) = (None, Bytes::new());
        if !header.is_empty() {
            expected = self.check_expected(context, staged, subject, &fields)?;
            // The origin has checked a sourced message's schedule and rollup.
            let sourced = *origin == Origin::Source;
            let schedule = match sourced {
                true => None,
                false => self.check_schedule(context, subject, (&new_header, &payload), &fields)?,
            };
            if origin.is_client() {
                self.check_scheduler(subject, &fields)?;
            }
            match schedule {
                Some(with_rollup) => {
                    self.check_rollup(staged, subject, Some(header::ROLLUP_SUBJECT))?;
                    new_header = with_rollup;
                }
                None if sourced => {}
                None => self.check_rollup(staged, subject, fields.rollup)?,
            }
            self.check_last_message_id(&fields)?;
            let traced = fields.trace.is_some_and(|to| to != header::TRACE_DISABLED);
            if traced && origin.is_client() {
                // Otherwise nats-server would trace it again on each delivery to a consumer.
                new_header = header_edit::set(&new_header, header::TRACE, header::TRACE_DISABLED);
            }
            id = fields.message_id.map_or(id, |id| header.slice_ref(id));
        }
        let rollup = fields.rollup.is_some();
        let parts = (&subject[..], &new_header[..], &payload[..]);
        let flight = self.check_capacity(context, staged, parts, expected, rollup)?;
        // The limit would evict it at once, with all others, although its sender relies on it.
        let must_stay = fields.schedule.is_some() && origin.is_client()
            || fields.source.is_some_and(|it| it.starts_with(super::letters::ORIGIN.as_bytes()));
        if must_stay && RetentionLimits::of(self.config).bytes.is_some_and(|max| flight.bytes > max)
        {
            return Err(ApiError::STREAM_STORE_FAILED
                .with(&[("err", &"maximum bytes exceeded")])
                .into());
        }
        Ok(Checked { stored, header: new_header, payload, id, flight, expected, sum })
    }

    /// The header checks that do not need a counter's last sum. Returns the header's fields and the
    /// counter increment.
    pub(in crate::stream) fn check_fields<'a>(
        &mut self,
        context: &Context<'_>,
        staged: &Staged,
        message: &'a Published,
    ) -> Result<(Fields<'a>, Option<BigInt>), Refusal> {
        let Published { header, payload, origin, .. } = message;
        let sourced = *origin == Origin::Source;
        let fields = Fields::of(header);
        let mut increment = None;
        if !header.is_empty() {
            if header.len() as u64 > context.limits.header.get().min(u64::from(u16::MAX)) {
                return Err(ApiError::STREAM_HEADER_EXCEEDS_MAXIMUM.into());
            }
            increment = self.check_increment(&fields, payload, sourced)?;
            self.check_plain(&fields, sourced)?;
            self.check_id(context, staged, &fields)?;
            // The field moves the position of a source, or of a consumer's dead letters.
            if *origin == Origin::Nats && fields.source.is_some() {
                return Err(ApiError::MESSAGE_SOURCE_HEADER_NOT_ALLOWED.into());
            }
        }
        match self.config.allow_msg_counter {
            true if increment.is_none() => Err(ApiError::MESSAGE_INCR_MISSING.into()),
            true => Ok((fields, increment)),
            false => Ok((fields, None)),
        }
    }

    /// The checks that depend only on the configuration.
    fn check_plain(&self, fields: &Fields<'_>, sourced: bool) -> Result<()> {
        let config = &self.config;
        if fields.expected_stream.is_some_and(|name| name != config.name.as_bytes()) {
            return Err(ApiError::STREAM_NOT_MATCH);
        }
        match fields.ttl.filter(|_| !sourced).map(Ttl::parse) {
            None | Some(Ok(None)) => {}
            Some(_) if !config.allow_msg_ttl => return Err(ApiError::MESSAGE_TTL_DISABLED),
            Some(Err(_)) => return Err(ApiError::MESSAGE_TTL_INVALID),
            Some(Ok(Some(_))) => {}
        }
        Ok(())
    }

    fn check_id(
        &mut self,
        context: &Context<'_>,
        staged: &Staged,
        fields: &Fields<'_>,
    ) -> Result<(), Refusal> {
        let Some(id) = fields.message_id else { return Ok(()) };
        if staged.ids.contains(id) {
            return Err(ApiError::ATOMIC_PUBLISH_CONTAINS_DUPLICATE_MESSAGE.into());
        }
        inject_bug!(context.limits, SourcesDropEqualIds, {
            self.contents.dedupe.set_window(self.config.duplicate_window);
        });
        let now = self.contents.window_time(context);
        match self.contents.dedupe.find(id, now) {
            Some(Seen::Stored(sequence)) => Err(Refusal::Duplicate(sequence)),
            Some(Seen::InFlight) => Err(ApiError::STREAM_DUPLICATE_MESSAGE_CONFLICT.into()),
            None => Ok(self.check_room_for_id(context)?),
        }
    }

    /// Checks the last sequence that the publisher expects of the stream and of a subject.
    fn check_expected(
        &self,
        context: &Context<'_>,
        staged: &Staged,
        subject: &[u8],
        fields: &Fields<'_>,
    ) -> Result<Option<(u64, u64)>, Refusal> {
        if let Some(digits) = fields.expected_last_sequence {
            let last = self.leadership.sequence.get() + staged.messages;
            let last = last.saturating_sub(self.leadership.failing(self.contents));
            if header::number(digits) != last {
                return Err(ApiError::STREAM_WRONG_LAST_SEQUENCE.with(&[("seq", &last)]).into());
            }
            if staged.messages > 0 {
                // Only the first message of a batch may expect a last sequence.
                return Err(ApiError::STREAM_WRONG_LAST_SEQUENCE_CONSTANT.into());
            }
        }
        let Some(wanted) = fields.expected_last_subject_sequence.map(header::number) else {
            return match fields.expected_last_subject {
                Some(_) => Err(ApiError::STREAM_EXPECTED_LAST_SEQ_PER_SUBJECT_INVALID.into()),
                None => Ok(None),
            };
        };
        let subject = fields.expected_last_subject.unwrap_or(subject);
        let hash = self.leadership.hash(subject);
        let is_staged = staged.subjects.contains_key(&hash);
        if !is_staged && self.leadership.is_in_flight(hash) {
            let subject = Bytes::copy_from_slice(subject);
            return Err(Refusal::Race(Expectation { subject, sequence: wanted }));
        }
        if is_staged || self.may_lose_last(context, subject) {
            // Its last sequence is about to change.
            return Err(ApiError::STREAM_WRONG_LAST_SEQUENCE_CONSTANT.into());
        }
        let found = match staged.expected.get(&hash) {
            Some(found) => *found,
            None => self.contents.index.last_of(subject).map_or(0, Sequence::get),
        };
        if found != wanted {
            return Err(ApiError::STREAM_WRONG_LAST_SEQUENCE.with(&[("seq", &found)]).into());
        }
        Ok(Some((hash, found)))
    }

    fn check_rollup(&self, staged: &Staged, subject: &[u8], rollup: Option<&[u8]>) -> Result<()> {
        let Some(rollup) = rollup else { return Ok(()) };
        let failed = |why: &str| Err(ApiError::STREAM_ROLLUP_FAILED.with(&[("err", &why)]));
        if !allows_rollups(self.config) {
            return failed("rollup not permitted");
        }
        let lower = rollup.to_ascii_lowercase();
        match &*lower {
            header::ROLLUP_SUBJECT => {
                match staged.subjects.contains_key(&self.leadership.hash(subject)) {
                    true => failed("batch rollup sub invalid"),
                    false => Ok(()),
                }
            }
            header::ROLLUP_ALL if staged.messages > 0 => failed("batch rollup all invalid"),
            header::ROLLUP_ALL => Ok(()),
            _ => {
                let text = alloc::string::String::from_utf8_lossy(&lower);
                failed(&alloc::format!("rollup value invalid: {text:?}"))
            }
        }
    }

    fn check_last_message_id(&self, fields: &Fields<'_>) -> Result<()> {
        let Some(expected) = fields.expected_last_message_id else { return Ok(()) };
        let last = self.leadership.last_message_id.as_deref();
        if last == Some(expected) {
            return Ok(());
        }
        let last = alloc::string::String::from_utf8_lossy(last.unwrap_or(b""));
        Err(ApiError::STREAM_WRONG_LAST_MSG_ID.with(&[("id", &last)]))
    }

    /// Checks that a stream that discards new messages has capacity, counting everything in flight.
    /// Returns the message's in-flight accounting.
    #[inline]
    pub(super) fn check_capacity(
        &self,
        context: &Context<'_>,
        staged: &Staged,
        (subject, header, payload): (&[u8], &[u8], &[u8]),
        expected: Option<(u64, u64)>,
        rollup: bool,
    ) -> Result<Flight> {
        // The limits that will be in effect when the message is applied.
        let (index, retention) = (&self.contents.index, RetentionLimits::of(self.config));
        let size = message_size(retention.storage, subject, header, payload).map(u64::from);
        let mut flight = Flight {
            sequence: self.leadership.sequence.plus(staged.messages),
            subject: self.leadership.hash(subject),
            bytes: size.ok_or(ApiError::STREAM_MESSAGE_EXCEEDS_MAXIMUM)?,
            expected: expected.map(|(hash, _)| hash),
            adds: true,
            evicts: 0,
        };
        self.note_eviction(context, (subject, rollup), &mut flight);
        if retention.discard != DiscardPolicy::New {
            return Ok(flight);
        }
        let full = |why: &str| Err(ApiError::STREAM_STORE_FAILED.with(&[("err", &why)]));
        let messages = index.messages() + self.leadership.messages() + staged.messages + 1;
        let bytes = index.bytes() + self.leadership.bytes() + staged.bytes + flight.bytes;
        // As in nats-server, only a single replica counts the room that a subject's oldest message
        // makes. With other messages of the subject in flight, that one may already be evicted.
        let single = self.is_single
            && staged.messages == 0
            && self.leadership.messages_of(flight.subject) == 0;
        let evicted = single.then(|| retention.evicted_by(index, subject)).flatten();
        let adds = evicted.is_none() && self.replaced.in_stream == 0;
        if adds && retention.messages.is_some_and(|max| messages > max) {
            return full("maximum messages exceeded");
        }
        if retention.bytes.is_some_and(|max| bytes > max) && flight.bytes > self.replaced.in_stream
        {
            if evicted.is_some_and(|at| index.require(at).is_err()) {
                return full(AWAITS_PAGE);
            }
            if evicted.and_then(|at| index.get(at)).is_none_or(|it| flight.bytes > it.size.into()) {
                return full("maximum bytes exceeded");
            }
        }
        // A rollup removes the subject's other messages.
        let per_subject =
            self.config.discard_new_per_subject && !(rollup && allows_rollups(self.config));
        if let Some(max) = retention.per_subject.filter(|_| per_subject) {
            let staged = staged.subjects.get(&flight.subject).copied().unwrap_or(0);
            let in_flight = self.leadership.messages_of(flight.subject) + staged + 1;
            if index.messages_of(subject) + in_flight > max {
                return full("maximum messages per subject exceeded");
            }
        }
        Ok(flight)
    }
}

#[inline]
pub(super) fn check_subject(config: &StreamConfig, subject: &[u8], origin: Origin) -> Result<()> {
    // nats-server routes and stores subjects with wildcard tokens and control characters.
    let valid = origin == Origin::Nats || subject::is_valid_publish(subject);
    if subject.len() > usize::from(u16::MAX) || !valid {
        return Err(ApiError::BAD_REQUEST);
    }
    let takes = |filter: &alloc::string::String| subject::matches(filter.as_bytes(), subject);
    // Sourced messages keep their origin's subjects, and so do those that a consumer pushes to
    // one of the stream's subscriptions. Schedules outlive a change of subjects.
    match origin != Origin::Client || config.subjects.iter().any(takes) {
        true => Ok(()),
        false => Err(ApiError::STREAM_NOT_MATCH),
    }
}
