//! The stream's control of a follower catchup: start, progress, retry and completion.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};

use bytes::Bytes;

use super::{CatchupError, CatchupProgress, Follower, Step, TRIES, sync_request};
use crate::canary::inject_bug;
use crate::command::Report;
use crate::context::Context;
use crate::ids::{Index, PeerId, Sequence, Term};
use crate::stream::contents::Applied;
use crate::stream::state::{Snapshot, decode_snapshot};
use crate::stream::{Notice, Phase, Stream};
use crate::subject::Subject;
use crate::time::Time;
use crate::wire::{CatchupState, ConfigureStream, RangeDigest, SyncRequest, WireError};

impl Stream {
    /// Installs a snapshot of record `index`: applies its deletes and requests the missing
    /// messages. Aborts a catchup to an older snapshot. Does nothing if the stream has already
    /// applied that much, or is catching up to it.
    ///
    /// # Errors
    /// [`WireError`] if the snapshot cannot be decoded. The stream is then unchanged.
    pub fn install(
        &mut self,
        context: &mut Context<'_>,
        index: Index,
        term: Term,
        data: &Bytes,
    ) -> Result<(), WireError> {
        let snapshot = decode_snapshot(data, context.limits)?;
        self.finish_applying(context);
        let erased_at = ConfigureStream::erased_at(data, context.limits);
        self.contents.erased_at = self.contents.erased_at.max(erased_at);
        self.contents.schedules.recall.read_snapshot(index, data, context.limits);
        let position = Applied { index, term, entries: 0 };
        match &self.phase {
            Phase::Stopped(_) => {}
            Phase::Opening | Phase::Restoring(_) => self.await_store(position, snapshot),
            Phase::Current | Phase::CatchingUp(_) => {
                self.process_snapshot(context, position, snapshot);
            }
        }
        Ok(())
    }

    /// Holds a snapshot until the store has been read. Only the newest is kept.
    pub(in crate::stream) fn await_store(&mut self, position: Applied, snapshot: Snapshot) {
        let waiting = self.snapshot_waiting.as_deref().map(|(waiting, _)| waiting.index);
        if waiting < Some(position.index) {
            self.snapshot_waiting = Some(Box::new((position, snapshot)));
        }
    }

    /// Upstream: `processSnapshot`.
    pub(in crate::stream) fn process_snapshot(
        &mut self,
        context: &mut Context<'_>,
        position: Applied,
        Snapshot { state, configured, ended_schedules }: Snapshot,
    ) {
        let applied = self.contents.applied.index;
        // A replica that restarted during the final repair has already applied the snapshot's
        // index.
        if position.index < applied
            || position.index == applied && !self.contents.snapshot_incomplete
        {
            return;
        }
        if let Phase::CatchingUp(follower) = &mut self.phase {
            if position.index <= follower.position.index {
                // Otherwise the records between the two could give their messages other sequences.
                let is_replayable =
                    state.failed == follower.state.failed && configured == follower.settings;
                follower.log_base = is_replayable.then_some((position, state));
                return;
            }
            follower.abort(context, &mut self.contents, "a newer snapshot has come");
        }
        // The snapshot's deletes would contradict the final state of any catchup being served.
        self.server.stop(context);
        // The staged batch is obsolete: its remaining entries precede the snapshot's index.
        self.contents.staged = None;
        self.contents.failed = state.failed;
        let served = RangeDigest::default();
        let snapshot = CatchupState { applied: position.index, served, state };
        let settings = configured.as_deref().map(|entry| (entry, &ended_schedules[..]));
        self.contents.persist_snapshot(context, position.term, settings, &snapshot);
        self.contents.schedules.end_all(&ended_schedules);
        if let Some(configured) = configured.clone() {
            self.origins.install(&snapshot.state.sources);
            self.contents.persist_configuration(context.out, *configured, &self.origins);
        }
        let state = snapshot.state;
        self.contents.removal.deletions.clear();
        let mut follower = Follower::new(position, state, context.now);
        follower.settings = configured;
        follower.send_request(context, &mut self.contents, self.me, self.leader);
        self.report(context, follower.describe(&self.contents));
        self.phase = Phase::CatchingUp(Box::new(follower));
        if self.leadership.is_some() {
            self.leadership_lost(context);
            self.notices
                .push_back(Notice::StepDown("the stream must catch up to a snapshot".into()));
        }
    }

