//! Receives a backup on the leader of its marked stream: creates the consumers with their states,
//! proposes the messages, and has the mark removed once all of that is committed.
//!
//! Retention removes nothing from a marked stream, so the consumers may come before or after the messages.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::ControlFlow;

use bytes::Bytes;
use serde_json::json;

use super::consumers::{Backoff, MAX_IN_FLIGHT, Survey, encode};
use super::exchange::send_for_transfer;
use super::meta::{is_restore, restore_id};
use super::removals::{Progress, Removals};
use super::{CLIENT_TIMEOUT, MAX_TRANSFERS, STALL_TIMEOUT, TICK, Transfers, advise, chunk_subject};
use crate::command::Message;
use crate::consumer::Consumer;
use crate::event::ClientMessage;
use crate::groups::Groups;
use crate::groups::group::StateMachine;
use crate::ids::{ByteCount, GroupId, Index, Sequence, Term};
use crate::internal::sorted::SortedMap;
use crate::jetstream::link::{Asset, Link, NEEDS_LEAF};
use crate::stream::{NotCopied, Stream, header_field};
use crate::subject::matches;
use crate::time::{Duration, Time};
use crate::wire::control::Transfer;
use crate::wire::go_json::{self, Framing};
use crate::wire::{
    ApiError, BackupEntry, BackupReader, ConsumerConfig, ConsumerState, GoTime, KnownId,
    MessageIds, ResponseType, StorageType, StreamInfoResponse, StreamInfoState,
};

/// Bytes of unread input above which chunks are not acknowledged.
const INPUT_WINDOW: usize = 4 << 20;
/// Maximum bytes of unread input, and maximum chunks, from a client that does not wait for that.
const MAX_INPUT: usize = 32 << 20;
const MAX_UNANSWERED: usize = 4096;
/// Maximum bytes of messages, or of consumer states, that are read and not yet committed.
const MAX_UNCOMMITTED: u64 = 4 << 20;
/// The bytes that a message counts for besides its contents.
const OVERHEAD: u64 = 128;
/// The interval at which the restore renews its lease.
const RENEWAL: Duration = Duration::from_millis(500);
/// The time for which a response waits for the removal of a failed stream, or for a complete one
/// and its consumers to serve clients.
const SETTLE_WAIT: Duration = Duration::from_secs(3);

/// A restore that this node receives.
#[derive(Debug)]
pub(super) struct Restore {
    id: String,
    pub(super) stream: String,
    group: GroupId,
    term: Option<Term>,
    phase: Phase,
    reader: BackupReader,
    /// The last chunk's header, in which the node's own listener states the user's rules for publishes.
    rules: Bytes,
    /// Whether the reader needs more input.
    starved: bool,
    /// The reply subjects of the chunks that are not acknowledged.
    unanswered: VecDeque<Bytes>,
    /// The reply subject of the empty chunk that ends the input.
    closing: Option<Bytes>,
    /// The consumers whose states are not committed.
    consumers: SortedMap<String, NewConsumer>,
    /// The entries that are read and not proposed.
    ready: VecDeque<Ready>,
    /// The ids of removed messages, which wait until the messages before them are read.
    ids: VecDeque<KnownId>,
    /// The sequence and weight of each message that is read and not committed.
    uncommitted: VecDeque<(Sequence, u64)>,
    weight: u64,
    /// Nothing is read until these are committed, so that they make room under the stream's limits.
    removals: Removals,
    /// The number of messages that the stream must have in the end, if the backup states it.
    total: Option<u64>,
    /// The last sequence of the restored stream, as far as it is known.
    last: Sequence,
    /// After the group has rejected a proposal, the time of the next attempt.
    propose_at: Time,
    renew_at: Time,
    /// Spaces the requests that end the restore.
    ending: Backoff,
    started: Time,
    /// The time of the last progress.
    active: Time,
    /// The time since which the client may send its next chunk.
    heard: Time,
    bytes: u64,
}

