//! The leader role: batches proposals into append entries, sends and writes them in parallel, and
//! commits the records that are durable on a quorum.
//!
//! Proposals are encoded directly into the append entry that will carry them. An append entry is
//! sent when fewer than `Limits::append_entries_in_flight` are uncommitted, so batches grow under
//! load. A full one need not wait while the [`Window`] has room. Only entries of the leader's own
//! term count towards a commit (Raft paper, section 5.4.2).

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use thiserror::Error;

use super::announcement::{self, Announcement};
use super::catchup::leader::CatchupSender;
use super::invariants::holds;
use super::non_members::{Joining, Leaving};
use super::progress::Progress;
use super::reads::Question;
use super::snapshot::Effect;
use super::window::Window;
use super::{Context, DropReason, Log, PeerStatus, Position, Raft, State, View, lend, view};
use crate::canary::inject_bug;
use crate::command::{Command, Destination, Report, Role};
use crate::ids::{Index, PeerId, Term};
use crate::internal::outbox::Outbox;
use crate::internal::sorted::SortedMap;
use crate::limits::Limits;
use crate::subject::{self, Subject};
use crate::time::{Duration, Time};
use crate::wake::Wake;
use crate::wire::resend::Resend;
use crate::wire::{
    AppendEntryBuilder, AppendResponse, Election, EntryKind, SnapshotRequest, SnapshotTransfer,
    TransferMessage,
};

/// The state of a leader.
#[derive(Debug, Default)]
pub(super) struct Leader {
    /// The first record of this leadership. Earlier records were inherited.
    pub(super) first_index: Index,
    pub(super) since: Time,
    pub(super) peers: SortedMap<PeerId, Progress>,
    /// Unsent proposals, in append entries within the size limit. The last one is still open.
    waiting: VecDeque<Waiting>,
    waiting_bytes: u64,
    /// The uncommitted records.
    window: Window,
    /// Whether the last append entry sent ends in a batch that the first waiting one continues.
    continues: bool,
    /// Bytes of entries in the last append entry sent: the size estimate for the next one.
    last_bytes: u64,
    heartbeat_at: Time,
    /// No catchup has a message for its link before this time.
    paced_at: Option<Time>,
    /// The last log index at the last heartbeat, and at the one before.
    pub(super) beats: [Index; 2],
    /// While the leader's disk lags the commit index: its durable index, and the time since which
    /// that has not advanced.
    /// It is boxed, because most groups are idle and have none.
    stuck: Option<Box<(Index, Time)>>,
    pub(super) last_sent: Time,
    /// The heartbeat intervals that have ended since the last record or sleep.
    pub(super) idle_beats: u8,
    announcement: Announcement,
    /// The peer that is being added.
    pub(super) joining: Option<Joining>,
    /// Whether the last attempt to add a peer was abandoned although that peer had responded. The
    /// peer may be waiting for an unresponsive member.
    pub(super) join_blocked: bool,
    /// A removed member that is still being notified.
    pub(super) leaving: Option<Leaving>,
    /// The newest log end reported by a non-member that asked whether its replica is still needed.
    pub(super) removed_replica_end: Position,
    /// The time of each learner's last announcement.
    pub(super) learners: SortedMap<PeerId, Time>,
    /// Each replica's unanswered request for the commit index.
    pub(super) questions: SortedMap<PeerId, Question>,
    /// The recipients of append entries: the other members, `joining`, `leaving` and `learners`.
    pub(super) recipients: Arc<[PeerId]>,
}

/// Maximum bytes that an append entry with a single entry adds to that entry's data.
pub(crate) const APPEND_ENTRY_OVERHEAD: u64 = 128;

/// An append entry that has not been sent yet.
#[derive(Debug)]
struct Waiting {
    builder: AppendEntryBuilder,
    /// Whether its last entry belongs to the same batch as the first entry of the next one.
    continues: bool,
}

