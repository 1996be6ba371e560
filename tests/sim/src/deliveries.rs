//! A client that requests each delivery and ack from a consumer's leader, and records the
//! responses.
//!
//! Invariant: a confirmed delivery is never lost, and its consumer sequence is never reused. A
//! message is pending from its first delivery until it is acknowledged or exceeds `max_deliver`.

use std::collections::{BTreeMap, BTreeSet};

use jetwake::event::{ConsumerAction, Request};
use jetwake::ids::Sequence;
use jetwake::wire::{AckPolicy, ConsumerConfig, ConsumerState};

use crate::dice::{Dice, PerMillion};

/// The number of open messages at which no new one is delivered.
const OPEN: usize = 64;
/// The error code for a delivery that is invalid.
const BAD_REQUEST: u64 = 10_003;
/// The error code for a delivery that exceeds the limit on pending messages.
const FULL: u64 = 10_023;

/// The chances of each operation on a consumer.
#[derive(Clone, Copy, Debug, Default)]
pub struct DeliveryPlan {
    /// The client acknowledges a delivered message.
    pub acknowledges: PerMillion,
    /// It delivers a message again.
    pub again: PerMillion,
    /// It skips some messages.
    pub skips: PerMillion,
}

/// An operation on a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Deliver(Sequence),
    /// Acknowledges a message, by its stream sequence and its consumer sequence.
    Acknowledge(Sequence, Sequence),
    /// Skips to this stream sequence.
    Skip(Sequence),
}

impl Step {
    pub const fn request(self) -> Request {
        Request::Consumer(match self {
            Self::Deliver(sequence) => ConsumerAction::Deliver { sequence },
            Self::Acknowledge(sequence, delivery) => {
                ConsumerAction::Acknowledge { sequence, delivery }
            }
            Self::Skip(sequence) => ConsumerAction::Skip { sequence },
        })
    }
}

/// A confirmed delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The consumer sequence.
    pub number: Sequence,
    /// The stream sequence.
    pub message: Sequence,
    /// The message's number of deliveries, including this one.
    pub count: u64,
    /// Whether the count exceeds `max_deliver`. The message is then dropped instead of delivered.
    pub exceeded: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Message {
    /// The consumer sequence and the count of the last confirmed delivery.
    confirmed: Option<(Sequence, u64)>,
    acknowledge_asked: bool,
    acknowledged: bool,
    exceeded: bool,
}

impl Message {
    /// Whether it is known to be no longer pending.
    const fn is_done(&self) -> bool {
        self.acknowledged || self.exceeded
    }
}

/// The requests to a consumer, and the responses.
#[derive(Clone, Debug, Default)]
pub struct Deliveries {
    messages: BTreeMap<Sequence, Message>,
    numbers: BTreeSet<Sequence>,
    /// The messages that may be pending: requested, and not known to be finished.
    open: BTreeSet<Sequence>,
    /// The number of confirmed deliveries.
    granted: u64,
    /// The last message that was requested or skipped.
    last: Sequence,
}

impl Deliveries {
    /// Draws the next operation.
    pub fn next_step(&mut self, plan: &DeliveryPlan, dice: &mut Dice) -> Step {
        let (acknowledges, again) = (dice.chance(plan.acknowledges), dice.chance(plan.again));
        let place = dice.place(self.open.len());
        // A client that does not acknowledge gets no new messages.
        let enough = self.open.len() >= OPEN;
        let looks_back = acknowledges || again || enough;
        let open = if looks_back { self.open.iter().nth(place) } else { None };
        if let Some(sequence) = open.copied() {
            let message = self.messages.entry(sequence).or_default();
            let number = message.confirmed.filter(|_| acknowledges || enough && !again);
            message.acknowledge_asked |= number.is_some();
            return match number {
                Some((number, _)) => Step::Acknowledge(sequence, number),
                None => Step::Deliver(sequence),
            };
        }
        if dice.chance(plan.skips) {
            self.last = self.last.plus(1 + dice.below(5));
            return Step::Skip(self.last.next());
        }
        self.last = self.last.next();
        self.messages.insert(self.last, Message::default());
        self.open.insert(self.last);
        Step::Deliver(self.last)
    }

    /// Treats every message as possibly pending again.
    pub(crate) fn forget_responses(&mut self) {
        self.numbers.clear();
        self.messages.values_mut().for_each(|message| *message = Message::default());
    }

    /// Records an error response.
    pub fn refused(&mut self, step: Step, code: u64) {
        match (step, code) {
            // The message was skipped or is finished, or a deposed leader has answered.
            (Step::Deliver(sequence), BAD_REQUEST) => drop(self.open.remove(&sequence)),
            // The consumer is full of messages whose deliveries were not confirmed, so all are
            // tried again.
            (Step::Deliver(_), FULL) if !self.open.iter().any(|at| self.is_confirmed(*at)) => {
                let left = self.messages.iter().filter(|(_, message)| !message.is_done());
                self.open.extend(left.map(|(sequence, _)| *sequence));
            }
            _ => {}
        }
    }

    fn is_confirmed(&self, sequence: Sequence) -> bool {
        self.messages.get(&sequence).is_some_and(|message| message.confirmed.is_some())
    }

