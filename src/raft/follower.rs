//! A follower: takes append entries in, acknowledges what is on disk, and asks for what it lacks.
//!
//! The rule: `matched` is how far a live append entry of this term's leader has shown the log to be
//! the leader's own; an ack says no more than that, and no more than is durable. What came by a
//! catchup is never acknowledged by itself, so it never counts towards a quorum.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;

use bytes::Bytes;

use super::catchup::follower::{ActiveCatchup, Cancelled, Catchup, Phase};
use super::election::CampaignReason;
use super::invariants::holds;
use super::log::Log;
use super::snapshot::is_snapshot;
use super::{Context, DropReason, Raft, State, StateForm, check_identity, send_to};
use crate::canary::Canary;
use crate::command::{Command, Destination, Report};
use crate::event::TermAndVote;
use crate::ids::{ByteCount, Index, PeerId};
use crate::limits::Limits;
use crate::outbox::Outbox;
use crate::subject::{self, Subject};
use crate::time::{Duration, Time};
use crate::wake::Wake;
use crate::wire::{AppendEntry, AppendResponse, EntryKind, NamedPeer, SnapshotTransfer};

/// A member that follows a leader, or waits for one.
#[derive(Debug)]
pub(super) struct Follower {
    pub(super) leader: Option<PeerId>,
    /// When a leader or a worthy candidate was last heard.
    pub(super) last_contact: Time,
    /// The silence after which it campaigns.
    pub(super) timeout: Duration,
    /// Whether the leader announced that it hands over.
    pub(super) transfer: bool,
    /// The last record that a live append entry of this term showed to be the leader's.
    matched: Index,
    /// The leader alone, as the destination of acks.
    acks_to: Option<Arc<[PeerId]>>,
    /// Where the leader awaits acks, and whether it is owed one.
    reply: Option<Subject>,
    owes_ack: bool,
    acknowledged: Index,
    pub(super) catchup: Option<ActiveCatchup>,
}

/// How an append entry joins the log.
#[derive(Debug, PartialEq, Eq)]
enum LogMatch {
    /// The record before it is here, with its term.
    Matches,
    /// It begins within what is committed: seen before.
    Covered,
    /// Another term stands in its place before it.
    Conflicts,
    /// Records are missing between.
    Gap,
}

impl Follower {
    /// Bytes of live entries that wait for the end of a catchup.
    pub(super) fn held(&self) -> ByteCount {
        ByteCount::new(self.catchup.as_ref().map_or(0, |catchup| catchup.held_bytes))
    }

    /// Looks for a relation that does not hold, and says which.
    pub(super) fn check_invariants(&self, log: &Log, limits: &Limits) -> Result<(), String> {
        let (matched, last, durable) = (self.matched, log.last().index, log.durable());
        holds!(matched <= last, "{matched} is the leader's, and the log ends at {last}");
        let acknowledged = self.acknowledged;
        holds!(acknowledged <= durable, "{acknowledged} is acknowledged, and {durable} on disk");
        let (held, max) = (self.held(), limits.follower_held.get() + limits.peer_message.get());
        holds!(held.get() <= max, "{held} wait for the end of a catchup, of {max} allowed");
        Ok(())
    }

    pub(super) const fn new(leader: Option<PeerId>, now: Time, timeout: Duration) -> Self {
        Self {
            leader,
            last_contact: now,
            timeout,
            transfer: false,
            matched: Index::ZERO,
            acks_to: None,
            reply: None,
            owes_ack: false,
            acknowledged: Index::ZERO,
            catchup: None,
        }
    }

    /// A newer term began, and nobody is known to lead in it.
    pub(super) fn forget_leader(&mut self) {
        (self.leader, self.transfer) = (None, false);
        (self.reply, self.owes_ack) = (None, false);
        (self.matched, self.acknowledged) = (Index::ZERO, Index::ZERO);
    }

    pub(super) const fn catching_up(&self) -> bool {
        self.catchup.is_some()
    }

    pub(super) fn deadline(&self) -> (Time, Wake) {
        let election = (self.last_contact + self.timeout, Wake::Election);
        match &self.catchup {
            Some(catchup) => election.min((catchup.until, Wake::Catchup)),
            None => election,
        }
    }
}