/// The reason why a proposal was rejected. A rejected proposal has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub(crate) enum ProposeError {
    /// This member is not the leader, or has not yet applied the records that it inherited.
    #[error("this node is not the group's leader")]
    NotLeader,
    /// [`Limits::proposals_waiting`](crate::limits::Limits::proposals_waiting) is reached.
    #[error("the proposal queue is full")]
    Busy,
    /// The entry exceeds [`Limits::peer_message`](crate::limits::Limits::peer_message), so no peer
    /// would accept it.
    #[error("the entry exceeds the maximum size of a peer message")]
    TooLarge,
}

impl Leader {
    pub(super) fn peers(&self, others: &[PeerId]) -> Vec<PeerStatus> {
        let status = |peer: &PeerId| {
            let progress = self.peers.get(peer);
            PeerStatus {
                peer: *peer,
                last: progress.map_or(Index::ZERO, |progress| progress.known),
                heard: progress.and_then(|progress| progress.last_contact),
            }
        };
        others.iter().map(status).collect()
    }

    /// The number of followers that are catching up.
    pub(super) fn catchups_running(&self) -> usize {
        self.peers.values().filter(|progress| progress.session.is_some()).count()
    }

    pub(super) fn deadline(&self) -> Option<(Time, Wake)> {
        let beat = self.heartbeat_at.min(self.announcement.deadline().unwrap_or(self.heartbeat_at));
        match self.paced_at.filter(|at| *at < beat) {
            Some(at) => Some((at, Wake::Catchup)),
            None => (!self.recipients.is_empty()).then_some((beat, Wake::Heartbeat)),
        }
    }

    /// Whether the followers must hear of this commit index without waiting for the next record.
    pub(super) fn must_announce(&self, commit: Index) -> bool {
        let is_patient = |peer| self.peers.get(peer).is_some_and(|it| it.is_patient);
        self.announcement
            .is_due(commit, || self.is_stable() && self.recipients.iter().all(is_patient))
    }

    /// Whether no peer joins or leaves.
    const fn is_stable(&self) -> bool {
        self.joining.is_none() && self.leaving.is_none()
    }

    /// The catchups that wait for their link, with the time at which it has room.
    fn catchup_deadlines(&self) -> impl Iterator<Item = (Time, PeerId)> {
        let peers = self.peers.iter();
        peers.filter_map(|(peer, progress)| Some((progress.session.as_ref()?.deadline()?, *peer)))
    }

    pub(super) fn release_memory(&mut self) {
        self.waiting.shrink_to_fit();
        self.window.release_memory();
        // The first record after a sleep need not be as large as the last one before it.
        self.last_bytes = 0;
    }

    /// Whether the pipeline and the leader's disk take the first queued append entry.
    fn may_send(&self, log: &Log, limits: &Limits) -> bool {
        let records = log.last().index.since(log.commit());
        // A catchup's window may be twice as large, so that a lagging follower gains on the leader.
        let window = self.window.size().min(limits.follower_unwritten.get() / 2);
        let is_full = self.waiting.len() > 1;
        (records < limits.append_entries_in_flight as u64
            || is_full
                && self.window.in_flight() < window.saturating_sub(limits.append_entry_bytes.get()))
            && log.accepts_proposals(limits)
    }

    /// Restarts the heartbeats after a sleep.
    pub(super) fn resume_heartbeats(&mut self, context: &Context<'_>) {
        (self.heartbeat_at, self.idle_beats) = (next_beat(context), 0);
    }

    /// Returns a description of the first violated invariant, if any.
    pub(super) fn check_invariants(&self, log: &Log, term: Term) -> Result<(), String> {
        let (first_index, last) = (self.first_index, log.last().index);
        let own = log.term(first_index).is_none_or(|first| first == term);
        holds!(own, "record {first_index} starts term {term}, but has {:?}", log.term(first_index));
        let (announced, commit) = (self.announcement.sent, log.commit());
        holds!(announced <= commit, "announced commit {announced} exceeds commit index {commit}");
        for (peer, progress) in &self.peers {
            let (matched, from) = (progress.matched, progress.counts_from);
            holds!(matched <= last, "{peer} matches {matched}, but the log ends at {last}");
            holds!(from <= last, "{peer} counts from {from}, but the log ends at {last}");
        }
        Ok(())
    }

