//! Counts the work that grows with a node's data, and spreads it over steps between other events.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use core::fmt;
use core::panic::{RefUnwindSafe, UnwindSafe};
use core::sync::atomic::{AtomicUsize, Ordering};

use crate::time::{Duration, Time};

/// The visits that the removal of one message counts as.
const REMOVAL: u32 = 4;
/// The visits that freeing one item of [`Garbage`] counts as.
const FREEING: usize = 16;
/// A search only reads, so its steps have this many times the visits of others.
const SEARCH_FACTOR: usize = 4;
/// Each search may use this fraction of a step, even if others have used up the node's allowance.
const STEP_PER_SEARCH: usize = 16;
/// The time between two steps. It only has to end the driver's turn.
pub(crate) const PAUSE: Duration = Duration::from_micros(10);

/// The work that a node has done since it started, from [`Node::work`](crate::Node::work). The
/// counts depend only on the events, and wrap around at `usize::MAX`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Work {
    /// The messages, subjects and filters that it has looked at or freed.
    pub visited: usize,
    /// The messages that it has removed one by one.
    pub removed: usize,
}

impl Work {
    /// The work that was done after `earlier`.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Self {
        Self {
            visited: self.visited.wrapping_sub(earlier.visited),
            removed: self.removed.wrapping_sub(earlier.removed),
        }
    }
}

/// One node's counters of [`Work`], and of its indexes' needs for pages. Clones share them. Only one thread counts, and they are atomic
/// so that a node stays `Sync`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Meter(Arc<[AtomicUsize; 3]>);

fn add(counter: &AtomicUsize, count: usize) {
    counter.store(counter.load(Ordering::Relaxed).wrapping_add(count), Ordering::Relaxed);
}

impl Meter {
    pub(crate) fn visit(&self, count: usize) {
        add(&self.0[0], count);
    }

    pub(crate) fn remove(&self) {
        add(&self.0[1], 1);
    }

    /// Notes that an index needs a page.
    pub(crate) fn note_fault(&self) {
        self.0[2].store(1, Ordering::Relaxed);
    }

    pub(crate) fn has_fault(&self) -> bool {
        self.0[2].load(Ordering::Relaxed) > 0
    }

    pub(crate) fn clear_fault(&self) {
        self.0[2].store(0, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> Work {
        let [visited, removed, _] = self.0.each_ref().map(|it| it.load(Ordering::Relaxed));
        Work { visited, removed }
    }
}

/// A step's allowance is used up, or the index must read a page. The operation continues when it is
/// called again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Exhausted;

/// The visits that a step has left.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Allowance(usize);

impl Allowance {
    pub(crate) const UNLIMITED: Self = Self(usize::MAX);

    pub(crate) const fn new(visits: usize) -> Self {
        Self(visits)
    }

    pub(crate) const fn left(self) -> usize {
        self.0
    }

    pub(crate) const fn visit(&mut self) -> Result<(), Exhausted> {
        self.spend(1)
    }

    pub(crate) const fn remove(&mut self) -> Result<(), Exhausted> {
        self.spend(REMOVAL as usize)
    }

    pub(crate) const fn spend(&mut self, visits: usize) -> Result<(), Exhausted> {
        let Some(left) = self.0.checked_sub(visits) else { return Err(Exhausted) };
        self.0 = left;
        Ok(())
    }

    /// Adds visits, as far as the allowance stays within `max`.
    pub(crate) fn add(&mut self, visits: usize, max: usize) {
        self.0 = self.0.max(self.0.saturating_add(visits).min(max));
    }
}

/// Data that is freed by iterating over it. Each item frees at most a few allocations.
pub(crate) trait Garbage:
    Iterator<Item = ()> + Send + Sync + UnwindSafe + RefUnwindSafe + 'static
{
}

impl<T: Iterator<Item = ()> + Send + Sync + UnwindSafe + RefUnwindSafe + 'static> Garbage for T {}

/// Schedules the steps of a node's long operations, and frees its large structures.
pub(crate) struct Scheduler {
    pub(crate) meter: Meter,
    step: u32,
    /// The time of the last step that continued an operation, and the steps postponed since.
    last: Option<(Time, u32)>,
    /// The time of the last search, and the visits that all searches have left at that time.
    searched: Option<(Time, usize)>,
    garbage: VecDeque<Box<dyn Garbage>>,
    free_at: Time,
}

impl fmt::Debug for Scheduler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scheduler").field("step", &self.step).finish_non_exhaustive()
    }
}

