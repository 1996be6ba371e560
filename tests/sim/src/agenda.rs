//! The simulator's queue of scheduled steps, ordered by time and then by insertion.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use jetwake::time::Time;

/// A priority queue. Its heap holds only small keys, so the items never move.
#[derive(Debug)]
pub(crate) struct Agenda<T> {
    /// The time, the insertion number, and the index in `things`.
    entries: BinaryHeap<Reverse<(Time, u64, usize)>>,
    things: Vec<Option<T>>,
    free: Vec<usize>,
    numbered: u64,
}

impl<T> Default for Agenda<T> {
    fn default() -> Self {
        Self { entries: BinaryHeap::new(), things: Vec::new(), free: Vec::new(), numbered: 0 }
    }
}

impl<T> Agenda<T> {
    pub(crate) fn put(&mut self, at: Time, due: T) {
        self.numbered += 1;
        let place = self.free.pop().unwrap_or_else(|| {
            self.things.push(None);
            self.things.len() - 1
        });
        self.things[place] = Some(due);
        self.entries.push(Reverse((at, self.numbered, place)));
    }

    /// Whether any scheduled item satisfies a predicate.
    pub(crate) fn any(&self, mut holds: impl FnMut(&T) -> bool) -> bool {
        self.things.iter().flatten().any(&mut holds)
    }

    /// The time of the last scheduled item that satisfies a predicate.
    pub(crate) fn last_at(&self, holds: impl Fn(&T) -> bool) -> Option<Time> {
        let entries = self
            .entries
            .iter()
            .filter(|Reverse((.., place))| self.things[*place].as_ref().is_some_and(&holds));
        entries.map(|Reverse((at, ..))| *at).max()
    }

    /// Removes the scheduled items that satisfy a predicate.
    pub(crate) fn cancel(&mut self, holds: impl Fn(&T) -> bool) {
        self.entries.retain(|Reverse((.., place))| {
            let is_cancelled = self.things[*place].take_if(|due| holds(due)).is_some();
            self.free.extend(is_cancelled.then_some(*place));
            !is_cancelled
        });
    }

    pub(crate) fn next_at(&self) -> Option<Time> {
        self.entries.peek().map(|Reverse((at, ..))| *at)
    }

    pub(crate) fn take(&mut self) -> Option<(Time, T)> {
        let Reverse((at, _, place)) = self.entries.pop()?;
        self.free.push(place);
        self.things[place].take().map(|due| (at, due))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_by_time_and_then_by_insertion() {
        let mut agenda = Agenda::default();
        for (at, name) in [(5, "late"), (1, "first"), (1, "second"), (3, "middle")] {
            agenda.put(Time::from_nanos(at), name);
        }
        assert_eq!(agenda.next_at(), Some(Time::from_nanos(1)));
        let order: Vec<_> = std::iter::from_fn(|| agenda.take().map(|(_, due)| due)).collect();
        assert_eq!(order, ["first", "second", "middle", "late"]);
    }
}
