//! The memory of a stream's index, for many subjects and for many messages.

use allocation_counter::measure;
use jetwake::ids::Sequence;
use jetwake::internals::Random;
use jetwake::internals::stream::StreamIndex;

/// The bytes that an index has allocated at most, for each of `count` calls of `step`.
fn bytes_each(what: &str, count: u64, mut step: impl FnMut(&mut StreamIndex, u64)) -> f64 {
    let mut index = StreamIndex::new(1);
    let used = measure(|| (0..count).for_each(|number| step(&mut index, number)));
    let each = used.bytes_max as f64 / count as f64;
    println!("{what}: {each:.2} bytes each, in {} allocations", used.count_current);
    each
}

fn append(index: &mut StreamIndex, subject: &str, size: u64, nanos: u64) {
    let time = 1_800_000_000_000_000_000 + nanos.cast_signed();
    assert!(index.append(index.last().next(), subject.as_bytes(), size as u32, time));
}

#[test]
fn each_of_a_million_keys_takes_at_most_60_bytes() {
    let each = bytes_each("keys", 1_000_000, |index, number| {
        append(index, &format!("K.{}.{number}", number % 2), 70, number / 200 * 1_000_000);
    });
    assert!(each <= 60.0, "{each} bytes");
}

#[test]
fn subjects_that_come_and_go_leave_no_memory_behind() {
    let each = bytes_each("passing subjects", 200_000, |index, number| {
        append(index, &format!("K.{}", number / 2), 70, number);
        index.remove(Sequence::new(number.saturating_sub(2000)));
    });
    assert!(each <= 1.0, "{each} bytes");
}

#[test]
fn an_old_message_takes_only_the_bits_in_which_it_differs_from_its_neighbours() {
    let batched = bytes_each("batches of 200 on one subject", 2_000_000, |index, number| {
        append(index, "s", 158, number / 200 * 1_000_000);
    });
    assert!(batched <= 0.5, "{batched} bytes");
    let (mut random, mut nanos) = (Random::new(1), 0);
    let subjects: Vec<_> = (0..100).map(|number| format!("s.{number}")).collect();
    let varied = bytes_each("random times, sizes and subjects", 500_000, |index, _| {
        nanos += random.below(2_000_000) as u64;
        append(index, &subjects[random.below(100)], 100 + random.below(500) as u64, nanos);
    });
    assert!(varied <= 9.5, "{varied} bytes");
}
