//! Requests that any replica takes: passes them to the leader, and finds their outcomes.
//!
//! Invariant: a request is sent again only once it is known to have had no effect.
//!
//! A forwarded proposal is valid in one term, and that term's leader takes it at most once. The
//! leader puts a label before the entry, by which the sender recognizes it when it applies the record.
//! Nodes that do not know labels skip them. If the sender applies a record of a later term first, its
//! proposal can no longer be committed.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

use super::group::{Group, StateMachine, done};
use super::plain::Tenure;
use super::refusal;
use super::sweep::Sweep;
use crate::command::{RequestError, Success};
use crate::event::{Call, Routed};
use crate::ids::{Index, PeerId, RequestId, Term};
use crate::internal::context::Context;
use crate::internal::response::Response;
use crate::internal::sorted::SortedMap;
use crate::internal::submitted::Caller;
use crate::raft::{Change, ChangeState, Committed, ReadIndex};
use crate::subject::Subject;
use crate::time::Time;
use crate::wake::earliest;
use crate::wire::{ApiError, EntryKind};

/// The kind of entry that names the sender of the next one.
pub(super) const LABEL: EntryKind = EntryKind::Unknown(0xC0);
/// An upper limit on the bytes that a call, or a record with a label, adds to an entry.
const OVERHEAD: u64 = 256;
/// Maximum inboxes whose calls a leader tracks. It steps down at the next, and its successor starts
/// with none. A replica has a new inbox after each restart.
const MAX_SENDERS: usize = 4096;

/// A time at which every request has expired.
pub(super) const NEVER: Time = Time::from_nanos(u64::MAX);

/// A group's routed requests.
#[derive(Debug, Default)]
pub(crate) struct Routing {
    /// The requests that wait for a leader.
    queued: VecDeque<Pending>,
    reads: VecDeque<(Pending, ReadIndex)>,
    /// On the meta leader, the changes to plain groups. The API takes them after each step.
    pub(crate) managed: Vec<Pending>,
    /// The requests that were sent, by serial number, with the term in which they are valid.
    sent: SortedMap<u64, (Pending, Term)>,
    serial: u64,
    sweep: Sweep,
    /// An upper limit on the bytes of the entries in `queued` and `sent`.
    bytes: u64,
    /// A read whose response shows that the leader knows calls. No request is sent before that, so a
    /// leader of an earlier release causes `NotLeader`, and not an unknown outcome.
    probe: Option<(Term, Option<ReadIndex>)>,
    /// The time before which `queued` waits, because the leader was not ready.
    retry_at: Option<Time>,
    /// The calls that this member has taken as the leader of a term, by inbox.
    taken: (Term, SortedMap<Subject, Taken>),
    /// The time of the next announcement, if this node is a learner.
    pub(super) announce_at: Option<Time>,
}

#[derive(Debug)]
pub(crate) struct Pending {
    pub(crate) id: RequestId,
    pub(crate) request: Routed,
    until: Time,
}

/// The serial numbers taken from one inbox: the highest, and a bit for it and each of the 127 below.
#[derive(Debug, Default)]
pub(crate) struct Taken(u64, u128);

impl Taken {
    /// Returns whether the serial number is known to be new, and records it.
    pub(crate) fn insert(&mut self, serial: u64) -> bool {
        let shift = |bits: u128, by: u64| bits.unbounded_shl(by.min(128) as u32);
        self.1 = shift(self.1, serial.saturating_sub(self.0));
        self.0 = self.0.max(serial);
        let bit = shift(1, self.0 - serial);
        let is_new = bit & !self.1 != 0;
        self.1 |= bit;
        is_new
    }
}

const fn entry_bytes(request: &Routed) -> u64 {
    if let Routed::Propose { entry } = request { entry.len() as u64 } else { 0 }
}

fn label(inbox: &Subject, serial: u64) -> Vec<u8> {
    [&serial.to_le_bytes()[..], inbox.as_bytes()].concat()
}

impl Routing {
    pub(super) fn deadline(&self) -> Option<Time> {
        let sweep = self.sweep.0.filter(|_| self.len() > 0);
        earliest!(sweep, self.retry_at, self.announce_at)
    }

    fn len(&self) -> usize {
        self.queued.len() + self.reads.len() + self.sent.len()
    }