    /// Returns the open append entry, or a new one if `bytes` more would not fit. In that case
    /// `continues` records whether the new one continues a batch of the previous one.
    fn open(&mut self, bytes: usize, continues: bool, max: (u64, u16)) -> &mut AppendEntryBuilder {
        self.waiting_bytes += bytes as u64;
        let (max_bytes, max_entries) = max;
        let full = self.waiting.back().is_none_or(|Waiting { builder: open, .. }| {
            !open.is_empty() && (open.byte_len() + bytes) as u64 > max_bytes
                || open.len() >= usize::from(max_entries)
        });
        if full {
            if let Some(before) = self.waiting.back_mut() {
                before.continues = continues;
            }
            let capacity = AppendEntryBuilder::entry_len(bytes)
                .max(usize::try_from(self.last_bytes.min(max_bytes)).unwrap_or(0));
            let builder = AppendEntryBuilder::with_capacity(capacity);
            self.waiting.push_back(Waiting { builder, continues: false });
        }
        let last = self.waiting.len() - 1;
        &mut self.waiting[last].builder
    }

    fn send(&mut self, out: &mut Outbox, view: &View<'_>, reply: Option<Subject>, payload: Bytes) {
        self.announcement.sent = view.log.commit();
        if !self.recipients.is_empty() {
            out.push(Command::Send {
                to: Destination::Peers(self.recipients.clone()),
                subject: view.subjects.append_entries.clone(),
                reply,
                payload,
            });
        }
    }

    /// Whether the leader's disk has lagged the commit index without progress for `lost`. Such a
    /// leader cannot respond to clients, and must make way for one that can.
    fn disk_is_stuck(&mut self, now: Time, view: &View<'_>, lost: Duration) -> bool {
        let durable = view.log.durable();
        let behind = durable < view.log.commit();
        let before = self.stuck.take().filter(|stuck| stuck.0 == durable);
        self.stuck = behind.then(|| before.unwrap_or_else(|| Box::new((durable, now))));
        self.stuck.as_deref().is_some_and(|(_, since)| now.since(*since) >= lost)
    }
}

impl Raft {
    /// Becomes leader. As in nats-server, the first record of the term is the peer state.
    pub(super) fn become_leader(&mut self, context: &mut Context<'_>) {
        let first_index = self.log.last().index.next();
        self.state = State::Leader(Leader {
            first_index,
            since: context.now,
            heartbeat_at: next_beat(context),
            paced_at: None,
            beats: [first_index; 2],
            last_sent: context.now,
            announcement: Announcement::new(self.log.commit()),
            recipients: self.membership.others().clone(),
            ..Leader::default()
        });
        self.rounds.reset();
        self.keeps_proposals = false;
        for subject in self.subjects.forwarded() {
            context.out.subscribe(self.group, subject.clone());
        }
        self.report_role(context.out, Role::Leader);
        let peer_state = self.membership.peer_state_at(self.log.last().index).to_bytes();
        let id = self.take_election_id(context);
        let mut entries = alloc::vec![(EntryKind::PeerState, &peer_state[..])];
        entries.extend(id.as_ref().map(|id| (Election::ENTRY, &id[..])));
        self.send_append(context, append_entry_of(&entries));
    }

    /// Queues an entry for the next [`flush`](Self::flush). `encode` must append `length` bytes.
    ///
    /// # Errors
    /// [`ProposeError`]; `encode` is not called in that case.
    pub(crate) fn propose(
        &mut self,
        context: &Context<'_>,
        kind: EntryKind,
        length: usize,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), ProposeError> {
        if length as u64 > context.limits.peer_message.get().saturating_sub(APPEND_ENTRY_OVERHEAD) {
            return Err(ProposeError::TooLarge);
        }
        self.check_room(context, length as u64)?;
        self.propose_into_room(context, (kind, false), length, encode)
    }

    /// Like [`propose`](Self::propose), for one of several entries whose total size has passed
    /// [`check_room`](Self::check_room). An entry that `continues` the previous one directly
    /// follows it in the log, provided this leadership lasts.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`]; `encode` is not called in that case.
    pub(crate) fn propose_into_room(
        &mut self,
        context: &Context<'_>,
        (kind, continues): (EntryKind, bool),
        length: usize,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), ProposeError> {
        let limits = context.limits;
        let State::Leader(leader) = &mut self.state else { return Err(ProposeError::NotLeader) };
        let max = (limits.append_entry_bytes.get(), limits.append_entry_entries);
        let taken = leader.open(length, continues, max).push_with(kind, length, encode);
        assert!(taken, "an open append entry can hold one more entry");
        Ok(())
    }

