//! The promises of a consumer, checked against its committed log, the messages that its leaders
//! send, and the acks of its clients.

use std::collections::{BTreeMap, BTreeSet};

use jetwake::ids::{Sequence, Term};
use jetwake::subject::matches;
use jetwake::wire::{AckPolicy, ConsumerConfig, ConsumerOp, ConsumerState, DeliverPolicy};

use super::acked_kept::Contents;
use super::extensions::Extensions;
use crate::jetstream::server::Connection;
use crate::jetstream::updates::OPTIONAL;

pub(crate) const AT_LEAST_ONCE: &str = "a matching message is delivered at least once";
pub(crate) const CONFIRMED: &str = "a confirmed ack ends a message's deliveries";
pub(crate) const BOUNDS: &str = "deliveries have no gaps and keep the consumer's limits";
pub(crate) const WORK_QUEUE: &str = "a work queue removes the messages that no consumer needs";

/// A broken rule, and how it was broken.
pub(crate) type Broken = (&'static str, String);

/// The fields of an ack subject.
#[derive(Debug)]
pub(crate) struct Delivery<'a> {
    pub(crate) consumer: &'a str,
    pub(crate) count: u64,
    pub(crate) message: Sequence,
    /// The consumer sequence.
    number: u64,
    /// The message's time.
    timestamp: i64,
}

impl<'a> Delivery<'a> {
    pub(crate) fn parse(subject: &'a [u8]) -> Option<Self> {
        let mut tokens = str::from_utf8(subject).ok()?.strip_prefix("$JS.ACK.")?.split('.').skip(1);
        let consumer = tokens.next()?;
        let mut number = || tokens.next()?.parse().ok();
        let (count, message) = (number()?, Sequence::new(number()?));
        let (number, timestamp) = (number()?, number()?);
        Some(Self { consumer, count, message, number, timestamp: i64::try_from(timestamp).ok()? })
    }
}

/// The history of one consumer.
#[derive(Debug, Default)]
pub(crate) struct Deliveries {
    pub(crate) config: ConsumerConfig,
    pub(crate) extensions: Extensions,
    /// Whether it is a single replica in memory, which delivers without waiting for a commit.
    pub(crate) is_volatile: bool,
    /// Whether a client has asked to remove [`OPTIONAL`] from its filters.
    pub(crate) was_narrowed: bool,
    /// From the log: the messages that wait for earlier ones of their key.
    deferred: BTreeSet<Sequence>,
    /// From the log: the reservations that were not withdrawn, by sequence and time.
    reserved: BTreeSet<(Sequence, i64)>,
    /// From the log: the last message that was delivered.
    last: Sequence,
    /// From the log: the unacknowledged messages, each with its first consumer sequence.
    pending: BTreeMap<Sequence, Sequence>,
    /// From the log: the number of deliveries of each message.
    counts: BTreeMap<Sequence, u64>,
    /// From the log: the acknowledged messages.
    acked: BTreeSet<Sequence>,
    /// The number of times that a leader sent each message.
    sent: BTreeMap<Sequence, u64>,
    /// The messages that a leader sent with a count of one, by sequence and time.
    sent_first: BTreeSet<(Sequence, i64)>,
    /// The last consumer sequence of each leadership. A leader drops deliveries while it has no
    /// connection, so each connection starts over.
    numbers: BTreeMap<(Term, Connection), u64>,
    /// The first term in which a leader confirmed each message's ack.
    confirmed: BTreeMap<Sequence, Term>,
    /// The messages that a client has acknowledged or terminated.
    pub(crate) answered: BTreeSet<Sequence>,
    /// The messages with which the consumer may have finished before it recovered from a loss.
    excused: BTreeSet<Sequence>,
    /// Whether it is an emptied consumer of new messages that has yet to commit its position.
    starts_over: bool,
    /// That position. The stream may have applied more of its log since the rules resumed.
    first_owed: Sequence,
}

impl Deliveries {
    pub(crate) fn new(config: ConsumerConfig) -> Self {
        Self { extensions: Extensions::new(&config), config, ..Self::default() }
    }

    /// Notes a delivery while a loss has suspended the rules.
    pub(crate) fn excuse(&mut self, message: Sequence) {
        self.excused.insert(message);
    }

    pub(crate) fn is_excused(&self, message: Sequence) -> bool {
        message < self.first_owed || self.excused.contains(&message)
    }

