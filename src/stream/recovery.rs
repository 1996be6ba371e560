//! Passes inputs to the restore, the catchup and the scrubber, and changes the stream's phase by
//! their outcomes.
//!
//! Invariant: the stream applies records and leads only while neither a restore nor a catchup runs.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

use super::catchup::follower::{CatchupProgress, Follower, Outcome, sync_request};
use super::repair::incomplete::{self, Target};
use super::repair::rescan::SuspectRanges;
use super::repair::restore::{self, Restore, Restored};
use super::scrub::{Compared, Findings, Scrubber};
use super::turn::Turn;
use super::{Notice, Phase, Stream, decode_snapshot};
use crate::event::{Failure, StoreMark, StoredSummary};
use crate::ids::{Index, LoadId, PeerId, Sequence, Term};
use crate::internal::context::Context;
use crate::limits::Limits;
use crate::subject::{self, Subject};
use crate::time::Time;
use crate::wire::{ConfigureStream, SyncRequest, WireError};

const MUST_CATCH_UP: &str = "the stream must catch up to a snapshot";

impl Stream {
    /// Passes an input to the restore, if one is in progress.
    pub(crate) fn with_restore(
        &mut self,
        context: &mut Context<'_>,
        input: impl FnOnce(&mut Restore, &mut Turn<'_, '_>) -> restore::Outcome,
    ) {
        let Phase::Restoring(restore) = &mut self.phase else { return };
        let turn = &mut Turn { context, contents: &mut self.contents, peers: &self.peers };
        match input(restore, turn) {
            Ok(Restored::Partly) => {}
            Ok(Restored::Fully) => self.ready(context),
            Err(why) => self.stop(context, why),
        }
    }

    /// Passes an input to the catchup, if one is in progress.
    pub(super) fn with_follower(
        &mut self,
        context: &mut Context<'_>,
        input: impl FnOnce(&mut Follower, &mut Turn<'_, '_>) -> Option<Outcome>,
    ) {
        let Phase::CatchingUp(follower) = &mut self.phase else { return };
        let turn = &mut Turn { context, contents: &mut self.contents, peers: &self.peers };
        let (progress, differing) = match input(follower, turn) {
            None => return,
            Some(Outcome::Done { progress, differing }) => (progress, differing),
            #[cfg(feature = "canaries")]
            Some(Outcome::LogGivenUp) => return self.notices.push_back(Notice::LogGivenUp),
        };
        (self.phase, self.last_catchup) = (Phase::Current, Some(progress.into()));
        if !self.rescan(context, &differing, "they are missing or do not match the server's") {
            // Any messages still missing cannot be fetched from any member.
            self.contents.complete_snapshot(context.out, context.now);
            self.notices.push_back(Notice::CaughtUp);
            self.serve_waiting(context);
        }
    }

    /// Passes an input to the scrubber, together with whether this replica is exact.
    pub(super) fn with_scrubber(
        &mut self,
        context: &mut Context<'_>,
        input: impl FnOnce(&mut Scrubber, &mut Turn<'_, '_>, bool) -> Option<Findings>,
    ) {
        let exact = self.is_current() && self.contents.is_settled() && self.is_between_records();
        let turn = &mut Turn { context, contents: &mut self.contents, peers: &self.peers };
        let findings = input(&mut self.scrubber, turn, exact);
        let Some(Findings { through, difference, refetch }) = findings else { return };
        let difference = difference.or_else(|| self.compared.take()?.difference);
        self.compared = Some(Compared { at: context.now, through, difference });
        self.rescan(context, &refetch, "they differ from the majority");
    }

    /// Starts a catchup, unless the replica has the snapshot's messages or fetches a newer one's.
    fn process_snapshot(&mut self, context: &mut Context<'_>, target: Target) {
        if !target.is_needed(&self.contents) {
            return;
        }
        let turn = &mut Turn { context, contents: &mut self.contents, peers: &self.peers };
        if let Phase::CatchingUp(follower) = &mut self.phase
            && !follower.yield_to(turn, &target)
        {
            return;
        }
        // The snapshot's deletes would contradict the final state of any catchup being served.
        self.server.stop(turn.context);
        self.phase = Phase::CatchingUp(Box::new(Follower::start(turn, &mut self.origins, target)));
        if self.leadership.is_some() {
            self.leadership_lost(context);
            self.notices.push_back(Notice::StepDown(MUST_CATCH_UP.into()));
        }
    }

