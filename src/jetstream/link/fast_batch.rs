//! Fast batches: a publisher sends messages without waiting, and gets an acknowledgement for every
//! so many of them, which also sets its pace.
//!
//! Invariant: a message goes to the stream only once the one before it is proposed or answered. So
//! in the gap mode `fail`, the stored messages are the first ones of the batch.
//!
//! The leader announces each batch's progress, so that its successor can continue the batch. An
//! announcement may be stale, so in that mode the successor continues only with the very next number.
//!
//! Upstream: `processJetStreamFastBatchMsg` in `server/stream.go`, `fastBatch` in
//! `server/jetstream_batching.go`, and ADR-50.

mod run;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;

use bytes::{Bytes, BytesMut};

use self::run::Run;
use super::pending::{count_refusal, refuse_publish, send_reply, weight};
use super::{Hop, Link, check_api_level, send_notice};
use crate::event::ClientMessage;
use crate::groups::Groups;
use crate::ids::{GroupId, Sequence};
use crate::internal::outbox::Outbox;
use crate::internal::sorted::SortedMap;
use crate::stream::{Trace, header_field, without_api_level};
use crate::time::Time;
use crate::wire::control::Notice;
use crate::wire::{ApiError, PublishAck, PublishAckTemplate, go_json};

const SUFFIX: &[u8] = b".$FI";
const MAX_ID_BYTES: usize = 64;
/// Maximum open batches of one stream, and of one node.
const MAX_PER_STREAM: usize = 1000;
const MAX_PER_NODE: usize = 50_000;
/// The messages per acknowledgement that a stream's batches share.
const SHARED_WINDOW: u64 = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Append,
    Commit,
    /// Ends the batch, and is not stored.
    End,
    /// Asks for the last acknowledgement again, and is not stored.
    Ping,
}

/// The contents of a reply subject `<inbox>.<id>.<window>.<gap mode>.<number>.<operation>.$FI`.
#[derive(Debug)]
struct Position {
    id: Bytes,
    window: u64,
    allows_gaps: bool,
    /// The message's number in the batch, from 1.
    number: u64,
    operation: Operation,
}

/// Parses a decimal number.
fn digits(token: &[u8]) -> Option<u64> {
    token.first()?;
    token.iter().try_fold(0_u64, |sum, digit| {
        let digit = digit.checked_sub(b'0').filter(|digit| *digit < 10)?;
        sum.checked_mul(10)?.checked_add(digit.into())
    })
}

impl Position {
    fn parse(reply: &Bytes) -> Option<Self> {
        let mut tokens = reply.strip_suffix(SUFFIX)?.rsplitn(6, |byte| *byte == b'.');
        let (operation, number) = (digits(tokens.next()?)?, digits(tokens.next()?)?);
        let operation = match (operation, number) {
            (_, 0 | u64::MAX) => return None,
            (0, 1) | (1, 2..) => Operation::Append,
            (2, _) => Operation::Commit,
            (3, 2..) => Operation::End,
            (4, _) => Operation::Ping,
            _ => return None,
        };
        let allows_gaps = match tokens.next()? {
            b"ok" => true,
            b"fail" => false,
            _ => return None,
        };
        let window = digits(tokens.next()?).filter(|window| *window > 0).unwrap_or(10);
        let id = reply.slice_ref(tokens.next()?);
        tokens.next().map(|_inbox| Self { id, window, allows_gaps, number, operation })
    }
}

/// The publisher's own reply subject, if its message belongs to a fast batch.
pub(super) fn batch_reply(message: &ClientMessage) -> Option<Bytes> {
    #[derive(serde::Deserialize)]
    struct Client {
        reply: String,
    }
    let reply = if message.reply.ends_with(SUFFIX) {
        message.reply.clone()
    } else if message.reply.starts_with(b"_R_.") {
        // A NATS server replaces the reply subject of a request from another account.
        let client = header_field(&message.header, "Nats-Request-Info")?;
        serde_json::from_slice::<Client>(client).ok()?.reply.into()
    } else {
        return None;
    };
    (reply.ends_with(SUFFIX) && Trace::of(&message.header) != Trace::Only).then_some(reply)
}

