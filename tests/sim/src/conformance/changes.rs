//! Draws changes that a node could request of a log or a store.

use bytes::{Bytes, BytesMut};
use jetwake::Setup;
use jetwake::command::{Exchange, LogChange, Place, RepairRange, StoreChange};
use jetwake::event::{Damage, Impairment, Loss, RecoveryStatus, StoreMark, TermAndVote};
use jetwake::ids::{Index, PeerId, Sequence, Term};
use jetwake::memory::{Log, Store};
use jetwake::wire::StreamMessageView;

use crate::dice::Dice;

/// Draws a number in `low..=high`.
pub(super) fn between(dice: &mut Dice, low: u64, high: u64) -> u64 {
    low + dice.below(high - low + 1)
}

/// Draws distinct bytes: usually few, and sometimes up to `large`.
pub(super) fn bytes(dice: &mut Dice, large: u64) -> Bytes {
    let most = if dice.chance(50_000) { large } else { 200 };
    let length = between(dice, 8, most) as usize;
    // An odd period, so that a chunk from the wrong offset differs.
    let period: Vec<u8> = (0..61).map(|_| dice.bits() as u8).collect();
    let mut bytes = period.repeat(length / period.len() + 1);
    bytes.truncate(length);
    bytes.into()
}

pub(super) fn log_change(dice: &mut Dice, log: &Log) -> LogChange {
    // A node first writes its recovery state, and then a term.
    if log.recovery.is_none() {
        return LogChange::Standing(RecoveryStatus::Whole);
    }
    let Some(TermAndVote { term, vote }) = log.vote else {
        return LogChange::TermAndVote(TermAndVote { term: Term::new(1), vote: None });
    };
    let (base, last, covered) = (log.base.get(), log.last().get(), log.snapshot_index().get());
    if covered > last {
        return LogChange::Reset { last: Index::new(covered) };
    }
    // A snapshot beyond the last record is one from a leader.
    let index = Index::new(between(dice, covered + 1, last + 2));
    let length = log.parts.len() as u64;
    match dice.below(24) {
        0 | 1 if covered < last => {
            LogChange::Truncate { last: Index::new(between(dice, covered, last - 1)) }
        }
        2..=4 if base < covered => {
            LogChange::Compact { through: Index::new(between(dice, base + 1, covered)) }
        }
        5 | 6 => {
            let term = term.plus(u64::from(vote.is_some()));
            let vote = PeerId::from_name(["n1", "n2", "n3"][dice.place(3)]);
            LogChange::TermAndVote(TermAndVote { term, vote: Some(vote) })
        }
        7 => LogChange::Snapshot { index, term, file: bytes(dice, 2 << 20) },
        8 | 9 => {
            let offset = if dice.chance(200_000) { 0 } else { length };
            LogChange::SnapshotPart { offset, part: bytes(dice, 1 << 20) }
        }
        10 if length > 0 => LogChange::PlaceSnapshot { index, term, length },
        11 if length > 0 && dice.chance(300_000) => LogChange::DropSnapshotParts,
        12 if log.recovery == Some(RecoveryStatus::Whole) => {
            let what = format!("record {last}: wrong checksum");
            let found = vec![Damage { file: "log".into(), offset: Some(last), what }];
            let lost = Loss::Records { promised: term };
            LogChange::Standing(RecoveryStatus::Impaired(Impairment { lost, found }))
        }
        12 if last % 4 == 1 => LogChange::Standing(RecoveryStatus::Rejoining),
        12 => LogChange::Standing(RecoveryStatus::Whole),
        _ => LogChange::Append { index: Index::new(last + 1), record: bytes(dice, 100_000) },
    }
}

/// Draws a change and its mark. Each mark has a new `applied` index, which identifies the write.
pub(super) fn store_change(dice: &mut Dice, store: &Store) -> (StoreChange, StoreMark) {
    let mut mark = store.mark.unwrap_or_default();
    let (first, last) = (mark.first.get(), mark.last.get());
    let has_messages = !store.messages.is_empty();
    mark.only_added &= dice.chance(800_000);
    let change = match dice.below(20) {
        0..=2 if has_messages => StoreChange::Remove(ranges(dice, first, last)),
        3 | 4 if has_messages => {
            let removed = ranges(dice, first, last);
            let (block, places) = append(dice, &mut mark);
            StoreChange::Exchange(Box::new(Exchange { removed, block, places }))
        }
        5 if has_messages => {
            let (first, last) = ranges(dice, first, last)[0];
            let kept = (first.get()..=last.get()).filter(|_| dice.chance(700_000)).collect();
            let (block, places) = block(dice, kept);
            StoreChange::Mend(Box::new(RepairRange { first, last, block, places }))
        }
        6 if dice.chance(300_000) => StoreChange::Clear,
        7 => StoreChange::Mark,
        8 => {
            mark.only_added = true;
            StoreChange::OnlyAdds(bytes(dice, 10_000))
        }
        9 => StoreChange::Configure(bytes(dice, 10_000)),
        10 => StoreChange::Schedules(bytes(dice, 10_000)),
        _ => {
            let (block, places) = append(dice, &mut mark);
            StoreChange::Messages { block, places }
        }
    };
    let mut after = store.clone();
    after.apply(&change, &mark);
    mark.first = after.messages.first_key_value().map_or(mark.last.next(), |(first, _)| *first);
    (mark.applied, mark.term) = (mark.applied.next(), Term::new(1 + mark.applied.get() / 8));
    (mark.entries, mark.failed) = (dice.below(3) as u32, mark.failed + dice.below(2));
    (change, mark)
}

