//! The parts of a consumer's info that only a leader that delivers to clients knows.

use alloc::string::String;
use alloc::vec::Vec;

use super::Consumer;
use crate::ids::Sequence;
use crate::time::Time;
use crate::wire::{
    ConsumerInfo, ConsumerOp, ConsumerState, GoTime, PriorityGroupState, SequenceActivity,
    SequencePair,
};

/// The state of delivery when it was last asked for. Times are on the wall clock.
#[derive(Clone, Debug, Default)]
pub(crate) struct LiveInfo {
    /// Messages not yet delivered.
    pub(crate) undelivered: u64,
    /// The stream has removed all matching messages through this one.
    pub(crate) removed: Sequence,
    /// Deferred messages that the filters no longer match.
    pub(crate) excluded: usize,
    /// Waiting pull requests.
    pub(crate) waiting: usize,
    /// Whether a client is subscribed to the deliver subject.
    pub(crate) bound: bool,
    pub(crate) last_delivery: Option<Time>,
    pub(crate) last_ack: Option<Time>,
    /// The pinned client's id, and the time at which it was pinned.
    pub(crate) pin: Option<(String, Time)>,
}

/// The wall-clock times with which the next leader starts. Snapshots omit those of the info, as in nats-server.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    pub(crate) delivery: Option<Time>,
    pub(crate) ack: Option<Time>,
    /// A timestamp that the last delivering leader's clock has passed. Snapshots keep it.
    pub(crate) passed: Option<i64>,
    /// The time at which steps are being applied; `None` while an only replica replays its log.
    pub(crate) now: Option<Time>,
}

const SECOND: i64 = 1_000_000_000;

/// The earliest time of a pending message, in seconds.
fn earliest(state: &ConsumerState) -> i64 {
    state.pending.values().map(|pending| pending.timestamp).min().unwrap_or(0) / SECOND
}

impl Activity {
    /// The base of a snapshot's times: the second after `passed`. The earliest time stands for an
    /// unknown one, because earlier releases always wrote that, even for a delayed `-NAK`.
    pub(super) fn base(&self, state: &ConsumerState) -> i64 {
        let unknown = earliest(state);
        match self.passed.map(|passed| passed / SECOND + 1) {
            None => unknown,
            Some(base) if base == unknown => base + 1,
            Some(base) => base,
        }
    }

    /// Notes a snapshot with this [`base`](Self::base).
    pub(super) fn installed(&mut self, state: &ConsumerState, base: i64) {
        let is_known = base != earliest(state);
        self.passed = base.saturating_sub(1).checked_mul(SECOND).filter(|_| is_known);
    }

    /// Notes a committed step that follows the delivery `last`.
    pub(super) fn note(&mut self, step: &ConsumerOp, last: SequencePair) {
        match *step {
            ConsumerOp::Delivered { consumer, timestamp, .. } if consumer > last.consumer => {
                self.delivery = u64::try_from(timestamp).ok().map(Time::from_nanos);
                self.passed = Some(timestamp);
            }
            ConsumerOp::Acks { .. } => self.ack = self.now.or(self.ack),
            ConsumerOp::ResetSequence { .. } => (self.delivery, self.ack) = (None, None),
            _ => {}
        }
    }
}

impl Consumer {
    /// Completes the info, if this replica delivers to clients. The result includes uncommitted
    /// steps, so that a client sees the effect of the acknowledgements that it has sent.
    pub(crate) fn add_live_info(&self, info: &mut ConsumerInfo) {
        let state = if self.live.is_some() { self.projected() } else { &self.state };
        let count = |length: usize| i64::try_from(length).unwrap_or(i64::MAX);
        let deferred =
            if self.has_keys() || self.extensions.reordered { state.deferred().count() } else { 0 };
        if self.config.max_deliver != 1 {
            info.num_redelivered = count(state.redelivered.len() - deferred);
        }
        let Some(live) = &self.live else { return };
        // No step moves the ack floor without a delivery, so the state lags behind a purge.
        let first_pending = state
            .pending
            .keys()
            .copied()
            .take(1)
            .chain(state.deferred().take(deferred.min(1)))
            .min();
        let removed =
            first_pending.map_or(live.removed, |first| live.removed.min(first.previous()));
        // As in nats-server, a replicated consumer that starts after a purge has no floor yet.
        let is_unmoved =
            state.ack_floor == SequencePair::default() && removed <= state.delivered.stream;
        let removed = if is_unmoved { Sequence::ZERO } else { removed };
        let at = |pair: SequencePair, time: Option<Time>| SequenceActivity {
            consumer_seq: pair.consumer.get(),
            stream_seq: pair.stream.max(removed).get(),
            last_active: time.map(GoTime::from_time),
        };
        info.delivered = at(state.delivered, live.last_delivery);
        info.ack_floor = at(state.ack_floor, live.last_ack);
        info.num_ack_pending = count(state.pending.len());
        info.num_waiting = count(live.waiting);
        (info.num_pending, info.push_bound) =
            (live.undelivered + deferred.saturating_sub(live.excluded) as u64, live.bound);
        let pin = live.pin.as_ref();
        let group = self.config.priority_groups.first().map(|group| PriorityGroupState {
            group: group.clone(),
            pinned_client_id: pin.map(|(id, _)| id.clone()).unwrap_or_default(),
            pinned_ts: pin.map_or(GoTime::ZERO, |(_, since)| GoTime::from_time(*since)),
        });
        info.priority_groups = Vec::from_iter(group);
    }
}