    /// Like [`propose`](Self::propose), for entries that must share a record.
    pub(crate) fn propose_together<'a>(
        &mut self,
        context: &Context<'_>,
        mut entries: impl ExactSizeIterator<Item = (EntryKind, &'a [u8])> + Clone,
    ) -> Result<(), ProposeError> {
        let limits = context.limits;
        let further =
            u16::try_from(entries.len().saturating_sub(1)).map_err(|_| ProposeError::TooLarge)?;
        let framed = entries.clone().map(|(_, entry)| AppendEntryBuilder::entry_len(entry.len()));
        let length = framed.sum::<usize>().saturating_sub(AppendEntryBuilder::entry_len(0));
        if length as u64 > limits.peer_message.get().saturating_sub(APPEND_ENTRY_OVERHEAD) {
            return Err(ProposeError::TooLarge);
        }
        self.check_room(context, length as u64)?;
        let State::Leader(leader) = &mut self.state else { return Err(ProposeError::NotLeader) };
        let max =
            (limits.append_entry_bytes.get(), limits.append_entry_entries.saturating_sub(further));
        let builder = leader.open(length, false, max);
        let taken = entries.all(|(kind, entry)| builder.push(kind, entry));
        assert!(taken, "the open append entry can hold these entries");
        Ok(())
    }

    /// Checks that consecutive entries of `bytes` in total can be proposed now. Any size is
    /// accepted while the queue is empty; otherwise a batch larger than the limit could never be
    /// proposed.
    ///
    /// # Errors
    /// The [`ProposeError`] that [`propose`](Self::propose) would return.
    pub(crate) fn check_room(&self, context: &Context<'_>, bytes: u64) -> Result<(), ProposeError> {
        let leader = self.state.leader().filter(|_| self.leads()).ok_or(ProposeError::NotLeader)?;
        let all = leader.waiting_bytes.saturating_add(bytes);
        let full = leader.waiting_bytes > 0 && all > context.limits.proposals_waiting.get();
        if full { Err(ProposeError::Busy) } else { Ok(()) }
    }

    /// Bytes of the proposals that wait for the next [`flush`](Self::flush).
    pub(crate) const fn queued_bytes(&self) -> u64 {
        if let State::Leader(leader) = &self.state { leader.waiting_bytes } else { 0 }
    }

    /// Whether [`flush`](Self::flush) would send anything now.
    pub(crate) fn has_to_flush(&self, limits: &Limits) -> bool {
        let State::Leader(leader) = &self.state else {
            return self.questions.is_due() && !self.is_halted();
        };
        match leader.waiting.is_empty() {
            _ if self.rounds.wanted() => true,
            true => leader.must_announce(self.log.commit()),
            false => !self.keeps_proposals && leader.may_send(&self.log, limits),
        }
    }

    /// Sends queued proposals while the pipeline has capacity, announces the commit index, and begins
    /// a round for waiting reads. The node calls this after handling its events, so that one append
    /// entry carries all their proposals.
    pub(crate) fn flush(&mut self, context: &mut Context<'_>) {
        while !self.keeps_proposals
            && self.state.leader().is_some_and(|it| it.may_send(&self.log, context.limits))
            && self.send_waiting(context)
        {}
        let has_only_jetwake_members = self.has_only_jetwake_members();
        let State::Leader(leader) = &mut self.state else {
            if let Some(question) = self.questions.ask(context.now, self.me) {
                self.call_leader(context, &question);
            }
            return;
        };
        if self.rounds.wanted() {
            self.send_heartbeat(context);
        } else if leader.must_announce(self.log.commit()) && leader.waiting.is_empty() {
            // A peer that joins or leaves proves its progress by responding to this heartbeat.
            // A nats-server needs the reply subject.
            match leader.is_stable() && has_only_jetwake_members {
                true => leader.send(context.out, view!(self), None, view!(self).heartbeat()),
                false => self.send_heartbeat(context),
            }
        }
    }

