//! Lets a link notice that its origin in this cluster went back, and find the last common message.
//!
//! Each request names messages that the link has copied. An origin that contradicts them responds with a
//! [`Parting`]. A source then copies again from there. A mirror narrows the place down, and is cut there.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::command::Message;
use crate::ids::Sequence;
use crate::internal::trail::{Landmark, Trail};
use crate::internal::work::Exhausted;
use crate::stream::index::{Filters, StreamIndex};
use crate::stream::trail::Parting;
use crate::time::Time;

/// Maximum landmarks in a request. An origin ignores further ones.
const MAX_PROBES: usize = 96;
/// The adjacent messages with which a mirror begins a search.
const ADJACENT: u64 = 16;
/// Precedes the time that a source adds to its origin's identity.
const TIME_MARK: &str = "-@";

fn marker(sequence: Sequence, time: i64) -> Message {
    let time = Time::from_nanos(time.cast_unsigned());
    Message { sequence, time, subject: Bytes::new(), header: Bytes::new(), payload: Bytes::new() }
}

/// The older landmarks of a request, as they follow it.
pub(super) fn markers_of(landmarks: &[Landmark]) -> Vec<Message> {
    landmarks.iter().map(|landmark| marker(landmark.sequence, landmark.time)).collect()
}

/// The trail that a request names.
pub(super) fn trail_of(older: &[Message], newest: Option<(Sequence, i64)>) -> Trail {
    let older =
        older.iter().take(MAX_PROBES).map(|marker| (marker.sequence, marker.time.as_timestamp()));
    older.chain(newest).map(|(sequence, time)| Landmark { sequence, time }).collect()
}

impl Parting {
    pub(super) fn to_markers(self) -> Vec<Message> {
        [self.agreed, self.passed, self.bound, self.differs]
            .map(|sequence| marker(sequence, 0))
            .into()
    }

    pub(super) fn from_markers(markers: &[Message]) -> Option<Self> {
        let [agreed, passed, bound, differs] =
            <&[Message; 4]>::try_from(markers).ok()?.each_ref().map(|marker| marker.sequence);
        Some(Self { agreed, passed, bound, differs })
    }
}

/// What a source's position adds to its origin's identity: the time of the last copied message. The low
/// bits of the sequence expose a time that release 0.3.0 has copied to later positions.
pub(super) fn time_suffix(message: &Message) -> String {
    format!("{TIME_MARK}{:x}_{:x}", message.time.as_nanos(), message.sequence.get() as u16)
}

/// Splits an identity from the [`time_suffix`] of the message at `sequence`.
pub(super) fn split_time(stored: &str, sequence: Sequence) -> (&str, Option<Landmark>) {
    let Some((identity, rest)) = stored.split_once(TIME_MARK) else { return (stored, None) };
    let landmark = rest.split_once('_').and_then(|(time, low_bits)| {
        let is_current = u16::from_str_radix(low_bits, 16).ok()? == sequence.get() as u16;
        is_current.then_some(Landmark { sequence, time: i64::from_str_radix(time, 16).ok()? })
    });
    (identity, landmark)
}

/// A mirror's messages up to `upper`, at growing distances, and its newest one. A search begins with
/// adjacent ones, and waits for their pages.
pub(super) fn probes(mirror: &StreamIndex, upper: Option<Sequence>) -> Result<Trail, Exhausted> {
    let Some(newest) = mirror.last_matching(&Filters::default()) else {
        return Ok(Trail::default());
    };
    let start = upper.unwrap_or(newest).min(newest);
    let adjacent = if upper.is_some() { ADJACENT } else { 1 };
    let distances = (0..adjacent).chain((0..48).map(|doublings| adjacent << doublings));
    let mut sequences: Vec<_> = distances
        .filter_map(|distance| {
            mirror.at_or_after(Sequence::new(start.get().saturating_sub(distance)))
        })
        .chain([newest])
        .collect();
    sequences.sort_unstable();
    sequences.dedup();
    if upper.is_some() {
        mirror.require_each(sequences.iter().copied())?;
    }
    Ok(sequences.into_iter().filter_map(|sequence| Landmark::at(mirror, sequence)).collect())
}

/// What a mirror does about a parting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retreat {
    /// The origin has only lost messages. The mirror keeps them until the origin has others there.
    Wait,
    /// Compare the messages up to this one.
    Search(Sequence),
    /// Set aside the messages after this one.
    Cut(Sequence),
    /// No message agrees.
    Stop,
}

/// Decides on the response to the [`probes`] up to `upper`.
pub(super) fn retreat(mirror: &StreamIndex, upper: Option<Sequence>, parting: Parting) -> Retreat {
    let Parting { agreed, passed, bound, differs } = parting;
    let is_open = mirror.at_or_after(agreed.next()).is_some_and(|next| next <= bound);
    if differs == Sequence::ZERO {
        Retreat::Wait
    } else if is_open && upper.is_none_or(|upper| bound < upper) {
        Retreat::Search(bound)
    } else if agreed == Sequence::ZERO {
        Retreat::Stop
    } else {
        Retreat::Cut(passed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stream of 1,000 messages from `first` on, whose times differ by `offset` after `common`.
    fn stream(first: u64, common: u64, offset: i64) -> StreamIndex {
        let mut index = StreamIndex::new(0);
        for at in first..=1000 {
            let time = at as i64 * 10 + if at > common { offset } else { 0 };
            assert!(index.append(Sequence::new(at), b"s", 40, time));
        }
        index
    }

    #[test]
    fn a_mirror_finds_the_last_message_that_its_origin_has_too() {
        let mirror = stream(1, 1000, 0);
        for offset in [1_000_000, -1] {
            for (first, common, expected) in [
                (1, 999, Retreat::Cut(Sequence::new(999))),
                (1, 1, Retreat::Cut(Sequence::new(1))),
                (290, 300, Retreat::Cut(Sequence::new(300))),
                (1, 0, Retreat::Stop),
                (301, 300, Retreat::Stop),
            ] {
                let (origin, mut upper) = (stream(first, common, offset), None);
                let result = loop {
                    let parting = probes(&mirror, upper).unwrap().parting(&origin).unwrap();
                    match retreat(&mirror, upper, parting) {
                        Retreat::Search(bound) => upper = Some(bound),
                        result => break result,
                    }
                };
                assert_eq!(result, expected, "from {first}, common {common}, offset {offset}");
            }
        }
    }

    #[test]
    fn a_time_counts_only_for_the_message_that_it_was_stored_with() {
        let stored = format!("abc-def.3{}", time_suffix(&marker(Sequence::new(7), 99)));
        let landmark = Landmark { sequence: Sequence::new(7), time: 99 };
        assert_eq!(split_time(&stored, Sequence::new(7)), ("abc-def.3", Some(landmark)));
        assert_eq!(split_time(&stored, Sequence::new(8)), ("abc-def.3", None));
        assert_eq!(split_time("abc", Sequence::new(7)), ("abc", None));
    }
}
