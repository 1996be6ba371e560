//! Serves direct gets and `STREAM.MSG.GET` from a local replica of the stream.
//!
//! A request selects its messages only when it may read them: while the connection is not
//! congested, and the node's reads are within their budget. A large read also needs room in the
//! clients' output. A batch reads in parts, and queues again after each. So a waiting request holds
//! no messages.
//!
//! A linearizable get first waits for a read index: `STREAM.MSG.GET` always, and a direct get if the
//! stream asks for it. A get that has read a message whose time had passed when the get arrived waits
//! for its removal, and then selects again.

mod batch;
mod request;
mod response;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use self::batch::{Batch, NOT_FOUND, NoBatch};
use self::request::GetRequest;
use super::link::{Link, check_api_level, weight};
use crate::canary::inject_bug;
use crate::command::Message;
use crate::event::ClientMessage;
use crate::groups::Groups;
use crate::groups::group::{Group, StateMachine};
use crate::groups::invariants::check_sum;
use crate::groups::readers::await_commits;
use crate::groups::stream::stream_with_publishes;
use crate::groups::view::View;
use crate::ids::{GroupId, Index, LoadId, Sequence};
use crate::internal::allowances::Share;
use crate::internal::client_link::NotSent;
use crate::internal::outbox::Outbox;
use crate::internal::sorted::SortedMap;
use crate::internal::work::Allowance;
use crate::raft::{ReadIndex, Readers};
use crate::stream::index::{Filters, StreamIndex};
use crate::stream::{Fetched, Reader, Stream, header_field};
use crate::subject::listener::AFTER_PUBLISHES;
use crate::time::Time;
use crate::wire::{ApiError, ResponseType, StreamConfig};

/// No further read starts while the node's gets are reading this many bytes.
const MAX_READING: u64 = 8 << 20;
/// Maximum bytes of one read, unless a single message is larger.
const READ_BYTES: u64 = 1 << 20;
/// The bytes that a read counts in addition to its messages.
const READ_OVERHEAD: u64 = 2048;
/// The bytes that a batch counts for its list of sequences.
const BATCH_OVERHEAD: u64 = 8192;

/// The gets of a node that are not answered yet.
#[derive(Debug, Default)]
pub(super) struct Gets {
    /// Linearizable requests that wait for their read index, in the order in which it will come.
    unconfirmed: SortedMap<GroupId, VecDeque<(ReadIndex, Get)>>,
    /// Linearizable requests that wait for the successor of a leader that has stepped down.
    leaderless: SortedMap<GroupId, Vec<Get>>,
    /// Requests that wait until their stream has applied a record, or for its next step.
    behind: SortedMap<GroupId, VecDeque<(Index, Get)>>,
    /// Requests that wait for their turn to read.
    ready: VecDeque<Get>,
    /// Requests whose next read is large, while the clients' output has no room.
    large: VecDeque<Get>,
    /// The gets whose inboxes are congested, in order.
    paused: VecDeque<Get>,
    paused_bytes: u64,
    /// Requests that wait for the store, each with the bytes that it reads.
    reading: SortedMap<(GroupId, LoadId), (u64, Get)>,
    reading_bytes: u64,
}

#[derive(Debug)]
struct Get {
    group: GroupId,
    reply: Bytes,
    request: GetRequest,
    /// Whether the response is the raw message, and not JSON.
    direct: bool,
    batch: Option<Box<Batch>>,
    /// No message before this one matches `next_by_subj`.
    searched: Sequence,
    /// The time of its arrival on the wall clock.
    arrived: Time,
    /// The message whose removal it waits for, without the payload.
    expiring: Option<Box<Message>>,
    /// The last message in flight at its arrival, if its client may have published that.
    after: Sequence,
    weight: u64,
}

/// The end of a request.
enum End {
    /// The last response was sent, or there is no connection.
    Done,
    /// The status for a direct get.
    Status(String),
    /// The response to `STREAM.MSG.GET`.
    Json(Result<Bytes, ApiError>),
}

impl Get {
    fn failure(&self, status: &str, error: ApiError) -> End {
        if self.direct { End::Status(status.into()) } else { End::Json(Err(error)) }
    }

    fn too_many(&self) -> End {
        self.failure("429 Too Many Requests", ApiError::INSUFFICIENT_RESOURCES)
    }

    fn unavailable(&self) -> End {
        self.failure("503 Stream Replica Not Available", ApiError::CLUSTER_NOT_AVAIL)
    }