    /// Sends the first queued append entry, if there is one.
    pub(super) fn send_waiting(&mut self, context: &mut Context<'_>) -> bool {
        let State::Leader(leader) = &mut self.state else { return false };
        let Some(Waiting { builder, continues }) = leader.waiting.pop_front() else { return false };
        leader.waiting_bytes = match leader.waiting.is_empty() {
            true => 0,
            false => leader.waiting_bytes.saturating_sub(builder.byte_len() as u64),
        };
        leader.last_bytes = builder.entries_len() as u64;
        leader.continues = continues;
        self.send_append(context, builder);
        true
    }

    /// Sends a control record ahead of the queued proposals, but after the rest of a partly sent
    /// batch: a record in the middle of a batch aborts it, and none of it would be stored.
    pub(super) fn send_ahead(&mut self, context: &mut Context<'_>, builder: AppendEntryBuilder) {
        while matches!(&self.state, State::Leader(leader) if leader.continues)
            && self.send_waiting(context)
        {}
        self.send_append(context, builder);
    }

    pub(super) fn send_append(&mut self, context: &mut Context<'_>, builder: AppendEntryBuilder) {
        let record = view!(self).next_record(builder, self.terms.current());
        self.broadcast(context, record.clone());
        if let State::Leader(leader) = &mut self.state {
            leader.window.send(context.now, self.log.last().index.next(), record.len() as u64);
        }
        self.log.append(self.terms.current(), record, context.out);
    }

    pub(super) fn send_heartbeat(&mut self, context: &mut Context<'_>) {
        self.broadcast(context, view!(self).heartbeat());
    }

    /// Sends an append entry to which the followers respond.
    pub(super) fn broadcast(&mut self, context: &mut Context<'_>, payload: Bytes) {
        self.wake(context);
        let State::Leader(leader) = &mut self.state else { return };
        leader.last_sent = context.now;
        let reply = self.rounds.reply_subject(&self.subjects.append_replies);
        leader.send(context.out, view!(self), Some(reply), payload);
    }

    pub(super) fn leader_deadline(&mut self, context: &mut Context<'_>) {
        while let State::Leader(leader) = &mut self.state
            && leader.paced_at.is_some_and(|at| at <= context.now)
        {
            let next = leader.catchup_deadlines().min();
            leader.paced_at = next.map(|(at, _)| at);
            if let Some((_, peer)) = next.filter(|(at, _)| *at <= context.now) {
                self.serve(context, peer, |_| None);
            }
        }
        let State::Leader(leader) = &mut self.state else { return };
        leader.announcement.deadline_reached(context.now);
        if context.now < leader.heartbeat_at {
            return;
        }
        leader.heartbeat_at = next_beat(context);
        self.keeps_proposals = false;
        let lost = context.timers.lost_quorum;
        let members = self.membership.current();
        if !leader.quorum_reachable(members, self.me, context.now, lost)
            || self.assigned && members.are_deserted(context.common)
        {
            return self.become_follower(context, None);
        }
        let view = view!(self);
        if leader.disk_is_stuck(context.now, view, lost) {
            let target = leader.successor(context, view, &self.lagging, None);
            if let Some(to) = target {
                context.out.report(self.group, Report::HandedOver { to });
            }
            return self.transfer(context, target);
        }
        leader.expire_non_members(context.now, view, lost);
        leader.expire_learners(context, view);
        let last = self.log.last().index;
        let is_idle = leader.beats[0] == last;
        leader.idle_beats = if is_idle { leader.idle_beats.saturating_add(1) } else { 0 };
        leader.beats = [last, leader.beats[0]];
        for progress in leader.peers.values_mut() {
            progress.session.take_if(|session| session.is_expired(context.now));
        }
        if context.now.since(leader.last_sent) * 2 >= context.timers.heartbeat {
            self.send_heartbeat(context);
        }
    }

