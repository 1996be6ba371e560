//! Restores streams, and compares the results with the store. Doing a job twice changes nothing.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use jetwake::ids::Sequence;
use jetwake::internals::stream::{
    RESTORE_CREATED, RESTORE_PEERS, RESTORE_POSITIONS, UNCLAIMED_THROUGH,
};
use jetwake::wire::api_level::REQUIRED_LEVEL;
use jetwake::wire::{
    BackupWriter, ConsumerConfig, ConsumerState, DeliverPolicy, RetentionPolicy, StreamInfoState,
};
use serde_json::{Value, json};

use crate::client::{Client, Dial};
use crate::plan::{Chosen, Job};
use crate::positions::Positions;
use crate::requests::{CHUNK_TIMEOUT, Requests, Setback};
use crate::run::Pace;
use crate::store::Scan;
use crate::store::consumer::make_consistent;
use crate::store::stream::Messages;
use crate::verify::{Contents, Digest};
use crate::{ImportError, LOG, Result, now};

/// The restores that a node receives at a time.
const WORKERS: usize = 8;
pub(crate) const CHUNK: usize = 256 << 10;
/// A rehearsal sends a stream's largest message if it exceeds this, which every server takes.
const SMALL: usize = 1 << 20;
/// The longest pause between chunks. A restore ends after five seconds without one.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// An S2 chunk of padding without contents.
const PADDING: &[u8] = &[0xfe, 0, 0, 0];
/// Fewer sequences than a stream skips after it has lost its data.
const SKIPPED: u64 = 1 << 31;
/// The errors of a restore and of a backup.
const TRANSFER_FAILED: [u64; 2] = [10062, 10064];
/// The errors while a group has no leader, or an abandoned restore still has the stream's name.
const TEMPORARY: [u64; 5] = [10004, 10008, 10009, 10118, 10130];
/// The errors while too few servers have joined a cluster.
pub(crate) const TOO_FEW_SERVERS: [u64; 3] = [10005, 10023, 10074];
/// The time for which those last before a stream gives up the replicas that it lacked in nats-server.
const JOIN_WAIT: Duration = Duration::from_secs(10);
/// The time for which they last before the import fails.
pub(crate) const PLACEMENT_WAIT: Duration = Duration::from_secs(60);
/// The causes of those that another attempt can overcome.
const INTERRUPTIONS: [&str; 8] = [
    "leader changed",
    "has no leader",
    "was deleted",
    "already receiving",
    "already sending",
    "sent no chunk",
    "does not respond",
    "commits no messages",
];

/// Whether another attempt can overcome a refusal.
pub(crate) fn is_temporary(code: u64, description: &str) -> bool {
    TEMPORARY.contains(&code)
        || TRANSFER_FAILED.contains(&code)
            && INTERRUPTIONS.iter().any(|cause| description.contains(cause))
}

/// What the workers share.
struct Progress {
    total: u64,
    sent: AtomicU64,
    pace: Mutex<Pace>,
    failure: OnceLock<ImportError>,
}

impl Progress {
    fn add(&self, messages: u64) {
        let sent = self.sent.fetch_add(messages, Relaxed) + messages;
        if self.pace.lock().is_ok_and(|mut pace| pace.is_due()) {
            let (total, percent) = (self.total, sent * 100 / self.total.max(1));
            tracing::info!(target: LOG, "imported {sent} of {total} messages ({percent} %)");
        }
    }
}

/// This server's jobs, and what they need.
#[derive(Clone, Copy)]
pub(crate) struct Work<'a> {
    pub(crate) jobs: &'a [Job<'a>],
    pub(crate) scan: &'a Scan,
    pub(crate) dial: &'a dyn Dial,
    pub(crate) positions: &'a Positions,
}

