//! Compares a reader's [`Trail`] with its stream.

use super::index::StreamIndex;
use crate::ids::Sequence;
use crate::internal::trail::{Landmark, Trail};
use crate::internal::work::Exhausted;

impl Landmark {
    /// The message at a sequence, unless it is removed or its row is in a page.
    pub(crate) fn at(index: &StreamIndex, sequence: Sequence) -> Option<Self> {
        let (earliest, latest) = index.times_of(sequence)?;
        (earliest == latest).then_some(Self { sequence, time: latest })
    }

    /// Whether a stream is known to have another message in its place.
    fn differs_in(&self, index: &StreamIndex) -> bool {
        index.has_other_time(self.sequence, self.time)
    }
}

/// Where a stream has left the history that a reader followed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Parting {
    /// The newest landmark that the stream has too, or zero.
    pub(crate) agreed: Sequence,
    /// The reader has passed every message of the stream up to this one.
    pub(crate) passed: Sequence,
    /// It has passed none after this one.
    pub(crate) bound: Sequence,
    /// The first landmark at whose sequence the stream has another message. Without one, it is the
    /// stream's first message that is newer than the whole trail, or else zero.
    pub(crate) differs: Sequence,
}

impl Trail {
    /// Whether the stream has another message at a landmark, or has given up the history of the newest.
    pub(crate) fn differs_in(&self, index: &StreamIndex) -> bool {
        index.has_given_up(self.end())
            || self.landmarks().iter().any(|landmark| landmark.differs_in(index))
    }

    /// Like [`differs_in`](Self::differs_in), but certain about the newest landmark.
    pub(crate) fn check(&self, index: &StreamIndex) -> Result<bool, Exhausted> {
        index.require(self.end())?;
        Ok(self.differs_in(index))
    }

    /// Whether the reader may have passed another message than the stream's at this sequence.
    pub(crate) fn doubts(&self, index: &StreamIndex, sequence: Sequence) -> bool {
        let next = self.landmarks().iter().find(|landmark| landmark.sequence >= sequence);
        self.end() > index.last()
            || index.has_given_up(self.end())
            || next
                .into_iter()
                .chain(self.landmarks().last())
                .any(|landmark| landmark.differs_in(index))
    }

    /// Finds the place at which a stream that went back has left this trail.
    pub(crate) fn parting(&self, index: &StreamIndex) -> Result<Parting, Exhausted> {
        index.require_each(self.landmarks().iter().map(|landmark| landmark.sequence))?;
        let is_given_up = index.has_given_up(self.end());
        let differing = self.landmarks().iter().find(|landmark| {
            landmark.differs_in(index) || is_given_up && index.has_given_up(landmark.sequence)
        });
        let differs = differing.map_or(Sequence::ZERO, |landmark| landmark.sequence);
        let before = self.landmarks().iter().take_while(|landmark| landmark.sequence != differs);
        let agreeing = before.filter(|landmark| index.contains(landmark.sequence)).last();
        let agreed = agreeing.map_or(Sequence::ZERO, |landmark| landmark.sequence);

        // What a stream stores after a restore is newer than all that the reader has seen.
        let newest_time =
            self.landmarks().iter().map(|landmark| landmark.time).max().unwrap_or_default();
        let first_new = index.first_at_or_after_time(newest_time.saturating_add(1))?;
        let end = differing.map_or(self.end(), |landmark| landmark.sequence.previous());
        let bound = end.min(first_new.previous()).max(agreed);
        // Otherwise the other history is as old as the reader's, and only the landmarks compare the two.
        let is_restore =
            !is_given_up && differing.is_none_or(|landmark| landmark.sequence >= first_new);
        let passed = if is_restore { bound } else { agreed };
        let differs =
            if differing.is_none() && first_new <= index.last() { first_new } else { differs };
        Ok(Parting { agreed, passed, bound, differs })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trail_of(landmarks: &[(u64, i64)]) -> Trail {
        let landmark = |&(sequence, time)| Landmark { sequence: Sequence::new(sequence), time };
        landmarks.iter().map(landmark).collect()
    }

    #[test]
    fn a_reader_goes_back_to_the_last_message_that_it_is_known_to_have_passed() {
        struct Case {
            /// The timestamp of each sequence from 1 on; zero for a removed message.
            stream: &'static [i64],
            passed: u64,
            differs: u64,
        }
        let trail = trail_of(&[(2, 20), (6, 60)]);
        for Case { stream, passed, differs } in [
            Case { stream: &[10, 20, 30, 40], passed: 4, differs: 0 },
            Case { stream: &[10, 20, 30, 91], passed: 3, differs: 4 },
            Case { stream: &[0, 0, 0, 91, 92, 93, 94], passed: 3, differs: 6 },
            Case { stream: &[10, 20, 30, 41, 42, 43], passed: 2, differs: 6 },
            Case { stream: &[11, 21, 31, 41, 42, 43], passed: 0, differs: 2 },
        ] {
            let mut index = StreamIndex::new(0);
            for (sequence, time) in
                (1..).map(Sequence::new).zip(stream).filter(|(_, time)| **time > 0)
            {
                assert!(index.append(sequence, b"s", 40, *time));
            }
            let parting = trail.parting(&index).unwrap();
            assert_eq!(
                (parting.passed.get(), parting.differs.get()),
                (passed, differs),
                "{stream:?}"
            );
            assert!(trail.doubts(&index, Sequence::new(4)), "{stream:?}");
        }
    }
}
