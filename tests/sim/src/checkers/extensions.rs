//! The promises of order by key and of dead letters, checked against a consumer's committed log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use jetwake::ids::Sequence;
use jetwake::wire::{ConsumerConfig, ConsumerOp};

use super::acked_kept::Contents;
use super::delivery::Broken;

pub(crate) const ORDER: &str = "a key's messages are delivered in order, and within its limit";
pub(crate) const LETTERS: &str = "a dead letter is stored exactly once, before its release";

/// The streams, as of a step or later.
pub(crate) struct Streams<'a> {
    /// Every message that the consumer's stream ever stored.
    pub(crate) stored: &'a Contents,
    /// Whether that stream still has a message.
    pub(crate) has: &'a dyn Fn(Sequence) -> bool,
    /// Every message that the stream of the dead letters ever stored.
    pub(crate) letters: &'a Contents,
}

/// The history of one consumer.
#[derive(Debug, Default)]
pub(crate) struct Extensions {
    name: String,
    /// The limit for each subject, if there is one.
    limit: Option<usize>,
    has_letters: bool,
    /// The messages that were delivered, by subject.
    begun: BTreeMap<Bytes, BTreeSet<Sequence>>,
    /// The first consumer sequence of each message that is not settled.
    pending: BTreeMap<Sequence, Sequence>,
    /// The messages that became dead letters.
    dead: BTreeSet<Sequence>,
    /// Those that the consumer has not released yet.
    held: BTreeSet<Sequence>,
    /// The messages whose letters a loss may have repeated, or hidden from the checker.
    excused: BTreeSet<Sequence>,
}

impl Extensions {
    pub(crate) fn new(config: &ConsumerConfig) -> Self {
        let limit = config.metadata.get("jetwake.max_ack_pending_per_key");
        Self {
            name: config.durable_name.clone(),
            limit: limit.and_then(|limit| limit.parse().ok()),
            has_letters: config.metadata.contains_key("jetwake.dead_letter"),
            ..Self::default()
        }
    }

    /// Starts over after the consumer's loss, before which it may have finished the `excused` messages.
    pub(crate) fn resume(
        &mut self,
        pending: &BTreeMap<Sequence, Sequence>,
        excused: &BTreeSet<Sequence>,
        stored: &Contents,
    ) {
        if self.has_letters {
            self.excused.extend(excused.iter().chain(self.pending.keys()));
        }
        self.pending.clone_from(pending);
        self.held.clear();
        self.begun.clear();
        for (sequence, message) in pending.keys().filter_map(|at| stored.get_key_value(at)) {
            self.begun.entry(message.subject.clone()).or_default().insert(*sequence);
        }
    }

    /// Allows a second letter for the dead messages so far, because the target has lost data.
    pub(crate) fn excuse_letters(&mut self) {
        self.excused.extend(&self.dead);
    }

    /// Whether the rule of letters has nothing open or waived for a message.
    pub(crate) fn has_checked(&self, message: Sequence, is_in_force: bool) -> bool {
        (is_in_force || !self.dead.contains(&message))
            && !self.holds(message)
            && !self.excused.contains(&message)
    }

    /// Whether a message's letter waits.
    pub(crate) fn holds(&self, message: Sequence) -> bool {
        self.held.contains(&message)
    }