/// Turns a removal into an erasure, if the setup allows that.
pub(super) fn as_erasure(change: StoreChange, store: &Store, setup: &Setup) -> StoreChange {
    let StoreChange::Remove(ranges) = &change else { return change };
    let removed = ranges.iter().flat_map(|(first, last)| store.messages.range(first..=last));
    match removed.collect::<Vec<_>>()[..] {
        [(sequence, _)] if setup.disk.erases => StoreChange::Erase(*sequence),
        _ if setup.disk.erases => StoreChange::EraseRanges(ranges.clone()),
        _ => change,
    }
}

/// Draws ascending, disjoint ranges within `first..=last`; at least one.
fn ranges(dice: &mut Dice, mut first: u64, last: u64) -> Vec<(Sequence, Sequence)> {
    let mut ranges = Vec::new();
    while first <= last && (ranges.is_empty() || dice.chance(500_000)) {
        let from = if dice.chance(300_000) { first } else { between(dice, first, last) };
        let to = between(dice, from, last.min(from + 8));
        ranges.push((Sequence::new(from), Sequence::new(to)));
        first = to + 2;
    }
    ranges
}

/// Draws new messages after the mark's last one, with gaps, and advances the mark.
fn append(dice: &mut Dice, mark: &mut StoreMark) -> (Bytes, Vec<Place>) {
    let count = between(dice, 1, 8);
    let next = |_| {
        mark.last = mark.last.plus(1 + dice.below(6) / 5);
        mark.last.get()
    };
    let sequences = (0..count).map(next).collect();
    mark.last_time = timestamp(mark.last.get());
    block(dice, sequences)
}

/// Encodes messages into a block, which also has other bytes between them, as a log record does.
fn block(dice: &mut Dice, sequences: Vec<u64>) -> (Bytes, Vec<Place>) {
    let (mut block, mut places) = (BytesMut::new(), Vec::new());
    for sequence in sequences {
        block.extend_from_slice(&[0xee; 5]);
        let (offset, subject) = (block.len() as u32, format!("s.{}", dice.below(4)));
        let message = StreamMessageView {
            subject: subject.as_bytes(),
            payload: &bytes(dice, 50_000),
            sequence: Sequence::new(sequence - 1),
            timestamp: timestamp(sequence),
            ..StreamMessageView::default()
        };
        message.encode(&mut block).expect("the message is within the limits of its format");
        let length = block.len() as u32 - offset;
        places.push(Place { sequence: Sequence::new(sequence), offset, length });
    }
    (block.freeze(), places)
}

fn timestamp(sequence: u64) -> i64 {
    crate::setup::EPOCH.as_timestamp() + sequence as i64
}

/// Describes a change without its data.
pub(super) fn describe_log_change(change: &LogChange) -> String {
    match change {
        LogChange::Append { index, record } => format!("Append {index}, {} bytes", record.len()),
        LogChange::Snapshot { index, file, .. } => {
            format!("Snapshot {index}, {} bytes", file.len())
        }
        LogChange::SnapshotPart { offset, part } => {
            format!("SnapshotPart at {offset}, {} bytes", part.len())
        }
        other => format!("{other:?}"),
    }
}

/// Describes a change without its data.
pub(super) fn describe_store_change(change: &StoreChange) -> String {
    let sequences = |of: &[Place]| of.iter().map(|place| place.sequence.get()).collect::<Vec<_>>();
    match change {
        StoreChange::Messages { places, .. } => format!("Messages {:?}", sequences(places)),
        StoreChange::Exchange(it) => {
            format!("Exchange {:?} for {:?}", it.removed, sequences(&it.places))
        }
        StoreChange::Mend(it) => {
            format!("Mend {}..={} with {:?}", it.first, it.last, sequences(&it.places))
        }
        StoreChange::OnlyAdds(_) => "OnlyAdds".into(),
        StoreChange::Configure(_) => "Configure".into(),
        StoreChange::Schedules(_) => "Schedules".into(),
        other => format!("{other:?}"),
    }
}
