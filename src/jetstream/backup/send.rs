//! Sends a backup: first collects the states of the consumers, then pins the stream's state, and reads its
//! messages as fast as the client acknowledges the chunks.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::ControlFlow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::consumers::Survey;
use super::{
    CLIENT_TIMEOUT, MAX_TRANSFERS, STALL_TIMEOUT, Transfers, Work, ack_subject, advise,
    new_transfer_id,
};
use crate::cluster::assignments::StreamKey;
use crate::cluster::configs::is_reserved;
use crate::event::ClientMessage;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::ids::{ByteCount, GroupId, LoadId, Sequence};
use crate::internal::api_json::read_required;
use crate::internal::outbox::Outbox;
use crate::internal::sorted::SortedSet;
use crate::jetstream::link::{Link, identity};
use crate::stream::{ANCESTORS, BackupRead, Pin, Stream, add_state_for_backup};
use crate::subject::is_valid_publish;
use crate::time::{Duration, Time};
use crate::wire::go_json::{self, Framing};
use crate::wire::{
    ApiError, BackupWriter, ConsumerConfig, ConsumerState, GoTime, ResponseType, RetentionPolicy,
    StreamAssignment, StreamConfig, StreamInfoState, StreamSource, null_as_default,
};

const DEFAULT_CHUNK: u64 = 128 << 10;
const MIN_CHUNK: u64 = 1 << 10;
const MAX_CHUNK: u64 = 1 << 20;
/// Maximum bytes of unacknowledged chunks.
const MAX_WINDOW: u64 = 4 << 20;
/// Maximum bytes of one read, unless a single message is larger.
const READ_BYTES: ByteCount = ByteCount::new(512 << 10);
/// The time that a client has to subscribe after the response.
const SUBSCRIBER_WAIT: Duration = Duration::from_secs(2);
/// The time for which a backup waits for a consumer's leader. Clients time out after five seconds.
const CONSUMER_WAIT: Duration = Duration::from_secs(4);

/// Upstream: `JSApiStreamSnapshotRequest`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct BackupRequest {
    #[serde(deserialize_with = "null_as_default")]
    deliver_subject: String,
    #[serde(deserialize_with = "null_as_default")]
    no_consumers: bool,
    #[serde(deserialize_with = "null_as_default")]
    chunk_size: i64,
    #[serde(deserialize_with = "null_as_default")]
    window_size: i64,
    /// Unused: the store verifies checksums on every read.
    #[serde(rename = "jsck")]
    _check: Option<bool>,
}

/// Upstream: `JSApiStreamSnapshotResponse`.
#[derive(Serialize)]
struct Response<'a> {
    r#type: ResponseType,
    config: &'a StreamConfig,
    state: &'a StreamInfoState,
}

/// A backup that this node sends.
#[derive(Debug)]
pub(super) struct Backup {
    id: String,
    pub(super) stream: String,
    group: GroupId,
    deliver: Bytes,
    /// Until the response: the request's reply subject, and the consumers that are awaited.
    preparing: Option<(Bytes, Survey)>,
    writer: BackupWriter,
    /// In a work queue, the messages that are acknowledged although they are still stored.
    acked: SortedSet<Sequence>,
    pin: Pin,
    /// The number of the pinned messages that it has yet to read.
    missing: u64,
    /// The range of sequences that is left to read; `None` once the archive is complete.
    unread: Option<(Sequence, Sequence)>,
    reading: Option<LoadId>,
    chunk_bytes: usize,
    /// Maximum unacknowledged chunks.
    window: u64,
    sent: u64,
    acknowledged: u64,
    /// Whether the NATS server has reported the client's subscription.
    subscribed: bool,
    started: Time,
    /// The time of the last progress.
    active: Time,
    failure: Option<String>,
}

/// The end of a backup.
enum End {
    Complete,
    /// The client is gone, as this status text says.
    Timeout(&'static str),
    Failed(String),
}

fn current_stream(groups: &Groups, id: GroupId) -> Option<&Stream> {
    let group = groups.group_at(id).filter(|group| !crate::groups::recovery::is_withheld(group))?;
    group.stream().filter(|stream| stream.is_current())
}

/// The value of [`ANCESTORS`] for the backup of a stream, if it is a source of another one in its account.
/// A restored stream has a new identity, at which that one would otherwise copy everything again.
fn ancestors_for_backup(groups: &Groups, key: &StreamKey, last: u64) -> Option<String> {
    let StreamAssignment { config, created, .. } = &groups.assignment(key)?.assignment;
    let is_origin = |source: &StreamSource| source.name == key.name && source.external.is_none();
    let mut streams = groups.assignments()?.streams().filter(|(it, _)| it.account == key.account);
    (config.metadata.contains_key(ANCESTORS)
        || streams.any(|(_, it)| it.assignment.config.sources.iter().any(is_origin)))
    .then(|| config.ancestors_and(&identity(*created), last))
}

impl Backup {
    pub(super) fn acknowledged(&mut self, now: Time) {
        if self.acknowledged < self.sent {
            (self.acknowledged, self.active) = (self.acknowledged + 1, now);
        }
    }

