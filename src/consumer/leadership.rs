//! The decisions of a consumer's leader, and its proposals in flight.
//!
//! Upstream: the parts of `updateDelivered`, `processAckMsg`, `updateSkipped` and
//! `resetStartingSeq` in `server/consumer.go` that decide what to propose.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

use super::{Consumer, extensions};
use crate::event::ConsumerAction;
use crate::ids::{RequestId, Sequence};
use crate::limits::Limits;
use crate::time::Time;
use crate::wire::{AckPolicy, ApiError, ConsumerOp, ConsumerState, DeliverPolicy, SequencePair};

/// The leader's proposals in flight.
#[derive(Debug)]
pub(super) struct Leadership {
    /// The state as it will be once all proposals are committed.
    projected: ConsumerState,
    /// Whether that state has reordered deliveries.
    reordered: bool,
    /// The messages that have stopped being pending or deferred, while a dispatcher asks for them.
    settled: Option<Vec<Sequence>>,
    /// The number of steps proposed in this leadership.
    proposed: u64,
    /// The number of those steps that are committed and applied.
    committed: u64,
    /// The requests that wait for a step, each with the step's number.
    waiting: VecDeque<(u64, Decided)>,
}

/// A proposed step, and the request to respond to when it is committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decided {
    /// The waiting request.
    pub request: RequestId,
    /// The proposed step.
    pub step: ConsumerOp,
}

impl Leadership {
    pub(super) fn applied(&mut self) -> Option<Decided> {
        self.committed += 1;
        let decided = self.waiting.pop_front_if(|(step, _)| *step <= self.committed);
        decided.map(|(_, decided)| decided)
    }
}

impl Consumer {
    /// Called when this node is the leader and has applied every record of earlier terms.
    pub fn leadership_gained(&mut self) {
        let projected = self.state.clone();
        let waiting = VecDeque::new();
        let (reordered, settled) = (self.extensions.reordered, None);
        self.leadership =
            Some(Leadership { projected, reordered, settled, proposed: 0, committed: 0, waiting });
    }

    /// Called when this node loses leadership. Returns the waiting requests, whose clients must be
    /// notified that the outcome is unknown.
    pub fn leadership_lost(&mut self) -> impl Iterator<Item = RequestId> + use<> {
        (self.live, self.backlog) = Default::default();
        let waiting = self.leadership.take().map(|leadership| leadership.waiting);
        waiting.into_iter().flatten().map(|(_, decided)| decided.request)
    }

    /// The state as it will be once all proposals are committed.
    pub(crate) fn projected(&self) -> &ConsumerState {
        self.leadership.as_ref().map_or(&self.state, |leadership| &leadership.projected)
    }

    /// Frees the unused capacity of its queues.
    pub(crate) fn release_memory(&mut self) {
        if let Some(leadership) = &mut self.leadership {
            leadership.waiting.shrink_to_fit();
            leadership.settled.iter_mut().for_each(Vec::shrink_to_fit);
        }
    }

    /// The number of steps proposed in this leadership.
    pub(crate) fn steps_proposed(&self) -> u64 {
        self.leadership.as_ref().map_or(0, |leadership| leadership.proposed)
    }

    /// The number of this leadership's steps that are committed and applied.
    pub(crate) fn steps_committed(&self) -> u64 {
        self.leadership.as_ref().map_or(0, |leadership| leadership.committed)
    }

    /// The number of steps that are proposed and not yet committed.
    pub(crate) fn steps_in_flight(&self) -> usize {
        let steps = self.steps_proposed().saturating_sub(self.steps_committed());
        usize::try_from(steps).unwrap_or(usize::MAX)
    }

    /// The number of messages that may await acknowledgement.
    pub(crate) fn max_ack_pending(&self, limits: &Limits) -> usize {
        let max = usize::try_from(self.config.max_ack_pending).ok().filter(|max| *max > 0);
        max.unwrap_or(usize::MAX).min(limits.consumer_pending)
    }

