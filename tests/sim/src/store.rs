//! A stream's store on a simulated disk: the [in-memory store](memory::Store) of the core, with
//! injected corruption.

mod falsify;

use std::collections::BTreeMap;

use bytes::Bytes;
use jetwake::command::StoreChange;
use jetwake::event::{Damage, Event, LostMessages, StoreMark, StoredMessage};
use jetwake::ids::{ByteCount, LoadId, Sequence};
use jetwake::internals::memory::Contents;
use jetwake::memory;

/// The contents of a store, and its corruption.
#[derive(Clone, Debug, Default)]
pub struct Store {
    pub(crate) data: memory::Store,
    /// The unreadable ranges by first sequence: the last sequence, and whether the number of
    /// messages is known.
    lost: BTreeMap<Sequence, (Sequence, bool)>,
    /// Whether the whole store was lost, and has not been cleared since.
    missing: bool,
    /// The falsified messages, with their new bytes.
    falsified: BTreeMap<Sequence, Bytes>,
}

impl Store {
    pub const fn mark(&self) -> Option<StoreMark> {
        self.data.mark
    }

    /// Whether the store keeps a snapshot, marked by a zero byte, because it lacks some of its messages.
    pub(crate) fn awaits_messages(&self) -> bool {
        self.data.only_adds.as_ref().is_some_and(|it| it.starts_with(&[0]))
    }

    /// The value of the last [`StoreChange::OnlyAdds`].
    pub fn only_adds(&self) -> Option<Bytes> {
        self.data.only_adds.clone()
    }

    /// The value of the last [`StoreChange::Configure`].
    pub fn configured(&self) -> Option<Bytes> {
        self.data.configured.clone()
    }

    /// The value of the last [`StoreChange::Schedules`].
    pub fn schedules(&self) -> Option<Bytes> {
        self.data.schedules.clone()
    }

    pub const fn messages(&self) -> &BTreeMap<Sequence, Bytes> {
        &self.data.messages
    }

    /// Whether everything that was written is readable.
    pub fn is_sound(&self) -> bool {
        let lost = self.lost.iter().any(|(first, (last, _))| self.count(*first, *last) > 0);
        !lost && !self.missing
    }

    /// The number of unreadable messages.
    /// Removes the messages after a sequence, with what is known of their damage.
    pub(crate) fn cut(&mut self, after: Sequence) {
        self.data.cut(after);
        self.falsified.retain(|sequence, _| *sequence <= after);
        self.lost.retain(|first, _| *first <= after);
        self.lost.values_mut().for_each(|(last, _)| *last = after.min(*last));
    }

    pub(crate) fn unreadable(&self) -> u64 {
        self.lost.iter().map(|(first, (last, _))| self.count(*first, *last)).sum()
    }

    /// Whether a message is in an unreadable range.
    pub(crate) fn is_lost(&self, sequence: Sequence) -> bool {
        self.lost_around(sequence).is_some()
    }

    /// The damage that a starting process finds.
    pub fn damage(&self) -> Option<Damage> {
        self.missing.then(|| damage("the database was moved aside".into()))
    }

    /// Makes up to `most` consecutive messages unreadable. Returns whether it did.
    pub fn lose_messages(&mut self, pick: u64, most: u64, counted: bool) -> bool {
        self.pick_range(pick, most)
            .is_some_and(|(first, last)| self.lose_range(first, last, counted))
    }

    /// The first and last of up to `most` consecutive messages.
    pub(crate) fn pick_range(&self, pick: u64, most: u64) -> Option<(Sequence, Sequence)> {
        let place = pick.checked_rem(self.data.messages.len() as u64)?;
        let mut run = self.data.messages.keys().skip(place as usize).take(most.max(1) as usize);
        let first = *run.next()?;
        Some((first, run.next_back().copied().unwrap_or(first)))
    }

    /// Describes the first messages that cannot be read.
    pub(crate) fn first_lost(&self) -> Option<Damage> {
        let mut lost = self.lost.iter().filter(|(first, (last, _))| self.count(**first, *last) > 0);
        lost.find_map(|(first, (last, _))| self.lost(*first, *last)).map(|lost| lost.damage)
    }