    /// Handles an append response. `round` is the round of reads that its subject names, or zero.
    pub(super) fn handle_append_response(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        reply: Option<Subject>,
        payload: &Bytes,
        round: u64,
    ) -> Result<(), DropReason> {
        if payload.len() == SnapshotRequest::LEN {
            let request = SnapshotRequest::decode(payload)?;
            let peer = self.check_follower(from, request.peer)?;
            let State::Leader(leader) = &mut self.state else { return Ok(()) };
            leader.heard(context.now, peer);
            self.serve(context, peer, |it| it.send_newer(&request, reply?));
            return Ok(());
        }
        let response = AppendResponse::decode(payload)?;
        let peer = self.check_follower(from, response.peer)?;
        let refused = !response.success && reply.is_none();
        let is_leaving = || self.state.leader().is_some_and(|leader| leader.is_leaving(peer));
        if refused && response.term > self.terms.promised() && !is_leaving() {
            self.check_term(context, response.term)?;
            self.handle_higher_term(context, response.term);
            return Ok(());
        }
        let State::Leader(leader) = &mut self.state else { return Ok(()) };
        let progress = leader.heard(context.now, peer);
        let (index, last) = (response.index, self.log.last().index);
        inject_bug!(context.limits, CatchupRequestCounts, {
            if index <= last {
                progress.matched = progress.matched.max(index);
            }
        });
        if response.success {
            progress.has_lost_votes = false;
            progress.is_patient = announcement::is_patient(reply.as_ref());
            progress.disk_full = super::room::is_marked(reply.as_ref());
            progress.lacks = super::room::lacks_in(reply.as_ref());
        }
        if let (false, Some(inbox)) = (response.success, reply) {
            // Most leaders never serve a catchup, and save this subscription.
            let resends = subject::log_resends(&self.name, self.me);
            if context.out.subscriber(&resends).is_none() {
                context.out.subscribe(self.group, resends);
            }
            progress.is_jetwake = from.is_some() || subject::takes_parts(&inbox);
            self.serve(context, peer, |it| it.handle_request(index, inbox));
            return Ok(());
        }
        if index > last {
            return Err(DropReason::NeverSent { index, last });
        }
        progress.known = progress.known.max(index);
        if !response.success {
            self.catchup_progressed(context, &response);
            return Ok(());
        }
        progress.session.take_if(|session| session.is_overtaken_by(index));
        let own_term = response.term == self.terms.current();
        inject_bug!(context.limits, OldTermCommitted, own_term = true);
        if own_term {
            let may_defer = progress.is_patient && index > progress.matched;
            progress.matched = progress.matched.max(index);
            if index >= progress.counts_from {
                progress.round = progress.round.max(round);
            }
            if may_defer {
                leader.announcement.defer(context);
            }
            self.rounds.end_if(|round| leader.confirms(view!(self), round));
            self.advance_commit(context.now);
            self.add_if_caught_up(context, peer);
        }
        Ok(())
    }

    /// Handles a follower's progress report, or its request for parts of a catchup. Neither counts
    /// towards a quorum.
    pub(super) fn handle_catchup_progress(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        reply: Option<Subject>,
        payload: &Bytes,
    ) -> Result<(), DropReason> {
        if let Some(inbox) = reply.filter(|_| Resend::is_one(payload)) {
            let message = Resend::decode(payload)?;
            let (Resend::Request { sender, .. } | Resend::Delivered { sender, .. }) = message
            else {
                return Ok(());
            };
            let peer = self.check_follower(from, sender)?;
            let State::Leader(leader) = &mut self.state else { return Ok(()) };
            leader.heard(context.now, peer);
            self.serve(context, peer, |catchup| match message {
                Resend::Request { echo, missing, has_heard, .. } => {
                    catchup.resend(inbox, echo, &missing, has_heard)
                }
                Resend::Delivered { delivery, .. } => catchup.delivered(&inbox, delivery),
                _ => None,
            });
            return Ok(());
        }
        if SnapshotTransfer::is_one(payload) && payload.len() != AppendResponse::LEN {
            let SnapshotTransfer { sender, term, snapshot: id, body } =
                SnapshotTransfer::decode(payload)?;
            let peer = self.check_follower(from, sender)?;
            if let (State::Leader(leader), TransferMessage::Request { offset, bytes }) =
                (&mut self.state, body)
                && term == self.terms.current()
            {
                leader.heard(context.now, peer);
                self.serve(context, peer, |it| it.load_chunk(id, offset, bytes));
            }
            return Ok(());
        }
        let response = AppendResponse::decode(payload)?;
        let peer = self.check_follower(from, response.peer)?;
        let State::Leader(leader) = &mut self.state else { return Ok(()) };
        let (index, last) = (response.index, self.log.last().index);
        if index > last {
            return Err(DropReason::NeverSent { index, last });
        }
        let progress = leader.heard(context.now, peer);
        progress.known = progress.known.max(index);
        self.catchup_progressed(context, &response);
        Ok(())
    }