    fn has_room(&mut self, context: &Context<'_>, bytes: u64) -> bool {
        let max = context.limits.proposals_waiting.get();
        if self.bytes + bytes > max {
            let all = self.queued.iter().chain(self.sent.values().map(|(pending, _)| pending));
            self.bytes = all.map(|pending| entry_bytes(&pending.request)).sum();
        }
        (self.bytes == 0 || self.bytes + bytes <= max)
            && self.len() < context.limits.publishes_in_flight
    }

    fn retry(&mut self, context: &Context<'_>, pending: Pending) {
        self.retry_at = Some(context.now + context.timers.heartbeat / 8);
        self.sweep.include(pending.until);
        self.queued.push_back(pending);
    }

    /// Ends an attempt that had no effect. Another replica's request has no deadline, and its sender retries.
    pub(crate) fn refuse(&mut self, context: &mut Context<'_>, pending: Pending, error: ApiError) {
        match error.is(&ApiError::CLUSTER_NOT_LEADER) && pending.until != NEVER {
            true => self.retry(context, pending),
            false => context.out.answer(pending.id, Response::error(error)),
        }
    }

    /// Fails the requests whose time ends by `now`.
    pub(super) fn expire(&mut self, context: &mut Context<'_>, now: Time) {
        if !self.sweep.is_due(now) {
            return;
        }
        let mut keeps = |pending: &Pending, error| {
            if pending.until <= now {
                context.out.answer(pending.id, Response::error(error));
            }
            pending.until > now
        };
        self.queued.retain(|it| keeps(it, ApiError::CLUSTER_NOT_LEADER));
        self.reads.retain(|(it, _)| keeps(it, ApiError::CLUSTER_NOT_LEADER));
        self.sent.retain(|_, (it, _)| keeps(it, ApiError::CLUSTER_NOT_AVAIL));
        let begun = self.reads.iter().map(|it| &it.0).chain(self.sent.values().map(|it| &it.0));
        self.sweep = Sweep::after(context, begun.chain(&self.queued).map(|it| it.until));
    }

    /// Fails the sent proposals, because a snapshot may cover their records.
    pub(super) fn snapshot_installed(&mut self, context: &mut Context<'_>) {
        let is_proposal = |it: &Pending| matches!(it.request, Routed::Propose { .. });
        for (_, (pending, _)) in self.sent.extract_if(.., |_, (it, _)| is_proposal(it)) {
            context.out.answer(pending.id, Response::error(ApiError::CLUSTER_NOT_AVAIL));
        }
    }

    /// Decides the sent requests that a committed record holds or rules out. Call it before the record
    /// is dispatched.
    pub(super) fn committed(
        &mut self,
        context: &mut Context<'_>,
        inbox: Option<&Subject>,
        Committed { index, entry, .. }: &Committed,
    ) {
        let (Some(inbox), false) = (inbox, self.sent.is_empty()) else { return };
        while let Some(oldest) = self.sent.first_entry().filter(|it| it.get().1 < entry.term) {
            match oldest.remove().0 {
                pending @ Pending { request: Routed::Propose { .. }, .. } => {
                    self.queued.push_back(pending);
                }
                other => context.out.answer(other.id, Response::error(ApiError::CLUSTER_NOT_AVAIL)),
            }
        }
        let (index, mut position) = (*index, 0);
        for (kind, data) in entry.entries.views() {
            if kind == LABEL
                && let Some((serial, sender)) = data.split_first_chunk()
                && sender == inbox.as_bytes()
                && let Some((pending, _)) = self.sent.remove(&u64::from_le_bytes(*serial))
            {
                let success = Success::Committed { index, position };
                context.out.answer(pending.id, success.into());
            }
            position += usize::from(kind == EntryKind::Normal);
        }
    }
}

impl Group {
    /// Takes a request from this node's driver.
    pub(super) fn route(&mut self, context: &mut Context<'_>, id: RequestId, request: Routed) {
        let (bytes, until) = (entry_bytes(&request), context.now + context.timers.lost_quorum);
        let serves = self.member.raft.leads() && Tenure::of(&self.machine).check(context).is_ok();
        let refused = if serves && self.routing.queued.is_empty() && bytes > 0 {
            self.perform_routed(context, (id, until), &request).err()
        } else if bytes > context.limits.peer_message.get().saturating_sub(OVERHEAD) {
            Some(ApiError::STREAM_MESSAGE_EXCEEDS_MAXIMUM)
        } else if !self.routing.has_room(context, bytes) {
            Some(ApiError::INSUFFICIENT_RESOURCES)
        } else {
            self.routing.sweep.include(until);
            self.routing.bytes += bytes;
            self.routing.queued.push_back(Pending { id, request, until });
            None
        };
        if let Some(error) = refused {
            context.out.answer(id, Response::error(error));
        }
    }

