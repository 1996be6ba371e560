//! A follower's inputs: starts a catchup, retries it with another server, and ends it.

use alloc::format;
use alloc::string::ToString;

use bytes::Bytes;

use super::{CatchupError, Follower, Outcome, Step, TRIES, Wanted};
use crate::canary::inject_bug;
use crate::ids::PeerId;
use crate::internal::context::Context;
use crate::internal::resend::Part;
use crate::stream::catchup::cancel::Stopped;
use crate::stream::catchup::response::{Arrival, Break, Obstacle};
use crate::stream::origins::Origins;
use crate::stream::repair::incomplete::Target;
use crate::stream::state::Snapshot;
use crate::stream::turn::{Peers, Turn};
use crate::subject::Subject;
use crate::time::Time;
use crate::wire::{CatchupState, RangeDigest};

impl Follower {
    /// Persists a snapshot that [is needed](Target::is_needed), applies its deletes and requests
    /// its messages. Upstream: `processSnapshot`.
    pub(crate) fn start(turn: &mut Turn<'_, '_>, origins: &mut Origins, target: Target) -> Self {
        let (position, Turn { context, contents, .. }) = (target.position(), &mut *turn);
        let Snapshot { state, configured, ended_schedules } = target.snapshot;
        // The staged batch is obsolete: its remaining entries precede the snapshot's index.
        contents.staged = None;
        let served = RangeDigest::default();
        let snapshot = CatchupState { applied: position.index, served, state };
        let settings = configured.as_deref().map(|entry| (entry, &ended_schedules[..]));
        contents.persist_snapshot(context, position.term, settings, &snapshot);
        contents.schedules.end_all(&ended_schedules);
        if let Some(configured) = configured.clone() {
            origins.install(&snapshot.state.sources);
            contents.persist_configuration(context.out, *configured, origins);
        }
        contents.removal.deletions.clear();
        let mut follower = Self::new(position, snapshot.state, context.now);
        follower.settings = configured;
        follower.send_request(turn, turn.peers.leader);
        turn.report(follower.describe(turn.contents));
        follower
    }

    /// Aborts the catchup if another snapshot is newer. Returns whether it did.
    pub(in crate::stream) fn yield_to(&mut self, turn: &mut Turn<'_, '_>, other: &Target) -> bool {
        if other.index > self.position.index {
            self.abort(turn, "a newer snapshot has come");
            return true;
        }
        let Snapshot { state, configured, .. } = &other.snapshot;
        // Otherwise the records between the two could give their messages other sequences.
        let is_replayable = state.failed == self.state.failed && *configured == self.settings;
        self.log_base = is_replayable.then(|| (other.position(), state.clone()));
        false
    }

    /// The next deadline of the response that is arriving, if one is.
    pub(in crate::stream) fn receiving_until(&self) -> Option<Time> {
        let Step::Receiving { response, until, .. } = &self.step else { return None };
        response.deadline().into_iter().chain([*until]).min()
    }

    /// Handles a message, if it responds to the current request.
    pub(crate) fn handle_message(
        &mut self,
        turn: &mut Turn<'_, '_>,
        from: Option<PeerId>,
        inbox: &Subject,
        reply: Option<Subject>,
        payload: &Bytes,
    ) -> Option<Outcome> {
        let Step::Receiving { response, until, .. } = &mut self.step else { return None };
        if !response.includes(from, inbox) {
            return None;
        }
        let arrival = response.handle(turn, Part { reply, payload: payload.clone() });
        if matches!(arrival, Arrival::Next(_) | Arrival::Held) {
            *until = turn.context.now + turn.context.timers.catchup_silence;
        }
        match arrival {
            Arrival::Next(part) => self.receive_from(turn, part),
            Arrival::Idle => {
                self.received.sent_ack.as_ref()?.send(turn);
                None
            }
            Arrival::Held | Arrival::Ignored => None,
        }
    }

    /// Handles the next message, and those that have waited for it.
    fn receive_from(&mut self, turn: &mut Turn<'_, '_>, mut part: Part) -> Option<Outcome> {
        loop {
            let outcome = match self.receive(turn, part) {
                Ok(()) => self.advance(turn),
                Err(CatchupError::NoSpace(why)) => {
                    self.pause(turn, why);
                    None
                }
                Err(error) => self.retry(turn, &error),
            };
            let Step::Receiving { response, .. } = &mut self.step else { return outcome };
            part = response.pop(turn)?;
        }
    }

