//! Passes each event to the groups that it concerns.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::group::{Group, StateMachine};
use super::recovery::{after_read, revive};
use super::step::Effect;
use super::view::View;
use super::{Groups, review_memory};
use crate::event::{Event, Failure, Request, Routed, StateMachineEvent};
use crate::exchange::{PeerMessage, ToCoordinator};
use crate::ids::{GroupId, RequestId};
use crate::internal::response::Response;
use crate::subject::Subject;
use crate::time::Duration;
use crate::wire::ApiError;

/// The number of consecutive times that a handled deadline may recur before it counts as a bug.
const MAX_DEADLINE_REPEATS: u32 = 8;

/// Whether a deleted stream must not confirm a request.
const fn needs_lease(request: &Request) -> bool {
    use Request::{Delete, Linearizable, Publish, Purge, Source};
    matches!(
        request,
        Publish { .. } | Source { .. } | Delete { .. } | Purge { .. } | Linearizable(_)
    )
}

impl Groups {
    /// Handles an event that concerns only groups.
    pub(crate) fn handle(&mut self, event: Event) {
        match event {
            Event::Opened { group, disk } => self.opened(group, disk),
            Event::Connected(peer) => self.peer_connected(peer),
            Event::Disconnected(peer) => self.suspect(peer, Duration::ZERO),
            Event::Announced { peer, binary_snapshots } => {
                for group in self.ids().collect::<Vec<_>>() {
                    self.with_stream(group, |stream, cx| {
                        stream.announced(cx, peer, binary_snapshots)
                    });
                }
            }
            Event::Written { through } => {
                self.flushes.written(self.now, through);
                while let Some(group) = self.out.next_written(through) {
                    self.with(group, |group, cx| group.member.raft.handle_written(cx, through));
                }
            }
            Event::WrittenAhead(id) => {
                self.flushes.written_ahead(id);
                if let Some(group) = self.out.take_write(id) {
                    self.with(group, |group, cx| group.member.raft.handle_written(cx, id));
                }
            }
            Event::StoredAhead(id) => {
                if let Some(group) = self.out.take_store(id) {
                    self.with_stream(group, |stream, _| stream.handle_stored(id));
                }
            }
            Event::WriteFailed { group, failure, .. } => {
                self.write_failed(group, &failure);
                self.with(group, |group, cx| group.handle_failure(cx, &failure));
            }
            Event::StoreFailed { group, failure } => {
                self.write_failed(group, &failure);
                self.with(group, |group, cx| group.handle_store_failure(cx, &failure));
            }
            Event::Stored { through } => {
                while let Some(group) = self.out.next_stored(through) {
                    self.with_stream(group, |stream, _| stream.handle_stored(through));
                }
            }
            Event::StoreSynced { group, through } => {
                self.with_stream(group, |stream, cx| stream.handle_synced(cx, through));
            }
            Event::Loaded { load, records } => {
                self.with_load(load, |group, cx| group.handle_loaded(cx, load, &records));
            }
            Event::Read { load, messages, next } => {
                let load = self.out.original_load(load);
                self.with_read(load, |stream, cx| stream.handle_read(cx, load, &messages, next));
            }
            Event::LoadFailed { load, failure } => {
                let load = self.out.original_load(load);
                self.with_load(load, |group, cx| {
                    after_read(group, |it| it.handle_load_failed(cx, load, &failure))
                });
            }
            Event::MessagesLost { load, lost } => {
                let load = self.out.original_load(load);
                self.with_read(load, |stream, cx| stream.handle_messages_lost(cx, load, lost));
            }
            Event::Applied { group, through } => {
                let says = StateMachineEvent::Processed { through, applied: through };
                self.with(group, |group, cx| group.handle_state_machine_event(cx, says));
            }
            Event::SnapshotTaken { group, index, data } => {
                self.with(group, |group, cx| group.handle_snapshot_taken(cx, index, data));
            }
            Event::Machine { group, says } => {
                self.with(group, |group, cx| group.handle_state_machine_event(cx, says));
            }
            Event::SnapshotLoaded { load, part } => {
                self.with_load(load, |group, cx| {
                    group.member.raft.handle_snapshot_loaded(cx, load, part)
                });
            }
            Event::DiskFull(full) => {
                self.common.occupancy.disk_full = full;
                if full {
                    self.wake_followers();
                }
            }
            Event::LameDuck => super::recovery::prepare_to_stop(self),
            Event::Stopping => self.common.is_stopping = true,
            Event::DiskExhausted(exhausted) => self.common.occupancy.disk_exhausted = exhausted,
            Event::Holds(part, bytes) => {
                self.memory.note_driver(part, bytes);
                review_memory!(self);
            }
            Event::Copies(copies) => super::recovery::Copies::update(self, copies),
            Event::IndexLoaded { load, index, live } => self.with_read(load, |stream, cx| {
                stream.with_restore(cx, |it, turn| it.handle_index(turn, load, &index, live));
            }),
            Event::PageRead { load, page } => {
                self.with_load(load, |group, cx| {
                    after_read(group, |group| {
                        if let Some(stream) = group.stream_mut() {
                            stream.handle_page(cx, load, Ok(&page));
                        }
                    })
                });
            }
            Event::Corrupt { group, damaged } => {
                self.with(group, |group, cx| group.handle_corruption(cx, damaged));
            }
            Event::Summaries { load, summaries, next } => {
                self.with_read(load, |stream, cx| {
                    stream.handle_summaries(cx, load, &summaries, next)
                });
            }
            Event::CompactLog(group) => {
                self.with(group, |group, _| group.compaction_requested = true)
            }
            // The coordinator or the shard handles these itself.
            Event::Received { .. }
            | Event::Request { .. }
            | Event::Submit { .. }
            | Event::DeadlineReached
            | Event::ServersNamed(_)
            | Event::ServerTold { .. }
            | Event::Relay { .. }
            | Event::CancelRelay(_)
            | Event::MetaMembers { .. }
            | Event::ServersRemoved(_)
            | Event::Generations(_)
            | Event::GenerationsStored
            | Event::ConnectionRefused(_)
            | Event::WallClockBehind { .. }
            | Event::Client(_) => {}
        }
    }

