//! Compares an index with pages with one that has none.

use alloc::format;
use alloc::vec::Vec;

use super::*;
use crate::command::Command;
use crate::event::Event;
use crate::ids::GroupId;
use crate::internal::outbox::Outbox;
use crate::internal::random::Random;
use crate::internal::work::Allowance;
use crate::memory::MemoryDisk;
use crate::time::{Duration, Time};

/// An index, and the driver that keeps its pages.
struct Paged {
    index: StreamIndex,
    resident: u64,
    now: Time,
    out: Outbox,
    disk: MemoryDisk,
    reads: usize,
}

impl Paged {
    fn step(&mut self) {
        self.index.write_pages((&mut self.out, GroupId(0)), self.now, self.resident);
        self.index.read_pages(&mut self.out, GroupId(0));
        while let Some(command) = self.out.pop() {
            assert_eq!(self.disk.perform(command), None::<Command>);
        }
        while let Some(event) = self.disk.poll() {
            let Event::PageRead { load, page } = event else { panic!("{event:?}") };
            assert_eq!(self.index.page_read(self.now, load, &page), Some(()));
            self.reads += 1;
        }
    }

    /// Repeats an operation until it has all its pages.
    fn run<T>(&mut self, mut act: impl FnMut(&mut StreamIndex) -> Result<T, Exhausted>) -> T {
        let attempt = |_| act(&mut self.index).inspect_err(|_| self.step()).ok();
        (0..1000).find_map(attempt).expect("the operation ends")
    }

    /// Replaces the index with one that is loaded from it.
    fn reload(&mut self) {
        let saved = self.index.save(Sequence::ZERO).unwrap();
        let live = self.index.oldest_first(0).map(|it| [Sequence::new(it.0); 2].into()).collect();
        self.index = StreamIndex::new(2);
        let mut removals = self.index.load(&saved, live, Sequence::MAX).unwrap();
        assert!(self.run(|it| removals.advance(it, &mut Allowance::new(4096))));
    }

    fn rows_in_memory(&self) -> u64 {
        self.index.oldest_first(0).filter(|(_, subject)| subject.is_some()).count() as u64
    }
}

/// Performs an operation, and returns the numbers that it has found.
fn perform(own: &mut Paged, kind: usize, (at, filter): (Sequence, &str)) -> Vec<u64> {
    let (filters, all) = (Filters::new([filter]), || Allowance::new(4096));
    let mut removed = Ranges::default();
    let numbers = |found: Vec<Sequence>| found.into_iter().map(Sequence::get).collect();
    match kind {
        0 => numbers(own.index.last_matching(&filters).into_iter().collect()),
        1 => [own.run(|it| it.first_at_or_after_time(at.get() as i64 / 3)).get()].into(),
        2 => numbers(own.run(|it| it.last_per_subject(&filters, at, 500)).unwrap_or_default()),
        3..6 => {
            let through = if kind == 3 { at.plus(3000) } else { Sequence::ZERO };
            let mut cursor = Cursor::new(filters, at).last_per_subject(through);
            let mut found = alloc::vec![own.run(|it| cursor.count(it, &mut all()))];
            for _ in 0..5 {
                let next = own.run(|it| cursor.peek(it, (Sequence::ZERO, 1), &mut all()));
                next.iter().for_each(|sequence| cursor.advance(&own.index, *sequence));
                found.extend(numbers(next));
            }
            found
        }
        6 => {
            let mut sweep = Sweep::matching(filter.as_bytes(), Sequence::new(at.get() / 2), 40);
            own.run(|it| sweep.advance(it, &mut all(), &mut removed));
            removed.into_vec().into_iter().map(|(first, _)| first.get()).collect()
        }
        _ => {
            let mut parts = [Deleted::Run(at, at.plus([0, 5, 1900][kind % 3]))].into();
            own.run(|it| it.remove_parts(&mut parts, &mut all(), &mut removed));
            [own.index.messages(), own.index.bytes(), own.index.first().get()].into()
        }
    }
}

