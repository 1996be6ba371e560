//! Connects a stream to its Raft group.

use alloc::format;
use alloc::vec::Vec;

use super::group::{Group, StateMachine};
use super::step::Effect;
use super::view::View;
use super::{Groups, refusal};
use crate::command::Report;
use crate::event::{Damaged, Request};
use crate::ids::{GroupId, RequestId};
use crate::internal::context::Context;
use crate::internal::response::Response;
use crate::internal::work::Scheduler;
use crate::raft::Raft;
use crate::stream::{Notice, Proposal, Stream};
use crate::time::Time;
use crate::wire::{ApiError, EntryKind, StreamAssignment};

/// The replacement of a snapshot and a log that describe messages which were since repaired or given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Renewal {
    Done,
    Due,
    /// It is due once the log says that messages were given up.
    AfterLoss,
    Writing,
}

impl Group {
    /// The state machine, if this is a stream's group.
    pub(crate) fn stream(&self) -> Option<&Stream> {
        match &self.machine {
            StateMachine::Stream(stream) => Some(stream),
            _ => None,
        }
    }

    pub(crate) fn stream_mut(&mut self) -> Option<&mut Stream> {
        match &mut self.machine {
            StateMachine::Stream(stream) => Some(stream),
            _ => None,
        }
    }

    /// Whether this is a stream that is in the middle of a record.
    pub(crate) fn is_applying(&self) -> bool {
        self.stream().is_some_and(Stream::is_applying)
    }

    /// Handles the requests that only a stream supports.
    pub(super) fn handle_stream_request(
        &mut self,
        context: &mut Context<'_>,
        id: RequestId,
        request: Request,
    ) {
        let is_read = matches!(request, Request::Read { .. } | Request::ReadLast { .. });
        if is_read && super::recovery::is_withheld(self) {
            let why = if self.is_outside() {
                "this server is not a member of the stream: it was removed, or is not added yet"
            } else {
                "this replica may be of another history than the stream's"
            };
            let error = ApiError::STREAM_GENERAL.with(&[("err", &why)]);
            return context.out.answer(id, Response::error(error));
        }
        if self.succession.is_some()
            && !is_read
            && request != Request::Snapshot
            && !context.out.clients.owns(id)
        {
            // The driver's client asks the successor. NATS clients are held before they come here.
            return context.out.answer(id, Response::error(ApiError::CLUSTER_NOT_LEADER));
        }
        let StateMachine::Stream(stream) = &mut self.machine else { return };
        match request {
            Request::Publish { subject, header, payload } => {
                if header.is_empty()
                    && let Some(mut publisher) = stream.publisher()
                    && publisher.propose_plain(
                        context,
                        &mut self.member.raft,
                        id,
                        (&subject, &payload),
                    )
                {
                    return;
                }
                let proposal = stream.publish(context, id, (subject, header, payload));
                propose(stream, &mut self.member.raft, context, proposal);
            }
            Request::Source { subject, header, payload } => {
                let proposal = stream.publish_sourced(context, id, (subject, header, payload));
                propose(stream, &mut self.member.raft, context, proposal);
            }
            Request::Delete { sequence, no_erase } => {
                let proposal = stream.delete(context, id, (sequence, no_erase));
                propose(stream, &mut self.member.raft, context, proposal);
            }
            Request::Purge { filter, before, keep } => {
                let proposal = stream.purge(context, id, &filter, before, keep);
                propose(stream, &mut self.member.raft, context, proposal);
            }
            Request::Read { first, max_messages, bytes } => {
                stream.read(context, id, first, (max_messages, bytes));
            }
            Request::ReadLast { filter } => {
                stream.read_last(context, id, &filter);
            }
            Request::Snapshot => {
                stream.snapshot(context);
                self.snapshot_requests.push(id);
            }
            _ => context.out.answer(id, Response::error(ApiError::BAD_REQUEST)),
        }
    }