    /// Starts over from the state after a loss. `stored` has the stream's messages, and `applied` the steps
    /// of the leader's log that led to that state.
    pub(crate) fn resume(
        &mut self,
        state: &ConsumerState,
        stored: &Contents,
        applied: &[ConsumerOp],
    ) {
        applied.iter().for_each(|step| self.note_reservation(step));
        let last = state.delivered.stream;
        let may_be_done = |at: &Sequence| {
            *at <= last && !state.pending.contains_key(at)
                || self.has_delivered(*at)
                || self.has_released(*at)
                || self.answered.range(self.covering(*at)).next().is_some()
                // An emptied consumer of new messages starts at the stream's end.
                || self.config.deliver_policy == DeliverPolicy::New && state.delivered.consumer == Sequence::ZERO
        };
        let excused = stored
            .keys()
            .copied()
            .filter(may_be_done)
            .chain(self.excused.iter().copied())
            .collect();
        let count = |at: &Sequence| (*at, state.redelivered.get(at).map_or(1, |it| it + 1));
        let starts_over =
            self.config.deliver_policy == DeliverPolicy::New && last == Sequence::ZERO;
        let before = std::mem::take(self);
        *self = Self {
            config: before.config,
            extensions: before.extensions,
            was_narrowed: before.was_narrowed,
            answered: before.answered,
            // The state does not show them.
            reserved: before.reserved,
            last,
            pending: state.pending.iter().map(|(at, it)| (*at, it.sequence)).collect(),
            counts: state.pending.keys().map(count).collect(),
            excused,
            starts_over,
            first_owed: before.first_owed,
            ..Self::default()
        };
        self.extensions.resume(&self.pending, &self.excused, stored);
    }

    fn max_deliver(&self) -> u64 {
        u64::try_from(self.config.max_deliver).ok().filter(|max| *max > 0).unwrap_or(u64::MAX)
    }

    /// The messages whose acks also acknowledge this one.
    fn covering(&self, message: Sequence) -> std::ops::RangeInclusive<Sequence> {
        message..=if self.config.ack_policy == AckPolicy::All { Sequence::MAX } else { message }
    }

    /// Follows a committed step.
    pub(crate) fn commit(&mut self, step: &ConsumerOp) -> Result<(), Broken> {
        match *step {
            ConsumerOp::ResetSequence { stream, .. } if self.starts_over => {
                self.starts_over = false;
                self.first_owed = stream;
            }
            ConsumerOp::Delivered { consumer, stream, count, .. } => {
                self.starts_over = false;
                if count > 1 && self.pending.get(&stream) == Some(&consumer) {
                    // The step ends the message's deliveries.
                    self.pending.remove(&stream);
                    return Ok(());
                }
                // The state after a loss does not show which messages are deferred.
                let was_deferred = count == 1 && self.is_excused(stream) && !self.has_begun(stream);
                if (self.deferred.remove(&stream) || was_deferred || stream > self.last)
                    && self.config.ack_policy != AckPolicy::None
                {
                    self.pending.insert(stream, consumer);
                }
                self.last = self.last.max(stream);
                let known = self.counts.entry(stream).or_default();
                *known = count.max(*known);
            }
            ConsumerOp::Acks { stream, .. } => {
                if self.pending.remove(&stream).is_some()
                    && self.config.ack_policy == AckPolicy::All
                {
                    self.pending = self.pending.split_off(&stream);
                }
                self.acked.insert(stream);
            }
            ConsumerOp::Reserve { .. } | ConsumerOp::Unreserve { .. } => {
                self.note_reservation(step)
            }
            ConsumerOp::Defer { stream } => _ = self.deferred.insert(stream),
            // The ack that follows is the consumer's own; `extensions` checks that it may give it.
            ConsumerOp::DeadLetter { stream, .. } => {
                self.pending.remove(&stream);
                self.answered.insert(stream);
            }
            _ => {}
        }
        let (pending, max) = (self.pending.len() as i64, self.config.max_ack_pending);
        if max > 0 && pending > max {
            return Err((BOUNDS, format!("{pending} messages are pending; the limit is {max}")));
        }
        Ok(())
    }

    fn note_reservation(&mut self, step: &ConsumerOp) {
        match *step {
            ConsumerOp::Reserve { stream, timestamp } => {
                _ = self.reserved.insert((stream, timestamp))
            }
            ConsumerOp::Unreserve { stream, timestamp } => {
                _ = self.reserved.remove(&(stream, timestamp))
            }
            _ => {}
        }
    }

