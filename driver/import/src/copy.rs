//! Restores streams, and compares the results with the store. Doing a job twice changes nothing.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use jetwake::ids::Sequence;
use jetwake::stream::{RESTORE_CREATED, RESTORE_PEERS, RESTORE_POSITIONS, UNCLAIMED_THROUGH};
use jetwake::wire::{
    BackupWriter, ConsumerConfig, ConsumerState, DeliverPolicy, RetentionPolicy, StreamInfoState,
};
use serde_json::{Value, json};

use crate::client::{Client, Dial};
use crate::plan::{Chosen, Job};
use crate::run::Pace;
use crate::store::Scan;
use crate::store::stream::Messages;
use crate::{ImportError, LOG, Result, Target, now, parse_json, to_json};

/// The restores that a node receives at a time.
const WORKERS: usize = 8;
const CHUNK: usize = 256 << 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer than the time after which a stalled restore fails by itself.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(40);
/// The longest pause between chunks. A restore ends after five seconds without one.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// An S2 chunk of padding without contents.
const PADDING: &[u8] = &[0xfe, 0, 0, 0];
/// Fewer sequences than a stream skips after it has lost its data.
const SKIPPED: u64 = 1 << 31;
const STREAM_NOT_FOUND: u64 = 10059;
const CONSUMER_NOT_FOUND: u64 = 10014;
const RESTORE_FAILED: u64 = 10062;
/// The errors while a group has no leader, or an abandoned restore still has the stream's name.
const TEMPORARY: [u64; 5] = [10004, 10008, 10009, 10118, 10130];
/// The errors while too few servers have joined a cluster.
const TOO_FEW_SERVERS: [u64; 3] = [10005, 10023, 10074];
/// The time for which those last before a stream gives up the replicas that it lacked in nats-server.
const JOIN_WAIT: Duration = Duration::from_secs(10);
/// The time for which they last before the import fails.
const PLACEMENT_WAIT: Duration = Duration::from_secs(60);
/// The causes of a failed restore that another attempt can overcome.
const INTERRUPTIONS: [&str; 7] = [
    "leader changed",
    "has no leader",
    "was deleted",
    "already receiving",
    "sent no chunk",
    "does not respond",
    "commits no messages",
];

enum Setback {
    /// The job waits for something, and starts again.
    Wait(String),
    Refused {
        code: u64,
        description: String,
    },
    Failed(ImportError),
}