    /// The bytes of the group's messages, in memory and in files.
    pub(crate) fn stored_by_type(&self) -> [u64; 2] {
        let StateMachine::Stream(stream) = &self.machine else { return [0; 2] };
        match stream.config().storage {
            crate::wire::StorageType::Memory => [stream.stored_bytes(), 0],
            crate::wire::StorageType::File => [0, stream.stored_bytes()],
        }
    }

    /// Makes the log the source of the stream's configuration, for a stream that its members
    /// created.
    pub(super) fn configure_from_log(&mut self) {
        if let StateMachine::Stream(stream) = &mut self.machine {
            stream.reconfigure(stream.config().clone(), 0);
        }
    }

    /// Applies the configuration and the target members of the stream's assignment.
    pub(super) fn follow_assignment(&mut self, assigned: &StreamAssignment) {
        if let StateMachine::Stream(stream) = &mut self.machine {
            stream.reconfigure(assigned.config.for_replicas(), assigned.group.updates);
        }
        let members = assigned.group.staying(assigned.config.num_replicas);
        self.want_members(members, &assigned.group);
    }

    /// Delays replacing the log with a snapshot until the stream's messages from that log are
    /// durable. If the log has unread records, the snapshot's own messages must be.
    pub(super) fn sync_store_before_install(&mut self, context: &mut Context<'_>) {
        let (StateMachine::Stream(stream), raft) = (&mut self.machine, &mut self.member.raft)
        else {
            return;
        };
        if let Some(through) = raft.awaits_store().filter(|it| stream.keeps(context, *it)) {
            raft.store_keeps(context, through);
        }
        if raft.received().is_some_and(|(index, _)| stream.keeps(context, index)) {
            raft.let_log_go(context);
        }
    }

    /// Passes the stream's proposals and notices to Raft. Returns whether there was a notice.
    pub(super) fn take_notices(&mut self, context: &mut Context<'_>) -> bool {
        let StateMachine::Stream(stream) = &mut self.machine else { return false };
        while let Some(proposal) = stream.next_proposal(context) {
            propose(stream, &mut self.member.raft, context, Some(proposal));
        }
        stream.exchange_pages(context);
        let mut any = false;
        while let Some(notice) = stream.poll() {
            any = true;
            match notice {
                Notice::Ready | Notice::CaughtUp | Notice::Renewing => {
                    if notice == Notice::Renewing && self.renewal != Renewal::AfterLoss {
                        self.renewal = Renewal::Due;
                    }
                    self.member.raft.set_may_lead(stream.is_current());
                }
                Notice::Snapshot { index, data, .. } => {
                    // Forced, because running catchups were considered when the snapshot was begun.
                    if let Err(why) = self.member.raft.take_snapshot(context, index, data, true) {
                        context.out.report(self.id, Report::SnapshotRefused(why));
                    }
                }
                Notice::Committed(position) => self.member.raft.learn_committed(position),
                #[cfg(feature = "canaries")]
                Notice::LogGivenUp => self.member.raft.delete_log(context),
                Notice::StepDown(why) => {
                    if self.member.raft.step_down(context, None).is_ok() {
                        let why = format!("gave up leadership: {why}");
                        context.out.report(self.id, Report::Catchup(why));
                    }
                }
                Notice::StoreDamaged(damage) => {
                    self.member.raft.note_damage(context, Damaged::Store(damage));
                }
                Notice::GaveUp => {
                    self.renewal = Renewal::AfterLoss;
                    self.member.gave_up_messages(context);
                }
                Notice::Stopped(why) => self.member.raft.stop(context, why),
            }
        }
        any
    }

    /// Whether a new member would get messages that were given up from the old log, or keep its own copies.
    pub(super) fn hides_log(&self) -> bool {
        let raft = &self.member.raft;
        let awaits_snapshot = match self.renewal {
            Renewal::Writing => true,
            Renewal::AfterLoss => raft.leader().is_some(),
            Renewal::Due | Renewal::Done => false,
        };
        awaits_snapshot && raft.others().is_empty()
    }

