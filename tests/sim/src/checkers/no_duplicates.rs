//! At the end, no replica has a message id twice, unless the messages came from different sources.

use std::collections::{BTreeMap, BTreeSet};

use jetwake::ids::Sequence;

use super::acked_kept::Contents;
use crate::network::Machine;
use crate::records;

/// Describes the first message id that a replica has twice.
/// If an origin is lossy, `went_back` has the sequences after which the source went back.
///
/// Such an origin may have stored a lost message again, at another sequence. The source copies a message
/// at most once more each time that it goes back.
pub(crate) fn check(
    machine: Machine,
    contents: &Contents,
    went_back: Option<&BTreeSet<Sequence>>,
) -> Result<(), String> {
    let mut held = BTreeMap::new();
    for (sequence, message) in contents {
        let Some(id) = message.message_id() else { continue };
        let text = id.escape_ascii().to_string();
        let source = records::stream_source(&message.header).unwrap_or_default();
        let words = source.split(|byte| *byte == b' ').take(1 + usize::from(went_back.is_some()));
        let origin: Vec<_> = words.map(<[u8]>::to_vec).collect();
        let pass = went_back.map(|ends| ends.iter().filter(|end| *end < sequence).count());
        if let Some(before) = held.insert((origin, pass, id), *sequence) {
            return Err(format!("{machine} holds {text} twice, as {before} and as {sequence}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::acked_kept::tests::contents;
    use super::*;

    #[test]
    fn finds_a_duplicate_id() {
        assert_eq!(check(Machine(0), &contents(&[(1, "a"), (2, "b")]), None), Ok(()));
        let found = check(Machine(0), &contents(&[(1, "a"), (2, "b"), (7, "a")]), None);
        assert!(found.unwrap_err().contains("holds a twice, as 1 and as 7"));
    }

    #[test]
    fn a_source_may_repeat_a_message_only_after_it_went_back() {
        let twice = contents(&[(1, "a"), (2, "b"), (7, "a")]);
        for (end, is_allowed) in [(0, false), (1, true), (6, true), (7, false)] {
            let went_back = BTreeSet::from_iter([Sequence::new(end)]);
            let found = check(Machine(0), &twice, Some(&went_back));
            assert_eq!(found.is_ok(), is_allowed, "{end}");
        }
    }
}
