//! A repeating schedule fires at most once for each of its times, and only while it is the latest.

use super::acked_kept::Contents;
use crate::records;

pub(crate) const RULE: &str = "a schedule fires once for each of its times";

/// Checks all messages that a stream with one schedule subject has stored, and counts the firings.
pub(crate) fn check(stored: &Contents) -> Result<u64, String> {
    let (mut schedule, mut previous, mut firings) = (None, None, 0);
    for (sequence, message) in stored {
        let Some(next) = records::schedule_next(&message.header) else {
            (schedule, previous) = (Some(&message.payload), None);
            continue;
        };
        if schedule != Some(&message.payload) {
            return Err(format!("message {sequence} is not from the latest schedule"));
        }
        // Whole seconds in UTC sort as text.
        if previous.replace(next.clone()).is_some_and(|previous| previous >= next) {
            return Err(format!("message {sequence} repeats a firing before {next:?}"));
        }
        firings += 1;
    }
    Ok(firings)
}

#[cfg(test)]
mod tests {
    use jetwake::ids::Sequence;

    use super::*;
    use crate::records::StreamMessage;

    #[test]
    fn finds_a_repeated_firing_and_one_of_a_replaced_schedule() {
        for (messages, firings) in [("a a1 a2 b b2", Some(3)), ("a a1 a1", None), ("a b a1", None)]
        {
            let message = |(sequence, text): (u64, &'static str)| {
                let (sequence, (payload, next)) = (Sequence::new(sequence), text.split_at(1));
                let header = if next.is_empty() {
                    String::new()
                } else {
                    format!("NATS/1.0\r\nNats-Schedule-Next: {next}\r\n\r\n")
                };
                (
                    sequence,
                    StreamMessage {
                        sequence,
                        timestamp: 0,
                        subject: "s".into(),
                        header: header.into(),
                        payload: payload.into(),
                    },
                )
            };
            assert_eq!(
                check(&(1..).zip(messages.split(' ')).map(message).collect()).ok(),
                firings,
                "{messages}"
            );
        }
    }
}