    /// Records the group's leader, or `None` if it is unknown.
    pub fn set_leader(&mut self, context: &mut Context<'_>, leader: Option<PeerId>) {
        if core::mem::replace(&mut self.peers.leader, leader) == leader {
            return;
        }
        let turn = &mut Turn { context, contents: &mut self.contents, peers: &self.peers };
        let unfit = match &mut self.phase {
            Phase::CatchingUp(follower) => follower.leader_changed(turn).then_some(MUST_CATCH_UP),
            // A leader that is reading its store cannot apply its term's first record.
            Phase::Restoring(_) if leader == Some(self.peers.me) => {
                Some("the stream is reading its store")
            }
            _ => None,
        };
        self.notices.extend(unfit.map(|why| Notice::StepDown(why.into())));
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
        match &mut self.phase {
            Phase::CatchingUp(_) => self.with_follower(context, |follower, turn| {
                follower.handle_message(turn, from, inbox, reply, payload)
            }),
            Phase::Restoring(_) => self.with_restore(context, |restore, turn| {
                restore.handle_message(turn, from, inbox, reply, payload)
            }),
            Phase::Stopped(stopped) => stopped.handle_message(context, from, inbox, reply, payload),
            Phase::Current => {
                // Each handler ignores other inboxes.
                self.completeness.handle_response(context, from, inbox, payload);
                self.with_scrubber(context, |it, turn, _| {
                    it.handle_response(turn, from, inbox, payload)
                });
            }
            Phase::Opening => {}
        }
    }

    /// Handles a scrub message from another member.
    pub fn handle_comparison(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        reply: Option<Subject>,
        payload: &Bytes,
    ) {
        self.with_scrubber(context, |it, turn, exact| {
            it.handle_message(turn, exact, from, reply, payload)
        });
    }

    /// A range in which this leader knows the replicas to differ, with no repair in sight.
    pub fn unresolved_difference(&self) -> Option<(Sequence, Sequence)> {
        self.scrubber.unresolved()
    }

    /// Handles the result of a read of summaries.
    pub(crate) fn handle_summaries(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        summaries: &[StoredSummary],
        next: Option<Sequence>,
    ) {
        self.with_restore(context, |it, turn| it.handle_summaries(turn, load, summaries, next));
    }

    /// The store's mark if the store can be trusted, or `None` if it must be cleared.
    pub fn known_mark(
        mark: Option<StoreMark>,
        only_adds: Option<&Bytes>,
        limits: &Limits,
    ) -> Option<StoreMark> {
        incomplete::opened(mark, only_adds, limits).map(|(mark, _)| mark)
    }

    /// Starts the restore, which ends with [`Notice::Ready`].
    ///
    /// `mark` is `None` for a store that was never written. `only_adds` is the persisted catchup
    /// state. A `spoilt` (damaged) store without a usable mark is cleared.
    pub fn open(
        &mut self,
        context: &mut Context<'_>,
        mark: Option<StoreMark>,
        only_adds: Option<&Bytes>,
        spoilt: bool,
    ) {
        context.out.subscribe(self.group, self.contents.sync.clone());
        context.out.subscribe(self.group, subject::comparison(&self.contents.sync));
        let first = Sequence::new(self.config.first_seq);
        let turn = &mut Turn { context, contents: &mut self.contents, peers: &self.peers };
        match Restore::open(turn, mark, only_adds, spoilt, first) {
            Some(restore) => self.phase = Phase::Restoring(Box::new(restore)),
            None => self.ready(context),
        }
    }