    /// Whether it waits for a publish or a removal that its stream has yet to apply.
    fn awaits_stream(&self, stream: &Stream) -> bool {
        let expiring = stream.expiring(self.arrived);
        self.expiring.as_deref().is_some_and(|message| expiring.contains(message))
            || self.after > stream.index().last()
                && stream.leadership().is_some_and(|it| it.has_requests())
    }

    /// The messages to read next; none if the search for them takes another step.
    fn select(
        &mut self,
        index: &StreamIndex,
        allowance: &mut Allowance,
    ) -> Result<Vec<Sequence>, End> {
        let request = &self.request;
        if request.last_by_subj.is_empty() && (request.batch != 0 || !request.multi_last.is_empty())
        {
            let batch = match self.batch.take().filter(|batch| !batch.is_selected_again()) {
                Some(batch) => batch,
                None => match Batch::new(request, index) {
                    Ok(batch) => Box::new(batch),
                    Err(NoBatch::Status(status)) => return Err(End::Status(status.into())),
                    Err(NoBatch::NotYet) => return Ok(Vec::new()),
                },
            };
            let batch = self.batch.insert(batch);
            let Ok(next) = batch.next(index, allowance) else { return Ok(Vec::new()) };
            return match next.is_empty() {
                true => Err(End::Status(batch.end(index))),
                false => Ok(next),
            };
        }
        let Ok(start) = request.start(index) else { return Ok(Vec::new()) };
        let found = if !request.last_by_subj.is_empty() {
            index.last_of(&request.last_by_subj)
        } else if request.next_by_subj.is_empty() {
            Some(start).filter(|sequence| index.contains(*sequence))
        } else {
            let mut from = self.searched.max(start);
            let filters = Filters::new([&request.next_by_subj]);
            let found = index.next_matching(&filters, (&mut from, 1), allowance).pop();
            if found.is_none() && from <= index.last() {
                self.searched = from;
                return Ok(Vec::new());
            }
            found
        };
        let found = found.ok_or_else(|| self.failure(NOT_FOUND, ApiError::NO_MESSAGE_FOUND))?;
        Ok(alloc::vec![found])
    }

    /// Sends the result of a read. Returns `None` if the request must read again: a batch goes on,
    /// or a selected message is removed.
    fn send(&mut self, stream: &Stream, fetched: Fetched, out: &mut Outbox) -> Option<End> {
        let messages = match fetched.messages {
            Ok(messages) => messages,
            Err(_) if !stream.is_current() => return Some(self.unavailable()),
            Err(error) => return Some(self.failure("500 Message Could Not Be Read", error)),
        };
        let expiring = stream.expiring(self.arrived);
        if let Some(message) = messages.iter().find(|it| expiring.contains(it)) {
            self.expiring = Some(Box::new(Message { payload: Bytes::new(), ..message.clone() }));
            return None;
        }
        if !self.direct {
            return Some(End::Json(Ok(response::json(messages.first()?, !self.request.no_hdr))));
        }
        let (index, name) = (stream.index(), &stream.config().name);
        let bare = self.request.no_hdr && self.request.multi_last.is_empty();
        let mut publish = |message: Message, position: &str| {
            let header = (!bare).then(|| response::direct_header(name, &message, position));
            let (subject, reply) = (self.reply.clone(), Bytes::new());
            let (header, payload) = (header.unwrap_or_default(), message.payload);
            match out.respond_to_client(ClientMessage { subject, reply, header, payload }) {
                Ok(()) => None,
                Err(NotSent::Disconnected) => Some(End::Done),
                Err(NotSent::TooLarge) => {
                    out.clients.counters.undeliverable += 1;
                    Some(End::Status("413 Message Exceeds Server max_payload".into()))
                }
            }
        };
        let Some(batch) = &mut self.batch else {
            return publish(messages.into_iter().next()?, "").or(Some(End::Done));
        };
        if !batch.is_complete(&messages, fetched.through) {
            return (!batch.is_selected_again()).then(|| End::Status(NOT_FOUND.into()));
        }
        for message in messages {
            if batch.is_full() {
                break;
            }
            let position = batch.take(index, &message);
            if let Some(end) = publish(message, &position) {
                return Some(end);
            }
        }
        None
    }
}

/// Whether a stream's direct gets are linearizable, so that its mirrors must not serve them.
pub(super) fn is_linearizable(groups: &Groups, link: &Link, stream: &str) -> bool {
    groups
        .assignment(&link.stream_key(stream))
        .is_some_and(|it| it.assignment.config.is_linearizable())
}

fn expects_successor(groups: &Groups, id: GroupId) -> bool {
    groups.group_at(id).is_some_and(|group| group.member.raft.expects_successor)
}

