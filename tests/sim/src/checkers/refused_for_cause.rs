//! A stream rejects a message as full only if it is, counting the messages in flight, and as too
//! large only if it exceeds the limit.

use crate::history::Publication;
use crate::reference::Reference;

/// The error codes for a full stream and for an oversized message.
const FULL: u64 = 10_077;
const TOO_LARGE: u64 = 10_054;
/// The storage overhead of one message, in bytes.
const MESSAGE_OVERHEAD: usize = 34;

/// Whether a retry gets the same error as long as the stream does not change.
pub(crate) const fn is_for_good(code: u64) -> bool {
    matches!(code, FULL | TOO_LARGE)
}

/// Checks that a rejection was justified. `asked` are the rejected messages, and `in_flight` those
/// that the leader had accepted and not yet stored.
pub(crate) fn check(
    reference: &Reference,
    (asked, in_flight): (&[&Publication], &[&Publication]),
    (code, text): (u64, &str),
) -> Result<(), String> {
    let config = reference.config();
    let all = || asked.iter().chain(in_flight);
    let exceeds = |there: u64, most: i64| most > 0 && there > most.unsigned_abs();
    let length = |message: &Publication| message.header.len() + message.payload.len();
    let has_cause = match (code, text) {
        (TOO_LARGE, _) => {
            asked.iter().any(|message| exceeds(length(message) as u64, config.max_msg_size.into()))
        }
        (FULL, "maximum messages exceeded") => {
            let there = reference.messages().len() + all().count();
            exceeds(there as u64, config.max_msgs)
        }
        (FULL, "maximum bytes exceeded") => {
            let size =
                |message: &&Publication| length(message) + message.subject.len() + MESSAGE_OVERHEAD;
            let coming: usize = all().map(size).sum();
            exceeds(reference.bytes() + coming as u64, config.max_bytes)
        }
        (FULL, "maximum messages per subject exceeded") => asked.iter().any(|message| {
            let coming = all().filter(|other| other.subject == message.subject).count() as u64;
            let there = reference.messages_of(&message.subject) + coming;
            exceeds(there, config.max_msgs_per_subject)
        }),
        (FULL, _) => false,
        _ => true,
    };
    let (messages, bytes, coming) =
        (reference.messages().len(), reference.bytes(), in_flight.len());
    has_cause.then_some(()).ok_or_else(|| {
        let ids = asked.iter().map(|message| message.id.escape_ascii().to_string());
        let ids: Vec<_> = ids.collect();
        format!(
            "{ids:?} is refused with {text:?}, where {messages} messages of {bytes} bytes were, and \
             {coming} on their way"
        )
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use jetwake::wire::StreamConfig;

    use super::*;
    use crate::reference::tests::left;

    #[test]
    fn finds_a_rejection_within_the_limits() {
        let config = StreamConfig {
            max_msgs: 3,
            max_bytes: 400,
            max_msgs_per_subject: 2,
            max_msg_size: 20,
            ..StreamConfig::new("s", [])
        };
        let reference = left(config, &[(1, "s.1", ""), (1, "s.2", "")]);
        let message = |subject: &'static str, length| Publication {
            id: Bytes::from_static(b"m"),
            subject: Bytes::from_static(subject.as_bytes()),
            header: Bytes::new(),
            payload: vec![0; length].into(),
        };
        let (small, large) = (message("s.1", 5), message("s.1", 300));
        let look = |asked, in_flight: &[&Publication], code, text| {
            check(&reference, (&[asked], in_flight), (code, text))
        };
        for (code, text, with_room, without) in [
            (FULL, "maximum messages exceeded", (&small, &[][..]), (&small, &[&small][..])),
            (FULL, "maximum bytes exceeded", (&small, &[]), (&large, &[])),
            (FULL, "maximum messages per subject exceeded", (&small, &[]), (&small, &[&small])),
            (TOO_LARGE, "", (&small, &[]), (&large, &[])),
        ] {
            assert!(look(with_room.0, with_room.1, code, text).is_err(), "{text}");
            assert_eq!(look(without.0, without.1, code, text), Ok(()), "{text}");
        }
        assert!(look(&small, &[], FULL, "for no reason").is_err());
        assert_eq!(look(&small, &[], 10_009, "not the leader"), Ok(()));
    }
}