    /// Makes a range unreadable, unless it overlaps one that is. Returns whether it did.
    pub(crate) fn lose_range(&mut self, first: Sequence, last: Sequence, counted: bool) -> bool {
        let apart = self.lost.range(..=last).next_back().is_none_or(|(_, (end, _))| *end < first);
        if apart {
            self.lost.insert(first, (last, counted));
        }
        apart
    }

    /// The arguments of [`lose_range`](Self::lose_range) for each unreadable range.
    pub(crate) fn lost_ranges(&self) -> Vec<(Sequence, Sequence, bool)> {
        self.lost.iter().map(|(first, (last, counted))| (*first, *last, *counted)).collect()
    }

    pub fn lose_all(&mut self) {
        *self = Self { missing: true, ..Self::default() };
    }

    fn count(&self, first: Sequence, last: Sequence) -> u64 {
        self.data.messages.range(first..=last).count() as u64
    }

    /// The lost messages at which a read from `first` fails, if it does.
    pub fn lost(&self, first: Sequence, last: Sequence) -> Option<LostMessages> {
        let (first, _) = self.data.messages.range(first..=last.max(first)).next()?;
        let (first, last, counted) = self.lost_around(*first)?;
        let count = counted.then(|| self.count(first, last));
        let damage = damage(format!("the messages from {first}: wrong checksum"));
        Some(LostMessages { first, last, count, damage })
    }

    fn lost_around(&self, sequence: Sequence) -> Option<(Sequence, Sequence, bool)> {
        let (first, (last, counted)) = self.lost.range(..=sequence).next_back()?;
        (sequence <= *last).then_some((*first, *last, *counted))
    }

    /// Describes how a change violates the contract of commands, if it does.
    pub fn objection(&self, change: &StoreChange, mark: &StoreMark) -> Option<String> {
        self.data.check(change, mark).err()
    }

    /// Performs a change without checking it. It removes the corruption that it overwrites.
    pub fn apply(&mut self, change: &StoreChange, mark: &StoreMark) {
        self.data.apply(change, mark);
        match change {
            StoreChange::Mend(repair) => {
                let rest = self.lost_around(repair.last).filter(|(_, to, _)| *to > repair.last);
                let head = self.lost_around(repair.first).filter(|(from, ..)| *from < repair.first);
                self.lost.retain(|from, (to, _)| *to < repair.first || *from > repair.last);
                self.lost.extend(
                    head.map(|(from, _, counted)| (from, (repair.first.previous(), counted))),
                );
                self.lost.extend(rest.map(|(_, to, counted)| (repair.last.next(), (to, counted))));
            }
            StoreChange::Clear => (self.lost, self.missing) = (BTreeMap::new(), false),
            _ => {}
        }
    }

    /// Performs a [`Command::Read`](jetwake::command::Command::Read), up to the first lost message.
    pub fn read(
        &self,
        first: Sequence,
        last: Sequence,
        most: usize,
        bytes: ByteCount,
    ) -> (Vec<StoredMessage>, Option<Sequence>) {
        let (mut messages, mut next) = self.data.read(first, last, most, bytes);
        if let Some(lost) = messages.iter().position(|at| self.lost_around(at.sequence).is_some()) {
            next = Some(messages[lost].sequence);
            messages.truncate(lost);
        }
        (messages, next)
    }

    /// The event that completes a read.
    pub(crate) fn answer(
        &self,
        load: LoadId,
        (first, last): (Sequence, Sequence),
        (most, bytes): (usize, ByteCount),
    ) -> Event {
        match self.lost(first, last) {
            Some(lost) => Event::MessagesLost { load, lost },
            None => {
                let (messages, next) = self.read(first, last, most, bytes);
                Event::Read { load, messages, next }
            }
        }
    }
}

impl Contents for Store {
    type Write = (StoreChange, StoreMark);

    fn perform(&mut self, (change, mark): &Self::Write) {
        self.apply(change, mark);
    }
}

