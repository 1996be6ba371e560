//! Counter streams, in which each message adds to the sum in the last message of its subject.
//!
//! Upstream: the counter part of `checkMsgHeadersPreClusteredProposal` in
//! `server/jetstream_batching.go`. A proposal carries the new sum, so replicas do no arithmetic.
//! The leader caches a subject's sum while its messages are in flight, and for a while afterwards.
//! Otherwise it reads the sum from the store, and later publishes wait in order. So, as in
//! nats-server, a purge does not reset a counter with messages in flight: they continue from its
//! sum.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use num_bigint::BigInt;
use serde::Deserialize;

use super::batch::Published;
use super::checks::{Checks, Staged};
use super::header::{self, Fields, Trace};
use super::header_edit;
use crate::event::StoredMessage;
use crate::ids::{LoadId, RequestId, Sequence};
use crate::internal::context::Context;
use crate::internal::sorted::SortedMap;
use crate::stream::contents::Contents;
use crate::stream::index::StreamIndex;
use crate::stream::transform::SubjectTransform;
use crate::wire::{ApiError, StreamMessageView, go_json};

/// Maximum cached sums of subjects with nothing in flight.
const MAX_CACHED_SUMS: usize = 1024;

/// The payload of a counter message: `{"val":"7"}`.
#[derive(Deserialize)]
struct Value {
    #[serde(default)]
    val: String,
}

impl Value {
    fn read(payload: &[u8]) -> Result<BigInt, ApiError> {
        let value = go_json::from_slice::<Self>(payload);
        let value = value.map_err(|_| ApiError::MESSAGE_COUNTER_BROKEN)?;
        sum(&value.val)
    }
}

/// Parses a sum. An empty text is zero.
fn sum(text: &str) -> Result<BigInt, ApiError> {
    match text {
        "" => Ok(BigInt::ZERO),
        text => number(text.as_bytes()).ok_or(ApiError::MESSAGE_COUNTER_BROKEN),
    }
}

/// The sums of source streams, by stream and subject.
type Sources = SortedMap<String, BTreeMap<String, String>>;

fn read_sources(text: &[u8]) -> Result<Sources, ApiError> {
    go_json::from_slice(text).map_err(|_| ApiError::MESSAGE_COUNTER_BROKEN)
}

/// Merges the sum of a sourced message. Returns the updated sources and the increase over that
/// stream's previous sum, or `None` if the message names no source stream.
fn merge_source(
    sources: &Bytes,
    subject: &[u8],
    (header, payload): (&[u8], &[u8]),
) -> Result<Option<(Bytes, BigInt)>, ApiError> {
    let Some(origin) = header::field(header, header::SOURCE) else { return Ok(None) };
    let mut parts = origin.split(|byte| *byte == b' ');
    let text = |part: &[u8]| String::from_utf8_lossy(part).into_owned();
    let stream = text(parts.next().unwrap_or_default());
    let subject = text(parts.nth(3).unwrap_or(subject));
    let counted = Value::read(payload)?;
    let mut sources = match sources.is_empty() {
        true => Sources::new(),
        false => read_sources(sources)?,
    };
    let previous = sources.entry(stream).or_default().entry(subject).or_default();
    let more = &counted - sum(previous)?;
    *previous = format!("{counted}");
    Ok(Some((Bytes::from(go_json::to_string(&sources)), more)))
}

/// The last sum of a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::stream) struct Sum {
    total: BigInt,
    /// The sums of source streams as a header value, or empty if there are none.
    sources: Bytes,
}

impl Sum {
    const fn zero() -> Self {
        Self { total: BigInt::ZERO, sources: Bytes::new() }
    }

    /// Reads the sum from a subject's last message.
    fn of(message: &StreamMessageView<'_>) -> Result<Self, ApiError> {
        let total = Value::read(message.payload)?;
        let Some(text) = header::field(message.header, header::COUNTER_SOURCES) else {
            return Ok(Self { total, sources: Bytes::new() });
        };
        let text = if read_sources(text)?.is_empty() { &[][..] } else { text };
        Ok(Self { total, sources: Bytes::copy_from_slice(text) })
    }
}

/// Parses a decimal integer of any length, with an optional sign.
fn number(text: &[u8]) -> Option<BigInt> {
    let digits = text.strip_prefix(b"-").or_else(|| text.strip_prefix(b"+")).unwrap_or(text);
    let valid = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
    BigInt::parse_bytes(text, 10).filter(|_| valid)
}

