//! Conditional publishes that have lost a race against a write in flight.
//!
//! Such a publish is refused in any case. Its refusal waits until that write is applied, and then names the
//! subject's last sequence, which clients take for a conflict. Other publishes do not wait behind it.

use alloc::collections::VecDeque;

use bytes::Bytes;

use super::Publisher;
use super::checks::Refusal;
use super::header::Trace;
use super::inflight::PendingKind;
use crate::ids::{RequestId, Sequence};
use crate::internal::context::Context;
use crate::wire::ApiError;

/// The last sequence that a publisher expects of a subject.
#[derive(Debug)]
pub(in crate::stream) struct Expectation {
    pub(super) subject: Bytes,
    pub(super) sequence: u64,
}

#[derive(Debug)]
struct Race {
    request: RequestId,
    expectation: Expectation,
    /// The messages that were proposed with lower sequences decide it.
    before: Sequence,
}

/// The waiting refusals of one leadership, in order.
#[derive(Debug, Default)]
pub(super) struct Races(VecDeque<Race>);

impl Races {
    /// The requests to fail when the leadership ends.
    pub(super) fn into_requests(self) -> impl Iterator<Item = RequestId> {
        self.0.into_iter().map(|race| race.request)
    }
}

impl Publisher<'_> {
    /// Lets a refusal wait, if there is room for it. Otherwise it leaves without a sequence.
    pub(super) fn await_winner(
        &mut self,
        context: &mut Context<'_>,
        request: RequestId,
        expectation: Expectation,
    ) {
        let (before, Races(waiting)) = (self.leadership.sequence, &mut self.leadership.races);
        if waiting.len() < context.limits.publishes_in_flight {
            waiting.push_back(Race { request, expectation, before });
        } else {
            self.refuse(context, (request, Trace::None), &Refusal::Race(expectation));
        }
    }

    /// Sends the refusals whose races are decided.
    pub(super) fn settle_races(&mut self, context: &mut Context<'_>) {
        if self.leadership.races.0.is_empty() {
            return;
        }
        let first_in_flight =
            self.leadership.pending.iter().find_map(|pending| match pending.kind {
                PendingKind::Message(flight) => Some(flight.sequence),
                _ => None,
            });
        let is_decided = |race: &mut Race| first_in_flight.is_none_or(|first| race.before <= first);
        while let Some(Race { request, expectation, .. }) =
            self.leadership.races.0.pop_front_if(is_decided)
        {
            let found = self.contents.index.last_of(&expectation.subject).map_or(0, Sequence::get);
            // Later publishes have passed this one, so it stays refused even if it has guessed right.
            let refusal = if found == expectation.sequence {
                Refusal::Race(expectation)
            } else {
                ApiError::STREAM_WRONG_LAST_SEQUENCE.with(&[("seq", &found)]).into()
            };
            self.refuse(context, (request, Trace::None), &refusal);
        }
        if self.leadership.races.0.is_empty() {
            self.leadership.races = Races::default();
        }
    }
}