    pub(super) fn advance(
        &mut self,
        groups: &mut Groups,
        link: &mut Link,
        work: &mut Work,
    ) -> ControlFlow<()> {
        let ControlFlow::Break(end) = self.step(groups, link, work) else {
            return ControlFlow::Continue(());
        };
        if let Some(pin) = self.pin {
            groups.with_stream(self.group, |stream, context| stream.release_pin(context, pin));
        }
        let (status, error) = match end {
            End::Complete => ("204".into(), None),
            End::Timeout(text) => (format!("408 {text}"), Some(text.to_ascii_lowercase())),
            End::Failed(why) => (format!("500 {}", why.replace(char::is_control, " ")), Some(why)),
        };
        if let Some((reply, _)) = &self.preparing {
            let error = ApiError::STREAM_SNAPSHOT.with(&[("err", &error.unwrap_or_default())]);
            link.refuse(groups, reply, ResponseType::StreamSnapshot, error);
            return ControlFlow::Break(());
        }
        let (subject, header) = (self.deliver.clone(), format!("NATS/1.0 {status}\r\n\r\n").into());
        let _ =
            groups.out.publish_to_clients(ClientMessage { subject, header, ..Default::default() });
        let [start, end] =
            [self.started, groups.now].map(|at| GoTime::from_time(groups.common.wall.at(at)));
        let mut fields = json!({ "stream": self.stream, "start": start, "end": end });
        if let Some(error) = error {
            fields["error"] = error.into();
        }
        advise(groups, link, &self.stream, "snapshot_complete", fields);
        ControlFlow::Break(())
    }

    fn step(&mut self, groups: &mut Groups, link: &mut Link, work: &mut Work) -> ControlFlow<End> {
        let failed = |why: &str| ControlFlow::Break(End::Failed(why.into()));
        if let Some(why) = &self.failure {
            // The client can be told only once there is a connection again.
            let waits = !groups.out.clients.is_connected()
                && groups.now.since(self.active) < CLIENT_TIMEOUT;
            return if waits { ControlFlow::Continue(()) } else { failed(why) };
        }
        let Some(may_pin) = current_stream(groups, self.group).map(Stream::may_pin) else {
            return failed("the stream was deleted, or its replica is unavailable");
        };
        if let Some((_, survey)) = &mut self.preparing {
            match survey.ask(groups, link, (&self.id, &self.stream)) {
                None if may_pin => self.begin(groups, link)?,
                None if groups.now.since(self.active) < STALL_TIMEOUT => {
                    return ControlFlow::Continue(());
                }
                None => return failed("the stream does not finish applying a record"),
                Some(_) if groups.now.since(self.active) < CONSUMER_WAIT => {
                    return ControlFlow::Continue(());
                }
                Some(name) => return failed(&format!("consumer {name:?} has no leader")),
            }
        }
        let subscribed = link.interest.has(&self.deliver, b"");
        if core::mem::replace(&mut self.subscribed, subscribed) && !subscribed {
            return ControlFlow::Break(End::Timeout("No Interest"));
        }
        // A subscription with a wildcard, or on a client connection, is never reported.
        if subscribed || groups.now.since(self.started) >= SUBSCRIBER_WAIT {
            self.send_chunks(&mut groups.out, groups.now, link)?;
        }
        self.read(groups, work);
        match groups.now.since(self.active) {
            idle if idle >= CLIENT_TIMEOUT && self.sent - self.acknowledged >= self.window => {
                ControlFlow::Break(End::Timeout("No Flow Response"))
            }
            idle if idle >= STALL_TIMEOUT => failed("the store or the connection is stalled"),
            _ => ControlFlow::Continue(()),
        }
    }

