//! The effect of each step on a consumer's state.
//!
//! Upstream: `UpdateDelivered`, `UpdateAcks`, `UpdateStarting`, `Reset` and `Update` of
//! `consumerFileStore` in `server/filestore.go`.

use crate::ids::Sequence;
use crate::wire::{AckPolicy, ConsumerConfig, ConsumerOp, ConsumerState, Pending, SequencePair};

/// The state of a consumer without a stream has space for at least this many messages that have
/// exhausted their deliveries, and forgets further ones. Not configurable: all replicas must forget
/// the same messages. A stream decides removals by this state, so its consumers keep every such
/// message for as long as the stream does.
const MAX_EXHAUSTED_DELIVERIES: usize = 10_000;

/// The parts of a consumer's configuration that affect its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// The acknowledgement policy.
    pub acks: AckPolicy,
    /// Maximum deliveries per message; `None` means unlimited.
    pub max_deliver: Option<u64>,
}

impl Rules {
    /// Extracts the rules from a configuration.
    pub fn of(config: &ConsumerConfig) -> Self {
        let max = u64::try_from(config.max_deliver).ok().filter(|max| *max > 0);
        // A flow control response also acknowledges all earlier messages.
        let acks = match config.ack_policy {
            AckPolicy::FlowControl => AckPolicy::All,
            acks => acks,
        };
        Self { acks, max_deliver: max }
    }

    /// The rules under which an ack concerns only its own message.
    pub(super) fn without_cumulative_acks(self) -> Self {
        let acks = if self.acks == AckPolicy::All { AckPolicy::Explicit } else { self.acks };
        Self { acks, ..self }
    }
}

/// A step or state that is impossible under a consumer's rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StepError {
    /// A message is redelivered although the policy requires no acknowledgements.
    #[error("message {0} is redelivered although the ack policy is none")]
    Again(Sequence),
    /// An ack floor exceeds the last delivery.
    #[error("ack floor {floor} exceeds the last delivered sequence {delivered}")]
    Floor {
        /// The ack floor.
        floor: Sequence,
        /// The last delivery.
        delivered: Sequence,
    },
    /// A pending message is already acknowledged, or was never delivered.
    #[error("pending message {0} is not between the ack floor and the last delivery")]
    Pending(Sequence),
}

/// Applies a step. Replaying a step changes nothing.
///
/// O(log n) in the pending messages. A cumulative acknowledgement or a reset is also linear in the
/// messages that it releases.
///
/// # Errors
/// [`StepError`]. The state is unchanged on error.
pub(super) fn apply(
    state: &mut ConsumerState,
    rules: &Rules,
    step: &ConsumerOp,
    keeps_exhausted: bool,
) -> Result<(), StepError> {
    match step {
        ConsumerOp::Delivered { consumer, stream, count, timestamp } => {
            let at = SequencePair { consumer: *consumer, stream: *stream };
            delivered(state, rules, at, *count, *timestamp)?;
            if *count > 1 && !keeps_exhausted {
                limit_exhausted(state, *stream);
            }
        }
        ConsumerOp::Acks { consumer, stream } => {
            let floor = state.ack_floor;
            acknowledged(state, rules, SequencePair { consumer: *consumer, stream: *stream });
            if state.ack_floor != floor && (!keeps_exhausted || rules.acks == AckPolicy::All) {
                forget_below_floor(state);
            }
        }
        ConsumerOp::Skip { stream } => skipped(state, rules, stream.previous()),
        ConsumerOp::ResetSequence { stream, .. } => {
            let at = SequencePair { stream: stream.previous(), consumer: Sequence::ZERO };
            *state = ConsumerState { delivered: at, ack_floor: at, ..ConsumerState::default() };
        }
        // Inboxes are not part of the state.
        ConsumerOp::AddPendingRequest { .. } | ConsumerOp::RemovePendingRequest { .. } => {}
        // `extensions::apply` has handled these.
        ConsumerOp::Defer { .. } | ConsumerOp::DeadLetter { .. } => {}
        // They change only the letters.
        ConsumerOp::ParkLetter { .. } | ConsumerOp::DropLetter { .. } => {}
        // They change only the reservations and the kept keys.
        ConsumerOp::Reserve { .. } | ConsumerOp::Unreserve { .. } | ConsumerOp::KeepKey { .. } => {}
        // It changes only the trail.
        ConsumerOp::Passed { .. } => {}
        // Already rejected after decoding, or turned into an ack.
        ConsumerOp::Unknown { .. } | ConsumerOp::Removed { .. } => {}
    }
    Ok(())
}