    /// Begins a change as the leader. An error means that the request had no effect and no response.
    fn perform_routed(
        &mut self,
        context: &mut Context<'_>,
        (id, until): (RequestId, Time),
        request: &Routed,
    ) -> Result<(), ApiError> {
        match (&mut self.machine, request) {
            (StateMachine::Plain(plain), Routed::Propose { entry }) => {
                plain.propose(context, &mut self.member.raft, (id, until), entry)
            }
            (StateMachine::Meta(_), Routed::Manage { .. }) => {
                self.routing.managed.push(Pending { id, request: request.clone(), until });
                Ok(())
            }
            (_, Routed::AddMember(peer)) => self.change_once(context, id, Change::Add(*peer)),
            (_, Routed::RemoveMember(peer)) => self.change_once(context, id, Change::Remove(*peer)),
            _ => Err(ApiError::BAD_REQUEST),
        }
    }

    fn change_once(
        &mut self,
        context: &mut Context<'_>,
        id: RequestId,
        change: Change,
    ) -> Result<(), ApiError> {
        match self.member.raft.state_of(change) {
            // The meta group decides on the members.
            _ if self.wanted.is_some() => return Err(ApiError::BAD_REQUEST),
            ChangeState::Committed if self.member.raft.status().change.is_some() => {
                return Err(ApiError::CLUSTER_NOT_LEADER);
            }
            ChangeState::Committed => context.out.answer(id, done()),
            ChangeState::UnderWay => self.changes.join(context, id, change),
            ChangeState::Failed => self.change_members(context, id, change),
        }
        Ok(())
    }

    /// Handles a call from another replica, or the leader's response to one.
    pub(super) fn handle_call(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        reply: Option<Subject>,
        payload: &Bytes,
    ) {
        match (self.member.raft.handle_call(context, from, reply.as_ref(), payload), reply) {
            (Some(Call::Request { from: peer, term, serial, request }), Some(inbox)) => {
                self.take_call(context, Caller { peer, inbox, serial }, term, &request);
            }
            (Some(Call::Response { serial, json }), _) => {
                let Some((pending, _)) = self.routing.sent.remove(&serial) else { return };
                match Response::from_peer(json) {
                    response if response.is_not_leader() => self.routing.retry(context, pending),
                    response => context.out.answer(pending.id, response),
                }
            }
            (Some(Call::Progress { from, term, applied }), _)
                if term == self.member.raft.term() =>
            {
                if let StateMachine::Plain(plain) = &mut self.machine {
                    plain.lag.note(context.now, from, applied);
                }
            }
            _ => {}
        }
    }

    fn take_call(
        &mut self,
        context: &mut Context<'_>,
        caller: Caller,
        term: Term,
        request: &Routed,
    ) {
        // A refusal could be wrong here: this may be the duplicate of a call that took effect.
        if self.member.raft.leader() != Some(self.member.raft.me())
            || self.member.raft.term() != term
        {
            return;
        }
        let (of_term, taken) = &mut self.routing.taken;
        if core::mem::replace(of_term, term) != term {
            taken.clear();
        }
        if taken.len() >= MAX_SENDERS {
            // Cannot fail: this member is the leader.
            let _ = self.member.raft.step_down(context, None);
            return;
        }
        if !taken.entry(caller.inbox.clone()).or_default().insert(caller.serial) {
            return;
        }
        if let (StateMachine::Plain(plain), Routed::Propose { entry }) =
            (&mut self.machine, request)
        {
            let label = label(&caller.inbox, caller.serial);
            return match plain.append(context, &mut self.member.raft, Some(&label), entry) {
                Ok(()) => plain.forwarded(),
                Err(error) => context.out.push(caller.respond(Err(RequestError::Refused(error)))),
            };
        }
        let id = context.out.submitted.unused_id();
        context.out.submitted.insert_remote(id, caller);
        let begun = match self.member.raft.leads() {
            true => self.perform_routed(context, (id, NEVER), request),
            false => Err(ApiError::CLUSTER_NOT_LEADER),
        };
        begun.unwrap_or_else(|error| context.out.answer(id, Response::error(error)));
    }