impl Scheduler {
    /// See [`Options::work_per_step`](crate::Options::work_per_step).
    pub(crate) fn new(visits: u32) -> Self {
        let (meter, garbage, step) = (Meter::default(), VecDeque::new(), visits.max(REMOVAL));
        Self { meter, step, last: None, searched: None, garbage, free_at: Time::ZERO }
    }

    /// The visits of one step.
    pub(crate) const fn step(&self) -> usize {
        self.step as usize
    }

    /// The time of the next step of an operation that has just had one.
    pub(crate) fn after_step(now: Time) -> Time {
        now + PAUSE * 2
    }

    /// Admits one step at each time, so that many operations delay other events no more than one
    /// does.
    ///
    /// # Errors
    /// The time at which to ask again. Those that ask first are first then.
    pub(crate) fn admit(&mut self, now: Time) -> Result<(), Time> {
        match &mut self.last {
            Some((time, postponed)) if *time == now => {
                *postponed = postponed.saturating_add(1);
                Err(now + PAUSE + Duration::from_nanos(u64::from(*postponed)))
            }
            last => {
                *last = Some((now, 0));
                Ok(())
            }
        }
    }

    /// Runs a search within the allowance that the node's searches share at each time.
    pub(crate) fn search<T>(&mut self, now: Time, search: impl FnOnce(&mut Allowance) -> T) -> T {
        let shared = self.searched.filter(|(time, _)| *time == now);
        let shared = shared.map_or(self.step().saturating_mul(SEARCH_FACTOR), |(_, left)| left);
        let mut allowance = Allowance(shared.saturating_add(self.step().div_ceil(STEP_PER_SEARCH)));
        let result = search(&mut allowance);
        self.searched = Some((now, shared.min(allowance.0)));
        result
    }

    /// Frees a large structure in later steps.
    pub(crate) fn discard(&mut self, now: Time, mut garbage: impl Garbage) {
        if garbage.nth(self.step() / FREEING / 8).is_some() {
            self.garbage.push_back(Box::new(garbage));
            self.free_at = self.free_at.max(Self::after_step(now));
        }
    }

    /// The time of the next step that frees something.
    pub(crate) fn deadline(&self) -> Option<Time> {
        (!self.garbage.is_empty()).then_some(self.free_at)
    }

    /// Handles an expired [`deadline`](Self::deadline).
    pub(crate) fn free(&mut self, now: Time) {
        if self.deadline().is_none_or(|time| time > now) {
            return;
        }
        let items = self.step().div_ceil(FREEING);
        let mut left = items;
        while let Some(garbage) = self.garbage.front_mut().filter(|_| left > 0) {
            left -= garbage.take(left).count();
            self.garbage.pop_front_if(|_| left > 0);
        }
        self.meter.visit((items - left) * FREEING);
        self.free_at = Self::after_step(now);
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn operations_that_are_due_together_take_turns() {
        let mut scheduler = Scheduler::new(4096);
        let mut due = [0, 1, 2].map(|operation| (Time::ZERO, operation));
        let mut order = Vec::new();
        for turn in 1..=6 {
            let now = Time::ZERO + Duration::from_millis(turn);
            due.sort_unstable();
            for (time, operation) in &mut due {
                let admitted = scheduler.admit(now).inspect(|()| order.push(*operation));
                *time = admitted.err().unwrap_or(Scheduler::after_step(now));
            }
        }
        assert_eq!(order, [0, 1, 2, 0, 1, 2]);
    }
}
