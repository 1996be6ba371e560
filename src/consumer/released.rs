//! The messages that a consumer no longer needs, for work-queue and interest retention.
//!
//! The consumer's state cannot show whether a message was acknowledged or merely passed, for
//! example before a change of filters. So each replica of a work queue's consumer lists the
//! acknowledged messages until the stream's store has synced their removal, and its snapshots carry
//! the list.

use alloc::vec::Vec;

use bytes::Bytes;

use super::Consumer;
use crate::ids::{Sequence, StoreId};
use crate::internal::sorted::SortedSet;
use crate::wire::{
    AckPolicy, ConsumerOp, ConsumerState, DeliverPolicy, Fault, RetentionPolicy, WireError,
};

/// The first byte of a snapshot that lists acknowledged messages before the state.
const WITH_ACKED: u8 = 251;

/// The effects of committed steps that the stream has yet to act on.
#[derive(Debug, Default)]
pub(crate) struct Released {
    /// The stream's policy. With limits retention, nothing is recorded.
    retention: RetentionPolicy,
    /// Whether the consumer has a stream, whose removals bound the exhausted messages.
    has_stream: bool,
    /// Acknowledged messages.
    pub(crate) acked: SortedSet<Sequence>,
    /// In a work queue, the acknowledged messages that the stream has removed, each with the change
    /// that its store has yet to sync.
    pub(crate) removed: Vec<(StoreId, Sequence)>,
    /// With interest retention, an inclusive range that covers the messages that were passed
    /// without an acknowledgement.
    pub(crate) passed: Option<(Sequence, Sequence)>,
}

impl Released {
    pub(crate) fn is_of_work_queue(&self) -> bool {
        self.retention == RetentionPolicy::WorkQueue
    }

    fn pass(&mut self, first: Sequence, last: Sequence) {
        if self.retention == RetentionPolicy::Interest && first <= last {
            let (from, to) = self.passed.unwrap_or((first, last));
            self.passed = Some((from.min(first), to.max(last)));
        }
    }

    /// Whether a message that has exhausted its deliveries is remembered after the ack floor has
    /// passed it. The stream keeps such a message until it is acknowledged. That includes limits
    /// retention, which an update can change to interest.
    pub(super) const fn keeps_exhausted(&self) -> bool {
        self.has_stream
    }

    /// Records an installed snapshot, with the list that [`split_snapshot`] returned.
    pub(super) fn installed(&mut self, acked: Vec<Sequence>, state: &ConsumerState) {
        // The snapshot may have replaced the step with which the consumer went back.
        self.acked.retain(|sequence| !is_needed(state, *sequence));
        self.acked.extend(acked);
        self.pass(Sequence::ZERO, state.delivered.stream);
    }

    /// Completes a snapshot: in a work queue, puts the distances between the acknowledged messages
    /// before the encoded state.
    pub(super) fn prepend_to(&self, state: Bytes) -> Bytes {
        if !self.is_of_work_queue() || self.acked.is_empty() && self.removed.is_empty() {
            return state;
        }
        let removed = self.removed.iter().map(|(_, sequence)| sequence);
        let acked: SortedSet<_> = removed.chain(&self.acked).collect();
        let mut previous = Sequence::ZERO;
        let distance = |next: &Sequence| next.since(core::mem::replace(&mut previous, *next));
        let list = (WITH_ACKED, acked.into_iter().map(distance).collect::<Vec<u64>>());
        let list = postcard::to_vec(&list).expect("numbers can be encoded");
        [&list[..], &state[..]].concat().into()
    }
}

/// Splits a snapshot into the acknowledged messages that a work queue may have to remove, and the
/// encoded [`ConsumerState`](crate::wire::ConsumerState). The state is a suffix of `data`.
///
/// # Errors
/// The list of messages is malformed.
pub fn split_snapshot(data: &Bytes) -> Result<(Vec<Sequence>, Bytes), WireError> {
    let data = &super::Extensions::split(data)?.1;
    let Some(list) = data.strip_prefix(&[WITH_ACKED]) else {
        return Ok((Vec::new(), data.clone()));
    };
    let (distances, state) = postcard::take_from_bytes::<Vec<u64>>(list).map_err(|_| {
        let fault = Fault::Text("a list of varints");
        WireError { format: "consumer_state", field: "acknowledged", offset: 1, fault }
    })?;
    let mut last = Sequence::ZERO;
    let acked = distances.into_iter().map(|distance| {
        last = last.plus(distance);
        last
    });
    Ok((acked.collect(), data.slice_ref(state)))
}

fn is_needed(state: &ConsumerState, sequence: Sequence) -> bool {
    sequence > state.delivered.stream
        || state.pending.contains_key(&sequence)
        || state.redelivered.contains_key(&sequence)
}

impl Consumer {
    /// Sets the retention policy of the consumer's stream.
    pub(crate) fn set_retention(&mut self, retention: RetentionPolicy) {
        if self.released.retention != retention {
            self.released = Released { retention, ..Released::default() };
        }
        self.released.has_stream = true;
    }

    /// Whether the stream must keep a message that matches the consumer's filters. A message that
    /// has exhausted its deliveries is still needed. Upstream: `needAck`.
    pub(crate) fn needs(&self, sequence: Sequence) -> bool {
        is_needed(&self.state, sequence)
    }

    /// Whether a message is a dead letter, or may become one without another first delivery.
    pub(crate) fn awaits_outcome(&self, sequence: Sequence) -> bool {
        self.state.pending.contains_key(&sequence) || self.extensions.has_letter(sequence)
    }

    /// Records the messages that a committed step releases. Call it before the step is applied.
    pub(super) fn note_released(&mut self, step: &ConsumerOp, acks: AckPolicy) {
        let (state, released) = (&self.state, &mut self.released);
        let next = state.delivered.stream.next();
        match *step {
            _ if released.retention == RetentionPolicy::Limits => {}
            ConsumerOp::Acks { consumer, stream } if consumer > state.ack_floor.consumer => {
                let cumulative = acks == AckPolicy::All && state.pending.contains_key(&stream);
                let range = if cumulative { Sequence::ZERO } else { stream }..=stream;
                let pending = state.pending.range(range.clone()).map(|(sequence, _)| *sequence);
                let again = state.redelivered.range(range).map(|(sequence, _)| *sequence);
                released.acked.extend(pending.chain(again));
            }
            ConsumerOp::Delivered { stream, .. }
                if acks == AckPolicy::None
                    || self.config.deliver_policy == DeliverPolicy::LastPerSubject =>
            {
                released.pass(next, stream);
            }
            ConsumerOp::Defer { stream }
                if self.config.deliver_policy == DeliverPolicy::LastPerSubject =>
            {
                released.pass(next, stream);
            }
            ConsumerOp::Passed { stream, .. } if stream < self.extensions.trail.end() => {
                // The later sequences belong to other messages now.
                released.acked.retain(|sequence| *sequence <= stream);
                released.removed.retain(|(_, sequence)| *sequence <= stream);
            }
            ConsumerOp::Skip { stream } => released.pass(next, stream.previous()),
            ConsumerOp::ResetSequence { stream, .. } => {
                released.pass(Sequence::ZERO, stream.previous());
            }
            _ => {}
        }
    }
}