fn delivered(
    state: &mut ConsumerState,
    rules: &Rules,
    at: SequencePair,
    count: u64,
    timestamp: i64,
) -> Result<(), StepError> {
    if rules.acks == AckPolicy::None && count != 1 {
        return Err(StepError::Again(at.stream));
    }
    // Each delivery has its own consumer sequence. The leader reuses that of the first delivery to
    // mark a message as exhausted, so replicas need not consult `max_deliver`, which may have
    // changed since. With cumulative acknowledgements the floor may already have passed that
    // sequence.
    let first = state.pending.get(&at.stream).map(|waiting| waiting.sequence);
    let exhausted = count > 1 && first == Some(at.consumer);
    if at.consumer <= state.ack_floor.consumer && !exhausted {
        return Ok(());
    }
    let new = at.stream > state.delivered.stream;
    state.delivered.consumer = state.delivered.consumer.max(at.consumer);
    state.delivered.stream = state.delivered.stream.max(at.stream);
    if rules.acks == AckPolicy::None {
        state.ack_floor = state.delivered;
        return Ok(());
    }
    if new {
        state.pending.insert(at.stream, Pending { sequence: at.consumer, timestamp });
    } else if let Some(pending) = state.pending.get_mut(&at.stream) {
        // Keep the first delivery's consumer sequence: the ack floor advances by it.
        pending.timestamp = timestamp;
    }
    if count > 1 {
        if exhausted {
            state.pending.remove(&at.stream);
        }
        let again = state.redelivered.entry(at.stream).or_default();
        *again = (*again).max(count - 1);
    }
    Ok(())
}

/// Forgets a message that is no longer pending, if the limit on exhausted messages is exceeded.
fn limit_exhausted(state: &mut ConsumerState, stream: Sequence) {
    let max = state.pending.len() + MAX_EXHAUSTED_DELIVERIES;
    if state.redelivered.len() > max && !state.pending.contains_key(&stream) {
        state.redelivered.remove(&stream);
    }
}

fn acknowledged(state: &mut ConsumerState, rules: &Rules, at: SequencePair) {
    if rules.acks == AckPolicy::None || at.consumer <= state.ack_floor.consumer {
        return;
    }
    let Some(first) = state.pending.get(&at.stream).map(|pending| pending.sequence) else {
        state.redelivered.remove(&at.stream);
        return;
    };
    if rules.acks == AckPolicy::All {
        // The floor never exceeds the last delivery, whatever sequence a client sends.
        let consumer = at.consumer.min(state.delivered.consumer);
        state.pending = state.pending.split_off(&at.stream.next());
        state.ack_floor = SequencePair { consumer, stream: at.stream };
        return;
    }
    state.pending.remove(&at.stream);
    state.redelivered.remove(&at.stream);
    let consumer = if first > Sequence::ZERO { at.consumer.min(first) } else { at.consumer };
    if state.pending.is_empty() {
        state.ack_floor = state.delivered;
    } else if consumer == state.ack_floor.consumer.next() {
        let mut floor = SequencePair { consumer, stream: at.stream };
        // Everything before the next pending message is acknowledged.
        let next = state.pending.range(at.stream.next()..).next();
        if let Some((stream, waiting)) = next.filter(|_| state.delivered.consumer > consumer)
            && waiting.sequence > Sequence::ZERO
        {
            let before = waiting.sequence.previous();
            floor = SequencePair { consumer: before, stream: stream.previous() };
        }
        state.ack_floor = floor;
    }
}

/// Drops the redelivery counts at or below the ack floor. nats-server drops them at startup, in
/// `checkRedelivered`.
fn forget_below_floor(state: &mut ConsumerState) {
    let floor = state.ack_floor;
    while state.redelivered.first_key_value().is_some_and(|(first, _)| *first <= floor.stream) {
        state.redelivered.pop_first();
    }
}

fn skipped(state: &mut ConsumerState, rules: &Rules, last: Sequence) {
    if last > state.delivered.stream {
        state.delivered.stream = last;
        if rules.acks == AckPolicy::None {
            state.ack_floor.stream = last;
        }
    }
}

/// Checks that a state is possible for a consumer.
///
/// # Errors
/// [`StepError`] names the violation.
pub(super) fn check(state: &ConsumerState) -> Result<(), StepError> {
    let (floor, delivered) = (state.ack_floor, state.delivered);
    for (floor, delivered) in
        [(floor.consumer, delivered.consumer), (floor.stream, delivered.stream)]
    {
        if floor > delivered {
            return Err(StepError::Floor { floor, delivered });
        }
    }
    let outside = |stream: &&Sequence| **stream <= floor.stream || **stream > delivered.stream;
    match state.pending.keys().find(outside) {
        Some(stream) => Err(StepError::Pending(*stream)),
        None => Ok(()),
    }
}