/// The value in a counter message, for its publish ack.
pub(super) fn value_of(payload: &[u8]) -> String {
    go_json::from_slice(payload).map_or_else(|_| String::new(), |value: Value| value.val)
}

/// A sum that includes the messages in flight.
#[derive(Debug)]
struct Running {
    sum: Sum,
    /// The number of the subject's messages in flight.
    in_flight: u32,
    /// The message that holds the sum, once nothing is in flight.
    at: Sequence,
}

/// The cached sums of one leadership, and the publishes that wait for uncached ones.
#[derive(Debug, Default)]
pub(in crate::stream) struct Counters {
    running: SortedMap<Bytes, Running>,
    /// Sums read from the store for waiting publishes. `None` while the read is in progress.
    read: SortedMap<Bytes, (Sequence, Option<Result<Sum, ApiError>>)>,
    reads: SortedMap<LoadId, (Bytes, Sequence)>,
    waiting: VecDeque<Waiting>,
    /// Bytes of the waiting publishes.
    bytes: u64,
}

/// A publish that waits for sums, or for room.
#[derive(Clone, Debug)]
pub(in crate::stream) enum Waiting {
    Message(RequestId, Published),
    Batch(RequestId, Vec<Published>),
}

impl Waiting {
    pub(super) const fn request(&self) -> RequestId {
        match self {
            Self::Message(request, _) | Self::Batch(request, _) => *request,
        }
    }

    /// The tracing that the publisher requested. Only a client's single message can be traced.
    pub(super) fn trace(&self) -> Trace {
        match self {
            Self::Message(_, Published { header, origin, .. }) if origin.is_client() => {
                Trace::of(header)
            }
            Self::Message(..) | Self::Batch(..) => Trace::None,
        }
    }

    pub(super) fn messages(&self) -> &[Published] {
        match self {
            Self::Message(_, message) => core::slice::from_ref(message),
            Self::Batch(_, messages) => messages.as_slice(),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.messages().iter().map(Published::bytes).sum()
    }

    /// The subjects that its messages are stored under.
    pub(super) fn subjects(
        &self,
        transform: Option<&SubjectTransform>,
    ) -> impl Iterator<Item = Bytes> {
        self.messages().iter().filter_map(move |message| match transform {
            None => Some(message.subject.clone()),
            // A counter's transform is never random, and a subject that is too long is rejected
            // later.
            Some(transform) => {
                transform.stored(&message.subject, Sequence::ZERO).ok().map(Bytes::from)
            }
        })
    }
}

impl Counters {
    /// The number of waiting publishes.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// The waiting publishes, to be failed when the leadership ends.
    pub(super) fn into_waiting(self) -> impl Iterator<Item = Waiting> {
        self.waiting.into_iter()
    }

    /// The last sum of a subject, if it is known.
    fn sum(&self, index: &StreamIndex, subject: &Bytes) -> Option<Result<Sum, ApiError>> {
        let last = index.last_of(subject);
        if let Some(running) = self.running.get(subject)
            && (running.in_flight > 0 || Some(running.at) == last)
        {
            return Some(Ok(running.sum.clone()));
        }
        let Some(last) = last else { return Some(Ok(Sum::zero())) };
        let (_, read) = self.read.get(subject).filter(|(at, _)| *at == last)?;
        read.clone()
    }

    /// Records the sum read from a subject's last message. `parse` returns `None` if that message
    /// was deleted. The result is ignored if another message has become the last.
    fn was_read(
        &mut self,
        load: LoadId,
        parse: impl FnOnce(Sequence) -> Option<Result<Sum, ApiError>>,
    ) {
        let Some((subject, wanted)) = self.reads.remove(&load) else { return };
        let Some(read) = self.read.get_mut(&subject).filter(|read| **read == (wanted, None)) else {
            return;
        };
        read.1 = parse(wanted);
        if read.1.is_none() {
            self.read.remove(&subject);
        }
    }

    /// Records that a message with this sum was proposed.
    pub(super) fn proposed(&mut self, subject: &[u8], sum: Sum) {
        if let Some(running) = self.running.get_mut(subject) {
            (running.sum, running.in_flight) = (sum, running.in_flight + 1);
            return;
        }
        // Copied, as a slice would keep the whole request in memory.
        let subject = Bytes::copy_from_slice(subject);
        self.running.insert(subject, Running { sum, in_flight: 1, at: Sequence::ZERO });
    }

