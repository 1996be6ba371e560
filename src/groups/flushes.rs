//! Decides which leader sends its queued proposals next.
//!
//! A record costs about the same on every replica, however many entries it has. When many groups
//! are busy, sending each proposal at once would spend the processor on records of one entry. With
//! [`Options::flushes_in_flight`](crate::options::Options::flushes_in_flight) the groups take turns
//! at the pace of the local disk, and their proposals accumulate while they wait.
//!
//! On a slow disk, turns would put the groups' fsyncs in a row. There all that wait share the next
//! fsync, and their proposals accumulate during it.

use alloc::collections::VecDeque;

use super::Groups;
use crate::ids::{GroupId, WriteId};
use crate::internal::common::Common;
use crate::internal::sorted::SortedSet;
use crate::time::{Duration, Time};

/// The time after which a flush no longer holds others back. Followers can commit without the
/// leader's disk, and a leader learns only from such commits that its disk has stalled.
const MAX_WAIT: Duration = Duration::from_millis(50);
/// A disk is slow if each of its last [`SAMPLES`] writes without a queue took this long.
const SLOW: Duration = Duration::from_millis(1);
const SAMPLES: u8 = 8;

/// The groups that have something to flush.
#[derive(Debug, Default)]
pub(super) struct Flushes {
    waiting: SortedSet<GroupId>,
    /// The first waiting group with this id or a higher one is next.
    turn: u32,
    /// The last write of each flush in flight, and when it stops counting.
    in_flight: VecDeque<(WriteId, Time)>,
    speed: Speed,
}

/// Measures the writes of flushes that find no other in flight.
#[derive(Debug, Default)]
struct Speed {
    /// The write that is being measured, and its start.
    sample: Option<(WriteId, Time)>,
    /// The slow samples that must still follow before the disk counts as slow; `None` before the first.
    doubts: Option<u8>,
}

impl Speed {
    fn written(&mut self, now: Time, through: WriteId) {
        if let Some((_, since)) = self.sample.take_if(|(write, _)| *write <= through) {
            let fewer = self.doubts.unwrap_or(0).saturating_sub(1);
            self.doubts = Some(if now.since(since) < SLOW { SAMPLES } else { fewer });
        }
    }

    fn is_slow(&self) -> bool {
        self.doubts == Some(0)
    }
}

impl Flushes {
    pub(super) fn insert(&mut self, group: GroupId) {
        if self.waiting.first() != Some(&group) {
            self.waiting.insert(group);
        }
    }

    pub(super) fn remove(&mut self, group: GroupId) {
        self.waiting.remove(&group);
    }

    pub(super) fn written(&mut self, now: Time, through: WriteId) {
        self.speed.written(now, through);
        while self.in_flight.pop_front_if(|(write, _)| *write <= through).is_some() {}
    }

    pub(super) fn written_ahead(&mut self, id: WriteId) {
        self.speed.sample.take_if(|(write, _)| *write == id);
        self.in_flight.retain(|(write, _)| *write != id);
    }

    /// When the next group may flush, unless a write completes earlier; `None` if none waits.
    pub(super) fn due(&self, now: Time, common: &Common) -> Option<Time> {
        let max = common.options.flushes_in_flight.filter(|_| !self.speed.is_slow());
        let is_full = max.is_some_and(|max| self.in_flight.len() >= max.get());
        let oldest = self.in_flight.front().filter(|_| is_full);
        (!self.waiting.is_empty()).then(|| oldest.map_or(now, |(_, until)| now.max(*until)))
    }
}

impl Groups {
    /// Flushes the next group. Returns false if none may flush now.
    pub(crate) fn flush_next(&mut self) -> bool {
        let (flushes, max) = (&mut self.flushes, self.common.options.flushes_in_flight);
        if flushes.due(self.now, &self.common) != Some(self.now) {
            return false;
        }
        let next = flushes.waiting.range(GroupId(flushes.turn)..).next();
        let Some(&id) = next.or(flushes.waiting.first()) else { return false };
        flushes.remove(id);
        let before = self.out.last_write();
        self.with(id, |group, context| group.member.raft.flush(context));
        if max.is_some() {
            let Flushes { turn, in_flight, speed, .. } = &mut self.flushes;
            *turn = id.0.wrapping_add(1);
            while in_flight.pop_front_if(|(_, until)| *until <= self.now).is_some() {}
            if self.out.last_write() > before {
                if in_flight.is_empty() {
                    speed.sample.get_or_insert((self.out.last_write(), self.now));
                }
                in_flight.push_back((self.out.last_write(), self.now + MAX_WAIT));
            }
        }
        true
    }
}