    /// Follows a committed step.
    pub(crate) fn commit(
        &mut self,
        step: &ConsumerOp,
        streams: &Streams<'_>,
    ) -> Result<(), Broken> {
        match *step {
            _ if self.limit.is_none() && !self.has_letters => {}
            // The count is two if an earlier leader has reserved the message.
            ConsumerOp::Delivered { consumer, stream, count: 1 | 2, .. }
                if !self.pending.contains_key(&stream) =>
            {
                self.pending.insert(stream, consumer);
                return self.check_order(stream, streams);
            }
            ConsumerOp::Delivered { consumer, stream, count: 2.., .. }
                if self.pending.get(&stream) == Some(&consumer) =>
            {
                self.pending.remove(&stream);
                if self.has_letters {
                    return Err((
                        LETTERS,
                        format!("message {stream} is given up without a letter"),
                    ));
                }
            }
            ConsumerOp::DeadLetter { stream, .. } if self.pending.remove(&stream).is_some() => {
                self.dead.insert(stream);
                self.held.insert(stream);
            }
            ConsumerOp::Acks { stream, .. } => {
                self.pending.remove(&stream);
                if self.held.remove(&stream)
                    && (streams.has)(stream)
                    && !self.excused.contains(&stream)
                    && !self.letters(streams).any(|(sequence, _)| sequence == stream)
                {
                    return Err((
                        LETTERS,
                        format!("message {stream} is released without its letter"),
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn check_order(&mut self, message: Sequence, streams: &Streams<'_>) -> Result<(), Broken> {
        let (Some(limit), Some(stored)) = (self.limit, streams.stored.get(&message)) else {
            return Ok(());
        };
        let begun = self.begun.entry(stored.subject.clone()).or_default();
        if let Some(later) = begun.last().filter(|last| **last >= message) {
            return Err((ORDER, format!("message {message} is first delivered after {later}")));
        }
        // A removed message no longer counts.
        let open = begun.iter().filter(|it| self.pending.contains_key(it) && (streams.has)(**it));
        let open: Vec<_> = open.copied().collect();
        begun.insert(message);
        if open.len() >= limit {
            return Err((
                ORDER,
                format!("message {message} is delivered while {open:?} are pending"),
            ));
        }
        Ok(())
    }

    /// The original sequence and the payload of each of this consumer's letters.
    fn letters<'a>(&'a self, streams: &Streams<'a>) -> impl Iterator<Item = (Sequence, &'a Bytes)> {
        // The letter that a consumer has just stored is among the last.
        streams.letters.values().rev().filter_map(|letter| {
            let header = str::from_utf8(&letter.header).ok()?;
            let field = |name| header.lines().find_map(|line| line.strip_prefix(name));
            let sequence = Sequence::new(field("Jetwake-Dead-Sequence: ")?.parse().ok()?);
            (field("Jetwake-Dead-Consumer: ")? == self.name).then_some((sequence, &letter.payload))
        })
    }

    /// Checks the letters once the consumer has had time to send them.
    pub(crate) fn check_final(&self, streams: &Streams<'_>) -> Result<(), Broken> {
        self.check_letters(streams)?;
        self.held.first().map_or(Ok(()), |it| Err((LETTERS, format!("message {it} stays dead"))))
    }

    /// Checks that each letter so far is the only one of a dead message.
    pub(crate) fn check_letters(&self, streams: &Streams<'_>) -> Result<(), Broken> {
        let mut seen = BTreeSet::new();
        for (sequence, payload) in
            self.letters(streams).filter(|(at, _)| !self.excused.contains(at))
        {
            let original = streams.stored.get(&sequence).filter(|_| self.dead.contains(&sequence));
            if original.is_none_or(|original| original.payload != payload) {
                return Err((LETTERS, format!("no dead message {sequence} matches its letter")));
            }
            if !seen.insert(sequence) {
                return Err((LETTERS, format!("message {sequence} has two letters")));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::StreamMessage;

    fn contents(headers: &[&'static str]) -> Contents {
        let message = |(at, header): (u64, &&'static str)| {
            let (sequence, subject, payload) = (Sequence::new(at), "key".into(), "data".into());
            (
                sequence,
                StreamMessage {
                    sequence,
                    timestamp: 0,
                    subject,
                    header: (*header).into(),
                    payload,
                },
            )
        };
        (1..).zip(headers).map(message).collect()
    }

    #[test]
    fn finds_disorder_and_missing_or_repeated_letters() {
        let deliver = |at| {
            let at = Sequence::new(at);
            ConsumerOp::Delivered { consumer: at, stream: at, count: 1, timestamp: 0 }
        };
        let ack = |at| ConsumerOp::Acks { consumer: Sequence::new(at), stream: Sequence::new(at) };
        let dead =
            ConsumerOp::DeadLetter { stream: Sequence::new(1), timestamp: 0, terminated: None };
        let letter = "Jetwake-Dead-Consumer: \r\nJetwake-Dead-Sequence: 1\r\n";
        for (steps, letters, rule) in [
            (vec![deliver(1), ack(1), deliver(2)], 0, ""),
            (vec![deliver(1), deliver(2)], 0, ORDER),
            (vec![deliver(2), ack(2), deliver(1)], 0, ORDER),
            (vec![deliver(1), dead.clone(), deliver(2), ack(1)], 1, ""),
            (vec![deliver(1), dead.clone(), ack(1)], 0, LETTERS),
            (vec![deliver(1), dead.clone(), ack(1)], 2, LETTERS),
            (vec![deliver(1), dead], 1, LETTERS),
            (vec![deliver(1), ack(1)], 1, LETTERS),
        ] {
            let (stored, letters) = (&contents(&[""; 2]), &contents(&vec![letter; letters]));
            let streams = Streams { stored, has: &|_| true, letters };
            let mut checker =
                Extensions { limit: Some(1), has_letters: true, ..Default::default() };
            let followed = steps.iter().try_for_each(|step| checker.commit(step, &streams));
            let broken = followed.and_then(|()| checker.check_final(&streams)).err();
            assert_eq!(broken.map_or("", |(rule, _)| rule), rule, "{steps:?}");
        }
    }
}
