//! Knows which further accounts may have work, so that a step does not visit the others.
//!
//! Invariant: an account that is not *active* has nothing due, and its earliest timer is in `timers`.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::internal::sorted::SortedSet;
use crate::time::Time;
use crate::wake::Wake;

#[derive(Clone, Copy, Debug)]
enum State {
    Active,
    Resting(Option<(Time, Wake)>),
}

#[derive(Debug, Default)]
pub(super) struct Agenda {
    /// The state of each account, by its number.
    states: Vec<State>,
    /// The active accounts, in the order of their turns.
    active: VecDeque<usize>,
    timers: SortedSet<((Time, Wake), usize)>,
}

impl Agenda {
    /// Notes that an account's state may have changed.
    pub(super) fn activate(&mut self, number: usize) {
        self.states.resize(self.states.len().max(number + 1), State::Resting(None));
        let before = self.states.get_mut(number).map(|it| core::mem::replace(it, State::Active));
        if let Some(State::Resting(timer)) = before {
            timer.map(|timer| self.timers.remove(&(timer, number)));
            self.active.push_back(number);
        }
    }

    pub(super) fn active(&self) -> impl Iterator<Item = usize> {
        self.active.iter().copied()
    }

    /// Ends the turn of the first active account, which still has work.
    pub(super) fn rotate(&mut self) {
        self.active.rotate_left(self.active.len().min(1));
    }

    /// Lets the first active account rest until its timer.
    pub(super) fn rest(&mut self, timer: Option<(Time, Wake)>) {
        if let Some(number) = self.active.pop_front()
            && let Some(state) = self.states.get_mut(number)
        {
            *state = State::Resting(timer);
            self.timers.extend(timer.map(|timer| (timer, number)));
        }
    }

    /// The earliest timer of a resting account.
    pub(super) fn deadline(&self) -> Option<(Time, Wake)> {
        self.timers.first().map(|(timer, _)| *timer)
    }

    /// Activates the accounts whose timers have expired.
    pub(super) fn expire(&mut self, now: Time) {
        while let Some(&(_, number)) = self.timers.first().filter(|((time, _), _)| *time <= now) {
            self.activate(number);
        }
    }
}
