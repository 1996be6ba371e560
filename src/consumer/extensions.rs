//! The replicated state of order by key, of dead letters, of reserved deliveries and of the trail.
//!
//! A deferred message is in `redelivered` with a count of zero, and a dead letter is there as an
//! exhausted message. Retention, snapshots and backups therefore keep both without knowing them.
//! The stream's ack floor never passes a deferred message.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::steps::{self, Rules, StepError};
use crate::ids::Sequence;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::internal::trail::{Landmark, Trail};
use crate::wire::{AckPolicy, ConsumerOp, ConsumerState, Fault, Pending, WireError};

/// The first byte of a snapshot that starts with this state.
const IN_SNAPSHOT: u8 = 249;
/// The same if the parked letters and the number of dropped ones follow it.
const WITH_PARKED: u8 = 248;
/// The same if the reservations follow those.
const WITH_RESERVED: u8 = 247;
/// The same if the kept keys follow those.
const WITH_KEYS: u8 = 246;
/// The same if the trail follows those.
const WITH_TRAIL: u8 = 245;
/// The pending messages that one acknowledgement examines on average, to move the floor.
const SCANNED_PER_ACK: u64 = 32;

/// A message that must be stored under the dead letter subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Letter {
    pub(crate) sequence: Sequence,
    pub(crate) deliveries: u64,
    /// The text of a terminate; `None` if the message has exhausted its deliveries.
    pub(crate) terminated: Option<Bytes>,
}

/// A message that a leader may have sent before it committed the delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Reservation {
    pub(crate) sequence: Sequence,
    /// The message's time in nanoseconds since the Unix epoch.
    pub(crate) timestamp: i64,
}

/// The state that nats-server's snapshots have no place for.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Extensions {
    /// Whether a message was ever deferred. Deliveries then no longer follow the stream's order.
    pub(super) reordered: bool,
    /// The number of the last dead letter. Each is at least the time of its step, so numbers usually
    /// also increase when a consumer starts over.
    pub(crate) last_letter: u64,
    /// The letters that are not known to be stored, by number.
    pub(crate) letters: SortedMap<u64, Letter>,
    #[serde(skip)]
    numbers: SortedMap<Sequence, u64>,
    /// The letters whose numbers the target has skipped, by message.
    #[serde(skip)]
    pub(crate) parked: SortedMap<Sequence, Letter>,
    /// The number of letters that were given up.
    #[serde(skip)]
    pub(crate) dropped: u64,
    /// The reservations beyond the last delivery.
    #[serde(skip)]
    pub(crate) reserved: SortedSet<Reservation>,
    /// The keys of the pending messages that the stream has removed.
    #[serde(skip)]
    pub(crate) kept_keys: SortedMap<Sequence, u64>,
    /// Some messages that the consumer has passed.
    #[serde(skip)]
    pub(crate) trail: Trail,
}

impl ConsumerState {
    /// Whether a message waits for its first delivery although later ones have had theirs.
    pub(crate) fn is_deferred(&self, sequence: Sequence) -> bool {
        self.redelivered.get(&sequence) == Some(&0) && !self.pending.contains_key(&sequence)
    }

    /// The deferred messages, in ascending order.
    pub(crate) fn deferred(&self) -> impl Iterator<Item = Sequence> {
        let undelivered = self.redelivered.iter().filter(|(_, count)| **count == 0);
        undelivered.map(|(sequence, _)| *sequence).filter(|at| !self.pending.contains_key(at))
    }

    /// The number of deliveries of a pending or exhausted message.
    fn deliveries(&self, sequence: Sequence) -> u64 {
        let count = self.redelivered.get(&sequence).copied().unwrap_or(0);
        count.saturating_add(self.pending.contains_key(&sequence).into())
    }
}

impl Extensions {
    /// Whether the consumer has ever deferred a message or made a letter.
    pub(crate) const fn is_used(&self) -> bool {
        self.reordered || self.last_letter > 0
    }

    /// Whether a message is among the letters.
    pub(crate) fn has_letter(&self, sequence: Sequence) -> bool {
        self.numbers.contains_key(&sequence) || self.parked.contains_key(&sequence)
    }

    /// The messages of all letters.
    pub(crate) fn dead(&self) -> impl Iterator<Item = Sequence> {
        self.numbers.keys().chain(self.parked.keys()).copied()
    }

