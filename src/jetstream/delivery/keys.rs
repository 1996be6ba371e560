//! Order by key: decides which messages wait for earlier ones of their key.
//!
//! Invariant: a key has at most its limit of active messages, and these are its oldest unsettled
//! ones. All of this follows from the replicated state and the subjects, so a new leader rebuilds it.
//! A delivery's step follows the step that made room for it, and the delivery waits for its commit.
//!
//! A pending message keeps its key even if the stream removes it. The leader then logs that key. If it
//! has failed before, its successor begins no message until that one is settled.

use super::acks::{Redeliveries, propose_ack};
use super::reader::Reader;
use super::turn::Turn;
use crate::canary::inject_bug;
use crate::cluster::configs::filters;
use crate::ids::Sequence;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::internal::work::Exhausted;
use crate::stream::index::StreamIndex;
use crate::subject::matches;
use crate::wire::{ConsumerOp, KeyOrder, RetentionPolicy};

/// Maximum deferred messages of a consumer. At the limit, it passes no further message.
const MAX_DEFERRED: usize = 1_000_000;
/// The deliveries of passed messages in a row after which a new one has a turn.
const MAX_STREAK: u8 = 3;
/// The uncommitted steps up to which deferring goes on, which bounds the work of one run.
pub(super) const MAX_STEPS: usize = 8192;

#[derive(Debug)]
pub(super) struct Keys {
    order: KeyOrder,
    /// The key of each pending or deferred message.
    key_of: SortedMap<Sequence, u64>,
    /// The number of each key's messages that are pending, ready or offered.
    active: SortedMap<u64, usize>,
    /// The deferred messages whose key has no room.
    waiting: SortedSet<(u64, Sequence)>,
    /// Those that wait only for room below `max_ack_pending`.
    ready: SortedSet<Sequence>,
    /// Those that are queued with the redeliveries.
    offered: SortedSet<Sequence>,
    /// Those that the filters no longer match, or that another consumer claims. They stay deferred in a
    /// work queue, where an acknowledgement would take them from that consumer.
    excluded: SortedSet<Sequence>,
    /// The pending messages that the stream had removed when this state was built, and whose keys are not logged.
    unknown: SortedSet<Sequence>,
    /// The deliveries since that of the last new message.
    streak: u8,
}

/// The fate of a message that the consumer reaches for the first time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Deliver,
    Defer,
    /// Too many messages are deferred, or a worker has an unknown key.
    Wait,
}

impl Keys {
    /// Rebuilds the state. Returns `None` while the replica is missing one of the messages, or its
    /// index reads their pages.
    pub(super) fn new(
        turn: &mut Turn<'_>,
        index: &StreamIndex,
        due: &mut Redeliveries,
    ) -> Option<Self> {
        turn.consumer.take_settled();
        let state = turn.consumer.projected();
        let last = state.pending.keys().next_back().max(state.redelivered.keys().next_back());
        if last.is_some_and(|last| *last > index.last()) {
            return None;
        }
        index.require_each(state.pending.keys().copied().chain(state.deferred())).ok()?;
        let order = turn.consumer.config().key_order().unwrap_or(KeyOrder::NONE);
        let (key_of, active, waiting, ready, offered, excluded, unknown) = Default::default();
        let mut keys =
            Self { order, key_of, active, waiting, ready, offered, excluded, unknown, streak: 0 };
        for sequence in state.pending.keys().copied() {
            inject_bug!(turn.context.limits, KeysForgotten, { break });
            if let Some((subject, _)) = index.subject_of(sequence) {
                keys.delivered(sequence, subject);
            } else if let Some(key) = turn.consumer.extensions.kept_keys.get(&sequence) {
                keys.activate(sequence, *key);
            } else if keys.order != KeyOrder::NONE {
                keys.unknown.insert(sequence);
            }
        }
        for sequence in state.deferred() {
            due.remove(sequence);
            // A removed message is released when its turn comes, under any key.
            let subject = index.subject_of(sequence).map_or(&[][..], |(subject, _)| subject);
            let mut filters = filters(turn.consumer.config()).peekable();
            if subject.is_empty()
                || filters.peek().is_none()
                || filters.any(|it| matches(it.as_bytes(), subject))
            {
                keys.deferred(sequence, subject);
            } else {
                keys.excluded.insert(sequence);
            }
        }
        Some(keys)
    }

    /// Follows an update of the consumer. Returns false if its order has changed, which needs a new state.
    pub(super) fn keep(&mut self, turn: &Turn<'_>, due: &mut Redeliveries) -> bool {
        // `max_ack_pending` may be lower.
        while let Some(sequence) = self.offered.pop_first() {
            due.remove(sequence);
            self.ready.insert(sequence);
        }
        turn.consumer.config().key_order().unwrap_or(KeyOrder::NONE) == self.order
    }

    pub(super) fn excluded(&self) -> usize {
        self.excluded.len()
    }

    /// Counts a delivery, which is `again` unless its message is new.
    pub(super) const fn count_turn(&mut self, again: bool) {
        self.streak = if again { self.streak.saturating_add(1) } else { 0 };
    }