/// Identifies the message of a batch that a pending request stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Member {
    batch: u64,
    number: u64,
    commits: bool,
}

/// A message that the stream has not seen yet.
#[derive(Debug)]
struct Arrival {
    position: Position,
    message: ClientMessage,
    hop: Option<Box<Hop>>,
}

#[derive(Debug)]
struct Batch {
    group: GroupId,
    id: Bytes,
    allows_gaps: bool,
    /// The messages per acknowledgement, now and at most.
    window: u64,
    max_window: u64,
    /// The numbers of the last message that was taken, that is settled, and that was acknowledged.
    taken: u64,
    settled: u64,
    acknowledged: u64,
    /// The value of `settled` that the other replicas know.
    announced: u64,
    /// The messages that the stream has not answered.
    unanswered: u64,
    /// A message that the stream has neither proposed nor answered. `queue` waits for it.
    undecided: Option<(Member, ClientMessage)>,
    /// Whether that message repeats the id of one in flight, and is tried again after the others.
    repeats: bool,
    queue: VecDeque<Arrival>,
    /// The stream's acknowledgement of the last stored message.
    last_stored: Bytes,
    /// Whether this leader has yet to take a message, and to tell the publisher its window.
    is_new: bool,
    /// Whether it takes no more messages.
    ending: bool,
    /// The reply subject of the last message.
    reply: Bytes,
    /// The time at which it is forgotten, unless a message arrives.
    until: Time,
}

impl Batch {
    fn send(&self, out: &mut Outbox, json: impl Into<Bytes>) {
        let _ = send_reply(out, &self.reply, Bytes::new(), json.into());
    }