    /// Checks a delivery as its leader sends it.
    pub(crate) fn send(
        &mut self,
        by: (Term, Connection),
        delivery: &Delivery<'_>,
    ) -> Result<(), Broken> {
        let Delivery { count, message, number, timestamp, .. } = *delivery;
        // A deposed leader may learn late of a commit that precedes the ack. Its delivery is like
        // one that the network delays.
        if self.confirmed.range(self.covering(message)).any(|(_, term)| *term <= by.0) {
            return Err((CONFIRMED, format!("message {message} is delivered after its ack")));
        }
        let previous = self.numbers.insert(by, number);
        if let Some(previous) = previous.filter(|previous| previous + 1 != number) {
            return Err((BOUNDS, format!("consumer sequence {number} follows {previous}")));
        }
        let sent = self.sent.entry(message).or_default();
        *sent += 1;
        let (times, max) = (count.max(*sent), self.max_deliver());
        if times > max {
            return Err((BOUNDS, format!("message {message} is sent {times} times, of {max}")));
        }
        if self.is_volatile || self.config.ack_policy == AckPolicy::None {
            return Ok(());
        }
        let is_reserved = count == 1 && self.reserved.contains(&(message, timestamp));
        if !is_reserved && self.counts.get(&message).is_none_or(|known| *known < count) {
            return Err((BOUNDS, format!("delivery {count} of message {message} is uncommitted")));
        }
        if count == 1 && !self.sent_first.insert((message, timestamp)) {
            return Err((BOUNDS, format!("message {message} has two first deliveries")));
        }
        Ok(())
    }

    /// Checks the confirmation of an ack as a leader sends it.
    pub(crate) fn confirm(&mut self, term: Term, message: Sequence) -> Result<(), Broken> {
        let first = self.confirmed.entry(message).or_insert(term);
        *first = term.min(*first);
        match self.pending.keys().find(|pending| self.covering(**pending).contains(&message)) {
            Some(pending) => Err((
                CONFIRMED,
                format!("the ack of {message} is confirmed, but the log has {pending} as pending"),
            )),
            None => Ok(()),
        }
    }

    /// Whether a client has acknowledged the message, and the log has committed that.
    pub(crate) fn is_acked(&self, message: Sequence) -> bool {
        self.acked.contains(&message) && self.answered.contains(&message)
    }

    /// Whether the consumer's filters match a subject.
    pub(crate) fn selects(&self, subject: &[u8]) -> bool {
        let filters = &self.config.filter_subjects;
        filters.is_empty() || filters.iter().any(|filter| matches(filter.as_bytes(), subject))
    }

    /// Whether they have done so at all times.
    pub(crate) fn always_selects(&self, subject: &[u8]) -> bool {
        self.selects(subject) && !(self.was_narrowed && subject == OPTIONAL.as_bytes())
    }

    /// Whether the log has a delivery of the message.
    pub(crate) fn has_begun(&self, message: Sequence) -> bool {
        self.counts.contains_key(&message)
    }

    /// Whether the stream need not keep a message for this consumer. It must keep one that has
    /// reached `max_deliver`.
    pub(crate) fn has_released(&self, message: Sequence) -> bool {
        match self.config.ack_policy {
            AckPolicy::None => message <= self.last,
            // A cumulative ack takes a step for each exhausted message, and a crash may lose the last steps.
            _ => self
                .acked
                .range(self.covering(message))
                .any(|step| self.answered.range(self.covering(*step)).next().is_some()),
        }
    }

    /// Whether the consumer has done what it owes for a message.
    pub(crate) fn has_delivered(&self, message: Sequence) -> bool {
        let count = self.counts.get(&message).copied().unwrap_or(0);
        match self.config.ack_policy {
            // A delivery counts once it is committed, even if a crash keeps it from being sent.
            AckPolicy::None if self.config.max_deliver > 0 => message <= self.last,
            AckPolicy::None => self.sent.contains_key(&message),
            _ if self.pending.contains_key(&message) => false,
            _ if count >= self.max_deliver() => true,
            // With the policy `all`, a client may acknowledge a message that it has missed.
            _ => count > 0 && self.answered.range(self.covering(message)).next().is_some(),
        }
    }

    /// The first message that awaits an ack.
    pub(crate) fn first_pending(&self) -> Option<Sequence> {
        self.pending.keys().next().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dice::Dice;
    use crate::jetstream::server::Server;
    use crate::network::Machine;

    const FIRST: Sequence = Sequence::new(1);

    /// Commits and sends a delivery, and returns the rule that this breaks.
    fn deliver(
        to: &mut Deliveries,
        term: u64,
        (number, message, count): (u64, u64, u64),
    ) -> &'static str {
        let (consumer, stream) = (Sequence::new(number), Sequence::new(message));
        let by = (Term::new(term), Server::new(1, Dice::new(1)).connection(Machine(0)));
        let committed = to.commit(&ConsumerOp::Delivered { consumer, stream, count, timestamp: 0 });
        let delivery = Delivery { consumer: "c", count, message: stream, number, timestamp: 0 };
        committed.and_then(|()| to.send(by, &delivery)).err().map_or("", |(rule, _)| rule)
    }

