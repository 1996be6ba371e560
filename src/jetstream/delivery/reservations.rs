//! Lets a waiting client have a message as soon as its publish is committed.
//!
//! A node that leads both groups commits a reservation in the consumer's log while the stream commits
//! the message. It then sends the message without waiting for the commit of the delivery.
//!
//! Invariant: a message leaves early only under a committed reservation of this leadership that was
//! never withdrawn. A later leader counts each open reservation as a delivery, if its message exists.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

use super::acks::Redeliveries;
use super::dispatcher::{Dispatcher, Stop, propose_delivery};
use super::turn::{Source, Task, Turn};
use crate::command::Message;
use crate::consumer::{Consumer, Reservation};
use crate::ids::Sequence;
use crate::stream::Preview;
use crate::stream::index::StreamIndex;
use crate::subject::matches;
use crate::wire::{AckPolicy, ConsumerOp, SequencePair};

/// Maximum open reservations of a consumer.
const MAX_OPEN: usize = 16;

/// A reservation of this leadership.
#[derive(Debug)]
struct Own {
    reservation: Reservation,
    /// The number of its step; `None` once a later step may have cancelled it.
    step: Option<u64>,
}

/// What a delivery can rely on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cover {
    None,
    /// This leader has reserved it in the step with this number.
    Own(u64),
    /// An earlier leader may have sent the message.
    Inherited,
}

/// The open reservations, as they will be once all proposals are committed.
#[derive(Debug, Default)]
pub(super) struct Reservations {
    own: VecDeque<Own>,
    inherited: Vec<Reservation>,
}

impl Reservation {
    fn of(message: &Message) -> Self {
        Self { sequence: message.sequence, timestamp: message.time.as_timestamp() }
    }

    const fn of_preview(preview: &Preview) -> Self {
        Self { sequence: preview.sequence, timestamp: preview.timestamp }
    }
}

impl<'a> Source<'a> {
    /// The messages in flight, if this replica leads.
    pub(super) fn previews(self) -> impl Iterator<Item = &'a Preview> {
        self.stream.leadership().into_iter().flat_map(|it| it.previews.iter())
    }
}

/// Whether a consumer's leader may reserve deliveries.
fn may_reserve(turn: &Turn<'_>) -> bool {
    let config = turn.consumer.config();
    // A cumulative ack would cover a message that the next leader counts although it has not left.
    config.ack_policy == AckPolicy::Explicit
        // The next leader must be able to repeat a message that may not have left.
        && config.max_deliver != 1
        && !turn.consumer.has_keys()
        && !turn.is_volatile()
        && turn.raft.has_only_jetwake_members()
}

impl Reservations {
    /// The reservations at the start of a leadership.
    pub(super) fn inherit(consumer: &Consumer) -> Self {
        let inherited = consumer.extensions.reserved.iter().copied().collect();
        Self { own: VecDeque::new(), inherited }
    }

    pub(super) fn has_own(&self) -> bool {
        !self.own.is_empty()
    }

    /// The steps of this leader's reservations, from the last one on.
    pub(super) fn steps(&self) -> impl Iterator<Item = u64> {
        self.own.iter().rev().filter_map(|own| own.step)
    }

    /// The first sequence that an earlier leader has reserved.
    pub(super) fn first_inherited(&self) -> Option<Sequence> {
        self.inherited.first().map(|it| it.sequence)
    }

    /// What the first delivery of a message can rely on.
    pub(super) fn cover(&self, message: &Message) -> Cover {
        let reservation = Reservation::of(message);
        if self.inherited.contains(&reservation) {
            return Cover::Inherited;
        }
        let own = self.own.iter().find(|it| it.reservation == reservation);
        own.and_then(|it| it.step).map_or(Cover::None, Cover::Own)
    }

    /// Forgets the reservations through the last delivery, as the replicas do.
    fn reached(&mut self, delivered: Sequence) {
        self.own.retain(|it| it.reservation.sequence > delivered);
        self.inherited.retain(|it| it.sequence > delivered);
    }

    /// Stops relying on this leader's reservations, because the consumer may have been reset.
    pub(super) fn distrust(&mut self) {
        self.own.iter_mut().for_each(|it| it.step = None);
    }