#[derive(Debug)]
enum Phase {
    Loading,
    /// Everything is committed, and the mark is being removed.
    Finishing,
    /// The stream is complete, and its consumers are starting.
    Starting(Survey),
    /// The stream is being removed.
    Failed(ApiError),
}

#[derive(Debug)]
enum Ready {
    Message(Message),
    /// The id of a message that the backup does not have.
    Id(KnownId),
    /// A line of the schedules' state.
    Schedules(String),
    /// The gap after the last message.
    End,
}

#[derive(Debug)]
struct NewConsumer {
    config: Bytes,
    state: Bytes,
    is_assigned: bool,
    backoff: Backoff,
}

fn failure(why: impl ToString) -> ApiError {
    ApiError::STREAM_RESTORE.with(&[("err", &why.to_string())])
}

impl Restore {
    /// Takes a chunk from the client.
    pub(super) fn received(&mut self, now: Time, message: ClientMessage) {
        let ClientMessage { reply, header, payload: chunk, .. } = message;
        let is_full = self.reader.buffered() > MAX_INPUT || self.unanswered.len() >= MAX_UNANSWERED;
        if self.closing.is_some() {
            return;
        } else if reply.is_empty() {
            return self.fail(now, "each chunk needs a reply subject");
        } else if is_full {
            return self.fail(now, "the client does not wait for the responses to its chunks");
        } else if chunk.is_empty() {
            self.closing = Some(reply);
        } else {
            self.unanswered.push_back(reply);
        }
        if matches!(self.phase, Phase::Loading) {
            if !chunk.is_empty() {
                self.rules = header;
            }
            self.reader.push(&chunk);
            (self.bytes, self.active, self.starved) = (self.bytes + chunk.len() as u64, now, false);
        }
    }

    /// Records that a consumer's state is committed.
    pub(super) fn installed(&mut self, now: Time, consumer: &str) {
        if let Some(consumer) = self.consumers.remove(consumer) {
            (self.weight, self.active) = (self.weight - consumer.state.len() as u64, now);
        }
    }

    /// Records that a consumer serves clients.
    pub(super) fn serves(&mut self, consumer: &str) {
        if let Phase::Starting(survey) = &mut self.phase {
            survey.answered(consumer);
        }
    }

    pub(super) fn fail(&mut self, now: Time, why: &str) {
        if matches!(self.phase, Phase::Loading) {
            self.enter(now, Phase::Failed(failure(why)));
        }
    }

    fn enter(&mut self, now: Time, phase: Phase) {
        (self.phase, self.active, self.ending) = (phase, now, Backoff::default());
    }