impl Work<'_> {
    /// Calls `run` for each job on one of several threads, until the progress has a failure.
    fn each(self, run: impl Fn(Transfer<'_>) + Sync) -> Result<()> {
        let Self { jobs, scan, dial, positions } = self;
        let (total, pace) = (jobs.iter().map(|job| job.messages).sum(), Mutex::new(Pace::new()));
        let progress = &Progress { total, pace, sent: 0.into(), failure: OnceLock::new() };
        let (next, chunk) = (AtomicUsize::new(0), CHUNK.min(dial.max_payload()));
        let work = || {
            while progress.failure.get().is_none()
                && let Some(job) = jobs.get(next.fetch_add(1, Relaxed))
            {
                run(Transfer {
                    job,
                    replicas: job.stream.definition.config.num_replicas,
                    messages: scan.messages.get(job.key),
                    positions: positions.get(job.key),
                    requests: Requests {
                        client: Client::new(dial.dial(Some(&job.stream.account))),
                    },
                    chunk,
                    progress,
                    sent: 0,
                    digest: None,
                });
            }
        };
        std::thread::scope(|scope| {
            (0..WORKERS.min(jobs.len())).for_each(|_| _ = scope.spawn(work))
        });
        progress.failure.get().cloned().map_or(Ok(()), Err)
    }
}

/// `is_new` is whether the data directory was created for this import.
pub(crate) fn copy_all(work: Work<'_>, is_clustered: bool, is_new: bool) -> Result<()> {
    work.each(|mut transfer| {
        if let Err(why) = transfer.run(is_clustered, |it| it.attempt(is_new)) {
            let _ = transfer.progress.failure.set(why);
        }
    })
}

/// Creates all streams and consumers with hardly any messages. Returns the faults, by the streams' keys.
pub(crate) fn rehearse_all(work: Work<'_>) -> Vec<String> {
    let faults = Mutex::new(Vec::new());
    let _ = work.each(|mut transfer| {
        if let (Err(why), Ok(mut faults)) = (transfer.run(false, Transfer::rehearse), faults.lock())
        {
            faults.push(why.0);
        }
    });
    let mut faults = faults.into_inner().unwrap_or_default();
    faults.sort();
    faults
}

struct Transfer<'a> {
    job: &'a Job<'a>,
    replicas: i64,
    /// `None` for a stream in memory.
    messages: Option<&'a Messages>,
    /// The positions of the sources that were in doubt.
    positions: Option<&'a BTreeMap<String, u64>>,
    requests: Requests,
    chunk: usize,
    progress: &'a Progress,
    /// The messages that count towards the progress.
    sent: u64,
    /// The digest of the messages, if this process has restored them.
    digest: Option<Digest>,
}