impl Group {
    /// The record that a follower applies before it serves a get that arrives now: the last in its
    /// log, whose publisher the leader may already have acknowledged.
    fn readable_after(&self, groups: &Groups) -> Index {
        let raft = &self.member.raft;
        let expects_commits = raft.leader().is_some()
            || Readers::may_miss_commit(raft, groups.now, &groups.config.timers);
        match self.leading.is_none() && expects_commits {
            true => raft.status().last.index,
            false => Index::ZERO,
        }
    }
}

impl Gets {
    /// Handles a message to `$JS.API.DIRECT.GET.<stream>`, with or without a subject appended.
    pub(super) fn handle_direct_get(
        &mut self,
        groups: &mut Groups,
        link: &mut Link,
        group: GroupId,
        message: ClientMessage,
    ) {
        if message.reply.is_empty() {
            return;
        }
        let request = check_api_level(&message.header)
            .map_err(|_| "412 Required Api Level")
            .and_then(|()| GetRequest::direct(&message, &groups.config.limits));
        match request {
            Ok(request) => self.begin(groups, link, group, message, request, true),
            Err(status) => end_get(groups, link, message.reply, End::Status(status.into())),
        }
    }

    /// Handles `STREAM.MSG.GET` on the stream's leader.
    pub(super) fn handle_message_get(
        &mut self,
        groups: &mut Groups,
        link: &mut Link,
        group: GroupId,
        message: ClientMessage,
    ) {
        match GetRequest::single(&message.payload, &groups.config.limits) {
            Ok(_) if message.reply.is_empty() => {}
            Ok(request) => self.begin(groups, link, group, message, request, false),
            Err(error) => end_get(groups, link, message.reply, End::Json(Err(error))),
        }
    }

    fn begin(
        &mut self,
        groups: &mut Groups,
        link: &mut Link,
        id: GroupId,
        message: ClientMessage,
        request: GetRequest,
        direct: bool,
    ) {
        let admitted = link.admit_to_backlog(&mut groups.out, &message);
        let batched = request.batch != 0 || !request.multi_last.is_empty();
        let lists = if batched { BATCH_OVERHEAD + 32 * request.multi_last.len() as u64 } else { 0 };
        let (weight, reply) = (weight(&message) + lists, message.reply);
        let after = groups.group_at(id).and_then(|group| {
            let stream = stream_with_publishes(group)?;
            header_field(&message.header, AFTER_PUBLISHES)?;
            stream.leadership()?.may_store(&request.last_by_subj).then(|| stream.copied_through())
        });
        let get = Get {
            group: id,
            reply,
            request,
            direct,
            batch: None,
            searched: Sequence::ZERO,
            arrived: groups.wall_time(),
            expiring: None,
            after: after.unwrap_or_default(),
            weight,
        };
        if !admitted {
            let end = get.too_many();
            return end_get(groups, link, get.reply, end);
        }
        link.get_bytes += weight;
        let config = groups.stream(id).map(Stream::config);
        // A mirror serves its origin's gets until it notices that these have become linearizable.
        let origin = config.and_then(|it| it.mirror.as_ref()).map(|origin| &origin.name);
        let named = message.subject.split(|byte| *byte == b'.').nth(4);
        let origin = origin.filter(|origin| direct && named == Some(origin.as_bytes()));
        if origin.is_some_and(|origin| is_linearizable(groups, link, origin)) {
            let end = get.unavailable();
            return finish(groups, link, get, end);
        }
        let linearizable = !direct || config.is_some_and(StreamConfig::is_linearizable);
        inject_bug!(groups.config.limits, GetWithoutReadIndex, linearizable = false);
        await_commits(groups, id);
        let required =
            groups.group_at(id).map(|group| (group.readable_after(groups), group.applied()));
        match required.filter(|(required, applied)| required > applied) {
            _ if linearizable => {
                self.begin_read(groups, link, get);
                self.follow_reads(groups, link, id);
            }
            Some((required, _)) => self.behind.entry(id).or_default().push_back((required, get)),
            None => self.ready.push_back(get),
        }
        self.start_reads(groups, link);
    }

    fn begin_read(&mut self, groups: &mut Groups, link: &mut Link, get: Get) {
        let (id, mut read) = (get.group, None);
        if !View::is_fenced(groups, id) {
            if expects_successor(groups, id) {
                return self.leaderless.entry(id).or_default().push(get);
            }
            groups.with(id, |group, context| {
                read = group.member.raft.begin_replica_read(context).ok()
            });
        }
        let Some(read) = read else {
            let end = get.unavailable();
            return finish(groups, link, get, end);
        };
        self.unconfirmed.entry(id).or_default().push_back((read, get));
    }