impl<E: Into<ImportError>> From<E> for Setback {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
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

/// `is_new` is whether the data directory was created for this import.
pub(crate) fn copy_all(
    jobs: &[Job<'_>],
    scan: &Scan,
    dial: &dyn Dial,
    target: &Target,
    is_new: bool,
) -> Result<()> {
    let (total, pace) = (jobs.iter().map(|job| job.messages).sum(), Mutex::new(Pace::new()));
    let progress = &Progress { total, pace, sent: 0.into(), failure: OnceLock::new() };
    let (next, chunk) = (AtomicUsize::new(0), CHUNK.min(dial.max_payload()));
    let work = || {
        while progress.failure.get().is_none()
            && let Some(job) = jobs.get(next.fetch_add(1, Relaxed))
        {
            let client = Client::new(dial.dial(Some(&job.stream.account)));
            let messages = scan.messages.get(job.key);
            let replicas = job.stream.definition.config.num_replicas;
            let copy = Transfer {
                job,
                replicas,
                messages,
                client,
                chunk,
                progress,
                is_new,
                sent: 0,
                bytes: None,
            };
            if let Err(why) = copy.run(target.is_clustered) {
                let _ = progress.failure.set(ImportError(format!("stream {:?}: {why}", job.key)));
            }
        }
    };
    std::thread::scope(|scope| (0..WORKERS.min(jobs.len())).for_each(|_| _ = scope.spawn(work)));
    progress.failure.get().cloned().map_or(Ok(()), Err)
}

struct Transfer<'a> {
    job: &'a Job<'a>,
    replicas: i64,
    /// `None` for a stream in memory.
    messages: Option<&'a Messages>,
    client: Client,
    chunk: usize,
    progress: &'a Progress,
    is_new: bool,
    /// The messages that count towards the progress.
    sent: u64,
    /// The size of the messages, if this process has restored them.
    bytes: Option<u64>,
}

impl Transfer<'_> {
    fn run(mut self, is_clustered: bool) -> Result<()> {
        let (mut pace, mut pause) = (Pace::new(), Duration::from_millis(20));
        let mut unplaced = None;
        while self.progress.failure.get().is_none() {
            let since = unplaced.take();
            let why = match self.attempt() {
                Ok(()) => break,
                Err(Setback::Wait(why)) => why,
                Err(Setback::Refused { code, description })
                    if is_clustered && TOO_FEW_SERVERS.contains(&code) =>
                {
                    let waited = unplaced.insert(since.unwrap_or_else(now)).elapsed();
                    self.review_placement(waited, &description)?;
                    description
                }
                Err(Setback::Refused { code, description })
                    if TEMPORARY.contains(&code)
                        || code == RESTORE_FAILED
                            && INTERRUPTIONS.iter().any(|it| description.contains(it)) =>
                {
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
        let Job { key, stream, .. } = self.job;
        let had = stream.definition.peers.len() as i64;
        if waited >= JOIN_WAIT && (1..self.replicas).contains(&had) {
            tracing::warn!(target: LOG, "stream {key:?}: {why}: lowering its replicas from {} to the {had} that nats-server ran", self.replicas);
            self.replicas = had;
        } else if waited >= PLACEMENT_WAIT {
            return Err(ImportError(format!(
                "{why}: it needs {} servers with its placement's tags and room for its max_bytes",
                self.replicas
            )));
        }
        Ok(())
    }

    fn request(&mut self, subject: &str, body: &[u8], wait: Duration) -> Result<Value, Setback> {
        self.client.send(subject, body);
        let silence = || Setback::Wait("JetStream does not respond".into());
        let response = self.client.response(wait)?.ok_or_else(silence)?;
        let response: Value = parse_json(&response).unwrap_or_default();
        let Some(error) = response.get("error") else { return Ok(response) };
        let description = error["description"].as_str().unwrap_or_default();
        let description = description.replace(char::is_control, " ");
        Err(Setback::Refused { code: error["err_code"].as_u64().unwrap_or(0), description })
    }

    fn api(&mut self, call: &str, body: &Value) -> Result<Value, Setback> {
        if call.contains([' ', '\t', '\r', '\n']) {
            return Err(ImportError(format!("{call:?}: a name has white space")).into());
        }
        // A restore whose response comes too late is abandoned, and the next one is no faster.
        let wait =
            if call.starts_with("STREAM.RESTORE.") { CHUNK_TIMEOUT } else { REQUEST_TIMEOUT };
        self.request(&format!("$JS.API.{call}"), &to_json(body), wait)
    }

    /// The info of a stream or consumer from its leader, if it exists.
    fn info(&mut self, kind: &str, name: &str) -> Result<Option<Value>, Setback> {
        match self.api(&format!("{kind}.INFO.{name}"), &json!({})) {
            Err(Setback::Refused { code: STREAM_NOT_FOUND | CONSUMER_NOT_FOUND, .. }) => Ok(None),
            Ok(info) if info.get("cluster").is_some_and(|it| it["leader"].is_null()) => {
                Err(Setback::Wait(format!("{name:?} has no leader")))
            }
            info => info.map(Some),
        }
    }

    fn attempt(&mut self) -> Result<(), Setback> {
        let Job { key, stream, after, consumers, messages, .. } = self.job;
        let name = &stream.definition.config.name;
        for copy in after {
            let absent = || Setback::Wait(format!("its copy {copy:?} comes first"));
            self.info("STREAM", copy)?.ok_or_else(absent)?;
        }
        let info = match self.info("STREAM", name)? {
            Some(info) => info,
            None => self.restore()?,
        };
        if info["created"] != json!(stream.definition.created) {
            return Err(
                ImportError("jetwake already has another stream of this name".into()).into()
            );
        }
        self.replicas = info["config"]["num_replicas"].as_i64().unwrap_or(self.replicas);
        if self.is_new && self.bytes.is_none() && self.was_emptied(name, &info["state"])? {
            tracing::warn!(target: LOG, "stream {key:?}: a server has lost its copy: importing it again");
            self.api(&format!("STREAM.DELETE.{name}"), &json!({}))?;
            return Err(Setback::Wait("its deletion".into()));
        }
        let verified = self.verify(&info["state"]).and_then(|()| {
            consumers.iter().try_for_each(|consumer| self.complete_consumer(name, consumer))
        });
        if matches!(verified, Err(Setback::Failed(_))) && self.bytes.is_some() {
            // The first fault is the one to report.
            let _ = self.api(&format!("STREAM.DELETE.{name}"), &json!({}));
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
                && let Some(info) = self.info("CONSUMER", &format!("{stream}.{}", consumer.name))?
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

    /// Sends the stream as a backup, and returns its info.
    fn restore(&mut self) -> Result<Value, Setback> {
        let definition = &self.job.stream.definition;
        let (mut config, mut writer) = (definition.config.clone(), BackupWriter::default());
        config.metadata.insert(RESTORE_CREATED.into(), definition.created.to_string());
        let positions = self.messages.and_then(|it| it.positions.lines());
        config.metadata.extend(positions.map(|it| (RESTORE_POSITIONS.into(), it)));
        let peers = Vec::from_iter(definition.peers.iter().map(ToString::to_string));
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
        let begun =
            self.api(&format!("STREAM.RESTORE.{}", config.name), &json!({"config": config}))?;
        let subject = begun["deliver_subject"].as_str().unwrap_or_default();

        let (mut bytes, mut count, mut sent_at) = (0, 0, now());
        if let Some(messages) = self.messages {
            messages.each(|record| {
                if let Some(it) = record {
                    let parts = [it.subject, it.header, it.payload];
                    writer.message(Sequence::new(it.sequence), it.time, parts);
                    (bytes, count) = (bytes + it.size(), count + 1);
                }
                if writer.available() > 0 {
                    self.send_output(subject, &mut writer)?;
                    self.progress.add(count - self.sent);
                    (self.sent, sent_at) = (count, now());
                } else if record.is_none() && sent_at.elapsed() > KEEP_ALIVE {
                    self.request(subject, PADDING, CHUNK_TIMEOUT)?;
                    sent_at = now();
                }
                Ok::<_, Setback>(())
            })?;
        }
        writer.end();
        self.send_output(subject, &mut writer)?;
        self.bytes = Some(bytes);
        self.request(subject, b"", CHUNK_TIMEOUT)
    }

    fn send_output(&mut self, subject: &str, writer: &mut BackupWriter) -> Result<(), Setback> {
        while writer.available() > 0 {
            self.progress.failure.get().cloned().map_or(Ok(()), Err)?;
            self.request(subject, &writer.take(self.chunk), CHUNK_TIMEOUT)?;
        }
        Ok(())
    }

    /// Whether the stream removes messages without a client.
    fn may_shrink(&self) -> bool {
        let config = &self.job.stream.definition.config;
        let has_limits = config.max_msgs.max(config.max_bytes).max(config.max_msgs_per_subject) > 0;
        config.max_age > 0
            || config.allow_msg_ttl
            || config.allow_msg_schedules
            || config.retention != RetentionPolicy::Limits
            || (has_limits || config.allow_rollup_hdrs)
                && self.messages.is_some_and(|it| !it.is_exact)
    }

    fn verify(&self, state: &Value) -> Result<(), Setback> {
        // It has already copied from an origin, or captured an advisory.
        if state["last_seq"].as_u64() > Some(self.last()) {
            return Ok(());
        }
        expect("last_seq", &state["last_seq"], self.last())?;
        if !self.may_shrink() {
            expect("messages", &state["messages"], self.job.messages)?;
            self.bytes.map_or(Ok(()), |bytes| expect("bytes", &state["bytes"], bytes))?;
        }
        Ok(())
    }

    /// Verifies a restored consumer, or creates one that has no state.
    fn complete_consumer(&mut self, stream: &str, consumer: &Chosen<'_>) -> Result<(), Setback> {
        let (name, config) =
            (format!("{stream}.{}", consumer.name), consumer.config(self.replicas));
        match (self.info("CONSUMER", &name)?, consumer.state_within(self.last())) {
            (None, None) => {
                let request = json!({ "stream_name": stream, "config": config });
                self.api(&format!("CONSUMER.CREATE.{name}"), &request).map(drop)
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
        ConsumerConfig { name: self.name.into(), num_replicas, ..self.definition.config.clone() }
    }

    /// The state for a stream that ends at `last`; a crash can leave a consumer beyond that. Returns
    /// `None` if the deliver policy has yet to choose the start.
    fn state_within(&self, last: u64) -> Option<ConsumerState> {
        let config = &self.definition.config;
        // With its state lost, any message may be waiting for it.
        let from_start = match config.deliver_policy {
            DeliverPolicy::All => true,
            _ if config.mem_storage => self.has_interest,
            policy => policy != DeliverPolicy::ByStartTime,
        };
        let mut start = ConsumerState::default();
        start.delivered.stream = Sequence::new(config.opt_start_seq.saturating_sub(1));
        let mut state = self.state.cloned().or(from_start.then_some(start))?;
        let ConsumerState { delivered, ack_floor, pending, redelivered } = &mut state;
        delivered.consumer = delivered.consumer.max(ack_floor.consumer);
        delivered.stream = delivered.stream.max(ack_floor.stream);
        if delivered.consumer > Sequence::ZERO {
            delivered.stream = delivered.stream.min(Sequence::new(last));
            ack_floor.stream = ack_floor.stream.min(delivered.stream);
        }
        pending.retain(|it, _| ack_floor.stream < *it && *it <= delivered.stream);
        redelivered.retain(|it, _| *it <= delivered.stream);
        Some(state)
    }
}
