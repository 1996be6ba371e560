//! Slows the Raft timers of assigned groups while there are very many.
//!
//! A restart or a pause of one node wakes all its groups. If their heartbeats and campaigns then took
//! more time than the nodes have, none would get its responses in time, and none would sleep again.
//! The factor follows from the assignments, so all nodes use the same one.

use super::Groups;
use super::group::Group;
use crate::config::Config;
use crate::limits::Timers;

/// Maximum heartbeats of all assigned groups in a second, if all are awake.
const HEARTBEATS_PER_SECOND: u128 = 12_500;

/// The factor and the resulting timers, if it is above one.
#[derive(Debug, Default)]
pub(super) struct Stretch(Option<(u32, Timers)>);

impl Stretch {
    /// The timers of a group. The meta group keeps the configured ones.
    pub(super) fn of<'a>(&'a self, group: &Group, config: &'a Config) -> &'a Timers {
        match &self.0 {
            Some((_, timers)) if group.wanted.is_some() => timers,
            _ => &config.timers,
        }
    }
}

impl Groups {
    pub(crate) fn timers_of(&self, group: &Group) -> &Timers {
        self.stretch.of(group, &self.config)
    }

    /// Follows the number of assignments. Without pulses, only the timers would notice a failure.
    pub(super) fn stretch_timers(&mut self) {
        let assignments = self.assignments().filter(|_| !self.common.pairs.silence.is_zero());
        let (groups, timers) = (assignments.map_or(0, |it| it.group_count()), &self.config.timers);
        let per_beat = (HEARTBEATS_PER_SECOND * timers.heartbeat.as_micros()).max(1);
        let wanted = groups as u128 * 1_000_000;
        let factor =
            if wanted <= per_beat { 1 } else { wanted.div_ceil(per_beat).min(1000) as u32 };
        if factor != self.stretch.0.as_ref().map_or(1, |(factor, _)| *factor) {
            let stretched = Timers {
                election_min: timers.election_min.saturating_mul(factor),
                election_max: timers.election_max.saturating_mul(factor),
                heartbeat: timers.heartbeat.saturating_mul(factor),
                lost_quorum: timers.lost_quorum.saturating_mul(factor),
                log_catchup_stall: timers.log_catchup_stall.saturating_mul(factor),
                ..timers.clone()
            };
            self.stretch.0 = (factor > 1).then_some((factor, stretched));
        }
    }
}