    /// Releases the gets whose read index has come. Those whose leader has changed ask the next one.
    fn follow_reads(&mut self, groups: &mut Groups, link: &mut Link, id: GroupId) {
        if !self.leaderless.is_empty() && !expects_successor(groups, id) {
            for get in self.leaderless.remove(&id).unwrap_or_default() {
                self.begin_read(groups, link, get);
            }
        }
        let mut repeated = Vec::new();
        let Some(waiting) = self.unconfirmed.get_mut(&id) else { return };
        while let Some((read, _)) = waiting.front()
            && let readable =
                groups.group_at(id).and_then(|it| it.member.raft.is_readable(*read).ok())
            && let Some((_, get)) = waiting.pop_front_if(|_| readable != Some(false))
        {
            if readable.is_some() {
                self.ready.push_back(get);
            } else {
                repeated.push(get);
            }
        }
        if waiting.is_empty() {
            self.unconfirmed.remove(&id);
        }
        repeated.into_iter().for_each(|get| self.begin_read(groups, link, get));
    }

    /// Continues the gets of a group that had an event, or was closed.
    pub(super) fn advance(&mut self, groups: &mut Groups, link: &mut Link, id: GroupId) {
        if link.get_bytes == 0 {
            return;
        }
        if self.behind.contains_key(&id) || self.unconfirmed.contains_key(&id) {
            await_commits(groups, id);
        }
        self.follow_reads(groups, link, id);
        let is_applying = groups.group_at(id).is_some_and(Group::is_applying);
        if !is_applying && let Some(mut behind) = self.behind.remove(&id) {
            // The log may have been truncated, or the leader lost.
            let waits = |group: &&Group| group.readable_after(groups) > group.applied();
            let applied = groups.group_at(id).filter(waits).map_or(Index::MAX, Group::applied);
            while let Some((_, get)) = behind.pop_front_if(|(required, _)| *required <= applied) {
                self.ready.push_back(get);
            }
            self.behind.extend((!behind.is_empty()).then_some((id, behind)));
        }
        while let Some(stream) = groups.slots.get_mut(id).and_then(Group::stream_mut)
            && let Some(fetched) = stream.take_fetched(|reader| reader == Reader::Get)
            && let Some((bytes, mut get)) = self.reading.remove(&(id, fetched.id))
        {
            self.reading_bytes -= bytes;
            match get.send(stream, fetched, &mut groups.out) {
                Some(end) => finish(groups, link, get, end),
                None => self.ready.push_back(get),
            }
        }
        if groups.group_at(id).is_none() {
            let closed = (id, LoadId::ZERO)..=(id, LoadId::MAX);
            for (_, (bytes, get)) in self.reading.extract_if(closed, |_, _| true) {
                self.reading_bytes -= bytes;
                self.ready.push_back(get);
            }
        }
        self.start_reads(groups, link);
    }

    /// Holds a get whose inbox is congested. Slow readers leave half of the backlog to the other
    /// clients, and a quarter to the batches that have begun.
    fn pause(&mut self, groups: &mut Groups, link: &mut Link, get: Get) {
        let room = link.options.backlog.get() / if get.batch.is_some() { 2 } else { 4 };
        if self.paused_bytes + get.weight > room {
            groups.out.clients.counters.over_backlog += 1;
            let end = get.too_many();
            return finish(groups, link, get, end);
        }
        self.paused_bytes += get.weight;
        self.paused.push_back(get);
    }

    /// Goes on after a congestion.
    pub(super) fn resume(&mut self, groups: &mut Groups, link: &mut Link) {
        self.paused_bytes = 0;
        self.paused.append(&mut self.ready);
        core::mem::swap(&mut self.paused, &mut self.ready);
        self.start_reads(groups, link);
    }

    /// Gives the large reads another turn, except those that still wait for their credit.
    pub(super) fn retry_large(&mut self, out: &Outbox) {
        for get in core::mem::take(&mut self.large) {
            let waits = out.clients.credits.as_ref().is_some_and(|asked| asked.awaits(&get.reply));
            if waits { &mut self.large } else { &mut self.ready }.push_back(get);
        }
    }

    /// Takes the request whose turn it is.
    fn take_next(&mut self, has_room: bool) -> Option<Get> {
        self.large.pop_front_if(|_| has_room).or_else(|| self.ready.pop_front())
    }