    /// Records that a message of this leadership was stored.
    pub(super) fn applied(&mut self, subject: &[u8], sequence: Sequence) {
        let full = self.running.len() > MAX_CACHED_SUMS;
        let Some(running) = self.running.get_mut(subject) else { return };
        running.in_flight = running.in_flight.saturating_sub(1);
        running.at = sequence;
        if full && running.in_flight == 0 {
            self.running.remove(subject);
        }
    }

    /// Records that a message of this leadership was not stored. Messages in flight already include
    /// its increment. Once none is left, publishes continue from the stored sum.
    pub(super) fn rejected(&mut self, subject: &[u8]) {
        let Some(running) = self.running.get_mut(subject) else { return };
        running.in_flight = running.in_flight.saturating_sub(1);
        if running.in_flight == 0 {
            self.running.remove(subject);
        }
    }

    /// Starts to read the unknown sums that a publish needs. Returns whether it must wait.
    pub(super) fn fetch(
        &mut self,
        context: &mut Context<'_>,
        Contents { index, store, .. }: &mut Contents,
        transform: Option<&SubjectTransform>,
        waiting: &Waiting,
    ) -> bool {
        let mut missing = false;
        for subject in waiting.subjects(transform) {
            if self.sum(index, &subject).is_some() {
                continue;
            }
            missing = true;
            let Some(last) = index.last_of(&subject) else { continue };
            if self.read.get(&subject).is_none_or(|(at, _)| *at != last) {
                let load = store.read(context.out, (last, last), 1, context.limits.load);
                // Copied, as a slice would keep the whole request in memory.
                let subject = Bytes::copy_from_slice(&subject);
                self.read.insert(subject.clone(), (last, None));
                self.reads.insert(load, (subject, last));
            }
        }
        missing
    }

    /// Whether a publish fits into the queue.
    pub(super) fn has_room(&self, context: &Context<'_>, waiting: &Waiting) -> bool {
        let capacity = context.limits.proposals_waiting.get().saturating_sub(self.bytes);
        waiting.bytes() <= capacity || self.waiting.is_empty()
    }

    /// Queues a publish if a sum is `missing` or others are already waiting. Otherwise returns it.
    pub(super) fn enqueue(&mut self, waiting: Waiting, missing: bool) -> Option<Waiting> {
        if !missing && self.waiting.is_empty() {
            return Some(waiting);
        }
        self.bytes += waiting.bytes();
        self.waiting.push_back(waiting);
        None
    }

    /// Takes the first waiting publish, if its sums are known.
    pub(super) fn next_waiting(
        &mut self,
        context: &mut Context<'_>,
        contents: &mut Contents,
        transform: Option<&SubjectTransform>,
    ) -> Option<Waiting> {
        let first = self.waiting.pop_front()?;
        if self.fetch(context, contents, transform, &first) {
            self.waiting.push_front(first);
            return None;
        }
        self.bytes -= first.bytes();
        Some(first)
    }

    /// Drops a sum that was read for a publish, whatever its outcome. The running sum takes over,
    /// and the next publish retries a failed read.
    pub(super) fn forget(&mut self, subject: &[u8]) {
        self.read.remove(subject);
    }

    /// Records a counter's sum, if `load` is the read of its last message.
    pub(super) fn handle_read(
        &mut self,
        context: &Context<'_>,
        load: LoadId,
        messages: &[StoredMessage],
    ) {
        self.was_read(load, |wanted| {
            // If the message was deleted, the next lookup finds another last message.
            let found = messages.iter().find(|found| found.sequence == wanted)?;
            let mut unpacked = Vec::new();
            let message = StreamMessageView::decode(&found.record, &mut unpacked, context.limits);
            let message = message.map_err(|_| ApiError::MESSAGE_COUNTER_BROKEN);
            Some(message.and_then(|message| Sum::of(&message)))
        });
    }

