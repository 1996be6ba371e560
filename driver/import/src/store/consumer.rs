//! The state of a consumer's replica.

use std::path::Path;

use jetwake::consumer::Consumer;
use jetwake::ids::Index;
use jetwake::wire::{ConsumerConfig, ConsumerState};

use super::files::{MAX_STATE, read};
use super::raft::Log;
use crate::inventory::{ConsumerReplica, progress};
use crate::{At, Result};

/// Reads `o.dat`. nats-server writes it with a delay, so the group's log may be ahead.
pub(super) fn read_replica(
    dir: &Path,
    config: &ConsumerConfig,
    group: Option<&Path>,
) -> Result<ConsumerReplica> {
    let (path, mut replica) = (dir.join("o.dat"), ConsumerReplica::default());
    if let Some(file) = read(&path, MAX_STATE)?.filter(|file| !file.is_empty()) {
        replica.state = Some(ConsumerState::decode(&file).at(&path)?.0);
    }
    if let Some(group) = group {
        let (log, mut logged) = (Log::open(group)?, Consumer::new(config.clone()));
        let mut is_sound = log.snapshot.iter().all(|it| logged.install(Index::ZERO, it).is_ok());
        replica.log = log.replay(|entry| {
            is_sound = is_sound && logged.apply(entry, false).is_ok();
            Ok(())
        })?;
        let stored = replica.state.clone().unwrap_or_default();
        if is_sound && progress(logged.state()) > progress(&stored) {
            replica.state = Some(logged.state().clone());
        }
    }
    Ok(replica)
}