    /// Starts a snapshot to replace one that describes messages which were since repaired.
    pub(super) fn replace_snapshot(&mut self, context: &mut Context<'_>) {
        let StateMachine::Stream(stream) = &mut self.machine else { return };
        if self.renewal == Renewal::AfterLoss
            && self.member.raft.has_applied_loss()
            && !stream.snapshotting()
            && !self.member.raft.snapshotting()
        {
            self.renewal = Renewal::Due;
        }
        self.renewal = match self.renewal {
            Renewal::Due
                if self.member.raft.may_snapshot(true).is_ok() && stream.snapshot(context) =>
            {
                Renewal::Writing
            }
            Renewal::Writing if !stream.snapshotting() && !self.member.raft.snapshotting() => {
                Renewal::Done
            }
            unchanged => unchanged,
        };
    }
}

impl Groups {
    /// Calls `Publisher::propose_plain` for a message of a fast batch, if the stream's last proposal
    /// is that of the request `after`. A new configuration is a proposal too, so the stream still
    /// allows batches then. Returns whether the message was proposed.
    pub(crate) fn propose_next_in_batch(
        &mut self,
        id: GroupId,
        (after, request): (RequestId, RequestId),
        message: (&[u8], &[u8]),
    ) -> bool {
        if View::is_fenced(self, id) {
            return false;
        }
        let mut is_proposed = false;
        self.run_step(id, &mut |group, context, _| {
            if let StateMachine::Stream(stream) = &mut group.machine
                && let Some(mut publisher) = stream.publisher()
            {
                is_proposed = publisher.leadership().has_proposed(after)
                    && publisher.propose_plain(context, &mut group.member.raft, request, message);
            }
            Effect::Queued
        });
        is_proposed
    }

    /// Issues the reads of the pages that readers have found missing. Returns whether one has.
    pub(crate) fn read_pages(&mut self) -> bool {
        let Self { common, slots, out, .. } = self;
        let has_fault = common.work.meter.has_fault();
        if has_fault {
            common.work.meter.clear_fault();
            common.paging.retain(|id| {
                slots.get_mut(*id).and_then(Group::stream_mut).is_some_and(|it| it.read_pages(out))
            });
        }
        has_fault
    }

    /// The time of the next step of a search in any stream.
    pub(crate) fn resume_at(&self) -> Time {
        let streams = self.common.paging.iter().filter_map(|id| self.stream(*id));
        streams
            .fold(Scheduler::after_step(self.now), |at, it| at.max(it.index().resume_at(self.now)))
    }

    /// Has a stream's group take a step after a pause, in which its readers continue their searches.
    pub(crate) fn step_stream_soon(&mut self, id: GroupId) {
        let now = self.now;
        if self.stream_mut(id).is_some_and(|stream| stream.continue_searches(now)) {
            self.with(id, |_, _| {});
        }
    }
}

/// A group's stream, if this is its only replica and has clients' messages in flight. A request then
/// waits for those, because on a single nats-server it would see them.
pub(crate) fn stream_with_publishes(group: &Group) -> Option<&Stream> {
    let stream = group.stream().filter(|_| group.member.raft.others().is_empty())?;
    stream.leadership().is_some_and(|it| it.has_requests()).then_some(stream)
}

/// Passes a stream's proposal to Raft.
fn propose(
    stream: &mut Stream,
    raft: &mut Raft,
    context: &mut Context<'_>,
    proposal: Option<Proposal>,
) {
    let Some(proposal) = proposal else { return };
    // A batch is proposed completely or not at all.
    let mut taken = raft.check_room(context, proposal.bytes());
    for entry in 0..proposal.entries() {
        let length = proposal.encoded_len(entry);
        let encode = |buffer: &mut Vec<u8>| proposal.encode(entry, buffer);
        let kind = (EntryKind::Normal, entry > 0);
        taken = taken.and_then(|()| raft.propose_into_room(context, kind, length, encode));
    }
    match taken {
        Ok(()) => stream.proposed(proposal),
        Err(error) => stream.not_proposed(context, &proposal, refusal(error)),
    }
}