    /// The request for the snapshot's messages that this replica is missing, if any. Upstream:
    /// `calculateSyncRequest`.
    pub fn sync_request(&self, snapshot_last: Sequence, index: Index) -> Option<SyncRequest> {
        sync_request(&self.contents, self.me, snapshot_last, index)
    }

    /// Whether a catchup is in progress, or the removals deferred by one are not yet on disk.
    /// Upstream: `isCatchingUp`.
    pub fn is_catching_up(&self) -> bool {
        matches!(self.phase, Phase::CatchingUp(_))
            || self.is_current() && !self.contents.is_settled()
    }

    /// The progress of the current catchup or the result of the last, if there was one.
    pub fn catchup(&self, now: Time) -> Option<CatchupProgress> {
        match &self.phase {
            Phase::CatchingUp(follower) => Some(follower.progress(&self.contents, now)),
            _ => self.last_catchup.clone(),
        }
    }

    /// When the catchup stalls without another message; `None` unless it is receiving messages.
    pub(crate) fn receiving_until(&self) -> Option<Time> {
        let Phase::CatchingUp(follower) = &self.phase else { return None };
        let Step::Receiving { until, .. } = follower.step else { return None };
        Some(until)
    }

    /// Handles a message on one of the stream's inboxes.
    pub fn handle_catchup_message(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        inbox: &Subject,
        reply: Option<Subject>,
        payload: &Bytes,
    ) {
        let follower = match &mut self.phase {
            Phase::CatchingUp(follower) => follower,
            Phase::Restoring(_) => {
                return self.handle_repair_message(context, from, inbox, payload);
            }
            Phase::Stopped(stopped) => {
                return stopped.handle_message(context, from, inbox, reply, payload);
            }
            Phase::Current => {
                // Each handler ignores other inboxes.
                self.handle_completeness_response(context, from, inbox, payload);
                return self.handle_digest_response(context, from, inbox, payload);
            }
            Phase::Opening => return,
        };
        if !follower.awaits(from, inbox) {
            return;
        }
        match follower.receive(context, &mut self.contents, reply, payload) {
            Ok(()) => self.catchup_went_on(context),
            Err(CatchupError::NoSpace(why)) => {
                follower.pause(context, &mut self.contents, self.me, why)
            }
            Err(error) => self.catchup_failed(context, &error),
        }
    }

    /// Advances the catchup after a message, a completed sync or a deadline.
    pub(in crate::stream) fn catchup_went_on(&mut self, context: &mut Context<'_>) {
        let Phase::CatchingUp(follower) = &mut self.phase else { return };
        follower.send_acks(context, &self.contents);
        let Step::Finishing { through } = follower.step else {
            follower.sync(context, &mut self.contents);
            // If there was nothing to sync, the acks can be sent at once.
            return follower.send_acks(context, &self.contents);
        };
        if self.contents.store.is_synced(through) {
            let what = format!(
                "caught up to the snapshot of record {}: {} sequences in {} ms",
                follower.position.index,
                follower.done,
                context.now.since(follower.began).as_millis()
            );
            let mut progress = follower.progress(&self.contents, context.now);
            progress.phase = "done".into();
            self.last_catchup = Some(progress);
            let differing = core::mem::take(&mut follower.differing);
            if follower.done > 0 && self.contents.last_message_id.is_none() {
                // The last message was already deleted. nats-server replicas also use the current
                // time.
                self.contents.last_time = context.wall_time().as_timestamp();
            }
            self.phase = Phase::Current;
            self.contents.schedules.caught_up(self.contents.last_time);
            self.report(context, what);
            if !differing.is_empty()
                && self.rescan(context, &differing, "they are missing or do not match the server's")
            {
                return;
            }
            // Any messages still missing cannot be fetched from any member.
            self.contents.complete_snapshot(context.out, context.now);
            self.notices.push_back(Notice::CaughtUp);
            self.serve_waiting(context);
        }
    }

