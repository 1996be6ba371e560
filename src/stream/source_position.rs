//! A stream's committed position in one source, with the trail that leads there.
//!
//! Snapshots and stores have the origin's identity and the trail as one text: `IDENTITY-@MARK,MARK`. A mark
//! is a sequence and a time in hexadecimal, joined by `_`. An older release takes it all for the identity.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::ids::Sequence;
use crate::internal::trail::{Landmark, Trail};

/// Separates the identity from the marks.
const MARKS: &str = "-@";

/// What a stream has last stored from one source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CommittedPosition {
    pub(crate) sequence: Sequence,
    /// The identity of the origin that had this sequence; empty if it is unknown.
    pub(crate) identity: String,
    pub(crate) trail: Trail,
}

/// The text that follows an identity and names these landmarks.
pub(crate) fn marks_of(landmarks: &[Landmark]) -> String {
    let mut text = String::new();
    for Landmark { sequence, time } in landmarks {
        let separator = if text.is_empty() { MARKS } else { "," };
        text.push_str(&format!("{separator}{:x}_{time:x}", sequence.get()));
    }
    text
}

fn landmark_of(mark: &str) -> Option<Landmark> {
    let (sequence, time) = mark.split_once('_')?;
    let sequence = Sequence::new(u64::from_str_radix(sequence, 16).ok()?);
    Some(Landmark { sequence, time: i64::from_str_radix(time, 16).ok()? })
}

impl CommittedPosition {
    /// The position that [`text`](Self::text) has stored.
    pub(super) fn stored(sequence: Sequence, text: &[u8]) -> Self {
        let mut position = Self::default();
        position.advance(sequence, text, &[]);
        position
    }

    /// Moves to a message. Its header has the `identity`, and its entry may have a `suffix` with a mark.
    pub(super) fn advance(&mut self, sequence: Sequence, identity: &[u8], suffix: &[u8]) {
        let text = String::from_utf8_lossy(identity);
        let (identity, marks) = text.split_once(MARKS).unwrap_or((&text, ""));
        if self.identity != identity {
            *self = Self { identity: identity.into(), ..Self::default() };
        }
        self.sequence = sequence;
        self.trail.pass(Landmark { sequence, time: 0 });
        let newest = str::from_utf8(suffix).ok().and_then(|suffix| suffix.strip_prefix(MARKS));
        for landmark in marks.split(',').chain(newest).filter_map(landmark_of) {
            if landmark.sequence <= sequence {
                self.trail.pass(landmark);
            }
        }
    }

    /// The identity, with at most this many of the newest landmarks.
    pub(super) fn text(&self, most: usize) -> Vec<u8> {
        let landmarks = self.trail.landmarks();
        let marks = marks_of(&landmarks[landmarks.len().saturating_sub(most)..]);
        [self.identity.as_bytes(), marks.as_bytes()].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_keeps_the_trail_of_one_origin_through_its_text() {
        let mut position = CommittedPosition::default();
        let mut copy = |identity: &str, sequence: u64, time: i64| {
            let sequence = Sequence::new(sequence);
            let suffix = marks_of(&[Landmark { sequence, time }]);
            position.advance(sequence, identity.as_bytes(), suffix.as_bytes());
            let text = position.text(usize::MAX);
            assert_eq!(CommittedPosition::stored(sequence, &text), position);
            String::from_utf8(text).unwrap()
        };
        assert_eq!(copy("a", 1, 16), "a-@1_10");
        assert_eq!(copy("a", 11, 17), "a-@1_10,b_11");
        assert_eq!(copy("a", 2, 18), "a-@1_10,2_12", "the source has gone back");
        assert_eq!(copy("b", 3, 19), "b-@3_13", "the origin was recreated");
    }
}