    /// Returns the step to propose for a request; `None` if it does not apply to this consumer.
    ///
    /// A step that changes nothing is still proposed. A deposed leader that has not noticed may be
    /// unaware of a delivery, so only a quorum can confirm the outcome.
    ///
    /// # Errors
    /// The reason for the rejection, as nats-server's error where one exists.
    pub fn decide(
        &self,
        now: Time,
        action: &ConsumerAction,
        limits: &Limits,
    ) -> Result<Option<ConsumerOp>, ApiError> {
        let leadership = self.leadership.as_ref().ok_or(ApiError::CLUSTER_NOT_LEADER)?;
        if self.steps_in_flight() >= limits.consumer_steps {
            return Err(ApiError::INSUFFICIENT_RESOURCES);
        }
        let projected = &leadership.projected;
        let step = match *action {
            ConsumerAction::Deliver { sequence } => {
                self.deliver(now, projected, sequence, limits)?
            }
            ConsumerAction::Acknowledge { .. } if self.rules.acks == AckPolicy::None => {
                return Ok(None);
            }
            ConsumerAction::Acknowledge { sequence, delivery } => {
                let step = self.acknowledge(projected, sequence, delivery);
                let nothing = ConsumerOp::Acks { consumer: Sequence::ZERO, stream: sequence };
                step.unwrap_or(nothing)
            }
            ConsumerAction::Skip { sequence } => ConsumerOp::Skip { stream: sequence },
            ConsumerAction::Reset { sequence } => self.reset(projected, sequence)?,
        };
        check_sequence(&step)?;
        Ok(Some(step))
    }

    fn deliver(
        &self,
        now: Time,
        projected: &ConsumerState,
        stream: Sequence,
        limits: &Limits,
    ) -> Result<ConsumerOp, ApiError> {
        if self.paused_until(now).is_some() {
            return Err(ApiError::CLUSTER_NOT_AVAIL);
        }
        if stream == Sequence::ZERO {
            return Err(ApiError::BAD_REQUEST);
        }
        let mut at = (projected.delivered.consumer.next(), now.as_timestamp());
        let count = if stream > projected.delivered.stream {
            let max = self.max_ack_pending(limits);
            if self.rules.acks != AckPolicy::None && projected.pending.len() >= max {
                return Err(ApiError::INSUFFICIENT_RESOURCES);
            }
            1
        } else {
            // Redeliver only a pending message. Count the first delivery, earlier redeliveries and
            // this one.
            let waiting = projected.pending.get(&stream).ok_or(ApiError::BAD_REQUEST)?;
            let count =
                projected.redelivered.get(&stream).map_or(2, |again| again.saturating_add(2));
            if self.exceeds(count) {
                // Not a delivery: reusing the first sequence marks the deliveries as exhausted.
                at = (waiting.sequence, waiting.timestamp);
            }
            count
        };
        let (consumer, timestamp) = at;
        Ok(ConsumerOp::Delivered { consumer, stream, count, timestamp })
    }

    /// Whether delivery number `count` of a message exceeds `max_deliver`.
    pub fn exceeds(&self, count: u64) -> bool {
        self.rules.max_deliver.is_some_and(|max| count > max)
    }

    /// The step for an acknowledgement; `None` if it changes nothing, as for a message that is
    /// neither pending nor exhausted.
    fn acknowledge(
        &self,
        projected: &ConsumerState,
        stream: Sequence,
        delivery: Sequence,
    ) -> Option<ConsumerOp> {
        let waiting = projected.pending.get(&stream);
        let consumer = match (self.rules.acks, waiting) {
            (AckPolicy::None, _) => return None,
            (AckPolicy::Explicit, Some(waiting)) => waiting.sequence,
            (_, None) if !projected.redelivered.contains_key(&stream) => return None,
            // The client supplies the consumer sequence; cap it at the last delivery.
            _ => delivery.min(projected.delivered.consumer),
        };
        (consumer > projected.ack_floor.consumer).then_some(ConsumerOp::Acks { consumer, stream })
    }