    /// Sends the requests that have a leader, and completes the reads that are ready.
    #[inline(always)]
    pub(super) fn settle_routed(&mut self, context: &mut Context<'_>) {
        if let Some(due) = self.routing.announce_at.as_mut().filter(|due| **due <= context.now) {
            *due = context.now + context.timers.heartbeat;
            self.member.raft.announce_learner(context);
        }
        self.routing.retry_at.take_if(|due| *due <= context.now);
        if self.routing.len() == 0 {
            return;
        }
        self.settle_reads(context);
        while self.routing.retry_at.is_none()
            && let Some(pending) = self.routing.queued.pop_front()
        {
            if let Some(waiting) = self.send_routed(context, pending) {
                self.routing.queued.push_front(waiting);
                break;
            }
        }
        self.routing
            .expire(context, if self.member.raft.is_halted() { NEVER } else { context.now });
    }

    fn settle_reads(&mut self, context: &mut Context<'_>) {
        let is_complete = match &self.machine {
            StateMachine::Stream(stream) => stream.is_current(),
            StateMachine::Meta(meta) => meta.settled() >= meta.applied(),
            StateMachine::Plain(_) | StateMachine::Consumer(_) => true,
        };
        while let Some((_, read)) = self.routing.reads.front()
            && let readable = self.member.raft.is_readable(*read).map(|it| it && is_complete)
            && readable != Ok(false)
            && let Some((pending, _)) = self.routing.reads.pop_front()
        {
            let index: Index = self.member.raft.applies().last_handed_out();
            match readable {
                Ok(_) => context.out.answer(pending.id, Success::Readable { index }.into()),
                Err(_) => self.routing.queued.push_back(pending),
            }
        }
    }

    /// Begins, sends or refuses a request. Returns it if it must wait for a leader.
    fn send_routed(&mut self, context: &mut Context<'_>, pending: Pending) -> Option<Pending> {
        let follows = self.member.raft.other_leader().is_ok();
        let sent = match &pending.request {
            _ if !follows && !self.member.raft.leads() => return Some(pending),
            Routed::Barrier if Tenure::of(&self.machine).check(context).is_err() => {
                self.routing.retry(context, pending);
                return None;
            }
            Routed::Barrier => match self.member.raft.begin_replica_read(context) {
                Ok(read) => {
                    self.routing.reads.push_back((pending, read));
                    return None;
                }
                Err(error) => Err(refusal(error)),
            },
            request if !follows => {
                match self.perform_routed(context, (pending.id, pending.until), request) {
                    Err(error) if error.is(&ApiError::CLUSTER_NOT_LEADER) => {
                        self.routing.retry(context, pending);
                        return None;
                    }
                    begun => begun,
                }
            }
            request => match self.leader_knows_calls(context) {
                Ok(false) => return Some(pending),
                Ok(true) => {
                    // A node that restarts with the same seed has the same inbox.
                    let last = Some(self.routing.serial).filter(|last| *last > 0);
                    let serial = last.unwrap_or(context.now.as_nanos() / 2) + 1;
                    let (from, term, request) =
                        (self.member.raft.me(), self.member.raft.term(), request.clone());
                    self.member
                        .raft
                        .call_leader(context, &Call::Request { from, term, serial, request });
                    self.routing.serial = serial;
                    self.routing.sent.insert(serial, (pending, term));
                    return None;
                }
                Err(error) => Err(error),
            },
        };
        sent.unwrap_or_else(|error| context.out.answer(pending.id, Response::error(error)));
        None
    }

    /// Whether the leader has answered this term's probe. An error means that it does not answer.
    fn leader_knows_calls(&mut self, context: &mut Context<'_>) -> Result<bool, ApiError> {
        let term = self.member.raft.term();
        if let Some((_, probe)) = self.routing.probe.as_mut().filter(|(of, _)| *of == term) {
            match probe.map_or(Ok(true), |read| self.member.raft.is_readable(read)) {
                Ok(answered) => {
                    probe.take_if(|_| answered);
                    return Ok(answered);
                }
                Err(_) => self.routing.probe = None,
            }
        }
        let read = self.member.raft.begin_replica_read(context).map_err(refusal)?;
        self.routing.probe = Some((term, Some(read)));
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_serial_number_is_taken_once_in_any_order() {
        let mut taken = Taken::default();
        let new =
            [1000, 1000, 998, 1001, 998, 999, 1200, 1001, 1073, 1072].map(|it| taken.insert(it));
        assert_eq!(new, [true, false, true, true, false, true, true, false, true, false]);
    }
}
