//! The follower role: stores append entries, acknowledges durable records, and requests missing
//! ones.
//!
//! `matched` is the index up to which a live append entry from this term's leader has shown the log
//! to match the leader's. An ack never exceeds `matched` or the durable index. A record received
//! through catchup is never acknowledged on its own, so catchup never counts towards a quorum.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;

use bytes::Bytes;

use super::catchup::arrivals::Arrivals;
use super::catchup::follower::{ActiveCatchup, Phase};
use super::election::CampaignReason;
use super::election::IgnoredRequest;
use super::failover::{election_timeout, short_timeout};
use super::invariants::holds;
use super::log::admission::LogMatch;
use super::non_members::ask_whether_removed;
use super::snapshot::is_snapshot;
use super::{
    Cancelled, Catchup, Context, DropReason, Log, LostState, Position, Raft, State, StateForm,
    View, check_identity, lend, send_to, view,
};
use crate::canary::inject_bug;
use crate::command::{Command, Destination, Report, Role};
use crate::event::{Damage, Impairment};
use crate::ids::{ByteCount, Index, PeerId};
use crate::internal::outbox::Outbox;
use crate::internal::resend::Part;
use crate::limits::Limits;
use crate::subject::{self, Subject};
use crate::time::{Duration, Time};
use crate::wake::Wake;
use crate::wire::resend::Resend;
use crate::wire::{AppendEntry, AppendResponse, EntryKind, NamedPeer, SnapshotTransfer};

/// The state of a follower, with or without a known leader.
#[derive(Debug, Default)]
pub(super) struct Follower {
    pub(super) leader: Option<PeerId>,
    /// The last contact with a leader or an acceptable candidate.
    pub(super) last_contact: Time,
    /// The election timeout, counted from `last_contact`.
    pub(super) timeout: Duration,
    /// Whether the leader has announced a leadership transfer.
    pub(super) transfer: bool,
    pub(super) ignored: Option<Box<IgnoredRequest>>,
    /// When the leader disconnected or fell silent, until it or a successor shows that it runs.
    pub(super) suspected_since: Option<Time>,
    /// Whether this member, which is unfit, has left the others time to elect one of them.
    pub(super) has_yielded: bool,
    /// The last record that a live append entry of this term showed to match the leader's log.
    matched: Index,
    /// The highest commit index that the leader of this term has announced.
    leader_commit: Index,
    /// The destination of acks, cached: a list with only the leader.
    acks_to: Option<Arc<[PeerId]>>,
    /// The leader's inbox for acks. `owes_ack` is set while an ack is due.
    reply: Option<Subject>,
    pub(super) owes_ack: bool,
    pub(super) acknowledged: Index,
    pub(super) catchup: Option<ActiveCatchup>,
    /// The estimate with which the next catchup begins; see [`Arrivals::new`].
    round_trip: Option<Duration>,
}

impl Follower {
    /// Bytes of live entries buffered until the catchup ends.
    pub(super) fn held(&self) -> ByteCount {
        ByteCount::new(self.catchup.as_ref().map_or(0, |catchup| catchup.held_bytes))
    }

    /// Returns a description of the first violated invariant, if any.
    pub(super) fn check_invariants(&self, log: &Log, limits: &Limits) -> Result<(), String> {
        let (matched, last, durable) = (self.matched, log.last().index, log.durable());
        holds!(matched <= last, "{matched} is matched, but the log ends at {last}");
        let acknowledged = self.acknowledged;
        holds!(
            acknowledged <= durable,
            "acknowledged {acknowledged}, but only {durable} is durable"
        );
        let (held, max) = (self.held(), limits.follower_held.get() + limits.peer_message.get());
        holds!(held.get() <= max, "{held} buffered during a catchup, above the limit of {max}");
        Ok(())
    }

    pub(super) fn new(leader: Option<PeerId>, now: Time, timeout: Duration) -> Self {
        Self { leader, last_contact: now, timeout, ..Self::default() }
    }

    /// Resets the state for a new term whose leader is unknown.
    pub(super) fn forget_leader(&mut self) {
        (self.leader, self.transfer, self.ignored) = (None, false, None);
        (self.reply, self.owes_ack) = (None, false);
        (self.matched, self.acknowledged, self.leader_commit) = Default::default();
    }