impl Raft {
    /// A live append entry: on the group's subject.
    pub(super) fn handle_append_entry(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        reply: Option<Subject>,
        payload: &Bytes,
    ) -> Result<(), DropReason> {
        let entry = AppendEntry::decode(payload)?;
        // A leader may be a member that was added behind the end of this log.
        let leader = check_identity(from, entry.leader)?;
        if leader == self.me {
            return Ok(());
        }
        let term = entry.leader_term.max(entry.term);
        self.check_term(context, term)?;
        self.group_is_not_new(context, leader);
        let voted = self.hard_state.vote.is_some() && self.leader().is_none();
        let heard = voted && context.limits.planted(Canary::OldLeaderHeardAfterVote);
        if term < self.term && !self.yield_to_older_leader(context, term) && !heard {
            self.reject(context, leader, reply);
            return Ok(());
        }
        if term > self.term {
            self.adopt_term(context, term);
            self.become_follower(context, Some(leader));
        } else if matches!(self.state, State::Leader(_)) {
            return Err(DropReason::SecondLeader(leader));
        } else if matches!(self.state, State::Candidate(_)) {
            self.become_follower(context, Some(leader));
        }
        self.note_leader_contact(context, leader, reply);
        self.take_live(context, entry, payload.clone());
        self.request_leader_end(context);
        self.end_catchup_if_joined(context);
        self.try_finish_recovery(context);
        self.acknowledge(context);
        Ok(())
    }

    /// Tells a leader of an older term which term this is.
    fn reject(&self, context: &mut Context<'_>, leader: PeerId, reply: Option<Subject>) {
        let response = AppendResponse {
            term: self.term,
            index: self.log.durable(),
            peer: self.me,
            success: false,
        };
        if let Some(reply) = reply {
            context.out.push(send_to(leader, reply, None, response.to_bytes()));
        }
    }

    fn note_leader_contact(
        &mut self,
        context: &mut Context<'_>,
        leader: PeerId,
        reply: Option<Subject>,
    ) {
        let State::Follower(follower) = &mut self.state else { return };
        let new = follower.leader != Some(leader);
        follower.leader = Some(leader);
        follower.last_contact = context.now;
        if new || follower.acks_to.is_none() {
            follower.acks_to = Some(Arc::from([leader]));
        }
        if reply.is_some() {
            follower.reply = reply;
        }
        if new {
            let timers = context.timers;
            follower.timeout = context.random.duration(timers.election_min..timers.election_max);
            self.report_role(context.out, crate::command::Role::Follower);
        }
    }

    /// Takes in, holds or asks for what is before a live entry.
    fn take_live(&mut self, context: &mut Context<'_>, entry: AppendEntry, record: Bytes) {
        match self.match_log(context.limits, &entry) {
            LogMatch::Matches if self.has_capacity(context, &entry) => {
                self.cancelled = None;
                if self.take(context, &entry, record, true) {
                    self.take_held(context);
                }
            }
            LogMatch::Covered => {}
            LogMatch::Conflicts => {
                if self.drop_conflict(context, entry.previous_index) {
                    self.request_catchup(context, Some((entry, record)));
                }
            }
            LogMatch::Gap | LogMatch::Matches => {
                let max = context.limits.follower_held.get();
                let State::Follower(follower) = &mut self.state else { return };
                match &mut follower.catchup {
                    Some(catchup) => catchup.hold(entry, record, max),
                    None => self.request_catchup(context, Some((entry, record))),
                }
            }
        }
    }

    fn match_log(&self, limits: &Limits, entry: &AppendEntry) -> LogMatch {
        let planted = limits.planted(Canary::UnknownTermConflicts);
        let stays = limits.planted(Canary::LoneEntryStays);
        let before = entry.previous_index;
        if before > self.log.last().index {
            return LogMatch::Gap;
        }
        match self.log.term(before) {
            // Nothing stands there; nats-server's leaders may name a term for it all the same.
            Some(_) if before == Index::ZERO => LogMatch::Matches,
            Some(term) if term == entry.previous_term => LogMatch::Matches,
            Some(_) if stays && before > self.commit => LogMatch::Matches,
            None if planted => LogMatch::Conflicts,
            None => LogMatch::Covered,
            Some(_) if before < self.commit => LogMatch::Covered,
            Some(_) => LogMatch::Conflicts,
        }
    }

    /// Removes the record at `index`, of another term than the leader's, and all behind it.
    fn drop_conflict(&mut self, context: &mut Context<'_>, index: Index) -> bool {
        if context.limits.planted(Canary::UnknownTermConflicts) {
            self.commit = self.commit.min(self.log.base().index);
            self.truncate(context, self.log.base().index);
            return true;
        }
        if index <= self.commit {
            let why = format!("a leader contradicts record {index}, which is committed here");
            self.halt(context, why);
            return false;
        }
        self.truncate(context, index.previous());
        true
    }

