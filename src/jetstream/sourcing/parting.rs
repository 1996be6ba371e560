//! Takes a link back to the last message that it has in common with an origin that went back.
//!
//! In this cluster, each request names messages that the link has copied. An origin that contradicts them responds with a
//! [`Parting`]. A source then copies again from there. A mirror narrows the place down, and is cut there.

use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use super::link::Link;
use crate::command::{Message, Report};
use crate::groups::Groups;
use crate::ids::{GroupId, Sequence};
use crate::internal::trail::{Landmark, Trail};
use crate::internal::work::Exhausted;
use crate::stream::index::{Filters, StreamIndex};
use crate::stream::trail::Parting;
use crate::time::Time;
use crate::wire::StorageType;

/// Maximum landmarks in a request. An origin ignores further ones.
const MAX_PROBES: usize = 96;
/// The adjacent messages with which a mirror begins a search.
const ADJACENT: u64 = 16;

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

/// A mirror's messages up to `upper`, at growing distances, and its newest one. A search begins with
/// adjacent ones, and waits for their pages.
pub(super) fn probes(mirror: &StreamIndex, upper: Option<Sequence>) -> Result<Trail, Exhausted> {
    let Some(newest) = mirror.last_matching(&Filters::default()) else {
        return Ok(Trail::default());
    };
    // `upper` may lie in a skip, which is longer than most of the distances.
    let start = upper.and_then(|upper| mirror.at_or_before(upper)).unwrap_or(newest);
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
    /// No message agrees, and no skip shows the place.
    Stop,
}

/// Decides on the response to the [`probes`] up to `upper`.
pub(super) fn retreat(mirror: &StreamIndex, upper: Option<Sequence>, parting: Parting) -> Retreat {
    let Parting { agreed, passed, bound, differs } = parting;
    let is_open = mirror.at_or_after(agreed.next()).is_some_and(|next| next <= bound);
    let skipped = mirror.before_skip_of(bound);
    if differs == Sequence::ZERO && skipped.is_none() {
        Retreat::Wait
    } else if is_open && upper.is_none_or(|upper| bound < upper) {
        Retreat::Search(bound)
    } else if agreed != Sequence::ZERO {
        Retreat::Cut(skipped.map_or(passed, |before| before.min(passed)))
    } else {
        // The origin may have removed all common messages. A skip still shows where the two have parted.
        skipped.or(mirror.before_skip_of(bound.next())).map_or(Retreat::Stop, Retreat::Cut)
    }
}

/// Takes a link back to where its origin has left it. A mirror does what `decide` says, and returns that.
///
/// | reader | from the last message that both have, it |
/// |---|---|
/// | source | copies again, and keeps what it has. |
/// | mirror | sets its later messages aside, and copies the origin's. |
/// | consumer (`Rewind::go_back`) | delivers again, or from its first unacknowledged message if that is earlier. |
pub(super) fn follow_parting(
    groups: &mut Groups,
    group: GroupId,
    link: &mut Link,
    parting: Parting,
    decide: impl FnOnce(&StreamIndex) -> Retreat,
) -> Option<Retreat> {
    let (origin, copied) = (link.source.name.clone(), link.received());
    let Some(mirror) = groups.stream(group).filter(|_| link.is_mirror) else {
        link.go_back(parting.passed);
        let what = format!(
            "stream {origin:?} went back: this source had copied it up to sequence {copied}, and \
             copies again from {}",
            parting.passed.next()
        );
        groups.out.report(group, Report::WentBack(what));
        return None;
    };
    let can_cut = groups.common.disk.generations && mirror.config().storage == StorageType::File;
    let retreat = match decide(mirror.index()) {
        Retreat::Cut(_) if !can_cut => Retreat::Stop,
        retreat => retreat,
    };
    match retreat {
        Retreat::Wait => link.fail_past_end(),
        Retreat::Search(_) => {}
        Retreat::Cut(after) => {
            link.cut_after = Some(after);
            link.fail(&format!("the origin went back to sequence {after}"));
        }
        Retreat::Stop => {
            let why = format!(
                "stream {origin:?} has started over since sequence {copied} was copied, so the mirror \
                 keeps its messages and stops: recreate the copy"
            );
            if link.fail_anew(&why) {
                groups.out.report(group, Report::WentBack(why));
            }
        }
    }
    Some(retreat)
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

    fn search(mirror: &StreamIndex, origin: &StreamIndex) -> Retreat {
        let mut upper = None;
        loop {
            let parting = probes(mirror, upper).unwrap().parting(origin).unwrap();
            match retreat(mirror, upper, parting) {
                Retreat::Search(bound) => upper = Some(bound),
                result => return result,
            }
        }
    }

    #[test]
    fn a_search_passes_the_sequences_that_a_given_up_history_has_skipped() {
        for skips in [&[1 << 33][..], &[1 << 48], &[1 << 47, 1 << 48]] {
            for first in [1, 900, 1000] {
                let (mut mirror, mut origin) = (stream(1, 1000, 0), stream(first, 1000, 0));
                for at in skips.iter().flat_map(|skip| *skip..skip + 3) {
                    assert!(mirror.append(Sequence::new(at), b"s", 40, 20_000));
                }
                assert!(origin.append(Sequence::new(1 << 49), b"s", 40, 30_000));
                origin.set_replaced_history(true);
                let expected = Retreat::Cut(Sequence::new(1000));
                assert_eq!(search(&mirror, &origin), expected, "{skips:?}, from {first}");
            }
        }
    }

    #[test]
    fn a_mirror_leaves_a_skip_once_its_origin_has_assigned_a_sequence_of_it() {
        let mut mirror = stream(1, 1000, 0);
        assert!(mirror.append(Sequence::new(1 << 48), b"s", 40, 20_000));
        assert_eq!(search(&mirror, &stream(1, 1000, 0)), Retreat::Wait);
        for (time, first) in [(15_000, 1), (25_000, 1), (15_000, 1002), (25_000, 1002)] {
            let mut origin = stream(1, 1000, 0);
            (1001..=1002).for_each(|at| assert!(origin.append(Sequence::new(at), b"s", 40, time)));
            origin.compact(Sequence::new(first));
            assert_eq!(
                search(&mirror, &origin),
                Retreat::Cut(Sequence::new(1000)),
                "{time} {first}"
            );
        }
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
                let result = search(&mirror, &stream(first, common, offset));
                assert_eq!(result, expected, "from {first}, common {common}, offset {offset}");
            }
        }
    }
}