#[test]
fn an_index_with_pages_gives_the_same_results_within_its_memory() {
    for (seed, resident) in [(1, 0), (2, 100), (3, 5000)] {
        let mut random = Random::new(seed);
        let mut both = [u64::MAX, resident].map(|resident| {
            let (index, (out, disk)) = (StreamIndex::new(1), Default::default());
            Paged { index, resident, now: Time::ZERO, out, disk, reads: 0 }
        });
        for round in 0..100 {
            let subjects = [3, 400][round / 25 % 2];
            for _ in 0..[3, 1200][random.below(2)] {
                let at = both[0].index.last().plus(1 + u64::from(random.below(2000) == 0));
                let subject =
                    format!("{}.{}", u8::from(random.below(3000) == 0), random.below(subjects));
                let (size, time) = (30 + random.below(9) as u32, at.get() as i64 / 3);
                for own in &mut both {
                    assert!(own.index.append(at, subject.as_bytes(), size, time));
                }
            }
            let at = Sequence::new(random.below(both[0].index.last().get() as usize) as u64);
            let (kind, filter) = (random.below(10), [">", "1.*", "*.1", "0.2"][random.below(4)]);
            let [plain, paged] = both.each_mut().map(|own| {
                own.now = own.now + Duration::from_millis(700);
                own.step();
                if round % 7 == 0 && own.index.is_paging() && own.index.messages > 0 {
                    own.reload();
                }
                perform(own, kind, (at, filter))
            });
            assert_eq!(paged, plain, "seed {seed}, round {round}");
        }
        let [plain, paged] = &mut both;
        for _ in 0..8 {
            paged.now = paged.now + Duration::from_secs(1);
            paged.step();
        }
        let rows = (paged.rows_in_memory(), plain.rows_in_memory(), paged.reads);
        assert!(rows.0 <= resident + 2 * CHUNK && rows.1 > 20_000 && rows.2 > 30, "{rows:?}");
        paged.run(|index| index.require_all());
        for sequence in 0..=plain.index.last {
            // A load frees the numbers of subjects early, so compare their texts.
            let values = |own: &Paged| {
                let [time, _, size, before, after] = own.index.slot(sequence)?.values();
                let (subject, count) = own.index.subject_of(Sequence::new(sequence))?;
                Some((subject.to_vec(), [count, time, size, before, after]))
            };
            assert_eq!(values(paged), values(plain), "seed {seed}, message {sequence}");
        }
    }
}

/// An index with messages 1 to 9,000, whose chunks have every form.
fn sample() -> Paged {
    let (index, (out, disk)) = (StreamIndex::new(1), Default::default());
    let mut own = Paged { index, resident: 3000, now: Time::ZERO, out, disk, reads: 0 };
    for at in (1..=9000).filter(|at| *at > 2100 || at % 50 == 1) {
        let subject = format!("s.{}", at % 1000);
        assert!(own.index.append(Sequence::new(at), subject.as_bytes(), 30, at as i64 / 100));
        own.step();
    }
    own
}

#[test]
fn the_encoding_changes_only_with_its_version() {
    let saved = sample().index.save(Sequence::ZERO).unwrap();
    assert_eq!(
        saved.last_chunk().map(|it| u64::from_le_bytes(*it)),
        Some(18_072_041_881_553_539_625)
    );
}

#[test]
fn a_saved_index_is_used_only_if_it_has_every_stored_message() {
    for (first, end, expected) in [
        (2101, 9000, Some(true)),
        (5000, 9999, Some(true)),
        (2100, 9000, Some(false)),
        (2101, 8999, None),
        (7000, 9000, None),
    ] {
        let (mut own, live @ (first, end)) = (sample(), (Sequence::new(first), Sequence::new(end)));
        let saved = core::mem::replace(&mut own.index, StreamIndex::new(2)).save(end).unwrap();
        let removals = own.index.load(&saved, [live].into(), end);
        let used =
            removals.map(|mut it| own.run(|index| it.advance(index, &mut Allowance::new(99))));
        assert_eq!(
            (used, own.index.first() == first),
            (expected, expected == Some(true)),
            "{live:?}"
        );
    }
}
