//! Tests the queries against a scan of all messages, and their cost on a million subjects.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use proptest::prelude::*;

use super::*;
use crate::internal::work::Allowance;

const FILTERS: [&[&str]; 10] = [
    &[],
    &["a.1.x"],
    &["a.>"],
    &["*.2.*"],
    &["*.*"],
    &["b.*.y", "b.3.>", "a.0"],
    &["*.*.>"],
    &["none.*"],
    &["*.0", "*.1.x", "a.2.>", "b.2.*", "*.3.y", "d.*", "e.*", "f.*", "g.>", "b.1"],
    &["c.1.1.1.1.1.1.1.1.1.1.1.1.1.1.*.x"],
];

fn subject(number: u8) -> String {
    let long = "c.1.1.1.1.1.1.1.1.1.1.1.1.1.1";
    let number = usize::from(number);
    let (first, last) = (["a", "b", long][number % 3], ["", ".x", ".y"][number / 3 % 3]);
    format!("{first}.{}{last}", number / 9 % 4)
}

fn append(index: &mut StreamIndex, subject: &str) {
    let sequence = index.last().next();
    assert!(index.append(sequence, subject.as_bytes(), 30, 10 * sequence.get() as i64));
}

/// The matching messages from `from` on, of which those up to `through` are their subject's newest.
fn scan(index: &StreamIndex, filters: &[&str], from: Sequence, through: Sequence) -> Vec<Sequence> {
    let mut seen = alloc::collections::BTreeSet::new();
    let selected = |sequence: &Sequence| {
        let Some((subject, _)) = index.subject_of(*sequence) else { return false };
        let matches = |filter: &&str| crate::subject::matches(filter.as_bytes(), subject);
        (filters.is_empty() || filters.iter().any(matches))
            && (*sequence > through || seen.insert(subject))
    };
    let all = (from.get()..=index.last().get()).rev().map(Sequence::new);
    let mut found: Vec<_> = all.filter(selected).collect();
    found.reverse();
    found
}

/// The next matches of a cursor, without a limit on the search.
fn peek(cursor: &mut Cursor, index: &StreamIndex, from: Sequence, max: usize) -> Vec<Sequence> {
    cursor.peek(index, (from, max), &mut Allowance::new(usize::MAX)).expect("enough visits")
}

/// The first match at or after `from`, found in steps of this many visits.
fn next(
    index: &StreamIndex,
    filters: &Filters,
    mut from: Sequence,
    step: usize,
) -> Option<Sequence> {
    loop {
        let found = index.next_matching(filters, (&mut from, 1), &mut Allowance::new(step)).pop();
        if found.is_some() || from > index.last() {
            return found;
        }
    }
}