impl Transfer<'_> {
    /// Repeats an attempt until it succeeds, or no other one could.
    fn run(
        &mut self,
        is_clustered: bool,
        attempt: impl Fn(&mut Self) -> Result<(), Setback>,
    ) -> Result<()> {
        let result = self.repeat(is_clustered, attempt);
        result.map_err(|why| ImportError(format!("stream {:?}: {why}", self.job.key)))
    }

    fn repeat(
        &mut self,
        is_clustered: bool,
        attempt: impl Fn(&mut Self) -> Result<(), Setback>,
    ) -> Result<()> {
        let (mut pace, mut pause) = (Pace::new(), Duration::from_millis(20));
        let mut unplaced = None;
        while self.progress.failure.get().is_none() {
            let since = unplaced.take();
            let why = match attempt(self) {
                Ok(()) => break,
                Err(Setback::Wait(why)) => why,
                Err(Setback::Refused { code, description })
                    if is_clustered && TOO_FEW_SERVERS.contains(&code) =>
                {
                    let waited = unplaced.insert(since.unwrap_or_else(now)).elapsed();
                    self.review_placement(waited, &description)?;
                    description
                }
                Err(Setback::Refused { code, description }) if is_temporary(code, &description) => {
                    description
                }
                Err(Setback::Refused { description, .. }) => return Err(ImportError(description)),
                Err(Setback::Failed(error)) => return Err(error),
            };
            if pace.is_due() {
                tracing::warn!(target: LOG, "stream {:?} waits: {why}", self.job.key);
            }
            self.progress.sent.fetch_sub(std::mem::take(&mut self.sent), Relaxed);
            std::thread::sleep(pause);
            pause = (2 * pause).min(Duration::from_millis(500));
        }
        Ok(())
    }

    /// Decides how to go on after the cluster has had no place for the stream for some time.
    fn review_placement(&mut self, waited: Duration, why: &str) -> Result<()> {
        let Job { key, peers, .. } = self.job;
        let had = peers.len() as i64;
        if waited >= JOIN_WAIT && (1..self.replicas).contains(&had) {
            tracing::warn!(target: LOG, "stream {key:?}: {why}: lowering its replicas from {} to the {had} that nats-server ran", self.replicas);
            self.replicas = had;
        } else if waited >= PLACEMENT_WAIT {
            return Err(ImportError(format!(
                "{why}: it needs {} servers with its placement's tags",
                self.replicas
            )));
        }
        Ok(())
    }

    fn rehearse(&mut self) -> Result<(), Setback> {
        let (name, mut largest) = (&self.job.stream.definition.config.name, None);
        if let Some(messages) = self.messages {
            let mut size = SMALL;
            messages.each::<ImportError>(|record| {
                if let Some(it) = record.filter(|it| it.payload.len() > size) {
                    let parts = [it.subject, it.header, it.payload].map(<[u8]>::to_vec);
                    (size, largest) = (it.payload.len(), Some((it.sequence, it.time, parts)));
                }
                Ok(())
            })?;
        }
        let (subject, mut writer) = self.begin_restore()?;
        if let Some((sequence, time, parts)) = &largest {
            writer.message(Sequence::new(*sequence), *time, parts.each_ref().map(Vec::as_slice));
        }
        self.end_restore(&subject, writer)?;
        self.job
            .consumers
            .iter()
            .try_for_each(|consumer| self.complete_consumer(name, consumer))?;
        // That frees the memory, and the streams of one store cannot be in each other's way.
        self.requests.api(&format!("STREAM.DELETE.{name}"), &json!({})).map(drop)
    }

    fn attempt(&mut self, is_new: bool) -> Result<(), Setback> {
        let Job { key, stream, after, consumers, messages, .. } = self.job;
        let name = &stream.definition.config.name;
        for copy in after {
            let absent = || Setback::Wait(format!("its copy {copy:?} comes first"));
            self.requests.info("STREAM", copy)?.ok_or_else(absent)?;
        }
        let info = match self.requests.info("STREAM", name)? {
            Some(info) => info,
            None => self.restore()?,
        };
        if info["created"] != json!(stream.definition.created) {
            return Err(
                ImportError("jetwake already has another stream of this name".into()).into()
            );
        }
        self.replicas = info["config"]["num_replicas"].as_i64().unwrap_or(self.replicas);
        if is_new && self.digest.is_none() && self.was_emptied(name, &info["state"])? {
            tracing::warn!(target: LOG, "stream {key:?}: a server has lost its copy: importing it again");
            self.requests.api(&format!("STREAM.DELETE.{name}"), &json!({}))?;
            return Err(Setback::Wait("its deletion".into()));
        }
        let verified = self.verify(name, &info["state"]).and_then(|()| {
            consumers.iter().try_for_each(|consumer| self.complete_consumer(name, consumer))
        });
        if matches!(verified, Err(Setback::Failed(_))) && self.digest.is_some() {
            // The first fault is the one to report.
            let _ = self.requests.api(&format!("STREAM.DELETE.{name}"), &json!({}));
        }
        verified?;
        self.progress.add(messages.saturating_sub(self.sent));
        if let Some(kept) = info["state"]["messages"].as_u64().filter(|it| it < messages) {
            tracing::warn!(target: LOG, "stream {key:?}: its limits or retention keep {kept} of the {messages} messages in the store");
        }
        let (messages, consumers) = (&info["state"]["messages"], consumers.len());
        tracing::info!(target: LOG, "imported stream {key:?}: {messages} messages, {consumers} consumers");
        Ok(())
    }

    /// Whether an earlier copy of the stream, or of a consumer, was on a disk that has been emptied.
    /// It then has no message that the store lacks.
    fn was_emptied(&mut self, stream: &str, state: &Value) -> Result<bool, Setback> {
        let last = state["last_seq"].as_u64().unwrap_or(0);
        if last != self.last() {
            return Ok(state["messages"] == 0 && last.wrapping_sub(self.last()) >= SKIPPED);
        }
        for consumer in &self.job.consumers {
            if consumer.state.is_some_and(|it| it.delivered.consumer > Sequence::ZERO)
                && let Some(info) =
                    self.requests.info("CONSUMER", &format!("{stream}.{}", consumer.name))?
                && info["delivered"]["consumer_seq"] == 0
                && info["created"] == json!(consumer.definition.created)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn last(&self) -> u64 {
        let start = self.job.stream.definition.config.first_seq.saturating_sub(1);
        self.messages.map_or(0, |it| it.last).max(start)
    }

    /// Requests the restore. Returns the subject for its chunks, and a backup that has the consumers.
    fn begin_restore(&mut self) -> Result<(String, BackupWriter), Setback> {
        let definition = &self.job.stream.definition;
        let (mut config, mut writer) = (definition.config.clone(), BackupWriter::default());
        config.metadata.insert(RESTORE_CREATED.into(), definition.created.to_string());
        let positions = self.messages.and_then(|it| it.sources.lines(self.positions));
        config.metadata.extend(positions.map(|it| (RESTORE_POSITIONS.into(), it)));
        let peers = Vec::from_iter(self.job.peers.iter().map(ToString::to_string));
        config.metadata.insert(RESTORE_PEERS.into(), peers.join(" "));
        config.num_replicas = self.replicas;
        if let Some(last) = self.messages.and_then(|it| it.unclaimed) {
            tracing::warn!(target: LOG, "stream {:?}: keeping the messages up to {last} that match no consumer, for one that nats-server had in memory", self.job.key);
            config.metadata.insert(UNCLAIMED_THROUGH.into(), last.to_string());
        }
        for consumer in &self.job.consumers {
            if let Some(state) = consumer.state_within(self.last()) {
                let (mut config, created) =
                    (consumer.config(self.replicas), consumer.definition.created);
                config.metadata.insert(RESTORE_CREATED.into(), created.to_string());
                writer.consumer(&config, &state, 0);
            }
        }
        let (last_seq, messages) = (self.last(), self.job.messages);
        writer
            .begin(&StreamInfoState { first_seq: 1, last_seq, messages, ..Default::default() }, 0);
        let begun = self
            .requests
            .api(&format!("STREAM.RESTORE.{}", config.name), &json!({"config": config}))?;
        Ok((begun["deliver_subject"].as_str().unwrap_or_default().into(), writer))
    }

    /// Sends the stream as a backup, and returns its info.
    fn restore(&mut self) -> Result<Value, Setback> {
        let ((subject, mut writer), mut digest, mut sent_at) =
            (self.begin_restore()?, Digest::new(), now());
        let subject = &subject;
        if let Some(messages) = self.messages {
            messages.each(|record| {
                let is_finished = |at| self.job.finished.contains(&Sequence::new(at));
                if let Some(it) = record.as_ref().filter(|it| !is_finished(it.sequence)) {
                    let parts = [it.subject, it.header, it.payload];
                    writer.message(Sequence::new(it.sequence), it.time, parts);
                    digest.add_record(it);
                }
                if writer.available() > 0 {
                    self.send_output(subject, &mut writer)?;
                    self.progress.add(digest.messages - self.sent);
                    (self.sent, sent_at) = (digest.messages, now());
                } else if sent_at.elapsed() > KEEP_ALIVE {
                    self.requests.send(subject, PADDING, CHUNK_TIMEOUT)?;
                    sent_at = now();
                }
                Ok::<_, Setback>(())
            })?;
        }
        self.digest = Some(digest);
        self.end_restore(subject, writer)
    }

    fn end_restore(&mut self, subject: &str, mut writer: BackupWriter) -> Result<Value, Setback> {
        writer.end();
        self.send_output(subject, &mut writer)?;
        self.requests.send(subject, b"", CHUNK_TIMEOUT)
    }

    fn send_output(&mut self, subject: &str, writer: &mut BackupWriter) -> Result<(), Setback> {
        while writer.available() > 0 {
            self.progress.failure.get().cloned().map_or(Ok(()), Err)?;
            self.requests.send(subject, &writer.take(self.chunk), CHUNK_TIMEOUT)?;
        }
        Ok(())
    }

    /// Whether the stream removes messages without a client. It `has_grown` if it has already copied from
    /// an origin, or captured an advisory.
    fn may_shrink(&self, has_grown: bool) -> bool {
        let config = &self.job.stream.definition.config;
        let has_limits = config.max_msgs.max(config.max_bytes).max(config.max_msgs_per_subject) > 0;
        config.max_age > 0
            || config.allow_msg_ttl
            || config.allow_msg_schedules
            || config.retention != RetentionPolicy::Limits
            || (has_limits || config.allow_rollup_hdrs)
                && (has_grown || self.messages.is_some_and(|it| !it.is_exact))
    }

    fn verify(&mut self, name: &str, state: &Value) -> Result<(), Setback> {
        let last = self.last();
        if state["last_seq"].as_u64() < Some(last) {
            return expect("last_seq", &state["last_seq"], last);
        }
        let Some(messages) = self.messages.filter(|it| it.count() > 0) else { return Ok(()) };
        let contents = Contents::read(&mut self.requests, name, last)?;
        if contents.digest.messages != messages.count() {
            let info = self.requests.info("STREAM", name)?.unwrap_or_default();
            if !self.may_shrink(info["state"]["last_seq"].as_u64() > Some(last)) {
                expect("messages", &contents.digest.messages.into(), messages.count())?;
            }
        }
        Ok(contents.compare(messages, self.digest)?)
    }

    /// Verifies a restored consumer, or creates one that has no state.
    fn complete_consumer(&mut self, stream: &str, consumer: &Chosen<'_>) -> Result<(), Setback> {
        let (name, config) =
            (format!("{stream}.{}", consumer.name), consumer.config(self.replicas));
        match (self.requests.info("CONSUMER", &name)?, consumer.state_within(self.last())) {
            (None, None) => {
                let request = json!({ "stream_name": stream, "config": config });
                self.requests.api(&format!("CONSUMER.CREATE.{name}"), &request).map(drop)
            }
            (None, Some(_))
                if config.inactive_threshold == 0 && !config.durable_name.is_empty() =>
            {
                Err(Setback::Wait(format!("consumer {name:?} is not there")))
            }
            // A push consumer may already deliver to a stream.
            (Some(info), Some(state)) if config.deliver_subject.is_empty() => {
                let found = &info["delivered"]["consumer_seq"];
                expect(
                    &format!("the deliveries of {name:?}"),
                    found,
                    state.delivered.consumer.get(),
                )
            }
            _ => Ok(()),
        }
    }
}

fn expect(what: &str, found: &Value, expected: u64) -> Result<(), Setback> {
    let why = || format!("verification failed: found {found} for {what}, expected {expected}");
    if *found == expected { Ok(()) } else { Err(ImportError(why()).into()) }
}

impl Chosen<'_> {
    fn config(&self, max_replicas: i64) -> ConsumerConfig {
        let num_replicas = self.definition.config.num_replicas.min(max_replicas);
        let mut config = self.definition.config.clone();
        // nats-server 2.10 accepts negative waits.
        config.ack_wait = config.ack_wait.max(0);
        config.backoff.iter_mut().for_each(|wait| *wait = (*wait).max(0));
        ConsumerConfig { name: self.name.into(), num_replicas, ..config }
    }

    /// The state for a stream that ends at `last`; a crash can leave a consumer beyond that. Returns
    /// `None` if the deliver policy has yet to choose the start.
    fn state_within(&self, last: u64) -> Option<ConsumerState> {
        let config = &self.definition.config;
        // nats-server 2.10 stores no position before the first delivery. A kill can do that to any release.
        let has_no_position = match self.state {
            _ if config.metadata.contains_key(REQUIRED_LEVEL) => {
                self.state.is_none() && !self.is_lost
            }
            state => state.is_none_or(|state| *state == ConsumerState::default()),
        };
        if config.deliver_policy == DeliverPolicy::Last && has_no_position && !self.has_interest {
            return None;
        }
        // With its state lost, any message may be waiting for it.
        let from_start = match config.deliver_policy {
            DeliverPolicy::All => true,
            _ if config.mem_storage => self.has_interest,
            policy => policy != DeliverPolicy::ByStartTime,
        };
        let mut start = ConsumerState::default();
        start.delivered.stream = Sequence::new(config.opt_start_seq.saturating_sub(1));
        let mut state = self.state.cloned().or(from_start.then_some(start))?;
        make_consistent(&mut state, config.ack_policy);
        let ConsumerState { delivered, ack_floor, pending, redelivered } = &mut state;
        if delivered.consumer > Sequence::ZERO {
            delivered.stream = delivered.stream.min(Sequence::new(last));
            ack_floor.stream = ack_floor.stream.min(delivered.stream);
        }
        pending.retain(|it, _| ack_floor.stream < *it && *it <= delivered.stream);
        redelivered.retain(|it, _| *it <= delivered.stream);
        Some(state)
    }
}