    pub(super) fn advance(&mut self, groups: &mut Groups, link: &mut Link) -> ControlFlow<()> {
        let now = groups.now;
        if matches!(self.phase, Phase::Loading) {
            match self.load(groups, link) {
                Ok(false) => {}
                Ok(true) => self.enter(now, Phase::Finishing),
                Err(error) => self.enter(now, Phase::Failed(error)),
            }
        }
        let is_marked = is_restore(groups, &link.stream_key(&self.stream), &self.id);
        if matches!(self.phase, Phase::Finishing) {
            if groups.group_at(self.group).is_none() {
                self.enter(now, Phase::Failed(failure("the stream was deleted")));
            } else if !is_marked {
                self.enter(now, Phase::Starting(Survey::of(groups, link, &self.stream)));
            } else if now.since(self.active) >= STALL_TIMEOUT {
                let why = "the meta group does not respond; the stream will be complete or absent";
                self.enter(now, Phase::Failed(failure(why)));
            }
        }
        let (topic, waited) = ((&self.id[..], &self.stream[..]), now.since(self.active));
        match &mut self.phase {
            Phase::Loading | Phase::Finishing => {
                if self.renew_at <= now {
                    self.renew_at = now + RENEWAL;
                    send_for_transfer(groups, topic, Transfer::Renew);
                }
                if matches!(self.phase, Phase::Finishing) && self.ending.is_due(now) {
                    send_for_transfer(groups, topic, Transfer::Finish);
                }
                ControlFlow::Continue(())
            }
            Phase::Starting(survey) => {
                let is_starting = survey.ask(groups, link, topic).is_some();
                let configures = |stream: &Stream| stream.logged_config() != Some(stream.config());
                let configures = self.led_stream(groups).is_some_and(configures);
                if (is_starting || configures) && waited < SETTLE_WAIT {
                    return ControlFlow::Continue(());
                }
                let info = link.stream_info_for_clients(groups, self.group);
                let response = |info| StreamInfoResponse::info(ResponseType::StreamCreate, info);
                self.end(groups, link, info.map(|info| response(info).to_bytes()))
            }
            Phase::Failed(error) => {
                if is_marked && self.ending.is_due(now) {
                    send_for_transfer(groups, topic, Transfer::Cancel);
                }
                // The error is the response to the client's next chunk.
                let can_tell = self.closing.is_some() || !self.unanswered.is_empty();
                let patience = if can_tell { SETTLE_WAIT } else { CLIENT_TIMEOUT };
                if (is_marked || !can_tell) && waited < patience {
                    return ControlFlow::Continue(());
                }
                let error = error.clone();
                self.end(groups, link, Err(error))
            }
        }
    }

    /// Sends the final response.
    fn end(
        &mut self,
        groups: &mut Groups,
        link: &mut Link,
        result: Result<Bytes, ApiError>,
    ) -> ControlFlow<()> {
        if result.is_ok() {
            let asset = Asset { stream: self.stream.clone(), consumer: None };
            link.advise_of_action(groups, &asset, "CREATED", "create");
        }
        let [start, end] =
            [self.started, groups.now].map(|at| GoTime::from_time(groups.common.wall.at(at)));
        let fields =
            json!({ "stream": self.stream, "start": start, "end": end, "bytes": self.bytes });
        advise(groups, link, &self.stream, "restore_complete", fields);
        for reply in self.unanswered.iter().chain(&self.closing) {
            match result.clone() {
                Ok(json) => link.respond(groups, reply, ResponseType::StreamCreate, json),
                Err(error) => link.refuse(groups, reply, ResponseType::StreamCreate, error),
            }
        }
        ControlFlow::Break(())
    }

