//! Lets a link notice that an origin which it reads through a consumer went back.
//!
//! Such an origin shows only its deliveries. A new consumer therefore starts at the time of the link's newest
//! message. Usually that message arrives first, and nothing else is needed. An origin that went back instead
//! delivers a message that the link cannot have had, at a sequence that it has passed. A durable consumer
//! chooses its start itself, and is judged in the same way.
//!
//! Invariant: the link acknowledges nothing from a suspect message on, until a later one has cleared it.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::link::Link;
use super::parting::probes;
use crate::ids::Sequence;
use crate::internal::trail::{Landmark, Trail};
use crate::internal::work::Exhausted;
use crate::stream::index::StreamIndex;
use crate::stream::trail::Parting;
use crate::wire::GoTime;

/// The sequences by which a mirror's search first starts early, and the factor by which that grows.
const REACH: u64 = 16;

/// The purpose of one consumer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    /// It shows what the origin has stored since the link's newest message.
    #[default]
    Newer,
    /// That message is gone. The consumer shows whether the origin has filled a skip, from this sequence on.
    Skip(Sequence),
    /// Like `Newer`, after the skips.
    NewerAgain,
    /// It starts at the link's position.
    Position,
    /// It shows a mirror which of its last messages up to `upper` the origin has too.
    Search { upper: Sequence, reach: u64 },
}

/// The reason to give a consumer up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    Next(Stage),
    Parted(Parting),
}

/// The first message that the link cannot have had.
#[derive(Clone, Copy, Debug)]
struct Suspect {
    sequence: Sequence,
    /// Whether it is newer than all that the link has had, so that the origin was restored just before it.
    is_new: bool,
}

/// The comparison of one consumer's first deliveries with what the link has copied.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    stage: Stage,
    trail: Trail,
    /// The sequences that the origin had skipped when the link passed them.
    skips: Vec<RangeInclusive<Sequence>>,
    /// The first sequence of a mirror.
    first: Sequence,
    /// The last landmark that the origin has delivered again.
    agreed: Sequence,
    suspect: Option<Suspect>,
    /// Whether the link keeps this consumer unless the origin contradicts it.
    is_settled: bool,
}

impl Stage {
    pub(super) const fn search(upper: Sequence) -> Self {
        Self::Search { upper, reach: REACH }
    }
}

impl Comparison {
    /// Prepares a request. A link with a `mirror` may have to wait for pages of that.
    pub(super) fn new(
        stage: Stage,
        link: &Link,
        mirror: Option<&StreamIndex>,
    ) -> Result<Self, Exhausted> {
        if link.newest().is_none() || link.start().0 > link.received().next() {
            return Ok(Self { stage: Stage::Position, ..Self::default() });
        }
        let trail = match (stage, mirror) {
            (Stage::Search { upper, .. }, Some(mirror)) => probes(mirror, Some(upper))?,
            _ => link.trail.clone(),
        };
        let skips = mirror.map_or_else(|| trail.skips(), StreamIndex::skips_between_messages);
        let first = mirror.map(StreamIndex::first).unwrap_or_default();
        Ok(Self { stage, trail, skips, first, ..Self::default() })
    }

    /// The message up to which a mirror searches.
    pub(super) const fn upper(&self) -> Option<Sequence> {
        if let Stage::Search { upper, .. } = self.stage { Some(upper) } else { None }
    }

    /// The sequence of the link's newest message, or else its position.
    fn last(&self, link: &Link) -> Sequence {
        self.trail.landmarks().last().map_or(link.received(), |newest| newest.sequence)
    }

    /// The sequence or time at which the consumer starts.
    pub(super) fn start(&self, link: &Link) -> (Sequence, Option<GoTime>) {
        let from = match self.stage {
            Stage::Newer | Stage::NewerAgain => {
                return (Sequence::ZERO, link.newest().map(GoTime::from_time));
            }
            Stage::Position if self.trail.landmarks().is_empty() => return link.start(),
            Stage::Position => self.trail.end(),
            Stage::Skip(from) => from,
            Stage::Search { upper, reach } => {
                Sequence::new(upper.get().saturating_sub(reach)).next()
            }
        };
        (from, None)
    }

