//! The node-wide state that a group may use while it handles one event.

use crate::internal::budget::Budget;
use crate::internal::common::Common;
use crate::internal::open_batches::OpenBatches;
use crate::internal::outbox::Outbox;
use crate::internal::random::Random;
use crate::internal::usage::Stored;
use crate::limits::{Limits, Timers};
use crate::options::{DiskFeatures, Options};
use crate::time::Time;

/// Node-wide state, borrowed by one group for one event.
#[derive(Debug)]
pub struct Context<'a> {
    /// The time of the event.
    pub now: Time,
    /// The node's limits.
    pub limits: &'a Limits,
    /// The node's timeouts and intervals.
    pub timers: &'a Timers,
    /// The node's random number generator.
    pub random: &'a mut Random,
    /// The queue of outgoing commands.
    pub out: &'a mut Outbox,
    /// The bytes in flight of all catchups that the node serves.
    pub budget: &'a mut Budget,
    /// The state that the groups have in common.
    pub common: &'a mut Common,
    /// The count of open atomic batches.
    pub batches: &'a OpenBatches,
    /// The bytes stored before the event, on the node and by this group's account.
    pub stored: Stored,
}

impl Context<'_> {
    /// The wall-clock time of the event. Use it for message timestamps and everything compared with
    /// them, never for timers.
    pub(crate) fn wall_time(&self) -> Time {
        self.common.wall.at(self.now)
    }
}

/// The state that a node otherwise lends, for a state machine that runs without one.
#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) limits: Limits,
    pub(crate) timers: Timers,
    random: Random,
    pub(crate) out: Outbox,
    pub(crate) budget: Budget,
    pub(crate) common: Common,
    batches: OpenBatches,
}

impl Host {
    pub(crate) fn new(limits: Limits, timers: Timers, seed: u64) -> Self {
        // A peer has one catchup here, whose window is its share.
        let budget = Budget::new(limits.stream_catchups_in_flight.get(), u64::MAX);
        let (out, batches) = Default::default();
        let common = Common::new(Options::default(), DiskFeatures::NONE);
        Self { limits, timers, random: Random::new(seed), out, budget, common, batches }
    }

    #[inline(always)]
    pub(crate) fn context(&mut self, now: Time) -> Context<'_> {
        let Self { limits, timers, random, out, budget, common, batches } = self;
        let stored = Stored::default();
        Context { now, limits, timers, random, out, budget, common, batches, stored }
    }
}