    fn ready(&mut self, context: &mut Context<'_>) {
        self.phase = Phase::Current;
        self.contents.schedules.restored(self.contents.last_time);
        self.notices.push_back(Notice::Ready);
        if let Some(target) = self.contents.awaited.take() {
            self.process_snapshot(context, *target);
        }
        if self.is_current() {
            // There may be schedules that the store has not persisted yet.
            self.contents.persist_schedules_now(context.out, context.now);
            self.contents.complete_snapshot(context.out, context.now);
        }
    }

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
        self.contents.install_ids(context, data);
        let target = Target { index, term, snapshot };
        match &self.phase {
            Phase::Stopped(_) => {}
            Phase::Opening | Phase::Restoring(_) => self.contents.await_store(target),
            Phase::Current | Phase::CatchingUp(_) => self.process_snapshot(context, target),
        }
        Ok(())
    }

    /// The request for the snapshot's messages that this replica is missing, if any. Upstream:
    /// `calculateSyncRequest`.
    pub fn sync_request(&self, snapshot_last: Sequence, index: Index) -> Option<SyncRequest> {
        sync_request(&self.contents, self.peers.me, snapshot_last, index)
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
            _ => self.last_catchup.as_deref().cloned(),
        }
    }

    pub(crate) fn peer_connected(&mut self, context: &Context<'_>, peer: PeerId) {
        if let Phase::CatchingUp(follower) = &mut self.phase {
            follower.reconnected(context, peer);
        }
    }

    /// When the catchup next acts without another message; `None` unless it is receiving messages.
    pub(crate) fn receiving_until(&self) -> Option<Time> {
        let Phase::CatchingUp(follower) = &self.phase else { return None };
        follower.receiving_until()
    }

    /// Handles a failed write to the group's log or store. Cancels any catchup in progress, since
    /// its messages can no longer be stored, and notifies its server. The member halts.
    pub fn handle_failure(&mut self, context: &mut Context<'_>, failure: &Failure) {
        let Phase::CatchingUp(follower) = &mut self.phase else { return };
        let mut progress = follower.progress(&self.contents, context.now);
        progress.phase = failure.to_string();
        let turn = &mut Turn { context, contents: &mut self.contents, peers: &self.peers };
        self.phase = Phase::Stopped(follower.handle_failure(turn, &progress.phase));
        self.last_catchup = Some(progress.into());
    }

    /// Starts to replace the ascending, disjoint `runs` with messages from other members. Returns
    /// false if the replica is not current, is in the middle of a record or batch, or has no peers.
    pub(super) fn rescan(
        &mut self,
        context: &mut Context<'_>,
        runs: &[(Sequence, Sequence)],
        why: &str,
    ) -> bool {
        let suspect = SuspectRanges::new(&self.contents, runs, context.limits);
        if suspect.next().is_none() {
            return false;
        }
        let runs: Vec<_> = runs.iter().map(|(first, last)| format!("{first} to {last}")).collect();
        let why = format!("refetching messages {}: {why}", runs.join(", "));
        self.read_again(context, suspect, why)
    }

    /// Starts to read the store again, which repairs lost messages as at startup. Returns whether
    /// it started.
    pub(super) fn rescan_lost(&mut self, context: &mut Context<'_>) -> bool {
        let why = "rescanning the store, which lost messages".into();
        self.read_again(context, SuspectRanges::default(), why)
    }

    /// Notes that the store has corrupt messages. A rescan that is in progress finds them itself.
    pub(crate) fn request_rescan(&mut self) {
        let rescans = matches!(&self.phase, Phase::Restoring(restore) if restore.held().is_some());
        self.contents.rescan_requested |= !rescans;
    }

    /// Starts the requested rescan, if the replica is ready for it. Returns whether it started.
    pub(crate) fn rescan_if_requested(&mut self, context: &mut Context<'_>) -> bool {
        self.contents.rescan_requested && self.may_rescan(context) && self.rescan_lost(context)
    }

    /// During a restore or catchup the index is incomplete, so the mark would omit messages.
    fn is_at_rest(&self) -> bool {
        self.is_current() && self.contents.staged.is_none() && self.is_between_records()
    }

    fn may_rescan(&self, context: &Context<'_>) -> bool {
        // Former members may never return, and count only if a census can end the wait for them.
        self.is_at_rest()
            && (!self.peers.members.is_empty()
                || self.sole == Some(false) && context.common.disk.sets_aside)
    }

    fn read_again(
        &mut self,
        context: &mut Context<'_>,
        suspect: SuspectRanges,
        why: String,
    ) -> bool {
        // A learner is no reason for a requested rescan, because that would end each addition.
        if !(self.may_rescan(context) || self.learners > 0 && self.is_at_rest()) {
            return false;
        }
        let mut restore = Restore::rescan(context, &mut self.contents, suspect);
        if self.leadership.is_some() || self.peers.leader == Some(self.peers.me) {
            self.leadership_lost(context);
            self.notices.push_back(Notice::StepDown(why.clone()));
        }
        self.server.stop(context);
        self.reads.close(context, &self.acks);
        self.snapshot = None;
        let turn = &mut Turn { context, contents: &mut self.contents, peers: &self.peers };
        turn.report(why);
        restore.read(turn);
        self.notices.push_back(Notice::Renewing);
        self.phase = Phase::Restoring(Box::new(restore));
        true
    }
}