    /// Whether a new message goes before those that are due, so that no key takes every delivery.
    pub(super) fn is_turn_of_new(&self, turn: &Turn<'_>) -> bool {
        let active = turn.consumer.projected().pending.len() + self.offered.len();
        self.streak >= MAX_STREAK
            && self.order != KeyOrder::NONE
            && self.unknown.is_empty()
            && self.len() < MAX_DEFERRED
            && active < turn.consumer.max_ack_pending(turn.context.limits)
    }

    /// Defers the next messages by their subjects in the index, without reading them. Returns the last.
    pub(super) fn defer_unread(
        &mut self,
        turn: &mut Turn<'_>,
        reader: &mut Reader,
        index: &StreamIndex,
    ) -> Result<Option<Sequence>, Exhausted> {
        let mut last = None;
        for sequence in reader.unread(turn, index)? {
            let found = index.require(sequence).ok().and_then(|()| index.subject_of(sequence));
            let found =
                found.filter(|(it, _)| self.admit(it) == Admission::Defer && turn.has_room());
            let Some((subject, _)) = found else { break };
            self.deferred(sequence, subject);
            turn.propose(&ConsumerOp::Defer { stream: sequence });
            last = Some(sequence);
        }
        Ok(last.inspect(|last| reader.pass(index, *last)))
    }

    /// The number of deferred messages.
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.ready.len() + self.offered.len()
    }

    /// The number of deferred messages among the redeliveries.
    pub(super) fn offered(&self) -> usize {
        self.offered.len()
    }

    pub(super) fn admit(&self, subject: &[u8]) -> Admission {
        let key = self.order.key(subject);
        // An active message may still be waiting for its first delivery.
        let may_overtake =
            self.ready.len() + self.offered.len() > 0 && self.active.contains_key(&key);
        if !self.unknown.is_empty() {
            Admission::Wait
        } else if self.has_room(key) && !may_overtake {
            Admission::Deliver
        } else if self.len() < MAX_DEFERRED {
            Admission::Defer
        } else {
            Admission::Wait
        }
    }

    fn has_room(&self, key: u64) -> bool {
        self.active.get(&key).is_none_or(|active| *active < self.order.limit)
    }

    /// Records the first delivery of a message.
    pub(super) fn delivered(&mut self, sequence: Sequence, subject: &[u8]) {
        if !self.offered.remove(&sequence) {
            self.activate(sequence, self.order.key(subject));
        }
    }

    fn activate(&mut self, sequence: Sequence, key: u64) {
        self.key_of.insert(sequence, key);
        *self.active.entry(key).or_default() += 1;
    }

    /// Logs the key of a pending message that the stream has removed, for later leaders.
    pub(super) fn log_key(&self, turn: &mut Turn<'_>, sequence: Sequence) {
        if let Some(&key) = self.key_of.get(&sequence)
            && !turn.consumer.extensions.kept_keys.contains_key(&sequence)
            && turn.raft.has_only_jetwake_members()
        {
            turn.propose(&ConsumerOp::KeepKey { stream: sequence, key });
        }
    }

    /// Records that a message is deferred.
    pub(super) fn deferred(&mut self, sequence: Sequence, subject: &[u8]) {
        let key = self.order.key(subject);
        self.key_of.insert(sequence, key);
        self.waiting.insert((key, sequence));
        self.promote(key);
    }

    /// Gives a key's oldest waiting message its turn, if there is room.
    fn promote(&mut self, key: u64) {
        let of_key = (key, Sequence::ZERO)..=(key, Sequence::MAX);
        if self.has_room(key)
            && let Some(&(_, sequence)) = self.waiting.range(of_key).next()
        {
            self.waiting.remove(&(key, sequence));
            self.ready.insert(sequence);
            *self.active.entry(key).or_default() += 1;
        }
    }

    /// Takes a message out of its key's order.
    fn free(&mut self, sequence: Sequence) {
        let Some(key) = self.key_of.remove(&sequence) else { return };
        if self.waiting.remove(&(key, sequence)) {
            return;
        }
        self.ready.remove(&sequence);
        self.offered.remove(&sequence);
        match self.active.get_mut(&key) {
            Some(active) if *active > 1 => *active -= 1,
            _ => _ = self.active.remove(&key),
        }
        self.promote(key);
    }

    /// Leaves a deferred message to another consumer.
    pub(super) fn exclude(&mut self, sequence: Sequence) {
        self.free(sequence);
        self.excluded.insert(sequence);
    }

    /// Frees the keys of settled messages, and queues the messages that may now be delivered.
    pub(super) fn follow(&mut self, turn: &mut Turn<'_>, due: &mut Redeliveries) {
        while turn
            .source
            .is_some_and(|it| it.stream.config().retention != RetentionPolicy::WorkQueue)
            && turn.consumer.steps_in_flight() < MAX_STEPS
            && turn.has_room()
            && let Some(sequence) = self.excluded.pop_first()
        {
            propose_ack(turn, sequence);
        }
        for sequence in turn.consumer.take_settled() {
            self.excluded.remove(&sequence);
            self.unknown.remove(&sequence);
            self.free(sequence);
        }
        let pending = turn.consumer.projected().pending.len();
        while self.unknown.is_empty()
            && pending + self.offered.len() < turn.consumer.max_ack_pending(turn.context.limits)
            && let Some(sequence) = self.ready.pop_first()
        {
            self.offered.insert(sequence);
            due.push(sequence);
        }
    }
}
