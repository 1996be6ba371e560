//! At the end, each replica's snapshot matches its messages: the same count, the same first
//! sequence, and exactly the gaps as deleted.

use std::ops::Range;

use bytes::Bytes;
use jetwake::ids::{GroupName, Sequence};
use jetwake::limits::Limits;
use jetwake::wire::{ConfigureStream, DeleteBlock, RaftSnapshot, StreamState};

use super::acked_kept::Contents;
use crate::network::Machine;

/// Compares a replica's snapshot file with the messages read from it, and describes the first
/// difference.
pub(crate) fn check(
    machine: Machine,
    file: &Bytes,
    name: &GroupName,
    contents: &Contents,
) -> Result<(), String> {
    let unreadable = |error| format!("{machine} wrote a snapshot that cannot be read: {error}");
    let snapshot = RaftSnapshot::decode(file, name).map_err(unreadable)?;
    // A logged configuration precedes the state.
    let (_, data) = ConfigureStream::split(&snapshot.data);
    let state = StreamState::decode(&data, &Limits::default()).map_err(unreadable)?;
    let held = contents.len() as u64;
    if state.messages != held {
        let said = state.messages;
        return Err(format!("the snapshot of {machine} has {said} messages, and it holds {held}"));
    }
    if let Some((first, _)) = contents.first_key_value()
        && *first != state.first
    {
        let said = state.first;
        return Err(format!("the snapshot of {machine} begins at {said}, and it holds {first}"));
    }
    let wrong = |sequence: Sequence, what: &str| {
        Err(format!("the snapshot of {machine} says that {sequence} is {what}, and it is not"))
    };
    // A run may have billions of sequences, so only the messages between the runs are visited.
    let check_held = |from: Sequence, before: Sequence| {
        let mut between = (from.get()..before.get()).map(Sequence::new);
        between.find(|at| !contents.contains_key(at)).map_or(Ok(()), |at| wrong(at, "there"))
    };
    let mut next = state.first.max(Sequence::new(1));
    for Range { start, end } in deleted(&state) {
        if start < next {
            return wrong(start, "deleted once");
        }
        if end > state.last.next() {
            return wrong(end.previous(), "deleted below the last");
        }
        check_held(next, start)?;
        if let Some((held, _)) = contents.range(start..end).next() {
            return wrong(*held, "deleted");
        }
        next = end;
    }
    check_held(next, state.last.next())
}

fn deleted(state: &StreamState) -> Vec<Range<Sequence>> {
    let mut deleted = Vec::new();
    let mut run =
        |first: Sequence, count: u64| deleted.extend((count > 0).then(|| first..first.plus(count)));
    for block in &state.deleted {
        match block {
            DeleteBlock::Run { first, count } => run(first, count),
            DeleteBlock::Set(set) => set.runs().for_each(|(first, count)| run(first, count)),
        }
    }
    deleted.sort_unstable_by_key(|run| run.start);
    deleted
}

#[cfg(test)]
mod tests {
    use super::super::acked_kept::tests::contents;
    use super::*;
    use jetwake::ids::{ByteCount, Index, Term};
    use jetwake::wire::{DeleteBlocksBuilder, SequenceSet};

    fn name() -> GroupName {
        GroupName::new("group").expect("one token")
    }

    fn file(messages: u64, first: u64, last: u64, gone: &[u64]) -> Bytes {
        let mut set = SequenceSet::new();
        gone.iter().for_each(|sequence| {
            set.insert(Sequence::new(*sequence));
        });
        let mut deleted = DeleteBlocksBuilder::new();
        if !set.is_empty() {
            deleted.push_set(&set).expect("a small set");
        }
        let state = StreamState {
            messages,
            bytes: ByteCount::new(1),
            first: Sequence::new(first),
            last: Sequence::new(last),
            failed: 0,
            deleted_count: set.len(),
            deleted: deleted.finish(),
            ..StreamState::default()
        };
        RaftSnapshot {
            last_term: Term::new(1),
            last_index: Index::new(9),
            peer_state: Bytes::new(),
            data: state.to_bytes(),
        }
        .to_bytes(&name())
    }

    #[test]
    fn a_delete_too_many_or_too_few_is_found() {
        let held = contents(&[(2, "a"), (4, "b")]);
        let check = |file: &Bytes| check(Machine(0), file, &name(), &held);
        assert_eq!(check(&file(2, 2, 6, &[3, 5, 6])), Ok(()));
        for (bad, words) in [
            (file(3, 2, 6, &[3, 5, 6]), "has 3 messages"),
            (file(2, 1, 6, &[1, 3, 5, 6]), "begins at 1"),
            (file(2, 2, 6, &[5, 6]), "3 is there"),
            (file(2, 2, 6, &[3, 4, 5, 6]), "4 is deleted"),
            (file(2, 2, 6, &[3, 5, 6, 8]), "8 is deleted below the last"),
        ] {
            let found = check(&bad).expect_err(words);
            assert!(found.contains(words), "{found}");
        }
        assert!(check(&Bytes::from_static(b"torn")).unwrap_err().contains("cannot be read"));
    }
}
