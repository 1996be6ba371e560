//! A mirror ends equal to its origin, and a source has each message once and in its origin's order.
//!
//! Removals do not reach a copy. So it may have a message that its origin has removed, and may miss
//! one that is not [owed](super::removals::Account::owed).

use std::collections::BTreeSet;

use jetwake::ids::Sequence;

use super::acked_kept::Contents;
use crate::records::{self, StreamMessage};

pub(crate) const MIRROR: &str = "a mirror ends equal to its origin";
pub(crate) const SOURCE: &str = "a source has each message once and in order";

/// A stream that is copied.
pub(crate) struct Origin<'a> {
    pub(crate) name: &'a str,
    /// Every message that it ever stored.
    pub(crate) stored: &'a Contents,
    /// The messages that the copy must have.
    pub(crate) wanted: Vec<Sequence>,
    /// Whether a fault has changed a message's payload on a replica.
    pub(crate) is_falsified: &'a dyn Fn(Sequence) -> bool,
}

impl Origin<'_> {
    /// Checks copies, each with its own sequence and that in the origin, in the order of the copying stream. That order
    /// may begin again once for each sequence after which the stream `went_back` with its origin.
    fn check<'m>(
        &self,
        copies: impl Iterator<Item = (Sequence, Sequence, &'m StreamMessage)>,
        keeps_times: bool,
        went_back: &BTreeSet<Sequence>,
    ) -> Result<(), String> {
        let (name, mut seen) = (self.name, Vec::new());
        let mut returns = went_back.iter();
        for (own, sequence, copy) in copies {
            if let Some(previous) = seen.last().filter(|previous| **previous >= sequence)
                && returns.next().is_none_or(|after| *after >= own)
            {
                return Err(format!("message {sequence} of {name} follows message {previous}"));
            }
            seen.push(sequence);
            let original = self.stored.get(&sequence);
            let is_copy = original.is_some_and(|original| {
                original.subject == copy.subject
                    && (original.payload == copy.payload || (self.is_falsified)(sequence))
                    && (original.timestamp == copy.timestamp || !keeps_times)
            });
            if !is_copy {
                return Err(format!("message {sequence} of {name} is {original:?}, not {copy:?}"));
            }
        }
        seen.sort_unstable();
        match self.wanted.iter().find(|wanted| seen.binary_search(wanted).is_err()) {
            Some(missing) => Err(format!("message {missing} of {name} is missing")),
            None => Ok(()),
        }
    }

    /// Expects no message at a sequence where a mirror already has one that the origin has since replaced.
    /// A survivor keeps its last records, although a lost majority may have committed others.
    pub(crate) fn excuse_replaced(
        &mut self,
        mirror: &Contents,
        replaced: &[(Sequence, StreamMessage)],
    ) {
        let is_taken = |at: &Sequence| {
            let copy = mirror.get(at).map(|it| &it.payload);
            replaced.iter().any(|(sequence, it)| sequence == at && Some(&it.payload) == copy)
        };
        self.wanted.retain(|at| !is_taken(at));
    }

    pub(crate) fn check_mirror(&self, mirror: &Contents) -> Result<(), String> {
        let copies = mirror.iter().map(|(sequence, message)| (*sequence, *sequence, message));
        self.check(copies, true, &BTreeSet::new())
    }

    pub(crate) fn check_source(
        &self,
        merged: &Contents,
        went_back: &BTreeSet<Sequence>,
    ) -> Result<(), String> {
        let copies = merged.iter().filter_map(|(own, message)| {
            let field = records::stream_source(&message.header)?;
            let mut words = str::from_utf8(&field).ok()?.split(' ');
            words.next().filter(|origin| origin.split(':').next() == Some(self.name))?;
            Some((*own, Sequence::new(words.next()?.parse().ok()?), message))
        });
        self.check(copies, false, went_back)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stores copies of these messages of the origin under consecutive sequences.
    fn contents(originals: &[u64]) -> Contents {
        let message = |(sequence, original): (u64, &u64)| {
            let header = format!("NATS/1.0\r\nNats-Stream-Source: O {original} > >\r\n\r\n").into();
            let (sequence, payload) = (Sequence::new(sequence), original.to_string().into());
            (
                sequence,
                StreamMessage { sequence, timestamp: 0, subject: "s".into(), header, payload },
            )
        };
        (1..).zip(originals).map(message).collect()
    }

    #[test]
    fn a_mirror_cannot_take_a_second_message_at_one_sequence() {
        let (stored, replaced) = (&contents(&[7]), Vec::from_iter(contents(&[1])));
        for (copies, is_excused) in [(&[1][..], true), (&[2], false), (&[], false)] {
            let wanted = vec![Sequence::new(1)];
            let mut origin = Origin { name: "O", stored, wanted, is_falsified: &|_| false };
            origin.excuse_replaced(&contents(copies), &replaced);
            assert_eq!(origin.check_mirror(&Contents::new()).is_ok(), is_excused);
        }
    }

    #[test]
    fn finds_lost_repeated_reordered_and_renumbered_messages() {
        let (stored, wanted) = (&contents(&[1, 2, 3]), [1, 3].map(Sequence::new).into());
        let origin = Origin { name: "O", stored, wanted, is_falsified: &|_| false };
        for (copies, is_mirror, is_source) in [
            (&[1, 2, 3][..], true, true),
            (&[1, 3], false, true),
            (&[1, 2], false, false),
            (&[1, 3, 2], false, false),
            (&[1, 2, 3, 3], false, false),
        ] {
            assert_eq!(origin.check_mirror(&contents(copies)).is_ok(), is_mirror, "{copies:?}");
            let checked = origin.check_source(&contents(copies), &BTreeSet::new());
            assert_eq!(checked.is_ok(), is_source, "{copies:?}");
        }
    }

    #[test]
    fn a_source_begins_its_order_again_only_once_after_it_went_back() {
        let (stored, wanted) = (&contents(&[1, 2, 3]), [1, 2].map(Sequence::new).into());
        let origin = Origin { name: "O", stored, wanted, is_falsified: &|_| false };
        for (copies, after, is_sound) in [
            (&[1, 3, 2][..], 2, true),
            (&[1, 3, 2], 3, false),
            (&[1, 3, 2, 1], 2, false),
            (&[1, 3, 3], 2, false),
        ] {
            let checked = origin.check_source(&contents(copies), &[Sequence::new(after)].into());
            assert_eq!(checked.is_ok(), is_sound, "{copies:?} after {after}");
        }
    }
}