    fn take(&mut self, sequence: Sequence) -> Option<Letter> {
        self.parked
            .remove(&sequence)
            .or_else(|| self.letters.remove(&self.numbers.remove(&sequence)?))
    }

    /// Updates the letters, reservations and keys for a committed step. Call it before the step is applied to `state`.
    pub(super) fn note(&mut self, state: &ConsumerState, step: &ConsumerOp) {
        match *step {
            ConsumerOp::DeadLetter { stream, timestamp, ref terminated } => {
                let deliveries = state.deliveries(stream);
                if deliveries > 0 && !self.numbers.contains_key(&stream) {
                    self.last_letter = self.last_letter.saturating_add(1).max(timestamp);
                    let new =
                        Letter { sequence: stream, deliveries, terminated: terminated.clone() };
                    self.letters
                        .insert(self.last_letter, self.parked.remove(&stream).unwrap_or(new));
                    self.numbers.insert(stream, self.last_letter);
                }
            }
            ConsumerOp::ParkLetter { stream } => {
                if let Some(letter) = self.take(stream) {
                    self.parked.insert(stream, letter);
                }
            }
            ConsumerOp::DropLetter { stream } => {
                self.dropped = self.dropped.saturating_add(self.take(stream).is_some().into());
            }
            ConsumerOp::Acks { consumer, stream } if consumer > state.ack_floor.consumer => {
                self.take(stream);
                self.kept_keys.remove(&stream);
            }
            ConsumerOp::KeepKey { stream, key } if state.pending.contains_key(&stream) => {
                self.kept_keys.insert(stream, key);
            }
            ConsumerOp::ResetSequence { .. } => {
                (self.letters, self.numbers, self.parked, self.reserved) = Default::default();
                self.kept_keys.clear();
            }
            ConsumerOp::Passed { stream: sequence, timestamp: time } => {
                self.trail.pass(Landmark { sequence, time });
            }
            ConsumerOp::Reserve { stream: sequence, timestamp } => {
                self.reserved.insert(Reservation { sequence, timestamp });
            }
            ConsumerOp::Unreserve { stream: sequence, timestamp } => {
                self.reserved.remove(&Reservation { sequence, timestamp });
            }
            _ => {}
        }
    }

    /// Drops the reservations that the deliveries have reached, and the oldest keys that no worker has.
    pub(super) fn prune(&mut self, state: &ConsumerState) {
        while self.reserved.first().is_some_and(|it| it.sequence <= state.delivered.stream) {
            self.reserved.pop_first();
        }
        while self.kept_keys.keys().next().is_some_and(|it| !state.pending.contains_key(it)) {
            self.kept_keys.pop_first();
        }
    }

    /// Puts this state before the rest of a snapshot, in the oldest format that can hold it.
    pub(super) fn prepend_to(&self, rest: Bytes) -> Bytes {
        let own = if self.trail != Trail::default() {
            postcard::to_vec(&(
                WITH_TRAIL,
                self,
                &self.parked,
                self.dropped,
                &self.reserved,
                &self.kept_keys,
                &self.trail,
            ))
        } else if !self.kept_keys.is_empty() {
            postcard::to_vec(&(
                WITH_KEYS,
                self,
                &self.parked,
                self.dropped,
                &self.reserved,
                &self.kept_keys,
            ))
        } else if !self.reserved.is_empty() {
            postcard::to_vec(&(WITH_RESERVED, self, &self.parked, self.dropped, &self.reserved))
        } else if self.dropped > 0 || !self.parked.is_empty() {
            postcard::to_vec(&(WITH_PARKED, self, &self.parked, self.dropped))
        } else if self.is_used() {
            postcard::to_vec(&(IN_SNAPSHOT, self))
        } else {
            return rest;
        };
        [&own.expect("maps have a length")[..], &rest[..]].concat().into()
    }