    /// The time of the last contact, if the log up to `last` is the leader's and is acknowledged.
    pub(super) fn idle_since(&self, last: Index) -> Option<Time> {
        let idle = self.acknowledged == last && !self.owes_ack && !self.transfer;
        (idle && self.leader.is_some() && self.catchup.is_none()).then_some(self.last_contact)
    }

    /// Whether a log that ends at `last` lacks records of the leader, also before its catchup begins.
    pub(super) fn is_behind(&self, last: Index) -> bool {
        self.catchup.is_some() || last < self.leader_commit
    }

    pub(super) fn deadline(&self) -> (Time, Wake) {
        let election = (self.last_contact + self.timeout, Wake::Election);
        match &self.catchup {
            Some(catchup) => election.min((catchup.deadline(), Wake::Catchup)),
            None => election,
        }
    }

    /// Notes a live append entry. Returns whether its leader is new.
    fn heard(&mut self, context: &mut Context<'_>, leader: PeerId, reply: Option<Subject>) -> bool {
        let new = self.leader != Some(leader);
        self.leader = Some(leader);
        self.has_yielded = false;
        self.last_contact = context.now;
        // A leader's last messages can arrive just after its connection has closed.
        let in_flight = short_timeout(context) / 2;
        if self.suspected_since.is_some_and(|at| new || context.now.since(at) >= in_flight) {
            self.end_suspicion(context);
        }
        if new || self.acks_to.is_none() {
            self.acks_to = Some(Arc::from([leader]));
        }
        if reply.is_some() {
            self.reply = reply;
        }
        if new {
            self.timeout = election_timeout(context);
        }
        new
    }

    /// Reports the durable index to the leader during a catchup, so that it sends more.
    ///
    /// nats-server before 2.15 expects the report on its ack inbox. There the message is a
    /// rejection with no inbox and no newer term, which no leader counts towards a quorum.
    fn report_progress(&mut self, context: &mut Context<'_>, view: &View<'_>) {
        let (Some(leader), Some(catchup)) = (self.leader, &mut self.catchup) else {
            return;
        };
        let durable = view.log.durable();
        let Some(reply) = catchup.reply.clone() else { return };
        inject_bug!(context.limits, CatchupNeverAcknowledged, { return });
        if durable <= catchup.seen {
            return;
        }
        catchup.seen = durable;
        let Some(term) = view.log.term(durable) else { return };
        // On a dedicated progress inbox nats-server expects success. On the ack inbox, success
        // would count as an ack.
        let success = subject::is_catchup_progress(&reply);
        let progress = AppendResponse { term, index: durable, peer: view.me, success };
        context.out.push(send_to(leader, reply, None, progress.to_bytes()));
    }

    /// Returns the ack for the records up to `through`, unless a later one will replace it.
    pub(super) fn ack(
        &mut self,
        me: PeerId,
        through: Position,
        mark: Option<Subject>,
    ) -> Option<Command> {
        let Position { index, term } = through;
        let (leader, reply) = (self.leader?, self.reply.clone()?);
        // The remaining matched records are still being written; their ack follows later.
        self.owes_ack = index < self.matched;
        if index <= self.acknowledged && self.owes_ack {
            return None;
        }
        self.acknowledged = index;
        let ack = AppendResponse { term, index, peer: me, success: true };
        let to = self.acks_to.clone().unwrap_or_else(|| Arc::from([leader]));
        let (to, payload) = (Destination::Peers(to), ack.to_bytes());
        Some(Command::Send { to, subject: reply, reply: mark, payload })
    }
}

