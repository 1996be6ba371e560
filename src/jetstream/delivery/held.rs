//! Holds back the plain acks of a client that works through a large batch, so that they share a log
//! record with its next deliveries. Each fsync of their own would delay those deliveries.
//!
//! A held ack is like one that is still on its way: nobody waits for its confirmation, and it is
//! applied before anything that depends on it.

use alloc::vec::Vec;

use super::dispatcher::Dispatcher;
use super::requests::is_own_message;
use super::turn::Turn;
use crate::event::ClientMessage;
use crate::ids::Sequence;
use crate::time::{Duration, Time};
use crate::wire::{Ack, AckPolicy, AckSubject};

/// Acks are held only while at least this many messages are unacknowledged.
const MIN_PENDING: usize = 256;
const MAX_HELD: usize = 4096;
const MAX_DELAY: Duration = Duration::from_millis(25);

#[derive(Debug, Default)]
pub(super) struct Held {
    acks: Vec<AckSubject>,
    /// The number of acks that may be held.
    limit: usize,
    pub(super) until: Option<Time>,
}

impl Dispatcher {
    /// Holds a message back if it is a plain ack that can wait. Returns whether it did.
    pub(super) fn hold(&mut self, now: Time, message: &ClientMessage) -> bool {
        let held = &mut self.held;
        if held.acks.len() < held.limit
            && message.reply.is_empty()
            && Ack::parse(&message.payload) == Some(Ack::Done)
            && let Some(ack) = AckSubject::parse(&message.subject)
            && (Sequence::new(1)..=self.delivered.stream).contains(&ack.stream)
        {
            held.acks.push(ack);
            held.until.get_or_insert(now + MAX_DELAY);
            return true;
        }
        false
    }

    /// Decides how many acks may be held, after a run.
    pub(super) fn limit_held(&mut self, turn: &Turn<'_>) {
        let (config, pending) = (turn.consumer.config(), turn.consumer.projected().pending.len());
        let can_wait = config.ack_policy == AckPolicy::Explicit
            && config.sample_freq.is_empty()
            && self.push.is_none()
            && self.pulls.len() == 0
            && pending >= MIN_PENDING;
        // The last ack of all releases the others.
        self.held.limit = if can_wait { (pending - 1).min(MAX_HELD) } else { 0 };
    }

    /// Applies the held acks, and holds no more until the next run.
    pub(super) fn apply_held(&mut self, turn: &mut Turn<'_>) {
        for ack in core::mem::take(&mut self.held).acks {
            if turn.has_room() && is_own_message(turn, &ack) {
                self.acks.acknowledge(turn, ack.stream);
                self.last_ack = Some(turn.context.wall_time());
            } else {
                turn.context.out.clients.counters.ignored_acks += 1;
            }
        }
    }
}