fn check_queries(index: &StreamIndex, texts: &[&str], from: Sequence) {
    let (filters, zero) = (Filters::new(texts), Sequence::ZERO);
    let (all, later) = (scan(index, texts, zero, zero), scan(index, texts, from, zero));
    assert_eq!(index.last_matching(&filters), all.last().copied());
    for step in [1, 40, usize::MAX] {
        assert_eq!(next(index, &filters, from, step), later.first().copied());
    }
    assert_eq!(Cursor::new(filters.clone(), from).pending(index), later.len() as u64);
    let mut newest = scan(index, texts, zero, from);
    newest.retain(|sequence| *sequence <= from);
    assert_eq!(
        index.last_per_subject(&filters, from, 5),
        Ok((newest.len() <= 5).then_some(newest))
    );
    let by_time = index.first_at_or_after_time(10 * from.get() as i64 - 3).unwrap();
    assert_eq!(by_time, index.at_or_after(from).unwrap_or(index.last().next()));
    if let [filter] = texts {
        let mut counts: Vec<_> = all.iter().filter_map(|at| index.subject_of(*at)).collect();
        counts.sort_unstable();
        counts.dedup();
        let page = counts.iter().copied().skip(2).take(3).collect();
        assert_eq!(index.subject_counts(filter.as_bytes(), 2, 3), (counts.len(), page));
    }
    let span = (index.first().get().max(1)..=index.last().get()).map(Sequence::new);
    assert!(index.deleted_sequences().eq(span.filter(|at| index.get(*at).is_none())));
    for at in (0..=index.last().get() + 1).map(Sequence::new) {
        assert_eq!(index.contains(at), index.get(at).is_some(), "{at:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(192))]

    #[test]
    fn queries_and_cursors_agree_with_a_scan(
        filters in prop::sample::select(&FILTERS[..]),
        through in prop_oneof![Just(0), 0..300_u64],
        steps in prop::collection::vec((0..40_u8, any::<u8>(), any::<u16>()), 1..120),
    ) {
        let (mut index, through) = (StreamIndex::new(1), Sequence::new(through));
        let mut cursor = Cursor::new(Filters::new(filters), Sequence::ZERO).last_per_subject(through);
        for (kind, small, large) in steps {
            let some = Sequence::new(u64::from(large) % (index.last().get() + 2));
            match kind {
                0..6 => append(&mut index, &subject(small)),
                6..12 => (0..small % 64).for_each(|n| {
                    append(&mut index, &subject(n.wrapping_mul(small) ^ large as u8));
                }),
                12..22 => drop(index.remove(some)),
                22 => drop(index.compact(some)),
                23 => drop(index.remove_matching(subject(small).as_bytes(), Sequence::ZERO, 1)),
                24 if small < 40 => index.reset(),
                24 => cursor.advance(&index, some),
                28..34 => {
                    // Steps that stop anywhere, with changes to the index before the next.
                    let wanted = scan(&index, filters, cursor.position(), through);
                    cursor.forget_grace(&index);
                    let mut allowance = Allowance::new(usize::from(small % 48));
                    if kind % 2 == 0 {
                        let count = cursor.count(&index, &mut allowance);
                        assert!(count.is_err() || count == Ok(wanted.len() as u64));
                    } else if let Ok(found) = cursor.peek(&index, (Sequence::ZERO, 3), &mut allowance) {
                        assert!(wanted.starts_with(&found) && found.is_empty() == wanted.is_empty());
                        found.into_iter().for_each(|sequence| cursor.advance(&index, sequence));
                    }
                }
                25..28 => check_queries(&index, filters, some),
                _ => {
                    let wanted = scan(&index, filters, cursor.position(), through);
                    assert_eq!(cursor.pending(&index), wanted.len() as u64);
                    let later = wanted.iter().copied().filter(|at| *at >= some).take(7);
                    assert_eq!(peek(&mut cursor, &index, some, 7), later.collect::<Vec<_>>());
                    let next = peek(&mut cursor, &index, Sequence::ZERO, usize::from(small % 4));
                    assert_eq!(next, wanted[..wanted.len().min(usize::from(small % 4))]);
                    next.into_iter().for_each(|sequence| cursor.advance(&index, sequence));
                }
            }
        }
    }
}

#[test]
fn stored_tokens_are_literal_and_so_is_a_misplaced_full_wildcard() {
    let mut index = StreamIndex::new(1);
    for subject in ["a.>.b", "a.*", "a.x.b", "a.x"] {
        append(&mut index, subject);
    }
    let count = |filter| Cursor::new(Filters::new([filter]), Sequence::ZERO).pending(&index);
    assert_eq!(["a.>.b", "a.*.b", "a.*", "a.x", "a.>"].map(count), [1, 2, 2, 1, 4]);
}

#[test]
fn wildcard_queries_on_a_million_subjects_cost_as_much_as_their_matches() {
    let mut index = StreamIndex::new(1);
    for number in 0..1_000_000 {
        // Ten subjects near the start end in `rare`, and the same ten have a third token.
        match number {
            1000..1010 => append(&mut index, &format!("k.{number}.rare")),
            500_000 => append(&mut index, "other.5"),
            _ => append(&mut index, &format!("k.{number}")),
        }
    }
    let seen = core::cell::Cell::new(0);
    let steps = |index: &StreamIndex| {
        let visited = index.subjects.meter.read().visited;
        visited - seen.replace(visited)
    };
    for (filter, matches) in
        [("k.*.rare", 10), ("*.*.*", 10), ("k.*.>", 10), ("*.5", 2), ("other.>", 1), ("x.*", 0)]
    {
        let (filters, zero) = (Filters::new([filter]), Sequence::ZERO);
        let mut cursor = Cursor::new(filters.clone(), zero);
        steps(&index);
        let found = peek(&mut cursor, &index, zero, 100);
        assert_eq!((found.len(), cursor.pending(&index)), (matches, matches as u64), "{filter}");
        assert_eq!(index.last_of(filter.as_bytes()), found.last().copied());
        assert_eq!(next(&index, &filters, zero, 100), found.first().copied());
        assert_eq!(index.subject_counts(filter.as_bytes(), 0, 100).0, matches);
        assert_eq!(index.last_per_subject(&filters, index.last(), 100), Ok(Some(found)));
        let spent = steps(&index);
        assert!(spent < 300, "{filter}: {spent} steps");
    }
    // A filter that most subjects match is answered from the nearest messages.
    assert_eq!(index.last_of(b"k.*"), Some(index.last()));
    assert_eq!(index.first_at_or_after_time(7_000_001).unwrap().get(), 700_001);
    assert!(steps(&index) < 50);
    assert_eq!(index.remove_matching(b"*.*.rare", Sequence::ZERO, 0).into_vec().len(), 1);
    assert!(steps(&index) < 100);
    // A cursor follows changes without counting again.
    let mut cursor = Cursor::new(Filters::new(["k.*"]), Sequence::ZERO);
    assert_eq!(cursor.pending(&index), 999_989);
    steps(&index);
    index.compact(Sequence::new(11));
    append(&mut index, "k.new");
    assert_eq!(cursor.pending(&index), 999_980);
    assert!(steps(&index) < 100);
}

#[test]
fn a_count_of_many_subjects_takes_steps_and_tests_no_old_message() {
    let (mut index, text) = (StreamIndex::new(1), |at: u64| format!("s.{}.{}", at % 10, at % 2000));
    (0..60_000).for_each(|at| append(&mut index, &text(at)));
    for filter in ["s.>", "s.3.*"] {
        let (mut cursor, mut steps) = (Cursor::new(Filters::new([filter]), Sequence::ZERO), 0);
        let count = loop {
            cursor.forget_grace(&index);
            if let Ok(count) = cursor.count(&index, &mut Allowance::new(100)) {
                break count;
            }
            steps += 1;
            append(&mut index, &text(steps * 71));
            index.remove(Sequence::new(steps * 97));
        };
        assert_eq!(count, scan(&index, &[filter], Sequence::ZERO, Sequence::ZERO).len() as u64);
        assert!((10..30).contains(&steps), "{filter} takes {steps} steps");
    }
}