    fn reset(&self, projected: &ConsumerState, stream: Sequence) -> Result<ConsumerOp, ApiError> {
        let refused = |why: &str| ApiError::CONSUMER_INVALID_RESET.with(&[("err", &why)]);
        let stream = match self.config.deliver_policy {
            _ if stream == Sequence::ZERO => self.floor(projected),
            DeliverPolicy::All => stream,
            DeliverPolicy::ByStartSequence if stream.get() < self.config.opt_start_seq => {
                return Err(refused("below start seq"));
            }
            DeliverPolicy::ByStartSequence => stream,
            // Includes a start time, whose stream sequence is not known here.
            _ => return Err(refused("not allowed")),
        };
        Ok(ConsumerOp::ResetSequence { stream, reply: Bytes::new() })
    }

    /// The stream sequence at which a consumer resumes after a reset to its ack floor.
    /// nats-server's floor starts just before the consumer's first message; here it is zero until
    /// the first acknowledgement.
    fn floor(&self, projected: &ConsumerState) -> Sequence {
        if projected.ack_floor != SequencePair::default() {
            return projected.ack_floor.stream.next();
        }
        // Exhausted messages are no longer pending, but were not acknowledged either.
        let first =
            projected.pending.keys().next().into_iter().chain(projected.redelivered.keys().next());
        let first = first.min().copied().unwrap_or(projected.delivered.stream.next());
        first.max(Sequence::new(self.config.opt_start_seq))
    }

    /// Records that a step was proposed.
    pub fn proposed(&mut self, request: RequestId, step: ConsumerOp) {
        self.project(&step);
        if let Some(leadership) = &mut self.leadership {
            leadership.waiting.push_back((leadership.proposed, Decided { request, step }));
        }
    }

    /// Records that a step was proposed for which no request waits.
    pub(crate) fn project(&mut self, step: &ConsumerOp) {
        let Some(leadership) = &mut self.leadership else { return };
        // Cannot fail: the step was decided on this same state.
        let keeps_exhausted = self.released.keeps_exhausted();
        let state = (&mut leadership.projected, &mut leadership.reordered);
        let _ = extensions::apply(state, &self.rules, step, keeps_exhausted);
        leadership.proposed += 1;
        if let Some(settled) = &mut leadership.settled
            && let ConsumerOp::Acks { stream, .. }
            | ConsumerOp::Delivered { stream, .. }
            | ConsumerOp::DeadLetter { stream, .. } = *step
            && !leadership.projected.pending.contains_key(&stream)
            && !leadership.projected.is_deferred(stream)
        {
            settled.push(stream);
        }
    }

    /// Returns the messages that steps have settled since the last call, and records further ones.
    pub(crate) fn take_settled(&mut self) -> Vec<Sequence> {
        self.leadership.as_mut().and_then(|it| it.settled.replace(Vec::new())).unwrap_or_default()
    }

    /// Ends the recording that [`take_settled`](Self::take_settled) began.
    pub(crate) fn ignore_settled(&mut self) {
        self.leadership.iter_mut().for_each(|leadership| leadership.settled = None);
    }

    /// Whether the consumer orders its messages by key, or has done so.
    pub(crate) fn has_keys(&self) -> bool {
        let reordered = self.leadership.as_ref().is_some_and(|leadership| leadership.reordered);
        reordered || self.config.key_order().is_some()
    }
}

/// Rejects stream sequences above `i64::MAX`, which would make the consumer's snapshots unreadable.
const fn check_sequence(step: &ConsumerOp) -> Result<(), ApiError> {
    match step {
        ConsumerOp::Delivered { stream, .. }
        | ConsumerOp::Skip { stream }
        | ConsumerOp::ResetSequence { stream, .. }
            if stream.get() > i64::MAX.unsigned_abs() =>
        {
            Err(ApiError::BAD_REQUEST)
        }
        _ => Ok(()),
    }
}
