//! At the end, a replica of a stream with limits has exactly the messages that result from its log,
//! and is within the limits.

use jetwake::wire::StreamConfig;
use serde_json::Value;

use super::acked_kept::Contents;
use crate::network::Machine;
use crate::records;
use crate::reference::Reference;
use crate::store::Store;

/// Compares a replica's store with the reference model, and describes the first difference.
pub(crate) fn check(machine: Machine, store: &Store, reference: &Reference) -> Result<(), String> {
    let (held, expected) = (store.messages(), reference.messages());
    for (sequence, message) in expected {
        let id = message.id.escape_ascii();
        let Some(record) = held.get(sequence) else {
            return Err(format!("{machine} is missing {sequence}, {id}, which nothing removed"));
        };
        let found = records::stream_message(record).map(|held| held.message_id());
        let found = found.map(Option::unwrap_or_default);
        if found.as_ref() != Some(&message.id) {
            return Err(format!("{machine} holds {found:?} as {sequence}, which is {id}"));
        }
    }
    if let Some(sequence) = held.keys().find(|sequence| !expected.contains_key(sequence)) {
        return Err(format!("{machine} still holds {sequence}, which its log has removed"));
    }
    within(reference.config(), held.len() as u64, reference.bytes())
        .map_err(|what| format!("{machine} holds {what}"))
}

/// Compares the sequences that a replica serves with the model's. A store may also keep messages that
/// its stream has given up.
pub(crate) fn check_read(
    machine: Machine,
    read: &Contents,
    reference: &Reference,
) -> Result<(), String> {
    let expected = reference.messages();
    if let Some(sequence) = expected.keys().find(|it| !read.contains_key(it)) {
        return Err(format!("{machine} does not serve {sequence}, which nothing removed"));
    }
    match read.keys().find(|it| !expected.contains_key(it)) {
        Some(sequence) => Err(format!("{machine} serves {sequence}, which its log has removed")),
        None => Ok(()),
    }
}

/// Compares the last sequence that a replica reports with the model's. It includes messages that
/// were never stored, because the record that added them also removed them.
pub(crate) fn check_last(
    machine: Machine,
    state: &Value,
    reference: &Reference,
) -> Result<(), String> {
    let (said, last) = (state["last_seq"].as_u64(), reference.last());
    if said == Some(last.get()) {
        Ok(())
    } else {
        Err(format!("{machine} reports that it ends at {said:?}, but its log at {last}"))
    }
}

fn within(config: &StreamConfig, messages: u64, bytes: u64) -> Result<(), String> {
    for (there, most, what) in
        [(messages, config.max_msgs, "messages"), (bytes, config.max_bytes, "bytes")]
    {
        if most > 0 && there > most.unsigned_abs() {
            return Err(format!("{there} {what}, of {most} allowed"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use jetwake::command::{Place, StoreChange};
    use jetwake::event::StoreMark;
    use jetwake::ids::Sequence;

    use super::*;
    use crate::checkers::stage::message;
    use crate::reference::tests::left;

    fn store(messages: &[(u64, &str)]) -> Store {
        let mut store = Store::default();
        for (sequence, id) in messages {
            let block = bytes::Bytes::from(message(*sequence, id, b"x"));
            let sequence = Sequence::new(*sequence);
            let places = vec![Place { sequence, offset: 0, length: block.len() as u32 }];
            let mark = StoreMark { last: sequence, ..StoreMark::default() };
            store.apply(&StoreChange::Messages { block, places }, &mark);
        }
        store
    }

    #[test]
    fn finds_missing_extra_and_different_messages() {
        let config = StreamConfig { max_msgs: 2, ..StreamConfig::new("s", []) };
        let reference = left(config, &[(1, "s.1", ""), (1, "s.1", ""), (1, "s.1", "")]);
        let check = |messages: &[(u64, &str)]| check(Machine(0), &store(messages), &reference);
        assert_eq!(check(&[(2, "m2"), (3, "m3")]), Ok(()));
        assert!(check(&[(3, "m3")]).unwrap_err().contains("is missing 2"));
        assert!(check(&[(1, "m1"), (2, "m2"), (3, "m3")]).unwrap_err().contains("still holds 1"));
        assert!(check(&[(2, "m2"), (3, "m2")]).unwrap_err().contains("as 3, which is m3"));
    }

    #[test]
    fn another_last_sequence_is_found() {
        let reference = left(StreamConfig::new("s", []), &[(1, "s.1", ""), (1, "s.1", "")]);
        let check = |last: u64| {
            check_last(Machine(0), &serde_json::json!({ "last_seq": last }), &reference)
        };
        assert_eq!(check(2), Ok(()));
        assert!(check(1).unwrap_err().contains("its log at 2"));
    }

    #[test]
    fn finds_a_stream_above_its_limits() {
        let config = StreamConfig { max_msgs: 2, max_bytes: 9, ..StreamConfig::new("s", []) };
        assert_eq!(within(&config, 2, 9), Ok(()));
        assert!(within(&config, 3, 9).unwrap_err().contains("3 messages"));
        assert!(within(&config, 2, 10).unwrap_err().contains("10 bytes"));
    }
}