    /// The stream, while this node leads it in the term in which the restore began.
    fn led_stream<'a>(&self, groups: &'a Groups) -> Option<&'a Stream> {
        let group = groups.group_at(self.group).filter(|group| group.leading.is_some());
        group.filter(|group| group.leading == self.term)?.stream()
    }

    /// Reads and proposes what it can. Returns whether the whole backup is committed.
    fn load(&mut self, groups: &mut Groups, link: &Link) -> Result<bool, ApiError> {
        let Some(stored) = self.led_stream(groups).map(|stream| stream.index().last()) else {
            return Err(failure(match groups.group_at(self.group) {
                Some(_) => "the stream's leader changed",
                None => "the stream was deleted",
            }));
        };
        while let Some((_, weight)) = self.uncommitted.pop_front_if(|(at, _)| *at <= stored) {
            (self.weight, self.active) = (self.weight - weight, groups.now);
        }
        if !self.removals.is_empty() && self.uncommitted.is_empty() {
            let due = self.due_removals(groups);
            if !due.is_empty() {
                groups.with_stream(self.group, |stream, _| stream.release(&due));
            }
        }
        let mut limits = Cow::Borrowed(&groups.config.limits);
        if groups.out.clients.is_importing {
            // The stream may have taken its messages under a higher `max_payload`.
            let ceilings = limits.message_ceilings().map(|(_, ceiling)| ceiling);
            limits.to_mut().message = ceilings.into_iter().fold(ByteCount::MAX, Ord::min);
        }
        while !self.starved
            && self.removals.is_empty()
            && self.weight + self.ready.len() as u64 * OVERHEAD < MAX_UNCOMMITTED
            && self.consumers.len() < MAX_IN_FLIGHT
            && !matches!(self.ready.back(), Some(Ready::Schedules(_)))
        {
            match self.reader.next_entry(&limits).map_err(failure)? {
                Some(entry) => self.take(groups, link, entry, stored)?,
                None => self.starved = true,
            }
        }
        if self.starved || self.reader.buffered() < INPUT_WINDOW {
            for subject in self.unanswered.drain(..) {
                self.heard = groups.now;
                let _ =
                    groups.out.publish_to_clients(ClientMessage { subject, ..Default::default() });
            }
        }
        self.place_consumers(groups, link);
        if self.consumers.is_empty() && !self.ready.is_empty() && self.propose_at <= groups.now {
            self.propose(groups)?;
        }
        if self.closing.is_none() {
            if self.unanswered.is_empty() && groups.now.since(self.heard) >= CLIENT_TIMEOUT {
                return Err(failure("the client sent no chunk for five seconds"));
            }
        } else if self.starved {
            self.reader.finish().map_err(failure)?;
            if self.weight == 0 && self.ready.is_empty() && stored >= self.last {
                return self.check_total(groups).map(|()| true);
            }
        }
        match (groups.now.since(self.active), self.consumers.keys().next()) {
            (idle, _) if idle < STALL_TIMEOUT => Ok(false),
            (_, Some(name)) => Err(failure(format!("consumer {name:?} has no leader"))),
            (_, None) => Err(failure("the stream commits no messages")),
        }
    }

    fn take(
        &mut self,
        groups: &Groups,
        link: &Link,
        entry: BackupEntry,
        stored: Sequence,
    ) -> Result<(), ApiError> {
        match entry {
            BackupEntry::State(state) => {
                let StreamInfoState { bytes, last_seq, .. } = *state;
                self.last = Sequence::new(last_seq);
                return self.check_space(groups, bytes);
            }
            BackupEntry::Consumer(config, state) => {
                return self.add_consumer(groups, link, config, &state);
            }
            BackupEntry::Message { sequence, .. } if sequence <= stored => {
                return Err(failure(format!("message {sequence} is below the stream's first_seq")));
            }
            BackupEntry::Message { sequence, timestamp, parts } => {
                let weight = OVERHEAD + parts.iter().map(|part| part.len() as u64).sum::<u64>();
                self.uncommitted.push_back((sequence, weight));
                (self.weight, self.last) = (self.weight + weight, self.last.max(sequence));
                let (time, [subject, header, payload]) =
                    (Time::from_nanos(u64::try_from(timestamp).unwrap_or(0)), parts);
                self.release_ids(sequence);
                let message = Message { sequence, time, subject, header, payload };
                self.ready.push_back(Ready::Message(message));
            }
            BackupEntry::MessageIds(encoded) => {
                self.release_ids(Sequence::MAX);
                let ids = MessageIds::decode(&encoded).into_iter().flatten();
                self.ids.extend(ids.filter(|id| id.sequence <= self.last));
            }
            BackupEntry::Schedules(line) => self.ready.push_back(Ready::Schedules(line)),
            BackupEntry::Removed(sequences) => self.removals = Removals::new(sequences),
            BackupEntry::Total { messages, last } => {
                (self.total, self.last) = (Some(messages), self.last.max(last));
            }
            BackupEntry::End => {
                self.release_ids(Sequence::MAX);
                self.ready.push_back(Ready::End);
            }
        }
        Ok(())
    }

    /// Queues the waiting ids before a sequence.
    fn release_ids(&mut self, before: Sequence) {
        while let Some(id) = self.ids.pop_front_if(|id| id.sequence < before) {
            self.ready.push_back(Ready::Id(id));
        }
    }

    fn due_removals(&mut self, groups: &Groups) -> Vec<Sequence> {
        let Some(stream) = self.led_stream(groups) else { return Vec::new() };
        let Progress { has_advanced, due } = self.removals.advance(stream, groups.now);
        if has_advanced {
            self.active = groups.now;
        }
        due
    }

    /// Checks that no message had to make room for one that was removed later.
    fn check_total(&self, groups: &Groups) -> Result<(), ApiError> {
        let kept = self.led_stream(groups).map(|stream| stream.index().messages());
        match self.total.zip(kept) {
            Some((total, kept)) if kept < total => Err(failure(format!(
                "the stream's limits keep only {kept} of the {total} messages: restore it with higher ones"
            ))),
            _ => Ok(()),
        }
    }

    /// Checks that this node can store `needed` more bytes.
    fn check_space(&self, groups: &Groups, needed: u64) -> Result<(), ApiError> {
        let (Some(group), Some(stream)) = (groups.group_at(self.group), self.led_stream(groups))
        else {
            return Ok(());
        };
        let (own, limits) = (stream.stored_bytes(), &groups.config.limits);
        let stored = groups.usage.stored_for(
            group.account,
            stream.config(),
            own,
            limits.account_bytes.get(),
        );
        let in_memory = stream.config().storage == StorageType::Memory;
        if stored.account.saturating_add(needed) > limits.account_bytes.get() {
            Err(ApiError::ACCOUNT_RESOURCES_EXCEEDED)
        } else if stored.node.saturating_add(needed) <= limits.stored_bytes.get()
            && (in_memory || !groups.common.occupancy.disk_full)
        {
            Ok(())
        } else if in_memory {
            Err(ApiError::MEMORY_RESOURCES_EXCEEDED)
        } else {
            Err(ApiError::STORAGE_RESOURCES_EXCEEDED)
        }
    }

    fn may_publish(&self, subject: &str) -> bool {
        let covers = |name| {
            let mut filters = header_field(&self.rules, name)?.split(|byte| *byte == b' ');
            Some(filters.any(|filter| matches(filter, subject.as_bytes())))
        };
        covers("Jetwake-Allow") != Some(false) && covers("Jetwake-Deny") != Some(true)
    }

    fn add_consumer(
        &mut self,
        groups: &Groups,
        link: &Link,
        config: Box<ConsumerConfig>,
        state: &ConsumerState,
    ) -> Result<(), ApiError> {
        let (name, state) = (config.name.clone(), encode(state));
        let refused =
            |why: &dyn ToString| failure(format!("consumer {name:?}: {}", why.to_string()));
        let stream = groups.assignment(&link.stream_key(&self.stream));
        if !link.options.leaf {
            return Err(refused(&NEEDS_LEAF));
        } else if self.consumers.contains_key(&name)
            || stream.is_some_and(|stream| stream.consumer(&name).is_some())
        {
            return Err(refused(&"the backup has it twice"));
        } else if let Some(subject) =
            config.requested_dead_letter_subject().filter(|it| !self.may_publish(it))
        {
            return Err(refused(&format!("Permissions Violation for Publish to {subject:?}")));
        }
        let json = go_json::to_bytes(Framing::Bare, &config);
        if json.len() as u64 > groups.config.limits.json.get() / 2 {
            return Err(refused(&"the configuration exceeds half of limits.json"));
        }
        Consumer::new(*config).install(Index::ZERO, &state).map_err(|error| refused(&error))?;
        self.weight += state.len() as u64;
        let new =
            NewConsumer { config: json, state, is_assigned: false, backoff: Backoff::default() };
        self.consumers.insert(name, new);
        Ok(())
    }

    /// Sends the requests that are due for the consumers.
    fn place_consumers(&mut self, groups: &mut Groups, link: &Link) {
        for (name, consumer) in &mut self.consumers {
            let stream = groups.assignment(&link.stream_key(&self.stream));
            if !consumer.is_assigned && stream.is_some_and(|stream| stream.consumer(name).is_some())
            {
                (consumer.is_assigned, consumer.backoff) = (true, Backoff::default());
            }
            if consumer.backoff.is_due(groups.now) {
                let request = match consumer.is_assigned {
                    true => {
                        Transfer::Install { consumer: name.clone(), state: consumer.state.clone() }
                    }
                    false => Transfer::Create(consumer.config.clone()),
                };
                send_for_transfer(groups, (&self.id, &self.stream), request);
            }
        }
    }

    /// Proposes the entries that are ready, until the group is busy.
    fn propose(&mut self, groups: &mut Groups) -> Result<(), ApiError> {
        let mut result = Ok(());
        groups.with(self.group, |group, context| {
            let StateMachine::Stream(stream) = &mut group.machine else { return };
            let raft = &mut group.member.raft;
            while let Some(entry) = self.ready.front() {
                result = match (stream.publisher(), entry) {
                    (None, _) => Err(NotCopied::Busy),
                    (Some(mut it), Ready::Message(message)) => it.copy(context, raft, message),
                    (Some(mut it), Ready::Id(id)) => it.copy_id(context, raft, *id),
                    (Some(mut it), Ready::Schedules(line)) => {
                        it.copy_schedules(context, raft, line)
                    }
                    (Some(mut it), Ready::End) => it.copy_end(context, raft, self.last),
                };
                if result.is_err() {
                    break;
                }
                self.ready.pop_front();
                self.active = context.now;
            }
        });
        match (result, self.ready.front()) {
            (Ok(()), _) => {}
            (Err(NotCopied::Busy), _) => self.propose_at = groups.now + TICK,
            (Err(NotCopied::Refused(error)), Some(Ready::Message(Message { sequence, .. }))) => {
                return Err(failure(format!("message {sequence}: {}", error.description)));
            }
            (Err(NotCopied::Refused(error)), _) => return Err(failure(error.description)),
        }
        Ok(())
    }
}

