//! A batch is present completely or not at all: in the store write that adds it, in every read, and
//! on every replica at the end.
//!
//! A replica that is catching up is exempt. It stores messages one by one, and serves none until it
//! has all. Its writes are recognized by their block, which is not a log record.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use jetwake::command::{Command, Place as StorePlace};
use jetwake::ids::Sequence;

use super::{Rule, Scene, Seen, Sight};
use crate::batches::Place;
use crate::ledger;
use crate::network::Machine;
use crate::records;

/// The ids of the messages that are present, by sequence.
pub(crate) type Ids = BTreeMap<Sequence, Bytes>;

/// Checks that no batch is partly present. `known` is the range for which `ids` is complete. `gone`
/// says whether the message with a sequence and id may have been removed.
pub(crate) fn check(
    ids: &Ids,
    known: &RangeInclusive<Sequence>,
    gone: impl Fn(Sequence, &Bytes) -> bool,
) -> Result<(), String> {
    let mut before = None;
    for (sequence, id) in ids {
        let Some(place) = Place::of(id) else { continue };
        let Some(base) = sequence.get().checked_sub(place.place) else {
            return Err(format!("{sequence} is {}, with no room before it", id.escape_ascii()));
        };
        let batch = (place.batch.clone(), base);
        if before.as_ref() == Some(&batch) {
            continue;
        }
        before = Some(batch);
        for at in 1..=place.count {
            let (sequence_of_other, other) = (Sequence::new(base + at), place.id_at(at));
            let what = match ids.get(&sequence_of_other) {
                Some(found) if *found == other => continue,
                Some(found) => format!("{sequence_of_other} is {}", found.escape_ascii()),
                None if !known.contains(&sequence_of_other) => continue,
                None if gone(sequence_of_other, &other) => continue,
                None => format!("{sequence_of_other} is not there"),
            };
            let id = id.escape_ascii();
            return Err(format!("{sequence} is {id}, but {what}"));
        }
    }
    Ok(())
}

/// A store write that adds a message of a batch adds the whole batch.
#[derive(Debug)]
pub(super) struct BatchesWhole;

impl Rule for BatchesWhole {
    const NAME: &str = "batches are whole";
    const SIGHTS: &[Sight] = &[Sight::Applies];

    fn see(&mut self, machine: Machine, seen: &Seen<'_>, _: &Scene<'_>) -> Result<(), String> {
        let Seen::Commanded(Command::Store { change, mark, .. }) = seen else { return Ok(()) };
        let Some((block, places)) = records::appended(change) else { return Ok(()) };
        // Most records have no batch, and the decoded record is cached.
        let Some((_, entry)) = ledger::read(block) else { return Ok(()) };
        if !entry.entries.iter().any(|(_, data)| matches!(data.first(), Some(16 | 17))) {
            return Ok(());
        }
        let Some(first) = places.first() else { return Ok(()) };
        // A missing message up to the mark was removed by the same record.
        check(&ids(block, places), &(first.sequence..=Sequence::MAX), |sequence, _| {
            sequence <= mark.last
        })
        .map_err(|what| format!("{machine} stores a part of a batch: {what}"))
    }
}

fn ids(block: &Bytes, places: &[StorePlace]) -> Ids {
    let id = |place: &StorePlace| {
        let message = records::stream_message(&records::at_place(block, place)?)?;
        Some((place.sequence, message.message_id()?))
    };
    places.iter().filter_map(id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn there(messages: &[(u64, &'static str)]) -> Ids {
        let message =
            |(sequence, id): &(u64, &'static str)| (Sequence::new(*sequence), Bytes::from(*id));
        messages.iter().map(message).collect()
    }

    fn look(messages: &[(u64, &'static str)], first: u64, last: u64) -> Result<(), String> {
        let known = Sequence::new(first)..=Sequence::new(last);
        check(&there(messages), &known, |sequence, _| sequence == Sequence::new(8))
    }

    #[test]
    fn finds_an_incomplete_batch() {
        let whole = [(3, "a-1/3"), (4, "a-2/3"), (5, "a-3/3"), (6, "x")];
        assert_eq!(look(&whole, 1, 9), Ok(()));
        assert_eq!(look(&whole[1..], 4, 9), Ok(()));
        assert_eq!(look(&whole[..2], 1, 4), Ok(()));
        // A removed message may be missing.
        assert_eq!(look(&[(6, "a-1/3"), (7, "a-2/3"), (9, "x")], 1, 9), Ok(()));
        for (bad, words) in [
            (&whole[1..], "4 is a-2/3, but 3 is not there"),
            (&whole[..2], "3 is a-1/3, but 5 is not there"),
            (&[(3, "a-1/2"), (4, "x")], "3 is a-1/2, but 4 is x"),
            (&[(3, "a-1/2"), (5, "a-2/2")], "3 is a-1/2, but 4 is not there"),
            (&[(1, "a-3/4")], "with no room"),
        ] {
            let found = look(bad, 0, 9).expect_err(words);
            assert!(found.contains(words), "{found}");
        }
    }
}