    /// Reserves the matching messages in flight, for clients that can take `demand` of them.
    fn reserve(&mut self, turn: &mut Turn<'_>, filters: &[Bytes], demand: usize) {
        let Some(source) = turn.source else { return };
        if !source.stream.contents.has_readers() {
            turn.shared.tasks.push(Task::AskForPreviews);
        }
        let state = turn.consumer.projected();
        let (passed, pending) = (state.delivered.stream, state.pending.len());
        let room = turn.consumer.max_ack_pending(turn.context.limits).saturating_sub(pending);
        let max = MAX_OPEN.min(room).saturating_sub(self.inherited.len()).min(demand);
        let is_wanted = |it: &&Preview| {
            it.sequence > passed && filters.iter().any(|filter| matches(filter, &it.subject))
        };
        for reservation in source.previews().filter(is_wanted).map(Reservation::of_preview) {
            if self.own.len() >= max || !turn.has_room() {
                return;
            }
            let is_open = self.inherited.contains(&reservation)
                || self.own.iter().any(|it| it.reservation == reservation);
            if !is_open {
                let (Reservation { sequence: stream, timestamp }, before) =
                    (reservation, turn.consumer.steps_proposed());
                turn.propose(&ConsumerOp::Reserve { stream, timestamp });
                let step = Some(turn.consumer.steps_proposed()).filter(|step| *step > before);
                self.own.push_back(Own { reservation, step });
            }
        }
    }

    /// Withdraws the reservations whose messages are no longer in flight, so that the next leader
    /// does not count them. Call it when no stored message is about to be delivered.
    fn withdraw_unused(&mut self, turn: &mut Turn<'_>) {
        let source = turn.source;
        let is_in_flight = |reservation| {
            let mut previews = source.into_iter().flat_map(Source::previews);
            previews.any(|it| Reservation::of_preview(it) == reservation)
        };
        self.own.retain(|&Own { reservation, .. }| {
            let stays = is_in_flight(reservation) || !turn.has_room();
            if !stays {
                let Reservation { sequence: stream, timestamp } = reservation;
                turn.propose(&ConsumerOp::Unreserve { stream, timestamp });
            }
            stays
        });
    }
}

impl Dispatcher {
    /// Makes and withdraws reservations after a run of deliveries. Returns whether it would make more.
    pub(super) fn review_reservations(&mut self, turn: &mut Turn<'_>, stop: Stop) -> bool {
        self.reservations.reached(turn.consumer.projected().delivered.stream);
        if !matches!(stop, Stop::Reading | Stop::Searching) {
            self.reservations.withdraw_unused(turn);
        }
        let reserves = stop == Stop::Drained && may_reserve(turn);
        if reserves {
            self.reservations.reserve(turn, &self.filters, self.demand());
        }
        reserves
    }

    /// Counts the messages that an earlier leader may have sent, so that their clients can acknowledge them.
    pub(super) fn take_over(
        &mut self,
        turn: &mut Turn<'_>,
        index: &StreamIndex,
    ) -> Result<(), Stop> {
        while self.takes_over
            && self.reservations.first_inherited().is_some_and(|first| first <= index.last())
            && turn.consumer.projected().pending.len()
                < turn.consumer.max_ack_pending(turn.context.limits)
            && let Some(reader) = &mut self.reader
        {
            if turn.consumer.has_keys() || reader.undelivered(turn, index)? == 0 {
                self.takes_over = false;
            } else if let Some(message) = reader.peek(index, &self.acks.due, false) {
                self.takes_over = self.reservations.cover(message) == Cover::Inherited;
            } else {
                reader.read(turn, &Redeliveries::default(), (1, None), true)?;
                return Err(Stop::Reading);
            }
            if self.takes_over {
                self.count_as_sent(turn, index)?;
            }
        }
        Ok(())
    }

    /// Proposes the first delivery of the next message, which is read, without sending it.
    pub(super) fn count_as_sent(
        &mut self,
        turn: &mut Turn<'_>,
        index: &StreamIndex,
    ) -> Result<(), Stop> {
        let reader = self.reader.as_mut().filter(|_| turn.has_room()).ok_or(Stop::Busy)?;
        let message = reader.take(turn.context.now, index, false).ok_or(Stop::Reading)?;
        let stream = message.sequence;
        self.delivered = SequencePair { consumer: self.delivered.consumer.next(), stream };
        propose_delivery(turn, self.delivered, 1);
        self.acks.delivered(turn, stream, 1);
        self.acks.keys.iter_mut().for_each(|keys| keys.delivered(stream, &message.subject));
        self.reservations.reached(stream);
        Ok(())
    }
}
