//! What every room may use while it handles one event, handed down from the node.

use crate::budget::Budget;
use crate::limits::{Limits, Timers};
use crate::outbox::Outbox;
use crate::pace::Pace;
use crate::random::Random;
use crate::stream::OpenBatches;
use crate::time::Time;
use crate::usage::Stored;

/// The node's own things, lent to one group for one event.
#[derive(Debug)]
pub struct Context<'a> {
    /// The time of the event.
    pub now: Time,
    /// The bounds of the node.
    pub limits: &'a Limits,
    /// The intervals of the node.
    pub timers: &'a Timers,
    /// The node's randomness.
    pub random: &'a mut Random,
    /// Where commands go.
    pub out: &'a mut Outbox,
    /// The bytes in flight of all catchups that the node serves.
    pub budget: &'a mut Budget,
    /// When streams may compare what they have with others.
    pub pace: &'a mut Pace,
    /// The batches that streams gather.
    pub batches: &'a OpenBatches,
    /// What the node's streams, and those of this group's account, had before the event.
    pub stored: Stored,
}

impl Context<'_> {
    /// The wall-clock time of the event: for message timestamps and everything compared with them, never for timers.
    pub(crate) fn wall_time(&self) -> Time {
        self.pace.wall.at(self.now)
    }
}