    /// Advances the catchup after a message, a completed sync or a deadline.
    pub(crate) fn advance(&mut self, turn: &mut Turn<'_, '_>) -> Option<Outcome> {
        self.send_acks(turn);
        let Step::Finishing { through } = self.step else {
            self.sync(turn);
            // If there was nothing to sync, the acks can be sent at once.
            self.send_acks(turn);
            if let Step::Receiving { response, .. } = &mut self.step {
                response.set_owes_acks(turn.context.now, self.received.owes_acks());
            }
            return None;
        };
        turn.contents.store.is_synced(through).then(|| self.complete(turn))
    }

    fn complete(&mut self, turn: &mut Turn<'_, '_>) -> Outcome {
        let mut progress = self.progress(turn.contents, turn.context.now);
        progress.phase = "done".into();
        if self.done > 0 && turn.contents.last_message_id.is_none() {
            // The last message was already deleted. nats-server replicas also use the current time.
            turn.contents.last_time = turn.context.wall_time().as_timestamp();
        }
        turn.contents.schedules.caught_up(turn.contents.last_time);
        let (index, done, millis) = (self.position.index, self.done, progress.elapsed.as_millis());
        turn.report(format!(
            "caught up to the snapshot of record {index}: {done} sequences in {millis} ms"
        ));
        Outcome::Done { progress, differing: core::mem::take(&mut self.differing) }
    }

    /// Cancels the catchup, because its messages can no longer be stored.
    pub(crate) fn handle_failure(&mut self, turn: &mut Turn<'_, '_>, why: &str) -> Stopped {
        let pending_cancel = self.cancel(turn.context, why);
        turn.report(format!("cancelled: {why}"));
        Stopped::cancelling(why.into(), pending_cancel)
    }

    /// Ends the current attempt, and schedules the next.
    fn retry(&mut self, turn: &mut Turn<'_, '_>, error: &CatchupError) -> Option<Outcome> {
        let why = error.to_string();
        let Step::Receiving { requested_at, wanted, .. } = self.step else { return None };
        self.abort(turn, &why);
        self.retried = Some(why.clone());
        let has_advanced =
            wanted != Wanted::State && turn.contents.index.last() >= self.requested_from;
        let awaits_disk =
            matches!(error, CatchupError::TooManyAcks { .. } | CatchupError::TooMuch { .. });
        if has_advanced {
            self.tries = 0;
            self.obstacle = Obstacle::default();
        } else if matches!(
            error,
            CatchupError::Refused(_) | CatchupError::Wire(_) | CatchupError::TooLarge
        ) {
            self.obstacle.note(why.clone());
        }
        let until = if has_advanced && !awaits_disk {
            turn.context.now
        } else if self.tries < TRIES {
            requested_at + turn.context.timers.catchup_retry
        } else {
            self.tries = 0;
            inject_bug!(turn.context.limits, GivesLogUp, { return Some(Outcome::LogGivenUp) });
            turn.context.now + turn.context.timers.catchup_silence
        };
        // A deadline in the past fires immediately.
        self.step = Step::Backoff { until };
        let delay = until.since(turn.context.now).as_millis();
        turn.report(format!("{why}: retrying in {delay} ms"));
        None
    }