    /// Judges a consumer without acks that starts after `floor`, before the link subscribes.
    pub(super) fn begin(&mut self, link: &Link, floor: Sequence, pending: u64) -> Option<Finding> {
        if self.starts_by_time() && floor >= self.last(link) {
            return Some(Finding::Next(self.next_skip(Sequence::ZERO).unwrap_or(Stage::Position)));
        }
        (pending == 0).then(|| self.conclude(link))?
    }

    /// Whether a consumer that has passed everything up to `passed` shows that the origin has lost messages.
    /// One that starts at a sequence need not pass those that were removed.
    pub(super) fn ends_early(&self, link: &Link, passed: Sequence) -> bool {
        self.starts_by_time() && passed < self.last(link)
    }

    const fn starts_by_time(&self) -> bool {
        matches!(self.stage, Stage::Newer | Stage::NewerAgain)
    }

    /// Keeps a consumer whose start the link cannot choose.
    pub(super) const fn settle(&mut self) {
        self.is_settled = true;
    }

    /// Judges a delivery, after which the origin has `pending` more.
    pub(super) fn see(&mut self, link: &Link, message: Landmark, pending: u64) -> Option<Finding> {
        let Landmark { sequence, time } = message;
        if sequence > link.received() {
            return self.conclude(link);
        }
        let is_new = link.newest().is_some_and(|newest| time > newest.as_timestamp());
        let known = self.trail.landmarks().iter().find(|known| known.sequence == sequence);
        let is_wanted = sequence.get() >= link.source.opt_start_seq;
        if known == Some(&message) {
            // The clocks of an origin's leaders may differ, so only a message that stays missing proves anything.
            (self.agreed, self.suspect) = (sequence, None);
        } else if known.is_some() || is_wanted && (is_new || self.skip_around(sequence).is_some()) {
            self.suspect.get_or_insert(Suspect { sequence, is_new });
        }
        let is_certain = self.suspect.is_some() && (known.is_some() || self.upper().is_some());
        if is_certain || pending == 0 {
            return self.conclude(link);
        }
        let has_left_skip = matches!(self.stage, Stage::Skip(_)) && self.suspect.is_none();
        has_left_skip.then(|| Finding::Next(self.next_skip(sequence).unwrap_or(Stage::NewerAgain)))
    }

    /// Judges the deliveries so far, because no further one will be compared before the link acts on them.
    pub(super) fn conclude(&mut self, link: &Link) -> Option<Finding> {
        if let Some(suspect) = self.suspect {
            return Some(self.part(link, suspect));
        }
        let next = match self.stage {
            _ if self.is_settled => None,
            Stage::Newer if self.agreed < self.last(link) => self.next_skip(Sequence::ZERO),
            Stage::Skip(_) => Some(Stage::NewerAgain),
            _ => None,
        };
        self.is_settled = true;
        next.map(Finding::Next)
    }

    fn skip_around(&self, sequence: Sequence) -> Option<&RangeInclusive<Sequence>> {
        self.skips.iter().find(|skip| skip.contains(&sequence))
    }

    fn next_skip(&self, after: Sequence) -> Option<Stage> {
        let mut starts = self.skips.iter().map(|skip| *skip.start());
        starts.find(|start| *start > after && self.stage != Stage::NewerAgain).map(Stage::Skip)
    }

    /// Finds the place at which the origin has left the link's history.
    fn part(&self, link: &Link, Suspect { sequence, is_new }: Suspect) -> Finding {
        if let Stage::Search { upper, reach } = self.stage
            && self.agreed == Sequence::ZERO
            && self.start(link).0 > self.first
        {
            return Finding::Next(Stage::Search { upper, reach: reach.saturating_mul(REACH) });
        }
        let skip = self.skip_around(sequence);
        let bound = skip.map_or(sequence, |skip| *skip.start()).previous();
        let passed = match is_new || skip.is_some() {
            true => bound,
            false if link.is_mirror => self.agreed,
            // The next consumer compares that one.
            false => {
                let mut earlier = self.trail.landmarks().iter().map(|landmark| landmark.sequence);
                earlier.rfind(|earlier| *earlier < sequence).unwrap_or_default()
            }
        };
        Finding::Parted(Parting { agreed: self.agreed, passed, bound, differs: sequence })
    }
}