    /// Splits a snapshot into this state and the rest.
    pub(super) fn split(data: &Bytes) -> Result<(Self, Bytes), WireError> {
        let [
            format @ (IN_SNAPSHOT | WITH_PARKED | WITH_RESERVED | WITH_KEYS | WITH_TRAIL),
            own @ ..,
        ] = &data[..]
        else {
            return Ok((Self::default(), data.clone()));
        };
        let malformed = |_| {
            let fault = Fault::Text("a list of dead letters");
            WireError { format: "consumer_state", field: "extensions", offset: 1, fault }
        };
        let (mut this, mut rest) = postcard::take_from_bytes::<Self>(own).map_err(malformed)?;
        if *format != IN_SNAPSHOT {
            ((this.parked, this.dropped), rest) =
                postcard::take_from_bytes(rest).map_err(malformed)?;
        }
        if matches!(*format, WITH_RESERVED | WITH_KEYS | WITH_TRAIL) {
            (this.reserved, rest) = postcard::take_from_bytes(rest).map_err(malformed)?;
        }
        if matches!(*format, WITH_KEYS | WITH_TRAIL) {
            (this.kept_keys, rest) = postcard::take_from_bytes(rest).map_err(malformed)?;
        }
        if *format == WITH_TRAIL {
            (this.trail, rest) = postcard::take_from_bytes(rest).map_err(malformed)?;
        }
        this.numbers = this.letters.iter().map(|(number, it)| (it.sequence, *number)).collect();
        Ok((this, data.slice_ref(rest)))
    }

    /// Notices deferred or reordered messages in a state from a backup, which has only that part.
    pub(super) fn installed(&mut self, state: &ConsumerState) {
        let deliveries: Vec<_> = state.pending.values().map(|pending| pending.sequence).collect();
        self.reordered |= !deliveries.is_sorted() || state.deferred().next().is_some();
    }
}

/// Like [`steps::apply`], for a consumer that may have these features.
pub(super) fn apply(
    (state, reordered): (&mut ConsumerState, &mut bool),
    rules: &Rules,
    step: &ConsumerOp,
    keeps_exhausted: bool,
) -> Result<(), StepError> {
    match *step {
        _ if rules.acks != AckPolicy::Explicit => {}
        ConsumerOp::Defer { stream } if stream > state.delivered.stream => {
            state.redelivered.insert(stream, 0);
            (state.delivered.stream, *reordered) = (stream, true);
        }
        ConsumerOp::Delivered { consumer, stream, timestamp, .. }
            if *reordered
                && consumer > state.delivered.consumer
                && stream > state.ack_floor.stream
                && state.is_deferred(stream) =>
        {
            state.redelivered.remove(&stream);
            state.pending.insert(stream, Pending { sequence: consumer, timestamp });
        }
        ConsumerOp::Acks { consumer, stream } if *reordered => {
            if consumer > state.ack_floor.consumer {
                state.pending.remove(&stream);
                state.redelivered.remove(&stream);
                raise_floor(state, consumer);
            }
            return Ok(());
        }
        ConsumerOp::DeadLetter { stream, .. } => {
            if let Some(pending) = state.pending.get(&stream) {
                // The floor moves as for an acknowledgement, but the message stays needed.
                let consumer = pending.sequence.max(state.ack_floor.consumer.next());
                let (ack, deliveries) =
                    (ConsumerOp::Acks { consumer, stream }, state.deliveries(stream));
                apply((state, reordered), rules, &ack, keeps_exhausted)?;
                state.redelivered.insert(stream, deliveries);
            }
        }
        _ => {}
    }
    steps::apply(state, rules, step, keeps_exhausted)
}

/// Moves both floors after the acknowledgement of a delivery, if deliveries are reordered.
fn raise_floor(state: &mut ConsumerState, acknowledged: Sequence) {
    let (from, floor) = (state.ack_floor.stream.next(), &mut state.ack_floor);
    let end = state.pending.keys().next().copied().unwrap_or(state.delivered.stream.next());
    let deferred = state.redelivered.range(from..end.max(from)).find(|(_, count)| **count == 0);
    floor.stream = floor.stream.max(deferred.map_or(end, |(first, _)| *first).previous());
    // Only a scan finds the oldest delivery, so with many pending messages this floor lags a little.
    if acknowledged.get().is_multiple_of(state.pending.len() as u64 / SCANNED_PER_ACK + 1) {
        let oldest = state.pending.values().map(|pending| pending.sequence.previous()).min();
        floor.consumer = floor.consumer.max(oldest.unwrap_or(state.delivered.consumer));
    }
}