impl Raft {
    /// Handles a live append entry: one received on the group's subject, not a catchup inbox.
    pub(super) fn handle_append_entry(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        reply: Option<Subject>,
        payload: &Bytes,
    ) -> Result<(), DropReason> {
        let entry = AppendEntry::decode(payload)?;
        // The leader may be a member that was added after the end of this log.
        let leader = check_identity(from, entry.leader.ok_or(DropReason::NoSender)?)?;
        // The heartbeats of a leader that gets no response would only prevent its replacement.
        if leader == self.me || context.common.fitness.is_deaf(leader) {
            return Ok(());
        }
        let term = entry.leader_term.max(entry.term);
        self.check_term(context, term)?;
        if self.recovery.is_forked() {
            self.sightings.note_leader(leader);
            return Ok(());
        }
        if self.recovery.is_blank() {
            self.not_new(context, format!("empty, but {leader} leads the group"));
        }
        let stale = term < self.terms.current() && !self.yield_to_older_leader(context, term);
        inject_bug!(
            context.limits,
            OldLeaderHeardAfterVote,
            stale = stale && (self.terms.hard_state().vote.is_none() || self.leader().is_some())
        );
        if stale {
            self.reject(context, leader, reply);
            return Ok(());
        }
        let would_discard = self.recovery.tail().is_some() || self.snapshots.is_missing(&self.log);
        if would_discard && self.sightings.doubts(leader, context.now) {
            // A delayed message of a former leader must not cost records that no one else may have.
            self.sightings.note_claim();
            return Ok(());
        }
        self.recovery.leader_found();
        self.sightings.has_followed = true;
        self.discard_useless_tail(context);
        if term > self.terms.current() {
            self.terms.adopt(context.out, term);
            self.become_follower(context, Some(leader));
        } else if matches!(self.state, State::Leader(_)) {
            self.membership.check_member(Some(leader))?;
            self.yield_to_second_leader(context, leader);
        } else if matches!(self.state, State::Candidate(_)) {
            self.become_follower(context, Some(leader));
        }
        let one_way = reply.is_none() && entry.entries.is_empty();
        self.room.leader_commit = self.room.leader_commit.max(entry.commit);
        if let State::Follower(follower) = &mut self.state {
            follower.leader_commit = follower.leader_commit.max(entry.commit);
            if from.is_some() && follower.round_trip.is_none() {
                follower.round_trip = Some(context.timers.heartbeat / 10);
            }
            if follower.heard(context, leader, reply) {
                self.report_role(context.out, Role::Follower);
            }
        }
        if self.keeps_tail(context, &entry) || !self.discard_log_without_snapshot(context, &entry) {
            return Ok(());
        }
        self.take_live(context, entry, payload.clone());
        // An impaired member requests a catchup even without a gap, because the end marker of a
        // catchup reports where the leader's log ends.
        if self.recovery.awaits_leader_end(&self.log)
            && self.state.follower().is_some_and(|follower| follower.catchup.is_none())
        {
            self.request_catchup(context, None);
        }
        self.end_catchup_if_joined(context);
        self.try_finish_recovery(context);
        if one_way && let State::Follower(follower) = &mut self.state {
            // Only progress that the leader does not know of is worth a response.
            follower.owes_ack &= follower.acknowledged < follower.matched;
        }
        self.acknowledge(context);
        if let State::Follower(follower @ Follower { transfer: true, .. }) = &mut self.state
            && let Some(ignored) = follower.ignored.take()
            && let Some(request) = ignored.after(self.log.last())
        {
            // Its sender was checked when it arrived.
            return self.handle_vote_request(context, None, ignored.reply, &request);
        }
        Ok(())
    }

    /// Reports the current term to a leader of an older term.
    fn reject(&self, context: &mut Context<'_>, leader: PeerId, reply: Option<Subject>) {
        let (term, index) = (self.terms.current(), self.log.durable());
        let response = AppendResponse { term, index, peer: self.me, success: false };
        if let Some(reply) = reply {
            context.out.push(send_to(leader, reply, None, response.to_bytes()));
        }
    }

    /// Stores a live entry, or buffers it and requests the records before it.
    fn take_live(&mut self, context: &mut Context<'_>, entry: AppendEntry, record: Bytes) {
        match self.log.match_entry(&entry, context.limits) {
            LogMatch::Matches if self.has_capacity(context, &entry, true) => {
                self.cancelled = None;
                if self.take(context, &entry, record, true) {
                    self.take_held(context);
                }
            }
            // Above the snapshot, a committed record has another term here.
            LogMatch::Covered
                if !self.mandate.policy.takes_census
                    || entry.previous_index <= self.log.base().index => {}
            LogMatch::Covered | LogMatch::Conflicts => {
                if self.drop_conflict(context, entry.previous_index) {
                    self.request_catchup(context, Some((entry, record)));
                }
            }
            LogMatch::Gap | LogMatch::Matches => {
                let max = context.limits.follower_held.get();
                let State::Follower(follower) = &mut self.state else { return };
                match &mut follower.catchup {
                    Some(catchup) => {
                        catchup.hold(entry, record, max);
                        catchup.arrivals.receiver.resume(context.now);
                    }
                    None => self.request_catchup(context, Some((entry, record))),
                }
            }
        }
    }

