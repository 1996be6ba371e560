//! Writes a replica as the directory that the `nats` tool restores.
//!
//! Invariant: `backup.json` exists only beside a complete and durable archive.

use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use jetwake::command::Message;
use jetwake::internals::stream::{UNCLAIMED_THROUGH, message_size};
use jetwake::wire::{
    BackupWriter, GoTime, RetentionPolicy, StorageType, StreamConfig, StreamInfoState,
};
use jetwake_disk::internals::check::{ReplicaSummary, StreamReplica};
use jetwake_disk::internals::create_private;
use jetwake_tokio::internals::Clock;
use serde::Serialize;

/// The contents of `backup.json`, and what the backup lacks.
#[derive(Serialize)]
pub(super) struct Backup {
    pub(super) config: StreamConfig,
    pub(super) state: StreamInfoState,
    #[serde(skip)]
    pub(super) missing: Vec<String>,
}

/// Writes a backup to a new or empty directory. It reads the replica twice, because the archive starts
/// with the totals.
pub(super) fn write(replica: &mut StreamReplica, to: &Path) -> Result<Backup> {
    let is_used =
        to.read_dir().is_ok_and(|all| all.flatten().any(|it| it.file_name() != "lost+found"));
    ensure!(!is_used, "{}: expected a new or empty directory for the backup", to.display());
    let backup = describe(replica)?;
    at(to, DirBuilder::new().recursive(true).mode(0o700).create(to))?;

    let path = to.join("stream.arc.s2");
    let mut file = at(&path, create_private(&path))?;
    let mut archive = BackupWriter::default();
    archive.begin(&backup.state, Clock::start().now().as_timestamp());
    let summary = replica.read(|Message { sequence, time, subject, header, payload }| {
        archive.message(sequence, time.as_timestamp(), [&subject, &header, &payload]);
        at(&path, file.write_all(&archive.take(usize::MAX)))
    })?;
    ensure!(
        summary.missing == backup.missing,
        "{}: two reads of the replica differ; check its disk, and try again",
        path.display()
    );
    archive.end();
    at(&path, file.write_all(&archive.take(usize::MAX)).and_then(|()| file.sync_all()))?;

    let path = to.join("backup.json");
    let mut file = at(&path, create_private(&path))?;
    at(&path, file.write_all(&serde_json::to_vec_pretty(&backup)?).and_then(|()| file.sync_all()))?;
    // The operator may discard the replica next.
    for dir in [to, &to.join("..")] {
        at(dir, File::open(dir).and_then(|dir| dir.sync_all()))?;
    }
    Ok(backup)
}

fn at<T>(path: &Path, result: io::Result<T>) -> Result<T> {
    result.with_context(|| path.display().to_string())
}

fn describe(replica: &mut StreamReplica) -> Result<Backup> {
    let mut state = StreamInfoState::default();
    let count = |Message { sequence, time, subject, header, payload }| {
        if state.messages == 0 {
            state.first_seq = sequence.get();
            state.first_ts = GoTime::from_time(time);
        }
        state.last_ts = GoTime::from_time(time);
        state.messages += 1;
        state.bytes +=
            message_size(StorageType::File, &subject, &header, &payload).map_or(0, u64::from);
        anyhow::Ok(())
    };
    let ReplicaSummary { mut config, last, missing, .. } = replica.read(count)?;
    state.last_seq = last.get();
    if state.messages == 0 && state.last_seq > 0 {
        state.first_seq = last.next().get();
    }
    // The backup has no consumers, without which the restored stream would remove every message.
    if config.retention == RetentionPolicy::Interest {
        config.metadata.insert(UNCLAIMED_THROUGH.into(), last.to_string());
    }
    Ok(Backup { config, state, missing })
}