    /// Records a confirmed delivery.
    ///
    /// # Errors
    /// It contradicts the request or an earlier response.
    pub fn delivered(&mut self, asked: Sequence, delivery: Delivery) -> Result<(), String> {
        let Delivery { number, message: sequence, count, exceeded } = delivery;
        if sequence != asked {
            return Err(format!("message {asked} was asked for, and {sequence} delivered"));
        }
        self.granted += 1;
        let message = self.messages.entry(sequence).or_default();
        if exceeded {
            message.exceeded = true;
            self.open.remove(&sequence);
            return Ok(());
        }
        if !self.numbers.insert(number) {
            return Err(format!(
                "delivery {number}, of message {sequence}, reuses a consumer sequence"
            ));
        }
        // Responses may be reordered, but the higher consumer sequence must have the higher count.
        if let Some((before, times)) = message.confirmed
            && (number > before) != (count > times)
        {
            return Err(format!(
                "message {sequence}: delivery {number} counts {count}, and {before} counts {times}"
            ));
        }
        message.confirmed = message.confirmed.max(Some((number, count)));
        if !message.is_done() {
            self.open.insert(sequence);
        }
        Ok(())
    }

    /// The number of confirmed deliveries.
    pub const fn granted(&self) -> u64 {
        self.granted
    }

    /// Records a confirmed ack.
    pub fn acknowledged(&mut self, sequence: Sequence) {
        self.messages.entry(sequence).or_default().acknowledged = true;
        self.open.remove(&sequence);
    }

    /// Checks a replica's state against the responses, and describes the first contradiction.
    pub fn check(&self, config: &ConsumerConfig, state: &ConsumerState) -> Result<(), String> {
        let last = self.numbers.last().copied().unwrap_or(Sequence::ZERO);
        if state.delivered.consumer < last {
            let known = state.delivered.consumer;
            return Err(format!("delivery {last} was granted, and {known} is the last"));
        }
        let explicit = config.ack_policy != AckPolicy::None;
        for (sequence, message) in &self.messages {
            let waits = state.pending.contains_key(sequence);
            let must = message.confirmed.is_some() && explicit;
            let must = must && !message.acknowledge_asked && !message.exceeded;
            // An unconfirmed redelivery may have exceeded `max_deliver`.
            let must = must && config.max_deliver <= 0;
            let must_not = message.is_done();
            if message.confirmed.is_some() && *sequence > state.delivered.stream {
                return Err(format!("message {sequence} was delivered, but is not in the state"));
            }
            if must && !waits {
                return Err(format!("message {sequence} was delivered, but is not pending"));
            }
            if must_not && waits {
                return Err(format!("message {sequence} is finished, but still pending"));
            }
        }
        let unasked = state.pending.keys().find(|sequence| !self.messages.contains_key(sequence));
        match unasked {
            Some(sequence) => {
                Err(format!("message {sequence} is pending, but was never requested"))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jetwake::wire::{Pending, SequencePair};

    fn at(sequence: u64) -> Sequence {
        Sequence::new(sequence)
    }

    fn delivery(number: u64, message: u64, count: u64) -> Delivery {
        Delivery { number: at(number), message: at(message), count, exceeded: false }
    }

    fn confirmed(deliveries: &[(u64, u64, u64)]) -> Deliveries {
        let mut all = Deliveries::default();
        for (number, message, count) in deliveries {
            let delivery = delivery(*number, *message, *count);
            all.delivered(at(*message), delivery).expect("nothing is said twice");
        }
        all
    }

    fn state(consumer: u64, stream: u64, pending: &[u64]) -> ConsumerState {
        let waits = Pending { sequence: at(1), timestamp: 0 };
        ConsumerState {
            delivered: SequencePair { consumer: at(consumer), stream: at(stream) },
            pending: pending.iter().map(|sequence| (at(*sequence), waits)).collect(),
            ..ConsumerState::default()
        }
    }

    #[test]
    fn consumer_sequences_are_unique_and_rise_with_delivery_counts() {
        let mut all = confirmed(&[(1, 1, 1), (4, 1, 2), (2, 2, 1)]);
        assert!(all.delivered(at(3), delivery(4, 3, 1)).is_err(), "it was message 1's");
        assert!(all.delivered(at(3), delivery(5, 2, 1)).is_err(), "2 was not requested");
        assert!(all.delivered(at(1), delivery(6, 1, 2)).is_err(), "it counts no further");
        assert_eq!(all.delivered(at(1), delivery(3, 1, 1)), Ok(()), "a late response");
    }

    #[test]
    fn the_state_must_include_every_confirmed_delivery() {
        let config =
            ConsumerConfig { ack_policy: AckPolicy::Explicit, ..ConsumerConfig::default() };
        let mut all = confirmed(&[(1, 1, 1), (2, 2, 1)]);
        assert_eq!(all.check(&config, &state(2, 2, &[1, 2])), Ok(()));
        assert!(all.check(&config, &state(1, 2, &[1, 2])).is_err(), "delivery 2 is forgotten");
        assert!(all.check(&config, &state(2, 1, &[1, 2])).is_err(), "message 2 is forgotten");
        assert!(all.check(&config, &state(2, 2, &[1])).is_err(), "message 2 does not wait");
        assert!(all.check(&config, &state(3, 3, &[1, 2, 3])).is_err(), "3 was not requested");
        all.messages.entry(at(2)).or_default().acknowledge_asked = true;
        assert_eq!(all.check(&config, &state(2, 2, &[1])), Ok(()));
        assert_eq!(all.check(&config, &state(2, 2, &[1, 2])), Ok(()));
        all.acknowledged(at(2));
        assert!(all.check(&config, &state(2, 2, &[1, 2])).is_err(), "message 2 still waits");
    }
}