    /// Removes the record at `index`, whose term conflicts with the leader's, and all later ones.
    /// Returns false if that record is committed: this log has then left the group's history.
    fn drop_conflict(&mut self, context: &mut Context<'_>, index: Index) -> bool {
        inject_bug!(context.limits, UnknownTermConflicts, { return self.drop_entire_log(context) });
        if index <= self.log.commit() {
            let why = format!("a leader contradicts committed record {index}");
            if self.mandate.policy.takes_census {
                let fork = Damage::of_replica(Impairment::FORKED, why);
                self.fence(context, LostState::Everything, alloc::vec![fork]);
            } else {
                self.halt(context, why);
            }
            return false;
        }
        self.truncate(context, index.previous());
        true
    }

    pub(super) fn truncate(&mut self, context: &mut Context<'_>, last: Index) {
        inject_bug!(
            context.limits,
            TruncationTakesCommitted,
            last = last.previous().max(self.log.base().index)
        );
        self.log.truncate(last, context.out);
        inject_bug!(context.limits, TruncationLowersTerm, {
            self.terms.restore(crate::event::TermAndVote { term: self.log.last().term, vote: None })
        });
        self.revert_changes(last);
        if let State::Follower(follower) = &mut self.state {
            follower.matched = follower.matched.min(last);
        }
    }

    /// Stores an entry whose predecessor is in the log. Returns whether the entry was accepted and
    /// this member is still a follower.
    pub(super) fn take(
        &mut self,
        context: &mut Context<'_>,
        entry: &AppendEntry,
        record: Bytes,
        live: bool,
    ) -> bool {
        let mut through = entry.previous_index;
        if !entry.entries.is_empty() {
            through = through.next();
            let known = self.log.term(through);
            let differs = known.is_some_and(|term| term != entry.term);
            inject_bug!(context.limits, LoneEntryStays, differs = false);
            if differs && through > self.log.base().index {
                if through <= self.log.commit() {
                    return self.drop_conflict(context, through);
                }
                self.truncate(context, entry.previous_index);
            }
            inject_bug!(context.limits, LateCatchupTruncates, {
                if !live && through < self.log.last().index {
                    self.truncate(context, through.max(self.log.commit()));
                }
            });
            if through > self.log.last().index && !self.append_received(context, entry, record) {
                return false;
            }
        }
        let State::Follower(follower) = &mut self.state else { return false };
        if live {
            follower.matched = follower.matched.max(through);
            follower.owes_ack = true;
        }
        let commit = entry.commit.min(through);
        inject_bug!(context.limits, TruncationTakesCommitted, {
            self.log.restore_commit(commit.max(self.log.commit()))
        });
        self.log.commit_to(commit);
        if live {
            self.follow_transfer(context, entry);
        }
        matches!(self.state, State::Follower(_))
    }

    /// Handles a leadership transfer, which the leader announces in an entry that names the target.
    fn follow_transfer(&mut self, context: &mut Context<'_>, entry: &AppendEntry) {
        let named = entry.entries.special().find(|(kind, _)| *kind == EntryKind::LeaderTransfer);
        let Some((_, named)) = named else { return };
        if let State::Follower(follower) = &mut self.state {
            follower.transfer = true;
            self.expects_successor = true;
        }
        inject_bug!(context.limits, TransferClearsVote, { self.terms.set_vote(None) });
        if NamedPeer::decode(named) == Ok(NamedPeer(self.me)) {
            self.campaign(context, CampaignReason::Requested);
        }
    }

    /// Stores the buffered live entries whose gap has closed.
    fn take_held(&mut self, context: &mut Context<'_>) {
        while let Some((next, _)) = self.state.catchup().and_then(|catchup| catchup.held.front())
            && next.previous_index <= self.log.last().index
            && self.has_capacity(context, next, true)
            && let Some((entry, record)) = self.state.catchup_mut().and_then(ActiveCatchup::release)
        {
            match self.log.match_entry(&entry, context.limits) {
                LogMatch::Matches => {
                    if !self.take(context, &entry, record, true) {
                        return;
                    }
                }
                LogMatch::Covered => {}
                LogMatch::Conflicts | LogMatch::Gap => return self.request_catchup(context, None),
            }
        }
    }