fn damage(what: String) -> Damage {
    Damage { file: "store".into(), offset: None, what }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jetwake::command::Place;
    use jetwake::ids::Index;

    fn mark(applied: u64, first: u64, last: u64) -> StoreMark {
        StoreMark {
            applied: Index::new(applied),
            first: Sequence::new(first),
            last: Sequence::new(last),
            ..StoreMark::default()
        }
    }

    fn messages(sequences: &[u64]) -> StoreChange {
        let block = Bytes::from(vec![4; sequences.len() * 10]);
        let place = |(at, sequence): (usize, &u64)| Place {
            sequence: Sequence::new(*sequence),
            offset: at as u32 * 10,
            length: 10,
        };
        StoreChange::Messages { block, places: sequences.iter().enumerate().map(place).collect() }
    }

    #[test]
    fn keeps_messages_and_removes_ranges() {
        let mut store = Store::default();
        let change = messages(&[1, 2, 3, 5, 9]);
        assert_eq!(store.objection(&change, &mark(1, 1, 9)), None);
        store.apply(&change, &mark(1, 1, 9));
        let remove = StoreChange::Remove(vec![
            (Sequence::new(2), Sequence::new(2)),
            (Sequence::new(4), Sequence::new(8)),
        ]);
        assert_eq!(store.objection(&remove, &mark(2, 1, 9)), None);
        store.apply(&remove, &mark(2, 1, 9));
        let left: Vec<_> = store.messages().keys().map(|sequence| sequence.get()).collect();
        assert_eq!(left, [1, 3, 9]);
        let all = Sequence::new(1)..=Sequence::new(9);
        let (read, next) = store.read(*all.start(), *all.end(), 2, ByteCount::new(1000));
        assert_eq!((read.len(), next), (2, Some(Sequence::new(9))));
        let (read, next) = store.read(*all.start(), *all.end(), 9, ByteCount::new(1));
        assert_eq!((read.len(), next), (1, Some(Sequence::new(3))));
    }

    #[test]
    fn a_repair_leaves_the_rest_of_a_lost_range_lost() {
        let (mut store, at) = (Store::default(), Sequence::new);
        store.apply(&messages(&[1, 2, 3]), &mark(1, 1, 3));
        store.lose_range(at(1), at(3), true);
        let (first, last, block, places) = (at(2), at(2), Bytes::new(), Vec::new());
        let repair = jetwake::command::RepairRange { first, last, block, places };
        store.apply(&StoreChange::Mend(repair.into()), &mark(1, 1, 3));
        assert_eq!([1, 2, 3].map(|it| store.is_lost(at(it))), [true, false, true]);
    }

    #[test]
    fn rejects_inconsistent_changes() {
        let mut store = Store::default();
        store.apply(&messages(&[1, 2, 3]), &mark(5, 1, 3));
        let (sequence, block) = (Sequence::new(4), Bytes::from_static(&[4; 10]));
        let outside = StoreChange::Messages {
            block: block.clone(),
            places: vec![Place { sequence, offset: 5, length: 6 }],
        };
        let wrong_op = StoreChange::Messages {
            block: Bytes::from_static(&[5; 10]),
            places: vec![Place { sequence, offset: 0, length: 10 }],
        };
        let backwards = StoreChange::Remove(vec![(Sequence::new(3), Sequence::new(2))]);
        for (change, mark, words) in [
            (messages(&[3]), mark(6, 1, 3), "stores message 3 after message 3"),
            (messages(&[5, 4]), mark(6, 1, 5), "stores message 4 after message 5"),
            (messages(&[4]), mark(6, 1, 3), "marks 3 as the last"),
            (outside, mark(6, 1, 4), "at 5..11 of a block of 10 bytes"),
            (wrong_op, mark(6, 1, 4), "with the op 5"),
            (backwards, mark(6, 1, 3), "the range 3..=2"),
            (StoreChange::Mark, mark(4, 1, 3), "moves applied back"),
            (StoreChange::Mark, mark(6, 1, 2), "moves the last sequence back"),
            (StoreChange::Mark, mark(6, 5, 3), "as the first"),
        ] {
            let objection = store.objection(&change, &mark).expect(words);
            assert!(objection.contains(words), "{objection}");
        }
    }
}
