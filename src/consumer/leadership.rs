//! What a consumer's leader decides on, and what it has proposed.
//!
//! Upstream: `updateDelivered`, `processAckMsg`, `updateSkipped` and `resetStartingSeq` in
//! `server/consumer.go`, as far as they decide what is proposed.

use alloc::collections::VecDeque;

use bytes::Bytes;

use super::{Consumer, steps};
use crate::ids::{RequestId, Sequence};
use crate::limits::Limits;
use crate::time::Time;
use crate::wire::{AckPolicy, ApiError, ConsumerOp, ConsumerState, DeliverPolicy, SequencePair};

/// What a leader has proposed.
#[derive(Debug)]
pub(super) struct Leadership {
    /// The state as it will be when all of it is committed.
    projected: ConsumerState,
    /// One for each step that is not committed, in order.
    waiting: VecDeque<Option<Decided>>,
}

/// What who delivers asks of a consumer's leader.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum Wish {
    /// Deliver a message, or deliver it again. It may be sent when this is answered, unless the answer
    /// says that it was delivered as often as it may be, and waits no more.
    Deliver {
        /// Which.
        sequence: Sequence,
    },
    /// A message was acknowledged, or never will be: it is not to be delivered again.
    Acknowledge {
        /// Which.
        sequence: Sequence,
        /// The number of the delivery that the client answers.
        delivery: Sequence,
    },
    /// Messages are not wanted: go on with this one.
    Skip {
        /// The next to look at.
        sequence: Sequence,
    },
    /// Start anew.
    Reset {
        /// The next message to deliver; zero for the first that is not acknowledged.
        sequence: Sequence,
    },
}

/// A wish that is proposed, and what its client is told when it is committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decided {
    /// Who waits.
    pub request: RequestId,
    /// What is committed.
    pub step: ConsumerOp,
}

impl Leadership {
    pub(super) fn applied(&mut self) -> Option<Decided> {
        self.waiting.pop_front().flatten()
    }
}

impl Consumer {
    /// This node leads, and every record of earlier leaders was applied here.
    pub fn leadership_gained(&mut self) {
        let projected = self.state.clone();
        self.leadership = Some(Leadership { projected, waiting: VecDeque::new() });
    }

    /// This node leads no longer: those who wait are to be told that nothing is known.
    pub fn leadership_lost(&mut self) -> impl Iterator<Item = RequestId> + use<> {
        let waiting = self.leadership.take().map(|leadership| leadership.waiting);
        waiting.into_iter().flatten().flatten().map(|decided| decided.request)
    }

    /// Decides on a wish: the step to propose; none if it means nothing to this consumer.
    ///
    /// A step that changes nothing is proposed as well. Whoever leads no longer, and does not know it, may not
    /// know of the delivery either: what is done is said by a quorum.
    ///
    /// # Errors
    /// Why not, in upstream's words where it has such.
    pub fn decide(
        &self,
        now: Time,
        action: &Wish,
        limits: &Limits,
    ) -> Result<Option<ConsumerOp>, ApiError> {
        let leadership = self.leadership.as_ref().ok_or(ApiError::CLUSTER_NOT_LEADER)?;
        if leadership.waiting.len() >= limits.consumer_steps {
            return Err(ApiError::INSUFFICIENT_RESOURCES);
        }
        let projected = &leadership.projected;
        let step = match *action {
            Wish::Deliver { sequence } => self.deliver(now, projected, sequence, limits)?,
            Wish::Acknowledge { .. } if self.rules.acks == AckPolicy::None => return Ok(None),
            Wish::Acknowledge { sequence, delivery } => {
                let step = self.acknowledge(projected, sequence, delivery);
                let nothing = ConsumerOp::Acks { consumer: Sequence::ZERO, stream: sequence };
                step.unwrap_or(nothing)
            }
            Wish::Skip { sequence } => ConsumerOp::Skip { stream: sequence },
            Wish::Reset { sequence } => self.reset(projected, sequence)?,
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
            let max = usize::try_from(self.config.max_ack_pending).unwrap_or(usize::MAX);
            let max = if max == 0 { usize::MAX } else { max }.min(limits.consumer_pending);
            if self.rules.acks != AckPolicy::None && projected.pending.len() >= max {
                return Err(ApiError::INSUFFICIENT_RESOURCES);
            }
            1
        } else {
            // Again, if it waits: as often as before and once more.
            let waiting = projected.pending.get(&stream).ok_or(ApiError::BAD_REQUEST)?;
            let count =
                projected.redelivered.get(&stream).map_or(2, |again| again.saturating_add(2));
            if self.exceeds(count) {
                // It is no delivery, but the end of them.
                at = (waiting.sequence, waiting.timestamp);
            }
            count
        };
        let (consumer, timestamp) = at;
        Ok(ConsumerOp::Delivered { consumer, stream, count, timestamp })
    }

    /// Whether a message was delivered as often as it may be before this delivery.
    pub fn exceeds(&self, count: u64) -> bool {
        self.rules.most_deliveries.is_some_and(|max| count > max)
    }

    /// Acknowledgements of what neither waits nor was given up are nothing new.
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
            // The client says which delivery it was; more than there were is not believed.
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
            // Of a start by time it is not known here where that lies.
            _ => return Err(refused("not allowed")),
        };
        Ok(ConsumerOp::ResetSequence { stream, reply: Bytes::new() })
    }

    /// Where a consumer goes on that is reset to its floor. Upstream's floor lies in front of where the consumer
    /// begins; here it lies at zero until something is acknowledged.
    fn floor(&self, projected: &ConsumerState) -> Sequence {
        if projected.ack_floor != SequencePair::default() {
            return projected.ack_floor.stream.next();
        }
        // What was given up waits no more, and was not acknowledged either.
        let first =
            projected.pending.keys().next().into_iter().chain(projected.redelivered.keys().next());
        let first = first.min().copied().unwrap_or(projected.delivered.stream.next());
        first.max(Sequence::new(self.config.opt_start_seq))
    }

    /// What was decided was proposed.
    pub fn proposed(&mut self, request: RequestId, step: ConsumerOp) {
        let Some(leadership) = &mut self.leadership else { return };
        // It was decided by this very state.
        let _ = steps::apply(&mut leadership.projected, &self.rules, &step);
        leadership.waiting.push_back(Some(Decided { request, step }));
    }
}

/// Refuses what would bring a consumer to where no message can be: nobody could read its snapshots.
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