    /// Commits the highest index that a quorum has reached, if its record is of the current term.
    pub(super) fn advance_commit(&mut self, now: Time) {
        let State::Leader(leader) = &self.state else { return };
        if self.log.commit() >= self.log.last().index {
            return;
        }
        let matched = |peer: PeerId| match leader.peers.get(&peer) {
            _ if peer == self.me => self.log.durable(),
            Some(progress) => progress.counted(),
            None => Index::ZERO,
        };
        let agreed = self.members().agreed(matched);
        if agreed <= self.log.commit() {
            return;
        }
        let own_term = self.log.term(agreed) == Some(self.terms.current());
        inject_bug!(self, OldTermCommitted, own_term = true);
        if let (true, State::Leader(leader)) = (own_term, &mut self.state) {
            leader.window.acknowledge(now, agreed);
            self.log.commit_to(agreed);
        }
    }

    /// Checks that a response comes from a member, a learner, or a peer that joins or leaves.
    pub(super) fn check_follower(
        &self,
        from: Option<PeerId>,
        claimed: PeerId,
    ) -> Result<PeerId, DropReason> {
        let peer = super::check_identity(from, claimed)?;
        let known = match &self.state {
            State::Leader(leader) => leader.recipients.contains(&peer),
            _ => self.members().contains(&peer),
        };
        if known { Ok(peer) } else { Err(DropReason::NotAMember(peer)) }
    }

    fn catchup_progressed(&mut self, context: &mut Context<'_>, response: &AppendResponse) {
        let AppendResponse { term, index, peer, .. } = *response;
        self.serve(context, peer, |it| it.progressed(Position { index, term }));
        if index == self.last_index() && self.joining() == Some(peer) {
            // The peer has caught up. It needs a live entry to confirm its log before it can
            // acknowledge.
            self.send_heartbeat(context);
        }
    }

    /// Takes a step in a follower's catchup, and halts if that finds corrupt data.
    pub(super) fn serve(
        &mut self,
        context: &mut Context<'_>,
        peer: PeerId,
        step: impl FnOnce(&mut CatchupSender<'_, '_>) -> Option<Effect>,
    ) {
        let State::Leader(leader) = &mut self.state else { return };
        let Some(progress) = leader.peers.get_mut(&peer) else { return };
        let (env, snapshots, loads) = (lend!(self, context), &self.snapshots, &mut self.loads);
        let mut sender = CatchupSender { env, snapshots, loads, peer, progress };
        let effect = step(&mut sender);
        sender.flush();
        leader.paced_at = leader.catchup_deadlines().map(|(at, _)| at).min();
        self.perform(context, effect);
    }
}

/// Builds an append entry from a few control entries.
pub(super) fn append_entry_of(entries: &[(EntryKind, &[u8])]) -> AppendEntryBuilder {
    let mut builder = AppendEntryBuilder::new();
    for (kind, data) in entries {
        let taken = builder.push(*kind, data);
        assert!(taken, "a new append entry can hold {} entries", entries.len());
    }
    builder
}

/// The next heartbeat time, on a grid shared by all groups of a node so that their heartbeats are
/// sent in one frame.
fn next_beat(context: &Context<'_>) -> Time {
    let beat = u64::try_from(context.timers.heartbeat.as_nanos()).unwrap_or(u64::MAX).max(1);
    Time::from_nanos((context.now.as_nanos() / beat).saturating_add(1).saturating_mul(beat))
}