    /// Handles an expired [`deadline`](Self::deadline).
    pub(crate) fn handle_deadline(&mut self, turn: &mut Turn<'_, '_>) -> Option<Outcome> {
        let (now, Peers { leader, others, .. }) = (turn.context.now, turn.peers);
        match self.step {
            Step::Receiving { ref mut response, until, .. } => {
                if let Some(cause) = response.broken(now).or((now >= until).then_some(Break::Lost))
                {
                    let error = match cause {
                        Break::Refused(why) => CatchupError::Refused(why),
                        Break::Lost => {
                            response.gap().map_or(CatchupError::Stalled, CatchupError::Lost)
                        }
                    };
                    return self.retry(turn, &error);
                }
                response.handle_deadline(turn);
            }
            Step::Backoff { until } if now >= until => {
                // The leader may be unable to read messages that another member has.
                let last_try = self.tries == TRIES - 1;
                let other = last_try.then(|| self.next_in_turn(others, *leader)).flatten();
                self.send_request(turn, other.or(*leader));
                turn.report(self.describe(turn.contents));
            }
            Step::Removing { until, server } if now >= until => {
                match turn.context.common.work.admit(now) {
                    Ok(()) => self.send_request(turn, leader.or(server)),
                    Err(until) => self.step = Step::Removing { until, server },
                }
            }
            Step::AwaitingLeader { until } if now >= until => {
                let server = leader.or_else(|| self.next_in_turn(others, None));
                self.send_request(turn, server);
                turn.report(self.describe(turn.contents));
            }
            _ => {}
        }
        self.advance(turn)
    }

    /// Shortens the wait for a server that has connected again, and may have lost the requests.
    pub(in crate::stream) fn reconnected(&mut self, context: &Context<'_>, peer: PeerId) {
        let until = match &mut self.step {
            Step::Receiving { response, until, .. } if response.server == peer => until,
            Step::Backoff { until } => until,
            _ => return,
        };
        *until = (*until).min(context.now + context.timers.heartbeat * 2);
    }

    /// Reacts to a change of leader. Returns whether this replica leads, and so must step down.
    pub(crate) fn leader_changed(&mut self, turn: &mut Turn<'_, '_>) -> bool {
        if turn.peers.leader == Some(turn.peers.me) {
            inject_bug!(turn.context.limits, HalfCaughtUpLeads, {
                self.abort(turn, "this node leads");
                self.finish(turn, None);
                return false;
            });
            return true;
        }
        match &self.step {
            Step::AwaitingLeader { .. } => {}
            // The current server may be down. The messages it sent are kept.
            Step::Receiving { response, .. }
                if turn.peers.leader.is_some_and(|now| now != response.server) =>
            {
                self.abort(turn, "another leads now");
            }
            _ => return false,
        }
        self.tries = 0;
        self.send_request(turn, turn.peers.leader);
        // A new nats-server leader subscribes only after applying its backlog, so the first request
        // may be lost.
        if let Step::Receiving { until, .. } = &mut self.step {
            let Context { now, timers, .. } = *turn.context;
            *until = now + timers.catchup_retry.min(timers.catchup_start);
        }
        turn.report(self.describe(turn.contents));
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Index, Sequence, Term};
    use crate::stream::tests::{next_request, stored, with_replica};
    use crate::wire::{StreamState, SyncRequest};

    fn start(turn: &mut Turn<'_, '_>) -> Follower {
        let state = StreamState { messages: 2, last: Sequence::new(2), ..turn.contents.state() };
        let snapshot = Snapshot::new(&bytes::Bytes::new(), state, turn.context.limits).unwrap();
        let target = Target { index: Index::new(5), term: Term::new(1), snapshot };
        Follower::start(turn, &mut Origins::default(), target)
    }

    #[test]
    fn a_catchup_is_done_only_after_the_final_sync() {
        with_replica(1, |turn| {
            let (mut follower, (inbox, _)) = (start(turn), next_request(turn));
            for payload in [stored(2).record, Bytes::new()] {
                assert!(follower.handle_message(turn, None, &inbox, None, &payload).is_none());
            }
            turn.contents.store.synced(turn.contents.store.last());
            assert!(matches!(follower.advance(turn), Some(Outcome::Done { .. })));
            assert_eq!(turn.contents.applied.index, Index::new(5));
        });
    }

    #[test]
    fn the_third_attempt_goes_to_another_member() {
        with_replica(1, |turn| {
            let mut follower = start(turn);
            for server in ["n2", "n2", "n3"] {
                let request = SyncRequest::decode(&next_request(turn).1, turn.context.limits);
                assert_eq!(request.unwrap().of, Some(PeerId::from_name(server)));
                turn.context.now = follower.receiving_until().unwrap();
                // The timeout, and the end of the backoff.
                follower.handle_deadline(turn);
                follower.handle_deadline(turn);
            }
        });
    }
}
