//! Restores a stream from its old replica, and compares the two. Doing that twice changes nothing.

use std::time::Duration;

use jetwake::command::Message;
use jetwake::internals::stream::{RESTORE_CREATED, RESTORE_PEERS};
use jetwake::wire::{BackupWriter, GoTime, StreamConfig, StreamInfoState};
use jetwake_disk::internals::check::SettledReplica;
use serde_json::json;

use crate::client::{Client, Dial};
use crate::copy::{CHUNK, PLACEMENT_WAIT, TOO_FEW_SERVERS, is_temporary};
use crate::requests::{CHUNK_TIMEOUT, Requests, Setback};
use crate::run::Pace;
use crate::verify::{Contents, Digest};
use crate::{ImportError, LOG, Result, now};

/// Maximum replicas of a stream that the meta group assigns.
const MAX_REPLICAS: usize = 5;
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);

struct Restore<'a> {
    replica: &'a mut SettledReplica,
    config: StreamConfig,
    created: GoTime,
    requests: Requests,
    /// Whether this process has restored the stream, so that no client can have changed it.
    is_untouched: bool,
}

/// Returns the number of the old replica's messages, once the new stream is complete.
pub(super) fn run(dial: &dyn Dial, replica: &mut SettledReplica, created: i64) -> Result<u64> {
    let (mut config, size) = (replica.config.clone().unwrap_or_default(), replica.state.size);
    let (name, created) = (config.name.clone(), GoTime::from_unix_nanos(created));
    if size > MAX_REPLICAS {
        tracing::warn!(target: LOG, "stream {name:?}: lowering its replicas from {size} to the maximum, {MAX_REPLICAS}");
    }
    config.num_replicas = size.min(MAX_REPLICAS) as i64;
    let peers = Vec::from_iter(replica.state.members.iter().map(ToString::to_string));
    config.metadata.insert(RESTORE_PEERS.into(), peers.join(" "));
    config.metadata.insert(RESTORE_CREATED.into(), created.to_string());
    let requests = Requests { client: Client::new(dial.dial(Some("$G"))) };
    let mut restore = Restore { replica, config, created, requests, is_untouched: false };
    let (mut pace, mut unplaced) = (Pace::new(), None);
    loop {
        let why = match restore.attempt() {
            Ok(()) => return Ok(restore.replica.state.messages),
            Err(Setback::Wait(why)) => why,
            Err(Setback::Refused { code, description })
                if is_temporary(code, &description)
                    || TOO_FEW_SERVERS.contains(&code)
                        && unplaced.get_or_insert_with(now).elapsed() < PLACEMENT_WAIT =>
            {
                description
            }
            Err(Setback::Refused { description, .. }) => return Err(ImportError(description)),
            Err(Setback::Failed(error)) => return Err(error),
        };
        if pace.is_due() {
            tracing::warn!(target: LOG, "stream {name:?} waits: {why}");
        }
        std::thread::sleep(PAUSE);
    }
}

impl Restore<'_> {
    fn attempt(&mut self) -> Result<(), Setback> {
        let name = self.config.name.clone();
        let Some(info) = self.requests.info("STREAM", &name)? else {
            self.send()?;
            tracing::info!(target: LOG, "restored stream {name:?}; comparing it");
            return Err(Setback::Wait("its comparison".into()));
        };
        if info["created"] != json!(self.created) {
            let why =
                "a client has created another stream of this name: back that up, and delete it";
            return Err(ImportError(why.into()).into());
        }
        let mut followers = info["cluster"]["replicas"].as_array().into_iter().flatten();
        if let Some(behind) = followers.find(|follower| follower["current"] != true) {
            return Err(Setback::Wait(format!("its replica on {} is behind", behind["name"])));
        }
        let compared = self.compare();
        if self.is_untouched && matches!(compared, Err(Setback::Failed(_))) {
            // The first fault is the one to report.
            let _ = self.requests.api(&format!("STREAM.DELETE.{name}"), &json!({}));
        }
        compared
    }

    /// Sends the replica as a backup.
    fn send(&mut self) -> Result<(), Setback> {
        let Self { replica, config, requests, .. } = self;
        let call = format!("STREAM.RESTORE.{}", config.name);
        let begun = requests.api(&call, &json!({ "config": config }))?;
        self.is_untouched = true;
        let subject = begun["deliver_subject"].as_str().unwrap_or_default();
        let mut flush = |writer: &mut BackupWriter| {
            while writer.available() > 0 {
                requests.send(subject, &writer.take(CHUNK), CHUNK_TIMEOUT)?;
            }
            Ok::<_, Setback>(())
        };
        let (last_seq, messages) = (replica.state.last, replica.state.messages);
        let mut writer = BackupWriter::default();
        writer
            .begin(&StreamInfoState { first_seq: 1, last_seq, messages, ..Default::default() }, 0);
        replica.read(|Message { sequence, time, subject, header, payload }| {
            writer.message(sequence, time.as_timestamp(), [&subject, &header, &payload]);
            flush(&mut writer)
        })?;
        writer.end();
        flush(&mut writer)?;
        requests.send(subject, b"", CHUNK_TIMEOUT).map(drop)
    }

    /// Checks that each message up to the old stream's last sequence is that of the old stream.
    fn compare(&mut self) -> Result<(), Setback> {
        let StreamConfig { name, max_age, allow_msg_ttl, allow_msg_schedules, .. } = &self.config;
        let (last, messages) = (self.replica.state.last, self.replica.state.messages);
        let found = Contents::read(&mut self.requests, name, last)?;
        let mut expected = Digest::new();
        self.replica.read(|Message { sequence, time, subject, header, payload }| {
            if found.sequences.contains(sequence) {
                expected.add(sequence.get(), time.as_timestamp(), [&subject, &header, &payload]);
            }
            Ok::<_, Setback>(())
        })?;
        let info = self.requests.info("STREAM", name)?.unwrap_or_default();
        let (kept, end) = (found.digest.messages, info["state"]["last_seq"].as_u64().unwrap_or(0));
        let expires = *max_age > 0 || *allow_msg_ttl || *allow_msg_schedules;
        // Even without clients, a stream may capture an advisory, for which its limits remove a message.
        let may_shrink = expires || !self.is_untouched || end > last;
        let difference = if end < last {
            format!("it ends at sequence {end}, expected {last}")
        } else if (expected.messages, expected.sum) != (kept, found.digest.sum) {
            "it has other messages under the same sequences".into()
        } else if kept < messages && !may_shrink {
            format!("it has {kept} messages, expected {messages}")
        } else {
            if kept < messages {
                tracing::warn!(target: LOG, "stream {name:?} keeps {kept} of its {messages} messages: the others have expired, or were removed after its restore");
            }
            return Ok(());
        };
        Err(ImportError(format!("the new stream differs from the old one: {difference}")).into())
    }
}