impl Transfers {
    /// Starts to receive a backup if a new stream, which this node leads, is marked. Responds with
    /// the subject for the chunks, and returns whether the stream is marked.
    pub(crate) fn begin_restore(
        &mut self,
        groups: &mut Groups,
        link: &mut Link,
        group: GroupId,
        stream: &str,
        reply: &Bytes,
    ) -> bool {
        let Some(id) = restore_id(groups, &link.stream_key(stream)).map(String::from) else {
            return false;
        };
        let kind = ResponseType::StreamRestore;
        if self.restores.len() >= MAX_TRANSFERS {
            send_for_transfer(groups, (&id, stream), Transfer::Cancel);
            let why = format!("the server is already receiving {MAX_TRANSFERS} backups");
            link.refuse(groups, reply, kind, failure(why));
            return true;
        }
        let response = json!({ "type": kind, "deliver_subject": chunk_subject(stream, &id) });
        let restore = Restore {
            id: id.clone(),
            stream: stream.into(),
            group,
            term: groups.group_at(group).and_then(|group| group.leading),
            phase: Phase::Loading,
            reader: BackupReader::default(),
            starved: true,
            unanswered: VecDeque::new(),
            closing: None,
            rules: Bytes::new(),
            consumers: SortedMap::new(),
            ready: VecDeque::new(),
            ids: VecDeque::new(),
            uncommitted: VecDeque::new(),
            weight: 0,
            removals: Removals::default(),
            total: None,
            last: Sequence::ZERO,
            propose_at: Time::ZERO,
            renew_at: Time::ZERO,
            ending: Backoff::default(),
            started: groups.now,
            active: groups.now,
            heard: groups.now,
            bytes: 0,
        };
        self.restores.insert(id, restore);
        self.subscribe(&mut groups.out);
        let fields = json!({ "stream": stream });
        advise(groups, link, stream, "restore_create", fields);
        link.respond(groups, reply, kind, go_json::to_bytes(Framing::Bare, &response));
        true
    }
}