    /// Ends the catchup once the buffer is empty and a live entry has matched the end of the log.
    fn end_catchup_if_joined(&mut self, context: &mut Context<'_>) {
        let last = self.log.last().index;
        if self.state.catchup().is_some_and(|it| it.held.is_empty() && last >= it.beyond)
            && self.state.follower().is_some_and(|follower| follower.matched >= last)
            && !self.recovery.awaits_leader_end(&self.log)
        {
            self.end_catchup(context.out);
        }
    }

    /// Ends the catchup. If a gap remains, the next live entry reveals it again.
    pub(super) fn end_catchup(&mut self, out: &mut Outbox) {
        self.snapshots.stop_receiving(self.log.commit());
        if let State::Follower(follower) = &mut self.state
            && let Some(active) = follower.catchup.take()
        {
            follower.round_trip = active.arrivals.round_trip();
            inject_bug!(out, DeposedLeaderFeeds, { return });
            out.unsubscribe(&active.inbox);
        }
    }

    /// Cancels the catchup. Anything that its leader still sends for it is ignored.
    pub(super) fn cancel_catchup(&mut self, out: &mut Outbox, why: Cancelled) {
        if let Some(active) = self.state.catchup() {
            let gap = active.gap(self.log.last().index);
            let cancelled = Catchup::Cancelled { gap, why };
            out.report(self.group, Report::Catchup(format!("log catchup {cancelled}")));
            self.cancelled = Some((gap, why));
            self.end_catchup(out);
        }
    }

    /// The status of the log catchup.
    pub(super) fn catchup(&self) -> Catchup {
        match (self.state.catchup(), self.cancelled) {
            (Some(active), _) => active.status(self.last_index(), self.snapshots.received_bytes()),
            (None, Some((gap, why))) if self.state.leader().is_none() => {
                Catchup::Cancelled { gap, why }
            }
            (None, _) => Catchup::None,
        }
    }

    /// Requests all records after the end of the log from the leader, on a new inbox. The request
    /// is postponed while this member's disk lags.
    pub(super) fn request_catchup(
        &mut self,
        context: &mut Context<'_>,
        beyond: Option<(AppendEntry, Bytes)>,
    ) {
        let waits = !core::mem::take(&mut self.room.probes) && self.room.is_exhausted(context);
        let behind =
            waits || self.barrier.awaiting_sync() || self.log.is_backlogged(context.limits);
        let has_only_jetwake_members = self.has_only_jetwake_members();
        let State::Follower(follower) = &mut self.state else { return };
        let before = follower.catchup.take();
        if let Some(active) = &before {
            follower.round_trip = active.arrivals.round_trip();
            context.out.unsubscribe(&active.inbox);
        }
        let (Some(leader), Some(reply)) = (follower.leader, follower.reply.clone()) else { return };
        let last = self.recovery.tail().and_then(|tail| tail.catchup_start(view!(self)));
        let last = last.unwrap_or_else(|| self.log.last());
        let inbox = match self.form {
            StateForm::InParts => subject::inboxes::raft_catchup_in_parts(context.random),
            StateForm::WithIds(_) if has_only_jetwake_members => {
                subject::inboxes::raft_catchup_in_parts(context.random)
            }
            StateForm::Whole(_) | StateForm::WithIds(_) => {
                subject::inboxes::raft_catchup(context.random)
            }
        };
        let phase = if behind { Phase::OwnDisk } else { Phase::Requested { stalls: 0 } };
        let request =
            AppendResponse { term: last.term, index: last.index, peer: self.me, success: false };
        let request = send_to(leader, reply, Some(inbox.clone()), request.to_bytes());
        let mut active = ActiveCatchup {
            inbox: inbox.clone(),
            leader,
            since: before.as_ref().map_or(context.now, |active| active.since),
            // A record that was truncated after a conflict counts as missing too.
            from: before.as_ref().map_or(last.index, |active| active.from.min(last.index)),
            seen: last.index,
            beyond: before.as_ref().map_or(Index::ZERO, |active| active.beyond),
            until: context.now + context.timers.log_catchup_stall,
            reply: None,
            phase,
            held: VecDeque::new(),
            held_bytes: 0,
            arrivals: Box::new(Arrivals::new(
                context.now,
                request.clone(),
                last.index,
                follower.round_trip,
            )),
        };
        if let Some((entry, record)) = beyond {
            active.hold(entry, record, context.limits.follower_held.get());
        }
        follower.catchup = Some(active);
        self.cancelled = None;
        if phase == Phase::OwnDisk {
            let what = match waits && self.room.medium == super::room::Medium::Memory {
                true => "log catchup is waiting for room in the memory budget (max_memory)".into(),
                false => "log catchup is waiting for the local disk".into(),
            };
            return context.out.report(self.group, Report::Catchup(what));
        }
        context.out.subscribe(self.group, inbox.clone());
        inject_bug!(context.limits, CatchupEndsSuccessor, {
            if before.is_some() {
                context.out.unsubscribe(&inbox);
            }
        });
        context.out.push(request);
        let phase = format!("requested the records after {} from {leader}", last.index);
        context.out.report(self.group, Report::Catchup(phase));
    }