    fn catchup_failed(&mut self, context: &mut Context<'_>, error: &CatchupError) {
        let Phase::CatchingUp(follower) = &mut self.phase else { return };
        let why = error.to_string();
        let requested_at = match &follower.step {
            Step::Receiving { requested_at, .. } => *requested_at,
            _ => context.now,
        };
        follower.abort(context, &mut self.contents, &why);
        follower.retried = Some(why.clone());
        if matches!(error, CatchupError::TooManyAcks { .. }) {
            // The server works, and longer pauses could keep this replica behind a busy stream for good.
            follower.tries = 0;
        }
        let until = if follower.tries < TRIES {
            requested_at + context.timers.catchup_retry
        } else {
            follower.tries = 0;
            inject_bug!(context.limits, GivesLogUp, {
                return self.notices.push_back(Notice::LogGivenUp);
            });
            context.now + context.timers.catchup_silence
        };
        // A deadline in the past fires immediately.
        follower.step = Step::Backoff { until };
        let delay = until.since(context.now).as_millis();
        self.report(context, format!("{why}: retrying in {delay} ms"));
    }

    /// Handles an expired [`deadline`](Stream::deadline).
    pub(in crate::stream) fn catchup_deadline(&mut self, context: &mut Context<'_>) {
        let follower = match &mut self.phase {
            Phase::CatchingUp(follower) => follower,
            Phase::Stopped(stopped) => return stopped.handle_deadline(context),
            Phase::Opening | Phase::Restoring(_) | Phase::Current => return,
        };
        match follower.step {
            Step::Receiving { until, .. } if context.now >= until => {
                return self.catchup_failed(context, &CatchupError::Stalled);
            }
            Step::Backoff { until } if context.now >= until => {
                // The leader may be unable to read messages that another member has.
                let last_try = follower.tries == TRIES - 1;
                let other =
                    last_try.then(|| follower.next_in_turn(&self.others, self.leader)).flatten();
                follower.send_request(context, &mut self.contents, self.me, other.or(self.leader));
                let what = follower.describe(&self.contents);
                self.report(context, what);
            }
            Step::Removing { until, server } if context.now >= until => {
                match context.pace.work.admit(context.now) {
                    Ok(()) => {
                        let server = self.leader.or(server);
                        follower.send_request(context, &mut self.contents, self.me, server);
                    }
                    Err(until) => follower.step = Step::Removing { until, server },
                }
            }
            Step::AwaitingLeader { until } if context.now >= until => {
                let server = self.leader.or_else(|| follower.next_in_turn(&self.others, None));
                follower.send_request(context, &mut self.contents, self.me, server);
                let what = follower.describe(&self.contents);
                self.report(context, what);
            }
            _ => {}
        }
        self.catchup_went_on(context);
    }

    /// Reacts to a change of leader during a catchup.
    pub(in crate::stream) fn catchup_leader_changed(&mut self, context: &mut Context<'_>) {
        let Phase::CatchingUp(follower) = &mut self.phase else { return };
        if self.leader == Some(self.me) {
            inject_bug!(context.limits, HalfCaughtUpLeads, {
                follower.abort(context, &mut self.contents, "this node leads");
                return follower.finish(context, &mut self.contents, None);
            });
            let why = "the stream must catch up to a snapshot";
            return self.notices.push_back(Notice::StepDown(why.into()));
        }
        match &follower.step {
            Step::AwaitingLeader { .. } => {}
            // The current server may be down. The messages it sent are kept.
            Step::Receiving { server, .. } if self.leader.is_some_and(|now| now != *server) => {
                follower.abort(context, &mut self.contents, "another leads now");
            }
            _ => return,
        }
        follower.tries = 0;
        follower.send_request(context, &mut self.contents, self.me, self.leader);
        // A new nats-server leader subscribes only after applying its backlog, so the first request
        // may be lost.
        if let Step::Receiving { until, .. } = &mut follower.step {
            *until = context.now + context.timers.catchup_retry.min(context.timers.catchup_start);
        }
        let what = follower.describe(&self.contents);
        self.report(context, what);
    }

    pub(in crate::stream) fn report(&self, context: &mut Context<'_>, what: String) {
        context.out.report(self.group, Report::Catchup(what));
    }
}
