//! At the end, no replica has a message id twice, unless the messages came from different sources.

use jetwake::sorted::SortedMap;

use super::acked_kept::Contents;
use crate::network::Machine;
use crate::records;

/// Describes the first message id that a replica has twice.
pub fn check(machine: Machine, contents: &Contents) -> Result<(), String> {
    check_sourced(machine, contents, false)
}

/// Like [`check`]. An origin that `may_be_lossy` may have stored a lost message again, at another sequence.
pub(crate) fn check_sourced(
    machine: Machine,
    contents: &Contents,
    may_be_lossy: bool,
) -> Result<(), String> {
    let mut held = SortedMap::new();
    for (sequence, message) in contents {
        let Some(id) = message.message_id() else { continue };
        let text = id.escape_ascii().to_string();
        let source = records::stream_source(&message.header).unwrap_or_default();
        let words = source.split(|byte| *byte == b' ').take(1 + usize::from(may_be_lossy));
        let origin: Vec<_> = words.map(<[u8]>::to_vec).collect();
        if let Some(before) = held.insert((origin, id), *sequence) {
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
        assert_eq!(check(Machine(0), &contents(&[(1, "a"), (2, "b")])), Ok(()));
        let found = check(Machine(0), &contents(&[(1, "a"), (2, "b"), (7, "a")]));
        assert!(found.unwrap_err().contains("holds a twice, as 1 and as 7"));
    }
}