    /// Whether this member's disk keeps up well enough to accept one more record.
    fn has_capacity(&self, context: &Context<'_>, entry: &AppendEntry, live: bool) -> bool {
        let declines =
            self.room.is_exhausted(context) && self.room.declines(&self.log, entry, live);
        self.log.accepts(entry, context.limits, context.common.allowed) && !declines
    }

    /// Resumes a catchup that was waiting for this member's disk, once the disk has caught up.
    pub(super) fn resume_after_disk_wait(&mut self, context: &mut Context<'_>) {
        let waits = self.state.catchup().is_some_and(|active| active.phase == Phase::OwnDisk);
        let is_behind = || self.barrier.awaiting_sync() || self.log.is_backlogged(context.limits);
        if !waits || is_behind() || self.room.is_exhausted(context) {
            return;
        }
        self.take_held(context);
        self.end_catchup_if_joined(context);
        let last = self.log.last().index;
        // The buffered entries may start after a record that was lost in the meantime.
        if let Some(active) = self.state.catchup()
            && active.phase == Phase::OwnDisk
            && active.held.front().is_none_or(|(entry, _)| entry.previous_index > last)
        {
            self.request_catchup(context, None);
        }
    }

    /// Repeats the catchup request after nothing has arrived for too long.
    fn retry_stalled_catchup(&mut self, context: &mut Context<'_>, stalls: u32) {
        let phase = format!("log catchup stalled at {}", self.log.last().index);
        context.out.report(self.group, Report::Catchup(phase));
        self.request_catchup(context, None);
        if let Some(active) = self.state.catchup_mut().filter(|it| it.phase != Phase::OwnDisk) {
            active.phase = Phase::Requested { stalls };
            active.until = context.now + context.timers.log_catchup_timeout(stalls);
        }
    }

    /// Handles an append entry on a catchup inbox. Entries for an earlier catchup are ignored.
    pub(super) fn handle_catchup_entry(
        &mut self,
        context: &mut Context<'_>,
        subject: &Subject,
        reply: Option<Subject>,
        payload: &Bytes,
    ) -> Result<(), DropReason> {
        let State::Follower(follower) = &mut self.state else { return Ok(()) };
        let Some(catchup) = follower.catchup.as_mut().filter(|c| c.inbox == *subject) else {
            inject_bug!(context.limits, DeposedLeaderFeeds, {
                self.take_from_deposed(context, payload)
            });
            return Ok(());
        };
        if Resend::is_one(payload) {
            catchup.handle_resend(lend!(self, context), &self.snapshots, &Resend::decode(payload)?);
            self.acknowledge(context);
            return Ok(());
        }
        if SnapshotTransfer::is_one(payload) {
            let transfer = SnapshotTransfer::decode(payload)?;
            if transfer.term == self.terms.current() && transfer.sender == catchup.leader {
                catchup.heard(context, reply);
                catchup.arrivals.note_transfer(context.now, &transfer);
                let effect = self.snapshots.receive(lend!(self, context), catchup, transfer)?;
                let assembled = self.snapshots.take_assembled(catchup)?;
                self.perform(context, effect);
                if let Some(snapshot) = assembled {
                    self.accept_snapshot(context, snapshot, self.terms.current())?;
                }
            }
            return Ok(());
        }
        let entry = AppendEntry::decode(payload)?;
        // The leader sends its own term here, except for nats-server before 2.11.
        let explicit = entry.leader_term.get() != 0;
        if entry.term > self.terms.current()
            || explicit && entry.leader_term != self.terms.current()
        {
            return Ok(());
        }
        catchup.heard(context, reply.clone());
        if self.recovery.tail().is_some() && !is_snapshot(&entry) {
            self.repair_from_catchup(context, &entry, payload);
            return Ok(());
        }
        let env = lend!(self, context);
        if !catchup.arrivals.admit(env, &entry, Part { reply, payload: payload.clone() }) {
            return Ok(());
        }
        if entry.entries.is_empty() {
            // The end marker: the leader's log ended here, which overrides any higher estimate.
            catchup.beyond = catchup.beyond.min(entry.previous_index);
        }
        catchup.phase = match is_snapshot(&entry) {
            true => Phase::Snapshot(entry.previous_index),
            false => Phase::Log,
        };
        if is_snapshot(&entry) {
            self.receive_snapshot(context, &entry)?;
        } else {
            match self.log.match_entry(&entry, context.limits) {
                LogMatch::Matches if self.has_capacity(context, &entry, false) => {
                    self.take(context, &entry, payload.clone(), false);
                    self.recovery.note_leader_end(&entry, self.terms.current());
                }
                LogMatch::Conflicts => {
                    if self.drop_conflict(context, entry.previous_index) {
                        self.request_catchup(context, None);
                    }
                }
                // The disk lags: the record is requested again once the disk has capacity.
                LogMatch::Matches => self.request_catchup(context, None),
                LogMatch::Covered | LogMatch::Gap => {}
            }
        }
        if self.received().is_none() {
            self.follow_catchup(context);
        }
        Ok(())
    }