    fn with_one_delivery() -> Deliveries {
        let (ack_policy, max_deliver, max_ack_pending) = (AckPolicy::Explicit, 2, 2);
        let config =
            ConsumerConfig { ack_policy, max_deliver, max_ack_pending, ..Default::default() };
        let mut deliveries = Deliveries::new(config);
        assert_eq!(deliver(&mut deliveries, 2, (1, 1, 1)), "");
        deliveries
    }

    #[test]
    fn finds_gaps_and_exceeded_limits() {
        for (term, second, last, rule) in [
            (2, (2, 2, 1), (3, 1, 2), ""),
            (3, (2, 2, 1), (4, 1, 2), ""),
            (2, (2, 2, 1), (4, 1, 2), BOUNDS),
            (2, (2, 2, 1), (3, 3, 1), BOUNDS),
            (3, (2, 1, 2), (3, 1, 2), BOUNDS),
        ] {
            let mut deliveries = with_one_delivery();
            assert_eq!(deliver(&mut deliveries, 2, second), "");
            assert_eq!(deliver(&mut deliveries, term, last), rule, "{second:?} {last:?}");
        }
    }

    #[test]
    fn an_emptied_consumer_of_new_messages_owes_those_from_its_first_position() {
        for (deliver_policy, excused) in [(DeliverPolicy::New, 2), (DeliverPolicy::All, 0)] {
            let mut deliveries =
                Deliveries::new(ConsumerConfig { deliver_policy, ..Default::default() });
            deliveries.resume(&ConsumerState::default(), &Contents::new(), &[]);
            for stream in [3, 9].map(Sequence::new) {
                deliveries.commit(&ConsumerOp::ResetSequence { stream, reply: "".into() }).unwrap();
            }
            assert_eq!(
                (1..9).filter(|at| deliveries.is_excused(Sequence::new(*at))).count(),
                excused
            );
        }
    }

    #[test]
    fn a_reservation_covers_one_delivery_of_its_own_message() {
        let (stream, by) = (Sequence::new(2), Server::new(1, Dice::new(1)).connection(Machine(0)));
        let send = |to: &mut Deliveries, term, timestamp| {
            let delivery =
                Delivery { consumer: "c", count: 1, message: stream, number: 2, timestamp };
            to.send((Term::new(term), by), &delivery).is_ok()
        };
        let reserve = ConsumerOp::Reserve { stream, timestamp: 7 };
        let withdrawn = [reserve.clone(), ConsumerOp::Unreserve { stream, timestamp: 7 }];
        for (steps, timestamp, is_covered) in
            [(&withdrawn[..1], 7, true), (&withdrawn[..1], 8, false), (&withdrawn[..], 7, false)]
        {
            let mut deliveries = with_one_delivery();
            steps.iter().for_each(|step| deliveries.commit(step).unwrap());
            assert_eq!(send(&mut deliveries, 2, timestamp), is_covered);
            assert!(!send(&mut deliveries, 3, timestamp));

            // The same steps are committed while a loss has suspended the rules.
            let mut deliveries = with_one_delivery();
            deliveries.resume(&ConsumerState::default(), &Contents::new(), steps);
            assert_eq!(send(&mut deliveries, 2, timestamp), is_covered);
        }
    }

    #[test]
    fn a_dead_letter_is_released_only_by_a_committed_ack_of_a_client() {
        let mut deliveries = with_one_delivery();
        let exhausted =
            ConsumerOp::Delivered { consumer: FIRST, stream: FIRST, count: 3, timestamp: 0 };
        for step in [exhausted, ConsumerOp::Acks { consumer: FIRST, stream: FIRST }] {
            deliveries.commit(&step).unwrap();
            assert!(!deliveries.has_released(FIRST));
        }
        deliveries.answered.insert(FIRST);
        assert!(deliveries.has_released(FIRST));
    }

    #[test]
    fn only_a_deposed_leader_may_deliver_after_a_confirmation() {
        assert!(with_one_delivery().confirm(Term::new(2), FIRST).is_err(), "it is uncommitted");
        for (term, rule) in [(1, ""), (2, CONFIRMED), (3, CONFIRMED)] {
            let mut deliveries = with_one_delivery();
            deliveries.commit(&ConsumerOp::Acks { consumer: FIRST, stream: FIRST }).unwrap();
            assert!(!deliveries.has_delivered(FIRST), "no client sent the ack");
            deliveries.confirm(Term::new(2), FIRST).unwrap();
            assert_eq!(deliver(&mut deliveries, term, (2, 1, 2)), rule);
        }
    }
}