    /// Pins the stream, and responds to the request.
    fn begin(&mut self, groups: &mut Groups, link: &mut Link) -> ControlFlow<End> {
        let info = match link.stream_info_for_clients(groups, self.group) {
            Ok(info) => info,
            Err(error) => return ControlFlow::Break(End::Failed(error.description.into())),
        };
        let (mut config, state) = (info.config, &info.state);
        crate::cluster::levels::note_stream_level(&mut config);
        if let Some(stream) = current_stream(groups, self.group) {
            self.writer.add_schedules(add_state_for_backup(
                stream,
                groups.wall_time(),
                &mut config,
            ));
        }
        let ancestors =
            ancestors_for_backup(groups, &link.stream_key(&self.stream), state.last_seq);
        config.metadata.extend(ancestors.map(|it| (ANCESTORS.into(), it)));
        let r#type = ResponseType::StreamSnapshot;
        let response =
            go_json::to_bytes(Framing::Bare, &Response { r#type, config: &config, state });
        if groups.out.clients.max_payload().is_none_or(|max| response.len() as u64 > max) {
            let why = "the stream's configuration exceeds the NATS server's max_payload";
            return ControlFlow::Break(End::Failed(why.into()));
        }
        groups.with_stream(self.group, |stream, context| {
            (self.pin, self.missing) = (stream.pin(context), stream.index().messages());
            self.writer.add_ids(&stream.ids_for_backup(context, &self.acked));
        });
        if let Some((reply, _)) = self.preparing.take() {
            link.respond(groups, &reply, r#type, response);
        }
        self.writer.begin(state, groups.wall_time().as_timestamp());
        self.unread = Some((Sequence::new(state.first_seq), Sequence::new(state.last_seq)));
        (self.started, self.active) = (groups.now, groups.now);
        let fields = json!({ "stream": self.stream, "state": state });
        advise(groups, link, &self.stream, "snapshot_create", fields);
        ControlFlow::Continue(())
    }

    fn send_chunks(&mut self, out: &mut Outbox, now: Time, link: &Link) -> ControlFlow<End> {
        loop {
            let available = self.writer.available();
            if available == 0 && self.unread.is_none() {
                return ControlFlow::Break(End::Complete);
            }
            let is_ready = available >= self.chunk_bytes || self.unread.is_none();
            let has_room = self.sent - self.acknowledged < self.window;
            if !is_ready || !has_room || link.congested {
                return ControlFlow::Continue(());
            }
            let payload = self.writer.take(self.chunk_bytes);
            (self.sent, self.active) = (self.sent + 1, now);
            let acks = ack_subject(&self.stream, &self.id);
            // The subscription ends with the last chunk.
            let reply = match self.unread.is_none() && self.writer.available() == 0 {
                true => Bytes::new(),
                false => format!("{acks}.{}.{}", payload.len(), self.sent).into(),
            };
            let (subject, header) = (self.deliver.clone(), Bytes::new());
            if out.publish_to_clients(ClientMessage { subject, reply, header, payload }).is_err() {
                return ControlFlow::Break(End::Failed("a chunk could not be sent".into()));
            }
        }
    }

    /// Starts the next read or completes the archive, unless a chunk is waiting to be sent.
    fn read(&mut self, groups: &mut Groups, work: &mut Work) {
        let is_due = self.reading.is_none() && self.writer.available() < self.chunk_bytes;
        let Some((first, last)) = self.unread.filter(|_| is_due) else { return };
        if first <= last {
            groups.with_stream(self.group, |stream, context| {
                self.reading =
                    Some(stream.read_for_backup(context, self.pin, (first, last), READ_BYTES));
            });
            work.reads.extend(self.reading.map(|load| (self.group, load)));
            return;
        }
        work.due = true;
        if self.missing > 0 {
            let missing = self.missing;
            self.failure =
                Some(format!("the stream lost {missing} of the backup's messages: repeat it"));
            return;
        }
        self.writer.end();
        self.unread = None;
    }

    fn take_read(&mut self, now: Time, read: BackupRead) {
        (self.reading, self.active) = (None, now);
        let (messages, next) = match read.result {
            Ok(result) => result,
            Err(error) => return self.failure = Some(error.description.into()),
        };
        self.unread = self.unread.map(|(_, last)| (next.unwrap_or(last.next()), last));
        self.missing = self.missing.saturating_sub(messages.len() as u64);
        for one in messages.iter().filter(|one| !self.acked.contains(&one.sequence)) {
            let parts = [&one.subject[..], &one.header, &one.payload];
            self.writer.message(one.sequence, one.time.as_timestamp(), parts);
        }
    }
}

impl Transfers {
    /// Serves `STREAM.SNAPSHOT` on the stream's leader.
    pub(crate) fn serve_backup(
        &mut self,
        groups: &mut Groups,
        link: &Link,
        group: GroupId,
        stream: &str,
        message: &ClientMessage,
    ) -> Result<(), ApiError> {
        let request: BackupRequest = read_required(&message.payload, &groups.config.limits)?;
        let deliver = request.deliver_subject;
        if !is_valid_publish(deliver.as_bytes()) || is_reserved(&deliver) {
            return Err(ApiError::SNAPSHOT_DELIVER_SUBJECT_INVALID);
        }
        if self.backups.len() >= MAX_TRANSFERS {
            let why = format!("the server is already sending {MAX_TRANSFERS} backups");
            return Err(ApiError::STREAM_SNAPSHOT.with(&[("err", &why)]));
        }
        let size = |size: i64, default, max| match size {
            0 => default,
            size => u64::try_from(size).unwrap_or(0).clamp(MIN_CHUNK, max),
        };
        let max_payload = groups.out.clients.max_payload().unwrap_or(MAX_CHUNK).max(1);
        let chunk = size(request.chunk_size, DEFAULT_CHUNK, MAX_CHUNK).min(max_payload);
        let survey =
            if request.no_consumers { Survey::default() } else { Survey::of(groups, link, stream) };
        let backup = Backup {
            id: new_transfer_id(&mut groups.random),
            stream: stream.into(),
            group,
            deliver: deliver.into(),
            preparing: Some((message.reply.clone(), survey)),
            writer: BackupWriter::default(),
            acked: SortedSet::new(),
            pin: None,
            missing: 0,
            unread: None,
            reading: None,
            chunk_bytes: chunk as usize,
            window: (size(request.window_size, MAX_WINDOW, MAX_WINDOW) / chunk).max(1),
            sent: 0,
            acknowledged: 0,
            subscribed: false,
            started: groups.now,
            active: groups.now,
            failure: None,
        };
        self.backups.insert(backup.id.clone(), backup);
        self.subscribe(&mut groups.out);
        Ok(())
    }

    /// Fails the backups when the connection changes, because chunks may have been lost.
    pub(crate) fn interrupt_backups(&mut self) {
        for backup in self.backups.values_mut() {
            backup.failure = Some("the connection to the NATS server was lost".into());
        }
        self.wake();
    }

    /// Passes the finished reads to their backups.
    pub(super) fn collect_backup_reads(&mut self, groups: &mut Groups) {
        for (id, _) in self.work.reads.clone() {
            let Some(stream) = groups.slots.get_mut(id).and_then(Group::stream_mut) else {
                self.work.reads.retain(|(other, _)| *other != id);
                continue;
            };
            while let Some(read) = stream.take_backup_read() {
                self.work.reads.remove(&(id, read.id));
                let mut backups = self.backups.values_mut();
                if let Some(backup) = backups.find(|backup| backup.reading == Some(read.id)) {
                    backup.take_read(groups.now, read);
                }
            }
        }
    }

    /// Adds a consumer to a backup, if that waits for it.
    pub(super) fn add_consumer_to_backup(
        &mut self,
        groups: &Groups,
        link: &Link,
        id: &str,
        name: &str,
        state: &Bytes,
        acked: Vec<Sequence>,
    ) {
        let Some(backup) = self.backups.get(id) else { return };
        let Some(stream) = current_stream(groups, backup.group) else { return };
        let key = link.stream_key(&backup.stream);
        let Some(consumer) = groups.assignment(&key).and_then(|stream| stream.consumer(name))
        else {
            return;
        };
        let Ok((mut state, _)) = ConsumerState::decode(state) else { return };
        // The consumer may have read from a replica that is ahead of this one.
        state.limit_to(stream.index().last());
        let config = ConsumerConfig { name: name.into(), ..consumer.assignment.config.clone() };
        let is_work_queue = stream.config().retention == RetentionPolicy::WorkQueue;
        let Some(backup) = self.backups.get_mut(id) else { return };
        if !backup.preparing.as_mut().is_some_and(|(_, survey)| survey.answered(name)) {
            return;
        }
        backup.writer.consumer(&config, &state, groups.wall_time().as_timestamp());
        backup.acked.extend(acked.into_iter().filter(|_| is_work_queue));
        backup.active = groups.now;
        let max = groups.config.limits.decompressed.get();
        if backup.writer.buffered() as u64 > max {
            let why = format!("the consumers exceed the {max} bytes of limits.decompressed");
            backup.failure = Some(why);
        }
    }
}