    /// Runs the steps that follow each catchup entry.
    pub(super) fn follow_catchup(&mut self, context: &mut Context<'_>) {
        self.take_held(context);
        self.end_catchup_if_joined(context);
        self.try_finish_recovery(context);
        self.acknowledge(context);
    }

    /// Sends the ack that is due, if its records are durable and no snapshot is being installed.
    pub(super) fn acknowledge(&mut self, context: &mut Context<'_>) {
        self.resume_after_disk_wait(context);
        let State::Follower(follower) = &mut self.state else { return };
        if self.snapshots.is_installing() {
            return;
        }
        follower.report_progress(context, view!(self));
        if !self.recovery.is_intact() {
            return;
        }
        inject_bug!(context.limits, SuccessInCatchup, {
            if follower.catchup.is_some() {
                return self.acknowledge_unmatched(context);
            }
        });
        let index = follower.matched.min(self.log.durable());
        let patience = self.assigned.then(|| self.readers.ack_mark(context, index)).flatten();
        let mark = self.room.ack_mark(context).or(patience);
        if follower.owes_ack
            && let Some(term) = self.log.term(index)
            && let Some(ack) = follower.ack(self.me, Position { index, term }, mark)
        {
            self.terms.send(context.out, ack);
        }
    }

    pub(super) fn follower_deadline(&mut self, context: &mut Context<'_>) {
        if self.recovery.next_probe().is_some_and(|again| context.now >= again) {
            self.probe_terms(context);
        }
        if let Some(tail) = self.recovery.tail_mut() {
            tail.request_record(lend!(self, context));
        }
        let intact = self.is_intact();
        let State::Follower(follower) = &mut self.state else { return };
        if context.now >= follower.last_contact + follower.timeout {
            let had_leader = follower.leader.take().is_some();
            self.expects_successor = false;
            follower.last_contact = context.now;
            if intact && follower.yields(context, self.membership.others()) {
                return;
            }
            if intact {
                self.campaign(context, CampaignReason::Timeout);
            } else {
                self.end_catchup(context.out);
            }
            if !had_leader && matches!(self.state, State::Follower(_)) {
                ask_whether_removed(self, context);
            }
            return;
        }
        let Some(active) = &mut follower.catchup else { return };
        active.ask_for_lost(lend!(self, context));
        match active.phase {
            _ if context.now < active.until => {}
            Phase::OwnDisk if self.room.is_exhausted(context) => {
                self.room.probes = true;
                self.request_catchup(context, None);
            }
            // A slow local disk is no reason to repeat the request.
            Phase::OwnDisk => active.until = context.now + context.timers.log_catchup_stall,
            Phase::Requested { stalls } => {
                self.retry_stalled_catchup(context, stalls.saturating_add(1))
            }
            Phase::Chunks(_) if self.snapshots.awaits_chunk_io() => {
                self.snapshots.keep_alive(lend!(self, context), active);
            }
            Phase::Log | Phase::Snapshot(_) | Phase::Chunks(_) => {
                self.retry_stalled_catchup(context, 1)
            }
        }
    }
}
