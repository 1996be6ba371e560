//! Shrinks a failing run to fewer machines, one group, a shorter time and fewer faults, as long as
//! it violates the same rule.
//!
//! Each try is a whole run, so the number of tries is limited.

use jetwake::time::{Duration, Time};

use crate::checkers::Violation;
use crate::story::Detail;
use crate::workload::{Groups, Options, Outcome};

/// A smaller run that violates the same rule.
#[derive(Clone, Debug)]
pub struct Shrunk {
    pub options: Options,
    /// The result, with its event log.
    pub outcome: Outcome,
    /// The number of runs that were tried.
    pub tries: usize,
}

struct Search<'a> {
    attempt: &'a dyn Fn(&Options, Detail) -> Outcome,
    rule: &'static str,
    tries: usize,
    most: usize,
    /// The smallest failing run so far.
    options: Options,
    outcome: Outcome,
}

/// Searches for a smaller run that violates the same rule as `outcome`, in at most `most` tries.
/// `attempt` runs the seed.
pub fn shrink_with(
    outcome: &Outcome,
    options: &Options,
    most: usize,
    attempt: &dyn Fn(&Options, Detail) -> Outcome,
) -> Shrunk {
    let rule = outcome.violations.first().map_or("", |violation| violation.rule);
    let mut options = options.clone();
    options.machines = outcome.machines;
    let mut search = Search { attempt, rule, tries: 0, most, options, outcome: outcome.clone() };
    search.single_group();
    search.fewer_machines();
    search.shorter();
    search.fewer_strikes();
    search.shorter();
    // One more run, to record the event log.
    let detail = Detail::from_environment(Detail::Events);
    let outcome = attempt(&search.options, detail);
    Shrunk { options: search.options, outcome, tries: search.tries }
}

impl Search<'_> {
    /// Adopts these options if they violate the rule too.
    fn try_with(&mut self, options: Options) -> bool {
        if self.tries >= self.most {
            return false;
        }
        self.tries += 1;
        let outcome = (self.attempt)(&options, Detail::None);
        let same = |violation: &Violation| violation.rule == self.rule;
        let found = outcome.violations.first().is_some_and(same);
        if found {
            (self.options, self.outcome) = (options, outcome);
        }
        found
    }

    fn single_group(&mut self) {
        if self.options.groups == Groups::Mixed {
            for groups in [Groups::Plain, Groups::Stream] {
                if self.try_with(Options { groups, ..self.options.clone() }) {
                    return;
                }
            }
        }
    }

    fn fewer_machines(&mut self) {
        for machines in 1..self.options.machines {
            if self.try_with(Options { machines, ..self.options.clone() }) {
                return;
            }
        }
    }

    /// Ends the faults at the time of the violation, or earlier.
    fn shorter(&mut self) {
        let broken = self.outcome.violations.first().map_or(Time::ZERO, |violation| violation.at);
        let time = broken.since(Time::ZERO) + Duration::from_millis(1);
        if time < self.options.time {
            self.try_with(Options { time, ..self.options.clone() });
        }
        // A violation in the final checks may need only the first faults.
        let two_seconds = Duration::from_secs(2);
        while self.options.time >= two_seconds {
            let time = self.options.time / 2;
            if !self.try_with(Options { time, ..self.options.clone() }) {
                return;
            }
        }
    }

    /// Omits faults, in halves first and finally one by one.
    fn fewer_strikes(&mut self) {
        let mut strikes = self.outcome.strikes.clone();
        let mut piece = strikes.len();
        while piece > 0 && self.tries < self.most {
            let mut from = 0;
            while from < strikes.len() {
                let mut fewer = strikes.clone();
                fewer.drain(from..(from + piece).min(strikes.len()));
                if self.try_with(Options { strikes: Some(fewer), ..self.options.clone() }) {
                    // The run may have ended before some of the allowed faults.
                    strikes = self.outcome.strikes.clone();
                } else {
                    from += piece;
                }
            }
            piece /= 2;
        }
    }
}