    fn truncate(&mut self, context: &mut Context<'_>, last: Index) {
        let too_far = context.limits.planted(Canary::TruncationTakesCommitted);
        let last = if too_far { last.previous().max(self.log.base().index) } else { last };
        self.log.truncate(last, self.commit, context.out);
        if context.limits.planted(Canary::TruncationLowersTerm) {
            self.term = self.log.last().term;
            self.hard_state = TermAndVote { term: self.term, vote: None };
        }
        self.revert_changes(last, context.limits);
        if let State::Follower(follower) = &mut self.state {
            follower.matched = follower.matched.min(last);
        }
    }

    /// Stores an entry whose predecessor is here. Says whether the group goes on.
    fn take(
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
            let stays = context.limits.planted(Canary::LoneEntryStays);
            let differs = known.is_some_and(|term| term != entry.term) && !stays;
            if differs && through > self.log.base().index {
                if through <= self.commit {
                    return self.drop_conflict(context, through);
                }
                self.truncate(context, entry.previous_index);
            }
            let late = !live && context.limits.planted(Canary::LateCatchupTruncates);
            if late && through < self.log.last().index {
                self.truncate(context, through.max(self.commit));
            }
            if through > self.log.last().index && !self.append_received(context, entry, record) {
                return false;
            }
        }
        let State::Follower(follower) = &mut self.state else { return false };
        if live {
            follower.matched = follower.matched.max(through);
            follower.owes_ack = true;
        }
        self.commit = self.commit.max(entry.commit.min(through));
        if live {
            self.follow_transfer(context, entry);
        }
        matches!(self.state, State::Follower(_))
    }

    /// A leader that hands over says to whom, in an entry of its own.
    fn follow_transfer(&mut self, context: &mut Context<'_>, entry: &AppendEntry) {
        let mut parts = entry.entries.views();
        let named = parts.find(|(kind, _)| *kind == EntryKind::LeaderTransfer);
        let Some((_, named)) = named else { return };
        if let State::Follower(follower) = &mut self.state {
            follower.transfer = true;
        }
        if context.limits.planted(Canary::TransferClearsVote) {
            self.hard_state.vote = None;
        }
        if NamedPeer::decode(named) == Ok(NamedPeer(self.me)) {
            self.campaign(context, CampaignReason::Requested);
        }
    }

    /// Live entries that were held because of a gap that is closed now.
    fn take_held(&mut self, context: &mut Context<'_>) {
        loop {
            let State::Follower(follower) = &mut self.state else { return };
            let Some(catchup) = &mut follower.catchup else { return };
            let Some((entry, _)) = catchup.held.front() else { return };
            if entry.previous_index > self.log.last().index
                || !has_capacity(&self.log, context.limits, entry)
            {
                return;
            }
            let Some((entry, record)) = catchup.held.pop_front() else { return };
            catchup.held_bytes -= record.len() as u64;
            match self.match_log(context.limits, &entry) {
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

    /// Nothing is held and a live entry joined: the gap is closed.
    fn end_catchup_if_joined(&mut self, context: &mut Context<'_>) {
        if self.awaits_leader_end() {
            return;
        }
        if let State::Follower(follower) = &mut self.state
            && let last = self.log.last().index
            && follower
                .catchup
                .as_ref()
                .is_some_and(|catchup| catchup.held.is_empty() && last >= catchup.beyond)
            && follower.matched >= last
        {
            self.end_catchup(context.out);
        }
    }

    /// An impaired member asks its leader even for what it has: where the leader's log ends is said
    /// at the end of a catchup.
    fn request_leader_end(&mut self, context: &mut Context<'_>) {
        if self.awaits_leader_end()
            && matches!(&self.state, State::Follower(follower) if !follower.catching_up())
        {
            self.request_catchup(context, None);
        }
    }

    /// The gap is closed, or shows anew whether it is.
    pub(super) fn end_catchup(&mut self, out: &mut Outbox) {
        self.stop_receiving();
        if let State::Follower(follower) = &mut self.state
            && let Some(active) = follower.catchup.take()
            && !out.planted(Canary::DeposedLeaderFeeds)
        {
            out.unsubscribe(&active.inbox);
        }
    }

    /// What [`Canary::DeposedLeaderFeeds`] does.
    fn take_from_deposed(&mut self, context: &mut Context<'_>, entry: &AppendEntry, record: Bytes) {
        if matches!(self.match_log(context.limits, entry), LogMatch::Matches) && !is_snapshot(entry)
        {
            self.take(context, entry, record, false);
        }
    }

    /// Gives a catchup up: nothing that its leader sends counts from now on.
    pub(super) fn cancel_catchup(&mut self, out: &mut Outbox, why: Cancelled) {
        if let State::Follower(follower) = &self.state
            && let Some(active) = &follower.catchup
        {
            let gap = active.gap(self.log.last().index);
            let cancelled = Catchup::Cancelled { gap, why };
            out.report(self.group, Report::Catchup(format!("the log's catchup is {cancelled}")));
            self.cancelled = Some((gap, why));
            self.end_catchup(out);
        }
    }

    /// What is done about what the log lacks.
    pub(super) fn catchup(&self) -> Catchup {
        let active = match &self.state {
            State::Follower(follower) => follower.catchup.as_ref(),
            State::Leader(_) => return Catchup::None,
            _ => None,
        };
        match (active, self.cancelled) {
            (Some(active), _) => match active.phase {
                Phase::Chunks(covers) => {
                    self.transfer_status(active.gap(self.log.last().index), covers)
                }
                _ => active.status(self.log.last().index),
            },
            (None, Some((gap, why))) => Catchup::Cancelled { gap, why },
            (None, None) => Catchup::None,
        }
    }

    /// Asks the leader for everything behind the end of the log, at a fresh inbox; not while this
    /// member's own disk is behind.
    pub(super) fn request_catchup(
        &mut self,
        context: &mut Context<'_>,
        beyond: Option<(AppendEntry, Bytes)>,
    ) {
        let behind = self.disk_is_behind(context.limits);
        let State::Follower(follower) = &mut self.state else { return };
        let before = follower.catchup.take();
        if let Some(active) = &before {
            context.out.unsubscribe(&active.inbox);
        }
        let (Some(leader), Some(reply)) = (follower.leader, follower.reply.clone()) else { return };
        let last = self.log.last();
        let inbox = match self.form {
            StateForm::InParts => subject::raft_catchup_in_parts(context.random),
            StateForm::Whole(_) => subject::raft_catchup(context.random),
        };
        let phase = if behind { Phase::OwnDisk } else { Phase::Requested { stalls: 0 } };
        let mut active = ActiveCatchup {
            inbox: inbox.clone(),
            leader,
            since: before.as_ref().map_or(context.now, |active| active.since),
            // A record that was found to be another's is lacking too.
            from: before.as_ref().map_or(last.index, |active| active.from.min(last.index)),
            seen: last.index,
            beyond: before.as_ref().map_or(Index::ZERO, |active| active.beyond),
            until: context.now + context.timers.log_catchup_stall,
            reply: None,
            phase,
            held: VecDeque::new(),
            held_bytes: 0,
        };
        if let Some((entry, record)) = beyond {
            active.hold(entry, record, context.limits.follower_held.get());
        }
        follower.catchup = Some(active);
        self.cancelled = None;
        if phase == Phase::OwnDisk {
            let what = "the log waits for its own disk".into();
            return context.out.report(self.group, Report::Catchup(what));
        }
        context.out.subscribe(self.group, inbox.clone());
        if before.is_some() && context.limits.planted(Canary::CatchupEndsSuccessor) {
            context.out.unsubscribe(&inbox);
        }
        let request =
            AppendResponse { term: last.term, index: last.index, peer: self.me, success: false };
        context.out.push(send_to(leader, reply, Some(inbox), request.to_bytes()));
        let phase = format!("the log asks {leader} for what follows {}", last.index);
        context.out.report(self.group, Report::Catchup(phase));
    }

    /// Whether this member's own disk keeps up, so that one more record may be handed to it.
    fn has_capacity(&self, context: &Context<'_>, entry: &AppendEntry) -> bool {
        has_capacity(&self.log, context.limits, entry)
    }

    /// Whether most of what is here is not written, or not all that a snapshot would take the place of.
    fn disk_is_behind(&self, limits: &Limits) -> bool {
        self.barrier.awaiting_sync() || self.log.unwritten() * 2 >= max_unwritten(limits)
    }

    /// Goes on with what its own disk had no room for, once that has caught up.
    pub(super) fn resume_after_disk_wait(&mut self, context: &mut Context<'_>) {
        let waits = matches!(&self.state, State::Follower(Follower { catchup: Some(active), .. })
            if active.phase == Phase::OwnDisk);
        if !waits || self.disk_is_behind(context.limits) {
            return;
        }
        self.take_held(context);
        self.end_catchup_if_joined(context);
        let last = self.log.last().index;
        // What is held may begin behind a record that was lost meanwhile.
        if let State::Follower(Follower { catchup: Some(active), .. }) = &self.state
            && active.phase == Phase::OwnDisk
            && active.held.front().is_none_or(|(entry, _)| entry.previous_index > last)
        {
            self.request_catchup(context, None);
        }
    }

    /// Nothing came for too long: the leader is asked again.
    fn retry_stalled_catchup(&mut self, context: &mut Context<'_>, stalls: u32) {
        let phase = format!("the log's catchup stalled at {}", self.log.last().index);
        context.out.report(self.group, Report::Catchup(phase));
        self.request_catchup(context, None);
        if let State::Follower(follower) = &mut self.state
            && let Some(active) = &mut follower.catchup
            && active.phase != Phase::OwnDisk
        {
            active.phase = Phase::Requested { stalls };
            active.until = context.now + context.timers.log_catchup_patience(stalls);
        }
    }

    /// An append entry on a catchup inbox; one of an earlier catchup is ignored.
    pub(super) fn handle_catchup_entry(
        &mut self,
        context: &mut Context<'_>,
        subject: &Subject,
        reply: Option<Subject>,
        payload: &Bytes,
    ) -> Result<(), DropReason> {
        let State::Follower(follower) = &mut self.state else { return Ok(()) };
        let deposed = context.limits.planted(Canary::DeposedLeaderFeeds);
        let Some(catchup) = follower.catchup.as_mut().filter(|c| c.inbox == *subject) else {
            if deposed && let Ok(entry) = AppendEntry::decode(payload) {
                self.take_from_deposed(context, &entry, payload.clone());
            }
            return Ok(());
        };
        if SnapshotTransfer::is_one(payload) {
            return self.handle_transfer(context, reply, payload);
        }
        let entry = AppendEntry::decode(payload)?;
        // A leader names its own term here; servers before 2.11 do not.
        let explicit = entry.leader_term.get() != 0;
        if entry.term > self.term || explicit && entry.leader_term != self.term {
            return Ok(());
        }
        catchup.until = context.now + context.timers.log_catchup_stall;
        catchup.reply = reply;
        if entry.entries.is_empty() {
            // The leader's log ended there: whatever seemed to show more of it did not.
            catchup.beyond = catchup.beyond.min(entry.previous_index);
        }
        catchup.phase = match is_snapshot(&entry) {
            true => Phase::Snapshot(entry.previous_index),
            false => Phase::Log,
        };
        if is_snapshot(&entry) {
            self.receive_snapshot(context, &entry)?;
        } else {
            match self.match_log(context.limits, &entry) {
                LogMatch::Matches if self.has_capacity(context, &entry) => {
                    self.take(context, &entry, payload.clone(), false);
                    self.note_leader_end(&entry);
                }
                LogMatch::Conflicts => {
                    if self.drop_conflict(context, entry.previous_index) {
                        self.request_catchup(context, None);
                    }
                }
                // Its own disk is behind: what it has no room for is asked for again when it has.
                LogMatch::Matches => self.request_catchup(context, None),
                LogMatch::Covered | LogMatch::Gap => {}
            }
        }
        if self.received().is_none() {
            self.follow_catchup(context);
        }
        Ok(())
    }

    /// What follows from an entry of a catchup.
    pub(super) fn follow_catchup(&mut self, context: &mut Context<'_>) {
        self.take_held(context);
        self.end_catchup_if_joined(context);
        self.try_finish_recovery(context);
        self.acknowledge(context);
    }

    /// Sends the acks that are owed and whose records are on disk.
    pub(super) fn acknowledge(&mut self, context: &mut Context<'_>) {
        self.resume_after_disk_wait(context);
        self.send_catchup_progress(context);
        if !self.is_intact() {
            return;
        }
        let receiving = self.receiving_snapshot();
        let State::Follower(follower) = &mut self.state else { return };
        let early = follower.catchup.is_some() && context.limits.planted(Canary::SuccessInCatchup);
        follower.owes_ack |= early;
        let matched = if early { self.log.durable() } else { follower.matched };
        let index = matched.min(self.log.durable());
        let (true, false, Some(leader)) = (follower.owes_ack, receiving, follower.leader) else {
            return;
        };
        let Some(reply) = follower.reply.clone() else { return };
        let Some(term) = self.log.term(index) else { return };
        let term = if early { self.term } else { term };
        // The rest of what matched is being written: its ack follows then.
        follower.owes_ack = index < follower.matched;
        if index <= follower.acknowledged && follower.owes_ack {
            return;
        }
        follower.acknowledged = index;
        let ack = AppendResponse { term, index, peer: self.me, success: true };
        let to = follower.acks_to.clone().unwrap_or_else(|| Arc::from([leader]));
        let (to, payload) = (Destination::Peers(to), ack.to_bytes());
        let command = Command::Send { to, subject: reply, reply: None, payload };
        self.deferred_sends.send_after(self.term_written, command, context.out);
    }

    /// Tells a leader that feeds a catchup how much of it is on disk, so that it sends more.
    ///
    /// Told where acknowledgements come too, as servers before 2.15 want it, the message is a refusal
    /// without an inbox in a term that is not newer: no leader counts it towards a quorum.
    fn send_catchup_progress(&mut self, context: &mut Context<'_>) {
        let receiving = self.receiving_snapshot();
        let State::Follower(follower) = &mut self.state else { return };
        let (Some(leader), Some(catchup)) = (follower.leader, &mut follower.catchup) else {
            return;
        };
        let durable = self.log.durable();
        let (Some(reply), false) = (catchup.reply.clone(), receiving) else { return };
        let silent = context.limits.planted(Canary::CatchupNeverAcknowledged);
        if durable <= catchup.seen || silent {
            return;
        }
        catchup.seen = durable;
        let Some(term) = self.log.term(durable) else { return };
        // Where nothing else is told, servers look for success; where acknowledgements are, it would
        // count as one.
        let success = subject::is_catchup_progress(&reply);
        let progress = AppendResponse { term, index: durable, peer: self.me, success };
        context.out.push(send_to(leader, reply, None, progress.to_bytes()));
    }

    pub(super) fn follower_deadline(&mut self, context: &mut Context<'_>) {
        if self.recovery.deadline().is_some_and(|again| context.now >= again) {
            self.probe_terms(context);
        }
        let intact = self.is_intact();
        let State::Follower(follower) = &mut self.state else { return };
        if context.now >= follower.last_contact + follower.timeout {
            follower.leader = None;
            follower.last_contact = context.now;
            match intact {
                true => return self.campaign(context, CampaignReason::Timeout),
                false => return self.end_catchup(context.out),
            }
        }
        let due = follower.catchup.as_ref().filter(|catchup| context.now >= catchup.until);
        let Some(phase) = due.map(|active| active.phase) else { return };
        match phase {
            Phase::OwnDisk => self.wait_for_own_disk(context),
            Phase::Requested { stalls } => {
                self.retry_stalled_catchup(context, stalls.saturating_add(1))
            }
            Phase::Chunks(_) if self.waits_for_chunk_io(context) => {}
            Phase::Log | Phase::Snapshot(_) | Phase::Chunks(_) => {
                self.retry_stalled_catchup(context, 1)
            }
        }
    }

    /// The disk is slow, which is no reason to ask anybody for anything.
    fn wait_for_own_disk(&mut self, context: &mut Context<'_>) {
        if let State::Follower(Follower { catchup: Some(active), .. }) = &mut self.state {
            active.until = context.now + context.timers.log_catchup_stall;
        }
    }
}

/// Whether a record may be handed to the disk: one that is here already may, and a new one while
/// fewer bytes than [`Limits::follower_unwritten`] wait for it. However large they are, as many records
/// may wait as a leader has on their way.
fn has_capacity(log: &Log, limits: &Limits, entry: &AppendEntry) -> bool {
    let new = !entry.entries.is_empty() && entry.previous_index == log.last().index;
    let records = log.last().index.since(log.durable());
    !new || log.unwritten() < max_unwritten(limits) || records < limits.log_catchup_records()
}

/// What a catchup has in flight finds room beside as much again.
fn max_unwritten(limits: &Limits) -> u64 {
    limits.follower_unwritten.get().max(limits.log_catchup_in_flight.get().saturating_mul(2)).max(1)
}