    /// Starts the reads that the budget and the connection allow.
    pub(super) fn start_reads(&mut self, groups: &mut Groups, link: &mut Link) {
        let allowed = groups.common.allowed;
        let max_reading = allowed.reads.map_or(MAX_READING, Share::left);
        let max_reading = max_reading.min(groups.out.clients.room.unwrap_or(u64::MAX));
        while !link.congested
            && self.reading_bytes < max_reading.clamp(READ_BYTES, MAX_READING)
            && let Some(mut get) = self.take_next(groups.out.clients.has_room())
        {
            if link.interest.is_congested(&get.reply) {
                self.pause(groups, link, get);
                continue;
            }
            let group = groups
                .slots
                .get(get.group)
                .filter(|group| !crate::groups::recovery::is_withheld(group));
            let awaits = group.and_then(Group::stream).is_some_and(|it| get.awaits_stream(it));
            let has_leader =
                |it: &Group| it.member.raft.leader().is_some() || it.member.raft.expects_successor;
            if group.is_some_and(|it| it.is_applying() || awaits && has_leader(it)) {
                self.behind.entry(get.group).or_default().push_front((Index::ZERO, get));
                continue;
            }
            let selected = match group.map(|group| &group.machine) {
                Some(StateMachine::Stream(stream)) if stream.is_current() && !awaits => {
                    let index = stream.index();
                    let size = |at: &Sequence| index.max_size_of(*at).map_or(0, u64::from);
                    let selected =
                        groups.common.work.search(groups.now, |it| get.select(index, it));
                    selected.map(|sequences| {
                        let first = sequences.first().map_or(0, size);
                        let bytes = sequences.iter().map(size).sum::<u64>().min(READ_BYTES);
                        (sequences, bytes.max(first))
                    })
                }
                _ => Err(get.unavailable()),
            };
            let (sequences, bytes) = match selected {
                Ok((sequences, _)) if sequences.is_empty() => {
                    groups.step_stream_soon(get.group);
                    self.behind.entry(get.group).or_default().push_front((Index::ZERO, get));
                    continue;
                }
                Ok((_, bytes))
                    if allowed.is_large(bytes) && !groups.out.may_send_large(&get.reply, bytes) =>
                {
                    self.large.push_back(get);
                    continue;
                }
                Ok((sequences, bytes)) => (sequences, bytes + READ_OVERHEAD),
                Err(end) => {
                    finish(groups, link, get, end);
                    continue;
                }
            };
            let load = groups
                .fetch(get.group, Reader::Get, &sequences, READ_BYTES)
                .unwrap_or(LoadId::ZERO);
            groups.out.spend_credit(&get.reply);
            get.expiring = None;
            self.reading_bytes += bytes;
            self.reading.insert((get.group, load), (bytes, get));
        }
    }

    pub(super) fn check_invariants(&self, link: &Link) -> Result<(), String> {
        check_sum(
            "bytes that gets read",
            self.reading_bytes,
            self.reading.values().map(|(bytes, _)| *bytes),
        )?;
        let behind = self.behind.values().flatten().map(|(_, get)| get);
        let behind = behind.chain(self.unconfirmed.values().flatten().map(|(_, get)| get));
        let all = behind
            .chain(self.leaderless.values().flatten())
            .chain(&self.ready)
            .chain(&self.large)
            .chain(&self.paused)
            .chain(self.reading.values().map(|(_, get)| get));
        check_sum("bytes of gets", link.get_bytes, all.map(|get| get.weight))
    }
}

fn finish(groups: &mut Groups, link: &mut Link, get: Get, end: End) {
    link.get_bytes -= get.weight;
    end_get(groups, link, get.reply, end);
}

fn end_get(groups: &mut Groups, link: &mut Link, reply: Bytes, end: End) {
    let max = groups.out.clients.max_payload().unwrap_or(u64::MAX);
    let (header, payload) = match end {
        End::Done => return,
        End::Status(status) => (response::status(&status), Bytes::new()),
        // As in nats-server, a returned message does not count as an API request.
        End::Json(Ok(json)) if json.len() as u64 <= max => (Bytes::new(), json),
        End::Json(Ok(json)) => {
            groups.out.clients.counters.undeliverable +=
                u64::from(groups.out.clients.is_connected());
            return link.respond(groups, &reply, ResponseType::MessageGet, json);
        }
        End::Json(Err(error)) => {
            return link.refuse(groups, &reply, ResponseType::MessageGet, error);
        }
    };
    let message = ClientMessage { subject: reply, reply: Bytes::new(), header, payload };
    // A failure is counted, and there is nobody else to tell.
    let _ = groups.out.respond_to_client(message);
}