    fn send_flow(&self, out: &mut Outbox) {
        let Self { acknowledged, window, .. } = self;
        self.send(out, format!(r#"{{"type":"ack","seq":{acknowledged},"msgs":{window}}}"#));
    }

    fn send_gap(&self, out: &mut Outbox, found: u64) {
        let expected = self.taken + 1;
        self.send(out, format!(r#"{{"type":"gap","last_seq":{expected},"seq":{found}}}"#));
    }

    /// Acknowledges the full windows that are settled, and moves the window towards this batch's
    /// share among `open` ones. Returns whether there was a full window.
    fn acknowledge(&mut self, groups: &mut Groups, open: usize) -> bool {
        let windows = self.settled.saturating_sub(self.acknowledged) / self.window;
        if windows > 0 {
            self.acknowledged += windows * self.window;
            let share = (SHARED_WINDOW / open.max(1) as u64).clamp(1, self.max_window);
            self.window = share.clamp(self.window / 2, self.window * 2);
            self.send_flow(&mut groups.out);
        }
        windows > 0
    }

    /// Counts a message, and returns whether it is to be stored.
    fn take(&mut self, groups: &mut Groups, position: &Position, open: usize) -> bool {
        let Position { number, operation, .. } = *position;
        if operation == Operation::Ping {
            if number > self.taken {
                self.send_gap(&mut groups.out, number + 1);
                self.ending |= !self.allows_gaps;
                self.taken = if self.ending { self.taken } else { number };
            }
            if self.unanswered == 0 {
                self.settled = self.taken;
            }
            let over = self.ending && self.unanswered == 0;
            if !over && !self.acknowledge(groups, open) {
                self.send_flow(&mut groups.out);
            }
            return false;
        }
        if self.ending {
            return false;
        }
        if number != self.taken + 1 {
            self.send_gap(&mut groups.out, number);
            if !self.allows_gaps || number <= self.taken {
                self.ending = true;
                return false;
            }
        }
        self.ending = operation != Operation::Append;
        self.taken = number - u64::from(operation == Operation::End);
        operation != Operation::End
    }

    /// Sends the final acknowledgement.
    fn send_result(&self, groups: &mut Groups) {
        let stored = serde_json::from_slice::<PublishAck>(&self.last_stored);
        let sequence = stored.map_or(Sequence::ZERO, |ack| ack.sequence);
        let Some(stream) = groups.stream(self.group) else { return };
        let acks = PublishAckTemplate::new(&stream.config().name, Some(stream.domain()));
        let mut json = BytesMut::new();
        acks.batch(sequence, &String::from_utf8_lossy(&self.id), self.taken, &mut json);
        self.send(&mut groups.out, json);
    }
}

/// The announced progress of a batch.
#[derive(Debug)]
struct Progress {
    settled: u64,
    last_stored: Bytes,
    /// The time at which it is forgotten.
    until: Time,
}

/// The open batches of the streams that this node leads.
#[derive(Debug, Default)]
pub(super) struct FastBatches {
    batches: SortedMap<u64, Batch>,
    /// The key of each batch, by its stream and id.
    keys: SortedMap<GroupId, SortedMap<Bytes, u64>>,
    last_key: u64,
    /// The request that the last proposed message of any batch belongs to, until it is answered.
    run: Option<Run>,
    /// The batches of all streams that this node has a replica of, by stream and id.
    announced: SortedMap<(GroupId, Bytes), Progress>,
    /// The earliest time at which batches are checked for timeouts again.
    next_sweep: Time,
    next_announced_sweep: Time,
    /// The bytes of queued messages.
    pub(super) bytes: u64,
}

impl FastBatches {
    fn open_in(&self, group: GroupId) -> usize {
        self.keys.get(&group).map_or(0, SortedMap::len)
    }

    fn remove(&mut self, key: u64) {
        let Some(batch) = self.batches.remove(&key) else { return };
        self.bytes -= batch.queue.iter().map(|arrival| weight(&arrival.message)).sum::<u64>();
        if self.keys.get_mut(&batch.group).is_some_and(|ids| {
            ids.remove(&batch.id);
            ids.is_empty()
        }) {
            self.keys.remove(&batch.group);
        }
    }

    fn remove_where(&mut self, ends: impl Fn(&Batch) -> bool) {
        let ended = self.batches.iter().filter(|(_, batch)| ends(batch)).map(|(key, _)| *key);
        ended.collect::<alloc::vec::Vec<_>>().into_iter().for_each(|key| self.remove(key));
    }

    /// Forgets the idle batches, unless that was done recently.
    fn sweep(&mut self, groups: &Groups) {
        let now = groups.now;
        if now >= self.next_sweep {
            self.next_sweep = now + groups.config.limits.batch_time / 10;
            let is_idle = |batch: &Batch| batch.until <= now && batch.unanswered == 0;
            for batch in self.batches.values().filter(|batch| is_idle(batch)) {
                self.announced.remove(&(batch.group, batch.id.clone()));
            }
            self.remove_where(is_idle);
        }
        self.sweep_announced(groups);
    }

    fn sweep_announced(&mut self, groups: &Groups) {
        if groups.now >= self.next_announced_sweep {
            self.next_announced_sweep = groups.now + groups.config.limits.batch_time / 10;
            self.announced.retain(|_, progress| progress.until > groups.now);
        }
    }

    /// Returns the key of a message's batch, which its first message opens, or the first one that
    /// a new leader receives.
    fn find_or_open(
        &mut self,
        groups: &Groups,
        group: GroupId,
        position: &Position,
    ) -> Result<u64, ApiError> {
        let (now, timeout) = (groups.now, groups.config.limits.batch_time);
        self.sweep(groups);
        if let Some(key) = self.keys.get(&group).and_then(|ids| ids.get(&position.id)) {
            return Ok(*key);
        }
        // A ping repeats the number of the last message.
        let sent_before = position.number - u64::from(position.operation != Operation::Ping);
        let (settled, last_stored) = match self.announced.get(&(group, position.id.clone())) {
            _ if sent_before == 0 => (0, Bytes::new()),
            Some(Progress { settled, last_stored, .. })
                if sent_before == *settled || position.allows_gaps && sent_before > *settled =>
            {
                (*settled, last_stored.clone())
            }
            _ => return Err(ApiError::BATCH_PUBLISH_UNKNOWN_BATCH_ID),
        };
        let others = self.open_in(group);
        if others >= MAX_PER_STREAM || self.batches.len() >= MAX_PER_NODE {
            return Err(ApiError::BATCH_PUBLISH_TOO_MANY_INFLIGHT);
        }
        let (id, max_window) = (Bytes::copy_from_slice(&position.id), position.window);
        self.last_key += 1;
        self.keys.entry(group).or_default().insert(id.clone(), self.last_key);
        let batch = Batch {
            group,
            id,
            allows_gaps: position.allows_gaps,
            window: if others == 0 { max_window.min(SHARED_WINDOW) } else { 1 },
            max_window,
            taken: settled,
            settled,
            acknowledged: settled,
            announced: settled,
            unanswered: 0,
            undecided: None,
            repeats: false,
            queue: VecDeque::new(),
            last_stored,
            is_new: true,
            ending: false,
            reply: Bytes::new(),
            until: now + timeout,
        };
        self.batches.insert(self.last_key, batch);
        Ok(self.last_key)
    }
}

/// The checks that refuse a message without counting it.
fn check(groups: &Groups, group: GroupId, message: &ClientMessage) -> Result<(), ApiError> {
    let config = groups.stream(group).ok_or(ApiError::STREAM_NOT_FOUND)?.config();
    if config.sealed {
        Err(ApiError::STREAM_SEALED)
    } else if config.max_msg_size > 0 && message.size() > config.max_msg_size.unsigned_abs().into()
    {
        Err(ApiError::STREAM_MESSAGE_EXCEEDS_MAXIMUM)
    } else if !config.allow_batched() {
        Err(ApiError::BATCH_PUBLISH_DISABLED)
    } else if header_field(&message.header, "Nats-Batch-Id").is_some() {
        let error = ApiError::ATOMIC_PUBLISH_UNSUPPORTED_HEADER_BATCH;
        Err(error.with(&[("header", &"Nats-Batch-Id")]))
    } else {
        Ok(())
    }
}

impl Link {
    /// Forgets the batches of a stream that this node no longer leads.
    pub(crate) fn end_fast_batches(&mut self, group: GroupId) {
        if self.batches.open_in(group) > 0 {
            self.batches.remove_where(|batch| batch.group == group);
        }
    }

    /// Records the progress or the end of a batch, if this node has a replica of its stream.
    pub(crate) fn note_fast_batch(
        &mut self,
        groups: &Groups,
        stream: &str,
        id: &[u8],
        progress: Option<(u64, Bytes)>,
    ) {
        let Some(group) = groups
            .assigned_stream(&self.stream_key(stream))
            .or_else(|| self.configured.get(stream).copied())
        else {
            return;
        };
        self.batches.sweep_announced(groups);
        let (all, key) = (&mut self.batches.announced, (group, Bytes::copy_from_slice(id)));
        all.remove(&key);
        if let Some((settled, ack)) = progress.filter(|_| all.len() < MAX_PER_NODE) {
            // The publisher may have to wait for an election.
            let until =
                groups.now + groups.config.limits.batch_time + groups.config.timers.election_max;
            all.insert(key, Progress { settled, last_stored: Bytes::copy_from_slice(&ack), until });
        }
    }

    /// Announces a batch's progress, or that an announced one has ended, to all replicas.
    fn announce_fast_batch(&mut self, groups: &mut Groups, key: u64, has_ended: bool) {
        let Some(batch) = self.batches.batches.get_mut(&key) else { return };
        let is_news = if has_ended {
            batch.announced > 0
        } else {
            batch.settled > batch.announced && !batch.ending
        };
        let is_replicated =
            || groups.group_at(batch.group).is_some_and(|it| !it.member.raft.others().is_empty());
        let Some(stream) = groups.stream(batch.group).filter(|_| is_news && is_replicated()) else {
            return;
        };
        batch.announced = batch.settled;
        let (name, id) = (stream.config().name.clone(), batch.id.clone());
        let progress = (!has_ended).then(|| (batch.settled, batch.last_stored.clone()));
        self.note_fast_batch(groups, &name, &id, progress.clone());
        send_notice(groups, Notice::FastBatch(name, id, progress));
    }

    /// Handles a message for which [`batch_reply`] has returned `reply`.
    pub(super) fn publish_in_fast_batch(
        &mut self,
        groups: &mut Groups,
        group: GroupId,
        (message, reply): (ClientMessage, &Bytes),
        hop: Option<Box<Hop>>,
    ) {
        // The stream's next leader may have the message too, and then it responds.
        if groups.group_at(group).is_none_or(|group| group.leading.is_none()) {
            return;
        }
        let found = check(groups, group, &message).and_then(|()| {
            let position = Position::parse(reply).ok_or(ApiError::BATCH_PUBLISH_INVALID_PATTERN)?;
            if position.id.len() > MAX_ID_BYTES {
                return Err(ApiError::BATCH_PUBLISH_INVALID_BATCH_ID);
            }
            Ok((self.batches.find_or_open(groups, group, &position)?, position))
        });
        match found {
            Ok((key, position)) => {
                let Some(batch) = self.batches.batches.get_mut(&key) else { return };
                self.batches.bytes += weight(&message);
                batch.until = groups.now + groups.config.limits.batch_time;
                batch.queue.push_back(Arrival { position, message, hop });
                self.advance_fast_batch(groups, key);
            }
            Err(error) => {
                self.report_hop(groups, hop, Some(&error));
                if groups.stream(group).is_some_and(|stream| !stream.config().no_ack) {
                    refuse_publish(groups, group, &message.reply, b"", error);
                }
            }
        }
    }

    /// Passes a batch's queued messages to its stream, and ends the batch if it is complete.
    fn advance_fast_batch(&mut self, groups: &mut Groups, key: u64) {
        while let Some(batch) = self.batches.batches.get_mut(&key) {
            let is_due = batch.repeats && batch.unanswered == 0;
            if let Some((member, message)) = batch.undecided.take_if(|_| is_due) {
                batch.repeats = false;
                self.submit(groups, member, message, None);
                continue;
            }
            if batch.ending && batch.unanswered == 0 {
                batch.send_result(groups);
                return self.end_fast_batch(groups, key);
            }
            let next = batch.undecided.is_none().then(|| batch.queue.pop_front());
            let Some(Arrival { position, mut message, hop }) = next.flatten() else {
                if batch.unanswered == 0 {
                    // A slice would keep the connection's read buffer while the batch is idle.
                    batch.reply = Bytes::copy_from_slice(&batch.reply);
                }
                return;
            };
            self.batches.bytes -= weight(&message);
            let (group, number) = (batch.group, position.number);
            batch.reply = core::mem::take(&mut message.reply);
            if let Err(error) = check_api_level(&message.header) {
                refuse_publish(groups, group, &batch.reply, b"", error);
                return self.end_fast_batch(groups, key);
            }
            let open = self.batches.keys.get(&group).map_or(0, SortedMap::len);
            let is_first = core::mem::take(&mut batch.is_new);
            if !batch.take(groups, &position, open) {
                continue;
            }
            if is_first && !batch.ending {
                batch.send_flow(&mut groups.out);
            }
            message.header = without_api_level(&message.header);
            let member = Member { batch: key, number, commits: batch.ending };
            self.submit(groups, member, message, hop);
        }
    }

    fn submit(
        &mut self,
        groups: &mut Groups,
        member: Member,
        message: ClientMessage,
        hop: Option<Box<Hop>>,
    ) {
        let Some(batch) = self.batches.batches.get_mut(&member.batch) else { return };
        batch.unanswered += 1;
        // Only a message with a header can repeat an id.
        let kept =
            if message.header.is_empty() { ClientMessage::default() } else { message.clone() };
        let group = batch.group;
        let request = self.publish(groups, group, message, hop, Some(member));
        let Some(batch) = self.batches.batches.get_mut(&member.batch) else { return };
        let leadership = groups.stream(group).and_then(|stream| stream.leadership());
        match leadership.is_some_and(|it| it.has_proposed(request)) {
            true => self.batches.run = Run::after(member, request, &batch.reply),
            false => batch.undecided = Some((member, kept)),
        }
    }

    /// Forgets a batch, and refuses its queued messages like any that arrive later.
    fn end_fast_batch(&mut self, groups: &mut Groups, key: u64) {
        let Some(batch) = self.batches.batches.get(&key) else { return };
        for Arrival { message, .. } in &batch.queue {
            let error = ApiError::BATCH_PUBLISH_UNKNOWN_BATCH_ID;
            refuse_publish(groups, batch.group, &message.reply, b"", error);
        }
        self.announce_fast_batch(groups, key, true);
        self.batches.remove(key);
    }

    /// Handles the stream's response to a message of a batch.
    pub(super) fn complete_in_fast_batch(
        &mut self,
        groups: &mut Groups,
        member: Member,
        (json, error): (Bytes, Option<ApiError>),
    ) {
        self.batches.run.take_if(|run| run.last == member);
        let Member { batch: key, number, commits } = member;
        let Some(batch) = self.batches.batches.get_mut(&key) else { return };
        batch.unanswered -= 1;
        let repeats = |error: &ApiError| error.is(&ApiError::STREAM_DUPLICATE_MESSAGE_CONFLICT);
        if error.as_ref().is_some_and(repeats) && batch.unanswered > 0 {
            batch.repeats = true;
            return;
        }
        let was_proposed = batch.undecided.take_if(|(other, _)| *other == member).is_none();
        let is_only = !batch.allows_gaps && number == 1;
        let duplicate = json.strip_suffix(br#""duplicate": true}"#);
        match (error, duplicate) {
            (Some(error), _) if error.is(&ApiError::CLUSTER_NOT_LEADER) => {
                return self.batches.remove(key);
            }
            // Later messages may be stored although a proposed one failed, so no count holds.
            (Some(error), _)
                if was_proposed || is_only || error.is(&ApiError::CLUSTER_NOT_AVAIL) =>
            {
                refuse_publish(groups, batch.group, &batch.reply, b"", error);
                return self.end_fast_batch(groups, key);
            }
            (Some(error), _) => {
                count_refusal(&mut groups.out, &error);
                let error = go_json::to_string(&error);
                batch.send(
                    &mut groups.out,
                    format!(r#"{{"type":"err","seq":{number},"error":{error}}}"#),
                );
                if commits || !batch.allows_gaps {
                    (batch.ending, batch.taken) = (true, number - 1);
                }
                return self.advance_fast_batch(groups, key);
            }
            (None, Some(start)) if is_only && commits => {
                let id = go_json::to_string(&String::from_utf8_lossy(&batch.id));
                let end = format!(r#""duplicate": true,"batch":{id},"count":1}}"#);
                batch.send(&mut groups.out, [start, end.as_bytes()].concat());
                return self.end_fast_batch(groups, key);
            }
            (None, Some(_)) => {}
            (None, None) => (batch.settled, batch.last_stored) = (number, json),
        }
        if batch.unanswered == 0 && !batch.repeats {
            batch.settled = batch.taken;
        }
        let open = self.batches.keys.get(&batch.group).map_or(0, SortedMap::len);
        let is_acknowledged =
            (!batch.ending || batch.unanswered > 0) && batch.acknowledge(groups, open);
        if is_acknowledged || batch.unanswered == 0 {
            self.announce_fast_batch(groups, key, false);
        }
        self.advance_fast_batch(groups, key);
    }
}