    pub(crate) fn set_wall_clock(&mut self, wall: crate::time::WallClock) {
        self.common.wall = wall;
        for group in self.ids().collect::<Vec<_>>() {
            self.with_stream(group, |stream, cx| stream.wall_clock_changed(cx));
        }
    }

    /// Reports a write that has failed for good. An idle group would not find out until its next one.
    fn write_failed(&mut self, id: GroupId, failure: &Failure) {
        let is_on_disk = self.group_at(id).is_some_and(|group| !group.in_memory);
        if is_on_disk && !matches!(failure, Failure::Damaged(_)) {
            self.tell(ToCoordinator::DiskFailed);
        }
    }

    /// The known names of the groups' members.
    pub(crate) fn member_names(&self) -> impl Iterator<Item = String> {
        let members =
            self.peers.iter().filter(|(peer, _)| self.slots.iter().any(|it| it.has(**peer)));
        members.map(|(_, name)| name.clone())
    }

    /// Whether a message is on the subject of a group's info requests.
    pub(crate) fn is_info_request(&self, id: GroupId, subject: &Subject) -> bool {
        self.group_at(id).is_some_and(|group| group.is_info_subject(subject))
    }

    /// Handles another server's info request.
    pub(crate) fn receive_info_request(&mut self, id: GroupId, reply: Option<Subject>) {
        let started = self.started.unwrap_or(self.now);
        self.with_names(id, |group, cx, names| {
            group.handle_info_request(cx, names, started, reply)
        });
    }

    /// Handles any other message on a subject that the group `id` subscribes to.
    pub(crate) fn receive(&mut self, id: GroupId, message: PeerMessage) {
        let PeerMessage { from, ref subject, mut reply, ref payload } = message;

        self.run_step(id, &mut |group, cx, _| {
            let before =
                group.member.raft.idle_with(cx, from, subject).filter(|_| group.meta().is_none());
            let Some(before) = before else {
                // A member that lags keeps its records for long. Each is a slice of a driver's buffer,
                // and would keep all of that from being freed.
                let is_kept = cx.common.allowed.has_budget()
                    && group.leading.is_none()
                    && !group.is_settled();
                let copy = is_kept.then(|| Bytes::copy_from_slice(payload));
                let payload = copy.as_ref().unwrap_or(payload);
                return group.handle_message(cx, from, subject, reply.take(), payload);
            };
            group.member.raft.handle_message(cx, from, subject, reply.take(), payload);
            match group.member.raft.idle_with(cx, from, subject) == Some(before) {
                true => Effect::Contact,
                false => Effect::Any,
            }
        });
    }

    /// Passes a request to one of these groups.
    pub(crate) fn request(&mut self, id: RequestId, group: GroupId, request: Request) {
        if self.group_at(group).is_none() {
            return self.out.answer(id, Response::error(ApiError::STREAM_NOT_FOUND));
        }
        if View::is_fenced(self, group)
            && needs_lease(&request)
            && self.group_at(group).is_some_and(|it| it.member.raft.leads())
        {
            return self.out.answer(id, Response::error(ApiError::CLUSTER_NOT_AVAIL));
        }
        if let Request::Linearizable(query) = request {
            let max = self.common.options.linearizable_reads;
            return self.with(group, |group, cx| group.begin_query(cx, (id, query), max));
        }
        let only_proposes = match &request {
            Request::Publish { header, .. } => header.is_empty(),
            Request::Propose { .. }
            | Request::ProposeBatch { .. }
            | Request::Routed(Routed::Propose { .. }) => true,
            _ => false,
        };
        let mut request = Some(request);
        self.run_step(group, &mut |group, cx, names| {
            // The flush may wait for a disk that hangs, so a new timeout must be set now.
            let timeout = |group: &Group| match &group.machine {
                StateMachine::Plain(plain) => plain.timeout(),
                _ => None,
            };
            let (before, was_due) = (group.member.raft.queued_bytes(), timeout(group));
            if let Some(request) = request.take() {
                group.request(cx, names, id, request);
            }
            match only_proposes
                && group.member.raft.queued_bytes() > before
                && timeout(group) == was_due
            {
                true => Effect::Queued,
                false => Effect::Any,
            }
        });
    }

    /// Handles the expired deadlines of all groups.
    pub(crate) fn deadline_reached(&mut self) {
        if let Some(long_logs) = self.tidying.run(self.now, &mut self.slots, &mut self.out) {
            self.journal.release_memory();
            for id in long_logs {
                self.with(id, |group, _| group.compaction_requested = true);
            }
        }
        self.common.work.free(self.now);
        let mut repeats = 0;
        while let Some((time, group, wake)) = self.timers.first()
            && time <= self.now
        {
            self.with_names(group, |group, cx, names| {
                if group.may_sleep() {
                    group.member.raft.sleep_if_idle(cx);
                }
                group.handle_deadline(cx);
                group.answer_due(cx, names);
            });
            revive(self, group);
            // A deadline that never moves is a bug, and would loop forever. It may recur a few
            // times, because several timers of one group can expire at the same time.
            repeats =
                if self.timers.first() == Some((time, group, wake)) { repeats + 1 } else { 0 };
            assert!(
                repeats < MAX_DEADLINE_REPEATS,
                "the {wake:?} deadline of group {group} is still {time} after it was handled"
            );
        }
    }
}
