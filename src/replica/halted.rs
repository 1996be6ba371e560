//! Brings a halted member back: it is opened again, or rebuilt from its peers.
//!
//! Invariant: a successor opens only after all writes of the halted member are complete, so it takes
//! no record for durable that is not.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use super::census::Census;
use super::{Action, Member, Surroundings};
use crate::command::Report;
use crate::internal::cluster_facts::ClusterFacts;
use crate::internal::context::Context;
use crate::internal::outbox::Outbox;
use crate::limits::Timers;
use crate::recovery::Phase;
use crate::recovery::halt::{Attempts, Cause, Revival, after_halt, needs_restart};
use crate::time::Time;

/// After this many times `lost_quorum` without a halt, the next one counts as the first.
const PROBATION: u32 = 60;
const RESTART: &str = "restart the server";

/// A member's halt, and what its predecessors have tried.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Halt {
    cause: Cause,
    since: Time,
    pub(super) tried: Attempts,
}

impl Member {
    /// Notes a reason for which the member has halted.
    pub(crate) fn note_cause(&mut self, cause: Cause) {
        self.halt.cause = self.halt.cause.max(cause);
    }

    pub(crate) const fn attempts(&self) -> Attempts {
        self.halt.tried
    }

    /// Gives a halted member a new census, whose rounds time its revival.
    pub(super) fn settle_halt(&mut self, context: &mut Context<'_>, around: &Surroundings<'_>) {
        if self.phase() != Phase::Halted {
            self.enter(context, Phase::halt);
            self.halt.since = context.now;
            if context.now.since(around.opened) >= context.timers.lost_quorum * PROBATION {
                self.halt.tried = Attempts::default();
            }
            let mut census = Census::new(context);
            census.join_in(context.now);
            census.rejoins = self.rejoins();
            self.census = Some(Box::new(census));
        }
        if needs_restart(&self.facts(around, &context.common.cluster), self.halt.cause)
            && self.census.take().is_some()
        {
            context.out.report(self.id, Report::NeedsRestart);
        }
    }

    /// Adds the remedy to the member's problem, if it has halted and does not come back by itself.
    pub(crate) fn with_remedy(&self, problem: String) -> String {
        let awaits_restart = self.phase() == Phase::Halted && self.census.is_none();
        match awaits_restart && !problem.ends_with(RESTART) {
            true => format!("{problem}: {RESTART}"),
            false => problem,
        }
    }

    /// Whether the member has halted, and a round of its census is due.
    pub(crate) fn may_revive(&self, now: Time) -> bool {
        self.phase() == Phase::Halted && self.next_round().is_some_and(|round| round <= now)
    }

    /// Runs that round.
    pub(crate) fn poll_while_halted(
        &mut self,
        context: &mut Context<'_>,
        around: &Surroundings<'_>,
    ) {
        if let Some(mut census) = self.census.take() {
            census.observe(self, context, around);
            self.census = Some(census);
        }
    }

    /// Decides after that round whether a successor takes over.
    pub(crate) fn revive(
        &mut self,
        out: &mut Outbox,
        around: &Surroundings<'_>,
        cluster: &ClusterFacts,
        (now, timers): (Time, &Timers),
    ) -> Option<Action> {
        let census = self.census().filter(|_| !out.is_writing(self.id))?;
        let (Halt { cause, since, tried }, incarnation) = (self.halt, census.newest_incarnation());
        let found = census.findings(now, timers);
        match after_halt(&self.facts(around, cluster), &found, cause, tried, now.since(since)) {
            Revival::Wait => None,
            Revival::Reopen => {
                self.halt.tried.reopenings = tried.reopenings.saturating_add(1);
                out.report(self.id, Report::Catchup("opening the halted replica again".into()));
                Some(Action::Reopen)
            }
            Revival::Rebuild => {
                self.halt.tried.has_rebuilt = true;
                Some(Action::SetAside(incarnation))
            }
        }
    }
}
