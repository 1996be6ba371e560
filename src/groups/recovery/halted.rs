//! Opens a halted replica again, or rebuilds it from its peers.
//!
//! Invariant: a successor opens only after all writes of the halted replica are complete, so it takes
//! no record for durable that is not.

use alloc::boxed::Box;

use super::{Census, Superseded, facts};
use crate::command::Report;
use crate::context::Context;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::ids::GroupId;
use crate::recovery::Phase;
use crate::recovery::halt::{Attempts, Cause, Revival, after_halt, needs_restart};
use crate::time::Time;

/// After this many times `lost_quorum` without a halt, the next one counts as the first.
const PROBATION: u32 = 60;

/// A replica's halt, and what its predecessors have tried.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::groups) struct Halt {
    cause: Cause,
    since: Time,
    pub(super) tried: Attempts,
}

impl Halt {
    pub(in crate::groups) const fn note_failed_write(&mut self) {
        self.cause = Cause::Write;
    }

    /// Runs a step with the result of a read, and notes if that halts the replica.
    pub(in crate::groups) fn after_read(group: &mut Group, step: impl FnOnce(&mut Group)) {
        let has_stopped = |it: &Group| {
            it.raft.stands_aside() || it.stream().is_some_and(|stream| stream.stopped().is_some())
        };
        let had_stopped = has_stopped(group);
        step(group);
        if !had_stopped && has_stopped(group) {
            group.halt.cause = group.halt.cause.max(Cause::Read);
        }
    }

    /// Gives a halted replica a new census, whose rounds time its revival.
    pub(super) fn settle(group: &mut Group, context: &mut Context<'_>) {
        if group.raft.phase != Phase::Halted {
            group.raft.phase.halt();
            group.halt.since = context.now;
            if context.now.since(group.info.opened) >= context.timers.lost_quorum * PROBATION {
                group.halt.tried = Attempts::default();
            }
            let mut census = Census::new(context);
            census.join_in(context.now);
            census.rejoins = super::rejoins(group);
            group.census = Some(Box::new(census));
        }
        if needs_restart(&facts(group, &context.pace.cluster), group.halt.cause) {
            group.census = None;
        }
    }

    /// Handles a deadline of a group, if that has halted.
    pub(in crate::groups) fn handle_deadline(groups: &mut Groups, id: GroupId) {
        let is_due = |it: &Group| {
            it.raft.phase == Phase::Halted
                && it.census.as_ref().is_some_and(|census| census.deadline() <= groups.now)
        };
        if !groups.slots.get(id).is_some_and(is_due) {
            return;
        }
        groups.with(id, Self::poll);
        let is_writing = groups.out.is_writing(id);
        let Some(group) = groups.slots.get_mut(id).filter(|_| !is_writing) else { return };
        let Some(census) = &group.census else { return };
        let Self { cause, since, tried } = group.halt;
        let found = census.findings(groups.now, &groups.config.timers);
        let facts = facts(group, &groups.pace.cluster);
        match after_halt(&facts, &found, cause, tried, groups.now.since(since)) {
            Revival::Wait => {}
            Revival::Reopen => {
                group.halt.tried.reopenings = tried.reopenings.saturating_add(1);
                groups.out.report(id, Report::Catchup("opening the halted replica again".into()));
                Superseded::reopen(groups, id);
            }
            Revival::Rebuild => {
                let incarnation = census.newest_incarnation();
                group.halt.tried.has_rebuilt = true;
                Superseded::set_aside(groups, id, incarnation, None);
            }
        }
    }

    fn poll(group: &mut Group, context: &mut Context<'_>) {
        if let Some(mut census) = group.census.take() {
            census.observe(group, context);
            group.census = Some(census);
        }
    }
}