    /// Fails the publishes that wait for `load`, if it is the read of a counter's last message.
    pub(super) fn handle_read_failed(&mut self, load: LoadId) {
        self.was_read(load, |_| Some(Err(ApiError::MESSAGE_COUNTER_BROKEN)));
    }
}

impl Checks<'_> {
    /// Parses the increment header, and runs the checks on it that need only the configuration.
    pub(super) fn check_increment(
        &self,
        fields: &Fields<'_>,
        payload: &[u8],
        sourced: bool,
    ) -> Result<Option<BigInt>, ApiError> {
        let Some(text) = fields.increment else { return Ok(None) };
        let increment = number(text).ok_or(ApiError::MESSAGE_INCR_INVALID)?;
        if sourced {
            // The source stream has already validated it.
            return Ok(Some(increment));
        }
        if !self.config.allow_msg_counter {
            return Err(ApiError::MESSAGE_INCR_DISABLED);
        }
        if !payload.is_empty() {
            return Err(ApiError::MESSAGE_INCR_PAYLOAD);
        }
        let beside = [
            fields.rollup,
            // Only sourced messages may carry the sums of source streams.
            fields.counter_sources,
            fields.expected_stream,
            fields.expected_last_message_id,
            fields.expected_last_subject,
            fields.expected_last_sequence,
            fields.expected_last_subject_sequence,
        ];
        match beside.iter().any(Option::is_some) {
            true => Err(ApiError::MESSAGE_INCR_INVALID),
            false => Ok(Some(increment)),
        }
    }

    /// Adds an increment to the last sum. Returns the message's header, payload and new sum.
    pub(super) fn count(
        &self,
        context: &Context<'_>,
        staged: &Staged,
        subject: &Bytes,
        (header, payload): (&Bytes, &Bytes),
        increment: BigInt,
    ) -> Result<(Bytes, Bytes, Sum), ApiError> {
        let known = match staged.sums.get(subject) {
            Some(sum) => Some(Ok(sum.clone())),
            None => self.leadership.counters.sum(&self.contents.index, subject),
        };
        // The sum is known here, because a publish waits until it is.
        let Sum { total, sources } = known.unwrap_or(Err(ApiError::MESSAGE_COUNTER_BROKEN))?;
        let merged = merge_source(&sources, subject, (header, payload))?;
        let (sources, header, increment) = match merged {
            Some((sources, counted)) => {
                let text = format!("{counted}");
                let header = header_edit::set(header, header::INCREMENT, text.as_bytes());
                (sources, header, counted)
            }
            None => (sources, header.clone(), increment),
        };
        let total = total + increment;
        let payload = Bytes::from(format!("{{\"val\":\"{total}\"}}"));
        let header = match sources.is_empty() {
            true => header,
            false => header_edit::set(&header, header::COUNTER_SOURCES, &sources),
        };
        self.check_size(context, header.len() as u64 + payload.len() as u64)?;
        Ok((header, payload, Sum { total, sources }))
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn numbers_have_any_length_and_nothing_but_digits() {
        let long = "9".repeat(100);
        let negative = format!("-{long}");
        for text in ["0", "-1", "12", &long, &negative] {
            assert_eq!(
                number(text.as_bytes()).map(|found| found.to_string()).as_deref(),
                Some(text)
            );
        }
        assert_eq!(number(b"+7"), Some(BigInt::from(7)));
        for text in ["", "+", "-", "1_000", "1.5", " 1", "0x1", "+-1"] {
            assert_eq!(number(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn sums_in_flight_are_kept_however_many_there_are() {
        let mut counters = Counters::default();
        let subject = |number: usize| Bytes::from(number.to_string());
        for number in 0..=MAX_CACHED_SUMS {
            counters.proposed(&subject(number), Sum::zero());
        }
        counters.proposed(&subject(0), Sum::zero());
        counters.applied(&subject(0), Sequence::new(1));
        assert!(counters.running.contains_key(&subject(0)), "another is in flight");
        counters.applied(&subject(0), Sequence::new(2));
        assert!(!counters.running.contains_key(&subject(0)), "the store can say it");
    }

    #[test]
    fn a_last_message_that_is_no_sum_is_broken() {
        let message = |payload: &'static str, header: &'static str| StreamMessageView {
            payload: payload.as_bytes(),
            header: header.as_bytes(),
            ..StreamMessageView::default()
        };
        for (payload, header) in [
            ("", ""),
            ("7", ""),
            (r#"["7"]"#, ""),
            (r#"{"val":7}"#, ""),
            (r#"{"val":"x"}"#, ""),
            (r#"{"val":"7"}"#, "NATS/1.0\r\nNats-Counter-Sources: x\r\n\r\n"),
        ] {
            let found = Sum::of(&message(payload, header));
            assert_eq!(found, Err(ApiError::MESSAGE_COUNTER_BROKEN), "{payload} {header}");
        }
        assert_eq!(Sum::of(&message("{}", "")), Ok(Sum::zero()));
        assert_eq!(value_of(br#"{"val":"-3"}"#), "-3");
        assert_eq!(value_of(b"x"), "");
    }
}
